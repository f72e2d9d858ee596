//! Error responses on Riak's routes. Maps each failure to the status and text that Riak's clients expect.
//!
//! Riak returns 503 both for writes that were not applied and for those that may have been. The header
//! `x-ringwork-outcome` distinguishes them: `refused` (nothing was written) or `unknown` (the write may have been
//! applied, or may be applied later).

use crate::store::{BucketsFailure, ChangeFailure, JobFailure, KvFailure};
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use actix_web::http::header::{ALLOW, CONTENT_TYPE, RETRY_AFTER};
use ringwork_core::internal::reason::Reason;
use ringwork_core::listing::state::CoverageFailure;
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::problem::{OUTCOME, Problem, quoted};
use ringwork_kv::{ConditionFailure, ContextError, DirectoryError, KvInputError, PutRefusal};

/// Whether a failed write may have been applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    /// The request was invalid; nothing was written.
    Wrong,
    /// Nothing was written; a retry may succeed.
    Refused,
    /// The write may or may not have been applied.
    Unknown,
}

/// An error response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Fault {
    pub(super) status: StatusCode,
    pub(super) text: String,
    json: bool,
    allow: Option<&'static str>,
    outcome: Outcome,
    /// The request waited for replicas, so the cause may be a timeout.
    awaited: bool,
}

impl Fault {
    fn new(status: StatusCode, text: impl Into<String>) -> Self {
        Self { status, text: text.into(), json: false, allow: None, outcome: Outcome::Wrong, awaited: false }
    }

    /// 400: the request is invalid; the text says what to fix.
    pub(super) fn bad_request(text: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, text)
    }

    /// 404: the object does not exist.
    pub(super) fn not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "not found")
    }

    /// 404: there is no such path.
    pub(super) fn nowhere(path: &str) -> Self {
        let text =
            format!("there is nothing at {:?}; docs/kv.md lists the supported Riak routes", quoted(path));
        Self::new(StatusCode::NOT_FOUND, text)
    }

    /// 405.
    pub(super) fn method(method: &str, allowed: &'static str) -> Self {
        let text = format!("{} is not supported here; allowed: {allowed}", quoted(method));
        Self { allow: Some(allowed), ..Self::new(StatusCode::METHOD_NOT_ALLOWED, text) }
    }

    /// 406: the client accepts none of the available media types.
    pub(super) fn not_acceptable(forms: &str) -> Self {
        let text = format!("the Accept header matches none of the available types: {}", quoted(forms));
        Self::new(StatusCode::NOT_ACCEPTABLE, text)
    }

    /// 409: the request conflicts with the state of the bucket or object.
    pub(super) fn conflict(text: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, text)
    }

    /// 412: a condition is not fulfilled.
    pub(super) fn precondition(failure: ConditionFailure) -> Self {
        Self::new(StatusCode::PRECONDITION_FAILED, failure.to_string())
    }

    /// 415: the body has an unsupported media type.
    pub(super) fn media_type(expected: &str) -> Self {
        let text = format!("send the body with the header 'Content-Type: {expected}'");
        Self::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, text)
    }

    /// 501: a Riak feature that is not implemented.
    pub(super) fn missing(what: &str) -> Self {
        Self::new(
            StatusCode::NOT_IMPLEMENTED,
            format!("ringwork has no {what}; docs/kv.md lists what is supported"),
        )
    }

    /// 501: the search module is disabled.
    pub(super) fn no_search() -> Self {
        let why = "search.enabled is off on this node; docs/search.md says what it does";
        Self::new(StatusCode::NOT_IMPLEMENTED, why.to_owned())
    }

    /// 503: nothing was done.
    pub(super) fn refused(refusal: &Refusal) -> Self {
        let text = match refusal {
            Refusal::Primaries { needed, up } => format!("PR/PW-value unsatisfied: {up}/{needed}"),
            Refusal::Replicas { needed, up } => format!("R/W-value unsatisfied: {up}/{needed}"),
            Refusal::Nodes { needed, up } => format!("node_confirms-value unsatisfied: {up}/{needed}"),
            Refusal::Overloaded => "overload".to_owned(),
            other => other.to_string(),
        };
        Self { outcome: Outcome::Refused, ..Self::new(StatusCode::SERVICE_UNAVAILABLE, text) }
    }

    /// 503: the outcome is unknown.
    fn unknown(text: impl Into<String>) -> Self {
        Self { outcome: Outcome::Unknown, ..Self::new(StatusCode::SERVICE_UNAVAILABLE, text) }
    }

    /// Adds details about the request to the text. `writes` is true for a write, and `is_late` if the request's
    /// deadline has passed.
    pub(super) fn for_request(mut self, writes: bool, is_late: bool) -> Self {
        if self.awaited && is_late {
            // Riak's clients match on this text.
            self.text.insert_str(0, "request timed out; ");
        }
        if writes && self.outcome == Outcome::Refused {
            self.text.push_str(Reason::NothingWritten.phrase());
        }
        self
    }

    /// Converts the failure of an object request in a bucket with `n` replicas.
    pub(super) fn of(failure: KvFailure, n: usize) -> Self {
        match failure {
            KvFailure::Input(wrong) => wrong.into(),
            KvFailure::Quorum(wrong) if wrong.name == "n_val" => Self::bad_request(wrong.to_string()),
            KvFailure::Quorum(wrong) => Self::bad_request(format!(
                "Specified w/dw/pw/node_confirms values invalid for bucket n value of {n}: {wrong}"
            )),
            KvFailure::Declined(PutRefusal::Condition(failure @ ConditionFailure::Modified)) => {
                Self::conflict(failure.to_string())
            }
            KvFailure::Declined(PutRefusal::Condition(failure)) => Self::precondition(failure),
            KvFailure::Declined(PutRefusal::TooLarge { bytes, siblings, max }) => {
                let text = PutRefusal::TooLarge { bytes, siblings, max }.to_string();
                Self::new(StatusCode::PAYLOAD_TOO_LARGE, text)
            }
            KvFailure::Declined(refusal) => Self::conflict(refusal.to_string()),
            KvFailure::Refused(refusal) => Self::refused(&refusal),
            KvFailure::Deadline => Self {
                outcome: Outcome::Refused,
                awaited: true,
                ..Self::unknown("too few replicas answered")
            },
            KvFailure::Unknown { .. } => Self { awaited: true, ..Self::unknown(failure.to_string()) },
            KvFailure::Bucket(error) => error.into(),
            KvFailure::LongName(_) | KvFailure::NoDatatype => Self::bad_request(failure.to_string()),
            KvFailure::NeedsSiblings | KvFailure::OtherValue(_) => Self::conflict(failure.to_string()),
            KvFailure::NotPresent(_) => Self::new(StatusCode::PRECONDITION_FAILED, failure.to_string()),
        }
    }

    /// The error for an incomplete listing.
    pub(super) fn of_listing(failure: &CoverageFailure) -> Self {
        match failure {
            CoverageFailure::Deadline => Self::unknown("timeout"),
            uncovered @ CoverageFailure::Uncovered { .. } => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("the list would be incomplete: {uncovered}"),
            ),
        }
    }

    /// The error for an incomplete bucket listing.
    pub(super) fn of_buckets(failure: &BucketsFailure) -> Self {
        match failure {
            BucketsFailure::Refused(refusal) => Self::refused(refusal),
            BucketsFailure::Coverage(failure) => Self::of_listing(failure),
        }
    }

    /// Whether a write may have been applied, if the request was valid.
    pub(super) fn outcome(&self) -> Option<&'static str> {
        match self.outcome {
            Outcome::Wrong => None,
            Outcome::Refused => Some("refused"),
            Outcome::Unknown => Some("unknown"),
        }
    }

    /// Builds the HTTP response.
    pub(super) fn response(self) -> HttpResponse {
        let mut response = HttpResponse::build(self.status);
        response.insert_header((CONTENT_TYPE, if self.json { "application/json" } else { "text/plain" }));
        if let Some(allowed) = self.allow {
            response.insert_header((ALLOW, allowed));
        }
        match self.outcome {
            Outcome::Wrong => {}
            Outcome::Refused => {
                _ = response.insert_header((OUTCOME, "refused")).insert_header((RETRY_AFTER, 1))
            }
            Outcome::Unknown => _ = response.insert_header((OUTCOME, "unknown")),
        }
        response.body(if self.json { self.text } else { self.text + "\n" })
    }
}

/// For requests without quorums.
impl From<KvFailure> for Fault {
    fn from(failure: KvFailure) -> Self {
        Self::of(failure, 0)
    }
}

impl From<JobFailure> for Fault {
    fn from(failure: JobFailure) -> Self {
        match failure {
            JobFailure::Start(failure) => failure.into(),
            JobFailure::Wrong(why) => Self::bad_request(why),
            JobFailure::Problem(problem) => Self::new(problem.status(), problem.detail()),
            JobFailure::Incomplete(_) | JobFailure::Deadline => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, failure.to_string())
            }
        }
    }
}

impl From<KvInputError> for Fault {
    fn from(wrong: KvInputError) -> Self {
        let status = match wrong {
            KvInputError::ObjectTooLarge { .. } | KvInputError::Description { .. } => {
                StatusCode::PAYLOAD_TOO_LARGE
            }
            _ => StatusCode::BAD_REQUEST,
        };
        Self::new(status, wrong.to_string())
    }
}

impl From<ContextError> for Fault {
    fn from(wrong: ContextError) -> Self {
        Self::bad_request(format!("X-Riak-Vclock: {wrong}"))
    }
}

impl From<DirectoryError> for Fault {
    fn from(error: DirectoryError) -> Self {
        match error {
            DirectoryError::UnknownType(_) => Self::new(StatusCode::NOT_FOUND, error.to_string()),
            DirectoryError::Props(problems) => {
                let text = problems.to_json().to_string();
                Self { json: true, ..Self::bad_request(text) }
            }
            DirectoryError::Active(_) | DirectoryError::Activation(_) => Self::conflict(error.to_string()),
            DirectoryError::Entry(ref refusal) if refusal.is_full() => Self::conflict(error.to_string()),
            DirectoryError::Entry(ref refusal) if refusal.is_passing() => Self {
                outcome: Outcome::Refused,
                ..Self::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
            },
            other => Self::bad_request(other.to_string()),
        }
    }
}

impl From<ChangeFailure> for Fault {
    fn from(failure: ChangeFailure) -> Self {
        match failure {
            ChangeFailure::Directory(error) => error.into(),
            ChangeFailure::Node(refusal) => {
                let outcome = if refusal.code == "deadline" { Outcome::Unknown } else { Outcome::Refused };
                Self { outcome, ..Self::new(StatusCode::SERVICE_UNAVAILABLE, refusal.detail) }
            }
        }
    }
}

/// Converts errors common to all routes: a body that is too long or too slow, or a cross-origin request.
impl From<Problem> for Fault {
    fn from(problem: Problem) -> Self {
        match problem.status() {
            StatusCode::SERVICE_UNAVAILABLE => Self::refused(&Refusal::Overloaded),
            status => Self::new(status, problem.detail()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::cluster::metadata::EntryRefusal;
    use ringwork_core::routing::quorum::ImpossibleQuorum;

    fn header(fault: Fault, name: &str) -> Option<String> {
        let response = fault.response();
        response.headers().get(name).map(|value| value.to_str().unwrap().to_owned())
    }

    #[test]
    fn failures_have_riaks_statuses_and_texts() {
        let quorum =
            |name| KvFailure::Quorum(ImpossibleQuorum { name, given: 4, expected: "at most 3".into() });
        for (failure, status, text) in [
            (quorum("w"), 400, "Specified w/dw/pw/node_confirms values invalid for bucket n value of 3"),
            (quorum("n_val"), 400, "n_val=4 is impossible: at most 3"),
            (KvFailure::Declined(ConditionFailure::NoneMatch.into()), 412, "there is such an object already"),
            (KvFailure::Declined(ConditionFailure::Modified.into()), 409, "the object was modified"),
            (KvFailure::Declined(PutRefusal::TooLarge { bytes: 9, siblings: 1, max: 8 }), 413, "9 bytes"),
            (KvFailure::Declined(PutRefusal::WrittenBefore), 409, "written once"),
            (
                KvFailure::Refused(Refusal::Primaries { needed: 3, up: 1 }),
                503,
                "PR/PW-value unsatisfied: 1/3",
            ),
            (KvFailure::Unknown { acks: 1 }, 503, "1 replicas confirmed"),
        ] {
            let fault = Fault::of(failure, 3);
            assert_eq!(fault.status.as_u16(), status);
            assert!(fault.text.starts_with(text) || fault.text.contains(text), "{}", fault.text);
        }
        for (refusal, status, outcome) in [
            (EntryRefusal::Whole(9), 409, None),
            (EntryRefusal::Waiting, 503, Some("refused")),
            (EntryRefusal::LifeOver, 503, Some("refused")),
            (EntryRefusal::Value(9), 400, None),
        ] {
            let fault = Fault::from(DirectoryError::from(refusal));
            assert_eq!(fault.status.as_u16(), status);
            assert_eq!(header(fault, OUTCOME.as_str()).as_deref(), outcome);
        }
        let unknown = Fault::from(DirectoryError::UnknownType("t".into()));
        assert_eq!((unknown.status.as_u16(), unknown.text.as_str()), (404, "Unknown bucket type: t"));
    }

    #[test]
    fn error_texts_mention_timeouts_and_writes_only_if_they_apply() {
        let text_of = |failure, writes, is_late| Fault::of(failure, 3).for_request(writes, is_late).text;
        let refused = || KvFailure::Refused(Refusal::Overloaded);
        assert_eq!(text_of(refused(), false, false), "overload", "who reads had nothing to write");
        assert_eq!(text_of(refused(), true, true), "overload; nothing was written");
        assert_eq!(text_of(KvFailure::Deadline, false, true), "request timed out; too few replicas answered");
        assert_eq!(
            text_of(KvFailure::Deadline, true, false),
            "too few replicas answered; nothing was written"
        );
        let unknown = |is_late| text_of(KvFailure::Unknown { acks: 1 }, true, is_late);
        assert!(unknown(false).starts_with("1 replicas confirmed"), "{}", unknown(false));
        assert!(unknown(true).starts_with("request timed out; 1 replicas confirmed"), "{}", unknown(true));
        assert!(!unknown(true).contains("nothing was written"));
    }

    #[test]
    fn the_outcome_header_distinguishes_refused_from_unknown() {
        let unknown = Fault::of(KvFailure::Unknown { acks: 0 }, 3);
        assert_eq!(header(unknown.clone(), OUTCOME.as_str()).as_deref(), Some("unknown"));
        assert_eq!(header(unknown, "retry-after"), None);
        for failure in [KvFailure::Refused(Refusal::Overloaded), KvFailure::Deadline] {
            let fault = Fault::of(failure, 3);
            assert_eq!(header(fault.clone(), OUTCOME.as_str()).as_deref(), Some("refused"));
            assert_eq!(header(fault, "retry-after").as_deref(), Some("1"));
        }
        assert_eq!(header(Fault::not_found(), OUTCOME.as_str()), None);
    }
}
