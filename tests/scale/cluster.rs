//! A simulated cluster as its operator and its clients see it.

use crate::client::{Client, KINDS, Kind, Record};
use futures_util::future::join_all;
use ringwork_core::gossip::detector::Availability;
use ringwork_platform::metrics::Metrics;
use ringwork_runtime::node::{Node, NodeCore};
use ringwork_sim::internal::Fleet;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

pub(crate) const VALUE_BYTES: usize = 100;
/// Up to 256 nodes can wait to join.
const JOINS_AT_A_TIME: u16 = 255;
const LOOK_EVERY: Duration = Duration::from_millis(250);
const SETTLED_WITHIN: Duration = Duration::from_secs(300);

pub(crate) struct Cluster {
    pub(crate) fleet: Rc<Fleet>,
    pub(crate) nodes: Cell<u16>,
    keys: Cell<u64>,
    acknowledged: RefCell<Vec<Record>>,
    /// Why writes were not acknowledged.
    pub(crate) failures: RefCell<Vec<String>>,
}

impl Cluster {
    pub(crate) fn new(fleet: Rc<Fleet>) -> Self {
        let (nodes, keys, acknowledged, failures) = Default::default();
        Self { fleet, nodes, keys, acknowledged, failures }
    }

    pub(crate) fn serving(&self) -> Vec<u16> {
        (0..self.nodes.get()).filter(|number| self.fleet.with(*number, |_| ()).is_some()).collect()
    }

    pub(crate) fn each<T>(&self, look: impl Fn(&NodeCore) -> T) -> Vec<T> {
        (0..self.nodes.get()).filter_map(|number| self.fleet.with(number, |node| look(node.core()))).collect()
    }

    pub(crate) async fn until(&self, what: &str, holds: impl AsyncFn() -> bool) {
        let deadline = self.fleet.now() + SETTLED_WITHIN;
        while !holds().await {
            assert!(self.fleet.now() < deadline, "not within {SETTLED_WITHIN:?}: {what}");
            sleep(LOOK_EVERY).await;
        }
    }

    /// Waits until all nodes see each other, and all data is where it belongs.
    pub(crate) async fn settle(&self) {
        let sees_all = |node: &Node| {
            let view = node.core().ring.load();
            let up = view.state().members().filter(|(id, _)| view.availability(*id) == Availability::Up);
            view.incomplete().is_empty() && up.count() == usize::from(self.nodes.get())
        };
        let is_settled = async || {
            self.fleet.with(0, |node| node.administration().ring_status().settled) == Some(true)
                && (0..self.nodes.get()).all(|number| self.fleet.with(number, sees_all) == Some(true))
        };
        self.until("the cluster settles", is_settled).await;
    }

    pub(crate) async fn grow_to(&self, nodes: u16) {
        while self.nodes.get() < nodes {
            let (first, end) = (self.nodes.get(), nodes.min(self.nodes.get() + JOINS_AT_A_TIME));
            (first..end).for_each(|number| self.fleet.start(number));
            self.nodes.set(end);

            let joins = usize::from(end - first.max(1));
            let commit = async || {
                let operator = self.fleet.with(0, Node::administration)?;
                let commit = async move {
                    (operator.cluster_status().staged.len() == joins).then_some(())?;
                    operator.plan().await.ok().filter(|plan| plan.changes.len() == joins)?;
                    operator.commit().await.ok()
                };
                self.fleet.inside(0, commit).await?
            };
            self.until("the joins are committed", async || commit().await.is_some()).await;
            self.until("the commit is known", async || self.each(NodeCore::is_outside).iter().all(|it| !it))
                .await;
            self.settle().await;
        }
    }

    /// The number of groups that each node leads.
    pub(crate) fn leaderships(&self) -> Vec<u32> {
        self.each(|node| {
            let mut metrics = Metrics::default();
            node.entity_hooks().unwrap().health.add_metrics(&mut metrics);
            let text = metrics.text();
            text.lines()
                .find_map(|line| line.strip_prefix("ringwork_entity_groups_led ")?.parse().ok())
                .unwrap()
        })
    }

    /// `None` if the node does not serve, or ends first.
    pub(crate) async fn at<T: 'static>(
        &self,
        node: u16,
        work: impl AsyncFnOnce(Client) -> T + 'static,
    ) -> Option<T> {
        let client = self.fleet.with(node, Client::of)?;
        self.fleet.inside(node, async { work(client).await }).await
    }

    pub(crate) fn new_record(&self, kind: Kind, bytes: usize) -> Record {
        Record { kind, key: format!("k{:07}", self.keys.replace(self.keys.get() + 1)), bytes }
    }

    pub(crate) async fn write(&self, node: u16, record: Record) {
        match self.at(node, async |client| (client.write(&record).await, record)).await {
            Some((Ok(()), record)) => self.acknowledged.borrow_mut().push(record),
            // Its client would go to another node.
            Some(_) if self.fleet.with(node, |_| ()).is_none() => {}
            Some((Err(error), record)) => {
                self.failures.borrow_mut().push(format!("{record:?} at n{node}: {error}"))
            }
            None => {}
        }
    }

    pub(crate) async fn check(&self, node: u16, record: Record) {
        let (text, record) = self
            .at(node, async |client| (client.read(&record).await.map(|(text, _)| text), record))
            .await
            .unwrap();
        assert_eq!(text.map_err(|error| error.to_string()), Ok(record.text()), "{record:?} at n{node}");
    }

    /// Runs a client at each node that serves.
    pub(crate) async fn everywhere(&self, client: impl AsyncFn(u16)) {
        join_all(self.serving().into_iter().map(|node| client(node))).await;
    }

    /// Each node takes a write of each module in a second, until `work` ends.
    pub(crate) async fn under_load<T>(&self, work: impl Future<Output = T>) -> T {
        let has_ended = Cell::new(false);
        let load = self.everywhere(async |node| {
            for kind in KINDS.into_iter().cycle().take_while(|_| !has_ended.get()) {
                sleep(Duration::from_millis(300 + u64::from(node % 60))).await;
                self.write(node, self.new_record(kind, VALUE_BYTES)).await;
            }
        });
        tokio::join!(async { (work.await, has_ended.set(true)).0 }, load).0
    }

    /// Reads all that was acknowledged.
    pub(crate) async fn check_all(&self) {
        let unread = RefCell::new(self.acknowledged.borrow().clone());
        let next = || unread.borrow_mut().pop();
        self.everywhere(async |node| {
            while let Some(record) = next() {
                self.check(node, record).await;
            }
        })
        .await;
    }

    pub(crate) async fn query(&self, kind: Kind, most: usize) -> Vec<String> {
        self.at(0, async move |client| client.query(kind, most).await).await.unwrap().unwrap()
    }

    pub(crate) async fn check_indexes(&self) {
        for kind in [Kind::Kv, Kind::Entity] {
            let found = BTreeSet::from_iter(self.query(kind, u32::MAX as usize).await);
            let acknowledged = self.acknowledged.borrow();
            let missing = acknowledged.iter().find(|it| it.kind == kind && !found.contains(&it.key));
            assert!(missing.is_none(), "the index lacks {missing:?}");
        }
    }
}
