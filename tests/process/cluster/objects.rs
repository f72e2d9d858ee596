//! Objects on real nodes. Only concurrent writes become siblings, a vnode that has lost its rows causes no lost writes,
//! and acknowledged writes survive joins, leaves and kills. `RINGWORK_TEST_SCALE=full` runs the number of rounds that
//! the quality targets refer to.

use super::disks::wipe;
use ringwork::kv::{Kv, ObjectName};
use ringwork_core::module::vnode::Vnode;
use ringwork_core::ring::{KeyHash, RingSize};
use ringwork_test_support::client::{Client, ask};
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::fill::scaled;
use ringwork_test_support::kv_client::{Found, keep_siblings};
use ringwork_test_support::steps::done;
use ringwork_test_support::wait::wait_until;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;

const RING_SIZE: u32 = 16;

fn path(bucket: &str, key: &str) -> String {
    format!("/buckets/{bucket}/keys/{key}")
}

/// riak_kv#679: such a vnode restarted its counter under its old replica id, so the other replicas discarded its
/// acknowledged writes as already superseded. Continuing the counter under the old replica id is also wrong: the first
/// write would claim to have seen the lost ones.
#[test]
fn a_vnode_that_has_lost_its_rows_causes_no_lost_writes() {
    // Disable anti-entropy, so that only the writes themselves restore the lost data.
    let settings = [&format!("cluster.ring_size={RING_SIZE}") as &str, "repair.exchanges=0"];
    let mut cluster = Cluster::start(3, &settings);
    keep_siblings(&cluster, "wiped");
    let partitions = cluster.ask(0, "GET", "/admin/ring/partitions", "").json();
    let held =
        partitions["partitions"].as_array().unwrap().iter().find(|held| held["holder"] == "n1").unwrap();
    let partition = u16::try_from(held["partition"].as_u64().unwrap()).unwrap();
    // Choose keys for which that vnode is the first replica, so that it coordinates their writes.
    let size = RingSize::try_from(RING_SIZE).unwrap();
    let is_first = |key: &String| {
        let name = ObjectName::new("default", b"wiped", key.as_bytes()).unwrap();
        size.partition_of(&KeyHash::of(Kv::SERVICE, name.bytes())).0 == partition
    };
    let keys: Vec<String> = (0..).map(|number| format!("key-{number}")).filter(is_first).take(20).collect();
    let mut client = Client::of(cluster.address(1));
    let mut before = BTreeMap::new();
    for key in &keys {
        let of_key = path("wiped", key);
        // Write each key several times, so that a restarted counter would be far behind.
        for number in 0..5 {
            let seen = client.get(&of_key, "?r=3").unwrap();
            let put = client.put(&of_key, &format!("before-{number}"), &seen.context, "?w=3").unwrap();
            assert_eq!(put.status, 204, "{}", put.body);
        }
        before.insert(key, client.get(&of_key, "?r=3").unwrap());
    }

    cluster.kill(0);
    let rows = wipe(cluster.launches[0].data(), partition);
    assert!(rows >= keys.len(), "{rows} rows were on that disk");
    cluster.start_again(0);
    cluster.wait_settled();

    // Do not read before writing, which would repair the vnode. A third of the writes carry the earlier context.
    let mut client = Client::of(cluster.address(0));
    let knows = |number: usize| number.is_multiple_of(3);
    for (number, key) in keys.iter().enumerate() {
        let context = if knows(number) { before[key].context.as_str() } else { "" };
        let put = client.put(&path("wiped", key), "after", context, "?w=3").unwrap();
        assert_eq!(put.status, 204, "{}", put.body);
    }
    for (number, key) in keys.iter().enumerate() {
        for node in 0..3 {
            let found = Client::of(cluster.address(node)).get(&path("wiped", key), "?r=3").unwrap();
            let expected: &[&str] = if knows(number) { &["after"] } else { &["after", "before-4"] };
            assert_eq!(found.values, expected, "{key} at n{}, knowing: {}", node + 1, knows(number));
        }
    }
    for key in &keys {
        let of_key = path("wiped", key);
        let seen = client.get(&of_key, "?r=3").unwrap();
        assert_eq!(client.put(&of_key, "last", &seen.context, "?w=3").unwrap().status, 204);
        for node in 0..3 {
            let found = Client::of(cluster.address(node)).get(&of_key, "?r=3").unwrap();
            assert_eq!(found.values, ["last"], "{key} at n{}", node + 1);
        }
    }
}

#[test]
fn five_clients_with_one_old_context_make_five_siblings_and_never_more() {
    const CLIENTS: usize = 5;
    const KEYS: usize = 8;
    let rounds = scaled(200, 1_000);
    let cluster = Cluster::start(3, &[]);
    keep_siblings(&cluster, "crowd");
    let nodes: Vec<SocketAddr> = (0..3).map(|number| cluster.address(number)).collect();
    let mut clients: Vec<Client> = (0..CLIENTS).map(|number| Client::of(nodes[number % 3])).collect();
    let mut reader = Client::of(nodes[2]);
    for round in 0..rounds {
        let of_key = path("crowd", &format!("key-{}", round % KEYS));
        // The context covers this key's values from its previous round, so every client's write replaces them.
        let seen = reader.get(&of_key, "").unwrap();
        std::thread::scope(|scope| {
            for (number, client) in clients.iter_mut().enumerate() {
                let (of_key, context) = (&of_key, &seen.context);
                scope.spawn(move || {
                    let put = client.put(of_key, &format!("{round}-{number}"), context, "").unwrap();
                    assert_eq!(put.status, 204, "{}", put.body);
                });
            }
        });
        let found = reader.get(&of_key, "").unwrap();
        let expected: Vec<String> = (0..CLIENTS).map(|number| format!("{round}-{number}")).collect();
        assert_eq!(found.values, expected, "round {round}; the context was of {:?}", seen.values);
        // A write with the context of all siblings replaces them with one value.
        if round.is_multiple_of(4) {
            assert_eq!(reader.put(&of_key, "one", &found.context, "").unwrap().status, 204);
            assert_eq!(reader.get(&of_key, "").unwrap().values, ["one"], "round {round}");
        }
    }
    println!("{rounds} rounds of {CLIENTS} clients");
}

/// The write history of one key. Each key has a single writer.
#[derive(Default)]
struct Written {
    /// For each write number: the values that the preceding read returned, and whether the write was acknowledged.
    attempts: BTreeMap<usize, (BTreeSet<usize>, bool)>,
    refused: BTreeSet<usize>,
}

impl Written {
    /// Whether write `other` supersedes write `one`, directly or transitively.
    fn replaced(&self, one: usize, other: usize) -> bool {
        let Some((seen, _)) = self.attempts.get(&other) else { return false };
        seen.contains(&one) || seen.iter().any(|between| self.replaced(one, *between))
    }

    /// Describes how a read contradicts the history, if it does.
    fn wrong(&self, found: &Found, acknowledged_before: usize) -> Option<String> {
        let shown: BTreeSet<usize> = found.values.iter().map(|value| value.parse().unwrap()).collect();
        if found.values.len() != shown.len() {
            return Some("one value stands there twice".to_owned());
        }
        if let Some(number) = shown.iter().find(|number| self.refused.contains(number)) {
            return Some(format!("{number} had been refused"));
        }
        for one in &shown {
            // An unacknowledged write may be on a replica that was not consulted for the next write.
            let acknowledged = self.attempts.get(one).is_some_and(|(_, acknowledged)| *acknowledged);
            let by = shown.iter().find(|other| acknowledged && self.replaced(*one, **other));
            if let Some(by) = by {
                return Some(format!("{one} stands beside {by}, which was written over it"));
            }
        }
        let is_there =
            |one: usize| shown.contains(&one) || shown.iter().any(|other| self.replaced(one, *other));
        let acknowledged = self
            .attempts
            .iter()
            .filter(|(number, (_, acknowledged))| *acknowledged && **number <= acknowledged_before);
        let lost = acknowledged.map(|(number, _)| *number).find(|number| !is_there(*number));
        lost.map(|lost| format!("{lost} was acknowledged, and is neither there nor written over"))
    }
}

/// Writers with disjoint keys. Each reads a key, writes a new value with that read's context, and reads again, usually
/// at another node.
struct Writers<'a> {
    nodes: &'a [SocketAddr],
    begun: Instant,
    written: Mutex<BTreeMap<String, Written>>,
    wrong: Mutex<Vec<String>>,
    acknowledged: AtomicUsize,
    failed: AtomicUsize,
    ended: AtomicBool,
}

const WRITERS: usize = 8;
const KEYS_OF_EACH: usize = 5;

impl<'a> Writers<'a> {
    fn of(nodes: &'a [SocketAddr]) -> Self {
        Self {
            nodes,
            begun: Instant::now(),
            written: Mutex::default(),
            wrong: Mutex::default(),
            acknowledged: AtomicUsize::new(0),
            failed: AtomicUsize::new(0),
            ended: AtomicBool::new(false),
        }
    }

    fn keys() -> impl Iterator<Item = String> {
        (0..WRITERS).flat_map(|writer| (0..KEYS_OF_EACH).map(move |key| format!("{writer}-{key}")))
    }

    fn judge(&self, key: &str, found: &Found, acknowledged_before: usize, node: SocketAddr) {
        let wrong =
            self.written.lock().unwrap().entry(key.to_owned()).or_default().wrong(found, acknowledged_before);
        if let Some(wrong) = wrong.filter(|_| !found.degraded) {
            let at = self.begun.elapsed();
            self.wrong.lock().unwrap().push(format!("{at:.3?} {key} at {node}: {wrong}: {:?}", found.values));
        }
    }

    fn work(&self, writer: usize) {
        let mut clients: Vec<Client> = self.nodes.iter().map(|node| Client::of(*node)).collect();
        // The number of the last write of each key that was acknowledged.
        let mut last = [0; KEYS_OF_EACH];
        for number in 1.. {
            if self.ended.load(Ordering::Relaxed) {
                return;
            }
            let (here, there) = (number % clients.len(), (number + writer) % clients.len());
            let own = number % KEYS_OF_EACH;
            let key = format!("{writer}-{own}");
            let of_key = path("moved", &key);
            let Some(seen) = clients[here].get(&of_key, "") else {
                self.failed.fetch_add(1, Ordering::Relaxed);
                continue;
            };
            self.judge(&key, &seen, last[own], self.nodes[here]);
            let shown = seen.values.iter().map(|value| value.parse().unwrap()).collect();
            let note = |change: &dyn Fn(&mut Written)| {
                change(self.written.lock().unwrap().entry(key.clone()).or_default());
            };
            note(&|written| {
                written.attempts.insert(number, (BTreeSet::clone(&shown), false));
            });
            match clients[here].put(&of_key, &number.to_string(), &seen.context, "") {
                Some(reply) if reply.status == 204 => {
                    self.acknowledged.fetch_add(1, Ordering::Relaxed);
                    last[own] = number;
                    note(&|written| {
                        written.attempts.entry(number).and_modify(|(_, acknowledged)| *acknowledged = true);
                    });
                }
                other => {
                    self.failed.fetch_add(1, Ordering::Relaxed);
                    if other.is_some_and(|reply| reply.is_refused()) {
                        note(&|written| {
                            written.refused.insert(number);
                        });
                    }
                }
            }
            match clients[there].get(&of_key, "") {
                Some(found) => self.judge(&key, &found, last[own], self.nodes[there]),
                None => drop(self.failed.fetch_add(1, Ordering::Relaxed)),
            }
        }
    }

    /// Waits until `more` further writes are acknowledged.
    fn go_on(&self, more: usize) {
        let enough = self.acknowledged.load(Ordering::Relaxed) + more;
        wait_until("the load goes on", || self.acknowledged.load(Ordering::Relaxed) >= enough);
    }
}

struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn acknowledged_writes_survive_joins_leaves_and_kills_without_false_siblings() {
    let more = scaled(150, 5_000);
    let mut cluster = Cluster::start(4, &[]);
    keep_siblings(&cluster, "moved");
    // Send no requests to the node that will leave.
    let nodes: Vec<SocketAddr> = (0..3).map(|number| cluster.address(number)).collect();
    let writers = Writers::of(&nodes);
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let writers = &writers;
            scope.spawn(move || writers.work(writer));
        }
        let _end = SetOnDrop(&writers.ended);
        let note = |what: &str| println!("{:.3?}: {what}", writers.begun.elapsed());
        writers.go_on(more);
        let new = cluster.add(&[]);
        commit(&cluster);
        note("the join is committed");
        writers.go_on(more);
        // Kill a node during handoff to the joining node.
        cluster.kill(1);
        note("n2 is killed");
        writers.go_on(more);
        cluster.start_again(1);
        note("n2 is back");
        cluster.wait_settled();
        writers.go_on(more);
        cluster.kill(new);
        note("the new one is killed");
        cluster.wait_seen(new, "down");
        note("which all know");
        writers.go_on(more);
        cluster.start_again(new);
        note("the new one is back");
        cluster.wait_settled();
        note("all is settled");
        done(&cluster, 0, "leave", r#"{"node": "n4"}"#);
        commit(&cluster);
        let ended = cluster.node_mut(3).wait();
        assert_eq!(ended.and_then(|status| status.code()), Some(0), "{}", cluster.node(3).log());
        cluster.forget(3);
        cluster.wait_settled();
        writers.go_on(more);
    });
    let (acknowledged, failed) =
        (writers.acknowledged.load(Ordering::Relaxed), writers.failed.load(Ordering::Relaxed));
    println!("{acknowledged} writes acknowledged, {failed} requests failed");
    for key in Writers::keys() {
        let mut shown: Option<Vec<String>> = None;
        for number in cluster.running() {
            let node = cluster.address(number);
            let found = Client::of(node).get(&path("moved", &key), "?r=3").unwrap();
            writers.judge(&key, &found, usize::MAX, node);
            let first = shown.get_or_insert_with(|| found.values.clone());
            assert_eq!(*first, found.values, "{key} at n{}", number + 1);
        }
    }
    let wrong = writers.wrong.lock().unwrap();
    assert!(
        wrong.is_empty(),
        "{} reads show what cannot be: {:#?}",
        wrong.len(),
        &wrong[..wrong.len().min(5)]
    );
}

fn commit(cluster: &Cluster) {
    wait_until("the change is committed", || {
        let planned = cluster.ask(0, "POST", "/admin/cluster/plan", "");
        planned.status == 200 && cluster.ask(0, "POST", "/admin/cluster/commit", "").status == 200
    });
}

#[test]
fn a_keyed_increment_outlasts_the_loss_of_a_majority() {
    let cluster = Cluster::start(3, &["cluster.ring_size=12"]);
    cluster.wait_settled();
    keep_siblings(&cluster, "hits");
    let counter = "/buckets/hits/counters/home";
    let increment = |key| ask(cluster.address(0), "POST", counter, &[("idempotency-key", key)], "1").unwrap();
    assert_eq!(increment("before").status, 204);

    (1..3).for_each(|number| cluster.node(number).signal("STOP"));
    let alone = increment("alone");
    (1..3).for_each(|number| cluster.node(number).signal("CONT"));
    assert_eq!(alone.status, 204, "{}", alone.body);
    wait_until("both are counted", || cluster.ask(1, "GET", counter, "").body == "2");
}

#[test]
fn two_attempts_with_one_key_leave_one_sibling() {
    let mut cluster = Cluster::start(3, &["cluster.ring_size=12"]);
    cluster.wait_settled();
    keep_siblings(&cluster, "carts");
    let cart = path("carts", "ann");
    let headers = [("idempotency-key", "order")];

    // Each attempt is made at a node that runs alone.
    cluster.stop_all();
    for number in 0..2 {
        cluster.start_again(number);
        let put = || ask(cluster.address(number), "PUT", &cart, &headers, "milk").unwrap();
        wait_until("the write is accepted", || put().status == 204);
        cluster.stop(number);
    }

    (0..3).for_each(|number| cluster.start_again(number));
    cluster.wait_settled();
    assert_eq!(cluster.ask(2, "GET", &format!("{cart}?r=all"), "").body, "milk");
}
