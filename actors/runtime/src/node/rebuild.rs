//! Start of a node whose store is lost: the node keeps its identity, begins with an empty store, and fetches the data
//! of its partitions from the other replicas. This module decides which files must exist for that and which must not,
//! and makes the next start a rebuild too if this one is interrupted. It does not know what is fetched from which node.

use ringwork_platform::files::io_error;
use ringwork_store::engine::disk::has_store;
use ringwork_store::start_error::StartError;
use std::fs::{self, File};
use std::path::Path;

/// This file exists until the list of partitions without data is on disk.
const MARKER: &str = "rebuilding";

/// Whether this start is a rebuild: because the operator `asked` for it, or because an earlier rebuild start was
/// interrupted. Prepares the directory for it.
pub(crate) fn prepare(directory: &Path, asked: bool) -> Result<bool, StartError> {
    let marker = directory.join(MARKER);
    if marker.exists() {
        forget_commits(directory)?;
        return Ok(true);
    }
    if !asked {
        return Ok(false);
    }
    if !directory.join("identity").exists() {
        return Err(StartError::NoIdentity(directory.to_owned()));
    }
    let store = directory.join("store");
    if has_store(&store) {
        return Err(StartError::StoreInTheWay(store));
    }
    begin(directory)?;
    forget_commits(directory)?;
    Ok(true)
}

/// Makes the next start a rebuild.
pub(super) fn begin(directory: &Path) -> Result<(), StartError> {
    let marker = directory.join(MARKER);
    File::create(&marker).and_then(|file| file.sync_all()).map_err(io_error(&marker))?;
    sync(directory)
}

/// Removes the files that describe the lost store: how many commits it had, and when it was in use.
fn forget_commits(directory: &Path) -> Result<(), StartError> {
    ["commit-mark", "uptime"].map(|name| directory.join(name)).iter().try_for_each(|file| {
        match fs::remove_file(file) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(io_error(file)(error).into()),
            _ => Ok(()),
        }
    })
}

/// Called once the list of partitions without data is on disk. From now on, starts are ordinary ones.
pub(crate) fn prepared(directory: &Path) -> Result<(), StartError> {
    let marker = directory.join(MARKER);
    fs::remove_file(&marker).map_err(io_error(&marker))?;
    sync(directory)
}

fn sync(directory: &Path) -> Result<(), StartError> {
    File::open(directory).and_then(|directory| directory.sync_all()).map_err(io_error(directory))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rebuild_needs_identity_and_no_store_and_lasts_until_prepared() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        assert!(!prepare(path, false).unwrap());
        assert!(matches!(prepare(path, true), Err(StartError::NoIdentity(_))));
        fs::write(path.join("identity"), "who").unwrap();
        fs::write(path.join("commit-mark"), "7").unwrap();
        fs::create_dir(path.join("store")).unwrap();
        fs::write(path.join("store").join("version"), "1").unwrap();
        assert!(matches!(prepare(path, true), Err(StartError::StoreInTheWay(_))));
        assert!(path.join("commit-mark").exists(), "a refusal changes nothing");
        fs::remove_file(path.join("store").join("version")).unwrap();
        assert!(prepare(path, true).unwrap());
        assert!(!path.join("commit-mark").exists());
        fs::write(path.join("commit-mark"), "7").unwrap();
        assert!(prepare(path, false).unwrap(), "cut short, it goes on");
        assert!(!path.join("commit-mark").exists(), "wherever it was cut");
        prepared(path).unwrap();
        assert!(!prepare(path, false).unwrap());
    }
}
