//! Encodes the state of a key after a call. During a rolling upgrade an older version may lead, so the fields that it
//! does not know are carried over from the stored state.

use crate::encoding::{NAMED_PREFIX, encode};
use crate::error::EntityError;
use ringwork_core::module::entries::decode;
use ringwork_core::wire::codec;
use rmpv::Value;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, VecDeque};

const STATE_BYTES_MAX: usize = 1024 * 1024;
/// Precedes JSON, which [`encode`] uses for the few types that need a readable format.
const JSON_PREFIX: &[u8] = b"\xff\0json\0";

/// The new stored form; `None` if nothing has changed. `before` is the encoding of the state that the call began with.
pub(crate) fn after_call<T: Serialize + DeserializeOwned + 'static>(
    state: &T,
    before: &[u8],
    stored: Option<&[u8]>,
) -> Result<Option<Vec<u8>>, EntityError> {
    let after = encode(state)?;
    let compact = |state: &T| codec::encode(state).ok().map(|bytes| census(&bytes));
    let is_whole_json = || {
        after.starts_with(JSON_PREFIX) && decode(&after).is_ok_and(|read| compact(&read) == compact(state))
    };
    // Without names it could never gain a field.
    if !after.starts_with(NAMED_PREFIX) && !is_whole_json() {
        let why = "the state would be read back as another value; in place of `Some(None)` or `Some(())`, use an enum";
        return Err(EntityError::Wrong(why.to_owned()));
    }

    // Defaults are stored, too: they may be random, or others in the next version.
    if stored == Some(&after) {
        return Ok(None);
    }

    // A field under its former name, for example, must not come back. Hash maps have no order.
    let reads_alike = |whole: &Vec<u8>| {
        decode::<T>(whole).is_ok_and(|read| encode(&read).is_ok_and(|read| census(&read) == census(&after)))
    };
    let whole =
        stored.filter(|stored| *stored != before && census(stored) != census(before)).and_then(|stored| {
            let whole = carry_over(parse(stored)?, &parse(before)?, parse(&after)?);
            Some([NAMED_PREFIX, &packed(&whole)].concat()).filter(reads_alike)
        });

    let after = whole.unwrap_or(after);
    EntityError::limit("bytes of state", after.len(), STATE_BYTES_MAX)?;
    Ok(Some(after))
}

/// How often each byte occurs.
fn census(bytes: &[u8]) -> [u32; 256] {
    let mut counts = [0; 256];
    bytes.iter().for_each(|byte| counts[usize::from(*byte)] += 1);
    counts
}

fn parse(bytes: &[u8]) -> Option<Value> {
    rmpv::decode::read_value(&mut bytes.strip_prefix(NAMED_PREFIX)?).ok()
}

fn packed(value: &Value) -> Vec<u8> {
    let mut bytes = Vec::new();
    let _ = rmpv::encode::write_value(&mut bytes, value); // a vector takes all bytes
    bytes
}

/// Whether `whole` is `part` with further fields.
fn extends(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (Value::Map(whole), Value::Map(part)) => {
            let whole: BTreeMap<_, _> = whole.iter().map(|(name, value)| (packed(name), value)).collect();
            part.iter().all(|(name, part)| whole.get(&packed(name)).is_none_or(|whole| extends(whole, part)))
        }
        (Value::Array(whole), Value::Array(part)) => {
            whole.len() == part.len() && whole.iter().zip(part).all(|(whole, part)| extends(whole, part))
        }
        _ => whole == part,
    }
}

/// Adds to `after` what `stored` has and `before` lacks. An element of a list is recognized only if it is unchanged.
fn carry_over(stored: Value, before: &Value, after: Value) -> Value {
    match (stored, before, after) {
        (Value::Map(stored), Value::Map(before), Value::Map(mut after)) => {
            let before: BTreeMap<_, _> = before.iter().map(|(name, value)| (packed(name), value)).collect();
            let places: BTreeMap<_, _> =
                after.iter().enumerate().map(|(at, (name, _))| (packed(name), at)).collect();
            for (name, value) in stored {
                match (before.get(&packed(&name)), places.get(&packed(&name))) {
                    (None, None) => after.push((name, value)),
                    (Some(before), Some(&at)) => {
                        after[at].1 =
                            carry_over(value, before, std::mem::replace(&mut after[at].1, Value::Nil));
                    }
                    _ => {}
                }
            }
            Value::Map(after)
        }
        (Value::Array(stored), Value::Array(before), Value::Array(after)) => {
            let mut wholes: BTreeMap<_, VecDeque<_>> = BTreeMap::new();
            for (whole, part) in stored.into_iter().zip(before).filter(|(whole, part)| extends(whole, part)) {
                wholes.entry(packed(part)).or_default().push_back(whole);
            }
            let whole = |part| wholes.get_mut(&packed(&part)).and_then(VecDeque::pop_front).unwrap_or(part);
            Value::Array(after.into_iter().map(whole).collect())
        }
        (_, _, after) => after,
    }
}

/// For operators: all stored fields as JSON, also those that no version reads. Other encodings are shown as a text.
pub(crate) fn shown(stored: &[u8]) -> serde_json::Value {
    parse(stored).map_or_else(|| stored.escape_ascii().to_string().into(), json_of)
}

fn json_of(value: Value) -> serde_json::Value {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    match value {
        Value::Map(fields) => fields.into_iter().map(|(name, value)| (text(&name), json_of(value))).collect(),
        Value::Array(elements) => elements.into_iter().map(json_of).collect(),
        Value::Nil => serde_json::Value::Null,
        Value::String(_) => text(&value).into(),
        // Numbers, truth values and bytes are displayed as in JSON.
        other => serde_json::from_str(&text(&other)).unwrap_or_else(|_| text(&other).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;
    use serde_json::json;

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Older {
        #[serde(alias = "total")]
        count: u64,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        list: Vec<Self>,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        map: BTreeMap<String, Self>,
    }

    fn changed(stored: serde_json::Value, change: fn(&mut Older)) -> serde_json::Value {
        let stored = encode(&stored).unwrap();
        let mut state: Older = decode(&stored).unwrap();
        let before = encode(&state).unwrap();
        change(&mut state);
        shown(&after_call(&state, &before, Some(&stored)).unwrap().unwrap())
    }

    #[test]
    fn unknown_fields_stay() {
        let one = |count| json!({ "count": count, "new": count });
        let stored =
            json!({ "count": 1, "new": true, "list": [one(2), one(3)], "map": { "a": one(4), "b": one(5) } });

        let after = changed(stored, |state| {
            state.list.remove(0);
            state.map.remove("a");
            state.map.values_mut().for_each(|inner| inner.count = 6);
        });
        assert_eq!(
            after,
            json!({ "count": 1, "new": true, "list": [one(3)], "map": { "b": { "count": 6, "new": 5 } } })
        );
    }

    #[test]
    fn nothing_is_lost_silently() {
        assert!(after_call(&(Some(Some(1)), json!([1])), &[], None).is_ok());
        assert!(after_call(&(Some(None::<u8>), json!([1])), &[], None).is_err());
        assert!(after_call(&(Some(None::<u8>), 1), &[], None).is_err());
    }

    #[test]
    fn a_former_name_goes() {
        assert_eq!(changed(json!({ "total": 1 }), |state| state.count += 1), json!({ "count": 2 }));
    }
}
