//! HTTP/2 without TLS and without an upgrade, which SolrJ speaks by default. The library puts no bound on the requests
//! of a connection, and a wide one on their heads. So a connection is closed when it passes the bounds of this file.

use super::head::HEAD_BYTES_MAX;
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;

/// The most open requests of a connection. SolrJ has up to 1000.
pub(super) const REQUESTS_MAX: usize = 1024;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Clients send the preface as soon as they are connected.
const PREFACE_WITHIN: Duration = Duration::from_secs(1);
const HEADERS: u8 = 1;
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
}

impl Frames {
    pub(super) fn new() -> Self {
        Self { skip: PREFACE.len(), header: Vec::new(), head_bytes: 0 }
    }

    /// Fails if the bytes announce a head that is too long.
    pub(super) fn follow(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        loop {
            let skipped = self.skip.min(bytes.len());
            self.skip -= skipped;
            let Some((next, rest)) = bytes[skipped..].split_first() else { return Ok(()) };
            self.header.push(*next);
            bytes = rest;

            let [high, middle, low, kind, _, _, _, _, _] = self.header[..] else { continue };
            self.header.clear();
            self.skip = usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low);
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
}

#[cfg(test)]
mod tests {
    use super::*;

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
