//! Decides whether a message may go to an actor that has not been probed first. A message that must not run twice
//! cannot be taken back from a replica that hangs, so this is allowed only while that replica is busy replying.

use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::knobs;
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
use std::time::Duration;

/// An actor that has not replied for a hundredth of a second is probed.
const PROBES_PER_SECOND: usize = 100;

/// Messages that are sent for this long after a replica has begun to hang end as unknown. Simulated clients are too
/// slow for the usual time, so some seeds make it longer.
fn trusted_for() -> Duration {
    Duration::from_secs(1) / knobs::bound("probes per second", PROBES_PER_SECOND) as u32
}

/// What one node has seen of the actors of one module.
#[derive(Default)]
pub(crate) struct Responsiveness {
    /// When an actor of each node has last handled a message.
    replied_at: BTreeMap<NodeId, Moment>,
    /// Since when each actor has been sent messages without a probe, and has handled none.
    awaited_since: BTreeMap<Partition, Moment>,
}

impl Responsiveness {
    /// Whether this replica needs no probe now. If so, it counts as awaited.
    pub(crate) fn try_without_probe(&mut self, node: NodeId, partition: Partition, now: Moment) -> bool {
        let is_recent = |at: &Moment| now <= *at + trusted_for();
        self.replied_at.get(&node).is_some_and(is_recent)
            && is_recent(self.awaited_since.entry(partition).or_insert(now))
    }

    /// Records that this replica has handled a message.
    pub(crate) fn note_reply(&mut self, node: NodeId, partition: Partition, now: Moment) {
        self.awaited_since.remove(&partition);
        if self.replied_at.insert(node, now).is_none() {
            // Former members would stay otherwise.
            self.replied_at.retain(|_, at| now <= *at + trusted_for());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_probed_unless_its_node_and_its_actor_reply() {
        let node = NodeId([1; 16]);
        let at = Duration::from_millis;
        let mut seen = Responsiveness::default();
        assert!(!seen.try_without_probe(node, Partition(0), at(0)), "nothing is known");

        seen.note_reply(node, Partition(0), at(0));
        assert!(seen.try_without_probe(node, Partition(1), at(10)));
        assert!(!seen.try_without_probe(node, Partition(2), at(11)), "the node is silent");

        seen.note_reply(node, Partition(0), at(20));
        assert!(!seen.try_without_probe(node, Partition(1), at(21)), "the actor is silent");
        seen.note_reply(node, Partition(1), at(22));
        assert!(seen.try_without_probe(node, Partition(1), at(23)));
    }
}
