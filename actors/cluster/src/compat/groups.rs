//! The one trait through which release 8d0a28a1 reached entities. It converts to and from [`EntityHooks`], so a program
//! can still implement it and call it.

#![allow(deprecated, missing_docs)]

use crate::context::entity_hooks::{
    EntityBuilder, EntityHooks, GroupsStart, Health, Jobs, Lifecycle, Messages, Replicas, SnapshotBackup,
};
use crate::context::modules::Page;
use crate::context::node_core::NodeCore;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::ids::NodeId;
use ringwork_core::module::outbox::{Delivery, Job};
use ringwork_core::module::store::KeyspaceId;
use ringwork_net::Responder;
use ringwork_platform::metrics::Metrics;
use std::any::Any;
use std::sync::Arc;

#[deprecated(note = "use the crate ringwork-entity")]
pub type Eventually<T> = LocalBoxFuture<'static, Result<T, String>>;

#[deprecated(note = "use the crate ringwork-entity")]
pub trait Groups: Any + Send + Sync {
    fn start(self: Arc<Self>);
    fn stop(self: Arc<Self>) -> LocalBoxFuture<'static, ()>;
    fn serve(self: Arc<Self>, from: NodeId, body: Bytes, respond: Option<Responder>);
    fn connected(&self, node: NodeId);
    fn exist(&self) -> bool;
    fn has_replicas(&self) -> bool;
    fn are_placed(&self, state: &ClusterState) -> bool;
    fn warning_of_loss(&self, state: &ClusterState, lost: &[NodeId]) -> Option<String>;
    fn hosts(&self, service: &str) -> bool;
    fn deliver(self: Arc<Self>, delivery: Delivery) -> Eventually<()>;
    fn failing(
        self: Arc<Self>,
        wanted: Box<dyn Fn(&Job) -> bool>,
        most: usize,
    ) -> Eventually<Vec<(String, Job)>>;
    fn replace_job(self: Arc<Self>, service: String, job: Job) -> Eventually<()>;
    fn read(self: Arc<Self>, snapshot: String, group: u16, from: Bytes, bytes: usize) -> Eventually<Page>;
    fn restore(self: Arc<Self>, backup: String, items: Vec<Bytes>) -> Eventually<()>;
    fn findings(&self) -> Vec<(bool, String)>;
    fn add_metrics(&self, metrics: &mut Metrics);
}

#[deprecated(note = "use the crate ringwork-entity")]
pub trait GroupsBuilder: Any {
    fn open(self: Box<Self>, start: GroupsStart) -> Result<Arc<dyn Groups>, String>;
}

impl<B: GroupsBuilder> EntityBuilder for B {
    fn features(&self) -> Vec<String> {
        Vec::new()
    }

    fn open(self: Box<Self>, start: GroupsStart) -> Result<EntityHooks, String> {
        GroupsBuilder::open(self, start).map(|groups| EntityHooks::of(Arc::new(OfGroups(groups))))
    }
}

impl NodeCore {
    #[deprecated(note = "use the crate ringwork-entity")]
    #[doc(hidden)]
    pub fn groups(&self) -> Option<Arc<dyn Groups>> {
        let hooks = self.entity_hooks()?;

        // A program gets its own implementation back, because it may downcast it.
        let lifecycle: &dyn Any = &*hooks.lifecycle;
        let own = lifecycle.downcast_ref::<OfGroups>().map(|own| own.0.clone());
        Some(own.unwrap_or(hooks))
    }
}

impl Groups for EntityHooks {
    fn start(self: Arc<Self>) {
        self.lifecycle.clone().start()
    }

    fn stop(self: Arc<Self>) -> LocalBoxFuture<'static, ()> {
        self.lifecycle.clone().stop()
    }

    fn serve(self: Arc<Self>, from: NodeId, body: Bytes, respond: Option<Responder>) {
        self.messages.clone().serve(from, body, respond)
    }

    fn connected(&self, node: NodeId) {
        self.messages.connected(node)
    }

    fn exist(&self) -> bool {
        self.replicas.exist()
    }

    fn has_replicas(&self) -> bool {
        self.replicas.has_replicas()
    }

    fn are_placed(&self, state: &ClusterState) -> bool {
        self.replicas.are_placed(state)
    }

    fn warning_of_loss(&self, state: &ClusterState, lost: &[NodeId]) -> Option<String> {
        self.replicas.warning_of_loss(state, lost)
    }

    fn hosts(&self, service: &str) -> bool {
        self.jobs.has_entity(service)
    }

    fn deliver(self: Arc<Self>, delivery: Delivery) -> Eventually<()> {
        self.jobs.clone().deliver(delivery)
    }

    fn failing(
        self: Arc<Self>,
        wanted: Box<dyn Fn(&Job) -> bool>,
        most: usize,
    ) -> Eventually<Vec<(String, Job)>> {
        self.jobs.clone().failing(wanted, most)
    }

    fn replace_job(self: Arc<Self>, service: String, job: Job) -> Eventually<()> {
        self.jobs.clone().replace_job(service, job)
    }

    fn read(self: Arc<Self>, snapshot: String, group: u16, from: Bytes, bytes: usize) -> Eventually<Page> {
        self.backup.clone().read(snapshot, group, from, bytes)
    }

    fn restore(self: Arc<Self>, backup: String, items: Vec<Bytes>) -> Eventually<()> {
        self.backup.clone().restore(backup, items)
    }

    fn findings(&self) -> Vec<(bool, String)> {
        self.health.findings()
    }

    fn add_metrics(&self, metrics: &mut Metrics) {
        self.health.add_metrics(metrics)
    }
}

struct OfGroups(Arc<dyn Groups>);

impl Lifecycle for OfGroups {
    fn start(self: Arc<Self>) {
        self.0.clone().start()
    }

    fn stop(self: Arc<Self>) -> LocalBoxFuture<'static, ()> {
        self.0.clone().stop()
    }
}

impl Messages for OfGroups {
    fn serve(self: Arc<Self>, from: NodeId, body: Bytes, respond: Option<Responder>) {
        self.0.clone().serve(from, body, respond)
    }

    fn connected(&self, node: NodeId) {
        self.0.connected(node)
    }
}

impl Replicas for OfGroups {
    fn exist(&self) -> bool {
        self.0.exist()
    }

    fn has_replicas(&self) -> bool {
        self.0.has_replicas()
    }

    fn are_placed(&self, state: &ClusterState) -> bool {
        self.0.are_placed(state)
    }

    fn warning_of_loss(&self, state: &ClusterState, lost: &[NodeId]) -> Option<String> {
        self.0.warning_of_loss(state, lost)
    }
}

impl Jobs for OfGroups {
    fn has_entity(&self, service: &str) -> bool {
        self.0.hosts(service)
    }

    fn deliver(self: Arc<Self>, delivery: Delivery) -> Eventually<()> {
        self.0.clone().deliver(delivery)
    }

    fn failing(
        self: Arc<Self>,
        wanted: Box<dyn Fn(&Job) -> bool>,
        most: usize,
    ) -> Eventually<Vec<(String, Job)>> {
        self.0.clone().failing(wanted, most)
    }

    fn replace_job(self: Arc<Self>, service: String, job: Job) -> Eventually<()> {
        self.0.clone().replace_job(service, job)
    }
}

impl SnapshotBackup for OfGroups {
    fn module(&self) -> &'static str {
        ringwork_store::groups::SERVICE
    }

    fn read(self: Arc<Self>, snapshot: String, group: u16, from: Bytes, bytes: usize) -> Eventually<Page> {
        self.0.clone().read(snapshot, group, from, bytes)
    }

    fn restore(self: Arc<Self>, backup: String, items: Vec<Bytes>) -> Eventually<()> {
        self.0.clone().restore(backup, items)
    }
}

impl Health for OfGroups {
    fn set_aside(self: Arc<Self>, keyspace: KeyspaceId) -> Eventually<bool> {
        Box::pin(async move { Err(format!("nothing can replace {keyspace}")) })
    }

    fn findings(&self) -> Vec<(bool, String)> {
        self.0.findings()
    }

    fn add_metrics(&self, metrics: &mut Metrics) {
        self.0.add_metrics(metrics)
    }
}
