//! Values of fields, and how text becomes one: numbers, dates, truth values. Dates can be calculated from others, as in
//! `NOW/DAY-7DAYS`.

use serde_json::Value as Json;
use std::borrow::Cow;
use time::format_description::well_known::Rfc3339;
use time::{Date, Duration, Month, OffsetDateTime, PrimitiveDateTime, Time, UtcOffset};

/// What a field of one type has.
#[derive(Clone, PartialEq, Debug)]
pub enum Value<'a> {
    /// Text, or a word that is taken as it is.
    Text(Cow<'a, str>),
    /// A whole number, a date in milliseconds since 1970, or a truth value as 0 or 1.
    Long(i64),
    /// A number.
    Double(f64),
}

/// The text of a JSON value that is neither a list nor an object.
pub fn text_of(value: &Json) -> Option<Cow<'_, str>> {
    match value {
        Json::String(text) => Some(text.into()),
        Json::Number(number) => Some(number.to_string().into()),
        Json::Bool(true) => Some("true".into()),
        Json::Bool(false) => Some("false".into()),
        _ => None,
    }
}

/// A whole number.
pub fn long(text: &str) -> Result<i64, String> {
    let text = text.trim();
    // Some clients write 3.0.
    let whole = text.strip_suffix(".0").unwrap_or(text);
    whole.parse().map_err(|_| format!("{:?} is not a whole number", shown(text)))
}

/// A number.
pub fn double(text: &str) -> Result<f64, String> {
    let number = text.trim().parse::<f64>().ok().filter(|number| number.is_finite());
    number.ok_or_else(|| format!("{:?} is not a number", shown(text)))
}

/// A truth value, as 0 or 1.
pub fn boolean(text: &str) -> Result<i64, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "t" | "1" | "yes" | "on" => Ok(1),
        "false" | "f" | "0" | "no" | "off" => Ok(0),
        _ => Err(format!("{:?} is neither true nor false", shown(text))),
    }
}

/// A date in milliseconds since 1970: `2026-12-31T23:59:59Z`, `2026-12-31`, or `NOW`, each with steps such as `+1DAY`,
/// `-2MONTHS` or `/HOUR`, which rounds down.
pub fn date(text: &str, now_ms: u64) -> Result<i64, String> {
    date_in(text, now_ms, Zone::default())
}

/// The version of the IANA time zone database that [`Zone`] uses.
pub const TIME_ZONES_VERSION: &str = tzdb_data::VERSION;

/// A time zone. The default is UTC.
#[derive(Clone, Copy, Debug, Default)]
pub struct Zone {
    rules: Option<&'static tz::TimeZoneRef<'static>>,
    offset_seconds: i32,
}

impl Zone {
    /// The zone with a name such as `Europe/Berlin` or `GMT+01:00`.
    pub fn named(name: &str) -> Result<Self, String> {
        let fixed = |offset: &str| {
            let (hours, minutes) = offset.split_once(':').unwrap_or((offset, "0"));
            let (hours, minutes) = (hours.parse::<i8>().ok()?, minutes.parse::<u8>().ok()?);
            let seconds = i32::from(hours).abs() * 3600 + i32::from(minutes) * 60;
            (seconds < 86_400).then_some(if offset.starts_with('-') { -seconds } else { seconds })
        };
        match (name.strip_prefix("GMT").and_then(fixed), tzdb_data::find_tz(name.as_bytes())) {
            (Some(offset_seconds), _) => Ok(Self { rules: None, offset_seconds }),
            (None, rules @ Some(_)) => Ok(Self { rules, offset_seconds: 0 }),
            (None, None) => Err(format!("{:?} is no time zone, such as Europe/Berlin", shown(name))),
        }
    }

    fn offset_at(self, at: OffsetDateTime) -> Duration {
        let found = self.rules.and_then(|rules| rules.find_local_time_type(at.unix_timestamp()).ok());
        Duration::seconds(found.map_or(self.offset_seconds, tz::LocalTimeType::ut_offset).into())
    }

    /// Calculates with the time that clocks in this zone show.
    fn locally(
        self,
        at: OffsetDateTime,
        step: impl FnOnce(OffsetDateTime) -> Option<OffsetDateTime>,
    ) -> Option<OffsetDateTime> {
        let offset = self.offset_at(at);
        let local = step(at.checked_add(offset)?)?;
        local.checked_sub(self.offset_at(local.checked_sub(offset)?))
    }
}

/// A text as an error shows it.
pub fn shown(text: &str) -> Cow<'_, str> {
    const CHARACTERS: usize = 80;
    match text.char_indices().nth(CHARACTERS) {
        Some((end, _)) => format!("{}…", &text[..end]).into(),
        None => text.into(),
    }
}

/// As [`date`], with the days, months and years of a time zone.
pub fn date_in(text: &str, now_ms: u64, zone: Zone) -> Result<i64, String> {
    let text = text.trim();
    let wrong = || format!("{:?} is not a date, such as 2026-12-31T23:59:59Z or NOW/DAY-7DAYS", shown(text));
    let (start, steps) = match text.strip_prefix("NOW") {
        Some(steps) => (from_ms(i64::try_from(now_ms).unwrap_or(i64::MAX)), steps),
        None => {
            let ends = text.find('Z').map(|place| place + 1).unwrap_or(text.len());
            let (start, steps) = text.split_at(ends);
            (written(start), steps)
        }
    };
    let mut at = start.ok_or_else(wrong)?;
    let mut rest = steps;
    while let Some(kind) = rest.chars().next() {
        rest = &rest[kind.len_utf8()..];
        let digits = rest.len() - rest.trim_start_matches(|c: char| c.is_ascii_digit()).len();
        let (amount, after) = rest.split_at(digits);
        let letters = after.len() - after.trim_start_matches(|c: char| c.is_ascii_alphabetic()).len();
        let (unit, after) = after.split_at(letters);
        rest = after;
        let unit = Unit::named(unit).ok_or_else(wrong)?;
        let add = |amount| match unit {
            Unit::Year | Unit::Month | Unit::Day => zone.locally(at, |at| unit.add(at, amount)),
            _ => unit.add(at, amount),
        };
        at = match kind {
            '/' if amount.is_empty() => zone.locally(at, |at| unit.round_down(at)),
            '+' => add(amount.parse().map_err(|_| wrong())?),
            '-' => add(-amount.parse::<i64>().map_err(|_| wrong())?),
            _ => None,
        }
        .ok_or_else(wrong)?;
    }
    Ok(to_ms(at))
}

/// A date as Solr writes it.
pub fn date_text(ms: i64) -> String {
    let fraction = ms.rem_euclid(1000);
    match from_ms(ms.saturating_sub(fraction)).and_then(|at| at.format(&Rfc3339).ok()) {
        Some(at) if fraction > 0 => format!("{}.{fraction:03}Z", at.trim_end_matches('Z')),
        at => at.unwrap_or_else(|| ms.to_string()),
    }
}

fn from_ms(ms: i64) -> Option<OffsetDateTime> {
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000).ok()
}

fn to_ms(at: OffsetDateTime) -> i64 {
    i64::try_from(at.unix_timestamp_nanos().div_euclid(1_000_000)).unwrap_or(i64::MAX)
}

/// A date as people write it. Without a zone it is in UTC.
fn written(text: &str) -> Option<OffsetDateTime> {
    let (day, time) = text.split_once(['T', 't', ' ']).unwrap_or((text, "00:00"));
    let (time, zone) =
        time.split_at(time.find(|next: char| !"0123456789:.,".contains(next)).unwrap_or(time.len()));
    let seconds = if time.matches(':').count() == 1 { ":00" } else { "" };

    // Programs write `+01:00`, `+0100` or `+01`, some after a space or the zone's name.
    let zone = zone.trim_start();
    let zone = ["UTC", "GMT"].into_iter().find_map(|name| zone.strip_prefix(name)).unwrap_or(zone);
    let zone = match zone.split_at_checked(3) {
        Some((hours, "")) => format!("{hours}:00"),
        Some((hours, minutes)) => format!("{hours}:{}", minutes.strip_prefix(':').unwrap_or(minutes)),
        None if zone.is_empty() => "Z".to_owned(),
        None => zone.to_owned(),
    };

    let at = OffsetDateTime::parse(&format!("{day}T{}{seconds}{zone}", time.replace(',', ".")), &Rfc3339);
    at.ok()?.checked_to_offset(UtcOffset::UTC)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Year,
    Month,
    Day,
    Hour,
    Minute,
    Second,
    Millisecond,
}

impl Unit {
    fn named(name: &str) -> Option<Self> {
        let name = name.to_ascii_uppercase();
        Some(match name.strip_suffix('S').unwrap_or(&name) {
            "YEAR" => Self::Year,
            "MONTH" => Self::Month,
            "DAY" | "DATE" => Self::Day,
            "HOUR" => Self::Hour,
            "MINUTE" => Self::Minute,
            "SECOND" => Self::Second,
            "MILLI" | "MILLISECOND" => Self::Millisecond,
            _ => return None,
        })
    }

    fn add(self, at: OffsetDateTime, amount: i64) -> Option<OffsetDateTime> {
        let months = match self {
            Self::Year => amount.checked_mul(12)?,
            Self::Month => amount,
            Self::Day => return at.checked_add(Duration::seconds(amount.checked_mul(86_400)?)),
            Self::Hour => return at.checked_add(Duration::seconds(amount.checked_mul(3600)?)),
            Self::Minute => return at.checked_add(Duration::seconds(amount.checked_mul(60)?)),
            Self::Second => return at.checked_add(Duration::seconds(amount)),
            Self::Millisecond => return at.checked_add(Duration::milliseconds(amount)),
        };
        let total = (i64::from(at.year()) * 12 + i64::from(u8::from(at.month())) - 1).checked_add(months)?;
        let year = i32::try_from(total.div_euclid(12)).ok()?;
        let month = Month::try_from(u8::try_from(total.rem_euclid(12)).ok()? + 1).ok()?;
        let day = at.day().min(month.length(year));
        let date = Date::from_calendar_date(year, month, day).ok()?;
        Some(PrimitiveDateTime::new(date, at.time()).assume_utc())
    }

    fn round_down(self, at: OffsetDateTime) -> Option<OffsetDateTime> {
        let date = match self {
            Self::Year => at.date().replace_ordinal(1).ok()?,
            Self::Month => at.date().replace_day(1).ok()?,
            _ => at.date(),
        };
        let time = match self {
            Self::Year | Self::Month | Self::Day => Time::MIDNIGHT,
            Self::Hour => Time::from_hms(at.hour(), 0, 0).ok()?,
            Self::Minute => Time::from_hms(at.hour(), at.minute(), 0).ok()?,
            Self::Second => Time::from_hms(at.hour(), at.minute(), at.second()).ok()?,
            Self::Millisecond => at.time().replace_millisecond(at.millisecond()).ok()?,
        };
        Some(PrimitiveDateTime::new(date, time).assume_utc())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_798_761_599_123; // 2026-12-31T23:59:59.123Z

    #[test]
    fn dates_are_read_as_people_write_them() {
        let same = [
            "2026-12-31T23:59:59Z",
            "2026-12-31T23:59:59",
            "2026-12-31 23:59:59",
            "2027-01-01T00:59:59+01:00",
            "2026-12-31T23:59:59+0000",
            "2027-01-01 00:59:59 +0100",
            "2026-12-31 21:59:59,000-02",
            "2026-12-31 23:59:59 UTC",
        ];
        for text in same {
            assert_eq!(date(text, NOW), Ok(1_798_761_599_000), "{text}");
        }
        assert_eq!(date("2026-12-31T23:59", NOW), Ok(1_798_761_540_000));
        assert_eq!(date("2026-12-31T23:59Z", NOW), Ok(1_798_761_540_000));
        assert!(
            date("9999-12-31T23:59:59-01:00", NOW).is_err() && date("2026-12-31 23:59 CET", NOW).is_err()
        );
        assert_eq!(date("1969-12-31T23:59:59.5Z", NOW), Ok(-500));
        assert_eq!(date("2026-12-31", NOW).map(date_text), Ok("2026-12-31T00:00:00Z".to_owned()));
        for wrong in
            ["", "tomorrow", "2026-13-01", "2026-02-30", "NOW+", "NOW+1", "NOW+1DAY!", "NOW/2DAY", "NOWé"]
        {
            assert!(date(wrong, NOW).is_err(), "{wrong}");
        }
    }

    #[test]
    fn dates_are_calculated() {
        let cases = [
            ("NOW", "2026-12-31T23:59:59.123Z"),
            ("NOW/DAY", "2026-12-31T00:00:00Z"),
            ("NOW/DAY-7DAYS", "2026-12-24T00:00:00Z"),
            ("NOW/YEAR+2MONTHS-1DAY", "2026-02-28T00:00:00Z"),
            ("2028-01-31T12:00:00Z+1MONTH", "2028-02-29T12:00:00Z"),
            ("2026-01-15T12:34:56Z-14MONTHS/MONTH", "2024-11-01T00:00:00Z"),
        ];
        for (text, expected) in cases {
            assert_eq!(date(text, NOW).map(date_text), Ok(expected.to_owned()), "{text}");
        }
        assert!(date("NOW+99999999999999999999YEARS", NOW).is_err());
        assert!(date("NOW+9223372036854775807YEARS", NOW).is_err());
    }

    #[test]
    fn days_begin_where_the_zone_says() {
        let at = |text, zone| date_in(text, NOW, Zone::named(zone).unwrap()).map(date_text).unwrap();
        assert_eq!(at("NOW/DAY", "Europe/Berlin"), "2026-12-31T23:00:00Z");
        assert_eq!(at("NOW/DAY+6MONTHS", "Europe/Berlin"), "2027-06-30T22:00:00Z");
        assert_eq!(at("NOW/DAY", "GMT-03:30"), "2026-12-31T03:30:00Z");
        assert!(Zone::named("Mars/Olympus").is_err());
    }

    #[test]
    fn zones_have_the_rules_that_changed_in_2026() {
        for (zone, midnight) in [
            ("America/Edmonton", "2027-01-15T06:00:00Z"),
            ("America/Winnipeg", "2027-01-15T05:00:00Z"),
            ("Africa/Casablanca", "2027-01-15T00:00:00Z"),
        ] {
            let found = date_in("2027-01-15T12:00:00Z/DAY", NOW, Zone::named(zone).unwrap());
            assert_eq!(found.map(date_text).unwrap(), midnight, "{zone}");
        }
    }

    #[test]
    fn numbers_and_truth_values() {
        assert_eq!((long(" 7 "), long("3.0"), long("-1")), (Ok(7), Ok(3), Ok(-1)));
        assert!(long("3.5").is_err() && long("x").is_err() && double("NaN").is_err());
        assert_eq!((double("1e3"), boolean("True"), boolean("0")), (Ok(1000.0), Ok(1), Ok(0)));
    }
}
