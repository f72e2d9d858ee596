//! A thread that syncs the store while commits go on. The committer decides when.

use super::watch::DiskWatch;
use crossbeam_channel::{Receiver, Sender, bounded};
use ringwork_core::module::store::{Store, StoreError};
use ringwork_platform::time::Clock;
use std::sync::Arc;
use std::thread::JoinHandle;

/// The thread ends when this is dropped.
pub(super) struct Syncer {
    requests: Option<Sender<()>>,
    results: Receiver<Result<(), StoreError>>,
    is_busy: bool,
    thread: Option<JoinHandle<()>>,
}

impl Syncer {
    pub(super) fn start(store: Arc<dyn Store>, clock: Clock, disk: Arc<DiskWatch>) -> std::io::Result<Self> {
        let (requests, requested) = bounded(1);
        let (ended, results) = bounded(1);
        let sync = move || {
            let begun = clock.moment();
            let result = disk.background_syncs.run(|| store.sync_beside_commits());
            disk.note_sync(clock.moment().saturating_sub(begun));
            result
        };
        let body = move || requested.iter().for_each(|()| _ = ended.send(sync()));
        let thread = std::thread::Builder::new().name("ringwork-sync".to_owned()).spawn(body)?;
        Ok(Self { requests: Some(requests), results, is_busy: false, thread: Some(thread) })
    }

    /// Returns the error of a sync that has ended since the last call.
    pub(super) fn check(&mut self) -> Result<(), StoreError> {
        self.results.try_recv().map_or(Ok(()), |result| {
            self.is_busy = false;
            result
        })
    }

    /// Begins a sync. Returns false if [`Self::check`] has not seen the previous one end.
    pub(super) fn begin(&mut self) -> bool {
        let was_busy = std::mem::replace(&mut self.is_busy, true);
        !was_busy && self.requests.as_ref().is_some_and(|requests| requests.send(()).is_ok())
    }
}

impl Drop for Syncer {
    fn drop(&mut self) {
        // The store can be opened again only when the thread has dropped it.
        self.requests = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
