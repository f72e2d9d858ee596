//! Numbers of the message families between nodes. They never change. The module that sends a family defines its
//! content.

/// A request to a vnode, and its reply: `remote`. Request connection.
pub const VNODE: u16 = 1;
/// A datagram of the failure detector. Control connection, one way.
pub const DETECTOR: u16 = 2;
/// Gossip about the cluster state: `gossip_agent`. Control connection, one way.
pub const GOSSIP: u16 = 3;
/// A node that is no member yet asks to join: `joining`. Allowed for guests.
pub const JOIN: u16 = 4;
/// A request by an operator to the claimant: `claimant`. Control connection.
pub const ADMINISTRATION: u16 = 5;
/// Asks for the hinted partitions of a node. Control connection.
pub const HINTED: u16 = 6;
/// An ownership notice: which partitions were passed on, and were complete at the sender. Control connection, one way.
pub const OWNERSHIP_NOTICE: u16 = 7;

/// All messages on the connection of a transfer: `handoff`, core's transfer messages.
pub const TRANSFER: u16 = 8;
/// Asks for a repair: for the data that both nodes should have. `handoff`. Control connection.
pub const REPAIR: u16 = 9;
/// A request for a page of a listing to a vnode, and its reply: `remote/listing`. Request connection.
pub const COVERAGE: u16 = 11;
/// Gossip about metadata: `metadata_manager`. Control connection, one way. Releases that do not know it drop it.
pub const METADATA: u16 = 12;

/// Questions of an exchange about hash trees and items: `repair`. Request connection.
pub const TREES: u16 = 10;

/// An introduction: a member that is unknown to the receiver sends its cluster state. `introduction`. Allowed for
/// guests.
pub const INTRODUCTION: u16 = 13;

/// A root comparison: `repair`. Request connection. Releases that do not know it drop it.
pub const ROOTS: u16 = 14;

/// Asks for the clock of the other machine: `cluster_clock`. Control connection. Releases that do not know it drop it.
pub const CLOCK: u16 = 15;

/// The founder of a cluster asks whether the other node is a member of one: `founding`. Allowed for guests. Releases
/// that do not know it drop it.
pub const STANDING: u16 = 16;

/// Asks another member to join the cluster of a given node, because this cluster joins it: `founding`. Control
/// connection.
pub const GOING_OVER: u16 = 17;

/// A question of a module to a whole node: `node_calls`. Request connection. Releases that do not know it drop it.
pub const MODULE: u16 = 18;

/// A request to a vnode that the receiver passes on to another node: `relay`. Request connection.
pub const RELAY: u16 = 19;

/// When the cluster ran, and how far the stores of sender and receiver have come: `old_data`. Both connections, one
/// way. Releases that do not know it drop it.
pub const PROGRESS: u16 = 20;

/// As [`VNODE`], after the id of a client's request. Only sent to nodes that have announced support for it.
pub const TRACED_VNODE: u16 = 21;

/// Raft messages and calls of entities: the crate `ringwork-entity`. Request connection. Other programs drop it.
#[doc(hidden)]
pub const GROUPS: u16 = 22;

/// A node that wants to join asks for the cluster's record: `compatibility`. Allowed for guests. Releases that do not
/// know it drop it.
pub const RECORD: u16 = 23;
/// A member tells a stranger which node it has expected at that address: `displaced`. Allowed for guests. Releases that
/// do not know it drop it.
pub const EXPECTED: u16 = 24;
/// A node with an empty volume asks whether it may go on as the member that has its name: `automation`. Allowed for
/// guests. Releases that do not know it drop it.
#[doc(hidden)]
pub const SUCCESSION: u16 = 25;
/// As [`VNODE`], after the cause of a request whose trace is sampled. Only sent to nodes that have announced support
/// for it.
#[doc(hidden)]
pub const SAMPLED_VNODE: u16 = 26;

/// The confirmed time, and the deletions that may be forgotten: `old_data`. Both connections, one way. Not sent to
/// releases that are known to lack it.
#[doc(hidden)]
pub const FORGOTTEN: u16 = 27;

/// Tries whether large packets arrive: `reachability`. Allowed for guests. Releases that do not know it drop it.
#[doc(hidden)]
pub const PROBE: u16 = 28;

/// Whether the sender's disk is full: `full_disks`. Control connection, one way. Releases that do not know it drop it.
#[doc(hidden)]
pub const FULL_DISK: u16 = 29;

/// Which modules in memory were complete in partitions that were passed on: `refill_notice`. Control connection, one
/// way. Releases that do not know it drop it.
#[doc(hidden)]
pub const REFILLED: u16 = 30;

/// The version of all message bodies.
pub const VERSION: u16 = 1;

/// Whether this release can read bodies of this version. A later version is only sent to nodes that have announced
/// support for it. A node that receives an unknown version therefore refuses it.
pub fn reads(_family: u16, version: u16) -> bool {
    version == VERSION
}
