//! Connects a starting node with its cluster: the port, the ring manager, gossip, handoff, and the search for members.

use super::run_on_control;
use crate::node::NodeOptions;
use crate::node::identity::NOWHERE;
use crate::node::wiring::{Parts, Wiring};
use ringwork_cluster::cluster::founding::{self, Seeds, find_cluster};
use ringwork_cluster::cluster::gossip_agent::{GossipAgent, HealthCheck};
use ringwork_cluster::cluster::joining::announce_address;
use ringwork_cluster::cluster::metadata_manager::{self, MetadataManager};
use ringwork_cluster::cluster::ring_manager::file::RingFile;
use ringwork_cluster::cluster::ring_manager::{RingManager, SetAgent};
use ringwork_cluster::cluster::twin::{is_twin, twin_text};
use ringwork_cluster::context::node_core::{NodeCore, Started};
use ringwork_cluster::handoff::manager::{HandoffContext, HandoffManager};
use ringwork_cluster::partition::hosted::Services;
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::routing::preflist::RingView;
use ringwork_net::{Network, NetworkLimits, NetworkOptions};
use ringwork_platform::post::Postbox;
use ringwork_platform::spawner::spawn;
use ringwork_store::start_error::StartError;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Time limit for the first write of the ring file at a start.
const PUBLISH_WITHIN: Duration = Duration::from_secs(30);

/// Phase 7: the cluster port. Also returns whether the node's address has changed since it last told the others.
pub(super) async fn open_network(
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
        certificates.set_confirmed_ms(core.horizon().confirmed_ms);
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
pub(super) async fn start_cluster_state(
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
pub(super) async fn wait_for_ring(core: &NodeCore) -> Result<(), StartError> {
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
pub(super) async fn start_gossip(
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
pub(super) async fn start_handoff(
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
pub(super) fn look_for_cluster(
    core: &Arc<NodeCore>,
    ring_manager: &Postbox<RingManager>,
    seeds: Vec<String>,
    outside: bool,
    moved: bool,
    has_been_removed: bool,
) {
    let core = core.clone();
    let manager = ring_manager.clone();
    let spawner = core.spawner.clone();
    let member = core.ring.load().state().members().count() > 1;
    let own = core.address.get().cloned().unwrap_or_default();
    let search = Seeds { named: seeds.clone(), own };
    if outside {
        // A member that comes back after losing its data must not create a cluster. Nor must seeds that have all left
        // theirs, and have started again.
        let founds = !core.generations.has_lost() && !has_been_removed;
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
