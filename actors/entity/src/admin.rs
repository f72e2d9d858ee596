//! The routes for operators.

use crate::consensus::Consensus;
use crate::error::EntityError;
use crate::operate::backup;
use crate::operate::keys::{self, EntityKey, EntityKeys, KEYS_MAX};
use crate::operate::status::{self, EntityGroup, RecoveredGroup};
use crate::rows::{Address, KEY_BYTES_MAX};
use actix_web::HttpRequest;
use actix_web::web::{self, Data, Json, Payload};
use ringwork_core::routing::quorum::Refusal;
use ringwork_node::front::input::Query;
use ringwork_node::front::openapi::{Api, number, text};
use ringwork_node::front::problem::quoted;
use ringwork_node::front::{AppState, Problem, changes, only_get, only_post};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;

pub(crate) const STATUS: &str = "/admin/entities";
pub(crate) const RECOVER: &str = "/admin/entities/recover";
/// These show users' data, so they need the permission for backups.
pub(crate) const KEYS: &str = "/admin/backup/entities/keys";
pub(crate) const KEY: &str = "/admin/backup/entities/key";
const SNAPSHOT: &str = "/admin/backup/entities";
const RESTORE: &str = "/admin/restore/entities";

/// The entities of a program, and the groups that they share.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct EntityStatus {
    pub(crate) entities: Vec<String>,
    pub(crate) groups: Vec<EntityGroup>,
    /// Why there are no groups yet.
    pub(crate) waits_for: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RecoverOrder {
    dry_run: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(tag = "step", content = "backup", rename_all = "lowercase", deny_unknown_fields)]
enum RestoreOrder {
    Begin(String),
    Finish(String),
}

pub(crate) fn consensus(state: &AppState) -> Result<Arc<Consensus>, Problem> {
    Consensus::of(&state.core).ok_or_else(|| Problem::refused(&Refusal::Stopping))
}

pub(crate) fn routes(config: &mut web::ServiceConfig) {
    config
        .service(only_get(STATUS, web::get().to(show_status)))
        .service(only_get(KEYS, web::get().to(list_keys)))
        .service(only_get(KEY, web::get().to(show_key)))
        .service(only_post(RECOVER, web::post().to(recover)))
        .service(only_post(SNAPSHOT, web::post().to(snapshot)))
        .service(only_post(RESTORE, web::post().to(restore)));
}

pub(crate) fn describe(api: &mut Api) {
    let key = || text(1, KEY_BYTES_MAX);
    api.route(&format!("GET {STATUS}"), "The groups of entities").answers::<EntityStatus>(200);
    api.route(&format!("GET {KEYS}"), "The keys of an entity")
        .needs("entity", text(1, 32), "Its name")
        .query("prefix", key(), "How the keys begin")
        .query("after", key(), "The last key of the page before")
        .query("limit", number(1, KEYS_MAX as u64), "The most keys of a page")
        .answers::<EntityKeys>(200);
    api.route(&format!("GET {KEY}"), "One key of an entity")
        .needs("entity", text(1, 32), "Its name")
        .needs("key", key(), "The key")
        .answers::<EntityKey>(200);
    api.route(&format!("POST {RECOVER}"), "Restarts the groups that are lost")
        .takes::<RecoverOrder>()
        .answers::<Vec<RecoveredGroup>>(200);
    api.route(&format!("POST {SNAPSHOT}"), "Takes the snapshot for a backup").answers::<Value>(200);
    api.route(&format!("POST {RESTORE}"), "Begins or finishes a restore")
        .takes::<RestoreOrder>()
        .answers::<Value>(200);
}

async fn show_status(state: Data<AppState>, request: HttpRequest) -> Result<Json<EntityStatus>, Problem> {
    Query::parse_only(&request, &[])?;
    let consensus = consensus(&state)?;
    let local = &consensus.local;

    let waits_for = local.creation.get().is_none().then(|| {
        let usual =
            "this node has no groups yet; it gets them at the first call, or as a member of a cluster";
        consensus.obstacle(local.node.ring.load().state()).unwrap_or_else(|| usual.to_owned())
    });
    let groups = if waits_for.is_none() { status::groups(local).await } else { Vec::new() };
    Ok(Json(EntityStatus {
        entities: local.entities.keys().map(|name| (*name).to_owned()).collect(),
        groups,
        waits_for,
    }))
}

fn entity_in<'a>(query: &'a Query, consensus: &Consensus) -> Result<&'a str, Problem> {
    let name = query.get("entity").unwrap_or_default();
    let known = &consensus.local.entities;
    known.contains_key(name).then_some(name).ok_or_else(|| {
        let known = Vec::from_iter(known.keys().copied()).join(", ");
        Problem::not_found(
            "unknown-service",
            format!("no entity is named {:?}; there are: {known}", quoted(name)),
        )
    })
}

fn of_a_read(error: EntityError) -> Problem {
    Problem::from(error).of_a_read()
}

async fn list_keys(state: Data<AppState>, request: HttpRequest) -> Result<Json<EntityKeys>, Problem> {
    let query = Query::parse_only(&request, &["entity", "prefix", "after", "limit"])?;
    let consensus = consensus(&state)?;
    let entity = entity_in(&query, &consensus)?;
    let most = query.number("limit", 1, KEYS_MAX as u64)?.map_or(KEYS_MAX, |limit| limit as usize);
    let (prefix, after) = (query.get("prefix").unwrap_or_default(), query.get("after"));
    EntityError::limit("bytes in a key", prefix.len().max(after.map_or(0, str::len)), KEY_BYTES_MAX)?;

    if consensus.is_unused() {
        return Ok(Json(EntityKeys::default()));
    }
    keys::list(&consensus.local.caller, entity, prefix, after, most).await.map(Json).map_err(of_a_read)
}

async fn show_key(state: Data<AppState>, request: HttpRequest) -> Result<Json<EntityKey>, Problem> {
    let query = Query::parse_only(&request, &["entity", "key"])?;
    let consensus = consensus(&state)?;
    let address =
        Address::new(entity_in(&query, &consensus)?, query.get("key").unwrap_or_default().as_bytes())?;

    if consensus.is_unused() {
        return Ok(Json(EntityKey::unused(consensus.local.caller.group_of(&address))));
    }
    keys::show(&consensus.local.caller, &address).await.map(Json).map_err(of_a_read)
}

async fn recover(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Json<Vec<RecoveredGroup>>, Problem> {
    let RecoverOrder { dry_run } = changes::needed(&state, &request, payload, r#"{"dry_run": true}"#).await?;
    let consensus = consensus(&state)?;
    if consensus.is_unused() {
        return Ok(Json(Vec::new()));
    }

    status::recover(&consensus.local, dry_run).await.map(Json).map_err(|error| match error {
        EntityError::Unknown => {
            Problem::unknown("a node has not answered, or a group has changed; run it again")
        }
        error => error.into(),
    })
}

async fn snapshot(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Json<Value>, Problem> {
    changes::nothing(&state, &request, payload).await?;
    let consensus = consensus(&state)?;
    let id = if consensus.is_unused() {
        backup::EMPTY.to_owned()
    } else {
        backup::snapshot(&consensus.local).await?
    };
    Ok(Json(json!({ "snapshot": id })))
}

async fn restore(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Json<Value>, Problem> {
    let order = changes::needed(&state, &request, payload, r#"{"step": "begin", "backup": "ID"}"#).await?;
    let caller = consensus(&state)?.local.caller.clone();
    let done = match order {
        RestoreOrder::Begin(id) => backup::begin(&caller, &id).await,
        RestoreOrder::Finish(id) => backup::finish(&caller, &id).await,
    };

    let why = "the cluster has entities, and these cannot be merged with a backup. Restore it into a new cluster, or \
        name the other modules with --only";
    match done {
        Err(EntityError::Conflict) => Err(Problem::conflict("has-entities", why)),
        done => Ok(done.map(|()| Json(json!({})))?),
    }
}
