//! Which of a node's own partitions are complete. A replica is *complete* if no other node can have an acknowledged
//! write for it that it lacks. It is incomplete after a start, after other nodes saw this node as down, and after the
//! partition came from a node where it was incomplete. It becomes complete when every member that is waited for, asked
//! after that event, has said that it has no hinted data of the partition. A holder that got ownership by a forced
//! change lacks data that no hint contains, and is incomplete until the partition is rebuilt, as the cluster state
//! shows. This module decides by the members' answers and the cluster state. It does not know how members are asked.
//!
//! Why this is needed: two fallbacks acknowledge a write, both holders return, and a read with r = 2 asks these two.
//! Both say "not found", and without this check the client would be told so.

use crate::cluster::membership::{ClusterState, Status};
use crate::ids::{NodeId, Partition};
use std::collections::{BTreeMap, BTreeSet};

/// Tracks which of this node's partitions may lack acknowledged writes.
#[derive(Clone, Debug)]
pub struct Completeness {
    me: NodeId,
    /// The current round of questions. Answers carry the number of their round.
    round: u64,
    /// The round that partitions need which are not in `needs`.
    base: u64,
    /// Partitions that arrived later, with the round that each needs.
    needs: BTreeMap<Partition, u64>,
    /// The latest round that each member has answered.
    answered: BTreeMap<NodeId, u64>,
    held: BTreeSet<Partition>,
    /// For members that returned in a new life: the first round whose answer counts.
    counts_from: BTreeMap<NodeId, u64>,
    /// Members that were joining in the last observed state. They cannot be fallbacks.
    joining: BTreeSet<NodeId>,
    /// Partitions whose data is lost and not rebuilt yet.
    lost: BTreeSet<Partition>,
}

impl Completeness {
    /// The state of a node that starts: none of its partitions is complete.
    pub fn new(me: NodeId, state: &ClusterState) -> Self {
        let held = state.held_set(me);
        let joining = joining(state);
        Self {
            me,
            round: 1,
            base: 1,
            needs: BTreeMap::new(),
            answered: BTreeMap::new(),
            counts_from: BTreeMap::new(),
            held,
            joining,
            lost: BTreeSet::new(),
        }
    }

    /// Marks the data of these partitions as lost. They are incomplete, whatever members answer, until they are rebuilt
    /// or held by another node.
    pub fn mark_lost(&mut self, partitions: impl IntoIterator<Item = Partition>) {
        self.lost.extend(partitions);
    }

    #[doc(hidden)]
    #[deprecated(note = "use mark_lost")]
    pub fn lose(&mut self, partitions: impl IntoIterator<Item = Partition>) {
        self.mark_lost(partitions)
    }

    /// Sets the partitions held here whose data is lost; all others are not.
    pub fn set_lost(&mut self, lost: BTreeSet<Partition>) {
        self.lost = lost;
    }

    #[doc(hidden)]
    #[deprecated(note = "use set_lost")]
    pub fn lack(&mut self, lost: BTreeSet<Partition>) {
        self.set_lost(lost)
    }

    /// The partition is rebuilt: it has what the other replicas have.
    pub fn repaired(&mut self, partition: Partition) {
        self.lost.remove(&partition);
    }

    /// Begins a new completeness epoch, because others saw this node as down or marked it so. All partitions are
    /// incomplete.
    pub fn mark_all_incomplete(&mut self) {
        self.round += 1;
        self.base = self.round;
        self.needs.clear();
    }

    #[doc(hidden)]
    #[deprecated(note = "use mark_all_incomplete")]
    pub fn doubt_everything(&mut self) {
        self.mark_all_incomplete()
    }

    /// A member has returned in a new life. While it was unreachable it may have seen others as down, been their
    /// fallback, and kept only the data but no other trace of it. All partitions wait until it has answered again.
    pub fn returned(&mut self, node: NodeId) {
        self.round += 1;
        self.answered.remove(&node);
        self.counts_from.insert(node, self.round);
        self.needs.values_mut().for_each(|need| *need = (*need).max(1));
    }

    /// The cluster state has changed. Partitions that arrived are incomplete. Members that were joining until now
    /// cannot have hinted data, and need not be asked.
    pub fn observe(&mut self, state: &ClusterState) {
        let still = joining(state);
        for node in self.joining.difference(&still) {
            self.answered.insert(*node, self.round);
        }
        self.joining = still;
        let held = state.held_set(self.me);
        let come: Vec<Partition> = held.difference(&self.held).copied().collect();
        if !come.is_empty() {
            self.round += 1;
            self.needs.extend(come.into_iter().map(|partition| (partition, self.round)));
        }
        self.needs.retain(|partition, _| held.contains(partition));
        self.lost.retain(|partition| held.contains(partition));
        self.held = held;
    }

    /// The former holder reports that these partitions were complete there. It may not have known yet which members
    /// have returned to this node in a new life, so their answers are still needed.
    pub fn inherit(&mut self, partitions: &[Partition]) {
        let silent_since_return = self.counts_from.keys().any(|node| !self.answered.contains_key(node));
        for partition in partitions {
            if self.held.contains(partition) {
                self.needs.insert(*partition, u64::from(silent_since_return));
            }
        }
    }

    /// The current round of questions.
    pub fn round(&self) -> u64 {
        self.round
    }

    /// A member has answered the question of `round` for its hinted partitions. The answer itself is merged into the
    /// cluster state, as the member's report.
    pub fn answered(&mut self, node: NodeId, round: u64) {
        if self.counts_from.get(&node).is_some_and(|first| round < *first) {
            return;
        }
        let latest = self.answered.entry(node).or_default();
        *latest = (*latest).max(round.min(self.round));
    }

    fn waited_for<'a>(&self, state: &'a ClusterState) -> impl Iterator<Item = NodeId> + 'a {
        let me = self.me;
        state
            .members()
            .filter(move |(node, member)| *node != me && member.status().is_waited_for())
            .map(|(node, _)| node)
    }

    /// The members whose answer to the current round is needed and missing.
    pub fn to_ask(&self, state: &ClusterState) -> Vec<NodeId> {
        let needed = self.needs.values().copied().chain([self.base]).max().unwrap_or(self.base);
        self.waited_for(state).filter(|node| self.answered.get(node).copied().unwrap_or(0) < needed).collect()
    }

    /// This node's own partitions that are incomplete.
    pub fn incomplete(&self, state: &ClusterState) -> BTreeSet<Partition> {
        let unrepaired = state.unrepaired().filter(|partition| self.held.contains(partition));
        let mut incomplete = self.in_doubt(state);
        incomplete.extend(self.lost.intersection(&self.held).copied().chain(unrepaired));
        incomplete
    }

    /// This node's own partitions for which other nodes may have hinted data, whether or not their own data is lost. A
    /// rebuild that uses such a partition as source or destination may miss data.
    pub fn in_doubt(&self, state: &ClusterState) -> BTreeSet<Partition> {
        if state.status(self.me) == Some(Status::Joining) {
            return self.held.clone();
        }
        let answered_round =
            self.waited_for(state).map(|node| self.answered.get(&node).copied().unwrap_or(0)).min();
        // No other member is waited for, so no other node can have data that this one lacks.
        let answered_round = answered_round.unwrap_or(u64::MAX);
        let hinted_elsewhere: BTreeSet<Partition> =
            state.hinted().filter(|(node, _)| *node != self.me).map(|(_, partition)| partition).collect();
        self.held
            .iter()
            .filter(|partition| {
                let need = self.needs.get(partition).copied().unwrap_or(self.base);
                need > answered_round || hinted_elsewhere.contains(partition)
            })
            .copied()
            .collect()
    }
}

fn joining(state: &ClusterState) -> BTreeSet<NodeId> {
    state.members().filter(|(_, member)| member.status() == Status::Joining).map(|(node, _)| node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::membership::{Member, Report};
    use crate::ids::{Boot, ClusterId};
    use crate::ring::RingSize;

    fn id(n: u8) -> NodeId {
        NodeId([n; 16])
    }

    /// Three valid members; the first holds all partitions.
    fn state() -> ClusterState {
        let member =
            |n: u8, status| Member::new(&format!("n{n}"), "127.0.0.1:1", None, status, id(n)).unwrap();
        let size = RingSize::try_from(8).unwrap();
        let mut state = ClusterState::born(ClusterId([7; 16]), size, id(1), member(1, Status::Valid));
        for n in [2, 3] {
            state.merge_member(id(n), &member(n, Status::Valid));
        }
        state
    }

    #[test]
    fn who_returns_in_another_life_has_said_nothing_yet() {
        let state = state();
        let mut ours = Completeness::new(id(1), &state);
        ours.answered(id(2), ours.round());
        ours.answered(id(3), ours.round());
        ours.inherit(&[Partition(0)]);
        assert_eq!(ours.incomplete(&state), BTreeSet::new());
        let before = ours.round();
        ours.returned(id(3));
        assert_eq!(ours.incomplete(&state).len(), 8, "what was inherited, too");
        assert_eq!(ours.to_ask(&state), [id(3)], "the others have said what they had to say");
        ours.answered(id(3), before);
        assert_eq!(ours.incomplete(&state).len(), 8, "that was its former life");
        ours.answered(id(3), ours.round());
        assert_eq!(ours.incomplete(&state), BTreeSet::new());
    }

    #[test]
    fn what_is_inherited_waits_for_who_has_returned_and_not_spoken() {
        let state = state();
        let mut ours = Completeness::new(id(1), &state);
        for n in [2, 3] {
            ours.answered(id(n), ours.round());
        }
        ours.returned(id(3));
        // The former holder did not know of that life when it reported the partition as complete.
        ours.inherit(&[Partition(0)]);
        assert!(ours.incomplete(&state).contains(&Partition(0)));
        ours.answered(id(3), ours.round());
        assert!(ours.incomplete(&state).is_empty());
        ours.mark_all_incomplete();
        ours.inherit(&[Partition(0)]);
        assert!(!ours.incomplete(&state).contains(&Partition(0)), "nobody has returned since");
    }

    #[test]
    fn all_replicas_are_incomplete_until_every_member_has_answered() {
        let state = state();
        let mut ours = Completeness::new(id(1), &state);
        assert_eq!(ours.incomplete(&state).len(), 8);
        assert_eq!(ours.to_ask(&state), [id(2), id(3)]);
        ours.answered(id(2), ours.round());
        assert_eq!(ours.incomplete(&state).len(), 8, "one of two");
        ours.answered(id(3), ours.round());
        assert!(ours.incomplete(&state).is_empty());
        assert!(ours.to_ask(&state).is_empty());
    }

    #[test]
    fn an_answer_from_an_earlier_epoch_does_not_count() {
        let state = state();
        let mut ours = Completeness::new(id(1), &state);
        let old = ours.round();
        ours.mark_all_incomplete();
        ours.answered(id(2), old);
        ours.answered(id(3), ours.round());
        assert_eq!(ours.incomplete(&state).len(), 8);
        ours.answered(id(2), ours.round());
        assert!(ours.incomplete(&state).is_empty());
        ours.mark_all_incomplete();
        assert_eq!(ours.incomplete(&state).len(), 8);
    }

    #[test]
    fn hinted_elsewhere_keep_a_partition_incomplete_until_they_are_gone() {
        let mut state = state();
        let mut ours = Completeness::new(id(1), &state);
        let mut report = Report::first(Boot(1));
        report.strays.insert(Partition(3));
        state.report(id(2), report.clone());
        for n in [2, 3] {
            ours.answered(id(n), ours.round());
        }
        assert_eq!(ours.incomplete(&state), BTreeSet::from([Partition(3)]));
        report.sequence += 1;
        report.strays.clear();
        state.report(id(2), report);
        assert!(ours.incomplete(&state).is_empty());
    }

    #[test]
    fn what_is_lost_is_incomplete_until_it_is_repaired_whatever_members_say() {
        let mut state = state();
        let mut ours = Completeness::new(id(1), &state);
        for n in [2, 3] {
            ours.answered(id(n), ours.round());
        }
        ours.mark_lost([Partition(2), Partition(3)]);
        ours.inherit(&[Partition(2)]);
        assert_eq!(ours.incomplete(&state), BTreeSet::from([Partition(2), Partition(3)]));
        assert!(ours.in_doubt(&state).is_empty(), "nobody has anything for them");
        ours.repaired(Partition(2));
        assert_eq!(ours.incomplete(&state), BTreeSet::from([Partition(3)]));
        let passed = crate::cluster::membership::Ownership::first(id(1)).passed_to(id(2));
        state.adopt(Partition(3), passed);
        ours.observe(&state);
        assert!(ours.incomplete(&state).is_empty());
    }

    #[test]
    fn who_is_marked_down_is_not_waited_for_and_a_node_alone_is_complete() {
        let mut state = state();
        let ours = Completeness::new(id(1), &state);
        for n in [2, 3] {
            assert_eq!(ours.incomplete(&state).len(), 8);
            state.mark_down(id(n), id(1)).unwrap();
        }
        assert!(ours.incomplete(&state).is_empty());
    }

    #[test]
    fn a_node_that_was_only_joining_is_not_waited_for_when_it_is_admitted() {
        let mut state = state();
        let waits = Member::new("n4", "127.0.0.1:1", None, Status::Joining, id(4)).unwrap();
        state.merge_member(id(4), &waits);
        let mut ours = Completeness::new(id(1), &state);
        for n in [2, 3] {
            ours.answered(id(n), ours.round());
        }
        assert!(ours.incomplete(&state).is_empty());
        let mut admitted = waits.clone();
        admitted.status.set(Status::Valid, id(1));
        state.merge_member(id(4), &admitted);
        ours.observe(&state);
        assert!(ours.incomplete(&state).is_empty());
        ours.mark_all_incomplete();
        assert!(ours.to_ask(&state).contains(&id(4)), "from the next doubt on it is");
    }

    #[test]
    fn a_received_partition_is_incomplete_unless_it_was_complete_at_its_former_holder() {
        let mut state = state();
        let mut theirs = Completeness::new(id(2), &state);
        for n in [1, 3] {
            theirs.answered(id(n), theirs.round());
        }
        for partition in [0, 1] {
            let passed = crate::cluster::membership::Ownership::first(id(1)).passed_to(id(2));
            state.adopt(Partition(partition), passed);
        }
        theirs.observe(&state);
        assert_eq!(theirs.incomplete(&state).len(), 2);
        theirs.inherit(&[Partition(0)]);
        assert_eq!(theirs.incomplete(&state), BTreeSet::from([Partition(1)]));
        for n in [1, 3] {
            theirs.answered(id(n), theirs.round());
        }
        assert!(theirs.incomplete(&state).is_empty());
        theirs.mark_all_incomplete();
        assert_eq!(theirs.incomplete(&state).len(), 2, "an inheritance does not outlive a doubt");
    }

    /// Its replicas are on other nodes and are not hinted, so the members' answers about hints say nothing about them.
    #[test]
    fn who_was_forced_to_hold_something_is_not_complete_before_it_was_repaired() {
        let mut state = state();
        let mut theirs = Completeness::new(id(2), &state);
        let forced = crate::cluster::membership::Ownership::first(id(1)).forced_to(id(2));
        for partition in [0, 1] {
            state.adopt(Partition(partition), forced);
        }
        theirs.observe(&state);
        theirs.inherit(&[Partition(0)]);
        for n in [1, 3] {
            theirs.answered(id(n), theirs.round());
        }
        let both = BTreeSet::from([Partition(0), Partition(1)]);
        assert_eq!(theirs.incomplete(&state), both);
        let mut after_a_start = Completeness::new(id(2), &state);
        for n in [1, 3] {
            after_a_start.answered(id(n), after_a_start.round());
        }
        assert_eq!(after_a_start.incomplete(&state), both, "the state remembers it");
        state.repaired(id(2), Partition(0)).unwrap();
        theirs.observe(&state);
        assert_eq!(theirs.incomplete(&state), BTreeSet::from([Partition(1)]));
        assert_eq!(after_a_start.incomplete(&state), BTreeSet::from([Partition(1)]));
    }
}
