//! The writes of a keyspace that are not committed yet, the oldest first. Usually there are one or two, so they are
//! only indexed when a search finds many.

use super::Sequence;
use crate::module::store::KeyRange;
use bytes::Bytes;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

/// Up to this many writes are searched one by one, and the list keeps room for them.
const FEW_WRITES: usize = 8;

pub(super) struct PendingWrite {
    /// The sequence number of its turn.
    pub(super) sequence: Sequence,
    pub(super) key: Bytes,
    pub(super) value: Option<Bytes>,
}

#[derive(Default)]
pub(super) struct PendingWrites {
    writes: VecDeque<PendingWrite>,
    /// The number of writes that have left the list. Positions count them, too.
    committed: usize,
    /// The position of the last write of each key, among the first `indexed` writes of the list.
    index: BTreeMap<Bytes, usize>,
    indexed: usize,
}

impl PendingWrites {
    fn update_index(&mut self) {
        for (write, place) in self.writes.range(self.indexed..).zip(self.indexed..) {
            self.index.insert(write.key.clone(), self.committed.wrapping_add(place));
        }
        self.indexed = self.writes.len();
    }

    /// The last write of a key.
    pub(super) fn last_of(&mut self, key: &[u8]) -> Option<&mut PendingWrite> {
        if self.writes.len() <= FEW_WRITES {
            return self.writes.iter_mut().rfind(|write| write.key == key);
        }
        self.update_index();
        self.writes.get_mut(self.index.get(key)?.wrapping_sub(self.committed))
    }

    /// The last write of each key in a range that is not empty, in ascending order.
    pub(super) fn within(&mut self, range: &KeyRange) -> impl Iterator<Item = &PendingWrite> + use<'_> {
        self.update_index();
        let positions = self.index.range::<[u8], _>(range.bounds());
        positions.map(|(_, position)| &self.writes[position.wrapping_sub(self.committed)])
    }

    /// The last value of each key, as far as turns up to `through` have written it.
    pub(super) fn values(&self, through: Sequence) -> BTreeMap<Bytes, Option<Bytes>> {
        let writes = self.writes.iter().take_while(|write| write.sequence <= through);
        writes.map(|write| (write.key.clone(), write.value.clone())).collect()
    }

    /// A turn has one write for each key.
    pub(super) fn add(&mut self, write: PendingWrite) {
        if self.writes.back().is_some_and(|last| last.sequence == write.sequence)
            && let Some(earlier) =
                self.last_of(&write.key).filter(|earlier| earlier.sequence == write.sequence)
        {
            earlier.value = write.value;
            return;
        }
        self.writes.push_back(write);
    }

    /// The number of writes of turns up to this one.
    pub(super) fn count_through(&self, sequence: Sequence) -> usize {
        self.writes.iter().rposition(|write| write.sequence <= sequence).map_or(0, |last| last + 1)
    }

    /// The writes of later turns.
    pub(super) fn after(&self, sequence: Sequence) -> impl ExactSizeIterator<Item = &PendingWrite> {
        self.writes.range(self.count_through(sequence)..)
    }

    pub(super) fn discard_after(&mut self, sequence: Sequence) {
        self.writes.truncate(self.count_through(sequence));
        if self.indexed > self.writes.len() {
            (self.index, self.indexed) = Default::default();
        }
    }

    /// Removes the oldest write, unless it is of a later turn.
    #[inline]
    pub(super) fn take_through(&mut self, sequence: Sequence) -> Option<PendingWrite> {
        let write = self.writes.pop_front_if(|write| write.sequence <= sequence)?;
        if self.indexed > 0 {
            self.indexed -= 1;
            if let Entry::Occupied(last) = self.index.entry(write.key.clone())
                && *last.get() == self.committed
            {
                last.remove();
            }
        }

        self.committed = self.committed.wrapping_add(1);
        if self.writes.is_empty() && self.writes.capacity() > FEW_WRITES {
            self.writes.shrink_to(FEW_WRITES);
        }
        Some(write)
    }
}
