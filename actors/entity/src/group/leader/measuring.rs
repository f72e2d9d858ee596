//! Measures the methods that a leader runs, and carries traces on to the jobs and runs that they start.
//!
//! The span of a method ends when its result is committed. A leader that is deposed before that exports none, so the
//! call has one span although the next leader runs it again.

use super::Leader;
use super::calls::Invocation;
use crate::call::context::Schedule;
use crate::call::method::MIGRATE;
use crate::call::protocol::{Answer, Call, Fault, Identity, Purpose, ReplyTo};
use crate::error::EntityError;
use crate::store::rows::{self, Address, EXPIRY};
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::Job;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{Wire, stored};
use ringwork_platform::activity::{Kind, Measurement, Outcome, Subject};
use ringwork_platform::spans::{self, Span, TraceContext};
use ringwork_platform::time::Moment;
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

/// The calls of operators and of the leader itself are not the author's.
fn is_measured(call: &Call) -> bool {
    !call.method.starts_with('\0') && call.method != MIGRATE
}

impl Invocation {
    /// From now on, the cause of the call is that of all that its method does.
    pub(super) fn begin_measurement(&mut self, now: Moment) {
        let call = &mut self.call;
        if !is_measured(call) {
            return;
        }

        let begins_trace = call.cause.trace.is_none() && matches!(call.identity, Identity::Timer(_));
        let span = if begins_trace { Span::sampled(None) } else { Span::below(&call.cause) };
        let measurement = Measurement::begin(self.arrived, now, span);
        call.cause = measurement.inside(call.cause);
        self.measurement = Some(measurement);
    }
}

impl Leader {
    fn record(
        &self,
        call: &Call,
        measurement: Measurement,
        outcome: Outcome,
        ended: Moment,
    ) -> Option<Box<Span>> {
        let (module, key) = call.address.parts();
        let subject = Subject { kind: Kind::Method, module, name: &call.method, key: key.as_bytes() };
        self.local.node.modules.activity.record(subject, measurement, outcome, ended)
    }

    pub(super) fn end_measurement(
        &mut self,
        invocation: &mut Invocation,
        ended: Moment,
        is_declined: bool,
        answer: &Answer,
    ) {
        let Some(measurement) = invocation.measurement.take() else { return };
        let outcome = match answer {
            Ok(_) if is_declined => Outcome::Declined,
            Ok(_) => Outcome::Ok,
            Err(_) => Outcome::Failed,
        };
        let Some(span) = self.record(&invocation.call, measurement, outcome, ended) else { return };

        let when_committed = ReplyTo::new(move |answer| drop(answer.map(|_| span.end())));
        match invocation.call.identity {
            Identity::Read => {
                self.pending.reply_to_read(&invocation.call.address, when_committed, Ok(Blob::default()))
            }
            _ => self.pending.reply(when_committed, Ok(Blob::default())),
        }
    }

    /// A watched method runs again after each change of its key. It counts, but belongs to no trace.
    pub(super) fn record_watched_read(&self, invocation: &Invocation, begun: Moment, answer: &Answer) {
        let Invocation { call, arrived, .. } = invocation;
        let is_watched = call
            .visit
            .as_ref()
            .is_some_and(|it| matches!(it.purpose, Purpose::OwnRead | Purpose::SharedRead));
        if is_watched && is_measured(call) && !matches!(answer, Err(Fault::Error(EntityError::Denied))) {
            let outcome = if answer.is_ok() { Outcome::Ok } else { Outcome::Failed };
            self.record(call, Measurement::begin(*arrived, begun, None), outcome, self.now());
        }
    }

    /// Stores the trace of a call beside a job that it starts, so that it outlasts a crash.
    pub(super) fn pass_trace_on(
        &self,
        call: &Call,
        job: &Job,
        schedule: &Schedule,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        let Some(trace) = call.cause.trace.filter(|trace| trace.hops < HOPS_MAX) else { return Ok(()) };
        let Some(due_ms) = job.due_ms().filter(|due_ms| *due_ms <= self.now_ms() + JOB_TRACED_FOR_MS) else {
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
    fn stored_trace(&self, address: &Address, job: CallId) -> Option<StoredTrace> {
        spans::is_on().then(|| self.pending.read(&address.trace_of(job)).ok()?)?
    }

    /// The cause of what a job or a run does.
    pub(super) fn cause_of(&self, address: &Address, job: CallId) -> Cause {
        Cause { request: None, trace: self.stored_trace(address, job).map(|stored| stored.parent) }
    }

    /// Removes the trace of a run before it expires, and returns it.
    pub(super) fn take_trace(
        &self,
        address: &Address,
        run: CallId,
        changes: &mut Changes,
    ) -> Option<TraceContext> {
        let StoredTrace { parent, expires_ms } = self.stored_trace(address, run)?;
        let row = address.trace_of(run);
        changes.extend([(rows::at_time(EXPIRY, expires_ms, &row), None), (row, None)]);
        Some(parent)
    }
}
