//! Anti-entropy makes replicas equal without reads. Two of three nodes are killed, their stores are modified offline,
//! and no client reads the data afterwards.

use super::disks::check_disks;
use ringwork_core::module::store::{Direction, Flow, KeyRange, KeyspaceId, Store, Write};
use ringwork_runtime::storage::engine::disk::{DiskOptions, DiskStore};
use ringwork_test_support::cluster::{Cluster, send};
use ringwork_test_support::fill::{scaled, send_to_all};
use ringwork_test_support::steps::{compared, wait_equal};
use ringwork_test_support::wait::wait_until;
use std::path::Path;
use std::time::{Duration, Instant};

const CACHE_BYTES: u64 = 16 << 20;
/// The time allowed for convergence, measured from when all nodes serve again.
const EQUAL_WITHIN: Duration = Duration::from_secs(60);
/// The offset of the text in a stored message, after its version and length.
const TEXT_AT: usize = 2;

/// Alters the text of every `one_in`-th vnode row, or deletes the row if `lose` is set. Returns the number of rows.
fn damage(data: &Path, one_in: usize, lose: bool) -> usize {
    let options = DiskOptions { directory: data.join("store"), cache_bytes: CACHE_BYTES };
    let store = DiskStore::open(&options, true).unwrap();
    let (mut writes, mut met) = (Vec::new(), 0);
    for keyspace in store.keyspaces().unwrap() {
        let KeyspaceId::Vnode { .. } = keyspace else { continue };
        let opened = store.open(&keyspace).unwrap();
        let visit = &mut |key: &[u8], value: &[u8]| {
            met += 1;
            if met % one_in == 0 {
                let mut other = value.to_vec();
                other[TEXT_AT] ^= 1;
                let value = (!lose).then(|| other.into());
                writes.push(Write { tree: opened.slot, key: key.to_vec().into(), value });
            }
            Flow::Continue(())
        };
        opened.tree.scan(&KeyRange::all(), Direction::Ascending, visit).unwrap();
    }
    let count = writes.len();
    store.commit(&mut writes).unwrap();
    store.sync().unwrap();
    store.prepare_to_close();
    count
}

#[test]
fn lost_and_changed_items_are_found_and_mended_without_a_read() {
    let mut cluster = Cluster::start(3, &[]);
    let users = scaled(300, 200_000);
    let nodes: Vec<_> = (0..3).map(|number| cluster.address(number)).collect();
    send_to_all(&nodes, users, |number| format!("user-{number}"));
    wait_equal(&cluster, "chat", Instant::now());
    let data = |cluster: &Cluster, number: usize| cluster.launches[number].data().to_owned();
    cluster.kill(1);
    cluster.kill(2);
    let lost = damage(&data(&cluster, 1), scaled(50, 100), true);
    let changed = damage(&data(&cluster, 2), scaled(40, 500), false);
    assert!(lost > 3 && changed > 4, "{lost} {changed}");
    cluster.start_again(1);
    cluster.start_again(2);
    cluster.wait_whole();
    let begun = Instant::now();
    wait_until("something differs", || compared(&cluster, "chat").1 > 0);
    wait_equal(&cluster, "chat", begun);
    let took = begun.elapsed();
    println!("of {users} messages {lost} lost and {changed} changed rows were mended after {took:.1?}");
    assert!(took < EQUAL_WITHIN, "{took:?}");
    assert_eq!(check_disks(cluster), users);
}

/// Hash trees survive a graceful stop: the next start loads them and builds none.
#[test]
fn a_node_reloads_its_hash_trees_after_a_graceful_stop() {
    let mut cluster = Cluster::start(3, &["repair.interval=2s"]);
    for number in 0..60 {
        let answer = send(cluster.address(number % 3), &format!("user-{number}"), "text", "?w=3").unwrap();
        assert_eq!(answer.status, 201, "{}", answer.body);
    }
    wait_equal(&cluster, "chat", Instant::now());
    cluster.stop(1);
    let answer = send(cluster.address(0), "user-0", "while it was away", "").unwrap();
    assert_eq!(answer.status, 201, "{}", answer.body);
    cluster.start_again(1);
    cluster.wait_settled();
    wait_equal(&cluster, "chat", Instant::now());
    let status = cluster.ask(1, "GET", "/admin/repair", "").json();
    assert_eq!(status["services"]["chat"]["builds"], 0, "{status}");
    check_disks(cluster);
}
