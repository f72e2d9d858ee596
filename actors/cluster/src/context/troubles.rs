//! What is wrong at this node, as it reports it to the probes, the metrics and the other members. This module finds the
//! troubles, and says how grave each is. `operator::verdicts` draws the conclusions.

use crate::context::node_core::NodeCore;
use crate::context::stability::admitted;
use ringwork_core::cluster::membership::Status;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_net::Channel;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

/// What ends sooner is part of a restart or a reconnect. It is longer than a handshake may take.
const LASTING_AFTER: Duration = Duration::from_secs(4);
/// Within this time an actor on trial has either started, or shown a fault.
const TRIAL_WITHIN: Duration = Duration::from_secs(15);

/// One thing that is wrong at a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Trouble {
    /// The part that has it.
    pub part: Part,
    /// What follows from it.
    pub effect: Effect,
    /// A sentence that can follow "at n1, ".
    pub text: String,
}

impl Trouble {
    /// Whether the node's program does not work.
    pub(crate) fn is_failing_module(&self) -> bool {
        self.part == Part::Modules && self.effect == Effect::Failing
    }
}

/// A part of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Part {
    /// Its vnodes and actors.
    Modules,
    /// Its connections to other members.
    Network,
    /// Its disk.
    Disk,
    /// Its Raft groups.
    Entities,
    /// The node as a whole, or a part that only a later release knows.
    #[serde(other)]
    Node,
}

/// What a trouble means for the verdicts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    /// The node serves no requests.
    NotServing,
    /// A part of the node does not work, and the cause is here.
    Failing,
    /// The node cannot stand in for another one yet.
    CatchingUp,
    /// The node works, but not after the stop of one more.
    WithoutSpare,
    /// Some keys are refused or cannot move, whichever nodes run.
    KeysRefused,
    /// A part of the node does not work, and the cause may be elsewhere. Effects of later releases count as this.
    #[serde(other)]
    Impaired,
}

impl Effect {
    /// Whether it needs action now.
    pub fn is_problem(self) -> bool {
        !matches!(self, Self::CatchingUp | Self::WithoutSpare)
    }

    /// Whether no other node should stop meanwhile.
    pub(crate) fn forbids_stop(self) -> bool {
        self != Self::KeysRefused
    }

    /// Whether a node that has started is not back in service yet. The failure of another node must not count here.
    pub(crate) fn delays_return(self) -> bool {
        matches!(self, Self::NotServing | Self::Failing | Self::CatchingUp)
    }
}

type FrontCheck = Box<dyn Fn() -> Option<&'static str> + Send + Sync>;

/// What troubles need beside the present state.
#[derive(Default)]
pub struct TroubleWatch {
    front: OnceLock<FrontCheck>,
    /// Since when each member has been up without a connection for requests.
    unconnected: Mutex<BTreeMap<NodeId, Moment>>,
    /// Since when some replicas here have been incomplete.
    incomplete_since: Mutex<Option<Moment>>,
}

impl TroubleWatch {
    /// Lets the HTTP server say why it takes no requests.
    pub fn ask_front(&self, check: impl Fn() -> Option<&'static str> + Send + Sync + 'static) {
        self.front.get_or_init(|| Box::new(check));
    }
}

/// Notes since when troubles have lasted. To be called every second.
pub(crate) fn watch(node: &NodeCore) {
    let (watch, now) = (&node.modules.troubles, node.clock.moment());
    let members = unconnected_now(node);
    let mut unconnected = locked(&watch.unconnected);
    let is_lasting = |since: &Moment| now >= *since + LASTING_AFTER;

    // A member leaves no hints for a node that it sees as up, so only a comparison finds what this one has missed.
    if unconnected.iter().any(|(member, since)| is_lasting(since) && !members.contains(member)) {
        node.completeness.failures.fetch_add(1, Ordering::SeqCst);
    }
    *unconnected = members.into_iter().map(|it| (it, unconnected.get(&it).copied().unwrap_or(now))).collect();
    node.completeness.misses_copies.store(unconnected.values().any(is_lasting), Ordering::SeqCst);
    drop(unconnected);

    let is_incomplete = !node.ring.load().incomplete().is_empty();
    let mut since = locked(&watch.incomplete_since);
    *since = is_incomplete.then(|| since.unwrap_or(now));
    drop(since);

    node.modules.actors.watch(now);
    has_caught_up(node);
    has_got_writes(node);
}

/// The members that are up, and those that are seen as down although they answer greetings.
fn others_up(node: &NodeCore) -> Vec<NodeId> {
    let view = node.ring.load();
    let answers =
        |member| node.network().and_then(|network| network.route_fault(member)).is_some_and(|it| it.answers);
    let is_up = |member: &NodeId| view.availability(*member) == Availability::Up || answers(*member);
    admitted(view.state()).filter(|member| *member != node.id && is_up(member)).collect()
}

/// Why members that are seen as down may be running all the same, each with whether it answers greetings.
pub(crate) fn route_faults(node: &NodeCore) -> Vec<(NodeId, bool, String)> {
    let (view, Some(network)) = (node.ring.load(), node.network()) else { return Vec::new() };
    let members = view.state().members().map(|(member, _)| member);
    let down = members.filter(|member| view.availability(*member) == Availability::Down);
    down.filter_map(|member| network.route_fault(member).map(|fault| (member, fault.answers, fault.why)))
        .collect()
}

fn unconnected_now(node: &NodeCore) -> Vec<NodeId> {
    let Some(network) = node.network() else { return Vec::new() };
    others_up(node).into_iter().filter(|member| !network.is_connected(*member, Channel::Request)).collect()
}

/// The members that are up, and to which there has been no connection for requests for a while.
fn unconnected(node: &NodeCore) -> Vec<NodeId> {
    let since = locked(&node.modules.troubles.unconnected).clone();
    if since.is_empty() {
        return Vec::new();
    }
    let is_lasting = |it: &NodeId| since.get(it).is_some_and(|at| node.clock.moment() >= *at + LASTING_AFTER);
    unconnected_now(node).into_iter().filter(is_lasting).collect()
}

/// The members that this node reaches only through a third one.
pub fn tunnelled(node: &NodeCore) -> Vec<NodeId> {
    let Some(network) = node.network() else { return Vec::new() };
    others_up(node).into_iter().filter(|member| network.is_tunnelled(*member)).collect()
}

/// The replicas here that have not counted for reads for a while.
pub(crate) fn lastingly_incomplete(node: &NodeCore) -> BTreeSet<Partition> {
    let since = *locked(&node.modules.troubles.incomplete_since);
    let is_lasting = since.is_some_and(|since| node.clock.moment() >= since + LASTING_AFTER);
    if is_lasting { node.ring.load().incomplete().clone() } else { BTreeSet::new() }
}

/// Whether this node lacks connections to most members that run, and clients are better off at these. If no side has a
/// majority, each has to serve, as in a network partition.
fn is_cut_off(node: &NodeCore) -> bool {
    let members = unconnected(node);
    let lacks_majority = |member| {
        node.network().and_then(|network| network.route_fault(member)).is_some_and(|it| it.lacks_majority)
    };

    members.iter().any(|member| !lacks_majority(*member))
        && 2 * members.len() > others_up(node).len() + 1
        && !planted(Mutant::ReadyWithoutConnections)
}

fn is_leaving(node: &NodeCore) -> bool {
    node.automation().is_some_and(|automation| automation.has_begun_to_leave())
}

/// Why no requests should be sent to this node. The text can follow "it is".
pub fn why_not_ready(node: &NodeCore) -> Option<&'static str> {
    why_not_serving(node).or_else(|| is_leaving(node).then_some("leaving the cluster"))
}

fn why_not_serving(node: &NodeCore) -> Option<&'static str> {
    Some(match () {
        () if node.is_stopping() || node.modules.draining.has_begun() => "stopping",
        () if node.is_outside() => "waiting to be taken into a cluster by one of its seeds",
        () if node.is_forming() => "waiting for cluster.expected_nodes to form the cluster",
        () if node.metadata.is_awaited() => "waiting for the settings of the cluster that it has joined",
        () if node.is_disk_hung() => "waiting for its disk, which does not answer",
        () if node.has_blocked_worker() => {
            "waiting for a method that blocks one of its workers; 'doctor' names it"
        }
        () if is_cut_off(node) => {
            "without connections for requests to most members; 'doctor' names the links"
        }
        () => return node.modules.troubles.front.get()?(),
    })
}

/// All troubles, the gravest first.
pub fn of(node: &NodeCore) -> Vec<Trouble> {
    let mut troubles = Vec::new();
    let mut add =
        |part, effect, text: Option<String>| troubles.extend(text.map(|text| Trouble { part, effect, text }));

    add(Part::Node, Effect::NotServing, why_not_serving(node).map(|why| format!("it is {why}")));
    match failing_module(node) {
        Some(text) => add(Part::Modules, Effect::Failing, Some(text)),
        None => add(Part::Modules, Effect::KeysRefused, resting_vnodes(node)),
    }
    add(Part::Node, Effect::Impaired, lack_of_comparisons(node));
    // The cause may be a module's error, so this must not stop the rollout of a correction.
    add(Part::Node, Effect::KeysRefused, node.handoff.failure());
    add(Part::Network, Effect::Impaired, lack_of_connections(node));
    let is_full = node.store.space().is_some_and(|space| space.is_full());
    add(Part::Disk, Effect::Failing, is_full.then(|| "its disk takes no writes".to_owned()));
    add(Part::Node, Effect::CatchingUp, backlog(node));

    if let Some(hooks) = node.entity_hooks() {
        add(Part::Entities, Effect::WithoutSpare, hooks.health.lack_of_spare_voters());
        for (is_problem, text) in hooks.health.findings() {
            add(Part::Entities, Effect::KeysRefused, is_problem.then_some(text));
        }
    }
    troubles
}

fn failing_module(node: &NodeCore) -> Option<String> {
    if planted(Mutant::HideFailingActors) {
        return None;
    }

    let of_vnodes = || {
        node.resting
            .failed_start()
            .map(|(module, why)| format!("the module {module} cannot be started: {why}"))
    };
    node.modules.actors.fault(&partitions_with_actors(node), node.clock.moment()).or_else(of_vnodes)
}

/// The cause may be one bad request that a client repeats, so this must not stop the rollout of a correction.
fn resting_vnodes(node: &NodeCore) -> Option<String> {
    let (module, ..) = *node.resting.all().first()?;
    Some(format!("vnodes of the module {module} have panicked, and wait for their restart"))
}

/// A joining node runs the actors of one partition on trial, so that a program that does not work is given no data.
pub(crate) fn trial_partition(node: &NodeCore) -> Option<Partition> {
    let is_joining = node.ring.load().state().status(node.id) == Some(Status::Joining);
    (is_joining && !node.completeness.has_caught_up.load(Ordering::Relaxed)).then_some(Partition(0))
}

fn partitions_with_actors(node: &NodeCore) -> Vec<Partition> {
    node.ring.load().state().held_by(node.id).chain(trial_partition(node)).collect()
}

/// Without anti-entropy such replicas count as complete, because they would never be compared.
fn lack_of_comparisons(node: &NodeCore) -> Option<String> {
    let is_stuck = !node.unverified.partitions().is_empty() && !node.repair.settings().compares();
    is_stuck.then(|| "replicas may lack data, and are not compared: set repair.exchanges above 0".to_owned())
}

fn lack_of_connections(node: &NodeCore) -> Option<String> {
    let members = unconnected(node);
    let first = *members.first()?;
    let more = if members.len() > 1 { format!(" and {} more", members.len() - 1) } else { String::new() };
    let network = node.network()?;
    let why = network
        .route_fault(first)
        .map(|fault| fault.why)
        .or_else(|| network.last_failure(first, Channel::Request));
    let why = why.map(|why| format!(": {why}"));
    Some(format!(
        "there is no connection for requests to {}{more}{}",
        node.name_of(first),
        why.unwrap_or_default()
    ))
}

/// Why this node could not stand in for another one yet.
fn backlog(node: &NodeCore) -> Option<String> {
    if let Some(lack) = unintended_lack(node) {
        return Some(format!("its program lacks {lack}; if that is intended, see --drop-module"));
    }

    // Actors in a crash loop are always starting, and have a trouble of their own.
    lack_of_writes(node).or_else(|| starting_actors(node).filter(|_| failing_module(node).is_none()))
}

fn lack_of_writes(node: &NodeCore) -> Option<String> {
    let view = node.ring.load();
    let why = match view.incomplete().len() {
        _ if node.has_damage() => "it has damaged data",
        count @ 1.. => return Some(format!("{count} of its partitions may still lack writes")),
        _ if node.refills.are_open(view.state(), node.id) => "its modules in memory are being refilled",
        _ => return node.modules.backlog().or_else(|| node.entity_hooks()?.health.backlog()),
    };
    Some(why.to_owned())
}

/// Only the first start counts. It shows whether the program works.
fn starting_actors(node: &NodeCore) -> Option<String> {
    if node.completeness.has_caught_up.load(Ordering::Relaxed) || planted(Mutant::HideFailingActors) {
        return None;
    }
    // A joining node whose trial does not begin must not wait for it for ever.
    let is_overdue = trial_partition(node).is_some() && node.clock.moment() > TRIAL_WITHIN;
    let held = if is_overdue { Vec::new() } else { partitions_with_actors(node) };
    node.modules
        .actors
        .starting(&held, node.clock.moment())
        .map(|module| format!("the actors of the module {module} are starting"))
}

/// A rollout of the wrong program has to stop at its first node. Entities without keys are not missed.
pub(crate) fn unintended_lack(node: &NodeCore) -> Option<String> {
    let mut needed = node.record().program_needed();
    let hooks = node.entity_hooks().filter(|_| node.record().lacks_entities());
    if hooks.is_some_and(|hooks| !hooks.replicas.may_have_keys_of_lacked_entities()) {
        needed.entities.clear();
    }
    node.record().own.program.lack_of(&needed)
}

/// Whether the program of this node is known not to work. No other member can help with that.
pub(crate) fn is_program_wrong(node: &NodeCore) -> bool {
    failing_module(node).or_else(|| unintended_lack(node)).is_some()
}

/// Whether it is not known to work.
pub(crate) fn is_program_in_doubt(node: &NodeCore) -> bool {
    is_program_wrong(node) || starting_actors(node).is_some()
}

/// Whether this node has had all writes of its partitions at any time since its start.
pub(crate) fn has_got_writes(node: &NodeCore) -> bool {
    let latch = &node.completeness.has_got_writes;
    if !latch.load(Ordering::Relaxed) && why_not_serving(node).is_none() && lack_of_writes(node).is_none() {
        latch.store(true, Ordering::Relaxed);
    }
    latch.load(Ordering::Relaxed)
}

/// Why this node is not back in service, if it has just started.
pub(crate) fn obstacle_to_return(node: &NodeCore) -> Option<String> {
    of(node).into_iter().find(|trouble| trouble.effect.delays_return()).map(|trouble| trouble.text)
}

/// Whether this node has been without such an obstacle at any time since its start.
pub(crate) fn has_caught_up(node: &NodeCore) -> bool {
    let latch = &node.completeness.has_caught_up;
    if !latch.load(Ordering::Relaxed) && obstacle_to_return(node).is_none() {
        latch.store(true, Ordering::Relaxed);
    }
    latch.load(Ordering::Relaxed)
}
