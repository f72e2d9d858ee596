//! Records which partitions of a node are lost and not yet rebuilt. Other modules detect a loss and repair it.

use super::census::Census;
use super::{BIRTH_KEY, Generations, Held, KeptBirth, find, nonce, write_of};
use crate::groups::vnode_keyspaces;
use crate::start_error::StartError;
use bytes::Bytes;
use ringwork_core::handoff::GenerationId;
use ringwork_core::ids::{Generation, Partition};
use ringwork_core::internal::losses::Missing;
use ringwork_core::module::store::{KeyspaceId, Store, StoreError, Write};
use ringwork_core::ring::RingSize;
use ringwork_core::wire::stored;
use ringwork_platform::randomness::Randomness;
use std::collections::BTreeSet;

/// What a start knows about the data in the store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Loss {
    /// No loss is known.
    None,
    /// The store is a copy, and may be old. All partitions are rebuilt.
    Writes,
    /// It replaces a lost one.
    Store,
    /// It also has rows of different moments, or lacks some of what the runtime keeps about them.
    Consistency,
    /// The same, and the operator has accepted the loss.
    Accepted,
}

/// Gives all generations of a store other nonces before it is used, because it is an old copy. Receivers of transfers
/// remember how much of a generation they have, and this store writes to a generation for the second time: they would
/// leave out what is new in it.
pub fn renew_nonces(store: &dyn Store, randomness: &Randomness) -> Result<(), StartError> {
    let own = store.open(&KeyspaceId::Node)?;
    let found = find(store, &own)?;
    let change = nonce(randomness)?;
    let mut writes = Vec::new();
    if let Some(birth) = found.birth {
        let value = stored(&KeptBirth(birth.0 ^ change)).unwrap_or_default();
        let key = Bytes::from_static(BIRTH_KEY);
        writes.push(Write { tree: own.slot, key, value: Some(value.into()) });
    }
    for (partition, mut held) in found.held {
        held.renew(change);
        writes.push(write_of(own.slot, partition, &held));
    }
    Ok(store.commit(&mut writes)?)
}

impl Held {
    /// Stops using a generation whose rows may not fit together, or all of them. As a sealed one, it is merged item by
    /// item, so indexes, trees and feeds are built anew. The live one is sealed if the partition has to be rebuilt.
    pub(super) fn set_aside(&mut self, damaged: Option<Generation>, is_held: bool, nonce: u64) {
        let is_damaged = |id: GenerationId| damaged.is_none_or(|number| number == id.number);
        if let Some((_, inbound)) = self.inbound.take_if(|(_, id)| is_damaged(*id)) {
            // The ownership may be on its way here already.
            self.sealed.insert(inbound);
            self.lost = true;
        }

        if is_held || is_damaged(self.live) {
            self.seal(nonce);
            self.outbound = None;
        }
        self.lost |= is_held;
    }

    /// Changes the nonces of its generations.
    fn renew(&mut self, change: u64) {
        self.live.mark ^= change;
        self.sealed = self.sealed.iter().map(|id| GenerationId { mark: id.mark ^ change, ..*id }).collect();
        self.outbound = None;
    }
}

impl Generations {
    /// Whether the store was lost and some partitions have not been rebuilt.
    pub fn has_lost(&self) -> bool {
        self.table().census.lost > 0
    }

    /// Adapts to the ring of the cluster that this node joins, if its size differs. The node has stored nothing yet. If
    /// its store was lost, the additional partitions count as lost, too.
    pub fn fit(&self, partitions: usize) {
        let (before, lost) = {
            let mut table = self.table();
            let before = table.held.partitions();
            let lost = table.census.lost > 0;
            if before == partitions {
                return;
            }
            table.held.set_partitions(partitions);
            table.census = Census::of(&table.held);
            (before, lost)
        };
        for number in (before..partitions).filter(|_| lost) {
            self.update(Partition(number as u16), |held| held.lost = true);
            self.note_missing(Partition(number as u16), Missing::Everything);
        }
    }

    /// Marks all partitions as lost, because the store is an old copy. This includes partitions whose ownership this
    /// node has yet to learn about.
    /// All generations get other nonces: see [`renew_nonces`].
    pub fn lose_all(&self, size: RingSize) {
        // Without random bytes the nonces differ at least from the former ones.
        let change = nonce(&self.randomness).unwrap_or(u64::MAX);
        for partition in size.partitions() {
            self.update(partition, |held| {
                held.lost = true;
                held.renew(change);
            });
            self.note_missing(partition, Missing::Everything);
        }
    }

    /// Records that a partition has everything that the other replicas have. The caller has to sync this.
    /// Returns false if the generation that was rebuilt, where one is named, is no longer the live one.
    pub fn repaired_into(&self, partition: Partition, generation: Option<GenerationId>) -> bool {
        let repaired = self.update(partition, |held| {
            let is_live = generation.is_none_or(|generation| generation == held.live);
            held.lost &= !is_live;
            is_live
        });
        repaired == Some(true)
    }

    /// See `Held::set_aside`. The partition must be held back.
    pub fn set_aside(
        &self,
        partition: Partition,
        damaged: Option<Generation>,
        is_held: bool,
    ) -> Result<(), StoreError> {
        let nonce = self.fresh(partition)?.mark;
        self.update(partition, |held| held.set_aside(damaged, is_held, nonce));
        Ok(())
    }

    /// The partitions that have a keyspace or a record.
    pub fn with_data(&self) -> BTreeSet<Partition> {
        let mut partitions = self.those(|_| true);
        let keyspaces = vnode_keyspaces(self.store.keyspaces().unwrap_or_default());
        partitions.extend(keyspaces.map(|(_, partition, _)| partition));
        partitions
    }
}
