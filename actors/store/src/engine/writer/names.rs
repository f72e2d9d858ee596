//! Changes of the list of keyspaces. Each is a commit like any other.

use super::{State, Writer};
use crate::engine::buffer::Buffer;
use crate::engine::catalog::{NAMES, Name, Needed};
use crate::engine::commit_log::Record;
use crate::engine::disk::store_error;
use crate::engine::keyspace::{DiskKeyspace, Health};
use crate::engine::{kept, salvage};
use lsm_tree::{AbstractTree, InternalValue, ValueType};
use ringwork_core::module::store::{KeyRange, StoreError};
use ringwork_platform::locks::locked;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};

fn add_name(record: &mut Record, number: u64, name: Option<&Name>) -> Result<(), StoreError> {
    record.add(NAMES, (&number.to_be_bytes(), name.map(Name::encode).as_deref()))
}

fn add_buffer(record: &mut Record, number: u64, buffer: &Buffer) -> Result<(), StoreError> {
    buffer.range(&KeyRange::all()).try_for_each(|row| record.add(number, row))
}

impl Writer {
    /// Commits a record that adds no row to any buffer.
    fn append(
        &self,
        state: &mut State,
        fill: impl FnOnce(&mut Record, &State) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let sequence = self.last_sequence() + 1;
        let mut record = Record::default();
        record.begin(sequence, &self.salt, self.synced.load(Relaxed));
        fill(&mut record, state)?;

        self.append_to(&mut state.journal, &mut record)?;
        self.signals.visible.store(sequence, Release);
        Ok(())
    }

    pub(super) fn append_names(&self, state: &mut State) -> Result<(), StoreError> {
        self.append(state, |record, state| {
            state.unknown.iter().try_for_each(|(number, name)| add_name(record, *number, Some(name)))?;
            let mut all = state.keyspaces.iter().flatten();
            all.try_for_each(|keyspace| {
                add_name(record, keyspace.number.load(Relaxed), Some(&keyspace.entry()))
            })
        })
    }

    pub(in crate::engine) fn write_names(&self) -> Result<(), StoreError> {
        self.append_names(&mut self.state())
    }

    /// Writes all buffers to the newest journal, so that the earlier ones are not needed any more.
    pub(in crate::engine) fn write_buffers_again(&self) -> Result<(), StoreError> {
        let all = self.keyspaces();
        let mut state = self.state();
        for keyspace in all {
            let buffer = keyspace.buffer();
            if buffer.rows() > 0 {
                self.append(&mut state, |record, _| {
                    add_buffer(record, keyspace.number.load(Relaxed), &buffer)
                })?;
            }

            let journal = state.journal.number;
            state.pace.forget(keyspace.slot);
            buffer.range(&KeyRange::all()).for_each(|row| state.pace.add(keyspace.slot, row, journal));
        }
        Ok(())
    }

    pub(in crate::engine) fn create_keyspace(&self, name: String) -> Result<Arc<DiskKeyspace>, StoreError> {
        let mut state = self.state();
        if let Some(created_meanwhile) =
            state.slots.get(&name).and_then(|slot| state.keyspaces[*slot].clone())
        {
            return Ok(created_meanwhile);
        }

        let (number, slot) = (state.free_number, state.keyspaces.len());
        let health = Health::new(&self.signals, false);
        let keyspace = Arc::new(DiskKeyspace::new(name, number, slot, None, Buffer::default(), health));
        self.append(&mut state, |record, _| add_name(record, number, Some(&keyspace.entry())))?;

        state.free_number += 1;
        state.slots.insert(keyspace.name.clone(), slot);
        state.keyspaces.push(Some(keyspace.clone()));
        locked(&self.listed).insert(slot, keyspace.clone());
        Ok(keyspace)
    }

    /// Keeps the files of a damaged keyspace.
    fn keep_files(&self, keyspace: &DiskKeyspace) -> Result<(), StoreError> {
        let health = keyspace.health();
        let Some(cause) = health.cause().filter(|_| !health.has_lost_tables()) else { return Ok(()) };
        let paths = Vec::from_iter(keyspace.tree().map(|tree| tree.path().to_owned()));
        let kept = kept::keep(&self.directory, &keyspace.name, cause, &paths);
        kept.map(drop).map_err(|error| store_error(&self.directory, "keeping damaged files", &error.into()))
    }

    pub(in crate::engine) fn drop_keyspace(&self, keyspace: &DiskKeyspace) -> Result<(), StoreError> {
        // A flush could create its directory.
        let _no_flush = locked(&keyspace.flush_lock);
        if self.state().keyspaces[keyspace.slot].is_none() {
            return Ok(());
        }
        self.keep_files(keyspace)?;

        let mut state = self.state();
        self.append(&mut state, |record, _| add_name(record, keyspace.number.load(Relaxed), None))?;
        state.slots.remove(&keyspace.name);
        state.keyspaces[keyspace.slot] = None;
        locked(&self.listed).remove(&keyspace.slot);
        state.pace.forget(keyspace.slot);
        drop(state);
        self.progress.notify_all();

        // If the name came back without the files, they would count as lost.
        let Some(tree) = keyspace.tree() else { return Ok(()) };
        self.sync().map(|()| tree.remove())
    }

    /// Reduces a damaged keyspace to its readable rows.
    pub(in crate::engine) fn salvage(&self, keyspace: &DiskKeyspace) -> Result<(), StoreError> {
        let _no_flush = locked(&keyspace.flush_lock);
        if keyspace.health().cause().is_none() || self.state().keyspaces[keyspace.slot].is_none() {
            return Ok(());
        }

        let old = keyspace.tree();
        let mut rows = old.iter().flat_map(|old| salvage::readable_rows(old));
        self.replace_tables(keyspace, &mut rows, Health::new(&self.signals, false))
    }

    /// Copies rows to a new tree. One record then gives that the name and the buffer. No flush may run meanwhile.
    pub(in crate::engine) fn replace_tables(
        &self,
        keyspace: &DiskKeyspace,
        rows: &mut dyn Iterator<Item = InternalValue>,
        health: Arc<Health>,
    ) -> Result<(), StoreError> {
        let mut state = self.state();
        let number = state.free_number;
        state.free_number += 1;
        // No row in a table may be newer than the last sync.
        let sequence = self.synced.load(Relaxed);
        drop(state);

        let old = keyspace.tree();
        let failed = |error: lsm_tree::Error| store_error(&self.directory, "saving rows", &error.into());
        let new = self.catalog.create(number, &keyspace.name, self.salt).map_err(failed)?;
        let rows = rows.map(|row| {
            Ok(InternalValue::from_components(row.key.user_key, row.value, sequence, ValueType::Value))
        });
        new.add_table(rows)
            .map_err(failed)
            .and_then(|()| self.keep_files(keyspace))
            .inspect_err(|_| new.remove())?;

        let version = new.tree.current_version().id();
        let needed = if health.has_lost_tables() { Needed::Lost } else { Needed::Version(version) };
        let mut state = self.state();
        self.append(&mut state, |record, _| {
            add_name(record, keyspace.number.load(Relaxed), None)?;
            add_name(record, number, Some(&Name { text: keyspace.name.clone(), needed }))?;
            add_buffer(record, number, &keyspace.buffer())
        })?;
        keyspace.replace_tree(number, new, health);
        drop(state);

        self.sync()?;
        old.iter().for_each(|old| old.remove());
        self.merge_later(keyspace.slot);
        Ok(())
    }
}
