//! The keys that a feed of a link or of the archive has marked. Every write marks one at each replica, so they are in a
//! hash table, with short keys inline, and are sorted only when they are read.

use ringwork_core::handoff::dirty::Change;
use ringwork_core::module::store::InlineKey;
use std::collections::HashMap;

/// A table that has grown during an outage gives its memory back down to this size.
const CAPACITY_KEPT: usize = 4096;

#[derive(Default)]
pub(super) struct Marks {
    keys: HashMap<InlineKey, Change>,
    changes: Change,
}

impl Marks {
    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns whether the key had no mark.
    #[inline]
    pub(super) fn mark(&mut self, key: &[u8]) -> bool {
        self.changes += 1;
        self.keys.insert(InlineKey::from_slice(key), self.changes).is_none()
    }

    /// All keys in ascending order, each with its last change.
    pub(super) fn sorted(&self) -> Vec<(Vec<u8>, Change)> {
        let mut all = Vec::from_iter(self.keys.iter().map(|(key, change)| (key.to_vec(), *change)));
        all.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        all
    }

    /// Removes a mark, unless the key has changed again. Returns whether it has done so.
    pub(super) fn unmark(&mut self, key: &[u8], change: Change) -> bool {
        match self.keys.remove_entry(key) {
            Some((key, later)) if later != change => {
                self.keys.insert(key, later);
                false
            }
            removed => removed.is_some(),
        }
    }

    pub(super) fn shrink(&mut self) {
        self.keys.shrink_to(CAPACITY_KEPT.max(4 * self.keys.len()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_has_changed_again_keeps_its_mark() {
        let mut marks = Marks::default();
        assert!(marks.mark(b"b") && marks.mark(b"a"));
        let read = marks.sorted();
        assert!(!marks.mark(b"b"));

        let removed = Vec::from_iter(read.iter().map(|(key, change)| marks.unmark(key, *change)));
        assert_eq!((removed, marks.sorted()), (vec![true, false], vec![(b"b".to_vec(), 3)]));
    }
}
