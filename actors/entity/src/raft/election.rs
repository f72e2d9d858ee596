//! When a replica campaigns. There are no heartbeats: a follower gives its leader up if the node is down, or if it does
//! not answer a ping. A pre-vote keeps one follower from deposing a leader that the others still have.

use super::message::{Body, Fitness, Position, ReplicaId};
use super::{Replica, ReplicaInput};
use ringwork_core::ids::NodeId;
use ringwork_core::internal::Draw;
use ringwork_core::internal::backoff::Backoff;
use ringwork_platform::time::Moment;
use std::collections::BTreeSet;
use std::time::Duration;

const PING_WITHIN: Duration = Duration::from_millis(500);
/// Voters campaign one after the other, in the order of the ring.
const STAGGER: Duration = Duration::from_millis(60);
/// The pause between campaigns doubles up to three times, and is longer by a random part.
const PAUSE: Duration = Duration::from_millis(150);
const DOUBLINGS_MAX: u32 = 3;

pub(super) struct Election {
    leader: Option<(ReplicaId, NodeId)>,
    pinged_at: Option<Moment>,
    campaign_at: Option<Moment>,
    /// Empty unless a pre-vote is under way.
    pre_votes: BTreeSet<ReplicaId>,
    attempts: u32,
    draw: Draw,
}

impl Election {
    pub(super) fn new(seed: u64) -> Self {
        let draw = Draw::from_seed(seed);
        Self {
            leader: None,
            pinged_at: None,
            campaign_at: None,
            pre_votes: BTreeSet::new(),
            attempts: 0,
            draw,
        }
    }

    pub(super) fn leader(&self) -> Option<(ReplicaId, NodeId)> {
        self.leader
    }

    pub(super) fn is_active(&self) -> bool {
        self.leader.is_none() || self.pinged_at.is_some()
    }

    pub(super) fn forget_leader(&mut self) {
        (self.leader, self.pinged_at, self.campaign_at) = (None, None, None);
        self.pre_votes.clear();
    }

    pub(super) fn succeed(&mut self) {
        self.forget_leader();
        self.attempts = 0;
    }

    pub(super) fn follow(&mut self, leader: ReplicaId, node: NodeId) {
        self.succeed();
        self.leader = Some((leader, node));
    }

    pub(super) fn postpone(&mut self, input: ReplicaInput) {
        let pause = Backoff::doubling(PAUSE, DOUBLINGS_MAX).after(self.attempts) + input.slack;
        self.campaign_at = Some(input.now + pause + pause * self.draw.below(100) as u32 / 100);
        self.pre_votes.clear();
    }
}

impl Replica {
    /// The node of the leader, as far as is known.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let own = self.leading.as_ref().and_then(|_| self.nodes.get(&self.id()).copied());
        own.or(self.election.leader.map(|(_, node)| node))
    }

    /// Somebody has got no answer from the leader.
    pub(crate) fn doubt(&mut self, now: Moment) {
        if let Some((leader, node)) = self.election.leader.filter(|_| self.election.pinged_at.is_none()) {
            self.election.pinged_at = Some(now);
            self.send(leader, node, Body::Ping);
        }
    }

    /// A node may have restarted, or missed messages.
    pub(crate) fn reconnected(&mut self, node: NodeId, now: Moment) {
        match self.election.leader {
            Some((_, leader)) if leader == node => self.doubt(now),
            Some(_) => {}
            // The node may complete a majority, so do not wait for the pause after the last campaign.
            None => self.election.succeed(),
        }
        for (id, _) in self.config.clone().all().filter(|(_, other)| *other == node) {
            super::leading::probe(&mut self.leading, id);
        }
    }

    pub(super) fn watch_leader(&mut self, input: ReplicaInput) {
        let Some((leader, node)) = self.election.leader else { return };
        let is_silent = self.election.pinged_at.is_some_and(|at| input.now > at + PING_WITHIN + input.slack);
        if is_silent || !self.can_reach(leader, node, input.reachable) {
            self.election.forget_leader();
        }
    }

    fn ask_voters(&mut self, question: impl Fn() -> Body) {
        let mut voters = self.config.voters.clone();
        voters.extend(&self.config.new_voters);
        voters.remove(&self.id());
        for (id, node) in voters {
            self.send(id, node, question());
        }
    }

    pub(super) fn campaign_when_due(&mut self, input: ReplicaInput) {
        if self.election.leader.is_some() || !self.config.is_voter(self.id()) {
            return;
        }

        let own = self.nodes[&self.id()];
        let is_fit = input.may_lead && input.fitness == Fitness::Fit;
        // A replica that is unfit, or may not lead, waits for all intended nodes in reach.
        let before = input.intended.iter().take_while(|node| **node != own || !is_fit);
        let rank = before.filter(|node| input.reachable.contains(node)).count() as u32;
        if input.now < *self.election.campaign_at.get_or_insert(input.now + STAGGER * rank) {
            return;
        }

        self.election.postpone(input);
        self.election.attempts = self.election.attempts.saturating_add(1);
        let last = self.last();
        self.ask_voters(|| Body::AskPreVote { last });
        self.election.pre_votes.insert(self.id());
        self.count_pre_vote(self.id(), input);
    }

    /// Answers a request for a pre-vote.
    pub(super) fn consider(&mut self, from: ReplicaId, node: NodeId, last: Position, input: ReplicaInput) {
        // A leader asks for a pre-vote only after it has stepped down.
        if self.election.leader.is_some_and(|(leader, _)| leader == from) {
            self.election.forget_leader();
        }

        // There are no heartbeats, so this request may be the first sign that the leader has failed.
        self.watch_leader(input);
        self.doubt(input.now);
        // If this replica leads, an append makes the sender follow it again.
        super::leading::probe(&mut self.leading, from);
        if self.leader().is_some() || last < self.last() {
            return;
        }

        // Of two that ask each other, one goes on. It is the same one each time, so it must not always be waited for.
        let yields = self.election.pre_votes.is_empty() || (last, from) > (self.last(), self.id());
        if yields && self.election.attempts <= DOUBLINGS_MAX {
            self.election.postpone(input);
            self.election.attempts += 1;
        }
        self.send(from, node, Body::PreVote);
    }

    pub(super) fn count_pre_vote(&mut self, from: ReplicaId, input: ReplicaInput) {
        // A late answer must not start a campaign after the pre-vote has ended.
        if self.election.pre_votes.is_empty() {
            return;
        }
        self.election.pre_votes.insert(from);
        if self.config.has_majority(|id, _| self.election.pre_votes.contains(&id)) {
            self.campaign(input);
        }
    }

    pub(super) fn campaign(&mut self, input: ReplicaInput) {
        // A leader serves calls and copies from its rows, so they must be complete.
        if self.record.needs_copy {
            return;
        }
        self.raft.handle_election_timeout();
        self.follow_library(input);

        if self.raft.role().is_candidate() {
            let (term, last) = (self.term(), self.last());
            self.ask_voters(|| Body::AskVote { term, last });
        }
    }

    pub(super) fn vote(
        &mut self,
        from: ReplicaId,
        node: NodeId,
        term: u64,
        last: Position,
        input: ReplicaInput,
    ) {
        let request = noraft::Message::RequestVoteCall {
            from: from.into(),
            term: term.into(),
            last_position: last.into(),
        };
        for reply in self.step(&request, input).send_messages.into_values() {
            if let noraft::Message::RequestVoteReply { term, vote_granted, .. } = reply {
                self.send(from, node, Body::Vote { term: term.get(), is_granted: vote_granted });
            }
        }
    }
}
