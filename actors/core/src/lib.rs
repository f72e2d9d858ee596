//! The rules of ringwork. Everything here is a function of its arguments. It reads no clock, creates no random numbers,
//! and uses no sockets, files or threads. Time and randomness are passed in, and decisions are returned as values, so a
//! whole cluster can be simulated from one seed.
//!
//! A folder imports only from those listed before it. The cluster state comes before preference lists, and placement
//! before the state, because each is a function of the one before.
//!
//! | folder | about |
//! |---|---|
//! | [`limits`], [`ids`], [`ring`], [`latency`], [`clock`] | values that everything uses |
//! | [`wire`] | binary formats: codec, frames, handshake |
//! | [`module`] | the interface for modules; [`prelude`] has all of it in one import |
//! | [`placement`] | which node should hold which partition |
//! | [`gossip`] | failure detection, and how the state spreads |
//! | [`cluster`] | the state that all nodes share |
//! | [`listing`] | listing the data of all vnodes |
//! | [`routing`] | preference lists, quorums, coordination |
//! | [`repair`] | anti-entropy between replicas |
//! | [`handoff`] | transfers of data between nodes |
//! | `replication` | links to other clusters |
//!
//! **Invariant:** core does not depend on actix, tokio, HTTP or any storage engine.

// So that derived items find the crate by its name in here, too.
extern crate self as ringwork_core;

pub mod clock;
pub mod cluster;
mod compat;
pub mod gossip;
pub mod handoff;
pub mod ids;
#[doc(hidden)]
pub mod knobs;
pub mod latency;
pub mod limits;
pub mod listing;
#[cfg(test)]
mod model;
pub mod module;
pub mod mutant;
pub mod placement;
pub mod prelude;
pub mod repair;
#[doc(hidden)]
pub mod replication;
pub mod ring;
pub mod routing;
pub mod wire;

#[doc(hidden)]
#[allow(deprecated)]
pub use compat::*;
