//! A machine's disk: an in-memory store that outlives the node's process and loses unsynced commits on power loss, and
//! a real directory for the node's small files. Faults can slow the disk down, make it fail, or cause a panic in the
//! vnode that reads it.

use bytes::Bytes;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::store::{
    Direction, KeyRange, KeyspaceId, OpenTree, Store, StoreError, Tree, Visit, Write,
};
use ringwork_core::mutant::{Mutant, planted};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;
use tempfile::TempDir;

/// One machine's disk.
pub struct Disk {
    /// The contents of the store.
    pub memory: MemoryStore,
    /// The injected faults.
    pub faults: Arc<DiskFaults>,
    directory: TempDir,
    machine_boots: AtomicU32,
}

/// A snapshot of a disk.
pub struct DiskCopy {
    memory: MemoryStore,
    files: BTreeMap<OsString, Vec<u8>>,
}

/// The injected faults of a disk, and counters of their effects.
#[derive(Default)]
pub struct DiskFaults {
    /// All commits fail until the node is restarted.
    pub fails: AtomicBool,
    /// The next read in a vnode's turn panics.
    pub panics: AtomicBool,
    /// How long each commit takes.
    pub delay_ms: AtomicU64,
    /// The minimum duration of a commit, also without a fault.
    pub usual_ms: AtomicU64,
    /// Commits that failed.
    pub failed: AtomicU64,
    /// Reads that panicked.
    pub panicked: AtomicU64,
    /// Commits that were slow.
    pub delayed: AtomicU64,
}

impl Default for Disk {
    /// An empty disk.
    fn default() -> Self {
        let shared = std::path::Path::new("/dev/shm");
        // Runs create thousands of small files, so use an in-memory file system if there is one.
        let directory =
            if shared.is_dir() { tempfile::tempdir_in(shared) } else { tempfile::tempdir() }.unwrap();
        Self {
            memory: MemoryStore::new(),
            faults: Arc::default(),
            directory,
            machine_boots: AtomicU32::new(1),
        }
    }
}

impl Disk {
    /// The directory of the node's small files.
    pub fn directory(&self) -> &std::path::Path {
        self.directory.path()
    }

    /// The machine's current boot id.
    pub fn machine_boot(&self) -> String {
        format!("simulated-{}", self.machine_boots.load(Ordering::Relaxed))
    }

    /// Simulates a power loss that only `kept` of the unsynced commits survive.
    pub fn lose_power(&self, kept: usize) {
        self.memory.lose_unsynced_but(kept);
        self.machine_boots.fetch_add(1, Ordering::Relaxed);
    }

    /// Replaces the disk with an empty one. The node's small files are deleted too, except for its identity and, with
    /// `keep_ring`, its ring.
    pub fn wipe(&self, keep_ring: bool) {
        self.memory.lose_everything();
        for file in std::fs::read_dir(self.directory()).into_iter().flatten().flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            let kept = name == "identity" || (keep_ring && name == "ring");
            if !kept && name != "lock" {
                let _ = std::fs::remove_file(file.path());
            }
        }
        self.machine_boots.fetch_add(1, Ordering::Relaxed);
    }

    /// Takes a snapshot of the disk.
    pub fn copy(&self) -> DiskCopy {
        let files = std::fs::read_dir(self.directory()).into_iter().flatten().flatten();
        let files = files.map(|file| (file.file_name(), std::fs::read(file.path()).unwrap()));
        DiskCopy { memory: self.memory.copy(), files: files.collect() }
    }

    /// Restores a snapshot. With `in_place`, files are overwritten and keep their identity in the file system, as after
    /// a rollback of the whole file system.
    pub fn put_back(&self, copy: &DiskCopy, in_place: bool) {
        self.memory.put_back(&copy.memory);
        for file in std::fs::read_dir(self.directory()).into_iter().flatten().flatten() {
            if !in_place || !copy.files.contains_key(&file.file_name()) {
                std::fs::remove_file(file.path()).unwrap();
            }
        }
        for (name, bytes) in &copy.files {
            std::fs::write(self.directory().join(name), bytes).unwrap();
        }
    }

    /// Returns the store for the node's next start, and clears injected failures and panics.
    pub fn store(&self) -> Arc<dyn Store> {
        self.faults.fails.store(false, Ordering::Relaxed);
        self.faults.panics.store(false, Ordering::Relaxed);
        Arc::new(DiskStore { memory: self.memory.clone(), faults: self.faults.clone() })
    }
}

struct DiskStore {
    memory: MemoryStore,
    faults: Arc<DiskFaults>,
}

impl Store for DiskStore {
    fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError> {
        let opened = self.memory.open(keyspace)?;
        if *keyspace == KeyspaceId::Node {
            return Ok(opened);
        }
        let tree = Arc::new(Panicking { tree: opened.tree, faults: self.faults.clone() });
        Ok(OpenTree { slot: opened.slot, tree })
    }

    fn keyspaces(&self) -> Result<Vec<KeyspaceId>, StoreError> {
        self.memory.keyspaces()
    }

    fn commit(&self, writes: &mut Vec<Write>) -> Result<(), StoreError> {
        if self.faults.fails.load(Ordering::Relaxed) {
            self.faults.failed.fetch_add(1, Ordering::Relaxed);
            return Err(StoreError::Broken("No space left on device (simulated)".into()));
        }
        self.memory.commit(writes)
    }

    fn sync(&self) -> Result<(), StoreError> {
        if planted(Mutant::SkipSync) {
            return Ok(());
        }
        self.memory.sync()
    }

    fn drop_keyspace(&self, keyspace: &KeyspaceId) -> Result<(), StoreError> {
        self.memory.drop_keyspace(keyspace)
    }

    fn simulated_delay(&self) -> Duration {
        let (delay, usual) = (&self.faults.delay_ms, &self.faults.usual_ms);
        let (delay, usual) = (delay.load(Ordering::Relaxed), usual.load(Ordering::Relaxed));
        self.faults.delayed.fetch_add(u64::from(delay > 0), Ordering::Relaxed);
        Duration::from_millis(delay.max(usual))
    }
}

struct Panicking {
    tree: Arc<dyn Tree>,
    faults: Arc<DiskFaults>,
}

impl Panicking {
    fn panic_if_injected(&self) {
        if self.faults.panics.swap(false, Ordering::Relaxed) {
            self.faults.panicked.fetch_add(1, Ordering::Relaxed);
            std::panic::panic_any(Planted);
        }
    }
}

/// The payload of injected panics.
pub struct Planted;

impl Tree for Panicking {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.panic_if_injected();
        self.tree.get(key)
    }

    fn scan(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) -> Result<(), StoreError> {
        self.panic_if_injected();
        self.tree.scan(range, direction, visit)
    }

    fn snapshot(&self) -> Arc<dyn Tree> {
        self.tree.snapshot()
    }
}
