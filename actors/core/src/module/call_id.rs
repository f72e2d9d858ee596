//! The id of a call: the same at all replicas and for all repeats of the call, and ordered by time.

use crate::clock::hybrid::{HybridTime, Stamp};
use crate::ids::ReplicaId;
use crate::module::item::order::Ordered;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use siphasher::sip::SipHasher13;
use std::fmt;
use std::str::FromStr;

/// Names a call. All replicas see the same id, and so does a repeat of a timer or message. Ids sort by time. As text an
/// id has 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct CallId {
    time: HybridTime,
    /// Tells calls with the same time apart.
    origin: u64,
}

impl CallId {
    /// The id of the call that began at `stamp`.
    #[doc(hidden)]
    pub fn of(stamp: Stamp) -> Self {
        let origin = SipHasher13::new_with_keys(stamp.boot.0.into(), 0).hash(&stamp.node.0);
        Self { time: stamp.time, origin }
    }

    #[doc(hidden)]
    pub fn time(self) -> HybridTime {
        self.time
    }

    /// This id, moved just behind `other` if it is not later.
    #[doc(hidden)]
    pub fn above(self, other: Self) -> Self {
        if self > other { self } else { Self { time: other.time.successor(), ..self } }
    }

    /// A replica id that is as unique as this id.
    #[doc(hidden)]
    pub fn as_replica_id(self) -> ReplicaId {
        ReplicaId(SipHasher13::new_with_keys(self.origin, self.time.0).hash(&[]))
    }

    /// Carries a digest in a field that earlier releases read as an id.
    pub(crate) fn of_digest(digest: u64) -> Self {
        Self { origin: digest, ..Self::default() }
    }

    pub(crate) fn as_digest(self) -> u64 {
        self.origin
    }

    /// The least id after this one.
    pub(crate) fn next(self) -> Self {
        let later = Self { time: self.time.successor(), origin: 0 };
        self.origin.checked_add(1).map_or(later, |origin| Self { origin, ..self })
    }

    pub(crate) fn at(self, time: HybridTime) -> Self {
        Self { time, ..self }
    }

    /// The id of something that this call starts. Every run of the call gets the same one for the same `what`.
    pub(crate) fn child(self, what: &[u8], number: usize) -> Self {
        Self { origin: SipHasher13::new_with_keys(self.origin, number as u64).hash(what), ..self }
    }
}

impl fmt::Display for CallId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}", self.time.0, self.origin)
    }
}

impl fmt::Debug for CallId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for CallId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_digits = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u128::from_str_radix(text, 16).ok().filter(|_| is_digits);
        let number = number.ok_or("an id has 32 hexadecimal digits")?;
        Ok(Self { time: HybridTime((number >> 64) as u64), origin: number as u64 })
    }
}

impl Ordered for CallId {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.time.0.to_be_bytes());
        out.extend_from_slice(&self.origin.to_be_bytes());
    }

    fn take(from: &mut &[u8]) -> Option<Self> {
        let (time, rest) = from.split_first_chunk()?;
        let (origin, rest) = rest.split_first_chunk()?;
        *from = rest;
        Some(Self { time: HybridTime(u64::from_be_bytes(*time)), origin: u64::from_be_bytes(*origin) })
    }
}

impl Serialize for CallId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            (self.time.0, self.origin).serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for CallId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Inside of flattened and untagged values, serde calls every format readable.
        if deserializer.is_human_readable() {
            deserializer.deserialize_any(EitherForm)
        } else {
            deserializer.deserialize_tuple(2, EitherForm)
        }
    }
}

struct EitherForm;

impl<'de> Visitor<'de> for EitherForm {
    type Value = CallId;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an id of 32 hexadecimal digits")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<CallId, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut parts: S) -> Result<CallId, S::Error> {
        let mut next = |index| parts.next_element()?.ok_or_else(|| Error::invalid_length(index, &self));
        Ok(CallId { time: HybridTime(next(0)?), origin: next(1)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::codec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn all_forms_sort_alike_and_are_read_back(numbers in any::<[u64; 4]>()) {
            let one = CallId { time: HybridTime(numbers[0] % 3), origin: numbers[1] };
            let other = CallId { time: HybridTime(numbers[2] % 3), origin: numbers[3] };
            prop_assert_eq!(one.cmp(&other), one.ordered().cmp(&other.ordered()));
            prop_assert_eq!(one.cmp(&other), one.to_string().cmp(&other.to_string()));
            prop_assert!(one.above(other) > other);

            prop_assert_eq!(CallId::take(&mut &one.ordered()[..]), Some(one));
            prop_assert_eq!(codec::decode::<CallId>(&codec::encode(&one).unwrap()).unwrap(), one);
            prop_assert_eq!(serde_json::from_value::<CallId>(serde_json::json!(one)).unwrap(), one);
        }
    }
}
