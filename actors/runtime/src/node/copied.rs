//! Detects whether a data directory is a copy, such as a restored backup or a machine image. A complete copy is
//! consistent in itself, but its files have other inodes. So the file `place` contains its own inode number and
//! creation time. This module decides what counts as the same file; the start decides what follows from a copy.

use ringwork_platform::files::{FileError, NumberFile, io_error};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// The file that contains its own inode number and creation time.
const PLACE: &str = "place";

/// The recorded and the actual identity of a data directory's `place` file, which differ in a copy.
pub(crate) struct DirectoryIdentity {
    file: NumberFile,
    is: u64,
}

impl DirectoryIdentity {
    /// Reads the file of a data directory, and creates it if a release without it wrote the directory.
    pub(crate) fn of(directory: &Path) -> Result<Self, FileError> {
        let path = directory.join(PLACE);
        let file = NumberFile::open(&path)?;
        let metadata = fs::metadata(&path).map_err(io_error(&path))?;
        // If the file system does not record creation times, the inode number alone is compared.
        let made = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let made_ns = made
            .map_or(0, |since| since.as_secs().wrapping_mul(1_000_000_000) + u64::from(since.subsec_nanos()));
        Ok(Self { file, is: metadata.ino().rotate_left(32) ^ made_ns })
    }

    /// Whether it was copied since the last [`Self::settle`].
    pub(crate) fn is_copy(&self) -> bool {
        self.file.value().is_some_and(|was| was != self.is)
    }

    /// Records that the consequences of a copy have been handled.
    pub(crate) fn settle(&mut self) -> Result<(), FileError> {
        if self.file.value() == Some(self.is) { Ok(()) } else { self.file.set(self.is) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_is_detected_until_settled_and_rename_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let (first, copy) = (directory.path().join("first"), directory.path().join("copy"));
        fs::create_dir(&first).unwrap();
        let mut place = DirectoryIdentity::of(&first).unwrap();
        assert!(!place.is_copy());
        place.settle().unwrap();
        fs::create_dir(&copy).unwrap();
        fs::copy(first.join(PLACE), copy.join(PLACE)).unwrap();
        assert!(DirectoryIdentity::of(&copy).unwrap().is_copy());
        assert!(DirectoryIdentity::of(&copy).unwrap().is_copy(), "nothing was done about it");
        DirectoryIdentity::of(&copy).unwrap().settle().unwrap();
        assert!(!DirectoryIdentity::of(&copy).unwrap().is_copy());
        fs::rename(&first, directory.path().join("moved")).unwrap();
        assert!(!DirectoryIdentity::of(&directory.path().join("moved")).unwrap().is_copy());
    }
}
