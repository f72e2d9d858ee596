//! What comes before a planned stop. The node tells the members, and lets its clients move to another node. The steps
//! and effects that it has begun end first, because another node would repeat them.

use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use serde::{Deserialize, Serialize};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

const POLL: Duration = Duration::from_millis(10);
/// Whoever has asked whether a node may stop, must stop it or ask again within this time.
const INTENT_COUNTS_FOR: Duration = Duration::from_secs(5);

/// How far a node has got with its plan to stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Intent {
    /// It has been deleted, but the cluster cannot spare it yet.
    Waits,
    Goes,
}

/// Counts the work of a node whose result is not stored yet.
#[derive(Default)]
pub struct Draining {
    has_begun: AtomicBool,
    unfinished: Arc<AtomicUsize>,
    uploads: Arc<AtomicUsize>,
    intent: Mutex<Option<(Intent, Moment)>>,
    closes_connections: AtomicBool,
    dismissal: Arc<Notify>,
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

    pub(crate) fn note_intent(&self, intent: Option<Intent>, now: Moment) {
        *locked(&self.intent) = intent.map(|intent| (intent, now));
    }

    pub(crate) fn intent(&self, now: Moment) -> Option<Intent> {
        let noted = locked(&self.intent).filter(|(_, at)| now < *at + INTENT_COUNTS_FOR);
        self.has_begun().then_some(Intent::Goes).or(noted.map(|(intent, _)| intent))
    }

    /// Whether each answer ends its connection, so that the client's next request goes to another node.
    #[inline]
    pub fn closes_connections(&self) -> bool {
        self.closes_connections.load(SeqCst)
    }

    /// See [`Self::closes_connections`].
    pub fn close_connections(&self, closes: bool) {
        self.closes_connections.store(closes, SeqCst);
    }

    /// Completes when a connection should end that has had no request since then.
    pub fn dismissal(&self) -> OwnedNotified {
        self.dismissal.clone().notified_owned()
    }

    /// See [`Self::dismissal`].
    pub fn dismiss_idle_connections(&self) {
        if self.closes_connections() {
            self.dismissal.notify_waiters();
        }
    }

    /// Counts work that is under way. Ask [`Self::has_begun`] afterwards, or the stop could miss the work.
    pub fn count(&self) -> Unfinished {
        self.unfinished.fetch_add(1, SeqCst);
        Unfinished(self.unfinished.clone())
    }

    /// Counts a request whose body may still be arriving.
    pub fn count_upload(&self) -> Unfinished {
        self.uploads.fetch_add(1, SeqCst);
        Unfinished(self.uploads.clone())
    }

    /// Once the node refuses new work, it would also refuse a request whose body comes late.
    pub async fn await_uploads(&self) {
        while self.uploads.load(SeqCst) > 0 {
            tokio::time::sleep(POLL).await;
        }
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
