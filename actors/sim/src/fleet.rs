//! Hundreds of simulated machines in three zones, with the default settings. A script decides what happens to them.
//! `World` does not suit that: its invariants compare all nodes with each other several times a second.

use crate::clock::MachineClock;
use crate::disk::Disk;
use crate::host::{Host, Pace};
use crate::network::{SimulatedNetwork, wide_address_of};
use crate::trace::Trace;
use ringwork_core::ring::RingSize;
use ringwork_net::Transport;
use ringwork_platform::randomness::Randomness;
use ringwork_platform::spawner::Placement;
use ringwork_platform::time::{Clock, TimeSource};
use ringwork_runtime::node::{ClusterOptions, DataLocation, Node, NodeBuilder, NodeOptions};
use ringwork_server::server::{trial_options, wait_for_members};
use std::cell::{Cell, RefCell};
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
    starts: Cell<u64>,
    host: RefCell<Option<Host>>,
    /// Set while it serves.
    node: RefCell<Option<Node>>,
}

/// Machines that are numbered from 0. The first one is the seed of the others.
pub struct Fleet {
    machines: Vec<Machine>,
    network: SimulatedNetwork,
    clock: Arc<MachineClock>,
    ring_size: RingSize,
    seed: u64,
    modules: fn(NodeBuilder) -> NodeBuilder,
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
        let Machine { disk, starts, .. } = self.machine(number);
        disk.faults.usual_ms.store(COMMIT_MS, Relaxed);
        starts.set(starts.get() + 1);

        NodeOptions {
            name: format!("n{number}"),
            keep: DataLocation::Given {
                store: disk.store(),
                directory: Some(disk.directory().to_owned()),
                machine_boot: Some(disk.machine_boot()),
            },
            ring_size: self.ring_size,
            cluster: Some(ClusterOptions {
                listen: wide_address_of(number),
                advertise: None,
                seeds: Vec::from_iter((number > 0).then(|| wide_address_of(0).to_string())),
                location: Some(format!("zone{}", number % ZONES)),
            }),
            clock: Clock::of(self.clock.clone()),
            randomness: Randomness::seeded(self.seed ^ u64::from(number) << 32 ^ starts.get() << 48),
            transport: Transport::given(self.network.wide_at(number)),
            ..trial_options(Placement::Here)
        }
    }

    /// Starts the process of a node.
    pub fn start(self: &Rc<Self>, number: u16) {
        self.network.wide_power_on(number);
        let (fleet, builder) = (self.clone(), (self.modules)(Node::builder(self.options(number))));
        let before = self.machine(number).host.replace(Some(Host::start(async move {
            let node = builder.start().await.unwrap();
            wait_for_members(&node).await;
            fleet.machine(number).node.replace(Some(node));
        })));
        assert!(before.is_none(), "n{number} runs already");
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
        self.machine(number).host.take().unwrap().kill().await;
    }

    /// Cuts the power. No other node is told, and what was not synced is lost.
    pub async fn lose_power(&self, number: u16) {
        let Machine { disk, host, node, .. } = self.machine(number);
        let Some(host) = host.take() else { return };
        self.network.wide_power_off(number);

        let node = node.take();
        host.kill().await;
        node.inspect(|node| node.core().abandon());
        disk.lose_power(0);
    }
}
