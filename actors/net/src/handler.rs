//! The interface between the network and the node: what the network needs to know, and what it passes on. This module
//! decides nothing.

use super::link::Responder;
use super::transfer::TransferStream;
use bytes::Bytes;
use ringwork_core::ids::{ClusterId, NodeId};
use ringwork_core::ring::RingSize;
use ringwork_core::wire::handshake::MemberCheck;
use std::sync::Arc;
use std::time::Duration;

/// One of the two connections to a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Channel {
    /// For membership, cluster state and metadata: small messages that must not wait.
    Control,
    /// For requests to vnodes.
    Request,
}

impl Channel {
    /// Both connections.
    pub const ALL: [Self; 2] = [Self::Control, Self::Request];

    /// The other connection.
    pub(super) fn other(self) -> Self {
        match self {
            Self::Control => Self::Request,
            Self::Request => Self::Control,
        }
    }

    /// The name in logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Request => "request",
        }
    }
}

/// The sender of a message.
#[derive(Clone, Debug)]
pub struct Sender {
    /// The node.
    pub node: NodeId,
    /// Its name, as shown to people.
    pub name: Arc<str>,
    /// Whether it is a guest: not a member, as far as is known on this connection. A handler only serves requests that
    /// guests may send, such as a request to join, and drops the responder of all others.
    pub guest: bool,
    /// The connection that the message arrived on.
    pub channel: Channel,
}

/// A message from another node. Its checksum is correct, but its content must not be trusted before it is parsed.
#[derive(Clone, Debug)]
pub struct Incoming {
    /// The family of the message.
    pub family: u16,
    /// The version of the body's format.
    pub version: u16,
    /// A slice of the connection's read buffer. Copy a small body before keeping it for long.
    pub body: Bytes,
    /// The remaining time for a reply, if the sender has set a deadline.
    pub remaining: Option<Duration>,
}

/// What this node sends about itself in a handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalHello {
    /// Its cluster. This changes when it joins another one.
    pub cluster: ClusterId,
    /// The number of partitions of its ring. This changes with the cluster.
    pub ring_size: RingSize,
}

/// The node that uses the network. All methods are called on threads of the runtime, and must return within
/// microseconds.
pub trait NetworkHandler: Send + Sync + 'static {
    /// Processes a message, on the thread of its connection. A request has a `respond`, which can be kept and used on
    /// any thread; a one-way message has none. A panic affects only this message, not the connection.
    fn serve(&self, from: &Sender, incoming: Incoming, respond: Option<Responder>);

    /// Whether this release can read messages of this family and version. Replies that it cannot read are dropped. For
    /// all other messages, the handler itself refuses unknown versions.
    fn reads(&self, family: u16, version: u16) -> bool {
        let _ = (family, version);
        true
    }

    /// A connection to a member was opened. Called on the control thread, before the first message on it is processed.
    fn connected(&self, node: NodeId, channel: Channel);

    /// A connection to a member has ended. The network connects again as long as the node is a peer. `reset` means that
    /// the other side ended without a goodbye, like a killed process. Called on the control thread, once for each
    /// `connected`.
    fn lost(&self, node: NodeId, channel: Channel, why: &str, reset: bool);

    /// Whether the node may connect.
    fn is_member(&self, node: NodeId) -> MemberCheck;

    /// The content of this node's greeting.
    fn local(&self) -> LocalHello;

    /// A member refused this node because it was removed from the cluster.
    fn told_removed(&self, by: NodeId) {
        let _ = by;
    }

    /// A node that this node knows as a member refused the connection because it does not know this node. Called on the
    /// control thread, at every attempt to connect.
    fn told_unknown(&self, by: NodeId) {
        let _ = by;
    }

    /// Another node answers at a member's address. Called on the control thread, at every attempt to connect.
    #[doc(hidden)]
    fn found_stranger(&self, expected: NodeId) {
        let _ = expected;
    }

    /// No process listens at a member's address. Called on the control thread, at every attempt to connect.
    fn nobody_listens(&self, node: NodeId) {
        let _ = node;
    }

    /// Whether the failure detector sees a member as up. If it is, and cannot be dialled, a tunnel is tried.
    #[doc(hidden)]
    fn is_up(&self, node: NodeId) -> bool {
        let _ = node;
        false
    }

    /// Whether a member is silent here, and answers others. Then a tunnel is tried first.
    #[doc(hidden)]
    fn answers_only_others(&self, node: NodeId) -> bool {
        let _ = node;
        false
    }

    /// A member has connected for a transfer. Called on the control thread.
    fn transfer(&self, from: NodeId, stream: TransferStream) {
        let _ = (from, stream);
    }

    /// A connection was refused. `why` was sent to the other side, and is logged. `from` is its address.
    fn refused(&self, from: &str, why: &str) {
        let _ = (from, why);
    }
}
