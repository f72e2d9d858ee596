//! The kv module: a vnode that stores objects under (bucket type, bucket, key), with causal contexts and siblings, as
//! Riak KV does on Riak Core. This crate defines what an object is, how its states merge, the effects of reads and
//! writes, and the meaning of bucket properties. It does not know HTTP, the network, threads or the wall clock.
//! Replication, durability, handoff and repair are done by the runtime.
//!
//! Read the modules in this order: [`name`] (names of objects), [`content`] (a value and its metadata), [`object`]
//! (values with their history, and the item that is replicated), [`context`] (the history as clients see it),
//! [`operation`] (recognises repeated writes), [`condition`] (conditional requests), [`props`] (bucket properties) and
//! [`directory`] (where they are stored), [`command`] and [`kv`] (the vnode), with `rows` (the format on disk) and
//! `reap` (deleted and expired objects), [`keys`] (listings), [`request`] (the quorums of a request), [`index`]
//! (secondary indexes), [`datatype`] (sets, maps and the like), [`mapreduce`] (jobs and their functions).

mod adoption;
pub mod blob {
    //! Bytes from clients.
    pub use ringwork_core::wire::blob::Blob;
}
pub mod command;
pub mod condition;
pub mod content;
pub mod context;
pub mod counter;
pub mod datatype;
pub mod directory;
pub mod index;
/// What only the crates of ringwork need. **It is unstable:** any release may change or remove any of it.
#[doc(hidden)]
pub mod internal {
    pub use crate::directory::copies::{needing_all_replicas, own_n_vals};
    pub use crate::directory::links::{meaning, objection, replacement, rules_for_siblings};
    pub use crate::directory::searched::{SearchedPrefixes, searched_prefixes};
    pub use crate::directory::ttl::{bucket_ttl, ttl_of_object, type_ttl};
    pub use crate::object::expiry::TTL_METADATA;
    pub use crate::rows::has_expiring_objects;
}
pub mod keys;
pub mod kv;
pub mod limits;
pub mod mapreduce;
pub mod name;
pub mod object;
pub mod operation;
mod parts;
pub mod props;
mod reap;
#[doc(hidden)]
pub mod receipt;
#[doc(hidden)]
pub mod recovery;
pub mod request;
mod rows;

#[cfg(test)]
mod harness;
#[cfg(test)]
mod tests;

pub use command::{Add, KvCommand, KvReply, Put, PutRefusal, PutReply, Stored, Write};
pub use condition::{ConditionFailure, Conditions, ReadJudgement, Tags};
pub use content::{Content, IndexEntry, IndexTerm, Link, vtag};
pub use context::ContextError;
pub use counter::Counter;
pub use directory::DirectoryError;
pub use keys::{KvList, KvRow};
pub use kv::{DeleteMode, Kv, KvConfig, KvError};
pub use limits::KvInputError;
pub use name::{DEFAULT_TYPE, ObjectName};
#[doc(hidden)]
#[allow(deprecated)]
pub use object::Said;
pub use object::{Conflicts, Dvvs, KvItem, Object, Outline, Sibling, ValueHeader};
pub use operation::{Operation, OperationKey};
pub use props::{BucketProps, Datatype, PutRules, SyncOnWrite};
pub use request::{Quorums, ReadQuorums};
pub use ringwork_core::wire::blob::Blob;
pub use rows::{RowError, Standing, unreadable_rows};
