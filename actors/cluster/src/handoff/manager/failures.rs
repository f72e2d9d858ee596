//! Reports a transfer that keeps failing with an error, such as one that the receiver's module cannot merge.

use super::{CancelReason, HandoffManager, Outcome};
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::{NodeId, Partition};

/// Fewer failures in a row may come from a restart.
const REPORTED_FROM: u32 = 3;

impl HandoffManager {
    pub(super) fn count_failure(&mut self, partition: Partition, to: NodeId, outcome: &Outcome) {
        let Outcome::Cancelled(CancelReason::Failed(why)) = outcome else {
            self.failures.remove(&(partition, to));
            return;
        };

        let count = self.failures.entry((partition, to)).or_default();
        *count = count.saturating_add(1);
        if *count == REPORTED_FROM {
            let to = self.context.node.name_of(to);
            tracing::warn!(partition = partition.0, %to, why, "a transfer keeps failing");
        }
    }

    /// Forgets the transfers that are no longer wanted, and publishes one of the others.
    pub(super) fn show_failures(&mut self) {
        let node = &self.context.node;
        self.failures.retain(|transfer, _| self.setbacks.contains_key(transfer));

        let is_up = |to| node.ring.load().availability(to) == Availability::Up;
        let failing = self.failures.iter().find(|((_, to), count)| **count >= REPORTED_FROM && is_up(*to));
        node.handoff.set_failure(failing.map(|(transfer @ (partition, to), _)| {
            let why = &self.setbacks[transfer];
            format!("its transfer of partition {partition} to {} keeps failing: {why}", node.name_of(*to))
        }));
    }
}
