//! Which group has a key, which nodes should be its voters, and which of them should lead.

use crate::store::disk::GroupId;
use crate::store::locations::Locations;
use crate::store::rows::Address;
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::NodeId;
use ringwork_core::ring::RingSize;
use std::collections::BTreeMap;
use std::ops::Range;

/// The most groups that a node is created to lead. Earlier releases know no cluster with more than this in all.
pub(crate) const GROUPS_PER_NODE_MAX: usize = 256;
pub(crate) const GROUPS_MAX: usize = 16_384;

/// The feature of collections, indexes, ordered messages and repeating timers. A follower without it stores their
/// rows, but a leader would ignore them.
pub(crate) const COLLECTIONS_FEATURE: &str = "entity-collections";

/// The feature of guards, watches, presence, and the feed of changes.
pub(crate) const VISITORS_FEATURE: &str = "entity-visitors";

/// The feature of cuts, standbys, closed groups, and the repair of keys from a backup.
pub(crate) const ARCHIVE_FEATURE: &str = "entity-archive";

pub(crate) const WORKFLOWS_FEATURE: &str = "entity-workflows";

/// The feature of ended runs and past calls. A leader without it would not erase them when their key is deleted.
pub(crate) const HISTORY_FEATURE: &str = "entity-history";

/// The feature of calendar timers. Only a program that can compute their times has it.
pub(crate) const CALENDAR_FEATURE: &str = "entity-calendar";

/// The feature of overdue ticks that outlast their schedule, of digests without default arguments, and of the index
/// terms in a snapshot.
pub(crate) const ROLLOUTS_FEATURE: &str = "entity-rollouts";

/// The feature of [`Locations`]. Nodes with and without it would move a group back and forth.
pub(crate) const LOCATIONS_FEATURE: &str = "entity-locations";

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

/// How a ring is divided into groups. If there are fewer groups than partitions, neighbours share one.
#[derive(Clone, Copy)]
pub(crate) struct Layout {
    pub(crate) size: RingSize,
    pub(crate) count: usize,
}

impl Layout {
    /// What a cluster with so many nodes creates. It never changes afterwards.
    pub(crate) fn for_nodes(size: RingSize, nodes: usize) -> Self {
        Self { size, count: size.count().min(GROUPS_PER_NODE_MAX * nodes.max(1)).min(GROUPS_MAX) }
    }

    pub(crate) fn groups(self) -> Range<GroupId> {
        0..self.count as GroupId
    }

    pub(crate) fn group_of(self, address: &Address) -> GroupId {
        (usize::from(self.size.partition_of(&address.hash()).0) * self.count / self.size.count()) as GroupId
    }

    /// The nodes that should be the voters.
    pub(crate) fn intended(
        self,
        state: &ClusterState,
        locations: &Locations,
        group: GroupId,
        copies: usize,
    ) -> Vec<NodeId> {
        let owners = self.owners(state, group, copies);
        locations.spread(group, &owners).unwrap_or(owners)
    }

    /// The first distinct owners in the ring's target, from the group's first partition on.
    pub(crate) fn owners(self, state: &ClusterState, group: GroupId, copies: usize) -> Vec<NodeId> {
        let owners = state.target().owners();
        let first = (usize::from(group) * owners.len()).div_ceil(self.count);
        let (before, behind) = owners.split_at(first % owners.len());
        let copies = state.members().take(copies).count();

        let mut nodes = Vec::new();
        for owner in behind.iter().chain(before) {
            if nodes.len() == copies {
                break;
            }
            if !nodes.contains(owner) {
                nodes.push(*owner);
            }
        }
        nodes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_bounded() {
        let count = |size: u32, nodes| Layout::for_nodes(size.try_into().unwrap(), nodes).count;
        assert_eq!([count(60, 1), count(2400, 3), count(2400, 10)], [60, 768, 2400]);
        assert_eq!(count(65_536, 300), GROUPS_MAX);
    }
}
