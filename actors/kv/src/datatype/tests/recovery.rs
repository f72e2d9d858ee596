//! Undelete and rollback of each data type, against a model that lists the updates which count.

use super::*;
use crate::counter::Counter;
use crate::harness::name;
use crate::recovery::Objects;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::{ClusterId, Dot, ReplicaId};
use ringwork_core::module::recovery::{Goal, Rules};

impl Replicas {
    fn add(&mut self, at: usize, number: u32) {
        // Long enough for a few of them to become a part.
        let member = format!("{number:1500}");
        match self.datatype {
            Datatype::Counter => _ = self.vnodes[at].run(KvCommand::Count(name("k"), 1 << number)),
            Datatype::Map => {
                let fields =
                    json!({ "n_counter": 1 << number, "s_set": { "add": member }, "r_register": member });
                self.update(at, json!({ "update": fields }));
            }
            _ => self.update(at, json!({ "add": member })),
        }
    }

    fn recovered(&mut self, saved: &[KvItem], goal: Goal) -> Option<KvItem> {
        let metadata = || Metadata::new(ClusterId([0; 16]));
        let mut rules = Objects::new(goal, metadata(), metadata());
        rules.compare(saved.first(), self.vnodes[0].fold().first()).unwrap().write
    }
}

proptest! {
    /// Steps are: 0 to 2 update at that replica, 3 delete, 4 undelete, 5 roll back, 6 undelete beside an update.
    #[test]
    fn recovery_follows_the_model(kind in 0..5usize, steps in prop::collection::vec(0..7usize, 1..12)) {
        let mut replicas = Replicas::new(Datatype::ALL[kind]);
        (0..4).for_each(|number| replicas.add(0, number));
        let saved = replicas.vnodes[0].fold();
        let mut model = BTreeSet::from_iter(0..4);

        for (number, step) in (4..).zip(steps) {
            (1..3).for_each(|other| replicas.send(0, other));
            replicas.vnodes.iter_mut().for_each(|vnode| vnode.host.now_ms += 10);
            let now_ms = replicas.vnodes[0].host.now_ms;
            let goal = if step == 5 { Goal::rollback(now_ms) } else { Goal::undelete(now_ms) };
            let write = (step > 3).then(|| replicas.recovered(&saved, goal)).flatten();

            match step {
                3 => {
                    let seen = replicas.vnodes[0].get("k").context();
                    replicas.vnodes[0].stored(delete("k", seen));
                    model.clear();
                }
                4 => {}
                5 => model.clear(),
                _ => {
                    replicas.add(step % 3, number);
                    replicas.send(step % 3, 0);
                    model.insert(number);
                }
            }
            if step > 3 {
                write.into_iter().for_each(|write| _ = replicas.vnodes[0].merge(write));
                model.extend(0..4);
                prop_assert!(replicas.recovered(&saved, goal).is_none(), "a second run writes again");
            }

            let mut expected = Replicas::new(replicas.datatype);
            model.iter().for_each(|number| expected.add(0, *number));
            prop_assert!(replicas.value(0) == expected.value(0), "it differs after step {}", number - 4);
        }
    }
}

#[test]
fn removed_members_are_not_undeleted() {
    let mut replicas = Replicas::new(Datatype::Set);
    replicas.update(0, json!({ "add": "a" }));
    let saved = replicas.vnodes[0].fold();

    replicas.update(0, json!({ "remove": "a", "add": "b" }));
    assert_eq!(replicas.recovered(&saved, Goal::undelete(0)), None);
}

#[test]
fn a_later_backup_adds_only_the_rest() {
    for datatype in Datatype::ALL {
        let mut replicas = Replicas::new(datatype);
        let backups = [1, 2].map(|number| {
            replicas.add(0, number);
            replicas.vnodes[0].fold()
        });
        let (expected, seen) = (replicas.value(0), replicas.vnodes[0].get("k").context());

        // In the second round the client repeats its delete.
        for _ in 0..2 {
            replicas.vnodes[0].stored(delete("k", seen.clone()));
            for saved in &backups {
                let write = replicas.recovered(saved, Goal::undelete(0));
                write.into_iter().for_each(|write| _ = replicas.vnodes[0].merge(write));
            }
            assert!(replicas.value(0) == expected, "{datatype:?}");
        }
    }
}

impl Replicas {
    /// Enough small updates for a vnode to sum up the first ones. They make the value 1 larger.
    fn be_busy(&mut self, at: usize) {
        for number in 0..50 {
            match self.datatype {
                Datatype::Map => self.update(at, json!({ "update": { "n_counter": number / 49 } })),
                _ => self.update(at, json!({ "add": format!("busy {at}") })),
            }
        }
    }

    fn number(&mut self, at: usize) -> u64 {
        let value = self.value(at);
        value.as_u64().or(value["n_counter"].as_u64()).unwrap_or(0)
    }
}

#[test]
fn a_busy_value_is_rolled_back() {
    for (datatype, saved_number) in
        [Datatype::Map, Datatype::HyperLogLog].map(|of| [(of, 0), (of, 1)]).concat()
    {
        let mut replicas = Replicas::new(datatype);
        (0..saved_number).for_each(|_| replicas.add(0, 0));
        let saved = replicas.vnodes[0].fold();
        (10..20).for_each(|number| replicas.add(0, number));
        replicas.send(0, 1);

        let goal = Goal::rollback(replicas.vnodes[0].host.now_ms + 5);
        let write = replicas.recovered(&saved, goal).unwrap();
        replicas.vnodes.iter_mut().for_each(|vnode| vnode.host.now_ms += 10);
        replicas.be_busy(0);
        replicas.vnodes[1].merge(write);
        replicas.be_busy(1);
        replicas.send(1, 0);
        let after = replicas.number(0);
        assert!((1..=2).contains(&(after - saved_number)), "{datatype:?} is {after}");

        // A fallback has neither the wrong value nor the rollback.
        replicas.add(2, 0);
        replicas.be_busy(2);
        replicas.send(2, 0);
        let repeated = if datatype == Datatype::Map { 0 } else { saved_number };
        assert_eq!(replicas.number(0), after + 2 - repeated, "{datatype:?}");
    }
}

#[test]
fn a_sum_that_outlasted_its_delete_is_not_doubled() {
    let mut replicas = Replicas::new(Datatype::Map);
    replicas.add(0, 10);
    let (saved, seen) = (replicas.vnodes[0].fold(), replicas.vnodes[0].get("k").context());
    replicas.update(0, json!({ "update": { "other_counter": 1 } }));
    replicas.be_busy(0);
    replicas.vnodes[0].stored(delete("k", seen));

    let write = replicas.recovered(&saved, Goal::undelete(0)).unwrap();
    replicas.vnodes[0].merge(write);
    assert_eq!(replicas.number(0), 1025);
}

/// Steps are: `+` update, `b` back up, `d` delete, `u` undelete, `r` roll back. A digit names the update or backup.
fn value_after(datatype: Datatype, steps: &str) -> Json {
    let (mut replicas, mut backups) = (Replicas::new(datatype), Vec::new());
    for step in steps.split(' ') {
        replicas.vnodes[0].host.now_ms += 10;
        let (now_ms, seen) = (replicas.vnodes[0].host.now_ms, replicas.vnodes[0].get("k").context());
        match step.split_at(1) {
            ("+", number) => replicas.add(0, number.parse().unwrap()),
            ("b", _) => backups.push(replicas.vnodes[0].fold()),
            ("d", _) => _ = replicas.vnodes[0].stored(delete("k", seen)),
            (kind, number) => {
                let goal = if kind == "r" { Goal::rollback(now_ms) } else { Goal::undelete(now_ms) };
                let write = replicas.recovered(&backups[number.parse::<usize>().unwrap()], goal);
                write.into_iter().for_each(|write| _ = replicas.vnodes[0].merge(write));
            }
        }
    }
    replicas.value(0)
}

#[test]
fn several_backups_count_each_update_once() {
    for steps in [
        "+1 b +2 b d r1 u0",
        "+1 b +2 b d u1 u0",
        "+1 b +2 b d r0 u1",
        "+1 b d +2 b u0 r1 u0",
        "+1 b d +2 b d u1 u0 u1",
        "+1 b d +2 u0 b +3 r1 u0",
        "+1 b d +2 u0 b d u0 u1",
    ] {
        for datatype in Datatype::ALL {
            assert!(value_after(datatype, steps) == value_after(datatype, "+1 +2"), "{datatype:?}: {steps}");
        }
    }
}

#[test]
fn a_part_that_came_back_twice_counts_once() {
    for steps in ["+1 b +2 b d u0 d u1 b d u2 u1", "+1 b +2 b r0 r1 b d u1 u2", "+1 b +2 b r0 r1 b d u2 u1"] {
        assert_eq!(value_after(Datatype::Counter, steps), 6, "{steps}");
    }
}

#[test]
fn any_recoveries_count_each_addition_once() {
    let mut draw = ringwork_core::module::testing::Draw::from_seed(1);
    for _ in 0..20_000 {
        let (mut counter, mut model, mut backups) = (Counter::default(), BTreeSet::new(), Vec::new());
        for step in 0..30 {
            match (draw.below(8), draw.pick(&backups).cloned()) {
                (0 | 1, _) => backups.push((counter.clone(), model.clone())),
                (2, _) => (counter, model) = (counter.cleared(), BTreeSet::new()),
                (3 | 4, Some((saved, its))) => (counter, model) = (counter.cleared().undeleted(&saved), its),
                (5 | 6, Some((saved, its))) => (counter, model) = (counter.undeleted(&saved), &model | &its),
                _ => {
                    let amount = if draw.one_in(3) { -1 << step } else { 1i64 << step };
                    counter.add(amount, Dot { actor: ReplicaId(1 + draw.below(2)), counter: 1 }).unwrap();
                    model.insert(amount);
                }
            }
            assert_eq!(counter.value(), model.iter().sum::<i64>().into());
        }
    }
}
