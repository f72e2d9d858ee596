//! Identifiers of nodes, partitions, generations and replica ids. They are separate types, so that no function takes a
//! bare number. Random ids are made from random bytes that the caller passes in.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Identifies a node for the lifetime of its data directory: 16 random bytes, created at the first start. The node's
/// name and address may change, but not its id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub [u8; 16]);

impl NodeId {
    /// A node id from 16 random bytes, marked as a version 4 UUID so that tools recognise it.
    pub fn from_random(bytes: [u8; 16]) -> Self {
        Self(uuid::Builder::from_random_bytes(bytes).into_uuid().into_bytes())
    }

    /// Eight bytes that represent the node in a message id. The last eight bytes of a version 4 UUID have 62 random
    /// bits, so among a thousand nodes two have the same tag in one of 10¹³ clusters.
    pub fn tag(&self) -> [u8; 8] {
        let mut tag = [0; 8];
        tag.copy_from_slice(&self.0[8..]);
        tag
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        uuid::Uuid::from_bytes(self.0).hyphenated().fmt(f)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeId({self})")
    }
}

/// Identifies a cluster from its creation on. Two clusters never mix.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub [u8; 16]);

impl ClusterId {
    /// A cluster id from 16 random bytes.
    pub fn from_random(bytes: [u8; 16]) -> Self {
        Self(NodeId::from_random(bytes).0)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        uuid::Uuid::from_bytes(self.0).hyphenated().fmt(f)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterId({self})")
    }
}

/// One of the ring's equal arcs, 0 … Q−1 (see [`crate::ring`]).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Partition(pub u16);

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p{}", self.0)
    }
}

/// Numbers the data generations of a partition on a node. After a partition was given away its keyspace is dropped and
/// the next generation begins, so no old data can come back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Generation(pub u32);

/// Identifies a writer in a vector clock: a random number that belongs to one generation of one vnode's store. It is
/// never reused, because a dot (a, n) implies every earlier dot of a (riak_kv#679).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReplicaId(pub u64);

#[doc(hidden)]
#[deprecated(note = "use ReplicaId")]
pub use ReplicaId as ActorId;

impl fmt::Debug for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a{:x}", self.0)
    }
}

/// One event: the `counter`-th at `actor`. Counters begin at 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Dot {
    /// The replica id.
    pub actor: ReplicaId,
    /// The number of the event, from 1.
    pub counter: u64,
}

/// How often the data directory has been started, from 1. It is stored before the first id of that run is created, so
/// (node, boot) is unique even if the wall clock repeats a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Boot(pub u32);

/// Identifies a request within the node that received it, in logs and in the `x-request-id` of the reply.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct RequestId(pub u64);

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
