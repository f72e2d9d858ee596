//! The stored order of each type is its `Ord`.

use super::Ordered;
use proptest::prelude::*;
use std::cmp::Reverse;
use std::fmt::Debug;
use std::num::NonZero;

type Value = ((u64, i64, String), (Vec<u8>, Option<u8>, bool), (Option<String>, u16, i32));

proptest! {
    #[test]
    fn bytes_sort_as_values_do_and_give_them_back(one: Value, other: Value, near in 0u64..3, same: bool) {
        // Values that differ late are the interesting ones.
        let other = if same { ((one.0.0.wrapping_add(near), one.0.1, other.0.2), other.1, other.2) } else { other };
        let (left, right) = (one.ordered(), other.ordered());
        prop_assert_eq!(left.cmp(&right), one.cmp(&other));
        let mut rest = left.as_slice();
        prop_assert_eq!(Value::take(&mut rest), Some(one));
        prop_assert!(rest.is_empty());
    }

    #[test]
    fn any_bytes_are_a_value_with_that_encoding_or_none(bytes: Vec<u8>) {
        let mut rest = bytes.as_slice();
        if let Some(value) = Value::take(&mut rest) {
            prop_assert_eq!(value.ordered(), &bytes[..bytes.len() - rest.len()]);
        }
    }
}

fn check<T: Ordered + Ord + Debug>(one: T, other: T) -> Result<(), TestCaseError> {
    let (left, right) = (one.ordered(), other.ordered());
    prop_assert_eq!(left.cmp(&right), one.cmp(&other), "{:?} and {:?}", one, other);

    // What follows a value in a tuple must be left alone.
    let followed = [&left[..], &[7]].concat();
    let mut rest = &followed[..];
    prop_assert_eq!(T::take(&mut rest), Some(one));
    prop_assert_eq!(rest, [7]);
    Ok(())
}

/// Numbers that are often equal or close, because values that differ late are the interesting ones.
fn number() -> impl Strategy<Value = i64> {
    prop_oneof![-3_i64..3, -100_000_i64..100_000, any::<i64>()]
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Ordered)]
struct UserId(String);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Ordered)]
enum Place {
    Standing,
    Seat { row: i64, holder: Option<UserId> },
    Lounge(i64, Class),
}

/// `Ord` follows the numbers, and not the lines.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Ordered)]
enum Class {
    Third = 30,
    Fourth,
    Staff = -1,
    #[ordered(formerly = "Gold")]
    First = 10,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Ordered)]
struct Ticket<T> {
    class: Option<Class>,
    place: T,
}

fn class() -> impl Strategy<Value = Class> {
    proptest::sample::select(&[Class::Third, Class::Fourth, Class::Staff, Class::First][..])
}

fn ticket() -> impl Strategy<Value = Ticket<Place>> {
    let holder = proptest::option::of("[a\\x00]{0,3}".prop_map(UserId));
    let place = prop_oneof![
        Just(Place::Standing),
        (number(), holder).prop_map(|(row, holder)| Place::Seat { row, holder }),
        (number(), class()).prop_map(|(number, class)| Place::Lounge(number, class)),
    ];
    (proptest::option::of(class()), place).prop_map(|(class, place)| Ticket { class, place })
}

proptest! {
    #[test]
    fn derived_types(one in ticket(), other in ticket()) {
        check(one.place.clone(), other.place.clone())?;
        check(one, other)?;
    }

    #[test]
    fn reversed_values(one in ticket(), other in ticket(), numbers in [number(), number()]) {
        check((Reverse(one.clone()), numbers[0]), (Reverse(other.clone()), numbers[1]))?;
        check((Reverse(numbers[0]), Reverse(Reverse(one))), (Reverse(numbers[1]), Reverse(Reverse(other))))?;
    }

    #[test]
    fn arrays(one in [number(), number(), number()], other in [number(), number(), number()]) {
        check(one, other)?;
        check(one.map(|number| number as u8), other.map(|number| number as u8))?;
    }

    #[test]
    fn numbers_that_are_not_zero(one: NonZero<i64>, other: NonZero<i64>) {
        check(one, other)?;
        check(one.unsigned_abs(), other.unsigned_abs())?;
    }

    #[test]
    fn letters(one: char, other: char) {
        check(one, other)?;
    }

    #[test]
    fn uuids(one: u128, other: u128, shift in 0..128) {
        check(uuid::Uuid::from_u128(one >> shift), uuid::Uuid::from_u128(other >> shift))?;
    }

    #[cfg(feature = "chrono")]
    #[test]
    fn times_of_chrono(seconds in [number(), number()], nanoseconds in [0..2_000_000_000_u32, 0..2_000_000_000]) {
        use chrono::{DateTime, Timelike};
        let [one, other] = [0, 1].map(|at| {
            let whole = DateTime::from_timestamp(seconds[at] % 8_000_000_000_000, 0).unwrap();
            whole.with_nanosecond(nanoseconds[at]).unwrap()
        });
        check(one, other)?;
        check(one.with_timezone(&chrono::FixedOffset::east_opt(3600).unwrap()), other.fixed_offset())?;
        check(one.naive_utc(), other.naive_utc())?;
        check(one.date_naive(), other.date_naive())?;
        check(one.time(), other.time())?;
    }

    #[cfg(feature = "time")]
    #[test]
    fn times_of_time(seconds in [number(), number()], nanoseconds in [0..3_u32, 0..3], hours in [-12..12_i8, -12..12]) {
        use time::{OffsetDateTime, PrimitiveDateTime, UtcOffset};
        let [one, other] = [0, 1].map(|at| {
            let whole = OffsetDateTime::from_unix_timestamp(seconds[at] % 250_000_000_000).unwrap();
            whole.replace_nanosecond(nanoseconds[at]).unwrap().to_offset(UtcOffset::from_hms(hours[at], 0, 0).unwrap())
        });
        check(one, other)?;
        check(PrimitiveDateTime::new(one.date(), one.time()), PrimitiveDateTime::new(other.date(), other.time()))?;
        check(one.date(), other.date())?;
        check(one.time(), other.time())?;
    }

    #[cfg(feature = "decimal")]
    #[test]
    fn decimals(digits in [number(), number()], shifts in [0..33, 0..33], scales in [0..29_u32, 0..29]) {
        use rust_decimal::Decimal;
        let mantissa = |at: usize| i128::from(digits[at]) << shifts[at];
        let [one, other] = [0, 1].map(|at| Decimal::from_i128_with_scale(mantissa(at), scales[at]));
        check(one, other)?;
        check(one, one.normalize())?;
        check(one, Decimal::MAX)?;
        check(Decimal::MIN, one)?;
    }
}

#[test]
fn a_shape_has_the_variants_that_are_in_use() {
    let described = |value: Ticket<Place>| {
        let mut counts = [0; 2];
        Ticket::<Place>::SHAPE.count_variants(&mut &value.ordered()[..], &mut counts).unwrap();
        let mut text = String::new();
        Ticket::<Place>::SHAPE.describe(&mut counts.into_iter(), &mut text);
        text
    };

    assert_eq!(
        described(Ticket { class: None, place: Place::Standing }),
        "class(Option,,)place(Standing(),),"
    );
    assert_eq!(
        described(Ticket { class: Some(Class::First), place: Place::Seat { row: 1, holder: None } }),
        "class(Option,Staff()Gold(),)place(Standing()Seat(row(i64,)holder(Option,String,),),),"
    );
}
