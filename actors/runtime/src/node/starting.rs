//! The start of a node, in phases. Each phase uses the results of the previous ones. This module decides the order of
//! the steps, and what must be on disk before the next phase begins.

mod cluster;
mod directory;
mod services;
mod shared_state;

use super::dormant;
use super::old_data::OldDataCheck;
use super::salvage::Salvage;
use super::wiring::Wiring;
use super::{Node, NodeBuilder, certificate_care, displaced, healing, next_identity, watchdog};
use cluster::{
    look_for_cluster, open_network, start_cluster_state, start_gossip, start_handoff, wait_for_ring,
};
use directory::{DataDirectory, KeptCluster, NewRun};
use ringwork_cluster::cluster::metadata_manager::{self};
use ringwork_cluster::cluster::{automation, record_keeping, stabilizing};
use ringwork_cluster::context::automation::Automation;
use ringwork_cluster::context::entity_hooks::GroupsStart;
use ringwork_cluster::context::run_time_settings::{self, RunTimeSettings};
use ringwork_cluster::context::stability::Times;
use ringwork_cluster::context::{condition, losses, quarantine, reachability};
use ringwork_net::cluster_clock::ClusterClock;
use ringwork_platform::spawner::{Spawner, spawn};
use ringwork_platform::time::Clock;
use ringwork_store::refills::Refills;
use ringwork_store::start_error::StartError;
use services::{
    check_service_names, effects_by_name, own_setup, start_jobs, start_services, tombstones_kept,
};
use shared_state::{CoreParts, build_core};
use std::sync::Arc;
use tokio::sync::oneshot;

impl NodeBuilder {
    /// Starts the node. A vnode starts with its first request.
    pub async fn start(self) -> Result<Node, StartError> {
        check_service_names(&self.services)?;
        let effects = effects_by_name(self.effects)?;
        let mut options = self.options;
        options.features.extend(self.entities.iter().flat_map(|builder| builder.features()));
        let cluster_clock = ClusterClock::over(options.clock.clone());
        options.clock = Clock::of(cluster_clock.clone());

        let salvage =
            self.salvaged_directory.map(|source| Salvage::prepare(&source, &mut options)).transpose()?;
        let mut directory = DataDirectory::open(&options)?;
        let in_memory = self.services.iter().filter(|service| service.is_in_memory);
        let in_memory: Vec<_> = in_memory.map(|service| service.name).collect();
        let mut cluster = KeptCluster::load(&options, &directory, self.takes_any_ring_size)?;
        let kept = tombstones_kept(&self.services);
        let mut opened = directory.open_store(&options, &cluster, self.accepts_loss, kept.on_disk)?;

        if let Some(salvage) = salvage {
            opened.load(salvage, &mut cluster, &directory.identity, options.clock.wall_ms())?;
        }
        metadata_manager::file::join_copy(&mut cluster.metadata, &*opened.store)?;
        cluster.check_copies(&options)?;
        let mut setup = own_setup(&options, &directory, &self.services, self.entities.as_deref());
        setup.dormant_modules =
            dormant::modules(&*opened.store, &setup.program.modules, &self.dropped_modules)?;
        setup.dropped_modules = self.dropped_modules;
        dormant::refuse_moves(&setup.dormant_modules, &cluster.state, directory.identity.node)?;

        let opened = opened.with_memory(&in_memory, &options)?;

        let spawner =
            Spawner::start(options.placement, options.limits.pool_threads, options.limits.pool_queue_max)
                .map_err(StartError::Thread)?;
        let new_run = directory.begin_life(&options, opened, &mut cluster)?;
        let KeptCluster { ring_file, metadata_file, mut state, metadata, outside, .. } = cluster;

        let NewRun { last_run, is_torn, is_copy, may_be_old, is_damaged, earlier_release_ms, .. } = new_run;

        let refills = Refills::of(&in_memory).with_interrupted(new_run.generations.with_inbound());
        // A node that has always been alone lacks nothing, also after others have joined it.
        if !state.was_ever_shared() && !is_copy && !may_be_old {
            let held = state.held_set(directory.identity.node);
            in_memory.iter().for_each(|service| refills.compared(service, &state, &held));
        }

        let parts = CoreParts {
            metadata,
            outside,
            cluster_clock,
            spawner: spawner.clone(),
            takes_any_ring_size: self.takes_any_ring_size,
            refills,
            setup,
        };
        let core = build_core(&options, &directory.identity, new_run, &state, parts);
        core.note_start(may_be_old, is_damaged)?;
        let _ = core.checked_services.set(self.checks.iter().map(|check| check.service).collect());
        let _ = core.modules.effects.set(effects);
        quarantine::answer(&core);
        losses::serve(&core);

        let uptime_file = directory.file("uptime");
        let knows_uptime = uptime_file.as_ref().is_some_and(|file| file.exists());
        Times::open(&core, kept, knows_uptime, earlier_release_ms)?;
        let old_data = OldDataCheck::open(&core, uptime_file, kept.on_disk, last_run)?;
        let mut run_time_settings = self.settings;
        run_time_settings.extend(self.automation.into_iter().flat_map(|it| Automation::install(&core, it)));
        let services = start_services(&core, self.services, &mut run_time_settings).await?;

        let mut start = GroupsStart::new(core.clone(), self.scrub_interval, self.scrub_bytes_per_second);
        start.is_torn = is_torn;
        start.is_copy = is_copy;
        start.has_lost_data =
            is_damaged || core.generations.is_missing_data(core.ring.load().state(), core.id);
        super::groups::open(self.entities, start)?;

        directory.end_start(&*core.store)?;
        core.handoff.set_priority(self.transfer_priority);
        run_time_settings.extend(run_time_settings::of_node(&core));
        core.metadata.register(RunTimeSettings::new(run_time_settings));

        let wiring = Arc::new(Wiring::new(core.clone(), old_data.clone(), directory.file(displaced::FILE)));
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
        let stored_at_stop = network.is_some().then(|| old_data.clone());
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
            let has_been_removed =
                core.automation().and(directory.path.as_deref()).is_some_and(next_identity::has_been_removed);
            look_for_cluster(&core, &ring_manager, cluster.seeds, outside, moved, has_been_removed);
        }
        start_jobs(&core);
        condition::serve(&core);
        reachability::serve(&core);
        stabilizing::start(&core);
        let node = Arc::downgrade(&core);
        spawner.on_control(move || drop(spawn(record_keeping::run(node))));
        if core.automation().is_some() {
            let task = (Arc::downgrade(&core), ring_manager.clone());
            spawner.on_control(move || drop(spawn(automation::run(task.0, task.1))));
            directory.path.as_deref().inspect(|path| super::set_aside::start(&core, &services.hosted, path));
        }

        let integrity = core.store.integrity();
        integrity.inspect(|store| store.scrub_every(self.scrub_interval, self.scrub_bytes_per_second));
        let accepted =
            integrity.filter(|_| self.accepts_loss).map(|store| store.damaged()).unwrap_or_default();
        healing::start(&core, services.hosted.clone(), accepted.into_keys().collect());
        Ok(Node {
            core,
            services: services.handles,
            hosted: services.hosted,
            ring_manager,
            agent,
            old_data: stored_at_stop,
            directory: directory.path,
            identity: directory.identity,
            lock: directory.lock,
        })
    }
}

async fn run_on_control(spawner: &Spawner, start: Box<dyn FnOnce() + Send>) {
    let (sender, receiver) = oneshot::channel();
    spawner.on_control(move || {
        start();
        let _ = sender.send(());
    });
    let _ = receiver.await;
}
