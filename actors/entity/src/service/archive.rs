//! The routes for `backup --follow`, for restores from its archive, and for the repair of keys.

use crate::call::api::method::PUT;
use crate::call::routing::caller::{Caller, WITHIN};
use crate::call::wire::protocol::{Call, Identity, Replacement, Staged};
use crate::call::wire::requests::{Close, ReplaceKey, Stage, StopArchive};
use crate::error::EntityError;
use crate::group::operate::archive;
use crate::group::operate::backup::at_all;
use crate::group::operate::standby;
use crate::service::admin::consensus;
use crate::store::archive::Standby;
use crate::store::rows::{Address, KEY_BYTES_MAX};
use actix_web::web::{self, Data, Json, Payload};
use actix_web::{HttpRequest, HttpResponse};
use bytes::Bytes;
use ringwork_cluster::backup::rows;
use ringwork_core::wire::codec;
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::openapi::{Api, number, text};
use ringwork_http::front::{AppState, Problem, changes, only_post};
use ringwork_server::modules::LoggedIn;
use ringwork_server::operate::backup::protocol::{ArchiveOrder, StandbyOrder, StepTime, encode};
use ringwork_server::operate::backup::routes::BINARY;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;

const STEP: &str = "/admin/backup/entities/archive";
const STOP: &str = "/admin/backup/entities/archive/stop";
const STANDBY: &str = "/admin/restore/entities/standby";
const APPLY: &str = "/admin/restore/entities/rows";
pub(super) const REPAIR: &str = "/admin/restore/entities/repair";
pub(super) const CLOSE: &str = "/admin/restore/entities/close";

const BATCH_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A cursor has up to four numbers for each group.
const ORDER_BYTES_MAX: usize = 128 * crate::store::placement::GROUPS_MAX;
const ID_BYTES_MAX: usize = 64;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct CloseOrder {
    closed: bool,
}

/// One request of a repair. The replacement comes after the elements, and has an idempotency key.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct RepairOrder {
    pub(super) staged: Vec<Staged>,
    pub(super) replacement: Option<(Address, u64, Replacement)>,
}

pub(super) fn routes(config: &mut web::ServiceConfig) {
    config
        .service(only_post(STEP, web::post().to(step)))
        .service(only_post(STOP, web::post().to(stop)))
        .service(only_post(STANDBY, web::post().to(note)))
        .service(only_post(APPLY, web::post().to(apply)))
        .service(only_post(REPAIR, web::post().to(repair)))
        .service(only_post(CLOSE, web::post().to(close)));
}

pub(super) fn describe(api: &mut Api) {
    let post = |path| format!("POST {path}");
    api.route(&post(STEP), "The next entries for an archive")
        .takes::<ArchiveOrder>()
        .answers_with(200, Some(BINARY));
    api.route(&post(STOP), "Keeps no more entries for an archive").answers::<Value>(200);
    api.route(&post(STANDBY), "Claims a standby, or records its progress")
        .takes::<StandbyOrder>()
        .answers::<Standby>(200);
    api.route(&post(APPLY), "Writes rows of an archive to a standby")
        .needs("archive", text(1, ID_BYTES_MAX), "Its id")
        .needs("command", number(0, i64::MAX as u64), "The number of the claim")
        .needs("batch", number(0, i64::MAX as u64), "The number of the batch")
        .takes_bytes()
        .answers::<Value>(200);
    api.route(&post(REPAIR), "Restores a key from a backup").takes_bytes().answers::<bool>(200);
    api.route(&post(CLOSE), "Closes or opens all entities").takes::<CloseOrder>().answers::<Value>(200);
}

fn caller(state: &AppState) -> Result<Arc<Caller>, Problem> {
    Ok(consensus(state)?.local.caller.clone())
}

async fn body(request: &HttpRequest, payload: Payload, bytes_max: usize) -> Result<Bytes, Problem> {
    input::same_origin(request)?;
    input::body(request, payload, bytes_max, 3 * WITHIN).await
}

/// The commands repeat these requests, so they need no advice about idempotency keys.
fn problem(error: EntityError, conflict: Problem) -> Problem {
    match error {
        EntityError::Conflict => conflict,
        EntityError::Unknown => Problem::unknown("a group of entities has not answered in time"),
        error => error.into(),
    }
}

fn of_standby(error: EntityError) -> Problem {
    problem(error, Problem::conflict("taken-over", "a later restore writes to this cluster, or has finished"))
}

fn partly(error: EntityError) -> Problem {
    match error {
        EntityError::Wrong(_) => error.into(),
        _ => Problem::unknown(format!("not all groups have done it; run it again: {error}")),
    }
}

/// The answer is a row with the time and the next cursor, and then rows whose keys are cuts.
async fn step(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<HttpResponse, Problem> {
    Query::parse_only(&request, &[])?;
    let order = body(&request, payload, ORDER_BYTES_MAX).await?;
    let ArchiveOrder { archive, cluster, until_ms, cursor } =
        input::json(&request, &order, r#"{"archive": "ID", "cluster": "ID", "until_ms": 0}"#)?;
    EntityError::limit("bytes in the id of an archive", archive.len(), ID_BYTES_MAX)?;
    if cluster != state.core.ring.load().state().cluster().to_string() {
        return Err(Problem::bad_request("bad-body", "the archive is of another cluster than this node"));
    }

    let gap = Problem::conflict(
        "archive-gap",
        "the logs no longer have what the archive needs, or a group was recovered or restored",
    );
    let clock = &state.core.clock;
    let begun = clock.moment();
    let stepped = archive::step(cursor.unwrap_or_default(), &caller(&state)?, &archive, until_ms).await;
    let (cursor, cuts) = stepped.map_err(|error| problem(error, gap))?;

    let ended_ms = clock.wall_ms();
    let took_ms = clock.moment().saturating_sub(begun).as_micros().div_ceil(1000) as u64;

    let mut answer = Vec::new();
    rows::put(&mut answer, &encode(&StepTime { ended_ms, took_ms }), &encode(&cursor));
    cuts.iter().for_each(|(cut, changes)| rows::put(&mut answer, &cut.to_be_bytes(), changes));
    Ok(HttpResponse::Ok().content_type(BINARY).body(answer))
}

async fn stop(state: Data<AppState>, request: HttpRequest, payload: Payload) -> Result<Json<Value>, Problem> {
    changes::nothing(&state, &request, payload).await?;
    at_all(&caller(&state)?, StopArchive {}).await?;
    Ok(Json(json!({})))
}

async fn close(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Json<Value>, Problem> {
    let CloseOrder { closed } = changes::needed(&state, &request, payload, r#"{"closed": true}"#).await?;
    caller(&state)?.require_archive()?;
    at_all(&caller(&state)?, Close { is_closed: closed }).await.map_err(partly)?;
    Ok(Json(json!({})))
}

async fn note(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Json<Standby>, Problem> {
    let StandbyOrder { archive, standby } =
        changes::needed(&state, &request, payload, r#"{"archive": "ID"}"#).await?;
    let caller = caller(&state)?;
    let noted = match standby {
        None => standby::claim(&caller, archive).await,
        Some(standby) => standby::note(&caller, archive, standby).await,
    };
    noted.map(Json).map_err(of_standby)
}

async fn apply(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Json<Value>, Problem> {
    let query = Query::parse_only(&request, &["archive", "command", "batch"])?;
    let [command, batch] = ["command", "batch"].map(|name| query.number(name, 0, i64::MAX as u64));
    let missing = || Problem::bad_request("bad-parameter", "archive, command and batch are needed");
    let (archive, turn) = query.get("archive").zip(command?.zip(batch?)).ok_or_else(missing)?;

    let rows = body(&request, payload, BATCH_BYTES_MAX).await?;
    standby::apply(&caller(&state)?, archive, turn, rows).await.map_err(of_standby)?;
    Ok(Json(json!({})))
}

/// Answers whether a key was replaced.
async fn repair(
    state: Data<AppState>,
    request: HttpRequest,
    user: LoggedIn,
    payload: Payload,
) -> Result<Json<bool>, Problem> {
    Query::parse_only(&request, &[])?;
    let order = codec::decode(&body(&request, payload, BATCH_BYTES_MAX).await?);
    let RepairOrder { staged, replacement } =
        order.map_err(|_| Problem::bad_request("bad-body", "only 'restore' writes this body"))?;
    let local = consensus(&state)?.local.clone();
    local.caller.require_archive()?;

    let layout = local.caller.layout().await?;
    let group_of = |address: &Address| match local.entities.contains_key(address.entity()) {
        true => Address::new(address.entity(), address.key().as_bytes()).map(|it| layout.group_of(&it)),
        false => Err(EntityError::Wrong("the node's program does not have this entity".to_owned())),
    };
    for staged in staged {
        staged.elements.iter().try_for_each(|(key, _)| {
            EntityError::limit("bytes in the key of a map", key.len(), KEY_BYTES_MAX)
        })?;
        local.caller.ask(group_of(&staged.address)?, Stage { staged }).await?;
    }

    let Some((address, id, replacement)) = replacement else { return Ok(Json(false)) };
    let (group, arguments) = (group_of(&address)?, codec::encode(&replacement).map_err(EntityError::from)?);
    let call =
        Call::new(address, PUT.to_owned(), arguments.into(), Identity::Once(format!("{PUT} {id}"), [0; 20]));
    Ok(Json(local.caller.ask(group, ReplaceKey { call: call.of_operator(user.name()) }).await?))
}
