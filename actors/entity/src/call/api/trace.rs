//! Shows calls and their replies in the trace of a simulation that is repeated.

use crate::call::api::state::shown;
use crate::call::routing::caller::Caller;
use crate::call::wire::protocol::Call;
use crate::error::EntityError;
use ringwork_sim::trace::Trace;
use std::cell::RefCell;

thread_local! {
    /// With the number of calls so far. A simulation has one thread.
    static TRACE: RefCell<Option<(Trace, u64)>> = const { RefCell::new(None) };
}

/// Begins or ends tracing in this thread.
pub(crate) fn set(trace: Option<Trace>) {
    TRACE.set(trace.map(|trace| (trace, 0)));
}

/// A call that is in the trace.
pub(crate) struct TracedCall(Trace, u64);

impl TracedCall {
    pub(crate) fn begin(caller: &Caller, call: &Call) -> Option<Self> {
        TRACE.with_borrow_mut(|traced| {
            let (trace, number) = traced.as_mut()?;
            *number += 1;

            let (node, entity, key) = (&caller.node.name, call.address.entity(), call.address.key());
            let (method, arguments) = (&call.method, shown(&call.arguments));
            trace.remark(&format!("call {number} at {node}: {entity}/{key} {method} {arguments}"));
            Some(Self(trace.clone(), *number))
        })
    }

    pub(crate) fn end(self, reply: Result<&[u8], &EntityError>) {
        let Self(trace, number) = self;
        trace.remark(&match reply {
            Ok(reply) => format!("call {number} returns {}", shown(reply)),
            Err(error) => format!("call {number} fails: {error}"),
        });
    }
}
