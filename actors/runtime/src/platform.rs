//! What a node needs from its machine: time, random bytes, threads, files, mailboxes, counters. This module knows
//! nothing of clusters or data.

pub mod files;
pub(crate) mod lasting;
pub mod open_files;
pub mod post;
pub mod randomness;
pub mod spawner;
pub mod telemetry;
pub(crate) mod ticker;
pub mod time;
pub mod yielding;
