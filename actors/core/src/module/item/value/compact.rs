//! The compact encoding, which has neither names nor types. The fields of items use it, beside their
//! [layout](crate::module::item::layout), and so do commands for the first two releases.
//!
//! It cannot carry types that leave fields out or look at the input to decide what it is (`skip_serializing_if`,
//! `flatten`, `untagged`, `serde_json::Value`). Such values are written as JSON.

use super::{JSON_PREFIX, encode_unchecked, have_same_bytes};
use crate::module::item::type_name;
use crate::wire::{WireError, codec};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::TypeId;

/// Whether all values of the type have exactly one compact encoding, which can be read back. These types are frequent
/// and can be large, so they are not checked.
pub(crate) fn is_simple<T: 'static>() -> bool {
    [TypeId::of::<String>(), TypeId::of::<Vec<u8>>(), TypeId::of::<u64>(), TypeId::of::<()>()]
        .contains(&TypeId::of::<T>())
}

/// The compact encoding of a `u64` or a `String` as MessagePack. The empty text counts as 0: both have one zero.
pub(super) fn simple_as_named(compact: &[u8]) -> Option<Vec<u8>> {
    match (codec::decode::<u64>(compact), codec::decode::<String>(compact)) {
        (Ok(number), _) => encode_unchecked(&number, 0).ok(),
        (_, text) => encode_unchecked(&text.ok()?, 0).ok(),
    }
}

/// Encodes the value of a field.
pub(crate) fn encode<T: Serialize + DeserializeOwned + PartialEq + 'static>(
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

/// Reads the value of a field. A compact value may begin with the same bytes as JSON does.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    let json = bytes.strip_prefix(JSON_PREFIX).and_then(|json| serde_json::from_slice(json).ok());
    json.map_or_else(|| codec::decode(bytes), Ok)
}

/// Equal values get equal bytes, also if they have hash maps.
pub(super) fn sorted_json<T: Serialize>(value: &T) -> Result<Vec<u8>, String> {
    let mut json = serde_json::to_value(value).map_err(|error| error.to_string())?;
    json.sort_all_objects();
    Ok([JSON_PREFIX, json.to_string().as_bytes()].concat())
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
        |why: String| WireError::Body(format!("a {} could not be read back: {why}", type_name::<T>()));
    let json = sorted_json(value).map_err(refused)?;
    match serde_json::from_slice(&json[JSON_PREFIX.len()..]) {
        Ok(read) if is_same(&read) => Ok(json),
        Ok(_) => Err(refused("it deserializes as another value".to_owned())),
        Err(error) => Err(refused(error.to_string())),
    }
}

fn compact<T: Serialize + DeserializeOwned>(value: &T, is_same: impl Fn(&T) -> bool) -> Option<Vec<u8>> {
    codec::encode(value).ok().filter(|bytes| decode(bytes).is_ok_and(|read| is_same(&read)))
}

/// Whether two values have the same data under the same names.
fn serialize_alike<T: Serialize>(one: &T, other: &T) -> bool {
    match (serde_json::to_vec(one), serde_json::to_vec(other)) {
        (Ok(one), Ok(other)) => have_same_bytes(&one, &other),
        (one, other) => one.is_err() && other.is_err(),
    }
}
