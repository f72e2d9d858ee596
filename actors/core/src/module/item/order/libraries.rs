//! The ordered encodings of `char` and of other libraries' types. Values that are equal have one encoding, so a time is
//! read back in UTC, and a decimal without its trailing zeros.

use super::Ordered;
use super::shape::{Shape, skip};

/// Encodes a type as `$parts`, whose order is the same. The names are stored.
macro_rules! through {
    ($kind:ty, $name:literal, $parts:ty, $split:expr, $join:expr) => {
        impl Ordered for $kind {
            const SHAPE: Shape = Shape::Library($name, skip::<Self>);

            fn put(&self, out: &mut Vec<u8>) {
                let split: fn(&Self) -> $parts = $split;
                split(self).put(out);
            }

            fn take(from: &mut &[u8]) -> Option<Self> {
                let join: fn($parts) -> Option<Self> = $join;
                join(Ordered::take(from)?)
            }
        }
    };
}

through!(char, "char", u32, |letter| (*letter).into(), Self::from_u32);
through!(uuid::Uuid, "Uuid", u128, |id| id.as_u128(), |number| Some(Self::from_u128(number)));

/// A leap second has more than a billion nanoseconds.
#[cfg(feature = "chrono")]
mod of_chrono {
    use super::*;
    use chrono::{DateTime, Datelike, FixedOffset, NaiveDate, NaiveDateTime, NaiveTime, Timelike, Utc};

    through!(NaiveDate, "Date", i32, |date| date.num_days_from_ce(), Self::from_num_days_from_ce_opt);
    through!(
        NaiveTime,
        "Time",
        (u32, u32),
        |time| (time.num_seconds_from_midnight(), time.nanosecond()),
        |(seconds, nanoseconds)| Self::from_num_seconds_from_midnight_opt(seconds, 0)?
            .with_nanosecond(nanoseconds)
    );
    through!(NaiveDateTime, "LocalDateTime", (NaiveDate, NaiveTime), |at| (at.date(), at.time()), |(
        date,
        time,
    )| {
        Some(date.and_time(time))
    });
    through!(DateTime<Utc>, "UtcDateTime", NaiveDateTime, |at| at.naive_utc(), |at| Some(at.and_utc()));
    through!(DateTime<FixedOffset>, "UtcDateTime", DateTime<Utc>, |at| at.to_utc(), |at| Some(at.into()));
}

#[cfg(feature = "time")]
mod of_time {
    use super::*;
    use time::{Date, OffsetDateTime, PrimitiveDateTime, Time};

    through!(Date, "time::Date", i32, |date| date.to_julian_day(), |day| Self::from_julian_day(day).ok());
    through!(Time, "time::Time", (u8, u8, u8, u32), |time| time.as_hms_nano(), |(
        hour,
        minute,
        second,
        nanosecond,
    )| Self::from_hms_nano(
        hour, minute, second, nanosecond
    )
    .ok());
    through!(PrimitiveDateTime, "time::LocalDateTime", (Date, Time), |at| (at.date(), at.time()), |(
        date,
        time,
    )| {
        Some(Self::new(date, time))
    });
    through!(OffsetDateTime, "time::UtcDateTime", i128, |at| at.unix_timestamp_nanos(), |nanoseconds| {
        Self::from_unix_timestamp_nanos(nanoseconds).ok()
    });
}

#[cfg(feature = "decimal")]
mod of_decimal {
    use super::*;
    use rust_decimal::Decimal;

    /// The most digits that a decimal has behind its point.
    const DIGITS: u32 = 28;

    /// The next lower integer, and the rest in units of the last possible digit.
    fn split(number: &Decimal) -> (i128, u128) {
        let one = 10_i128.pow(number.scale());
        let rest = number.mantissa().rem_euclid(one).unsigned_abs();
        (number.mantissa().div_euclid(one), rest * 10_u128.pow(DIGITS.saturating_sub(number.scale())))
    }

    fn join((whole, mut rest): (i128, u128)) -> Option<Decimal> {
        if rest >= 10_u128.pow(DIGITS) {
            return None;
        }

        let mut scale = DIGITS;
        while scale > 0 && rest.is_multiple_of(10) {
            rest /= 10;
            scale -= 1;
        }
        let mantissa = whole.checked_mul(10_i128.pow(scale))?.checked_add_unsigned(rest)?;
        Decimal::try_from_i128_with_scale(mantissa, scale).ok()
    }

    through!(Decimal, "Decimal", (i128, u128), split, join);
}
