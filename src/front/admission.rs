//! Admission control: limits concurrent requests, assigns request ids, checks logins, and refuses requests while the
//! node is starting or stopping. It runs before the body is read, so an excess request costs a few microseconds and no
//! memory.

use super::AppState;
use super::connection::{Exchange, OnlySize, cut_off_after, hold_until_written};
use super::event_stream;
use super::origins;
use super::problem::{OUTCOME, Problem};
use super::unread::Unread;
use crate::security::{AccessRequest, Decision, Login};
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{AUTHORIZATION, HeaderName, HeaderValue};
use actix_web::http::{ConnectionType, Method, StatusCode, Version};
use actix_web::middleware::Next;
use actix_web::{Error, HttpRequest, HttpResponse, web};
use ringwork_core::ids::RequestId;
use ringwork_core::routing::quorum::Refusal;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Counts and limits the requests in flight.
pub struct Door {
    inside: AtomicUsize,
    max: usize,
    sending: AtomicUsize,
}

/// Counts one request as in flight until dropped.
struct Permit(Arc<Door>);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.inside.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts a response that has not been flushed to its client yet.
pub(super) struct Sending(Arc<Door>);

impl Sending {
    fn of(door: &Arc<Door>) -> Self {
        door.sending.fetch_add(1, Ordering::Relaxed);
        Self(door.clone())
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.0.sending.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Door {
    /// Allows `max` requests in flight.
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { inside: AtomicUsize::new(0), max, sending: AtomicUsize::new(0) })
    }

    fn enter(self: &Arc<Self>) -> Option<Permit> {
        let more = |inside| (inside < self.max).then_some(inside + 1);
        self.inside.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()?;
        Some(Permit(self.clone()))
    }

    /// The number of requests in flight.
    pub fn inside(&self) -> usize {
        self.inside.load(Ordering::Relaxed)
    }

    /// The number of responses being built or sent.
    pub(crate) fn sending(&self) -> usize {
        self.sending.load(Ordering::Relaxed)
    }
}

/// Whether the route is served even during overload, start and shutdown, because monitoring and operators need it.
fn always_open(path: &str) -> bool {
    path == "/ping" || path == "/metrics" || path.starts_with("/health/") || path.starts_with("/admin/")
}

/// Whether the route needs no login. Health checks and load balancers have none.
fn is_public(path: &str) -> bool {
    path == "/ping" || path.starts_with("/health/")
}

fn is_operator_route(path: &str) -> bool {
    path == "/metrics" || path.starts_with("/admin/")
}

/// Collects the inputs of the security checks.
fn access_request(request: &HttpRequest, exchange: Option<&Exchange>) -> AccessRequest {
    let client = exchange.map(Exchange::client);
    AccessRequest {
        method: request.method().clone(),
        path: request.uri().path().to_owned(),
        authorization: request.headers().get(AUTHORIZATION).map(|login| login.as_bytes().to_vec()),
        from: request.peer_addr().map(|from| from.ip()),
        is_private: client.is_some_and(|client| client.is_encrypted.get() || client.is_local),
        certificate: client.and_then(|client| client.certificate.get().cloned()),
    }
}

/// Whether the connection uses a node certificate that has since been replaced. The client must then reconnect.
fn shows_old_certificate(state: &AppState, exchange: &Exchange) -> bool {
    let client = exchange.client();
    let own = || state.security.certificates().and_then(|certificates| certificates.current());
    client.is_encrypted.get() && own().is_some_and(|own| own.version != client.version.get())
}

/// Authenticates and authorizes the request. Returns `None` if no login is required.
async fn login(
    state: &AppState,
    request: &ServiceRequest,
    exchange: Option<&Exchange>,
) -> Result<Option<Login>, Problem> {
    let client = exchange.map(Exchange::client);
    // Check the path as the router sees it, because the router ignores differences in percent-encoding.
    let routed = request.match_info().as_str();
    let is_elsewhere = client.is_none_or(|client| !client.is_at_operators_address);
    if state.has_operators_address && is_elsewhere && is_operator_route(routed) {
        return Err(Problem::at_operators_address());
    }
    if !state.security.is_required() || is_public(routed) {
        return Ok(None);
    }
    let access = access_request(request.request(), exchange);
    let has_others = || state.core.ring.load().state().members().count() > 1;
    if access.certificate.is_none() && state.security.may_lack_accounts() && has_others() {
        return Err(Problem::starting());
    }
    let checked = match state.security.check(&access) {
        Decision::Made(outcome) => outcome,
        Decision::Password(check) => state.security.finish(*check).await,
    };
    checked.map(Some).map_err(|denied| Problem::denied(&denied))
}

/// Admits or refuses a request, assigns its id and logs the outcome. HEAD is handled as GET without the body.
pub async fn admit(
    state: web::Data<AppState>,
    mut request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let id = state.core.next_request();
    let exchange = request.conn_data::<Rc<Exchange>>().cloned();
    let open = always_open(request.path());
    let permit = state.door.enter();
    let unreadable = exchange.as_ref().and_then(|exchange| exchange.unreadable());
    let is_checked = state.security.is_required() || state.has_operators_address;
    let login = match is_checked && unreadable.is_none() {
        true => Box::pin(login(&state, &request, exchange.as_deref())).await,
        false => Ok(None),
    };
    let refusal = unreadable.or_else(|| match () {
        () if login.is_err() => login.as_ref().err().cloned(),
        () if open => None,
        () if state.core.is_stopping() => Some(Problem::refused(&Refusal::Stopping)),
        // Until it has heard from the other members, the node would consider them down and act as fallback for all.
        () if !state.ready.load(Ordering::Relaxed) => Some(Problem::starting()),
        () if permit.is_none() => Some(Problem::refused(&Refusal::Overloaded)),
        () => None,
    });
    // Shutdown waits for responses, except for refusals and for monitoring requests that arrive during shutdown.
    let is_awaited = refusal.is_none() && !(open && state.core.is_stopping());
    let sending = is_awaited.then(|| Sending::of(&state.door));
    let underway = exchange.clone().map(|exchange| exchange.begin(sending));
    let method = request.method().clone();
    if method == Method::HEAD {
        request.head_mut().method = Method::GET;
    }
    let unread = Unread::hold(&mut request);
    // Browsers send CORS preflight requests without credentials.
    let preflight = origins::preflight(&state, &request).filter(|_| refusal.is_none() || login.is_err());
    let mut response = match refusal {
        _ if preflight.is_some() => {
            let answer = preflight.unwrap_or_else(|| HttpResponse::NoContent().finish());
            request.into_response(answer)
        }
        Some(refusal) if method.is_safe() => refused(&state, request, refusal.of_a_read()),
        Some(refusal) => refused(&state, request, refusal),
        None => next.call(request).await?.map_into_boxed_body(),
    };
    let is_streamed = response.response().body().size() == BodySize::Stream;
    if is_streamed && response.request().version() < Version::HTTP_11 {
        // HTTP/1.0 has no chunked encoding, so closing the connection ends the response.
        let head = response.response_mut().head_mut();
        head.no_chunking(true);
        head.set_connection_type(ConnectionType::Close);
    }
    if exchange.as_ref().is_some_and(|exchange| shows_old_certificate(&state, exchange)) {
        response.response_mut().head_mut().set_connection_type(ConnectionType::Close);
    }
    let is_open_stream = is_streamed && response.status().is_success();
    let access = is_open_stream.then(|| access_request(response.request(), exchange.as_deref()));
    response = response.map_body(|_, body| {
        let body = match access {
            Some(access) => cut_off_after(body, state.security.clone().until_denied(access)),
            None => body,
        };
        let body = if method == Method::HEAD { BoxBody::new(OnlySize(body.size())) } else { body };
        hold_until_written(body, (unread, underway))
    });
    drop(permit);
    if let Ok(value) = HeaderValue::from_bytes(&hex_digits(id)) {
        response.headers_mut().insert(REQUEST_ID, value);
    }
    origins::open_answer(&state, &mut response);
    let (status, head) = (response.status(), response.request());
    let needed = || state.security.needed(&method, head.uri().path());
    if !method.is_safe() && status.is_success() && needed().is_administrative() {
        let by = login.ok().flatten().map_or_else(|| "-".into(), |Login(name)| name);
        let from = head.peer_addr().map(|from| from.ip().to_string()).unwrap_or_default();
        let path: String = head.path().chars().take(200).collect();
        tracing::info!(
            target: "ringwork::audit", by = %by, from, method = method.as_str(), path, status = status.as_u16(),
            "administrative request"
        );
    }
    if should_warn(status, response.headers().get(OUTCOME)) {
        let (method, path): (_, String) = (method.as_str(), head.path().chars().take(200).collect());
        tracing::warn!(request = %id, method, path, status = status.as_u16(), "request not served");
    } else {
        tracing::debug!(
            request = %id, method = method.as_str(), path = head.path(), status = status.as_u16(), "request"
        );
    }
    Ok(response)
}

/// The id as the log shows it. Formatting it with `Display` takes a tenth of a small request.
fn hex_digits(id: RequestId) -> [u8; 16] {
    let (mut digits, mut rest) = ([b'0'; 16], id.0);
    for digit in digits.iter_mut().rev() {
        *digit = b"0123456789abcdef"[(rest & 15) as usize];
        rest >>= 4;
    }
    digits
}

/// Builds the response to a refused request.
fn refused(state: &AppState, request: ServiceRequest, refusal: Problem) -> ServiceResponse<BoxBody> {
    if refusal.status() != StatusCode::SERVICE_UNAVAILABLE {
        let peer = request.peer_addr().map(|peer| peer.to_string());
        tracing::debug!(peer, reason = refusal.detail(), "a request cannot be read");
        let mut response = request.into_response(refusal.response());
        response.response_mut().head_mut().set_connection_type(ConnectionType::Close);
        return response;
    }
    state.core.telemetry.requests_overloaded.increment();
    let answer = if event_stream::is_asked_for(request.method(), request.path()) {
        event_stream::put_off(&refusal)
    } else {
        refusal.response()
    };
    let mut response = request.into_response(answer);
    // Riak's routes also pass through admission, and there 503 alone does not mean that nothing was written.
    response.headers_mut().insert(OUTCOME, HeaderValue::from_static("refused"));
    response
}

/// Whether to log a warning for a response. Refusals are only counted, or overload would flood the log. Riak's routes
/// also use 503 for unknown outcomes, which are logged.
fn should_warn(status: StatusCode, outcome: Option<&HeaderValue>) -> bool {
    let refused =
        status == StatusCode::SERVICE_UNAVAILABLE && outcome.is_none_or(|outcome| outcome != "unknown");
    status.is_server_error() && !refused
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_has_the_same_request_id_as_the_log() {
        for id in [0, 0x1f, 0x0123_4567_89ab_cdef, u64::MAX].map(RequestId) {
            assert_eq!(hex_digits(id), id.to_string().as_bytes());
        }
    }

    #[test]
    fn unknown_outcomes_are_logged_and_refusals_are_not() {
        for (status, outcome, logged) in [
            (StatusCode::OK, None, false),
            (StatusCode::BAD_REQUEST, None, false),
            (StatusCode::SERVICE_UNAVAILABLE, None, false),
            (StatusCode::SERVICE_UNAVAILABLE, Some("refused"), false),
            (StatusCode::SERVICE_UNAVAILABLE, Some("unknown"), true),
            (StatusCode::GATEWAY_TIMEOUT, None, true),
            (StatusCode::INTERNAL_SERVER_ERROR, None, true),
        ] {
            let outcome = outcome.map(HeaderValue::from_static);
            assert_eq!(should_warn(status, outcome.as_ref()), logged, "{status} {outcome:?}");
        }
    }
}
