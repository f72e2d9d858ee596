//! Decides when the memtable of a keyspace is flushed. By itself the engine flushes all keyspaces at once when its
//! journals reach their limit, and no other work gets a processor for some tenths of a second. This module makes the
//! engine flush one keyspace after the other, beginning with the oldest data, so that journals can be deleted before
//! they reach the limit.
//!
//! It chooses the keyspace and the time from the number of bytes written. A memtable that is nearly full comes first,
//! because nobody is warned of a flush that the engine starts by itself. The engine's limits still apply.
//!
//! It also frees flushed memtables. The engine would free their rows one by one under a lock that reads need.

use ringwork_core::module::store::{HeldBack, TreeSlot};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

/// Maximum size of all memtables before the oldest one is flushed. If all keyspaces get equal writes, the flushed
/// memtable has twice the average size, and the journals have twice this size. A start has to replay them.
const UNFLUSHED_BYTES_MAX: u64 = 48 * 1024 * 1024;
/// The pause after a small flush while memtables have little more than the maximum size. Each flush costs some syncs
/// whatever its size, and with thousands of keyspaces each memtable is small.
const PAUSE_MAX: Duration = Duration::from_millis(40);
/// The pause when memtables have `PRESSING_BYTES`, or after a flush of `WORTH_BYTES`. Also the interval for checking
/// whether a flush has ended.
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// Memtables only reach this size if thousands of keyspaces are written.
const PRESSING_BYTES: u64 = 4 * UNFLUSHED_BYTES_MAX;
/// For a flush of this size, the cost of its syncs does not matter.
const WORTH_BYTES: u64 = 512 * 1024;
/// Time after the last flush in which the engine merges tables of that keyspace, if it does.
const MERGING_MAX: Duration = Duration::from_millis(500);
/// Approximate overhead of the engine for each row.
const ROW_BYTES: u64 = 64;

/// Keeps the memory of a memtable until it is dropped.
pub(super) type Memtable = Arc<dyn Send + Sync>;

/// The size of a row as counted here.
pub(super) fn row_bytes(key: usize, value: usize) -> u64 {
    (key + value) as u64 + ROW_BYTES
}

/// The pause after a flush of this size while memtables have that total size.
fn pause(flushed_bytes: u64, total_bytes: u64) -> Duration {
    let share = |part: u64, whole: u64| part.min(whole) as f64 / whole as f64;
    let pressure =
        share(total_bytes.saturating_sub(UNFLUSHED_BYTES_MAX), PRESSING_BYTES - UNFLUSHED_BYTES_MAX);
    let less = pressure.max(share(flushed_bytes, WORTH_BYTES));
    PAUSE_MAX - (PAUSE_MAX - PAUSE_MIN).mul_f64(less)
}

/// The contents of memtables, by slot. The nearly full come first, then the others in the order of their first rows.
#[derive(Default)]
struct FlushQueue {
    slots: Vec<MemtableUsage>,
    /// Slots with the numbers of their memtables. Those that have been flushed since are skipped.
    order: VecDeque<(usize, u64)>,
    total_bytes: u64,
    nearly_full: usize,
}

#[derive(Clone, Copy, Default)]
struct MemtableUsage {
    bytes: u64,
    memtable: u64,
    is_nearly_full: bool,
}

impl FlushQueue {
    /// Records that rows were written. Above `flushed_at` bytes the engine flushes the keyspace by itself.
    fn add(&mut self, slot: usize, bytes: u64, flushed_at: u64) {
        if self.slots.len() <= slot {
            self.slots.resize(slot + 1, MemtableUsage::default());
        }
        let Some(held) = self.slots.get_mut(slot) else { return };
        if held.bytes == 0 {
            held.memtable += 1;
            self.order.push_back((slot, held.memtable));
        }
        held.bytes += bytes;
        self.total_bytes += bytes;
        if held.bytes > flushed_at {
            self.empty(slot);
        } else if held.bytes > flushed_at - flushed_at / 8 && !held.is_nearly_full {
            held.is_nearly_full = true;
            self.nearly_full += 1;
            self.order.push_front((slot, held.memtable));
        }
        self.shorten();
    }

    fn empty(&mut self, slot: usize) -> u64 {
        let Some(held) = self.slots.get_mut(slot) else { return 0 };
        let bytes = std::mem::take(&mut held.bytes);
        self.nearly_full -= usize::from(std::mem::take(&mut held.is_nearly_full));
        debug_assert!(self.total_bytes >= bytes, "a memtable is larger than all memtables together");
        self.total_bytes -= bytes;
        bytes
    }

    fn is_there(slots: &[MemtableUsage], slot: usize, memtable: u64) -> bool {
        slots.get(slot).is_some_and(|held| held.bytes > 0 && held.memtable == memtable)
    }

    /// Removes entries for flushed memtables when they are the majority.
    fn shorten(&mut self) {
        if self.order.len() > 2 * self.slots.len() {
            let slots = &self.slots;
            self.order.retain(|&(slot, memtable)| Self::is_there(slots, slot, memtable));
        }
    }

    /// The slot of the first memtable in the order, and its size. It counts as flushed from now on.
    fn take_first(&mut self) -> Option<(usize, u64)> {
        while let Some((slot, memtable)) = self.order.pop_front() {
            if Self::is_there(&self.slots, slot, memtable) {
                return Some((slot, self.empty(slot)));
            }
        }
        None
    }
}

/// The interface to the engine.
pub(super) trait Flushes: Send + 'static {
    /// Starts a flush of the keyspace in this slot, and returns its memtable.
    fn flush(&self, slot: usize) -> Option<Memtable>;
    /// Whether the flush of this slot, or any other flush, still waits.
    fn is_busy(&self, slot: usize) -> bool;
}

/// The thread that has memtables flushed, one after the other. It ends when this is dropped.
pub(super) struct Pacer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    state: Mutex<State>,
    wake: Condvar,
    /// The slot that was flushed last; [`NONE`] some time after that.
    flushed_last: AtomicUsize,
    /// Whether that flush is under way.
    flushing: AtomicBool,
    /// Flushed memtables that the engine may still use.
    flushed: Mutex<Vec<Memtable>>,
}

const NONE: usize = usize::MAX;

#[derive(Default)]
struct State {
    unflushed: FlushQueue,
    /// The thread waits for further writes.
    sleeps: bool,
    ends: bool,
    /// Set if the node has little memory.
    bytes_max: Option<u64>,
}

impl State {
    fn has_too_much(&self) -> bool {
        let bytes_max = self.bytes_max.unwrap_or(UNFLUSHED_BYTES_MAX);
        self.unflushed.total_bytes > bytes_max || self.unflushed.nearly_full > 0
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Frees the memtables that the engine has dropped. Keeps `latest` until it has dropped that one, too.
    fn free_memtables(&self, latest: Option<Memtable>) {
        let mut flushed = self.flushed.lock().unwrap_or_else(PoisonError::into_inner);
        // Two entries for one memtable would keep each other for ever.
        let latest = latest.filter(|latest| !flushed.iter().any(|known| Arc::ptr_eq(known, latest)));
        flushed.extend(latest);
        flushed.retain(|memtable| Arc::strong_count(memtable) > 1);
    }

    /// Waits until a memtable has to be flushed; `None` when the thread has to end.
    fn next(&self) -> Option<(usize, u64)> {
        let has_nothing = |state: &mut State| !state.ends && !state.has_too_much();
        let mut state = self.state();
        state.sleeps = true;
        let woken = self.wake.wait_timeout_while(state, MERGING_MAX, has_nothing);
        let (mut state, waited) = woken.unwrap_or_else(PoisonError::into_inner);
        if waited.timed_out() {
            self.flushed_last.store(NONE, Ordering::Relaxed);
            state = self.wake.wait_while(state, has_nothing).unwrap_or_else(PoisonError::into_inner);
        }
        state.sleeps = false;
        if state.ends { None } else { state.unflushed.take_first() }
    }

    /// Waits for the pause, and until the engine has completed the flush. Returns false when the thread has to end.
    fn wait_while_busy(&self, engine: &impl Flushes, slot: usize, flushed_bytes: u64) -> bool {
        let mut state = self.state();
        let scale = state.bytes_max.map_or(1.0, |bytes_max| UNFLUSHED_BYTES_MAX as f64 / bytes_max as f64);
        let mut rest = pause(flushed_bytes, (state.unflushed.total_bytes as f64 * scale) as u64);
        loop {
            let waited = self.wake.wait_timeout_while(state, PAUSE_MIN, |state| !state.ends);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
            if state.ends {
                return false;
            }
            drop(state);
            let busy = engine.is_busy(slot);
            self.flushing.store(busy, Ordering::Relaxed);
            rest = rest.saturating_sub(PAUSE_MIN);
            if !busy && rest.is_zero() {
                return true;
            }
            state = self.state();
        }
    }
}

impl Pacer {
    /// Starts the thread, which uses `engine`.
    pub(super) fn start(engine: impl Flushes) -> std::io::Result<Self> {
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            wake: Condvar::new(),
            flushed_last: AtomicUsize::new(NONE),
            flushing: AtomicBool::new(false),
            flushed: Mutex::default(),
        });
        let of_thread = shared.clone();
        let body = move || {
            while let Some((slot, bytes)) = of_thread.next() {
                of_thread.flushed_last.store(slot, Ordering::Relaxed);
                of_thread.flushing.store(true, Ordering::Relaxed);
                let memtable = engine.flush(slot);
                if !of_thread.wait_while_busy(&engine, slot, bytes) {
                    return;
                }
                of_thread.free_memtables(memtable);
            }
        };
        let thread = std::thread::Builder::new().name("ringwork-pace".to_owned()).spawn(body)?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Records that rows were written: for each slot the number of bytes, and the size above which the engine flushes
    /// the keyspace by itself.
    pub(super) fn written(&self, slots: impl Iterator<Item = (usize, u64, u64)>) {
        let mut state = self.shared.state();
        for (slot, bytes, flushed_at) in slots {
            state.unflushed.add(slot, bytes, flushed_at);
        }
        let wakes = state.sleeps && state.has_too_much();
        drop(state);
        if wakes {
            self.shared.wake.notify_one();
        }
    }

    /// Which writes the engine may block now. It begins a flush by syncing the whole journal under a lock that all
    /// writers need. When it adds the new table, and when it then merges tables of the same keyspace, writers to that
    /// keyspace wait for several syncs.
    pub(super) fn held_back(&self) -> HeldBack {
        if self.shared.flushing.load(Ordering::Relaxed) {
            return HeldBack::Everything;
        }
        match self.shared.flushed_last.load(Ordering::Relaxed) {
            NONE => HeldBack::Nothing,
            slot => HeldBack::Keyspace(TreeSlot(slot as u32)),
        }
    }

    /// Lowers the size of all memtables above which they are flushed.
    pub(super) fn limit(&self, bytes_max: u64) {
        self.shared.state().bytes_max = Some(bytes_max.clamp(1, UNFLUSHED_BYTES_MAX));
    }

    /// To be called now and then, because the engine also drops memtables when no further one is flushed.
    pub(super) fn free_memtables(&self) {
        self.shared.free_memtables(None);
    }

    /// Called when all memtables have been flushed for another reason.
    pub(super) fn forget_all(&self) {
        self.shared.state().unflushed = FlushQueue::default();
    }

    /// Called when a keyspace is dropped, because it has nothing to flush any more.
    pub(super) fn forget(&self, slot: usize) {
        self.shared.state().unflushed.empty(slot);
    }
}

impl Drop for Pacer {
    fn drop(&mut self) {
        self.shared.state().ends = true;
        self.shared.wake.notify_one();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use std::sync::mpsc::{Receiver, Sender, channel};

    proptest! {
        /// Compares the result with a list of memtables in the order of their first rows.
        #[test]
        fn the_nearly_full_and_the_oldest_are_flushed_first(
            steps in prop::collection::vec((0usize..5, 1u64..40, any::<bool>()), 0..400)
        ) {
            let mut unflushed = FlushQueue::default();
            let (mut first, mut held, mut clock) = (BTreeMap::new(), BTreeMap::new(), 0i64);
            for (slot, bytes, flushes) in steps {
                clock += 1;
                if flushes {
                    let oldest = first.iter().min_by_key(|(_, at)| **at).map(|(slot, _)| *slot);
                    let taken = oldest.map(|slot| (slot, held[&slot]));
                    prop_assert_eq!(unflushed.take_first(), taken);
                    if let Some(slot) = oldest {
                        first.remove(&slot);
                        held.remove(&slot);
                    }
                } else {
                    unflushed.add(slot, bytes, 100);
                    first.entry(slot).or_insert(clock);
                    let now = held.entry(slot).or_insert(0);
                    *now += bytes;
                    if *now > 100 {
                        first.remove(&slot);
                        held.remove(&slot);
                    } else if *now > 88 && first[&slot] > 0 {
                        first.insert(slot, -clock);
                    }
                }
                prop_assert_eq!(unflushed.total_bytes, held.values().sum::<u64>());
                prop_assert_eq!(unflushed.nearly_full, held.values().filter(|bytes| **bytes > 88).count());
                prop_assert!(unflushed.order.len() <= 2 * unflushed.slots.len());
            }
        }
    }

    #[test]
    fn the_more_waits_or_was_worth_it_the_shorter_is_the_pause() {
        assert_eq!(pause(WORTH_BYTES, 0), PAUSE_MIN);
        let half = pause(WORTH_BYTES / 2, 0);
        assert!(PAUSE_MAX > half && half > PAUSE_MIN, "{half:?}");
        let (bound, pause) = (UNFLUSHED_BYTES_MAX, |total_bytes| pause(0, total_bytes));
        assert_eq!([0, bound].map(pause), [PAUSE_MAX; 2]);
        assert_eq!([PRESSING_BYTES, u64::MAX].map(pause), [PAUSE_MIN; 2]);
        let between = [bound + bound / 4, bound + bound / 2].map(pause);
        assert!(PAUSE_MAX > between[0] && between[0] > between[1] && between[1] > PAUSE_MIN, "{between:?}");
    }

    /// An engine that reports each flush, and completes it when told to.
    struct RecordedFlushes {
        asked: Sender<usize>,
        goes_on: Mutex<Receiver<()>>,
    }

    impl Flushes for RecordedFlushes {
        fn flush(&self, slot: usize) -> Option<Memtable> {
            self.asked.send(slot).unwrap();
            // With a time limit, because a failing test drops the pacer first, and that waits for this call.
            let _ = self.goes_on.lock().unwrap().recv_timeout(Duration::from_secs(20));
            None
        }
        fn is_busy(&self, _: usize) -> bool {
            false
        }
    }

    #[test]
    fn a_memtable_is_kept_as_long_as_the_engine_has_it() {
        let pacer =
            Pacer::start(RecordedFlushes { asked: channel().0, goes_on: Mutex::new(channel().1) }).unwrap();
        let of_engine = Arc::new(());
        let memtable = Arc::downgrade(&of_engine);
        // An empty memtable is not flushed, so it comes again.
        (0..2).for_each(|_| pacer.shared.free_memtables(Some(of_engine.clone())));

        drop(of_engine);
        assert!(memtable.upgrade().is_some());
        pacer.free_memtables();
        assert!(memtable.upgrade().is_none());
    }

    #[test]
    fn one_is_flushed_after_the_other_and_only_above_the_bound() {
        let ((asked, hears), (tells, goes_on)) = (channel(), channel());
        let pacer = Pacer::start(RecordedFlushes { asked, goes_on: Mutex::new(goes_on) }).unwrap();
        let half = UNFLUSHED_BYTES_MAX / 2;
        let write = |slot| pacer.written([(slot, half, u64::MAX)].into_iter());
        write(7);
        write(3);
        assert!(hears.try_recv().is_err(), "at the bound, not above it");
        assert_eq!(pacer.held_back(), HeldBack::Nothing);
        write(5);
        write(4);
        assert_eq!(hears.recv(), Ok(7), "the oldest");
        assert_eq!(pacer.held_back(), HeldBack::Everything);
        assert!(hears.try_recv().is_err(), "the next when this one has been flushed");
        pacer.forget(3);
        tells.send(()).unwrap();
        write(6);
        assert_eq!(hears.recv(), Ok(5), "what was dropped is not flushed");
        tells.send(()).unwrap();
        let is_done = |_| {
            // Nothing arrives here: this is a pause.
            let _ = hears.recv_timeout(Duration::from_millis(5));
            pacer.held_back() != HeldBack::Everything
        };
        assert!((0..4000).any(is_done), "it is flushed");
        drop(tells);
        drop(pacer); // this must return
        assert!(hears.recv().is_err());
    }
}
