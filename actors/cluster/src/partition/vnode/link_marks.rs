//! The keys that a feed of a link or of the archive has marked. Every write marks one at each replica, so they are in a
//! hash table, with short keys inline, and are sorted only when they are read.
//!
//! For the archive, a new item is only appended to a list. Its key enters the table with the next read, together with
//! the others: one by one, each would wait for memory.

use ringwork_core::handoff::dirty::Change;
use ringwork_core::module::store::InlineKey;
use std::collections::HashMap;

/// A table that has grown during an outage gives its memory back down to this size.
const CAPACITY_KEPT: usize = 4096;

#[derive(Default)]
pub(super) struct Marks {
    keys: HashMap<InlineKey, Change>,
    changes: Change,
    new_items: NewItems,
    /// So many of the first new items are in `keys`.
    entered: usize,
}

/// Copies of the items that changes have created since a feed was last read. They save its reader the lookup in the
/// store, so any of them may be missing.
#[derive(Default)]
pub struct NewItems {
    /// In the order of their changes.
    places: Vec<Place>,
    /// Each key, followed by its encoded item.
    bytes: Vec<u8>,
    bytes_max: usize,
}

struct Place {
    change: Change,
    start: usize,
    key_bytes: u32,
    item_bytes: u32,
}

impl NewItems {
    /// Returns whether there was room.
    fn add(&mut self, change: Change, key: &[u8], item: &[u8]) -> bool {
        let start = self.bytes.len();
        if start + key.len() + item.len() + size_of_val(&self.places[..]) > self.bytes_max {
            return false;
        }

        self.places.push(Place { change, start, key_bytes: key.len() as u32, item_bytes: item.len() as u32 });
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(item);
        true
    }

    fn key_and_item(&self, place: &Place) -> (&[u8], &[u8]) {
        let (key, rest) = self.bytes[place.start..].split_at(place.key_bytes as usize);
        (key, &rest[..place.item_bytes as usize])
    }

    /// The encoded item that this change has created.
    pub fn of(&self, change: Change) -> Option<&[u8]> {
        let index = self.places.binary_search_by_key(&change, |place| place.change).ok()?;
        Some(self.key_and_item(&self.places[index]).1)
    }

    /// The size of all keys and items.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }
}

impl Marks {
    /// Until the next read, a key can count twice.
    pub(super) fn len(&self) -> usize {
        self.keys.len() + self.new_items.places.len() - self.entered
    }

    /// Returns false if the key is known to have had a mark. `new_item` is what the change has created.
    #[inline]
    pub(super) fn mark(&mut self, key: &[u8], new_item: Option<&[u8]>) -> bool {
        self.changes += 1;
        new_item.is_some_and(|item| self.new_items.add(self.changes, key, item))
            || self.keys.insert(InlineKey::from_slice(key), self.changes).is_none()
    }

    fn enter_new_keys(&mut self) {
        for place in &self.new_items.places[self.entered..] {
            let (key, _) = self.new_items.key_and_item(place);
            let last_change = self.keys.entry(InlineKey::from_slice(key)).or_default();
            *last_change = place.change.max(*last_change);
        }
        self.entered = self.new_items.places.len();
    }

    pub(super) fn keeps_new_items(&self) -> bool {
        self.new_items.bytes_max > 0
    }

    /// `bytes_max` is the room for the next ones.
    pub(super) fn take_new_items(&mut self, bytes_max: usize) -> NewItems {
        self.enter_new_keys();
        self.entered = 0;

        // With some room to spare, a steady load never makes them grow.
        let places = Vec::with_capacity(self.new_items.places.len() / 4 * 5);
        let bytes = Vec::with_capacity(bytes_max.min(self.new_items.bytes.len() / 4 * 5));
        std::mem::replace(&mut self.new_items, NewItems { places, bytes, bytes_max })
    }

    /// All keys in ascending order, each with its last change.
    pub(super) fn sorted(&mut self) -> Vec<(Vec<u8>, Change)> {
        self.enter_new_keys();
        let mut all = Vec::from_iter(self.keys.iter().map(|(key, change)| (key.to_vec(), *change)));
        all.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        all
    }

    /// Removes a mark, unless the key has changed again. Returns whether it has done so.
    pub(super) fn unmark(&mut self, key: &[u8], change: Change) -> bool {
        self.enter_new_keys();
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
    fn a_key_that_has_changed_or_was_created_again_keeps_its_mark() {
        for new_item in [None, Some(&b"item"[..])] {
            let mut marks = Marks::default();
            marks.take_new_items(100);
            assert!(marks.mark(b"b", new_item) && marks.mark(b"a", new_item));
            let read = marks.sorted();
            assert_eq!(marks.mark(b"b", new_item), new_item.is_some());

            let removed = Vec::from_iter(read.iter().map(|(key, change)| marks.unmark(key, *change)));
            assert_eq!((removed, marks.sorted()), (vec![true, false], vec![(b"b".to_vec(), 3)]));
        }
    }

    #[test]
    fn a_new_item_is_given_once_and_only_if_it_has_fitted_and_not_changed_again() {
        let mut marks = Marks::default();
        marks.take_new_items(100);
        for (key, item) in [(b"a", &b"old"[..]), (b"b", b"small"), (b"c", &[0; 100]), (b"d", b"last")] {
            marks.mark(key, Some(item));
        }
        marks.mark(b"a", None);

        let new_items = marks.take_new_items(100);
        let found = Vec::from_iter(marks.sorted().iter().map(|(_, change)| new_items.of(*change)));
        assert_eq!(found, [None, Some(&b"small"[..]), None, Some(b"last")]);
        assert_eq!((marks.take_new_items(0).of(2), marks.len()), (None, 4));
    }
}
