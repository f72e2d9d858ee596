//! Keeps the messages from one key to another in order, at their sender.
//!
//! Only the first message of a queue is a job. Its attempt takes those behind it along, and the entry that removes the
//! delivered ones makes the next one a job. A repeat does no harm, because each message has its own receipt.

use super::led_group::LedGroup;
use super::{Leader, stored_jobs, traces};
use crate::call::routing::caller::Caller;
use crate::call::wire::protocol::{Call, Delivered, Identity};
use crate::call::wire::requests::Deliver;
use crate::error::EntityError;
use crate::store::disk::parse;
use crate::store::jobs::{Queue, Queued};
use crate::store::rows::{self, Address, queued};
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_cluster::context::entity_hooks;
use ringwork_cluster::outbox::attempt;
use ringwork_core::internal::reason::Reason;
use ringwork_core::knobs;
use ringwork_core::module::outbox::{ATTEMPT_WITHIN, Action, Job};
use ringwork_core::wire::stored;
use std::sync::Arc;
use std::time::Duration;

const BATCH_KIB: usize = 128;
/// A batch has up to so many more than twice the messages that the last one has delivered.
const BATCH_GROWTH: u64 = 32;
/// Later messages pass one that still fails after this time. The attempts end the wait if a clock is wrong.
const HOLD_FOR: Duration = Duration::from_secs(10);
const HOLDING_ATTEMPTS_MAX: u32 = 5;
/// After an attempt without an answer. The receiver may still run that one, and then this one, for a minute each.
const LONG_ATTEMPT_WITHIN: Duration = Duration::from_secs(130);
/// The pause after an attempt that has not reached the receiver grows by a second so many times.
const MISSES_COUNTED_MAX: u32 = 8;

/// The queue that a message belongs to, if it is ordered.
fn queue_row(address: &Address, job: &Job) -> Option<Bytes> {
    let action = job.action().filter(|action| !job.is_timer() && !action.service.is_empty())?;
    Some(address.queue(&action.service, &action.key))
}

/// Notes a failure of the first message. All that were sent before a wait share it, so their delays do not add up.
fn has_held_long(queue: &mut Queue, head: &Job, now_ms: u64) -> bool {
    queue.held_since_ms.take_if(|since_ms| *since_ms < queue.sent_ms);
    let since_ms = *queue.held_since_ms.get_or_insert(now_ms.max(queue.sent_ms));
    Duration::from_millis(now_ms.saturating_sub(since_ms)) >= HOLD_FOR
        || head.attempts() + 1 >= HOLDING_ATTEMPTS_MAX
}

fn call_of(job: &Job) -> Result<Call, EntityError> {
    let Action { service, key, name, body, .. } = job.action().ok_or(EntityError::Unknown)?;
    let (address, identity) = (Address::new(service, key)?, Identity::Message(job.id()));
    Ok(Call::new(address, name.clone(), body.clone(), identity))
}

/// The error says why it is not known what the receiver makes of the first message.
pub(super) async fn deliver_batch(
    caller: &Arc<Caller>,
    head: &Job,
    calls: Vec<Call>,
) -> Result<Delivered, EntityError> {
    let had_no_answer = head.error().and_then(Reason::of) == Some(Reason::NoAnswerInTime);
    let within = if had_no_answer || head.attempts() > 0 { LONG_ATTEMPT_WITHIN } else { ATTEMPT_WITHIN };
    let group = caller.layout().await?.group_of(&calls[0].address);
    caller.ask_within(group, Deliver { calls }, within).await
}

pub(super) fn enqueue(
    group: &LedGroup,
    address: &Address,
    message: Queued,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    let Some(row) = queue_row(address, &message.job) else { return Ok(()) };
    let Some(mut queue) = group.pending.read_after::<Queue>(changes, &row)? else {
        return put_head(group, address, row, Queue::default(), message, changes);
    };

    changes.insert(queued(&row, queue.waiting.end), Some(stored(&message)?.into()));
    queue.waiting.end += 1;

    // A recovered group, or a leader of an earlier release, may have removed the job alone.
    if !changes.contains_key(&row) && group.pending.get(&address.message(queue.head))?.is_none() {
        return advance_queue(group, address, row, queue, changes);
    }
    changes.insert(row, Some(stored(&queue)?.into()));
    Ok(())
}

fn put_head(
    group: &LedGroup,
    address: &Address,
    row: Bytes,
    queue: Queue,
    head: Queued,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    let Queued { job, is_strict } = head;
    let queue = Queue { head: job.id(), is_strict, sent_ms: job.due_ms().unwrap_or_default(), ..queue };
    changes.insert(row, Some(stored(&queue)?.into()));
    stored_jobs::put_job(group, address, &job, None, changes)
}

/// Makes the first waiting message a job, or removes the queue.
fn advance_queue(
    group: &LedGroup,
    address: &Address,
    row: Bytes,
    mut queue: Queue,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    // Rows are only missing after the recovery of a damaged group.
    while let Some(next) = queue.waiting.next().map(|number| queued(&row, number)) {
        if let Some(message) = group.pending.read_after(changes, &next)? {
            changes.insert(next, None);
            return put_head(group, address, row, queue, message, changes);
        }
    }
    changes.insert(row, None);
    Ok(())
}

fn queue_behind(
    group: &LedGroup,
    address: &Address,
    head: &Job,
) -> Result<Option<(Bytes, Queue)>, EntityError> {
    let Some(row) = queue_row(address, head) else { return Ok(None) };
    Ok(group.pending.read::<Queue>(&row)?.filter(|queue| queue.head == head.id()).map(|queue| (row, queue)))
}

/// Lets the next message go when an operator has dropped this one.
pub(super) fn leave_queue(
    group: &LedGroup,
    address: &Address,
    job: &Job,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    queue_behind(group, address, job)?
        .map_or(Ok(()), |(row, queue)| advance_queue(group, address, row, queue, changes))
}

/// A job and the committed messages behind it; `None` if it is not the first of a queue.
pub(super) fn batch_of(
    group: &LedGroup,
    address: &Address,
    head: &Job,
) -> Result<Option<Vec<Call>>, EntityError> {
    let Some((row, queue)) = queue_behind(group, address, head)?.filter(|_| group.upgrade.is_ok()) else {
        return Ok(None);
    };
    let end = queue.waiting.end.min(queue.waiting.start + 2 * queue.delivered + BATCH_GROWTH);
    let range = rows::between(queued(&row, queue.waiting.start), queued(&row, end));
    let page =
        group.pending.stored.page(&range, knobs::bound("KiB of a batch of messages", BATCH_KIB) * 1024)?;

    let caused_call = |job: &Job| {
        call_of(job).map(|call| Call { cause: traces::cause_of(group, address, job.id()), ..call })
    };
    let mut calls = vec![caused_call(head)?];
    for (_, message) in page.rows {
        calls.push(caused_call(&parse::<Queued>(&message)?.job)?);
    }
    Ok(Some(calls))
}

impl Leader {
    pub(super) fn end_batch(
        &mut self,
        address: &Address,
        head: Job,
        result: Result<Delivered, EntityError>,
    ) -> Result<(), EntityError> {
        let Some((row, mut queue)) = queue_behind(&self.group, address, &head)? else { return Ok(()) };
        let (node, now_ms) = (&self.local.node, self.group.now_ms());
        let misses = std::mem::take(&mut queue.misses);
        let mut changes = Changes::new();

        let (head, goes_on) = match result {
            Ok(Delivered::First(count)) => {
                let others = queue.waiting.by_ref().take(count.saturating_sub(1));
                changes.extend(others.map(|number| (queued(&row, number), None)));
                (0..=changes.len()).for_each(|_| entity_hooks::count_attempt(node, None));
                queue.delivered = changes.len() as u64 + 1;
                (head.done(now_ms), true)
            }
            Ok(Delivered::Failed(why)) => {
                let is_passed = !queue.is_strict && has_held_long(&mut queue, &head, now_ms);
                let why = match is_passed {
                    true => format!("later messages pass it: {why}"),
                    false if queue.waiting.is_empty() => why,
                    false => format!(
                        "later messages wait for it ({}): {why}",
                        queue.waiting.end - queue.waiting.start
                    ),
                };
                (attempt::concluded(node, address.entity(), stored_jobs::counted(head), Err(why)), is_passed)
            }
            // The others would not arrive either. So this uses up no attempt, and the pauses stay short.
            Err(error) => {
                queue.misses = (misses + 1).min(MISSES_COUNTED_MAX);
                self.survey.note_queue();
                let head = head.failed(now_ms + 1000 * u64::from(misses), &error.to_string());
                entity_hooks::count_attempt(node, Some(&head));
                (head, false)
            }
        };

        stored_jobs::put_job(&self.group, address, &head, None, &mut changes)?;
        if goes_on {
            advance_queue(&self.group, address, row, queue, &mut changes)?;
        } else {
            changes.insert(row, Some(stored(&queue)?.into()));
        }
        self.group.pending.write(changes);
        Ok(())
    }
}
