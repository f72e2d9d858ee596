//! Carries out timers, messages and effects once they are committed and due. Only the leader does, so they need no
//! claims. Pauses and attempts are those of the other modules.

use super::calls::Invocation;
use super::due_jobs::{self, Jobs, Starter};
use super::led_group::LedGroup;
use super::mode::Work;
use super::queues::deliver_batch;
use super::stored_jobs::{counted, due_at};
use super::{Background, Completion, Leader, queues, stored_jobs, traces};
use crate::call::routing::caller::Caller;
use crate::call::wire::protocol::{Call, Control, Delivered, Identity, ReplyTo, Task};
use crate::error::EntityError;
use crate::store::jobs::StoredJob;
use crate::store::rows::Address;
use crate::store::runs::workflow_of;
use crate::store::view::Changes;
use ringwork_cluster::outbox::attempt;
use ringwork_core::internal::shares::{Account, Accounts};
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::{ATTEMPT_WITHIN, ATTEMPTS_MAX, Action, Delivery, Job};
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

const FAILED_BEAT_PAUSE_MS: u64 = 1000;

/// How an attempt has ended.
pub(crate) enum Attempted {
    /// The message with the result of an effect, if it has one. The error says why the attempt has failed.
    Alone(Result<Option<Action>, String>),
    /// The job is the first message of a queue.
    InBatch(Result<Delivered, EntityError>),
}

struct Running {
    accounts: Accounts,
    since: Moment,
    _task: Option<Background>,
    /// Only an effect has it. Timers and messages take effect once, however often they are repeated.
    underway: Option<super::handover::Underway>,
}

/// The attempts that have begun, and whose results are not written yet.
#[derive(Default)]
pub(super) struct Attempts {
    running: BTreeMap<CallId, Running>,
    /// The results that wait for the snapshot of a backup.
    held: Vec<(Address, Job, Attempted)>,
}

impl Attempts {
    pub(super) fn are_running(&self) -> bool {
        !self.running.is_empty()
    }
}

/// Delivers a message to an entity.
pub(crate) async fn deliver(caller: &Arc<Caller>, action: Action, identity: Identity) -> Result<(), String> {
    let address = Address::new(&action.service, &action.key).map_err(|error| error.to_string())?;
    let group = caller.layout().await.map_err(|error| error.to_string())?.group_of(&address);
    let call = Call::new(address, action.name, action.body, identity).in_present_cause();
    caller.run(group, Task::Call(call), ATTEMPT_WITHIN).await.map(drop).map_err(|error| error.to_string())
}

impl Starter for Leader {
    fn parts(&mut self) -> (&mut Jobs, &LedGroup) {
        (&mut self.jobs, &self.group)
    }

    fn start(&mut self, address: Address, job: Job, accounts: Accounts) -> Result<(), Account> {
        match workflow_of(&job) {
            Some(_) => self.begin_run(address, job, accounts),
            None => self.start_job(address, job, accounts),
        }
    }
}

impl Leader {
    /// When the next job can start, in milliseconds since 1970.
    pub(crate) fn next_due_ms(&self) -> u64 {
        self.jobs.next_due_ms(&self.group)
    }

    pub(super) fn start_jobs(&mut self, until: Moment) -> Result<(), EntityError> {
        for (address, job, result) in std::mem::take(&mut self.attempts.held) {
            self.end_job(address, job, result);
        }
        due_jobs::start_jobs(self, until)
    }

    pub(super) fn replace_job(&mut self, address: &Address, job: Job) -> Result<(), EntityError> {
        let mut changes = Changes::new();
        if let Some(before) = stored_jobs::stored_job(&self.group, &address.job(&job))?
            .filter(|before| before.job.id() == job.id())
        {
            if workflow_of(&before.job).is_some() {
                let advice = "this job is the run of a workflow; end it with 'entities cancel'";
                job.action().ok_or_else(|| EntityError::Wrong(advice.to_owned()))?;
                return self
                    .parts
                    .runs
                    .control_run(&mut self.group, address, job.id(), Control::Retry)
                    .map(drop);
            }

            // A repeating timer that fails waits no longer than for its next beat.
            let passed =
                before.beat.as_ref().map(|beat| beat.pass(self.group.now_ms() + FAILED_BEAT_PAUSE_MS));
            let next_ms = passed.and_then(Result::ok).map(|(_, next)| next.due_ms());
            let is_earlier =
                |next_ms: &u64| job.error().is_some() && job.due_ms().is_none_or(|ms| *next_ms < ms);
            let job = match next_ms.filter(is_earlier) {
                Some(next_ms) => due_at(job, next_ms),
                None => job,
            };
            stored_jobs::put_job(&self.group, address, &job, before.beat, &mut changes)?;
            if job.action().is_none() {
                queues::leave_queue(&self.group, address, &before.job, &mut changes)?;
            }
        }
        self.group.pending.write(changes);
        Ok(())
    }

    /// The error is the account that has no place for it.
    pub(super) fn start_job(
        &mut self,
        address: Address,
        job: Job,
        accounts: Accounts,
    ) -> Result<(), Account> {
        let id = job.id();
        let Some(delivery) = Delivery::of(&job).filter(|_| !self.attempts.running.contains_key(&id)) else {
            return Ok(());
        };

        let draining = &self.local.node.modules.draining;
        let underway = delivery.action.service.is_empty().then(|| self.handover.count(draining));
        if underway.is_some() && !self.handover.allows_more(draining) {
            // It is left to the next leader, or found again if there is no handover after all.
            self.jobs.rescan_soon(self.group.now_ms());
            return Ok(());
        }

        self.jobs.shares.take(&accounts)?;
        let running = Running { accounts, since: self.group.now(), _task: None, underway };

        let cause = traces::cause_of(&self.group, &address, id);
        let due_ms = job.due_ms().unwrap_or(u64::MAX);

        if job.is_timer() {
            self.attempts.running.insert(id, running);
            let Action { name: method, body: arguments, .. } = delivery.action;
            let call =
                Call { cause, ..Call::new(address, method, arguments, Identity::Timer(Box::new(job))) };
            let due_at = attempt::moment_of(&self.local.node, due_ms);
            self.call(Invocation::new(call, due_at, Duration::MAX, ReplyTo::default()));
            return Ok(());
        }

        let (local, notify) = (self.local.clone(), self.notify.clone());
        let batch = queues::batch_of(&self.group, &address, &job);
        let task = Background::spawn(async move {
            let attempted = match batch {
                Ok(Some(calls)) => Attempted::InBatch(deliver_batch(&local.caller, &job, calls).await),
                Ok(None) if local.entities.contains_key(delivery.action.service.as_str()) => {
                    let delivered = pin!(deliver(&local.caller, delivery.action, Identity::Message(id)));
                    Attempted::Alone(cause.around(delivered).await.map(|()| None))
                }
                Ok(None) => {
                    let attempt = Box::pin(attempt::run(&local.node, address.entity(), &job, due_ms));
                    Attempted::Alone(cause.around(attempt).await)
                }
                Err(error) => Attempted::Alone(Err(error.to_string())),
            };
            notify(Completion::Job(address, Box::new(job), attempted));
        });
        self.attempts.running.insert(id, Running { _task: Some(task), ..running });
        Ok(())
    }

    pub(super) fn end_job(&mut self, address: Address, job: Job, attempted: Attempted) {
        if !self.group.may(Work::JobResult) && !job.is_timer() {
            return self.attempts.held.push((address, job, attempted));
        }
        let running = self.attempts.running.remove(&job.id());
        if let Some(Running { accounts, since, .. }) = running {
            self.jobs.end_attempt(&accounts, self.group.now().saturating_sub(since));
        }

        let ended = match attempted {
            Attempted::InBatch(result) => self.end_batch(&address, job, result),
            Attempted::Alone(result) => {
                // A repeating timer is never given up.
                let repeats = || {
                    matches!(
                        stored_jobs::stored_job(&self.group, &address.job(&job)),
                        Ok(Some(StoredJob { beat: Some(_), .. }))
                    )
                };
                let counts = result.is_err() && !(job.attempts() + 1 >= ATTEMPTS_MAX && repeats());
                let job = if counts { counted(job) } else { job };
                self.replace_job(
                    &address,
                    attempt::concluded(&self.local.node, address.entity(), job, result),
                )
            }
        };
        if let Err(error) = ended {
            self.jobs.rescan_later(&self.group, &error);
        }
        if let Some(underway) = running.and_then(|running| running.underway) {
            self.group.pending.end_when_stored(underway);
        }
    }
}
