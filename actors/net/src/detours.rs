//! Nodes that answer others but not this one, because only the path between the two is broken. Requests to them are
//! relayed by a third node. The gossip agent writes this table. It does not know how requests are relayed.

use arc_swap::ArcSwap;
use ringwork_core::ids::NodeId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The nodes that this node reaches only through a relay.
#[derive(Default)]
pub struct Detours {
    /// Whether there are any. Requests read this alone as long as there are none.
    any: AtomicBool,
    nodes: ArcSwap<BTreeSet<NodeId>>,
    /// Counts relayed requests, so that they are spread over the nodes.
    turn: AtomicUsize,
}

impl Detours {
    /// Replaces the table. Returns whether it has changed.
    pub fn set(&self, nodes: BTreeSet<NodeId>) -> bool {
        if **self.nodes.load() == nodes {
            return false;
        }
        let any = !nodes.is_empty();
        self.nodes.store(Arc::new(nodes));
        self.any.store(any, Ordering::Relaxed);
        true
    }

    /// Whether requests to this node have to be relayed.
    pub fn contains(&self, node: NodeId) -> bool {
        self.any.load(Ordering::Relaxed) && self.nodes.load().contains(&node)
    }

    /// A number that grows with each call.
    pub fn next_turn(&self) -> usize {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }
}
