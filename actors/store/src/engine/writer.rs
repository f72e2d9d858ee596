//! Takes rows from a commit to a table, and decides the order of the steps, so that a crash loses at most the last
//! commits:
//!
//! - A commit is in the journal before it is visible.
//! - A journal is synced before any of its rows goes to a table, and before the next journal gets a commit.
//! - A journal is removed when all its rows, and those of earlier ones, are in tables, and a later one has the names.
//! - Each sync is recorded, so that a start can tell damage from a power loss.
//!
//! A step that finds no room is undone, and tried again later. After any other failure nothing more is written.
//! The next start reads the journals into the buffers again.

mod full;
mod names;

use super::catalog::{Catalog, Name};
use super::commit_log::{self, JOURNAL_BYTES, Journal, Record, SYNCED_FILE};
use super::disk::store_error;
use super::format::Salt;
use super::keyspace::{DiskKeyspace, Signals};
use super::pace::Pace;
use super::room::{Access, Room};
use lsm_tree::AbstractTree;
use ringwork_core::internal::capacity::Fullness;
use ringwork_core::module::store::{StoreError, Write};
use ringwork_platform::files::NumberFile;
use ringwork_platform::locks::locked;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

/// If a flush or a commit waits, and no flush or merge ends for this long, the store is stuck.
const STANDSTILL_MAX: Duration = Duration::from_secs(60);
/// Each journal begins with the names of all keyspaces, and costs some syncs.
const JOURNAL_BYTES_MIN: u64 = 1024 * 1024;
const MEASURED_EVERY_BYTES: u64 = 1024 * 1024;
/// The engine cannot list more than 255 tables that wait for a merge.
const UNMERGED_TABLES_LIMIT: usize = 200;

pub(super) struct Writer {
    pub(super) directory: PathBuf,
    pub(super) catalog: Catalog,
    pub(super) salt: Salt,
    pub(super) signals: Arc<Signals>,
    pub(super) room: Room,
    /// The sequence number of the last commit that is synced.
    synced: AtomicU64,
    /// The same, as far as the file with that number is synced itself.
    marked: AtomicU64,
    state: Mutex<State>,
    /// The keyspaces by slot, for those who must not wait for a commit that hangs.
    listed: Mutex<BTreeMap<usize, Arc<DiskKeyspace>>>,
    /// The number of the oldest journal. Held while one is begun or removed.
    oldest_journal: Mutex<u64>,
    /// Records each sync of the journal, and is held during it. The system reports a failure to only one of two that
    /// overlap.
    sync_lock: Mutex<NumberFile>,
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
    /// The size at which the next journal is begun.
    journal_bytes_max: u64,
    record: Record,
    /// By slot. A slot is used only once.
    pub(super) keyspaces: Vec<Option<Arc<DiskKeyspace>>>,
    slots: BTreeMap<String, usize>,
    /// Names that an earlier release has left without a directory.
    unknown: BTreeMap<u64, Name>,
    free_number: u64,
    /// How often [`Writer::check_progress`] has seen a flush since the last one ended.
    flushing_checks: u64,
    /// What commits have written since the free space was measured.
    unmeasured_bytes: u64,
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
        self.journal.bytes >= self.journal_bytes_max
    }
}

/// What a start has read.
pub(super) struct Opened {
    pub(super) catalog: Catalog,
    pub(super) salt: Salt,
    pub(super) signals: Arc<Signals>,
    pub(super) keyspaces: Vec<Option<Arc<DiskKeyspace>>>,
    pub(super) unknown: BTreeMap<u64, Name>,
    pub(super) pace: Pace,
    pub(super) free_number: u64,
    pub(super) oldest_journal: u64,
    /// All records in it, and in earlier ones, are synced.
    pub(super) journal: Journal,
}

impl Writer {
    pub(super) fn new(directory: &Path, opened: Opened) -> Result<Self, StoreError> {
        let Opened { catalog, salt, signals, keyspaces, unknown, pace, free_number, oldest_journal, journal } =
            opened;
        let mark = NumberFile::open(&directory.join(SYNCED_FILE));
        let mark = mark.map_err(|error| StoreError::Broken(error.to_string()))?;

        let all = || keyspaces.iter().flatten();
        let listed = Mutex::new(all().map(|keyspace| (keyspace.slot, keyspace.clone())).collect());
        let state = State {
            journal,
            journal_bytes_max: JOURNAL_BYTES,
            record: Record::default(),
            slots: all().map(|keyspace| (keyspace.name.clone(), keyspace.slot)).collect(),
            unmerged: all().filter(|keyspace| keyspace.tree().is_some()).map(|it| it.slot).collect(),
            keyspaces,
            unknown,
            free_number,
            flushing_checks: 0,
            unmeasured_bytes: 0,
            pace,
            flusher_sleeps: false,
            is_closing: false,
        };

        Ok(Self {
            directory: directory.to_owned(),
            catalog,
            salt,
            synced: AtomicU64::new(signals.visible.load(Ordering::Relaxed)),
            marked: AtomicU64::new(0),
            signals,
            room: Room::new(directory),
            state: Mutex::new(state),
            listed,
            oldest_journal: Mutex::new(oldest_journal),
            sync_lock: Mutex::new(mark),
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
        self.run(doing, false, step)
    }

    /// The same, for a step that leaves nothing behind on a full disk. It returns [`StoreError::Full`] then.
    pub(super) fn attempt_if_room<T, E: Into<fjall::Error>>(
        &self,
        doing: &str,
        step: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, StoreError> {
        self.run(doing, true, step)
    }

    fn run<T, E: Into<fjall::Error>>(
        &self,
        doing: &str,
        can_repeat: bool,
        step: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, StoreError> {
        self.check()?;
        let error = match catch_unwind(AssertUnwindSafe(|| step().map_err(Into::into))) {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(error)) if can_repeat && full::is_disk_full(&error) => return Err(self.no_room(doing)),
            Ok(Err(error)) => store_error(&self.directory, doing, &error),
            Err(_) => {
                StoreError::Broken(format!("{doing} in {}: the engine panicked", self.directory.display()))
            }
        };

        // A commit that waits for room must see the failure, because no flush will end any more.
        let first = self.failure.get_or_init(|| error).clone();
        self.progress.notify_all();
        Err(first)
    }

    pub(super) fn keyspaces(&self) -> Vec<Arc<DiskKeyspace>> {
        locked(&self.listed).values().cloned().collect()
    }

    pub(super) fn keyspace(&self, name: &str) -> Option<Arc<DiskKeyspace>> {
        let state = self.state();
        state.keyspaces[*state.slots.get(name)?].clone()
    }

    /// The sequence number of the last commit.
    pub(super) fn last_sequence(&self) -> u64 {
        self.signals.visible.load(Ordering::Acquire)
    }

    /// Whether a commit may have to wait for the disk.
    pub(super) fn may_block(&self) -> bool {
        self.is_changing_journal.load(Ordering::Relaxed)
            || self.room.fullness() >= Fullness::Full
            || self.state().pace.stalls()
    }

    /// Waits until the buffers have room.
    fn state_with_room(&self) -> Result<MutexGuard<'_, State>, StoreError> {
        let mut state = self.state();
        while state.pace.stalls() {
            self.check()?;
            // Without room no flush ends. The node refuses all requests that write then, so few commits still come.
            if self.room.lacks_room_to_flush.load(Ordering::Relaxed) {
                break;
            }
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
        self.waiting_for_room(|| self.commit_if_room(writes.as_slice()))
    }

    fn commit_if_room(&self, writes: &[Write]) -> Result<Vec<Arc<DiskKeyspace>>, StoreError> {
        let mut state = self.state_with_room()?;
        let State { journal, record, keyspaces, pace, unmeasured_bytes, .. } = &mut *state;
        let keyspace_of = |write: &Write| keyspaces.get(write.tree.0 as usize)?.as_ref();

        // The whole record is encoded first, so a row that is refused leaves journal and buffers unchanged.
        let sequence = self.last_sequence() + 1;
        record.begin(sequence, &self.salt, self.synced.load(Ordering::Relaxed));
        for write in writes {
            if let Some(keyspace) = keyspace_of(write) {
                record.add(keyspace.number.load(Ordering::Relaxed), (&write.key, write.value.as_deref()))?;
            }
        }
        *unmeasured_bytes += record.bytes();
        self.append_to(journal, record)?;

        let mut unsorted = Vec::new();
        for write in writes {
            let (Some(keyspace), row) = (keyspace_of(write), (&*write.key, write.value.as_deref())) else {
                continue;
            };
            pace.add(keyspace.slot, row, journal.number);
            if keyspace.add(sequence, row) {
                unsorted.push(keyspace.clone());
            }
        }

        // Only after all rows are in their buffers, so that no reader sees a part of the commit.
        self.signals.visible.store(sequence, Ordering::Release);

        // At full speed, a second between two measurements would overrun a small reserve.
        if state.unmeasured_bytes >= MEASURED_EVERY_BYTES {
            self.measure_room_with(&mut state);
        }

        if state.flusher_sleeps && (state.is_journal_full() || state.due_flush().is_some()) {
            state.flusher_sleeps = false;
            drop(state);
            self.flush_due.notify_one();
        }
        Ok(unsorted)
    }

    /// Makes all earlier commits durable. Others can commit meanwhile.
    pub(super) fn sync(&self) -> Result<(), StoreError> {
        let mut mark = locked(&self.sync_lock);
        // Read under one lock: a commit that arrives during the sync must not count as synced.
        let (file, sequence) = {
            let state = self.state();
            (state.journal.file.clone(), self.last_sequence())
        };
        self.sync_through(&file, sequence, &mut mark)
    }

    fn sync_through(&self, file: &File, sequence: u64, mark: &mut NumberFile) -> Result<(), StoreError> {
        if self.synced.load(Ordering::Relaxed) == sequence {
            return self.check();
        }
        self.attempt("syncing", || file.sync_data())?;
        // Only after the sync. A start takes a missing commit up to this number for damage.
        // A file system that copies on write needs room for it. An earlier number is right too.
        let mut record =
            || mark.set(sequence).or_else(|error| if error.is_disk_full() { Ok(()) } else { Err(error) });
        self.attempt("recording a sync", || record().map_err(std::io::Error::other))?;
        self.synced.store(sequence, Ordering::Relaxed);
        Ok(())
    }

    /// Makes the record of the last sync durable. No commit waits for that, because it would take a second sync.
    pub(super) fn sync_mark(&self) {
        let synced = self.synced.load(Ordering::Relaxed);
        if self.marked.swap(synced, Ordering::Relaxed) != synced
            && let Err(error) = File::open(self.directory.join(SYNCED_FILE)).and_then(|file| file.sync_data())
        {
            tracing::warn!(%error, "cannot sync the record of the last sync");
        }
    }

    /// Writes the buffer of a keyspace to a table.
    pub(super) fn flush(&self, keyspace: &DiskKeyspace) -> Result<(), StoreError> {
        let _alone = locked(&keyspace.flush_lock);
        self.check()?;

        // This leaves little to sort while commits wait.
        keyspace.sort();
        let bytes = self.state().pace.bytes_of(keyspace.slot);
        if bytes == 0 {
            return Ok(());
        }
        let grant = |bytes| self.room.grant(bytes, Access::FreeSpace);
        let _grant = grant(bytes)
            .or_else(|| grant(keyspace.buffered_bytes()))
            .filter(|_| keyspace.figure(AbstractTree::l0_run_count) < UNMERGED_TABLES_LIMIT)
            .ok_or_else(|| self.no_room("flushing"))?;

        let mut state = self.state();
        if !state.pace.begin_flush(keyspace.slot) {
            return Ok(());
        }
        keyspace.freeze();
        let sequence = self.last_sequence();
        drop(state);

        // Otherwise a power loss could keep a commit's rows in this table, and lose its rows in other keyspaces.
        self.sync()?;
        let written =
            self.attempt_if_room("flushing", || keyspace.write_table(&self.catalog, self.salt, sequence));

        let mut state = self.state();
        if matches!(written, Err(StoreError::Full(_))) {
            keyspace.thaw();
            state.pace.abort_flush(keyspace.slot);
        }
        written?;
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
        let state = self.state();
        (state.journal.number - *oldest) * state.journal_bytes_max + state.journal.bytes
    }

    /// The numbers of the journals.
    pub(super) fn journals(&self) -> RangeInclusive<u64> {
        let oldest = locked(&self.oldest_journal);
        *oldest..=self.state().journal.number
    }

    /// Lowers the size of all buffers above which they are flushed. They need room on the disk twice: in the journals,
    /// and while they are flushed. A journal is freed only as a whole. So on a small disk both must suit the ballast.
    pub(super) fn limit(&self, unflushed_bytes_max: u64, disk_bytes: u64) {
        let of_disk = Some(disk_bytes / 64).filter(|bytes| *bytes > 0).unwrap_or(u64::MAX);
        let mut state = self.state();
        state.pace.limit(unflushed_bytes_max);
        state.pace.limit_for_disk(of_disk / 2);
        state.journal_bytes_max = of_disk.clamp(JOURNAL_BYTES_MIN, JOURNAL_BYTES);
    }

    /// A journal that is still needed, and was removed, replaced or cut while the store is open.
    pub(super) fn vanished_journal(&self) -> Option<PathBuf> {
        // Whoever holds this lock changes the journals, and may wait for the disk. The next call looks again.
        let oldest = self.oldest_journal.try_lock().ok()?;
        let state = self.state();
        let newest = state.journal.number;
        let file = state.journal.file.clone();
        let bytes = state.journal.bytes.max(JOURNAL_BYTES);
        drop(state);

        let opened = file.metadata().ok()?;
        (*oldest..=newest).find_map(|number| {
            let path = commit_log::path_of(&self.directory, number);
            let has_vanished = match path.metadata() {
                Ok(found) if number == newest => found.ino() != opened.ino() || found.len() < bytes,
                Ok(found) => found.len() == 0,
                Err(error) => error.kind() == std::io::ErrorKind::NotFound,
            };
            has_vanished.then_some(path)
        })
    }

    pub(super) fn begin_journal(&self) -> Result<(), StoreError> {
        let _oldest = locked(&self.oldest_journal);
        let number = self.state().journal.number + 1;
        // Creating the file takes two syncs, so it is done while commits go on.
        let next =
            self.attempt_if_room("beginning a journal", || Journal::open(&self.directory, number, 0))?;

        // The first sync leaves little for the second, for which commits wait.
        self.sync()?;

        let mut mark = locked(&self.sync_lock);
        self.is_changing_journal.store(true, Ordering::Relaxed);
        let mut state = self.state();
        // Commits wait for this sync. A start takes a record in the next journal as proof that this one is synced.
        let synced = self.sync_through(&state.journal.file, self.last_sequence(), &mut mark);
        state.journal = next;

        let begun = synced.and_then(|()| self.append_names(&mut state));
        self.is_changing_journal.store(false, Ordering::Relaxed);
        begun
    }

    pub(super) fn remove_flushed_journals(&self) -> Result<(), StoreError> {
        let mut oldest = locked(&self.oldest_journal);
        let mut state = self.state();
        let needed = state.pace.oldest_needed().unwrap_or(state.journal.number);
        if *oldest >= needed {
            return Ok(());
        }

        // The list says which tables have the rows now.
        self.append_names(&mut state)?;
        drop(state);

        // The list must be on disk before the journals with the earlier lists are removed.
        self.sync()?;
        self.attempt("removing a journal", || commit_log::remove(&self.directory, *oldest..needed))?;
        *oldest = needed;

        let journal_bytes = self.allocated_journal_bytes();
        self.measure_room_and(|figures| figures.journal_bytes = journal_bytes);
        Ok(())
    }
}
