//! The door: how many requests may be inside, what each is called in the logs, and that none comes in before the
//! node is ready, nor while it is leaving. It runs before a body is read, so an excess costs a few microseconds and
//! no memory.

use super::AppState;
use super::connection::{Exchange, OnlySize, cut_off_after, hold_until_written};
use super::event_stream;
use super::origins;
use super::problem::{OUTCOME, Problem};
use super::unread::Unread;
use crate::security::{Asked, Decision, Login};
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

/// Requests inside, against their bound.
pub struct Door {
    inside: AtomicUsize,
    max: usize,
    sending: AtomicUsize,
}

/// One request's place inside.
struct Place(Arc<Door>);

impl Drop for Place {
    fn drop(&mut self) {
        self.0.inside.fetch_sub(1, Ordering::Relaxed);
    }
}

/// An answer that is not on its way to its client yet.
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
    /// A door for that many.
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { inside: AtomicUsize::new(0), max, sending: AtomicUsize::new(0) })
    }

    fn enter(self: &Arc<Self>) -> Option<Place> {
        let more = |inside| (inside < self.max).then_some(inside + 1);
        self.inside.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()?;
        Some(Place(self.clone()))
    }

    /// How many are inside.
    pub fn inside(&self) -> usize {
        self.inside.load(Ordering::Relaxed)
    }

    /// How many answers are being made or sent.
    pub(crate) fn sending(&self) -> usize {
        self.sending.load(Ordering::Relaxed)
    }
}

/// Whether the route must answer even when the house is full or closing: who watches over the node needs it.
fn always_open(path: &str) -> bool {
    path == "/ping" || path == "/metrics" || path.starts_with("/health/") || path.starts_with("/admin/")
}

/// Whether anybody may ask: programs that watch a node or choose one have no login.
fn is_public(path: &str) -> bool {
    path == "/ping" || path.starts_with("/health/")
}

fn is_of_operators(path: &str) -> bool {
    path == "/metrics" || path.starts_with("/admin/")
}

/// What the checks look at.
fn asked(request: &HttpRequest, exchange: Option<&Exchange>) -> Asked {
    let client = exchange.map(Exchange::client);
    Asked {
        method: request.method().clone(),
        path: request.uri().path().to_owned(),
        authorization: request.headers().get(AUTHORIZATION).map(|login| login.as_bytes().to_vec()),
        from: request.peer_addr().map(|from| from.ip()),
        is_private: client.is_some_and(|client| client.is_encrypted.get() || client.is_local),
        certificate: client.and_then(|client| client.certificate.get().cloned()),
    }
}

/// Whether the client was shown a certificate that the node does not use any more. It has to connect again.
fn shows_old_certificate(state: &AppState, exchange: &Exchange) -> bool {
    let client = exchange.client();
    let own = || state.security.certificates().and_then(|certificates| certificates.current());
    client.is_encrypted.get() && own().is_some_and(|own| own.version != client.version.get())
}

/// Who sends the request, if the node asks for that.
async fn login(
    state: &AppState,
    request: &ServiceRequest,
    exchange: Option<&Exchange>,
) -> Result<Option<Login>, Problem> {
    let client = exchange.map(Exchange::client);
    // The router takes a path for the same that is encoded in another way.
    let routed = request.match_info().as_str();
    let is_elsewhere = client.is_none_or(|client| !client.is_at_operators_address);
    if state.has_operators_address && is_elsewhere && is_of_operators(routed) {
        return Err(Problem::at_operators_address());
    }
    if !state.security.is_required() || is_public(routed) {
        return Ok(None);
    }
    let asked = asked(request.request(), exchange);
    let has_others = || state.core.ring.load().state().members().count() > 1;
    if asked.certificate.is_none() && state.security.may_lack_accounts() && has_others() {
        return Err(Problem::starting());
    }
    let checked = match state.security.check(&asked) {
        Decision::Made(outcome) => outcome,
        Decision::Password(check) => state.security.finish(*check).await,
    };
    checked.map(Some).map_err(|denied| Problem::denied(&denied))
}

/// Lets a request in, or refuses it; names it, and logs how it went. HEAD is answered as GET is, without the body.
pub async fn admit(
    state: web::Data<AppState>,
    mut request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let id = state.core.next_request();
    let exchange = request.conn_data::<Rc<Exchange>>().cloned();
    let open = always_open(request.path());
    let place = state.door.enter();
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
        // It has not looked round yet: it would take every other member for down, and stand in for all of them.
        () if !state.ready.load(Ordering::Relaxed) => Some(Problem::starting()),
        () if place.is_none() => Some(Problem::refused(&Refusal::Overloaded)),
        () => None,
    });
    // A node that stops waits for them, but neither for who is refused nor for who watches it.
    let is_awaited = refusal.is_none() && !(open && state.core.is_stopping());
    let sending = is_awaited.then(|| Sending::of(&state.door));
    let underway = exchange.clone().map(|exchange| exchange.begin(sending));
    let method = request.method().clone();
    if method == Method::HEAD {
        request.head_mut().method = Method::GET;
    }
    let unread = Unread::hold(&mut request);
    // Browsers ask without a login.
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
        // Such a client knows no chunks: the answer ends with the connection.
        let head = response.response_mut().head_mut();
        head.no_chunking(true);
        head.set_connection_type(ConnectionType::Close);
    }
    if exchange.as_ref().is_some_and(|exchange| shows_old_certificate(&state, exchange)) {
        response.response_mut().head_mut().set_connection_type(ConnectionType::Close);
    }
    let goes_on = is_streamed && response.status().is_success();
    let asked = goes_on.then(|| asked(response.request(), exchange.as_deref()));
    response = response.map_body(|_, body| {
        let body = match asked {
            Some(asked) => cut_off_after(body, state.security.clone().until_denied(asked)),
            None => body,
        };
        let body = if method == Method::HEAD { BoxBody::new(OnlySize(body.size())) } else { body };
        hold_until_written(body, (unread, underway))
    });
    drop(place);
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
    if deserves_a_line(status, response.headers().get(OUTCOME)) {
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

/// The answer to who is not let in.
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
    // Riak's status says less, and its routes lie behind this door, too.
    response.headers_mut().insert(OUTCOME, HeaderValue::from_static("refused"));
    response
}

/// Whether an answer is told in the log. A refusal is only counted: a line for each would let an overload fill the log.
/// Riak's routes have the same status for what is not known.
fn deserves_a_line(status: StatusCode, outcome: Option<&HeaderValue>) -> bool {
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
    fn what_is_unknown_is_told_in_the_log_and_a_refusal_only_counted() {
        for (status, outcome, told) in [
            (StatusCode::OK, None, false),
            (StatusCode::BAD_REQUEST, None, false),
            (StatusCode::SERVICE_UNAVAILABLE, None, false),
            (StatusCode::SERVICE_UNAVAILABLE, Some("refused"), false),
            (StatusCode::SERVICE_UNAVAILABLE, Some("unknown"), true),
            (StatusCode::GATEWAY_TIMEOUT, None, true),
            (StatusCode::INTERNAL_SERVER_ERROR, None, true),
        ] {
            let outcome = outcome.map(HeaderValue::from_static);
            assert_eq!(deserves_a_line(status, outcome.as_ref()), told, "{status} {outcome:?}");
        }
    }
}
