//! The data of modules that a node does not run, because they are switched off or no longer in its program. It stays
//! in the store, but nothing can send it to another node.

use ringwork_cluster::cluster::compatibility::dormant_text;
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::ids::NodeId;
use ringwork_core::module::store::{Direction, Flow, KeyRange, KeyspaceId, Store, StoreError};
use ringwork_store::groups::vnode_keyspaces;
use ringwork_store::start_error::StartError;
use std::collections::BTreeSet;

/// Deletes the data of the `dropped` modules, and returns the other modules that have some and are not `running`.
pub(super) fn modules(
    store: &dyn Store,
    running: &BTreeSet<String>,
    dropped: &[String],
) -> Result<BTreeSet<String>, StartError> {
    if let Some(module) = dropped.iter().find(|module| running.contains(*module)) {
        return Err(StartError::Mismatch(format!(
            "--drop-module {module}: this node runs that module; switch it off first"
        )));
    }

    let mut dormant = BTreeSet::new();
    let mut deleted = BTreeSet::new();
    for (keyspace, ..) in vnode_keyspaces(store.keyspaces()?) {
        let KeyspaceId::Vnode { service, .. } = &keyspace else { continue };
        if dropped.contains(service) {
            store.drop_keyspace(&keyspace)?;
            deleted.insert(service.clone());
        } else if !running.contains(service) && !dormant.contains(service) && may_have_rows(store, &keyspace)?
        {
            dormant.insert(service.clone());
        }
    }

    for module in dropped {
        match deleted.contains(module) {
            true => tracing::warn!(module, "deleted the data of a module, as --drop-module says"),
            false => {
                tracing::warn!(module, "--drop-module names an entity, or a module that has no data here")
            }
        }
    }
    Ok(dormant)
}

/// Refuses a start that would hand partitions over without that data.
pub(super) fn refuse_moves(
    dormant: &BTreeSet<String>,
    state: &ClusterState,
    me: NodeId,
) -> Result<(), StartError> {
    match dormant.first().filter(|_| state.pending().any(|partition| state.holder(partition) == Some(me))) {
        Some(module) => Err(StartError::Mismatch(dormant_text("this node", module))),
        None => Ok(()),
    }
}

fn may_have_rows(store: &dyn Store, keyspace: &KeyspaceId) -> Result<bool, StoreError> {
    let mut has_rows = false;
    let scanned = store.open(keyspace)?.tree.scan(&KeyRange::all(), Direction::Ascending, &mut |_, _| {
        has_rows = true;
        Flow::Break(())
    });
    Ok(has_rows || scanned.is_err())
}
