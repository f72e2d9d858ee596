//! What a node needs of the Raft groups behind entities, as one small trait for each subject. The crate
//! `ringwork-entity` implements them, so a program without entities has none of their code.

use crate::context::modules::Page;
use crate::context::node_core::{Ending, NodeCore};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::ids::NodeId;
use ringwork_core::module::outbox::{Delivery, Job};
use ringwork_core::module::store::KeyspaceId;
use ringwork_core::routing::quorum::Refusal;
use ringwork_net::Responder;
use ringwork_platform::metrics::Metrics;
use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A result that takes time. The error is a text for people.
pub type HookFuture<T> = LocalBoxFuture<'static, Result<T, String>>;

/// Starts and stops the Raft groups with their node.
pub trait Lifecycle: Any + Send + Sync {
    /// Begins to work. All shards exist by now.
    fn start(self: Arc<Self>);
    /// Passes all leaderships on, before the node stops.
    fn stop(self: Arc<Self>) -> LocalBoxFuture<'static, ()>;
}

/// Takes what arrives from other members.
pub trait Messages: Send + Sync {
    /// Takes a message, on the thread of its connection.
    fn serve(self: Arc<Self>, from: NodeId, body: Bytes, respond: Option<Responder>);
    /// There is a new connection to a member, so earlier messages may have been lost.
    fn connected(&self, node: NodeId);
}

/// Says where the replicas are, so that a change of the cluster can wait for them.
pub trait Replicas: Send + Sync {
    /// Whether the cluster has created its Raft groups.
    fn exist(&self) -> bool;
    /// Whether this node has a replica of any.
    fn has_replicas(&self) -> bool;
    /// Whether the replicas here are those that the state's target asks for.
    fn are_placed(&self, state: &ClusterState) -> bool;
    /// What the operator should know before these members are removed by force.
    fn warning_of_loss(&self, state: &ClusterState, lost: &[NodeId]) -> Option<String>;

    /// Whether the replicas here may have keys of entities that the cluster runs and this program lacks.
    fn may_have_keys_of_lacked_entities(&self) -> bool {
        true
    }

    /// The number of groups that this node leads and in which it reaches a majority, and the number of all groups.
    fn working_groups(&self) -> (usize, usize) {
        (0, 0)
    }

    /// The nodes that this state asks for as the voters of each group.
    fn voters(&self, _state: &ClusterState) -> Vec<Vec<NodeId>> {
        Vec::new()
    }
}

/// Connects entities with the timers, messages and effects of other modules.
pub trait Jobs: Send + Sync {
    /// Whether an entity has this name.
    fn has_entity(&self, service: &str) -> bool;
    /// Delivers a message of another module.
    fn deliver(self: Arc<Self>, delivery: Delivery) -> HookFuture<()>;
    /// Up to `most` wanted jobs whose last attempt has failed, with the names of their entities.
    fn failing(
        self: Arc<Self>,
        wanted: Box<dyn Fn(&Job) -> bool>,
        most: usize,
    ) -> HookFuture<Vec<(String, Job)>>;
    /// Replaces a job, unless it has ended.
    fn replace_job(self: Arc<Self>, service: String, job: Job) -> HookFuture<()>;
}

/// The backup of data that does not merge, and must therefore be read from one snapshot.
pub trait SnapshotBackup: Send + Sync {
    /// Its name as a module of a backup. It begins with [`crate::backup::SNAPSHOT_MARK`].
    fn module(&self) -> &'static str;
    /// Reads a page of one Raft group from a snapshot of all.
    fn read(self: Arc<Self>, snapshot: String, group: u16, from: Bytes, bytes: usize) -> HookFuture<Page>;
    /// Writes items of the backup that is being restored.
    fn restore(self: Arc<Self>, backup: String, items: Vec<Bytes>) -> HookFuture<()>;
}

/// Reports how the Raft groups are doing, and deals with damage to their keyspaces.
pub trait Health: Send + Sync {
    /// Stops relying on a damaged keyspace. Returns true if it is to be salvaged now. Otherwise the groups replace it,
    /// and this is called again while it exists.
    fn set_aside(self: Arc<Self>, keyspace: KeyspaceId) -> HookFuture<bool>;
    /// What an operator should look at, each with whether it needs action now.
    fn findings(&self) -> Vec<(bool, String)>;
    /// What the replicas here have yet to fetch from groups that work.
    fn backlog(&self) -> Option<String> {
        None
    }

    /// Names the groups here that would not serve after the stop of one more node.
    fn lack_of_spare_voters(&self) -> Option<String> {
        None
    }

    /// Adds the metrics.
    fn add_metrics(&self, metrics: &mut Metrics);
}

/// One implementation of each trait. Each part of the node takes only the one that it needs.
#[allow(missing_docs)]
pub struct EntityHooks {
    pub lifecycle: Arc<dyn Lifecycle>,
    pub messages: Arc<dyn Messages>,
    pub replicas: Arc<dyn Replicas>,
    pub jobs: Arc<dyn Jobs>,
    pub backup: Arc<dyn SnapshotBackup>,
    pub health: Arc<dyn Health>,
}

impl EntityHooks {
    /// The hooks of a value that implements all traits.
    pub fn of(all: Arc<impl Lifecycle + Messages + Replicas + Jobs + SnapshotBackup + Health>) -> Self {
        Self {
            lifecycle: all.clone(),
            messages: all.clone(),
            replicas: all.clone(),
            jobs: all.clone(),
            backup: all.clone(),
            health: all,
        }
    }
}

/// Collects entities while a node is built.
pub trait EntityBuilder: Any {
    /// What the node tells the other members about its entities, beside its features.
    fn features(&self) -> Vec<String>;
    /// The names under which the entities are stored.
    fn names(&self) -> Vec<String> {
        Vec::new()
    }

    /// Reads the Raft groups from the store.
    fn open(self: Box<Self>, start: GroupsStart) -> Result<EntityHooks, String>;
}

/// What the start of a node gives to the groups.
#[non_exhaustive]
pub struct GroupsStart {
    /// The node. It has no connections yet.
    pub node: Arc<NodeCore>,
    /// Synced commits are lost, or the data directory was copied while the node ran. Its files may be of different
    /// moments.
    pub is_torn: bool,
    /// The data directory is a copy, so it may be old.
    pub is_copy: bool,
    /// The store is damaged or new, so it may have had groups that it no longer shows.
    pub has_lost_data: bool,
    /// How often the replicas of each group are compared.
    pub scrub_interval: Duration,
    /// How fast their rows are read for that.
    pub scrub_bytes_per_second: u64,
}

impl GroupsStart {
    /// For a store that is whole and no copy.
    pub fn new(node: Arc<NodeCore>, scrub_interval: Duration, scrub_bytes_per_second: u64) -> Self {
        Self {
            node,
            is_torn: false,
            is_copy: false,
            has_lost_data: false,
            scrub_interval,
            scrub_bytes_per_second,
        }
    }
}

/// Lets the ring manager ask the groups again.
pub fn note_change(node: &NodeCore) {
    node.note_complete();
}

/// Whether the cluster has shown that the data directory is an old copy.
pub fn was_set_back(node: &NodeCore) -> bool {
    node.old_data.set_back.load(Ordering::Relaxed)
}

/// Whether the node has created its cluster, and would still give it up for that of a silent seed.
pub fn may_change_cluster(node: &NodeCore) -> bool {
    node.founding.seeks()
}

/// The refusal of a write, if the disk is nearly full.
pub fn without_space(node: &NodeCore) -> Option<Refusal> {
    node.without_space(true, || true)
}

/// Counts an attempt of a job. `failed` is the job after a failure.
pub fn count_attempt(node: &NodeCore, failed: Option<&Job>) {
    node.modules.attempts.fetch_add(1, Ordering::Relaxed);
    node.modules.failures.fetch_add(failed.is_some().into(), Ordering::Relaxed);
    node.modules.given_up.fetch_add(failed.is_some_and(Job::is_given_up).into(), Ordering::Relaxed);
}

/// Ends the node, because the groups cannot go on.
pub fn fail(node: &NodeCore, why: String) {
    node.end(Ending::Failed(why));
}

impl NodeCore {
    /// `None` without entities, and after the stop.
    pub fn entity_hooks(&self) -> Option<Arc<EntityHooks>> {
        self.modules.entity_hooks.load_full()
    }
}
