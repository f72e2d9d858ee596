//! Syncs the store while commits go on. The committer decides when. All requests that arrive during one sync share the
//! next one.

use super::watch::DiskWatch;
use ringwork_core::module::store::{Store, StoreError};
use ringwork_platform::locks::locked;
use ringwork_platform::spawner::spawn;
use ringwork_platform::telemetry::Telemetry;
use ringwork_platform::time::Clock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;
use tokio::sync::mpsc;

/// It is called after a sync, and never if that fails.
pub type WhenSynced = Box<dyn FnOnce() + Send>;

/// The thread or task ends when this is dropped.
pub(super) struct Syncer {
    shared: Arc<Shared>,
    wake: Option<mpsc::Sender<()>>,
    /// A sync at an interval has not ended yet.
    is_busy: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    store: Arc<dyn Store>,
    clock: Clock,
    disk: Arc<DiskWatch>,
    telemetry: Arc<Telemetry>,
    /// `None` if no sync is requested.
    waiting: Mutex<Option<Waiting>>,
    failure: OnceLock<StoreError>,
}

#[derive(Default)]
struct Waiting {
    commit: u64,
    /// The submitters bound their number.
    callbacks: Vec<WhenSynced>,
}

impl Shared {
    /// This comes before the sync. A later request is for a commit that the sync may miss.
    fn take_waiting(&self) -> Option<Waiting> {
        locked(&self.waiting).take().filter(|_| self.failure.get().is_none())
    }

    fn sync(&self, waiting: Waiting) {
        self.telemetry.storage_syncs.increment();
        let begun = self.clock.moment();
        let result = self.disk.background_syncs.run(|| self.store.sync_beside_commits());
        if let Err(error) = result {
            return drop(self.failure.set(error));
        }

        let took = self.clock.moment().saturating_sub(begun) + self.store.simulated_delay();
        self.disk.note_sync_through(waiting.commit, took);
        waiting.callbacks.into_iter().for_each(|done| done());
    }

    fn run_as_thread(&self, mut woken: mpsc::Receiver<()>) {
        while woken.blocking_recv().is_some() {
            self.take_waiting().into_iter().for_each(|waiting| self.sync(waiting));
        }
    }

    async fn run_as_task(self: Arc<Self>, mut woken: mpsc::Receiver<()>) {
        while woken.recv().await.is_some() {
            let Some(waiting) = self.take_waiting() else { continue };
            let delay = self.store.simulated_delay();
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            self.sync(waiting);
        }
    }
}

impl Syncer {
    pub(super) fn start(
        store: Arc<dyn Store>,
        clock: Clock,
        disk: Arc<DiskWatch>,
        telemetry: Arc<Telemetry>,
        as_task: bool,
    ) -> std::io::Result<Self> {
        let shared = Arc::new(Shared {
            store,
            clock,
            disk,
            telemetry,
            waiting: Mutex::default(),
            failure: OnceLock::new(),
        });
        let (wake, woken) = mpsc::channel(1);
        let mut syncer =
            Self { shared: shared.clone(), wake: Some(wake), is_busy: Arc::default(), thread: None };

        if as_task {
            spawn(shared.run_as_task(woken));
        } else {
            let thread = std::thread::Builder::new().name("ringwork-sync".to_owned());
            syncer.thread = Some(thread.spawn(move || shared.run_as_thread(woken))?);
        }
        Ok(syncer)
    }

    pub(super) fn failure(&self) -> Option<StoreError> {
        self.shared.failure.get().cloned()
    }

    /// Asks for a sync of all commits up to this one.
    pub(super) fn request(&self, commit: u64, done: impl IntoIterator<Item = WhenSynced>) {
        let mut requested = locked(&self.shared.waiting);
        let waiting = requested.get_or_insert_default();
        waiting.commit = commit;
        waiting.callbacks.extend(done);
        drop(requested);

        self.wake.iter().for_each(|wake| _ = wake.try_send(()));
    }

    /// Begins a sync at an interval. Returns false if the previous one has not ended.
    pub(super) fn begin(&self, commit: u64) -> bool {
        if self.is_busy.swap(true, Ordering::Relaxed) {
            return false;
        }

        let is_busy = self.is_busy.clone();
        self.request(commit, [Box::new(move || is_busy.store(false, Ordering::Relaxed)) as WhenSynced]);
        true
    }

    pub(super) fn has_thread(&self) -> bool {
        self.thread.is_some()
    }
}

impl Drop for Syncer {
    fn drop(&mut self) {
        // The store can be opened again only when the thread has dropped it.
        self.wake = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
