//! Whether a node fits a cluster. A node compares itself with the cluster's record before it asks to join. The claimant
//! compares again before a commit, because the node may have been restarted since, or be of an earlier release.

use crate::cluster::administration::AdministrationRefusal;
use crate::cluster::plan_status::admitted;
use crate::context::cluster_record::{Program, Record};
use crate::context::node_core::NodeCore;
use crate::context::reachability;
use crate::context::{condition, losses, metadata};
use bytes::Bytes;
use ringwork_core::cluster::membership::{ClusterState, Plan, Status};
use ringwork_core::ids::NodeId;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::copies::Step;
use ringwork_core::internal::losses::Missing;
use ringwork_core::wire::codec;
use ringwork_net::{CallError, LinkError, Network, Responder, families};
use std::collections::BTreeMap;
use std::time::Duration;

/// The code of all these refusals.
pub(crate) const INCOMPATIBLE: &str = "incompatible-node";
/// Stored entities come to depend on features with this prefix, except those that only count versions.
const ENTITY_FEATURE: &str = "entity-";
const VERSIONS_FEATURE: &str = "entity-versions-";

/// Tells a node that wants to join what it has to fit.
pub fn serve_record(node: &NodeCore, respond: Responder) {
    let mut record =
        if node.is_outside() { Record::default() } else { Record::clone(&node.record().current()) };
    // A cluster that was created a moment ago has no record yet.
    if record.copies.is_none() && !node.is_outside() && node.ring.load().state().target().key().epoch == 0 {
        record.copies = Some(*node.record().copies());
        record.program = node.record().own.program.clone();
    }

    if let Ok(json) = serde_json::to_string(&record) {
        let _ = respond.reply(families::VERSION, |out| codec::encode_into(&json, out));
    }
}

/// The record of a seed's cluster. That of an earlier release is empty.
pub(crate) async fn record_of(network: &Network, seed: &str, within: Duration) -> Result<Record, CallError> {
    match network.call_address(seed, families::RECORD, families::VERSION, within, Bytes::new()).await {
        Ok((_, answer)) => {
            let json = codec::decode::<String>(&answer.body).ok();
            json.and_then(|json| serde_json::from_str(&json).ok()).ok_or(CallError::Link(LinkError::Lost))
        }
        Err(CallError::Link(LinkError::Dropped)) => Ok(Record::default()),
        Err(error) => Err(error),
    }
}

fn objection(record: &Record, copies: usize, program: &Program) -> Option<String> {
    let of_program = |lack| {
        format!(
            "its program lacks {lack}, which the cluster runs: start the same program as on the members, with the same \
             modules enabled. If they no longer run that, it counts until all of them have answered: start or \
             force-remove those that are down"
        )
    };
    record.objection_to(copies).or_else(|| program.lack_of(&record.program).map(of_program))
}

/// Refuses to join a cluster that this node does not fit.
pub(crate) fn check_own_setup(node: &NodeCore, record: &Record) -> Result<(), AdministrationRefusal> {
    let own = &node.record().own;
    let refusal = |why| AdministrationRefusal::new(INCOMPATIBLE, format!("this node does not fit: {why}"));
    objection(record, own.copies, &own.program).map(refusal).map_or(Ok(()), Err)
}

/// Why a node of an earlier release cannot become a member.
fn objection_to_release(node: &NodeCore, record: &Record, joiner: NodeId) -> Option<String> {
    let features = node.metadata.current().said(joiner)?.features;
    let has_groups = node.entity_hooks().is_some_and(|hooks| hooks.replicas.exist());
    let is_needed =
        |feature: &String| feature.starts_with(ENTITY_FEATURE) && !feature.starts_with(VERSIONS_FEATURE);

    let need = match () {
        () if has_groups && node.metadata.active().difference(&features).any(is_needed) => {
            "the entities need"
        }
        () if !condition::is_of_earlier_release(node, joiner) => return None,
        () if !record.lost.is_empty() => "a cluster with lost data needs",
        () if node.record().copies().step != Step::Done => "a raise of the number of copies needs",
        () => return None,
    };
    Some(format!("its program lacks features that {need}: upgrade it to the release of the members"))
}

/// Why a plan must not be committed.
pub(crate) async fn objections(node: &NodeCore, state: &ClusterState, plan: &Plan) -> Vec<String> {
    if admitted(state, plan).any(|joiner| node.metadata.current().said(joiner).is_none()) {
        metadata::catch_up(node).await;
    }
    let conditions = condition::survey(node).await;
    let mut record = Record::clone(&node.record().current());
    // Until the first record is stored, the members' own programs count.
    if record.copies.is_none() && conditions.len() == state.members().count() {
        let members = conditions.iter().filter(|(member, _)| state.status(**member) != Some(Status::Joining));
        record.program = record.program.updated(&Vec::from_iter(members.map(|(_, it)| &it.program)));
    }

    let mut objections = Vec::new();
    for joiner in admitted(state, plan) {
        let of_setup =
            conditions.get(&joiner).and_then(|it| objection(&record, it.configured_copies, &it.program));
        let mut troubles = conditions.get(&joiner).into_iter().flat_map(|it| it.troubles.iter().flatten());
        let of_modules = troubles.find(|it| it.is_failing_module()).map(|it| it.text.clone());
        let name = state.name_of(joiner);
        objections.extend(
            of_setup.or(of_modules).or_else(|| objection_to_release(node, &record, joiner)).map(|why| {
                format!("{name} cannot join: {why}. '{PROGRAM} cluster leave {name}' leaves it out")
            }),
        );
    }

    // Such a node can be up, through the connections that it has opened, but no partition would reach it.
    let broken = reachability::to_joiners(node, admitted(state, plan).collect()).await;
    let first_to_each = BTreeMap::from_iter(broken.iter().rev().map(|route| (route.to, &route.text)));
    objections.extend(first_to_each.into_iter().map(|(joiner, why)| {
        let name = state.name_of(joiner);
        format!(
            "{name} cannot join: {why}. Check its cluster.advertise and the network; '{PROGRAM} cluster leave {name}' \
             leaves it out"
        )
    }));

    // Only the data of running modules moves with a partition.
    let hands_over =
        |member| plan.moves.iter().any(|(partition, ..)| state.holder(*partition) == Some(member));
    for (member, condition) in conditions.iter().filter(|(member, _)| hands_over(**member)) {
        objections.extend(
            condition.dormant_modules.iter().map(|module| dormant_text(&state.name_of(*member), module)),
        );
    }
    objections
}

/// Warns of joining nodes that cannot be compared with the record.
pub(crate) fn warnings(node: &NodeCore, state: &ClusterState, plan: &Plan) -> Vec<String> {
    let warning = |joiner| {
        format!(
            "{} has an earlier release: make sure that it runs the same program, with quorum.n_val = {}",
            state.name_of(joiner),
            node.copies()
        )
    };
    admitted(state, plan)
        .filter(|joiner| condition::is_of_earlier_release(node, *joiner))
        .map(warning)
        .collect()
}

/// Warns if a forced change removes the last replicas that have not lost their data.
pub(crate) async fn warning_of_last_copies(node: &NodeCore, plan: &Plan) -> Option<String> {
    plan.forced.first()?;
    let mut missing =
        BTreeMap::from_iter(condition::survey(node).await.into_values().flat_map(|it| it.missing));
    missing.extend(plan.forced.iter().map(|forced| (forced.partition, Missing::Everything)));

    let modules =
        losses::lost_with(node, &missing).into_keys().reduce(|all, next| format!("{all}, {next}"))?;
    Some(format!(
        "no whole replica is left of some data of {modules}: it is lost unless the removed nodes come back first"
    ))
}

/// Says what to do about the data of a module that a node does not run.
pub fn dormant_text(name: &str, module: &str) -> String {
    format!(
        "{name} has data of the module {module} and does not run it, so moving its partitions would lose that data. \
         Start it with the module, or delete that data with --drop-module {module}"
    )
}
