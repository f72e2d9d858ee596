//! What a node knows about how the others answer its requests.

use crate::awaited::AwaitedNodes;
use crate::detours::Detours;
use crate::latencies::PeerLatencies;

/// Shared by coordinators and the gossip agent.
#[derive(Default)]
pub struct PeerState {
    /// Typical response times of the other nodes.
    pub latencies: PeerLatencies,
    /// The same for commands that write, including those to this node's own vnodes.
    pub command_latencies: PeerLatencies,
    /// Nodes for which requests wait.
    pub awaited: AwaitedNodes,
    /// Nodes that only others can reach.
    pub detours: Detours,
}
