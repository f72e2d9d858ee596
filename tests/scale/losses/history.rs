//! The clients of one run, and what they have been promised.

use crate::client::{Client, KINDS, Kind, Record};

use ringwork_cluster::operator::safety::{self, Safety};
use ringwork_core::gossip::detector::Availability;
use ringwork_core::internal::Draw;
use ringwork_runtime::node::NodeCore;
use ringwork_sim::internal::Fleet;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Part of the message about a read or a list that lacks an acknowledged write.
pub(crate) const WRONG: &str = "a wrong answer";

const VALUE_BYTES: usize = 20;
const REQUEST_WITHIN: Duration = Duration::from_millis(500);
const POLL: Duration = Duration::from_millis(250);
const PATIENCE: Duration = Duration::from_secs(180);

pub(crate) struct History {
    pub(crate) fleet: Rc<Fleet>,
    pub(crate) nodes: Cell<u16>,
    pub(crate) copies: Cell<usize>,
    draw: RefCell<Draw>,
    keys: Cell<u64>,
    acknowledged: RefCell<Vec<Record>>,
    /// Each request of the load holds it for reading.
    requests: tokio::sync::RwLock<()>,
    /// The load does not ask these nodes.
    avoided: RefCell<Vec<u16>>,
    /// A node that may be cut off, and the writes that it has acknowledged. With a sloppy quorum it stores all their
    /// copies itself, so the others can read them only after the handoff.
    isolated: RefCell<Option<(u16, Vec<Record>)>>,
}

impl History {
    pub(crate) fn new(fleet: Rc<Fleet>, seed: u64) -> Self {
        println!("seed {seed}");
        let (nodes, copies, keys, acknowledged, requests, avoided) = Default::default();
        Self {
            fleet,
            nodes,
            copies,
            draw: Draw::from_seed(seed).into(),
            keys,
            acknowledged,
            requests,
            avoided,
            isolated: RefCell::default(),
        }
    }

    pub(crate) fn note(&self, what: &str) {
        println!(
            "{:>8.1?} {} nodes, {} copies: {what}",
            self.fleet.now(),
            self.nodes.get(),
            self.copies.get()
        );
    }

    pub(crate) fn below(&self, limit: usize) -> usize {
        self.draw.borrow_mut().below(limit.max(1) as u64) as usize
    }

    pub(crate) fn any_node(&self) -> u16 {
        self.below(self.nodes.get().into()) as u16
    }

    pub(crate) async fn pause_up_to(&self, milliseconds: usize) {
        sleep(Duration::from_millis(1 + self.below(milliseconds) as u64)).await;
    }

    /// Repeats an attempt until it succeeds.
    pub(crate) async fn until<T>(&self, attempt: impl AsyncFn() -> Result<T, String>) -> T {
        let deadline = self.fleet.now() + PATIENCE;
        loop {
            match attempt().await {
                Ok(result) => return result,
                Err(why) => assert!(self.fleet.now() < deadline, "after {PATIENCE:?}: {why}"),
            }
            sleep(POLL).await;
        }
    }

    fn absence(&self, node: u16) -> String {
        format!("n{node} does not serve: {:?}", self.fleet.ending(node))
    }

    pub(crate) async fn operate<T: 'static, E: ToString + 'static>(
        &self,
        node: u16,
        command: impl AsyncFnOnce(&NodeCore) -> Result<T, E> + 'static,
    ) -> Result<T, String> {
        let core = self.fleet.with(node, |node| node.core().clone()).ok_or_else(|| self.absence(node))?;
        let answer = self.fleet.inside(node, async move { command(&core).await }).await;
        answer.ok_or_else(|| self.absence(node))?.map_err(|error| error.to_string())
    }

    /// As `ringwork wait safe`, but a cluster with too few nodes or copies to spare one passes, too.
    pub(crate) async fn wait_safe(&self) {
        self.wait_safe_at(&Vec::from_iter(0..self.nodes.get())).await;
    }

    pub(crate) async fn wait_safe_at(&self, nodes: &[u16]) {
        let can_spare_one = self.nodes.get() >= 3 && self.copies.get() >= 3;
        let matters =
            move |why: &String| can_spare_one || !(why.contains("only copies") || why.contains("voter"));
        for &node in nodes {
            let check = async move |core: &NodeCore| {
                Safety::of(core).await.obstacles.into_iter().find(matters).map_or(Ok(()), Err)
            };
            self.until(async || self.operate(node, check).await).await;
        }
    }

    pub(crate) async fn at<T: 'static>(
        &self,
        node: u16,
        work: impl AsyncFnOnce(Client) -> crate::client::Outcome<T> + 'static,
    ) -> Result<T, String> {
        let client = self.fleet.with(node, Client::of).ok_or_else(|| self.absence(node))?;
        let answer = self.fleet.inside(node, async { work(client).await }).await;
        answer.ok_or_else(|| self.absence(node))?.map_err(|error| format!("at n{node}: {error}"))
    }

    pub(crate) async fn write(&self, node: u16, kind: Kind) -> Result<(), String> {
        self.write_bytes(node, kind, VALUE_BYTES).await
    }

    pub(crate) async fn write_bytes(&self, node: u16, kind: Kind, bytes: usize) -> Result<(), String> {
        let record = Record { kind, key: format!("k{}", self.keys.replace(self.keys.get() + 1)), bytes };
        let record = self
            .at(node, async |client| timeout(REQUEST_WITHIN, client.write(&record)).await?.map(|()| record))
            .await?;
        match &mut *self.isolated.borrow_mut() {
            Some((isolated, records)) if *isolated == node && kind != Kind::Entity => records.push(record),
            _ => self.acknowledged.borrow_mut().push(record),
        }
        Ok(())
    }

    /// The writes of this node need not be visible until [`Self::end_isolation`].
    pub(crate) fn begin_isolation(&self, node: u16) {
        self.isolated.replace(Some((node, Vec::new())));
    }

    pub(crate) fn end_isolation(&self) {
        self.acknowledged
            .borrow_mut()
            .extend(self.isolated.take().into_iter().flat_map(|(_, records)| records));
    }

    async fn has(&self, node: u16, record: &Record) -> Result<bool, String> {
        let was_cut_off = self.may_lack_a_majority(node);
        let asked = record.clone();
        let (text, is_degraded) =
            self.at(node, async move |client| timeout(REQUEST_WITHIN, client.read(&asked)).await?).await?;

        // A sloppy quorum also answers while the replicas are only down, and says so.
        let has_it = text == record.text();
        if !has_it && is_degraded && (was_cut_off || self.may_lack_a_majority(node)) {
            return Err("most replicas are down".to_owned());
        }
        Ok(has_it)
    }

    /// Whether a node sees so many members as down that they can be half of the replicas of a key.
    fn may_lack_a_majority(&self, node: u16) -> bool {
        let lacks = |core: &NodeCore| {
            let view = core.ring.load();
            2 * view
                .state()
                .members()
                .filter(|(member, _)| view.availability(*member) == Availability::Down)
                .count()
                >= core.copies()
        };
        self.fleet.with(node, |node| lacks(node.core())).unwrap_or(true)
    }

    async fn read(&self, node: u16, record: &Record) -> Result<(), String> {
        assert!(self.has(node, record).await?, "{WRONG} of n{node} for {record:?} at {:?}", self.fleet.now());
        Ok(())
    }

    pub(crate) async fn list(&self, node: u16, kind: Kind) -> Result<(), String> {
        let count = self.acknowledged.borrow().len();
        let found = BTreeSet::from_iter(
            self.at(node, async move |client| timeout(REQUEST_WITHIN, client.query(kind, 1 << 20)).await?)
                .await?,
        );

        let acknowledged = self.acknowledged.borrow();
        let missing =
            acknowledged[..count].iter().find(|record| record.kind == kind && !found.contains(&record.key));
        assert!(
            missing.is_none(),
            "{WRONG}: the list of n{node} lacks {missing:?} at {:?}",
            self.fleet.now()
        );
        Ok(())
    }

    /// Writes, reads and lists at random nodes, without end. Each module has a client of its own, so that one which
    /// waits does not hold up the others.
    pub(crate) async fn load(&self) {
        self.load_with_pauses(300).await;
    }

    /// Keeps the load away from these nodes, and waits for the requests that are under way.
    pub(crate) async fn avoid(&self, nodes: &[u16]) {
        self.avoided.replace(nodes.to_vec());
        drop(self.requests.write().await);
    }

    pub(crate) async fn load_with_pauses(&self, pause_ms_max: usize) {
        let client = async |kind| loop {
            self.pause_up_to(pause_ms_max).await;
            let _running = self.requests.read().await;
            let node = self.any_node();
            if !self.avoided.borrow().contains(&node) {
                let _ = self.request(node, kind).await;
            }
        };
        futures_util::future::join_all(KINDS.map(&client)).await;
    }

    async fn request(&self, node: u16, kind: Kind) -> Result<(), String> {
        let span = if self.below(2) == 0 { 6 } else { self.acknowledged.borrow().len() };
        let record = self
            .acknowledged
            .borrow()
            .iter()
            .rev()
            .skip(self.below(span))
            .find(|it| it.kind == kind)
            .cloned();
        match (self.below(12), record) {
            (0, _) if kind != Kind::Chat => self.list(node, kind).await,
            (4.., Some(record)) => self.read(node, &record).await,
            _ => self.write(node, kind).await,
        }
    }

    /// Everything must be served by this node.
    pub(crate) async fn check_all(&self, node: u16) {
        let records = self.acknowledged.borrow().clone();
        for record in &records {
            self.until(async || self.read(node, record).await).await;
        }
        for kind in [Kind::Kv, Kind::Entity] {
            self.until(async || self.list(node, kind).await).await;
        }
        for kind in KINDS {
            self.until(async || self.write(node, kind).await).await;
        }
    }

    /// Reads everything, accepts the loss, and forgets the writes that are gone. Only keys that were refused may be.
    pub(crate) async fn accept_loss(&self) {
        let _paused = self.requests.write().await;
        let records = self.acknowledged.take();
        let reads =
            futures_util::future::join_all(records.iter().map(|record| self.read(self.any_node(), record)))
                .await;

        let node = self.any_node();
        let lost =
            self.until(async || self.operate(node, async |core| safety::accept_loss(core).await).await).await;
        let groups = self
            .until(async || self.at(node, async |client| Ok(client.notes.recover_groups().await?)).await)
            .await;
        self.note(&format!("accepted: {lost:?}, and {groups} groups"));
        self.wait_safe().await;

        for (record, read) in records.into_iter().zip(reads) {
            if self.until(async || self.has(node, &record).await).await {
                self.acknowledged.borrow_mut().push(record);
            } else {
                let is_reported = if record.kind == Kind::Entity { groups > 0 } else { !lost.is_empty() };
                assert!(
                    read.is_err() && is_reported,
                    "{WRONG}: {record:?} is gone, and no loss was reported"
                );
            }
        }
    }
}
