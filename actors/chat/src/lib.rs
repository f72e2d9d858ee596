//! The chat module: a vnode that keeps a log of messages for each user. This crate defines message ids, how items
//! merge, how rows are stored, how a log is read in pages, and how messages expire. It does not know HTTP, the network,
//! threads or the wall clock. Replication, durability and repair are done by the runtime.
//!
//! Read the modules in this order: [`id`] and [`key`] (identity of a message), [`item`] (what is replicated and how it
//! joins), `layout` (rows), [`chat`] with `merge`, `fold` and [`sweep`] (the vnode), [`page`] (reads a log, and merges
//! the pages of several replicas), [`cursor`] (the position of a reader), `late` (messages that arrive behind it),
//! [`users`] (lists users with messages).

pub mod chat;
pub mod cursor;
pub mod digest;
mod fold;
pub mod id;
pub mod item;
pub mod key;
mod late;
mod layout;
pub mod limits;
mod merge;
pub mod page;
mod recent;
#[doc(hidden)]
pub mod recovery;
mod reservations;
pub mod shared;
pub mod sweep;
pub mod users;

#[cfg(test)]
mod harness;
#[cfg(test)]
mod tests;

/// What only the crates of ringwork need. **It is unstable:** any release may change or remove any of it.
#[doc(hidden)]
pub mod internal {
    pub use crate::late::poll::{Poll, Polled, Quorum, Reader, Wanted};
}

pub use chat::{Chat, ChatCommand, ChatConfig, ChatError, ChatReply};
pub use cursor::{Cursor, CursorError, Position};
pub use digest::PageDigest;
pub use id::{IdError, MessageId};
pub use item::{ChatItem, Content};
pub use key::{IdempotencyKey, KeyError};
pub use layout::unreadable_rows;
#[doc(hidden)]
pub use layout::user_prefix;
pub use limits::{ChatInputError, validate_from, validate_text, validate_user};
pub use page::{PageBounds, PageQuery, PageReply};
#[doc(hidden)]
pub use reservations::RESERVED_FOR;
pub use shared::SharedItem;
pub use users::{UserList, UserRow};
