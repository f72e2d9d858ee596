//! A sorted map in one vector, for the few entries of a clock. It is encoded like a `BTreeMap`, whose smallest node has
//! room for eleven.

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

/// A longer announced length is not trusted.
const RESERVED_MAX: usize = 8;

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct SmallMap<K, V>(Vec<(K, V)>);

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K, V> SmallMap<K, V> {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.0.iter_mut().map(|(key, value)| (&*key, value))
    }

    pub(super) fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.0.iter().map(|(_, value)| value)
    }

    pub(super) fn retain(&mut self, mut stays: impl FnMut(&K, &mut V) -> bool) {
        self.0.retain_mut(|(key, value)| stays(key, value));
    }

    /// The same keys with other values.
    pub(super) fn map<W>(&self, mut make: impl FnMut(K, &V) -> W) -> SmallMap<K, W>
    where
        K: Copy,
    {
        SmallMap(self.iter().map(|(key, value)| (*key, make(*key, value))).collect())
    }
}

impl<K: Ord, V> SmallMap<K, V> {
    fn find(&self, key: &K) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| other.cmp(key))
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.find(key).ok().map(|index| &self.0[index].1)
    }

    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.find(key).ok().map(|index| &mut self.0[index].1)
    }

    /// The value of a key, which is `first` if it had none.
    pub(super) fn or_insert(&mut self, key: K, first: V) -> &mut V {
        let index = self.find(&key).unwrap_or_else(|index| {
            // Most maps have one entry, and a vector would begin with room for four.
            self.0.reserve_exact(usize::from(self.is_empty()));
            self.0.insert(index, (key, first));
            index
        });
        &mut self.0[index].1
    }

    /// Of entries with the same key, the last one counts.
    fn sort(&mut self) {
        if !self.0.is_sorted_by(|one, next| one.0 < next.0) {
            self.0 = self.0.drain(..).collect::<BTreeMap<K, V>>().into_iter().collect();
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SmallMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self(entries.into_iter().collect());
        map.sort();
        map
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SmallMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Serialize, V: Serialize> Serialize for SmallMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

struct Entries<K, V>(PhantomData<(K, V)>);

impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Visitor<'de> for Entries<K, V> {
    type Value = SmallMap<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut map = SmallMap(Vec::with_capacity(entries.size_hint().unwrap_or(0).min(RESERVED_MAX)));
        while let Some(entry) = entries.next_entry()? {
            map.0.push(entry);
        }
        map.sort();
        Ok(map)
    }
}

impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Deserialize<'de> for SmallMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Entries(PhantomData))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_read_and_written_like_a_tree() {
        for text in ["{}", r#"{"1":2,"3":4}"#, r#"{"3":4,"1":2,"3":5}"#, r#"{"1":2,"1":1}"#] {
            let small: SmallMap<u8, u8> = serde_json::from_str(text).unwrap();
            let tree: BTreeMap<u8, u8> = serde_json::from_str(text).unwrap();
            assert_eq!(serde_json::to_string(&small).unwrap(), serde_json::to_string(&tree).unwrap());
        }
    }
}
