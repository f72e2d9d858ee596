//! Which group has a key, and which nodes should be its voters.

use crate::disk::GroupId;
use crate::rows::Address;
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::ids::NodeId;
use ringwork_core::ring::RingSize;
use std::ops::Range;

/// In a larger ring, neighbouring partitions share a group.
pub(crate) const GROUPS_MAX: usize = 256;

pub(crate) fn groups(size: RingSize) -> Range<GroupId> {
    0..size.count().min(GROUPS_MAX) as GroupId
}

pub(crate) fn group_of(address: &Address, size: RingSize) -> GroupId {
    (usize::from(size.partition_of(&address.hash()).0) * groups(size).len() / size.count()) as GroupId
}

/// The first distinct owners in the ring's target, from the group's first partition on.
pub(crate) fn intended(state: &ClusterState, group: GroupId, copies: usize) -> Vec<NodeId> {
    let owners = state.target().owners();
    let first = (usize::from(group) * owners.len()).div_ceil(groups(state.size()).len());
    let copies = copies.min(state.members().count());

    let mut nodes = Vec::new();
    for owner in owners.iter().cycle().skip(first).take(owners.len()) {
        if nodes.len() == copies {
            break;
        }
        if !nodes.contains(owner) {
            nodes.push(*owner);
        }
    }
    nodes
}
