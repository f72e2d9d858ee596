//! With `cluster.automatic`, a node changes its identity in two cases. One with an empty volume goes on as the member
//! that has its name, and a removed one begins again as a new node. The run that finds this out leaves a marker file
//! when it stops. The next start rearranges the directory, and repeats that if it is interrupted.

use super::identity::Identity;
use super::rebuild;
use ringwork_cluster::context::automation::Predecessor;
use ringwork_cluster::context::node_core::{Ending, NodeCore};
use ringwork_core::ids::Boot;
use ringwork_core::wire::Kind;
use ringwork_platform::files::{self, io_error};
use ringwork_store::start_error::StartError;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// It has the [`Predecessor`].
const SUCCESSOR_FILE: &str = "successor";
/// It has the id of the removed node, as text.
const REMOVED_FILE: &str = "was-removed";
const FILE_VERSION: u16 = 1;
/// It has a directory for each removed node. That may have the only copy of some writes; see [`super::set_aside`].
pub(super) const KEPT_DIRECTORY: &str = "removed";
/// It marks such a directory, wherever that is moved.
const SET_ASIDE_FILE: &str = "set-aside";

/// The files of the cluster of one node that each new node begins as.
const OF_FIRST_CLUSTER: [&str; 4] = ["ring", "ring.previous", "metadata", "metadata.previous"];
/// The files of a node, without their suffixes. Others, such as certificates or logs, are the operator's and stay.
const OF_NODE: &str = "identity ring metadata uptime store search quarantine commit-mark layout place displaced \
    salvaged rebuilding lost-commits unverified unconfirmed";

/// Leaves the marker, if the node has ended for one of the two reasons.
pub(super) fn record(node: &NodeCore, directory: &Path) -> Result<(), StartError> {
    let Some(automation) = node.automation() else { return Ok(()) };
    let has_departed = matches!(*node.ending.borrow(), Some(Ending::Departed(_)));

    if let Some(predecessor) = automation.predecessor() {
        files::write_whole(&directory.join(SUCCESSOR_FILE), Kind::Directory, FILE_VERSION, &predecessor)?;
    } else if has_departed {
        files::write_whole(
            &directory.join(REMOVED_FILE),
            Kind::Directory,
            FILE_VERSION,
            &node.id.to_string(),
        )?;
    }
    Ok(())
}

/// Acts on a marker. Returns whether the store still names the identity that the node has given up.
pub(super) fn prepare(directory: &Path) -> Result<bool, StartError> {
    let removed = directory.join(REMOVED_FILE);
    if let Some(id) = files::read_whole::<String>(&removed, Kind::Directory, FILE_VERSION)? {
        set_aside(directory, &directory.join(KEPT_DIRECTORY).join(id))?;
        remove(&removed)?;
        sync(directory)?;
    }

    let successor = directory.join(SUCCESSOR_FILE);
    let Some(predecessor) = files::read_whole(&successor, Kind::Directory, FILE_VERSION)? else {
        return Ok(false);
    };
    become_member(directory, predecessor).map(|()| true)
}

/// To be called once the store names the new identity, and is synced.
pub(super) fn prepared(directory: &Path) -> Result<(), StartError> {
    remove(&directory.join(SUCCESSOR_FILE))?;
    sync(directory)
}

/// Whether an earlier node of this directory was removed from a cluster.
pub(super) fn has_been_removed(directory: &Path) -> bool {
    directory.join(KEPT_DIRECTORY).is_dir()
}

/// Whether a directory has the files of a removed node. Earlier releases have left no marker.
pub(super) fn is_set_aside(directory: &Path) -> bool {
    let is_in_place = |path: PathBuf| path.parent().is_some_and(|parent| parent.ends_with(KEPT_DIRECTORY));
    directory.join(SET_ASIDE_FILE).exists() || directory.canonicalize().is_ok_and(is_in_place)
}

/// Leaves the marker in such a directory. Without it, the directory is still known while it stays in its place.
pub(super) fn mark_as_set_aside(directory: &Path) {
    let _ = File::options().create(true).append(true).open(directory.join(SET_ASIDE_FILE));
}

fn set_aside(directory: &Path, kept: &Path) -> Result<(), StartError> {
    fs::create_dir_all(kept).map_err(io_error(kept))?;

    for entry in fs::read_dir(directory).map_err(io_error(directory))? {
        let name = entry.map_err(io_error(directory))?.file_name();
        let stem = name.to_str().and_then(|name| name.split('.').next());
        if OF_NODE.split(' ').any(|own| stem == Some(own)) {
            let path = directory.join(&name);
            fs::rename(&path, kept.join(&name)).map_err(io_error(&path))?;
        }
    }

    tracing::warn!(kept = %kept.display(), "this node was removed from its cluster, and begins as a new node");
    [kept, &directory.join(KEPT_DIRECTORY), directory].into_iter().try_for_each(sync)
}

/// Makes the directory look like that of a member which is started with `--rebuild`. Its store has no data.
fn become_member(directory: &Path, Predecessor { node, boot }: Predecessor) -> Result<(), StartError> {
    OF_FIRST_CLUSTER.iter().try_for_each(|name| remove(&directory.join(name)))?;

    // Boot 0 would mean a node that has never run.
    let boot = boot.max(Boot(1));
    Identity { node, boot, machine_boot: String::new(), stopped_cleanly: true, synced: true }
        .keep(directory)?;
    remove(&directory.join("identity.previous"))?;
    rebuild::begin(directory)
}

fn remove(file: &Path) -> Result<(), StartError> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error(file)(error).into()),
        _ => Ok(()),
    }
}

fn sync(directory: &Path) -> Result<(), StartError> {
    Ok(File::open(directory).and_then(|directory| directory.sync_all()).map_err(io_error(directory))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_a_removed_node_are_kept_and_an_interrupted_start_goes_on() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        for name in ["store", "certificates", "removed/7"] {
            fs::create_dir_all(path(name)).unwrap();
        }
        for name in ["store/table", "identity", "identity.previous", "removed/7/ring"] {
            fs::write(path(name), name).unwrap();
        }

        assert!(!prepare(directory.path()).unwrap() && path("identity").exists(), "nothing moves unasked");
        files::write_whole(&path(REMOVED_FILE), Kind::Directory, FILE_VERSION, &"7").unwrap();
        assert!(!prepare(directory.path()).unwrap());

        for name in ["removed/7/store/table", "removed/7/identity", "removed/7/ring", "certificates"] {
            assert!(path(name).exists(), "{name}");
        }
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
    }
}
