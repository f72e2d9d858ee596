//! Clusters in this process. Within [`simulate`] their nodes use the simulator's clock and network, so a busy machine
//! changes nothing. Within [`crate::run`] they have threads and sockets, for tests that block one or race on them.

use crate::max_register::MaxRegister;
use crate::{eventually, options};
use ringwork_core::cluster::metadata::features;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::vnode::Vnode;
use ringwork_runtime::context::repair_monitor::RepairSettings;
use ringwork_runtime::net::Transport;
use ringwork_runtime::node::{ClusterOptions, DataLocation, Node, NodeLimits, NodeOptions};
use ringwork_runtime::platform::randomness::Randomness;
use ringwork_runtime::platform::spawner::Placement;
use ringwork_runtime::platform::time::Clock;
use ringwork_sim::clock::MachineClock;
use ringwork_sim::network::{SimulatedNetwork, address_of};
use ringwork_sim::trace::Trace;
use ringwork_test_support::address::own_address;
use ringwork_test_support::settled::{are_all_up, is_settled};
use ringwork_test_support::stores::{Gate, GatedStore};
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

struct Simulation {
    network: SimulatedNetwork,
    clock: Clock,
}

tokio::task_local! {
    static SIMULATION: Simulation;
}

/// Runs a test in virtual time. A sleep then lets the nodes do all that they can in that time.
pub(crate) fn simulate(body: impl Future<Output = ()>) {
    let runtime =
        || tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    actix_rt::System::with_tokio_rt(runtime).block_on(async {
        let network = SimulatedNetwork::new(1, Trace::new(false));
        let clock = Clock::of(MachineClock::new(0));
        SIMULATION.scope(Simulation { network, clock }, Box::pin(body)).await;
    });
}

/// The network of the running simulation.
pub(crate) fn network() -> SimulatedNetwork {
    SIMULATION.with(|simulation| simulation.network.clone())
}

/// A machine: the address and the persistent state of one node.
pub(crate) struct Machine {
    number: u8,
    pub(crate) listen: SocketAddr,
    directory: tempfile::TempDir,
    pub(crate) store: MemoryStore,
    /// Blocks commits to its disk while closed.
    pub(crate) gate: Gate,
    pub(crate) repair: RepairSettings,
    pub(crate) limits: NodeLimits,
    pub(crate) ring_size: u32,
    starts: u64,
}

impl Machine {
    pub(crate) fn new(number: usize) -> Self {
        let number = u8::try_from(number).unwrap();
        let listen = SIMULATION.try_with(|_| address_of(number)).unwrap_or_else(|_| own_address());
        let directory = tempfile::tempdir().unwrap();
        Self {
            number,
            listen,
            directory,
            store: MemoryStore::new(),
            gate: Gate::default(),
            repair: RepairSettings::default(),
            limits: NodeLimits::default(),
            ring_size: 8,
            starts: 0,
        }
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }

    pub(crate) async fn start(&mut self, seed: Option<SocketAddr>, own: BTreeSet<String>) -> Node {
        self.start_with::<MaxRegister>(seed, own).await
    }

    /// Starts the node with the module `V`, which may be of another release.
    pub(crate) async fn start_with<V: Vnode<Config = ()>>(
        &mut self,
        seed: Option<SocketAddr>,
        own: BTreeSet<String>,
    ) -> Node {
        Node::builder(self.options(seed, own)).service::<V>(()).start().await.unwrap()
    }

    /// The options of the next start.
    pub(crate) fn options(&mut self, seed: Option<SocketAddr>, own: BTreeSet<String>) -> NodeOptions {
        self.starts += 1;
        let seeds = seed.map(|seed| seed.to_string()).into_iter().collect();
        // The node's id follows from this. Machines can have the same port, but not the same host.
        let seed = BuildHasherDefault::<DefaultHasher>::default().hash_one((self.listen, self.starts));
        let store = Arc::new(GatedStore { inner: self.store.clone(), gate: self.gate.clone() });

        let mut base = options(Placement::Own(1), store.clone());
        let _ = SIMULATION.try_with(|simulation| {
            base.placement = Placement::Here;
            base.clock = simulation.clock.clone();
            base.transport = Transport::given(simulation.network.at(self.number));
        });
        NodeOptions {
            name: format!("n{}", self.number),
            keep: DataLocation::Given { store, directory: Some(self.path().to_owned()), machine_boot: None },
            cluster: Some(ClusterOptions { listen: self.listen, advertise: None, seeds, location: None }),
            randomness: Randomness::seeded(seed),
            features: own,
            repair: self.repair,
            limits: self.limits,
            ring_size: self.ring_size.try_into().unwrap(),
            ..base
        }
    }
}

/// Joins the nodes into one cluster. The first node must be the seed of the others.
pub(crate) async fn become_one(nodes: &[Node]) {
    let count = nodes.len();
    let administration = nodes[0].administration();
    eventually("all joins are staged", async || administration.cluster_status().staged.len() == count - 1)
        .await;
    eventually("the plan is committed", async || {
        administration.plan().await.is_ok_and(|plan| plan.changes.len() == count - 1)
            && administration.commit().await.is_ok()
    })
    .await;
    eventually("all are members that take requests", async || are_all_up(&views(nodes))).await;
}

fn views(nodes: &[Node]) -> Vec<serde_json::Value> {
    nodes.iter().map(|node| serde_json::to_value(node.administration().cluster_status()).unwrap()).collect()
}

/// Waits until every node sees all others up, and nothing has to move.
pub(crate) async fn settle(nodes: &[Node]) {
    eventually("the cluster is settled", async || is_settled(&views(nodes))).await;
}

/// Starts two nodes with frequent anti-entropy and up to `exchanges` concurrent exchanges, and waits until all replicas
/// are equal.
pub(crate) async fn two_that_are_equal(exchanges: usize) -> ([Machine; 2], [Node; 2]) {
    let mut machines = [Machine::new(1), Machine::new(2)];
    for machine in &mut machines {
        machine.repair.interval = Duration::from_millis(100);
        machine.repair.exchanges = exchanges;
    }
    let [one, two] = &mut machines;
    let first = one.start_with::<MaxRegister>(None, features::own()).await;
    let second = two.start_with::<MaxRegister>(Some(one.listen), features::own()).await;
    let nodes = [first, second];
    become_one(&nodes).await;
    for node in &nodes {
        eventually("all pairs are equal", async || {
            let line = node.core().repair.snapshot()["register"].clone();
            line.pairs > 0 && line.never_equal == 0
        })
        .await;
    }
    (machines, nodes)
}
