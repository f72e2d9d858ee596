//! Gives disk space and memory back while nothing is written. The engine flushes and merges only when new writes push
//! it, so deleted data and full memtables would stay for ever. This module decides when a keyspace is flushed or
//! rewritten for that reason. It also watches how much of the disk is free.

use super::disk::TABLE_BYTES;
use super::pace::Pacer;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use fjall::{AbstractTree, Database, Keyspace};
use ringwork_core::module::store::{KeyspaceId, Space, Usage};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

/// The time between two rounds. What has not changed in that time counts as quiet.
const ROUND_EVERY: Duration = Duration::from_secs(5);
/// An idle node also commits now and then.
const QUIET_COMMITS_MAX: u64 = 20;
/// Less is not worth the small tables that flushing it would leave.
const FLUSHED_BYTES_MIN: u64 = 2 * 1024 * 1024;
/// A smaller keyspace is not rewritten by itself.
const REWRITTEN_BYTES_MIN: u64 = 256 * 1024;
/// A keyspace is rewritten once one of so many rows is a removal. That bounds the cost for each removal.
const ROWS_FOR_A_REMOVAL: u64 = 10;
/// A few removals can hide much data, so once a day any number is enough.
const ROUNDS_IN_A_DAY: u64 = 24 * 3600 / ROUND_EVERY.as_secs();
/// The rounds until a keyspace is rewritten again, and until all are flushed again. A long scan can keep removals and
/// journals alive, and trying again at once would change nothing.
const ROUNDS_AFTER_REWRITE: u64 = 12;
const ROUNDS_AFTER_FLUSH: u64 = 4;
/// The interval and the maximum number of polls for the end of a flush.
const FLUSH_POLL: Duration = Duration::from_millis(5);
const FLUSH_POLLS_MAX: u32 = 2000;

/// The thread, and what it shares with the store. The thread ends when this is dropped.
pub(super) struct Upkeep {
    shared: Arc<Shared>,
    /// Wakes the thread. Dropping it ends the thread.
    wake: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    database: Database,
    pacer: Arc<Pacer>,
    directory: PathBuf,
    usage: Mutex<Usage>,
    free_bytes_min: AtomicU64,
    is_full: AtomicBool,
    /// The removals in each keyspace since it was rewritten, by its name.
    removals: Mutex<BTreeMap<String, Arc<AtomicU64>>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether rewriting a keyspace is worth it.
fn is_due(removals: u64, rows: u64, bytes: u64, is_daily: bool) -> bool {
    removals > 0 && bytes >= REWRITTEN_BYTES_MIN && (is_daily || removals * ROWS_FOR_A_REMOVAL >= rows)
}

impl Upkeep {
    pub(super) fn start(database: Database, pacer: Arc<Pacer>, directory: &Path) -> std::io::Result<Self> {
        let (usage, free_bytes_min, is_full, removals) = Default::default();
        let directory = directory.to_owned();
        let shared =
            Arc::new(Shared { database, pacer, directory, usage, free_bytes_min, is_full, removals });
        shared.measure_store();
        shared.measure_disk();

        let (wake, woken) = bounded(1);
        let (seqno, removals, number, rewritten_in, flushes_from) = Default::default();
        let rounds =
            Rounds { shared: shared.clone(), woken, seqno, removals, number, rewritten_in, flushes_from };
        let thread = std::thread::Builder::new().name("ringwork-upkeep".to_owned()).spawn(|| rounds.run())?;
        Ok(Self { shared, wake: Some(wake), thread: Some(thread) })
    }

    /// The counter to which the store adds the removals in a keyspace.
    pub(super) fn removals_in(&self, name: &str) -> Arc<AtomicU64> {
        locked(&self.shared.removals).entry(name.to_owned()).or_default().clone()
    }

    pub(super) fn forget(&self, name: &str) {
        locked(&self.shared.removals).remove(name);
    }

    /// To be called every second.
    pub(super) fn measure_disk(&self) {
        self.shared.measure_disk();
    }

    /// Flushes all memtables, so that the next start does not read their rows into memory again.
    pub(super) fn flush_before_closing(&self) {
        if self.shared.unflushed_bytes() >= FLUSHED_BYTES_MIN {
            let (_running, never_woken) = bounded(0);
            let all = self.shared.keyspaces();
            all.iter().for_each(|keyspace| drop(keyspace.rotate_memtable()));
            all.iter().all(|keyspace| wait_for_flush(keyspace, &never_woken));
        }
    }
}

impl Space for Upkeep {
    fn usage(&self) -> Usage {
        *locked(&self.shared.usage)
    }

    fn is_full(&self) -> bool {
        self.shared.is_full.load(Ordering::Relaxed)
    }

    fn limit(&self, free_bytes_min: u64, unflushed_bytes_max: u64) {
        self.shared.free_bytes_min.store(free_bytes_min, Ordering::Relaxed);
        self.shared.pacer.limit(unflushed_bytes_max);
        self.shared.measure_disk();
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
    fn keyspaces(&self) -> Vec<Keyspace> {
        let all = self.database.supervisor.keyspaces.read().unwrap_or_else(PoisonError::into_inner);
        all.values().cloned().collect()
    }

    fn unflushed_bytes(&self) -> u64 {
        self.keyspaces().iter().map(|keyspace| keyspace.tree.active_memtable().size()).sum()
    }

    fn measure_store(&self) {
        // A journal is created with its full length, and takes only the blocks that are written.
        let journals =
            super::rescue::journals(&self.directory).into_iter().filter_map(|path| path.metadata().ok());
        let tables: u64 = self.keyspaces().iter().map(Keyspace::disk_space).sum();
        let used_bytes = tables + journals.map(|file| file.blocks() * 512).sum::<u64>();
        locked(&self.usage).used_bytes = used_bytes;
    }

    fn measure_disk(&self) {
        let Ok(disk) = rustix::fs::statvfs(&self.directory) else { return };
        let (free_bytes, disk_bytes) = (disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize);
        let free_bytes_min = self.free_bytes_min.load(Ordering::Relaxed);
        let mut usage = locked(&self.usage);
        (usage.free_bytes, usage.disk_bytes, usage.free_bytes_min) = (free_bytes, disk_bytes, free_bytes_min);

        let is_full = free_bytes < free_bytes_min;
        match (self.is_full.swap(is_full, Ordering::Relaxed), is_full) {
            (false, true) => tracing::error!(
                free_bytes,
                free_bytes_min,
                "the disk is nearly full; this node takes only reads and deletes until there is room"
            ),
            (true, false) => tracing::info!(free_bytes, "the disk has room again; this node takes writes"),
            _ => {}
        }
    }
}

/// Returns false if the store is closing, or the flush takes too long.
fn wait_for_flush(keyspace: &Keyspace, woken: &Receiver<()>) -> bool {
    for _ in 0..FLUSH_POLLS_MAX {
        if keyspace.tree.sealed_memtable_count() == 0 {
            return true;
        }
        if woken.recv_timeout(FLUSH_POLL) == Err(RecvTimeoutError::Disconnected) {
            break;
        }
    }
    false
}

/// The state of the thread.
struct Rounds {
    shared: Arc<Shared>,
    woken: Receiver<()>,
    /// The engine's sequence number, and the removals of each keyspace, in the last round.
    seqno: u64,
    removals: BTreeMap<String, u64>,
    number: u64,
    /// The round in which each keyspace was last rewritten, if that was a short time ago.
    rewritten_in: BTreeMap<String, u64>,
    /// The first round that may flush all keyspaces.
    flushes_from: u64,
}

impl Rounds {
    fn run(mut self) {
        while self.woken.recv_timeout(ROUND_EVERY) != Err(RecvTimeoutError::Disconnected) {
            // Writers get the same errors and report them. On some kinds of damage the engine panics.
            match catch_unwind(AssertUnwindSafe(|| self.round())) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(?error, "cannot free the space of deleted data"),
                Err(_) => tracing::error!("the engine panicked while freeing the space of deleted data"),
            }
        }
    }

    fn is_closing(&self) -> bool {
        self.woken.try_recv().is_err_and(|error| error.is_disconnected())
    }

    fn round(&mut self) -> fjall::Result<()> {
        self.number += 1;
        let database = self.shared.database.clone();
        let (asked, done) = locked(&self.shared.usage).compactions;
        let is_quiet = database.seqno() <= self.seqno + QUIET_COMMITS_MAX;

        // On a full disk, the small ones make room for the large ones.
        let mut due = if asked > done { self.shared.keyspaces() } else { self.due() };
        due.sort_by_cached_key(Keyspace::disk_space);
        let mut needed_bytes = 0;
        for (at, keyspace) in due.iter().enumerate() {
            locked(&self.shared.usage).keyspaces_left = (due.len() - at) as u64;
            if self.is_closing() {
                return Ok(());
            }
            self.rewritten_in.insert(keyspace.name().to_string(), self.number);

            // The new tables exist beside the old ones for a moment, and a full disk would stop the node. An open
            // scan keeps deleted rows, so they can be as large.
            self.shared.measure_disk();
            let (bytes, free_bytes) = (keyspace.disk_space(), locked(&self.shared.usage).free_bytes);
            if bytes <= free_bytes {
                self.rewrite(keyspace)?;
            } else {
                needed_bytes = needed_bytes.max(bytes);
            }
        }
        if needed_bytes > 0 {
            tracing::warn!(needed_bytes, "the disk has too little room to free the space of deleted data");
        }
        if asked > done {
            locked(&self.shared.usage).needed_bytes = needed_bytes;
        }

        let holds_much =
            || database.journal_count() > 1 || self.shared.unflushed_bytes() >= FLUSHED_BYTES_MIN;
        if is_quiet && self.number >= self.flushes_from && holds_much() {
            self.flushes_from = self.number + ROUNDS_AFTER_FLUSH;
            let all = self.shared.keyspaces();
            for keyspace in all.iter().take_while(|_| !self.is_closing()) {
                self.flush(keyspace)?;
            }
            self.shared.pacer.forget_all();
            self.release()?;
        }

        self.shared.pacer.free_memtables();
        self.shared.measure_store();
        self.seqno = database.seqno();
        let mut usage = locked(&self.shared.usage);
        (usage.compactions.1, usage.keyspaces_left) = (asked, 0);
        Ok(())
    }

    /// The keyspaces with enough removals, and with none since the last round.
    fn due(&mut self) -> Vec<Keyspace> {
        let counted = locked(&self.shared.removals);
        let now = counted.iter().map(|(name, count)| (name.clone(), count.load(Ordering::Relaxed))).collect();
        drop(counted);
        let before = std::mem::replace(&mut self.removals, now);

        self.rewritten_in.retain(|_, round| self.number < *round + ROUNDS_AFTER_REWRITE);

        let mut all = self.shared.keyspaces();
        all.retain(|keyspace| !self.rewritten_in.contains_key::<str>(keyspace.name()));
        all.retain(|keyspace| {
            let name: &str = keyspace.name();
            let tree = &keyspace.tree;
            let counted = self.removals.get(name);
            // The tables also know the removals of earlier runs.
            let removals = tree.tombstone_count().max(counted.copied().unwrap_or(0));
            let bytes = keyspace.disk_space() + tree.active_memtable().size();
            let is_daily = self.number.is_multiple_of(ROUNDS_IN_A_DAY);
            let is_quiet = counted == before.get(name) || is_daily;
            is_quiet && is_due(removals, keyspace.approximate_len() as u64, bytes, is_daily)
        });
        all
    }

    fn flush(&self, keyspace: &Keyspace) -> fjall::Result<()> {
        keyspace.rotate_memtable()?;
        wait_for_flush(keyspace, &self.woken);
        Ok(())
    }

    fn rewrite(&self, keyspace: &Keyspace) -> fjall::Result<()> {
        let name: &str = keyspace.name();
        locked(&self.shared.removals).get(name).inspect(|count| count.store(0, Ordering::Relaxed));
        self.flush(keyspace)?;
        if keyspace.table_count() > 0 {
            self.release()?;
            let oldest_needed = self.shared.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
            keyspace.tree.major_compact(TABLE_BYTES, oldest_needed)?;
            self.release()?;
        }
        Ok(())
    }

    /// The engine drops old memtables and tables only when a flush begins, and only those of two commits ago. So this
    /// commits two removals of a key that does not exist, and flushes them.
    fn release(&self) -> fjall::Result<()> {
        let name = KeyspaceId::Node.to_string();
        let Some(node) = self.shared.keyspaces().into_iter().find(|keyspace| **keyspace.name() == *name)
        else {
            return Ok(());
        };
        (0..2).try_for_each(|_| node.remove("nothing"))?;
        self.flush(&node)
    }
}

#[cfg(test)]
mod tests {
    use super::super::disk::{DiskOptions, DiskStore};
    use super::super::pace::{Flushes, Memtable};
    use super::*;
    use bytes::Bytes;
    use ringwork_core::ids::{Generation, Partition};
    use ringwork_core::module::store::{Store, Write};

    #[test]
    fn few_removals_wait_for_a_day() {
        assert!(is_due(100, 1000, 1 << 20, false) && !is_due(99, 1000, 1 << 20, false));
        assert!(is_due(1, 1000, 1 << 20, true) && !is_due(0, 1000, 1 << 20, true));
        assert!(!is_due(100, 100, 1000, true), "too small");
    }

    struct NoFlushes;

    impl Flushes for NoFlushes {
        fn flush(&self, _: usize) -> Option<Memtable> {
            None
        }

        fn is_busy(&self, _: usize) -> bool {
            false
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_full_disk_reports_the_room_it_needs() {
        let directory = tempfile::tempdir().unwrap();
        let database = Database::builder(directory.path()).open().unwrap();
        let keyspace = database.keyspace("rows", Default::default).unwrap();
        keyspace.insert("key", "value").unwrap();
        keyspace.rotate_memtable_and_wait().unwrap();

        // That file system never has free space.
        let pacer = Arc::new(Pacer::start(NoFlushes).unwrap());
        for (disk, needed_bytes) in [(Path::new("/proc"), keyspace.disk_space()), (directory.path(), 0)] {
            let upkeep = Upkeep::start(database.clone(), pacer.clone(), disk).unwrap();
            upkeep.compact();

            let (_sender, never) = bounded::<()>(0);
            let is_done = |_| never.recv_timeout(FLUSH_POLL).is_err() && upkeep.usage().compactions == (1, 1);
            assert!((0..20_000).any(is_done));
            assert_eq!(upkeep.usage().needed_bytes, needed_bytes);
        }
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
