//! Group commit. All writes of all vnodes go through one queue. They are committed in batches, synced if an
//! acknowledgement requires it, and then their submitters are notified. Batches form by themselves: while one is being
//! committed, the next one gathers.
//!
//! This module decides which thread commits, and when. A reply leaves only after what it promises has been done. A
//! shard whose turns have written little commits that itself, after all other work that is ready. That saves a wake-up
//! of another thread, which costs more than the commit. The storage thread does everything that may take long: syncs
//! that a reply waits for, large batches, and for a while all commits after one that took long. This module does not
//! know vnodes: each submission has a callback for the result.
//!
//! Each batch also stores the number of the commit. A small file beside the database contains the number of the last
//! commit. So a start detects whether the engine has silently cut the end of a damaged journal.

mod commit_file;
mod committer;
pub mod engine;
pub mod generations;
#[doc(hidden)]
pub mod groups;
pub mod hinted;
pub(crate) mod in_memory;
pub(crate) mod incarnation;
mod queue;
pub(crate) mod refills;
pub mod start_error;
mod syncer;
pub(crate) mod unverified;

pub use commit_file::LastCommitFile;
#[doc(hidden)]
#[deprecated(note = "use LastCommitFile")]
pub use commit_file::LastCommitFile as CommitMark;
pub(crate) use commit_file::machine_went_on;

use crate::platform::spawner::{Placement, is_shard, start_thread};
use crate::platform::telemetry::Telemetry;
use crate::platform::time::{Clock, HybridClock, Moment};
use bytes::Bytes;
use committer::{Committer, LastCommit};
use queue::Queue;
use ringwork_core::module::store::{KeyspaceId, OpenTree, Store, StoreError, Write};
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};

/// When an acknowledgement may be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// After the write is synced to disk.
    Sync,
    /// After the write has been passed to the operating system. It is synced in the background, at this interval.
    Interval(Duration),
    /// After the write has been passed to the operating system, which decides when to write it to disk.
    Os,
}

/// Limits of the queue.
#[derive(Clone, Copy, Debug)]
pub struct QueueLimits {
    /// Maximum number of writes that wait. Beyond this, requests are refused before their turn.
    pub writes_max: usize,
    /// Maximum number of bytes of keys and values that wait.
    pub bytes_max: usize,
}

/// Maximum number of writes that a shard commits itself. This takes a millisecond or two.
const SHARD_WRITES_MAX: usize = 1024;
/// Maximum number of bytes of such writes.
const SHARD_BYTES_MAX: usize = 256 * 1024;
/// A commit that took longer than this was waiting: for the engine, or for a sync.
const SLOW_COMMIT: Duration = Duration::from_millis(10);
/// After such a commit the storage thread does all commits for this many times as long. So a shard waits for at most
/// this part of its time, however slow the disk is. If only the processor was busy, the pause is short.
const SHARD_PAUSE_TIMES: u32 = 20;
/// The upper limit of that pause.
const SHARD_PAUSE_MAX: Duration = Duration::from_secs(5);
/// The key in the node's keyspace whose value contains two numbers of 8 bytes each: the number of the last commit, and
/// the latest time of the hybrid clock at any commit, in milliseconds.
pub const COMMIT_NUMBER_KEY: &[u8] = b"commit-number";

/// The result of a successful commit.
#[derive(Clone, Debug)]
pub struct Committed {
    /// Whether they are synced to disk.
    pub durable: bool,
}

type Done = Box<dyn FnOnce(Result<Committed, StoreError>) + Send>;

struct Entry {
    writes: Vec<Write>,
    bytes: usize,
    sync: bool,
    done: Option<Done>,
}

/// The interface to the commit queue. Cheap to clone.
#[derive(Clone)]
pub struct Storage(Arc<Shared>);

struct Shared {
    queue: Queue,
    waiting: Gauge,
    limits: QueueLimits,
    /// Wakes a committer that runs as a task.
    wake: Option<Notify>,
    /// New writes are refused.
    stopping: AtomicBool,
    /// The committer ends as soon as nothing waits.
    may_end: AtomicBool,
    failed: watch::Sender<Option<StoreError>>,
    /// The thread that holds this lock commits, and only it may take entries out of the queue, so that commits keep the
    /// order of the queue. `None` when no more commits are possible.
    state: Mutex<Option<CommitState>>,
    /// Every write waits for a sync, so shards do not commit.
    syncs_always: bool,
}

struct CommitState {
    committer: Committer,
    /// Shards do not commit before this time.
    shards_pause_until: Moment,
}

thread_local! {
    /// Identifies the storage for which this thread has scheduled a commit, as the address of the state that its clones
    /// share; 0 for none.
    static GOING_TO_COMMIT: Cell<usize> = const { Cell::new(0) };
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, Option<CommitState>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn fail(&self, error: StoreError) {
        self.stopping.store(true, Ordering::Relaxed);
        self.may_end.store(true, Ordering::Relaxed);
        self.failed.send_replace(Some(error));
    }

    /// Commits what waits, and does periodic work that is due. Returns the time until the next such work; `None` when
    /// everything is done and nothing can follow.
    fn work(&self) -> Option<Duration> {
        let mut state = self.state();
        let committer = &mut state.as_mut()?.committer;
        committer.commit_all(self, self.queue.take());
        committer.do_duties(self);
        if self.may_end.load(Ordering::Relaxed) && !committer.needs_sync() && self.queue.end_if_empty() {
            return None;
        }
        Some(committer.time_to_next_duty())
    }

    fn run_as_thread(&self) {
        let mut pause = Some(Duration::ZERO);
        while let Some(wait_max) = pause {
            self.queue.wait_within(wait_max);
            pause = self.work();
        }
    }

    async fn run_as_task(&self) {
        let Some(wake) = &self.wake else { return };
        loop {
            // Waits as long as a commit would take, so that further writes can join it.
            let delay =
                self.state().as_ref().map_or(Duration::ZERO, |state| state.committer.simulated_delay());
            if !delay.is_zero() && !self.queue.is_empty() {
                tokio::time::sleep(delay).await;
            }
            let Some(wait_max) = self.work() else { return };
            if self.queue.is_empty() {
                let _ = tokio::time::timeout(wait_max, wake.notified()).await;
            }
        }
    }

    /// For a shard: commits what waits, if it is little and no other thread is committing. Otherwise the storage thread
    /// does it.
    fn work_here(self: &Arc<Self>) {
        let _tenure = CommitGuard::shared(self);
        let Ok(mut state) = self.state.try_lock() else { return self.queue.call() };
        let Some(CommitState { committer, shards_pause_until }) = state.as_mut() else { return };
        let begun = committer.now();
        if begun < *shards_pause_until {
            return self.queue.call();
        }
        let Some(entries) = committer.take_little(&self.queue, SHARD_WRITES_MAX, SHARD_BYTES_MAX) else {
            return self.queue.call();
        };
        let needed_sync = committer.needs_sync();
        committer.commit_all(self, entries);
        let ended = committer.now();
        let took = ended.saturating_sub(begun);
        if took > SLOW_COMMIT {
            *shards_pause_until = ended + (took * SHARD_PAUSE_TIMES).min(SHARD_PAUSE_MAX);
        }
        if committer.needs_sync() && !needed_sync {
            // The storage thread must know that there will be something to sync.
            self.queue.call();
        }
    }
}

/// Marks that this thread has scheduled a commit. Dropping it removes the flag, so that later writes schedule another
/// commit. If the thread ends before the commit, the storage thread finds the writes, because it checks once a second.
struct ScheduledCommit(Arc<Shared>);

impl Drop for ScheduledCommit {
    fn drop(&mut self) {
        if GOING_TO_COMMIT.get() == Arc::as_ptr(&self.0) as usize {
            GOING_TO_COMMIT.set(0);
        }
    }
}

/// Ensures that no caller waits forever, even if committing ends with a panic. Entries that remain are dropped, which
/// notifies their submitters.
struct CommitGuard {
    shared: Arc<Shared>,
    /// Nothing can be committed afterwards.
    last: bool,
}

impl CommitGuard {
    fn shared(shared: &Arc<Shared>) -> Self {
        Self { shared: shared.clone(), last: false }
    }

    fn last(shared: &Arc<Shared>) -> Self {
        Self { shared: shared.clone(), last: true }
    }
}

impl Drop for CommitGuard {
    fn drop(&mut self) {
        let panicking = std::thread::panicking();
        if panicking {
            self.shared.fail(StoreError::Broken("a commit has ended with a panic".to_owned()));
        }
        if panicking || self.last {
            let state = self.shared.state().take();
            drop((state, self.shared.queue.end()));
            self.shared.queue.call();
        }
    }
}

#[derive(Default)]
struct Gauge {
    writes: AtomicUsize,
    bytes: AtomicUsize,
}

impl Storage {
    /// Starts committing to `store`: on a thread and the shards, or in a task of the current thread with
    /// `Placement::Here`. `commit_file` records the number of each commit that survives the end of this process.
    pub fn start(
        store: Arc<dyn Store>,
        durability: Durability,
        limits: QueueLimits,
        placement: Placement,
        (clock, hybrid): (Clock, Arc<HybridClock>),
        telemetry: Arc<Telemetry>,
        commit_file: Option<LastCommitFile>,
    ) -> Result<Self, StoreError> {
        let node = store.open(&KeyspaceId::Node)?;
        let (number, latest_ms) = read_last_commit(&node)?;
        let mut commit_file = commit_file;
        if let Some(commit_file) = &mut commit_file {
            commit_file.check(number)?;
        }
        let as_task = placement == Placement::Here;
        let last = LastCommit { number, latest_ms, commit_file };
        let mut committer = Committer::starting(store, node, last, durability, clock, hybrid, telemetry);
        let no_thread = |error| StoreError::Broken(format!("the storage thread cannot be started: {error}"));
        if !as_task {
            committer.sync_on_own_thread().map_err(no_thread)?;
        }

        let shared = Arc::new(Shared {
            queue: Queue::default(),
            waiting: Gauge::default(),
            limits,
            wake: as_task.then(Notify::new),
            stopping: AtomicBool::new(false),
            may_end: AtomicBool::new(false),
            failed: watch::Sender::new(None),
            state: Mutex::new(Some(CommitState { committer, shards_pause_until: Moment::ZERO })),
            syncs_always: durability == Durability::Sync,
        });
        let guard = CommitGuard::last(&shared);
        if as_task {
            actix_rt::spawn(async move { guard.shared.run_as_task().await });
        } else {
            start_thread("storage", move || guard.shared.run_as_thread()).map_err(no_thread)?;
        }
        Ok(Self(shared))
    }

    /// Whether the queue has room. To be checked before a turn that writes. The writes of a turn that has run are
    /// always accepted, so the limit may be exceeded by one turn for each shard.
    pub fn has_room(&self) -> bool {
        self.0.waiting.writes.load(Ordering::Relaxed) < self.0.limits.writes_max
            && self.0.waiting.bytes.load(Ordering::Relaxed) < self.0.limits.bytes_max
            && !self.0.stopping.load(Ordering::Relaxed)
    }

    /// Submits writes that are committed together. An empty list only waits for earlier writes. `done` is called on the
    /// committing thread, in the order of submission, and must be short.
    pub fn submit(
        &self,
        writes: Vec<Write>,
        sync: bool,
        done: impl FnOnce(Result<Committed, StoreError>) + Send + 'static,
    ) {
        self.submit_boxed(writes, sync, Box::new(done));
    }

    fn submit_boxed(&self, writes: Vec<Write>, sync: bool, done: Done) {
        let bytes = writes.iter().map(|w| w.key.len() + w.value.as_ref().map_or(0, Bytes::len)).sum();
        self.0.waiting.writes.fetch_add(writes.len(), Ordering::Relaxed);
        self.0.waiting.bytes.fetch_add(bytes, Ordering::Relaxed);
        let entry = Entry { writes, bytes, sync, done: Some(done) };
        if let Err(mut entry) = self.0.queue.push(entry) {
            if let Some(done) = entry.done.take() {
                done(Err(stopped()));
            }
        } else if let Some(wake) = &self.0.wake {
            wake.notify_one();
        } else if sync || self.0.syncs_always || !is_shard() {
            self.0.queue.call();
        } else {
            self.commit_here_later();
        }
    }

    /// Schedules a commit on this thread after all other work that is ready. It includes writes that are submitted
    /// until then.
    fn commit_here_later(&self) {
        let this = Arc::as_ptr(&self.0) as usize;
        if GOING_TO_COMMIT.replace(this) == this {
            return;
        }
        let going = ScheduledCommit(self.0.clone());
        actix_rt::spawn(async move {
            let shared = going.0.clone();
            drop(going);
            shared.work_here();
        });
    }

    /// Waits until everything submitted so far is committed, and also synced if `sync` is set.
    pub async fn barrier(&self, sync: bool) -> Result<(), StoreError> {
        let (sender, receiver) = oneshot::channel();
        self.submit(Vec::new(), sync, move |result| {
            let _ = sender.send(result.map(drop));
        });
        receiver.await.unwrap_or_else(|_| Err(stopped()))
    }

    /// Waits until the store has failed permanently, and returns the reason. The node must then stop.
    pub async fn failure(&self) -> StoreError {
        let mut failed = self.0.failed.subscribe();
        loop {
            if let Some(error) = failed.borrow_and_update().clone() {
                return error;
            }
            if failed.changed().await.is_err() {
                return stopped();
            }
        }
    }

    /// Refuses new writes, commits and syncs what waits, and stops the committer.
    pub async fn stop(&self) -> Result<(), StoreError> {
        self.0.stopping.store(true, Ordering::Relaxed);

        // An idle committer must not end before it has got this last entry, or the stop would count as failed.
        let (sender, receiver) = oneshot::channel();
        let shared = self.0.clone();
        self.submit(Vec::new(), true, move |result| {
            shared.may_end.store(true, Ordering::Relaxed);
            let _ = sender.send(result.map(drop));
        });
        receiver.await.unwrap_or_else(|_| Err(stopped()))
    }

    /// The limits of the queue.
    pub fn limits(&self) -> QueueLimits {
        self.0.limits
    }

    /// Numbers of writes and bytes that wait now.
    pub fn waiting(&self) -> (usize, usize) {
        (self.0.waiting.writes.load(Ordering::Relaxed), self.0.waiting.bytes.load(Ordering::Relaxed))
    }
}

fn stopped() -> StoreError {
    StoreError::Broken("the storage thread has ended".into())
}

/// The latest hybrid time of a commit in `store`, in milliseconds since 1970; 0 if there is none. No committed
/// timestamp of this node is later.
pub fn last_commit_ms(store: &dyn Store) -> Result<u64, StoreError> {
    read_last_commit(&store.open(&KeyspaceId::Node)?).map(|(_, wall_ms)| wall_ms)
}

/// The number of the last commit in `store`; 0 if there is none, or if its record cannot be read.
pub(crate) fn last_commit_number(store: &dyn Store) -> u64 {
    let number = store.open(&KeyspaceId::Node).and_then(|node| read_last_commit(&node));
    number.map_or(0, |(number, _)| number)
}

fn read_last_commit(node: &OpenTree) -> Result<(u64, u64), StoreError> {
    match node.tree.get(COMMIT_NUMBER_KEY)? {
        None => Ok((0, 0)),
        Some(bytes) => match (bytes.first_chunk::<8>(), bytes.last_chunk::<8>()) {
            (Some(number), Some(wall_ms)) if bytes.len() == 16 => {
                Ok((u64::from_be_bytes(*number), u64::from_be_bytes(*wall_ms)))
            }
            _ => Err(StoreError::Damaged(
                "the store's own record of its last commit cannot be read".to_owned(),
            )),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::files::NumberFile;
    use crate::platform::spawner::Spawner;
    use crate::platform::time::TimeSource;
    use ringwork_core::module::store::TreeSlot;
    use ringwork_core::module::store::memory::MemoryStore;
    use std::sync::atomic::AtomicU64;
    use std::thread::ThreadId;

    /// On some kinds of damage the engine panics.
    struct Panics(MemoryStore);

    impl Store for Panics {
        fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError> {
            self.0.open(keyspace)
        }
        fn keyspaces(&self) -> Result<Vec<KeyspaceId>, StoreError> {
            self.0.keyspaces()
        }
        fn commit(&self, _: &mut Vec<Write>) -> Result<(), StoreError> {
            panic!("planted")
        }
        fn sync(&self) -> Result<(), StoreError> {
            self.0.sync()
        }
        fn drop_keyspace(&self, keyspace: &KeyspaceId) -> Result<(), StoreError> {
            self.0.drop_keyspace(keyspace)
        }
    }

    fn start(store: impl Store, durability: Durability, clock: Clock) -> (Storage, TreeSlot) {
        let slot = store.open(&KeyspaceId::Node).unwrap().slot;
        let clocks = (clock.clone(), Arc::new(HybridClock::new(clock)));
        let limits = QueueLimits { writes_max: 100, bytes_max: 10_000 };
        let (store, placement) = (Arc::new(store), Placement::Own(1));
        let started = Storage::start(store, durability, limits, placement, clocks, Arc::default(), None);
        (started.unwrap(), slot)
    }

    #[test]
    fn a_committer_that_panics_leaves_nobody_waiting_and_says_that_the_store_has_failed() {
        let (storage, slot) = start(Panics(MemoryStore::new()), Durability::Os, Clock::system());
        // Receives whether the write was committed. If the callback is dropped, the channel is closed.
        let submit = || {
            let (sender, receiver) = std::sync::mpsc::channel();
            let write = Write { tree: slot, key: Bytes::from_static(b"k"), value: Some(Bytes::new()) };
            storage.submit(vec![write], false, move |result| {
                let _ = sender.send(result.is_ok());
            });
            receiver
        };
        let waiting: Vec<_> = (0..50).map(|_| submit()).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let failure = runtime.block_on(storage.failure());
        assert!(failure.to_string().contains("panic"), "{failure}");
        let nobody = |receiver: std::sync::mpsc::Receiver<bool>| {
            // Long enough to be sure that no answer will come.
            let heard = receiver.recv_timeout(Duration::from_secs(20));
            matches!(heard, Ok(false) | Err(std::sync::mpsc::RecvTimeoutError::Disconnected))
        };
        assert!(waiting.into_iter().all(nobody), "who waited is told or dropped");
        assert!(nobody(submit()), "and so is who comes later");
        assert!(!storage.has_room());
    }

    #[test]
    fn a_shard_whose_commit_panics_leaves_nobody_waiting_either() {
        actix_rt::System::new().block_on(async {
            let (storage, slot) = start(Panics(MemoryStore::new()), Durability::Os, Clock::system());
            let spawner = Spawner::start(Placement::Adopted(1), 1, 1).unwrap();
            spawner.adopt_current_thread();
            let submit = || {
                let (sender, receiver) = oneshot::channel();
                let write = Write { tree: slot, key: Bytes::from_static(b"k"), value: Some(Bytes::new()) };
                storage.submit(vec![write], false, move |result| {
                    let _ = sender.send(result.is_ok());
                });
                receiver
            };
            let waiting: Vec<_> = (0..5).map(|_| submit()).collect();
            for receiver in waiting {
                // Long enough to be sure that no answer will come.
                let heard = tokio::time::timeout(Duration::from_secs(20), receiver).await;
                assert_ne!(heard.expect("who waited is told or dropped"), Ok(true));
            }
            let failure = tokio::time::timeout(Duration::from_secs(20), storage.failure()).await;
            assert!(failure.expect("the store has failed").to_string().contains("panic"));
            assert_ne!(submit().await, Ok(true), "and nobody who comes later");
            assert!(!storage.has_room());
            spawner.stop();
        });
    }

    #[test]
    fn storage_thread_commits_the_writes_of_an_ended_thread() {
        let (storage, slot) = start(MemoryStore::new(), Durability::Os, Clock::system());
        let (sender, receiver) = std::sync::mpsc::channel();
        let system = actix_rt::System::new();
        system.block_on(async {
            let spawner = Spawner::start(Placement::Adopted(1), 1, 1).unwrap();
            spawner.adopt_current_thread();
            let write = Write { tree: slot, key: Bytes::from_static(b"k"), value: Some(Bytes::new()) };
            storage.submit(vec![write], false, move |_| {
                let _ = sender.send(std::thread::current().id());
            });
            spawner.stop();
        });
        assert_eq!(GOING_TO_COMMIT.get(), Arc::as_ptr(&storage.0) as usize, "it has not come to it");
        drop(system);
        assert_eq!(GOING_TO_COMMIT.get(), 0);
        let by = receiver.recv_timeout(Duration::from_secs(20)).unwrap();
        assert_ne!(by, std::thread::current().id());
    }

    #[tokio::test]
    async fn an_idle_committer_waits_for_the_stop() {
        let (storage, _) = start(MemoryStore::new(), Durability::Os, Clock::system());

        // The committer wakes up between the two steps of a stop.
        storage.0.stopping.store(true, Ordering::Relaxed);
        assert!(storage.0.work().is_some());
        storage.stop().await.unwrap();
    }

    /// A store whose commits take a given time, on a clock that only commits advance.
    struct Takes(MemoryStore, Arc<AtomicU64>, Arc<AtomicU64>);

    impl Store for Takes {
        fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError> {
            self.0.open(keyspace)
        }
        fn keyspaces(&self) -> Result<Vec<KeyspaceId>, StoreError> {
            self.0.keyspaces()
        }
        fn commit(&self, writes: &mut Vec<Write>) -> Result<(), StoreError> {
            self.2.fetch_add(self.1.load(Ordering::SeqCst), Ordering::SeqCst);
            self.0.commit(writes)
        }
        fn sync(&self) -> Result<(), StoreError> {
            self.0.sync()
        }
        fn drop_keyspace(&self, keyspace: &KeyspaceId) -> Result<(), StoreError> {
            self.0.drop_keyspace(keyspace)
        }
    }

    struct Milliseconds(Arc<AtomicU64>);

    impl TimeSource for Milliseconds {
        fn wall_ms(&self) -> u64 {
            self.0.load(Ordering::SeqCst)
        }
        fn moment(&self) -> Moment {
            Duration::from_millis(self.0.load(Ordering::SeqCst))
        }
    }

    /// The thread on which a write of this size was committed.
    async fn committed_on(storage: &Storage, slot: TreeSlot, bytes: usize, sync: bool) -> ThreadId {
        let (sender, receiver) = oneshot::channel();
        let value = Some(Bytes::from(vec![7; bytes]));
        storage.submit(
            vec![Write { tree: slot, key: Bytes::from_static(b"k"), value }],
            sync,
            move |result| {
                let _ = sender.send(result.map(|_| std::thread::current().id()));
            },
        );
        receiver.await.unwrap().unwrap()
    }

    /// A store whose syncs beside commits end as they are told. It counts the other syncs.
    struct SyncsSlowly(MemoryStore, crossbeam_channel::Receiver<Result<(), StoreError>>, Arc<AtomicU64>);

    impl Store for SyncsSlowly {
        fn open(&self, keyspace: &KeyspaceId) -> Result<OpenTree, StoreError> {
            self.0.open(keyspace)
        }
        fn keyspaces(&self) -> Result<Vec<KeyspaceId>, StoreError> {
            self.0.keyspaces()
        }
        fn commit(&self, writes: &mut Vec<Write>) -> Result<(), StoreError> {
            self.0.commit(writes)
        }
        fn sync(&self) -> Result<(), StoreError> {
            self.2.fetch_add(1, Ordering::SeqCst);
            self.0.sync()
        }
        fn sync_beside_commits(&self) -> Result<(), StoreError> {
            self.1.recv().unwrap_or(Ok(()))
        }
        fn drop_keyspace(&self, keyspace: &KeyspaceId) -> Result<(), StoreError> {
            self.0.drop_keyspace(keyspace)
        }
    }

    #[tokio::test]
    async fn commits_wait_only_for_a_late_sync() {
        let (end_sync, ends) = crossbeam_channel::bounded(0);
        let (now, awaited) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let store = SyncsSlowly(MemoryStore::new(), ends, awaited.clone());
        let clock = Clock::of(Arc::new(Milliseconds(now.clone())));
        let (storage, slot) = start(store, Durability::Interval(Duration::from_secs(1)), clock);
        let awaited_at = async |now_ms| {
            now.store(now_ms, Ordering::SeqCst);
            committed_on(&storage, slot, 1, false).await;
            storage.barrier(false).await.unwrap();
            awaited.load(Ordering::SeqCst)
        };

        assert_eq!(awaited_at(500).await, 0, "a sync has begun");
        assert_eq!(awaited_at(999).await, 0);
        assert_eq!(awaited_at(1000).await, 1, "it has not ended");

        let error = StoreError::Broken("planted".to_owned());
        end_sync.send_timeout(Err(error), Duration::from_secs(30)).unwrap();
        assert!(storage.failure().await.to_string().contains("planted"));
    }

    #[test]
    fn a_shard_commits_little_itself_and_leaves_to_the_thread_what_may_take_long() {
        actix_rt::System::new().block_on(async {
            let (takes, now) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
            let store = Takes(MemoryStore::new(), takes.clone(), now.clone());
            let clock = Clock::of(Arc::new(Milliseconds(now.clone())));
            let (storage, slot) = start(store, Durability::Interval(Duration::from_secs(3600)), clock);
            let here = std::thread::current().id();
            assert_ne!(committed_on(&storage, slot, 1, false).await, here, "this thread is no shard yet");
            // The storage thread may still hold the lock, or may have been called for a sync. It notifies the submitter
            // before it releases the lock, and on a single processor it may be preempted by that submitter each time.
            let until_here = async || {
                for _ in 0..1000 {
                    if committed_on(&storage, slot, 1, false).await == here {
                        return true;
                    }
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                false
            };
            let spawner = Spawner::start(Placement::Adopted(1), 1, 1).unwrap();
            spawner.adopt_current_thread();
            assert!(until_here().await);
            assert_ne!(committed_on(&storage, slot, 1, true).await, here, "a sync");
            assert_ne!(committed_on(&storage, slot, SHARD_BYTES_MAX + 1, false).await, here, "many bytes");
            assert!(until_here().await);

            takes.store(SLOW_COMMIT.as_millis() as u64 + 1, Ordering::SeqCst);
            assert!(until_here().await, "nobody knew");
            takes.store(0, Ordering::SeqCst);
            assert_ne!(
                committed_on(&storage, slot, 1, false).await,
                here,
                "the engine is slow at the moment"
            );
            let pause = SHARD_PAUSE_TIMES as u64 * (SLOW_COMMIT.as_millis() as u64 + 1);
            now.fetch_add(pause - 1, Ordering::SeqCst);
            assert_ne!(
                committed_on(&storage, slot, 1, false).await,
                here,
                "it stands still a twentieth at most"
            );
            now.fetch_add(1, Ordering::SeqCst);
            assert!(until_here().await);

            takes.store(60_000, Ordering::SeqCst);
            assert!(until_here().await);
            takes.store(0, Ordering::SeqCst);
            assert_ne!(committed_on(&storage, slot, 1, false).await, here);
            now.fetch_add(SHARD_PAUSE_MAX.as_millis() as u64, Ordering::SeqCst);
            assert!(until_here().await, "a minute is not paid for with twenty");
            storage.stop().await.unwrap();
            spawner.stop();
        });
    }

    #[test]
    fn with_durability_sync_no_shard_waits_for_the_disk() {
        actix_rt::System::new().block_on(async {
            let (storage, slot) = start(MemoryStore::new(), Durability::Sync, Clock::system());
            let spawner = Spawner::start(Placement::Adopted(1), 1, 1).unwrap();
            spawner.adopt_current_thread();
            assert_ne!(committed_on(&storage, slot, 1, false).await, std::thread::current().id());
            storage.stop().await.unwrap();
            spawner.stop();
        });
    }

    #[test]
    fn commit_file_follows_the_store_after_power_loss() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("commit-mark");
        let commit_file =
            |boot_unchanged| LastCommitFile::new(NumberFile::open(&path).unwrap(), boot_unchanged);
        commit_file(true).advance(187).unwrap();
        assert!(commit_file(true).check(185).is_err(), "on a machine that went on, nothing can be gone");
        commit_file(false).check(185).unwrap(); // the machine was restarted, and two commits had not been synced
        commit_file(true).check(185).unwrap(); // this run ended before its first commit
        commit_file(true).advance(186).unwrap();
        assert!(commit_file(true).check(185).is_err());
    }
}
