//! The routes for the history of a key, and for the list of the runs that have ended.

use crate::call::wire::protocol::RunSearch;
use crate::call::wire::requests::ReadHistory;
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
use ringwork_http::front::openapi::Api;
use ringwork_http::front::{AppState, Problem, only_get};
use ringwork_server::operate::runs::{self, ENDED, EndedRunPage, HISTORY, KeyHistory, TIME_MS_MAX};

pub(super) fn routes(config: &mut web::ServiceConfig) {
    config.service(only_get(HISTORY, web::get().to(show))).service(only_get(ENDED, web::get().to(list)));
}

pub(super) fn describe(api: &mut Api) {
    runs::describe_history(api, KEY_BYTES_MAX, NAME_BYTES_MAX);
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
    caller.ask(group, ReadHistory { address }).await.map(Json).map_err(of_a_read)
}

fn search_in(query: &Query, entity: &str) -> Result<RunSearch, Problem> {
    let wrong = |why: &str| Problem::bad_request("bad-parameter", why);
    let first = index_at(query.number("since_ms", 0, TIME_MS_MAX)?.unwrap_or(0));
    let mut end = index_at(query.number("until_ms", 0, TIME_MS_MAX)?.unwrap_or(TIME_MS_MAX));
    if let Some(after) = query.get("after") {
        let row = BASE64_URL_SAFE_NO_PAD.decode(after).ok().filter(|row| run_of(row).is_some());
        let row = row.ok_or_else(|| wrong("after takes the `next` of the page before"))?;
        end = end.min(Bytes::from(row));
    }
    Ok(RunSearch {
        entity: entity.to_owned(),
        prefix: query.get("prefix").unwrap_or_default().to_owned(),
        workflow: query.get("workflow").map(str::to_owned),
        outcome: runs::outcome_in(query)?,
        first: Blob(first),
        end: Blob(end),
        most: runs::PAGE_RUNS,
    })
}

async fn list(state: Data<AppState>, request: HttpRequest) -> Result<Json<EndedRunPage>, Problem> {
    let names = ["entity", "prefix", "workflow", "outcome", "since_ms", "until_ms", "after"];
    let query = Query::parse_only(&request, &names)?;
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
