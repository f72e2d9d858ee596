//! What a leader sends to each follower. With quick syncs one append is under way at a time, so entries gather while it
//! is. With slower ones, a follower that keeps up gets further entries before it has acknowledged the last ones.

use super::message::{
    Acknowledgement, Append, Body, Entry, Fitness, Message, ONLY_CONFIRMS, Position, ReplicaId,
};
use super::{Replica, ReplicaInput};
use crate::mutant::{Mutant, planted};
use ringwork_core::ids::NodeId;
use ringwork_core::knobs;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const RESEND_AFTER: Duration = Duration::from_millis(400);
/// A follower that owes an answer for so long does not count. A leader without a majority steps down.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// A follower with a full disk gets no entries while the others are a majority. It is only asked whether it has room.
const FULL_ASKED_EVERY: Duration = Duration::from_secs(2);
/// Followers hear of a commit with the next entry, or after this time.
const COMMIT_DELAY: Duration = Duration::from_millis(200);
/// An append takes no further entry beyond these.
const APPEND_BYTES: usize = 128 * 1024;
const APPEND_ENTRIES_MAX: usize = 512;
/// A follower that lacks more than this, or than the size of one append, gets one append at a time.
const PIPELINED_ENTRIES_MAX: u64 = 32;

/// What must be reached before a reply may leave.
#[derive(Clone, Copy, Default)]
pub(crate) struct Ticket {
    index: u64,
    sequence: u64,
}

#[derive(Default)]
pub(super) struct Follower {
    pub(super) matched: u64,
    /// How far the library knows that.
    pub(super) counted: u64,
    /// The last entry that was sent.
    sent_through: u64,
    /// Of the appends that only ask for a confirmation.
    asked_sequence: u64,
    confirmed_sequence: u64,
    pub(super) may_lead: bool,
    pub(super) fitness: Fitness,
    /// What it has said since its last acknowledgement.
    announced_fitness: Fitness,
    /// The entry after which the next append begins.
    previous: u64,
    must_copy: bool,
    needs_probe: bool,
    sent_sequence: u64,
    /// The last append that had entries.
    carrying_sequence: u64,
    sent_commit: u64,
    sent_at: Moment,
    acknowledged_sequence: u64,
    silent_since: Option<Moment>,
    heard_at: Option<Moment>,
}

pub(super) struct Leading {
    first_index: u64,
    pub(super) followers: BTreeMap<ReplicaId, Follower>,
    sequence: u64,
    /// Reads wait for an acknowledgement of this append, or of a later one.
    wanted_sequence: u64,
    /// The same for reads that do not wait for earlier entries.
    urgent_sequence: u64,
    /// An entry up to this one cannot be read. The log is trimmed, so that the follower copies the rows instead.
    pub(super) unreadable: u64,
    /// The replicas that invited nodes have offered.
    pub(super) accepted: BTreeMap<NodeId, ReplicaId>,
    pub(super) invite_at: Moment,
    /// The replica that is to lead next, and since when.
    pub(super) successor: Option<(ReplicaId, Moment)>,
    /// The election, or the end of the last attempt to pass the leadership on.
    pub(super) since: Moment,
}

impl Leading {
    pub(super) fn new(first_index: u64, now: Moment) -> Self {
        Self {
            first_index,
            followers: BTreeMap::new(),
            sequence: 0,
            wanted_sequence: 0,
            urgent_sequence: 0,
            unreadable: 0,
            accepted: BTreeMap::new(),
            invite_at: now,
            successor: None,
            since: now,
        }
    }

    pub(super) fn has_successor(&self) -> bool {
        self.successor.is_some()
    }

    pub(super) fn matched_by_all(&self) -> u64 {
        self.followers.values().map(|follower| follower.matched).min().unwrap_or(u64::MAX)
    }

    pub(super) fn has_follower_catching_up(&self, input: ReplicaInput) -> bool {
        let least = self.matched_by_all();
        let answers = |follower: &Follower| {
            follower.fitness != Fitness::Full
                && follower.heard_at.is_some_and(|at| input.now < at + ANSWER_WITHIN)
        };
        self.followers
            .values()
            .any(|follower| (follower.must_copy || follower.matched == least) && answers(follower))
    }
}

impl Replica {
    /// Whether this replica leads, and has applied all entries of earlier leaders.
    pub(crate) fn may_serve(&self) -> bool {
        let is_ready =
            |leading: &Leading| self.applied >= leading.first_index || planted(Mutant::ServeBeforeFirstEntry);
        self.leading.as_ref().is_some_and(is_ready)
    }

    pub(super) fn follower(&self, id: ReplicaId) -> Option<&Follower> {
        self.leading.as_ref()?.followers.get(&id)
    }

    pub(super) fn answers(&self, id: ReplicaId, node: NodeId, input: ReplicaInput) -> bool {
        let silent_since = self.follower(id).and_then(|follower| follower.silent_since);
        self.can_reach(id, node, input.reachable)
            && silent_since.is_none_or(|since| input.now < since + ANSWER_WITHIN + input.slack)
    }

    /// Appends rows. Their commit also shows that this replica still led when it was called.
    pub(crate) fn propose(&mut self, rows: Blob) -> Ticket {
        debug_assert!(self.may_serve(), "only a leader proposes");
        let index = self.raft.propose_command().index.get();
        // `replicate` builds the appends, so those of the library are not needed.
        *self.raft.actions_mut() = Default::default();
        self.store(index, Entry::Rows(rows));
        Ticket { index, sequence: 0 }
    }

    /// Asks a majority whether this replica still leads.
    pub(crate) fn confirm(&mut self) -> Ticket {
        debug_assert!(self.may_serve(), "only a leader reads");
        let Some(leading) = self.leading.as_mut().filter(|_| !planted(Mutant::ReadWithoutMajority)) else {
            return Ticket::default();
        };
        // Only an append that is sent after the read has arrived shows that no other leader was elected before it.
        leading.wanted_sequence = leading.sequence + 1;
        Ticket { index: 0, sequence: leading.wanted_sequence }
    }

    /// The same, but followers answer also while they sync earlier entries.
    pub(crate) fn confirm_at_once(&mut self) -> Ticket {
        let ticket = self.confirm();
        self.leading.iter_mut().for_each(|leading| leading.urgent_sequence = ticket.sequence);
        ticket
    }

    /// For a ticket of the present leadership.
    pub(crate) fn has_reached(&self, ticket: Ticket) -> bool {
        let has_confirmed = |id, _| {
            id == self.id()
                || self
                    .follower(id)
                    .map_or(0, |follower| follower.acknowledged_sequence.max(follower.confirmed_sequence))
                    >= ticket.sequence
        };
        self.applied >= ticket.index && self.config.has_majority(has_confirmed)
    }

    fn is_full(&self, id: ReplicaId) -> bool {
        self.follower(id).is_some_and(|follower| follower.fitness == Fitness::Full)
    }

    /// The followers whose disks are nearly full, if no majority is left without them. They then get all entries, so
    /// the leader has to refuse what needs room.
    pub(crate) fn needed_full_followers(&self, input: ReplicaInput) -> Vec<NodeId> {
        let mut followers = self.leading.iter().flat_map(|leading| leading.followers.values());
        if followers.all(|follower| follower.fitness != Fitness::Full)
            || self.config.has_majority(|id, node| !self.is_full(id) && self.answers(id, node, input))
        {
            return Vec::new();
        }
        self.config.all().filter(|(id, _)| self.is_full(*id)).map(|(_, node)| node).collect()
    }

    pub(super) fn count(&mut self, from: ReplicaId, acknowledgement: Acknowledgement, input: ReplicaInput) {
        let Acknowledgement { term, sequence, last, may_lead } = acknowledgement;
        if term > self.term() {
            self.pass_acknowledgement(from, term, last, input);
        }

        let is_current = term == self.term();
        let is_match = self.contains(last);
        let own_last = self.last().index;
        let leading = self.leading.as_mut().filter(|_| is_current);
        let Some(follower) = leading.and_then(|leading| leading.followers.get_mut(&from)) else { return };
        // An announcement belongs to one acknowledgement. Take it first, so that it is dropped with an outdated one.
        let fitness = std::mem::take(&mut follower.announced_fitness);
        if sequence & ONLY_CONFIRMS != 0 {
            follower.confirmed_sequence = follower.confirmed_sequence.max(sequence & !ONLY_CONFIRMS);
            return;
        }
        if sequence <= follower.acknowledged_sequence {
            return;
        }

        follower.acknowledged_sequence = sequence;
        follower.silent_since = (sequence < follower.sent_sequence).then_some(input.now);
        follower.heard_at = Some(input.now);
        follower.may_lead = may_lead;
        follower.fitness = fitness;
        // If the logs differ there, the follower removes that entry, and names the one before it.
        follower.previous = last.index.min(own_last);
        follower.must_copy = !is_match && last.index <= self.record.base.index;
        if is_match {
            follower.matched = last.index;
        }
        self.count_synced(input);
    }

    pub(super) fn replicate(&mut self, input: ReplicaInput, read: &dyn Fn(u64) -> Option<Blob>) {
        let needs_all = !self.needed_full_followers(input).is_empty();
        let Some(mut leading) = self.leading.take() else { return };
        let now = input.now;
        let last = self.last().index;
        leading.followers.retain(|id, _| self.raft.config().contains((*id).into()));

        for id in self.raft.peers().map(u64::from) {
            let follower =
                leading.followers.entry(id).or_insert(Follower { previous: last - 1, ..Follower::default() });
            follower.must_copy |= follower.previous < self.record.base.index;
            let is_spared = follower.fitness == Fitness::Full && !needs_all;
            let is_due = if is_spared {
                now >= follower.sent_at + FULL_ASKED_EVERY
            } else if follower.silent_since.is_some() || follower.must_copy {
                now >= follower.sent_at + RESEND_AFTER + input.slack
            } else {
                follower.matched < last
                    || follower.sent_sequence.max(follower.confirmed_sequence) < leading.wanted_sequence
                    || follower.sent_commit < self.applied && now >= follower.sent_at + COMMIT_DELAY
            };
            let node = self.nodes[&id];
            if !self.can_reach(id, node, input.reachable) {
                continue;
            }

            let has_to_sync = follower.matched < last && !is_spared && !follower.must_copy;
            if has_to_sync
                && follower.asked_sequence.max(follower.acknowledged_sequence) < leading.urgent_sequence
                && self.is_record_synced()
            {
                leading.sequence += 1;
                follower.asked_sequence = leading.sequence;
                let question = self.question_for_confirmation(id, leading.sequence);
                self.output.send_now.push((node, question));
            }

            let is_due = is_due || follower.needs_probe;
            let is_pipelined = !is_due && input.is_pipelined && has_to_sync && self.keeps_up(follower);
            if !is_due && !is_pipelined {
                continue;
            }

            let Some(append) =
                self.next_append(follower, leading.sequence + 1, is_spared, is_pipelined, read)
            else {
                leading.unreadable = self.applied;
                continue;
            };

            leading.sequence = append.sequence;
            follower.sent_sequence = append.sequence;
            if !append.entries.is_empty() {
                follower.carrying_sequence = append.sequence;
                follower.sent_through = append.previous.index + append.entries.len() as u64;
            }
            // A follower takes a commit only as far as the append goes.
            follower.sent_commit = append.commit.min(append.previous.index + append.entries.len() as u64);
            follower.sent_at = now;
            follower.silent_since.get_or_insert(now);
            follower.needs_probe = false;

            let queue = if self.is_record_synced() { &mut self.output.send_now } else { &mut self.answers };
            queue.push((node, Message { from: self.record.id, to: id, body: Body::Append(append) }));
        }
        self.leading = Some(leading);
    }

    /// Whether a follower that owes an answer can get the entries after those under way. If one of those is lost, its
    /// answer to the last append says where to go on.
    fn keeps_up(&self, follower: &Follower) -> bool {
        let last = self.last().index;
        let lag = last - follower.matched;
        follower.previous == follower.matched
            && (follower.matched..last).contains(&follower.sent_through)
            && lag <= PIPELINED_ENTRIES_MAX
            && super::log::bytes_of_last(&self.payloads, lag) <= APPEND_BYTES
    }

    fn question_for_confirmation(&self, to: ReplicaId, sequence: u64) -> Message {
        let append = Append {
            term: self.term(),
            sequence: sequence | ONLY_CONFIRMS,
            previous: self.last(),
            entries: Vec::new(),
            commit: self.applied,
            trim: self.trim,
            must_copy: false,
        };
        Message { from: self.id(), to, body: Body::Append(append) }
    }

    fn next_append(
        &self,
        follower: &Follower,
        sequence: u64,
        is_spared: bool,
        is_pipelined: bool,
        read: &dyn Fn(u64) -> Option<Blob>,
    ) -> Option<Append> {
        // The log may be trimmed beyond a follower that must copy, so its append begins at the end.
        let index = if follower.must_copy {
            self.last().index
        } else if is_pipelined {
            follower.sent_through
        } else {
            follower.previous
        };
        let previous = Position { term: self.raft.log().entries().get_term(index.into())?.get(), index };

        // A silent follower is only asked where it is. It may have the entries already, or read nothing at all.
        let is_silent = follower.acknowledged_sequence < follower.carrying_sequence;
        let count = if is_silent && !is_pipelined || is_spared {
            0
        } else {
            knobs::bound("entries of an append", APPEND_ENTRIES_MAX) + 1
        };

        let mut entries = Vec::new();
        let mut bytes = 0;
        for index in (index + 1..=self.last().index).take(count) {
            let entry = self.entry(index, read)?;
            bytes += if let Entry::Rows(rows) = &entry { rows.len() } else { 0 };
            entries.push(entry);
            if bytes >= APPEND_BYTES {
                break;
            }
        }

        let must_copy = follower.must_copy;
        let trim = if must_copy { self.trim.max(self.record.base.index) } else { self.trim };
        Some(Append { term: self.term(), sequence, previous, entries, commit: self.applied, trim, must_copy })
    }
}

pub(super) fn note_unfit(leading: &mut Option<Leading>, id: ReplicaId, fitness: Fitness) {
    if let Some(follower) = leading.as_mut().and_then(|leading| leading.followers.get_mut(&id)) {
        follower.announced_fitness = fitness;
    }
}

/// Sends an append to a follower, even if there is nothing new.
pub(super) fn probe(leading: &mut Option<Leading>, id: ReplicaId) {
    if let Some(follower) = leading.as_mut().and_then(|leading| leading.followers.get_mut(&id)) {
        follower.needs_probe = true;
    }
}
