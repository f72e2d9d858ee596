//! A store that keeps the keyspaces of some services in memory, and passes all others on to the node's store. So
//! transfers and repairs treat both kinds alike. Unlike in core's store for tests, a write after a snapshot copies only
//! a few nodes of a tree, however large the keyspace is.

use arc_swap::ArcSwap;
use bytes::Bytes;
use ringwork_core::module::store::{
    AfterCommit, Direction, Flow, HeldBack, InlineKey, KeyRange, KeyspaceId, OpenTree, Store, StoreError,
    Tree, TreeSlot, Visit, Write,
};
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The slots of keyspaces in memory begin here.
const FIRST_SLOT: u32 = 1 << 31;

type Map = imbl::OrdMap<InlineKey, Bytes>;

/// Whether a write goes to memory, so that nothing reaches the disk.
pub(super) fn is_in_memory(write: &Write) -> bool {
    write.tree.0 >= FIRST_SLOT
}

/// A store that keeps the keyspaces of some services in memory, and passes the others on to the node's store.
pub struct WithMemory {
    disk: Arc<dyn Store>,
    services: Vec<&'static str>,
    /// The keyspaces by their slots. A slot is used only once.
    trees: ArcSwap<BTreeMap<u32, Arc<Rows>>>,
    slots: Mutex<BTreeMap<KeyspaceId, u32>>,
    next_slot: AtomicU32,
}

#[derive(Default)]
struct Rows(Mutex<Map>);

impl WithMemory {
    /// Returns the name of a service instead if it has rows on disk. They would be hidden.
    pub fn over(
        disk: Arc<dyn Store>,
        services: Vec<&'static str>,
    ) -> Result<Result<Self, String>, StoreError> {
        let (trees, slots) = Default::default();
        let store = Self { disk, services, trees, slots, next_slot: AtomicU32::new(FIRST_SLOT) };

        for keyspace in store.disk.keyspaces()?.into_iter().filter(|keyspace| store.keeps(keyspace)) {
            let mut has_rows = false;
            store.disk.open(&keyspace)?.tree.scan(&KeyRange::all(), Direction::Ascending, &mut |_, _| {
                has_rows = true;
                Flow::Break(())
            })?;
            match keyspace {
                KeyspaceId::Vnode { service, .. } if has_rows => return Ok(Err(service)),
                _ => store.disk.drop_keyspace(&keyspace)?,
            }
        }
        Ok(Ok(store))
    }

    fn keeps(&self, keyspace: &KeyspaceId) -> bool {
        matches!(keyspace, KeyspaceId::Vnode { service, .. } if self.services.contains(&service.as_str()))
    }

    /// The caller holds the lock of the slots.
    fn change_trees(&self, change: impl FnOnce(&mut BTreeMap<u32, Arc<Rows>>)) {
        let mut trees = BTreeMap::clone(&self.trees.load());
        change(&mut trees);
        self.trees.store(Arc::new(trees));
    }
}

impl Store for WithMemory {
    fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError> {
        if !self.keeps(keyspace) {
            return self.disk.open(keyspace);
        }

        let mut slots = locked(&self.slots);
        let slot = *slots.entry(keyspace.clone()).or_insert_with(|| {
            let slot = self.next_slot.fetch_add(1, Ordering::Relaxed);
            self.change_trees(|trees| drop(trees.insert(slot, Arc::default())));
            slot
        });
        let tree = self.trees.load().get(&slot).cloned().unwrap_or_default();
        Ok(OpenTree { slot: TreeSlot(slot), tree })
    }

    fn keyspaces(&self) -> Result<Vec<KeyspaceId>, StoreError> {
        let mut all = self.disk.keyspaces()?;
        all.extend(locked(&self.slots).keys().cloned());
        all.sort();
        Ok(all)
    }

    fn missing(&self) -> Vec<(KeyspaceId, StoreError)> {
        self.disk.missing()
    }

    fn commit(&self, writes: &mut Vec<Write>) -> Result<(), StoreError> {
        self.commit_briefly(writes)?.into_iter().for_each(|rest| rest());
        Ok(())
    }

    fn commit_briefly(&self, writes: &mut Vec<Write>) -> Result<Option<AfterCommit>, StoreError> {
        // The disk comes first, because only it can fail.
        let mut to_disk: Vec<Write> = writes.extract_if(.., |write| !is_in_memory(write)).collect();
        let mut rest = None;
        if !to_disk.is_empty() {
            rest = self.disk.commit_briefly(&mut to_disk).inspect_err(|_| writes.clear())?;
        }

        // The writes of a turn follow each other. They share one lock, so a snapshot has all of them or none.
        let trees = self.trees.load();
        let mut writes = writes.drain(..).peekable();
        while let Some(slot) = writes.peek().map(|write| write.tree) {
            let mut map = trees.get(&slot.0).map(|rows| locked(&rows.0));
            while let Some(Write { key, value, .. }) = writes.next_if(|write| write.tree == slot) {
                match (&mut map, value) {
                    (Some(map), Some(value)) => drop(map.insert(InlineKey::from_slice(&key), value)),
                    (Some(map), None) => drop(map.remove(&*key)),
                    (None, _) => {}
                }
            }
        }
        Ok(rest)
    }

    fn held_back(&self) -> HeldBack {
        self.disk.held_back()
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.disk.sync()
    }

    fn sync_beside_commits(&self) -> Result<(), StoreError> {
        self.disk.sync_beside_commits()
    }

    fn drop_keyspace(&self, keyspace: &KeyspaceId) -> Result<(), StoreError> {
        if !self.keeps(keyspace) {
            return self.disk.drop_keyspace(keyspace);
        }

        // Freeing the rows takes long, so it happens after the lock is released.
        let mut dropped = None;
        let mut slots = locked(&self.slots);
        if let Some(slot) = slots.remove(keyspace) {
            self.change_trees(|trees| dropped = trees.remove(&slot));
        }
        drop(slots);
        Ok(())
    }

    fn prepare_to_close(&self) {
        self.disk.prepare_to_close();
    }

    fn simulated_delay(&self) -> Duration {
        self.disk.simulated_delay()
    }

    fn space(&self) -> Option<&dyn ringwork_core::module::store::Space> {
        self.disk.space()
    }

    fn integrity(&self) -> Option<&dyn ringwork_core::internal::integrity::Integrity> {
        self.disk.integrity()
    }

    fn check_progress(&self, now_ms: u64) -> Result<(), StoreError> {
        self.disk.check_progress(now_ms)
    }
}

impl Tree for Rows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(locked(&self.0).get(key).cloned())
    }

    fn scan(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) -> Result<(), StoreError> {
        if range.is_empty() {
            return Ok(());
        }

        let map = locked(&self.0).clone();
        let mut rows = map.range::<_, [u8]>(range.bounds());
        let _ = match direction {
            Direction::Ascending => rows.try_for_each(|(key, value)| visit(key, value)),
            Direction::Descending => rows.rev().try_for_each(|(key, value)| visit(key, value)),
        };
        Ok(())
    }

    fn snapshot(&self) -> Arc<dyn Tree> {
        Arc::new(Self(Mutex::new(locked(&self.0).clone())))
    }

    fn estimate(&self) -> (u64, u64) {
        let map = locked(&self.0);
        let row_bytes = map.get_min().map_or(0, |(key, value)| key.len() + value.len());
        (map.len() as u64, (map.len() * row_bytes) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::ids::{Generation, Partition};
    use ringwork_core::module::store::memory::MemoryStore;

    fn keyspace(service: &str) -> KeyspaceId {
        KeyspaceId::Vnode { service: service.to_owned(), partition: Partition(1), generation: Generation(0) }
    }

    #[test]
    fn only_the_named_services_stay_off_the_disk() {
        let disk = Arc::new(MemoryStore::new());
        let store = WithMemory::over(disk.clone(), vec!["cache"]).unwrap().unwrap();
        let [cache, kv] = ["cache", "kv"].map(|service| store.open(&keyspace(service)).unwrap());
        let before = cache.tree.snapshot();
        let write = |tree| Write { tree, key: "k".into(), value: Some("v".into()) };
        store.commit(&mut vec![write(cache.slot), write(kv.slot)]).unwrap();

        assert!(cache.tree.get(b"k").unwrap().is_some() && before.get(b"k").unwrap().is_none());
        assert_eq!(store.keyspaces().unwrap().len(), 2);
        assert_eq!(disk.keyspaces().unwrap(), [keyspace("kv")]);
        assert_eq!(WithMemory::over(disk, vec!["kv"]).unwrap().err().as_deref(), Some("kv"));
    }
}
