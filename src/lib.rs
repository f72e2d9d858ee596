//! ringwork is a masterless runtime for services that keep their state on several machines. You write a module, and it
//! adds partitions, replicas, storage, repair and the commands for operators.
//!
//! Start with an **entity**: a struct with methods that is the only writer of its key. Its calls are linearizable.
//! `ringwork new accounts --entity` creates a project with this one, and its tests:
//!
//! ```
//! # #[cfg(feature = "entities")]
//! # mod example {
//! use ringwork::entities::*;
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Account {
//!     cents: u64,
//! }
//!
//! #[ringwork::entity("accounts")]
//! impl Account {
//!     #[route]
//!     fn withdraw(&mut self, cents: u64) -> Result<u64, String> {
//!         self.cents = self.cents.checked_sub(cents).ok_or("too little money")?;
//!         Ok(self.cents)
//!     }
//! }
//!
//! fn main() -> std::process::ExitCode {
//!     ringwork::program::run(Modules::default().entity::<Account>())
//! }
//! # }
//! ```
//!
//! A **merging module** stays writable while nodes fail or the network splits, and its copies are merged later. This
//! crate includes three: chat, kv and search. The crates `ringwork-entity` and `ringwork-node` have the same paths
//! without these, and compile much faster.
//!
//! | to | see |
//! |---|---|
//! | write an entity | [`entities`], with the feature of that name or in the crate `ringwork-entity` |
//! | write a merging module | [`prelude`] |
//! | add it to a node, and call it from routes | [`modules`], [`program::run`] |
//! | test it | [`testing`], and the crate `ringwork-sim` |
//! | run a node inside another program | [`program::run_beside`], [`server`], or [`node`] without HTTP |
//!
//! What a release has made public keeps compiling, also where it is hidden here. [`internal`] is the exception.
//!
#![cfg_attr(not(feature = "entities"), doc = "[`entities`]: ../ringwork_entity/entities/index.html")]

mod compat;
#[doc(hidden)]
pub mod create;
#[doc(hidden)]
pub mod fuzzing;
pub mod internal;
pub mod program;
#[doc(hidden)]
pub mod reference;
pub mod server;
#[doc(hidden)]
pub mod services;
pub mod settings;

#[cfg(feature = "entities")]
#[doc(hidden)]
pub use ringwork_entity::generated;
#[cfg(feature = "simulation")]
pub use ringwork_entity::simulation;
#[cfg(feature = "entities")]
pub use ringwork_entity::{entities, entity};
#[doc(inline)]
pub use ringwork_node::{declare, modules, node, prelude, testing, vnode};
#[doc(hidden)]
pub use {
    compat::{cli, http, start},
    ringwork_bench as bench, ringwork_chat as chat,
    ringwork_node::{command, config, core, dev, front, operate, runtime, security},
    ringwork_search as search,
    services::kv::store as kv,
};
