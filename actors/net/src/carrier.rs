//! Moves the bytes of one connection, on one thread: writes queued frames, reads and decodes frames, passes them on,
//! and checks timeouts. `keepalive` decides when a connection is broken (nothing received for too long) and when to
//! send a ping. The handler decides what messages mean.
//!
//! The same task reads and writes, so that the replies to all requests from one read leave in one write, without
//! switching tasks.

use super::error::LinkError;
use super::handler::{Incoming, NetworkHandler};
use super::keepalive::Keepalive;
use super::link::{Link, LinkEnd, Responder, Work, tell};
use super::network::NetworkLimits;
use super::peer::EndNotice;
use super::peer_slot::PeerSlot;
use super::socket::Socket;
use bytes::BytesMut;
use ringwork_core::internal::scale::FEATURE_LARGE_CLUSTERS;
use ringwork_core::limits::FRAME_BYTES_MAX;
use ringwork_core::wire::frame::{Frame, FrameDecoder, FrameKind};
use ringwork_core::wire::handshake::shown;
use ringwork_core::wire::parts::PartedIn;
use ringwork_platform::post::Permit;
use ringwork_platform::telemetry::Telemetry;
use ringwork_platform::time::{Clock, Moment};
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::time::Sleep;

/// Maximum size of one write: about as much as a socket accepts at once.
const WRITE_BYTES_MAX: usize = 256 * 1024;
/// The sizes of the read buffer. A node can have hundreds of connections, so only busy ones get the larger one.
const READ_BYTES_MIN: usize = 512;
const READ_BYTES_MAX: usize = 64 * 1024;
/// A read buffer that is used up within this time is followed by a larger one.
const BUSY_WITHIN: Duration = Duration::from_millis(100);
/// If it lasts this long, all buffers of the connection shrink.
const CALM_AFTER: Duration = Duration::from_millis(500);
/// A write buffer larger than this is freed after use.
const KEPT_BYTES_MAX: usize = 1024 * 1024;
/// How often requests are checked for expired deadlines.
const SWEEP_EVERY: Duration = Duration::from_millis(100);
/// How long the other node may take to close the connection after a goodbye.
const GOODBYE_WITHIN: Duration = Duration::from_millis(500);
/// Additional time after a silence was noticed. A process that was stopped, or a thread that was busy, sees its timers
/// expire before it has read what arrived meanwhile.
const SILENCE_GRACE: Duration = Duration::from_millis(100);
/// How much longer than the other connection to the same node this one may stay silent once the other is heard again.
/// After a network failure, TCP retransmits at different times on each connection, and the delay can be as long as the
/// failure was.
const REVIVAL_GRACE: Duration = Duration::from_millis(250);
/// Maximum number of bytes to write before the next read.
const WRITTEN_PER_ROUND_MAX: usize = 1024 * 1024;
/// Number of reads and writes before other tasks of the thread can run.
const ROUNDS_PER_TURN: usize = 4;

/// State that the carriers of one node share.
pub(super) struct ConnectionContext {
    pub(super) handler: Arc<dyn NetworkHandler>,
    pub(super) clock: Clock,
    pub(super) telemetry: Arc<Telemetry>,
    pub(super) limits: NetworkLimits,
    /// The number of other members.
    pub(super) peers: AtomicUsize,
}

/// The task that reads and writes one connection. This future runs as long as the connection exists.
pub(super) struct Carrier {
    context: Arc<ConnectionContext>,
    link: Arc<Link>,
    socket: Socket,
    decoder: FrameDecoder,
    parted: PartedIn,
    read: BytesMut,
    /// The size of that buffer, and when it was last used up.
    read_bytes: usize,
    refilled_at: Moment,
    writing: Vec<u8>,
    written: usize,
    /// Whether anything was received since the clock was last read. `wrote` is the same for writes.
    heard: bool,
    wrote: bool,
    /// With TLS, written bytes may still be in a buffer.
    unflushed: bool,
    keepalive: Keepalive,
    /// End of the additional time after a silence was noticed.
    grace_until: Option<Moment>,
    next_sweep: Moment,
    /// The time for which `alarm` is set.
    armed: Moment,
    alarm: Pin<Box<Sleep>>,
    /// The time when everything was written. From then on, the carrier only waits until the other node closes the
    /// connection.
    finished: Option<Moment>,
    ended: bool,
    notice: Option<EndNotice>,
    /// Both connections to the node; `None` for a guest, which has only one.
    peer: Option<Arc<PeerSlot>>,
    _place: Option<Permit>,
}

/// The result of writing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteOutcome {
    /// Everything in the queue was written.
    All,
    /// The limit for one round was reached.
    Some,
    /// The socket does not accept more.
    Blocked,
}

enum Round {
    /// There may be more to do.
    Again,
    /// Nothing to do until the task is woken.
    Rest,
}

impl Carrier {
    /// A carrier of `link` over `socket`, with the bytes `read` that have already been received. `peer` has both
    /// connections to the node, and is notified of the end. `place` is released then.
    pub(super) fn new(
        context: Arc<ConnectionContext>,
        link: Arc<Link>,
        socket: Socket,
        read: BytesMut,
        peer: Option<(Arc<PeerSlot>, EndNotice)>,
        place: Option<Permit>,
    ) -> Self {
        let now = context.clock.moment();
        let (peer, notice) = peer.unzip();

        Self {
            keepalive: Keepalive::new(now, &context.limits),
            context,
            link,
            socket,
            decoder: FrameDecoder::new(FRAME_BYTES_MAX),
            parted: PartedIn::default(),
            read: BytesMut::from(&read[..]),
            read_bytes: READ_BYTES_MIN,
            refilled_at: Moment::ZERO,
            writing: Vec::new(),
            written: 0,
            heard: true,
            wrote: true,
            unflushed: false,
            grace_until: None,
            next_sweep: now,
            armed: Moment::MAX,
            alarm: Box::pin(tokio::time::sleep(Duration::ZERO)),
            finished: None,
            ended: false,
            notice,
            peer,
            _place: place,
        }
    }

    fn round(&mut self, cx: &mut Context<'_>) -> Result<Round, LinkEnd> {
        let wrote = self.write(cx)?;
        let blocked = wrote == WriteOutcome::Blocked;
        // If the socket accepts no more bytes, that must not delay the end of a connection.
        if blocked && let Some(end) = self.link.take_wanted_end() {
            return Err(end);
        }
        if self.fill(cx)? {
            self.serve_all()?;
            return Ok(Round::Again);
        }
        if wrote == WriteOutcome::Some {
            return Ok(Round::Again);
        }
        if self.check_timers(blocked, cx)? || !self.link.sleep(cx.waker(), blocked) {
            return Ok(Round::Again);
        }
        Ok(Round::Rest)
    }

    /// Writes queued frames, up to a limit.
    fn write(&mut self, cx: &mut Context<'_>) -> Result<WriteOutcome, LinkEnd> {
        let mut bytes = 0;
        loop {
            if bytes >= WRITTEN_PER_ROUND_MAX {
                return Ok(WriteOutcome::Some);
            }

            if self.written == self.writing.len() {
                self.written = 0;
                self.writing.clear();
                if self.writing.capacity() > KEPT_BYTES_MAX {
                    self.writing = Vec::new();
                }
                match self.link.take_work(&mut self.writing) {
                    Work::Frames(frames) => self.context.telemetry.frames_sent.add(frames),
                    Work::Nothing => return self.flush(cx),
                    Work::Finished => {
                        self.shut(cx);
                        return Ok(WriteOutcome::All);
                    }
                    Work::End(end) => return Err(end),
                }
                if self.writing.is_empty() {
                    continue; // all messages were dropped before they were sent
                }
            }

            debug_assert!(self.written < self.writing.len(), "no bytes are left to write");
            let end = self.writing.len().min(self.written + WRITE_BYTES_MAX);
            let part = &self.writing[self.written..end];
            match Pin::new(&mut self.socket).poll_write(cx, part) {
                Poll::Ready(Ok(0)) => return Err(LinkEnd::reset("it takes no more bytes")),
                Poll::Ready(Ok(count)) => {
                    self.written += count;
                    bytes += count;
                    self.wrote = true;
                    self.unflushed = true;
                    self.context.telemetry.link_writes.increment();
                    self.context.telemetry.link_bytes_sent.add(count as u64);
                }
                Poll::Ready(Err(error)) => return Err(LinkEnd::reset(format!("writing failed: {error}"))),
                Poll::Pending => {
                    self.link.still_carried(self.writing.len() - self.written);
                    return Ok(WriteOutcome::Blocked);
                }
            }
        }
    }

    /// Nothing is queued. Writes what is in the socket's own buffer.
    fn flush(&mut self, cx: &mut Context<'_>) -> Result<WriteOutcome, LinkEnd> {
        if !self.unflushed {
            return Ok(WriteOutcome::All);
        }
        match Pin::new(&mut self.socket).poll_flush(cx) {
            Poll::Ready(Ok(())) => {
                self.unflushed = false;
                Ok(WriteOutcome::All)
            }
            Poll::Ready(Err(error)) => Err(LinkEnd::reset(format!("writing failed: {error}"))),
            Poll::Pending => Ok(WriteOutcome::Blocked),
        }
    }

    /// Everything is written. Shuts down the sending side, and waits for the other node to close the connection. If
    /// this node closed it at once, the system might discard a goodbye that the other node has not read.
    fn shut(&mut self, cx: &mut Context<'_>) {
        if self.finished.is_none()
            && let Poll::Ready(_) = Pin::new(&mut self.socket).poll_shutdown(cx)
        {
            self.finished = Some(self.context.clock.moment());
        }
    }

    /// Reads once. Returns false if there is nothing to read.
    fn fill(&mut self, cx: &mut Context<'_>) -> Result<bool, LinkEnd> {
        if self.read.capacity() - self.read.len() < self.read_bytes / 8 {
            self.make_room();
        }
        let read = pin!(self.socket.read_buf(&mut self.read)).poll(cx);
        match read {
            Poll::Pending => Ok(false),
            Poll::Ready(Ok(0)) if self.finished.is_some() => Err(LinkEnd::because("closed by this node")),
            Poll::Ready(Ok(0)) => {
                self.decoder.finish(&self.read).map_err(|cut| LinkEnd::reset(cut.to_string()))?;
                Err(LinkEnd::reset("it hung up without a goodbye"))
            }
            Poll::Ready(Ok(count)) => {
                self.heard = true;
                self.context.telemetry.link_bytes_received.add(count as u64);
                Ok(true)
            }
            Poll::Ready(Err(error)) => Err(LinkEnd::reset(format!("reading failed: {error}"))),
        }
    }

    fn make_room(&mut self) {
        let now = self.context.clock.moment();
        if now < std::mem::replace(&mut self.refilled_at, now) + BUSY_WITHIN {
            self.read_bytes = READ_BYTES_MAX.min(4 * self.read_bytes);
        } else {
            self.shrink_buffers(self.read_bytes / 2);
        }
        // The buffer for a large frame grows as its bytes arrive, not when its length is announced.
        self.read.reserve(self.read.len().clamp(self.read_bytes, FRAME_BYTES_MAX));
    }

    fn shrink_buffers(&mut self, bytes: usize) {
        let bytes = bytes.max(READ_BYTES_MIN);
        if bytes < self.read_bytes && self.read.len() < bytes {
            self.read_bytes = bytes;
            let rest = std::mem::replace(&mut self.read, BytesMut::with_capacity(bytes));
            self.read.extend_from_slice(&rest);
        }
        if self.writing.is_empty() && self.writing.capacity() > bytes {
            self.writing = Vec::new();
        }
        self.link.shrink_queue(bytes);
    }

    /// Processes every complete frame that was read.
    fn serve_all(&mut self) -> Result<(), LinkEnd> {
        let mut frames = 0;
        let mut large = false;
        let mut now = None;
        let result = loop {
            match self.decoder.decode(&mut self.read) {
                Ok(Some(frame)) => {
                    frames += 1;
                    large |= frame.body.len() > KEPT_BYTES_MAX;
                    let now = *now.get_or_insert_with(|| self.context.clock.moment());
                    if let Err(end) = self.serve(frame, now) {
                        break Err(end);
                    }
                }
                Ok(None) => break Ok(()),
                Err(error) => {
                    self.context.telemetry.frames_refused.increment();
                    break Err(LinkEnd::because(format!("its bytes are not to be trusted: {error}")));
                }
            }
        };

        if large {
            // Otherwise the buffer would stay as large as that frame until the connection ends.
            self.read = BytesMut::from(&self.read[..]);
        }
        self.context.telemetry.frames_received.add(frames);
        result
    }

    /// The message that a frame contains or completes; `None` while parts of it are missing.
    fn message(&mut self, frame: Frame, now: Moment) -> Result<Option<Frame>, LinkEnd> {
        if !PartedIn::is_part(frame.header.kind) || !self.link.takes_parts {
            return Ok(Some(frame));
        }
        self.parted.take(frame, now).map_err(|error| {
            self.context.telemetry.frames_refused.increment();
            LinkEnd::because(format!("its parts of large messages do not fit together: {error}"))
        })
    }

    fn serve(&mut self, frame: Frame, now: Moment) -> Result<(), LinkEnd> {
        let Some(Frame { header, body }) = self.message(frame, now)? else { return Ok(()) };
        let remaining = match header.remaining_ms {
            0 => None,
            ms => Some(Duration::from_millis(u64::from(ms))),
        };
        let incoming = Incoming { family: header.family, version: header.version, body, remaining };

        match header.kind {
            FrameKind::Request => {
                let deadline = remaining.map(|remaining| now.saturating_add(remaining));
                let responder = Responder::new(self.link.clone(), header.request, header.family, deadline);
                self.dispatch(incoming, Some(responder));
            }
            FrameKind::OneWay if !self.link.from.guest => self.dispatch(incoming, None),
            FrameKind::Reply => {
                if let Some(callback) = self.link.take_pending(header.request) {
                    let Incoming { family, version, .. } = incoming;
                    let is_read = self.context.handler.reads(family, version);
                    tell(callback, if is_read { Ok(incoming) } else { Err(LinkError::Version { version }) });
                }
            }
            FrameKind::Dropped => {
                if let Some(callback) = self.link.take_pending(header.request) {
                    tell(callback, Err(LinkError::Dropped));
                }
            }
            FrameKind::Ping => self.keepalive.hear_ping(&header, &self.context.limits),
            FrameKind::Goodbye => {
                let why = format!("it said goodbye: {}", shown(&incoming.body));
                return Err(LinkEnd { is_goodbye: true, ..LinkEnd::because(why) });
            }
            kind @ (FrameKind::OneWay
            | FrameKind::Hello
            | FrameKind::Welcome
            | FrameKind::Refused
            | FrameKind::Large
            | FrameKind::Part
            | FrameKind::Abandoned) => {
                self.context.telemetry.frames_refused.increment();
                return Err(LinkEnd::because(format!("it sent a {kind:?} frame, which has no place here")));
            }
        }

        Ok(())
    }

    fn dispatch(&self, incoming: Incoming, respond: Option<Responder>) {
        if self.finished.is_some() {
            return; // the goodbye has been sent, so no reply can be sent either
        }
        let family = incoming.family;
        let serve = || self.context.handler.serve(&self.link.from, incoming, respond);
        if catch_unwind(AssertUnwindSafe(serve)).is_err() {
            tracing::error!(from = %self.link.from.name, family, "processing a message from another node panicked");
        }
    }

    /// Sends pings, checks for silence and expired requests, and sets the timer. Returns true if there is more to do
    /// now.
    fn check_timers(&mut self, blocked: bool, cx: &mut Context<'_>) -> Result<bool, LinkEnd> {
        let limits = self.context.limits;
        let now = self.context.clock.moment();
        let silence_noticed = self.keepalive.silence_noticed(&limits);

        if std::mem::take(&mut self.heard) {
            if let Some(peer) = &self.peer {
                peer.heard(now);
                if now.saturating_sub(self.keepalive.last_heard) >= silence_noticed {
                    peer.heard_again(self.link.from.channel, now);
                }
            }
            self.keepalive.hear(now);
            self.grace_until = None;
        }
        if std::mem::take(&mut self.wrote) {
            self.keepalive.last_wrote = now;
        }

        if let Some(finished) = self.finished
            && now >= finished + GOODBYE_WITHIN
        {
            return Err(LinkEnd::because("closed by this node"));
        }

        let silent_until = self.keepalive.silent_until(&limits);
        // Both connections were silent, and the other one is heard again. So the node is up, and only this connection
        // is broken.
        let elsewhere = self.peer.as_ref().and_then(|peer| peer.other_heard_again(self.link.from.channel));
        let revived = elsewhere.filter(|again| *again >= self.keepalive.last_heard + silence_noticed);
        let mut wake_at = revived.map_or(silent_until, |again| silent_until.min(again + REVIVAL_GRACE));
        if now >= wake_at {
            wake_at = *self.grace_until.get_or_insert(now + SILENCE_GRACE);
            if now >= wake_at {
                return Err(LinkEnd::because(if now >= silent_until {
                    format!("nothing was heard from it for {} ms", limits.silence_max.as_millis())
                } else {
                    "the node is heard again over its other connection, and over this one is not".to_owned()
                }));
            }
        }

        if now >= self.next_sweep {
            self.next_sweep = now + SWEEP_EVERY;
            self.link.sweep(now);
            if now > self.refilled_at + CALM_AFTER {
                self.shrink_buffers(0);
            }
        }

        if self.read_bytes > READ_BYTES_MIN || self.writing.capacity() > READ_BYTES_MIN {
            wake_at = wake_at.min(now + limits.ping_after);
        }
        if self.link.has_pending() {
            self.keepalive.await_replies(now, &limits);
            wake_at = wake_at.min(self.next_sweep);
        }

        if !blocked && self.finished.is_none() {
            let ping_at = self.keepalive.next_ping_at(&limits);
            if self.link.take_doubt() || now >= ping_at {
                self.ping(now);
                return Ok(true);
            }
            wake_at = wake_at.min(ping_at);
        }

        if let Some(finished) = self.finished {
            wake_at = wake_at.min(finished + GOODBYE_WITHIN);
        }

        // If the timer fires too early, it is only set again.
        if wake_at < self.armed || self.armed <= now {
            self.armed = wake_at;
            self.alarm.as_mut().set(tokio::time::sleep(wake_at.saturating_sub(now)));
        }
        match self.alarm.as_mut().poll(cx) {
            Poll::Ready(()) => {
                self.armed = Moment::MAX;
                Ok(true)
            }
            Poll::Pending => Ok(false),
        }
    }

    fn ping(&mut self, now: Moment) {
        // Earlier releases, and guests, expect the usual interval.
        let may_be_rare = self.peer.is_some() && self.link.features & FEATURE_LARGE_CLUSTERS != 0;
        let peers = if may_be_rare { self.context.peers.load(Ordering::Relaxed) } else { 0 };
        self.link.send_own(&self.keepalive.ping(now, peers, &self.context.limits), &[]);
    }

    fn finish(&mut self, end: LinkEnd) {
        if std::mem::replace(&mut self.ended, true) {
            return;
        }
        self.link.end();
        if let Some(notice) = self.notice.take() {
            notice.tell(end);
        }
    }
}

impl Future for Carrier {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        if !this.read.is_empty()
            && let Err(end) = this.serve_all()
        {
            this.finish(end);
            return Poll::Ready(());
        }

        for _ in 0..ROUNDS_PER_TURN {
            match this.round(cx) {
                Ok(Round::Again) => {}
                Ok(Round::Rest) => return Poll::Pending,
                Err(end) => {
                    this.finish(end);
                    return Poll::Ready(());
                }
            }
        }

        // Other tasks can run now. Timeouts are checked here as well, because a busy connection would otherwise never
        // check them.
        if let Err(end) = this.check_timers(true, cx) {
            this.finish(end);
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl Drop for Carrier {
    fn drop(&mut self) {
        self.finish(LinkEnd::because("the thread that carried it has ended"));
    }
}
