//! One test suite for both engines: checks what core's `Store` promises, in memory and on disk.

use super::catalog::{Catalog, flushed_tables};
use super::disk::{DiskOptions, DiskStore};
use super::keyspace::DiskKeyspace;
use bytes::Bytes;
use lsm_tree::AbstractTree;
use proptest::prelude::*;
use ringwork_core::ids::{Generation, Partition};
use ringwork_core::limits::STORE_VALUE_BYTES_MAX;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::store::{Direction, Flow, KeyRange, KeyspaceId, OpenTree, Store, Tree, Write};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

fn disk() -> (DiskStore, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    (open_disk(&directory, false), directory)
}

fn open_disk(directory: &tempfile::TempDir, expected: bool) -> DiskStore {
    let options = DiskOptions { directory: directory.path().join("store"), cache_bytes: 1 << 20 };
    DiskStore::open(&options, expected).unwrap()
}

fn on_both(check: impl Fn(&dyn Store)) {
    check(&MemoryStore::new());
    check(&disk().0);
}

fn id(partition: u16) -> KeyspaceId {
    KeyspaceId::Vnode { service: "test".into(), partition: Partition(partition), generation: Generation(0) }
}

fn put(open: &OpenTree, key: &[u8], value: &[u8]) -> Write {
    Write { tree: open.slot, key: Bytes::copy_from_slice(key), value: Some(Bytes::copy_from_slice(value)) }
}

fn removal(open: &OpenTree, key: &[u8]) -> Write {
    Write { tree: open.slot, key: Bytes::copy_from_slice(key), value: None }
}

fn commit(store: &dyn Store, writes: Vec<Write>) {
    let mut writes = writes;
    store.commit(&mut writes).unwrap();
    assert!(writes.is_empty());
}

/// Whether a condition becomes true within half a minute, for work that the engine does in the background.
fn is_soon(mut is_so: impl FnMut() -> bool) -> bool {
    let (_quiet, nothing) = std::sync::mpsc::channel::<()>();
    (0..3000).any(|_| is_so() || nothing.recv_timeout(std::time::Duration::from_millis(10)).is_ok())
}

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

fn scan(tree: &dyn Tree, range: &KeyRange, direction: Direction) -> Pairs {
    let mut found = Vec::new();
    tree.scan(range, direction, &mut |key, value| {
        found.push((key.to_vec(), value.to_vec()));
        Flow::Continue(())
    })
    .unwrap();
    found
}

#[test]
fn a_batch_is_visible_whole_across_keyspaces() {
    on_both(|store| {
        let (one, two) = (store.open(&id(1)).unwrap(), store.open(&id(2)).unwrap());
        commit(store, vec![put(&one, b"k", b"1"), put(&two, b"k", b"2"), put(&one, b"k", b"3")]);
        assert_eq!(one.tree.get(b"k").unwrap().as_deref(), Some(&b"3"[..]), "writes apply in order");
        assert_eq!(two.tree.get(b"k").unwrap().as_deref(), Some(&b"2"[..]));
        assert_eq!(one.tree.get(b"other").unwrap(), None);
    });
}

#[test]
fn a_snapshot_does_not_move() {
    on_both(|store| {
        let open = store.open(&id(1)).unwrap();
        commit(store, vec![put(&open, b"a", b"1"), put(&open, b"b", b"1")]);
        let snapshot = open.tree.snapshot();
        commit(store, vec![put(&open, b"a", b"2"), removal(&open, b"b"), put(&open, b"c", b"2")]);
        assert_eq!(
            scan(&*snapshot, &KeyRange::all(), Direction::Ascending),
            [(b"a".to_vec(), b"1".to_vec()), (b"b".to_vec(), b"1".to_vec())]
        );
        assert_eq!(snapshot.get(b"c").unwrap(), None);
        assert_eq!(snapshot.snapshot().get(b"b").unwrap().as_deref(), Some(&b"1"[..]));
        assert_eq!(
            scan(&*open.tree, &KeyRange::all(), Direction::Descending),
            [(b"c".to_vec(), b"2".to_vec()), (b"a".to_vec(), b"2".to_vec())]
        );
    });
}

#[test]
fn dropped_keyspace_reopens_empty_and_its_old_slot_is_dead() {
    on_both(|store| {
        let open = store.open(&id(1)).unwrap();
        let neighbour = store.open(&id(2)).unwrap();
        commit(store, vec![put(&open, b"a", b"1"), put(&neighbour, b"a", b"1")]);
        let slot = open.slot;
        drop(open);
        store.drop_keyspace(&id(1)).unwrap();
        store.drop_keyspace(&id(9)).unwrap();
        assert_eq!(store.keyspaces().unwrap(), [id(2)]);
        let again = store.open(&id(1)).unwrap();
        assert!(scan(&*again.tree, &KeyRange::all(), Direction::Ascending).is_empty());
        commit(store, vec![Write { tree: slot, key: Bytes::from_static(b"b"), value: Some(Bytes::new()) }]);
        assert!(scan(&*again.tree, &KeyRange::all(), Direction::Ascending).is_empty());
        assert_eq!(neighbour.tree.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
    });
}

#[test]
fn the_oldest_buffers_are_flushed_first() {
    let (store, _directory) = disk();
    // None of them is full.
    const EACH: usize = 2_300_000;
    let keyspaces: Vec<_> = (1..=24).map(id).collect();
    for keyspace in &keyspaces {
        let open = store.open(keyspace).unwrap();
        commit(&store, (0..EACH / 100_000).map(|n| put(&open, &[n as u8], &[7; 100_000])).collect());
    }
    let flushed = |at: usize| store.tables(&keyspaces[at]) > 0;
    assert!(is_soon(|| flushed(0) && flushed(1)), "the oldest have been flushed");
    assert_eq!(store.tables(keyspaces.last().unwrap()), 0, "the youngest has not");
}

#[test]
fn merged_tables_are_cut_small_and_not_all_keyspaces_merge_at_once() {
    let (store, directory) = disk();
    let numbers: BTreeSet<u8> = (0..64).map(|n| flushed_tables(&id(n).to_string())).collect();
    assert_eq!(numbers, (6..=10).collect(), "tables that are merged at once");

    let small = id(1);
    let open = store.open(&small).unwrap();
    let largest = || {
        let tables = super::damage::tables(directory.path());
        // A table may be merged and removed between the two calls.
        tables.iter().filter_map(|table| table.metadata().ok()).map(|kept| kept.len()).max().unwrap_or(0)
    };

    let mut seen = 0;
    // Each flush writes half a million bytes, so larger tables are merged ones.
    for n in 0..40_000u32 {
        let key = n.wrapping_mul(0x9e37_79b1).to_be_bytes();
        let value: Vec<u8> = key.iter().cycle().take(1000).copied().collect();
        commit(&store, vec![put(&open, &key, &value)]);
        if n % 500 == 0 {
            store.flush(&small);
            seen = largest().max(seen);
        }
    }

    let merged = is_soon(|| {
        seen = largest().max(seen);
        seen > 1_500_000
    });
    assert!(merged && seen < 3_000_000, "the largest table had {seen} bytes");
    assert_eq!(scan(&*open.tree, &KeyRange::all(), Direction::Ascending).len(), 40_000);
}

#[test]
fn readers_see_whole_commits_while_writers_stall() {
    const BYTES_MAX: u64 = 50_000;
    let (store, _directory) = disk();
    let [one, two] = [1, 2].map(|partition| store.open(&id(partition)).unwrap());
    let write = |number: u32| {
        let rows = (0..20).flat_map(|key| [&one, &two].map(|open| put(open, &[key], &number.to_be_bytes())));
        commit(&store, rows.collect());
        assert!(store.writer().state().pace.total_bytes() < 5 * BYTES_MAX);
    };
    store.space().unwrap().limit(0, BYTES_MAX);
    write(0);
    let first = one.tree.snapshot();

    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (1..3000).for_each(write));
        while !writer.is_finished() {
            let earlier = one.tree.get(&[0]).unwrap().unwrap();
            let rows = scan(&*two.tree, &KeyRange::all(), Direction::Descending);
            assert!(
                rows.len() == 20 && rows.iter().all(|row| row.1 == rows[0].1 && row.1 >= earlier),
                "{rows:?}"
            );
        }
    });
    assert_eq!(first.get(&[19]).unwrap().unwrap(), [0; 4].as_slice());
}

#[test]
fn a_key_that_no_table_takes_is_refused() {
    let (store, _directory) = disk();
    let open = store.open(&id(1)).unwrap();
    for key in [Vec::new(), vec![1; 65_536]] {
        let refusal = store.commit(&mut vec![put(&open, b"a", b"1"), put(&open, &key, b"1")]).unwrap_err();
        assert!(refusal.to_string().contains("1 to 65535 bytes") && open.tree.get(b"a").unwrap().is_none());
    }
}

/// fjall waits for ever when it opens more than a thousand of them.
#[test]
fn many_keyspaces_with_unmerged_tables_open() {
    // In memory if possible, because each flush has several syncs.
    let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let store = open_disk(&directory, false);
    for partition in (0..2).flat_map(|_| 0..1010) {
        commit(&store, vec![put(&store.open(&id(partition)).unwrap(), b"k", b"v")]);
        store.flush(&id(partition));
    }

    drop(store);
    assert_eq!(open_disk(&directory, true).keyspaces().unwrap().len(), 1010);
}

#[test]
fn merged_indexes_do_not_stay_in_memory() {
    let directory = tempfile::tempdir().unwrap();
    let options = DiskOptions { directory: directory.path().to_owned(), cache_bytes: 1 << 20 };
    let engine = Catalog::new(&options, tempfile::tempfile().unwrap()).create(1, "test", [0; 8]).unwrap();
    let keys = Vec::from_iter((0..4000u32).map(|number| number.to_be_bytes().repeat(8)));
    for table in 0..10 {
        for key in keys.iter().skip(table).step_by(10) {
            engine.tree.insert(key, [7; 400], 0);
        }
        engine.tree.flush_active_memtable(0).unwrap();
    }

    let flushed_bytes = engine.tree.pinned_block_index_size();
    let keyspace = DiskKeyspace::new(
        "test".into(),
        1,
        0,
        Some(engine.clone()),
        Default::default(),
        super::keyspace::Health::new(&Default::default(), false),
    );
    assert!(keyspace.merge().unwrap());
    assert!(engine.tree.pinned_block_index_size() < flushed_bytes / 10);

    // Ranges begin and end at each border between the parts of an index.
    for three in keys.windows(3) {
        let range = KeyRange {
            start: Bound::Excluded(three[0].clone().into()),
            end: Bound::Excluded(three[2].clone().into()),
        };
        for direction in [Direction::Ascending, Direction::Descending] {
            let mut found = Vec::new();
            let mut add = |key: &[u8], _: &[u8]| {
                found.push(key.to_vec());
                Flow::Continue(())
            };
            keyspace.scan(&range, direction, &mut add).unwrap();
            assert_eq!(found, three[1..2]);
        }
        assert!(keyspace.get(&three[1]).unwrap().is_some());
    }
}

#[test]
fn a_flush_that_never_ends_fails_the_store() {
    let (store, _directory) = disk();
    let open = store.open(&id(1)).unwrap();
    commit(&store, vec![put(&open, b"k", b"v")]);
    assert!(store.writer().state().pace.begin_flush(open.slot.0 as usize));

    assert_eq!((0..100).position(|second| store.check_progress(1000 * second).is_err()), Some(60));
    assert!(
        store
            .commit(&mut vec![put(&open, b"k", b"w")])
            .unwrap_err()
            .to_string()
            .contains("no flush has ended")
    );
}

#[test]
fn a_deleted_directory_fails_the_store() {
    for is_replaced in [false, true] {
        let (store, directory) = disk();
        let open = store.open(&id(0)).unwrap();
        store.check_progress(0).unwrap();

        std::fs::remove_dir_all(directory.path().join("store")).unwrap();
        if is_replaced {
            std::fs::create_dir(directory.path().join("store")).unwrap();
        }
        assert!(store.check_progress(0).unwrap_err().to_string().contains("was deleted"));
        assert!(store.commit(&mut vec![put(&open, b"a", b"1")]).is_err());
    }
}

#[test]
fn opening_twice_gives_the_same_keyspace() {
    on_both(|store| {
        let (first, second) =
            (store.open(&KeyspaceId::Node).unwrap(), store.open(&KeyspaceId::Node).unwrap());
        assert_eq!(first.slot, second.slot);
        commit(store, vec![put(&first, b"a", b"1")]);
        assert_eq!(second.tree.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
        store.sync().unwrap();
    });
}

#[test]
fn ranges_that_hold_nothing_find_nothing() {
    on_both(|store| {
        let open = store.open(&id(1)).unwrap();
        commit(store, vec![put(&open, b"a", b"1"), put(&open, b"b", b"1")]);
        let bytes = |text: &'static [u8]| Bytes::from_static(text);
        let empty = [
            KeyRange { start: Bound::Included(bytes(b"b")), end: Bound::Excluded(bytes(b"a")) },
            KeyRange { start: Bound::Excluded(bytes(b"a")), end: Bound::Excluded(bytes(b"a")) },
            KeyRange { start: Bound::Excluded(bytes(b"b")), end: Bound::Included(bytes(b"a")) },
            KeyRange { start: Bound::Excluded(bytes(b"a")), end: Bound::Excluded(bytes(b"b")) },
        ];
        for range in empty {
            assert!(scan(&*open.tree, &range, Direction::Ascending).is_empty(), "{range:?}");
        }
    });
}

#[test]
fn what_was_committed_to_disk_is_there_after_reopening() {
    let (store, directory) = disk();
    let open = store.open(&id(3)).unwrap();
    commit(&store, vec![put(&open, b"a", b"1"), removal(&open, b"b")]);
    drop((open, store));
    let store = open_disk(&directory, true);
    assert_eq!(store.keyspaces().unwrap(), [id(3)]);
    assert_eq!(store.open(&id(3)).unwrap().tree.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
}

/// The value is larger than a buffer, a journal, and the cache.
#[test]
fn the_largest_value_there_may_be_is_kept_and_replaced() {
    let (store, directory) = disk();
    let open = store.open(&id(3)).unwrap();
    let large = |seed: u64| {
        let numbers =
            (0..STORE_VALUE_BYTES_MAX as u64 / 8).map(|n| (n + seed).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        numbers.flat_map(u64::to_le_bytes).collect::<Vec<u8>>()
    };
    commit(&store, vec![put(&open, b"k", &large(1)), put(&open, b"small", b"v")]);
    assert!(open.tree.get(b"k").unwrap().unwrap() == large(1));
    commit(&store, vec![put(&open, b"k", &large(2))]);
    store.sync().unwrap();
    drop((open, store));
    let store = open_disk(&directory, true);
    let open = store.open(&id(3)).unwrap();
    assert!(open.tree.get(b"k").unwrap().unwrap() == large(2));
    assert_eq!(open.tree.get(b"small").unwrap().as_deref(), Some(b"v".as_slice()));
}

#[test]
fn a_crash_loses_what_was_not_synced_and_nothing_else() {
    let store = MemoryStore::new();
    let open = store.open(&id(1)).unwrap();
    commit(&store, vec![put(&open, b"a", b"1"), put(&open, b"b", b"1")]);
    store.sync().unwrap();
    commit(&store, vec![put(&open, b"a", b"2"), removal(&open, b"b"), put(&open, b"c", b"2")]);
    commit(&store, vec![put(&open, b"a", b"3")]);
    store.lose_unsynced();
    assert_eq!(
        scan(&*open.tree, &KeyRange::all(), Direction::Ascending),
        [(b"a".to_vec(), b"1".to_vec()), (b"b".to_vec(), b"1".to_vec())]
    );
}

#[test]
fn a_database_that_has_gone_is_an_error_and_no_new_beginning() {
    let (store, directory) = disk();
    drop(store);
    std::fs::remove_dir_all(directory.path().join("store")).unwrap();
    let options = DiskOptions { directory: directory.path().join("store"), cache_bytes: 1 << 20 };
    let message = DiskStore::open(&options, true).err().unwrap().to_string();
    assert!(message.contains("missing") && message.contains("Way out"), "{message}");
    assert!(!options.directory.exists(), "nothing was created");
}

#[derive(Clone, Debug)]
enum Step {
    Put(u8, u8, u8),
    Remove(u8, u8),
    Drop(u8),
    Flush(u8),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0u8..3, 0u8..8, any::<u8>()).prop_map(|(s, k, v)| Step::Put(s, k, v)),
        3 => (0u8..3, 0u8..8).prop_map(|(s, k)| Step::Remove(s, k)),
        1 => (0u8..3).prop_map(Step::Drop),
        2 => (0u8..3).prop_map(Step::Flush),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn both_engines_hold_what_a_plain_map_would(
        batches in prop::collection::vec(prop::collection::vec(step(), 1..6), 1..12)
    ) {
        let (mut disk, directory) = disk();
        let memory = MemoryStore::new();
        let mut model: BTreeMap<u8, BTreeMap<Vec<u8>, Vec<u8>>> = BTreeMap::new();

        for (number, batch) in batches.into_iter().enumerate() {
            if number % 4 == 3 {
                drop(disk);
                disk = open_disk(&directory, true);
            }
            for store in [&disk as &dyn Store, &memory] {
                let mut writes = Vec::new();
                for step in &batch {
                    match step {
                        Step::Put(s, k, v) => writes.push(put(&store.open(&id(u16::from(*s))).unwrap(), &[*k], &[*v])),
                        Step::Remove(s, k) => writes.push(removal(&store.open(&id(u16::from(*s))).unwrap(), &[*k])),
                        Step::Flush(s) => {
                            disk.open(&id(u16::from(*s))).unwrap();
                            disk.flush(&id(u16::from(*s)));
                        }
                        Step::Drop(s) => {
                            commit(store, std::mem::take(&mut writes));
                            store.drop_keyspace(&id(u16::from(*s))).unwrap();
                        }
                    }
                }
                commit(store, writes);
            }

            for step in &batch {
                match step {
                    Step::Put(s, k, v) => { model.entry(*s).or_default().insert(vec![*k], vec![*v]); }
                    Step::Remove(s, k) => { model.entry(*s).or_default().remove(&vec![*k]); }
                    Step::Drop(s) => { model.remove(s); }
                    Step::Flush(_) => {}
                }
            }
        }

        for space in 0..3u8 {
            let expected: Pairs = model.get(&space).cloned().unwrap_or_default().into_iter().collect();
            for store in [&disk as &dyn Store, &memory] {
                let open = store.open(&id(u16::from(space))).unwrap();
                prop_assert_eq!(&scan(&*open.tree, &KeyRange::all(), Direction::Ascending), &expected);
                let (low, high) = (vec![2u8], vec![6u8]);
                let within: Pairs = expected.iter().filter(|(k, _)| *k >= low && *k < high).rev().cloned().collect();
                let (start, end) = (Bound::Included(low.clone().into()), Bound::Excluded(high.clone().into()));
                let range = KeyRange { start, end };
                prop_assert_eq!(&scan(&*open.tree, &range, Direction::Descending), &within);
            }
        }
    }
}
