//! The pauses and the budget of background work.

use super::{Bench, SECOND, room};
use crate::error::EntityError;
use crate::group::leader::scheduler::{BackgroundWork, Budget, OwnCall, Round, Scheduler, Step};
use bytes::Bytes;
use ringwork_core::knobs;
use std::time::Duration;

const MILLISECOND: Duration = Duration::from_millis(1);

#[derive(Default)]
struct Counted {
    steps: usize,
    has_work: bool,
    fails: bool,
    calls_of_a_step: usize,
}

impl BackgroundWork for Counted {
    fn subject(&self) -> &'static str {
        if self.fails { "failures" } else { "counts" }
    }

    fn has_work(&self) -> bool {
        self.has_work
    }

    fn note_stored(&mut self, row: &Bytes) -> bool {
        *row == self.subject()
    }

    fn step(&mut self, step: &mut Step<'_>) -> Result<Option<OwnCall>, EntityError> {
        self.steps += usize::from(step.calls_made == 0);
        if self.fails {
            return Err(EntityError::Unknown);
        }
        let method = step.calls_made.to_string();
        let call = OwnCall { address: room("ann"), method, arguments: Default::default(), visit: None };
        Ok((step.calls_made < self.calls_of_a_step).then_some(call))
    }
}

struct Scheduled {
    bench: Bench,
    scheduler: Scheduler<2>,
    kinds: [Counted; 2],
}

impl Scheduled {
    fn of(kinds: [Counted; 2]) -> Self {
        Self { bench: Bench::new(), scheduler: Scheduler::new(), kinds }
    }

    /// Returns the methods of its calls.
    fn round(&mut self, budget: Duration) -> Vec<String> {
        let now = self.bench.group.now();
        let mut round = Round::new(now, Budget::of(budget, now));
        let next = || {
            let [one, other] = &mut self.kinds;
            let terms_of = &|_: &_, _: &_, _: &_| Err(EntityError::Unknown);
            self.scheduler.next_call(&mut round, [one, other], &mut self.bench.group, terms_of)
        };
        std::iter::from_fn(next).map(|call| call.method).collect()
    }

    /// Has a round in each millisecond, and returns the number of steps of each kind.
    fn run_for(&mut self, time: Duration, budget: Duration) -> [usize; 2] {
        for _ in 0..time.as_millis() {
            self.round(budget);
            self.bench.host.pass(MILLISECOND);
        }
        self.kinds.each_mut().map(|kind| std::mem::take(&mut kind.steps))
    }
}

fn busy() -> Counted {
    Counted { has_work: true, ..Counted::default() }
}

fn failing() -> Counted {
    Counted { fails: true, ..busy() }
}

#[test]
fn each_kind_has_its_own_pause() {
    assert_eq!(Scheduled::of([busy(), Counted::default()]).run_for(SECOND, MILLISECOND), [200, 10]);
    assert_eq!(Scheduled::of([failing(), busy()]).run_for(2 * SECOND, MILLISECOND), [2, 400]);
}

#[test]
fn a_used_up_budget_postpones_steps_but_not_for_ever() {
    let mut scheduled = Scheduled::of([busy(), Counted::default()]);
    assert_eq!(scheduled.run_for(2 * SECOND, Duration::ZERO), [0, 0]);
    assert_eq!(scheduled.run_for(7 * SECOND, Duration::ZERO), [4, 4]);
}

#[test]
fn some_seeds_of_the_simulator_take_the_budget_away() {
    let steps = |seed| {
        knobs::shrink(Some(seed));
        let [steps, _] = Scheduled::of([busy(), busy()]).run_for(6 * SECOND, MILLISECOND);
        knobs::shrink(None);
        steps
    };
    let steps = Vec::from_iter((0..12).map(steps));
    assert!(steps.contains(&1200) && steps.iter().any(|steps| (200..700).contains(steps)), "{steps:?}");
}

#[test]
fn a_step_goes_on_after_each_of_its_calls() {
    let calling = |calls_of_a_step| Counted { calls_of_a_step, ..Counted::default() };
    let mut scheduled = Scheduled::of([calling(2), calling(1)]);
    assert_eq!(scheduled.round(MILLISECOND), ["0", "1", "0"]);
    assert_eq!(scheduled.run_for(50 * MILLISECOND, MILLISECOND), [1, 1]);
}

#[test]
fn a_row_or_a_wake_ends_only_the_pause_of_its_kind() {
    let mut scheduled = Scheduled::of([failing(), Counted::default()]);
    scheduled.run_for(MILLISECOND, MILLISECOND);

    let [one, other] = &mut scheduled.kinds;
    assert!(!scheduled.scheduler.note_stored([one, other], &"other".into()));
    assert!(scheduled.scheduler.note_stored([one, other], &"counts".into()));
    assert_eq!(scheduled.run_for(MILLISECOND, MILLISECOND), [0, 1]);

    let [one, other] = &mut scheduled.kinds;
    scheduled.scheduler.wake([one, other], "failures");
    assert_eq!(scheduled.run_for(MILLISECOND, MILLISECOND), [1, 0]);
}

#[test]
fn a_closed_group_does_no_steps() {
    let mut scheduled = Scheduled::of([busy(), busy()]);
    scheduled.bench.group.mode.rows.closed_ms = Some(0);
    assert_eq!(scheduled.run_for(SECOND, MILLISECOND), [0, 0]);

    scheduled.bench.group.mode.rows.closed_ms = None;
    assert_eq!(scheduled.run_for(SECOND, MILLISECOND), [200, 200]);
}
