//! The stored side of runs: starts, wakes, cancels and removes them. Each of these is part of the entry of its call.

use super::led_group::LedGroup;
use super::mode::Work;
use super::scheduler::{BackgroundWork, OwnCall, Step};
use super::stored_jobs::{counted, due_at};
use super::turns::Flows;
use super::{history, stored_jobs, traces};
use crate::call::api::flow::Workflow;
use crate::call::api::flow::execution::Waits;
use crate::call::api::method::{PUT, SET};
use crate::call::wire::growth;
use crate::call::wire::protocol::{Call, Control, Identity};
use crate::error::EntityError;
use crate::group::notices::Concern;
use crate::mutant::{Mutant, planted};
use crate::store::disk::parse;
use crate::store::jobs::StoredJob;
use crate::store::rows::{Address, RUNS, STUCK, between, join};
use crate::store::runs::{AwaitKind, Failure, Record, Run, Runs, name_of, workflow_of};
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::{ATTEMPTS_MAX, Job};
use ringwork_core::module::store::{Direction, Flow, KeyRange};
use ringwork_core::wire::stored;
use ringwork_platform::time::Moment;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;

const WOKEN_KEYS_MAX: usize = 64;

/// The job of a run that is due at once, and has no error.
pub(super) fn woken(job: &Job, now_ms: u64) -> Job {
    job.action().cloned().map_or_else(|| job.clone(), |action| job.clone().answered(now_ms, action))
}

/// What a leader knows of the runs of its keys. `R` executes a run that is in memory.
pub(super) struct KeyRuns<R> {
    pub(super) flows: Flows<R>,
    /// False if no key of the group has a run. A write then need not look for any.
    pub(super) may_exist: bool,
    /// The next key whose stuck runs are tried with this leader's program.
    stuck_from: Option<Bytes>,
    /// Only a planted bug adds to this.
    pub(super) woken_in_memory: Vec<(Address, Job)>,
}

impl<R> BackgroundWork for KeyRuns<R> {
    fn subject(&self) -> &'static str {
        "runs"
    }

    fn note_restore(&mut self, _: Moment) {
        self.stuck_from = Some(Bytes::from_static(&[STUCK]));
    }

    fn step(&mut self, step: &mut Step<'_>) -> Result<Option<OwnCall>, EntityError> {
        self.wake_stuck_runs(step.group).map(|()| None)
    }
}

impl<R> KeyRuns<R> {
    pub(super) fn open(group: &LedGroup) -> Result<Self, EntityError> {
        Ok(Self {
            flows: Flows::new(),
            may_exist: !group.pending.stored.keys(&KeyRange::prefix(&[RUNS]), 1)?.is_empty(),
            stuck_from: Some(Bytes::from_static(&[STUCK])),
            woken_in_memory: Vec::new(),
        })
    }

    pub(super) fn add_run(
        &mut self,
        group: &LedGroup,
        Call { address, identity, .. }: &Call,
        entity: &str,
        job: &Job,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        group.host.require_workflows()?;
        let foreign = || {
            EntityError::Failed("a key runs the workflows of its own entity: use `Self::later()`".to_owned())
        };
        let version =
            workflow(group, address, job).filter(|_| entity == address.entity()).ok_or_else(foreign)?.version;

        let (name, id, started_ms) = (name_of(job), job.id(), group.now_ms());
        if runs(group, address, changes)?.iter().any(|run| run.name == name) {
            return Err(EntityError::Wrong(format!(
                "the run {name:?} of this key has not ended; choose another name"
            )));
        }

        let origin = match identity {
            Identity::Timer(timer) => timer.id(),
            Identity::Message(id) | Identity::Foreign(id) | Identity::Awaited(id, _) => *id,
            Identity::Read | Identity::Call(_) | Identity::Once(..) => id,
        };
        let run = Run {
            name,
            id,
            origin,
            started_ms,
            first_version: version,
            last_version: version,
            ..Run::default()
        };
        self.may_exist = true;
        put_run(group, address, id, Some(run), changes)?;
        stored_jobs::put_job(group, address, job, None, changes)
    }

    /// Stores a changed run, and lets it go on.
    fn wake_run(
        &mut self,
        group: &LedGroup,
        address: &Address,
        run: Run,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        if let Some(StoredJob { job, .. }) = stored_jobs::job_after(group, changes, &address.message(run.id))?
        {
            if planted(Mutant::WakeRunOnlyInMemory) {
                self.woken_in_memory.push((address.clone(), job));
            } else {
                stored_jobs::put_job(group, address, &woken(&job, group.now_ms()), None, changes)?;
            }
        }

        self.flows.note_change(run.id);
        put_run(group, address, run.id, Some(Run { has_condition: false, is_stuck: false, ..run }), changes)
    }

    fn drop_run(
        &mut self,
        group: &LedGroup,
        address: &Address,
        run: &Run,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        self.flows.note_change(run.id);
        changes.insert(address.garbage(run.collection()), Some(Bytes::new()));
        remove_run(group, address, run.id, changes)
    }

    /// For a call that changes the state.
    pub(super) fn tell_runs(
        &mut self,
        group: &LedGroup,
        Call { address, method, .. }: &Call,
        deletes: bool,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        // Another program may have started them, so it does not matter whether this one has workflows.
        if !self.may_exist {
            return Ok(());
        }
        for run in runs(group, address, changes)? {
            match run.has_condition
                || run.is_stuck && [SET, PUT, crate::call::api::method::REPAIR_ELEMENT].contains(&&**method)
            {
                _ if deletes => {
                    traces::take_trace(group, address, run.id, changes);
                    self.drop_run(group, address, &run, changes)?
                }
                true => {
                    let changed_ms = if run.has_condition { group.now_ms() } else { 0 };
                    self.wake_run(group, address, Run { changed_ms, ..run }, changes)?;
                }
                false => self.flows.note_change(run.id),
            }
        }
        Ok(())
    }

    pub(super) fn cancel_run(
        &mut self,
        group: &LedGroup,
        address: &Address,
        name: &str,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        let run =
            runs(group, address, changes)?.into_iter().find(|run| run.name == name && !run.is_cancelled);
        run.map_or(Ok(()), |run| self.wake_run(group, address, Run { is_cancelled: true, ..run }, changes))
    }

    pub(super) fn terminate_run(
        &mut self,
        group: &LedGroup,
        address: &Address,
        name: &str,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        let Some(run) = runs(group, address, changes)?.into_iter().find(|run| run.name == name) else {
            return Ok(());
        };
        keep_terminated_run(group, address, &run, changes)?;
        self.drop_run(group, address, &run, changes)
    }

    /// Returns whether there is such a run.
    pub(super) fn control_run(
        &mut self,
        group: &mut LedGroup,
        address: &Address,
        id: CallId,
        control: Control,
    ) -> Result<bool, EntityError> {
        group.check(Work::Call)?;

        let mut changes = Changes::new();
        let Some(run) = runs(group, address, &changes)?.into_iter().find(|run| run.id == id) else {
            return Ok(false);
        };

        match control {
            Control::Retry | Control::Cancel
                if !stored_jobs::has_job_in(group, &address.message(id), id)? =>
            {
                return Err(EntityError::Wrong(
                    "the job of this run is lost; end it with 'entities cancel --force'".to_owned(),
                ));
            }
            Control::Retry => self.wake_run(
                group,
                address,
                Run { retries: run.retries.wrapping_add(1), ..run },
                &mut changes,
            )?,
            Control::Cancel => self.cancel_run(group, address, &run.name, &mut changes)?,
            Control::Drop => {
                keep_terminated_run(group, address, &run, &mut changes)?;
                self.drop_run(group, address, &run, &mut changes)?
            }
        }
        group.pending.write(changes);
        Ok(true)
    }

    /// Each deploy brings new leaders, so a corrected program continues these runs by itself.
    fn wake_stuck_runs(&mut self, group: &mut LedGroup) -> Result<(), EntityError> {
        let Some(first) = self.stuck_from.clone() else { return Ok(()) };
        let rows = group.pending.stored.keys(&between(first, join(&[&[STUCK + 1]])), WOKEN_KEYS_MAX)?;
        self.stuck_from = None;

        for address in rows.iter().filter_map(|row| Address::of_row(row)) {
            self.stuck_from = Some(join(&[&address.stuck(), &[0]]));
            for run in runs(group, &address, &Changes::new())?.into_iter().filter(|run| run.is_stuck) {
                let mut changes = Changes::new();
                self.wake_run(group, &address, run, &mut changes)?;
                group.pending.write(changes);
            }
        }
        Ok(())
    }
}

/// Stores when a run that leaves memory goes on.
pub(super) fn suspend(
    group: &mut LedGroup,
    address: &Address,
    job: &Job,
    mut run: Run,
    waits: Waits,
) -> Result<(), EntityError> {
    let now_ms = group.now_ms();
    let mut job = counted(woken(job, now_ms));
    (run.has_condition, run.is_stuck, run.changed_ms) = (waits.has_condition, waits.is_stuck, 0);

    if let Some((attempts, why)) = waits.failure {
        job = (1..attempts.min(ATTEMPTS_MAX)).fold(job, |job, _| counted(job)).failed(now_ms, &why);
        group.host.counters().run_failures.fetch_add(1, Relaxed);
        let (entity, key) = address.parts();
        tracing::warn!(entity, key, run = run.name, is_stuck = run.is_stuck, why, "a run has failed");
    }

    let mut changes = Changes::new();
    stored_jobs::put_job(group, address, &due_at(job, waits.due_ms), None, &mut changes)?;
    put_run(group, address, run.id, Some(run), &mut changes)?;
    group.pending.write(changes);
    Ok(())
}

pub(super) fn workflow(group: &LedGroup, address: &Address, job: &Job) -> Option<&'static Workflow> {
    group.host.entities().get(address.entity())?.workflows.iter().find(|it| Some(it.name) == workflow_of(job))
}

pub(super) fn runs(group: &LedGroup, address: &Address, changes: &Changes) -> Result<Vec<Run>, EntityError> {
    Ok(group.pending.read_after::<Runs>(changes, &address.runs())?.unwrap_or_default().0)
}

pub(super) fn records(
    group: &LedGroup,
    address: &Address,
    run: &Run,
) -> Result<Vec<(Rc<str>, Record)>, EntityError> {
    let (prefix, mut records) = (address.element(run.collection(), &[]), Vec::new());
    group.pending.elements.scan(&KeyRange::prefix(&prefix), Direction::Ascending, &mut |row, value| {
        records
            .push(parse(value).map(|record| (String::from_utf8_lossy(&row[prefix.len()..]).into(), record)));
        Flow::Continue(())
    })?;
    Ok(records.into_iter().collect::<Result<_, _>>()?)
}

/// Adds, replaces or removes the run with this id.
pub(super) fn put_run(
    group: &LedGroup,
    address: &Address,
    id: CallId,
    run: Option<Run>,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    let mut runs = runs(group, address, changes)?;
    let stuck = |runs: &[Run]| runs.iter().filter(|run| run.is_stuck).count() as u8;
    let stuck_before = stuck(&runs);

    let place =
        runs.iter().position(|run| run.id == id).map_or(runs.len()..runs.len(), |place| place..place + 1);
    runs.splice(place, run);
    growth::RUNS.check(runs.len())?;
    if let Some(near) = growth::RUNS.near(runs.len()) {
        group.notice(Concern::NearLimit, address, near);
    }

    if stuck(&runs) != stuck_before {
        changes.insert(address.stuck(), (stuck(&runs) > 0).then(|| vec![stuck(&runs)].into()));
    }
    changes.insert(address.runs(), if runs.is_empty() { None } else { Some(stored(&Runs(runs))?.into()) });
    Ok(())
}

/// Without its records.
pub(super) fn remove_run(
    group: &LedGroup,
    address: &Address,
    id: CallId,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    stored_jobs::remove_job(group, address.message(id), changes)?;
    put_run(group, address, id, None, changes)
}

/// This may be an operator's last resort, so records that cannot be read are only left out.
fn keep_terminated_run(
    group: &LedGroup,
    address: &Address,
    run: &Run,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    let job = stored_jobs::job_after(group, changes, &address.message(run.id))?;
    let workflow = job.as_ref().and_then(|stored| workflow_of(&stored.job)).unwrap_or_default();
    let mut records = records(group, address, run).unwrap_or_default();

    // No record says why a run is stuck after a panic.
    if let Some(error) = job.as_ref().and_then(|stored| stored.job.error()).filter(|_| run.is_stuck) {
        let failure = Some(Box::new(Failure { attempts: 1, error: error.to_owned(), retries: run.retries }));
        let begun_ms = group.now_ms();
        let record = Record { kind: AwaitKind::Step, begun_ms, due_ms: 0, failure, message: None, end: None };
        records.push(("(stuck)".into(), record));
    }

    let records = records.iter().map(|(name, record)| (&**name, record)).collect();
    history::add_ended_run(group, address, (run, workflow), records, false, changes)
}
