//! Merges the store that a node had before it was removed. It may have acknowledged writes while it was cut off.

use crate::context::node_core::NodeCore;
use crate::context::stability::Times;
use crate::partition::hosted::Services;
use crate::partition::items::ScanRange;
use ringwork_core::limits::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX};
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::store::{KeyspaceId, Store};
use ringwork_store::groups::vnode_keyspaces;
use std::sync::Arc;

/// Why a former store is not merged.
#[derive(Debug)]
pub enum NotMerged {
    /// A later attempt can succeed.
    Later(String),
    /// Only an operator can decide about its data.
    Unsafe(String),
}

/// The keyspaces that have to be merged. Entities acknowledge nothing without a majority, so theirs are left out.
pub fn keyspaces(former: &dyn Store) -> Result<Vec<KeyspaceId>, NotMerged> {
    let all = former.keyspaces().map_err(|error| NotMerged::Unsafe(error.to_string()))?;
    Ok(vnode_keyspaces(all).map(|(keyspace, ..)| keyspace).collect())
}

/// Merges the items of one keyspace into all their replicas.
pub async fn merge(
    node: &NodeCore,
    services: &Services,
    former: &dyn Store,
    keyspace: &KeyspaceId,
) -> Result<(), NotMerged> {
    let KeyspaceId::Vnode { service: name, .. } = keyspace else { return Ok(()) };
    let tree = former.open(keyspace).map_err(|error| NotMerged::Unsafe(error.to_string()))?.tree;
    let Some(service) = services.iter().find(|service| service.name() == name) else {
        let why = format!("it has data of the module {name}, which does not run here");
        return if tree.estimate().0 == 0 { Ok(()) } else { Err(NotMerged::Unsafe(why)) };
    };

    let snapshot = Arc::new(Snapshot::of(&tree));
    let (items_max, bytes_max) = (BATCH_ITEMS_MAX, BATCH_BYTES_MAX);
    let mut range = ScanRange { after: None, items_max, bytes_max, filter: None, with_owner_rows: false };
    loop {
        // Tombstones go on expiring while this runs.
        Times::check_former(node, former).map_err(NotMerged::Unsafe)?;
        let scanned = service.scan(snapshot.clone(), range.clone()).await.map_err(NotMerged::Later)?;
        if !scanned.items.is_empty() {
            let restored = super::restore(node, name, scanned.items).await;
            restored.map_err(|error| NotMerged::Later(error.to_string()))?;
        }

        let Some(last) = scanned.last else { break };
        range.after = Some(last);
    }

    match snapshot.unreadable() {
        0 => Ok(()),
        count => Err(NotMerged::Unsafe(format!("{count} rows of {keyspace} cannot be read"))),
    }
}
