//! The modules and effects of a node, so that one module can reach another. The node keeps them alive; these references
//! do not.

use crate::context::actor_health::ActorHealth;
use crate::context::backlog::Backlogs;
use crate::context::entity_hooks::EntityHooks;
use crate::context::full_disks::FullDisks;
use crate::context::links::Links;
use crate::context::quarantine::Quarantine;
use crate::context::receipts::Receipts;
use crate::context::stability::Times;
use crate::context::tells::TellQueues;
use crate::context::troubles::TroubleWatch;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::Partition;
use ringwork_core::module::outbox::{Action, Delivery, Job};
use ringwork_core::ring::RingSize;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::activity::Activity;
use ringwork_platform::locks::locked;
use ringwork_platform::post::Later;
use serde::{Deserialize, Serialize};
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

/// The message with the result of an effect, if it has one. The error says why the attempt has failed.
pub(crate) type Attempted = Result<Option<Action>, String>;

/// Carries out an effect that a key has started.
pub type RunEffect = Box<dyn Fn(&[u8], Delivery) -> Later<Attempted> + Send + Sync>;
/// Makes the message that tells a key why its effect was given up.
pub type AnswerFailure = Box<dyn Fn(&[u8], &Action, String) -> Result<Action, String> + Send + Sync>;

/// See [`Modules::report_backlog`].
type MoveCheck = Box<dyn Fn(&BTreeSet<Partition>) -> BTreeSet<Partition> + Send + Sync>;
type BacklogCheck = Box<dyn Fn() -> Option<String> + Send>;

/// An effect without its type.
pub struct HostedEffect {
    /// Makes one attempt.
    pub run: RunEffect,
    /// Set for an effect whose result goes back to the key that started it.
    pub answer_failure: Option<AnswerFailure>,
    /// The time limit of one attempt.
    pub timeout: Duration,
    /// The number of attempts after which the effect is given up.
    pub attempts: u32,
}

/// Items of one replica, in the order of their keys.
#[derive(Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page {
    /// See [`crate::backup::rows`].
    pub rows: Blob,
    /// The key with which the next page begins; `None` at the end.
    pub next: Option<Blob>,
}

/// A service without its type parameter. Services without an outbox refuse or ignore all of this.
pub trait Reachable: Any + Send + Sync {
    /// See `Vnode::IN_MEMORY`.
    fn is_in_memory(&self) -> bool;
    /// Has the module handle a timer or message.
    fn deliver(self: Arc<Self>, delivery: Delivery) -> Later<Result<(), String>>;
    /// Up to `most` jobs on this node whose last attempt has failed, and that are `wanted`. It reads from the disk.
    fn failing(&self, wanted: &dyn Fn(&Job) -> bool, most: usize) -> Result<Vec<Job>, String>;
    /// Writes a job to its replicas. Returns whether a quorum has confirmed it.
    fn write(self: Arc<Self>, job: Job) -> Later<bool>;
    /// See [`crate::backup::read`]. `size` has the bytes, and whether a first item may exceed them. It reads from the
    /// disk.
    fn read_items(&self, partition: Partition, from: &[u8], size: (usize, bool)) -> Result<Page, String>;
    /// The partition in which the preference list of each encoded item begins.
    fn first_partitions(&self, items: &[Bytes], size: RingSize) -> Result<Vec<Partition>, String>;
    /// Joins neighbouring copies of a key. Each item comes with the partition in which its preference list begins.
    fn place_items(&self, items: Vec<Bytes>, size: RingSize) -> Result<Vec<(Partition, Bytes)>, String>;
    /// Merges encoded items into a replica on this node.
    fn merge_items(
        self: Arc<Self>,
        to: Partition,
        held: Ownership,
        items: Vec<Bytes>,
    ) -> Later<Result<(), String>>;
    /// Prepares the items of a backup for a replica on this node, so that they undo no later change.
    #[doc(hidden)]
    fn with_later_changes(&self, _: Partition, items: Vec<Bytes>) -> Result<Vec<Bytes>, String> {
        Ok(items)
    }
    /// Merges encoded items as a fallback.
    fn merge_hints(self: Arc<Self>, _: Partition, _: Ownership, _: Vec<Bytes>) -> Later<Result<(), String>> {
        Box::pin(async { Err("this service keeps no hints".to_owned()) })
    }
    /// Removes the entries of a key that this program cannot read, and counts them. `None` unless it has actors.
    #[doc(hidden)]
    fn remove_unreadable(self: Arc<Self>, _key: String) -> Option<Later<Result<Option<usize>, String>>> {
        None
    }
    /// Begins to carry out jobs, on the calling thread.
    fn start_jobs(self: Arc<Self>);
}

/// The services and effects of a node by name, with the counters of their jobs.
#[derive(Default)]
pub struct Modules {
    /// The services by name. Set once, during the start.
    pub services: OnceLock<BTreeMap<&'static str, Weak<dyn Reachable>>>,
    /// The steps and effects that a planned stop waits for.
    pub draining: super::draining::Draining,
    /// The effects by name. Set once, during the start.
    pub effects: OnceLock<BTreeMap<&'static str, HostedEffect>>,
    /// The attempts of jobs that this node has made, those that failed, and the jobs that it has given up.
    pub(crate) attempts: AtomicU64,
    pub(crate) failures: AtomicU64,
    pub(crate) given_up: AtomicU64,
    pub(crate) backlogs: Backlogs,
    pub(crate) disk: super::disk::DiskNotes,
    /// The measurements of methods, steps and effects.
    pub activity: Activity,
    /// The calls that this node refuses because they have hung or crashed a node.
    pub quarantine: Quarantine,
    /// The stored entries that the running actors cannot read.
    pub(crate) entries_unreadable: AtomicU64,
    /// The messages to actors that this node still has to deliver.
    pub(crate) tells: TellQueues,
    /// What the modules share with the links to other clusters.
    pub links: Links,
    pub(crate) receipts: Receipts,
    /// The times by which modules may destroy data.
    #[doc(hidden)]
    pub times: Times,
    /// For how long troubles have lasted.
    #[doc(hidden)]
    pub troubles: TroubleWatch,
    pub(crate) actors: ActorHealth,
    pub(crate) full_disks: FullDisks,
    backlog_checks: Mutex<Vec<BacklogCheck>>,
    move_check: OnceLock<MoveCheck>,
    /// They hold the node, so the stop removes them.
    pub entity_hooks: ArcSwapOption<EntityHooks>,
}

impl Modules {
    /// Lets a module say what it has to build before this node can stand in for another, such as a search index.
    pub fn report_backlog(&self, check: impl Fn() -> Option<String> + Send + 'static) {
        locked(&self.backlog_checks).push(Box::new(check));
    }

    /// Lets the search indexes delay transfers of ownership. `check` gets the partitions that could leave this node
    /// now, and returns those that must wait. It has to limit that wait, and to tell the handoff manager when it ends.
    #[doc(hidden)]
    pub fn delay_moves(
        &self,
        check: impl Fn(&BTreeSet<Partition>) -> BTreeSet<Partition> + Send + Sync + 'static,
    ) {
        let is_first = self.move_check.set(Box::new(check)).is_ok();
        debug_assert!(is_first, "only one module can delay moves");
    }

    pub(crate) fn delayed_moves(&self, moving: &BTreeSet<Partition>) -> BTreeSet<Partition> {
        self.move_check.get().map(|check| check(moving)).unwrap_or_default()
    }

    /// Stops the actors of all actor modules, and stores their last changes. The node must still take requests.
    #[doc(hidden)]
    pub async fn stop_actors(&self, patience: Duration) {
        self.actors.stop(patience).await;
    }

    /// Whether an actor module has run here.
    #[doc(hidden)]
    pub fn has_actors(&self) -> bool {
        self.actors.has_any()
    }

    pub(crate) fn backlog(&self) -> Option<String> {
        locked(&self.backlog_checks).iter().find_map(|check| check())
    }

    /// The service with this name; `None` if it does not run here.
    pub fn named(&self, service: &str) -> Option<Arc<dyn Reachable>> {
        self.services.get()?.get(service)?.upgrade()
    }

    pub(crate) fn effect(&self, action: &Action) -> Option<&HostedEffect> {
        self.effects.get()?.get(action.name.as_str()).filter(|_| action.service.is_empty())
    }

    /// All services that run here, in the order of their names.
    pub fn all(&self) -> Vec<(&'static str, Arc<dyn Reachable>)> {
        let all = self.services.get().into_iter().flatten();
        all.filter_map(|(name, service)| Some((*name, service.upgrade()?))).collect()
    }
}
