//! Encodes users' values within a limit on their depth. A stack overflow would end the node, and then the next leader.

use crate::error::EntityError;
use ringwork_core::module::entries;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use std::io::{self, Write};

/// JSON parsers take 128 levels, and answers add a few.
const NESTING_MAX: usize = 100;
const STACK_BYTES_MAX: usize = 512 * 1024;
/// Precedes MessagePack in what [`encode`] returns.
pub(crate) const NAMED_PREFIX: &[u8] = b"\xff\0pack\0";

/// The serializer has no limit on depth, but it writes something at each level. So its output can stop it.
struct Output(Vec<u8>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // `self` is on the stack where the serializer began.
        if (&raw const *self).addr().abs_diff((&raw const bytes).addr()) > STACK_BYTES_MAX {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn too_deep() -> EntityError {
    EntityError::Wrong(format!("a value is nested too deeply: up to {NESTING_MAX} levels are allowed"))
}

/// With the names of fields, and without checking that it can be read back.
pub(crate) fn named(value: &impl Serialize) -> Result<Vec<u8>, EntityError> {
    let mut output = Output(NAMED_PREFIX.to_vec());
    match rmp_serde::encode::write_named(&mut output, value) {
        Ok(()) => Ok(output.0),
        Err(rmp_serde::encode::Error::InvalidValueWrite(_)) => Err(too_deep()),
        Err(error) => Err(EntityError::Failed(format!("a value cannot be encoded: {error}"))),
    }
}

pub(crate) fn check_nesting(value: &impl Serialize) -> Result<(), EntityError> {
    let bytes = named(value)?;
    let mut reader = rmp_serde::Deserializer::from_read_ref(&bytes[NAMED_PREFIX.len()..]);
    reader.set_max_depth(NESTING_MAX + 1);
    IgnoredAny::deserialize(&mut reader).map(drop).map_err(|_| too_deep())
}

pub(crate) fn encode<T: Serialize + DeserializeOwned + 'static>(value: &T) -> Result<Vec<u8>, EntityError> {
    check_nesting(value)?;
    entries::encode(value).map_err(|error| EntityError::Wrong(error.to_string()))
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
            assert_eq!(encode(nested(levels)), Err(too_deep()));
        }
    }
}
