//! How a node becomes a member: it asks a seed, which stages the join and replies with the cluster's state, and the
//! node adopts that state in place of its own. This module decides what a joining node checks first, and which data it
//! may bring. Core decides which nodes may join, and [`crate::cluster::founding`] which nodes are asked.

use crate::cluster::administration::AdministrationRefusal;
use crate::cluster::claimant::change;
use crate::cluster::compatibility::{self, INCOMPATIBLE};
use crate::cluster::ring_manager::{RingManager, RingMessage};
use crate::context::node_core::NodeCore;
use crate::partition::vnode_master::has_no_rows;
use bytes::Bytes;
use ringwork_core::cluster::membership::{ClusterState, Joiner, Status};
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::backoff::Backoff;
use ringwork_core::module::store::KeyspaceId;
use ringwork_core::ring::RingSize;
use ringwork_core::wire::codec;
use ringwork_net::families;
use ringwork_net::{CallError, DialError, Network, RefusalReason, Responder};
use ringwork_platform::post::Postbox;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;

/// Time limit for a seed to answer.
const SEED_WITHIN: Duration = Duration::from_secs(5);
/// How many times a joining node tries to hold back all requests while it is empty.
const HOLD_BACK_ATTEMPTS_MAX: usize = 15;
/// Pause between two attempts. It doubles from the first value up to the second.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// How long a member that has not moved may see no other member before it asks its seeds where the others are.
const ALONE_FOR: Duration = Duration::from_secs(3);
/// How many times a member tries to announce its address.
const ANNOUNCEMENTS_MAX: usize = 120;
/// How many names a node with data tries if its own name is taken.
const NAMES_MAX: usize = 9;

type JoinReply = Result<ClusterState, AdministrationRefusal>;

/// Which data a node may bring into the cluster that it joins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum JoinData {
    /// None: a node that has stored anything is refused.
    Nothing,
    /// All data that it has stored. It is sent to the holders, like hints.
    Everything,
    /// The same, although other members of the previous cluster hold some of its partitions. They join in the same way.
    ItsShare,
}

/// Why a node has not joined.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Why {
    /// No node answers at the address.
    Silence,
    /// The node that answers has this node's identity.
    Itself,
    /// The node that answers is in no cluster.
    Outside,
    /// A member cannot accept this node now.
    Later,
    /// The reason does not change with time.
    Final,
}

/// A failed join.
#[derive(Debug)]
pub(crate) struct NotJoined {
    /// The kind of failure, for programs.
    pub(crate) why: Why,
    /// The reason, for people.
    pub(crate) refusal: AdministrationRefusal,
}

impl From<AdministrationRefusal> for NotJoined {
    /// Classifies a refusal by this node or by a member.
    fn from(refusal: AdministrationRefusal) -> Self {
        let why = match refusal.code.as_str() {
            "seed-is-self" => Why::Itself,
            // The node that was asked says this of itself; see `serve`.
            "seed-unreachable" => Why::Outside,
            "name-taken"
            | "removed"
            | "different-ring-size"
            | "node-holds-data"
            | "already-a-member"
            | INCOMPATIBLE => Why::Final,
            _ => Why::Later,
        };
        Self { why, refusal }
    }
}

/// Asks a seed to accept this node into its cluster, and becomes a joining member of it.
pub(crate) async fn join(
    node: &Arc<NodeCore>,
    ring_manager: &Postbox<RingManager>,
    seed: &str,
) -> Result<(), AdministrationRefusal> {
    enter(node, ring_manager, seed, JoinData::Nothing).await.map_err(|not_joined| not_joined.refusal)
}

/// As [`join`], and also returns the kind of failure.
pub(crate) async fn enter(
    node: &Arc<NodeCore>,
    ring_manager: &Postbox<RingManager>,
    seed: &str,
    join_data: JoinData,
) -> Result<(), NotJoined> {
    let Some(network) = node.network() else {
        let detail = "this node has no cluster address; set cluster.address";
        return Err(AdministrationRefusal::new("not-a-cluster-port", detail).into());
    };

    let state = node.ring.load().state().clone();
    let waits = state.status(node.id) == Some(Status::Joining);
    let may_leave = match join_data {
        JoinData::Nothing => state.members().count() == 1,
        JoinData::Everything => holds_everything(&state, node.id),
        JoinData::ItsShare => true,
    };
    if !waits && !may_leave {
        let detail = format!(
            "this node is a member of a cluster of {} already; '{PROGRAM} cluster leave' and an empty data directory \
             come before another",
            state.members().count()
        );
        return Err(AdministrationRefusal::new("already-a-member", detail).into());
    }

    if node.entity_hooks().is_some_and(|hooks| hooks.replicas.exist()) {
        let detail = "this node has entities, which cannot be merged into another cluster: let the other nodes join \
            this one, or start it with an empty data directory";
        return Err(AdministrationRefusal::new("node-holds-data", detail).into());
    }

    if !waits && node.record().has_losses() {
        let detail = format!(
            "this cluster has lost data, which the other one would serve as empty: see '{PROGRAM} accept-loss'"
        );
        return Err(AdministrationRefusal::new("node-holds-data", detail).into());
    }

    let mut filled = BTreeSet::new();
    if !waits {
        if join_data == JoinData::Nothing {
            refuse_if_it_holds_data(node).await?;
            hold_everything_back(node, ring_manager).await?;
        } else {
            filled = hold_back_what_is_empty(ring_manager).await;
        }
    }

    let joined = ask_and_take_over(node, ring_manager, &network, seed, &state, join_data, filled).await;
    if joined.is_err() && !waits {
        ring_manager.post_control(RingMessage::ThawAll);
    }
    joined
}

/// Whether no other node holds anything in this cluster: all others wait to be admitted.
pub(crate) fn holds_everything(state: &ClusterState, me: NodeId) -> bool {
    state.members().all(|(node, member)| node == me || member.status() == Status::Joining)
}

/// Holds back requests to empty partitions until the join has ended. Returns the partitions that are not empty.
async fn hold_back_what_is_empty(ring_manager: &Postbox<RingManager>) -> BTreeSet<Partition> {
    let (done, filled) = oneshot::channel();
    ring_manager.post_control(RingMessage::FreezeAll(done));
    filled.await.unwrap_or_default()
}

/// Holds back all requests until the join has ended, because writes during the join would not reach the cluster.
/// Requests wait no longer than the time limit for a seed.
async fn hold_everything_back(
    node: &Arc<NodeCore>,
    ring_manager: &Postbox<RingManager>,
) -> Result<(), AdministrationRefusal> {
    for _ in 0..HOLD_BACK_ATTEMPTS_MAX {
        if hold_back_what_is_empty(ring_manager).await.is_empty() {
            return Ok(());
        }
        ring_manager.post_control(RingMessage::ThawAll);
        // There was a write meanwhile, or a vnode was just being started.
        refuse_if_it_holds_data(node).await?;
        tokio::time::sleep(RETRY_MIN).await;
    }
    Err(AdministrationRefusal::new("overloaded", "this node is busy with requests; try again"))
}

async fn ask_and_take_over(
    node: &Arc<NodeCore>,
    ring_manager: &Postbox<RingManager>,
    network: &Network,
    seed: &str,
    state: &ClusterState,
    join_data: JoinData,
    filled: BTreeSet<Partition>,
) -> Result<(), NotJoined> {
    let record = compatibility::record_of(network, seed, SEED_WITHIN).await;
    let record = record.map_err(|error| refused_by(seed, &error))?;
    compatibility::check_own_setup(node, &record)?;

    let is_empty = join_data == JoinData::Nothing || (filled.is_empty() && state.members().count() == 1);
    let me = state.member(node.id);
    let name = me.map_or_else(|| node.name.clone(), |me| me.name.value().clone());

    let mut joiner = Joiner {
        node: node.id,
        name: name.clone(),
        address: me.map_or_else(String::new, |me| me.address.value().clone()),
        location: me.and_then(|me| me.location.value().clone()),
        ring_size: state.size(),
        member_of: None,
        rebuilds: node.generations.has_lost(),
    };

    let mut number = 1;
    let (welcome, theirs) = loop {
        let body = codec::encode(&joiner)
            .map_err(|error| AdministrationRefusal::new("bad-request", error.to_string()))?;
        let (family, version) = (families::JOIN, families::VERSION);
        let answer = network.call_address(seed, family, version, SEED_WITHIN, Bytes::from(body)).await;
        let (welcome, incoming) = answer.map_err(|error| refused_by(seed, &error))?;

        let response: JoinReply = codec::decode(&incoming.body).map_err(|error| {
            let refusal = AdministrationRefusal::new("not-a-cluster-port", format!("{seed}: {error}"));
            NotJoined { why: Why::Silence, refusal }
        })?;

        match response {
            Ok(theirs) => break (welcome, theirs),
            // The name may belong to this node itself before it lost its disk. A node with data must be able to join
            // nevertheless.
            Err(refusal)
                if refusal.code == "name-taken" && join_data != JoinData::Nothing && number < NAMES_MAX =>
            {
                number += 1;
                joiner.name = format!("{name}-{number}");
            }
            // The data directory is older than the join. The node comes back as a member that has lost all its data.
            Err(refusal)
                if refusal.code == "already-a-member"
                    && join_data == JoinData::Nothing
                    && !joiner.rebuilds =>
            {
                tracing::warn!(
                    seed,
                    "this node's data directory is a copy from before it joined this cluster: its data is fetched \
                     from the other replicas"
                );
                node.generations.lose_all(state.size());
                joiner.rebuilds = true;
            }
            Err(refusal) if !is_about_size(&refusal) || welcome.ring_size == joiner.ring_size => {
                return Err(refusal.into());
            }
            // This node has stored nothing, so the size of its ring can still change.
            Err(_) if node.takes_any_ring_size && is_empty && joiner.ring_size == state.size() => {
                joiner.ring_size = welcome.ring_size;
            }
            Err(refusal) if refusal.code == "different-ring-size" => return Err(refusal.into()),
            Err(_) => return Err(other_size(welcome.ring_size, joiner.ring_size).into()),
        }
    };

    let by = welcome.name;
    let cluster = welcome.cluster;
    if theirs.cluster() != cluster || theirs.size() != joiner.ring_size || theirs.status(node.id).is_none() {
        let detail = format!("{seed} answered with a state that does not know this node; try again");
        let refusal = AdministrationRefusal::new("seed-unreachable", detail);
        return Err(NotJoined { why: Why::Later, refusal });
    }
    if joiner.rebuilds {
        // The record of what is lost must be on disk before the ring is, including partitions that only the larger ring
        // has.
        node.generations.fit(theirs.size().count());
        let kept = node.storage.barrier(true).await;
        kept.map_err(|error| AdministrationRefusal::new("store-failed", error.to_string()))?;
    }

    let (done, joined) = oneshot::channel();
    let leaves_others = join_data == JoinData::ItsShare;
    node.founding.set_brings(join_data != JoinData::Nothing);
    ring_manager.post_control(RingMessage::JoinCluster(Box::new(theirs), filled, leaves_others, done));
    let gone = || AdministrationRefusal::new("stopping", "the node is shutting down");
    joined.await.unwrap_or_else(|_| Err(gone()))?;
    node.record().adopt(cluster, record);
    node.outside.store(false, Ordering::Relaxed);

    if joiner.name != name {
        tracing::warn!(
            name = joiner.name,
            "another member is named {name}: if it was this machine before its disk was lost, run '{PROGRAM} cluster \
             force-replace {name} {}'",
            joiner.name
        );
    }
    tracing::info!(seed, by, %cluster, "joined; a plan and a commit admit this node");
    Ok(())
}

/// Whether the reason may be another ring size. A release that only supports powers of two cannot read the request.
fn is_about_size(refusal: &AdministrationRefusal) -> bool {
    matches!(refusal.code.as_str(), "different-ring-size" | "bad-request")
}

fn other_size(theirs: RingSize, ours: RingSize) -> AdministrationRefusal {
    let detail = format!(
        "the cluster's ring has {theirs} partitions, that of this node has {ours}: start it with an empty data \
         directory and without cluster.ring_size"
    );
    AdministrationRefusal::new("different-ring-size", detail)
}

fn refused_by(seed: &str, error: &CallError) -> NotJoined {
    let (code, why) = match error {
        CallError::Dial(DialError::Refused { refused, .. }) => match refused.reason {
            RefusalReason::Ourselves => ("seed-is-self", Why::Itself),
            RefusalReason::RingSize => ("different-ring-size", Why::Final),
            RefusalReason::Removed => ("removed", Why::Final),
            RefusalReason::Protocol => ("other-release", Why::Later),
            _ => ("seed-unreachable", Why::Later),
        },
        CallError::Dial(DialError::NotRingwork { .. }) => ("not-a-cluster-port", Why::Silence),
        _ => ("seed-unreachable", Why::Silence),
    };
    let detail = match error {
        CallError::Dial(error) => error.to_string(),
        other => format!("{seed}: {other}"),
    };
    NotJoined { why, refusal: AdministrationRefusal::new(code, detail) }
}

/// Refuses to join if this node has data. Data of a single node would be lost in the cluster, because no member would
/// look for it here.
pub(crate) async fn refuse_if_it_holds_data(node: &Arc<NodeCore>) -> Result<(), AdministrationRefusal> {
    let for_pool = node.clone();
    let full = node
        .spawner
        .on_pool_for(move || {
            let written = |keyspace: &KeyspaceId| match keyspace {
                KeyspaceId::Vnode { .. } => !has_no_rows(&for_pool, keyspace),
                KeyspaceId::Node => false,
            };
            for_pool.store.keyspaces().map(|keyspaces| keyspaces.iter().filter(|k| written(k)).count())
        })
        .await
        .map_err(|_| AdministrationRefusal::new("overloaded", "the worker pool is full; try again"))?
        .map_err(|error| AdministrationRefusal::new("store-failed", error.to_string()))?;

    if full == 0 {
        return Ok(());
    }
    Err(AdministrationRefusal::new(
        "node-holds-data",
        format!(
            "this node holds data in {full} of its partitions, which the cluster it joins would not find: let the \
             other nodes join this one, or start it with an empty data directory"
        ),
    ))
}

/// Refuses a node that asks to join or introduces itself with a message that this node cannot read.
pub fn refuse(respond: Responder, code: &str, why: String) {
    let response: JoinReply = Err(AdministrationRefusal::new(code, why));
    let _ = respond.reply(families::VERSION, |out| codec::encode_into(&response, out));
}

/// Whether the automation would only remove this node again. A member that has yet to leave may come back for that.
fn is_excluded(node: &NodeCore, joiner: &Joiner) -> bool {
    node.automation().is_some_and(|automation| automation.is_excluded(&joiner.name))
        && node.ring.load().state().members().all(|(_, member)| *member.name.value() != joiner.name)
}

/// Answers a node that asks to join.
pub async fn serve(node: Arc<NodeCore>, ring_manager: Postbox<RingManager>, body: &[u8], respond: Responder) {
    let response: JoinReply = match codec::decode::<Joiner>(body) {
        Err(error) => Err(AdministrationRefusal::new("bad-request", error.to_string())),
        Ok(joiner) if node.is_outside() => {
            // A member that comes back must not count towards a new cluster.
            if let Some(automation) =
                node.automation().filter(|_| joiner.member_of.is_none() && !joiner.rebuilds)
            {
                automation.note_candidate(joiner.node, node.clock.moment());
            }
            let detail = "the seed waits to be taken into a cluster itself; name a member of one";
            Err(AdministrationRefusal::new("seed-unreachable", detail))
        }
        Ok(joiner) if is_excluded(&node, &joiner) => {
            node.automation()
                .inspect(|automation| automation.note_refused(&joiner.name, node.clock.moment()));
            let detail =
                format!("{} is in cluster.excluded; see '{PROGRAM} cluster keep --help'", joiner.name);
            Err(AdministrationRefusal::new("excluded", detail))
        }
        Ok(joiner) => {
            let me = node.id;
            let name = joiner.name.clone();
            let admitted = change(&ring_manager, move |state| match joiner.member_of {
                None => state.admit(&joiner, me),
                // The member has moved, and no other node would find it at its known address.
                Some(_) => state.readmit(&joiner),
            })
            .await;
            admitted.map(|state| {
                tracing::info!(node = name, "a node has asked to join, or has announced its address");
                ClusterState::clone(&state)
            })
        }
    };
    let _ = respond.reply(families::VERSION, |out| codec::encode_into(&response, out));
}

/// Announces the address of this member to any one member; gossip spreads it. A member that has `moved` does so at
/// once, another one only if it has seen no member for a while, because the others may have moved.
pub async fn announce_address(
    node: Arc<NodeCore>,
    ring_manager: Postbox<RingManager>,
    seeds: Vec<String>,
    moved: bool,
) {
    if !moved {
        tokio::time::sleep(ALONE_FOR).await;
    }

    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    for _ in 0..ANNOUNCEMENTS_MAX {
        let view = node.ring.load_full();
        let state = view.state();
        let (Some(network), Some(me)) = (node.network(), state.member(node.id)) else { return };
        let others = || state.members().filter(|(other, _)| *other != node.id);
        let alone = others().all(|(other, _)| view.availability(other) == Availability::Down);
        if node.is_stopping() || (!moved && !alone) {
            return;
        }

        let joiner = Joiner {
            node: node.id,
            name: me.name.value().clone(),
            address: me.address.value().clone(),
            location: me.location.value().clone(),
            ring_size: state.size(),
            member_of: Some(state.cluster()),
            rebuilds: false,
        };
        let Ok(body) = codec::encode(&joiner).map(Bytes::from) else { return };

        let known = others().map(|(_, member)| member.address.value().clone());
        for address in seeds.iter().cloned().chain(known) {
            let (family, version) = (families::JOIN, families::VERSION);
            let call = network.call_address(&address, family, version, SEED_WITHIN, body.clone());
            let Ok((_, incoming)) = call.await else { continue };
            if let Ok(Ok(theirs)) = codec::decode::<JoinReply>(&incoming.body) {
                tracing::info!(address, "announced the address of this node to a member");
                ring_manager.post_control(RingMessage::MergeState(Box::new(theirs)));
                return;
            }
        }

        tokio::time::sleep(backoff.next_pause()).await;
    }

    tracing::warn!("cannot announce the address of this node to any member; name a member as a seed");
}
