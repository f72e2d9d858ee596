//! Gives disk space and memory back while nothing is written. Otherwise only new writes cause flushes and
//! merges, so deleted data and full buffers would stay for ever. This module decides when a keyspace is flushed or
//! rewritten for that reason. On a disk that is nearly full, it frees whatever it can.

use super::catalog::is_disk_full;
use super::disk::store_error;
use super::keyspace::DiskKeyspace;
use super::layers::guarded;
use super::room::{Access, with_overhead};
use super::workers::flush_each;
use super::writer::Writer;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use lsm_tree::AbstractTree;
use ringwork_core::internal::capacity::Fullness;
use ringwork_core::module::store::{KeyspaceId, Space, StoreError, Tree, Usage};
use ringwork_platform::locks::locked;
use ringwork_platform::time::Clock;
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The time between two rounds. What has not changed in that time counts as quiet.
const ROUND_EVERY: Duration = Duration::from_secs(5);
/// An idle node also commits now and then.
const QUIET_COMMITS_MAX: u64 = 20;
/// Less is not worth the small tables that flushing it would leave.
const FLUSHED_BYTES_MIN: u64 = 2 * 1024 * 1024;
/// A smaller keyspace is not rewritten by itself.
const REWRITTEN_BYTES_MIN: u64 = 256 * 1024;
/// On a disk that is nearly full, a rewrite has to free this much.
const FREED_BYTES_MIN: u64 = 32 * 1024;
/// A keyspace is rewritten once one of so many rows is a removal. That bounds the cost for each removal.
const ROWS_FOR_A_REMOVAL: u64 = 10;
/// Fewer removals can still hide much data. That is measured once a day, and one of so many bytes is enough.
const BYTES_FOR_A_HIDDEN_ONE: u64 = 20;
/// After this time any amount is enough, so that deleted data does not stay on the disk.
const TOMBSTONES_KEPT_MS: u64 = 7 * 24 * 3_600_000;
/// Rewriting a row, or so many bytes, costs as much as so many removed rows cost a scan.
const BYTES_LIKE_A_ROW: u64 = 64;
const SKIPS_LIKE_A_REWRITE: u64 = 4;
const ROUNDS_IN_A_DAY: u64 = 24 * 3600 / ROUND_EVERY.as_secs();
/// The rounds until a keyspace is rewritten again, and until all are flushed again.
const ROUNDS_AFTER_REWRITE: u64 = 12;
const ROUNDS_AFTER_FLUSH: u64 = 4;
/// Everything is flushed at least once an hour.
const ROUNDS_IN_AN_HOUR: u64 = 3600 / ROUND_EVERY.as_secs();

/// The thread, and what it shares with the store. The thread ends when this is dropped.
pub(super) struct Upkeep {
    shared: Arc<Shared>,
    /// Wakes the thread. Dropping it ends the thread.
    wake: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    writer: Arc<Writer>,
    directory: PathBuf,
    /// While it is open, no other directory gets its number.
    opened: File,
    usage: Mutex<Usage>,
    rounds_between_flushes: AtomicU64,
}

/// Whether rewriting a keyspace is worth it.
fn is_due(removals: u64, rows: u64, bytes: u64) -> bool {
    removals > 0 && bytes >= REWRITTEN_BYTES_MIN && removals * ROWS_FOR_A_REMOVAL >= rows
}

/// Whether removed rows have cost its scans as much as a rewrite would.
fn slows_scans(keyspace: &DiskKeyspace) -> bool {
    let (rows, bytes) = keyspace.estimate();
    let cost = (rows + bytes.max(super::catalog::TABLE_BYTES) / BYTES_LIKE_A_ROW) * SKIPS_LIKE_A_REWRITE;
    keyspace.tree().is_some_and(|tree| tree.skipped_rows.load(Ordering::Relaxed) > cost)
}

/// The daily check. If a table cannot be read, the rewrite finds out why.
pub(super) fn hides_enough(keyspace: &DiskKeyspace, now_ms: u64) -> bool {
    let tables = keyspace.tables();
    let is_overdue =
        tables.oldest_tombstone_ms().is_some_and(|written_ms| now_ms > written_ms + TOMBSTONES_KEPT_MS);
    let bytes = keyspace.estimate().1 / BYTES_FOR_A_HIDDEN_ONE;
    is_overdue || guarded(|| tables.hide_more_than(bytes)).unwrap_or(true)
}

impl Upkeep {
    pub(super) fn start(writer: Arc<Writer>, directory: &Path) -> std::io::Result<Self> {
        let usage = Mutex::default();
        let opened = File::open(directory)?;
        let (directory, rounds_between_flushes) = (directory.to_owned(), ROUNDS_IN_AN_HOUR.into());
        let shared = Arc::new(Shared { writer, directory, opened, usage, rounds_between_flushes });
        shared.measure_store();

        let (wake, woken) = bounded(1);
        let (seqno, removals, number, rewritten_in, examined, flushes_from) = Default::default();
        let seed = Clock::system().wall_ms() ^ u64::from_le_bytes(shared.writer.salt);
        let rounds = Rounds {
            shared: shared.clone(),
            woken,
            seqno,
            removals,
            number,
            rewritten_in,
            examined,
            flushes_from,
            seed,
        };
        let thread = std::thread::Builder::new().name("ringwork-upkeep".to_owned()).spawn(|| rounds.run())?;
        Ok(Self { shared, wake: Some(wake), thread: Some(thread) })
    }

    /// Shortens the longest time for which a row stays only in a journal.
    pub(super) fn flush_every(&self, time: Duration) {
        let rounds = time.as_secs() / ROUND_EVERY.as_secs();
        self.shared.rounds_between_flushes.fetch_min(rounds.max(1), Ordering::Relaxed);
    }

    /// To be called every second.
    pub(super) fn measure_disk(&self) {
        self.shared.writer.measure_room();
    }

    /// Fails the store if its directory is gone. Writes to its open files would go on, and all be lost.
    pub(super) fn check_directory(&self) -> Result<(), StoreError> {
        let Shared { writer, directory, opened, .. } = &*self.shared;
        let is_gone = match (directory.metadata(), opened.metadata()) {
            (Ok(found), Ok(opened)) => (found.dev(), found.ino()) != (opened.dev(), opened.ino()),
            (Err(error), _) => error.kind() == std::io::ErrorKind::NotFound,
            (Ok(_), Err(_)) => false,
        };
        if !is_gone {
            if writer.vanished_journal().is_some() {
                self.wake.iter().for_each(|wake| _ = wake.try_send(()));
            }
            return Ok(());
        }
        writer
            .attempt("writing", || Err(std::io::Error::other("the directory was deleted, moved or replaced")))
    }

    /// Flushes all buffers, so that the next start does not read their rows into memory again.
    pub(super) fn flush_before_closing(&self) {
        let flush = |()| if self.shared.holds_much() { self.shared.free_journals() } else { Ok(()) };
        if let Err(error) = self.shared.replace_vanished_journal().and_then(flush) {
            tracing::warn!(%error, "cannot flush the store; the next start reads its journals");
        }

        // No round follows, and another program could take what the flush has freed.
        self.shared.writer.room.restore_ballast();
    }
}

impl Space for Upkeep {
    fn usage(&self) -> Usage {
        let mut usage = *locked(&self.shared.usage);
        self.shared.writer.room.describe(&mut usage);
        usage
    }

    fn is_full(&self) -> bool {
        self.fullness() >= Fullness::Full
    }

    fn fullness(&self) -> Fullness {
        self.shared.writer.room.fullness()
    }

    fn room_bytes(&self) -> u64 {
        self.shared.writer.room.room_bytes.load(Ordering::Relaxed)
    }

    fn end_waits(&self) {
        self.shared.writer.room.is_stopping.store(true, Ordering::Relaxed);
    }

    fn holds_commits(&self) -> bool {
        self.shared.writer.room.waiting.load(Ordering::Relaxed) > 0
    }

    fn keyspace_bytes(&self) -> Vec<(KeyspaceId, u64)> {
        let of = |keyspace: Arc<DiskKeyspace>| {
            let bytes = keyspace.figure(AbstractTree::disk_space) + keyspace.buffered_bytes();
            Some((KeyspaceId::parse(&keyspace.name)?, bytes))
        };
        self.shared.writer.keyspaces().into_iter().filter_map(of).collect()
    }

    fn make_room(&self, bytes: u64) {
        drop(self.shared.writer.room.grant(bytes, Access::BallastToo));
    }

    fn limit(&self, free_bytes_min: u64, unflushed_bytes_max: u64) {
        // In this order, because the new limit makes flushes due, and they have to know the fullness.
        self.shared.writer.measure_room_and(|figures| figures.free_bytes_min = free_bytes_min);
        self.shared.writer.limit(unflushed_bytes_max, self.usage().disk_bytes);
    }

    fn compact(&self) {
        locked(&self.shared.usage).compactions.0 += 1;
        self.wake.iter().for_each(|wake| _ = wake.try_send(()));
    }
}

impl Drop for Upkeep {
    fn drop(&mut self) {
        self.wake = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Shared {
    /// Moves all rows to tables, so that none of the present journals is needed.
    fn flush_all(&self) -> Result<(), StoreError> {
        self.writer.begin_journal()?;
        flush_each(&self.writer.keyspaces(), |keyspace| self.writer.flush(keyspace))?;
        self.writer.remove_flushed_journals()
    }

    /// The buffers still have all rows of such a journal, so nothing is lost if they are flushed before a crash.
    fn replace_vanished_journal(&self) -> Result<(), StoreError> {
        let Some(journal) = self.writer.vanished_journal() else { return Ok(()) };
        self.flush_all()?;

        let cause = format!(
            "{} was removed or changed while the node ran; its rows were written again",
            journal.display()
        );
        let kept = super::kept::keep(&self.directory, "journals", &cause, &[]);
        kept.map(drop).map_err(|error| store_error(&self.directory, "recording damage", &error.into()))
    }

    fn holds_much(&self) -> bool {
        let unflushed_bytes = self.writer.state().pace.total_bytes();
        unflushed_bytes.max(self.writer.journal_bytes()) >= FLUSHED_BYTES_MIN
    }

    fn measure_store(&self) {
        let journal_bytes = self.writer.allocated_journal_bytes();
        let keyspaces = self.writer.keyspaces();
        let tables =
            Vec::from_iter(keyspaces.iter().map(|keyspace| keyspace.figure(AbstractTree::disk_space)));

        self.writer.measure_room_and(|figures| {
            figures.journal_bytes = journal_bytes;
            figures.table_bytes = tables.iter().sum();
            figures.largest_keyspace_bytes = tables.iter().copied().max().unwrap_or(0);
        });
    }

    /// Replaces the journals by tables, which are smaller. A journal is freed only when all its rows are flushed, so
    /// nothing is begun that does not fit. If not all fit, the journals go one by one, each making room for the next.
    fn free_journals(&self) -> Result<(), StoreError> {
        let writer = &self.writer;
        let has_room_for = |keyspaces: &[Arc<DiskKeyspace>], freed_bytes: u64| {
            let buffers =
                keyspaces.iter().map(|keyspace| keyspace.buffered_bytes()).filter(|bytes| *bytes > 0);
            let needed_bytes = buffers.map(with_overhead).sum();
            let access = if needed_bytes <= freed_bytes { Access::BallastToo } else { Access::FreeSpace };
            writer.room.grant(needed_bytes, access).is_some()
        };

        for journal in writer.journals() {
            if has_room_for(&writer.keyspaces(), u64::MAX) {
                return self.flush_all();
            }

            let state = writer.state();
            let slots = state.pace.slots_needing(journal);
            let oldest = Vec::from_iter(slots.into_iter().filter_map(|slot| state.keyspaces[slot].clone()));
            drop(state);
            if !has_room_for(&oldest, writer.allocated_journal_bytes()) {
                return Err(writer.no_room("flushing"));
            }
            oldest.iter().try_for_each(|keyspace| writer.flush(keyspace))?;
            writer.remove_flushed_journals()?;
        }
        Ok(())
    }
}

/// The state of the thread.
struct Rounds {
    shared: Arc<Shared>,
    woken: Receiver<()>,
    /// The last commit, and the removals of each slot, in the last round.
    seqno: u64,
    removals: BTreeMap<usize, u64>,
    number: u64,
    /// The round in which each keyspace was last rewritten, if that was a short time ago.
    rewritten_in: BTreeMap<usize, u64>,
    /// While the disk is nearly full: the last commit of each keyspace when its rows were counted, and that round.
    examined: BTreeMap<usize, (u64, u64)>,
    /// The first round that may flush all keyspaces.
    flushes_from: u64,
    /// Differs between nodes and starts.
    seed: u64,
}

impl Rounds {
    fn run(mut self) {
        while self.woken.recv_timeout(ROUND_EVERY) != Err(RecvTimeoutError::Disconnected) {
            // Writers get the same errors and report them. On some kinds of damage the engine panics.
            match catch_unwind(AssertUnwindSafe(|| self.round())) {
                Ok(Ok(())) | Ok(Err(StoreError::Full(_))) => {}
                Ok(Err(error)) => tracing::warn!(%error, "cannot free the space of deleted data"),
                Err(_) => tracing::error!("the engine panicked while freeing the space of deleted data"),
            }
            self.shared.writer.room.restore_ballast();
            self.shared.measure_store();
        }
    }

    fn is_closing(&self) -> bool {
        self.woken.try_recv().is_err_and(|error| error.is_disconnected())
    }

    fn round(&mut self) -> Result<(), StoreError> {
        self.shared.replace_vanished_journal()?;

        self.number += 1;
        let writer = self.shared.writer.clone();
        let (asked, done) = locked(&self.shared.usage).compactions;
        let is_quiet = writer.last_sequence() <= self.seqno + QUIET_COMMITS_MAX;

        let is_tight = writer.room.fullness() > Fullness::Roomy;
        let are_in_the_way = writer.room.figures().are_journals_in_the_way() && self.shared.holds_much();
        let freed = if are_in_the_way { self.shared.free_journals() } else { Ok(()) };
        let are_journals_stuck = matches!(freed, Err(StoreError::Full(_)));
        self.restore_ballast_if(are_in_the_way);
        unless_full(freed)?;

        let postponed =
            writer.keyspaces().into_iter().filter(|it| it.is_merge_postponed.load(Ordering::Relaxed));
        postponed.for_each(|keyspace| writer.merge_later(keyspace.slot));

        // On a full disk, the small ones make room for the large ones.
        let mut due = match () {
            () if asked > done => writer.keyspaces(),
            () if is_tight => self.shrinkable(),
            () => self.due()?,
        };
        due.sort_by_cached_key(|keyspace| keyspace.figure(AbstractTree::disk_space));
        let mut needed_bytes = 0;
        if are_journals_stuck {
            // A rewrite begins with a flush, which frees no journal now. It has to pay for itself.
            due.retain(|it| it.live_bytes().is_ok_and(|bytes| bytes < it.figure(AbstractTree::disk_space)));
            let buffers =
                writer.keyspaces().into_iter().map(|keyspace| with_overhead(keyspace.buffered_bytes()));
            needed_bytes = if asked > done { buffers.sum() } else { 0 };
        }
        for (at, keyspace) in due.iter().enumerate() {
            locked(&self.shared.usage).keyspaces_left = (due.len() - at) as u64;
            if self.is_closing() {
                return Ok(());
            }
            self.shared.replace_vanished_journal()?;
            self.rewritten_in.insert(keyspace.slot, self.number);
            needed_bytes = needed_bytes.max(self.rewrite_if_room(keyspace)?);
            self.restore_ballast_if(is_tight);
        }
        if needed_bytes > 0 {
            tracing::warn!(needed_bytes, "the disk has too little room to free the space of deleted data");
        }
        if asked > done {
            locked(&self.shared.usage).needed_bytes = needed_bytes;
        }

        self.seqno = writer.last_sequence();
        let flushed = if are_journals_stuck { Ok(()) } else { self.flush_now_and_then(is_quiet) };
        let flushed = flushed.and_then(|()| writer.remove_flushed_journals());
        self.shared.measure_store();
        let mut usage = locked(&self.shared.usage);
        (usage.compactions.1, usage.keyspaces_left) = (asked, 0);
        flushed
    }

    /// The rest of a round can take long. If the node crashed meanwhile, another program could take the freed space.
    fn restore_ballast_if(&self, may_have_used_it: bool) {
        if may_have_used_it {
            self.shared.writer.room.restore_ballast();
        }
    }

    fn flush_now_and_then(&mut self, is_quiet: bool) -> Result<(), StoreError> {
        let writer = self.shared.writer.clone();
        let is_time = self.number.is_multiple_of(self.shared.rounds_between_flushes.load(Ordering::Relaxed));
        let is_time = is_time && writer.state().pace.total_bytes() > 0;
        if is_time || is_quiet && self.number >= self.flushes_from && self.shared.holds_much() {
            self.flushes_from = self.number + ROUNDS_AFTER_FLUSH;
            writer.begin_journal()?;
            for keyspace in writer.keyspaces().iter().take_while(|_| !self.is_closing()) {
                writer.flush(keyspace)?;
            }
            self.seqno = writer.last_sequence();
        }
        Ok(())
    }

    /// The keyspaces whose rewrite would free space. Many deletes only replace a row by a smaller one, so the rows are
    /// counted. A keyspace is counted again once it has changed: at once if it is quiet, otherwise after a minute.
    fn shrinkable(&mut self) -> Vec<Arc<DiskKeyspace>> {
        let mut found = Vec::new();
        for keyspace in self.shared.writer.keyspaces() {
            let (last_commit, table_bytes) =
                (keyspace.last_commit(), keyspace.figure(AbstractTree::disk_space));
            let is_due = self.examined.get(&keyspace.slot).is_none_or(|(commit, round)| {
                *commit != last_commit
                    && (last_commit <= self.seqno || self.number >= round + ROUNDS_AFTER_REWRITE)
            });
            if !is_due || table_bytes < FREED_BYTES_MIN || self.is_closing() {
                continue;
            }

            self.examined.insert(keyspace.slot, (last_commit, self.number));
            let freed_bytes_min = FREED_BYTES_MIN.max(table_bytes / BYTES_FOR_A_HIDDEN_ONE);
            if keyspace.live_bytes().is_ok_and(|live_bytes| live_bytes + freed_bytes_min <= table_bytes) {
                found.push(keyspace);
            }
        }
        found
    }

    /// The new tables exist beside the old ones for a moment. Returns the room that this needs, if the disk lacks it.
    fn rewrite_if_room(&mut self, keyspace: &DiskKeyspace) -> Result<u64, StoreError> {
        let writer = self.shared.writer.clone();
        let buffered_bytes = keyspace.buffered_bytes();
        let table_bytes = keyspace.figure(AbstractTree::disk_space);

        // The flush asks for its own room, so that part of the grant only releases the ballast.
        let mut new_bytes = table_bytes + buffered_bytes;
        let mut has_room = writer.room.grant(new_bytes + buffered_bytes, Access::FreeSpace).is_some();
        if !has_room {
            new_bytes = keyspace.live_bytes().unwrap_or(new_bytes);
            let access = if new_bytes < table_bytes { Access::BallastToo } else { Access::FreeSpace };
            has_room = writer.room.grant(new_bytes + with_overhead(buffered_bytes), access).is_some();
        }

        let rewritten =
            if has_room { self.rewrite(keyspace, new_bytes) } else { Err(writer.no_room("rewriting")) };
        match rewritten {
            Err(StoreError::Full(_)) => {
                // It is tried again after a minute.
                self.examined.insert(keyspace.slot, (u64::MAX, self.number));
                Ok(new_bytes.max(1))
            }
            other => other.map(|()| 0),
        }
    }

    /// The keyspaces whose rewrite is worth its cost.
    fn due(&mut self) -> Result<Vec<Arc<DiskKeyspace>>, StoreError> {
        let mut all = self.shared.writer.keyspaces();
        let now =
            all.iter().map(|keyspace| (keyspace.slot, keyspace.removals.load(Ordering::Relaxed))).collect();
        let before = std::mem::replace(&mut self.removals, now);

        self.rewritten_in.retain(|_, round| self.number < *round + ROUNDS_AFTER_REWRITE);
        all.retain(|keyspace| !self.rewritten_in.contains_key(&keyspace.slot));

        let mut due = Vec::new();
        for keyspace in all {
            let is_quiet = self.removals.get(&keyspace.slot) == before.get(&keyspace.slot);
            if is_quiet && self.has_many_removals(&keyspace) && !self.is_closing() {
                // Most removals may be of rows that never were in a table. The flush drops those.
                keyspace.removals.store(0, Ordering::Relaxed);
                unless_full(self.shared.writer.flush(&keyspace))?;
            }

            // Each keyspace of each node has another time of day, so the work is spread.
            let is_daily = xxh3_64_with_seed(keyspace.name.as_bytes(), self.seed) % ROUNDS_IN_A_DAY
                == self.number % ROUNDS_IN_A_DAY;
            if is_quiet && self.has_many_removals(&keyspace)
                || slows_scans(&keyspace)
                || is_daily && hides_enough(&keyspace, Clock::system().wall_ms())
            {
                due.push(keyspace);
            }
        }
        Ok(due)
    }

    fn has_many_removals(&self, keyspace: &DiskKeyspace) -> bool {
        // The tables also know the removals of earlier runs.
        let removals =
            keyspace.figure(AbstractTree::tombstone_count).max(keyspace.removals.load(Ordering::Relaxed));
        let (rows, table_bytes) = keyspace.estimate();
        is_due(removals, rows, table_bytes + self.shared.writer.state().pace.bytes_of(keyspace.slot))
    }

    fn rewrite(&self, keyspace: &DiskKeyspace, new_bytes: u64) -> Result<(), StoreError> {
        let writer = &self.shared.writer;
        keyspace.removals.store(0, Ordering::Relaxed);
        writer.flush(keyspace)?;
        let _grant =
            writer.room.grant(new_bytes, Access::FreeSpace).ok_or_else(|| writer.no_room("rewriting"))?;

        keyspace.is_rewritten.store(true, Ordering::Relaxed);
        let rewritten = keyspace.rewrite();
        keyspace.tree().inspect(|tree| tree.skipped_rows.store(0, Ordering::Relaxed));
        keyspace.is_rewritten.store(false, Ordering::Relaxed);
        self.shared.writer.merge_later(keyspace.slot);
        rewritten.map_err(|error| match is_disk_full(&error) {
            true => writer.no_room("rewriting"),
            false => store_error(&self.shared.directory, "rewriting tables", &error.into()),
        })
    }
}

/// For work that a later round does if there is no room now.
fn unless_full(done: Result<(), StoreError>) -> Result<(), StoreError> {
    done.or_else(|error| if matches!(error, StoreError::Full(_)) { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::super::disk::{DiskOptions, DiskStore};
    use super::*;
    use bytes::Bytes;
    use ringwork_core::ids::{Generation, Partition};
    use ringwork_core::module::store::{Store, Write};

    #[test]
    fn few_removals_cause_no_rewrite() {
        assert!(is_due(100, 1000, 1 << 20) && !is_due(99, 1000, 1 << 20));
        assert!(!is_due(100, 100, 1000), "too small");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn no_file_of_a_dropped_keyspace_stays_open() {
        let directory = tempfile::tempdir().unwrap();
        let options = DiskOptions { directory: directory.path().to_owned(), cache_bytes: 1 << 20 };
        let store = DiskStore::open(&options, false).unwrap();
        let id =
            KeyspaceId::Vnode { service: "t".into(), partition: Partition(0), generation: Generation(0) };
        let opened = store.open(&id).unwrap();
        store
            .commit(&mut vec![Write { tree: opened.slot, key: "key".into(), value: Some("value".into()) }])
            .unwrap();
        store.flush(&id);
        assert!(opened.tree.get(b"key").unwrap().is_some());

        let is_open = || {
            let mut files = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
            files.any(|file| {
                file.path().read_link().is_ok_and(|it| it.starts_with(directory.path().join("keyspaces")))
            })
        };
        assert!(is_open());
        drop(opened);
        store.drop_keyspace(&id).unwrap();

        // A merge may still look at it.
        let (_sender, never) = bounded::<()>(0);
        assert!((0..1000).any(|_| never.recv_timeout(Duration::from_millis(10)).is_err() && !is_open()));
    }

    fn table_bytes(directory: &Path) -> u64 {
        let size = |entry: std::fs::DirEntry| match entry.metadata() {
            Ok(found) if found.is_dir() => table_bytes(&entry.path()),
            found => found.map_or(0, |found| found.len()),
        };
        std::fs::read_dir(directory).into_iter().flatten().flatten().map(size).sum()
    }

    #[test]
    fn removed_rows_leave_the_disk_without_further_writes() {
        let directory = tempfile::tempdir().unwrap();
        let options = DiskOptions { directory: directory.path().to_owned(), cache_bytes: 1 << 20 };
        let store = DiskStore::open(&options, false).unwrap();
        store.open(&KeyspaceId::Node).unwrap();
        let id =
            KeyspaceId::Vnode { service: "t".into(), partition: Partition(0), generation: Generation(0) };
        let opened = store.open(&id).unwrap();
        let write = |number: u8, value: Option<Bytes>| {
            store.commit(&mut vec![Write { tree: opened.slot, key: vec![number].into(), value }]).unwrap();
        };

        let mut noise = vec![0; 100_000];
        for number in 0..40 {
            getrandom::fill(&mut noise).unwrap();
            write(number, Some(noise.clone().into()));
        }
        store.flush(&id);
        let keyspaces = directory.path().join("keyspaces");
        assert!(table_bytes(&keyspaces) > 4_000_000);

        (1..40).for_each(|number| write(number, None));
        let (_sender, never) = bounded::<()>(0);
        let is_freed =
            |_| never.recv_timeout(Duration::from_millis(100)).is_err() && table_bytes(&keyspaces) < 400_000;
        assert!((0..1200).any(is_freed));
        assert!(opened.tree.get(&[0]).unwrap().is_some() && opened.tree.get(&[1]).unwrap().is_none());
    }
}
