//! A temporary copy of a module's rows for `export --follow`. An archive has only the rows that have changed, but a
//! line shows a whole key.

use super::extract::without_room;
use bytes::Bytes;
use fjall::{Database, Keyspace, KeyspaceCreateOptions};
use ringwork_server::command::client::CliError;
use std::fs::{self, File};
use std::io::Write;

const FOLDER_PREFIX: &str = "ringwork-export-";
const OWNER_LOCK: &str = "owner";
const CACHE_BYTES: u64 = 16 * 1024 * 1024;

/// Turns the changed rows of a module into lines.
pub trait Feed {
    /// Takes the next change. An empty item removes the row.
    fn apply(&mut self, mirror: &Mirror, row: &[u8], item: &[u8]) -> Result<(), CliError>;

    /// Prints all that the mirror has.
    fn print_all(&self, mirror: &Mirror, output: &mut dyn Write) -> Result<(), CliError>;

    /// Prints what has changed since the last call. The first call prints nothing.
    fn print_changes(&mut self, mirror: &Mirror, output: &mut dyn Write) -> Result<(), CliError>;
}

/// An ordered map in `TMPDIR`.
pub struct Mirror {
    rows: Keyspace,
    _database: Database,
    _folder: tempfile::TempDir,
    _lock: File,
}

/// A service usually ends by a signal, which leaves its folder behind. Its lock is free then.
fn remove_abandoned() {
    for entry in fs::read_dir(std::env::temp_dir()).into_iter().flatten().flatten() {
        let lock = entry.path().join(OWNER_LOCK);
        let is_mirror = entry.file_name().to_string_lossy().starts_with(FOLDER_PREFIX) && lock.is_file();
        if is_mirror && File::open(lock).is_ok_and(|lock| lock.try_lock().is_ok()) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

impl Mirror {
    pub(super) fn new() -> Result<Self, CliError> {
        remove_abandoned();
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let folder = tempfile::Builder::new()
            .prefix(FOLDER_PREFIX)
            .permissions(private)
            .tempdir()
            .map_err(without_room)?;

        // The file gets its name only when it is locked, so no other command takes the folder for abandoned.
        let lock = tempfile::NamedTempFile::new_in(&folder).map_err(without_room)?;
        lock.as_file().lock().map_err(without_room)?;
        let lock = lock.persist(folder.path().join(OWNER_LOCK)).map_err(without_room)?;

        let builder = Database::builder(folder.path().join("rows")).cache_size(CACHE_BYTES).worker_threads(1);
        let database = builder.open().map_err(without_room)?;
        let options =
            || KeyspaceCreateOptions::default().max_memtable_size(CACHE_BYTES).manual_journal_persist(true);
        let rows = database.keyspace("rows", options).map_err(without_room)?;
        Ok(Self { rows, _database: database, _folder: folder, _lock: lock })
    }

    /// Stores or removes a row.
    pub fn set(&self, row: &[u8], value: Option<&[u8]>) -> Result<(), CliError> {
        match value {
            Some(value) => self.rows.insert(row, value).map_err(without_room),
            None => self.rows.remove(row).map_err(without_room),
        }
    }

    /// The value of a row.
    pub fn get(&self, row: &[u8]) -> Result<Option<Bytes>, CliError> {
        Ok(self.rows.get(row).map_err(without_room)?.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// The rows that begin with a prefix, in their order.
    pub fn scan(&self, prefix: &[u8]) -> impl Iterator<Item = Result<(Bytes, Bytes), CliError>> + use<> {
        self.rows.prefix(prefix).map(|entry| {
            let (row, value) = entry.into_inner().map_err(without_room)?;
            Ok((Bytes::copy_from_slice(&row), Bytes::copy_from_slice(&value)))
        })
    }
}
