//! Causal contexts as texts for clients, in the header `X-Riak-Vclock`. This module defines the encoding. Clients could
//! send an invented context, so an object only uses the part that it has seen itself (see [`crate::object`]).
//!
//! The text is base 64 of: the version of the layout (1); for each replica id its 8 bytes and its counter as a
//! variable-length number, lowest seven bits first; and a CRC-32C of the object's name and the preceding bytes. Because
//! the checksum includes the name, the context of one object is refused for another one. Otherwise it would be
//! accepted, because counters belong to vnodes and not to keys.

use crate::limits::CONTEXT_TEXT_BYTES_MAX;
use crate::name::ObjectName;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use ringwork_core::clock::dotted::CausalContext;
use ringwork_core::ids::{Dot, ReplicaId};

const LAYOUT: u8 = 1;
const CHECKSUM_BYTES: usize = 4;

/// The error for a text that is not a causal context of this object. Nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ContextError {
    /// It is longer than any context.
    #[error("the causal context has {0} bytes: at most {CONTEXT_TEXT_BYTES_MAX} are possible")]
    TooLong(usize),
    /// It is not base 64.
    #[error("the causal context is not in base 64; hand back the text that came with the object")]
    Base64,
    /// It has another layout, from another product or another release.
    #[error("the causal context is not of this store; hand back the text that came with the object")]
    Layout,
    /// It belongs to another object, or was changed.
    #[error(
        "the causal context is of another object, or was changed; hand back the text that came with this object"
    )]
    Checksum,
}

fn checksum(name: &ObjectName, body: &[u8]) -> [u8; CHECKSUM_BYTES] {
    crc32c::crc32c_append(crc32c::crc32c(name.bytes()), body).to_be_bytes()
}

/// Encodes the context for the client, who sends it back with the next write of this object.
pub fn to_text(context: &CausalContext, name: &ObjectName) -> String {
    to_base64(&to_bytes(context, name))
}

/// The same without base 64, for protocol buffers.
pub fn to_bytes(context: &CausalContext, name: &ObjectName) -> Vec<u8> {
    // Most contexts have up to three dots.
    let mut bytes = Vec::with_capacity(48);
    bytes.push(LAYOUT);
    for Dot { actor: replica_id, counter } in context.dots() {
        bytes.extend(replica_id.0.to_be_bytes());
        write_number(counter, &mut bytes);
    }
    bytes.extend(checksum(name, &bytes));
    bytes
}

/// Decodes a context. The checksum detects mistakes, but not contexts that were invented on purpose.
pub fn from_text(text: &str, name: &ObjectName) -> Result<CausalContext, ContextError> {
    if text.len() > CONTEXT_TEXT_BYTES_MAX {
        return Err(ContextError::TooLong(text.len()));
    }
    from_bytes(&from_base64(text.trim()).ok_or(ContextError::Base64)?, name)
}

/// The same without base 64.
pub fn from_bytes(bytes: &[u8], name: &ObjectName) -> Result<CausalContext, ContextError> {
    if bytes.len() > CONTEXT_TEXT_BYTES_MAX {
        return Err(ContextError::TooLong(bytes.len()));
    }
    let (body, given) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(ContextError::Layout)?;
    let Some((&LAYOUT, mut rest)) = body.split_first() else { return Err(ContextError::Layout) };
    if checksum(name, body) != *given {
        return Err(ContextError::Checksum);
    }
    let mut dots = Vec::new();
    while !rest.is_empty() {
        let (replica_id, after) = rest.split_first_chunk::<8>().ok_or(ContextError::Layout)?;
        let (counter, after) = read_number(after).ok_or(ContextError::Layout)?;
        dots.push(Dot { actor: ReplicaId(u64::from_be_bytes(*replica_id)), counter });
        rest = after;
    }
    Ok(dots.into_iter().collect())
}

/// Appends a number, lowest seven bits first.
pub(crate) fn write_number(number: u64, bytes: &mut Vec<u8>) {
    let mut left = number;
    while left >= 0x80 {
        bytes.push(left as u8 | 0x80);
        left >>= 7;
    }
    bytes.push(left as u8);
}

/// Returns the number at the beginning, and the remaining bytes.
pub(crate) fn read_number(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut number = 0u64;
    for (at, byte) in bytes.iter().enumerate().take(10) {
        let bits = u64::from(byte & 0x7f);
        number |= bits.checked_shl(7 * at as u32).filter(|shifted| shifted >> (7 * at) == bits)?;
        if byte & 0x80 == 0 {
            return Some((number, bytes.get(at + 1..)?));
        }
    }
    None
}

/// Base 64 with padding (RFC 4648 §4), as Riak's clients send it back.
pub fn to_base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Decodes base 64; `None` for other texts. The padding can be omitted.
pub fn from_base64(text: &str) -> Option<Vec<u8>> {
    if text.ends_with('=') { STANDARD } else { STANDARD_NO_PAD }.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    fn name(key: &str) -> ObjectName {
        ObjectName::new("default", b"b", key.as_bytes()).unwrap()
    }

    fn contexts() -> impl Strategy<Value = CausalContext> {
        btree_map(any::<u64>(), 1..u64::MAX, 0..20).prop_map(|counters| {
            counters
                .into_iter()
                .map(|(replica_id, counter)| Dot { actor: ReplicaId(replica_id), counter })
                .collect()
        })
    }

    proptest! {
        #[test]
        fn a_context_is_read_back_and_only_with_its_own_object(context in contexts()) {
            let text = to_text(&context, &name("a"));
            prop_assert_eq!(from_text(&text, &name("a")), Ok(context));
            prop_assert_eq!(from_text(&text, &name("b")), Err(ContextError::Checksum));
        }

        #[test]
        fn any_text_is_a_context_or_refused(text in "[A-Za-z0-9+/=]{0,60}|.{0,60}") {
            let _ = from_text(&text, &name("a"));
        }

        #[test]
        fn a_context_that_was_changed_is_refused(context in contexts(), at: prop::sample::Index, letter in "[A-Z]") {
            let mut text = to_text(&context, &name("a"));
            let at = at.index(text.len());
            let before = text.clone();
            text.replace_range(at..=at, &letter);
            prop_assert!(text == before || from_text(&text, &name("a")).is_err());
        }

        #[test]
        fn base64_is_read_back(bytes in vec(any::<u8>(), 0..40)) {
            let text = to_base64(&bytes);
            prop_assert_eq!(text.len() % 4, 0);
            prop_assert_eq!(from_base64(&text), Some(bytes.clone()));
            prop_assert_eq!(from_base64(text.trim_end_matches('=')), Some(bytes));
        }
    }

    #[test]
    fn base64_is_that_of_the_standard() {
        for (bytes, text) in [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foob", "Zm9vYg==")]
        {
            assert_eq!(to_base64(bytes.as_bytes()), text);
        }
        for wrong in ["Zg=", "Z", "Zm8==", "Z===", "Zh==", "Zg==Zg==", "Z m8", "Zm-v"] {
            assert_eq!(from_base64(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn numbers_beyond_64_bits_and_texts_beyond_the_bound_are_refused() {
        assert_eq!(read_number(&[0xff; 11]), None);
        assert_eq!(read_number(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x02]), None);
        assert_eq!(
            read_number(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01]),
            Some((u64::MAX, &[][..]))
        );
        let long = "A".repeat(CONTEXT_TEXT_BYTES_MAX + 1);
        assert_eq!(from_text(&long, &name("a")), Err(ContextError::TooLong(long.len())));
        assert_eq!(from_text("", &name("a")), Err(ContextError::Layout));
        assert_eq!(
            from_text("a85hYGBgzGDKBVIcypz/fvrde/U5gymRMY+VwZw35gRfFgA=", &name("a")),
            Err(ContextError::Layout)
        );
    }

    #[test]
    fn the_text_does_not_change() {
        let context = [Dot { actor: ReplicaId(0x0102), counter: 300 }].into_iter().collect();
        assert_eq!(to_text(&context, &name("k")), "AQAAAAAAAAECrAJJSEWd");
    }
}
