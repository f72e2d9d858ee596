//! Tests of values with a time to live: what reads and lists show, what is left of them, and old copies.

use crate::command::{Put, PutReply};
use crate::condition::Conditions;
use crate::content::{Content, IndexEntry};
use crate::harness::{Harness, put, some, values};
use crate::index::IndexQuery;
use crate::keys::KvList;
use crate::kv::KvConfig;
use crate::limits::REAPED_PER_TURN_MAX;
use crate::object::{Conflicts, KvItem};
use crate::props::PutRules;
use proptest::prelude::*;
use ringwork_core::clock::hybrid::{HybridTime, Stamp};
use ringwork_core::ids::Dot;
use ringwork_core::module::question::{Question, Seen};
use ringwork_core::module::store::Flow;
use ringwork_core::module::vnode::{Host, Merged, Turn};
use std::collections::BTreeSet;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

fn started(replica: u8) -> Harness {
    let mut harness = Harness::with(KvConfig::default(), replica);
    harness.start();
    harness
}

fn now_ms(harness: &Harness) -> u64 {
    harness.place().now_ms
}

/// Writes a value with an index entry that is the value itself.
fn write(
    harness: &mut Harness,
    key: &str,
    value: &str,
    ttl_ms: Option<u64>,
    conflicts: Conflicts,
) -> PutReply {
    let mut content = Content::of(value);
    content.set_expires_at_ms(ttl_ms.map(|ttl_ms| now_ms(harness) + ttl_ms));
    content.indexes.insert(IndexEntry::parse("value_bin", value.as_bytes()).unwrap());
    harness.put(Put { content, rules: PutRules { conflicts }, ..put(key, "") })
}

fn item(harness: &Harness) -> KvItem {
    harness.fold().pop().unwrap()
}

fn rows_at(harness: &Harness, list: KvList, after_ms: u64) -> usize {
    let mut rows = 0;
    let mut count = |seen: Seen<'_, _>| {
        rows += usize::from(matches!(seen, Seen::Row { .. }));
        Flow::Continue(())
    };
    list.at(now_ms(harness) + after_ms).cover(&harness.keyspace.snapshot(), None, &mut count).unwrap();
    rows
}

#[test]
fn each_sibling_leaves_reads_and_lists_at_its_end() {
    let mut harness = started(1);
    write(&mut harness, "k", "short", Some(1000), Conflicts::Siblings);
    write(&mut harness, "k", "long", Some(2000), Conflicts::Siblings);

    // No sweep has run, so the time of the list decides.
    let query =
        |index| IndexQuery::range("default", b"b", index, b"a", b"z").unwrap().to_list(Conflicts::Siblings);
    let keys = KvList::Keys { bucket_type: "default".into(), bucket: "b".into() };
    let found = |after_ms| {
        [query("value_bin"), query("$key"), keys.clone()].map(|it| rows_at(&harness, it, after_ms))
    };
    assert_eq!([999, 1000, 2000].map(found), [[2, 1, 1], [1, 1, 1], [0, 0, 0]]);

    harness.pass(1000);
    assert_eq!(values(&harness.get("k")), some(&["long"]));
    harness.pass(1000);
    assert!(harness.get("k").is_empty());
}

#[test]
fn a_key_that_is_written_once_is_free_again() {
    let mut harness = started(1);
    write(&mut harness, "k", "first", Some(1000), Conflicts::First);
    harness.pass(500);
    assert!(matches!(write(&mut harness, "k", "first", Some(1000), Conflicts::First), PutReply::Stored(_)));
    for value in ["first", "second"] {
        assert!(matches!(write(&mut harness, "k", value, None, Conflicts::First), PutReply::Refused(_)));
    }

    harness.pass(500);
    write(&mut harness, "k", "second", None, Conflicts::First);
    assert_eq!(values(&harness.get("k")), some(&["second"]));
}

#[test]
fn nothing_is_left_of_objects_that_only_had_values_with_an_end() {
    let mut harness = started(1);
    write(&mut harness, "stays", "v", None, Conflicts::Latest);
    let rows_before = harness.rows().len();

    for key in (0..3 * REAPED_PER_TURN_MAX).map(|number| number.to_string()) {
        write(&mut harness, &key, "old", Some(1000), Conflicts::Latest);
        write(&mut harness, &key, "new", Some(2000), Conflicts::Latest);
    }
    let copy = harness.fold().remove(0);

    harness.pass(3 * MINUTE_MS);
    assert_eq!(harness.rows().len(), rows_before + 2, "only the horizons are new");
    let expired = harness.replicated.last().unwrap().clone();
    assert!(expired.object.is_empty(), "the replicas are told");
    assert_eq!(harness.merge(expired), Merged::Absorbed);

    harness.merge(copy);
    assert!(harness.get("0").is_empty());
    harness.pass(3 * MINUTE_MS);
    assert_eq!(harness.rows().len(), rows_before + 2);
}

#[test]
fn a_replaced_value_that_would_last_longer_stays_replaced() {
    for first_ttl_ms in [None, Some(30 * DAY_MS)] {
        let mut harness = started(1);
        write(&mut harness, "k", "old", first_ttl_ms, Conflicts::Latest);
        let copy = item(&harness);
        write(&mut harness, "k", "new", Some(1000), Conflicts::Latest);
        write(&mut harness, "k", "newer", Some(1000), Conflicts::Latest);

        harness.pass(9 * DAY_MS);
        assert!(item(&harness).object.is_empty(), "the value is gone, and the history is kept");
        harness.merge(copy);
        assert!(harness.get("k").is_empty());

        harness.pass(2 * DAY_MS);
        assert!(harness.fold().is_empty());
    }
}

#[test]
fn a_deletion_that_the_writer_had_not_seen_is_kept_as_long_as_any() {
    let mut other = started(2);
    write(&mut other, "k", "old", None, Conflicts::Siblings);
    let copy = item(&other);
    other.stored(crate::harness::delete("k", copy.object.context()));
    other.pass(5000);

    let mut harness = started(1);
    write(&mut harness, "k", "new", Some(1000), Conflicts::Siblings);
    harness.merge(item(&other));
    harness.pass(DAY_MS);
    harness.merge(copy);
    assert!(harness.get("k").is_empty());
}

#[test]
fn a_context_from_before_the_expiry_fails_a_condition() {
    for waited_ms in [1000, 61_000] {
        let mut harness = started(1);
        write(&mut harness, "k", "lease", Some(1000), Conflicts::Latest);
        let conditions =
            Conditions { if_not_modified: Some(harness.get("k").context()), ..Conditions::default() };

        harness.pass(waited_ms);
        assert!(matches!(harness.put(Put { conditions, ..put("k", "renewed") }), PutReply::Refused(_)));
    }
}

/// The host of a cluster with a link. A sweep needs nothing else of it.
struct Linked;

impl Host for Linked {
    fn stamp_above(&mut self, _: HybridTime) -> Stamp {
        panic!("a sweep needs no time")
    }

    fn dot(&mut self) -> Dot {
        panic!("a sweep needs no dot")
    }

    fn is_linked(&self) -> bool {
        true
    }
}

#[test]
fn with_a_link_the_history_stays_for_ten_days_after_the_end() {
    let mut harness = Harness::new();
    write(&mut harness, "marked", "v", Some(30 * DAY_MS), Conflicts::Latest);
    for ttl_ms in [None, Some(30 * DAY_MS)] {
        write(&mut harness, "unmarked", "v", ttl_ms, Conflicts::Latest);
    }

    for (days, objects) in [(30, 2), (9, 2), (2, 0)] {
        harness.pass(days * DAY_MS);
        let place = harness.place();
        harness.vnode.reap(&mut Turn::new(&mut Linked, place)).unwrap();
        harness.end_turn();
        assert_eq!(harness.fold().iter().filter(|item| item.object.is_empty()).count(), objects);
    }
}

#[test]
fn values_that_an_earlier_release_has_stored_expire_too() {
    let mut harness = Harness::new();
    for number in 0..1200 {
        write(&mut harness, &number.to_string(), "v", Some(1000), Conflicts::Latest);
    }

    // That release knows neither the rows nor the flags of expiry.
    for key in harness.rows() {
        let mut value = harness.vnode.store.get(&key).unwrap().unwrap().to_vec();
        match key[..] {
            [0, b'e' | b'E', ..] => {
                harness.vnode.store.remove(key);
                continue;
            }
            [0, b'i', ..] => value[1] &= 0x7f,
            [0, ..] => {}
            _ => value[1] = 0,
        }
        harness.vnode.store.put(key, value);
    }
    harness.end_turn();
    let query = IndexQuery::exact("default", b"b", "value_bin", b"v").unwrap().to_list(Conflicts::Latest);
    let keys = KvList::Keys { bucket_type: "default".into(), bucket: "b".into() };
    let found = |harness: &Harness| [&query, &keys].map(|list| rows_at(harness, list.clone(), 1000));
    assert_eq!(found(&harness), [1200; 2]);

    harness.start();
    harness.pass(500);
    assert_eq!(found(&harness), [0; 2]);
    harness.pass(3 * MINUTE_MS);
    assert!(harness.fold().is_empty());
}

#[test]
fn sweeps_do_not_multiply_the_turns() {
    let mut harness = started(1);
    for number in 0..600 {
        write(&mut harness, &number.to_string(), "v", Some(10_000), Conflicts::Latest);
        harness.pass(1000);
        assert!(harness.later.len() <= 2, "{:?}", harness.later);
    }
    assert!(harness.fold().len() < 30, "the store levels off");
}

#[derive(Clone, Debug)]
enum Step {
    /// A replica replaces what it shows.
    Write(usize, Option<u64>),
    /// A replica gets any copy that one has ever had, as from a repair, a hint or a link.
    Merge(usize, prop::sample::Index),
    Pass(u64),
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (0..3usize, prop::option::weighted(0.8, 1..4 * MINUTE_MS))
            .prop_map(|(at, ttl_ms)| Step::Write(at, ttl_ms)),
        (0..3usize, any::<prop::sample::Index>()).prop_map(|(at, copy)| Step::Merge(at, copy)),
        (1..3 * MINUTE_MS).prop_map(Step::Pass),
    ]
}

proptest! {
    #[test]
    fn no_old_copy_brings_back_what_has_expired_or_was_replaced(steps in prop::collection::vec(any_step(), 1..40)) {
        let mut replicas = [1, 2, 3].map(started);
        let mut copies: Vec<KvItem> = Vec::new();
        let mut ends_ms = std::collections::BTreeMap::new();
        let mut replaced = BTreeSet::new();

        for (number, step) in steps.into_iter().enumerate() {
            match step {
                Step::Write(at, ttl_ms) => {
                    let shown = replicas[at].get("k");
                    replaced.extend(values(&shown));

                    let end_ms = ttl_ms.map(|ttl_ms| now_ms(&replicas[at]) + ttl_ms);
                    let mut write = Put { seen: shown.context(), ..put("k", &number.to_string()) };
                    write.content.set_expires_at_ms(end_ms);
                    replicas[at].stored(write);
                    ends_ms.insert(Some(number.to_string()), end_ms.unwrap_or(u64::MAX));
                }
                Step::Merge(at, copy) if !copies.is_empty() => _ = replicas[at].merge(copy.get(&copies).clone()),
                Step::Merge(..) => {}
                Step::Pass(ms) => replicas.iter_mut().for_each(|replica| replica.pass(ms)),
            }
            copies.extend(replicas.iter().flat_map(|replica| replica.fold()));
        }

        // The replicas meet, and then get all old copies once more.
        let latest = Vec::from_iter(replicas.iter().flat_map(|replica| replica.fold()));
        let now_ms = now_ms(&replicas[0]);
        ends_ms.retain(|value, end_ms| *end_ms > now_ms && !replaced.contains(value));
        for replica in &mut replicas {
            latest.iter().chain(&copies).for_each(|copy| _ = replica.merge(copy.clone()));
            prop_assert_eq!(values(&replica.get("k")), BTreeSet::from_iter(ends_ms.keys().cloned()));
        }
    }
}
