//! What maps and logs share: encoded elements, which are stored rows with the changes of one call on top.

use super::handle::{Handle, Shape};
use super::scope::Reads;
use super::scope::{self, Access, Pass};
use super::untyped::{Types, Untyped};
use crate::call::api::entity::Value;
use crate::call::api::state;
use crate::call::wire::fields::whole;
use crate::call::wire::{encoding, growth};
use crate::error::EntityError;
use crate::mutant::{Mutant, planted};
use crate::store::rows::{KEY_BYTES_MAX, join};
use crate::store::view::{Changes, scan_over};
use bytes::Bytes;
use ringwork_core::internal::reason::Growth;
use ringwork_core::module::store::{Direction, Flow, KeyRange, Visit};
use ringwork_http::front::problem::quoted;
use serde::Serializer;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Bound;
use std::rc::Rc;

/// A converted state can have a million small elements, and each row has the entity's key.
const CONVERTED_BYTES_MAX: usize = 128 * 1024 * 1024;
/// An iterator reads so many rows ahead at first, and then so many times as much, up to the bytes.
const PAGE_GROWTH: usize = 8;
const PAGE_BYTES: usize = 64 * 1024;

type Row = (Bytes, Bytes);

#[derive(Clone)]
pub(super) struct Elements {
    pub(super) handle: Cell<Handle>,
    /// With the prefix of its rows. `None` if it has none.
    stored: Option<(Rc<Access>, Bytes)>,
    changes: RefCell<Changes>,
    /// It has no key below this one. Otherwise a loop that removes the first element would pass all earlier ones again.
    floor: RefCell<Bytes>,
    is_converted: bool,
    /// Its elements were read from a plain list or map in the state.
    pub(super) was_in_state: bool,
    /// The conversion of the state has read some of them, before their own conversion could be assigned.
    pub(super) was_read_early: Cell<bool>,
}

impl Elements {
    pub(super) fn new(handle: Handle) -> Self {
        let (stored, changes, floor, is_converted) = Default::default();
        Self {
            handle: Cell::new(handle),
            stored,
            changes,
            floor,
            is_converted,
            was_in_state: false,
            was_read_early: Cell::new(false),
        }
    }

    pub(super) fn open(text: &str, shape: Shape) -> Result<Self, String> {
        let (access, pass) = scope::current()?;
        let handle = Handle::parse(text).filter(|handle| handle.shape == shape);
        let mut handle =
            handle.ok_or_else(|| format!("something else is stored in place of a {}", shape.name()))?;
        if pass == Pass::Read {
            handle = access.versions.get().bring_up_to_date(handle);
        }

        let prefix = (pass == Pass::Read && handle.id != 0).then(|| access.address.element(handle.id, &[]));
        Ok(Self { stored: prefix.map(|prefix| (access, prefix)), ..Self::new(handle) })
    }

    pub(super) fn len(&self) -> usize {
        self.handle.get().count as usize
    }

    pub(super) fn access(&self) -> Option<&Access> {
        self.stored.as_ref().map(|(access, _)| &**access)
    }

    /// Ends the call after an error.
    pub(super) fn check<T>(&self, result: Result<T, EntityError>) -> T {
        match self.access() {
            Some(access) => access.check(result),
            None => result.unwrap_or_else(|error| panic!("{error}")),
        }
    }

    pub(super) fn readable<T>(&self, read: Result<T, impl std::fmt::Display>) -> T {
        self.check(read.map_err(|why| {
            let owner = self.access().map(|access| access.address.parts()).unwrap_or_default();
            state::unreadable(owner, &format!("an element of a {}: {why}", self.handle.get().shape.name()))
        }))
    }

    /// The key of a map or the number in a log, as operators write it.
    pub(super) fn shown_key(&self, key: &[u8]) -> String {
        let Handle { shape, id, .. } = self.handle.get();
        let shown = match shape {
            Shape::Log => whole::<u64>(key).map(Into::into),
            Shape::Map => self
                .access()
                .and_then(|access| access.key_types.borrow().iter().find(|(of, _)| *of == id)?.1(key)),
        };
        shown.map_or_else(|| quoted(&key.escape_ascii().to_string()).to_string(), |shown| shown.to_string())
    }

    pub(super) fn encode<V: Value>(&self, value: V) -> Bytes {
        let _outside = scope::leave();
        self.check(encoding::encode_stored(&value)).into()
    }

    pub(super) fn decode<V: Value>(&self, key: &[u8], stored: &[u8]) -> V {
        self.readable(self.try_decode(stored).map_err(|why| self.with_advice(key, &why)))
    }

    fn with_advice(&self, key: &[u8], why: &str) -> String {
        let discard = if self.handle.get().shape == Shape::Log { "discard_front" } else { "discard" };
        format!(
            "{}: {why}. Convert it, or use `set`, `{discard}`, 'entities set-element' or 'entities delete-element', \
             which do not read it",
            self.shown_key(key)
        )
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Bytes> {
        if let Some(changed) = self.changes.borrow().get(key) {
            return changed.clone();
        }
        let (access, prefix) = self.stored.as_ref().filter(|_| key.len() <= KEY_BYTES_MAX)?;
        let value = access.check(access.view.get(&[prefix, key].concat()));
        access.count_read(value.as_ref().map_or(0, Bytes::len));
        value
    }

    /// Replaces `before`, which is what [`Self::get`] returns.
    pub(super) fn put(&mut self, key: Bytes, before: Option<&[u8]>, after: Option<Bytes>) {
        if scope::is_without_node() {
            self.check(check_sizes(&key, after.as_deref()));
        }
        let after = match self.stamp() {
            Some(version) => after.map(|after| state::with_version(version, after.into()).into()),
            None => after,
        };

        let bytes = |value: Option<&[u8]>| value.map_or(0, |value| key.len() + value.len()) as u64;
        let handle = self.handle.get_mut();
        handle.count = (handle.count + u64::from(after.is_some())).saturating_sub(before.is_some().into());
        handle.bytes = (handle.bytes + bytes(after.as_deref())).saturating_sub(bytes(before));

        self.is_converted |= self.stored.is_none() && scope::current().is_ok();
        if key < *self.floor.get_mut() {
            self.floor.replace(key.clone());
        }
        if after.is_none() && self.stored.is_none() {
            self.changes.get_mut().remove(&key);
        } else {
            self.changes.get_mut().insert(key, after);
        }
    }

    /// Keeps the fields of the element that this program does not know, unless it is of an earlier version.
    pub(super) fn update<V: Value, R>(
        &mut self,
        key: Bytes,
        stored: &[u8],
        change: impl FnOnce(&mut V) -> R,
    ) -> R {
        let _outside = scope::leave();
        let (mut element, before) = self.begin_change(&key, stored);
        let result = change(&mut element);
        self.end_change(key, stored, &before, &element);
        result
    }

    /// Returns an element, and its encoding with the fields that this program knows.
    pub(super) fn begin_change<V: Value>(&self, key: &[u8], stored: &[u8]) -> (V, Vec<u8>) {
        let _outside = scope::leave();
        let element = self.decode(key, stored);
        let before = self.check(state::before_call(&element, state::split(stored).1));
        (element, before)
    }

    pub(super) fn end_change<V: Value>(&mut self, key: Bytes, stored: &[u8], before: &[u8], element: &V) {
        let _outside = scope::leave();
        let (version, encoded) = state::split(stored);
        let current = self.stamp().is_none_or(|present| present == version).then_some(encoded);
        if let Some(after) = self.check(state::encode_changed(element, before, current)) {
            self.put(key, Some(stored), Some(after.into()));
        }
    }

    pub(super) fn range(&self, unread: KeyRange) -> Rows<'_> {
        Rows {
            elements: self,
            unread: Some(unread),
            page_rows: PAGE_GROWTH,
            read: Default::default(),
            taken: Reads::default(),
        }
    }

    pub(super) fn scan(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) {
        let mut below = |visit: Visit<'_>| {
            let Some((access, prefix)) = &self.stored else { return Ok(()) };
            let row = |bound: &Bound<Bytes>, otherwise| match bound {
                Bound::Unbounded => otherwise,
                // No key is so long, so the rest decides nothing.
                bound => bound.as_ref().map(|key| join(&[prefix, &key[..key.len().min(KEY_BYTES_MAX + 1)]])),
            };
            let all = KeyRange::prefix(prefix);
            let rows = KeyRange { start: row(&range.start, all.start), end: row(&range.end, all.end) };
            access.view.scan(&rows, direction, &mut |row, value| visit(&row[prefix.len()..], value))
        };
        let scanned = scan_over(&self.changes.borrow(), (range, direction), visit, &mut below);
        self.check(scanned.map_err(EntityError::from));
    }

    /// Hands the changes to the call.
    fn collect(&self, access: &Access) -> Result<(), EntityError> {
        if self.stamp().is_some() {
            access.needs_migration.set(true);
        }

        let changes = self.changes.take();
        if changes.is_empty() {
            return Ok(());
        }
        let mut handle = self.handle.get();
        if handle.id == 0 {
            handle.id = access.new_id();
            handle.version = access.versions.get().of_program;
        }
        handle.revision += u64::from(!planted(Mutant::IgnoreChangedElements));
        self.handle.set(handle);

        let all = &mut *access.collected.borrow_mut();
        let (rows, bytes, bytes_max) = match self.is_converted {
            true => (&mut all.converted, &mut all.converted_bytes, CONVERTED_BYTES_MAX),
            false => (&mut all.rows, &mut all.bytes, growth::WRITTEN_BYTES.most),
        };
        for (key, value) in changes {
            let (row, value_bytes) =
                (access.address.element(handle.id, &key), value.as_ref().map_or(0, Bytes::len));
            *bytes += row.len() + value_bytes;
            check_sizes(&key, value.as_deref())?;
            access.measure(growth::ELEMENT_BYTES, value_bytes);
            EntityError::limit(Growth::WrittenBytes.what(), *bytes, bytes_max)?;
            rows.insert(row, value);
        }
        access.measure(growth::WRITTEN_BYTES, all.bytes);
        Ok(())
    }

    /// Does what a pass asks for, besides writing the handle.
    fn take_part(&self, access: &Access, pass: Pass, types: fn() -> Types) {
        match pass {
            Pass::Write => access.check(self.collect(access)),
            Pass::Lend if self.stored.is_some() => {
                access.lent.borrow_mut().push(Untyped { elements: self.clone(), types: types() })
            }
            Pass::TakeBack => {
                let lent = access.lent.borrow();
                if let Ok(at) = lent.binary_search_by_key(&self.handle.get().id, |copy| copy.handle().id) {
                    self.handle.set(lent[at].handle());
                    self.changes.swap(&lent[at].elements.changes);
                }
            }
            Pass::Read | Pass::Compare | Pass::Export | Pass::Lend => {}
        }
    }

    pub(super) fn serialize<S: Serializer>(
        &self,
        serializer: S,
        types: fn() -> Types,
    ) -> Result<S::Ok, S::Error> {
        let (access, pass) = scope::current().map_err(serde::ser::Error::custom)?;
        if self.stored.as_ref().is_some_and(|(own, _)| !Rc::ptr_eq(own, &access)) {
            return Err(serde::ser::Error::custom("a `Map` or `Log` cannot be kept beyond its call"));
        }
        self.take_part(&access, pass, types);

        // Until it is used, a program that has a plain list or map in its place can read it.
        match self.handle.get() {
            handle if (handle.id, handle.first, handle.count) != (0, 0, 0) => serializer.collect_str(&handle),
            Handle { shape: Shape::Map, .. } => serializer.collect_map([((), ()); 0]),
            Handle { shape: Shape::Log, .. } => serializer.collect_seq([(); 0]),
        }
    }
}

fn check_sizes(key: &[u8], stored: Option<&[u8]>) -> Result<(), EntityError> {
    EntityError::limit("bytes in the key of a map", key.len(), KEY_BYTES_MAX)?;
    growth::ELEMENT_BYTES.check(stored.map_or(0, |stored| state::split(stored).1.len()))
}

/// The keys and values of a range, which are read in pages from either end.
pub(super) struct Rows<'a> {
    elements: &'a Elements,
    unread: Option<KeyRange>,
    page_rows: usize,
    /// What is read from the low end and from the high one, the outermost row first.
    read: [VecDeque<Row>; 2],
    /// Without a node nobody knows where a call begins, so each iterator has the limits of one.
    taken: Reads,
}

impl Rows<'_> {
    fn read_page(&mut self, direction: Direction) -> VecDeque<Row> {
        let mut page = VecDeque::new();
        let Some(mut range) = self.unread.take() else { return page };
        let is_from_floor = direction == Direction::Ascending && range.start == Bound::Unbounded;
        if is_from_floor {
            range.start = Bound::Included(self.elements.floor.borrow().clone());
        }

        let (mut bytes, mut is_full) = (0, false);
        self.elements.scan(&range, direction, &mut |key, value| {
            page.push_back((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            bytes += key.len() + value.len();
            is_full = page.len() >= self.page_rows || bytes >= PAGE_BYTES;
            if is_full { Flow::Break(()) } else { Flow::Continue(()) }
        });
        self.page_rows = self.page_rows.saturating_mul(PAGE_GROWTH);

        if let Some((first, _)) = page.front().filter(|_| is_from_floor) {
            self.elements.floor.replace(first.clone());
        }
        self.unread = page.back().filter(|_| is_full).map(|(last, _)| match direction {
            Direction::Ascending => KeyRange { start: Bound::Excluded(last.clone()), ..range },
            Direction::Descending => KeyRange { end: Bound::Excluded(last.clone()), ..range },
        });
        page
    }

    pub(super) fn next_in(&mut self, direction: Direction) -> Option<Row> {
        let near = usize::from(direction == Direction::Descending);
        if self.read[near].is_empty() {
            self.read[near] = self.read_page(direction);
        }

        let (key, value) = self.read[near].pop_front().or_else(|| self.read[1 - near].pop_back())?;
        if let Some(access) = self.elements.access() {
            access.count_read(value.len());
        } else if scope::is_without_node() {
            self.taken = self.taken.with_row(value.len());
            self.elements.check(self.taken.check(|why| EntityError::Failed(why.to_owned())));
        }
        Some((key, value))
    }
}

/// An iterator from a function that returns the next item at either end.
pub(super) struct BothEnds<F>(pub(super) F);

impl<T, F: FnMut(Direction) -> Option<T>> Iterator for BothEnds<F> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        self.0(Direction::Ascending)
    }

    fn last(mut self) -> Option<T> {
        self.next_back()
    }
}

impl<T, F: FnMut(Direction) -> Option<T>> DoubleEndedIterator for BothEnds<F> {
    fn next_back(&mut self) -> Option<T> {
        self.0(Direction::Descending)
    }
}
