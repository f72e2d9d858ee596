//! The 64-bit fingerprint of an item, and the hash tree leaf that it belongs to. Both are SipHash-1-3 (Aumasson,
//! Bernstein 2012) under a key that is specific to the cluster. This module decides what is hashed and under which key;
//! [`crate::repair::tree`] decides how fingerprints are summed.
//!
//! The hash must be the same in every release and on every machine, because sums of fingerprints are sent and stored.
//! It must also be unpredictable to clients: otherwise they could craft items whose fingerprints add up to those of
//! others, or that all fall into one leaf. So the key is derived from the cluster id, which is random.

use crate::ids::{ClusterId, Partition};
use crate::limits::{FINGERPRINT_SCRATCH_BYTES_MAX, N_VAL_MAX, TREE_LEAVES};
use crate::module::vnode::Item;
use crate::ring::{KeyHash, RingSize};
use crate::wire::{WireError, versioned};
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};
use siphasher::sip::SipHasher13;
use std::hash::Hasher;

/// The 64-bit hash of an item's whole content, including its key. Two different states of an item have the same
/// fingerprint with a probability of 1 in 2⁶⁴.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Fingerprint(pub u64);

/// Computes fingerprints of the items of one service in one cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fingerprints {
    items: [u64; 2],
    leaves: [u64; 2],
}

impl Fingerprints {
    /// For the items of `service` in `cluster`.
    pub fn new(cluster: ClusterId, service: &str) -> Self {
        let keyed = |purpose: &[u8]| {
            let mut hasher = Sha1::new();
            hasher.update(cluster.0);
            hasher.update((purpose.len() as u32).to_be_bytes());
            hasher.update(purpose);
            hasher.update(service.as_bytes());
            let key: [u8; 20] = hasher.finalize().into();
            let (mut low, mut high) = ([0; 8], [0; 8]);
            low.copy_from_slice(&key[..8]);
            high.copy_from_slice(&key[8..16]);
            [u64::from_be_bytes(low), u64::from_be_bytes(high)]
        };
        Self { items: keyed(b"items"), leaves: keyed(b"leaves") }
    }

    /// The fingerprint of an item. The item is encoded into `scratch`, so that a caller can reuse the buffer. Fails
    /// only if the item cannot be encoded; such an item could not be sent either.
    pub fn of<I: Item>(&self, item: &I, scratch: &mut Vec<u8>) -> Result<Fingerprint, WireError> {
        scratch.clear();
        let encoded =
            versioned::encode_body(item.abridged().as_ref().unwrap_or(item), scratch).map(|version| {
                // The same bytes can mean another value in a later version.
                if version != versioned::oldest_written::<I>() {
                    scratch.extend_from_slice(&version.to_be_bytes());
                }
            });
        let print = Fingerprint(hash(self.items, scratch));
        if scratch.capacity() > FINGERPRINT_SCRATCH_BYTES_MAX {
            *scratch = Vec::new();
        }
        encoded.map(|()| print)
    }

    /// The same for an abridged item that is encoded already.
    pub(crate) fn of_encoded(&self, pieces: &[&[u8]]) -> Fingerprint {
        let mut hasher = SipHasher13::new_with_keys(self.items[0], self.items[1]);
        pieces.iter().for_each(|piece| hasher.write(piece));
        Fingerprint(hasher.finish())
    }

    /// The leaf that an item belongs to. It depends only on the item's key, so all states of an item have the same
    /// leaf.
    pub fn leaf_of(&self, key: &[u8]) -> u16 {
        (hash(self.leaves, key) % TREE_LEAVES as u64) as u16
    }
}

fn hash([low, high]: [u64; 2], bytes: &[u8]) -> u64 {
    SipHasher13::new_with_keys(low, high).hash(bytes)
}

/// Maps the items of one vnode to its hash trees: the group of an item, and how it is fingerprinted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupOf {
    cluster: ClusterId,
    service: &'static str,
    size: RingSize,
    partition: Partition,
    prints: Fingerprints,
}

impl GroupOf {
    /// For the vnode of `partition`.
    pub fn new(cluster: ClusterId, service: &'static str, size: RingSize, partition: Partition) -> Self {
        Self { cluster, service, size, partition, prints: Fingerprints::new(cluster, service) }
    }

    /// The cluster for which the fingerprints are computed.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// How the items are fingerprinted.
    pub fn prints(&self) -> &Fingerprints {
        &self.prints
    }

    /// The vnode's partition.
    pub fn partition(&self) -> Partition {
        self.partition
    }

    /// The group of an item with this routing key; `None` if the vnode cannot be in the preference list of that key.
    pub fn of(&self, routing_key: &[u8]) -> Option<Partition> {
        let group = self.size.partition_of(&KeyHash::of(self.service, routing_key));
        self.reaches(group).then_some(group)
    }

    /// Whether a preference list that begins at `group` can include the vnode.
    pub fn reaches(&self, group: Partition) -> bool {
        self.size.contains(group) && self.steps_from(group) < N_VAL_MAX
    }

    /// How many partitions the vnode is clockwise of the group's partition.
    pub fn steps_from(&self, group: Partition) -> usize {
        let size = self.size.count();
        (usize::from(self.partition.0) + size - usize::from(group.0) % size) % size
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Wire;

    #[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
    struct Said(String, u32);

    impl Wire for Said {
        const VERSION: u16 = 1;
    }

    impl Item for Said {
        fn routing_key(&self) -> &[u8] {
            self.0.as_bytes()
        }
        fn join(self, other: Self) -> Self {
            Self(self.0, self.1.max(other.1))
        }
    }

    fn said(text: &str, number: u32) -> Said {
        Said(text.to_owned(), number)
    }

    fn of(cluster: u8, service: &str, item: &Said) -> Fingerprint {
        Fingerprints::new(ClusterId([cluster; 16]), service).of(item, &mut Vec::new()).unwrap()
    }

    #[test]
    fn what_an_item_is_and_which_leaf_it_falls_to_does_not_change() {
        let prints = Fingerprints::new(ClusterId([7; 16]), "chat");
        assert_eq!(prints.of(&said("ann", 300), &mut Vec::new()), Ok(Fingerprint(PRINT_OF_VECTOR)));
        let leaves = [&b""[..], b"a", b"user\0\0\x04"].map(|key| prints.leaf_of(key));
        assert_eq!(leaves, LEAVES_OF_VECTORS);
    }
    const PRINT_OF_VECTOR: u64 = 2_960_844_078_185_576_320;
    const LEAVES_OF_VECTORS: [u16; 3] = [1499, 1345, 2698];

    #[test]
    fn every_part_of_an_item_the_service_and_the_cluster_count() {
        let mut all = vec![
            of(7, "chat", &said("ann", 1)),
            of(7, "chat", &said("ann", 2)),
            of(7, "chat", &said("bob", 1)),
            of(7, "presence", &said("ann", 1)),
            of(8, "chat", &said("ann", 1)),
        ];
        all.sort();
        all.dedup();
        assert_eq!(all.len(), 5);
    }

    #[test]
    fn what_was_printed_before_leaves_no_trace_and_a_large_item_no_memory() {
        let prints = Fingerprints::new(ClusterId([7; 16]), "chat");
        let mut scratch = Vec::new();
        let large = said(&"x".repeat(4 * FINGERPRINT_SCRATCH_BYTES_MAX), 1);
        for item in [&large, &said("ann", 1), &large, &said("", 0)] {
            assert_eq!(prints.of(item, &mut scratch), prints.of(item, &mut Vec::new()));
            assert!(scratch.capacity() <= FINGERPRINT_SCRATCH_BYTES_MAX);
        }
    }

    #[test]
    fn keys_that_differ_little_spread_over_all_leaves() {
        let prints = Fingerprints::new(ClusterId([7; 16]), "chat");
        let mut filled = vec![0u32; TREE_LEAVES];
        for n in 0..40_960u32 {
            filled[usize::from(prints.leaf_of(format!("user{n}").as_bytes()))] += 1;
        }
        assert!(filled.iter().all(|count| *count < 40), "{:?}", filled.iter().max());
        assert!(filled.iter().filter(|count| **count == 0).count() < 8);
    }
}
