//! What a node needs from its machine: time, random bytes, threads, files, mailboxes, counters. This module knows
//! nothing of clusters or data.

pub(crate) mod delayed_warning;
pub mod files;
#[doc(hidden)]
pub mod marks;
#[doc(hidden)]
pub mod metrics;
pub mod open_files;
pub(crate) mod pause_detector;
pub mod post;
#[doc(hidden)]
pub mod process;
pub mod randomness;
pub mod spawner;
pub mod telemetry;
pub(crate) mod ticker;
pub mod time;
#[doc(hidden)]
pub mod trace;
pub mod yielding;
