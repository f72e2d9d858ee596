//! The routes of `ringwork wait safe` and `ringwork accept-loss`, and the probe of the network for `ringwork doctor`.

use actix_web::web::{self, Payload};
use actix_web::{HttpRequest, HttpResponse};
use ringwork_cluster::context::reachability::{self, BrokenRoute};
use ringwork_cluster::operator::safety::{self, Safety};
use ringwork_http::front::changes::{answer, nothing};
use ringwork_http::front::input::Query;
use ringwork_http::front::{AppState, Problem, only_get};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// `GET` answers with [`Safety`].
pub const PATH: &str = "/admin/safety";
/// `POST` answers with [`AcceptedLoss`].
pub const ACCEPT_PATH: &str = "/admin/accept-loss";
/// `GET` answers with [`NetworkProbe`].
pub const NETWORK_PATH: &str = "/admin/network";

/// The result of trying the network between the members.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct NetworkProbe {
    /// The routes that do not carry data.
    pub broken: Vec<BrokenRoute>,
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
    config.service(only_get(NETWORK_PATH, web::get().to(probe)));
    config.service(web::resource(ACCEPT_PATH).post(accept).default_service(web::to(others)));
}

async fn show(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    match Query::parse_only(&request, &[]) {
        Ok(_) => HttpResponse::Ok().json(Safety::of(&state.core).await),
        Err(problem) => problem.response(),
    }
}

async fn probe(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    match Query::parse_only(&request, &[]) {
        Ok(_) => {
            HttpResponse::Ok().json(NetworkProbe { broken: reachability::between_members(&state.core).await })
        }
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
