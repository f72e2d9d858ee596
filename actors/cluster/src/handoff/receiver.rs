//! One incoming transfer: the actor that runs core's [`Receiving`] over the connection of the offer. It merges and
//! syncs batches, and reports the result to that state machine. The handoff manager has already accepted the offer
//! according to core's rule.

use super::driver::{Driver, TransferEnd, go_on, in_turn};
use super::manager::room::check_room_for_batch;
use super::manager::{HandoffContext, HandoffManager, ManagerMessage, SILENT_AT_MOST, now_and_then};
use crate::cluster::ring_manager::RingMessage;
use crate::context::handoff_monitor::{Direction, End, TransferLine};
use crate::context::node_core::NodeCore;
use crate::partition::items::Collecting;
use crate::partition::switch;
use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, WrapFuture};
use bytes::Bytes;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::handoff::message::ForReceiver;
use ringwork_core::handoff::message::Position;
use ringwork_core::handoff::receiving::ReceivingOutcome;
use ringwork_core::handoff::{
    Amount, Batch, ForSender, Inbound, Kind, MergeTarget, Receiving, ReceivingEffect, ReceivingEvent,
    SessionId,
};
use ringwork_core::limits::{WINDOW_BATCHES_MAX, WINDOW_BYTES_MAX};
use ringwork_core::wire::codec;
use ringwork_net::{TransferReader, TransferWriter};
use ringwork_platform::post::{Postbox, Posted};
use ringwork_platform::spawner::spawn;
use ringwork_platform::time::Clock;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Maximum number of messages that wait for one transfer: a window of batches, and a few others.
const IN_FLIGHT_MAX: usize = WINDOW_BATCHES_MAX as usize + 8;
/// How long the cluster state with the new ownership may take to arrive here.
const LEARN_WITHIN: Duration = Duration::from_secs(20);
/// How often the actor checks whether it has arrived.
const LEARN_PAUSE: Duration = Duration::from_millis(50);

/// An accepted transfer.
pub(crate) struct AcceptedTransfer {
    /// The session.
    pub(crate) session: SessionId,
    /// The record at the start.
    pub(crate) record: Inbound,
    /// The generation into which items are merged.
    pub(crate) into: MergeTarget,
    /// The partition.
    pub(crate) partition: ringwork_core::ids::Partition,
    /// Estimated amount of data.
    pub(crate) estimate: Amount,
}

type Open = Rc<RefCell<BTreeMap<u8, Rc<Box<dyn Collecting>>>>>;

/// The actor that runs one incoming transfer.
pub(crate) struct HandoffReceiver {
    context: Arc<HandoffContext>,
    manager: Postbox<HandoffManager>,
    accepted: AcceptedTransfer,
    machine: Receiving,
    out: Option<mpsc::UnboundedSender<ForSender>>,
    driver: Driver<ReceivingEffect>,
    open: Open,
    closed: bool,
}

/// An event for the state machine.
pub(crate) struct ReceiverInput(pub(crate) ReceivingEvent);

impl HandoffReceiver {
    /// Starts the actor on the calling thread, and accepts the offer.
    pub(crate) fn start(
        context: Arc<HandoffContext>,
        manager: Postbox<HandoffManager>,
        accepted: AcceptedTransfer,
        reader: TransferReader,
        writer: TransferWriter,
    ) -> Postbox<Self> {
        let now_ms = context.node.clock.moment().as_millis() as u64;
        let session = accepted.session;
        let record = accepted.record.clone();
        let estimate = accepted.estimate;
        let (machine, effects) = Receiving::begin(session, record, WINDOW_BATCHES_MAX, estimate, now_ms);

        let (out, outgoing) = mpsc::unbounded_channel();
        Postbox::start(IN_FLIGHT_MAX, |me| {
            spawn(write(writer, outgoing, me.clone()));
            spawn(read(reader, session, me, context.node.clock.clone()));
            Self {
                context,
                manager,
                accepted,
                machine,
                out: Some(out),
                driver: Driver::new(effects),
                open: Rc::default(),
                closed: false,
            }
        })
    }

    fn now_ms(&self) -> u64 {
        self.context.node.clock.moment().as_millis() as u64
    }

    fn on_event(&mut self, event: ReceivingEvent, ctx: &mut Context<Self>) {
        let now_ms = self.now_ms();
        let effects = self.machine.on(now_ms, event);
        if effects.iter().any(|effect| matches!(effect, ReceivingEffect::Close(_))) {
            // Batches that wait are no longer merged. If one batch were missing, the record of a later one would claim
            // that it is here.
            self.driver.effects.retain(|effect| !matches!(effect, ReceivingEffect::Store { .. }));
        }
        self.driver.effects.extend(effects);
        go_on(self, ctx);
    }

    /// Syncs what was merged. The next batch is merged meanwhile.
    fn sync(&mut self, sequence: u64, ctx: &mut Context<Self>) {
        let node = self.context.node.clone();
        let synced = async move { node.storage.barrier(true).await };
        ctx.spawn(synced.into_actor(self).map(move |synced, actor, ctx| match synced {
            Ok(()) => actor.on_event(ReceivingEvent::Stored { sequence, unreadable: 0 }, ctx),
            Err(error) => actor.on_event(ReceivingEvent::Failed(error.to_string()), ctx),
        }));
        go_on(self, ctx);
    }

    fn close(&mut self, outcome: &ReceivingOutcome, ctx: &mut Context<Self>) {
        self.closed = true;
        self.out = None;
        let progress = self.machine.progress();
        let text = match outcome {
            ReceivingOutcome::Completed => "completed".to_owned(),
            ReceivingOutcome::Cancelled(reason) => format!("it was ended: {reason:?}"),
            ReceivingOutcome::CutOff => "the connection has ended; the sender comes again".to_owned(),
        };
        let completed = *outcome == ReceivingOutcome::Completed;
        let end = End { completed, amount: progress.sent, unreadable: progress.unreadable, text };
        self.context.node.handoff.ended(self.accepted.session, Direction::In, end);
        let session = self.accepted.session;
        let repaired = match self.accepted.record.kind {
            Kind::Repair { source } if completed => Some((self.accepted.partition, source)),
            _ => None,
        };
        self.manager.post_control(ManagerMessage::ReceiverEnded(session, repaired));
        ctx.stop();
    }
}

impl TransferEnd for HandoffReceiver {
    type Effect = ReceivingEffect;

    fn driver(&mut self) -> &mut Driver<ReceivingEffect> {
        &mut self.driver
    }

    fn is_closed(&self) -> bool {
        self.closed
    }

    fn publish(&self) {
        if self.closed {
            return;
        }
        self.context.node.handoff.show(TransferLine {
            session: self.accepted.session,
            direction: Direction::In,
            kind: self.accepted.record.kind,
            partition: self.accepted.partition,
            peer: self.accepted.record.sender,
            progress: self.machine.progress().clone(),
        });
    }

    fn next_tick_in_ms(&self) -> Option<u64> {
        Some(self.machine.wake_at_ms()?.saturating_sub(self.now_ms()))
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        self.on_event(ReceivingEvent::Tick, ctx);
    }

    fn carry_out(&mut self, effect: ReceivingEffect, ctx: &mut Context<Self>) {
        let context = self.context.clone();
        let session = self.accepted.session;
        let partition = self.accepted.partition;

        match effect {
            ReceivingEffect::Send(says) => {
                if let Some(out) = &self.out {
                    let _ = out.send(ForSender { session, says });
                }
            }
            ReceivingEffect::Keep(record) => context.node.generations.keep_inbound(partition, record),
            ReceivingEffect::Store { batch, record } => {
                let open = self.open.clone();
                let into = self.accepted.into;
                let mine = self.machine.record().clone();
                let sequence = batch.sequence;

                let merge =
                    async move { store(&context, partition, into, &mine, batch, record, &open).await };
                in_turn(self, ctx, merge, move |actor, merged, ctx| match merged {
                    Ok(()) => actor.sync(sequence, ctx),
                    Err(why) => actor.on_event(ReceivingEvent::Failed(why), ctx),
                });
            }
            ReceivingEffect::Inherit { possession: ownership, record, .. } => {
                // The vnode now serves this generation, so the open handles are no longer valid.
                self.open.borrow_mut().clear();
                let inherit = async move { inherit(&context, partition, ownership, &record).await };
                in_turn(self, ctx, inherit, |actor, taken, ctx| {
                    actor.on_event(ReceivingEvent::Inherited(taken), ctx);
                });
            }
            ReceivingEffect::Close(outcome) => self.close(&outcome, ctx),
        }
    }
}

async fn write(
    mut writer: TransferWriter,
    mut outgoing: mpsc::UnboundedReceiver<ForSender>,
    receiver: Postbox<HandoffReceiver>,
) {
    while let Some(message) = outgoing.recv().await {
        let encode = |out: &mut Vec<u8>| codec::encode_into(&message, out);
        if writer.write(SILENT_AT_MOST, encode, || ()).await.is_err() {
            return receiver.post_control(ReceiverInput(ReceivingEvent::CutOff));
        }
    }
    let _ = writer.close().await;
}

/// The bytes of a message. They count against the limit as long as any part of them is in use.
struct CountedBytes(Bytes, #[allow(dead_code)] OwnedSemaphorePermit);

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

async fn read(
    mut reader: TransferReader,
    session: SessionId,
    receiver: Postbox<HandoffReceiver>,
    clock: Clock,
) {
    // A sender must not exceed its window. If one does, reading pauses until its messages are merged.
    let room = Arc::new(Semaphore::new(2 * WINDOW_BYTES_MAX));
    let mut moving = now_and_then(clock, || receiver.post_control(ReceiverInput(ReceivingEvent::Moving)));
    while let Ok(Some(body)) = reader.read(SILENT_AT_MOST, &mut moving).await {
        let bytes = body.len().clamp(1, 2 * WINDOW_BYTES_MAX) as u32;
        let Ok(taken) = room.clone().acquire_many_owned(bytes).await else { break };
        let body = Bytes::from_owner(CountedBytes(body, taken));
        let decoded = ForReceiver::decode(&body).ok().filter(|message| message.session == session);
        let Some(message) = decoded else { break };
        if receiver.post(ReceiverInput(ReceivingEvent::Said(message.says))).is_err() {
            break;
        }
    }
    receiver.post_control(ReceiverInput(ReceivingEvent::CutOff));
}

/// Merges a batch, then submits the record. They reach the disk in this order.
async fn store(
    context: &Arc<HandoffContext>,
    partition: ringwork_core::ids::Partition,
    into: MergeTarget,
    mine: &Inbound,
    batch: Batch,
    record: Option<Inbound>,
    open: &Open,
) -> Result<(), String> {
    let gone = || Err("the generation is gone".to_owned());
    let node = &context.node;
    let Some(held) = node.generations.held(partition) else { return gone() };

    // The last batches are sent while the holder holds requests back, so there are no pauses then.
    let rests = !matches!(batch.position, None | Some(Position::End));
    let items: Vec<_> = batch.each().collect();
    if !items.is_empty() {
        check_room_for_batch(node, mine.kind).await?;
    }
    let name = mine.services.get(usize::from(batch.stream));
    let service =
        |name: &str| context.by_name(name).ok_or_else(|| format!("service {name} does not run here"));

    match into {
        MergeTarget::Live => {
            let Some(ownership) = node.ring.load().ownership(partition) else { return gone() };
            let stands = || {
                let live = node.generations.live(partition);
                live == Some(mine.generation) && node.ring.load().state().holder(partition) == Some(node.id)
            };
            if held.live != mine.generation || ownership.holder != node.id {
                return gone();
            }

            if let Some(name) = name.filter(|_| !items.is_empty()) {
                let service = service(name)?;
                let merge = |items| service.merge(partition, ownership, items);
                by_turns(node, items, rests, stands, merge).await?;
            }
        }

        MergeTarget::Inbound | MergeTarget::NewInbound => {
            // This node may become the holder by force meanwhile. A vnode then serves the collected generation, and
            // only the vnode may write to it.
            let stands = || {
                let inbound = node.generations.held(partition).and_then(|held| held.inbound);
                inbound.is_some_and(|(_, generation)| generation == mine.generation)
            };
            if !stands() {
                return gone();
            }

            if let Some(name) = name.filter(|_| !items.is_empty()) {
                let known = open.borrow().get(&batch.stream).cloned();
                let collecting = match known {
                    Some(collecting) => collecting,
                    None => Rc::new(service(name)?.collect(partition, mine.generation.number).await?),
                };
                open.borrow_mut().insert(batch.stream, collecting.clone());
                by_turns(node, items, rests, stands, |items| collecting.merge(items)).await?;
            }

            if !stands() {
                return gone();
            }
        }
    }

    if let Some(record) = record {
        node.generations.keep_inbound(partition, record);
    }
    Ok(())
}

/// Merges items. While this node serves requests, it does so in short turns with pauses before them, so that requests
/// have priority. `stands` checks before each turn whether the items still belong there. What was merged before a
/// failure is kept, and is sent again.
async fn by_turns<I, M>(
    node: &NodeCore,
    mut items: Vec<I>,
    rests: bool,
    stands: impl Fn() -> bool,
    merge: impl Fn(Vec<I>) -> M,
) -> Result<(), String>
where
    M: Future<Output = Result<(), String>>,
{
    let messages = || {
        let of_transfers = node.telemetry.transfer_frames_received.value();
        node.telemetry.frames_received.value().saturating_sub(of_transfers)
    };
    while !items.is_empty() {
        let rest = if rests { node.handoff.rest_due() } else { Duration::ZERO };
        if !rest.is_zero() {
            tokio::time::sleep(rest).await;
        }
        if !stands() {
            return Err("the generation is gone".to_owned());
        }

        let later = items.split_off(node.handoff.turn_items(messages()).min(items.len()));
        let begun = node.clock.moment();
        merge(std::mem::replace(&mut items, later)).await?;
        node.handoff.worked(begun, messages());
    }
    Ok(())
}

/// Waits for the cluster state in which this node holds the partition, and makes sure that the collected generation is
/// live.
async fn inherit(
    context: &Arc<HandoffContext>,
    partition: ringwork_core::ids::Partition,
    ownership: Ownership,
    record: &Inbound,
) -> bool {
    let node = &context.node;
    let deadline = node.clock.moment() + LEARN_WITHIN;
    let known = || node.ring.load().ownership(partition).is_some_and(|ours| ours >= ownership);
    while !known() && node.clock.moment() < deadline && !node.is_stopping() {
        // The node that has passed it on has that state.
        let _ = context.ring_manager.post(RingMessage::AskState(record.sender));
        tokio::time::sleep(LEARN_PAUSE).await;
    }
    if node.ring.load().state().holder(partition) == Some(node.id) {
        // The ring manager has usually done this before it published the state.
        switch::take_over(node, &context.services, partition).await;
    }
    let kept = node.generations.inbound_record(partition, record.sender);
    let taken = kept.is_some_and(|kept| kept.inherited && kept.generation == record.generation);
    taken && node.storage.barrier(true).await.is_ok()
}

impl Actor for HandoffReceiver {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        go_on(self, ctx);
    }

    fn stopped(&mut self, _: &mut Self::Context) {
        if !self.closed {
            let end = End { text: "its thread has ended".to_owned(), ..End::default() };
            self.context.node.handoff.ended(self.accepted.session, Direction::In, end);
            self.manager.post_control(ManagerMessage::ReceiverEnded(self.accepted.session, None));
        }
    }
}

impl Handler<Posted<ReceiverInput>> for HandoffReceiver {
    type Result = ();

    fn handle(&mut self, posted: Posted<ReceiverInput>, ctx: &mut Self::Context) {
        self.on_event(posted.message.0, ctx);
    }
}
