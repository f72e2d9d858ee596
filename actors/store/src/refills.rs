//! Which partitions of the services in memory have their data. A node that starts has none, and a transfer brings only
//! what the previous holder had. So a partition counts as incomplete from the moment the node gets it until
//! `ringwork_cluster::repair` has compared it with all other replicas, or the previous holder has said that it was
//! complete there. Other services are not affected.

use arc_swap::ArcSwap;
use ringwork_core::cluster::membership::{ClusterState, Ownership};
use ringwork_core::ids::{NodeId, Partition};
use std::collections::{BTreeMap, BTreeSet};

/// Tracks which partitions of the services in memory have been refilled from other replicas.
pub struct Refills {
    /// For each service in memory, the ownership under which each partition was refilled.
    done: BTreeMap<&'static str, ArcSwap<BTreeMap<Partition, Ownership>>>,
    /// Partitions that were on their way here when the node started. Their transfers resume after what was lost.
    interrupted: BTreeSet<Partition>,
}

fn ownership(state: &ClusterState, partition: Partition) -> Option<Ownership> {
    state.ownership().get(usize::from(partition.0)).copied()
}

impl Refills {
    /// Tracks these services. At first none of their partitions has its data.
    pub fn of(services: &[&'static str]) -> Self {
        let done = services.iter().map(|service| (*service, ArcSwap::default())).collect();
        Self { done, interrupted: BTreeSet::new() }
    }

    /// The same at a node that has started while these partitions were being transferred to it.
    #[doc(hidden)]
    pub fn with_interrupted(self, interrupted: BTreeSet<Partition>) -> Self {
        Self { interrupted, ..self }
    }

    /// The services that are tracked.
    #[doc(hidden)]
    pub fn services(&self) -> impl Iterator<Item = &'static str> {
        self.done.keys().copied()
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

    /// Records that partitions lack nothing that their other replicas have.
    pub fn compared(&self, service: &str, state: &ClusterState, partitions: &BTreeSet<Partition>) {
        let owned = || partitions.iter().filter_map(|of| Some((*of, ownership(state, *of)?)));
        self.change(service, |done| done.extend(owned()));
    }

    /// Records that these partitions were refilled at the node that has passed them on to this one.
    #[doc(hidden)]
    pub fn inherited(&self, service: &str, passed: &[(Partition, Ownership)]) {
        self.change(service, |done| {
            for &(partition, ownership) in passed {
                // Once a partition has been refilled here, its interrupted transfer is over.
                let counts =
                    done.get(&partition).map_or(!self.interrupted.contains(&partition), |it| *it < ownership);
                done.extend(counts.then_some((partition, ownership)));
            }
        });
    }

    /// Makes all partitions incomplete: the node has joined another cluster, or has found its data to be an old copy.
    #[doc(hidden)]
    pub fn forget_all(&self) {
        self.services().for_each(|service| self.change(service, BTreeMap::clear));
    }

    fn change(&self, service: &str, change: impl Fn(&mut BTreeMap<Partition, Ownership>)) {
        let Some(done) = self.done.get(service) else { return };
        done.rcu(|done| {
            let mut next = BTreeMap::clone(done);
            change(&mut next);
            next
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recorded(refills: &Refills) -> Vec<(Partition, u32)> {
        refills.done["log"].load().iter().map(|(partition, ownership)| (*partition, ownership.hop)).collect()
    }

    fn passed(partition: u16, hop: u32) -> (Partition, Ownership) {
        (Partition(partition), Ownership { hop, ..Ownership::first(NodeId([1; 16])) })
    }

    #[test]
    fn a_transfer_that_a_restart_has_interrupted_is_no_refill() {
        let refills = Refills::of(&["log"]).with_interrupted([Partition(1)].into());
        refills.inherited("log", &[passed(1, 1), passed(2, 1)]);
        assert_eq!(recorded(&refills), [(Partition(2), 1)]);

        // The partition is compared, leaves, and returns.
        refills.change("log", |done| done.extend([passed(1, 1)]));
        refills.inherited("log", &[passed(1, 3)]);
        assert_eq!(recorded(&refills), [(Partition(1), 3), (Partition(2), 1)]);
    }

    #[test]
    fn a_late_notice_does_not_undo_a_later_one() {
        let refills = Refills::of(&["log"]);
        refills.inherited("log", &[passed(1, 3)]);
        refills.inherited("log", &[passed(1, 1)]);
        assert_eq!(recorded(&refills), [(Partition(1), 3)]);

        // In another cluster, the hops begin anew.
        refills.forget_all();
        refills.inherited("log", &[passed(1, 1)]);
        assert_eq!(recorded(&refills), [(Partition(1), 1)]);
    }
}
