//! Stores that are slow, block, or fail.

use crate::wait::PATIENCE;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::store::{KeyspaceId, OpenTree, Store, StoreError, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

/// A store whose commits fail from some point on.
pub struct FailingStore {
    pub inner: MemoryStore,
    pub commits_left: AtomicU64,
}

impl Store for FailingStore {
    fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError> {
        self.inner.open(keyspace)
    }
    fn keyspaces(&self) -> Result<Vec<KeyspaceId>, StoreError> {
        self.inner.keyspaces()
    }
    fn commit(&self, writes: &mut Vec<Write>) -> Result<(), StoreError> {
        if self.commits_left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_err()
        {
            return Err(StoreError::Broken("no space left on the test's device".into()));
        }
        self.inner.commit(writes)
    }
    fn sync(&self) -> Result<(), StoreError> {
        self.inner.sync()
    }
    fn drop_keyspace(&self, keyspace: &KeyspaceId) -> Result<(), StoreError> {
        self.inner.drop_keyspace(keyspace)
    }
}

/// Blocks commits while it is closed, or delays them like a disk under load.
#[derive(Clone, Default)]
pub struct Gate {
    state: Arc<Mutex<GateState>>,
    opened: Arc<Condvar>,
}

#[derive(Default)]
struct GateState {
    is_closed: bool,
    delay: Duration,
    refused_service: Option<&'static str>,
}

impl Gate {
    /// Blocks every commit, and its thread. With the durability `sync` that is the storage thread.
    pub fn close(&self) {
        self.state.lock().unwrap().is_closed = true;
    }

    pub fn open(&self) {
        self.state.lock().unwrap().is_closed = false;
        self.opened.notify_all();
    }

    pub fn set_delay(&self, delay_ms: u64) {
        self.state.lock().unwrap().delay = Duration::from_millis(delay_ms);
    }

    /// Makes the keyspaces of a service fail to open, or with `None` of no service.
    pub fn refuse(&self, service: Option<&'static str>) {
        self.state.lock().unwrap().refused_service = service;
    }

    fn pass(&self) {
        let delay = self.state.lock().unwrap().delay;
        std::thread::sleep(delay);

        // A failed test never opens the gate, and its node must still stop.
        drop(self.opened.wait_timeout_while(self.state.lock().unwrap(), PATIENCE, |state| state.is_closed));
    }
}

/// An in-memory store whose commits wait for a gate.
#[derive(Clone)]
pub struct GatedStore {
    pub inner: MemoryStore,
    pub gate: Gate,
}

impl GatedStore {
    /// An empty store with an open gate.
    pub fn with_delay(delay_ms: u64) -> Self {
        let gate = Gate::default();
        gate.set_delay(delay_ms);
        Self { inner: MemoryStore::new(), gate }
    }
}

impl Store for GatedStore {
    fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError> {
        let refused = self.gate.state.lock().unwrap().refused_service;
        if matches!(keyspace, KeyspaceId::Vnode { service, .. } if Some(service.as_str()) == refused) {
            return Err(StoreError::Damaged("refused by the test".to_owned()));
        }
        self.inner.open(keyspace)
    }
    fn keyspaces(&self) -> Result<Vec<KeyspaceId>, StoreError> {
        self.inner.keyspaces()
    }
    fn commit(&self, writes: &mut Vec<Write>) -> Result<(), StoreError> {
        self.gate.pass();
        self.inner.commit(writes)
    }
    fn sync(&self) -> Result<(), StoreError> {
        self.inner.sync()
    }
    fn drop_keyspace(&self, keyspace: &KeyspaceId) -> Result<(), StoreError> {
        self.inner.drop_keyspace(keyspace)
    }
}
