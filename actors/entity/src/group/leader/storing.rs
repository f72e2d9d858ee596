//! Turns the outcome of a call into rows.

use super::mode::{Obstacle, Work};
use super::{Leader, collections, events, history, migrations, queues, receipts, stored_jobs, traces};
use crate::call::api::context::Schedule;
use crate::call::api::method::is_repair;
use crate::call::api::method::{Outcome, PUT};
use crate::call::api::state::shown;
use crate::call::wire::protocol::{Call, Identity};
use crate::error::EntityError;
use crate::group::notices::Concern;
use crate::mutant::{Mutant, planted};
use crate::store::jobs::{Queued, Repeat};
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::internal::shares::Accounts;
use ringwork_core::module::outbox::Job;
use ringwork_core::wire::blob::Blob;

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
            Identity::Read if needs_migration && self.group.may(Work::Write) => {
                let mut changes = Changes::new();
                migrations::want_migration(&self.group, address, false, &mut changes)?;
                self.group.pending.write(changes);
                return Ok(reply);
            }
            Identity::Read => return Ok(reply),
            // Nobody would see the error, so the job stays in its outbox.
            Identity::Message(_) | Identity::Foreign(_) | Identity::Timer(_) if is_error => {
                return Err(EntityError::Wrong(format!("{} has returned {}", call.method, shown(&reply))));
            }
            _ => {}
        }

        match self.group.check(if effects.deletes { Work::Delete } else { Work::Write }) {
            // An `async` method has begun before the group was closed, and may have written to other keys.
            Err(Obstacle::Closed(_)) => return Err(EntityError::Unknown),
            checked => checked?,
        }

        let mut changes = Changes::new();
        receipts::add_receipt(&self.group, call, &reply, &mut changes)?;
        events::add_events(&self.group, address, &effects, &mut changes)?;
        if call.method == PUT && (effects.deletes || state.is_some()) {
            collections::check_replacement(&self.group, call)?;
            events::skip_event(&self.group, address, &mut changes)?;
        }
        self.parts.sessions.keep_presence(&self.group, call, effects.deletes, &mut changes)?;

        if needs_migration {
            migrations::want_migration(&self.group, address, is_repair(&call.method), &mut changes)?;
        } else if (effects.deletes || state.is_some() && is_repair(&call.method))
            && let row = crate::store::migrations::key_row(address.parts())
            && self.group.pending.get(&row)?.is_some()
        {
            changes.insert(row, None);
        }

        debug_assert!(!effects.deletes || state.is_none() && terms.0.is_empty(), "a deleted key has nothing");
        if effects.deletes || state.is_some() {
            if effects.deletes || collected.is_some() {
                let created = collected.as_ref().map_or(&[][..], |collected| &collected.created);
                collections::list_collections(
                    &self.group,
                    address,
                    state.as_deref().unwrap_or_default(),
                    created,
                    &mut changes,
                )?;
            }
            self.parts.indexes.put_terms(&self.group, address, terms, &mut changes)?;
            self.parts.runs.tell_runs(&self.group, call, effects.deletes, &mut changes)?;
            changes.insert(address.state(), state.map(Bytes::from));
        }

        if effects.deletes {
            if is_repair(&call.method) {
                events::drop_state_for_guard(&self.group, address, &mut changes)?;
            } else {
                events::keep_state_for_guard(&self.group, address, &mut changes)?;
            }
            stored_jobs::remove_timers(&self.group, address, &mut changes)?;
            self.parts.history.erase_history(
                &self.group,
                address,
                self.parts.runs.may_exist,
                &mut changes,
            )?;
            effects.jobs.retain(|(job, _)| !job.is_timer());
        } else if let (Identity::Timer(job), Some(beat)) = (&call.identity, next_beat)
            // An operator may have cancelled it while its method awaited.
            && stored_jobs::has_job(&self.group, address, job)?
        {
            // Before the jobs of the method, which may replace or cancel it.
            stored_jobs::put_job(
                &self.group,
                address,
                &stored_jobs::repeated(&self.group, job, beat.due_ms())?,
                Some(beat),
                &mut changes,
            )?;
        }
        if !effects.deletes {
            history::add_past_call(&self.group, call, is_error, &mut changes)?;
        }
        if planted(Mutant::SortMessagesById) {
            effects.jobs.sort_by_key(|(job, _)| job.id());
        }
        for (job, schedule) in effects.jobs {
            traces::pass_trace_on(&self.group, call, &job, &schedule, &mut changes)?;
            self.schedule(call, job, schedule, &mut changes)?;
        }

        // Nothing fails from here on.
        if let Some(collected) = collected {
            collections::write_elements(&mut self.group, address, *collected, &mut changes);
        }
        self.group.pending.write(changes);
        if planted(Mutant::RemoveTimerSeparately) {
            self.group.pending.cut();
        }
        Ok(reply)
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
            Schedule::Run(entity) => self.parts.runs.add_run(&self.group, call, entity, &job, changes),
            Schedule::CancelRun => {
                self.parts.runs.cancel_run(&self.group, address, &crate::store::runs::name_of(&job), changes)
            }
            Schedule::TerminateRun => self.parts.runs.terminate_run(
                &self.group,
                address,
                &crate::store::runs::name_of(&job),
                changes,
            ),
            Schedule::Strict if !is_for_entity => {
                Err(EntityError::Failed("only messages to entities have an order: use `send`".to_owned()))
            }
            Schedule::Strict => {
                self.group.require_upgrade("strict messages")?;
                queues::enqueue(&self.group, address, Queued { job, is_strict: true }, changes)
            }
            // During an upgrade `send` has to go on, and has no order, as before.
            Schedule::Ordered if is_for_entity && self.group.upgrade.is_ok() => {
                queues::enqueue(&self.group, address, Queued { job, is_strict: false }, changes)
            }
            Schedule::Repeating(beat, first_ms) => {
                match beat {
                    Repeat::Interval(_) | Repeat::Overdue(_) => {
                        self.group.require_upgrade("repeating timers")?
                    }
                    Repeat::Calendar(_) => self.local.caller.require_calendar()?,
                }
                let may_keep_overdue = self.local.caller.knows_rollouts();
                stored_jobs::set_interval(
                    &self.group,
                    address,
                    &job,
                    beat,
                    first_ms,
                    may_keep_overdue,
                    changes,
                )
            }
            Schedule::Independent
                if job.is_timer() && stored_jobs::is_due_already(&self.group, address, &job, changes)? =>
            {
                Ok(())
            }
            Schedule::Ordered | Schedule::Independent => {
                stored_jobs::put_job(&self.group, address, &job, None, changes)
            }
        }
    }
}
