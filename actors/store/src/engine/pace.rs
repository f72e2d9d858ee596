//! Decides which buffer is flushed next, and when commits have to wait. Buffers are flushed one after the other,
//! beginning with the oldest rows, so that the work is spread evenly and old journals can be removed.

use super::buffer::Row;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum size of all buffers before the oldest one is flushed. If all keyspaces get equal writes, the flushed buffer
/// has twice the average size, and the journals have twice this size. A start has to read them.
const UNFLUSHED_BYTES_MAX: u64 = 48 * 1024 * 1024;
/// Commits wait while the buffers have this many times their maximum size.
const STALL_FACTOR: u64 = 4;
/// A buffer of this size is flushed in any case. The first write after a snapshot copies its list of pages.
const BUFFER_BYTES_MAX: u64 = 6 * 1024 * 1024;
/// A buffer that keeps this many journals from being removed is flushed, however small it is.
const JOURNALS_MAX: u64 = 8;
/// The pause after a small flush while buffers have little more than the maximum size. Each flush costs some syncs
/// whatever its size, and with thousands of keyspaces each buffer is small.
const PAUSE_MAX: Duration = Duration::from_millis(40);
/// For a flush of this size, the cost of its syncs does not matter.
const WORTH_BYTES: u64 = 512 * 1024;
/// About what a buffer needs for a row besides its key and value.
const ROW_BYTES: u64 = 48;

/// The sizes and ages of the buffers, by slot.
pub(super) struct Pace {
    /// The size of each buffer, and its key in `by_age`.
    buffers: Vec<(u64, u64)>,
    /// The slot of each buffer that has rows, and the journal with the first of them.
    by_age: BTreeMap<u64, (usize, u64)>,
    buffers_begun: u64,
    full: BTreeSet<usize>,
    /// The size, the first journal and the key in `by_age` of each buffer that is being flushed.
    flushing: BTreeMap<usize, (u64, u64, u64)>,
    /// With those that are being flushed.
    total_bytes: u64,
    bytes_max: u64,
    /// The same without the limit of a small disk.
    memory_bytes_max: u64,
}

impl Default for Pace {
    fn default() -> Self {
        let (buffers, by_age, buffers_begun, full, flushing, total_bytes) = Default::default();
        let (bytes_max, memory_bytes_max) = (UNFLUSHED_BYTES_MAX, UNFLUSHED_BYTES_MAX);
        Self { buffers, by_age, buffers_begun, full, flushing, total_bytes, bytes_max, memory_bytes_max }
    }
}

impl Pace {
    /// Lowers the size of all buffers above which they are flushed.
    pub(super) fn limit(&mut self, bytes_max: u64) {
        self.bytes_max = bytes_max.clamp(1, UNFLUSHED_BYTES_MAX);
        self.memory_bytes_max = self.bytes_max;
    }

    /// Lowers it further. Buffers that cannot be flushed may exceed this limit.
    pub(super) fn limit_for_disk(&mut self, bytes_max: u64) {
        self.bytes_max = bytes_max.clamp(1, self.memory_bytes_max);
    }

    /// Whether the buffers must not grow any more, even if no flush can end.
    pub(super) fn exhausts_memory(&self) -> bool {
        self.total_bytes > self.memory_bytes_max * STALL_FACTOR
    }

    pub(super) fn add(&mut self, slot: usize, (key, value): Row<'_>, journal: u64) {
        if self.buffers.len() <= slot {
            self.buffers.resize(slot + 1, (0, 0));
        }
        let (bytes, age) = &mut self.buffers[slot];
        if *bytes == 0 {
            self.buffers_begun += 1;
            *age = self.buffers_begun;
            self.by_age.insert(*age, (slot, journal));
        }

        let row_bytes = (key.len() + value.map_or(0, <[u8]>::len)) as u64 + ROW_BYTES;
        *bytes += row_bytes;
        self.total_bytes += row_bytes;
        if *bytes > BUFFER_BYTES_MAX {
            self.full.insert(slot);
        }
    }

    pub(super) fn bytes_of(&self, slot: usize) -> u64 {
        self.buffers.get(slot).map_or(0, |(bytes, _)| *bytes)
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    pub(super) fn is_flushing(&self) -> bool {
        !self.flushing.is_empty()
    }

    pub(super) fn stalls(&self) -> bool {
        self.total_bytes > self.bytes_max * STALL_FACTOR
    }

    /// The slot to flush while commits go to `journal`, and the pause after that.
    pub(super) fn due(&self, journal: u64) -> Option<(usize, Duration)> {
        let &(oldest, first_journal) = self.by_age.values().next()?;
        let is_too_old = first_journal + JOURNALS_MAX <= journal;
        if let Some(slot) = self.full.first().filter(|_| !is_too_old || self.stalls()) {
            return Some((*slot, Duration::ZERO));
        }
        if is_too_old {
            return Some((oldest, Duration::ZERO));
        }

        let excess_bytes = self.total_bytes.checked_sub(self.bytes_max + 1)?;
        let share = |part: u64, whole: u64| part.min(whole) as f64 / whole as f64;
        let haste = share(excess_bytes, 2 * self.bytes_max).max(share(self.bytes_of(oldest), WORTH_BYTES));
        Some((oldest, PAUSE_MAX.mul_f64(1.0 - haste)))
    }

    /// Returns the size, the first journal and the age of a buffer that has rows. It counts as empty from now on.
    fn take(&mut self, slot: usize) -> Option<(u64, u64, u64)> {
        let (bytes, age) = std::mem::take(self.buffers.get_mut(slot)?);
        self.full.remove(&slot);
        self.by_age.remove(&age).map(|(_, journal)| (bytes, journal, age))
    }

    /// Returns false if the buffer is empty.
    pub(super) fn begin_flush(&mut self, slot: usize) -> bool {
        self.take(slot).map(|buffer| self.flushing.insert(slot, buffer)).is_some()
    }

    pub(super) fn end_flush(&mut self, slot: usize) {
        self.total_bytes -= self.flushing.remove(&slot).map_or(0, |(bytes, ..)| bytes);
    }

    /// The rows of a flush are back in the buffer, which is as old as they are.
    pub(super) fn abort_flush(&mut self, slot: usize) {
        let Some((bytes, journal, age)) = self.flushing.remove(&slot) else { return };
        let bytes = bytes + self.take(slot).map_or(0, |(newer_bytes, ..)| newer_bytes);
        self.buffers[slot] = (bytes, age);
        self.by_age.insert(age, (slot, journal));
        if bytes > BUFFER_BYTES_MAX {
            self.full.insert(slot);
        }
    }

    /// The keyspace was dropped.
    pub(super) fn forget(&mut self, slot: usize) {
        self.total_bytes -= self.take(slot).map_or(0, |(bytes, ..)| bytes);
    }

    /// The slots whose buffers have rows of this journal, or of an earlier one.
    pub(super) fn slots_needing(&self, journal: u64) -> Vec<usize> {
        self.by_age.values().take_while(|(_, first)| *first <= journal).map(|(slot, _)| *slot).collect()
    }

    /// The first journal with a row that is in no table.
    pub(super) fn oldest_needed(&self) -> Option<u64> {
        let waiting = self.by_age.values().next().map(|(_, journal)| *journal);
        self.flushing.values().map(|(_, journal, _)| *journal).chain(waiting).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(pace: &mut Pace, slot: usize, bytes: u64, journal: u64) {
        pace.add(slot, (&vec![0; (bytes - ROW_BYTES) as usize], None), journal);
    }

    #[test]
    fn the_full_and_the_oldest_come_first() {
        let mut pace = Pace::default();
        pace.limit(2000);
        add(&mut pace, 7, 1000, 0);
        add(&mut pace, 3, 1000, 1);
        assert_eq!(pace.due(JOURNALS_MAX - 1), None);
        assert_eq!(pace.due(JOURNALS_MAX), Some((7, Duration::ZERO)));

        add(&mut pace, 3, 100, 1);
        assert!(pace.due(1).is_some_and(|(slot, pause)| slot == 7 && pause > PAUSE_MAX / 2));
        add(&mut pace, 3, 5000, 1);
        assert_eq!((pace.due(1), pace.stalls()), (Some((7, Duration::ZERO)), false));

        add(&mut pace, 5, BUFFER_BYTES_MAX + 1, 1);
        assert_eq!((pace.due(1), pace.stalls()), (Some((5, Duration::ZERO)), true));
        pace.forget(5);
        assert_eq!((pace.due(1), pace.stalls()), (Some((7, Duration::ZERO)), false));
    }

    #[test]
    fn a_journal_is_needed_until_the_flush_ends() {
        let mut pace = Pace::default();
        add(&mut pace, 1, 100, 4);
        assert!(pace.begin_flush(1) && !pace.begin_flush(0) && !pace.begin_flush(2));
        add(&mut pace, 1, 200, 5);
        assert_eq!((pace.oldest_needed(), pace.total_bytes()), (Some(4), 300));

        pace.end_flush(1);
        assert_eq!((pace.oldest_needed(), pace.total_bytes()), (Some(5), 200));

        assert!(pace.begin_flush(1));
        add(&mut pace, 1, 100, 6);
        pace.abort_flush(1);
        assert_eq!((pace.oldest_needed(), pace.bytes_of(1), pace.is_flushing()), (Some(5), 300, false));
    }
}
