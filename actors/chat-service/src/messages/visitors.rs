//! What visitors may do with `chat.visitors`: read and follow their own log, and send under their own name.

// `section!` makes the type public, and programs do not need it.
#![allow(unreachable_pub)]

use super::{Bounds, SendBody, Stored, content_of, keyed, newest, read_page, user_of};
use actix_web::HttpRequest;
use actix_web::http::{Method, StatusCode};
use ringwork_chat::MessageId;
use ringwork_http::front::guest::Guest;
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::{AppState, Problem};
use ringwork_http::visitors::routes::{Audience, OpenRoute};
use ringwork_server::settings::{Kind, Settings, SettingsOfModule};
use ringwork_server::{declare, section};

declare!(SettingsOfModule::of::<ChatVisitors>());

section! {
    /// The chat module.
    ChatVisitors at "chat" {
        /// Whether visitors may read and follow their own log, and send to others under their own name.
        visitors: bool = false, Kind::Flag;
    }
}

pub(crate) fn open_routes(settings: &Settings) -> Vec<OpenRoute> {
    let routes =
        [(Method::GET, crate::MESSAGES), (Method::POST, crate::MESSAGES), (Method::GET, crate::STREAM)];
    let open = routes.map(|(method, pattern)| (method, pattern.to_owned(), Audience::Visitors));
    if settings.section::<ChatVisitors>().visitors { open.into() } else { Vec::new() }
}

/// The user whose log a request reads.
pub(crate) fn reader_of(request: &HttpRequest) -> Result<String, Problem> {
    let user = user_of(request)?;
    let Some(guest) = Guest::of(request) else { return Ok(user) };
    if guest.visitor().is_none_or(|visitor| visitor.id() != user) {
        return Err(Problem::forbidden("visitors read only their own log"));
    }

    // Quorums and timeouts are the operator's choice.
    Query::parse_only(request, &["after", "before", "limit"]).map(|_| user)
}

pub(super) async fn send(
    state: &AppState,
    request: &HttpRequest,
    user: &str,
    body: SendBody,
    bounds: Bounds,
) -> Result<Stored, Problem> {
    let guest = Guest::of(request).ok_or_else(Problem::token_needed)?;
    let visitor = guest.visitor().ok_or_else(Problem::token_needed)?;
    Query::parse_only(request, &[])?;
    if body.from.as_ref().is_some_and(|from| from != visitor.id()) {
        return Err(Problem::forbidden("visitors send only under their own name; leave `from` out"));
    }

    let content = content_of(state, SendBody { from: Some(visitor.id().to_owned()), ..body })?;
    if read_page(state, newest(user, None, 1), bounds).await?.page.items.is_empty() {
        guest.quota.new_key()?;
    }

    // A key is never taken for an id, or a visitor could choose the time of a message, or that of another one.
    let made_up = || MessageId::from_stamp(state.core.stamp_above(Default::default())).to_string();
    let key = input::idempotency_key(request)?.unwrap_or_else(made_up);
    keyed::send(state, user, visitor.own_key(&key), content, bounds).await.map_err(|problem| {
        let detail = "the message may still appear; send it again with this answer's idempotency_key";
        match problem.status() {
            StatusCode::GATEWAY_TIMEOUT => Problem::unknown(detail).with("idempotency_key", key),
            _ => problem,
        }
    })
}
