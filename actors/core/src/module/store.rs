//! The storage interface: keyspaces with ordered keys, atomic batches across keyspaces, scans of snapshots, and removal
//! of whole keyspaces. It decides what a storage engine has to guarantee and what each error means. It does not know
//! any engine, nor when to commit or sync (the runtime's storage thread does).

pub(crate) mod fullness;
pub(crate) mod integrity;
pub mod memory;

use crate::ids::{Generation, Partition};
use crate::wire::{Wire, WireError, from_stored};
use bytes::Bytes;
use fullness::Fullness;
use std::fmt;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

/// A key of a map in memory. Usual keys lie in the map's nodes, so a search follows no pointer for each comparison.
#[doc(hidden)]
pub type InlineKey = smallvec::SmallVec<[u8; 39]>;

/// Names a keyspace of a node's database: a data generation of a vnode, or the node's own keyspace.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum KeyspaceId {
    /// What the runtime stores besides the data: replica ids, the commit counter.
    Node,
    /// A vnode's data.
    Vnode {
        /// The service, as in [`crate::module::vnode::Vnode::SERVICE`].
        service: String,
        /// The partition.
        partition: Partition,
        /// The data generation.
        generation: Generation,
    },
}

impl fmt::Display for KeyspaceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node => f.write_str("node"),
            Self::Vnode { service, partition, generation } => {
                write!(f, "v.{service}.{:05}.{:010}", partition.0, generation.0)
            }
        }
    }
}

impl KeyspaceId {
    /// Parses the output of `Display`; `None` for any other text.
    pub fn parse(name: &str) -> Option<Self> {
        if name == "node" {
            return Some(Self::Node);
        }
        let mut parts = name.strip_prefix("v.")?.split('.');
        let service = parts.next()?;
        let partition = parts.next()?;
        let generation = parts.next()?;
        if parts.next().is_some() {
            return None;
        }
        Some(Self::Vnode {
            service: service.to_owned(),
            partition: Partition(partition.parse().ok()?),
            generation: Generation(generation.parse().ok()?),
        })
    }
}

/// Errors of a store.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The data on disk is corrupt. The message names the file if the engine knows it. The call that found it changed
    /// nothing.
    #[error("{0}")]
    Damaged(String),
    /// A row has a format that only later releases know. The row is intact, and nothing was changed.
    #[error(
        "{what} has version {version}, and this release knows them up to {known}: a later release wrote it, start \
         that one"
    )]
    LaterRelease {
        /// What kind of row it is.
        what: &'static str,
        /// Its version.
        version: u16,
        /// The newest version that this release can read.
        known: u16,
    },
    /// The operating system reported an error. The engine accepts no further writes: the node
    /// has to stop, and recovers at its next start. Whether the writes of this call are on disk is unknown.
    #[error("{0}")]
    Broken(String),
    /// Another process has the database open. Nothing was changed.
    #[error("{0}")]
    Locked(String),
    /// The disk has no room for this call. Nothing was changed, and the call can succeed later.
    #[error("{0}")]
    Full(String),
}

impl StoreError {
    /// Checks a value whose first format has no version number: a value of `length` bytes has version 1. Later formats
    /// have another length and begin with their version.
    pub fn check_unversioned(what: &'static str, value: &[u8], length: usize) -> Result<(), Self> {
        if value.len() == length {
            return Ok(());
        }
        let version = value.first().map_or(0, |version| u16::from(*version));
        Err(Self::LaterRelease { what, version, known: 1 })
    }
}

/// Versions are numbered consecutively, so a higher number means that the value is corrupt.
const STORED_VERSION_MAX: u16 = 127;

/// Reads a value that was written by [`stored`](crate::wire::stored). Returns `None` if it is corrupt, and an error if
/// a later release wrote it: such a value is intact, and treating it as missing could overwrite it.
pub fn read_stored<T: Wire>(what: &'static str, value: &[u8]) -> Result<Option<T>, StoreError> {
    match from_stored(value) {
        Ok(value) => Ok(Some(value)),
        Err(WireError::Version(version)) if (T::VERSION + 1..=STORED_VERSION_MAX).contains(&version) => {
            Err(StoreError::LaterRelease { what, version, known: T::VERSION })
        }
        Err(_) => Ok(None),
    }
}

/// Whether a scan continues.
pub type Flow = ControlFlow<()>;

/// The direction of a scan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    /// Smallest key first.
    Ascending,
    /// Largest key first.
    Descending,
}

/// A range of keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyRange {
    /// The lower bound.
    pub start: Bound<Bytes>,
    /// The upper bound.
    pub end: Bound<Bytes>,
}

impl KeyRange {
    /// One key.
    #[doc(hidden)]
    pub fn only(key: &[u8]) -> Self {
        let key = Bytes::copy_from_slice(key);
        Self { start: Bound::Included(key.clone()), end: Bound::Included(key) }
    }

    /// Every key.
    pub fn all() -> Self {
        Self { start: Bound::Unbounded, end: Bound::Unbounded }
    }

    /// Every key that begins with `prefix`.
    pub fn prefix(prefix: &[u8]) -> Self {
        let mut end = prefix.to_vec();
        while let Some(last) = end.pop() {
            if last < 0xff {
                end.push(last + 1);
                return Self {
                    start: Bound::Included(Bytes::copy_from_slice(prefix)),
                    end: Bound::Excluded(end.into()),
                };
            }
        }
        Self { start: Bound::Included(Bytes::copy_from_slice(prefix)), end: Bound::Unbounded }
    }

    /// Whether the key is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        (match &self.start {
            Bound::Included(start) => key >= start.as_ref(),
            Bound::Excluded(start) => key > start.as_ref(),
            Bound::Unbounded => true,
        }) && (match &self.end {
            Bound::Included(end) => key <= end.as_ref(),
            Bound::Excluded(end) => key < end.as_ref(),
            Bound::Unbounded => true,
        })
    }

    /// Whether the range cannot contain any key. Engines may panic on such ranges, so callers check first.
    pub fn is_empty(&self) -> bool {
        match (&self.start, &self.end) {
            (Bound::Included(s), Bound::Included(e)) => s > e,
            (Bound::Included(s) | Bound::Excluded(s), Bound::Excluded(e))
            | (Bound::Excluded(s), Bound::Included(e)) => s >= e,
            _ => false,
        }
    }

    /// Both bounds, as the range functions of the standard library take them.
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        (self.start.as_ref().map(|b| b.as_ref()), self.end.as_ref().map(|b| b.as_ref()))
    }
}

/// The callback of a scan, called with each key and value.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Flow;

/// Read access to a keyspace. Only committed writes are visible.
pub trait Tree: Send + Sync {
    /// The value under `key`, if any.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Calls `visit` for every key of `range` in the given order, until it breaks. Sees the keyspace as it was when the
    /// scan began.
    fn scan(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) -> Result<(), StoreError>;

    /// The current state of the keyspace, unaffected by later commits.
    fn snapshot(&self) -> Arc<dyn Tree>;

    /// The approximate number of keys and bytes; 0 if the engine cannot tell without counting.
    fn estimate(&self) -> (u64, u64) {
        (0, 0)
    }
}

/// An open keyspace: the slot that writes refer to, and read access.
#[derive(Clone)]
pub struct OpenTree {
    /// For [`Write::tree`].
    pub slot: TreeSlot,
    /// For reads.
    pub tree: Arc<dyn Tree>,
}

/// Which commits may be blocked for as long as the disk takes, because the engine is reorganizing and syncing its
/// files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum HeldBack {
    /// None, as far as is known.
    #[default]
    Nothing,
    /// Commits that write to this keyspace.
    Keyspace(TreeSlot),
    /// All commits.
    Everything,
}

/// The index of an open keyspace in its store's table. Valid until the keyspace is dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub struct TreeSlot(pub u32);

/// One change to one key.
#[derive(Clone, Debug)]
pub struct Write {
    /// The keyspace.
    pub tree: TreeSlot,
    /// The key.
    pub key: Bytes,
    /// The new value; `None` removes the key.
    pub value: Option<Bytes>,
}

/// See [`Store::commit_briefly`].
#[doc(hidden)]
pub type AfterCommit = Box<dyn FnOnce() + Send>;

/// A database: a set of keyspaces with atomic writes across them.
pub trait Store: Send + Sync + 'static {
    /// Opens a keyspace, and creates it if it does not exist. May access the disk, so it must not run on an arbiter's
    /// thread.
    fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError>;

    /// All existing keyspaces, sorted.
    fn keyspaces(&self) -> Result<Vec<KeyspaceId>, StoreError>;

    /// Keyspaces whose data was already missing when the store was opened, although their names are known. Each comes
    /// with the error to report if the keyspace is needed.
    fn missing(&self) -> Vec<(KeyspaceId, StoreError)> {
        Vec::new()
    }

    /// Applies all writes in order, or none. On return the writes are visible and have been passed to the operating
    /// system: they survive a crash of the process, but not of the machine. The vector is left empty.
    fn commit(&self, writes: &mut Vec<Write>) -> Result<(), StoreError>;

    /// Like [`Self::commit`], but may leave work that readers would otherwise do. The caller does it after it has
    /// released its locks.
    #[doc(hidden)]
    fn commit_briefly(&self, writes: &mut Vec<Write>) -> Result<Option<AfterCommit>, StoreError> {
        self.commit(writes).map(|()| None)
    }

    /// Which commits may block, now or soon. For callers that must not block.
    fn held_back(&self) -> HeldBack {
        HeldBack::Nothing
    }

    /// Makes all committed writes durable, so that they also survive a crash of the machine.
    fn sync(&self) -> Result<(), StoreError>;

    /// Like [`Self::sync`], but another thread may commit meanwhile, and should not have to wait.
    #[doc(hidden)]
    fn sync_beside_commits(&self) -> Result<(), StoreError> {
        self.sync()
    }

    /// Removes a keyspace with all its data. Later writes to its slot are ignored.
    fn drop_keyspace(&self, keyspace: &KeyspaceId) -> Result<(), StoreError>;

    /// Called before a clean shutdown, so that the engine can write what it still has to.
    fn prepare_to_close(&self) {}

    /// How long the next commit should seem to take in a simulation, where the calling thread must not block. A real
    /// disk takes its time inside [`Self::commit`].
    fn simulated_delay(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    /// Checks that the engine's background work advances, and returns `Broken` if it is stuck. Called about once a
    /// second with the caller's monotonic clock in milliseconds.
    fn check_progress(&self, now_ms: u64) -> Result<(), StoreError> {
        let _ = now_ms;
        Ok(())
    }

    /// The space that the store uses, if it is on a disk.
    #[doc(hidden)]
    fn space(&self) -> Option<&dyn Space> {
        None
    }

    /// What the store knows about its damage, if it can be damaged.
    #[doc(hidden)]
    fn integrity(&self) -> Option<&dyn integrity::Integrity> {
        None
    }
}

/// The disk space and the memory of a store. No method waits for the disk.
#[doc(hidden)]
pub trait Space: Send + Sync {
    /// The figures of a moment ago.
    fn usage(&self) -> Usage;
    /// Whether less space is free than [`Self::limit`] asks for.
    fn is_full(&self) -> bool;
    /// Sets how much of the disk has to stay free, and how much written data may stay in memory.
    fn limit(&self, free_bytes_min: u64, unflushed_bytes_max: u64);
    /// Begins to rewrite all files without their deleted data.
    fn compact(&self);
    /// Which writers have to pause.
    fn fullness(&self) -> Fullness {
        if self.is_full() { Fullness::Full } else { Fullness::Roomy }
    }
    /// What is free besides the reserve. Unlike [`Self::usage`], this is cheap enough for each request.
    fn room_bytes(&self) -> u64 {
        u64::MAX
    }
    /// The node stops, so a commit must not wait for room any longer.
    fn end_waits(&self) {}
    /// Whether a commit waits for room. The disk does not hang then.
    fn holds_commits(&self) -> bool {
        false
    }
    /// What each keyspace takes once it is flushed.
    fn keyspace_bytes(&self) -> Vec<(KeyspaceId, u64)> {
        Vec::new()
    }
    /// Frees so much of the space that the store holds back, for a small write that follows from a delete.
    fn make_room(&self, _bytes: u64) {}
}

/// See [`Space::usage`].
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Usage {
    /// The size of the store's tables and journals.
    pub used_bytes: u64,
    /// What is free on its disk.
    pub free_bytes: u64,
    /// The size of that disk.
    pub disk_bytes: u64,
    /// Writes are refused if less is free.
    pub free_bytes_min: u64,
    /// How often [`Space::compact`] was called, and how many of these calls have been carried out.
    pub compactions: (u64, u64),
    /// The keyspaces that the running compaction has yet to rewrite.
    pub keyspaces_left: u64,
    /// The free space that the last one would have needed to rewrite all keyspaces; 0 if it has done so.
    pub needed_bytes: u64,
    /// `free_bytes_min`, or more if a flush or a rewrite needs more.
    pub reserve_bytes: u64,
    /// What is left of `used_bytes` when the journals are flushed.
    pub data_bytes: u64,
    /// The file system can create no further file.
    pub lacks_inodes: bool,
}

impl Usage {
    /// How much more data can be moved to this disk. It is negative if the disk has too much already.
    pub fn spare_bytes(&self) -> i64 {
        let free_bytes = self.free_bytes + self.used_bytes.saturating_sub(self.data_bytes);
        free_bytes as i64 - Fullness::roomy_from_bytes(self.reserve_bytes, self.disk_bytes) as i64
    }

    /// Whether a replica may still fetch writes that it has missed. That may take a little of the reserve: when all
    /// disks fill up together, each replica has missed a few, and lists need one that is complete.
    pub fn has_room_for_repairs(&self) -> bool {
        let margin_bytes =
            Fullness::roomy_from_bytes(self.reserve_bytes, self.disk_bytes) - self.reserve_bytes;
        self.free_bytes > 0 && self.spare_bytes() + 2 * margin_bytes as i64 >= 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keyspace_id_is_read_back_from_its_name() {
        let id =
            KeyspaceId::Vnode { service: "chat".into(), partition: Partition(37), generation: Generation(4) };
        assert_eq!(KeyspaceId::parse(&id.to_string()), Some(id));
        assert_eq!(KeyspaceId::parse("node"), Some(KeyspaceId::Node));
        for name in ["", "v.", "v.chat", "v.chat.1", "v.chat.x.1", "v.chat.70000.1", "v.chat.1.1.1", "other"]
        {
            assert_eq!(KeyspaceId::parse(name), None, "{name}");
        }
    }

    #[test]
    fn a_prefix_range_ends_before_the_next_prefix() {
        let range = KeyRange::prefix(&[1, 0xff]);
        assert!(range.contains(&[1, 0xff]) && range.contains(&[1, 0xff, 0xff, 0xff]));
        assert!(!range.contains(&[2]) && !range.contains(&[1, 0xfe]));
        assert!(KeyRange::prefix(&[0xff, 0xff]).contains(&[0xff, 0xff, 9]));
        assert!(!KeyRange::prefix(&[0xff, 0xff]).contains(&[0xff, 0xfe]));
    }
}
