//! `GET /admin/overview`: the members, each with its own report of load, disk, memory and transfers. The dashboard and
//! `ringwork doctor` ask one node, and that asks the others.

use super::backup::last::LastBackup;
use super::disk::DiskState;
use super::metrics::certificate_expires_s;
use crate::modules::ProgramIdentity;
use crate::settings::shared::SharedValue;
use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::future::{OptionFuture, join_all, join3};
use ringwork_cluster::cluster::administration::{ClusterStatus, TransferStatus};
use ringwork_cluster::context::automation::AutomationStatus;
use ringwork_cluster::context::backlog::Backlog;
use ringwork_cluster::operator::safety;
use ringwork_cluster::operator::verdicts::Finding;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::wire::codec;
use ringwork_http::front::AppState;
use ringwork_http::front::changes;
use ringwork_http::front::input::Query;
use ringwork_http::front::traffic::{BOUNDS_SECONDS, ModuleTraffic};
use ringwork_platform::{open_files, process};
use ringwork_replication::Replication;
use ringwork_replication::status::ReplicationStatus;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The name under which nodes ask each other. No service can have it.
const NAME: &str = "\0report";
/// Short, because the dashboard asks every second.
const REPORT_WITHIN: Duration = Duration::from_millis(800);

/// The cluster at a glance.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Overview {
    /// The cluster, as the asked node sees it.
    pub cluster: ClusterStatus,
    /// The number of copies of each key.
    pub replicas: usize,
    /// The time at the asked node, in milliseconds since 1970.
    pub now_ms: u64,
    /// Null if none is known.
    pub last_backup: Option<LastBackup>,
    /// The upper ends of the latency ranges in `modules`.
    pub(crate) latency_bounds_seconds: Vec<f64>,
    /// The reports by the names of the members. Members that are down, slow or of an earlier release have none.
    pub reports: BTreeMap<String, Report>,
    /// Null if the cluster never had to do with a link.
    pub replication: Option<ReplicationStatus>,
    /// What needs attention about links, in words, each with whether it needs action now.
    #[serde(default)]
    pub(crate) replication_findings: Vec<(bool, String)>,
    /// The calls in quarantine, in words.
    #[serde(default)]
    pub quarantined: Vec<String>,
    /// The calls that block a thread of a member now, in words.
    #[serde(default)]
    pub blocking: Vec<String>,
    /// What needs action now, as far as the members know without trying the network.
    #[serde(default)]
    pub(crate) problems: Vec<Finding>,
}

/// What a node says about itself. Nodes send it as JSON, so that it can gain fields.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Report {
    /// The version of ringwork that the node runs.
    pub version: String,
    /// The user's program that the node runs. Null for `ringwork` itself, and for earlier releases.
    pub program: Option<ProgramIdentity>,
    /// The version of the node's time zone database. Null if it has none, and for earlier releases.
    pub time_zones: Option<String>,
    /// The address on which the node listens for HTTP.
    pub http_address: String,
    /// The time since the node started, in milliseconds.
    pub uptime_ms: u64,
    /// Whether the node serves requests.
    pub ready: bool,
    /// Whether requests need a login.
    pub secured: bool,
    /// In seconds since 1970.
    pub certificate_expires_s: Option<u64>,
    /// How far the node's clock is ahead of the median of all members. Null until another member has answered.
    pub clock_offset_ms: Option<i64>,
    /// The CPU time that all threads of the process have used.
    pub cpu_seconds: f64,
    /// The resident memory of the process. Null if the system does not report it.
    pub memory_bytes: Option<u64>,
    /// The memory that the node may use. Null without a limit.
    pub memory_bytes_max: Option<u64>,
    /// The number of open files and sockets. Null if the system does not report it.
    pub open_files: Option<u64>,
    /// The number of files and sockets that the process may have open.
    pub open_files_max: u64,
    /// Null if the node keeps its data in memory.
    pub disk: Option<Disk>,
    /// The condition of the node's disk.
    pub disk_state: DiskState,
    /// Vnodes that wait to be restarted after a failure.
    pub vnodes_resting: usize,
    /// Stored entries that the actors of this node cannot read.
    pub entries_unreadable: u64,
    /// What is wrong with the groups of entities, each with whether it needs action now. Null without entities.
    pub entities: Option<Vec<(bool, String)>>,
    /// The same for visitors. Null without any.
    pub visitors: Option<Vec<(bool, String)>>,
    /// The issuer, audience and id claim of the tokens that the node takes. Null without an identity provider.
    pub visitor_tokens: Option<[String; 3]>,
    /// The timers, messages and effects that are due, and wait for a place.
    pub backlogs: Vec<Backlog>,
    /// The requests that this node has received, by module.
    pub modules: BTreeMap<String, ModuleTraffic>,
    /// The transfers out of this node that run, and the number of those that wait.
    pub transfers: Vec<TransferStatus>,
    /// The number of transfers that have not started yet.
    pub transfers_waiting: usize,
    /// Whether transfers are paused on this node.
    pub transfers_paused: bool,
    /// The settings that all members should have alike.
    pub shared_settings: Vec<SharedValue>,
    /// Null without `cluster.automatic`.
    pub automation: Option<AutomationStatus>,
    /// The time since its metrics were last scraped. Null if they have not been since its start.
    pub last_scrape_age_ms: Option<u64>,
}

/// The store of a node, and its disk.
#[derive(Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
pub struct Disk {
    /// The space that the store uses on the disk.
    pub store_bytes: u64,
    /// The space that is still available on the disk.
    pub free_bytes: u64,
    /// The total size of the disk.
    pub size_bytes: u64,
    /// Whether the node refuses writes for lack of space.
    pub full: bool,
}

fn report(state: &AppState) -> Report {
    let (core, mut handoff) = (&state.core, state.administration.handoff_status());
    handoff.running.retain(|transfer| transfer.direction == "out");
    let disk = core.store.space().map(|space| {
        let (usage, full) = (space.usage(), space.is_full());
        Disk {
            store_bytes: usage.used_bytes,
            free_bytes: usage.free_bytes,
            size_bytes: usage.disk_bytes,
            full,
        }
    });

    Report {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        program: super::programs::own(state),
        time_zones: super::time_zones::version().map(str::to_owned),
        http_address: state.address.to_string(),
        uptime_ms: core.clock.moment().as_millis() as u64,
        ready: super::health::is_ready(state),
        secured: state.security.is_required(),
        certificate_expires_s: certificate_expires_s(state),
        clock_offset_ms: core.clock_offset_ms(),
        cpu_seconds: process::cpu_seconds(),
        memory_bytes: process::resident_bytes(),
        memory_bytes_max: state.modules.memory_bytes_max,
        open_files: process::open_files(),
        open_files_max: open_files::allowed() as u64,
        disk,
        disk_state: DiskState::of(core),
        vnodes_resting: core.resting.all().len(),
        entries_unreadable: core.entries_unreadable(),
        entities: core.entity_hooks().map(|hooks| hooks.health.findings()),
        visitor_tokens: state.security.visitors().and_then(|visitors| visitors.accepted_tokens()),
        visitors: state.security.visitors().map(|visitors| visitors.findings(state.security.is_required())),
        backlogs: core.backlogs(),
        modules: state.modules.traffic.by_module(),
        transfers: handoff.running,
        transfers_waiting: handoff.waiting.len(),
        transfers_paused: handoff.paused,
        shared_settings: state.module::<Vec<SharedValue>>().cloned().unwrap_or_default(),
        automation: core.automation().map(|automation| automation.status()),
        last_scrape_age_ms: super::automation::last_scrape_age_ms(state),
    }
}

/// Gives the other members this node's report from now on.
pub(crate) fn answer_members(state: &web::Data<AppState>) {
    let weak = Arc::downgrade(&state.clone().into_inner());
    let of_front = weak.clone();
    state.core.modules.troubles.ask_front(move || super::health::why_front_is_closed(&*of_front.upgrade()?));

    state.core.calls.answer(NAME, move |_, answer| {
        let json = weak.upgrade().and_then(|state| serde_json::to_string(&report(&state)).ok());
        json.and_then(|json| codec::encode(&json).ok()).map(answer);
    });
}

/// The reports of this node and of the members that answer in time, by their names.
pub(super) async fn reports_of_members(state: &AppState) -> BTreeMap<String, Report> {
    let core = &state.core;
    let view = core.ring.load_full();
    let others = view.state().members().map(|(node, _)| node);
    let others = others.filter(|node| *node != core.id && view.availability(*node) != Availability::Down);
    let ask = async |node| {
        let json: String = core.ask_node(node, NAME, &(), REPORT_WITHIN).await.ok()?;
        Some((view.name(node).to_string(), serde_json::from_str::<Report>(&json).ok()?))
    };

    let mut reports: BTreeMap<_, _> = join_all(others.map(&ask)).await.into_iter().flatten().collect();
    reports.insert(core.name.clone(), report(state));
    reports
}

pub(super) async fn answer(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    if let Err(problem) = Query::parse_only(&request, &[]) {
        return problem.response();
    }

    let core = &state.core;
    let links = state.module::<Arc<Replication>>().ok().filter(|links| links.is_used());
    let replication = OptionFuture::from(links.map(|links| links.status()));
    let (reports, problems, replication) =
        join3(reports_of_members(&state), safety::known_problems(core, REPORT_WITHIN), replication).await;

    changes::answer(Ok(Overview {
        cluster: state.administration.cluster_status(),
        replicas: core.copies(),
        now_ms: core.clock.wall_ms(),
        last_backup: LastBackup::of(&core.metadata.current()),
        latency_bounds_seconds: BOUNDS_SECONDS.to_vec(),
        reports,
        replication_findings: replication.iter().flat_map(super::replication::findings::findings).collect(),
        replication,
        quarantined: super::quarantine::described(core),
        blocking: core.blocking_calls(),
        problems,
    }))
}
