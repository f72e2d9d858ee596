//! A group of replicas without I/O, for tests and for the fuzzer. It runs their rounds as a worker does, lets a
//! sequence of bytes choose the faults, and asserts Raft's guarantees after each step.

// A violation is a panic here.
#![allow(clippy::unwrap_used)]

use super::message::{Body, Entry, Fitness, Members, Message, Record, ReplicaId};
use super::{Replica, ReplicaInput, Ticket};
use ringwork_core::ids::{Generation, NodeId};
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::codec;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

pub(super) const NODES: usize = 5;
const STEP: Duration = Duration::from_millis(50);
/// The steps within which a group without faults comes to rest.
const SETTLE_STEPS_MAX: usize = 1200;
/// So small that followers often need a copy.
const LOG_BYTES_MAX: usize = 24;

/// The token of each entry with rows, by index.
type Rows = BTreeMap<u64, u64>;

#[derive(Clone, Default)]
struct Disk {
    record: Option<Record>,
    entries: BTreeMap<u64, Entry>,
    rows: Rows,
}

impl Disk {
    /// What a message promises must be synced, unless a later term has replaced it.
    fn assert_backs(&self, message: &Message) {
        let record = self.record.clone().unwrap_or_default();
        let last = self.entries.keys().next_back().copied().unwrap_or(0).max(record.base.index);
        let is_backed = match &message.body {
            Body::Vote { term, is_granted: true } => {
                record.term > *term || (record.term, record.voted_for) == (*term, Some(message.to))
            }
            Body::Acknowledge(it) => record.term > it.term || it.last.index <= last || it.last.term < it.term,
            Body::Append(it) => record.term >= it.term,
            _ => true,
        };
        assert!(is_backed, "{message:?} has left before its sync");
    }

    fn read(&self, index: u64) -> Option<Blob> {
        if let Some(Entry::Rows(rows)) = self.entries.get(&index) { Some(rows.clone()) } else { None }
    }
}

enum Waiting {
    Write(u64),
    /// With the writes that were acknowledged when it began.
    Read(Vec<u64>),
}

#[derive(Default)]
pub(super) struct Member {
    pub(super) replica: Option<Replica>,
    pub(super) is_cut_off: bool,
    pub(super) fitness: Fitness,
    pub(super) has_damaged_rows: bool,
    disk: Disk,
    synced: Disk,
    /// The syncs under way, each with its number and what it makes durable.
    syncing: VecDeque<(u64, Disk)>,
    /// Its syncs end only when a step says so.
    pub(super) is_disk_slow: bool,
    /// Each with the term of its leadership.
    waiting: Vec<(u64, Ticket, Waiting)>,
}

pub(crate) struct Group {
    pub(super) members: [Member; NODES],
    pub(super) intended: Vec<NodeId>,
    pub(super) acknowledged: Vec<u64>,
    pub(super) reads: usize,
    pub(super) copies: usize,
    pub(super) messages: usize,
    /// Sender, receiver, and the encoded message.
    in_flight: VecDeque<(usize, usize, Vec<u8>)>,
    now: Duration,
    /// Gives tokens and the ids of replicas.
    serial: u64,
    leaders: BTreeMap<u64, ReplicaId>,
    committed: Rows,
    has_lost_disk: bool,
    /// False once a message was made up.
    is_honest: bool,
}

pub(super) fn node(number: usize) -> NodeId {
    NodeId([number as u8; 16])
}

impl Group {
    /// Three voters on the first nodes.
    pub(crate) fn new() -> Self {
        let voters = Members::from_iter((0..3).map(|number| (number as u64 + 1, node(number))));
        let mut members: [Member; NODES] = Default::default();
        for (member, id) in members.iter_mut().zip(voters.keys()) {
            let record = Record::first(*id, 0, voters.clone(), Generation(0));
            member.disk.record = Some(record.clone());
            member.synced = member.disk.clone();
            member.replica = Some(Replica::open(record, [], *id));
        }

        Self {
            members,
            intended: voters.into_values().collect(),
            acknowledged: Vec::new(),
            reads: 0,
            copies: 0,
            messages: 0,
            in_flight: VecDeque::new(),
            now: Duration::ZERO,
            serial: 10,
            leaders: BTreeMap::new(),
            committed: Rows::new(),
            has_lost_disk: false,
            is_honest: true,
        }
    }

    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// The node of the latest leader that serves.
    pub(super) fn leader(&self) -> Option<usize> {
        let term =
            |at: &usize| self.members[*at].replica.as_ref().filter(|it| it.may_serve()).map(Replica::term);
        (0..NODES).filter(|at| term(at).is_some()).max_by_key(term)
    }

    /// Calls `step` with the replica of a node, if that has one.
    fn with<T>(
        &mut self,
        at: usize,
        step: impl FnOnce(&mut Replica, ReplicaInput, &mut Disk) -> T,
    ) -> Option<T> {
        let is_near =
            |other: &usize| *other == at || !self.members[at].is_cut_off && !self.members[*other].is_cut_off;
        let reachable = Vec::from_iter((0..NODES).filter(is_near).map(node));
        let member = &mut self.members[at];
        let input = ReplicaInput {
            now: self.now,
            slack: Duration::ZERO,
            reachable: &reachable,
            intended: &self.intended,
            may_lead: !member.has_damaged_rows,
            has_damaged_rows: member.has_damaged_rows,
            fitness: member.fitness,
            may_tell_fitness: true,
            log_bytes_max: LOG_BYTES_MAX,
            is_pipelined: member.is_disk_slow,
        };
        Some(step(member.replica.as_mut()?, input, &mut member.disk))
    }

    fn send(&mut self, from: usize, messages: Vec<(NodeId, Message)>) {
        for (to, message) in messages {
            self.messages += 1;
            if self.is_honest {
                self.members[from].synced.assert_backs(&message);
            }
            self.in_flight.push_back((from, usize::from(to.0[0]) % NODES, codec::encode(&message).unwrap()));
        }
    }

    fn receive(&mut self, from: usize, at: usize, message: Message) {
        let is_invitation = matches!(message.body, Body::Invite);
        if is_invitation && !self.intended.contains(&node(at)) {
            return;
        }
        if is_invitation && self.members[at].replica.is_none() {
            let record = Record { id: self.next_serial(), needs_copy: true, ..Record::default() };
            self.members[at].replica.insert(Replica::open(record, [], self.serial)).save();
        }

        if self.members[at].replica.as_ref().is_some_and(|it| is_invitation || it.id() == message.to) {
            self.with(at, |replica, input, _| replica.receive(node(from), message, input));
        } else if !matches!(message.body, Body::Gone) {
            self.send(
                at,
                vec![(node(from), Message { from: message.to, to: message.from, body: Body::Gone })],
            );
        }
    }

    /// Returns the receiver.
    fn deliver(&mut self, place: usize) -> Option<usize> {
        let (from, to, bytes) = self.in_flight.remove(place)?;
        if !self.members[from].is_cut_off && !self.members[to].is_cut_off {
            let message: Message = codec::decode(&bytes).unwrap();
            assert!(!self.is_honest || message.is_plausible(), "a replica has sent {message:?}");
            if message.is_plausible() {
                self.receive(from, to, message);
            }
        }
        Some(to)
    }

    /// With `loses_power`, the node only sends what may leave before the round is stored.
    fn round(&mut self, at: usize, loses_power: bool) {
        let output = self.with(at, |replica, input, disk| {
            replica.count_synced(input);
            while let Some(rows) = replica.take_committed() {
                disk.rows.insert(replica.applied, codec::decode(&rows).unwrap_or(0));
            }
            replica.tick(input, false);
            replica.pass_on(true, input.now);
            replica.end_round(input, &|index| disk.read(index))
        });
        let Some(output) = output else { return };
        self.send(at, output.send_now);
        let sync = output.needs_sync.then(|| self.next_serial());
        let answers = self.with(at, |replica, _, _| replica.submitted(sync));
        self.send(at, answers.unwrap());
        if loses_power {
            return self.lose_power(at);
        }

        let member = &mut self.members[at];
        member.disk.record = output.record.or(member.disk.record.take());
        for (index, entry) in output.entries {
            match entry {
                Some(entry) => member.disk.entries.insert(index, entry),
                None => member.disk.entries.remove(&index),
            };
        }
        member.syncing.extend(sync.map(|sync| (sync, member.disk.clone())));
        while !self.members[at].is_disk_slow && self.end_sync(at) {}

        if self.is_honest {
            self.check(at);
            self.answer(at);
        }
        if output.wants_copy || self.members[at].has_damaged_rows {
            self.copy(at);
        }
    }

    /// Ends the oldest sync of a node. Returns false if it has none.
    fn end_sync(&mut self, at: usize) -> bool {
        let Some((sync, disk)) = self.members[at].syncing.pop_front() else { return false };
        self.members[at].synced = disk;
        let answers = self.with(at, |replica, _, _| replica.synced(sync));
        self.send(at, answers.unwrap());
        true
    }

    fn check(&mut self, at: usize) {
        let Member { replica: Some(replica), disk, .. } = &self.members[at] else { return };
        if replica.leads() {
            let first = *self.leaders.entry(replica.term()).or_insert(replica.id());
            assert_eq!(first, replica.id(), "term {} has two leaders", replica.term());
        }
        for (index, token) in &disk.rows {
            assert_eq!(token, self.committed.entry(*index).or_insert(*token), "entry {index} differs");
        }

        let lacking =
            self.committed.range(..=replica.applied).find(|(index, _)| !disk.rows.contains_key(index));
        assert_eq!(lacking, None, "node {at} has passed over an entry");
    }

    fn answer(&mut self, at: usize) {
        let Member { replica: Some(replica), disk, waiting, .. } = &mut self.members[at] else { return };
        waiting.retain(|(term, ..)| replica.may_serve() && replica.term() == *term);

        for (.., reached) in waiting.extract_if(.., |(_, ticket, _)| replica.has_reached(*ticket)) {
            let has = |token: &u64| disk.rows.values().any(|stored| stored == token);
            match reached {
                Waiting::Write(token) => {
                    assert!(has(&token), "{token} is acknowledged, and not applied");
                    self.acknowledged.push(token);
                }
                Waiting::Read(before) => {
                    assert!(before.iter().all(has), "a read at node {at} is stale");
                    self.reads += 1;
                }
            }
        }
    }

    /// Gives a replica the rows of its leader.
    fn copy(&mut self, at: usize) {
        let leader = self.members[at].replica.as_ref().and_then(Replica::leader);
        let Some(source) = leader.map(|leader| &self.members[usize::from(leader.0[0]) % NODES]) else {
            return;
        };
        let serves = |it: &&Replica| it.leads() && !source.has_damaged_rows && !source.is_cut_off;
        let Some((base, config)) = source.replica.as_ref().filter(serves).and_then(Replica::applied) else {
            return;
        };

        let rows = source.disk.rows.clone();
        let is_installed = self.with(at, |replica, input, disk| {
            let is_installed = input.has_damaged_rows
                && replica.replace_rows(base, Generation(0), &|index| disk.read(index))
                || replica.install(base, config, Generation(0));
            if is_installed {
                disk.rows = rows;
                replica.doubt(input.now);
            }
            is_installed
        });
        if is_installed == Some(true) {
            self.members[at].has_damaged_rows = false;
            self.copies += 1;
        }
    }

    pub(super) fn lose_power(&mut self, at: usize) {
        let seed = self.next_serial();
        let member = &mut self.members[at];
        member.disk = member.synced.clone();
        member.waiting.clear();
        member.syncing.clear();

        let Disk { record, entries, .. } = member.disk.clone();
        let stored =
            |record: &Record| (record.base.index + 1..).map_while(|index| entries.get(&index).cloned());
        member.replica = record.map(|record| Replica::open(record.clone(), stored(&record), seed));
        self.reconnect(at);
    }

    /// Raft tolerates one such loss until the group has replaced the replica.
    pub(super) fn lose_disk(&mut self, at: usize) {
        if !std::mem::replace(&mut self.has_lost_disk, true) {
            self.members[at] = Member::default();
            self.reconnect(at);
        }
    }

    pub(super) fn reconnect(&mut self, at: usize) {
        self.members[at].is_cut_off = false;
        for other in (0..NODES).filter(|other| *other != at) {
            self.with(other, |replica, input, _| replica.reconnected(node(at), input.now));
            self.with(at, |replica, input, _| replica.reconnected(node(other), input.now));
        }
    }

    /// The stored log is lost while the replica runs.
    pub(super) fn store_again(&mut self, at: usize) {
        self.with(at, |replica, _, disk| {
            disk.entries.clear();
            replica.store_again();
        });
        self.round(at, false);
    }

    fn call(&mut self, at: usize, ask: impl FnOnce(&mut Replica) -> (Ticket, Waiting)) {
        let Member { replica, waiting, has_damaged_rows, .. } = &mut self.members[at];
        if let Some(replica) =
            replica.as_mut().filter(|it| it.may_serve() && !it.is_passing_on() && !*has_damaged_rows)
        {
            let (ticket, what) = ask(replica);
            waiting.push((replica.term(), ticket, what));
        }
    }

    pub(super) fn write(&mut self, at: usize) {
        let token = self.next_serial();
        self.call(at, |replica| {
            (replica.propose(codec::encode(&token).unwrap().into()), Waiting::Write(token))
        });
    }

    pub(super) fn read(&mut self, at: usize) {
        let before = self.acknowledged.clone();
        self.call(at, |replica| {
            (
                if before.len().is_multiple_of(2) { replica.confirm() } else { replica.confirm_at_once() },
                Waiting::Read(before),
            )
        });
    }

    /// Lets time pass, with a network that loses nothing between the nodes that are connected.
    pub(crate) fn pass(&mut self, steps: usize) {
        for _ in 0..steps {
            self.now += STEP;
            for _ in 0..self.in_flight.len() {
                self.deliver(0);
            }
            (0..NODES).for_each(|at| self.round(at, false));
            // Slow disks take turns.
            self.end_sync((self.now.as_millis() / STEP.as_millis()) as usize % NODES);
        }
    }

    /// Two bytes choose each step.
    pub(crate) fn follow(&mut self, choices: &[u8]) {
        for [kind, detail] in choices.as_chunks().0.iter().map(|pair| pair.map(usize::from)) {
            let (at, place) = (detail % NODES, detail % self.in_flight.len().max(1));
            match kind % 64 {
                0..2 => self.members[at].is_disk_slow ^= true,
                2..5 => _ = self.end_sync(at),
                5..16 => self.deliver(place).into_iter().for_each(|to| self.round(to, false)),
                16..26 => self.pass(1 + detail % 8),
                26..38 => (0..NODES).for_each(|at| self.write(at)),
                38..42 => (0..NODES).for_each(|at| self.read(at)),
                42..46 => self.round(at, false),
                46..49 => _ = self.in_flight.remove(place),
                49..51 => self.in_flight.extend(self.in_flight.get(place).cloned()),
                51..53 => self.members[at].is_cut_off = true,
                53..56 => self.reconnect(at),
                56 => self.round(at, true),
                57 => self.deliver(place).into_iter().for_each(|to| self.round(to, true)),
                58 => _ = self.with(at, |replica, input, _| replica.doubt(input.now)),
                59 => {
                    self.intended =
                        (0..3).map(|rank| node((at + rank * (1 + detail / NODES % 4)) % NODES)).collect()
                }
                60 => {
                    self.members[at].fitness =
                        [Fitness::Fit, Fitness::Slow, Fitness::Full][detail / NODES % 3]
                }
                61 => self.store_again(at),
                62 if self.members.iter().all(|member| !member.has_damaged_rows) && !self.has_lost_disk => {
                    self.members[at].has_damaged_rows = self.members[at].replica.is_some();
                }
                63 if self.members.iter().all(|member| !member.has_damaged_rows) => self.lose_disk(at),
                _ => {}
            }
        }
    }

    fn is_settled(&self) -> bool {
        let first = self.members[usize::from(self.intended[0].0[0])].replica.as_ref();
        let Some(leader) = first.filter(|it| it.may_serve() && it.is_placed(&self.intended)) else {
            return false;
        };
        self.intended.iter().map(|node| &self.members[usize::from(node.0[0])]).all(|member| {
            let has_all = |replica: &Replica| replica.applied == leader.last().index;
            member.replica.as_ref().is_some_and(has_all) && member.disk.rows == self.committed
        })
    }

    /// Ends all faults. The group must come to rest on the intended nodes, with all acknowledged writes.
    pub(crate) fn settle(&mut self) {
        for at in 0..NODES {
            self.members[at].fitness = Fitness::Fit;
            self.members[at].is_disk_slow = false;
            self.reconnect(at);
        }
        let is_settled = (0..SETTLE_STEPS_MAX).any(|_| {
            self.pass(1);
            self.is_settled()
        });

        let states = self.members.iter().flat_map(|it| &it.replica);
        let states = states.map(|it| (it.id(), it.term(), it.leads(), it.last(), it.applied, it.config()));
        assert!(is_settled, "no rest on {:?}: {:#?}", self.intended, Vec::from_iter(states));
        let lost = self.acknowledged.iter().find(|token| !self.committed.values().any(|it| it == *token));
        assert_eq!(lost, None, "an acknowledged write is lost");
    }

    /// Delivers a message that no replica has sent. From then on only a panic counts as a violation.
    pub(crate) fn forge(&mut self, from: usize, at: usize, message: &Message) {
        self.is_honest = false;
        self.in_flight.push_front((from % NODES, at % NODES, codec::encode(message).unwrap()));
        self.deliver(0).into_iter().for_each(|to| self.round(to, false));
    }

    /// Starts the first node with a log that no replica has written.
    pub(crate) fn forge_log(&mut self, replica: Replica) {
        self.is_honest = false;
        self.members[0].replica = Some(replica);
    }
}
