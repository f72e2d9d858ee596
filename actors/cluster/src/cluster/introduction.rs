//! Introductions between members that do not know each other: a member refuses another one as unknown, although that
//! one knows it as a member. The refused member then sends its state as a guest. The other one merges it, and replies
//! with the result. This module decides how often a member introduces itself to another. Core decides whose state is
//! merged.

use crate::cluster::administration::AdministrationRefusal;
use crate::cluster::claimant::change;
use crate::cluster::ring_manager::{RingManager, RingMessage};
use crate::context::node_core::NodeCore;
use bytes::Bytes;
use ringwork_core::cluster::membership::{ClusterState, Status};
use ringwork_core::ids::NodeId;
use ringwork_core::wire::codec;
use ringwork_net::families;
use ringwork_net::{Network, Responder};
use ringwork_platform::post::Postbox;
use std::sync::Arc;
use std::time::Duration;

/// Time limit for the other member.
const WITHIN: Duration = Duration::from_secs(5);
/// Minimum time between two introductions to the same node. It is as long as the time limit, so that two never overlap.
pub(crate) const INTRODUCTION_INTERVAL_MS: u64 = 5_000;

type IntroductionReply = Result<ClusterState, AdministrationRefusal>;

/// Sends this node's state to `to`, which has refused this node as unknown. If that fails, the next refusal leads to
/// another introduction.
pub(crate) async fn introduce(
    node: Arc<NodeCore>,
    network: Network,
    ring_manager: Postbox<RingManager>,
    to: NodeId,
) {
    let state = node.ring.load().state().clone();
    let admitted = !matches!(state.status(node.id), None | Some(Status::Joining | Status::Removed));
    let Some(member) = state.member(to).filter(|member| admitted && member.is_member()) else { return };
    let name = member.name.value();
    let address = member.address.value();

    let Ok(body) = codec::encode(&*state).map(Bytes::from) else { return };
    let (family, version) = (families::INTRODUCTION, families::VERSION);
    let response = match network.call_address(address, family, version, WITHIN, body).await {
        Ok((_, incoming)) => {
            codec::decode::<IntroductionReply>(&incoming.body).map_err(|error| error.to_string())
        }
        Err(error) => Err(error.to_string()),
    };

    match response {
        Ok(Ok(theirs)) => {
            tracing::info!(peer = name, "introduced this node to a member that did not know it");
            let _ = ring_manager.post(RingMessage::MergeState(Box::new(theirs)));
        }
        Ok(Err(refusal)) => tracing::warn!(peer = name, why = %refusal, "a member does not know this node"),
        Err(why) => tracing::debug!(peer = name, why, "cannot introduce this node to a member"),
    }
}

/// Answers a node that introduces itself.
pub async fn serve(
    node: Arc<NodeCore>,
    ring_manager: Postbox<RingManager>,
    by: NodeId,
    body: &[u8],
    respond: Responder,
) {
    let response: IntroductionReply = match codec::decode::<ClusterState>(body) {
        Err(error) => Err(AdministrationRefusal::new("bad-request", error.to_string())),
        Ok(theirs) => {
            let me = node.id;
            let name = theirs.name_of(by);
            let taken = change(&ring_manager, move |state| state.take_introduction(me, by, &theirs)).await;
            taken.map(|state| {
                tracing::info!(peer = name, "an unknown member has introduced itself");
                ClusterState::clone(&state)
            })
        }
    };
    let _ = respond.reply(families::VERSION, |out| codec::encode_into(&response, out));
}
