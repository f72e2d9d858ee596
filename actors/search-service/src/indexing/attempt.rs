//! The time limits of a search in this node's indexes. Its first attempt is short, because other work queues behind it.
//! A search that needs more begins again on the background pool.

use ringwork_index::TimeIsOver;
use ringwork_platform::locks::locked;
use ringwork_platform::time::{Clock, Moment};
use ringwork_platform::yielding::Yielding;
use rustix::time::{ClockId, clock_gettime};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The CPU time of a first attempt. Most searches need less. Waiting for the processor does not count: on a busy
/// machine all searches would move to the background pool, which then gets the least time.
const FIRST_CPU_TIME: Duration = Duration::from_millis(20);
/// The limit for a first attempt that mostly waits, for the disk perhaps.
const FIRST_WITHIN: Duration = Duration::from_millis(500);

/// One run of a search.
pub(super) struct Attempt {
    clock: Clock,
    asked_at: Moment,
    is_first: bool,
}

impl Attempt {
    /// For a search that has just arrived.
    pub(super) fn first(clock: Clock) -> Self {
        Self { asked_at: clock.moment(), clock, is_first: true }
    }

    pub(super) fn second(self) -> Self {
        Self { is_first: false, ..self }
    }

    pub(super) fn has_time_left(&self, within_ms: u64) -> bool {
        self.clock.moment() < self.asked_at + Duration::from_millis(within_ms)
    }

    /// Begins the attempt on this thread, and returns its check of the time. Each check may yield to other threads.
    pub(super) fn begin(&self, within_ms: u64) -> TimeIsOver {
        let begun = self.clock.moment();
        let within = Duration::from_millis(within_ms);
        let mut ends = self.asked_at + within;

        // Half of the time may go to others. The time in the queue has gone to them already.
        let mut waits_max = (self.asked_at + within / 2).saturating_sub(begun);
        if self.is_first {
            ends = ends.min(begun + FIRST_WITHIN);
            waits_max = waits_max.min(FIRST_CPU_TIME / 2);
        }

        let cpu_ends = self.is_first.then(|| thread_cpu_time() + FIRST_CPU_TIME);
        let yielding = Mutex::new(Yielding::new(self.clock.clone(), waits_max));
        Arc::new(move || {
            // The node's clock comes first: it costs no system call, and keeps a simulation repeatable.
            let now = locked(&yielding).look();
            now >= ends
                || now >= begun + FIRST_CPU_TIME && cpu_ends.is_some_and(|ends| thread_cpu_time() >= ends)
        })
    }
}

pub(super) fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn only_work_makes_a_search_slow() {
        let attempt = Attempt::first(Clock::system());
        let is_over = attempt.begin(10_000);
        advance(FIRST_WITHIN / 2).await;
        assert!(!is_over());

        let second_is_over = attempt.second().begin(10_000);
        let until = thread_cpu_time() + FIRST_CPU_TIME;
        while thread_cpu_time() < until {}
        advance(FIRST_CPU_TIME).await;
        assert!(is_over() && !second_is_over());
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_ends_both_attempts() {
        let attempt = Attempt::first(Clock::system());
        let is_over = attempt.begin(1000);
        advance(FIRST_WITHIN).await;
        assert!(is_over());

        let is_over = attempt.second().begin(1000);
        assert!(!is_over());
        advance(Duration::from_secs(1) - FIRST_WITHIN).await;
        assert!(is_over());
    }
}
