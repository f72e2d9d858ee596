//! The history check for kv's data types, secondary indexes and batches.

use super::{counts, ended_in_kv};
use ringwork::kv::datatype::Update;
use ringwork::kv::index::IndexQuery;
use ringwork::kv::{
    BucketProps, Content, Datatype, IndexEntry, IndexTerm, Kv, KvStore, ObjectName, OperationKey, Paging,
    PutRequest, Request, UpdateRequest,
};
use ringwork_runtime::request::Service as Calls;
use ringwork_sim::{Ended, Observed, Operations};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) fn object(
    calls: Calls<Kv>,
    key: &str,
    datatype: Option<Datatype>,
) -> (KvStore, ObjectName, BucketProps) {
    let store = KvStore::new(calls);
    let props = BucketProps { datatype, ..store.bucket_props("default", b"b").unwrap() };
    (store, ObjectName::new("default", b"b", key.as_bytes()).unwrap(), props)
}

/// Maps with a set, a counter, a flag and a nested register; also sets, grow-only sets and counters of their own.
pub struct Datatypes;

pub(super) fn datatype_of(key: &str) -> Datatype {
    match key.as_bytes().last() {
        Some(b'0' | b'1' | b'5') => Datatype::Set,
        Some(b'2') => Datatype::Counter,
        Some(b'3') => Datatype::GrowOnlySet,
        _ => Datatype::Map,
    }
}

pub(super) fn update(datatype: Datatype, json: Value) -> UpdateRequest {
    UpdateRequest::of(Update::from_json(datatype, json).unwrap().0)
}

impl Operations for Datatypes {
    type Module = Kv;

    async fn write(&self, calls: Calls<Kv>, key: &str, number: u64) -> Ended {
        // Long members make sets that are kept in parts.
        let padding = if key.ends_with(['0', '3', '4', '5']) { 2500 } else { 0 };
        let (datatype, text) = (datatype_of(key), format!("{number:padding$}"));
        let (store, name, props) = object(calls, key, Some(datatype));
        let inner = json!({ "update": { "last_register": text } });
        let fields =
            json!({ "all_set": { "add": text }, "n_counter": 1, "used_flag": "enable", "inner_map": inner });
        let mut update = match datatype {
            Datatype::Counter => update(datatype, json!(1)),
            Datatype::Map => update(datatype, json!({ "update": fields })),
            _ => update(datatype, json!({ "add": text })),
        };

        // A client with a key repeats its request, whatever became of the first.
        let request = Request::new(&name, &props);
        update.key = number.is_multiple_of(4).then(|| OperationKey::of(&text));
        let first = ended_in_kv(store.update(&request, update.clone()).await);
        if update.key.is_none() {
            return first;
        }
        match ended_in_kv(store.update(&request, update).await) {
            second if first == Ended::Refused || second == Ended::Done => second,
            _ => first,
        }
    }

    async fn remove(&self, calls: Calls<Kv>, key: &str) -> Ended {
        let (datatype, now_ms) = (datatype_of(key), calls.core().node.clock.wall_ms());
        let (store, name, props) = object(calls, key, Some(datatype));
        let request = Request::new(&name, &props);
        // What is concurrent with the delete of a counter keeps its whole sum, as in Riak.
        if datatype == Datatype::Counter {
            return Ended::Refused;
        }
        if datatype == Datatype::GrowOnlySet || now_ms.is_multiple_of(4) {
            return ended_in_kv(store.delete(&request, None, Default::default()).await);
        }

        let Some(fetched) = store.fetch(&request).await.ok().filter(|fetched| !fetched.degraded) else {
            return Ended::Refused;
        };
        let names = match fetched.value.map(|value| value.to_json()) {
            Some(Value::Object(fields)) => fields.keys().cloned().collect(),
            members => members.unwrap_or(json!([])),
        };
        let mut update = update(datatype, json!({ "remove": names }));
        update.seen = Some(fetched.context).filter(|_| now_ms % 4 > 1);
        ended_in_kv(store.update(&request, update).await)
    }

    async fn read(&self, calls: Calls<Kv>, key: &str) -> Option<Observed> {
        let datatype = datatype_of(key);
        let (store, name, props) = object(calls, key, Some(datatype));
        let value = store.fetch(&Request::new(&name, &props)).await.ok()?.value;
        let value = value.map(|value| value.to_json()).unwrap_or_default();

        let number = |text: &Value| text.as_str().map(|text| text.trim().parse::<u64>().unwrap());
        let members =
            |set: &Value| set.as_array().into_iter().flatten().filter_map(number).collect::<Vec<_>>();
        Some(match datatype {
            Datatype::Counter => Observed::default().count(value.as_u64().unwrap_or(0)),
            Datatype::Map => Observed::default()
                .all(members(&value["all_set"]).into_iter().filter(|_| value["used_flag"] == true))
                .count(value["n_counter"].as_u64().unwrap_or(0))
                .last(number(&value["inner_map"]["last_register"])),
            _ => Observed::default().all(members(&value)),
        })
    }
}

/// Objects with the number of their last write in an index. A read is a query of the whole bucket, page by page.
pub struct Indexed;

/// A query asks one replica of each object. That may get a write later than the two that have acknowledged it, but a
/// replica that has missed a write must not answer.
const LAG_MAX: Duration = Duration::from_secs(1);

/// The terms of a key; `None` if the query says that it is incomplete.
async fn terms_of(store: &KvStore, key: &str) -> Option<Vec<u64>> {
    let (mut paging, mut all) = (Paging::default(), Vec::new());
    paging.results_max = Some(if counts(key) { 7 } else { 1000 });
    loop {
        let query = IndexQuery::range("default", b"b", "number_int", b"0", b"1000000").unwrap();
        let mut matches = store.query(query, &paging, Duration::from_secs(5)).ok()?;
        while let Some(entries) = matches.next().await.ok()? {
            all.extend(entries.into_iter().map(|entry| (entry.term, entry.key)));
        }
        paging.continuation = matches.continuation();
        if paging.continuation.is_none() {
            break;
        }
    }

    assert!(all.is_sorted_by(|one, next| one < next), "pages repeat entries, or are out of order: {all:?}");
    let number =
        |term| if let IndexTerm::Integer(number) = term { number as u64 } else { panic!("{term:?}") };
    Some(all.into_iter().filter(|(_, of)| of == key.as_bytes()).map(|(term, _)| number(term)).collect())
}

impl Operations for Indexed {
    type Module = Kv;

    async fn write(&self, calls: Calls<Kv>, key: &str, number: u64) -> Ended {
        let ((store, name, props), mut content) = (object(calls, key, None), Content::of("v"));
        content.indexes.insert(IndexEntry::parse("number_int", number.to_string().as_bytes()).unwrap());
        ended_in_kv(store.put(&Request::new(&name, &props), PutRequest::of(content)).await)
    }

    async fn remove(&self, calls: Calls<Kv>, key: &str) -> Ended {
        let (store, name, props) = object(calls, key, None);
        ended_in_kv(store.delete(&Request::new(&name, &props), None, Default::default()).await)
    }

    async fn read(&self, calls: Calls<Kv>, key: &str) -> Option<Observed> {
        tokio::time::sleep(LAG_MAX).await;
        let terms = terms_of(&KvStore::new(calls), key).await?;
        Some(Observed::default().last(terms.first().copied()).last(terms.last().copied()))
    }
}

/// Objects that are written and read within batches.
#[derive(Default)]
pub struct Batches {
    /// What the batch of a key's last write has read after that write. It is the result of the next read.
    read_back: RefCell<BTreeMap<String, Observed>>,
}

enum Call {
    Put(u64),
    Get,
    Delete,
}

/// Returns how a write has ended, or what a get has read.
async fn call(calls: Calls<Kv>, key: &str, call: Call) -> (Ended, Option<Observed>) {
    let (store, name, props) = object(calls, key, None);
    let request = Request::new(&name, &props);
    match call {
        Call::Put(number) => {
            let put = PutRequest::of(Content::of(number.to_string().as_str()));
            (ended_in_kv(store.put(&request, put).await), None)
        }
        Call::Delete => (ended_in_kv(store.delete(&request, None, Default::default()).await), None),
        Call::Get => {
            let observed = store.get(&request).await.ok().map(|got| {
                let value = got.object.siblings().find(|sibling| !sibling.content.deleted);
                Observed::default()
                    .last(value.map(|value| serde_json::from_slice(&value.content.value).unwrap()))
            });
            (Ended::Refused, observed)
        }
    }
}

impl Batches {
    async fn write_and_read(&self, calls: Calls<Kv>, key: &str, write: Call) -> Ended {
        let batch = [(key, write), ("other", Call::Put(0)), (key, Call::Get), ("other", Call::Get)];
        let mut outcomes = calls.batch(batch.map(|(key, what)| (key, call(calls.clone(), key, what)))).await;

        let mut read_back = self.read_back.borrow_mut();
        read_back.remove(key);
        read_back.extend(outcomes.remove(2).1.map(|observed| (key.to_owned(), observed)));
        outcomes.remove(0).0
    }
}

impl Operations for Batches {
    type Module = Kv;

    async fn write(&self, calls: Calls<Kv>, key: &str, number: u64) -> Ended {
        self.write_and_read(calls, key, Call::Put(number)).await
    }

    async fn remove(&self, calls: Calls<Kv>, key: &str) -> Ended {
        self.write_and_read(calls, key, Call::Delete).await
    }

    async fn read(&self, calls: Calls<Kv>, key: &str) -> Option<Observed> {
        let read_back = self.read_back.borrow_mut().remove(key);
        if read_back.is_some() { read_back } else { call(calls, key, Call::Get).await.1 }
    }
}
