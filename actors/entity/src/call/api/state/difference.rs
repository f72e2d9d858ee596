//! What a stored value would lose at its next write. serde can drop data where no decoder sees it: inside a flattened
//! struct or a tagged enum, with `#[serde(other)]`, or when a list becomes a set.

use super::tree::{is_empty, name_of, packed, parse};
use crate::call::api::entity::Value as Stored;
use crate::call::wire::encoding::NAMED_PREFIX;
use ringwork_core::internal::value::have_same_bytes;
use rmpv::Value;
use std::collections::BTreeMap;

/// Each names the innermost field.
#[derive(PartialEq, Debug)]
pub(crate) enum Difference {
    Dropped(String),
    Changed(String),
    /// It is stored under an alias of this name, so an old leader would miss it after the next write.
    Renamed(String),
}

/// Like [`between`], and also finds a renamed field of `T`.
pub(crate) fn of_type<T: Stored>(stored: &[u8], rewritten: &[u8]) -> Option<Difference> {
    between(stored, rewritten)
        .or_else(|| super::renamed::first_with_alias::<T>(stored, rewritten).map(Difference::Renamed))
}

/// Compares a stored value with what this program writes after reading it. Added fields do not count.
fn between(stored: &[u8], rewritten: &[u8]) -> Option<Difference> {
    debug_assert_eq!(
        stored.starts_with(NAMED_PREFIX),
        rewritten.starts_with(NAMED_PREFIX),
        "the formats differ"
    );
    if have_same_bytes(stored, rewritten) {
        return None;
    }
    compare(&parse(stored)?, &parse(rewritten)?, "")
}

fn compare(stored: &Value, rewritten: &Value, field: &str) -> Option<Difference> {
    let is_same = match (stored, rewritten) {
        _ if stored == rewritten => true,
        // A collection's elements are compared one by one.
        (_, Value::String(text)) if text.as_bytes().starts_with(super::HANDLE_PREFIX.as_bytes()) => true,
        (Value::Map(stored), Value::Map(rewritten)) => return compare_fields(stored, rewritten),
        (Value::Array(before), Value::Array(after)) if before.len() == after.len() => {
            let first = before.iter().zip(after).find_map(|(before, after)| compare(before, after, field));
            // A set has no order.
            return first.filter(|_| !have_same_bytes(&packed(stored), &packed(rewritten)));
        }
        // A tuple has become a struct, or bytes are written in another way.
        (Value::Array(_), Value::Map(_) | Value::Binary(_)) | (Value::Binary(_), _) => true,
        // The decoder has checked a number that becomes one of 128 bits.
        (Value::Integer(_), Value::Binary(_)) => true,
        (Value::Integer(_), Value::Integer(_)) => false,
        _ if stored.is_number() => stored.as_f64().map(f64::to_bits) == rewritten.as_f64().map(f64::to_bits),
        _ => {
            is_empty(rewritten)
                && (is_empty(stored)
                    || stored.as_str().is_some_and(|it| it.starts_with(super::HANDLE_PREFIX)))
        }
    };
    (!is_same).then(|| Difference::Changed(field.to_owned()))
}

fn compare_fields(stored: &[(Value, Value)], rewritten: &[(Value, Value)]) -> Option<Difference> {
    // Usually the fields have kept their order, and only some were added.
    let mut later = rewritten.iter();
    if stored.iter().all(|field| later.any(|other| other == field)) {
        return None;
    }

    let mut unmatched = BTreeMap::from_iter(rewritten.iter().map(|(name, value)| (name_of(name), value)));
    let mut missing = Vec::new();
    for (name, before) in stored {
        let name = name_of(name);
        match unmatched.remove(&name).map(|after| compare(before, after, &name)) {
            Some(Some(difference)) => return Some(difference),
            None if !is_empty(before) => missing.push((name, before)),
            _ => {}
        }
    }

    // A field with an alias is written under its new name.
    let is_renamed = |before| unmatched.values().any(|after| compare(before, after, "").is_none());
    missing.into_iter().find(|(_, before)| !is_renamed(before)).map(|(name, _)| Difference::Dropped(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::wire::encoding::named;
    use serde::{Deserialize, Serialize};
    use serde_json::json;

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Contact {
        Person {
            #[serde(default, alias = "name")]
            title: String,
            #[serde(default)]
            tags: std::collections::BTreeSet<u8>,
        },
        #[serde(other)]
        Unknown,
    }

    #[test]
    fn only_losses_are_differences() {
        for (stored, expected) in [
            (json!({ "kind": "Person", "name": "ann", "tags": [2, 1], "note": null }), None),
            (json!({ "kind": "Person", "phone": "555" }), Some(Difference::Dropped("phone".into()))),
            (json!({ "kind": "Person", "tags": [1, 1] }), Some(Difference::Changed("tags".into()))),
            (json!({ "kind": "Firm" }), Some(Difference::Changed("kind".into()))),
        ] {
            let read = Contact::deserialize(&stored).unwrap();
            assert_eq!(between(&named(&stored).unwrap(), &named(&read).unwrap()), expected);
        }
    }
}
