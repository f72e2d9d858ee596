//! Which nodes answer for a key: one node's view of the ring at one moment ([`RingView`]), the active preference list
//! computed from it, and the check whether a vnode is the right one for a request. This module decides which node is
//! the fallback for which. It does not know how failures are detected or how ownership changes.
//!
//! Fallbacks are chosen as in Dynamo (DeCandia et al. 2007, §4.6), with two differences from Riak: a fallback is a node
//! that has no replica of the key yet, as long as there is one; and only nodes that are *down* are replaced by
//! fallbacks, not suspected ones.

use crate::cluster::membership::{ClusterState, Ownership, Status};
use crate::gossip::detector::Availability;
use crate::ids::{NodeId, Partition};
use crate::listing::plan::Holders;
use crate::mutant::{Mutant, planted};
use crate::ring::{KeyHash, RingSize};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The role in which a vnode is asked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Role {
    /// The node holds the partition.
    Primary,
    /// The node replaces the holder, which is down. Its vnode has the same partition.
    Fallback,
    /// The node may have hinted data of the partition. Only for reads that cannot get enough complete replicas.
    Hinted,
}

/// One entry of a preference list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PreflistEntry {
    /// The partition.
    pub partition: Partition,
    /// The node to ask.
    pub node: NodeId,
    /// The role in which it is asked.
    pub role: Role,
    /// The partition's ownership as known to the node that sends the request.
    pub possession: Ownership,
}

/// The replicas that answer for one key, in ring order.
pub type Preflist = SmallVec<[PreflistEntry; 5]>;

/// The order in which replicas are asked to run a command that only one of them may run: the index of each in the list,
/// and whether it must refuse if it is incomplete. First complete holders, then holders that may lack something, and
/// fallbacks only if no holder answers: every replica that creates a dot adds an actor to the object's version vector.
pub fn coordinators(preflist: &Preflist) -> SmallVec<[(usize, bool); 8]> {
    let of = |primary: bool, complete_only: bool| {
        let these = move |entry: &PreflistEntry| (entry.role == Role::Primary) == primary;
        let places = preflist.iter().enumerate().filter(move |(_, entry)| these(entry));
        places.map(move |(place, _)| (place, complete_only))
    };
    of(true, true).chain(of(true, false)).chain(of(false, false)).collect()
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct ViewNode {
    node: NodeId,
    availability: Availability,
    name: Arc<str>,
}

/// What requests read: an immutable snapshot of the ring as known to one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RingView {
    me: NodeId,
    state: Arc<ClusterState>,
    /// All members and holders, ordered by id.
    nodes: Vec<ViewNode>,
    /// For each partition the index of its holder in `nodes`.
    holders: Vec<u16>,
    /// For each service that runs anywhere, which of `nodes` can be asked for it.
    services: Vec<(String, Vec<bool>)>,
    /// This node's own partitions that are incomplete.
    incomplete: BTreeSet<Partition>,
    /// The completeness epoch for which this view was made.
    completeness_epoch: u64,
    /// See [`Self::with_checked_services`].
    checked_services: Option<BTreeSet<&'static str>>,
    /// See [`Self::with_outdated_reports`].
    outdated_reports: BTreeSet<NodeId>,
}

/// Whether a vnode may serve a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Judgement {
    /// It may.
    Serve {
        /// Whether the replica is complete; only complete replicas count toward r.
        complete: bool,
    },
    /// Another node must be asked: the holder according to this ownership.
    Moved(Ownership),
}

/// The index of each partition's holder in the sorted `nodes`; `None` if one is missing.
fn places_of_holders(nodes: &[NodeId], state: &ClusterState) -> Option<Vec<u16>> {
    // Numbers are compared several times as fast as arrays.
    let numbers = Vec::from_iter(nodes.iter().map(|node| u128::from_be_bytes(node.0)));
    let mut places = Vec::with_capacity(state.ownership().len());
    for ownership in state.ownership() {
        // A cluster has at most 8192 members, so an index fits into 16 bits.
        places.push(numbers.binary_search(&u128::from_be_bytes(ownership.holder.0)).ok()? as u16);
    }
    Some(places)
}

impl RingView {
    /// The view of node `me`, from the cluster state, the availability of other nodes (a node that is missing there
    /// counts as down), and the node's own incomplete partitions.
    pub fn new(
        me: NodeId,
        state: Arc<ClusterState>,
        availability: &BTreeMap<NodeId, Availability>,
        incomplete: BTreeSet<Partition>,
    ) -> Self {
        let mut ids = Vec::from_iter(state.members().map(|(node, _)| node));
        if let Err(place) = ids.binary_search(&me) {
            ids.insert(place, me);
        }
        let holders = places_of_holders(&ids, &state).unwrap_or_else(|| {
            // A removed member can still hold partitions.
            ids.extend(state.ownership().iter().map(|ownership| ownership.holder));
            ids.sort_unstable();
            ids.dedup();
            places_of_holders(&ids, &state).unwrap_or_default()
        });

        let nodes: Vec<ViewNode> = ids
            .into_iter()
            .map(|node| ViewNode {
                node,
                availability: if node == me {
                    Availability::Up
                } else {
                    availability.get(&node).copied().unwrap_or(Availability::Down)
                },
                name: Arc::from(state.name_of(node)),
            })
            .collect();

        let mut services: Vec<(String, Vec<bool>)> = Vec::new();
        for (node, report) in state.reports() {
            let place = nodes.binary_search_by_key(node, |known| known.node).ok();
            let place = place.filter(|place| nodes[*place].availability != Availability::Down);
            for name in &report.services {
                let service = services.binary_search_by(|(known, _)| known.cmp(name)).unwrap_or_else(|new| {
                    services.insert(new, (name.clone(), vec![false; nodes.len()]));
                    new
                });
                if let Some(place) = place {
                    services[service].1[place] = true;
                }
            }
        }

        Self {
            me,
            state,
            nodes,
            holders,
            services,
            incomplete,
            completeness_epoch: 0,
            checked_services: None,
            outdated_reports: BTreeSet::new(),
        }
    }

    /// Names the services that have a health check. A holder that does not report any other service lacks it in its
    /// program, as during the rollout that adds or drops a module. It gets no fallback for that service: it could not
    /// take the hints, and they would keep its replicas of all other services incomplete.
    #[doc(hidden)]
    pub fn with_checked_services(mut self, services: Option<&BTreeSet<&'static str>>) -> Self {
        self.checked_services = services.cloned();
        self
    }

    /// Names the members whose report may be from an earlier run, which may have had another program.
    #[doc(hidden)]
    pub fn with_outdated_reports(mut self, members: BTreeSet<NodeId>) -> Self {
        self.outdated_reports = members;
        self
    }

    /// Whether the program of a member is known to lack a service.
    #[doc(hidden)]
    pub fn lacks_in_program(&self, holder: NodeId, service: &str) -> bool {
        let is_unchecked = self.checked_services.as_ref().is_some_and(|checked| !checked.contains(service));
        is_unchecked
            && !self.outdated_reports.contains(&holder)
            && self.state.reports().get(&holder).is_some_and(|report| !report.services.contains(service))
    }

    /// Sets the completeness epoch for which this view was made. Replicas that it shows as complete count as incomplete
    /// in any later epoch.
    pub fn after_doubts(mut self, completeness_epoch: u64) -> Self {
        self.completeness_epoch = completeness_epoch;
        self
    }

    /// The completeness epoch; see [`Self::after_doubts`].
    pub fn completeness_epoch(&self) -> u64 {
        self.completeness_epoch
    }

    /// The node whose view this is.
    pub fn me(&self) -> NodeId {
        self.me
    }

    /// The cluster state.
    pub fn state(&self) -> &Arc<ClusterState> {
        &self.state
    }

    /// The number of partitions.
    pub fn size(&self) -> RingSize {
        self.state.size()
    }

    /// Whether a node can be reached.
    pub fn availability(&self, node: NodeId) -> Availability {
        self.find(node).map_or(Availability::Down, |found| found.availability)
    }

    /// A node's name for display.
    pub fn name(&self, node: NodeId) -> Arc<str> {
        self.find(node).map_or_else(|| Arc::from(node.to_string()), |found| found.name.clone())
    }

    /// The ownership of a partition.
    pub fn ownership(&self, partition: Partition) -> Option<Ownership> {
        self.state.ownership().get(usize::from(partition.0)).copied()
    }

    /// This node's own partitions that are incomplete.
    pub fn incomplete(&self) -> &BTreeSet<Partition> {
        &self.incomplete
    }

    fn find(&self, node: NodeId) -> Option<&ViewNode> {
        let place = self.nodes.binary_search_by_key(&node, |n| n.node).ok()?;
        self.nodes.get(place)
    }

    fn able(&self, service: &str) -> &[bool] {
        self.services.iter().find(|(name, _)| name == service).map_or(&[], |(_, able)| able.as_slice())
    }

    /// Whether a node runs the service and is not down.
    pub fn can_be_asked(&self, service: &str, node: NodeId) -> bool {
        let place = self.nodes.binary_search_by_key(&node, |n| n.node).ok();
        place.and_then(|place| self.able(service).get(place)) == Some(&true)
    }

    /// The holders that can be asked for a listing of a service. For other nodes it is not known which of their
    /// partitions are complete.
    pub fn listing_holders(&self, service: &str) -> Holders {
        let able = self.able(service);
        let holder = |place: &u16| {
            let can = able.get(usize::from(*place)) == Some(&true);
            can.then(|| self.nodes.get(usize::from(*place)).map(|node| node.node))?
        };
        Holders::new(self.size(), self.holders.iter().map(holder).collect(), self.incomplete.clone())
    }

    /// The active preference list: the holders of the first n partitions clockwise from the hash. A holder that is down
    /// or does not run the service is replaced by a fallback: the next distinct node clockwise that can be asked and
    /// has none of these replicas. If there is no such node left, a node is used twice. n is at most Q. The list is
    /// shorter than n only if no node at all can be asked, or if the program of a holder lacks the service.
    #[inline]
    pub fn preflist(&self, service: &str, hash: &KeyHash, n: usize) -> Preflist {
        let mut list = Preflist::new();
        self.fill(&mut list, service, self.size().partition_of(hash), n.min(self.size().count()));
        list
    }

    /// Fills the list in place: a list takes 230 bytes, and returning a local variable would copy it.
    fn fill(&self, list: &mut Preflist, service: &str, first: Partition, n: usize) {
        let able = self.able(service);
        let mut missing = false;
        for step in 0..n {
            let partition = self.size().clockwise(first, step);
            let Some((ownership, place)) = self.holder(partition) else { continue };
            let can = able.get(usize::from(place)) == Some(&true);
            missing |= !can;
            let role = if can { Role::Primary } else { Role::Fallback };
            list.push(PreflistEntry { partition, node: ownership.holder, role, possession: *ownership });
        }
        if missing {
            self.stand_in(service, first, list);
        }
    }

    /// Like [`Self::preflist`], but without fallbacks: replicas whose holder is down are left out.
    pub fn strict_preflist(&self, service: &str, hash: &KeyHash, n: usize) -> Preflist {
        let able = self.able(service);
        let can = |entry: &PreflistEntry| self.able_holder(able, entry.partition).is_some();
        self.primaries(hash, n).filter(can).collect()
    }

    /// The holders of the first n partitions, whether up or down.
    pub fn primary_preflist(&self, hash: &KeyHash, n: usize) -> Preflist {
        self.primaries(hash, n).collect()
    }

    fn primaries(&self, hash: &KeyHash, n: usize) -> impl Iterator<Item = PreflistEntry> {
        let first = self.size().partition_of(hash);
        (0..n.min(self.size().count())).filter_map(move |step| {
            let partition = self.size().clockwise(first, step);
            let ownership = self.ownership(partition)?;
            Some(PreflistEntry {
                partition,
                node: ownership.holder,
                role: Role::Primary,
                possession: ownership,
            })
        })
    }

    /// The ownership of a partition, and the index of its holder in `nodes`.
    fn holder(&self, partition: Partition) -> Option<(&Ownership, u16)> {
        let at = usize::from(partition.0);
        Some((self.state.ownership().get(at)?, *self.holders.get(at)?))
    }

    /// The holder of a partition, if it can be asked.
    fn able_holder(&self, able: &[bool], partition: Partition) -> Option<NodeId> {
        let (ownership, place) = self.holder(partition)?;
        (able.get(usize::from(place)) == Some(&true)).then_some(ownership.holder)
    }

    /// Replaces the node of each fallback entry, which is the unavailable holder so far, by the actual fallback.
    #[cold]
    fn stand_in(&self, service: &str, first: Partition, list: &mut Preflist) {
        let (able, n) = (self.able(service), list.len());
        list.retain(|entry| entry.role == Role::Primary || !self.lacks_in_program(entry.node, service));

        // One walk around the ring, which starts after the last replica and ends as soon as all fallbacks are found.
        let mut walk = self.walk(first, n).filter_map(|partition| self.able_holder(able, partition));
        let mut again = None;
        for at in 0..list.len() {
            if list[at].role == Role::Primary {
                continue;
            }
            // Entries whose fallback is not found yet still name an unavailable holder, which is no candidate anyway.
            let has_one = |node: &NodeId| list.iter().any(|entry| entry.node == *node);
            let fresh = walk.find(|node| planted(Mutant::StandInTwice) || !has_one(node));
            // All nodes that can be asked have one of these replicas: they are used in turn, starting with the first of
            // the walk.
            let node =
                fresh.or_else(|| again.get_or_insert_with(|| self.able_holders(able, first, n)).next());
            match node {
                Some(node) => list[at].node = node,
                None => return list.clear(), // no node can be asked
            }
        }
    }

    /// The entry that replaces `lost`, whose node cannot be asked any more. `others` are the nodes with the other
    /// replicas of the key. `None` if the node of `lost` can be asked, or no other one can.
    pub fn replacement(
        &self,
        service: &str,
        hash: &KeyHash,
        n: usize,
        lost: &PreflistEntry,
        others: &[NodeId],
    ) -> Option<PreflistEntry> {
        if self.can_be_asked(service, lost.node) {
            return None;
        }
        let list = self.preflist(service, hash, n);
        let same = list.iter().find(|entry| entry.partition == lost.partition)?;
        if same.role == Role::Primary || !others.contains(&same.node) {
            return Some(*same);
        }
        // An earlier replacement has taken this node. The present list has another one, if there is any.
        let fallbacks = list.iter().filter(|entry| entry.role == Role::Fallback);
        let free = fallbacks.map(|entry| entry.node).find(|node| !others.contains(node));
        Some(PreflistEntry { node: free.unwrap_or(same.node), ..*same })
    }

    /// All partitions, clockwise, starting `n` partitions after `first`.
    fn walk(&self, first: Partition, n: usize) -> impl Iterator<Item = Partition> {
        (n..n + self.size().count()).map(move |step| self.size().clockwise(first, step))
    }

    /// All holders that can be asked, in the order of [`Self::walk`], repeated endlessly.
    fn able_holders(
        &self,
        able: &[bool],
        first: Partition,
        n: usize,
    ) -> impl Iterator<Item = NodeId> + use<> {
        let mut nodes: Vec<NodeId> = Vec::new();
        for node in self.walk(first, n).filter_map(|partition| self.able_holder(able, partition)) {
            if !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        nodes.into_iter().cycle()
    }

    /// The nodes that can be asked and have reported hinted data of these partitions.
    pub fn hinted_of(&self, service: &str, partitions: &[Partition]) -> Vec<PreflistEntry> {
        let able = self.able(service);
        let mut found = Vec::new();
        for (node, _) in self.nodes.iter().zip(able).filter(|(_, able)| **able) {
            let Some(report) = self.state.reports().get(&node.node) else { continue };
            for partition in partitions.iter().filter(|partition| report.strays.contains(partition)) {
                let Some(ownership) = self.ownership(*partition) else { continue };
                if ownership.holder != node.node {
                    let entry = PreflistEntry {
                        partition: *partition,
                        node: node.node,
                        role: Role::Hinted,
                        possession: ownership,
                    };
                    found.push(entry);
                }
            }
        }
        found
    }

    /// Whether this node's vnode of `partition` serves a request in `role` from a node that knows `ownership`. The
    /// higher of both ownerships decides.
    pub fn judge(&self, service: &str, partition: Partition, role: Role, ownership: Ownership) -> Judgement {
        let Some(ours) = self.ownership(partition) else { return Judgement::Moved(ownership) };
        let known = ours.max(ownership);
        let holds = known.holder == self.me;
        match role {
            Role::Hinted => Judgement::Serve { complete: false },
            // This also covers a request to a fallback that has become the holder in the meantime.
            Role::Primary | Role::Fallback if holds => {
                Judgement::Serve { complete: ours == known && !self.incomplete.contains(&partition) }
            }
            // A node that is about to leave accepts no hinted data, because that would be lost with it.
            Role::Fallback
                if matches!(self.state.status(self.me), Some(Status::Exiting | Status::Removed)) =>
            {
                Judgement::Moved(known)
            }
            Role::Fallback if known == ownership && !self.can_be_asked(service, known.holder) => {
                Judgement::Serve { complete: false }
            }
            Role::Primary | Role::Fallback => Judgement::Moved(known),
        }
    }
}

#[cfg(test)]
mod tests;
