//! The locations that placement uses now. Computing them looks at all members, and each search for a leader needs them.

use crate::store::locations::Locations;
use crate::store::placement::LOCATIONS_FEATURE;
use ringwork_core::cluster::membership::{Before, ClusterState, Status};
use ringwork_core::cluster::metadata::Metadata;
use ringwork_runtime::node::NodeCore;
use std::sync::{Arc, Weak};

#[derive(Default)]
pub(super) struct KnownLocations {
    locations: Arc<Locations>,
    state: Weak<ClusterState>,
    metadata: Weak<Metadata>,
    is_active: bool,
}

impl KnownLocations {
    pub(super) fn get(&mut self, node: &NodeCore, state: &Arc<ClusterState>) -> Arc<Locations> {
        let (metadata, is_active) = (node.metadata.current(), node.metadata.is_active(LOCATIONS_FEATURE));
        let is_current = std::ptr::eq(self.state.as_ptr(), &**state)
            && std::ptr::eq(self.metadata.as_ptr(), &*metadata)
            && self.is_active == is_active;
        if !is_current {
            let locations = Arc::new(usable_locations(node, state));
            *self = Self {
                locations,
                state: Arc::downgrade(state),
                metadata: Arc::downgrade(&metadata),
                is_active,
            };
        }
        self.locations.clone()
    }
}

/// There are none while a member lacks the feature. Each switch copies data. So a member that is marked as down counts,
/// and a new one that has not said anything yet does not.
pub(crate) fn usable_locations(node: &NodeCore, state: &ClusterState) -> Locations {
    let (metadata, is_active) = (node.metadata.current(), node.metadata.is_active(LOCATIONS_FEATURE));
    let may_lack_it = |status| match status {
        Status::Joining | Status::Down(Before::Joining) => false,
        Status::Down(_) => true,
        _ => !is_active,
    };

    let members = state.members().filter(|(_, member)| may_lack_it(member.status()));
    let mut statements = members.filter_map(|(id, _)| metadata.said(id));
    if statements.all(|it| it.features.contains(LOCATIONS_FEATURE)) {
        Locations::of(state)
    } else {
        Locations::default()
    }
}
