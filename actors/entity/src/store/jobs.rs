//! The values of the rows of jobs, and of messages that wait for their turn.

use crate::error::EntityError;
use crate::store::calendar::CalendarBeat;
use crate::store::disk::parse;
use crate::store::rows::{JOB, LATER_KINDS};
use bytes::Bytes;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::Job;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{Wire, stored};
use serde::{Deserialize, Serialize};
use std::time::Duration;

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
    Overdue(Box<Overdue>),
}

/// The beats that were overdue when a timer got another schedule. They get one call, and then that schedule goes on.
#[derive(Clone)]
pub(crate) struct Overdue {
    due_ms: u64,
    beats: u64,
    then: Repeat,
}

impl Repeat {
    pub(crate) fn due_ms(&self) -> u64 {
        match self {
            Self::Interval(beat) => beat.due_ms,
            Self::Calendar(beat) => beat.due_ms,
            Self::Overdue(overdue) => overdue.due_ms,
        }
    }

    /// The beats of this schedule that are overdue, followed by another schedule.
    pub(crate) fn followed_by(&self, then: Self, now_ms: u64) -> Self {
        debug_assert!(self.due_ms() <= now_ms && !matches!(then, Self::Overdue(_)));
        // A program that cannot compute this schedule must still be able to replace it.
        let beats = self.pass(now_ms).map_or(1, |(beats, _)| beats);
        Self::Overdue(Box::new(Overdue { due_ms: self.due_ms(), beats, then }))
    }

    /// For operators, such as `every 1h`.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Interval(beat) => {
                format!("every {}", humantime::format_duration(Duration::from_millis(beat.period_ms)))
            }
            Self::Calendar(beat) => format!("at {:?} in {}", beat.pattern, beat.zone),
            Self::Overdue(overdue) => overdue.then.describe(),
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
            Self::Overdue(overdue) if now_ms < overdue.then.due_ms() => {
                Ok((overdue.beats, overdue.then.clone()))
            }
            Self::Overdue(overdue) => {
                let (beats, next) = overdue.then.pass(now_ms)?;
                Ok((beats.saturating_add(overdue.beats), next))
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
            (Self::Overdue(stored), _) => stored.then.continues(wanted, first_ms, now_ms),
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

/// The time and the number of the overdue beats, and the row as it would be without them.
#[derive(Serialize, Deserialize)]
struct Rescheduled(u64, u64, Blob);

impl Wire for Rescheduled {
    const VERSION: u16 = 4;
}

/// The value of a job's row.
pub(crate) struct StoredJob {
    pub(crate) job: Job,
    pub(crate) beat: Option<Repeat>,
}

impl StoredJob {
    pub(crate) fn parse(value: &[u8]) -> Result<Self, EntityError> {
        if value.first().is_none_or(|version| u16::from(*version) != Rescheduled::VERSION) {
            return Self::parse_schedule(value);
        }

        let Rescheduled(due_ms, beats, rest) = parse(value)?;
        let Self { job, beat } = Self::parse_schedule(&rest)?;
        Ok(Self { job, beat: beat.map(|then| Repeat::Overdue(Box::new(Overdue { due_ms, beats, then }))) })
    }

    fn parse_schedule(value: &[u8]) -> Result<Self, EntityError> {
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
            Some(Repeat::Overdue(overdue)) => {
                let Overdue { due_ms, beats, then } = *overdue;
                let rest = Self { job: self.job, beat: Some(then) }.encode()?;
                stored(&Rescheduled(due_ms, beats, Blob(rest)))?.into()
            }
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
