//! How ringwork reads and writes the state of an actor, and the maps for which that is built in.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, Hash};

/// The entries of an actor: values of the type `V`, told apart within a key by an `Id`. It is implemented for
/// `BTreeMap<String, BTreeMap<Id, V>>`, for `BTreeMap<String, V>` with the id `()`, and for the same with `HashMap`.
/// Implement it to keep entries in any other form.
pub trait Entries<Id, V> {
    /// The ids of all entries of a key.
    fn entry_ids(&self, key: &str) -> Vec<Id>;
    /// One entry.
    fn entry_of(&self, key: &str, id: &Id) -> Option<V>;
    /// Takes an entry from another replica or from the store, in place of the one that is here.
    fn put_entry(&mut self, key: &str, id: Id, value: V);
    /// Drops an entry that was removed elsewhere.
    fn drop_entry(&mut self, key: &str, id: &Id);

    /// Shows up to `most` keys. Only then ringwork notices a key that a message to all partitions has added.
    #[doc(hidden)]
    fn visit_keys(&self, most: usize, visit: &mut dyn FnMut(&str)) {
        let _ = (most, visit);
    }
}

/// The entries of an actor without state.
pub(super) struct NoEntries;

impl<Id, V> Entries<Id, V> for NoEntries {
    fn entry_ids(&self, _: &str) -> Vec<Id> {
        Vec::new()
    }

    fn entry_of(&self, _: &str, _: &Id) -> Option<V> {
        None
    }

    fn put_entry(&mut self, _: &str, _: Id, _: V) {}

    fn drop_entry(&mut self, _: &str, _: &Id) {}
}

macro_rules! maps {
    ($map:ident, [$($id:tt)+] $(, $hasher:ident)?) => {
        impl<Id: Clone + $($id)+, V: Clone $(, $hasher: BuildHasher + Default)?> Entries<Id, V>
            for $map<String, $map<Id, V $(, $hasher)?> $(, $hasher)?>
        {
            fn entry_ids(&self, key: &str) -> Vec<Id> {
                self.get(key).into_iter().flat_map(|entries| entries.keys().cloned()).collect()
            }

            fn entry_of(&self, key: &str, id: &Id) -> Option<V> {
                self.get(key)?.get(id).cloned()
            }

            fn put_entry(&mut self, key: &str, id: Id, value: V) {
                self.entry(key.to_owned()).or_default().insert(id, value);
            }

            fn drop_entry(&mut self, key: &str, id: &Id) {
                if self.get_mut(key).is_some_and(|entries| entries.remove(id).is_some() && entries.is_empty()) {
                    self.remove(key);
                }
            }

            fn visit_keys(&self, most: usize, visit: &mut dyn FnMut(&str)) {
                self.keys().take(most).for_each(|key| visit(key));
            }
        }

        impl<V: Clone $(, $hasher: BuildHasher)?> Entries<(), V> for $map<String, V $(, $hasher)?> {
            fn entry_ids(&self, key: &str) -> Vec<()> {
                Vec::from_iter(self.contains_key(key).then_some(()))
            }

            fn entry_of(&self, key: &str, _: &()) -> Option<V> {
                self.get(key).cloned()
            }

            fn put_entry(&mut self, key: &str, _: (), value: V) {
                self.insert(key.to_owned(), value);
            }

            fn drop_entry(&mut self, key: &str, _: &()) {
                self.remove(key);
            }

            fn visit_keys(&self, most: usize, visit: &mut dyn FnMut(&str)) {
                self.keys().take(most).for_each(|key| visit(key));
            }
        }
    };
}

maps!(BTreeMap, [Ord]);
maps!(HashMap, [Eq + Hash], S);
