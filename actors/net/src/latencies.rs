//! Typical response time of each other node, from which requests decide how long to wait before they ask another
//! replica. This module decides the lower and upper limits of that time.

use ringwork_core::ids::NodeId;
use ringwork_core::latency::LatencyEstimate;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

/// The estimate before anything was measured.
const FIRST: Duration = Duration::from_millis(20);
/// A read never hedges earlier than this: a shorter delay may only be a thread that woke up late.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(3);
/// A read never waits longer than this before it hedges.
const HEDGE_DELAY_MAX: Duration = Duration::from_millis(100);
/// A command that writes goes to a second replica later than a read does: there it costs more, and leaves more behind.
const COMMAND_HEDGE_DELAY_MIN: Duration = Duration::from_millis(50);
/// The upper limit. If disks are slow on all nodes, a second replica does not help.
const COMMAND_HEDGE_DELAY_MAX: Duration = Duration::from_secs(1);
/// Bytes of a command that a slow disk processes in a microsecond, with three copies under way.
const COMMAND_BYTES_PER_MICROSECOND: u64 = 8;
/// A command may take this many times its usual time before a second replica is asked.
const COMMAND_HEDGE_DELAY_FACTOR: u32 = 3;

/// The estimate for one node, shared by all requests to it.
pub struct PeerLatency {
    estimate: AtomicU32,
    /// An answer was late, and none has arrived since.
    late: AtomicBool,
}

impl PeerLatency {
    /// Adds the time of one reply to the estimate. The peer then no longer counts as late.
    pub fn observe(&self, took: Duration) {
        let mut estimate = self.estimate();
        estimate.observe(took.as_micros() as u64);
        // Losing a sample when two threads write at once does not matter.
        self.estimate.store(estimate.to_bits(), Ordering::Relaxed);
        if self.late.load(Ordering::Relaxed) {
            self.late.store(false, Ordering::Relaxed);
        }
    }

    fn estimate(&self) -> LatencyEstimate {
        LatencyEstimate::from_bits(self.estimate.load(Ordering::Relaxed))
    }

    fn usual(&self) -> Duration {
        Duration::from_micros(self.estimate().micros())
    }

    fn hedge_delay(&self) -> Duration {
        self.usual().clamp(HEDGE_DELAY_MIN, HEDGE_DELAY_MAX)
    }
}

fn command_hedge_delay_for(usual: Option<Duration>) -> Duration {
    (usual.unwrap_or(FIRST) * COMMAND_HEDGE_DELAY_FACTOR)
        .clamp(COMMAND_HEDGE_DELAY_MIN, COMMAND_HEDGE_DELAY_MAX)
}

/// How much longer a command of this size may take: its bytes go to the replica, to its disk, and back with the changed
/// items.
pub fn time_of_bytes(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64 / COMMAND_BYTES_PER_MICROSECOND)
}

/// The estimated response time of each node.
#[derive(Default)]
pub struct PeerLatencies(RwLock<BTreeMap<NodeId, Arc<PeerLatency>>>);

impl PeerLatencies {
    /// The estimate for a node.
    pub fn of(&self, node: NodeId) -> Arc<PeerLatency> {
        if let Some(known) = self.0.read().unwrap_or_else(PoisonError::into_inner).get(&node) {
            return known.clone();
        }
        let mut all = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let first = LatencyEstimate::new(FIRST.as_micros() as u32).to_bits();
        let unknown =
            || Arc::new(PeerLatency { estimate: AtomicU32::new(first), late: AtomicBool::new(false) });
        all.entry(node).or_insert_with(unknown).clone()
    }

    /// How long a read waits for these nodes before it asks another one.
    pub fn patience_with(&self, nodes: impl Iterator<Item = NodeId>) -> Duration {
        let all = self.0.read().unwrap_or_else(PoisonError::into_inner);
        nodes.filter_map(|node| Some(all.get(&node)?.hedge_delay())).max().unwrap_or(FIRST)
    }

    /// How long a command that writes waits for this node before another one is asked as well. The time for its bytes
    /// is added to that: see [`time_of_bytes`].
    pub fn command_hedge_delay(&self, node: NodeId) -> Duration {
        let all = self.0.read().unwrap_or_else(PoisonError::into_inner);
        command_hedge_delay_for(all.get(&node).map(|latency| latency.usual()))
    }

    /// The same for the slowest node.
    pub fn longest_command_hedge_delay(&self) -> Duration {
        let all = self.0.read().unwrap_or_else(PoisonError::into_inner);
        command_hedge_delay_for(all.values().map(|latency| latency.usual()).max())
    }

    /// Records that an answer of this node is late.
    pub fn note_late(&self, node: NodeId) {
        self.of(node).late.store(true, Ordering::Relaxed);
    }

    /// Whether an answer of this node is late and none has arrived since.
    pub fn is_late(&self, node: NodeId) -> bool {
        let all = self.0.read().unwrap_or_else(PoisonError::into_inner);
        all.get(&node).is_some_and(|latency| latency.late.load(Ordering::Relaxed))
    }

    /// Removes nodes that are no longer members.
    pub fn retain(&self, member: impl Fn(NodeId) -> bool) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).retain(|node, _| member(*node));
    }
}
