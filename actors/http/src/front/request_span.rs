//! The span of a client's request, which is the root of its trace on these nodes.

use super::plain::Headers;
use actix_web::http::StatusCode;
use ringwork_core::ids::RequestId;
use ringwork_platform::spans::{self, Attribute, Span};
use ringwork_platform::trace::Cause;

const METHODS: [&str; 9] = ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"];

/// A request with its id, and with its span if its trace is sampled.
pub struct RequestSpan {
    id: RequestId,
    span: Option<Box<Span>>,
}

impl RequestSpan {
    /// Continues the trace that `traceparent` names, or begins one.
    pub fn begin(id: RequestId, traceparent: Option<&[u8]>) -> Self {
        Self { id, span: Span::sampled(traceparent) }
    }

    /// The same for a request over HTTP.
    pub(super) fn of_headers(id: RequestId, headers: Headers<'_>) -> Self {
        if !spans::is_on() {
            return Self::untraced(id);
        }

        // The standard takes two such headers for none.
        let mut given = headers.get_all("traceparent");
        Self::begin(id, given.next().filter(|_| given.next().is_none()))
    }

    pub(super) fn untraced(id: RequestId) -> Self {
        Self { id, span: None }
    }

    pub(super) fn id(&self) -> RequestId {
        self.id
    }

    /// The cause of all that is done for the request.
    pub fn cause(&self) -> Cause {
        Cause { request: Some(self.id), trace: None }.inside(self.span.as_deref())
    }

    /// `route` gives a pattern such as `/orders/{key}/pay`. A path or a query could have tokens.
    pub fn end(self, method: &str, route: impl FnOnce() -> Option<String>, status: StatusCode) {
        let Some(mut span) = self.span else { return };
        let route = route();
        // A client can invent methods, and viewers group spans by their names.
        let (verb, method) = if METHODS.contains(&method) { (method, method) } else { ("HTTP", "_OTHER") };
        span.name = route.as_ref().map_or_else(|| verb.to_owned(), |route| format!("{verb} {route}"));
        span.is_server = true;
        span.has_failed = status.is_server_error();

        span.add_text("http.request.method", method);
        span.attributes.extend(route.map(|route| ("http.route", Attribute::Text(route))));
        span.attributes.push(("http.response.status_code", Attribute::Integer(status.as_u16().into())));
        span.add_text("ringwork.request", self.id.to_string());
        span.end();
    }
}
