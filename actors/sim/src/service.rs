//! The interface between the simulator and a service: hosting it, sending it requests, and inspecting its replicas.

use crate::history::{History, Operation, Outcome};
use crate::world::World;
use ringwork_core::ids::{Generation, Partition};
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::store::{Flow, KeyRange, KeyspaceId, Store};
use ringwork_core::module::testing::Draw;
use ringwork_core::module::vnode::{Item, Vnode};
use ringwork_runtime::node::{Node, NodeBuilder};
use std::any::Any;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// A boxed future that stays on this thread.
pub type Later<T> = Pin<Box<dyn Future<Output = T>>>;

/// A service under test.
pub trait Service {
    /// Its name, as in the module.
    fn name(&self) -> &'static str;
    /// Registers the service with a node.
    fn host(&self, builder: NodeBuilder) -> NodeBuilder;
    /// Creates the client interface of a started node. Called after `wait_for_members` has finished for the node.
    fn face(&self, node: &Node) -> Later<Rc<dyn ServiceClient>>;
    /// The bytes that are hashed to route a key.
    fn routing_key(&self, key: &str) -> Vec<u8> {
        key.as_bytes().to_vec()
    }
    /// Whether the service supports [`Operation::Forget`].
    fn forgets(&self) -> bool;
    /// Whether the service supports [`Operation::List`].
    fn lists(&self) -> bool {
        false
    }
    /// The items of one generation of a partition in a store.
    fn items(&self, store: &MemoryStore, partition: Partition, generation: Generation) -> Items;
    /// The same for a service in memory, which has nothing on the disk; `None` for other services.
    fn items_in_memory(
        &self,
        store: &dyn Store,
        partition: Partition,
        generation: Generation,
    ) -> Option<Items> {
        let _ = (store, partition, generation);
        None
    }
    /// Whether its data is lost with a process. Faults then wait until the cluster has recovered from the last one.
    fn is_in_memory(&self) -> bool {
        false
    }
    /// Whether what the service keeps outside of vnodes would outlast the loss of a disk now.
    fn can_lose_a_disk(&self, world: &World) -> bool {
        let _ = world;
        true
    }
    /// The serial of the write that created an item, given as text; `None` if items are not single writes.
    fn serial_of(&self, item: &str) -> Option<u64> {
        let _ = item;
        None
    }
    /// Service-specific requests and their oracle. They are sent in addition to the common requests, and do not affect
    /// the runs of other services.
    fn own(&self) -> Option<Rc<dyn OwnRequests>> {
        None
    }
    /// The clients of a workload. They replace the clients that send the common requests.
    fn clients(&self) -> Option<Rc<dyn Clients>> {
        None
    }
    /// Whether read repair covers an item, given as text. If not, only anti-entropy repairs it.
    fn is_mended_by_reads(&self, item: &str) -> bool {
        let _ = item;
        true
    }
}

/// Items of a replica: by routing key, then by the item's own key, each as text.
pub type Items = BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, String>>;

/// The client interface of one node.
pub trait ServiceClient {
    /// Performs a request with the timeout `within`. The answer may take slightly longer.
    fn perform(&self, operation: Operation, within: Duration) -> Later<Outcome>;

    /// Performs the service-specific request with this number and records its outcome. Returns text for the trace.
    fn perform_own(&self, number: usize, within: Duration) -> Later<String> {
        let _ = within;
        Box::pin(async move { format!("#{number} is no request of this service's own") })
    }

    /// The handle through which a workload's clients call the module.
    fn calls(&self) -> Option<Rc<dyn Any>> {
        None
    }
}

#[doc(hidden)]
#[deprecated(note = "use ServiceClient")]
pub use ServiceClient as Face;

/// The clients of a workload.
pub trait Clients {
    /// Runs once the cluster has formed, before the clients and the faults begin.
    #[doc(hidden)]
    fn prepare(&self, _: &Rc<World>) -> Later<()> {
        Box::pin(async {})
    }
    /// Starts the clients. They end when `stopped` is true.
    fn start(&self, world: &Rc<World>, stopped: &Rc<Cell<bool>>) -> Vec<JoinHandle<()>>;
    /// Runs the final check after all faults have ended.
    fn check(&self, world: &Rc<World>) -> Later<()>;
    /// What may keep the cluster from healing, as lines that are added to the violation.
    #[doc(hidden)]
    fn obstacles(&self, _: &Rc<World>) -> Later<String> {
        Box::pin(async { String::new() })
    }
}

/// A service-specific request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OwnRequest {
    /// The key. The common requests do not use it.
    pub key: String,
    /// The kind of request, as named by the service.
    pub what: &'static str,
    /// A random number for all further choices.
    pub dice: u64,
}

/// The start of a service-specific request.
#[derive(Clone, Debug)]
pub struct OwnBeginning {
    /// The request.
    pub request: OwnRequest,
    /// The node that received it.
    pub node: u8,
    /// The start time, measured from the start of the run.
    pub at: Duration,
    /// The key's primaries at that time, in that node's view.
    pub primaries: Vec<String>,
}

/// Generates service-specific requests, records their outcomes and checks them. The simulator does not interpret them.
pub trait OwnRequests {
    /// Draws a client's next request.
    fn next(&self, draw: &mut Draw) -> OwnRequest;
    /// For each key, a request that reads all its replicas. The final check sends these to every node.
    fn last_looks(&self) -> Vec<OwnRequest>;
    /// Records the start of a request and returns its number.
    fn begun(&self, beginning: OwnBeginning) -> usize;
    /// Records when a request ended for its client, with any outcome, and since when all nodes had seen each other up.
    fn ended(&self, number: usize, at: Duration, all_up_since: Option<Duration>);
    /// Checks that all outcomes so far are consistent.
    fn holds(&self) -> Result<(), String>;
    /// Checks all outcomes after the faults have ended. Also called after each round of final reads, to see whether
    /// they agree yet.
    fn held(&self, history: &History) -> Result<(), String>;
}

/// [`Service::items`] of a module.
pub fn items_of<V: Vnode>(store: &MemoryStore, partition: Partition, generation: Generation) -> Items {
    items_in::<V>(store, partition, generation)
}

pub(crate) fn items_in<V: Vnode>(store: &dyn Store, partition: Partition, generation: Generation) -> Items {
    let mut items = Items::new();
    let keyspace = KeyspaceId::Vnode { service: V::SERVICE.to_owned(), partition, generation };
    let opened = store.open(&keyspace).unwrap();
    V::fold(&Snapshot::of(&opened.tree), &KeyRange::all(), &mut |item: V::Item| {
        let of_key: &mut BTreeMap<Vec<u8>, String> = items.entry(item.routing_key().to_vec()).or_default();
        of_key.insert(item.key(), format!("{item:?}"));
        Flow::Continue(())
    })
    .unwrap();
    items
}
