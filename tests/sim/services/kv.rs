//! The object store, called through the same interface as from the HTTP routes. A write is a read-modify-write: it
//! merges all siblings, adds its own serial, and writes the result with the context that was read. If a value is lost,
//! replaced by a writer that had not seen it, or hidden by a clock that went backward, its serials are never written
//! again, and the oracle detects that. Other requests and their checks are in `own`.

mod late;
mod own;

use self::own::{BLIND, CREATE, DELETE, LOOK, Ledger, PREFIX, READ, REMOVE, REPLACE, Reply, STALE, Shown};
use ringwork::kv::{
    BucketProps, Conditions, Content, Deleted, Kv, KvConfig, KvFailure, KvList, KvStore, Object, ObjectName,
    PutRefusal, PutRequest, Quorums, Request, Tags,
};
use ringwork_core::ids::{Generation, Partition};
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::routing::quorum::Count;
use ringwork_runtime::node::{Node, NodeBuilder};
use ringwork_sim::history::{Operation, Outcome, Seen};
use ringwork_sim::service::{Items, Later, OwnRequests, Service, ServiceClient, items_of};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// The simulator's adapter for the object store.
#[derive(Default)]
pub struct KvService(Rc<Ledger>);

/// The maximum number of siblings. It allows one for each client and each request with an unknown outcome, in a
/// partitioned network. More means that a write did not replace a value that it had seen.
const SIBLINGS_MAX: usize = 60;

fn name_of(key: &str) -> ObjectName {
    if late::is_late(key) {
        return late::name_of(key);
    }
    // A listing has no key.
    let key = if key.is_empty() { "-" } else { key };
    let bucket: &[u8] = if key.starts_with(PREFIX) { b"own" } else { b"sim" };
    ObjectName::new("default", bucket, key.as_bytes()).unwrap()
}

impl Service for KvService {
    fn name(&self) -> &'static str {
        Kv::SERVICE
    }

    fn host(&self, builder: NodeBuilder) -> NodeBuilder {
        builder.service::<Kv>(KvConfig::default())
    }

    fn face(&self, node: &Node) -> Later<Rc<dyn ServiceClient>> {
        let store = KvStore::new(node.service::<Kv>().unwrap());
        let ledger = self.0.clone();
        Box::pin(async move { Rc::new(KvFace(store, ledger)) as Rc<dyn ServiceClient> })
    }

    fn routing_key(&self, key: &str) -> Vec<u8> {
        name_of(key).bytes().to_vec()
    }

    fn forgets(&self) -> bool {
        false
    }

    fn lists(&self) -> bool {
        true
    }

    fn own(&self) -> Option<Rc<dyn OwnRequests>> {
        Some(self.0.clone())
    }

    fn items(&self, store: &MemoryStore, partition: Partition, generation: Generation) -> Items {
        items_of::<Kv>(store, partition, generation)
    }
}

struct KvFace(KvStore, Rc<Ledger>);

/// The serials in all siblings.
fn serials(object: &Object) -> BTreeSet<u64> {
    let of_value = |value: &[u8]| -> Vec<u64> {
        let text = String::from_utf8_lossy(value);
        text.split(',').filter_map(|serial| serial.parse().ok()).collect()
    };
    object.siblings().flat_map(|sibling| of_value(&sibling.content.value)).collect()
}

/// An id that sorts in the order of the serials.
fn id_of(serial: u64) -> String {
    format!("{serial:020}")
}

fn failed(failure: KvFailure) -> Outcome {
    match failure {
        // A deadline counts as a refusal: too few replicas answered a read, and nothing was written.
        KvFailure::Refused(_) | KvFailure::Deadline => Outcome::Refused(failure.to_string()),
        KvFailure::Unknown { .. } => Outcome::Unknown { name: None, why: failure.to_string() },
        other => Outcome::Wrong(other.to_string()),
    }
}

impl ServiceClient for KvFace {
    fn perform(&self, operation: Operation, within: Duration) -> Later<Outcome> {
        let (store, ledger) = (self.0.clone(), self.1.clone());
        Box::pin(async move {
            let node = store.calls().core().node.clone();
            let ends = node.clock.moment() + within;
            let left = || ends.saturating_sub(node.clock.moment());
            let props = BucketProps { allow_mult: true, ..store.bucket_props("default", b"sim").unwrap() };
            let exactly = |count: u8| Some(Count::Exactly(usize::from(count)));
            match operation {
                Operation::Write { key, serial, w, .. } => {
                    let name = name_of(&key);
                    let quorums = Quorums { w: exactly(w), dw: exactly(0), ..Quorums::default() };
                    let request = Request { quorums, within: left(), ..Request::new(&name, &props) };
                    let got = match store.get(&request).await {
                        Ok(got) => got,
                        Err(failure) => return failed(failure),
                    };
                    ledger.note_dots(&key, &got.object);
                    if got.object.len() > SIBLINGS_MAX {
                        return Outcome::Wrong(format!("{} siblings of {key}", got.object.len()));
                    }
                    let mut all = serials(&got.object);
                    all.insert(serial);
                    let text = all.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
                    let seen = got.object.context();
                    let content = Content::of(text.as_str());
                    let put = PutRequest { seen, return_object: true, ..PutRequest::of(content) };
                    match store.put(&Request { within: left(), ..request }, put).await {
                        Ok(done) => {
                            done.stored.object.iter().for_each(|object| ledger.note_dots(&key, object));
                            let nodes = done.nodes.iter().map(|of| node.name_of(*of).to_string()).collect();
                            Outcome::Acknowledged { id: Some(id_of(serial)), nodes }
                        }
                        Err(failure) => failed(failure),
                    }
                }
                Operation::Read { key, r, .. } => {
                    let name = name_of(&key);
                    let quorums = Quorums { r: exactly(r), ..Quorums::default() };
                    let request = Request { quorums, within, ..Request::new(&name, &props) };
                    match store.get(&request).await {
                        Ok(got) => {
                            ledger.note_dots(&key, &got.object);
                            let writes =
                                serials(&got.object).into_iter().map(|serial| (serial, id_of(serial)));
                            let seen = Seen::Writes { writes: writes.collect(), cut: false };
                            Outcome::Read { seen, degraded: got.degraded }
                        }
                        Err(KvFailure::Deadline) => {
                            Outcome::Unknown { name: None, why: "too few answered in time".to_owned() }
                        }
                        Err(failure) => failed(failure),
                    }
                }
                Operation::List => {
                    let question = KvList::Keys { bucket_type: "default".to_owned(), bucket: "sim".into() };
                    let rows = match store.calls().coverage(question).within(within).list() {
                        Ok(listing) => listing.rows().await,
                        Err(refusal) => return Outcome::Refused(refusal.to_string()),
                    };
                    let text = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
                    match rows {
                        Ok(rows) => Outcome::Listed(rows.iter().map(|row| text(&row.0)).collect()),
                        Err(failure) => Outcome::Unknown { name: None, why: failure.to_string() },
                    }
                }
                Operation::Forget { .. } => Outcome::Refused("this one deletes nothing".to_owned()),
            }
        })
    }

    fn perform_own(&self, number: usize, within: Duration) -> Later<String> {
        let (store, ledger) = (self.0.clone(), self.1.clone());
        Box::pin(async move {
            let (reply, object) = ask_own(&store, &ledger, number, within).await;
            let text = format!("{reply:?}");
            ledger.note_reply(number, reply, object.as_ref());
            text
        })
    }
}

/// Performs a request from the ledger. Returns its outcome and, for a write, the resulting object.
async fn ask_own(
    store: &KvStore,
    ledger: &Ledger,
    number: usize,
    within: Duration,
) -> (Reply, Option<Object>) {
    let node = store.calls().core().node.clone();
    let ends = node.clock.moment() + within;
    let left = || ends.saturating_sub(node.clock.moment());
    let asked = ledger.attempt(number).beginning.request;
    let name = name_of(&asked.key);
    let props = BucketProps { allow_mult: true, ..store.bucket_props("default", b"own").unwrap() };
    let w = if asked.dice.is_multiple_of(8) { 1 } else { 2 };
    let exactly = |count: u8| Some(Count::Exactly(usize::from(count)));
    let r = if asked.what == LOOK { 3 } else { 2 };
    let quorums = Quorums { r: exactly(r), w: exactly(w), dw: exactly(0), ..Quorums::default() };
    let request = Request { quorums, within, ..Request::new(&name, &props) };
    let failed = |failure: KvFailure| match failure {
        KvFailure::Declined(PutRefusal::Condition(why)) => Reply::Condition(why),
        KvFailure::Refused(_) | KvFailure::Deadline => Reply::Refused(failure.to_string()),
        KvFailure::Unknown { .. } => Reply::Unknown(failure.to_string()),
        other => {
            ledger.wrong(number, &other.to_string());
            Reply::Refused(other.to_string())
        }
    };
    if late::is_late(&asked.key) {
        return (late::ask(store, ledger, number, &request, w, failed).await, None);
    }
    if asked.what == REMOVE {
        ledger.writes_under(number, &Shown::default(), w);
        let reply = match store.delete(&request, None, Conditions::default()).await {
            Ok(Deleted::Done { .. }) => Reply::Done(Vec::new()),
            Ok(Deleted::NotFound) => Reply::NotFound,
            Err(failure) => failed(failure),
        };
        return (reply, None);
    }
    let seen = match asked.what {
        BLIND | CREATE => Shown::default(),
        STALE | REPLACE if !asked.dice.is_multiple_of(3) => {
            ledger.old(&asked.key, asked.dice).unwrap_or_default()
        }
        _ => match store.get(&request).await {
            Ok(got) => ledger.shown(number, &got.object),
            Err(failure) => return (failed(failure), None),
        },
    };
    if [READ, LOOK].contains(&asked.what) {
        return (Reply::Done(Vec::new()), None);
    }
    let seen = ledger.writes_under(number, &seen, w);
    let conditions = match asked.what {
        CREATE => Conditions { if_none_match: Some(Tags::Any), ..Conditions::default() },
        REPLACE => Conditions { if_not_modified: Some(seen.clone()), ..Conditions::default() },
        _ => Conditions::default(),
    };
    // Deletes also carry their request number: a tombstone is a value like any other.
    let content = Content { deleted: asked.what == DELETE, ..Content::of(number.to_string().as_str()) };
    let put = PutRequest { content, seen, conditions, return_object: true };
    match store.put(&Request { within: left(), ..request }, put).await {
        Ok(done) => {
            let nodes = done.nodes.iter().map(|of| node.name_of(*of).to_string()).collect();
            (Reply::Done(nodes), done.stored.object)
        }
        Err(failure) => (failed(failure), None),
    }
}
