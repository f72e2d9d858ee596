//! `start --salvage`: a new, single node that serves what can be read in the `store.damaged` of another data
//! directory, or in the store that a removed node has left. The usual commands then export or back up that data. The
//! data in the other directory is not changed.

use super::next_identity::is_set_aside;
use crate::node::{DataLocation, NodeOptions};
use ringwork_cluster::cluster::{metadata_manager, ring_manager};
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::NodeId;
use ringwork_core::module::store::{KeyspaceId, Store};
use ringwork_platform::files::io_error;
use ringwork_store::engine::disk::{DiskOptions, DiskStore};
use ringwork_store::engine::kept;
use ringwork_store::start_error::StartError;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// It keeps later starts from running the salvaged timers and effects, which the real cluster has run.
pub(super) const FILE: &str = "salvaged";
/// The namespaces of the metadata without which objects and documents cannot be read begin like this.
const DEFINITIONS: [&str; 2] = ["kv-", "search-"];
/// In the new data directory, while it is filled: a copy of the removed node's store.
const COPY_DIRECTORY: &str = "store.salvaging";
const CACHE_BYTES: u64 = 4 * 1024 * 1024;

/// What was found in the other directory.
pub(super) struct Salvage {
    trees: Vec<(KeyspaceId, PathBuf)>,
    /// The copy of a removed node's store, and its directory.
    former: Option<(DiskStore, PathBuf)>,
    definitions: Metadata,
}

impl Salvage {
    /// Checks both directories, and gives the new node the ring size of the other.
    pub(super) fn prepare(source: &Path, options: &mut NodeOptions) -> Result<Self, StartError> {
        let refused = |why: &str| StartError::Mismatch(format!("--salvage {}: {why}", source.display()));
        let target = match &options.keep {
            DataLocation::Directory { path, .. } if !path.join("identity").exists() => path,
            _ => return Err(refused("it needs a new data directory; name one with --data-dir")),
        };
        if options.cluster.as_ref().is_some_and(|cluster| !cluster.seeds.is_empty()) {
            return Err(refused("the node must stay alone; start it without --join and cluster.seeds"));
        }

        let trees = kept::trees(&source.join("store"));
        let is_of_removed_node = is_set_aside(source);
        if trees.is_empty() && !is_of_removed_node {
            return Err(refused(
                "no tables were set aside there; name the data directory that has store.damaged, or a directory in \
                 its 'removed'. A single node sets tables aside at its start with --accept-loss",
            ));
        }
        let state = ring_manager::file::read(&source.join("ring"))?
            .ok_or_else(|| refused("its file 'ring' is missing"))?;
        let metadata = metadata_manager::file::load(&Some(source.join("metadata")), state.cluster())?;

        fs::create_dir_all(target)
            .and_then(|()| File::create(target.join(FILE))?.sync_all())
            .map_err(io_error(target))?;
        let former = is_of_removed_node.then(|| open_copy(source, target)).transpose()?;
        options.ring_size = state.size();
        let definitions = metadata.only(|name| DEFINITIONS.iter().any(|prefix| name.starts_with(prefix)));
        Ok(Self { trees, former, definitions })
    }

    /// Fills the new node. It then treats the rows as after a loss that an operator has accepted.
    pub(super) fn load(
        self,
        store: &dyn Store,
        metadata: &mut Metadata,
        node: NodeId,
        now_ms: u64,
    ) -> Result<(), StartError> {
        let rows = match self.former {
            Some((former, directory)) => {
                let loaded = kept::load_store(&former, store);
                drop(former);
                fs::remove_dir_all(&directory).map_err(io_error(&directory))?;
                loaded?
            }
            None => kept::load(self.trees, store)?,
        };
        metadata.take_over(&self.definitions, metadata.begin_life(node, HybridTime::at_ms(now_ms)));
        tracing::warn!(
            rows,
            "this node serves salvaged rows, which may be old. It runs no timers, effects or workflows"
        );
        Ok(())
    }
}

/// Opening a store writes to it. The original may be on a full or read-only disk, or be in use.
fn open_copy(source: &Path, target: &Path) -> Result<(DiskStore, PathBuf), StartError> {
    let (original, directory) = (source.join("store"), target.join(COPY_DIRECTORY));
    let _ = fs::remove_dir_all(&directory);
    kept::copy_store(&original, &directory).map_err(|error| {
        let _ = fs::remove_dir_all(&directory);
        StartError::Mismatch(format!(
            "--salvage: cannot copy {} to {}: {error}",
            original.display(),
            directory.display()
        ))
    })?;

    let options = DiskOptions { directory: directory.clone(), cache_bytes: CACHE_BYTES };
    let store = DiskStore::open_damaged(&options, true, 0, |findings| {
        findings.text().inspect(|damage| tracing::warn!(damage, "not all of the store can be salvaged"));
        Ok::<(), StartError>(())
    })?;
    Ok((store, directory))
}
