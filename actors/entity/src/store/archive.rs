//! What a group stores for a continuous backup, and as a standby.
//!
//! Each entry of a log belongs to a *cut*: a number that only rises, and is about the time in milliseconds. An entry
//! that raises it has the row [`super::rows::CUT`]. Nodes pass their highest cut on with each request and reply, so no
//! entry has a lower one than its cause. The entries below any cut are thus a state that all groups could have had.

use crate::raft::message::Position;
use ringwork_core::wire::Wire;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How far an archive has read a log.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct LogPlace {
    pub(crate) term: u64,
    pub(crate) index: u64,
    /// That of this entry, or 0 if it is unknown.
    pub(crate) cut: u64,
}

/// A recovered group skips the terms that its lost replicas may have used.
pub(crate) const SKIPPED_TERMS: u64 = 1_000_000;

impl LogPlace {
    /// False if the group was recovered since, or put back: it may then lack entries or rows.
    pub(crate) fn leads_to(self, term: u64) -> bool {
        term.checked_sub(self.term).is_some_and(|terms| terms < SKIPPED_TERMS / 2)
    }

    pub(crate) fn position(self) -> Position {
        Position { term: self.term, index: self.index }
    }
}

/// The archive that follows a group.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Reader {
    pub(crate) archive: String,
    /// Later entries are kept for it.
    pub(crate) place: LogPlace,
    /// The last cut that it has made. A group that lacks it was put back from a copy.
    pub(crate) cut: u64,
    /// It has the calls of all groups until this time.
    pub(crate) until_ms: u64,
}

impl Wire for Reader {}

/// A group that is restored from an archive. Only the first group has the fields after `turn`.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Standby {
    /// The number of the command that may write, and that of its last batch. Earlier ones would put old rows back.
    pub(crate) turn: (u64, u64),
    /// The command's own note of how far it is.
    pub(crate) progress: Option<String>,
    pub(crate) until_ms: Option<u64>,
    /// It has a whole cut, and takes no more.
    pub(crate) is_sealed: bool,
}

impl Wire for Standby {}
