//! The values that are made up for the kinds of types that serde derives.

use super::*;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

fn structs_in(value: &Value) -> Vec<WrittenStruct> {
    let mut found = Vec::new();
    let mut open = vec![("", value)];
    while let Some((place, value)) = open.pop() {
        open.extend(value.as_array().into_iter().flatten().map(|element| (place, element)));
        if let Some(fields) = value.as_object() {
            found.push(WrittenStruct { place: place.to_owned(), fields: fields.keys().cloned().collect() });
            open.extend(fields.iter().map(|(name, value)| (name.as_str(), value)));
        }
    }
    found
}

#[track_caller]
fn samples<T: Serialize + DeserializeOwned>(is_complete: bool) -> Value {
    let mut found = collect(&mut |sampler| sampler.make::<T>().map(|value| json!(value)), structs_in);
    assert_eq!(found.1, is_complete, "{:?}", found.0);
    found.0.dedup();
    json!(found.0)
}

#[track_caller]
fn assert_shown<T: Serialize + DeserializeOwned>(parts: &[&str]) {
    let text = samples::<T>(true).to_string().replace('"', "");
    parts.iter().for_each(|part| assert!(text.contains(part), "{part} is not in {text}"));
}

#[derive(Serialize, Deserialize)]
enum Payment {
    Card { is_stored: Option<bool> },
    Cash,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Email(String);

impl TryFrom<String> for Email {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.contains('@').then_some(Self(text)).ok_or("it is no address")
    }
}

#[derive(Serialize, Deserialize)]
struct Folder {
    #[serde(alias = "address")]
    owner: Email,
    inner: Option<Box<Folder>>,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Card {
        id: u64,
        holder: Holder,
        limits: (u8, String),
        payment: Payment,
    },
    #[serde(rename = "bank")]
    Transfer {
        id: Email,
        note: Option<Vec<bool>>,
        fees: BTreeMap<String, f64>,
    },
    Wrapped(Holder),
    Split {
        parts: Vec<Tagged>,
    },
    Free,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Holder {
    id: String,
    age: Option<u8>,
}

#[derive(Serialize, Deserialize)]
struct Flattened {
    fallback: Option<Payment>,
    #[serde(flatten)]
    tagged: Tagged,
    count: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Text(String),
    Pair(bool, bool),
}

#[derive(Serialize, Deserialize)]
enum Never {}

#[test]
fn each_variant_is_seen_at_any_depth() {
    assert_eq!(
        samples::<(Payment, Option<i8>)>(true),
        json!([[{ "Card": { "is_stored": true } }, -2], [{ "Card": { "is_stored": null } }, null], ["Cash", null]])
    );
}

#[test]
fn a_parsed_text_is_found_and_a_recursion_ends() {
    let leaf = json!({ "owner": "ann@example.com", "inner": null });
    assert_eq!(samples::<Folder>(true), json!([{ "owner": "ann@example.com", "inner": leaf }, leaf]));
}

#[test]
fn a_type_that_takes_no_sample_is_left_out_where_that_is_possible() {
    assert_eq!(samples::<Never>(false), json!([]));
    assert_eq!(samples::<(u8, Vec<Never>)>(false), json!([[2, []]]));
    assert_eq!(samples::<Untagged>(false), json!(["a"]));
}

#[test]
fn tagged_and_flattened_types_are_guessed() {
    let parts = [
        "kind:Free",
        "kind:Wrapped",
        "parts:[{",
        "limits:[1,a]",
        "payment:Cash",
        "is_stored:true",
        "age:1",
        "id:ann@example.com",
        "note:[true]",
        "fees:{a:1.0}",
    ];
    assert_shown::<Vec<Tagged>>(&parts);
    assert_shown::<Flattened>(&parts);
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind", content = "value")]
enum Adjacent {
    Text(Email),
    Fields { count: u64 },
    Nothing,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Status {
    Open,
    Paid,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Maps {
    Only { by_id: BTreeMap<Email, Holder>, by_status: BTreeMap<Status, u8>, hash: [u8; 32] },
}

#[derive(Serialize, Deserialize)]
struct Beside {
    #[serde(flatten)]
    folder: Folder,
    by_number: BTreeMap<u32, String>,
}

#[derive(Serialize, Deserialize)]
#[serde(try_from = "(i64, i32)")]
struct Span(i64, i32);

impl TryFrom<(i64, i32)> for Span {
    type Error = &'static str;

    fn try_from((seconds, nanoseconds): (i64, i32)) -> Result<Self, Self::Error> {
        (nanoseconds >= 0).then_some(Self(seconds, nanoseconds)).ok_or("it is negative")
    }
}

#[test]
fn adjacent_tags_keys_of_maps_and_checked_numbers_are_found() {
    assert_shown::<Adjacent>(&["value:ann@example.com", "value:{count:1}", "kind:Nothing"]);
    assert_shown::<Maps>(&[".com:{age:1,id:a}", "{Open:1}", "{Paid:1}"]);
    assert_shown::<Beside>(&["by_number:{1:a}"]);
    assert_eq!(samples::<Span>(true), json!([[5, 4]]));
}

#[test]
fn a_type_beyond_a_bound_is_not_complete() {
    type Deep<T> = [[[[[[[[[[T; 1]; 1]; 1]; 1]; 1]; 1]; 1]; 1]; 1]; 1];

    assert_eq!(samples::<[[[u8; 32]; 32]; 4]>(false), json!([]));
    assert_eq!(samples::<Deep<Deep<Deep<Deep<Deep<u8>>>>>>(false), json!([]));

    // Each of its variants is another attempt.
    struct Wide;
    impl<'de> Deserialize<'de> for Wide {
        fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
            source.deserialize_enum("Wide", &["a"; ATTEMPTS_MAX + 1], Self)
        }
    }
    impl<'de> Visitor<'de> for Wide {
        type Value = Self;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("an enum")
        }

        fn visit_enum<A: de::EnumAccess<'de>>(self, _: A) -> Result<Self, A::Error> {
            Ok(self)
        }
    }
    let (found, is_complete) = collect(&mut Sampler::make::<Wide>, |_| Vec::new());
    assert_eq!((found.len(), is_complete), (ATTEMPTS_MAX, false));
}
