//! Times as operators write them, and as the commands print them.

use std::time::{Duration, UNIX_EPOCH};
use time::{PrimitiveDateTime, UtcOffset, format_description};

/// RFC 3339 and PostgreSQL, then `date` in the locales C and en_US, and `date -R`. The weekday and the zone are taken
/// out beforehand.
const FORMATS: [&str; 5] = [
    "[year]-[month]-[day][first [T][ ]][hour]:[minute][optional [:[second]]][optional [.[subsecond]]]",
    "MONTH [day padding:none] [hour]:[minute]:[second][optional [.[subsecond]]] [year]",
    "MONTH [day padding:none] [hour repr:12]:[minute]:[second] [period] [year]",
    "[day padding:none] MONTH [year] [hour repr:12]:[minute]:[second] [period]",
    "[day padding:none] MONTH [first [[year] [hour]:[minute]:[second]][[hour]:[minute]:[second] [year]]]",
];
const WEEKDAYS: [&str; 7] = ["MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN"];

/// Names such as CST, IST, BST and PST stand for several zones, so they are refused.
const ZONES: [(&str, i8); 15] = [
    ("Z", 0),
    ("UTC", 0),
    ("GMT", 0),
    ("WET", 0),
    ("WEST", 1),
    ("CET", 1),
    ("CEST", 2),
    ("EET", 2),
    ("EEST", 3),
    ("JST", 9),
    ("EST", -5),
    ("EDT", -4),
    ("MST", -7),
    ("MDT", -6),
    ("PDT", -7),
];

/// The end of the year 9999, beyond which RFC 3339 has no times.
const SECONDS_MAX: u64 = 253_402_300_799;

/// A time in milliseconds since 1970, as text.
pub fn time(ms: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs((ms / 1000).min(SECONDS_MAX)))
        .to_string()
}

/// Returns milliseconds since 1970. A fraction of a second is dropped.
pub fn parse_time(text: &str) -> Result<u64, String> {
    let text = text.trim().to_ascii_uppercase();
    let seconds = match text.strip_prefix('@') {
        Some(seconds) => seconds.parse().ok(),
        None => seconds_of(&text),
    };

    seconds.filter(|seconds| *seconds <= SECONDS_MAX).map(|seconds| seconds * 1000).ok_or_else(|| {
        "write a time in UTC or with its offset, such as 2027-01-05T09:30:00Z or '2027-01-05 10:30:00+01:00'".to_owned()
    })
}

fn seconds_of(text: &str) -> Option<u64> {
    let mut words = Vec::new();
    for word in text.split_whitespace().filter(|word| !WEEKDAYS.contains(&word.trim_end_matches(','))) {
        // A zone may follow the time of day without a space.
        let zone_at = word.find(':').and_then(|colon| Some(colon + word[colon..].find(['+', '-', 'Z'])?));
        let (time, zone) = word.split_at(zone_at.unwrap_or(word.len()));
        words.extend([time, zone].into_iter().filter(|part| !part.is_empty()));
    }

    let zone = words.remove(words.iter().position(|word| offset_of(word).is_some())?);
    let local = words.join(" ").replace(',', ".");
    let local = FORMATS.iter().find_map(|format| {
        let format = format.replace("MONTH", "[month repr:short case_sensitive:false]");
        PrimitiveDateTime::parse(&local, &format_description::parse_owned::<2>(&format).ok()?).ok()
    })?;
    local.assume_offset(offset_of(zone)?).unix_timestamp().try_into().ok()
}

fn offset_of(zone: &str) -> Option<UtcOffset> {
    if let Some((_, hours)) = ZONES.iter().find(|(name, _)| *name == zone) {
        return UtcOffset::from_hms(*hours, 0, 0).ok();
    }
    let format = "[offset_hour sign:mandatory][optional [[optional [:]][offset_minute]]]";
    UtcOffset::parse(zone, &format_description::parse_owned::<2>(format).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spellings_of_date_and_postgresql_are_the_same_time() {
        for text in [
            "2027-01-05T13:30:00Z",
            " 2027-01-05t13:30z\r\n",
            "2027-01-05T14:30:00+01:00",
            "2027-01-05T13:00:00,123456789-00:30",
            "2027-01-05 08:30:00.75-05",
            "2027-01-05 19:00:00 +0530",
            "2027-01-05 13:30:00.123 UTC",
            "Tue Jan  5 14:30:00 CET 2027",
            "Tue Jan  5 01:30:00 PM UTC 2027",
            "Tue  5 Jan 13:30:00 GMT 2027",
            "Tue 05 Jan 2027 01:30:00 PM UTC",
            "Tue Jan 05 08:30:00.5 2027 EST",
            "Tue, 05 Jan 2027 10:30:00 -0300",
            "@1799155800",
        ] {
            assert_eq!(parse_time(text).map(time).as_deref(), Ok("2027-01-05T13:30:00Z"), "{text}");
        }
    }

    #[test]
    fn a_time_that_could_mean_several_is_refused() {
        for text in [
            "",
            "2027-01-05 13:30:00",
            "2027-01-05 13:30 IST",
            "2027-01-05 13:30Z +01",
            "2027-02-30 13:30Z",
            "@1799155800000",
        ] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }
}
