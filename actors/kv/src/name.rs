//! Names of objects: bucket type, bucket and key, encoded as one sequence of bytes. This encoding is used in rows and
//! for hashing, so it must not change. This module does not know whether the type exists.
//!
//! The bytes are the type, a NUL, the bucket with each NUL written as NUL 0xff, two NULs, and the key unchanged. They
//! sort by type, then bucket, then key. No name begins with a NUL, so rows of other kinds can be stored before all
//! objects.

use crate::Blob;
use crate::limits::{KvInputError, NAME_BYTES_MAX, check_type};
use crate::operation::OperationKey;
use ringwork_core::module::store::KeyRange;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The type of buckets that have no other type.
pub const DEFAULT_TYPE: &str = "default";

const END: u8 = 0;
const ESCAPED: u8 = 0xff;
/// The first byte of the name of a [receipt](crate::receipt). No type has control characters.
#[doc(hidden)]
pub const RECEIPT: u8 = 1;

/// The name of an object, in its encoded form.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "Blob", into = "Blob")]
pub struct ObjectName(Blob);

/// The common prefix of the names in a bucket.
pub(crate) fn bucket_prefix(bucket_type: &str, bucket: &[u8]) -> Vec<u8> {
    encode(bucket_type, bucket, &[])
}

fn encode(bucket_type: &str, bucket: &[u8], key: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(bucket_type.len() + bucket.len() + key.len() + 3);
    bytes.extend_from_slice(bucket_type.as_bytes());
    bytes.push(END);
    for byte in bucket {
        bytes.push(*byte);
        if *byte == END {
            bytes.push(ESCAPED);
        }
    }
    bytes.extend_from_slice(&[END, END]);
    bytes.extend_from_slice(key);
    bytes
}

pub(crate) fn type_prefix(bucket_type: &str) -> Vec<u8> {
    let mut bytes = bucket_type.as_bytes().to_vec();
    bytes.push(END);
    bytes
}

/// The names of all objects of a bucket.
pub(crate) fn names_of_bucket(bucket_type: &str, bucket: &[u8]) -> KeyRange {
    KeyRange::prefix(&bucket_prefix(bucket_type, bucket))
}

/// The names of all objects of a type.
pub(crate) fn names_of_type(bucket_type: &str) -> KeyRange {
    KeyRange::prefix(&type_prefix(bucket_type))
}

/// A key that sorts after all objects of this bucket and before those of the next one. A list of buckets continues
/// there. It is not a valid name.
pub fn last_of_bucket(bucket_type: &str, bucket: &[u8]) -> Vec<u8> {
    let mut bytes = bucket_prefix(bucket_type, bucket);
    // Replaces the second of the two NULs at the end by 1. The result sorts above all keys of this bucket, and below
    // "bucket NUL …".
    bytes.pop();
    bytes.push(1);
    bytes
}

struct Parts<'a> {
    bucket_type: &'a str,
    escaped_bucket: &'a [u8],
    key: &'a [u8],
}

fn parse(bytes: &[u8]) -> Option<Parts<'_>> {
    let type_end = bytes.iter().position(|byte| *byte == END)?;
    let bucket_type = std::str::from_utf8(bytes.get(..type_end)?).ok()?;
    let mut rest = bytes.get(type_end + 1..)?;
    loop {
        match rest {
            [END, END, key @ ..] => {
                let escaped_bucket = bytes.get(type_end + 1..bytes.len() - rest.len())?;
                return Some(Parts { bucket_type, escaped_bucket, key });
            }
            [END, ESCAPED, more @ ..] => rest = more,
            [END, ..] | [] => return None,
            [_, more @ ..] => rest = more,
        }
    }
}

/// The name of the object within that of a receipt. Other names are returned as they are.
fn of_object(bytes: &[u8]) -> &[u8] {
    match bytes {
        [RECEIPT, rest @ ..] => rest.split_last_chunk::<8>().map_or(bytes, |(name, _)| name),
        _ => bytes,
    }
}

/// Whether these bytes name an object or a receipt.
fn is_name(bytes: &[u8]) -> bool {
    bytes.len() <= NAME_BYTES_MAX
        && parse(of_object(bytes)).is_some_and(|parts| {
            check_type(parts.bucket_type).is_ok() && !parts.escaped_bucket.is_empty() && !parts.key.is_empty()
        })
}

impl ObjectName {
    /// Builds the name of an object.
    pub fn new(bucket_type: &str, bucket: &[u8], key: &[u8]) -> Result<Self, KvInputError> {
        check_type(bucket_type)?;
        if bucket.is_empty() {
            return Err(KvInputError::Empty("bucket"));
        }
        if key.is_empty() {
            return Err(KvInputError::Empty("key"));
        }
        // Names that are far too long are refused before they are escaped.
        let at_least = bucket_type.len() + bucket.len() + key.len() + 3;
        if at_least > NAME_BYTES_MAX {
            return Err(KvInputError::NameLength { bytes: at_least });
        }
        let bytes = encode(bucket_type, bucket, key);
        if bytes.len() > NAME_BYTES_MAX {
            return Err(KvInputError::NameLength { bytes: bytes.len() });
        }
        Ok(Self(bytes.into()))
    }

    /// The encoded name, which is used for hashing and sorting.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// The same without a copy, as the key of a row.
    pub(crate) fn shared(&self) -> bytes::Bytes {
        self.0.0.clone()
    }

    /// Decodes a name; `None` if the bytes are not valid.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        is_name(bytes).then(|| Self(bytes.into()))
    }

    /// The name of this object's receipt for a key; `None` if it would be too long.
    #[doc(hidden)]
    pub fn receipt(&self, key: OperationKey) -> Option<Self> {
        Self::from_bytes(&[&[RECEIPT], self.bytes(), &key.bits().to_be_bytes()].concat())
    }

    /// The bytes that are hashed. A receipt is stored with its object.
    pub(crate) fn routing_key(&self) -> &[u8] {
        of_object(&self.0)
    }

    /// Turns the name of a receipt into that of its object, and returns the former.
    pub(crate) fn take_receipt(&mut self) -> Option<Self> {
        let object = (self.0.first() == Some(&RECEIPT)).then(|| Self(self.routing_key().into()))?;
        Some(std::mem::replace(self, object))
    }

    /// The bucket type.
    pub fn bucket_type(&self) -> &str {
        parse(&self.0).map_or("", |parts| parts.bucket_type)
    }

    /// The bucket.
    pub fn bucket(&self) -> Vec<u8> {
        let mut bucket = parse(&self.0).map_or_else(Vec::new, |parts| parts.escaped_bucket.to_vec());
        // Removes the byte after each NUL.
        let mut previous = None;
        bucket.retain(|byte| previous.replace(*byte) != Some(END));
        bucket
    }

    /// The key.
    pub fn key(&self) -> &[u8] {
        parse(&self.0).map_or(&[], |parts| parts.key)
    }
}

impl From<ObjectName> for Blob {
    fn from(name: ObjectName) -> Self {
        name.0
    }
}

impl TryFrom<Blob> for ObjectName {
    type Error = &'static str;

    fn try_from(bytes: Blob) -> Result<Self, Self::Error> {
        is_name(&bytes).then_some(Self(bytes)).ok_or("the bytes are no name of an object")
    }
}

impl fmt::Debug for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (bucket, key) = (self.bucket(), self.key());
        write!(f, "{}/{}/{}", self.bucket_type(), bucket.escape_ascii(), key.escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use ringwork_core::wire::codec;

    /// Sequences with many bytes that are NUL, 1 or 0xff.
    fn awkward() -> impl Strategy<Value = Vec<u8>> {
        vec(prop_oneof![Just(0u8), Just(1), Just(255), Just(b'a')], 1..6)
    }

    fn types() -> impl Strategy<Value = &'static str> {
        prop_oneof![Just("default"), Just("t"), Just("tt"), Just("ü")]
    }

    proptest! {
        #[test]
        fn names_are_taken_apart_again_and_sort_by_type_bucket_and_key(
            one in (types(), awkward(), awkward()), other in (types(), awkward(), awkward()),
        ) {
            let name = |(t, b, k): &(&str, Vec<u8>, Vec<u8>)| ObjectName::new(t, b, k).unwrap();
            let (left, right) = (name(&one), name(&other));
            prop_assert_eq!((left.bucket_type(), left.bucket(), left.key().to_vec()), one.clone());
            prop_assert_eq!(left.cmp(&right), one.cmp(&other));
            prop_assert_ne!(left.bytes()[0], 0);
            prop_assert_eq!(codec::decode::<ObjectName>(&codec::encode(&left).unwrap()).unwrap(), left.clone());
            prop_assert_eq!(names_of_type(one.0).contains(right.bytes()), one.0 == other.0);
            let same_bucket = one.0 == other.0 && one.1 == other.1;
            prop_assert_eq!(names_of_bucket(one.0, &one.1).contains(right.bytes()), same_bucket);
            let behind = last_of_bucket(one.0, &one.1);
            prop_assert!(left.bytes() < behind.as_slice());
            let after = (other.0, &other.1) > (one.0, &one.1);
            prop_assert_eq!(right.bytes() > behind.as_slice(), after, "no bucket is passed over");
            prop_assert!(ObjectName::from_bytes(&behind).is_none());
        }

        #[test]
        fn any_bytes_are_a_name_or_refused(bytes in vec(prop_oneof![Just(0u8), Just(255), any::<u8>()], 0..20)) {
            if let Some(name) = ObjectName::from_bytes(&bytes) {
                let built = ObjectName::new(name.bucket_type(), &name.bucket(), name.key()).unwrap();
                prop_assert_eq!(built.bytes(), bytes.as_slice());
            }
        }
    }

    #[test]
    fn decoding_has_the_same_limits_as_building() {
        let with_key = |key_bytes| encode("t", b"b", &vec![7; key_bytes]);
        assert!(ObjectName::from_bytes(&with_key(NAME_BYTES_MAX - 5)).is_some());
        let wrong_parts = [encode("", b"b", b"k"), encode("\n", b"b", b"k"), encode("t", b"", b"k")];
        for bytes in wrong_parts.into_iter().chain([with_key(0), with_key(NAME_BYTES_MAX - 4)]) {
            assert_eq!(ObjectName::from_bytes(&bytes), None);
            assert!(ObjectName::try_from(Blob::from(bytes)).is_err());
        }
    }

    #[test]
    fn what_is_empty_or_too_long_is_refused_with_the_reason() {
        let refused = |t: &str, b: &[u8], k: &[u8]| ObjectName::new(t, b, k).unwrap_err().to_string();
        assert!(refused("", b"b", b"k").contains("bucket type"));
        assert!(refused("a\0", b"b", b"k").contains("bucket type"));
        assert_eq!(refused("t", b"", b"k"), "the bucket must not be empty");
        assert_eq!(refused("t", b"b", b""), "the key must not be empty");
        assert!(ObjectName::new("t", b"b", &[7; NAME_BYTES_MAX - 5]).is_ok());
        assert!(refused("t", b"b", &[7; NAME_BYTES_MAX - 4]).contains("4081 bytes together"));
        assert!(refused("t", &[0; 2100], b"k").contains("4205 bytes together"));
    }

    #[test]
    fn the_layout_does_not_change() {
        let name = ObjectName::new("t", b"b\0c", b"k\0").unwrap();
        assert_eq!(name.bytes(), b"t\0b\0\xffc\0\0k\0");
        assert_eq!(format!("{name:?}"), r"t/b\x00c/k\x00");
    }
}
