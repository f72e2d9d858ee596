//! A shard's part in commits: one task that commits after all other work that is ready, and that runs the callbacks of
//! the shard's own turns, whichever thread has committed them. So callbacks run outside the lock of commits, in the
//! order of their writes, and cost the shard at most one wake-up for each commit.

use super::{Callback, Shared};
use ringwork_platform::locks::locked;
use ringwork_platform::spawner::spawn;
use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Poll, Waker};

thread_local! {
    /// One for each storage that this thread has written to.
    static OF_THIS_THREAD: RefCell<Vec<Arc<Shard>>> = const { RefCell::new(Vec::new()) };
}

pub(super) struct Shard {
    storage: Weak<Shared>,
    work: Mutex<Work>,
}

#[derive(Default)]
struct Work {
    commits: bool,
    callbacks: Vec<Callback>,
    sleeper: Option<Waker>,
    has_ended: bool,
}

/// If the thread ends before it has committed, the storage thread finds the writes, because it checks once a second.
struct Task(Arc<Shard>);

impl Drop for Task {
    fn drop(&mut self) {
        let _ = OF_THIS_THREAD.try_with(|all| all.borrow_mut().retain(|shard| !Arc::ptr_eq(shard, &self.0)));

        // Callbacks that are dropped notify their submitters, which must not happen under the lock.
        let left = std::mem::replace(&mut *self.0.work(), Work { has_ended: true, ..Work::default() });
        drop(left);
    }
}

impl Task {
    async fn run(self) {
        let (shard, mut callbacks) = (&self.0, Vec::new());
        loop {
            let commits = poll_fn(|context| {
                let mut work = shard.work();
                if work.commits || !work.callbacks.is_empty() {
                    return Poll::Ready(std::mem::take(&mut work.commits));
                }
                work.sleeper = Some(context.waker().clone());
                Poll::Pending
            });
            let commits = commits.await;
            let Some(storage) = shard.storage.upgrade() else { return };
            let is_wanted_again = commits && storage.work_here();

            std::mem::swap(&mut shard.work().callbacks, &mut callbacks);
            callbacks.drain(..).for_each(|callback| storage.call(callback));

            // Other work comes before the next commit.
            let has_more = {
                let mut work = shard.work();
                work.commits |= is_wanted_again;
                work.commits || !work.callbacks.is_empty()
            };
            if has_more {
                tokio::task::yield_now().await;
            }
        }
    }
}

impl Shard {
    /// Starts the task of the calling thread if it has none.
    pub(super) fn current(storage: &Arc<Shared>) -> Arc<Self> {
        let is_its = |shard: &&Arc<Self>| shard.storage.as_ptr() == Arc::as_ptr(storage);
        if let Some(shard) = OF_THIS_THREAD.with_borrow(|all| all.iter().find(is_its).cloned()) {
            return shard;
        }

        let shard = Arc::new(Self { storage: Arc::downgrade(storage), work: Mutex::default() });
        OF_THIS_THREAD.with_borrow_mut(|all| all.push(shard.clone()));
        spawn(Task(shard.clone()).run());
        shard
    }

    fn work(&self) -> MutexGuard<'_, Work> {
        locked(&self.work)
    }

    /// Schedules a commit. It includes the writes that are submitted until then.
    pub(super) fn commit_later(&self) {
        let mut work = self.work();
        work.commits = true;
        let sleeper = work.sleeper.take();
        drop(work);
        sleeper.into_iter().for_each(Waker::wake);
    }

    /// Queues a callback, and returns whom to wake. Returns the callback if the shard has ended.
    pub(super) fn queue(&self, callback: Callback) -> Result<Option<Waker>, Callback> {
        let mut work = self.work();
        if work.has_ended {
            return Err(callback);
        }
        work.callbacks.push(callback);
        Ok(work.sleeper.take())
    }
}
