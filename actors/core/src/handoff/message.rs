//! The messages between the two ends of a transfer, which has a connection of its own, and their encoding. This module
//! defines which messages are valid. All input is checked against limits before it is used. Checksums are part of the
//! frames ([`crate::wire::frame`]).
//!
//! The order of a transfer: offer → accept or refuse → batches within the window ⇄ acknowledgements → done or flip →
//! confirmed or taken. Each end may cancel at any time.

use super::progress::Amount;
use crate::cluster::membership::{Ownership, TargetKey};
use crate::ids::{Boot, Generation, NodeId, Partition};
use crate::limits::{
    BATCH_BYTES_MAX, BATCH_ITEMS_MAX, REASON_BYTES_MAX, SERVICE_NAME_BYTES_MAX, STORE_KEY_BYTES_MAX,
    STORE_VALUE_BYTES_MAX, TRANSFER_SERVICES_MAX, WINDOW_BATCHES_MAX,
};
use crate::wire::{WireError, codec};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Identifies a generation of a partition's data on a node. The number alone is not enough: a node whose disk was wiped
/// counts from 0 again, and messages about an older generation 3 must not match the new one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct GenerationId {
    /// The number in the names of the keyspaces.
    pub number: Generation,
    /// A random number, stored when the generation began.
    pub mark: u64,
}

/// Identifies one session of a transfer. Named by the sender.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SessionId {
    /// The sending node, since a receiver has sessions with several.
    pub node: NodeId,
    /// The boot number of the sending node.
    pub boot: Boot,
    /// The number of the session within that run.
    pub number: u64,
}

/// The position of an item in a transfer: services in the order of the offer, and within each the items in key order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Place {
    /// The index of the service in the offer.
    pub stream: u8,
    /// The item's key.
    pub key: Vec<u8>,
}

/// The progress of a transfer through the items.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Position {
    /// Nothing is transferred yet.
    Start,
    /// Everything up to and including this place.
    After(Place),
    /// Everything that existed when the transfer began.
    End,
}

/// The purpose of a transfer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Kind {
    /// A node that is not the holder sends the holder its hinted data.
    Hinted,
    /// The holder sends its new owner all data, then passes ownership.
    Ownership,
    /// A complete replica of a neighbouring partition sends a holder the items that both should have.
    Repair {
        /// The sender's partition.
        source: Partition,
    },
}

/// A sender's offer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Offer {
    /// The purpose.
    pub kind: Kind,
    /// The partition that the data is for.
    pub partition: Partition,
    /// The partition's ownership as known to the sender.
    pub possession: Ownership,
    /// The target that the sender follows. Without it the receiver could know an older target, and pass ownership back.
    pub target: TargetKey,
    /// The generation that is sent.
    pub generation: GenerationId,
    /// The services that have data, ascending.
    pub services: Vec<String>,
    /// Only for ownership: the session in which the sender began to mark changes. If the receiver's data is from an
    /// earlier one, it starts from zero, because changes before this session were not marked.
    pub begun: Option<SessionId>,
    /// The approximate amount of data.
    pub estimate: Amount,
    /// Set if ownership was already passed to the receiver for this generation of the *receiver*, and only its
    /// confirmation is missing. If the receiver has taken it, nothing needs to be sent.
    pub bequeathed: Option<GenerationId>,
}

/// Items of one service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    /// The number of the batch in its session, from 1 without gaps.
    pub sequence: u64,
    /// The index of the service in the offer.
    pub stream: u8,
    /// The length of each item in bytes.
    pub lengths: Vec<u32>,
    /// The encoded items, one after the other.
    pub items: Bytes,
    /// The position that is reached with this batch. `None` for items that changed after they were sent.
    pub position: Option<Position>,
}

/// Why a transfer was cancelled.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CancelReason {
    /// The receiver offers the same partition.
    Crossed,
    /// The partition is, or must go, somewhere else.
    Moved,
    /// An operator paused transfers or lowered the limit.
    Paused,
    /// The node is stopping.
    Stopping,
    /// The data of earlier sessions cannot be used (too many keys have changed since, or the receiver has another
    /// generation), so the transfer begins anew.
    Anew,
    /// Nothing was received in time.
    Timeout,
    /// A message was invalid, or a store failed.
    Failed(String),
}

/// Why an offer was refused. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The receiver does not hold the partition.
    #[error("it is held elsewhere")]
    NotHolder(Ownership),
    /// The receiver is not the partition's target, or knows another target.
    #[error("the receiver is not its new owner by the target it knows")]
    NotHeir(TargetKey),
    /// The receiver has an older cluster state than the sender. The offer can be repeated later.
    #[error("the receiver has to learn the cluster's state first")]
    Behind,
    /// The limit of incoming transfers is reached.
    #[error("{limit} transfers come in already, the limit")]
    Busy {
        /// The limit.
        limit: u32,
    },
    /// Incoming transfers are paused.
    #[error("transfers in are paused")]
    Paused,
    /// The receiver is stopping.
    #[error("the receiver stops")]
    Stopping,
    /// The receiver has data of the partition for the sender, which must be transferred first.
    #[error("the receiver has something of this partition for the sender first")]
    Crossed,
    /// The receiver does not run this service.
    #[error("service {0} does not run there")]
    NoService(String),
    /// The offer is invalid.
    #[error("{0}")]
    Impossible(String),
}

/// Messages of the sender.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SenderSays {
    /// See [`Offer`].
    Offer(Offer),
    /// See [`Batch`].
    Batch(Batch),
    /// All batches were sent.
    Done {
        /// The number of the last batch.
        batches: u64,
    },
    /// Ownership was passed to the receiver, and its generation of this session has all data.
    Flip {
        /// The number of the last batch.
        batches: u64,
        /// The new ownership, which the sender has stored.
        possession: Ownership,
        /// The receiver's generation that has all data.
        generation: GenerationId,
        /// Whether the sender's replica was complete.
        complete: bool,
    },
    /// Ends the transfer.
    Cancel(CancelReason),
}

/// Messages of the receiver.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReceiverSays {
    /// Accepts the offer.
    Accept {
        /// The receiver's generation for the data.
        generation: GenerationId,
        /// Where to begin. Any value but `Start` means that an earlier session between the same two generations got
        /// this far, and that the data is synced.
        resume: Position,
        /// How many batches may be unacknowledged.
        window: u16,
    },
    /// Refuses the offer.
    Refuse(Refusal),
    /// All batches up to this one are synced.
    Ack {
        /// The number of the batch.
        sequence: u64,
        /// How many items in all batches so far were unreadable and skipped.
        unreadable: u64,
    },
    /// All data that was sent is synced.
    Confirmed {
        /// The receiver's generation.
        generation: GenerationId,
    },
    /// The receiver now holds the partition, with the data of this generation.
    Taken {
        /// The receiver's generation.
        generation: GenerationId,
    },
    /// The receiver does not have the generation that was named in the flip.
    Gone,
    /// Ends the transfer.
    Cancel(CancelReason),
}

/// A message to the receiver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ForReceiver {
    /// The session.
    pub session: SessionId,
    /// The content.
    pub says: SenderSays,
}

/// A message to the sender.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForSender {
    /// The session.
    pub session: SessionId,
    /// The content.
    pub says: ReceiverSays,
}

/// Invalid input. Nothing was decoded, and the connection must be closed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MessageError {
    /// The input cannot be decoded.
    #[error("{0}")]
    Wire(#[from] WireError),
    /// A value exceeds its limit.
    #[error("{what} is {found}, at most {limit} is possible")]
    TooMuch {
        /// The kind of value.
        what: &'static str,
        /// The value.
        found: usize,
        /// The limit.
        limit: usize,
    },
    /// The fields contradict each other.
    #[error("{0}")]
    Unsound(&'static str),
}

/// A message of the sender without the items of a batch. These follow unencoded, because it would be slow to pass a
/// million small items through the codec byte by byte.
#[derive(Serialize, Deserialize)]
enum Head {
    Offer(Offer),
    Batch { sequence: u64, stream: u8, lengths: Vec<u32>, position: Option<Position> },
    Done { batches: u64 },
    Flip { batches: u64, ownership: Ownership, generation: GenerationId, complete: bool },
    Cancel(CancelReason),
}

/// The version of these messages, which is compared in the handshake.
pub const VERSION: u16 = 1;

fn at_most(what: &'static str, found: usize, limit: usize) -> Result<(), MessageError> {
    if found > limit { Err(MessageError::TooMuch { what, found, limit }) } else { Ok(()) }
}

impl Position {
    fn check(&self) -> Result<(), MessageError> {
        match self {
            Self::After(place) => {
                at_most("the key of a position in bytes", place.key.len(), STORE_KEY_BYTES_MAX)
            }
            Self::Start | Self::End => Ok(()),
        }
    }
}

impl CancelReason {
    fn check(&self) -> Result<(), MessageError> {
        match self {
            Self::Failed(text) => at_most("a reason in bytes", text.len(), REASON_BYTES_MAX),
            _ => Ok(()),
        }
    }

    /// A reason as text, truncated to what a message may have.
    pub fn failed(text: impl Into<String>) -> Self {
        let mut text = text.into();
        let end = (0..=REASON_BYTES_MAX.min(text.len())).rev().find(|end| text.is_char_boundary(*end));
        text.truncate(end.unwrap_or_default());
        Self::Failed(text)
    }
}

impl Offer {
    fn check(&self) -> Result<(), MessageError> {
        at_most("services in an offer", self.services.len(), TRANSFER_SERVICES_MAX)?;
        for name in &self.services {
            at_most("a service's name in bytes", name.len(), SERVICE_NAME_BYTES_MAX)?;
        }
        if !self.services.is_sorted_by(|a, b| a < b) {
            return Err(MessageError::Unsound("an offer's services are to ascend"));
        }
        Ok(())
    }
}

impl Batch {
    /// Makes a batch of items.
    pub fn of(sequence: u64, stream: u8, items: &[Bytes], position: Option<Position>) -> Self {
        // The length of an item fits, because it is limited like that of a stored value.
        let lengths = items.iter().map(|item| item.len() as u32).collect();
        let items = match items {
            [only] => only.clone(),
            many => many.concat().into(),
        };
        Self { sequence, stream, lengths, items, position }
    }

    /// The encoded items one by one.
    pub fn each(&self) -> impl Iterator<Item = Bytes> + '_ {
        let mut at = 0;
        self.lengths.iter().map(move |length| {
            let end = (at + *length as usize).min(self.items.len());
            let item = self.items.slice(at.min(end)..end);
            at = end;
            item
        })
    }

    /// Checks that the fields match and are within their limits.
    pub fn check(&self) -> Result<(), MessageError> {
        at_most("items in a batch", self.lengths.len(), BATCH_ITEMS_MAX)?;
        let bytes_max = if self.lengths.len() > 1 {
            BATCH_BYTES_MAX
        } else {
            STORE_VALUE_BYTES_MAX + STORE_KEY_BYTES_MAX
        };
        at_most("a batch in bytes", self.items.len(), bytes_max)?;
        if self.lengths.iter().map(|length| *length as usize).sum::<usize>() != self.items.len() {
            return Err(MessageError::Unsound("the lengths of a batch's items do not add up to its bytes"));
        }
        self.position.as_ref().map_or(Ok(()), Position::check)
    }
}

impl ForReceiver {
    /// Appends the encoded message. On an error `out` may have got a part.
    pub fn encode_into(&self, out: &mut Vec<u8>) -> Result<(), MessageError> {
        let mut tail = Bytes::new();
        let head = match self.says.clone() {
            SenderSays::Offer(offer) => Head::Offer(offer),
            SenderSays::Batch(Batch { sequence, stream, lengths, items, position }) => {
                tail = items;
                Head::Batch { sequence, stream, lengths, position }
            }
            SenderSays::Done { batches } => Head::Done { batches },
            SenderSays::Flip { batches, possession: ownership, generation, complete } => {
                Head::Flip { batches, ownership, generation, complete }
            }
            SenderSays::Cancel(reason) => Head::Cancel(reason),
        };
        codec::encode_into(&(self.session, head), out)?;
        out.extend_from_slice(&tail);
        Ok(())
    }

    /// Decodes the output of [`Self::encode_into`].
    pub fn decode(bytes: &Bytes) -> Result<Self, MessageError> {
        let ((session, head), read): ((SessionId, Head), usize) = codec::decode_front(bytes)?;
        let tail = bytes.slice(read.min(bytes.len())..);
        if !tail.is_empty() && !matches!(head, Head::Batch { .. }) {
            return Err(MessageError::Unsound("bytes follow a message that is no batch"));
        }
        let says = match head {
            Head::Offer(offer) => {
                offer.check()?;
                SenderSays::Offer(offer)
            }
            Head::Batch { sequence, stream, lengths, position } => {
                let batch = Batch { sequence, stream, lengths, items: tail, position };
                batch.check()?;
                SenderSays::Batch(batch)
            }
            Head::Done { batches } => SenderSays::Done { batches },
            Head::Flip { batches, ownership, generation, complete } => {
                SenderSays::Flip { batches, possession: ownership, generation, complete }
            }
            Head::Cancel(reason) => {
                reason.check()?;
                SenderSays::Cancel(reason)
            }
        };
        Ok(Self { session, says })
    }
}

impl ForSender {
    /// Appends the encoded message. On an error `out` may have got a part.
    pub fn encode_into(&self, out: &mut Vec<u8>) -> Result<(), MessageError> {
        Ok(codec::encode_into(self, out)?)
    }

    /// Decodes the output of [`Self::encode_into`].
    pub fn decode(bytes: &[u8]) -> Result<Self, MessageError> {
        let message: Self = codec::decode(bytes)?;
        match &message.says {
            ReceiverSays::Accept { resume, window, .. } => {
                resume.check()?;
                at_most("a window in batches", usize::from(*window), usize::from(WINDOW_BATCHES_MAX))?;
                if *window == 0 {
                    return Err(MessageError::Unsound("a window of no batches never ends"));
                }
            }
            ReceiverSays::Refuse(Refusal::NoService(text)) => {
                at_most("a service's name in bytes", text.len(), SERVICE_NAME_BYTES_MAX)?;
            }
            ReceiverSays::Refuse(Refusal::Impossible(text)) => {
                at_most("a reason in bytes", text.len(), REASON_BYTES_MAX)?;
            }
            ReceiverSays::Cancel(reason) => reason.check()?,
            _ => {}
        }
        Ok(message)
    }
}
