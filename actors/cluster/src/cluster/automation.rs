//! The task that changes the membership without an operator, and the question of a node with an empty volume whether
//! it may take its former place. `rules` decides.

mod rules;

use crate::cluster::administration::AdministrationRefusal;
use crate::cluster::capacity::Forecast;
use crate::cluster::claimant::change;
use crate::cluster::compatibility;
use crate::cluster::ring_manager::RingManager;
use crate::context::automation::{Automation, Predecessor};
use crate::context::node_core::{Ending, NodeCore};
use crate::context::{condition, metadata};
use bytes::Bytes;
use ringwork_core::cluster::membership::{ChangeRefusal, ClusterState, Status};
use ringwork_core::ids::{Boot, NodeId};
use ringwork_core::internal::automation::{Observation, Step};
use ringwork_core::internal::copies;
use ringwork_core::wire::codec;
use ringwork_net::{Network, Responder, families, revocation};
use ringwork_platform::locks::locked;
use ringwork_platform::post::Postbox;
use rules::{Situation, Wait};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// Enough for three failed readiness probes, and for proxies to hear of them.
const LEAVING_FOR_MIN: Duration = Duration::from_secs(25);
/// The member that is asked about a succession asks all others first.
const SUCCESSION_WITHIN: Duration = Duration::from_secs(5);

/// Runs until the node stops.
pub async fn run(node: Weak<NodeCore>, ring_manager: Postbox<RingManager>) {
    while let Some(node) = node.upgrade().filter(|node| !node.is_stopping()) {
        let Some(automation) = node.automation() else { return };
        if !node.is_outside() {
            let wait = act(&node, automation, &ring_manager).await.err();
            automation.note_wait(wait.or_else(|| automation.excluded_joiner(node.clock.moment())));
        }

        // No message tells the ring manager that the delay of the exit is over.
        if automation.has_begun_to_leave() {
            let _ = change(&ring_manager, |_| Ok(())).await;
        }

        let pause = node.ticker.until_next(INTERVAL);
        drop(node);
        tokio::time::sleep(pause).await;
    }
}

/// Notes when this node begins to leave. Returns whether it must stay although it may hold nothing, because load
/// balancers may not have noticed yet that it is not ready.
pub(crate) fn delays_exit(node: &NodeCore, status: Option<Status>) -> bool {
    let Some(automation) = node.automation() else { return false };
    let mut since = locked(&automation.leaving_since);
    let now = node.clock.moment();
    match status {
        Some(Status::Leaving | Status::Exiting) => {
            node.modules.draining.close_connections(true);
            now < *since.get_or_insert(now) + LEAVING_FOR_MIN
        }
        Some(Status::Valid) => {
            // Its leave may have been called off.
            if since.take().is_some() {
                node.modules.draining.close_connections(false);
            }
            false
        }
        _ => false,
    }
}

/// The observations of this node and of the members that answer and have the automation.
async fn survey(node: &NodeCore, automation: &Automation) -> BTreeMap<NodeId, Observation> {
    let conditions = condition::survey(node).await.into_iter();
    let of_others = conditions.filter_map(|(member, condition)| Some((member, condition.automation?)));

    let mut observations = BTreeMap::from_iter(of_others);
    observations.insert(node.id, automation.observe(node));
    observations
}

/// Takes the next step, if there is one and this node acts for the cluster.
async fn act(
    node: &Arc<NodeCore>,
    automation: &Automation,
    ring_manager: &Postbox<RingManager>,
) -> Result<(), Wait> {
    let me = node.id;
    let state = node.ring.load().state().clone();
    let policy = automation.policy(node);
    let unfit = automation.unfit(node.clock.moment());

    let own = [(me, automation.observe(node))].into();
    if !(Situation { me, state: &state, policy: &policy, observations: &own, unfit: &[] }).is_due() {
        return Ok(());
    }

    let observations = survey(node, automation).await;
    let situation =
        Situation { me, state: &state, policy: &policy, observations: &observations, unfit: &unfit };
    let Some(step) = situation.decide()? else { return Ok(()) };

    let staged = state.with_step_staged(&step, me).map_err(|refusal| refusal.detail)?;
    let next = match step {
        Step::Forget(_) => staged,
        _ => plan_and_commit(node, automation, &step, staged).await?,
    };

    // A plan for a large ring takes seconds, in which a member may have returned.
    let observations = survey(node, automation).await;
    let situation =
        Situation { me, state: &state, policy: &policy, observations: &observations, unfit: &unfit };
    let outdated = "the cluster has changed while a step was planned";
    if situation.decide()?.as_ref() != Some(&step) {
        return Err(outdated.to_owned());
    }

    let stamp = state.stamp();
    let apply = move |current: &mut ClusterState| {
        let refusal = |detail: String| ChangeRefusal { code: "plan-changed".to_owned(), detail };
        if current.stamp() != stamp {
            return Err(refusal(outdated.to_owned()));
        }
        // Unlike an assignment, a merge keeps the reports that have arrived meanwhile.
        current.merge(&next).map(drop).map_err(|error| refusal(error.to_string()))
    };
    change(ring_manager, apply).await.map_err(|refusal| refusal.detail)?;

    automation.note_action(node.clock.wall_ms(), step.describe(&state));
    match step {
        Step::Forget(joiner) => spare_certificate(node, joiner, state.name_of(joiner)).await,
        _ => Ok(()),
    }
}

/// A joining node that was forgotten may only be restarting, and needs its certificate to join again.
async fn spare_certificate(node: &NodeCore, joiner: NodeId, name: String) -> Result<(), Wait> {
    let certificates = node.network().and_then(|network| network.certificates().cloned());
    if certificates
        .is_none_or(|certificates| certificates.are_self_issued() || certificates.current().is_none())
    {
        return Ok(());
    }

    let spared = metadata::change_here(node, move |metadata, at| {
        let spared = revocation::spare_removed(metadata, joiner, &name, at);
        spared.map_err(|refusal| AdministrationRefusal::new("bad-request", refusal.to_string()))
    });
    spared.await.map(drop).map_err(|refusal| refusal.detail)
}

/// The state after the commit of what is staged, if an operator's commit would be accepted, too.
async fn plan_and_commit(
    node: &Arc<NodeCore>,
    automation: &Automation,
    step: &Step,
    staged: ClusterState,
) -> Result<ClusterState, Wait> {
    // A raise may need a removal or more room to end, but never a leave.
    if matches!(step, Step::Leave(_)) && node.record().copies().step != copies::Step::Done {
        return Err("the number of copies is being raised".to_owned());
    }

    let copies = node.quorum.n_val;
    let planner = staged.clone();
    let plan = node.spawner.on_pool_for(move || planner.plan_for(copies)).await;
    let plan = plan.map_err(|_| "the worker pool is full".to_owned())?.map_err(|refusal| refusal.detail)?;

    if let Some(objection) = compatibility::objections(node, &staged, &plan).await.into_iter().next() {
        return Err(objection);
    }
    if let Err(refusal) = Forecast::of(node, &staged, &plan).await.check() {
        let reason = format!("it has not {}, because {refusal}", step.describe(&staged));
        automation.note_unfit(step.clone(), reason.clone(), node.clock.moment());
        return Err(reason);
    }
    staged.committed_with(&plan, node.id).map_err(|refusal| refusal.detail)
}

/// Why a node with an empty volume may not go on as the member that has its name.
#[derive(Serialize, Deserialize)]
enum NoSuccession {
    MemberIsRunning,
    NotYet(Wait),
}

impl From<Wait> for NoSuccession {
    fn from(reason: Wait) -> Self {
        Self::NotYet(reason)
    }
}

/// Answers a node with an empty volume, whose name belongs to a member.
pub async fn serve_succession(node: Arc<NodeCore>, body: &[u8], respond: Responder) {
    let Ok(name) = codec::decode::<String>(body) else { return };
    let answer = predecessor_named(&node, &name).await;
    let _ = respond.reply(families::VERSION, |out| codec::encode_into(&answer, out));
}

async fn predecessor_named(node: &NodeCore, name: &str) -> Result<Predecessor, NoSuccession> {
    let automation = node.automation().ok_or_else(|| format!("{} lacks cluster.automatic", node.name))?;
    let state = node.ring.load().state().clone();
    let member = state.find_member(name).map_err(|refusal| refusal.detail)?;

    let policy = automation.policy(node);
    let observations = survey(node, automation).await;
    if observations.contains_key(&member) {
        return Err(NoSuccession::MemberIsRunning);
    }
    Situation { me: node.id, state: &state, policy: &policy, observations: &observations, unfit: &[] }
        .check_succession(member)?;

    let action = format!("let a node with an empty volume go on as {name}");
    automation.note_action(node.clock.wall_ms(), action);
    let boot = state.reports().get(&member).map_or(Boot(0), |report| report.boot);
    Ok(Predecessor { node: member, boot })
}

/// Asks a member whether this node may go on as the member that has its name. If so, the node ends, to start again
/// with that identity.
pub(crate) async fn ask_for_succession(
    node: &NodeCore,
    automation: &Automation,
    network: &Network,
    address: &str,
) -> Result<(), Wait> {
    let name = &node.name;
    let ask = async {
        // Two nodes were given one name. This one must not take the other's place when that restarts.
        if automation.has_namesake.load(Ordering::Relaxed) {
            return Err(NoSuccession::MemberIsRunning);
        }

        let body = Bytes::from(codec::encode(name).map_err(|error| error.to_string())?);
        let call =
            network.call_address(address, families::SUCCESSION, families::VERSION, SUCCESSION_WITHIN, body);
        let (_, answer) = call.await.map_err(|error| error.to_string())?;
        codec::decode::<Result<Predecessor, NoSuccession>>(&answer.body).map_err(|error| error.to_string())?
    };

    let predecessor = ask.await.map_err(|refusal| match refusal {
        NoSuccession::MemberIsRunning => {
            automation.has_namesake.store(true, Ordering::Relaxed);
            format!(
                "a member named {name} was running when this node asked to join. Give this node another name; \
                 or, if it is to replace that member, stop the member and restart this node"
            )
        }
        NoSuccession::NotYet(why) => format!(
            "this node has an empty volume, and waits to take the place of the member {name}: {why}. If that \
             member's volume exists, mount it; otherwise see docs/automation.md"
        ),
    })?;

    let _ = automation.predecessor.set(predecessor);
    node.end(Ending::Departed(format!(
        "this node has an empty volume; it starts again as the member {name}, and fetches that member's data"
    )));
    Ok(())
}
