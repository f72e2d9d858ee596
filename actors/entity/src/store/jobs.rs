//! The values of the rows of jobs, and of messages that wait for their turn.

use crate::error::EntityError;
use crate::store::calendar::CalendarBeat;
use crate::store::disk::parse;
use crate::store::rows::{JOB, LATER_KINDS};
use bytes::Bytes;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::Job;
use ringwork_core::wire::{Wire, stored};
use serde::{Deserialize, Serialize};

/// The next time of a repeating timer. Failed attempts move the time of its job, but not this one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Beat {
    pub(crate) due_ms: u64,
    pub(crate) period_ms: u64,
}

impl Beat {
    /// Whether this stored beat belongs to the schedule that begins at `first_ms` and has the beat `wanted`. It may be
    /// overdue, or be one period ahead because the wanted beat has just run.
    pub(crate) fn continues(self, wanted: Self, first_ms: u64, now_ms: u64) -> bool {
        let latest_ms = if wanted.due_ms <= now_ms { wanted.pass(now_ms).1.due_ms } else { wanted.due_ms };
        let is_on_schedule = self.period_ms == wanted.period_ms
            && self.due_ms.abs_diff(first_ms).is_multiple_of(self.period_ms);
        is_on_schedule && (first_ms..=latest_ms).contains(&self.due_ms)
    }

    /// The beats up to this time, and the first one after it. A clock that is behind still passes one.
    pub(crate) fn pass(self, now_ms: u64) -> (u64, Self) {
        let beats = now_ms.saturating_sub(self.due_ms) / self.period_ms.max(1) + 1;
        (beats, Self { due_ms: self.due_ms.saturating_add(beats.saturating_mul(self.period_ms)), ..self })
    }
}

/// How a timer repeats.
#[derive(Clone)]
pub(crate) enum Repeat {
    Interval(Beat),
    Calendar(Box<CalendarBeat>),
}

impl Repeat {
    pub(crate) fn due_ms(&self) -> u64 {
        match self {
            Self::Interval(beat) => beat.due_ms,
            Self::Calendar(beat) => beat.due_ms,
        }
    }

    /// See [`Beat::pass`].
    pub(crate) fn pass(&self, now_ms: u64) -> Result<(u64, Self), EntityError> {
        match self {
            Self::Interval(beat) => {
                let (beats, next) = beat.pass(now_ms);
                Ok((beats, Self::Interval(next)))
            }
            Self::Calendar(beat) => {
                let (beats, next) = beat.pass(now_ms).map_err(EntityError::Failed)?;
                Ok((beats, Self::Calendar(Box::new(next))))
            }
        }
    }

    /// See [`Beat::continues`].
    pub(crate) fn continues(&self, wanted: &Self, first_ms: u64, now_ms: u64) -> bool {
        match (self, wanted) {
            (Self::Interval(stored), Self::Interval(wanted)) => stored.continues(*wanted, first_ms, now_ms),
            (Self::Calendar(stored), Self::Calendar(wanted)) => {
                // A leader whose clock was ahead may have fired the wanted beat. A later one comes from a wrong clock.
                let is_near = || wanted.pass(0).is_ok_and(|(_, after)| stored.due_ms <= after.due_ms);
                stored.pattern == wanted.pattern && stored.zone == wanted.zone && is_near()
            }
            _ => false,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Single(Job);

impl Wire for Single {}

#[derive(Serialize, Deserialize)]
struct Repeating(Job, Beat);

impl Wire for Repeating {
    const VERSION: u16 = 2;
}

#[derive(Serialize, Deserialize)]
struct ByCalendar(Job, Box<CalendarBeat>);

impl Wire for ByCalendar {
    const VERSION: u16 = 3;
}

/// The value of a job's row.
pub(crate) struct StoredJob {
    pub(crate) job: Job,
    pub(crate) beat: Option<Repeat>,
}

impl StoredJob {
    pub(crate) fn parse(value: &[u8]) -> Result<Self, EntityError> {
        let (job, beat) = match value.first().map(|version| u16::from(*version)) {
            Some(Single::VERSION) => parse(value).map(|Single(job)| (job, None)),
            Some(ByCalendar::VERSION) => {
                parse(value).map(|ByCalendar(job, beat)| (job, Some(Repeat::Calendar(beat))))
            }
            _ => parse(value).map(|Repeating(job, beat)| (job, Some(Repeat::Interval(beat)))),
        }?;
        Ok(Self { job, beat })
    }

    /// Only a repeating timer has a later version, so earlier releases can read all others.
    pub(crate) fn encode(self) -> Result<Bytes, EntityError> {
        Ok(match self.beat {
            None => stored(&Single(self.job))?.into(),
            Some(Repeat::Interval(beat)) => stored(&Repeating(self.job, beat))?.into(),
            Some(Repeat::Calendar(beat)) => stored(&ByCalendar(self.job, beat))?.into(),
        })
    }
}

/// Whether a row of a backup needs [`super::placement::COLLECTIONS_FEATURE`].
pub(crate) fn needs_upgrade(row: &[u8], value: &[u8]) -> bool {
    match row.first() {
        Some(&JOB) => value.first().is_some_and(|version| u16::from(*version) >= Repeating::VERSION),
        kind => kind.is_some_and(|kind| LATER_KINDS.contains(kind)),
    }
}

/// The ordered messages from one key to another. The first one is a job. The others wait in numbered rows.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Queue {
    /// Of the first message: its id, and what [`Queued`] says of it.
    pub(crate) head: CallId,
    pub(crate) is_strict: bool,
    pub(crate) sent_ms: u64,
    pub(crate) waiting: std::ops::Range<u64>,
    /// The messages that the last batch has delivered.
    pub(crate) delivered: u64,
    /// The attempts in a row that have not reached the receiver.
    pub(crate) misses: u32,
    /// When the queue has last begun to wait for a failing message.
    pub(crate) held_since_ms: Option<u64>,
}

impl Wire for Queue {}

/// A message behind the first one.
#[derive(Serialize, Deserialize)]
pub(crate) struct Queued {
    /// It has been due since it was sent.
    pub(crate) job: Job,
    /// Later messages never pass it.
    pub(crate) is_strict: bool,
}

impl Wire for Queued {}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(feature = "calendar")]
    #[test]
    fn a_calendar_timer_that_is_far_ahead_is_set_again() {
        let at_hour = |hour: u64| {
            let (pattern, zone) = ("0 * * * *".to_owned(), "UTC".to_owned());
            Repeat::Calendar(Box::new(CalendarBeat { due_ms: hour * 3_600_000, pattern, zone }))
        };
        assert_eq!(
            [1, 5, 6, 7].map(|stored| at_hour(stored).continues(&at_hour(5), 0, 0)),
            [true, true, true, false]
        );
        assert_eq!(
            at_hour(1).pass(20_000 * 3_600_000).map(|(beats, next)| (beats, next.due_ms())),
            Ok((10_001, 20_001 * 3_600_000))
        );
    }

    #[test]
    fn beats_keep_their_grid() {
        let beat = Beat { due_ms: 1000, period_ms: 300 };
        for (now_ms, beats, due_ms) in [(0, 1, 1300), (1000, 1, 1300), (1299, 1, 1300), (1900, 4, 2200)] {
            assert_eq!(beat.pass(now_ms), (beats, Beat { due_ms, ..beat }));
        }
    }
}
