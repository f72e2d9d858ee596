//! Builds the state that all parts of a node share, from the options and from what the data directory had.

use super::directory::NewRun;
use crate::node::NodeOptions;
use crate::node::identity::Identity;
use arc_swap::ArcSwap;
use ringwork_cluster::context::cluster_record::OwnSetup;
use ringwork_cluster::context::completeness::CompletenessState;
use ringwork_cluster::context::handoff_monitor::HandoffMonitor;
use ringwork_cluster::context::metadata::PublishedMetadata;
use ringwork_cluster::context::node_calls::NodeCalls;
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_cluster::context::repair_monitor::{RepairMonitor, RepairSettings};
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::limits::RING_SIZE_MAX;
use ringwork_core::module::keyspace::cache::CacheBudget;
use ringwork_core::routing::preflist::RingView;
use ringwork_net::cluster_clock::ClusterClock;
use ringwork_platform::spawner::Spawner;
use ringwork_platform::ticker::Ticker;
use ringwork_store::hinted::HintedPartitions;
use ringwork_store::incarnation::OldDataState;
use ringwork_store::refills::Refills;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use tokio::sync::watch;

/// The fields of [`NodeCore`] that come neither from the options nor from phase 4.
pub(super) struct CoreParts {
    pub(super) metadata: Metadata,
    pub(super) outside: bool,
    pub(super) cluster_clock: Arc<ClusterClock>,
    pub(super) spawner: Spawner,
    pub(super) takes_any_ring_size: bool,
    pub(super) refills: Refills,
    pub(super) setup: OwnSetup,
}

/// Phase 5: the state that all parts of the node share.
pub(super) fn build_core(
    options: &NodeOptions,
    identity: &Identity,
    new_run: NewRun,
    state: &ClusterState,
    parts: CoreParts,
) -> Arc<NodeCore> {
    let CoreParts { metadata, outside, cluster_clock, spawner, takes_any_ring_size, refills, setup } = parts;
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
            // Even a run that has stopped in order may have missed copies, and not been compared since.
            failures: AtomicU64::new((state.members().count() > 1).into()),
            maybe_hinted: ArcSwap::from_pointee(state.held_set(identity.node)),
            ..Default::default()
        },
        started: Default::default(),
        generations: new_run.generations,
        handoff: Arc::new(HandoffMonitor::new(options.handoff, options.clock.clone())),
        repair: Arc::new(RepairMonitor::new(repair)),
        handoff_manager: Default::default(),
        metadata: PublishedMetadata::new(metadata, new_run.origin, options.features.clone(), setup),
        // The random beginning keeps the ids of nodes and of restarts apart, in logs and in the history of a key.
        requests: AtomicU64::new(u64::from(new_run.stamp_life.0) << 40 | 1),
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
