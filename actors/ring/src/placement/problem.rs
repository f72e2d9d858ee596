//! A request in the form that the algorithm uses: nodes and locations are small indexes in the order of their ids and
//! names, so that the order in the request has no effect.

use super::{LOCATION_N_MAX, NODES_MAX, PlacementError, PlacementRequest, TARGET_N_MAX};
use crate::ids::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// The partition has no owner, or one that may not keep it.
pub(super) const NOBODY: u16 = u16::MAX;

/// A normalized request. Nodes are indexes into `ids`.
#[derive(Clone, Debug)]
pub(super) struct Problem {
    /// The number of partitions, Q.
    pub partitions: usize,
    /// The nodes that may own partitions, ascending.
    pub ids: Vec<NodeId>,
    /// The location of each node.
    pub location: Vec<u16>,
    /// The number of different locations.
    pub locations: usize,
    /// The present owner of each partition, or [`NOBODY`].
    pub present: Vec<u16>,
    /// The length up to which windows can be free of repeated nodes: `target_n`, but at most the number of nodes.
    pub node_window: usize,
    /// The same for locations; 1 if they are ignored.
    pub location_window: usize,
    /// ⌊Q/S⌋.
    pub floor: usize,
    /// Q mod S, the number of nodes that own one partition more.
    pub extra: usize,
}

/// The partition `steps` clockwise of `partition`, for at most one round.
pub(super) fn clockwise(partition: usize, steps: usize, partitions: usize) -> usize {
    let place = partition + steps;
    if place < partitions { place } else { place - partitions }
}

impl Problem {
    pub(super) fn new(request: &PlacementRequest<'_>) -> Result<Self, PlacementError> {
        let partitions = request.size.count();
        if request.owners.len() != partitions {
            return Err(PlacementError::Owners { owners: request.owners.len(), partitions });
        }
        if request.nodes.is_empty() {
            return Err(PlacementError::NoNodes);
        }
        if request.nodes.len() > NODES_MAX {
            return Err(PlacementError::TooManyNodes { nodes: request.nodes.len() });
        }
        if !(1..=TARGET_N_MAX).contains(&request.target_n) {
            return Err(PlacementError::TargetN(request.target_n));
        }
        if !(1..=LOCATION_N_MAX).contains(&request.location_n) {
            return Err(PlacementError::LocationN(request.location_n));
        }

        let by_id: BTreeMap<NodeId, Option<&str>> =
            request.nodes.iter().map(|node| (node.node, node.location.as_deref())).collect();
        if by_id.len() != request.nodes.len() {
            let mut seen = BTreeSet::new();
            let twice = request.nodes.iter().find(|node| !seen.insert(node.node));
            return Err(twice.map_or(PlacementError::NoNodes, |node| PlacementError::Twice(node.node)));
        }

        let ids: Vec<NodeId> = by_id.keys().copied().collect();
        let named: BTreeSet<&str> = by_id.values().copied().flatten().collect();
        let numbers: BTreeMap<&str, u16> = named.iter().copied().zip(0..).collect();
        let mut locations = named.len();
        let location: Vec<u16> = by_id
            .values()
            .map(|name| match name.and_then(|name| numbers.get(name)) {
                Some(number) => *number,
                None => {
                    locations += 1; // a node without a location counts as one of its own
                    (locations - 1) as u16
                }
            })
            .collect();

        let present = request
            .owners
            .iter()
            .map(|owner| {
                owner.and_then(|owner| ids.binary_search(&owner).ok()).map_or(NOBODY, |index| index as u16)
            })
            .collect();

        let (floor, extra) = (partitions / ids.len(), partitions % ids.len());
        let node_window = request.target_n.min(ids.len()).min(partitions);
        let location_window =
            if named.len() < 2 { 1 } else { request.location_n.min(locations).min(partitions) };
        Ok(Self { partitions, ids, location, locations, present, node_window, location_window, floor, extra })
    }

    /// The number of nodes that may own partitions.
    pub(super) fn nodes(&self) -> usize {
        self.ids.len()
    }

    /// The number of nodes in each location.
    pub(super) fn nodes_by_location(&self) -> Vec<usize> {
        let mut nodes = vec![0; self.locations];
        for location in &self.location {
            nodes[usize::from(*location)] += 1;
        }
        nodes
    }

    /// The fewest moves that the quotas alone require: every node keeps up to `floor` partitions, and of those that own
    /// more, as many as there are larger quotas keep one more.
    pub(super) fn moves_for_balance(&self) -> usize {
        let mut owned = vec![0usize; self.nodes()];
        for owner in self.present.iter().filter(|owner| **owner != NOBODY) {
            owned[usize::from(*owner)] += 1;
        }
        let kept: usize = owned.iter().map(|owned| (*owned).min(self.floor)).sum();
        let above = owned.iter().filter(|owned| **owned > self.floor).count();
        self.partitions - kept - above.min(self.extra)
    }
}
