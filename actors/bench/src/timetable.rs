//! Schedules the operations of an open loop and wakes the connections. By design, a due time depends only on the rate
//! and the operation's number, not on whether earlier operations have finished.

use super::Monotonic;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};

/// Nanoseconds of a second times a thousand, because rates are kept in thousandths of an operation per
/// second.
const SCALE: u128 = 1_000_000_000_000;
/// Operations that are due closer together than this are released together, which bounds what the pacing
/// costs.
const TICK_MIN: Duration = Duration::from_micros(100);

/// A fixed rate from a start time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timetable {
    began: Duration,
    rate_thousandths: u128,
}

impl Timetable {
    /// Schedules `rate` operations per second from `began`. The rate is clamped to between 0.001 and one million.
    pub(super) fn new(began: Duration, rate: f64) -> Self {
        // `as` saturates and converts NaN to 0. The upper limit keeps `count_due` within 128 bits.
        let rate_thousandths = u128::from((rate * 1000.0).round() as u64).clamp(1, 1_000_000_000);
        Self { began, rate_thousandths }
    }

    /// When operation `number`, counted from 0, is due. Computed from the start, so rounding errors do not accumulate.
    pub(super) fn due(&self, number: u64) -> Duration {
        let nanoseconds = u128::from(number) * SCALE / self.rate_thousandths;
        self.began.saturating_add(Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(u64::MAX)))
    }

    /// How many operations are due at `now`: all `number` with `due(number) <= now`.
    pub(super) fn count_due(&self, now: Duration) -> u64 {
        let Some(elapsed) = now.checked_sub(self.began) else { return 0 };
        let count = ((elapsed.as_nanos() + 1) * self.rate_thousandths).div_ceil(SCALE);
        u64::try_from(count).unwrap_or(u64::MAX)
    }
}

/// The operations for one node that are due but not started, counted as semaphore permits. The backlog therefore takes
/// no memory, however far the node falls behind.
#[derive(Debug)]
pub(super) struct Lane {
    pub(super) due: Semaphore,
    /// This lane gets the operations whose number modulo `lanes` is `index`.
    index: u64,
    lanes: u64,
    taken: std::cell::Cell<u64>,
}

impl Lane {
    pub(super) fn new(index: u64, lanes: u64) -> Self {
        Self { due: Semaphore::new(0), index, lanes: lanes.max(1), taken: std::cell::Cell::new(0) }
    }

    /// Takes this lane's earliest remaining operation and returns its number. Call it once per permit.
    pub(super) fn take(&self) -> u64 {
        let taken = self.taken.get();
        self.taken.set(taken + 1);
        taken.saturating_mul(self.lanes).saturating_add(self.index)
    }

    /// How many of the first `released` operations belong to this lane.
    fn share_of(&self, released: u64) -> u64 {
        released.saturating_sub(self.index).div_ceil(self.lanes)
    }
}

/// Releases operations when they are due. Stops when dropped.
///
/// The runtime's timer has a resolution of one millisecond, which is longer than a response takes. At 5 000 operations
/// per second it would send five at once, and the delay of the first would count as node latency. Spinning would take a
/// core from the node. So a thread sleeps on the kernel's timer, which is accurate to 50 microseconds, and wakes the
/// runtime.
pub(super) struct Pacer {
    _stop: Sender<()>,
    task: tokio::task::JoinHandle<()>,
}

impl Pacer {
    pub(super) fn start(clock: Monotonic, timetable: Timetable, lanes: Vec<Rc<Lane>>) -> Self {
        let (stop, stopped) = channel();
        let tick = Arc::new(Notify::new());
        let ticks = tick.clone();
        tokio::task::spawn_blocking(move || wait_and_wake(clock, timetable, &ticks, &stopped));
        let task = tokio::task::spawn_local(async move {
            let mut released = 0_u64;
            loop {
                let due = timetable.count_due(clock.now()).max(released);
                for lane in &lanes {
                    let more = lane.share_of(due) - lane.share_of(released);
                    let room = Semaphore::MAX_PERMITS - lane.due.available_permits();
                    lane.due.add_permits(usize::try_from(more).unwrap_or(usize::MAX).min(room));
                }
                released = due;
                tick.notified().await;
            }
        });
        Self { _stop: stop, task }
    }
}

impl Drop for Pacer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn wait_and_wake(clock: Monotonic, timetable: Timetable, tick: &Notify, stopped: &Receiver<()>) {
    loop {
        let now = clock.now();
        let next = timetable.due(timetable.count_due(now));
        let wait = next.saturating_sub(now).max(TICK_MIN);
        if stopped.recv_timeout(wait) != Err(RecvTimeoutError::Timeout) {
            return;
        }
        tick.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const BEGAN: Duration = Duration::from_secs(1000);

    #[test]
    fn a_thousand_per_second_are_a_millisecond_apart() {
        let timetable = Timetable::new(BEGAN, 1000.0);
        assert_eq!(timetable.due(0), BEGAN);
        assert_eq!(timetable.due(2500), BEGAN + Duration::from_millis(2500));
        assert_eq!(timetable.count_due(BEGAN), 1);
        assert_eq!(timetable.count_due(BEGAN + Duration::from_millis(1)), 2);
        assert_eq!(timetable.count_due(BEGAN - Duration::from_nanos(1)), 0);
    }

    #[test]
    fn a_fractional_interval_does_not_drift() {
        let timetable = Timetable::new(BEGAN, 3.0);
        assert_eq!(timetable.due(3_000_000), BEGAN + Duration::from_secs(1_000_000));
    }

    #[test]
    fn invalid_rates_do_not_panic() {
        for rate in [0.0, -1.0, f64::NAN, f64::INFINITY, 1e-9] {
            let timetable = Timetable::new(BEGAN, rate);
            let _ = timetable.count_due(Duration::MAX);
            let _ = timetable.due(u64::MAX);
        }
    }

    proptest! {
        #[test]
        fn count_due_agrees_with_due(
            rate in 0.001_f64..1e6, nanoseconds in 0_u64..100_000_000_000,
        ) {
            let timetable = Timetable::new(BEGAN, rate);
            let now = BEGAN + Duration::from_nanos(nanoseconds);
            let count = timetable.count_due(now);
            prop_assert!(count >= 1);
            prop_assert!(timetable.due(count - 1) <= now);
            prop_assert!(timetable.due(count) > now);
        }

        #[test]
        fn every_operation_belongs_to_exactly_one_lane(lanes in 1_u64..7, released in 0_u64..100) {
            let lanes: Vec<Lane> = (0..lanes).map(|index| Lane::new(index, lanes)).collect();
            let mut taken: Vec<u64> = Vec::new();
            for lane in &lanes {
                taken.extend((0..lane.share_of(released)).map(|_| lane.take()));
            }
            taken.sort_unstable();
            prop_assert_eq!(taken, (0..released).collect::<Vec<_>>());
        }
    }
}
