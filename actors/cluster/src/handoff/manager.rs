//! The handoff manager, an actor that each node has once. It knows the running transfers. When something relevant has
//! changed, it asks core's [`Schedule`] which transfers have to begin or end. It also decides about offers from other
//! nodes, and merges hints for partitions that this node holds now. Senders and receivers run the transfers. Core has
//! the rules.

use super::sender::{HandoffSender, SenderInput, forget};
use crate::cluster::ring_manager::RingManager;
use crate::context::handoff_monitor::WaitingLine;
use crate::context::node_core::{HandoffNotice, NodeCore, RingNotice};
use crate::partition::hosted::{HostedService, Services};
use crate::partition::items::{Filter, ScanRange, sealed_snapshot};
use crate::partition::switch;
use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, SpawnHandle, WrapFuture};
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::handoff::order::MoveOrder;
use ringwork_core::handoff::schedule::Decisions;
use ringwork_core::handoff::schedule::{Repair, Running, Start};
use ringwork_core::handoff::{
    Amount, CancelReason, GenerationId, Kind, Outcome, Refusal, RepairAnswer, Repairs, Schedule,
    ScheduleInput, SendingEvent, SendingPlan, SessionId,
};
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::limits::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX};
use ringwork_core::routing::preflist::RingView;
use ringwork_net::Network;
use ringwork_platform::post::{Postbox, Posted};
use ringwork_platform::time::Clock;
use ringwork_store::generations::Generations;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

mod failures;
mod forwarding;
mod offers;
mod repair;
pub(super) mod room;

use offers::IncomingTransfer;
pub(crate) use offers::Offered;

/// Time limit for a read or a write on the connection of a transfer. It is longer than either end waits for the other
/// before it gives up the transfer.
pub(super) const SILENT_AT_MOST: Duration = Duration::from_secs(120);
/// How often a transfer is told that a large batch is making progress. That is once in some hundred parts.
const MOVING_EVERY: Duration = Duration::from_secs(1);

/// Returns a function that calls `tell`, but at most once in [`MOVING_EVERY`].
pub(super) fn now_and_then(clock: Clock, tell: impl Fn()) -> impl FnMut() {
    let mut told = None;
    move || {
        let now = clock.moment();
        if told.is_none_or(|told| now >= told + MOVING_EVERY) {
            told = Some(now);
            tell();
        }
    }
}

/// Maximum number of messages that wait for the manager.
const IN_FLIGHT_MAX: usize = 4096;
/// The pause after hints could not be merged.
const ABSORB_PAUSE: Duration = Duration::from_secs(1);
/// The partitions whose hints are merged at a time. Until that ends, their data takes its room twice.
const ABSORBING_MAX: usize = 4;
/// How often the manager checks without a message. Some changes are not announced, such as a vnode that is no longer
/// busy.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);

/// State that all transfers of a node share.
pub struct HandoffContext {
    /// The node on which the transfers run.
    pub node: Arc<NodeCore>,
    /// The services whose items are transferred.
    pub services: Services,
    /// Changes the cluster state when a partition is passed on.
    pub ring_manager: Postbox<RingManager>,
    /// Opens the connections of transfers.
    pub network: Network,
}

impl HandoffContext {
    /// The service with this number in a plan.
    pub(crate) fn service(&self, plan: &SendingPlan, stream: u8) -> Option<&Arc<dyn HostedService>> {
        self.by_name(plan.services.get(usize::from(stream))?)
    }

    /// The service with this name.
    pub(crate) fn by_name(&self, name: &str) -> Option<&Arc<dyn HostedService>> {
        self.services.iter().find(|service| service.name() == name)
    }

    /// Estimated amount of data in a generation.
    pub(crate) fn estimate(&self, partition: Partition, generation: GenerationId) -> Amount {
        let mut amount = Amount::default();
        for service in self.services.iter() {
            if let Ok(Some(opened)) = self.node.generations.open(service.name(), partition, generation.number)
            {
                let (items, bytes) = opened.tree.estimate();
                amount.add(Amount { items, bytes });
            }
        }
        amount
    }
}

/// Messages to the manager.
pub(crate) enum ManagerMessage {
    /// A node has offered a transfer.
    Offered(Box<Offered>),
    /// A transfer out of this node has ended.
    Sent(SessionId, Outcome),
    /// A transfer into this node has ended. For a repair that has received everything, this includes the repaired
    /// partition and the source.
    ReceiverEnded(SessionId, Option<(Partition, Partition)>),
    /// A member has answered requests for repairs, in their order.
    RepairAnswered(Vec<(Partition, Partition)>, Vec<RepairAnswer>),
}

struct OutgoingTransfer {
    postbox: Postbox<HandoffSender>,
    kind: Kind,
    partition: Partition,
    to: NodeId,
    revocable: Arc<AtomicBool>,
}

/// The actor that starts, accepts and cancels the transfers of a node.
pub struct HandoffManager {
    /// The partitions that fetch items in a raise of the number of copies: for which number, and under which ownership.
    filling: BTreeMap<Partition, (usize, Ownership)>,
    context: Arc<HandoffContext>,
    me: Option<Postbox<Self>>,
    schedule: Schedule,
    out: BTreeMap<SessionId, OutgoingTransfer>,
    /// Sessions in the order in which they began.
    order: Vec<SessionId>,
    coming: BTreeMap<SessionId, IncomingTransfer>,
    filled: BTreeSet<Partition>,
    /// Repairs that other nodes have requested. `wanted` has those that this node requests.
    repairs: BTreeSet<Repair>,
    wanted: Repairs,
    /// Partitions that are repaired, but not yet in the cluster state.
    whole: BTreeSet<Partition>,
    /// The generation into which each lost partition is being rebuilt.
    rebuilt_into: BTreeMap<Partition, GenerationId>,
    /// Pairs of partitions on this node where the first gets data from the second.
    merging: BTreeSet<(Partition, Partition)>,
    sessions: u64,
    /// Partitions whose hints are being merged. `absorb_after_ms` has the time before which a failed merge is not
    /// repeated.
    absorbing: BTreeSet<Partition>,
    absorb_after_ms: BTreeMap<Partition, u64>,
    /// Partitions of which data was dropped, so that there may be none left. `clearing` has those that are being
    /// checked.
    emptied: BTreeSet<Partition>,
    clearing: BTreeSet<Partition>,
    /// Why the last attempt of a transfer was refused or has failed, where only the receiver knows that.
    setbacks: BTreeMap<(Partition, NodeId), String>,
    /// How many of these transfers have failed in a row with an error.
    failures: BTreeMap<(Partition, NodeId), u32>,
    /// Offers that wait for the end of a transfer in the other direction.
    crossed: Vec<Offered>,
    /// The cluster state that the schedule was last told about.
    seen_state: Option<Arc<ClusterState>>,
    up: BTreeSet<NodeId>,
    alarm: Option<SpawnHandle>,
}

impl HandoffManager {
    /// Starts the manager on the calling thread.
    pub fn start(context: Arc<HandoffContext>) -> Postbox<Self> {
        Postbox::start(IN_FLIGHT_MAX, |me| Self {
            context,
            me: Some(me),
            schedule: Schedule::default(),
            out: BTreeMap::new(),
            order: Vec::new(),
            coming: BTreeMap::new(),
            filled: BTreeSet::new(),
            repairs: BTreeSet::new(),
            wanted: Repairs::default(),
            whole: BTreeSet::new(),
            rebuilt_into: BTreeMap::new(),
            filling: BTreeMap::new(),
            merging: BTreeSet::new(),
            sessions: 0,
            absorbing: BTreeSet::new(),
            absorb_after_ms: BTreeMap::new(),
            emptied: BTreeSet::new(),
            clearing: BTreeSet::new(),
            setbacks: BTreeMap::new(),
            failures: BTreeMap::new(),
            crossed: Vec::new(),
            seen_state: None,
            up: BTreeSet::new(),
            alarm: None,
        })
    }

    fn now_ms(&self) -> u64 {
        self.context.node.clock.moment().as_millis() as u64
    }

    fn generations(&self) -> &Arc<Generations> {
        &self.context.node.generations
    }

    /// Partitions with hints here: data that is neither live at the holder nor being collected by a new owner.
    fn hints(&self, state: &ClusterState) -> BTreeSet<Partition> {
        let node = &self.context.node;
        let mut hints = self.generations().with_sealed();
        // Partitions whose data has just been sent are first checked for remaining data.
        let may_be_left = |p: &Partition| state.holder(*p) != Some(node.id) && !self.emptied.contains(p);
        hints.extend(node.strays.marked().into_iter().filter(may_be_left));
        hints
    }

    /// Starts and cancels transfers so that they match the cluster state.
    fn reconcile(&mut self, ctx: &mut Context<Self>) {
        if let Some(alarm) = self.alarm.take() {
            ctx.cancel_future(alarm);
        }
        let node = self.context.node.clone();
        if node.is_outside() {
            return;
        }

        let now_ms = self.now_ms();
        let view = node.ring.load_full();
        let state = view.state().clone();
        let up = self.observe_cluster(&view);
        self.settle_inbound(&state);

        let hints = self.hints(&state);
        self.filled.retain(|partition| state.holder(*partition) == Some(node.id));
        let mut filled = self.filled.clone();
        let outbound = self.generations().outbound();
        // A partition whose transfer has begun had data, even if it is empty by now. Its transfer has to be completed.
        filled.extend(outbound.keys().copied());
        let lacking = self.want_repairs(now_ms, &state, &up, ctx);
        // Partitions without their data are repaired before they move.
        filled.retain(|partition| {
            state.ownership_notice(node.id, *partition).is_some() && !lacking.contains(partition)
        });

        let later = self.moving_later(&view, &filled);
        let repairs = self.due_repairs(&state);
        let running = self.running();
        let around = ScheduleInput {
            me: node.id,
            state: &state,
            up: &up,
            hints: &hints,
            filled: &filled.iter().filter(|partition| !later.contains_key(partition)).copied().collect(),
            outbound: &outbound,
            repairs: &repairs,
            running: &running,
            limit: node.handoff.limit(),
            paused: node.handoff.paused() || node.is_stopping(),
        };
        let decisions = self.schedule.decide(now_ms, &around);

        self.show_waiting(&hints, &filled, &later, &state, &decisions.start);
        self.forward_hints(&view, &hints, ctx);
        self.setbacks.retain(|(partition, _), _| hints.contains(partition) || filled.contains(partition));
        self.show_failures();
        self.up = up;
        let wake_at_ms = decisions.wake_at_ms;
        self.apply(decisions, &state, now_ms, ctx);
        self.set_alarm(wake_at_ms, now_ms, ctx);
    }

    /// Tells the schedule what has changed in the cluster. Returns the other members that are up.
    fn observe_cluster(&mut self, view: &RingView) -> BTreeSet<NodeId> {
        let state = view.state();
        let me = self.context.node.id;
        let up: BTreeSet<NodeId> = state
            .members()
            .map(|(member, _)| member)
            .filter(|member| *member != me && view.availability(*member) == Availability::Up)
            .collect();

        if !self.seen_state.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, state)) {
            if !self.seen_state.as_ref().is_some_and(|seen| seen.has_stamp_of(state)) {
                self.schedule.state_changed();
            }
            self.seen_state = Some(state.clone());
        }
        for back in up.difference(&self.up) {
            self.schedule.peer_ready(*back);
        }
        up
    }

    /// Those of these partitions that wait for a neighbour, each with the reason.
    fn moving_later(
        &self,
        view: &RingView,
        moving: &BTreeSet<Partition>,
    ) -> BTreeMap<Partition, &'static str> {
        let node = &self.context.node;
        // A full node gives first. Its receiver may be waiting to hand it the neighbour, for which it has no room.
        if moving.is_empty() || node.lacks_room() {
            return BTreeMap::new();
        }

        let (state, is_down) = (view.state(), |member| view.availability(member) == Availability::Down);
        let waiting =
            moving & &MoveOrder::of(state, state.target().owners(), node.copies_written(), is_down).waiting;
        let delayed = node.modules.delayed_moves(&(moving - &waiting));

        let waiting =
            waiting.into_iter().map(|partition| (partition, "the receiver hands over a neighbour first"));
        let delayed = delayed
            .into_iter()
            .map(|partition| (partition, "other nodes index their copies for search first"));
        waiting.chain(delayed).collect()
    }

    /// The repairs that other members have asked for and that can be sent now.
    fn due_repairs(&mut self, state: &ClusterState) -> BTreeSet<Repair> {
        let node = self.context.node.clone();
        self.repairs.retain(|repair| {
            state.holder(repair.partition) == Some(repair.to) && state.holder(repair.source) == Some(node.id)
        });

        // A source is not used while it still waits for hints or has hints to merge, because these would be missing. A
        // source that was lost itself sends what it has.
        let unmerged = &**node.completeness.maybe_hinted.load() | &self.generations().with_sealed();
        self.repairs.iter().filter(|repair| !unmerged.contains(&repair.source)).copied().collect()
    }

    /// The outgoing transfers, oldest first.
    fn running(&self) -> Vec<Running> {
        self.order
            .iter()
            .filter_map(|session| {
                let out = self.out.get(session)?;
                let (kind, partition, to) = (out.kind, out.partition, out.to);
                let revocable = out.revocable.load(Ordering::SeqCst);
                Some(Running { session: *session, kind, partition, to, revocable })
            })
            .collect()
    }

    fn apply(
        &mut self,
        decisions: Decisions,
        state: &Arc<ClusterState>,
        now_ms: u64,
        ctx: &mut Context<Self>,
    ) {
        for (session, reason) in decisions.cancel {
            if let Some(out) = self.out.get(&session) {
                out.postbox.post_control(SenderInput(SendingEvent::Cancel(reason)));
            }
        }
        for partition in decisions.forget {
            forget(&self.context, partition);
        }
        for partition in decisions.absorb {
            self.absorb(partition, now_ms, ctx);
        }
        for start in decisions.start {
            debug_assert!(start.to != self.context.node.id, "a transfer to this node");
            self.begin(start, state);
        }

        self.clear_hinted(state, ctx);
        if self.crossed.iter().any(|offered| offered.is_late(now_ms)) {
            self.judge_crossed();
        }
    }

    fn set_alarm(&mut self, wake_at_ms: Option<u64>, now_ms: u64, ctx: &mut Context<Self>) {
        let in_ms = wake_at_ms.map_or(u64::MAX, |at| at.saturating_sub(now_ms).max(1));
        let pause = Duration::from_millis(in_ms).min(self.context.node.ticker.until_next(RECONCILE_INTERVAL));
        self.alarm = Some(ctx.run_later(pause, |manager, ctx| {
            manager.alarm = None;
            manager.reconcile(ctx);
        }));
    }

    fn show_waiting(
        &self,
        hints: &BTreeSet<Partition>,
        filled: &BTreeSet<Partition>,
        later: &BTreeMap<Partition, &str>,
        state: &ClusterState,
        starting: &[Start],
    ) {
        let node = &self.context.node;
        let hinted = hints.iter().filter_map(|partition| {
            let peer = state.holder(*partition).filter(|holder| *holder != node.id)?;
            Some((Kind::Hinted, *partition, peer))
        });
        let owned =
            filled.iter().filter_map(|p| Some((Kind::Ownership, *p, state.ownership_notice(node.id, *p)?)));

        let runs = |partition: Partition| {
            self.out.values().any(|out| out.partition == partition)
                || starting.iter().any(|start| start.partition == partition)
        };

        let why = |partition: Partition, peer: NodeId| {
            let view = node.ring.load();
            match view.availability(peer) {
                Availability::Down => "the receiver is down",
                Availability::Suspect => "the receiver is late",
                Availability::Up if node.handoff.paused() => "transfers are paused",
                Availability::Up if later.contains_key(&partition) => later[&partition],
                Availability::Up => self
                    .setbacks
                    .get(&(partition, peer))
                    .map_or("its turn has not come, or it is tried again soon", String::as_str),
            }
        };

        let lines = hinted.chain(owned).filter(|(_, partition, _)| !runs(*partition));
        let lines = lines.map(|(kind, partition, peer)| WaitingLine {
            kind,
            partition,
            peer,
            why: why(partition, peer).to_owned(),
        });
        node.handoff.set_waiting(lines.collect());
    }

    fn begin(&mut self, start: Start, state: &ClusterState) {
        let Some(me) = self.me.clone() else { return };
        let node = self.context.node.clone();
        let Start { kind, partition, to } = start;
        let source = match kind {
            Kind::Repair { source } => source,
            Kind::Hinted | Kind::Ownership => partition,
        };
        let (Some(held), Some(ownership)) =
            (self.generations().held(source), state.ownership().get(usize::from(partition.0)))
        else {
            return;
        };

        self.sessions += 1;
        let session = SessionId { node: node.id, boot: node.boot, number: self.sessions };
        let eldest = held.sealed.first().copied().filter(|_| kind == Kind::Hinted);
        let generation = eldest.unwrap_or(held.live);
        let intent = held.intent.as_ref().filter(|intent| Some(intent.source) == eldest);
        let plan = SendingPlan {
            session,
            to,
            kind,
            partition,
            possession: *ownership,
            target: state.target().key(),
            generation,
            sealed: eldest.is_some(),
            services: self.context.services.iter().map(|service| service.name().to_owned()).collect(),
            estimate: self.context.estimate(source, generation),
            outbound: held.outbound.as_deref().filter(|_| kind == Kind::Ownership).cloned(),
            bequeathed: intent.and_then(|intent| intent.passed_on(*ownership)),
            bytes_per_second: node.handoff.bytes_per_second(),
        };

        let filter = match kind {
            Kind::Repair { source } => Some(repair::filter(&node, partition, source)),
            Kind::Hinted | Kind::Ownership => None,
        };
        let revocable = Arc::new(AtomicBool::new(true));
        let postbox = HandoffSender::start(self.context.clone(), me, plan, filter, revocable.clone());
        self.out.insert(session, OutgoingTransfer { postbox, kind, partition, to, revocable });
        self.order.push(session);
    }

    fn sent(&mut self, session: SessionId, outcome: &Outcome, ctx: &mut Context<Self>) {
        let Some(out) = self.out.remove(&session) else { return };
        self.order.retain(|other| *other != session);
        let node = self.context.node.clone();
        self.schedule.ended(self.now_ms(), out.partition, out.to, outcome);
        match outcome {
            Outcome::Refused(Refusal::Impossible(why)) | Outcome::Cancelled(CancelReason::Failed(why)) => {
                self.setbacks.insert((out.partition, out.to), why.clone())
            }
            _ => self.setbacks.remove(&(out.partition, out.to)),
        };
        self.count_failure(out.partition, out.to, outcome);

        if *outcome == Outcome::Completed {
            self.emptied.insert(out.partition);
            let kind = out.kind;
            let to = node.name_of(out.to);
            tracing::info!(partition = out.partition.0, ?kind, to = %to, "a transfer has completed");
        } else {
            let why = super::sender::text_of(outcome);
            tracing::debug!(partition = out.partition.0, to = %node.name_of(out.to), why, "a transfer has ended");
        }

        match (&out.kind, outcome) {
            (Kind::Repair { source }, Outcome::Completed) => {
                self.repairs.remove(&Repair { to: out.to, partition: out.partition, source: *source });
            }
            // The remaining data counts as hints from now on.
            (Kind::Ownership, Outcome::Untold)
                if node.ring.load().state().holder(out.partition) != Some(node.id) =>
            {
                node.strays.mark(out.partition);
            }
            _ => {}
        }

        self.context.ring_manager.post_control(RingNotice::HintedChanged);
        self.reconcile(ctx);
        self.judge_crossed();
    }

    /// Removes the flag from partitions that are marked as hinted but have no data left.
    fn clear_hinted(&mut self, state: &ClusterState, ctx: &mut Context<Self>) {
        let node = self.context.node.clone();
        let sealed = self.generations().with_sealed();
        for partition in self.emptied.clone() {
            if state.holder(partition) == Some(node.id) || !node.strays.marked().contains(&partition) {
                self.emptied.remove(&partition);
                continue;
            }
            let busy = sealed.contains(&partition) || self.out.values().any(|out| out.partition == partition);
            if busy || !self.clearing.insert(partition) {
                continue;
            }
            let context = self.context.clone();
            let cleared = async move { clear_hinted(&context, partition).await };
            ctx.spawn(cleared.into_actor(self).map(move |cleared, manager, ctx| {
                manager.clearing.remove(&partition);
                if cleared {
                    manager.emptied.remove(&partition);
                    manager.reconcile(ctx);
                }
            }));
        }
    }

    /// Merges hints of a partition that this node holds now.
    fn absorb(&mut self, partition: Partition, now_ms: u64, ctx: &mut Context<Self>) {
        let waits = self.absorb_after_ms.get(&partition).is_some_and(|after| *after > now_ms);
        let waits = waits || !self.context.node.spawner.complete();
        let waits = waits || room::check_room(&self.context.node, Kind::Hinted).is_err();
        if waits || self.absorbing.len() >= ABSORBING_MAX || !self.absorbing.insert(partition) {
            return;
        }
        let context = self.context.clone();
        let absorbed = async move { absorb(&context, partition).await };
        ctx.spawn(absorbed.into_actor(self).map(move |absorbed, manager, ctx| {
            manager.absorbing.remove(&partition);
            manager.absorb_after_ms.remove(&partition);
            if let Err(why) = absorbed {
                tracing::warn!(partition = partition.0, why, "cannot merge hints; retrying");
                let after = manager.now_ms() + ABSORB_PAUSE.as_millis() as u64;
                manager.absorb_after_ms.insert(partition, after);
            } else {
                manager.reconcile(ctx);
            }
        }));
    }
}

/// Merges the hints of a partition that this node holds into the live generation, and drops them.
async fn absorb(context: &Arc<HandoffContext>, partition: Partition) -> Result<(), String> {
    let node = &context.node;
    for generation in node.generations.sealed(partition) {
        merge_generation(context, partition, generation, partition, None).await?;
        node.storage.barrier(true).await.map_err(|error| error.to_string())?;
        switch::drop_generation(node, partition, generation).await?;
    }
    Ok(())
}

/// Merges a generation on this node, or those of its items that pass the filter, into the live generation of a
/// partition that this node holds. The result is not synced yet.
async fn merge_generation(
    context: &Arc<HandoffContext>,
    source: Partition,
    generation: GenerationId,
    into: Partition,
    filter: Option<Filter>,
) -> Result<(), String> {
    let node = &context.node;
    // The last turns of the vnode that used the generation may not be committed yet.
    node.storage.barrier(false).await.map_err(|error| error.to_string())?;

    for service in context.services.iter() {
        let found = sealed_snapshot(&node.generations, service.name(), source, generation.number)?;
        let Some(snapshot) = found else { continue };

        let (items_max, bytes_max) = (BATCH_ITEMS_MAX, BATCH_BYTES_MAX);
        let mut range =
            ScanRange { after: None, items_max, bytes_max, filter: filter.clone(), with_owner_rows: false };
        loop {
            let scanned = service.scan(snapshot.clone(), range.clone()).await?;
            let held = node.ring.load().ownership(into).filter(|ownership| ownership.holder == node.id);
            let Some(ownership) = held else { return Err("the partition is held elsewhere now".to_owned()) };
            if !scanned.items.is_empty() {
                service.merge(into, ownership, scanned.items).await?;
            }
            match scanned.last {
                Some(last) => range.after = Some(last),
                None => break,
            }
        }
    }
    Ok(())
}

/// Removes the flag from a hinted partition if it has no data here. Requests are held back during the check. Returns
/// false if the check was not possible.
async fn clear_hinted(context: &Arc<HandoffContext>, partition: Partition) -> bool {
    let node = &context.node;
    let Some(lock) = node.generations.lock(partition) else { return false };
    let mut empty = true;
    for service in context.services.iter() {
        empty &= service.freeze(vec![partition]).await.contains(&partition);
    }
    let holds = node.ring.load().state().holder(partition) == Some(node.id);
    if empty && node.generations.sealed(partition).is_empty() && !holds {
        node.strays.clear(partition);
    }
    for service in context.services.iter() {
        service.thaw(vec![partition]);
    }
    drop(lock);
    context.ring_manager.post_control(RingNotice::HintedChanged);
    true
}

impl Actor for HandoffManager {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.reconcile(ctx);
    }
}

impl Handler<Posted<HandoffNotice>> for HandoffManager {
    type Result = ();

    fn handle(&mut self, posted: Posted<HandoffNotice>, ctx: &mut Self::Context) {
        match posted.message {
            HandoffNotice::Look => self.reconcile(ctx),
            HandoffNotice::Filled(partitions) => {
                self.filled.extend(partitions);
                self.reconcile(ctx);
            }
            HandoffNotice::Connected(from, stream) => self.connected(from, stream, ctx),
            HandoffNotice::RepairWanted(to, wanted, respond) => self.repair_wanted(to, wanted, respond, ctx),
        }
    }
}

impl Handler<Posted<ManagerMessage>> for HandoffManager {
    type Result = ();

    fn handle(&mut self, posted: Posted<ManagerMessage>, ctx: &mut Self::Context) {
        match posted.message {
            ManagerMessage::Offered(offered) => self.offered(offered),
            ManagerMessage::Sent(session, outcome) => self.sent(session, &outcome, ctx),
            ManagerMessage::ReceiverEnded(session, repaired) => {
                let generation = self.coming.remove(&session).map(|coming| coming.generation);
                let is_live = |(partition, _): &(_, _)| self.generations().live(*partition) == generation;
                if let Some((partition, source)) = repaired.filter(is_live) {
                    self.wanted.received(partition, source);
                }
                self.reconcile(ctx);
                self.judge_crossed();
            }
            ManagerMessage::RepairAnswered(asked, answers) => {
                let now_ms = self.now_ms();
                for ((partition, source), answer) in asked.into_iter().zip(answers) {
                    self.wanted.answered(now_ms, partition, source, answer);
                }
                self.reconcile(ctx);
            }
        }
    }
}
