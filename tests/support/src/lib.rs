//! What the tests of several crates share.

#![allow(clippy::unwrap_used, clippy::expect_used, missing_docs)] // for tests only

pub mod fake_node;

use std::io::Write;
use std::time::Duration;

/// Waits until a condition holds. Panics after a minute or more, by the clock of the runtime.
pub async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    for _ in 0..12_000 {
        if holds().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("never: {what}");
}

/// Reports that the calling test cannot run here. The gate fails unless `.ci/skipped.txt` lists it.
pub fn skip(reason: &str) {
    let line = format!("\nSKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    // The test harness would hide what `eprintln!` prints.
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}
