//! One replica of one group, without I/O. The library noraft decides votes, matches logs, counts commits and carries
//! out joint consensus. This module adds when to campaign, what to send, and which members to have. An idle group sends
//! nothing.
//!
//! A replica works in rounds: it receives messages, [`Replica::end_round`] says what to store and to send, and it gets
//! no further message until that is written. The sync takes longer, and `syncing` has what waits for it.

mod election;
mod leading;
mod log;
mod members;
pub(crate) mod message;
mod syncing;
#[cfg(test)]
mod tests;
#[cfg(any(test, fuzzing))]
pub(crate) mod trial;

use crate::mutant::{Mutant, planted};
use election::Election;
use leading::Leading;
pub(crate) use leading::Ticket;
use log::Payloads;
use message::{
    Acknowledgement, Append, Body, Config, Entry, Fitness, Members, Message, ONLY_CONFIRMS, Position, Record,
    ReplicaId,
};
use ringwork_core::ids::NodeId;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::time::Moment;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// What a replica knows about its node during a round.
#[derive(Clone, Copy)]
pub(crate) struct ReplicaInput<'a> {
    pub(crate) now: Moment,
    /// Added to time limits while the disk is slow.
    pub(crate) slack: Duration,
    /// With this node.
    pub(crate) reachable: &'a [NodeId],
    /// The nodes that should be the voters. The first one should lead.
    pub(crate) intended: &'a [NodeId],
    /// The node does not stop, and the replica's rows are not damaged.
    pub(crate) may_lead: bool,
    pub(crate) has_damaged_rows: bool,
    pub(crate) fitness: Fitness,
    /// All members know [`Body::Unfit`].
    pub(crate) may_tell_fitness: bool,
    /// How much of the log is kept for a follower that is away.
    pub(crate) log_bytes_max: usize,
    /// Syncs take so long that entries and reads should not wait for earlier entries.
    pub(crate) is_pipelined: bool,
}

/// The results of a round.
#[derive(Default)]
pub(crate) struct Output {
    pub(crate) record: Option<Record>,
    /// By index. `None` removes the entry.
    pub(crate) entries: BTreeMap<u64, Option<Entry>>,
    pub(crate) needs_sync: bool,
    pub(crate) send_now: Vec<(NodeId, Message)>,

    pub(crate) wants_copy: bool,
}

pub(crate) struct Replica {
    raft: noraft::Node,
    record: Record,
    has_new_record: bool,
    /// The latest members in the log, and the nodes of all replicas that it names.
    config: Config,
    nodes: Members,
    payloads: Payloads,
    synced: u64,
    applied: u64,
    /// What was applied before the last sync.
    applied_durably: u64,
    trim: u64,
    /// As a leader, it keeps the later entries for an archive, within the limit of the log.
    pub(crate) kept_after: u64,
    /// The leader has work that its successor would repeat, so a planned handover waits.
    pub(crate) delays_handover: bool,
    /// Set by a tick in which that has happened, with whether the handover is urgent.
    pub(crate) delayed_handover: Option<bool>,
    /// Its leader's last append has named a committed entry that it lacks.
    pub(crate) is_behind: bool,
    /// Members that are known to exist no more.
    gone: BTreeSet<ReplicaId>,
    election: Election,
    leading: Option<Leading>,
    output: Output,
    /// The messages of this round that rely on what is stored.
    answers: Vec<(NodeId, Message)>,
    /// Whether this round needs a sync at all, and whether for its record.
    awaits_sync: bool,
    has_saved_record: bool,
    unsynced: VecDeque<syncing::Unsynced>,
    /// A follower that lacks more of the log than this is better served by a copy.
    pub(crate) copy_bytes: usize,
}

impl Replica {
    /// `entries` are the stored ones after the record's base.
    pub(crate) fn open(record: Record, entries: impl IntoIterator<Item = Entry>, seed: u64) -> Self {
        let mut replica = Self {
            raft: noraft::Node::start(record.id.into()),
            has_new_record: false,
            config: Config::default(),
            nodes: Members::new(),
            payloads: Payloads::default(),
            synced: 0,
            applied: record.applied,
            applied_durably: record.applied,
            trim: 0,
            kept_after: u64::MAX,
            delays_handover: false,
            delayed_handover: None,
            is_behind: false,
            gone: BTreeSet::new(),
            election: Election::new(seed),
            leading: None,
            output: Output::default(),
            answers: Vec::new(),
            awaits_sync: false,
            has_saved_record: false,
            unsynced: VecDeque::new(),
            copy_bytes: usize::MAX,
            record,
        };
        replica.load(entries);
        replica
    }

    pub(crate) fn record(&self) -> &Record {
        &self.record
    }

    pub(crate) fn id(&self) -> ReplicaId {
        self.record.id
    }

    pub(crate) fn term(&self) -> u64 {
        self.raft.current_term().get()
    }

    pub(crate) fn last(&self) -> Position {
        self.raft.log().last_position().into()
    }

    pub(crate) fn leads(&self) -> bool {
        self.leading.is_some()
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// Whether a member may answer, as far as is known here.
    pub(crate) fn can_reach(&self, id: ReplicaId, node: NodeId, reachable: &[NodeId]) -> bool {
        reachable.contains(&node) && !self.gone.contains(&id)
    }

    /// Stores the record with the next round.
    pub(crate) fn save(&mut self) {
        self.has_new_record = true;
        self.has_saved_record = true;
        self.output.needs_sync = true;
    }

    /// The replica acknowledges nothing until it has copied the rows of a leader.
    pub(crate) fn distrust_rows(&mut self) {
        self.record.needs_copy = true;
        self.save();
    }

    /// Takes another id, and so stops being a member. The log and the rows are still those of a follower that lags.
    pub(crate) fn retire(&mut self, id: ReplicaId, disk: u64) {
        self.gone.insert(self.record.id);
        self.record.id = id;
        self.record.disk = disk;
        self.restart(self.raft.log().clone());
        self.save();
    }

    /// Begins again as a follower without a leader. The library has no other way to give up a leadership.
    fn restart(&mut self, log: noraft::Log) {
        let Record { id, term, voted_for, .. } = self.record;
        self.raft = noraft::Node::restart(id.into(), term.into(), voted_for.map(Into::into), log);
        self.config = log::named(&self.nodes, self.raft.config());
        self.leading = None;
        self.election.forget_leader();
    }

    fn send(&mut self, to: ReplicaId, node: NodeId, body: Body) {
        self.answers.push((node, Message { from: self.id(), to, body }));
    }

    pub(crate) fn receive(&mut self, node: NodeId, message: Message, input: ReplicaInput) {
        let Message { from, body, .. } = message;

        // A replica is back when its node has run on another volume meanwhile. The probe shows if the message is old.
        if !matches!(body, Body::Gone) && self.gone.remove(&from) {
            leading::probe(&mut self.leading, from);
        }

        match body {
            Body::Append(append) => self.follow(from, node, append, input),
            Body::Acknowledge(acknowledgement) => self.count(from, acknowledgement, input),
            Body::Ping => leading::probe(&mut self.leading, from),
            Body::AskPreVote { last } => self.consider(from, node, last, input),
            Body::PreVote => self.count_pre_vote(from, input),
            Body::AskVote { term, last } => self.vote(from, node, term, last, input),
            Body::Vote { term, is_granted: vote_granted } => {
                let vote =
                    noraft::Message::RequestVoteReply { from: from.into(), term: term.into(), vote_granted };
                self.step(&vote, input);
            }
            // No pre-vote: the other voters still have a leader, and would refuse it.
            Body::Campaign { term } if term == self.term() => self.campaign(input),
            Body::Campaign { .. } => {}
            Body::Invite => self.send(from, node, Body::Accept),
            Body::Accept => members::note_accepted(&mut self.leading, from, node),
            Body::Gone => _ = self.gone.insert(from),
            Body::Unfit(fitness) => leading::note_unfit(&mut self.leading, from, fitness),
        }
    }

    /// Passes a message to the library, and returns what that would send.
    fn step(&mut self, message: &noraft::Message, input: ReplicaInput) -> noraft::Actions {
        if let Err(error) = self.raft.handle_message(message) {
            // Only a lost write can cause this: a rollback that nobody has witnessed.
            tracing::error!(%error, "a replica of entities differs from its leader, and is copied again");
            self.distrust_rows();
        }
        self.follow_library(input)
    }

    /// Takes over the term, the vote, the role and the entries that the library has decided on.
    fn follow_library(&mut self, input: ReplicaInput) -> noraft::Actions {
        if self.term() != self.record.term {
            self.leading = None;
            self.election.forget_leader();
            // An election may be under way in the new term. Another campaign now would interrupt it.
            self.election.postpone(input);
        }
        let vote = (self.term(), self.raft.voted_for().map(u64::from));
        if vote != (self.record.term, self.record.voted_for) {
            (self.record.term, self.record.voted_for) = vote;
            self.save();
        }

        if self.raft.role().is_leader() {
            self.store_own_entries();
            let first_index = self.last().index;
            self.leading.get_or_insert_with(|| Leading::new(first_index, input.now));
            self.election.succeed();
            self.is_behind = false;
        }
        debug_assert_eq!(self.leading.is_some(), self.raft.role().is_leader(), "no leader removes itself");
        std::mem::take(self.raft.actions_mut())
    }

    fn follow(&mut self, from: ReplicaId, node: NodeId, append: Append, input: ReplicaInput) {
        let Append { term, mut sequence, trim, must_copy, commit, .. } = append;
        if term == self.term() && sequence & ONLY_CONFIRMS != 0 {
            // This promises nothing for the time after a crash, so it waits for no sync.
            let body = Body::Acknowledge(Acknowledgement {
                term,
                sequence,
                last: Position::default(),
                may_lead: false,
            });
            return self.output.send_now.push((node, Message { from: self.id(), to: from, body }));
        }

        if term >= self.term() {
            self.append(from, append, input);
            self.election.follow(from, node);
            self.trim = trim;
            self.is_behind = self.last().index < commit;
            self.output.wants_copy |= self.record.needs_copy || must_copy && self.applied < trim;
        } else {
            // The sender may lead the present term, too. This append must not confirm that.
            sequence = 0;
        }

        // An empty position keeps the leader from counting this replica for a commit before its copy is done.
        let last = if self.record.needs_copy { Position::default() } else { self.last() };
        let is_fit = input.fitness == Fitness::Fit;
        if !is_fit && input.may_tell_fitness {
            self.send(from, node, Body::Unfit(input.fitness));
        }

        // Without `Body::Unfit`, only this flag keeps the leader from choosing an unfit successor.
        let may_lead = input.may_lead && (is_fit || input.may_tell_fitness);
        let acknowledgement = Acknowledgement { term: self.term(), sequence, last, may_lead };
        self.send(from, node, Body::Acknowledge(acknowledgement));
    }

    /// Runs elections and changes of members. `is_busy` says that a change of the leader would interrupt work.
    pub(crate) fn tick(&mut self, input: ReplicaInput, is_busy: bool) {
        if self.leading.is_none() {
            if !planted(Mutant::NeverCampaignWhenIdle) || self.election.is_active() {
                self.watch_leader(input);
                self.campaign_when_due(input);
            }
        } else if self.config.has_majority(|id, node| self.answers(id, node, input)) {
            self.change_members(input);
            self.choose_successor(input, is_busy);
        } else {
            // Step down. Nothing can be committed, and a leader would refuse the pre-votes of the others.
            self.restart(self.raft.log().clone());
        }
    }

    /// Whether the next tick should come soon.
    pub(crate) fn is_active(&self) -> bool {
        self.leading.as_ref().map_or(self.election.is_active(), Leading::has_successor)
    }

    /// `read` gets the rows of an entry from the disk.
    pub(crate) fn end_round(&mut self, input: ReplicaInput, read: &dyn Fn(u64) -> Option<Blob>) -> Output {
        // In this order: `replicate` finds new followers and unreadable entries, which decide what is trimmed.
        self.replicate(input, read);
        self.checkpoint(input);
        self.awaits_sync = self.output.needs_sync;
        self.take_output()
    }

    pub(crate) fn take_output(&mut self) -> Output {
        self.output.record = std::mem::take(&mut self.has_new_record).then(|| self.record.clone());
        std::mem::take(&mut self.output)
    }
}
