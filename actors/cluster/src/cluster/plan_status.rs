//! A plan as operators see it: with the names of nodes, and with warnings.

use crate::cluster::administration::{PlanStatus, PlannedMove, PlannedShare, StagedChange};
use ringwork_core::cluster::membership::{ChangeDetail, ChangeKind, ClusterState, Plan, Status};
use ringwork_core::handoff::order::MoveOrder;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::scale;

use std::collections::{BTreeMap, BTreeSet};

/// The most partitions that a warning names.
const NAMED_MAX: usize = 20;

/// The staged changes, with names instead of ids.
pub(crate) fn staged_changes(state: &ClusterState) -> Vec<StagedChange> {
    let staged = state.staging().changes.iter();
    staged.map(|((node, kind), register)| staged_change(state, *node, *kind, register.value())).collect()
}

fn staged_change(
    state: &ClusterState,
    node: NodeId,
    kind: ChangeKind,
    detail: &ChangeDetail,
) -> StagedChange {
    let node = if kind == ChangeKind::Rebalance { String::new() } else { state.name_of(node) };
    let (location, with) = match detail {
        ChangeDetail::Nothing => (None, None),
        ChangeDetail::Location(location) => (location.clone(), None),
        ChangeDetail::By(other) => (None, Some(state.name_of(*other))),
    };
    StagedChange { kind: kind.word().to_owned(), node, location, with }
}

pub(super) fn plan_status(state: &ClusterState, plan: &Plan, n_val: usize) -> PlanStatus {
    let count = |owners: &[NodeId]| {
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        for owner in owners {
            *counts.entry(*owner).or_default() += 1;
        }
        counts
    };
    let (before, after) = (count(state.target().owners()), count(&plan.claim.owners));

    let shares = plan
        .statuses
        .iter()
        .map(|(node, status)| PlannedShare {
            node: state.name_of(*node),
            status: status.word().to_owned(),
            before: before.get(node).copied().unwrap_or(0),
            after: after.get(node).copied().unwrap_or(0),
        })
        .collect();

    let violations = &plan.claim.violations;
    PlanStatus {
        digest: plan.digest.iter().map(|byte| format!("{byte:02x}")).collect(),
        epoch: plan.epoch,
        changes: plan
            .changes
            .iter()
            .map(|(node, kind, detail)| staged_change(state, *node, *kind, detail))
            .collect(),
        shares,
        moves: by_nodes(state, plan.moves.iter().copied()),
        forced: by_nodes(
            state,
            plan.forced.iter().map(|forced| (forced.partition, forced.from, forced.possession.holder)),
        ),
        moved: plan.moves.len(),
        moved_bound: plan.claim.moves_bound,
        node_violations: violations.nodes.clone(),
        location_violations: violations.locations.clone(),
        warnings: warnings(state, plan)
            .into_iter()
            .chain(crowding(state, plan, n_val))
            .chain(lasting_crowding(&plan.claim.owners, n_val))
            .chain(losses(state, plan, n_val))
            .collect(),
    }
}

/// Groups partitions by the nodes that they come from and go to.
fn by_nodes(
    state: &ClusterState,
    moves: impl Iterator<Item = (Partition, NodeId, NodeId)>,
) -> Vec<PlannedMove> {
    let mut by_nodes: BTreeMap<(String, String), Vec<u16>> = BTreeMap::new();
    for (partition, from, to) in moves {
        by_nodes.entry((state.name_of(from), state.name_of(to))).or_default().push(partition.0);
    }
    by_nodes.into_iter().map(|((from, to), partitions)| PlannedMove { from, to, partitions }).collect()
}

/// A warning if copies of a key can share a node, although there are enough nodes.
fn crowding(state: &ClusterState, plan: &Plan, n_val: usize) -> Option<String> {
    let after = &plan.claim.owners;

    let is_lost = |node| plan.statuses.get(&node).is_none_or(|status| *status == Status::Removed);
    let crowded = MoveOrder::of(state, after, n_val, is_lost).crowded;
    let mut named = Vec::from_iter(crowded.iter().take(NAMED_MAX).map(|partition| partition.0.to_string()));
    named.extend((crowded.len() > NAMED_MAX).then(|| format!("and {} more", crowded.len() - NAMED_MAX)));
    (!named.is_empty()).then(|| {
        format!(
            "no order of the moves keeps all copies apart: for a while, two share a node at the partitions {}",
            named.join(", ")
        )
    })
}

/// A warning if two copies of some keys stay on one node after the moves, although there are enough nodes.
fn lasting_crowding(owners: &[NodeId], n_val: usize) -> Option<String> {
    let owner = |place: usize| owners[place % owners.len()];
    let is_crowded = |first: &usize| {
        (*first..first + n_val).any(|one| (*first..one).any(|other| owner(one) == owner(other)))
    };
    let (crowded, size) = ((0..owners.len()).filter(is_crowded).count(), owners.len());

    (crowded > 0 && BTreeSet::from_iter(owners).len() >= n_val).then(|| {
        format!(
            "for {crowded} of {size} partitions, two of the {n_val} copies stay on one node, and are lost together; \
             more nodes, or a ring whose size is a multiple of their number, keep them apart"
        )
    })
}

fn warnings(state: &ClusterState, plan: &Plan) -> Vec<String> {
    let mut warnings = Vec::new();
    let eligible = plan.statuses.values().filter(|status| status.can_own()).count();
    if eligible < 3 {
        warnings.push(format!(
            "with {eligible} node{} that can hold data, three replicas cannot lie on three nodes",
            if eligible == 1 { "" } else { "s" }
        ));
    }

    let partitions = state.size().count();
    if eligible > partitions {
        warnings.push(format!(
            "{} nodes get nothing: the ring has {partitions} partitions",
            eligible - partitions
        ));
    } else if let Some(shortage) = scale::shortage(partitions, "partitions", eligible) {
        warnings.push(format!("{shortage}; docs/large-clusters.md says how to get a larger ring"));
    }

    let places: Vec<&Option<String>> = plan
        .statuses
        .iter()
        .filter(|(_, status)| status.can_own())
        .filter_map(|(node, _)| plan.locations.get(node))
        .collect();
    let unnamed = places.iter().filter(|place| place.is_none()).count();
    if unnamed > 0 && unnamed < places.len() {
        warnings.push(format!("{unnamed} nodes have no location; each counts as one of its own"));
    }

    for (node, status) in &plan.statuses {
        if matches!(status, Status::Down(_)) && status.can_own() {
            warnings.push(format!("{} is marked down and keeps its share", state.name_of(*node)));
        }
    }

    if plan.claim.exhausted {
        warnings
            .push("the ring is large: this is the best that was found in time, not the best there is".into());
    }
    warnings
}

/// Warnings about data that a commit loses, and about data that it puts at risk.
fn losses(state: &ClusterState, plan: &Plan, n_val: usize) -> Vec<String> {
    let mut losses = Vec::new();
    let lost: Vec<String> = plan
        .changes
        .iter()
        .filter(|(_, kind, _)| kind.is_forced())
        .map(|(node, _, _)| state.name_of(*node))
        .collect();
    if !lost.is_empty() {
        losses.push(format!(
            "{} will be removed for good: acknowledged writes that nobody else has, as a holder or for another node, \
             are lost",
            lost.join(", ")
        ));
    }

    if !plan.forced.is_empty() {
        losses.push(format!(
            "{} partitions are taken from nodes that will not return: their new holders begin without data, and get \
             it from the other replicas",
            plan.forced.len()
        ));
    }

    let windows = state.windows_lost(&plan.forced, n_val);
    if windows > 0 && !plan.forced.is_empty() {
        let size = state.size();
        losses.push(format!(
            "of {windows} of {size} parts of the keys no replica is left (n = {n_val}): what was written there is \
             lost, but for what stand-ins still have"
        ));
    }
    losses
}

/// Nodes that this plan admits as members.
pub(super) fn admitted<'a>(state: &'a ClusterState, plan: &'a Plan) -> impl Iterator<Item = NodeId> + 'a {
    let joins = |(node, status): &(&NodeId, &Status)| {
        **status == Status::Valid && state.status(**node) == Some(Status::Joining)
    };
    plan.statuses.iter().filter(joins).map(|(node, _)| *node)
}

/// Warnings about partitions that a plan gives to members that are down.
pub(super) fn down_target_warnings(
    state: &ClusterState,
    plan: &Plan,
    is_down: &dyn Fn(NodeId) -> bool,
) -> Vec<String> {
    let mut given: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (_, _, to) in plan.moves.iter().filter(|(_, _, to)| is_down(*to)) {
        *given.entry(*to).or_default() += 1;
    }
    let joining: Vec<NodeId> = admitted(state, plan).collect();
    let warning = |(node, count): (NodeId, usize)| {
        let name = state.name_of(node);
        let partitions = if count == 1 { "partition" } else { "partitions" };
        let until = if joining.contains(&node) {
            format!("a commit is refused until it is back, or left out with '{PROGRAM} cluster leave {name}'")
        } else {
            "nothing moves there until it is back".to_owned()
        };
        format!("{name} is down and is to get {count} {partitions}: {until}")
    };
    given.into_iter().map(warning).collect()
}

/// Warnings about members that are down and have to hand partitions over.
pub(super) fn down_source_warnings(
    state: &ClusterState,
    plan: &Plan,
    is_down: &dyn Fn(NodeId) -> bool,
) -> Vec<String> {
    let forced: BTreeSet<_> = plan.forced.iter().map(|forced| forced.partition).collect();
    let moves = plan.moves.iter().filter(|(partition, ..)| !forced.contains(partition));
    let sources: BTreeSet<NodeId> = moves
        .filter_map(|(partition, _, to)| state.holder(*partition).filter(|holder| holder != to))
        .collect();

    let warning = |node| {
        let name = state.name_of(node);
        format!(
            "{name} is down, and cannot hand over its data until it is back. If it is lost, run '{PROGRAM} cluster \
             clear' and '{PROGRAM} cluster force-remove {name}'"
        )
    };
    sources.into_iter().filter(|node| is_down(*node)).map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::cluster::membership::{Joiner, Member};
    use ringwork_core::ids::ClusterId;
    use ringwork_core::ring::RingSize;

    fn id(n: u8) -> NodeId {
        NodeId([n; 16])
    }

    fn committed(state: &mut ClusterState) {
        let plan = state.plan().unwrap();
        state.show_plan(&plan, id(1));
        state.commit(&plan, id(1)).unwrap();
        for n in [1, 2, 3] {
            for partition in state.size().partitions() {
                state.pass_on(id(n), partition);
            }
        }
    }

    fn joined(state: &mut ClusterState, n: u8) {
        let joiner = Joiner {
            node: id(n),
            name: format!("n{n}"),
            address: format!("127.0.0.1:{n}"),
            location: None,
            ring_size: state.size(),
            member_of: None,
            rebuilds: false,
        };
        state.admit(&joiner, id(1)).unwrap();
    }

    #[test]
    fn a_fourth_node_takes_only_its_share() {
        for partitions in [12, 60, 120] {
            let member = Member::new("n1", "127.0.0.1:1", None, Status::Valid, id(1)).unwrap();
            let mut state = ClusterState::born(
                ClusterId([7; 16]),
                RingSize::try_from(partitions).unwrap(),
                id(1),
                member,
            );
            (2..=3).for_each(|n| joined(&mut state, n));
            committed(&mut state);

            joined(&mut state, 4);
            let plan = state.plan().unwrap();
            assert_eq!((4 * plan.moves.len(), plan.claim.violations.nodes_of(3)), (state.size().count(), 0));
            assert_eq!(crowding(&state, &plan, 3), None);
            assert_eq!(state.plan_for(4).unwrap().claim.violations.nodes_of(4), 0);

            committed(&mut state);
            let mut plan = state.with_only_a_rebalance_staged(id(1)).plan().unwrap();
            assert_eq!(plan.claim.violations.nodes_of(4), 0);

            plan.claim.owners = state.target().owners().to_vec();
            plan.claim.owners.swap(4, 5);
            assert!(crowding(&state, &plan, 3).unwrap().ends_with("at the partitions 5"));
        }
    }

    #[test]
    fn a_plan_warns_of_what_it_gives_to_members_that_are_down() {
        let member = Member::new("n1", "127.0.0.1:1", None, Status::Valid, id(1)).unwrap();
        let mut state =
            ClusterState::born(ClusterId([7; 16]), RingSize::try_from(60).unwrap(), id(1), member);
        joined(&mut state, 2);
        committed(&mut state);
        joined(&mut state, 3);
        let warnings = |state: &ClusterState, down: &[u8]| {
            let down: Vec<NodeId> = down.iter().map(|n| id(*n)).collect();
            down_target_warnings(state, &state.plan().unwrap(), &|node| down.contains(&node))
        };
        assert_eq!(warnings(&state, &[]), [""; 0]);
        state.stage_replace(id(2), id(3), id(1)).unwrap();
        assert_eq!(warnings(&state, &[1]), [""; 0], "it gets nothing new");
        let of_sources =
            |down| down_source_warnings(&state, &state.plan().unwrap(), &|node| node == id(down));
        assert!(of_sources(1).is_empty() && of_sources(2)[0].contains("force-remove n2"));
        state.clear_staging();
        joined(&mut state, 3);
        let joiner = warnings(&state, &[3]).join("\n");
        assert!(joiner.starts_with("n3 is down and is to get ") && joiner.contains("is refused"), "{joiner}");
        assert_eq!(admitted(&state, &state.plan().unwrap()).collect::<Vec<_>>(), [id(3)]);
        committed(&mut state);
        state.stage_leave(id(3), id(1)).unwrap();
        let member = warnings(&state, &[2]).join("\n");
        assert!(
            member.starts_with("n2 is down and is to get ") && member.contains("nothing moves"),
            "{member}"
        );
    }

    #[test]
    fn a_plan_says_what_is_given_up_for_good() {
        let member = Member::new("n1", "127.0.0.1:1", None, Status::Valid, id(1)).unwrap();
        let mut state = ClusterState::born(ClusterId([7; 16]), RingSize::try_from(8).unwrap(), id(1), member);
        joined(&mut state, 2);
        committed(&mut state);
        joined(&mut state, 3);
        state.stage_force_replace(id(2), id(3), id(1)).unwrap();
        let status = |n_val| plan_status(&state, &state.plan().unwrap(), n_val);
        let (alone, twice) = (status(1), status(2));
        let said = alone.warnings.join("\n");
        assert!(
            said.contains("n2 will be removed for good") && said.contains("4 partitions are taken"),
            "{said}"
        );
        assert!(said.contains("of 4 of 8 parts of the keys no replica is left (n = 1)"), "{said}");
        assert!(!twice.warnings.join("\n").contains("no replica"), "n1 has a replica of everything");
        let forced = &alone.forced[..];
        assert_eq!((forced.len(), forced[0].from.as_str(), forced[0].to.as_str()), (1, "n2", "n3"));
        assert_eq!((alone.moved, alone.moves.len(), alone.passed_on()), (4, 1, 0));
        let change = alone.changes.iter().find(|change| change.kind == "force-replace").unwrap();
        assert_eq!((change.node.as_str(), change.with.as_deref()), ("n2", Some("n3")));
        state.clear_staging();
        state.stage_replace(id(2), id(3), id(1)).unwrap();
        let peaceful = plan_status(&state, &state.plan().unwrap(), 1);
        assert_eq!((peaceful.moved, peaceful.passed_on(), peaceful.forced.len()), (4, 4, 0));
        assert!(!peaceful.warnings.join("\n").contains("removed for good"), "{:?}", peaceful.warnings);
    }
}
