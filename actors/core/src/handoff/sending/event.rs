//! Input and output of the sending end: the plan, the record that outlives a session, events and effects. No decisions
//! are made here. What each effect requires of the caller is documented here, and is part of the protocol.

use crate::cluster::membership::{Ownership, TargetKey};
use crate::handoff::dirty::Change;
use crate::handoff::message::{
    CancelReason, GenerationId, Kind, Position, ReceiverSays, Refusal, SenderSays, SessionId,
};
use crate::handoff::progress::Amount;
use crate::ids::{NodeId, Partition};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The source's record of an ownership transfer. It exists from the beginning of the transfer to its end, whether or
/// not a session is running. During that time every change of the partition marks its key
/// ([`crate::handoff::DirtyKeys`]).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Outbound {
    /// The ownership of the source when the transfer began.
    pub possession: Ownership,
    /// The new owner.
    pub heir: NodeId,
    /// The source's generation.
    pub source: GenerationId,
    /// The receiver's generation.
    pub receiver: GenerationId,
    /// The services in the offer, to which places refer by index.
    pub services: Vec<String>,
    /// The session that began the transfer.
    pub begun: SessionId,
}

impl Outbound {
    /// For a record that was stored before a flip ([`SendingEffect::Flip`]): returns the new owner's generation if
    /// ownership was passed on, according to the ownership `now`. After a start such a source generation must be sealed
    /// before anything is merged into it, because the seal of the flip may not have been synced.
    pub fn passed_on(&self, now: Ownership) -> Option<GenerationId> {
        let then = self.possession;
        // Only the holder raises the hop. A forced change raises the fence, and says nothing about this record.
        (now.fence == then.fence && now.hop > then.hop).then_some(self.receiver)
    }
}

/// The parameters of a transfer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SendingPlan {
    /// A new session id.
    pub session: SessionId,
    /// The receiver.
    pub to: NodeId,
    /// The purpose.
    pub kind: Kind,
    /// The partition that the data is for.
    pub partition: Partition,
    /// The partition's ownership.
    pub possession: Ownership,
    /// The target that the transfer follows.
    pub target: TargetKey,
    /// The generation. For hinted data the oldest one that is not sealed for another purpose.
    pub generation: GenerationId,
    /// For hinted data: whether the generation is already sealed.
    pub sealed: bool,
    /// The services that have data, ascending.
    pub services: Vec<String>,
    /// The approximate amount of data.
    pub estimate: Amount,
    /// For ownership: the record on disk of an earlier session.
    pub outbound: Option<Outbound>,
    /// See [`crate::handoff::Offer::bequeathed`].
    pub bequeathed: Option<GenerationId>,
    /// The rate limit in bytes per second; `None` for no limit.
    pub bytes_per_second: Option<u64>,
}

/// Events for the sending end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SendingEvent {
    /// A message of the receiver.
    Said(ReceiverSays),
    /// The generation is sealed, and nothing more is merged into it.
    Sealed {
        /// The generation.
        generation: GenerationId,
        /// The services that have data in it, ascending.
        services: Vec<String>,
        /// The amount of data.
        estimate: Amount,
    },
    /// The record is stored, and from now on every change is marked. Scans return everything that existed before.
    Marking {
        /// The number of dirty keys by service.
        waiting: BTreeMap<u8, usize>,
    },
    /// The next items of the fold, all of one service.
    Scanned {
        /// The service.
        stream: u8,
        /// The encoded items.
        items: Vec<Bytes>,
        /// The position of the fold after them.
        position: Position,
        /// How many items were unreadable and skipped.
        unreadable: u64,
    },
    /// Dirty keys with the present items of the vnode.
    Fetched {
        /// The service.
        stream: u8,
        /// The encoded items. There are fewer than keys if items were removed.
        items: Vec<Bytes>,
        /// The keys, each with the change up to which it was read.
        keys: Vec<(Vec<u8>, Change)>,
        /// The number of dirty keys of this service that are not read yet.
        waiting: usize,
    },
    /// Keys of a service have become dirty. This is only a hint; the numbers in [`SendingEvent::Frozen`] are decisive.
    Dirty {
        /// The service.
        stream: u8,
        /// The number of dirty keys that are not read yet.
        waiting: usize,
    },
    /// See [`crate::handoff::Marked::TooMany`]: the dirty keys and the record were removed.
    MarksLost,
    /// All vnodes of the partition hold back requests that would change it.
    Frozen {
        /// The number of dirty keys that are not read yet, by service.
        waiting: BTreeMap<u8, usize>,
    },
    /// A vnode could not hold back requests, so none does.
    NotFrozen,
    /// The new ownership, if it was passed on and stored. `None` if it was not, and will not be because of this effect.
    Flipped(Option<Flip>),
    /// The generation was dropped.
    Dropped,
    /// The receiver offers this partition from this generation of its own.
    OfferFromReceiver(GenerationId),
    /// The transfer must end.
    Cancel(CancelReason),
    /// An operation of this node failed. The last effect was not carried out.
    Failed(String),
    /// The connection has sent a part of a large batch. So the receiver is alive, but cannot acknowledge yet.
    Moving,
    /// The connection was closed.
    CutOff,
    /// Time has passed; see [`super::Sending::wake_at_ms`].
    Tick,
}

/// Ownership after it was passed on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Flip {
    /// The ownership of the new owner.
    pub possession: Ownership,
    /// Whether this node's replica was complete.
    pub complete: bool,
}

/// What the caller must do, in this order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SendingEffect {
    /// Send this message to the receiver.
    Send(SenderSays),
    /// Begin the partition's next generation, so that this one no longer changes, and sync that. If a crash could undo
    /// the seal, writes could be merged into a generation whose progress the receiver has already recorded.
    /// Answered by `Sealed`.
    Seal,
    /// Store this record, drop all dirty keys if `anew` is true, mark every change from now on, and begin a session of
    /// the dirty keys ([`crate::handoff::DirtyKeys::begin_session`]), all in one turn of each vnode. That turn also
    /// takes the snapshot for scans. Answered by `Marking`.
    Mark {
        /// The record.
        outbound: Outbound,
        /// Whether existing dirty keys are invalid.
        anew: bool,
    },
    /// Continue the fold. Answered by `Scanned`.
    Scan {
        /// Start after this position.
        after: Position,
        /// The maximum number of items.
        items_max: usize,
        /// The maximum size; a single item may exceed it.
        bytes_max: usize,
    },
    /// Read dirty keys in a turn. Answered by `Fetched`.
    Fetch {
        /// The service.
        stream: u8,
        /// The maximum number of items.
        items_max: usize,
        /// The maximum size; a single item may exceed it.
        bytes_max: usize,
    },
    /// The receiver has these keys. Call [`crate::handoff::DirtyKeys::acknowledged`], and remove the dirty keys that
    /// are clean now.
    Clean {
        /// The service.
        stream: u8,
        /// The keys.
        keys: Vec<(Vec<u8>, Change)>,
    },
    /// Remove the record and all dirty keys, and stop marking changes.
    Forget,
    /// Hold back everything that would change the partition, at all its vnodes: requests, and also merges of other data
    /// (hinted data of a third node, repairs, local hints). Answered by `Frozen` or `NotFrozen`.
    Freeze,
    /// Let requests continue after a freeze.
    Thaw,
    /// First store, synced, that this generation will be passed on to that of the receiver. Then pass on ownership,
    /// provided that it has not changed, that the target is still this new owner, and that the new owner is up. Store
    /// that, and seal the generation. Answered by `Flipped`.
    Flip(Outbound),
    /// Drop this generation with its record and dirty keys. Answered by `Dropped`.
    Drop(GenerationId),
    /// The transfer has ended: close the connection, and free its slot.
    Close(Outcome),
}

/// The result of a transfer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The receiver has all data, and it was dropped here if it was no longer needed.
    Completed,
    /// The receiver refused the offer.
    Refused(Refusal),
    /// One of the two nodes cancelled it.
    Cancelled(CancelReason),
    /// The connection was closed. The transfer can be resumed.
    CutOff,
    /// Ownership was passed on, but the new owner has not confirmed that it has all data. The generation is kept, and
    /// offered as hinted data.
    Untold,
}
