//! Collections over a store in memory, beside those of the standard library.

use super::scope::{Access, Pass};
use super::{Log, Map};
use crate::call::api::entity::Value;
use crate::call::api::state;
use crate::call::wire::encoding::encode;
use crate::store::disk::{Table, logs_id};
use crate::store::rows::Address;
use crate::store::view::View;
use ringwork_core::internal::Draw;
use ringwork_core::module::entries::decode;
use ringwork_core::module::store::Store;
use ringwork_core::module::store::memory::MemoryStore;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

struct Key {
    store: MemoryStore,
    view: Rc<View>,
    state: Vec<u8>,
    calls: u64,
}

impl Key {
    fn with(state: impl Value) -> Self {
        let store = MemoryStore::without_crashes();
        let view = Rc::new(View::new(Table::open(&store, &logs_id()).unwrap()));
        Self { store, view, state: encode(&state).unwrap(), calls: 0 }
    }

    /// The rows of each third call are stored. Those of the others wait.
    fn call<S: Value, R>(&mut self, method: impl FnOnce(&mut S) -> R) -> Result<R, String> {
        self.calls += 1;
        let id = format!("{:032x}", self.calls).parse().unwrap();
        let access = Access::new(self.view.clone(), Address::new("a", b"b").unwrap(), id);
        let run = || {
            let mut state: S = (access.enter(Pass::Read), access.check(decode(&self.state))).1;
            let before = (access.enter(Pass::Compare), state::before_call(&state, &self.state).unwrap()).1;
            let reply = method(&mut state);
            let _pass = access.enter(Pass::Write);
            (reply, state::after_call(&state, &before, Some(&self.state)).unwrap())
        };
        let (reply, after) =
            catch_unwind(AssertUnwindSafe(run)).map_err(|_| access.take_failure().unwrap().to_string())?;

        self.state = after.unwrap_or(self.state.clone());
        let collected = access.collected.take();
        self.view.waiting.borrow_mut().extend(collected.rows.into_iter().chain(collected.converted));
        if self.calls.is_multiple_of(3) {
            let table = Table::open(&self.store, &logs_id()).unwrap();
            let writes = self.view.waiting.take().into_iter().map(|(row, value)| table.write(row, value));
            self.store.commit(&mut writes.collect()).unwrap();
        }
        Ok(reply)
    }
}

/// Takes items from random ends.
fn drain<T>(mut items: impl DoubleEndedIterator<Item = T>, seed: u64) -> Vec<T> {
    let mut draw = Draw::from_seed(seed);
    std::iter::from_fn(|| if draw.below(4) < seed % 5 { items.next() } else { items.next_back() }).collect()
}

#[test]
fn they_act_as_the_standard_ones() {
    let (mut entries, mut elements, mut next) = (BTreeMap::from([(3, 4)]), BTreeMap::from([(0, 7)]), 1);
    let mut key = Key::with((entries.clone(), vec![7]));
    let mut draw = Draw::from_seed(1);

    let mut step = |(map, log): &mut (Map<u64, u64>, Log<u64>)| {
        let (at, other, value) = (draw.below(120), draw.below(120), draw.bits());
        let (number, set) = (u64::saturating_sub(next + 5, at), |it: &mut u64| std::mem::replace(it, value));
        match draw.below(400) {
            0 => (map.clear(), log.clear(), entries.clear(), elements.clear()).0,
            1..120 => assert_eq!(map.insert(at, value), entries.insert(at, value)),
            120..160 => assert_eq!(map.remove(&at), entries.remove(&at)),
            160..170 => assert_eq!(map.update(&at, set), entries.get_mut(&at).map(set)),
            170..180 => assert_eq!(map.update_or_default(at, set), set(entries.entry(at).or_default())),
            180..260 => {
                assert_eq!((log.push(value), elements.insert(next, value)), (next, None));
                next += 1;
            }
            260..290 => assert_eq!(log.pop_front(), elements.pop_first().map(|(_, it)| it)),
            290..310 => assert_eq!(log.update(number, set), elements.get_mut(&number).map(set)),
            _ => {
                let within = |all: &BTreeMap<u64, u64>, range: std::ops::RangeInclusive<u64>| {
                    drain(all.clone().into_iter().filter(|(key, _)| range.contains(key)), value)
                };
                assert_eq!(drain(map.range(at..=other), value), within(&entries, at..=other));
                assert_eq!(drain(map.range(..=other), value), within(&entries, 0..=other));
                assert_eq!(
                    drain(log.range(number..=number + other), value),
                    within(&elements, number..=number + other)
                );
            }
        }
        assert_eq!((map.len(), map.get(&at)), (entries.len(), entries.get(&at).copied()));
        assert_eq!((log.len(), log.get(number)), (elements.len(), elements.get(&number).copied()));
    };
    for call in 0..400 {
        key.call(|state| (0..call % 20).for_each(|_| step(state))).unwrap();
    }
}

#[test]
fn a_prefix_is_a_whole_field() {
    let map =
        Map::from_iter([("an", 1), ("ann", 2), ("an", 3)].map(|(name, at)| ((name.to_owned(), at), ())));
    assert_eq!(Vec::from_iter(map.prefix("an").map(|((_, at), ())| at)), [1, 3]);
}

#[test]
fn an_update_keeps_unknown_fields() {
    #[derive(Serialize, Deserialize)]
    struct Older {
        count: u8,
    }
    type Newer = Log<serde_json::Value>;

    let mut key = Key::with(json!([]));
    key.call(|log: &mut Newer| log.push(json!({ "count": 1, "new": true }))).unwrap();
    key.call(|log: &mut Log<Older>| log.update(0, |it| it.count += 1)).unwrap();
    assert_eq!(key.call(|log: &mut Newer| log.get(0)), Ok(Some(json!({ "count": 2, "new": true }))));
}

#[test]
fn unreadable_is_not_absent() {
    let mut key = Key::with(json!([5]));
    key.call(|log: &mut Log<u64>| log.push(6)).unwrap();
    assert!(key.call(|log: &mut Log<String>| log.get(1)).unwrap_err().contains("cannot read"));

    key.view.waiting.borrow_mut().pop_first();
    assert!(key.call(|log: &mut Log<u64>| log.iter().next()).unwrap_err().contains("number 0 is missing"));
    assert_eq!(key.call(|log: &mut Log<Option<i64>>| log.get(1)), Ok(Some(Some(6))));
}

#[test]
fn keys_keep_their_type() {
    let mut key = Key::with(json!({}));
    key.call(|map: &mut Map<u32, u8>| map.insert(1, 2)).unwrap();
    assert_eq!(key.call(|map: &mut Map<u64, u8>| map.get(&1)), Ok(Some(2)));
    assert!(key.call(|map: &mut Map<i64, u8>| map.get(&1)).unwrap_err().contains("another type"));
}

#[test]
fn the_stored_form_stays() {
    let mut key = Key::with(json!({}));
    key.call(|map: &mut Map<(String, Option<i64>, Vec<u8>), u8>| map.insert(Default::default(), 2)).unwrap();
    assert_eq!(state::shown(&key.state), "<rows of map 212408 4706896644969173947 0 1 13 1>");
}

#[test]
fn limits_are_named() {
    type Texts = Map<String, String>;
    fn fill(map: &mut Texts, keys: std::ops::Range<u32>, bytes: usize) {
        map.extend(keys.map(|key| (key.to_string(), " ".repeat(bytes))));
    }
    let mut key = Key::with(json!({}));
    (0..5).for_each(|call| key.call(|map| fill(map, 4 * call..4 * call + 4, 1_000_000)).unwrap());

    let mut is_refused = |limit: &str, method: fn(&mut Texts)| {
        let why = key.call(method).unwrap_err();
        assert!(why.contains(limit), "{why}");
    };
    is_refused("key of a map: up to 1024", |map| _ = map.insert(" ".repeat(100_000), String::new()));
    is_refused("element of a collection: up to 1048576", |map| fill(map, 0..1, 1 << 20));
    is_refused("written by one call: up to 4194304", |map| fill(map, 0..5, 1_000_000));
    is_refused("read by one call: up to 16777216", |map| _ = map.iter().count());
    is_refused("read by one call: up to 10000", |map| (0..10_001).for_each(|_| _ = map.get("none")));
}

#[test]
fn they_stay_in_the_state() {
    assert!(encode(&Log::<u8>::default()).unwrap_err().to_string().contains("only be part of"));
    assert!(catch_unwind(|| Log::default().push(Log::<u8>::default())).is_err());
    assert!(catch_unwind(|| Map::default().insert(f64::NAN, ())).is_err());
}
