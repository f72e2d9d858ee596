//! An encoded value without its type, in either of the two formats that have the names of fields.

use crate::call::wire::encoding::JSON_PREFIX;
use crate::call::wire::encoding::{NAMED_PREFIX, named};
use crate::error::EntityError;
use rmpv::Value;
use serde::Serialize;
use serde::de::IgnoredAny;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    MessagePack,
    Json,
}

impl Format {
    pub(crate) fn of(bytes: &[u8]) -> Option<Self> {
        let formats = [(NAMED_PREFIX, Self::MessagePack), (JSON_PREFIX, Self::Json)];
        formats.into_iter().find(|(prefix, _)| bytes.starts_with(prefix)).map(|(_, format)| format)
    }

    /// Without checking that it can be read back.
    pub(super) fn encode(self, value: &impl Serialize) -> Result<Vec<u8>, EntityError> {
        if self == Self::MessagePack {
            return named(value);
        }
        let mut bytes = JSON_PREFIX.to_vec();
        let unwritable = |error| EntityError::Failed(format!("the state cannot be written as JSON: {error}"));
        serde_json::to_writer(&mut bytes, value).map(|()| bytes).map_err(unwritable)
    }

    pub(crate) fn write(self, tree: Value) -> Vec<u8> {
        match self {
            Self::MessagePack => [NAMED_PREFIX, &packed(&tree)].concat(),
            Self::Json => [JSON_PREFIX, &serde_json::to_vec(&tree).unwrap_or_default()].concat(),
        }
    }
}

pub(crate) fn parse(bytes: &[u8]) -> Option<Value> {
    let Some(json) = bytes.strip_prefix(JSON_PREFIX) else {
        return rmpv::decode::read_value(&mut bytes.strip_prefix(NAMED_PREFIX)?).ok();
    };
    // This keeps the order of the fields, which `serde_json::Value` does not.
    serde_json::from_slice(json).ok()
}

pub(crate) fn packed(value: &Value) -> Vec<u8> {
    let mut bytes = Vec::new();
    let _ = rmpv::encode::write_value(&mut bytes, value); // a vector takes all bytes
    bytes
}

/// The name of a field, or the key of a map, as JSON has it.
pub(crate) fn name_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Digests are made of this, so it must not change.
pub(super) fn json_of(value: Value) -> serde_json::Value {
    json_with(value, |value| name_of(&value))
}

/// Like [`json_of`], but it can be read back: 1.0 stays a float, and a key that has parts is valid JSON.
pub(super) fn shown(value: Value) -> serde_json::Value {
    json_with(with_pairs_for_nil_keys(value), |value| match value {
        Value::F32(number) => format!("{number:?}"),
        Value::F64(number) => format!("{number:?}"),
        Value::Array(_) | Value::Map(_) if serde_json::from_str::<IgnoredAny>(&name_of(&value)).is_err() => {
            shown(value).to_string()
        }
        _ => name_of(&value),
    })
}

/// Any text for the key `None` could also be the text in a `Some`, so a map with that key becomes a list of pairs.
fn with_pairs_for_nil_keys(value: Value) -> Value {
    match value {
        Value::Array(elements) => elements.into_iter().map(with_pairs_for_nil_keys).collect(),
        Value::Map(fields) if fields.iter().any(|(key, _)| key.is_nil()) => {
            let pairs = fields.into_iter().map(|(key, value)| Value::Array(vec![key, value]));
            with_pairs_for_nil_keys(pairs.collect())
        }
        Value::Map(fields) => {
            Value::Map(fields.into_iter().map(|(key, value)| (key, with_pairs_for_nil_keys(value))).collect())
        }
        plain => plain,
    }
}

/// `text_of` writes the keys of maps, and the values without parts.
fn json_with(value: Value, text_of: fn(Value) -> String) -> serde_json::Value {
    let inner = |value| json_with(value, text_of);
    match value {
        Value::Map(fields) => fields.into_iter().map(|(key, value)| (text_of(key), inner(value))).collect(),
        Value::Array(elements) => elements.into_iter().map(inner).collect(),
        Value::Nil => serde_json::Value::Null,
        Value::String(_) => text_of(value).into(),
        // Numbers, truth values and bytes are displayed as in JSON.
        other => {
            let text = text_of(other);
            serde_json::from_str(&text).unwrap_or_else(|_| text.into())
        }
    }
}

/// serde can leave a field with such a value out.
pub(crate) fn is_empty(value: &Value) -> bool {
    [Value::Nil, false.into(), 0.into(), "".into(), Value::Array(vec![]), Value::Map(vec![])].contains(value)
}

pub(super) fn has_non_finite_number(value: &Value) -> bool {
    match value {
        Value::F32(number) => !number.is_finite(),
        Value::F64(number) => !number.is_finite(),
        Value::Array(elements) => elements.iter().any(has_non_finite_number),
        Value::Map(fields) => fields.iter().any(|(_, value)| has_non_finite_number(value)),
        _ => false,
    }
}
