//! Incoming transfers: handles offers, which core's rule accepts or refuses, and the consequences of a new cluster
//! state for running transfers. This module decides which offer waits for which transfer. The receiver runs an accepted
//! transfer.

use super::{HandoffManager, ManagerMessage};
use crate::context::node_core::RingNotice;
use crate::handoff::receiver::{AcceptedTransfer, HandoffReceiver, ReceiverInput};
use crate::handoff::sender::SenderInput;
use crate::partition::switch;
use actix::{AsyncContext, Context, WrapFuture};
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::handoff::message::{ForReceiver, SenderSays};
use ringwork_core::handoff::receiving::{InboundAction, OfferContext, Outgoing, fate_of, judge};
use ringwork_core::handoff::{
    ForSender, GenerationId, Inbound, Kind, MergeTarget, Offer, OfferDecision, ReceiverSays, ReceivingEvent,
    Refusal, SendingEvent, SessionId,
};
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::wire::codec;
use ringwork_net::{TransferReader, TransferStream, TransferWriter};
use ringwork_platform::post::Postbox;
use ringwork_platform::spawner::spawn;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Time limit for the offer after a connection was accepted.
const OFFER_WITHIN: Duration = Duration::from_secs(10);
/// How long an offer waits for the end of a transfer in the other direction.
const CROSSED_WITHIN: Duration = Duration::from_secs(5);

/// An offer, with the connection that it arrived on.
pub(crate) struct Offered {
    from: NodeId,
    session: SessionId,
    offer: Offer,
    connection: (TransferReader, TransferWriter),
    /// The end of the time for which it may wait for a transfer in the other direction.
    until_ms: u64,
}

impl Offered {
    /// Whether that time is over.
    pub(super) fn is_late(&self, now_ms: u64) -> bool {
        now_ms >= self.until_ms
    }
}

/// An incoming transfer.
pub(super) struct IncomingTransfer {
    pub(super) postbox: Postbox<HandoffReceiver>,
    pub(super) partition: Partition,
    pub(super) from: NodeId,
    pub(super) kind: Kind,
    pub(super) generation: GenerationId,
    /// The size of a partition that is being received. Its room is not offered to another one.
    pub(super) promised_bytes: u64,
}

impl HandoffManager {
    /// Applies a new cluster state to generations that collect an ownership transfer.
    pub(super) fn settle_inbound(&mut self, state: &ClusterState) {
        let node = self.context.node.clone();
        for partition in self.generations().with_inbound() {
            let Some((named, generation)) = self.generations().held(partition).and_then(|held| held.inbound)
            else {
                continue;
            };

            match fate_of(named, node.id, partition, state) {
                InboundAction::Keep => {}
                InboundAction::Inherit => {
                    let node = node.clone();
                    let services = self.context.services.clone();
                    spawn(async move {
                        switch::take_over(&node, &services, partition).await;
                    });
                }
                InboundAction::Seal => {
                    node.strays.mark(partition);
                    self.generations().update(partition, |held| {
                        held.inbound = None;
                        held.sealed.insert(generation);
                    });
                    for coming in
                        self.coming.values().filter(|c| c.partition == partition && c.kind == Kind::Ownership)
                    {
                        coming.postbox.post_control(ReceiverInput(ReceivingEvent::Moved));
                    }
                    self.context.ring_manager.post_control(RingNotice::HintedChanged);
                }
            }
        }

        // Hints and repairs for a partition that another node holds now are no longer wanted here.
        for coming in self.coming.values().filter(|coming| coming.kind != Kind::Ownership) {
            if state.holder(coming.partition) != Some(node.id) {
                coming.postbox.post_control(ReceiverInput(ReceivingEvent::Moved));
            }
        }
    }

    pub(super) fn connected(&mut self, from: NodeId, stream: TransferStream, ctx: &mut Context<Self>) {
        let Some(me) = self.me.clone() else { return };
        let until_ms = self.now_ms() + CROSSED_WITHIN.as_millis() as u64;
        let offered = async move {
            let Ok((mut reader, writer)) = stream.split() else { return };
            let Ok(Ok(Some(body))) =
                tokio::time::timeout(OFFER_WITHIN, reader.read(OFFER_WITHIN, || ())).await
            else {
                return;
            };
            match ForReceiver::decode(&body) {
                Ok(ForReceiver { session, says: SenderSays::Offer(offer) }) if session.node == from => {
                    let connection = (reader, writer);
                    let offered = Offered { from, session, offer, connection, until_ms };
                    me.post_control(ManagerMessage::Offered(Box::new(offered)));
                }
                Ok(_) => tracing::warn!("a transfer did not begin with an offer; closed its connection"),
                Err(error) => tracing::warn!(%error, "cannot read the offer of a transfer"),
            }
        };
        ctx.spawn(offered.into_actor(self));
    }

    pub(super) fn offered(&mut self, offered: Box<Offered>) {
        let node = self.context.node.clone();
        let view = node.ring.load_full();
        let state = view.state().clone();
        self.settle_inbound(&state);

        let partition = offered.offer.partition;
        let sending = self.out.values().find(|out| out.partition == partition && out.to == offered.from);
        let outgoing = match sending {
            None => Outgoing::None,
            Some(out) if out.revocable.load(Ordering::SeqCst) => Outgoing::Revocable,
            Some(_) => Outgoing::Bound,
        };
        let held = self.generations().held(partition);
        let Ok(fresh) = self.generations().fresh(partition) else { return };
        let holds = state.holder(partition) == Some(node.id);
        let record = self.generations().inbound_record(partition, offered.from);

        // A new offer of the same sender replaces its previous one.
        let of_repair = |kind: Kind| matches!(kind, Kind::Repair { .. });
        let same = |coming: &IncomingTransfer| {
            let alike = of_repair(coming.kind) == of_repair(offered.offer.kind);
            coming.partition == partition && coming.from == offered.from && alike
        };
        let running = self.coming.values().filter(|coming| !same(coming)).count() as u32;

        let situation = OfferContext {
            me: node.id,
            from: offered.from,
            state: &state,
            services: &self.context.services.iter().map(|service| service.name().to_owned()).collect(),
            stopping: node.is_stopping(),
            paused: node.handoff.paused(),
            running,
            limit: node.handoff.limit(),
            outgoing,
            has_hints: self.hints(&state).contains(&partition),
            record: record.as_ref(),
            live: held.as_ref().filter(|_| holds).map(|held| held.live),
            inbound: held.as_ref().and_then(|held| held.inbound),
            fresh,
        };

        match judge(&offered.offer, &situation) {
            OfferDecision::Refuse(refusal) => {
                if refusal == Refusal::Behind {
                    let _ = self.context.ring_manager.post(RingNotice::Heard(offered.offer.possession));
                }
                refuse(*offered, refusal);
            }
            OfferDecision::Accept { ends_outgoing: true, .. } => {
                if let Some(out) = sending {
                    let event = SendingEvent::OfferFromReceiver(offered.offer.generation);
                    out.postbox.post_control(SenderInput(event));
                }
                self.judge_later(*offered);
            }
            OfferDecision::Accept { .. } if self.coming.values().any(same) => {
                // Only one session at a time may write into a generation, so the old one has to end first.
                for coming in self.coming.values().filter(|coming| same(coming)) {
                    coming.postbox.post_control(ReceiverInput(ReceivingEvent::CutOff));
                }
                self.judge_later(*offered);
            }
            OfferDecision::Accept { record, into, ends_outgoing: false } => {
                match self.admit(&offered.offer, into) {
                    Ok(()) => self.accept(*offered, record, into),
                    Err(why) => refuse(*offered, Refusal::Impossible(why)),
                }
            }
        }
    }

    /// Keeps an offer until the transfer that is in its way has ended.
    fn judge_later(&mut self, offered: Offered) {
        if offered.is_late(self.now_ms()) {
            return refuse(offered, Refusal::Crossed);
        }
        self.crossed.push(offered);
    }

    fn accept(&mut self, offered: Offered, record: Inbound, into: MergeTarget) {
        let partition = offered.offer.partition;
        if into == MergeTarget::NewInbound {
            let ownership = record.possession;
            let generation = record.generation;
            self.generations().update(partition, |held| {
                // A generation for an older ownership that still exists was not sealed. No data is lost if it
                // is sealed now.
                if let Some((_, old)) = held.inbound.replace((ownership, generation)) {
                    held.sealed.insert(old);
                }
                held.next.0 = held.next.0.max(generation.number.0 + 1);
            });
        }

        let Offered { from, session, offer, connection: (reader, writer), .. } = offered;
        let kind = offer.kind;
        let generation = record.generation;
        let promised_bytes = if into == MergeTarget::NewInbound { offer.estimate.bytes } else { 0 };
        let accepted = AcceptedTransfer { session, record, into, partition, estimate: offer.estimate };
        let Some(me) = self.me.clone() else { return };
        let postbox = HandoffReceiver::start(self.context.clone(), me, accepted, reader, writer);
        self.coming
            .insert(session, IncomingTransfer { postbox, partition, from, kind, generation, promised_bytes });
    }

    pub(super) fn judge_crossed(&mut self) {
        for offered in std::mem::take(&mut self.crossed) {
            self.offered(Box::new(offered));
        }
    }
}

fn refuse(offered: Offered, refusal: Refusal) {
    let Offered { session, connection: (reader, mut writer), .. } = offered;
    spawn(async move {
        let told = ForSender { session, says: ReceiverSays::Refuse(refusal) };
        let encode = |out: &mut Vec<u8>| codec::encode_into(&told, out);
        if writer.write(OFFER_WITHIN, encode, || ()).await.is_ok() {
            let _ = writer.close().await;
        }
        // Keep the connection open until the other node has read the reply.
        let mut reader = reader;
        let _ = tokio::time::timeout(OFFER_WITHIN, reader.read(OFFER_WITHIN, || ())).await;
    });
}
