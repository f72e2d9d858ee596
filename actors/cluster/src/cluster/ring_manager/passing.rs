//! Passes partitions on. Empty ones go to their new owners at once, while requests to them are held back; the others
//! wait for a transfer. This module also handles incoming partitions, and whether they were complete at their former
//! holder. It decides the order of the steps. The cluster state decides which partition goes where.

use super::{OwnershipNotice, RingManager, RingMessage};
use crate::cluster::refill_notice::RefillNotice;
use crate::context::node_core::{HandoffNotice, NodeCore};
use actix::Context;
use ringwork_core::cluster::membership::{ClusterState, Ownership, StatePart};
use ringwork_core::gossip::datagram::first_generation;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::{Boot, NodeId, Partition};
use ringwork_core::routing::preflist::RingView;
use ringwork_core::wire::codec;
use ringwork_net::Channel;
use ringwork_net::families;
use ringwork_platform::spawner::spawn;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;

/// Time limit for members to answer with their hinted partitions.
const HINTED_WITHIN: Duration = Duration::from_secs(3);

/// "Not yet" often holds only until the member has stored its state. Meanwhile no query can run here.
const HINTED_PAUSES_MS: [u64; 4] = [20, 30, 50, 70];

/// The generations that the failure detector announces during one run of a node.
pub(super) fn lives_of(boot: Boot) -> std::ops::Range<u64> {
    first_generation(boot)..first_generation(Boot(boot.0.saturating_add(1)))
}

impl RingManager {
    /// Passes on empty partitions that have a new owner at once. The others wait for a transfer.
    pub(super) fn pass_on_what_is_empty(&mut self) {
        // Act only on a state that is stored.
        if self.passing_on || self.is_unsettled() || !self.may_pass_on || self.node.is_stopping() {
            return;
        }
        let generations = self.node.generations.clone();
        let ownership_notices: BTreeMap<Partition, NodeId> =
            self.state.ownership_notices(self.node.id).collect();
        self.may_pass_on = !ownership_notices.is_empty();
        self.filled.retain(|partition| ownership_notices.contains_key(partition));

        // Partitions without their data are repaired first, because the new owner may treat them as complete.
        let lacking = generations.lacking(&self.state, self.node.id);
        let has_nothing_else = |partition: Partition| {
            generations.held(partition).is_some_and(|held| {
                held.sealed.is_empty() && held.inbound.is_none() && held.outbound.is_none()
            })
        };
        let mut partitions = Vec::new();
        for (partition, new_owner) in ownership_notices {
            if lacking.contains(&partition)
                || !self.is_up(new_owner)
                || self.filled.contains(&partition)
                || !has_nothing_else(partition)
            {
                continue;
            }
            if let Some(lock) = generations.lock(partition) {
                self.locks.push(lock);
                partitions.push(partition);
            }
        }

        let Some(me) = self.me.clone().filter(|_| !partitions.is_empty()) else { return };
        self.passing_on = true;
        let frozen: Vec<_> = self.services.iter().map(|service| service.freeze(partitions.clone())).collect();
        spawn(async move {
            let asked: BTreeSet<Partition> = partitions.into_iter().collect();
            let mut empty = asked.clone();
            for frozen in frozen {
                let of_service = frozen.await;
                empty.retain(|partition| of_service.contains(partition));
            }
            me.post_control(RingMessage::Frozen(asked, empty));
        });
    }

    /// Marks partitions as hinted that left this node without being passed on by this process: they were taken by
    /// force, or they were passed on after the data directory was copied, and the copy was put back. Their data here
    /// now belongs to other holders. They are marked before the new state is published.
    pub(super) fn mark_what_was_taken(&mut self, before: &ClusterState) {
        let passed_on = std::mem::take(&mut self.passed_on);
        if before.cluster() != self.state.cluster() {
            return; // the previous state was of another cluster; see `join_cluster`
        }
        let me = self.node.id;
        let places =
            self.state.size().partitions().zip(before.ownership().iter().zip(self.state.ownership()));
        for (partition, (before, now)) in places {
            let left = before.holder == me && now.holder != me;
            if left && (before.was_taken(*now) || !passed_on.contains(&partition)) {
                self.node.strays.mark(partition);
            }
        }
    }

    /// Releases requests that wait for nodes which are down now, and lets requests through to those that no longer are.
    pub(super) fn release_requests(&self, before: &RingView) {
        let Some(network) = self.node.network() else { return };
        for (node, (_, seen)) in &self.availability {
            match (before.availability(*node), *seen) {
                (Availability::Down, Availability::Down) => {}
                (_, Availability::Down) => network.release_requests(*node),
                (Availability::Down, _) => network.resume_requests(*node),
                _ => {}
            }
        }
    }

    /// Partitions of this node whose replicas are incomplete.
    pub(super) fn incomplete(&self) -> BTreeSet<Partition> {
        let mut incomplete = self.completeness.incomplete(&self.state);
        let held = |partition: &&Partition| self.state.holder(**partition) == Some(self.node.id);

        // Reads do not see what this node has sealed as hints, until it is merged.
        incomplete.extend(self.node.generations.with_sealed().iter().filter(held));

        let unverified = self.node.unverified.partitions();
        if !unverified.is_empty() && self.node.repair.settings().compares() {
            incomplete.extend(unverified.iter().filter(held));
        }
        incomplete
    }

    /// Those of these replicas that are complete at this moment.
    fn complete_among(&self, partitions: impl IntoIterator<Item = Partition>) -> CompleteReplicas {
        let completeness_epoch = CompletenessEpoch::of(&self.node);
        // A new completeness epoch counts from the moment when the node has raised it, even if this actor has not
        // processed it yet.
        if completeness_epoch.own != self.node.ring.load().completeness_epoch() {
            return CompleteReplicas { completeness_epoch, partitions: BTreeSet::new() };
        }
        let incomplete = self.incomplete();
        let partitions = partitions.into_iter().filter(|partition| !incomplete.contains(partition)).collect();
        CompleteReplicas { completeness_epoch, partitions }
    }

    /// Passes on a partition that has been transferred.
    pub(super) fn pass_on(
        &mut self,
        partition: Partition,
        ownership: Ownership,
        new_owner: NodeId,
        done: oneshot::Sender<Option<(Ownership, bool)>>,
    ) {
        let me = self.node.id;
        let held = self.state.ownership().get(usize::from(partition.0)).copied();
        let is_target = self.state.ownership_notice(me, partition) == Some(new_owner);
        let lacks = self.node.generations.lacking(&self.state, me).contains(&partition);
        if held != Some(ownership) || !is_target || lacks || !self.is_up(new_owner) {
            let _ = done.send(None);
            return;
        }

        let judged = self.complete_among([partition]);
        let Some(passed) = self.state.pass_on(me, partition) else {
            let _ = done.send(None);
            return;
        };
        self.passed_on.insert(partition);

        // The new owner and the caller are notified only after the new ownership is stored.
        let generation = self.availability.get(&new_owner).map_or(0, |(generation, _)| *generation);
        let node = self.node.clone();
        let refilled = RefillNotice::new(&node, node.ring.load().state(), generation, &[(partition, passed)]);
        self.waiting.push(Box::new(move |kept| {
            if kept.is_err() {
                return; // the node is stopping; the sender gets no reply, and drops nothing
            }
            refilled.send(&node, new_owner);
            let complete = judged.still_has(partition, CompletenessEpoch::of(&node));
            if complete {
                tell_new_owner(
                    &node,
                    new_owner,
                    OwnershipNotice { generation, passed: vec![(partition, passed)] },
                );
            }
            let _ = done.send(Some((passed, complete)));
        }));
    }

    pub(super) fn frozen(&mut self, asked: BTreeSet<Partition>, empty: BTreeSet<Partition>) {
        let me = self.node.id;
        let judged = self.complete_among(asked.iter().copied());
        let mut to: BTreeMap<NodeId, Vec<(Partition, Ownership)>> = BTreeMap::new();
        let filled: BTreeSet<Partition> = asked.difference(&empty).copied().collect();
        if !filled.is_empty() && self.node.tell_handoff(HandoffNotice::Filled(filled.clone())) {
            self.filled.extend(filled);
        }

        for partition in &asked {
            if !empty.contains(partition) {
                continue;
            }
            // No transfer was completed, even if one had begun.
            self.node.generations.update(*partition, |held| held.intent = None);
            if let Some(ownership) = self.state.pass_on(me, *partition) {
                self.passed_on.insert(*partition);
                to.entry(ownership.holder).or_default().push((*partition, ownership));
            }
        }

        let generation_of =
            |new_owner: &NodeId| self.availability.get(new_owner).map_or(0, |(generation, _)| *generation);
        let to: BTreeMap<NodeId, (u64, Vec<(Partition, Ownership)>)> = to
            .into_iter()
            .map(|(new_owner, passed)| (new_owner, (generation_of(&new_owner), passed)))
            .collect();
        let before = self.node.ring.load_full();
        let refilled = Vec::from_iter(to.iter().map(|(new_owner, (generation, passed))| {
            (*new_owner, RefillNotice::new(&self.node, before.state(), *generation, passed))
        }));
        let services = self.services.clone();
        let node = self.node.clone();
        let me = self.me.clone();
        let thawed: Vec<Partition> = asked.into_iter().collect();

        // Requests are released when this node knows the new holders, so that they are sent there.
        self.waiting.push(Box::new(move |kept| {
            for service in services.iter() {
                service.thaw(thawed.clone());
            }
            // This must come last, so that the release does not undo the next round of holding back.
            if let Some(me) = me {
                me.post_control(RingMessage::Thawed);
            }
            if kept.is_ok() {
                refilled.iter().for_each(|(new_owner, notice)| notice.send(&node, *new_owner));
                let now = CompletenessEpoch::of(&node);
                for (new_owner, (generation, mut passed)) in to {
                    passed.retain(|(partition, _)| judged.still_has(*partition, now));
                    if !passed.is_empty() {
                        tell_new_owner(&node, new_owner, OwnershipNotice { generation, passed });
                    }
                }
            }
        }));
    }

    /// Handles an ownership notice. It only counts for the life of this node in which it was sent: if this node was
    /// seen as down since then, fallbacks may have taken in writes that it lacks. The notice may arrive before the
    /// ownership does.
    pub(super) fn inherit(
        &mut self,
        from: NodeId,
        ownership_notice: OwnershipNotice,
        ctx: &mut Context<Self>,
    ) {
        let OwnershipNotice { generation, passed } = ownership_notice;
        if generation == self.node.completeness.generation.load(Ordering::SeqCst) {
            for (partition, ownership) in passed {
                let before = self.state.ownership().get(usize::from(partition.0)).copied();
                let known = |before: Ownership| before.holder == from || before == ownership;
                // The ownership itself arrives with the cluster state, together with the target. A node that adopted it
                // alone, and knew an older target, would pass the partition back at once.
                if ownership.holder == self.node.id && before.is_some_and(known) {
                    self.inherited.insert(partition, generation);
                }
            }
            self.settle(ctx);
        }
    }

    /// Whether requests go to a member for all services that it runs in this life. It may lack some of this node's,
    /// as in an upgrade that adds a module, and its replicas of the others must not wait for that.
    pub(super) fn asks_for_all_its_services(&self, member: NodeId, generation: u64) -> bool {
        let view = self.node.ring.load();
        let report =
            view.state().reports().get(&member).filter(|report| lives_of(report.boot).contains(&generation));
        let is_checked =
            |service: &str| self.node.checked_services.get().is_none_or(|all| all.contains(service));
        // A service with a health check may be back already, and the report of that still on its way.
        let lacks = |service: &str| {
            report.is_some_and(|report| !report.services.contains(service)) && !is_checked(service)
        };
        self.report.services.iter().all(|service| view.can_be_asked(service, member) || lacks(service))
    }

    /// Asks the members whose hints this node's replicas wait for.
    pub(super) fn ask_for_hinted(&mut self) {
        let (Some(network), Some(me)) = (self.node.network(), self.me.clone()) else { return };
        let round = self.completeness.round();
        let generation = self.node.completeness.generation.load(Ordering::SeqCst);
        for node in self.completeness.to_ask(&self.state) {
            if !self.is_up(node) || !self.asking_hinted.insert(node) {
                continue;
            }
            let network = network.clone();
            let me = me.clone();
            spawn(async move {
                let channel = Channel::Control;
                let encode = |out: &mut Vec<u8>| codec::encode_into(&generation, out);
                let mut pauses = HINTED_PAUSES_MS.into_iter().map(Duration::from_millis);

                // A member that did not answer, or still answers "not yet", is asked again at the next check. A
                // question that was lost with its connection must not keep all replicas incomplete until its deadline.
                let part = loop {
                    let answer = network
                        .call(node, channel, families::HINTED, families::VERSION, HINTED_WITHIN, encode)
                        .await;
                    let part =
                        answer.ok().and_then(|answer| codec::decode::<Option<StatePart>>(&answer.body).ok());
                    match (part, pauses.next()) {
                        (Some(None), Some(pause)) => tokio::time::sleep(pause).await,
                        (part, _) => break part.flatten(),
                    }
                };
                me.post_control(RingMessage::HintedReply(node, round, part));
            });
        }
    }

    pub(super) fn all_partitions(&self) -> Vec<Partition> {
        self.state.size().partitions().collect()
    }

    pub(super) fn freeze_all(&mut self, done: oneshot::Sender<BTreeSet<Partition>>) {
        let partitions = self.all_partitions();
        let frozen: Vec<_> = self.services.iter().map(|service| service.freeze(partitions.clone())).collect();
        spawn(async move {
            let mut filled = BTreeSet::new();
            for frozen in frozen {
                let empty = frozen.await;
                filled.extend(partitions.iter().copied().filter(|partition| !empty.contains(partition)));
            }
            let _ = done.send(filled);
        });
    }

    pub(super) fn thaw_all(&mut self) {
        let partitions = self.all_partitions();
        for service in self.services.iter() {
            service.thaw(partitions.clone());
        }
    }
}

/// The completeness epoch of this node's replicas, with its two causes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct CompletenessEpoch {
    /// How often other nodes may have seen this node as down.
    own: u64,
    /// How often a member came back that may have seen this node as down.
    returns: u64,
}

impl CompletenessEpoch {
    fn of(node: &NodeCore) -> Self {
        Self {
            own: node.completeness.epoch.load(Ordering::SeqCst),
            returns: node.completeness.returns.load(Ordering::SeqCst),
        }
    }
}

/// Replicas that were complete at some moment.
struct CompleteReplicas {
    /// The completeness epoch at that moment.
    completeness_epoch: CompletenessEpoch,
    partitions: BTreeSet<Partition>,
}

impl CompleteReplicas {
    /// Whether the replica was complete, and no new epoch has begun since. Between the check and the notice the state
    /// is written to disk. Meanwhile other nodes may have seen this node as down, and fallbacks may have taken in
    /// writes.
    fn still_has(&self, partition: Partition, now: CompletenessEpoch) -> bool {
        self.partitions.contains(&partition) && self.completeness_epoch == now
    }
}

/// Tells a new owner which partitions were complete here. If the message is lost, the new owner asks all members
/// instead.
fn tell_new_owner(node: &NodeCore, new_owner: NodeId, ownership_notice: OwnershipNotice) {
    if let Some(network) = node.network() {
        let encode = |out: &mut Vec<u8>| codec::encode_into(&ownership_notice, out);
        let _ =
            network.send(new_owner, Channel::Control, families::OWNERSHIP_NOTICE, families::VERSION, encode);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completeness_ends_when_the_epoch_changes_for_either_cause() {
        let then = CompletenessEpoch { own: 3, returns: 5 };
        let judged =
            CompleteReplicas { completeness_epoch: then, partitions: BTreeSet::from([Partition(1)]) };
        assert!(judged.still_has(Partition(1), then));
        assert!(!judged.still_has(Partition(2), then), "it was not");
        for now in [CompletenessEpoch { own: 4, ..then }, CompletenessEpoch { returns: 6, ..then }] {
            assert!(!judged.still_has(Partition(1), now), "{now:?}");
        }
    }
}
