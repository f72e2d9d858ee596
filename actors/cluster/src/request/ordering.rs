//! Decides whether a write may use the protocol that keeps writes in order, and how long it may rely on its read.

use crate::context::node_core::NodeCore;
use ringwork_core::cluster::metadata::features::ORDERED_WRITES;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::module::freshness::Freshness;
use ringwork_platform::time::Moment;
use std::time::Duration;

/// How long a write waits to learn the features of members that are up.
const FEATURES_KNOWN_WITHIN: Duration = Duration::from_secs(2);

/// Whether no member writes as earlier releases do. A node that has just started may not know the features of the
/// others yet. Treating them as old would let a late write or removal replace a newer one.
#[doc(hidden)]
pub async fn are_writes_ordered(node: &NodeCore, deadline: Moment) -> bool {
    is_supported(node, ORDERED_WRITES, deadline).await
}

/// Whether no member lacks a feature. Waits a moment for members that have not announced their features yet.
#[doc(hidden)]
pub async fn is_supported(node: &NodeCore, feature: &str, deadline: Moment) -> bool {
    let mut until = None;
    while !node.metadata.is_active(feature) {
        let metadata = node.metadata.current();
        let view = node.ring.load_full();
        let members = view.state().members().filter(|(_, member)| member.status().is_waited_for());
        let lacking = metadata.lacking(feature, &members.map(|(id, _)| id).collect::<Vec<_>>());

        let now = node.clock.moment();
        let is_late = now >= *until.get_or_insert(deadline.min(now + FEATURES_KNOWN_WITHIN));
        if is_late || lacking.iter().any(|member| metadata.said(*member).is_some()) {
            return false;
        }
        if lacking.iter().all(|member| view.availability(*member) == Availability::Down) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    true
}

/// For the reads of a write that begin now. They and the write each get the time after which a replica counts as late.
pub(crate) fn freshness(node: &NodeCore, round: u32) -> Freshness {
    let usual_ms = 2 * node.peers.command_latencies.longest_command_hedge_delay().as_millis() as u64;
    Freshness::new(node.clock.wall_ms() + node.clock_lag_ms(), usual_ms, round)
}
