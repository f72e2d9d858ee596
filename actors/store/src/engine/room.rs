//! Grants disk space to the store's own writers, and says whether others may add data.
//!
//! The reserve is for flushes and merges, which need room before they free any. The ballast lies below the reserve.
//! Only the journal, and work that frees more than it takes, may use that.

use ringwork_core::internal::capacity::Fullness;
use ringwork_core::module::store::Usage;
use ringwork_platform::ballast::{self, Volume};
use ringwork_platform::locks::locked;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock};

/// No flush or merge takes these last bytes, and no delete either. They are for starts and for the node's own records.
const LAST_BYTES: u64 = 512 * 1024;
/// A table needs this much besides its rows: its index, the next list of tables, and perhaps a directory.
const TABLE_OVERHEAD_BYTES: u64 = 16 * 1024;
const LEVELS: [Fullness; 4] = [Fullness::Roomy, Fullness::Tight, Fullness::Full, Fullness::Exhausted];

/// What a writer may use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    FreeSpace,
    /// It is known to free more than it takes.
    BallastToo,
}

pub(super) struct Room {
    directory: PathBuf,
    /// The directory of the ballast.
    ballast: OnceLock<PathBuf>,
    figures: Mutex<Figures>,
    fullness: AtomicU8,
    /// What is free besides the reserve.
    pub(super) room_bytes: AtomicU64,
    pub(super) is_stopping: AtomicBool,
    /// The commits that wait for room.
    pub(super) waiting: AtomicUsize,
    /// The last flush in the background was refused.
    pub(super) lacks_room_to_flush: AtomicBool,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Figures {
    volume: Volume,
    ballast_bytes: u64,
    /// What running flushes and merges may still write.
    granted_bytes: u64,
    pub(super) free_bytes_min: u64,
    pub(super) table_bytes: u64,
    pub(super) largest_keyspace_bytes: u64,
    pub(super) journal_bytes: u64,
    pub(super) unflushed_bytes: u64,
}

impl Figures {
    /// Whatever the setting is, all buffers can be flushed, and the largest keyspace can be rewritten.
    fn reserve_bytes(&self) -> u64 {
        let rewrite_bytes = self.largest_keyspace_bytes.min(self.volume.size_bytes / 8);
        self.free_bytes_min.max(with_overhead(self.unflushed_bytes.max(rewrite_bytes)))
    }

    /// Journals whose rows are in tables, and the tables that are being replaced, are about to be freed. If they
    /// counted, each replica would refuse other writes for a moment, until none has all.
    fn lasting_free_bytes(&self) -> u64 {
        let passing_bytes = self.journal_bytes.saturating_sub(self.unflushed_bytes) + self.granted_bytes;

        // No journal is freed before the buffers are flushed, so their room must really be there.
        let dispensable_bytes = self.reserve_bytes().saturating_sub(with_overhead(self.unflushed_bytes));
        self.volume.free_bytes + passing_bytes.min(self.reserve_bytes() / 4).min(dispensable_bytes)
    }

    fn fullness(&self, is_stalled: bool) -> Fullness {
        // Without inodes a delete frees nothing, and no index can take it.
        if is_stalled || self.volume.lacks_inodes || self.volume.free_bytes + self.ballast_bytes < LAST_BYTES
        {
            return Fullness::Exhausted;
        }
        Fullness::of(self.lasting_free_bytes(), self.reserve_bytes(), self.volume.size_bytes)
    }

    /// Whether the journals take room that is about to be needed.
    pub(super) fn are_journals_in_the_way(&self) -> bool {
        let roomy_from_bytes = Fullness::roomy_from_bytes(self.reserve_bytes(), self.volume.size_bytes);
        self.volume.size_bytes > 0 && self.volume.free_bytes < roomy_from_bytes + self.journal_bytes
    }
}

pub(super) fn with_overhead(row_bytes: u64) -> u64 {
    row_bytes + row_bytes / 16 + TABLE_OVERHEAD_BYTES
}

/// The space counts as taken until this is dropped.
pub(super) struct Grant<'a>(&'a Room, u64);

impl Drop for Grant<'_> {
    fn drop(&mut self) {
        locked(&self.0.figures).granted_bytes -= self.1;
    }
}

impl Room {
    pub(super) fn new(directory: &Path) -> Self {
        let (ballast, figures, fullness, is_stopping, waiting, lacks_room_to_flush) = Default::default();
        let (directory, room_bytes) = (directory.to_owned(), AtomicU64::new(u64::MAX));
        Self { directory, ballast, figures, fullness, room_bytes, is_stopping, waiting, lacks_room_to_flush }
    }

    pub(super) fn keep_ballast_in(&self, directory: &Path) {
        let _ = self.ballast.set(directory.to_owned());
        self.measure(false, |_| {});
        self.restore_ballast();
    }

    pub(super) fn fullness(&self) -> Fullness {
        LEVELS[usize::from(self.fullness.load(Relaxed))]
    }

    pub(super) fn figures(&self) -> Figures {
        *locked(&self.figures)
    }

    pub(super) fn describe(&self, usage: &mut Usage) {
        let figures = self.figures();
        usage.free_bytes = figures.volume.free_bytes;
        usage.disk_bytes = figures.volume.size_bytes;
        usage.lacks_inodes = figures.volume.lacks_inodes;
        usage.free_bytes_min = figures.free_bytes_min;
        usage.reserve_bytes = figures.reserve_bytes();
        usage.used_bytes = figures.table_bytes + figures.journal_bytes;
        usage.data_bytes = figures.table_bytes + figures.unflushed_bytes.min(figures.journal_bytes);
    }

    /// Asks the system, and takes the figures that `update` sets. `is_stalled`: the buffers are at their limit.
    pub(super) fn measure(&self, is_stalled: bool, update: impl FnOnce(&mut Figures)) {
        let volume = Volume::of(&self.directory);
        let ballast_bytes = self.ballast.get().map_or(0, |directory| ballast::bytes(directory));
        let mut figures = locked(&self.figures);
        update(&mut figures);

        // Some file systems report no size at all.
        let Some(volume) = volume.filter(|volume| volume.size_bytes > 0) else { return };
        (figures.volume, figures.ballast_bytes) = (volume, ballast_bytes);
        let is_stalled =
            is_stalled && self.lacks_room_to_flush.load(Relaxed) || self.waiting.load(Relaxed) > 0;

        // The first room that returns is left to the repair of what this node has refused.
        let now = match figures.fullness(is_stalled) {
            Fullness::Tight if self.fullness() >= Fullness::Full => Fullness::Full,
            now => now,
        };
        let before = LEVELS[usize::from(self.fullness.swap(now as u8, Relaxed))];
        let (free_bytes, free_bytes_min) = (volume.free_bytes, figures.reserve_bytes());
        self.room_bytes.store(figures.lasting_free_bytes().saturating_sub(free_bytes_min), Relaxed);
        drop(figures);

        match now {
            _ if now == before => {}
            Fullness::Exhausted => {
                tracing::error!(
                    free_bytes,
                    lacks_inodes = volume.lacks_inodes,
                    "the disk is full; this node takes only reads until there is room"
                );
            }
            Fullness::Full => tracing::error!(
                free_bytes,
                free_bytes_min,
                "the disk is nearly full; this node takes only reads and deletes until there is room"
            ),
            _ if before >= Fullness::Full => {
                tracing::info!(free_bytes, "the disk has room again; this node takes writes");
            }
            _ => {}
        }
    }

    /// Grants the space for a table with so many bytes of rows.
    pub(super) fn grant(&self, row_bytes: u64, access: Access) -> Option<Grant<'_>> {
        let bytes = with_overhead(row_bytes);
        let volume = Volume::of(&self.directory).filter(|volume| volume.size_bytes > 0);
        let free_bytes = volume.map_or(u64::MAX / 2, |volume| volume.free_bytes);
        let ballast = self.ballast.get();
        let ballast_bytes = ballast.map_or(0, |directory| ballast::bytes(directory));

        let mut figures = locked(&self.figures);
        let needed_bytes = figures.granted_bytes + bytes;
        let lacking_bytes = needed_bytes.saturating_sub(free_bytes);
        if needed_bytes + LAST_BYTES > free_bytes + ballast_bytes
            || lacking_bytes > 0 && access == Access::FreeSpace
        {
            return None;
        }
        figures.granted_bytes = needed_bytes;
        drop(figures);

        if lacking_bytes > 0 {
            ballast
                .inspect(|directory| _ = ballast::release(directory, lacking_bytes + TABLE_OVERHEAD_BYTES));
        }
        Some(Grant(self, bytes))
    }

    /// Releases so much of the ballast for the journal. Returns false if there is none.
    pub(super) fn release_ballast(&self, bytes: u64) -> bool {
        self.ballast.get().is_some_and(|directory| ballast::release(directory, bytes))
    }

    /// Free space goes to the ballast first, or another program would take what deletes have freed. While the ballast
    /// lacks some, a little stays free for the journal.
    pub(super) fn restore_ballast(&self) {
        let (Some(directory), Some(volume)) = (self.ballast.get(), Volume::of(&self.directory)) else {
            return;
        };
        let figures = self.figures();
        let spare_bytes = volume.free_bytes.saturating_sub(figures.granted_bytes + LAST_BYTES);
        let wanted_bytes = volume.ballast_bytes(with_overhead(figures.largest_keyspace_bytes) + LAST_BYTES);
        ballast::grow(directory, wanted_bytes.min(ballast::bytes(directory) + spare_bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    #[test]
    fn the_reserve_covers_the_buffers_and_the_largest_keyspace() {
        let volume = Volume { free_bytes: 40 * MIB, size_bytes: 800 * MIB, lacks_inodes: false };
        let figures = Figures { volume, free_bytes_min: 10 * MIB, ..Figures::default() };
        assert_eq!(figures.fullness(false), Fullness::Roomy);
        assert_eq!(figures.fullness(true), Fullness::Exhausted);
        assert_eq!(Figures { unflushed_bytes: 40 * MIB, ..figures }.fullness(false), Fullness::Full);
        assert_eq!(Figures { largest_keyspace_bytes: 40 * MIB, ..figures }.fullness(false), Fullness::Full);
        assert_eq!(Figures { free_bytes_min: 39 * MIB, ..figures }.fullness(false), Fullness::Tight);

        let flushed = Figures { free_bytes_min: 44 * MIB, journal_bytes: 100 * MIB, ..figures };
        assert_eq!(flushed.fullness(false), Fullness::Roomy);
        assert_eq!(Figures { unflushed_bytes: 39 * MIB, ..flushed }.fullness(false), Fullness::Full);

        let without_inodes = Figures { volume: Volume { lacks_inodes: true, ..volume }, ..figures };
        assert_eq!(without_inodes.fullness(false), Fullness::Exhausted);

        let filled = Figures { volume: Volume { free_bytes: 0, ..volume }, ..figures };
        assert_eq!(filled.fullness(false), Fullness::Exhausted);
        assert_eq!(Figures { ballast_bytes: MIB, ..filled }.fullness(false), Fullness::Full);
    }
}
