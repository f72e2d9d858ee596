//! The metadata as the rest of the node reads it: the entries stored here, the features that all members have, and the
//! run-time settings. It can be read from any thread without waiting. This module decides nothing; the metadata manager
//! writes it.

pub(crate) mod exchange;
pub(crate) mod lease;

use crate::context::archive::RestoreGate;
use crate::context::cluster_record::{OwnSetup, PublishedRecord};
use crate::context::node_core::NodeCore;
use crate::context::refusal::AdministrationRefusal;
use crate::context::run_time_settings::RunTimeSettings;
use arc_swap::ArcSwap;
use exchange::Awaited;
use futures_util::future::{BoxFuture, join};
use lease::Lease;
use ringwork_core::cluster::metadata::{At, Metadata};
use ringwork_core::ids::ClusterId;
use ringwork_core::internal::capacity::Fullness;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_platform::locks::locked;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// A change, as a function that either changes the metadata completely or refuses.
type Change = Box<dyn FnOnce(&mut Metadata, At) -> Result<(), AdministrationRefusal> + Send>;

/// A change for the metadata manager. The reply is sent once the change is on disk and published, and contains the new
/// metadata.
pub struct MetadataChange {
    pub(crate) change: Change,
    pub(crate) done: oneshot::Sender<Result<Arc<Metadata>, AdministrationRefusal>>,
}

/// Where the metadata came from that a node starts with.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize, serde::Deserialize)]
pub enum Origin {
    /// The file that the node wrote in its last run.
    LastRun,
    /// A copy of any age, or what is left of a damaged data directory.
    Copy,
    /// The data directory was lost.
    Rebuild,
}

/// The latest stored metadata and the active features, readable from any thread.
pub struct PublishedMetadata {
    published: watch::Sender<Arc<Metadata>>,
    active: ArcSwap<BTreeSet<String>>,
    own: BTreeSet<String>,
    settings: OnceLock<RunTimeSettings>,
    origin: Origin,
    confirmed: AtomicBool,
    /// The cluster that this node has entered, until its metadata has arrived. `confirmed` changes under this lock.
    awaited: Mutex<Option<ClusterId>>,
    is_being_stored: AtomicBool,
    pub(super) record: PublishedRecord,
    restore: RestoreGate,
}

impl PublishedMetadata {
    /// Publishes `metadata`, for a node that has the features `own`.
    pub fn new(metadata: Metadata, origin: Origin, own: BTreeSet<String>, setup: OwnSetup) -> Self {
        let restore = RestoreGate::default();
        restore.follow(&metadata);

        Self {
            restore,
            record: PublishedRecord::new(setup, &metadata),
            published: watch::Sender::new(Arc::new(metadata)),
            active: ArcSwap::default(),
            own,
            settings: OnceLock::new(),
            origin,
            confirmed: AtomicBool::new(false),
            awaited: Mutex::new(None),
            is_being_stored: AtomicBool::new(false),
        }
    }

    /// Whether a restore keeps this node from serving.
    #[doc(hidden)]
    #[inline]
    pub fn restore(&self) -> &RestoreGate {
        &self.restore
    }

    /// The current metadata.
    pub fn current(&self) -> Arc<Metadata> {
        self.published.borrow().clone()
    }

    /// Whether this node has had the same metadata as another member since it started or joined, or is the only member.
    /// Until then it may not know that the cluster was secured, or that a user was removed.
    pub fn is_confirmed(&self) -> bool {
        self.confirmed.load(Ordering::Acquire)
    }

    /// Whether this node knows of a change that is not in force yet, because it is not on disk.
    #[doc(hidden)]
    pub fn is_being_stored(&self) -> bool {
        self.is_being_stored.load(Ordering::Relaxed)
    }

    pub(crate) fn set_being_stored(&self, is_being_stored: bool) {
        self.is_being_stored.store(is_being_stored, Ordering::Relaxed);
    }

    /// Whether the metadata is not confirmed, and of a copied or lost data directory.
    pub fn is_in_doubt(&self) -> bool {
        self.origin != Origin::LastRun && !self.is_confirmed()
    }

    /// Whether the metadata is not confirmed, and the data directory was lost.
    pub fn is_lost(&self) -> bool {
        self.origin == Origin::Rebuild && !self.is_confirmed()
    }

    /// Whether this node has entered a cluster, and does not have its metadata yet. It would take the cluster's bucket
    /// types, indexes and settings for absent.
    #[doc(hidden)]
    pub fn is_awaited(&self) -> bool {
        !self.is_confirmed() && locked(&self.awaited).is_some()
    }

    /// Notes that this node enters a cluster. Must be called before requests can see that cluster's ring.
    pub(crate) fn await_from(&self, cluster: ClusterId) {
        let mut awaited = locked(&self.awaited);
        *awaited = Some(cluster);
        self.confirmed.store(false, Ordering::Release);
    }

    /// Sets whether the published metadata is confirmed. That of a cluster which this node has left never is.
    pub(crate) fn set_confirmed(&self, confirmed: bool) {
        let mut awaited = locked(&self.awaited);
        awaited.take_if(|cluster| confirmed && *cluster == self.current().cluster());
        self.confirmed.store(confirmed && awaited.is_none(), Ordering::Release);
    }

    /// Subscribes to changes that are on disk. Of several changes in a row, a subscriber may see only the last.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Metadata>> {
        self.published.subscribe()
    }

    /// Whether every member that is waited for has this feature, so that it may be used. This can become false again,
    /// if a node without the feature joins, or if this node has restarted and has not heard of a member yet.
    pub fn is_active(&self, feature: &str) -> bool {
        self.active.load().contains(feature)
    }

    /// The features that all members have.
    pub fn active(&self) -> Arc<BTreeSet<String>> {
        self.active.load_full()
    }

    /// The features that this node has.
    pub fn own(&self) -> &BTreeSet<String> {
        &self.own
    }

    /// The settings that can be changed at run time.
    pub(crate) fn settings(&self) -> Option<&RunTimeSettings> {
        self.settings.get()
    }

    /// Sets which run-time settings exist. Only the first call has an effect.
    pub fn register(&self, settings: RunTimeSettings) {
        // A node has only one start, which registers the settings once.
        let _ = self.settings.set(settings);
    }

    pub(crate) fn publish(&self, metadata: Arc<Metadata>, active: BTreeSet<String>) {
        self.record.follow(&metadata);
        self.restore.follow(&metadata);
        if **self.active.load() != active {
            tracing::info!(features = ?active, "cluster features changed");
            self.active.store(Arc::new(active));
        }
        self.published.send_if_modified(|shown| {
            let differs = shown.stamp() != metadata.stamp();
            *shown = metadata;
            differs
        });
    }
}

/// How long a change may wait for the disk.
const KEPT_WITHIN: Duration = Duration::from_secs(10);

/// Fetches the changes that other members have acknowledged, as far as a majority of them can be reached. [`change`]
/// does that itself; this is for checks that come before it.
pub async fn catch_up(node: &NodeCore) {
    if !planted(Mutant::ChangeStaleMetadata) {
        exchange::with_members(node, Awaited::Majority).await;
    }
}

/// As [`catch_up`]. Returns whether a majority has answered, so that this node lacks no change that a majority has.
pub async fn has_caught_up(node: &NodeCore) -> bool {
    exchange::with_members(node, Awaited::Majority).await
}

/// Changes the metadata with a function that does the whole change or refuses. If a majority of the members can be
/// reached, the function sees all changes that were acknowledged before, and no other node makes one meanwhile. When
/// this returns `Ok`, the change is on disk and in force, here and on the members that answer. After a refusal with the
/// code `deadline`, it may still take effect.
pub async fn change(
    node: &NodeCore,
    change: impl FnOnce(&mut Metadata, At) -> Result<(), AdministrationRefusal> + Send + 'static,
) -> Result<Arc<Metadata>, AdministrationRefusal> {
    boxed_change(node, Box::new(change)).await
}

/// Boxed, or the exchange with the members would be compiled again for each caller.
fn boxed_change(
    node: &NodeCore,
    change: Change,
) -> BoxFuture<'_, Result<Arc<Metadata>, AdministrationRefusal>> {
    Box::pin(change_under_lease(node, change))
}

async fn change_under_lease(node: &NodeCore, change: Change) -> Result<Arc<Metadata>, AdministrationRefusal> {
    // Such a node would be a majority by itself, and replace its metadata when it joins.
    if node.is_outside() {
        let detail = "this node waits to be taken into a cluster; ask a member, or wait until it is one";
        return Err(AdministrationRefusal::new("not-a-member", detail));
    }

    let lease = Lease::take(node).await?;
    catch_up(node).await;

    let usable_until = lease.usable_until;
    let clock = node.clock.clone();
    let changed = change_here(node, move |metadata, at| {
        if usable_until.is_some_and(|until| clock.moment() > until) {
            let why = "this node was paused or too busy, and has changed nothing; try again";
            return Err(AdministrationRefusal::new("overloaded", why));
        }
        change(metadata, at)
    });
    let changed = changed.await;

    // The next holder of the lease finds the change at a majority. It need not wait for the other members.
    let spread = async |awaited| {
        if changed.is_ok() && !planted(Mutant::ChangeStaleMetadata) {
            exchange::with_members(node, awaited).await;
        }
    };
    if usable_until.is_some() {
        spread(Awaited::Majority).await;
    }
    let (was_alone, ()) = join(lease.release(node), spread(Awaited::All)).await;
    if changed.is_ok() && !was_alone {
        let why = "this node was paused or too busy, and another change may have replaced this one; check it";
        return Err(AdministrationRefusal::new("deadline", why));
    }
    changed
}

/// Changes the metadata of this node, without waiting for others. They get the change by gossip.
pub(crate) async fn change_here(
    node: &NodeCore,
    change: impl FnOnce(&mut Metadata, At) -> Result<(), AdministrationRefusal> + Send + 'static,
) -> Result<Arc<Metadata>, AdministrationRefusal> {
    let stopping = || AdministrationRefusal::new("stopping", "the node is stopping; ask another one");
    if node.is_stopping() {
        return Err(stopping());
    }
    let started = node.started.load_full().ok_or_else(stopping)?;
    let (done, changed) = oneshot::channel();
    if started.metadata.post(MetadataChange { change: Box::new(change), done }).is_err() {
        return Err(AdministrationRefusal::new("overloaded", "too many changes wait already; try again"));
    }
    match tokio::time::timeout(KEPT_WITHIN, changed).await {
        Ok(Ok(changed)) => changed,
        Ok(Err(_)) => Err(stopping()),
        Err(_) if node.disk_fullness() >= Fullness::Full => {
            let lack = if node.lacks_inodes() { "free inodes" } else { "room" };
            let detail = format!("the change waits until the disk of node {} has {lack}", node.name);
            Err(AdministrationRefusal::new("deadline", detail))
        }
        Err(_) => {
            let detail =
                "writing the change to disk timed out; it may still take effect. Check before you retry";
            Err(AdministrationRefusal::new("deadline", detail))
        }
    }
}
