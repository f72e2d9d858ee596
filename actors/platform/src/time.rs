//! The only place where clocks are read: wall clock, monotonic clock, and the node's hybrid clock. This module decides
//! nothing. Timers are those of tokio, which a simulation can run on virtual time.

use ringwork_core::clock::hybrid::{HybridTime, TooFarAhead};
use ringwork_core::limits::CLOCK_AHEAD_MS_MAX;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

/// A time on the monotonic clock, counted from the origin of that clock.
pub type Moment = Duration;

/// A millisecond takes half of the hybrid clock's counter. The rest is for many events at its end.
const COUNTS_PER_MICROSECOND: u64 = 32;

/// A source of time.
pub trait TimeSource: Send + Sync {
    /// Milliseconds since 1970.
    fn wall_ms(&self) -> u64;
    /// The same, and the microseconds within that millisecond if the source has them.
    fn wall_ms_and_micros(&self) -> (u64, u16) {
        (self.wall_ms(), 0)
    }
    /// The monotonic time. Never goes back.
    fn moment(&self) -> Moment;
}

/// A clock. Cheap to clone.
#[derive(Clone)]
pub struct Clock(Arc<dyn TimeSource>);

impl Clock {
    /// The clocks of the machine. The monotonic time is that of tokio, so it is virtual if tokio's is.
    pub fn system() -> Self {
        Self(Arc::new(SystemSource { origin: monotonic_now() }))
    }

    /// A clock with another source.
    pub fn of(source: Arc<dyn TimeSource>) -> Self {
        Self(source)
    }

    /// Milliseconds since 1970.
    pub fn wall_ms(&self) -> u64 {
        self.0.wall_ms()
    }

    /// The wall clock in milliseconds, and the microseconds within that millisecond.
    pub fn wall_ms_and_micros(&self) -> (u64, u16) {
        self.0.wall_ms_and_micros()
    }

    /// The present monotonic time.
    pub fn moment(&self) -> Moment {
        self.0.moment()
    }
}

struct SystemSource {
    origin: tokio::time::Instant,
}

#[allow(clippy::disallowed_methods)] // only this file may use them
fn monotonic_now() -> tokio::time::Instant {
    tokio::time::Instant::now()
}

impl TimeSource for SystemSource {
    fn wall_ms(&self) -> u64 {
        self.wall_ms_and_micros().0
    }

    #[allow(clippy::disallowed_methods)] // only this file may use them
    fn wall_ms_and_micros(&self) -> (u64, u16) {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        (since.as_millis() as u64, (since.subsec_micros() % 1000) as u16)
    }

    fn moment(&self) -> Moment {
        monotonic_now().duration_since(self.origin)
    }
}

/// The CPU time that the calling thread has used.
pub fn thread_cpu_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// One timer for the waits of a connection. Postponing a timer costs much less than a new one.
#[doc(hidden)]
#[derive(Default)]
pub struct Alarm(Option<Pin<Box<tokio::time::Sleep>>>);

impl Alarm {
    /// Returns `None` if `work` takes longer. Work that need not wait does not touch the timer.
    pub async fn within<T>(&mut self, time: Duration, work: impl Future<Output = T>) -> Option<T> {
        let (mut work, mut is_set) = (pin!(work), false);
        poll_fn(|context| {
            if let Poll::Ready(done) = work.as_mut().poll(context) {
                return Poll::Ready(Some(done));
            }

            let timer = self.0.get_or_insert_with(|| Box::pin(tokio::time::sleep(time)));
            if !std::mem::replace(&mut is_set, true) {
                timer.as_mut().reset(monotonic_now() + time);
            }
            timer.as_mut().poll(context).map(|()| None)
        })
        .await
    }
}

/// The node's hybrid clock. It returns each time only once while the process runs, on any thread.
pub struct HybridClock {
    last: AtomicU64,
    /// The earliest time that was returned.
    first: AtomicU64,
    /// The range of times that were returned before the clock was set back. They are skipped.
    used: [AtomicU64; 2],
    /// The last time before [`Self::expect_leap`]. The clock never goes back behind it.
    before_leap: AtomicU64,
    clock: Clock,
}

impl HybridClock {
    /// A new clock.
    pub fn new(clock: Clock) -> Self {
        let used = [AtomicU64::new(u64::MAX), AtomicU64::new(0)];
        Self {
            last: AtomicU64::new(0),
            first: AtomicU64::new(u64::MAX),
            used,
            before_leap: AtomicU64::new(0),
            clock,
        }
    }

    /// Returns a time later than all that were returned or observed, and later than `above` unless that is too far
    /// ahead.
    pub fn next_above(&self, above: HybridTime) -> HybridTime {
        // A client can send two requests to two nodes within a millisecond. The counter begins at the microsecond, so
        // that they keep their order as far as the clocks agree.
        let (now_ms, micros) = self.clock.wall_ms_and_micros();
        let now =
            HybridTime(HybridTime::at_ms(now_ms).0 | (u64::from(micros.min(999)) * COUNTS_PER_MICROSECOND));

        let step = |last: u64| {
            let seen = HybridTime(last).observe(above, now_ms).unwrap_or(HybridTime(last));
            self.unless_used(seen.next(now_ms).max(now))
        };
        let mut last = self.last.load(Ordering::SeqCst);
        loop {
            let next = step(last);
            if next.0 < self.first.load(Ordering::Relaxed) {
                self.first.fetch_min(next.0, Ordering::SeqCst); // before the time is returned to any caller
            }
            match self.last.compare_exchange_weak(last, next.0, Ordering::SeqCst, Ordering::SeqCst) {
                Ok(_) => return next,
                Err(newer) => last = newer,
            }
        }
    }

    fn unless_used(&self, next: HybridTime) -> HybridTime {
        let [from, through] = &self.used;
        if next.0 < from.load(Ordering::SeqCst) {
            return next;
        }
        next.max(HybridTime(through.load(Ordering::SeqCst).saturating_add(1)))
    }

    /// Says that the wall clock is about to take the time of other nodes, which is far ahead and may be wrong. The
    /// times so far do not keep [`Self::go_back`] from undoing that.
    #[doc(hidden)]
    pub fn expect_leap(&self) {
        self.first.store(u64::MAX, Ordering::SeqCst);
        self.before_leap.fetch_max(self.last.load(Ordering::SeqCst), Ordering::SeqCst);
    }

    /// Sets the clock back to the wall clock if all times that it has returned are too far ahead of that. This happens
    /// when the node has just learned that its machine's clock was wrong. These times are not returned again later. The
    /// clock is set back only once while the process runs. If it has also returned a time that is not too far ahead, it
    /// goes on counting instead, until the wall clock has caught up.
    pub fn go_back(&self) {
        let now = HybridTime::at_ms(self.clock.wall_ms());
        let too_far = HybridTime::at_ms(now.milliseconds() + CLOCK_AHEAD_MS_MAX);
        let [from, through] = &self.used;
        let mut last = self.last.load(Ordering::SeqCst);
        let went_back = from.load(Ordering::SeqCst) != u64::MAX;
        let first = self.first.load(Ordering::SeqCst);
        if went_back || last <= too_far.0 || first <= too_far.0 {
            return;
        }
        through.fetch_max(last, Ordering::SeqCst);
        if from.compare_exchange(u64::MAX, first, Ordering::SeqCst, Ordering::SeqCst).is_err() {
            return; // another thread is doing it
        }
        let back_to = now.0.max(self.before_leap.load(Ordering::SeqCst));
        while let Err(newer) =
            self.last.compare_exchange_weak(last, back_to, Ordering::SeqCst, Ordering::SeqCst)
        {
            last = newer;
            through.fetch_max(last, Ordering::SeqCst);
        }
    }

    /// The latest time that was returned or observed.
    pub fn latest(&self) -> HybridTime {
        HybridTime(self.last.load(Ordering::Relaxed))
    }

    /// Advances the clock to a time from another node, unless that is too far ahead.
    pub fn observe(&self, time: HybridTime) -> Result<(), TooFarAhead> {
        HybridTime::default().observe(time, self.clock.wall_ms())?;
        self.last.fetch_max(time.0, Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods)] // threads of a test
    fn four_threads_never_draw_the_same_time() {
        let clock = HybridClock::new(Clock::system());
        let mut all: Vec<HybridTime> = std::thread::scope(|scope| {
            let draw = || (0..10_000).map(|_| clock.next_above(HybridTime(0))).collect::<Vec<_>>();
            let threads: Vec<_> = (0..4).map(|_| scope.spawn(draw)).collect();
            threads.into_iter().flat_map(|t| t.join().unwrap()).collect()
        });
        all.sort();
        assert!(all.windows(2).all(|pair| pair[0] < pair[1]));
    }

    #[test]
    fn two_nodes_keep_order_within_a_millisecond() {
        struct At(u16);

        impl TimeSource for At {
            fn wall_ms(&self) -> u64 {
                7
            }
            fn wall_ms_and_micros(&self) -> (u64, u16) {
                (7, self.0)
            }
            fn moment(&self) -> Moment {
                Duration::ZERO
            }
        }

        let [busy, later] = [100, 300].map(|micros| HybridClock::new(Clock::of(Arc::new(At(micros)))));
        let first = (0..100).map(|_| busy.next_above(HybridTime(0))).max().unwrap();
        let second = later.next_above(HybridTime(0));
        assert!(first < second && second.milliseconds() == 7);
    }

    struct Wall(AtomicU64);

    impl TimeSource for Wall {
        fn wall_ms(&self) -> u64 {
            self.0.load(Ordering::SeqCst)
        }
        fn moment(&self) -> Moment {
            Duration::ZERO
        }
    }

    #[test]
    fn a_clock_goes_back_from_an_expected_leap_but_not_behind_its_earlier_times() {
        let wall = Arc::new(Wall(AtomicU64::new(1_000)));
        let clock = HybridClock::new(Clock::of(wall.clone()));
        let before = clock.next_above(HybridTime(0));

        clock.expect_leap();
        wall.0.store(86_400_000, Ordering::SeqCst);
        clock.next_above(HybridTime(0));
        wall.0.store(900, Ordering::SeqCst);
        clock.go_back();
        assert_eq!(clock.next_above(HybridTime(0)), HybridTime(before.0 + 1));
    }

    #[test]
    fn a_clock_goes_back_from_times_far_ahead_and_never_gives_them_twice() {
        const HOUR_MS: u64 = 3_600_000;
        let wall = Arc::new(Wall(AtomicU64::new(11 * HOUR_MS)));
        let clock = HybridClock::new(Clock::of(wall.clone()));
        let draw = || clock.next_above(HybridTime(0));
        let mut all: Vec<HybridTime> = (0..5).map(|_| draw()).collect();
        clock.go_back();
        all.push(draw());
        assert_eq!(all[5].milliseconds(), 11 * HOUR_MS, "the wall clock agrees with them");
        wall.0.store(10 * HOUR_MS, Ordering::SeqCst);
        all.push(draw());
        assert_eq!(all[6].milliseconds(), 11 * HOUR_MS, "nobody has said that it was wrong before");
        clock.go_back();
        for now_ms in [10 * HOUR_MS, 11 * HOUR_MS - 1, 11 * HOUR_MS, 11 * HOUR_MS, 11 * HOUR_MS + 1] {
            wall.0.store(now_ms, Ordering::SeqCst);
            let given: Vec<HybridTime> = (0..5).map(|_| draw()).collect();
            assert_eq!(given[0].milliseconds(), now_ms);
            all.extend(given);
        }
        wall.0.store(5 * HOUR_MS, Ordering::SeqCst);
        clock.go_back();
        assert!(draw().milliseconds() > 11 * HOUR_MS, "times between are taken");
        let given = all.len();
        all.sort();
        all.dedup();
        assert_eq!(all.len(), given);
    }

    #[test]
    fn a_time_that_is_too_far_ahead_does_not_move_the_clock() {
        let source = Clock::system();
        let clock = HybridClock::new(source.clone());
        let far = HybridTime::at_ms(source.wall_ms() + 3_600_000);
        assert!(clock.observe(far).is_err());
        assert!(clock.next_above(far) < far);
        let near = HybridTime::at_ms(source.wall_ms() + 60_000);
        assert!(clock.next_above(near) > near);
    }
}
