//! Version of the layout of a data directory as a whole: which files and rows there are, and what they mean together.
//! It is checked before anything else is opened. Raise it for a change that an earlier release would misread without
//! noticing, such as a new kind of row beside existing ones. A file or row whose own format changes has its own
//! version.

use crate::platform::files::{self, FileError};
use ringwork_core::wire::Kind;
use std::path::Path;

/// The layout of a directory without Raft groups, which all releases open.
const FIRST_VERSION: u16 = 1;
/// The newest layout that this release knows.
const VERSION: u16 = 2;
const FILE: &str = "layout";

/// Refuses a directory that a later release has written. Returns whether the layout file exists; without it the layout
/// is 1, as in releases that did not write the file.
pub(crate) fn check(directory: &Path) -> Result<bool, FileError> {
    let found = files::read_whole::<()>(&directory.join(FILE), Kind::Directory, VERSION)?;
    Ok(found.is_some())
}

/// Writes the layout file if there is none.
pub(crate) fn keep(directory: &Path) -> Result<(), FileError> {
    if check(directory)? {
        return Ok(());
    }
    files::write_whole(&directory.join(FILE), Kind::Directory, FIRST_VERSION, &())
}

/// Records that the store has Raft groups. An earlier release would take their keyspaces for hints.
pub(crate) fn raise(directory: &Path) -> Result<(), FileError> {
    files::write_whole(&directory.join(FILE), Kind::Directory, VERSION, &())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_layout_is_refused_and_missing_file_means_version_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        assert!(!check(path).unwrap());
        keep(path).unwrap();
        assert!(check(path).unwrap());
        keep(path).unwrap();
        assert!(!path.join("layout.previous").exists(), "written once");
        raise(path).unwrap();
        assert!(check(path).unwrap());
        assert!(files::read_whole::<()>(&path.join(FILE), Kind::Directory, FIRST_VERSION).is_err());
        files::write_whole(&path.join(FILE), Kind::Directory, VERSION + 1, &7u64).unwrap();
        for refused in [check(path).map(drop), keep(path)] {
            let why = refused.unwrap_err().to_string();
            assert!(why.contains("layout has version 3") && why.contains("start a newer one"), "{why}");
        }
    }
}
