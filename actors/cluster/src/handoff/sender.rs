//! One outgoing transfer: the actor that runs core's [`Sending`] over a connection of its own. It carries out the
//! effects of that state machine one after the other, and reports the results to it. The handoff manager decides when a
//! transfer is due.

use super::driver::{Driver, TransferEnd, go_on, in_turn};
use super::manager::{HandoffContext, HandoffManager, ManagerMessage, SILENT_AT_MOST, now_and_then};
use super::offered;
use crate::cluster::ring_manager::RingMessage;
use crate::context::handoff_monitor::{Direction, End, TransferLine};
use crate::partition::items::{Filter, ScanRange, sealed_snapshot};
use crate::partition::switch::{self, HeldPartition};
use crate::partition::vnode::{Fetched, moves_owner_rows};
use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, WrapFuture};
use ringwork_core::handoff::message::ForReceiver;
use ringwork_core::handoff::sending::Flip;
use ringwork_core::handoff::{
    CancelReason, ForSender, GenerationId, Kind, Outbound, Outcome, Place, Position, Progress, Sending,
    SendingEffect, SendingEvent, SendingPlan, SessionId,
};
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::wire::WireError;
use ringwork_net::{TransferReader, TransferWriter};
use ringwork_platform::post::{Postbox, Posted};
use ringwork_platform::spawner::spawn;
use ringwork_platform::time::Clock;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// Maximum number of messages that wait for one transfer: acknowledgements for a window, and a few others.
const IN_FLIGHT_MAX: usize = 256;
/// If nothing is sent for this long, a ping is sent. The receiver waits several times as long.
const PING_AFTER: Duration = Duration::from_secs(15);
/// Maximum number of keys that a vnode reads in one turn, between requests.
const FETCHED_AT_A_TIME: usize = 128;

/// The actor that runs one outgoing transfer.
pub(crate) struct HandoffSender {
    context: Arc<HandoffContext>,
    manager: Postbox<HandoffManager>,
    me: Option<Postbox<Self>>,
    session: SessionId,
    plan: Option<SendingPlan>,
    machine: Option<Sending>,
    /// Whether the transfer can still be cancelled. Shared with the manager, which needs it to decide about offers.
    revocable: Arc<AtomicBool>,
    out: Option<mpsc::UnboundedSender<ForReceiver>>,
    driver: Driver<SendingEffect>,
    snapshots: Rc<RefCell<BTreeMap<u8, Arc<Snapshot>>>>,
    held: Rc<RefCell<Option<HeldPartition>>>,
    filter: Option<Filter>,
    outcome: Option<Outcome>,
    /// The reason why there was no connection.
    unreachable: Option<String>,
}

/// An event for the state machine.
pub(crate) struct SenderInput(pub(crate) SendingEvent);

/// The result of connecting, with the services to offer.
struct DialResult(Result<(TransferReader, TransferWriter, Vec<String>), String>);

impl HandoffSender {
    /// Starts the actor on the calling thread, and connects.
    pub(crate) fn start(
        context: Arc<HandoffContext>,
        manager: Postbox<HandoffManager>,
        plan: SendingPlan,
        filter: Option<Filter>,
        revocable: Arc<AtomicBool>,
    ) -> Postbox<Self> {
        let session = plan.session;
        Postbox::start(IN_FLIGHT_MAX, |me| Self {
            context,
            manager,
            me: Some(me),
            session,
            plan: Some(plan),
            machine: None,
            revocable,
            out: None,
            driver: Driver::new(Vec::new()),
            snapshots: Rc::default(),
            held: Rc::default(),
            filter,
            outcome: None,
            unreachable: None,
        })
    }

    fn now_ms(&self) -> u64 {
        self.context.node.clock.moment().as_millis() as u64
    }

    fn dialled(&mut self, dialled: DialResult, ctx: &mut Context<Self>) {
        let Some(plan) = self.plan.take() else { return };
        let (reader, writer, services) = match dialled.0 {
            Ok(connection) => connection,
            Err(why) => {
                tracing::debug!(partition = plan.partition.0, why, "cannot connect for a transfer");
                self.unreachable = Some(format!("no connection: {why}"));
                return self.close(Outcome::CutOff, ctx);
            }
        };
        let (out, outgoing) = mpsc::unbounded_channel();
        self.out = Some(out);
        let Some(me) = self.me.clone() else { return };
        let clock = self.context.node.clock.clone();
        spawn(write(writer, outgoing, me.clone(), clock));
        spawn(read(reader, plan.session, me));
        let (machine, effects) = Sending::begin(SendingPlan { services, ..plan }, self.now_ms());
        self.machine = Some(machine);
        self.driver.effects.extend(effects);
        go_on(self, ctx);
    }

    fn on_event(&mut self, event: SendingEvent, ctx: &mut Context<Self>) {
        let now_ms = self.now_ms();
        match &mut self.machine {
            Some(machine) => self.driver.effects.extend(machine.on(now_ms, event)),
            // The transfer has not begun, so it can be cancelled at once.
            None => match event {
                SendingEvent::Cancel(reason) => return self.close(Outcome::Cancelled(reason), ctx),
                SendingEvent::OfferFromReceiver(_) => {
                    return self.close(Outcome::Cancelled(CancelReason::Crossed), ctx);
                }
                _ => return,
            },
        }
        go_on(self, ctx);
    }

    fn show(&self) {
        let Some(machine) = &self.machine else { return };
        let plan = machine.plan();
        self.context.node.handoff.show(TransferLine {
            session: self.session,
            direction: Direction::Out,
            kind: plan.kind,
            partition: plan.partition,
            peer: plan.to,
            progress: machine.progress().clone(),
        });
    }

    /// Runs an effect that takes time. Further effects wait for it, and the state machine gets the result.
    fn in_turn(&mut self, work: impl Future<Output = SendingEvent> + 'static, ctx: &mut Context<Self>) {
        in_turn(self, ctx, work, Self::on_event);
    }

    /// Runs a read in parallel to other effects.
    fn in_parallel(&mut self, work: impl Future<Output = SendingEvent> + 'static, ctx: &mut Context<Self>) {
        ctx.spawn(work.into_actor(self).map(|event, actor, ctx| actor.on_event(event, ctx)));
    }

    fn close(&mut self, outcome: Outcome, ctx: &mut Context<Self>) {
        if self.outcome.is_some() {
            return;
        }
        drop(self.held.borrow_mut().take());
        self.snapshots.borrow_mut().clear();
        // The last messages are still sent before the connection is closed.
        self.out = None;
        // Update the amount that was sent, so that it is counted.
        self.show();
        let progress = self.machine.as_ref().map(|machine| machine.progress().clone());
        let completed = outcome == Outcome::Completed;
        let end = End {
            completed,
            amount: progress.as_ref().map(|progress| progress.done).unwrap_or_default(),
            unreadable: progress.map_or(0, |progress| progress.unreadable),
            text: self.unreachable.take().unwrap_or_else(|| text_of(&outcome)),
        };
        self.context.node.handoff.ended(self.session, Direction::Out, end);
        self.manager.post_control(ManagerMessage::Sent(self.session, outcome.clone()));
        self.outcome = Some(outcome);
        ctx.stop();
    }
}

impl TransferEnd for HandoffSender {
    type Effect = SendingEffect;

    fn driver(&mut self) -> &mut Driver<SendingEffect> {
        &mut self.driver
    }

    fn is_closed(&self) -> bool {
        self.outcome.is_some()
    }

    fn publish(&self) {
        let Some(machine) = &self.machine else { return };
        self.revocable.store(machine.is_revocable() || planted(Mutant::IgnoreHeirsOffer), Ordering::SeqCst);
        if !self.is_closed() {
            self.show();
        }
    }

    fn next_tick_in_ms(&self) -> Option<u64> {
        Some(self.machine.as_ref()?.wake_at_ms()?.saturating_sub(self.now_ms()))
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        self.on_event(SendingEvent::Tick, ctx);
    }

    fn carry_out(&mut self, effect: SendingEffect, ctx: &mut Context<Self>) {
        let Some(plan) = self.machine.as_ref().map(|machine| machine.plan().clone()) else { return };
        let context = self.context.clone();
        let partition = plan.partition;
        let most = self.context.node.limits.handoff_batch_items_max.max(1);

        match effect {
            SendingEffect::Send(says) => {
                if let Some(out) = &self.out {
                    // If the connection has ended, another event reports that.
                    let _ = out.send(ForReceiver { session: self.session, says });
                }
            }
            SendingEffect::Seal => {
                let snapshots = self.snapshots.clone();
                self.in_turn(async move { seal(&context, &plan, &snapshots).await }, ctx);
            }
            SendingEffect::Mark { outbound, anew } => {
                let snapshots = self.snapshots.clone();
                self.in_turn(async move { mark(&context, outbound, anew, &plan, &snapshots).await }, ctx);
            }

            SendingEffect::Scan { after, items_max, bytes_max } => {
                let items_max = items_max.min(most);
                let with_owner_rows = plan.kind == Kind::Ownership && moves_owner_rows(&context.node);
                let range = ScanRange {
                    after: None,
                    items_max,
                    bytes_max,
                    filter: self.filter.clone(),
                    with_owner_rows,
                };
                let snapshots = self.snapshots.clone();
                self.in_parallel(async move { scan(&context, &plan, &snapshots, after, range).await }, ctx);
            }
            SendingEffect::Fetch { stream, items_max, bytes_max } => {
                self.in_parallel(
                    async move { fetch(&context, &plan, stream, items_max.min(most), bytes_max).await },
                    ctx,
                );
            }
            SendingEffect::Clean { stream, keys } => self.in_parallel(
                async move {
                    let Some(service) = context.service(&plan, stream) else { return lost_service() };
                    from_vnode(service.clean(partition, keys).await, |waiting| SendingEvent::Dirty {
                        stream,
                        waiting,
                    })
                },
                ctx,
            ),
            SendingEffect::Forget => forget(&context, partition),

            SendingEffect::Freeze => {
                let held = self.held.clone();
                self.in_turn(async move { freeze(&context, &plan, &held).await }, ctx);
            }
            SendingEffect::Thaw => drop(self.held.borrow_mut().take()),
            SendingEffect::Flip(outbound) => {
                let held = self.held.borrow_mut().take();
                self.in_turn(async move { flip(&context, outbound, held, partition).await }, ctx);
            }

            SendingEffect::Drop(generation) => {
                self.snapshots.borrow_mut().clear();
                self.in_turn(
                    async move {
                        match switch::drop_generation(&context.node, partition, generation).await {
                            Ok(()) => SendingEvent::Dropped,
                            Err(why) => SendingEvent::Failed(why),
                        }
                    },
                    ctx,
                );
            }
            SendingEffect::Close(outcome) => self.close(outcome, ctx),
        }
    }
}

/// The result of a transfer as text for operators.
pub(crate) fn text_of(outcome: &Outcome) -> String {
    let of_reason = |reason: &CancelReason| match reason {
        CancelReason::Crossed => "the receiver has something of the partition to give back first".to_owned(),
        CancelReason::Moved => "the partition is to be, or is, elsewhere".to_owned(),
        CancelReason::Paused => "paused".to_owned(),
        CancelReason::Stopping => "the node stops".to_owned(),
        CancelReason::Anew => "too much has changed meanwhile; it begins anew".to_owned(),
        CancelReason::Timeout => "the receiver was silent for too long".to_owned(),
        CancelReason::Failed(why) => why.clone(),
    };
    match outcome {
        Outcome::Completed => "completed".to_owned(),
        Outcome::Refused(refusal) => format!("refused: {refusal}"),
        Outcome::Cancelled(reason) => of_reason(reason),
        Outcome::CutOff => "the connection has ended; it is resumed".to_owned(),
        Outcome::Untold => {
            "ownership was passed on; the new owner has not confirmed yet that it has everything".to_owned()
        }
    }
}

fn lost_service() -> SendingEvent {
    SendingEvent::Failed("a service of the transfer does not run here".to_owned())
}

async fn write(
    mut writer: TransferWriter,
    mut outgoing: mpsc::UnboundedReceiver<ForReceiver>,
    sender: Postbox<HandoffSender>,
    clock: Clock,
) {
    let mut moving = now_and_then(clock, || sender.post_control(SenderInput(SendingEvent::Moving)));
    loop {
        // A transfer with a rate limit may have nothing to send for longer than the receiver waits.
        let Ok(message) = timeout(PING_AFTER, outgoing.recv()).await else {
            match writer.ping(SILENT_AT_MOST).await {
                Ok(()) => continue,
                Err(_) => return sender.post_control(SenderInput(SendingEvent::CutOff)),
            }
        };
        let Some(message) = message else { break };
        let encode = |out: &mut Vec<u8>| message.encode_into(out).map_err(|e| WireError::Body(e.to_string()));
        if let Err(error) = writer.write(SILENT_AT_MOST, encode, &mut moving).await {
            if error.kind() == ErrorKind::InvalidData {
                // A retry would fail at the same item again.
                tracing::warn!(%error, "a message of a transfer cannot be encoded for that node");
            }
            return sender.post_control(SenderInput(SendingEvent::CutOff));
        }
    }
    let _ = writer.close().await;
}

async fn read(mut reader: TransferReader, session: SessionId, sender: Postbox<HandoffSender>) {
    while let Ok(Some(body)) = reader.read(SILENT_AT_MOST, || ()).await {
        let decoded = ForSender::decode(&body).ok().filter(|message| message.session == session);
        let Some(message) = decoded else { break };
        if sender.post(SenderInput(SendingEvent::Said(message.says))).is_err() {
            break;
        }
    }
    sender.post_control(SenderInput(SendingEvent::CutOff));
}

async fn seal(
    context: &Arc<HandoffContext>,
    plan: &SendingPlan,
    snapshots: &RefCell<BTreeMap<u8, Arc<Snapshot>>>,
) -> SendingEvent {
    let generation = match switch::seal(&context.node, &context.services, plan.partition).await {
        Ok(generation) => generation,
        Err(why) => return SendingEvent::Failed(why),
    };
    let mut plan = SendingPlan { generation, sealed: true, ..plan.clone() };
    plan.services = offered::services(context, &plan).await;
    if let Err(why) = take_snapshots(context, &plan, generation, snapshots) {
        return SendingEvent::Failed(why);
    }
    let estimate = context.estimate(plan.partition, generation);
    SendingEvent::Sealed { generation, services: plan.services, estimate }
}

fn take_snapshots(
    context: &HandoffContext,
    plan: &SendingPlan,
    generation: GenerationId,
    snapshots: &RefCell<BTreeMap<u8, Arc<Snapshot>>>,
) -> Result<(), String> {
    let source = match plan.kind {
        Kind::Repair { source } => source,
        Kind::Hinted | Kind::Ownership => plan.partition,
    };
    for (name, stream) in plan.services.iter().zip(0u8..) {
        let found = sealed_snapshot(&context.node.generations, name, source, generation.number)?;
        if let Some(snapshot) = found {
            snapshots.borrow_mut().insert(stream, snapshot);
        }
    }
    Ok(())
}

async fn mark(
    context: &Arc<HandoffContext>,
    outbound: Outbound,
    anew: bool,
    plan: &SendingPlan,
    snapshots: &RefCell<BTreeMap<u8, Arc<Snapshot>>>,
) -> SendingEvent {
    let partition = plan.partition;
    if context.node.generations.live(partition) != Some(outbound.source) {
        return SendingEvent::Failed("the partition lives in another generation now".to_owned());
    }

    let kept = context.node.generations.update(partition, |held| {
        // The dirty keys of an earlier session may have been dropped meanwhile, because there were too many.
        let goes_on = anew || held.outbound.as_ref().is_some_and(|earlier| earlier.begun == outbound.begun);
        if goes_on {
            held.outbound = Some(Box::new(outbound));
        }
        goes_on
    });
    if kept != Some(true) {
        return SendingEvent::MarksLost;
    }

    let mut waiting = BTreeMap::new();
    for (name, stream) in plan.services.iter().zip(0u8..) {
        let Some(service) = context.by_name(name) else { return lost_service() };
        let Some(marking) = service.mark(partition, anew).await else {
            return SendingEvent::Failed(format!("the vnode of {name} does not run"));
        };
        waiting.insert(stream, marking.waiting);
        snapshots.borrow_mut().insert(stream, Arc::new(marking.snapshot));
    }
    SendingEvent::Marking { waiting }
}

/// Reads items that have changed since the snapshot.
async fn fetch(
    context: &HandoffContext,
    plan: &SendingPlan,
    stream: u8,
    items_max: usize,
    bytes_max: usize,
) -> SendingEvent {
    let Some(service) = context.service(plan, stream) else { return lost_service() };
    let fetched = service.fetch(plan.partition, items_max.min(FETCHED_AT_A_TIME), bytes_max).await;
    from_vnode(fetched, |fetched| match fetched {
        Fetched { failure: Some(why), .. } => SendingEvent::Failed(why),
        Fetched { items, keys, waiting, .. } => SendingEvent::Fetched { stream, items, keys, waiting },
    })
}

/// The event for a vnode's answer about its dirty keys.
fn from_vnode<T>(answer: Option<Option<T>>, event: impl FnOnce(T) -> SendingEvent) -> SendingEvent {
    match answer {
        Some(Some(answer)) => event(answer),
        Some(None) => SendingEvent::MarksLost,
        None => SendingEvent::Failed("the vnode does not answer".to_owned()),
    }
}

/// Reads the next batch from the snapshots, service by service.
async fn scan(
    context: &Arc<HandoffContext>,
    plan: &SendingPlan,
    snapshots: &RefCell<BTreeMap<u8, Arc<Snapshot>>>,
    after: Position,
    mut range: ScanRange,
) -> SendingEvent {
    let missing = snapshots.borrow().is_empty() && plan.kind != Kind::Ownership;
    if missing {
        // The last turns of the vnode that used the generation may not be committed yet.
        if let Err(error) = context.node.storage.barrier(false).await {
            return SendingEvent::Failed(error.to_string());
        }
        if let Err(why) = take_snapshots(context, plan, plan.generation, snapshots) {
            return SendingEvent::Failed(why);
        }
    }

    let mut stream = 0;
    let mut unreadable = 0;
    match after {
        Position::Start => {}
        Position::After(Place { stream: of, key }) => (stream, range.after) = (of, Some(key)),
        Position::End => stream = u8::MAX,
    }

    while let Some(service) = context.service(plan, stream) {
        let snapshot = snapshots.borrow().get(&stream).cloned();
        if let Some(snapshot) = snapshot {
            let scanned = match service.scan(snapshot, range.clone()).await {
                Ok(scanned) => scanned,
                Err(why) => return SendingEvent::Failed(why),
            };
            unreadable += scanned.unreadable;

            match scanned.last {
                Some(key) => {
                    // No item passed the filter. Continue without telling the receiver.
                    if scanned.items.is_empty() {
                        range.after = Some(key);
                        continue;
                    }
                    let position = Position::After(Place { stream, key });
                    return SendingEvent::Scanned { stream, items: scanned.items, position, unreadable };
                }
                None if !scanned.items.is_empty() => {
                    let last = usize::from(stream) + 1 >= plan.services.len();
                    let position = match last {
                        true => Position::End,
                        // Continue at the beginning of the next service.
                        false => Position::After(Place { stream: stream + 1, key: Vec::new() }),
                    };
                    return SendingEvent::Scanned { stream, items: scanned.items, position, unreadable };
                }
                None => {}
            }
        }

        (stream, range.after) = (stream + 1, None);
    }

    let stream = plan.services.len().saturating_sub(1) as u8;
    SendingEvent::Scanned { stream, items: Vec::new(), position: Position::End, unreadable }
}

/// Drops the record and the dirty keys of a transfer that is given up.
pub(crate) fn forget(context: &HandoffContext, partition: ringwork_core::ids::Partition) {
    context.node.generations.update(partition, |held| held.outbound = None);
    for service in context.services.iter() {
        service.forget(partition);
    }
}

async fn freeze(
    context: &Arc<HandoffContext>,
    plan: &SendingPlan,
    slot: &RefCell<Option<HeldPartition>>,
) -> SendingEvent {
    let held = switch::hold(&context.node.generations, &context.services, plan.partition, true).await;
    let Some(held) = held else { return SendingEvent::NotFrozen };
    let mut waiting = BTreeMap::new();
    for (name, stream) in plan.services.iter().zip(0u8..) {
        let place = context.services.iter().position(|service| service.name() == name);
        let marked = place.and_then(|place| held.waiting.get(&(place as u8)).copied().flatten());
        // Without dirty keys it is unknown what has changed.
        let Some(marked) = marked else { return SendingEvent::MarksLost };
        waiting.insert(stream, marked);
    }
    *slot.borrow_mut() = Some(held);
    SendingEvent::Frozen { waiting }
}

async fn flip(
    context: &Arc<HandoffContext>,
    outbound: Outbound,
    held: Option<HeldPartition>,
    partition: ringwork_core::ids::Partition,
) -> SendingEvent {
    let Some(held) = held else { return SendingEvent::Failed("the partition is not held back".to_owned()) };
    if context.node.generations.live(partition) != Some(outbound.source) {
        return SendingEvent::Flipped(None);
    }

    if let Err(why) = switch::persist_intent(&context.node, partition, outbound.clone()).await {
        return SendingEvent::Failed(why);
    }

    let (done, passed) = oneshot::channel();
    let message = RingMessage::PassOn(partition, outbound.possession, outbound.heir, done);
    context.ring_manager.post_control(message);
    // There is no time limit here. Writes that are merged after the new state was stored would be lost, so requests
    // stay held back until the result is known.
    match passed.await {
        Ok(Some((ownership, complete))) => {
            match switch::pass_on_held(&context.node, &context.services, partition, held).await {
                Ok(()) => SendingEvent::Flipped(Some(Flip { possession: ownership, complete })),
                Err(why) => SendingEvent::Failed(why),
            }
        }
        Ok(None) => SendingEvent::Flipped(None),
        // The ring manager has ended, and the node is stopping. It is unknown whether the state was stored, so the
        // partition stays held back until the node has ended.
        Err(_) => {
            std::mem::forget(held);
            SendingEvent::Failed("the ring manager has ended".to_owned())
        }
    }
}

impl Actor for HandoffSender {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let Some(plan) = &self.plan else { return };
        let to = plan.to;
        // Show the transfer from now on, so that operators also see one that cannot connect.
        self.context.node.handoff.show(TransferLine {
            session: self.session,
            direction: Direction::Out,
            kind: plan.kind,
            partition: plan.partition,
            peer: to,
            progress: Progress::new(self.now_ms(), plan.estimate),
        });
        let context = self.context.clone();
        let plan = plan.clone();
        let dial = async move {
            let services = offered::services(&context, &plan).await;
            let stream = context.network.dial_transfer(to).await.map_err(|error| error.to_string())?;
            let (reader, writer) = stream.split().map_err(|error| error.to_string())?;
            Ok((reader, writer, services))
        };
        ctx.spawn(dial.into_actor(self).map(|dialled, actor, ctx| actor.dialled(DialResult(dialled), ctx)));
    }

    fn stopped(&mut self, _: &mut Self::Context) {
        drop(self.held.borrow_mut().take());
        if self.outcome.is_none() {
            let end = End { text: "its thread has ended".to_owned(), ..End::default() };
            self.context.node.handoff.ended(self.session, Direction::Out, end);
            self.manager.post_control(ManagerMessage::Sent(self.session, Outcome::CutOff));
        }
    }
}

impl Handler<Posted<SenderInput>> for HandoffSender {
    type Result = ();

    fn handle(&mut self, posted: Posted<SenderInput>, ctx: &mut Self::Context) {
        self.on_event(posted.message.0, ctx);
    }
}
