//! The most frequent requests of built-in modules, answered without the router and the types of the HTTP library. For
//! a small read these cost more than the read itself.
//!
//! A request is *plain* if it has arrived whole, needs no CORS, and its login is granted at once. A module
//! may decline any, which then takes the usual route. So both ways must give the same answer.

use crate::security::Login;
use actix_http::ServiceConfig;
use actix_web::HttpResponse;
use actix_web::body::MessageBody;
use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode};
use bytes::{Bytes, BytesMut};
use futures_util::future::LocalBoxFuture;
use std::fmt::Write;

/// Enough for the headers of most answers.
const HEAD_BYTES: usize = 384;

/// The routes of a module that take plain requests. None may need the audit log.
pub trait PlainRoutes: Send + Sync {
    /// The label in the metrics.
    fn module(&self) -> &'static str;

    /// Whether some of its paths begin with this segment.
    fn has_segment(&self, segment: &[u8]) -> bool;

    /// The pattern of the route of a request that it has answered, such as `/orders/{key}/pay`. It names spans.
    fn route(&self, request: &PlainRequest<'_>) -> String;

    /// `None` declines. Nothing may take effect before the future is polled.
    fn answer<'a>(&'a self, request: &'a PlainRequest<'a>) -> Option<LocalBoxFuture<'a, Answer>>;
}

/// The parts of a request, as they were sent.
#[derive(Clone)]
#[allow(missing_docs)]
pub struct PlainRequest<'a> {
    pub method: Method,
    pub path: &'a str,
    pub query: &'a str,
    pub headers: Headers<'a>,
    pub body: &'a [u8],
    /// Who has logged in. The permission of the path has been checked.
    pub user: Option<Login>,
}

/// The headers of any request.
#[derive(Clone, Copy)]
pub struct Headers<'a> {
    map: Option<&'a HeaderMap>,
    parsed: &'a [httparse::Header<'a>],
}

impl<'a> From<&'a HeaderMap> for Headers<'a> {
    fn from(map: &'a HeaderMap) -> Self {
        Self { map: Some(map), parsed: &[] }
    }
}

impl<'a> Headers<'a> {
    pub(super) fn of(parsed: &'a [httparse::Header<'a>]) -> Self {
        Self { map: None, parsed }
    }

    /// Names and values. The names can have any case.
    #[inline]
    pub fn iter(self) -> impl Iterator<Item = (&'a str, &'a [u8])> {
        let (mut map, mut parsed) = (self.map.map(HeaderMap::iter), self.parsed.iter());
        std::iter::from_fn(move || match &mut map {
            Some(map) => map.next().map(|(name, value)| (name.as_str(), value.as_bytes())),
            None => parsed.next().map(|header| (header.name, header.value)),
        })
    }

    /// The values with this name.
    #[inline]
    pub fn get_all(self, name: &str) -> impl Iterator<Item = &'a [u8]> {
        self.iter().filter(move |(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }
}

/// The headers of an answer, as they are sent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HeaderLines(String);

impl Default for HeaderLines {
    fn default() -> Self {
        Self(String::with_capacity(HEAD_BYTES))
    }
}

impl HeaderLines {
    /// Adds a header, whose name must be valid.
    pub fn add(&mut self, name: &str, value: &str) {
        self.add_with(name, |text| text.push_str(value));
    }

    /// The same, with a function that appends the value. One with a control character is left out, because it could
    /// end the line.
    #[inline]
    pub fn add_with(&mut self, name: &str, write: impl FnOnce(&mut String)) {
        debug_assert!(HeaderName::from_bytes(name.as_bytes()).is_ok(), "{name:?}");
        let line = self.0.len();
        self.0.push_str(name);
        self.0.push_str(": ");
        write(&mut self.0);
        self.end_line(line, name);
    }

    fn end_line(&mut self, line: usize, name: &str) {
        // Without a branch, many bytes are checked at a time.
        let value = &self.0.as_bytes()[line + name.len()..];
        if value.iter().fold(false, |found, byte| found | (byte.is_ascii_control() & (*byte != b'\t'))) {
            tracing::debug!(name, "a header cannot be shown");
            return self.0.truncate(line);
        }
        self.0.push_str("\r\n");
    }

    /// Names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':')).map(|(name, value)| (name, &value[1..]))
    }
}

/// An answer that is in memory as a whole.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub struct ResponseParts {
    pub status: StatusCode,
    pub headers: HeaderLines,
    pub body: Bytes,
}

impl ResponseParts {
    /// The same status and headers as a response of the library.
    pub fn with_body(&self, body: impl MessageBody + 'static) -> HttpResponse {
        let mut response = HttpResponse::with_body(self.status, body.boxed());
        for (name, value) in self.headers.iter() {
            if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
                response.headers_mut().append(name, value);
            }
        }
        response
    }

    pub(super) fn write(&self, config: &ServiceConfig, output: &mut BytesMut) {
        let Self { status, headers, body } = self;
        output.reserve(HEAD_BYTES + headers.0.len() + body.len());
        for text in ["HTTP/1.1 ", status.as_str(), " ", status.canonical_reason().unwrap_or_default(), "\r\n"]
        {
            output.extend_from_slice(text.as_bytes());
        }

        let has_body = !matches!(*status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        debug_assert!(has_body || body.is_empty(), "a body would be taken for the next answer");
        if has_body {
            let _ = write!(output, "content-length: {}\r\n", body.len());
        }
        output.extend_from_slice(headers.0.as_bytes());
        config.write_date_header(output, false);
        output.extend_from_slice(b"\r\n");
        output.extend_from_slice(body);
    }
}

/// The answer to a plain request.
pub enum Answer {
    /// It is written as it is.
    Parts(ResponseParts),
    /// For errors and large bodies. It must not be a stream.
    Response(HttpResponse),
}

impl Answer {
    /// Its status.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Parts(parts) => parts.status,
            Self::Response(response) => response.status(),
        }
    }

    pub(super) fn body_bytes(&self) -> usize {
        match self {
            Self::Parts(parts) => parts.body.len(),
            Self::Response(response) => super::length::sized_bytes(response.body()),
        }
    }

    /// Adds a header.
    pub fn add(&mut self, name: &'static str, value: &str) {
        match self {
            Self::Parts(parts) => parts.headers.add(name, value),
            Self::Response(response) => {
                if let Ok(value) = HeaderValue::try_from(value) {
                    response.headers_mut().append(HeaderName::from_static(name), value);
                }
            }
        }
    }

    /// For the usual route.
    pub fn into_response(self) -> HttpResponse {
        match self {
            Self::Parts(mut parts) => {
                let body = std::mem::take(&mut parts.body);
                parts.with_body(body)
            }
            Self::Response(response) => response,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_cannot_add_a_line() {
        let mut headers = HeaderLines::default();
        for value in ["a\r\nb: c", "ä:\t", "\n", "", "\0"] {
            headers.add("x", value);
        }
        assert_eq!(Vec::from_iter(headers.iter()), [("x", "ä:\t"), ("x", "")]);
    }
}
