//! Objects of 50 MiB on real nodes. Every node returns them unchanged while small requests continue, and they survive a
//! killed node, a join and a lost disk.

use super::disks::wipe;
use ringwork::kv::Kv;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::store::{Flow, KeyRange, KeyspaceId, Store};
use ringwork_core::module::vnode::Vnode;
use ringwork_runtime::storage::engine::disk::{DiskOptions, DiskStore};
use ringwork_test_support::client::Client;
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::kv_client::keep_siblings;
use ringwork_test_support::steps::{commit, compared, wait_equal, wait_home};
use ringwork_test_support::wait::wait_until;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

const MIB: usize = 1 << 20;
const LARGEST: usize = 50 * MIB;
const CACHE_BYTES: u64 = 16 << 20;
const RING_SIZE: u16 = 8;
/// The default size limits already allow such objects.
const SETTINGS: [&str; 2] = ["cluster.ring_size=8", "repair.interval=2s"];
/// The memory limit for one node. The highest observed value was 1400 MiB, with twenty concurrent writes.
const RESIDENT_MIB_MAX: u64 = 2000;

/// Generates pseudo-random characters that do not compress.
fn value(length: usize, seed: u64) -> String {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let letters = std::iter::repeat_with(|| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        char::from(
            b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz-_"[(state >> 58) as usize],
        )
    });
    letters.take(length).collect()
}

fn path(key: &str) -> String {
    format!("/buckets/large/keys/{key}")
}

fn put(cluster: &Cluster, node: usize, key: &str, value: &str, query: &str) {
    let reply = Client::of(cluster.address(node)).put(&path(key), value, "", query);
    let reply = reply.unwrap_or_else(|| panic!("no answer to a put of {key}"));
    assert_eq!(reply.status, 204, "{key}: {}", reply.body);
}

/// Checks that every running node returns exactly these values.
fn check_everywhere(cluster: &Cluster, key: &str, values: &[&str]) {
    let mut expected = values.to_vec();
    expected.sort_unstable();
    for node in cluster.running() {
        let found = Client::of(cluster.address(node)).get(&path(key), "?r=2").unwrap();
        let lengths: Vec<usize> = found.values.iter().map(String::len).collect();
        assert!(found.values == expected, "n{} shows other values of {key}: {lengths:?}", node + 1);
    }
}

/// Prints each node's current memory, and checks its peak since the previous call.
fn check_memory(cluster: &Cluster, when: &str) {
    for node in cluster.running() {
        let (now, most) = (cluster.node(node).resident_mib(), cluster.node(node).most_resident_mib());
        println!("{when}: n{} has {now} MiB in memory, and had {most} at most", node + 1);
        cluster.node(node).forget_most_resident();
        assert!(most < RESIDENT_MIB_MAX, "{when}: n{} had {most} MiB in memory", node + 1);
    }
}

/// Returns the checksums of all copies of each object in a data directory.
fn copies(data: &Path) -> BTreeMap<Vec<u8>, Vec<u32>> {
    let options = DiskOptions { directory: data.join("store"), cache_bytes: CACHE_BYTES };
    let store = DiskStore::open(&options, true).unwrap();
    let mut found: BTreeMap<Vec<u8>, Vec<u32>> = BTreeMap::new();
    for keyspace in store.keyspaces().unwrap() {
        let KeyspaceId::Vnode { service, .. } = &keyspace else { continue };
        if service != Kv::SERVICE {
            continue;
        }
        let opened = store.open(&keyspace).unwrap();
        Kv::fold(&Snapshot::of(&opened.tree), &KeyRange::all(), &mut |item| {
            let of_item = found.entry(item.name.bytes().to_vec()).or_default();
            of_item.push(crc32fast::hash(&ringwork_core::wire::codec::encode(&item).unwrap()));
            Flow::Continue(())
        })
        .unwrap();
    }
    found
}

/// Stops all nodes and checks that each of `objects` objects has three equal copies.
fn check_copies(mut cluster: Cluster, objects: usize) {
    let mut all: BTreeMap<Vec<u8>, Vec<u32>> = BTreeMap::new();
    for (_, data) in cluster.stop_all() {
        for (name, copies) in copies(&data) {
            all.entry(name).or_default().extend(copies);
        }
    }
    assert_eq!(all.len(), objects);
    for (name, copies) in all {
        let name = name.escape_ascii();
        assert!(copies.len() == 3 && copies.iter().all(|copy| *copy == copies[0]), "{name}: {copies:?}");
    }
}

#[test]
fn objects_of_50_mib_are_read_from_each_node_and_small_requests_go_on_meanwhile() {
    let cluster = Cluster::start(3, &SETTINGS);
    let (first, second) = (value(LARGEST, 1), value(LARGEST, 2));
    put(&cluster, 0, "one", &first, "?w=3");
    check_everywhere(&cluster, "one", &[&first]);
    put(&cluster, 1, "one", &second, "?w=3");
    check_everywhere(&cluster, "one", &[&second]);

    let too_long = Client::of(cluster.address(0)).put(&path("one"), &(second.clone() + "x"), "", "").unwrap();
    assert_eq!(too_long.status, 413, "{}", too_long.body);
    assert!(too_long.body.contains("52428800 bytes"), "{}", too_long.body);

    keep_siblings(&cluster, "large");
    let siblings = [value(20 * MIB, 3), value(20 * MIB, 4)];
    put(&cluster, 0, "siblings", &siblings[0], "?w=3");
    put(&cluster, 2, "siblings", &siblings[1], "?w=3");
    check_everywhere(&cluster, "siblings", &[&siblings[0], &siblings[1]]);
    let third = Client::of(cluster.address(1)).put(&path("siblings"), &siblings[0], "", "?w=3").unwrap();
    assert_eq!(third.status, 413, "{}", third.body);
    assert!(third.body.contains("with 3 values: at most 52428800 are allowed"), "{}", third.body);

    // Write large objects sequentially at two nodes. Meanwhile write small ones at all nodes.
    let (done, rounds) = (AtomicBool::new(false), 3);
    let answered: Vec<usize> = std::thread::scope(|scope| {
        let (cluster, done, first) = (&cluster, &done, &first);
        let small = |node: usize| {
            let mut client = Client::of(cluster.address(node));
            let (key, mut answered) = (format!("small-{node}"), 0);
            while !done.load(Ordering::Relaxed) {
                let seen = client.get(&path(&key), "?r=2").unwrap();
                let reply = client.put(&path(&key), &answered.to_string(), &seen.context, "?w=2").unwrap();
                assert_eq!(reply.status, 204, "{}", reply.body);
                answered += 1;
            }
            answered
        };
        let smalls: Vec<_> = (0..3).map(|node| scope.spawn(move || small(node))).collect();
        let large = |node: usize| {
            for round in 0..rounds {
                let key = format!("round-{node}-{round}");
                put(cluster, node, &key, first, "?w=3");
                let found = Client::of(cluster.address(2 - node)).get(&path(&key), "?r=3").unwrap();
                assert!(found.values == [first.as_str()], "{key}");
            }
        };
        let larges: Vec<_> = [0, 2].into_iter().map(|node| scope.spawn(move || large(node))).collect();
        let ends: Vec<_> = larges.into_iter().map(|large| large.join()).collect();
        done.store(true, Ordering::Relaxed);
        ends.into_iter().for_each(|end| end.unwrap());
        smalls.into_iter().map(|small| small.join().unwrap()).collect()
    });
    println!(
        "beside {rounds} large objects at each of two nodes {answered:?} small ones were written and read"
    );
    assert!(answered.iter().all(|answered| *answered > rounds), "{answered:?}");
    check_memory(&cluster, "after large and small ones");

    // Exceed the node's capacity: admitted requests get complete responses, and the rest are refused immediately.
    let many = 20;
    let at_a_time = |ask: &(dyn Fn(usize) -> u16 + Sync)| {
        let statuses: Vec<u16> = std::thread::scope(|scope| {
            let asking: Vec<_> = (0..many).map(|number| scope.spawn(move || ask(number))).collect();
            asking.into_iter().map(|one| one.join().unwrap()).collect()
        });
        let of = |status: u16| statuses.iter().filter(|one| **one == status).count();
        (of(200) + of(204), of(503))
    };
    let (shown, refused) = at_a_time(&|_| {
        let reply = Client::of(cluster.address(0)).ask("GET", &path("one"), &[], "").unwrap();
        assert!(reply.status != 200 || reply.body == second, "an answer is whole");
        reply.status
    });
    assert!(shown > 0 && shown + refused == many, "{shown} and {refused}");
    check_memory(&cluster, &format!("after {many} reads at n1 at a time, of which {shown} were answered"));
    let (stored, refused) = at_a_time(&|number| {
        let key = format!("many-{number}");
        // If the node refuses before reading the body, it may close the connection while the client is still sending.
        Client::of(cluster.address(0)).put(&path(&key), &first, "", "?w=2").map_or(503, |reply| reply.status)
    });
    assert!(stored > 0 && stored + refused == many, "{stored} and {refused}");
    check_memory(&cluster, &format!("after {many} writes at n1 at a time, of which {stored} were taken"));
}

#[test]
fn objects_of_50_mib_survive_a_kill_a_join_and_a_lost_disk() {
    let mut cluster = Cluster::start(3, &SETTINGS);
    let values: Vec<String> = (0..4).map(|seed| value(LARGEST - seed, 10 + seed as u64)).collect();
    let check = |cluster: &Cluster| {
        values
            .iter()
            .enumerate()
            .for_each(|(number, value)| check_everywhere(cluster, &number.to_string(), &[value]));
    };
    put(&cluster, 0, "0", &values[0], "?w=3");
    put(&cluster, 1, "1", &values[1], "?w=3");
    cluster.kill(2);
    cluster.wait_seen(2, "down");
    // Fallbacks store the writes for the dead node and hand them off when it returns.
    put(&cluster, 0, "2", &values[2], "?w=3");
    put(&cluster, 1, "3", &values[3], "?w=3");
    cluster.start_again(2);
    println!("hints were home {:.1?} after the node was back", wait_home(&cluster));
    check(&cluster);
    check_memory(&cluster, "after hints went home");

    cluster.add(&SETTINGS);
    commit(&cluster, 0);
    println!("all was where it belongs {:.1?} after the commit", wait_home(&cluster));
    check(&cluster);
    check_memory(&cluster, "after a node has joined");

    cluster.kill(1);
    let rows: usize = (0..RING_SIZE).map(|partition| wipe(cluster.launches[1].data(), partition)).sum();
    assert!(rows > 0, "there was nothing on that disk");
    cluster.start_again(1);
    cluster.wait_settled();
    let begun = Instant::now();
    wait_until("something differs", || compared(&cluster, "kv").1 > 0);
    wait_equal(&cluster, "kv", begun);
    println!("{rows} lost rows were mended after {:.1?}", begun.elapsed());
    check_memory(&cluster, "after a disk was mended");
    check_copies(cluster, values.len());
}
