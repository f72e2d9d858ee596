//! Group commit. All writes of all vnodes go through one queue. They are committed in batches, synced if an
//! acknowledgement requires it, and then their submitters are notified. Batches form by themselves: while one is being
//! committed, the next one gathers.
//!
//! This module decides which thread commits, and when. A reply leaves only after what it promises has been done. A
//! shard whose turns have written little commits that itself, after all other work that is ready. That saves a wake-up
//! of another thread, which costs more than the commit. The storage thread does everything that may take long:
//! commits that need a sync, large batches, and for a while all commits after one that took long. Unless syncs are
//! quick, they run on a thread of their own while commits go on. This module does not know vnodes: each submission has
//! a callback for the result.
//!
//! Each batch also stores the number of the commit. A small file beside the database contains the number of the last
//! commit. So a start detects whether the engine has silently cut the end of a damaged journal.
//!
//! This crate is internal: any release may change it. `ringwork-runtime` has the paths that earlier releases promised.

pub mod changed_keys;
mod commit_file;
mod committer;
pub mod engine;
pub mod generations;
#[doc(hidden)]
pub mod groups;
pub mod hinted;
pub mod in_memory;
pub mod incarnation;
mod queue;
pub mod refills;
mod shard;
pub mod start_error;
mod syncer;
mod unannounced;
pub mod unverified;
mod watch;

pub use commit_file::LastCommitFile;
#[doc(hidden)]
#[deprecated(note = "use LastCommitFile")]
pub use commit_file::LastCommitFile as CommitMark;
pub use commit_file::machine_went_on;
pub use syncer::WhenSynced;

use bytes::Bytes;
use committer::{Committer, LastCommit};
use queue::Queue;
use ringwork_core::module::store::{KeyspaceId, OpenTree, Store, StoreError, TreeSlot, Write};
use ringwork_platform::locks::locked;
use ringwork_platform::spawner::{Placement, is_shard, start_thread};
use ringwork_platform::telemetry::Telemetry;
use ringwork_platform::time::{Clock, HybridClock, Moment, thread_cpu_time};
use shard::Shard;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use watch::DiskWatch;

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
/// The CPU time of one in so many commits is measured, because reading it takes a system call.
const MEASURED_EVERY: u64 = 31;
/// The store has failed if a commit or a sync takes this long.
const STALL_MAX: Duration = Duration::from_secs(60);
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
type Callback = (Done, Result<Committed, StoreError>);

struct Entry {
    writes: Vec<Write>,
    bytes: usize,
    sync: bool,
    done: Option<Done>,
    /// Where `done` runs; `None` for the committing thread.
    shard: Option<Arc<Shard>>,
    staged: Option<Staged>,
}

/// See [`Storage::submit_staged`].
struct Staged {
    when_synced: Option<WhenSynced>,
}

/// The interface to the commit queue. Cheap to clone.
#[derive(Clone)]
pub struct Storage(Arc<Shared>);

struct Shared {
    queue: Arc<Queue>,
    waiting: Gauge,
    limits: QueueLimits,
    /// Wakes a committer that runs as a task.
    wake: Option<Notify>,
    /// New writes are refused.
    stopping: AtomicBool,
    /// The committer ends as soon as nothing waits.
    may_end: AtomicBool,
    failed: tokio::sync::watch::Sender<Option<StoreError>>,
    /// The thread that holds this lock commits, and only it may take entries out of the queue, so that commits keep the
    /// order of the queue. `None` when no more commits are possible.
    state: Mutex<Option<CommitState>>,
    /// Every write waits for a sync, so shards do not commit.
    syncs_always: bool,
    /// A shard has asked for a commit since the queue was last emptied. It does not wait for the lock, so the holder
    /// looks here after releasing it.
    is_wanted: AtomicBool,
    /// See [`Storage::locked_cpu_time`].
    locked_ns: AtomicU64,
    disk: Arc<DiskWatch>,
    node_slot: TreeSlot,
    /// See [`Storage::last_acknowledged`].
    acknowledged: AtomicU64,
    telemetry: Arc<Telemetry>,
}

struct CommitState {
    committer: Committer,
    /// Shards do not commit before this time.
    shards_pause_until: Moment,
    rounds: u64,
}

impl CommitState {
    fn commit_all(&mut self, shared: &Shared, entries: Vec<Entry>) {
        self.rounds += 1;
        let begun = self.rounds.is_multiple_of(MEASURED_EVERY).then(thread_cpu_time);
        self.committer.commit_all(shared, entries);

        if let Some(begun) = begun {
            let took_ns = thread_cpu_time().saturating_sub(begun).as_nanos() as u64;
            shared.locked_ns.fetch_add(took_ns * MEASURED_EVERY, Ordering::Relaxed);
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, Option<CommitState>> {
        locked(&self.state)
    }

    fn fail(&self, error: StoreError) {
        self.stopping.store(true, Ordering::Relaxed);
        self.may_end.store(true, Ordering::Relaxed);
        self.failed.send_replace(Some(error));
    }

    /// The callback may run a module's code (an item's routing key). A panic in it must not end its caller.
    fn call(&self, (done, result): Callback) {
        if catch_unwind(AssertUnwindSafe(|| done(result))).is_err() {
            self.telemetry.vnode_panics.increment();
            tracing::error!("the callback of a commit panicked; its request ends as 'unknown'");
        }
    }

    /// Releases the lock, and does what the commits have left. Returns whether a shard has asked for another commit.
    fn release(&self, mut state: MutexGuard<'_, Option<CommitState>>) -> bool {
        let left = state.as_mut().map(|state| state.committer.take_left());
        drop(state);
        drop(left);

        fence(Ordering::SeqCst);
        self.is_wanted.load(Ordering::SeqCst)
    }

    /// Commits what waits, and does periodic work that is due. Returns the time until the next such work; `None` when
    /// everything is done and nothing can follow.
    fn work(&self) -> Option<Duration> {
        let mut locked = self.state();
        let state = locked.as_mut()?;
        self.is_wanted.store(false, Ordering::SeqCst);
        state.commit_all(self, self.queue.take());

        let committer = &mut state.committer;
        committer.do_duties(self);
        let ends = self.may_end.load(Ordering::Relaxed) && committer.is_idle() && self.queue.end_if_empty();
        let pause = committer.time_to_next_duty();

        let is_wanted = self.release(locked);
        (!ends).then_some(if is_wanted { Duration::ZERO } else { pause })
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
                // Staged writes spend most of their time in the sync.
                tokio::time::sleep(if self.queue.is_all_staged() { delay / 8 } else { delay }).await;
            }
            let Some(wait_max) = self.work() else { return };
            if self.queue.is_empty() {
                let _ = tokio::time::timeout(wait_max, wake.notified()).await;
            }
        }
    }

    /// For a shard: commits what waits, unless another thread is committing, which then does that next. Returns whether
    /// this shard has to do so for another one.
    fn work_here(self: &Arc<Self>) -> bool {
        let _tenure = CommitGuard::shared(self);
        self.is_wanted.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        let Ok(mut locked) = self.state.try_lock() else { return false };

        self.is_wanted.store(false, Ordering::SeqCst);
        locked.iter_mut().for_each(|state| self.commit_little(state));
        self.release(locked)
    }

    /// Leaves a commit that may take long to the storage thread.
    fn commit_little(&self, state: &mut CommitState) {
        let begun = state.committer.now();
        if begun < state.shards_pause_until {
            return self.queue.call();
        }
        let Some(entries) = state.committer.take_little(&self.queue, SHARD_WRITES_MAX, SHARD_BYTES_MAX)
        else {
            return self.queue.call();
        };

        let needed_sync = state.committer.needs_sync();
        state.commit_all(self, entries);

        let ended = state.committer.now();
        let took = ended.saturating_sub(begun);
        if took > SLOW_COMMIT {
            state.shards_pause_until = ended + (took * SHARD_PAUSE_TIMES).min(SHARD_PAUSE_MAX);
        }
        if state.committer.needs_sync() && !needed_sync {
            // The storage thread must know that there will be something to sync.
            self.queue.call();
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

impl Gauge {
    fn remove(&self, writes: usize, bytes: usize) {
        self.writes.fetch_sub(writes, Ordering::Relaxed);
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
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
        let node_slot = node.slot;
        let (number, latest_ms) = read_last_commit(&node)?;
        let mut commit_file = commit_file;
        if let Some(commit_file) = &mut commit_file {
            commit_file.check(number)?;
        }
        let as_task = placement == Placement::Here;
        let last = LastCommit { number, latest_ms, commit_file };
        let mut committer =
            Committer::starting(store, node, last, durability, clock, hybrid, telemetry.clone());
        let no_thread = |error| StoreError::Broken(format!("the storage thread cannot be started: {error}"));
        let disk = Arc::<DiskWatch>::default();
        committer.start_syncer(disk.clone(), as_task).map_err(no_thread)?;

        let shared = Arc::new(Shared {
            queue: Arc::default(),
            waiting: Gauge::default(),
            limits,
            wake: as_task.then(Notify::new),
            stopping: AtomicBool::new(false),
            may_end: AtomicBool::new(false),
            failed: tokio::sync::watch::Sender::new(None),
            state: Mutex::new(Some(CommitState { committer, shards_pause_until: Moment::ZERO, rounds: 0 })),
            is_wanted: AtomicBool::new(false),
            locked_ns: AtomicU64::new(0),
            disk,
            node_slot,
            acknowledged: AtomicU64::new(number),
            telemetry,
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
        self.submit_boxed(writes, sync, Box::new(done), false, None);
    }

    /// The same, but a shard runs `done` itself, outside the lock of commits. Only its own callbacks keep their order.
    pub fn submit_turn(
        &self,
        writes: Vec<Write>,
        sync: bool,
        done: impl FnOnce(Result<Committed, StoreError>) + Send + 'static,
    ) {
        self.submit_boxed(writes, sync, Box::new(done), true, None);
    }

    /// For a submitter that acknowledges nothing before its own sync, such as a Raft log. `when_written` is called as
    /// soon as the writes can be read. With `when_synced`, a sync follows on another thread while commits go on.
    /// Neither is called if the store fails.
    #[doc(hidden)]
    pub fn submit_staged(
        &self,
        writes: Vec<Write>,
        when_written: impl FnOnce() + Send + 'static,
        when_synced: Option<WhenSynced>,
    ) {
        let done = |result: Result<_, _>| {
            if result.is_ok() {
                when_written();
            }
        };
        self.submit_boxed(writes, false, Box::new(done), false, Some(Staged { when_synced }));
    }

    /// Whether syncs are so quick that waiting for one costs less than the smaller batches of going on without it.
    #[doc(hidden)]
    pub fn has_quick_syncs(&self) -> bool {
        self.0.disk.has_quick_syncs()
    }

    fn submit_boxed(
        &self,
        writes: Vec<Write>,
        sync: bool,
        done: Done,
        is_called_here: bool,
        staged: Option<Staged>,
    ) {
        let bytes = writes.iter().map(|w| w.key.len() + w.value.as_ref().map_or(0, Bytes::len)).sum();
        self.0.waiting.writes.fetch_add(writes.len(), Ordering::Relaxed);
        self.0.waiting.bytes.fetch_add(bytes, Ordering::Relaxed);

        let shard = (is_shard() && self.0.wake.is_none()).then(|| Shard::current(&self.0));
        let commits_here = shard.is_some() && !sync && !self.0.syncs_always;
        shard.iter().filter(|_| commits_here).for_each(|shard| shard.commit_later());

        let shard = shard.filter(|_| is_called_here);
        if let Err(mut entry) =
            self.0.queue.push(Entry { writes, bytes, sync, done: Some(done), shard, staged })
        {
            if let Some(done) = entry.done.take() {
                done(Err(stopped()));
            }
        } else if let Some(wake) = &self.0.wake {
            wake.notify_one();
        } else if !commits_here {
            self.0.queue.call();
        }
    }

    /// An estimate of the CPU time of all commits so far. Only one thread commits at a time.
    #[doc(hidden)]
    pub fn locked_cpu_time(&self) -> Duration {
        Duration::from_nanos(self.0.locked_ns.load(Ordering::Relaxed))
    }

    /// The number of the last commit that is as durable as an acknowledgement promises. Only a loss of data can take
    /// the store back to before it, unless the node knows that it may have lost unsynced writes.
    pub fn last_acknowledged(&self) -> u64 {
        self.0.acknowledged.load(Ordering::Relaxed).max(self.0.disk.synced_commit.load(Ordering::Relaxed))
    }

    /// Whether the last syncs have taken long.
    #[doc(hidden)]
    pub fn is_slow(&self) -> bool {
        self.0.disk.is_slow()
    }

    /// For how long a commit or a sync has not returned.
    pub fn stalled_for(&self) -> Duration {
        self.0.disk.stalled_for()
    }

    /// To be called every second, by a thread that does not wait for the disk. Fails the store if it hangs.
    pub fn watch_disk(&self) {
        self.0.disk.check();
        if self.stalled_for() >= STALL_MAX {
            let why =
                format!("the disk hangs: a write or a sync has not returned for {} s", STALL_MAX.as_secs());
            self.0.fail(StoreError::Broken(why));
        }

        // An idle node would never learn that its disk is fast again. The commit writes its number anyway.
        if self.is_slow() && self.0.queue.is_empty() {
            let probe =
                Write { tree: self.0.node_slot, key: Bytes::from_static(COMMIT_NUMBER_KEY), value: None };
            self.submit(vec![probe], true, drop);
        }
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
        tokio::select! {
            biased;
            result = receiver => result.unwrap_or_else(|_| Err(stopped())),
            // A disk that hangs never answers.
            error = self.failure() => Err(error),
        }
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
pub fn last_commit_number(store: &dyn Store) -> u64 {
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
mod tests;
