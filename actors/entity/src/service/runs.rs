//! The routes with which operators list, retry and cancel the runs of workflows.

use crate::call::wire::protocol::Control;
use crate::call::wire::requests::ControlRun;
use crate::error::EntityError;
use crate::group::operate::keys;
use crate::service::admin::{consensus, entity_in, of_a_read};
use crate::store::rows::{Address, KEY_BYTES_MAX, RUNS, STUCK};
use crate::store::runs::NAME_BYTES_MAX;
use actix_web::HttpRequest;
use actix_web::web::{self, Data, Json, Payload};
use futures_util::{StreamExt, TryStreamExt, stream};
use ringwork_http::front::input::Query;
use ringwork_http::front::openapi::{Api, text};
use ringwork_http::front::problem::quoted;
use ringwork_http::front::{AppState, Problem, changes, only_get, only_post};
use ringwork_server::operate::runs::{CANCEL, DROP, LIST, RETRY, RunPage};
use serde_json::{Value, json};

const CONTROLS: [(&str, Control, &str); 3] = [
    (RETRY, Control::Retry, "Retries a failing or stuck workflow run"),
    (CANCEL, Control::Cancel, "Cancels a run, which can then compensate"),
    (DROP, Control::Drop, "Ends a run at once"),
];
const PAGE_KEYS: usize = 100;
const KEYS_AT_A_TIME: usize = 16;

pub(super) fn routes(config: &mut web::ServiceConfig) {
    config.service(only_get(LIST, web::get().to(list)));
    for (path, order, _) in CONTROLS {
        config.service(only_post(
            path,
            web::post().to(move |state, request, payload| control(order, state, request, payload)),
        ));
    }
}

pub(super) fn describe(api: &mut Api) {
    let (entity, key) = (|| text(1, 32), || text(1, KEY_BYTES_MAX));
    api.route(&format!("GET {LIST}"), "The runs of an entity's workflows")
        .needs("entity", entity(), "Its name")
        .query("prefix", key(), "How the keys begin")
        .query("after", key(), "The `next` of the page before")
        .query("stuck", json!({ "type": "boolean" }), "Only those that are stuck")
        .answers::<RunPage>(200);

    for (path, _, summary) in CONTROLS {
        api.route(&format!("POST {path}"), summary)
            .needs("entity", entity(), "Its name")
            .needs("key", key(), "The key")
            .needs("run", text(1, NAME_BYTES_MAX), "The name of the run")
            .answers::<Value>(200);
    }
}

async fn list(state: Data<AppState>, request: HttpRequest) -> Result<Json<RunPage>, Problem> {
    let (query, consensus) =
        (Query::parse_only(&request, &["entity", "prefix", "after", "stuck"])?, consensus(&state)?);
    let (entity, caller) = (entity_in(&query, &consensus).await?, &consensus.local.caller);
    let (prefix, after) = (query.get("prefix").unwrap_or_default(), query.get("after"));
    EntityError::limit("bytes in a key", prefix.len().max(after.map_or(0, str::len)), KEY_BYTES_MAX)?;
    let only_stuck = super::admin::flag(&query, "stuck")?;
    if consensus.is_unused() {
        return Ok(Json(RunPage::default()));
    }

    let page = keys::list(caller, if only_stuck { STUCK } else { RUNS }, entity, prefix, after, PAGE_KEYS)
        .await
        .map_err(of_a_read)?;
    let of_key = async |key: String| keys::runs(caller, Address::new(entity, key.as_bytes())?, 0).await;
    let mut runs = stream::iter(page.keys)
        .map(&of_key)
        .buffered(KEYS_AT_A_TIME)
        .try_concat()
        .await
        .map_err(of_a_read)?;
    runs.retain(|run| !only_stuck || run.state == "stuck");
    Ok(Json(RunPage { runs, next: page.next }))
}

async fn control(
    order: Control,
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Json<Value>, Problem> {
    changes::only_query(&state, &request, payload).await?;
    let (query, consensus) = (Query::parse_only(&request, &["entity", "key", "run"])?, consensus(&state)?);
    let [key, name] = ["key", "run"].map(|name| query.get(name).unwrap_or_default());
    let (address, caller) =
        (Address::new(entity_in(&query, &consensus).await?, key.as_bytes())?, &consensus.local.caller);

    // With the id, a repeated order cannot reach a later run of the same name.
    let runs =
        if consensus.is_unused() { Vec::new() } else { keys::runs(caller, address.clone(), 0).await? };
    let missing = || {
        Problem::not_found(
            "unknown-run",
            format!("this key has no run {:?}; it may have ended", quoted(name)),
        )
    };
    let run = runs.iter().find(|run| run.name == name).ok_or_else(missing)?;

    let is_found: bool = caller
        .ask(caller.layout().await?.group_of(&address), ControlRun { address, run: run.id, control: order })
        .await?;
    if is_found { Ok(Json(json!({}))) } else { Err(missing()) }
}
