//! The routes of `ringwork outbox`: the timers, messages and effects that keep failing.

use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_cluster::outbox::failing::{self, FailingJobs, Order};
use ringwork_core::module::call_id::CallId;
use ringwork_http::front::changes::{answer, needed, optional};
use ringwork_http::front::input::Query;
use ringwork_http::front::{AppState, Problem, only_get, only_post};
use serde::Deserialize;

const EXAMPLE: &str = r#"{"id": "019b5a3c41f20000d3a41c8e77b0f912"}"#;

#[derive(Deserialize, Default, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RetryBody {
    #[schemars(with = "Option<String>")]
    id: Option<CallId>,
}

#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DropBody {
    #[schemars(with = "String")]
    id: CallId,
}

pub(super) fn routes(config: &mut web::ServiceConfig) {
    config
        .service(only_get("/admin/outbox", web::get().to(list)))
        .service(only_post("/admin/outbox/retry", web::post().to(retry)))
        .service(only_post("/admin/outbox/drop", web::post().to(drop_one)));
}

async fn list(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    answer(carry_out(&state, Query::parse_only(&request, &[]).map(|_| Order::List)).await)
}

async fn retry(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let body = optional(&state, &request, payload, EXAMPLE).await;
    answer(carry_out(&state, body.map(|RetryBody { id }| Order::Retry(id))).await)
}

async fn drop_one(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let body = needed(&state, &request, payload, EXAMPLE).await;
    answer(carry_out(&state, body.map(|DropBody { id }| Order::Drop(id))).await)
}

async fn carry_out(state: &AppState, order: Result<Order, Problem>) -> Result<FailingJobs, Problem> {
    let order = order?;
    let found = failing::order(&state.core, order).await;
    match order {
        Order::Retry(Some(id)) | Order::Drop(id) if found.jobs.is_empty() && found.problems.is_empty() => {
            Err(Problem::not_found(
                "not-failing",
                format!("no timer, message or effect with the id {id} fails"),
            ))
        }
        _ => Ok(found),
    }
}
