//! Runs the `init` of hand-written vnodes on threads of their own, and reports one that does not return. On the worker
//! pool, a few that hang would keep all other modules from starting.

use crate::context::node_core::NodeCore;
use crate::partition::vnode::panic_text;
use ringwork_core::ids::Partition;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// The vnodes of one module that are opened at a time.
const THREADS_MAX: usize = 8;
/// After this time the module counts as failing, until its `init` returns.
const OVERDUE_AFTER: Duration = Duration::from_secs(3);

/// The threads of one module.
#[derive(Clone)]
pub(super) struct InitThreads(Arc<Semaphore>);

impl Default for InitThreads {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(THREADS_MAX)))
    }
}

impl InitThreads {
    pub(super) async fn run<T: Send + 'static>(
        &self,
        node: &NodeCore,
        (service, partition): (&'static str, Partition),
        open: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, String> {
        let _thread = self.0.acquire().await.map_err(|error| error.to_string())?;
        let (sender, mut receiver) = oneshot::channel();
        node.spawner.on_new_thread(async move || drop(sender.send(catch_unwind(AssertUnwindSafe(open)))));

        let ended = match tokio::time::timeout(OVERDUE_AFTER, &mut receiver).await {
            Ok(ended) => ended,
            Err(_) => {
                let why =
                    format!("its `init` of partition {partition} has not returned after {OVERDUE_AFTER:?}");
                tracing::warn!(service, why, "a vnode has not started");
                node.resting.note_failed_start(service, partition, why);
                receiver.await
            }
        };
        let opened = ended.map_err(|_| "the thread that opens the vnode has ended".to_owned())?;
        opened.map_err(|panic| format!("opening the vnode panicked: {}", panic_text(&*panic)))
    }
}
