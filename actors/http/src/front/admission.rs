//! Admission control: limits concurrent requests, assigns request ids, checks logins, and refuses requests while the
//! node is starting or stopping. It runs before a large body is read, so an excess request costs a few microseconds
//! and little memory.

use super::AppState;
use super::body_limits::BodyLimits;
use super::connection::{Exchange, OnlySize, cut_off_after, hold_until_written, http2_refused};
use super::event_stream;
use super::guest::Guest;
use super::origins;
use super::plain::{Answer, PlainRequest, PlainRoutes};
use super::problem::{OUTCOME, Problem};
use super::request_span::RequestSpan;
use super::traffic::outcome_with;
use super::unread::Unread;
use super::{access, audit, length, time_limit};
use crate::visitors::routes::{Audience, DeepLinks};
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::dev::{Payload, ServiceRequest, ServiceResponse};
use actix_web::http::header::{AUTHORIZATION, HeaderName, HeaderValue, UPGRADE};
use actix_web::http::{ConnectionType, Method, StatusCode, Version};
use actix_web::middleware::Next;
use actix_web::{Error, HttpMessage, HttpRequest, HttpResponse, web};
use futures_util::StreamExt;
use ringwork_core::ids::RequestId;
use ringwork_core::routing::quorum::Refusal;
use ringwork_platform::time::Moment;
use ringwork_platform::trace::{self, Cause};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Log filters name the program, not this crate.
const LOG_TARGET: &str = "ringwork::front::admission";

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Counts and limits the requests in flight.
pub struct InFlightLimit {
    inside: AtomicUsize,
    max: usize,
    sending: AtomicUsize,
}

#[doc(hidden)]
#[deprecated(note = "use InFlightLimit")]
pub type Door = InFlightLimit;

/// Counts one request as in flight until dropped.
pub(super) struct Permit(Arc<InFlightLimit>);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.inside.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts a response that has not been flushed to its client yet.
pub(super) struct Sending(Arc<InFlightLimit>);

impl Sending {
    pub(super) fn of(door: &Arc<InFlightLimit>) -> Self {
        door.sending.fetch_add(1, Ordering::Relaxed);
        Self(door.clone())
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.0.sending.fetch_sub(1, Ordering::Relaxed);
    }
}

impl InFlightLimit {
    /// Allows `max` requests in flight.
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { inside: AtomicUsize::new(0), max, sending: AtomicUsize::new(0) })
    }

    pub(super) fn enter(self: &Arc<Self>) -> Option<Permit> {
        let more = |inside| (inside < self.max).then_some(inside + 1);
        self.inside.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()?;
        Some(Permit(self.clone()))
    }

    /// The number of requests in flight.
    pub fn inside(&self) -> usize {
        self.inside.load(Ordering::Relaxed)
    }

    /// How many more requests would be admitted.
    pub(super) fn room(&self) -> usize {
        self.max.saturating_sub(self.inside())
    }

    /// The number of responses being built or sent.
    pub fn sending(&self) -> usize {
        self.sending.load(Ordering::Relaxed)
    }
}

/// Whether the route is served even during overload, start and shutdown, because monitoring and operators need it.
fn always_open(request: &HttpRequest) -> bool {
    access::is_public(request) || access::is_for_operators(request)
}

/// A node that starts or stops still serves the files of a page, because a browser would not ask for them again.
fn is_file_during_restart(state: &AppState, request: &HttpRequest) -> bool {
    let audience = || state.security.visitors()?.routes.audience(request);
    (state.core.is_stopping() || !state.ready.load(Ordering::Relaxed))
        && !request.headers().contains_key(UPGRADE)
        && audience() == Some(Audience::Unchecked)
}

/// With the route `POST /signup`, a browser that navigates to `/signup` gets the page, and no login prompt for
/// operators. The router is not asked, because it might reach a closed route first.
async fn deep_link(state: &AppState, request: &HttpRequest) -> Option<HttpResponse> {
    let routes = &state.security.visitors()?.routes;
    let is_anonymous_read = request.method() == Method::GET && !request.headers().contains_key(AUTHORIZATION);
    if !is_anonymous_read || !routes.has_path_of_author(request) || routes.audience(request).is_some() {
        return None;
    }

    request.app_data::<DeepLinks>()?(request.clone()).await
}

/// Routes that accept HTTP/2. They must not have streams that last, because only connections bound their number.
pub struct Http2Routes(&'static str);

inventory::collect!(Http2Routes);

impl Http2Routes {
    /// The routes whose paths begin with `prefix`, for `declare!`.
    pub const fn below(prefix: &'static str) -> Self {
        Self(prefix)
    }
}

/// Refuses HTTP/2 unless a module has declared it for the route.
fn needs_http1(request: &HttpRequest) -> Option<Problem> {
    let is_declared = || inventory::iter::<Http2Routes>().any(|routes| request.path().starts_with(routes.0));
    let is_refused = request.version() == Version::HTTP_2 && !is_declared();
    is_refused.then(http2_refused)
}

/// Whether the connection uses a node certificate that has since been replaced. The client must then reconnect.
fn shows_old_certificate(state: &AppState, exchange: &Exchange) -> bool {
    let client = exchange.client();
    let own = || state.security.certificates().and_then(|certificates| certificates.current());
    client.is_encrypted.get() && own().is_some_and(|own| own.version != client.version.get())
}

/// Admits or refuses a request, assigns its id and logs the outcome. HEAD is handled as GET without the body.
pub async fn admit(
    state: web::Data<AppState>,
    mut request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let (id, begun) = (state.core.next_request(), state.core.clock.moment());
    let exchange = Exchange::of(request.request());
    event_stream::take_token(&mut request);
    let open = always_open(request.request());

    let permit = state.door.enter();
    let unreadable = exchange.as_ref().and_then(|exchange| exchange.unreadable());
    let unreadable = unreadable.or_else(|| needs_http1(request.request()));
    let login = match access::is_checked(&state, request.request()) && unreadable.is_none() {
        true => Box::pin(access::check(&state, request.request(), exchange.as_deref())).await,
        false => Ok(()),
    };
    if time_limit::in_query(request.query_string()).is_some() {
        time_limit::Waited::record(request.request(), state.core.clock.moment().saturating_sub(begun));
    }

    let refusal = unreadable.or_else(|| match () {
        () if login.is_err() => login.as_ref().err().cloned(),
        () if open => None,
        () if permit.is_some() && is_file_during_restart(&state, request.request()) => None,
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
    let body_limits = BodyLimits::apply(&state, &mut request);
    let is_upload = body_limits.is_some() && refusal.is_none();
    let _upload = is_upload.then(|| state.core.modules.draining.count_upload());
    if request.headers().contains_key(UPGRADE) {
        // The answer of a WebSocket is cut off below, but a client that does not read it could go on sending.
        let denied = access::until_denied(&state, request.request(), exchange.as_deref());
        let payload = Box::pin(request.take_payload().take_until(denied));
        request.set_payload(Payload::Stream { payload });
    }

    // Probes, scrapes and the dashboard would crowd the traces of the application out.
    let span = match open || login.is_err() {
        true => RequestSpan::untraced(id),
        false => RequestSpan::of_headers(id, request.headers().into(), exchange.as_deref()),
    };

    // Browsers send CORS preflight requests without credentials.
    let preflight = origins::preflight(&state, &request).filter(|_| refusal.is_none() || login.is_err());
    let mut response = match refusal {
        _ if preflight.is_some() => {
            let answer = preflight.unwrap_or_else(|| HttpResponse::NoContent().finish());
            request.into_response(answer)
        }
        Some(refusal) if method.is_safe() && refusal.status() == StatusCode::UNAUTHORIZED => {
            match Box::pin(deep_link(&state, request.request())).await {
                Some(page) => request.into_response(page),
                None => refused(&state, request, refusal.of_a_read()),
            }
        }
        Some(refusal) if method.is_safe() => refused(&state, request, refusal.of_a_read()),
        Some(refusal) => refused(&state, request, refusal),
        None if trace::is_on() => {
            let path = request.path().to_owned();
            let handler = Box::pin(trace::follow(id, method.as_str(), &path, next.call(request)));
            span.cause().around(handler).await?.map_into_boxed_body()
        }
        None => span.cause().around(pin!(next.call(request))).await?.map_into_boxed_body(),
    };

    if !response.status().is_success()
        && let Some(problem) = body_limits.and_then(|limits| limits.exceeded(&state))
    {
        *response.response_mut() = problem.response();
        response.response_mut().head_mut().set_connection_type(ConnectionType::Close);
    }
    if response.status().is_server_error() {
        mask_for_guest(&mut response);
    }

    length::announce_if_asked(&mut response);

    let is_streamed = response.response().body().size() == BodySize::Stream;
    if is_streamed && response.request().version() < Version::HTTP_11 {
        // HTTP/1.0 has no chunked encoding, so closing the connection ends the response.
        let head = response.response_mut().head_mut();
        head.no_chunking(true);
        head.set_connection_type(ConnectionType::Close);
    }
    let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    if state.core.modules.draining.closes_connections() && !is_upgrade
        || exchange.as_ref().is_some_and(|exchange| shows_old_certificate(&state, exchange))
    {
        response.response_mut().head_mut().set_connection_type(ConnectionType::Close);
    }

    let is_open_stream = is_streamed
        && (response.status().is_success() || response.status() == StatusCode::SWITCHING_PROTOCOLS);
    let denied = is_open_stream
        .then(|| Box::pin(access::until_denied(&state, response.request(), exchange.as_deref())));
    response = response.map_body(|_, body| {
        let body = match denied {
            Some(denied) => cut_off_after(body, denied),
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

    state.modules.traffic.note(
        &state.security,
        &method,
        &response,
        state.core.clock.moment().saturating_sub(begun),
    );
    let (status, head) = (response.status(), response.request());
    let needed = || state.security.needed(&method, head.uri().path());
    if !method.is_safe() && status.is_success() && needed().is_administrative() {
        audit::log(&state, head, status);
    }

    span.end(method.as_str(), || head.match_pattern(), head.path(), status);
    log_answer(id, &method, head.path(), status, response.headers().get(OUTCOME));
    Ok(response)
}

fn log_answer(id: RequestId, method: &Method, path: &str, status: StatusCode, outcome: Option<&HeaderValue>) {
    if should_warn(status, outcome) {
        let (method, path): (_, String) = (method.as_str(), path.chars().take(200).collect());
        tracing::warn!(target: LOG_TARGET, request = %id, method, path, status = status.as_u16(), "request not served");
    } else {
        let method = method.as_str();
        tracing::debug!(target: LOG_TARGET, request = %id, method, path, status = status.as_u16(), "request");
    }
}

/// What [`admit`] does for a plain request. Refusals are left to it.
pub(super) struct PlainAdmission<'a> {
    state: &'a AppState,
    begun: Moment,
    span: RequestSpan,
    sending: Sending,
    _permit: Permit,
}

impl<'a> PlainAdmission<'a> {
    pub(super) fn is_possible(state: &AppState, exchange: &Exchange) -> bool {
        let metadata = &state.core.metadata;
        metadata.is_confirmed()
            && !metadata.restore().is_closed()
            && !trace::is_on()
            && !state.core.modules.draining.closes_connections()
            && !shows_old_certificate(state, exchange)
    }

    pub(super) fn of(
        state: &'a AppState,
        exchange: &Exchange,
        peer: Option<SocketAddr>,
        request: &mut PlainRequest<'_>,
    ) -> Option<Self> {
        if !access::admit_plain(state, exchange, peer, request) {
            return None;
        }

        let _permit = state.door.enter()?;
        let serves = !state.core.is_stopping() && state.ready.load(Ordering::Relaxed);
        let may_log_in = request.query.contains(event_stream::TOKEN_PARAMETER);
        let admitted = || Self {
            state,
            begun: state.core.clock.moment(),
            span: RequestSpan::of_headers(state.core.next_request(), request.headers, Some(exchange)),
            sending: Sending::of(&state.door),
            _permit,
        };
        (serves && !may_log_in).then(admitted)
    }

    pub(super) fn cause(&self) -> Cause {
        self.span.cause()
    }

    /// Keep the result until the answer is written.
    pub(super) fn end(
        self,
        routes: &dyn PlainRoutes,
        request: &PlainRequest<'_>,
        answer: &mut Answer,
    ) -> Sending {
        let (state, id, status) = (self.state, self.span.id(), answer.status());
        answer.add("x-request-id", str::from_utf8(&hex_digits(id)).unwrap_or_default());
        if !state.allowed_origins.is_empty() {
            answer.add("vary", "origin");
        }

        let said =
            if let Answer::Response(response) = answer { response.headers().get(OUTCOME) } else { None };
        let outcome = outcome_with(status, || said.is_some_and(|value| value == "unknown"));
        let took = state.core.clock.moment().saturating_sub(self.begun);
        state.modules.traffic.note_other(routes.module(), request.method.as_str(), outcome, took);
        self.span.end(request.method.as_str(), || Some(routes.route(request)), request.path, status);
        log_answer(id, &request.method, request.path, status, said);
        self.sending
    }
}

#[cold]
fn mask_for_guest(response: &mut ServiceResponse<BoxBody>) {
    let Some(masked) = Guest::of(response.request()).and_then(|guest| guest.mask(response.status())) else {
        return;
    };
    let why = response.response().error().map(ToString::to_string);
    tracing::warn!(target: LOG_TARGET, why, "the request of a visitor has failed");
    *response.response_mut() = masked.response();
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
        tracing::debug!(target: LOG_TARGET, peer, reason = refusal.detail(), "a request cannot be read");
        let mut response = request.into_response(refusal.response());
        response.response_mut().head_mut().set_connection_type(ConnectionType::Close);
        return response;
    }
    state.core.telemetry.requests_overloaded.increment();
    let answer = if event_stream::is_asked_for(request.request()) {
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
