//! Opens the Raft groups of entities when a node starts.

use ringwork_cluster::context::entity_hooks::{EntityBuilder, GroupsStart};
use ringwork_store::groups::is_of_groups;
use ringwork_store::start_error::StartError;
use std::sync::Arc;

pub(super) fn open(builder: Option<Box<dyn EntityBuilder>>, start: GroupsStart) -> Result<(), StartError> {
    let node = start.node.clone();
    let Some(builder) = builder else {
        // It could leave the cluster with replicas that the groups need, and its backups would lack them.
        let why = "the data directory has entities, and this program has none; start the program that has them. A \
             program can drop entities, but has to keep one: without any it cannot run their Raft groups";
        let has_groups = node.store.keyspaces()?.iter().any(is_of_groups);
        return if has_groups { Err(StartError::Module(why.to_owned())) } else { Ok(()) };
    };

    node.modules.entity_hooks.store(Some(Arc::new(builder.open(start).map_err(StartError::Module)?)));
    Ok(())
}
