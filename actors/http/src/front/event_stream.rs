//! Server-sent events, for all modules: the format, the headers that proxies need, the login of browsers, and when a
//! stream is refused or ends. A module only says which events there are.

use super::AppState;
use super::connection::Exchange;
use super::problem::Problem;
use actix_web::dev::ServiceRequest;
use actix_web::http::Method;
use actix_web::http::header::{ACCEPT, AUTHORIZATION, CACHE_CONTROL, HeaderValue};
use actix_web::{HttpRequest, HttpResponse, HttpResponseBuilder, web};
use futures_util::{Stream, StreamExt, stream};
use std::convert::Infallible;
use std::fmt::Display;
use std::time::Duration;

/// The retry delay sent with a refused stream.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The idle time after which a comment is sent, to keep proxies from timing out and to detect dead peers.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
const MEDIA_TYPE: &str = "text/event-stream";

/// The name of a route that always answers with events.
pub const ROUTE_NAME: &str = "event-stream";
/// The query parameter with the token of a browser, which cannot set headers for a stream (RFC 6750).
pub(super) const TOKEN_PARAMETER: &str = "access_token";

/// One block of a stream. Clients see it as an event only if it has data.
#[doc(hidden)]
#[derive(Default)]
pub struct Event(Vec<u8>);

impl Event {
    /// A line end in the value would begin another field, so it becomes a space. In JSON that changes nothing.
    fn field(mut self, name: &str, value: &[u8]) -> Self {
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(b": ");
        self.0.extend(value.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
        self.0.push(b'\n');
        self
    }

    /// Where a client resumes.
    pub fn id(self, id: impl Display) -> Self {
        self.field("id", id.to_string().as_bytes())
    }

    /// The type of an event that is no `message`.
    pub fn kind(self, kind: &str) -> Self {
        self.field("event", kind.as_bytes())
    }

    /// The data.
    pub fn json(self, json: &[u8]) -> Self {
        self.field("data", json)
    }

    /// How long a client waits before it connects again.
    pub fn retry(self, delay: Duration) -> Self {
        self.field("retry", delay.as_millis().to_string().as_bytes())
    }

    /// A text for people.
    pub fn comment(self, text: &str) -> Self {
        self.field("", text.as_bytes())
    }

    /// Begins a further block, which is sent in the same piece.
    pub fn and(mut self) -> Self {
        self.0.push(b'\n');
        self
    }

    fn into_bytes(self) -> web::Bytes {
        self.and().0.into()
    }
}

fn head() -> HttpResponseBuilder {
    let mut head = HttpResponse::Ok();
    head.content_type(MEDIA_TYPE).insert_header((CACHE_CONTROL, "no-store"));
    // By default nginx holds an answer back until its buffer is full.
    head.insert_header(("x-accel-buffering", "no"));
    head
}

/// Answers with these events, until they end, the client goes, or the node stops. The first one should come at once,
/// because some clients and proxies wait for it.
#[doc(hidden)]
pub fn respond(request: &HttpRequest, events: impl Stream<Item = Event> + 'static) -> HttpResponse {
    let closing = request.app_data::<web::Data<AppState>>().map(|state| state.closing.clone());
    let node_stops = async move {
        match closing {
            Some(mut closing) => drop(closing.wait_for(|is_closing| *is_closing).await),
            None => std::future::pending().await,
        }
    };

    // Otherwise the stream would keep its place until its second write to the closed connection.
    let exchange = Exchange::of(request);
    let client_goes = async move {
        match exchange {
            Some(exchange) => exchange.until_ended().await,
            None => std::future::pending().await,
        }
    };

    let pieces = stream::unfold(Box::pin(events), async |mut events| {
        let event = match tokio::time::timeout(KEEP_ALIVE, events.next()).await {
            Ok(event) => event?,
            Err(_) => Event::default().comment("still here"),
        };
        Some((Ok::<_, Infallible>(event.into_bytes()), events))
    });
    head().streaming(pieces.take_until(node_stops).take_until(client_goes))
}

fn wants_events(request: &HttpRequest) -> bool {
    request.headers().get(ACCEPT).is_some_and(|accept| accept == MEDIA_TYPE)
}

/// Before the routing, the request's own `match_name` would not decode the path.
fn has_stream_route(request: &HttpRequest) -> bool {
    request.resource_map().match_name(request.match_info().as_str()) == Some(ROUTE_NAME)
}

/// Whether this is a request for a stream: to such a route, to a module's route `…/stream`, or by an `EventSource`.
pub fn is_asked_for(request: &HttpRequest) -> bool {
    let is_named_so = || {
        request
            .resource_map()
            .match_pattern(request.match_info().as_str())
            .is_some_and(|route| route.ends_with("/stream"))
    };
    let is_of_browser = || request.headers().get(CACHE_CONTROL).is_some_and(|control| control == "no-cache");
    request.method() == Method::GET
        && (has_stream_route(request) || wants_events(request) && (is_of_browser() || is_named_so()))
}

/// Refuses a stream by sending one that contains only a retry delay. Browsers never reconnect after a status other than
/// 200.
pub fn put_off(why: &Problem) -> HttpResponse {
    head().body(Event::default().retry(RETRY_DELAY).comment(why.detail()).into_bytes())
}

/// The same for a stream beyond the limit of its module.
#[doc(hidden)]
pub fn put_off_one_more(request: &HttpRequest) -> HttpResponse {
    if let Some(state) = request.app_data::<web::Data<AppState>>() {
        state.core.telemetry.requests_overloaded.increment();
    }
    let why = "this node has as many streams as http.streams_max allows";
    head().body(Event::default().retry(RETRY_DELAY).comment(why).into_bytes())
}

/// Moves the token of a stream from its query into the header `Authorization`. No route or log sees it then.
pub(super) fn take_token(request: &mut ServiceRequest) {
    let (query, is_read) = (request.query_string(), request.method().is_safe());
    if !is_read || !query.contains(TOKEN_PARAMETER) {
        return;
    }
    if !wants_events(request.request()) && !has_stream_route(request.request()) {
        return;
    }
    let Some((token, rest)) = split_token(query) else { return };

    // A token that no header can have is a wrong one.
    let login =
        HeaderValue::from_str(&format!("Bearer {token}")).unwrap_or(HeaderValue::from_static("Bearer"));
    if let Ok(uri) = format!("{}?{rest}", request.uri().path()).parse() {
        request.head_mut().uri = uri;
        request.headers_mut().insert(AUTHORIZATION, login);
    }
}

/// The first token of a query, and the other parameters.
fn split_token(query: &str) -> Option<(String, String)> {
    let mut pairs: Vec<&str> = query.split('&').collect();
    let (place, token) = pairs
        .iter()
        .enumerate()
        .find_map(|(place, pair)| Some((place, pair.strip_prefix(TOKEN_PARAMETER)?.strip_prefix('=')?)))?;

    let token = percent_encoding::percent_decode_str(token).decode_utf8_lossy().into_owned();
    pairs.remove(place);
    Some((token, pairs.join("&")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_value_ends_its_line() {
        let event = Event::default().id(1).json(b"[1,\r\n2]").and().comment("a\ndata: b");
        assert_eq!(event.into_bytes(), "id: 1\ndata: [1,  2]\n\n: a data: b\n\n");
    }

    #[test]
    fn a_token_leaves_its_query() {
        assert_eq!(split_token("a=1&access_token=x%2By&b"), Some(("x+y".into(), "a=1&b".into())));
        assert_eq!(split_token("my_access_token=1&access_tokens=2"), None);
    }
}
