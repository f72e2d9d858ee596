//! Why a remote call has no reply.

/// Why a call has no reply. Only after [`Self::Unknown`] may it have changed anything.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RemoteError {
    /// No node has taken the write, or answered the read, before its deadline: call again later.
    #[error("no node has replied, and nothing has changed: {0}")]
    Refused(String),
    /// The call may have taken effect, or may still do so.
    #[error("the call may have taken effect: {why}")]
    #[non_exhaustive]
    Unknown {
        /// For 24 hours, the same call with `.once(idempotency_key)` is safe, and gets the reply.
        idempotency_key: String,
        /// The last cause.
        why: String,
    },
    /// A node has answered with an error that a repeat would not change, such as a wrong login or a panic.
    #[error("{status} {code}: {detail}")]
    #[non_exhaustive]
    Rejected {
        /// The HTTP status.
        status: u16,
        /// The code on the manual's page of errors, such as `not-permitted`.
        code: String,
        /// What was wrong.
        detail: String,
    },
    /// An address, an option or an argument cannot be used, or the reply of a read does not have its type.
    #[error("{0}")]
    Wrong(String),
    /// The events after the given id are no longer kept.
    #[error("the events after this id are not kept; the newest one has the id {newest}")]
    #[non_exhaustive]
    Behind {
        /// The id of the newest event. The follower goes on behind it.
        newest: u64,
    },
}
