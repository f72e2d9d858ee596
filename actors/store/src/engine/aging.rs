//! Scans of keyspaces with many removed rows: they stay right, and do not pay for those rows again and again.

use super::disk::{DiskOptions, DiskStore};
use super::keyspace::DiskKeyspace;
use super::upkeep::hides_enough;
use bytes::Bytes;
use lsm_tree::AbstractTree;
use ringwork_core::internal::Draw;
use ringwork_core::module::store::{Direction, Flow, KeyRange, KeyspaceId, Store, Tree, TreeSlot, Write};
use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering;

type Model = BTreeMap<Bytes, Bytes>;

struct Aged {
    keyspace: Arc<DiskKeyspace>,
    store: DiskStore,
    model: Model,
    _directory: tempfile::TempDir,
}

fn key(number: u64) -> Bytes {
    number.to_be_bytes().to_vec().into()
}

impl Aged {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let options = DiskOptions { directory: directory.path().to_owned(), cache_bytes: 1 << 20 };
        let store = DiskStore::open(&options, false).unwrap();
        store.open(&KeyspaceId::Node).unwrap();
        let keyspace = store.writer().keyspace(&KeyspaceId::Node.to_string()).unwrap();
        Self { keyspace, store, model: Model::new(), _directory: directory }
    }

    fn write(&mut self, numbers: Range<u64>, value: Option<Bytes>) {
        let mut writes = Vec::new();
        for key in numbers.map(key) {
            self.model.remove(&key);
            self.model.extend(value.clone().map(|value| (key.clone(), value)));
            writes.push(Write { tree: TreeSlot(self.keyspace.slot as u32), key, value: value.clone() });
        }
        self.store.commit(&mut writes).unwrap();
    }

    fn flush(&self) {
        self.store.flush(&KeyspaceId::Node);
    }
}

fn compare(tree: &dyn Tree, model: &Model, range: &KeyRange, direction: Direction, most: usize) {
    let mut found = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        found.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        if found.len() < most { Flow::Continue(()) } else { Flow::Break(()) }
    };
    tree.scan(range, direction, &mut visit).unwrap();

    let rows = model.range::<[u8], _>(range.bounds()).map(|(key, value)| (key.clone(), value.clone()));
    let expected = match direction {
        Direction::Ascending => Vec::from_iter(rows.take(most)),
        Direction::Descending => Vec::from_iter(rows.rev().take(most)),
    };
    assert!(found == expected, "{range:?} {direction:?}");
}

#[test]
fn scans_and_snapshots_agree_with_a_model() {
    for seed in 0..6 {
        let mut draw = Draw::from_seed(seed);
        let mut aged = Aged::new();
        let mut snapshot = (aged.keyspace.snapshot(), Model::new());
        let mut flushing = None;

        for step in 0..800 {
            let first = draw.below(600);
            let end = first + 1 + draw.below(300);
            match draw.below(32) {
                0..3 => aged.write(first..end, Some(key(step))),
                3..10 => aged.write(first..first + 1, Some(key(step))),
                10..16 => aged.write(first..end, None),
                16..18 => snapshot = (aged.keyspace.snapshot(), aged.model.clone()),
                18 if draw.below(4) == 0 => aged.keyspace.rewrite().unwrap(),
                // The next steps run beside this flush, so they also meet the frozen buffer.
                19..21 => {
                    flushing.take().map(std::thread::JoinHandle::join).transpose().unwrap();
                    let writer = aged.store.writer().clone();
                    let keyspace = aged.keyspace.clone();
                    flushing = Some(
                        std::thread::Builder::new().spawn(move || writer.flush(&keyspace).unwrap()).unwrap(),
                    );
                }
                _ => {}
            }

            let mut bound = |number| match draw.below(3) {
                0 => Bound::Included(key(number)),
                1 => Bound::Excluded(key(number)),
                _ => Bound::Unbounded,
            };
            let range = KeyRange { start: bound(first), end: bound(end) };
            let direction = [Direction::Ascending, Direction::Descending][draw.below(2) as usize];
            let most = 1 << draw.below(10);
            compare(&*aged.keyspace, &aged.model, &range, direction, most);
            compare(&*snapshot.0, &snapshot.1, &range, direction, most);
        }
        flushing.unwrap().join().unwrap();
    }
}

#[test]
fn a_queue_does_not_walk_what_was_taken_from_it() {
    for direction in [Direction::Ascending, Direction::Descending] {
        let mut aged = Aged::new();
        aged.write(0..5000, Some(key(0)));
        aged.flush();

        let tree = aged.keyspace.tree().unwrap();
        for taken in 0..5000 {
            let number = if direction == Direction::Ascending { taken } else { 4999 - taken };
            aged.write(number..number + 1, None);
            if taken % 1500 == 0 {
                aged.flush();
            }

            compare(&*aged.keyspace, &aged.model, &KeyRange::all(), direction, 1);
            let skipped = tree.skipped_rows.swap(0, Ordering::Relaxed);
            assert!(skipped < 100, "{skipped} rows are walked after {taken}");
        }
    }
}

#[test]
fn scans_stay_right_beyond_the_limits_of_gaps() {
    let compare_all = |aged: &Aged| {
        for direction in [Direction::Ascending, Direction::Descending] {
            compare(&*aged.keyspace, &aged.model, &KeyRange::all(), direction, usize::MAX);
        }
    };
    let mut aged = Aged::new();
    aged.write(0..80_000, Some(key(0)));
    aged.flush();

    // These are more gaps than a keyspace remembers.
    (0..2000).for_each(|run| aged.write(run * 40 + 1..run * 40 + 40, None));
    aged.flush();
    compare_all(&aged);

    // Now there is one, and a flush brings more rows into it than it is split at.
    aged.write(0..80_000, None);
    compare_all(&aged);
    (0..1000).for_each(|run| aged.write(run * 80 + 7..run * 80 + 8, Some(key(1))));
    aged.flush();
    compare_all(&aged);
}

#[test]
fn only_rows_in_tables_get_tombstones() {
    let mut aged = Aged::new();
    aged.write(0..10, Some(key(0)));
    aged.flush();

    aged.write(0..1000, Some(key(1)));
    aged.write(0..1000, None);
    aged.flush();
    assert_eq!(aged.keyspace.figure(AbstractTree::tombstone_count), 10);
}

#[test]
fn a_small_deletion_waits_for_a_week_and_a_large_one_for_a_day() {
    let mut aged = Aged::new();
    aged.write(0..10_000, Some(key(0)));
    aged.write(0..1, Some(vec![0; 50_000].into()));
    aged.flush();
    assert!(!hides_enough(&aged.keyspace, u64::MAX));

    aged.write(1..20, None);
    aged.flush();
    assert!(!hides_enough(&aged.keyspace, 0) && hides_enough(&aged.keyspace, u64::MAX));

    aged.write(0..1, None);
    aged.flush();
    assert!(hides_enough(&aged.keyspace, 0));
}
