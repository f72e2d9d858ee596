//! Typical response time of each other node, from which requests decide how long to wait before they ask another
//! replica. This module decides the lower and upper limits of that time, and which nodes are so slow that reads ask
//! them last.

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
/// A node is slow if its recent replies have taken this many times as long as those of the median node, and more.
const SLOW_FACTOR: u32 = 2;
const SLOW_MARGIN_MICROS: u32 = 2000;
/// One in this many reads does not avoid slow nodes, so that their recovery is noticed.
const SLOW_NODES_TRIED_EVERY: u32 = 32;

/// The estimate for one node, shared by all requests to it.
pub struct PeerLatency {
    estimate: AtomicU32,
    /// A moving average of the last replies; 0 before the first one.
    recent_micros: AtomicU32,
    is_slow: AtomicBool,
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

        // A sample counts only up to a limit, so that a single pause does not make a node slow.
        let recent = u64::from(self.recent_micros.load(Ordering::Relaxed));
        let sample = (took.as_micros() as u64).min(4 * recent + 1000);
        self.recent_micros.store(((7 * recent + sample) / 8).min(u32::MAX.into()) as u32, Ordering::Relaxed);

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
pub struct PeerLatencies {
    nodes: RwLock<BTreeMap<NodeId, Arc<PeerLatency>>>,
    /// Reads look at this alone as long as no node is slow.
    has_slow_nodes: AtomicBool,
    reads_with_slow_nodes: AtomicU32,
}

impl PeerLatencies {
    /// The estimate for a node.
    pub fn of(&self, node: NodeId) -> Arc<PeerLatency> {
        if let Some(known) = self.nodes.read().unwrap_or_else(PoisonError::into_inner).get(&node) {
            return known.clone();
        }
        let mut all = self.nodes.write().unwrap_or_else(PoisonError::into_inner);
        let first = LatencyEstimate::new(FIRST.as_micros() as u32).to_bits();
        let unknown = || {
            let (recent_micros, is_slow, late) = Default::default();
            Arc::new(PeerLatency { estimate: AtomicU32::new(first), recent_micros, is_slow, late })
        };
        all.entry(node).or_insert_with(unknown).clone()
    }

    /// How long a read waits for these nodes before it asks another one.
    pub fn patience_with(&self, nodes: impl Iterator<Item = NodeId>) -> Duration {
        let all = self.nodes.read().unwrap_or_else(PoisonError::into_inner);
        nodes.filter_map(|node| Some(all.get(&node)?.hedge_delay())).max().unwrap_or(FIRST)
    }

    /// How long a command that writes waits for this node before another one is asked as well. The time for its bytes
    /// is added to that: see [`time_of_bytes`].
    pub fn command_hedge_delay(&self, node: NodeId) -> Duration {
        let all = self.nodes.read().unwrap_or_else(PoisonError::into_inner);
        command_hedge_delay_for(all.get(&node).map(|latency| latency.usual()))
    }

    /// The same for the slowest node.
    pub fn longest_command_hedge_delay(&self) -> Duration {
        let all = self.nodes.read().unwrap_or_else(PoisonError::into_inner);
        command_hedge_delay_for(all.values().map(|latency| latency.usual()).max())
    }

    /// Records that an answer of this node is late.
    pub fn note_late(&self, node: NodeId) {
        self.of(node).late.store(true, Ordering::Relaxed);
    }

    /// Whether an answer of this node is late and none has arrived since.
    pub fn is_late(&self, node: NodeId) -> bool {
        let all = self.nodes.read().unwrap_or_else(PoisonError::into_inner);
        all.get(&node).is_some_and(|latency| latency.late.load(Ordering::Relaxed))
    }

    /// Decides anew which nodes are slow. To be called several times a second.
    pub fn find_slow_nodes(&self) {
        let all = self.nodes.read().unwrap_or_else(PoisonError::into_inner);
        let recent = || all.values().map(|latency| latency.recent_micros.load(Ordering::Relaxed));
        if !self.has_slow_nodes.load(Ordering::Relaxed) && recent().all(|micros| micros <= SLOW_MARGIN_MICROS)
        {
            return;
        }

        // Of two nodes the faster one is the median.
        let mut measured = Vec::from_iter(recent().filter(|micros| *micros > 0));
        measured.sort_unstable();
        let median = measured.get(measured.len().saturating_sub(1) / 2).copied().unwrap_or(0);
        let limit = median.saturating_mul(SLOW_FACTOR).saturating_add(SLOW_MARGIN_MICROS);

        for (latency, micros) in all.values().zip(recent()) {
            latency.is_slow.store(micros > limit, Ordering::Relaxed);
        }
        self.has_slow_nodes.store(measured.last().is_some_and(|micros| *micros > limit), Ordering::Relaxed);
    }

    /// Whether the next read has to ask [`Self::is_slow`].
    #[inline]
    pub fn should_avoid_slow_nodes(&self) -> bool {
        self.has_slow_nodes.load(Ordering::Relaxed)
            && !self
                .reads_with_slow_nodes
                .fetch_add(1, Ordering::Relaxed)
                .is_multiple_of(SLOW_NODES_TRIED_EVERY)
    }

    /// Whether a node has been much slower than the others.
    pub fn is_slow(&self, node: NodeId) -> bool {
        let all = self.nodes.read().unwrap_or_else(PoisonError::into_inner);
        all.get(&node).is_some_and(|latency| latency.is_slow.load(Ordering::Relaxed))
    }

    /// Removes nodes that are no longer members.
    pub fn retain(&self, member: impl Fn(NodeId) -> bool) {
        self.nodes.write().unwrap_or_else(PoisonError::into_inner).retain(|node, _| member(*node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_slow_while_its_replies_keep_being_late() {
        let latencies = PeerLatencies::default();
        let nodes = [1, 2, 3].map(|number| NodeId([number; 16]));
        let slow_after = |replies, micros: [u64; 3]| {
            for (node, micros) in nodes.into_iter().zip(micros) {
                (0..replies).for_each(|_| latencies.of(node).observe(Duration::from_micros(micros)));
            }
            latencies.find_slow_nodes();
            nodes.map(|node| latencies.is_slow(node))
        };

        assert_eq!(slow_after(50, [300, 300, 1500]), [false; 3]);
        assert_eq!(slow_after(1, [300, 900_000, 300]), [false; 3], "one pause");
        assert_eq!(slow_after(10, [300, 300, 40_000]), [false, false, true]);
        assert_eq!((0..64).filter(|_| !latencies.should_avoid_slow_nodes()).count(), 2);

        assert_eq!(slow_after(50, [40_000; 3]), [false; 3], "all are slow");
        assert!(!latencies.should_avoid_slow_nodes());
    }
}
