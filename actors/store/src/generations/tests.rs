//! Tests: generations of a store after its first start and after later ones.

use super::*;
use crate::{Durability, QueueLimits};
use ringwork_core::cluster::membership::{Member, Status};
use ringwork_core::ids::ClusterId;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::store::{Direction, Flow, KeyRange};
use ringwork_core::ring::RingSize;
use ringwork_platform::spawner::Placement;
use ringwork_platform::time::{Clock, HybridClock};

const ME: NodeId = NodeId([1; 16]);

fn state() -> ClusterState {
    let member = Member::new("n1", "127.0.0.1:1", None, Status::Valid, ME).unwrap();
    ClusterState::born(ClusterId([7; 16]), RingSize::try_from(64).unwrap(), ME, member)
}

/// One run of a node, reduced to its store and its generations.
fn life(store: &Arc<MemoryStore>, seed: u64, lost: bool) -> Arc<Generations> {
    let clock = Clock::system();
    let clocks = (clock.clone(), Arc::new(HybridClock::new(clock)));
    let limits = QueueLimits { writes_max: 100, bytes_max: 10_000 };
    let placement = Placement::Own(1);
    let storage =
        Storage::start(store.clone(), Durability::Os, limits, placement, clocks, Arc::default(), None);
    let storage = storage.unwrap();
    let random = Randomness::seeded(seed);
    Generations::load(
        store.clone(),
        storage,
        random,
        &state(),
        ME,
        if lost { Loss::Writes } else { Loss::None },
    )
    .unwrap()
}

/// Number of partition records in the store.
fn records(store: &MemoryStore) -> usize {
    let own = store.open(&KeyspaceId::Node).unwrap();
    let mut records = 0;
    own.tree
        .scan(&KeyRange::prefix(HELD_PREFIX.as_bytes()), Direction::Ascending, &mut |_, _| {
            records += 1;
            Flow::Continue(())
        })
        .unwrap();
    records
}

/// Waits until everything that was submitted has been committed.
fn settled(generations: &Generations) {
    let (sender, receiver) = std::sync::mpsc::channel();
    let write = Write { tree: generations.slot, key: Bytes::from_static(b"last"), value: Some(Bytes::new()) };
    generations.storage.submit(vec![write], false, move |result| {
        let _ = sender.send(result.is_ok());
    });
    assert_eq!(receiver.recv_timeout(std::time::Duration::from_secs(30)), Ok(true));
}

fn write_row(store: &MemoryStore, partition: Partition, generation: Generation) {
    let keyspace = KeyspaceId::Vnode { service: "chat".to_owned(), partition, generation };
    let slot = store.open(&keyspace).unwrap().slot;
    let write = Write { tree: slot, key: Bytes::from_static(b"k"), value: Some(Bytes::new()) };
    store.commit(&mut vec![write]).unwrap();
}

#[test]
fn a_lost_store_has_lost_the_partitions_of_the_ring_that_is_joined_too() {
    let store = Arc::new(MemoryStore::new());
    let (whole, lost) = (life(&store, 1, false), life(&Arc::new(MemoryStore::new()), 2, true));
    for generations in [&whole, &lost] {
        assert_eq!(generations.held(Partition(64)), None);
        generations.fit(70);
        assert_eq!(generations.held(Partition(70)), None);
    }
    let is_lost = |of: &Generations, number| of.held(Partition(number)).map(|held| held.lost);
    assert_eq!([63, 64, 69].map(|number| is_lost(&whole, number)), [Some(false); 3]);
    assert_eq!([63, 64, 69].map(|number| is_lost(&lost, number)), [Some(true); 3]);
    lost.fit(8);
    assert_eq!((is_lost(&lost, 7), is_lost(&lost, 8)), (Some(true), None));
    lost.fit(8);
    (0..8).for_each(|number| _ = lost.repaired_into(Partition(number), None));
    assert!(!lost.has_lost());
}

/// Receivers of transfers know a generation by its nonce, and would not take what was written into it a second time.
#[test]
fn the_generations_of_an_old_copy_are_others_than_before() {
    let generations = life(&Arc::new(MemoryStore::new()), 1, false);
    let ids = |of: &Generations| {
        let held = (0..8).map(|number| of.held(Partition(number)).unwrap());
        held.flat_map(|held| held.sealed.into_iter().chain([held.live])).collect::<BTreeSet<_>>()
    };
    generations.seal_live(Partition(3)).unwrap();
    let before = ids(&generations);
    generations.lose_all(RingSize::try_from(8).unwrap());
    let after = ids(&generations);
    assert!(after.len() == before.len() && after.is_disjoint(&before), "{before:?} {after:?}");
    let numbers = |ids: &BTreeSet<GenerationId>| ids.iter().map(|id| id.number).collect::<Vec<_>>();
    assert_eq!(numbers(&after), numbers(&before), "the keyspaces keep their names");
}

#[test]
fn new_store_has_no_records_and_keeps_generations_across_restart() {
    let store = Arc::new(MemoryStore::new());
    let first = life(&store, 1, false);
    assert_eq!(records(&store), 0);
    let lives = |of: &Generations| (0..64).map(|n| of.live(Partition(n)).unwrap()).collect::<Vec<_>>();
    let before = lives(&first);
    assert_eq!(first.live(Partition(64)), None);
    // Data that a vnode writes into its first generation stays there, and is not treated as hints.
    write_row(&store, Partition(3), before[3].number);
    let next = life(&store, 2, false);
    assert_eq!(lives(&next), before);
    assert_eq!((records(&store), next.with_sealed()), (0, BTreeSet::new()));

    let elsewhere = life(&Arc::new(MemoryStore::new()), 3, false);
    let differ = lives(&elsewhere).iter().zip(&before).all(|(one, other)| one.mark != other.mark);
    assert!(differ, "marks tell stores apart");
}

#[test]
fn what_has_happened_to_a_partition_is_recorded_and_nothing_else() {
    let store = Arc::new(MemoryStore::new());
    let first = life(&store, 1, false);
    let modified = Partition(5);
    let others = first.live(Partition(6));
    write_row(&store, modified, Generation(0));
    let sealed = first.seal_live(modified).unwrap().unwrap();
    write_row(&store, modified, first.live(modified).unwrap().number);
    settled(&first);
    assert_eq!(records(&store), 1);

    let next = life(&store, 2, false);
    assert_eq!(next.held(modified), first.held(modified));
    assert_eq!(next.sealed(modified), [sealed]);
    assert_eq!(next.with_sealed(), BTreeSet::from([modified]));
    assert_eq!(next.live(Partition(6)), others);
}

#[test]
fn unrecorded_keyspace_counts_as_hints_unless_it_is_the_latest() {
    let store = Arc::new(MemoryStore::new());
    drop(life(&store, 1, false));
    // This is the state after a power failure in which the record of a partition was lost.
    write_row(&store, Partition(9), Generation(0));
    write_row(&store, Partition(9), Generation(2));
    let next = life(&store, 2, false);
    let held = next.held(Partition(9)).unwrap();
    assert_eq!((held.live.number, held.next), (Generation(2), Generation(3)));
    let sealed: Vec<_> = held.sealed.iter().map(|id| id.number).collect();
    assert_eq!(sealed, [Generation(0)]);
    assert_eq!(records(&store), 1);
    assert_eq!(life(&store, 3, false).held(Partition(9)), Some(held));
}

#[test]
fn replaced_store_marks_partitions_lost_until_rebuilt() {
    let store = Arc::new(MemoryStore::new());
    let rebuilt = life(&store, 1, true);
    assert_eq!(rebuilt.lacking(&state(), ME).len(), 64);
    rebuilt.repaired_into(Partition(7), None);
    settled(&rebuilt);
    let next = life(&store, 2, false);
    let lacking = next.lacking(&state(), ME);
    assert!(lacking.len() == 63 && !lacking.contains(&Partition(7)), "{lacking:?}");
    assert_eq!(next.lacking(&state(), NodeId([2; 16])), BTreeSet::new(), "only what is held");
}

#[test]
fn a_store_from_before_store_nonces_keeps_its_records() {
    let store = Arc::new(MemoryStore::new());
    let own = store.open(&KeyspaceId::Node).unwrap();
    let held = |n: u16| first(None, 1000 + u64::from(n));
    let mut writes = (0..64).map(|n| write_of(own.slot, Partition(n), &held(n))).collect();
    store.commit(&mut writes).unwrap();
    let next = life(&store, 1, false);
    (0..64).for_each(|n| assert_eq!(next.held(Partition(n)), Some(held(n))));
}

/// What a receiver has of a generation it must not take for what the old copy writes to it.
#[test]
fn a_store_that_was_put_back_has_other_generations() {
    let store = Arc::new(MemoryStore::new());
    let before = life(&store, 1, false);
    before.update(Partition(3), |held| held.lost = true);
    settled(&before);
    let ids = |life: &Generations| [3, 4].map(|n| life.held(Partition(n)).unwrap().live);
    assert_eq!(ids(&life(&store, 2, false)), ids(&before));
    losses::renew_nonces(&*store, &Randomness::seeded(3)).unwrap();
    let after = ids(&life(&store, 4, false));
    for (after, before) in after.iter().zip(ids(&before)) {
        assert!(after.number == before.number && after.mark != before.mark);
    }
}
