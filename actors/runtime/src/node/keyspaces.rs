//! Work of a start on the keyspaces of vnodes, before any vnode runs: it creates those that will be needed, and finds
//! existing ones that hold hinted data. This module does not decide which node holds a partition.

use ringwork_cluster::context::node_core::NodeCore;
use ringwork_cluster::partition::vnode_master::has_no_rows;
use ringwork_core::module::store::{KeyspaceId, StoreError};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_store::groups::vnode_keyspaces;

/// How many keyspaces of a service a start creates: enough for a default ring. A node that holds more partitions gets
/// the others when they are needed, because each keyspace takes memory even if it is empty.
const CREATE_KEYSPACES_MAX: usize = 64;

/// Marks the partitions of which this node has data without holding them: hints from before this start.
pub(super) fn mark_hinted(core: &NodeCore) -> Result<(), StoreError> {
    if planted(Mutant::ForgetStrays) {
        return Ok(());
    }
    let view = core.ring.load();
    for (keyspace, partition, generation) in vnode_keyspaces(core.store.keyspaces()?) {
        if !core.generations.is_inbound(partition, generation)
            && view.state().holder(partition) != Some(core.id)
            && !has_no_rows(core, &keyspace)
        {
            core.strays.mark(partition);
        }
    }
    Ok(())
}

/// Creates the keyspaces of a service that this node will need, before it serves requests. The others are created when
/// their vnode gets its first request.
pub(super) fn create_keyspaces(core: &NodeCore, service: &str) -> Result<(), StoreError> {
    for partition in core.ring.load().state().held_by(core.id).take(CREATE_KEYSPACES_MAX) {
        let generation = core.generation_of(partition);
        core.store.open(&KeyspaceId::Vnode { service: service.to_owned(), partition, generation })?;
    }
    Ok(())
}
