//! The one way in which a leader runs an author's methods, guards, indexes and workflows.
//!
//! Such code can crash or block the node. So it runs only if the quarantine admits it, and its thread is marked
//! meanwhile, which lets the node name the call afterwards.

use super::led_group::LedGroup;
use crate::call::api::collection::scope::Access;
use crate::call::api::context::{Context, SharedValues, StoredJobs};
use crate::call::api::inner_calls::Origin;
use crate::call::api::method::{Input, Method, Outcome};
use crate::call::wire::protocol::{Call, Identity};
use crate::error::EntityError;
use crate::group::node_state::NodeState;
use crate::store::rows::Address;
use futures_util::FutureExt;
use ringwork_cluster::context::quarantine::Barred;
use ringwork_core::internal::quarantine::MethodCall;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::marks::{Mark, Patience};
use std::sync::Arc;

/// The quarantine's permission to run one function with one input. Only [`admit`] creates it.
#[derive(Clone, Copy)]
pub(super) struct Permit {
    function: &'static str,
    input_digest: u64,
}

impl Permit {
    fn call_at(self, address: &Address) -> MethodCall<'_> {
        let (entity, key) = address.parts();
        MethodCall::new(entity, key.as_bytes(), self.function, self.input_digest)
    }

    /// Runs the author's code for the key at `address`.
    pub(super) fn run<T>(self, address: &Address, code: impl FnOnce() -> T) -> T {
        let _mark = Mark::set(self.call_at(address), Patience::TakenOver);
        code()
    }

    /// Runs an `async` method. Other keys use the thread while it awaits, so each poll is marked on its own.
    pub(super) async fn run_async<F: Future>(self, address: &Address, method: F) -> F::Output {
        Mark::around(self.call_at(address), Patience::TakenOver, method).await
    }
}

/// Asks the quarantine whether a function may run. `input_digest` comes from [`MethodCall::digest`].
pub(super) fn admit(
    local: &NodeState,
    address: &Address,
    function: &'static str,
    input_digest: u64,
) -> Result<Permit, Barred> {
    let permit = Permit { function, input_digest };
    local.node.admit(permit.call_at(address))?;
    Ok(permit)
}

/// What the method of a call runs on.
pub(super) fn input(
    local: &NodeState,
    shared: &SharedValues,
    group: &LedGroup,
    call: &Call,
    origin: Option<Arc<Origin>>,
) -> Result<Input, EntityError> {
    let stored = group.pending.get(&call.address.state())?;
    let mut context = Context::new(call, origin, &local.caller, shared.clone());
    context.exists = stored.is_some();
    let access = Access::new(group.pending.elements.clone(), call.address.clone(), context.starter.id());
    Ok(Input { stored, arguments: call.arguments.clone(), context, access })
}

/// Lets the author's code ask for the key's timers and runs.
pub(super) fn show_jobs(group: &LedGroup, call: &Call, input: &mut Input) {
    let unstored = group.pending.unstored_jobs(&call.address);
    input.context.stored_jobs = Some(StoredJobs { access: input.access.clone(), unstored });
}

/// Runs a plain read for the leader itself. It has the author's code, so the quarantine covers it.
pub(super) fn run_now(
    local: &NodeState,
    shared: &SharedValues,
    group: &LedGroup,
    address: &Address,
    method: Method,
) -> Result<Outcome, EntityError> {
    debug_assert!(!method.writes && !method.is_async, "it takes no lock");
    let call = Call::new(address.clone(), String::new(), Blob::default(), Identity::Read);
    let input = input(local, shared, group, &call, None)?;

    // With a repaired state it is another call, which needs no release.
    let digest = MethodCall::digest(input.stored.as_deref().unwrap_or_default());
    let permit =
        admit(local, address, method.name, digest).map_err(|barred| EntityError::Refused(barred.why))?;
    permit.run(address, || method.run(input).now_or_never()).ok_or(EntityError::Unknown)?
}
