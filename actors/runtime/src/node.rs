//! A node: its builder, its parts, and how it stops. `starting` has the start. This module does not know HTTP, settings
//! files or any module.

mod certificate_care;
mod copied;
mod damage;
mod directory;
mod displaced;
mod dormant;
mod effects;
pub(crate) mod finder;
mod groups;
mod healing;
mod identity;
mod keyspaces;
mod next_identity;
mod old_data;
mod options;
mod rebuild;
mod salvage;
mod set_aside;
mod starting;
mod watchdog;
mod wiring;

use identity::Identity;
#[doc(hidden)]
#[allow(deprecated)]
pub use options::Keep;
pub use options::{ClusterOptions, DataLocation, NodeOptions};
use ringwork_cluster::cluster::administration::Administration;
use ringwork_cluster::cluster::gossip_agent::{AgentMessage, GossipAgent, HealthCheck};
use ringwork_cluster::cluster::ring_manager::RingManager;
use ringwork_cluster::context::automation::AutomationOptions;
use ringwork_cluster::context::entity_hooks::EntityBuilder;
use ringwork_cluster::context::handoff_monitor::TransferPriority;
use ringwork_cluster::context::modules::{HostedEffect, Reachable};
pub use ringwork_cluster::context::node_core::{Ending, NodeCore, NodeLimits};
use ringwork_cluster::context::run_time_settings::RunTimeSetting;
use ringwork_cluster::operator::cluster_administration::ClusterAdministration;
pub use ringwork_cluster::partition::hosted::ServiceCensus;
use ringwork_cluster::partition::hosted::{HostedService, Hosting, Services};
pub use ringwork_cluster::partition::service_core::ServiceCore;
use ringwork_cluster::partition::vnode_master::VnodeMaster;
use ringwork_cluster::repair::AntiEntropy;
use ringwork_cluster::request::Service;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::internal::integrity::{SCRUB_BYTES_PER_SECOND, SCRUB_INTERVAL};
use ringwork_core::module::vnode::{Vnode, service_name};
use ringwork_platform::post::Postbox;
use ringwork_replication::{LinkHost, Replication};
pub use ringwork_store::start_error::StartError;
use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;

/// How long a stopping node waits between the end of its actors and the announcement of its stop.
const REFUSALS_ARRIVE_WITHIN: Duration = Duration::from_millis(250);

type Start = Box<dyn FnOnce(Arc<NodeCore>) -> StartedService>;
/// The handles through which services are called, by module type.
type Handles = BTreeMap<TypeId, Arc<dyn Any + Send + Sync>>;

/// A service that the node will host.
struct ServiceStart {
    name: &'static str,
    /// Its vnodes get their keyspaces when they are needed, and not when the node starts.
    is_rare: bool,
    /// See [`Vnode::IN_MEMORY`].
    is_in_memory: bool,
    /// See [`Vnode::forgets_deletions_after`].
    forgets_after: Option<Duration>,
    /// See [`Vnode::keeps_deletions_for`].
    keeps_deletions_for: Option<Duration>,
    /// See [`Vnode::FORGETS_BY_STABLE_TIME`].
    forgets_by_stable_time: bool,
    /// See [`Vnode::retention`].
    retention: Vec<(&'static str, u64)>,
    module: TypeId,
    start: Start,
}

struct StartedService {
    handle: Arc<dyn Any + Send + Sync>,
    hosted: Arc<dyn HostedService>,
    reachable: Arc<dyn Reachable>,
    properties: Vec<RunTimeSetting>,
    start_master: Box<dyn FnOnce() + Send>,
    start_repair: Box<dyn FnOnce() + Send>,
}

/// Collects the services and settings of a node; see [`Node::builder`].
pub struct NodeBuilder {
    options: NodeOptions,
    services: Vec<ServiceStart>,
    effects: Vec<(&'static str, HostedEffect)>,
    checks: Vec<HealthCheck>,
    entities: Option<Box<dyn EntityBuilder>>,
    settings: Vec<RunTimeSetting>,
    pub(crate) takes_any_ring_size: bool,
    pub(crate) transfer_priority: TransferPriority,
    automation: Option<AutomationOptions>,
    accepts_loss: bool,
    salvaged_directory: Option<PathBuf>,
    dropped_modules: Vec<String>,
    scrub_interval: Duration,
    scrub_bytes_per_second: u64,
}

impl NodeBuilder {
    /// As [`Self::service`], for a module that many clusters do not use: its keyspaces are created on first use.
    #[doc(hidden)]
    pub fn rare_service<V: Vnode>(self, config: V::Config) -> Self {
        let mut builder = self.service::<V>(config);
        if let Some(service) = builder.services.last_mut() {
            service.is_rare = true;
        }
        builder
    }

    /// Hosts module `V` with the configuration `config`.
    pub fn service<V: Vnode>(mut self, config: V::Config) -> Self {
        let forgets_after = V::forgets_deletions_after(&config);
        let keeps_deletions_for = V::keeps_deletions_for(&config);
        let retention = V::retention(&config);
        let start: Start = Box::new(move |node: Arc<NodeCore>| {
            let core = Arc::new(ServiceCore::<V>::new(node, config));
            let (for_master, for_repair) = (core.clone(), core.clone());
            StartedService {
                handle: core.clone(),
                properties: core.properties(),
                reachable: core.clone(),
                hosted: Arc::new(Hosting(core)),
                start_master: Box::new(move || {
                    let postbox = VnodeMaster::start(for_master.clone());
                    let _ = for_master.master.set(postbox);
                }),
                start_repair: Box::new(move || AntiEntropy::start(for_repair)),
            }
        });
        let name = const { service_name(V::SERVICE) };
        self.services.push(ServiceStart {
            name,
            is_rare: false,
            is_in_memory: V::IN_MEMORY,
            forgets_after,
            keeps_deletions_for,
            forgets_by_stable_time: V::FORGETS_BY_STABLE_TIME,
            retention,
            module: TypeId::of::<V>(),
            start,
        });
        self
    }

    /// As [`Self::service`], and calls `check` every few seconds to ask whether the module is healthy. While it returns
    /// false, the node is left out of the service's preference lists. The check runs on the control thread, so it must
    /// return within microseconds.
    #[doc(hidden)]
    pub fn service_with_health<V: Vnode>(
        mut self,
        config: V::Config,
        check: impl Fn() -> bool + Send + 'static,
    ) -> Self {
        self.checks.push(HealthCheck { service: V::SERVICE, check: Box::new(check) });
        self.service::<V>(config)
    }

    /// Changes the builder of the entities, which is created at the first call.
    #[doc(hidden)]
    pub fn with_entities<B: EntityBuilder + Default>(mut self, change: impl FnOnce(&mut B)) -> Self {
        let builder: &mut dyn Any = &mut **self.entities.get_or_insert_with(|| Box::new(B::default()));
        debug_assert!(builder.is::<B>(), "a node has one builder of entities");
        builder.downcast_mut().map(change);
        self
    }

    /// Registers a setting that operators can change while the node runs.
    #[doc(hidden)]
    pub fn setting(mut self, setting: RunTimeSetting) -> Self {
        self.settings.push(setting);
        self
    }
}

/// A running node.
pub struct Node {
    core: Arc<NodeCore>,
    services: Handles,
    hosted: Services,
    ring_manager: Postbox<RingManager>,
    agent: Option<Postbox<GossipAgent>>,
    /// `None` without a cluster address.
    old_data: Option<Arc<old_data::OldDataCheck>>,
    directory: Option<PathBuf>,
    identity: Identity,
    lock: Option<identity::DirectoryLock>,
}

impl Node {
    /// Begins to build a node with these options.
    pub fn builder(options: NodeOptions) -> NodeBuilder {
        let (services, effects, checks, settings, transfer_priority) = Default::default();
        NodeBuilder {
            options,
            services,
            effects,
            checks,
            entities: None,
            settings,
            takes_any_ring_size: false,
            transfer_priority,
            automation: None,
            accepts_loss: false,
            salvaged_directory: None,
            dropped_modules: Vec::new(),
            scrub_interval: SCRUB_INTERVAL,
            scrub_bytes_per_second: SCRUB_BYTES_PER_SECOND,
        }
    }

    /// The state that all parts of the node share.
    pub fn core(&self) -> &Arc<NodeCore> {
        &self.core
    }

    /// The handle through which module `V` is called; `None` if the node does not host it.
    pub fn service<V: Vnode>(&self) -> Option<Service<V>> {
        finder::service_in(&self.services)
    }

    /// Does what [`Self::service`] does, on any thread.
    #[doc(hidden)]
    pub fn service_finder(&self) -> finder::ServiceFinder {
        finder::ServiceFinder(Arc::new(self.services.clone()))
    }

    /// The interface for operators.
    #[doc(hidden)]
    pub fn administration(&self) -> Arc<dyn Administration> {
        Arc::new(ClusterAdministration::new(self.core.clone(), self.ring_manager.clone()))
    }

    /// Lets the node take part in links, for as long as the result is held. To be called once.
    #[doc(hidden)]
    pub fn start_replication(&self, host: Box<dyn LinkHost>) -> Arc<Replication> {
        Replication::start(self.core.clone(), self.hosted.iter().map(|service| service.linked()), host)
    }

    /// Whether this node has heard of every other member: whether it can be reached, and its report. A node that has
    /// just started sees all other members as down and does not know which services they run, so it would act as
    /// fallback for all of them.
    #[doc(hidden)]
    pub fn has_looked_around(&self) -> impl Fn() -> bool + Send + Sync + use<> {
        let core = self.core.clone();
        move || {
            let view = core.ring.load();
            let mut waited_for = view
                .state()
                .members()
                .filter(|(node, member)| *node != core.id && member.status().is_waited_for());
            let heard_of = |node| {
                view.availability(node) != Availability::Down
                    && view.state().reports().contains_key(&node)
                    && core.cluster_clock.has_asked(node)
            };
            waited_for.all(|(node, _)| heard_of(node)) && (core.metadata.is_confirmed() || core.is_outside())
        }
    }

    /// Returns a function that reports the current state of the node's services.
    #[doc(hidden)]
    pub fn census(&self) -> impl Fn() -> Vec<ServiceCensus> + Send + Sync + use<> {
        let hosted = self.hosted.clone();
        move || hosted.iter().map(|h| h.census()).collect()
    }

    /// Makes every vnode refuse new work from now on. Requests under way are finished.
    #[doc(hidden)]
    pub fn refuse_new_work(&self) {
        self.core.stopping.store(true, Ordering::Relaxed);
    }

    /// Stops cleanly: vnodes finish the messages in their mailboxes, the store is synced, and the identity file records
    /// the clean stop. Waits at most `patience` for the vnodes; what they have acknowledged is safe even if they do not
    /// stop in time.
    pub async fn stop(mut self, patience: Duration) -> Result<(), StartError> {
        self.core.store.space().inspect(|space| space.end_waits());
        if !self.core.is_stopping() {
            self.core.modules.draining.drain(patience).await;
            self.core.modules.stop_actors(patience).await;
        }
        self.refuse_new_work();
        if let Some(hooks) = self.core.entity_hooks() {
            let _ = tokio::time::timeout(patience, hooks.lifecycle.clone().stop()).await;
        }

        // Members give up their requests to a node when it announces its stop. A message for an actor would then end as
        // unknown, so those that are on their way get the time to be refused.
        if self.core.modules.has_actors() && self.core.ring.load().state().was_ever_shared() {
            tokio::time::sleep(patience.min(REFUSALS_ARRIVE_WITHIN)).await;
        }

        // This ends the running transfers. They are resumed from their last acknowledged key.
        self.core.look_at_transfers();
        if let Some(agent) = &self.agent {
            let (done, left) = oneshot::channel();
            agent.post_control(AgentMessage::Leave(done));
            let _ = tokio::time::timeout(patience, left).await;
        }

        let all = async {
            for hosted in self.hosted.iter() {
                hosted.stop().await;
            }
        };
        if tokio::time::timeout(patience, all).await.is_err() {
            tracing::warn!("some vnodes did not stop in {patience:?}");
        }

        if let Some(network) = self.core.network() {
            network.close().await;
        }
        self.core.storage.stop().await?;
        self.core.store.prepare_to_close();
        self.old_data.iter().for_each(|old_data| old_data.store_at_stop());
        if let Some(directory) = &self.directory {
            self.identity.stopped_cleanly = true;
            self.identity.keep(directory)?;
            next_identity::record(&self.core, directory)?;
        }

        // Drop the references that the parts hold to the node, so that it can be freed.
        self.core.started.store(None);
        self.core.calls.end();
        self.core.modules.entity_hooks.store(None);
        self.core.handoff_manager.store(None);
        self.core.spawner.stop();
        drop(self.lock.take());
        Ok(())
    }
}
