//! Waits for a condition with a deadline, on a thread or in a task.

use std::time::{Duration, Instant};

/// Long enough for a loaded machine; a test that waits this long has failed.
pub const PATIENCE: Duration = Duration::from_secs(60);
const BACKOFF_MAX: Duration = Duration::from_millis(250);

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

/// Waits for a condition and returns the elapsed time. Panics on timeout.
pub fn wait_until(what: &str, holds: impl FnMut() -> bool) -> Duration {
    waited_for(holds).unwrap_or_else(|patience| panic!("not within {patience:?}: {what}"))
}

/// Waits for a condition and returns the elapsed time. On timeout, the error is the time waited.
pub fn waited_for(holds: impl FnMut() -> bool) -> Result<Duration, Duration> {
    waited_for_within(PATIENCE, holds)
}

/// Like [`waited_for`], with a custom timeout.
pub fn waited_for_within(patience: Duration, holds: impl FnMut() -> bool) -> Result<Duration, Duration> {
    waited_for_at(Duration::from_millis(20), patience, holds)
}

/// Like [`waited_for_within`], with a custom polling interval.
pub fn waited_for_at(
    every: Duration,
    patience: Duration,
    mut holds: impl FnMut() -> bool,
) -> Result<Duration, Duration> {
    let begun = Instant::now();
    while !holds() {
        if begun.elapsed() >= patience {
            return Err(patience);
        }
        // Many conditions start a command, so a long wait would keep a core busy without this backoff.
        std::thread::sleep((begun.elapsed() / 16).min(BACKOFF_MAX).max(every));
    }
    Ok(begun.elapsed())
}
