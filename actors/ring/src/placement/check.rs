//! Counts the violations in an assignment directly by their definition. This module shares no code with the algorithm,
//! so that both cannot have the same error.

use super::PlacementNode;
use crate::ids::NodeId;
use crate::ring::RingSize;
use std::collections::{BTreeMap, BTreeSet};

/// The violations in an assignment. A window of k is k consecutive partitions around the ring, so there are Q of each
/// length.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Violations {
    /// The number of windows of k partitions with a repeated node, for k = 2, 3, … up to `target_n`.
    pub nodes: Vec<usize>,
    /// The number of windows of k partitions with a repeated location, for k = 2, 3, … up to `location_n`. Empty if
    /// fewer than two locations are named. A node without a location counts as a location of its own.
    pub locations: Vec<usize>,
    /// The lowest number of partitions of any node that may own some.
    pub owned_min: usize,
    /// The highest number of partitions of any node that may own some.
    pub owned_max: usize,
    /// The number of partitions whose owner may not own any.
    pub strangers: usize,
}

impl Violations {
    /// The number of windows of `k` with a repeated node; 0 if that length was not checked.
    pub fn nodes_of(&self, k: usize) -> usize {
        k.checked_sub(2).and_then(|at| self.nodes.get(at)).copied().unwrap_or(0)
    }

    /// The number of windows of `k` with a repeated location; 0 if that length was not checked.
    pub fn locations_of(&self, k: usize) -> usize {
        k.checked_sub(2).and_then(|at| self.locations.get(at)).copied().unwrap_or(0)
    }

    /// Whether every node that may own partitions has ⌊Q/S⌋ or ⌈Q/S⌉ of them, and no other node has any.
    pub fn is_balanced(&self) -> bool {
        self.strangers == 0 && self.owned_max - self.owned_min <= 1
    }
}

/// Counts the violations in `owners`, which has the owner of each partition from 0 on, for `nodes` as the nodes that
/// may own partitions. Owners missing at the end count as strangers.
pub fn check(
    size: RingSize,
    owners: &[NodeId],
    nodes: &[PlacementNode],
    target_n: usize,
    location_n: usize,
) -> Violations {
    let mut owned: BTreeMap<NodeId, usize> = nodes.iter().map(|node| (node.node, 0)).collect();
    let mut strangers = size.count().saturating_sub(owners.len());
    for owner in owners {
        match owned.get_mut(owner) {
            Some(count) => *count += 1,
            None => strangers += 1,
        }
    }

    let named: BTreeSet<&str> = nodes.iter().filter_map(|node| node.location.as_deref()).collect();
    let places: BTreeMap<NodeId, NodeLocation<'_>> = nodes
        .iter()
        .map(|node| {
            (node.node, node.location.as_deref().map_or(NodeLocation::Alone(node.node), NodeLocation::Named))
        })
        .collect();
    let located: Vec<NodeLocation<'_>> = owners
        .iter()
        .map(|owner| places.get(owner).copied().unwrap_or(NodeLocation::Alone(*owner)))
        .collect();

    let windows = |n: usize, of: &dyn Fn(usize) -> usize| (2..=n).map(of).collect::<Vec<usize>>();
    Violations {
        nodes: windows(target_n, &|k| repeating(owners, k)),
        locations: if named.len() < 2 {
            Vec::new()
        } else {
            windows(location_n, &|k| repeating(&located, k))
        },
        owned_min: owned.values().copied().min().unwrap_or(0),
        owned_max: owned.values().copied().max().unwrap_or(0),
        strangers,
    }
}

/// The location of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum NodeLocation<'a> {
    Named(&'a str),
    Alone(NodeId),
}

/// The number of windows of `k` with a repeat.
fn repeating<T: Ord>(ring: &[T], k: usize) -> usize {
    (0..ring.len())
        .filter(|start| {
            let window: BTreeSet<&T> = (0..k).map(|step| &ring[(start + step) % ring.len()]).collect();
            window.len() < k
        })
        .count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(count: u8, locations: &[&str]) -> Vec<PlacementNode> {
        (0..count)
            .map(|i| PlacementNode {
                node: NodeId([i; 16]),
                location: locations.get(usize::from(i)).map(|name| (*name).to_owned()),
            })
            .collect()
    }

    fn owners(letters: &str) -> Vec<NodeId> {
        letters.bytes().map(|letter| NodeId([letter - b'a'; 16])).collect()
    }

    #[test]
    fn windows_are_counted_by_length_and_wrap() {
        let size = RingSize::try_from(8).unwrap();
        let found = check(size, &owners("abcabcab"), &nodes(3, &[]), 4, 4);
        assert_eq!(found.nodes, [0, 2, 8], "…b|ab… and …ab|a… across the end; no four of three nodes");
        assert_eq!((found.owned_min, found.owned_max), (2, 3));
        assert!(found.is_balanced() && found.locations.is_empty());
        let found = check(size, &owners("aabcdbcd"), &nodes(4, &[]), 3, 4);
        assert_eq!(found.nodes, [1, 2], "aa, and the two windows of three around it");
        assert_eq!((found.nodes_of(2), found.nodes_of(3), found.nodes_of(9)), (1, 2, 0));
    }

    #[test]
    fn locations_count_only_when_two_are_named_and_the_unnamed_stand_alone() {
        let size = RingSize::try_from(8).unwrap();
        let ring = owners("abcdabcd");
        assert!(check(size, &ring, &nodes(4, &["x", "x", "x", "x"]), 4, 3).locations.is_empty());
        assert_eq!(check(size, &ring, &nodes(4, &["x", "y", "y", "x"]), 4, 2).locations, [4]);
        assert_eq!(check(size, &ring, &nodes(4, &["x", "y"]), 4, 4).locations, [0, 0, 0]);
    }

    #[test]
    fn strangers_and_imbalance_are_seen() {
        let size = RingSize::try_from(8).unwrap();
        let found = check(size, &owners("abababaz"), &nodes(2, &[]), 2, 1);
        assert_eq!((found.strangers, found.owned_min, found.owned_max), (1, 3, 4));
        assert!(!found.is_balanced());
        assert!(!check(size, &owners("abababaa"), &nodes(2, &[]), 2, 1).is_balanced());
    }
}
