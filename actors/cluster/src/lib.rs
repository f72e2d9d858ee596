//! The actors of a cluster member. Each runs a state machine of `ringwork-core`, and leaves the rules to it.
//!
//! A folder may import only from folders above it in this table:
//!
//! | folder | about |
//! |---|---|
//! | [`context`] | state that all parts of a node share |
//! | [`partition`] | vnodes, their masters, requests to them |
//! | [`cluster`] | ring manager, gossip agent, joining, claimant, what operators ask and see |
//! | [`request`] | the coordinator: writes, reads, listings |
//! | [`backup`] | pages of items for a backup, and merges for a restore |
//! | [`outbox`] | timers, messages between keys, effects |
//! | [`actor`] | modules that are actix actors |
//! | [`repair`] | anti-entropy |
//! | [`handoff`] | transfers of partitions |
//! | [`operator`] | requests of operators, status and metrics |
//!
//! This crate is internal: any release may change it. `ringwork-runtime` has the paths that earlier releases promised.

pub mod actor;
pub mod backup;
pub mod cluster;
pub mod compat;
pub mod context;
pub mod handoff;
pub mod operator;
pub mod outbox;
pub mod partition;
pub mod repair;
pub mod request;
