//! Carries the trace of a call on to the jobs and runs that it starts.

use super::led_group::LedGroup;
use crate::call::api::context::Schedule;
use crate::call::wire::protocol::Call;
use crate::error::EntityError;
use crate::store::rows::{self, Address, EXPIRY};
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::Job;
use ringwork_core::wire::{Wire, stored};
use ringwork_platform::spans::{self, TraceContext};
use ringwork_platform::trace::Cause;
use serde::{Deserialize, Serialize};

/// Viewers cannot show a trace that lasts for days, and each stored one takes space. So a job is traced for this long
/// after it has become due, and only if it becomes due within this time.
const JOB_TRACED_FOR_MS: u64 = 3_600_000;
const RUN_TRACED_FOR_MS: u64 = 24 * 3_600_000;
/// A timer that keeps setting itself would otherwise make one endless trace.
const HOPS_MAX: u8 = 32;

#[derive(Serialize, Deserialize)]
struct StoredTrace {
    parent: TraceContext,
    expires_ms: u64,
}

impl Wire for StoredTrace {}

/// Stores the trace of a call beside a job that it starts, so that it outlasts a crash.
pub(super) fn pass_trace_on(
    group: &LedGroup,
    call: &Call,
    job: &Job,
    schedule: &Schedule,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    let Some(trace) = call.cause.trace.filter(|trace| trace.hops < HOPS_MAX) else { return Ok(()) };
    let Some(due_ms) = job.due_ms().filter(|due_ms| *due_ms <= group.now_ms() + JOB_TRACED_FOR_MS) else {
        return Ok(());
    };
    let expires_ms = match schedule {
        Schedule::Repeating(..) | Schedule::CancelRun | Schedule::TerminateRun => return Ok(()),
        Schedule::Run(_) => due_ms + RUN_TRACED_FOR_MS,
        Schedule::Independent | Schedule::Ordered | Schedule::Strict => due_ms + JOB_TRACED_FOR_MS,
    };

    let row = call.address.trace_of(job.id());
    let parent = TraceContext { hops: trace.hops + 1, ..trace };
    changes.insert(rows::at_time(EXPIRY, expires_ms, &row), Some(Bytes::new()));
    changes.insert(row, Some(stored(&StoredTrace { parent, expires_ms })?.into()));
    Ok(())
}

/// A node without an exporter does not look for traces. One that cannot be read must not hold its job up.
fn stored_trace(group: &LedGroup, address: &Address, job: CallId) -> Option<StoredTrace> {
    spans::is_on().then(|| group.pending.read(&address.trace_of(job)).ok()?)?
}

/// The cause of what a job or a run does.
pub(super) fn cause_of(group: &LedGroup, address: &Address, job: CallId) -> Cause {
    Cause { request: None, trace: stored_trace(group, address, job).map(|stored| stored.parent) }
}

/// Removes the trace of a run before it expires, and returns it.
pub(super) fn take_trace(
    group: &LedGroup,
    address: &Address,
    run: CallId,
    changes: &mut Changes,
) -> Option<TraceContext> {
    let StoredTrace { parent, expires_ms } = stored_trace(group, address, run)?;
    let row = address.trace_of(run);
    changes.extend([(rows::at_time(EXPIRY, expires_ms, &row), None), (row, None)]);
    Some(parent)
}
