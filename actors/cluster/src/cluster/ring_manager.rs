//! The ring manager: the only writer of this node's cluster state. It receives changes as functions of the state. The
//! result is synced to the file before anything else sees it, then it is published as an immutable snapshot, which
//! requests read without a lock, and passed to the gossip agent. The ring manager also does what the state requires of
//! this node: it passes partitions on, returns from `down`, leaves, and (as claimant) removes members that have left.
//! Core decides which changes are valid. The gossip agent reports which members are up.

mod batching;
pub mod file;
mod hinted;
mod own;
mod passing;
mod removed;

use crate::cluster::administration::AdministrationRefusal;
use crate::cluster::gossip_agent::{AgentMessage, GossipAgent, send_part};
use crate::context::node_core::{Ending, NodeCore, RingNotice};
use crate::partition::hosted::Services;
use crate::partition::switch;
use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, WrapFuture};
use file::RingFile;
use ringwork_core::cluster::completeness::Completeness;
use ringwork_core::cluster::membership::{
    ChangeRefusal, ClusterState, Ownership, Report, Section, StatePart, Status,
};
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::routing::preflist::RingView;
use ringwork_net::{PeerSpec, Responder};
use ringwork_platform::files::FileError;
use ringwork_platform::post::{Postbox, Posted};
use ringwork_platform::time::Moment;
use ringwork_store::generations::PartitionLock;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;

/// Maximum number of messages that wait for the ring manager.
const IN_FLIGHT_MAX: usize = 4096;
/// How often it checks for work that no message announces.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A change, as a function that either changes the state completely or refuses.
pub type Change = Box<dyn FnOnce(&mut ClusterState) -> Result<(), ChangeRefusal> + Send>;
/// The result of a change: the state that includes it, stored and published.
pub(crate) type Changed = Result<Arc<ClusterState>, AdministrationRefusal>;

/// Messages to the ring manager.
pub enum RingMessage {
    /// A node has sent some sections of its state. The reply is sent once they are stored and published.
    Merge(StatePart, Option<oneshot::Sender<()>>),
    /// A node has sent its whole state.
    MergeState(Box<ClusterState>),
    /// That node has a newer state, which this node needs.
    AskState(NodeId),
    /// A change by this node. The reply is sent once it is durable.
    Change(Change, oneshot::Sender<Changed>),
    /// This node, which was alone until now, becomes a member of the cluster with this state. These partitions contain
    /// data. With `true` it need not have been alone.
    JoinCluster(Box<ClusterState>, BTreeSet<Partition>, bool, oneshot::Sender<Changed>),
    /// The availability of all members.
    Availability(BTreeMap<NodeId, (u64, Availability)>),
    /// All replicas here are incomplete, because other nodes saw this node as down.
    Doubt,
    /// The services of this node that are healthy.
    Services(BTreeSet<String>),
    /// A member asks for the hinted partitions of this node. It gets them once this node sees it as up in that life.
    HintedAsked(NodeId, u64, Responder),
    /// The answer of a member with its hinted partitions, in that round; `None` if it did not answer or cannot yet.
    HintedReply(NodeId, u64, Option<StatePart>),
    /// The result of holding back empty partitions: all that were asked for, and those that are empty.
    Frozen(BTreeSet<Partition>, BTreeSet<Partition>),
    /// Pass a partition on to a new owner. It is held with this ownership, and requests to it are held back. Refused if
    /// the new owner is no longer the target or is not up. The reply is sent once the change is stored, with the new
    /// ownership and whether the replica was complete; `None` means that the partition was not passed on, and will not
    /// be by this message.
    PassOn(Partition, Ownership, NodeId, oneshot::Sender<Option<(Ownership, bool)>>),
    /// A partition now has the data of all other replicas.
    Repaired(Partition),
    /// Requests that were held back have been released.
    Thawed,
    /// A member has passed on complete partitions to this node.
    Inherited(NodeId, OwnershipNotice),
    /// Hold back requests to all empty partitions, for a join. Replies with the partitions that are not empty.
    FreezeAll(oneshot::Sender<BTreeSet<Partition>>),
    /// The join has failed: release the requests.
    ThawAll,
}

impl std::fmt::Debug for RingMessage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RingMessage")
    }
}

/// Says which of the partitions that a member has passed on were complete there.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OwnershipNotice {
    /// The life of the new owner that the sender saw. In another life the notice does not count.
    generation: u64,
    /// The partitions, each with the ownership that makes the new owner its holder.
    passed: Vec<(Partition, Ownership)>,
}

/// The actor that changes, stores and publishes this node's cluster state.
pub struct RingManager {
    node: Arc<NodeCore>,
    file: RingFile,
    services: Services,
    agent: Option<Postbox<GossipAgent>>,
    me: Option<Postbox<Self>>,
    /// The latest state. What is not stored yet is not published either.
    state: ClusterState,
    /// Stamp of the state in the file.
    kept: u64,
    /// A recent state with its stamp.
    stamped: Option<(Arc<ClusterState>, u64)>,
    keeping: bool,
    /// Changes wait for more; see [`batching`].
    is_batching: bool,
    /// Callbacks for the next state that is stored.
    waiting: Vec<StoreCallback>,
    /// Life and availability of each member, from the failure detector.
    availability: BTreeMap<NodeId, (u64, Availability)>,
    completeness: Completeness,
    /// The completeness epoch that `completeness` has processed. It is published with the ring view, and may be older
    /// than that of the node.
    completeness_epoch: u64,
    report: Report,
    /// Random bits that mark the reports of this run of the node.
    life: u64,
    /// Partitions that had data when they were to be passed on. The handoff manager transfers them.
    filled: BTreeSet<Partition>,
    /// Partitions that this process has passed on since the last published state.
    passed_on: BTreeSet<Partition>,
    /// Partitions that are held back while it is checked whether they are empty.
    locks: Vec<PartitionLock>,
    passing_on: bool,
    /// Whether there may be a partition to pass on. The check walks over the whole ring, so it is only repeated while
    /// there are some, or after the state has changed.
    may_pass_on: bool,
    asking_hinted: BTreeSet<NodeId>,
    /// The last question of each member for the hints here, with its life. It is answered after the next batch.
    hint_questions: BTreeMap<NodeId, (u64, Responder)>,
    /// The members whose report of hints waits for late copies: in which of their lives, and since when.
    delayed_reports: BTreeMap<NodeId, (u64, Moment)>,
    /// Partitions for which this node has received an ownership notice, with the life in which it was sent.
    inherited: BTreeMap<Partition, u64>,
    /// The peers as last set in the network.
    peers: Vec<PeerSpec>,
    departed: bool,
    /// A new placement is being computed; see [`removed`].
    placing: Rc<Cell<bool>>,
}

type StoreCallback = Box<dyn FnOnce(Result<Arc<ClusterState>, &FileError>)>;

impl RingManager {
    /// Starts the manager on the calling thread, and publishes the state. `kept` is the stamp of the state in the file.
    pub fn start(
        node: Arc<NodeCore>,
        file: RingFile,
        state: ClusterState,
        kept: u64,
        services: Services,
    ) -> Postbox<Self> {
        let life = own::nonce_of_life(&node.randomness);
        let report = Report {
            sequence: own::first_sequence(node.clock.wall_ms(), life),
            services: services.iter().map(|service| service.name().to_owned()).collect(),
            strays: node.strays.marked(),
            seen: Report::UNSAID,
            ..Report::first(node.boot)
        };

        let completeness = Completeness::new(node.id, &state);
        let mut manager = Self {
            node,
            file,
            services,
            agent: None,
            me: None,
            state,
            kept,
            stamped: None,
            keeping: false,
            is_batching: false,
            waiting: Vec::new(),
            availability: BTreeMap::new(),
            completeness,
            completeness_epoch: 0,
            report,
            life,
            filled: BTreeSet::new(),
            passed_on: BTreeSet::new(),
            locks: Vec::new(),
            passing_on: false,
            may_pass_on: true,
            asking_hinted: BTreeSet::new(),
            hint_questions: BTreeMap::new(),
            delayed_reports: BTreeMap::new(),
            inherited: BTreeMap::new(),
            peers: Vec::new(),
            departed: false,
            placing: Rc::default(),
        };

        if manager.state.stamp() == manager.kept {
            manager.publish();
        }

        Postbox::start(IN_FLIGHT_MAX, |me| Self { me: Some(me), ..manager })
    }

    /// Stores a change if necessary, and then publishes it.
    fn settle(&mut self, ctx: &mut Context<Self>) {
        if self.is_unsettled() {
            return;
        }
        self.react_to_state();
        let stamp = self.stamp();
        if stamp == self.kept {
            self.publish();
            self.notify_waiting(Ok(()));
            return;
        }

        self.keeping = true;
        let file = self.file.clone();
        let state = self.state.clone();
        let kept_state = state.clone();
        // Changes that are requested while this one is written wait for the next write.
        let served = std::mem::take(&mut self.waiting);
        let come = self.to_take_over();

        let write = {
            let node = self.node.clone();
            let services = self.services.clone();
            async move {
                node.write_when_room(move || file::keep(&file, &state)).await?;

                // This must come before the new state takes effect, in which this node holds these partitions.
                for partition in come {
                    switch::take_over(&node, &services, partition).await;
                }
                Ok::<(), FileError>(())
            }
        };

        ctx.spawn(write.into_actor(self).map(move |result, manager, ctx| {
            debug_assert!(manager.keeping, "writes of the cluster state must not overlap");
            manager.keeping = false;

            match result {
                Ok(()) => {
                    manager.kept = stamp;
                    manager.stamped = Some((Arc::new(kept_state.clone()), stamp));
                    let newest = std::mem::replace(&mut manager.state, kept_state);
                    // Publish each stored state, even if further changes arrive faster than they can be written.
                    manager.publish();
                    run_callbacks(served, Ok(manager.node.ring.load().state().clone()));

                    // Either both states are of the same cluster, or the newer one is of a cluster that this node has
                    // joined meanwhile.
                    if newest.cluster() != manager.state.cluster() || manager.state.merge(&newest).is_err() {
                        manager.state = newest;
                    }
                    manager.settle_soon(ctx);
                }
                Err(error) => {
                    tracing::error!(%error, "cannot write the cluster state; stopping the node");
                    run_callbacks(served, Err(&error));
                    manager.notify_waiting(Err(&error));
                    manager.node.end(Ending::Failed(format!("the cluster state cannot be kept: {error}")));
                }
            }
        }));
    }

    /// Partitions that this node has become the holder of, and for which it has collected data.
    fn to_take_over(&self) -> Vec<Partition> {
        let me = self.node.id;
        let collected = self.node.generations.with_inbound();
        collected.into_iter().filter(|partition| self.state.holder(*partition) == Some(me)).collect()
    }

    fn notify_waiting(&mut self, kept: Result<(), &FileError>) {
        let state = self.node.ring.load().state().clone();
        run_callbacks(std::mem::take(&mut self.waiting), kept.map(|()| state));
    }

    /// Changes of this node that follow from the state. Called whenever the state has changed.
    fn react_to_state(&mut self) {
        let me = self.node.id;
        if self.state.return_from_down(me) {
            tracing::info!("this node was marked down and is back");
            self.begin_completeness_epoch();
        }

        let sealed = !self.node.generations.with_sealed().is_empty();
        // A partition that was passed on counts as hinted until the new owner has confirmed it.
        let hinted = sealed
            || !self.node.strays.marked().is_empty()
            || self.node.generations.has_passed_on(&self.state)
            || !self.node.generations.with_inbound().is_empty()
            || self.node.modules.actors.has_dismissed()
            || self.node.entity_hooks().is_some_and(|hooks| hooks.replicas.has_replicas());
        self.state.stay_if_needed(me);
        let must_stay = super::automation::delays_exit(&self.node, self.state.status(me));
        if self.state.exit_when_empty(me, hinted || must_stay) {
            tracing::info!("this node has given away all it held, and leaves the cluster");
        }

        if self.state.stage_own_join(me) {
            tracing::info!("the cluster has committed without this node; its join is staged again");
        }

        if self.state.remove_exited(me) {
            tracing::info!("members that had left were removed");
        }
        self.take_back_from_removed();
        // With a network the handoff manager rebuilds them, from the replicas that this node had before.
        if self.node.address.get().is_none() && self.state.repair_alone(me) {
            tracing::warn!("this node now holds all partitions; data that only lost nodes had is lost");
        }

        if self.state.status(me) == Some(Status::Removed) && !self.departed {
            self.departed = true;
            self.node.end(Ending::removed(&format!(
                "this node was removed from cluster {}",
                self.state.cluster()
            )));
        }
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.availability.get(&node).is_some_and(|(_, seen)| *seen == Availability::Up)
    }

    fn begin_completeness_epoch(&mut self) {
        self.node.completeness.epoch.fetch_add(1, Ordering::SeqCst);
        self.mark_all_incomplete();
    }

    fn mark_all_incomplete(&mut self) {
        let counted = self.node.completeness.epoch.load(Ordering::SeqCst);
        self.completeness.mark_all_incomplete();
        self.completeness_epoch = counted;
    }

    fn view_of(&self, state: Arc<ClusterState>, incomplete: BTreeSet<Partition>) -> RingView {
        let availability = self.availability.iter().map(|(node, (_, seen))| (*node, *seen)).collect();

        // After a start, the reports are those of the ring file. A member that is marked as down sends no newer one.
        let is_outdated = |(node, report): &(&NodeId, &Report)| {
            let generation = self.availability.get(node).map_or(0, |(generation, _)| *generation);
            let is_waited_for =
                **node != self.node.id && state.status(**node).is_some_and(Status::is_waited_for);
            is_waited_for && (generation == 0 || generation >= passing::lives_of(report.boot).end)
        };
        let outdated = state.reports().iter().filter(is_outdated).map(|(node, _)| *node).collect();

        RingView::new(self.node.id, state, &availability, incomplete)
            .with_checked_services(self.node.checked_services.get())
            .with_outdated_reports(outdated)
    }

    /// Availability is not stored, so requests see changes at once, together with the state that is published.
    fn publish_availability(&self) {
        let before = self.node.ring.load_full();
        // A node must not be seen as up before the replicas that its return makes incomplete are seen as such.
        let incomplete = before.incomplete() | &self.incomplete();
        let view = self.view_of(before.state().clone(), incomplete).after_doubts(before.completeness_epoch());
        self.node.ring.store(Arc::new(view));

        self.release_requests(&before);
    }

    /// Publishes the state to requests and other nodes.
    fn publish(&mut self) {
        let me = self.node.id;
        let before = self.node.ring.load_full();
        self.check_own_entry();
        self.update_completeness();
        self.mark_what_was_taken(before.state());
        let stamp = self.stamp();
        let incomplete = self.update_report(stamp);

        self.node.completeness.maybe_hinted.store(Arc::new(self.completeness.in_doubt(&self.state)));
        let state = self.shared_state(before.state());
        self.stamped = Some((state.clone(), stamp));
        let view = self.view_of(state.clone(), incomplete).after_doubts(self.completeness_epoch);
        if state.cluster() != before.state().cluster() {
            self.node.metadata.await_from(state.cluster());
        }
        self.node.ring.store(Arc::new(view));
        self.release_requests(&before);

        let had = |partition: &Partition| before.state().holder(*partition) == Some(me);
        let came: Vec<Partition> = state.held_by(me).filter(|partition| !had(partition)).collect();
        if !came.is_empty() {
            for service in self.services.iter() {
                service.on_acquired(came.clone());
            }
        }

        self.update_peers(&state);
        if let Some(agent) = &self.agent {
            agent.post_control(AgentMessage::StateChanged);
        }
        self.node.look_at_transfers();
        self.may_pass_on = true;
        self.pass_on_what_is_empty();
        self.ask_for_hinted();
    }

    /// Records in `completeness` which partitions here are lost, and which have arrived complete.
    fn update_completeness(&mut self) {
        let me = self.node.id;
        self.completeness.observe(&self.state);
        if !planted(Mutant::CompleteAfterWipe) {
            // Only data that is lost here. The state itself says which holders by force lack their data, and it may be
            // older than the repair.
            let mut lost = self.node.generations.lost();
            lost.retain(|partition| self.state.holder(*partition) == Some(me));
            self.completeness.set_lost(lost);
        }

        let generation = self.node.completeness.generation.load(Ordering::SeqCst);
        self.inherited.retain(|_, theirs| *theirs == generation);
        let come = |partition: &Partition| self.state.holder(*partition) == Some(me);
        let new_owner_of: Vec<Partition> = self.inherited.keys().copied().filter(come).collect();
        self.completeness.inherit(&new_owner_of);
        self.inherited.retain(|partition, _| !new_owner_of.contains(partition));
    }

    /// Renews what this node reports about itself in the state. Returns its incomplete partitions.
    fn update_report(&mut self, stamp: u64) -> BTreeSet<Partition> {
        let me = self.node.id;
        for partition in self.node.strays.marked() {
            if self.state.holder(partition) == Some(me) {
                self.node.strays.clear(partition);
            }
        }

        let hinted = self.node.strays.marked();
        let incomplete = self.incomplete();
        let is_behind = !self.completeness.incomplete(&self.state).is_empty()
            || self.node.refills.are_open(&self.state, me)
            || self.node.entity_hooks().is_some_and(|hooks| !hooks.replicas.are_placed(&self.state));
        let seen = if is_behind { Report::catching_up(stamp) } else { stamp };
        if self.report.seen != seen || self.report.strays != hinted {
            self.report.seen = seen;
            self.report.strays = hinted;
            self.report.sequence = own::next_sequence(self.report.sequence, self.life);
            self.state.report(me, self.report.clone());
        }
        incomplete
    }

    /// Connects to new members and forgets removed ones.
    fn update_peers(&mut self, state: &ClusterState) {
        let me = self.node.id;
        let member = |node| state.status(node).is_some_and(|status| status != Status::Removed);
        self.node.peers.latencies.retain(member);
        self.node.peers.command_latencies.retain(member);

        let others = || state.members().filter(|(node, _)| *node != me);
        let known = self.peers.iter().map(|peer| (peer.node, &peer.name, &peer.address));
        let is_known = others().map(|(node, it)| (node, it.name.value(), it.address.value())).eq(known);
        if let Some(network) = self.node.network().filter(|_| !is_known) {
            let peers: Vec<PeerSpec> = others()
                .map(|(node, member)| PeerSpec {
                    node,
                    name: member.name.value().clone(),
                    address: member.address.value().clone(),
                })
                .collect();
            // A removed node must get this state before its connections are closed, because no member talks to it
            // afterwards.
            let gone = |peer: &&PeerSpec| state.status(peer.node) == Some(Status::Removed);
            for peer in self.peers.iter().filter(gone) {
                send_part(&self.node, &network, peer.node, state.part(Section::all()));
            }
            self.peers.clone_from(&peers);
            network.set_peers(peers);
        }
    }

    fn change(&mut self, change: Change, done: oneshot::Sender<Changed>, ctx: &mut Context<Self>) {
        let mut changed = self.state.clone();
        match change(&mut changed) {
            Ok(()) => {
                self.state = changed;
                self.when_kept(done);
                self.settle(ctx);
            }
            Err(ChangeRefusal { code, detail }) => {
                let _ = done.send(Err(AdministrationRefusal { code, detail }));
            }
        }
    }

    fn when_kept(&mut self, done: oneshot::Sender<Changed>) {
        self.waiting.push(Box::new(move |kept| {
            let _ = done.send(kept.map_err(|error| {
                AdministrationRefusal::new("store-failed", format!("the change cannot be kept: {error}"))
            }));
        }));
    }

    fn merge(&mut self, part: &StatePart, ctx: &mut Context<Self>) {
        match self.state.merge_part(part) {
            Ok(true) => self.settle_soon(ctx),
            Ok(false) => {}
            Err(error) => {
                self.node.telemetry.states_refused.increment();
                tracing::warn!(%error, "ignoring invalid state from a peer");
            }
        }
    }
}

fn run_callbacks(waiting: Vec<StoreCallback>, kept: Result<Arc<ClusterState>, &FileError>) {
    for waiting in waiting {
        waiting(kept.clone());
    }
}

impl RingManager {
    /// A member that is back in a new life may have hints for this node.
    fn set_availability(
        &mut self,
        availability: BTreeMap<NodeId, (u64, Availability)>,
        ctx: &mut Context<Self>,
    ) {
        if self.availability != availability {
            for (node, (generation, seen)) in &availability {
                let known = self.availability.get(node).filter(|(generation, _)| *generation > 0);
                let Some((generation_before, seen_before)) = known else { continue };

                let has_returned = generation > generation_before;
                if has_returned && !planted(Mutant::NoDoubt) {
                    self.completeness.returned(*node);
                    self.node.completeness.returns.fetch_add(1, Ordering::SeqCst);
                }
                if has_returned || (seen != seen_before && *seen != Availability::Up) {
                    self.node.completeness.failures.fetch_add(1, Ordering::SeqCst);
                }
            }
            self.availability = availability;
            self.settle_soon(ctx);
            if self.keeping {
                self.publish_availability();
            }
        }
    }

    fn set_services(&mut self, services: BTreeSet<String>, ctx: &mut Context<Self>) {
        if self.report.services != services {
            if !services.is_subset(&self.report.services) {
                // While a service was not healthy, other nodes acted as fallbacks for this one.
                self.begin_completeness_epoch();
            }
            self.report.services = services;
            self.report.seen = Report::UNSAID; // so that a report is due whatever else has changed
            self.settle(ctx);
        }
    }
}

impl Actor for RingManager {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.settle(ctx);
        self.node.ticker.clone().each(POLL_INTERVAL, ctx, |manager, ctx| {
            let hinted_changed = manager.report.strays != manager.node.strays.marked();
            if hinted_changed {
                manager.settle(ctx);
            } else {
                manager.pass_on_what_is_empty();
                manager.ask_for_hinted();
            }
        });
    }
}

impl Handler<Posted<SetAgent>> for RingManager {
    type Result = ();

    fn handle(&mut self, posted: Posted<SetAgent>, ctx: &mut Self::Context) {
        self.agent = Some(posted.message.0);
        self.settle(ctx);
    }
}

/// Tells the ring manager the address of the gossip agent.
pub struct SetAgent(pub Postbox<GossipAgent>);

impl Handler<Posted<RingNotice>> for RingManager {
    type Result = ();

    fn handle(&mut self, posted: Posted<RingNotice>, ctx: &mut Self::Context) {
        match posted.message {
            RingNotice::Heard(ownership) => {
                // An ownership is never adopted without the state: without the target that it belongs to, this node
                // would pass the partition back.
                if let Some(agent) = &self.agent {
                    let _ = agent.post(AgentMessage::AskState(ownership.holder));
                }
            }
            RingNotice::HintedChanged => self.settle_soon(ctx),
            RingNotice::RolledBack => {
                self.was_set_back(None);
                self.settle(ctx);
            }
        }
    }
}

impl Handler<Posted<RingMessage>> for RingManager {
    type Result = ();

    fn handle(&mut self, posted: Posted<RingMessage>, ctx: &mut Self::Context) {
        match posted.message {
            RingMessage::Merge(part, done) => {
                self.merge(&part, ctx);
                if let Some(done) = done {
                    if self.is_unsettled() {
                        self.waiting.push(Box::new(move |_| {
                            let _ = done.send(());
                        }));
                    } else {
                        let _ = done.send(());
                    }
                }
            }
            RingMessage::MergeState(state) => match self.state.merge(&state) {
                Ok(true) => self.settle(ctx),
                Ok(false) => {}
                Err(error) => tracing::warn!(%error, "ignoring invalid state from a peer"),
            },
            RingMessage::AskState(node) => {
                if let Some(agent) = &self.agent {
                    let _ = agent.post(AgentMessage::AskState(node));
                }
            }

            RingMessage::Change(change, done) => self.change(change, done, ctx),
            RingMessage::JoinCluster(state, filled, leaves_others, done) => {
                self.join_cluster(*state, filled, leaves_others, done, ctx);
            }

            RingMessage::Availability(availability) => self.set_availability(availability, ctx),
            RingMessage::Doubt => {
                self.mark_all_incomplete();
                self.settle(ctx);
            }
            RingMessage::Services(services) => self.set_services(services, ctx),
            RingMessage::HintedAsked(node, generation, respond) => {
                self.hint_questions.insert(node, (generation, respond));
                self.settle_soon(ctx);
            }
            RingMessage::HintedReply(node, round, part) => self.merge_hinted(node, round, part, ctx),

            RingMessage::Frozen(asked, empty) => {
                self.frozen(asked, empty);
                self.settle(ctx);
            }
            RingMessage::PassOn(partition, ownership, new_owner, done) => {
                self.pass_on(partition, ownership, new_owner, done);
                self.settle(ctx);
            }
            RingMessage::Repaired(partition) => {
                self.completeness.repaired(partition);
                // If this node became the holder by force, the state has to record that it now has the data.
                self.state.repaired(self.node.id, partition);
                self.settle(ctx);
            }

            RingMessage::Thawed => {
                self.passing_on = false;
                self.locks.clear();
            }
            RingMessage::Inherited(from, ownership_notice) => self.inherit(from, ownership_notice, ctx),
            RingMessage::FreezeAll(done) => self.freeze_all(done),
            RingMessage::ThawAll => self.thaw_all(),
        }
    }
}
