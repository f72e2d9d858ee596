//! The runtime of ringwork: actors that run the state machines of `ringwork-core`. It owns threads, clocks, the store
//! and the addresses of actors, and leaves every decision about rules to core.
//!
//! A folder may import only from folders above it in this table:
//!
//! | folder | about |
//! |---|---|
//! | [`platform`] | time, randomness, threads, files, mailboxes |
//! | [`net`] | connections between nodes, their response times and clocks |
//! | [`storage`] | group commit, the storage engine, data generations |
//! | [`context`] | state that all parts of a node share |
//! | [`partition`] | vnodes, their masters, requests to them |
//! | [`cluster`] | ring manager, gossip agent, joining, claimant, what operators ask and see |
//! | [`request`] | the coordinator: writes, reads, listings |
//! | [`outbox`] | timers, messages between keys, effects |
//! | [`actor`] | modules that are actix actors |
//! | [`repair`] | anti-entropy |
//! | [`handoff`] | transfers of partitions |
//! | `replication` | links to other clusters, and change streams |
//! | [`operator`] | requests of operators, status and metrics |
//! | [`node`] | start, stop, wiring |
//!
//! **Invariant:** there is no actor registry and no global state, except for the reader of the engine's log
//! ([`storage::engine::engine_log`]) and the list of threads that run methods (`platform::marks`). Addresses are passed
//! in. [`platform::post::Postbox`] is the only way to an actor's mailbox. [`platform::spawner::Spawner`] decides on
//! which thread an actor starts. [`platform::time`] and [`platform::randomness`] are the only sources of time and
//! random bytes.

pub mod actor;
#[doc(hidden)]
pub mod backup;
pub mod cluster;
mod compat;
pub mod context;
pub mod handoff;
pub mod net;
pub mod node;
pub mod operator;
pub mod outbox;
pub mod partition;
pub mod platform;
pub mod repair;
#[doc(hidden)]
pub mod replication;
pub mod request;
pub mod storage;

#[doc(hidden)]
#[allow(deprecated)]
pub use compat::{
    administration, antientropy, coordinator, families, files, messages, metadata, node_core, post,
    randomness, resting, ring_manager, run_time_settings, service_core, spawner, start_error, store, strays,
    telemetry, time, vnode, vnode_master, watch,
};
