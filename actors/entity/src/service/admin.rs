//! The routes for operators.

use crate::call::api::inspect::{ElementPage, WantedElements};
use crate::call::api::method::{DELETE, HIDDEN, SET};
use crate::call::wire::protocol::Lags;
use crate::call::wire::requests::ReadLags;
use crate::error::EntityError;
use crate::group::consensus::Consensus;
use crate::group::node_state::NodeState;
use crate::group::operate::backup;
use crate::group::operate::indexes::{self, EntityIndex, StoredIndex};
use crate::group::operate::keys::{self, EntityKey, EntityKeys, KEYS_MAX, LargeKey};
use crate::group::operate::migrations::{self, Migration};
use crate::group::operate::status::{self, EntityGroup, RecoveredGroup};
use crate::store::rows::{Address, KEY_BYTES_MAX, STATE};
use actix_web::HttpRequest;
use actix_web::web::{self, Data, Json, Payload};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use ringwork_core::module::vnode::is_service_name;
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::openapi::{Api, number, text};
use ringwork_http::front::problem::quoted;
use ringwork_http::front::{AppState, Problem, changes, only_get, only_post};
use ringwork_server::modules::LoggedIn;
use ringwork_server::operate::backup::protocol::{
    EntityVersions, RestoreAnswer, RestoreOrder, TakenSnapshot,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// It shows users' data, so it needs the permission for backups.
pub(crate) const KEY: &str = "/admin/backup/entities/key";
/// This route and the next two change users' data, so they need the permission for restores.
pub(crate) const SET_KEY: &str = "/admin/restore/entities/set";
/// Deletes a key.
pub(crate) const DELETE_KEY: &str = "/admin/restore/entities/delete";
/// Replaces or deletes an element.
pub(crate) const ELEMENT: &str = "/admin/restore/entities/element";
/// A state as JSON can have the elements of its collections, so this is 16 times the limit of a stored one.
pub(crate) const STATE_JSON_BYTES_MAX: usize = 16 * 1024 * 1024;
pub(crate) const STATUS: &str = "/admin/entities";
pub(crate) const RECOVER: &str = "/admin/entities/recover";
pub(crate) const REINDEX: &str = "/admin/entities/reindex";
/// These show users' data, so they need the permission for backups.
pub(crate) const KEYS: &str = "/admin/backup/entities/keys";
pub(crate) const ELEMENTS: &str = "/admin/backup/entities/elements";
pub(crate) const LARGEST: &str = "/admin/backup/entities/largest";
pub(crate) const INDEXES: &str = "/admin/backup/entities/indexes";
const SNAPSHOT: &str = "/admin/backup/entities";
const RELEASE: &str = "/admin/backup/entities/release";
const RESTORE: &str = "/admin/restore/entities";

const LAGS_WITHIN: Duration = Duration::from_secs(1);
const MIGRATIONS_WITHIN: Duration = Duration::from_secs(2);
const LARGEST_KEYS: usize = 20;

/// The entities of a program, and the groups that they share.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct EntityStatus {
    pub(crate) entities: Vec<String>,
    pub(crate) groups: Vec<EntityGroup>,
    #[serde(default)]
    pub(crate) indexes: Vec<EntityIndex>,
    /// For the entities whose version was raised, if all groups answer in time.
    #[serde(default)]
    pub(crate) migrations: Vec<Migration>,
    #[serde(default)]
    pub(crate) lags: Lags,
    /// Why there are no groups yet.
    pub(crate) waits_for: Option<String>,
}

/// What the check before a deploy compares a program's indexes with.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct StoredIndexes {
    /// The number of all groups.
    pub(crate) groups: usize,
    pub(crate) indexes: Vec<StoredIndex>,
    /// Whether all members can send the terms of keys with a snapshot.
    pub(crate) has_terms: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RecoverOrder {
    dry_run: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct SetOrder {
    state: Value,
}

pub(crate) fn consensus(state: &AppState) -> Result<Arc<Consensus>, Problem> {
    Consensus::of(&state.core).ok_or_else(|| Problem::refused(&Refusal::Stopping))
}

pub(crate) fn routes(config: &mut web::ServiceConfig) {
    config
        .service(only_get(STATUS, web::get().to(show_status)))
        .service(only_get(KEYS, web::get().to(list_keys)))
        .service(only_get(KEY, web::get().to(show_key)))
        .service(only_get(ELEMENTS, web::get().to(list_elements)))
        .service(only_get(LARGEST, web::get().to(list_largest)))
        .service(only_get(INDEXES, web::get().to(list_indexes)))
        .service(only_post(REINDEX, web::post().to(reindex)))
        .service(only_post(SET_KEY, web::post().to(set_key)))
        .service(only_post(DELETE_KEY, web::post().to(delete_key)))
        .service(only_post(RECOVER, web::post().to(recover)))
        .service(only_post(SNAPSHOT, web::post().to(snapshot)))
        .service(only_post(RELEASE, web::post().to(release)))
        .service(only_post(RESTORE, web::post().to(restore)));
}

pub(crate) fn describe(api: &mut Api) {
    let entity = || text(1, HIDDEN.len() + 32);
    let key = || text(1, KEY_BYTES_MAX);

    api.route(&format!("GET {STATUS}"), "The groups of entities").answers::<EntityStatus>(200);

    api.route(&format!("GET {KEYS}"), "The keys of an entity")
        .needs("entity", entity(), "Its name")
        .query("prefix", key(), "How the keys begin")
        .query("after", key(), "The last key of the page before")
        .query("limit", number(1, KEYS_MAX as u64), "The most keys of a page")
        .answers::<EntityKeys>(200);
    api.route(&format!("GET {KEY}"), "One key of an entity")
        .needs("entity", entity(), "Its name")
        .needs("key", key(), "The key")
        .answers::<EntityKey>(200);
    api.route(&format!("GET {ELEMENTS}"), "The elements of a collection")
        .needs("entity", entity(), "Its name")
        .needs("key", key(), "The key")
        .needs("field", text(0, KEY_BYTES_MAX), "The field that is the collection")
        .query("after", text(0, 2 * KEY_BYTES_MAX), "The `next` of the page before")
        .query("reverse", json!({ "type": "boolean" }), "The last element comes first")
        .query("limit", number(1, KEYS_MAX as u64), "The most elements of a page")
        .answers::<ElementPage>(200);
    api.route(&format!("GET {LARGEST}"), "The keys with the largest collections")
        .answers::<Vec<LargeKey>>(200);
    api.route(&format!("GET {INDEXES}"), "The definitions under which the indexes are stored")
        .answers::<StoredIndexes>(200);
    api.route(&format!("POST {REINDEX}"), "Rebuilds the indexes of an entity")
        .needs("entity", entity(), "Its name")
        .answers::<Value>(200);

    api.route(&format!("POST {SET_KEY}"), "Replaces the state of a key")
        .needs("entity", entity(), "Its name")
        .needs("key", key(), "The key")
        .takes::<SetOrder>()
        .answers::<Value>(200);
    api.route(&format!("POST {DELETE_KEY}"), "Deletes the state, the runs and the timers of a key")
        .needs("entity", entity(), "Its name")
        .needs("key", key(), "The key")
        .answers::<Value>(200);

    api.route(&format!("POST {RECOVER}"), "Restarts the groups that are lost")
        .takes::<RecoverOrder>()
        .answers::<Vec<RecoveredGroup>>(200);

    api.route(&format!("POST {SNAPSHOT}"), "Takes the snapshot for a backup").answers::<TakenSnapshot>(200);
    api.route(&format!("POST {RELEASE}"), "Frees a snapshot that has been read")
        .takes::<TakenSnapshot>()
        .answers::<Value>(200);
    api.route(&format!("POST {RESTORE}"), "Begins or finishes a restore")
        .takes::<RestoreOrder>()
        .answers::<RestoreAnswer>(200);
}

/// Without the names of keys, which are users' data.
async fn migrations_of(local: &NodeState) -> Vec<Migration> {
    let of_kind = async |kind| {
        let migration = tokio::time::timeout(MIGRATIONS_WITHIN, migrations::status(&local.caller, kind))
            .await
            .ok()?
            .ok()?;
        Some(Migration { failures: Vec::new(), ..migration })
    };
    let raised = local.entities.values().filter(|kind| kind.version > 1);
    futures_util::future::join_all(raised.map(&of_kind)).await.into_iter().flatten().collect()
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
    let lags = tokio::time::timeout(LAGS_WITHIN, local.caller.ask(0, ReadLags {}));
    let lags = async { lags.await.ok().and_then(Result::ok).unwrap_or_default() };
    let (groups, indexes, migrations, lags) = match waits_for {
        None => {
            futures_util::future::join4(
                status::groups(local),
                indexes::status(local),
                migrations_of(local),
                lags,
            )
            .await
        }
        Some(_) => Default::default(),
    };
    Ok(Json(EntityStatus {
        entities: local.entities.values().map(|kind| kind.present_name.to_owned()).collect(),
        groups,
        indexes,
        migrations,
        lags,
        waits_for,
    }))
}

/// The name under which an entity is stored. The program need not have it if it has keys.
pub(super) async fn entity_in<'a>(query: &'a Query, consensus: &Consensus) -> Result<&'a str, Problem> {
    let name = query.get("entity").unwrap_or_default();
    let NodeState { entities, caller, .. } = &*consensus.local;
    if let Some(kind) = entities.values().find(|kind| [kind.name, kind.present_name].contains(&name)) {
        return Ok(kind.name);
    }

    let stored = name.strip_prefix(HIDDEN).unwrap_or(name);
    let may_have_keys = is_service_name(stored) && !entities.contains_key(stored) && !consensus.is_unused();
    if may_have_keys
        && !keys::list(caller, STATE, stored, "", None, 1).await.map_err(of_a_read)?.keys.is_empty()
    {
        return Ok(stored);
    }
    let known = Vec::from_iter(entities.values().map(|kind| kind.present_name)).join(", ");
    let why = format!("no entity is named {:?}; there are: {known}", quoted(name));
    Err(Problem::not_found("unknown-service", why))
}

pub(super) async fn address_in(request: &HttpRequest, consensus: &Consensus) -> Result<Address, Problem> {
    let query = Query::parse_only(request, &["entity", "key"])?;
    Ok(Address::new(entity_in(&query, consensus).await?, query.get("key").unwrap_or_default().as_bytes())?)
}

pub(crate) fn flag(query: &Query, name: &str) -> Result<bool, Problem> {
    let given = query.get(name).map_or(Ok(false), |text| text.to_ascii_lowercase().parse());
    given.map_err(|_| Problem::bad_request("bad-parameter", format!("{name} is true or false")))
}

pub(crate) fn of_a_read(error: EntityError) -> Problem {
    Problem::from(error).of_a_read()
}

async fn list_keys(state: Data<AppState>, request: HttpRequest) -> Result<Json<EntityKeys>, Problem> {
    let query = Query::parse_only(&request, &["entity", "prefix", "after", "limit"])?;
    let consensus = consensus(&state)?;
    let entity = entity_in(&query, &consensus).await?;
    let most = query.number("limit", 1, KEYS_MAX as u64)?.map_or(KEYS_MAX, |limit| limit as usize);
    let (prefix, after) = (query.get("prefix").unwrap_or_default(), query.get("after"));
    EntityError::limit("bytes in a key", prefix.len().max(after.map_or(0, str::len)), KEY_BYTES_MAX)?;

    if consensus.is_unused() {
        return Ok(Json(EntityKeys::default()));
    }
    keys::list(&consensus.local.caller, STATE, entity, prefix, after, most).await.map(Json).map_err(of_a_read)
}

async fn show_key(state: Data<AppState>, request: HttpRequest) -> Result<Json<EntityKey>, Problem> {
    let consensus = consensus(&state)?;
    let address = address_in(&request, &consensus).await?;

    if consensus.is_unused() {
        return Ok(Json(EntityKey::unused(consensus.local.caller.likely_layout().group_of(&address))));
    }
    keys::show(&consensus.local.caller, &address).await.map(Json).map_err(of_a_read)
}

async fn list_elements(state: Data<AppState>, request: HttpRequest) -> Result<Json<ElementPage>, Problem> {
    let query = Query::parse_only(&request, &["entity", "key", "field", "after", "reverse", "limit"])?;
    let consensus = consensus(&state)?;
    let address =
        Address::new(entity_in(&query, &consensus).await?, query.get("key").unwrap_or_default().as_bytes())?;

    let cursor = |text| {
        let key = BASE64_URL_SAFE_NO_PAD.decode(text).ok().filter(|key| key.len() <= KEY_BYTES_MAX);
        key.ok_or_else(|| Problem::bad_request("bad-parameter", "after takes the `next` of the page before"))
    };
    let wanted = WantedElements {
        field: query.get("field").unwrap_or_default().to_owned(),
        after: query.get("after").map(cursor).transpose()?.map(Into::into),
        is_reversed: flag(&query, "reverse")?,
        most: query.number("limit", 1, KEYS_MAX as u64)?.map_or(KEYS_MAX, |limit| limit as usize),
    };

    if consensus.is_unused() {
        return Ok(Json(ElementPage::default()));
    }
    keys::elements(&consensus.local.caller, address, &wanted).await.map(Json).map_err(of_a_read)
}

async fn list_largest(state: Data<AppState>, request: HttpRequest) -> Result<Json<Vec<LargeKey>>, Problem> {
    Query::parse_only(&request, &[])?;
    let consensus = consensus(&state)?;
    if consensus.is_unused() {
        return Ok(Json(Vec::new()));
    }

    let NodeState { entities, caller, .. } = &*consensus.local;
    let mut found = keys::largest(caller, LARGEST_KEYS).await.map_err(of_a_read)?;
    for LargeKey { entity, .. } in &mut found {
        // As commands take it.
        if let Some(kind) = entities.get(entity.as_str()) {
            *entity = kind.present_name.to_owned();
        } else if entities.values().any(|kind| kind.present_name == entity) {
            entity.insert_str(0, HIDDEN);
        }
    }
    Ok(Json(found))
}

async fn list_indexes(state: Data<AppState>, request: HttpRequest) -> Result<Json<StoredIndexes>, Problem> {
    Query::parse_only(&request, &[])?;
    let consensus = consensus(&state)?;
    let indexes = match consensus.is_unused() {
        true => Vec::new(),
        false => indexes::stored(&consensus.local).await.map_err(of_a_read)?,
    };
    let caller = &consensus.local.caller;
    Ok(Json(StoredIndexes {
        groups: caller.likely_layout().count,
        indexes,
        has_terms: caller.knows_rollouts(),
    }))
}

async fn reindex(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Json<Value>, Problem> {
    changes::only_query(&state, &request, payload).await?;
    let (query, consensus) = (Query::parse_only(&request, &["entity"])?, consensus(&state)?);
    let entity = entity_in(&query, &consensus).await?;
    if consensus.local.entities.get(entity).is_none_or(|kind| kind.indexes.is_empty()) {
        return Err(Problem::bad_request("bad-parameter", format!("{entity} has no index")));
    }

    if !consensus.is_unused() {
        let partly = |error| Problem::unknown(format!("not all groups have begun; run it again: {error}"));
        indexes::rebuild(&consensus.local.caller, entity).await.map_err(partly)?;
    }
    Ok(Json(json!({})))
}

async fn set_key(
    state: Data<AppState>,
    request: HttpRequest,
    user: LoggedIn,
    payload: Payload,
) -> Result<Json<Value>, Problem> {
    input::same_origin(&request)?;
    let consensus = consensus(&state)?;
    let address = address_in(&request, &consensus).await?;
    let body = input::body(&request, payload, STATE_JSON_BYTES_MAX, state.request_timeout).await?;
    let order: SetOrder = input::json(&request, &body, r#"{"state": {"cents": 500}}"#)?;

    let json = order.state.to_string().into_bytes();
    keys::repair(&consensus.local.caller, address, SET, json.into(), user.name()).await?;
    Ok(Json(json!({})))
}

async fn delete_key(
    state: Data<AppState>,
    request: HttpRequest,
    user: LoggedIn,
    payload: Payload,
) -> Result<Json<Value>, Problem> {
    changes::only_query(&state, &request, payload).await?;
    let consensus = consensus(&state)?;
    let address = address_in(&request, &consensus).await?;

    keys::repair(&consensus.local.caller, address, DELETE, Default::default(), user.name()).await?;
    Ok(Json(json!({})))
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

fn versions(local: &NodeState) -> EntityVersions {
    local.entities.values().map(|kind| (kind.name.to_owned(), kind.version)).collect()
}

async fn snapshot(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Json<TakenSnapshot>, Problem> {
    changes::nothing(&state, &request, payload).await?;
    let consensus = consensus(&state)?;
    let id = if consensus.is_unused() {
        backup::EMPTY.to_owned()
    } else {
        backup::snapshot(&consensus.local).await?
    };
    Ok(Json(TakenSnapshot { snapshot: id, entities: versions(&consensus.local) }))
}

async fn release(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Json<Value>, Problem> {
    let TakenSnapshot { snapshot, .. } =
        changes::needed(&state, &request, payload, r#"{"snapshot": "ID"}"#).await?;
    if snapshot != backup::EMPTY {
        let id =
            snapshot.parse().map_err(|_| Problem::bad_request("bad-body", "that is no id of a snapshot"))?;
        backup::release(&consensus(&state)?.local.caller, id);
    }
    Ok(Json(json!({})))
}

async fn restore(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Json<RestoreAnswer>, Problem> {
    let order = changes::needed(&state, &request, payload, r#"{"step": "begin", "backup": "ID"}"#).await?;
    let caller = consensus(&state)?.local.caller.clone();
    let entities = Some(versions(&consensus(&state)?.local));
    let finishes = matches!(order, RestoreOrder::Finish(_));
    let done = match order {
        RestoreOrder::Check(_id) => caller.require_upgrade("the entities of this backup"),
        RestoreOrder::Follow(_id) => caller.require_archive(),
        RestoreOrder::Begin(id) => backup::begin(&caller, &id).await,
        RestoreOrder::Finish(id) => backup::finish(&caller, &id).await,
    };

    let why = "the cluster has entities, and these cannot be merged with a backup. Restore it into a new cluster \
        that no client has written to, or name the other modules with --only";
    match done {
        Err(EntityError::Conflict) => Err(Problem::conflict("has-entities", why)),
        // A restore does not undo `entities close`, so the command must not report that the entities serve.
        Ok(()) if finishes => {
            let lags = caller.ask(0, ReadLags {});
            let lags = tokio::time::timeout(LAGS_WITHIN, lags).await.ok().and_then(Result::ok);
            Ok(Json(RestoreAnswer { closed: lags.map(|lags| lags.closed), entities }))
        }
        done => Ok(done.map(|()| Json(RestoreAnswer { closed: None, entities }))?),
    }
}
