//! How a node that was started with seeds finds its cluster or creates one. All nodes may have the same list of seeds,
//! so the first seed creates the cluster if no other seed is a member of one. A seed that does not answer may still be
//! a member. So a node that creates a cluster while some seeds are silent goes on asking them, and if they have a
//! cluster, it joins that with the data that it has stored meanwhile. This module decides which node creates a cluster,
//! and which of two clusters joins the other. `joining` has the join itself.
//!
//! With `cluster.automatic` nobody is there to repair a wrong guess, so the first seed waits for all others instead.

use crate::cluster::administration::AdministrationRefusal;
use crate::cluster::automation::ask_for_succession;
use crate::cluster::joining::{JoinData, NotJoined, Why, enter, holds_everything, refuse_if_it_holds_data};
use crate::cluster::ring_manager::RingManager;
use crate::cluster::twin::{end_if_twin, twin_text};
use crate::context::founding::ADDRESS_BYTES_MAX;
use crate::context::node_core::{Ending, NodeCore};
use bytes::Bytes;
use ringwork_core::cluster::membership::{ClusterState, Status};
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::{ClusterId, NodeId};
use ringwork_core::internal::backoff::Backoff;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::wire::codec;
use ringwork_net::families;
use ringwork_net::{Answering, Channel, Network, Responder};
use ringwork_platform::delayed_warning::DelayedWarning;
use ringwork_platform::post::Postbox;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Pause between two rounds of questions to the seeds. It doubles from the first value up to the second.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// How long the first seed waits for silent seeds before it creates a cluster without them. That is long enough for a
/// site that is switched on again, and shorter than the timeouts of tools that wait until the first node is ready.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// With `cluster.automatic`, how long the first seed waits in any case. If it is a member that has lost its volume, the
/// other members tell it so within this time, also those that are no seeds.
const FORMER_MEMBERS_WITHIN: Duration = Duration::from_secs(3);
/// How often a node that has created a cluster looks for seeds that are not members of it.
const REUNION_INTERVAL: Duration = Duration::from_secs(3);
/// Time limit for an answer from an address.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// How long a node that waits to be admitted may see no member before it introduces itself to other members.
const UNKNOWN_FOR: Duration = Duration::from_secs(5);
/// Time limit for another member to join another cluster. That member has to ask there, too.
const GOING_OVER_WITHIN: Duration = Duration::from_secs(10);

/// Where a node searches for its cluster.
#[derive(Clone, Debug)]
pub struct Seeds {
    /// The seeds from the configuration.
    pub named: Vec<String>,
    /// The address that other nodes use to reach this node.
    pub own: String,
}

/// Relation of a node to clusters, as reported to the founder of another cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ClusterSummary {
    /// It is in no cluster.
    outside: bool,
    /// It looks for other clusters itself, and will join that of the asking node if that is right.
    seeks: bool,
    /// Number of members that hold data of its cluster, or are to hold some.
    holders: u32,
}

impl ClusterSummary {
    fn of(node: &NodeCore) -> Self {
        let holders = holders(node.ring.load().state());
        Self { outside: node.is_outside(), seeks: node.founding.seeks(), holders }
    }
}

fn holders(state: &ClusterState) -> u32 {
    let holders = state.members().filter(|(_, member)| member.status() != Status::Joining).count();
    u32::try_from(holders).unwrap_or(u32::MAX)
}

/// Whether a cluster with this number of `holders` joins the other one: the smaller one joins the larger one, and of
/// two equal ones that with the lower id, unless the other one does not look for clusters itself.
fn should_join(ours: (u32, ClusterId), theirs: (u32, ClusterId), they_seek: bool) -> bool {
    if they_seek { ours < theirs } else { ours.0 <= theirs.0 }
}

/// Answers the founder of another cluster, which sends its address.
pub fn serve_standing(node: &NodeCore, body: &[u8], respond: Responder) {
    if let Ok(address) = codec::decode::<String>(body)
        && node.founding.seeks()
    {
        node.founding.invite(address);
    }
    let standing = ClusterSummary::of(node);
    let _ = respond.reply(families::VERSION, |out| codec::encode_into(&standing, out));
}

/// The result of one round of questions.
#[derive(Default)]
struct Round {
    joined: bool,
    /// This node is the first seed that answers.
    leads: bool,
    /// A seed is a member, but cannot accept this node now.
    later: bool,
    /// Seeds of which no address answers.
    silent: Vec<String>,
}

/// Asks the seeds, one after the other, until one accepts this node or this node creates the cluster. Ends the node if
/// a seed refuses for a reason that time does not change. Without `founds` the node does not create a cluster.
pub async fn find_cluster(
    node: Arc<NodeCore>,
    ring_manager: Postbox<RingManager>,
    seeds: Seeds,
    founds: bool,
) {
    let Some(network) = node.network() else { return };
    let begun = node.clock.moment();

    let holds_data = refuse_if_it_holds_data(&node).await.is_err_and(|why| why.code == "node-holds-data");
    if founds && holds_data && leads(&node, &network, &seeds).await {
        // The node has created the cluster before an earlier stop, and no other node has been admitted since.
        tracing::info!(
            "this node is the first of its seeds, and goes on with the cluster that it has founded"
        );
        node.outside.store(false, Ordering::Relaxed);
        return watch_for_other_clusters(node, ring_manager, seeds).await;
    }

    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    let mut logged = RefusalLog::default();
    loop {
        let Some(round) = ask_all(&node, &ring_manager, &network, &seeds, &mut logged).await else { return };
        if round.joined {
            return announce_until_admitted(&node, &ring_manager, seeds.named).await;
        }

        let waited = node.clock.moment().saturating_sub(begun);
        if founds && round.leads && !round.later && may_found(&node, &round, waited) {
            if round.silent.is_empty() {
                tracing::info!(
                    "this node is the first of its seeds, and no other is a member: it founds the cluster"
                );
            } else {
                tracing::warn!(
                    silent = round.silent.join(", "),
                    "this node is the first of its seeds and founds the cluster, although some of them do not \
                     answer; if they turn out to have a cluster, this node joins it with everything it has stored"
                );
            }
            node.outside.store(false, Ordering::Relaxed);
            return watch_for_other_clusters(node, ring_manager, seeds).await;
        }

        // Before that time is over, the first seed may still create the cluster.
        let left = SILENCE_MAX.saturating_sub(waited);
        let pause = backoff.next_pause();
        tokio::time::sleep(if left.is_zero() { pause } else { pause.min(left) }).await;
    }
}

/// Whether the first seed, which has found no member, may create the cluster now.
fn may_found(node: &NodeCore, round: &Round, waited: Duration) -> bool {
    let Some(automation) = node.automation() else { return round.silent.is_empty() || waited >= SILENCE_MAX };
    let expected = automation.options.expected_nodes;
    let count = automation.candidates(node.clock.moment());

    let obstacle = match round.silent.first().filter(|_| !planted(Mutant::FoundDespiteSilence)) {
        Some(seed) => Some(format!("the seed {seed} does not answer, and may be a member of a cluster")),
        None => (count < expected)
            .then(|| format!("{count} of the {expected} nodes of cluster.expected_nodes are there")),
    };
    let may_found = obstacle.is_none() && waited >= FORMER_MEMBERS_WITHIN;
    automation.note_wait(obstacle);
    may_found
}

/// What has been logged about seeds that do not accept this node.
#[derive(Default)]
struct RefusalLog {
    reasons: BTreeMap<String, String>,
    trouble: DelayedWarning,
}

impl RefusalLog {
    /// Nodes that are started together do not all serve at once, so a refusal is only a warning if it lasts.
    fn record(&mut self, node: &NodeCore, seed: &String, why: &String, waits_too: bool) {
        let is_new = self.reasons.get(seed) != Some(why);
        if waits_too {
            if is_new {
                tracing::info!(seed, "the seed is in no cluster yet either");
            }
        } else if self.trouble.warns(node.clock.moment()) {
            tracing::warn!(seed, why, "the seed does not accept this node; retrying");
        } else if is_new {
            tracing::info!(seed, why, "the seed does not accept this node yet; retrying");
        }
        if is_new {
            self.reasons.insert(seed.clone(), why.clone());
        }
    }
}

/// Asks every seed once, at all of its addresses. Returns `None` if the node is stopping or already a member.
async fn ask_all(
    node: &Arc<NodeCore>,
    ring_manager: &Postbox<RingManager>,
    network: &Network,
    seeds: &Seeds,
    logged: &mut RefusalLog,
) -> Option<Round> {
    let mut round = Round::default();
    let mut waits_for = Vec::new();
    // Members that expect a node at this address are asked, too.
    let invited = node.automation().map(|_| node.founding.invited()).unwrap_or_default();
    let invited = invited.iter().filter(|address| !seeds.named.contains(address));

    for (number, seed) in seeds.named.iter().chain(invited).enumerate() {
        // Whether any address has answered, and the reasons from addresses of other nodes.
        let mut heard = false;
        let mut why = None;
        let mut silence = String::new();
        let mut waits_too = false;
        let addresses = network.resolve(seed, ANSWER_WITHIN).await.unwrap_or_else(|error| {
            silence = format!("{seed} cannot be resolved: {error}");
            Vec::new()
        });

        for address in addresses {
            if node.is_stopping() {
                return None;
            }

            // At its own address a node reaches itself, unless another node uses the address.
            if address == seeds.own
                && matches!(network.who_answers(&address, ANSWER_WITHIN).await, Ok(Answering::Itself))
            {
                round.leads |= number == 0 && !heard;
                heard = true;
                continue;
            }

            let Err(NotJoined { why: kind, mut refusal }) =
                enter(node, ring_manager, &address, JoinData::Nothing).await
            else {
                round.joined = true;
                return Some(round);
            };

            match kind {
                Why::Final if refusal.code == "removed" && node.automation().is_some() => {
                    node.end(Ending::removed(&format!(
                        "{seed} says that this node was removed from the cluster"
                    )));
                    return None;
                }
                Why::Final
                    if refusal.code == "name-taken"
                        && let Some(automation) = node.automation() =>
                {
                    refusal.detail = ask_for_succession(node, automation, network, &address).await.err()?;
                    round.later = true;
                }
                Why::Final => {
                    // An operator may have joined the node by hand meanwhile.
                    if refusal.code == "already-a-member" && node.ring.load().state().members().count() > 1 {
                        node.outside.store(false, Ordering::Relaxed);
                    } else {
                        node.end(Ending::Failed(format!("cannot join through {seed}: {refusal}")));
                    }
                    return None;
                }
                Why::Itself => {
                    if end_if_twin(node, &address).await {
                        return None;
                    }
                    round.leads |= number == 0 && !heard;
                    heard = true;
                    continue;
                }
                Why::Silence => {
                    silence = refusal.detail;
                    continue;
                }
                Why::Outside => waits_too = true,
                Why::Later => round.later = true,
            }

            heard = true;
            why = Some(refusal.detail);
        }

        if !heard {
            // A node may be unable to reach itself at the address that other nodes use.
            if *seed == seeds.own {
                round.leads |= number == 0;
                continue;
            }
            round.silent.push(seed.clone());
            why = Some(silence);
        }

        if let Some(why) = why {
            logged.record(node, seed, &why, waits_too);
            if !waits_for.contains(&why) {
                waits_for.push(why);
            }
        }
    }

    node.founding.set_waits_for(waits_for.join("; "));
    Some(round)
}

/// Whether this node is the first seed that answers.
async fn leads(node: &NodeCore, network: &Network, seeds: &Seeds) -> bool {
    let Some(first) = seeds.named.first() else { return false };
    for address in network.resolve(first, ANSWER_WITHIN).await.unwrap_or_default() {
        match network.who_answers(&address, ANSWER_WITHIN).await {
            Ok(Answering::Itself) => return true,
            Ok(Answering::Twin) => {
                node.end(Ending::Failed(twin_text(&address)));
                return false;
            }
            Ok(Answering::Other(_)) => return false,
            Err(_) => {}
        }
    }
    *first == seeds.own
}

/// Continues the search after a restart, if no other node has been admitted since.
pub async fn go_on(node: Arc<NodeCore>, ring_manager: Postbox<RingManager>, seeds: Seeds) {
    let Some(network) = node.network() else { return };
    let alone = holds_everything(node.ring.load().state(), node.id);
    if alone && !seeds.named.is_empty() && leads(&node, &network, &seeds).await {
        watch_for_other_clusters(node, ring_manager, seeds).await;
    }
}

/// Looks for seeds of this node, which has created its cluster, that are in another cluster.
async fn watch_for_other_clusters(node: Arc<NodeCore>, ring_manager: Postbox<RingManager>, seeds: Seeds) {
    let Some(network) = node.network() else { return };
    node.founding.set_seeks(true);

    let mut logged = BTreeMap::new();
    let mut members = 1;
    let mut backoff = Backoff::new(REUNION_INTERVAL, REUNION_INTERVAL);
    loop {
        if let Some(count) = pause_until_members_change(&node, members, backoff.next_pause()).await {
            // A seed that has just joined may not have adopted this cluster yet, so it is soon asked again.
            backoff = Backoff::new(RETRY_MIN, REUNION_INTERVAL);
            members = count;
        }

        let mut all_here = true;
        for seed in seeds.named.iter().cloned().chain(node.founding.invited()) {
            // A name that does not resolve now may belong to a node of another cluster.
            let addresses = network.resolve(&seed, ANSWER_WITHIN).await.unwrap_or_default();
            all_here &= !addresses.is_empty();

            for address in addresses {
                if node.is_stopping() {
                    return;
                }

                let ours = node.ring.load().state().cluster();
                match network.who_answers(&address, ANSWER_WITHIN).await {
                    Ok(Answering::Itself) => {}
                    Ok(Answering::Other(there)) if there.cluster == ours => {}
                    Ok(Answering::Twin) => return node.end(Ending::Failed(twin_text(&address))),
                    Err(_) => all_here = false,
                    Ok(Answering::Other(there)) => {
                        all_here = false;
                        match join_other_cluster(
                            &node,
                            &ring_manager,
                            &network,
                            &address,
                            there.cluster,
                            &seeds,
                        )
                        .await
                        {
                            Ok(true) => {
                                node.founding.set_seeks(false);
                                return announce_until_admitted(&node, &ring_manager, seeds.named).await;
                            }
                            Ok(false) => {}
                            Err(why) if logged.get(&address) == Some(&why) => {}
                            Err(why) => {
                                tracing::error!(
                                    seed,
                                    cluster = %there.cluster,
                                    why,
                                    "a seed is a member of another cluster, which this node cannot join"
                                );
                                logged.insert(address, why);
                            }
                        }
                    }
                }
            }
        }

        if all_here || node.is_stopping() {
            return node.founding.set_seeks(false);
        }
    }
}

/// Returns the number of members as soon as it differs from `known`, or `None` after `pause`. Entities wait for the end
/// of the search, so it has to notice the last seed before the cluster reports that it is ready.
async fn pause_until_members_change(node: &NodeCore, known: usize, pause: Duration) -> Option<usize> {
    let members = || node.ring.load().state().members().count();
    let changed = async {
        while members() == known {
            tokio::time::sleep(RETRY_MIN).await;
        }
        members()
    };

    tokio::time::timeout(pause, changed).await.ok()
}

/// Joins the cluster of the node at `address`, with all data of this node, if it is this cluster that has to join the
/// other. Returns whether it has joined.
async fn join_other_cluster(
    node: &Arc<NodeCore>,
    ring_manager: &Postbox<RingManager>,
    network: &Network,
    address: &String,
    theirs: ClusterId,
    seeds: &Seeds,
) -> Result<bool, String> {
    let body = codec::encode(&seeds.own).map_err(|error| error.to_string())?;
    let (family, version) = (families::STANDING, families::VERSION);
    let asked = network.call_address(address, family, version, ANSWER_WITHIN, Bytes::from(body)).await;
    // An earlier release does not answer this question. In that case this node asks to join, and is told if the other
    // node is in no cluster.
    let standing = asked.ok().and_then(|(_, answer)| codec::decode::<ClusterSummary>(&answer.body).ok());

    let state = node.ring.load().state().clone();
    if let Some(ClusterSummary { outside, seeks, holders: their_holders }) = standing {
        if outside {
            return Ok(false);
        }
        if !should_join((holders(&state), state.cluster()), (their_holders, theirs), seeks) {
            let why = "it is the smaller one: stop its nodes and start them with empty data directories";
            return if seeks { Ok(false) } else { Err(why.to_owned()) };
        }
    }

    move_other_holders(node, network, &state, theirs, address).await?;
    match enter(node, ring_manager, address, JoinData::ItsShare).await {
        Ok(()) => {
            tracing::warn!(
                left = %state.cluster(),
                joined = %theirs,
                "the other seeds have a cluster: this node has joined it, and sends its data to the holders there"
            );
            Ok(true)
        }
        Err(NotJoined { why: Why::Outside | Why::Silence | Why::Later, .. }) => Ok(false),
        Err(NotJoined { refusal, .. }) => Err(refusal.detail),
    }
}

/// Makes the other holders of this cluster join first. Afterwards no node could tell them.
async fn move_other_holders(
    node: &NodeCore,
    network: &Network,
    state: &ClusterState,
    theirs: ClusterId,
    address: &String,
) -> Result<(), String> {
    let holds = |(other, status): (NodeId, Status)| {
        other != node.id && status != Status::Joining && status.is_waited_for()
    };

    for (other, member) in state.members().filter(|(other, member)| holds((*other, member.status()))) {
        let answers = network.who_answers(member.address.value(), ANSWER_WITHIN).await;
        if matches!(answers, Ok(Answering::Other(there)) if there.node == other && there.cluster == theirs) {
            continue;
        }

        let encode = |out: &mut Vec<u8>| codec::encode_into(address, out);
        let (channel, family, version) = (Channel::Control, families::GOING_OVER, families::VERSION);
        let response = network.call(other, channel, family, version, GOING_OVER_WITHIN, encode).await;
        let response = response.map_err(|error| error.to_string()).and_then(|answer| {
            codec::decode::<Result<(), AdministrationRefusal>>(&answer.body)
                .map_err(|error| error.to_string())
        });

        let name = member.name.value();
        match response {
            Ok(Ok(())) => {
                tracing::info!(member = name, "a member has joined the cluster of the other seeds")
            }
            Ok(Err(refusal)) => return Err(format!("{name} does not come along: {refusal}")),
            Err(why) => return Err(format!("{name} does not come along: {why}")),
        }
    }
    Ok(())
}

/// Answers the founder of this node's cluster, which has found that the other seeds have another cluster.
pub async fn serve_going_over(
    node: Arc<NodeCore>,
    ring_manager: Postbox<RingManager>,
    body: &[u8],
    respond: Responder,
) {
    let response: Result<(), AdministrationRefusal> = match codec::decode::<String>(body) {
        Ok(address) if address.len() <= ADDRESS_BYTES_MAX => {
            let entered = enter(&node, &ring_manager, &address, JoinData::ItsShare).await;
            entered.map_err(|not_joined| not_joined.refusal)
        }
        _ => Err(AdministrationRefusal::new("bad-request", "this is no address")),
    };
    let _ = respond.reply(families::VERSION, |out| codec::encode_into(&response, out));
}

/// Makes sure that other members know this node while it waits to be admitted: the seed that accepted it may have
/// ended, or left the cluster, before it told any other member. Asks all members that this node knows, like seeds.
async fn announce_until_admitted(
    node: &Arc<NodeCore>,
    ring_manager: &Postbox<RingManager>,
    seeds: Vec<String>,
) {
    loop {
        tokio::time::sleep(UNKNOWN_FOR).await;
        let view = node.ring.load_full();
        let state = view.state();
        if node.is_stopping() || state.status(node.id) != Some(Status::Joining) {
            return;
        }

        let others = || state.members().filter(|(other, _)| *other != node.id);
        if others().any(|(other, _)| view.availability(other) != Availability::Down) {
            continue;
        }

        let known = others().map(|(_, member)| member.address.value().clone());
        for address in known.chain(seeds.iter().cloned()) {
            match enter(node, ring_manager, &address, JoinData::Everything).await {
                Ok(()) => break,
                Err(NotJoined { refusal, .. }) => {
                    tracing::debug!(address, why = refusal.detail, "a member did not accept this node");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_clusters_exactly_one_goes_over_when_both_look_for_the_other() {
        let id = |n: u8| ClusterId([n; 16]);
        for ours in [(1, id(1)), (1, id(2)), (3, id(1)), (3, id(9))] {
            for theirs in [(1, id(3)), (2, id(0)), (3, id(4))] {
                assert_ne!(
                    should_join(ours, theirs, true),
                    should_join(theirs, ours, true),
                    "{ours:?} {theirs:?}"
                );
            }
        }
    }

    #[test]
    fn larger_cluster_does_not_join_smaller_passive_one() {
        let id = |n: u8| ClusterId([n; 16]);
        assert!(should_join((1, id(9)), (1, id(1)), false), "nobody else would come");
        assert!(should_join((1, id(9)), (5, id(1)), false));
        assert!(!should_join((2, id(1)), (1, id(9)), false));
    }
}
