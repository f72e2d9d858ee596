//! What a start does about damage. A member sets it aside, and goes on. A node without other copies refuses to start,
//! unless its operator accepts the loss.

use ringwork_cluster::cluster::metadata_manager::file::keep_origin;
use ringwork_cluster::cluster::ring_manager::file as ring_file;
use ringwork_cluster::context::metadata::Origin;
use ringwork_core::cluster::membership::ClusterState;

use ringwork_core::module::store::StoreError;
use ringwork_core::wire::Kind;
use ringwork_platform::files::{self, FileError, io_error};
use ringwork_store::engine::kept;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// This file exists from when a start finds that synced data is lost, until the store says what follows from that.
const MARKER: &str = "lost-commits";

/// Why a node without other copies does not go on.
pub(super) fn refusal(what: &str) -> StoreError {
    StoreError::Damaged(format!(
        "{what}. Acknowledged writes may be lost, and no other node has a copy. Way out: restore the data directory \
         from a backup; or start the node once with --accept-loss, which goes on with what can be read, and keeps the \
         damaged files"
    ))
}

pub(super) fn is_marked(directory: &Path) -> bool {
    directory.join(MARKER).exists()
}

/// Makes the next start distrust the store, too, if this one is interrupted.
pub(super) fn mark(directory: &Path) -> Result<(), FileError> {
    let marker = directory.join(MARKER);
    File::create(&marker).and_then(|_| File::open(directory)?.sync_all()).map_err(io_error(&marker))
}

pub(super) fn unmark(directory: &Path) -> Result<(), FileError> {
    let marker = directory.join(MARKER);
    fs::remove_file(&marker).and_then(|()| File::open(directory)?.sync_all()).map_err(io_error(&marker))
}

/// A small file that cannot be read.
pub(super) struct DamagedFile {
    path: PathBuf,
    cause: String,
}

impl DamagedFile {
    fn of(path: PathBuf, kind: Kind) -> Option<Self> {
        let cause = match files::read_versions(&path, kind, u16::MAX, |_, _| Ok(())) {
            Err(FileError::Damaged { reason, .. }) => reason.to_string(),
            Err(FileError::Io { source, .. }) if ringwork_store::engine::is_damage(&source) => {
                source.to_string()
            }
            _ => return None,
        };
        Some(Self { cause: format!("{} is damaged ({cause})", path.display()), path })
    }

    /// Moves it to the kept files.
    fn set_aside(&self) -> Result<(), FileError> {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        let paths = std::slice::from_ref(&self.path);
        kept::keep(&self.path.with_file_name("store"), &name, &self.cause, paths)
            .map_err(io_error(&self.path))?;
        if self.path.exists() { fs::remove_file(&self.path).map_err(io_error(&self.path)) } else { Ok(()) }
    }

    /// Stores the state that the node goes on with. The caller has recorded that it may be old.
    pub(super) fn replace_ring(self, state: &ClusterState) -> Result<(), FileError> {
        self.set_aside()?;
        ring_file::keep(&Some(self.path), state)
    }
}

/// Sets aside the damaged files that every node can do without.
pub(super) fn replace_dispensable_files(directory: &Path) -> Result<(), FileError> {
    // The store's own version still keeps this release from a directory of a later one.
    DamagedFile::of(directory.join("layout"), Kind::Directory).map_or(Ok(()), |file| file.set_aside())?;

    if let Some(uptime) = DamagedFile::of(directory.join("uptime"), Kind::Directory) {
        uptime.set_aside()?;
        let previous = directory.join("uptime.previous");
        if previous.exists() && DamagedFile::of(previous.clone(), Kind::Directory).is_none() {
            fs::rename(&previous, &uptime.path).map_err(io_error(&previous))?;
        }
    }

    if let Some(unconfirmed) = DamagedFile::of(directory.join("unconfirmed"), Kind::Directory) {
        unconfirmed.set_aside()?;
        keep_origin(&Some(directory.join("metadata")), Origin::Rebuild)?;
    }
    Ok(())
}

/// For a member, which gets the metadata from the others.
pub(super) fn replace_metadata(directory: &Path) -> Result<(), FileError> {
    let Some(metadata) = DamagedFile::of(directory.join("metadata"), Kind::Metadata) else { return Ok(()) };
    keep_origin(&Some(metadata.path.clone()), Origin::Copy)?;
    metadata.set_aside()
}

/// If the ring is damaged or missing, returns the previous one, provided that other members can bring it up to date.
pub(super) fn previous_ring(directory: &Path) -> Option<(ClusterState, DamagedFile)> {
    let path = directory.join("ring");
    let missing = || DamagedFile { cause: format!("{} is missing", path.display()), path: path.clone() };
    let damaged = if path.exists() { DamagedFile::of(path.clone(), Kind::Ring)? } else { missing() };

    let previous = ring_file::read(&directory.join("ring.previous")).ok()??;
    (previous.members().count() > 1).then_some((previous, damaged))
}
