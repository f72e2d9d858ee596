//! Values that are read with other types than they were written with, and by the library of earlier releases.

use super::*;
use proptest::prelude::*;
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;
use std::fmt::Debug;

trait Value: Serialize + DeserializeOwned + PartialEq + Debug + 'static {}
impl<T: Serialize + DeserializeOwned + PartialEq + Debug + 'static> Value for T {}

fn reread<T: Value>(value: impl Value) -> Result<T, String> {
    read(&encode_named(&value).unwrap())
}

#[track_caller]
fn assert_kept<T: Value>(value: T) {
    let encoded = encode_named(&value).unwrap();
    assert!(is_typed(&encoded));
    assert_eq!(read::<T>(&encoded), Ok(value));
}

#[derive(PartialEq, Debug, Serialize, Deserialize)]
struct Earlier {
    price: u64,
}

#[derive(PartialEq, Debug, Serialize, Deserialize)]
struct Later {
    note: Option<String>,
    price: u64,
    #[serde(default)]
    count: u32,
}

#[derive(PartialEq, Debug, Serialize, Deserialize)]
enum Shape {
    Dot,
    Circle(f64),
    Line(i64, u8),
    Text {
        letter: char,
        #[serde(flatten)]
        more: BTreeMap<String, Vec<i32>>,
    },
}

#[test]
fn a_message_can_gain_fields() {
    let later = Later { note: Some("new".to_owned()), price: 5, count: 2 };
    let (earlier, ignored) = with_ignored_fields(|| reread(later));
    assert_eq!(earlier, Ok(Earlier { price: 5 }));
    assert_eq!(ignored, ["note", "count"]);

    assert_eq!(reread(Earlier { price: 5 }), Ok(Later { note: None, price: 5, count: 0 }));
}

#[test]
fn nested_options_are_kept() {
    assert_kept(Some(None::<u8>));
    assert_kept(vec![Some(Some(())), Some(None), None]);
    assert_eq!(reread((Some(()), 5000_u64)), Ok((Some(()), 5000_i64)));
}

#[test]
fn a_missing_field_stays_apart_from_a_null() {
    fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<u8>>, D::Error> {
        Option::deserialize(from).map(Some)
    }
    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    struct Patch {
        #[serde(default, deserialize_with = "present")]
        age: Option<Option<u8>>,
    }

    assert_kept([None, Some(None), Some(Some(7))].map(|age| Patch { age }));
}

#[test]
fn positions_are_checked_where_names_do_not_help() {
    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    #[serde(rename_all(serialize = "UPPERCASE"))]
    struct Range {
        low: u8,
        high: u8,
    }
    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    struct Reordered {
        high: u8,
        low: u8,
    }

    assert_kept(Range { low: 1, high: 2 });
    assert!(reread::<Reordered>(Range { low: 1, high: 2 }).unwrap_err().contains("have changed"));
}

#[test]
fn a_number_is_neither_wrapped_nor_rounded() {
    assert_eq!(reread(5000_u64), Ok(5000_i64));
    assert_eq!(reread((7_u128, -7_i128, 1_i128 << 100)), Ok((7_u8, -7_i64, 1_u128 << 100)));
    assert_eq!(reread((1_u64 << 60, 0.5_f64)), Ok((2_f64.powi(60), 0.5_f32)));
    assert_kept((u128::MAX, i128::MIN, crate::wire::blob::Blob::from(vec![255; 16])));

    assert_eq!(reread::<u128>(-1_i64).unwrap_err(), "invalid value: integer `-1`, expected u128");
    assert!(reread::<u128>(i128::MIN).is_err());
    assert!(reread::<i128>(u128::MAX).is_err());
    assert!(reread::<String>(5_u128).is_err());
    assert!(reread::<f64>(u64::MAX).is_err());
    assert!(reread::<f32>(0.1_f64).is_err());
}

#[test]
fn a_number_is_no_variant_and_no_field() {
    assert_eq!(reread::<Shape>(0_u8).unwrap_err(), "invalid type: integer `0`, expected enum Shape");
    assert!(reread::<Earlier>(BTreeMap::from([(0, 5)])).is_err());
}

#[test]
fn an_error_names_the_field_and_both_types() {
    let mut encoded = encode_named(&BTreeMap::from([("price".to_owned(), -1)])).unwrap();
    Note::Type.add(&mut encoded, "Offer");

    let why =
        "it was stored as Offer, and is read as Earlier: price: invalid value: integer `-1`, expected u64";
    assert_eq!(read::<Earlier>(&encoded).unwrap_err(), why);
}

#[test]
fn untyped_values_of_earlier_releases_keep_their_meaning() {
    let number = codec::encode(&5000_u64).unwrap();
    assert_eq!(read(&number), Ok(5000_u64));
    assert_eq!(read(&number), Ok(5000_i64));
    assert_eq!(read(&codec::encode(&0_u64).unwrap()), Ok(Some(0_u64)));
    assert!(read::<String>(&number).is_err());
    assert!(read::<Earlier>(&number).unwrap_err().contains("without its type"));

    assert_eq!(read(&codec::encode("tea").unwrap()), Ok(Some("tea".to_owned())));
    assert_eq!(read(&codec::encode(&(Some(()), -3_i64)).unwrap()), Ok((Some(()), -3_i64)));
}

#[test]
fn earlier_releases_read_blocks_and_skip_notes() {
    let block = encode_named(&vec![1_u8, 200]).unwrap();
    assert_eq!(rmp_serde::from_slice::<Vec<u8>>(&block[NAMED_PREFIX.len()..]).unwrap(), [1, 200]);

    let wide = encode_named(&-5_i128).unwrap();
    assert_eq!(rmp_serde::from_slice::<i128>(&wide[NAMED_PREFIX.len()..]).unwrap(), -5);
    assert_eq!(read(&[NAMED_PREFIX, &rmp_serde::to_vec(&-5_i128).unwrap()].concat()), Ok(-5_i128));
}

#[test]
fn depth_has_a_limit() {
    let nested = [NAMED_PREFIX, &[0x91; 100_000]].concat();
    assert!(read::<serde_json::Value>(&nested).unwrap_err().contains("levels"));
}

proptest! {
    #[test]
    fn the_bytes_are_those_of_earlier_releases(
        number: i64, shift in 0..64, letter: char, note: Option<String>, more: BTreeMap<u8, Vec<i32>>
    ) {
        let more = more.into_iter().map(|(key, list)| (key.to_string(), list)).collect();
        let line = Shape::Line(number >> shift, number as u8);
        let shapes = [Shape::Dot, Shape::Circle(number as f64), line, Shape::Text { letter, more }];
        let value = (shapes, Later { note, price: number as u64 >> shift, count: 3 }, (), true, 0.25_f32);

        let earlier = [NAMED_PREFIX, &rmp_serde::to_vec_named(&value).unwrap()].concat();
        prop_assert_eq!(&encode_named(&value).unwrap(), &earlier);
        prop_assert_eq!(read(&earlier), Ok(value));
    }

    #[test]
    fn any_bytes_are_read_as_the_library_does_or_refused(bytes: Vec<u8>) {
        let ours = read::<serde_json::Value>(&[NAMED_PREFIX, &bytes].concat());
        if let (Ok(ours), Ok(theirs)) = (ours, rmp_serde::from_slice::<serde_json::Value>(&bytes)) {
            prop_assert_eq!(ours, theirs);
        }
    }
}
