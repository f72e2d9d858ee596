//! One keyspace on disk: a buffer with its latest rows, the buffer that is being flushed, and the engine's tables. This
//! module reads through these layers, and moves rows down. `writer` decides when.
//!
//! Readers hold the set of tables that they read. So they never wait while the engine syncs the next set, and a merge
//! need not keep old rows for them.

use super::buffer::{Buffer, Row};
use super::catalog::{NamedTree, TABLE_BYTES};
use super::disk::reason;
use super::locked;
use bytes::Bytes;
use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::{AbstractTree, InternalValue, SeqNo, ValueType};
use ringwork_core::module::store::{Direction, Flow, KeyRange, StoreError, Tree, Visit};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// After this many searches through unsorted rows, it is cheaper to sort them.
const UNSORTED_SEARCHES_MAX: u32 = 256;

type Find = dyn Fn(&[u8]) -> lsm_tree::Result<Option<InternalValue>> + Send + Sync;
type Scan = dyn Fn(&KeyRange, Direction, Visit<'_>) -> lsm_tree::Result<()> + Send + Sync;

/// A set of tables. Closures hold it, because the engine does not export its type.
struct Tables {
    version: u64,
    find: Box<Find>,
    scan: Box<Scan>,
    /// Keeps the files of a dropped keyspace while they are read.
    engine: Arc<NamedTree>,
}

impl Tables {
    fn current(engine: &Arc<NamedTree>) -> Arc<Self> {
        let levels = engine.tree.current_version();
        let version = levels.id();
        let find = move |key: &[u8]| {
            let hash = Filter::get_hash(key);
            let runs = levels.iter_levels().flat_map(|level| level.iter());
            let mut tables = runs.filter_map(|run| run.get_for_key(key));
            tables.find_map(|table| table.get(key, SeqNo::MAX, hash).transpose()).transpose()
        };

        let all = engine.tree.get_version_history_lock().latest_version();
        let scan = move |range: &KeyRange, direction, visit: Visit<'_>| {
            let bounds = range.bounds();
            let mut rows =
                lsm_tree::Tree::create_internal_range::<&[u8], _>(all.clone(), &bounds, SeqNo::MAX, None);
            while let Some(row) = next_of(&mut rows, direction).transpose()? {
                if visit(&row.key.user_key, &row.value).is_break() {
                    break;
                }
            }
            Ok(())
        };
        Arc::new(Self { version, find: Box::new(find), scan: Box::new(scan), engine: engine.clone() })
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let found = (self.find)(key).map_err(|error| self.error(error))?;
        Ok(found.filter(|row| !row.is_tombstone()).map(|row| Bytes::copy_from_slice(&row.value)))
    }

    fn error(&self, error: lsm_tree::Error) -> StoreError {
        StoreError::Damaged(format!("reading in {}: {}", self.engine.path().display(), reason(&error.into())))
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
struct Layers {
    active: Arc<Buffer>,
    flushing: Arc<Buffer>,
    tables: Arc<Tables>,
}

impl Layers {
    fn buffered(&self, key: &[u8], unsorted_rows: usize) -> Option<Option<Bytes>> {
        let value = self.active.get(key, unsorted_rows).or_else(|| self.flushing.get(key, 0))?;
        Some(value.map(Bytes::copy_from_slice))
    }
}

/// Scans a buffer together with the layers below it.
fn scan_over(
    buffer: &Buffer,
    (range, direction): (&KeyRange, Direction),
    visit: Visit<'_>,
    below: impl FnOnce(Visit<'_>) -> lsm_tree::Result<()>,
) -> lsm_tree::Result<()> {
    let mut rows = buffer.range(range);
    let mut rows = std::iter::from_fn(|| next_of(&mut rows, direction)).peekable();
    if rows.peek().is_none() {
        return below(visit);
    }

    let mut show = |(key, value): Row<'_>| value.map_or(Flow::Continue(()), |value| visit(key, value));
    let mut show_through = |key: &[u8], value: &[u8]| {
        let is_due =
            |row: &Row<'_>| if direction == Direction::Ascending { row.0 <= key } else { row.0 >= key };
        while let Some(row) = rows.next_if(is_due) {
            show(row)?;
            if row.0 == key {
                return Flow::Continue(());
            }
        }
        show((key, Some(value)))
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

        let tables = |visit: Visit<'_>| (self.tables.scan)(range, direction, visit);
        let older = |visit: Visit<'_>| scan_over(&self.flushing, (range, direction), visit, tables);
        scan_over(&self.active, (range, direction), visit, older).map_err(|error| self.tables.error(error))
    }

    fn snapshot(&self) -> Arc<dyn Tree> {
        Arc::new(self.clone())
    }

    /// The number of keys includes those in buffers; the size does not.
    fn estimate(&self) -> (u64, u64) {
        let engine = &self.tables.engine.tree;
        ((engine.approximate_len() + self.active.rows() + self.flushing.rows()) as u64, engine.disk_space())
    }
}

struct State {
    layers: Layers,
    /// The last commit that has added rows, and their number. They are hidden until that commit is visible.
    last_commit: (u64, usize),
    unsorted_searches: u32,
}

pub(super) struct DiskKeyspace {
    pub(super) engine: Arc<NamedTree>,
    pub(super) slot: usize,
    /// The removals since the keyspace was rewritten.
    pub(super) removals: AtomicU64,
    /// No other merge can run meanwhile, so none is tried or awaited.
    pub(super) is_rewritten: AtomicBool,
    /// Held for a whole flush.
    pub(super) flush_lock: Mutex<()>,
    /// Keeps an older set of tables from replacing a newer one.
    tables_lock: Mutex<()>,
    /// The store's last commit that has added its writes to all keyspaces.
    visible: Arc<AtomicU64>,
    state: Mutex<State>,
}

impl DiskKeyspace {
    pub(super) fn new(engine: Arc<NamedTree>, slot: usize, buffer: Buffer, visible: Arc<AtomicU64>) -> Self {
        let layers =
            Layers { active: Arc::new(buffer), flushing: Arc::default(), tables: Tables::current(&engine) };
        let state = Mutex::new(State { layers, last_commit: (0, 0), unsorted_searches: 0 });
        let (removals, is_rewritten, flush_lock, tables_lock) = Default::default();
        Self { engine, slot, removals, is_rewritten, flush_lock, tables_lock, visible, state }
    }

    /// Adds a row of a commit. Returns true if [`Self::sort`] should be called after that commit.
    pub(super) fn add(&self, sequence: u64, row: Row<'_>) -> bool {
        if row.1.is_none() {
            self.removals.fetch_add(1, Ordering::Relaxed);
        }

        let mut state = locked(&self.state);
        let (last, rows) = state.last_commit;
        state.last_commit = (sequence, if last == sequence { rows + 1 } else { 1 });
        Arc::make_mut(&mut state.layers.active).push(row)
    }

    /// The number of unsorted rows that readers see.
    fn visible_rows(&self, state: &State) -> usize {
        let (sequence, rows) = state.last_commit;
        let hidden = if sequence > self.visible.load(Ordering::Acquire) { rows } else { 0 };
        state.layers.active.unsorted_rows() - hidden
    }

    /// Sorts in the committed rows. A scan that comes earlier does that itself.
    pub(super) fn sort(&self) {
        drop(self.sorted());
    }

    fn sorted(&self) -> MutexGuard<'_, State> {
        let mut state = locked(&self.state);
        let count = self.visible_rows(&state);
        if count > 0 {
            Arc::make_mut(&mut state.layers.active).sort(count);
        }
        state.unsorted_searches = 0;
        state
    }

    fn layers(&self) -> Layers {
        self.sorted().layers.clone()
    }

    /// Begins a new buffer. To be called between two commits, and followed by [`Self::write_table`].
    pub(super) fn freeze(&self) {
        let mut state = self.sorted();
        debug_assert!(state.layers.active.unsorted_rows() == 0 && state.layers.flushing.rows() == 0);
        state.layers.flushing = std::mem::take(&mut state.layers.active);
    }

    /// Writes the frozen buffer to a table. Its rows get the number of the last commit before it was frozen, so a start
    /// knows which commits the keyspace has.
    pub(super) fn write_table(&self, sequence: u64) -> lsm_tree::Result<()> {
        let frozen = locked(&self.state).layers.flushing.clone();
        let rows = frozen.range(&KeyRange::all()).map(|(key, value)| {
            let kind = if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
            Ok(InternalValue::from_components(key, value.unwrap_or_default(), sequence, kind))
        });
        if let Some((tables, _)) = self.engine.tree.flush_to_tables(rows)? {
            self.engine.tree.register_tables(&tables, None, None, &[], SeqNo::MAX)?;
        }

        self.use_current_tables();
        locked(&self.state).layers.flushing = Arc::default();
        Ok(())
    }

    /// Does one merge, if one is due. Returns whether the tables have changed.
    pub(super) fn merge(&self) -> lsm_tree::Result<bool> {
        let tree = &self.engine.tree;
        let before = tree.current_version().id();
        self.engine.merge()?;
        self.use_current_tables();
        Ok(tree.current_version().id() != before)
    }

    /// Merges all tables, which drops removed rows.
    pub(super) fn rewrite(&self) -> lsm_tree::Result<()> {
        if self.engine.tree.table_count() > 0 {
            self.engine.tree.major_compact(TABLE_BYTES, SeqNo::MAX)?;
        }
        self.use_current_tables();
        Ok(())
    }

    /// Lets reads use the engine's latest tables. The files of the others are removed when nobody reads them.
    fn use_current_tables(&self) {
        let (_alone, tree) = (locked(&self.tables_lock), &self.engine.tree);
        // Dropped last, because removing files under the lock of the state would hold up commits.
        let before = locked(&self.state).layers.tables.clone();
        if before.version != tree.current_version().id() {
            let tables = Tables::current(&self.engine);
            locked(&self.state).layers.tables = tables;
        }
    }
}

impl Tree for DiskKeyspace {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let mut state = locked(&self.state);
        state.unsorted_searches += 1;
        if state.unsorted_searches > UNSORTED_SEARCHES_MAX {
            drop(state);
            state = self.sorted();
        }
        if let Some(value) = state.layers.buffered(key, self.visible_rows(&state)) {
            return Ok(value);
        }

        let tables = state.layers.tables.clone();
        drop(state);
        tables.get(key)
    }

    fn scan(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) -> Result<(), StoreError> {
        self.layers().scan(range, direction, visit)
    }

    fn snapshot(&self) -> Arc<dyn Tree> {
        Arc::new(self.layers())
    }

    fn estimate(&self) -> (u64, u64) {
        let layers = locked(&self.state).layers.clone();
        layers.estimate()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::engine::disk::{DiskOptions, DiskStore};
    use ringwork_core::module::store::{KeyspaceId, Store, Write};

    #[test]
    fn many_searches_sort_only_visible_rows() {
        let directory = tempfile::tempdir().unwrap();
        let options = DiskOptions { directory: directory.path().join("store"), cache_bytes: 1 << 20 };
        let store = DiskStore::open(&options, false).unwrap();
        let tree = store.open(&KeyspaceId::Node).unwrap().slot;
        store.commit(&mut vec![Write { tree, key: "key".into(), value: Some("old".into()) }]).unwrap();

        let keyspace = store.writer().keyspace(&KeyspaceId::Node.to_string()).unwrap();
        keyspace.add(store.writer().last_sequence() + 1, (b"key", Some(b"under way")));
        for _ in 0..=UNSORTED_SEARCHES_MAX {
            assert_eq!(keyspace.get(b"key").unwrap().unwrap(), "old");
        }
        assert_eq!(locked(&keyspace.state).layers.active.unsorted_rows(), 1);
    }
}
