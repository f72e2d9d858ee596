//! The start of a node, in phases. Each phase uses the results of the previous ones. This module decides the order of
//! the steps, and what must be on disk before the next phase begins.

mod directory;

use super::identity::{Identity, NOWHERE};
use super::keyspaces::{create_keyspaces, mark_hinted};
use super::old_data::OldDataCheck;
use super::wiring::{Parts, Wiring};
use super::{
    Node, NodeBuilder, NodeOptions, ServiceStart, StartedService, certificate_care, healing, watchdog,
};
use crate::cluster::founding::{self, Seeds, find_cluster};
use crate::cluster::gossip_agent::{GossipAgent, HealthCheck};
use crate::cluster::joining::announce_address;
use crate::cluster::metadata_manager::{self, MetadataManager};
use crate::cluster::ring_manager::file::RingFile;
use crate::cluster::ring_manager::{RingManager, SetAgent};
use crate::cluster::twin::{is_twin, twin_text};
use crate::context::completeness::CompletenessState;
use crate::context::groups::GroupsStart;
use crate::context::handoff_monitor::HandoffMonitor;
use crate::context::metadata::PublishedMetadata;
use crate::context::modules::HostedEffect;
use crate::context::node_calls::NodeCalls;
use crate::context::node_core::{NodeCore, Started};
use crate::context::quarantine;
use crate::context::repair_monitor::{RepairMonitor, RepairSettings};
use crate::context::run_time_settings::{self, RunTimeSettings};
use crate::handoff::manager::{HandoffContext, HandoffManager};
use crate::net::cluster_clock::ClusterClock;
use crate::net::{Network, NetworkLimits, NetworkOptions};
use crate::partition::hosted::Services;
use crate::platform::post::Postbox;
use crate::platform::spawner::{Spawner, spawn};
use crate::platform::ticker::Ticker;
use crate::platform::time::Clock;
use crate::storage::hinted::HintedPartitions;
use crate::storage::incarnation::OldDataState;
use crate::storage::refills::Refills;
use crate::storage::start_error::StartError;
use arc_swap::ArcSwap;
use directory::{DataDirectory, KeptCluster, NewRun};
use ringwork_core::limits::RING_SIZE_MAX;
use ringwork_core::membership::ClusterState;
use ringwork_core::metadata::Metadata;
use ringwork_core::module::keyspace::cache::CacheBudget;
use ringwork_core::module::vnode::is_service_name;
use ringwork_core::preflist::RingView;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// Time limit for the first write of the ring file at a start.
const PUBLISH_WITHIN: Duration = Duration::from_secs(30);

impl NodeBuilder {
    /// Starts the node. A vnode starts with its first request.
    pub async fn start(self) -> Result<Node, StartError> {
        check_service_names(&self.services)?;
        let effects = effects_by_name(self.effects)?;
        let mut options = self.options;
        options.features.extend(self.groups.iter().flat_map(|groups| groups.features()));
        let cluster_clock = ClusterClock::over(options.clock.clone());
        options.clock = Clock::of(cluster_clock.clone());

        let mut directory = DataDirectory::open(&options)?;
        let in_memory = self.services.iter().filter(|service| service.is_in_memory);
        let in_memory: Vec<_> = in_memory.map(|service| service.name).collect();
        let mut cluster = KeptCluster::load(&options, &directory, self.takes_any_ring_size)?;
        let forgets_after = self.services.iter().filter_map(|service| service.forgets_after).min();
        let opened = directory.open_store(&options, &cluster, self.accepts_loss, forgets_after)?;
        let opened = opened.with_memory(&in_memory, &options)?;
        let spawner =
            Spawner::start(options.placement, options.limits.pool_threads, options.limits.pool_queue_max)
                .map_err(StartError::Thread)?;
        let new_run = directory.begin_life(&options, opened, &mut cluster)?;
        let KeptCluster { ring_file, metadata_file, mut state, mut metadata, outside, .. } = cluster;
        metadata_manager::file::join_copy(&mut metadata, &*new_run.store)?;
        let NewRun { last_run, is_torn, is_copy, may_be_old, is_damaged, .. } = new_run;

        let parts = CoreParts {
            metadata,
            outside,
            cluster_clock,
            spawner: spawner.clone(),
            takes_any_ring_size: self.takes_any_ring_size,
            refills: Refills::of(&in_memory),
        };
        let core = build_core(&options, &directory.identity, new_run, &state, parts);
        core.note_start(may_be_old, is_damaged)?;
        let _ = core.checked_services.set(self.checks.iter().map(|check| check.service).collect());
        let _ = core.modules.effects.set(effects);
        quarantine::answer(&core);
        let old_data = OldDataCheck::open(&core, directory.file("uptime"), forgets_after, last_run)?;
        let mut run_time_settings = self.settings;
        let services = start_services(&core, self.services, &mut run_time_settings).await?;
        let (scrub_interval, scrub_bytes_per_second) = (self.scrub_interval, self.scrub_bytes_per_second);
        let start =
            GroupsStart { node: core.clone(), is_torn, is_copy, scrub_interval, scrub_bytes_per_second };
        super::groups::open(self.groups, start)?;
        directory.end_start(&*core.store)?;
        core.handoff.set_priority(self.transfer_priority);
        run_time_settings.extend(run_time_settings::of_node(&core));
        core.metadata.register(RunTimeSettings::new(run_time_settings));

        let wiring = Arc::new(Wiring::new(core.clone(), old_data.clone()));
        let stamp = state.stamp();
        let (network, moved) = open_network(&options, &core, &wiring, directory.born, &mut state).await?;
        let ring_manager = start_cluster_state(
            &wiring,
            network.clone(),
            ring_file,
            metadata_file,
            state,
            stamp,
            services.hosted.clone(),
        )
        .await?;
        wait_for_ring(&core).await?;
        watchdog::take_up_last_report(&core, directory.file(watchdog::FILE)).await;

        let mut agent = None;
        if let Some(network) = network {
            agent = Some(start_gossip(&wiring, network.clone(), &ring_manager, self.checks).await?);
            certificate_care::start(&core, network.clone());
            let node = Arc::downgrade(&core);
            spawner.on_control(move || drop(spawn(old_data.run(node))));
            start_handoff(&core, services.hosted.clone(), ring_manager.clone(), network).await;
            for start_repair in services.repairing.into_iter().filter(|_| core.repair.settings().enabled) {
                spawner.on_handoff(start_repair);
            }
        }
        if let Some(cluster) = options.cluster {
            look_for_cluster(&core, &ring_manager, cluster.seeds, outside, moved);
        }
        start_jobs(&core);

        let integrity = core.store.integrity();
        integrity.inspect(|store| store.scrub_every(scrub_interval, scrub_bytes_per_second));
        let accepted =
            integrity.filter(|_| self.accepts_loss).map(|store| store.damaged()).unwrap_or_default();
        healing::start(&core, services.hosted.clone(), accepted.into_keys().collect());
        Ok(Node {
            core,
            services: services.handles,
            hosted: services.hosted,
            ring_manager,
            agent,
            directory: directory.path,
            identity: directory.identity,
            lock: directory.lock,
        })
    }
}

fn check_service_names(services: &[ServiceStart]) -> Result<(), StartError> {
    let mut names = BTreeSet::new();
    for ServiceStart { name, .. } in services {
        if !is_service_name(name) || !names.insert(*name) {
            return Err(StartError::ServiceName(name));
        }
    }
    Ok(())
}

fn effects_by_name(
    effects: Vec<(&'static str, HostedEffect)>,
) -> Result<BTreeMap<&'static str, HostedEffect>, StartError> {
    let mut by_name = BTreeMap::new();
    for (name, run) in effects {
        if by_name.insert(name, run).is_some() {
            return Err(StartError::Module(format!("two effects are named {name:?}")));
        }
    }
    Ok(by_name)
}

/// The fields of [`NodeCore`] that come neither from the options nor from phase 4.
struct CoreParts {
    metadata: Metadata,
    outside: bool,
    cluster_clock: Arc<ClusterClock>,
    spawner: Spawner,
    takes_any_ring_size: bool,
    refills: Refills,
}

/// Phase 5: the state that all parts of the node share.
fn build_core(
    options: &NodeOptions,
    identity: &Identity,
    new_run: NewRun,
    state: &ClusterState,
    parts: CoreParts,
) -> Arc<NodeCore> {
    let CoreParts { metadata, outside, cluster_clock, spawner, takes_any_ring_size, refills } = parts;
    let view = RingView::new(identity.node, Arc::new(state.clone()), &BTreeMap::new(), BTreeSet::new());
    let repair =
        RepairSettings { enabled: options.repair.enabled && options.cluster.is_some(), ..options.repair };

    Arc::new(NodeCore {
        calls: NodeCalls::default(),
        id: identity.node,
        name: options.name.clone(),
        boot: identity.boot,
        stamp_life: new_run.stamp_life,
        hybrid: new_run.hybrid,
        ticker: Ticker::new(options.clock.clone()),
        clock: options.clock.clone(),
        cluster_clock,
        randomness: options.randomness.clone(),
        strays: HintedPartitions::new(RING_SIZE_MAX as usize),
        resting: Default::default(),
        ring: Arc::new(ArcSwap::from_pointee(view)),
        storage: new_run.storage,
        store: new_run.store,
        spawner,
        telemetry: new_run.telemetry,
        limits: options.limits,
        quorum: options.quorum,
        unverified: new_run.unverified,
        refills,
        modules: Default::default(),
        pause_detector: Default::default(),
        // The seed affects no result, so simulations still repeat.
        caches: CacheBudget::with_hash_seed(
            options.keep.vnode_cache_bytes(),
            RandomState::new().hash_one(()),
        ),
        peers: Default::default(),
        checked_services: Default::default(),
        // Any partition may have hints elsewhere, until all members have answered.
        completeness: CompletenessState {
            failures: AtomicU64::new(new_run.has_failed.into()),
            maybe_hinted: ArcSwap::from_pointee(state.held_set(identity.node)),
            ..Default::default()
        },
        started: Default::default(),
        generations: new_run.generations,
        handoff: Arc::new(HandoffMonitor::new(options.handoff, options.clock.clone())),
        repair: Arc::new(RepairMonitor::new(repair)),
        handoff_manager: Default::default(),
        metadata: PublishedMetadata::new(metadata, new_run.origin, options.features.clone()),
        requests: AtomicU64::new(1),
        stopping: AtomicBool::new(false),
        takes_any_ring_size,
        outside: AtomicBool::new(outside),
        ending: watch::Sender::new(None),
        founding: Default::default(),
        address: Default::default(),
        old_data: OldDataState {
            alone: AtomicBool::new(state.members().any(|(member, _)| member != identity.node)),
            ..Default::default()
        },
    })
}

/// Phase 6: a vnode master for each service.
struct RunningServices {
    hosted: Services,
    handles: super::Handles,
    repairing: Vec<Box<dyn FnOnce() + Send>>,
}

async fn start_services(
    core: &Arc<NodeCore>,
    services: Vec<ServiceStart>,
    settings: &mut Vec<run_time_settings::RunTimeSetting>,
) -> Result<RunningServices, StartError> {
    for ServiceStart { name, is_rare, .. } in &services {
        if !is_rare {
            create_keyspaces(core, name)?;
        }
        core.unverified.expect(name);
    }
    mark_hinted(core)?;
    let mut hosted = Vec::new();
    let mut handles = BTreeMap::new();
    let mut repairing = Vec::new();
    let services =
        services.into_iter().map(|service| (service.name, service.module, (service.start)(core.clone())));
    let services: Vec<(_, _, StartedService)> = services.collect();
    // An actor may look for another module as soon as it is created.
    let _ = core
        .modules
        .services
        .set(services.iter().map(|(name, _, it)| (*name, Arc::downgrade(&it.reachable))).collect());

    for (_, module, service) in services {
        run_on_control(&core.spawner, service.start_master).await;
        hosted.push(service.hosted);
        handles.insert(module, service.handle);
        repairing.push(service.start_repair);
        settings.extend(service.properties);
    }
    hosted.sort_by_key(|service| service.name());
    Ok(RunningServices { hosted: Arc::new(hosted), handles, repairing })
}

/// Phase 7: the cluster port. Also returns whether the node's address has changed since it last told the others.
async fn open_network(
    options: &NodeOptions,
    core: &Arc<NodeCore>,
    wiring: &Arc<Wiring>,
    born: bool,
    state: &mut ClusterState,
) -> Result<(Option<Network>, bool), StartError> {
    let Some(cluster) = &options.cluster else { return Ok((None, false)) };
    if let Some(certificates) = options.transport.certificates() {
        // The metadata manager lifts this when it knows that the cluster is not secured.
        certificates.distrust_plain(core.metadata.is_in_doubt());
    }

    let network = Network::start(
        NetworkOptions {
            listen: cluster.listen,
            node: core.id,
            name: core.name.clone(),
            boot: core.boot,
            limits: NetworkLimits::default(),
            transport: options.transport.clone(),
        },
        wiring.clone(),
        core.spawner.clone(),
        core.clock.clone(),
        core.randomness.clone(),
        core.telemetry.clone(),
    )?;

    let address = cluster.advertise.clone().unwrap_or_else(|| network.local_address().to_string());
    let known = state.member(core.id).map(|member| member.address.value().clone());
    // Check this before the cluster learns the new address: this directory may be a copy, and the original may still
    // run at the old address.
    if let Some(known) = known.filter(|known| born && *known != address && *known != NOWHERE)
        && is_twin(&network, &known).await
    {
        network.close().await;
        return Err(StartError::Twin(twin_text(&known)));
    }

    let _ = core.address.set(address.clone());
    let moved = state.introduce(core.id, &core.name, &address) && state.members().count() > 1;
    if state.members().count() == 1 {
        state.relocate_alone(core.id, cluster.location.clone());
    }
    Ok((Some(network), moved))
}

/// Phase 8: the only writers of the cluster state and the metadata.
async fn start_cluster_state(
    wiring: &Arc<Wiring>,
    network: Option<Network>,
    ring_file: RingFile,
    metadata_file: metadata_manager::file::MetadataFile,
    state: ClusterState,
    stored_stamp: u64,
    services: Services,
) -> Result<Postbox<RingManager>, StartError> {
    let (sender, receiver) = oneshot::channel();
    let wiring = wiring.clone();
    let core = wiring.node().clone();
    let spawner = core.spawner.clone();

    let start = move || {
        let ring_manager = RingManager::start(core.clone(), ring_file, state, stored_stamp, services.clone());
        let certificates = network.as_ref().and_then(|network| network.certificates().cloned());
        let started = MetadataManager::start(core.clone(), metadata_file, certificates).map(|metadata| {
            let ring = ring_manager.port();
            let changes = metadata.port();
            let names = services.iter().map(|service| service.name()).collect();
            let parts = Parts { ring_manager: ring_manager.clone(), metadata, services };
            let holds = wiring.connect(parts);
            let started = Started { network, ring, metadata: changes, services: names, _holds: holds };
            core.started.store(Some(Arc::new(started)));
            ring_manager
        });
        drop(sender.send(started));
    };

    run_on_control(&spawner, Box::new(start)).await;
    let started = receiver.await.unwrap_or_else(|_| Err(io::Error::other("the control thread has ended")));
    started.map_err(StartError::Thread)
}

/// Waits until the ring manager has stored and published the state that this run begins with. Before that, no request
/// could be served.
async fn wait_for_ring(core: &NodeCore) -> Result<(), StartError> {
    let published = async {
        let has_own_report =
            |view: &RingView| view.state().reports().get(&core.id).is_some_and(|r| r.boot >= core.boot);
        while !has_own_report(&core.ring.load()) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let published = tokio::time::timeout(PUBLISH_WITHIN, published).await;
    published.map_err(|_| StartError::Thread(io::Error::other("the ring manager does not publish the ring")))
}

/// Phase 9: the gossip agent. From now on other nodes see this node, and it sees them.
async fn start_gossip(
    wiring: &Arc<Wiring>,
    network: Network,
    ring_manager: &Postbox<RingManager>,
    checks: Vec<HealthCheck>,
) -> Result<Postbox<GossipAgent>, StartError> {
    let (sender, receiver) = oneshot::channel();
    let wiring = wiring.clone();
    let manager = ring_manager.clone();
    let core = wiring.node().clone();
    let spawner = core.spawner.clone();
    let start = move || {
        let services = wiring.service_names();
        let started = GossipAgent::start(core, network, manager.clone(), services, checks);
        if let Ok(agent) = &started {
            let _ = wiring.agent.set(agent.clone());
            manager.post_control(SetAgent(agent.clone()));
        }
        drop(sender.send(started));
    };
    run_on_control(&spawner, Box::new(start)).await;
    let started = receiver.await.unwrap_or_else(|_| Err(io::Error::other("the thread has ended")));
    started.map_err(StartError::Randomness)
}

/// Phase 10: the handoff manager, and notices to it about changes.
async fn start_handoff(
    core: &Arc<NodeCore>,
    services: Services,
    ring_manager: Postbox<RingManager>,
    network: Network,
) {
    let (done, started) = oneshot::channel();
    let node = core.clone();
    core.spawner.on_handoff(move || {
        let context = HandoffContext { node: node.clone(), services, ring_manager, network };
        let manager = HandoffManager::start(Arc::new(context));
        node.handoff_manager.store(Some(Arc::new(manager.port())));
        let _ = done.send(());
    });
    let _ = started.await;
    let weak = Arc::downgrade(core);
    core.handoff.on_change(Box::new(move || {
        if let Some(node) = weak.upgrade() {
            node.look_at_transfers();
        }
    }));
}

/// Phase 11: a node without a cluster searches for one; a member announces its address.
fn look_for_cluster(
    core: &Arc<NodeCore>,
    ring_manager: &Postbox<RingManager>,
    seeds: Vec<String>,
    outside: bool,
    moved: bool,
) {
    let core = core.clone();
    let manager = ring_manager.clone();
    let spawner = core.spawner.clone();
    let member = core.ring.load().state().members().count() > 1;
    let own = core.address.get().cloned().unwrap_or_default();
    let search = Seeds { named: seeds.clone(), own };
    if outside {
        // A member that comes back after losing its data must not create a cluster.
        let founds = !core.generations.has_lost();
        spawner.on_control(move || {
            spawn(find_cluster(core, manager, search, founds));
        });
    } else if member {
        spawner.on_control(move || {
            spawn(announce_address(core.clone(), manager.clone(), seeds, moved));
            spawn(founding::go_on(core, manager, search));
        });
    }
}

/// Phase 12: timers, messages and effects. They run on a shard, like the requests of clients.
fn start_jobs(core: &Arc<NodeCore>) {
    crate::outbox::failing::answer(core);
    crate::backup::answer(core);

    let node = core.clone();
    let start = async move {
        while !node.spawner.complete() && !node.is_stopping() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        for (number, (_, service)) in node.modules.all().into_iter().enumerate() {
            node.spawner.on_shard(number, move || service.start_jobs());
        }
        if let Some(groups) = node.groups() {
            groups.start();
        }
    };
    core.spawner.on_control(move || drop(spawn(start)));
}

async fn run_on_control(spawner: &Spawner, start: Box<dyn FnOnce() + Send>) {
    let (sender, receiver) = oneshot::channel();
    spawner.on_control(move || {
        start();
        let _ = sender.send(());
    });
    let _ = receiver.await;
}
