//! The encoding of values of any serde type, in fields, commands and replies. The compact encoding does not describe
//! itself, so it cannot carry types that leave fields out or look at the input to decide what it is
//! (`skip_serializing_if`, `flatten`, `untagged`, `serde_json::Value`). Such values are written as JSON. Every value is
//! read back before it is accepted.

use crate::wire::{WireError, codec};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::TypeId;

/// Precedes JSON. No length and no variable-length number of the compact encoding begins with this byte.
const JSON_MARK: &[u8] = b"\xff\0json\0";

/// Whether all values of the type have exactly one compact encoding, which can be read back. These types are frequent
/// and can be large, so they are not checked.
pub(super) fn is_simple<T: 'static>() -> bool {
    [TypeId::of::<String>(), TypeId::of::<Vec<u8>>(), TypeId::of::<u64>(), TypeId::of::<()>()]
        .contains(&TypeId::of::<T>())
}

/// Encodes the value of a field.
pub(super) fn encode<T: Serialize + DeserializeOwned + PartialEq + 'static>(
    value: &T,
) -> Result<Vec<u8>, WireError> {
    // Fields with `#[serde(skip)]`, and NaN, make a value differ from what is read, although nothing is lost.
    encode_checked(value, |read| read == value)
        .or_else(|error| compact(value, |read| serialize_alike(read, value)).ok_or(error))
}

/// Encodes a command or a reply. These cannot be compared directly.
pub(crate) fn encode_message<T: Serialize + DeserializeOwned + 'static>(
    value: &T,
) -> Result<Vec<u8>, WireError> {
    encode_checked(value, |read| serialize_alike(read, value))
}

/// Reads either encoding.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    let json = bytes.strip_prefix(JSON_MARK).and_then(|json| serde_json::from_slice(json).ok());
    json.map_or_else(|| codec::decode(bytes), Ok)
}

fn encode_checked<T: Serialize + DeserializeOwned + 'static>(
    value: &T,
    is_same: impl Fn(&T) -> bool,
) -> Result<Vec<u8>, WireError> {
    if is_simple::<T>() {
        return codec::encode(value);
    }
    if let Some(bytes) = compact(value, &is_same) {
        return Ok(bytes);
    }

    let refused =
        |why: String| WireError::Body(format!("a {} could not be read back: {why}", super::type_name::<T>()));
    let mut json = serde_json::to_value(value).map_err(|error| refused(error.to_string()))?;
    // Equal values need equal bytes, also if they have hash maps.
    json.sort_all_objects();
    let json = json.to_string();

    match serde_json::from_str(&json) {
        Ok(read) if is_same(&read) => Ok([JSON_MARK, json.as_bytes()].concat()),
        Ok(_) => Err(refused("it deserializes as another value".to_owned())),
        Err(error) => Err(refused(error.to_string())),
    }
}

fn compact<T: Serialize + DeserializeOwned>(value: &T, is_same: impl Fn(&T) -> bool) -> Option<Vec<u8>> {
    codec::encode(value).ok().filter(|bytes| decode(bytes).is_ok_and(|read| is_same(&read)))
}

/// Whether two values have the same data under the same names.
fn serialize_alike<T: Serialize>(one: &T, other: &T) -> bool {
    // Hash maps and sets have no order, so only the bytes that occur can be compared.
    let sorted = |text: Option<Vec<u8>>| {
        let mut text = text?;
        text.sort_unstable();
        Some(text)
    };
    let (one, other) = (serde_json::to_vec(one).ok(), serde_json::to_vec(other).ok());
    one == other || sorted(one) == sorted(other)
}
