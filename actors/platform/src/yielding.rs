//! Lets threads that serve requests run in the middle of long work. A lower priority alone does not: once a thread has
//! the processor, the system may leave it there until its next timer tick, which is often 4 ms away.

use super::time::{Clock, Moment};
use std::time::Duration;

/// How long the work runs before it offers the processor to others.
const RUNS_FOR: Duration = Duration::from_micros(200);

/// Yields the processor at intervals during long work. One for each piece of work.
pub struct Yielding {
    clock: Clock,
    next: Moment,
    /// How much longer the work may wait for others.
    left: Duration,
}

impl Yielding {
    /// For work that begins now. It stops yielding when it has waited for `waits_max` in all, so that it also ends on a
    /// machine that is always busy.
    pub fn new(clock: Clock, waits_max: Duration) -> Self {
        Self { next: clock.moment() + RUNS_FOR, clock, left: waits_max }
    }

    /// Yields if that is due, and returns the time. To be called several times a millisecond.
    pub fn look(&mut self) -> Moment {
        self.yield_with(std::thread::yield_now)
    }

    fn yield_with(&mut self, let_others_run: impl FnOnce()) -> Moment {
        let before = self.clock.moment();
        if before < self.next || self.left.is_zero() {
            return before;
        }
        let_others_run();
        let now = self.clock.moment();
        self.left = self.left.saturating_sub(now.saturating_sub(before));
        self.next = now + RUNS_FOR;
        now
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::TimeSource;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[derive(Default)]
    struct Microseconds(AtomicU64);

    impl TimeSource for Microseconds {
        fn wall_ms(&self) -> u64 {
            0
        }

        fn moment(&self) -> Moment {
            Duration::from_micros(self.0.load(Ordering::Relaxed))
        }
    }

    #[test]
    fn work_yields_at_intervals_until_it_has_waited_long_enough() {
        let time = Arc::new(Microseconds::default());
        let mut yielding = Yielding::new(Clock::of(time.clone()), Duration::from_millis(3));
        let mut yielded_at_us = Vec::new();
        for _ in 0..100 {
            time.0.fetch_add(50, Ordering::Relaxed);
            yielding.yield_with(|| yielded_at_us.push(time.0.fetch_add(1000, Ordering::Relaxed)));
        }
        assert_eq!(yielded_at_us, [200, 1400, 2600]);
    }
}
