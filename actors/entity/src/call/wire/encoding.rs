//! Encodes users' values within a limit on their depth. A stack overflow would end the node, and then the next leader.

use crate::error::EntityError;
use ringwork_core::internal::reason::Reason;
use ringwork_core::internal::value::{self, EncodeError, Readers};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use std::collections::BTreeMap;

pub(crate) use value::{JSON_PREFIX, NAMED_PREFIX};

/// JSON parsers take 128 levels, and answers add a few.
const NESTING_MAX: usize = 100;
const ARGUMENT_BYTES_MAX: usize = 1024 * 1024;
/// JSON takes more room for the same arguments.
const WRITTEN_BYTES_MAX: usize = 8 * ARGUMENT_BYTES_MAX;

impl From<EncodeError> for EntityError {
    fn from(error: EncodeError) -> Self {
        match error {
            EncodeError::Unwritable(_) => Self::Failed(error.to_string()),
            _ => Self::Wrong(error.to_string()),
        }
    }
}

/// With the names of fields, and without checking that it can be read back.
pub(crate) fn named(value: &impl Serialize) -> Result<Vec<u8>, EntityError> {
    Ok(value::encode_unchecked(value, NESTING_MAX)?)
}

pub(crate) fn check_nesting(value: &impl Serialize) -> Result<(), EntityError> {
    named(value).map(drop)
}

pub(crate) fn encode<T: Serialize + DeserializeOwned + 'static>(value: &T) -> Result<Vec<u8>, EntityError> {
    Ok(value::encode_for(Readers::Members, value, NESTING_MAX)?)
}

/// For a state or an element.
pub(crate) fn encode_stored<T: Serialize + DeserializeOwned + 'static>(
    value: &T,
) -> Result<Vec<u8>, EntityError> {
    Ok(value::encode_for(Readers::Operators, value, NESTING_MAX)?)
}

/// The arguments of a call from Rust.
pub(crate) fn arguments<M: Serialize + DeserializeOwned + 'static>(
    message: &M,
) -> Result<Vec<u8>, EntityError> {
    let encoded = encode(message)?;
    EntityError::limit("bytes of arguments", encoded.len(), ARGUMENT_BYTES_MAX)?;
    Ok(encoded)
}

/// The arguments of a request, which serde has read from `json` as `message`. The leader gets the same JSON, because
/// a type need not write all that it reads: think of a password with `#[serde(skip_serializing)]`.
pub(crate) fn arguments_as_written(message: &impl Serialize, json: &[u8]) -> Result<Vec<u8>, EntityError> {
    // Shorter JSON cannot reach a limit.
    if json.len() > NESTING_MAX {
        match value::encode_unchecked(message, NESTING_MAX) {
            Err(EncodeError::Unwritable(_)) => {}
            encoded => EntityError::limit("bytes of arguments", encoded?.len(), ARGUMENT_BYTES_MAX)?,
        }
        EntityError::limit("bytes of arguments as JSON", json.len(), WRITTEN_BYTES_MAX)?;
    }
    Ok([JSON_PREFIX, json].concat())
}

/// A new page can reach an old leader through a new node. serde would skip an argument that the page relies on.
pub(crate) fn refuse_later_arguments(
    method: &str,
    names: &[&str],
    arguments: &[u8],
) -> Result<(), EntityError> {
    let json = arguments.strip_prefix(JSON_PREFIX);
    let given: BTreeMap<String, Option<IgnoredAny>> =
        json.and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default();

    match given.iter().find(|(name, value)| value.is_some() && !names.contains(&name.as_str())) {
        Some((name, _)) => Err(EntityError::Refused(format!(
            "at the leader, {method} has no argument {name}; {}",
            Reason::OtherVersion
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    #[test]
    fn depth_has_a_limit() {
        let nested =
            |levels| &*Box::leak(Box::new((0..levels).fold(Value::Null, |inner, _| vec![inner].into())));
        assert!(encode(nested(NESTING_MAX)).is_ok());
        for levels in [NESTING_MAX + 1, 100_000] {
            assert_eq!(encode(nested(levels)), Err(EncodeError::TooDeep(NESTING_MAX).into()));
        }
    }
}
