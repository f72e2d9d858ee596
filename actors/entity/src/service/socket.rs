//! The routes for pages: one WebSocket for calls, events and watches, its client, and how to log in.
//! docs/browsers.md has the protocol.
//!
//! Reading order: `message` (what clients send), `operation` (one call or subscription), `replies`, `session`.

pub(crate) mod message;
mod operation;
mod replies;
mod session;

use crate::service::catalog::OpenEntity;
use crate::service::{admin, typescript};
use actix_web::http::Method;
use actix_web::http::header::CACHE_CONTROL;
use actix_web::web::{self, Data};
use actix_web::{HttpRequest, HttpResponse};
use ringwork_http::front::guest::Peer;
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::{AppState, Problem, only_get, websocket};
use ringwork_http::visitors::Options;
use ringwork_http::visitors::routes::Audience;
use ringwork_server::modules::Module;
use serde_json::json;
use session::Session;

const SOCKET: &str = "/entities/socket";
const CLIENT: &str = "/entities/client.js";
const LOGIN: &str = "/entities/login";

/// A program without any `allow` does not have these routes.
pub(super) fn add_to(module: Module, entity: &OpenEntity) -> Module {
    let mut routes = entity.open_routes();
    if routes.is_empty() {
        return module;
    }

    routes.extend([SOCKET, CLIENT, LOGIN].map(|path| (Method::GET, path.to_owned(), Audience::Unchecked)));
    module.open(routes).routes(|config| {
        config
            .service(only_get(SOCKET, web::get().to(open)))
            .service(only_get(CLIENT, web::get().to(client)))
            .service(only_get(LOGIN, web::get().to(login)));
    })
}

fn options(state: &AppState) -> Result<&Options, Problem> {
    Ok(&state.security.visitors().ok_or_else(Problem::closed_to_visitors)?.options)
}

async fn client(state: Data<AppState>) -> Result<HttpResponse, Problem> {
    let script = typescript::script(&OpenEntity::all(Some(&admin::consensus(&state)?.local)));
    Ok(HttpResponse::Ok()
        .content_type("text/javascript; charset=utf-8")
        .insert_header((CACHE_CONTROL, "no-cache"))
        .body(script))
}

async fn login(state: Data<AppState>) -> Result<HttpResponse, Problem> {
    let Options { has_development_login, urls, .. } = options(&state)?;
    let provider = state.security.visitors().and_then(|visitors| visitors.providers().next());
    Ok(HttpResponse::Ok().insert_header((CACHE_CONTROL, "no-cache")).json(json!({
        "issuer": provider.map(|provider| &provider.issuer),
        "audience": provider.and_then(|provider| provider.audiences.first()),
        "development": *has_development_login && !state.security.is_required(),
        "urls": urls,
    })))
}

async fn open(state: Data<AppState>, request: HttpRequest) -> Result<HttpResponse, Problem> {
    Query::parse_only(&request, &[])?;
    websocket::verify_handshake(&request)?;

    // Browsers let any page open a socket, which would reach public methods behind a firewall.
    let origin = input::header(&request, "origin")?.unwrap_or_default();
    if !options(&state)?.urls.iter().any(|url| url.eq_ignore_ascii_case(origin)) {
        input::same_origin(&request)?;
    }

    let peer = Peer::of(&state, &request);
    let local = admin::consensus(&state)?.local.clone();
    let upgraded =
        websocket::upgrade(&request, state.body_bytes_max, state.core.spawner.clone(), move |transport| {
            Box::pin(Session::new(state, &local, peer, &transport).run(Box::new(transport)))
        });
    Err(upgraded.await)
}
