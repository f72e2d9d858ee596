//! Replica id and write counter of each vnode. This module decides when a vnode must take a new replica id: whenever
//! its rows may be older than what other nodes have seen of it.

use bytes::Bytes;
use ringwork_core::ids::{Boot, ReplicaId};
use ringwork_core::module::store::{
    Direction, Flow, KeyRange, KeyspaceId, Store, StoreError, TreeSlot, Write,
};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_platform::randomness::Randomness;
use std::sync::atomic::{AtomicBool, Ordering};

/// Prefix of the keys in the node's keyspace under which vnodes store their replica ids.
const INCARNATION_PREFIX: &str = "incarnation.";

/// Key in the node's keyspace of the last boot number.
const BOOT_KEY: &[u8] = b"boot";

/// The last boot number in the store; 0 before the first start.
pub fn kept_boot(store: &dyn Store) -> Result<Boot, StoreError> {
    let Some(kept) = store.open(&KeyspaceId::Node)?.tree.get(BOOT_KEY)? else { return Ok(Boot(0)) };
    let damaged = |_| StoreError::Damaged(format!("the stored boot number has {} bytes, not 4", kept.len()));
    Ok(Boot(u32::from_be_bytes(kept.as_ref().try_into().map_err(damaged)?)))
}

/// The write that stores the boot number.
pub fn boot_write(store: &dyn Store, boot: Boot) -> Result<Write, StoreError> {
    let value = Some(Bytes::copy_from_slice(&boot.0.to_be_bytes()));
    Ok(Write { tree: store.open(&KeyspaceId::Node)?.slot, key: Bytes::from_static(BOOT_KEY), value })
}

/// Shared by the checks for old data and by vnodes, which take new replica ids after a rollback.
#[derive(Default)]
pub struct OldDataState {
    /// A check whether another process has this node's identity is running.
    pub looks_for_twin: AtomicBool,
    /// The cluster has shown since this start that the data directory is an old copy.
    pub set_back: AtomicBool,
    /// There are other members, and none has been reached since this start.
    pub alone: AtomicBool,
}

/// A vnode's replica id, and how many writes it has counted under it. Stored in the node's keyspace, and written in the
/// same batch as the turn that counted.
pub struct Incarnation {
    /// The keyspace in which it is stored.
    pub slot: TreeSlot,
    /// Its key.
    pub key: Bytes,
    /// The replica id, used with only one data generation.
    pub actor: ReplicaId,
    /// The counter of the last dot created.
    pub counter: u64,
    /// Whether it was read from the store, not created since the node's start.
    pub kept: bool,
}

impl Incarnation {
    /// The write that stores the replica id and the counter.
    pub fn write(&self) -> Write {
        let value = [self.actor.0.to_be_bytes(), self.counter.to_be_bytes()].concat();
        Write { tree: self.slot, key: self.key.clone(), value: Some(value.into()) }
    }

    /// Takes another replica id.
    pub fn renew(&mut self, randomness: &Randomness) -> std::io::Result<()> {
        (self.actor, self.counter, self.kept) = (random_replica_id(randomness)?, 0, false);
        Ok(())
    }

    /// Takes a new replica id if the vnode has one from before the node's start and the data directory has since proved
    /// to be an old copy.
    pub fn renew_if_set_back(
        &mut self,
        old_data: &OldDataState,
        randomness: &Randomness,
    ) -> std::io::Result<()> {
        let outdated = self.kept && old_data.set_back.load(Ordering::Relaxed) && !planted(Mutant::ReuseActor);
        if outdated { self.renew(randomness) } else { Ok(()) }
    }

    /// Takes a new replica id for a write while no other member can tell whether the data directory is an old copy. If
    /// it is one, a write under the former id would pass for an earlier one that the others have seen, and would be
    /// lost. Reads and later writes do without, because each replica id makes version vectors longer.
    pub fn renew_if_alone(&mut self, old_data: &OldDataState, randomness: &Randomness) {
        if self.kept
            && old_data.alone.load(Ordering::Relaxed)
            && !planted(Mutant::ReuseActor)
            && let Err(error) = self.renew(randomness)
        {
            tracing::warn!(%error, "no randomness: a vnode keeps its replica id though it may be of an old copy");
        }
    }
}

/// A random replica id. With 64 random bits, no other vnode has it.
pub fn random_replica_id(randomness: &Randomness) -> std::io::Result<ReplicaId> {
    randomness.bytes().map(|bytes| ReplicaId(u64::from_be_bytes(bytes)))
}

/// Key in the node's keyspace of the replica id for this keyspace.
pub fn incarnation_key(keyspace: &KeyspaceId) -> Bytes {
    format!("{INCARNATION_PREFIX}{keyspace}").into()
}

/// The writes after which every vnode takes a new replica id when it is next opened.
pub fn removals(store: &dyn Store) -> Result<Vec<Write>, StoreError> {
    let own = store.open(&KeyspaceId::Node)?;
    let mut writes = Vec::new();
    let range = KeyRange::prefix(INCARNATION_PREFIX.as_bytes());
    own.tree.scan(&range, Direction::Ascending, &mut |key, _| {
        writes.push(Write { tree: own.slot, key: Bytes::copy_from_slice(key), value: None });
        Flow::Continue(())
    })?;
    Ok(writes)
}

/// Makes every vnode take a new replica id when it is next opened, because the store may have lost dots that other
/// nodes have seen. The change is synced when this returns.
pub fn forget_incarnations(store: &dyn Store) -> Result<(), StoreError> {
    let mut writes = removals(store)?;
    if writes.is_empty() {
        return Ok(());
    }
    store.commit(&mut writes)?;
    store.sync()
}
