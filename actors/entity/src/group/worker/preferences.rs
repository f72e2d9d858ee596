//! What decides about the voters and leaders of groups, besides the ring.

use crate::group::node_state::NodeState;
use crate::store::disk::GroupId;
use crate::store::locations::Locations;
use crate::store::placement;
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::NodeId;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

#[derive(Default)]
pub(super) struct Preferences {
    /// See [`placement::versions`].
    pub(super) versions: BTreeMap<NodeId, u64>,
    /// What those are from.
    metadata: Weak<Metadata>,
    locations: Arc<Locations>,
    pub(super) copies: usize,
}

impl Preferences {
    /// Returns whether they have changed.
    pub(super) fn refresh(&mut self, local: &NodeState, state: &Arc<ClusterState>) -> bool {
        let mut has_changed =
            std::mem::replace(&mut self.locations, local.caller.locations(state)) != self.locations;

        has_changed |= std::mem::replace(&mut self.copies, local.copies()) != self.copies;

        let metadata = local.node.metadata.current();
        if !std::ptr::eq(self.metadata.as_ptr(), &*metadata) {
            self.metadata = Arc::downgrade(&metadata);
            has_changed |=
                std::mem::replace(&mut self.versions, placement::versions(&metadata)) != self.versions;
        }
        has_changed
    }

    /// The nodes that should have a group, beginning with the one that should lead.
    pub(super) fn intended(&self, local: &NodeState, state: &ClusterState, id: GroupId) -> Vec<NodeId> {
        let copies = local.creation.get().map_or(0, |_| local.copies());
        let mut intended = local.caller.likely_layout().intended(state, &self.locations, id, copies);
        intended.sort_by_key(|node| Reverse(self.versions.get(node)));
        intended
    }
}
