//! Records which partitions of a node are lost and not yet rebuilt. Other modules detect a loss and repair it.

use super::census::Census;
use super::{BIRTH_KEY, Generations, Held, KeptBirth, find, nonce, write_of};
use crate::platform::randomness::Randomness;
use crate::storage::start_error::StartError;
use bytes::Bytes;
use ringwork_core::handoff::GenerationId;
use ringwork_core::ids::Partition;
use ringwork_core::module::store::{KeyspaceId, Store, Write};
use ringwork_core::ring::RingSize;
use ringwork_core::wire::stored;

/// Gives all generations of a store other nonces before it is used, because it is an old copy. Receivers of transfers
/// remember how much of a generation they have, and this store writes to a generation for the second time: they would
/// leave out what is new in it.
pub(crate) fn renew_nonces(store: &dyn Store, randomness: &Randomness) -> Result<(), StartError> {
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
    /// Changes the nonces of its generations.
    fn renew(&mut self, change: u64) {
        self.live.mark ^= change;
        self.sealed = self.sealed.iter().map(|id| GenerationId { mark: id.mark ^ change, ..*id }).collect();
        self.outbound = None;
    }
}

impl Generations {
    /// Whether the store was lost and some partitions have not been rebuilt.
    pub(crate) fn has_lost(&self) -> bool {
        self.table().census.lost > 0
    }

    /// Adapts to the ring of the cluster that this node joins, if its size differs. The node has stored nothing yet. If
    /// its store was lost, the additional partitions count as lost, too.
    pub(crate) fn fit(&self, partitions: usize) {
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
        }
    }

    /// Marks all partitions as lost, because the store is an old copy. This includes partitions whose ownership this
    /// node has yet to learn about.
    /// All generations get other nonces: see [`renew_nonces`].
    pub(crate) fn lose_all(&self, size: RingSize) {
        // Without random bytes the nonces differ at least from the former ones.
        let change = nonce(&self.randomness).unwrap_or(u64::MAX);
        for partition in size.partitions() {
            self.update(partition, |held| {
                held.lost = true;
                held.renew(change);
            });
        }
    }

    /// Records that a partition has everything that the other replicas have. The caller has to sync this.
    pub(crate) fn repaired(&self, partition: Partition) {
        self.update(partition, |held| held.lost = false);
    }
}
