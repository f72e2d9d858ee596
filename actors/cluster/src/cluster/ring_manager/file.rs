//! The file of the cluster state. It is written completely or not at all, and the previous version is kept beside it.
//! This module decides what a start reads, and how it reads the file of an older release.

use ringwork_core::cluster::membership::{ClusterState, Member};
use ringwork_core::ids::{ClusterId, NodeId};
use ringwork_core::limits::RING_SIZE_MAX;
use ringwork_core::ring::RingSize;
use ringwork_core::wire::Kind;
use ringwork_platform::files::{self, FileError};
use ringwork_store::start_error::StartError;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

const RING_FILE_VERSION: u16 = 2;

/// The path of the file; `None` for a node that stores nothing.
pub type RingFile = Option<PathBuf>;

/// The format of the first release: a ring with one owner for each partition, without a cluster.
#[derive(Serialize, Deserialize)]
struct RingV1 {
    cluster: ClusterId,
    size: RingSize,
    owners: Vec<NodeId>,
}

/// Reads the cluster state from the file. If there is none, creates a cluster with this node as its only member, and
/// syncs it to the file. A stored ring with another size than `size` is an error, unless `any_will_do`, because the
/// size of a ring is fixed.
pub fn load_or_create(
    file: &RingFile,
    size: RingSize,
    any_will_do: bool,
    node: NodeId,
    member: Member,
    cluster: impl FnOnce() -> std::io::Result<ClusterId>,
) -> Result<ClusterState, StartError> {
    let kept = match file {
        Some(path) => {
            files::read_versions(path, Kind::Ring, RING_FILE_VERSION, |version, body| match version {
                1 => {
                    let ring: RingV1 = ringwork_core::wire::codec::decode(body)?;
                    debug_assert!(ring.owners.len() <= RING_SIZE_MAX as usize);
                    Ok(ClusterState::born(ring.cluster, ring.size, node, member.clone()))
                }
                _ => ringwork_core::wire::codec::decode(body),
            })?
        }
        None => None,
    };

    if let Some(state) = kept {
        if state.size() != size && !any_will_do {
            return Err(StartError::RingSize { configured: size, kept: state.size(), file: file.clone() });
        }
        return Ok(state);
    }

    let cluster = cluster().map_err(StartError::Randomness)?;
    let state = ClusterState::born(cluster, size, node, member);
    keep(file, &state)?;
    tracing::info!(%cluster, partitions = size.count(), "this node has an empty data directory");
    Ok(state)
}

/// Reads a file of the present format.
pub fn read(path: &std::path::Path) -> Result<Option<ClusterState>, FileError> {
    files::read_whole(path, Kind::Ring, RING_FILE_VERSION)
}

/// Writes the state to its file and syncs it.
pub fn keep(file: &RingFile, state: &ClusterState) -> Result<(), FileError> {
    match file {
        Some(path) => files::write_whole(path, Kind::Ring, RING_FILE_VERSION, state),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::cluster::membership::Status;

    #[test]
    fn the_first_releases_ring_becomes_a_cluster_of_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ring");
        let (me, cluster) = (NodeId([1; 16]), ClusterId([2; 16]));
        let size = RingSize::try_from(8).unwrap();
        let old = RingV1 { cluster, size, owners: vec![me; 8] };
        files::write_whole(&path, Kind::Ring, 1, &old).unwrap();
        let member = Member::new("n1", "127.0.0.1:1", None, Status::Valid, me).unwrap();
        let state =
            load_or_create(&Some(path), size, false, me, member, || unreachable!("there is a ring")).unwrap();
        assert_eq!((state.cluster(), state.held_by(me).count()), (cluster, 8));
    }
}
