//! The routes through which an archive follows the modules that merge, and a restore closes and opens a cluster.

use super::NOT_BACKED_UP;
use super::protocol::{StepTime, encode};
use super::routes::{BINARY, must_serve, refusal};
use actix_web::web::{self, Data, Payload};
use actix_web::{HttpRequest, HttpResponse};
use ringwork_cluster::backup::{self, SNAPSHOT_MARK, rows};
use ringwork_cluster::context::archive::{ArchivePosition, Recorded, Restore};
use ringwork_cluster::context::metadata;
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_cluster::context::refusal::AdministrationRefusal;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::changes::{answer, needed, nothing};
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::openapi::Api;
use ringwork_http::front::{AppState, Problem, only_get, only_post};
use ringwork_replication::Replication;
use ringwork_replication::archive::{self, StepOrder, StepOutcome};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The route that says how the cluster is protected.
pub const STATUS: &str = "/admin/archive";
/// The same for the service, which may have no other permission than that for backups.
pub const SERVICE_STATUS: &str = "/admin/backup/archive/status";
/// The route that returns the next changes.
pub const STEP: &str = "/admin/backup/archive";
/// The route after which no changes are kept for an archive.
pub const STOP: &str = "/admin/backup/archive/stop";
/// The route that begins or finishes the restore of a whole cluster.
pub const RESTORE: &str = "/admin/restore/cluster";

/// An order can name each group of each module.
const ORDER_BYTES_MAX: usize = 4 << 20;
const ID_BYTES_MAX: usize = 64;

/// The cluster's archive and restore, as one node knows them.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ArchiveStatus {
    /// Whether the node has modules that merge. `/admin/entities` has the lag of the entities.
    pub has_merging_modules: bool,
    /// The age of the last time to which they can be restored. Null without an archive.
    pub lag_seconds: Option<u64>,
    /// The last time in the archive, in milliseconds since 1970, as its service has told this node. It asks only one.
    pub archived_until_ms: Option<u64>,
    /// Whether clients are refused, because a restore is awaited or under way.
    pub is_restoring: bool,
    /// The last restore of the whole cluster.
    pub restore: Option<Restore>,
}

impl ArchiveStatus {
    pub(super) fn of(state: &AppState) -> Result<Self, Problem> {
        let links: &Arc<Replication> = state.module()?;
        let metadata = &state.core.metadata;
        let until_ms = state.module::<ArchivedUntil>().ok().map(|until| until.0.load(Ordering::Relaxed));
        Ok(Self {
            has_merging_modules: archive::has_modules(links),
            lag_seconds: archive::lag(links).map(|lag| lag.as_secs()),
            archived_until_ms: until_ms.filter(|ms| *ms > 0),
            is_restoring: metadata.restore().is_closed(),
            restore: Restore::of(&metadata.current()).map_err(Problem::unknown)?,
        })
    }

    /// Identifies the last restore. Data from before it must not be mixed with data from afterwards.
    pub fn restored_ms(&self) -> Option<u64> {
        self.restore.as_ref().map(|restore| restore.begun_ms)
    }
}

/// See [`ArchiveStatus::archived_until_ms`].
#[derive(Default)]
pub(crate) struct ArchivedUntil(AtomicU64);

/// What comes before the items of a step.
#[derive(Serialize, Deserialize)]
pub struct StepReport {
    /// When the node has answered.
    pub time: StepTime,
    /// After the items were read.
    pub status: ArchiveStatus,
    /// It changes with the users, settings and definitions.
    pub metadata_digest: u64,
    /// Whether the node sees more than half of the members, and so learns all such changes.
    pub sees_majority: bool,
    /// The module that does not merge, if the node has one.
    pub snapshot_module: Option<String>,
    /// `None` during a restore.
    pub outcome: Option<StepOutcome>,
}

/// Closes a cluster for its restore, or opens it afterwards.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreStep {
    /// The id of the cluster that is restored.
    pub cluster: String,
    /// Whether all data has been sent.
    pub is_finished: bool,
    /// The archive that the data comes from.
    pub source: Option<ArchivePosition>,
}

pub(super) fn routes(config: &mut web::ServiceConfig) {
    let step =
        async |state, request, payload| step(state, request, payload).await.unwrap_or_else(Problem::response);
    for path in [STATUS, SERVICE_STATUS] {
        config.service(only_get(path, web::get().to(async |state, request| answer(status(state, request)))));
    }
    config
        .service(only_post(STEP, web::post().to(step)))
        .service(only_post(STOP, web::post().to(async |a, b, c| answer(stop(a, b, c).await))))
        .service(only_post(RESTORE, web::post().to(async |a, b, c| answer(note_restore(a, b, c).await))));
}

pub(crate) fn describe(api: &mut Api) {
    let post = |path| format!("POST {path}");
    for path in [STATUS, SERVICE_STATUS] {
        api.route(&format!("GET {path}"), "The lag of the archive, and whether a restore is under way")
            .answers::<ArchiveStatus>(200);
    }
    api.route(&post(STEP), "The next changed items for an archive")
        .takes::<StepOrder>()
        .answers_with(200, Some(BINARY));
    api.route(&post(STOP), "Marks no more changes for an archive").answers::<ArchiveStatus>(200);
    api.route(&post(RESTORE), "Closes the cluster for its restore, or opens it")
        .takes::<RestoreStep>()
        .answers::<ArchiveStatus>(200);
}

fn status(state: Data<AppState>, request: HttpRequest) -> Result<ArchiveStatus, Problem> {
    Query::parse_only(&request, &[])?;
    must_serve(&state)?;
    ArchiveStatus::of(&state)
}

/// Identifies the users, settings and definitions. It is equal on all nodes that have the same.
pub(super) fn digest_of(metadata: &Metadata) -> u64 {
    metadata.only(|namespace| !NOT_BACKED_UP.contains(&namespace)).stamp()
}

fn check_names(node: &NodeCore, cluster: &str, archive: &str) -> Result<(), Problem> {
    let why = match () {
        () if cluster != node.ring.load().state().cluster().to_string() => {
            "the archive or restore is of another cluster than this node".to_owned()
        }
        () if archive.len() > ID_BYTES_MAX => {
            format!("the id of an archive has at most {ID_BYTES_MAX} bytes")
        }
        () => return Ok(()),
    };
    Err(Problem::bad_request("bad-body", why))
}

/// The answer is one row, with a [`StepReport`] as its key.
async fn step(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<HttpResponse, Problem> {
    input::same_origin(&request)?;
    Query::parse_only(&request, &[])?;
    let body = input::body(&request, payload, ORDER_BYTES_MAX, state.request_timeout).await?;
    let order: StepOrder = input::json(&request, &body, r#"{"archive": "ID", "cluster": "ID", …}"#)?;
    must_serve(&state)?;
    let node = &state.core;
    check_names(node, &order.cluster, &order.archive)?;

    let begun = node.clock.moment();
    let links: &Arc<Replication> = state.module()?;
    let (outcome, items) = match node.metadata.restore().is_closed() {
        true => None,
        false => Some(archive::step(links, &order).await.map_err(Problem::administration)?),
    }
    .unzip();
    if let Ok(until) = state.module::<ArchivedUntil>() {
        until.0.store(order.until_ms, Ordering::Relaxed);
    }

    let took_ms = node.clock.moment().saturating_sub(begun).as_micros().div_ceil(1000) as u64;
    let snapshot_module = backup::services(node).into_iter().find(|name| name.starts_with(SNAPSHOT_MARK));
    let report = StepReport {
        time: StepTime { ended_ms: node.clock.wall_ms(), took_ms },
        status: ArchiveStatus::of(&state)?,
        metadata_digest: digest_of(&node.metadata.current()),
        sees_majority: archive::sees_majority(links),
        snapshot_module: snapshot_module.map(str::to_owned),
        outcome,
    };

    let mut body = Vec::new();
    rows::put(&mut body, &encode(&report), &items.unwrap_or_default());
    let body = state.answers.hold(body).ok_or_else(|| Problem::refused(&Refusal::Overloaded))?;
    Ok(HttpResponse::Ok().content_type(BINARY).body(body))
}

async fn stop(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<ArchiveStatus, Problem> {
    nothing(&state, &request, payload).await?;
    must_serve(&state)?;

    archive::stop(state.module::<Arc<Replication>>()?).await.map_err(Problem::administration)?;
    ArchiveStatus::of(&state)
}

async fn note_restore(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<ArchiveStatus, Problem> {
    let example = r#"{"cluster": "ID", "is_finished": false}"#;
    let RestoreStep { cluster, is_finished, source } = needed(&state, &request, payload, example).await?;
    must_serve(&state)?;
    let node = &state.core;
    check_names(node, &cluster, source.as_ref().map_or("", |source| &source.archive))?;

    let was_awaited = node.metadata.restore().is_awaiting();
    let new = Restore { begun_ms: node.clock.wall_ms(), is_finished, was_awaited, source };
    let change = metadata::change(node, move |metadata, at| {
        let known = Restore::of(metadata).map_err(|why| AdministrationRefusal::new("bad-request", why))?;

        // A restore that is run again, or a step that is repeated, is still the same restore.
        let restore = match known.filter(|known| !known.is_finished || is_finished) {
            Some(Restore { begun_ms, was_awaited, .. }) => Restore { begun_ms, was_awaited, ..new },
            None => new,
        };
        restore.store(metadata, at).map_err(refusal)
    });
    change.await.map_err(Problem::administration)?;
    ArchiveStatus::of(&state)
}
