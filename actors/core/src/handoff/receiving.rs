//! The receiving end of a transfer. This module decides whether to accept an offer, where the transfer resumes, when
//! data is acknowledged, and what happens to a generation that was collected for a new owner. It acknowledges only what
//! is synced. The caller merges and stores the items.
//!
//! Hinted data and repairs are merged into the partition's live generation, in turns of the vnode. A new owner collects
//! the data in a separate *inbound* generation, named by the ownership that it will take over. Until [`fate_of`]
//! decides otherwise, that data is not hinted, is not offered to other nodes, and is not reported.

use super::message::{
    Batch, CancelReason, GenerationId, Kind, Offer, Position, ReceiverSays, Refusal, SenderSays, SessionId,
};
use super::progress::{Amount, Progress};
use crate::cluster::membership::{ClusterState, Ownership};
use crate::ids::{NodeId, Partition};
use crate::limits::WINDOW_BATCHES_MAX;
use crate::mutant::{Mutant, planted};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// How long the sender may be silent. It is longer than the sender's own limit, so that the sender gives up first.
const SILENCE_MS: u64 = 60_000;

/// The receiver's record of a transfer. For each partition and sender the latest one is kept. It is written together
/// with the items that it covers, or after them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Inbound {
    /// The sender.
    pub sender: NodeId,
    /// The purpose.
    pub kind: Kind,
    /// The sender's generation.
    pub source: GenerationId,
    /// See [`Offer::services`].
    pub services: Vec<String>,
    /// See [`Offer::begun`].
    pub begun: Option<SessionId>,
    /// The ownership when the transfer began, which names a new owner's inbound generation.
    pub possession: Ownership,
    /// The receiver's generation.
    pub generation: GenerationId,
    /// The position up to which all data is here.
    pub position: Position,
    /// For ownership: whether this node has taken over the partition with this generation.
    pub inherited: bool,
}

/// The state of this node's own transfer of the same partition to the node that offers it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outgoing {
    /// There is none.
    None,
    /// It can still be cancelled ([`super::Sending::is_revocable`]).
    Revocable,
    /// It can no longer be cancelled.
    Bound,
}

/// What the decision about an offer is based on.
#[derive(Clone, Copy, Debug)]
pub struct OfferContext<'a> {
    /// This node.
    pub me: NodeId,
    /// The node that offers.
    pub from: NodeId,
    /// The cluster state of this node.
    pub state: &'a ClusterState,
    /// The services that run here.
    pub services: &'a BTreeSet<String>,
    /// Whether this node is stopping.
    pub stopping: bool,
    /// Whether an operator has paused incoming transfers.
    pub paused: bool,
    /// The number of incoming transfers.
    pub running: u32,
    /// Their limit.
    pub limit: u32,
    /// This node's transfer of the partition to the node that offers.
    pub outgoing: Outgoing,
    /// Whether this node has hinted data of the partition, sealed or not. The inbound generation does not count.
    pub has_hints: bool,
    /// The record of earlier transfers of the partition from that node.
    pub record: Option<&'a Inbound>,
    /// The live generation, if this node holds the partition.
    pub live: Option<GenerationId>,
    /// The inbound generation of the partition, with the ownership that names it.
    pub inbound: Option<(Ownership, GenerationId)>,
    /// An id for a new generation: the next number and a random nonce.
    pub fresh: GenerationId,
}

#[doc(hidden)]
#[deprecated(note = "use OfferContext")]
pub use OfferContext as Situation;

/// Where items are merged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MergeTarget {
    /// Into the live vnodes, in their turns, which mark keys as dirty like other changes.
    Live,
    /// Into the existing inbound generation.
    Inbound,
    /// Into a new inbound generation, named by the ownership in the record.
    NewInbound,
}

#[doc(hidden)]
#[deprecated(note = "use MergeTarget")]
pub use MergeTarget as Into;

/// The decision about an offer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OfferDecision {
    /// Refuse it.
    Refuse(Refusal),
    /// Accept it.
    Accept {
        /// The first record to store; see [`Receiving::begin`].
        record: Inbound,
        /// Where to merge the items.
        into: MergeTarget,
        /// First pass [`super::SendingEvent::OfferFromReceiver`] to the transfer that runs in the other direction, and
        /// wait for its end: two nodes must never both drop data because of each other's confirmation.
        ends_outgoing: bool,
    },
}

#[doc(hidden)]
#[deprecated(note = "use OfferDecision")]
pub use OfferDecision as Judgement;

/// Decides about an offer. Changes nothing.
pub fn judge(offer: &Offer, at: &OfferContext<'_>) -> OfferDecision {
    match refusal(offer, at) {
        Some(refusal) => OfferDecision::Refuse(refusal),
        None => accept(offer, at),
    }
}

fn refusal(offer: &Offer, at: &OfferContext<'_>) -> Option<Refusal> {
    let place = usize::from(offer.partition.0);
    let Some(ours) = at.state.ownership().get(place).copied() else {
        return Some(Refusal::Impossible(format!("the ring has no partition {}", offer.partition)));
    };
    if at.from == at.me {
        return Some(Refusal::Impossible("a node does not send to itself".into()));
    }
    if at.stopping {
        return Some(Refusal::Stopping);
    }

    match offer.kind {
        Kind::Ownership => {
            let here = at.state.target().key();
            let target = at.state.target().owners().get(place);
            if offer.possession > ours || offer.target > here {
                return Some(Refusal::Behind);
            }
            if offer.possession < ours || offer.possession.holder != at.from {
                return Some(Refusal::NotHolder(ours));
            }
            if offer.target < here || target != Some(&at.me) {
                return Some(Refusal::NotHeir(here));
            }
            if offer.begun.is_none_or(|begun| begun.node != at.from) {
                let text = "an offer of ownership has to name the session of the sender's in which it began";
                return Some(Refusal::Impossible(text.into()));
            }
            if at.has_hints || at.outgoing != Outgoing::None {
                return Some(Refusal::Crossed);
            }
        }
        Kind::Hinted | Kind::Repair { .. } => {
            if ours.holder != at.me {
                return Some(if offer.possession > ours {
                    Refusal::Behind
                } else {
                    Refusal::NotHolder(ours)
                });
            }
            if at.live.is_none() {
                return Some(Refusal::Behind);
            }
            if at.outgoing == Outgoing::Bound && offer.kind == Kind::Hinted {
                return Some(Refusal::Crossed);
            }
        }
    }

    if let Some(missing) = offer.services.iter().find(|service| !at.services.contains(*service)) {
        return Some(Refusal::NoService(missing.clone()));
    }
    if at.paused {
        return Some(Refusal::Paused);
    }
    (at.running >= at.limit).then_some(Refusal::Busy { limit: at.limit })
}

fn accept(offer: &Offer, at: &OfferContext<'_>) -> OfferDecision {
    let known = at.inbound.filter(|(ownership, _)| *ownership == offer.possession);
    let (into, generation) = match (offer.kind, known, at.live) {
        (Kind::Ownership, Some((_, generation)), _) => (MergeTarget::Inbound, generation),
        (Kind::Ownership, None, _) => (MergeTarget::NewInbound, at.fresh),
        (_, _, live) => (MergeTarget::Live, live.unwrap_or(at.fresh)),
    };

    let same = at.record.filter(|record| {
        record.kind == offer.kind
            && record.source == offer.generation
            && record.services == offer.services
            && record.begun == offer.begun
            && record.generation == generation
    });
    let taken = at.record.is_some_and(|record| {
        record.inherited && record.source == offer.generation && Some(record.generation) == offer.bequeathed
    });
    let position = match same {
        _ if taken && offer.kind == Kind::Hinted => Position::End,
        Some(record) => record.position.clone(),
        None => Position::Start,
    };

    let record = Inbound {
        sender: at.from,
        kind: offer.kind,
        source: offer.generation,
        services: offer.services.clone(),
        begun: offer.begun,
        possession: offer.possession,
        generation,
        position,
        inherited: false,
    };
    let ends_outgoing = offer.kind == Kind::Hinted
        && at.outgoing == Outgoing::Revocable
        && !planted(Mutant::IgnoreHeirsOffer);
    OfferDecision::Accept { record, into, ends_outgoing }
}

/// What to do with an inbound generation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InboundAction {
    /// Continue to collect data in it.
    Keep,
    /// This node holds the partition now: make it the live generation, and merge hinted data that is here into it.
    Inherit,
    /// It has become hinted data: mark the partition as hinted, end the session that fills the generation, and offer it
    /// like other hinted data. The sender of that session will not resume into it.
    Seal,
}

#[doc(hidden)]
#[deprecated(note = "use InboundAction")]
pub use InboundAction as Fate;

/// Decides about an inbound generation that is named by `inbound`. To be called at start and whenever the cluster state
/// changes, before anything else is done about the new state.
pub fn fate_of(inbound: Ownership, me: NodeId, partition: Partition, state: &ClusterState) -> InboundAction {
    let place = usize::from(partition.0);
    let ours = state.ownership().get(place).copied();
    let is_target = state.target().owners().get(place) == Some(&me);
    match ours {
        Some(ours) if ours.holder == me && ours > inbound => InboundAction::Inherit,
        Some(ours) if ours == inbound && is_target => InboundAction::Keep,
        _ => InboundAction::Seal,
    }
}

/// Events for the receiving end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReceivingEvent {
    /// A message of the sender.
    Said(SenderSays),
    /// All batches up to this one, and their record, are merged and synced.
    Stored {
        /// The number of the batch.
        sequence: u64,
        /// How many items were unreadable and skipped, since the last such event.
        unreadable: u64,
    },
    /// Whether this node now holds the partition with the generation that [`ReceivingEffect::Inherit`] named, and that
    /// is synced.
    Inherited(bool),
    /// The cluster state has changed: [`fate_of`] seals the generation, or hinted data no longer belongs here.
    Moved,
    /// The transfer must end.
    Cancel(CancelReason),
    /// An operation of this node failed.
    Failed(String),
    /// A part of a large batch or a sign of life was received.
    Moving,
    /// The connection was closed.
    CutOff,
    /// Time has passed; see [`Receiving::wake_at_ms`].
    Tick,
}

/// What the caller must do, in this order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReceivingEffect {
    /// Send this message to the sender.
    Send(ReceiverSays),
    /// Replace the stored record for this partition and sender. It need not be synced.
    Keep(Inbound),
    /// Merge the items, write the record (with the last items, or after them), then sync. In order; several can share a
    /// sync. Answered by `Stored`. An empty batch with number 0 requests only the sync.
    Store {
        /// The items.
        batch: Batch,
        /// The record that includes them; `None` if it does not change.
        record: Option<Inbound>,
    },
    /// The sender has passed the partition on with this ownership, and the generation has all data. Get a cluster state
    /// with that ownership (ownership is never taken over without the target), make the generation the live one, store
    /// the record, and sync. Answered by `Inherited`.
    Inherit {
        /// The ownership of the new owner.
        possession: Ownership,
        /// The record, marked as taken over.
        record: Inbound,
        /// Whether the replica was complete at the sender.
        complete: bool,
    },
    /// The transfer has ended. The sender closes the connection; its slot is free at once.
    Close(ReceivingOutcome),
}

/// The result of a transfer at the receiver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReceivingOutcome {
    /// All data is here.
    Completed,
    /// One of the two nodes cancelled it.
    Cancelled(CancelReason),
    /// The connection was closed.
    CutOff,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The data of an earlier session is being synced before the offer is accepted.
    Syncing,
    Taking,
    /// All batches were sent; their number.
    Done(u64),
    Flipped {
        batches: u64,
        ownership: Ownership,
        complete: bool,
    },
    Inheriting,
    Ended,
}

/// The state machine of the receiver in one session of a transfer.
#[derive(Clone, Debug)]
pub struct Receiving {
    session: SessionId,
    record: Inbound,
    window: u16,
    phase: Phase,
    received: u64,
    stored: u64,
    unreadable: u64,
    heard_ms: u64,
    /// The amounts of batches that are not synced yet, from number `stored` + 1.
    pending: std::collections::VecDeque<Amount>,
    progress: Progress,
}

impl Receiving {
    /// Begins a transfer whose offer was accepted, and returns the first effects. If it resumes, the first step is a
    /// sync: the earlier session may have ended between its last merge and the sync, and if no data is left to be sent,
    /// nothing else would ensure a sync before the sender drops it (found by model checking).
    pub fn begin(
        session: SessionId,
        record: Inbound,
        window: u16,
        estimate: Amount,
        now_ms: u64,
    ) -> (Self, Vec<ReceivingEffect>) {
        let window = window.clamp(1, WINDOW_BATCHES_MAX);
        let resumed = record.position != Position::Start;
        let mut receiving = Self {
            session,
            record,
            window,
            phase: Phase::Syncing,
            received: 0,
            stored: 0,
            unreadable: 0,
            heard_ms: now_ms,
            pending: std::collections::VecDeque::new(),
            progress: Progress::new(now_ms, estimate),
        };
        let mut effects = vec![ReceivingEffect::Keep(receiving.record.clone())];
        if resumed {
            effects.push(ReceivingEffect::Store { batch: Batch::of(0, 0, &[], None), record: None });
        } else {
            effects.push(receiving.accept());
        }
        (receiving, effects)
    }

    fn accept(&mut self) -> ReceivingEffect {
        self.phase = Phase::Taking;
        let Inbound { generation, position, .. } = &self.record;
        let generation = *generation;
        let resume = position.clone();
        ReceivingEffect::Send(ReceiverSays::Accept { generation, resume, window: self.window })
    }

    /// The session.
    pub fn session(&self) -> SessionId {
        self.session
    }

    /// The current record.
    pub fn record(&self) -> &Inbound {
        &self.record
    }

    /// The progress.
    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Whether the transfer has ended.
    pub fn is_ended(&self) -> bool {
        self.phase == Phase::Ended
    }

    /// The latest time for the next [`ReceivingEvent::Tick`].
    pub fn wake_at_ms(&self) -> Option<u64> {
        (self.phase != Phase::Ended).then(|| self.heard_ms.saturating_add(SILENCE_MS))
    }

    /// Processes an event. There are no more effects after [`ReceivingEffect::Close`].
    pub fn on(&mut self, now_ms: u64, event: ReceivingEvent) -> Vec<ReceivingEffect> {
        if self.phase == Phase::Ended {
            return Vec::new();
        }

        match event {
            ReceivingEvent::Said(says) => {
                self.heard_ms = now_ms;
                self.on_message(says)
            }
            ReceivingEvent::Moving => {
                self.heard_ms = now_ms;
                Vec::new()
            }
            ReceivingEvent::Stored { .. } if self.phase == Phase::Syncing => {
                self.heard_ms = now_ms;
                vec![self.accept()]
            }
            ReceivingEvent::Stored { sequence, unreadable } => self.on_stored(now_ms, sequence, unreadable),
            ReceivingEvent::Inherited(taken) if self.phase == Phase::Inheriting => {
                let generation = self.record.generation;
                let (says, outcome) = if taken {
                    (ReceiverSays::Taken { generation }, ReceivingOutcome::Completed)
                } else {
                    (ReceiverSays::Gone, ReceivingOutcome::Cancelled(CancelReason::Moved))
                };
                let mut effects = vec![ReceivingEffect::Send(says)];
                effects.extend(self.close(outcome));
                effects
            }
            // The generation in the flip is being taken over, or found to be missing. The sender is told that result
            // instead.
            ReceivingEvent::Moved if matches!(self.phase, Phase::Inheriting | Phase::Flipped { .. }) => {
                Vec::new()
            }
            ReceivingEvent::Moved => self.cancel(CancelReason::Moved),
            ReceivingEvent::Cancel(reason) => self.cancel(reason),
            ReceivingEvent::Failed(text) => self.cancel(CancelReason::failed(text)),
            ReceivingEvent::CutOff => self.close(ReceivingOutcome::CutOff),
            ReceivingEvent::Tick if now_ms >= self.heard_ms.saturating_add(SILENCE_MS) => {
                self.cancel(CancelReason::Timeout)
            }
            _ => Vec::new(),
        }
    }

    fn on_message(&mut self, says: SenderSays) -> Vec<ReceivingEffect> {
        match (says, self.phase) {
            (SenderSays::Batch(batch), Phase::Taking) => self.take(batch),
            (SenderSays::Done { batches }, Phase::Taking) if self.record.kind != Kind::Ownership => {
                self.phase = Phase::Done(batches);
                self.ended_by_sender(batches)
            }
            (SenderSays::Flip { batches, possession: ownership, generation, complete }, Phase::Taking)
                if self.record.kind == Kind::Ownership =>
            {
                if generation != self.record.generation {
                    return self
                        .cancel(CancelReason::failed("a flip for a generation that was not accepted"));
                }
                self.phase = Phase::Flipped { batches, ownership, complete };
                self.ended_by_sender(batches)
            }
            (SenderSays::Cancel(reason), _) => self.close(ReceivingOutcome::Cancelled(reason)),
            _ => self.cancel(CancelReason::failed("a message that is out of place")),
        }
    }

    fn take(&mut self, batch: Batch) -> Vec<ReceivingEffect> {
        if batch.sequence != self.received + 1 {
            return self.cancel(CancelReason::failed("a batch is missing or came twice"));
        }
        if self.received - self.stored >= u64::from(self.window) {
            return self.cancel(CancelReason::failed("more batches than the window allows"));
        }
        let streams = self.record.services.len();
        let beyond = matches!(&batch.position, Some(Position::After(p)) if usize::from(p.stream) >= streams);
        if beyond || (usize::from(batch.stream) >= streams && !batch.lengths.is_empty()) {
            return self.cancel(CancelReason::failed("a service that was not offered"));
        }

        self.received += 1;
        self.pending.push_back(Amount { items: batch.lengths.len() as u64, bytes: batch.items.len() as u64 });
        let record = batch.position.clone().map(|position| {
            // The sender's position is used even if it is lower than before, because the sender may have begun anew.
            self.record.position = position;
            self.record.clone()
        });
        vec![ReceivingEffect::Store { batch, record }]
    }

    fn on_stored(&mut self, now_ms: u64, sequence: u64, unreadable: u64) -> Vec<ReceivingEffect> {
        self.heard_ms = now_ms;
        self.unreadable += unreadable;
        self.progress.unreadable = self.unreadable;

        debug_assert!(
            self.stored + self.pending.len() as u64 == self.received,
            "a batch is stored or pending"
        );
        let mut amount = Amount::default();
        while self.stored < sequence.min(self.received) {
            self.stored += 1;
            amount.add(self.pending.pop_front().unwrap_or_default());
        }
        self.progress.sent.add(amount);
        self.progress.moved(now_ms, amount);

        let ack = ReceiverSays::Ack { sequence: self.stored, unreadable: self.unreadable };
        let mut effects = vec![ReceivingEffect::Send(ack)];
        effects.extend(self.conclude());
        effects
    }

    fn ended_by_sender(&mut self, batches: u64) -> Vec<ReceivingEffect> {
        if batches != self.received {
            return self.cancel(CancelReason::failed("not as many batches as the sender says"));
        }
        self.conclude()
    }

    /// Finishes the transfer if all batches were sent and synced.
    fn conclude(&mut self) -> Vec<ReceivingEffect> {
        match self.phase {
            Phase::Done(batches) if self.stored == batches => {
                let generation = self.record.generation;
                let mut effects = vec![ReceivingEffect::Send(ReceiverSays::Confirmed { generation })];
                effects.extend(self.close(ReceivingOutcome::Completed));
                effects
            }
            Phase::Flipped { batches, ownership, complete } if self.stored == batches => {
                self.phase = Phase::Inheriting;
                self.record.inherited = true;
                vec![ReceivingEffect::Inherit {
                    possession: ownership,
                    record: self.record.clone(),
                    complete,
                }]
            }
            _ => Vec::new(),
        }
    }

    fn cancel(&mut self, reason: CancelReason) -> Vec<ReceivingEffect> {
        let mut effects = vec![ReceivingEffect::Send(ReceiverSays::Cancel(reason.clone()))];
        effects.extend(self.close(ReceivingOutcome::Cancelled(reason)));
        effects
    }

    fn close(&mut self, outcome: ReceivingOutcome) -> Vec<ReceivingEffect> {
        self.phase = Phase::Ended;
        vec![ReceivingEffect::Close(outcome)]
    }
}
