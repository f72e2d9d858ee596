//! Asks for the verdicts as the commands and probes do, and tests what each one predicts.

use super::release::{Calls, Get, LEDGER, Set};
use crate::automation::Orchestrator;
use crate::client::{KINDS, Kind, Record};
use futures_util::future::try_join_all;
use ringwork_cluster::context::troubles;
use ringwork_cluster::operator::safety::{self, Safety};
use ringwork_cluster::operator::sparing;
use ringwork_core::cluster::membership::Status;
use ringwork_runtime::node::{Node, NodeCore};
use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub(super) const DOCTOR_IS_WRONG: &str = "doctor finds no problem";
pub(super) const SAFE_IS_WRONG: &str = "wait safe has passed";
pub(super) const SPARED_IS_WRONG: &str = "wait spared has passed";
pub(super) const READY_IS_WRONG: &str = "is ready and serves nothing";
pub(super) const SETTLED_IS_WRONG: &str = "is settled although";
pub(super) const NOT_ROUTED_ROUND: &str = "one broken link stops requests";

/// A connection breaks after 5 s of silence. Dialling it again, and a tunnel, may take 3 s each.
const NOTICED_WITHIN: Duration = Duration::from_secs(20);
const GREEN_WITHIN: Duration = Duration::from_secs(90);
/// Gossip spreads the reports of the members in this time.
const GOSSIP_WITHIN: Duration = Duration::from_secs(5);
const REQUEST_WITHIN: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(500);
/// More than passes a link with a wrong MTU.
const VALUE_BYTES: usize = 2000;
/// For each node and module.
const KEYS_TRIED: usize = 3;

pub(super) struct Oracle<'a> {
    cluster: &'a Orchestrator,
    keys: Cell<u64>,
}

impl<'a> Oracle<'a> {
    pub(super) fn new(cluster: &'a Orchestrator) -> Self {
        Self { cluster, keys: Cell::new(0) }
    }

    pub(super) fn new_key(&self) -> String {
        format!("tried{}", self.keys.replace(self.keys.get() + 1))
    }

    /// Repeats an attempt until it succeeds or the time is over.
    pub(super) async fn within(
        &self,
        limit: Duration,
        attempt: impl AsyncFn() -> Result<(), String>,
    ) -> Result<(), String> {
        let deadline = self.cluster.fleet().now() + limit;
        loop {
            match attempt().await {
                Err(_) if self.cluster.fleet().now() < deadline => sleep(POLL).await,
                result => return result,
            }
        }
    }

    async fn ask(
        &self,
        node: u16,
        verdict: impl AsyncFnOnce(&NodeCore) -> Option<String> + 'static,
    ) -> Result<(), String> {
        let asked = async |core: &NodeCore| Ok::<_, Infallible>(verdict(core).await);
        self.cluster.history.operate(node, asked).await?.map_or(Ok(()), Err)
    }

    /// The error has all problems.
    pub(super) async fn doctor(&self, node: u16) -> Result<(), String> {
        let problems = async |core: &NodeCore| {
            let problems = safety::examine(core).await.into_iter().filter(|finding| finding.is_problem);
            problems.map(|finding| finding.text).reduce(|all, next| format!("{all}; {next}"))
        };
        self.ask(node, problems).await
    }

    pub(super) async fn safe(&self, node: u16) -> Result<(), String> {
        self.ask(node, async |core: &NodeCore| Safety::of(core).await.obstacles.into_iter().next()).await
    }

    async fn ready(&self, node: u16) -> Result<(), String> {
        self.ask(node, async |core: &NodeCore| troubles::why_not_ready(core).map(str::to_owned)).await
    }

    /// The probe `/health/safe`.
    pub(super) async fn is_back(&self, node: u16) -> Result<(), String> {
        self.ready(node).await?;
        self.ask(node, async |core: &NodeCore| safety::obstacle_since_start(core).await).await
    }

    fn is_settled(&self, node: u16) -> bool {
        self.cluster.fleet().with(node, |node| node.administration().ring_status().settled) == Some(true)
    }

    /// Writes a new key and reads it back. Returns whether the read was degraded.
    async fn try_key(&self, node: u16, kind: Kind) -> Result<bool, String> {
        let record = Record { kind, key: self.new_key(), bytes: VALUE_BYTES };
        let tried = self.cluster.history.at(node, async move |client| {
            timeout(REQUEST_WITHIN, client.write(&record)).await??;
            let (text, is_degraded) = timeout(REQUEST_WITHIN, client.read(&record)).await??;
            assert!(is_degraded || text == record.text(), "{record:?} is not read back");
            Ok(is_degraded)
        });
        tried.await.map_err(|error| format!("{kind:?} {error}"))
    }

    /// Writes the key of an actor module if there is a text, and reads it. Degraded reads of actors are errors.
    pub(super) async fn call<const MODULE: usize>(
        &self,
        node: u16,
        key: String,
        text: Option<String>,
    ) -> Result<Option<String>, String> {
        let fleet = self.cluster.fleet();
        let calls: Calls<MODULE> =
            fleet.with(node, Node::service).flatten().ok_or("the module does not run")?;
        let called = fleet.inside(node, async move {
            let actor = calls.at(key).within(REQUEST_WITHIN);
            if let Some(text) = text {
                actor.send(Set(text)).await?;
            }
            actor.send(Get).await
        });
        called.await.ok_or("the node has ended")?.map_err(|error| format!("an actor at n{node}: {error}"))
    }

    /// Whether all modules can be written, and read undegraded, through all nodes that run.
    async fn all_is_served(&self) -> Result<(), String> {
        let through = async |node| {
            for _ in 0..KEYS_TRIED {
                for kind in KINDS {
                    if self.try_key(node, kind).await? {
                        return Err(format!("a read of {kind:?} at n{node} is degraded"));
                    }
                }
                self.call::<LEDGER>(node, self.new_key(), Some("x".repeat(VALUE_BYTES))).await?;
            }
            Ok(())
        };
        try_join_all(self.cluster.running().into_iter().map(&through)).await.map(drop)
    }

    /// Whether each node is ready, and serves the modules that stay available in a network partition.
    pub(super) async fn all_are_ready_and_serve(&self) -> Result<(), String> {
        let through = async |node| {
            for kind in [Kind::Chat, Kind::Kv].repeat(KEYS_TRIED) {
                self.try_key(node, kind).await?;
            }
            self.ready(node).await
        };
        try_join_all(self.cluster.running().into_iter().map(&through)).await.map(drop)
    }

    pub(super) fn has_tunnel(&self, node: u16) -> Result<(), String> {
        let has_one = self.cluster.fleet().with(node, |node| !troubles::tunnelled(node.core()).is_empty());
        (has_one == Some(true)).then_some(()).ok_or(format!("n{node} has no tunnel"))
    }

    pub(super) async fn assert_all_is_served(&self, claim: &str) {
        let served = self.within(NOTICED_WITHIN, async || self.all_is_served().await).await;
        assert!(served.is_ok(), "{claim}: {served:?}");
    }

    /// Tests each verdict that is green now. One may lag behind a new fault, but only until that is noticed.
    pub(super) async fn test_verdicts(&self) {
        let asked = self.cluster.any(1)[0];
        let doctor_is_right = async || match self.doctor(asked).await {
            Ok(()) => self.all_is_served().await,
            Err(_) => Ok(()),
        };
        let tested = self.within(NOTICED_WITHIN, doctor_is_right).await;
        assert!(tested.is_ok(), "{DOCTOR_IS_WRONG} at n{asked}: {tested:?}");

        for node in self.cluster.running() {
            // Only the modules that stay available on each side of a partition can be expected of one node.
            let ready_is_right = async || {
                for kind in [Kind::Chat, Kind::Kv].repeat(KEYS_TRIED) {
                    if self.ready(node).await.is_ok() {
                        self.try_key(node, kind).await?;
                    }
                }
                Ok(())
            };
            let tested = self.within(NOTICED_WITHIN, ready_is_right).await;
            assert!(tested.is_ok(), "n{node} {READY_IS_WRONG}: {tested:?}");
        }

        if self.safe(asked).await.is_ok() {
            self.test_stop(self.cluster.any(1)[0]).await;
        }
    }

    /// Stops a node as soon as `wait spared` passes there.
    pub(super) async fn test_spared(&self, node: u16) {
        let is_spared =
            async || self.ask(node, async |core: &NodeCore| sparing::obstacle(core, false).await).await;
        if self.within(NOTICED_WITHIN, is_spared).await.is_ok() {
            self.stop_for_a_while(node, SPARED_IS_WRONG).await;
        }
    }

    /// Stops a node after `wait safe` has passed.
    pub(super) async fn test_stop(&self, stopped: u16) {
        self.stop_for_a_while(stopped, SAFE_IS_WRONG).await;
    }

    async fn stop_for_a_while(&self, stopped: u16, claim: &str) {
        self.cluster.history.note(&format!("n{stopped} is stopped"));
        self.cluster.stop_supervising(stopped);
        self.cluster.fleet().stop(stopped).await;
        self.assert_all_is_served(&format!("{claim}, and n{stopped} was stopped")).await;
        self.cluster.start(stopped);
    }

    /// Runs beside a whole script.
    pub(super) async fn watch_settled(&self) {
        let mut wrong_since = None;
        loop {
            sleep(Duration::from_millis(20)).await;
            let state = self.cluster.state(0).filter(|_| self.is_settled(0));
            let Some(state) = state else {
                wrong_since = None;
                continue;
            };
            let leaves =
                state.members().any(|(_, it)| matches!(it.status(), Status::Leaving | Status::Exiting));
            assert!(!leaves, "n0 {SETTLED_IS_WRONG} a member has not left");

            // Members that are down do not count.
            let has_work = |node: &Node| {
                let is_heard = state.status(node.core().id).is_some() && self.hears(0, node.core());
                is_heard && !node.core().ring.load().state().is_settled()
            };
            let busy = self
                .cluster
                .running()
                .into_iter()
                .find(|it| self.cluster.fleet().with(*it, has_work) == Some(true));
            let now = self.cluster.fleet().now();
            wrong_since = busy.map(|_| wrong_since.unwrap_or(now));
            assert!(
                wrong_since.is_none_or(|since| now < since + GOSSIP_WITHIN),
                "n0 {SETTLED_IS_WRONG} {busy:?} has work"
            );
        }
    }

    fn hears(&self, node: u16, other: &NodeCore) -> bool {
        let hears = |node: &Node| node.core().ring.load().can_be_asked("ledger", other.id);
        self.cluster.fleet().with(node, hears) == Some(true)
    }

    /// After the end of all faults. This keeps a verdict from passing the other tests by always being red.
    pub(super) async fn assert_all_turn_green(&self) {
        let are_green = async || {
            for node in self.cluster.running() {
                self.is_back(node).await?;
                self.is_settled(node).then_some(()).ok_or(format!("n{node} is not settled"))?;
            }
            let asked = self.cluster.any(1)[0];
            self.doctor(asked).await?;
            self.safe(asked).await
        };
        let green = self.within(GREEN_WITHIN, are_green).await;
        assert!(green.is_ok(), "a verdict stays red: {green:?}");
    }
}
