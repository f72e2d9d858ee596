//! Assigns work to threads. The spawner decides on which thread an actor starts, and owns all threads of the node
//! except the HTTP workers. Vnodes run on the *shards*: threads that also run HTTP handlers, because a message within a
//! thread costs a fifth of a microsecond, and one between threads a wake-up of seven. In a simulation everything runs
//! on a single thread.

use crate::locks::locked;
use actix_rt::{Arbiter, ArbiterHandle};
use crossbeam_channel::{Sender, TrySendError, bounded};
use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The pause between two attempts to find room on the pool, and the number of attempts: half a minute in all.
const TURN_PAUSE: std::time::Duration = std::time::Duration::from_millis(10);
const TURN_TRIES: usize = 3000;

/// Niceness of the thread that runs transfers: when all processors are busy, threads that serve requests have priority.
/// The pool keeps its normal priority, because reads and the opening of vnodes wait for it.
const HANDOFF_NICENESS: i32 = 15;
/// Niceness of the background pool and of indexing. They come after requests, but searches wait for both. On a busy
/// machine they get about a tenth of a processor.
const BACKGROUND_NICENESS: i32 = 10;

/// The threads on which a node's actors run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Placement {
    /// All on the calling thread, in its local task set. For simulations and embedded trials.
    Here,
    /// On this many threads that the node starts.
    Own(usize),
    /// On this many threads that the program runs (HTTP workers). Each of them calls [`Spawner::adopt_current_thread`].
    Adopted(usize),
}

/// Owns a node's threads and worker pools, and starts work on them. Cheap to clone.
#[derive(Clone)]
pub struct Spawner(Arc<Inner>);

struct Inner {
    placement: Placement,
    shards: Mutex<Vec<ArbiterHandle>>,
    simulated_shards: Vec<UnboundedSender<Job>>,
    own: Mutex<Vec<Arbiter>>,
    control: Option<ArbiterHandle>,
    handoff: Option<ArbiterHandle>,
    pool: Mutex<Option<Sender<Job>>>,
    background: Mutex<Option<Sender<Job>>>,
}

thread_local! {
    static IS_SHARD: Cell<bool> = const { Cell::new(false) };
    static SIMULATED_SHARDS: RefCell<Option<StartShards>> = const { RefCell::new(None) };
}

/// Starts the simulated shards of one node, and returns their queues.
type StartShards = Box<dyn FnMut() -> Vec<UnboundedSender<Job>>>;

/// Gives simulated shards to the nodes that start on this thread with [`Placement::Here`].
#[doc(hidden)]
pub fn simulate_shards(start: Option<StartShards>) {
    SIMULATED_SHARDS.set(start);
}

/// Whether the calling thread is a shard of any node.
pub fn is_shard() -> bool {
    IS_SHARD.get()
}

type Job = Box<dyn FnOnce() + Send>;

/// Starts a task on this thread. tokio's code for a task is compiled for each type of future, so all get one type.
pub fn spawn(task: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
    #[inline(never)]
    fn boxed(task: Pin<Box<dyn Future<Output = ()>>>) -> JoinHandle<()> {
        actix_rt::spawn(task)
    }
    boxed(Box::pin(task))
}

/// The queue of the worker pool is full. Nothing was run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the worker pool is full")]
pub struct PoolFull;

/// A panic does not reach the caller, as on a thread of the pool.
fn run_here(job: Job) {
    let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(job));
}

impl Spawner {
    /// Starts the threads. Needs a running actix system unless `placement` is `Here`.
    pub fn start(placement: Placement, pool_threads: usize, pool_queue_max: usize) -> std::io::Result<Self> {
        let mut own = Vec::new();
        let mut shards = Vec::new();
        let mut control = None;
        let mut handoff = None;
        let mut pool = None;
        let mut background = None;

        if placement != Placement::Here {
            let arbiter = Arbiter::new();
            control = Some(arbiter.handle());
            own.push(arbiter);

            let arbiter = Arbiter::new();
            arbiter.spawn_fn(|| lower_priority(HANDOFF_NICENESS));
            handoff = Some(arbiter.handle());
            own.push(arbiter);

            pool = Some(start_pool("pool", pool_threads, pool_queue_max, 0)?);
            background = Some(start_pool("background", pool_threads, pool_queue_max, BACKGROUND_NICENESS)?);
        }

        if let Placement::Own(count) = placement {
            for _ in 0..count.max(1) {
                let arbiter = Arbiter::new();
                arbiter.spawn_fn(|| IS_SHARD.set(true));
                shards.push(arbiter.handle());
                own.push(arbiter);
            }
        }

        Ok(Self(Arc::new(Inner {
            placement,
            shards: Mutex::new(shards),
            simulated_shards: SIMULATED_SHARDS
                .with_borrow_mut(|start| start.as_mut().map_or_else(Vec::new, |start| start())),
            own: Mutex::new(own),
            control,
            handoff,
            pool: Mutex::new(pool),
            background: Mutex::new(background),
        })))
    }

    /// Makes the calling thread a shard. It must run an actix arbiter.
    pub fn adopt_current_thread(&self) {
        if matches!(self.0.placement, Placement::Adopted(_)) {
            IS_SHARD.set(true);
            locked(&self.0.shards).push(Arbiter::current());
        }
    }

    /// The number of shards, once all have appeared.
    #[doc(hidden)]
    pub fn shard_count(&self) -> usize {
        match self.0.placement {
            Placement::Here => self.0.simulated_shards.len().max(1),
            Placement::Own(count) | Placement::Adopted(count) => count.max(1),
        }
    }

    /// Whether one thread plays several shards.
    pub fn simulates_shards(&self) -> bool {
        !self.0.simulated_shards.is_empty()
    }

    /// Whether all announced shards run.
    pub fn complete(&self) -> bool {
        match self.0.placement {
            Placement::Here => true,
            Placement::Own(count) | Placement::Adopted(count) => locked(&self.0.shards).len() >= count.max(1),
        }
    }

    /// Runs `start` on the shard for `number`. Consecutive numbers are spread evenly. Returns false if no shard runs.
    pub fn on_shard(&self, number: usize, start: impl FnOnce() + Send + 'static) -> bool {
        self.on_shard_boxed(number, Box::new(start))
    }

    fn on_shard_boxed(&self, number: usize, start: Job) -> bool {
        if let Some(shard) = number.checked_rem(self.0.simulated_shards.len()) {
            return self.0.simulated_shards[shard].send(start).is_ok();
        }
        if self.0.placement == Placement::Here {
            start();
            return true;
        }

        loop {
            let (place, handle) = {
                let shards = locked(&self.0.shards);
                if shards.is_empty() {
                    return false;
                }
                let place = number % shards.len();
                let Some(handle) = shards.get(place).cloned() else { return false };
                (place, handle)
            };
            // If an arbiter has ended, it drops the closure, so send it an empty one first.
            if handle.spawn_fn(|| ()) {
                return handle.spawn_fn(start);
            }
            let mut shards = locked(&self.0.shards);
            if place < shards.len() {
                shards.remove(place);
            }
        }
    }

    /// Runs `start` on the control thread, which runs the ring manager and the vnode masters. Returns false if that
    /// thread has ended.
    pub fn on_control(&self, start: impl FnOnce() + Send + 'static) -> bool {
        match &self.0.control {
            Some(control) => control.spawn_fn(start),
            None => {
                start();
                true
            }
        }
    }

    /// Runs `start` on the thread for transfers, so that their work does not delay heartbeats. Returns false if that
    /// thread has ended.
    pub fn on_handoff(&self, start: impl FnOnce() + Send + 'static) -> bool {
        match &self.0.handoff {
            Some(handoff) => handoff.spawn_fn(start),
            None => {
                start();
                true
            }
        }
    }

    /// Runs `start` on a thread that it has for itself and may block, with the priority of the background pool. For an
    /// index that follows vnodes.
    pub fn on_own_thread(&self, start: impl FnOnce() + Send + 'static) {
        if self.0.placement == Placement::Here {
            return start();
        }
        let arbiter = Arbiter::new();
        arbiter.spawn_fn(|| lower_priority(BACKGROUND_NICENESS));
        arbiter.spawn_fn(start);
        locked(&self.0.own).push(arbiter);
    }

    /// Runs a future on a thread that it has for itself and may block. The thread ends with it.
    pub fn on_new_thread<F: Future<Output = ()> + 'static>(
        &self,
        start: impl FnOnce() -> F + Send + 'static,
    ) {
        if self.0.placement == Placement::Here {
            return drop(spawn(start()));
        }
        Arbiter::new().spawn_fn(|| {
            spawn(async move {
                start().await;
                Arbiter::current().stop();
            });
        });
    }

    /// Runs `job` on the worker pool, or at once if there is none. Never waits.
    pub fn on_pool(&self, job: impl FnOnce() + Send + 'static) -> Result<(), PoolFull> {
        self.on(&self.0.pool, Box::new(job))
    }

    /// The same on a pool with less priority, for work that may take seconds.
    pub fn on_background(&self, job: impl FnOnce() + Send + 'static) -> Result<(), PoolFull> {
        self.on(&self.0.background, Box::new(job))
    }

    fn on(&self, pool: &Mutex<Option<Sender<Job>>>, job: Job) -> Result<(), PoolFull> {
        if self.0.placement == Placement::Here {
            run_here(job);
            return Ok(());
        }
        let sent = match &*locked(pool) {
            Some(pool) => pool.try_send(job),
            None => return Err(PoolFull),
        };
        sent.map_err(|error| match error {
            TrySendError::Full(_) | TrySendError::Disconnected(_) => PoolFull,
        })
    }

    /// Runs `job` on the worker pool and waits for its result. Returns an error if the pool is full or the job
    /// panicked.
    pub async fn on_pool_for<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PoolFull> {
        let (sender, receiver) = oneshot::channel();
        self.on_pool(move || {
            let _ = sender.send(job());
        })?;
        receiver.await.map_err(|_| PoolFull)
    }

    /// As [`Self::on_pool_for`], but waits until the pool has room. For work that no client waits for: it leaves half
    /// of the queue to requests.
    pub async fn on_pool_in_turn<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PoolFull> {
        let (sender, receiver) = oneshot::channel();
        self.queue_in_turn(Box::new(move || drop(sender.send(job())))).await?;
        receiver.await.map_err(|_| PoolFull)
    }

    async fn queue_in_turn(&self, mut job: Job) -> Result<(), PoolFull> {
        for _ in 0..TURN_TRIES {
            let Err(unqueued) = self.queue_if_room(job) else { return Ok(()) };
            job = unqueued;
            tokio::time::sleep(TURN_PAUSE).await;
        }
        Err(PoolFull)
    }

    fn queue_if_room(&self, job: Job) -> Result<(), Job> {
        if self.0.placement == Placement::Here {
            run_here(job);
            return Ok(());
        }
        match &*locked(&self.0.pool) {
            Some(pool) if pool.capacity().is_none_or(|room| 2 * pool.len() < room) => {
                pool.try_send(job).map_err(TrySendError::into_inner)
            }
            _ => Err(job),
        }
    }

    /// Ends the threads that this spawner has started. Work on the pool is finished first.
    pub fn stop(&self) {
        locked(&self.0.pool).take();
        locked(&self.0.background).take();
        for arbiter in locked(&self.0.own).drain(..) {
            arbiter.stop();
        }
        locked(&self.0.shards).clear();
    }
}

/// Starts threads that share a queue.
fn start_pool(name: &str, threads: usize, queue_max: usize, niceness: i32) -> std::io::Result<Sender<Job>> {
    let (sender, receiver) = bounded::<Job>(queue_max.max(1));
    for number in 0..threads.max(1) {
        let jobs = receiver.clone();
        start_thread(&format!("{name}-{number}"), move || {
            if niceness > 0 {
                lower_priority(niceness);
            }
            for job in jobs.iter() {
                // If a job panics, its reply handle is dropped, which reports the failure. The thread continues.
                let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(job));
            }
        })?;
    }
    Ok(sender)
}

/// Lowers the priority of the calling thread. If the system does not support or allow that, all threads have the same
/// priority, which only costs speed.
fn lower_priority(niceness: i32) {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::setpriority_process(Some(rustix::thread::gettid()), niceness) {
        tracing::debug!(%error, "a thread keeps its priority");
    }
    #[cfg(not(target_os = "linux"))]
    let _ = niceness;
}

/// Starts a named thread.
pub fn start_thread(name: &str, body: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    std::thread::Builder::new().name(format!("ringwork-{name}")).spawn(body).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;

    #[cfg(target_os = "linux")]
    #[actix_rt::test]
    async fn indexing_has_the_priority_of_searches() {
        let niceness = || rustix::process::getpriority_process(Some(rustix::thread::gettid())).unwrap();
        let spawner = Spawner::start(Placement::Adopted(1), 1, 8).unwrap();
        let (sender, receiver) = oneshot::channel();
        spawner.on_own_thread(move || sender.send(niceness()).unwrap());

        // The tests themselves may run with less priority.
        assert!(
            [BACKGROUND_NICENESS, niceness().max(BACKGROUND_NICENESS)].contains(&receiver.await.unwrap())
        );
        spawner.stop();
    }

    #[actix_rt::test]
    async fn waiting_work_leaves_room_for_requests() {
        let spawner = Spawner::start(Placement::Adopted(1), 1, 8).unwrap();
        let (go_on, blocked) = bounded::<()>(0);
        spawner.on_pool(move || blocked.iter().for_each(drop)).unwrap();
        // Otherwise the thread could make room later, by taking that job out of the queue.
        go_on.send(()).unwrap();

        let mut waiting = std::pin::pin!(join_all((0..20).map(|_| spawner.on_pool_in_turn(|| ()))));
        assert!(futures_util::FutureExt::now_or_never(&mut waiting).is_none());
        assert_eq!(spawner.on_pool(|| ()), Ok(()));

        drop(go_on);
        assert_eq!(waiting.await, [Ok(()); 20]);
        spawner.stop();
    }
}
