//! State that all parts of a node share: its identity, time, the store, its view of the ring, the connections to other
//! nodes. This module decides nothing. Every actor gets a reference to it, because there are no globals.

use crate::context::completeness::CompletenessState;
use crate::context::founding::Founding;
use crate::context::handoff_monitor::HandoffMonitor;
use crate::context::metadata::{MetadataChange, PublishedMetadata};
use crate::context::modules::Modules;
use crate::context::node_calls::NodeCalls;
use crate::context::repair_monitor::RepairMonitor;
use crate::context::resting::Resting;
use arc_swap::{ArcSwap, ArcSwapOption};
use ringwork_core::clock::hybrid::{HybridTime, Stamp};
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::{Boot, Generation, NodeId, Partition, RequestId};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::capacity::Fullness;
use ringwork_core::module::keyspace::cache::CacheBudget;
use ringwork_core::module::store::Store;
use ringwork_core::routing::preflist::RingView;
use ringwork_core::routing::quorum::{QuorumDefaults, Refusal};
use ringwork_net::Network;
use ringwork_net::cluster_clock::ClusterClock;
use ringwork_net::peer_state::PeerState;
use ringwork_net::{Responder, TransferStream};
use ringwork_platform::pause_detector::PauseDetector;
use ringwork_platform::post::Port;
use ringwork_platform::randomness::Randomness;
use ringwork_platform::spawner::Spawner;
use ringwork_platform::telemetry::Telemetry;
use ringwork_platform::ticker::Ticker;
use ringwork_platform::time::{Clock, HybridClock};
use ringwork_store::Storage;
use ringwork_store::generations::Generations;
use ringwork_store::hinted::HintedPartitions;
use ringwork_store::incarnation::{OldDataState, boot_write};
use ringwork_store::refills::Refills;
use ringwork_store::unverified::Unverified;
use std::any::Any;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// Bounds of a node's queues.
#[derive(Clone, Copy, Debug)]
pub struct NodeLimits {
    /// Requests on their way to one vnode.
    pub vnode_in_flight_max: usize,
    /// Requests on their way to one vnode master.
    pub master_in_flight_max: usize,
    /// Threads of the worker pool.
    pub pool_threads: usize,
    /// Jobs that may wait for them.
    pub pool_queue_max: usize,
    /// Live streams on this node.
    pub watchers_max: usize,
    /// Items in one batch of a transfer out of this node; at most [`ringwork_core::limits::BATCH_ITEMS_MAX`].
    pub handoff_batch_items_max: usize,
}

impl Default for NodeLimits {
    fn default() -> Self {
        Self {
            vnode_in_flight_max: 1000,
            master_in_flight_max: 10_000,
            pool_threads: 2,
            pool_queue_max: 256,
            watchers_max: 1024,
            handoff_batch_items_max: ringwork_core::limits::BATCH_ITEMS_MAX,
        }
    }
}

/// Why a node stops although no operator asked for it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ending {
    /// It cannot continue, because required data cannot be written.
    Failed(String),
    /// It is no longer a member of its cluster.
    Departed(String),
}

impl Ending {
    /// The node was removed; `what` names the cluster and the node that reported it.
    pub fn removed(what: &str) -> Self {
        Self::Departed(format!(
            "{what}: it had left, or it did not answer and was taken for lost ('{PROGRAM} cluster force-replace', \
             'force-remove'). That is final. Its data directory is kept as it is, and is no part of the cluster any \
             more; to use this machine again move it away and start the node with an empty data directory"
        ))
    }
}

/// Messages to the ring manager from parts that do not import it.
pub enum RingNotice {
    /// A request carried an ownership that this node did not know: ask the holder for its state.
    Heard(Ownership),
    /// The set of hinted partitions on this node has changed.
    HintedChanged,
    /// Another member has heard of later commits than the store has.
    RolledBack,
}

/// Messages to the handoff manager from parts that do not import it.
pub enum HandoffNotice {
    /// Something has changed that may affect transfers: the cluster state, availability, data on this node, a setting.
    Look,
    /// These partitions have data and are to be passed on.
    Filled(BTreeSet<Partition>),
    /// A node has connected to offer a transfer.
    Connected(NodeId, TransferStream),
    /// A member asks this node to repair its partitions: pairs of partition and source partition.
    RepairWanted(NodeId, Vec<(Partition, Partition)>, Responder),
}

/// References between parts of the node that are only known once they have started.
pub struct Started {
    /// The connections to other nodes.
    pub network: Option<Network>,
    /// The mailbox of the ring manager.
    pub ring: Port<RingNotice>,
    /// The mailbox of the metadata manager.
    pub metadata: Port<MetadataChange>,
    /// Names of the services that run here.
    pub services: Vec<&'static str>,
    /// Dropped together with this value, because it holds references to the node.
    pub _holds: Box<dyn Any + Send + Sync>,
}

/// The state that all parts of a node share.
pub struct NodeCore {
    /// The id of this node.
    pub id: NodeId,
    /// The node's name, as shown to people.
    pub name: String,
    /// The number of this start.
    pub boot: Boot,
    /// What stamps have in place of the boot number: random, because a data directory that was put back from a copy
    /// gets a boot number for the second time, and its clock may go through the same times again.
    pub stamp_life: Boot,
    /// Time. The wall clock is the machine's, unless a majority of the other members disagrees with it.
    pub clock: Clock,
    /// The clocks of the other members.
    pub cluster_clock: Arc<ClusterClock>,
    /// Schedules periodic work.
    pub ticker: Ticker,
    /// The node's hybrid logical clock, whose time never goes back.
    pub hybrid: Arc<HybridClock>,
    /// Random bytes.
    pub randomness: Randomness,
    /// The ring view.
    pub ring: Arc<ArcSwap<RingView>>,
    /// The queue for writes to the store.
    pub storage: Storage,
    /// The store, for opening keyspaces and for snapshots.
    pub store: Arc<dyn Store>,
    /// Starts work on the node's threads.
    pub spawner: Spawner,
    /// Counters.
    pub telemetry: Arc<Telemetry>,
    /// Bounds.
    pub limits: NodeLimits,
    /// Quorums for requests that do not name any.
    pub quorum: QuorumDefaults,
    /// Status and settings of transfers.
    pub handoff: Arc<HandoffMonitor>,
    /// The metadata: settings, properties and features that all members share.
    pub metadata: PublishedMetadata,
    /// Status and settings of anti-entropy.
    pub repair: Arc<RepairMonitor>,
    /// Hinted partitions: those of which this node has data without holding them.
    pub strays: HintedPartitions,
    /// The handlers of questions to this whole node.
    pub calls: NodeCalls,
    /// Vnodes that do not run after a panic or a failed start.
    pub resting: Resting,
    /// Partitions that may lack acknowledged writes since the machine went down.
    pub unverified: Unverified,
    /// Which partitions of the services in memory have their data.
    pub refills: Refills,
    /// The modules and effects that run here.
    pub modules: Modules,
    /// The memory for the caches of all vnodes.
    pub caches: Arc<CacheBudget>,
    /// How the other nodes answer requests.
    pub peers: PeerState,
    /// What decides whether the replicas here are complete.
    pub completeness: CompletenessState,
    /// What shows that the data directory is old or a copy.
    pub old_data: OldDataState,
    /// Whether this process was stopped or suspended a moment ago.
    pub pause_detector: PauseDetector,
    /// The services that have a health check. Only these can come and go while a process runs.
    pub checked_services: OnceLock<BTreeSet<&'static str>>,
    /// Empty until the parts have started, and again after the stop, because it holds references to the node.
    pub started: ArcSwapOption<Started>,
    /// The data generations of each partition on this node.
    pub generations: Arc<Generations>,
    /// The mailbox of the handoff manager. Empty until it has started, and again after the stop.
    pub handoff_manager: ArcSwapOption<Port<HandoffNotice>>,
    /// The id of the next request that this node coordinates. Tickets use it, too.
    pub requests: AtomicU64,
    /// True once the node has begun to stop.
    pub stopping: AtomicBool,
    /// The ring size is only a default: the node takes that of the cluster that it joins.
    pub takes_any_ring_size: bool,
    /// True while the node has seeds but is in no cluster. It then serves no requests.
    pub outside: AtomicBool,
    /// Why the node has to end; `None` until there is a reason.
    pub ending: watch::Sender<Option<Ending>>,
    /// Progress of the search for a cluster.
    pub founding: Founding,
    /// The address that other nodes use to reach this node, once it is known.
    pub address: OnceLock<String>,
}

impl NodeCore {
    /// The number of stored entries that the actors on this node cannot read.
    #[doc(hidden)]
    pub fn entries_unreadable(&self) -> u64 {
        self.modules.entries_unreadable.load(Ordering::Relaxed)
    }

    /// A timestamp that no other event has. It is later than `above`, unless `above` is too far ahead to be believed.
    pub fn stamp_above(&self, above: HybridTime) -> Stamp {
        Stamp { time: self.hybrid.next_above(above), node: self.id, boot: self.stamp_life }
    }

    /// The cluster has seen the boot number `later` of this node. The next start gets a higher one.
    pub(crate) fn count_beyond(&self, later: Boot) {
        let boot = Boot(later.0.saturating_add(1));
        match boot_write(&*self.store, boot) {
            Ok(write) => self.storage.submit(vec![write], true, |_| {}),
            Err(error) => tracing::warn!(%error, "the number of this start cannot be kept"),
        }
    }

    /// How many milliseconds this machine's clock is ahead of the median of all members' clocks; `None` while no other
    /// member has answered.
    pub fn clock_offset_ms(&self) -> Option<i64> {
        self.cluster_clock.offset_ms()
    }

    /// How many milliseconds the clock of any other member may be ahead of this node's.
    pub fn clock_lag_ms(&self) -> u64 {
        self.cluster_clock.lag_ms()
    }

    /// Returns a new request number.
    pub fn next_request(&self) -> RequestId {
        RequestId(self.requests.fetch_add(1, Ordering::Relaxed))
    }

    /// Whether the node refuses new work because it is stopping.
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Whether the node is in no cluster yet, and therefore serves no requests.
    pub fn is_outside(&self) -> bool {
        self.outside.load(Ordering::Relaxed)
    }

    /// A node's name, as this node knows it.
    pub fn name_of(&self, node: NodeId) -> Arc<str> {
        self.ring.load().name(node)
    }

    /// Drops the references that the node's parts hold to each other, without stopping anything. For callers that have
    /// ended the node's threads or tasks by force, such as a simulated crash, and want to free its memory.
    pub fn abandon(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.started.store(None);
        self.handoff_manager.store(None);
        self.modules.entity_hooks.store(None);
    }

    /// The connections to other nodes; `None` if this node has no cluster address.
    pub fn network(&self) -> Option<Network> {
        self.started.load().as_ref().and_then(|started| started.network.clone())
    }

    /// The number of the live data generation of a partition.
    pub fn generation_of(&self, partition: Partition) -> Generation {
        self.generations.live(partition).map(|live| live.number).unwrap_or_default()
    }

    /// Makes the handoff manager check which transfers are due.
    pub fn look_at_transfers(&self) {
        self.tell_handoff(HandoffNotice::Look);
    }

    /// Sends a notice to the handoff manager. Returns false if there is none, or its mailbox is full.
    pub fn tell_handoff(&self, notice: HandoffNotice) -> bool {
        let manager = self.handoff_manager.load();
        manager.as_ref().is_some_and(|manager| manager.post(notice).is_ok())
    }

    /// Handles an ownership that another node has sent: if it is newer than the one known here, the ring manager is
    /// notified.
    pub(crate) fn learn(&self, partition: Partition, ownership: Ownership) {
        if self.ring.load().ownership(partition).is_some_and(|ours| ours < ownership)
            && let Some(started) = self.started.load().as_ref()
        {
            // The notice is lost if the mailbox is full. The next request with this ownership sends it again.
            let _ = started.ring.post(RingNotice::Heard(ownership));
        }
    }

    /// Records that this node has data of a partition that it does not hold.
    pub(crate) fn note_hinted(&self, partition: Partition) {
        if self.strays.mark(partition)
            && let Some(started) = self.started.load().as_ref()
        {
            let _ = started.ring.post(RingNotice::HintedChanged);
        }
    }

    /// Called when unverified partitions have been compared with all other replicas.
    pub(crate) fn note_verified(&self) {
        if self.unverified.partitions().is_empty() {
            tracing::info!(
                "all partitions that may have missed writes have been compared with the other replicas"
            );
            match Unverified::end(&*self.store) {
                Ok(end) => self.storage.submit(vec![end], false, |_| {}),
                // The next start then compares them once more.
                Err(error) => tracing::warn!(%error, "cannot record that all partitions were compared"),
            }
            // Another thread may have stored the flag just before it was removed.
            if !self.unverified.partitions().is_empty() {
                self.store_unverified();
            }
        }
        self.note_complete();
    }

    /// Records that a replica has refused a write that the other replicas may have taken.
    pub(crate) fn note_missed(&self, service: &'static str, partition: Partition) {
        if self.ring.load().state().was_ever_shared() && self.unverified.missed(service, partition) {
            self.store_unverified();
            self.note_complete();
        }
    }

    /// Records that all replicas of a service here may lack writes that the other replicas have.
    #[doc(hidden)]
    pub fn note_all_missed(&self, service: &'static str) {
        self.ring.load().state().held_by(self.id).for_each(|partition| self.note_missed(service, partition));
    }

    fn store_unverified(&self) {
        match Unverified::mark(&*self.store) {
            Ok(flag) => self.storage.submit(vec![flag], false, |_| {}),
            Err(error) => tracing::warn!(%error, "cannot record that a partition has missed a write"),
        }
    }

    /// The refusal of a write that needs space, if the disk is nearly full.
    pub(crate) fn without_space(&self, writes: bool, adds_data: impl FnOnce() -> bool) -> Option<Refusal> {
        let state = match self.disk_fullness() {
            Fullness::Exhausted if writes && self.lacks_inodes() => "out of inodes; it takes only reads",
            Fullness::Exhausted if writes => "full; it takes only reads",
            Fullness::Full if writes && adds_data() => "nearly full; it takes only reads and deletes",
            _ => return None,
        };
        Some(Refusal::Unavailable(format!("the disk of node {} is {state}", self.name)))
    }

    /// Has the ring manager find out again which replicas are complete.
    pub(crate) fn note_complete(&self) {
        if let Some(started) = self.started.load().as_ref() {
            started.ring.post_control(RingNotice::HintedChanged);
        }
    }

    /// Ends the node for this reason, unless it is ending already.
    pub fn end(&self, why: Ending) {
        self.ending.send_if_modified(|ending| {
            let first = ending.is_none();
            if first {
                *ending = Some(why);
            }
            first
        });
    }

    /// Waits until the node has to end, and returns the reason.
    pub async fn ending(&self) -> Ending {
        let mut ending = self.ending.subscribe();
        loop {
            if let Some(why) = ending.borrow_and_update().clone() {
                return why;
            }
            if ending.changed().await.is_err() {
                return Ending::Failed("the node has been taken apart".to_owned());
            }
        }
    }
}
