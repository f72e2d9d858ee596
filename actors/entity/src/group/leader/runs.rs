//! The stored side of runs: starts, wakes, cancels and removes them. Each of these is part of the entry of its call.

use super::Leader;
use super::mode::Work;
use crate::call::flow::Workflow;
use crate::call::growth;
use crate::call::method::{PUT, SET};
use crate::call::protocol::{Call, Control, Identity};
use crate::error::EntityError;
use crate::group::notices::Concern;
use crate::mutant::{Mutant, planted};
use crate::store::disk::parse;
use crate::store::jobs::StoredJob;
use crate::store::rows::{Address, STUCK, between, join};
use crate::store::runs::{AwaitKind, Failure, Record, Run, Runs, name_of, workflow_of};
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::Job;
use ringwork_core::module::store::{Direction, Flow, KeyRange};
use ringwork_core::wire::stored;
use std::rc::Rc;

const WOKEN_KEYS_MAX: usize = 64;

/// The job of a run that is due at once, and has no error.
pub(super) fn woken(job: &Job, now_ms: u64) -> Job {
    job.action().cloned().map_or_else(|| job.clone(), |action| job.clone().answered(now_ms, action))
}

impl Leader {
    pub(super) fn workflow(&self, address: &Address, job: &Job) -> Option<&'static Workflow> {
        self.local
            .entities
            .get(address.entity())?
            .workflows
            .iter()
            .find(|it| Some(it.name) == workflow_of(job))
    }

    pub(super) fn runs(&self, address: &Address, changes: &Changes) -> Result<Vec<Run>, EntityError> {
        Ok(self.pending.read_after::<Runs>(changes, &address.runs())?.unwrap_or_default().0)
    }

    pub(super) fn records(
        &self,
        address: &Address,
        run: &Run,
    ) -> Result<Vec<(Rc<str>, Record)>, EntityError> {
        let (prefix, mut records) = (address.element(run.collection(), &[]), Vec::new());
        self.pending.elements.scan(&KeyRange::prefix(&prefix), Direction::Ascending, &mut |row, value| {
            records.push(
                parse(value).map(|record| (String::from_utf8_lossy(&row[prefix.len()..]).into(), record)),
            );
            Flow::Continue(())
        })?;
        Ok(records.into_iter().collect::<Result<_, _>>()?)
    }

    /// Adds, replaces or removes the run with this id.
    pub(super) fn put_run(
        &self,
        address: &Address,
        id: CallId,
        run: Option<Run>,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        let mut runs = self.runs(address, changes)?;
        let stuck = |runs: &[Run]| runs.iter().filter(|run| run.is_stuck).count() as u8;
        let stuck_before = stuck(&runs);

        let place =
            runs.iter().position(|run| run.id == id).map_or(runs.len()..runs.len(), |place| place..place + 1);
        runs.splice(place, run);
        growth::RUNS.check(runs.len())?;
        if let Some(near) = growth::RUNS.near(runs.len()) {
            self.local.notice(Concern::NearLimit, address, near);
        }

        if stuck(&runs) != stuck_before {
            changes.insert(address.stuck(), (stuck(&runs) > 0).then(|| vec![stuck(&runs)].into()));
        }
        changes
            .insert(address.runs(), if runs.is_empty() { None } else { Some(stored(&Runs(runs))?.into()) });
        Ok(())
    }

    pub(super) fn add_run(
        &mut self,
        Call { address, identity, .. }: &Call,
        entity: &str,
        job: &Job,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        self.local.caller.require_workflows()?;
        let foreign = || {
            EntityError::Failed("a key runs the workflows of its own entity: use `Self::later()`".to_owned())
        };
        let version =
            self.workflow(address, job).filter(|_| entity == address.entity()).ok_or_else(foreign)?.version;

        let (name, id, started_ms) = (name_of(job), job.id(), self.now_ms());
        if self.runs(address, changes)?.iter().any(|run| run.name == name) {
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
        self.may_have_runs = true;
        self.put_run(address, id, Some(run), changes)?;
        self.put_job(address, job, None, changes)
    }

    /// Stores a changed run, and lets it go on.
    fn wake_run(&mut self, address: &Address, run: Run, changes: &mut Changes) -> Result<(), EntityError> {
        if let Some(StoredJob { job, .. }) = self.job_after(changes, &address.message(run.id))? {
            if planted(Mutant::WakeRunOnlyInMemory) {
                let _ =
                    self.begin_run(address.clone(), job.clone(), super::flows::accounts_of(address, &job));
            } else {
                self.put_job(address, &woken(&job, self.now_ms()), None, changes)?;
            }
        }

        self.flows.note_change(run.id);
        self.put_run(address, run.id, Some(Run { has_condition: false, is_stuck: false, ..run }), changes)
    }

    /// Without its records.
    pub(super) fn remove_run(
        &self,
        address: &Address,
        id: CallId,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        self.remove_job(address.message(id), changes)?;
        self.put_run(address, id, None, changes)
    }

    fn drop_run(&mut self, address: &Address, run: &Run, changes: &mut Changes) -> Result<(), EntityError> {
        self.flows.note_change(run.id);
        changes.insert(address.garbage(run.collection()), Some(Bytes::new()));
        self.remove_run(address, run.id, changes)
    }

    /// This may be an operator's last resort, so records that cannot be read are only left out.
    fn keep_terminated_run(
        &self,
        address: &Address,
        run: &Run,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        let job = self.job_after(changes, &address.message(run.id))?;
        let workflow = job.as_ref().and_then(|stored| workflow_of(&stored.job)).unwrap_or_default();
        let mut records = self.records(address, run).unwrap_or_default();

        // No record says why a run is stuck after a panic.
        if let Some(error) = job.as_ref().and_then(|stored| stored.job.error()).filter(|_| run.is_stuck) {
            let failure =
                Some(Box::new(Failure { attempts: 1, error: error.to_owned(), retries: run.retries }));
            let begun_ms = self.now_ms();
            let record =
                Record { kind: AwaitKind::Step, begun_ms, due_ms: 0, failure, message: None, end: None };
            records.push(("(stuck)".into(), record));
        }

        let records = records.iter().map(|(name, record)| (&**name, record)).collect();
        self.add_ended_run(address, (run, workflow), records, false, changes)
    }

    /// For a call that changes the state.
    pub(super) fn tell_runs(
        &mut self,
        Call { address, method, .. }: &Call,
        deletes: bool,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        // Another program may have started them, so it does not matter whether this one has workflows.
        if !self.may_have_runs {
            return Ok(());
        }
        for run in self.runs(address, changes)? {
            match run.has_condition
                || run.is_stuck && [SET, PUT, crate::call::method::REPAIR_ELEMENT].contains(&&**method)
            {
                _ if deletes => {
                    self.take_trace(address, run.id, changes);
                    self.drop_run(address, &run, changes)?
                }
                true => {
                    let changed_ms = if run.has_condition { self.now_ms() } else { 0 };
                    self.wake_run(address, Run { changed_ms, ..run }, changes)?;
                }
                false => self.flows.note_change(run.id),
            }
        }
        Ok(())
    }

    pub(super) fn cancel_run(
        &mut self,
        address: &Address,
        name: &str,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        let run = self.runs(address, changes)?.into_iter().find(|run| run.name == name && !run.is_cancelled);
        run.map_or(Ok(()), |run| self.wake_run(address, Run { is_cancelled: true, ..run }, changes))
    }

    pub(super) fn terminate_run(
        &mut self,
        address: &Address,
        name: &str,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        let Some(run) = self.runs(address, changes)?.into_iter().find(|run| run.name == name) else {
            return Ok(());
        };
        self.keep_terminated_run(address, &run, changes)?;
        self.drop_run(address, &run, changes)
    }

    /// Returns whether there is such a run.
    pub(super) fn control_run(
        &mut self,
        address: &Address,
        id: CallId,
        control: Control,
    ) -> Result<bool, EntityError> {
        self.check(Work::Call)?;

        let mut changes = Changes::new();
        let Some(run) = self.runs(address, &changes)?.into_iter().find(|run| run.id == id) else {
            return Ok(false);
        };

        match control {
            Control::Retry | Control::Cancel if !self.has_job_in(&address.message(id), id)? => {
                return Err(EntityError::Wrong(
                    "the job of this run is lost; end it with 'entities cancel --force'".to_owned(),
                ));
            }
            Control::Retry => {
                self.wake_run(address, Run { retries: run.retries.wrapping_add(1), ..run }, &mut changes)?
            }
            Control::Cancel => self.cancel_run(address, &run.name, &mut changes)?,
            Control::Drop => {
                self.keep_terminated_run(address, &run, &mut changes)?;
                self.drop_run(address, &run, &mut changes)?
            }
        }
        self.pending.write(changes);
        Ok(true)
    }

    /// Each deploy brings new leaders, so a corrected program continues these runs by itself.
    pub(super) fn wake_stuck_runs(&mut self) -> Result<(), EntityError> {
        let Some(first) = self.stuck_from.clone() else { return Ok(()) };
        let rows = self.pending.stored.keys(&between(first, join(&[&[STUCK + 1]])), WOKEN_KEYS_MAX)?;
        self.stuck_from = None;

        for address in rows.iter().filter_map(|row| Address::of_row(row)) {
            self.stuck_from = Some(join(&[&address.stuck(), &[0]]));
            for run in self.runs(&address, &Changes::new())?.into_iter().filter(|run| run.is_stuck) {
                let mut changes = Changes::new();
                self.wake_run(&address, run, &mut changes)?;
                self.pending.write(changes);
            }
        }
        Ok(())
    }
}
