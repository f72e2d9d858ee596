//! What the tests of several crates share.

#![allow(clippy::unwrap_used, clippy::expect_used, missing_docs)] // for tests only
#![allow(clippy::disallowed_methods)] // the tests' own clock and threads, not the node's
#![allow(clippy::print_stdout, clippy::print_stderr)] // tests print measurements and logs

pub mod address;
pub mod client;
pub mod cluster;
pub mod fake_node;
pub mod fill;
#[doc(hidden)]
pub mod internal;
pub mod kv_client;
pub mod load;
pub mod node;
pub mod settled;
pub mod steps;
pub mod stores;
pub mod wait;

pub use wait::eventually;

use std::io::Write;

/// Reports that the calling test cannot run here. The gate fails unless `.ci/skipped.txt` lists it.
pub fn skip(reason: &str) {
    let line = format!("\nSKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    // The test harness would hide what `eprintln!` prints.
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}
