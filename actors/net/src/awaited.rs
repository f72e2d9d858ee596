//! Nodes for which requests wait and cannot end without them. The gossip agent reads this table, because such a node is
//! found down sooner than others. This module knows neither requests nor the failure detector.

use ringwork_core::ids::NodeId;
use ringwork_platform::locks::locked;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

/// How often a request checks which nodes it still waits for.
pub const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// The nodes that requests have waited for since the gossip agent's last tick.
#[derive(Default)]
pub struct AwaitedNodes(Mutex<BTreeSet<NodeId>>);

impl AwaitedNodes {
    /// Requests wait for these nodes.
    pub fn note(&self, nodes: impl IntoIterator<Item = NodeId>) {
        locked(&self.0).extend(nodes);
    }

    /// The nodes that were noted since the last call.
    pub fn take(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut locked(&self.0))
    }
}
