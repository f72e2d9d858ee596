//! What actors change without a call: in intervals, and when they stop.

use crate::harness::{Machine, become_one, network, settle, simulate};
use crate::{eventually, stop};
use actix::{Actor, Addr, AsyncContext, Context, Handler, Message, MessageResult};
use ringwork::modules::ActorFactory;
use ringwork::prelude::*;
use ringwork_cluster::backup::{self, PageSize};
use ringwork_core::cluster::metadata::features;
use ringwork_core::module::entries::{self, CallHead, EntriesCommand, Mode};
use ringwork_core::routing::preflist::PreflistEntry;
use ringwork_runtime::node::Node;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

const KEY: &str = "ann";
/// Longer than any version is dated back.
const LONG: Duration = Duration::from_secs(30);

type Numbers = BTreeMap<u64, u64>;

/// What the actors of all nodes show to the test.
#[derive(Default)]
struct Seen<const JOINS: bool> {
    /// By node and partition.
    actors: BTreeMap<(usize, u16), Addr<Table<JOINS>>>,
    rolled_back: Vec<CallError>,
    starts: usize,
    stops: usize,
}

/// With `JOINS`, the larger value of an entry wins.
struct Table<const JOINS: bool> {
    entries: BTreeMap<String, Numbers>,
    /// These replace the entries of their keys when the actor stops.
    buffer: BTreeMap<String, Numbers>,
    vnode: VnodeHandle<Self>,
    node: usize,
    seen: Arc<Mutex<Seen<JOINS>>>,
}

#[derive(Message, Serialize, Deserialize)]
#[rtype("()")]
struct Set(u64, u64);

#[derive(Message, Serialize, Deserialize)]
#[rtype("()")]
struct Buffer(Numbers);

#[derive(Message, Serialize, Deserialize)]
#[rtype("Numbers")]
struct Show;

/// An ordinary actix message, which does what an interval would. Its reply is that of `is_first_for`.
#[derive(Message)]
#[rtype("bool")]
struct Tick(fn(&mut Numbers));

/// Gives each of these keys an entry without a call. Its reply is the number of keys that the actor has.
#[derive(Message)]
#[rtype("usize")]
struct Fill(Vec<String>);

impl<const JOINS: bool> Actor for Table<JOINS> {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let mut seen = self.seen.lock().unwrap();
        seen.actors.insert((self.node, self.vnode.partition()), ctx.address());
        seen.starts += 1;
    }

    fn stopped(&mut self, _: &mut Context<Self>) {
        self.seen.lock().unwrap().stops += 1;
        for (key, numbers) in std::mem::take(&mut self.buffer) {
            self.vnode.changed(&key);
            self.entries.insert(key, numbers);
        }
    }
}

impl<const JOINS: bool> Handler<Call<Set>> for Table<JOINS> {
    type Result = ();

    fn handle(&mut self, call: Call<Set>, _: &mut Context<Self>) {
        self.entries.entry(call.key).or_default().insert(call.message.0, call.message.1);
    }
}

impl<const JOINS: bool> Handler<Call<Buffer>> for Table<JOINS> {
    type Result = ();

    fn handle(&mut self, call: Call<Buffer>, _: &mut Context<Self>) {
        self.buffer.insert(call.key, call.message.0);
    }
}

impl<const JOINS: bool> Handler<Call<Show>> for Table<JOINS> {
    type Result = MessageResult<Call<Show>>;

    fn handle(&mut self, call: Call<Show>, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.entries.get(&call.key).cloned().unwrap_or_default())
    }
}

impl<const JOINS: bool> Handler<Tick> for Table<JOINS> {
    type Result = bool;

    fn handle(&mut self, Tick(change): Tick, _: &mut Context<Self>) -> bool {
        change(self.entries.entry(KEY.to_owned()).or_default());
        self.vnode.changed(KEY);
        self.vnode.is_first_for(KEY)
    }
}

impl<const JOINS: bool> Handler<Fill> for Table<JOINS> {
    type Result = usize;

    fn handle(&mut self, Fill(keys): Fill, _: &mut Context<Self>) -> usize {
        for key in keys {
            self.vnode.changed(&key);
            self.entries.insert(key, [(1, 1)].into());
        }
        self.entries.len()
    }
}

impl<const JOINS: bool> ActorModule for Table<JOINS> {
    const SERVICE: &str = "table";
    const MESSAGES: &[Handles<Self>] = &[
        Handles::at_all::<Set>("set"),
        Handles::at_first::<Buffer>("buffer"),
        Handles::read::<Show>("show"),
    ];
    const DURABLE: bool = JOINS;
    const JOIN: Option<fn(&mut u64, u64)> =
        if JOINS { Some(|ours, theirs| *ours = theirs.max(*ours)) } else { None };
    type Id = u64;
    type Entry = u64;

    fn entries(&mut self) -> &mut impl Entries<u64, u64> {
        &mut self.entries
    }

    fn rolled_back(&mut self, _: &str, error: &CallError, _: &mut Context<Self>) {
        self.seen.lock().unwrap().rolled_back.push(error.clone());
    }
}

#[derive(Default)]
struct Cluster<const JOINS: bool> {
    machines: Vec<Machine>,
    nodes: Vec<Node>,
    seen: Arc<Mutex<Seen<JOINS>>>,
}

impl<const JOINS: bool> Cluster<JOINS> {
    async fn of(count: usize) -> Self {
        let mut cluster = Self::default();
        for _ in 0..count {
            cluster.add_node().await;
        }
        if count > 1 {
            become_one(&cluster.nodes).await;
        }
        settle(&cluster.nodes).await;
        cluster
    }

    async fn add_node(&mut self) {
        let node = self.nodes.len();
        self.machines.push(Machine::new(node + 1));
        self.machines[node].ring_size = 12;
        self.start_node(node).await;
    }

    async fn start_node(&mut self, node: usize) {
        let seed = (node > 0).then(|| self.machines[0].listen);
        let seen = self.seen.clone();
        let factory = ActorFactory::new(move |vnode| Table {
            entries: BTreeMap::new(),
            buffer: BTreeMap::new(),
            vnode,
            node,
            seen: seen.clone(),
        });

        let builder = Node::builder(self.machines[node].options(seed, features::own()));
        self.nodes.insert(node, builder.service::<OfActor<Table<JOINS>>>(factory).start().await.unwrap());
    }

    fn table(&self, node: usize) -> Service<OfActor<Table<JOINS>>> {
        self.nodes[node].service().unwrap()
    }

    /// The replicas of [`KEY`], each with the number of its node.
    fn replicas(&self) -> [(usize, PreflistEntry); 3] {
        let preflist = self.table(0).preflist(KEY.as_bytes(), 3);
        let number = |entry: PreflistEntry| self.nodes.iter().position(|node| node.core().id == entry.node);
        [0, 1, 2].map(|place| (number(preflist[place]).unwrap(), preflist[place]))
    }

    async fn tick(&self, (node, entry): (usize, PreflistEntry), change: fn(&mut Numbers)) -> bool {
        let actor = self.seen.lock().unwrap().actors[&(node, entry.partition.0)].clone();
        actor.send(Tick(change)).await.unwrap()
    }

    async fn set(&self, node: usize, id: u64, value: u64) {
        self.table(node).at(KEY).send(Set(id, value)).await.unwrap();
    }

    /// A write with a quorum that the first replica has missed.
    async fn set_behind_the_first(&self, id: u64, value: u64) {
        let core = self.nodes[0].core();
        let message = ("set".to_owned(), entries::encode(&Set(id, value)).unwrap().into());
        let call = CallId::of(core.stamp_above(Default::default()));
        let head = CallHead::new(KEY.as_bytes(), message, Mode::All, call, core.clock.wall_ms());

        for (node, entry) in &self.replicas()[1..] {
            let command = EntriesCommand::Call(Box::new(head.clone()));
            assert!(self.table(*node).sync_command(entry, &command, LONG).await.is_ok());
        }
    }

    async fn shown(&self, key: &str) -> Numbers {
        let all = QuorumOptions { r: Some(Count::All), ..QuorumOptions::default() };
        self.table(0).at(key).quorum(all).send(Show).await.unwrap()
    }

    async fn rolled_back(&self) -> Vec<CallError> {
        sleep(Duration::from_secs(5)).await;
        std::mem::take(&mut self.seen.lock().unwrap().rolled_back)
    }

    async fn cut_off(&self, node: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            network().cut(node as u8 + 1, other as u8 + 1);
            network().cut(other as u8 + 1, node as u8 + 1);
        }
        sleep(LONG).await;
    }

    async fn heal(&self) {
        network().mend_all();
        sleep(LONG).await;
        settle(&self.nodes).await;
    }

    async fn buffer(&self, value: u64) {
        for number in 0..24 {
            self.table(0).at(format!("k{number}")).send(Buffer([(value, value)].into())).await.unwrap();
        }
    }

    /// Returns the number of keys that have what was buffered.
    async fn flushed(&self, value: u64) -> usize {
        let mut count = 0;
        for number in 0..24 {
            count += usize::from(self.shown(&format!("k{number}")).await == [(value, value)].into());
        }
        count
    }
}

/// Removes the entries that have not been renewed.
fn sweep(numbers: &mut Numbers) {
    numbers.retain(|_, value| *value > 1);
}

async fn sweep_stale_copy<const JOINS: bool>() {
    let cluster = Cluster::<JOINS>::of(3).await;
    let [first, ..] = cluster.replicas();
    for id in [1, 2] {
        cluster.set(0, id, 1).await;
    }
    sleep(LONG).await;

    cluster.set_behind_the_first(1, 2).await;
    cluster.tick(first, sweep).await;
    let errors = cluster.rolled_back().await;
    assert!(matches!(errors[..], [CallError::Refused(_)]), "{errors:?}");

    // The actor has learned of the renewal, so its next sweep is right.
    cluster.tick(first, sweep).await;
    assert_eq!(cluster.rolled_back().await, []);
    assert_eq!(cluster.shown(KEY).await, [(1, 2)].into());
}

#[test]
fn a_sweep_of_a_stale_copy_removes_no_renewal() {
    simulate(sweep_stale_copy::<false>());
    simulate(sweep_stale_copy::<true>());
}

#[test]
fn an_actor_is_told_of_a_rollback_before_it_stops() {
    simulate(async {
        let mut cluster = Cluster::<false>::of(3).await;
        let [first, ..] = cluster.replicas();
        cluster.set(0, 1, 1).await;
        cluster.set_behind_the_first(1, 2).await;

        cluster.tick(first, sweep).await;
        stop(cluster.nodes.remove(first.0)).await;
        assert_eq!(cluster.rolled_back().await.len(), 1);
    });
}

#[test]
fn unseen_writes_of_other_entries_do_not_prevent_a_sweep() {
    simulate(async {
        let cluster = Cluster::<false>::of(3).await;
        cluster.set(0, 1, 1).await;
        cluster.set_behind_the_first(2, 2).await;

        // All replicas agree on the removal.
        for replica in cluster.replicas() {
            cluster.tick(replica, sweep).await;
        }
        assert_eq!(cluster.rolled_back().await, []);
        assert_eq!(cluster.shown(KEY).await, [(2, 2)].into());
    });
}

#[test]
fn a_replica_that_is_cut_off_undoes_no_write_and_its_duty_fails_over() {
    simulate(async {
        let cluster = Cluster::<false>::of(3).await;
        let [first, second, third] = cluster.replicas();
        for id in [1, 2] {
            cluster.set(0, id, 1).await;
        }
        assert!(cluster.tick(first, |_| {}).await && !cluster.tick(second, |_| {}).await);

        cluster.cut_off(first.0).await;
        assert!(cluster.tick(second, |_| {}).await && !cluster.tick(third, |_| {}).await);
        for id in [1, 2] {
            cluster.set(second.0, id, 2).await;
        }
        sleep(LONG).await;

        cluster.tick(first, sweep).await;
        assert_eq!(cluster.rolled_back().await.len(), 1);
        cluster.tick(first, |numbers| numbers.extend([(1, 7), (3, 7)])).await;
        assert_eq!(cluster.rolled_back().await, []);

        cluster.heal().await;
        assert_eq!(cluster.shown(KEY).await, [(1, 2), (2, 2), (3, 7)].into());
    });
}

#[test]
fn a_large_change_is_stored_in_parts() {
    simulate(async {
        let cluster = Cluster::<false>::of(3).await;
        let [first, ..] = cluster.replicas();
        cluster.tick(first, |numbers| numbers.extend((0..5000).map(|id| (id, 1)))).await;
        assert_eq!(cluster.rolled_back().await, []);
        assert_eq!(cluster.shown(KEY).await.len(), 5000);

        cluster.tick(first, sweep).await;
        assert_eq!(cluster.rolled_back().await, []);
        assert_eq!(cluster.shown(KEY).await.len(), 0);
    });
}

#[test]
fn more_keys_than_are_checked_at_a_time_are_all_stored() {
    const KEYS: usize = 200;

    simulate(async {
        let cluster = Cluster::<false>::of(3).await;
        let table = cluster.table(0);
        let has_same_replicas =
            |key: &String| table.preflist(key.as_bytes(), 3) == table.preflist(KEY.as_bytes(), 3);
        let keys = (0..u32::MAX).map(|number| format!("k{number}")).filter(has_same_replicas);
        let [first, second, _] = cluster
            .replicas()
            .map(|(node, entry)| cluster.seen.lock().unwrap().actors[&(node, entry.partition.0)].clone());

        first.send(Fill(keys.take(KEYS).collect())).await.unwrap();
        assert_eq!(cluster.rolled_back().await, []);

        // A call would take its key out of the queue, so another replica's actor is asked directly.
        assert_eq!(second.send(Fill(Vec::new())).await.unwrap(), KEYS);
    });
}

#[test]
fn calls_get_their_turn_at_a_key_that_changes_all_the_time() {
    simulate(async {
        let cluster = Cluster::<false>::of(3).await;
        let [first, ..] = cluster.replicas();
        let ticks = async {
            for _ in 0..2000 {
                cluster.tick(first, |numbers| *numbers.entry(0).or_default() += 1).await;
                sleep(Duration::from_millis(1)).await;
            }
        };
        let calls = async {
            for value in 0..50 {
                cluster.set(1, 1, value).await;
                assert_eq!(cluster.table(2).at(KEY).send(Show).await.unwrap()[&1], value);
                cluster.table(2).at(KEY).send(Buffer(Numbers::new())).await.unwrap();
            }
        };

        tokio::join!(ticks, calls);
        assert_eq!(cluster.rolled_back().await, []);
        assert_eq!(cluster.shown(KEY).await, [(0, 2000), (1, 49)].into());
    });
}

#[test]
fn replicas_that_change_an_entry_at_the_same_time_agree_in_the_end() {
    simulate(async {
        let cluster = Cluster::<false>::of(3).await;
        let [first, second, third] = cluster.replicas();
        cluster.set(0, 1, 0).await;

        // The delays decide which replica hears of the other's value before it has stored its own.
        for round in 0..100 {
            cluster.tick(first, |numbers| *numbers.get_mut(&1).unwrap() += 1).await;
            sleep(Duration::from_millis(round % 10)).await;
            cluster.tick(second, |numbers| *numbers.get_mut(&1).unwrap() += 2).await;
            cluster.tick(third, |numbers| *numbers.get_mut(&1).unwrap() += 3).await;
            sleep(Duration::from_secs(1)).await;

            let one = QuorumOptions { r: Some(Count::One), ..QuorumOptions::default() };
            for node in 0..3 {
                let own = cluster.table(node).at(KEY).quorum(one).send(Show).await.unwrap();
                assert_eq!(own, cluster.shown(KEY).await);
            }
        }
    });
}

async fn restart_with_buffers<const JOINS: bool>(count: usize) {
    let mut cluster = Cluster::<JOINS>::of(count).await;

    // The second round removes the entries of the first.
    for value in [1, 2] {
        cluster.buffer(value).await;
        for node in 0..count {
            stop(cluster.nodes.remove(node)).await;
            cluster.start_node(node).await;
            settle(&cluster.nodes).await;
        }
        assert_eq!(cluster.flushed(value).await, 24);
    }

    for node in cluster.nodes {
        stop(node).await;
    }
    let seen = cluster.seen.lock().unwrap();
    assert_eq!(seen.stops, seen.starts);
}

#[test]
fn what_an_actor_writes_in_stopped_survives_a_restart() {
    simulate(restart_with_buffers::<false>(3));
    simulate(restart_with_buffers::<true>(3));
    simulate(restart_with_buffers::<true>(1));
}

#[test]
fn what_an_actor_writes_in_stopped_follows_its_partition() {
    simulate(async {
        let mut cluster = Cluster::<false>::of(1).await;
        for number in 0..24 {
            cluster.table(0).at(format!("k{number}")).send(Set(0, 0)).await.unwrap();
        }
        cluster.buffer(1).await;

        cluster.add_node().await;
        become_one(&cluster.nodes).await;
        settle(&cluster.nodes).await;

        let table = cluster.table(0);
        let moved = |number: &u64| {
            table.preflist(format!("k{number}").as_bytes(), 1)[0].node == cluster.nodes[1].core().id
        };
        let moved = (0..24).filter(moved).count();
        assert!(moved > 0);
        eventually("the old actors have flushed", async || cluster.flushed(1).await == moved).await;
    });
}

#[test]
fn a_restored_removal_ends_only_the_changes_before_it() {
    simulate(async {
        let source = Cluster::<true>::of(1).await;
        let mut target = Cluster::<true> { machines: vec![Machine::new(2)], ..Cluster::default() };
        target.start_node(0).await;
        settle(&target.nodes).await;
        let shown = async |cluster: &Cluster<true>| cluster.table(0).at(KEY).send(Show).await.unwrap();

        for id in 1..=3 {
            source.set(0, id, 700).await;
        }
        target.set(0, 1, 10).await;
        sleep(2 * LONG).await;
        source.tick(source.replicas()[0], Numbers::clear).await;
        eventually("the entries are removed", async || shown(&source).await.is_empty()).await;
        sleep(LONG).await;

        // The third entry is in the backup again, as a value that follows its removal.
        source.set(0, 3, 5).await;
        target.set(0, 2, 20).await;
        target.set(0, 3, 30).await;
        sleep(LONG).await;

        let partition = source.replicas()[0].1.partition;
        let page = backup::read(source.nodes[0].core(), "table", partition, (&[], PageSize::AtMost(4096)));
        let items = backup::rows::values(page.await.unwrap().rows.0).unwrap();
        for _ in 0..2 {
            backup::restore(target.nodes[0].core(), "table", items.clone()).await.unwrap();
            assert_eq!(shown(&target).await, [(2, 20), (3, 30)].into());
        }

        for node in source.nodes.into_iter().chain(target.nodes) {
            stop(node).await;
        }
    });
}
