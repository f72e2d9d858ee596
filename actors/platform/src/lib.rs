//! What a node needs from its machine: time, random bytes, threads, files, mailboxes, counters. This crate knows
//! nothing of clusters or data.
//!
//! This crate is internal: any release may change it. `ringwork-runtime` has the paths that earlier releases promised.

#[doc(hidden)]
pub mod activity;
pub mod background;
#[doc(hidden)]
pub mod ballast;
pub mod delayed_warning;
pub mod files;
pub mod locks;
#[doc(hidden)]
pub mod log_context;
#[doc(hidden)]
pub mod marks;
#[doc(hidden)]
pub mod metrics;
pub mod open_files;
pub mod pause_detector;
pub mod post;
#[doc(hidden)]
pub mod process;
pub mod randomness;
pub mod spans;
pub mod spawner;
pub mod telemetry;
pub mod ticker;
pub mod time;
pub mod trace;
pub mod yielding;
