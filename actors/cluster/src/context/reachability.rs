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
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The name under which nodes answer. No module can have it.
const SERVICE: &str = "\0reachability";
/// More than a jumbo frame holds.
const LARGE_BYTES: usize = 10 * 1024;
/// The limit for each step of a probe. The second attempt leaves time for a slow link.
const FIRST_STEP_WITHIN: Duration = Duration::from_secs(2);
const SECOND_STEP_WITHIN: Duration = Duration::from_secs(4);
/// The limit for all probes of one member.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);
/// How many members try the address of a joining node.
const ASKERS_OF_JOINER_MAX: usize = 8;

/// A way between two nodes that does not carry data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BrokenRoute {
    /// The node that has tried it.
    pub(crate) from: NodeId,
    /// The node that it has connected to.
    pub(crate) to: NodeId,
    /// What fails in which direction, in words.
    pub(crate) text: String,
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
pub(crate) async fn between_members(node: &NodeCore) -> Vec<BrokenRoute> {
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
    let found = join_all(askers.into_iter().map(|asker| ask(node, asker, joiners.clone()))).await.concat();
    found.into_iter().filter(|route| joiners.contains(&route.to)).collect()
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
    let overdue_at = node.clock.moment() + ANSWER_WITHIN;
    match node.ask_node(asker, SERVICE, &Targets(targets), ANSWER_WITHIN).await {
        Ok(Found(found)) => found,
        Err(_) if node.clock.moment() < overdue_at => Vec::new(),
        Err(_) => {
            let text = format!("{} does not finish trying its routes in time", node.name_of(asker));
            vec![BrokenRoute { from: asker, to: asker, text }]
        }
    }
}

/// Why one exchange has failed.
enum Failure {
    NoConnection(String),
    NoReply,
}

async fn probe(node: &NodeCore, target: NodeId) -> Option<BrokenRoute> {
    let address = node.ring.load().state().member(target)?.address.value().clone();
    let exchange = |sizes, within| exchange(node, target, &address, sizes, within);
    exchange((true, true), FIRST_STEP_WITHIN).await.err()?;

    // The second attempt tells the directions apart. If it works, the first one has only met a busy moment.
    let (from, to) = (node.name.clone(), node.name_of(target).to_string());
    let text =
        match join(exchange((true, false), SECOND_STEP_WITHIN), exchange((false, true), SECOND_STEP_WITHIN))
            .await
        {
            (Ok(()), Ok(())) => return None,
            (Err(Failure::NoConnection(why)), Err(_)) => format!("{from} cannot connect to {to}: {why}"),
            (Err(_), Err(_)) => {
                let (first, second) = ((&from).min(&to), (&from).max(&to));
                format!(
                    "large messages between {first} and {second} do not arrive in time, in either direction"
                )
            }
            (Err(_), Ok(())) => format!("large messages from {from} do not arrive at {to} in time"),
            (Ok(()), Err(_)) => format!("large messages from {to} do not arrive at {from} in time"),
        };
    Some(BrokenRoute { from: node.id, to: target, text })
}

async fn exchange(
    node: &NodeCore,
    target: NodeId,
    address: &str,
    (is_large, wants_large_reply): (bool, bool),
    within: Duration,
) -> Result<(), Failure> {
    let Some(network) = node.network() else { return Ok(()) };
    let mut body = vec![0; if is_large { LARGE_BYTES } else { 1 }];
    body[0] = if wants_large_reply { WANTS_LARGE_REPLY } else { 0 };

    match network.call_address(address, families::PROBE, families::VERSION, within, Bytes::from(body)).await {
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
