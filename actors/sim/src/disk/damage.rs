//! Damage to a simulated store: rows that cannot be read, and records that are missing from its journal. What a start
//! makes of such a journal is decided by the same rule as on a real disk.

use bytes::Bytes;
use ringwork_core::internal::integrity::Continuity;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::store::{KeyspaceId, Store, StoreError, Tree, TreeSlot, Write};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Older commits count as flushed to tables.
const JOURNAL_RECORDS_MAX: usize = 512;

/// What happens to a journal at one of its records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum JournalDamage {
    /// That record cannot be read.
    Hole,
    /// It is missing, with all later ones.
    Cut,
    /// Of this one and the later ones, only the last can be read: a bad sector covers many records.
    WideHole,
}

struct Record {
    sequence: u64,
    /// The last record that was synced when this one was written.
    synced: u64,
    writes: Vec<Write>,
    undo: Vec<Write>,
}

#[derive(Default)]
struct BadRows {
    keys: BTreeSet<Bytes>,
    /// A read or a check has met them.
    is_known: bool,
}

/// It outlives the node's process.
#[derive(Default)]
pub(super) struct Damage {
    opened: BTreeMap<u32, (KeyspaceId, Arc<dyn Tree>)>,
    journal: VecDeque<Record>,
    pub(super) sequence: u64,
    synced: u64,
    bad_rows: BTreeMap<KeyspaceId, BadRows>,
    pub(super) lost_commits: Option<String>,
    /// Keyspaces that differed in a comparison, and rows that a script has changed.
    pub(super) condemned: u64,
    pub(super) falsified: u64,
}

impl Damage {
    pub(super) fn note_opened(&mut self, keyspace: &KeyspaceId, slot: TreeSlot, tree: Arc<dyn Tree>) {
        self.opened.insert(slot.0, (keyspace.clone(), tree));
    }

    pub(super) fn note_dropped(&mut self, keyspace: &KeyspaceId) {
        self.bad_rows.remove(keyspace);
    }

    /// Call it before the writes take effect.
    pub(super) fn note_commit(&mut self, writes: &[Write]) -> Result<(), StoreError> {
        // The start that has found the loss has written down what follows from it.
        self.lost_commits = None;

        let mut undo = Vec::with_capacity(writes.len());
        for write in writes {
            let Some((keyspace, tree)) = self.opened.get(&write.tree.0) else { continue };
            undo.push(Write { tree: write.tree, key: write.key.clone(), value: tree.get(&write.key)? });
            if let Some(bad) = self.bad_rows.get_mut(keyspace) {
                bad.keys.remove(&write.key);
            }
        }

        self.sequence += 1;
        self.journal.push_back(Record {
            sequence: self.sequence,
            synced: self.synced,
            writes: writes.to_vec(),
            undo,
        });
        if self.journal.len() > JOURNAL_RECORDS_MAX {
            self.journal.pop_front();
        }
        Ok(())
    }

    pub(super) fn note_sync(&mut self) {
        self.synced = self.sequence;
    }

    /// All that the store has now is in tables.
    pub(super) fn flush(&mut self) {
        self.journal.clear();
        self.note_sync();
    }

    /// The store has other content.
    pub(super) fn replace(&mut self) {
        *self = Self { condemned: self.condemned, falsified: self.falsified, ..Self::default() };
    }

    pub(super) fn journal_records(&self) -> usize {
        self.journal.len()
    }

    /// Leaves in `memory` what a start would make of the journal, with damage at the record `back` before its last.
    pub(super) fn damage_journal(
        &mut self,
        memory: &MemoryStore,
        back: usize,
        how: JournalDamage,
        is_reboot: bool,
    ) {
        let Some(first) = self.journal.len().checked_sub(back + 1) else { return };
        let records = self.journal.split_off(first);
        for record in records.iter().rev() {
            memory.commit(&mut record.undo.iter().rev().cloned().collect()).unwrap();
        }

        let mut continuity = Continuity::default();
        continuity.note_synced(self.synced);
        continuity.follows(records[0].sequence - 1);
        let readable = records.into_iter().skip(match how {
            JournalDamage::Hole => 1,
            JournalDamage::WideHole => back.max(1),
            JournalDamage::Cut => back + 1,
        });
        let readable = Vec::from_iter(readable.map(|record| {
            continuity.note_synced(record.synced);
            (continuity.follows(record.sequence), record)
        }));

        // After a loss, the later records may have the last copy of a write.
        self.lost_commits = continuity.loss(is_reboot);
        for (_, mut record) in
            readable.into_iter().filter(|(follows, _)| *follows || self.lost_commits.is_some())
        {
            memory.commit(&mut record.writes).unwrap();
        }
        memory.sync().unwrap();
        self.flush();
    }

    pub(super) fn damage_rows(&mut self, keyspace: &KeyspaceId, keys: impl IntoIterator<Item = Bytes>) {
        self.bad_rows.entry(keyspace.clone()).or_default().keys.extend(keys);
    }

    pub(super) fn is_damaged(&self) -> bool {
        !self.bad_rows.is_empty() || self.lost_commits.is_some()
    }

    pub(super) fn has_bad_rows(&self, keyspace: &KeyspaceId) -> bool {
        self.bad_rows.contains_key(keyspace)
    }

    /// Fails if the row is damaged.
    pub(super) fn read(&mut self, keyspace: &KeyspaceId, key: &[u8]) -> Result<(), StoreError> {
        let Some(bad) = self.bad_rows.get_mut(keyspace).filter(|bad| bad.keys.contains(key)) else {
            return Ok(());
        };
        bad.is_known = true;
        Err(StoreError::Damaged(format!("a block of {keyspace} has a wrong checksum")))
    }

    /// Checks the tables of the keyspaces that `chosen` accepts.
    pub(super) fn verify(&mut self, chosen: impl Fn(&KeyspaceId) -> bool) {
        self.bad_rows.iter_mut().for_each(|(keyspace, bad)| bad.is_known |= chosen(keyspace));
    }

    pub(super) fn known(&self) -> BTreeMap<KeyspaceId, String> {
        let known = self.bad_rows.iter().filter(|(_, bad)| bad.is_known);
        known.map(|(keyspace, _)| (keyspace.clone(), "a block has a wrong checksum".to_owned())).collect()
    }

    pub(super) fn condemn(&mut self, keyspace: &KeyspaceId, cause: &str) {
        self.condemned += u64::from(cause.contains("differ"));
        self.bad_rows.entry(keyspace.clone()).or_default().is_known = true;
    }

    pub(super) fn salvage(&mut self, memory: &MemoryStore, keyspace: &KeyspaceId) -> Result<(), StoreError> {
        let Some(bad) = self.bad_rows.remove(keyspace) else { return Ok(()) };
        let tree = memory.open(keyspace)?.slot;
        memory.commit(&mut bad.keys.into_iter().map(|key| Write { tree, key, value: None }).collect())?;
        self.flush();
        memory.sync()
    }
}
