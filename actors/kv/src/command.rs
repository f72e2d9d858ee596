//! The commands and replies of the vnode, as they are sent between nodes. Their effects are defined in [`crate::kv`].

use crate::condition::{ConditionFailure, Conditions};
use crate::content::Content;
use crate::name::ObjectName;
use crate::object::{KvItem, Object, Outline};
use crate::operation::Operation;
use crate::props::PutRules;
use ringwork_core::clock::dotted::CausalContext;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::wire::Wire;
use serde::{Deserialize, Serialize};

/// A write that a vnode coordinates: the vnode assigns the dot, and the resulting object is sent to the other replicas.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Put {
    /// The object to write.
    pub name: ObjectName,
    /// The value or a tombstone. The vnode sets the time.
    pub content: Content,
    /// The causal context that the client has sent.
    pub seen: CausalContext,
    /// The joined state of other replicas, if the coordinator has read it. It is joined with the vnode's state before
    /// the write is checked. With `None`, the reply is [`PutReply::Behind`] if the context includes more than the vnode
    /// has seen.
    pub read: Option<Object>,
    /// The conditions of the write.
    pub conditions: Conditions,
    /// The rules of the bucket.
    pub rules: PutRules,
    /// Whether the reply must include the object.
    pub return_object: bool,
}

/// A write that several vnodes may be asked to do. Their results count as one write.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Write {
    /// The write.
    pub put: Put,
    /// The time and the identity of the request.
    pub operation: Operation,
}

/// An addition to a counter that several vnodes may be asked to do. It is counted once.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Add {
    /// The counter.
    pub name: ObjectName,
    /// The amount; negative to subtract.
    pub amount: i64,
    /// The time and the identity of the request.
    pub operation: Operation,
}

/// The commands of the vnode. States of objects need no command, because replicas merge them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KvCommand {
    /// Returns the whole object.
    Get(ObjectName),
    /// Returns the object without its values.
    Head(ObjectName),
    /// Writes an object.
    Put(Box<Put>),
    /// Adds to a counter; negative amounts subtract. The object is sent to the other replicas, and the reply is that of
    /// a write and includes the object.
    Count(ObjectName, i64),
    /// Scheduled by the vnode itself at each sweep interval.
    Sweep,
    /// Scheduled by the vnode itself when tombstones must be removed.
    Bury,
    /// Scheduled by the vnode itself, to remove overdue tombstones and expired values, to forget objects that were
    /// deleted long ago, and to write the index entries of objects that an earlier release has stored.
    Reap,
    /// A write that may be done twice. Also carries an update of a [data type](crate::datatype).
    Write(Box<Write>),
    /// An addition that may be done twice.
    Add(Box<Add>),
}

impl Wire for KvCommand {
    const VERSION: u16 = 1;
}

/// The replies of the vnode.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KvReply {
    /// The reply to [`KvCommand::Get`]: the state on this replica.
    Object(Option<KvItem>),
    /// The reply to [`KvCommand::Head`].
    Outline(Option<Outline>),
    /// The reply to all writes and additions.
    Put(PutReply),
}

impl Wire for KvReply {
    const VERSION: u16 = 1;
}

/// The result of a write at the vnode that coordinates it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PutReply {
    /// The object is stored on this replica.
    Stored(Stored),
    /// Nothing was changed, because the writer has seen more than this replica has. The write must be repeated with the
    /// state of the other replicas.
    Behind,
    /// Nothing was changed, for this reason.
    Refused(PutRefusal),
    /// Nothing was changed. The bucket keeps the latest value, and the stored one was requested after this one.
    Overtaken {
        /// The latest time of all writes of the object.
        latest: HybridTime,
        /// The stored object.
        stored: Stored,
    },
}

/// The result of a write that was stored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stored {
    /// The object as readers see it now, if requested.
    pub object: Option<Object>,
    /// The number of values that it has now.
    pub siblings: usize,
    /// Whether this number is too high. A client probably writes without the causal context of its last read.
    pub many_siblings: bool,
    /// Whether there was something to read before the write.
    pub existed: bool,
}

/// The reason why the vnode has refused a write.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum PutRefusal {
    /// A condition is not met.
    #[error(transparent)]
    Condition(#[from] ConditionFailure),
    /// The bucket accepts one value for each key, and there is another one.
    #[error("the bucket is written once, and there is another value under this key")]
    WrittenBefore,
    /// The write would add a sibling beyond the limit.
    #[error(
        "the object has {siblings} siblings, and at most {max} are allowed: read it, and write one value with the \
         causal context that came with it"
    )]
    TooManySiblings {
        /// The number of siblings.
        siblings: usize,
        /// The limit.
        max: usize,
    },
    /// The object is not a counter.
    #[error("the object has a value that is no counter; delete it first")]
    NoCounter,
    /// The counter would overflow.
    #[error("the counter would leave what 64 bits can count")]
    CountTooMuch,
    /// The object would be too large.
    #[error("the object would have {bytes} bytes with {siblings} values: at most {max} are allowed")]
    TooLarge {
        /// Its size.
        bytes: usize,
        /// The number of values.
        siblings: usize,
        /// The limit.
        max: usize,
    },
    /// The client's key was used for another write.
    #[error("this Idempotency-Key was used for another write of the object; take a new key for a new write")]
    KeyReused,
}
