//! Keeps the majority of a group out of any one location. The ring gives all nodes equal shares first, so neighbouring
//! partitions can share a location: if locations differ in size, or their number does not divide the ring.

use crate::store::disk::GroupId;
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::ids::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A voter moves only if the nodes that could take it are so many that a copy of each group is at most this multiple
/// of their share. Otherwise one misspelled location would send all data to one node.
const SHARES_MAX: usize = 2;

/// Where the owners of the ring's target are. The default moves no voter.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Locations {
    /// The location of each node, as an index of `nodes`.
    of_node: BTreeMap<NodeId, usize>,
    nodes: Vec<Vec<NodeId>>,
}

impl Locations {
    pub(crate) fn of(state: &ClusterState) -> Self {
        let owners = BTreeSet::from_iter(state.target().owners());
        let members = state.members().filter(|(node, _)| owners.contains(node));
        Self::new(members.map(|(node, member)| (node, member.location.value().as_deref())))
    }

    /// As in the ring, a node without a location has one of its own, and a single name does not count.
    fn new<'a>(members: impl Iterator<Item = (NodeId, Option<&'a str>)>) -> Self {
        let (mut this, mut named) = (Self::default(), BTreeMap::new());
        for (node, name) in members {
            let next = this.nodes.len();
            let location = name.map_or(next, |name| *named.entry(name).or_insert(next));
            if location == next {
                this.nodes.push(Vec::new());
            }
            this.nodes[location].push(node);
            this.of_node.insert(node, location);
        }
        if named.len() < 2 { Self::default() } else { this }
    }

    fn count(&self, voters: &[NodeId], location: usize) -> usize {
        voters.iter().filter(|voter| self.of_node.get(voter) == Some(&location)).count()
    }

    /// The most groups that the loss of one location stops, of those that could lose a node.
    pub(crate) fn most_stopped(&self, groups: impl Iterator<Item = Vec<NodeId>>) -> usize {
        let mut stopped = vec![0; self.nodes.len()];
        for voters in groups.filter(|voters| voters.len() > 2) {
            for location in BTreeSet::from_iter(voters.iter().filter_map(|voter| self.of_node.get(voter))) {
                stopped[*location] += usize::from(2 * self.count(&voters, *location) >= voters.len());
            }
        }
        stopped.into_iter().max().unwrap_or(0)
    }

    /// How many of its voters a group can lose. `None` if there are so few locations that one must have more.
    fn losses_max(&self, voters: usize) -> Option<usize> {
        Some(voters.saturating_sub(1) / 2).filter(|losses| losses * self.nodes.len() >= voters)
    }

    /// Replaces voters so that the group can lose any location. The first voter stays, and so leaderships stay even.
    /// `None` if there are too few nodes elsewhere.
    pub(crate) fn spread(&self, group: GroupId, voters: &[NodeId]) -> Option<Vec<NodeId>> {
        let losses_max = self.losses_max(voters.len())?;
        let mut voters = voters.to_vec();
        for place in 1..voters.len() {
            let location = self.of_node.get(&voters[place]);
            if location.is_none_or(|location| self.count(&voters[..place], *location) < losses_max) {
                continue;
            }

            let open = (0..self.nodes.len()).filter(|location| self.count(&voters, *location) < losses_max);
            let candidates = Vec::from_iter(open.flat_map(|location| &self.nodes[location]));
            if candidates.len() * voters.len() * SHARES_MAX < self.of_node.len() {
                return None;
            }

            // Rendezvous hashing: all candidates get some groups, and a join or leave changes few of the choices.
            let others = candidates.into_iter().filter(|node| !voters.contains(node));
            voters[place] = *others.max_by_key(|node| xxh3_64_with_seed(&node.0, group.into()))?;
        }
        Some(voters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: usize) -> NodeId {
        NodeId([number as u8; 16])
    }

    /// Each letter of `zones` is the location of a node; `-` is none.
    fn locations(zones: &str) -> Locations {
        Locations::new((0..zones.len()).map(|at| (node(at), Some(&zones[at..=at]).filter(|it| *it != "-"))))
    }

    fn spread(zones: &str, group: GroupId, voters: &[usize]) -> Option<Vec<usize>> {
        let voters = locations(zones).spread(group, &Vec::from_iter(voters.iter().copied().map(node)))?;
        Some(voters.iter().map(|node| node.0[0].into()).collect())
    }

    #[test]
    fn no_location_keeps_a_majority() {
        for (zones, before, after) in [
            ("aabbc", &[0, 2, 4][..], &[0, 2, 4][..]),
            ("aabbc", &[0, 2, 1], &[0, 2, 4]),
            ("aabbc", &[1, 0, 3], &[1, 4, 3]),
            ("aabb-", &[0, 2, 3], &[0, 2, 4]),
            ("aabc--", &[0, 4, 5], &[0, 4, 5]),
            ("aaabbc", &[0, 3, 1, 4, 2], &[0, 3, 1, 4, 5]),
            ("aaabbc", &[0, 1, 2, 3, 5], &[0, 1, 4, 3, 5]),
        ] {
            assert_eq!(spread(zones, 0, before).unwrap(), after, "{zones}");
        }
        assert!(matches!(spread("aaabc", 0, &[0, 1, 2]).unwrap()[..], [0, 3, 4] | [0, 4, 3]));
    }

    #[test]
    fn nothing_moves_in_vain() {
        assert_eq!(spread("aaabbb", 0, &[0, 1, 2]), None);
        assert_eq!(spread("aa---", 0, &[0, 1, 2]), None);
        assert_eq!(spread("aabbcc", 0, &[0, 1]), None);
        assert_eq!(spread("aabbcc", 0, &[0, 1, 2, 3]), None);
    }

    #[test]
    fn a_small_location_is_spared() {
        assert_eq!(spread("aaabbc", 0, &[0, 3, 1]), Some(vec![0, 3, 5]));
        assert_eq!(spread("aaabbbc", 0, &[0, 3, 1]), None);
    }

    #[test]
    fn the_worst_location_is_counted() {
        let groups = [[0, 1, 2], [0, 1, 4], [0, 2, 3], [0, 2, 4]].map(|voters| voters.map(node).to_vec());
        let stopped =
            ["aabbc", "abcde", "aaaaa"].map(|zones| locations(zones).most_stopped(groups.iter().cloned()));
        assert_eq!(stopped, [2, 0, 0]);
    }

    #[test]
    fn a_join_takes_only_its_share() {
        let mut taken = [0; 8];
        for group in 0..1000 {
            let [before, after] =
                ["aabbccc", "aabbcccc"].map(|zones| spread(zones, group, &[0, 2, 1]).unwrap()[2]);
            assert!(after == before || after == 7);
            taken[after] += 1;
        }
        assert!(taken[4..].iter().all(|count| (200..300).contains(count)), "{taken:?}");
    }
}
