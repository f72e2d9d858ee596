//! The changes of type, and what each of them does to a value. The program and its test share this file.

#![allow(dead_code)] // each of the two uses a part
#![allow(non_camel_case_types)] // a type has the name of its row

use Expected::{Fails, Same};
use ringwork::core::module::item::field::FromLeast;
use ringwork::core::module::item::order::Ordered;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Passes both tables to a macro. A row has a type and a sample for each side. Each pair of expectations is for the
/// deploy, and then for the way back.
macro_rules! with_rows {
    ($then:ident $(, $side:ident)?) => {
        $then! {
            $($side)?
            // The first pair is for values that describe themselves, the second for `Latest` and `Once`.
            // The samples differ, so a value that is made anew does not pass for the stored one.
            [
                sign         (u64 = 5000,           i64 = 1999,               [Same, Same],   [Fails, Fails])
                sign_beyond  (u64 = u64::MAX,       i64 = -1000,              [Fails, Fails], [Fails, Fails])
                width        (u32 = 70_000,         u64 = 1999,               [Same, Same],   [Same, Same])
                width_beyond (u32 = u32::MAX,       u64 = 1 << 40,            [Same, Fails],  [Same, Fails])
                text         (u64 = 5000,           String = "1999".into(),   [Fails, Fails], [Fails, Fails])
                empty_text   (u64 = 0,              String = String::new(),   [Fails, Fails], [Fails, Fails])
                some         (u64 = 5000,           Option<u64> = Some(1999), [Same, Same],   [Fails, Fails])
                none         (u64 = 0,              Option<u64> = None,       [Same, Fails],  [Fails, Fails])
                newtype      (u64 = 5000,           Cents = Cents(1999),      [Same, Same],   [Same, Same])
                alias        (u64 = 5000,           Amount = 1999,            [Same, Same],   [Same, Same])
                fields       (Pair = PAIR,          Swapped = SWAPPED,        [Same, Same],   [Fails, Fails])
                variants     (Stage = Stage::Paid,  Moved = Moved::Sent,      [Same, Same],   [Fails, Fails])
                tuple        ((u64, u64) = (5, 6),  Pair = PAIR,              [Same, Fails],  [Same, Same])
            ]
            // Values whose bytes sort: the keys of maps, `Max`, and the ids of items. An index is rebuilt instead.
            [
                by_sign         (u64 = 5000,           i64 = 5000,             [Fails, Fails])
                by_width        (u32 = 5000,           u64 = 5000,             [Same, Same])
                by_signed_width (i32 = -1000,          i64 = -1000,            [Fails, Fails])
                by_text         (u64 = 5000,           String = "5000".into(), [Fails, Fails])
                by_option       (u64 = 0,              Option<u64> = Some(0),  [Fails, Fails])
                by_newtype      (u64 = 5000,           Cents = Cents(5000),    [Fails, Fails])
                by_alias        (u64 = 5000,           Amount = 5000,          [Same, Same])
                by_fields       ((i32, i64) = (1, 2),  (i64, i32) = (2, 1),    [Fails, Fails])
            ]
        }
    };
}
pub(crate) use with_rows;

/// The sides are the positions in each pair.
pub(crate) const BEFORE: usize = 0;
pub(crate) const AFTER: usize = 1;
pub(crate) const VERSIONS: [&str; 2] = ["retyped-before", "retyped-after"];

/// The error with which a job holds back until the other side runs it.
pub(crate) const WAITING: &str = "it waits for the deploy";

/// A [`rendered`] value, or the error that came in its place.
pub(crate) type Outcome = Result<String, String>;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Expected {
    Same,
    Fails,
}

/// Both pairs are indexed by the side that writes.
pub(crate) struct Row {
    pub(crate) name: &'static str,
    pub(crate) samples: [String; 2],
    pub(crate) expected: [Expected; 2],
}

/// A text that does not depend on the type: JSON, in which a struct is the list of its fields in a fixed order.
pub(crate) fn rendered(value: &impl Serialize) -> String {
    let value = json!(value);
    if value.is_object() { json!([value["first"], value["second"]]).to_string() } else { value.to_string() }
}

type Amount = u64;

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Cents(u64);

impl FromLeast for Cents {}

impl Ordered for Cents {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        <u64 as Ordered>::take(from).map(Self)
    }
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Pair {
    first: u64,
    second: u64,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Swapped {
    second: u64,
    first: u64,
}

const PAIR: Pair = Pair { first: 1, second: 2 };
const SWAPPED: Swapped = Swapped { second: 4, first: 3 };

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Stage {
    #[default]
    Open,
    Paid,
    Sent,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Moved {
    #[default]
    Open,
    Sent,
    Paid,
}

/// Gives each row an alias, and a function that returns its sample.
macro_rules! samples {
    ($($row:ident: $kind:ty = $sample:expr),+) => {$(
        pub(crate) type $row = $kind;

        pub(crate) fn $row() -> $row {
            $sample
        }
    )+};
}

macro_rules! any_row {
    ($($row:ident)+) => {
        /// The value of any row, so that one method or module serves them all.
        #[derive(Clone, PartialEq, Serialize, Deserialize)]
        pub(crate) enum AnyRow {
            $($row($row),)+
        }

        impl AnyRow {
            pub(crate) fn of(row: &str) -> Self {
                match row {
                    $(stringify!($row) => Self::$row($row()),)+
                    _ => panic!("there is no row {row}"),
                }
            }

            pub(crate) fn rendered(&self) -> String {
                match self {
                    $(Self::$row(value) => rendered(value),)+
                }
            }
        }
    };
}

macro_rules! rows {
    ($($row:ident: $expected:expr),+) => {
        vec![$(Row {
            name: stringify!($row),
            samples: [rendered(&before::$row()), rendered(&after::$row())],
            expected: $expected,
        }),+]
    };
}

macro_rules! sides {
    (
        [$($row:ident ($Old:ty = $old:expr, $New:ty = $new:expr, $of_values:expr, $of_fields:expr))+]
        [$($ordered:ident ($OldKey:ty = $old_key:expr, $NewKey:ty = $new_key:expr, $of_keys:expr))+]
    ) => {
        pub(crate) mod before {
            use super::*;

            samples!($($row: $Old = $old),+);
            samples!($($ordered: $OldKey = $old_key),+);
            any_row!($($row)+);
        }

        pub(crate) mod after {
            use super::*;

            samples!($($row: $New = $new),+);
            samples!($($ordered: $NewKey = $new_key),+);
            any_row!($($row)+);
        }

        pub(crate) fn value_rows() -> Vec<Row> {
            rows!($($row: $of_values),+)
        }

        pub(crate) fn field_rows() -> Vec<Row> {
            rows!($($row: $of_fields),+)
        }

        pub(crate) fn ordered_rows() -> Vec<Row> {
            rows!($($ordered: $of_keys),+)
        }
    };
}

with_rows!(sides);
