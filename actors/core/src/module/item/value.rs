//! The encoding of values of any serde type, in fields, commands and replies. The compact encoding does not describe
//! itself, so it cannot carry types that leave fields out or look at the input to decide what it is
//! (`skip_serializing_if`, `flatten`, `untagged`, `serde_json::Value`). Such values are written as JSON. Every value is
//! read back before it is accepted.

use crate::wire::{WireError, codec};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::TypeId;

/// Precedes JSON. No length and no variable-length number of the compact encoding begins with this byte.
const JSON_PREFIX: &[u8] = b"\xff\0json\0";

/// How deeply values may be nested, as in JSON.
const NESTING_MAX: usize = 128;
/// Precedes MessagePack, which has the names of fields.
const NAMED_PREFIX: &[u8] = b"\xff\0pack\0";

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

/// Encodes a message, a reply or an entry with the names of its fields, so that a release with more or fewer fields can
/// read it. A value that would lose something that way, such as `Some(None)`, is encoded as by `encode_message`.
pub fn encode_named<T: Serialize + DeserializeOwned + 'static>(value: &T) -> Result<Vec<u8>, WireError> {
    if is_simple::<T>() {
        return codec::encode(value);
    }

    let mut bytes = NAMED_PREFIX.to_vec();
    let is_same = |read: T| match (codec::encode(&read), codec::encode(value)) {
        (Ok(read), Ok(value)) => have_same_bytes(read, value),
        _ => serialize_alike(&read, value),
    };
    if rmp_serde::encode::write_named(&mut bytes, value).is_ok() && decode(&bytes).is_ok_and(is_same) {
        return Ok(bytes);
    }
    encode_message(value)
}

/// Whether a value was encoded with the names of its fields.
pub(crate) fn is_named(bytes: &[u8]) -> bool {
    bytes.starts_with(NAMED_PREFIX)
}

/// Reads any of the encodings.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    if let Some(named) = bytes.strip_prefix(NAMED_PREFIX) {
        let mut reader = rmp_serde::Deserializer::from_read_ref(named);
        reader.set_max_depth(NESTING_MAX);
        // A compact value may begin with the same bytes.
        let named = T::deserialize(&mut reader).map_err(|error| WireError::Body(error.to_string()));
        return named.or_else(|error| codec::decode(bytes).map_err(|_| error));
    }

    let json = bytes.strip_prefix(JSON_PREFIX).and_then(|json| serde_json::from_slice(json).ok());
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
        Ok(read) if is_same(&read) => Ok([JSON_PREFIX, json.as_bytes()].concat()),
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
        (Ok(one), Ok(other)) => have_same_bytes(one, other),
        (one, other) => one.is_err() && other.is_err(),
    }
}

/// Hash maps and sets have no order, so only the bytes that occur can be compared.
fn have_same_bytes(mut one: Vec<u8>, mut other: Vec<u8>) -> bool {
    one == other || {
        one.sort_unstable();
        other.sort_unstable();
        one == other
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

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

    #[test]
    fn a_message_can_gain_fields() {
        let later = Later { note: Some("new".to_owned()), price: 5, count: 2 };
        assert_eq!(decode::<Earlier>(&encode_named(&later).unwrap()).unwrap(), Earlier { price: 5 });

        let read: Later = decode(&encode_named(&Earlier { price: 5 }).unwrap()).unwrap();
        assert_eq!(read, Later { note: None, price: 5, count: 0 });
    }

    #[test]
    fn nested_options_are_kept() {
        let value: Option<Option<u8>> = Some(None);
        assert_eq!(decode::<Option<Option<u8>>>(&encode_named(&value).unwrap()).unwrap(), value);
    }
}
