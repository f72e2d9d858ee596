//! A vnode starts with its first request. Until then it does no work of its own, such as removing expired data. This
//! starts only the vnodes that have such work, so that modules which seldom have any need not start all of theirs.

use super::Service;
use crate::partition::vnode_master::MasterMessage;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::store::{KeyspaceId, StoreError};
use ringwork_core::module::vnode::Vnode;

impl<V: Vnode> Service<V> {
    /// Starts the vnodes of this node whose rows show that they have work. It reads from disk, so this is for the
    /// worker pool.
    #[doc(hidden)]
    pub fn start_vnodes_with(&self, has_work: impl Fn(&Snapshot) -> bool) -> Result<(), StoreError> {
        let node = &self.0.node;
        for keyspace in node.store.keyspaces()? {
            let KeyspaceId::Vnode { service, partition, generation } = &keyspace else { continue };
            let is_held = || node.ring.load().state().holder(*partition) == Some(node.id);
            if service != V::SERVICE || !is_held() || *generation != node.generation_of(*partition) {
                continue;
            }

            // This opens nothing that was dropped in the meantime.
            let opened = node.generations.open(service, *partition, *generation)?;
            if opened.is_some_and(|opened| has_work(&Snapshot::of(&opened.tree))) {
                self.0.tell_master(MasterMessage::Ensure(*partition));
            }
        }
        Ok(())
    }
}
