//! The state of a node's disk, as the status, the overview and the metrics show it.

use ringwork_cluster::context::node_core::NodeCore;
use ringwork_platform::metrics::Metrics;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A report names so many damaged keyspaces.
const NAMED_MAX: usize = 5;

/// What is wrong with the disk of a node, and what the node does about it.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DiskState {
    /// `ok`, or the worst of `hung`, `damaged`, `full`, `healing` and `slow`.
    pub(crate) state: String,
    /// A write or a sync has not returned for ten seconds.
    pub hung: bool,
    /// Syncs take 100 ms or more.
    pub slow: bool,
    /// The keyspaces that are damaged and not replaced yet.
    pub keyspaces_damaged: usize,
    /// The first of them, each with the cause.
    pub damage: Vec<String>,
    /// The partitions whose data is being fetched from the other replicas.
    pub partitions_rebuilding: usize,
    /// The directories in `store.damaged`: one for each damaged keyspace, journal or file that was set aside.
    pub kept_for_inspection: u64,
    /// Their size.
    pub kept_bytes: u64,
    /// The room that the node would lack for its share if another member were removed.
    pub shortfall_after_loss_bytes: u64,
    /// The file system can create hardly any further file.
    pub lacks_inodes: bool,
    /// A transfer to this node waits for room.
    pub refuses_transfers: bool,
    /// The data from before a removal of this node that is not in the cluster, each with what to do.
    pub set_aside: Vec<String>,
    /// How often all tables have been verified since the start.
    pub(crate) scrub_passes: u64,
}

impl DiskState {
    pub(crate) fn of(core: &NodeCore) -> Self {
        let health = core.disk_health();
        let troubles = [
            (health.is_hung, "hung"),
            (!health.damaged.is_empty(), "damaged"),
            (health.is_full, "full"),
            (health.partitions_rebuilding > 0, "healing"),
            (health.is_slow, "slow"),
        ];

        Self {
            state: troubles.into_iter().find(|(applies, _)| *applies).map_or("ok", |(_, word)| word).into(),
            hung: health.is_hung,
            slow: health.is_slow,
            keyspaces_damaged: health.damaged.len(),
            damage: health.damaged.into_iter().take(NAMED_MAX).collect(),
            partitions_rebuilding: health.partitions_rebuilding,
            kept_for_inspection: health.scrubbing.kept,
            kept_bytes: health.scrubbing.kept_bytes,
            shortfall_after_loss_bytes: health.shortfall_after_loss_bytes,
            lacks_inodes: health.lacks_inodes,
            refuses_transfers: health.refuses_transfers,
            set_aside: health.set_aside,
            scrub_passes: health.scrubbing.passes,
        }
    }
}

pub(super) fn add_metrics(core: &NodeCore, metrics: &mut Metrics) {
    let health = core.disk_health();
    for (name, help, value) in [
        ("disk_hung", "Whether a write or a sync has not returned for ten seconds.", health.is_hung.into()),
        ("disk_slow", "Whether syncs take 100 ms or more.", health.is_slow.into()),
        (
            "store_keyspaces_damaged",
            "Keyspaces that are damaged and not replaced yet.",
            health.damaged.len() as u64,
        ),
        (
            "store_partitions_rebuilding",
            "Partitions whose data is being fetched from the other replicas.",
            health.partitions_rebuilding as u64,
        ),
        (
            "store_damage_kept",
            "Damaged keyspaces, journals and files in `store.damaged`.",
            health.scrubbing.kept,
        ),
        ("store_damage_kept_bytes", "Size of `store.damaged`.", health.scrubbing.kept_bytes),
        (
            "disk_shortfall_after_loss_bytes",
            "Room that the node would lack for its share if another member were removed.",
            health.shortfall_after_loss_bytes,
        ),
        (
            "disk_refuses_transfers",
            "Whether a transfer to the node waits for room.",
            health.refuses_transfers.into(),
        ),
        (
            "stores_set_aside",
            "Stores from before a removal of the node whose data is not in the cluster.",
            health.set_aside.len() as u64,
        ),
    ] {
        metrics.gauge(name, help).set(value);
    }

    metrics.counter("scrub_passes", "How often all tables have been verified.").set(health.scrubbing.passes);
    metrics
        .counter("scrub_bytes", "Bytes of tables that were verified.")
        .set(health.scrubbing.verified_bytes);
}
