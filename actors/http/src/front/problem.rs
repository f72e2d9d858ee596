//! Error responses: `application/problem+json` (RFC 9457) with a stable code. This module maps outcomes to HTTP
//! statuses, independently of routes.

use crate::security::Denied;
use crate::visitors::quota::Exceeded;
use actix_web::error::JsonPayloadError;
use actix_web::http::StatusCode;
use actix_web::http::header::{ALLOW, CONTENT_TYPE, HeaderName, RETRY_AFTER, UPGRADE, WWW_AUTHENTICATE};
use actix_web::{HttpResponse, ResponseError, web};
use ringwork_cluster::cluster::administration::AdministrationRefusal;
use ringwork_cluster::request::{CallError, ReadFailure, WriteResult};
use ringwork_core::internal::reason::Reason;
use ringwork_core::listing::state::CoverageFailure;
use ringwork_core::routing::quorum::{ImpossibleQuorum, Refusal, Verdict};
use serde_json::{Map, Value, json};
use std::borrow::Cow;
use std::fmt;

/// On a 503, indicates whether a write may have been applied: `refused` or `unknown`.
pub const OUTCOME: HeaderName = HeaderName::from_static("x-ringwork-outcome");

/// The `Retry-After` of a refusal. Queues drain in far less time.
const RETRY_AFTER_SECONDS: u8 = 1;
/// The `WWW-Authenticate` challenge.
const REALM: &str = "Basic realm=\"ringwork\", charset=\"UTF-8\"";
/// The suffix of the message for a refused write. It is removed for reads.
const NOTHING_WRITTEN: Reason = Reason::NothingWritten;
/// The maximum number of characters of client input to quote in a response.
const QUOTED_CHARACTERS_MAX: usize = 200;

/// Truncates client input for quoting in a response.
pub fn quoted(text: &str) -> &str {
    text.char_indices().nth(QUOTED_CHARACTERS_MAX).map_or(text, |(end, _)| &text[..end])
}

/// An error response.
#[derive(Clone, PartialEq, Debug)]
pub struct Problem {
    status: StatusCode,
    code: Cow<'static, str>,
    title: &'static str,
    detail: String,
    /// The `Retry-After` in seconds; 0 omits the header.
    retry_after_s: u8,
    allow: Option<&'static str>,
    more: Map<String, Value>,
}

impl Problem {
    fn new(
        status: StatusCode,
        code: impl Into<Cow<'static, str>>,
        title: &'static str,
        detail: impl Into<String>,
    ) -> Self {
        Self {
            status,
            code: code.into(),
            title,
            detail: detail.into(),
            retry_after_s: 0,
            allow: None,
            more: Map::new(),
        }
    }

    /// 400: the request is invalid; `detail` says what to fix.
    pub fn bad_request(code: &'static str, detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, code, "The request is wrong", detail)
    }

    /// 400, 414 or 431: the request is not valid HTTP/1.1, or its head is too large.
    #[doc(hidden)]
    pub fn unreadable(status: StatusCode, detail: impl Into<String>) -> Self {
        Self::new(status, "unreadable-request", "The request cannot be read", detail)
    }

    /// 403: a cross-site request from a browser.
    #[doc(hidden)]
    pub fn foreign_origin(origin: &str) -> Self {
        let detail = format!(
            "the request comes from a web page of {:?}, and only this node's own pages and those of \
             http.allowed_origins may make changes; nothing was changed. A proxy must pass on the header Host",
            quoted(origin)
        );
        Self::new(StatusCode::FORBIDDEN, "foreign-origin", "Forbidden", detail)
    }

    /// 401, 403, 426, 429 or 503: access is denied.
    #[doc(hidden)]
    pub fn denied(denied: &Denied) -> Self {
        let (status, code, title) = match denied {
            Denied::NotEncrypted => (StatusCode::UPGRADE_REQUIRED, "https-needed", "HTTPS is needed"),
            Denied::NoLogin => (StatusCode::UNAUTHORIZED, "login-needed", "A login is needed"),
            Denied::WrongLogin => (StatusCode::UNAUTHORIZED, "wrong-login", "The login is wrong"),
            Denied::Forbidden { .. } => (StatusCode::FORBIDDEN, "not-permitted", "Forbidden"),
            Denied::TooManyAttempts(_) => {
                (StatusCode::TOO_MANY_REQUESTS, "too-many-logins", "Too many failed logins")
            }
            Denied::Busy => (StatusCode::SERVICE_UNAVAILABLE, "overloaded", "Refused"),
        };
        let mut problem = Self::new(status, code, title, format!("{denied}{NOTHING_WRITTEN}"));
        problem.retry_after_s = match denied {
            Denied::TooManyAttempts(wait) => u8::try_from(wait.as_secs()).unwrap_or(u8::MAX).max(1),
            Denied::Busy => RETRY_AFTER_SECONDS,
            _ => 0,
        };
        problem
    }

    /// 401: the route is for visitors.
    #[doc(hidden)]
    pub fn token_needed() -> Self {
        let detail =
            format!("log in with the token of a visitor: 'Authorization: Bearer TOKEN'{NOTHING_WRITTEN}");
        Self::new(StatusCode::UNAUTHORIZED, "token-needed", "A login is needed", detail)
    }

    /// 401: the token of a visitor does not count.
    #[doc(hidden)]
    pub fn wrong_token(why: &str) -> Self {
        Self::new(
            StatusCode::UNAUTHORIZED,
            "wrong-token",
            "The login is wrong",
            format!("the token is refused: {why}"),
        )
    }

    /// 503: the token of a visitor may be right.
    pub(crate) fn token_unchecked() -> Self {
        let detail =
            "the key of this token is not known, and the identity provider's keys cannot be fetched now";
        let problem = Self::new(StatusCode::SERVICE_UNAVAILABLE, "token-unchecked", "Refused", detail);
        Self { retry_after_s: RETRY_AFTER_SECONDS, ..problem }
    }

    /// 403: the caller may not do this.
    pub fn forbidden(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "not-permitted", "Forbidden", detail)
    }

    /// 403: no guard or setting opens the route.
    #[doc(hidden)]
    pub fn closed_to_visitors() -> Self {
        Self::forbidden("there is no such route for visitors")
    }

    /// 401: the client's certificate has lost its rights.
    pub(crate) fn certificate_withdrawn() -> Self {
        let detail =
            format!("the certificate is revoked, or is that of a node that is no member{NOTHING_WRITTEN}");
        Self::new(StatusCode::UNAUTHORIZED, "wrong-login", "The login is wrong", detail)
    }

    /// 503: the node may not know the cluster's users and security settings.
    pub(crate) fn unconfirmed() -> Self {
        let detail = format!(
            "this node has not reached another member since it started, or its disk hangs, so its users and security \
             settings may be out of date. Ask or start another member, or see docs/security.md{NOTHING_WRITTEN}"
        );
        let mut problem = Self::new(StatusCode::SERVICE_UNAVAILABLE, "starting", "Not ready yet", detail);
        problem.retry_after_s = RETRY_AFTER_SECONDS;
        problem
    }

    /// 404: operator routes are served at another address.
    #[doc(hidden)]
    pub fn at_operators_address() -> Self {
        let detail = format!(
            "operator routes are served at another address of this node, http.{}",
            Reason::OperatorsAddress
        );
        Self::new(StatusCode::NOT_FOUND, "no-such-route", "No such route", detail)
    }

    /// A failed operator request. The code determines the status; the default is 409.
    #[doc(hidden)]
    pub fn administration(refusal: AdministrationRefusal) -> Self {
        let AdministrationRefusal { code, detail } = refusal;
        let (status, title, retry) = match code.as_str() {
            "bad-location" | "bad-limit" | "bad-setting" | "bad-request" | "bad-account" | "seed-is-self"
            | "not-a-cluster-port" => (StatusCode::BAD_REQUEST, "The request is wrong", false),
            "unknown-node" | "unknown-service" | "unknown-setting" | "unknown-partition" | "unknown-link" => {
                (StatusCode::NOT_FOUND, "Not found", false)
            }
            "claimant-unreachable"
            | "seed-unreachable"
            | "stopping"
            | "store-failed"
            | "overloaded"
            | "not-yet" => (StatusCode::SERVICE_UNAVAILABLE, "Refused", true),
            "deadline" => (StatusCode::GATEWAY_TIMEOUT, "The outcome is unknown", false),
            _ => (StatusCode::CONFLICT, "The cluster's state does not allow it", false),
        };
        let mut problem = Self::new(status, code, title, detail);
        problem.retry_after_s = if retry { RETRY_AFTER_SECONDS } else { 0 };
        problem
    }

    /// 404: there is no such route.
    #[doc(hidden)]
    pub fn no_route(method: &str, path: &str) -> Self {
        let (method, path) = (quoted(method), quoted(path));
        let detail = format!(
            "there is no {method} {path} here; /openapi.json and the pages of the modules list the routes"
        );
        Self::new(StatusCode::NOT_FOUND, "no-such-route", "No such route", detail)
    }

    /// 501: the module of the route is switched off.
    pub(crate) fn switched_off(module: &str) -> Self {
        let detail = format!("{module}.enabled is off on this node");
        Self::new(StatusCode::NOT_IMPLEMENTED, "switched-off", "The module is switched off", detail)
    }

    /// 404: the route exists, but the requested resource does not.
    pub fn not_found(code: &'static str, detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, code, "Not found", detail)
    }

    /// Returns an error unless the write succeeded. `retry` tells the client what to do if the outcome is unknown. For
    /// modules whose replicas decline a write only if it conflicts with stored data.
    pub fn unless_done<R>(written: &WriteResult<R>, retry: &str) -> Result<(), Self> {
        match &written.verdict {
            Verdict::Done => Ok(()),
            Verdict::Refused(refusal) => Err(Self::refused(refusal)),
            Verdict::Declined => Err(Self::conflict("declined", "the write conflicts with stored data")),
            Verdict::Unknown => {
                Err(Self::unknown(format!("too few replicas confirmed; it may still be stored. {retry}")))
            }
        }
    }

    /// 405: the path does not support the method.
    pub fn method(method: &str, allowed: &'static str) -> Self {
        let detail = format!("{} is not supported here; allowed: {allowed}", quoted(method));
        let status = StatusCode::METHOD_NOT_ALLOWED;
        let mut problem = Self::new(status, "method-not-allowed", "Method not allowed", detail);
        problem.allow = Some(allowed);
        problem
    }

    /// 408: the body did not come in time.
    #[doc(hidden)]
    pub fn slow_body() -> Self {
        let detail = format!("the request's body did not arrive in time{NOTHING_WRITTEN}");
        Self::new(StatusCode::REQUEST_TIMEOUT, "body-timeout", "The body is too slow", detail)
    }

    /// 409: the request conflicts with the current state.
    pub fn conflict(code: &'static str, detail: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, code, "The request conflicts with what is stored", detail)
    }

    /// 413: too large.
    pub fn too_large(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", "Too large", detail)
    }

    /// 415: not JSON.
    pub fn media_type() -> Self {
        let detail = "send the body as JSON, with the header 'Content-Type: application/json'";
        Self::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "not-json", "Unsupported media type", detail)
    }

    /// 500: an internal error.
    #[doc(hidden)]
    pub fn failed(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "failed", "The node has failed", detail)
    }

    /// 503: nothing was written, nothing will be.
    pub fn refused(refusal: &Refusal) -> Self {
        let code = match refusal {
            // It stays until an operator acts, so there is no Retry-After.
            Refusal::Unavailable(why) if Reason::of(why) == Some(Reason::Quarantined) => {
                let detail = format!("{why}{NOTHING_WRITTEN}");
                return Self::new(StatusCode::SERVICE_UNAVAILABLE, "quarantined", "Refused", detail);
            }
            Refusal::Overloaded => "overloaded",
            Refusal::Stopping => "stopping",
            Refusal::Unavailable(_) => "unavailable",
            Refusal::Expired => "expired",
            Refusal::Incomplete => "incomplete",
            Refusal::Primaries { .. } => "too-few-primaries",
            Refusal::Nodes { .. } => "too-few-nodes",
            Refusal::Replicas { .. } => "too-few-replicas",
        };
        let detail = format!("{refusal}{NOTHING_WRITTEN}");
        let mut problem = Self::new(StatusCode::SERVICE_UNAVAILABLE, code, "Refused", detail);
        problem.retry_after_s = RETRY_AFTER_SECONDS;
        problem
    }

    /// 503: the node does not serve yet.
    #[doc(hidden)]
    pub fn starting() -> Self {
        let detail =
            format!("the node is starting and is still contacting the other members{NOTHING_WRITTEN}");
        let mut problem = Self::new(StatusCode::SERVICE_UNAVAILABLE, "starting", "Not ready yet", detail);
        problem.retry_after_s = RETRY_AFTER_SECONDS;
        problem
    }

    /// 503: the cluster does not have its data yet.
    pub(super) fn restoring() -> Self {
        let detail = format!("the cluster serves when its restore is complete{NOTHING_WRITTEN}");
        let mut problem = Self::new(StatusCode::SERVICE_UNAVAILABLE, "restoring", "Not restored yet", detail);
        problem.retry_after_s = RETRY_AFTER_SECONDS;
        problem
    }

    /// 503: some partitions have no reachable complete replica, so a listing would be incomplete.
    #[doc(hidden)]
    pub fn uncovered(detail: impl Into<String>) -> Self {
        let mut problem =
            Self::new(StatusCode::SERVICE_UNAVAILABLE, "uncovered", "The list would not be whole", detail);
        problem.retry_after_s = RETRY_AFTER_SECONDS;
        problem
    }

    /// 503: an uploaded file could not be read now.
    #[doc(hidden)]
    pub fn file_not_read(why: &str) -> Self {
        let detail = format!("{why}{NOTHING_WRITTEN}");
        let mut problem =
            Self::new(StatusCode::SERVICE_UNAVAILABLE, "file-not-read", "The file was not read", detail);
        problem.retry_after_s = RETRY_AFTER_SECONDS;
        problem
    }

    /// 503: a search was stopped at its time limit.
    #[doc(hidden)]
    pub fn search_too_slow(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "search-too-slow", "The search takes too long", detail)
    }

    /// 504: the outcome is unknown. `detail` says how to retry safely.
    pub fn unknown(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::GATEWAY_TIMEOUT, "unknown", "The outcome is unknown", detail)
    }

    /// Adapts the message for a read by removing "nothing was written".
    #[doc(hidden)]
    pub fn of_a_read(mut self) -> Self {
        self.detail.truncate(Reason::NothingWritten.taken_off(&self.detail).len());
        self
    }

    /// Replaces the message of a refusal.
    #[doc(hidden)]
    pub fn because(self, why: &str) -> Self {
        Self { detail: format!("{why}{NOTHING_WRITTEN}"), ..self }
    }

    /// Adds a machine-readable field.
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.more.insert(name.to_owned(), value.into());
        self
    }

    /// Its code.
    #[doc(hidden)]
    pub fn code(&self) -> &str {
        &self.code
    }

    /// Its message.
    #[doc(hidden)]
    pub fn detail(&self) -> &str {
        &self.detail
    }

    /// Its status.
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// The body of the answer.
    #[doc(hidden)]
    pub fn to_json(&self) -> Value {
        let mut body = self.more.clone();
        body.insert("type".into(), json!(format!("urn:ringwork:problem:{}", self.code)));
        body.insert("title".into(), json!(self.title));
        body.insert("status".into(), json!(self.status.as_u16()));
        body.insert("detail".into(), json!(self.detail));
        body.insert("code".into(), json!(self.code));
        body.into()
    }

    /// The answer to send.
    pub fn response(self) -> HttpResponse {
        let mut response = HttpResponse::build(self.status);
        response.insert_header((CONTENT_TYPE, "application/problem+json"));
        if self.retry_after_s > 0 {
            response.insert_header((RETRY_AFTER, u64::from(self.retry_after_s)));
        }
        match self.status {
            // A browser would ask its visitor for a password.
            StatusCode::UNAUTHORIZED if self.code.contains("token") => {
                _ = response.insert_header((WWW_AUTHENTICATE, "Bearer"))
            }
            StatusCode::UNAUTHORIZED => _ = response.insert_header((WWW_AUTHENTICATE, REALM)),
            StatusCode::UPGRADE_REQUIRED => _ = response.insert_header((UPGRADE, "TLS/1.2, HTTP/1.1")),
            _ => {}
        }
        if let Some(allow) = self.allow {
            response.insert_header((ALLOW, allow));
        }
        response.body(self.to_json().to_string())
    }
}

impl From<Exceeded> for Problem {
    fn from(limit: Exceeded) -> Self {
        let (status, code, retry_after_s) = match limit {
            Exceeded::Node => (StatusCode::SERVICE_UNAVAILABLE, "overloaded", RETRY_AFTER_SECONDS),
            Exceeded::NewKeys => (StatusCode::TOO_MANY_REQUESTS, "too-many-keys", 0),
            _ => (StatusCode::TOO_MANY_REQUESTS, "too-many-requests", RETRY_AFTER_SECONDS),
        };
        Self { retry_after_s, ..Self::new(status, code, "Refused", format!("{limit}{NOTHING_WRITTEN}")) }
    }
}

impl From<ImpossibleQuorum> for Problem {
    fn from(error: ImpossibleQuorum) -> Self {
        Self::bad_request("impossible-quorum", error.to_string())
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        Self::refused(&refusal)
    }
}

impl From<ReadFailure> for Problem {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            ReadFailure::Refused(refusal) => Self::refused(&refusal).of_a_read(),
            ReadFailure::Deadline => Self::unknown("too few replicas answered; ask again"),
        }
    }
}

impl From<CallError> for Problem {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused(refusal) => Self::refused(&refusal),
            CallError::Conflict => Self::conflict("other-value", error.to_string()),
            CallError::Wrong(why) => Self::bad_request("bad-call", why),
            CallError::Unlisted(why) => Self::failed(why),
            CallError::UnreadableReply(_) => {
                let title = "The reply cannot be read";
                Self::new(StatusCode::INTERNAL_SERVER_ERROR, "unreadable-reply", title, error.to_string())
            }
            // This includes variants added later, for which it is unsafe to claim that nothing was done.
            _ => Self::unknown(error.to_string()),
        }
    }
}

impl From<CoverageFailure> for Problem {
    fn from(failure: CoverageFailure) -> Self {
        match &failure {
            CoverageFailure::Uncovered { .. } => Self::uncovered(failure.to_string()),
            CoverageFailure::Deadline => {
                Self::unknown(format!("{failure}; try again with a larger 'timeout'"))
            }
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.detail)
    }
}

/// Lets handlers return a problem with `?`.
impl ResponseError for Problem {
    fn status_code(&self) -> StatusCode {
        self.status
    }

    fn error_response(&self) -> HttpResponse {
        self.clone().response()
    }
}

/// Makes the actix-web extractors in module handlers obey the limit of bodies, and report their errors as problems.
pub fn of_extractors(app: &mut web::ServiceConfig, body_bytes_max: usize) {
    // Closed routes of released programs rely on actix-web's own limits, so the setting only raises those.
    let at_least_kib = |kib: usize| body_bytes_max.max(kib * 1024);
    app.app_data(web::PayloadConfig::new(at_least_kib(256)));

    let refuse =
        |what: &str, error: String| Problem::bad_request("bad-request", format!("{what}: {error}")).into();
    app.app_data(
        web::PathConfig::default().error_handler(move |error, _| refuse("the path", error.to_string())),
    );
    app.app_data(
        web::QueryConfig::default().error_handler(move |error, _| refuse("the query", error.to_string())),
    );
    app.app_data(web::FormConfig::default().limit(at_least_kib(16)).error_handler(
        move |error, _| match error {
            actix_web::error::UrlencodedError::Overflow { .. } => {
                Problem::too_large(error.to_string()).into()
            }
            error => refuse("the form", error.to_string()),
        },
    ));
    app.app_data(web::JsonConfig::default().limit(at_least_kib(2048)).error_handler(move |error, _| {
        match error {
            JsonPayloadError::ContentType => Problem::media_type().into(),
            JsonPayloadError::Overflow { .. } | JsonPayloadError::OverflowKnownLength { .. } => {
                Problem::too_large(error.to_string()).into()
            }
            error => refuse("the body", error.to_string()),
        }
    }));
}
