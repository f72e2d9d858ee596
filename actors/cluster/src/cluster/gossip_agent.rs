//! The gossip agent: runs core's failure detector and gossip. It owns their timers, passes messages from other nodes to
//! them, and passes their effects to the network and the ring manager. Core decides which members are up, and what is
//! sent to whom. The ring manager decides the cluster state.

use crate::cluster::introduction::{INTRODUCTION_INTERVAL_MS, introduce};
use crate::cluster::ring_manager::{RingManager, RingMessage};
use crate::context::full_disks;
use crate::context::node_core::NodeCore;
use actix::{Actor, Context, Handler};
use bytes::Bytes;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::cluster::membership::{ClusterState, Section, StatePart};
use ringwork_core::gossip::datagram::first_generation;
use ringwork_core::gossip::detector::{Availability, DetectorConfig, DetectorEffect, FailureDetector};
use ringwork_core::gossip::health::{CheckResult, Health, HealthChange, HealthConfig};
use ringwork_core::gossip::spread::{
    Effects, GossipMessage, Peers, Shared, Spread, SpreadConfig, SpreadEffect,
};
use ringwork_core::ids::NodeId;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::wire::codec;
use ringwork_net::families;
use ringwork_net::{Channel, Network};
use ringwork_platform::post::{Postbox, Posted};
use ringwork_platform::spawner::spawn;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;

/// Maximum number of messages from other nodes that wait for the agent. Further ones are dropped, as on a network.
const IN_FLIGHT_MAX: usize = 4096;
/// How often the agent checks its timers.
const TICK: Duration = Duration::from_millis(100);

/// Minimum time between two extra requests for the state of the same node, however many requests show a newer
/// ownership.
const ASK_INTERVAL_MS: u64 = 100;

/// Messages to the agent.
pub enum AgentMessage {
    /// A message from another node's failure detector.
    Datagram(NodeId, Bytes),
    /// A gossip message from another node.
    Gossip(NodeId, Bytes),
    /// A control connection to a node has been opened.
    Connected(NodeId),
    /// All connections to a node are broken.
    Lost(NodeId),
    /// No process listens at the node's address any more.
    Ended(NodeId),
    /// This node knows less than another one: ask it for what differs.
    AskState(NodeId),
    /// A node that this node knows as a member does not know this node.
    Unknown(NodeId),
    /// The ring manager has published another state.
    StateChanged,
    /// Tell all members that this node stops.
    Leave(oneshot::Sender<()>),
}

/// The cluster state with its digests, for gossip.
struct GossipState(Arc<ClusterState>, Vec<u64>);

impl GossipState {
    fn of(state: &Arc<ClusterState>) -> Self {
        Self(state.clone(), state.digests())
    }
}

impl Shared for GossipState {
    type Digest = Vec<u64>;
    type Section = Section;
    type Part = StatePart;

    fn digest(&self) -> Vec<u64> {
        self.1.clone()
    }

    fn sections_differing(&self, theirs: &Vec<u64>) -> Vec<Section> {
        let same = |number: usize| theirs.get(number) == self.1.get(number);
        Section::all().enumerate().filter(|(number, _)| !same(*number)).map(|(_, section)| section).collect()
    }

    fn extract(&self, sections: &[Section]) -> StatePart {
        self.0.part(sections.iter().copied())
    }
}

/// The content of a message in the family [`families::GOSSIP`].
#[derive(Serialize, Deserialize)]
struct Envelope {
    /// The sender's hybrid clock. Every receiver advances its own clock at least to this time.
    time: u64,
    message: GossipMessage<Vec<u64>, StatePart>,
}

/// Sends sections of the state to a node once, outside the regular gossip.
pub(crate) fn send_part(node: &NodeCore, network: &Network, to: NodeId, part: StatePart) {
    let message = GossipMessage::Part { part, versions: None };
    let envelope = Envelope { time: node.hybrid.latest().0, message };
    let encode = |out: &mut Vec<u8>| codec::encode_into(&envelope, out);
    let _ = network.send(to, Channel::Control, families::GOSSIP, families::VERSION, encode);
}

/// A module's own health check.
pub struct HealthCheck {
    /// The name of the module.
    pub service: &'static str,
    /// Returns whether the module is healthy.
    pub check: Box<dyn Fn() -> bool + Send>,
}

struct ScheduledCheck {
    check: HealthCheck,
    health: Health,
    due_ms: Option<u64>,
}

/// The actor that runs the failure detector, the gossip of the cluster state and the health checks.
pub struct GossipAgent {
    node: Arc<NodeCore>,
    network: Network,
    ring_manager: Postbox<RingManager>,
    detector: FailureDetector,
    spread: Spread<GossipState>,
    shared: GossipState,
    members: Vec<NodeId>,
    health: Vec<ScheduledCheck>,
    services_up: BTreeSet<String>,
    me: Option<Postbox<Self>>,
    /// When each node was last asked for its state outside the regular gossip.
    asked: BTreeMap<NodeId, u64>,
    /// When this node last introduced itself to each node.
    introduced: BTreeMap<NodeId, u64>,
    /// Nodes whose times are rejected; each is logged once.
    disbelieved: BTreeSet<NodeId>,
}

impl GossipAgent {
    /// Starts the agent on the calling thread.
    pub fn start(
        node: Arc<NodeCore>,
        network: Network,
        ring_manager: Postbox<RingManager>,
        services_up: BTreeSet<String>,
        checks: Vec<HealthCheck>,
    ) -> std::io::Result<Postbox<Self>> {
        let now_ms = now_ms(&node);
        let seed = || node.randomness.bytes::<8>().map(u64::from_be_bytes);
        let generation = first_generation(node.boot);
        let detector = FailureDetector::new(node.id, generation, seed()?, now_ms, DetectorConfig::default());
        node.completeness.generation.store(generation, Ordering::SeqCst);

        let shared = GossipState::of(node.ring.load().state());
        let spread = Spread::new(now_ms, seed()?, SpreadConfig::default(), &shared);
        let health = checks
            .into_iter()
            .map(|check| ScheduledCheck {
                check,
                health: Health::new(HealthConfig::default()),
                due_ms: Some(now_ms),
            })
            .collect();

        let agent = Self {
            node,
            network,
            ring_manager,
            detector,
            spread,
            shared,
            members: Vec::new(),
            health,
            services_up,
            me: None,
            asked: BTreeMap::new(),
            introduced: BTreeMap::new(),
            disbelieved: BTreeSet::new(),
        };
        Ok(Postbox::start(IN_FLIGHT_MAX, |me| Self { me: Some(me), ..agent }))
    }

    fn carry_out(&mut self, effects: Vec<DetectorEffect>) {
        let mut changed = false;
        for effect in effects {
            match effect {
                DetectorEffect::Send { to, datagram } => {
                    let encode = |out: &mut Vec<u8>| {
                        out.extend_from_slice(&datagram);
                        Ok(())
                    };
                    // As with any datagram, the message is lost if there is no connection.
                    let (family, version) = (families::DETECTOR, families::VERSION);
                    let _ = self.network.send(to, Channel::Control, family, version, encode);
                }
                DetectorEffect::Changed { node, availability, .. } => {
                    changed = true;
                    let name = self.node.name_of(node);
                    match availability {
                        Availability::Up => {
                            tracing::info!(node = %name, "a node is up");
                            self.network.nudge(node);
                        }
                        Availability::Suspect => {
                            tracing::warn!(node = %name, "a node is suspect: it does not answer in time")
                        }
                        Availability::Down => tracing::warn!(node = %name, "a node is down"),
                    }
                }
                DetectorEffect::Renewed { generation } => self.begin_life(generation),
            }
        }

        if changed {
            let available: BTreeMap<NodeId, (u64, Availability)> = self
                .detector
                .members()
                .map(|(node, generation, availability)| (node, (generation, availability)))
                .collect();
            self.ring_manager.post_control(RingMessage::Availability(available));
        }
    }

    /// Other nodes have seen this node as down.
    fn begin_life(&mut self, generation: u64) {
        // This must happen before any node can see this node as up again. From now on no replica here is
        // complete.
        if !planted(Mutant::NoDoubt) {
            self.node.completeness.epoch.fetch_add(1, Ordering::SeqCst);
            self.ring_manager.post_control(RingMessage::Doubt);
        }
        self.node.completeness.generation.store(generation, Ordering::SeqCst);
        self.node.telemetry.taken_for_down.increment();
        tracing::warn!("other nodes had seen this node as down; it is up again");
    }

    fn send_gossip(&mut self, effects: Effects<GossipState>) {
        for effect in effects {
            match effect {
                SpreadEffect::Send { to, message } => {
                    let envelope = Envelope { time: self.node.hybrid.latest().0, message };
                    let encode = |out: &mut Vec<u8>| codec::encode_into(&envelope, out);
                    // Lost if there is no connection. The next exchange sends it again.
                    let (family, version) = (families::GOSSIP, families::VERSION);
                    let _ = self.network.send(to, Channel::Control, family, version, encode);
                }
                SpreadEffect::Merge { from, part, versions } => {
                    let (done, kept) = oneshot::channel();
                    let Some(me) = self.me.clone() else { continue };
                    if self.ring_manager.post(RingMessage::Merge(part, Some(done))).is_err() {
                        self.node.telemetry.datagrams_dropped.increment();
                        continue; // the next exchange sends it again
                    }
                    spawn(async move {
                        if kept.await.is_ok() {
                            me.post_control(MergeNotice { from, versions });
                        }
                    });
                }
            }
        }
    }

    fn ask_state(&mut self, node: NodeId) {
        let now_ms = now_ms(&self.node);
        let asked = self.asked.insert(node, now_ms);
        if asked.is_some_and(|before| now_ms < before + ASK_INTERVAL_MS) {
            self.asked.extend(asked.map(|before| (node, before)));
            return;
        }
        if node != self.node.id {
            let message = GossipMessage::Ask(self.shared.digest());
            self.send_gossip(vec![SpreadEffect::Send { to: node, message }]);
        }
    }

    fn introduce_itself(&mut self, to: NodeId) {
        let now_ms = now_ms(&self.node);
        let before = self.introduced.get(&to);
        if !self.members.contains(&to) || before.is_some_and(|ms| now_ms < ms + INTRODUCTION_INTERVAL_MS) {
            return;
        }
        self.introduced.insert(to, now_ms);
        let node = self.node.clone();
        let network = self.network.clone();
        let ring_manager = self.ring_manager.clone();
        spawn(introduce(node, network, ring_manager, to));
    }

    fn state_changed(&mut self) {
        let view = self.node.ring.load_full();
        if !Arc::ptr_eq(&self.shared.0, view.state()) {
            let GossipState(earlier, digests) = &self.shared;
            self.shared = GossipState(view.state().clone(), view.state().digests_after(earlier, digests));
        }

        let me = self.node.id;
        let members: Vec<NodeId> =
            view.state().members().map(|(node, _)| node).filter(|node| *node != me).collect();
        if members != self.members {
            self.members = members;
            self.asked.retain(|node, _| self.members.contains(node));
            self.introduced.retain(|node, _| self.members.contains(node));
            self.disbelieved.retain(|node| self.members.contains(node));
            self.node.cluster_clock.set_others(&self.members);
            let effects = self.detector.set_members(&self.members);
            self.carry_out(effects);
        }

        self.spread.changed(now_ms(&self.node), &self.shared);
    }

    fn tick(&mut self) {
        self.node.pause_detector.tick(self.node.clock.moment(), self.node.cluster_clock.machine_ms());
        let now_ms = now_ms(&self.node);

        for node in self.node.peers.awaited.take() {
            // A node that is only slow still sends something: replies to other requests, for instance.
            let heard = self.network.last_heard(node);
            if heard.is_some_and(|heard| heard + TICK > self.node.clock.moment()) {
                self.detector.heard(node);
                continue;
            }
            let effects = self.detector.awaited(node);
            self.carry_out(effects);
        }

        let effects = self.detector.tick(now_ms);
        self.carry_out(effects);
        self.update_relayed_nodes();
        self.node.peers.latencies.find_slow_nodes();
        full_disks::tell(&self.node, &self.network);

        if self.spread.next_wakeup_ms() <= now_ms {
            self.spread_state(now_ms);
        }
        self.check_health(now_ms);
        self.node.cluster_clock.poll(&self.network, &self.node.hybrid);
    }

    fn update_relayed_nodes(&mut self) {
        let nodes: BTreeSet<NodeId> = self.detector.heard_by_others().collect();
        let names: Vec<String> = nodes.iter().map(|node| self.node.name_of(*node).to_string()).collect();
        if self.node.peers.detours.set(nodes) {
            match names.is_empty() {
                true => tracing::info!("this node reaches all nodes that are up again"),
                false => tracing::warn!(
                    nodes = names.join(", "),
                    "other nodes reach these, and this one does not; it sends requests to them through others"
                ),
            }
        }
    }

    /// Advances this node's clock at least to the time in a message.
    fn observe_time(&mut self, from: NodeId, time: HybridTime) {
        match self.node.hybrid.observe(time) {
            Ok(()) => drop(self.disbelieved.remove(&from)),
            Err(error) => {
                if self.disbelieved.insert(from) {
                    let name = self.node.name_of(from);
                    tracing::warn!(node = %name, %error, "ignoring the times of a node; set the clocks");
                }
            }
        }
    }

    /// Sends the gossip messages that are due.
    fn spread_state(&mut self, now_ms: u64) {
        let (mut available, mut down) = (Vec::new(), Vec::new());
        for (node, _, availability) in self.detector.members() {
            let connected = self.network.is_connected(node, Channel::Control);
            if connected && availability != Availability::Down { &mut available } else { &mut down }
                .push(node);
        }
        let peers = Peers { available: &available, down: &down };
        let effects = self.spread.tick(now_ms, &self.shared, peers);
        self.send_gossip(effects);
    }

    fn check_health(&mut self, now_ms: u64) {
        let mut changed = false;
        for checked in
            self.health.iter_mut().filter(|checked| checked.due_ms.is_some_and(|due| due <= now_ms))
        {
            let result = match catch_unwind(AssertUnwindSafe(|| (checked.check.check)())) {
                Ok(true) => CheckResult::Passed,
                Ok(false) => CheckResult::Failed,
                Err(_) => CheckResult::Crashed,
            };
            let step = checked.health.checked(now_ms, result);
            checked.due_ms = step.next_check_at_ms;
            let service = checked.check.service;
            match step.change {
                Some(HealthChange::Up) => changed |= self.services_up.insert(service.to_owned()),
                Some(HealthChange::Down) => {
                    tracing::warn!(service, "health check failed; service left out of preference lists");
                    changed |= self.services_up.remove(service);
                }
                None => {}
            }
        }

        if changed {
            self.ring_manager.post_control(RingMessage::Services(self.services_up.clone()));
        }
    }
}

/// The ring manager has merged, stored and published what another node sent.
struct MergeNotice {
    from: NodeId,
    versions: Option<Vec<u64>>,
}

impl Handler<Posted<MergeNotice>> for GossipAgent {
    type Result = ();

    fn handle(&mut self, posted: Posted<MergeNotice>, _: &mut Self::Context) {
        self.state_changed();
        let MergeNotice { from, versions } = posted.message;
        let now_ms = now_ms(&self.node);
        let effects = self.spread.merged(now_ms, from, versions, &self.shared);
        self.send_gossip(effects);
    }
}

fn now_ms(node: &NodeCore) -> u64 {
    node.clock.moment().as_millis() as u64
}

impl Actor for GossipAgent {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.state_changed();
        self.node.ticker.clone().each(TICK, ctx, |agent, _| agent.tick());
    }
}

impl Handler<Posted<AgentMessage>> for GossipAgent {
    type Result = ();

    fn handle(&mut self, posted: Posted<AgentMessage>, _: &mut Self::Context) {
        match posted.message {
            AgentMessage::Datagram(from, bytes) => match self.detector.datagram(from, &bytes) {
                Ok(effects) => self.carry_out(effects),
                Err(error) => {
                    self.node.telemetry.datagrams_refused.increment();
                    tracing::debug!(%error, "a datagram was refused");
                }
            },
            AgentMessage::Gossip(from, bytes) => match codec::decode::<Envelope>(&bytes) {
                Ok(Envelope { time, message }) => {
                    self.observe_time(from, HybridTime(time));
                    let now_ms = now_ms(&self.node);
                    let effects = self.spread.message(now_ms, from, message, &self.shared);
                    self.send_gossip(effects);
                }
                Err(error) => {
                    self.node.telemetry.datagrams_refused.increment();
                    tracing::warn!(%error, "a gossip message was refused");
                }
            },

            AgentMessage::Connected(node) => {
                let effects = self.detector.connected(node);
                self.carry_out(effects);
                self.node.cluster_clock.ask(&self.network, node, &self.node.hybrid);
            }
            AgentMessage::Lost(node) => {
                let effects = self.detector.connection_lost(node);
                self.carry_out(effects);
            }
            AgentMessage::Ended(node) => {
                let effects = self.detector.process_ended(node);
                self.carry_out(effects);
            }

            AgentMessage::AskState(node) => self.ask_state(node),
            AgentMessage::Unknown(node) => self.introduce_itself(node),
            AgentMessage::StateChanged => self.state_changed(),

            AgentMessage::Leave(done) => {
                // Members that get this message act as fallbacks from then on. This node still answers for a moment,
                // without the writes that they take in.
                self.node.completeness.leaving.store(true, Ordering::SeqCst);
                let effects = self.detector.leave();
                self.carry_out(effects);
                let _ = done.send(());
            }
        }
    }
}
