//! The disk of a simulated node. For each partition it has a *vault* with the generations and the records of transfers.
//! Every write is atomic, and can be undone until the next sync. After a crash of the machine, any number of the writes
//! since then are kept, in order. The disk does not know the meaning of a partition.

use crate::cluster::membership::Ownership;
use crate::handoff::{GenerationId, Inbound, Outbound};
use crate::ids::{Generation, NodeId, Partition};
use std::collections::{BTreeMap, BTreeSet};

/// For each key the writes that are known, one bit each. Two values are joined by union.
pub(super) type Items = BTreeMap<u8, u64>;

/// The data of one partition on one node.
#[derive(Clone, Debug)]
pub(super) struct Vault {
    pub(super) generations: BTreeMap<GenerationId, Items>,
    /// The generation into which a holder or a fallback merges.
    pub(super) live: GenerationId,
    /// Sealed generations with hinted data.
    pub(super) sealed: BTreeSet<GenerationId>,
    pub(super) inbound: Option<(Ownership, GenerationId)>,
    pub(super) outbound: Option<Outbound>,
    pub(super) dirty_keys: BTreeSet<u8>,
    pub(super) records: BTreeMap<NodeId, Inbound>,
    /// The record that is written before a flip.
    pub(super) intent: Option<Outbound>,
    /// The data was lost and is not rebuilt yet.
    pub(super) lost: bool,
    next: u32,
}

/// The vaults of one node, with an undo log of the writes since the last sync.
#[derive(Debug)]
pub(super) struct Disk {
    vaults: Vec<Vault>,
    /// The former vault for each write since the last sync.
    undo: Vec<(usize, Vault)>,
    nonce: u64,
}

impl Vault {
    fn new(nonce: u64) -> Self {
        let live = GenerationId { number: Generation(0), mark: nonce };
        Self {
            generations: BTreeMap::from([(live, Items::new())]),
            live,
            sealed: BTreeSet::new(),
            inbound: None,
            outbound: None,
            dirty_keys: BTreeSet::new(),
            records: BTreeMap::new(),
            intent: None,
            lost: false,
            next: 1,
        }
    }

    /// Whether a generation has items.
    pub(super) fn is_filled(&self, generation: GenerationId) -> bool {
        self.generations.get(&generation).is_some_and(|items| !items.is_empty())
    }

    /// The writes of a key in all generations.
    pub(super) fn anywhere(&self, key: u8) -> u64 {
        self.generations.values().filter_map(|items| items.get(&key)).fold(0, |all, bits| all | bits)
    }

    /// The writes of a key that a read returns. An inbound generation is not read.
    pub(super) fn served(&self, key: u8) -> u64 {
        let inbound = self.inbound.map(|(_, generation)| generation);
        let served = self.generations.iter().filter(|(generation, _)| Some(**generation) != inbound);
        served.filter_map(|(_, items)| items.get(&key)).fold(0, |all, bits| all | bits)
    }
}

impl Disk {
    pub(super) fn new(partitions: usize, nonce: u64) -> Self {
        let vaults = (0..partitions as u64).map(|n| Vault::new(nonce ^ n)).collect();
        Self { vaults, undo: Vec::new(), nonce }
    }

    pub(super) fn at(&self, partition: Partition) -> &Vault {
        &self.vaults[usize::from(partition.0)]
    }

    pub(super) fn vaults(&self) -> impl Iterator<Item = (Partition, &Vault)> {
        (0u16..).map(Partition).zip(&self.vaults)
    }

    /// Writes an atomic batch.
    pub(super) fn write(&mut self, partition: Partition, with: impl FnOnce(&mut Vault)) {
        let vault = &mut self.vaults[usize::from(partition.0)];
        self.undo.push((usize::from(partition.0), vault.clone()));
        with(vault);
    }

    pub(super) fn sync(&mut self) {
        self.undo.clear();
    }

    /// The version that no crash can undo.
    pub(super) fn certain(&self, partition: Partition) -> &Vault {
        let before = self.undo.iter().find(|(n, _)| *n == usize::from(partition.0));
        before.map_or(self.at(partition), |(_, vault)| vault)
    }

    /// The machine crashes. `choice` determines how many writes since the last sync are kept.
    pub(super) fn lose_unsynced(&mut self, choice: usize) {
        let kept = choice % (self.undo.len() + 1);
        while self.undo.len() > kept
            && let Some((n, vault)) = self.undo.pop()
        {
            self.vaults[n] = vault;
        }
        self.undo.clear();
    }

    /// Replaces the disk by an empty one, whose generations are numbered from 0 again.
    pub(super) fn wipe(&mut self) {
        self.undo.clear();
        for n in 0..self.vaults.len() {
            let nonce = self.next_nonce();
            self.vaults[n] = Vault { lost: true, ..Vault::new(nonce) };
        }
    }

    fn next_nonce(&mut self) -> u64 {
        self.nonce = self.nonce.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        self.nonce
    }

    /// An id for a new generation.
    pub(super) fn fresh(&mut self, partition: Partition) -> GenerationId {
        GenerationId { number: Generation(self.at(partition).next), mark: self.next_nonce() }
    }

    /// Seals the live generation and returns it.
    pub(super) fn seal_live(&mut self, partition: Partition) -> GenerationId {
        let old = self.at(partition).live;
        let fresh = self.fresh(partition);
        self.write(partition, |vault| {
            vault.sealed.insert(old);
            vault.generations.insert(fresh, Items::new());
            vault.live = fresh;
            vault.next += 1;
        });
        old
    }

    pub(super) fn begin_inbound(&mut self, partition: Partition, ownership: Ownership, fresh: GenerationId) {
        self.write(partition, |vault| {
            if let Some((_, old)) = vault.inbound.replace((ownership, fresh)) {
                vault.sealed.insert(old);
            }
            vault.generations.insert(fresh, Items::new());
            vault.next += 1;
        });
    }

    pub(super) fn drop_generation(&mut self, partition: Partition, generation: GenerationId) {
        self.write(partition, |vault| {
            vault.generations.remove(&generation);
            vault.sealed.remove(&generation);
            if vault.intent.as_ref().is_some_and(|intent| intent.source == generation) {
                vault.intent = None;
            }
        });
    }
}
