//! The runtime of ringwork: [`node`] starts the parts of a node in order, connects them, and stops them. The parts are
//! in inner crates, and each imports only from those above it in this table:
//!
//! | crate | about |
//! |---|---|
//! | `ringwork-platform` | time, randomness, threads, files, mailboxes |
//! | `ringwork-net` | connections between nodes, their response times and clocks |
//! | `ringwork-store` | the storage engine, group commit, data generations |
//! | `ringwork-cluster` | the actors: vnodes, ring manager, gossip agent, coordinator, repair, handoff |
//! | `ringwork-replication` | links to other clusters, and change streams |
//!
//! The paths that earlier releases had for these parts still work, and are hidden here.
//!
//! **Invariant:** there is no actor registry and no global state, except for the reader of the engine's log and the
//! list of threads that run methods. Addresses are passed in. A `Postbox` is the only way to an actor's mailbox. The
//! `Spawner` decides on which thread an actor starts. `ringwork-platform` is the only source of time and random bytes.

mod compat;
pub mod node;
mod released;

/// What only the crates of ringwork need. **It is unstable:** any release may change or remove any of it.
#[doc(hidden)]
pub mod internal {
    pub use crate::node::finder::ServiceFinder;
    pub use {
        ringwork_cluster as cluster, ringwork_net as net, ringwork_platform as platform,
        ringwork_replication as replication, ringwork_store as store,
    };
}

#[doc(hidden)]
pub use released::*;

#[doc(hidden)]
#[allow(deprecated)]
pub use compat::{
    administration, antientropy, coordinator, families, files, messages, metadata, node_core, post,
    randomness, resting, ring_manager, run_time_settings, service_core, spawner, start_error, store, strays,
    telemetry, time, vnode, vnode_master, watch,
};
