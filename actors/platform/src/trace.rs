//! Follows a client's request through the nodes, if the log asks for it with `ringwork::request=debug`. The id travels
//! with the requests to vnodes, and each node opens a span with it. Without that filter nothing is sent or logged.

use ringwork_core::ids::{Partition, RequestId};
use std::cell::Cell;
use std::future::poll_fn;
use tracing::span::EnteredSpan;
use tracing::{Instrument, Level, debug, debug_span};

const TARGET: &str = "ringwork::request";

thread_local! {
    static CURRENT: Cell<Option<RequestId>> = const { Cell::new(None) };
}

/// Whether requests are traced.
pub fn is_on() -> bool {
    tracing::enabled!(target: TARGET, Level::DEBUG)
}

/// The request for which this thread works.
pub fn current() -> Option<RequestId> {
    CURRENT.get()
}

/// Runs `work` as a part of a request.
pub fn within<T>(request: Option<RequestId>, work: impl FnOnce() -> T) -> T {
    let before = CURRENT.replace(request);
    let result = work();
    CURRENT.set(before);
    result
}

/// Runs the handler of a request.
pub async fn follow<T>(id: RequestId, method: &str, path: &str, handler: impl Future<Output = T>) -> T {
    let span = debug_span!(target: TARGET, "request", request = %id, method, path);
    debug!(target: TARGET, parent: &span, request = %id, "received a request");

    let mut handler = std::pin::pin!(handler.instrument(span));
    poll_fn(|context| within(Some(id), || handler.as_mut().poll(context))).await
}

/// The span of a vnode's turn.
pub fn at_vnode(id: RequestId, service: &str, partition: Partition) -> EnteredSpan {
    let span =
        debug_span!(target: TARGET, parent: None, "vnode", request = %id, service, partition = partition.0);
    debug!(target: TARGET, parent: &span, request = %id, "a vnode takes a request");
    span.entered()
}
