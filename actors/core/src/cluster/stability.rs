//! The *stable time*: every deletion before it has reached all replicas, and no node has an older copy anywhere else.
//! Only such tombstones may expire. Members establish it together, in *rounds*. This module has the order of a round,
//! and what a node remembers of the rounds. It sends nothing.
//!
//! A round needs every member, so an absent one holds the stable time back and can return after any time. Only a disk
//! that has gone back in time can be older than the tombstones, and [`Stability::hear`] detects that.

use crate::clock::confirmed::JUMP_MS_MAX;
use crate::ids::{ClusterId, NodeId};
use crate::wire::Wire;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The phases of a round. Each begins when all members have completed the one before.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Phase {
    /// The member has no hints and no transfers. So each earlier deletion is at one of its replicas.
    Deliver,
    /// The member has compared its replicas with the others. So the deletion is at all of them.
    Compare,
    /// The member has no hints or transfers once more, because those may have copied a value before the comparison. It
    /// has synced its store.
    Confirm,
    /// The member learns the result.
    Done,
}

/// What the claimant asks of a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Step {
    /// The confirmed time at which the round began. It becomes the stable time.
    pub time_ms: u64,
    /// The stamp of the cluster state. The round holds for these members and owners only.
    pub stamp: u64,
    /// The phase to complete.
    pub phase: Phase,
}

impl Wire for Step {}

/// A round, as the claimant sees it.
#[derive(Debug)]
pub struct Round {
    step: Step,
    members: BTreeSet<NodeId>,
    waiting: BTreeSet<NodeId>,
}

impl Round {
    /// Begins a round among these members.
    pub fn begin(time_ms: u64, stamp: u64, members: BTreeSet<NodeId>) -> Self {
        Self { step: Step { time_ms, stamp, phase: Phase::Deliver }, waiting: members.clone(), members }
    }

    /// The present step.
    pub fn step(&self) -> Step {
        self.step
    }

    /// The members that have not completed it.
    pub fn waiting(&self) -> &BTreeSet<NodeId> {
        &self.waiting
    }

    /// Notes the members that have completed the step. Returns whether the next phase has begun.
    pub fn complete(&mut self, members: &[NodeId]) -> bool {
        self.waiting.retain(|member| !members.contains(member));
        self.step.phase = match self.step.phase {
            _ if !self.waiting.is_empty() => return false,
            Phase::Deliver => Phase::Compare,
            Phase::Compare => Phase::Confirm,
            Phase::Confirm => Phase::Done,
            Phase::Done => return false,
        };
        self.waiting = self.members.clone();
        true
    }
}

/// The time between two rounds if tombstones are kept for `keep_ms`: an hour for ten days.
pub fn round_interval_ms(keep_ms: u64) -> u64 {
    (keep_ms / 240).max((keep_ms / 4).min(10_000))
}

/// What a node stores of the rounds, together with the data that it describes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stability {
    /// The cluster whose rounds these are.
    pub cluster: ClusterId,
    /// The result of the last round; 0 before the first.
    pub stable_ms: u64,
    /// This node's data has all deletions before this time. `None` until a new store knows the time.
    pub own_ms: Option<u64>,
    /// Some member may have forgotten the deletions before this time.
    pub forgotten_ms: u64,
    /// Until when a release that expires tombstones by its clock has run in the cluster, if it has since the last
    /// round. It has not waited for absent members.
    pub clock_expiry_ms: Option<u64>,
    /// Counts how often the cluster's time was set back. Only times of one era can be compared.
    pub era: u32,
}

impl Stability {
    /// For a node that has no data of this cluster yet.
    pub fn new(cluster: ClusterId) -> Self {
        Self { cluster, stable_ms: 0, own_ms: None, forgotten_ms: 0, clock_expiry_ms: None, era: 0 }
    }

    fn begin_era(&mut self, era: u32) {
        *self = Self { era, clock_expiry_ms: self.clock_expiry_ms, ..Self::new(self.cluster) };
    }

    /// Begins a new era if the times are far in the future. Otherwise every copy of the data would look new.
    pub fn follow_clock(&mut self, confirmed_ms: u64) {
        let latest_ms = self.own_ms.unwrap_or(0).max(self.forgotten_ms).max(self.stable_ms);
        if latest_ms > confirmed_ms.saturating_add(JUMP_MS_MAX) {
            self.begin_era(self.era.saturating_add(1));
        }
    }

    /// Notes that the data has all deletions before this time. That is never taken back within an era.
    pub fn confirm(&mut self, time_ms: u64) {
        self.own_ms = self.own_ms.max(Some(time_ms.max(self.forgotten_ms)));
    }

    /// Notes that such a release has run until this time.
    pub fn note_clock_expiry(&mut self, until_ms: Option<u64>) {
        self.clock_expiry_ms = self.clock_expiry_ms.max(until_ms);
    }

    /// Takes the result of a round, or the stored one at a start. `keep_ms` is the shortest time for which a module on
    /// this node's disk keeps its tombstones.
    pub fn stabilize(&mut self, stable_ms: u64, keep_ms: Option<u64>) {
        self.stable_ms = stable_ms;
        let forgotten_ms = keep_ms.map_or(0, |keep_ms| stable_ms.saturating_sub(keep_ms));
        self.forgotten_ms = self.forgotten_ms.max(forgotten_ms);
    }

    /// Takes in what another member may have forgotten. If this node's data is older, nothing changes, and the error
    /// has the time of that data.
    pub fn hear(&mut self, era: u32, forgotten_ms: u64) -> Result<(), u64> {
        if era < self.era {
            return Ok(());
        }
        if era > self.era {
            self.begin_era(era);
        }

        if let Some(own_ms) = self.own_ms.filter(|own_ms| *own_ms < forgotten_ms) {
            return Err(own_ms);
        }
        self.forgotten_ms = self.forgotten_ms.max(forgotten_ms);
        Ok(())
    }

    /// How long ago the last round began, or else the store was new.
    pub fn age_ms(&self, confirmed_ms: u64) -> u64 {
        let last_ms = Some(self.stable_ms).filter(|stable_ms| *stable_ms > 0).or(self.own_ms);
        last_ms.map_or(0, |last_ms| last_ms.abs_diff(confirmed_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId([1; 16]);

    #[test]
    fn each_phase_waits_for_every_member() {
        let members = [NodeId([1; 16]), NodeId([2; 16])];
        let mut round = Round::begin(5, 7, members.into());
        for phase in [Phase::Deliver, Phase::Compare, Phase::Confirm] {
            assert!(!round.complete(&members[..1]) && !round.complete(&members[..1]));
            assert_eq!((round.step().phase, round.waiting().len()), (phase, 1));
            assert!(round.complete(&members[1..]));
        }
        assert_eq!(round.step().phase, Phase::Done);
    }

    #[test]
    fn only_a_disk_that_has_gone_back_is_outdated() {
        let mut node = Stability::new(CLUSTER);
        node.confirm(1_000);
        let mut snapshot = node.clone();

        // After a long hold the stable time leaps, and this node misses the last message of the round.
        node.confirm(90_000);
        let mut other = node.clone();
        other.stabilize(90_000, Some(20_000));

        assert_eq!(node.hear(0, other.forgotten_ms), Ok(()));
        assert_eq!(snapshot.hear(0, node.forgotten_ms), Err(1_000));
    }

    #[test]
    fn a_new_store_is_never_outdated_even_if_all_clocks_were_set_back() {
        let mut node = Stability::new(CLUSTER);
        assert_eq!(node.hear(0, 70_000), Ok(()));
        node.confirm(1_000);
        assert_eq!(node.hear(0, 70_000), Ok(()));
    }

    #[test]
    fn a_clock_that_was_far_ahead_hides_no_old_disk_and_stops_no_node() {
        let mut node = Stability::new(CLUSTER);
        node.confirm(100 * JUMP_MS_MAX);
        node.stabilize(100 * JUMP_MS_MAX, Some(20_000));
        let absent = node.clone();

        node.follow_clock(1_000);
        node.confirm(1_000);
        assert_eq!((node.stable_ms, node.hear(absent.era, absent.forgotten_ms)), (0, Ok(())));

        let mut snapshot = node.clone();
        node.stabilize(90_000, Some(20_000));
        assert_eq!(snapshot.hear(node.era, node.forgotten_ms), Err(1_000));
    }
}
