//! A list that grows at its end, and whose elements are rows.

use super::Collection;
use super::borrowed::ElementMut;
use super::elements::{BothEnds, Elements};
use super::handle::{Handle, Shape};
use super::scope;
use super::untyped::Types;
use crate::call::api::entity::Value;
use crate::call::wire::fields::whole;
use crate::store::rows::between;
use bytes::Bytes;
use ringwork_core::module::item::order::Ordered;
use ringwork_core::module::store::Direction;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::marker::PhantomData;
use std::ops::{Bound, Range, RangeBounds};

/// A history or a queue in the state of an entity. A call reads and writes only the elements that it uses.
///
/// Elements are numbered from 0, and keep their numbers. One that cannot be read fails the call, and so does going past
/// a limit.
///
/// ```
/// # extern crate ringwork_entity as ringwork;
/// use ringwork::entities::*;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Account {
///     bookings: Log<i64>,
/// }
///
/// let mut account = Account::default();
/// account.bookings.push(500);
/// let number = account.bookings.push(-120);
///
/// // Removing the oldest element does not renumber the others.
/// assert_eq!(account.bookings.pop_front(), Some(500));
/// assert_eq!(account.bookings.get(number), Some(-120));
/// ```
pub struct Log<T>(Elements, PhantomData<fn() -> T>);

impl<T> Default for Log<T> {
    fn default() -> Self {
        Self(Elements::new(Handle::empty(Shape::Log)), PhantomData)
    }
}

impl<T> fmt::Debug for Log<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log").field("len", &self.0.len()).finish_non_exhaustive()
    }
}

fn key(number: u64) -> Bytes {
    number.ordered().into()
}

impl<T: Value> Log<T> {
    /// An empty log.
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of elements. It reads none.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether it has no element.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The numbers of its elements. The next one gets the end of this range.
    pub fn numbers(&self) -> Range<u64> {
        let Handle { first, count, .. } = self.0.handle.get();
        first..first + count
    }

    /// Adds an element at the end, and returns its number.
    pub fn push(&mut self, element: T) -> u64 {
        let number = self.numbers().end;
        self.0.put(key(number), None, Some(self.0.encode(element)));
        number
    }

    /// A copy of the element. To change it, use [`Self::get_mut`].
    pub fn get(&self, number: u64) -> Option<T> {
        self.encoded(number).map(|element| self.0.decode(&key(number), &element))
    }

    /// The element, to be changed in place.
    pub fn get_mut(&mut self, number: u64) -> Option<ElementMut<'_, T>> {
        let stored = self.encoded(number)?;
        Some(ElementMut::new(&mut self.0, key(number), stored))
    }

    /// A copy of the oldest element.
    pub fn first(&self) -> Option<T> {
        self.get(self.numbers().start)
    }

    /// A copy of the newest element.
    pub fn last(&self) -> Option<T> {
        self.get(self.numbers().next_back()?)
    }

    /// Like [`Self::get`], but an element that this program cannot read is an `Err`, and the call goes on.
    pub fn try_get(&self, number: u64) -> Result<Option<T>, String> {
        self.encoded(number).map(|element| self.0.try_decode(&element)).transpose()
    }

    /// Replaces an element without decoding it, also one that cannot be read. Returns whether there is such a number.
    pub fn set(&mut self, number: u64, element: T) -> bool {
        let Some(before) = self.encoded(number) else { return false };
        self.0.put(key(number), Some(&before), Some(self.0.encode(element)));
        true
    }

    /// Changes an element, and returns what `change` does; `None` if there is no such number.
    pub fn update<R>(&mut self, number: u64, change: impl FnOnce(&mut T) -> R) -> Option<R> {
        self.encoded(number).map(|stored| self.0.update(key(number), &stored, change))
    }

    /// Removes the oldest element, and returns it.
    pub fn pop_front(&mut self) -> Option<T> {
        let number = self.numbers().start;
        self.take_front().map(|element| self.0.decode(&key(number), &element))
    }

    /// Removes the oldest element without decoding it, also one that cannot be read. Returns whether there was one.
    pub fn discard_front(&mut self) -> bool {
        self.take_front().is_some()
    }

    fn take_front(&mut self) -> Option<Bytes> {
        let number = self.numbers().start;
        let before = self.encoded(number)?;
        self.0.put(key(number), Some(&before), None);
        self.0.handle.get_mut().first += 1;
        Some(before)
    }

    /// Removes all elements, however many there are. The numbers go on. The space is freed in the background.
    pub fn clear(&mut self) {
        self.0 = Elements::new(Handle { first: self.numbers().end, ..Handle::empty(Shape::Log) });
    }

    /// The elements with their numbers, the oldest first. They are read as the iterator is used, also with `rev`.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, T)> {
        self.range(..)
    }

    /// Like [`Self::iter`], without the numbers.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = T> {
        let mut elements = self.iter();
        BothEnds(move |direction| {
            let next = if direction == Direction::Ascending { elements.next() } else { elements.next_back() };
            next.map(|(_, element)| element)
        })
    }

    /// Like [`Self::iter`], for a range of numbers.
    pub fn range(&self, numbers: impl RangeBounds<u64>) -> impl DoubleEndedIterator<Item = (u64, T)> {
        let mut left = self.numbers();
        left.start = left.start.max(match numbers.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start.saturating_add(1),
            Bound::Unbounded => 0,
        });
        left.end = left.end.min(match numbers.end_bound() {
            Bound::Included(end) => end.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        });

        let mut rows = self.0.range(between(key(left.start), key(left.end)));
        BothEnds(move |direction| {
            let number = if direction == Direction::Ascending { left.next() } else { left.next_back() }?;
            let row = rows.next_in(direction).filter(|(key, _)| whole(key) == Some(number));
            let (key, element) = self.present(number, row);
            Some((number, self.0.decode(&key, &element)))
        })
    }

    fn encoded(&self, number: u64) -> Option<Bytes> {
        self.numbers().contains(&number).then(|| self.present(number, self.0.get(&key(number))))
    }

    fn present<R>(&self, number: u64, row: Option<R>) -> R {
        self.0.readable(row.ok_or_else(|| format!("number {number} is missing")))
    }
}

impl<T> Collection for Log<T> {
    type Element = T;

    fn assign<Old>(&self, field: &str, from: u32, _: fn(Old) -> T) {
        self.0.assign(field, from);
    }
}

impl<'a, T: Value> IntoIterator for &'a Log<T> {
    type Item = (u64, T);
    type IntoIter = Box<dyn DoubleEndedIterator<Item = (u64, T)> + 'a>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.iter())
    }
}

/// It reads all elements at once.
impl<T: Value> IntoIterator for Log<T> {
    type Item = (u64, T);
    type IntoIter = std::vec::IntoIter<(u64, T)>;

    fn into_iter(self) -> Self::IntoIter {
        Vec::from_iter(self.iter()).into_iter()
    }
}

impl<T: Value, const N: usize> From<[T; N]> for Log<T> {
    fn from(elements: [T; N]) -> Self {
        Self::from_iter(elements)
    }
}

impl<T: Value> Extend<T> for Log<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, elements: I) {
        elements.into_iter().for_each(|element| _ = self.push(element));
    }
}

impl<T: Value> FromIterator<T> for Log<T> {
    fn from_iter<I: IntoIterator<Item = T>>(elements: I) -> Self {
        let mut log = Self::default();
        log.extend(elements);
        log
    }
}

impl<T: Value> Serialize for Log<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match (scope::is_export(), self.numbers().start) {
            (false, _) => self.0.serialize(serializer, Types::of::<u64, T>),
            (true, 0) => serializer.collect_seq(self.iter().map(|(_, element)| element)),
            (true, first) => Numbered { first, elements: self.iter().map(|(_, element)| element).collect() }
                .serialize(serializer),
        }
    }
}

impl<'de, T: Value> Deserialize<'de> for Log<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        scope::current().map_err(D::Error::custom)?;
        deserializer.deserialize_any(HandleOrList(Self::default()))
    }
}

/// An exported log that does not begin at 0.
#[derive(serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Numbered<T> {
    first: u64,
    elements: Vec<T>,
}

struct HandleOrList<T>(Log<T>);

impl<'de, T: Value> Visitor<'de> for HandleOrList<T> {
    type Value = Log<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Log(Elements::open(text, Shape::Log).map_err(E::custom)?, PhantomData))
    }

    fn visit_map<A: MapAccess<'de>>(mut self, fields: A) -> Result<Self::Value, A::Error> {
        let Numbered { first, elements } = Numbered::<T>::deserialize(MapAccessDeserializer::new(fields))?;
        i64::try_from(first).map_err(|_| A::Error::custom("the first number of a log is below 2^63"))?;
        self.0.0.handle.update(|handle| super::Handle { first, ..handle });
        self.0.extend(elements);
        Ok(self.0)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<Self::Value, A::Error> {
        while let Some(element) = elements.next_element()? {
            self.0.push(element);
            self.0.0.was_in_state = true;
        }
        Ok(self.0)
    }
}
