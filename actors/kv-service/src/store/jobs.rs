//! Runs a MapReduce job at the node that received it: takes inputs in batches, passes them through the phases, and
//! returns results as they are asked for. The latest phase that has work goes first, so little waits between phases.
//! `mapping` runs map and link phases.

use super::mapping::{Item, MapFailure};
use super::mapreduce::{Inputs, Job, KeyFilter, Phase, Work, binary, input_of, input_to_json};
use super::statistics::Active;
use super::{Keys, KvFailure, KvStore, Matches, ObjectName, Paging, Request, WITHIN_DEFAULT};
use crate::permissions::Action;
use crate::search::{Search, SearchPage};
use ringwork_core::ids::NodeId;
use ringwork_core::listing::state::CoverageFailure;
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::Problem;
use ringwork_http::front::access::Caller;
use ringwork_http::front::budget::Reserved;
use ringwork_http::percent::{decode, encode};
use ringwork_platform::time::Moment;
use ringwork_server::modules::Needed;
use serde_json::Value;
use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The jobs that a node runs at a time.
const JOB_SLOTS: usize = 16;
/// Those, and the jobs that wait for their turn.
const JOBS_MAX: u64 = 1024;
const WITHIN_MAX: Duration = Duration::from_secs(3600);
/// The inputs that a map or link phase takes at a time.
const BATCH_INPUTS_MAX: usize = 256;
/// A reduce function is called when this many values wait, or twice as many as it has last returned.
const REDUCED_VALUES_MIN: usize = 1000;
/// All that waits in a job.
const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The memory of a value besides its text.
const VALUE_BYTES: usize = 64;
const SEARCH_ROWS: usize = 1000;

/// Why a job has failed. The results so far are right but incomplete.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JobFailure {
    /// It could not begin.
    #[error(transparent)]
    Start(#[from] KvFailure),
    /// A function has failed, or the job is too large.
    #[error("{0}")]
    Wrong(String),
    /// An input could not be listed or read.
    #[error("the results would be incomplete: {0}")]
    Incomplete(String),
    /// Its time is over.
    #[error("timeout")]
    Deadline,
    /// A permission is missing, or a search has failed.
    #[error("{}", .0.detail())]
    Problem(Problem),
}

impl From<CoverageFailure> for JobFailure {
    fn from(failure: CoverageFailure) -> Self {
        match failure {
            CoverageFailure::Deadline => Self::Deadline,
            uncovered => Self::Incomplete(uncovered.to_string()),
        }
    }
}

/// What the job of a client has beyond that of the program itself.
pub(crate) struct Asker {
    pub(crate) caller: Caller,
    pub(crate) search: Option<Arc<dyn Search>>,
    /// Its share of the node's memory for answers.
    pub(crate) room: Reserved,
}

/// Limits the jobs that run on a node.
pub(super) struct JobSlots(Arc<Semaphore>);

impl Default for JobSlots {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(JOB_SLOTS)))
    }
}

enum Source {
    Ended,
    Keys(Box<Keys>, KeyFilter, (String, Vec<u8>)),
    Index(Box<Matches>, (String, Vec<u8>)),
    Search {
        node: Arc<dyn Search>,
        index: String,
        parameters: Vec<(&'static str, String)>,
        mark: String,
        /// The buckets of the index when the job began.
        buckets: Option<String>,
    },
}

/// The values that wait for a phase.
#[derive(Default)]
struct Waiting {
    items: VecDeque<Item>,
    /// The number of values that its reduce function has last returned.
    reduced: usize,
    is_finished: bool,
}

/// See [`KvStore::run_job`].
pub struct RunningJob {
    store: KvStore,
    asker: Option<Asker>,
    source: Source,
    phases: Vec<Phase>,
    /// One for each phase, or one for the results if there is none.
    waiting: Vec<Waiting>,
    waiting_bytes: usize,
    passed_over: RefCell<BTreeSet<NodeId>>,
    ends: Moment,
    slot: Option<OwnedSemaphorePermit>,
    _active: Active,
}

impl Item {
    fn bytes(&self) -> usize {
        match self {
            Self::Named(name, data) => VALUE_BYTES + name.bytes().len() + data.len(),
            Self::Json(text) => VALUE_BYTES + text.len(),
        }
    }

    fn named(name: ObjectName) -> Self {
        Self::Named(name, "null".to_owned())
    }

    fn into_text(self) -> String {
        match self {
            Self::Named(name, data) => {
                input_to_json(&name, serde_json::from_str(&data).unwrap_or_default()).to_string()
            }
            Self::Json(text) => text,
        }
    }
}

impl KvStore {
    /// Starts a MapReduce job. Only jobs of clients can have a search as their input.
    pub fn run_job(&self, job: Job) -> Result<RunningJob, JobFailure> {
        self.run_job_for(job, None)
    }

    pub(crate) fn run_job_for(&self, job: Job, asker: Option<Asker>) -> Result<RunningJob, JobFailure> {
        let within = job.within.unwrap_or(WITHIN_DEFAULT).min(WITHIN_MAX);
        let active = Active::within(&self.statistics.jobs_active, JOBS_MAX);
        let mut running = RunningJob {
            _active: active.ok_or(KvFailure::Refused(Refusal::Overloaded))?,
            store: self.clone(),
            asker,
            slot: None,
            source: Source::Ended,
            waiting: (0..job.phases.len().max(1)).map(|_| Waiting::default()).collect(),
            waiting_bytes: 0,
            phases: job.phases,
            passed_over: RefCell::default(),
            ends: self.ends(within),
        };
        self.statistics.jobs.add(self.now());
        running.source = running.begin(job.inputs, within)?;
        Ok(running)
    }
}

impl RunningJob {
    /// The numbers of the phases whose results are returned.
    pub fn kept_phases(&self) -> Vec<usize> {
        (0..self.waiting.len())
            .filter(|number| self.phases.get(*number).is_none_or(|phase| phase.is_kept))
            .collect()
    }

    /// The next results, each as JSON, with the number of their phase; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<(usize, Vec<String>)>, JobFailure> {
        let results = self.next_exact().await?;
        Ok(results.map(|(phase, values)| (phase, values.into_iter().map(binary::to_plain_json).collect())))
    }

    /// The same, but bytes that are not UTF-8 stay as [`binary`] writes them.
    pub(crate) async fn next_exact(&mut self) -> Result<Option<(usize, Vec<String>)>, JobFailure> {
        let left = self.store.left(self.ends);
        let results = tokio::time::timeout(left, self.work()).await.unwrap_or(Err(JobFailure::Deadline));
        if self.store.left(self.ends).is_zero() && !matches!(results, Ok(None)) {
            return Err(JobFailure::Deadline);
        }
        results
    }

    fn require(&self, needed: impl FnOnce() -> Needed) -> Result<(), JobFailure> {
        self.asker.as_ref().map_or(Ok(()), |asker| asker.caller.require(needed)).map_err(JobFailure::Problem)
    }

    fn require_on(&self, name: &ObjectName) -> Result<(), JobFailure> {
        self.require(|| Action::MapReduce.on_bucket(name.bucket_type(), &name.bucket()))
    }

    fn begin(&mut self, inputs: Inputs, within: Duration) -> Result<Source, JobFailure> {
        match inputs {
            Inputs::Objects(objects) => {
                objects.iter().try_for_each(|(name, _)| self.require_on(name))?;
                self.add(0, objects.into_iter().map(|(name, data)| Item::Named(name, data.to_string())))?;
                Ok(Source::Ended)
            }
            Inputs::Bucket { bucket_type, bucket, filter } => {
                self.require(|| Action::MapReduce.on_bucket(&bucket_type, &bucket))?;
                self.require(|| Action::ListKeys.on_bucket(&bucket_type, &bucket))?;
                self.store.bucket_props(&bucket_type, &bucket).map_err(KvFailure::from)?;
                let keys = self.store.keys(&bucket_type, &bucket, within).map_err(KvFailure::Refused)?;
                Ok(Source::Keys(Box::new(keys), filter, (bucket_type, bucket)))
            }
            Inputs::Index(query) => {
                let (bucket_type, bucket) = (query.bucket().0.to_owned(), query.bucket().1.to_vec());
                self.require(|| Action::MapReduce.on_bucket(&bucket_type, &bucket))?;
                self.require(|| Action::Index.on_bucket(&bucket_type, &bucket))?;
                Ok(Source::Index(
                    Box::new(self.store.query(query, &Paging::default(), within)?),
                    (bucket_type, bucket),
                ))
            }
            Inputs::Search { index, query, filter } => {
                self.require(|| Needed::new("search.query", &[&encode(index.as_bytes())]))?;
                let node = self.asker.as_ref().and_then(|asker| asker.search.clone());
                let node = node.ok_or_else(|| JobFailure::Wrong("this job cannot use search".to_owned()))?;
                let mut parameters = vec![("q", query), ("fl", "_yz_id,_yz_rt,_yz_rb,_yz_rk".to_owned())];
                parameters.extend([("rows", SEARCH_ROWS.to_string()), ("sort", "_yz_id asc".to_owned())]);
                parameters.extend(filter.map(|filter| ("fq", filter)));
                let buckets = self.store.buckets_of_index(&index);
                Ok(Source::Search { node, index, parameters, mark: "*".to_owned(), buckets })
            }
            _ => Err(JobFailure::Wrong("these inputs are not supported".to_owned())),
        }
    }

    /// Lets values wait for a phase.
    fn add(&mut self, phase: usize, items: impl IntoIterator<Item = Item>) -> Result<(), JobFailure> {
        let Some(waiting) = self.waiting.get_mut(phase) else { return Ok(()) };
        waiting.items.extend(items.into_iter().inspect(|item| self.waiting_bytes += item.bytes()));

        if self.waiting_bytes > WAITING_BYTES_MAX {
            return Err(JobFailure::Wrong(format!(
                "more than {WAITING_BYTES_MAX} bytes wait for phase {phase}; take fewer inputs, or return less"
            )));
        }
        let has_room = self.asker.as_mut().is_none_or(|asker| asker.room.grow(self.waiting_bytes));
        if has_room { Ok(()) } else { Err(KvFailure::Refused(Refusal::Overloaded).into()) }
    }

    fn take(&mut self, phase: usize, most: usize) -> Vec<Item> {
        let items = &mut self.waiting[phase].items;
        items.drain(..most.min(items.len())).inspect(|item| self.waiting_bytes -= item.bytes()).collect()
    }

    fn is_reduce(&self, phase: usize) -> bool {
        self.phases.get(phase).is_some_and(|phase| matches!(phase.work, Work::Reduce(_)))
    }

    /// Whether a phase can go on although more values may come.
    fn has_work(&self, phase: usize) -> bool {
        let Waiting { items, reduced, .. } = &self.waiting[phase];
        match self.phases.get(phase).map(|phase| &phase.work) {
            Some(Work::Reduce(reducer)) => {
                let is_large = self.waiting_bytes > WAITING_BYTES_MAX / 8;
                reducer.is_repeatable()
                    && items.len() > 2 * reduced
                    && (is_large || items.len() >= REDUCED_VALUES_MIN)
            }
            _ => !items.is_empty(),
        }
    }

    async fn work(&mut self) -> Result<Option<(usize, Vec<String>)>, JobFailure> {
        if self.slot.is_none() {
            // The semaphore is never closed.
            self.slot = self.store.statistics.job_slots.0.clone().acquire_owned().await.ok();
        }

        loop {
            let unfinished =
                || (0..self.waiting.len()).find(|of| self.is_reduce(*of) && !self.waiting[*of].is_finished);
            let (phase, results) = match (0..self.waiting.len()).rfind(|phase| self.has_work(*phase)) {
                Some(phase) if self.is_reduce(phase) => {
                    let reduced = self.reduce(phase).await?;
                    self.waiting[phase].reduced = reduced.len();
                    self.add(phase, reduced)?;
                    continue;
                }
                Some(phase) => (phase, self.map(phase).await?),
                None if !matches!(self.source, Source::Ended) => {
                    let inputs = self.next_inputs().await?;
                    self.add(0, inputs.into_iter().map(Item::named))?;
                    continue;
                }
                None => {
                    let Some(phase) = unfinished() else { return Ok(None) };
                    self.waiting[phase].is_finished = true;
                    (phase, self.reduce(phase).await?)
                }
            };

            if results.is_empty() || !self.phases.get(phase).is_none_or(|phase| phase.is_kept) {
                self.add(phase + 1, results)?;
                continue;
            }
            self.add(phase + 1, results.iter().cloned())?;
            return Ok(Some((phase, results.into_iter().map(Item::into_text).collect())));
        }
    }

    async fn next_inputs(&mut self) -> Result<Vec<ObjectName>, JobFailure> {
        let name = |(of, bucket): &(String, Vec<u8>), key: &[u8]| ObjectName::new(of, bucket, key).ok();
        let spawner = &self.store.calls.core().node.spawner;
        let names: Option<Vec<ObjectName>> = match &mut self.source {
            Source::Ended => None,
            Source::Keys(keys, filter, bucket) => match keys.next().await? {
                Some(mut keys) => {
                    // A filter can be slow.
                    let filter = filter.clone();
                    let accepted = spawner.on_pool_in_turn(move || {
                        keys.retain(|key| filter.accepts(key));
                        keys
                    });
                    let keys = accepted.await.map_err(|_| KvFailure::Refused(Refusal::Overloaded))?;
                    Some(keys.iter().filter_map(|key| name(bucket, key)).collect())
                }
                None => None,
            },
            Source::Index(matches, bucket) => {
                let found = matches.next().await?;
                found.map(|found| found.iter().filter_map(|entry| name(bucket, &entry.key)).collect())
            }
            Source::Search { node, index, parameters, mark, buckets } => {
                let parameters = parameters.iter().cloned().chain([("cursorMark", mark.clone())]).collect();
                let page = node.select(index, parameters).await.map_err(JobFailure::Problem)?;
                if self.store.buckets_of_index(index) != *buckets {
                    let why =
                        format!("the buckets of the index {index} have changed during the job; run it again");
                    return Err(JobFailure::Incomplete(why));
                }
                *mark = page.next_mark.clone().unwrap_or_default();
                Some(self.store.objects_in(&page).await?).filter(|names| !names.is_empty())
            }
        };

        if names.is_none() {
            self.source = Source::Ended;
        }
        Ok(names.unwrap_or_default())
    }

    async fn map(&mut self, number: usize) -> Result<Vec<Item>, JobFailure> {
        let items = self.take(number, BATCH_INPUTS_MAX);
        let Some(phase) = self.phases.get(number) else { return Ok(items) };

        let mut inputs = Vec::with_capacity(items.len());
        for item in items {
            let (name, data) = match item {
                Item::Named(name, data) => (name, data),
                Item::Json(text) => {
                    let input = input_of(&serde_json::from_str(&text).unwrap_or_default());
                    let (name, data) =
                        input.map_err(|error| JobFailure::Wrong(format!("phase {number}: {error}")))?;
                    (name, data.to_string())
                }
            };
            // Links and earlier phases can lead to any bucket.
            self.require_on(&name)?;
            inputs.push((name, data));
        }

        let mapped = self.store.map(phase, inputs, &self.passed_over, self.ends).await;
        let (results, rest) = mapped.map_err(|failure| match failure {
            MapFailure::Wrong(why) => JobFailure::Wrong(format!("phase {number}: {why}")),
            MapFailure::Unavailable(why) => JobFailure::Incomplete(why),
        })?;
        self.add(number, rest)?;
        Ok(results)
    }

    async fn reduce(&mut self, number: usize) -> Result<Vec<Item>, JobFailure> {
        let items = self.take(number, usize::MAX);
        let Phase { work: Work::Reduce(reducer), argument, .. } = self.phases[number].clone() else {
            return Ok(items);
        };
        let reduce = move || {
            let values = items.into_iter().map(|item| serde_json::from_str(&item.into_text()));
            let values = values.collect::<Result<Vec<Value>, _>>().map_err(|error| error.to_string())?;
            let reduced = catch_unwind(AssertUnwindSafe(|| reducer.reduce(values, &argument)));
            let reduced = reduced.unwrap_or_else(|_| Err("the function has panicked".to_owned()))?;
            Ok(reduced.iter().map(|value| Item::Json(value.to_string())).collect())
        };

        let reduced = self.store.calls.core().node.spawner.on_pool_in_turn(reduce).await;
        let reduced: Result<_, String> = reduced.map_err(|_| KvFailure::Refused(Refusal::Overloaded))?;
        reduced.map_err(|why| JobFailure::Wrong(format!("phase {number}: {why}")))
    }
}

impl KvStore {
    fn buckets_of_index(&self, index: &str) -> Option<String> {
        let metadata = self.calls.core().node.metadata.current();
        super::directory::search_indexes(&metadata, self.calls.quorum_defaults()).remove(index)
    }

    /// The objects that the documents of a page stand for.
    async fn objects_in(&self, page: &SearchPage) -> Result<Vec<ObjectName>, JobFailure> {
        let mut names = Vec::new();
        for document in &page.documents {
            let field = |wanted| document.iter().find(|(name, _)| name == wanted).map(|(_, value)| value);
            let (Some(of), Some(bucket), Some(key)) = (field("_yz_rt"), field("_yz_rb"), field("_yz_rk"))
            else {
                let why = "the search has found a document that is no object of kv, or whose _yz_* \
                           fields are not stored";
                return Err(JobFailure::Wrong(why.to_owned()));
            };

            // U+FFFD may stand for other bytes. The id then ends in the exact name, unless an earlier release wrote it.
            let may_differ = [bucket, key].iter().any(|text| text.contains(char::REPLACEMENT_CHARACTER));
            let suffix = || field("_yz_id")?.strip_prefix(&format!("1*{of}*{bucket}*{key}*"));
            if may_differ
                && let Some(exact) = suffix().and_then(|name| ObjectName::from_bytes(&decode(name, false)))
            {
                names.push(exact);
                continue;
            }

            let name = ObjectName::new(of, bucket.as_bytes(), key.as_bytes()).map_err(KvFailure::from)?;
            if may_differ && !self.exists(&name).await? {
                let why = format!(
                    "the index lacks the exact name of {name:?}, which is not UTF-8; write the object again"
                );
                return Err(JobFailure::Wrong(why));
            }
            names.push(name);
        }
        Ok(names)
    }

    async fn exists(&self, name: &ObjectName) -> Result<bool, KvFailure> {
        let props = self.bucket_props(name.bucket_type(), &name.bucket())?;
        Ok(!self.head(&Request::new(name, &props)).await?.outline.is_dead())
    }
}
