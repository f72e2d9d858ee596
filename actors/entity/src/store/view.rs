//! Stored rows with changes on top of them that are not stored yet.

use crate::mutant::{Mutant, planted};
use crate::store::disk::Table;
use bytes::Bytes;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::store::{Direction, Flow, KeyRange, StoreError, Visit};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Rows that are stored together. `None` removes one.
pub(crate) type Changes = BTreeMap<Bytes, Option<Bytes>>;

/// Visits the rows that `below` visits, as they are after `changes`.
pub(crate) fn scan_over(
    changes: &Changes,
    (range, direction): (&KeyRange, Direction),
    visit: Visit<'_>,
    below: &mut dyn FnMut(Visit<'_>) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    if range.is_empty() {
        return Ok(());
    }
    let ascends = direction == Direction::Ascending;
    let mut changed = changes.range::<[u8], _>(range.bounds());
    let mut changed =
        std::iter::from_fn(|| if ascends { changed.next() } else { changed.next_back() }).peekable();

    let mut show = |key: &[u8], value: Option<&[u8]>| value.map_or(Flow::Continue(()), |it| visit(key, it));
    let mut show_through = |key: &[u8], value: &[u8]| {
        while let Some((row, new)) =
            changed.next_if(|(row, _)| if ascends { **row <= key } else { **row >= key })
        {
            show(row, new.as_deref())?;
            if row == key {
                return Flow::Continue(());
            }
        }
        show(key, Some(value))
    };

    let mut flow = Flow::Continue(());
    below(&mut |key, value| {
        flow = show_through(key, value);
        flow
    })?;
    if flow.is_continue() {
        let _ = changed.try_for_each(|(row, new)| show(row, new.as_deref()));
    }
    Ok(())
}

/// The elements of a group's collections, as the next call has to see them. The leader shares it with running methods.
pub(crate) struct View {
    stored: Table,
    pub(crate) waiting: RefCell<Changes>,
}

impl View {
    pub(crate) fn new(stored: Table) -> Self {
        Self { stored, waiting: RefCell::default() }
    }

    /// An empty one, for code that runs methods without a node.
    pub(crate) fn in_memory() -> Result<Self, StoreError> {
        Table::open(&MemoryStore::without_crashes(), &super::disk::logs_id()).map(Self::new)
    }

    pub(crate) fn get(&self, row: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.waiting.borrow().get(row).map_or_else(|| self.stored.get(row), |value| Ok(value.clone()))
    }

    pub(crate) fn scan(
        &self,
        range: &KeyRange,
        direction: Direction,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        let mut stored = |visit: Visit<'_>| self.stored.scan_in(range, direction, visit);
        if planted(Mutant::ScanWithoutWaitingRows) {
            return stored(visit);
        }
        scan_over(&self.waiting.borrow(), (range, direction), visit, &mut stored)
    }
}
