//! Encodes the values of authors' types: messages, replies, entries, states and the results of steps.
//!
//! Another version of the program may read them with other types. It gets the same value, or an error that says what
//! is stored and what was expected. So a value is written as MessagePack, which describes itself, and is read back
//! before it is accepted. The few types that need a readable format are written as JSON.
//!
//! Reading order: `tokens`, `notes`, `writer`, `reader`, and `compact` for the encoding without types.

pub(crate) mod compact;
mod notes;
mod reader;
pub mod sampler;
#[cfg(test)]
mod tests;
mod tokens;
mod writer;

pub use notes::{Note, inherit_wide_notes};
pub use reader::with_ignored_fields;
pub use tokens::NAMED_PREFIX;
pub use writer::EncodeError;

use super::type_name;
use crate::wire::{WireError, codec};
use reader::{LEVELS_MAX, Reader};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::Any;
use std::sync::atomic::{AtomicBool, Ordering};
use writer::{Style, write};

/// Precedes JSON.
pub const JSON_PREFIX: &[u8] = b"\xff\0json\0";

/// Values are encoded where no node is at hand, such as in `Account::to("bob").deposit(5)`. So this is a global.
static HAS_EARLIER_READERS: AtomicBool = AtomicBool::new(false);

/// Says whether a member of this node's cluster runs ringwork 0.2.0 or earlier.
pub fn set_earlier_readers(are_present: bool) {
    HAS_EARLIER_READERS.store(are_present, Ordering::Relaxed);
}

/// Whether values have to be readable for ringwork 0.2.0, which lacks the mark for `Some(None)` and `Some(())`.
pub fn has_earlier_readers() -> bool {
    HAS_EARLIER_READERS.load(Ordering::Relaxed)
}

/// Who is going to read a value. It decides which encodings are tried if plain MessagePack would change the value.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Readers {
    /// The members of the cluster, whichever release they run.
    Members,
    /// Only this release and later ones. The encoding then does not depend on the state of the cluster.
    Current,
    /// Also operators, who export it as JSON and import it again. `Some(None)` would not survive that.
    Operators,
}

/// Encodes a message, a reply or an entry with the names of its fields, so that a program with more or fewer fields can
/// read it.
pub fn encode_named<T: Serialize + DeserializeOwned + 'static>(value: &T) -> Result<Vec<u8>, WireError> {
    encode_for(Readers::Members, value, usize::MAX).map_err(|error| WireError::Body(error.to_string()))
}

/// Writes plain MessagePack, without checking that it can be read back.
pub fn encode_unchecked<T: Serialize + ?Sized>(value: &T, levels_max: usize) -> Result<Vec<u8>, EncodeError> {
    Ok(write(value, Style::Named, levels_max)?.bytes)
}

/// Encodes a value of up to `levels_max` levels in the first way from which it can be read back.
pub fn encode_for<T: Serialize + DeserializeOwned + 'static>(
    readers: Readers,
    value: &T,
    levels_max: usize,
) -> Result<Vec<u8>, EncodeError> {
    // These types are frequent and can be large, and they are always read back.
    let any: &dyn Any = value;
    if any.is::<()>() && readers != Readers::Operators {
        return Ok(Vec::new());
    } else if let Some(block) = any.downcast_ref::<Vec<u8>>() {
        return writer::write_block(block);
    } else if compact::is_simple::<T>() {
        return encode_unchecked(value, levels_max);
    }

    Encoder {
        write: &|style| write(value, style, levels_max.min(LEVELS_MAX)),
        write_json: &|| compact::sorted_json(value),
        write_compact: &|| codec::encode(value),
        rewrite: |encoded| {
            Ok(write(&decode_plainly::<T>(encoded)?, Style::Exact, LEVELS_MAX)
                .map_err(|it| it.to_string())?
                .bytes)
        },
        visit: |reader| drop(T::deserialize(reader)),
        type_name: type_name::<T>,
    }
    .encode(readers)
}

/// A value without its type, so that the choice of its encoding is compiled once.
struct Encoder<'a> {
    write: &'a dyn Fn(Style) -> Result<writer::Written, EncodeError>,
    write_json: &'a dyn Fn() -> Result<Vec<u8>, String>,
    write_compact: &'a dyn Fn() -> Result<Vec<u8>, WireError>,
    /// Reads an encoding, and writes the result exactly.
    rewrite: fn(&[u8]) -> Result<Vec<u8>, String>,
    visit: fn(&mut Reader<'_>),
    type_name: fn() -> String,
}

impl Encoder<'_> {
    fn encode(&self, readers: Readers) -> Result<Vec<u8>, EncodeError> {
        let plain = (self.write)(Style::Named)?;
        let marked = plain.has_empty_some.then(|| (self.write)(Style::Exact)).transpose()?.map(|it| it.bytes);
        let exact = marked.as_deref().unwrap_or(&plain.bytes);
        let check = |encoded: &[u8]| match have_same_bytes(&(self.rewrite)(encoded)?, exact) {
            true => Ok(()),
            false if plain.has_empty_some => {
                Err("it would be another value; in place of `Some(None)` or `Some(())`, use an enum"
                    .to_owned())
            }
            false => Err("it would be another value".to_owned()),
        };
        let Err(why) = check(&plain.bytes) else { return Ok(plain.bytes) };

        let json = || (self.write_json)().ok();
        let without_none = || Some((self.write)(Style::WithoutNone).ok()?.bytes);
        let candidates: &[&dyn Fn() -> Option<Vec<u8>>] = match readers {
            Readers::Operators => &[&json],
            Readers::Members if has_earlier_readers() => {
                &[&without_none, &json, &|| (self.write_compact)().ok()]
            }
            Readers::Members | Readers::Current => {
                &[&without_none, &|| marked.clone(), &json, &|| self.positional()]
            }
        };

        let found = candidates.iter().find_map(|encode| encode().filter(|encoded| check(encoded).is_ok()));
        found.ok_or_else(|| {
            EncodeError::Changed(format!("a {} could not be read back: {why}", (self.type_name)()))
        })
    }

    fn positional(&self) -> Option<Vec<u8>> {
        let mut encoded = (self.write)(Style::Positional).ok()?.bytes;
        let positions = {
            let mut reader = Reader::new(&encoded);
            (self.visit)(&mut reader);
            reader.positions()
        };

        Note::Positions.add(&mut encoded, &positions);
        Some(encoded)
    }
}

/// Hash maps and sets have no order, so only the bytes that occur can be compared.
pub fn have_same_bytes(one: &[u8], other: &[u8]) -> bool {
    let census = |bytes: &[u8]| {
        let mut counts = [0_usize; 256];
        bytes.iter().for_each(|byte| counts[usize::from(*byte)] += 1);
        counts
    };
    one.len() == other.len() && (one == other || census(one) == census(other))
}

/// Whether a value was encoded with the names of its fields.
pub(crate) fn is_named(bytes: &[u8]) -> bool {
    bytes.starts_with(NAMED_PREFIX)
}

/// Whether an encoding says what it has. Only `()` has no bytes.
pub fn is_typed(encoded: &[u8]) -> bool {
    is_named(encoded) || encoded.starts_with(JSON_PREFIX) || encoded.is_empty()
}

/// Reads any of the encodings.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    decode_plainly(bytes).map_err(|why| WireError::Body(explained(bytes, &why, type_name::<T>)))
}

fn decode_plainly<T: DeserializeOwned>(encoded: &[u8]) -> Result<T, String> {
    if is_named(encoded) {
        let mut reader = Reader::new(encoded);
        let read = T::deserialize(&mut reader).and_then(|value| reader.check_positions().map(|()| value));
        return read.map_err(|mismatch| mismatch.to_string());
    }

    match encoded.strip_prefix(JSON_PREFIX) {
        Some(json) => serde_json::from_slice(json).map_err(|error| error.to_string()),
        None => codec::decode(encoded).map_err(|error| error.to_string()),
    }
}

#[cold]
fn explained(encoded: &[u8], why: &str, type_name: fn() -> String) -> String {
    match Note::Type.of(encoded) {
        Some(stored) => format!("it was stored as {stored}, and is read as {}: {why}", type_name()),
        None if encoded.is_empty() => format!("it was stored as (), and is read as {}", type_name()),
        None if is_typed(encoded) => why.to_owned(),
        None => {
            format!("ringwork 0.2.0 or earlier has stored it without its type, and it is no {}", type_name())
        }
    }
}

/// Like [`decode`], for what [`encode_named`] of any release has written.
///
/// Releases up to 0.2.0 wrote `u64`, `String`, `Vec<u8>`, and values that MessagePack would change, without their type.
/// If `T` would not have been written in that way, its type has changed since, and the bytes are those of another one.
pub fn read<T: Serialize + DeserializeOwned + 'static>(encoded: &[u8]) -> Result<T, String> {
    let direct = decode_plainly::<T>(encoded);
    let read = match direct {
        _ if is_typed(encoded) || compact::is_simple::<T>() => direct,
        Ok(value) if has_needed_compact(&value) => Ok(value),
        _ => decode_plainly(&compact::simple_as_named(encoded).unwrap_or_else(|| NAMED_PREFIX.to_vec())),
    };
    read.map_err(|why| explained(encoded, &why, type_name::<T>))
}

/// Whether release 0.2.0 could not read this value back from MessagePack.
fn has_needed_compact<T: Serialize + DeserializeOwned>(value: &T) -> bool {
    const EARLIER_LEVELS_MAX: usize = 127;
    let Ok(plain) = write(value, Style::Named, EARLIER_LEVELS_MAX) else { return true };

    let mut reader = Reader::new(&plain.bytes);
    reader.narrows_numbers = false;
    let Ok(read) = T::deserialize(&mut reader) else { return true };

    match (codec::encode(&read), codec::encode(value)) {
        (Ok(read), Ok(value)) => !have_same_bytes(&read, &value),
        _ => false,
    }
}

/// Reads a value for display, as a type that takes anything. Numbers beyond 64 bits become texts.
pub fn read_for_display<T: DeserializeOwned>(encoded: &[u8]) -> Option<T> {
    if !is_named(encoded) {
        return serde_json::from_slice(encoded.strip_prefix(JSON_PREFIX)?).ok();
    }

    let mut reader = Reader::new(encoded);
    reader.shows_wide_as_text = true;
    T::deserialize(&mut reader).ok()
}
