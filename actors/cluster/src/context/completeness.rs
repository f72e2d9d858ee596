//! What decides whether the replicas of this node are complete.

use arc_swap::ArcSwap;
use ringwork_core::ids::Partition;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// Written by the gossip agent and the ring manager, and read by vnodes and the handoff manager.
#[derive(Default)]
pub struct CompletenessState {
    /// At some time since the start, all replicas here have been complete, and the node has had no fault.
    pub has_caught_up: AtomicBool,
    /// The same, whether or not its program and its disk work.
    pub has_got_writes: AtomicBool,
    /// The node need not catch up to count as in service, because no running member could help it.
    pub is_catching_up_waived: AtomicBool,
    /// Its own faults do not keep it out of service either, because no running member was in service.
    pub are_faults_waived: AtomicBool,
    /// The second since the start in which a probe has last asked the members about that.
    pub waiver_asked_in_second: AtomicU64,
    /// The completeness epoch: how often all replicas of this node became incomplete. Raised before any other node can
    /// see this node as up again.
    pub epoch: AtomicU64,
    /// How often a member came back in a new life. What it took in as hints for this node is then unknown.
    pub returns: AtomicU64,
    /// How often a member was found silent, has restarted, or has been without a connection for a while. This node's
    /// own start counts, too. Copies of writes may have been lost each time.
    pub failures: AtomicU64,
    /// A member that is up has been without a connection for a while, so its copies do not arrive here.
    pub misses_copies: AtomicBool,
    /// Other nodes have been told, or are being told, that this node stops. From then on no replica here is complete.
    pub leaving: AtomicBool,
    /// Partitions of this node for which other members may have hints, as last published by the ring manager.
    pub maybe_hinted: ArcSwap<BTreeSet<Partition>>,
    /// The life of this node as the failure detector announces it.
    pub generation: AtomicU64,
}
