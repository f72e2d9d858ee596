//! `GET /metrics`: gathers the metrics of all parts of a node.

use actix_web::{HttpResponse, web};
use ringwork_cluster::cluster::administration::Availability;
use ringwork_cluster::context::troubles::{self, Part};
use ringwork_cluster::operator::handoff_metrics;
use ringwork_cluster::outbox::failing;
use ringwork_http::front::AppState;
use ringwork_platform::metrics::Metrics;
use ringwork_platform::{open_files, process};
use ringwork_replication::{Replication, archive};
use std::sync::Arc;

pub(super) async fn answer(state: web::Data<AppState>) -> HttpResponse {
    super::automation::note_scrape(&state);
    HttpResponse::Ok().content_type("text/plain; version=0.0.4; charset=utf-8").body(of(&state).text())
}

/// All metrics of a node.
pub(crate) fn of(state: &AppState) -> Metrics {
    let (mut metrics, core) = (Metrics::default(), &state.core);
    state.modules.traffic.add_metrics(&mut metrics);
    core.modules.activity.add_metrics(&mut metrics);
    add_cluster(state, &mut metrics);
    super::automation::add_metrics(state, &mut metrics);
    add_resources(state, &mut metrics);
    super::disk::add_metrics(core, &mut metrics);
    core.telemetry.add_metrics(&mut metrics);
    add_queues(state, &mut metrics);
    add_security(state, &mut metrics);
    add_visitors(state, &mut metrics);
    handoff_metrics::add_metrics(&core.handoff.snapshot(), &mut metrics);
    core.repair.add_metrics(&mut metrics);
    state.module::<Arc<Replication>>().iter().for_each(|links| links.add_metrics(&mut metrics));
    let archive_lag = state.module::<Arc<Replication>>().ok().and_then(|links| archive::lag(links));
    metrics
        .gauge("archive_lag_seconds", "Lag of the archive for the modules that merge; 0 without one.")
        .set(archive_lag.map_or(0, |lag| lag.as_secs()));
    failing::add_metrics(core, &mut metrics);
    super::quarantine::add_metrics(core, &mut metrics);
    metrics
        .gauge("actor_entries_unreadable", "Stored entries that the actors cannot read.")
        .set(core.entries_unreadable());
    core.entity_hooks().inspect(|hooks| hooks.health.add_metrics(&mut metrics));
    crate::logging::add_metrics(&mut metrics);
    crate::traces::add_metrics(&mut metrics);
    state.modules.metrics.iter().for_each(|metric| metric.add_to(&mut metrics));
    metrics
}

fn add_program(state: &AppState, metrics: &mut Metrics) {
    let program = super::programs::own(state);
    let labels = match &program {
        Some(own) => [("name", own.name.as_str()), ("version", own.version.as_deref().unwrap_or_default())],
        None => [("name", "ringwork"), ("version", env!("CARGO_PKG_VERSION"))],
    };

    let help = "Always 1, with the `name` and `version` of the program as labels.";
    metrics.gauge("program_info", help).with(&labels, 1.0);
}

fn add_cluster(state: &AppState, metrics: &mut Metrics) {
    let cluster = state.administration.cluster_status();
    let labels = [("node", &*state.core.name), ("version", env!("CARGO_PKG_VERSION"))];
    metrics.gauge("node_info", "Always 1, with the node's name and version as labels.").with(&labels, 1.0);
    add_program(state, metrics);
    metrics.gauge("ready", "Whether the node serves requests.").set(super::health::is_ready(state));
    metrics.gauge("settled", "Whether no partition has yet to move.").set(cluster.settled);

    let troubles = troubles::of(&state.core);
    let has_problem = |part| troubles.iter().any(|it| it.part == part && it.effect.is_problem());
    let help = "Whether a module of this node fails at its start, or has vnodes that wait for a restart.";
    metrics.gauge("modules_failing", help).set(has_problem(Part::Modules));
    let help = "Whether this node reaches a member that is up only through a third one, or not at all.";
    let has_broken_route = has_problem(Part::Network) || !troubles::tunnelled(&state.core).is_empty();
    metrics.gauge("routes_broken", help).set(has_broken_route);

    let joining = cluster.members.iter().filter(|member| member.status == "joining").count();
    metrics.gauge("members_joining", "Nodes that wait for a commit, and hold no data yet.").set(joining);

    let lost: usize = state.core.record().current().lost.values().map(|ranges| ranges.len()).sum();
    metrics
        .gauge("partitions_lost", "Partitions whose data is lost on all replicas, counted for each module.")
        .set(lost);
    metrics.gauge("copies", "The replication factor: replicas of each key.").set(state.core.copies());

    let mut members = metrics.gauge("members", "Members by the `state` in which this node sees them.");
    for (word, seen) in
        [("up", Availability::Up), ("suspect", Availability::Suspect), ("down", Availability::Down)]
    {
        members.with(
            &[("state", word)],
            cluster.members.iter().filter(|member| member.available == seen).count(),
        );
    }

    let help = "How much longer than configured tombstones are kept, because some node may have an older copy. By \
        default it stays below two hours while all members are up.";
    metrics.gauge("tombstones_held_seconds", help).set(state.core.modules.times.tombstones_held().as_secs());

    let help = "How far this machine's clock is ahead of the median of all members' clocks. It has no value until \
        that is known.";
    let offset = metrics.gauge("clock_offset_milliseconds", help);
    if let Some(offset_ms) = state.core.clock_offset_ms() {
        offset.set(offset_ms);
    }
}

fn add_resources(state: &AppState, metrics: &mut Metrics) {
    metrics.counter("cpu_seconds", "CPU time of the process.").set(process::cpu_seconds());

    let space = state.core.store.space();
    let usage = space.map(|space| space.usage());
    for (name, help, value) in [
        ("memory_resident_bytes", "Resident memory of the process.", process::resident_bytes()),
        (
            "memory_limit_bytes",
            "`node.memory_bytes_max`, or the container's limit.",
            state.modules.memory_bytes_max,
        ),
        ("open_files", "Open files and sockets.", process::open_files()),
        ("open_files_limit", "The limit of open files.", Some(open_files::allowed() as u64)),
        ("store_bytes", "Size of the store's tables and journals.", usage.map(|usage| usage.used_bytes)),
        ("disk_free_bytes", "Free space on the store's disk.", usage.map(|usage| usage.free_bytes)),
        ("disk_size_bytes", "Size of the store's disk.", usage.map(|usage| usage.disk_bytes)),
        (
            "disk_full",
            "Whether the node refuses writes for lack of space.",
            space.map(|space| space.is_full().into()),
        ),
    ] {
        let mut series = metrics.gauge(name, help);
        value.into_iter().for_each(|value| series.with(&[], value));
    }
}

fn add_queues(state: &AppState, metrics: &mut Metrics) {
    let ((writes, bytes), census) = (state.core.storage.waiting(), (state.census)());
    let vnodes: usize = census.iter().map(|service| service.vnodes_running).sum();
    let waiting: usize = census.iter().map(|service| service.requests_waiting).sum();
    for (name, help, value) in [
        ("storage_queue_writes", "Writes queued for the storage thread.", writes),
        ("storage_queue_bytes", "Bytes queued for the storage thread.", bytes),
        ("http_requests_inside", "HTTP requests in flight.", state.door.inside()),
        ("http_answer_bytes", "Bytes of large responses in flight.", state.answers.held()),
        ("vnodes_running", "Vnodes that run on this node.", vnodes),
        ("vnodes_resting", "Vnodes waiting to be restarted after a failure.", state.core.resting.all().len()),
        ("vnode_requests_waiting", "Requests in flight to vnodes.", waiting),
    ] {
        metrics.gauge(name, help).set(value);
    }

    let help =
        "CPU time of commits, from samples. They run one at a time, so a rate near 1 limits the writes.";
    metrics
        .counter("storage_commit_cpu_seconds", help)
        .set(state.core.storage.locked_cpu_time().as_secs_f64());
}

/// When the first certificate that the node uses expires, in seconds since 1970.
pub(super) fn certificate_expires_s(state: &AppState) -> Option<u64> {
    Some(state.security.certificates()?.current()?.first_expiry.0.as_secs())
}

fn add_security(state: &AppState, metrics: &mut Metrics) {
    let help =
        "When the first certificate that this node uses expires, in seconds since 1970; NaN without one.";
    let expires_s = certificate_expires_s(state).map_or(f64::NAN, |seconds| seconds as f64);
    metrics.gauge("certificate_expires_timestamp_seconds", help).set(expires_s);

    let help = "Requests refused because of a wrong or missing login, or lack of encryption.";
    metrics.counter("logins_failed", help).set(state.security.logins_failed.value());
    let help = "Requests refused because the user lacks a permission.";
    metrics.counter("requests_forbidden", help).set(state.security.requests_forbidden.value());
}

fn add_visitors(state: &AppState, metrics: &mut Metrics) {
    let visitors = state.security.visitors();
    let (keys, failure) = visitors.map(|it| it.key_status()).unwrap_or_default();
    metrics.gauge("visitor_keys", "Keys in the identity provider's JWKS.").set(keys);
    metrics
        .gauge("visitor_keys_failing", "Whether the last attempt to refresh the JWKS has failed.")
        .set(failure.is_some());

    let sockets = visitors.map_or(0, |it| it.quotas.sockets());
    metrics.gauge("visitor_sockets", "Open sockets and streams of visitors.").set(sockets);
    let failed = visitors.map_or(0, |it| it.logins_failed.value());
    metrics.counter("visitor_logins_failed", "JWTs of visitors that were not accepted.").set(failed);
    let limited = visitors.map_or(0, |it| it.quotas.refusals());
    metrics.counter("visitor_requests_limited", "Requests refused by a limit for visitors.").set(limited);
}
