//! One budget for all background work of a worker thread: sweeps, timers, index builds and migrations. Each
//! of them works in small steps, but sixty vnodes or groups that take a step at once would still stall every request.
//!
//! The budget is a token bucket of time. Simulated time stands still during work, so it never limits a simulation.

use super::time::{Clock, Moment};
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// So much background work runs in one piece. It comes back during as much other work or idle time.
const BUDGET: Duration = Duration::from_millis(5);

thread_local! {
static CLOCK: Clock = Clock::system();
/// What was used when the last slice ended, and when that was.
static USED: Cell<(Duration, Moment)> = const { Cell::new((Duration::ZERO, Moment::ZERO)) };
static TURNS: Arc<Mutex<()>> = Arc::default();
}

/// Counts the time until it is dropped.
pub struct Slice {
    used_before: Duration,
    begun: Moment,
    _turn: Option<OwnedMutexGuard<()>>,
}

impl Slice {
    /// For work that looks at [`Self::left`] itself.
    pub fn begin() -> Self {
        let begun = CLOCK.with(Clock::moment);
        let (used, ended) = USED.get();
        Self { used_before: used.saturating_sub(begun.saturating_sub(ended)), begun, _turn: None }
    }

    /// For one step. It pauses once if the budget is used up, and steps keep their order.
    pub async fn in_turn() -> Self {
        let turn = TURNS.with(Arc::clone).lock_owned().await;
        if Self::begin().left().is_zero() {
            tokio::time::sleep(BUDGET).await;
            // Work that takes no turn may have kept the budget empty meanwhile.
            USED.set((BUDGET / 2, CLOCK.with(Clock::moment)));
        }

        let mut slice = Self::begin();
        slice._turn = Some(turn);
        slice
    }

    /// What was left of the budget when the slice began.
    pub fn left(&self) -> Duration {
        BUDGET.saturating_sub(self.used_before)
    }
}

impl Drop for Slice {
    fn drop(&mut self) {
        let ended = CLOCK.with(Clock::moment);
        let used = self.used_before + ended.saturating_sub(self.begun);
        // An empty budget stays so for a while. Otherwise each of many short breaks would admit a further step.
        let has_run_out = used >= BUDGET && self.used_before < BUDGET;
        USED.set((if has_run_out { BUDGET * 3 / 2 } else { used.min(BUDGET * 3 / 2) }, ended));
    }
}

/// Whether the last slice of this thread has left nothing.
pub fn was_used_up() -> bool {
    USED.get().0 >= BUDGET
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn steps_share_one_budget() {
        let clock = Clock::system();
        let mut begun_at_ms = Vec::new();
        for _ in 0..6 {
            let _slice = Slice::in_turn().await;
            begun_at_ms.push(clock.moment().as_millis());
            tokio::time::advance(Duration::from_millis(2)).await;
        }
        assert_eq!(begun_at_ms, [0, 2, 4, 11, 13, 20]);
    }
}
