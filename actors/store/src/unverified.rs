//! Partitions that may lack acknowledged writes: the machine went down before these were on disk, or the node refused
//! them because its disk was nearly full. Their "not found" does not count until they have been compared with all other
//! replicas. This module decides when that is the case, and remembers it over restarts; `ringwork_cluster::repair`
//! does the comparing.

use arc_swap::ArcSwap;
use bytes::Bytes;
use ringwork_core::ids::Partition;
use ringwork_core::module::store::{KeyspaceId, Store, StoreError, Write};
use ringwork_platform::locks::locked;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

/// Key in the node's keyspace that exists while partitions are unverified. Its value is a format version.
const KEY: &[u8] = b"unverified";
const VERSION: u8 = 1;

/// The partitions that may lack acknowledged writes, with the services that still have to compare them.
#[derive(Default)]
pub struct Unverified {
    /// For each unverified partition, the services that have not compared it yet.
    open: Mutex<Open>,
    /// The partitions in `open`.
    partitions: ArcSwap<BTreeSet<Partition>>,
}

type Open = BTreeMap<Partition, BTreeMap<&'static str, Comparisons>>;

/// Whether the comparisons that a service has made so far count for a partition.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Comparisons {
    Count,
    /// The partition has missed a write since.
    Outdated,
}

impl Unverified {
    /// Marks all partitions in `held` as unverified if the store may have lost writes, now or before an earlier start.
    /// The flag is durable when this returns.
    pub fn begin(
        store: &dyn Store,
        lost_writes: bool,
        held: BTreeSet<Partition>,
    ) -> Result<Self, StoreError> {
        let own = store.open(&KeyspaceId::Node)?;
        let is_marked = own.tree.get(KEY)?.is_some();
        if !lost_writes && !is_marked {
            return Ok(Self::default());
        }
        if !is_marked {
            store.commit(&mut vec![Self::mark(store)?])?;
            store.sync()?;
        }
        let open = held.iter().map(|partition| (*partition, BTreeMap::new())).collect();
        Ok(Self { open: Mutex::new(open), partitions: ArcSwap::from_pointee(held) })
    }

    /// The write that makes the next start treat all partitions as unverified.
    pub fn mark(store: &dyn Store) -> Result<Write, StoreError> {
        Ok(Write { value: Some(Bytes::from_static(&[VERSION])), ..Self::end(store)? })
    }

    /// The write that removes the flag. To be committed once no partition is unverified.
    pub fn end(store: &dyn Store) -> Result<Write, StoreError> {
        let tree = store.open(&KeyspaceId::Node)?.slot;
        Ok(Write { tree, key: Bytes::from_static(KEY), value: None })
    }

    fn open(&self) -> std::sync::MutexGuard<'_, Open> {
        locked(&self.open)
    }

    /// Registers a service that compares replicas. Must be called for all services before any of them begins to
    /// compare.
    pub fn expect(&self, service: &'static str) {
        self.open().values_mut().for_each(|services| {
            services.insert(service, Comparisons::Count);
        });
    }

    /// Records that a replica of a service has missed a write. Returns whether the partition was verified until now.
    pub fn missed(&self, service: &'static str, partition: Partition) -> bool {
        let mut open = self.open();
        let was_verified = !open.contains_key(&partition);
        open.entry(partition).or_default().insert(service, Comparisons::Outdated);

        if was_verified {
            self.partitions.store(Arc::new(open.keys().copied().collect()));
        }
        was_verified
    }

    /// The partitions that have missed a write of this service since the last call. The caller must compare them anew.
    pub fn take_missed(&self, service: &str) -> BTreeSet<Partition> {
        let mut missed = BTreeSet::new();
        for (partition, services) in self.open().iter_mut() {
            if let Some(comparisons @ Comparisons::Outdated) = services.get_mut(service) {
                *comparisons = Comparisons::Count;
                missed.insert(*partition);
            }
        }
        missed
    }

    /// The unverified partitions, for all services together.
    pub fn partitions(&self) -> Arc<BTreeSet<Partition>> {
        self.partitions.load_full()
    }

    /// The partitions that this service has not compared yet.
    pub fn of(&self, service: &str) -> BTreeSet<Partition> {
        if self.partitions.load().is_empty() {
            return BTreeSet::new();
        }
        let open = self.open();
        open.iter()
            .filter(|(_, services)| services.contains_key(service))
            .map(|(partition, _)| *partition)
            .collect()
    }

    /// Records that a service has compared these partitions with all other replicas, or that this node no longer holds
    /// them. Returns whether this has made a partition verified.
    pub fn compared(&self, service: &str, partitions: &BTreeSet<Partition>) -> bool {
        let mut open = self.open();
        let before = open.len();
        open.retain(|partition, services| {
            if partitions.contains(partition) && services.get(service) == Some(&Comparisons::Count) {
                services.remove(service);
            }
            !services.is_empty()
        });
        let changed = open.len() != before;
        if changed {
            self.partitions.store(Arc::new(open.keys().copied().collect()));
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::module::store::memory::MemoryStore;

    #[test]
    fn power_loss_stays_unverified_across_restarts_until_all_services_compare() {
        let store = MemoryStore::without_crashes();
        let held: BTreeSet<Partition> = (0..3).map(Partition).collect();
        assert!(Unverified::begin(&store, false, held.clone()).unwrap().partitions().is_empty());
        Unverified::begin(&store, true, held.clone()).unwrap();
        let unverified = Unverified::begin(&store, false, held.clone()).unwrap();
        assert_eq!(*unverified.partitions(), held);
        unverified.expect("chat");
        unverified.expect("kv");
        assert!(!unverified.compared("chat", &held), "kv has not compared them");
        assert!(unverified.of("chat").is_empty());
        assert!(unverified.compared("kv", &BTreeSet::from([Partition(1)])));
        assert_eq!(*unverified.partitions(), BTreeSet::from([Partition(0), Partition(2)]));
        assert!(unverified.compared("kv", &held) && unverified.partitions().is_empty());
        store.commit(&mut vec![Unverified::end(&store).unwrap()]).unwrap();
        assert!(Unverified::begin(&store, false, held).unwrap().partitions().is_empty());
    }

    #[test]
    fn a_missed_write_needs_a_later_comparison() {
        let unverified = Unverified::default();
        let one = BTreeSet::from([Partition(1)]);
        assert!(unverified.missed("kv", Partition(1)) && !unverified.missed("kv", Partition(1)));
        assert!(!unverified.compared("kv", &one));

        assert!(unverified.take_missed("chat").is_empty());
        assert_eq!(unverified.take_missed("kv"), one);
        assert!(unverified.compared("kv", &one));
    }
}
