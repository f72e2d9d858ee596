//! Deterministic simulation of a cluster in one thread. Real nodes with all their actors run on a simulated network,
//! clock and disk, while faults are injected and invariants are checked. The same seed gives the same run, byte for
//! byte.
//!
//! Reading order: `plan` (the parameters derived from a seed), `world` (a run), `machine`, `host`, `network`, `disk`,
//! `clock` (a node's environment), `history` (requests and outcomes), `faults` and `invariants` (one file each).
//! Authors of modules use `workload` and `order`.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // a test that cannot go on has failed
#![allow(clippy::print_stdout, clippy::print_stderr)] // test output

pub mod clock;
pub mod disk;
pub mod faults;
pub mod history;
pub mod host;
pub mod invariants;
pub mod last_look;
mod lister;
pub mod machine;
pub mod network;
pub mod order;
mod own_requests;
pub mod plan;
pub mod runs;
pub mod service;
pub mod trace;
pub mod workload;
pub mod world;

pub use order::{Ended, Observed, Operations, check_history};
pub use workload::{Client, Workload, simulate};
