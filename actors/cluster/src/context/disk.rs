//! The state of a node's disk, for operators and for the groups of entities.

use crate::context::node_core::NodeCore;
use ringwork_core::ids::Partition;
use ringwork_core::internal::backoff::Backoff;
use ringwork_core::internal::capacity::{DiskReport, Fullness, shortfall_after_loss, size_text};
use ringwork_core::internal::integrity::Scrubbing;
use ringwork_core::module::store::{KeyspaceId, Space};
use ringwork_core::routing::quorum::Refusal;
use ringwork_platform::files::FileError;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use ringwork_store::groups::is_of_groups;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// A commit or a sync that takes this long counts as hung.
const HUNG_AFTER: Duration = Duration::from_secs(10);
/// A sender repeats a refused offer within this time.
const REFUSAL_COUNTS_FOR: Duration = Duration::from_secs(30);
/// The free space is measured after each such amount, so smaller writes need no check of their own.
pub(crate) const LARGE_WRITE_BYTES: usize = 1024 * 1024;
/// With this much room, no write is too large.
const AMPLE_BYTES: u64 = 2 * 1024 * 1024 * 1024;

/// The first and the longest pause between two attempts to write one of the node's own files.
const WRITE_PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

type SizeCheck = Box<dyn Fn() -> u64 + Send>;

/// What the parts of a node have said about its disk.
#[derive(Default)]
pub(crate) struct DiskNotes {
    index_sizes: Mutex<Vec<SizeCheck>>,
    /// When a transfer was last refused for lack of room.
    refused_at: Mutex<Option<Moment>>,
    set_aside: Mutex<Vec<String>>,
}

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
    /// The room that the node would lack for its share if another member were removed.
    pub shortfall_after_loss_bytes: u64,
    /// The file system can create hardly any further file.
    pub lacks_inodes: bool,
    /// A transfer to this node waits for room.
    pub refuses_transfers: bool,
    /// The data from before a removal of this node that is not in the cluster, each with what to do.
    pub set_aside: Vec<String>,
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
            shortfall_after_loss_bytes: self.store.space().map(Space::usage).map_or(0, |usage| {
                let (state, data_bytes) =
                    (self.ring.load().state().clone(), usage.data_bytes + self.index_bytes());
                shortfall_after_loss(&state, self.id, self.copies(), data_bytes, usage.spare_bytes())
            }),
            lacks_inodes: self.lacks_inodes(),
            refuses_transfers: self.refuses_transfers(),
            set_aside: locked(&self.modules.disk.set_aside).clone(),
        }
    }

    /// See [`DiskHealth::lacks_inodes`].
    #[doc(hidden)]
    pub fn lacks_inodes(&self) -> bool {
        self.store.space().is_some_and(|space| space.usage().lacks_inodes)
    }

    /// Which writers have to pause.
    #[doc(hidden)]
    #[inline]
    pub fn disk_fullness(&self) -> Fullness {
        self.store.space().map_or(Fullness::Roomy, Space::fullness)
    }

    /// The refusal of a single write that is large enough to use up the reserve. It needs its room twice, in the
    /// journal and in a table, and so do the writes in the queue.
    #[inline]
    pub(crate) fn without_room_for(&self, bytes: impl FnOnce() -> usize) -> Option<Refusal> {
        let room_bytes = Some(self.store.space()?.room_bytes()).filter(|room| *room < AMPLE_BYTES)?;
        let bytes = Some(bytes()).filter(|bytes| *bytes > LARGE_WRITE_BYTES)?;
        (2 * (bytes + self.storage.waiting().1) as u64 > room_bytes).then(|| {
            let (name, size) = (&self.name, size_text(bytes as u64));
            Refusal::Unavailable(format!("the disk of node {name} has no room for a write of {size}"))
        })
    }

    /// Writes a file without which the node cannot follow its cluster. On a full disk it waits for room, with backoff.
    pub(crate) async fn write_when_room(
        &self,
        write: impl FnOnce() -> Result<(), FileError> + Clone + Send + 'static,
    ) -> Result<(), FileError> {
        let (first_pause, pause_max) = WRITE_PAUSES;
        let mut pause = first_pause;
        loop {
            match self.spawner.on_pool_for(write.clone()).await {
                Ok(Err(error)) if error.is_disk_full() => {
                    if pause == first_pause {
                        tracing::error!(%error, "a change of the cluster waits for room on the disk");
                    }
                    pause = Backoff::new(pause, pause_max).after(1);
                }
                Ok(written) => return written,
                // The pool is busy.
                Err(_) => {}
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Whether a partition has missed writes, and may fetch them although the disk is nearly full.
    pub(crate) fn may_repair_on_full_disk(&self, partition: Partition) -> bool {
        self.unverified.partitions().contains(&partition)
            && self.store.space().is_some_and(|space| space.usage().has_room_for_repairs())
    }

    /// Adds a check for the size of indexes that lie beside the store, and move with the partitions.
    #[doc(hidden)]
    pub fn report_index_bytes(&self, check: impl Fn() -> u64 + Send + 'static) {
        locked(&self.modules.disk.index_sizes).push(Box::new(check));
    }

    /// See [`DiskHealth::set_aside`].
    #[doc(hidden)]
    pub fn report_set_aside(&self, findings: Vec<String>) {
        *locked(&self.modules.disk.set_aside) = findings;
    }

    fn index_bytes(&self) -> u64 {
        locked(&self.modules.disk.index_sizes).iter().map(|check| check()).sum()
    }

    pub(crate) fn note_lack_of_room(&self) {
        if !self.refuses_transfers() {
            tracing::warn!("transfers to this node wait, because its disk has no room for them");
        }
        *locked(&self.modules.disk.refused_at) = Some(self.clock.moment());
    }

    fn refuses_transfers(&self) -> bool {
        locked(&self.modules.disk.refused_at).is_some_and(|at| self.clock.moment() < at + REFUSAL_COUNTS_FOR)
    }

    /// Whether this node has to give data away before it can take more.
    pub(crate) fn lacks_room(&self) -> bool {
        self.disk_fullness() > Fullness::Roomy || self.refuses_transfers()
    }

    /// `None` if the node has no disk, or the system does not tell its size.
    pub(crate) fn disk_report(&self) -> Option<DiskReport> {
        let space = self.store.space()?;
        let usage = Some(space.usage()).filter(|usage| usage.disk_bytes > 0)?;
        let state = self.ring.load().state().clone();

        let (mut partitions, mut groups) = (BTreeMap::<Partition, u64>::new(), BTreeMap::<u16, u64>::new());
        let held = Vec::from_iter(state.held_by(self.id));
        let index_share_bytes = self.index_bytes() / held.len().max(1) as u64;
        partitions.extend(held.into_iter().map(|partition| (partition, index_share_bytes)));
        for (keyspace, bytes) in space.keyspace_bytes() {
            match &keyspace {
                KeyspaceId::Vnode { partition, .. } if is_of_groups(&keyspace) => {
                    *groups.entry(partition.0).or_default() += bytes;
                }
                KeyspaceId::Vnode { partition, .. } => *partitions.entry(*partition).or_default() += bytes,
                KeyspaceId::Node => {}
            }
        }

        let reclaimable_bytes = usage.used_bytes.saturating_sub(usage.data_bytes);
        Some(DiskReport {
            size_bytes: usage.disk_bytes,
            used_bytes: usage.disk_bytes.saturating_sub(usage.free_bytes + reclaimable_bytes),
            spare_bytes: usage.spare_bytes(),
            partitions: partitions.into_iter().collect(),
            lacking: self.generations.lacking(&state, self.id).into_iter().collect(),
            groups: groups.into_iter().collect(),
        })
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
