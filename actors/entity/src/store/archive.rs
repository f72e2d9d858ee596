//! What a group stores for a continuous backup, and as a standby.
//!
//! Each entry of a log belongs to a *cut*: a number that only rises, and is about the time in milliseconds. An entry
//! that raises it has the row [`super::rows::CUT`]. Nodes pass their highest cut on with each request and reply, so no
//! entry has a lower one than its cause. The entries below any cut are thus a state that all groups could have had.

use crate::raft::message::Position;
use ringwork_core::wire::Wire;

use serde::{Deserialize, Serialize};

pub(crate) use ringwork_server::operate::backup::protocol::{LogPlace, Standby};

/// A recovered group skips the terms that its lost replicas may have used.
pub(crate) const SKIPPED_TERMS: u64 = 1_000_000;

/// Whether a log with this term goes on from a place. It does not if the group was recovered since, or put back: it may
/// then lack entries or rows.
pub(crate) fn leads_to(place: LogPlace, term: u64) -> bool {
    term.checked_sub(place.term).is_some_and(|terms| terms < SKIPPED_TERMS / 2)
}

impl From<LogPlace> for Position {
    fn from(place: LogPlace) -> Self {
        Self { term: place.term, index: place.index }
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
