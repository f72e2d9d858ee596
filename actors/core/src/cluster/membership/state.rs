//! The cluster state, which all members gossip. It is a join-semilattice: [`ClusterState::merge`] is commutative,
//! associative and idempotent, and never goes backward, so states can be merged in any order and any number of times.
//! It consists of members, target, ownership, staged changes and reports. [`super::change`] decides who may write what,
//! [`super::section`] how it is sent.

use super::member::{Member, Status};
use super::report::Report;
use super::section::{Section, digest_of};
use super::staging::Staging;
use super::target::{Ownership, Target, shared};
use crate::ids::{ClusterId, NodeId, Partition};
use crate::limits::MEMBERS_MAX;
use crate::mutant::{Mutant, planted};
use crate::ring::RingSize;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat_n;
use std::sync::Arc;

/// The state that all members gossip. The fields are encoded in this order, which `Parts` must match.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "Parts")]
pub struct ClusterState {
    pub(super) cluster: ClusterId,
    pub(super) size: RingSize,
    pub(super) members: BTreeMap<NodeId, Member>,
    pub(crate) target: Target,
    /// Shared between copies of the state until one of them changes, because it is large for a large ring.
    #[serde(serialize_with = "shared")]
    pub(super) ownership: Arc<[Ownership]>,
    pub(super) staging: Staging,
    pub(super) reports: BTreeMap<NodeId, Report>,
}

/// A decoded state before validation (see [`StateError`]). Encoding needs no such type, which saves a copy of a
/// megabyte for a large ring.
#[derive(Deserialize)]
struct Parts {
    cluster: ClusterId,
    size: RingSize,
    members: BTreeMap<NodeId, Member>,
    target: Target,
    ownership: Vec<Ownership>,
    staging: Staging,
    reports: BTreeMap<NodeId, Report>,
}

/// A state, or a part of one, is invalid. Nothing was merged.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StateError {
    /// It belongs to another cluster.
    #[error("it is of cluster {theirs}, this is {ours}: two clusters never mix")]
    OtherCluster {
        /// This cluster.
        ours: ClusterId,
        /// The other.
        theirs: ClusterId,
    },
    /// The number of partitions is wrong.
    #[error("it has {found} partitions where the ring has {expected}")]
    Partitions {
        /// The number in this ring.
        expected: usize,
        /// The number found.
        found: usize,
    },
    /// There are too many members.
    #[error("{0} members, at most {MEMBERS_MAX} are possible")]
    Members(usize),
    /// It contains an invalid value.
    #[error("{0}")]
    Value(String),
}

impl TryFrom<Parts> for ClusterState {
    type Error = StateError;

    fn try_from(parts: Parts) -> Result<Self, StateError> {
        let Parts { cluster, size, members, target, ownership, staging, reports } = parts;
        let ownership = ownership.into();
        let state = Self { cluster, size, members, target, ownership, staging, reports };
        check(&state)?;
        Ok(state)
    }
}

impl ClusterState {
    /// The state of a new cluster with one member, which holds all partitions.
    pub fn born(cluster: ClusterId, size: RingSize, node: NodeId, member: Member) -> Self {
        Self {
            cluster,
            size,
            members: BTreeMap::from([(node, member)]),
            target: Target::new(0, node, repeat_n(node, size.count()).collect::<Arc<_>>()),
            ownership: repeat_n(Ownership::first(node), size.count()).collect(),
            staging: Staging::default(),
            reports: BTreeMap::new(),
        }
    }

    /// The cluster's id.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The number of partitions in its ring.
    pub fn size(&self) -> RingSize {
        self.size
    }

    /// All nodes that are or were members, including removed ones.
    pub fn everybody(&self) -> &BTreeMap<NodeId, Member> {
        &self.members
    }

    /// The present members.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.members.iter().filter(|(_, member)| member.is_member()).map(|(node, member)| (*node, member))
    }

    /// A present or former member.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.get(&node)
    }

    /// A node's status; `None` if it was never a member.
    pub fn status(&self, node: NodeId) -> Option<Status> {
        self.members.get(&node).map(Member::status)
    }

    /// The target: who is to hold which partition.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// The ownership of all partitions, from partition 0.
    pub fn ownership(&self) -> &[Ownership] {
        &self.ownership
    }

    /// The holder of a partition; `None` if the ring has no such partition.
    pub fn holder(&self, partition: Partition) -> Option<NodeId> {
        self.ownership.get(usize::from(partition.0)).map(|ownership| ownership.holder)
    }

    /// The staged changes.
    pub fn staging(&self) -> &Staging {
        &self.staging
    }

    /// The reports of the nodes about themselves.
    pub fn reports(&self) -> &BTreeMap<NodeId, Report> {
        &self.reports
    }

    /// The partitions that `node` holds, ascending.
    pub fn held_by(&self, node: NodeId) -> impl Iterator<Item = Partition> + '_ {
        self.size.partitions().filter(move |p| self.holder(*p) == Some(node))
    }

    /// Like [`Self::held_by`], as a set. Inserts one by one, since the partitions come in order: `collect` would first
    /// gather and sort them, which for a large ring takes more memory than the set.
    pub fn held_set(&self, node: NodeId) -> BTreeSet<Partition> {
        let mut held = BTreeSet::new();
        self.held_by(node).for_each(|partition| {
            held.insert(partition);
        });
        held
    }

    /// The valid member with the lowest node id. Only the claimant changes the target.
    pub fn claimant(&self) -> Option<NodeId> {
        self.members.iter().find(|(_, member)| member.status() == Status::Valid).map(|(node, _)| *node)
    }

    /// Whether replicas can differ. They cannot in a cluster that has always had one node. A cluster that has shrunk to
    /// one node has data from several.
    pub fn was_ever_shared(&self) -> bool {
        self.members().count() > 1 || self.target.key().epoch > 0
    }

    /// A digest of everything but the reports. It is equal on nodes that have seen the same decisions.
    pub fn stamp(&self) -> u64 {
        let sections = Section::all().filter(|section| !matches!(section, Section::Reports(_)));
        digest_of(&sections.map(|section| self.section_digest(section)).collect::<Vec<_>>())
    }

    /// The members that are waited for and have not yet reported to have seen the state with this stamp, with all their
    /// replicas complete.
    pub fn waiting_for(&self, stamp: u64) -> Vec<NodeId> {
        waited_for(self, |report| report.seen == stamp)
    }

    /// Partitions whose holder is not the target.
    pub fn pending(&self) -> impl Iterator<Item = Partition> + '_ {
        let places = self.ownership.iter().zip(self.target.owners()).zip(self.size.partitions());
        places
            .filter(|((held, target_owner), _)| held.holder != **target_owner)
            .map(|(_, partition)| partition)
    }

    /// Hinted partitions by member, except those that the member has come to hold since its report.
    pub fn hinted(&self) -> impl Iterator<Item = (NodeId, Partition)> + '_ {
        self.reports
            .iter()
            .filter(|(node, _)| self.members.get(node).is_some_and(Member::is_member))
            .flat_map(|(node, report)| report.strays.iter().map(|partition| (*node, *partition)))
            .filter(|(node, partition)| self.holder(*partition) != Some(*node))
    }

    /// Whether every partition is with its target, and no node has hinted data.
    pub fn is_settled(&self) -> bool {
        self.pending().next().is_none() && self.hinted().next().is_none()
    }

    /// Partitions whose holders got them by a forced change and have not rebuilt them yet.
    pub fn unrepaired(&self) -> impl Iterator<Item = Partition> + '_ {
        let places = self.ownership.iter().zip(self.size.partitions());
        places.filter(|(held, _)| held.is_unrepaired()).map(|(_, partition)| partition)
    }

    /// The partitions that `me` must and can pass on, with their new owners.
    pub fn ownership_notices(&self, me: NodeId) -> impl Iterator<Item = (Partition, NodeId)> + '_ {
        self.pending().filter_map(move |partition| Some((partition, self.ownership_notice(me, partition)?)))
    }

    /// The new owner of one such partition; `None` if it is not to be passed on.
    pub fn ownership_notice(&self, me: NodeId, partition: Partition) -> Option<NodeId> {
        let new_owner = *self.target.owners().get(usize::from(partition.0))?;
        let can_own = || self.members.get(&new_owner).is_some_and(|member| member.status().can_own());
        (new_owner != me && can_pass_on(self, me, partition) && can_own()).then_some(new_owner)
    }

    /// The locations of all members that can own partitions. Placement considers locations if there is more than one.
    pub fn locations(&self) -> BTreeSet<&str> {
        let eligible = self.members().filter(|(_, member)| member.status().can_own());
        eligible.filter_map(|(_, member)| member.location.value().as_deref()).collect()
    }

    /// Merges two states. Returns whether this one changed.
    pub fn merge(&mut self, other: &Self) -> Result<bool, StateError> {
        if other.cluster != self.cluster {
            return Err(StateError::OtherCluster { ours: self.cluster, theirs: other.cluster });
        }
        if other.size != self.size {
            return Err(StateError::Partitions { expected: self.size.count(), found: other.size.count() });
        }
        let unknown = other.members.keys().filter(|node| !self.members.contains_key(node)).count();
        if self.members.len() + unknown > MEMBERS_MAX {
            return Err(StateError::Members(self.members.len() + unknown));
        }

        let mut grew = self.target.merge(&other.target) | self.staging.merge(&other.staging);
        for (node, member) in &other.members {
            grew |= self.merge_member(*node, member);
        }
        for (node, report) in &other.reports {
            grew |= self.merge_report(*node, report);
        }
        for (place, theirs) in other.ownership.iter().enumerate() {
            grew |= self.members.contains_key(&theirs.holder) && self.raise(place, *theirs);
        }
        Ok(grew)
    }

    pub(crate) fn merge_member(&mut self, node: NodeId, member: &Member) -> bool {
        match self.members.get_mut(&node) {
            Some(ours) => ours.merge(member),
            None => self.members.insert(node, member.clone()).is_none(),
        }
    }

    /// Drops reports of nodes that are not known (yet); they will be sent again.
    pub(super) fn merge_report(&mut self, node: NodeId, report: &Report) -> bool {
        if !self.members.contains_key(&node) {
            return false;
        }
        match self.reports.get_mut(&node) {
            Some(ours) => ours.merge(report),
            None => self.reports.insert(node, report.clone()).is_none(),
        }
    }

    /// Merges the ownership of one partition alone. For tests only: a holder that knows an older target would pass the
    /// partition straight back, so ownership is otherwise merged together with the target, as part of a state.
    #[cfg(test)]
    pub(crate) fn adopt(&mut self, partition: Partition, theirs: Ownership) -> bool {
        self.members.contains_key(&theirs.holder) && self.raise(usize::from(partition.0), theirs)
    }

    /// Replaces the ownership of the partition with this index if `theirs` is higher. Returns whether it was.
    pub(super) fn raise(&mut self, place: usize, theirs: Ownership) -> bool {
        let Some(ours) = self.ownership.get(place) else { return false };
        let older = planted(Mutant::IgnoreHop) && theirs.fence == ours.fence && theirs.hop < ours.hop;
        let grows = theirs > *ours || older;
        if grows {
            self.set_ownership(place, theirs);
        }
        grows
    }

    /// Sets the ownership of the partition with this index.
    pub(super) fn set_ownership(&mut self, place: usize, now: Ownership) {
        if let Some(ours) = Arc::make_mut(&mut self.ownership).get_mut(place) {
            *ours = now;
        }
    }
}

fn can_pass_on(state: &ClusterState, me: NodeId, partition: Partition) -> bool {
    let held = state.ownership.get(usize::from(partition.0));
    held.is_some_and(|held| held.holder == me && !held.is_unrepaired())
}

fn waited_for(state: &ClusterState, has_seen: impl Fn(&Report) -> bool) -> Vec<NodeId> {
    let seen = |node: &NodeId| state.reports.get(node).is_some_and(&has_seen);
    state
        .members()
        .filter(|(node, member)| member.status().is_waited_for() && !seen(node))
        .map(|(node, _)| node)
        .collect()
}

/// Whether all members that are waited for have seen this state, whether or not their replicas are complete.
/// Decisions depend on this weaker condition, because missing data may be on a node that is lost, and only a
/// decision can end that.
pub(super) fn is_seen_by_all(state: &ClusterState) -> bool {
    let stamp = state.stamp();
    waited_for(state, |report| [stamp, Report::catching_up(stamp)].contains(&report.seen)).is_empty()
}

fn check(state: &ClusterState) -> Result<(), StateError> {
    let expected = state.size.count();
    for found in [state.target.owners().len(), state.ownership.len()] {
        if found != expected {
            return Err(StateError::Partitions { expected, found });
        }
    }
    if !state.target.is_sound() {
        return Err(StateError::Value("the target's digest does not belong to its content".into()));
    }
    if state.members.len() > MEMBERS_MAX || state.reports.len() > MEMBERS_MAX {
        return Err(StateError::Members(state.members.len().max(state.reports.len())));
    }
    for member in state.members.values() {
        member.check().map_err(|error| StateError::Value(error.to_string()))?;
    }
    if !state.staging.is_sound() {
        return Err(StateError::Value("what is staged is too much, or has a detail that cannot be".into()));
    }
    if !state.reports.values().all(|report| report.is_sound(expected)) {
        return Err(StateError::Value("a report names services or partitions that cannot be".into()));
    }
    Ok(())
}
