//! The runs that are in memory. The leader polls them between its calls, so a turn sees one state of the key, and what
//! it records or waits for is written before the next call.
//!
//! The job of such a run stays due, so the next leader continues it.

use super::jobs::{counted, due_at};
use super::mode::Work;
use super::pending::Deferred;
use super::runs::woken;
use super::{Completion, Leader};
use crate::call::flow::Workflow;
use crate::call::flow::execution::{Execution, Turn, Waits};
use crate::call::flow::host::{NodeHost, Receivers};
use crate::call::flow::journal::Journal;
use crate::error::EntityError;
use crate::mutant::{Mutant, planted};
use crate::store::rows::Address;
use crate::store::runs::{AwaitKind, Run, name_of, workflow_of};
use crate::store::view::Changes;
use bytes::Bytes;
use futures_util::FutureExt;
use ringwork_core::internal::quarantine::MethodCall;
use ringwork_core::internal::shares::{Account, Accounts};
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::{ATTEMPTS_MAX, Job};
use ringwork_core::wire::stored;
use ringwork_platform::log_context;
use ringwork_platform::time::Moment;
use ringwork_platform::trace::Cause;
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Context;
use std::time::Duration;
use tokio::time::{Sleep, sleep};

/// After this time, further runs wait for the next round.
const TURNS_WITHIN: Duration = Duration::from_millis(10);
/// An older commit does not show that this replica still leads.
const COMMIT_COUNTS_FOR: Duration = Duration::from_millis(250);

/// The records of a longer run are left to the sweep.
const REMOVED_RECORDS_MAX: usize = 32;
const HELD_BACK_MS: u64 = 1000;
const BARRED_MS: u64 = 30_000;
const ALARM_MS_MAX: u64 = 1000;
const INTERRUPTED_AWAITS_MAX: usize = 200;

thread_local! {
    /// The simulator sets it: a run then begins from the top before each step and call.
    pub(crate) static INTERRUPTS: Cell<bool> = const { Cell::new(false) };
}

/// Lets the attempts of a run begin when it is stored.
#[derive(Clone, Copy)]
pub(super) struct Commit {
    run: CallId,
    /// Of its activation, and within that.
    numbers: (u64, u64),
    /// `None` if it is a second one, which counts however long it takes.
    asked_at: Option<Moment>,
}

struct Active {
    number: u64,
    job: Job,
    accounts: Accounts,
    /// These two are for the log and the trace.
    name: Rc<str>,
    cause: Cause,
    host: Rc<NodeHost>,
    /// `None` before its first turn.
    execution: Option<(Execution, &'static Workflow, u64)>,
    /// The run or the state of its key.
    has_changed: bool,
    is_ready: bool,
    /// Those that have ended since its last turn.
    commits: Vec<Commit>,
    commits_ended: u64,
    /// It is set while any of its steps runs.
    underway: Option<super::handover::Underway>,
    alarm: Option<Pin<Box<Sleep>>>,
}

#[derive(Default)]
pub(super) struct Flows {
    active: BTreeMap<CallId, Box<Active>>,
    ready: VecDeque<CallId>,
    activations: u64,
    receivers: Receivers,
}

/// Each workflow has a share of the places, and so has each key. No other job has these accounts.
pub(super) fn accounts_of(address: &Address, job: &Job) -> Accounts {
    let mut action = job.action().cloned();
    action.iter_mut().for_each(|action| action.name += address.entity());
    Accounts::of(&["runs of ", address.entity()].concat(), job.name(), action.as_ref())
}

impl Flows {
    pub(super) fn wake(&mut self, id: CallId) {
        if self.active.get_mut(&id).is_some_and(|active| !std::mem::replace(&mut active.is_ready, true)) {
            self.ready.push_back(id);
        }
    }

    pub(super) fn note_change(&mut self, id: CallId) {
        self.active.entry(id).and_modify(|active| active.has_changed = true);
        self.wake(id);
    }

    pub(super) fn execution(&self, id: CallId) -> Option<&Execution> {
        self.active.get(&id)?.execution.as_ref().map(|(execution, ..)| execution)
    }
}

fn stuck(why: String) -> Waits {
    Waits { due_ms: u64::MAX, has_condition: false, is_stuck: true, failure: Some((0, why)) }
}

impl Leader {
    /// The error is the account that has no place for it.
    pub(super) fn begin_run(
        &mut self,
        address: Address,
        job: Job,
        accounts: Accounts,
    ) -> Result<(), Account> {
        let id = job.id();
        if self.flows.active.contains_key(&id) {
            return Ok(());
        }
        self.jobs.run_shares.take(&accounts)?;

        let cause = self.cause_of(&address, id);
        let host = Rc::new(NodeHost {
            workflow: workflow_of(&job).unwrap_or_default().to_owned(),
            caller: self.local.caller.clone(),
            address,
            run: id,
            shared: self.shared.clone(),
            elements: self.pending.elements.clone(),
            state: Default::default(),
            receivers: self.flows.receivers.clone(),
            has_begun_step: Cell::new(false),
        });
        self.flows.activations += 1;
        let number = self.flows.activations;
        let (execution, has_changed, is_ready, commits, commits_ended, alarm) = Default::default();
        let active = Active {
            number,
            name: name_of(&job).into(),
            cause,
            job,
            accounts,
            host,
            execution,
            has_changed,
            is_ready,
            commits,
            commits_ended,
            underway: None,
            alarm,
        };
        self.flows.active.insert(id, Box::new(active));
        self.flows.note_change(id);
        Ok(())
    }

    /// During the snapshots of a backup, no reply may be recorded: the backup might lack its call.
    pub(super) fn has_turns(&self) -> bool {
        !self.flows.ready.is_empty() && self.may(Work::WorkflowTurn)
    }

    pub(super) fn give_turns(&mut self, is_passing_on: bool) {
        if !self.has_turns() {
            return;
        }

        // The results of further attempts could not be kept.
        let may_begin = !is_passing_on && self.may(Work::WorkflowStep);
        let until = self.now() + TURNS_WITHIN;
        while self.has_turns()
            && self.now() < until
            && let Some(id) = self.flows.ready.pop_front()
        {
            let Some(mut active) = self.flows.active.remove(&id) else { continue };
            active.is_ready = false;
            let underway = self.handover.count(&self.local.node.modules.draining);
            let may_begin = may_begin && self.handover.allows_more(&self.local.node.modules.draining);

            for commit in std::mem::take(&mut active.commits) {
                match may_begin {
                    true => self.take_commit(&mut active, commit),
                    false => active
                        .commits
                        .push(Commit { asked_at: commit.asked_at.or(Some(self.now())), ..commit }),
                }
            }

            let stays = self.turn(&mut active, may_begin).inspect_err(|error| self.rescan_later(error));
            // A quick step begins and ends within one turn.
            let had_steps = active.underway.take().is_some() | active.host.has_begun_step.take();
            if active.execution.as_ref().is_some_and(|(it, ..)| it.journal.progress.borrow().steps_begun > 0)
            {
                active.underway = Some(underway);
            } else if had_steps {
                self.pending.end_when_stored(underway);
            }

            match stays {
                Ok(true) => _ = self.flows.active.insert(id, active),
                _ => self.jobs.end_run(&active.accounts),
            }
        }
    }

    pub(super) fn end_commit(&mut self, commit: Commit) {
        if let Some(active) =
            self.flows.active.get_mut(&commit.run).filter(|it| it.number == commit.numbers.0)
        {
            active.commits.push(commit);
            self.flows.wake(commit.run);
        }
    }

    /// Its age is checked in the turn that begins the attempts, because the process can be paused before that.
    fn take_commit(&mut self, active: &mut Active, commit: Commit) {
        let now = self.now();
        if active.number != commit.numbers.0 {
            return;
        }
        if commit.asked_at.is_some_and(|at| at + COMMIT_COUNTS_FOR < now) {
            return self.pending.defer(Deferred::Run(Commit { asked_at: None, ..commit }));
        }
        active.commits_ended = active.commits_ended.max(commit.numbers.1);

        let may_interrupt = |(execution, ..): &mut (Execution, _, _)| {
            let progress = execution.journal.progress.borrow();
            progress.attempts_begun == 0
                && progress.commits_asked == commit.numbers.1
                && progress.entries.len() < INTERRUPTED_AWAITS_MAX
                && progress.has_stored
        };
        if cfg!(feature = "simulation")
            && INTERRUPTS.get()
            && active.execution.take_if(may_interrupt).is_some()
        {
            self.flows.activations += 1;
            (active.number, active.commits_ended, active.has_changed) = (self.flows.activations, 0, true);
        }
    }

    /// The inner error says why this program cannot continue the run.
    fn load(
        &self,
        active: &mut Active,
        run: &Run,
        may_begin: bool,
    ) -> Result<Result<(), String>, EntityError> {
        let (address, id) = (&active.host.address, run.id);
        let Some(workflow) = self.workflow(address, &active.job).filter(|it| it.version >= run.last_version)
        else {
            let (node, name) = (&self.local.node.name, workflow_of(&active.job).unwrap_or_default());
            return Ok(Err(format!(
                "node {node} lacks version {} of the workflow {name}. Finish the deploy; \
                 after a rename, add `#[formerly]`; to go back, give the old code a higher version",
                run.last_version
            )));
        };

        // The program may have been corrected, so what has had all its attempts gets one more.
        let mut records = self.records(address, run)?;
        let exhausted = records.iter_mut().filter(|(_, it)| it.failure.is_some() && it.due_ms == u64::MAX);
        exhausted.for_each(|(_, record)| record.due_ms = 0);

        // A run that has just begun has just been committed. Otherwise a majority has to confirm this leader.
        let is_new = records.is_empty()
            && self.now_ms().abs_diff(run.started_ms) < COMMIT_COUNTS_FOR.as_millis() as u64;
        let journal = Journal::new(active.host.clone(), run.clone(), records);
        journal.progress.borrow_mut().wants_commit = !(is_new && may_begin);

        let arguments = active.job.action().map(|action| action.body.clone()).unwrap_or_default();
        let (notify, digest) = (self.notify.clone(), MethodCall::digest(&arguments));
        let execution =
            Execution::new(workflow, journal, arguments, Box::new(move || notify(Completion::Run(id))));
        active.execution = Some((execution, workflow, digest));
        Ok(Ok(()))
    }

    /// Returns whether the run stays in memory.
    fn turn(&mut self, active: &mut Active, may_begin: bool) -> Result<bool, EntityError> {
        let (address, id) = (&active.host.address.clone(), active.job.id());
        let mut changed = None;
        if std::mem::take(&mut active.has_changed) {
            let Some(run) = self.runs(address, &Changes::new())?.into_iter().find(|run| run.id == id) else {
                // `entities recover` may have kept only its job.
                let mut changes = Changes::new();
                self.remove_job(address.message(id), &mut changes)?;
                self.pending.write(changes);
                return Ok(false);
            };
            active.host.state.replace(self.pending.get(&address.state())?);
            if active.execution.is_none()
                && let Err(why) = self.load(active, &run, may_begin)?
            {
                return self.suspend(active, run, stuck(why));
            }
            changed = Some(run);
        }

        let Some((mut execution, workflow, digest)) = active.execution.take() else { return Ok(false) };
        let permit = match self.admit(address, workflow.name, digest) {
            Ok(permit) => permit,
            Err(barred) => {
                // A quarantine can also end by itself.
                let due_ms = self.now_ms() + if barred.is_brief { HELD_BACK_MS } else { BARRED_MS };
                return self.suspend(
                    active,
                    changed.unwrap_or(execution.journal.run.take()),
                    Waits { due_ms, is_stuck: !barred.is_brief, ..stuck(barred.why) },
                );
            }
        };

        // The end of the execution runs the author's destructors, so it needs the permit, too.
        let journal = execution.journal.clone();
        let (name, cause) = (active.name.clone(), active.cause);
        let take_turn = || {
            let turn = execution.turn(changed, active.commits_ended);
            let waits = execution.waits();
            match turn {
                Turn::Busy => active.execution = Some((execution, workflow, digest)),
                _ => {
                    journal.run.borrow_mut().waits_for = execution.open_labels();
                    drop(execution);
                }
            }
            (turn, waits)
        };
        let (turn, waits) =
            cause.within(|| log_context::within_run(&name, || permit.run(address, take_turn)));

        if let Turn::Ended = turn {
            return self.end_run(address, &journal, workflow).map(|()| false);
        }
        self.store_records(address, &journal, workflow)?;
        match turn {
            Turn::Busy => self.keep_busy(active, waits, may_begin).map(|()| true),
            Turn::Stopped(why) => self.suspend(active, journal.run.take(), stuck(why)),
            Turn::Idle | Turn::Ended => self.suspend(active, journal.run.take(), waits),
        }
    }

    /// Each record can be in an entry of its own, because any first part of them is a state that the run has had.
    fn store_records(
        &mut self,
        address: &Address,
        journal: &Journal,
        workflow: &Workflow,
    ) -> Result<(), EntityError> {
        let (progress, run) = (&mut *journal.progress.borrow_mut(), &mut *journal.run.borrow_mut());
        let mut places = std::mem::take(&mut progress.changed);
        if places.is_empty() {
            return Ok(());
        }
        (progress.wants_commit, progress.has_stored) = (true, true);

        if std::mem::replace(&mut run.last_version, workflow.version) != workflow.version {
            let mut changes = Changes::new();
            self.put_run(address, run.id, Some(run.clone()), &mut changes)?;
            self.pending.write(changes);
        }

        places.sort_by_key(|place| {
            (progress.entries[*place].record.end.as_ref().map_or(usize::MAX, |end| end.number), *place)
        });
        places.dedup();
        for (place, entry) in places.iter().map(|&place| (place, &progress.entries[place])) {
            let row = address.element(run.collection(), entry.name.as_bytes());
            if planted(Mutant::RecordReplySeparately)
                && entry.record.kind == AwaitKind::Call
                && entry.record.end.is_some()
                && places.len() == 1
            {
                self.pending.write([(row, None)].into());
                progress.changed.push(place);
                continue;
            }
            self.pending.write([(row, Some(stored(&entry.record)?.into()))].into());
        }
        Ok(())
    }

    fn keep_busy(&mut self, active: &mut Active, waits: Waits, may_begin: bool) -> Result<(), EntityError> {
        let Some((execution, ..)) = &active.execution else { return Ok(()) };
        if active.job.error().is_some() && waits.failure.is_none() {
            let mut changes = Changes::new();
            active.job = woken(&active.job, self.now_ms());
            self.put_job(&active.host.address, &active.job, None, &mut changes)?;
            self.pending.write(changes);
        }

        let mut progress = execution.journal.progress.borrow_mut();
        if std::mem::take(&mut progress.wants_commit) {
            progress.commits_asked += 1;
            let numbers = (active.number, progress.commits_asked);
            self.pending.defer(Deferred::Run(Commit {
                run: active.job.id(),
                numbers,
                asked_at: Some(self.now()),
            }));
        }

        // The wall clock can jump, so the alarm is never far away.
        let left = Duration::from_millis(waits.due_ms.saturating_sub(self.now_ms()).min(ALARM_MS_MAX));
        active.alarm = (waits.due_ms < u64::MAX || !may_begin).then(|| Box::pin(sleep(left)));
        if let Some(alarm) = &mut active.alarm
            && alarm.poll_unpin(&mut Context::from_waker(&execution.waker())).is_ready()
        {
            execution.waker().wake();
        }
        Ok(())
    }

    /// Stores when the run goes on. Returns false, because it leaves memory.
    fn suspend(&mut self, active: &Active, mut run: Run, waits: Waits) -> Result<bool, EntityError> {
        let (address, now_ms) = (&active.host.address, self.now_ms());
        let mut job = counted(woken(&active.job, now_ms));
        (run.has_condition, run.is_stuck, run.changed_ms) = (waits.has_condition, waits.is_stuck, 0);

        if let Some((attempts, why)) = waits.failure {
            job = (1..attempts.min(ATTEMPTS_MAX)).fold(job, |job, _| counted(job)).failed(now_ms, &why);
            self.local.counters.run_failures.fetch_add(1, Relaxed);
            let (entity, key) = address.parts();
            tracing::warn!(entity, key, run = run.name, is_stuck = run.is_stuck, why, "a run has failed");
        }

        let mut changes = Changes::new();
        self.put_job(address, &due_at(job, waits.due_ms), None, &mut changes)?;
        self.put_run(address, run.id, Some(run), &mut changes)?;
        self.pending.write(changes);
        Ok(false)
    }

    fn end_run(
        &mut self,
        address: &Address,
        journal: &Journal,
        workflow: &Workflow,
    ) -> Result<(), EntityError> {
        let (run, entries) = (journal.run.borrow(), &journal.progress.borrow().entries);
        let mut changes = match entries.len() <= REMOVED_RECORDS_MAX {
            true => entries
                .iter()
                .map(|it| (address.element(run.collection(), it.name.as_bytes()), None))
                .collect(),
            false => Changes::from([(address.garbage(run.collection()), Some(Bytes::new()))]),
        };
        let records = entries.iter().map(|entry| (&*entry.name, &entry.record)).collect();
        self.add_ended_run(address, (&run, workflow.name), records, true, &mut changes)?;
        self.remove_run(address, run.id, &mut changes)?;
        self.pending.write(changes);
        self.local.counters.runs_ended.fetch_add(1, Relaxed);
        Ok(())
    }
}
