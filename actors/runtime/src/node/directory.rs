//! Version of the layout of a data directory as a whole: which files and rows there are, and what they mean together.
//! It is checked before anything else is opened. Raise it for a change that an earlier release would misread without
//! noticing, such as a new kind of row beside existing ones. A file or row whose own format changes has its own
//! version.

use ringwork_core::wire::Kind;
use ringwork_platform::files::{self, FileError};
use std::path::Path;

/// The layout that this release writes. Version 2 has added Raft groups, 3 the journals `*.wal`, and 4 has moved the
/// names of keyspaces into them.
const VERSION: u16 = 4;
const FILE: &str = "layout";

/// Refuses a directory that a later release has written. Returns its layout, which is 1 without the file.
pub(crate) fn check(directory: &Path) -> Result<u16, FileError> {
    let found =
        files::read_versions(&directory.join(FILE), Kind::Directory, VERSION, |version, _| Ok(version))?;
    Ok(found.unwrap_or(1))
}

/// Makes earlier releases refuse the directory. To be called before the store is opened, which converts it.
pub(crate) fn raise(directory: &Path) -> Result<(), FileError> {
    if check(directory)? == VERSION {
        return Ok(());
    }
    files::write_whole(&directory.join(FILE), Kind::Directory, VERSION, &())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_layout_is_refused_and_missing_file_means_version_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        assert_eq!(check(path).unwrap(), 1);
        (0..2).for_each(|_| raise(path).unwrap());
        assert!(!path.join("layout.previous").exists(), "written once");

        for earlier in 1..VERSION {
            files::write_whole(&path.join(FILE), Kind::Directory, earlier, &()).unwrap();
            raise(path).unwrap();
            assert!(files::read_whole::<()>(&path.join(FILE), Kind::Directory, earlier).is_err());
        }

        files::write_whole(&path.join(FILE), Kind::Directory, VERSION + 1, &7u64).unwrap();
        for refused in [check(path).map(drop), raise(path)] {
            let why = refused.unwrap_err().to_string();
            assert!(why.contains("layout has version 5") && why.contains("start a newer one"), "{why}");
        }
    }
}
