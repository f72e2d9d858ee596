//! The state of a node's disk, for operators and for the groups of entities.

use crate::context::node_core::NodeCore;
use ringwork_core::internal::integrity::Scrubbing;
use ringwork_core::module::store::Space;
use std::time::Duration;

/// A commit or a sync that takes this long counts as hung.
const HUNG_AFTER: Duration = Duration::from_secs(10);

/// See [`NodeCore::disk_health`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct DiskHealth {
    /// A commit or a sync has not returned for ten seconds.
    pub is_hung: bool,
    /// Syncs take long.
    pub is_slow: bool,
    /// The node refuses writes for lack of space.
    pub is_full: bool,
    /// Each keyspace that is damaged and not replaced yet, with the cause.
    pub damaged: Vec<String>,
    /// The partitions whose data is being fetched from the other replicas.
    pub partitions_rebuilding: usize,
    /// The search for damage, and the files that it has set aside.
    pub scrubbing: Scrubbing,
}

impl NodeCore {
    /// It does not wait for the disk.
    #[doc(hidden)]
    pub fn disk_health(&self) -> DiskHealth {
        let integrity = self.store.integrity();
        let damaged = integrity.iter().flat_map(|store| store.damaged());
        DiskHealth {
            is_hung: self.is_disk_hung(),
            is_slow: self.storage.is_slow(),
            is_full: self.store.space().is_some_and(Space::is_full),
            damaged: damaged.map(|(keyspace, cause)| format!("{keyspace}: {cause}")).collect(),
            partitions_rebuilding: self.generations.lacking(self.ring.load().state(), self.id).len(),
            scrubbing: integrity.map(|store| store.scrubbing()).unwrap_or_default(),
        }
    }

    /// See [`DiskHealth::is_hung`].
    #[doc(hidden)]
    pub fn is_disk_hung(&self) -> bool {
        self.storage.stalled_for() >= HUNG_AFTER
    }

    /// Whether a keyspace is damaged and not replaced yet.
    pub(crate) fn has_damage(&self) -> bool {
        self.store.integrity().is_some_and(|store| !store.damaged().is_empty())
    }
}
