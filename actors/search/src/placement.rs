//! Which node answers for which documents. Every node has one index for all of its vnodes. If several of them have the
//! same document, only one feeds the index: the first one clockwise from the document's own partition. So each node can
//! answer for a partition if that vnode is complete, and a search asks as few nodes as possible.

use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::listing::plan::Holders;
use ringwork_core::module::page::KeyPartitions;
use ringwork_core::ring::RingSize;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

/// The vnodes that feed the index of a node, with the partitions whose keys they feed. `holds` says which partitions
/// the node has.
pub fn feeding(
    size: RingSize,
    n: usize,
    holds: impl Fn(Partition) -> bool,
) -> BTreeMap<Partition, KeyPartitions> {
    let mut feeding: BTreeMap<Partition, KeyPartitions> = BTreeMap::new();
    for first in size.partitions() {
        if let Some(step) = (0..n).find(|step| holds(size.clockwise(first, *step))) {
            let keys = feeding.entry(size.clockwise(first, step)).or_default();
            *keys = keys.with(step);
        }
    }
    feeding
}

/// Which nodes to ask, and for the documents of which partitions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// Each node once.
    pub parts: Vec<(NodeId, Vec<Partition>)>,
    /// Partitions for which no node can answer.
    pub uncovered: Vec<Partition>,
}

/// Plans a search of `wanted` partitions from the node `own`. `passed_over` has what nodes could not answer a moment
/// ago.
pub fn plan(
    holders: &Holders,
    n: usize,
    own: NodeId,
    wanted: &[Partition],
    passed_over: &BTreeSet<(NodeId, Partition)>,
) -> Plan {
    let size = holders.size();
    let mut able: BTreeMap<NodeId, Vec<Partition>> = BTreeMap::new();
    for first in wanted {
        let mut seen = BTreeSet::new();
        for partition in (0..n).map(|step| size.clockwise(*first, step)) {
            let Some(node) = holders.node(partition) else { continue };
            // Only the first of a node's vnodes feeds its index.
            let feeds = seen.insert(node);
            if feeds && holders.complete_node(partition).is_some() && !passed_over.contains(&(node, *first)) {
                able.entry(node).or_default().push(*first);
            }
        }
    }
    let mut plan = Plan::default();
    let mut left: BTreeSet<Partition> = wanted.iter().copied().collect();

    // The own node first, which costs no message, then the one that can answer most. Shares only shrink, so it is
    // enough to count that of the best node again.
    let mut best =
        BinaryHeap::from_iter(able.into_iter().map(|(node, part)| (node == own, part.len(), node, part)));
    while let Some((is_own, share, node, mut part)) = best.pop() {
        part.retain(|of| left.contains(of));
        if part.len() == share {
            part.iter().for_each(|of| _ = left.remove(of));
            plan.parts.push((node, part));
        } else if !part.is_empty() {
            best.push((is_own, part.len(), node, part));
        }
    }
    plan.uncovered = left.into_iter().collect();
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u16) -> NodeId {
        NodeId([number as u8; 16])
    }

    /// Twelve partitions of which each node has every so many.
    fn holders(nodes: u16, down: &[u16], incomplete: &[u16]) -> Holders {
        let size = RingSize::try_from(12).unwrap();
        let holder = |partition: Partition| {
            let number = partition.0 % nodes;
            (!down.contains(&number)).then(|| node(number))
        };
        let incomplete = incomplete.iter().map(|number| Partition(*number)).collect();
        Holders::new(size, size.partitions().map(holder).collect(), incomplete)
    }

    fn everything() -> Vec<Partition> {
        (0..12).map(Partition).collect()
    }

    #[test]
    fn each_document_is_fed_once() {
        let size = RingSize::try_from(12).unwrap();
        for nodes in 1..6 {
            for own in 0..nodes {
                let feeding = feeding(size, 3, |partition| partition.0 % nodes == own);
                let mut fed: Vec<Partition> =
                    feeding.iter().flat_map(|(partition, keys)| keys.of(size, *partition)).collect();
                fed.sort_unstable();
                let before = fed.len();
                fed.dedup();
                assert_eq!(fed.len(), before, "{nodes} nodes, node {own}");
                let has =
                    |first: &Partition| (0..3).any(|step| size.clockwise(*first, step).0 % nodes == own);
                assert_eq!(fed, size.partitions().filter(has).collect::<Vec<_>>());
            }
        }
    }

    #[test]
    fn as_few_nodes_as_possible_are_asked() {
        let none = BTreeSet::new();
        let own = plan(&holders(3, &[], &[]), 3, node(1), &everything(), &none);
        assert_eq!(own, Plan { parts: vec![(node(1), everything())], uncovered: Vec::new() });
        let five = plan(&holders(6, &[], &[]), 3, node(1), &everything(), &none);
        assert_eq!((five.parts.len(), five.parts[0].0, five.uncovered.len()), (2, node(1), 0));
        let fewer = plan(&holders(3, &[1], &[]), 3, node(1), &everything(), &none);
        assert_eq!((fewer.parts.len(), fewer.uncovered.len()), (1, 0));
    }

    #[test]
    fn what_a_node_lacks_another_one_answers() {
        let passed_over = BTreeSet::from([(node(1), Partition(5))]);
        let plan = plan(&holders(3, &[], &[1]), 3, node(1), &everything(), &passed_over);
        let of =
            |asked: u16| plan.parts.iter().find(|(of, _)| *of == node(asked)).map(|(_, part)| part.clone());
        // Partition 1 is incomplete, and feeds the keys of the partitions 11, 0 and 1 at node 1.
        assert!(of(1).unwrap().iter().all(|first| ![11, 0, 1, 5].contains(&first.0)));
        assert!(plan.uncovered.is_empty());
        let lost = super::plan(&holders(1, &[0], &[]), 3, node(0), &everything(), &BTreeSet::new());
        assert_eq!((lost.parts, lost.uncovered), (Vec::new(), everything()));
    }
}
