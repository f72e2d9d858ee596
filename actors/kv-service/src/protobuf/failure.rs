//! Errors in Riak's protocol buffers: only a text, on which clients match. `timeout` at the beginning means that a
//! write may have been done; after any other error nothing was written.

use crate::store::{BucketsFailure, ChangeFailure, JobFailure, KvFailure};
use actix_web::http::StatusCode;
use ringwork_core::listing::state::CoverageFailure;
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::Problem;
use ringwork_http::front::session::Outcome;
use ringwork_kv::{ConditionFailure, ContextError, DirectoryError, KvInputError, PutRefusal};

/// Why a request has no answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Failure {
    /// The client gets this text.
    Told(Outcome, String),
    /// The client cannot be reached.
    Closed,
}

impl Failure {
    pub(super) fn invalid(text: impl Into<String>) -> Self {
        Self::Told(Outcome::Invalid, text.into())
    }

    pub(super) fn refused(refusal: &Refusal) -> Self {
        let text = match refusal {
            Refusal::Overloaded => "overload".to_owned(),
            other => other.to_string(),
        };
        Self::Told(Outcome::Refused, text)
    }

    /// Converts the failure of an object request in a bucket with `n` replicas.
    pub(super) fn of(failure: KvFailure, n: usize) -> Self {
        match failure {
            KvFailure::Quorum(wrong) if wrong.given > n => Self::invalid(format!("{{n_val_violation,{n}}}")),
            other => other.into(),
        }
    }
}

impl From<KvFailure> for Failure {
    fn from(failure: KvFailure) -> Self {
        match failure {
            KvFailure::Declined(PutRefusal::Condition(ConditionFailure::NoneMatch)) => {
                Self::invalid("match_found")
            }
            KvFailure::Declined(PutRefusal::Condition(ConditionFailure::Modified)) => {
                Self::invalid("modified")
            }
            KvFailure::Refused(refusal) => Self::refused(&refusal),
            KvFailure::Deadline => Self::Told(Outcome::Refused, "timeout".to_owned()),
            KvFailure::Unknown { .. } => Self::Told(Outcome::Unknown, "timeout".to_owned()),
            KvFailure::Bucket(error) => error.into(),
            other => Self::invalid(other.to_string()),
        }
    }
}

impl From<DirectoryError> for Failure {
    fn from(error: DirectoryError) -> Self {
        match error {
            DirectoryError::UnknownType(_) => Self::invalid("no_type"),
            DirectoryError::Props(problems) => {
                Self::invalid(format!("Invalid bucket properties: {problems}"))
            }
            other => Self::invalid(other.to_string()),
        }
    }
}

impl From<ChangeFailure> for Failure {
    fn from(failure: ChangeFailure) -> Self {
        match failure {
            ChangeFailure::Directory(DirectoryError::UnknownType(_)) => {
                Self::invalid("Invalid bucket properties: not_active")
            }
            ChangeFailure::Directory(error) => error.into(),
            ChangeFailure::Node(refusal) => Problem::administration(refusal).into(),
        }
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        let detail = problem.detail();
        match problem.status() {
            // Clients look for Riak's name of the permission. Grants take that name, too.
            StatusCode::FORBIDDEN => {
                Self::invalid(format!("Permission denied: {}", detail.replace("needs kv.", "needs riak_kv.")))
            }
            StatusCode::SERVICE_UNAVAILABLE => Self::Told(Outcome::Refused, detail.to_owned()),
            StatusCode::GATEWAY_TIMEOUT => Self::Told(Outcome::Unknown, format!("timeout: {detail}")),
            status if status.is_server_error() => Self::Told(Outcome::Failed, detail.to_owned()),
            _ => Self::invalid(detail),
        }
    }
}

impl From<CoverageFailure> for Failure {
    fn from(failure: CoverageFailure) -> Self {
        match failure {
            CoverageFailure::Deadline => KvFailure::Deadline.into(),
            uncovered => Self::Told(Outcome::Refused, format!("the list would be incomplete: {uncovered}")),
        }
    }
}

impl From<BucketsFailure> for Failure {
    fn from(failure: BucketsFailure) -> Self {
        match failure {
            BucketsFailure::Refused(refusal) => Self::refused(&refusal),
            BucketsFailure::Coverage(failure) => failure.into(),
        }
    }
}

impl From<JobFailure> for Failure {
    fn from(failure: JobFailure) -> Self {
        match failure {
            JobFailure::Start(failure) => failure.into(),
            JobFailure::Problem(problem) => problem.into(),
            JobFailure::Wrong(why) => Self::invalid(why),
            JobFailure::Incomplete(_) | JobFailure::Deadline => {
                Self::Told(Outcome::Refused, failure.to_string())
            }
        }
    }
}

impl From<KvInputError> for Failure {
    fn from(wrong: KvInputError) -> Self {
        Self::invalid(wrong.to_string())
    }
}

impl From<ContextError> for Failure {
    fn from(wrong: ContextError) -> Self {
        Self::invalid(wrong.to_string())
    }
}
