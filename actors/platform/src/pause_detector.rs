//! Detects that this process did not run for a while: it was stopped by a signal or a debugger, or its machine was
//! suspended. Requests that it reads right afterwards may have waited in its sockets all the time. Their senders may
//! have given up and written something newer elsewhere, so writes are refused for a moment. This module decides when.

use crate::time::Moment;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// On a busy machine a thread may wait some hundred milliseconds. A longer delay counts as a stop.
const STOOD_STILL: Duration = Duration::from_secs(2);
/// How long after a stop the process may still read old requests from its sockets.
const CATCHES_UP: Duration = Duration::from_millis(500);

/// Detects pauses of this process from gaps between ticks.
#[derive(Default)]
pub struct PauseDetector {
    /// The last call of `tick`, in microseconds of the clock; 0 before the first.
    last_us: AtomicU64,
    /// The wall clock at that call.
    last_wall_ms: AtomicU64,
    /// Until this moment, requests that are read may be old.
    catches_up_until_us: AtomicU64,
}

fn us(moment: Moment) -> u64 {
    u64::try_from(moment.as_micros()).unwrap_or(u64::MAX)
}

impl PauseDetector {
    /// To be called several times a second. `wall_ms` is the wall clock of the machine: it goes on while the machine is
    /// suspended, when the monotonic clock may stand still.
    pub fn tick(&self, now: Moment, wall_ms: u64) {
        if self.stands_still(now, wall_ms) {
            self.catches_up_until_us.store(us(now + CATCHES_UP), Ordering::Relaxed);
            tracing::warn!("this process was suspended; refusing writes until it has read old requests");
        }
        self.last_us.store(us(now), Ordering::Relaxed);
        self.last_wall_ms.store(wall_ms, Ordering::Relaxed);
    }

    /// Whether the next call of `tick` is long overdue: the process was stopped, and `tick` has not been called since.
    fn stands_still(&self, now: Moment, wall_ms: u64) -> bool {
        let last = self.last_us.load(Ordering::Relaxed);
        let last_wall_ms = self.last_wall_ms.load(Ordering::Relaxed);
        let late = us(now) > last.saturating_add(us(STOOD_STILL));
        let suspended = u128::from(wall_ms) > u128::from(last_wall_ms) + STOOD_STILL.as_millis();
        last > 0 && (late || suspended)
    }

    /// Whether a request that is read now may have waited through a stop.
    pub fn was_paused(&self, now: Moment, wall_ms: u64) -> bool {
        us(now) < self.catches_up_until_us.load(Ordering::Relaxed) || self.stands_still(now, wall_ms)
    }

    /// Whether [`Self::was_paused`] has held within this time before now.
    #[doc(hidden)]
    pub fn was_paused_within(&self, time: Duration, now: Moment, wall_ms: u64) -> bool {
        let until_us = self.catches_up_until_us.load(Ordering::Relaxed);
        until_us > 0 && us(now) < until_us.saturating_add(us(time)) || self.stands_still(now, wall_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(ms: u64) -> Moment {
        Duration::from_millis(ms)
    }

    #[test]
    fn after_a_stop_requests_may_be_old_until_it_has_caught_up() {
        let pause_detector = PauseDetector::default();
        assert!(!pause_detector.was_paused(at(60_000), 60_000), "it has not begun");
        for ms in [100, 200, 1900] {
            pause_detector.tick(at(ms), ms);
            assert!(!pause_detector.was_paused(at(ms + 1), ms + 1), "a busy machine");
        }
        assert!(pause_detector.was_paused(at(9000), 9000), "a request is read before the first tick");
        pause_detector.tick(at(9000), 9000);
        assert!(pause_detector.was_paused(at(9499), 9499));
        pause_detector.tick(at(9100), 9100);
        assert!(!pause_detector.was_paused(at(9500), 9500));
    }

    #[test]
    fn a_machine_that_was_suspended_is_known_by_the_time_of_day() {
        let pause_detector = PauseDetector::default();
        pause_detector.tick(at(100), 50_000);
        assert!(!pause_detector.was_paused(at(200), 50_100));
        assert!(!pause_detector.was_paused(at(200), 40_000), "a clock that is set back stops nobody");
        assert!(pause_detector.was_paused(at(200), 3_600_000));
    }
}
