//! What decides about the voters and leaders of groups, besides the ring.

use crate::group::node_state::NodeState;
use crate::raft::message::Config;
use crate::store::disk::GroupId;
use crate::store::locations::Locations;
use crate::store::placement;
use ringwork_core::cluster::membership::{ClusterState, Status};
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
    marked_down: Vec<NodeId>,
}

impl Preferences {
    /// Returns whether they have changed.
    pub(super) fn refresh(&mut self, local: &NodeState, state: &Arc<ClusterState>) -> bool {
        let mut has_changed =
            std::mem::replace(&mut self.locations, local.caller.locations(state)) != self.locations;

        has_changed |= std::mem::replace(&mut self.copies, local.copies()) != self.copies;

        let marked_down = state.members().filter(|(_, member)| matches!(member.status(), Status::Down(_)));
        let marked_down = Vec::from_iter(marked_down.map(|(node, _)| node));
        has_changed |= std::mem::replace(&mut self.marked_down, marked_down) != self.marked_down;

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

    /// Whether any member is marked as down.
    pub(super) fn may_need_substitutes(&self) -> bool {
        !self.marked_down.is_empty()
    }

    /// Replaces the intended nodes that are marked as down and are no voters yet, so that a leave does not wait for
    /// them. A substitute has a replica already, or is the next owner on the ring, if possible in a new location.
    pub(super) fn substitute(
        &self,
        intended: &mut [NodeId],
        state: &ClusterState,
        id: GroupId,
        config: &Config,
    ) {
        for place in 0..intended.len() {
            let is_voter = |node| config.all().any(|(replica, at)| at == node && config.is_voter(replica));
            if !self.marked_down.contains(&intended[place]) || is_voter(intended[place]) {
                continue;
            }

            let location =
                |node: NodeId| state.member(node).and_then(|member| member.location.value().clone());
            let others = intended.iter().filter(|node| !self.marked_down.contains(node));
            let taken = Vec::from_iter(others.filter_map(|node| location(*node)));
            let owners = state.target().owners();
            let (before, behind) = owners.split_at(usize::from(id) % owners.len());

            let is_free =
                |node: &NodeId| !intended.contains(node) && state.status(*node) == Some(Status::Valid);
            let with_replica = config.all().map(|(_, node)| node).find(is_free);
            let next = || {
                let free = behind.iter().chain(before).copied().filter(is_free);
                free.min_by_key(|node| location(*node).is_some_and(|location| taken.contains(&location)))
            };
            intended[place] = with_replica.or_else(next).unwrap_or(intended[place]);
        }
    }
}
