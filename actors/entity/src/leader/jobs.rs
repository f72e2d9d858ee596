//! Carries out timers, messages and effects once they are committed and due. Only the leader does, so they need no
//! claims. Pauses and attempts are those of the other modules.

use super::calls::Invocation;
use super::pending::Changes;
use super::{Background, Completion, Leader};
use crate::caller::Caller;
use crate::error::EntityError;
use crate::protocol::{Call, Identity, ReplyTo, Task};
use crate::rows::{self, Address, DUE, join};
use bytes::Bytes;
use futures_util::FutureExt;
use ringwork_core::knobs;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::{ATTEMPT_WITHIN, Action, Delivery, Job};
use ringwork_core::module::store::KeyRange;
use ringwork_core::wire::{Wire, stored};
use ringwork_runtime::context::groups;
use ringwork_runtime::outbox;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

/// The jobs of one group that run at a time.
const RUNNING_MAX: usize = 64;
/// A deletion removes the timers of its key in one entry.
const DELETED_TIMERS_MAX: usize = 10_000;
/// After a failed read, all jobs are looked at again.
const RESCAN_AFTER_MS: u64 = 1000;

/// The value of a job's row.
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredJob(pub(crate) Job);

impl Wire for StoredJob {}

/// The jobs of an index before `row` have been started, and none after it is due before `due_ms`.
#[derive(Default)]
struct Cursor {
    row: Bytes,
    due_ms: u64,
}

/// When the job of an index row is due, and its own row.
fn due(index: &[u8]) -> Option<(u64, &[u8])> {
    rows::timed(index).map(|(time_ms, row)| (if index[0] == DUE { time_ms } else { 0 }, row))
}

#[derive(Default)]
pub(super) struct Jobs {
    at_once: Cursor,
    later: Cursor,
    /// The two indexes take turns, so that neither can keep the other waiting.
    is_later_first: bool,
    rescan_ms: Option<u64>,
    running: BTreeMap<CallId, Option<Background>>,
    /// The results that wait for the snapshot of a backup.
    held: Vec<(Address, Job, Result<(), String>)>,
}

impl Jobs {
    pub(super) fn are_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// Returns whether the job is now the next one.
    pub(super) fn note_due(&mut self, row: &Bytes) -> bool {
        let cursor = self.cursor(row[0]);
        if *row < cursor.row {
            cursor.row = row.clone();
        }
        let due_ms = due(row).map_or(0, |(due_ms, _)| due_ms);
        cursor.due_ms = cursor.due_ms.min(due_ms);
        cursor.due_ms == due_ms
    }

    fn cursor(&mut self, kind: u8) -> &mut Cursor {
        if kind == DUE { &mut self.later } else { &mut self.at_once }
    }
}

/// Delivers a message to an entity.
pub(crate) async fn deliver(caller: &Arc<Caller>, action: Action, identity: Identity) -> Result<(), String> {
    let address = Address::new(&action.service, &action.key).map_err(|error| error.to_string())?;
    let group = caller.group_of(&address);
    let call = Call { address, method: action.name, arguments: action.body, user: None, identity };
    caller.run(group, Task::Call(call), ATTEMPT_WITHIN).await.map(drop).map_err(|error| error.to_string())
}

fn job_in(value: Option<Bytes>) -> Result<Option<Job>, EntityError> {
    Ok(value.as_deref().map(crate::disk::parse).transpose()?.map(|StoredJob(job)| job))
}

impl Leader {
    /// When the next job can start, in milliseconds since 1970.
    pub(crate) fn next_due_ms(&self) -> u64 {
        let due_ms = self.jobs.at_once.due_ms.min(self.jobs.later.due_ms);
        if self.room_for_jobs() == 0 || self.is_restoring() { u64::MAX } else { due_ms }
    }

    fn room_for_jobs(&self) -> usize {
        (4 * knobs::bound("running jobs of a group", RUNNING_MAX / 4)).saturating_sub(self.jobs.running.len())
    }

    /// Whether a job has neither ended nor been replaced.
    pub(super) fn has_job(&self, address: &Address, job: &Job) -> Result<bool, EntityError> {
        Ok(job_in(self.pending.get(&address.job(job))?)?.is_some_and(|found| found.id() == job.id()))
    }

    pub(super) fn remove_job(&self, row: Bytes, changes: &mut Changes) -> Result<(), EntityError> {
        let value = changes.get(&row).cloned().map_or_else(|| self.pending.get(&row), Ok)?;
        if let Some(job) = job_in(value)? {
            changes.extend(rows::indexes_of(&row, &job).chain([row]).map(|row| (row, None)));
        }
        Ok(())
    }

    /// Replaces the job of the same name. One that is done is removed.
    pub(super) fn put_job(
        &self,
        address: &Address,
        job: &Job,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        let row = address.job(job);
        self.remove_job(row.clone(), changes)?;
        if job.action().is_some() {
            changes.extend(rows::indexes_of(&row, job).map(|index| (index, Some(Bytes::new()))));
            changes.insert(row, Some(stored(&StoredJob(job.clone()))?.into()));
        }
        Ok(())
    }

    pub(super) fn remove_timers(&self, address: &Address, changes: &mut Changes) -> Result<(), EntityError> {
        let timers =
            self.pending.candidates(&KeyRange::prefix(&address.timer("")), DELETED_TIMERS_MAX + 1)?;
        EntityError::limit("or more timers of a key that is deleted", timers.len(), DELETED_TIMERS_MAX)?;
        timers.into_iter().try_for_each(|row| self.remove_job(row, changes))
    }

    pub(super) fn replace_job(&mut self, address: &Address, job: Job) -> Result<(), EntityError> {
        let mut changes = Changes::new();
        if self.has_job(address, &job)? {
            self.put_job(address, &job, &mut changes)?;
        }
        self.pending.write(changes);
        Ok(())
    }

    pub(super) fn start_jobs(&mut self) -> Result<(), EntityError> {
        for (address, job, result) in std::mem::take(&mut self.jobs.held) {
            self.end_job(address, job, result);
        }
        let now_ms = self.now_ms();
        if self.jobs.rescan_ms.take_if(|at_ms| *at_ms <= now_ms).is_some() {
            (self.jobs.at_once, self.jobs.later) = Default::default();
        }
        if now_ms < self.next_due_ms() {
            return Ok(());
        }

        self.jobs.is_later_first ^= true;
        let kinds = if self.jobs.is_later_first { [DUE, rows::AT_ONCE] } else { [rows::AT_ONCE, DUE] };
        kinds.into_iter().try_for_each(|kind| self.start_due(kind, now_ms))
    }

    fn start_due(&mut self, kind: u8, now_ms: u64) -> Result<(), EntityError> {
        let room = self.room_for_jobs();
        let cursor = self.jobs.cursor(kind);
        if room == 0 || now_ms < cursor.due_ms {
            return Ok(());
        }

        let range = rows::between(cursor.row.clone().max(join(&[&[kind]])), join(&[&[kind + 1]]));
        cursor.due_ms = now_ms + RESCAN_AFTER_MS;
        let found = self.pending.stored.keys(&range, room + 1)?;
        cursor.due_ms = u64::MAX;

        for (number, index) in found.into_iter().enumerate() {
            let (Some((due_ms, row)), Some(address)) = (due(&index), Address::of_row(&index)) else {
                continue;
            };
            if due_ms > now_ms || number == room {
                self.jobs.cursor(kind).due_ms = due_ms;
                break;
            }
            self.jobs.cursor(kind).row = join(&[&index, &[0]]);

            // A job that has just been changed is noted again when that is stored.
            if self.pending.unstored(row).is_none() {
                match self.pending.get(row).map_err(EntityError::from).and_then(job_in) {
                    Ok(job) => job.into_iter().for_each(|job| self.start_job(address.clone(), job)),
                    Err(error) => self.rescan_later(&error),
                }
            }
        }
        Ok(())
    }

    fn rescan_later(&mut self, error: &EntityError) {
        tracing::error!(group = self.group, %error, "cannot read a job of entities");
        self.jobs.rescan_ms = self.jobs.rescan_ms.or(Some(self.now_ms() + RESCAN_AFTER_MS));
    }

    pub(super) fn start_job(&mut self, address: Address, job: Job) {
        let id = job.id();
        let Some(delivery) = Delivery::of(&job).filter(|_| !self.jobs.running.contains_key(&id)) else {
            return;
        };
        if job.is_timer() {
            self.jobs.running.insert(id, None);
            let Action { name: method, body: arguments, .. } = delivery.action;
            let call =
                Call { address, method, arguments, user: None, identity: Identity::Timer(Box::new(job)) };
            return self.call(Invocation { call, deadline: Duration::MAX, reply: ReplyTo::default() });
        }

        let local = self.local.clone();
        let attempt = async move {
            if local.entities.contains_key(delivery.action.service.as_str()) {
                return deliver(&local.caller, delivery.action, Identity::Message(id)).await;
            }
            let attempt = AssertUnwindSafe(outbox::deliver(&local.node, delivery)).catch_unwind();
            let attempt = tokio::time::timeout(ATTEMPT_WITHIN, attempt).await;
            attempt
                .map_err(|_| format!("no end within {ATTEMPT_WITHIN:?}"))?
                .map_err(|_| "it has panicked")?
        };
        let notify = self.notify.clone();
        let task =
            Background::spawn(async move { notify(Completion::Job(address, Box::new(job), attempt.await)) });
        self.jobs.running.insert(id, Some(task));
    }

    pub(super) fn end_job(&mut self, address: Address, job: Job, result: Result<(), String>) {
        if self.holds_messages() && !job.is_timer() {
            return self.jobs.held.push((address, job, result));
        }
        self.jobs.running.remove(&job.id());

        let now_ms = self.now_ms();
        let job = match &result {
            Ok(()) => job.done(now_ms),
            Err(why) => {
                tracing::warn!(entity = address.entity(), id = %job.id(), why, "a timer, message or effect has failed");
                job.claimed(now_ms).unwrap_or(job).failed(now_ms, why)
            }
        };
        groups::count_attempt(&self.local.node, result.is_err().then_some(&job));
        if let Err(error) = self.replace_job(&address, job) {
            self.rescan_later(&error);
        }
    }
}
