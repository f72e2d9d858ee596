//! How a store reports damage, and the rule that tells the torn end of a journal from damage to what was synced.

use super::{KeyspaceId, StoreError};
use crate::mutant::{Mutant, planted};
use std::collections::BTreeMap;
use std::time::Duration;

/// How often all tables are verified by default, and how fast.
pub const SCRUB_INTERVAL: Duration = Duration::from_secs(86_400);
/// See [`SCRUB_INTERVAL`].
pub const SCRUB_BYTES_PER_SECOND: u64 = 8 * 1024 * 1024;

/// What a store knows about its own damage. A row that it cannot read is an error, until its keyspace is salvaged.
pub trait Integrity: Send + Sync {
    /// Describes the commits that were lost before the store was opened, although no crash can have taken them.
    fn lost_commits(&self) -> Option<String>;

    /// The damaged keyspaces, each with the cause. It does not wait for the disk.
    fn damaged(&self) -> BTreeMap<KeyspaceId, String>;

    /// Marks a keyspace as damaged for good, because its rows are wrong.
    fn condemn(&self, keyspace: &KeyspaceId, cause: String) -> Result<(), StoreError>;

    /// Reduces a damaged keyspace to the rows that can be read, and keeps its files. No older value comes back. The
    /// other rows are then absent without an error, so the caller must have stored that it cannot trust the keyspace.
    fn salvage(&self, keyspace: &KeyspaceId) -> Result<(), StoreError>;

    /// Sets how often all tables are verified, and how fast.
    fn scrub_every(&self, interval: Duration, bytes_per_second: u64);

    /// The figures of a moment ago.
    fn scrubbing(&self) -> Scrubbing;
}

/// See [`Integrity::scrubbing`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Scrubbing {
    /// How often all tables have been verified since the store was opened.
    pub passes: u64,
    /// The bytes that were read for that.
    pub verified_bytes: u64,
    /// How many damaged keyspaces, journals and files are kept for inspection.
    pub kept: u64,
    /// Their size.
    pub kept_bytes: u64,
}

/// Follows the sequence numbers of the records that a start can read.
#[derive(Clone, Copy, Debug, Default)]
pub struct Continuity {
    /// The last record before the first gap.
    end: Option<u64>,
    lacks_start: bool,
    has_records_behind_gap: bool,
    synced: u64,
}

impl Continuity {
    /// Takes evidence that all records up to this one were synced.
    pub fn note_synced(&mut self, sequence: u64) {
        if !planted(Mutant::ForgetSyncedCommits) {
            self.synced = self.synced.max(sequence);
        }
    }

    /// The first record that is needed cannot be read.
    pub fn lack_start(&mut self) {
        self.lacks_start = true;
    }

    /// Takes the next record that can be read. Returns whether no record before it is missing.
    pub fn follows(&mut self, sequence: u64) -> bool {
        let is_next = self.end.is_none_or(|end| end.checked_add(1) == Some(sequence));
        self.has_records_behind_gap |= self.lacks_start || !is_next && !planted(Mutant::ReplayAcrossGap);
        if !self.has_records_behind_gap {
            self.end = Some(sequence);
        }
        !self.has_records_behind_gap
    }

    /// Describes the loss, if records are missing that no crash can have taken. After a power loss, any record that
    /// was not synced may be missing, also before one that is there.
    pub fn loss(&self, may_have_lost_power: bool) -> Option<String> {
        if self.lacks_start {
            return Some("the first commits cannot be read".to_owned());
        }

        let end = self.end?;
        if self.synced > end {
            Some(format!(
                "the commit after {end} cannot be read, although all up to {} were synced",
                self.synced
            ))
        } else if self.has_records_behind_gap && !may_have_lost_power {
            Some(format!("the commit after {end} cannot be read, and later ones follow"))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(sequences: &[u64], synced: u64) -> (usize, [bool; 2]) {
        let mut continuity = Continuity::default();
        continuity.note_synced(synced);
        let applied = sequences.iter().filter(|sequence| continuity.follows(**sequence)).count();
        (applied, [false, true].map(|lost_power| continuity.loss(lost_power).is_some()))
    }

    #[test]
    fn only_unsynced_records_may_be_missing() {
        assert_eq!(read(&[4, 5, 6], 6), (3, [false, false]));
        assert_eq!(read(&[4, 5], 6), (2, [true, true]));
        assert_eq!(read(&[4, 6, 7], 4), (1, [true, false]));
        assert_eq!(read(&[4, 6, 7], 5), (1, [true, true]));
        assert_eq!(read(&[4, 4, 5], 4), (1, [true, false]));
    }

    #[test]
    fn nothing_follows_a_lost_start() {
        let mut continuity = Continuity::default();
        continuity.lack_start();
        assert!(!continuity.follows(7) && continuity.loss(true).is_some());
    }
}
