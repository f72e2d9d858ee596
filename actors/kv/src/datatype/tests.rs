//! The laws of the data types: replicas that update, delete and exchange objects agree with a simple model, in which a
//! removal covers the additions that its replica knows of.

mod recovery;

use super::*;
use crate::command::{KvCommand, KvReply, Write};
use crate::harness::{Harness, delete, put};
use proptest::prelude::*;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::module::vnode::Vnode;
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;

struct Replicas {
    datatype: Datatype,
    vnodes: Vec<Harness>,
    requests: u64,
}

impl Replicas {
    fn new(datatype: Datatype) -> Self {
        Self { datatype, vnodes: (1..=3).map(Harness::repeating).collect(), requests: 0 }
    }

    /// A request by a client that has just read from replica `at`.
    fn request(&mut self, at: usize, update: Json) -> Write {
        let (update, _) = Update::from_json(self.datatype, update).unwrap();
        let mut content = Change::new(self.datatype, &update, 14).unwrap().to_content().unwrap();
        Lookup::Remove.ask_in(&mut content);
        Change::ask_for_history(&mut content);
        self.requests += 1;
        let time = HybridTime(HybridTime::at_ms(self.vnodes[at].host.now_ms).0 + self.requests);
        let operation = Operation { at: time, name: self.requests, again: false, key: None };
        Write { put: Put { content, seen: self.vnodes[at].get("k").context(), ..put("k", "") }, operation }
    }

    fn run(&mut self, at: usize, write: &Write, again: bool) -> PutReply {
        let write = Write { operation: Operation { again, ..write.operation }, ..write.clone() };
        let KvReply::Put(reply) = self.vnodes[at].run(KvCommand::Write(Box::new(write))) else { panic!() };
        reply
    }

    fn update(&mut self, at: usize, update: Json) {
        let write = self.request(at, update);
        assert!(matches!(self.run(at, &write, false), PutReply::Stored(_)));
    }

    fn has(&mut self, at: usize, member: &str) -> bool {
        let mut write = self.request(at, json!({ "remove": member }));
        Lookup::Test.ask_in(&mut write.put.content);
        let PutReply::Refused(refusal) = self.run(at, &write, false) else { panic!("a test has written") };
        refusal == Lookup::PRESENT
    }

    fn send(&mut self, from: usize, to: usize) {
        self.vnodes[from].fold().into_iter().for_each(|item| _ = self.vnodes[to].merge(item));
    }

    /// Passes on what the last write has sent. Returns false if the replica lacks parts for it.
    fn replicate(&mut self, from: usize, to: usize) -> bool {
        let item = self.vnodes[from].replicated.last().unwrap().clone();
        let (_, objection) = self.vnodes[to].vnode.merge_or_object(item).unwrap();
        self.vnodes[to].end_turn();
        objection != Some(KvReply::Object(None))
    }

    fn value(&mut self, at: usize) -> Json {
        self.datatype.value_of(&self.vnodes[at].get("k")).unwrap().map_or(Json::Null, |value| value.to_json())
    }
}

/// The additions and the removed additions that a replica knows of, each with its member or amount and its number.
type Model = (BTreeSet<(u8, u64)>, BTreeSet<(u8, u64)>);

/// Steps are: the replica, what it does, and a member.
fn check_against_model(
    datatype: Datatype,
    steps: Vec<(usize, usize, u8)>,
    (add, remove): (impl Fn(u8) -> Json, impl Fn(u8) -> (Json, bool)),
    check: impl Fn(Json, Vec<u8>),
) {
    let (mut replicas, mut models) = (Replicas::new(datatype), vec![Model::default(); 3]);
    for (number, (at, what, member)) in (0..).zip(steps) {
        let (added, removed) = &mut models[at];
        match what {
            3..=5 => {
                replicas.update(at, add(member));
                added.insert((member, number));
            }
            6 => {
                let (update, covers_all) = remove(member);
                replicas.update(at, update);
                removed.extend(added.iter().filter(|(of, _)| covers_all || *of == member));
            }
            7 => {
                let seen = replicas.vnodes[at].get("k").context();
                replicas.vnodes[at].stored(delete("k", seen));
                replicas.vnodes[at].pass(10_000);
                removed.extend(added.iter());
            }
            from => {
                replicas.send(from, at);
                let (added, removed) = models[from].clone();
                models[at].0.extend(added);
                models[at].1.extend(removed);
            }
        }
        check(
            replicas.value(at),
            models[at].0.difference(&models[at].1).map(|(member, _)| *member).collect(),
        );
    }
}

/// Some members are long, so that sets get parts.
fn text(member: u8) -> String {
    member.to_string().repeat(if member > 1 { 2500 } else { 1 })
}

fn same_members(found: &Json, mut expected: Vec<u8>) {
    expected.dedup();
    let expected: Vec<Json> = expected.iter().map(|member| json!(text(*member))).collect();
    assert_eq!(found.as_array().cloned().unwrap_or_default(), expected);
}

fn steps(kinds: usize) -> impl Strategy<Value = Vec<(usize, usize, u8)>> {
    prop::collection::vec((0..3usize, 0..kinds, 1..4u8), 0..30)
}

fn nested(field: &str, update: Json) -> Json {
    json!({ "update": { "outer_map": { "update": { field: update } } } })
}

proptest! {
    #[test]
    fn sets_are_lawful(steps in steps(8)) {
        let add = |member: u8| json!({ "add": text(member) });
        let remove = |member: u8| (json!({ "remove": text(member) }), false);
        check_against_model(Datatype::Set, steps, (add, remove), |found, expected| same_members(&found, expected));
    }

    #[test]
    fn grow_only_sets_and_estimates_are_lawful(steps in steps(6)) {
        let updates = (|member: u8| json!({ "add": text(member) }), |_| (Json::Null, false));
        let same = |found: Json, expected| same_members(&found, expected);
        check_against_model(Datatype::GrowOnlySet, steps.clone(), updates, same);
        check_against_model(Datatype::HyperLogLog, steps, updates, |found, expected| {
            assert_eq!(found.as_u64().unwrap_or(0), BTreeSet::from_iter(expected).len() as u64);
        });
    }

    #[test]
    fn fields_of_maps_are_lawful(steps in steps(8)) {
        let remove_map = |_| (json!({ "remove": "outer_map" }), true);
        let add = |member: u8| nested("s_set", json!({ "add": text(member) }));
        check_against_model(Datatype::Map, steps.clone(), (add, remove_map), |found, expected| {
            same_members(&found["outer_map"]["s_set"], expected);
        });
        let add = |amount| nested("n_counter", json!(amount));
        check_against_model(Datatype::Map, steps.clone(), (add, remove_map), |found, expected| {
            let sum: u64 = expected.into_iter().map(u64::from).sum();
            assert_eq!(found["outer_map"]["n_counter"].as_u64().unwrap_or(0), sum);
        });
        let updates = (|_| nested("f_flag", json!("enable")), |_| (nested("f_flag", json!("disable")), true));
        check_against_model(Datatype::Map, steps, updates, |found, expected| {
            assert_eq!(found["outer_map"]["f_flag"] == true, !expected.is_empty());
        });
    }
}

#[test]
fn the_later_assignment_wins_in_any_order() {
    let mut replicas = Replicas::new(Datatype::Map);
    let [early, late] =
        ["early", "late"].map(|text| replicas.request(0, json!({ "update": { "r_register": text } })));
    replicas.run(0, &late, false);
    replicas.run(0, &early, false);
    replicas.run(1, &early, true);
    replicas.send(0, 1);
    assert_eq!([replicas.value(0), replicas.value(1)], [0, 1].map(|_| json!({ "r_register": "late" })));
}

#[test]
fn an_update_at_two_replicas_counts_once_and_stays_removed() {
    let update = json!({ "update": { "n_counter": 5, "s_set": { "add": "a" } } });
    for is_removed in [false, true] {
        let mut replicas = Replicas::new(Datatype::Map);
        let write = replicas.request(0, update.clone());
        replicas.run(1, &write, true);
        if is_removed {
            replicas.update(1, json!({ "remove": ["n_counter", "s_set"] }));
        }

        // The first replica does it late, and knows of nothing else.
        replicas.run(0, &write, false);
        replicas.send(0, 1);
        let expected = if is_removed { json!({}) } else { json!({ "n_counter": 5, "s_set": ["a"] }) };
        assert_eq!(replicas.value(1), expected);
    }
}

#[test]
fn a_late_copy_of_a_deleted_update_brings_nothing_back() {
    let add = |member: &str| json!({ "add": member });
    for (datatype, one) in [(Datatype::HyperLogLog, json!(1)), (Datatype::Set, json!(["c"]))] {
        let mut replicas = Replicas::new(datatype);
        replicas.update(0, add("a"));
        replicas.send(0, 1);
        let write = replicas.request(0, add("b"));
        replicas.run(0, &write, true);
        let seen = replicas.vnodes[0].get("k").context();
        replicas.vnodes[0].stored(delete("k", seen));

        replicas.vnodes[1].pass(500);
        replicas.run(1, &write, false);
        replicas.send(0, 2);
        replicas.send(1, 2);
        assert_eq!(replicas.value(2), Json::Null);

        replicas.update(0, add("c"));
        replicas.send(1, 0);
        assert_eq!(replicas.value(0), one);
    }
}

#[test]
fn a_deleted_counter_keeps_only_what_came_later() {
    let mut replicas = Replicas::new(Datatype::Counter);
    let count = |replicas: &mut Replicas, at: usize, (amount, name), again| {
        let at_ms = replicas.vnodes[at].host.now_ms;
        let operation = Operation { at: HybridTime::at_ms(at_ms), name, again, key: None };
        let add = crate::command::Add { name: put("k", "").name, amount, operation };
        replicas.vnodes[at].run(KvCommand::Add(Box::new(add)));
    };
    count(&mut replicas, 0, (10, 101), false);
    replicas.send(0, 1);
    count(&mut replicas, 0, (5, 102), true);
    let (before, seen) = (replicas.vnodes[0].get("k"), replicas.vnodes[0].get("k").context());
    replicas.vnodes[0].stored(delete("k", seen));
    replicas.vnodes[0].pass(10_000);
    replicas.send(0, 2);

    // A late copy of an addition that was deleted, then a new one at a replica that has missed the delete.
    count(&mut replicas, 1, (5, 102), false);
    replicas.send(1, 0);
    assert_eq!(replicas.value(0), Json::Null);
    count(&mut replicas, 1, (-3, 103), false);
    count(&mut replicas, 0, (1, 104), false);
    replicas.send(1, 0);
    assert_eq!(replicas.value(0), json!(-2));

    // An import brings it back.
    replicas.vnodes[2].stored(Put { content: joined_content(&before).unwrap().unwrap(), ..put("k", "") });
    assert_eq!(replicas.value(2), json!(15));
}

#[test]
fn repeated_updates_do_not_grow_the_state() {
    let mut replicas = Replicas::new(Datatype::Map);
    let mut size_after = |updates| {
        (0..updates).for_each(|_| {
            replicas.update(0, json!({ "update": { "n_counter": 1, "s_set": { "add": "a" } } }))
        });
        replicas.vnodes[0].get("k").bytes()
    };
    let (early, late) = (size_after(200), size_after(300));
    assert_eq!(early, late);
    assert_eq!(replicas.value(0)["n_counter"], 500);
}

#[test]
fn the_size_of_a_set_follows_its_members() {
    let mut replicas = Replicas::new(Datatype::Set);
    let halves = [0..1000, 1000..2000].map(|half| Vec::from_iter(half.map(|number: u32| number.to_string())));
    let mut sizes = (0..50).map(|round| {
        replicas.update(0, json!({ "add_all": halves[round % 2] }));
        replicas.vnodes[0].get("k").bytes()
    });

    let whole_bytes = sizes.nth(1).unwrap();
    assert!(sizes.max().unwrap() < 5 * whole_bytes);
    assert_eq!(replicas.value(0).as_array().unwrap().len(), 2000);
}

#[test]
fn the_size_of_a_map_follows_its_counters() {
    let mut replicas = Replicas::new(Datatype::Map);
    let fields: serde_json::Map<_, _> =
        (0..200).map(|number| (format!("n{number}_counter"), json!(1))).collect();
    replicas.update(0, json!({ "update": fields }));
    let (first_bytes, removal) =
        (replicas.vnodes[0].get("k").bytes(), replicas.request(0, json!({ "remove": "n7_counter" })));

    (0..24).for_each(|_| replicas.update(0, json!({ "update": fields })));
    assert!(replicas.vnodes[0].get("k").bytes() < 2 * first_bytes);

    replicas.run(0, &removal, false);
    assert_eq!([&replicas.value(0)["n7_counter"], &replicas.value(0)["n8_counter"]], [24, 25]);
}

#[test]
fn additions_to_a_large_set_send_little() {
    let (mut replicas, members) =
        (Replicas::new(Datatype::Set), |from, to| Vec::from_iter((from..to).map(|n: u32| n.to_string())));
    replicas.update(0, json!({ "add_all": members(0, 20_000) }));
    assert!(replicas.replicate(0, 1));

    let mut sent_bytes = 0;
    for some in members(19_000, 25_000).chunks(10) {
        replicas.update(0, json!({ "add_all": some }));
        sent_bytes += replicas.vnodes[0].replicated.last().unwrap().object.bytes();
        assert!(replicas.replicate(0, 1));
    }
    assert!(sent_bytes / 600 < 8000, "{sent_bytes}");
    assert_eq!(replicas.value(1).as_array().unwrap().len(), 25_000);
    assert_eq!(replicas.vnodes[0].fold(), replicas.vnodes[1].fold());

    // A replica without the parts stores nothing, until it gets the whole object.
    let mut write = replicas.request(0, json!({ "add": "last" }));
    replicas.run(0, &write, false);
    assert!(!replicas.replicate(0, 2) && replicas.vnodes[2].rows().is_empty());
    write.put.read = Some(Object::new());
    replicas.run(0, &write, false);
    assert!(replicas.replicate(0, 2));
    assert_eq!(replicas.value(2).as_array().unwrap().len(), 25_001);

    let seen = replicas.vnodes[2].get("k").context();
    replicas.vnodes[2].stored(delete("k", seen));
    assert!(
        replicas.vnodes[2].rows().iter().all(|row| !row.starts_with(b"\0p")),
        "the parts go with the set"
    );
}

#[test]
fn removals_from_a_large_set_send_little() {
    let mut replicas = Replicas::new(Datatype::Set);
    let mut model: BTreeSet<String> = (0..20_000).step_by(2).map(|number| format!("{number:30}")).collect();
    replicas.update(0, json!({ "add_all": model }));
    assert!(replicas.replicate(0, 1));

    // Members come up again while they are outside the parts, in a small part, and after the parts were merged.
    let mut draw = ringwork_core::module::testing::Draw::from_seed(1);
    let mut sent_bytes = 0;
    for _ in 0..1000 {
        let members = [0; 8].map(|_| format!("{:30}", draw.below(700) * 29));
        assert_eq!(replicas.has(1, &members[0]), model.contains(&members[0]));

        let (removed, added) = members.split_at(4);
        replicas.update(0, json!({ "remove_all": removed, "add_all": added }));
        removed.iter().for_each(|member| _ = model.remove(member));
        model.extend(added.iter().cloned());
        sent_bytes += replicas.vnodes[0].replicated.last().unwrap().object.bytes();
        assert!(replicas.replicate(0, 1));
    }
    assert!(sent_bytes / 1000 < 8000, "{sent_bytes}");
    assert_eq!(replicas.value(1), json!(model));
}

#[test]
fn a_removal_from_a_part_spares_unseen_additions() {
    let mut replicas = Replicas::new(Datatype::Set);
    replicas.update(0, json!({ "add_all": Vec::from_iter((0..2000).map(|number| number.to_string())) }));
    replicas.send(0, 1);

    let removal = replicas.request(0, json!({ "remove_all": ["1", "2", "3"] }));
    replicas.update(0, json!({ "add": "1" }));
    replicas.update(1, json!({ "add": "2" }));
    let mut early = replicas.request(0, json!({ "remove": "new" }));
    Lookup::RemovePresent.ask_in(&mut early.put.content);
    replicas.update(0, json!({ "add": "new" }));
    assert_eq!(replicas.run(0, &early, false), PutReply::Refused(Lookup::UNSEEN));

    replicas.run(0, &removal, false);
    assert_eq!(["1", "2", "3"].map(|member| replicas.has(0, member)), [true, false, false]);
    replicas.send(0, 1);
    assert_eq!(["1", "2", "3"].map(|member| replicas.has(1, member)), [true, true, false]);
}

#[test]
fn each_member_is_found_with_and_without_slices() {
    let mut replicas = Replicas::new(Datatype::Set);
    let members = Vec::from_iter((0..200).map(|number| format!("{number:300}")));
    replicas.update(0, json!({ "add_all": members }));
    assert!(members.iter().all(|member| replicas.has(0, member)) && !replicas.has(0, ""));

    // The third release has stored a part in one row.
    let vnode = &mut replicas.vnodes[0];
    let part = vnode.get("k").siblings().next().unwrap().content.parts().next().unwrap().0.clone();
    let rows = Vec::from_iter(vnode.rows().into_iter().filter(|row| row.starts_with(b"\0p")));
    assert!(rows.len() > 5);
    rows.iter().for_each(|row| vnode.vnode.store.remove(row.clone()));
    vnode.vnode.store.put(rows[0].clone(), part);
    vnode.end_turn();
    assert!(members.iter().all(|member| replicas.has(0, member)) && !replicas.has(0, "z"));
}

#[test]
fn wrong_updates_are_refused_with_the_reason() {
    let deep = (0..40).fold(json!({}), |inner, _| json!({ "update": { "m_map": inner } }));
    for (datatype, update, expected) in [
        (Datatype::Counter, json!({ "add": "x" }), "Invalid operation on datatype 'counter'"),
        (Datatype::Set, json!({ "add": 5 }), "add_all"),
        (Datatype::GrowOnlySet, json!({ "remove": "x" }), "nothing can be removed from a gset"),
        (Datatype::Map, json!({ "update": { "name": "x" } }), "must end in _counter"),
        (Datatype::Map, deep, "nested 32 deep"),
        (Datatype::Set, json!({ "add_all": vec!["x"; 100_001] }), "split it"),
    ] {
        let change =
            Update::from_json(datatype, update).and_then(|(update, _)| Change::new(datatype, &update, 14));
        assert!(change.as_ref().unwrap_err().to_string().contains(expected), "{change:?}");
    }

    let mut replicas = Replicas::new(Datatype::Set);
    replicas.vnodes[0].stored(put("k", "plain"));
    let write = replicas.request(0, json!({ "add": "a" }));
    assert_eq!(replicas.run(0, &write, false), PutReply::Refused(PutRefusal::NoCounter));
}
