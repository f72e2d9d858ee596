//! Identity of a data directory and number of the present start. This module decides that only a first start may find
//! files missing, and that no boot number is used twice. It does not know the other files of the directory.

use crate::node::options::NodeOptions;
use bytes::Bytes;
use ringwork_core::cluster::membership::{Member, Status};
use ringwork_core::ids::{Boot, NodeId};
use ringwork_core::limits::BOOTS_MAX;
use ringwork_core::module::store::{KeyspaceId, Store, StoreError, Write};
use ringwork_core::wire::Kind;
use ringwork_platform::files::{self, FileError};
use ringwork_platform::randomness::Randomness;
use ringwork_store::engine::disk::has_store;
use ringwork_store::incarnation::{boot_write, kept_boot};
use ringwork_store::last_commit_ms;
use ringwork_store::start_error::StartError;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, TryLockError};
use std::path::Path;

const IDENTITY_FILE_VERSION: u16 = 1;
/// The key in the node's keyspace with the id of the node that the store belongs to.
const OWNER_KEY: &[u8] = b"owner";
/// The key with the last boot of a release that has the stable time, and with [`Boots::earlier_release_ms`].
const RELEASE_KEY: &[u8] = b"release";
/// The address of a node that has no cluster address.
pub(crate) const NOWHERE: &str = "nowhere:0";

/// The content of the identity file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) node: NodeId,
    pub(crate) boot: Boot,
    /// The machine's boot id at the last start. If it has changed, unsynced writes may be lost.
    pub(crate) machine_boot: String,
    pub(crate) stopped_cleanly: bool,
    /// Whether every write that was acknowledged since this start had been synced.
    pub(crate) synced: bool,
}

/// Keeps other nodes out of a data directory until it is dropped.
#[derive(Debug)]
pub(crate) struct DirectoryLock(File);

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing is not enough: a process that another thread is starting has a copy of the descriptor for a moment.
        let _ = self.0.unlock();
    }
}

pub(crate) fn lock(directory: &Path) -> Result<DirectoryLock, StartError> {
    fs::create_dir_all(directory).map_err(files::io_error(directory))?;
    let path = directory.join("lock");
    let file = File::create(&path).map_err(files::io_error(&path))?;
    match file.try_lock() {
        Ok(()) => Ok(DirectoryLock(file)),
        Err(TryLockError::WouldBlock) => Err(StartError::InUse(directory.to_owned())),
        Err(TryLockError::Error(source)) => Err(FileError::Io { path, source }.into()),
    }
}

/// What the store knows of this start and the earlier ones.
pub(crate) struct Boots {
    pub(crate) boot: Boot,
    /// The number that the store had before.
    pub(crate) counted: Boot,
    /// When a release that expires tombstones by its clock has last written to the store; 0 if none has.
    pub(crate) earlier_release_ms: u64,
}

/// Counts this boot in the store as well. Without this, an identity file restored from a backup would give the same
/// boot number, and so the same message ids, a second time.
pub(crate) fn count_boot(store: &dyn Store, boot: Boot, is_damaged: bool) -> Result<Boots, StoreError> {
    let counted = kept_boot(store)?;
    let boot = boot.max(Boot(counted.0.saturating_add(1)));

    // Releases up to 0.3.0 count a boot without this row. So it shows an upgrade, also after a rollback.
    let own = store.open(&KeyspaceId::Node)?;
    let row = own.tree.get(RELEASE_KEY)?;
    let earlier_release_ms = match row.as_ref().and_then(|row| row.first_chunk().zip(row.last_chunk())) {
        Some((its_boot, time)) if *its_boot == counted.0.to_be_bytes() => u64::from_be_bytes(*time),
        _ if is_damaged => 0,
        _ => last_commit_ms(store)?,
    };

    let value = [&boot.0.to_be_bytes()[..], &earlier_release_ms.to_be_bytes()].concat();
    let release = Write { tree: own.slot, key: RELEASE_KEY.into(), value: Some(value.into()) };
    store.commit(&mut vec![boot_write(store, boot)?, release])?;
    Ok(Boots { boot, counted, earlier_release_ms })
}

/// Refuses the store of another node, and marks one that has no owner yet, or whose node `has_new_identity`.
pub(crate) fn claim_store(
    store: &dyn Store,
    directory: &Path,
    node: NodeId,
    has_new_identity: bool,
) -> Result<(), StartError> {
    let own = store.open(&KeyspaceId::Node)?;
    match own.tree.get(OWNER_KEY)?.filter(|_| !has_new_identity) {
        Some(owner) if *owner == node.0 => Ok(()),
        Some(_) => Err(StartError::Mismatch(format!(
            "{} belongs to another node than {}. Way out: put this node's own files back; or move the store away, and \
             start the node with --rebuild",
            directory.join("store").display(),
            directory.join("identity").display()
        ))),
        None => {
            let value = Some(Bytes::copy_from_slice(&node.0));
            Ok(store.commit(&mut vec![Write {
                tree: own.slot,
                key: Bytes::from_static(OWNER_KEY),
                value,
            }])?)
        }
    }
}

/// The boot id of this machine. Empty if the system has none.
pub(crate) fn machine_boot() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

/// What is known about this start before the identity file is read.
pub(crate) struct Life {
    pub(crate) machine_boot: String,
    pub(crate) synced: bool,
}

/// The identity for this start, not written yet, and that of the previous start.
pub(crate) fn identify(
    directory: Option<&Path>,
    randomness: &Randomness,
    Life { machine_boot, synced }: Life,
) -> Result<(Identity, Option<Identity>), StartError> {
    let before: Option<Identity> = match directory {
        Some(d) => files::read_whole(&d.join("identity"), Kind::Identity, IDENTITY_FILE_VERSION)?,
        None => None,
    };

    let before = match (before, directory) {
        (None, Some(directory)) => {
            if ["ring", "commit-mark"].iter().any(|name| directory.join(name).exists())
                || has_store(&directory.join("store"))
            {
                return Err(StartError::Missing(directory.join("identity")));
            }
            let node = NodeId::from_random(randomness.bytes().map_err(StartError::Randomness)?);
            let machine_boot = machine_boot.clone();
            // This is the first file of a directory. Once it exists, any other file that is missing is an error.
            let birth = Identity { node, boot: Boot(0), machine_boot, stopped_cleanly: true, synced };
            birth.keep(directory)?;
            Some(birth)
        }
        (before, _) => before,
    };

    let node = match &before {
        Some(before) => before.node,
        None => NodeId::from_random(randomness.bytes().map_err(StartError::Randomness)?),
    };
    let boot = Boot(before.as_ref().map_or(0, |b| b.boot.0) + 1);
    if boot.0 > BOOTS_MAX {
        return Err(StartError::Boots(directory.unwrap_or(Path::new("memory")).to_owned()));
    }
    Ok((Identity { node, boot, machine_boot, stopped_cleanly: false, synced }, before))
}

/// This node as a member of its first cluster state.
pub(crate) fn own_member(options: &NodeOptions, identity: &Identity) -> Result<Member, StartError> {
    let (address, location) = match &options.cluster {
        Some(cluster) => {
            let own = || cluster.listen.to_string();
            (cluster.advertise.clone().unwrap_or_else(own), cluster.location.clone())
        }
        None => (NOWHERE.to_owned(), None),
    };
    Member::new(&options.name, &address, location.as_deref(), Status::Valid, identity.node)
        .map_err(|error| StartError::Member(error.to_string()))
}

impl Identity {
    pub(crate) fn keep(&self, directory: &Path) -> Result<(), FileError> {
        files::write_whole(&directory.join("identity"), Kind::Identity, IDENTITY_FILE_VERSION, self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::module::store::memory::MemoryStore;
    use ringwork_store::COMMIT_NUMBER_KEY;

    #[test]
    fn a_run_of_an_earlier_release_is_noticed_after_a_rollback() {
        let store = MemoryStore::new();
        let start = || count_boot(&store, Boot(1), false).unwrap().earlier_release_ms;
        let commit_at = |time_ms: u64| {
            let value = Some([1u64.to_be_bytes(), time_ms.to_be_bytes()].concat().into());
            let tree = store.open(&KeyspaceId::Node).unwrap().slot;
            store.commit(&mut vec![Write { tree, key: COMMIT_NUMBER_KEY.into(), value }]).unwrap();
        };
        assert_eq!(start(), 0);
        commit_at(1_000);
        assert_eq!(start(), 0);

        store.commit(&mut vec![boot_write(&store, Boot(3)).unwrap()]).unwrap();
        commit_at(2_000);
        assert_eq!(start(), 2_000);
        commit_at(3_000);
        assert_eq!(start(), 2_000);
    }

    #[test]
    fn a_copied_descriptor_keeps_no_lock() {
        let directory = tempfile::tempdir().unwrap();
        let first = lock(directory.path()).unwrap();
        let _of_child = first.0.try_clone().unwrap();
        assert!(lock(directory.path()).is_err());

        drop(first);
        assert!(lock(directory.path()).is_ok());
    }
}
