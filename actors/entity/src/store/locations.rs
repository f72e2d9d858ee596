//! Keeps the majority of a group out of any one location. The ring gives all nodes equal shares first, so neighbouring
//! partitions can share a location: if locations differ in size, or their number does not divide the ring.

use crate::store::disk::GroupId;
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::ids::NodeId;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A voter moves only if the nodes that could take it are so many that a copy of each group is at most this multiple
/// of their share. Otherwise one misspelled location would send all data to one node.
const SHARES_MAX: usize = 2;

/// Where the owners of the ring's target are, if they have a location. The default moves no voter.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Locations {
    /// The location of each node, as an index of `nodes`.
    of_node: BTreeMap<NodeId, usize>,
    nodes: Vec<Vec<NodeId>>,
}

impl Locations {
    pub(crate) fn of(state: &ClusterState) -> Self {
        let located = state.members().filter_map(|(node, it)| Some((node, it.location.value().as_deref()?)));
        let owners = LazyCell::new(|| BTreeSet::from_iter(state.target().owners()));
        Self::new(located.filter(|(node, _)| owners.contains(node)))
    }

    fn new<'a>(members: impl Iterator<Item = (NodeId, &'a str)>) -> Self {
        let (mut this, mut named) = (Self::default(), BTreeMap::new());
        for (node, name) in members {
            let location = *named.entry(name).or_insert(this.nodes.len());
            this.nodes.resize(named.len(), Vec::new());
            this.nodes[location].push(node);
            this.of_node.insert(node, location);
        }
        this
    }

    fn count(&self, voters: &[NodeId], location: usize) -> usize {
        voters.iter().filter(|voter| self.of_node.get(voter) == Some(&location)).count()
    }

    /// How many of its voters a group can lose. `None` if there are so few locations that one must have more.
    pub(crate) fn losses_max(&self, voters: usize) -> Option<usize> {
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
    fn spread(zones: &str, group: GroupId, voters: &[usize]) -> Option<Vec<usize>> {
        let members = (0..zones.len()).map(|at| (node(at), &zones[at..=at])).filter(|it| it.1 != "-");
        let voters =
            Locations::new(members).spread(group, &Vec::from_iter(voters.iter().copied().map(node)))?;
        Some(voters.iter().map(|node| node.0[0].into()).collect())
    }

    #[test]
    fn no_location_keeps_a_majority() {
        for (zones, before, after) in [
            ("aabbc", &[0, 2, 4][..], &[0, 2, 4][..]),
            ("aabbc", &[0, 2, 1], &[0, 2, 4]),
            ("aabbc", &[1, 0, 3], &[1, 4, 3]),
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
        assert_eq!(spread("aabb-", 0, &[0, 1, 2]), None);
        assert_eq!(spread("aabbcc", 0, &[0, 1]), None);
        assert_eq!(spread("aabbcc", 0, &[0, 1, 2, 3]), None);
    }

    #[test]
    fn a_small_location_is_spared() {
        assert_eq!(spread("aaabbc", 0, &[0, 3, 1]), Some(vec![0, 3, 5]));
        assert_eq!(spread("aaabbbc", 0, &[0, 3, 1]), None);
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
