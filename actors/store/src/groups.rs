//! The keyspaces of Raft groups. They are named like those of vnodes, but belong to no partition's data generations.

use ringwork_core::ids::{Generation, Partition};
use ringwork_core::module::store::KeyspaceId;

/// The service in their names, and the module of entities in backups. No other module can have this name.
pub const SERVICE: &str = "_entities";

/// Whether a keyspace is one of them.
pub fn is_of_groups(keyspace: &KeyspaceId) -> bool {
    matches!(keyspace, KeyspaceId::Vnode { service, .. } if service == SERVICE)
}

/// The keyspaces that belong to vnodes, each with its partition and data generation.
pub fn vnode_keyspaces(
    all: impl IntoIterator<Item = KeyspaceId>,
) -> impl Iterator<Item = (KeyspaceId, Partition, Generation)> {
    all.into_iter().filter_map(|keyspace| {
        place_of_vnode(&keyspace).map(|(partition, number)| (keyspace, partition, number))
    })
}

/// The partition and data generation of a keyspace, if it belongs to a vnode.
pub(crate) fn place_of_vnode(keyspace: &KeyspaceId) -> Option<(Partition, Generation)> {
    match keyspace {
        KeyspaceId::Vnode { partition, generation, .. } if !is_of_groups(keyspace) => {
            Some((*partition, *generation))
        }
        _ => None,
    }
}
