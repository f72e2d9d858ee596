//! Requests to a vnode whose node this one cannot reach, although others can: a third node passes them on. This module
//! chooses that node, and says what a failure on the way means. A request is passed on once at most.

use crate::context::node_core::NodeCore;
use crate::partition::messages::{Lost, ReplyTo};
use crate::partition::remote::decode_answer;
use bytes::Bytes;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::NodeId;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::routing::quorum::Refusal;
use ringwork_core::wire::handshake::FEATURE_RELAY;
use ringwork_core::wire::{WireError, codec};
use ringwork_net::families::{self, VERSION};
use ringwork_net::{Channel, LinkError, Network, Responder};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The longest time for which this node waits for the reply to a request that it has passed on.
const PASSED_ON_WITHIN: Duration = Duration::from_secs(600);

/// What precedes the reply of the other node.
#[derive(Serialize, Deserialize)]
enum RelayStatus {
    /// It has replied.
    Replied,
    /// The request was not sent to it.
    Unsent(String),
    /// The request was sent, and there is no reply.
    Sent(String),
}

/// A node that can pass on requests to `to`. They take turns.
pub(crate) fn relay_to(node: &NodeCore, network: &Network, to: NodeId) -> Option<NodeId> {
    let view = node.ring.load();
    let can = |other: &NodeId| {
        *other != node.id
            && *other != to
            && view.availability(*other) == Availability::Up
            && !node.peers.detours.contains(*other)
            && network.has_feature(*other, Channel::Request, FEATURE_RELAY)
    };
    let relays: Vec<NodeId> = view.state().members().map(|(other, _)| other).filter(can).collect();
    relays.get(node.peers.detours.next_turn() % relays.len().max(1)).copied()
}

/// Asks a vnode on the node `to` through `relay`.
pub(crate) fn ask<V: Vnode>(
    network: &Network,
    relay: NodeId,
    to: NodeId,
    remaining: Duration,
    encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
    reply: ReplyTo<V>,
) {
    // If the request cannot be sent, it is dropped with its reply handle, which then gives this reason.
    let reply = reply.or_if_dropped(Refusal::Overloaded);

    let _ = network.request(
        relay,
        Channel::Request,
        families::RELAY,
        VERSION,
        remaining,
        |out| {
            codec::encode_into(&to, out)?;
            encode(out)
        },
        move |answer| {
            let passed = answer.map(|incoming| {
                let passed = codec::decode_front::<RelayStatus>(&incoming.body);
                passed.map(|(passed, length)| (passed, incoming.body.slice(length..)))
            });

            match passed {
                Ok(Ok((RelayStatus::Replied, body))) => reply.answer(decode_answer(&body)),
                Ok(Ok((RelayStatus::Unsent(why), _))) => reply.lost(Lost::Unsent(why)),
                Ok(Ok((RelayStatus::Sent(why), _))) => reply.lost(Lost::Sent(why)),
                Ok(Err(error)) => reply.lost(Lost::Sent(error.to_string())),
                Err(error @ LinkError::Unsent) => reply.lost(Lost::Unsent(error.to_string())),
                Err(error) => reply.lost(Lost::Sent(error.to_string())),
            }
        },
    );
}

/// Passes on a request.
pub fn serve(node: &NodeCore, body: &Bytes, remaining: Duration, respond: Responder) {
    let tell = |respond: Responder, passed: RelayStatus, answer: Bytes| {
        let _ = respond.reply(VERSION, |out| {
            codec::encode_into(&passed, out)?;
            out.extend_from_slice(&answer);
            Ok(())
        });
    };

    let Ok((to, length)) = codec::decode_front::<NodeId>(body) else {
        node.telemetry.requests_unreadable.increment();
        return;
    };
    if node.pause_detector.was_paused(node.clock.moment(), node.cluster_clock.machine_ms()) {
        // The request may have waited here for longer than its sender does.
        let why = format!("node {} stood still for a while", node.name);
        return tell(respond, RelayStatus::Unsent(why), Bytes::new());
    }

    let connected = |network: &Network| network.is_connected(to, Channel::Request);
    let Some(network) = node.network().filter(connected) else {
        let why = format!("node {} is not connected to it either", node.name);
        return tell(respond, RelayStatus::Unsent(why), Bytes::new());
    };

    node.telemetry.requests_relayed.increment();
    let request = body.slice(length..);
    let encode = |out: &mut Vec<u8>| {
        out.extend_from_slice(&request);
        Ok(())
    };
    let answer = move |answer: Result<_, LinkError>| match answer {
        Ok(ringwork_net::Incoming { body, .. }) => tell(respond, RelayStatus::Replied, body),
        Err(error @ LinkError::Unsent) => tell(respond, RelayStatus::Unsent(error.to_string()), Bytes::new()),
        Err(error) => tell(respond, RelayStatus::Sent(error.to_string()), Bytes::new()),
    };
    // If it is not sent, the responder is dropped, and the other node is told that no reply will come.
    let remaining = remaining.min(PASSED_ON_WITHIN);
    let _ = network.request(to, Channel::Request, families::VNODE, VERSION, remaining, encode, answer);
}
