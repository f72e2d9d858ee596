//! Divides large messages into frames and reassembles them. This module decides the frames of such a message, the order
//! in which several messages are sent, and which sequences of frames are refused. It does not know the meaning of a
//! message, nor any socket or clock.
//!
//! A message in parts begins with a `Large` frame. Its header has the message's own family, version, request id and
//! remaining time; its body has the message's kind (1 byte), its number in this direction of the connection (8) and its
//! length (4). `Part` frames follow, with the number in place of the request id, until all bytes are sent in order.
//! Frames of other messages may come in between. `Abandoned` ends a message early. Each frame has its own checksum and
//! connections keep the order, so the message needs none.
//!
//! An unfinished message takes only as much memory as was received. The limits for announced messages are the same on
//! both sides ([`PARTED_BYTES_MAX`], [`PARTED_MESSAGES_MAX`]), and exceeding them is an error.

use super::WireError;
use super::frame::{self, Frame, FrameHeader, FrameKind};
use crate::limits::{MESSAGE_BYTES_MAX, PART_BYTES, PARTED_BYTES_MAX, PARTED_MESSAGES_MAX};
use bytes::{Buf, Bytes};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Size of the body of a `Large` frame.
const ANNOUNCEMENT_BYTES: usize = 1 + 8 + 4;

/// Whether messages of this kind can be sent in parts.
fn travels_in_parts(kind: FrameKind) -> bool {
    matches!(kind, FrameKind::Request | FrameKind::Reply | FrameKind::OneWay)
}

/// An outgoing message in parts.
#[derive(Clone, Debug)]
struct OutgoingMessage {
    header: FrameHeader,
    number: u64,
    body: Bytes,
    at: usize,
    announced: bool,
    /// When nobody waits for the message any more.
    deadline: Option<Duration>,
}

impl OutgoingMessage {
    fn left(&self) -> usize {
        self.body.len() - self.at
    }

    fn is_over(&self, now: Duration) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }

    fn part_header(&self, kind: FrameKind) -> FrameHeader {
        FrameHeader { request: self.number, ..FrameHeader::bare(kind) }
    }

    fn announce_into(&self, out: &mut Vec<u8>, now: Duration) -> Result<(), WireError> {
        let remaining_ms = match self.deadline {
            Some(deadline) if self.header.remaining_ms > 0 => milliseconds(deadline.saturating_sub(now)),
            _ => self.header.remaining_ms,
        };
        let header = FrameHeader { kind: FrameKind::Large, remaining_ms, ..self.header };
        frame::encode_into(out, &header, |out| {
            out.push(self.header.kind as u8);
            out.extend_from_slice(&self.number.to_be_bytes());
            out.extend_from_slice(&(self.body.len() as u32).to_be_bytes());
            Ok(())
        })
    }

    /// Appends the next frame of the message.
    fn next_into(&mut self, out: &mut Vec<u8>, now: Duration) -> Result<(), WireError> {
        if !self.announced {
            self.announce_into(out, now)?;
            self.announced = true;
            return Ok(());
        }
        let end = self.body.len().min(self.at + PART_BYTES);
        frame::encode_into(out, &self.part_header(FrameKind::Part), |out| {
            out.extend_from_slice(&self.body[self.at..end]);
            Ok(())
        })?;
        self.at = end;
        Ok(())
    }
}

/// Whole milliseconds, but never 0, which would mean that there is no deadline.
fn milliseconds(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX).max(1)
}

/// The outgoing messages in parts in one direction of a connection.
#[derive(Clone, Debug, Default)]
pub struct PartedOut {
    /// The messages in progress, of which each sends one part in turn.
    under_way: VecDeque<OutgoingMessage>,
    /// The total length of the messages in progress.
    announced_bytes: usize,
    /// The other messages in order of arrival.
    waiting: VecDeque<OutgoingMessage>,
    /// The total length of all messages. A message counts until its last part is sent.
    bytes: usize,
    last_number: u64,
}

impl PartedOut {
    /// The total length of all messages that are not completely sent.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether there is nothing left to send.
    pub fn is_empty(&self) -> bool {
        self.under_way.is_empty() && self.waiting.is_empty()
    }

    /// Queues a message, which must not be empty or longer than [`MESSAGE_BYTES_MAX`]. After its `deadline`, by the
    /// clock that is passed to [`Self::fill`], it is no longer sent. A request also states the remaining time.
    pub fn push(&mut self, header: FrameHeader, body: Bytes, deadline: Option<Duration>) {
        self.last_number += 1;
        self.bytes += body.len();
        let number = self.last_number;
        self.waiting.push_back(OutgoingMessage { header, number, body, at: 0, announced: false, deadline });
    }

    /// Appends frames until they take `bytes_max` or more, or nothing is left to send. Returns the number of frames.
    /// Messages whose deadline has passed are abandoned first.
    pub fn fill(&mut self, out: &mut Vec<u8>, bytes_max: usize, now: Duration) -> u64 {
        let mut frames = self.give_up(out, now);
        let start = out.len();
        while out.len() - start < bytes_max {
            self.begin();
            let Some(mut parted) = self.under_way.pop_front() else { break };
            // Cannot fail: an announcement and a part are far smaller than the limit for frames.
            if parted.next_into(out, now).is_ok() {
                frames += 1;
            }
            if parted.left() > 0 {
                self.under_way.push_back(parted);
            } else {
                self.bytes -= parted.body.len();
                self.announced_bytes -= parted.body.len();
            }
        }
        frames
    }

    /// Starts further messages, as many as may be unfinished at a time.
    fn begin(&mut self) {
        while self.under_way.len() < PARTED_MESSAGES_MAX
            && let Some(next) = self.waiting.front()
            && (self.under_way.is_empty() || self.announced_bytes + next.body.len() <= PARTED_BYTES_MAX)
            && let Some(next) = self.waiting.pop_front()
        {
            self.announced_bytes += next.body.len();
            self.under_way.push_back(next);
        }
    }

    fn give_up(&mut self, out: &mut Vec<u8>, now: Duration) -> u64 {
        let mut frames = 0;
        let (bytes, announced_bytes) = (&mut self.bytes, &mut self.announced_bytes);
        self.waiting.retain(|parted| {
            let over = parted.is_over(now);
            *bytes -= if over { parted.body.len() } else { 0 };
            !over
        });
        self.under_way.retain(|parted| {
            let over = parted.is_over(now);
            if over {
                *bytes -= parted.body.len();
                *announced_bytes -= parted.body.len();
                let header = parted.part_header(FrameKind::Abandoned);
                frames += u64::from(parted.announced && frame::encode_into(out, &header, |_| Ok(())).is_ok());
            }
            !over
        });
        frames
    }
}

/// Invalid frames of messages in parts. The connection has to be closed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PartsError {
    /// The announcement is invalid.
    #[error("a message in parts was announced in words that this release does not understand")]
    Announcement,
    /// The announced length is 0 or exceeds the limit.
    #[error("a message of {found} bytes was announced, from 1 to {limit} are allowed")]
    TooLarge {
        /// The limit.
        limit: usize,
        /// The length that was announced.
        found: usize,
    },
    /// The limit for the number or total length of unfinished messages would be exceeded.
    #[error(
        "one more message in parts was announced while {unfinished} of {bytes} bytes are unfinished: at most \
         {PARTED_MESSAGES_MAX} of {PARTED_BYTES_MAX} bytes together are allowed"
    )]
    TooMany {
        /// The number of unfinished messages.
        unfinished: usize,
        /// Their total length.
        bytes: usize,
    },
    /// The number belongs to an unfinished message.
    #[error("message {0} was announced again before it was finished")]
    Twice(u64),
    /// The part belongs to no announced message.
    #[error("a part of message {0} came, which is not announced or is finished")]
    Unasked(u64),
    /// The part is empty.
    #[error("an empty part of message {0} came")]
    Empty(u64),
    /// More bytes than announced were received.
    #[error("{found} bytes of message {number} came, {announced} were announced")]
    TooMuch {
        /// The message's number.
        number: u64,
        /// The announced length.
        announced: usize,
        /// The number of bytes including the last part.
        found: usize,
    },
    /// The frame does not belong to a message in parts.
    #[error("a {0:?} frame is no part of a message")]
    Kind(FrameKind),
}

#[derive(Clone, Debug)]
struct IncomingMessage {
    header: FrameHeader,
    length: usize,
    body: Vec<u8>,
    announced: Duration,
}

/// The incoming messages in parts in one direction of a connection.
#[derive(Clone, Debug, Default)]
pub struct PartedIn {
    unfinished: BTreeMap<u64, IncomingMessage>,
    announced_bytes: usize,
}

impl PartedIn {
    /// The number of unfinished messages.
    pub fn unfinished(&self) -> usize {
        self.unfinished.len()
    }

    /// The number of bytes received for them.
    pub fn bytes(&self) -> usize {
        self.unfinished.values().map(|message| message.body.len()).sum()
    }

    /// Whether frames of this kind must be passed to [`Self::take`].
    pub fn is_part(kind: FrameKind) -> bool {
        matches!(kind, FrameKind::Large | FrameKind::Part | FrameKind::Abandoned)
    }

    /// Processes a frame at the time `now` of a monotonic clock. Returns the message if the frame completes it, as a
    /// frame of its own kind. Its remaining time is reduced by the time since the announcement.
    pub fn take(&mut self, frame: Frame, now: Duration) -> Result<Option<Frame>, PartsError> {
        let number = frame.header.request;
        match frame.header.kind {
            FrameKind::Large => self.on_announcement(frame, now).map(|()| None),
            FrameKind::Part => self.part(number, &frame.body, now),
            FrameKind::Abandoned => match self.unfinished.remove(&number) {
                Some(message) => {
                    self.announced_bytes -= message.length;
                    Ok(None)
                }
                None => Err(PartsError::Unasked(number)),
            },
            kind => Err(PartsError::Kind(kind)),
        }
    }

    fn on_announcement(&mut self, frame: Frame, now: Duration) -> Result<(), PartsError> {
        let Frame { mut header, mut body } = frame;
        if body.len() != ANNOUNCEMENT_BYTES {
            return Err(PartsError::Announcement);
        }
        header.kind = FrameKind::from_number(body.get_u8())
            .filter(|kind| travels_in_parts(*kind))
            .ok_or(PartsError::Announcement)?;
        let number = body.get_u64();
        let length = body.get_u32() as usize;

        if length == 0 || length > MESSAGE_BYTES_MAX {
            return Err(PartsError::TooLarge { limit: MESSAGE_BYTES_MAX, found: length });
        }
        if self.unfinished.contains_key(&number) {
            return Err(PartsError::Twice(number));
        }
        let unfinished = self.unfinished.len();
        let bytes = self.announced_bytes;
        if unfinished >= PARTED_MESSAGES_MAX || bytes + length > PARTED_BYTES_MAX {
            return Err(PartsError::TooMany { unfinished, bytes });
        }

        self.announced_bytes += length;
        self.unfinished.insert(number, IncomingMessage { header, length, body: Vec::new(), announced: now });
        Ok(())
    }

    fn part(&mut self, number: u64, bytes: &[u8], now: Duration) -> Result<Option<Frame>, PartsError> {
        let message = self.unfinished.get_mut(&number).ok_or(PartsError::Unasked(number))?;
        let found = message.body.len() + bytes.len();
        if bytes.is_empty() {
            return Err(PartsError::Empty(number));
        }
        if found > message.length {
            return Err(PartsError::TooMuch { number, announced: message.length, found });
        }

        if message.body.capacity() < found {
            // Memory grows with the received bytes, not with the announcement, and never beyond the announced length.
            let room = (2 * message.body.capacity()).clamp(found, message.length.max(found));
            message.body.reserve_exact(room - message.body.len());
        }
        message.body.extend_from_slice(bytes);
        if found < message.length {
            return Ok(None);
        }

        let Some(IncomingMessage { mut header, length, body, announced }) = self.unfinished.remove(&number)
        else {
            return Ok(None);
        };
        debug_assert!(body.len() == length, "a reassembled message must have its announced length");
        self.announced_bytes -= length;
        if header.remaining_ms > 0 {
            let remaining = Duration::from_millis(u64::from(header.remaining_ms));
            header.remaining_ms = milliseconds(remaining.saturating_sub(now.saturating_sub(announced)));
        }
        Ok(Some(Frame { header, body: body.into() }))
    }
}

#[cfg(test)]
mod tests;
