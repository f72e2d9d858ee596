//! The times of a cron pattern in a time zone. croner knows the patterns, and tz-rs the zones.

use serde::{Deserialize, Serialize};

/// After an outage, no more beats than these are counted, because each takes a search.
const COUNTED_BEATS_MAX: u64 = 10_000;

/// The next time of a calendar timer, with its schedule.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct CalendarBeat {
    pub(crate) due_ms: u64,
    pub(crate) pattern: String,
    pub(crate) zone: String,
}

impl CalendarBeat {
    /// The beats up to this time, and the first one after it. A clock that is behind still passes one.
    pub(crate) fn pass(&self, now_ms: u64) -> Result<(u64, Self), String> {
        let next_after = times(&self.pattern, &self.zone)?;

        let mut beats = 1;
        let mut due_ms = next_after(self.due_ms)?;
        while due_ms <= now_ms {
            beats += 1;
            due_ms = next_after(if beats > COUNTED_BEATS_MAX { now_ms } else { due_ms })?;
        }
        Ok((beats, Self { due_ms, ..self.clone() }))
    }
}

/// A program without the feature can still read and cancel such timers.
#[cfg(not(feature = "calendar"))]
fn times(_: &str, _: &str) -> Result<impl Fn(u64) -> Result<u64, String>, String> {
    let why = "this timer has a cron pattern, so the program needs the feature `calendar` of ringwork";
    Ok(move |_| Err(why.to_owned()))
}

#[cfg(feature = "calendar")]
pub(crate) use zoned::times;

#[cfg(feature = "calendar")]
mod zoned {
    use croner::parser::{CronParser, FixedTimeRule, Year};
    use croner::{CivilDate, CivilDateTime, CivilTime, CronDateTime, CronError, Resolution, Weekday};
    use ringwork_http::front::problem::quoted;
    use ringwork_server::operate::time_zones::TimeZonesVersion;
    use std::cmp::Ordering;
    use tz::datetime::FoundDateTimeKind::Normal;
    use tz::{DateTime, TimeZoneRef};

    const PATTERN_BYTES_MAX: usize = 255;

    inventory::submit!(TimeZonesVersion(tzdb_data::VERSION));

    #[derive(Clone)]
    struct Zoned {
        time: DateTime,
        zone: TimeZoneRef<'static>,
    }

    impl Zoned {
        fn at(seconds: i64, zone: TimeZoneRef<'static>) -> Option<Self> {
            DateTime::from_timespec(seconds, 0, zone).ok().map(|time| Self { time, zone })
        }
    }

    impl CronDateTime for Zoned {
        fn to_civil(&self) -> CivilDateTime {
            let time = &self.time;
            CivilDateTime::new(
                CivilDate::from_parts_unchecked(time.year(), time.month().into(), time.month_day().into()),
                CivilTime::from_parts_unchecked(
                    time.hour().into(),
                    time.minute().into(),
                    time.second().into(),
                ),
            )
        }

        fn civil_weekday(&self) -> Weekday {
            Weekday::from_days_from_sunday(self.time.week_day().into())
        }

        fn resolve_civil(&self, civil: CivilDateTime) -> Result<Resolution<Self>, CronError> {
            let [month, day, hour, minute, second] =
                [civil.month(), civil.day(), civil.hour(), civil.minute(), civil.second()]
                    .map(|part| part as u8);
            let mut found = [None; 2];
            DateTime::find_n(&mut found, civil.year(), month, day, hour, minute, second, 0, self.zone)
                .map_err(|_| CronError::InvalidTime)?;

            let zoned = |time| Self { time, zone: self.zone };
            Ok(match found {
                [Some(Normal(earlier)), Some(Normal(later))] => {
                    Resolution::Ambiguous(zoned(earlier), zoned(later))
                }
                [Some(Normal(only)), _] | [_, Some(Normal(only))] => Resolution::Single(zoned(only)),
                _ => Resolution::Gap,
            })
        }

        fn checked_add_seconds(&self, seconds: i64) -> Option<Self> {
            Self::at(self.time.unix_time().checked_add(seconds)?, self.zone)
        }

        fn cmp_instant(&self, other: &Self) -> Ordering {
            self.time.unix_time().cmp(&other.time.unix_time())
        }
    }

    /// Returns the function that finds the first time after a given one. Both are milliseconds since 1970.
    pub(crate) fn times(pattern: &str, zone: &str) -> Result<impl Fn(u64) -> Result<u64, String>, String> {
        let wrong = |why: &dyn std::fmt::Display| {
            format!(
                "the cron pattern {:?}: {why}; write five fields, such as \"30 9 * * MON-FRI\"",
                quoted(pattern)
            )
        };
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(wrong(&format!("up to {PATTERN_BYTES_MAX} bytes are allowed")));
        }

        // With a year, the times would come to an end.
        let parser = CronParser::builder().year(Year::Disallowed).fixed_time_rule(FixedTimeRule::NoWildcard);
        let cron = parser.build().parse(pattern).map_err(|error| wrong(&error))?;
        let zone = *tzdb_data::find_tz(zone.as_bytes()).ok_or_else(|| {
            format!(
                "there is no time zone {:?}; write a name such as \"Europe/Berlin\" or \"UTC\"",
                quoted(zone)
            )
        })?;

        Ok(move |after_ms: u64| {
            let start = Zoned::at((after_ms / 1000) as i64, zone);
            let next = start.and_then(|start| cron.find_next_occurrence(&start, false).ok());
            let next = next.ok_or_else(|| format!("the cron pattern {:?} matches no day", cron.as_str()))?;
            Ok(next.time.unix_time().unsigned_abs() * 1000)
        })
    }
}
