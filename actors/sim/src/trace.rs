//! The events of a run in order. They always feed a running checksum, which must be equal for two runs of one seed, and
//! are kept as text on request.

use bytes::BytesMut;
use ringwork_core::limits::FRAME_BYTES_MAX;
use ringwork_core::wire::frame::FrameDecoder;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

/// Cheap to clone.
#[derive(Clone)]
pub struct Trace(Arc<Mutex<Inner>>);

struct Inner {
    origin: Instant,
    sum: u32,
    lines: u64,
    text: Option<Vec<String>>,
    /// Bytes of incomplete frames, by connection and sender.
    rests: std::collections::BTreeMap<(u64, u8), BytesMut>,
}

impl Trace {
    /// Creates an empty trace. With `readable`, it also keeps the text.
    pub fn new(readable: bool) -> Self {
        #[allow(clippy::disallowed_methods)] // the simulation's own clock
        let origin = Instant::now();
        let text = readable.then(Vec::new);
        Self(Arc::new(Mutex::new(Inner { origin, sum: 0, lines: 0, text, rests: Default::default() })))
    }

    /// Records an event in the checksum and, if the trace is readable, as a line of text.
    pub fn note(&self, what: &str) {
        let mut inner = self.0.lock().unwrap();
        inner.add(what.as_bytes());
        if inner.text.is_some() {
            let line = format!("{} {what}", inner.time());
            inner.text.iter_mut().for_each(|text| text.push(line.clone()));
        }
    }

    /// Adds a line to a readable trace. It is not in the checksum, so only a readable run has to make it.
    #[doc(hidden)]
    pub fn remark(&self, what: &str) {
        let mut inner = self.0.lock().unwrap();
        let line = format!("{} {what}", inner.time());
        inner.text.iter_mut().for_each(|text| text.push(line.clone()));
    }

    /// Records a packet that a node sent.
    pub fn packet(&self, from: u8, to: u8, connection: u64, bytes: &[u8]) {
        let mut inner = self.0.lock().unwrap();
        inner.add(&[from, to]);
        inner.add(bytes);
        if inner.text.is_none() {
            return;
        }

        let mut words = String::new();
        if bytes.is_empty() {
            words.push_str("hangs up");
        }
        // A frame can span packets, so its beginning is kept until the rest is sent.
        let rest = inner.rests.entry((connection, from)).or_default();
        rest.extend_from_slice(bytes);
        if rest.starts_with(ringwork_core::wire::handshake::MAGIC.as_ref()) {
            let _ = rest.split_to(ringwork_core::wire::handshake::MAGIC.len());
        }

        while let Ok(Some(frame)) = FrameDecoder::new(FRAME_BYTES_MAX).decode(rest) {
            let header = frame.header;
            let family = match header.family {
                1 => "vnode",
                2 => "detector",
                3 => "gossip",
                4 => "join",
                5 => "administration",
                6 => "strays",
                7 => "ownership notice",
                _ => "",
            };
            let (kind, request, length) = (header.kind, header.request, frame.body.len());
            let _ = write!(words, "{kind:?} {family} #{request} {length} B; ");
        }

        let line = format!("{} n{from} -> n{to} [{connection}] {words}", inner.time());
        inner.text.iter_mut().for_each(|text| text.push(line.clone()));
    }

    /// The checksum so far, and the number of entries that it covers.
    pub fn sum(&self) -> (u32, u64) {
        let inner = self.0.lock().unwrap();
        (inner.sum, inner.lines)
    }

    /// The lines of the trace; empty unless it is readable.
    pub fn text(&self) -> Vec<String> {
        self.0.lock().unwrap().text.clone().unwrap_or_default()
    }
}

impl Inner {
    fn add(&mut self, bytes: &[u8]) {
        let at = self.origin.elapsed().as_nanos() as u64;
        let mut hasher = crc32fast::Hasher::new_with_initial(self.sum);
        hasher.update(&at.to_be_bytes());
        hasher.update(bytes);
        self.sum = hasher.finalize();
        self.lines += 1;
    }

    fn time(&self) -> String {
        let at = self.origin.elapsed();
        format!("{:>4}.{:06}", at.as_secs(), at.subsec_micros())
    }
}
