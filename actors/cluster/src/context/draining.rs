//! Lets the steps and effects that a node has begun end before it stops. Otherwise another node would repeat them.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

const POLL: Duration = Duration::from_millis(10);

/// Counts the work of a node whose result is not stored yet.
#[derive(Default)]
pub struct Draining {
    has_begun: AtomicBool,
    unfinished: Arc<AtomicUsize>,
}

/// Delays a planned stop until it is dropped.
pub struct Unfinished(Arc<AtomicUsize>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl Draining {
    /// Whether the node is about to stop. It still serves requests, because its last steps may need them.
    pub fn has_begun(&self) -> bool {
        self.has_begun.load(SeqCst)
    }

    /// Counts work that is under way. Ask [`Self::has_begun`] afterwards, or the stop could miss the work.
    pub fn count(&self) -> Unfinished {
        self.unfinished.fetch_add(1, SeqCst);
        Unfinished(self.unfinished.clone())
    }

    /// Lets no further work begin, and waits for the rest. Only the first call waits.
    pub async fn drain(&self, grace_period: Duration) {
        let unfinished = || self.unfinished.load(SeqCst);
        if self.has_begun.swap(true, SeqCst) || unfinished() == 0 {
            return;
        }

        tracing::info!(count = unfinished(), "waiting up to {grace_period:?} for steps and effects to end");
        let all_ended = async {
            while unfinished() > 0 {
                tokio::time::sleep(POLL).await;
            }
        };
        if tokio::time::timeout(grace_period, all_ended).await.is_err() {
            tracing::warn!(
                count = unfinished(),
                "steps and effects are interrupted after {grace_period:?}, and will run again; \
                 http.shutdown_timeout sets this time"
            );
        }
    }
}
