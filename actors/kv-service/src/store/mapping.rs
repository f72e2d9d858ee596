//! Map and link phases, where the data is: a batch of inputs is sent to a node that has a replica of each, and only the
//! results come back. If that node does not answer, the node of the job reads the objects itself.

use super::mapreduce::{Function, MapInput, Phase, Work};
use super::statistics::Active;
use super::{KvStore, ObjectName, Request};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use ringwork_core::ids::NodeId;
use ringwork_core::routing::preflist::Role;
use ringwork_core::wire::{Wire, codec};
use ringwork_platform::time::Moment;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// The name of these calls between nodes.
const CALLS: &str = "kv-map";
/// How long a node may take for one batch.
const BATCH_WITHIN: Duration = Duration::from_secs(10);
/// A node stops reading a batch after this many bytes of objects. The rest stays for a later batch.
const READ_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The results of one batch.
const RESULT_BYTES_MAX: usize = 64 * 1024 * 1024;
const READS_AT_ONCE: usize = 4;
/// For how long a failed read of an input is repeated, and after which pause.
const READ_AGAIN_WITHIN: Duration = Duration::from_secs(15);
const READ_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// The batches of other nodes that a node maps at a time.
const BATCHES_MAX: u64 = 32;

/// The input or result of a phase. JSON is kept as text, so that its size is known.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Item {
    /// An object, with data for the function.
    Named(ObjectName, String),
    Json(String),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Task {
    Map { function: String, argument: String },
    Link { bucket: Option<String>, tag: Option<String> },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Batch {
    task: Task,
    inputs: Vec<(ObjectName, String)>,
    within_ms: u64,
}

/// Why a batch has no results.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum MapFailure {
    /// The function has failed, or the input is wrong.
    Wrong(String),
    /// An object could not be read.
    Unavailable(String),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Mapped {
    /// The number of inputs that were done, and their results.
    outcome: Result<(usize, Vec<Item>), MapFailure>,
}

impl Wire for Batch {}
impl Wire for Mapped {}

impl Task {
    /// Runs on the worker pool.
    fn run(&self, inputs: &[MapInput]) -> Result<Vec<Item>, String> {
        let (function, argument) = match self {
            Self::Map { function, argument } => {
                (function, serde_json::from_str(argument).unwrap_or_default())
            }
            Self::Link { bucket, tag } => {
                return Ok(inputs
                    .iter()
                    .flat_map(|input| links(input, bucket.as_deref(), tag.as_deref()))
                    .collect());
            }
        };

        let (_, map) = Function::mapper(function).map_err(|error| error.to_string())?;
        let (mut results, mut bytes) = (Vec::new(), 0);
        for input in inputs {
            let mapped = catch_unwind(AssertUnwindSafe(|| map(input, &argument)));
            let values = mapped.unwrap_or_else(|_| Err("the function has panicked".to_owned()));
            for text in values
                .map_err(|why| format!("{function} of {:?}: {why}", input.name))?
                .iter()
                .map(Value::to_string)
            {
                bytes += text.len();
                results.push(Item::Json(text));
            }
            if bytes > RESULT_BYTES_MAX {
                return Err(format!("{function} returns more than {RESULT_BYTES_MAX} bytes for one batch"));
            }
        }
        Ok(results)
    }
}

/// The targets of an object's links, each with its tag.
fn links<'a>(
    input: &'a MapInput,
    bucket: Option<&'a str>,
    tag: Option<&'a str>,
) -> impl Iterator<Item = Item> + 'a {
    let all: BTreeSet<_> = input.contents().flat_map(|content| &content.links).collect();
    all.into_iter()
        .filter(move |link| bucket.is_none_or(|bucket| *link.bucket == *bucket.as_bytes()))
        .filter(move |link| tag.is_none_or(|tag| link.tag == tag))
        .filter_map(|link| {
            let name = ObjectName::new(input.name.bucket_type(), &link.bucket, &link.key).ok()?;
            Some(Item::Named(name, Value::from(link.tag.as_str()).to_string()))
        })
}

impl KvStore {
    /// Lets this node map batches for other nodes, until it stops.
    pub(crate) fn answer_batches(&self) {
        let (store, active) = (self.clone(), Arc::new(AtomicU64::new(0)));
        self.calls.core().node.calls.answer(CALLS, move |question, answer| {
            let (store, place) = (store.clone(), Active::within(&active, BATCHES_MAX));
            let node = store.calls.core().node.clone();
            let map = async move {
                let outcome = match (codec::decode(&question), place) {
                    (Ok(batch), Some(_place)) => store.map_here(batch).await,
                    _ => Err(MapFailure::Unavailable("it cannot take the batch".to_owned())),
                };
                codec::encode(&Mapped { outcome }).map(answer).ok();
            };
            node.spawner.on_shard(node.next_request().0 as usize, move || drop(actix_rt::spawn(map)));
        });
    }

    /// Returns the results of a map or link phase, and the inputs that are not done yet. `passed_over` has the nodes
    /// that have failed in this job.
    pub(super) async fn map(
        &self,
        phase: &Phase,
        inputs: Vec<(ObjectName, String)>,
        passed_over: &RefCell<BTreeSet<NodeId>>,
        ends: Moment,
    ) -> Result<(Vec<Item>, Vec<Item>), MapFailure> {
        let task = match &phase.work {
            Work::Map(function) => {
                Task::Map { function: (*function).to_owned(), argument: phase.argument.to_string() }
            }
            Work::Link(bucket, tag) => Task::Link { bucket: bucket.clone(), tag: tag.clone() },
            _ => return Err(MapFailure::Wrong("the phase reads no objects".to_owned())),
        };

        let (core, mut by_node) = (&self.calls.core().node, BTreeMap::<NodeId, Vec<_>>::new());
        for (name, data) in inputs {
            let n_val = self.bucket_props(name.bucket_type(), &name.bucket()).map_or(1, |props| props.n_val);
            let preflist = self.calls.preflist(name.bytes(), n_val);
            let mut holders =
                preflist.iter().filter(|entry| entry.role == Role::Primary).map(|entry| entry.node);
            let node = holders.find(|node| !passed_over.borrow().contains(node)).unwrap_or(core.id);
            by_node.entry(node).or_default().push((name, data));
        }

        let within = self.left(ends).min(BATCH_WITHIN);
        let ask = async |(node, inputs): (NodeId, Vec<_>)| {
            let mut batch = Batch { task: task.clone(), inputs, within_ms: within.as_millis() as u64 };
            let answer = if node == core.id {
                None
            } else {
                tokio::select! {
                    biased;
                    answer = core.ask_node(node, CALLS, &batch, within) => answer.ok(),
                    () = core.until_silent(node) => None,
                }
            };
            let (done, results) = match answer {
                Some(Mapped { outcome: Ok(mapped @ (1.., _)) }) => mapped,
                // Also after an error of the function: a node of an earlier release may not have it.
                _ => {
                    passed_over.borrow_mut().extend(Some(node).filter(|node| *node != core.id));
                    self.map_here(Batch { within_ms: self.left(ends).as_millis() as u64, ..batch.clone() })
                        .await?
                }
            };
            Ok((results, batch.inputs.split_off(done.min(batch.inputs.len()))))
        };

        let (results, rest): (Vec<_>, Vec<_>) =
            try_join_all(by_node.into_iter().map(&ask)).await?.into_iter().unzip();
        let rest = rest.into_iter().flatten().map(|(name, data)| Item::Named(name, data));
        Ok((results.into_iter().flatten().collect(), rest.collect()))
    }

    async fn map_here(&self, batch: Batch) -> Result<(usize, Vec<Item>), MapFailure> {
        let ends = self.ends(Duration::from_millis(batch.within_ms));
        let mut reads =
            stream::iter(batch.inputs).map(|input| self.read_input(input, ends)).buffered(READS_AT_ONCE);
        let (mut inputs, mut bytes) = (Vec::new(), 0);
        while bytes < READ_BYTES_MAX
            && let Some(input) = reads.next().await.transpose()?
        {
            bytes += input.object.bytes();
            inputs.push(input);
        }
        drop(reads);

        let (task, done) = (batch.task, inputs.len());
        match self.calls.core().node.spawner.on_pool_in_turn(move || task.run(&inputs)).await {
            Ok(results) => Ok((done, results.map_err(MapFailure::Wrong)?)),
            Err(_) => Err(MapFailure::Unavailable("overload".to_owned())),
        }
    }

    /// A read takes the value from the replica on this node, and only compares it with the others.
    async fn read_input(
        &self,
        (name, data): (ObjectName, String),
        ends: Moment,
    ) -> Result<MapInput, MapFailure> {
        let wrong = |error: &dyn std::fmt::Display| MapFailure::Wrong(format!("{name:?}: {error}"));
        let props = self.bucket_props(name.bucket_type(), &name.bucket()).map_err(|error| wrong(&error))?;
        let unavailable = |why: String| MapFailure::Unavailable(format!("{name:?} cannot be read: {why}"));

        // While a node starts, joins or leaves, some reads are degraded for a moment. One of them must not end the job.
        let retries_end = ends.min(self.ends(READ_AGAIN_WITHIN));
        let object = loop {
            let why = match self
                .get_stored(&Request { within: self.left(ends), ..Request::new(&name, &props) })
                .await
            {
                Ok((object, false)) => break object,
                Ok((_, true)) => "too few complete replicas are reachable".to_owned(),
                Err(failure) => failure.to_string(),
            };
            if self.left(retries_end) <= READ_AGAIN_AFTER {
                return Err(unavailable(why));
            }
            tokio::time::sleep(READ_AGAIN_AFTER).await;
        };

        let typed = props.datatype.map(|datatype| datatype.value_of(&object)).transpose();
        let typed = typed.map_err(|error| wrong(&error))?.flatten();
        let data = serde_json::from_str(&data).unwrap_or_default();
        let mut input = MapInput::new(name, object.shown(props.conflicts()), data);
        input.typed = typed;
        Ok(input)
    }
}
