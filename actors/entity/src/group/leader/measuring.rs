//! Measures the methods that a leader runs.
//!
//! The span of a method ends when its result is committed. A leader that is deposed before that exports none, so the
//! call has one span although the next leader runs it again.

use super::Leader;
use super::calls::Invocation;
use crate::call::api::method::MIGRATE;
use crate::call::wire::protocol::{Answer, Call, Fault, Identity, Purpose, ReplyTo};
use crate::error::EntityError;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::activity::{Kind, Measurement, Outcome, Subject};
use ringwork_platform::spans::Span;
use ringwork_platform::time::Moment;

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
            Identity::Read => self.group.pending.reply_to_read(
                &invocation.call.address,
                when_committed,
                Ok(Blob::default()),
            ),
            _ => self.group.pending.reply(when_committed, Ok(Blob::default())),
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
            self.record(call, Measurement::begin(*arrived, begun, None), outcome, self.group.now());
        }
    }
}
