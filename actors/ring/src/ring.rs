//! Consistent hashing, from a key to its first partition. The 160-bit SHA-1 space is divided into Q equal partitions,
//! so the first partition of a key is found by a multiplication, without a search. Nodes are not known here; see
//! `ringwork_core::routing::preflist`.
//!
//! As in Riak, a partition is named by the index at its end: partition i has the hashes from (i−1)·2¹⁶⁰/Q up to but
//! excluding i·2¹⁶⁰/Q. The test vectors of riak_core's `chash` are in the tests. If Q is not a power of two, a boundary
//! is rounded up to a multiple of 2⁹⁶, so that the first 64 bits of a hash are enough.

use crate::ids::Partition;
use crate::limits::{RING_SIZE_DEFAULT, RING_SIZE_MAX, RING_SIZE_MIN};
use serde::{Deserialize, Serialize};
use sha1::block_api::compress;
use sha1::{Digest, Sha1};
use std::cell::RefCell;
use std::fmt;

/// The 160-bit position of a key on the ring.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct KeyHash(pub [u8; 20]);

impl KeyHash {
    /// SHA-1 over the service's name (preceded by its length, so that no two services have the same input) and the key.
    pub fn of(service: &str, key: &[u8]) -> Self {
        let length = (service.len() as u32).to_be_bytes();
        let parts = [&length, service.as_bytes(), key];
        Self::of_one_block(parts).unwrap_or_else(|| {
            let mut hasher = Sha1::new();
            parts.iter().for_each(|part| hasher.update(part));
            Self(hasher.finalize().into())
        })
    }

    /// The same for input that fits into one block with its padding (FIPS 180-4, §5.1.1), as for most keys. This avoids
    /// a hasher, whose copied state costs more than the hash itself.
    fn of_one_block(parts: [&[u8]; 3]) -> Option<Self> {
        const START: [u32; 5] = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476, 0xc3d2_e1f0];
        let mut block = [0; 64];
        let mut filled = 0;
        for part in parts {
            block.get_mut(filled..filled + part.len())?.copy_from_slice(part);
            filled += part.len();
        }
        // The input ends with one set bit, and the block with the input's length in bits.
        *block[..56].get_mut(filled)? = 0x80;
        block[56..].copy_from_slice(&(filled as u64 * 8).to_be_bytes());

        thread_local! {
            /// A request and then the vnodes that it calls hash the same key. No padded block is all zeros.
            static LAST: RefCell<([u8; 64], [u32; 5])> = const { RefCell::new(([0; 64], START)) };
        }
        let state = LAST.with_borrow_mut(|(input, state)| {
            if *input != block {
                (*input, *state) = (block, START);
                compress(state, &[block]);
            }
            *state
        });

        let mut hash = [0; 20];
        for (place, word) in hash.chunks_exact_mut(4).zip(state) {
            place.copy_from_slice(&word.to_be_bytes());
        }
        Some(Self(hash))
    }

    /// A hash whose preference list begins with this partition.
    pub fn in_partition(size: RingSize, partition: Partition) -> Self {
        Self(size.index_of(size.clockwise(partition, size.count() - 1)).0)
    }

    fn top64(&self) -> u64 {
        let [a, b, c, d, e, f, g, h, ..] = self.0;
        u64::from_be_bytes([a, b, c, d, e, f, g, h])
    }
}

/// The number of partitions of a ring, from 8 to 65 536. It is fixed when the cluster is created.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct RingSize(u32);

/// The number is not a valid ring size.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "{0} is no ring size: take a whole number from {RING_SIZE_MIN} to {RING_SIZE_MAX}, such as {RING_SIZE_DEFAULT}"
)]
pub struct RingSizeError(pub u32);

impl TryFrom<u32> for RingSize {
    type Error = RingSizeError;
    fn try_from(q: u32) -> Result<Self, RingSizeError> {
        if (RING_SIZE_MIN..=RING_SIZE_MAX).contains(&q) { Ok(Self(q)) } else { Err(RingSizeError(q)) }
    }
}

impl From<RingSize> for u32 {
    fn from(size: RingSize) -> u32 {
        size.0
    }
}

impl fmt::Display for RingSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl RingSize {
    /// The smallest ring size.
    pub const LEAST: Self = Self(RING_SIZE_MIN);
    /// The default ring size of a new cluster.
    pub const DEFAULT: Self = Self(RING_SIZE_DEFAULT);

    /// The number of partitions.
    pub fn count(self) -> usize {
        self.0 as usize
    }

    /// The first partition of a hash: the next index clockwise, so a hash on a boundary belongs to the partition after
    /// it. For a power of two the upper half of the product is the first bits of the hash.
    pub fn partition_of(self, hash: &KeyHash) -> Partition {
        let arc = (u128::from(hash.top64()) * u128::from(self.0)) >> 64;
        self.wrapped(arc as usize + 1)
    }

    /// The partition `steps` places clockwise of `partition`, wrapping.
    pub fn clockwise(self, partition: Partition, steps: usize) -> Partition {
        let steps = if steps < self.count() { steps } else { steps % self.count() };
        self.wrapped(usize::from(partition.0) + steps)
    }

    /// Most indexes are at most one round too high, and a subtraction is ten times as fast as a division.
    fn wrapped(self, index: usize) -> Partition {
        let count = self.count();
        let within = match index.checked_sub(count) {
            None => index,
            Some(beyond) if beyond < count => beyond,
            Some(beyond) => beyond % count,
        };
        Partition(within as u16)
    }

    /// Every partition, from 0.
    pub fn partitions(self) -> impl Iterator<Item = Partition> {
        (0..self.0).map(|p| Partition(p as u16))
    }

    /// Whether the ring has this partition.
    pub fn contains(self, partition: Partition) -> bool {
        u32::from(partition.0) < self.0
    }

    /// The 160-bit index that Riak would print for the partition.
    pub fn index_of(self, partition: Partition) -> RingIndex {
        let top = (u128::from(partition.0) << 64).div_ceil(u128::from(self.0)) as u64;
        let mut index = [0; 20];
        index[..8].copy_from_slice(&top.to_be_bytes());
        RingIndex(index)
    }
}

/// A boundary of the ring as a 160-bit number, shown in decimal as Riak does.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RingIndex(pub [u8; 20]);

impl fmt::Display for RingIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const CHUNK: u64 = 1_000_000_000;
        let mut limbs: Vec<u64> =
            self.0.chunks_exact(4).map(|c| u64::from(u32::from_be_bytes([c[0], c[1], c[2], c[3]]))).collect();
        let mut chunks = Vec::new();
        while limbs.iter().any(|limb| *limb != 0) {
            let mut rest = 0;
            for limb in &mut limbs {
                let value = (rest << 32) | *limb;
                *limb = value / CHUNK;
                rest = value % CHUNK;
            }
            chunks.push(rest);
        }
        let mut text = chunks.pop().unwrap_or(0).to_string();
        for chunk in chunks.iter().rev() {
            text.push_str(&format!("{chunk:09}"));
        }
        f.pad_integral(true, "", &text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn hash_from(top: [u8; 4], rest: u8) -> KeyHash {
        let mut bytes = [rest; 20];
        bytes[..4].copy_from_slice(&top);
        KeyHash(bytes)
    }

    #[test]
    fn the_vectors_of_riak_hold_for_sixty_four_partitions() {
        let size = RingSize::try_from(64).unwrap();
        let inc = "22835963083295358096932575511191922182123945984";
        assert_eq!(size.index_of(Partition(1)).to_string(), inc);
        assert_eq!(size.index_of(Partition(0)).to_string(), "0");
        assert_eq!(size.partition_of(&hash_from([0; 4], 0)), Partition(1), "h = 0");
        assert_eq!(
            size.partition_of(&hash_from([0x03, 0xff, 0xff, 0xff], 0xff)),
            Partition(1),
            "h = inc - 1"
        );
        assert_eq!(size.partition_of(&hash_from([0x04, 0, 0, 0], 0)), Partition(2), "h = inc");
        assert_eq!(size.partition_of(&hash_from([0xff; 4], 0xff)), Partition(0), "h = 2^160 - 1");
        assert_eq!(
            size.index_of(Partition(63)).to_string(),
            "1438665674247607560106752257205091097473808596992",
            "63 times inc"
        );
    }

    #[test]
    fn the_hash_is_sha_1_over_length_service_and_key() {
        let expected = {
            let mut hasher = Sha1::new();
            hasher.update([0, 0, 0, 4]);
            hasher.update(b"chatann");
            let digest: [u8; 20] = hasher.finalize().into();
            digest
        };
        assert_eq!(KeyHash::of("chat", b"ann").0, expected);
        assert_ne!(KeyHash::of("cha", b"tann"), KeyHash::of("chat", b"ann"));
    }

    #[test]
    fn every_number_within_the_limits_is_a_ring_size() {
        for q in [0, 1, 4, 7, 65_537, 131_072, u32::MAX] {
            assert_eq!(RingSize::try_from(q), Err(RingSizeError(q)));
        }
        for q in [8, 9, 60, 63, 64, 65_535, 65_536] {
            assert_eq!(RingSize::try_from(q).map(u32::from), Ok(q));
        }
    }

    #[test]
    fn the_boundaries_of_sixty_partitions_are_rounded_up() {
        let size = RingSize::try_from(60).unwrap();
        // 2^160 / 4, and the next multiple of 2^96 above 2^160 / 60.
        assert_eq!(size.index_of(Partition(15)).0[..9], [0x40, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(size.index_of(Partition(1)).0[..9], [4, 68, 68, 68, 68, 68, 68, 69, 0]);
        assert_eq!(size.partition_of(&hash_from([0xff; 4], 0xff)), Partition(0), "h = 2^160 - 1");
        let counts = (0..=u8::MAX).fold([0; 60], |mut counts, first| {
            counts[usize::from(size.partition_of(&hash_from([first, 0, 0, 0], 0)).0)] += 1;
            counts
        });
        assert!(counts.iter().all(|count| (4..=5).contains(count)), "{counts:?}");
    }

    /// The method of the first releases, for powers of two only. The keys of stored data must stay in the same
    /// partitions.
    fn by_shift(size: RingSize, hash: &KeyHash) -> Partition {
        let top = u32::from_be_bytes([hash.0[0], hash.0[1], hash.0[2], hash.0[3]]);
        let exponent = size.0.trailing_zeros();
        Partition((((top >> (32 - exponent)) + 1) & ((1 << exponent) - 1)) as u16)
    }

    #[test]
    fn a_hash_of_one_block_is_that_of_a_hasher_at_every_length() {
        for length in 0..=200_u8 {
            let key: Vec<u8> = (0..length).map(|n| n.wrapping_mul(151) ^ length).collect();
            for service in ["", "chat", "a service with a name that fills most of one block"] {
                let mut hasher = Sha1::new();
                hasher.update((service.len() as u32).to_be_bytes());
                hasher.update(service);
                hasher.update(&key);
                let expected: [u8; 20] = hasher.finalize().into();
                assert_eq!(KeyHash::of(service, &key).0, expected, "{service:?} and {length} bytes");
                let fits = 4 + service.len() + key.len() <= 55;
                let parts = [&(service.len() as u32).to_be_bytes(), service.as_bytes(), &key];
                assert_eq!(KeyHash::of_one_block(parts).is_some(), fits, "{service:?} and {length} bytes");
            }
        }
    }

    proptest! {
        #[test]
        fn rings_of_a_power_of_two_keep_every_key_where_it_is(bytes: [u8; 20]) {
            for exponent in 3..=16 {
                let size = RingSize::try_from(1 << exponent).unwrap();
                let (hash, boundary) = (KeyHash(bytes), Partition(bytes[1].into()));
                prop_assert_eq!(size.partition_of(&hash), by_shift(size, &hash));
                let on_boundary = KeyHash(size.index_of(size.clockwise(boundary, 0)).0);
                prop_assert_eq!(size.partition_of(&on_boundary), by_shift(size, &on_boundary));
            }
        }

        #[test]
        fn the_partition_is_the_first_index_above_the_hash(bytes: [u8; 20], q in 8u32..=4096, at: u16) {
            let size = RingSize::try_from(q).unwrap();
            let by_search = |hash: [u8; 20]| {
                size.partitions().skip(1).find(|p| size.index_of(*p).0 > hash).unwrap_or(Partition(0))
            };
            prop_assert_eq!(size.partition_of(&KeyHash(bytes)), by_search(bytes));
            let boundary = size.index_of(Partition((u32::from(at) % q) as u16)).0;
            prop_assert_eq!(size.partition_of(&KeyHash(boundary)), by_search(boundary));
        }

        #[test]
        fn indices_rise_with_partitions(q in 8u32..=65_536, a: u16, b: u16) {
            let size = RingSize::try_from(q).unwrap();
            let within = |p: u16| Partition((u32::from(p) % q) as u16);
            let (a, b) = (within(a), within(b));
            prop_assert_eq!(a.cmp(&b), size.index_of(a).cmp(&size.index_of(b)));
        }

        #[test]
        fn steps_clockwise_wrap(q in 8u32..=65_536, from: u16, steps: usize) {
            let size = RingSize::try_from(q).unwrap();
            let from = u32::from(from) % q;
            let expected = (from as u128 + steps as u128) % u128::from(q);
            prop_assert_eq!(u128::from(size.clockwise(Partition(from as u16), steps).0), expected);
        }
    }
}
