//! An in-memory store that behaves like a disk in a crash: commits that were not synced can be lost on demand. For
//! tests, simulations and trial runs. Its data is lost when the process ends.

use super::{
    Direction, Flow, KeyRange, KeyspaceId, OpenTree, Store, StoreError, Tree, TreeSlot, Visit, Write,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

type Map = BTreeMap<Bytes, Bytes>;

/// A store in memory. Clones share the data, so a clone can outlive the simulated node whose disk it is.
#[derive(Clone, Default)]
pub struct MemoryStore(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    slots: Vec<Option<(KeyspaceId, Arc<Cell>)>>,
    /// For each commit since the last sync, oldest first: the old values, to be restored if the machine crashes.
    unsynced: Vec<Vec<(TreeSlot, Bytes, Option<Bytes>)>>,
    /// Crashes will not be simulated, so old values are not kept.
    never_crashes: bool,
}

#[derive(Default)]
struct Cell(RwLock<Arc<Map>>);

impl Cell {
    fn read(&self) -> Arc<Map> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn replace(&self, key: &Bytes, value: Option<Bytes>) -> Option<Bytes> {
        let mut guard = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let map = Arc::make_mut(&mut guard);
        match value {
            Some(value) => map.insert(key.clone(), value),
            None => map.remove(key),
        }
    }
}

impl MemoryStore {
    /// An empty store.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty store that cannot simulate crashes, and saves the memory which that would take.
    pub fn without_crashes() -> Self {
        let store = Self::default();
        store.inner().never_crashes = true;
        store
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Simulates a power loss: all commits since the last sync are lost.
    pub fn lose_unsynced(&self) {
        self.lose_unsynced_but(0);
    }

    /// Simulates a power loss after the disk had written the first `kept` commits since the last sync; the later ones
    /// are lost. A journal is written in order, so only its end can be lost.
    pub fn lose_unsynced_but(&self, kept: usize) {
        let mut inner = self.inner();
        let commits = std::mem::take(&mut inner.unsynced);
        for (slot, key, old) in commits.into_iter().skip(kept).flatten().rev() {
            if let Some(Some((_, cell))) = inner.slots.get(slot.0 as usize) {
                cell.replace(&key, old);
            }
        }
    }

    /// Simulates a disk that was replaced by an empty one.
    pub fn lose_everything(&self) {
        let mut inner = self.inner();
        inner.unsynced.clear();
        inner.slots.clear();
    }

    /// An independent copy of the current content.
    pub fn copy(&self) -> Self {
        let copied = Self::default();
        let of =
            |(id, cell): &(KeyspaceId, Arc<Cell>)| (id.clone(), Arc::new(Cell(RwLock::new(cell.read()))));
        copied.inner().slots = self.inner().slots.iter().map(|slot| slot.as_ref().map(of)).collect();
        copied
    }

    /// Replaces the content with that of `copy`.
    pub fn put_back(&self, copy: &Self) {
        let slots = copy.copy().inner().slots.split_off(0);
        let mut inner = self.inner();
        inner.unsynced.clear();
        inner.slots = slots;
    }

    /// The number of commits since the last sync.
    pub fn unsynced_commits(&self) -> usize {
        self.inner().unsynced.len()
    }
}

impl Store for MemoryStore {
    fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError> {
        let mut inner = self.inner();
        let found = inner.slots.iter().position(|s| s.as_ref().is_some_and(|(id, _)| id == keyspace));
        let position = found.unwrap_or_else(|| {
            inner.slots.push(Some((keyspace.clone(), Arc::default())));
            inner.slots.len() - 1
        });
        let cell = match inner.slots.get(position) {
            Some(Some((_, cell))) => cell.clone(),
            _ => Arc::default(),
        };
        Ok(OpenTree { slot: TreeSlot(position as u32), tree: Arc::new(LiveTree(cell)) })
    }

    fn keyspaces(&self) -> Result<Vec<KeyspaceId>, StoreError> {
        let mut ids: Vec<_> = self.inner().slots.iter().flatten().map(|(id, _)| id.clone()).collect();
        ids.sort();
        Ok(ids)
    }

    fn commit(&self, writes: &mut Vec<Write>) -> Result<(), StoreError> {
        let mut inner = self.inner();
        let mut undo = Vec::with_capacity(if inner.never_crashes { 0 } else { writes.len() });
        for write in writes.drain(..) {
            if let Some(Some((_, cell))) = inner.slots.get(write.tree.0 as usize) {
                let old = cell.replace(&write.key, write.value);
                if !inner.never_crashes {
                    undo.push((write.tree, write.key, old));
                }
            }
        }
        if !undo.is_empty() {
            inner.unsynced.push(undo);
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.inner().unsynced.clear();
        Ok(())
    }

    fn drop_keyspace(&self, keyspace: &KeyspaceId) -> Result<(), StoreError> {
        for slot in &mut self.inner().slots {
            if slot.as_ref().is_some_and(|(id, _)| id == keyspace) {
                *slot = None;
            }
        }
        Ok(())
    }
}

struct LiveTree(Arc<Cell>);

impl Tree for LiveTree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.0.read().get(key).cloned())
    }

    fn scan(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) -> Result<(), StoreError> {
        scan_map(&self.0.read(), range, direction, visit);
        Ok(())
    }

    fn snapshot(&self) -> Arc<dyn Tree> {
        Arc::new(SnapshotTree(self.0.read()))
    }
}

struct SnapshotTree(Arc<Map>);

impl Tree for SnapshotTree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) -> Result<(), StoreError> {
        scan_map(&self.0, range, direction, visit);
        Ok(())
    }

    fn snapshot(&self) -> Arc<dyn Tree> {
        Arc::new(Self(self.0.clone()))
    }
}

fn scan_map(map: &Map, range: &KeyRange, direction: Direction, visit: Visit<'_>) {
    if range.is_empty() {
        return;
    }
    let (start, end): (Bound<&[u8]>, Bound<&[u8]>) = range.bounds();
    let mut entries = map.range::<[u8], _>((start, end));
    loop {
        let next = match direction {
            Direction::Ascending => entries.next(),
            Direction::Descending => entries.next_back(),
        };
        match next {
            Some((key, value)) if visit(key, value) == Flow::Continue(()) => {}
            _ => return,
        }
    }
}
