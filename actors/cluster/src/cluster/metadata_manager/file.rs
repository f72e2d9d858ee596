//! The metadata file. It is written completely or not at all, and the previous version is kept beside it. This module
//! decides what a start reads. The entries also have a copy in the store, so the data is never found without its
//! users, its definitions and its number of copies.

use crate::context::metadata::Origin;
use bytes::Bytes;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::ClusterId;
use ringwork_core::module::store::{KeyspaceId, Store, StoreError, Write, read_stored};
use ringwork_core::wire::{Kind, Wire, stored};
use ringwork_net::revocation;
use ringwork_platform::files::{self, FileError};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

const METADATA_FILE_VERSION: u16 = 1;
/// The namespaces that say whether a login is needed, and who may log in.
pub(super) const SECURING: [&str; 3] = ["settings", "accounts", revocation::NAMESPACE];
/// Key of the copy in the node's keyspace. Earlier releases have copied only those namespaces.
const COPY_KEY: &[u8] = b"security";

/// The file beside the metadata that holds its [`Origin`] while it is in doubt.
const UNCONFIRMED_FILE: &str = "unconfirmed";

#[derive(Serialize, Deserialize)]
struct StoredCopy(Metadata);

impl Wire for StoredCopy {}

/// The path of the file; `None` for a node that stores nothing.
pub type MetadataFile = Option<PathBuf>;

/// Reads the metadata from the file. Returns empty metadata if there is no file, as in a directory of an earlier
/// release, or if it is of a cluster that this node was in before it joined the present one. A damaged file is an
/// error.
pub fn load(file: &MetadataFile, cluster: ClusterId) -> Result<Metadata, FileError> {
    let kept: Option<Metadata> = match file {
        Some(path) => files::read_whole(path, Kind::Metadata, METADATA_FILE_VERSION)?,
        None => None,
    };
    let of_here = kept.filter(|metadata| metadata.cluster() == cluster);
    Ok(of_here.unwrap_or_else(|| Metadata::new(cluster)))
}

/// Writes the metadata to its file and syncs it.
pub(crate) fn keep(file: &MetadataFile, metadata: &Metadata) -> Result<(), FileError> {
    match file {
        Some(path) => files::write_whole(path, Kind::Metadata, METADATA_FILE_VERSION, metadata),
        None => Ok(()),
    }
}

/// Returns the less trusted of `found` and the origin stored by earlier starts, and stores it for the next start.
pub fn keep_origin(file: &MetadataFile, found: Origin) -> Result<Origin, FileError> {
    let Some(path) = file.as_ref().map(|file| file.with_file_name(UNCONFIRMED_FILE)) else {
        return Ok(found);
    };
    let before = files::read_whole(&path, Kind::Directory, 1)?.unwrap_or(Origin::LastRun);
    if found > before {
        files::write_whole(&path, Kind::Directory, 1, &found)?;
    }
    Ok(found.max(before))
}

/// Records that the metadata is confirmed. If that fails, the next start only waits for a member once more.
pub(super) fn forget_origin(file: &MetadataFile) {
    if let Some(file) = file {
        let _ = std::fs::remove_file(file.with_file_name(UNCONFIRMED_FILE));
    }
}

/// Adds the copy in the store, in case the file is missing or older.
pub fn join_copy(metadata: &mut Metadata, store: &dyn Store) -> Result<(), StoreError> {
    let Some(row) = store.open(&KeyspaceId::Node)?.tree.get(COPY_KEY)? else { return Ok(()) };
    if let Some(StoredCopy(copy)) = read_stored("the copy of the metadata", &row)? {
        // This fails for the copy from a cluster that the node was in before.
        let _ = metadata.join(&copy, |_| false);
    }
    Ok(())
}

/// The write that brings the copy in the store up to date, if one is needed.
pub(super) fn copy_write(metadata: &Metadata, store: &dyn Store) -> Result<Option<Write>, StoreError> {
    let copy = metadata.only(|_| true);
    if copy.namespaces().next().is_none() {
        return Ok(None);
    }

    let own = store.open(&KeyspaceId::Node)?;
    let row = stored(&StoredCopy(copy)).map_err(|error| StoreError::Broken(error.to_string()))?;
    let value = Some(Bytes::from(row));
    Ok((own.tree.get(COPY_KEY)? != value).then(|| Write {
        tree: own.slot,
        key: Bytes::from_static(COPY_KEY),
        value,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::clock::hybrid::HybridTime;
    use ringwork_core::cluster::metadata::{At, NamespaceName};
    use ringwork_core::ids::NodeId;

    #[test]
    fn metadata_round_trips_and_damage_error_names_file_and_remedy() {
        let directory = tempfile::tempdir().unwrap();
        let file = Some(directory.path().join("metadata"));
        let (cluster, other) = (ClusterId([1; 16]), ClusterId([2; 16]));
        let mut metadata = load(&file, cluster).unwrap();
        assert_eq!(metadata, Metadata::new(cluster));
        let now = HybridTime::at_ms(1);
        let at = At { life: metadata.begin_life(NodeId([3; 16]), now), now };
        metadata.put(&NamespaceName::try_from("settings").unwrap(), "k", vec![1], at).unwrap();
        keep(&file, &metadata).unwrap();
        assert_eq!(load(&file, cluster).unwrap(), metadata);
        assert_eq!(load(&file, other).unwrap(), Metadata::new(other), "two clusters never mix");
        let path = file.clone().unwrap();
        let mut bytes = std::fs::read(&path).unwrap();
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        let message = load(&file, cluster).unwrap_err().to_string();
        assert!(message.contains("metadata is damaged") && message.contains("Way out"), "{message}");
    }
}
