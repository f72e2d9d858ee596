//! Reads the frames of a WebSocket within limits.

use crate::front::Problem;
use actix_http::ws::{Codec, Frame, Item, ProtocolError};
use bytes::{Bytes, BytesMut};
use tokio_util::codec::Decoder;

/// A message may be so much longer than a body, for its key or token.
pub const ENVELOPE_BYTES: usize = 20 * 1024;
const FRAME_HEAD_BYTES_MAX: usize = 14;
pub const FRAGMENTS_MAX: usize = 4096;

pub fn wrong(why: impl Into<String>) -> Problem {
    Problem::bad_request("bad-message", why)
}

#[derive(PartialEq, Eq, Debug)]
pub enum Incoming {
    Text(Bytes),
    Ping(Bytes),
    Pong(Bytes),
    Close,
}

/// Joins bytes to frames, and frames to messages. An idle one has no buffer.
pub struct Reader {
    pub received: BytesMut,
    codec: Codec,
    fragments: Vec<Bytes>,
    fragment_bytes: usize,
    bytes_max: usize,
}

impl Reader {
    pub fn new(body_bytes_max: usize) -> Self {
        let bytes_max = body_bytes_max + ENVELOPE_BYTES;
        let (received, fragments, fragment_bytes) = Default::default();
        Self { received, codec: Codec::new().max_size(bytes_max), fragments, fragment_bytes, bytes_max }
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    fn too_large(&self) -> Problem {
        Problem::too_large(format!(
            "a message has up to {} bytes: see the setting http.body_bytes_max",
            self.bytes_max
        ))
    }

    /// `None` if more has to arrive. After an error the socket has to close.
    pub fn next_message(&mut self) -> Result<Option<Incoming>, Problem> {
        loop {
            let frame = self.codec.decode(&mut self.received);
            if self.received.is_empty() {
                self.received = BytesMut::new();
            }

            let (fragment, is_last) = match frame {
                Ok(None) if self.received.len() < self.bytes_max + FRAME_HEAD_BYTES_MAX => return Ok(None),
                Ok(None) | Err(ProtocolError::Overflow) => return Err(self.too_large()),
                Err(error) => return Err(wrong(error.to_string())),
                Ok(Some(Frame::Text(text))) if self.fragments.is_empty() => {
                    return Ok(Some(Incoming::Text(text)));
                }
                Ok(Some(Frame::Ping(bytes))) => return Ok(Some(Incoming::Ping(bytes))),
                Ok(Some(Frame::Pong(bytes))) => return Ok(Some(Incoming::Pong(bytes))),
                Ok(Some(Frame::Close(_))) => return Ok(Some(Incoming::Close)),
                Ok(Some(Frame::Continuation(Item::FirstText(part) | Item::Continue(part)))) => (part, false),
                Ok(Some(Frame::Continuation(Item::Last(part)))) => (part, true),
                Ok(Some(_)) => return Err(wrong("send texts with JSON, one after the other")),
            };

            // A part of the buffer would keep all of it.
            self.fragment_bytes += fragment.len();
            self.fragments.push(Bytes::copy_from_slice(&fragment));
            if self.fragment_bytes > self.bytes_max {
                return Err(self.too_large());
            }
            if self.fragments.len() > FRAGMENTS_MAX {
                return Err(wrong(format!("a message has up to {FRAGMENTS_MAX} frames")));
            }
            if is_last {
                self.fragment_bytes = 0;
                return Ok(Some(Incoming::Text(std::mem::take(&mut self.fragments).concat().into())));
            }
        }
    }
}
