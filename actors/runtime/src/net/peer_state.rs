//! What a node knows about how the others answer its requests.

use crate::net::awaited::AwaitedNodes;
use crate::net::detours::Detours;
use crate::net::latencies::PeerLatencies;

/// Shared by coordinators and the gossip agent.
#[derive(Default)]
pub(crate) struct PeerState {
    /// Typical response times of the other nodes.
    pub(crate) latencies: PeerLatencies,
    /// The same for commands that write, including those to this node's own vnodes.
    pub(crate) command_latencies: PeerLatencies,
    /// Nodes for which requests wait.
    pub(crate) awaited: AwaitedNodes,
    /// Nodes that only others can reach.
    pub(crate) detours: Detours,
}
