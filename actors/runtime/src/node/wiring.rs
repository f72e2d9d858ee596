//! Dispatches messages from other nodes to the parts of this node that handle them. This module decides which part gets
//! which message family, and what guests may send. It runs on the threads of the connections, so it only posts to
//! mailboxes.

use super::displaced;
use super::old_data::OldDataCheck;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use ringwork_cluster::cluster::automation;
use ringwork_cluster::cluster::claimant;
use ringwork_cluster::cluster::compatibility;
use ringwork_cluster::cluster::founding;
use ringwork_cluster::cluster::gossip_agent::{AgentMessage, GossipAgent};
use ringwork_cluster::cluster::introduction;
use ringwork_cluster::cluster::joining;
use ringwork_cluster::cluster::metadata_manager::{MetadataGossip, MetadataManager};
use ringwork_cluster::cluster::refill_notice;
use ringwork_cluster::cluster::ring_manager::{OwnershipNotice, RingManager, RingMessage};
use ringwork_cluster::context::full_disks;
use ringwork_cluster::context::node_calls::Sent;
use ringwork_cluster::context::node_core::{Ending, HandoffNotice, NodeCore};
use ringwork_cluster::context::reachability;
use ringwork_cluster::partition::hosted::{HostedService, Services};
use ringwork_cluster::partition::relay;
use ringwork_cluster::partition::remote::{
    RootsAsked, TreesAsked, decode_head, decode_page_head, refuse, refuse_page,
};
use ringwork_core::cluster::membership::Status;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::wire::codec;
use ringwork_net::families;
use ringwork_net::{
    Channel, Incoming, LocalHello, MemberCheck, NetworkHandler, Responder, Sender, TransferStream,
};
use ringwork_platform::locks::locked;
use ringwork_platform::post::Postbox;
use ringwork_platform::spawner::spawn;
use ringwork_platform::trace::Cause;
use std::any::Any;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

/// Time limit for a request that carries no deadline.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// How many messages of unknown versions are logged, each once. The bound is needed because guests can send any number
/// of versions.
const UNKNOWN_VERSIONS_LOGGED_MAX: usize = 64;

/// The receivers of messages, while the node runs.
pub(super) struct Parts {
    pub(super) ring_manager: Postbox<RingManager>,
    pub(super) metadata: Postbox<MetadataManager>,
    pub(super) services: Services,
}

impl Parts {
    fn service(&self, name: &str) -> Option<&Arc<dyn HostedService>> {
        self.services.iter().find(|service| service.name() == name)
    }
}

/// Removes the parts from the wiring when dropped. They hold references to the node, which would otherwise never be
/// freed.
struct PartsGuard(Weak<Wiring>);

impl Drop for PartsGuard {
    fn drop(&mut self) {
        if let Some(wiring) = self.0.upgrade() {
            wiring.parts.store(None);
        }
    }
}

/// The network handler of a node: it routes each incoming message to the part that handles it.
pub(crate) struct Wiring {
    node: Arc<NodeCore>,
    old_data: Arc<OldDataCheck>,
    displaced_file: Option<PathBuf>,
    parts: ArcSwapOption<Parts>,
    /// Set when the gossip agent has started, which needs the network.
    pub(crate) agent: OnceLock<Postbox<GossipAgent>>,
    /// Senders of messages with an unknown version; each combination with family and version is logged once.
    unknown_versions: Mutex<BTreeSet<(NodeId, u16, u16)>>,
}

impl Wiring {
    pub(super) fn new(
        node: Arc<NodeCore>,
        old_data: Arc<OldDataCheck>,
        displaced_file: Option<PathBuf>,
    ) -> Self {
        Self {
            node,
            displaced_file,
            old_data,
            parts: ArcSwapOption::default(),
            agent: OnceLock::new(),
            unknown_versions: Mutex::default(),
        }
    }

    pub(super) fn node(&self) -> &Arc<NodeCore> {
        &self.node
    }

    /// Delivers messages to these parts until the returned value is dropped.
    pub(super) fn connect(self: &Arc<Self>, parts: Parts) -> Box<dyn Any + Send + Sync> {
        self.parts.store(Some(Arc::new(parts)));
        Box::new(PartsGuard(Arc::downgrade(self)))
    }

    /// Names of the services that this node runs.
    pub(super) fn service_names(&self) -> BTreeSet<String> {
        let parts = self.parts.load();
        parts
            .iter()
            .flat_map(|parts| parts.services.iter())
            .map(|service| service.name().to_owned())
            .collect()
    }

    fn tell_agent(&self, message: AgentMessage) {
        if let Some(agent) = self.agent.get()
            && agent.post(message).is_err()
        {
            self.node.telemetry.datagrams_dropped.increment();
        }
    }

    fn is_connected(&self, node: NodeId) -> bool {
        let is_open =
            |channel| self.node.network().is_some_and(|network| network.is_connected(node, channel));
        Channel::ALL.into_iter().any(is_open)
    }

    fn traced_vnode_request(&self, incoming: &Incoming, respond: Responder) {
        let Some((id, body)) = incoming.body.split_first_chunk() else { return };
        let request = Some(ringwork_core::ids::RequestId(u64::from_be_bytes(*id)));
        Cause { request, trace: None }.within(|| self.vnode_request(body, respond));
    }

    fn sampled_vnode_request(&self, incoming: &Incoming, respond: Responder) {
        match codec::decode_front::<Cause>(&incoming.body) {
            Ok((cause, length)) => cause.within(|| self.vnode_request(&incoming.body[length..], respond)),
            Err(error) => {
                self.node.telemetry.requests_unreadable.increment();
                refuse(respond, format!("the request cannot be read: {error}"));
            }
        }
    }

    fn vnode_request(&self, body: &[u8], respond: Responder) {
        let (head, payload) = match decode_head(body) {
            Ok(head) => head,
            Err(error) => {
                self.node.telemetry.requests_unreadable.increment();
                return refuse(respond, format!("the request cannot be read: {error}"));
            }
        };
        let parts = self.parts.load();
        let Some(service) = parts.as_ref().and_then(|parts| parts.service(&head.service)) else {
            return refuse(respond, format!("this node does not run the service {:?}", head.service));
        };
        let deadline = respond.deadline().unwrap_or_else(|| self.node.clock.moment() + DEFAULT_TIMEOUT);
        service.serve(head, payload, deadline, respond);
    }

    fn page_request(&self, incoming: &Incoming, respond: Responder) {
        let (head, payload) = match decode_page_head(&incoming.body) {
            Ok(head) => head,
            Err(error) => {
                self.node.telemetry.requests_unreadable.increment();
                return refuse_page(respond, format!("the request for a page cannot be read: {error}"));
            }
        };
        let parts = self.parts.load();
        let Some(service) = parts.as_ref().and_then(|parts| parts.service(&head.service)) else {
            return refuse_page(respond, format!("this node does not run the service {:?}", head.service));
        };
        let deadline = self.node.clock.moment() + incoming.remaining.unwrap_or(DEFAULT_TIMEOUT);
        service.serve_page(head, payload, deadline, respond);
    }

    /// A question about hash trees. Not answered if it cannot be read or the service does not run here.
    fn trees_request(&self, incoming: &Incoming, respond: Responder) {
        let Ok(asked) = codec::decode::<TreesAsked>(&incoming.body) else {
            self.node.telemetry.requests_unreadable.increment();
            return;
        };
        let parts = self.parts.load();
        if let Some(service) = parts.as_ref().and_then(|parts| parts.service(&asked.service)) {
            service.compare(asked, respond);
        }
    }

    /// A root comparison. Not answered in the same cases.
    fn roots_request(&self, incoming: &Incoming, respond: Responder) {
        let Ok(asked) = codec::decode::<RootsAsked>(&incoming.body) else {
            self.node.telemetry.requests_unreadable.increment();
            return;
        };
        let parts = self.parts.load();
        if let Some(service) = parts.as_ref().and_then(|parts| parts.service(&asked.service)) {
            service.roots(asked, respond);
        }
    }

    /// A question to this whole node. Not answered if it cannot be read or the service has no handler.
    fn node_call(&self, incoming: &Incoming, respond: Responder) {
        let Ok((service, question)) = codec::decode::<Sent>(&incoming.body) else {
            self.node.telemetry.requests_unreadable.increment();
            return;
        };
        let answer = Box::new(move |answer: Vec<u8>| {
            let _ = respond.reply(families::VERSION, |out| {
                out.extend_from_slice(&answer);
                Ok(())
            });
        });
        self.node.calls.ask(&service, Bytes::copy_from_slice(&question), answer);
    }

    /// Refuses a message of a later version, in the form that its family has for a refusal. Nothing has been done.
    fn refuse_version(&self, from: &Sender, incoming: &Incoming, respond: Option<Responder>) {
        let Incoming { family, version, .. } = *incoming;
        self.node.telemetry.requests_unreadable.increment();

        let mut logged = locked(&self.unknown_versions);
        if logged.len() < UNKNOWN_VERSIONS_LOGGED_MAX && logged.insert((from.node, family, version)) {
            tracing::warn!(
                from = %from.name, family, version,
                "refused a message: this release does not know its version. Upgrade this node"
            );
        }
        drop(logged);

        let why = format!(
            "node {} does not know version {version} of this message: a later release wrote it. Upgrade that \
                 node first",
            self.node.name
        );
        let Some(respond) = respond else { return };
        match family {
            families::JOIN | families::INTRODUCTION => joining::refuse(respond, "other-release", why),
            _ if from.guest => drop(respond),
            families::VNODE | families::TRACED_VNODE | families::SAMPLED_VNODE => refuse(respond, why),
            families::COVERAGE => refuse_page(respond, why),
            families::ADMINISTRATION => claimant::refuse(&self.node, respond, "other-release", why),
            families::TREES | families::ROOTS => {
                let response: Result<(), String> = Err(why);
                let _ = respond.reply(families::VERSION, |out| codec::encode_into(&response, out));
            }
            _ => drop(respond),
        }
    }

    fn control_request(&self, from: &Sender, incoming: &Incoming, respond: Responder) {
        let Some(parts) = self.parts.load_full() else { return };
        let node = self.node.clone();
        let manager = parts.ring_manager.clone();
        let body: Bytes = incoming.body.clone();

        match incoming.family {
            families::JOIN => {
                spawn(async move { joining::serve(node, manager, &body, respond).await });
            }
            families::STANDING => founding::serve_standing(&self.node, &body, respond),
            families::RECORD => compatibility::serve_record(&node, respond),
            families::PROBE => reachability::answer_probe(&body, respond),
            families::EXPECTED => displaced::hear(&node, self.displaced_file.as_deref(), &body),
            families::SUCCESSION => {
                spawn(async move { automation::serve_succession(node, &body, respond).await });
            }
            families::INTRODUCTION => {
                let by = from.node;
                spawn(async move { introduction::serve(node, manager, by, &body, respond).await });
            }

            families::GOING_OVER if !from.guest => {
                spawn(async move { founding::serve_going_over(node, manager, &body, respond).await });
            }
            families::ADMINISTRATION if !from.guest => {
                spawn(async move { claimant::serve(node, manager, &body, respond).await });
            }
            families::CLOCK if !from.guest => {
                let wall_ms = node.cluster_clock.machine_ms();
                let _ = respond.reply(families::VERSION, |out| codec::encode_into(&wall_ms, out));
            }
            families::HINTED if !from.guest => {
                if let Ok(generation) = codec::decode::<u64>(&body) {
                    let _ = manager.post(RingMessage::HintedAsked(from.node, generation, respond));
                }
            }
            families::REPAIR if !from.guest => {
                if let Ok(wanted) = codec::decode::<Vec<(Partition, Partition)>>(&body) {
                    self.node.tell_handoff(HandoffNotice::RepairWanted(from.node, wanted, respond));
                }
            }
            _ => drop(respond),
        }
    }
}

impl NetworkHandler for Wiring {
    fn reads(&self, family: u16, version: u16) -> bool {
        families::reads(family, version)
    }

    fn serve(&self, from: &Sender, incoming: Incoming, respond: Option<Responder>) {
        if self.old_data.is_outdated() {
            return;
        }
        if !families::reads(incoming.family, incoming.version) {
            return self.refuse_version(from, &incoming, respond);
        }

        match (incoming.family, respond) {
            (families::VNODE, Some(respond)) if !from.guest => self.vnode_request(&incoming.body, respond),
            (families::TRACED_VNODE, Some(respond)) if !from.guest => {
                self.traced_vnode_request(&incoming, respond)
            }
            (families::SAMPLED_VNODE, Some(respond)) if !from.guest => {
                self.sampled_vnode_request(&incoming, respond)
            }
            (families::RELAY, Some(respond)) if !from.guest => {
                let remaining = incoming.remaining.unwrap_or(DEFAULT_TIMEOUT);
                relay::serve(&self.node, &incoming.body, remaining, respond);
            }
            (families::COVERAGE, Some(respond)) if !from.guest => self.page_request(&incoming, respond),
            (families::TREES, Some(respond)) if !from.guest => self.trees_request(&incoming, respond),
            (families::ROOTS, Some(respond)) if !from.guest => self.roots_request(&incoming, respond),
            (families::MODULE, Some(respond)) if !from.guest => self.node_call(&incoming, respond),
            (families::GROUPS, respond) if !from.guest => {
                if let Some(hooks) = self.node.entity_hooks() {
                    hooks.messages.clone().serve(from.node, incoming.body, respond);
                }
            }

            (_, Some(respond)) => self.control_request(from, &incoming, respond),
            (_, None) if from.guest => {}

            (families::DETECTOR, None) => {
                self.tell_agent(AgentMessage::Datagram(from.node, incoming.body));
            }
            (families::PROGRESS, None) => self.old_data.hear(&self.node, from.node, &incoming.body),
            (families::FORGOTTEN, None) => {
                self.old_data.hear_forgotten(&self.node, from.node, &incoming.body)
            }
            (families::FULL_DISK, None) => full_disks::hear(&self.node, from.node, &incoming.body),
            (families::REFILLED, None) => refill_notice::hear(&self.node, &incoming.body),
            (families::GOSSIP, None) => self.tell_agent(AgentMessage::Gossip(from.node, incoming.body)),
            (families::METADATA, None) => {
                let parts = self.parts.load();
                let message = MetadataGossip(from.node, incoming.body);
                if parts.as_ref().is_some_and(|parts| parts.metadata.post(message).is_err()) {
                    self.node.telemetry.datagrams_dropped.increment();
                }
            }
            (families::OWNERSHIP_NOTICE, None) => {
                if let (Some(parts), Ok(ownership_notice)) =
                    (self.parts.load_full(), codec::decode::<OwnershipNotice>(&incoming.body))
                {
                    let _ = parts.ring_manager.post(RingMessage::Inherited(from.node, ownership_notice));
                }
            }
            _ => {}
        }
    }

    fn connected(&self, node: NodeId, channel: Channel) {
        self.old_data.greet(&self.node, node, channel);
        self.node.old_data.alone.store(false, Ordering::Relaxed);
        if channel == Channel::Control {
            self.tell_agent(AgentMessage::Connected(node));
        } else if let Some(hooks) = self.node.entity_hooks() {
            hooks.messages.connected(node);
        }
    }

    fn lost(&self, node: NodeId, _: Channel, why: &str, reset: bool) {
        tracing::debug!(node = %self.node.name_of(node), why, reset, "a connection has ended");
        // A goodbye by itself is no sign of a failure: a node that stops also leaves the failure detector.
        if reset && !self.is_connected(node) {
            self.tell_agent(AgentMessage::Lost(node));
        }
    }

    fn nobody_listens(&self, node: NodeId) {
        if !self.is_connected(node) {
            self.tell_agent(AgentMessage::Ended(node));
        }
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.node.ring.load().availability(node) == Availability::Up
    }

    fn answers_only_others(&self, node: NodeId) -> bool {
        self.node.peers.detours.contains(node)
    }

    fn is_member(&self, node: NodeId) -> MemberCheck {
        match self.node.ring.load().state().status(node) {
            None => MemberCheck::Unknown,
            Some(Status::Removed) => MemberCheck::Removed,
            Some(_) => MemberCheck::Member,
        }
    }

    fn local(&self) -> LocalHello {
        let view = self.node.ring.load();
        LocalHello { cluster: view.state().cluster(), ring_size: view.size() }
    }

    fn transfer(&self, from: NodeId, stream: TransferStream) {
        // Dropped if there is no manager or its mailbox is full. The sender tries again.
        self.node.tell_handoff(HandoffNotice::Connected(from, stream));
    }

    fn found_stranger(&self, expected: NodeId) {
        spawn(displaced::tell(self.node.clone(), expected));
    }

    fn told_unknown(&self, by: NodeId) {
        self.tell_agent(AgentMessage::Unknown(by));
    }

    fn told_removed(&self, by: NodeId) {
        let name = self.node.name_of(by);
        // The answer of one member is enough: removal is final, and only the claimant decides it.
        self.node
            .end(Ending::removed(&format!("node {name} says that this node was removed from the cluster")));
    }
}
