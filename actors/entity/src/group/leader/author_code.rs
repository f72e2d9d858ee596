//! The one way in which a leader runs an author's methods, guards, indexes and workflows.
//!
//! Such code can crash or block the node. So it runs only if the quarantine admits it, and its thread is marked
//! meanwhile, which lets the node name the call afterwards.

use super::Leader;
use crate::store::rows::Address;
use ringwork_cluster::context::quarantine::Barred;
use ringwork_core::internal::quarantine::MethodCall;
use ringwork_platform::marks::{Mark, Patience};

/// The quarantine's permission to run one function with one input. Only [`Leader::admit`] creates it.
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

impl Leader {
    /// Asks the quarantine whether a function may run. `input_digest` comes from [`MethodCall::digest`].
    pub(super) fn admit(
        &self,
        address: &Address,
        function: &'static str,
        input_digest: u64,
    ) -> Result<Permit, Barred> {
        let permit = Permit { function, input_digest };
        self.local.node.admit(permit.call_at(address))?;
        Ok(permit)
    }
}
