//! Nodes for which requests wait and cannot end without them. The gossip agent reads this table, because such a node is
//! found down sooner than others. This module knows neither requests nor the failure detector.

use ringwork_core::ids::NodeId;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// How often a request checks which nodes it still waits for.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// The nodes that requests have waited for since the gossip agent's last tick.
#[derive(Default)]
pub(crate) struct AwaitedNodes(Mutex<BTreeSet<NodeId>>);

impl AwaitedNodes {
    /// Requests wait for these nodes.
    pub(crate) fn note(&self, nodes: impl IntoIterator<Item = NodeId>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend(nodes);
    }

    /// The nodes that were noted since the last call.
    pub(crate) fn take(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
