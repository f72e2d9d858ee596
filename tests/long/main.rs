//! Clusters with much data, under load. These tests want an optimized program and the whole machine, so `cargo test`
//! leaves them out: scripts/long-tests.sh runs them.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // a panic fails the test
#![allow(clippy::disallowed_methods)] // the tests' own clock and threads, not the node's
#![allow(clippy::print_stdout, clippy::print_stderr)] // tests print measurements and skip notices
#![allow(dead_code)] // the helpers are shared with tests/process

#[path = "../process/cluster/disks.rs"]
mod disks;
#[path = "../process/cluster/fill.rs"]
mod fill;
#[path = "../process/cluster/harness.rs"]
mod harness;
#[path = "../process/cluster/kv_client.rs"]
mod kv_client;
#[path = "../process/cluster/load.rs"]
mod load;
#[path = "../process/node.rs"]
mod node;
#[path = "../process/cluster/steps.rs"]
mod steps;

mod deaths;
mod kv_listing;
mod large;
mod listing;
mod moving;
mod repair;
mod searches;
