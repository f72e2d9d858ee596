//! The routes of `ringwork wait` and `ringwork accept-loss`, and the findings for `ringwork doctor`.

use actix_web::web::{self, Payload};
use actix_web::{HttpRequest, HttpResponse};
use ringwork_cluster::operator::safety::{self, Safety};
use ringwork_cluster::operator::sparing;
use ringwork_cluster::operator::verdicts::Finding;
use ringwork_http::front::changes::{answer, needed, nothing};
use ringwork_http::front::input::Query;
use ringwork_http::front::{AppState, Problem, only_get, only_post};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// `GET` answers with [`Safety`].
pub const PATH: &str = "/admin/safety";
/// `POST` answers with [`Spared`].
pub const SPARE_PATH: &str = "/admin/safety/spare";
/// `POST` answers with [`AcceptedLoss`].
pub const ACCEPT_PATH: &str = "/admin/accept-loss";
/// `GET` answers with [`Examination`].
pub const FINDINGS_PATH: &str = "/admin/findings";

/// The result of asking all members, and of trying the network between them.
#[derive(Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Examination {
    /// Those that others may follow from come first.
    pub findings: Vec<Finding>,
}

/// Asks whether a node may stop.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SpareOrder {
    /// Whether it will stop in any case. If that holds for all nodes that run, they do not wait for each other.
    is_deleted: bool,
}

/// Whether the cluster can spare the asked node.
#[derive(Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Spared {
    /// Why not, in words. If it is null, no other node is spared for the next five seconds.
    pub obstacle: Option<String>,
}

/// What is served again.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct AcceptedLoss {
    /// For each module, the partitions whose keys have lost data.
    pub lost: BTreeMap<String, Vec<u16>>,
}

pub(super) fn routes(config: &mut web::ServiceConfig) {
    let others = async |request: HttpRequest| Problem::method(request.method().as_str(), "POST").response();
    config.service(only_get(PATH, web::get().to(show)));
    config.service(only_post(SPARE_PATH, web::post().to(spare)));
    config.service(only_get(FINDINGS_PATH, web::get().to(examine)));
    config.service(web::resource(ACCEPT_PATH).post(accept).default_service(web::to(others)));
}

async fn show(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    match Query::parse_only(&request, &[]) {
        Ok(_) => HttpResponse::Ok().json(Safety::of(&state.core).await),
        Err(problem) => problem.response(),
    }
}

async fn spare(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let spared = async {
        let SpareOrder { is_deleted } = needed(&state, &request, payload, r#"{"is_deleted": false}"#).await?;
        Ok(Spared { obstacle: sparing::obstacle(&state.core, is_deleted).await })
    };
    answer(spared.await)
}

async fn examine(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    match Query::parse_only(&request, &[]) {
        Ok(_) => HttpResponse::Ok().json(Examination { findings: safety::examine(&state.core).await }),
        Err(problem) => problem.response(),
    }
}

async fn accept(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let accepted = async {
        nothing(&state, &request, payload).await?;
        Ok(AcceptedLoss { lost: safety::accept_loss(&state.core).await.map_err(super::admin::refused)? })
    };
    answer(accepted.await)
}
