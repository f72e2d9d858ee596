//! Delays replies that were read outside a turn until that data is committed, as for reads within a turn. This module
//! does not know what is sent, or to whom.

use super::RunningVnode;
use ringwork_core::module::store::StoreError;
use ringwork_core::module::vnode::Vnode;
use ringwork_store::Committed;

impl<V: Vnode> RunningVnode<V> {
    /// Runs `then` once everything that was read from the keyspace since the last turn is committed.
    pub(super) fn after_what_is_seen(
        &self,
        then: impl FnOnce(Result<Committed, StoreError>) + Send + 'static,
    ) {
        let Some(state) = &self.state else { return };
        // Nothing was staged. This call only returns the writes for which the reply has to wait.
        self.after_commit(state.host.seal().into(), false, then);
    }

    /// The same, but does nothing if the store fails. Another node must not get anything that this node can still lose:
    /// with `sync` durability, a replica id stays in use after a crash, and the vnode would use a dot twice.
    pub(super) fn once_seen_is_committed(&self, then: impl FnOnce() + Send + 'static) {
        self.after_what_is_seen(|result| {
            if result.is_ok() {
                then();
            }
        });
    }
}
