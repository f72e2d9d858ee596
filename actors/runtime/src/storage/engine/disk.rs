//! The store on disk: lsm-tree keeps the tables, with a keyspace for each data generation of a vnode (`catalog`). Rows
//! reach them through journals and buffers of our own (`writer`). This module opens these parts and converts their
//! errors. `storage` decides when to commit and sync. This module also checks what the engine does not: a store that is
//! missing although this node had one, and (in `verify`) files that have changed.

use super::catalog::Catalog;
use super::journal::{self, numbered_files};
use super::upkeep::Upkeep;
use super::verify::{self, Comparison};
use super::workers::{Workers, flush_each};
use super::writer::Writer;
use super::{engine_log, locked};
use crate::platform::open_files;
use lsm_tree::AbstractTree;
use ringwork_core::module::store::{
    AfterCommit, HeldBack, KeyspaceId, OpenTree, Space, Store, StoreError, TreeSlot, Write,
};
use std::fs::{self, File};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// The content of the file `version`.
const VERSION: &[u8] = b"ringwork store 2\n";
/// Up to release 0.1.1 the store was a database of fjall, which has the same tables.
const FJALL_VERSION: &[u8] = b"FJL\x03";

/// Options for opening a disk store.
#[derive(Clone, Debug)]
pub struct DiskOptions {
    /// Its directory. Created if missing.
    pub directory: PathBuf,
    /// Size of the block cache in bytes.
    pub cache_bytes: u64,
}

/// The persistent store of a node: its keyspaces, and the threads that maintain it.
pub struct DiskStore {
    /// These two must be the first fields, so that they are dropped first: their threads use the files.
    upkeep: Upkeep,
    _workers: Workers,
    writer: Arc<Writer>,
    catalog: Mutex<Catalog>,
    comparison: Comparison,
    missing: Vec<(KeyspaceId, StoreError)>,
}

impl DiskStore {
    /// Opens the store, or creates it. With `expected` it must exist, because this node had one.
    pub fn open(options: &DiskOptions, expected: bool) -> Result<Self, StoreError> {
        let directory = options.directory.clone();
        if expected && !directory.join("version").exists() {
            return Err(StoreError::Damaged(format!(
                "{} is missing or has lost its file 'version', although this node has kept data there. {}",
                directory.display(),
                way_out(&directory)
            )));
        }

        let mut checked = verify::check(&directory, expected)?;
        let missing = std::mem::take(&mut checked.missing);
        let version = match fs::read(directory.join("version")) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|error| store_error(&directory, "reading the version", &error.into()))?,
        };
        let is_new = version.is_empty() && !expected && !directory.join("keyspaces/1").exists();
        if !is_new && ![VERSION, FJALL_VERSION].contains(&version.as_slice()) {
            return Err(open_error(&directory, &fjall::Error::InvalidVersion(None)));
        }

        // A copy that was made without empty files lacks the lock.
        opening(&directory, || {
            fs::create_dir_all(directory.join("keyspaces"))?;
            Ok(File::options().create(true).append(true).open(directory.join("lock"))?)
        })?;
        if version == FJALL_VERSION {
            opening(&directory, || flush_fjall_journals(&directory))?;
        }
        let lock = verify::lock(&directory)?;
        let (mut catalog, tables) = opening(&directory, || {
            if version != VERSION {
                write_version(&directory)?;
            }
            numbered_files(&directory, journal::EXTENSION)?
                .iter()
                .try_for_each(|(_, path)| fs::remove_file(path))?;
            Ok(Catalog::open(options, lock)?)
        })?;
        let writer = Arc::new(Writer::recover(&directory, tables, &mut catalog)?);

        let comparison = checked.start()?;
        let no_thread = |error| StoreError::Broken(format!("a thread of the store cannot start: {error}"));
        let _workers = Workers::start(&writer).map_err(no_thread)?;
        let upkeep = Upkeep::start(writer.clone(), &directory).map_err(no_thread)?;
        Ok(Self { upkeep, _workers, writer, catalog: Mutex::new(catalog), comparison, missing })
    }

    #[cfg(test)]
    pub(super) fn writer(&self) -> &Arc<Writer> {
        &self.writer
    }

    /// The number of tables of a keyspace on disk.
    #[cfg(test)]
    pub(super) fn tables(&self, keyspace: &KeyspaceId) -> usize {
        self.writer.keyspace(&keyspace.to_string()).map_or(0, |keyspace| keyspace.engine.tree.table_count())
    }

    /// Writes the buffer of a keyspace to a table.
    #[cfg(test)]
    pub(super) fn flush(&self, keyspace: &KeyspaceId) {
        self.writer.flush(&self.writer.keyspace(&keyspace.to_string()).unwrap()).unwrap();
    }
}

/// Runs a step of opening. On some kinds of damage the engine panics.
fn opening<T>(directory: &Path, step: impl FnOnce() -> fjall::Result<T>) -> Result<T, StoreError> {
    match catch_unwind(AssertUnwindSafe(step)) {
        Ok(Err(fjall::Error::Locked)) => {
            Err(StoreError::Locked(format!("{} is in use by another process", directory.display())))
        }
        Ok(done) => done.map_err(|error| open_error(directory, &error)),
        Err(_) => {
            let suspect = verify::find_cut_table(directory).unwrap_or_else(|| directory.to_owned());
            let what =
                format!("{} is damaged: the engine found it in a state it cannot read", suspect.display());
            Err(StoreError::Damaged(format!("{what}. {}", way_out(directory))))
        }
    }
}

/// Moves what an earlier release has left in its journals into tables. This can be repeated after a crash.
fn flush_fjall_journals(directory: &Path) -> fjall::Result<()> {
    let files_max = open_files::for_tables(open_files::allowed());
    let database =
        fjall::Database::builder(directory).worker_threads(1).max_cached_files(Some(files_max)).open()?;

    let all = &database.supervisor.keyspaces;
    let keyspaces: Vec<_> = all.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect();
    Ok(flush_each(&keyspaces, |keyspace| keyspace.tree.flush_active_memtable(0))?)
}

fn write_version(directory: &Path) -> std::io::Result<()> {
    let next = directory.join("version.next");
    fs::write(&next, VERSION)?;
    File::open(&next)?.sync_all()?;

    fs::rename(next, directory.join("version"))?;
    File::open(directory)?.sync_all()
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

fn open_error(directory: &Path, error: &fjall::Error) -> StoreError {
    if let fjall::Error::Io(inner) | fjall::Error::Storage(lsm_tree::Error::Io(inner)) = error
        && inner.kind() == std::io::ErrorKind::StorageFull
    {
        return store_error(directory, "writing", error);
    }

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

impl Store for DiskStore {
    fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError> {
        let name = keyspace.to_string();
        let create = || {
            let mut catalog = locked(&self.catalog);
            if let Some(created_meanwhile) = self.writer.keyspace(&name) {
                return Ok(created_meanwhile);
            }
            let failed = |error: lsm_tree::Error| {
                store_error(&self.writer.directory, &format!("opening {name}"), &error.into())
            };
            catalog.create(&name).map(|tables| self.writer.add_keyspace(tables)).map_err(failed)
        };

        let tree = self.writer.keyspace(&name).map_or_else(create, Ok)?;
        Ok(OpenTree { slot: TreeSlot(tree.slot as u32), tree })
    }

    fn keyspaces(&self) -> Result<Vec<KeyspaceId>, StoreError> {
        let all = self.writer.keyspaces();
        let mut ids: Vec<_> =
            all.iter().filter_map(|keyspace| KeyspaceId::parse(&keyspace.engine.name)).collect();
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
        let (catalog, name) = (locked(&self.catalog), keyspace.to_string());
        let Some(keyspace) = self.writer.keyspace(&name) else { return Ok(()) };

        let dropped = catalog.remove(&keyspace.engine).map_err(fjall::Error::from);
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
        self.comparison.fault().map_or_else(|| self.writer.check_progress(), Err)
    }
}
