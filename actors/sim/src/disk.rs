//! A machine's disk: an in-memory store that outlives the node's process and loses unsynced commits on power loss, and
//! a real directory for the node's small files. Faults can slow the disk down, damage it, make it fail, or cause a
//! panic in the vnode that reads it.

mod capacity;
pub(crate) mod damage;

#[doc(hidden)]
pub(crate) use damage::JournalDamage;

use bytes::Bytes;
use capacity::Capacity;
use damage::Damage;
use ringwork_core::internal::integrity::{Integrity, Scrubbing};
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::store::{
    Direction, Flow, KeyRange, KeyspaceId, OpenTree, Space, Store, StoreError, Tree, Visit, Write,
};
use ringwork_core::module::testing::Draw;
use ringwork_core::mutant::{Mutant, planted};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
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
    capacity: Arc<Capacity>,
    damage: SharedDamage,
}

#[derive(Clone, Default)]
struct SharedDamage(Arc<Mutex<Damage>>);

impl SharedDamage {
    fn get(&self) -> MutexGuard<'_, Damage> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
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
        let memory = MemoryStore::new();
        Self {
            capacity: Arc::new(Capacity::of(&memory)),
            memory,
            faults: Arc::default(),
            directory,
            machine_boots: AtomicU32::new(1),
            damage: SharedDamage::default(),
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
        self.damage.get().flush();
        self.machine_boots.fetch_add(1, Ordering::Relaxed);
    }

    /// Replaces the disk with an empty one. The node's small files are deleted too, except for its identity and, with
    /// `keep_ring`, its ring.
    pub fn wipe(&self, keep_ring: bool) {
        self.memory.lose_everything();
        self.damage.get().replace();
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
        self.damage.get().replace();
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
        self.damage.get().verify(|keyspace| *keyspace == KeyspaceId::Node);
        self.capacity.note_change();
        Arc::new(DiskStore {
            capacity: self.capacity.clone(),
            memory: self.memory.clone(),
            faults: self.faults.clone(),
            damage: self.damage.clone(),
        })
    }
}

#[doc(hidden)]
impl Disk {
    /// Its size, and how full it is.
    pub fn capacity(&self) -> &Capacity {
        &self.capacity
    }

    /// The number of commits since the store got its content.
    pub fn commits(&self) -> u64 {
        self.damage.get().sequence
    }

    /// The number of the last commits that can be damaged.
    pub fn journal_records(&self) -> usize {
        self.damage.get().journal_records()
    }

    pub(crate) fn damage_journal(&self, back: usize, how: JournalDamage, is_reboot: bool) {
        self.damage.get().damage_journal(&self.memory, back, how, is_reboot);
        self.machine_boots.fetch_add(is_reboot.into(), Ordering::Relaxed);
    }

    /// The keys of all rows of a keyspace.
    pub fn keys(&self, keyspace: &KeyspaceId) -> Vec<Bytes> {
        let mut keys = Vec::new();
        let mut note = |key: &[u8], _: &[u8]| {
            keys.push(Bytes::copy_from_slice(key));
            Flow::Continue(())
        };
        self.memory
            .open(keyspace)
            .unwrap()
            .tree
            .scan(&KeyRange::all(), Direction::Ascending, &mut note)
            .unwrap();
        keys
    }

    /// Makes rows unreadable.
    pub fn damage_rows(&self, keyspace: &KeyspaceId, keys: Vec<Bytes>) {
        self.damage.get().damage_rows(keyspace, keys);
    }

    /// Changes a row, and no read notices that.
    pub fn falsify(&self, keyspace: &KeyspaceId, key: Bytes, value: Option<Bytes>) {
        let tree = self.memory.open(keyspace).unwrap().slot;
        self.memory.commit(&mut vec![Write { tree, key, value }]).unwrap();
        self.damage.get().falsified += 1;
    }

    /// Makes some neighbouring rows unreadable, and returns their keyspace. Larger keyspaces are more likely.
    pub(crate) fn damage_block(&self, draw: &mut Draw) -> Option<KeyspaceId> {
        let keyspaces = self.memory.keyspaces().unwrap_or_default();
        let rows = Vec::from_iter(
            keyspaces.iter().flat_map(|id| self.keys(id).into_iter().map(move |key| (id, key))),
        );
        let first = draw.below(rows.len().max(1) as u64) as usize;
        let keyspace = rows.get(first)?.0;

        let block =
            rows[first..].iter().take_while(|(id, _)| *id == keyspace).take(1 + draw.below(40) as usize);
        self.damage_rows(keyspace, block.map(|(_, key)| key.clone()).collect());
        Some(keyspace.clone())
    }

    /// The check in the background finds all damage.
    pub fn verify_tables(&self) {
        self.damage.get().verify(|_| true);
    }

    /// Whether the node has yet to deal with some damage.
    pub fn is_damaged(&self) -> bool {
        self.damage.get().is_damaged()
    }

    pub(crate) fn is_wrongly_condemned(&self) -> bool {
        let damage = self.damage.get();
        damage.condemned > 0 && damage.falsified == 0
    }
}

struct DiskStore {
    capacity: Arc<Capacity>,
    memory: MemoryStore,
    faults: Arc<DiskFaults>,
    damage: SharedDamage,
}

impl Store for DiskStore {
    fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError> {
        let opened = self.memory.open(keyspace)?;
        self.damage.get().note_opened(keyspace, opened.slot, opened.tree.clone());

        let mut tree: Arc<dyn Tree> = Arc::new(Damageable {
            tree: opened.tree,
            keyspace: keyspace.clone(),
            damage: self.damage.clone(),
        });
        if *keyspace != KeyspaceId::Node {
            tree = Arc::new(Panicking { tree, faults: self.faults.clone(), capacity: self.capacity.clone() });
        }
        Ok(OpenTree { slot: opened.slot, tree })
    }

    fn keyspaces(&self) -> Result<Vec<KeyspaceId>, StoreError> {
        self.memory.keyspaces()
    }

    fn commit(&self, writes: &mut Vec<Write>) -> Result<(), StoreError> {
        if self.faults.fails.load(Ordering::Relaxed) {
            self.faults.failed.fetch_add(1, Ordering::Relaxed);
            return Err(StoreError::Broken("Input/output error (simulated)".into()));
        }
        self.damage.get().note_commit(writes)?;
        self.capacity.around(|| self.memory.commit(writes))
    }

    fn sync(&self) -> Result<(), StoreError> {
        if planted(Mutant::SkipSync) {
            return Ok(());
        }
        self.damage.get().note_sync();
        self.memory.sync()
    }

    fn drop_keyspace(&self, keyspace: &KeyspaceId) -> Result<(), StoreError> {
        self.damage.get().note_dropped(keyspace);
        self.capacity.around(|| self.memory.drop_keyspace(keyspace))
    }

    fn space(&self) -> Option<&dyn Space> {
        self.capacity.has_size().then_some(&*self.capacity)
    }

    fn integrity(&self) -> Option<&dyn Integrity> {
        Some(self)
    }

    fn simulated_delay(&self) -> Duration {
        let (delay, usual) = (&self.faults.delay_ms, &self.faults.usual_ms);
        let (delay, usual) = (delay.load(Ordering::Relaxed), usual.load(Ordering::Relaxed));
        self.faults.delayed.fetch_add(u64::from(delay > 0), Ordering::Relaxed);
        Duration::from_millis(delay.max(usual))
    }
}

impl Integrity for DiskStore {
    fn lost_commits(&self) -> Option<String> {
        self.damage.get().lost_commits.clone()
    }

    fn damaged(&self) -> BTreeMap<KeyspaceId, String> {
        self.damage.get().known()
    }

    fn condemn(&self, keyspace: &KeyspaceId, cause: String) -> Result<(), StoreError> {
        self.damage.get().condemn(keyspace, &cause);
        Ok(())
    }

    fn salvage(&self, keyspace: &KeyspaceId) -> Result<(), StoreError> {
        self.damage.get().salvage(&self.memory, keyspace)
    }

    /// The faults decide when the tables are verified.
    fn scrub_every(&self, _: Duration, _: u64) {}

    fn scrubbing(&self) -> Scrubbing {
        Scrubbing::default()
    }
}

struct Damageable {
    tree: Arc<dyn Tree>,
    keyspace: KeyspaceId,
    damage: SharedDamage,
}

impl Tree for Damageable {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.damage.get().read(&self.keyspace, key)?;
        self.tree.get(key)
    }

    fn scan(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) -> Result<(), StoreError> {
        if !self.damage.get().has_bad_rows(&self.keyspace) {
            return self.tree.scan(range, direction, visit);
        }

        let mut read = Ok(());
        self.tree.scan(range, direction, &mut |key, value| {
            read = self.damage.get().read(&self.keyspace, key);
            if read.is_ok() { visit(key, value) } else { Flow::Break(()) }
        })?;
        read
    }

    fn snapshot(&self) -> Arc<dyn Tree> {
        Arc::new(Self {
            tree: self.tree.snapshot(),
            keyspace: self.keyspace.clone(),
            damage: self.damage.clone(),
        })
    }
}

struct Panicking {
    tree: Arc<dyn Tree>,
    faults: Arc<DiskFaults>,
    capacity: Arc<Capacity>,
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

    fn estimate(&self) -> (u64, u64) {
        if self.capacity.has_size() { capacity::measure(&*self.tree) } else { (0, 0) }
    }
}
