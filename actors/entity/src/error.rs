//! Why a call has no reply.

use ringwork_core::internal::reason::{Reason, beyond_limit};
use ringwork_core::module::store::StoreError;
use ringwork_core::routing::quorum::Refusal;
use ringwork_core::wire::WireError;
use ringwork_http::visitors::quota::Exceeded;
use ringwork_server::modules::Problem;
use serde::{Deserialize, Serialize};

/// Why a call has no reply. Only after [`Self::Unknown`] may it have changed anything.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum EntityError {
    /// The key has no majority, or is overloaded: call again later. Or the call is in quarantine.
    #[error("{0}")]
    Refused(String),
    /// The call may have taken effect, or may still do so.
    #[error("{}", Reason::NoAnswerInTime)]
    Unknown,
    /// The idempotency key was used for another call.
    #[error("this idempotency key was used for another call")]
    Conflict,
    /// The call is past a limit, or its arguments cannot be read.
    #[error("{0}")]
    Wrong(String),
    /// The method has panicked or taken too long, or the state cannot be read.
    #[error("{0}")]
    Failed(String),
    /// The events after the given id are no longer kept.
    #[error("the events after this id are not kept; the newest one has the id {newest}")]
    Behind {
        /// The id of the newest event.
        newest: u64,
    },
    /// The guard does not let this visitor in.
    #[error("the guard does not allow this")]
    Denied,
    /// The call of a visitor would create a key, which has to be counted first.
    #[doc(hidden)]
    #[error("{}", Exceeded::NewKeys)]
    NewKey,
}

impl EntityError {
    pub(crate) fn overloaded() -> Self {
        Self::Refused("too many calls wait for this key or its group".to_owned())
    }

    /// `outdated` names the members that do not know the rows for `what`.
    pub(crate) fn before_upgrade(what: &str, outdated: &str) -> Self {
        Self::Refused(format!(
            "{what} need a newer release of ringwork on {outdated}; finish the upgrade first"
        ))
    }

    /// A method has run again, and has not made the same calls to other keys.
    pub(crate) fn differing_run(how: &str) -> Self {
        Self::Failed(format!("{reason}{how}", reason = Reason::DifferingRun))
    }

    pub(crate) fn unreadable_arguments(method: &str, why: &dyn std::fmt::Display) -> Self {
        Self::Wrong(format!("{reason}{method} cannot be read: {why}", reason = Reason::ArgumentsUnreadable))
    }

    /// The reason that its text gives, if that fits the variant. The texts of other variants may be the author's.
    pub(crate) fn reason(&self) -> Option<Reason> {
        use Reason::*;
        let (Self::Refused(why) | Self::Wrong(why) | Self::Failed(why)) = self else { return None };

        Reason::of(why).filter(|reason| match self {
            Self::Refused(_) => {
                matches!(reason, Quarantined | OtherVersion | UnknownField | LaterState | BeingCreated)
            }
            Self::Wrong(_) => matches!(reason, ArgumentsUnreadable | Outgrown(_)),
            _ => matches!(reason, DifferingRun | StoreUnreadable | StateUnreadable | MessageTooOld),
        })
    }

    /// Whether the leader lacks a method, or cannot read arguments, that the caller's node has accepted.
    pub(crate) fn is_of_other_release(&self) -> bool {
        matches!(self.reason(), Some(Reason::ArgumentsUnreadable | Reason::OtherVersion))
    }

    /// Whether no attempt of the call can succeed any more.
    pub(crate) fn is_final(&self) -> bool {
        self.reason() == Some(Reason::DifferingRun)
    }

    /// Whether the cause is the node, and not the call or its key.
    pub(crate) fn is_of_the_store(&self) -> bool {
        self.reason() == Some(Reason::StoreUnreadable)
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        self.reason() == Some(Reason::Quarantined)
    }

    /// Checks a size or a count.
    pub(crate) fn limit(what: &str, found: usize, most: usize) -> Result<(), Self> {
        if found <= most { Ok(()) } else { Err(Self::Wrong(beyond_limit(found, what, most))) }
    }
}

pub(crate) fn panic_text(panic: &dyn std::any::Any) -> &str {
    panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied()).unwrap_or_default()
}

impl From<StoreError> for EntityError {
    fn from(error: StoreError) -> Self {
        Self::Failed(format!("{reason}{error}", reason = Reason::StoreUnreadable))
    }
}

impl From<WireError> for EntityError {
    fn from(error: WireError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// For `?` in a method or a step whose error is a text.
impl From<EntityError> for String {
    fn from(error: EntityError) -> Self {
        error.to_string()
    }
}

impl From<EntityError> for Problem {
    fn from(error: EntityError) -> Self {
        match error {
            EntityError::Refused(why) => Self::refused(&Refusal::Unavailable(why.clone())).because(&why),
            EntityError::Unknown => {
                Self::unknown(format!("{error}. A repeat is safe with the same Idempotency-Key"))
            }
            EntityError::Conflict => Self::conflict("idempotency-key-reused", error.to_string()),
            EntityError::Denied => Self::forbidden(error.to_string()),
            EntityError::NewKey => Exceeded::NewKeys.into(),
            EntityError::Wrong(why) => Self::bad_request("bad-call", why),
            EntityError::Failed(why) => Self::failed(format!("{why}{}", Reason::NothingWritten)),
            EntityError::Behind { newest } => {
                Self::conflict("behind", error.to_string()).with("newest", newest)
            }
        }
    }
}
