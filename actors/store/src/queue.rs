//! The queue of writes that wait for a commit, and the way to wake the storage thread. This module does not decide when
//! to commit.

use super::Entry;
use ringwork_core::module::store::TreeSlot;
use ringwork_platform::locks::locked;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const ENTRIES_RESERVED_MAX: usize = 128;

/// The entries that wait for a commit, in order. `Storage::has_room` bounds their number before a turn. A channel would
/// be slower: its receiver spins and yields before it sleeps, which costs more than a wake-up on busy processors, and
/// it takes one entry at a time.
#[derive(Default)]
pub(super) struct Queue {
    waiting: Mutex<QueueState>,
    called: Condvar,
}

#[derive(Default)]
struct QueueState {
    entries: Vec<Entry>,
    writes: usize,
    bytes: usize,
    /// Whether an entry waits for a sync.
    sync: bool,
    /// Whether the thread has been called to take the entries.
    called: bool,
    /// Whether the thread waits to be called.
    sleeps: bool,
    /// Whether no more entries will be taken.
    ended: bool,
}

impl QueueState {
    fn take(&mut self) -> Vec<Entry> {
        (self.writes, self.bytes, self.sync) = (0, 0, false);
        // The next commit is probably as large.
        let next = Vec::with_capacity(self.entries.len().min(ENTRIES_RESERVED_MAX));
        std::mem::replace(&mut self.entries, next)
    }
}

impl Queue {
    fn waiting(&self) -> MutexGuard<'_, QueueState> {
        locked(&self.waiting)
    }

    /// Adds an entry. Returns it if there will be no more commits.
    pub(super) fn push(&self, entry: Entry) -> Result<(), Entry> {
        let mut waiting = self.waiting();
        if waiting.ended {
            return Err(entry);
        }
        waiting.writes += entry.writes.len();
        waiting.bytes += entry.bytes;
        waiting.sync |= entry.sync;
        waiting.entries.push(entry);
        Ok(())
    }

    /// Calls the thread to take the entries.
    pub(super) fn call(&self) {
        let mut waiting = self.waiting();
        waiting.called = true;
        let wakes = std::mem::take(&mut waiting.sleeps);
        drop(waiting);
        if wakes {
            self.called.notify_one();
        }
    }

    /// For the thread: waits until it is called, or for this time at most.
    pub(super) fn wait_within(&self, wait_max: Duration) {
        let mut waiting = self.waiting();
        if waiting.called || wait_max.is_zero() {
            return;
        }
        waiting.sleeps = true;
        let not_called = |waiting: &mut QueueState| !waiting.called;
        let woken = self.called.wait_timeout_while(waiting, wait_max, not_called);
        woken.unwrap_or_else(PoisonError::into_inner).0.sleeps = false;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting().entries.is_empty()
    }

    pub(super) fn is_all_staged(&self) -> bool {
        self.waiting().entries.iter().all(|entry| entry.staged.is_some())
    }

    /// For the thread: takes all entries.
    pub(super) fn take(&self) -> Vec<Entry> {
        let mut waiting = self.waiting();
        waiting.called = false;
        waiting.take()
    }

    /// Takes all entries, if they are within these limits, none waits for a sync, and none writes to the keyspace
    /// `held_back`. Otherwise returns `None`. The call of the thread remains pending, because it may have another
    /// reason.
    pub(super) fn take_little(
        &self,
        writes_max: usize,
        bytes_max: usize,
        held_back: Option<TreeSlot>,
    ) -> Option<Vec<Entry>> {
        let mut waiting = self.waiting();
        let little = !waiting.sync && waiting.writes <= writes_max && waiting.bytes <= bytes_max;
        let mut writes = waiting.entries.iter().flat_map(|entry| &entry.writes);
        let passes = little && held_back.is_none_or(|tree| !writes.any(|write| write.tree == tree));
        passes.then(|| waiting.take())
    }

    /// Ends the queue and returns the remaining entries.
    pub(super) fn end(&self) -> Vec<Entry> {
        let mut waiting = self.waiting();
        waiting.ended = true;
        waiting.take()
    }

    /// Ends the queue, if it is empty.
    pub(super) fn end_if_empty(&self) -> bool {
        let mut waiting = self.waiting();
        waiting.ended |= waiting.entries.is_empty();
        waiting.ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use ringwork_core::module::store::Write;

    fn entry(trees: &[u32], sync: bool) -> Entry {
        let write = |tree: &u32| Write { tree: TreeSlot(*tree), key: Bytes::from_static(b"k"), value: None };
        Entry {
            writes: trees.iter().map(write).collect(),
            bytes: trees.len(),
            sync,
            done: None,
            shard: None,
            staged: None,
        }
    }

    #[test]
    fn a_shard_is_given_what_it_will_not_have_to_wait_for() {
        let queue = Queue::default();
        let taken = |writes_max, held_back: Option<u32>| {
            let taken = queue.take_little(writes_max, 10, held_back.map(TreeSlot));
            taken.map(|entries| entries.iter().map(|entry| entry.writes.len()).sum::<usize>())
        };
        assert!(queue.push(entry(&[1], false)).is_ok() && queue.push(entry(&[2, 3], false)).is_ok());
        assert_eq!(taken(2, None), None, "too many");
        assert_eq!(taken(3, Some(3)), None, "the engine is at one of them");
        assert_eq!(taken(3, Some(4)), Some(3));
        assert!(queue.push(entry(&[1], false)).is_ok() && queue.push(entry(&[2], true)).is_ok());
        assert_eq!(taken(3, None), None, "a sync");
        assert_eq!(queue.take().len(), 2, "and so it is left for the thread");
        assert_eq!(taken(0, Some(1)), Some(0));
    }
}
