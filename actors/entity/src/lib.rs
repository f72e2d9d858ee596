//! A ringwork node with entities: one actor for each key, whose calls are linearizable. This crate has the paths of
//! `ringwork-node`, so a program can depend on it under the name `ringwork`. docs/entities.md is the guide.
//!
//! A module may import only from those above it in this table:
//!
//! | modules | about |
//! |---|---|
//! | `raft` | one replica of a group, without I/O |
//! | `rows`, `disk`, `placement`, `protocol`, `encoding` | what is stored and sent, and where |
//! | `caller`, `entity`, `state`, `inner_calls`, `client`, `context`, `method` | a call, from sender to method |
//! | `local`, `leader`, `host` | the groups of a node, and the actor that runs them |
//! | `operate`, `consensus` | all groups together: creation, status, backups |
//! | `admin`, `commands`, `push`, `routes`, `hosting` | HTTP, the command line, registration |

mod admin;
mod caller;
mod client;
mod commands;
mod consensus;
mod context;
mod disk;
mod encoding;
mod entity;
mod error;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
#[doc(hidden)]
pub mod generated;
mod host;
mod hosting;
mod inner_calls;
mod leader;
mod local;
mod method;
#[doc(hidden)]
pub mod mutant;
mod operate;
mod placement;
mod protocol;
mod push;
mod raft;
mod routes;
mod rows;
#[cfg(feature = "simulation")]
pub mod simulation;
mod state;

pub use ringwork_entity_macro::entity;
#[doc(hidden)]
pub use ringwork_node::{core, runtime};
#[doc(no_inline)]
pub use ringwork_node::{declare, modules, node, prelude, program, server, settings, testing};

/// What a program with entities needs, in one import.
pub mod entities {
    pub use crate::client::{Entities, Event, Follower, Key, Request};
    pub use crate::context::Context;
    pub use crate::entity::{Entity, OwnKey, Recipient, TimerCall};
    pub use crate::error::EntityError;
    pub use crate::hosting::{HostEntities, ServeEntities};
    #[doc(no_inline)]
    pub use ringwork_node::prelude::{CallId, Effect, LoggedIn, Modules, Problem, web};
}
