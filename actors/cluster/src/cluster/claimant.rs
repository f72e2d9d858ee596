//! Requests by operators that only the claimant may carry out. Any node can be asked: it forwards the request with its
//! own state to the claimant. The claimant merges that state, carries out the request, and replies with its state, so
//! that the node that was asked sees the result. This module decides nothing about plans (core does).

use crate::cluster::administration::{AdministrationRefusal, PlanStatus, PlannedDisk};
use crate::cluster::capacity::Forecast;
use crate::cluster::compatibility::{self, INCOMPATIBLE};
use crate::cluster::plan_status::{admitted, down_source_warnings, down_target_warnings, plan_status};
use crate::cluster::ring_manager::{Change, Changed, RingManager, RingMessage};
use crate::context::node_core::NodeCore;
use ringwork_core::cluster::membership::{ChangeRefusal, ClusterState, Plan, Status};
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::NodeId;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::wire::codec;
use ringwork_net::families;
use ringwork_net::{CallError, Channel, Responder};
use ringwork_platform::post::Postbox;
use serde::{Deserialize, Serialize};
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
    /// Call off the committed changes that are not complete.
    Cancel,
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
        let detail = format!("the change is not on disk yet: it may be done; see '{PROGRAM} cluster status'");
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
                 down with '{PROGRAM} cluster down {name}' so that another member acts for the cluster"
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
                    "the claimant {name} was asked and has not answered: it may have been done. See '{PROGRAM} \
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

/// Has the claimant make a plan, and works out the disks here. The claimant's answer has no place for them, because
/// earlier releases read it too.
pub(crate) async fn plan_with_disks(
    node: &Arc<NodeCore>,
    ring_manager: &Postbox<RingManager>,
) -> (Outcome, Vec<PlannedDisk>) {
    let outcome = administer(node, ring_manager, Command::Plan).await;
    let state = node.ring.load().state().clone();
    let (planner, copies) = (state.clone(), node.quorum.n_val);
    if outcome.is_err() {
        return (outcome, Vec::new());
    }

    // Plans are deterministic, so this is the same one unless the state has changed.
    match node.spawner.on_pool_for(move || planner.plan_for(copies)).await {
        Ok(Ok(plan)) if state.staging().shown() == Some(plan.digest) => {
            (outcome, Forecast::of(node, &state, &plan).await.disks())
        }
        _ => (outcome, Vec::new()),
    }
}

/// Refuses a request that this node cannot read.
pub fn refuse(node: &NodeCore, respond: Responder, code: &str, why: String) {
    let state = ClusterState::clone(node.ring.load().state());
    let response = ClaimantReply { state, outcome: Err(AdministrationRefusal::new(code, why)) };
    let _ = respond.reply(families::VERSION, |out| codec::encode_into(&response, out));
}

/// Serves a request that another node has forwarded.
pub async fn serve(node: Arc<NodeCore>, ring_manager: Postbox<RingManager>, body: &[u8], respond: Responder) {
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
                format!("let it pass on what it has with '{PROGRAM} cluster replace {name} {other}'");
            refuse_if_up(node, old, &instead)?;
            change(ring_manager, move |state| state.stage_force_replace(old, new, me)).await
        }
        Command::ForceRemove(member) => {
            let name = node.name_of(member);
            let instead = format!("let it pass on what it has with '{PROGRAM} cluster leave {name}'");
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
        Command::Cancel => {
            refuse_if_excluded(node)?;
            change(ring_manager, move |state| state.call_off(me)).await
        }
        Command::Plan | Command::ShownPlan | Command::Commit => {
            return run_plan_command(node, ring_manager, &command).await;
        }
    };

    staged.map(|_| None)
}

/// The automation would let the same members leave again at once.
fn refuse_if_excluded(node: &NodeCore) -> Result<(), AdministrationRefusal> {
    let leavers = Vec::from_iter(node.ring.load().state().leavers().into_iter().map(|it| node.name_of(it)));
    let is_excluded =
        |name: &Arc<str>| node.automation().is_some_and(|automation| automation.is_excluded(name));
    if leavers.is_empty() || !leavers.iter().all(is_excluded) {
        return Ok(());
    }
    let names = leavers.join(", ");
    let detail = format!(
        "cluster.excluded names {names}: call that off with '{PROGRAM} cluster keep' and all members"
    );
    Err(AdministrationRefusal::new("still-excluded", detail))
}

/// Computes the plan on the pool, and carries out the request with it unless the state has changed meanwhile.
async fn run_plan_command(
    node: &Arc<NodeCore>,
    ring_manager: &Postbox<RingManager>,
    command: &Command,
) -> Outcome {
    let me = node.id;
    // The setting is never below the number of copies, and above it only before a raise.
    let copies = node.quorum.n_val;
    for _ in 0..PLAN_ATTEMPTS_MAX {
        let state = change(ring_manager, |_| Ok(())).await?;
        let planner = state.clone();
        let stamp = state.stamp();

        // A member may have come back since its forced removal was staged, with the data that it would lose.
        for (lost, kind) in state.staging().changes.keys().filter(|(_, kind)| kind.is_forced()) {
            let staged = format!(
                "forget with '{PROGRAM} cluster clear' that '{} {}' is staged",
                kind.word(),
                state.name_of(*lost)
            );
            refuse_if_up(node, *lost, &staged)?;
        }

        let plan = node
            .spawner
            .on_pool_for(move || planner.plan_for(copies))
            .await
            .map_err(|_| AdministrationRefusal::new("overloaded", "the worker pool is full; try again"))?
            .map_err(refusal)?;
        if *command != Command::ShownPlan {
            wait_for_joiners(node, &state, &plan).await;
        }

        let view = node.ring.load_full();
        let is_down = |member| view.availability(member) == Availability::Down;
        let mut status = plan_status(&state, &plan, node.copies());
        status.warnings.extend(down_target_warnings(&state, &plan, &is_down));
        status.warnings.extend(down_source_warnings(&state, &plan, &is_down));
        if let Some(hooks) = node.entity_hooks() {
            let lost =
                Vec::from_iter(status.forced.iter().filter_map(|taken| state.find_member(&taken.from).ok()));
            status.warnings.extend(hooks.replicas.warning_of_loss(&state, &lost));
        }
        let objections = compatibility::objections(node, &state, &plan).await;
        if let Some(objection) = objections.first().filter(|_| *command == Command::Commit) {
            return Err(AdministrationRefusal::new(INCOMPATIBLE, format!("{objection}. Nothing was done")));
        }
        status
            .warnings
            .extend(objections.iter().map(|objection| format!("a commit is refused: {objection}")));
        match Forecast::of(node, &state, &plan).await.check() {
            Err(refusal) if *command == Command::Commit => return Err(refusal),
            fits => {
                status.warnings.extend(fits.err().map(|refusal| format!("a commit is refused: {refusal}")))
            }
        }
        status.warnings.extend(compatibility::warnings(node, &state, &plan));
        status.warnings.extend(compatibility::warning_of_last_copies(node, &plan).await);

        if *command == Command::ShownPlan {
            return match state.staging().shown() {
                Some(shown) if shown == plan.digest => Ok(Some(status)),
                _ => Err(AdministrationRefusal::new(
                    "no-plan",
                    format!("no plan was shown for what is staged now: run '{PROGRAM} cluster plan'"),
                )),
            };
        }

        let commits = *command == Command::Commit;
        let absent = admitted(&state, &plan).find(|joiner| is_down(*joiner));
        if let Some(joiner) = absent.filter(|_| commits) {
            let name = state.name_of(joiner);
            let me = &node.name;
            let fault = node.network().and_then(|network| network.route_fault(joiner));
            let remedy = fault.map_or("start it".to_owned(), |fault| format!("{}; correct that", fault.why));
            let detail = format!(
                "{name} is to join and is down as node {me} sees it. Nothing was done: {remedy} and commit again, or \
                 leave it out with '{PROGRAM} cluster leave {name}' and plan again"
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

async fn wait_for_joiners(node: &NodeCore, state: &ClusterState, plan: &Plan) {
    let heard = async {
        while !admitted(state, plan).all(|joiner| node.ring.load().availability(joiner) == Availability::Up) {
            tokio::time::sleep(JOINER_POLL_INTERVAL).await;
        }
    };
    // Joining nodes that are not up by then cause a warning and are not admitted.
    let _ = tokio::time::timeout(JOINER_HEARD_WITHIN, heard).await;
}

/// Computes a new placement for all partitions, because the target names removed members; see
/// [`ClusterState::wishes_to_removed`]. After an error nothing was changed.
pub(crate) async fn place_anew(
    node: &Arc<NodeCore>,
    ring_manager: &Postbox<RingManager>,
) -> Result<(), AdministrationRefusal> {
    let me = node.id;
    let state = change(ring_manager, |_| Ok(())).await?.with_only_a_rebalance_staged(me);
    let copies = node.quorum.n_val;
    let planner = state.clone();
    let plan = node
        .spawner
        .on_pool_for(move || planner.plan_for(copies))
        .await
        .map_err(|_| AdministrationRefusal::new("overloaded", "the worker pool is full"))?
        .map_err(refusal)?;

    // A leave can wait for room. Partitions whose target is removed cannot, because they would never have a holder.
    if state.target().owners().iter().all(|owner| state.status(*owner).is_some_and(Status::can_own)) {
        Forecast::of(node, &state, &plan).await.check()?;
    }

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
