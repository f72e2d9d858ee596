//! HTTP/2 without TLS and without an upgrade, which SolrJ speaks by default. The library puts no bound on the requests
//! of a connection, and a wide one on their heads. So a connection is closed when it passes the bounds of this file.

use super::head::HEAD_BYTES_MAX;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;

/// The most open requests of a connection. SolrJ has up to 1000.
pub(super) const REQUESTS_MAX: usize = 1024;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Clients send the preface as soon as they are connected.
const PREFACE_WITHIN: Duration = Duration::from_secs(1);
/// The most frames without data in the body of a request. Flow control does not count them, and the library queues
/// them all (RUSTSEC-2026-0258).
const EMPTY_FRAMES_MAX: u8 = 16;

const END_STREAM: u8 = 1;
const PADDED: u8 = 8;
const PADDING_BYTES_MAX: usize = 256;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const CONTINUATION: u8 = 9;

/// Whether a new connection begins with HTTP/2.
pub(super) async fn is_spoken(stream: &TcpStream) -> bool {
    let mut first = [0; 4];
    let peeked = tokio::time::timeout(PREFACE_WITHIN, stream.peek(&mut first)).await;
    matches!(peeked, Ok(Ok(_))) && PREFACE.starts_with(&first)
}

/// Follows the frames that a client sends.
pub(super) struct Frames {
    /// The bytes before the next frame.
    skip: usize,
    /// What has arrived of the nine bytes with which a frame begins.
    header: Vec<u8>,
    /// The size of the latest head so far.
    head_bytes: usize,
    /// Their number in each open stream that has any.
    empty_frames: BTreeMap<u32, u8>,
}

impl Frames {
    pub(super) fn new() -> Self {
        Self { skip: PREFACE.len(), header: Vec::new(), head_bytes: 0, empty_frames: BTreeMap::new() }
    }

    /// Fails if the bytes announce a head that is too long, or too many empty frames.
    pub(super) fn follow(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        loop {
            let skipped = self.skip.min(bytes.len());
            self.skip -= skipped;
            let Some((next, rest)) = bytes[skipped..].split_first() else { return Ok(()) };
            self.header.push(*next);
            bytes = rest;

            let [high, middle, low, kind, flags, a, b, c, d] = self.header[..] else { continue };
            self.header.clear();
            self.skip = usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low);
            self.count_empty(kind, flags, u32::from_be_bytes([a & 0x7f, b, c, d]))?;

            match kind {
                HEADERS => self.head_bytes = self.skip,
                CONTINUATION => self.head_bytes += self.skip,
                _ => {}
            }
            if self.head_bytes > HEAD_BYTES_MAX {
                return Err(io::Error::other(format!(
                    "the head of a request has more than {HEAD_BYTES_MAX} bytes"
                )));
            }
        }
    }

    fn count_empty(&mut self, kind: u8, flags: u8, stream: u32) -> io::Result<()> {
        // A short frame with padding may have nothing else.
        let is_empty = self.skip == 0 || flags & PADDED != 0 && self.skip <= PADDING_BYTES_MAX;
        if kind == RESET || matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0 {
            self.empty_frames.remove(&stream);
        } else if kind == DATA && is_empty {
            let count = self.empty_frames.entry(stream).or_default();
            *count = count.saturating_add(1);
            if *count > EMPTY_FRAMES_MAX || self.empty_frames.len() > REQUESTS_MAX {
                return Err(io::Error::other("the requests have too many frames without data"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_frames_are_bounded() {
        let empty = |flags, stream: u32| [&[0, 0, 0, DATA, flags][..], &stream.to_be_bytes()].concat();
        let passes = |frames: Vec<u8>| Frames::new().follow(&[PREFACE, &frames].concat()).is_ok();
        for frame in [empty(0, 1), vec![0, 0, 1, DATA, PADDED, 0, 0, 0, 1, 0]] {
            assert!(passes(frame.repeat(16)) && !passes(frame.repeat(17)));
        }

        assert!(!passes((0..2000).flat_map(|stream| empty(0, stream)).collect()));
        assert!(passes(
            (0..2000).flat_map(|stream| [empty(0, stream), empty(END_STREAM, stream)].concat()).collect()
        ));
    }

    #[test]
    fn a_long_head_is_refused_in_any_pieces() {
        let frame = |kind| [&[0, 0x40, 0, kind, 0, 0, 0, 0, 1][..], &[CONTINUATION; 0x4000]].concat();
        let follow = |later_kind, piece| {
            let bytes =
                [PREFACE, &frame(HEADERS), &frame(later_kind).repeat(HEAD_BYTES_MAX / 0x4000)].concat();
            let mut frames = Frames::new();
            bytes.chunks(piece).try_for_each(|bytes| frames.follow(bytes))
        };
        for piece in [1, 7, 100_000] {
            assert!(follow(HEADERS, piece).is_ok() && follow(0, piece).is_ok());
            assert!(follow(CONTINUATION, piece).is_err());
        }
    }
}
