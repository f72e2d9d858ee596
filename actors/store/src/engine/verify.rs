//! Checks the files of a keyspace against checksums that the engine stores itself. The engine reads them late or never,
//! names no file in its errors, and takes a keyspace without a `current` file for a new one. `layout` has the formats.

mod layout;

use layout::Unknown;
pub(super) use layout::{Layout, has_end};
use ringwork_core::module::store::StoreError;
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::Xxh3;

const CHUNK_BYTES: usize = 256 * 1024;
/// Of a buffer for reads that bypass the system's cache.
const ALIGNMENT: usize = 4096;

/// Why files cannot be used.
#[derive(Debug)]
pub(super) enum Fault {
    /// It names the file.
    Damaged(String),
    /// The files may be whole.
    Other(StoreError),
}

/// Whether an error of a read is about the file, and not about a limit of the process or a permission.
pub fn is_damage(error: &io::Error) -> bool {
    const EUCLEAN: Errno = Errno::from_raw_os_error(117);
    // A read that bypasses the cache gets the device's own errors: a medium error, or a failed integrity check.
    let of_devices = [Errno::IO, Errno::NODATA, Errno::ILSEQ];
    let of_file_systems = [Errno::BADMSG, EUCLEAN, Errno::NOTDIR, Errno::ISDIR];

    Errno::from_io_error(error)
        .is_some_and(|errno| of_devices.contains(&errno) || of_file_systems.contains(&errno))
        || matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof | ErrorKind::InvalidData)
}

impl Fault {
    fn damaged(path: &Path, what: &str) -> Self {
        Self::Damaged(format!("{} {what}", path.display()))
    }

    fn of_read(path: &Path, error: &io::Error) -> Self {
        match error.kind() {
            ErrorKind::NotFound => Self::damaged(path, "is missing"),
            _ if is_damage(error) => Self::damaged(path, &format!("is damaged: {error}")),
            _ => Self::Other(StoreError::Broken(format!("{} cannot be read: {error}", path.display()))),
        }
    }

    /// For an error of the engine while it reads `path`.
    pub(super) fn of_engine(path: &Path, error: &lsm_tree::Error) -> Self {
        match error {
            lsm_tree::Error::Io(error) if !is_damage(error) => Self::of_read(path, error),
            lsm_tree::Error::Io(error) => Self::damaged(path, &format!("is damaged: {error}")),
            lsm_tree::Error::ChecksumMismatch { .. } => {
                Self::damaged(path, "is damaged: a block does not have its checksum")
            }
            other => Self::damaged(path, &format!("is damaged: the engine cannot read it ({other:?})")),
        }
    }
}

/// Checks that the engine can safely open the tree in `folder`: its lists are whole, and each table has its index.
pub(super) fn check_structure(folder: &Path) -> Result<(), Fault> {
    checked_layout(folder).map(drop)
}

/// The same, and returns the list of tables.
pub(super) fn checked_layout(folder: &Path) -> Result<Layout, Fault> {
    let layout = Layout::read(folder).map_err(|unknown| match unknown {
        Unknown::Damaged(path, what) => Fault::damaged(&path, &what),
        Unknown::Io(path, error) => Fault::of_read(&path, &error),
    })?;

    layout.tables().try_for_each(|(number, _)| {
        let path = folder.join("tables").join(number.to_string());
        match has_end(&path) {
            Ok(true) => Ok(()),
            Ok(false) => Err(Fault::damaged(&path, "is damaged: it does not end as a table")),
            Err(error) => Err(Fault::of_read(&path, &error)),
        }
    })?;
    Ok(layout)
}

/// A table to check. The order begins with the smallest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TableFile {
    pub(super) bytes: u64,
    path: PathBuf,
    checksum: u128,
}

impl TableFile {
    pub(super) fn of(table: &lsm_tree::Table) -> Self {
        let checksum = table.checksum().into_u128();
        Self { bytes: table.metadata.file_size, path: table.path.to_path_buf(), checksum }
    }

    /// Whether it was renamed, copied or written after its tree's list. The engine does none of that.
    pub(super) fn was_touched(&self) -> bool {
        let changed_at = |path: &Path| path.metadata().ok().map(|file| (file.ctime(), file.ctime_nsec()));
        changed_at(&self.path) > changed_at(&self.path.with_file_name("../current"))
    }

    /// Reads the whole table. `pace` gets the size of each chunk, and can end the check by returning false.
    pub(super) fn check(&self, source: Source, pace: &mut dyn FnMut(usize) -> bool) -> Result<(), Fault> {
        let found = match checksum_of(&self.path, source, pace) {
            // Not every file system can bypass its cache.
            Err(error) if source == Source::Disk && !is_damage(&error) => {
                checksum_of(&self.path, Source::Cache, pace)
            }
            found => found,
        };
        match found.map_err(|error| Fault::of_read(&self.path, &error))? {
            Some(found) if found != self.checksum => Err(Fault::damaged(
                &self.path,
                "is damaged: its content does not have the checksum that it was written with",
            )),
            _ => Ok(()),
        }
    }
}

/// Where a check reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// What a read of the store would get.
    Cache,
    /// The cache could hide damage, and the check would push other pages out of it.
    Disk,
}

fn checksum_of(path: &Path, source: Source, pace: &mut dyn FnMut(usize) -> bool) -> io::Result<Option<u128>> {
    let mut options = File::options();
    #[cfg(target_os = "linux")]
    if source == Source::Disk {
        use std::os::unix::fs::OpenOptionsExt;
        options.custom_flags(rustix::fs::OFlags::DIRECT.bits() as i32);
    }
    let mut file = options.read(true).open(path)?;

    let mut buffer = vec![0u8; CHUNK_BYTES + ALIGNMENT];
    let start = buffer.as_ptr().align_offset(ALIGNMENT);
    let chunk = &mut buffer[start..][..CHUNK_BYTES];
    let mut checksum = Xxh3::new();
    let mut left = file.metadata()?.len();
    while left > 0 {
        let count = match file.read(chunk) {
            Ok(0) => break,
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };
        checksum.update(&chunk[..count]);
        left = left.saturating_sub(count as u64);
        if !pace(count) {
            return Ok(None);
        }
    }
    Ok(Some(checksum.digest128()))
}

/// Names the table, if the engine cannot open a tree and does not say why.
pub(super) fn find_damaged_table(folder: &Path) -> Option<Fault> {
    Layout::read(folder).ok()?.tables().find_map(|(number, checksum)| {
        let table = TableFile { bytes: 0, path: folder.join("tables").join(number.to_string()), checksum };
        table.check(Source::Cache, &mut |_| true).err()
    })
}
