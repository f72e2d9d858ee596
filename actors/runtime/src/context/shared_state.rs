//! State that a few parts of a node share across threads, by subject.

use crate::context::awaited::AwaitedNodes;
use crate::context::detours::Detours;
use crate::context::latencies::PeerLatencies;
use arc_swap::ArcSwap;
use ringwork_core::ids::Partition;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64};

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

/// Written by the gossip agent and the ring manager, and read by vnodes and the handoff manager.
#[derive(Default)]
pub(crate) struct CompletenessState {
    /// The completeness epoch: how often all replicas of this node became incomplete. Raised before any other node can
    /// see this node as up again.
    pub(crate) epoch: AtomicU64,
    /// How often a member came back in a new life. What it took in as hints for this node is then unknown.
    pub(crate) returns: AtomicU64,
    /// How often a member was found silent or restarted, this node included. It may have lost copies of writes.
    pub(crate) failures: AtomicU64,
    /// Other nodes have been told, or are being told, that this node stops. From then on no replica here is complete.
    pub(crate) leaving: AtomicBool,
    /// Partitions of this node for which other members may have hints, as last published by the ring manager.
    pub(crate) maybe_hinted: ArcSwap<BTreeSet<Partition>>,
    /// The life of this node as the failure detector announces it.
    pub(crate) generation: AtomicU64,
}

/// Shared by the checks for old data and by vnodes, which take new actor ids after a rollback.
#[derive(Default)]
pub(crate) struct OldDataState {
    /// A check whether another process has this node's identity is running.
    pub(crate) looks_for_twin: AtomicBool,
    /// The cluster has shown since this start that the data directory is an old copy.
    pub(crate) set_back: AtomicBool,
    /// Set by every write that this node coordinates, and cleared while it sees a majority.
    pub(crate) has_written: AtomicBool,
    /// There are other members, and none has been reached since this start.
    pub(crate) alone: AtomicBool,
}
