//! The data generations of each partition on a node: the live one, into which items are merged; sealed ones, which wait
//! to be sent to the holder; and the one that collects an ownership transfer. They are recorded in the node's own
//! keyspace: the nonce of the store, from which the first generation of every partition follows, a record for each
//! partition to which something has happened since, and a record for each incoming transfer. This module decides how a
//! change of generation is stored. It does not know when one is due.
//!
//! **Invariant:** every keyspace of a vnode is named in a record, or is the first generation of its partition. If a
//! keyspace is found that is not, the machine went down before the record was on disk; its data is treated as hints.

mod census;
mod found;
mod losses;
mod missing;
mod places;
#[cfg(test)]
mod tests;

use crate::Storage;
use crate::changed_keys::MarkRows;
use crate::groups::{place_of_vnode, vnode_keyspaces};
use crate::start_error::StartError;
use bytes::Bytes;
use census::Census;
use found::find;
pub use losses::{Loss, renew_nonces};
use places::{Places, StoreNonce};
use ringwork_core::cluster::membership::{ClusterState, Ownership};
use ringwork_core::handoff::receiving::{InboundAction, fate_of};
use ringwork_core::handoff::{GenerationId, Inbound, Outbound};
use ringwork_core::ids::{Generation, NodeId, Partition};
use ringwork_core::internal::losses::Missing;
use ringwork_core::module::store::{KeyspaceId, OpenTree, Store, StoreError, TreeSlot, Write};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::wire::{Wire, stored};
use ringwork_platform::locks::locked;
use ringwork_platform::randomness::Randomness;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Keys of the node's keyspace: records of partitions.
const HELD_PREFIX: &str = "held.";
/// Records of incoming transfers.
const INBOUND_PREFIX: &str = "inbound.";
/// The nonce of the store.
const BIRTH_KEY: &[u8] = b"birth";
/// Dirty keys: keys that have changed since they were sent.
const DIRTY_PREFIX: &str = "mark.";

/// The record of one partition. Rare and large fields are boxed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Held {
    /// The generation into which items are merged, whether this node is the holder or a fallback.
    pub live: GenerationId,
    /// Nothing is merged into these any more. They wait to be sent, or merged into the live generation.
    pub sealed: BTreeSet<GenerationId>,
    /// The generation that collects an ownership transfer, with the ownership that identifies it.
    pub inbound: Option<(Ownership, GenerationId)>,
    /// The outgoing ownership transfer that has begun. While it is set, every change marks its key.
    pub outbound: Option<Box<Outbound>>,
    /// The ownership transfer that is about to pass on ownership, or has done so.
    pub intent: Option<Box<Outbound>>,
    /// Generations whose keyspaces are being removed.
    pub dropping: BTreeSet<Generation>,
    /// The number of the next generation.
    pub next: Generation,
    /// The data was lost with its store, and has to be fetched from the other replicas.
    pub lost: bool,
}

impl Wire for Held {
    const VERSION: u16 = 1;
}

/// The stored form of [`Inbound`].
#[derive(Serialize, Deserialize)]
struct KeptInbound(Inbound);

impl Wire for KeptInbound {
    const VERSION: u16 = 1;
}

/// The stored form of [`StoreNonce`].
#[derive(Serialize, Deserialize)]
struct KeptBirth(u64);

impl Wire for KeptBirth {
    const VERSION: u16 = 1;
}

struct Table {
    held: Places,
    census: Census,
    inbound: BTreeMap<(Partition, NodeId), Inbound>,
    missing: BTreeMap<Partition, Missing>,
}

/// The table of the data generations of all partitions on this node, backed by the store.
pub struct Generations {
    store: Arc<dyn Store>,
    storage: Storage,
    randomness: Randomness,
    slot: TreeSlot,
    own: OpenTree,
    table: Mutex<Table>,
    /// Number of sealed generations in all. Every request reads it, so that most requests need no lock.
    sealed: AtomicUsize,
    /// Locked for reading while a sealed generation is read, for writing while keyspaces are removed.
    removal: RwLock<()>,
    locks: Mutex<BTreeSet<Partition>>,
    /// Numbers each start of a vnode in this process.
    lives: AtomicU64,
}

/// The right to hold back a partition's vnodes in order to change their generation. Only one caller can have it at a
/// time. Dropping it gives it back.
pub struct PartitionLock {
    generations: Arc<Generations>,
    partition: Partition,
}

#[doc(hidden)]
#[deprecated(note = "use PartitionLock")]
pub use PartitionLock as Claim;

impl Drop for PartitionLock {
    fn drop(&mut self) {
        locked(&self.generations.locks).remove(&self.partition);
    }
}

fn held_key(partition: Partition) -> Bytes {
    format!("{HELD_PREFIX}{:05}", partition.0).into()
}

fn inbound_key(partition: Partition, sender: NodeId) -> Bytes {
    format!("{INBOUND_PREFIX}{:05}.{sender}", partition.0).into()
}

impl Generations {
    /// Reads the records of the store and completes what the last run left unfinished: partitions that were passed on
    /// are sealed, collected generations of partitions that this node holds become live, keyspaces without a record are
    /// treated as hints, and removals are completed. Must run before any vnode.
    pub fn load(
        store: Arc<dyn Store>,
        storage: Storage,
        randomness: Randomness,
        state: &ClusterState,
        me: NodeId,
        loss: Loss,
    ) -> Result<Arc<Self>, StartError> {
        let lost = loss != Loss::None;
        let own = store.open(&KeyspaceId::Node)?;
        let found = find(&*store, &own)?;
        let mut writes = Vec::new();
        let mut removed = Vec::new();
        let birth = match found.birth {
            Some(birth) => birth,
            None => {
                let birth = StoreNonce(nonce(&randomness)?);
                let value = stored(&KeptBirth(birth.0)).unwrap_or_default();
                let key = Bytes::from_static(BIRTH_KEY);
                writes.push(Write { tree: own.slot, key, value: Some(value.into()) });
                birth
            }
        };

        let mut held = Places::new(birth, state.size().count());
        let mut inbound = found.inbound;
        let mut missing = missing::read(&own)?;
        for (id, lost) in store.missing() {
            let Some((partition, generation)) = place_of_vnode(&id) else { continue };
            let held = found.held.get(&partition);
            let is_live = || held.is_none() && birth.initial_record(partition).live.number == generation;
            if held.is_some_and(|held| held.names(generation) && !held.dropping.contains(&generation))
                || is_live()
            {
                return Err(lost.into());
            }
        }

        for partition in state.size().partitions() {
            let before = found.held.get(&partition).cloned();
            let keyspaces = found.keyspaces.get(&partition);
            if before.is_none() && keyspaces.is_none() && !lost {
                continue;
            }

            let fresh = || nonce(&randomness);
            let mut now = before.clone().unwrap_or_else(|| first(keyspaces, birth.nonce_of(partition)));
            for (number, filled) in keyspaces.into_iter().flatten() {
                if number.0 >= now.next.0 {
                    now.next = Generation(number.0 + 1);
                }
                if now.dropping.contains(number) {
                    removed.push((partition, *number));
                } else if !now.names(*number) {
                    if *filled {
                        now.sealed.insert(GenerationId { number: *number, mark: fresh()? });
                    } else {
                        removed.push((partition, *number));
                    }
                }
            }

            let is_filled = |id: &GenerationId| {
                keyspaces.is_some_and(|all| all.get(&id.number).copied().unwrap_or_default())
            };
            let ownership = state.ownership().get(usize::from(partition.0)).copied();
            if let Some((named, generation)) = now.inbound {
                match fate_of(named, me, partition, state) {
                    InboundAction::Keep => {}
                    InboundAction::Inherit => {
                        now.live_in(generation);
                        inherit(&mut inbound, partition, generation);
                    }
                    InboundAction::Seal => {
                        now.inbound = None;
                        now.sealed.insert(generation);
                    }
                }
            }
            let passed_on = now.intent.as_ref().filter(|intent| intent.source == now.live);
            if ownership.is_some_and(|now| passed_on.is_some_and(|intent| intent.passed_on(now).is_some())) {
                now.seal(fresh()?);
            }

            if matches!(loss, Loss::Consistency | Loss::Accepted) {
                now.set_aside(None, true, fresh()?);
            }
            for empty in now.sealed.clone().into_iter().filter(|id| !is_filled(id)) {
                now.sealed.remove(&empty);
                removed.push((partition, empty.number));
            }
            now.dropping.clear();
            now.lost |= lost;
            if matches!(loss, Loss::Store | Loss::Consistency) {
                missing.insert(partition, Missing::Everything);
                writes.push(missing::write_of(own.slot, partition, Some(&Missing::Everything)));
            } else if !now.lost && missing.remove(&partition).is_some() {
                writes.push(missing::write_of(own.slot, partition, None));
            }
            if planted(Mutant::ForgetStrays) {
                now.sealed.clear();
            }

            let is_initial = before.is_none() && now == birth.initial_record(partition);
            if !is_initial && before.as_ref() != Some(&now) {
                writes.push(write_of(own.slot, partition, &now));
            }
            if !is_initial {
                held.put(partition, now);
            }
        }

        let inbound_writes = inbound
            .iter()
            .filter(|(_, record)| record.inherited)
            .map(|((partition, _), record)| write_of_inbound(own.slot, *partition, record));
        writes.extend(inbound_writes);
        if !writes.is_empty() {
            store.commit(&mut writes)?;
        }

        let sealed = held.modified().map(|(_, held)| held.sealed.len()).sum();
        let generations = Arc::new(Self {
            store,
            storage,
            randomness,
            slot: own.slot,
            own,
            table: Mutex::new(Table { census: Census::of(&held), held, inbound, missing }),
            sealed: AtomicUsize::new(sealed),
            removal: RwLock::new(()),
            locks: Mutex::default(),
            lives: AtomicU64::new(1),
        });
        for (partition, number) in removed {
            generations.remove_keyspaces(partition, number)?;
        }
        Ok(generations)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        locked(&self.table)
    }

    /// A number that no other start of a vnode has in this process.
    pub fn next_life(&self) -> u64 {
        self.lives.fetch_add(1, Ordering::Relaxed)
    }

    /// The record of a partition; `None` if the ring does not have it.
    pub fn held(&self, partition: Partition) -> Option<Held> {
        Some(self.table().held.get(partition)?.into_owned())
    }

    /// The live generation of a partition.
    pub fn live(&self, partition: Partition) -> Option<GenerationId> {
        Some(self.table().held.get(partition)?.live)
    }

    /// Sealed generations of a partition, the oldest first.
    pub fn sealed(&self, partition: Partition) -> Vec<GenerationId> {
        if self.sealed.load(Ordering::SeqCst) == 0 {
            return Vec::new();
        }
        let table = self.table();
        table.held.get(partition).map_or_else(Vec::new, |held| held.sealed.iter().copied().collect())
    }

    /// Partitions that have a sealed generation.
    pub fn with_sealed(&self) -> BTreeSet<Partition> {
        if self.sealed.load(Ordering::SeqCst) == 0 {
            return BTreeSet::new();
        }
        self.those(|held| !held.sealed.is_empty())
    }

    /// Partitions with an outgoing ownership transfer that has begun, with the new owner.
    pub fn outbound(&self) -> BTreeMap<Partition, NodeId> {
        let table = self.table();
        if table.census.outbound == 0 {
            return BTreeMap::new();
        }
        table.held.modified().filter_map(|(of, held)| Some((of, held.outbound.as_ref()?.heir))).collect()
    }

    /// Partitions with a generation that collects an ownership transfer.
    pub fn with_inbound(&self) -> BTreeSet<Partition> {
        if self.table().census.inbound == 0 {
            return BTreeSet::new();
        }
        self.those(|held| held.inbound.is_some())
    }

    /// Partitions that this node holds without having their data: the store was lost, or ownership was forced to this
    /// node.
    pub fn lacking(&self, state: &ClusterState, me: NodeId) -> BTreeSet<Partition> {
        let mut lacking = self.lost();
        lacking.extend(state.unrepaired());
        lacking.retain(|partition| state.holder(*partition) == Some(me));
        lacking
    }

    /// Partitions whose store was lost and that have not been repaired since.
    pub fn lost(&self) -> BTreeSet<Partition> {
        let table = self.table();
        if table.census.lost == 0 {
            return BTreeSet::new();
        }
        table.held.modified().filter(|(_, held)| held.lost).map(|(partition, _)| partition).collect()
    }

    /// Whether a partition was passed on and the new owner has not confirmed it yet.
    pub fn has_passed_on(&self, state: &ClusterState) -> bool {
        let table = self.table();
        if table.census.intents == 0 {
            return false;
        }
        table.held.modified().any(|(partition, held)| {
            let now = state.ownership().get(usize::from(partition.0));
            let intent = held.intent.as_ref().zip(now);
            intent.is_some_and(|(intent, now)| intent.passed_on(*now).is_some())
        })
    }

    fn those(&self, which: impl Fn(&Held) -> bool) -> BTreeSet<Partition> {
        let table = self.table();
        table.held.modified().filter(|(_, held)| which(held)).map(|(of, _)| of).collect()
    }

    /// Whether this generation collects an ownership transfer. Such data is not hinted.
    pub fn is_inbound(&self, partition: Partition, generation: Generation) -> bool {
        let inbound = self.held(partition).and_then(|held| held.inbound);
        inbound.is_some_and(|(_, id)| id.number == generation)
    }

    /// The record of the transfer of a partition from a node.
    pub fn inbound_record(&self, partition: Partition, sender: NodeId) -> Option<Inbound> {
        self.table().inbound.get(&(partition, sender)).cloned()
    }

    /// The id for a new generation.
    pub fn fresh(&self, partition: Partition) -> Result<GenerationId, StoreError> {
        let next = self.held(partition).map(|held| held.next).unwrap_or_default();
        let nonce = nonce(&self.randomness).map_err(|error| StoreError::Broken(error.to_string()))?;
        Ok(GenerationId { number: next, mark: nonce })
    }

    /// Changes the record of a partition, and submits it to the storage thread. The order of the writes is that of the
    /// changes.
    pub fn update<T>(&self, partition: Partition, change: impl FnOnce(&mut Held) -> T) -> Option<T> {
        let mut table = self.table();
        let Table { held, census, missing, .. } = &mut *table;
        let before = held.get(partition)?.into_owned();
        let mut after = before.clone();
        let result = change(&mut after);
        if after != before {
            census.change(&before, &after);
            let sealed = after.sealed.len();
            let mut writes = vec![write_of(self.slot, partition, &after)];
            if !after.lost && missing.remove(&partition).is_some() {
                writes.push(missing::write_of(self.slot, partition, None));
            }
            held.put(partition, after);
            if sealed > before.sealed.len() {
                self.sealed.fetch_add(sealed - before.sealed.len(), Ordering::SeqCst);
            } else {
                self.sealed.fetch_sub(before.sealed.len() - sealed, Ordering::SeqCst);
            }
            self.storage.submit(writes, false, |_| {});
            debug_assert_eq!(table.census, Census::of(&table.held));
        }
        Some(result)
    }

    /// Stores the record of an incoming transfer.
    pub fn keep_inbound(&self, partition: Partition, record: Inbound) {
        let mut table = self.table();
        let write = write_of_inbound(self.slot, partition, &record);
        table.inbound.insert((partition, record.sender), record);
        self.storage.submit(vec![write], false, |_| {});
    }

    /// Seals the live generation and begins the next one. Returns the sealed one.
    pub fn seal_live(&self, partition: Partition) -> Result<Option<GenerationId>, StoreError> {
        let fresh = self.fresh(partition)?.mark;
        Ok(self.update(partition, |held| held.seal(fresh)))
    }

    /// Makes the collected generation the live one, and seals the one that was live before.
    pub fn inherit(&self, partition: Partition) -> Option<GenerationId> {
        let taken = self.update(partition, |held| {
            let (_, generation) = held.inbound?;
            held.live_in(generation);
            Some(generation)
        })??;
        let mut table = self.table();
        inherit(&mut table.inbound, partition, taken);
        let records: Vec<Inbound> = table
            .inbound
            .iter()
            .filter(|((of, _), record)| *of == partition && record.generation == taken)
            .map(|(_, record)| record.clone())
            .collect();
        for record in records {
            let write = write_of_inbound(self.slot, partition, &record);
            self.storage.submit(vec![write], false, |_| {});
        }
        Some(taken)
    }

    /// The right to hold back a partition's vnodes; `None` while another caller has it.
    pub fn lock(self: &Arc<Self>, partition: Partition) -> Option<PartitionLock> {
        let free = locked(&self.locks).insert(partition);
        free.then(|| PartitionLock { generations: self.clone(), partition })
    }

    #[doc(hidden)]
    #[deprecated(note = "use lock")]
    pub fn claim(self: &Arc<Self>, partition: Partition) -> Option<PartitionLock> {
        self.lock(partition)
    }

    /// To be held while a sealed generation is read. Its keyspaces are not removed meanwhile.
    pub fn reading(&self) -> RwLockReadGuard<'_, ()> {
        self.removal.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn removing(&self) -> RwLockWriteGuard<'_, ()> {
        self.removal.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// The keyspace of a generation, if it exists.
    pub fn open(
        &self,
        service: &str,
        partition: Partition,
        generation: Generation,
    ) -> Result<Option<OpenTree>, StoreError> {
        let keyspace = KeyspaceId::Vnode { service: service.to_owned(), partition, generation };
        if self.store.keyspaces()?.binary_search(&keyspace).is_err() {
            return Ok(None);
        }
        self.store.open(&keyspace).map(Some)
    }

    /// Removes a sealed generation with its data. Must not be called on a thread that runs vnodes.
    pub fn drop_generation(&self, partition: Partition, generation: GenerationId) -> Result<(), StoreError> {
        let sealed = self.update(partition, |held| {
            if held.sealed.remove(&generation) {
                held.dropping.insert(generation.number);
            }
            if held.intent.as_ref().is_some_and(|intent| intent.source == generation) {
                held.intent = None;
            }
            held.dropping.contains(&generation.number)
        });
        if sealed != Some(true) {
            return Ok(());
        }
        self.remove_keyspaces(partition, generation.number)?;
        self.update(partition, |held| held.dropping.remove(&generation.number));
        Ok(())
    }

    fn remove_keyspaces(&self, partition: Partition, number: Generation) -> Result<(), StoreError> {
        let _nobody_reads = self.removing();
        let mut writes = Vec::new();
        for (keyspace, of, generation) in vnode_keyspaces(self.store.keyspaces()?) {
            if (of, generation) == (partition, number) {
                let key = crate::incarnation::incarnation_key(&keyspace);
                writes.push(Write { tree: self.slot, key, value: None });
                self.store.drop_keyspace(&keyspace)?;
            }
        }
        if !writes.is_empty() {
            self.storage.submit(writes, false, |_| {});
        }
        Ok(())
    }

    /// The dirty keys that a vnode has on disk: keys that have changed since they were sent.
    pub fn dirty_keys(&self, service: &str, partition: Partition) -> Result<Vec<Vec<u8>>, StoreError> {
        self.dirty_rows(service, partition).keys(&self.own)
    }

    /// The rows in which they are stored.
    pub fn dirty_rows(&self, service: &str, partition: Partition) -> MarkRows {
        MarkRows::new(&self.own, format!("{DIRTY_PREFIX}{:05}.{service}.", partition.0))
    }

    /// The writes that remove all dirty keys of a vnode.
    pub fn dirty_key_removal(&self, service: &str, partition: Partition) -> Result<Vec<Write>, StoreError> {
        self.dirty_rows(service, partition).removal(&self.own)
    }
}

impl Held {
    fn names(&self, number: Generation) -> bool {
        let is = |id: &GenerationId| id.number == number;
        is(&self.live)
            || self.sealed.iter().any(is)
            || self.inbound.as_ref().is_some_and(|(_, id)| is(id))
            || self.dropping.contains(&number)
    }

    fn seal(&mut self, nonce: u64) -> GenerationId {
        let old = self.live;
        self.sealed.insert(old);
        self.live = GenerationId { number: self.next, mark: nonce };
        self.next = Generation(self.next.0 + 1);
        old
    }

    fn live_in(&mut self, generation: GenerationId) {
        self.sealed.insert(self.live);
        self.live = generation;
        self.inbound = None;
        self.lost = false;
    }
}

fn inherit(records: &mut BTreeMap<(Partition, NodeId), Inbound>, partition: Partition, taken: GenerationId) {
    let of = records.iter_mut().filter(|((of, _), record)| *of == partition && record.generation == taken);
    for (_, record) in of {
        record.inherited = true;
    }
}

fn nonce(randomness: &Randomness) -> Result<u64, StartError> {
    randomness.bytes::<8>().map(u64::from_be_bytes).map_err(StartError::Randomness)
}

/// The record of a partition that has none yet: its latest keyspace is the live generation.
fn first(keyspaces: Option<&BTreeMap<Generation, bool>>, nonce: u64) -> Held {
    let number = keyspaces.and_then(|all| all.keys().next_back().copied()).unwrap_or_default();
    Held {
        live: GenerationId { number, mark: nonce },
        sealed: BTreeSet::new(),
        inbound: None,
        outbound: None,
        intent: None,
        dropping: BTreeSet::new(),
        next: Generation(number.0 + 1),
        lost: false,
    }
}

fn write_of(slot: TreeSlot, partition: Partition, held: &Held) -> Write {
    // The encoded value is far below any limit, so this does not fail.
    let value = stored(held).unwrap_or_default();
    Write { tree: slot, key: held_key(partition), value: Some(value.into()) }
}

fn write_of_inbound(slot: TreeSlot, partition: Partition, record: &Inbound) -> Write {
    let value = stored(&KeptInbound(record.clone())).unwrap_or_default();
    Write { tree: slot, key: inbound_key(partition, record.sender), value: Some(value.into()) }
}
