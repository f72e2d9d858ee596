//! Up to hundreds of simulated machines in three zones, with the default settings. A script decides what happens to
//! them. `World` does not suit that: its invariants compare all nodes with each other several times a second.

use crate::clock::MachineClock;
use crate::disk::{Disk, JournalDamage};
use crate::host::{Host, Pace};
use crate::network::{SimulatedNetwork, wide_address_of};
use crate::trace::Trace;
use ringwork_core::ring::RingSize;
use ringwork_core::routing::quorum::QuorumDefaults;
use ringwork_net::Transport;
use ringwork_platform::randomness::Randomness;
use ringwork_platform::spawner::Placement;
use ringwork_platform::time::{Clock, TimeSource};
use ringwork_runtime::node::{
    ClusterOptions, DataLocation, Ending, Node, NodeBuilder, NodeCore, NodeOptions,
};
use ringwork_server::server::{trial_options, wait_for_former_members, wait_for_members};
use std::cell::{Cell, OnceCell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::oneshot;

/// The remainder of a machine's number by this is its zone.
pub const ZONES: u16 = 3;
const COMMIT_MS: u64 = 1;
const STOP_WITHIN: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Machine {
    disk: Disk,
    /// What the node finds instead while its disk is not mounted.
    mount_point: OnceCell<Disk>,
    is_unmounted: Cell<bool>,
    starts: Cell<u64>,
    host: RefCell<Option<Host>>,
    core: RefCell<Option<Arc<NodeCore>>>,
    /// Set while it serves.
    node: RefCell<Option<Node>>,
    /// Why its node has refused to start, or has ended by itself.
    ending: RefCell<Option<String>>,
}

impl Machine {
    /// Runs a node until it ends by itself, and returns the reason.
    async fn serve(
        &self,
        builder: NodeBuilder,
        address: SocketAddr,
    ) -> Result<String, Box<dyn std::error::Error>> {
        let node = builder.start().await?;
        let core = node.core().clone();
        self.core.replace(Some(core.clone()));
        wait_for_members(&node).await;
        wait_for_former_members(&node, address).await?;
        self.node.replace(Some(node));

        let (Ending::Failed(why) | Ending::Departed(why)) = core.ending().await;
        // Only a graceful stop prepares the next start of such a node.
        let has_departed = matches!(*core.ending.borrow(), Some(Ending::Departed(_)));
        if let Some(node) = self.node.take().filter(|_| has_departed && core.automation().is_some()) {
            node.stop(STOP_WITHIN).await?;
        }
        Ok(why)
    }
}

/// Machines that are numbered from 0. The first one is the seed of the others.
pub struct Fleet {
    machines: Vec<Machine>,
    network: SimulatedNetwork,
    clock: Arc<MachineClock>,
    ring_size: RingSize,
    seed: u64,
    modules: fn(NodeBuilder) -> NodeBuilder,
    quorum: Cell<QuorumDefaults>,
    shared_seeds: Cell<u16>,
    lacking: Cell<&'static [&'static str]>,
}

impl Fleet {
    /// Runs a script on the calling thread, with machines that are switched off at first.
    pub fn run<T>(
        seed: u64,
        machines: u16,
        ring_size: u32,
        modules: fn(NodeBuilder) -> NodeBuilder,
        script: impl AsyncFnOnce(Rc<Self>) -> T,
    ) -> T {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            let fleet = Rc::new(Self {
                machines: (0..machines).map(|_| Machine::default()).collect(),
                network: SimulatedNetwork::new(seed, Trace::new(false)),
                clock: MachineClock::new(0),
                ring_size: ring_size.try_into().unwrap(),
                seed,
                modules,
                quorum: Cell::new(trial_options(Placement::Here).quorum),
                shared_seeds: Cell::new(0),
                lacking: Cell::new(&[]),
            });

            let result = script(fleet.clone()).await;
            for number in 0..machines {
                fleet.lose_power(number).await;
            }
            result
        })
    }

    /// The simulated time.
    pub fn now(&self) -> Duration {
        self.clock.moment()
    }

    fn machine(&self, number: u16) -> &Machine {
        &self.machines[usize::from(number)]
    }

    fn options(&self, number: u16) -> NodeOptions {
        let disk = self.disk(number);
        let starts = &self.machine(number).starts;
        disk.faults.usual_ms.store(COMMIT_MS, Relaxed);
        starts.set(starts.get() + 1);

        let mut usual = trial_options(Placement::Here);
        usual.features.retain(|feature| !self.lacking.get().contains(&feature.as_str()));
        NodeOptions {
            name: format!("n{number}"),
            keep: DataLocation::Given {
                store: disk.store(),
                directory: Some(disk.directory().to_owned()),
                machine_boot: Some(disk.machine_boot()),
            },
            ring_size: self.ring_size,
            quorum: self.quorum.get(),
            cluster: Some(ClusterOptions {
                listen: wide_address_of(number),
                advertise: None,
                seeds: (0..self.shared_seeds.get().max(number.min(1)))
                    .map(|seed| wide_address_of(seed).to_string())
                    .collect(),
                location: Some(format!("zone{}", number % ZONES)),
            }),
            clock: Clock::of(self.clock.clone()),
            randomness: Randomness::seeded(self.seed ^ u64::from(number) << 32 ^ starts.get() << 48),
            transport: Transport::given(self.network.wide_at(number)),
            ..usual
        }
    }

    /// Starts the process of a node.
    pub fn start(self: &Rc<Self>, number: u16) {
        self.network.wide_power_on(number);
        let (fleet, builder) = (self.clone(), (self.modules)(Node::builder(self.options(number))));
        self.machine(number).ending.take();
        let before = self.machine(number).host.replace(Some(Host::start(async move {
            let machine = fleet.machine(number);
            let ending = machine
                .serve(builder, wide_address_of(number))
                .await
                .unwrap_or_else(|error| error.to_string());
            machine.node.take();
            machine.ending.replace(Some(ending));
        })));
        assert!(before.is_none(), "n{number} runs already");
    }

    /// Sets `quorum.n_val` for the starts from now on.
    pub fn set_copies(&self, copies: usize) {
        self.quorum.set(QuorumDefaults::of(copies));
    }

    /// Makes the starts from now on those of an earlier release, which lacks these features.
    pub fn withhold_features(&self, features: &'static [&'static str]) {
        self.lacking.set(features);
    }

    /// Makes the first `count` machines the seeds of all, for the starts from now on.
    pub fn share_seeds(&self, count: u16) {
        self.shared_seeds.set(count);
    }

    /// The network, in which a machine has its own number.
    pub fn network(&self) -> &SimulatedNetwork {
        &self.network
    }

    /// The disk of a machine.
    pub fn disk(&self, number: u16) -> &Disk {
        let Machine { disk, mount_point, is_unmounted, .. } = self.machine(number);
        if is_unmounted.get() { mount_point.get_or_init(Disk::default) } else { disk }
    }

    /// Unmounts the disk of a node that does not run, so that it finds an empty one, or mounts it again.
    pub fn set_mounted(&self, number: u16, is_mounted: bool) {
        self.machine(number).is_unmounted.set(!is_mounted);
        self.machine(number)
            .mount_point
            .get()
            .inspect(|empty| empty.put_back(&Disk::default().copy(), false));
    }

    /// Damages the record that is `back` before the last one in the journal of a node that does not run.
    pub fn damage_journal(&self, number: u16, back: usize, how: JournalDamage) {
        self.disk(number).damage_journal(back, how, false);
    }

    /// Why a node has refused to start, or has ended by itself. Its process remains until it is killed.
    pub fn ending(&self, number: u16) -> Option<String> {
        self.machine(number).ending.borrow().clone()
    }

    /// Looks at a node, if it serves.
    pub fn with<T>(&self, number: u16, look: impl FnOnce(&Node) -> T) -> Option<T> {
        self.machine(number).node.borrow().as_ref().map(look)
    }

    /// Runs a future in the process of a node; `None` if that ends first.
    pub async fn inside<T: 'static>(
        &self,
        number: u16,
        work: impl Future<Output = T> + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        self.machine(number).host.borrow().as_ref()?.spawn(async { drop(sender.send(work.await)) });
        receiver.await.ok()
    }

    /// Changes how a process is scheduled.
    pub fn set_pace(&self, number: u16, pace: Pace) {
        self.machine(number).host.borrow().iter().for_each(|host| host.set_pace(pace));
    }

    /// Stops a node as a signal does.
    pub async fn stop(&self, number: u16) {
        let node = self.machine(number).node.take().expect("a node that serves");
        self.inside(number, node.stop(STOP_WITHIN)).await.unwrap().unwrap();
        self.kill(number).await;
    }

    /// Cuts the power. No other node is told, and what was not synced is lost.
    pub async fn lose_power(&self, number: u16) {
        if self.machine(number).host.borrow().is_some() {
            self.network.wide_power_off(number);
            self.kill(number).await;
            self.disk(number).lose_power(0);
        }
    }

    /// Ends a process as `kill -9` does.
    pub async fn kill(&self, number: u16) {
        let Machine { host, core, node, .. } = self.machine(number);
        let Some(host) = host.take() else { return };

        let _node = node.take();
        host.kill().await;
        core.take().inspect(|core| core.abandon());
    }
}
