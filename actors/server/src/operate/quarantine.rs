//! The routes of `ringwork quarantine`: the calls that have crashed a node.

use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_cluster::context::quarantine;
use ringwork_cluster::outbox::failing;
use ringwork_core::internal::quarantine::{Report, scope, shown_key};
use ringwork_http::front::changes::{answer, optional};
use ringwork_http::front::input::Query;
use ringwork_http::front::problem::quoted;
use ringwork_http::front::{AppState, Problem, only_get, only_post};
use ringwork_platform::metrics::Metrics;
use ringwork_runtime::node::NodeCore;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The route that lists the calls in quarantine.
pub const LIST: &str = "/admin/quarantine";
/// The route that releases one call by its id, or all calls.
pub const RELEASE: &str = "/admin/quarantine/release";
const EXAMPLE: &str = r#"{"id": "5f0c1b7a9e3d2c48"}"#;

#[derive(Deserialize, Default, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReleaseBody {
    id: Option<String>,
}

/// A call that has crashed a node.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct QuarantinedCall {
    /// Names the call in `POST /admin/quarantine/release`.
    pub id: String,
    /// The module that received the call.
    pub module: String,
    /// The key of the call. Bytes that are not UTF-8 are replaced.
    pub key: String,
    /// The method, message, command or effect.
    pub method: String,
    /// The node that it has ended.
    pub node: String,
    /// How the call ended the node.
    pub cause: String,
    /// "this call", "the method for this key" or "the method for all keys".
    pub refused: String,
    /// In milliseconds since 1970.
    pub at_ms: u64,
    /// When it is released by itself; null if only an operator does that.
    pub until_ms: Option<u64>,
}

/// Calls that have crashed a node, the oldest one first.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct QuarantinedCalls {
    /// The calls in quarantine or, after a release, the calls that were released.
    pub calls: Vec<QuarantinedCall>,
    /// Why not all jobs of released calls were retried now.
    pub problems: Vec<String>,
}

impl QuarantinedCalls {
    fn of(reports: Vec<Report>, problems: Vec<String>) -> Self {
        let shown = |report: &Report| {
            let Report { call, node, cause, at_ms, until_ms, .. } = report.clone();
            QuarantinedCall {
                id: call.id(),
                key: String::from_utf8_lossy(&call.key).into_owned(),
                module: call.module,
                method: call.method,
                node,
                cause,
                refused: scope(&reports, report).to_owned(),
                at_ms,
                until_ms,
            }
        };
        Self { calls: reports.iter().map(shown).collect(), problems }
    }
}

/// The calls in quarantine, in words.
pub(super) fn described(node: &NodeCore) -> Vec<String> {
    let reports = node.quarantined();
    reports.iter().map(|report| format!("{report}, so {} is refused", scope(&reports, report))).collect()
}

pub(super) fn routes(config: &mut web::ServiceConfig) {
    config.service(only_get(LIST, web::get().to(list))).service(only_post(RELEASE, web::post().to(release)));
}

async fn list(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    answer(
        Query::parse_only(&request, &[]).map(|_| QuarantinedCalls::of(state.core.quarantined(), Vec::new())),
    )
}

async fn release(
    state: web::Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<web::Json<QuarantinedCalls>, Problem> {
    let ReleaseBody { id } = optional(&state, &request, payload, EXAMPLE).await?;
    let released = quarantine::release(&state.core, id.clone()).await.map_err(Problem::administration)?;
    if let Some(id) = id.filter(|_| released.is_empty()) {
        let why = format!("no call with the id {:?} is in quarantine", quoted(&id));
        return Err(Problem::not_found("not-quarantined", why));
    }

    let mut retried = failing::retry_quarantined(&state.core).await;
    retried.problems.extend(retried.more.then(|| "more jobs fail than are handled at a time".to_owned()));
    Ok(web::Json(QuarantinedCalls::of(released, retried.problems)))
}

pub(super) fn add_metrics(node: &NodeCore, metrics: &mut Metrics) {
    let mut counts = BTreeMap::<_, u64>::new();
    for Report { call, .. } in node.quarantined() {
        *counts.entry((call.module, shown_key(&call.key), call.method)).or_default() += 1;
    }

    let help = "Calls that have crashed or blocked a node and are refused, by `module`, `key` and `method`.";
    let mut series = metrics.gauge("quarantined_calls", help);
    for ((module, key, method), count) in counts {
        series.with(&[("module", &module), ("key", &key), ("method", &method)], count);
    }
}
