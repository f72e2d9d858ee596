//! One keyspace on disk: a buffer with its latest rows, the buffer that is being flushed, and the engine's tables. This
//! module reads through these layers, and moves rows down. `writer` decides when.
//!
//! Readers hold the set of tables that they read. So they never wait while the engine syncs the next set, and a merge
//! need not keep old rows for them.

use super::buffer::{Buffer, Row};
use super::catalog::{Catalog, DiskTree, Name, Needed, TABLE_BYTES};
use super::format::Salt;
use super::verify::{Fault, Source, TableFile};
use bytes::Bytes;
use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::{AbstractTree, InternalValue, SeqNo, ValueType};
use ringwork_core::module::store::{Direction, Flow, KeyRange, StoreError, Tree, Visit};
use ringwork_platform::locks::locked;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

/// After this many searches through unsorted rows, it is cheaper to sort them.
const UNSORTED_SEARCHES_MAX: u32 = 256;

type Find = dyn Fn(&[u8]) -> lsm_tree::Result<Option<InternalValue>> + Send + Sync;
type Scan = dyn Fn(&KeyRange, Direction, Visit<'_>) -> lsm_tree::Result<()> + Send + Sync;

/// What all keyspaces of a store share.
#[derive(Default)]
pub(super) struct Signals {
    /// The last commit that has added its writes to all keyspaces. No row in a table has a higher number.
    pub(super) visible: AtomicU64,
    /// A keyspace may be damaged.
    pub(super) has_damage: AtomicBool,
}

impl Signals {
    pub(super) fn after(sequence: u64) -> Self {
        Self { visible: AtomicU64::new(sequence), has_damage: AtomicBool::new(false) }
    }
}

/// Whether the tables of a keyspace are damaged. A salvage begins a new one, so that readers of the old tables do not
/// report their damage again.
pub(super) struct Health {
    signals: Arc<Signals>,
    cause: OnceLock<String>,
    /// Tables are gone, so a row that is in none may still exist.
    has_lost_tables: bool,
    /// The rows are wrong, which a later check of the files would not show.
    is_condemned: AtomicBool,
}

impl Health {
    pub(super) fn new(signals: &Arc<Signals>, has_lost_tables: bool) -> Arc<Self> {
        let (cause, is_condemned) = Default::default();
        Arc::new(Self { signals: signals.clone(), cause, has_lost_tables, is_condemned })
    }

    pub(super) fn cause(&self) -> Option<&str> {
        self.cause.get().map(String::as_str)
    }

    pub(super) fn note_damage(&self, cause: String) {
        let _ = self.cause.set(cause);
        self.signals.has_damage.store(true, Ordering::SeqCst);
    }

    pub(super) fn condemn(&self, cause: String) {
        self.is_condemned.store(true, Ordering::Relaxed);
        self.note_damage(cause);
    }

    /// Whether the start has kept its damaged files already.
    pub(super) fn has_lost_tables(&self) -> bool {
        self.has_lost_tables
    }
}

/// A set of tables. Closures hold it, because the engine does not export its type.
struct Tables {
    version: u64,
    find: Box<Find>,
    scan: Box<Scan>,
    /// `None` before the first flush. It keeps the files of a dropped keyspace while they are read.
    tree: Option<Arc<DiskTree>>,
    health: Arc<Health>,
}

/// On some kinds of damage the engine panics.
fn guarded<T>(read: impl FnOnce() -> lsm_tree::Result<T>) -> lsm_tree::Result<T> {
    catch_unwind(AssertUnwindSafe(read)).unwrap_or(Err(lsm_tree::Error::Unrecoverable))
}

impl Tables {
    fn current(tree: Option<Arc<DiskTree>>, health: Arc<Health>) -> Arc<Self> {
        let Some(engine) = tree.as_ref().map(|tree| &tree.tree).filter(|_| !health.has_lost_tables) else {
            let is_lost = health.has_lost_tables;
            let result = move || if is_lost { Err(lsm_tree::Error::Unrecoverable) } else { Ok(()) };
            let find = Box::new(move |_: &[u8]| result().map(|()| None));
            let scan = Box::new(move |_: &KeyRange, _, _: Visit<'_>| result());
            return Arc::new(Self { version: 0, find, scan, tree, health });
        };

        let levels = engine.current_version();
        let version = levels.id();
        let find = move |key: &[u8]| {
            let hash = Filter::get_hash(key);
            let runs = levels.iter_levels().flat_map(|level| level.iter());
            let mut tables = runs.filter_map(|run| run.get_for_key(key));
            guarded(|| tables.find_map(|table| table.get(key, SeqNo::MAX, hash).transpose()).transpose())
        };

        let all = engine.get_version_history_lock().latest_version();
        let scan = move |range: &KeyRange, direction, visit: Visit<'_>| {
            let bounds = range.bounds();
            let mut rows =
                lsm_tree::Tree::create_internal_range::<&[u8], _>(all.clone(), &bounds, SeqNo::MAX, None);
            while let Some(row) = guarded(|| next_of(&mut rows, direction).transpose())? {
                if visit(&row.key.user_key, &row.value).is_break() {
                    break;
                }
            }
            Ok(())
        };
        Arc::new(Self { version, find: Box::new(find), scan: Box::new(scan), tree, health })
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let found = (self.find)(key).map_err(|error| self.error(&error))?;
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

struct State {
    layers: Layers,
    /// The last commit that has added rows, and their number. They are hidden until that commit is visible.
    last_commit: (u64, usize),
    unsorted_searches: u32,
}

pub(super) struct DiskKeyspace {
    pub(super) name: String,
    /// Names it in the journals, and its directory. A salvage gives it another one, under the lock of commits.
    pub(super) number: AtomicU64,
    pub(super) slot: usize,
    /// The removals since the keyspace was rewritten.
    pub(super) removals: AtomicU64,
    /// No other merge can run meanwhile, so none is tried or awaited.
    pub(super) is_rewritten: AtomicBool,
    /// Held for a whole flush.
    pub(super) flush_lock: Mutex<()>,
    /// Keeps an older set of tables from replacing a newer one.
    tables_lock: Mutex<()>,
    signals: Arc<Signals>,
    state: Mutex<State>,
}

impl DiskKeyspace {
    pub(super) fn new(
        name: String,
        number: u64,
        slot: usize,
        tree: Option<Arc<DiskTree>>,
        buffer: Buffer,
        health: Arc<Health>,
    ) -> Self {
        let signals = health.signals.clone();
        let layers = Layers {
            active: Arc::new(buffer),
            flushing: Arc::default(),
            tables: Tables::current(tree, health),
        };
        let state = Mutex::new(State { layers, last_commit: (0, 0), unsorted_searches: 0 });

        let (removals, is_rewritten, flush_lock, tables_lock) = Default::default();
        let number = AtomicU64::new(number);
        Self { name, number, slot, removals, is_rewritten, flush_lock, tables_lock, signals, state }
    }

    fn tables(&self) -> Arc<Tables> {
        locked(&self.state).layers.tables.clone()
    }

    pub(super) fn tree(&self) -> Option<Arc<DiskTree>> {
        self.tables().tree.clone()
    }

    /// A figure of its tables; 0 without any.
    pub(super) fn figure<T: Default>(&self, of: impl FnOnce(&lsm_tree::AnyTree) -> T) -> T {
        self.tree().map_or_else(T::default, |tree| of(&tree.tree))
    }

    pub(super) fn health(&self) -> Arc<Health> {
        self.tables().health.clone()
    }

    /// Its entry in the list of keyspaces.
    pub(super) fn entry(&self) -> Name {
        let tables = self.tables();
        let is_lost = tables.health.has_lost_tables || tables.health.is_condemned.load(Ordering::Relaxed);
        Name {
            text: self.name.clone(),
            needed: if is_lost { Needed::Lost } else { Needed::Version(tables.version) },
        }
    }

    /// The rows that are in no table. No flush may be under way.
    pub(super) fn buffer(&self) -> Arc<Buffer> {
        self.sorted().layers.active.clone()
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
        let hidden = if sequence > self.signals.visible.load(Ordering::Acquire) { rows } else { 0 };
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
    pub(super) fn write_table(&self, catalog: &Catalog, salt: Salt, sequence: u64) -> lsm_tree::Result<()> {
        let create = || catalog.create(self.number.load(Ordering::Relaxed), &self.name, salt);
        let tree = self.tree().map_or_else(create, Ok)?;

        let frozen = locked(&self.state).layers.flushing.clone();
        let rows = frozen.range(&KeyRange::all()).map(|(key, value)| {
            let kind = if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
            Ok(InternalValue::from_components(key, value.unwrap_or_default(), sequence, kind))
        });
        tree.add_table(rows)?;

        self.use_current_tables(&tree);
        locked(&self.state).layers.flushing = Arc::default();
        Ok(())
    }

    /// Does one merge, if one is due. Returns whether the tables have changed.
    pub(super) fn merge(&self) -> lsm_tree::Result<bool> {
        self.reorganize(|tree| tree.merge(&self.name))
    }

    /// Merges all tables, which drops removed rows.
    pub(super) fn rewrite(&self) -> lsm_tree::Result<()> {
        let rewrite = |tree: &DiskTree| match tree.tree.table_count() {
            0 => Ok(()),
            _ => tree.tree.major_compact(TABLE_BYTES, SeqNo::MAX),
        };
        self.reorganize(rewrite).map(drop)
    }

    /// A step that meets damage is no failure of the store. The keyspace is left alone until it is salvaged.
    fn reorganize(&self, step: impl FnOnce(&DiskTree) -> lsm_tree::Result<()>) -> lsm_tree::Result<bool> {
        let (tree, health) = {
            let tables = self.tables();
            (tables.tree.clone(), tables.health.clone())
        };
        let Some(tree) = tree.filter(|_| health.cause().is_none()) else { return Ok(false) };

        // After a panic the engine may refuse to name its tables.
        let before = tree.tree.current_version();
        if let Err(error) = guarded(|| step(&tree)) {
            let mut tables = before.iter_tables().map(TableFile::of);
            let Err(Fault::Damaged(cause)) =
                tables.try_for_each(|table| table.check(Source::Cache, &mut |_| true))
            else {
                return Err(error);
            };
            health.note_damage(cause);
            return Ok(false);
        }

        self.use_current_tables(&tree);
        Ok(tree.tree.current_version().id() != before.id())
    }

    /// Lets reads use the engine's latest tables. The files of the others are removed when nobody reads them.
    fn use_current_tables(&self, tree: &Arc<DiskTree>) {
        let _alone = locked(&self.tables_lock);
        // Dropped last, because removing files under the lock of the state would hold up commits.
        let before = self.tables();
        let is_replaced = before.tree.as_ref().is_some_and(|current| !Arc::ptr_eq(current, tree));
        if !is_replaced && (before.tree.is_none() || before.version != tree.tree.current_version().id()) {
            let tables = Tables::current(Some(tree.clone()), before.health.clone());
            locked(&self.state).layers.tables = tables;
        }
    }

    /// Goes on with the salvaged tables. The caller holds the old tree, and the lock of commits.
    pub(super) fn replace_tree(&self, number: u64, tree: Arc<DiskTree>, health: Arc<Health>) {
        let _alone = locked(&self.tables_lock);
        let tables = Tables::current(Some(tree), health);
        locked(&self.state).layers.tables = tables;
        self.number.store(number, Ordering::Relaxed);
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
    use crate::engine::disk::{DiskOptions, DiskStore};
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
