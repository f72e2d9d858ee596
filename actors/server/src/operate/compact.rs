//! The routes of `ringwork compact`: a node frees the space of deleted data now.

use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::changes::{answer, nothing};
use ringwork_http::front::input::Query;
use ringwork_http::front::{AppState, Problem};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `POST` starts a compaction on the asked node, and `GET` shows its state.
pub const PATH: &str = "/admin/compact";

/// The state of the compactions that were asked for.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Compaction {
    /// Whether one runs or waits.
    pub running: bool,
    /// The parts of the store that it has yet to rewrite.
    pub keyspaces_left: u64,
    /// The size of the store. It changes when the compaction ends.
    pub store_bytes: u64,
    /// The free space that the last one would have needed to rewrite all parts; 0 if it had enough.
    #[serde(default)]
    pub needed_bytes: u64,
}

pub(super) fn routes(config: &mut web::ServiceConfig) {
    let others =
        async |request: HttpRequest| Problem::method(request.method().as_str(), "GET, HEAD, POST").response();
    config.service(web::resource(PATH).get(show).post(begin).default_service(web::to(others)));
}

fn compaction(state: &AppState) -> Compaction {
    let usage = state.core.store.space().map(|space| space.usage()).unwrap_or_default();
    let (asked, done) = usage.compactions;
    Compaction {
        running: asked > done,
        keyspaces_left: usage.keyspaces_left,
        store_bytes: usage.used_bytes,
        needed_bytes: usage.needed_bytes,
    }
}

async fn show(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    answer(Query::parse_only(&request, &[]).map(|_| compaction(&state)))
}

async fn begin(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    answer(nothing(&state, &request, payload).await.and_then(|()| {
        if state.core.lacks_inodes() {
            let why = "the disk is out of inodes; delete files of other programs there";
            return Err(Problem::refused(&Refusal::Unavailable(why.to_owned())));
        }
        state.core.store.space().inspect(|space| space.compact());
        Ok(compaction(&state))
    }))
}
