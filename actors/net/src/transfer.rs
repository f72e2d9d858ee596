//! The connection of one transfer. It carries messages of one family in both directions, and the transfer reads and
//! writes them itself. This module decides which bytes are refused; core's transfer messages define the content. A
//! message larger than one part is sent in consecutive parts, because no other message has to pass it. Readers and
//! writers are notified of each part, because the largest messages take longer than the timeout for silence.

use super::error::{CallError, DialError, SendError};
use super::handler::Channel;
use super::network::{Inner, Network};
use super::socket::{Portable, Socket};
use super::tunnel::{self, RELAYS_TRIED_MAX};
use crate::families;
use bytes::{Bytes, BytesMut};
use ringwork_core::handoff::message::VERSION;
use ringwork_core::ids::NodeId;
use ringwork_core::internal::features::HELLO_TRIES_LARGE;
use ringwork_core::limits::{FRAME_BYTES_MAX, MESSAGE_BYTES_MAX, PART_BYTES};
use ringwork_core::wire::WireError;
use ringwork_core::wire::frame::{self, FrameDecoder, FrameHeader, FrameKind, HEADER_BYTES, encode_into};
use ringwork_core::wire::handshake::{FEATURE_PARTS, FEATURES, Purpose};
use ringwork_core::wire::parts::{PartedIn, PartedOut};
use ringwork_platform::post::Permit;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::timeout;

/// Number of bytes to read at a time.
const READ_BYTES: usize = 64 * 1024;
/// A buffer larger than this is freed after use.
const KEPT_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The connection of one transfer. Not yet bound to a thread, so it can be moved to another one.
pub struct TransferStream {
    peer: NodeId,
    portable: Portable,
    buffer: BytesMut,
    takes_parts: bool,
    shared: Arc<Shared>,
}

/// State that both halves keep until they are dropped.
struct Shared {
    inner: Arc<Inner>,
    peer: NodeId,
    _place: Option<(Permit, Permit)>,
}

impl Shared {
    /// The error for a read or a write that has taken too long. The cause may be that large packets are lost.
    fn stalled(&self) -> io::Error {
        if let Some((slot, _)) = self.inner.slot_and_address_of(self.peer) {
            slot.has_stalled_transfer.store(true, Ordering::Relaxed);
        }
        io::ErrorKind::TimedOut.into()
    }
}

/// The receiving half.
pub struct TransferReader {
    half: ReadHalf<Socket>,
    buffer: BytesMut,
    decoder: FrameDecoder,
    /// `None` if the other node does not support parts.
    parted: Option<PartedIn>,
    shared: Arc<Shared>,
}

/// The sending half.
pub struct TransferWriter {
    half: WriteHalf<Socket>,
    out: Vec<u8>,
    /// `None` if the other node does not support parts.
    parted: Option<PartedOut>,
    shared: Arc<Shared>,
}

impl TransferStream {
    pub(super) fn new(
        inner: Arc<Inner>,
        peer: NodeId,
        features: u64,
        socket: Socket,
        buffer: BytesMut,
        place: Option<(Permit, Permit)>,
    ) -> io::Result<Self> {
        let portable = socket.into_portable()?;
        let takes_parts = features & FEATURE_PARTS != 0;
        Ok(Self {
            peer,
            portable,
            buffer,
            takes_parts,
            shared: Arc::new(Shared { inner, peer, _place: place }),
        })
    }

    /// The other node.
    pub fn peer(&self) -> NodeId {
        self.peer
    }

    /// Splits the connection into its two directions, and binds it to the calling thread.
    pub fn split(self) -> io::Result<(TransferReader, TransferWriter)> {
        let (read, write) = tokio::io::split(self.portable.adopt()?);
        let reader = TransferReader {
            half: read,
            buffer: self.buffer,
            decoder: FrameDecoder::new(FRAME_BYTES_MAX),
            parted: self.takes_parts.then(PartedIn::default),
            shared: self.shared.clone(),
        };
        let parted = self.takes_parts.then(PartedOut::default);
        Ok((reader, TransferWriter { half: write, out: Vec::new(), parted, shared: self.shared }))
    }
}

fn refused(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl TransferReader {
    /// Returns the next message; `None` when the other side has ended. Each read has to receive something `within` this
    /// time. `moved` is called when a part of a message or a ping has arrived. After an error the connection must not
    /// be used any more.
    pub async fn read(&mut self, within: Duration, mut moved: impl FnMut()) -> io::Result<Option<Bytes>> {
        let telemetry = self.shared.inner.context.telemetry.clone();
        loop {
            let frame = self.decoder.decode(&mut self.buffer).map_err(|error| {
                telemetry.frames_refused.increment();
                refused(error.to_string())
            })?;
            if let Some(frame) = frame {
                telemetry.frames_received.increment();
                telemetry.transfer_frames_received.increment();
                match self.assemble(frame) {
                    Ok(Some(body)) => return Ok(Some(body)),
                    Ok(None) => moved(),
                    Err(error) => {
                        telemetry.frames_refused.increment();
                        return Err(error);
                    }
                }
                continue;
            }

            if self.buffer.capacity() - self.buffer.len() < READ_BYTES / 8 {
                // The buffer grows as bytes arrive, not when their number is announced.
                self.buffer.reserve(self.buffer.len().clamp(READ_BYTES, FRAME_BYTES_MAX));
            }
            let read = timeout(within, self.half.read_buf(&mut self.buffer)).await;
            let count = read.map_err(|_| self.shared.stalled())??;
            if count == 0 {
                let whole = self.decoder.finish(&self.buffer);
                return whole.map(|()| None).map_err(|cut| refused(cut.to_string()));
            }
            telemetry.link_bytes_received.add(count as u64);
        }
    }

    /// The message that a frame contains or completes.
    fn assemble(&mut self, mut frame: frame::Frame) -> io::Result<Option<Bytes>> {
        if let Some(parted) = &mut self.parted {
            if frame.header.kind == FrameKind::Ping {
                return Ok(None);
            }
            if PartedIn::is_part(frame.header.kind) {
                // Messages of a transfer have no deadline, so the time is not used.
                match parted.take(frame, Duration::ZERO).map_err(|error| refused(error.to_string()))? {
                    Some(whole) => frame = whole,
                    None => return Ok(None),
                }
            }
        }
        let FrameHeader { kind, family, version, .. } = frame.header;
        if kind != FrameKind::OneWay || family != families::TRANSFER || version != VERSION {
            return Err(refused(format!(
                "a {kind:?} frame of family {family}, version {version}, has no place in a transfer"
            )));
        }
        Ok(Some(frame.body))
    }
}

impl TransferWriter {
    /// Writes one message, which `encode` appends. Each part has to be written `within` this time. `moved` is called
    /// after each part except the last one. After an error the connection must not be used any more.
    pub async fn write(
        &mut self,
        within: Duration,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
        mut moved: impl FnMut(),
    ) -> io::Result<()> {
        let header = FrameHeader {
            kind: FrameKind::OneWay,
            family: families::TRANSFER,
            version: VERSION,
            request: 0,
            remaining_ms: 0,
        };

        self.out.clear();
        let bytes_max = if self.parted.is_some() { MESSAGE_BYTES_MAX } else { FRAME_BYTES_MAX };
        let body_bytes = frame::begin_into(&mut self.out, &header, bytes_max, encode)
            .map_err(|error| refused(error.to_string()))?;

        let Some(mut parted) = self.parted.take_if(|_| body_bytes > PART_BYTES) else {
            frame::seal(&mut self.out, 0);
            return self.write_out(within, 1).await;
        };

        parted.push(header, Bytes::from(std::mem::take(&mut self.out)).slice(HEADER_BYTES..), None);
        while !parted.is_empty() {
            self.out.clear();
            let frames = parted.fill(&mut self.out, PART_BYTES, Duration::ZERO);
            self.write_out(within, frames).await?;
            if !parted.is_empty() {
                moved();
            }
        }
        self.parted = Some(parted);
        Ok(())
    }

    /// Sends a ping, if the other side supports that.
    pub async fn ping(&mut self, within: Duration) -> io::Result<()> {
        if self.parted.is_none() {
            return Ok(());
        }
        self.out.clear();
        let encoded = encode_into(&mut self.out, &FrameHeader::bare(FrameKind::Ping), |_| Ok(()));
        encoded.map_err(|error| refused(error.to_string()))?;
        self.write_out(within, 1).await
    }

    async fn write_out(&mut self, within: Duration, frames: u64) -> io::Result<()> {
        let written = timeout(within, async {
            self.half.write_all(&self.out).await?;
            self.half.flush().await
        });
        written.await.map_err(|_| self.shared.stalled())??;
        let telemetry = &self.shared.inner.context.telemetry;
        telemetry.frames_sent.add(frames);
        telemetry.link_writes.increment();
        telemetry.link_bytes_sent.add(self.out.len() as u64);
        if self.out.capacity() > KEPT_BYTES_MAX {
            self.out = Vec::new();
        }
        Ok(())
    }

    /// Closes the sending direction.
    pub async fn close(mut self) -> io::Result<()> {
        self.half.shutdown().await
    }
}

impl Network {
    /// Connects to a peer for a transfer, through a tunnel if the direct route does not work. Runs on the calling
    /// thread, which must be a tokio thread.
    pub async fn dial_transfer(&self, to: NodeId) -> Result<TransferStream, CallError> {
        let inner = self.inner();
        let (slot, address) =
            inner.slot_and_address_of(to).ok_or(CallError::Send(SendError::NotConnected))?;
        let mut hello = inner.hello(Purpose::Transfer, Some(to));
        if slot.has_stalled_transfer.load(Ordering::Relaxed) {
            hello.features |= HELLO_TRIES_LARGE;
        }
        let dial = async |relay| tunnel::dial(inner, &inner.options.transport, relay, &address, &hello).await;

        let mut relays = inner.relays_to(to);
        let turn = inner.next_serial() as usize % relays.len().max(1);
        relays.rotate_left(turn);
        let mut relays = relays.iter().take(RELAYS_TRIED_MAX);

        // A transfer begins with the route that requests take. If no route works, the first one has the reason.
        let first = if slot.is_tunnelled(Channel::Request) { relays.next() } else { None };
        let mut dialled = dial(first).await;
        if first.is_none() && dialled.is_ok() {
            slot.has_stalled_transfer.store(false, Ordering::Relaxed);
        }
        while dialled.as_ref().is_err_and(DialError::may_be_the_route)
            && let Some(relay) = relays.next()
        {
            dialled = dial(Some(relay)).await.or(dialled);
        }

        let (socket, buffer, welcome) = dialled?;
        let lost = |_| CallError::Link(super::error::LinkError::Lost);
        let features = welcome.features & FEATURES;
        TransferStream::new(inner.clone(), to, features, socket, buffer, None).map_err(lost)
    }
}
