//! Which repairs a holder that lost a partition's data requests from which nodes, and when the partition is rebuilt.
//! The holder needs the data of every other replica, not just of one: a write that was acknowledged by the lost replica
//! and one other exists only on that other. So data is fetched from all partitions within n − 1 steps on both sides,
//! whose holders have replicas of some of its items. This module decides when to ask which node again. The caller
//! provides what is lost, and runs the transfers.
//!
//! The design follows riak_core's repair, which fetches only from the two adjacent partitions.

use super::schedule::Repair;
use crate::cluster::membership::ClusterState;
use crate::ids::{NodeId, Partition};
use crate::ring::RingSize;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The time until a source is asked again if it does not answer, or if a promised transfer does not come.
const ASKED_AGAIN_MS: u64 = 10_000;
/// The time until a source that could not be used is asked again.
const PAUSE_MS: u64 = 1_000;

/// The answer to a request for a repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RepairAnswer {
    /// The node will send its data.
    Taken,
    /// The node does not hold the source, or knows another holder for the partition to be rebuilt.
    NotHeld,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Source {
    /// The source must be asked, but not before this time.
    Open { not_before_ms: u64 },
    /// All its data was received.
    Done,
}

/// The state of one partition's rebuild, for display.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Awaited {
    /// The partition.
    pub partition: Partition,
    /// Whether the replica counts as incomplete until then.
    pub lost: bool,
    /// The partitions whose data is still missing.
    pub sources: BTreeSet<Partition>,
}

/// The partitions that this node is rebuilding, with the state of each source.
#[derive(Clone, Default, Debug)]
pub struct Repairs {
    wanted: BTreeMap<Partition, BTreeMap<Partition, Source>>,
    lost: BTreeSet<Partition>,
}

/// Whether a repair may be requested, or a source on this node be merged: all members must have answered which hinted
/// data they have, and none may have any for the source. Otherwise the source may lack writes that only a hint has, and
/// the hint will go to the source but not to the partition that was rebuilt from it (found by model checking).
/// `maybe_hinted` has this node's partitions for which other nodes may have hinted data.
pub fn may_be_asked(state: &ClusterState, maybe_hinted: &BTreeSet<Partition>, repair: Repair) -> bool {
    !maybe_hinted.contains(&repair.partition)
        && !state.hinted().any(|(_, partition)| partition == repair.source)
}

/// The partitions with replicas of items that `partition` has, for n replicas of each item.
pub fn sources_of(size: RingSize, partition: Partition, n: usize) -> BTreeSet<Partition> {
    let count = size.count();
    let n = n.min(size.count());
    let mut sources: BTreeSet<Partition> = (1..n)
        .flat_map(|steps| [size.clockwise(partition, steps), size.clockwise(partition, count - steps)])
        .collect();
    sources.remove(&partition);
    sources
}

impl Repairs {
    /// Updates the partitions to rebuild: adds those held here whose data is lost, and removes those no longer held
    /// here.
    pub fn observe(&mut self, state: &ClusterState, me: NodeId, lost: &BTreeSet<Partition>, n: usize) {
        self.wanted.retain(|partition, _| state.holder(*partition) == Some(me));
        self.lost.clone_from(lost);
        let fresh: Vec<Partition> =
            lost.iter().copied().filter(|partition| !self.wanted.contains_key(partition)).collect();
        self.wish(state, me, fresh, n);
    }

    /// Begins the rebuild of these partitions at an operator's request, whatever is known about them. Partitions that
    /// this node does not hold are skipped, and running rebuilds begin anew.
    pub fn wish(
        &mut self,
        state: &ClusterState,
        me: NodeId,
        partitions: impl IntoIterator<Item = Partition>,
        n: usize,
    ) {
        for partition in partitions {
            if state.holder(partition) == Some(me) {
                let sources = sources_of(state.size(), partition, n);
                let open = sources.into_iter().map(|source| (source, Source::Open { not_before_ms: 0 }));
                self.wanted.insert(partition, open.collect());
            }
        }
    }

    /// The repairs to request now from each node, as far as `may` allows. Sources on this node are in [`Self::own`].
    pub fn to_ask(
        &mut self,
        now_ms: u64,
        state: &ClusterState,
        me: NodeId,
        up: &BTreeSet<NodeId>,
        may: impl Fn(Repair) -> bool,
    ) -> BTreeMap<NodeId, Vec<Repair>> {
        let mut asks: BTreeMap<NodeId, Vec<Repair>> = BTreeMap::new();
        for (partition, sources) in &mut self.wanted {
            for (source, known) in sources {
                let Source::Open { not_before_ms } = *known else { continue };
                let repair = Repair { to: me, partition: *partition, source: *source };
                match state.holder(*source) {
                    Some(holder) if holder == me => {}
                    Some(holder) if not_before_ms <= now_ms && up.contains(&holder) && may(repair) => {
                        *known = Source::Open { not_before_ms: now_ms.saturating_add(ASKED_AGAIN_MS) };
                        asks.entry(holder).or_default().push(repair);
                    }
                    _ => {}
                }
            }
        }
        asks
    }

    /// The repairs whose source is on this node, too. The caller merges that data like that of a transfer, and then
    /// calls [`Self::received`]. Data that was on the lost disk is missing in both partitions, but the source may have
    /// come here since then, complete, and may have got hinted data (found by model checking).
    pub fn own(&self, state: &ClusterState, me: NodeId) -> Vec<Repair> {
        let open = self.wanted.iter().flat_map(|(partition, sources)| {
            let open = sources.iter().filter(|(_, known)| matches!(known, Source::Open { .. }));
            open.map(|(source, _)| Repair { to: me, partition: *partition, source: *source })
        });
        open.filter(|repair| state.holder(repair.source) == Some(me)).collect()
    }

    /// Processes the answer to a request.
    pub fn answered(&mut self, now_ms: u64, partition: Partition, source: Partition, answer: RepairAnswer) {
        let Some(known) = self.wanted.get_mut(&partition).and_then(|sources| sources.get_mut(&source)) else {
            return;
        };
        if let (RepairAnswer::NotHeld, Source::Open { .. }) = (answer, *known) {
            *known = Source::Open { not_before_ms: now_ms.saturating_add(PAUSE_MS) };
        }
    }

    /// A promised transfer has made progress, so it is not requested again soon.
    pub fn comes(&mut self, now_ms: u64, partition: Partition, source: Partition) {
        if let Some(Source::Open { not_before_ms }) =
            self.wanted.get_mut(&partition).and_then(|sources| sources.get_mut(&source))
        {
            *not_before_ms = now_ms.saturating_add(ASKED_AGAIN_MS);
        }
    }

    /// All data of a source is here and synced.
    pub fn received(&mut self, partition: Partition, source: Partition) {
        if let Some(known) = self.wanted.get_mut(&partition).and_then(|sources| sources.get_mut(&source)) {
            *known = Source::Done;
        }
    }

    /// Returns and removes the partitions that are rebuilt.
    pub fn repaired(&mut self) -> Vec<Partition> {
        let is_whole =
            |sources: &BTreeMap<Partition, Source>| sources.values().all(|known| *known == Source::Done);
        let whole = self.wanted.iter().filter(|(_, sources)| is_whole(sources));
        let whole: Vec<Partition> = whole.map(|(partition, _)| *partition).collect();
        for partition in &whole {
            self.wanted.remove(partition);
        }
        whole
    }

    /// The rebuilds that are not finished.
    pub fn awaited(&self) -> impl Iterator<Item = Awaited> + '_ {
        self.wanted.iter().map(|(partition, sources)| Awaited {
            partition: *partition,
            lost: self.lost.contains(partition),
            sources: sources
                .iter()
                .filter(|(_, known)| matches!(known, Source::Open { .. }))
                .map(|(source, _)| *source)
                .collect(),
        })
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.wanted.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::membership::{Member, Ownership, Status};
    use crate::ids::ClusterId;

    fn id(n: u8) -> NodeId {
        NodeId([n; 16])
    }

    fn all() -> BTreeSet<NodeId> {
        [1, 2, 3].map(id).into()
    }

    /// A ring of eight partitions, held by three nodes in turn.
    fn state() -> ClusterState {
        let member =
            |n: u8| Member::new(&format!("n{n}"), "127.0.0.1:1", None, Status::Valid, id(n)).unwrap();
        let size = RingSize::try_from(8).unwrap();
        let mut state = ClusterState::born(ClusterId([7; 16]), size, id(1), member(1));
        for n in [2, 3] {
            state.merge_member(id(n), &member(n));
        }
        for partition in 0..8 {
            let holder = id(1 + (partition % 3) as u8);
            if holder != id(1) {
                state.adopt(Partition(partition), Ownership::first(id(1)).passed_to(holder));
            }
        }
        state
    }

    #[test]
    fn the_sources_are_the_partitions_within_n_minus_one_steps() {
        let size = RingSize::try_from(8).unwrap();
        let of = |n| sources_of(size, Partition(0), n);
        assert_eq!(of(1), BTreeSet::new());
        assert_eq!(of(2), [1, 7].map(Partition).into());
        assert_eq!(of(3), [1, 2, 6, 7].map(Partition).into());
        assert_eq!(of(20).len(), 7, "the whole ring, once");
    }

    #[test]
    fn a_partition_is_repaired_when_every_other_replica_has_sent_what_it_has() {
        let state = state();
        let mut repairs = Repairs::default();
        // n1 holds 0, 3 and 6. Items of 3 have replicas in 1 (n2), 2 (n3), 4 (n2) and 5 (n3).
        repairs.observe(&state, id(1), &BTreeSet::from([Partition(3)]), 3);
        let asks = repairs.to_ask(0, &state, id(1), &all(), |_| true);
        assert_eq!(asks[&id(2)].iter().map(|r| r.source.0).collect::<Vec<_>>(), [1, 4]);
        assert_eq!(asks[&id(3)].iter().map(|r| r.source.0).collect::<Vec<_>>(), [2, 5]);
        assert!(repairs.to_ask(1, &state, id(1), &all(), |_| true).is_empty(), "they have been asked");
        for source in [1, 2, 4] {
            repairs.answered(1, Partition(3), Partition(source), RepairAnswer::Taken);
            repairs.received(Partition(3), Partition(source));
            assert!(repairs.repaired().is_empty());
        }
        assert_eq!(repairs.awaited().next().unwrap().sources, [Partition(5)].into());
        repairs.received(Partition(3), Partition(5));
        assert_eq!(repairs.repaired(), [Partition(3)]);
        assert!(repairs.is_empty());
    }

    #[test]
    fn repair_waits_for_all_answers_and_for_hints_of_the_source() {
        let mut state = state();
        let repair = |source| Repair { to: id(1), partition: Partition(3), source: Partition(source) };
        let none = BTreeSet::new();
        assert!(may_be_asked(&state, &none, repair(4)));
        assert!(!may_be_asked(&state, &BTreeSet::from([Partition(3)]), repair(4)));
        let mut report = crate::cluster::membership::Report::first(crate::ids::Boot(1));
        report.strays.insert(Partition(4));
        state.report(id(3), report);
        assert!(!may_be_asked(&state, &none, repair(4)));
        assert!(may_be_asked(&state, &none, repair(2)));
        let mut repairs = Repairs::default();
        repairs.observe(&state, id(1), &BTreeSet::from([Partition(3)]), 2);
        let asks = repairs.to_ask(0, &state, id(1), &all(), |repair| may_be_asked(&state, &none, repair));
        assert_eq!(asks.values().flatten().map(|repair| repair.source.0).collect::<Vec<_>>(), [2]);
    }

    #[test]
    fn who_is_silent_is_asked_again_and_a_lost_source_sends_what_it_has() {
        let state = state();
        let mut repairs = Repairs::default();
        repairs.observe(&state, id(1), &BTreeSet::from([Partition(3)]), 2);
        let first = repairs.to_ask(0, &state, id(1), &BTreeSet::from([id(2)]), |_| true);
        assert_eq!(first.len(), 1, "n3 is down");
        let second = repairs.to_ask(1, &state, id(1), &all(), |_| true);
        assert_eq!(second[&id(3)][0].source, Partition(2));
        assert!(repairs.to_ask(ASKED_AGAIN_MS - 1, &state, id(1), &all(), |_| true).is_empty());
        assert_eq!(repairs.to_ask(ASKED_AGAIN_MS + 1, &state, id(1), &all(), |_| true).len(), 2);
        repairs.received(Partition(3), Partition(2));
        repairs.answered(0, Partition(3), Partition(4), RepairAnswer::NotHeld);
        assert_eq!(repairs.to_ask(PAUSE_MS, &state, id(1), &all(), |_| true)[&id(2)].len(), 1);
        repairs.received(Partition(3), Partition(4));
        assert_eq!(repairs.repaired(), [Partition(3)]);
    }

    #[test]
    fn local_sources_and_moved_partitions_are_not_requested() {
        let mut state = state();
        let mut repairs = Repairs::default();
        // With n = 3, items of 0 have a replica in 6, which n1 holds like 0.
        repairs.observe(&state, id(1), &BTreeSet::from([Partition(0), Partition(3)]), 3);
        let asks = repairs.to_ask(0, &state, id(1), &all(), |_| true);
        assert!(!asks.contains_key(&id(1)));
        let own = Repair { to: id(1), partition: Partition(0), source: Partition(6) };
        assert_eq!(repairs.own(&state, id(1)), [own]);
        repairs.received(own.partition, own.source);
        assert_eq!(repairs.own(&state, id(1)), []);
        let awaited = repairs.awaited().find(|awaited| awaited.partition == Partition(0)).unwrap();
        assert!(!awaited.sources.contains(&Partition(6)));
        assert!(awaited.lost);
        let held = state.ownership()[0];
        state.adopt(Partition(0), held.passed_to(id(2)));
        repairs.observe(&state, id(1), &BTreeSet::from([Partition(3)]), 3);
        assert_eq!(repairs.awaited().count(), 1);
        repairs.wish(&state, id(1), [Partition(0), Partition(6)], 3);
        assert_eq!(repairs.awaited().count(), 2, "0 is held elsewhere");
    }
}
