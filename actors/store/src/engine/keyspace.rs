//! One keyspace on disk: a buffer with its latest rows, the buffer that is being flushed, and the engine's tables. This
//! module moves rows down through these `layers`, and `writer` decides when.
//!
//! Readers hold the set of tables that they read. So they never wait while the engine syncs the next set, and a merge
//! need not keep old rows for them.

use super::buffer::{Buffer, Row};
use super::catalog::{Catalog, DiskTree, Name, Needed, TABLE_BYTES, is_disk_full};
use super::format::Salt;
use super::layers::{Layers, Tables, guarded, row_bytes};
use super::verify::{Fault, Source, TableFile};
use bytes::Bytes;
use lsm_tree::{AbstractTree, InternalValue, SeqNo, ValueType};
use ringwork_core::module::store::{Direction, Flow, KeyRange, StoreError, Tree, Visit};
use ringwork_platform::locks::locked;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

/// After this many searches through unsorted rows, it is cheaper to sort them.
const UNSORTED_SEARCHES_MAX: u32 = 256;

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
    /// Its last merge had no room, so no flush waits for one.
    pub(super) is_merge_postponed: AtomicBool,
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
            gaps: Arc::default(),
            revision: 0,
        };
        let state = Mutex::new(State { layers, last_commit: (0, 0), unsorted_searches: 0 });

        let (removals, is_rewritten, is_merge_postponed, flush_lock, tables_lock) = Default::default();
        let number = AtomicU64::new(number);
        Self {
            name,
            number,
            slot,
            removals,
            is_rewritten,
            is_merge_postponed,
            flush_lock,
            tables_lock,
            signals,
            state,
        }
    }

    pub(super) fn tables(&self) -> Arc<Tables> {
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
            state.layers.revision += 1;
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

    /// Undoes [`Self::freeze`]. To be called between two commits.
    pub(super) fn thaw(&self) {
        let layers = &mut self.sorted().layers;
        let newer = std::mem::replace(&mut layers.active, std::mem::take(&mut layers.flushing));
        let buffer = Arc::make_mut(&mut layers.active);
        for row in newer.range(&KeyRange::all()) {
            if buffer.push(row) {
                buffer.sort(buffer.unsorted_rows());
            }
        }
        buffer.sort(buffer.unsorted_rows());
        layers.revision += 1;
    }

    /// The size of the rows that a flush would write. Rows that were replaced in the buffer do not count.
    pub(super) fn buffered_bytes(&self) -> u64 {
        let buffer = self.layers().active;
        buffer.range(&KeyRange::all()).map(|(key, value)| row_bytes(key, value.unwrap_or_default())).sum()
    }

    /// The size of its tables after a flush and a rewrite. This reads all rows.
    pub(super) fn live_bytes(&self) -> Result<u64, StoreError> {
        let layers = self.layers();
        let mut live_bytes = 0;
        layers.scan(&KeyRange::all(), Direction::Ascending, &mut |key, value| {
            live_bytes += row_bytes(key, value);
            Flow::Continue(())
        })?;

        // The new tables are compressed as well as the old ones.
        let (plain_bytes, table_bytes) = (layers.tables.plain_bytes()?, layers.estimate().1);
        let compressed = u128::from(live_bytes) * u128::from(table_bytes) / u128::from(plain_bytes.max(1));
        Ok(if plain_bytes == 0 { live_bytes } else { compressed as u64 })
    }

    /// The last commit that has written to it in this run.
    pub(super) fn last_commit(&self) -> u64 {
        locked(&self.state).last_commit.0
    }

    /// Writes the frozen buffer to a table. Its rows get the number of the last commit before it was frozen, so a start
    /// knows which commits the keyspace has.
    pub(super) fn write_table(&self, catalog: &Catalog, salt: Salt, sequence: u64) -> lsm_tree::Result<()> {
        let create = || catalog.create(self.number.load(Ordering::Relaxed), &self.name, salt);
        let tree = self.tree().map_or_else(create, Ok)?;

        let frozen = locked(&self.state).layers.flushing.clone();
        let tables = self.tables();

        // A row that has come and gone within one buffer needs no tombstone. One row stays to record the commit.
        let is_needed = |(key, value): &Row<'_>| value.is_some() || tables.may_have(key);
        let mut needed = frozen.range(&KeyRange::all()).filter(is_needed);
        let first = needed.next().or_else(|| frozen.range(&KeyRange::all()).next());
        let rows = first.into_iter().chain(needed).map(|(key, value)| {
            let kind = if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
            Ok(InternalValue::from_components(key, value.unwrap_or_default(), sequence, kind))
        });
        tree.writing(|| tree.add_table(rows)).inspect_err(|error| {
            if is_disk_full(error) && tables.tree.is_none() {
                tree.remove();
            }
        })?;

        self.use_current_tables(&tree);

        // The earlier gaps hold for as long as the frozen buffer hides the rows of its table.
        let gaps = locked(&self.state).layers.gaps.clone();
        let gaps = Arc::new(gaps.after_flush(&frozen));
        let layers = &mut locked(&self.state).layers;
        (layers.flushing, layers.gaps) = (Arc::default(), gaps);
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
        if let Err(error) = tree.writing(|| guarded(|| step(&tree))) {
            if is_disk_full(&error) {
                return Err(error);
            }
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
        let layers = &mut locked(&self.state).layers;
        (layers.tables, layers.gaps) = (tables, Arc::default());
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
    fn a_flush_that_is_undone_keeps_its_rows_below_the_later_ones() {
        let directory = tempfile::tempdir().unwrap();
        let options = DiskOptions { directory: directory.path().join("store"), cache_bytes: 1 << 20 };
        let store = DiskStore::open(&options, false).unwrap();
        let tree = store.open(&KeyspaceId::Node).unwrap().slot;
        let keyspace = store.writer().keyspace(&KeyspaceId::Node.to_string()).unwrap();
        let write = |key: &'static str, value: Option<&'static str>| {
            store.commit(&mut vec![Write { tree, key: key.into(), value: value.map(Into::into) }]).unwrap();
        };

        let keys = ["kept", "changed", "removed"];
        keys.iter().for_each(|key| write(key, Some("old")));
        keyspace.freeze();
        write("changed", Some("new"));
        write("removed", None);
        keyspace.thaw();

        let read = || keys.map(|key| keyspace.get(key.as_bytes()).unwrap());
        assert_eq!(read(), [Some("old".into()), Some("new".into()), None]);
        store.flush(&KeyspaceId::Node);
        assert_eq!(read(), [Some("old".into()), Some("new".into()), None]);
    }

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
