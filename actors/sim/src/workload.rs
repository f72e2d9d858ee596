//! The interface for simulating your own module: clients that send it requests and check the answers.

use crate::history::{Operation, Outcome};
use crate::plan::Plan;
use crate::runs::{quiet_planted_panics, runs, summary};
use crate::service::{Clients, Items, Later, Service, ServiceClient, items_in, items_of};
use crate::world::{Report, World, run};
use ringwork_cluster::request::Service as Calls;
use ringwork_core::ids::{Generation, Partition};
use ringwork_core::module::store::Store;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::testing::Draw;
use ringwork_core::module::vnode::Vnode;
use ringwork_runtime::node::{Node, NodeBuilder};
use ringwork_store::Durability;
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::fmt::{Debug, Display};
use std::future::Future;
use std::marker::PhantomData;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// Faults that can lose acknowledged writes by destroying disks, or that violate the manual's requirements for clocks.
/// They need an oracle that knows which writes may be lost.
const NOT_FOR_WORKLOADS: [&str; 11] = [
    "wipe",
    "bad-block",
    "bad-journal",
    "bad-journal-while-away",
    "gone",
    "removed-alive",
    "set-back",
    "snapshot",
    "unheard-life",
    "clock-jump",
    "metadata",
];
/// Faults that can end several processes at once. A module in memory does not outlast that.
const NOT_FOR_MEMORY: [&str; 3] = ["power-loss", "replicas-away", "long-absence"];
/// How far the clocks of two nodes differ at most, as with a time server.
const SKEW_MS_MAX: i64 = 200;
/// How long a client waits for an answer before it gives up on the node.
const PATIENCE: Duration = Duration::from_secs(30);
/// Mixed into the run's seed to get independent random generators for the clients.
const SEED_SALT: u64 = 0x776f_726b;

/// The clients of a module and the checks of their replies. `docs/module-tests.md` has an example.
pub trait Workload: Sized + 'static {
    /// The module.
    type Module: Vnode;
    /// The routing keys that clients use: faults aim at their replicas, which must be equal in the end.
    const KEYS: &'static [&'static str];
    /// The number of concurrent clients.
    const CLIENTS: u64 = 5;

    /// Adds further modules, and effects, to each node. Clients reach the modules with `calls.module()`.
    fn host(&self, builder: NodeBuilder) -> NodeBuilder {
        builder
    }

    /// Called when a node has started, for modules that need additional setup then.
    fn started(&self, node: &Node) {
        let _ = node;
    }

    /// Runs one client while faults are injected, until [`Client::goes_on`] is false.
    fn client(self: Rc<Self>, client: Client<Self::Module>) -> impl Future<Output = ()>;

    /// Runs the final check, after all faults have ended and all replicas are equal.
    fn check(self: Rc<Self>, client: Client<Self::Module>) -> impl Future<Output = ()>;
}

/// Runs a workload with each seed, on all processors. On a violation it panics with the command that reproduces the
/// run. If the environment variable `RINGWORK_SEED` is set, only that seed runs and its trace is printed;
/// `RINGWORK_PACKETS=1` adds the packets between nodes.
pub fn simulate<W: Workload>(seeds: impl IntoIterator<Item = u64>, workload: impl Fn() -> W + Sync)
where
    <W::Module as Vnode>::Config: Default,
{
    simulate_with(Default::default(), seeds, workload);
}

/// As [`simulate`], with the module's configuration. For an actor module that is an `ActorFactory`.
pub fn simulate_with<W: Workload>(
    config: <W::Module as Vnode>::Config,
    seeds: impl IntoIterator<Item = u64>,
    workload: impl Fn() -> W + Sync,
) {
    run_seeds(seeds, &|seed, readable| run_workload(config.clone(), workload(), seed, readable));
}

/// Runs one seed of a workload.
pub(crate) fn run_workload<W: Workload>(
    config: <W::Module as Vnode>::Config,
    workload: W,
    seed: u64,
    readable: bool,
) -> Report {
    run(plan_of::<W>(seed), Rc::new(simulated(config, Rc::new(workload))), readable)
}

pub(crate) fn simulated<W: Workload>(
    config: <W::Module as Vnode>::Config,
    workload: Rc<W>,
) -> Simulated<W::Module> {
    let hosting = workload.clone();
    Simulated {
        config,
        host: Box::new(move |builder| hosting.host(builder)),
        keys: W::KEYS,
        clients: Rc::new(ClientsOf(workload.clone())),
        started: Box::new(move |node| workload.started(node)),
    }
}

/// Runs a script against three nodes that host `V`, and whatever `host` adds. The script causes all faults itself.
pub fn run_script<V: Vnode<Config: Default>>(
    seed: u64,
    host: fn(NodeBuilder) -> NodeBuilder,
    script: fn(Rc<World>) -> Later<()>,
) -> Report {
    run_script_with::<V>(seed, host, |_| {}, script)
}

/// The same, and calls `started` after each start of a node.
#[doc(hidden)]
pub fn run_script_with<V: Vnode<Config: Default>>(
    seed: u64,
    host: fn(NodeBuilder) -> NodeBuilder,
    started: impl Fn(&Node) + 'static,
    script: impl Fn(Rc<World>) -> Later<()> + 'static,
) -> Report {
    let service = Simulated::<V> {
        config: Default::default(),
        keys: &[],
        clients: Rc::new(Script(Box::new(script))),
        host: Box::new(host),
        started: Box::new(started),
    };
    let plan = Plan::of(seed, |_| V::SERVICE);
    let skews_ms = plan.skews_ms.iter().map(|skew_ms| skew_ms % (SKEW_MS_MAX / 2)).collect();
    let (faults, faults_for) = (Vec::new(), Duration::from_secs(1));
    let plan = Plan { founders: 3, spares: 0, ring_size: 15, keys: 0, faults, faults_for, skews_ms, ..plan };
    run(plan, Rc::new(service), false)
}

/// A service that hosts `V` and whatever `host` adds, for [`crate::world::run_together`].
#[doc(hidden)]
pub fn service_with<V: Vnode>(
    config: V::Config,
    clients: Rc<dyn Clients>,
    host: impl Fn(NodeBuilder) -> NodeBuilder + 'static,
    started: impl Fn(&Node) + 'static,
) -> Rc<dyn Service> {
    Rc::new(Simulated::<V> { config, keys: &[], clients, host: Box::new(host), started: Box::new(started) })
}

struct Script(Box<dyn Fn(Rc<World>) -> Later<()>>);

impl Clients for Script {
    fn start(&self, _: &Rc<World>, _: &Rc<Cell<bool>>) -> Vec<JoinHandle<()>> {
        Vec::new()
    }

    fn check(&self, world: &Rc<World>) -> Later<()> {
        self.0(world.clone())
    }
}

/// Calls `one` with each seed, and with whether a trace is wanted. See [`simulate`].
#[doc(hidden)]
pub fn run_seeds(seeds: impl IntoIterator<Item = u64>, one: &(dyn Fn(u64, bool) -> Report + Sync)) {
    quiet_planted_panics();
    if let Some(seed) = std::env::var("RINGWORK_SEED").ok().and_then(|seed| seed.parse().ok()) {
        let report = one(seed, true);
        let with_packets = std::env::var_os("RINGWORK_PACKETS").is_some();
        let lines = report.text.iter().filter(|line| with_packets || !line.contains(" -> n"));
        lines.for_each(|line| println!("{line}"));
        println!("{}", summary(&report));
        assert!(report.violations.is_empty(), "seed {seed}: {:?}", report.violations);
        return;
    }
    let seeds: Vec<u64> = seeds.into_iter().collect();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    let again =
        |seed: u64| format!("  SEE IT AGAIN: RINGWORK_SEED={seed} cargo test {test} -- --nocapture\n");
    let reports = runs(&seeds, threads, &|seed| one(seed, false), &|report| again(report.seed));
    let failed: Vec<_> = reports.iter().filter(|report| !report.violations.is_empty()).collect();
    if let Some(first) = failed.first() {
        panic!("{} of {} seeds failed: {}{}", failed.len(), seeds.len(), summary(first), again(first.seed));
    }
}

pub(crate) fn plan_of<W: Workload>(seed: u64) -> Plan {
    let mut plan = Plan::of(seed, |_| W::Module::SERVICE);
    plan.faults.retain(|name| !NOT_FOR_WORKLOADS.contains(name));
    plan.faults.retain(|name| !(W::Module::IN_MEMORY && NOT_FOR_MEMORY.contains(name)));
    plan.skews_ms.iter_mut().for_each(|skew_ms| *skew_ms %= SKEW_MS_MAX / 2);
    plan.keys = W::KEYS.len() as u64;
    if plan.faults.contains(&"power-loss") {
        plan.durability = Durability::Sync;
    }
    plan
}

/// A client of a module in a simulated cluster.
pub struct Client<V: Vnode> {
    number: u64,
    world: Rc<World>,
    draw: RefCell<Draw>,
    stopped: Rc<Cell<bool>>,
    module: PhantomData<fn() -> V>,
}

impl<V: Vnode> Client<V> {
    pub(crate) fn new(world: &Rc<World>, number: u64, stopped: Rc<Cell<bool>>) -> Self {
        let draw = RefCell::new(Draw::from_seed(world.plan().seed ^ SEED_SALT ^ (number << 32)));
        Self { number, world: world.clone(), draw, stopped, module: PhantomData }
    }

    pub(crate) fn world(&self) -> &World {
        &self.world
    }

    /// `None` unless the node serves this module.
    pub(crate) fn calls_at(&self, node: u8) -> Option<Rc<Calls<V>>> {
        self.world.machine(node).calls()?.downcast().ok()
    }

    /// The client's number, starting at 0.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Whether the client should keep sending requests.
    pub fn goes_on(&self) -> bool {
        !self.stopped.get()
    }

    /// A random number below `limit`, derived from the seed. Any other randomness would make two runs of one seed
    /// differ.
    pub fn below(&self, limit: u64) -> u64 {
        self.draw.borrow_mut().below(limit)
    }

    /// The time since the run began.
    pub fn now(&self) -> Duration {
        self.world.now()
    }

    /// Waits, as clients do between two requests.
    pub async fn pause(&self) {
        let most_us = self.world.plan().pause_max.as_micros() as u64;
        sleep(Duration::from_micros(self.below(most_us))).await;
    }

    /// Sends a request to a random serving node. Returns `None` if the node died or did not answer; the request may or
    /// may not have taken effect.
    pub async fn ask<T: Debug + 'static, F: Future<Output = T> + 'static>(
        &self,
        what: impl FnOnce(Calls<V>) -> F,
    ) -> Option<T> {
        let mut nodes = self.world.serving();
        nodes.retain(|node| self.world.invited.borrow().contains(node) && self.calls_at(*node).is_some());
        let node = self.draw.borrow_mut().pick(&nodes).copied();
        let Some(node) = node else {
            sleep(Duration::from_millis(100)).await;
            return None;
        };
        self.ask_at(node, what).await
    }

    /// The same at this node.
    pub(crate) async fn ask_at<T: Debug + 'static, F: Future<Output = T> + 'static>(
        &self,
        node: u8,
        what: impl FnOnce(Calls<V>) -> F,
    ) -> Option<T> {
        let calls = self.calls_at(node)?;
        self.world.asked(false);
        let asked_at = self.now();
        let answer = timeout(PATIENCE, self.world.machine(node).inside(what((*calls).clone()))).await;
        // A machine that is cut off for good cannot reach its clients either.
        let is_gone = !self.world.invited.borrow().contains(&node)
            && self.world.history.borrow().wipes.iter().any(|wipe| wipe.node == node && wipe.at >= asked_at);
        let answer = answer.ok().flatten().filter(|_| !is_gone);
        if answer.is_some() {
            self.world.asked(true);
        }
        self.note(&format!("asked n{node} at {asked_at:?}, and was told {answer:?}"));
        answer
    }

    /// Adds a line to the trace, which is printed when a single seed runs.
    pub fn note(&self, what: &str) {
        self.world.note(&format!("client {}: {what}", self.number));
    }

    /// Asserts a condition. If it is false, the run ends and the test fails with `why`.
    pub fn require(&self, holds: bool, why: impl Display) {
        if !holds {
            self.note(&format!("THIS IS WRONG: {why}"));
            self.world.breaks(format!("client {}: {why}", self.number));
        }
    }
}

/// A module with clients of its own.
pub(crate) struct Simulated<V: Vnode> {
    pub(crate) config: V::Config,
    pub(crate) keys: &'static [&'static str],
    pub(crate) clients: Rc<dyn Clients>,
    pub(crate) host: Box<dyn Fn(NodeBuilder) -> NodeBuilder>,
    pub(crate) started: Box<dyn Fn(&Node)>,
}

impl<V: Vnode> Service for Simulated<V> {
    fn name(&self) -> &'static str {
        V::SERVICE
    }

    fn host(&self, builder: NodeBuilder) -> NodeBuilder {
        (self.host)(builder.service::<V>(self.config.clone()))
    }

    fn face(&self, node: &Node) -> Later<Rc<dyn ServiceClient>> {
        let calls = node.service::<V>().unwrap();
        (self.started)(node);
        Box::pin(async move { Rc::new(CallsFace(calls)) as Rc<dyn ServiceClient> })
    }

    /// Maps the simulator's numbered keys to the workload's keys.
    fn routing_key(&self, key: &str) -> Vec<u8> {
        let number = key.trim_start_matches(|letter: char| !letter.is_ascii_digit()).parse().unwrap_or(0);
        self.keys.get::<usize>(number).map(|key| key.as_bytes().to_vec()).unwrap_or_default()
    }

    fn forgets(&self) -> bool {
        false
    }

    fn items(&self, store: &MemoryStore, partition: Partition, generation: Generation) -> Items {
        items_of::<V>(store, partition, generation)
    }

    fn items_in_memory(
        &self,
        store: &dyn Store,
        partition: Partition,
        generation: Generation,
    ) -> Option<Items> {
        V::IN_MEMORY.then(|| items_in::<V>(store, partition, generation))
    }

    fn is_in_memory(&self) -> bool {
        V::IN_MEMORY
    }

    fn clients(&self) -> Option<Rc<dyn Clients>> {
        Some(self.clients.clone())
    }
}

struct CallsFace<V: Vnode>(Calls<V>);

impl<V: Vnode> ServiceClient for CallsFace<V> {
    fn perform(&self, _: Operation, _: Duration) -> Later<Outcome> {
        Box::pin(async { Outcome::Refused("only the workload's clients ask this module".to_owned()) })
    }

    fn calls(&self) -> Option<Rc<dyn Any>> {
        Some(Rc::new(self.0.clone()))
    }
}

struct ClientsOf<W>(Rc<W>);

impl<W: Workload> Clients for ClientsOf<W> {
    fn start(&self, world: &Rc<World>, stopped: &Rc<Cell<bool>>) -> Vec<JoinHandle<()>> {
        let client = |number| {
            let (workload, client) = (self.0.clone(), Client::new(world, number, stopped.clone()));
            tokio::task::spawn_local(async move { workload.client(client).await })
        };
        (0..W::CLIENTS).map(client).collect()
    }

    fn check(&self, world: &Rc<World>) -> Later<()> {
        let (workload, client) = (self.0.clone(), Client::new(world, W::CLIENTS, Rc::default()));
        Box::pin(async move { workload.check(client).await })
    }
}
