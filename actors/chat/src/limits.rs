//! The limits of the chat module, and the validation of input from clients. The names of the constants include the
//! unit.

/// Length of a user's name. The name is a routing key, and every row of the log begins with it.
pub const USER_BYTES_MAX: usize = 128;
/// Default limit for the text of a message: enough for a long mail, but not for files.
pub const TEXT_BYTES_DEFAULT: usize = 16 * 1024;
/// The highest value that can be configured for that limit. A page must have room for at least one message.
pub const TEXT_BYTES_MAX: usize = 1024 * 1024;
/// Length of the sender's name.
pub const FROM_BYTES_MAX: usize = 128;
/// Length of an idempotency key.
pub const KEY_BYTES_MAX: usize = 128;
/// Messages in a page by default.
pub const PAGE_MESSAGES_DEFAULT: u16 = 100;
/// The highest number of messages that a client can request for a page.
pub const PAGE_MESSAGES_MAX: u16 = 1000;
/// Bytes of text after which a page ends, whatever number of messages was requested.
pub const PAGE_BYTES_MAX: usize = 1024 * 1024;
/// Pages with up to this many messages are read within the turn, larger ones on the worker pool.
pub const PAGE_MESSAGES_INLINE: u16 = 128;
/// Hashes of shown ids in a cursor. This gives about 5 KiB of text, below the usual limits of URLs.
pub const CURSOR_SEEN_MAX: usize = 512;
/// How far a cursor looks back: longer than the difference between the clocks of a cluster plus the duration of a send.
pub const CURSOR_LOOK_BACK_MS: u64 = 2_000;
/// Late rows that a replica returns at a time, and how often one request asks for more.
pub(crate) const LATE_ROWS_MAX: usize = 500;
pub(crate) const LATE_ROUNDS_MAX: usize = 8;
/// A replica with more late rows that a reader has not taken vouches for no message, so the reader may get repeats.
pub(crate) const VOUCHING_ROWS_MAX: usize = 20_000;
/// Users whose delete mark and last id a vnode caches, with about 200 bytes each.
pub(crate) const HEADS_MAX: usize = 4096;
/// Size of the cached part of one log: a page of a hundred short messages.
pub(crate) const RECENT_PIECE_BYTES_MAX: usize = 32 * 1024;
/// Rows that one turn removes, which takes about a millisecond.
pub(crate) const REMOVED_ROWS_MAX: usize = 1000;
/// Rows that one run of the retention scan reads, which takes about 20 ms on a worker thread.
pub(crate) const SCAN_ROWS_MAX: u64 = 20_000;
/// Delete marks that one run of the retention scan returns. They are replicated in one turn.
pub(crate) const SCAN_MARKS_MAX: usize = 1000;

const _: () = {
    assert!(USER_BYTES_MAX <= ringwork_core::limits::ROUTING_KEY_BYTES_MAX);
    assert!(2 * USER_BYTES_MAX + KEY_BYTES_MAX + 64 < ringwork_core::limits::STORE_KEY_BYTES_MAX);
    assert!(TEXT_BYTES_DEFAULT <= TEXT_BYTES_MAX && TEXT_BYTES_MAX <= PAGE_BYTES_MAX);
    assert!(PAGE_BYTES_MAX + TEXT_BYTES_MAX < ringwork_core::limits::MESSAGE_BYTES_MAX);
    assert!(SCAN_MARKS_MAX <= ringwork_core::limits::TURN_ITEMS_MAX);
};

/// The error for invalid input from a client. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChatInputError {
    /// The user is empty.
    #[error("user must not be empty: a name of 1 to {USER_BYTES_MAX} bytes is expected")]
    UserEmpty,
    /// The user's name is too long.
    #[error("user has {bytes} bytes: at most {USER_BYTES_MAX} are allowed")]
    UserTooLong {
        /// Its length.
        bytes: usize,
    },
    /// The user's name has a control character.
    #[error("user has a control character at byte {at}: only printable text is allowed")]
    UserControl {
        /// The offset of the character.
        at: usize,
    },
    /// The text is empty.
    #[error("text must not be empty")]
    TextEmpty,
    /// The text is too long.
    #[error("text has {bytes} bytes: at most {max} are allowed")]
    TextTooLong {
        /// Its length.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The sender's name is empty.
    #[error("from must not be empty: leave it out, or give 1 to {FROM_BYTES_MAX} bytes")]
    FromEmpty,
    /// The sender's name is too long.
    #[error("from has {bytes} bytes: at most {FROM_BYTES_MAX} are allowed")]
    FromTooLong {
        /// Its length.
        bytes: usize,
    },
    /// The sender's name has a control character.
    #[error("from has a control character at byte {at}: only printable text is allowed")]
    FromControl {
        /// The offset of the character.
        at: usize,
    },
    /// The idempotency key does not have 1 to 128 bytes.
    #[error("the idempotency key has {bytes} bytes: 1 to {KEY_BYTES_MAX} are expected")]
    KeyLength {
        /// Its length.
        bytes: usize,
    },
}

/// The offset of the first control character.
pub(crate) fn control_at(text: &str) -> Option<usize> {
    text.char_indices().find(|(_, character)| character.is_control()).map(|(at, _)| at)
}

/// Validates a user's name.
pub fn validate_user(user: &str) -> Result<(), ChatInputError> {
    match user.len() {
        0 => Err(ChatInputError::UserEmpty),
        bytes if bytes > USER_BYTES_MAX => Err(ChatInputError::UserTooLong { bytes }),
        _ => control_at(user).map_or(Ok(()), |at| Err(ChatInputError::UserControl { at })),
    }
}

/// Validates the beginning of a user's name. It may be empty.
pub fn validate_user_prefix(prefix: &str) -> Result<(), ChatInputError> {
    if prefix.is_empty() { Ok(()) } else { validate_user(prefix) }
}

/// Validates the text of a message against the configured limit, which cannot exceed [`TEXT_BYTES_MAX`]. Control
/// characters are allowed, because a text can have several lines.
pub fn validate_text(text: &str, max: usize) -> Result<(), ChatInputError> {
    let max = max.min(TEXT_BYTES_MAX);
    match text.len() {
        0 => Err(ChatInputError::TextEmpty),
        bytes if bytes > max => Err(ChatInputError::TextTooLong { bytes, max }),
        _ => Ok(()),
    }
}

/// Validates a sender's name.
pub fn validate_from(from: &str) -> Result<(), ChatInputError> {
    match from.len() {
        0 => Err(ChatInputError::FromEmpty),
        bytes if bytes > FROM_BYTES_MAX => Err(ChatInputError::FromTooLong { bytes }),
        _ => control_at(from).map_or(Ok(()), |at| Err(ChatInputError::FromControl { at })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_inclusive_and_what_is_beyond_is_refused() {
        assert!(validate_user(&"u".repeat(128)).is_ok());
        assert_eq!(validate_user(&"u".repeat(129)), Err(ChatInputError::UserTooLong { bytes: 129 }));
        assert_eq!(validate_user(""), Err(ChatInputError::UserEmpty));
        assert_eq!(validate_user("a\0"), Err(ChatInputError::UserControl { at: 1 }));
        assert!(validate_text("two\nlines", 9).is_ok());
        assert_eq!(validate_text("four", 3), Err(ChatInputError::TextTooLong { bytes: 4, max: 3 }));
        let huge = "x".repeat(TEXT_BYTES_MAX + 1);
        assert!(validate_text(&huge, usize::MAX).is_err());
        assert_eq!(validate_text("", 9).map_err(|e| e.to_string()), Err("text must not be empty".into()));
        assert!(validate_from("anna").is_ok() && validate_from("").is_err());
        assert!(validate_from("an\u{7}").is_err() && validate_from(&"é".repeat(65)).is_err());
    }
}
