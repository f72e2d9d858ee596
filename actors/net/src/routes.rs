//! Which peers are reached directly, and which through a tunnel. This module decides which of them may be relays.

use super::error::DialError;
use super::handler::Channel;
use super::network::{Entry, Inner, Network, find};
use super::peer_slot::PeerSlot;
use super::tunnel::Relay;
use ringwork_core::ids::NodeId;
use ringwork_core::internal::features::FEATURE_TUNNELS;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::wire::handshake::RefusalReason;
use ringwork_platform::locks::locked;
use std::net::SocketAddr;
use std::sync::Arc;

/// Why a peer is not connected, although it may be running.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RouteFault {
    /// Whether the peer answers greetings, and only large messages are lost.
    pub answers: bool,
    /// Whether it has said in such an answer that it lacks connections to most members, too.
    pub lacks_majority: bool,
    /// The reason in words.
    pub why: String,
}

impl RouteFault {
    pub(super) fn of(error: &DialError) -> Option<Self> {
        let answers = matches!(error, DialError::LargeMessagesLost { .. });
        let lacks_majority = matches!(error, DialError::LargeMessagesLost { has_majority: false, .. });
        let may_be_running = match error {
            DialError::Unresolved { .. } | DialError::Insecure { .. } => true,
            DialError::Refused { refused, .. } => refused.reason == RefusalReason::Certificate,
            _ => answers,
        };
        may_be_running.then(|| Self { answers, lacks_majority, why: error.to_string() })
    }
}

impl Inner {
    /// Whether this node and the peers to which it has a connection for requests are most members.
    pub(super) fn has_majority(&self) -> bool {
        let peers = self.peers.load();
        let connected =
            peers.iter().filter(|entry| entry.slot.link(Channel::Request).load().is_some()).count();
        2 * (connected + 1) > peers.len() + 1
    }

    /// Remembers where a peer has connected from, in case its name cannot be resolved.
    pub(super) fn note_caller(&self, node: NodeId, from: SocketAddr) {
        if let Some(entry) = find(&self.peers.load(), node) {
            self.options.transport.note_caller(&entry.address, from.ip());
        }
    }

    /// The connections and the address of a peer.
    pub(super) fn slot_and_address_of(&self, node: NodeId) -> Option<(Arc<PeerSlot>, String)> {
        find(&self.peers.load(), node).map(|entry| (entry.slot.clone(), entry.address.clone()))
    }

    /// The address of a peer to which both connections are direct.
    pub(super) fn direct_address_of(&self, node: NodeId) -> Option<String> {
        self.slot_and_address_of(node).and_then(|(slot, address)| slot.direct_features().map(|_| address))
    }

    /// The peers that may carry a tunnel to a member. There are none for a member that is not up.
    pub(super) fn relays_to(&self, to: NodeId) -> Vec<Relay> {
        let handler = &self.context.handler;
        if !handler.is_up(to) || planted(Mutant::NeverTunnel) {
            return Vec::new();
        }

        let can_relay = |entry: &&Entry| {
            let opens_tunnels = entry.slot.direct_features().is_some_and(|it| it & FEATURE_TUNNELS != 0);
            let answers = handler.is_up(entry.node) && !handler.answers_only_others(entry.node);
            entry.node != to && opens_tunnels && answers
        };
        let relay = |entry: &Entry| Relay {
            node: entry.node,
            name: entry.name.clone(),
            address: entry.address.clone(),
        };
        self.peers.load().iter().filter(can_relay).map(relay).collect()
    }
}

impl Network {
    /// What the last attempt to connect to a peer has shown about the route. `None` while requests reach it.
    #[doc(hidden)]
    pub fn route_fault(&self, node: NodeId) -> Option<RouteFault> {
        let fault = locked(&find(&self.inner().peers.load(), node)?.slot.route_fault).clone();
        fault.filter(|_| !self.is_connected(node, Channel::Request))
    }

    /// Whether a connection to a peer goes through a tunnel.
    #[doc(hidden)]
    pub fn is_tunnelled(&self, node: NodeId) -> bool {
        let is_tunnelled =
            |entry: &Entry| Channel::ALL.into_iter().any(|channel| entry.slot.is_tunnelled(channel));
        find(&self.inner().peers.load(), node).is_some_and(is_tunnelled)
    }
}
