//! Takes rows from a commit to a table, and decides the order of the steps, so that a crash loses at most the last
//! commits:
//!
//! - A commit is in the journal before it is visible.
//! - A journal is synced before any of its rows goes to a table, and before the next journal gets a commit.
//! - A journal is removed when all its rows, and those of earlier ones, are in tables.
//!
//! After any failure nothing more is written. The next start reads the journals into the buffers again.

use super::buffer::Buffer;
use super::catalog::{Catalog, NamedTree};
use super::commit_log::{self, JOURNAL_BYTES, Journal, Record, Replayed};
use super::disk::store_error;
use super::keyspace::DiskKeyspace;
use super::locked;
use super::pace::Pace;
use crate::storage::COMMIT_NUMBER_KEY;
use lsm_tree::AbstractTree;
use ringwork_core::module::store::{KeyspaceId, StoreError, Write};
use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

/// If a flush or a commit waits, and no flush or merge ends for this long, the store is stuck.
const STANDSTILL_MAX: Duration = Duration::from_secs(60);

pub(super) struct Writer {
    pub(super) directory: PathBuf,
    /// The sequence number of the last commit. No row in a table has a higher one.
    visible: Arc<AtomicU64>,
    state: Mutex<State>,
    /// The number of the oldest journal. Held while one is begun or removed.
    oldest_journal: Mutex<u64>,
    /// Held during a sync of the journal. The system reports a failure to only one of two that overlap.
    sync_lock: Mutex<()>,
    is_changing_journal: AtomicBool,
    failure: OnceLock<StoreError>,
    pub(super) flush_due: Condvar,
    pub(super) merge_due: Condvar,
    /// A flush or a merge has ended.
    pub(super) progress: Condvar,
}

/// What changes between two commits.
pub(super) struct State {
    journal: Journal,
    record: Record,
    /// By slot. A slot is used only once.
    pub(super) keyspaces: Vec<Option<Arc<DiskKeyspace>>>,
    slots: BTreeMap<String, usize>,
    /// How often [`Writer::check_progress`] has seen a flush since the last one ended.
    flushing_checks: u64,
    pub(super) pace: Pace,
    /// The slots that have got a table since they were merged.
    pub(super) unmerged: VecDeque<usize>,
    pub(super) flusher_sleeps: bool,
    pub(super) is_closing: bool,
}

impl State {
    pub(super) fn due_flush(&self) -> Option<(usize, Duration)> {
        self.pace.due(self.journal.number)
    }

    pub(super) fn is_journal_full(&self) -> bool {
        self.journal.bytes >= JOURNAL_BYTES
    }

    fn add_keyspace(
        &mut self,
        engine: Arc<NamedTree>,
        buffer: Buffer,
        visible: &Arc<AtomicU64>,
    ) -> Arc<DiskKeyspace> {
        let slot = self.keyspaces.len();
        self.slots.insert(engine.name.clone(), slot);
        let keyspace = Arc::new(DiskKeyspace::new(engine, slot, buffer, visible.clone()));
        self.keyspaces.push(Some(keyspace.clone()));
        keyspace
    }
}

impl Writer {
    /// Reads the rows that the tables lack from the journals.
    pub(super) fn recover(
        directory: &Path,
        engines: Vec<Arc<NamedTree>>,
        catalog: &mut Catalog,
    ) -> Result<Self, StoreError> {
        // A merge can drop the latest rows, so a keyspace may get commits again. It then gets all later ones, too.
        let flushed: Vec<_> =
            engines.iter().map(|engine| engine.tree.get_highest_persisted_seqno()).collect();
        let slots: BTreeMap<u64, usize> = engines.iter().map(|engine| engine.number).zip(0..).collect();
        let mut buffers = vec![(Buffer::default(), 0); engines.len()];
        let mut pace = Pace::default();
        let mut last = flushed.iter().flatten().copied().max().unwrap_or(0);
        let node = engines.iter().position(|engine| engine.name == KeyspaceId::Node.to_string());
        let mut last_commit = (0, Vec::new());

        let mut apply = |Replayed { journal, sequence, keyspace, row }: Replayed<'_>| {
            last = last.max(sequence);
            catalog.skip_number(keyspace);
            let Some(&slot) = slots.get(&keyspace) else { return };
            if Some(slot) == node && row.0 == COMMIT_NUMBER_KEY {
                last_commit.0 = sequence;
                row.1.unwrap_or_default().clone_into(&mut last_commit.1);
            }
            if flushed[slot] >= Some(sequence) {
                return;
            }

            let (buffer, removals) = &mut buffers[slot];
            if buffer.push(row) {
                buffer.sort(buffer.unsorted_rows());
            }
            *removals += u64::from(row.1.is_none());
            pace.add(slot, row, journal);
        };
        let (oldest_journal, journal) = commit_log::replay(directory, &mut apply)?;

        // A table that is ahead of the journals would claim commits that other keyspaces have lost. With the journals'
        // last number, the start sees the loss.
        if let Some(slot) = node.filter(|slot| last_commit.0 > 0 && flushed[*slot] > Some(last_commit.0)) {
            let row = (COMMIT_NUMBER_KEY, Some(&last_commit.1[..]));
            buffers[slot].0.push(row);
            pace.add(slot, row, journal.number);
            last += 1;
        }

        let visible = Arc::new(AtomicU64::new(last));
        let (record, keyspaces, slots, flusher_sleeps, is_closing) = Default::default();
        let unmerged = (0..engines.len()).filter(|slot| flushed[*slot].is_some()).collect();
        let mut state = State {
            journal,
            record,
            keyspaces,
            slots,
            flushing_checks: 0,
            pace,
            unmerged,
            flusher_sleeps,
            is_closing,
        };
        for (engine, (buffer, removals)) in engines.into_iter().zip(buffers) {
            state.add_keyspace(engine, buffer, &visible).removals.store(removals, Ordering::Relaxed);
        }

        Ok(Self {
            directory: directory.to_owned(),
            visible,
            state: Mutex::new(state),
            oldest_journal: Mutex::new(oldest_journal),
            sync_lock: Mutex::default(),
            is_changing_journal: AtomicBool::new(false),
            failure: OnceLock::new(),
            flush_due: Condvar::new(),
            merge_due: Condvar::new(),
            progress: Condvar::new(),
        })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    /// Returns the first failure, if there was one.
    pub(super) fn check(&self) -> Result<(), StoreError> {
        self.failure.get().map_or(Ok(()), |failure| Err(failure.clone()))
    }

    /// The same, and fails if a flush is stuck. To be called every second. Calls are counted, not time, because the
    /// whole process may have been paused.
    pub(super) fn check_progress(&self) -> Result<(), StoreError> {
        let mut state = self.state();
        state.flushing_checks += u64::from(state.pace.is_flushing());
        if state.flushing_checks <= STANDSTILL_MAX.as_secs() { self.check() } else { self.give_up() }
    }

    fn give_up(&self) -> Result<(), StoreError> {
        let why = format!("no flush has ended for {} s", STANDSTILL_MAX.as_secs());
        self.attempt("writing", || Err(std::io::Error::other(why)))
    }

    /// Runs a step that writes to disk. If it fails, so do all later ones. On some kinds of damage the engine panics.
    pub(super) fn attempt<T, E: Into<fjall::Error>>(
        &self,
        doing: &str,
        step: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, StoreError> {
        self.check()?;
        let error = match catch_unwind(AssertUnwindSafe(step)) {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(error)) => store_error(&self.directory, doing, &error.into()),
            Err(_) => {
                StoreError::Broken(format!("{doing} in {}: the engine panicked", self.directory.display()))
            }
        };

        let first = self.failure.get_or_init(|| error).clone();
        self.progress.notify_all();
        Err(first)
    }

    pub(super) fn keyspaces(&self) -> Vec<Arc<DiskKeyspace>> {
        self.state().keyspaces.iter().flatten().cloned().collect()
    }

    pub(super) fn keyspace(&self, name: &str) -> Option<Arc<DiskKeyspace>> {
        let state = self.state();
        state.keyspaces[*state.slots.get(name)?].clone()
    }

    pub(super) fn add_keyspace(&self, engine: Arc<NamedTree>) -> Arc<DiskKeyspace> {
        self.state().add_keyspace(engine, Buffer::default(), &self.visible)
    }

    pub(super) fn forget_keyspace(&self, keyspace: &DiskKeyspace) {
        let mut state = self.state();
        state.slots.remove(&keyspace.engine.name);
        state.keyspaces[keyspace.slot] = None;
        state.pace.forget(keyspace.slot);
        self.progress.notify_all();
    }

    /// The sequence number of the last commit.
    pub(super) fn last_sequence(&self) -> u64 {
        self.visible.load(Ordering::Acquire)
    }

    /// Whether a commit may have to wait for the disk.
    pub(super) fn may_block(&self) -> bool {
        self.is_changing_journal.load(Ordering::Relaxed) || self.state().pace.stalls()
    }

    /// Waits until the buffers have room.
    fn state_with_room(&self) -> Result<MutexGuard<'_, State>, StoreError> {
        let mut state = self.state();
        while state.pace.stalls() {
            self.check()?;
            self.flush_due.notify_one();
            let waited;
            (state, waited) =
                self.progress.wait_timeout(state, STANDSTILL_MAX).unwrap_or_else(PoisonError::into_inner);
            if waited.timed_out() {
                self.give_up()?;
            }
        }
        Ok(state)
    }

    /// Returns the keyspaces that have rows to sort.
    pub(super) fn commit(&self, writes: &mut Vec<Write>) -> Result<Vec<Arc<DiskKeyspace>>, StoreError> {
        let writes = writes.drain(..);
        let mut state = self.state_with_room()?;
        let State { journal, record, keyspaces, pace, .. } = &mut *state;
        let keyspace_of = |write: &Write| keyspaces.get(write.tree.0 as usize)?.as_ref();

        let sequence = self.last_sequence() + 1;
        record.begin(sequence);
        for write in writes.as_slice() {
            if let Some(keyspace) = keyspace_of(write) {
                record.add(keyspace.engine.number, (&write.key, write.value.as_deref()))?;
            }
        }
        self.attempt("writing", || journal.append(record))?;

        let mut unsorted = Vec::new();
        for write in writes.as_slice() {
            let (Some(keyspace), row) = (keyspace_of(write), (&*write.key, write.value.as_deref())) else {
                continue;
            };
            pace.add(keyspace.slot, row, journal.number);
            if keyspace.add(sequence, row) {
                unsorted.push(keyspace.clone());
            }
        }
        self.visible.store(sequence, Ordering::Release);

        if state.flusher_sleeps && (state.is_journal_full() || state.due_flush().is_some()) {
            state.flusher_sleeps = false;
            drop(state);
            self.flush_due.notify_one();
        }
        Ok(unsorted)
    }

    /// Makes all earlier commits durable. Others can commit meanwhile.
    pub(super) fn sync(&self) -> Result<(), StoreError> {
        let _alone = locked(&self.sync_lock);
        let file = self.state().journal.file.clone();
        self.attempt("syncing", || file.sync_data())
    }

    /// Writes the buffer of a keyspace to a table.
    pub(super) fn flush(&self, keyspace: &DiskKeyspace) -> Result<(), StoreError> {
        let _alone = locked(&keyspace.flush_lock);
        self.check()?;

        // This leaves little to sort while commits wait.
        keyspace.sort();
        let mut state = self.state();
        if !state.pace.begin_flush(keyspace.slot) {
            return Ok(());
        }
        keyspace.freeze();
        let sequence = self.last_sequence();
        drop(state);

        self.sync()?;
        self.attempt("flushing", || keyspace.write_table(sequence))?;

        let mut state = self.state();
        state.pace.end_flush(keyspace.slot);
        state.flushing_checks = 0;
        drop(state);
        self.progress.notify_all();
        self.merge_later(keyspace.slot);
        Ok(())
    }

    pub(super) fn merge_later(&self, slot: usize) {
        let mut state = self.state();
        if !state.unmerged.contains(&slot) {
            state.unmerged.push_back(slot);
        }
        drop(state);
        self.merge_due.notify_one();
    }

    /// The size of the journals, if each was ended at the usual size.
    pub(super) fn journal_bytes(&self) -> u64 {
        let oldest = locked(&self.oldest_journal);
        let journal = &self.state().journal;
        (journal.number - *oldest) * JOURNAL_BYTES + journal.bytes
    }

    pub(super) fn begin_journal(&self) -> Result<(), StoreError> {
        let _oldest = locked(&self.oldest_journal);
        let number = self.state().journal.number + 1;
        let next = self.attempt("beginning a journal", || Journal::open(&self.directory, number, 0))?;

        // The first sync leaves little for the second, for which commits wait.
        self.sync()?;
        let _alone = locked(&self.sync_lock);
        self.is_changing_journal.store(true, Ordering::Relaxed);
        let mut state = self.state();
        let synced = self.attempt("syncing", || state.journal.file.sync_data());
        state.journal = next;
        self.is_changing_journal.store(false, Ordering::Relaxed);
        synced
    }

    pub(super) fn remove_flushed_journals(&self) -> Result<(), StoreError> {
        let mut oldest = locked(&self.oldest_journal);
        let state = self.state();
        let needed = state.pace.oldest_needed().unwrap_or(state.journal.number);
        drop(state);

        while *oldest < needed {
            self.attempt("removing a journal", || commit_log::remove(&self.directory, *oldest))?;
            *oldest += 1;
        }
        Ok(())
    }
}
