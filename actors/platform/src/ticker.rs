//! Schedules the periodic checks of a node's actors. All of them run at the same moments: the multiples of their period
//! since the start of the node. Waking an idle processor costs more than most checks do, and actors on one thread whose
//! timers expire together need only one wake-up. This module does not know what the actors check.

use crate::time::{Clock, Moment};
use actix::prelude::*;
use std::time::Duration;

/// The schedule of one node. Cheap to clone.
#[derive(Clone)]
pub struct Ticker {
    clock: Clock,
    began: Moment,
}

impl Ticker {
    /// A schedule that begins now.
    pub fn new(clock: Clock) -> Self {
        let began = clock.moment();
        Self { clock, began }
    }

    /// The time until the next multiple of `period`: more than zero, and one period at most. Moments that were missed
    /// because the thread was busy are skipped.
    pub fn until_next(&self, period: Duration) -> Duration {
        let since = self.clock.moment().saturating_sub(self.began).as_nanos();
        let past = since.checked_rem(period.as_nanos()).unwrap_or(0);
        // Less than a period, so it fits.
        period - Duration::from_nanos(u64::try_from(past).unwrap_or(0))
    }

    /// Calls `on_tick` at each multiple of `period`, as long as the actor is alive.
    pub fn each<A: Actor<Context = Context<A>>>(
        self,
        period: Duration,
        ctx: &mut Context<A>,
        mut on_tick: impl FnMut(&mut A, &mut Context<A>) + 'static,
    ) {
        ctx.run_later(self.until_next(period), move |actor, ctx| {
            on_tick(actor, ctx);
            self.each(period, ctx, on_tick);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::TimeSource;
    use std::cell::RefCell;
    use std::rc::Rc;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    struct Milliseconds(AtomicU64);

    impl TimeSource for Milliseconds {
        fn wall_ms(&self) -> u64 {
            self.0.load(Ordering::SeqCst)
        }
        fn moment(&self) -> Moment {
            Duration::from_millis(self.wall_ms())
        }
    }

    #[test]
    fn a_pause_ends_at_the_next_multiple_since_the_node_began() {
        let time = Arc::new(Milliseconds(AtomicU64::new(12_345)));
        let ticker = Ticker::new(Clock::of(time.clone()));
        let period = Duration::from_millis(100);
        for (passed_ms, pause_ms) in [(0, 100), (1, 99), (99, 1), (100, 100), (1030, 70)] {
            time.0.store(12_345 + passed_ms, Ordering::SeqCst);
            assert_eq!(ticker.until_next(period), Duration::from_millis(pause_ms), "{passed_ms}");
        }
        time.0.store(0, Ordering::SeqCst);
        assert_eq!(ticker.until_next(period), period, "a clock that went back asks for no long pause");
    }

    struct Looker {
        ticker: Ticker,
        looks: Rc<RefCell<Vec<u128>>>,
    }

    const PERIOD: Duration = Duration::from_millis(7);

    impl Actor for Looker {
        type Context = Context<Self>;

        fn started(&mut self, ctx: &mut Self::Context) {
            self.ticker.clone().each(PERIOD, ctx, |looker, ctx| {
                let since = looker.ticker.clock.moment() - looker.ticker.began;
                looker.looks.borrow_mut().push(since.as_nanos() / PERIOD.as_nanos());
                if looker.looks.borrow().len() == 5 {
                    ctx.stop();
                }
            });
        }
    }

    #[test]
    fn an_actor_looks_once_in_each_period_at_the_most_until_it_ends() {
        actix_rt::System::new().block_on(async {
            let looks = Rc::default();
            let ticker = Ticker::new(Clock::system());
            let looker = Looker { ticker, looks: Rc::clone(&looks) }.start();
            while looker.connected() {
                tokio::time::sleep(PERIOD).await;
            }
            tokio::time::sleep(2 * PERIOD).await;
            let looks = looks.borrow();
            assert_eq!(looks.len(), 5, "{looks:?}");
            assert!(looks[0] > 0 && looks.is_sorted_by(|one, next| one < next), "{looks:?}");
        });
    }
}
