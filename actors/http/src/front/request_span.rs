//! The span of a client's request, which is the root of its trace on these nodes.

use super::connection::Exchange;
use super::plain::Headers;
use actix_web::http::StatusCode;
use ringwork_core::ids::RequestId;
use ringwork_platform::spans::{self, Attribute, Span};
use ringwork_platform::trace::Cause;

const METHODS: [&str; 9] = ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"];

const METHOD_CHARACTERS_MAX: usize = 32;
const SEGMENTS_MAX: usize = 16;
/// The parameters of routes that name data. Any other one could be a token.
const SHOWN_PARAMETERS: [&str; 5] = ["{key}", "{user}", "{bucket}", "{type}", "{index}"];

/// The path without the segments that may be secret.
fn redacted(path: &str, route: Option<&str>) -> String {
    let mut patterns = route.unwrap_or_default().split('/');
    let shown = |segment| match patterns.next() {
        Some(pattern) if pattern == segment || SHOWN_PARAMETERS.contains(&pattern) => segment,
        _ => "REDACTED",
    };
    Vec::from_iter(path.split('/').take(SEGMENTS_MAX).map(shown)).join("/")
}

/// A request with its id, and with its span if its trace is sampled.
pub struct RequestSpan {
    id: RequestId,
    span: Option<Box<Span>>,
}

impl RequestSpan {
    /// Continues the trace that `traceparent` names, or begins one.
    pub fn begin(id: RequestId, traceparent: Option<&[u8]>, is_encrypted: bool) -> Self {
        let mut span = Span::sampled(traceparent);
        if let Some(span) = &mut span {
            span.add_text("url.scheme", if is_encrypted { "https" } else { "http" });
        }
        Self { id, span }
    }

    /// The same for a request over HTTP.
    pub(super) fn of_headers(id: RequestId, headers: Headers<'_>, exchange: Option<&Exchange>) -> Self {
        if !spans::is_on() {
            return Self::untraced(id);
        }

        // The standard takes two such headers for none.
        let mut given = headers.get_all("traceparent");
        let traceparent = given.next().filter(|_| given.next().is_none());
        Self::begin(id, traceparent, exchange.is_some_and(|it| it.client().is_encrypted.get()))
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

    /// `route` gives a pattern such as `/orders/{key}/pay`.
    pub(super) fn end(
        self,
        method: &str,
        route: impl FnOnce() -> Option<String>,
        path: &str,
        status: StatusCode,
    ) {
        if self.span.is_some() {
            let route = route();
            let path = redacted(path, route.as_deref());
            self.export(method, route, path, status);
        }
    }

    /// The same for a call on the socket with this path. It is named after the route that it stands for.
    pub fn end_on_socket(self, method: &str, route: impl FnOnce() -> String, path: &str, status: StatusCode) {
        if self.span.is_some() {
            self.export(method, Some(route()), path.to_owned(), status);
        }
    }

    /// The attributes are those that OpenTelemetry's conventions require of an HTTP server.
    fn export(self, method: &str, route: Option<String>, path: String, status: StatusCode) {
        let Some(mut span) = self.span else { return };
        if !METHODS.contains(&method) {
            span.add_text(
                "http.request.method_original",
                String::from_iter(method.chars().take(METHOD_CHARACTERS_MAX)),
            );
        }

        // A client can invent methods, and viewers group spans by their names.
        let (verb, method) = if METHODS.contains(&method) { (method, method) } else { ("HTTP", "_OTHER") };
        span.name = route.as_ref().map_or_else(|| verb.to_owned(), |route| format!("{verb} {route}"));
        span.is_server = true;
        span.has_failed = status.is_server_error();

        span.add_text("http.request.method", method);
        span.attributes.extend(route.map(|route| ("http.route", Attribute::Text(route))));
        span.attributes.push(("http.response.status_code", Attribute::Integer(status.as_u16().into())));
        span.add_text("url.path", path);
        if span.has_failed {
            span.add_text("error.type", status.as_str());
        }
        span.add_text("ringwork.request", self.id.to_string());
        span.end();
    }
}

#[cfg(test)]
mod tests {
    use super::redacted;

    #[test]
    fn a_path_keeps_its_key_and_no_token() {
        assert_eq!(redacted("/orders/17/pay", Some("/orders/{key}/pay")), "/orders/17/pay");
        assert_eq!(redacted("/invitations/s3cret", Some("/invitations/{code}")), "/invitations/REDACTED");
        assert_eq!(redacted("/reset/s3cret", None), "/REDACTED/REDACTED");
    }
}
