//! The routes by which operators migrate an entity, and repair single elements.

use crate::call::api::inspect::ElementRepair;
use crate::call::api::method::{Kind, REPAIR_ELEMENT};
use crate::error::EntityError;
use crate::group::consensus::Consensus;
use crate::group::operate::keys;
use crate::group::operate::migrations::{self, Migration};
use crate::service::admin::ELEMENT;
use crate::service::admin::{STATE_JSON_BYTES_MAX, address_in, consensus, entity_in, of_a_read};
use crate::store::rows::KEY_BYTES_MAX;
use actix_web::HttpRequest;
use actix_web::web::{self, Data, Json, Payload};
use ringwork_core::wire::codec;
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::openapi::{Api, text};
use ringwork_http::front::{AppState, Problem, changes, only_get, only_post};
use ringwork_server::modules::LoggedIn;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

pub(crate) const MIGRATE: &str = "/admin/entities/migrate";
/// This names keys, so it needs the permission for backups.
pub(crate) const MIGRATION: &str = "/admin/backup/entities/migration";

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ElementOrder {
    /// The field that is the collection.
    field: String,
    /// The key in a map as JSON, or the number in a log.
    element: String,
    change: ElementChange,
    /// Only checks the change.
    dry_run: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum ElementChange {
    Set(Value),
    Delete,
}

pub(crate) fn routes(config: &mut web::ServiceConfig) {
    config
        .service(only_post(MIGRATE, web::post().to(migrate)))
        .service(only_get(MIGRATION, web::get().to(show_migration)))
        .service(only_post(ELEMENT, web::post().to(repair_element)));
}

pub(crate) fn describe(api: &mut Api) {
    let entity = || text(1, 32);
    api.route(&format!("POST {MIGRATE}"), "Begins to convert all keys of an entity to its present version")
        .needs("entity", entity(), "Its name")
        .answers::<Value>(200);
    api.route(&format!("GET {MIGRATION}"), "How far the keys of an entity are converted")
        .needs("entity", entity(), "Its name")
        .answers::<Migration>(200);
    api.route(&format!("POST {ELEMENT}"), "Replaces or deletes one element of a collection")
        .needs("entity", entity(), "Its name")
        .needs("key", text(1, KEY_BYTES_MAX), "The key")
        .takes::<ElementOrder>()
        .answers::<Value>(200);
}

async fn kind_in(request: &HttpRequest, consensus: &Consensus) -> Result<Kind, Problem> {
    let query = Query::parse_only(request, &["entity"])?;
    let entity = entity_in(&query, consensus).await?;
    let lacking = || Problem::not_found("unknown-service", format!("this program has no entity {entity}"));
    consensus.local.entities.get(entity).copied().ok_or_else(lacking)
}

async fn migrate(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Json<Value>, Problem> {
    changes::only_query(&state, &request, payload).await?;
    let consensus = consensus(&state)?;
    let kind = kind_in(&request, &consensus).await?;

    if !consensus.is_unused() {
        migrations::begin(&consensus.local.caller, &kind).await?;
    }
    Ok(Json(json!({})))
}

async fn show_migration(state: Data<AppState>, request: HttpRequest) -> Result<Json<Migration>, Problem> {
    let consensus = consensus(&state)?;
    let kind = kind_in(&request, &consensus).await?;
    if consensus.is_unused() {
        return Ok(Json(Migration::of(&kind, 0)));
    }
    migrations::status(&consensus.local.caller, &kind).await.map(Json).map_err(of_a_read)
}

async fn repair_element(
    state: Data<AppState>,
    request: HttpRequest,
    user: LoggedIn,
    payload: Payload,
) -> Result<Json<Value>, Problem> {
    input::same_origin(&request)?;
    let consensus = consensus(&state)?;
    let address = address_in(&request, &consensus).await?;
    let body = input::body(&request, payload, STATE_JSON_BYTES_MAX, state.request_timeout).await?;
    let example = r#"{"field": "history", "element": "17", "change": {"set": 500}, "dry_run": true}"#;
    let ElementOrder { field, element, change, dry_run } = input::json(&request, &body, example)?;

    let json = match change {
        ElementChange::Set(value) => Some(value.to_string()),
        ElementChange::Delete => None,
    };
    let repair =
        codec::encode(&ElementRepair { field, element, json, is_dry: dry_run }).map_err(EntityError::from)?;

    let caller = &consensus.local.caller;
    caller.require_migrations()?;
    let before = keys::repair(caller, address, REPAIR_ELEMENT, repair.into(), user.name()).await?;
    let before: Value =
        serde_json::from_slice(&before).map_err(|error| Problem::unknown(error.to_string()))?;
    Ok(Json(json!({ "before": before })))
}
