//! The runs that are in memory. The leader polls them between its calls, so a turn sees one state of the key, and what
//! it records or waits for is written before the next call.
//!
//! The job of such a run stays due, so the next leader continues it.

use super::mode::Work;
use super::pending::Deferred;
use super::runs::woken;
use super::turns::{Active, COMMIT_COUNTS_FOR, Commit, Verdict};
use super::{Completion, Leader};
use super::{author_code, history, runs, stored_jobs, traces};
use crate::call::api::flow::Workflow;
use crate::call::api::flow::execution::{Execution, Turn, Waits};
use crate::call::api::flow::host::NodeHost;
use crate::call::api::flow::journal::Journal;
use crate::error::EntityError;
use crate::mutant::{Mutant, planted};
use crate::store::rows::Address;
use crate::store::runs::{AwaitKind, Run, name_of, workflow_of};
use crate::store::view::Changes;
use bytes::Bytes;
use futures_util::FutureExt;
use ringwork_core::internal::quarantine::MethodCall;
use ringwork_core::internal::shares::{Account, Accounts};
use ringwork_core::module::outbox::Job;
use ringwork_core::wire::stored;
use ringwork_platform::log_context;
use ringwork_platform::trace::Cause;
use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Context;
use std::time::Duration;
use tokio::time::{Sleep, sleep};

/// After this time, further runs wait for the next round.
const TURNS_WITHIN: Duration = Duration::from_millis(10);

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

/// What executes a run while it is in memory.
pub(super) struct Loaded {
    job: Job,
    accounts: Accounts,
    /// These two are for the log and the trace.
    name: Rc<str>,
    cause: Cause,
    host: Rc<NodeHost>,
    /// `None` before its first turn.
    execution: Option<(Execution, &'static Workflow, u64)>,
    /// It is set while any of its steps runs.
    underway: Option<super::handover::Underway>,
    alarm: Option<Pin<Box<Sleep>>>,
}

impl Loaded {
    pub(super) fn execution(&self) -> Option<&Execution> {
        self.execution.as_ref().map(|(execution, ..)| execution)
    }
}

/// Each workflow has a share of the places, and so has each key. No other job has these accounts.
pub(super) fn accounts_of(address: &Address, job: &Job) -> Accounts {
    let mut action = job.action().cloned();
    action.iter_mut().for_each(|action| action.name += address.entity());
    Accounts::of(&["runs of ", address.entity()].concat(), job.name(), action.as_ref())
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
        if self.parts.runs.flows.get(id).is_some() {
            return Ok(());
        }
        self.jobs.run_shares.take(&accounts)?;

        let cause = traces::cause_of(&self.group, &address, id);
        let host = Rc::new(NodeHost {
            workflow: workflow_of(&job).unwrap_or_default().to_owned(),
            caller: self.local.caller.clone(),
            address,
            run: id,
            shared: self.shared.clone(),
            elements: self.group.pending.elements.clone(),
            state: Default::default(),
            receivers: self.receivers.clone(),
            has_begun_step: Cell::new(false),
        });
        let name = name_of(&job).into();
        let loaded =
            Loaded { name, cause, job, accounts, host, execution: None, underway: None, alarm: None };
        self.parts.runs.flows.activate(id, loaded);
        Ok(())
    }

    /// During the snapshots of a backup, no reply may be recorded: the backup might lack its call.
    pub(super) fn has_turns(&self) -> bool {
        self.parts.runs.flows.has_ready() && self.group.may(Work::WorkflowTurn)
    }

    pub(super) fn give_turns(&mut self, is_passing_on: bool) {
        if planted(Mutant::WakeRunOnlyInMemory) {
            for (address, job) in std::mem::take(&mut self.parts.runs.woken_in_memory) {
                let accounts = accounts_of(&address, &job);
                let _ = self.begin_run(address, job, accounts);
            }
        }
        if !self.has_turns() {
            return;
        }

        // The results of further attempts could not be kept.
        let may_begin = !is_passing_on && self.group.may(Work::WorkflowStep);
        let until = self.group.now() + TURNS_WITHIN;
        while self.has_turns()
            && self.group.now() < until
            && let Some((id, mut active)) = self.parts.runs.flows.take_ready()
        {
            let underway = self.handover.count(&self.local.node.modules.draining);
            let may_begin = may_begin && self.handover.allows_more(&self.local.node.modules.draining);

            for commit in std::mem::take(&mut active.commits) {
                match may_begin {
                    true => self.take_commit(&mut active, commit),
                    false => active
                        .commits
                        .push(Commit { asked_at: commit.asked_at.or(Some(self.group.now())), ..commit }),
                }
            }

            let stays = self
                .turn(&mut active, may_begin)
                .inspect_err(|error| self.jobs.rescan_later(&self.group, error));
            // A quick step begins and ends within one turn.
            let had_steps = active.run.underway.take().is_some() | active.run.host.has_begun_step.take();
            if active
                .run
                .execution
                .as_ref()
                .is_some_and(|(it, ..)| it.journal.progress.borrow().steps_begun > 0)
            {
                active.run.underway = Some(underway);
            } else if had_steps {
                self.group.pending.end_when_stored(underway);
            }

            match stays {
                Ok(true) => self.parts.runs.flows.put_back(id, active),
                _ => self.jobs.end_run(&active.run.accounts),
            }
        }
    }

    fn take_commit(&mut self, active: &mut Active<Loaded>, commit: Commit) {
        match active.take_commit(commit, self.group.now()) {
            Verdict::Outdated => return,
            Verdict::Repeat(second) => return self.group.pending.defer(Deferred::Run(second)),
            Verdict::Counts => {}
        }

        let may_interrupt = |(execution, ..): &mut (Execution, _, _)| {
            let progress = execution.journal.progress.borrow();
            progress.attempts_begun == 0
                && progress.commits_asked == commit.number
                && progress.entries.len() < INTERRUPTED_AWAITS_MAX
                && progress.has_stored
        };
        if cfg!(feature = "simulation")
            && INTERRUPTS.get()
            && active.run.execution.take_if(may_interrupt).is_some()
        {
            self.parts.runs.flows.restart(active);
        }
    }

    /// Returns false, because the run leaves memory.
    fn suspend(&mut self, active: &Active<Loaded>, run: Run, waits: Waits) -> Result<bool, EntityError> {
        runs::suspend(&mut self.group, &active.run.host.address, &active.run.job, run, waits).map(|()| false)
    }

    /// The inner error says why this program cannot continue the run.
    fn load(
        &self,
        active: &mut Active<Loaded>,
        run: &Run,
        may_begin: bool,
    ) -> Result<Result<(), String>, EntityError> {
        let (address, id) = (&active.run.host.address, run.id);
        let Some(workflow) =
            runs::workflow(&self.group, address, &active.run.job).filter(|it| it.version >= run.last_version)
        else {
            let (node, name) = (&self.local.node.name, workflow_of(&active.run.job).unwrap_or_default());
            return Ok(Err(format!(
                "node {node} lacks version {} of the workflow {name}. Finish the deploy; \
                 after a rename, add `#[formerly]`; to go back, give the old code a higher version",
                run.last_version
            )));
        };

        // The program may have been corrected, so what has had all its attempts gets one more.
        let mut records = runs::records(&self.group, address, run)?;
        let exhausted = records.iter_mut().filter(|(_, it)| it.failure.is_some() && it.due_ms == u64::MAX);
        exhausted.for_each(|(_, record)| record.due_ms = 0);

        // A run that has just begun has just been committed. Otherwise a majority has to confirm this leader.
        let is_new = records.is_empty()
            && self.group.now_ms().abs_diff(run.started_ms) < COMMIT_COUNTS_FOR.as_millis() as u64;
        let journal = Journal::new(active.run.host.clone(), run.clone(), records);
        journal.progress.borrow_mut().wants_commit = !(is_new && may_begin);

        let arguments = active.run.job.action().map(|action| action.body.clone()).unwrap_or_default();
        let (notify, digest) = (self.notify.clone(), MethodCall::digest(&arguments));
        let execution =
            Execution::new(workflow, journal, arguments, Box::new(move || notify(Completion::Run(id))));
        active.run.execution = Some((execution, workflow, digest));
        Ok(Ok(()))
    }

    /// Returns whether the run stays in memory.
    fn turn(&mut self, active: &mut Active<Loaded>, may_begin: bool) -> Result<bool, EntityError> {
        let (address, id) = (&active.run.host.address.clone(), active.run.job.id());
        let mut changed = None;
        if std::mem::take(&mut active.has_changed) {
            let Some(run) =
                runs::runs(&self.group, address, &Changes::new())?.into_iter().find(|run| run.id == id)
            else {
                // `entities recover` may have kept only its job.
                let mut changes = Changes::new();
                stored_jobs::remove_job(&self.group, address.message(id), &mut changes)?;
                self.group.pending.write(changes);
                return Ok(false);
            };
            active.run.host.state.replace(self.group.pending.get(&address.state())?);
            if active.run.execution.is_none()
                && let Err(why) = self.load(active, &run, may_begin)?
            {
                return self.suspend(active, run, stuck(why));
            }
            changed = Some(run);
        }

        let Some((mut execution, workflow, digest)) = active.run.execution.take() else { return Ok(false) };
        let permit = match author_code::admit(&self.local, address, workflow.name, digest) {
            Ok(permit) => permit,
            Err(barred) => {
                // A quarantine can also end by itself.
                let due_ms = self.group.now_ms() + if barred.is_brief { HELD_BACK_MS } else { BARRED_MS };
                return self.suspend(
                    active,
                    changed.unwrap_or(execution.journal.run.take()),
                    Waits { due_ms, is_stuck: !barred.is_brief, ..stuck(barred.why) },
                );
            }
        };

        // The end of the execution runs the author's destructors, so it needs the permit, too.
        let journal = execution.journal.clone();
        let (name, cause) = (active.run.name.clone(), active.run.cause);
        let take_turn = || {
            let turn = execution.turn(changed, active.commits_ended);
            let waits = execution.waits();
            match turn {
                Turn::Busy => active.run.execution = Some((execution, workflow, digest)),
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
            runs::put_run(&self.group, address, run.id, Some(run.clone()), &mut changes)?;
            self.group.pending.write(changes);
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
                self.group.pending.write([(row, None)].into());
                progress.changed.push(place);
                continue;
            }
            self.group.pending.write([(row, Some(stored(&entry.record)?.into()))].into());
        }
        Ok(())
    }

    fn keep_busy(
        &mut self,
        active: &mut Active<Loaded>,
        waits: Waits,
        may_begin: bool,
    ) -> Result<(), EntityError> {
        let Some((execution, ..)) = &active.run.execution else { return Ok(()) };
        if active.run.job.error().is_some() && waits.failure.is_none() {
            let mut changes = Changes::new();
            active.run.job = woken(&active.run.job, self.group.now_ms());
            stored_jobs::put_job(&self.group, &active.run.host.address, &active.run.job, None, &mut changes)?;
            self.group.pending.write(changes);
        }

        let mut progress = execution.journal.progress.borrow_mut();
        if std::mem::take(&mut progress.wants_commit) {
            progress.commits_asked += 1;
            self.group.pending.defer(Deferred::Run(Commit {
                run: active.run.job.id(),
                activation: active.activation,
                number: progress.commits_asked,
                asked_at: Some(self.group.now()),
            }));
        }

        // The wall clock can jump, so the alarm is never far away.
        let left = Duration::from_millis(waits.due_ms.saturating_sub(self.group.now_ms()).min(ALARM_MS_MAX));
        active.run.alarm = (waits.due_ms < u64::MAX || !may_begin).then(|| Box::pin(sleep(left)));
        if let Some(alarm) = &mut active.run.alarm
            && alarm.poll_unpin(&mut Context::from_waker(&execution.waker())).is_ready()
        {
            execution.waker().wake();
        }
        Ok(())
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
        history::add_ended_run(&self.group, address, (&run, workflow.name), records, true, &mut changes)?;
        runs::remove_run(&self.group, address, run.id, &mut changes)?;
        self.group.pending.write(changes);
        self.local.counters.runs_ended.fetch_add(1, Relaxed);
        Ok(())
    }
}
