//! The routes for the history of a key, and for the list of the runs that have ended.

use crate::call::protocol::{Read, RunSearch};
use crate::group::operate::history::ended_runs;
use crate::service::admin::{address_in, consensus, entity_in, of_a_read};
use crate::store::history::{index_at, run_of};
use crate::store::rows::KEY_BYTES_MAX;
use crate::store::runs::NAME_BYTES_MAX;
use actix_web::HttpRequest;
use actix_web::web::{self, Data, Json};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use ringwork_core::wire::blob::Blob;
use ringwork_http::front::input::Query;
use ringwork_http::front::openapi::{Api, number, text};
use ringwork_http::front::{AppState, Problem, only_get};
use ringwork_server::operate::runs::{ENDED, EndedRunPage, HISTORY, KeyHistory, OUTCOMES};
use serde_json::json;

const PAGE_RUNS: usize = 100;
/// The end of the year 9999.
const TIME_MS_MAX: u64 = 253_402_300_800_000;

pub(super) fn routes(config: &mut web::ServiceConfig) {
    config.service(only_get(HISTORY, web::get().to(show))).service(only_get(ENDED, web::get().to(list)));
}

pub(super) fn describe(api: &mut Api) {
    api.route(&format!("GET {HISTORY}"), "The last calls and the ended runs of a key")
        .needs("entity", text(1, 32), "Its name")
        .needs("key", text(1, KEY_BYTES_MAX), "The key")
        .answers::<KeyHistory>(200);
    api.route(&format!("GET {ENDED}"), "The runs of an entity that have ended")
        .needs("entity", text(1, 32), "Its name")
        .query("workflow", text(1, NAME_BYTES_MAX), "Only those of this workflow")
        .query("outcome", json!({ "type": "string", "enum": OUTCOMES }), "Only those with this outcome")
        .query("since_ms", number(0, TIME_MS_MAX), "Only those that ended then or later")
        .query("until_ms", number(0, TIME_MS_MAX), "Only those that ended before")
        .query("after", text(1, 2 * KEY_BYTES_MAX), "The `next` of the page before")
        .answers::<EndedRunPage>(200);
}

async fn show(state: Data<AppState>, request: HttpRequest) -> Result<Json<KeyHistory>, Problem> {
    let consensus = consensus(&state)?;
    let address = address_in(&request, &consensus).await?;
    if consensus.is_unused() {
        return Ok(Json(KeyHistory::default()));
    }

    let caller = &consensus.local.caller;
    caller.require_history().map_err(of_a_read)?;
    let group = caller.layout().await.map_err(of_a_read)?.group_of(&address);
    caller.read(group, Read::History(address)).await.map(Json).map_err(of_a_read)
}

fn search_in(query: &Query, entity: &str) -> Result<RunSearch, Problem> {
    let wrong = |why: String| Problem::bad_request("bad-parameter", why);
    let [workflow, outcome] = ["workflow", "outcome"].map(|name| query.get(name).map(str::to_owned));
    if outcome.as_deref().is_some_and(|outcome| !OUTCOMES.contains(&outcome)) {
        return Err(wrong(format!("outcome is one of {}", OUTCOMES.join(", "))));
    }

    let first = index_at(query.number("since_ms", 0, TIME_MS_MAX)?.unwrap_or(0));
    let mut end = index_at(query.number("until_ms", 0, TIME_MS_MAX)?.unwrap_or(TIME_MS_MAX));
    if let Some(after) = query.get("after") {
        let row = BASE64_URL_SAFE_NO_PAD.decode(after).ok().filter(|row| run_of(row).is_some());
        let row = row.ok_or_else(|| wrong("after takes the `next` of the page before".to_owned()))?;
        end = end.min(Bytes::from(row));
    }
    Ok(RunSearch {
        entity: entity.to_owned(),
        workflow,
        outcome,
        first: Blob(first),
        end: Blob(end),
        most: PAGE_RUNS,
    })
}

async fn list(state: Data<AppState>, request: HttpRequest) -> Result<Json<EndedRunPage>, Problem> {
    let query =
        Query::parse_only(&request, &["entity", "workflow", "outcome", "since_ms", "until_ms", "after"])?;
    let consensus = consensus(&state)?;
    let search = search_in(&query, entity_in(&query, &consensus).await?)?;
    if consensus.is_unused() {
        return Ok(Json(EndedRunPage::default()));
    }

    let caller = &consensus.local.caller;
    caller.require_history().map_err(of_a_read)?;
    let (runs, next) = ended_runs(caller, search).await.map_err(of_a_read)?;
    Ok(Json(EndedRunPage { runs, next: next.map(|row| BASE64_URL_SAFE_NO_PAD.encode(&*row)) }))
}
