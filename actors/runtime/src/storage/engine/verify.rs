//! Checks the engine's files before the engine opens them, against checksums that the engine stores itself. The engine
//! reads them late or never, names no file in its errors, and takes a keyspace without a `current` file for a
//! new one. A start only waits until a limited part of the tables is checked; the others are read
//! once while the store is open. This module decides which files are checked, and what a difference means. `layout` has
//! the formats. Journals are not checked here (the last-commit file covers them).

mod layout;

use super::disk::way_out;
use crate::platform::spawner::start_thread;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use layout::{Layout, Unknown, has_end};
use lsm_tree::{AbstractTree, Guard, SeqNo, SequenceNumberCounter};
use ringwork_core::module::store::{KeyspaceId, StoreError};
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use xxhash_rust::xxh3::Xxh3;

/// Number of bytes that a start checks, about half a second on a plain disk. It begins with the smallest tables, so
/// that most of them are included.
const CHECKED_AT_START_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Pause between two tables that are checked while the store is open, to leave time for its own reads.
const COMPARE_PAUSE: Duration = Duration::from_millis(100);
/// How often the layout of a keyspace is read again if it has changed meanwhile.
const LAYOUT_ATTEMPTS: usize = 5;
const CHUNK_BYTES: usize = 64 * 1024;
/// Number of attempts to get the lock. A database that was just closed may still be locked for a moment.
const LOCK_ATTEMPTS: usize = 3;
const LOCK_PAUSE: Duration = Duration::from_millis(100);

/// The engine's own keyspace, which contains the names of the others. Without it the engine would delete all other
/// keyspaces as leftovers.
const NAMES_KEYSPACE: u64 = 0;

#[derive(Clone)]
struct StoreDirectory(PathBuf);

/// A table to check. The order begins with the smallest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Table {
    size_bytes: u64,
    keyspace: u64,
    number: u64,
    checksum: u128,
}

impl StoreDirectory {
    fn damaged(&self, path: &Path, what: &str) -> StoreError {
        StoreError::Damaged(format!("{} {what}. {}", path.display(), way_out(&self.0)))
    }

    fn keyspaces(&self) -> PathBuf {
        self.0.join("keyspaces")
    }

    fn keyspace(&self, number: u64) -> PathBuf {
        self.keyspaces().join(number.to_string())
    }

    fn table(&self, keyspace: u64, number: u64) -> PathBuf {
        self.keyspace(keyspace).join("tables").join(number.to_string())
    }

    /// The numbers of the keyspaces that have a directory; `None` if the directory for all of them is missing.
    fn keyspace_numbers(&self) -> io::Result<Option<BTreeSet<u64>>> {
        let entries = match fs::read_dir(self.keyspaces()) {
            Ok(entries) => entries,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let mut numbers = BTreeSet::new();
        for entry in entries {
            if let Some(number) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) {
                numbers.insert(number);
            }
        }
        Ok(Some(numbers))
    }

    /// The layout of a keyspace; `None` if it cannot be read for a reason that the engine will report.
    fn layout(&self, number: u64) -> Result<Option<Layout>, StoreError> {
        match Layout::read(&self.keyspace(number)) {
            Ok(layout) => Ok(Some(layout)),
            Err(Unknown::Damaged(path, what)) => Err(self.damaged(&path, &what)),
            Err(Unknown::NoCurrent(path)) => Err(self.damaged(&path, "is missing")),
            Err(Unknown::Io(path, error)) => {
                tracing::warn!(path = %path.display(), %error, "cannot check a file of the store");
                Ok(None)
            }
        }
    }

    /// Returns an error if a table differs from what the engine wrote. A table that no longer exists has been merged
    /// into others.
    fn compare(&self, keyspace: u64, number: u64, checksum: u128) -> Result<(), StoreError> {
        let path = self.table(keyspace, number);
        match checksum_of(&path) {
            Ok(found) if found != checksum => Err(self.damaged(
                &path,
                "is damaged: its content does not have the checksum that it was written with",
            )),
            Ok(_) => Ok(()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot check a file of the store");
                Ok(())
            }
        }
    }
}

fn checksum_of(path: &Path) -> io::Result<u128> {
    let mut file = File::open(path)?;
    let mut checksum = Xxh3::new();
    let mut chunk = vec![0u8; CHUNK_BYTES];
    loop {
        match file.read(&mut chunk) {
            Ok(0) => return Ok(checksum.digest128()),
            Ok(count) => checksum.update(&chunk[..count]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// The name of each keyspace. Every keyspace with a name must exist completely.
type Names = BTreeMap<u64, String>;

fn named_keyspaces(names: &Path) -> Result<Names, String> {
    let read = || -> lsm_tree::Result<Names> {
        let (numbers, visible) = (SequenceNumberCounter::default(), SequenceNumberCounter::default());
        let tree = lsm_tree::Config::new(names, numbers, visible).open()?;
        let mut found = Names::new();
        for entry in tree.prefix(b"n", SeqNo::MAX, None) {
            let (key, name) = entry.into_inner()?;
            if let Some(number) = key.get(1..).and_then(|number| number.try_into().ok()) {
                found.insert(u64::from_be_bytes(number), String::from_utf8_lossy(&name).into_owned());
            }
        }
        Ok(found)
    };
    match catch_unwind(AssertUnwindSafe(read)) {
        Ok(found) => found.map_err(|error| format!("{error:?}")),
        Err(_) => Err("the engine panicked".to_owned()),
    }
}

/// Takes the lock of a store, if the file exists yet.
pub(super) fn lock(directory: &Path) -> Result<Option<File>, StoreError> {
    let Ok(file) = File::options().read(true).write(true).open(directory.join("lock")) else {
        return Ok(None);
    };
    for attempt in 1.. {
        match file.try_lock() {
            Ok(()) => break,
            Err(TryLockError::WouldBlock) if attempt < LOCK_ATTEMPTS => {
                let _ = crossbeam_channel::never::<()>().recv_timeout(LOCK_PAUSE);
            }
            Err(TryLockError::WouldBlock) => {
                let text = format!("{} is in use by another process", directory.display());
                return Err(StoreError::Locked(text));
            }
            Err(TryLockError::Error(error)) => {
                return Err(StoreError::Broken(format!("{} cannot be locked: {error}", directory.display())));
            }
        }
    }
    Ok(Some(file))
}

/// A store whose files have been checked as far as a start waits for that.
pub(super) struct CheckedStore {
    place: StoreDirectory,
    /// Whether all tables have been checked.
    complete: bool,
    /// Keyspaces that have a name but no directory. After a kill, the engine may have lost the removal of a keyspace,
    /// so only the owner of the data knows whether it is missing.
    pub(super) missing: Vec<(KeyspaceId, StoreError)>,
}

/// Checks the files of the store in `directory`. Must be called before the engine opens it, because the engine deletes
/// what it considers leftovers. `expected` means that the store has had keyspaces.
pub(super) fn check(directory: &Path, expected: bool) -> Result<CheckedStore, StoreError> {
    check_within(directory, expected, CHECKED_AT_START_BYTES_MAX)
}

fn check_within(directory: &Path, expected: bool, budget_bytes: u64) -> Result<CheckedStore, StoreError> {
    let place = StoreDirectory(directory.to_owned());
    let nothing = CheckedStore { place: place.clone(), complete: true, missing: Vec::new() };
    if !directory.join("version").exists() {
        return Ok(nothing);
    }

    // Another process could change files during the check.
    let _lock = lock(directory)?;
    let numbers = match place.keyspace_numbers() {
        Ok(Some(numbers)) => numbers,
        Ok(None) if expected => return Err(place.damaged(&place.keyspaces(), "is missing")),
        // Either the creation was interrupted, or the engine will report the error.
        Ok(None) | Err(_) => return Ok(nothing),
    };
    let names = place.keyspace(NAMES_KEYSPACE);
    if !expected && !names.join("current").exists() && numbers.iter().all(|number| *number == NAMES_KEYSPACE)
    {
        return Ok(nothing);
    }

    let Some(layout) = place.layout(NAMES_KEYSPACE)? else { return Ok(nothing) };
    for (number, checksum) in &layout.tables {
        // These are checked whatever their size, because they decide what the engine deletes.
        place.require(NAMES_KEYSPACE, *number, &layout)?;
        place.compare(NAMES_KEYSPACE, *number, *checksum)?;
    }
    let named = named_keyspaces(&names)
        .map_err(|error| place.damaged(&names, &format!("is damaged: its names are unreadable ({error})")))?;

    // Choose the smallest tables that fit into the budget. The others are checked after the start.
    let mut chosen = BinaryHeap::new();
    let mut bytes = 0;
    let mut complete = true;
    let mut missing = Vec::new();
    for (keyspace, name) in named {
        if !numbers.contains(&keyspace) {
            let lost = place.damaged(&place.keyspace(keyspace).join("current"), "is missing");
            match KeyspaceId::parse(&name) {
                Some(KeyspaceId::Node) => return Err(lost),
                Some(id) => missing.push((id, lost)),
                None => {}
            }
            continue;
        }

        let Some(layout) = place.layout(keyspace)? else { continue };
        for (number, checksum) in &layout.tables {
            let Some(size_bytes) = place.require(keyspace, *number, &layout)? else { continue };
            chosen.push(Table { size_bytes, keyspace, number: *number, checksum: *checksum });
            bytes += size_bytes;
            while bytes > budget_bytes {
                bytes -= chosen.pop().map_or(bytes, |largest| largest.size_bytes);
                complete = false;
            }
        }
    }

    for Table { keyspace, number, checksum, .. } in chosen {
        place.compare(keyspace, number, checksum)?;
    }
    Ok(CheckedStore { place, complete, missing })
}

impl StoreDirectory {
    /// The size of a table that must exist; `None` if it cannot be read.
    fn require(&self, keyspace: u64, number: u64, layout: &Layout) -> Result<Option<u64>, StoreError> {
        let path = self.table(keyspace, number);
        match fs::metadata(&path) {
            Ok(metadata) => Ok(Some(metadata.len())),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let what = format!("is missing, but {} lists it", layout.version_path.display());
                Err(self.damaged(&path, &what))
            }
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot check a file of the store");
                Ok(None)
            }
        }
    }

    /// Checks all tables, one after the other, until `stop` is dropped.
    fn compare_all(&self, stop: &Receiver<()>) -> Result<(), StoreError> {
        let rest = || stop.recv_timeout(COMPARE_PAUSE) == Err(RecvTimeoutError::Disconnected);
        for keyspace in self.keyspace_numbers().ok().flatten().unwrap_or_default() {
            // The engine may replace a version between the reads of `current` and of the version file. A keyspace may
            // also be removed, or incomplete.
            let mut layout = None;
            for _ in 0..LAYOUT_ATTEMPTS {
                layout = Layout::read(&self.keyspace(keyspace)).ok();
                if layout.is_some() {
                    break;
                }
                if rest() {
                    return Ok(());
                }
            }
            for (number, checksum) in layout.into_iter().flat_map(|layout| layout.tables) {
                self.compare(keyspace, number, checksum)?;
                if rest() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

impl CheckedStore {
    /// Checks the remaining tables in the background. The database is open now.
    pub(super) fn start(self) -> Result<Comparison, StoreError> {
        self.forget_record();
        let (stop, stopped) = bounded(0);
        let fault = Arc::new(OnceLock::new());
        if !self.complete {
            let place = self.place;
            let found = fault.clone();
            let compare = move || {
                if let Err(error) = place.compare_all(&stopped) {
                    let _ = found.set(error);
                }
            };
            start_thread("tables", compare).map_err(|e| {
                StoreError::Broken(format!("the thread that checks tables cannot be started: {e}"))
            })?;
        }
        Ok(Comparison { fault, _stop: stop })
    }

    /// Removes the record of all tables that earlier releases kept beside the store. It is no longer used, and if an
    /// earlier release were started again, it would trust the outdated record.
    fn forget_record(&self) {
        for suffix in ["audit", "audit.previous", "audit.next"] {
            let mut path = self.place.0.as_os_str().to_owned();
            path.push(format!(".{suffix}"));
            match fs::remove_file(&path) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    tracing::warn!(path = %PathBuf::from(path).display(), %error, "cannot remove an obsolete file");
                }
                _ => {}
            }
        }
    }
}

/// The check of the tables that a start did not wait for. Ends when dropped.
pub(super) struct Comparison {
    fault: Arc<OnceLock<StoreError>>,
    _stop: Sender<()>,
}

impl Comparison {
    /// The damage found since the start, if any.
    pub(super) fn fault(&self) -> Option<StoreError> {
        self.fault.get().cloned()
    }
}

/// The first table without a valid end. Used when the engine cannot open the store and does not say why.
pub(super) fn find_cut_table(directory: &Path) -> Option<PathBuf> {
    let place = StoreDirectory(directory.to_owned());
    let keyspaces = place.keyspace_numbers().ok().flatten()?;
    let mut tables = keyspaces.into_iter().flat_map(|keyspace| {
        let layout = Layout::read(&place.keyspace(keyspace)).ok();
        let numbers = layout.into_iter().flat_map(|layout| layout.tables.into_keys());
        numbers.map(|number| place.table(keyspace, number)).collect::<Vec<_>>()
    });
    tables.find(|path| has_end(path).is_ok_and(|whole| !whole))
}

#[cfg(test)]
mod tests;
