//! Tests of deleted objects: in each delete mode, over a restart, and with replicas that have missed the delete.

use crate::command::Put;
use crate::harness::{Harness, delete, name, put, some, values};
use crate::kv::{DeleteMode, KvConfig};
use ringwork_core::clock::dotted::CausalContext;
use ringwork_core::module::store::Store;
use ringwork_core::module::vnode::{Merged, Vnode};
use std::time::Duration;

const DAY_MS: u64 = 24 * 3600 * 1000;

fn harness(delete_mode: DeleteMode, replica_id: u8) -> Harness {
    let mut harness = Harness::with(KvConfig { delete_mode, ..KvConfig::default() }, replica_id);
    harness.start();
    harness
}

/// A vnode with an object that was written and deleted.
fn deleted(delete_mode: DeleteMode) -> Harness {
    let mut harness = harness(delete_mode, 1);
    let seen = harness.stored(put("k", "a")).object.unwrap().context();
    harness.stored(delete("k", seen));
    harness
}

#[test]
fn a_tombstone_is_seen_as_long_as_the_mode_says_and_the_history_is_kept() {
    let three = DeleteMode::After(Duration::from_secs(3));
    for (mode, tombstones) in
        [(DeleteMode::Keep, [1, 1, 1]), (DeleteMode::Immediate, [0, 0, 0]), (three, [1, 1, 0])]
    {
        let mut harness = deleted(mode);
        let context = harness.get("k").context();
        for (waited_ms, expected) in [0, 2990, 20].into_iter().zip(tombstones) {
            harness.pass(waited_ms);
            let object = harness.get("k");
            assert_eq!((object.len(), object.is_dead()), (expected, true), "{mode:?} after {waited_ms}");
            assert_eq!(object.context(), context);
        }
        let replicated = harness.replicated.last().unwrap().object.clone();
        assert_eq!(replicated, harness.get("k"), "the replicas are told");
        // A replica that has missed the delete does not bring the object back.
        let mut late = Harness::with(KvConfig::default(), 1);
        late.stored(put("k", "a"));
        harness.merge(late.fold().pop().unwrap());
        assert!(harness.get("k").is_dead());
        harness.stored(put("k", "new"));
        let of_reader = harness.get("k").shown(crate::object::Conflicts::Latest);
        assert_eq!(values(&of_reader), some(&["new"]));
    }
}

#[test]
fn what_was_written_meanwhile_is_not_buried() {
    let mut harness = deleted(DeleteMode::After(Duration::from_secs(3)));
    harness.pass(1000);
    harness.stored(put("k", "meanwhile"));
    harness.pass(10_000);
    assert_eq!(values(&harness.get("k")), [None, Some("meanwhile".to_owned())].into());
}

#[test]
fn a_delete_that_has_not_seen_everything_leaves_a_tombstone_beside_the_rest() {
    for mode in [DeleteMode::Keep, DeleteMode::Immediate] {
        let mut harness = harness(mode, 1);
        harness.stored(put("k", "a"));
        harness.stored(delete("k", CausalContext::new()));
        assert_eq!(values(&harness.get("k")), [None, Some("a".to_owned())].into());
        assert!(!harness.get("k").is_dead());
    }
}

#[test]
fn many_deletes_are_all_buried_with_one_command_at_a_time() {
    let mut harness = harness(DeleteMode::After(Duration::from_secs(3)), 1);
    for number in 0..500 {
        harness.stored(delete(&number.to_string(), CausalContext::new()));
        harness.host.now_ms += 3;
        assert!(harness.later.len() <= 2, "the sweep and one burial");
    }
    harness.pass(3500);
    assert!(harness.fold().iter().all(|item| item.object.is_empty()));
    assert_eq!(harness.vnode.burials.waiting(), 0);
}

/// Restarts the vnode over the same store. It no longer knows which tombstones it must remove.
fn restart(harness: &mut Harness) {
    let (keyspace, host) = ringwork_core::module::keyspace::Keyspace::new(
        harness.store.open(&ringwork_core::module::store::KeyspaceId::Node).unwrap(),
    );
    host.listen(ringwork_core::module::testing::told::groups::<crate::kv::Kv>());
    harness.vnode =
        crate::kv::Kv::init(ringwork_core::ids::Partition(0), &harness.vnode.config, keyspace).unwrap();
    harness.keyspace = host;
    harness.later.clear();
    harness.start();
}

#[test]
fn a_tombstone_whose_vnode_has_ended_is_buried_by_a_sweep() {
    let mut harness = harness(DeleteMode::After(Duration::from_secs(3)), 1);
    let first_here = |key: &str| harness.place().is_first_for("kv", name(key).bytes());
    let mine = (0..).map(|n: u32| n.to_string()).find(|key| first_here(key)).unwrap();
    let others = (0..).map(|n: u32| n.to_string()).find(|key| !first_here(key)).unwrap();
    for key in [&mine, &others] {
        harness.stored(delete(key, CausalContext::new()));
    }
    restart(&mut harness);
    harness.pass(62_000);
    assert_eq!(harness.get(&mine).len(), 1, "not overdue yet");
    harness.pass(120_000);
    assert_eq!((harness.get(&mine).len(), harness.get(&others).len()), (0, 1));
    harness.pass(600_000);
    assert_eq!(harness.get(&others).len(), 0, "its first partition has not done it");
    harness.fold();
}

#[test]
fn after_its_time_a_history_is_forgotten_with_every_row_and_does_not_come_back_from_a_replica() {
    for mode in [DeleteMode::Keep, DeleteMode::Immediate, DeleteMode::After(Duration::from_secs(3))] {
        let mut one = deleted(mode);
        let mut two = harness(mode, 2);
        one.stored(put("alive", "x"));
        one.pass(10_000);
        for item in one.fold() {
            two.merge(item);
        }
        one.pass(9 * DAY_MS);
        assert_eq!(one.fold().len(), 2, "not yet");
        one.pass(2 * DAY_MS);
        assert_eq!(one.fold().len(), 1);
        assert_eq!(one.rows().len(), 4, "the other object, the horizon, and the flags of indexes and expiry");
        // The clock of the other replica is behind, so it still has everything, and a read would send it.
        for item in two.fold() {
            let expected = if item.object.is_dead() { Merged::Absorbed } else { Merged::Unchanged };
            assert_eq!(one.merge(item), expected);
        }
        two.pass(11 * DAY_MS);
        assert_eq!(one.fold(), two.fold());
        restart(&mut one);
        let late = delete("k", CausalContext::new());
        let mut elsewhere = Harness::with(KvConfig::default(), 3);
        elsewhere.stored(late);
        let dead = elsewhere.fold().pop().unwrap();
        assert_eq!(one.merge(dead), Merged::Absorbed, "the horizon stays over a restart");
        one.stored(put("k", "again"));
        assert_eq!(values(&one.get("k")), some(&["again"]));
    }
}

#[test]
fn a_horizon_from_a_clock_that_was_ahead_swallows_no_tombstone() {
    let mut harness = deleted(DeleteMode::Keep);
    let right_ms = harness.host.now_ms;
    let tombstone = harness.fold().pop().unwrap();
    harness.pass(11 * DAY_MS);
    assert_eq!(harness.merge(tombstone.clone()), Merged::Absorbed);

    harness.vnode.note_time(right_ms);
    assert_eq!(harness.merge(tombstone), Merged::Changed);
}

#[test]
fn more_than_a_turn_forgets_is_forgotten_in_several_and_none_is_left() {
    let mut harness = harness(DeleteMode::Immediate, 1);
    for number in 0..1000 {
        harness.stored(delete(&number.to_string(), CausalContext::new()));
        harness.host.now_ms += u64::from(number % 3 == 0 && !(300..700).contains(&number));
    }
    let last = harness.host.now_ms;
    harness.stored(Put { ..put("alive", "x") });
    harness.pass(10 * DAY_MS + 2 * 3600 * 1000);
    assert_eq!(harness.fold().len(), 1);
    assert_eq!(harness.rows().len(), 4);
    assert!(harness.host.now_ms > last);
}

#[test]
fn an_empty_vnode_stays_one_in_which_nothing_was_written() {
    let mut harness = harness(DeleteMode::Keep, 1);
    harness.pass(11 * DAY_MS);
    assert!(harness.rows().is_empty(), "what has rows counts as written, and a node with such joins nobody");
    harness.stored(put("k", "a"));
    let without = harness.rows().len();
    harness.pass(DAY_MS);
    assert_eq!(harness.rows().len(), without + 1, "the horizon");
}
