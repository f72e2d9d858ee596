//! The indexes of this node, and the task that keeps them up to date. The task reads the items of the node's vnodes,
//! follows their changes, and makes them searchable several times per second. An index that is lost is rebuilt.
//! `ringwork-search` selects the vnodes that feed an index.

mod attachments;
mod attempt;
mod follower;
mod moves;
mod schemas;
mod spare_inodes;

pub(super) use attachments::{AskEarlier, EARLIER_SERVICE, EarlierIncarnations};
pub(super) use schemas::schemas_at;

use super::sources::{AddedDocuments, Messages, Objects, Source, Wanted, id_ranges};
use attachments::{Attachments, View};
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
use schemas::ReplacedSchemas;
use siphasher::sip::SipHasher13;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use tokio::sync::{Notify, mpsc, oneshot};

/// The number of searches in this process that needed a second attempt.
pub(super) static SLOW: Counter = Counter::new();
/// Maximum number of queued refresh requests.
const REFRESHES_MAX: usize = 1024;

/// An index's name and schema fingerprint. While the version for a new schema is built, the old one serves searches.
pub(super) type Version = (String, u64);

pub(super) fn version(name: &str, schema: &str) -> Version {
    (name.to_owned(), fingerprint(schema))
}

pub(super) fn fingerprint(schema: &str) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(schema.as_bytes());
    hasher.finish()
}

/// An open version of an index.
pub(super) struct OpenIndex {
    pub(super) incarnation: u64,
    /// Whether it has the current schema. An older version serves searches until the current one has all documents.
    pub(super) is_current: bool,
    pub(super) index: Arc<NodeIndex>,
    replaced: ReplacedSchemas,
    /// Where its files are; `None` in memory.
    directory: Option<PathBuf>,
    /// For each vnode, the id of the feed whose documents have all been read.
    pub(super) read: BTreeMap<Partition, u64>,
    /// The partitions whose documents the index can contain.
    pub(super) partitions: BTreeSet<Partition>,
    /// The partitions whose documents are all in the index, apart from those of buckets that are being attached.
    pub(super) ready: BTreeSet<Partition>,
    /// For how many of these partitions buckets remain to be read.
    partitions_attaching: usize,
    /// `Some` for a source with buckets.
    attachments: Option<Attachments>,
    /// What its last commit can answer for.
    views: Vec<View>,
    /// When it has last got a change.
    pub(super) changed_at: Moment,
}

/// The commit note that distinguishes successive indexes with the same name.
const INCARNATION: &str = "incarnation";
/// The commit note with the [`Attachments`].
const ATTACHMENTS: &str = "attachments";

impl OpenIndex {
    /// Wraps an index, given the notes of its last commit. Empties it if the notes belong to an earlier index.
    fn new(
        (index, mut notes): (NodeIndex, Notes),
        directory: Option<PathBuf>,
        wanted: &Wanted,
        size: RingSize,
    ) -> Result<Self, IndexError> {
        let note = |(partition, feed): (&String, &String)| {
            Some((Partition(partition.parse().ok()?), feed.parse().ok()?))
        };
        let mut read: BTreeMap<Partition, u64> = notes.iter().filter_map(note).collect();

        let created = wanted.selection.as_ref().map(|selection| selection.created);
        let stored =
            notes.get(ATTACHMENTS).and_then(|note| Attachments::from_note(note, read.keys().copied()));
        let stored = stored.filter(|stored| Some(stored.selection.created) == created);
        if stored.is_none()
            && notes.remove(INCARNATION).is_some_and(|of| of != wanted.incarnation.to_string())
        {
            size.partitions().try_for_each(|partition| index.remove_partition(partition))?;
            read.clear();
        }

        let attachments =
            stored.or_else(|| Some(Attachments::new(wanted.incarnation, wanted.selection.clone()?)));
        let mut open = Self {
            incarnation: attachments.as_ref().map_or(wanted.incarnation, |it| it.incarnation),
            is_current: true,
            index: Arc::new(index),
            replaced: ReplacedSchemas::default(),
            directory,
            read,
            // The index may have documents of any partition, because this node may have held other partitions before.
            partitions: size.partitions().collect(),
            ready: BTreeSet::new(),
            partitions_attaching: 0,
            attachments,
            views: Vec::new(),
            changed_at: Moment::ZERO,
        };
        open.publish_views();
        Ok(open)
    }

    /// Whether it is of the wanted index, perhaps with another schema or other buckets.
    fn is_of(&self, wanted: &Wanted) -> bool {
        match (&self.attachments, &wanted.selection) {
            (Some(own), Some(selection)) => own.selection.created == selection.created,
            _ => self.incarnation == wanted.incarnation,
        }
    }

    /// Whether it has documents that another version lacks.
    fn is_ahead_of(&self, other: &Self) -> bool {
        self.read.keys().any(|vnode| !other.read.contains_key(vnode)) || !self.ready.is_subset(&other.ready)
    }

    /// Attaches and detaches buckets. Returns whether any have changed.
    fn select(&mut self, wanted: &Wanted, now: Moment) -> Result<bool, IndexError> {
        let Some((own, selection)) = self.attachments.as_mut().zip(wanted.selection.as_ref()) else {
            return Ok(false);
        };
        if own.incarnation == wanted.incarnation && own.selection == *selection {
            return Ok(false);
        }

        let detached = own.change((wanted.incarnation, selection), self.read.keys().copied(), now);
        self.incarnation = wanted.incarnation;
        self.partitions_attaching = if own.left.is_empty() { 0 } else { self.ready.len() };

        // Until the next commit, searches would still find what is detached, and a new view would lack documents.
        if !detached.is_empty() {
            self.views.clear();
            self.index.remove_ranges(&id_ranges(&detached))?;
        }
        let views = own.views().into_iter();
        self.views = views.filter(|view| self.view(view.incarnation).is_some()).collect();
        Ok(true)
    }

    fn view(&self, incarnation: u64) -> Option<&View> {
        self.views.iter().find(|view| view.incarnation == incarnation)
    }

    /// To be called when all changes are committed.
    fn publish_views(&mut self) {
        let whole = || vec![View::whole(self.incarnation)];
        self.views = self.attachments.as_ref().map_or_else(whole, Attachments::views);
    }

    /// The state to store with a commit, for use after a restart.
    pub(super) fn notes(&self) -> Notes {
        // An earlier release would take an index that is reading buckets for complete, so it is made to rebuild it.
        let is_settled = self.attachments.as_ref().is_none_or(Attachments::is_settled);
        let incarnation = if is_settled { self.incarnation.to_string() } else { "none".to_owned() };

        let read = self.read.iter().map(|(partition, feed)| (partition.0.to_string(), feed.to_string()));
        let attachments = self.attachments.iter().map(|it| (ATTACHMENTS.to_owned(), it.to_note()));
        read.chain(attachments).chain([(INCARNATION.to_owned(), incarnation)]).collect()
    }
}

/// The versions of an index.
fn versions_of(name: &str) -> RangeInclusive<Version> {
    (name.to_owned(), 0)..=(name.to_owned(), u64::MAX)
}

/// What a search gets of an index.
struct Searched {
    index: Reading,
    /// The requested partitions that are ready.
    ready: Vec<Partition>,
    /// Whether the index can contain documents of other partitions.
    has_others: bool,
    has_buckets: bool,
    /// Whether the search asks for the index as it was before its first bucket.
    is_empty: bool,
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
    /// Makes the follower look at the ring now.
    wake: Notify,
}

impl Indexes {
    pub(crate) fn new(directory: Option<PathBuf>) -> Self {
        Self {
            directory,
            open: RwLock::default(),
            epoch: AtomicU64::new(0),
            are_built: AtomicBool::new(false),
            wake: Notify::new(),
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

    /// Whether an index has no version that has read this vnode.
    fn has_to_read(&self, vnode: Partition) -> bool {
        let all = self.all();
        all.keys()
            .any(|(name, _)| all.range(versions_of(name)).all(|(_, open)| !open.read.contains_key(&vnode)))
    }

    /// Returns a snapshot of the index for a search.
    fn of(&self, search: &Search) -> Option<Searched> {
        let all = self.all();
        let ready = |open: &OpenIndex| -> Vec<Partition> {
            search.partitions.iter().copied().filter(|of| open.ready.contains(of)).collect()
        };

        // Nodes of earlier releases name no schema.
        let (open, view, index) =
            schemas::named_version(&all, &search.index, search.incarnation).or_else(|| {
                let versions = all.range(versions_of(&search.index));
                let able = versions.filter_map(|(_, open)| Some((open, open.view(search.incarnation)?)));
                let (open, view) =
                    able.max_by_key(|(open, view)| (view.is_empty, ready(open).len(), open.is_current))?;
                Some((open, view, open.index.clone()))
            })?;

        // Take the snapshot under the lock, so that it contains all ready partitions.
        let ready = ready(open);
        Some(Searched {
            index: Reading::of(&index).without(&view.hidden),
            has_others: ready.len() < open.partitions.len(),
            ready,
            has_buckets: open.attachments.is_some(),
            is_empty: view.is_empty,
        })
    }

    fn earlier(&self, asked: &AskEarlier, now: Moment) -> Option<EarlierIncarnations> {
        let all = self.all();
        let answer = |open: &OpenIndex| {
            open.attachments.as_ref()?.answer(asked, &open.views, !open.ready.is_empty(), now)
        };
        let answers = all.range(versions_of(&asked.index)).filter_map(|(_, open)| answer(open));
        answers.max_by_key(|answer| answer.offers.len())
    }

    fn find(
        &self,
        mut search: Search,
        details: &Details,
        attempt: &Attempt,
        now_ms: u64,
    ) -> Result<Found, SearchFailure> {
        let asked = search.partitions.clone();
        let searched = match self.of(&search) {
            Some(searched) if searched.is_empty => return Ok(Found::default()),
            Some(searched) if !searched.ready.is_empty() => searched,
            _ => return Ok(Found { unready: asked, ..Found::default() }),
        };

        // Only the objects of buckets expire. The index learns of it some seconds later.
        let index =
            if searched.has_buckets { searched.index.without_expired(now_ms) } else { searched.index };
        search.partitions = searched.ready;
        let is_over = attempt.begin(search.within_ms);
        let mut found = index.find_with(&search, details, searched.has_others, is_over)?;
        found.unready = asked.into_iter().filter(|of| !search.partitions.contains(of)).collect();
        Ok(found)
    }

    fn count(&self, mut search: Search, attempt: &Attempt) -> Result<Statistics, SearchFailure> {
        let searched = self
            .of(&search)
            .ok_or_else(|| SearchFailure::Unavailable("this node does not have the index yet".to_owned()))?;
        if searched.is_empty {
            return Ok(Statistics::default());
        }

        search.partitions = searched.ready;
        searched.index.statistics(&search, searched.has_others, attempt.begin(search.within_ms))
    }

    fn status(&self, source: &str) -> Vec<IndexStatus> {
        let status = |((name, _), open): (&Version, &OpenIndex)| {
            let (documents, bytes) = open.index.size();
            let partitions = open.partitions.len();
            let partitions_ready = open.ready.len().saturating_sub(open.partitions_attaching);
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

    fn answer(
        &self,
        question: Question,
        details: &Details,
        attempt: &Attempt,
        epoch: u64,
        now_ms: u64,
    ) -> Answer {
        let answered = match question {
            Question::Find(search) => {
                let found = self
                    .of(&search, epoch)
                    .and_then(|indexes| indexes.find(*search, details, attempt, now_ms));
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
    let sources = Arc::new(sources);
    let weak = Arc::downgrade(&sources);
    let sizes = move || weak.upgrade().map(|all| all.status()).unwrap_or_default();

    let (asked_sources, asked_clock) = (sources.clone(), clock.clone());
    core.calls.answer(EARLIER_SERVICE, move |question, answer| {
        let Ok(asked) = codec::decode::<AskEarlier>(&question) else { return };
        let indexes = asked_sources.indexes.get(asked.source.as_str());
        let earlier = indexes.and_then(|indexes| indexes.earlier(&asked, asked_clock.moment()));
        if let Ok(bytes) = codec::encode(&earlier.unwrap_or_default()) {
            answer(bytes);
        }
    });

    moves::start(&core, &sources);
    schemas::start(&core, sources.clone());

    let node = Arc::downgrade(&core);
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
        let Some(node) = node.upgrade() else { return };
        let epoch = node.ring.load().completeness_epoch();
        let now_ms = node.majority_ms();

        // If a pool is full, the answer is dropped, and another node is asked.
        let (sources, background) = (sources.clone(), spawner.clone());
        let attempt = Attempt::first(clock.clone());
        let _ = spawner.on_pool(move || {
            let answered = sources.answer(question.clone(), &details, &attempt, epoch, now_ms);
            let has_time_left = match &question {
                Question::Find(search) | Question::Count(search) => attempt.has_time_left(search.within_ms),
                Question::Status | Question::Refresh => false,
            };
            if !has_time_left || !matches!(answered, Answer::Failed(SearchFailure::TooSlow)) {
                return reply(answer, &answered);
            }
            SLOW.increment();
            let _ = background.on_background(move || {
                reply(answer, &sources.answer(question, &details, &attempt.second(), epoch, now_ms));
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
