//! Turns the outcome of a call into rows.

use super::Leader;
use super::mode::{Obstacle, Work};
use crate::call::context::Schedule;
use crate::call::method::is_repair;
use crate::call::method::{Outcome, PUT};
use crate::call::protocol::{Call, Identity};
use crate::call::state::shown;
use crate::error::EntityError;
use crate::group::notices::Concern;
use crate::mutant::{Mutant, planted};
use crate::store::jobs::StoredJob;
use crate::store::jobs::{Queued, Repeat};
use crate::store::rows::Address;
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::internal::shares::Accounts;
use ringwork_core::module::outbox::{Job, Outgoing, Starter};
use ringwork_core::wire::blob::Blob;
use std::time::Duration;

impl Leader {
    /// Writes all that a call has done, or nothing.
    pub(super) fn store(&mut self, call: &Call, outcome: Outcome) -> Result<Blob, EntityError> {
        let Outcome {
            reply,
            is_error,
            state,
            terms,
            collected,
            mut effects,
            next_beat,
            near_limit,
            needs_migration,
        } = outcome;
        let address = &call.address;
        if let Some(near) = near_limit {
            self.local.notice(Concern::NearLimit, address, near);
        }

        match call.identity {
            Identity::Read if needs_migration && self.may(Work::Write) => {
                let mut changes = Changes::new();
                self.want_migration(address, false, &mut changes)?;
                self.pending.write(changes);
                return Ok(reply);
            }
            Identity::Read => return Ok(reply),
            // Nobody would see the error, so the job stays in its outbox.
            Identity::Message(_) | Identity::Foreign(_) | Identity::Timer(_) if is_error => {
                return Err(EntityError::Wrong(format!("{} has returned {}", call.method, shown(&reply))));
            }
            _ => {}
        }

        match self.check(if effects.deletes { Work::Delete } else { Work::Write }) {
            // An `async` method has begun before the group was closed, and may have written to other keys.
            Err(Obstacle::Closed(_)) => return Err(EntityError::Unknown),
            checked => checked?,
        }

        let mut changes = Changes::new();
        self.add_receipt(call, &reply, &mut changes)?;
        self.add_events(address, &effects, &mut changes)?;
        if call.method == PUT && (effects.deletes || state.is_some()) {
            self.check_replacement(call)?;
            self.skip_event(address, &mut changes)?;
        }
        self.keep_presence(call, effects.deletes, &mut changes)?;

        if needs_migration {
            self.want_migration(address, is_repair(&call.method), &mut changes)?;
        } else if (effects.deletes || state.is_some() && is_repair(&call.method))
            && let row = crate::store::migrations::key_row(address.parts())
            && self.pending.get(&row)?.is_some()
        {
            changes.insert(row, None);
        }

        debug_assert!(!effects.deletes || state.is_none() && terms.0.is_empty(), "a deleted key has nothing");
        if effects.deletes || state.is_some() {
            if effects.deletes || collected.is_some() {
                let created = collected.as_ref().map_or(&[][..], |collected| &collected.created);
                self.list_collections(address, state.as_deref().unwrap_or_default(), created, &mut changes)?;
            }
            self.put_terms(address, terms, &mut changes)?;
            self.tell_runs(call, effects.deletes, &mut changes)?;
            changes.insert(address.state(), state.map(Bytes::from));
        }

        if effects.deletes {
            if is_repair(&call.method) {
                self.drop_state_for_guard(address, &mut changes)?;
            } else {
                self.keep_state_for_guard(address, &mut changes)?;
            }
            self.remove_timers(address, &mut changes)?;
            self.erase_history(address, &mut changes)?;
            effects.jobs.retain(|(job, _)| !job.is_timer());
        } else if let (Identity::Timer(job), Some(beat)) = (&call.identity, next_beat) {
            // Before the jobs of the method, which may replace or cancel it.
            self.put_job(address, &self.repeated(job, beat.due_ms())?, Some(beat), &mut changes)?;
        }
        if !effects.deletes {
            self.add_past_call(call, is_error, &mut changes)?;
        }
        if planted(Mutant::SortMessagesById) {
            effects.jobs.sort_by_key(|(job, _)| job.id());
        }
        for (job, schedule) in effects.jobs {
            self.pass_trace_on(call, &job, &schedule, &mut changes)?;
            self.schedule(call, job, schedule, &mut changes)?;
        }

        // Nothing fails from here on.
        if let Some(collected) = collected {
            self.write_elements(address, *collected, &mut changes);
        }
        self.pending.write(changes);
        if planted(Mutant::RemoveTimerSeparately) {
            self.pending.cut();
        }
        Ok(reply)
    }

    /// Each beat of a timer has an id of its own.
    fn repeated(&self, timer: &Job, due_ms: u64) -> Result<Job, EntityError> {
        let id = self.local.caller.new_id();
        let placeholder = Outgoing::new("", b"-", Some(""), &());
        let next =
            Starter::new(id, due_ms).timer(timer.name().clone(), id, Some((Duration::ZERO, placeholder)));
        let action = timer.action().cloned().ok_or(EntityError::Unknown)?;
        Ok(next.map_err(EntityError::Failed)?.answered(due_ms, action))
    }

    /// A timer that has this schedule already keeps its next beat, which may be overdue.
    fn set_interval(
        &self,
        address: &Address,
        job: &Job,
        beat: Repeat,
        first_ms: u64,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        match self.job_after(changes, &address.job(job))? {
            Some(StoredJob { job: earlier, beat: Some(next) })
                if next.continues(&beat, first_ms, self.now_ms()) =>
            {
                if earlier.action() == job.action() {
                    return Ok(());
                }
                self.put_job(address, &self.repeated(job, next.due_ms())?, Some(next), changes)
            }
            _ => self.put_job(address, job, Some(beat), changes),
        }
    }

    /// Whether a timer is due, and so is an equal one of its name. A timer starts only once it is stored, so one that
    /// each call of a busy key replaced would never fire.
    fn is_due_already(&self, address: &Address, timer: &Job, changes: &Changes) -> Result<bool, EntityError> {
        let is_due = |job: &Job| job.due_ms().is_some_and(|due_ms| due_ms <= self.now_ms());
        if !is_due(timer) {
            return Ok(false);
        }

        let earlier = self.job_after(changes, &address.job(timer))?.filter(|earlier| earlier.beat.is_none());
        Ok(earlier.is_some_and(|StoredJob { job, .. }| {
            is_due(&job) && job.error().is_none() && job.action() == timer.action()
        }))
    }

    fn schedule(
        &mut self,
        call: &Call,
        job: Job,
        schedule: Schedule,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        let address = &call.address;
        let receiver = job.action().map(|action| action.service.as_str());
        if job.is_timer() && receiver.is_some_and(|receiver| receiver != address.entity()) {
            return Err(EntityError::Failed("a timer calls its own entity: use `Self::later()`".to_owned()));
        }
        if planted(Mutant::SendBeforeCommit) && !job.is_timer() {
            let accounts = Accounts::of(address.entity(), job.name(), job.action());
            let _ = self.start_job(address.clone(), job.clone(), accounts);
        }

        let is_for_entity = receiver.is_some_and(|receiver| self.local.entities.contains_key(receiver));
        match schedule {
            Schedule::Run(entity) => self.add_run(call, entity, &job, changes),
            Schedule::CancelRun => self.cancel_run(address, &crate::store::runs::name_of(&job), changes),
            Schedule::TerminateRun => {
                self.terminate_run(address, &crate::store::runs::name_of(&job), changes)
            }
            Schedule::Strict if !is_for_entity => {
                Err(EntityError::Failed("only messages to entities have an order: use `send`".to_owned()))
            }
            Schedule::Strict => {
                self.require_upgrade("strict messages")?;
                self.enqueue(address, Queued { job, is_strict: true }, changes)
            }
            // During an upgrade `send` has to go on, and has no order, as before.
            Schedule::Ordered if is_for_entity && self.upgrade.is_ok() => {
                self.enqueue(address, Queued { job, is_strict: false }, changes)
            }
            Schedule::Repeating(beat, first_ms) => {
                match beat {
                    Repeat::Interval(_) => self.require_upgrade("repeating timers")?,
                    Repeat::Calendar(_) => self.local.caller.require_calendar()?,
                }
                self.set_interval(address, &job, beat, first_ms, changes)
            }
            Schedule::Independent if job.is_timer() && self.is_due_already(address, &job, changes)? => Ok(()),
            Schedule::Ordered | Schedule::Independent => self.put_job(address, &job, None, changes),
        }
    }
}
