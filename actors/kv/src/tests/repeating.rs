//! Tests of writes that are delayed, that two vnodes do for one request, and that a client repeats with its key.

use crate::command::{Add, KvCommand, KvReply, Put, PutRefusal, PutReply, Stored, Write};
use crate::counter::Counter;
use crate::harness::{Harness, delete, name, put, some, values};
use crate::kv::{Kv, KvConfig};
use crate::object::{Conflicts, Object};
use crate::operation::{Operation, OperationKey};
use crate::props::PutRules;
use proptest::collection::vec;
use proptest::prelude::*;
use ringwork_core::clock::hybrid::{HybridTime, Stamp};
use ringwork_core::ids::{Boot, NodeId};
use ringwork_core::module::vnode::Vnode;
use std::collections::BTreeSet;

/// A request that a node has received this number of milliseconds after the beginning.
fn requested(at_ms: u64) -> Operation {
    let time = HybridTime::at_ms(1_000_000_000 + at_ms);
    Operation::of(Stamp { time, node: NodeId([9; 16]), boot: Boot(1) })
}

fn run(harness: &mut Harness, command: KvCommand) -> PutReply {
    match harness.try_run(command).unwrap() {
        Some(KvReply::Put(reply)) => reply,
        other => panic!("{other:?}"),
    }
}

fn write(conflicts: Conflicts, operation: Operation, put: Put) -> KvCommand {
    let put = Put { rules: PutRules { conflicts }, ..put };
    KvCommand::Write(Box::new(Write { put, operation }))
}

fn stored(reply: PutReply) -> Stored {
    match reply {
        PutReply::Stored(stored) => stored,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_write_that_comes_late_does_not_replace_what_was_written_after_it() {
    for conflicts in [Conflicts::Latest, Conflicts::Overwrite] {
        let mut harness = Harness::new();
        stored(run(&mut harness, write(conflicts, requested(9), put("k", "newer"))));
        let late = run(&mut harness, write(conflicts, requested(1), put("k", "older")));
        assert!(matches!(late, PutReply::Overtaken { latest, .. } if latest == requested(9).at));
        assert_eq!(values(&harness.get("k")), some(&["newer"]));

        // This also holds if the newer write is a delete whose tombstone was removed.
        let context = harness.get("k").context();
        stored(run(&mut harness, write(conflicts, requested(20), delete("k", context))));
        harness.start();
        harness.pass(60_000);
        let late = run(&mut harness, write(conflicts, requested(10), put("k", "older")));
        assert!(matches!(late, PutReply::Overtaken { .. }), "{late:?}");
        assert!(harness.get("k").is_dead());
    }
}

#[test]
fn who_has_seen_what_stands_replaces_it_whatever_the_clocks_say() {
    let mut harness = Harness::new();
    stored(run(&mut harness, write(Conflicts::Latest, requested(500), put("k", "a"))));
    let seen = harness.get("k").context();
    let slow_clock = write(Conflicts::Latest, requested(1), Put { seen, ..put("k", "b") });
    stored(run(&mut harness, slow_clock));
    assert_eq!(values(&harness.get("k")), some(&["b"]));
    assert!(harness.get("k").latest() > requested(500).at);
}

/// Two vnodes have done the same write. Their joined state has one value, or none if the value was replaced in the
/// meantime.
#[test]
fn a_write_that_two_vnodes_have_done_is_one_value() {
    let (mut slow, mut quick) =
        (Harness::with(KvConfig::default(), 1), Harness::with(KvConfig::default(), 2));
    let command = write(Conflicts::Siblings, requested(1), put("k", "a"));
    let again = Kv::again(&command).unwrap();
    stored(run(&mut slow, command));
    stored(run(&mut quick, again));
    let mut joined = slow.get("k");
    joined.join(&quick.get("k"));
    assert_eq!(values(&joined.clone().shown(Conflicts::Siblings)), some(&["a"]));

    // A client that has seen the value of the quick vnode replaces it, and the slow one appears later.
    let seen = quick.get("k").shown(Conflicts::Siblings).context();
    stored(run(&mut quick, write(Conflicts::Siblings, requested(5), Put { seen, ..put("k", "b") })));
    joined.join(&quick.get("k"));
    let shown = joined.shown(Conflicts::Siblings);
    assert_eq!(values(&shown), some(&["b"]));
    assert!(
        shown.siblings().all(|sibling| sibling.content.metadata.is_empty()),
        "it shows what it remembers"
    );
    // The same if the slow one answered first, and a client replaced the value that it had written.
    let (mut slow, mut quick) =
        (Harness::with(KvConfig::default(), 1), Harness::with(KvConfig::default(), 2));
    let command = write(Conflicts::Siblings, requested(10), put("k", "a"));
    stored(run(&mut quick, Kv::again(&command).unwrap()));
    stored(run(&mut slow, command));
    let seen = slow.get("k").context();
    stored(run(&mut slow, write(Conflicts::Siblings, requested(15), Put { seen, ..put("k", "b") })));
    let mut joined = slow.get("k");
    joined.join(&quick.get("k"));
    assert_eq!(values(&joined.shown(Conflicts::Siblings)), some(&["b"]));

    // Two writes of two clients remain two values, even if these are equal.
    stored(run(&mut quick, write(Conflicts::Siblings, requested(6), put("k", "b"))));
    assert_eq!(quick.get("k").shown(Conflicts::Siblings).len(), 2);

    // A replica has both values. A client that has seen only that of the slow vnode replaces both of them there.
    let (mut slow, mut quick) =
        (Harness::with(KvConfig::default(), 1), Harness::with(KvConfig::default(), 2));
    let command = write(Conflicts::Siblings, requested(20), put("k", "a"));
    stored(run(&mut quick, Kv::again(&command).unwrap()));
    stored(run(&mut slow, command));
    let seen = slow.get("k").context();
    quick.merge(slow.fold().pop().unwrap());
    stored(run(&mut quick, write(Conflicts::Siblings, requested(21), put("k", "x"))));
    stored(run(&mut quick, write(Conflicts::Siblings, requested(25), Put { seen, ..put("k", "b") })));
    let shown = quick.get("k").shown(Conflicts::Siblings);
    assert_eq!(values(&shown), [Some("b".to_owned()), Some("x".to_owned())].into());
}

/// A vnode has done a write late, and no other one has received it. Elsewhere the value was deleted, and its tombstone
/// was removed.
#[test]
fn a_write_that_several_vnodes_were_asked_for_does_not_come_back_after_a_delete() {
    for conflicts in [Conflicts::Siblings, Conflicts::Latest, Conflicts::Overwrite] {
        let (mut first, mut late) =
            (Harness::with(KvConfig::default(), 1), Harness::with(KvConfig::default(), 2));
        first.start();
        let command = write(conflicts, requested(1), put("k", "a"));
        let again = Kv::again(&command).unwrap();
        stored(run(&mut first, command));
        run(&mut first, again.clone());
        let seen = first.get("k").context();
        stored(run(&mut first, write(conflicts, requested(2), delete("k", seen))));
        first.pass(120_000);
        stored(run(&mut late, again));
        first.merge(late.fold().pop().unwrap());
        assert!(first.get("k").shown(conflicts).is_dead(), "{conflicts:?}");
        if conflicts != Conflicts::Siblings {
            assert!(first.get("k").outline().is_dead_in(conflicts), "{conflicts:?}");
        }
        stored(run(&mut first, write(conflicts, requested(200_000), put("k", "new"))));
        assert!(values(&first.get("k").shown(conflicts)).contains(&Some("new".to_owned())));
    }
}

#[test]
fn replicas_that_know_more_and_less_of_a_repeated_write_become_the_same() {
    let (mut one, mut two) = (Harness::with(KvConfig::default(), 1), Harness::with(KvConfig::default(), 2));
    let command = write(Conflicts::Siblings, requested(1), put("k", "a"));
    let again = Kv::again(&command).unwrap();
    stored(run(&mut one, command));
    two.merge(one.fold().pop().unwrap());
    stored(run(&mut one, again));
    assert_ne!(one.fold(), two.fold());
    let (of_one, of_two) = (one.fold().pop().unwrap(), two.fold().pop().unwrap());
    one.merge(of_two);
    two.merge(of_one);
    assert_eq!(one.fold(), two.fold());
}

#[test]
fn a_client_that_repeats_a_write_under_its_key_writes_once() {
    let mut harness = Harness::new();
    let keyed = |at_ms, key: &str| Operation { key: Some(OperationKey::of(key)), ..requested(at_ms) };
    stored(run(&mut harness, write(Conflicts::Latest, keyed(1, "one"), put("k", "a"))));
    let object = harness.get("k");
    stored(run(&mut harness, write(Conflicts::Latest, keyed(2, "one"), put("k", "a"))));
    assert_eq!(harness.get("k"), object, "the second attempt changed something");
    assert_eq!(harness.replicated.last().unwrap().object, object, "replicas may lack it");
    let other = run(&mut harness, write(Conflicts::Latest, keyed(3, "one"), put("k", "b")));
    assert_eq!(other, PutReply::Refused(PutRefusal::KeyReused));

    // The key is remembered after the value was replaced, and after it was deleted.
    stored(run(&mut harness, write(Conflicts::Latest, requested(4), put("k", "c"))));
    stored(run(&mut harness, write(Conflicts::Latest, keyed(5, "one"), put("k", "a"))));
    assert_eq!(values(&harness.get("k").shown(Conflicts::Latest)), some(&["c"]));
    let seen = harness.get("k").context();
    stored(run(&mut harness, write(Conflicts::Latest, keyed(6, "two"), delete("k", seen))));
    assert!(harness.get("k").has_deleted(OperationKey::of("two")));
    assert!(!harness.get("k").has_deleted(OperationKey::of("one")));
}

fn add(harness: &mut Harness, amount: i64, operation: Operation) {
    stored(run(harness, KvCommand::Add(Box::new(Add { name: name("n"), amount, operation }))));
    let replicated = harness.replicated.last().unwrap().object.clone();
    assert_eq!(replicated, harness.get("n"), "it is read back as it was told");
}

fn sum(harness: &mut Harness) -> i128 {
    let object = harness.get("n");
    let value = |object: &Object| Counter::of(object).unwrap().map_or(0, |counter| counter.value());
    assert_eq!(
        value(&object.clone().shown(Conflicts::Siblings)),
        value(&object),
        "a reader is shown something else"
    );
    value(&object)
}

#[test]
fn an_addition_under_a_key_counts_once() {
    let mut harness = Harness::new();
    let operation = |at_ms| Operation { key: Some(OperationKey::of("k")), ..requested(at_ms) };
    add(&mut harness, 5, operation(1));
    for at_ms in 2..60 {
        add(&mut harness, 1, requested(at_ms));
    }
    add(&mut harness, 5, operation(90));
    assert_eq!(sum(&mut harness), 63);
}

fn keyed(key: u64, at_ms: u64) -> Operation {
    Operation { key: Some(OperationKey::of(&key.to_string())), ..requested(at_ms) }
}

#[test]
fn a_key_counts_once_at_several_vnodes() {
    let mut all = [1, 2, 3].map(|replica_id| Harness::with(KvConfig::default(), replica_id));
    (1..).zip(&mut all).for_each(|(at_ms, harness)| add(harness, -5, keyed(0, at_ms)));

    for (ones, (from, to)) in (0..).zip([(0, 1), (1, 2), (2, 0)]) {
        all[from].fold().into_iter().for_each(|item| _ = all[to].merge(item));
        assert_eq!(sum(&mut all[to]), i128::from(ones) - 5);
        add(&mut all[to], 1, requested(10 + ones));
    }
}

#[test]
fn earlier_releases_read_a_key_once() {
    let mut joined = Counter::default();
    for replica_id in 1..=3 {
        let mut harness = Harness::with(KvConfig::default(), replica_id);
        add(&mut harness, 5, Operation { again: replica_id == 3, ..keyed(0, replica_id.into()) });
        joined.join(&Counter::of(&harness.fold()[0].object).unwrap().unwrap());
    }
    assert_eq!(joined.value(), 5);

    // An old vnode that knows the key cancels the request that it is asked to repeat.
    joined.cancel(keyed(0, 2).entry());
    assert_eq!(joined.value(), 5);
}

#[test]
fn keys_without_receipts_leave_a_counter_small() {
    let [mut full, mut empty] = [1, 2].map(|replica_id| Harness::with(KvConfig::default(), replica_id));
    (0..1000).for_each(|key| add(&mut full, 1, keyed(key, key)));
    add(&mut full, 1, keyed(0, 1500));
    add(&mut empty, 1, Operation { again: true, ..keyed(998, 998) });
    add(&mut empty, 1, keyed(999, 2000));

    empty.fold().into_iter().for_each(|item| _ = full.merge(item));
    assert_eq!(sum(&mut full), 1000);
    assert!(full.fold()[0].object.bytes() < 10_000);
}

#[test]
fn a_receipt_outlasts_the_keys_of_its_object() {
    let mut harness = Harness::new();
    for at_ms in 0..200 {
        let operation = keyed(at_ms % 100, at_ms);
        let name = name("n").receipt(operation.key.unwrap()).unwrap();
        run(&mut harness, KvCommand::Add(Box::new(Add { name, amount: 1, operation })));
    }
    assert_eq!(sum(&mut harness), 100);

    harness.start();
    (0..12).for_each(|_| harness.pass(24 * 3_600_000));
    assert_eq!(harness.fold().len(), 1, "receipts are forgotten with deletions");
}

#[test]
fn a_second_vnode_refuses_an_addition() {
    let add = KvCommand::Add(Box::new(Add { name: name("n"), amount: 5, operation: requested(1) }));
    assert!(Harness::new().try_run(Kv::again(&add).unwrap()).is_err());
}

/// A vnode that was also asked does the addition after all others have forgotten it.
#[test]
fn an_addition_that_was_settled_counts_once_however_late_another_vnode_does_it() {
    let (mut first, mut late) = (Harness::with(KvConfig::default(), 1), Harness::repeating(2));
    let again = |operation| Operation { again: true, ..operation };
    add(&mut first, 5, requested(1));
    add(&mut first, 5, again(requested(1)));
    assert_eq!(sum(&mut first), 5);
    (2..100).for_each(|at_ms| add(&mut first, 1, requested(at_ms)));
    add(&mut late, 5, again(requested(1)));
    assert_eq!(sum(&mut late), 5);
    for item in first.fold() {
        late.merge(item);
    }
    assert_eq!(sum(&mut late), 103);
    late.pass(60_000);
    let add = Add { name: name("n"), amount: 5, operation: again(requested(1)) };
    assert!(late.try_run(KvCommand::Add(Box::new(add))).is_err(), "it is much too late");
}

proptest! {
    /// Nodes of an earlier release have received one key twice, and each asks all vnodes.
    #[test]
    fn a_key_counts_once_during_an_upgrade(steps in vec((0usize..3, 0usize..5), 0..12)) {
        let mut all = [1, 2, 3].map(|replica_id| Harness::with(KvConfig::default(), replica_id));
        for (at, what) in steps.into_iter().chain([(0, 3), (0, 1), (0, 2)]) {
            match what {
                0..3 => all[what].fold().into_iter().for_each(|item| _ = all[at].merge(item)),
                _ => add(&mut all[at], 5, Operation { again: at > 0, ..keyed(0, what as u64) }),
            }
        }
        prop_assert_eq!(sum(&mut all[0]), 5);
    }

    /// Vnodes do additions in any order, some of them for requests that another vnode was also asked to do, and
    /// exchange states. Every request is counted once.
    #[test]
    fn an_addition_that_several_vnodes_were_asked_for_counts_once(
        steps in vec((0usize..3, 0usize..3, 0u64..8, -5i64..6, any::<bool>()), 1..40),
    ) {
        let mut harnesses: Vec<Harness> = (1..4).map(Harness::repeating).collect();
        let mut asked: Vec<Option<(i64, usize)>> = vec![None; 8];
        // For a busy counter, each vnode has done more additions than an object remembers.
        for (at, harness) in harnesses.iter_mut().enumerate() {
            (0..40).for_each(|number| add(harness, 1, requested(100 + 40 * at as u64 + number)));
        }
        for (at, from, request, amount, merges) in steps {
            if merges && at != from {
                for item in harnesses[from].fold() {
                    harnesses[at].merge(item);
                }
                continue;
            }
            // The first vnode is asked without `again`, all others with it.
            let (amount, first) = *asked[request as usize].get_or_insert((amount, at));
            let operation = Operation { again: at != first, ..requested(request) };
            if amount != 0 {
                add(&mut harnesses[at], amount, operation);
            }
        }
        let all: Vec<_> = harnesses.iter().flat_map(|harness| harness.fold()).collect();
        for item in all {
            harnesses[0].merge(item);
        }
        let expected: i64 = 120 + asked.iter().flatten().map(|(amount, _)| amount).sum::<i64>();
        prop_assert_eq!(sum(&mut harnesses[0]), i128::from(expected));
        // The next addition stores what was detected.
        add(&mut harnesses[0], 7, requested(999));
        prop_assert_eq!(sum(&mut harnesses[0]), i128::from(expected) + 7);
    }

    /// Clients write after reading from some replica. Each write is done by one or several replicas, early or late,
    /// while replicas exchange states. In the end, exactly those values are left that no later writer had seen.
    #[test]
    fn writes_that_several_vnodes_do_replace_what_their_writers_have_seen_and_nothing_else(
        steps in vec((0usize..4, 0usize..3, 0usize..3, 0usize..12), 1..40),
    ) {
        let mut harnesses: Vec<Harness> = (1..4).map(|id| Harness::with(KvConfig::default(), id)).collect();
        let mut asked: Vec<(KvCommand, BTreeSet<Option<String>>)> = Vec::new();
        let mut reads: Vec<Object> = Vec::new();
        for (what, at, other, number) in steps {
            match what {
                0 => {
                    reads.push(harnesses[other].get("k"));
                    // Some clients write long after their read.
                    let read = reads[reads.len().saturating_sub(1 + number / 4)].clone();
                    let shown = read.clone().shown(Conflicts::Siblings);
                    let text = asked.len().to_string();
                    let write = Put { seen: shown.context(), read: Some(read), ..put("k", &text) };
                    let write = self::write(Conflicts::Siblings, requested(asked.len() as u64), write);
                    asked.push((write.clone(), values(&shown)));
                    let left = stored(run(&mut harnesses[at], write)).object.unwrap();
                    prop_assert!(values(&left).contains(&Some(text.clone())), "{text} is not in {left:?}");
                }
                // Another replica is asked to do the write, with `again`.
                1 if !asked.is_empty() => {
                    let (write, _) = &asked[number % asked.len()];
                    stored(run(&mut harnesses[at], Kv::again(write).unwrap()));
                }
                _ => {
                    for item in harnesses[other].fold() {
                        harnesses[at].merge(item);
                    }
                }
            }
        }
        for item in harnesses[1].fold().into_iter().chain(harnesses[2].fold()) {
            harnesses[0].merge(item);
        }
        let seen: BTreeSet<_> = asked.iter().flat_map(|(_, seen)| seen.clone()).collect();
        let left: BTreeSet<_> = (0..asked.len()).map(|number| Some(number.to_string())).collect();
        let expected: BTreeSet<_> = left.difference(&seen).cloned().collect();
        prop_assert_eq!(values(&harnesses[0].get("k").shown(Conflicts::Siblings)), expected);
    }
}
