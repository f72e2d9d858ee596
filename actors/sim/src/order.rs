//! The history check for any module: a write or removal that begins after another one was acknowledged is never
//! replaced by it. Clients write, remove and read keys back to back through changing nodes, and each answer is compared
//! with the history of its key (`ledger`). Meanwhile nodes pause and links lag briefly, and one node at a time has a
//! larger fault, so that a majority of the replicas is always reachable.

pub mod contention;
mod ledger;
mod overlapping;

pub use ledger::{Ended, Observed};

use crate::faults::{self, between};
use crate::host::Pace;
use crate::network::LinkQuality;
use crate::plan::Plan;
use crate::service::{Clients, Later};
use crate::workload::{Client, Simulated, run_seeds};
use crate::world::{Report, World};
use ledger::Ledger;
use ringwork_cluster::request::{CallError, Service as Calls};
use ringwork_core::module::testing::Draw;
use ringwork_core::module::vnode::Vnode;
use ringwork_runtime::node::Node;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

/// The larger faults. Each affects one node.
const FAULTS: [&str; 6] = ["kill", "stop", "reset", "snapshot", "long-absence", "removed-alive"];
const CLIENTS: u64 = 3;
/// A client takes turns between this many keys.
const KEYS_PER_CLIENT: u64 = 4;
/// The most requests for one key without a pause.
const BURST_MAX: u64 = 8;
/// How far a clock is off at most, in the runs in which clocks differ.
const SKEW_MS_MAX: i64 = 200;

/// How the history check writes, removes and reads a key of a module. `docs/module-tests.md` has an example.
pub trait Operations: Sized + 'static {
    /// The module.
    type Module: Vnode<Config: Default>;
    /// Whether all requests need a majority of the key's own replicas. Under contention, reads must then have all
    /// earlier writes even while the network is split.
    const BY_MAJORITY: bool = false;
    /// Whether writing a number again does nothing. Under contention, clients then repeat writes at other nodes.
    const IS_IDEMPOTENT: bool = false;

    /// The settings of the module.
    fn config(&self) -> <Self::Module as Vnode>::Config {
        Default::default()
    }

    /// Called when a node has started, for modules that need additional setup then.
    fn started(&self, node: &Node) {
        let _ = node;
    }

    /// Writes `number` under the key. Numbers begin at 1 and rise.
    fn write(&self, calls: Calls<Self::Module>, key: &str, number: u64) -> impl Future<Output = Ended>;

    /// Removes all that was written under the key. A module without removals returns [`Ended::Refused`].
    fn remove(&self, calls: Calls<Self::Module>, key: &str) -> impl Future<Output = Ended>;

    /// Reads the key; `None` if the read fails.
    fn read(&self, calls: Calls<Self::Module>, key: &str) -> impl Future<Output = Option<Observed>>;

    /// Under contention: a write, with what its answer says about the key.
    fn write_and_read(
        &self,
        calls: Calls<Self::Module>,
        key: &str,
        number: u64,
    ) -> impl Future<Output = (Ended, Observed)> {
        async move { (self.write(calls, key, number).await, Observed::default()) }
    }

    /// The routing key of a key, so that faults can aim at its first replica.
    #[doc(hidden)]
    fn routing_key(&self, key: &str) -> Vec<u8> {
        key.into()
    }

    /// Under contention: removes one number whose write was acknowledged.
    fn take_back(&self, calls: Calls<Self::Module>, key: &str, number: u64) -> impl Future<Output = Ended> {
        let _ = (calls, key, number);
        async { Ended::Refused }
    }
}

impl<T> From<Result<T, CallError>> for Ended {
    fn from(result: Result<T, CallError>) -> Self {
        match result {
            Ok(_) | Err(CallError::UnreadableReply(_)) => Self::Done,
            Err(CallError::Unknown | CallError::Aborted(_)) => Self::Unknown,
            Err(CallError::Wrong(why) | CallError::Unlisted(why)) => panic!("the call can never work: {why}"),
            Err(_) => Self::Refused,
        }
    }
}

/// Runs the history check with each seed. Failures are reported, and repeated, as by [`crate::simulate`].
pub fn check_history<O: Operations>(seeds: impl IntoIterator<Item = u64>, operations: impl Fn() -> O + Sync) {
    run_seeds(seeds, &|seed, readable| run(seed, operations(), readable));
}

/// Runs the history check with one seed on the calling thread. With `readable`, the report has the trace.
pub fn run<O: Operations>(seed: u64, operations: O, readable: bool) -> Report {
    let check = Rc::new(Check {
        operations: Rc::new(operations),
        ledgers: RefCell::default(),
        numbers: Cell::new(0),
    });
    crate::world::run(plan_of::<O>(seed), service_of(check.operations.clone(), Rc::new(check)), readable)
}

fn service_of<O: Operations>(operations: Rc<O>, clients: Rc<dyn Clients>) -> Rc<Simulated<O::Module>> {
    Rc::new(Simulated {
        config: operations.config(),
        keys: &[],
        clients,
        host: Box::new(|builder| builder),
        started: Box::new(move |node| operations.started(node)),
    })
}

fn plan_of<O: Operations>(seed: u64) -> Plan {
    let mut plan = Plan::of(seed, |_| O::Module::SERVICE);
    let skew_ms_max = if seed.is_multiple_of(3) { 1 } else { SKEW_MS_MAX };
    plan.skews_ms.iter_mut().for_each(|skew_ms| *skew_ms %= skew_ms_max);
    // The check injects faults itself, and has keys of its own.
    Plan { faults: Vec::new(), keys: 0, spares: 0, transfer_bytes_per_second: None, ring_size: 15, ..plan }
}

struct Check<O> {
    operations: Rc<O>,
    ledgers: RefCell<BTreeMap<String, Ledger>>,
    numbers: Cell<u64>,
}

impl<O: Operations> Check<O> {
    fn next_number(&self) -> u64 {
        self.numbers.set(self.numbers.get() + 1);
        self.numbers.get()
    }

    fn ledger<T>(&self, key: &str, what: impl FnOnce(&mut Ledger) -> T) -> T {
        what(self.ledgers.borrow_mut().entry(key.to_owned()).or_default())
    }

    async fn client(self: Rc<Self>, client: Client<O::Module>) {
        let new_key = || format!("key{}", self.next_number());
        let mut keys: Vec<String> = (0..KEYS_PER_CLIENT).map(|_| new_key()).collect();

        while client.goes_on() {
            let key = &mut keys[client.below(KEYS_PER_CLIENT) as usize];
            // A read repairs replicas, so it must not follow every write.
            for _ in 0..=client.below(BURST_MAX) {
                match client.below(8) {
                    0..4 => self.write(&client, key).await,
                    4 | 5 => self.remove(&client, key).await,
                    _ => _ = self.read(&client, key).await,
                }
            }

            // Keys are left alone after a while, so that further writes cannot hide late damage.
            if client.below(6) == 0 || !self.ledger(key, |ledger| ledger.is_certain()) {
                *key = new_key();
            }
            sleep(Duration::from_millis(client.below(400))).await;
        }
    }

    async fn write(self: &Rc<Self>, client: &Client<O::Module>, key: &str) {
        let (check, name, number) = (self.clone(), key.to_owned(), self.next_number());
        client.note(&format!("writes {number} to {key}"));
        let ended =
            client.ask(|calls| async move { check.operations.write(calls, &name, number).await }).await;
        self.ledger(key, |ledger| ledger.wrote(number, ended.unwrap_or(Ended::Unknown)));
    }

    async fn remove(self: &Rc<Self>, client: &Client<O::Module>, key: &str) {
        let (check, name) = (self.clone(), key.to_owned());
        client.note(&format!("removes {key}"));
        let ended = client.ask(|calls| async move { check.operations.remove(calls, &name).await }).await;
        self.ledger(key, |ledger| ledger.removed(ended.unwrap_or(Ended::Unknown)));
    }

    /// Returns whether the read was answered.
    async fn read(self: &Rc<Self>, client: &Client<O::Module>, key: &str) -> bool {
        let (check, name) = (self.clone(), key.to_owned());
        client.note(&format!("reads {key}"));
        let observed = client.ask(|calls| async move { check.operations.read(calls, &name).await }).await;
        let Some(observed) = observed.flatten() else { return false };

        self.ledger(key, |ledger| {
            client.require(
                ledger.allows(&observed),
                format_args!("{key} reads as {observed:?} after {ledger:?}"),
            );
        });
        true
    }
}

impl<O: Operations> Clients for Rc<Check<O>> {
    fn start(&self, world: &Rc<World>, stopped: &Rc<Cell<bool>>) -> Vec<JoinHandle<()>> {
        let client = |number| spawn_local(self.clone().client(Client::new(world, number, stopped.clone())));
        let pauses = spawn_local(pause_nodes(world.clone(), world.draw()));
        let lags = spawn_local(slow_links(world.clone(), world.draw()));
        let faults = spawn_local(inject_faults(world.clone(), world.draw(), &FAULTS));
        (0..CLIENTS).map(client).chain([pauses, lags, faults]).collect()
    }

    fn check(&self, world: &Rc<World>) -> Later<()> {
        let (check, client) = (self.clone(), Client::new(world, CLIENTS, Rc::default()));
        Box::pin(async move {
            let keys: Vec<String> = check.ledgers.borrow().keys().cloned().collect();
            for key in keys {
                // Each node asks other replicas first.
                let mut is_readable = false;
                for _ in 0..3 {
                    is_readable |= check.read(&client, &key).await;
                }
                client.require(is_readable, format_args!("{key} cannot be read after all faults are over"));
            }
        })
    }
}

/// Pauses one node after the other, too briefly for the failure detector.
async fn pause_nodes(world: Rc<World>, mut draw: Draw) {
    while world.faults_on() {
        if let Some(number) = draw.pick(&world.healthy()).copied() {
            world.note(&format!("n{number} pauses"));
            world.machine(number).set_pace(Pace::Stopped);
            sleep(between(&mut draw, 10, 200)).await;
            world.machine(number).set_pace(Pace::Running);
            world.note(&format!("n{number} resumes"));
        }
        sleep(between(&mut draw, 20, 300)).await;
    }
}

/// Slows one link after the other, so that a replica gets a write only after the next one has begun.
async fn slow_links(world: Rc<World>, mut draw: Draw) {
    let (network, nodes) = (&world.around.network, u64::from(world.plan().nodes()));
    while world.faults_on() {
        let (from, to, lag) =
            (1 + draw.below(nodes) as u8, 1 + draw.below(nodes) as u8, between(&mut draw, 10, 200));
        world.note(&format!("from n{from} to n{to} it takes {lag:?}"));
        network.set_local_weather(
            from,
            to,
            Some(LinkQuality { latency_min: lag, latency_max: lag, lost_per_thousand: 0 }),
        );
        sleep(between(&mut draw, 100, 1000)).await;
        network.set_local_weather(from, to, None);
    }
}

/// Injects one larger fault at a time, each after the cluster has recovered from the last.
async fn inject_faults(world: Rc<World>, mut draw: Draw, names: &[&str]) {
    let mut kinds = faults::all();
    kinds.retain(|kind| names.contains(&kind.name()));

    while world.faults_on() {
        world.while_faults(between(&mut draw, 500, 3000)).await;
        let has_recovered = world.faults_on() && world.down() == 0 && world.is_whole();
        if let Some(kind) = draw.pick(&kinds).copied().filter(|_| has_recovered)
            && kind.happen(&world, &mut draw).await
        {
            *world.happened.borrow_mut().entry(kind.name()).or_default() += 1;
        }
    }
}
