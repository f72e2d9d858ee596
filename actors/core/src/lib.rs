//! The rules of ringwork. Everything here is a function of its arguments. It reads no clock, creates no random numbers,
//! and uses no sockets, files or threads. Time and randomness are passed in, and decisions are returned as values, so a
//! whole cluster can be simulated from one seed.
//!
//! A folder imports only from those listed before it. The cluster state comes before preference lists, and placement
//! before the state, because each is a function of the one before.
//!
//! | folder | about |
//! |---|---|
//! | [`ids`], [`ring`], `placement` | which node should hold which key; they are the crate `ringwork-ring` |
//! | `advice`, `limits`, `latency`, [`clock`] | values that everything uses |
//! | [`wire`] | binary formats: codec, frames, handshake |
//! | [`module`] | the interface for modules; [`prelude`] has all of it in one import |
//! | `gossip` | failure detection, and how the state spreads |
//! | `cluster` | the state that all nodes share |
//! | `listing` | listing the data of all vnodes |
//! | [`routing`] | preference lists, quorums, coordination |
//! | `repair` | anti-entropy between replicas |
//! | `handoff` | transfers of data between nodes |
//! | `replication` | links to other clusters |
//!
//! Those without a link are hidden here, because modules do not need them.
//!
//! **Invariant:** core does not depend on actix, tokio, HTTP or any storage engine.

// So that derived items find the crate by its name in here, too.
extern crate self as ringwork_core;

mod advice;
mod backoff;
pub mod clock;
#[doc(hidden)]
pub mod cluster;
mod compat;
mod draw;
#[doc(hidden)]
pub mod gossip;
#[doc(hidden)]
pub mod handoff;
#[doc(hidden)]
pub mod internal;
#[doc(hidden)]
pub mod knobs;
#[doc(hidden)]
pub mod latency;
#[doc(hidden)]
pub mod limits;
#[doc(hidden)]
pub mod listing;
#[cfg(test)]
mod model;
pub mod module;
#[doc(hidden)]
pub mod mutant;
pub mod prelude;
mod reason;
#[doc(hidden)]
pub mod repair;
#[doc(hidden)]
pub mod replication;
pub mod routing;
mod server_events;
pub mod wire;

#[doc(hidden)]
pub use ringwork_ring::placement;
pub use ringwork_ring::{ids, ring};

#[doc(hidden)]
#[allow(deprecated)]
pub use compat::*;
