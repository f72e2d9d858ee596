//! Reads a keyspace through its layers: the buffer with its latest rows, the one that is being flushed, and the tables.

use super::buffer::Buffer;
use super::catalog::DiskTree;
use super::gaps::{Gap, Gaps, successor};
use super::keyspace::Health;
use super::verify::Fault;
use bytes::Bytes;
use lsm_tree::merge::Merger;
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::table::Table;
use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::{AbstractTree, InternalValue, SeqNo, UserKey};
use ringwork_core::module::store::{Direction, Flow, KeyRange, StoreError, Tree, Visit};
use std::ops::{Bound, RangeBounds};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A run of fewer removed rows is cheaper to walk than to seek past.
const GAP_ROWS_MIN: u64 = 32;

/// A set of tables.
pub(super) struct Tables {
    pub(super) version: u64,
    /// The newest run first. The tables of a run are sorted, and do not overlap.
    runs: Vec<Vec<Table>>,
    /// `None` before the first flush. It keeps the files of a dropped keyspace while they are read.
    pub(super) tree: Option<Arc<DiskTree>>,
    pub(super) health: Arc<Health>,
}

/// On some kinds of damage the engine panics.
pub(super) fn guarded<T>(read: impl FnOnce() -> lsm_tree::Result<T>) -> lsm_tree::Result<T> {
    catch_unwind(AssertUnwindSafe(read)).unwrap_or(Err(lsm_tree::Error::Unrecoverable))
}

/// About what a row takes in a table without compression.
pub(super) fn row_bytes(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64 + 16
}

impl Tables {
    pub(super) fn current(tree: Option<Arc<DiskTree>>, health: Arc<Health>) -> Arc<Self> {
        let levels =
            tree.as_ref().filter(|_| !health.has_lost_tables()).map(|tree| tree.tree.current_version());
        let runs = levels.iter().flat_map(|levels| levels.iter_levels()).flat_map(|level| level.iter());
        let runs = runs.map(|run| run.to_vec()).collect();
        Arc::new(Self { version: levels.map_or(0, |levels| levels.id()), runs, tree, health })
    }

    fn runs(&self) -> lsm_tree::Result<&[Vec<Table>]> {
        if self.health.has_lost_tables() { Err(lsm_tree::Error::Unrecoverable) } else { Ok(&self.runs) }
    }

    /// The newest row or tombstone of a key from before a commit.
    fn find(&self, key: &[u8], before: SeqNo) -> lsm_tree::Result<Option<InternalValue>> {
        let hash = Filter::get_hash(key);
        let mut tables = self.runs()?.iter().filter_map(|run| {
            let table = run.get(run.partition_point(|table| **table.metadata.key_range.max() < *key))?;
            (**table.metadata.key_range.min() <= *key).then_some(table)
        });
        guarded(|| tables.find_map(|table| table.get(key, before, hash).transpose()).transpose())
    }

    /// The newest row or tombstone of each key in a range.
    fn rows(
        &self,
        range: &KeyRange,
    ) -> lsm_tree::Result<impl DoubleEndedIterator<Item = lsm_tree::Result<InternalValue>> + use<'_>> {
        let (start, end) = range.bounds();
        let from_start = (start, Bound::Unbounded);
        let to_end = (Bound::Unbounded, end);
        let has = <(Bound<&[u8]>, Bound<&[u8]>) as RangeBounds<[u8]>>::contains::<[u8]>;

        let overlapping = self.runs()?.iter().map(|run| {
            let run = &run[run.partition_point(|table| !has(&from_start, table.metadata.key_range.max()))..];
            &run[..run.partition_point(|table| has(&to_end, table.metadata.key_range.min()))]
        });
        let readers = overlapping.filter(|run| !run.is_empty()).map(|run| {
            let bounds = (start.map(UserKey::from), end.map(UserKey::from));
            run.iter().flat_map(move |table| Box::new(table.range(bounds.clone())))
        });
        Ok(MvccStream::new(Merger::new(readers.collect())))
    }

    /// False only if a removal of this key would certainly hide nothing.
    pub(super) fn may_have(&self, key: &[u8]) -> bool {
        self.health.cause().is_some()
            || self.find(key, SeqNo::MAX).map_or(true, |row| row.is_some_and(|row| !row.is_tombstone()))
    }

    fn with_tombstones(&self) -> impl Iterator<Item = &Table> {
        self.runs.iter().flatten().filter(|table| table.tombstone_count() > 0)
    }

    /// When the oldest table with a tombstone was written, in milliseconds since 1970.
    pub(super) fn oldest_tombstone_ms(&self) -> Option<u64> {
        self.with_tombstones().map(|table| (*table.metadata.created_at / 1_000_000) as u64).min()
    }

    /// Whether tombstones hide rows of more than so many bytes, counted without compression.
    pub(super) fn hide_more_than(&self, bytes: u64) -> lsm_tree::Result<bool> {
        let mut hidden_bytes = 0;
        for table in self.with_tombstones() {
            for row in table.scan()? {
                let row = row?;
                let mut before = row.key.seqno;
                while row.is_tombstone()
                    && let Some(hidden) = self.find(&row.key.user_key, before)?
                {
                    before = hidden.key.seqno;
                    hidden_bytes += (hidden.key.user_key.len() + hidden.value.len()) as u64;
                }
                if hidden_bytes > bytes {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// The size of all rows without compression, the hidden ones too. This reads them.
    pub(super) fn plain_bytes(&self) -> Result<u64, StoreError> {
        let of_table = |table: &Table| -> lsm_tree::Result<u64> {
            table.scan()?.map(|row| row.map(|row| row_bytes(&row.key.user_key, &row.value))).sum()
        };
        guarded(|| self.runs()?.iter().flatten().map(of_table).sum()).map_err(|error| self.error(&error))
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let found = self.find(key, SeqNo::MAX).map_err(|error| self.error(&error))?;
        Ok(found.filter(|row| !row.is_tombstone()).map(|row| Bytes::copy_from_slice(&row.value)))
    }

    #[cold]
    fn error(&self, error: &lsm_tree::Error) -> StoreError {
        match self.tree.as_ref().map(|tree| Fault::of_engine(&tree.path().join("tables"), error)) {
            Some(Fault::Other(error)) => return error,
            Some(Fault::Damaged(cause)) => self.health.note_damage(cause),
            None => {}
        }
        StoreError::Damaged(self.health.cause().unwrap_or_default().to_owned())
    }
}

fn next_of<I: DoubleEndedIterator>(rows: &mut I, direction: Direction) -> Option<I::Item> {
    match direction {
        Direction::Ascending => rows.next(),
        Direction::Descending => rows.next_back(),
    }
}

/// A keyspace at one moment. The first layer that knows a key decides.
#[derive(Clone)]
pub(super) struct Layers {
    pub(super) active: Arc<Buffer>,
    pub(super) flushing: Arc<Buffer>,
    pub(super) tables: Arc<Tables>,
    pub(super) gaps: Arc<Gaps>,
    /// It rises whenever rows are sorted into the active buffer.
    pub(super) revision: u64,
}

/// The removed rows that a scan has walked since the last live one.
struct Skipped {
    first: UserKey,
    last: UserKey,
    rows: u64,
}

impl Layers {
    /// Visits the rows of the tables that are not removed there or in a buffer.
    fn scan_tables(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) -> lsm_tree::Result<()> {
        if self.tables.runs()?.is_empty() {
            return Ok(());
        }
        let mut is_removed_lately = self.active.removal_test(direction);
        let mut is_removed_earlier = self.flushing.removal_test(direction);
        let mut skipped: Option<Skipped> = None;

        let mut rows = self.tables.rows(range)?;
        while let Some(row) = guarded(|| next_of(&mut rows, direction).transpose())? {
            let key = &row.key.user_key;
            if !(row.is_tombstone() || is_removed_lately(key) || is_removed_earlier(key)) {
                self.remember(skipped.take());
                if visit(key, &row.value).is_break() {
                    break;
                }
                continue;
            }

            let run =
                skipped.get_or_insert_with(|| Skipped { first: key.clone(), last: key.clone(), rows: 0 });
            run.last = key.clone();
            run.rows += 1;
            let Some(gap) = self.gaps.around(key, self.revision) else { continue };

            // A seek costs as much as several rows, so neighbouring gaps are soon joined.
            run.rows += GAP_ROWS_MIN / 2;
            let rest = match direction {
                Direction::Ascending => KeyRange { start: Bound::Included(gap.end), end: range.end.clone() },
                Direction::Descending => {
                    KeyRange { start: range.start.clone(), end: Bound::Excluded(gap.start) }
                }
            };
            if rest.is_empty() {
                break;
            }
            rows = self.tables.rows(&rest)?;
        }

        self.remember(skipped);
        Ok(())
    }

    fn remember(&self, skipped: Option<Skipped>) {
        let (Some(Skipped { first, last, rows }), Some(tree)) = (skipped, &self.tables.tree) else { return };
        tree.skipped_rows.fetch_add(rows, Ordering::Relaxed);

        if rows >= GAP_ROWS_MIN {
            let start = Bytes::copy_from_slice((&first).min(&last));
            self.gaps.add(Gap { start, end: successor(&first.max(last)), rows, revision: self.revision });
        }
    }

    pub(super) fn buffered(&self, key: &[u8], unsorted_rows: usize) -> Option<Option<Bytes>> {
        let value = self.active.get(key, unsorted_rows).or_else(|| self.flushing.get(key, 0))?;
        Some(value.map(Bytes::copy_from_slice))
    }
}

/// Scans a buffer together with the layers below it. Those must leave out the rows that it has removed.
fn scan_over(
    buffer: &Buffer,
    (range, direction): (&KeyRange, Direction),
    visit: Visit<'_>,
    below: impl FnOnce(Visit<'_>) -> lsm_tree::Result<()>,
) -> lsm_tree::Result<()> {
    let mut rows = buffer.live_rows(range);
    let mut rows = std::iter::from_fn(|| next_of(&mut rows, direction)).peekable();
    if rows.peek().is_none() {
        return below(visit);
    }

    let mut show = |(key, value): (&[u8], &[u8])| visit(key, value);
    let mut show_through = |key: &[u8], value: &[u8]| {
        let is_due = |row: &(&[u8], &[u8])| {
            if direction == Direction::Ascending { row.0 <= key } else { row.0 >= key }
        };
        while let Some(row) = rows.next_if(is_due) {
            show(row)?;
            if row.0 == key {
                return Flow::Continue(());
            }
        }
        show((key, value))
    };

    let mut flow = Flow::Continue(());
    below(&mut |key, value| {
        flow = show_through(key, value);
        flow
    })?;
    if flow.is_continue() {
        let _ = rows.try_for_each(show);
    }
    Ok(())
}

impl Tree for Layers {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.buffered(key, 0).map_or_else(|| self.tables.get(key), Ok)
    }

    fn scan(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) -> Result<(), StoreError> {
        if range.is_empty() {
            return Ok(());
        }

        // Feeds read their items one by one. Unlike a scan, a lookup skips most tables.
        if let (Bound::Included(key), true) = (&range.start, range.start == range.end) {
            let _ = self.get(key)?.map(|value| visit(key, &value));
            return Ok(());
        }

        let tables = |visit: Visit<'_>| self.scan_tables(range, direction, visit);
        let older = |visit: Visit<'_>| {
            if self.flushing.rows() == 0 {
                return tables(visit);
            }
            let mut is_removed = self.active.removal_test(direction);
            let mut visit = |key: &[u8], value: &[u8]| {
                if is_removed(key) { Flow::Continue(()) } else { visit(key, value) }
            };
            scan_over(&self.flushing, (range, direction), &mut visit, tables)
        };
        scan_over(&self.active, (range, direction), visit, older).map_err(|error| self.tables.error(&error))
    }

    fn snapshot(&self) -> Arc<dyn Tree> {
        Arc::new(self.clone())
    }

    /// The number of keys includes those in buffers; the size does not.
    fn estimate(&self) -> (u64, u64) {
        let engine = self.tables.tree.as_ref().map(|tree| &tree.tree);
        let (rows, bytes) = engine.map_or((0, 0), |engine| (engine.approximate_len(), engine.disk_space()));
        ((rows + self.active.rows() + self.flushing.rows()) as u64, bytes)
    }
}
