//! The keyspaces of Raft groups. They are named like those of vnodes, but belong to no partition's data generations.

use ringwork_core::module::store::KeyspaceId;

/// The service in their names, and the module of entities in backups. No other module can have this name.
pub const SERVICE: &str = "_entities";

/// Whether a keyspace is one of them.
pub fn is_of_groups(keyspace: &KeyspaceId) -> bool {
    matches!(keyspace, KeyspaceId::Vnode { service, .. } if service == SERVICE)
}
