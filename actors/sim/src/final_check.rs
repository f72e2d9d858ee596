//! The final check of a run: reads every key at every node until all replies and all replicas agree.

use crate::history::{MachineEvent, Operation, Outcome, Seen};
use crate::invariants::Invariant;
use crate::machine::Machine;
use crate::service::Items;
use crate::world::{WITHIN, World};
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::ring::KeyHash;
use ringwork_core::routing::preflist::{PreflistEntry, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// The time that replicas have to converge after healing, without read repair. It is enough to build the hash trees and
/// to compare every pair a few times.
const CONVERGED_WITHIN: Duration = Duration::from_secs(120);

/// One holder's items of one routing key, as text, by item key.
pub type Replica = BTreeMap<Vec<u8>, String>;

/// The cluster when everything has healed.
#[derive(Default)]
pub struct End {
    /// The result of a full read of each key at each serving member: by key, then node.
    pub shown: BTreeMap<String, Vec<(u8, Outcome)>>,
    /// The stored items of each key's replicas: by key, then node.
    pub replicas: BTreeMap<String, Vec<(u8, Replica)>>,
    /// Each member's key listing; empty if the service has no listings.
    pub listed: Vec<(u8, Outcome)>,
}

impl World {
    /// Describes which nodes a node waits for, and which partitions are incomplete on which nodes.
    pub fn waits(&self, number: u8, waiting_for: &[String], expected: &[u8]) -> String {
        let lacking: String = expected.iter().filter_map(|of| self.machine(*of).lacks()).collect();
        format!("n{number} waits for {waiting_for:?}{lacking}")
    }

    /// A key's current preference list at node `at`, as text for the trace.
    pub fn places(&self, at: u8, key: &str) -> String {
        let Some(core) = self.machine(at).core() else { return "nobody".to_owned() };
        let service = &self.around.service;
        let view = core.ring.load();
        let hash = KeyHash::of(service.name(), &service.routing_key(key));
        let list = view.preflist(service.name(), &hash, core.copies());
        let place = |entry: &PreflistEntry| {
            let role = if entry.role == Role::Primary { "" } else { " as stand-in" };
            format!("{}{role} for {}", core.name_of(entry.node), entry.partition.0)
        };
        list.iter().map(place).collect::<Vec<_>>().join(", ")
    }

    /// A key's current preference list at node `at`, as (partition, node name).
    pub fn asked_places(&self, at: u8, key: &str) -> Vec<(u16, String)> {
        let Some(core) = self.machine(at).core() else { return Vec::new() };
        let view = core.ring.load();
        let service = &self.around.service;
        let hash = KeyHash::of(service.name(), &service.routing_key(key));
        let list = view.preflist(service.name(), &hash, core.copies());
        list.iter().map(|entry| (entry.partition.0, core.name_of(entry.node).to_string())).collect()
    }

    /// Whether the cluster can afford to lose a disk now: all nodes are up and have their data, no disk has two copies
    /// of a key, and there has been time to sync since the last loss of power or of a disk.
    pub fn copies_are_sound(&self) -> bool {
        let soon = |event: &MachineEvent| self.now() < event.at + Duration::from_secs(8);
        let history = self.history.borrow();
        let whole = |number: &u8| {
            self.machine(*number)
                .core()
                .is_some_and(|core| core.generations.lacking(core.ring.load().state(), core.id).is_empty())
        };
        let distinct = |number: &u8| {
            (0..self.plan().keys).all(|key| {
                let places = self.asked_places(*number, &format!("key{key}"));
                let nodes: BTreeSet<&String> = places.iter().map(|(_, node)| node).collect();
                nodes.len() == places.len()
            })
        };
        self.down() == 0
            && !self.machines.iter().any(|machine| machine.disk.is_damaged() && machine.is_up())
            && self.around.service.can_lose_a_disk(self)
            && self.serving().iter().all(distinct)
            && !history.power_losses.iter().chain(&history.wipes).any(soon)
            && self.invited.borrow().iter().all(whole)
    }

    /// Reads every key at every node with the read quorum `r`.
    pub async fn ask_everybody(self: Rc<Self>, r: u8) {
        if self.around.service.clients().is_some() {
            return;
        }
        for key in 0..self.plan().keys {
            for node in self.serving() {
                let read = Operation::Read { key: format!("key{key}"), r, whole: true };
                self.ask(node, read, Duration::from_secs(10)).await;
            }
        }
    }

    /// Reads every key at every node, and repeats until all nodes agree or the time is up.
    pub async fn final_check(
        self: &Rc<Self>,
        invariants: &mut [Box<dyn Invariant>],
        violations: &mut Vec<String>,
    ) -> End {
        if !planted(Mutant::NoReadRepair) {
            violations.extend(self.convergence().await);
        }
        self.last_look_at_own().await;
        self.clone().ask_everybody(2).await;
        if let Some(workload) = self.around.service.clients() {
            workload.check(self).await;
        }

        // A workload's check can take long, and links change the metadata all the time.
        let until = self.now() + WITHIN;
        violations.extend(self.look(invariants));
        loop {
            let mut end = End::default();
            for key in 0..self.plan().keys {
                let key = format!("key{key}");
                for node in self.serving().into_iter().filter(|_| self.around.service.clients().is_none()) {
                    let read = Operation::Read { key: key.clone(), r: 3, whole: true };
                    let outcome = self.ask(node, read, Duration::from_secs(10)).await;
                    end.shown.entry(key.clone()).or_default().push((node, outcome));
                }
                let replicas = self.replicas(&key);
                end.replicas.insert(key, replicas);
            }
            for node in self.serving().into_iter().filter(|_| self.around.service.lists()) {
                let outcome = self.ask(node, Operation::List, Duration::from_secs(10)).await;
                end.listed.push((node, outcome));
            }
            violations.extend(self.look(invariants));
            let equal = invariants.iter_mut().all(|invariant| invariant.held(self, &end).is_ok());
            if (end.agrees() && equal) || self.now() > until || !violations.is_empty() {
                return end;
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    #[doc(hidden)]
    #[deprecated(note = "use final_check")]
    pub async fn last_look(
        self: &Rc<Self>,
        invariants: &mut [Box<dyn Invariant>],
        violations: &mut Vec<String>,
    ) -> End {
        self.final_check(invariants, violations).await
    }

    /// Waits until the replicas of every key are equal, without sending requests. Returns a violation on timeout.
    async fn convergence(&self) -> Option<String> {
        let until = self.now() + CONVERGED_WITHIN;
        loop {
            let keys = (0..self.plan().keys).map(|key| format!("key{key}"));
            let replicas = keys.map(|key| (self.replicas(&key), key));
            let differs = |replicas: &[(u8, Replica)]| replicas.windows(2).any(|two| two[0].1 != two[1].1);
            let (replicas, key) = replicas.into_iter().find(|(replicas, _)| differs(replicas))?;
            if self.now() > until {
                let places = self.serving().first().map(|at| self.places(*at, &key)).unwrap_or_default();
                return Some(format!(
                    "replicas become equal without a read: {key} within {CONVERGED_WITHIN:?}: {places}: {replicas:?}"
                ));
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// The stored items of each primary replica of a key.
    fn replicas(&self, key: &str) -> Vec<(u8, Replica)> {
        let Some(core) = self.serving().first().and_then(|number| self.machine(*number).core()) else {
            return Vec::new();
        };
        let view = core.ring.load();
        let service = &self.around.service;
        let hash = KeyHash::of(service.name(), &service.routing_key(key));
        let places = view.primary_preflist(&hash, core.copies());
        let number = |node: NodeId| {
            let of = |machine: &&Machine| machine.core().is_some_and(|core| core.id == node);
            self.machines.iter().find(of).map(|machine| machine.number)
        };
        let held = |number: u8, partition: Partition| {
            let machine = self.machine(number);
            let Some(core) = machine.core() else { return Replica::new() };
            let Some(live) = core.generations.live(partition) else { return Replica::new() };
            let items: Items = (service.items_in_memory(&*core.store, partition, live.number))
                .unwrap_or_else(|| service.items(&machine.disk.memory, partition, live.number));
            items.get(&service.routing_key(key)).cloned().unwrap_or_default()
        };
        places
            .iter()
            .filter_map(|place| Some((place.partition, number(place.node)?)))
            .map(|(partition, number)| (number, held(number, partition)))
            .collect()
    }
}

impl End {
    /// Whether all nodes returned the same result for each key.
    fn agrees(&self) -> bool {
        let equal = |answers: &Vec<(u8, Outcome)>| {
            let seen = |outcome: &Outcome| match outcome {
                Outcome::Read { seen, .. } => Some(seen.clone()),
                _ => None,
            };
            let all: Vec<Option<Seen>> = answers.iter().map(|(_, outcome)| seen(outcome)).collect();
            all.iter().all(|seen| seen.is_some() && *seen == all[0])
        };
        self.shown.values().all(equal)
    }
}
