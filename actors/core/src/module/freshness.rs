//! How long a write may rely on what was read for it. While a replica is late, the next one takes its writes. A write
//! that has waited at the late replica knows nothing of them, and would replace them all. So it is refused there, and
//! the caller reads again.

use serde::{Deserialize, Serialize};

/// How often a caller reads for one write. The last read has no limit but the deadline of the call.
pub const READ_ROUNDS_MAX: u32 = 4;
/// Each round allows this many times as long as the one before, so that a slow cluster still takes writes.
const GROWTH: u64 = 4;
/// Large records take longer to read and to send.
const BYTES_PER_MS: usize = 4000;

/// The end of the time in which a write may run. By default there is none.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Freshness {
    until_ms: Option<u64>,
}

impl Freshness {
    /// For reads that begin at `now_ms` by the fastest clock. Reads and write together usually end within `usual_ms`.
    /// The first `round` is 0.
    pub fn new(now_ms: u64, usual_ms: u64, round: u32) -> Self {
        let is_limited = round + 1 < READ_ROUNDS_MAX;
        Self { until_ms: is_limited.then(|| now_ms.saturating_add(usual_ms * GROWTH.pow(round))) }
    }

    /// Whether it is too late for a write of this size.
    pub fn is_over(self, now_ms: u64, bytes: usize) -> bool {
        self.until_ms.is_some_and(|until_ms| now_ms.saturating_sub((bytes / BYTES_PER_MS) as u64) > until_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_rounds_and_larger_writes_get_longer() {
        let is_over = |round, now_ms, bytes| Freshness::new(1000, 100, round).is_over(now_ms, bytes);
        assert!(!is_over(0, 1100, 0) && is_over(0, 1101, 0));
        assert!(!is_over(0, 1200, 400_000) && !is_over(1, 1400, 0) && is_over(1, 1401, 0));
        assert!(!is_over(READ_ROUNDS_MAX - 1, u64::MAX, 0));
    }
}
