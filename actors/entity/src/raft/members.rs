//! How a leader moves its group to the intended nodes. It invites them, lets them catch up as learners, and swaps the
//! voters by joint consensus. It never removes itself: it passes the leadership on, and its successor does that.

use super::leading::Leading;
use super::leading::RESEND_AFTER;
use super::message::{Body, Config, Members, ReplicaId};
use super::{Replica, ReplicaInput};
use ringwork_core::ids::NodeId;
use ringwork_platform::time::Moment;
use std::collections::BTreeSet;
use std::time::Duration;

/// A follower that lacks no more entries has caught up.
const LAG_MAX: u64 = 8;
const PIPELINED_LAG_MAX: u64 = 128;
/// How long a leader stays before it makes way for the preferred node, and before it does so because it has to.
const BALANCE_AFTER: Duration = Duration::from_secs(3);
const LEAVE_AFTER: Duration = Duration::from_millis(200);
/// How long work may take to end before the successor is told, and when the attempt is given up.
const DRAIN_WITHIN: Duration = Duration::from_millis(500);
const PASS_ON_WITHIN: Duration = Duration::from_secs(1);

impl Replica {
    /// Whether the voters are the intended ones, this replica among them, and no change is under way.
    pub(crate) fn is_placed(&self, intended: &[NodeId]) -> bool {
        let Config { voters, new_voters, learners } = &self.config;
        voters.len() == intended.len()
            && intended.iter().all(|node| on_node(&self.gone, voters, *node).is_some())
            && voters.contains_key(&self.id())
            && new_voters.is_empty()
            && learners.is_empty()
            && self.is_config_committed()
    }

    pub(super) fn is_being_removed(&self) -> bool {
        !self.config.new_voters.is_empty() && !self.config.new_voters.contains_key(&self.id())
    }

    fn has_caught_up(&self, id: ReplicaId, node: NodeId, input: ReplicaInput) -> bool {
        let matched = self.follower(id).map_or(0, |follower| follower.matched);
        let lag_max = if input.is_pipelined { PIPELINED_LAG_MAX } else { LAG_MAX };
        // In a short log, a follower that has acknowledged nothing would also be within the lag.
        matched > 0 && matched + lag_max >= self.last().index && self.answers(id, node, input)
    }

    pub(super) fn change_members(&mut self, input: ReplicaInput) {
        let may_change = self.may_serve() && !self.is_passing_on() && self.config.new_voters.is_empty();
        if self.is_placed(input.intended) || !may_change || !self.is_config_committed() {
            return;
        }

        let mut staying = Members::from([(self.id(), self.nodes[&self.id()])]);
        let mut learners = Members::new();
        let mut lacking = Vec::new();
        for &node in input.intended {
            let accepted = self.leading.as_mut().and_then(|leading| leading.accepted.remove(&node));
            let learner = on_node(&self.gone, &self.config.learners, node)
                .or(accepted.filter(|id| !self.gone.contains(id) && !self.config.is_voter(*id)));
            match (on_node(&self.gone, &self.config.voters, node), learner) {
                (Some(id), _) => _ = staying.insert(id, node),
                (None, Some(id)) => _ = learners.insert(id, node),
                (None, None) => lacking.push(node),
            }
        }
        self.invite(&lacking, input.now);

        // New nodes begin as learners. As voters they could hold up commits until they have caught up.
        let voters = self.config.voters.clone();
        if learners != self.config.learners {
            return self.propose_config(Config { voters, new_voters: Members::new(), learners }, input);
        }

        let are_ready =
            lacking.is_empty() && learners.iter().all(|(id, node)| self.has_caught_up(*id, *node, input));
        staying.append(&mut learners);
        let joint = Config { voters, new_voters: staying, learners };
        // The joint members commit only with a majority of both sets. Without those, the group would stop.
        if are_ready
            && joint.new_voters != joint.voters
            && joint.has_majority(|id, node| self.answers(id, node, input))
        {
            self.propose_config(joint, input);
        }
    }

    fn invite(&mut self, nodes: &[NodeId], now: Moment) {
        if let Some(leading) = self.leading.as_mut().filter(|leading| now >= leading.invite_at) {
            leading.invite_at = now + RESEND_AFTER;
            // The id of the replica is not known until the node accepts.
            nodes.iter().for_each(|node| self.send(0, *node, Body::Invite));
        }
    }

    fn propose_config(&mut self, config: Config, input: ReplicaInput) {
        let config = super::log::numbered(&mut self.nodes, &config);
        let position = self.raft.propose_config(config);
        debug_assert!(!position.is_invalid(), "one change at a time");
        self.follow_library(input);
    }

    /// Whether a successor has been chosen. New calls wait for it.
    pub(crate) fn is_passing_on(&self) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.has_successor())
    }

    /// Whether another voter could lead, now or when it has caught up.
    pub(crate) fn could_pass_on(&self, input: ReplicaInput) -> bool {
        let could_lead = |(id, node): (&ReplicaId, &NodeId)| {
            self.follower(*id).is_some_and(|follower| follower.may_lead) && self.answers(*id, *node, input)
        };
        self.config.voters.iter().any(could_lead)
    }

    pub(super) fn choose_successor(&mut self, input: ReplicaInput, is_busy: bool) {
        let own = self.nodes[&self.id()];
        let must_go = !input.may_lead || self.is_being_removed();

        // The intended nodes before this one come first. Later ones only follow a leader that is less fit, or must go.
        let voters =
            if self.config.new_voters.is_empty() { &self.config.voters } else { &self.config.new_voters };
        let rank = input.intended.iter().take_while(|node| **node != own).count();
        let candidates = input.intended.iter().chain(voters.values().filter(|_| must_go)).enumerate();
        let candidates = candidates.filter_map(|(place, node)| {
            let id = on_node(&self.gone, voters, *node)?;
            // Until all members tell their fitness, a follower that is only slow or full says that it may not lead.
            let takes_any = input.has_damaged_rows && !input.may_tell_fitness;
            let follower = self.follower(id).filter(|follower| follower.may_lead || takes_any)?;
            let is_better = (follower.fitness, place) < (input.fitness, rank);
            ((must_go || is_better) && self.has_caught_up(id, *node, input)).then_some((
                !follower.may_lead,
                follower.fitness,
                place,
                id,
            ))
        });
        let best = candidates.min();
        let successor = best.map(|(.., id)| id);
        let is_less_fit = best.is_some_and(|(_, fitness, ..)| fitness < input.fitness);
        let is_urgent = must_go || is_less_fit || !input.intended.contains(&own);

        // A leader that cannot store or commit the results has nothing to wait for.
        let waits =
            self.delays_handover && !input.has_damaged_rows && !is_less_fit && !self.is_being_removed();

        let Some(leading) = &mut self.leading else { return };
        let now = input.now;
        // No calls are taken while there is a successor, so an attempt that does not succeed must end.
        if leading.successor.take_if(|(_, since)| now > *since + PASS_ON_WITHIN + input.slack).is_some() {
            leading.since = now;
        }
        let is_due = now >= leading.since + if is_urgent { LEAVE_AFTER } else { BALANCE_AFTER };
        if is_due && (is_urgent || !is_busy) && leading.successor.is_none() {
            if waits {
                self.delayed_handover = successor.map(|_| is_urgent);
            } else {
                leading.successor = successor.map(|id| (id, now));
            }
        }
    }

    /// Tells the successor to campaign, once it has the whole log. `is_drained` says that all calls have their replies.
    pub(crate) fn pass_on(&mut self, is_drained: bool, now: Moment) {
        let Some((id, since)) = self.leading.as_ref().and_then(|leading| leading.successor) else { return };
        // With a shorter log, the successor would not get the votes of the replicas that have all entries.
        let has_all = self.follower(id).is_some_and(|follower| follower.matched == self.last().index);
        if has_all && (is_drained || now > since + DRAIN_WITHIN) {
            self.send(id, self.nodes[&id], Body::Campaign { term: self.term() });
        }
    }
}

pub(super) fn note_accepted(leading: &mut Option<Leading>, id: ReplicaId, node: NodeId) {
    if let Some(leading) = leading {
        leading.accepted.insert(node, id);
    }
}

fn on_node(gone: &BTreeSet<ReplicaId>, members: &Members, node: NodeId) -> Option<ReplicaId> {
    members.iter().find(|(id, other)| **other == node && !gone.contains(id)).map(|(id, _)| *id)
}
