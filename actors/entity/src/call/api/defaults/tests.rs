//! The form of arguments that a digest is made of.

use super::*;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::HashSet;

#[derive(Serialize, Deserialize)]
struct Line {
    count: u64,
    #[serde(default)]
    is_gift: bool,
}

#[derive(Serialize, Deserialize)]
struct Order {
    lines: Vec<Line>,
    flags: BTreeMap<String, bool>,
    #[serde(default = "euro")]
    currency: String,
}

fn euro() -> String {
    "EUR".to_owned()
}

fn shortest(arguments: Value) -> Value {
    let encoded = [JSON_PREFIX, arguments.to_string().as_bytes()].concat();
    Defaults { required: &["lines", "flags"], reread: reread::<Order> }
        .forms(&encoded, &arguments, &[])
        .remove(0)
}

#[test]
fn defaults_are_left_out_at_any_depth_but_empty_values_are_not() {
    let flags = json!({ "fast": false });
    assert_eq!(
        shortest(json!({ "lines": [{ "count": 0, "is_gift": false }], "flags": flags, "currency": "EUR" })),
        json!({ "lines": [{ "count": 0 }], "flags": flags })
    );

    let lines = json!([{ "count": 1, "is_gift": false }, { "count": 1, "is_gift": true }]);
    let other = json!({ "lines": lines, "flags": {}, "currency": "" });
    assert_eq!(shortest(other.clone()), other);
}

#[derive(Serialize, Deserialize)]
struct Booking<Key: Ord> {
    seats: BTreeMap<Key, Line>,
    stops: Vec<u8>,
    tags: HashSet<u8>,
}

fn shortest_booking<Key: Stored + Ord>(keys: impl Iterator<Item = Key>) -> Value {
    let seats = keys.map(|key| (key, Line { count: 1, is_gift: false })).collect();
    let encoded = named(&Booking { seats, stops: vec![2, 1], tags: (0..10).collect() }).unwrap();
    let defaults = Defaults { required: &[], reread: reread::<Booking<Key>> };
    defaults.forms(&encoded, &for_digest(&encoded), &[]).remove(0)
}

#[test]
fn sets_are_sorted_and_defaults_are_found_in_any_map() {
    for form in
        [shortest_booking((0..300).map(|key| key.to_string())), shortest_booking([(1, 2)].into_iter())]
    {
        assert!(
            form["seats"].as_object().unwrap().values().all(|line| *line == json!({ "count": 1 })),
            "{form}"
        );
        assert_eq!([&form["stops"], &form["tags"]], [&json!([2, 1]), &json!(Vec::from_iter(0..10))]);
    }
}

fn first_form<M: Stored>(message: &M) -> Value {
    let encoded = named(message).unwrap();
    Defaults { required: &[], reread: reread::<M> }.forms(&encoded, &for_digest(&encoded), &[]).remove(0)
}

#[test]
fn a_set_within_a_list_is_sorted() {
    let groups =
        BTreeMap::from([("groups".to_owned(), vec![HashSet::from([9]), HashSet::<u8>::from_iter(0..9)])]);
    assert_eq!(first_form(&groups), json!({ "groups": [[9], Vec::from_iter(0..9)] }));
}

#[test]
fn beyond_the_bounds_the_defaults_stay_in_the_digest() {
    let order = |currency_bytes| Order {
        lines: vec![Line { count: 1, is_gift: false }],
        flags: BTreeMap::new(),
        currency: "x".repeat(currency_bytes),
    };
    assert_eq!(first_form(&order(NESTED_BYTES_MAX / 2))["lines"], json!([{ "count": 1 }]));
    assert_eq!(first_form(&order(NESTED_BYTES_MAX))["lines"], json!([{ "count": 1, "is_gift": false }]));

    let sets = BTreeMap::from_iter(
        (0..2 * TRIALS.end()).map(|key| (key.to_string(), HashSet::<u8>::from_iter(0..10))),
    );
    let form = first_form(&sets);
    let sorted = form.as_object().unwrap().values().filter(|set| **set == json!(Vec::from_iter(0..10)));
    assert!((*TRIALS.end()..2 * TRIALS.end()).contains(&sorted.count()));
}

#[test]
fn one_path_of_a_client_stands_for_all_values_of_a_map() {
    let path = |key: &str, field: &str| ["lines", key, field].map(str::to_owned).to_vec();
    let value = json!({ "lines": { "a": { "tip": 0, "fee": 0 }, "b": { "tip": 0, "fee": 1 } } });
    let defaults = [path("a", "fee"), path("a", "tip"), path("b", "tip")];

    let sent = with_wildcards(&defaults, &value);
    assert_eq!(sent, [path("*", "tip"), path("a", "fee")]);
    assert_eq!(BTreeSet::from_iter(sent.iter().flat_map(|path| expanded(&value, path))), defaults.into());
}
