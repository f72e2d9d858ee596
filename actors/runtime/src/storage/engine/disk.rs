//! The store on disk. fjall keeps the tables, with one database for each node and a keyspace for each data generation
//! of a vnode. Rows reach them through journals and buffers of our own (`writer`), which cost much less than the
//! engine's. This module opens the database, decides its options and converts its errors. `storage` decides when to
//! commit and sync. This module also checks what the engine does not: a database that is missing although this node had
//! one, and (in `verify`) files that have changed.

use super::journal::{self, numbered_files};
use super::rescue::journals;
use super::upkeep::Upkeep;
use super::verify::{self, Comparison};
use super::workers::{Workers, flush_each};
use super::writer::Writer;
use super::{engine_log, locked};
use crate::platform::open_files;
use fjall::compaction::Leveled;
use fjall::{AbstractTree, Database, KeyspaceCreateOptions};
use ringwork_core::module::store::{
    AfterCommit, HeldBack, KeyspaceId, OpenTree, Space, Store, StoreError, TreeSlot, Write,
};
use std::fs::{self, File};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// The size at which tables are split. In the engine, the first level below flushed tables holds as many of these as
/// flushed tables are merged at once, and each further level ten times as many. Its default, 64 MiB and four, is made
/// for flushes of 64 MiB. Ours have a tenth of that or less. With the default, every few of them were merged with all
/// data of the vnode, up to 256 MiB, so writes became more expensive as the data grew: 2.0 bytes were written for each
/// byte of data after 2 million rows, and 13 after 20 million. With this size these figures are 2.0 and 4.7. Smaller
/// tables did not reduce them, and larger ones mean fewer files.
pub(super) const TABLE_BYTES: u64 = 2 * 1024 * 1024;
/// Flushed tables of a keyspace are merged when there are this many. The number differs between keyspaces, within these
/// limits: all vnodes get similar writes, and with equal numbers all would merge at the same time. The upper limit is
/// low because a read looks into each of these tables.
const FLUSHED_TABLES_MIN: u8 = 6;
const FLUSHED_TABLES_MAX: u8 = 10;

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
    _workers: Workers,
    writer: Arc<Writer>,
    database: Database,
    /// Held while a keyspace is created or dropped.
    changing: Mutex<()>,
    comparison: Comparison,
    missing: Vec<(KeyspaceId, StoreError)>,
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
        let database = without_engine_journals(options, open_engine(options)?)?;

        // The engine ignores the sequence numbers of its own names of keyspaces, and may assign them again. The name of
        // a removed keyspace would then count as newer than its removal.
        let sequences = database.supervisor.seqno.clone();
        sequences.fetch_max(checked.latest_of_names + 1);
        let writer = Arc::new(Writer::recover(&directory, keyspaces_of(&database), sequences)?);
        database.supervisor.snapshot_tracker.set(database.seqno());

        let comparison = checked.start()?;
        let no_thread = |error| StoreError::Broken(format!("a thread of the store cannot start: {error}"));
        let _workers = Workers::start(&writer).map_err(no_thread)?;
        let upkeep = Upkeep::start(writer.clone(), &directory).map_err(no_thread)?;
        Ok(Self { upkeep, _workers, writer, database, changing: Mutex::default(), comparison, missing })
    }

    #[cfg(test)]
    pub(super) fn writer(&self) -> &Arc<Writer> {
        &self.writer
    }

    /// The number of tables of a keyspace on disk.
    #[cfg(test)]
    pub(super) fn tables(&self, keyspace: &KeyspaceId) -> usize {
        self.writer.keyspace(&keyspace.to_string()).map_or(0, |keyspace| keyspace.engine.table_count())
    }

    /// Writes the buffer of a keyspace to a table.
    #[cfg(test)]
    pub(super) fn flush(&self, keyspace: &KeyspaceId) {
        self.writer.flush(&self.writer.keyspace(&keyspace.to_string()).unwrap()).unwrap();
    }
}

fn open_engine(DiskOptions { directory, cache_bytes }: &DiskOptions) -> Result<Database, StoreError> {
    // The engine's thread only does the merges that it finds due now. On some kinds of damage the engine panics.
    let opened = catch_unwind(AssertUnwindSafe(|| {
        Database::builder(directory)
            .cache_size(*cache_bytes)
            .worker_threads(1)
            .max_cached_files(Some(open_files::for_tables(open_files::allowed())))
            .open()
    }));
    match opened {
        Ok(Ok(database)) => Ok(database),
        Ok(Err(fjall::Error::Locked)) => {
            Err(StoreError::Locked(format!("{} is in use by another process", directory.display())))
        }
        Ok(Err(error)) => Err(open_error(directory, &error)),
        Err(_) => {
            let suspect = verify::find_cut_table(directory).unwrap_or_else(|| directory.clone());
            let what =
                format!("{} is damaged: the engine found it in a state it cannot read", suspect.display());
            Err(StoreError::Damaged(format!("{what}. {}", way_out(directory))))
        }
    }
}

fn keyspaces_of(database: &Database) -> Vec<fjall::Keyspace> {
    database.supervisor.keyspaces.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
}

/// Moves what an earlier release has left in the engine's journals into tables, and empties these journals. The engine
/// would otherwise read them at every start, and their rows could replace later ones.
fn without_engine_journals(options: &DiskOptions, database: Database) -> Result<Database, StoreError> {
    let directory = &options.directory;
    let failed =
        |error: fjall::Error| store_error(directory, "converting the journals of an earlier release", &error);
    let list = || numbered_files(directory, journal::EXTENSION).map_err(|error| failed(error.into()));

    let keyspaces = keyspaces_of(&database);
    let is_empty = |(_, path): &(u64, PathBuf)| path.metadata().is_ok_and(|file| file.len() == 0);
    let has_rows = keyspaces.iter().any(|keyspace| keyspace.tree.get_highest_memtable_seqno().is_some());
    if !has_rows && list()?.iter().all(is_empty) {
        return Ok(database);
    }

    flush_each(&keyspaces, |keyspace| keyspace.tree.flush_active_memtable(0))
        .map_err(|error| failed(error.into()))?;
    drop((keyspaces, database));

    // The oldest first, because a start may repeat the latest commits, but not earlier ones without them.
    let journals = list()?;
    for (index, (_, path)) in journals.iter().enumerate() {
        File::create(path).and_then(|emptied| emptied.sync_all()).map_err(|error| failed(error.into()))?;
        if index + 1 < journals.len() {
            fs::remove_file(path).map_err(|error| failed(error.into()))?;
        }
    }
    open_engine(options)
}

pub(super) fn store_error(directory: &Path, doing: &str, error: &fjall::Error) -> StoreError {
    let text = format!("{doing} in {}: {}", directory.display(), reason(error));
    match error {
        fjall::Error::Io(_) | fjall::Error::Poisoned => StoreError::Broken(text),
        fjall::Error::Storage(fjall_io) if is_io(fjall_io) => StoreError::Broken(text),
        _ => StoreError::Damaged(format!("{text}. {}", way_out(directory))),
    }
}

fn is_io(error: &(dyn std::error::Error + 'static)) -> bool {
    error.source().is_some_and(|source| source.is::<std::io::Error>())
}

/// The engine's own text, without the name of its error type.
pub(super) fn reason(error: &fjall::Error) -> String {
    match error {
        fjall::Error::Io(error) | fjall::Error::Storage(lsm_tree::Error::Io(error)) => error.to_string(),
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
            let last = numbered_files(directory, journal::EXTENSION).unwrap_or_default().pop();
            last.map_or_else(|| directory.to_owned(), |(_, path)| path)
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

/// A number between the limits, which depends on the name only.
pub(super) fn flushed_tables(name: &str) -> u8 {
    let choices = u32::from(FLUSHED_TABLES_MAX - FLUSHED_TABLES_MIN) + 1;
    let hash = crc32fast::hash(name.as_bytes()) >> 16;
    FLUSHED_TABLES_MIN + (hash % choices) as u8
}

/// Options for a new keyspace. The engine stores them with the keyspace, so they do not change for existing ones.
fn keyspace_options(name: &str) -> KeyspaceCreateOptions {
    let levels =
        Leveled::default().with_l0_threshold(flushed_tables(name)).with_table_target_size(TABLE_BYTES);
    KeyspaceCreateOptions::default().compaction_strategy(Arc::new(levels))
}

impl Store for DiskStore {
    fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError> {
        let name = keyspace.to_string();
        let create = || {
            let created = self.database.keyspace(&name, || keyspace_options(&name));
            created.map_err(|error| store_error(&self.writer.directory, &format!("opening {name}"), &error))
        };

        let tree = match self.writer.keyspace(&name) {
            Some(tree) => tree,
            None => {
                let _alone = locked(&self.changing);
                self.writer.keyspace(&name).map_or_else(|| self.writer.add_keyspace(create), Ok)?
            }
        };
        Ok(OpenTree { slot: TreeSlot(tree.slot as u32), tree })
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
        self.writer.commit(writes)?.iter().for_each(|keyspace| keyspace.sort());
        Ok(())
    }

    fn commit_briefly(&self, writes: &mut Vec<Write>) -> Result<Option<AfterCommit>, StoreError> {
        let unsorted = self.writer.commit(writes)?;
        if unsorted.is_empty() {
            return Ok(None);
        }
        Ok(Some(Box::new(move || unsorted.iter().for_each(|keyspace| keyspace.sort()))))
    }

    fn held_back(&self) -> HeldBack {
        if self.writer.may_block() { HeldBack::Everything } else { HeldBack::Nothing }
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.writer.sync()
    }

    fn drop_keyspace(&self, keyspace: &KeyspaceId) -> Result<(), StoreError> {
        let (_alone, name) = (locked(&self.changing), keyspace.to_string());
        let Some(keyspace) = self.writer.keyspace(&name) else { return Ok(()) };

        let dropped = self.database.delete_keyspace(keyspace.engine.clone());
        dropped.map_err(|error| store_error(&self.writer.directory, &format!("dropping {name}"), &error))?;
        self.writer.forget_keyspace(&keyspace);
        Ok(())
    }

    fn prepare_to_close(&self) {
        self.upkeep.flush_before_closing();
    }

    fn space(&self) -> Option<&dyn Space> {
        Some(&self.upkeep)
    }

    fn check_progress(&self, _: u64) -> Result<(), StoreError> {
        self.upkeep.measure_disk();
        self.comparison.fault().map_or_else(|| self.writer.check(), Err)
    }
}
