//! The records of partitions. In a large ring, nothing has happened to most partitions since a node's store was
//! created. For these nothing is kept in memory or on disk: their record follows from the store's nonce. This
//! module decides what that record is, and which partitions have another one. It does not know the store.

use super::{Held, first};
use ringwork_core::ids::Partition;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// A random number that is drawn once for a store and kept in it. The nonce of a generation has to differ from those of
/// other stores for the same partition and number, and it does as long as no two stores have the same nonce.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct StoreNonce(pub(super) u64);

impl StoreNonce {
    /// The record of a partition to which nothing has happened.
    pub(super) fn initial_record(self, partition: Partition) -> Held {
        first(None, self.nonce_of(partition))
    }

    /// The nonce of a partition's first generation.
    pub(super) fn nonce_of(self, partition: Partition) -> u64 {
        self.0.wrapping_add(u64::from(partition.0))
    }
}

/// The records of all partitions, of which only the modified ones take memory.
pub(super) struct Places {
    birth: StoreNonce,
    partitions: usize,
    modified: BTreeMap<Partition, Held>,
}

impl Places {
    /// The records for a ring with this number of partitions, all in their initial state.
    pub(super) fn new(birth: StoreNonce, partitions: usize) -> Self {
        Self { birth, partitions, modified: BTreeMap::new() }
    }

    /// The number of partitions.
    pub(super) fn partitions(&self) -> usize {
        self.partitions
    }

    /// Changes the number of partitions. Records of partitions beyond it are no longer returned.
    pub(super) fn set_partitions(&mut self, partitions: usize) {
        self.partitions = partitions;
    }

    /// The record of a partition; `None` if the ring does not have it.
    pub(super) fn get(&self, partition: Partition) -> Option<Cow<'_, Held>> {
        (usize::from(partition.0) < self.partitions).then(|| match self.modified.get(&partition) {
            Some(held) => Cow::Borrowed(held),
            None => Cow::Owned(self.birth.initial_record(partition)),
        })
    }

    /// Sets the record of a partition. It is kept from then on, because the store has a record, too.
    pub(super) fn put(&mut self, partition: Partition, held: Held) {
        if usize::from(partition.0) < self.partitions {
            self.modified.insert(partition, held);
        }
    }

    /// All partitions to which something has happened, in order. None of the others is lost, has sealed generations, or
    /// is being collected or sent.
    pub(super) fn modified(&self) -> impl Iterator<Item = (Partition, &Held)> {
        let of_this_ring = self.modified.iter().map(|(partition, held)| (*partition, held));
        of_this_ring.take_while(|(partition, _)| usize::from(partition.0) < self.partitions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::ids::Generation;

    #[test]
    fn an_unmodified_partition_takes_no_room_and_has_its_own_nonce() {
        let (one, other) = (StoreNonce(7), StoreNonce(u64::MAX));
        let mut places = Places::new(one, 4);
        assert_eq!(places.modified().count(), 0);
        let of = |birth: StoreNonce, number| birth.initial_record(Partition(number)).live;
        assert_eq!(places.get(Partition(3)).unwrap().live, of(one, 3));
        assert_ne!(of(one, 3).mark, of(one, 2).mark);
        assert_ne!(of(one, 3).mark, of(other, 3).mark);
        assert!(places.get(Partition(4)).is_none(), "not of this ring");

        let mut held = places.get(Partition(2)).unwrap().into_owned();
        held.lost = true;
        places.put(Partition(2), held);
        let modified: Vec<_> = places.modified().map(|(partition, held)| (partition, held.lost)).collect();
        assert_eq!(modified, [(Partition(2), true)]);
        assert_eq!(places.get(Partition(2)).unwrap().next, Generation(1));
    }
}
