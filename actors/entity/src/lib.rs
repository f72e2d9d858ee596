//! A ringwork node with entities: for each key a struct with methods, whose calls are linearizable. This crate has
//! the paths of `ringwork-node`, so a program can depend on it under the name `ringwork`.
//! docs/entities.md is the guide.
//!
//! A folder may import only from those above it in this table:
//!
//! | folder | about |
//! |---|---|
//! | `raft` | one replica of a group, without I/O |
//! | `store` | what is stored, and where |
//! | `call` | a call, from sender to method |
//! | `group` | the groups of a node, the workers that run them, their creation, status and backups |
//! | `service` | HTTP, the command line, registration |

// The macros name this crate `ringwork`.
#[cfg(test)]
extern crate self as ringwork;

mod call;
mod error;
mod flow_test;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
#[doc(hidden)]
pub mod generated;
mod group;
mod key_test;
#[doc(hidden)]
pub mod mutant;
mod raft;
mod service;
#[cfg(feature = "simulation")]
pub mod simulation;
mod store;

pub use ringwork_entity_macro::entity;
#[doc(hidden)]
pub use ringwork_node::{core, runtime};
#[doc(no_inline)]
pub use ringwork_node::{
    declare, internal, modules, node, prelude, program, server, settings, testing, vnode,
};

/// What a program with entities needs, in one import.
pub mod entities {
    pub use crate::call::api::client::{Entities, ExistingKey, Key, Request, join_all, try_join_all};
    pub use crate::call::api::collection::{ElementMut, Log, Map, MapEntry};
    pub use crate::call::api::context::Context;
    pub use crate::call::api::entity::{Entity, OwnKey, Recipient, RunCall, TimerCall};
    pub use crate::call::api::flow::{
        AwaitName, Cancelled, ExistingFlowKey, Flow, FlowCall, FlowKey, FlowStep, StepError,
    };
    pub use crate::call::api::following::{Event, Follower, Watcher};
    pub use crate::call::api::query::{IndexEntry, IndexPage, IndexQuery};
    pub use crate::error::EntityError;
    pub use crate::flow_test::FlowTest;
    pub use crate::key_test::{KeyTest, TestedKey};
    pub use crate::service::registration::{HostEntities, ReachEntities, ServeEntities};
    pub use ringwork_entity_macro::include_folder;
    pub use ringwork_node::modules::Visitor;
    #[doc(no_inline)]
    pub use ringwork_node::prelude::{
        CallId, Effect, HttpClient, LoggedIn, Modules, Ordered, Problem, http_client, traceparent, web,
    };
}
