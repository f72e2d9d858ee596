//! The indexes of this node, and the task that keeps them up to date. The task reads the items of the node's vnodes,
//! follows their changes, and makes them searchable several times per second. An index that is lost is rebuilt.
//! `ringwork-search` selects the vnodes that feed an index.

mod attempt;
mod follower;
mod spare_inodes;

use super::sources::{AddedDocuments, Messages, Objects, Source};
use attempt::Attempt;
use follower::Follower;
use ringwork_cluster::context::node_calls::Answer as NodeAnswer;
use ringwork_core::ids::Partition;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::ring::RingSize;
use ringwork_core::wire::codec;
use ringwork_index::node_index::{IndexError, Notes};
use ringwork_index::{NodeIndex, Reading};
use ringwork_platform::telemetry::Counter;
use ringwork_platform::time::Moment;
use ringwork_runtime::node::Node;
use ringwork_search::request::{
    Answer, DETAILED_SERVICE, Detailed, Details, Found, IndexStatus, Question, SERVICE, Search,
    SearchFailure, Statistics,
};
use siphasher::sip::SipHasher13;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use tokio::sync::{mpsc, oneshot};

/// The number of searches in this process that needed a second attempt.
pub(super) static SLOW: Counter = Counter::new();
/// Maximum number of queued refresh requests.
const REFRESHES_MAX: usize = 1024;

/// An index's name and schema fingerprint. While the version for a new schema is built, the old one serves searches.
pub(super) type Version = (String, u64);

pub(super) fn version(name: &str, schema: &str) -> Version {
    let mut hasher = SipHasher13::new();
    hasher.write(schema.as_bytes());
    (name.to_owned(), hasher.finish())
}

/// An open version of an index.
pub(super) struct OpenIndex {
    pub(super) incarnation: u64,
    /// Whether it has the current schema. An older version serves searches until the current one has all documents.
    pub(super) is_current: bool,
    pub(super) index: Arc<NodeIndex>,
    /// For each vnode, the id of the feed whose documents have all been read.
    pub(super) read: BTreeMap<Partition, u64>,
    /// The partitions whose documents the index can contain.
    pub(super) partitions: BTreeSet<Partition>,
    /// The partitions whose documents are all in the index.
    pub(super) ready: BTreeSet<Partition>,
    /// When it has last got a change.
    pub(super) changed_at: Moment,
}

/// The commit note that distinguishes successive indexes with the same name.
const INCARNATION: &str = "incarnation";

impl OpenIndex {
    /// Wraps an index, given the notes of its last commit. Empties it if the notes belong to an earlier incarnation.
    pub(super) fn new(
        index: NodeIndex,
        mut notes: Notes,
        incarnation: u64,
        size: RingSize,
    ) -> Result<Self, IndexError> {
        if notes.remove(INCARNATION).is_some_and(|of| of != incarnation.to_string()) {
            size.partitions().try_for_each(|partition| index.remove_partition(partition))?;
            notes.clear();
        }
        let note = |(partition, feed): (String, String)| {
            Some((Partition(partition.parse().ok()?), feed.parse().ok()?))
        };
        let read = notes.into_iter().filter_map(note).collect();
        // The index may have documents of any partition, because this node may have held other partitions before.
        let partitions = size.partitions().collect();
        let (is_current, ready) = (true, BTreeSet::new());
        Ok(Self {
            incarnation,
            is_current,
            index: Arc::new(index),
            read,
            partitions,
            ready,
            changed_at: Moment::ZERO,
        })
    }

    /// The state to store with a commit, for use after a restart.
    pub(super) fn notes(&self) -> Notes {
        let read = self.read.iter().map(|(partition, feed)| (partition.0.to_string(), feed.to_string()));
        read.chain([(INCARNATION.to_owned(), self.incarnation.to_string())]).collect()
    }
}

/// The indexes of one source by their names.
pub(crate) struct Indexes {
    /// `None`: in memory.
    pub(super) directory: Option<PathBuf>,
    open: RwLock<BTreeMap<Version, OpenIndex>>,
    /// The node's completeness epoch in which the ready partitions were determined.
    epoch: AtomicU64,
    /// Whether they had all documents of this node at the end of the last round.
    are_built: AtomicBool,
}

impl Indexes {
    pub(crate) fn new(directory: Option<PathBuf>) -> Self {
        Self {
            directory,
            open: RwLock::default(),
            epoch: AtomicU64::new(0),
            are_built: AtomicBool::new(false),
        }
    }

    pub(super) fn all(&self) -> RwLockReadGuard<'_, BTreeMap<Version, OpenIndex>> {
        self.open.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut BTreeMap<Version, OpenIndex>) -> T) -> T {
        change(&mut self.open.write().unwrap_or_else(PoisonError::into_inner))
    }

    /// Whether the ready partitions still hold. In a later epoch the node was seen as down, and its vnodes may have got
    /// hints that are not indexed yet.
    fn is_of(&self, epoch: u64) -> bool {
        self.epoch.load(Ordering::Acquire) >= epoch
    }

    /// Returns a snapshot of the index for a search, the requested partitions that are ready, and the total number of
    /// partitions in the index.
    fn of(&self, search: &Search) -> Option<(Reading, Vec<Partition>, usize)> {
        let all = self.all();
        let able = |open: &OpenIndex| -> Vec<Partition> {
            search.partitions.iter().copied().filter(|of| open.ready.contains(of)).collect()
        };
        let (able, _, open) = all
            .range((search.index.clone(), 0)..=(search.index.clone(), u64::MAX))
            .filter(|(_, open)| open.incarnation == search.incarnation)
            .map(|(_, open)| (able(open), open.is_current, open))
            .max_by_key(|(able, is_current, _)| (able.len(), *is_current))?;
        // Take the snapshot under the lock, so that it contains all ready partitions.
        Some((Reading::of(&open.index), able, open.partitions.len()))
    }

    fn find(&self, mut search: Search, details: &Details, attempt: &Attempt) -> Result<Found, SearchFailure> {
        let asked = search.partitions.clone();
        let Some((index, able, all)) = self.of(&search).filter(|(_, able, _)| !able.is_empty()) else {
            return Ok(Found { unready: asked, ..Found::default() });
        };
        search.partitions = able;
        let is_over = attempt.begin(search.within_ms);
        let mut found = index.find_with(&search, details, search.partitions.len() < all, is_over)?;
        found.unready = asked.into_iter().filter(|of| !search.partitions.contains(of)).collect();
        Ok(found)
    }

    fn count(&self, mut search: Search, attempt: &Attempt) -> Result<Statistics, SearchFailure> {
        let (index, able, all) = self
            .of(&search)
            .ok_or_else(|| SearchFailure::Unavailable("this node does not have the index yet".to_owned()))?;
        search.partitions = able;
        index.statistics(&search, search.partitions.len() < all, attempt.begin(search.within_ms))
    }

    fn status(&self, source: &str) -> Vec<IndexStatus> {
        let status = |((name, _), open): (&Version, &OpenIndex)| {
            let (documents, bytes) = open.index.size();
            let (partitions, partitions_ready) = (open.partitions.len(), open.ready.len());
            let (index, source) = (name.clone(), source.to_owned());
            IndexStatus { index, source, documents, partitions, partitions_ready, bytes }
        };
        self.all().iter().filter(|(_, open)| open.is_current).map(status).collect()
    }
}

/// The indexes of all sources of this node.
#[derive(Default)]
struct Sources {
    indexes: BTreeMap<&'static str, Arc<Indexes>>,
    refreshes: Vec<mpsc::Sender<oneshot::Sender<()>>>,
}

/// Begins to follow the items of a service.
type Start = Box<dyn FnOnce() + Send>;

impl Sources {
    /// Follows the items of a service, if the node runs it.
    fn follow<S: Source>(&mut self, source: S, node: &Node, directory: Option<&Path>) -> Option<Start> {
        let calls = node.service::<S::Vnode>()?;
        let name = S::Vnode::SERVICE;
        let indexes = Arc::new(Indexes::new(directory.map(|directory| directory.join(name))));
        let (refresh, refreshes) = mpsc::channel(REFRESHES_MAX);
        self.indexes.insert(name, indexes.clone());
        self.refreshes.push(refresh);
        let follower = Follower::new(source, calls, indexes, refreshes);
        Some(Box::new(move || drop(actix_rt::spawn(follower.run()))))
    }

    fn of(&self, search: &Search, epoch: u64) -> Result<&Arc<Indexes>, SearchFailure> {
        let missing = || SearchFailure::Unavailable(format!("this node cannot search {} now", search.source));
        self.indexes.get(search.source.as_str()).filter(|indexes| indexes.is_of(epoch)).ok_or_else(missing)
    }

    fn answer(&self, question: Question, details: &Details, attempt: &Attempt, epoch: u64) -> Answer {
        let answered = match question {
            Question::Find(search) => {
                let found =
                    self.of(&search, epoch).and_then(|indexes| indexes.find(*search, details, attempt));
                found.map(|found| Answer::Found(Box::new(found)))
            }
            Question::Count(search) => {
                let counted = self.of(&search, epoch).and_then(|indexes| indexes.count(*search, attempt));
                counted.map(|counted| Answer::Counted(Box::new(counted)))
            }
            Question::Status => Ok(Answer::Status(self.status())),
            // Answered by `refresh`.
            Question::Refresh => Err(SearchFailure::Unavailable("too many wait for changes".to_owned())),
        };
        answered.unwrap_or_else(Answer::Failed)
    }

    fn status(&self) -> Vec<IndexStatus> {
        self.indexes.iter().flat_map(|(source, of)| of.status(source)).collect()
    }

    /// Waits until all data stored so far is searchable.
    fn refresh(&self) -> impl Future<Output = Answer> + use<> {
        let asked = self.refreshes.iter().map(|follower| {
            let (done, refreshed) = oneshot::channel();
            follower.try_send(done).map(|()| refreshed)
        });
        let asked: Vec<_> = asked.collect();
        async move {
            for refreshed in asked {
                let is_done = match refreshed {
                    Ok(refreshed) => refreshed.await.is_ok(),
                    Err(_) => false,
                };
                if !is_done {
                    return Answer::Failed(SearchFailure::Unavailable(
                        "too many wait for changes".to_owned(),
                    ));
                }
            }
            Answer::Refreshed
        }
    }
}

/// Keeps the indexes of this node up to date until it stops, and answers questions about them.
pub(super) fn start(node: &Node, directory: Option<&Path>) -> Sizes {
    let core = node.core().clone();
    let mut sources = Sources::default();
    let followers = [
        sources.follow(AddedDocuments, node, directory),
        sources.follow(Objects::default(), node, directory),
        sources.follow(Messages, node, directory),
    ];
    core.spawner.on_own_thread(move || followers.into_iter().flatten().for_each(|start| start()));
    let (spawner, clock) = (core.spawner.clone(), core.clock.clone());
    let (sources, ring) = (Arc::new(sources), core.ring.clone());
    let weak = Arc::downgrade(&sources);
    let sizes = move || weak.upgrade().map(|all| all.status()).unwrap_or_default();

    let handle = Arc::new(move |question: Question, details: Details, answer: NodeAnswer| {
        let reply = |answer: NodeAnswer, answered: &Answer| {
            if let Ok(bytes) = codec::encode(answered) {
                answer(bytes);
            }
        };
        if question == Question::Refresh {
            let refreshed = sources.refresh();
            spawner.on_control(move || {
                actix_rt::spawn(async move { reply(answer, &refreshed.await) });
            });
            return;
        }
        // If a pool is full, the answer is dropped, and another node is asked.
        let epoch = ring.load().completeness_epoch();
        let (sources, background) = (sources.clone(), spawner.clone());
        let attempt = Attempt::first(clock.clone());
        let _ = spawner.on_pool(move || {
            let answered = sources.answer(question.clone(), &details, &attempt, epoch);
            let has_time_left = match &question {
                Question::Find(search) | Question::Count(search) => attempt.has_time_left(search.within_ms),
                Question::Status | Question::Refresh => false,
            };
            if !has_time_left || !matches!(answered, Answer::Failed(SearchFailure::TooSlow)) {
                return reply(answer, &answered);
            }
            SLOW.increment();
            let _ = background.on_background(move || {
                reply(answer, &sources.answer(question, &details, &attempt.second(), epoch));
            });
        });
    });

    let plain = handle.clone();
    core.calls.answer(SERVICE, move |question, answer| {
        if let Ok(question) = codec::decode(&question) {
            plain(question, Details::default(), answer);
        }
    });
    core.calls.answer(DETAILED_SERVICE, move |question, answer| {
        if let Some((search, details)) = codec::decode(&question).ok().and_then(Detailed::split) {
            handle(Question::Find(search), details, answer);
        }
    });
    Box::new(sizes)
}

/// Returns the state of this node's indexes.
pub(super) type Sizes = Box<dyn Fn() -> Vec<IndexStatus> + Send + Sync>;
