//! The handshake of two nodes. The node that dials sends [`MAGIC`] and a `Hello` frame. The other one sends `MAGIC` and
//! either `Welcome`, which accepts the connection, or `Refused` with a reason, after which it closes. This module
//! decides which nodes are accepted, and the texts of refusals. It does not know sockets, and gets the membership of
//! the other node as an argument.
//!
//! The formats of `Hello` and `Welcome` have the version in their frame. The format of `Refused` must never change, so
//! that any two releases can tell each other why they cannot connect.

use super::frame::{self, FrameHeader, FrameKind};
use super::{WireError, codec};
use crate::advice::PROGRAM;
use crate::ids::{Boot, ClusterId, NodeId};
use crate::limits::{HANDSHAKE_BYTES_MAX, NODE_NAME_BYTES_MAX, REASON_BYTES_MAX};
use crate::ring::RingSize;
use serde::{Deserialize, Serialize};

/// The first bytes from both sides. No text protocol begins with the first byte, and the last two detect line end
/// conversion.
pub const MAGIC: [u8; 8] = *b"\x91RWNET\r\n";
/// The oldest protocol version that this release supports.
pub const PROTOCOL_MIN: u16 = 1;
/// The newest protocol version.
pub const PROTOCOL_MAX: u16 = 1;
/// A feature bit: large messages may be sent in parts ([`super::parts`]).
pub const FEATURE_PARTS: u64 = 1;
/// A feature bit: commands that may run at two replicas are understood (`Vnode::again`).
pub const FEATURE_REPEATED_COMMANDS: u64 = 1 << 1;
/// A feature bit: the size of a ring need not be a power of two.
pub const FEATURE_ANY_RING_SIZE: u64 = 1 << 4;
/// A bit used only in the handshake: this connection replaces a working one, which is to be drained.
pub const FEATURE_RENEWAL: u64 = 1 << 5;
/// A feature bit: the node passes on requests to other nodes.
pub const FEATURE_RELAY: u64 = 1 << 6;
/// Requests to vnodes can carry the id of the client's request, for the log.
pub const FEATURE_REQUEST_IDS: u64 = 1 << 7;
/// A feature bit: as a coordinator, the node runs an update at one replica, and reads before it returns the value.
pub const FEATURE_SINGLE_UPDATES: u64 = 1 << 8;
/// The other crates have it from `internal::scale`.
pub(crate) const FEATURE_LARGE_CLUSTERS: u64 = 1 << 9;
/// The other crates have it from `internal::features`.
pub(crate) const FEATURE_CAUSES: u64 = 1 << 10;
/// The other crates have it from `internal::features`.
pub(crate) const FEATURE_TUNNELS: u64 = 1 << 11;
/// The other crates have it from `internal::features`, which also has the bits before and after it.
pub(crate) const HELLO_IS_REVERSED: u64 = 1 << 15;
/// The other crates have it from `internal::features`.
pub(crate) const FEATURE_FORMATS: u64 = 1 << 17;
/// The features of this release, one bit each.
pub const FEATURES: u64 = FEATURE_PARTS
    | FEATURE_REPEATED_COMMANDS
    | FEATURE_ANY_RING_SIZE
    | FEATURE_RELAY
    | FEATURE_REQUEST_IDS
    | FEATURE_SINGLE_UPDATES
    | FEATURE_LARGE_CLUSTERS
    | FEATURE_CAUSES
    | FEATURE_TUNNELS
    | FEATURE_FORMATS;
/// The format version of `Hello` and `Welcome`.
const LAYOUT: u16 = 1;

/// The purpose of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Purpose {
    /// Membership, ring and metadata: small messages that must not wait behind large ones.
    Control,
    /// Requests to vnodes.
    Request,
    /// A few requests from a node that need not be a member, such as one that wants to join.
    Guest,
    /// One transfer. The sender always dials, whichever node has the lower id.
    Transfer,
}

/// The first message of the node that dials.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The oldest protocol version that it supports.
    pub protocol_min: u16,
    /// The newest protocol version.
    pub protocol_max: u16,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The size of its ring.
    pub ring_size: RingSize,
    /// Its id.
    pub node: NodeId,
    /// Its name for display.
    pub name: String,
    /// Its boot number.
    pub boot: Boot,
    /// The id of the node that it wants to reach; `None` if it knows only an address.
    pub whom: Option<NodeId>,
    /// What the connection is for.
    pub purpose: Purpose,
    /// Its feature bits.
    pub features: u64,
}

/// The reply that accepts a connection.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Welcome {
    /// The newest protocol version that both support.
    pub protocol: u16,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The size of its ring.
    pub ring_size: RingSize,
    /// Its id.
    pub node: NodeId,
    /// Its name for display.
    pub name: String,
    /// Its boot number.
    pub boot: Boot,
    /// The feature bits that both have.
    pub features: u64,
}

/// A refusal as it is sent.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text}")]
pub struct Refused {
    /// The reason for programs.
    pub reason: RefusalReason,
    /// The reason and the remedy for people.
    pub text: String,
}

/// The reason for refusing a connection. The numbers must never change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum RefusalReason {
    /// A reason that only a later release knows.
    Unknown = 0,
    /// The node belongs to another cluster.
    OtherCluster = 1,
    /// There is no protocol version that both support.
    Protocol = 2,
    /// A node dialled itself.
    Ourselves = 3,
    /// The rings have different sizes.
    RingSize = 4,
    /// The node is not known as a member (yet).
    NotMember = 5,
    /// The node was removed from the cluster, which is final.
    Removed = 6,
    /// Another node than the expected one answers at this address.
    OtherNode = 7,
    /// Of these two nodes the other one has to dial.
    Direction = 8,
    /// There are too many connections, or the node is not ready. It may work later.
    Busy = 9,
    /// The `Hello` is invalid.
    Malformed = 10,
    /// The node has no certificate, or that of another node.
    Certificate = 11,
}

impl RefusalReason {
    fn from_number(number: u8) -> Self {
        match number {
            1 => Self::OtherCluster,
            2 => Self::Protocol,
            3 => Self::Ourselves,
            4 => Self::RingSize,
            5 => Self::NotMember,
            6 => Self::Removed,
            7 => Self::OtherNode,
            8 => Self::Direction,
            9 => Self::Busy,
            10 => Self::Malformed,
            11 => Self::Certificate,
            _ => Self::Unknown,
        }
    }
}

/// What the dialled node knows about itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Local {
    /// The oldest protocol version that it supports.
    pub protocol_min: u16,
    /// The newest protocol version.
    pub protocol_max: u16,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The size of its ring.
    pub ring_size: RingSize,
    /// Its id.
    pub node: NodeId,
    /// Its name for display.
    pub name: String,
    /// Its feature bits.
    pub features: u64,
}

/// The membership of another node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberCheck {
    /// It is a member.
    Member,
    /// It is not known.
    Unknown,
    /// It was removed. Its node id can never be used again.
    Removed,
}

/// What two nodes have agreed on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Agreed {
    /// The newest protocol version that both support.
    pub protocol: u16,
    /// The feature bits that both have.
    pub features: u64,
}

/// Why a node refuses a connection. The other side shows this text to its operator.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeRefusal {
    /// See [`RefusalReason::OtherCluster`].
    #[error(
        "node {name} belongs to cluster {ours}, not to {theirs}; a node of another cluster has to join first"
    )]
    OtherCluster {
        /// The node that refuses.
        name: String,
        /// Its cluster.
        ours: ClusterId,
        /// The other's.
        theirs: ClusterId,
    },
    /// See [`RefusalReason::Protocol`].
    #[error(
        "node {name} speaks protocols {}-{}, not {}-{}; upgrade the older of the two, one release at a time",
        ours.0, ours.1, theirs.0, theirs.1
    )]
    Protocol {
        /// The node that refuses.
        name: String,
        /// The oldest and newest version that it supports.
        ours: (u16, u16),
        /// The oldest and newest version that the other supports.
        theirs: (u16, u16),
    },
    /// See [`RefusalReason::Ourselves`].
    #[error("this is node {name} itself; give the address of another node")]
    Ourselves {
        /// The node that refuses.
        name: String,
    },
    /// See [`RefusalReason::RingSize`].
    #[error("the ring of node {name} has {ours} partitions, not {theirs}")]
    RingSize {
        /// The node that refuses.
        name: String,
        /// Its ring's size.
        ours: RingSize,
        /// The other's.
        theirs: RingSize,
    },
    /// The other node's release does not support a ring of this size. See [`RefusalReason::RingSize`].
    #[error(
        "the ring of node {name} has {ours} partitions, and the release of node {theirs} knows powers of two only: \
         upgrade {theirs}, then start it again"
    )]
    RingSizeUnknown {
        /// The node that refuses.
        name: String,
        /// Its ring's size.
        ours: RingSize,
        /// The other's name.
        theirs: String,
    },
    /// See [`RefusalReason::NotMember`].
    #[error("node {theirs} is not known to node {name} as a member of its cluster (or not yet)")]
    NotMember {
        /// The node that refuses.
        name: String,
        /// The other's name.
        theirs: String,
    },
    /// See [`RefusalReason::Removed`].
    #[error("node {theirs} was removed from the cluster; to come back it needs a new data directory")]
    Removed {
        /// The other's name.
        theirs: String,
    },
    /// See [`RefusalReason::OtherNode`].
    #[error("node {name} ({node}) answers here, not the node {meant} that was dialled; check its address")]
    OtherNode {
        /// The node that refuses.
        name: String,
        /// Its id.
        node: NodeId,
        /// The node that was expected.
        meant: NodeId,
    },
    /// See [`RefusalReason::Direction`].
    #[error("node {name} dials node {theirs}, not the other way round: of two nodes the lower id dials")]
    Direction {
        /// The node that refuses.
        name: String,
        /// The other's name.
        theirs: String,
    },
    /// See [`RefusalReason::Busy`].
    #[error("node {name} takes no connection now: {why}; try again later")]
    Busy {
        /// The node that refuses.
        name: String,
        /// The reason.
        why: &'static str,
    },
    /// See [`RefusalReason::Certificate`].
    #[error(
        "this cluster takes encrypted connections only: give the node a certificate of the cluster ('{PROGRAM} cert')"
    )]
    Unencrypted,
    /// See [`RefusalReason::Certificate`].
    #[error(
        "the certificate is for node {certificate}, and the node is called {theirs}: create one for that name"
    )]
    OtherName {
        /// The name in the certificate.
        certificate: String,
        /// The other's name.
        theirs: String,
    },
    /// See [`RefusalReason::Malformed`].
    #[error("the greeting was not understood: {0}")]
    Malformed(String),
}

impl HandshakeRefusal {
    /// The refusal as it is sent.
    pub fn refused(&self) -> Refused {
        let reason = match self {
            Self::OtherCluster { .. } => RefusalReason::OtherCluster,
            Self::Protocol { .. } => RefusalReason::Protocol,
            Self::Ourselves { .. } => RefusalReason::Ourselves,
            Self::RingSize { .. } | Self::RingSizeUnknown { .. } => RefusalReason::RingSize,
            Self::NotMember { .. } => RefusalReason::NotMember,
            Self::Removed { .. } => RefusalReason::Removed,
            Self::OtherNode { .. } => RefusalReason::OtherNode,
            Self::Direction { .. } => RefusalReason::Direction,
            Self::Busy { .. } => RefusalReason::Busy,
            Self::Malformed(_) => RefusalReason::Malformed,
            Self::Unencrypted | Self::OtherName { .. } => RefusalReason::Certificate,
        };
        Refused { reason, text: self.to_string() }
    }
}

/// Decides whether `local` accepts a connection from the node that sent `hello`. A guest need not be a member and may
/// belong to any cluster; its requests are checked where they are served.
pub fn judge(local: &Local, hello: &Hello, member: MemberCheck) -> Result<Agreed, HandshakeRefusal> {
    let name = || local.name.clone();
    let theirs = || hello.name.clone();

    let protocol = local.protocol_max.min(hello.protocol_max);
    if protocol < local.protocol_min.max(hello.protocol_min) {
        return Err(HandshakeRefusal::Protocol {
            name: name(),
            ours: (local.protocol_min, local.protocol_max),
            theirs: (hello.protocol_min, hello.protocol_max),
        });
    }

    if hello.node == local.node {
        return Err(HandshakeRefusal::Ourselves { name: name() });
    }
    if let Some(meant) = hello.whom
        && meant != local.node
    {
        return Err(HandshakeRefusal::OtherNode { name: name(), node: local.node, meant });
    }

    let agreed = Agreed { protocol, features: local.features & hello.features };
    // That node could not decode the `Welcome`.
    if hello.features & FEATURE_ANY_RING_SIZE == 0 && !u32::from(local.ring_size).is_power_of_two() {
        return Err(HandshakeRefusal::RingSizeUnknown {
            name: name(),
            ours: local.ring_size,
            theirs: theirs(),
        });
    }

    if hello.purpose == Purpose::Guest {
        return Ok(agreed);
    }

    if member == MemberCheck::Removed {
        return Err(HandshakeRefusal::Removed { theirs: theirs() });
    }
    if hello.cluster != local.cluster {
        return Err(HandshakeRefusal::OtherCluster {
            name: name(),
            ours: local.cluster,
            theirs: hello.cluster,
        });
    }
    if hello.ring_size != local.ring_size {
        return Err(HandshakeRefusal::RingSize {
            name: name(),
            ours: local.ring_size,
            theirs: hello.ring_size,
        });
    }
    if member == MemberCheck::Unknown {
        return Err(HandshakeRefusal::NotMember { name: name(), theirs: theirs() });
    }

    let may_connect = hello.purpose == Purpose::Transfer || hello.features & HELLO_IS_REVERSED != 0;
    if hello.node > local.node && !may_connect {
        return Err(HandshakeRefusal::Direction { name: name(), theirs: theirs() });
    }
    Ok(agreed)
}

/// Checks that a name can be shown and logged: not empty, of limited length, and without control characters.
fn check_name(name: &str) -> Result<(), WireError> {
    if name.len() > NODE_NAME_BYTES_MAX {
        return Err(WireError::TooLarge { limit: NODE_NAME_BYTES_MAX, found: name.len() });
    }
    if name.is_empty() || name.chars().any(char::is_control) {
        return Err(WireError::Body("a node's name is empty or has control characters".to_owned()));
    }
    Ok(())
}

fn append<T: Serialize>(out: &mut Vec<u8>, kind: FrameKind, value: &T) -> Result<(), WireError> {
    let header = FrameHeader { version: LAYOUT, ..FrameHeader::bare(kind) };
    frame::encode_into(out, &header, |out| codec::encode_into(value, out))
}

fn read<T: serde::de::DeserializeOwned>(version: u16, body: &[u8]) -> Result<T, WireError> {
    if body.len() > HANDSHAKE_BYTES_MAX {
        return Err(WireError::TooLarge { limit: HANDSHAKE_BYTES_MAX, found: body.len() });
    }
    if version != LAYOUT {
        return Err(WireError::Version(version));
    }
    codec::decode(body)
}

impl Hello {
    /// Appends the frame. On an error `out` is restored.
    pub fn append_to(&self, out: &mut Vec<u8>) -> Result<(), WireError> {
        check_name(&self.name)?;
        append(out, FrameKind::Hello, self)
    }

    /// Decodes the body of a frame with this version.
    pub fn read(version: u16, body: &[u8]) -> Result<Self, WireError> {
        let hello: Self = read(version, body)?;
        check_name(&hello.name)?;
        if hello.protocol_min > hello.protocol_max {
            return Err(WireError::Body("its oldest protocol is newer than its newest".to_owned()));
        }
        Ok(hello)
    }
}

impl Welcome {
    /// Appends the frame. On an error `out` is restored.
    pub fn append_to(&self, out: &mut Vec<u8>) -> Result<(), WireError> {
        check_name(&self.name)?;
        append(out, FrameKind::Welcome, self)
    }

    /// Decodes the body of a frame with this version.
    pub fn read(version: u16, body: &[u8]) -> Result<Self, WireError> {
        let welcome: Self = read(version, body)?;
        check_name(&welcome.name)?;
        Ok(welcome)
    }
}

/// Makes text from another node fit to be shown: of limited length, and on one line.
pub fn shown(bytes: &[u8]) -> String {
    let bounded = bytes.get(..REASON_BYTES_MAX).unwrap_or(bytes);
    String::from_utf8_lossy(bounded).chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

impl Refused {
    /// Appends the frame. On an error `out` is restored.
    pub fn append_to(&self, out: &mut Vec<u8>) -> Result<(), WireError> {
        frame::encode_into(out, &FrameHeader::bare(FrameKind::Refused), |out| {
            out.push(self.reason as u8);
            let text = self.text.as_bytes();
            out.extend_from_slice(text.get(..REASON_BYTES_MAX).unwrap_or(text));
            Ok(())
        })
    }

    /// Decodes the body of a frame. Any input is valid.
    pub fn read(body: &[u8]) -> Self {
        let (reason, text) = body.split_first().map_or((0, body), |(reason, text)| (*reason, text));
        Self { reason: RefusalReason::from_number(reason), text: shown(text) }
    }
}

/// What kind of client a new connection comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Greeting {
    /// A node.
    Node,
    /// More bytes are needed.
    Incomplete,
    /// An HTTP client.
    Http,
    /// Anything else.
    Other,
}

/// Classifies a connection by its first bytes. Eight bytes are always enough.
pub fn greeting(bytes: &[u8]) -> Greeting {
    const METHODS: [&[u8]; 8] =
        [b"GET ", b"HEAD ", b"POST ", b"PUT ", b"DELETE ", b"OPTIONS ", b"PATCH ", b"CONNECT "];
    let common = bytes.len().min(MAGIC.len());
    if bytes[..common] == MAGIC[..common] {
        return if common == MAGIC.len() { Greeting::Node } else { Greeting::Incomplete };
    }
    for method in METHODS {
        let common = bytes.len().min(method.len());
        if bytes[..common] == method[..common] {
            return if common == method.len() { Greeting::Http } else { Greeting::Incomplete };
        }
    }
    Greeting::Other
}

#[cfg(test)]
mod tests;
