//! The rows of timers, messages and effects, and of the indexes by which they are found when they are due.

use super::led_group::LedGroup;
use crate::call::wire::protocol::Fault;
use crate::error::EntityError;
use crate::store::jobs::{Repeat, StoredJob};
use crate::store::rows::{self, Address};
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::{Job, Outgoing, Starter};
use ringwork_core::module::store::KeyRange;
use std::time::Duration;

/// A deletion removes the timers of its key in one entry.
const DELETED_TIMERS_MAX: usize = 10_000;

pub(super) fn job_in(value: Option<Bytes>) -> Result<Option<Job>, EntityError> {
    Ok(value.as_deref().map(StoredJob::parse).transpose()?.map(|stored| stored.job))
}

/// The job with one more attempt. One that is started at once may be due later by this leader's clock.
pub(super) fn counted(job: Job) -> Job {
    job.due_ms().and_then(|due_ms| job.claimed(due_ms)).unwrap_or(job)
}

/// Moves the next attempt, and keeps the count. A renewal does that, but adds the time of a claim.
pub(super) fn due_at(job: Job, due_ms: u64) -> Job {
    let job = job.renewed(0);
    let claim_ms = job.due_ms().unwrap_or(0);
    job.renewed(due_ms.saturating_sub(claim_ms))
}

pub(super) fn stored_job(group: &LedGroup, row: &[u8]) -> Result<Option<StoredJob>, EntityError> {
    group.pending.get(row)?.as_deref().map(StoredJob::parse).transpose()
}

/// The same, as if `changes` were written.
pub(super) fn job_after(
    group: &LedGroup,
    changes: &Changes,
    row: &[u8],
) -> Result<Option<StoredJob>, EntityError> {
    let value = changes.get(row).cloned().map_or_else(|| group.pending.get(row), Ok)?;
    value.as_deref().map(StoredJob::parse).transpose()
}

/// Whether a job has neither ended nor been replaced.
pub(super) fn has_job(group: &LedGroup, address: &Address, job: &Job) -> Result<bool, EntityError> {
    has_job_in(group, &address.job(job), job.id())
}

pub(super) fn has_job_in(group: &LedGroup, row: &[u8], id: CallId) -> Result<bool, EntityError> {
    Ok(job_in(group.pending.get(row)?)?.is_some_and(|found| found.id() == id))
}

pub(super) fn remove_job(group: &LedGroup, row: Bytes, changes: &mut Changes) -> Result<(), EntityError> {
    if let Some(StoredJob { job, .. }) = job_after(group, changes, &row)? {
        changes.extend(rows::indexes_of(&row, &job).chain([row]).map(|row| (row, None)));
    }
    Ok(())
}

/// Replaces the job of the same name. One that is done is removed.
pub(super) fn put_job(
    group: &LedGroup,
    address: &Address,
    job: &Job,
    beat: Option<Repeat>,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    let row = address.job(job);
    remove_job(group, row.clone(), changes)?;
    if job.action().is_some() {
        changes.extend(rows::indexes_of(&row, job).map(|index| (index, Some(Bytes::new()))));
        changes.insert(row, Some(StoredJob { job: job.clone(), beat }.encode()?));
    }
    Ok(())
}

pub(super) fn remove_timers(
    group: &LedGroup,
    address: &Address,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    let timers = group.pending.candidates(&KeyRange::prefix(&address.timer("")), DELETED_TIMERS_MAX + 1)?;
    EntityError::limit("or more timers of a key that is deleted", timers.len(), DELETED_TIMERS_MAX)?;
    timers.into_iter().try_for_each(|row| remove_job(group, row, changes))
}

/// An operator can delete a key with any number of timers. The call is repeated until one entry holds the rest.
pub(super) fn remove_excess_timers(group: &mut LedGroup, address: &Address) -> Result<(), Fault> {
    let timers = group.pending.candidates(&KeyRange::prefix(&address.timer("")), DELETED_TIMERS_MAX + 1)?;
    if timers.len() <= DELETED_TIMERS_MAX {
        return Ok(());
    }

    let mut changes = Changes::new();
    timers.into_iter().try_for_each(|row| remove_job(group, row, &mut changes))?;
    group.pending.write(changes);
    Err(Fault::Busy)
}

/// Each beat of a timer has an id of its own.
pub(super) fn repeated(group: &LedGroup, timer: &Job, due_ms: u64) -> Result<Job, EntityError> {
    let id = group.host.id_above(Default::default());
    let placeholder = Outgoing::new("", b"-", Some(""), &());
    let next = Starter::new(id, due_ms).timer(timer.name().clone(), id, Some((Duration::ZERO, placeholder)));
    let action = timer.action().cloned().ok_or(EntityError::Unknown)?;
    Ok(next.map_err(EntityError::Failed)?.answered(due_ms, action))
}

/// A timer that has this schedule already keeps its next beat, which may be overdue. With another schedule it still
/// fires for its overdue beats, if `may_keep_overdue` says that all members can read that.
pub(super) fn set_interval(
    group: &LedGroup,
    address: &Address,
    job: &Job,
    beat: Repeat,
    first_ms: u64,
    may_keep_overdue: bool,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    // An interval that begins in the future is a restart, as that of a watchdog, and must not fire before then.
    let is_restart = matches!(beat, Repeat::Interval(_)) && first_ms > group.now_ms();
    let method = |job: &Job| job.action().map(|action| action.name.clone());

    match job_after(group, changes, &address.job(job))? {
        Some(StoredJob { job: earlier, beat: Some(next) })
            if next.continues(&beat, first_ms, group.now_ms()) =>
        {
            if earlier.action() == job.action() {
                return Ok(());
            }
            put_job(group, address, &repeated(group, job, next.due_ms())?, Some(next), changes)
        }
        Some(StoredJob { job: earlier, beat: Some(next) })
            if may_keep_overdue
                && !is_restart
                && next.due_ms() <= group.now_ms()
                && method(&earlier) == method(job) =>
        {
            // An equal job keeps its id, so that an attempt that has begun counts.
            let job =
                if earlier.action() == job.action() { earlier } else { repeated(group, job, next.due_ms())? };
            put_job(group, address, &job, Some(next.followed_by(beat, group.now_ms())), changes)
        }
        _ => put_job(group, address, job, Some(beat), changes),
    }
}

/// Whether a timer is due, and so is an equal one of its name. A timer starts only once it is stored, so one that
/// each call of a busy key replaced would never fire.
pub(super) fn is_due_already(
    group: &LedGroup,
    address: &Address,
    timer: &Job,
    changes: &Changes,
) -> Result<bool, EntityError> {
    let is_due = |job: &Job| job.due_ms().is_some_and(|due_ms| due_ms <= group.now_ms());
    if !is_due(timer) {
        return Ok(false);
    }

    let earlier = job_after(group, changes, &address.job(timer))?.filter(|earlier| earlier.beat.is_none());
    Ok(earlier.is_some_and(|StoredJob { job, .. }| {
        is_due(&job) && job.error().is_none() && job.action() == timer.action()
    }))
}
