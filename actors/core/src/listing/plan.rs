//! Which vnodes are asked, so that each key is listed once. This module decides that from the ownership of partitions
//! and the availability of their holders. It does not know how these were found, nor what happens if a vnode does not
//! answer.
//!
//! The vnode of partition p has the keys of the n partitions p, p − 1, … p − (n − 1). So a plan covers a circle with
//! arcs. After the circle is cut at the rotation, this is a shortest path problem, which is solved exactly in Q · n
//! steps. The rotation gives each vnode a pseudorandom weight, and of the paths with the fewest vnodes the one with the
//! lowest weight is taken. That spreads the load if some nodes are down. Otherwise, wherever the search begins, the
//! arcs that reach farthest would end at the same few vnodes.

use crate::ids::{NodeId, Partition};
use crate::limits::N_VAL_MAX;
use crate::module::page::KeyPartitions;
use crate::ring::RingSize;
use std::collections::{BTreeMap, BTreeSet};

/// Which nodes can be asked to list which partition, at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holders {
    size: RingSize,
    /// The holder of each partition; `None` if it is down or does not run the service.
    nodes: Vec<Option<NodeId>>,
    /// Partitions that are incomplete at present.
    incomplete: BTreeSet<Partition>,
}

impl Holders {
    /// The view of the asking node: for each partition the holder if it can be asked, and the partitions that are known
    /// to be incomplete.
    pub fn new(size: RingSize, nodes: Vec<Option<NodeId>>, incomplete: BTreeSet<Partition>) -> Self {
        Self { size, nodes, incomplete }
    }

    /// The number of partitions.
    pub fn size(&self) -> RingSize {
        self.size
    }

    /// The holder, if it can be asked.
    pub fn node(&self, partition: Partition) -> Option<NodeId> {
        self.nodes.get(usize::from(partition.0)).copied().flatten()
    }

    /// The holder, if it can be asked and its replica is not known to be incomplete.
    pub fn complete_node(&self, partition: Partition) -> Option<NodeId> {
        self.node(partition).filter(|_| !self.incomplete.contains(&partition))
    }
}

/// One vnode of a plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Part {
    /// The vnode's partition.
    pub partition: Partition,
    /// The node that holds it.
    pub node: NodeId,
    /// The partitions whose keys it must list.
    pub keys: KeyPartitions,
}

impl Part {
    /// The filter for the vnode's rows; `None` if it must list all that it has.
    pub fn filter(&self, n: usize) -> Option<KeyPartitions> {
        (self.keys.count() < n).then_some(self.keys)
    }
}

/// Vnodes that cover each wanted partition once, except those that no vnode can cover.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// In no particular order. No vnode appears twice.
    pub parts: Vec<Part>,
    /// The wanted partitions of which no vnode is eligible. They do not depend on the rotation.
    pub uncovered: Vec<Partition>,
}

/// The fewest vnodes that cover the keys of the `wanted` partitions (or one more, because the circle is cut).
/// `eligible` returns the node to ask for a vnode. Different rotations spread the load. Takes Q · n steps.
pub fn plan(
    size: RingSize,
    n: usize,
    wanted: &[Partition],
    eligible: &dyn Fn(Partition) -> Option<NodeId>,
    rotation: u64,
) -> Plan {
    let count = size.count();
    let n = n.clamp(1, N_VAL_MAX).min(size.count());
    let start = (rotation % count as u64) as usize;
    let at = |place: usize| size.clockwise(Partition(0), start + place);

    let mut wants = vec![false; count];
    for partition in wanted {
        if let Some(wants) = wants.get_mut((count + usize::from(partition.0) - start) % count) {
            *wants = true;
        }
    }
    let nodes: Vec<Option<NodeId>> = (0..count).map(|place| eligible(at(place))).collect();
    let node = |place: usize| nodes.get(place % count).copied().flatten();

    let mut uncovered = Vec::new();
    // The cost from a position to the end: the number of vnodes in the upper bits, their weights in the lower.
    let mut cost = vec![0u64; count + 1];
    let costs = |place: usize| VNODE + draw(rotation, at(place % count)) % WEIGHTS;
    for place in (0..count).rev() {
        let mut least = cost.get(place + 1).copied().unwrap_or_default();
        if wants.get(place) == Some(&true) {
            let steps = (0..n).filter(|step| node(place + step).is_some());
            let ways =
                steps.filter_map(|step| Some(costs(place + step) + cost.get((place + step + 1).min(count))?));
            match ways.min() {
                Some(way) => least = way,
                None => {
                    uncovered.push(at(place));
                    wants.iter_mut().skip(place).take(1).for_each(|wants| *wants = false);
                }
            }
        }
        cost.iter_mut().skip(place).take(1).for_each(|cost| *cost = least);
    }
    uncovered.sort_unstable();

    // Follow the cheapest path from the start.
    let mut taken: BTreeMap<Partition, (NodeId, KeyPartitions)> = BTreeMap::new();
    let mut place = 0;
    while place < count {
        if wants.get(place) != Some(&true) {
            place += 1;
            continue;
        }

        let least = cost.get(place).copied().unwrap_or_default();
        let leads_on = |step: &usize| {
            let rest = cost.get((place + step + 1).min(count)).copied().unwrap_or_default();
            node(place + step).is_some() && costs(place + step) + rest == least
        };
        let step = (0..n).find(leads_on).unwrap_or_default();

        if let Some(node) = node(place + step) {
            let (_, keys) = taken.entry(at(place + step)).or_insert((node, KeyPartitions::default()));
            let covered = (0..=step).filter(|back| {
                let covers = place + step - back;
                covers < count && wants.get(covers) == Some(&true)
            });
            *keys = covered.fold(*keys, KeyPartitions::with);
        }
        place += step + 1;
    }

    let parts = taken.into_iter().map(|(partition, (node, keys))| Part { partition, node, keys }).collect();
    Plan { parts, uncovered }
}

/// The cost of a vnode. It is higher than the sum of all weights.
const VNODE: u64 = 1 << 36;
/// The limit of a weight. At most 65 536 weights are added.
const WEIGHTS: u64 = 1 << 20;

/// A pseudorandom number that depends on the rotation and the partition (the finalizer of SplitMix64).
fn draw(rotation: u64, partition: Partition) -> u64 {
    let mut z = rotation.wrapping_add(1).wrapping_mul(0xd129_0d3b_3f29_a1c5);
    z = z.wrapping_add(u64::from(partition.0).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests;
