//! State that all parts of a node share, starting from [`node_core`]: the node's identity, its data generations, its
//! view of the cluster, and the status that operators see. Any part may read it. This module knows no actors: messages
//! to them leave through a [`Port`](crate::platform::post::Port).

pub mod administration;
pub(crate) mod awaited;
pub(crate) mod cluster_clock;
pub(crate) mod detours;
mod foreground;
pub mod founding;
pub mod generations;
pub mod handoff_monitor;
pub mod hinted;
pub(crate) mod incarnation;
pub(crate) mod latencies;
pub mod metadata;
pub(crate) mod modules;
pub mod node_calls;
pub mod node_core;
pub(crate) mod pause_detector;
pub(crate) mod refills;
pub mod repair_monitor;
pub mod resting;
pub mod run_time_settings;
pub(crate) mod shared_state;
pub mod start_error;
pub(crate) mod tells;
pub(crate) mod unverified;
