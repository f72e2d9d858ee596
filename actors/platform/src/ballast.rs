//! The file `ballast` holds disk space that other programs cannot take. When they have filled the disk to the last
//! byte, the node shortens the file, and so has room to start, to record deletes and to free their space. The file has
//! no content, and its length is its only state.

use crate::locks::locked;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use std::fs::{self, File};
use std::path::Path;
use std::sync::Mutex;

/// Its name in a directory.
pub const FILE: &str = "ballast";
/// A start writes less than this.
pub const START_BYTES: u64 = 256 * 1024;
const MIB: u64 = 1024 * 1024;
/// A disk with this much free space is unlikely to fill up at once, and gets a small ballast.
const ROOMY_BYTES: u64 = 16 * 1024 * MIB;
/// Enough for the flushes and the commits of indexes that are under way.
const FREE_INODES_MIN: u64 = 64;

/// Each change reads the length first.
static CHANGING: Mutex<()> = Mutex::new(());

/// The file system of a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Volume {
    /// What a process without privileges can still write.
    pub free_bytes: u64,
    /// Its size.
    pub size_bytes: u64,
    /// Hardly any further file can be created, although space is free.
    pub lacks_inodes: bool,
}

impl Volume {
    /// `None` if the system does not say.
    pub fn of(directory: &Path) -> Option<Self> {
        let found = statvfs(directory).ok()?;
        let free_bytes = found.f_bavail * found.f_frsize;
        Some(Self {
            free_bytes,
            size_bytes: found.f_blocks * found.f_frsize,
            // XFS and ZFS count the inodes for which they have space, so these return with the ballast.
            lacks_inodes: found.f_files > 0 && found.f_favail < FREE_INODES_MIN && free_bytes >= MIB,
        })
    }

    /// The size that the ballast should have if freeing space may first take so many bytes.
    pub fn ballast_bytes(&self, needed_bytes: u64) -> u64 {
        if self.free_bytes > ROOMY_BYTES + 4 * needed_bytes {
            return MIB;
        }
        needed_bytes.max(64 * MIB).min(self.size_bytes / 32).max(MIB)
    }
}

/// The present size of the ballast in a directory.
pub fn bytes(directory: &Path) -> u64 {
    fs::metadata(directory.join(FILE)).map_or(0, |file| file.len())
}

/// Extends the ballast to this size, if the file system can allocate space without writing it.
pub fn grow(directory: &Path, to_bytes: u64) {
    let _alone = locked(&CHANGING);
    let before_bytes = bytes(directory);
    if before_bytes < to_bytes
        && let Ok(file) = File::options().create(true).append(true).open(directory.join(FILE))
        && fallocate(&file, FallocateFlags::empty(), 0, to_bytes).is_err()
    {
        let _ = file.set_len(before_bytes);
    }
}

/// Gives so many bytes to the file system, or all that are left. Returns whether it gave any.
pub fn release(directory: &Path, wanted_bytes: u64) -> bool {
    let _alone = locked(&CHANGING);
    let before_bytes = bytes(directory);
    let shorten = |file: File| file.set_len(before_bytes.saturating_sub(wanted_bytes));
    before_bytes > 0 && File::options().write(true).open(directory.join(FILE)).and_then(shorten).is_ok()
}

/// Releases as much as it takes to have so many bytes free.
pub fn make_room(directory: &Path, free_bytes: u64) {
    if let Some(volume) = Volume::of(directory).filter(|volume| volume.free_bytes < free_bytes) {
        release(directory, free_bytes - volume.free_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn the_ballast_takes_real_blocks_and_gives_them_back_in_parts() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        assert!(!release(path, 1));

        grow(path, MIB);
        grow(path, 4096);
        assert!(path.join(FILE).metadata().unwrap().blocks() * 512 >= MIB);
        assert!(release(path, 4096) && bytes(path) == MIB - 4096);
        assert!(release(path, 2 * MIB) && !release(path, 1));
    }
}
