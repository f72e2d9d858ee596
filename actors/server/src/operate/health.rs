//! Read-only routes for monitoring: liveness, readiness, metrics and status.

use super::disk::DiskState;
use crate::modules::ProgramIdentity;
use actix_web::{HttpResponse, web};
use ringwork_cluster::cluster::administration::MemberStatus;
use ringwork_cluster::context::troubles;
use ringwork_cluster::operator::safety;
use ringwork_http::front::AppState;
use ringwork_replication::Replication;
use ringwork_runtime::node::ServiceCensus;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Serialize, JsonSchema)]
pub(super) struct Live {
    live: bool,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Readiness {
    ready: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<String>,
    /// Each seed's reply, or the reason why it has not replied.
    #[serde(skip_serializing_if = "Option::is_none")]
    seeds: Option<serde_json::Value>,
}

/// One node, and its view of the cluster.
#[derive(Serialize, JsonSchema)]
pub(super) struct NodeStatus {
    node: String,
    id: String,
    version: &'static str,
    /// The user's program that the node runs. Absent for `ringwork` itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    program: Option<ProgramIdentity>,
    /// The version of the IANA time zone database in the program. Absent if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    time_zones: Option<&'static str>,
    pid: u32,
    boot: u32,
    ready: bool,
    settled: bool,
    /// Lost data, or a raise of the number of copies. Absent if there is neither.
    #[serde(skip_serializing_if = "Option::is_none")]
    unsettled_by: Option<String>,
    stopping: bool,
    clock_offset_ms: Option<i64>,
    uptime_ms: u64,
    http_address: String,
    security: &'static str,
    cluster: String,
    claimant: Option<String>,
    ring_ready: bool,
    waiting_for: Vec<String>,
    epoch: u64,
    members: Vec<MemberStatus>,
    ring_size: usize,
    partitions_owned: usize,
    durability: &'static str,
    disk: DiskState,
    vnodes_running: usize,
    services: Vec<ServiceCensus>,
    handoff: TransferCounts,
    http_requests_inside: usize,
    storage_queue_writes: usize,
    storage_queue_bytes: usize,
    counters: BTreeMap<&'static str, u64>,
    /// What needs attention about links. Absent if nothing does.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(default)]
    links: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct TransferCounts {
    running_in: usize,
    running_out: usize,
    waiting: usize,
    paused: bool,
}

pub(super) async fn ping() -> HttpResponse {
    // With a charset, Riak's client nodiak does not take it for text.
    HttpResponse::Ok().content_type("text/plain").body("OK")
}

pub(super) async fn live() -> HttpResponse {
    HttpResponse::Ok().json(Live { live: true })
}

/// The reasons for not being ready that only the HTTP server knows.
pub(super) fn why_front_is_closed(state: &AppState) -> Option<&'static str> {
    match () {
        // Such a node is cut off from the others, so load balancers should avoid it.
        () if state.security.certificates().is_some_and(|own| own.is_own_revoked()) => {
            Some("cut off, because the certificate of this node is revoked")
        }
        () if ringwork_http::front::access::is_locked(state) => {
            Some("waiting for another member to confirm its security settings")
        }
        () => (!state.is_ready()).then_some("starting"),
    }
}

fn why_not_ready(state: &AppState) -> Option<&'static str> {
    troubles::why_not_ready(&state.core).or_else(|| why_front_is_closed(state))
}

/// What the readiness probe says, for the status, the reports and the metrics.
pub(crate) fn is_ready(state: &AppState) -> bool {
    why_not_ready(state).is_none()
}

pub(super) async fn ready(state: web::Data<AppState>) -> HttpResponse {
    let Some(why) = why_not_ready(&state) else {
        return HttpResponse::Ok().json(Readiness { ready: true, why: None, seeds: None });
    };

    let seeds = state.core.founding.waits_for();
    let seeds = (state.core.is_outside() && !seeds.is_empty()).then(|| serde_json::json!(*seeds));
    HttpResponse::ServiceUnavailable().json(Readiness { ready: false, why: Some(why.to_owned()), seeds })
}

/// The readiness probe for an orchestrator that stops the next node when this one passes.
pub(super) async fn safe(state: web::Data<AppState>) -> HttpResponse {
    if is_ready(&state)
        && let Some(why) = safety::obstacle_since_start(&state.core).await
    {
        let why = Some(format!("catching up: {why}"));
        return HttpResponse::ServiceUnavailable().json(Readiness { ready: false, why, seeds: None });
    }
    ready(state).await
}

/// Describes the node's security mode in one sentence.
fn security(state: &AppState) -> &'static str {
    let has_certificate =
        state.security.certificates().is_some_and(|certificates| certificates.current().is_some());
    match (state.security.is_required(), has_certificate) {
        (true, true) => "required",
        (true, false) => "required, but this node has no certificate: other nodes refuse it",
        (false, true) => "open: takes encrypted connections, and others, too",
        (false, false) => "open: everybody who reaches this node can read and change all data",
    }
}

pub(super) async fn status(state: web::Data<AppState>) -> HttpResponse {
    let links =
        match state.module::<Arc<Replication>>().ok().filter(|links| links.is_used() && state.is_ready()) {
            Some(links) => super::replication::findings::findings(&links.status().await),
            None => Vec::new(),
        };

    let core = &state.core;
    let view = core.ring.load();
    let cluster = state.administration.cluster_status();
    let census = (state.census)();
    let (writes, bytes) = core.storage.waiting();
    let handoff = core.handoff.counts();
    let vnodes: usize = census.iter().map(|c| c.vnodes_running).sum();

    HttpResponse::Ok().json(NodeStatus {
        node: core.name.clone(),
        id: core.id.to_string(),
        version: env!("CARGO_PKG_VERSION"),
        program: super::programs::own(&state),
        time_zones: super::time_zones::version(),
        pid: std::process::id(),
        boot: core.boot.0,
        ready: is_ready(&state),
        settled: cluster.settled,
        unsettled_by: safety::unsettled_by(core),
        stopping: core.is_stopping(),
        clock_offset_ms: core.clock_offset_ms(),
        uptime_ms: core.clock.moment().as_millis() as u64,
        http_address: state.address.to_string(),
        security: security(&state),
        cluster: view.state().cluster().to_string(),
        claimant: cluster.claimant,
        ring_ready: cluster.ring_ready,
        waiting_for: cluster.waiting_for,
        epoch: cluster.epoch,
        members: cluster.members,
        ring_size: view.size().count(),
        partitions_owned: view.state().held_by(core.id).count(),
        durability: state.durability,
        disk: DiskState::of(core),
        vnodes_running: vnodes,
        services: census,
        handoff: TransferCounts {
            running_in: handoff.running_in,
            running_out: handoff.running_out,
            waiting: handoff.waiting,
            paused: handoff.paused,
        },
        http_requests_inside: state.door.inside(),
        storage_queue_writes: writes,
        storage_queue_bytes: bytes,
        counters: core.telemetry.read().into_iter().map(|(name, _, value)| (name, value)).collect(),
        links: links.into_iter().map(|(_, found)| found).collect(),
    })
}
