//! Which partitions of the services in memory have their data. A node that starts has none, and a transfer brings only
//! what the previous holder had. So a partition counts as incomplete from the moment the node gets it until
//! `ringwork_cluster::repair` has compared it with all other replicas. Other services are not affected.

use arc_swap::ArcSwap;
use ringwork_core::cluster::membership::{ClusterState, Ownership};
use ringwork_core::ids::{NodeId, Partition};
use std::collections::{BTreeMap, BTreeSet};

/// Tracks which partitions of the services in memory have been refilled from other replicas.
pub struct Refills {
    /// For each service in memory, the ownership under which each partition was refilled.
    done: BTreeMap<&'static str, ArcSwap<BTreeMap<Partition, Ownership>>>,
}

fn ownership(state: &ClusterState, partition: Partition) -> Option<Ownership> {
    state.ownership().get(usize::from(partition.0)).copied()
}

impl Refills {
    /// Tracks these services. At first none of their partitions has its data.
    pub fn of(services: &[&'static str]) -> Self {
        Self { done: services.iter().map(|service| (*service, ArcSwap::default())).collect() }
    }

    /// Whether the partition has all that it can get from other nodes.
    pub fn is_done(&self, service: &str, state: &ClusterState, partition: Partition) -> bool {
        let is_done = |done: &ArcSwap<BTreeMap<_, _>>| {
            done.load().get(&partition).copied() == ownership(state, partition)
        };
        self.done.get(service).is_none_or(is_done) || !state.was_ever_shared()
    }

    /// The partitions of this node that a service has to compare.
    pub fn open(&self, service: &str, state: &ClusterState, me: NodeId) -> BTreeSet<Partition> {
        if !self.done.contains_key(service) {
            return BTreeSet::new();
        }
        state.held_by(me).filter(|partition| !self.is_done(service, state, *partition)).collect()
    }

    /// Whether any service has such partitions.
    pub fn are_open(&self, state: &ClusterState, me: NodeId) -> bool {
        self.done.keys().any(|service| !self.open(service, state, me).is_empty())
    }

    /// Records that partitions were compared. Only the service's anti-entropy calls this.
    pub fn compared(&self, service: &str, state: &ClusterState, partitions: &BTreeSet<Partition>) {
        let Some(done) = self.done.get(service) else { return };
        let mut next = BTreeMap::clone(&done.load());
        next.extend(partitions.iter().filter_map(|of| Some((*of, ownership(state, *of)?))));
        done.store(next.into());
    }
}
