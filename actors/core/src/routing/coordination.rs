//! Which replica runs a command that only one replica may run, and when a second one is asked. A pure state machine: it
//! does not know the command, the time, or how a replica is reached.
//!
//! Replicas are asked one after the other, in the order of [`coordinators`]. If one is late, the next one is asked as
//! well, provided that the command may run twice (see [`Vnode::again`](crate::module::vnode::Vnode::again)). So a node
//! that hangs delays a request only briefly, and not until its deadline.

use crate::ids::NodeId;
use crate::routing::preflist::{Preflist, PreflistEntry, Role, coordinators};
use crate::routing::quorum::{Refusal, Verdict};
use smallvec::SmallVec;

/// The refusal of a request whose partition has gone to another node.
#[doc(hidden)]
pub fn moving() -> Refusal {
    Refusal::Unavailable("the partition is moving".to_owned())
}

/// The next step of a coordination.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CoordinationStep {
    /// Ask this replica.
    Ask {
        /// Its index in the preference list.
        replica: usize,
        /// The replica must refuse if it is incomplete.
        complete_only: bool,
        /// Another replica may have run the command already, or may still run it.
        again: bool,
    },
    /// Wait for the replicas that were asked.
    Wait,
    /// No replica is left to ask, and no reply is outstanding.
    Ended(Verdict),
}

/// The state of one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ReplicaState {
    /// It can be asked.
    Free,
    /// It was asked and has not replied.
    Asked,
    /// It was asked, and there is no point in asking it again.
    Spent,
}

/// The search for a replica that runs one command.
#[derive(Clone, Debug)]
pub struct Coordination {
    /// In the order in which replicas are asked: the index of a replica, whether it must refuse if it is incomplete,
    /// and whether this step was taken.
    candidates: SmallVec<[(usize, bool, bool); 8]>,
    places: SmallVec<[ReplicaState; 5]>,
    /// A replica is late, so another one may be asked.
    hurry: bool,
    may_have_run: bool,
    refusal: Refusal,
}

impl Coordination {
    /// Begins a command for the replicas of `preflist`. Among otherwise equal replicas, nodes that are late with other
    /// replies are asked last.
    pub fn new(preflist: &Preflist, is_late: impl Fn(NodeId) -> bool) -> Self {
        let mut candidates: SmallVec<[(usize, bool, bool); 8]> =
            coordinators(preflist).into_iter().map(|(place, only)| (place, only, false)).collect();
        if preflist.iter().any(|entry| is_late(entry.node)) {
            candidates.sort_by_key(|(place, complete_only, _)| {
                let entry = preflist.get(*place);
                let stands_in = entry.is_some_and(|entry| entry.role != Role::Primary);
                (stands_in, !complete_only, entry.is_some_and(|entry| is_late(entry.node)))
            });
        }
        Self {
            candidates,
            places: preflist.iter().map(|_| ReplicaState::Free).collect(),
            hurry: false,
            may_have_run: false,
            refusal: Refusal::Replicas { needed: 1, up: 0 },
        }
    }

    /// Asks this replica before all others, whether it is complete or not.
    pub fn prefer(&mut self, replica: usize) {
        self.candidates.insert(0, (replica, false, false));
    }

    /// Asks only the replicas for which `is_allowed` holds.
    pub fn restrict(&mut self, is_allowed: impl Fn(usize) -> bool) {
        self.candidates.retain(|(replica, ..)| is_allowed(*replica));
    }

    /// Asks only `wanted`, and only while its node has the partition. A new holder may lack what the caller has read.
    #[doc(hidden)]
    pub fn pin(&mut self, preflist: &Preflist, wanted: &PreflistEntry, complete_only: bool) {
        self.candidates.clear();
        let is_wanted =
            |entry: &PreflistEntry| (entry.partition, entry.role) == (wanted.partition, wanted.role);
        let Some(replica) = preflist.iter().position(is_wanted) else { return };

        // The caller may know of a move before the ring view does.
        let listed = &preflist[replica];
        if listed.node == wanted.node || listed.possession < wanted.possession {
            self.candidates.push((replica, complete_only, false));
            self.refusal = Refusal::Incomplete;
        } else {
            self.refusal = moving();
        }
    }

    /// A node that is not in the preference list may have run the command.
    pub fn has_run_elsewhere(&mut self) {
        self.may_have_run = true;
    }

    /// The next step. After an `Ask` it must be called again.
    pub fn step(&mut self) -> CoordinationStep {
        let waiting = self.places.contains(&ReplicaState::Asked);
        if waiting && !self.hurry {
            return CoordinationStep::Wait;
        }
        if let Some((replica, complete_only)) = self.take_candidate() {
            self.hurry = false;
            let again = waiting || self.may_have_run;
            return CoordinationStep::Ask { replica, complete_only, again };
        }
        if waiting {
            return CoordinationStep::Wait;
        }
        let refused = || Verdict::Refused(self.refusal.clone());
        CoordinationStep::Ended(if self.may_have_run { Verdict::Unknown } else { refused() })
    }

    fn take_candidate(&mut self) -> Option<(usize, bool)> {
        let places = &mut self.places;
        let (replica, complete_only, asked) = self
            .candidates
            .iter_mut()
            .find(|(replica, _, asked)| !asked && places.get(*replica) == Some(&ReplicaState::Free))?;
        *asked = true;
        *places.get_mut(*replica)? = ReplicaState::Asked;
        Some((*replica, *complete_only))
    }

    fn answered(&mut self, replica: usize, now: ReplicaState) {
        if let Some(place) = self.places.get_mut(replica) {
            *place = now;
        }
    }

    /// A replica that was asked is late.
    pub fn late(&mut self) {
        self.hurry = true;
    }

    /// Whether a replica other than `answered` was asked as well and may still run the command.
    pub fn is_unsettled(&self, answered: usize) -> bool {
        self.places
            .iter()
            .enumerate()
            .any(|(place, known)| place != answered && *known == ReplicaState::Asked)
    }

    /// Whether a replica other than `answered` may have run the command, or may still run it.
    pub fn may_be_done(&self, answered: usize) -> bool {
        self.may_have_run || self.is_unsettled(answered)
    }

    /// A replica found that there was nothing to do, but others were asked, too. No further replicas are asked; the
    /// outstanding replies are awaited.
    pub fn did_nothing(&mut self, replica: usize) {
        self.answered(replica, ReplicaState::Spent);
        self.candidates.clear();
    }

    /// Whether another replica could be asked if one is late.
    pub fn has_another(&self) -> bool {
        let free = |replica: &usize| self.places.get(*replica) == Some(&ReplicaState::Free);
        self.candidates.iter().any(|(replica, _, asked)| !asked && free(replica))
    }

    /// A replica has refused: it has not run the command and will not run it.
    pub fn refused(&mut self, replica: usize, refusal: Refusal) {
        // An incomplete replica may be asked again when no complete one is left.
        let incomplete = refusal == Refusal::Incomplete;
        self.answered(replica, if incomplete { ReplicaState::Free } else { ReplicaState::Spent });
        if !incomplete {
            self.refusal = refusal;
        }
    }

    /// Ownership of the replica's partition changed too often to be followed. The command has not run there.
    pub fn moved(&mut self, replica: usize) {
        self.answered(replica, ReplicaState::Free);
        self.refusal = moving();
    }

    /// No reply will come from this replica, and it may have run the command. If the command is not `repeatable`, no
    /// other replica is asked.
    pub fn failed(&mut self, replica: usize, repeatable: bool) {
        self.answered(replica, ReplicaState::Spent);
        self.may_have_run = true;
        if !repeatable {
            self.places.iter_mut().for_each(|place| *place = ReplicaState::Spent);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::membership::Ownership;
    use crate::ids::Partition;
    use proptest::prelude::*;

    fn preflist(roles: &[Role]) -> Preflist {
        let entry = |(place, role): (usize, &Role)| {
            let node = NodeId([place as u8 + 1; 16]);
            let ownership = Ownership { fence: 0, hop: 1, holder: node };
            PreflistEntry { partition: Partition(place as u16), node, role: *role, possession: ownership }
        };
        roles.iter().enumerate().map(entry).collect()
    }

    fn ask(replica: usize, complete_only: bool, again: bool) -> CoordinationStep {
        CoordinationStep::Ask { replica, complete_only, again }
    }

    const HOLDERS: [Role; 3] = [Role::Primary; 3];

    #[test]
    fn a_pinned_command_does_not_follow_a_move() {
        let before = preflist(&HOLDERS);
        let mut after = before.clone();
        after[1].node = NodeId([9; 16]);
        after[1].possession.hop += 1;
        let step = |listed: &Preflist, wanted| {
            let mut coordination = Coordination::new(listed, |_| false);
            coordination.pin(listed, wanted, false);
            coordination.step()
        };

        assert_eq!(step(&before, &before[1]), ask(1, false, false));
        assert_eq!(step(&before, &after[1]), ask(1, false, false));
        assert_eq!(step(&after, &before[1]), CoordinationStep::Ended(Verdict::Refused(moving())));
    }

    #[test]
    fn one_replica_is_asked_and_a_late_one_gets_company() {
        let mut coordination = Coordination::new(&preflist(&HOLDERS), |_| false);
        assert_eq!((coordination.step(), coordination.step()), (ask(0, true, false), CoordinationStep::Wait));
        coordination.late();
        assert_eq!((coordination.step(), coordination.step()), (ask(1, true, true), CoordinationStep::Wait));
        coordination.late();
        assert_eq!((coordination.step(), coordination.has_another()), (ask(2, true, true), false));
        coordination.late();
        assert_eq!(coordination.step(), CoordinationStep::Wait, "nobody is left, and three may still answer");
        assert!(coordination.is_unsettled(0));
        coordination.refused(1, Refusal::Overloaded);
        coordination.refused(2, Refusal::Overloaded);
        assert!(!coordination.is_unsettled(0) && coordination.is_unsettled(1));
    }

    #[test]
    fn one_that_did_nothing_speaks_for_itself_alone() {
        let mut coordination = Coordination::new(&preflist(&HOLDERS), |_| false);
        assert_eq!(coordination.step(), ask(0, true, false));
        assert!(!coordination.may_be_done(0), "nobody else was asked");
        coordination.late();
        assert_eq!(coordination.step(), ask(1, true, true));
        assert!(coordination.may_be_done(1));
        coordination.did_nothing(1);
        coordination.late();
        assert_eq!(coordination.step(), CoordinationStep::Wait, "the first may still do it");
        coordination.refused(0, Refusal::Overloaded);
        assert_eq!(coordination.step(), CoordinationStep::Ended(Verdict::Refused(Refusal::Overloaded)));
    }

    #[test]
    fn late_node_is_asked_last_among_equal_replicas() {
        let late = NodeId([1; 16]);
        let roles = [Role::Primary, Role::Primary, Role::Fallback];
        let mut coordination = Coordination::new(&preflist(&roles), |node| node == late);
        for (replica, complete_only) in [(1, true), (0, true), (1, false), (0, false), (2, false)] {
            assert_eq!(coordination.step(), ask(replica, complete_only, false));
            coordination.refused(replica, Refusal::Incomplete);
        }
    }

    #[test]
    fn refusals_lead_on_and_all_of_them_are_a_refusal() {
        let mut coordination = Coordination::new(&preflist(&[Role::Primary, Role::Fallback]), |_| false);
        assert_eq!(coordination.step(), ask(0, true, false));
        coordination.refused(0, Refusal::Incomplete);
        assert_eq!(coordination.step(), ask(0, false, false), "an incomplete holder comes before a stand-in");
        coordination.refused(0, Refusal::Overloaded);
        assert_eq!(coordination.step(), ask(1, false, false));
        coordination.refused(1, Refusal::Stopping);
        assert_eq!(coordination.step(), CoordinationStep::Ended(Verdict::Refused(Refusal::Stopping)));
    }

    #[test]
    fn what_may_have_run_is_repeated_only_where_that_does_no_harm() {
        let mut coordination = Coordination::new(&preflist(&HOLDERS), |_| false);
        assert_eq!(coordination.step(), ask(0, true, false));
        coordination.failed(0, false);
        assert_eq!(coordination.step(), CoordinationStep::Ended(Verdict::Unknown));

        let mut coordination = Coordination::new(&preflist(&HOLDERS), |_| false);
        assert_eq!(coordination.step(), ask(0, true, false));
        coordination.failed(0, true);
        assert_eq!(coordination.step(), ask(1, true, true));
        coordination.refused(1, Refusal::Overloaded);
        assert_eq!(coordination.step(), ask(2, true, true));
        coordination.refused(2, Refusal::Overloaded);
        assert_eq!(
            coordination.step(),
            CoordinationStep::Ended(Verdict::Unknown),
            "one of them may have run it"
        );
    }

    proptest! {
        /// Whatever the replicas do, the coordination ends, asks a second replica only if one is late, and never
        /// reports "refused" if a replica may have run the command.
        #[test]
        fn it_ends_and_says_no_more_than_is_true(
            fallbacks in 0usize..3,
            answers in prop::collection::vec(0u8..6, 40),
        ) {
            let mut roles = HOLDERS.to_vec();
            roles.iter_mut().take(fallbacks).for_each(|role| *role = Role::Fallback);
            let mut coordination = Coordination::new(&preflist(&roles), |_| false);
            let (mut waiting, mut may_have_run, mut late) = (Vec::new(), false, false);
            let mut answers = answers.into_iter().chain(std::iter::repeat(1));
            for _ in 0..100 {
                match coordination.step() {
                    CoordinationStep::Ask { replica, again, .. } => {
                        prop_assert!(waiting.is_empty() || late);
                        prop_assert_eq!(again, may_have_run || !waiting.is_empty());
                        late = false;
                        waiting.push(replica);
                    }
                    CoordinationStep::Ended(verdict) => {
                        prop_assert_eq!(verdict == Verdict::Unknown, may_have_run);
                        prop_assert!(waiting.is_empty());
                        return Ok(());
                    }
                    CoordinationStep::Wait => {
                        prop_assert!(!waiting.is_empty());
                        match answers.next().unwrap_or_default() {
                            0 => { coordination.late(); late = true; }
                            1 | 2 => coordination.refused(waiting.remove(0), Refusal::Overloaded),
                            3 => coordination.refused(waiting.remove(0), Refusal::Incomplete),
                            4 => coordination.moved(waiting.remove(0)),
                            _ => { coordination.failed(waiting.remove(0), true); may_have_run = true; }
                        }
                    }
                }
            }
            prop_assert!(false, "it did not end");
        }
    }
}
