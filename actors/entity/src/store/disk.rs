//! The keyspaces of the groups: one with the rows of each replica, and one with the records and entries of all.

use crate::raft::message::{Entry, Record};
use crate::raft::{Output, Replica};
use crate::store::rows::join;
use bytes::Bytes;
use ringwork_core::ids::{Generation, Partition};
use ringwork_core::module::store::{
    Direction, Flow, KeyRange, KeyspaceId, OpenTree, Store, StoreError, Visit, Write, read_stored,
};
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{Wire, WireError, stored};
use ringwork_store::groups::SERVICE;
use serde::{Deserialize, Serialize};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// The number of a group.
pub(crate) type GroupId = u16;

/// Keys in the keyspace of the logs.
pub(crate) const CREATION: &[u8] = b"creation";
pub(crate) const DISK: &[u8] = b"d";
const ENTRY: &[u8] = b"e";
pub(crate) const OWN_ROUNDS: &[u8] = b"o";
pub(crate) const PROGRESS: &[u8] = b"p";
const RECORD: &[u8] = b"r";

pub(crate) fn rows_id(group: GroupId, generation: Generation) -> KeyspaceId {
    KeyspaceId::Vnode { service: SERVICE.to_owned(), partition: Partition(group), generation }
}

pub(crate) fn logs_id() -> KeyspaceId {
    rows_id(GroupId::MAX, Generation(0))
}

pub(crate) fn entry_key(group: GroupId, index: u64) -> Bytes {
    join(&[ENTRY, &group.to_be_bytes(), &index.to_be_bytes()])
}

pub(crate) fn record_key(group: GroupId) -> Bytes {
    join(&[RECORD, &group.to_be_bytes()])
}

pub(crate) fn progress_key(disk: u64) -> Bytes {
    join(&[PROGRESS, &disk.to_be_bytes()])
}

/// Rows in the order of their keys.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) rows: Vec<(Blob, Blob)>,
    /// The first key that did not fit.
    pub(crate) next: Option<Blob>,
}

/// An open keyspace.
#[derive(Clone)]
pub(crate) struct Table {
    open: OpenTree,
    /// Shared with its clones and snapshots.
    is_damaged: Arc<AtomicBool>,
}

pub(crate) fn parse<T: Wire>(value: &[u8]) -> Result<T, StoreError> {
    read_stored("a row of entities", value)?
        .ok_or_else(|| StoreError::Damaged("a row of entities is damaged".into()))
}

impl Table {
    /// It may wait for the disk.
    pub(crate) fn open(store: &dyn Store, id: &KeyspaceId) -> Result<Self, StoreError> {
        store.open(id).map(|open| Self { open, is_damaged: Arc::default() })
    }

    pub(crate) fn snapshot(&self) -> Self {
        Self { open: OpenTree { slot: self.open.slot, tree: self.open.tree.snapshot() }, ..self.clone() }
    }

    /// The number of rows, and their size on disk.
    pub(crate) fn estimate(&self) -> (u64, u64) {
        self.open.tree.estimate()
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Relaxed)
    }

    pub(crate) fn set_damaged(&self, is_damaged: bool) {
        self.is_damaged.store(is_damaged, Relaxed);
    }

    /// A panic costs the one read.
    fn guarded<T>(&self, read: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        let result = catch_unwind(AssertUnwindSafe(read));
        if matches!(result, Ok(Err(StoreError::Damaged(_)))) {
            self.set_damaged(true);
        }
        result.unwrap_or_else(|_| Err(StoreError::Broken("the engine has panicked".into())))
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.guarded(|| self.open.tree.get(key))
    }

    pub(crate) fn read<T: Wire>(&self, key: &[u8]) -> Result<Option<T>, StoreError> {
        self.get(key)?.as_deref().map(parse).transpose()
    }

    pub(crate) fn scan(
        &self,
        range: &KeyRange,
        mut goes_on: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let mut visit =
            |key: &[u8], value: &[u8]| if goes_on(key, value) { Flow::Continue(()) } else { Flow::Break(()) };
        self.scan_in(range, Direction::Ascending, &mut visit)
    }

    pub(crate) fn scan_in(
        &self,
        range: &KeyRange,
        direction: Direction,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        if range.is_empty() { Ok(()) } else { self.guarded(|| self.open.tree.scan(range, direction, visit)) }
    }

    pub(crate) fn last_key(&self, range: &KeyRange) -> Result<Option<Bytes>, StoreError> {
        let mut last = None;
        let mut visit = |key: &[u8], _: &[u8]| {
            last = Some(Bytes::copy_from_slice(key));
            Flow::Break(())
        };
        self.guarded(|| self.open.tree.scan(range, Direction::Descending, &mut visit))?;
        Ok(last)
    }

    /// Reads at least one row, and no further one beyond `bytes`.
    pub(crate) fn page(&self, range: &KeyRange, bytes: usize) -> Result<Page, StoreError> {
        let mut page = Page::default();
        let mut taken = 0;
        self.scan(range, |key, value| {
            if taken > bytes {
                page.next = Some(key.into());
            } else {
                taken += key.len() + value.len();
                page.rows.push((key.into(), value.into()));
            }
            page.next.is_none()
        })?;
        Ok(page)
    }

    pub(crate) fn keys(&self, range: &KeyRange, most: usize) -> Result<Vec<Bytes>, StoreError> {
        let mut keys = Vec::new();
        self.scan(range, |key, _| {
            keys.push(Bytes::copy_from_slice(key));
            keys.len() < most
        })?;
        Ok(keys)
    }

    pub(crate) fn write(&self, key: Bytes, value: Option<Bytes>) -> Write {
        Write { tree: self.open.slot, key, value }
    }

    pub(crate) fn put<T: Wire>(&self, key: Bytes, value: &T) -> Result<Write, WireError> {
        Ok(self.write(key, Some(stored(value)?.into())))
    }

    /// The rows of an entry, from the keyspace of the logs.
    pub(crate) fn entry_rows(&self, group: GroupId, index: u64) -> Option<Blob> {
        match self.read(&entry_key(group, index)) {
            Ok(Some(Entry::Rows(rows))) => Some(rows),
            other => {
                tracing::error!(group, index, error = ?other.err(), "cannot read an entry of a log of entities");
                None
            }
        }
    }

    /// Takes what a replica stores in the keyspace of the logs.
    pub(crate) fn add_writes(
        &self,
        group: GroupId,
        output: &mut Output,
        writes: &mut Vec<Write>,
    ) -> Result<(), WireError> {
        for (index, entry) in std::mem::take(&mut output.entries) {
            let key = entry_key(group, index);
            writes.push(if let Some(entry) = entry { self.put(key, &entry)? } else { self.write(key, None) });
        }
        writes.extend(output.record.take().map(|record| self.put(record_key(group), &record)).transpose()?);
        Ok(())
    }

    /// Opens a replica from the keyspace of the logs, with the reason if its log is incomplete. One entry is in memory
    /// at a time.
    pub(crate) fn replica(&self, group: GroupId, record: Record, seed: u64) -> (Replica, Option<StoreError>) {
        let mut failure = None;
        let (mut term, latest) = (record.base.term, record.term);
        let entries = (record.base.index + 1..).map_while(|index| {
            let read = self.read::<Entry>(&entry_key(group, index)).and_then(|entry| match entry {
                Some(entry) if !entry.can_follow(&mut term, latest) => {
                    Err(StoreError::Damaged(format!("entry {index} of group {group} is impossible")))
                }
                entry => Ok(entry),
            });
            read.map_err(|error| failure = Some(error)).ok()?
        });
        let replica = Replica::open(record, entries, seed);

        if replica.last().index < replica.record().applied && !replica.record().needs_copy {
            failure.get_or_insert(StoreError::Damaged(format!("the log of group {group} lacks entries")));
        }
        (replica, failure)
    }
}
