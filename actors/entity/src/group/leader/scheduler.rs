//! Decides when a leader's background work runs: sweeps, index builds, migrations and the like.
//!
//! Each kind of work is a [`BackgroundWork`] that does one short step at a time. The scheduler keeps a pause between
//! its steps, and postpones them while the worker thread has used up its budget. One kind that fails delays no other.

use super::led_group::LedGroup;
use crate::call::api::method::Kind;
use crate::call::wire::protocol::Visit;
use crate::error::EntityError;
use crate::store::indexes::Terms;
use crate::store::rows::Address;
use bytes::Bytes;
use ringwork_core::knobs;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::time::Moment;
use std::time::Duration;

/// The least time between two steps of one kind: while it has work, while it has none, and after an error.
pub(super) const BUSY_PAUSE: Duration = Duration::from_millis(5);
pub(super) const IDLE_PAUSE: Duration = Duration::from_millis(100);
const FAILED_PAUSE: Duration = Duration::from_secs(1);
/// A step waits no longer for the budget of its worker.
const POSTPONED_MAX: Duration = Duration::from_secs(2);
/// See [`Budget::of`].
const SIMULATED_PERIOD_SECONDS: usize = 6;

/// Work that a leader does without being asked. [`super::parts::Parts::all`] lists each kind.
pub(super) trait BackgroundWork {
    /// What it works on, as in "cannot read the receipts of entities".
    fn subject(&self) -> &'static str;

    /// Does a small part of the work. If it returns a call, the leader makes that, and the same step continues.
    fn step(&mut self, step: &mut Step<'_>) -> Result<Option<OwnCall>, EntityError>;

    /// Takes the place of a step while the group is closed, or is being restored.
    fn step_while_closed(&mut self, _: &mut LedGroup) -> Result<(), EntityError> {
        Ok(())
    }

    /// Whether it knows of work that is left. Its group then has rounds even without calls.
    fn has_work(&self) -> bool {
        false
    }

    /// The pause between two steps while it knows of no work.
    fn idle_pause(&self, _: &LedGroup) -> Duration {
        IDLE_PAUSE
    }

    /// Takes a row that has been written and committed. Returns whether the next step is due at once.
    fn note_stored(&mut self, _row: &Bytes) -> bool {
        false
    }

    /// Forgets what it knows of the rows, because a restore has brought others.
    fn note_restore(&mut self, _now: Moment) {}
}

/// Computes the index terms of a key, which runs the author's code.
pub(super) type TermsOf<'a> = &'a dyn Fn(&LedGroup, &Kind, &Address) -> Result<Terms, EntityError>;

/// What a step works with.
pub(super) struct Step<'a> {
    pub(super) group: &'a mut LedGroup,
    pub(super) begun: Moment,
    /// How many calls this step has returned so far.
    pub(super) calls_made: usize,
    pub(super) terms_of: TermsOf<'a>,
}

/// A call that the leader makes to one of its keys. Nobody waits for its reply.
pub(super) struct OwnCall {
    pub(super) address: Address,
    pub(super) method: String,
    pub(super) arguments: Blob,
    pub(super) visit: Option<Box<Visit>>,
}

/// The time that background work and timers may take in one round.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    pub(super) until: Moment,
    is_used_up: bool,
}

impl Budget {
    /// `left` is what the worker thread has left at the time `now`.
    pub(super) fn of(left: Duration, now: Moment) -> Self {
        // Work takes no simulated time, so it would never use the budget up. Some seeds take it away for a part of
        // each period instead.
        let seconds_with_budget = knobs::bound("seconds with a budget", SIMULATED_PERIOD_SECONDS);
        if now.as_secs() as usize % SIMULATED_PERIOD_SECONDS >= seconds_with_budget {
            return Self { until: now.saturating_sub(Duration::from_nanos(1)), is_used_up: true };
        }
        Self { until: now + left, is_used_up: left.is_zero() }
    }
}

/// One pass over all kinds of work.
pub(super) struct Round {
    now: Moment,
    budget: Budget,
    /// The place in the list of the kind whose turn it is.
    place: usize,
    /// When its step began, and how many calls that has made; `None` between two steps.
    running: Option<(Moment, usize)>,
}

impl Round {
    pub(super) fn new(now: Moment, budget: Budget) -> Self {
        Self { now, budget, place: 0, running: None }
    }

    fn allows(&self, step_at: Moment) -> bool {
        if self.budget.is_used_up { self.now > step_at + POSTPONED_MAX } else { self.now >= step_at }
    }
}

/// The time of the next step of each kind of work. Its methods must always get the same list.
pub(super) struct Scheduler<const KINDS: usize> {
    step_at: [Moment; KINDS],
}

type List<'a, const KINDS: usize> = [&'a mut dyn BackgroundWork; KINDS];

impl<const KINDS: usize> Scheduler<KINDS> {
    pub(super) fn new() -> Self {
        Self { step_at: [Moment::default(); KINDS] }
    }

    /// Whether the pause of any kind is over.
    pub(super) fn is_due(&self, now: Moment) -> bool {
        self.step_at.iter().any(|step_at| now >= *step_at)
    }

    /// Ends the pause of the work with this subject.
    pub(super) fn wake(&mut self, all: List<'_, KINDS>, subject: &str) {
        let place = all.iter().position(|work| work.subject() == subject);
        debug_assert!(place.is_some(), "the list lacks {subject}");
        place.into_iter().for_each(|place| self.step_at[place] = Moment::default());
    }

    /// Shows a row to each kind. Returns whether that has made a step due.
    pub(super) fn note_stored(&mut self, all: List<'_, KINDS>, row: &Bytes) -> bool {
        let mut is_due = false;
        for (work, step_at) in all.into_iter().zip(&mut self.step_at) {
            if work.note_stored(row) {
                *step_at = Moment::default();
                is_due = true;
            }
        }
        is_due
    }

    /// Runs the steps that are due, until one returns a call. The round is over when this returns `None`.
    pub(super) fn next_call(
        &mut self,
        round: &mut Round,
        all: List<'_, KINDS>,
        group: &mut LedGroup,
        terms_of: TermsOf<'_>,
    ) -> Option<OwnCall> {
        for (work, step_at) in all.into_iter().zip(&mut self.step_at).skip(round.place) {
            if round.running.is_some() || round.allows(*step_at) {
                let (begun, calls_made) = round.running.take().unwrap_or_else(|| (group.now(), 0));
                let is_open = !group.mode.is_closed();
                let stepped = match is_open {
                    true => work.step(&mut Step { group, begun, calls_made, terms_of }),
                    false => work.step_while_closed(group).map(|()| None),
                };

                let pause = match stepped {
                    Ok(Some(call)) => {
                        round.running = Some((begun, calls_made + 1));
                        return Some(call);
                    }
                    Ok(None) if is_open && work.has_work() => BUSY_PAUSE,
                    Ok(None) => work.idle_pause(group),
                    Err(error) => {
                        tracing::error!(group = group.id, %error, "cannot read the {} of entities", work.subject());
                        FAILED_PAUSE
                    }
                };
                *step_at = round.now + pause;
            }
            round.place += 1;
        }

        debug_assert!(round.running.is_none(), "a step has not ended");
        None
    }
}
