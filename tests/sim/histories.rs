//! The history check for chat, kv, search, a module of items with every type of field, and the metadata.

mod broken_path;
mod busy_actors;
mod busy_kv;
mod chat_keys;
mod lagging_replicas;
pub mod links;
mod of_kv;
mod paused_queries;
mod pipelines;
mod recovery;
mod stale_first_replica;
#[path = "../examples/subscriptions.rs"]
mod subscriptions;
mod time;

pub use broken_path::SLOW;

use crate::services::chat::ChatService;
use futures_util::FutureExt;
use futures_util::future::{Shared, join};
use ringwork::chat::Chat;
use ringwork::kv::{
    self, BucketProps, Content, Kv, KvConfig, KvFailure, KvStore, ObjectName, PutRequest, Request,
};
use ringwork_core::cluster::metadata::NamespaceName;
use ringwork_core::ids::NodeId;
use ringwork_core::prelude::*;
use ringwork_runtime::context::metadata;
use ringwork_runtime::node::Node;
use ringwork_runtime::request::Service as Calls;
use ringwork_search::items::{Documents, Put, Update};
use ringwork_sim::history::{Operation, Outcome, Seen};
use ringwork_sim::internal::run_workload;
use ringwork_sim::order::contention;
use ringwork_sim::service::{Later, Service, ServiceClient};
use ringwork_sim::world::Report;
use ringwork_sim::{Ended, Observed, Operations, order};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// The modules that the check runs for.
pub const MODULES: [&str; 9] =
    ["chat", "kv", "batches", "pipelines", "datatypes", "indexes", "search", "items", "metadata"];

/// The same for the check of contention. With `busy`, the seeds take turns between them.
pub const BUSY: [&str; 9] = [
    "busy-counters",
    "busy-sets",
    "busy-maps",
    "busy-growing",
    "busy-siblings",
    "busy-retries",
    "busy-actors",
    "busy-items",
    "busy-chat",
];

/// Runs one seed for one of [`MODULES`] or [`BUSY`].
pub fn run(module: &str, seed: u64, readable: bool) -> Report {
    use busy_kv::Updates;
    use kv::Datatype::{Counter, GrowOnlySet, HyperLogLog, Map, Set};

    match module {
        "busy" => run(BUSY[seed as usize % BUSY.len()], seed, readable),
        "busy-counters" => contention::run(seed, Updates::<false>(&[Some(Counter), None]), readable),
        "busy-sets" => contention::run(seed, Updates::<false>(&[Some(Set)]), readable),
        "busy-maps" => contention::run(seed, Updates::<false>(&[Some(Map)]), readable),
        "busy-growing" => {
            contention::run(seed, Updates::<false>(&[Some(GrowOnlySet), Some(HyperLogLog)]), readable)
        }
        "busy-retries" => {
            contention::run(seed, Updates::<true>(&[Some(Counter), Some(Set), Some(Map)]), readable)
        }
        "busy-siblings" => contention::run(seed, busy_kv::Siblings, readable),
        "busy-actors" => contention::run(seed, busy_actors::Transfers::default(), readable),
        "busy-items" => contention::run(seed, BusyItems, readable),
        "busy-chat" => contention::run(seed, BusyChat::default(), readable),
        name if links::ALL.contains(&name) => links::run(name, seed, readable),
        "subscriptions" => run_workload(subscriptions::factory(), subscriptions::Renewals, seed, readable),
        "broken-path" => broken_path::run(seed),
        "chat-keys" => chat_keys::run(seed),
        "late-copies" => lagging_replicas::late_copies(seed),
        "slow-fallback" => lagging_replicas::slow_fallback(seed),
        "stale-first-replica" => stale_first_replica::run(seed),
        "paused-queries" => paused_queries::run(seed),
        "readers" => time::readers::run(seed, readable),
        "deletions" => time::deletions::run(seed, readable),
        "expiry" => time::deletions::run_expiry(seed, readable),
        "undelete" => recovery::run(seed, false),
        "rollback" => recovery::run(seed, true),
        "missing-parts" => lagging_replicas::missing_parts(seed),
        "chat" => order::run(seed, Messages::default(), readable),
        "kv" => order::run(seed, Objects, readable),
        "batches" => order::run(seed, of_kv::Batches::default(), readable),
        "pipelines" => order::run(seed, pipelines::Pipelines::default(), readable),
        "datatypes" => order::run(seed, of_kv::Datatypes, readable),
        "indexes" => order::run(seed, of_kv::Indexed, readable),
        "search" => order::run(seed, Books::default(), readable),
        "metadata" => order::run(seed, Entries::default(), readable),
        _ => order::run(seed, EveryField, readable),
    }
}

/// A third of the keys also count their writes. Such writes cannot simply run twice.
fn counts(key: &str) -> bool {
    key.ends_with(['0', '3', '6'])
}

type StartedFace = Shared<Later<Rc<dyn ServiceClient>>>;

/// Chat, through its routes.
#[derive(Default)]
struct Messages {
    faces: RefCell<BTreeMap<NodeId, StartedFace>>,
    /// The largest id of each user.
    ids: RefCell<BTreeMap<String, String>>,
}

impl Messages {
    async fn perform(&self, calls: Calls<Chat>, operation: Operation) -> Outcome {
        let face = self.faces.borrow()[&calls.core().node.id].clone();
        face.await.perform(operation, Duration::from_secs(10)).await
    }

    fn note_id(&self, key: &str, outcome: &Outcome) {
        if let Outcome::Acknowledged { id: Some(id), .. } = outcome
            && self.ids.borrow().get(key) < Some(id)
        {
            self.ids.borrow_mut().insert(key.to_owned(), id.clone());
        }
    }
}

fn ended(outcome: &Outcome) -> Ended {
    match outcome {
        Outcome::Acknowledged { .. } | Outcome::Forgotten => Ended::Done,
        Outcome::Refused(_) => Ended::Refused,
        Outcome::Unknown { .. } => Ended::Unknown,
        other => panic!("unexpected answer: {other:?}"),
    }
}

impl Operations for Messages {
    type Module = Chat;

    fn started(&self, node: &Node) {
        self.faces.borrow_mut().insert(node.core().id, ChatService.face(node).shared());
    }

    async fn write(&self, calls: Calls<Chat>, key: &str, serial: u64) -> Ended {
        let name = serial.is_multiple_of(2).then(|| format!("name-{serial}"));
        let outcome = self.perform(calls, Operation::Write { key: key.to_owned(), serial, name, w: 2 }).await;
        self.note_id(key, &outcome);
        ended(&outcome)
    }

    async fn remove(&self, calls: Calls<Chat>, key: &str) -> Ended {
        let Some(through) = self.ids.borrow().get(key).cloned() else { return Ended::Refused };
        ended(&self.perform(calls, Operation::Forget { key: key.to_owned(), through }).await)
    }

    async fn read(&self, calls: Calls<Chat>, key: &str) -> Option<Observed> {
        let outcome = self.perform(calls, Operation::Read { key: key.to_owned(), r: 2, whole: true }).await;
        let Outcome::Read { seen: Seen::Writes { writes, .. }, .. } = outcome else { return None };
        Some(Observed::default().count(writes.len() as u64).all(writes.iter().map(|(serial, _)| *serial)))
    }
}

/// A log to which clients send each message several times, with its idempotency key.
#[derive(Default)]
struct BusyChat(Messages);

impl Operations for BusyChat {
    type Module = Chat;
    const IS_IDEMPOTENT: bool = true;

    fn started(&self, node: &Node) {
        self.0.started(node);
    }

    async fn write(&self, calls: Calls<Chat>, key: &str, serial: u64) -> Ended {
        let name = Some(format!("name-{serial}"));
        ended(&self.0.perform(calls, Operation::Write { key: key.to_owned(), serial, name, w: 2 }).await)
    }

    async fn remove(&self, _: Calls<Chat>, _: &str) -> Ended {
        Ended::Refused
    }

    async fn read(&self, calls: Calls<Chat>, key: &str) -> Option<Observed> {
        let outcome = self.0.perform(calls, Operation::Read { key: key.to_owned(), r: 2, whole: true }).await;
        let Outcome::Read { seen: Seen::Writes { writes, .. }, degraded: false, .. } = outcome else {
            return None;
        };
        Some(Observed::default().count(writes.len() as u64).all(writes.iter().map(|(serial, _)| *serial)))
    }
}

/// Objects of which the latest value counts, and counters.
struct Objects;

fn object(calls: Calls<Kv>, key: &str) -> (KvStore, ObjectName, BucketProps) {
    let store = KvStore::new(calls);
    let props = BucketProps { allow_mult: counts(key), ..store.bucket_props("default", b"b").unwrap() };
    (store, ObjectName::new("default", b"b", key.as_bytes()).unwrap(), props)
}

fn ended_in_kv<T>(result: Result<T, KvFailure>) -> Ended {
    match result {
        Ok(_) => Ended::Done,
        Err(KvFailure::Unknown { .. }) => Ended::Unknown,
        Err(_) => Ended::Refused,
    }
}

impl Operations for Objects {
    type Module = Kv;

    /// Deletions are forgotten during a long absence.
    fn config(&self) -> KvConfig {
        let (tombstone_keep, sweep_interval) = (Duration::from_secs(20), Duration::from_secs(1));
        KvConfig { tombstone_keep, sweep_interval, ..KvConfig::default() }
    }

    async fn write(&self, calls: Calls<Kv>, key: &str, number: u64) -> Ended {
        let (store, name, props) = object(calls, key);
        let request = Request::new(&name, &props);
        if counts(key) {
            return ended_in_kv(store.count(&request, 1).await);
        }
        ended_in_kv(store.put(&request, PutRequest::of(Content::of(number.to_string().as_str()))).await)
    }

    async fn remove(&self, calls: Calls<Kv>, key: &str) -> Ended {
        // Riak's interface for counters has no delete.
        if counts(key) {
            return Ended::Refused;
        }
        let (store, name, props) = object(calls, key);
        ended_in_kv(store.delete(&Request::new(&name, &props), None, Default::default()).await)
    }

    async fn read(&self, calls: Calls<Kv>, key: &str) -> Option<Observed> {
        let (store, name, props) = object(calls, key);
        let object = store.get(&Request::new(&name, &props)).await.ok()?.object;
        if counts(key) {
            let counter = kv::Counter::of(&object).ok()?;
            return Some(Observed::default().count(counter.map_or(0, |counter| counter.value() as u64)));
        }
        let value = object.siblings().find(|sibling| !sibling.content.deleted);
        Some(
            Observed::default()
                .last(value.map(|value| serde_json::from_slice(&value.content.value).unwrap())),
        )
    }
}

/// Documents that are replaced or updated in part.
#[derive(Default)]
struct Books {
    /// Keys whose last write beside a delete by query has not succeeded. The delete alone may have happened.
    racing: RefCell<BTreeSet<String>>,
}

impl Operations for Books {
    type Module = OfItems<Documents>;

    async fn write(&self, calls: Calls<Self::Module>, key: &str, number: u64) -> Ended {
        if counts(key) || number.is_multiple_of(4) {
            let changes = json!({ "n_i": { "set": number }, "edits_i": { "inc": 1 } }).to_string();
            return calls.at(key).run(Update { changes }).await.into();
        }

        // A delete by query for earlier versions runs beside some writes. In either order the new version exists.
        let (at, text) = (calls.at(key), json!({ "n_i": number }).to_string());
        let put = at.run(Put { text: text.clone(), only_new: false });
        if !number.is_multiple_of(3) {
            return put.await.into();
        }
        self.racing.borrow_mut().insert(key.to_owned());
        let delete = async {
            tokio::time::sleep(Duration::from_millis(number % 5)).await;
            at.remove_if((), |stored| *stored.text.value() != text).await
        };
        let (put, _) = join(put, delete).await;
        if put.is_ok() {
            self.racing.borrow_mut().remove(key);
        }
        put.into()
    }

    async fn remove(&self, calls: Calls<Self::Module>, key: &str) -> Ended {
        calls.at(key).remove(()).await.into()
    }

    async fn read(&self, calls: Calls<Self::Module>, key: &str) -> Option<Observed> {
        let stored = calls.at(key).get(()).await.ok()?;
        if stored.is_none() && self.racing.borrow().contains(key) {
            return Some(Observed::default());
        }
        let fields = stored.map_or(Value::Null, |stored| serde_json::from_str(stored.text.value()).unwrap());
        let observed = Observed::default().last(fields["n_i"].as_u64());
        Some(if counts(key) { observed.count(fields["edits_i"].as_u64().unwrap_or(0)) } else { observed })
    }
}

#[derive(Clone, PartialEq, Debug, Item)]
struct Sample {
    #[item(key)]
    key: String,
    #[item(id)]
    id: u8,
    latest: Latest<u64>,
    largest: Max<u64>,
    smallest: Min<u64>,
    first: Once<u64>,
    all: BTreeSet<u64>,
    newest: AddWinsSet<u64>,
    by_name: BTreeMap<String, Latest<u64>>,
    edits: Counter,
    lease: Lease,
}

struct EveryField;

impl ItemModule for EveryField {
    const SERVICE: &'static str = "items";
    type Item = Sample;
    const COMMANDS: &'static [Runs<Self>] =
        &[Runs::command::<Write<true>>(), Runs::command::<Write<false>>(), Runs::command::<Clear>()];
}

const ID: u8 = 7;

#[derive(Serialize, Deserialize)]
struct Write<const COUNTS: bool>(u64);

impl<const COUNTS: bool> Command<EveryField> for Write<COUNTS> {
    const NAME: &'static str = if COUNTS { "count" } else { "set" };
    type Reply = ();
    const REPEATABLE: bool = !COUNTS;

    fn run(self, items: &mut SavedItems<EveryField>) -> Result<(), ItemsError> {
        let mut sample = items.load(ID)?;
        items.set(&mut sample.latest, self.0);
        items.set(sample.by_name.entry("last".to_owned()).or_default(), self.0);
        sample.largest.raise(self.0);
        sample.smallest.join(Min(Some(self.0)));
        sample.all.insert(self.0);
        if sample.first.0 == 0 {
            sample.first = Once(self.0);
        }
        if COUNTS {
            sample.edits.add(items.replica_id(), 1);
            let older: Vec<u64> = sample.newest.iter().copied().collect();
            older.iter().for_each(|number| _ = sample.newest.remove(number));
            sample.newest.insert(self.0, items.dot());
        }
        items.save(sample).map(drop)
    }
}

#[derive(Serialize, Deserialize)]
struct Clear;

impl Command<EveryField> for Clear {
    const NAME: &'static str = "clear";
    type Reply = ();
    const REPEATABLE: bool = true;

    fn run(self, items: &mut SavedItems<EveryField>) -> Result<(), ItemsError> {
        items.list(None, 10)?.into_iter().try_for_each(|sample| items.remove(sample.id))
    }
}

impl Operations for EveryField {
    type Module = OfItems<Self>;

    async fn write(&self, calls: Calls<Self::Module>, key: &str, number: u64) -> Ended {
        let at = calls.at(key);
        if number.is_multiple_of(5) {
            // Whatever becomes of a claim, it must not change other fields or bring the item back.
            let _ = at.claim(ID, |sample| &mut sample.lease, Duration::from_secs(1)).await;
        }
        if counts(key) {
            at.run(Write::<true>(number)).await.into()
        } else {
            at.run(Write::<false>(number)).await.into()
        }
    }

    async fn remove(&self, calls: Calls<Self::Module>, key: &str) -> Ended {
        let at = calls.at(key);
        if at.now_ms().is_multiple_of(2) { at.remove(ID).await.into() } else { at.run(Clear).await.into() }
    }

    async fn read(&self, calls: Calls<Self::Module>, key: &str) -> Option<Observed> {
        let sample =
            calls.at(key).get(ID).await.ok()?.unwrap_or_else(|| Sample::with_key(key.to_owned(), ID));
        let written = |number: u64| (number > 0).then_some(number);
        let observed = Observed::default()
            .last(written(*sample.latest.value()))
            .last(written(sample.largest.0))
            .last(sample.by_name.get("last").map(|last| *last.value()))
            .first(sample.smallest.0)
            .first(written(sample.first.0))
            .all(sample.all);
        // A removed number that came back would be the smallest.
        let newest = sample.newest.iter().next().copied();
        Some(if counts(key) { observed.count(sample.edits.total()).last(newest) } else { observed })
    }
}

/// An item with a counter and a set. Its writes need a majority, so a read that is not refused has them.
struct BusyItems;

impl Operations for BusyItems {
    type Module = OfItems<EveryField>;
    const BY_MAJORITY: bool = true;

    async fn write(&self, calls: Calls<Self::Module>, key: &str, number: u64) -> Ended {
        calls.at(key).by_majority().run(Write::<true>(number)).await.into()
    }

    async fn remove(&self, _: Calls<Self::Module>, _: &str) -> Ended {
        Ended::Refused
    }

    async fn read(&self, calls: Calls<Self::Module>, key: &str) -> Option<Observed> {
        let sample =
            calls.at(key).get(ID).await.ok()?.unwrap_or_else(|| Sample::with_key(key.to_owned(), ID));
        Some(Observed::default().count(sample.edits.total()).all(sample.all))
    }
}

/// Entries of the metadata, as users, indexes, properties and settings are. Each write changes what it finds.
#[derive(Default)]
struct Entries {
    /// Writes without an answer. Each can still replace the whole entry.
    unanswered: RefCell<BTreeSet<u64>>,
}

fn numbers(metadata: &ringwork_core::cluster::metadata::Metadata, key: &str) -> Vec<u64> {
    let value = metadata.namespace(&namespace()).and_then(|entries| entries.value(key));
    value.map(|value| serde_json::from_slice(value).unwrap()).unwrap_or_default()
}

fn namespace() -> NamespaceName {
    NamespaceName::try_from("history").unwrap()
}

impl Entries {
    /// Adds a number to an entry, or removes the entry.
    async fn change(calls: Calls<Chat>, key: String, number: Option<u64>) -> Ended {
        let changed = metadata::change(&calls.core().node, move |metadata, at| {
            let all = [numbers(metadata, &key), number.into_iter().collect()].concat();
            match number {
                Some(_) => metadata.put(&namespace(), &key, serde_json::to_vec(&all).unwrap(), at).unwrap(),
                None => _ = metadata.remove(&namespace(), &key),
            }
            Ok(())
        });
        if changed.await.is_ok() { Ended::Done } else { Ended::Unknown }
    }
}

impl Operations for Entries {
    type Module = Chat;

    async fn write(&self, calls: Calls<Chat>, key: &str, number: u64) -> Ended {
        self.unanswered.borrow_mut().insert(number);
        let ended = Self::change(calls, key.to_owned(), Some(number)).await;
        if ended == Ended::Done {
            self.unanswered.borrow_mut().remove(&number);
        }
        ended
    }

    async fn remove(&self, calls: Calls<Chat>, key: &str) -> Ended {
        Self::change(calls, key.to_owned(), None).await
    }

    async fn read(&self, calls: Calls<Chat>, key: &str) -> Option<Observed> {
        let node = &calls.core().node;
        metadata::catch_up(node).await;
        let numbers = numbers(&node.metadata.current(), key);
        let is_certain = !numbers.iter().any(|number| self.unanswered.borrow().contains(number));
        let observed = Observed::default().last(numbers.last().copied());
        (!node.is_stopping()).then(|| if is_certain { observed.all(numbers) } else { observed })
    }
}
