//! Changes an element in place, as with the collections of the standard library.

use super::Map;
use super::elements::Elements;
use crate::call::api::entity::Value;
use bytes::Bytes;
use ringwork_core::module::item::order::Ordered;
use std::ops::{Deref, DerefMut};

/// An element of a [`Map`] or a [`Log`](super::Log) that can be changed. It is written back when this is dropped.
pub struct ElementMut<'a, V: Value> {
    elements: &'a mut Elements,
    key: Bytes,
    stored: Bytes,
    before: Vec<u8>,
    element: V,
}

impl<'a, V: Value> ElementMut<'a, V> {
    pub(super) fn new(elements: &'a mut Elements, key: Bytes, stored: Bytes) -> Self {
        let (element, before) = elements.begin_change(&key, &stored);
        Self { elements, key, stored, before, element }
    }
}

impl<V: Value> Deref for ElementMut<'_, V> {
    type Target = V;

    fn deref(&self) -> &V {
        &self.element
    }
}

impl<V: Value> DerefMut for ElementMut<'_, V> {
    fn deref_mut(&mut self) -> &mut V {
        &mut self.element
    }
}

impl<V: Value> Drop for ElementMut<'_, V> {
    fn drop(&mut self) {
        // A panic undoes the call anyway, and a second one would abort the process.
        if !std::thread::panicking() {
            self.elements.end_change(
                std::mem::take(&mut self.key),
                &self.stored,
                &self.before,
                &self.element,
            );
        }
    }
}

/// A key of a [`Map`] that may have no value yet: see [`Map::entry`].
pub struct MapEntry<'a, K, V> {
    pub(super) map: &'a mut Map<K, V>,
    pub(super) key: Bytes,
}

impl<'a, K: Ordered, V: Value> MapEntry<'a, K, V> {
    /// Changes the value if there is one.
    pub fn and_modify(self, change: impl FnOnce(&mut V)) -> Self {
        if let Some(stored) = self.map.0.get(&self.key) {
            self.map.0.update(self.key.clone(), &stored, change);
        }
        self
    }

    /// Returns the value. A missing one is first set to what `make` returns.
    pub fn or_insert_with(self, make: impl FnOnce() -> V) -> ElementMut<'a, V> {
        let Self { map, key } = self;
        let stored = map.0.get(&key).or_else(|| {
            map.put(key.clone(), None, make());
            map.0.get(&key)
        });
        debug_assert!(stored.is_some(), "it has just been put");
        ElementMut::new(&mut map.0, key, stored.unwrap_or_default())
    }

    /// The same with a given value.
    pub fn or_insert(self, value: V) -> ElementMut<'a, V> {
        self.or_insert_with(|| value)
    }

    /// The same with the default.
    pub fn or_default(self) -> ElementMut<'a, V>
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}
