//! The store on disk: lsm-tree keeps the tables, with a keyspace for each data generation of a vnode (`catalog`). Rows
//! reach them through journals and buffers of our own (`writer`). This module opens these parts and converts their
//! errors. The root of this crate decides when to commit and sync, and the node what to do about damage.

use super::engine_log;
use super::format::{self, Format};
use super::journal::{self, numbered_files};
use super::recovery::Recovery;
use super::room::Access;
use super::scrub::Scrubber;
use super::upkeep::Upkeep;
use super::verify::{self, Fault};
use super::workers::{Workers, flush_each};
use super::writer::Writer;
use lsm_tree::AbstractTree;
use ringwork_core::internal::integrity::{Integrity, Scrubbing};
use ringwork_core::internal::reason::Reason;
use ringwork_core::module::store::{
    AfterCommit, HeldBack, KeyspaceId, OpenTree, Space, Store, StoreError, TreeSlot, Write,
};
use ringwork_platform::open_files;
use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

/// Number of bytes of tables that a start verifies, about half a second on a plain disk.
pub const VERIFIED_AT_START_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Number of attempts to get the lock. A database that was just closed may still be locked for a moment.
const LOCK_ATTEMPTS: usize = 3;
const LOCK_PAUSE: Duration = Duration::from_millis(100);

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
    /// These three must be the first fields, so that they are dropped first: their threads use the files.
    scrubber: Scrubber,
    upkeep: Upkeep,
    _workers: Workers,
    writer: Arc<Writer>,
    lost_commits: Option<String>,
    missing: Vec<(KeyspaceId, StoreError)>,
}

/// The damage that a start has found.
pub struct Findings {
    /// Names the journal and the commits, if some are missing and no crash explains it.
    pub lost_commits: Option<String>,
    /// The damaged keyspaces, each with the cause.
    pub damaged: BTreeMap<KeyspaceId, String>,
}

impl Findings {
    /// Names the loss and the first damaged file; `None` if nothing is damaged.
    pub fn text(&self) -> Option<String> {
        let first = self.damaged.iter().next().map(|(keyspace, cause)| match self.damaged.len() - 1 {
            0 => format!("{cause} (keyspace {keyspace})"),
            others => format!("{cause} (keyspace {keyspace}, and {others} more)"),
        });
        self.lost_commits.clone().or(first)
    }
}

impl DiskStore {
    /// Opens the store, or creates it. With `expected` it must exist, because this node had one. Damage is an error.
    pub fn open(options: &DiskOptions, expected: bool) -> Result<Self, StoreError> {
        Self::open_damaged(options, expected, VERIFIED_AT_START_BYTES_MAX, |findings| {
            let refusal = |what| StoreError::Damaged(format!("{what}. {}", way_out(&options.directory)));
            findings.text().map(refusal).map_or(Ok(()), Err)
        })
    }

    /// The same, but `accept` decides about damage. Once it has agreed, no later start finds the lost commits.
    pub fn open_damaged<E: From<StoreError>>(
        options: &DiskOptions,
        expected: bool,
        verified_bytes_max: u64,
        accept: impl FnOnce(&Findings) -> Result<(), E>,
    ) -> Result<Self, E> {
        let directory = &options.directory;
        let (format, lock) = prepare(directory, expected)?;
        // Each further reading leaves out at least one more tree.
        let mut misleading = BTreeMap::new();
        let (recovery, survey, is_verified) = loop {
            let lock = lock.try_clone().map_err(|error| store_error(directory, "opening", &error.into()))?;
            let (mut recovery, survey) = Recovery::read(options, lock, format, expected, &misleading)?;
            let is_verified = recovery.verify_tables(verified_bytes_max)?;

            let found = recovery.misleading();
            if found.is_empty() {
                break (recovery, survey, is_verified);
            }
            misleading.extend(found);
        };

        let findings = Findings { lost_commits: survey.loss.clone(), damaged: recovery.damaged() };
        accept(&findings)?;
        let missing = recovery.missing();
        let writer = Arc::new(recovery.finish(survey)?);

        let no_thread = |error| StoreError::Broken(format!("a thread of the store cannot start: {error}"));
        let _workers = Workers::start(&writer).map_err(no_thread)?;
        let upkeep = Upkeep::start(writer.clone(), directory).map_err(no_thread)?;
        let scrubber = Scrubber::start(writer.clone(), is_verified).map_err(no_thread)?;
        Ok(Self { scrubber, upkeep, _workers, writer, lost_commits: findings.lost_commits, missing })
    }

    /// A lost journal must not take the node back to before deletions that the other replicas forget after this time.
    pub fn flush_deletions_within(&self, remembered_for: Duration) {
        self.upkeep.flush_every(remembered_for / 4);
    }

    /// Keeps a ballast in a directory that is on the store's disk.
    #[doc(hidden)]
    pub fn keep_ballast_in(&self, directory: &Path) {
        self.writer.room.keep_ballast_in(directory);
    }

    #[cfg(test)]
    pub(super) fn writer(&self) -> &Arc<Writer> {
        &self.writer
    }

    /// The number of tables of a keyspace on disk.
    #[cfg(test)]
    pub(super) fn tables(&self, keyspace: &KeyspaceId) -> usize {
        self.writer
            .keyspace(&keyspace.to_string())
            .map_or(0, |keyspace| keyspace.figure(AbstractTree::table_count))
    }

    /// Writes the buffer of a keyspace to a table.
    #[cfg(test)]
    pub(super) fn flush(&self, keyspace: &KeyspaceId) {
        self.writer.flush(&self.writer.keyspace(&keyspace.to_string()).unwrap()).unwrap();
    }
}

/// Whether a directory has any part of a store. A volume that is mounted there may have other files, such as
/// `lost+found`.
pub fn has_store(directory: &Path) -> bool {
    ["version", "keyspaces"].iter().any(|name| directory.join(name).exists())
        || !super::rescue::journals(directory).is_empty()
}

/// Takes the lock of the store, and converts a database of fjall.
fn prepare(directory: &Path, expected: bool) -> Result<(Format, File), StoreError> {
    let failed = |error: std::io::Error| store_error(directory, "opening", &error.into());
    let damaged = |what: String| StoreError::Damaged(format!("{what}. {}", way_out(directory)));
    let has_files = |extension| numbered_files(directory, extension).is_ok_and(|files| !files.is_empty());
    let has_tree = |number: &str| directory.join("keyspaces").join(number).exists();
    let version = directory.join("version");

    // The first start of an earlier release may have ended before it had a keyspace.
    let is_new = !expected && !has_files(super::commit_log::EXTENSION) && !has_tree("1");
    let format = match Format::read(directory).map_err(failed)? {
        Format::Later => {
            let what =
                format!("{} names a later release, which wrote the store: start that one", version.display());
            return Err(StoreError::Broken(what));
        }
        _ if is_new => Format::Missing,
        // A disk that is not mounted is not lost.
        Format::Missing if !has_files(super::commit_log::EXTENSION) => {
            return Err(damaged(format!(
                "{} is missing or has lost its file 'version', although this node has kept data there",
                directory.display()
            )));
        }
        Format::Missing | Format::Damaged if has_files(journal::EXTENSION) => {
            return Err(damaged(format!("{} is damaged", version.display())));
        }
        Format::Missing | Format::Damaged if has_tree("0") => Format::Second,
        Format::Missing if expected => Format::Damaged,
        format => format,
    };

    fs::create_dir_all(directory.join("keyspaces")).map_err(failed)?;
    let mut lock = lock(directory)?;
    if format == Format::Fjall {
        // fjall takes the lock itself, and does not check what it reads.
        check_fjall_files(directory).map_err(|fault| match fault {
            Fault::Damaged(what) => damaged(what),
            Fault::Other(error) => error,
        })?;
        drop(lock);
        let flushed = catch_unwind(AssertUnwindSafe(|| flush_fjall_journals(directory)));
        flushed.unwrap_or(Err(fjall::Error::Unrecoverable)).map_err(|error| open_error(directory, &error))?;

        lock = self::lock(directory)?;
        format::write(directory, format::SECOND).map_err(failed)?;
    }

    let earlier_journals = numbered_files(directory, journal::EXTENSION).map_err(failed)?;
    earlier_journals.iter().try_for_each(|(_, path)| fs::remove_file(path)).map_err(failed)?;
    forget_record(directory);
    Ok((if format == Format::Fjall { Format::Second } else { format }, lock))
}

fn lock(directory: &Path) -> Result<File, StoreError> {
    let failed = |error| StoreError::Broken(format!("{} cannot be locked: {error}", directory.display()));
    let file = File::options().create(true).append(true).open(directory.join("lock")).map_err(failed)?;
    for _ in 0..LOCK_ATTEMPTS {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => _ = crossbeam_channel::never::<()>().recv_timeout(LOCK_PAUSE),
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
    }
    Err(StoreError::Locked(format!("{} is in use by another process", directory.display())))
}

/// Removes the record of all tables that the first release kept beside the store.
fn forget_record(directory: &Path) {
    for suffix in [".audit", ".audit.previous", ".audit.next"] {
        let _ = fs::remove_file(super::rescue::with_suffix(directory, suffix));
    }
}

/// fjall would delete a keyspace without `current`, and all of them without their names.
fn check_fjall_files(directory: &Path) -> Result<(), Fault> {
    let keyspaces = directory.join("keyspaces");
    let names = keyspaces.join("0");
    verify::check_structure(&names)?;
    verify::find_damaged_table(&names).map_or(Ok(()), Err)?;

    let named =
        super::catalog::names_in(&names)?.into_keys().map(|number| keyspaces.join(number.to_string()));
    named.filter(|folder| folder.exists()).try_for_each(|folder| verify::check_structure(&folder))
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
fn reason(error: &fjall::Error) -> String {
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
        fjall::Error::Storage(_) => directory.join("keyspaces"),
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
    let way_out = Reason::WayOut;
    format!(
        "{way_out}: restore {data} from a backup; or, when other nodes hold replicas of this node's data, move {store} \
         away and start the node with --rebuild, which fetches its data from them"
    )
}

impl Store for DiskStore {
    fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError> {
        let name = keyspace.to_string();
        let create = || self.writer.waiting_for_room(|| self.writer.create_keyspace(name.clone()));
        let tree = self.writer.keyspace(&name).map_or_else(create, Ok)?;
        Ok(OpenTree { slot: TreeSlot(tree.slot as u32), tree })
    }

    fn keyspaces(&self) -> Result<Vec<KeyspaceId>, StoreError> {
        let all = self.writer.keyspaces();
        let mut ids: Vec<_> = all.iter().filter_map(|keyspace| KeyspaceId::parse(&keyspace.name)).collect();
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
        self.writer
            .keyspace(&keyspace.to_string())
            .map_or(Ok(()), |keyspace| self.writer.waiting_for_room(|| self.writer.drop_keyspace(&keyspace)))
    }

    fn prepare_to_close(&self) {
        self.upkeep.flush_before_closing();
        self.writer.sync_mark();
    }

    fn space(&self) -> Option<&dyn Space> {
        Some(&self.upkeep)
    }

    fn integrity(&self) -> Option<&dyn Integrity> {
        Some(self)
    }

    fn check_progress(&self, _: u64) -> Result<(), StoreError> {
        self.upkeep.measure_disk();
        self.upkeep.check_directory()?;
        self.writer.check_progress()
    }
}

impl Integrity for DiskStore {
    fn lost_commits(&self) -> Option<String> {
        self.lost_commits.clone()
    }

    fn damaged(&self) -> BTreeMap<KeyspaceId, String> {
        let has_damage = &self.writer.signals.has_damage;
        if !has_damage.load(Ordering::SeqCst) {
            return BTreeMap::new();
        }

        let list = || {
            let all = self.writer.keyspaces().into_iter();
            BTreeMap::from_iter(
                all.filter_map(|it| Some((KeyspaceId::parse(&it.name)?, it.health().cause()?.to_owned()))),
            )
        };
        let damaged = list();
        if damaged.is_empty() {
            // Damage may be noted between the list and this line.
            has_damage.store(false, Ordering::SeqCst);
            has_damage.fetch_or(!list().is_empty(), Ordering::SeqCst);
        }
        damaged
    }

    fn condemn(&self, keyspace: &KeyspaceId, cause: String) -> Result<(), StoreError> {
        let Some(keyspace) = self.writer.keyspace(&keyspace.to_string()) else { return Ok(()) };
        keyspace.health().condemn(cause);
        self.writer.waiting_for_room(|| self.writer.write_names())?;
        self.writer.sync()
    }

    fn salvage(&self, keyspace: &KeyspaceId) -> Result<(), StoreError> {
        let Some(keyspace) = self.writer.keyspace(&keyspace.to_string()) else { return Ok(()) };

        // The new tables exist beside the old ones.
        let needed_bytes = keyspace.figure(AbstractTree::disk_space);
        let Some(_grant) = self.writer.room.grant(needed_bytes, Access::BallastToo) else {
            let name = &keyspace.name;
            return Err(StoreError::Full(format!(
                "saving the rows of {name} needs {needed_bytes} free bytes"
            )));
        };

        // All other flushes would wait behind one of this keyspace that became due during a long salvage.
        if needed_bytes > super::catalog::TABLE_BYTES {
            self.writer.flush(&keyspace)?;
        }
        self.writer.salvage(&keyspace)
    }

    fn scrub_every(&self, interval: Duration, bytes_per_second: u64) {
        self.scrubber.plan(interval, bytes_per_second);
    }

    fn scrubbing(&self) -> Scrubbing {
        self.scrubber.figures()
    }
}
