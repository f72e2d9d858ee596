//! State that all parts of a node share, starting from [`node_core`]: the node's identity, its view of the cluster, its
//! metadata, and the status that operators see. Any part may read it. This module knows no actors: messages to them
//! leave through a [`Port`](ringwork_platform::post::Port).
//!
//! The monitors and the metadata live here because `NodeCore` holds them, and this layer may not import the higher
//! ones that update them (`cluster`, `repair`, `handoff`).

pub(crate) mod actor_health;
pub mod archive;
#[doc(hidden)]
pub mod automation;
#[doc(hidden)]
pub mod backlog;
pub mod cluster_record;
pub mod completeness;
pub mod condition;
#[doc(hidden)]
pub mod disk;
pub mod draining;
pub mod entity_hooks;
mod foreground;
pub mod founding;
pub mod full_disks;
pub mod handoff_monitor;
pub mod links;
pub mod losses;
pub mod metadata;
pub mod modules;
pub mod node_calls;
pub mod node_core;
#[doc(hidden)]
pub mod quarantine;
pub mod reachability;
pub mod receipts;
pub mod refusal;
pub mod repair_monitor;
pub mod resting;
pub mod run_time_settings;
#[doc(hidden)]
pub mod stability;
pub(crate) mod tells;
pub mod troubles;
