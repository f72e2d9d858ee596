//! A sorted map whose entries are rows.

use super::Collection;
use super::borrowed::{ElementMut, MapEntry};
use super::elements::{BothEnds, Elements};
use super::handle::{Handle, Shape};
use super::scope;
use super::untyped::Types;
use crate::call::api::entity::Value;
use crate::call::wire::fields::{Fields, KeyType, storable, whole};
use bytes::Bytes;
use ringwork_core::internal::layout::has_own_order;
use ringwork_core::module::item::order::Ordered;
use ringwork_core::module::store::KeyRange;
use ringwork_core::module::store::{Direction, Flow};
use ringwork_http::front::problem::quoted;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::any::TypeId;
use std::fmt;
use std::marker::PhantomData;
use std::ops::RangeBounds;

/// A sorted map in the state of an entity. A call reads and writes only the entries that it uses.
///
/// A key is a number, `bool`, `String`, `Vec<u8>`, `Uuid`, time, a type with `#[derive(Ordered)]`, or an option or
/// tuple of these. An entry that cannot be read fails the call, and so does going past a limit.
///
/// ```
/// # extern crate ringwork_entity as ringwork;
/// use ringwork::entities::*;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Warehouse {
///     stock: Map<String, u32>,
/// }
///
/// let mut warehouse = Warehouse::default();
/// warehouse.stock.insert("tea".to_owned(), 5);
///
/// // `get` returns a copy, so an entry is changed with `get_mut`, `entry` or `update`.
/// *warehouse.stock.entry("tea".to_owned()).or_default() -= 1;
/// assert_eq!(warehouse.stock.get("tea"), Some(4));
/// ```
pub struct Map<K, V>(pub(super) Elements, PhantomData<fn() -> (K, V)>);

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self(Elements::new(Handle::empty(Shape::Map)), PhantomData)
    }
}

impl<K, V> fmt::Debug for Map<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Map").field("len", &self.0.len()).finish_non_exhaustive()
    }
}

impl<K: Ordered, V: Value> Map<K, V> {
    /// An empty map.
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of entries. It reads none.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether it has no entry.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A copy of the value. To change it, use [`Self::get_mut`].
    pub fn get<Q: ToOwned<Owned = K> + ?Sized>(&self, key: &Q) -> Option<V> {
        let key = key.to_owned().ordered();
        self.0.get(&key).map(|value| self.0.decode(&key, &value))
    }

    /// Like [`Self::get`], but a value that this program cannot read is an `Err` with the reason, and the call goes on.
    pub fn try_get<Q: ToOwned<Owned = K> + ?Sized>(&self, key: &Q) -> Result<Option<V>, String> {
        self.0.get(&key.to_owned().ordered()).map(|value| self.0.try_decode(&value)).transpose()
    }

    /// Whether it has this key.
    pub fn contains_key<Q: ToOwned<Owned = K> + ?Sized>(&self, key: &Q) -> bool {
        self.0.get(&key.to_owned().ordered()).is_some()
    }

    /// Sets a value, and returns the one that it replaces.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let key = Bytes::from(storable(&key));
        self.replace(key.clone(), value).map(|before| self.0.decode(&key, &before))
    }

    /// Sets a value without decoding the one that it replaces. So it also replaces one that cannot be read.
    pub fn set(&mut self, key: K, value: V) {
        self.replace(storable(&key).into(), value);
    }

    fn replace(&mut self, key: Bytes, value: V) -> Option<Bytes> {
        let before = self.0.get(&key);
        self.put(key, before.as_deref(), value);
        before
    }

    /// All keys enter the map here, so that its handle knows their type. `default` cannot, because `K` has no bound.
    pub(super) fn put(&mut self, key: Bytes, before: Option<&[u8]>, value: V) {
        let after = self.0.encode(value);
        let is_first = self.is_empty();
        let handle = self.0.handle.get_mut();
        let known = if is_first { KeyType::of(&K::SHAPE) } else { KeyType(handle.key_type) };
        handle.key_type = known.with_key(&K::SHAPE, &key).0;
        self.0.put(key, before, Some(after));
    }

    /// The value, to be changed in place.
    pub fn get_mut<Q: ToOwned<Owned = K> + ?Sized>(&mut self, key: &Q) -> Option<ElementMut<'_, V>> {
        let key = key.to_owned().ordered();
        let stored = self.0.get(&key)?;
        Some(ElementMut::new(&mut self.0, key.into(), stored))
    }

    /// The place of a key, as in `*map.entry(key).or_default() += 1`.
    pub fn entry(&mut self, key: K) -> MapEntry<'_, K, V> {
        MapEntry { key: storable(&key).into(), map: self }
    }

    /// Changes a value, and returns what `change` does; `None` if there is no such key.
    pub fn update<Q: ToOwned<Owned = K> + ?Sized, R>(
        &mut self,
        key: &Q,
        change: impl FnOnce(&mut V) -> R,
    ) -> Option<R> {
        let key = key.to_owned().ordered();
        self.0.get(&key).map(|stored| self.0.update(key.into(), &stored, change))
    }

    /// The same, but a missing value begins as the default.
    pub fn update_or_default<R>(&mut self, key: K, change: impl FnOnce(&mut V) -> R) -> R
    where
        V: Default,
    {
        let key = storable(&key);
        if let Some(stored) = self.0.get(&key) {
            return self.0.update(key.into(), &stored, change);
        }

        let mut value = V::default();
        let result = change(&mut value);
        self.put(key.into(), None, value);
        result
    }

    /// Removes an entry, and returns its value.
    pub fn remove<Q: ToOwned<Owned = K> + ?Sized>(&mut self, key: &Q) -> Option<V> {
        let key = key.to_owned().ordered();
        let before = self.0.get(&key)?;
        let value = self.0.decode(&key, &before);
        self.0.put(key.into(), Some(&before), None);
        Some(value)
    }

    /// Removes an entry without decoding it, also one that cannot be read. Returns whether it was there.
    pub fn discard<Q: ToOwned<Owned = K> + ?Sized>(&mut self, key: &Q) -> bool {
        let key = key.to_owned().ordered();
        let Some(before) = self.0.get(&key) else { return false };
        self.0.put(key.into(), Some(&before), None);
        true
    }

    /// A copy of the entry with the lowest key.
    pub fn first_key_value(&self) -> Option<(K, V)> {
        self.iter().next()
    }

    /// A copy of the entry with the highest key.
    pub fn last_key_value(&self) -> Option<(K, V)> {
        self.iter().next_back()
    }

    /// Removes the entry with the lowest key, and returns it.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        self.pop(Direction::Ascending)
    }

    /// Removes the entry with the highest key, and returns it.
    pub fn pop_last(&mut self) -> Option<(K, V)> {
        self.pop(Direction::Descending)
    }

    fn pop(&mut self, direction: Direction) -> Option<(K, V)> {
        let (key, before) = self.0.range(KeyRange::all()).next_in(direction)?;
        let entry = (self.decode_key(&key), self.0.decode(&key, &before));
        self.0.put(key, Some(&before), None);
        Some(entry)
    }

    /// Removes the entries for which `keeps` returns false, and stores its changes to the others. It reads all of them,
    /// so the limits of a call apply.
    pub fn retain(&mut self, mut keeps: impl FnMut(&K, &mut V) -> bool) {
        let mut rows = self.0.range(KeyRange::all());
        for (key, stored) in Vec::from_iter(std::iter::from_fn(|| rows.next_in(Direction::Ascending))) {
            let (mut value, before) = self.0.begin_change(&key, &stored);
            if keeps(&self.decode_key(&key), &mut value) {
                self.0.end_change(key, &stored, &before, &value);
            } else {
                self.0.put(key, Some(&stored), None);
            }
        }
    }

    /// Removes all entries, however many there are. Their space is freed in the background.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// The entries in the order of their keys. They are read as the iterator is used, also with `rev`.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (K, V)> {
        self.entries(KeyRange::all())
    }

    /// The keys in their order. The values are not decoded, but they count as read.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = K> {
        let mut rows = self.0.range(KeyRange::all());
        BothEnds(move |direction| Some(self.decode_key(&rows.next_in(direction)?.0)))
    }

    /// The values in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = V> {
        let mut rows = self.0.range(KeyRange::all());
        BothEnds(move |direction| rows.next_in(direction).map(|(key, value)| self.0.decode(&key, &value)))
    }

    fn decode_key(&self, key: &[u8]) -> K {
        self.0.readable(whole(key).ok_or("its key has another type"))
    }

    /// Like [`Self::iter`], for a range of keys.
    pub fn range(&self, keys: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = (K, V)> {
        let [start, end] =
            [keys.start_bound(), keys.end_bound()].map(|it| it.map(|key| key.ordered().into()));
        self.entries(KeyRange { start, end })
    }

    /// Like [`Self::iter`], for the keys that are tuples with this first field.
    pub fn prefix<Q: ToOwned<Owned = K::First> + ?Sized>(
        &self,
        first: &Q,
    ) -> impl DoubleEndedIterator<Item = (K, V)> + use<'_, K, V, Q>
    where
        K: Fields,
    {
        self.entries(KeyRange::prefix(&first.to_owned().ordered()))
    }

    fn entries(&self, range: KeyRange) -> impl DoubleEndedIterator<Item = (K, V)> {
        let mut rows = self.0.range(range);
        BothEnds(move |direction| {
            let (key, value) = rows.next_in(direction)?;
            Some((self.decode_key(&key), self.0.decode(&key, &value)))
        })
    }
}

impl<'a, K: Ordered, V: Value> IntoIterator for &'a Map<K, V> {
    type Item = (K, V);
    type IntoIter = Box<dyn DoubleEndedIterator<Item = (K, V)> + 'a>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.iter())
    }
}

/// It reads all entries at once.
impl<K: Ordered, V: Value> IntoIterator for Map<K, V> {
    type Item = (K, V);
    type IntoIter = std::vec::IntoIter<(K, V)>;

    fn into_iter(self) -> Self::IntoIter {
        Vec::from_iter(self.iter()).into_iter()
    }
}

impl<K: Ordered, V: Value, const N: usize> From<[(K, V); N]> for Map<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        Self::from_iter(entries)
    }
}

impl<K: Ordered, V: Value> Extend<(K, V)> for Map<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        entries.into_iter().for_each(|(key, value)| self.set(key, value));
    }
}

impl<K: Ordered, V: Value> FromIterator<(K, V)> for Map<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        map.extend(entries);
        map
    }
}

impl<K: Ordered + Value, V: Value> Serialize for Map<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match scope::is_export() {
            false => self.0.serialize(serializer, Types::of::<K, V>),
            true if TypeId::of::<K>() == TypeId::of::<String>() => serializer.collect_map(self.iter()),
            true => serializer.collect_seq(self.iter()),
        }
    }
}

impl<'de, K: Ordered + Value, V: Value> Deserialize<'de> for Map<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        scope::current().map_err(D::Error::custom)?;
        deserializer.deserialize_any(HandleOrEntries(Self::default()))
    }
}

/// The name of an author's own type says nothing about its encoding. If that had changed, all keys would seem absent.
fn reads_first_key<K: Ordered>(elements: &Elements) -> bool {
    let mut is_hand_written = false;
    K::SHAPE.visit_type_names(&mut |name| is_hand_written |= has_own_order(name));

    let mut is_readable = true;
    if elements.access().is_some() && is_hand_written {
        elements.scan(&KeyRange::all(), Direction::Ascending, &mut |key, _| {
            is_readable = whole::<K>(key).is_some();
            Flow::Break(())
        });
    }
    is_readable
}

impl<K, V> Collection for Map<K, V> {
    type Element = V;

    fn assign<Old>(&self, field: &str, from: u32, _: fn(Old) -> V) {
        self.0.assign(field, from);
    }
}

struct HandleOrEntries<K, V>(Map<K, V>);

impl<K: Ordered + Value, V: Value> HandleOrEntries<K, V> {
    /// Two keys that are written differently can be equal, as 1.5 and 1.50 are. One of the values would be lost.
    fn add<E: Error>(&mut self, key: K, value: V) -> Result<(), E> {
        self.0.0.was_in_state = true;
        match self.0.replace(storable(&key).into(), value) {
            None => Ok(()),
            Some(_) => Err(E::custom(format!("a map has the key {} twice", quoted(&shown(&key))))),
        }
    }
}

fn shown(key: &impl Serialize) -> String {
    serde_json::to_string(key).unwrap_or_default()
}

impl<'de, K: Ordered + Value, V: Value> Visitor<'de> for HandleOrEntries<K, V> {
    type Value = Map<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        let elements = Elements::open(text, Shape::Map).map_err(E::custom)?;
        if !KeyType(elements.handle.get().key_type).fits(&K::SHAPE) || !reads_first_key::<K>(&elements) {
            let why = match K::SHAPE.has_names() {
                false => "the stored keys of a map have another type; add a new map in place of changing it",
                true => {
                    "the stored keys of a map have another type, or variants or fields that this program lacks or has \
                     moved. Deploy the type that has written them. Then only add variants at the end, and rename with \
                     `#[ordered(formerly = \"FirstName\")]`"
                }
            };
            return if elements.len() == 0 { Ok(self.0) } else { Err(E::custom(why)) };
        }
        if let Some(access) = elements.access() {
            let show = |key: &[u8]| serde_json::to_value(whole::<K>(key)?).ok();
            access.key_types.borrow_mut().push((elements.handle.get().id, show));
        }
        Ok(Map(elements, PhantomData))
    }

    /// JSON has only texts as the keys of a map.
    fn visit_seq<A: SeqAccess<'de>>(mut self, mut pairs: A) -> Result<Self::Value, A::Error> {
        while let Some((key, value)) = pairs.next_element()? {
            self.add(key, value)?;
        }
        Ok(self.0)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self::Value, A::Error> {
        while let Some((key, value)) = entries.next_entry()? {
            self.add(key, value)?;
        }
        Ok(self.0)
    }
}
