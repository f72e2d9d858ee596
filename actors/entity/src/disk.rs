//! The keyspaces of the groups: one with the rows of each replica, and one with the records and entries of all.

use crate::raft::Replica;
use crate::raft::message::{Entry, Record};
use crate::rows::join;
use bytes::Bytes;
use ringwork_core::ids::{Generation, Partition};
use ringwork_core::module::store::{
    Direction, Flow, KeyRange, KeyspaceId, OpenTree, Store, StoreError, Write, read_stored,
};
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{Wire, WireError, stored};
use ringwork_runtime::storage::groups::SERVICE;
use serde::{Deserialize, Serialize};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The number of a group.
pub(crate) type GroupId = u16;

/// Keys in the keyspace of the logs.
pub(crate) const CREATION: &[u8] = b"creation";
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

/// An open keyspace. The engine panics on some kinds of damage; here that is an error of the one read.
#[derive(Clone)]
pub(crate) struct Table(OpenTree);

fn guarded<T>(read: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
    catch_unwind(AssertUnwindSafe(read))
        .unwrap_or_else(|_| Err(StoreError::Damaged("the engine has panicked".into())))
}

pub(crate) fn parse<T: Wire>(value: &[u8]) -> Result<T, StoreError> {
    read_stored("a row of entities", value)?
        .ok_or_else(|| StoreError::Damaged("a row of entities is damaged".into()))
}

impl Table {
    /// It may wait for the disk.
    pub(crate) fn open(store: &dyn Store, id: &KeyspaceId) -> Result<Self, StoreError> {
        store.open(id).map(Self)
    }

    pub(crate) fn snapshot(&self) -> Self {
        Self(OpenTree { slot: self.0.slot, tree: self.0.tree.snapshot() })
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        guarded(|| self.0.tree.get(key))
    }

    pub(crate) fn read<T: Wire>(&self, key: &[u8]) -> Result<Option<T>, StoreError> {
        self.get(key)?.as_deref().map(parse).transpose()
    }

    pub(crate) fn scan(
        &self,
        range: &KeyRange,
        mut goes_on: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        if range.is_empty() {
            return Ok(());
        }
        let mut visit =
            |key: &[u8], value: &[u8]| if goes_on(key, value) { Flow::Continue(()) } else { Flow::Break(()) };
        guarded(|| self.0.tree.scan(range, Direction::Ascending, &mut visit))
    }

    pub(crate) fn last_key(&self, range: &KeyRange) -> Result<Option<Bytes>, StoreError> {
        let mut last = None;
        let mut visit = |key: &[u8], _: &[u8]| {
            last = Some(Bytes::copy_from_slice(key));
            Flow::Break(())
        };
        guarded(|| self.0.tree.scan(range, Direction::Descending, &mut visit))?;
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
        Write { tree: self.0.slot, key, value }
    }

    pub(crate) fn put<T: Wire>(&self, key: Bytes, value: &T) -> Result<Write, WireError> {
        Ok(self.write(key, Some(stored(value)?.into())))
    }

    /// Opens a replica from the keyspace of the logs. One entry is in memory at a time.
    pub(crate) fn replica(&self, group: GroupId, record: Record, seed: u64) -> Result<Replica, StoreError> {
        let mut failure = None;
        let entries = (record.base.index + 1..).map_while(|index| {
            self.read::<Entry>(&entry_key(group, index)).map_err(|error| failure = Some(error)).ok()?
        });
        let replica = Replica::open(record, entries, seed);

        if replica.last().index < replica.record().applied && !replica.record().needs_copy {
            failure.get_or_insert(StoreError::Damaged(format!("the log of group {group} lacks entries")));
        }
        failure.map_or(Ok(replica), Err)
    }
}
