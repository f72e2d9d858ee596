//! Errors between nodes, with texts that say what to do. Callers rely on one distinction: after a [`SendError`] nothing
//! was sent, after a [`LinkError`] the request may have been done.

use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::wire::WireError;
use ringwork_core::wire::handshake::Refused;
use std::io;
use std::net::SocketAddr;

/// Nothing was sent, and nothing will be done.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// There is no such connection to that node now.
    #[error("not connected to that node")]
    NotConnected,
    /// The limit for queued messages, or for requests without a reply, is reached.
    #[error("too much waits to be sent to that node")]
    Full,
    /// The message could not be encoded.
    #[error("the message cannot be encoded: {0}")]
    Encode(#[from] WireError),
    /// The other node is of a release that only accepts messages in a single frame.
    #[error(
        "the message has {bytes} bytes, and that node is of a release that takes at most {max}; upgrade it first"
    )]
    OlderRelease {
        /// Size of the message.
        bytes: usize,
        /// Maximum size.
        max: usize,
    },
}

/// The request was queued, but no reply arrived. It may have been done, or may still be done.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LinkError {
    /// The connection ended.
    #[error("the connection ended before the reply")]
    Lost,
    /// The deadline has passed.
    #[error("no reply within the deadline")]
    Deadline,
    /// The other node was seen as down.
    #[error("the other node went down before it replied")]
    Down,
    /// The other node is seen as down. Nothing was sent.
    #[error("the other node is down")]
    Unsent,
    /// The other node dropped the request without a reply.
    #[error("the other node gave no answer")]
    Dropped,
    /// The reply has a version that this release does not know.
    #[error(
        "the answer has version {version}, which this release does not know: that node runs a later one. Upgrade this \
         node"
    )]
    Version {
        /// Its version.
        version: u16,
    },
}

/// A connection could not be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DialError {
    /// The address is invalid, or does not answer.
    #[error("{address} cannot be reached: {source}; is the node running, and is this its cluster address?")]
    Unreachable {
        /// The address.
        address: String,
        /// The error of the system.
        source: io::Error,
    },
    /// It took too long.
    #[error(
        "{address} did not {what} within {within_ms} ms; is it reachable from here, and is the node running?"
    )]
    Deadline {
        /// The address.
        address: String,
        /// The step that took too long.
        what: &'static str,
        /// The time limit.
        within_ms: u64,
    },
    /// One of the two nodes did not accept the other's certificate, or has none.
    #[error("no encrypted connection to {address}: {why}; '{PROGRAM} cert show' explains certificates")]
    Insecure {
        /// The address.
        address: String,
        /// The reason.
        why: String,
    },
    /// Another program listens at the address.
    #[error(
        "{address} is not a ringwork cluster port; give the address that the node's log calls its cluster \
         address (8099 unless configured), not the HTTP one"
    )]
    NotRingwork {
        /// The address.
        address: String,
    },
    /// The other node refused the connection.
    #[error("{address} refused: {refused}")]
    Refused {
        /// The address.
        address: String,
        /// The reason.
        refused: Refused,
    },
    /// Another node than the expected one answered.
    #[error("node {found} answers at {address}, not the one that was dialled; check the address")]
    OtherNode {
        /// The address.
        address: String,
        /// The node that answered.
        found: String,
    },
    /// The answer cannot be decoded.
    #[error("{address} answered what this release does not understand: {why}")]
    NotUnderstood {
        /// The address.
        address: String,
        /// The problem.
        why: String,
    },
    /// The host name cannot be resolved.
    #[error(
        "{address} cannot be reached, because its name is not resolved: {why}; check the name and the DNS"
    )]
    Unresolved {
        /// The address.
        address: String,
        /// The reason.
        why: String,
    },
    /// The greetings have arrived, and a large message has not.
    #[error(
        "{address} answers, but large messages are lost on the way; check the MTU and the load of the link"
    )]
    LargeMessagesLost {
        /// The address.
        address: String,
        /// Whether that node has connections for requests to most members.
        has_majority: bool,
    },
}

impl DialError {
    /// Whether the cause may be on the way to the node, so that another way may work.
    pub(super) fn may_be_the_route(&self) -> bool {
        match self {
            Self::Unreachable { .. } => !self.speaks_no_tls(),
            Self::Deadline { .. } | Self::Unresolved { .. } | Self::LargeMessagesLost { .. } => true,
            _ => false,
        }
    }

    /// Whether the other side has broken off a TLS handshake, as a node without a certificate does.
    pub(super) fn speaks_no_tls(&self) -> bool {
        matches!(self, Self::Unreachable { source, .. } if crate::tls::speaks_no_tls(source))
    }

    /// Whether the machine answered that no process listens at the port.
    pub(super) fn nobody_listens(&self) -> bool {
        matches!(self, Self::Unreachable { source, .. } if source.kind() == io::ErrorKind::ConnectionRefused)
    }
}

/// A call without a reply.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// No connection was opened, and nothing was done.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// Nothing was sent, and nothing was done.
    #[error(transparent)]
    Send(#[from] SendError),
    /// It may have been done.
    #[error(transparent)]
    Link(#[from] LinkError),
}

/// The network cannot be started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NetworkError {
    /// The node cannot listen on the address.
    #[error(
        "cannot listen for other nodes on {address}: {source}; give this node another cluster.address, or end what \
         uses this one"
    )]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The error of the system.
        source: io::Error,
    },
    /// The length of the node's name is not valid.
    #[error("the node's name has {bytes} bytes; take from 1 to {max}")]
    Name {
        /// Its length.
        bytes: usize,
        /// The maximum length.
        max: usize,
    },
    /// The control thread has ended.
    #[error("the control thread has ended; the network cannot be started")]
    NoThread,
}
