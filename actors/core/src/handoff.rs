//! Handoff: the transfer of data to the node where it belongs. A node keeps the data of a partition in *generations*,
//! each with one keyspace for every service. A transfer sends one generation with all its services to another node. If
//! the data is no longer needed here, the sender then drops exactly that generation. There are three kinds: *hinted* (a
//! fallback sends the holder what it accepted for it), *ownership* (the holder sends its new owner all data, then
//! passes ownership) and *repair* (a complete replica sends a holder that lost its data what both should have). All of
//! them fold the items of a generation, send them, and merge them at the receiver.
//!
//! Everything here is a state machine: `(state, now, event) → effects`. It reads no store and knows no connection.
//!
//! Reading order: [`message`] (the messages), [`dirty`] (which keys have changed since they were sent), [`sending`] and
//! [`receiving`] (the two ends), [`schedule`] (which transfers run), [`repair`] (what a holder that lost its data asks
//! for), [`progress`] (how far a transfer is), `order` (which partitions move first).
//!
//! **Invariant:** nothing is dropped before another node has confirmed that it has the data on disk.
//!
//! **Invariant:** ownership passes only to a new owner that has all data, synced, in one generation.
//!
//! **Invariant:** two nodes never both drop data because of each other's confirmation: if a node that sends a partition
//! is offered the same partition by the receiver, it stops sending first.

pub mod dirty;
pub mod message;
#[doc(hidden)]
pub mod order;
pub mod progress;
pub mod receiving;
pub mod repair;
pub mod schedule;
pub mod sending;

pub use dirty::{DirtyKeys, Marked};
pub use message::{
    Batch, CancelReason, ForReceiver, ForSender, GenerationId, Kind, MessageError, Offer, Place, Position,
    ReceiverSays, Refusal, SenderSays, SessionId,
};
pub use progress::{Amount, Progress};
pub use receiving::{
    Inbound, MergeTarget, OfferContext, OfferDecision, Outgoing, Receiving, ReceivingEffect, ReceivingEvent,
};
pub use repair::{RepairAnswer, Repairs};
pub use schedule::{Schedule, ScheduleInput};
pub use sending::{Outbound, Outcome, Sending, SendingEffect, SendingEvent, SendingPlan};
#[doc(hidden)]
#[allow(deprecated)]
pub use {
    receiving::{Into, Judgement, Situation},
    schedule::Surroundings,
};

#[cfg(test)]
mod tests;
