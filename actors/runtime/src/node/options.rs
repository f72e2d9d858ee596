//! Options of a node, as plain values. This module decides nothing.

use crate::node::NodeBuilder;
use ringwork_cluster::context::automation::AutomationOptions;
use ringwork_cluster::context::handoff_monitor::{HandoffSettings, TransferPriority};
use ringwork_cluster::context::node_core::NodeLimits;
use ringwork_cluster::context::repair_monitor::RepairSettings;
use ringwork_core::module::store::Store;
use ringwork_core::ring::RingSize;
use ringwork_core::routing::quorum::QuorumDefaults;
use ringwork_net::Transport;
use ringwork_platform::randomness::Randomness;
use ringwork_platform::spawner::Placement;
use ringwork_platform::time::Clock;
use ringwork_store::{Durability, QueueLimits};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// The size of the vnodes' caches if there is no block cache to go by.
const VNODE_CACHE_BYTES: usize = 32 * 1024 * 1024;

impl DataLocation {
    /// The size of the caches of all vnodes together: three quarters of the block cache.
    pub(crate) fn vnode_cache_bytes(&self) -> usize {
        match self {
            Self::Directory { cache_bytes, .. } => usize::try_from(cache_bytes / 4 * 3).unwrap_or(usize::MAX),
            _ => VNODE_CACHE_BYTES,
        }
    }
}

/// Where a node keeps its data.
#[derive(Clone)]
pub enum DataLocation {
    /// In a directory, in the embedded engine.
    Directory {
        /// The directory; created when missing.
        path: PathBuf,
        /// Bytes of the engine's block cache.
        cache_bytes: u64,
    },
    /// In memory; gone with the process.
    Nowhere,
    /// In a store that the caller has created. The files of the node are kept in `directory`, if given.
    Given {
        /// The store.
        store: Arc<dyn Store>,
        /// The directory for identity, ring and the other files.
        directory: Option<PathBuf>,
        /// The boot id of the machine that the store is on, if it is not this machine. Writes that were not synced
        /// under an earlier boot id may be lost.
        machine_boot: Option<String>,
    },
}

#[doc(hidden)]
#[deprecated(note = "use DataLocation")]
pub use DataLocation as Keep;

/// How a node connects to others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterOptions {
    /// Where it listens for other nodes.
    pub listen: SocketAddr,
    /// The address that others use to reach it, host:port; `None`: `listen`.
    pub advertise: Option<String>,
    /// Addresses of members. A node that is in no cluster yet joins through any of them.
    pub seeds: Vec<String>,
    /// Its location, such as a rack or data center.
    pub location: Option<String>,
}

/// All options of a node.
#[derive(Clone)]
pub struct NodeOptions {
    /// The node's name, as shown to people.
    pub name: String,
    /// Where its data is kept.
    pub keep: DataLocation,
    /// The store is lost: begin with an empty one, keep the identity, and fetch the data of the node's partitions from
    /// the other replicas.
    pub rebuild: bool,
    /// Number of partitions of a new ring.
    pub ring_size: RingSize,
    /// How it connects to other nodes; `None`: it has no cluster address and stays alone.
    pub cluster: Option<ClusterOptions>,
    /// When an acknowledgement may be sent.
    pub durability: Durability,
    /// Bounds of the storage queue.
    pub queue: QueueLimits,
    /// Other bounds.
    pub limits: NodeLimits,
    /// On which threads actors run.
    pub placement: Placement,
    /// Number of replicas and quorums for requests that do not name any.
    pub quorum: QuorumDefaults,
    /// How many transfers run at a time, and how fast, until an operator changes it.
    pub handoff: HandoffSettings,
    /// The features that this node publishes: [`ringwork_core::cluster::metadata::features::own`], or fewer, to act as
    /// an older release.
    pub features: BTreeSet<String>,
    /// How replicas are compared. A node without a cluster address keeps no hash trees.
    pub repair: RepairSettings,
    /// The source of time.
    pub clock: Clock,
    /// The source of random bytes.
    pub randomness: Randomness,
    /// The transport for connections to other nodes.
    pub transport: Transport,
}

impl NodeBuilder {
    /// Says that [`NodeOptions::ring_size`] is only a default, for a cluster that this node creates. An existing ring
    /// keeps its size, and a node that joins a cluster takes the size of its ring. Without this call, another size is
    /// refused.
    #[doc(hidden)]
    pub fn take_any_ring_size(mut self) -> Self {
        self.takes_any_ring_size = true;
        self
    }

    /// Lets the cluster change its membership without an operator. The node must be stopped when it has departed, and
    /// then be started again.
    #[doc(hidden)]
    pub fn automatic(mut self, options: AutomationOptions) -> Self {
        self.automation = Some(options);
        self
    }

    /// Lets a node without other copies start with a damaged store, and go on with what can be read.
    #[doc(hidden)]
    pub fn accept_loss(mut self) -> Self {
        self.accepts_loss = true;
        self
    }

    /// Fills a new node with what can be read in the `store.damaged` of another data directory.
    #[doc(hidden)]
    pub fn salvage(mut self, directory: PathBuf) -> Self {
        self.salvaged_directory = Some(directory);
        self
    }

    /// Deletes the data of modules that the node does not run.
    #[doc(hidden)]
    pub fn drop_modules(mut self, modules: Vec<String>) -> Self {
        self.dropped_modules = modules;
        self
    }

    /// How often all tables are verified and the replicas of entities compared, and how fast.
    #[doc(hidden)]
    pub fn scrub_every(mut self, interval: std::time::Duration, bytes_per_second: u64) -> Self {
        (self.scrub_interval, self.scrub_bytes_per_second) = (interval, bytes_per_second);
        self
    }

    /// Whether transfers or requests have priority, until an operator changes it.
    #[doc(hidden)]
    pub fn transfer_priority(mut self, priority: TransferPriority) -> Self {
        self.transfer_priority = priority;
        self
    }
}
