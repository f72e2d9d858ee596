//! Clusters with much data, under load. These tests want an optimized program and the whole machine, so `cargo test`
//! leaves them out: scripts/long-tests.sh runs them.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // a panic fails the test
#![allow(clippy::disallowed_methods)] // the tests' own clock and threads, not the node's
#![allow(clippy::print_stdout, clippy::print_stderr)] // tests print measurements and skip notices

#[allow(dead_code)] // shared with tests/process; it needs crates that tests/support must not depend on
#[path = "../process/cluster/disks.rs"]
mod disks;

mod deaths;
mod fifty;
mod kv_listing;
mod large;
mod listing;
mod moving;
mod repair;
mod searches;
