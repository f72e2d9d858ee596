//! Calls as [plain](ringwork_http::front::plain) requests. One with a query or a mistake is left to the route of its
//! method.

use super::{MethodRoute, Registered, Routed, carry_out};
use crate::call::api::client::{Entities, Key, WITHIN_MAX};
use crate::call::routing::caller::Caller;
use crate::call::wire::encoding::arguments_as_written;
use crate::store::rows::Address;
use actix_web::http::{Method, StatusCode};
use futures_util::future::LocalBoxFuture;
use ringwork_http::front::plain::{Answer, HeaderLines, PlainRequest, PlainRoutes, ResponseParts};
use ringwork_http::front::{AppState, Problem, input};
use ringwork_server::modules::Needed;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Other built-in routes begin with these, and the router decides which one is meant.
const SHARED_SEGMENTS: [&str; 7] = ["admin", "buckets", "chat", "riak", "search", "solr", "types"];

pub(super) struct PlainCall<'a> {
    key: Key,
    arguments: &'a [u8],
    idempotency_key: Option<String>,
    user: Option<&'a str>,
    within: Duration,
}

pub(super) type Begin = for<'a> fn(PlainCall<'a>) -> Option<LocalBoxFuture<'a, Answer>>;

struct Methods {
    caller: Arc<Caller>,
    name: &'static str,
    present_name: &'static str,
    routes: Vec<&'static MethodRoute>,
    body_bytes_max: usize,
    within: Duration,
}

pub(crate) fn routes<E: Registered>(state: &AppState) -> Option<Arc<dyn PlainRoutes>> {
    let caller =
        Entities::<E>::of_core(&state.core).filter(|_| !SHARED_SEGMENTS.contains(&E::PRESENT_NAME))?.caller;
    Some(Arc::new(Methods {
        caller,
        name: E::NAME,
        present_name: E::PRESENT_NAME,
        routes: E::ROUTES
            .iter()
            .filter(|route| !Needed::new(route.permission, &[]).is_administrative())
            .collect(),
        body_bytes_max: state.body_bytes_max,
        within: state.request_timeout.min(WITHIN_MAX),
    }))
}

/// The body, if it is a JSON object with none but these names.
fn arguments<'a>(request: &PlainRequest<'a>, names: &[&str]) -> Option<&'a [u8]> {
    if request.body.is_empty() {
        return Some(b"{}");
    }
    let essence = request.headers.get_all("content-type").next()?.split(|byte| *byte == b';').next()?;
    let given: BTreeMap<&str, IgnoredAny> = serde_json::from_slice(request.body).ok()?;
    (essence == b"application/json" && given.keys().all(|name| names.contains(name))).then_some(request.body)
}

impl PlainRoutes for Methods {
    fn module(&self) -> &'static str {
        self.name
    }

    fn has_segment(&self, segment: &[u8]) -> bool {
        segment == self.present_name.as_bytes()
    }

    fn route(&self, request: &PlainRequest<'_>) -> String {
        super::path(self.present_name, request.path.rsplit('/').next().unwrap_or_default())
    }

    fn answer<'a>(&'a self, request: &'a PlainRequest<'a>) -> Option<LocalBoxFuture<'a, Answer>> {
        let rest = request.path.strip_prefix('/')?.strip_prefix(self.present_name)?.strip_prefix('/')?;
        let (key, method) =
            rest.split_once('/').filter(|(key, _)| !key.is_empty() && request.query.is_empty())?;
        let route = self.routes.iter().find(|route| route.name == method)?;
        let (verb, body_bytes_max) =
            if route.writes { (Method::POST, self.body_bytes_max) } else { (Method::GET, 0) };
        if request.method != verb || request.body.len() > body_bytes_max {
            return None;
        }

        let address = Address::new(self.name, input::percent_decode(key, false).ok()?.as_bytes()).ok()?;
        (route.begin_plainly)(PlainCall {
            key: Key::of(self.caller.clone(), address),
            arguments: arguments(request, route.arguments)?,
            idempotency_key: input::idempotency_key_in(request.headers).ok()?,
            within: self.within,
            user: request.user.as_ref().map(|login| &*login.0),
        })
    }
}

pub(super) fn begin<M: Routed>(plain: PlainCall<'_>) -> Option<LocalBoxFuture<'_, Answer>> {
    let PlainCall { key, arguments, idempotency_key, user, within } = plain;
    let message = serde_json::from_slice::<M>(arguments).ok()?;
    let call = key.with_arguments::<M>(arguments_as_written(&message, arguments)).by(user).within(within);
    Some(Box::pin(async move { answer_with(carry_out::<M>(call, idempotency_key, None, arguments).await) }))
}

fn answer_with(json: Result<Vec<u8>, Problem>) -> Answer {
    let body = match json {
        Ok(json) => json.into(),
        Err(problem) => return Answer::Response(problem.response()),
    };
    let mut headers = HeaderLines::default();
    headers.add("content-type", "application/json");
    headers.add("cache-control", "no-store");
    Answer::Parts(ResponseParts { status: StatusCode::OK, headers, body })
}
