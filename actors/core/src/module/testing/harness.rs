//! One vnode in a unit test: commands and merges run on a store in memory, with a clock that the test sets. No node, no
//! threads. Several harnesses can be the replicas of one key; the test passes items between them.

#![allow(clippy::panic)] // a test that cannot go on has failed

use super::told::{self, Told};
use crate::clock::hybrid::{HybridTime, Stamp};
use crate::ids::{Boot, Dot, NodeId, Partition, ReplicaId};
use crate::module::keyspace::{Keyspace, KeyspaceHost};
use crate::module::store::memory::MemoryStore;
use crate::module::store::{Direction, Flow, KeyRange, KeyspaceId, Store};
use crate::module::vnode::{After, Host, Merged, Outcome, Turn, TurnPlace, Vnode};
use crate::ring::RingSize;
use std::collections::VecDeque;
use std::fmt::Display;
use std::time::Duration;

/// Where the clock of a harness begins, in milliseconds.
const BEGINS_MS: u64 = 1_000_000_000;

/// A vnode of module `V` under test. `examples/presence.rs` has a test with one.
pub struct TestHarness<V: Vnode> {
    /// The module's state machine.
    pub vnode: V,
    /// The other side of its keyspace.
    pub keyspace: KeyspaceHost,
    /// The store below it.
    pub store: MemoryStore,
    /// The clock and the identity of the vnode.
    pub host: TestHost,
    /// Items that turns have sent to the other replicas.
    pub replicated: Vec<V::Item>,
    /// Commands that turns have scheduled, each with its due time.
    pub later: VecDeque<(u64, V::Command)>,
    reported: Told,
}

/// Time and identity of a vnode under test.
pub struct TestHost {
    /// The hybrid clock.
    pub clock: HybridTime,
    /// The wall clock, in milliseconds.
    pub now_ms: u64,
    /// The node in stamps.
    pub node: NodeId,
    /// The replica id in dots.
    pub actor: ReplicaId,
    /// Dots made under this replica id.
    pub counted: u64,
    /// How often the vnode got a new replica id.
    pub renewed: u64,
}

impl Host for TestHost {
    fn stamp_above(&mut self, above: HybridTime) -> Stamp {
        if let Ok(clock) = self.clock.observe(above, self.now_ms) {
            self.clock = clock;
        }
        self.clock = self.clock.next(self.now_ms);
        Stamp { time: self.clock, node: self.node, boot: Boot(1) }
    }

    fn dot(&mut self) -> Dot {
        self.counted += 1;
        Dot { actor: self.actor, counter: self.counted }
    }

    fn renew_actor(&mut self) -> bool {
        self.renewed += 1;
        self.actor = ReplicaId(self.actor.0 + 1000);
        self.counted = 0;
        true
    }
}

/// Returns the value, or panics with the error's message.
fn or_panic<T>(result: Result<T, impl Display>) -> T {
    result.unwrap_or_else(|error| panic!("{error}"))
}

impl<V: Vnode> TestHarness<V> {
    /// An empty vnode of partition 0. `replica` tells the vnodes of one test apart.
    pub fn new(config: V::Config, replica: u8) -> Self {
        let store = MemoryStore::new();
        let (keyspace, host) = Keyspace::new(or_panic(store.open(&KeyspaceId::Node)));
        host.listen(told::groups::<V>());
        Self {
            vnode: or_panic(V::init(Partition(0), &config, keyspace)),
            keyspace: host,
            store,
            host: TestHost {
                clock: HybridTime(0),
                now_ms: BEGINS_MS,
                node: NodeId::from_random([replica; 16]),
                actor: ReplicaId(u64::from(replica)),
                counted: 0,
                renewed: 0,
            },
            replicated: Vec::new(),
            later: VecDeque::new(),
            reported: Told::default(),
        }
    }

    /// Commits what a turn has written.
    pub fn end_turn(&mut self) {
        let mut sealed = self.keyspace.seal();
        or_panic(self.reported.add::<V>(sealed.changes, &self.keyspace.snapshot()));
        or_panic(self.store.commit(&mut sealed.writes));
        self.keyspace.committed(sealed.sequence);
    }

    /// Merges an item from another replica.
    pub fn merge(&mut self, item: V::Item) -> Merged {
        let merged = or_panic(self.vnode.merge(item));
        self.end_turn();
        merged
    }

    /// The time and place of the next turn. Even the smallest ring has more than one partition, so the vnode is the
    /// first replica of some keys only.
    pub fn place(&self) -> TurnPlace {
        TurnPlace { now_ms: self.host.now_ms, partition: Partition(0), ring_size: RingSize::LEAST }
    }

    fn take_effects(&mut self, later: Vec<(Duration, V::Command)>) {
        for (delay, command) in later {
            self.later.push_back((self.host.now_ms + delay.as_millis() as u64, command));
        }
    }

    /// Runs a command, with the work that it offloads.
    pub fn try_run(&mut self, mut command: V::Command) -> Result<Option<V::Reply>, V::Error> {
        loop {
            let place = self.place();
            let mut turn = Turn::new(&mut self.host, place).with_waiting(self.later.len());
            let outcome = match self.vnode.handle_command(command, &mut turn) {
                Ok(outcome) => outcome,
                Err(error) => {
                    self.keyspace.discard();
                    return Err(error);
                }
            };
            let effects = turn.finish();
            self.replicated.extend(effects.touched);
            self.take_effects(effects.later);
            self.end_turn();
            match outcome {
                Outcome::Reply(reply) => return Ok(Some(reply)),
                Outcome::Nothing => return Ok(None),
                Outcome::Offload(work) => match work(&self.keyspace.snapshot())? {
                    After::Reply(reply) => return Ok(Some(reply)),
                    After::Command(next) => command = next,
                },
            }
        }
    }

    /// Runs a command that succeeds and replies.
    pub fn run(&mut self, command: V::Command) -> V::Reply {
        or_panic(self.try_run(command)).unwrap_or_else(|| panic!("the command has no reply"))
    }

    /// Runs the first turn.
    pub fn start(&mut self) {
        let place = self.place();
        let mut turn = Turn::new(&mut self.host, place);
        or_panic(self.vnode.started(&mut turn));
        let later = turn.finish().later;
        self.take_effects(later);
    }

    /// Advances the clock, and runs the commands that become due.
    pub fn pass(&mut self, milliseconds: u64) {
        let end = self.host.now_ms + milliseconds;
        while let Some(at) = (0..self.later.len()).min_by_key(|at| self.later.get(*at).map(|(due, _)| *due)) {
            if self.later.get(at).is_none_or(|(due, _)| *due > end) {
                break;
            }
            if let Some((due, command)) = self.later.remove(at) {
                self.host.now_ms = self.host.now_ms.max(due);
                or_panic(self.try_run(command));
            }
        }
        self.host.now_ms = end;
    }

    /// The items that a fold shows. Checks that the changes that the vnode has reported add up to them.
    pub fn fold(&self) -> Vec<V::Item> {
        let expected = or_panic(Told::as_folded::<V>(&self.keyspace.snapshot()));
        assert!(
            self.reported == expected,
            "the reported changes differ from the items: {:?}, {expected:?}",
            self.reported
        );
        let (items, unreadable) = or_panic(self.fold_damaged());
        assert_eq!(unreadable, 0, "rows that cannot be read");
        items
    }

    /// The items that a fold shows where rows may be damaged, and how many rows it skipped.
    pub fn fold_damaged(&self) -> Result<(Vec<V::Item>, u64), V::Error> {
        let snapshot = self.keyspace.snapshot();
        let mut items = Vec::new();
        V::fold(&snapshot, &KeyRange::all(), &mut |item| {
            items.push(item);
            Flow::Continue(())
        })?;
        Ok((items, snapshot.unreadable()))
    }

    /// The keys of all rows in the store, of any kind.
    pub fn rows(&self) -> Vec<Vec<u8>> {
        let mut rows = Vec::new();
        or_panic(self.keyspace.snapshot().scan(&KeyRange::all(), Direction::Ascending, &mut |key, _| {
            rows.push(key.to_vec());
            Flow::Continue(())
        }));
        rows
    }
}
