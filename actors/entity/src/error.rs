//! Why a call has no reply.

use ringwork_core::internal::quarantine::QUARANTINED;
use ringwork_core::module::store::StoreError;
use ringwork_core::routing::quorum::Refusal;
use ringwork_core::wire::WireError;
use ringwork_http::visitors::quota::Exceeded;
use ringwork_server::modules::Problem;
use serde::{Deserialize, Serialize};

/// Earlier releases cannot read a new variant, so the text tells.
const DIFFERING_RUN: &str = "the method has run again, and differently: ";
const ARGUMENTS_OF: &str = "the arguments of ";
const OF_THE_STORE: &str = "the store cannot be read: ";

/// Why a call has no reply. Only after [`Self::Unknown`] may it have changed anything.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum EntityError {
    /// The key has no majority, or is overloaded: call again later. Or the call is in quarantine.
    #[error("{0}")]
    Refused(String),
    /// The call may have taken effect, or may still do so.
    #[error("no answer in time: the call may have taken effect")]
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
        Self::Failed(format!("{DIFFERING_RUN}{how}"))
    }

    pub(crate) fn unreadable_arguments(method: &str, why: &dyn std::fmt::Display) -> Self {
        Self::Wrong(format!("{ARGUMENTS_OF}{method} cannot be read: {why}"))
    }

    /// Whether the leader lacks a method, or cannot read arguments, that the caller's node has accepted.
    pub(crate) fn is_of_other_release(&self) -> bool {
        match self {
            Self::Wrong(why) => why.starts_with(ARGUMENTS_OF),
            Self::Refused(why) => why.contains("does it run another version?"),
            _ => false,
        }
    }

    /// Whether no attempt of the call can succeed any more.
    pub(crate) fn is_final(&self) -> bool {
        matches!(self, Self::Failed(why) if why.starts_with(DIFFERING_RUN))
    }

    /// Whether the cause is the node, and not the call or its key.
    pub(crate) fn is_of_the_store(&self) -> bool {
        matches!(self, Self::Failed(why) if why.starts_with(OF_THE_STORE))
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        matches!(self, Self::Refused(why) if why.starts_with(QUARANTINED))
    }

    /// Checks a size or a count.
    pub(crate) fn limit(what: &str, found: usize, most: usize) -> Result<(), Self> {
        if found <= most {
            Ok(())
        } else {
            Err(Self::Wrong(format!("{found} {what}: up to {most} are allowed")))
        }
    }
}

pub(crate) fn panic_text(panic: &dyn std::any::Any) -> &str {
    panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied()).unwrap_or_default()
}

impl From<StoreError> for EntityError {
    fn from(error: StoreError) -> Self {
        Self::Failed(format!("{OF_THE_STORE}{error}"))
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
            EntityError::Failed(why) => Self::failed(format!("{why}; nothing was written")),
            EntityError::Behind { newest } => {
                Self::conflict("behind", error.to_string()).with("newest", newest)
            }
        }
    }
}
