//! The check of contention for kv: all data types, the counters of Riak 1.4, idempotency keys and siblings.

use super::ended_in_kv;
use super::of_kv::update;
use ringwork::kv::{
    BucketProps, Content, Counter, Datatype, Fetched, Kv, KvConfig, KvStore, ObjectName, OperationKey,
    PutRequest, Request,
};
use ringwork::prelude::Count;
use ringwork_runtime::request::Service as Calls;
use ringwork_sim::{Ended, Observed, Operations};
use serde_json::{Value, json};
use std::time::Duration;

const WITHIN: Duration = Duration::from_secs(10);

fn object(calls: Calls<Kv>, key: &str, datatype: Option<Datatype>) -> (KvStore, ObjectName, BucketProps) {
    let (store, name, props) = super::of_kv::object(calls, key, datatype);
    (store, name, BucketProps { allow_mult: true, ..props })
}

/// The keys take turns between these data types; `None` is a counter of Riak 1.4. With `KEYED`, updates have
/// idempotency keys.
pub struct Updates<const KEYED: bool>(pub &'static [Option<Datatype>]);

impl<const KEYED: bool> Updates<KEYED> {
    fn datatype(&self, key: &str) -> Option<Datatype> {
        self.0[key["key".len()..].parse::<usize>().unwrap() % self.0.len()]
    }
}

/// Every third set has members that are long enough for it to be kept in parts.
fn member(key: &str, number: u64) -> String {
    let width = if key.ends_with(['2', '5', '8']) { 100 } else { 0 };
    format!("{number:width$}")
}

fn observed(datatype: Datatype, fetched: Fetched) -> Option<Observed> {
    let value = fetched.value.map(|value| value.to_json()).unwrap_or_default();
    let number = |text: &Value| text.as_str().map(|text| text.trim().parse::<u64>().unwrap());
    let members = |set: &Value| set.as_array().into_iter().flatten().filter_map(number).collect::<Vec<_>>();
    let (read, count) = (Observed::default(), |sum: &Value| sum.as_i64().unwrap_or(0).cast_unsigned());

    (!fetched.degraded).then(|| match datatype {
        Datatype::Counter => read.count(count(&value)),
        Datatype::HyperLogLog => read.finally(count(&value) <= HLL_MEMBERS, "no member counts twice"),
        Datatype::Map => read
            .all(members(&value["all_set"]).into_iter().filter(|_| value["used_flag"] == true))
            .count(count(&value["a_counter"]))
            .count(count(&value["b_counter"]))
            .last(number(&value["last_register"])),
        _ => read.all(members(&value)),
    })
}

/// So few that the estimate is exact.
const HLL_MEMBERS: u64 = 10;

impl<const KEYED: bool> Operations for Updates<KEYED> {
    type Module = Kv;
    const BY_MAJORITY: bool = KEYED;
    const IS_IDEMPOTENT: bool = KEYED;

    fn routing_key(&self, key: &str) -> Vec<u8> {
        ObjectName::new("default", b"b", key.as_bytes()).unwrap().bytes().to_vec()
    }

    async fn write(&self, calls: Calls<Kv>, key: &str, number: u64) -> Ended {
        self.write_and_read(calls, key, number).await.0
    }

    async fn write_and_read(&self, calls: Calls<Kv>, key: &str, number: u64) -> (Ended, Observed) {
        let (store, name, props) = object(calls, key, self.datatype(key));
        let mut request = Request { within: WITHIN, ..Request::new(&name, &props) };
        request.quorums.pw = KEYED.then_some(Count::Quorum);
        let Some(datatype) = props.datatype else {
            return (ended_in_kv(store.count(&request, 1).await), Observed::default());
        };

        let text = number.to_string();
        let fields = json!({
            "all_set": { "add": text }, "a_counter": 1, "b_counter": 1, "used_flag": "enable", "last_register": text,
        });
        let mut update = match datatype {
            Datatype::Counter => update(datatype, json!(1)),
            Datatype::Map => update(datatype, json!({ "update": fields })),
            Datatype::HyperLogLog => update(datatype, json!({ "add": member(key, number % HLL_MEMBERS) })),
            _ => update(datatype, json!({ "add": member(key, number) })),
        };
        (update.key, update.return_value) =
            (KEYED.then(|| OperationKey::of(&text)), number.is_multiple_of(3));

        let done = store.update(&request, update).await;
        let answer = done.clone().ok().and_then(|done| observed(datatype, done.fetched?));
        (ended_in_kv(done), answer.unwrap_or_default())
    }

    async fn take_back(&self, calls: Calls<Kv>, key: &str, number: u64) -> Ended {
        let (store, name, props) = object(calls, key, self.datatype(key));
        let fields = json!({ "all_set": { "remove": number.to_string() }, "a_counter": -1, "b_counter": -1 });
        let update = match props.datatype {
            Some(Datatype::Set) => update(Datatype::Set, json!({ "remove": member(key, number) })),
            Some(Datatype::Map) => update(Datatype::Map, json!({ "update": fields })),
            _ => return Ended::Refused,
        };
        ended_in_kv(store.update(&Request { within: WITHIN, ..Request::new(&name, &props) }, update).await)
    }

    async fn remove(&self, _: Calls<Kv>, _: &str) -> Ended {
        Ended::Refused
    }

    async fn read(&self, calls: Calls<Kv>, key: &str) -> Option<Observed> {
        let (store, name, props) = object(calls, key, self.datatype(key));
        let request = Request { within: WITHIN, ..Request::new(&name, &props) };
        if let Some(datatype) = props.datatype {
            return observed(datatype, store.fetch(&request).await.ok()?);
        }

        let got = store.get(&request).await.ok().filter(|got| !got.degraded)?;
        Some(Observed::default().count(Counter::of(&got.object).unwrap().map_or(0, |sum| sum.value() as u64)))
    }
}

/// Each write replaces the siblings that it has read by one with their numbers and its own.
pub struct Siblings;

fn numbers(object: &ringwork::kv::Object) -> std::collections::BTreeSet<u64> {
    object.siblings().flat_map(|of| serde_json::from_slice::<Vec<u64>>(&of.content.value).unwrap()).collect()
}

impl Operations for Siblings {
    type Module = Kv;

    fn config(&self) -> KvConfig {
        KvConfig { siblings_max: 12, ..KvConfig::default() }
    }

    async fn write(&self, calls: Calls<Kv>, key: &str, number: u64) -> Ended {
        let (store, name, props) = object(calls, key, None);
        let request = Request { within: WITHIN, ..Request::new(&name, &props) };
        let Ok(got) = store.get(&request).await else { return Ended::Refused };

        let all = Vec::from_iter(numbers(&got.object).into_iter().chain([number]));
        let put = PutRequest::of(Content::of(serde_json::to_vec(&all).unwrap()));
        ended_in_kv(store.put(&request, PutRequest { seen: got.object.context(), ..put }).await)
    }

    async fn remove(&self, _: Calls<Kv>, _: &str) -> Ended {
        Ended::Refused
    }

    async fn read(&self, calls: Calls<Kv>, key: &str) -> Option<Observed> {
        let (store, name, props) = object(calls, key, None);
        let got = store.get(&Request { within: WITHIN, ..Request::new(&name, &props) }).await.ok()?;
        (!got.degraded).then(|| Observed::default().all(numbers(&got.object)))
    }
}
