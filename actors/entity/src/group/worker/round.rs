//! One round of the groups that have anything to do.

use super::{ACTIVE_TICK, Change, Event, Group, GroupWorker, IDLE_TICK};
use crate::call::wire::protocol::{Frame, ReplyTo, encoded};
use crate::group::leader::{EntryRows, Leader};
use crate::mutant::{Mutant, planted};
use crate::raft::Replica;
use crate::raft::message::{Body, Entry, Fitness, Message, Record};
use crate::store::disk::{GroupId, Table, rows_id};
use crate::store::rows::COMPARISON;
use ringwork_core::ids::{Generation, NodeId};
use ringwork_core::knobs;
use ringwork_core::module::store::Write;
use ringwork_core::wire::{WireError, codec};
use ringwork_net::{Channel, families};
use ringwork_platform::background;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use ringwork_store::WhenSynced;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// A frame takes no further message beyond this size.
const FRAME_BYTES: usize = 512 * 1024;
/// An answer of another node needs a few rounds, which probably take as long there as here.
const SLACK_ROUNDS: u32 = 4;
const SLACK_MAX: Duration = Duration::from_secs(3);

/// Beyond these, no round begins. A leader whose disk hangs then falls silent, and the others elect a new one.
const UNSYNCED_ROUNDS_MAX: usize = 1024;
const UNSYNCED_FOR_MAX: Duration = Duration::from_millis(300);

/// So much log is kept for an absent follower even if the group has fewer rows.
const COPY_BYTES_MIN: u64 = 1024 * 1024;
const COPIED_ROW_BYTES: u64 = 64;

#[derive(Default)]
struct Outbox(BTreeMap<NodeId, Vec<(GroupId, Message)>>);

impl Outbox {
    fn add(&mut self, group: GroupId, messages: impl IntoIterator<Item = (NodeId, Message)>) {
        for (node, message) in messages {
            self.0.entry(node).or_default().push((group, message));
        }
    }
}

#[derive(Default)]
pub(super) struct Round {
    pub(super) writes: Vec<Write>,
    pub(super) needs_sync: bool,
    /// What follows when the round and all earlier ones are synced.
    pub(super) dropped: Vec<(GroupId, Generation)>,
    pub(super) replies: Vec<ReplyTo>,
    gone: Outbox,
    send_now: Outbox,
    groups: BTreeSet<GroupId>,
    /// The groups that have applied the entry of a comparison last, with its id.
    comparisons: Vec<(GroupId, u64)>,
}

/// What waits for one sync.
#[derive(Default)]
pub(super) struct Syncing {
    number: u64,
    since: Moment,
    groups: BTreeSet<GroupId>,
    dropped: Vec<(GroupId, Generation)>,
    replies: Vec<ReplyTo>,
    gone: Vec<Outbox>,
}

impl Round {
    fn answer_gone(&mut self, node: NodeId, group: GroupId, message: &Message) {
        // An invitation is for no replica, and two nodes could send `Gone` to each other forever.
        if !matches!(message.body, Body::Invite | Body::Gone) {
            self.gone.add(group, [(node, Message { from: message.to, to: message.from, body: Body::Gone })]);
        }
    }
}

fn comparison_in(entry: &EntryRows) -> Option<u64> {
    let (_, id) = entry.first().filter(|(row, _)| **row == [COMPARISON])?;
    id.as_ref()?.first_chunk().copied().map(u64::from_be_bytes)
}

fn bytes_of(message: &Message) -> usize {
    let Body::Append(append) = &message.body else { return 0 };
    append.entries.iter().map(|entry| if let Entry::Rows(rows) = entry { rows.len() } else { 0 }).sum()
}

impl Group {
    fn estimate_copy(&mut self) {
        if let Group { replica: Some(replica), rows: Some(table), leader: Some(_), .. } = self {
            let (rows, compressed_bytes) = table.estimate();
            replica.copy_bytes =
                (2 * compressed_bytes + rows * COPIED_ROW_BYTES).max(COPY_BYTES_MIN) as usize;
        }
    }
}

impl GroupWorker {
    pub(super) fn may_begin_round(&self) -> bool {
        let may_pass = |oldest: &Syncing| {
            self.round_input.is_pipelined
                && self.syncing.len() < knobs::bound("unsynced rounds", UNSYNCED_ROUNDS_MAX)
                && self.round_input.now < oldest.since + UNSYNCED_FOR_MAX
        };
        self.storing.is_none() && self.syncing.front().is_none_or(may_pass)
    }

    /// Returns the time within which the next tick is needed.
    pub(super) fn begin_round(&mut self) -> Result<Duration, WireError> {
        debug_assert!(self.storing.is_none(), "one round at a time");
        let local = self.local.clone();
        let Some((creation, logs)) = local.creation.get() else {
            self.changes.clear();
            self.due.clear();
            self.is_tick_due = false;
            return Ok(IDLE_TICK);
        };

        let mut round = Round::default();
        // `refresh_view` reads `is_tick_due`, so it comes first. `|` clears the flag even if the view has changed.
        let is_tick =
            self.refresh_view(&local, creation.voters.len()) | std::mem::take(&mut self.is_tick_due);
        for (change, _permit) in std::mem::take(&mut self.changes) {
            self.change(change, logs, &mut round);
        }
        if is_tick {
            self.due.extend(self.groups.keys());
            self.groups.values_mut().for_each(Group::estimate_copy);
        }

        let mut next_tick = IDLE_TICK;
        let due = std::mem::take(&mut self.due);
        let mut unserved = None;
        for &group in due.range(self.first_group..).chain(due.range(..self.first_group)) {
            next_tick = next_tick.min(self.advance(group, logs, &mut round)?);
            unserved = unserved.or(background::was_used_up().then_some(group + 1));
        }
        self.first_group = unserved.unwrap_or(self.first_group);
        if is_tick {
            self.round_input.slack = self.round_input.slack * 15 / 16;
            self.ask_for_members();
            self.publish_summary();
        }

        self.last_sync += u64::from(round.needs_sync);
        let sync = round.needs_sync.then_some(self.last_sync);
        let mut has_mode_changed = false;
        for id in &due {
            if let Some(Group { replica: Some(replica), leader, .. }) = self.groups.get_mut(id) {
                round.send_now.add(*id, replica.submitted(sync));
                has_mode_changed |= leader.as_mut().is_some_and(|leader| leader.take_change_of_mode());
            }
        }

        // `doctor` is often run right after a restore, and must not report the state of the last tick.
        if has_mode_changed && !is_tick {
            self.publish_summary();
        }

        // Send before the write, so that the followers store the entries while this node does.
        self.send(std::mem::take(&mut round.send_now));
        let writes = std::mem::take(&mut round.writes);
        let when_synced = sync.filter(|_| !planted(Mutant::SkipSync)).map(|number| -> WhenSynced {
            let postbox = self.postbox.clone();
            Box::new(move || postbox.post_control(Event::Synced(number)))
        });

        self.storing = Some(Round { groups: due, ..round });
        if writes.is_empty() && when_synced.is_none() {
            self.end_round();
        } else {
            let postbox = self.postbox.clone();
            local.submit(logs, writes, move || postbox.post_control(Event::RoundStored), when_synced)?;
        }
        Ok(next_tick)
    }

    fn change(&mut self, change: Change, logs: &Table, round: &mut Round) {
        match change {
            Change::Messages(node, messages) => {
                messages.into_iter().for_each(|(group, message)| self.receive(node, group, message, round));
            }
            Change::Reconnected(node) => {
                let replicas = self.groups.values_mut().filter_map(|group| group.replica.as_mut());
                replicas.for_each(|replica| replica.reconnected(node, self.round_input.now));
                self.due.extend(self.groups.keys());
            }
            Change::StoreLogsAgain(reply) => self.store_logs_again(reply, round),
            Change::Copy(group, from, reply) => self.serve_copy(group, from, reply),
            Change::Install(group, copied) => self.install(group, copied, logs, round),
            Change::Members(group, members) => self.compare_members(group, members, logs, round),
            Change::Retire { group, id, term, reply } => self.retire(group, id, term, reply, round),
            Change::Recreate { group, term, rows, reply } => self.recreate(group, term, rows, reply, round),
        }
    }

    fn receive(&mut self, node: NodeId, id: GroupId, message: Message, round: &mut Round) {
        let is_invitation = matches!(message.body, Body::Invite);
        if is_invitation && self.preferences.may_need_substitutes() {
            self.offer_as_substitute(id);
        }

        let Some(group) = self.groups.get_mut(&id) else { return round.answer_gone(node, id, &message) };
        self.due.insert(id);

        if is_invitation && !group.intended.contains(&self.local.node.id) {
            return;
        }
        if is_invitation && group.replica.is_none() {
            let record = Record {
                id: self.local.random(),
                disk: self.round_input.disk,
                needs_copy: true,
                ..Record::default()
            };
            group.replica.insert(Replica::open(record, [], self.local.random())).save();
        }

        match group.replica.as_mut().filter(|replica| is_invitation || replica.id() == message.to) {
            Some(replica) => {
                replica.receive(node, message, self.round_input.of(&group.intended, group.rows.as_ref()))
            }
            None => round.answer_gone(node, id, &message),
        }
    }

    fn advance(&mut self, id: GroupId, logs: &Table, round: &mut Round) -> Result<Duration, WireError> {
        let Some(group) = self.groups.get_mut(&id) else { return Ok(IDLE_TICK) };
        let Some(replica) = &mut group.replica else { return Ok(IDLE_TICK) };
        let input = self.round_input.of(&group.intended, group.rows.as_ref());

        replica.count_synced(input);

        if let Some(table) = &group.rows {
            while let Some(entry) = replica.take_committed() {
                let rows = codec::decode::<EntryRows>(&entry)?;
                let comparison = comparison_in(&rows);
                let writes =
                    rows.into_iter().map(|(row, value)| table.write(row.0, value.map(|value| value.0)));
                round.writes.extend(writes);

                // The snapshot at the end of the round must have the rows just after this entry, and no later ones.
                if let Some(comparison) = comparison {
                    round.comparisons.push((id, comparison));
                    break;
                }
            }
        }

        if std::mem::take(&mut group.is_doubted) {
            replica.doubt(input.now);
        }
        if self.round_input.may_vote {
            // A leader of an earlier version makes way even while it is busy.
            let version = |node| self.preferences.versions.get(node);
            let is_current = version(&self.local.node.id) >= group.intended.first().and_then(version)
                && !self.local.node.record().lacks_entities();
            replica.delays_handover = group.leader.as_ref().is_some_and(Leader::delays_handover);
            replica.tick(input, is_current && group.leader.as_ref().is_some_and(Leader::is_busy));

            let is_needed = replica.delayed_handover.take().map(|is_urgent| is_urgent || !is_current);
            if let Some(leader) = &mut group.leader {
                leader.prepare_handover(is_needed, input.now);
            }
        }

        let mut next_tick = if replica.is_active() { ACTIVE_TICK } else { IDLE_TICK };
        // A call that has met the damage gets no answer, so it is repeated at the next leader.
        let may_serve = replica.may_serve() && !input.has_damaged_rows;
        if let Some(ended) = group.leader.take_if(|leader| !may_serve || leader.term() != replica.term()) {
            let is_kept = planted(Mutant::KeepRejectedRows) || planted(Mutant::ProposeUnderLaterLeadership);
            group.earlier_leader = is_kept.then_some(ended);
        }
        if let Some(leader) = &mut group.leader {
            leader.advance(replica, input)?;
            let due_in =
                Duration::from_millis(leader.next_due_ms().saturating_sub(self.local.node.clock.wall_ms()));
            let due_in = if leader.has_steps() { Duration::ZERO } else { due_in };
            next_tick = next_tick.min(due_in.max(ACTIVE_TICK / 2));
        }
        replica.pass_on(group.leader.as_ref().is_none_or(Leader::is_drained), input.now);

        // Until it has read its rows, a new leader does not know whether an archive follows.
        let has_room = input.fitness != Fitness::Full;
        replica.kept_after =
            if has_room { group.leader.as_ref().map_or(0, Leader::archived_index) } else { u64::MAX };

        let wants_rows = input.has_damaged_rows && !replica.leads() && replica.leader().is_some();
        let mut output = replica.end_round(input, &|index| logs.entry_rows(id, index));
        logs.add_writes(id, &mut output, &mut round.writes)?;
        round.needs_sync |= output.needs_sync;
        round.send_now.add(id, output.send_now);

        if output.wants_copy || wants_rows {
            self.copy(id);
        }
        Ok(next_tick)
    }

    fn note_delay(&mut self, since: Moment) {
        let took = self.local.node.clock.moment().saturating_sub(since);
        self.round_input.slack = self.round_input.slack.max(took * SLACK_ROUNDS).min(SLACK_MAX);
    }

    /// Votes and acknowledgements must survive a crash, so they leave only now.
    pub(super) fn end_sync(&mut self, number: u64) {
        let mut answers = Outbox::default();
        while let Some(synced) = self.syncing.pop_front_if(|round| round.number <= number) {
            self.note_delay(synced.since);
            for id in synced.groups {
                let Some(Group { replica: Some(replica), .. }) = self.groups.get_mut(&id) else { continue };
                answers.add(id, replica.synced(number));
                self.due.extend(replica.has_synced_entries().then_some(id));
            }

            synced.gone.into_iter().for_each(|gone| self.send(gone));
            synced.replies.into_iter().for_each(|reply| reply.send(encoded(&())));
            for (group, generation) in synced.dropped {
                super::moving::drop_rows(&self.local.node, rows_id(group, generation));
            }
        }
        self.send(answers);
    }

    /// Lets the rest of a round wait for its own sync, or else for the last earlier one.
    fn await_sync(&mut self, round: Round) {
        let is_synced = self.syncing.is_empty() && !round.needs_sync || planted(Mutant::SkipSync);
        if is_synced && !round.needs_sync && round.dropped.is_empty() && round.replies.is_empty() {
            return self.send(round.gone);
        }

        let groups = if round.needs_sync { round.groups } else { BTreeSet::new() };
        let earlier = self.syncing.pop_back_if(|_| !round.needs_sync);
        let mut syncing = earlier.unwrap_or(Syncing {
            number: self.last_sync,
            since: self.round_input.now,
            groups,
            ..Syncing::default()
        });

        syncing.dropped.extend(round.dropped);
        syncing.replies.extend(round.replies);
        syncing.gone.extend(Some(round.gone).filter(|gone| !gone.0.is_empty()));
        self.syncing.push_back(syncing);
        if is_synced {
            self.end_sync(self.last_sync);
        }
    }

    /// The writes of the round can be read now.
    pub(super) fn end_round(&mut self) {
        let Some(round) = self.storing.take() else { return };

        for &(id, comparison) in &round.comparisons {
            let now = self.round_input.now;
            self.hosted(id).keep_for_comparison(comparison, now);
            locked(&self.local.compared_at).insert(id, now);
            // `advance` stopped at the comparison, so committed entries may be left.
            self.due.insert(id);
        }

        for &id in &round.groups {
            let Some(Group { replica: Some(replica), leader, .. }) = self.groups.get_mut(&id) else {
                continue;
            };

            let has_work = match leader {
                Some(leader) => leader.stored(replica),
                // A new leader reads its rows from the store, so it begins only after the applied ones are there.
                None => replica.may_serve() && self.begin_to_lead(id),
            };
            if has_work {
                self.due.insert(id);
            }
        }
        self.await_sync(round);
    }

    /// Returns false if the rows cannot be read. The next tick tries again.
    fn begin_to_lead(&mut self, group: GroupId) -> bool {
        let Some(Group { replica: Some(replica), rows: Some(rows), leader, earlier_leader, .. }) =
            self.groups.get_mut(&group)
        else {
            return false;
        };
        if rows.is_damaged() || replica.record().needs_copy {
            return false;
        }
        let term = replica.term();
        let postbox = self.postbox.clone();
        let notify =
            Arc::new(move |completion| postbox.post_control(Event::Completion { group, term, completion }));

        match Leader::new(self.local.clone(), self.shared.clone(), group, term, rows.clone(), notify) {
            Ok(mut new) => {
                earlier_leader.take().into_iter().for_each(|earlier| new.inherit(earlier));
                self.local.counters.leaderships.fetch_add(1, Relaxed);
                *leader = Some(new);
            }
            Err(error) => tracing::error!(group, %error, "cannot lead a group of entities"),
        }
        leader.is_some()
    }

    /// What cannot be sent is lost, as on any network. Replicas send again what they need.
    fn send(&self, outbox: Outbox) {
        for (node, messages) in outbox.0 {
            let (Some(network), Some((creation, _))) = (self.local.node.network(), self.local.creation.get())
            else {
                return;
            };
            let progress =
                Some(locked(&self.local.detector)).filter(|detector| detector.trusts(node)).map(|it| it.own);
            let Some(progress) = progress else { continue };
            self.local.counters.messages.fetch_add(messages.len() as u64, Relaxed);

            let mut messages = messages.into_iter();
            while messages.len() > 0 {
                let mut frame =
                    Frame { creation: creation.id, progress, messages: Vec::with_capacity(messages.len()) };
                let mut bytes = 0;
                while bytes < FRAME_BYTES
                    && let Some(next) = messages.next()
                {
                    bytes += bytes_of(&next.1);
                    frame.messages.push(next);
                }
                let encode = |out: &mut Vec<u8>| codec::encode_into(&frame, out);
                let _ = network.send(node, Channel::Request, families::GROUPS, families::VERSION, encode);
            }
        }
    }
}
