//! Says why a thread does what it does: for which request, and within which distributed trace. This cause travels with
//! calls and with requests to vnodes. With `ringwork::request=debug` in the log's filter, each node also logs its part.

use crate::spans::TraceContext;
use ringwork_core::ids::{Partition, RequestId};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use tracing::span::EnteredSpan;
use tracing::{Instrument, Level, debug, debug_span};

const TARGET: &str = "ringwork::request";

/// What has led to some work. Background work has neither field.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cause {
    /// The client's request, as in the header `x-request-id`.
    pub request: Option<RequestId>,
    /// The parent of new spans. Only a trace that is sampled has one.
    pub trace: Option<TraceContext>,
}

thread_local! {
    static CURRENT: Cell<Cause> = const { Cell::new(Cause { request: None, trace: None }) };
}

/// Whether the log follows each request through the nodes.
pub fn is_on() -> bool {
    tracing::enabled!(target: TARGET, Level::DEBUG)
}

/// The cause of this thread's present work.
#[inline]
pub fn current() -> Cause {
    CURRENT.get()
}

/// The value of the header `traceparent` for a request that a method, a step or an effect sends to another service.
/// That service then continues the trace. Returns `None` if the present work is not traced.
pub fn traceparent() -> Option<String> {
    current().trace.map(|trace| trace.header())
}

/// Restores the earlier cause when it is dropped, which also happens in a panic.
#[must_use]
pub struct Entered(Cause);

impl Cause {
    /// Makes this the cause of the thread's work. The result must not be kept across an await.
    #[inline]
    pub fn enter(self) -> Entered {
        Entered(CURRENT.replace(self))
    }

    /// Runs `work` with this cause.
    #[inline]
    pub fn within<T>(self, work: impl FnOnce() -> T) -> T {
        let _entered = self.enter();
        work()
    }

    /// Runs a future with this cause. Other work uses the thread while it waits, so each poll sets the cause again.
    pub fn around<F: Future + Unpin>(self, mut future: F) -> impl Future<Output = F::Output> + Unpin {
        poll_fn(move |context| self.within(|| Pin::new(&mut future).poll(context)))
    }
}

impl Drop for Entered {
    #[inline]
    fn drop(&mut self) {
        CURRENT.set(self.0);
    }
}

/// Runs the handler of a request that the log follows.
pub async fn follow<T>(id: RequestId, method: &str, path: &str, handler: impl Future<Output = T>) -> T {
    let span = debug_span!(target: TARGET, "request", request = %id, method, path);
    debug!(target: TARGET, parent: &span, request = %id, "received a request");

    Cause { request: Some(id), ..current() }.around(pin!(handler.instrument(span))).await
}

/// The log's span for the turn of a vnode.
pub fn at_vnode(id: RequestId, service: &str, partition: Partition) -> EnteredSpan {
    let span =
        debug_span!(target: TARGET, parent: None, "vnode", request = %id, service, partition = partition.0);
    debug!(target: TARGET, parent: &span, request = %id, "a vnode takes a request");
    span.entered()
}
