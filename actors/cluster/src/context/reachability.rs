//! Tries the network between members on the path of the data. A member connects to another one's advertised address, as
//! a transfer does, and exchanges messages that are larger than any packet. Heartbeats show neither: they are small,
//! and use a connection that either side may have opened. Nothing is probed unless an operator or a plan asks.

use crate::context::node_core::NodeCore;
use crate::context::stability::admitted;
use bytes::Bytes;
use futures_util::future::{join, join_all};
use futures_util::{StreamExt, stream};
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::NodeId;
use ringwork_core::internal::scale::{FAN_OUT_MAX, successors};
use ringwork_core::wire::handshake::RefusalReason;
use ringwork_core::wire::{Wire, codec};
use ringwork_net::{CallError, DialError, LinkError, Responder, families};
use ringwork_platform::spawner::spawn;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The name under which nodes answer. No module can have it.
const SERVICE: &str = "\0reachability";
/// More than a jumbo frame holds.
const LARGE_BYTES: usize = 16 * 1024;
/// The limit for each step of a probe, and for all probes of one member.
const STEP_WITHIN: Duration = Duration::from_secs(2);
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// How many members try the address of a joining node.
const ASKERS_OF_JOINER_MAX: usize = 8;

/// A way between two nodes that does not carry data.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct BrokenRoute {
    /// The name of the node that has tried it.
    pub from: String,
    /// The name of the node that it has connected to.
    pub to: String,
    /// What fails in which direction, in words.
    pub text: String,
}

#[derive(Serialize, Deserialize)]
struct Targets(Vec<NodeId>);

#[derive(Default, Serialize, Deserialize)]
struct Found(Vec<BrokenRoute>);

impl Wire for Targets {}
impl Wire for Found {}

/// The body of a probe begins with this byte if the reply is to be large.
const WANTS_LARGE_REPLY: u8 = 1;

/// Probes other nodes from now on, when a member asks.
pub fn serve(node: &Arc<NodeCore>) {
    let weak = Arc::downgrade(node);
    node.calls.answer(SERVICE, move |question, answer| {
        let Some((node, Targets(targets))) = weak.upgrade().zip(codec::decode(&question).ok()) else {
            return;
        };
        node.spawner.clone().on_control(move || {
            spawn(async move {
                let probes = stream::iter(targets).map(|target| probe(&node, target)).buffered(FAN_OUT_MAX);
                let found = Found(probes.filter_map(std::future::ready).collect().await);
                codec::encode(&found).ok().map(answer);
            });
        });
    });
}

/// Answers the probe of another node.
pub fn answer_probe(body: &[u8], respond: Responder) {
    let reply_bytes = if body.first() == Some(&WANTS_LARGE_REPLY) { LARGE_BYTES } else { 0 };
    let _ = respond.reply(families::VERSION, |out| {
        out.resize(out.len() + reply_bytes, 0);
        Ok(())
    });
}

/// Has each member that is up try the others; in a large cluster, the next 32.
pub async fn between_members(node: &NodeCore) -> Vec<BrokenRoute> {
    let members = members_up(node);
    let of = |asker: &NodeId| ask(node, *asker, successors(&members, *asker).take(FAN_OUT_MAX).collect());
    join_all(members.iter().map(of)).await.concat()
}

/// Has some members try the nodes that are about to be admitted.
pub(crate) async fn to_joiners(node: &NodeCore, mut joiners: Vec<NodeId>) -> Vec<BrokenRoute> {
    joiners.retain(|joiner| is_up(node, *joiner));
    let mut askers = members_up(node);
    askers.retain(|asker| !joiners.contains(asker));
    askers.truncate(ASKERS_OF_JOINER_MAX);
    join_all(askers.into_iter().map(|asker| ask(node, asker, joiners.clone()))).await.concat()
}

fn is_up(node: &NodeCore, member: NodeId) -> bool {
    node.ring.load().availability(member) != Availability::Down
}

fn members_up(node: &NodeCore) -> Vec<NodeId> {
    admitted(node.ring.load_full().state()).filter(|member| is_up(node, *member)).collect()
}

/// A member that does not answer, such as one of an earlier release, is still tried by the others.
async fn ask(node: &NodeCore, asker: NodeId, targets: Vec<NodeId>) -> Vec<BrokenRoute> {
    if targets.is_empty() {
        return Vec::new();
    }
    let Found(found) =
        node.ask_node(asker, SERVICE, &Targets(targets), ANSWER_WITHIN).await.unwrap_or_default();
    found
}

/// Why one exchange has failed.
enum Failure {
    NoConnection(String),
    NoReply,
}

async fn probe(node: &NodeCore, target: NodeId) -> Option<BrokenRoute> {
    let address = node.ring.load().state().member(target)?.address.value().clone();
    let exchange = |is_large, wants_large| exchange(node, target, &address, is_large, wants_large);
    exchange(true, true).await.err()?;

    // The second attempt tells the directions apart. If it works, the first one has only met a busy moment.
    let (from, to) = (node.name.clone(), node.name_of(target).to_string());
    let text = match join(exchange(true, false), exchange(false, true)).await {
        (Ok(()), Ok(())) => return None,
        (Err(Failure::NoConnection(why)), Err(_)) => format!("{from} cannot connect to {to}: {why}"),
        (Err(_), Err(_)) => {
            format!("large messages between {from} and {to} do not arrive, in either direction")
        }
        (Err(_), Ok(())) => format!("large messages from {from} do not arrive at {to}"),
        (Ok(()), Err(_)) => format!("large messages from {to} do not arrive at {from}"),
    };
    Some(BrokenRoute { from, to, text })
}

async fn exchange(
    node: &NodeCore,
    target: NodeId,
    address: &str,
    is_large: bool,
    wants_large_reply: bool,
) -> Result<(), Failure> {
    let Some(network) = node.network() else { return Ok(()) };
    let mut body = vec![0; if is_large { LARGE_BYTES } else { 1 }];
    body[0] = if wants_large_reply { WANTS_LARGE_REPLY } else { 0 };

    match network
        .call_address(address, families::PROBE, families::VERSION, STEP_WITHIN, Bytes::from(body))
        .await
    {
        Ok((welcome, _)) if welcome.node != target => {
            Err(Failure::NoConnection(format!("{} answers at {address}", welcome.name)))
        }
        // An earlier release reads the whole probe before it drops it.
        Ok(_) | Err(CallError::Link(LinkError::Dropped)) => Ok(()),
        Err(CallError::Dial(DialError::Refused { refused, .. })) if refused.reason == RefusalReason::Busy => {
            Ok(())
        }
        Err(CallError::Dial(error)) => Err(Failure::NoConnection(error.to_string())),
        Err(_) => Err(Failure::NoReply),
    }
}
