//! Which group has a key, which nodes should be its voters, and which of them should lead.

use crate::store::disk::GroupId;
use crate::store::rows::Address;
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::NodeId;
use ringwork_core::ring::RingSize;
use std::collections::BTreeMap;
use std::ops::Range;

/// In a larger ring, neighbouring partitions share a group.
pub(crate) const GROUPS_MAX: usize = 256;

/// The feature of collections, indexes, ordered messages and repeating timers. A follower without it stores their
/// rows, but a leader would ignore them.
pub(crate) const COLLECTIONS_FEATURE: &str = "entity-collections";

/// The feature of guards, watches, presence, and the feed of changes.
pub(crate) const VISITORS_FEATURE: &str = "entity-visitors";

/// The feature of cuts, standbys, closed groups, and the repair of keys from a backup.
pub(crate) const ARCHIVE_FEATURE: &str = "entity-archive";

pub(crate) const WORKFLOWS_FEATURE: &str = "entity-workflows";

/// A feature that ends with how often the versions of the program's entities have been raised.
const VERSIONS: &str = "entity-versions-";

pub(crate) fn feature_of_versions(versions: impl Iterator<Item = u32>) -> Option<String> {
    let raised: u64 = versions.map(|version| u64::from(version.saturating_sub(1))).sum();
    (raised > 0).then(|| format!("{VERSIONS}{raised}"))
}

/// That number for the members that have raised any. The highest ones should lead: only they can read all states.
pub(crate) fn versions(metadata: &Metadata) -> BTreeMap<NodeId, u64> {
    let of = |node: &NodeId| {
        let features = metadata.said(*node)?.features;
        Some((*node, features.iter().find_map(|feature| feature.strip_prefix(VERSIONS)?.parse().ok())?))
    };
    metadata.statements().keys().filter_map(of).collect()
}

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
