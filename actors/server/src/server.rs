//! Runs a complete node: converts settings to options, starts the runtime, the modules and the HTTP server, and stops
//! them in order. It chooses the number of threads and decides when the node is ready. It is independent of the command
//! line.

mod preparation;
mod security;
mod visitors;

pub use preparation::check;

use crate::modules::{Modules, Stopping};
use crate::operate;
use crate::settings::methods::MethodSettings;
use crate::settings::production::{self, AutomationSettings, DrainSettings};
use crate::settings::resources::{MemoryShares, free_bytes_min};
use crate::settings::scrub::ScrubSettings;
use crate::settings::streams::StreamSettings;
use crate::settings::{self, ClusterSettings, Engine, QuorumSetting, Settings};
use actix_web::dev::ServerHandle;
use actix_web::web;
use futures_util::future::LocalBoxFuture;
use preparation::Prepared;
use ringwork_cluster::context::automation::AutomationOptions;
use ringwork_cluster::context::handoff_monitor::{HandoffSettings, TransferPriority};
use ringwork_cluster::context::repair_monitor::RepairSettings;
use ringwork_cluster::context::run_time_settings::RunTimeSetting;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::module::store::Store;
use ringwork_core::ring::{RingSize, RingSizeError};
use ringwork_core::routing::quorum::{Count, QuorumDefaults};
use ringwork_http::front::listener::{self, Bounds, Configure, Listeners};
use ringwork_http::front::{AnswerBudget, AppState, InFlightLimit, ModuleStates, access, spare};
use ringwork_http::security::Security;
use ringwork_net::Transport;
use ringwork_net::certificates::CertificateError;
use ringwork_platform::randomness::Randomness;
use ringwork_platform::spawner::Placement;
use ringwork_platform::time::Clock;
use ringwork_runtime::node::{
    ClusterOptions, DataLocation, Ending, Node, NodeBuilder, NodeLimits, NodeOptions, StartError,
};
use ringwork_store::{Durability, QueueLimits};
use security::{follow_accounts, proxies_setting, security_setting, warn_if_open};
use std::cell::Cell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// Log filters name the program, not this crate.
const LOG_TARGET: &str = "ringwork::server";

/// The timeout for starting the HTTP worker threads.
const WORKERS_APPEAR_WITHIN: Duration = Duration::from_secs(30);

/// How long a starting node waits to hear from the other members. Running members respond sooner.
const LOOK_AROUND_WITHIN: Duration = Duration::from_secs(3);

/// The time for each further step of a stop when requests have used up its timeout.
const LAST_STEPS_WITHIN: Duration = Duration::from_secs(2);
/// Time for the workers to flush pending refusals at shutdown.
const FLUSH_GRACE: Duration = Duration::from_millis(100);

thread_local! {
    /// Whether the node runs actors on this thread.
    static ADOPTED: Cell<bool> = const { Cell::new(false) };
}

/// Why a node did not come up.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The address cannot be bound.
    #[error(
        "cannot listen on {address}: {source}. Is a node running there already? Choose another with --http"
    )]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The error from the operating system.
        source: std::io::Error,
    },
    /// The runtime failed to start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The ring size is invalid.
    #[error("cluster.ring_size: {0}")]
    RingSize(#[from] RingSizeError),
    /// The HTTP server failed to start.
    #[error("the HTTP server cannot run: {0}")]
    Server(std::io::Error),
    /// The certificates are unusable.
    #[error("the node has no certificates that it can use: {0}")]
    Certificates(#[from] CertificateError),
    /// Security is required, but this directory has no certificate.
    #[error(
        "security.required is true, and there is no certificate in {}: copy this node's files from \
         '{PROGRAM} cert create' there", .0.display()
    )]
    Open(PathBuf),
    /// A custom module cannot be set up, for example because of invalid settings.
    #[error("{0}")]
    Module(String),
}

/// A running node. Stop it with [`Served::stop`]; dropping it skips the graceful shutdown.
pub struct Served {
    node: Node,
    state: web::Data<AppState>,
    handle: ServerHandle,
    closing: watch::Sender<bool>,
    shutdown_timeout: Duration,
    drain_delay: Duration,
    stopping: Vec<Stopping>,
}

/// Starts the node that `settings` describe, with `modules`, and serves HTTP. Must run in an actix system.
pub async fn serve(settings: &Settings, modules: Modules) -> Result<Served, ServeError> {
    serve_over(settings, keep_of(settings), Start::default(), modules).await
}

/// What an operator has allowed a start to do about lost data.
#[derive(Default)]
pub struct Recovery {
    /// Replace a lost store with an empty one, and fetch the data from other replicas.
    pub rebuilds: bool,
    /// Go on without the data that a damaged store has lost, although there is no other copy.
    pub accepts_loss: bool,
    /// Fill a new node from the damaged files that this data directory has kept.
    pub salvaged_directory: Option<PathBuf>,
    /// Delete the data of these modules, which do not run.
    pub dropped_modules: Vec<String>,
}

impl Recovery {
    fn allow(self, builder: NodeBuilder) -> NodeBuilder {
        let builder = self.salvaged_directory.into_iter().fold(builder, NodeBuilder::salvage);
        let builder = builder.drop_modules(self.dropped_modules);
        if self.accepts_loss { builder.accept_loss() } else { builder }
    }
}

/// What a start needs beside the settings.
#[derive(Default)]
struct Start {
    recovery: Recovery,
    run_time: Vec<RunTimeSetting>,
    /// The node may handle the signals of crashes, and end the process.
    owns_process: bool,
}

fn keep_of(settings: &Settings) -> DataLocation {
    match settings.store.engine {
        Engine::Disk => DataLocation::Directory {
            path: settings.node.data_dir.clone(),
            cache_bytes: MemoryShares::of(settings).cache_bytes,
        },
        Engine::Memory => DataLocation::Nowhere,
    }
}

/// Like [`serve`], with custom run-time settings and modules. With `rebuild`, the node replaces a lost store with an
/// empty one and fetches its data from other replicas.
#[doc(hidden)]
pub async fn serve_program(
    settings: &Settings,
    rebuild: bool,
    run_time: Vec<RunTimeSetting>,
    modules: Modules,
) -> Result<Served, ServeError> {
    let recovery = Recovery { rebuilds: rebuild, ..Recovery::default() };
    serve_over(settings, keep_of(settings), Start { recovery, run_time, owns_process: false }, modules).await
}

/// Starts the node of a process that does nothing else.
pub async fn serve_as_process(
    settings: &Settings,
    recovery: Recovery,
    run_time: Vec<RunTimeSetting>,
    modules: Modules,
) -> Result<Served, ServeError> {
    let directory = &settings.node.data_dir;
    if settings.store.engine == Engine::Memory && directory.join("identity").exists() {
        return Err(StartError::Mismatch(format!(
        "store.engine is \"memory\", but {} has the data of a node, which would seem empty. Set it to \"disk\", or \
             name another node.data_dir", directory.display())).into());
    }

    serve_over(settings, keep_of(settings), Start { recovery, run_time, owns_process: true }, modules).await
}

/// Like [`serve`], with a store supplied by the caller.
#[doc(hidden)]
pub async fn serve_given(
    settings: &Settings,
    store: Arc<dyn Store>,
    modules: Modules,
) -> Result<Served, ServeError> {
    let keep = DataLocation::Given { store, directory: None, machine_boot: None };
    serve_over(settings, keep, Start::default(), modules).await
}

/// The future is boxed, or each crate that awaits it would compile the node and its HTTP server again.
fn serve_over(
    settings: &Settings,
    keep: DataLocation,
    start: Start,
    modules: Modules,
) -> LocalBoxFuture<'_, Result<Served, ServeError>> {
    Box::pin(start_serving(settings, keep, start, modules))
}

async fn start_serving(
    settings: &Settings,
    keep: DataLocation,
    start: Start,
    modules: Modules,
) -> Result<Served, ServeError> {
    let Start { recovery, run_time, owns_process } = start;
    let workers = settings.http.workers_on(std::thread::available_parallelism().map_or(1, usize::from));
    let mut options = node_options(settings, keep, Placement::Adopted(workers))?;
    options.rebuild = recovery.rebuilds;
    let Prepared { builder, mut hosted, security, connections_max } =
        Prepared::of(settings, options, modules)?;
    let builder = recovery.allow(builder);

    let wanted = settings.http.address;
    let refused = |source| ServeError::Listen { address: wanted, source };
    // Before the start: a second node on this address must not touch the first one's data.
    let listener = listener::listen_when_free(wanted).await.map_err(refused)?;
    let address = listener.local_addr().map_err(refused)?;
    let for_operators = settings.http.operators_address.parse().ok();
    let for_operators = for_operators
        .map(|address| listener::listen(address).map_err(|source| ServeError::Listen { address, source }))
        .transpose()?;

    crate::traces::start(&settings.node.name).map_err(ServeError::Module)?;
    let ports = hosted.listen().map_err(ServeError::Module)?;

    let run_time =
        run_time.into_iter().chain([security_setting(settings, &security), proxies_setting(&security)]);
    let node = run_time.fold(builder, |builder, setting| builder.setting(setting)).start().await?;
    if owns_process {
        let timeout = settings.section::<MethodSettings>().blocking_timeout.duration();
        node.watch_methods(timeout).map_err(StartError::Thread)?;
    }

    let (closing, closes) = watch::channel(false);
    let mut states = hosted.states(&node);
    let memory = MemoryShares::of(settings);
    states.memory_bytes_max = memory.total_bytes;
    states.add(crate::settings::shared::values(settings));
    states.add(operate::automation::LastScrape::default());
    states.add(operate::backup::archive::ArchivedUntil::default());
    if let Some(space) = node.core().store.space() {
        space.limit(free_bytes_min(settings, space.usage().disk_bytes), memory.unflushed_bytes);
    }

    let state = AppState { modules: states, ..state_of(settings, &node, address, closes.clone(), security) };
    let state = web::Data::new(state);
    follow_accounts(&node, &state.security, closes);
    visitors::follow_keys(settings, state.clone());
    operate::overview::answer_members(&state);
    operate::history::record(&state);
    operate::activity::record(&state);
    let plain = hosted.plain_routes(&node, &state);
    let (all_routes, stopping) = hosted.routes(&node, &state);
    let spawner = node.core().spawner.clone();

    let bounds = Bounds {
        workers,
        connections_max,
        head_timeout: settings.http.head_timeout.duration(),
        keep_alive: settings.http.keep_alive.duration(),
    };
    let of_modules = ports.into_iter().filter_map(|(listener, make)| Some((listener, make(&node, &state)?)));
    let listeners =
        Listeners { clients: listener, operators: for_operators, of_modules: of_modules.collect(), plain };

    let of_spare = owns_process.then(|| listeners.try_clone()).transpose().map_err(ServeError::Server)?;
    let configure = move |is_shard: bool| -> Configure {
        let (spawner, all_routes) = (spawner.clone(), all_routes.clone());
        Arc::new(move |app| {
            // This closure runs once per address on each thread, but the node must adopt a thread only once.
            if is_shard && !ADOPTED.replace(true) {
                spawner.adopt_current_thread();
            }
            all_routes.iter().for_each(|routes| routes(app));
        })
    };

    let server = listener::serve(listeners, &state, &bounds, configure(true)).map_err(ServeError::Server)?;
    let handle = server.handle();
    actix_rt::spawn(server);

    if let Some(listeners) = of_spare {
        let (state, bounds) = (state.clone(), Bounds { workers: 1, ..bounds });
        let start_spare = move || listener::serve(listeners, &state, &bounds, configure(false));
        actix_rt::spawn(spare::take_over_when_stuck(
            node.core().watch_workers(),
            handle.clone(),
            start_spare,
        ));
    }

    wait_for_workers(&node).await?;
    wait_for_members(&node).await;
    wait_for_former_members(&node, cluster_options(settings).listen).await?;
    if access::is_locked(&state) {
        tracing::warn!(
            target: LOG_TARGET,
            "this node accepts only operators' certificates until another member confirms its security settings"
        );
    } else {
        warn_if_open(settings, &state.security);
    }

    state.ready.store(true, Ordering::Relaxed);
    let shutdown_timeout = settings.http.shutdown_timeout.duration();
    let drain_delay = settings.section::<DrainSettings>().drain_delay.duration();
    Ok(Served { node, state, handle, closing, shutdown_timeout, drain_delay, stopping })
}

/// Begins to build a node that takes part in a cluster.
fn member_builder(settings: &Settings, options: NodeOptions) -> NodeBuilder {
    let options = NodeOptions { cluster: Some(cluster_options(settings)), ..options };
    let builder = Node::builder(options).transfer_priority(match settings.handoff.priority {
        crate::settings::TransferPriority::Balanced => TransferPriority::Balanced,
        crate::settings::TransferPriority::Requests => TransferPriority::Requests,
        crate::settings::TransferPriority::Transfers => TransferPriority::Transfers,
    });
    let AutomationSettings { automatic, expected_nodes, remove_after } = settings.section();
    let remove_after = remove_after.limit().map(|span| span.duration());
    let builder = if automatic {
        builder.automatic(AutomationOptions { expected_nodes, remove_after })
    } else {
        builder
    };

    let scrub = settings.section::<ScrubSettings>();
    let builder = builder.scrub_every(scrub.scrub_interval.duration(), scrub.scrub_bytes_per_second.bytes());

    if settings.cluster.ring_size == 0 { builder.take_any_ring_size() } else { builder }
}

/// A new node that other machines can reach may be a member that has lost its data directory. If so, the other members
/// dial it within this time, and it ends before it has answered a request with nothing.
#[doc(hidden)]
pub async fn wait_for_former_members(node: &Node, cluster_address: SocketAddr) -> Result<(), ServeError> {
    const DIALLED_WITHIN: Duration = Duration::from_millis(2500);

    let core = node.core();
    if core.boot.0 > 1 || cluster_address.ip().is_loopback() {
        return Ok(());
    }

    let is_new_founder = || {
        let view = core.ring.load();
        view.state().claimant() == Some(core.id) && view.state().target().key().epoch == 0
    };
    let deadline = core.clock.moment() + DIALLED_WITHIN;
    while is_new_founder() && core.clock.moment() < deadline {
        match tokio::time::timeout(Duration::from_millis(10), core.ending()).await {
            Ok(Ending::Failed(why)) => return Err(StartError::Mismatch(why).into()),
            Ok(_) => break,
            Err(_) => {}
        }
    }
    Ok(())
}

/// Waits until the node has adopted all HTTP threads. Its vnodes run on them.
async fn wait_for_workers(node: &Node) -> Result<(), ServeError> {
    let appear = async {
        while !node.core().spawner.complete() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    let late = |_| ServeError::Server(std::io::Error::other("its worker threads do not start"));
    tokio::time::timeout(WORKERS_APPEAR_WITHIN, appear).await.map_err(late)
}

/// Builds the handler state, marked as not ready. `closes` becomes true when streams must end.
#[doc(hidden)]
pub fn app_state(
    settings: &Settings,
    modules: Modules,
    node: &Node,
    address: SocketAddr,
    closes: watch::Receiver<bool>,
) -> Result<AppState, StartError> {
    // Creating the built-in modules cannot fail, and they have no `module.NAME` sections.
    let settings_of_own = Settings { module: Default::default(), ..settings.clone() };
    let builder = Node::builder(trial_options(Placement::Here));
    let hosted = modules.host(builder, &settings_of_own);
    let modules = hosted.map_or_else(|_| ModuleStates::default(), |(_, mut hosted)| hosted.states(node));
    let security = Arc::new(Security::new(None, Vec::new(), Clock::system()));
    Ok(AppState { modules, ..state_of(settings, node, address, closes, security) })
}

fn state_of(
    settings: &Settings,
    node: &Node,
    address: SocketAddr,
    closes: watch::Receiver<bool>,
    security: Arc<Security>,
) -> AppState {
    AppState {
        core: node.core().clone(),
        administration: node.administration(),
        modules: ModuleStates::default(),
        census: Box::new(node.census()),
        door: InFlightLimit::new(settings.http.requests_in_flight_max),
        answers: Arc::new(AnswerBudget::at_most(MemoryShares::of(settings).answer_bytes)),
        ready: AtomicBool::new(false),
        closing: closes,
        address,
        durability: match settings.store.durability {
            settings::Durability::Sync => "sync",
            settings::Durability::Interval => "interval",
            settings::Durability::Os => "os",
        },
        body_bytes_max: settings.http.body_bytes_max.bytes_usize(),
        request_timeout: settings.http.request_timeout.duration(),
        security,
        allowed_origins: settings.http.allowed_origins.clone(),
        has_operators_address: !settings.http.operators_address.is_empty(),
    }
}

/// Waits a limited time to hear from the other members. A node that served requests before that would consider them all
/// down and act as their fallback.
#[doc(hidden)]
pub async fn wait_for_members(node: &Node) {
    let looked_around = node.has_looked_around();
    let look = async {
        while !looked_around() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    if tokio::time::timeout(LOOK_AROUND_WITHIN, look).await.is_err() {
        tracing::warn!(target: LOG_TARGET, "some members do not answer; the node serves without them");
    }
}

#[doc(hidden)]
#[deprecated(note = "use wait_for_members")]
pub async fn look_around(node: &Node) {
    wait_for_members(node).await
}

impl Served {
    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.state.address
    }

    /// Its metrics, as `GET /metrics` answers.
    pub fn metrics(&self) -> String {
        operate::metrics::of(&self.state).text()
    }

    /// The name, type and description of each metric.
    #[doc(hidden)]
    pub fn described_metrics(&self) -> Vec<[String; 3]> {
        let metrics = operate::metrics::of(&self.state);
        metrics.described().map(|(name, kind, help)| [name.to_owned(), kind, help.to_owned()]).collect()
    }

    /// Whether requests need a login.
    #[doc(hidden)]
    pub fn is_secured(&self) -> bool {
        self.state.security.is_required()
    }

    /// Completes when the node serves requests. One that joins a cluster has to wait for that.
    #[doc(hidden)]
    pub fn until_ready(&self) -> impl Future<Output = ()> + use<> {
        let state = self.state.clone();
        async move {
            while !state.is_ready() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }

    /// The node behind HTTP.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Completes, with the reason, when the node must stop by itself: its store has failed permanently, or it is no
    /// longer a cluster member.
    pub async fn ending(&self) -> Ending {
        let core = self.node.core();
        tokio::select! {
            error = core.storage.failure() => Ending::Failed(format!("the store has failed: {error}")),
            ending = core.ending() => ending,
        }
    }

    /// Fails the readiness probe, and serves until the clients have moved and the steps and effects have ended.
    #[doc(hidden)]
    pub async fn drain(&self) {
        let draining = &self.node.core().modules.draining;
        let has_delay = !self.drain_delay.is_zero() && operate::health::is_ready(&self.state);
        let delay = async {
            if has_delay {
                draining.close_connections(true);
                tokio::time::sleep(self.drain_delay).await;
                let _ = tokio::time::timeout(self.shutdown_timeout, draining.await_uploads()).await;
            }
        };

        tokio::join!(delay, draining.drain(self.shutdown_timeout));
        draining.dismiss_idle_connections();
    }

    /// Shuts down gracefully: finishes the steps, effects and requests in flight, stops the vnodes and syncs the store.
    pub async fn stop(self) -> Result<(), StartError> {
        let (timeout, clock) = (self.shutdown_timeout, self.node.core().clock.clone());
        let deadline = clock.moment() + self.drain_delay + timeout;
        let left = || deadline.saturating_sub(clock.moment()).max(timeout.min(LAST_STEPS_WITHIN));

        self.drain().await;
        self.node.core().modules.stop_actors(left()).await;
        self.node.refuse_new_work();
        self.closing.send_replace(true);
        let empty = async {
            while self.state.door.inside() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        if tokio::time::timeout(left(), empty).await.is_err() {
            let inside = self.state.door.inside();
            tracing::warn!(target: LOG_TARGET, inside, "requests were still under way after {timeout:?}");
        }

        for stopping in self.stopping {
            if tokio::time::timeout(left(), stopping()).await.is_err() {
                tracing::warn!(target: LOG_TARGET, "a module was not ready to stop after {timeout:?}");
            }
        }
        self.node.stop(self.shutdown_timeout).await?;

        let sent = async {
            while self.state.door.sending() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        if tokio::time::timeout(left(), sent).await.is_err() {
            let answers = self.state.door.sending();
            tracing::warn!(target: LOG_TARGET, answers, "clients had not taken their answers after {timeout:?}");
        }

        // A short grace for refusals, which are not waited for. A graceful stop of the server would wait for every idle
        // connection instead.
        tokio::time::sleep(FLUSH_GRACE).await;
        self.handle.stop(false).await;
        crate::traces::flush().await;
        Ok(())
    }
}

fn cluster_options(settings: &Settings) -> ClusterOptions {
    let ClusterSettings { address, seeds, .. } = &settings.cluster;
    let advertise = &settings.cluster.advertise.to_string();
    ClusterOptions {
        listen: *address,
        advertise: (!advertise.is_empty()).then(|| advertise.clone()),
        seeds: seeds.iter().map(ToString::to_string).collect(),
        location: (!settings.node.location.is_empty()).then(|| settings.node.location.clone()),
    }
}

fn node_options(
    settings: &Settings,
    keep: DataLocation,
    placement: Placement,
) -> Result<NodeOptions, RingSizeError> {
    let count = |setting: &QuorumSetting| match setting {
        QuorumSetting::Count(count) => Count::Exactly(*count),
        QuorumSetting::One => Count::One,
        QuorumSetting::Quorum => Count::Quorum,
        QuorumSetting::All => Count::All,
    };

    Ok(NodeOptions {
        name: settings.node.name.clone(),
        keep,
        ring_size: match settings.cluster.ring_size {
            0 => RingSize::DEFAULT,
            size => RingSize::try_from(size)?,
        },
        cluster: None,
        rebuild: false,
        durability: match settings.store.durability {
            settings::Durability::Sync => Durability::Sync,
            settings::Durability::Interval => Durability::Interval(settings.store.sync_interval.duration()),
            settings::Durability::Os => Durability::Os,
        },
        queue: QueueLimits {
            writes_max: settings.store.queue_writes_max,
            bytes_max: MemoryShares::of(settings).queue_bytes as usize,
        },
        limits: NodeLimits {
            vnode_in_flight_max: settings.runtime.vnode_in_flight_max,
            pool_threads: settings.runtime.pool_threads,
            pool_queue_max: settings.runtime.pool_queue_max,
            watchers_max: settings.section::<StreamSettings>().streams_max,
            ..NodeLimits::default()
        },
        placement,
        quorum: QuorumDefaults {
            n_val: settings.quorum.n_val,
            r: count(&settings.quorum.r),
            w: count(&settings.quorum.w),
        },
        handoff: HandoffSettings {
            limit: settings.handoff.limit,
            bytes_per_second: settings.handoff.bytes_per_second.bytes_per_second(),
        },
        features: ringwork_core::cluster::metadata::features::own(),
        repair: RepairSettings {
            enabled: settings.repair.exchanges > 0,
            interval: settings.repair.interval.duration(),
            exchanges: settings.repair.exchanges as usize,
            items_per_second: settings.repair.items_per_second.into(),
            rebuild_interval: settings.repair.rebuild_interval.duration(),
        },
        clock: Clock::system(),
        randomness: Randomness::system(),
        transport: Transport::tcp(),
    })
}

/// Options of a node inside another program: its data on disk and its cluster as `settings` say, without HTTP.
///
/// [`NodeOptions`] cannot carry `handoff.priority` and `store.scrub_*`, so such a node uses their defaults.
pub fn options(settings: &Settings, placement: Placement) -> Result<NodeOptions, ServeError> {
    production::check(settings).map_err(ServeError::Module)?;
    if settings.section::<AutomationSettings>().automatic || security::secret(settings).is_some() {
        let why =
            "cluster.automatic and security.secret need a node that serves HTTP: start it with server::serve";
        return Err(ServeError::Module(why.to_owned()));
    }

    let mut options = node_options(settings, keep_of(settings), placement)?;
    options.cluster = Some(cluster_options(settings));
    Ok(options)
}

/// Options of a node that keeps its data in memory, otherwise as the default settings say: for trials,
/// examples and tests.
pub fn trial_options(placement: Placement) -> NodeOptions {
    let settings = Settings::default();
    #[allow(clippy::expect_used)] // the default ring size is checked at compile time
    node_options(&settings, DataLocation::Nowhere, placement).expect("the default settings are valid")
}
