//! The route through which an undelete or a rollback waits for the links to other clusters.

use super::routes::must_serve;
use actix_web::web::Payload;
use actix_web::{HttpRequest, web};
use ringwork_cluster::context::metadata::catch_up;
use ringwork_http::front::changes::needed;
use ringwork_http::front::input::Query;
use ringwork_http::front::{AppState, Problem};
use ringwork_replication::Replication;
use ringwork_replication::status::Awaited;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The route that a recovery polls until the links have caught up.
pub const PATH: &str = "/admin/restore/links";

/// What a recovery waits for.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Wanted {
    /// The modules that are being recovered.
    pub modules: Vec<String>,
    /// Whether this cluster also needs the writes of the others.
    pub both_ways: bool,
    /// From the previous answer.
    pub id: Option<u64>,
}

pub(super) async fn poll(
    state: web::Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Awaited, Problem> {
    Query::parse_only(&request, &[])?;
    let Wanted { modules, both_ways, id } =
        needed(&state, &request, payload, r#"{"modules": ["kv"], "both_ways": true}"#).await?;
    must_serve(&state)?;

    if id.is_none() {
        catch_up(&state.core).await;
    }
    let links: &Arc<Replication> = state.module()?;
    links.poll_for_recovery(&modules, both_ways, id).await.map_err(Problem::administration)
}
