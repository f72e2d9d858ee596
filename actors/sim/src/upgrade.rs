//! Replaces the program of a simulated cluster node by node, while clients and faults go on.

use crate::service::{Clients, Items, Later, Service, ServiceClient};
use crate::workload::{Client, Workload, plan_of, run_seeds, simulated};
use crate::world::{World, run};
use ringwork_core::ids::{Generation, Partition};
use ringwork_core::module::store::Store;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::vnode::Vnode;
use ringwork_runtime::node::{Node, NodeBuilder};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

/// How long the rollout waits for a node to serve again, before it goes on without it.
const POLL: Duration = Duration::from_millis(500);
const POLLS_MAX: usize = 4;
/// The same for a module in memory, whose node has to be refilled.
const REFILL_POLLS_MAX: usize = 240;

type ConfigOf<W> = <<W as Workload>::Module as Vnode>::Config;

/// As [`simulate`](crate::simulate), with a deploy in the middle of the faults. `workloads` returns one for the old
/// module and one for the new. The clients of each ask the nodes that have its module, and the final check is that of
/// the new one. To simulate a rollback, swap them.
pub fn simulate_upgrade<Old: Workload, New: Workload>(
    seeds: impl IntoIterator<Item = u64>,
    workloads: impl Fn() -> (Old, New) + Sync,
) where
    ConfigOf<Old>: Default,
    ConfigOf<New>: Default,
{
    simulate_upgrade_with(Default::default(), seeds, workloads);
}

/// As [`simulate_upgrade`], with the configurations of both modules. For an actor module that is an `ActorFactory`.
pub fn simulate_upgrade_with<Old: Workload, New: Workload>(
    (old_config, new_config): (ConfigOf<Old>, ConfigOf<New>),
    seeds: impl IntoIterator<Item = u64>,
    workloads: impl Fn() -> (Old, New) + Sync,
) {
    assert_eq!(Old::Module::SERVICE, New::Module::SERVICE, "the new module needs the SERVICE of the old one");
    run_seeds(seeds, &|seed, is_readable| {
        let (old, new) = workloads();
        let rollout = Rollout {
            old: Rc::new(simulated(old_config.clone(), Rc::new(old))),
            new: Rc::new(simulated(new_config.clone(), Rc::new(new))),
            has_old: |node| node.service::<Old::Module>().is_some(),
            has_begun: Rc::default(),
        };

        // A module in memory outlasts only one restart at a time, and the rollout needs that.
        let mut plan = plan_of::<New>(seed);
        plan.faults.retain(|_| !Old::Module::IN_MEMORY);
        run(plan, Rc::new(rollout), is_readable)
    });
}

/// Restarts one node after the other, in the second third of the faults. `begin` makes the new program the one that
/// starts from then on, also after a fault.
pub async fn replace_nodes(world: &World, begin: impl FnOnce()) {
    let third = world.plan().faults_for / 3;
    let nodes = world.plan().nodes();
    sleep(third).await;
    begin();

    for number in 1..=nodes {
        let machine = world.machine(number);
        if machine.is_up() && machine.ended().is_none() {
            world.note(&format!("{} gets the new program", machine.name()));
            machine.kill(&world.around).await;
            world.start(number);
            for _ in (0..POLLS_MAX).take_while(|_| !machine.serves()) {
                sleep(POLL).await;
            }
            for _ in (0..REFILL_POLLS_MAX).take_while(|_| world.is_in_memory() && !world.is_whole()) {
                sleep(POLL).await;
            }
        }
        sleep(third / u32::from(nodes)).await;
    }
}

#[derive(Clone)]
struct Rollout {
    old: Rc<dyn Service>,
    new: Rc<dyn Service>,
    has_old: fn(&Node) -> bool,
    has_begun: Rc<Cell<bool>>,
}

impl Service for Rollout {
    fn name(&self) -> &'static str {
        self.new.name()
    }

    fn host(&self, builder: NodeBuilder) -> NodeBuilder {
        if self.has_begun.get() { self.new.host(builder) } else { self.old.host(builder) }
    }

    fn face(&self, node: &Node) -> Later<Rc<dyn ServiceClient>> {
        if (self.has_old)(node) { self.old.face(node) } else { self.new.face(node) }
    }

    fn routing_key(&self, key: &str) -> Vec<u8> {
        self.new.routing_key(key)
    }

    fn forgets(&self) -> bool {
        false
    }

    fn items(&self, store: &MemoryStore, partition: Partition, generation: Generation) -> Items {
        self.new.items(store, partition, generation)
    }

    fn items_in_memory(
        &self,
        store: &dyn Store,
        partition: Partition,
        generation: Generation,
    ) -> Option<Items> {
        self.new.items_in_memory(store, partition, generation)
    }

    fn is_in_memory(&self) -> bool {
        self.new.is_in_memory()
    }

    fn clients(&self) -> Option<Rc<dyn Clients>> {
        Some(Rc::new(self.clone()))
    }
}

impl Clients for Rollout {
    fn start(&self, world: &Rc<World>, stopped: &Rc<Cell<bool>>) -> Vec<JoinHandle<()>> {
        let both = [&self.old, &self.new].into_iter().filter_map(|service| service.clients());
        let mut tasks = Vec::from_iter(both.flat_map(|clients| clients.start(world, stopped)));

        let world = world.clone();
        let has_begun = self.has_begun.clone();
        tasks.push(spawn_local(async move { replace_nodes(&world, || has_begun.set(true)).await }));
        tasks
    }

    fn check(&self, world: &Rc<World>) -> Later<()> {
        self.new.clients().expect("a workload has clients").check(world)
    }
}

impl<V: Vnode> Client<V> {
    /// Whether all running nodes serve this client's module. In [`simulate_upgrade`], a client of the new one may then
    /// use what the old one lacks.
    pub fn is_upgraded(&self) -> bool {
        let world = self.world();
        (1..=world.plan().nodes()).all(|node| !world.machine(node).is_up() || self.calls_at(node).is_some())
    }
}
