//! Inspects the stores of stopped nodes: checks that data is on its owner and that replicas are equal.

use ringwork::chat::Chat;
use ringwork::kv::Kv;
use ringwork_core::ids::Partition;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::store::{Direction, Flow, KeyRange, KeyspaceId, Store, Write};
use ringwork_core::module::vnode::{Item, Vnode};
use ringwork_core::ring::{KeyHash, RingSize};
use ringwork_runtime::storage::engine::disk::{DiskOptions, DiskStore};
use ringwork_test_support::cluster::Cluster;
use std::collections::BTreeMap;
use std::path::Path;

const REPLICAS: usize = 3;
const CACHE_BYTES: u64 = 16 << 20;

/// The items of one keyspace as text, indexed by the first partition of their preference list and then by key.
type Items = BTreeMap<Partition, BTreeMap<Vec<u8>, String>>;

/// Items by node and partition, regardless of data generation.
struct Disks {
    size: RingSize,
    items: BTreeMap<(usize, Partition), Items>,
}

fn read(directory: &Path, size: RingSize) -> Vec<(Partition, Items)> {
    let options = DiskOptions { directory: directory.join("store"), cache_bytes: CACHE_BYTES };
    let store = DiskStore::open(&options, true).unwrap();
    let mut found = Vec::new();
    for keyspace in store.keyspaces().unwrap() {
        let KeyspaceId::Vnode { partition, .. } = keyspace else { continue };
        let opened = store.open(&keyspace).unwrap();
        let mut items = Items::new();
        Chat::fold(&Snapshot::of(&opened.tree), &KeyRange::all(), &mut |item| {
            let first = size.partition_of(&KeyHash::of(Chat::SERVICE, item.routing_key()));
            items.entry(first).or_default().insert(item.key(), format!("{item:?}"));
            Flow::Continue(())
        })
        .unwrap();
        if !items.is_empty() {
            found.push((partition, items));
        }
    }
    found
}

/// How many items each keyspace in a node's directory has.
pub(super) fn counted(directory: &Path, size: RingSize) -> Vec<usize> {
    let count = |items: Items| items.values().map(BTreeMap::len).sum();
    read(directory, size).into_iter().map(|(_, items)| count(items)).collect()
}

/// Stops all nodes and checks that every partition is stored only on its owner and that all replicas of each key are
/// equal. Returns the number of distinct items.
pub(super) fn check_disks(mut cluster: Cluster) -> usize {
    let answer = cluster.ask(cluster.running()[0], "GET", "/admin/ring/partitions", "").json();
    let holders: Vec<String> = answer["partitions"]
        .as_array()
        .unwrap()
        .iter()
        .map(|partition| partition["holder"].as_str().unwrap().to_owned())
        .collect();
    let size = RingSize::try_from(holders.len() as u32).unwrap();
    let directories = cluster.stop_all();
    let mut disks = Disks { size, items: BTreeMap::new() };
    for (number, directory) in directories {
        for (partition, items) in read(&directory, size) {
            let name = format!("n{}", number + 1);
            let holder = &holders[usize::from(partition.0)];
            assert_eq!(*holder, name, "{name} has {} items of {partition}", items.values().flatten().count());
            let before = disks.items.insert((number, partition), items);
            assert!(before.is_none(), "{name} has {partition} in two generations");
        }
    }
    disks.check(&holders)
}

impl Disks {
    fn check(&self, holders: &[String]) -> usize {
        let number = |partition: Partition| {
            holders[usize::from(partition.0)].trim_start_matches('n').parse::<usize>().unwrap() - 1
        };
        let none = BTreeMap::new();
        let mut count = 0;
        for first in self.size.partitions() {
            let replicas: Vec<(Partition, &BTreeMap<Vec<u8>, String>)> = (0..REPLICAS)
                .map(|step| self.size.clockwise(first, step))
                .map(|place| {
                    let items = self.items.get(&(number(place), place));
                    (place, items.and_then(|items| items.get(&first)).unwrap_or(&none))
                })
                .collect();
            for pair in replicas.windows(2) {
                let ((one, ours), (other, theirs)) = (pair[0], pair[1]);
                let missing = ours.iter().find(|(key, item)| theirs.get(*key) != Some(*item));
                let more = theirs.iter().find(|(key, item)| ours.get(*key) != Some(*item));
                assert!(
                    missing.is_none() && more.is_none(),
                    "of what begins at {first} {one} of {} has {} items and {other} of {} has {}: {missing:?} {more:?}",
                    holders[usize::from(one.0)],
                    ours.len(),
                    holders[usize::from(other.0)],
                    theirs.len()
                );
            }
            count += replicas[0].1.len();
        }
        count
    }
}

/// Deletes all rows of one kv partition from a node's disk, and nothing else. Returns the number of rows.
pub(super) fn wipe(directory: &Path, partition: u16) -> usize {
    let options = DiskOptions { directory: directory.join("store"), cache_bytes: CACHE_BYTES };
    let store = DiskStore::open(&options, true).unwrap();
    let mut writes = Vec::new();
    for keyspace in store.keyspaces().unwrap() {
        let KeyspaceId::Vnode { service, partition: of, .. } = &keyspace else { continue };
        if service != Kv::SERVICE || of.0 != partition {
            continue;
        }
        let opened = store.open(&keyspace).unwrap();
        let range = KeyRange::all();
        opened
            .tree
            .scan(&range, Direction::Ascending, &mut |key, _| {
                writes.push(Write { tree: opened.slot, key: key.to_vec().into(), value: None });
                Flow::Continue(())
            })
            .unwrap();
    }
    let rows = writes.len();
    store.commit(&mut writes).unwrap();
    store.sync().unwrap();
    rows
}
