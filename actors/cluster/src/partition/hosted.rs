//! A service without its type parameter: the interface for the node, the ring manager, transfers and requests from
//! other nodes. This module decides nothing; the vnode master, the vnodes and `items` do the work.

use crate::partition::anti_entropy;
use crate::partition::items::{self, Collecting, MergedItems, ScanRange, Scanned};
use crate::partition::linked::LinkedService;
use crate::partition::remote::{PageHead, RequestHead, RootsAsked, TreesAsked};
use crate::partition::service_core::ServiceCore;
use crate::partition::vnode::{Fetched, HandoffTask, Marking};
use crate::partition::vnode_master::{HeldBack, MasterMessage};
use bytes::Bytes;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::handoff::dirty::Change;
use ringwork_core::ids::{Generation, NodeId, Partition};
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::vnode::Vnode;
use ringwork_net::Responder;
use ringwork_platform::post::Later;
use ringwork_platform::time::Moment;
use serde::Serialize;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Status of one service.
#[derive(Clone, Debug, Serialize, schemars::JsonSchema)]
pub struct ServiceCensus {
    /// Its name.
    pub service: &'static str,
    /// Number of running vnodes.
    pub vnodes_running: usize,
    /// Number of requests on their way to them.
    pub requests_waiting: usize,
}

/// The services of a node, by name.
pub type Services = Arc<Vec<Arc<dyn HostedService>>>;

/// A service as a trait object, whatever its module is. If a reply never comes, the task counts as failed.
pub trait HostedService: Send + Sync {
    /// Its name.
    fn name(&self) -> &'static str;
    /// Status of the service.
    fn census(&self) -> ServiceCensus;
    /// Stops all vnodes cleanly.
    fn stop(&self) -> Later<()>;
    /// Whether a replica on `holder` still lacks a late copy that was queued up to this time.
    fn has_late_copies(&self, holder: NodeId, up_to: Moment) -> bool;
    /// Its interface for links to other clusters.
    fn linked(&self) -> Arc<dyn LinkedService>;

    /// Returns those partitions that are empty, and holds back requests to them until `thaw`.
    fn freeze(&self, partitions: Vec<Partition>) -> Later<BTreeSet<Partition>>;
    /// Continues with the requests that were held back.
    fn thaw(&self, partitions: Vec<Partition>);
    /// This node has become the holder of these partitions.
    fn on_acquired(&self, partitions: Vec<Partition>);
    /// Holds back everything that would change the partition, until `thaw`. With `running`, the vnode is started first
    /// if it does not run.
    fn hold(&self, partition: Partition, running: bool) -> Later<Option<HeldBack>>;
    /// Continues after `hold`, with another data generation.
    fn reopen(&self, partition: Partition) -> Later<()>;

    /// Marks every key that changes from now on.
    fn mark(&self, partition: Partition, anew: bool) -> Later<Option<Marking>>;
    /// Reads changed keys. The inner `None` means that changes are no longer marked.
    fn fetch(
        &self,
        partition: Partition,
        items_max: usize,
        bytes_max: usize,
    ) -> Later<Option<Option<Fetched>>>;
    /// The new owner has these keys. Returns the same as `fetch`.
    fn clean(&self, partition: Partition, keys: Vec<(Vec<u8>, Change)>) -> Later<Option<Option<usize>>>;
    /// Stops marking changes.
    fn forget(&self, partition: Partition);

    /// Reads a part of a fold, on the worker pool.
    fn scan(&self, snapshot: Arc<Snapshot>, range: ScanRange) -> Later<Result<Scanned, String>>;
    /// Merges items into the vnode that serves the partition.
    fn merge(&self, partition: Partition, ownership: Ownership, items: Vec<Bytes>) -> Later<MergedItems>;
    /// Opens a generation that is not served, in order to merge items into it.
    fn collect(
        &self,
        partition: Partition,
        generation: Generation,
    ) -> Later<Result<Box<dyn Collecting>, String>>;

    /// Serves a request from another node.
    fn serve(&self, head: RequestHead, payload: &[u8], deadline: Moment, respond: Responder);
    /// Serves a page of a listing to another node.
    fn serve_page(&self, head: PageHead, payload: &[u8], deadline: Moment, respond: Responder);
    /// Answers a question about hash trees from another node.
    fn compare(&self, asked: TreesAsked, respond: Responder);
    /// Answers a root comparison from another node.
    fn roots(&self, asked: RootsAsked, respond: Responder);
}

/// The service of module `V`.
pub struct Hosting<V: Vnode>(pub Arc<ServiceCore<V>>);

impl<V: Vnode> Hosting<V> {
    fn tell(&self, message: MasterMessage<V>) {
        self.0.tell_master(message);
    }

    /// Starts the vnode of a partition if it does not run. Returns whether it runs.
    pub(crate) fn run(&self, partition: Partition) -> Later<bool> {
        let (done, runs) = oneshot::channel();
        self.tell(MasterMessage::Run(partition, done));
        Box::pin(async move { runs.await.unwrap_or(false) })
    }

    /// Sends a task to the vnode, if it runs.
    fn post(&self, partition: Partition, task: HandoffTask) {
        self.0.routes.find(partition, |postbox| {
            if let Some(postbox) = postbox {
                postbox.post_control(task);
            }
        });
    }

    /// The same, and returns its answer.
    fn give<T: 'static>(
        &self,
        partition: Partition,
        task: HandoffTask,
        answer: oneshot::Receiver<T>,
    ) -> Later<Option<T>> {
        self.post(partition, task);
        Box::pin(async move { answer.await.ok() })
    }
}

impl<V: Vnode> HostedService for Hosting<V> {
    fn name(&self) -> &'static str {
        V::SERVICE
    }

    fn census(&self) -> ServiceCensus {
        let (vnodes_running, requests_waiting) = self.0.routes.census();
        ServiceCensus { service: V::SERVICE, vnodes_running, requests_waiting }
    }

    fn has_late_copies(&self, holder: NodeId, up_to: Moment) -> bool {
        self.0.has_late_copies(holder, up_to)
    }

    fn linked(&self) -> Arc<dyn LinkedService> {
        Arc::new(Self(self.0.clone()))
    }

    fn stop(&self) -> Later<()> {
        let (done, stopped) = oneshot::channel();
        self.tell(MasterMessage::StopAll(done));
        Box::pin(async move {
            let _ = stopped.await;
        })
    }

    fn freeze(&self, partitions: Vec<Partition>) -> Later<BTreeSet<Partition>> {
        let (done, empty) = oneshot::channel();
        self.tell(MasterMessage::Freeze(partitions, done));
        // Without an answer, none of the partitions counts as empty.
        Box::pin(async move { empty.await.unwrap_or_default() })
    }

    fn thaw(&self, partitions: Vec<Partition>) {
        self.tell(MasterMessage::Thaw(partitions));
    }

    fn on_acquired(&self, partitions: Vec<Partition>) {
        for partition in partitions.iter().copied().filter(|_| V::OUTBOX.is_some()) {
            self.0.due_jobs.note(partition, 0);
            self.post(partition, HandoffTask::Came);
        }
        if V::starts_early(&self.0.config) {
            partitions.into_iter().for_each(|partition| self.tell(MasterMessage::Ensure(partition)));
        }
    }

    fn hold(&self, partition: Partition, running: bool) -> Later<Option<HeldBack>> {
        let service = Self(self.0.clone());
        Box::pin(async move {
            if running && !service.run(partition).await {
                return None;
            }
            let (done, held) = oneshot::channel();
            service.tell(MasterMessage::Hold(partition, done));
            held.await.ok().flatten()
        })
    }

    fn reopen(&self, partition: Partition) -> Later<()> {
        let (done, reopened) = oneshot::channel();
        self.tell(MasterMessage::Reopen(partition, done));
        let service = self.0.clone();
        Box::pin(async move {
            let _ = reopened.await;
            if V::OUTBOX.is_some() {
                service.due_jobs.note(partition, 0);
            }
        })
    }

    fn mark(&self, partition: Partition, anew: bool) -> Later<Option<Marking>> {
        let service = Self(self.0.clone());
        Box::pin(async move {
            if !service.run(partition).await {
                return None;
            }
            let (done, marking) = oneshot::channel();
            service.give(partition, HandoffTask::Mark { anew, done }, marking).await
        })
    }

    fn fetch(
        &self,
        partition: Partition,
        items_max: usize,
        bytes_max: usize,
    ) -> Later<Option<Option<Fetched>>> {
        let (done, fetched) = oneshot::channel();
        self.give(partition, HandoffTask::Fetch { items_max, bytes_max, done }, fetched)
    }

    fn clean(&self, partition: Partition, keys: Vec<(Vec<u8>, Change)>) -> Later<Option<Option<usize>>> {
        let (done, waiting) = oneshot::channel();
        self.give(partition, HandoffTask::Clean { keys, done }, waiting)
    }

    fn forget(&self, partition: Partition) {
        self.post(partition, HandoffTask::Forget);
    }

    fn scan(&self, snapshot: Arc<Snapshot>, range: ScanRange) -> Later<Result<Scanned, String>> {
        Box::pin(items::scan(self.0.clone(), snapshot, range))
    }

    fn merge(&self, partition: Partition, ownership: Ownership, items: Vec<Bytes>) -> Later<MergedItems> {
        Box::pin(items::merge(self.0.clone(), partition, ownership, items))
    }

    fn collect(
        &self,
        partition: Partition,
        generation: Generation,
    ) -> Later<Result<Box<dyn Collecting>, String>> {
        Box::pin(items::collect(self.0.clone(), partition, generation))
    }

    fn serve(&self, head: RequestHead, payload: &[u8], deadline: Moment, respond: Responder) {
        self.0.serve(head, payload, deadline, respond);
    }

    fn serve_page(&self, head: PageHead, payload: &[u8], deadline: Moment, respond: Responder) {
        self.0.serve_page(head, payload, deadline, respond);
    }

    fn compare(&self, asked: TreesAsked, respond: Responder) {
        anti_entropy::serve_question(self.0.clone(), asked, respond);
    }

    fn roots(&self, asked: RootsAsked, respond: Responder) {
        anti_entropy::serve_roots(self.0.clone(), asked, respond);
    }
}
