//! Read-only routes for monitoring: liveness, readiness, metrics and status.

use crate::front::AppState;
use actix_web::{HttpResponse, web};
use serde_json::{Map, Value, json};

pub(super) async fn ping() -> HttpResponse {
    HttpResponse::Ok().content_type("text/plain; charset=utf-8").body("OK")
}

pub(super) async fn live() -> HttpResponse {
    HttpResponse::Ok().json(json!({ "live": true }))
}

pub(super) async fn ready(state: web::Data<AppState>) -> HttpResponse {
    // Such a node is cut off from the others, so load balancers should avoid it.
    let is_revoked = state.security.certificates().is_some_and(|own| own.is_own_revoked());
    if state.is_ready() && !is_revoked {
        HttpResponse::Ok().json(json!({ "ready": true }))
    } else {
        let why = match (state.core.is_stopping(), state.core.is_outside()) {
            (true, _) => "stopping",
            (false, true) => "waiting to be taken into a cluster by one of its seeds",
            _ if is_revoked => "the certificate of this node is revoked",
            _ if crate::front::access::is_locked(&state) => {
                "waiting for another member to confirm its security settings"
            }
            (false, false) => "starting",
        };
        let mut answer = json!({ "ready": false, "why": why });
        // Add each seed's reply, or the reason why it has not replied.
        let seeds = state.core.founding.waits_for();
        if state.core.is_outside() && !seeds.is_empty() {
            answer["seeds"] = json!(*seeds);
        }
        HttpResponse::ServiceUnavailable().json(answer)
    }
}

pub(super) async fn metrics(state: web::Data<AppState>) -> HttpResponse {
    HttpResponse::Ok().content_type("text/plain; version=0.0.4; charset=utf-8").body(prometheus(&state))
}

/// All metrics of a node, in the text format of Prometheus.
pub(crate) fn prometheus(state: &AppState) -> String {
    let mut text = state.core.telemetry.prometheus();
    let (writes, bytes) = state.core.storage.waiting();
    let census = (state.census)();
    let vnodes: usize = census.iter().map(|c| c.vnodes_running).sum();
    let waiting: usize = census.iter().map(|c| c.requests_waiting).sum();
    for (name, help, value) in [
        ("storage_queue_writes", "Writes queued for the storage thread.", writes),
        ("storage_queue_bytes", "Bytes queued for the storage thread.", bytes),
        ("http_requests_inside", "HTTP requests in flight.", state.door.inside()),
        ("http_answer_bytes", "Bytes of large responses in flight.", state.answers.held()),
        ("vnodes_running", "Vnodes that run on this node.", vnodes),
        ("vnodes_resting", "Vnodes waiting to be restarted after a failure.", state.core.resting.all().len()),
        ("vnode_requests_waiting", "Requests in flight to vnodes.", waiting),
    ] {
        text.push_str(&format!(
            "# HELP ringwork_{name} {help}\n# TYPE ringwork_{name} gauge\nringwork_{name} {value}\n"
        ));
    }
    text.push_str(
        "# HELP ringwork_clock_offset_milliseconds How far this machine's clock is ahead of the median of all members' \
         clocks. It has no value until that is known.\n# TYPE ringwork_clock_offset_milliseconds gauge\n",
    );
    if let Some(offset_ms) = state.core.clock_offset_ms() {
        text.push_str(&format!("ringwork_clock_offset_milliseconds {offset_ms}\n"));
    }
    text.push_str(&security_metrics(state));
    text.push_str(&ringwork_runtime::operator::handoff_metrics::prometheus(&state.core.handoff.snapshot()));
    text.push_str(&state.core.repair.prometheus());
    text.push_str(&ringwork_runtime::outbox::failing::prometheus(&state.core));
    text.push_str(&crate::logging::prometheus());
    state.modules.metrics.iter().for_each(|metric| metric.write(&mut text));
    text
}

fn security_metrics(state: &AppState) -> String {
    let security = &state.security;
    let own = security.certificates().and_then(|certificates| certificates.current());
    let expires = own.map_or("NaN".to_owned(), |own| own.first_expiry.0.as_secs().to_string());
    let mut text = String::new();
    for (name, help, kind, value) in [
        (
            "certificate_expires_timestamp_seconds",
            "When the first certificate that this node uses expires, in seconds since 1970; NaN without one.",
            "gauge",
            expires,
        ),
        (
            "logins_failed_total",
            "Requests refused because of a wrong or missing login, or lack of encryption.",
            "counter",
            security.logins_failed.value().to_string(),
        ),
        (
            "requests_forbidden_total",
            "Requests refused because the user lacks a permission.",
            "counter",
            security.requests_forbidden.value().to_string(),
        ),
    ] {
        text.push_str(&format!(
            "# HELP ringwork_{name} {help}\n# TYPE ringwork_{name} {kind}\nringwork_{name} {value}\n"
        ));
    }
    text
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
    let core = &state.core;
    let view = core.ring.load();
    let cluster = state.administration.cluster_status();
    let census = (state.census)();
    let (writes, bytes) = core.storage.waiting();
    let handoff = core.handoff.counts();
    let counters: Map<String, Value> =
        core.telemetry.read().into_iter().map(|(name, _, value)| (name.to_owned(), json!(value))).collect();
    let vnodes: usize = census.iter().map(|c| c.vnodes_running).sum();
    HttpResponse::Ok().json(json!({
        "node": core.name,
        "id": core.id.to_string(),
        "version": env!("CARGO_PKG_VERSION"),
        "pid": std::process::id(),
        "boot": core.boot.0,
        "ready": state.is_ready(),
        "settled": cluster.settled,
        "stopping": core.is_stopping(),
        "clock_offset_ms": core.clock_offset_ms(),
        "uptime_ms": core.clock.moment().as_millis() as u64,
        "http_address": state.address.to_string(),
        "security": security(&state),
        "cluster": view.state().cluster().to_string(),
        "claimant": cluster.claimant,
        "ring_ready": cluster.ring_ready,
        "waiting_for": cluster.waiting_for,
        "epoch": cluster.epoch,
        "members": cluster.members,
        "ring_size": view.size().count(),
        "partitions_owned": view.state().held_by(core.id).count(),
        "durability": state.durability,
        "vnodes_running": vnodes,
        "services": census,
        "handoff": {
            "running_in": handoff.running_in,
            "running_out": handoff.running_out,
            "waiting": handoff.waiting,
            "paused": handoff.paused,
        },
        "http_requests_inside": state.door.inside(),
        "storage_queue_writes": writes,
        "storage_queue_bytes": bytes,
        "counters": counters,
    }))
}
