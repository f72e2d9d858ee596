//! Checks the modules of a node, starts their vnode masters, and at the end their jobs.

use super::directory::DataDirectory;
use super::run_on_control;
use crate::node::keyspaces::{create_keyspaces, mark_hinted};
use crate::node::{NodeOptions, ServiceStart, StartedService, salvage};
use ringwork_cluster::context::cluster_record::{OwnSetup, Program};
use ringwork_cluster::context::entity_hooks::EntityBuilder;
use ringwork_cluster::context::modules::HostedEffect;
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_cluster::context::run_time_settings::{self};
use ringwork_cluster::context::stability::TombstonesKept;
use ringwork_cluster::partition::hosted::Services;
use ringwork_core::module::store::{KeyspaceId, Write};
use ringwork_core::module::vnode::is_service_name;
use ringwork_platform::spawner::spawn;
use ringwork_store::start_error::StartError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The key in the node's keyspace with the names of the services of the last run, one in each line.
const LAST_SERVICES_KEY: &[u8] = b"services";

pub(super) fn check_service_names(services: &[ServiceStart]) -> Result<(), StartError> {
    let mut names = BTreeSet::new();
    for ServiceStart { name, .. } in services {
        if !is_service_name(name) || !names.insert(*name) {
            return Err(StartError::ServiceName(name));
        }
    }
    Ok(())
}

/// What the cluster's record is compared with, as far as that does not depend on the store.
pub(super) fn own_setup(
    options: &NodeOptions,
    directory: &DataDirectory,
    services: &[ServiceStart],
    entities: Option<&dyn EntityBuilder>,
) -> OwnSetup {
    OwnSetup {
        copies: options.quorum.n_val,
        program: Program {
            modules: services.iter().map(|service| service.name.to_owned()).collect(),
            entities: entities.iter().flat_map(|builder| builder.names()).collect(),
        },
        retention: services
            .iter()
            .flat_map(|service| &service.retention)
            .map(|(setting, value)| ((*setting).to_owned(), *value))
            .collect(),
        durable_modules: services
            .iter()
            .filter(|service| !service.is_in_memory)
            .map(|service| service.name)
            .collect(),
        dormant_modules: BTreeSet::new(),
        dropped_modules: Vec::new(),
        is_salvage: directory.file(salvage::FILE).is_some_and(|file| file.exists()),
    }
}

pub(super) fn tombstones_kept(services: &[ServiceStart]) -> TombstonesKept {
    let by_clock = services.iter().filter(|service| !service.forgets_by_stable_time);
    TombstonesKept {
        any: services.iter().filter_map(|service| service.keeps_deletions_for).min(),
        on_disk: services.iter().filter_map(|service| service.forgets_after).min(),
        by_clock: by_clock.filter_map(|service| service.forgets_after).min(),
    }
}

pub(super) fn effects_by_name(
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

/// Phase 6: a vnode master for each service.
pub(super) struct RunningServices {
    pub(super) hosted: Services,
    pub(super) handles: crate::node::Handles,
    pub(super) repairing: Vec<Box<dyn FnOnce() + Send>>,
}

/// The other members keep no hints for a service that this node lacks, and `--drop-module` deletes its data. So the
/// replicas of a service that the last run lacked count only after they have been compared.
fn doubt_new_services(core: &NodeCore, services: &[ServiceStart]) -> Result<(), StartError> {
    let own = core.store.open(&KeyspaceId::Node)?;
    let last = own.tree.get(LAST_SERVICES_KEY)?;
    let present = Vec::from_iter(services.iter().map(|service| service.name)).join("\n");
    if last.as_deref() == Some(present.as_bytes()) {
        return Ok(());
    }

    // Releases up to 0.3.0 have not stored the names, but have been sent hints.
    let has_lacked = |name: &str| {
        last.as_ref().is_some_and(|last| !last.split(|it| *it == b'\n').any(|it| it == name.as_bytes()))
    };
    // Without comparisons, the rollout that adds a module must not wait for them.
    let may_have_data = |name: &str| {
        core.repair.settings().compares() || core.record().current().program.modules.contains(name)
    };
    for service in
        services.iter().filter(|it| !it.is_in_memory && has_lacked(it.name) && may_have_data(it.name))
    {
        core.note_all_missed(service.name);
    }

    // Commits keep their order, so the flag of these replicas is stored first.
    let write = Write { tree: own.slot, key: LAST_SERVICES_KEY.into(), value: Some(present.into()) };
    core.storage.submit(vec![write], true, |_| {});
    Ok(())
}

pub(super) async fn start_services(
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
    doubt_new_services(core, &services)?;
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

/// Phase 12: timers, messages and effects. They run on a shard, like the requests of clients.
pub(super) fn start_jobs(core: &Arc<NodeCore>) {
    ringwork_cluster::outbox::failing::answer(core);
    ringwork_cluster::backup::answer(core);

    let node = core.clone();
    let start = async move {
        while !node.spawner.complete() && !node.is_stopping() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let with_jobs = node.modules.all().into_iter().filter(|_| !node.record().own.is_salvage);
        for (number, (_, service)) in with_jobs.enumerate() {
            node.spawner.on_shard(number, move || service.start_jobs());
        }
        if let Some(hooks) = node.entity_hooks() {
            hooks.lifecycle.clone().start();
        }
    };
    core.spawner.on_control(move || drop(spawn(start)));
}
