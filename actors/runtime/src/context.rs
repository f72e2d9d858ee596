//! State that all parts of a node share, starting from [`node_core`]: the node's identity, its view of the cluster, its
//! metadata, and the status that operators see. Any part may read it. This module knows no actors: messages to them
//! leave through a [`Port`](crate::platform::post::Port).
//!
//! The monitors and the metadata live here because `NodeCore` holds them, and this layer may not import the higher
//! ones that update them (`cluster`, `repair`, `handoff`).

#[doc(hidden)]
pub mod backlog;
pub(crate) mod completeness;
#[doc(hidden)]
pub mod disk;
mod foreground;
pub mod founding;
#[doc(hidden)]
pub mod groups;
pub mod handoff_monitor;
pub(crate) mod links;
pub mod metadata;
pub(crate) mod modules;
pub mod node_calls;
pub mod node_core;
#[doc(hidden)]
pub mod quarantine;
pub(crate) mod receipts;
pub(crate) mod refusal;
pub mod repair_monitor;
pub mod resting;
pub mod run_time_settings;
pub(crate) mod tells;

crate::compat::moved! {
    generations => storage::generations;
    hinted => storage::hinted;
    start_error => storage::start_error;
    administration => cluster::administration;
}
