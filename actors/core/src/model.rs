//! A model of a whole cluster's data: three to five nodes on a ring of eight, a few keys, and clients that write with w
//! = 2 and read with r = 2 through preference lists with fallbacks. Meanwhile members join, leave and get partitions,
//! the network splits, processes are killed, machines lose unsynced data, and disks are lost. All decisions are made by
//! the code that nodes use: [`crate::cluster::membership::ClusterState`] with its plans,
//! [`crate::routing::preflist::RingView`], [`crate::routing::quorum`], [`crate::cluster::completeness::Completeness`],
//! and the state machines of [`crate::handoff`]. The runtime's part is implemented as simply as possible: [`node`] and
//! [`disk`] have what one node has, [`requests`] and [`transfers`] the messages between nodes, [`step`] the events, and
//! [`laws`] the properties that must hold.
//!
//! The model has one service, whose items are sets of bits. It does not include the messages of gossip and failure
//! detection: it is random when a node gets a state, and when it sees another one as down.
//!
//! Unlike the simulator, it can leave out single rules of rebuilds ([`step::Omission`]) and show what is lost then.

mod disk;
mod laws;
mod node;
mod requests;
mod step;
mod tests;
mod transfers;

use crate::cluster::membership::{ClusterState, Joiner, Member, Ownership, Status, Target};
use crate::gossip::detector::Availability;
use crate::handoff::SessionId;
use crate::ids::{ClusterId, NodeId, Partition};
use crate::ring::{KeyHash, RingSize};
use bytes::Bytes;
use node::Node;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use requests::{Message, Read, Write};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use step::{Omission, Scenario, Step, What};

/// The service that all nodes run.
const SERVICE: &str = "kv";
/// The window of a transfer in batches.
const WINDOW: u16 = 2;
/// Items in a batch. The number is small, so that a few keys need several batches.
const BATCH_ITEMS: usize = 1;
/// The first partition of each key. Replicas of most partitions share some keys but not others.
const FIRST: [u16; 6] = [0, 1, 2, 3, 5, 6];
/// Limit for the rounds until the final state is reached.
const CALM_ROUNDS: usize = 2000;
/// The number of log lines kept for a failed run.
const LOG_LINES: usize = 400;

/// A confirmed copy of a write in a partition, on whatever node that is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Token {
    partition: Partition,
    key: u8,
    bit: u8,
}

/// The connection of one transfer.
struct Connection {
    sender: usize,
    receiver: usize,
    session: SessionId,
    forth: VecDeque<Bytes>,
    back: VecDeque<Vec<u8>>,
}

/// Node `by` sees node `who` as down, and `who` does not know it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Unaware {
    who: usize,
    by: usize,
    /// The boot number of `by` at that time.
    boot: u32,
    /// In that run `by` had not met `who` yet. It is then enough that they meet.
    unmet: bool,
}

/// Counters of events.
#[derive(Clone, Copy, Default, Debug)]
struct Counts {
    flips: u64,
    drops: u64,
    repaired: u64,
    wiped: u64,
    /// Reads with two complete replicas. `degraded` counts the others.
    complete: u64,
    degraded: u64,
}

impl Counts {
    fn add(&mut self, other: Self) {
        self.flips += other.flips;
        self.drops += other.drops;
        self.repaired += other.repaired;
        self.wiped += other.wiped;
        self.complete += other.complete;
        self.degraded += other.degraded;
    }
}

/// The whole modelled cluster: nodes, network, requests, and the record of confirmed writes.
struct World {
    scenario: Scenario,
    nodes: Vec<Node>,
    /// The side of a split network on which each node is.
    sides: Vec<u8>,
    messages: Vec<Message>,
    connections: BTreeMap<u64, Connection>,
    next_connection: u64,
    now_ms: u64,
    writes: Vec<Write>,
    reads: BTreeMap<usize, Read>,
    next_read: usize,
    next_bit: [u8; FIRST.len()],
    /// The copies that replicas have confirmed.
    confirmed: BTreeSet<Token>,
    /// The acknowledged writes, one bit each.
    acknowledged: [u64; FIRST.len()],
    /// The copies that were lost with a machine's unsynced data or with a disk.
    gone: BTreeSet<Token>,
    /// Writes of which a fallback lost its copy, while nobody knows that it had one.
    hurt: [u64; FIRST.len()],
    unaware: BTreeSet<Unaware>,
    counts: Counts,
    /// The first failure.
    broken: Option<String>,
    log: VecDeque<String>,
}

fn id(n: usize) -> NodeId {
    NodeId([n as u8 + 1; 16])
}

fn number(id: NodeId) -> usize {
    usize::from(id.0[0]) - 1
}

fn first_of_key(key: u8) -> Partition {
    Partition(FIRST[usize::from(key)])
}

/// A hash whose first partition is that of the key.
fn hash_of_key(key: u8) -> KeyHash {
    let arc = (FIRST[usize::from(key)] + 7) % 8;
    KeyHash([arc as u8 * 32 + 1; 20])
}

impl World {
    /// A cluster whose members hold the partitions in turn, and nodes that may join it.
    fn new(seed: u64, scenario: Scenario) -> Self {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(!seed);
        let member =
            |n: usize| Member::new(&format!("n{n}"), "127.0.0.1:1", None, Status::Valid, id(n)).unwrap();
        let size = RingSize::try_from(8).unwrap();
        let mut state = ClusterState::born(ClusterId([9; 16]), size, id(0), member(0));
        for n in 1..scenario.members {
            state.merge_member(id(n), &member(n));
        }

        let owners: Vec<NodeId> = (0..size.count()).map(|place| id(place % scenario.members)).collect();
        for (partition, owner) in size.partitions().zip(&owners) {
            if *owner != id(0) {
                state.adopt(partition, Ownership::first(id(0)).passed_to(*owner));
            }
        }
        state.target = Target::new(1, id(0), owners);

        let all = scenario.members + scenario.others;
        let mut nodes: Vec<Node> =
            (0..all).map(|n| Node::new(id(n), state.clone(), random.random())).collect();
        for outside in &mut nodes[scenario.members..] {
            (outside.up, outside.outside) = (false, true);
        }

        let mut world = Self {
            scenario,
            nodes,
            sides: vec![0; all],
            messages: Vec::new(),
            connections: BTreeMap::new(),
            next_connection: 0,
            now_ms: 1000,
            writes: Vec::new(),
            reads: BTreeMap::new(),
            next_read: 0,
            next_bit: [0; FIRST.len()],
            confirmed: BTreeSet::new(),
            acknowledged: [0; FIRST.len()],
            gone: BTreeSet::new(),
            hurt: [0; FIRST.len()],
            unaware: BTreeSet::new(),
            counts: Counts::default(),
            broken: None,
            log: VecDeque::new(),
        };
        world.assemble();
        world
    }

    /// Introduces all members to each other, and lets each report that it has no hinted data.
    fn assemble(&mut self) {
        self.introduce();
        for a in 0..self.scenario.members {
            for b in (0..self.scenario.members).filter(|b| *b != a) {
                let round = self.nodes[a].completeness.round();
                self.nodes[a].completeness.answered(id(b), round);
            }
            self.settle(a);
        }
    }

    /// All members exchange their states and see each other as up.
    fn introduce(&mut self) {
        for a in 0..self.scenario.members {
            for b in 0..self.scenario.members {
                self.gossip(a, b);
                self.meet(a, b);
            }
        }
    }

    fn without(&self, rule: Omission) -> bool {
        self.scenario.without == Some(rule)
    }

    fn note(&mut self, what: impl FnOnce() -> String) {
        if self.log.len() >= LOG_LINES {
            self.log.pop_front();
        }
        self.log.push_back(what());
    }

    fn complain(&mut self, what: String) {
        if self.broken.is_none() {
            let log: Vec<String> = self.log.drain(..).collect();
            self.broken = Some(format!("{}\nBROKEN: {what}", log.join("\n")));
        }
    }

    fn reach(&self, a: usize, b: usize) -> bool {
        self.nodes[a].up && self.nodes[b].up && self.sides[a] == self.sides[b]
    }

    fn gossip(&mut self, from: usize, to: usize) {
        if from == to || !self.reach(from, to) {
            return;
        }
        let state = self.nodes[from].state.clone();
        if self.nodes[to].state.merge(&state).unwrap() {
            self.nodes[to].schedule.state_changed();
            self.settle(to);
        }
    }

    /// Node `a` learns that `b` is up. If it had seen this life of `b` as down, `b` learns that first, and begins a new
    /// life.
    fn meet(&mut self, a: usize, b: usize) {
        if a == b || !self.reach(a, b) {
            return;
        }

        let known = self.nodes[a].seen.get(&id(b)).copied();
        if let Some((life, Availability::Down)) = known
            && life >= self.nodes[b].life
        {
            self.note(|| format!("n{b} learns from n{a} that it was taken for down"));
            let renewed = &mut self.nodes[b];
            renewed.life = life + 1;
            renewed.begin_completeness_epoch();
            self.unaware.retain(|unaware| unaware.who != b);
            self.settle(b);
        }

        let life = self.nodes[b].life;
        self.nodes[a].seen.insert(id(b), (life, Availability::Up));
        if known.is_some_and(|(before, _)| before > 0 && life > before) {
            self.nodes[a].completeness.returned(id(b));
        }

        // Hinted data that `b` took for `a` in an earlier life, or before they had met in this one, is covered because
        // `a` asks again.
        let boot = self.nodes[b].boot;
        self.unaware.retain(|unaware| {
            let settled = unaware.boot < boot || unaware.unmet;
            !(unaware.who == a && unaware.by == b && settled)
        });

        self.nodes[a].schedule.peer_ready(id(b));
        self.settle(a);
    }

    /// Node `a` sees `b` as down.
    fn miss(&mut self, a: usize, b: usize) {
        let may = self.scenario.alarms || !self.reach(a, b);
        if a == b || !may || !self.nodes[a].up || self.nodes[b].outside {
            return;
        }
        let known = self.nodes[a].seen.get(&id(b)).copied();
        let life = known.map_or(0, |(life, _)| life);
        if known.is_some_and(|(_, seen)| seen == Availability::Down) {
            return;
        }
        self.note(|| format!("n{a} takes n{b} for down"));
        self.nodes[a].seen.insert(id(b), (life, Availability::Down));
        if self.nodes[b].up && (known.is_none() || life == self.nodes[b].life) {
            let boot = self.nodes[a].boot;
            self.unaware.insert(Unaware { who: b, by: a, boot, unmet: known.is_none() });
        }
        self.settle(a);
    }

    /// A node asks to join, or an operator stages a leave, a new location or a rebalance.
    fn stage(&mut self, at: usize, chosen: usize, kind: u16) {
        if !self.nodes[at].up {
            return;
        }
        if let Some(joiner) = (0..self.nodes.len()).find(|n| self.nodes[*n].outside)
            && kind.is_multiple_of(4)
        {
            return self.join(at, joiner);
        }
        let state = &mut self.nodes[at].state;
        let eligible = state.members().filter(|(_, member)| member.status().can_own()).count();
        let node = id(chosen);
        match kind % 4 {
            1 if eligible > 3 => drop(state.stage_leave(node, id(at))),
            2 => drop(state.stage_location(node, Some(format!("l{}", kind / 4 % 3)), id(at))),
            _ => state.stage_rebalance(id(at)),
        }
        self.settle(at);
    }

    fn join(&mut self, at: usize, n: usize) {
        let joiner = Joiner {
            node: id(n),
            name: format!("n{n}"),
            address: format!("127.0.0.1:{n}"),
            location: None,
            ring_size: self.nodes[at].state.size(),
            member_of: None,
            rebuilds: false,
        };
        if self.nodes[at].state.admit(&joiner, id(at)).is_ok() {
            let state = self.nodes[at].state.clone();
            let node = &mut self.nodes[n];
            (node.up, node.outside, node.ring_lost, node.state) = (true, false, false, state);
            node.begin_completeness_epoch();
            self.note(|| format!("n{n} asks n{at} to join"));
            self.settle(at);
            self.settle(n);
        }
    }

    /// A node that sees itself as the claimant commits the staged changes. If there are none, it changes the target of
    /// one partition, as another placement algorithm might.
    fn commit(&mut self, n: usize, partition: u16, owner: usize) {
        let node = &mut self.nodes[n];
        if !node.up || node.state.claimant() != Some(node.id) {
            return;
        }
        match node.state.plan() {
            Ok(plan) => {
                node.state.show_plan(&plan, id(n));
                node.state.commit(&plan, id(n)).unwrap();
            }
            Err(_) => {
                let can_own = node.state.status(id(owner)).is_some_and(Status::can_own);
                let mut owners = node.state.target().owners().to_vec();
                let place = usize::from(partition) % owners.len();
                if !can_own || owners[place] == id(owner) {
                    return;
                }
                owners[place] = id(owner);
                node.state.target = Target::new(node.state.target().key().epoch + 1, id(n), owners);
            }
        }
        let owners: Vec<usize> = node.state.target().owners().iter().map(|owner| number(*owner)).collect();
        self.note(|| format!("n{n} commits {owners:?}"));
        self.settle(n);
    }

    /// An operator marks a node as down that node `at` sees as down.
    fn mark_down(&mut self, at: usize, node: usize) {
        let sees = self.nodes[at].seen.get(&id(node)).map(|(_, seen)| *seen);
        if self.nodes[at].up && sees == Some(Availability::Down) {
            let _ = self.nodes[at].state.mark_down(id(node), id(at));
            self.note(|| format!("n{node} is marked down at n{at}"));
            self.settle(at);
        }
    }

    /// The process ends. Its written data remains.
    fn end(&mut self, n: usize) {
        self.nodes[n].end();
        if self.without(Omission::Remembered) {
            self.nodes[n].forget_losses();
        }
        self.messages.retain(|message| message.from != n && message.to != n);
        self.reads.retain(|_, read| read.via != n);
        let ends: Vec<u64> = self
            .connections
            .iter()
            .filter(|(_, open)| open.sender == n || open.receiver == n)
            .map(|(at, _)| *at)
            .collect();
        for connection in ends {
            self.cut(connection);
        }
    }

    fn start(&mut self, n: usize, from: usize) {
        if self.nodes[n].up || self.nodes[n].outside || !self.nodes[n].is_member() {
            return;
        }
        if self.nodes[n].ring_lost {
            let knows = |node: &Node| !node.outside && node.state.status(id(n)).is_some();
            let ready = self.nodes[from].up && self.sides[from] == self.sides[n];
            // If no node knows this one any more, because the member that it had joined has lost its state, it must
            // join again.
            self.nodes[n].outside = !self.nodes.iter().any(|node| node.id != id(n) && knows(node));
            if !ready || self.nodes[n].outside || !knows(&self.nodes[from]) {
                return;
            }
            self.nodes[n].state = self.nodes[from].state.clone();
            self.nodes[n].ring_lost = false;
        }
        self.nodes[n].start();
        self.unaware.retain(|unaware| unaware.who != n);
        self.note(|| format!("n{n} starts"));
        self.settle(n);
    }

    fn part(&mut self, mask: u16) {
        for (n, side) in self.sides.iter_mut().enumerate() {
            *side = (mask >> n & 1) as u8;
        }
        let sides = self.sides.clone();
        self.note(|| format!("the network parts: {sides:?}"));
        self.messages.retain(|message| sides[message.from] == sides[message.to]);
        let parted: Vec<u64> = self
            .connections
            .iter()
            .filter(|(_, open)| sides[open.sender] != sides[open.receiver])
            .map(|(at, _)| *at)
            .collect();
        for connection in parted {
            self.cut(connection);
        }
    }

    /// Carries out one step.
    fn apply(&mut self, step: Step) {
        let Step { what, a, b, c } = step;
        let (n, m) = (usize::from(a) % self.nodes.len(), usize::from(b) % self.nodes.len());
        let key = (usize::from(b) % FIRST.len()) as u8;
        self.now_ms += u64::from(c % 8);

        match what {
            What::Deliver => self.deliver(usize::from(a)),
            What::Carry => self.carry(usize::from(a), b.is_multiple_of(2)),
            What::Work => drop(self.work(n)),
            What::Reconcile => {
                self.tick(n);
                self.reconcile(n);
            }
            What::Gossip => self.gossip(n, m),
            What::Meet => self.meet(n, m),
            What::Miss => self.miss(n, m),
            What::Sync if self.nodes[n].up => self.nodes[n].sync(),
            What::Write => self.write(n, key),
            What::Read => self.read(n, key),
            What::Hurry => self.hurry(usize::from(a)),
            What::Stage => self.stage(n, m, c),
            What::Commit => self.commit(n, b, usize::from(c) % self.nodes.len()),
            What::MarkDown => self.mark_down(n, m),
            What::Kill if self.nodes[n].up => {
                self.note(|| format!("n{n} is killed"));
                self.end(n);
            }
            What::Stop => self.stop(n, usize::from(c)),
            What::Wipe => self.wipe(n, c.is_multiple_of(2)),
            What::Start => self.start(n, m),
            What::Part => self.part(c),
            What::Heal => self.part(0),
            What::Break => {
                let open: Vec<u64> = self.connections.keys().copied().collect();
                if let Some(connection) = open.get(usize::from(a) % open.len().max(1)) {
                    self.cut(*connection);
                }
            }
            What::Wait => self.now_ms += 500,
            What::Kill | What::Sync => {}
        }

        self.confirm_synced();
        self.check();
    }

    /// All nodes do everything that is due, in random order.
    fn round(&mut self, random: &mut Xoshiro256PlusPlus) {
        for n in 0..self.nodes.len() {
            self.tick(n);
            self.reconcile(n);
            let other = random.random_range(0..self.nodes.len());
            self.meet(n, other);
            self.gossip(n, other);
            if self.nodes[n].up {
                self.nodes[n].sync();
            }
            self.confirm_synced();
        }
        for _ in 0..self.messages.len() + 2 {
            self.deliver(random.random_range(0..usize::from(u16::MAX)));
            self.carry(random.random_range(0..usize::from(u16::MAX)), random.random());
            let n = random.random_range(0..self.nodes.len());
            self.work(n);
            self.confirm_synced();
        }
        self.now_ms += 100;
        self.check();
    }

    /// Ends all failures, and runs until the final state is reached.
    fn calm(&mut self, seed: u64) {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        self.part(0);
        for round in 0..CALM_ROUNDS {
            for n in 0..self.nodes.len() {
                let from = random.random_range(0..self.nodes.len());
                self.start(n, from);
            }
            self.round(&mut random);
            if self.broken.is_some() || (round % 16 == 0 && self.pending_work().is_none()) {
                break;
            }
        }
        if let Some(pending_work) = self.pending_work() {
            self.complain(format!("it does not end: {pending_work}"));
        }
        self.read_everything();
    }
}

/// Runs these steps and then until the final state is reached. Returns what went wrong, if anything, and the counters.
fn run(seed: u64, scenario: Scenario, steps: &[Step]) -> (Option<String>, Counts) {
    let mut world = World::new(seed, scenario);
    for step in steps {
        world.apply(*step);
        if world.broken.is_some() {
            return (world.broken, world.counts);
        }
    }
    world.calm(seed);
    (world.broken, world.counts)
}
