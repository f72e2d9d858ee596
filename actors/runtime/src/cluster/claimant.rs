//! Requests by operators that only the claimant may carry out. Any node can be asked: it forwards the request with its
//! own state to the claimant. The claimant merges that state, carries out the request, and replies with its state, so
//! that the node that was asked sees the result. This module decides nothing about plans (core does).

use crate::cluster::administration::{
    AdministrationRefusal, PlanStatus, PlannedMove, PlannedShare, StagedChange,
};
use crate::cluster::ring_manager::{Change, Changed, RingManager, RingMessage};
use crate::context::node_core::NodeCore;
use crate::net::families;
use crate::net::{CallError, Channel, Responder};
use crate::platform::post::Postbox;
use ringwork_core::cluster::membership::{
    ChangeDetail, ChangeKind, ChangeRefusal, ClusterState, Plan, Status,
};
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::limits::TARGET_N;
use ringwork_core::wire::codec;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Time limit for the claimant. Planning a large ring takes seconds.
const CLAIMANT_WITHIN: Duration = Duration::from_secs(20);
/// Time limit for a change to be stored on disk.
const CHANGE_WITHIN: Duration = Duration::from_secs(15);
/// How long a plan waits until joining nodes are seen as up. They may have asked another member a moment ago.
const JOINER_HEARD_WITHIN: Duration = Duration::from_secs(3);
const JOINER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How many times a plan is computed again because the state has changed meanwhile.
const PLAN_ATTEMPTS_MAX: usize = 5;

/// A request to the claimant.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Stage that a member leaves.
    Leave(NodeId),
    /// Stage a member's location.
    Location(NodeId, Option<String>),
    /// Stage a rebalance.
    Rebalance,
    /// Stage that the second member replaces the first one, which passes on all its partitions.
    Replace(NodeId, NodeId),
    /// Stage that the second member replaces the first one, which is lost.
    ForceReplace(NodeId, NodeId),
    /// Stage that a lost member is removed.
    ForceRemove(NodeId),
    /// Compute the effect of a commit, and record that it was shown.
    Plan,
    /// Compute it again, if it is still the plan that was shown.
    ShownPlan,
    /// Carry out the plan.
    Commit,
    /// Discard the staged changes.
    Clear,
}

/// The result of a request, with a plan for the requests that compute one.
pub(crate) type Outcome = Result<Option<PlanStatus>, AdministrationRefusal>;

#[derive(Serialize, Deserialize)]
struct ClaimantRequest {
    state: ClusterState,
    command: Command,
}

#[derive(Serialize, Deserialize)]
struct ClaimantReply {
    state: ClusterState,
    outcome: Outcome,
}

fn refusal(error: ChangeRefusal) -> AdministrationRefusal {
    AdministrationRefusal { code: error.code, detail: error.detail }
}

/// Refuses a request that is only allowed for a node that is down. `instead` tells the operator what to do if it is up.
pub(crate) fn refuse_if_up(
    node: &NodeCore,
    other: NodeId,
    instead: &str,
) -> Result<(), AdministrationRefusal> {
    let view = node.ring.load();
    if other != node.id && view.availability(other) == Availability::Down {
        return Ok(());
    }
    let name = view.name(other);
    let me = &node.name;
    let detail = format!("{name} is not down as node {me} sees it: stop it first, or {instead}");
    Err(AdministrationRefusal::new("node-is-up", detail))
}

/// Changes the state of this node and waits until the change is durable.
pub(crate) async fn change(
    ring_manager: &Postbox<RingManager>,
    change: impl FnOnce(&mut ClusterState) -> Result<(), ChangeRefusal> + Send + 'static,
) -> Changed {
    let (done, changed) = oneshot::channel();
    let change: Change = Box::new(change);
    if ring_manager.post(RingMessage::Change(change, done)).is_err() {
        return Err(AdministrationRefusal::new(
            "overloaded",
            "the ring manager has as much waiting as it may",
        ));
    }
    let gone = || AdministrationRefusal::new("stopping", "the node is shutting down");
    let late = || {
        let detail = "the change is not on disk yet: it may be done; see 'ringwork cluster status'";
        AdministrationRefusal::new("deadline", detail)
    };
    match tokio::time::timeout(CHANGE_WITHIN, changed).await {
        Ok(changed) => changed.unwrap_or_else(|_| Err(gone())),
        Err(_) => Err(late()),
    }
}

/// Carries out a request at the claimant, whichever node that is.
pub(crate) async fn administer(
    node: &Arc<NodeCore>,
    ring_manager: &Postbox<RingManager>,
    command: Command,
) -> Outcome {
    let state = node.ring.load().state().clone();
    let Some(claimant) = state.claimant() else {
        return Err(AdministrationRefusal::new(
            "claimant-unreachable",
            "no member is valid and not marked down, so none can act for the cluster: start one that was marked down",
        ));
    };

    if claimant == node.id {
        return carry_out(node, ring_manager, command).await;
    }

    let name = state.name_of(claimant);
    let unreachable = |why: String| {
        AdministrationRefusal::new(
            "claimant-unreachable",
            format!(
                "only the claimant {name} may do this, and it cannot be reached ({why}). Start it, or mark it as \
                 down with 'ringwork cluster down {name}' so that another member acts for the cluster"
            ),
        )
    };
    let Some(network) = node.network() else {
        return Err(unreachable("this node has no cluster address".to_owned()));
    };

    let asked = ClaimantRequest { state: ClusterState::clone(&state), command };
    let encode = |out: &mut Vec<u8>| codec::encode_into(&asked, out);
    let (channel, family) = (Channel::Control, families::ADMINISTRATION);
    let answer = network.call(claimant, channel, family, families::VERSION, CLAIMANT_WITHIN, encode).await;
    let body = match answer {
        Ok(incoming) => incoming.body,
        Err(CallError::Link(_)) => {
            return Err(AdministrationRefusal::new(
                "deadline",
                format!(
                    "the claimant {name} was asked and has not answered: it may have been done. See 'ringwork \
                     cluster status'"
                ),
            ));
        }
        Err(error) => return Err(unreachable(error.to_string())),
    };
    let response: ClaimantReply = codec::decode(&body).map_err(|error| unreachable(error.to_string()))?;

    // Merge the claimant's state, so that the result of the request is visible at this node.
    let theirs = response.state;
    let _ = change(ring_manager, move |ours| {
        ours.merge(&theirs)
            .map(drop)
            .map_err(|error| ChangeRefusal { code: "other-cluster".to_owned(), detail: error.to_string() })
    })
    .await;
    response.outcome
}

/// Refuses a request that this node cannot read.
pub(crate) fn refuse(node: &NodeCore, respond: Responder, code: &str, why: String) {
    let state = ClusterState::clone(node.ring.load().state());
    let response = ClaimantReply { state, outcome: Err(AdministrationRefusal::new(code, why)) };
    let _ = respond.reply(families::VERSION, |out| codec::encode_into(&response, out));
}

/// Serves a request that another node has forwarded.
pub(crate) async fn serve(
    node: Arc<NodeCore>,
    ring_manager: Postbox<RingManager>,
    body: &[u8],
    respond: Responder,
) {
    let outcome = match codec::decode::<ClaimantRequest>(body) {
        Err(error) => {
            Err(AdministrationRefusal::new("unreadable", format!("the request cannot be read: {error}")))
        }
        Ok(ClaimantRequest { state, command }) => {
            // If the mailbox is full, the claimant acts on the state that it has. The reply shows that.
            let _ = ring_manager.post(RingMessage::MergeState(Box::new(state)));
            // This change is processed after the merge, so it returns the merged state.
            match change(&ring_manager, |_| Ok(())).await {
                Ok(state) if state.claimant() == Some(node.id) => {
                    carry_out(&node, &ring_manager, command).await
                }
                Ok(state) => Err(AdministrationRefusal::new(
                    "claimant-unreachable",
                    format!(
                        "the claimant is {} now; ask again",
                        state
                            .claimant()
                            .map_or_else(|| "nobody".to_owned(), |claimant| state.name_of(claimant))
                    ),
                )),
                Err(refused) => Err(refused),
            }
        }
    };

    let state = ClusterState::clone(node.ring.load().state());
    let response = ClaimantReply { state, outcome };
    let _ = respond.reply(families::VERSION, |out| codec::encode_into(&response, out));
}

async fn carry_out(node: &Arc<NodeCore>, ring_manager: &Postbox<RingManager>, command: Command) -> Outcome {
    let me = node.id;
    let staged = match command {
        Command::Leave(member) => change(ring_manager, move |state| state.stage_leave(member, me)).await,
        Command::Location(member, location) => {
            change(ring_manager, move |state| state.stage_location(member, location, me)).await
        }
        Command::Rebalance => {
            change(ring_manager, move |state| {
                state.stage_rebalance(me);
                Ok(())
            })
            .await
        }
        Command::Replace(old, new) => {
            change(ring_manager, move |state| state.stage_replace(old, new, me)).await
        }
        Command::ForceReplace(old, new) => {
            let (name, other) = (node.name_of(old), node.name_of(new));
            let instead =
                format!("let it pass on what it has with 'ringwork cluster replace {name} {other}'");
            refuse_if_up(node, old, &instead)?;
            change(ring_manager, move |state| state.stage_force_replace(old, new, me)).await
        }
        Command::ForceRemove(member) => {
            let name = node.name_of(member);
            let instead = format!("let it pass on what it has with 'ringwork cluster leave {name}'");
            refuse_if_up(node, member, &instead)?;
            change(ring_manager, move |state| state.stage_force_remove(member, me)).await
        }
        Command::Clear => {
            change(ring_manager, |state| {
                state.clear_staging();
                Ok(())
            })
            .await
        }
        Command::Plan | Command::ShownPlan | Command::Commit => {
            return run_plan_command(node, ring_manager, &command).await;
        }
    };

    staged.map(|_| None)
}

/// Computes the plan on the pool, and carries out the request with it unless the state has changed meanwhile.
async fn run_plan_command(
    node: &Arc<NodeCore>,
    ring_manager: &Postbox<RingManager>,
    command: &Command,
) -> Outcome {
    let me = node.id;
    for _ in 0..PLAN_ATTEMPTS_MAX {
        let state = change(ring_manager, |_| Ok(())).await?;
        let planner = state.clone();
        let stamp = state.stamp();

        // A member may have come back since its forced removal was staged, with the data that it would lose.
        for (lost, kind) in state.staging().changes.keys().filter(|(_, kind)| kind.is_forced()) {
            let staged = format!(
                "forget with 'ringwork cluster clear' that '{} {}' is staged",
                kind.word(),
                state.name_of(*lost)
            );
            refuse_if_up(node, *lost, &staged)?;
        }

        let plan = node
            .spawner
            .on_pool_for(move || planner.plan())
            .await
            .map_err(|_| AdministrationRefusal::new("overloaded", "the worker pool is full; try again"))?
            .map_err(refusal)?;
        if *command != Command::ShownPlan {
            wait_for_joiners(node, &state, &plan).await;
        }

        let view = node.ring.load_full();
        let is_down = |member| view.availability(member) == Availability::Down;
        let mut status = plan_status(&state, &plan, node.quorum.n_val);
        status.warnings.extend(down_target_warnings(&state, &plan, &is_down));
        status.warnings.extend(down_source_warnings(&state, &plan, &is_down));
        if *command == Command::ShownPlan {
            return match state.staging().shown() {
                Some(shown) if shown == plan.digest => Ok(Some(status)),
                _ => Err(AdministrationRefusal::new(
                    "no-plan",
                    "no plan was shown for what is staged now: run 'ringwork cluster plan'",
                )),
            };
        }

        let commits = *command == Command::Commit;
        let absent = admitted(&state, &plan).find(|joiner| is_down(*joiner));
        if let Some(joiner) = absent.filter(|_| commits) {
            let name = state.name_of(joiner);
            let me = &node.name;
            let detail = format!(
                "{name} is to join and is down as node {me} sees it. Nothing was done: start it and commit again, or \
                 leave it out with 'ringwork cluster leave {name}' and plan again"
            );
            return Err(AdministrationRefusal::new("joiner-is-down", detail));
        }

        // The plan applies only to the state that it was computed from. If that has changed, plan again.
        let (sender, receiver) = oneshot::channel();
        let changed = change(ring_manager, move |state| {
            let same = state.stamp() == stamp;
            let _ = sender.send(same);
            match (same, commits) {
                (false, _) => Ok(()),
                (true, true) => state.commit(&plan, me),
                (true, false) => {
                    state.show_plan(&plan, me);
                    Ok(())
                }
            }
        })
        .await;
        let same = receiver.await.unwrap_or(false);
        changed?;
        if same {
            return Ok(Some(status));
        }
    }

    Err(AdministrationRefusal::new(
        "plan-changed",
        "the cluster changes faster than a plan is made; try again",
    ))
}

/// Nodes that this plan admits as members.
fn admitted<'a>(state: &'a ClusterState, plan: &'a Plan) -> impl Iterator<Item = NodeId> + 'a {
    let joins = |(node, status): &(&NodeId, &Status)| {
        **status == Status::Valid && state.status(**node) == Some(Status::Joining)
    };
    plan.statuses.iter().filter(joins).map(|(node, _)| *node)
}

async fn wait_for_joiners(node: &NodeCore, state: &ClusterState, plan: &Plan) {
    let heard = async {
        while !admitted(state, plan).all(|joiner| node.ring.load().availability(joiner) == Availability::Up) {
            tokio::time::sleep(JOINER_POLL_INTERVAL).await;
        }
    };
    // Joining nodes that are not up by then cause a warning and are not admitted.
    let _ = tokio::time::timeout(JOINER_HEARD_WITHIN, heard).await;
}

/// Warnings about partitions that a plan gives to members that are down.
fn down_target_warnings(state: &ClusterState, plan: &Plan, is_down: &dyn Fn(NodeId) -> bool) -> Vec<String> {
    let mut given: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (_, _, to) in plan.moves.iter().filter(|(_, _, to)| is_down(*to)) {
        *given.entry(*to).or_default() += 1;
    }
    let joining: Vec<NodeId> = admitted(state, plan).collect();
    let warning = |(node, count): (NodeId, usize)| {
        let name = state.name_of(node);
        let partitions = if count == 1 { "partition" } else { "partitions" };
        let until = if joining.contains(&node) {
            format!("a commit is refused until it is back, or left out with 'ringwork cluster leave {name}'")
        } else {
            "nothing moves there until it is back".to_owned()
        };
        format!("{name} is down and is to get {count} {partitions}: {until}")
    };
    given.into_iter().map(warning).collect()
}

/// Warnings about members that are down and have to hand partitions over.
fn down_source_warnings(state: &ClusterState, plan: &Plan, is_down: &dyn Fn(NodeId) -> bool) -> Vec<String> {
    let forced: BTreeSet<_> = plan.forced.iter().map(|forced| forced.partition).collect();
    let moves = plan.moves.iter().filter(|(partition, ..)| !forced.contains(partition));
    let sources: BTreeSet<NodeId> = moves
        .filter_map(|(partition, _, to)| state.holder(*partition).filter(|holder| holder != to))
        .collect();

    let warning = |node| {
        let name = state.name_of(node);
        format!(
            "{name} is down, and cannot hand over its data until it is back. If it is lost, run 'ringwork cluster \
             clear' and 'ringwork cluster force-remove {name}'"
        )
    };
    sources.into_iter().filter(|node| is_down(*node)).map(warning).collect()
}

/// Computes a new placement for all partitions, because the target names removed members; see
/// [`ClusterState::wishes_to_removed`]. After an error nothing was changed.
pub(crate) async fn place_anew(
    node: &Arc<NodeCore>,
    ring_manager: &Postbox<RingManager>,
) -> Result<(), AdministrationRefusal> {
    let me = node.id;
    let state = change(ring_manager, |_| Ok(())).await?.with_only_a_rebalance_staged(me);
    let plan = node
        .spawner
        .on_pool_for(move || state.plan())
        .await
        .map_err(|_| AdministrationRefusal::new("overloaded", "the worker pool is full"))?
        .map_err(refusal)?;

    let commit = move |state: &mut ClusterState| {
        if !state.wishes_to_removed(me) {
            return Err(ChangeRefusal {
                code: "plan-changed".to_owned(),
                detail: "the cluster has changed while it was planned".to_owned(),
            });
        }
        let mut anew = state.with_only_a_rebalance_staged(me);
        anew.show_plan(&plan, me);
        anew.commit(&plan, me)?;
        *state = anew;
        Ok(())
    };
    change(ring_manager, commit).await.map(drop)
}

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

fn plan_status(state: &ClusterState, plan: &Plan, n_val: usize) -> PlanStatus {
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
    let (before, after) = (state.target().owners(), &plan.claim.owners);
    if n_val == TARGET_N
        && BTreeSet::from_iter(before).len() < n_val
        && plan.claim.violations.nodes_of(n_val) > 0
    {
        let advice =
            "two of four copies will share a node; 'ringwork cluster rebalance' afterwards spreads them";
        return (BTreeSet::from_iter(after).len() == n_val).then(|| advice.to_owned());
    }

    // A node may get a partition before it has handed over a neighbour.
    let is_at_risk = |first: &usize| {
        let replicas = || (*first..first + n_val).map(|at| at % before.len());
        let is_apart =
            |owners: &[NodeId]| BTreeSet::from_iter(replicas().map(|at| owners[at])).len() == n_val;
        let can_meet =
            replicas().any(|one| replicas().any(|other| one != other && after[one] == before[other]));
        can_meet && is_apart(before) && is_apart(after)
    };
    let count = (0..before.len()).filter(is_at_risk).count();
    (count > 0).then(|| {
        format!(
            "while data moves, two copies of a key can share a node in {count} of {} partitions",
            before.len()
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
        if matches!(status, Status::Down(_)) {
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
            assert!(crowding(&state, &plan, 4).unwrap().contains("rebalance"));

            committed(&mut state);
            let plan = state.with_only_a_rebalance_staged(id(1)).plan().unwrap();
            assert_eq!(plan.claim.violations.nodes_of(4), 0);
            assert!(crowding(&state, &plan, 3).unwrap().contains("while data moves"));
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
