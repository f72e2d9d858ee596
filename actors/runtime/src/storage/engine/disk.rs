//! The store on disk: fjall, with one database and one set of journals for each node, and a keyspace for each data
//! generation of a vnode. This module decides the engine's options and converts its errors. `storage` decides when to
//! commit and sync, and `pace` what is flushed next. This module also checks what the engine does not: a database that
//! is missing although this node had one, flushes that make no progress, and (in `verify`) files that have changed.

use super::engine_log;
use super::pace::{Flushes, Memtable, Pacer, row_bytes};
use super::rescue::journals;
use super::upkeep::Upkeep;
use super::verify::{self, Comparison};
use crate::platform::open_files;
use bytes::Bytes;
use fjall::compaction::Leveled;
use fjall::{AbstractTree, Database, KeyspaceCreateOptions, PersistMode, Readable};
use ringwork_core::module::store::{
    Direction, Flow, KeyRange, KeyspaceId, OpenTree, Store, StoreError, Tree, TreeSlot,
};
use ringwork_core::module::store::{HeldBack, Space, Visit, Write};
use std::fs::{self, File};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

/// Number of threads for flushes and compactions. With one thread, version 3.1.13 was seen to deadlock on its own flush
/// queue. The first worker never compacts: while the others do, it takes compaction requests out of the queue and puts
/// them back in a busy loop (a quarter of the node's CPU time under load with two threads). With four threads, the
/// queue is emptied soonest.
const WORKER_THREADS: usize = 4;
/// Maximum size of the journals. Beyond it, the engine flushes all keyspaces that the oldest journal is needed for, at
/// the same time, and no other work gets a processor for some tenths of a second. `pace` has memtables flushed one by
/// one long before. A start reads the journals and replays what was not flushed, about 170 000 writes per second, so
/// this also limits the time of a start.
const JOURNAL_BYTES_MAX: u64 = 512 * 1024 * 1024;
/// A keyspace's memtable is flushed at a size between these limits. The sizes differ between keyspaces. With equal
/// sizes, all memtables are full and flushed at the same moment (measured: stalls of 400 ms, and three times the
/// memory).
const MEMTABLE_BYTES_MIN: u64 = 1024 * 1024;
const MEMTABLE_BYTES_MAX: u64 = 7 * 1024 * 1024;
/// The size at which tables are split. In the engine, the first level below flushed tables holds as many of these as
/// flushed tables are merged at once, and each further level ten times as many. Its default, 64 MiB and four, is made
/// for memtables of 64 MiB. Ours have a tenth of that or less. With the default, every few of them were merged with all
/// data of the vnode, up to 256 MiB, so writes became more expensive as the data grew: 2.0 bytes were written for each
/// byte of data after 2 million rows, and 13 after 20 million. With this size these figures are 2.0 and 4.7. Smaller
/// tables did not reduce them, and larger ones mean fewer files.
pub(super) const TABLE_BYTES: u64 = 2 * 1024 * 1024;
/// Flushed tables of a keyspace are merged when there are this many. The number differs between keyspaces, within these
/// limits: all vnodes get similar writes, and with equal numbers all would merge at the same time. The upper limit is
/// low because a read looks into each of these tables. The engine slows writes down at twenty.
const FLUSHED_TABLES_MIN: u8 = 6;
const FLUSHED_TABLES_MAX: u8 = 10;
/// If flushes wait and none ends for this long, the engine is stuck, and its memory would grow without limit.
const FLUSH_STANDSTILL_MS: u64 = 60_000;

/// Options for opening a disk store.
#[derive(Clone, Debug)]
pub struct DiskOptions {
    /// Its directory. Created if missing.
    pub directory: PathBuf,
    /// Size of the block cache in bytes.
    pub cache_bytes: u64,
}

/// The persistent store of a node: one fjall database, and the threads that maintain it.
pub struct DiskStore {
    /// These two must be the first fields, so that they are dropped first: their threads use the database.
    upkeep: Upkeep,
    pacer: Arc<Pacer>,
    directory: PathBuf,
    database: Database,
    slots: Slots,
    progress: Mutex<Progress>,
    comparison: Comparison,
    missing: Vec<(KeyspaceId, StoreError)>,
}

type Slots = Arc<RwLock<Vec<Option<Slot>>>>;

struct Slot {
    id: KeyspaceId,
    keyspace: fjall::Keyspace,
    memtable_bytes_max: u64,
    removals: Arc<AtomicU64>,
}

/// The engine as seen by the pacer.
struct Engine {
    database: Database,
    slots: Slots,
}

impl Flushes for Engine {
    fn flush(&self, slot: usize) -> Option<Memtable> {
        let keyspace = {
            let slots = self.slots.read().unwrap_or_else(PoisonError::into_inner);
            slots.get(slot).and_then(Option::as_ref).map(|slot| slot.keyspace.clone())
        };
        let keyspace = keyspace?;

        // A later write gets the same error and reports it to its submitter. On some kinds of damage the engine panics.
        // This thread must continue in that case, because otherwise all memtables would be flushed at once again.
        let rotate = || {
            let memtable = keyspace.tree.active_memtable();
            keyspace.rotate_memtable().map(|_| memtable)
        };
        match catch_unwind(AssertUnwindSafe(rotate)) {
            Ok(Ok(memtable)) => return Some(memtable),
            Ok(Err(error)) => tracing::warn!(error = reason(&error), "cannot flush a memtable"),
            Err(_) => tracing::error!("the engine panicked while flushing a memtable"),
        }
        None
    }

    fn is_busy(&self, slot: usize) -> bool {
        let slots = self.slots.read().unwrap_or_else(PoisonError::into_inner);
        let keyspace = slots.get(slot).and_then(Option::as_ref).map(|slot| &slot.keyspace);
        self.database.outstanding_flushes() > 0
            || keyspace.is_some_and(|keyspace| keyspace.tree.sealed_memtable_count() > 0)
    }
}

/// Numbers of waiting flushes, tables, and completed compactions. All are 0 while no flush waits.
type EngineCounts = (usize, usize, usize);

#[derive(Default)]
struct Progress {
    seen: EngineCounts,
    since_ms: u64,
}

impl DiskStore {
    /// Opens the database, or creates it. With `expected` it must exist, because this node had one.
    pub fn open(options: &DiskOptions, expected: bool) -> Result<Self, StoreError> {
        let directory = options.directory.clone();
        if expected && !directory.join("version").exists() {
            return Err(StoreError::Damaged(format!(
                "{} is missing or has lost its file 'version', although this node has kept data there. {}",
                directory.display(),
                way_out(&directory)
            )));
        }

        if !expected {
            clear_unfinished(&directory);
        }
        // The engine fails if its lock file is missing, as in a copy that was made without empty files. The file has no
        // content.
        if directory.join("version").exists() {
            let lock = directory.join("lock");
            let made = File::options().create(true).append(true).open(&lock);
            made.map_err(|error| StoreError::Broken(format!("{}: {error}", lock.display())))?;
        }

        let mut checked = verify::check(&directory, expected)?;
        let missing = std::mem::take(&mut checked.missing);
        let latest_of_names = checked.latest_of_names;

        // On some kinds of damage the engine panics.
        let opened = catch_unwind(AssertUnwindSafe(|| {
            Database::builder(&directory)
                .cache_size(options.cache_bytes)
                .worker_threads(WORKER_THREADS)
                .max_journaling_size(JOURNAL_BYTES_MAX)
                .max_cached_files(Some(open_files::for_tables(open_files::allowed())))
                .open()
        }));
        let database = match opened {
            Ok(Ok(database)) => database,
            Ok(Err(fjall::Error::Locked)) => {
                return Err(StoreError::Locked(format!(
                    "{} is in use by another process",
                    directory.display()
                )));
            }
            Ok(Err(error)) => return Err(open_error(&directory, &error)),
            Err(_) => {
                let suspect = verify::find_cut_table(&directory).unwrap_or_else(|| directory.clone());
                let what = format!(
                    "{} is damaged: the engine found it in a state it cannot read",
                    suspect.display()
                );
                return Err(StoreError::Damaged(format!("{what}. {}", way_out(&directory))));
            }
        };

        let comparison = checked.start()?;
        let slots = Slots::default();
        let no_thread = |error| StoreError::Broken(format!("a thread of the store cannot start: {error}"));
        let engine = Engine { database: database.clone(), slots: slots.clone() };
        let pacer = Arc::new(Pacer::start(engine).map_err(no_thread)?);
        let upkeep = Upkeep::start(database.clone(), pacer.clone(), &directory).map_err(no_thread)?;

        let progress = Mutex::default();
        let store = Self { upkeep, pacer, directory, database, slots, progress, comparison, missing };
        store.count_beyond(latest_of_names)?;
        Ok(store)
    }

    /// Commits removals of a key that does not exist, until sequence numbers are larger than those of the names of
    /// keyspaces. The engine ignores the latter when it opens a database, and may assign the same numbers again. The
    /// name of a removed keyspace would then count as newer than its removal.
    fn count_beyond(&self, latest_of_names: u64) -> Result<(), StoreError> {
        let Some(some) = self.keyspaces()?.into_iter().next() else { return Ok(()) };
        while self.database.seqno() <= latest_of_names {
            let tree = self.open(&some)?.slot;
            self.commit(&mut vec![Write { tree, key: Bytes::from_static(b"nothing"), value: None }])?;
        }
        Ok(())
    }

    /// The number of tables of a keyspace on disk.
    #[cfg(test)]
    pub(super) fn tables(&self, keyspace: &KeyspaceId) -> usize {
        let slots = self.slots.read().unwrap();
        slots.iter().flatten().find(|slot| slot.id == *keyspace).map_or(0, |slot| slot.keyspace.table_count())
    }

    /// Flushes the memtable of a keyspace, and waits for the end of that.
    #[cfg(test)]
    pub(super) fn flush(&self, keyspace: &KeyspaceId) {
        let slots = self.slots.read().unwrap();
        let slot = slots.iter().flatten().find(|slot| slot.id == *keyspace).unwrap();
        slot.keyspace.rotate_memtable_and_wait().unwrap();

        // That does not wait if the pacer has just begun the flush.
        while slot.keyspace.tree.sealed_memtable_count() > 0 {
            std::thread::yield_now();
        }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn error(&self, doing: &str, error: &fjall::Error) -> StoreError {
        let text = format!("{doing} in {}: {}", self.directory.display(), reason(error));
        match error {
            fjall::Error::Io(_) | fjall::Error::Poisoned => StoreError::Broken(text),
            fjall::Error::Storage(fjall_io) if is_io(fjall_io) => StoreError::Broken(text),
            _ => StoreError::Damaged(format!("{text}. {}", way_out(&self.directory))),
        }
    }
}

fn is_io(error: &(dyn std::error::Error + 'static)) -> bool {
    error.source().is_some_and(|source| source.is::<std::io::Error>())
}

/// The engine's own text, without the name of its error type.
fn reason(error: &fjall::Error) -> String {
    match error {
        fjall::Error::Io(error) => error.to_string(),
        fjall::Error::Poisoned => {
            let after = "an earlier write or flush failed, so the engine takes no more";
            engine_log::first_failure().map_or_else(|| after.to_owned(), |first| format!("{first} ({after})"))
        }
        other => format!("{other:?}"),
    }
}

/// Removes the files of a first creation of the database that was interrupted, because the engine does not overwrite
/// them. The engine writes the file 'version' last, and creates no keyspaces before it.
fn clear_unfinished(directory: &Path) {
    let version = directory.join("version");
    let is_whole = fs::metadata(&version).is_ok_and(|metadata| metadata.len() > 0);
    let keyspaces = fs::read_dir(directory.join("keyspaces"));
    if is_whole || keyspaces.is_ok_and(|mut entries| entries.next().is_some()) {
        return;
    }
    for path in journals(directory).into_iter().chain([version]) {
        match fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                tracing::warn!(path = %path.display(), %error, "cannot remove a file of an interrupted start");
            }
            _ => {}
        }
    }
}

fn open_error(directory: &Path, error: &fjall::Error) -> StoreError {
    let suspect = match error {
        fjall::Error::JournalRecovery(_) | fjall::Error::InvalidTag(_) | fjall::Error::InvalidTrailer => {
            journals(directory).pop().unwrap_or_else(|| directory.to_owned())
        }
        fjall::Error::InvalidVersion(_) => directory.join("version"),
        fjall::Error::Storage(_) => {
            verify::find_cut_table(directory).unwrap_or_else(|| directory.join("keyspaces"))
        }
        _ => directory.to_owned(),
    };
    let text = format!("{} is damaged or cannot be read ({})", suspect.display(), reason(error));
    match error {
        fjall::Error::Io(inner) if inner.kind() != std::io::ErrorKind::UnexpectedEof => {
            StoreError::Broken(text)
        }
        _ => StoreError::Damaged(format!("{text}. {}", way_out(directory))),
    }
}

/// What an operator can do about a damaged store in `directory`.
pub(crate) fn way_out(directory: &Path) -> String {
    let data = directory.parent().unwrap_or(directory).display().to_string();
    let store = directory.display().to_string();
    format!(
        "Way out: restore {data} from a backup; or, when other nodes hold replicas of this node's data, move {store} \
         away and start the node with --rebuild, which fetches its data from them"
    )
}

/// A size between the limits, which depends on the name only and is the same at every start.
pub(super) fn memtable_bytes(name: &str) -> u64 {
    let hash = crc32fast::hash(name.as_bytes());
    MEMTABLE_BYTES_MIN + u64::from(hash) % (MEMTABLE_BYTES_MAX - MEMTABLE_BYTES_MIN)
}

/// The same for the number of flushed tables.
pub(super) fn flushed_tables(name: &str) -> u8 {
    let choices = u32::from(FLUSHED_TABLES_MAX - FLUSHED_TABLES_MIN) + 1;
    let hash = crc32fast::hash(name.as_bytes()) >> 16;
    FLUSHED_TABLES_MIN + (hash % choices) as u8
}

/// Options for a new keyspace. The engine stores them with the keyspace, so they do not change for existing ones.
fn keyspace_options(name: &str) -> KeyspaceCreateOptions {
    let levels =
        Leveled::default().with_l0_threshold(flushed_tables(name)).with_table_target_size(TABLE_BYTES);
    KeyspaceCreateOptions::default()
        .max_memtable_size(memtable_bytes(name))
        .compaction_strategy(Arc::new(levels))
}

impl Store for DiskStore {
    fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError> {
        let name = keyspace.to_string();
        let memtable_bytes_max = memtable_bytes(&name);
        let options = || keyspace_options(&name);
        let handle = self.database.keyspace(&name, options);
        let handle = handle.map_err(|e| self.error(&format!("opening {name}"), &e))?;
        let mut slots = self.slots.write().unwrap_or_else(PoisonError::into_inner);
        let found = slots.iter().position(|slot| slot.as_ref().is_some_and(|slot| slot.id == *keyspace));
        let position = found.unwrap_or_else(|| {
            let id = keyspace.clone();
            let removals = self.upkeep.removals_in(&name);
            slots.push(Some(Slot { id, keyspace: handle.clone(), memtable_bytes_max, removals }));
            slots.len() - 1
        });
        let tree = DiskTree {
            database: self.database.clone(),
            keyspace: handle,
            directory: self.directory.clone(),
            frozen: None,
        };
        Ok(OpenTree { slot: TreeSlot(position as u32), tree: Arc::new(tree) })
    }

    fn keyspaces(&self) -> Result<Vec<KeyspaceId>, StoreError> {
        let names = self.database.list_keyspace_names();
        let mut ids: Vec<_> = names.iter().filter_map(|name| KeyspaceId::parse(name)).collect();
        ids.sort();
        Ok(ids)
    }

    fn missing(&self) -> Vec<(KeyspaceId, StoreError)> {
        self.missing.clone()
    }

    fn commit(&self, writes: &mut Vec<Write>) -> Result<(), StoreError> {
        // `Buffer` passes the batch to the operating system. Without a mode, it may stay in the process.
        let mut batch = self.database.batch().durability(Some(PersistMode::Buffer));
        let mut written = Vec::with_capacity(writes.len());
        {
            let slots = self.slots.read().unwrap_or_else(PoisonError::into_inner);
            for write in writes.drain(..) {
                let number = write.tree.0 as usize;
                let Some(Some(Slot { keyspace, memtable_bytes_max, removals, .. })) = slots.get(number)
                else {
                    continue;
                };
                let bytes = row_bytes(write.key.len(), write.value.as_ref().map_or(0, Bytes::len));
                written.push((number, bytes, *memtable_bytes_max));
                match write.value {
                    Some(value) => batch.insert(keyspace, write.key.as_ref(), value.as_ref()),
                    None => {
                        removals.fetch_add(1, Ordering::Relaxed);
                        batch.remove(keyspace, write.key.as_ref());
                    }
                }
            }
        }
        batch.commit().map_err(|e| self.error("writing", &e))?;
        self.pacer.written(written.into_iter());
        Ok(())
    }

    fn held_back(&self) -> HeldBack {
        self.pacer.held_back()
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.database.persist(PersistMode::SyncData).map_err(|e| self.error("syncing", &e))
    }

    fn sync_beside_commits(&self) -> Result<(), StoreError> {
        // The engine syncs under a lock that commits need, so its file is synced without it. Only the newest journal
        // has unsynced commits: the engine syncs a journal before it creates the next.
        match journals(&self.directory).last().and_then(|path| File::options().write(true).open(path).ok()) {
            Some(journal) => journal.sync_data().map_err(|e| self.error("syncing", &e.into())),
            None => self.sync(),
        }
    }

    fn drop_keyspace(&self, keyspace: &KeyspaceId) -> Result<(), StoreError> {
        let mut slots = self.slots.write().unwrap_or_else(PoisonError::into_inner);
        for (number, slot) in slots.iter_mut().enumerate() {
            if slot.as_ref().is_some_and(|slot| slot.id == *keyspace) {
                *slot = None;
                self.pacer.forget(number);
            }
        }
        drop(slots);
        let name = keyspace.to_string();
        self.upkeep.forget(&name);
        if !self.database.keyspace_exists(&name) {
            return Ok(());
        }
        let handle = self.database.keyspace(&name, KeyspaceCreateOptions::default);
        let handle = handle.map_err(|e| self.error(&format!("opening {name}"), &e))?;
        self.database.delete_keyspace(handle).map_err(|e| self.error(&format!("dropping {name}"), &e))
    }

    fn prepare_to_close(&self) {
        self.upkeep.flush_before_closing();
    }

    fn space(&self) -> Option<&dyn Space> {
        Some(&self.upkeep)
    }

    fn check_progress(&self, now_ms: u64) -> Result<(), StoreError> {
        self.upkeep.measure_disk();
        if let Some(fault) = self.comparison.fault() {
            return Err(fault);
        }

        let waiting = self.database.outstanding_flushes();
        if waiting == 0 {
            *self.progress() = Progress { seen: EngineCounts::default(), since_ms: now_ms };
            return Ok(());
        }

        // The tables are only counted now, because there may be thousands of keyspaces, and this function is called
        // every second.
        let tables = {
            let slots = self.slots.read().unwrap_or_else(PoisonError::into_inner);
            slots.iter().flatten().map(|slot| slot.keyspace.table_count()).sum()
        };
        let now = (waiting, tables, self.database.compactions_completed());

        let mut progress = self.progress();
        if now != progress.seen {
            *progress = Progress { seen: now, since_ms: now_ms };
            return Ok(());
        }

        if now_ms.saturating_sub(progress.since_ms) < FLUSH_STANDSTILL_MS {
            return Ok(());
        }
        Err(StoreError::Broken(format!(
            "the engine in {} has had {waiting} flushes waiting for {} s and ends none",
            self.directory.display(),
            FLUSH_STANDSTILL_MS / 1000
        )))
    }
}

struct DiskTree {
    database: Database,
    keyspace: fjall::Keyspace,
    directory: PathBuf,
    frozen: Option<fjall::Snapshot>,
}

impl DiskTree {
    fn error(&self, error: fjall::Error) -> StoreError {
        let text = format!("reading in {}: {}", self.directory.display(), reason(&error));
        match error {
            fjall::Error::Io(_) => StoreError::Broken(text),
            _ => StoreError::Damaged(text),
        }
    }
}

impl Tree for DiskTree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let found = match &self.frozen {
            Some(snapshot) => snapshot.get(&self.keyspace, key),
            None => self.keyspace.get(key),
        };
        Ok(found.map_err(|e| self.error(e))?.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) -> Result<(), StoreError> {
        if range.is_empty() {
            return Ok(());
        }
        let mut entries = match &self.frozen {
            Some(snapshot) => snapshot.range::<&[u8], _>(&self.keyspace, range.bounds()),
            None => self.keyspace.range::<&[u8], _>(range.bounds()),
        };
        loop {
            let next = match direction {
                Direction::Ascending => entries.next(),
                Direction::Descending => entries.next_back(),
            };
            let Some(entry) = next else { return Ok(()) };
            let (key, value) = entry.into_inner().map_err(|e| self.error(e))?;
            if visit(&key, &value) == Flow::Break(()) {
                return Ok(());
            }
        }
    }

    fn estimate(&self) -> (u64, u64) {
        // The number of keys includes those in memtables; the size on disk does not.
        (self.keyspace.approximate_len() as u64, self.keyspace.disk_space())
    }

    fn snapshot(&self) -> Arc<dyn Tree> {
        Arc::new(Self {
            database: self.database.clone(),
            keyspace: self.keyspace.clone(),
            directory: self.directory.clone(),
            frozen: Some(self.frozen.clone().unwrap_or_else(|| self.database.snapshot())),
        })
    }
}
