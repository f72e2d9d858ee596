//! Properties of placement, sweeps over ring sizes and node counts, and cases in which other algorithms failed.

use super::simulation::{Path, Simulation, SimulationRow, numbered_node, simulate};
use super::*;
use proptest::prelude::*;
use std::collections::BTreeSet;

mod any_size;
mod exhaustive;
mod riak;
mod sweep;

type Walk = SimulationRow;

fn size(q: u32) -> RingSize {
    RingSize::try_from(q).unwrap()
}

/// From one node through these counts.
fn walk(q: u32, locations: usize, location_n: usize, counts: &[usize]) -> Vec<Walk> {
    let text: Vec<String> = counts.iter().map(usize::to_string).collect();
    let simulation = Simulation {
        size: size(q),
        path: text.join(",").parse::<Path>().unwrap(),
        locations,
        target_n: 4,
        location_n,
        steps_max: STEPS_DEFAULT,
    };
    let mut rows = Vec::new();
    simulate(&simulation, &mut |row| {
        rows.push(row);
        true
    })
    .unwrap();
    rows
}

/// Nodes with these numbers in each location. A node keeps its id when others are added.
fn nodes_in(sizes: &[usize]) -> Vec<PlacementNode> {
    let mut nodes = Vec::new();
    for (location, count) in sizes.iter().enumerate() {
        for number in 0..*count {
            let mut id = [0; 16];
            (id[0], id[1]) = (number as u8, location as u8);
            nodes.push(PlacementNode { node: NodeId(id), location: Some(location.to_string()) });
        }
    }
    nodes
}

fn request<'a>(
    size: RingSize,
    owners: &'a [Option<NodeId>],
    nodes: &'a [PlacementNode],
) -> PlacementRequest<'a> {
    PlacementRequest { size, owners, nodes, target_n: 4, location_n: 3, steps_max: 150_000 }
}

#[test]
fn long_windows_do_not_overflow_costs() {
    let nodes = nodes_in(&[8, 1]);
    let request = request(size(64), &[None; 64], &nodes);
    assert!(place(&PlacementRequest { target_n: 8, steps_max: STEPS_DEFAULT, ..request }).is_ok());
}

#[test]
fn what_cannot_be_decided_is_refused_with_the_reason() {
    let nodes: Vec<PlacementNode> = (0..3).map(|index| numbered_node(index, 0)).collect();
    let owners = vec![None; 8];
    let good = request(size(8), &owners, &nodes);
    assert!(place(&good).is_ok());
    let refused = |request: PlacementRequest<'_>| place(&request).unwrap_err();
    assert_eq!(
        refused(PlacementRequest { owners: &owners[..7], ..good }),
        PlacementError::Owners { owners: 7, partitions: 8 }
    );
    assert_eq!(refused(PlacementRequest { nodes: &[], ..good }), PlacementError::NoNodes);
    assert_eq!(refused(PlacementRequest { target_n: 0, ..good }), PlacementError::TargetN(0));
    assert_eq!(refused(PlacementRequest { target_n: 17, ..good }), PlacementError::TargetN(17));
    assert_eq!(refused(PlacementRequest { location_n: 0, ..good }), PlacementError::LocationN(0));
    let twice = [nodes[0].clone(), nodes[1].clone(), nodes[0].clone()];
    assert_eq!(refused(PlacementRequest { nodes: &twice, ..good }), PlacementError::Twice(nodes[0].node));
    let many: Vec<PlacementNode> = (0..=NODES_MAX).map(|index| numbered_node(index, 0)).collect();
    assert_eq!(
        refused(PlacementRequest { nodes: &many, ..good }),
        PlacementError::TooManyNodes { nodes: NODES_MAX + 1 }
    );
}

#[test]
fn with_more_nodes_than_partitions_some_own_one_and_the_others_none() {
    let step = &walk(16, 0, 3, &[40])[0].claim;
    assert_eq!(step.balance, (0, 1));
    assert_eq!(step.violations.nodes, [0, 0, 0]);
    assert_eq!(step.owners.iter().collect::<BTreeSet<_>>().len(), 16);
    assert_eq!(step.moved, 15, "the first node keeps one");
}

#[test]
fn without_steps_there_is_an_answer_that_says_so() {
    let nodes = nodes_in(&[2, 2, 1]);
    let owners = vec![None; 64];
    let found = place(&PlacementRequest { steps_max: 0, ..request(size(64), &owners, &nodes) }).unwrap();
    assert!(found.exhausted && found.violations.is_balanced());
    let easy = nodes_in(&[1, 1, 1, 1]);
    let found = place(&PlacementRequest { steps_max: 0, ..request(size(64), &owners, &easy) }).unwrap();
    assert!(!found.exhausted, "nothing had to be searched");
}

/// Known counterexamples for Riak's claim.
#[test]
fn the_cases_in_which_riak_s_claim_failed_are_clean() {
    let clean = |step: &Walk| {
        assert_eq!(step.claim.violations.nodes, step.least.nodes, "{}→{}", step.from, step.to);
        assert!(step.claim.violations.is_balanced(), "{}→{}: {:?}", step.from, step.to, step.claim.balance);
    };
    walk(32, 0, 3, &[5]).iter().for_each(clean); // imbalance
    walk(64, 0, 3, &[2, 3, 4, 5, 6, 7, 8]).iter().for_each(clean); // imbalance, one joining after another
    walk(16, 0, 3, &[5, 9]).iter().for_each(clean); // four joining at once
    for q in [32, 64, 128, 256] {
        walk(q, 0, 3, &[13, 12]).iter().for_each(clean); // one leaving thirteen
        walk(q, 0, 3, &[4, 5]).iter().for_each(clean); // one was left with a quarter
    }
    // Leaving nodes still got partitions there.
    let leavers: BTreeSet<NodeId> = (8..13).map(|index| numbered_node(index, 0).node).collect();
    let last = walk(64, 0, 3, &[13, 8]).pop().unwrap();
    assert!(last.claim.owners.iter().all(|owner| !leavers.contains(owner)));
}

/// Rings in any state, with any owners, including unknown nodes and missing owners.
fn ring() -> impl Strategy<Value = (u32, Vec<Option<NodeId>>, Vec<PlacementNode>)> {
    let size = prop_oneof![(3u32..=6).prop_map(|exponent| 1 << exponent), 8u32..=66];
    (size, 1usize..=20, 0usize..=5, any::<u64>()).prop_flat_map(|(q, count, locations, seed)| {
        let owner = prop_oneof![1 => Just(None), 6 => (0..count + 3).prop_map(Some)];
        prop::collection::vec(owner, q as usize).prop_map(move |owners| {
            // Ids in another order than the indexes.
            let id = |index: usize| {
                let mixed = (index as u64 + 1).wrapping_mul(seed | 1);
                let mut id = [0; 16];
                id[..8].copy_from_slice(&mixed.to_be_bytes());
                id[8..].copy_from_slice(&(index as u64).to_be_bytes());
                NodeId(id)
            };
            let nodes = (0..count)
                .map(|index| PlacementNode {
                    node: id(index),
                    location: numbered_node(index, locations).location,
                })
                .collect();
            (q, owners.into_iter().map(|owner| owner.map(id)).collect(), nodes)
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// The properties share one placement, because finding it takes most of the time.
    #[test]
    fn placements_are_balanced_and_stable((q, owners, nodes) in ring(), turn in 0usize..20) {
        let found = place(&request(size(q), &owners, &nodes)).unwrap();
        prop_assert!(found.violations.is_balanced());
        prop_assert_eq!(&found.violations, &check(size(q), &found.owners, &nodes, 4, 3));
        let moved = found.owners.iter().zip(&owners).filter(|(new, old)| Some(**new) != **old).count();
        prop_assert_eq!(found.moved, moved);
        prop_assert!(found.moves_bound <= moved);
        let without_locations = moves_bound(&request(size(q), &owners, &nodes)).unwrap();
        prop_assert!(found.moves_bound >= without_locations);
        let located = !found.violations.locations.is_empty();
        prop_assert!(located || found.moves_bound == without_locations);
        let least = least_violations(size(q), &nodes, 4, 3);
        prop_assert_eq!(&found.violations.nodes, &least.nodes, "no avoidable window");
        prop_assert!(found.violations.locations >= least.locations);

        // The order of the nodes does not matter.
        let mut turned = nodes.clone();
        turned.rotate_left(turn % nodes.len());
        turned.reverse();
        prop_assert_eq!(&place(&request(size(q), &owners, &turned)).unwrap(), &found);

        let again: Vec<Option<NodeId>> = found.owners.iter().copied().map(Some).collect();
        let second = place(&request(size(q), &again, &nodes)).unwrap();
        // A second run may find better locations than the first. Otherwise it must not move anything.
        let better = second.violations.locations < found.violations.locations;
        prop_assert!(second.moved == 0 || better, "{:?}, then {:?}", found.violations, second.violations);
    }
}
