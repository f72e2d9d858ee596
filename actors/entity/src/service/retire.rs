//! The route by which operators cancel timers and messages in bulk.

use crate::error::EntityError;
use crate::group::operate::retire::{self, Choice, Place};
use crate::service::admin::{consensus, entity_in};
use actix_web::HttpRequest;
use actix_web::web::{self, Data, Json, Payload};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use ringwork_core::limits::STORE_KEY_BYTES_MAX;
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::openapi::{Api, text};
use ringwork_http::front::{AppState, Problem, only_post};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// It changes users' data, so it needs the permission for restores.
pub(crate) const RETIRE: &str = "/admin/restore/entities/retire";
const ORDER_BYTES_MAX: usize = 64 * 1024;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RetiredJobs {
    Timers,
    Messages,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RetireOrder {
    pub(crate) jobs: RetiredJobs,
    /// Only those that call this method.
    pub(crate) method: Option<String>,
    /// Only the timers with this name.
    pub(crate) name: Option<String>,
    /// Only those that call a key with this prefix.
    pub(crate) prefix: Option<String>,
    /// The `next` of the page before.
    pub(crate) after: Option<String>,
    /// Only lists them.
    pub(crate) dry_run: bool,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct RetiredPage {
    /// Describes each job that was cancelled, or that a dry run would cancel.
    pub(crate) found: Vec<String>,
    /// The number of ordered messages that were not cancelled, because they wait behind others.
    pub(crate) behind: u64,
    /// Null after the last page. Earlier pages can be empty, too.
    pub(crate) next: Option<String>,
}

pub(crate) fn routes(config: &mut web::ServiceConfig) {
    config.service(only_post(RETIRE, web::post().to(retire)));
}

pub(crate) fn describe(api: &mut Api) {
    api.route(&format!("POST {RETIRE}"), "Cancels a page of the timers or messages that call an entity")
        .needs("entity", text(1, 32), "Its name")
        .takes::<RetireOrder>()
        .answers::<RetiredPage>(200);
}

fn place_in(cursor: &str) -> Result<Place, Problem> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(cursor).unwrap_or_default();
    let parts = bytes.split_first_chunk().filter(|(_, row)| row.len() <= STORE_KEY_BYTES_MAX + 1);
    let place = parts.map(|(group, row)| (u16::from_be_bytes(*group), row.into()));
    place.ok_or_else(|| Problem::bad_request("bad-body", "after takes the `next` of the page before"))
}

async fn retire(
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Json<RetiredPage>, Problem> {
    input::same_origin(&request)?;
    let (query, consensus) = (Query::parse_only(&request, &["entity"])?, consensus(&state)?);
    let entity = entity_in(&query, &consensus).await?;
    let body = input::body(&request, payload, ORDER_BYTES_MAX, state.request_timeout).await?;
    let order: RetireOrder =
        input::json(&request, &body, r#"{"jobs": "timers", "method": "remind", "dry_run": true}"#)?;

    let is_of_timers = order.jobs == RetiredJobs::Timers;
    if order.name.is_some() && !is_of_timers {
        return Err(Problem::bad_request("bad-body", "only timers have a name"));
    }
    let place = order.after.as_deref().map(place_in).transpose()?.unwrap_or_default();
    if consensus.is_unused() {
        return Ok(Json(RetiredPage::default()));
    }

    let choice = Choice {
        entity,
        is_of_timers,
        method: order.method.as_deref(),
        timer: order.name.as_deref(),
        prefix: order.prefix.as_deref().unwrap_or_default(),
        is_dry: order.dry_run,
    };
    let page = retire::page(&consensus.local.caller, &choice, place).await.map_err(|error| match error {
        // Other jobs of the page may have been cancelled.
        EntityError::Refused(why) if !order.dry_run => Problem::unknown(format!("{why}; run it again")),
        error => error.into(),
    })?;

    let cursor =
        |(group, row): Place| BASE64_URL_SAFE_NO_PAD.encode([&group.to_be_bytes(), &row[..]].concat());
    Ok(Json(RetiredPage { found: page.found, behind: page.behind, next: page.next.map(cursor) }))
}
