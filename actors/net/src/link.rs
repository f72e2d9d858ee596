//! One connection, as seen by its users: a bounded queue into which any thread can encode frames, and the requests that
//! wait for replies. This module decides which messages are refused because too many wait, and what senders are told
//! when the connection ends. [`super::carrier`] moves the bytes.
//!
//! Sending takes a lock, encodes the message, and wakes the carrier only if it sleeps. A thousand frames that are
//! queued while it works leave in one write. Messages larger than one part wait in a separate queue, and leave in parts
//! behind the small frames.

use super::error::{LinkError, SendError};
use super::handler::Sender;
use super::network::NetworkLimits;
use super::pending::{Callback, Pending};
use super::{Channel, Incoming};
use bytes::Bytes;
use ringwork_core::limits::{FRAME_BYTES_MAX, MESSAGE_BYTES_MAX, PART_BYTES, REASON_BYTES_MAX};
use ringwork_core::wire::WireError;
use ringwork_core::wire::frame::{self, FrameHeader, FrameKind, HEADER_BYTES, encode_into};
use ringwork_core::wire::handshake::FEATURE_PARTS;
use ringwork_core::wire::parts::PartedOut;
use ringwork_platform::locks::locked;
use ringwork_platform::telemetry::Telemetry;
use ringwork_platform::time::{Clock, Moment};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::time::Duration;

/// Additional queue space for the connection's own small frames: pings, goodbyes, and notices of dropped requests.
const OWN_FRAMES_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of bytes of parts that are sent at a time, behind the small frames: one part.
const PARTS_BYTES_AT_A_TIME: usize = PART_BYTES;

/// Why a connection ended.
#[derive(Clone, Debug)]
pub(super) struct LinkEnd {
    /// The reason as text.
    pub(super) why: String,
    /// The other side ended without a goodbye.
    pub(super) reset: bool,
    /// The other side has said goodbye.
    pub(super) is_goodbye: bool,
}

impl LinkEnd {
    /// An end that does not show whether the other process still runs.
    pub(super) fn because(why: impl Into<String>) -> Self {
        Self { why: why.into(), reset: false, is_goodbye: false }
    }

    /// An end without a goodbye of the other side.
    pub(super) fn reset(why: impl Into<String>) -> Self {
        Self { why: why.into(), reset: true, is_goodbye: false }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Open,
    /// A goodbye is queued, and nothing can be queued after it.
    Closing,
    Ended,
}

pub(super) struct State {
    /// Frames that the carrier has not taken yet.
    queue: Vec<u8>,
    queued_frames: u64,
    /// Bytes of such frames that the carrier has taken but not written yet.
    carried_bytes: usize,
    /// Bytes of parts behind these frames that the carrier has taken.
    carried_part_bytes: usize,
    /// Messages that are sent in parts.
    parted: PartedOut,
    /// The reason for closing the connection, to be sent after the last part.
    goodbye: Option<Vec<u8>>,
    phase: Phase,
    wanted_end: Option<LinkEnd>,
    /// Set while the carrier sleeps.
    sleeper: Option<Waker>,
    pending: Pending,
    /// The other node is seen as down, so no reply can be expected.
    is_down: bool,
}

/// The work for the carrier.
pub(super) enum Work {
    /// Frames, which are now in the carrier's buffer, with their number.
    Frames(u64),
    /// No frames.
    Nothing,
    /// No frames, and there will be none: the goodbye is written.
    Finished,
    /// The connection has to end at once.
    End(LinkEnd),
}

/// The send queue and the pending requests of one connection, usable from any thread.
pub(super) struct Link {
    pub(super) from: Sender,
    pub(super) serial: u64,
    state: Mutex<State>,
    send_queue_bytes_max: usize,
    /// The bound for messages that are sent in parts.
    parted_bytes_max: usize,
    /// Features that both sides have announced in the handshake.
    pub(super) features: u64,
    /// Whether both sides accept messages in parts.
    pub(super) takes_parts: bool,
    is_doubted: AtomicBool,
    clock: Clock,
    telemetry: Arc<Telemetry>,
}

impl Link {
    /// `features` are those that both sides have announced in the handshake.
    pub(super) fn new(
        from: Sender,
        serial: u64,
        features: u64,
        limits: &NetworkLimits,
        clock: Clock,
        telemetry: Arc<Telemetry>,
    ) -> Arc<Self> {
        let (send_queue_bytes_max, parted_bytes_max) = match from.channel {
            Channel::Control => (limits.control_outbox_bytes_max, limits.control_parted_bytes_max),
            Channel::Request => (limits.request_outbox_bytes_max, limits.request_parted_bytes_max),
        };

        let state = State {
            queue: Vec::new(),
            queued_frames: 0,
            carried_bytes: 0,
            carried_part_bytes: 0,
            parted: PartedOut::default(),
            goodbye: None,
            phase: Phase::Open,
            wanted_end: None,
            sleeper: None,
            pending: Pending::new(limits.pending_max),
            is_down: false,
        };

        let state = Mutex::new(state);
        Arc::new(Self {
            from,
            serial,
            state,
            send_queue_bytes_max,
            parted_bytes_max,
            features,
            takes_parts: features & FEATURE_PARTS != 0,
            is_doubted: AtomicBool::new(false),
            clock,
            telemetry,
        })
    }

    /// Whether messages are accepted.
    pub(super) fn is_open(&self) -> bool {
        locked(&self.state).phase == Phase::Open
    }

    /// Queues a message. If it is sent in parts, the rest is dropped when the deadline has passed. After an error
    /// nothing is queued.
    pub(super) fn send(
        &self,
        header: &FrameHeader,
        deadline: Option<Moment>,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
    ) -> Result<(), SendError> {
        let mut state = locked(&self.state);
        self.queue(&mut state, header, deadline, encode)?;
        wake(state);
        Ok(())
    }

    /// Queues a request and stores its callback. After an error nothing is queued, and the callback is not called.
    pub(super) fn request(
        &self,
        family: u16,
        version: u16,
        (now, remaining): (Moment, Duration),
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
        callback: Callback,
    ) -> Result<(), SendError> {
        let deadline = now.saturating_add(remaining);
        let remaining_ms = u32::try_from(remaining.as_millis()).unwrap_or(u32::MAX).max(1);
        let mut state = locked(&self.state);
        if state.is_down {
            drop(state);
            tell(callback, Err(LinkError::Unsent));
            return Ok(());
        }

        let Some(request) = state.pending.next_id() else {
            self.telemetry.sends_refused.increment();
            return Err(SendError::Full);
        };
        let header = FrameHeader { kind: FrameKind::Request, family, version, request, remaining_ms };
        self.queue(&mut state, &header, Some(deadline), encode)?;
        state.pending.insert(request, deadline, callback);
        wake(state);
        Ok(())
    }

    fn queue(
        &self,
        state: &mut State,
        header: &FrameHeader,
        deadline: Option<Moment>,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
    ) -> Result<(), SendError> {
        if state.phase != Phase::Open {
            return Err(SendError::NotConnected);
        }

        let before = state.queue.len();
        let waiting = before + state.carried_bytes;
        if waiting >= self.send_queue_bytes_max {
            return Err(self.full());
        }

        let body_bytes = frame::begin_into(&mut state.queue, header, MESSAGE_BYTES_MAX, encode)?;
        if self.takes_parts && body_bytes > PART_BYTES {
            return self.queue_parted(state, before, header, deadline);
        }

        // A single message may be larger than the bound, because otherwise it could never be sent.
        let full = waiting > 0 && state.queue.len() + state.carried_bytes > self.send_queue_bytes_max;
        if full || body_bytes > FRAME_BYTES_MAX {
            state.queue.truncate(before);
            return Err(if body_bytes > FRAME_BYTES_MAX {
                self.telemetry.sends_refused.increment();
                SendError::OlderRelease { bytes: body_bytes, max: FRAME_BYTES_MAX }
            } else {
                self.full()
            });
        }

        frame::seal(&mut state.queue, before);
        state.queued_frames += 1;
        Ok(())
    }

    fn full(&self) -> SendError {
        self.telemetry.sends_refused.increment();
        SendError::Full
    }

    /// Moves the message that was encoded behind `before` from the queue of frames to the queue of messages in parts.
    fn queue_parted(
        &self,
        state: &mut State,
        before: usize,
        header: &FrameHeader,
        deadline: Option<Moment>,
    ) -> Result<(), SendError> {
        let waiting = state.parted.bytes();
        let bytes = state.queue.len() - before;
        if waiting > 0 && waiting + bytes > self.parted_bytes_max {
            state.queue.truncate(before);
            return Err(self.full());
        }
        // If the message is alone in the queue, this does not copy it.
        let message =
            if before == 0 { std::mem::take(&mut state.queue) } else { state.queue.split_off(before) };
        let body = Bytes::from(message).slice(HEADER_BYTES..);
        state.parted.push(*header, body, deadline);
        Ok(())
    }

    /// Queues one of the connection's own frames. It may exceed the bound a little. Beyond that it is dropped.
    pub(super) fn send_own(&self, header: &FrameHeader, body: &[u8]) {
        let mut state = locked(&self.state);
        if state.phase == Phase::Open {
            self.queue_own(&mut state, header, body);
            wake(state);
        }
    }

    fn queue_own(&self, state: &mut State, header: &FrameHeader, body: &[u8]) {
        let waiting = state.queue.len() + state.carried_bytes;
        if waiting > self.send_queue_bytes_max.saturating_add(OWN_FRAMES_BYTES_MAX) {
            return;
        }
        let written = encode_into(&mut state.queue, header, |out| {
            out.extend_from_slice(body);
            Ok(())
        });
        if written.is_ok() {
            state.queued_frames += 1;
        }
    }

    /// Closes the connection with a goodbye: queued messages are written, and no more are accepted.
    pub(super) fn close(&self, why: &str) {
        let mut state = locked(&self.state);
        if state.phase == Phase::Open {
            let why = why.as_bytes();
            let why = why.get(..REASON_BYTES_MAX).unwrap_or(why);
            state.goodbye = Some(why.to_vec());
            state.phase = Phase::Closing;
            wake(state);
        }
    }

    /// Ends the connection without waiting.
    pub(super) fn abort(&self, end: LinkEnd) {
        let mut state = locked(&self.state);
        if state.phase != Phase::Ended {
            state.phase = Phase::Closing;
            state.wanted_end.get_or_insert(end);
            wake(state);
        }
    }

    /// Stops accepting frames, drops the queue, and reports the loss to all callers that wait for a reply. Does nothing
    /// when called again.
    pub(super) fn end(&self) {
        let mut state = locked(&self.state);
        state.phase = Phase::Ended;
        state.queue = Vec::new();
        state.parted = PartedOut::default();
        state.goodbye = None;
        state.sleeper = None;
        let callbacks = state.pending.drain();
        drop(state);
        for callback in callbacks {
            tell(callback, Err(LinkError::Lost));
        }
    }

    /// The other node is seen as down: tells all callers that wait for a reply that none will come, and further ones
    /// that nothing is sent. The connection stays open. A reply that arrives later is dropped.
    pub(super) fn release(&self) {
        let callbacks = {
            let mut state = locked(&self.state);
            state.is_down = true;
            state.pending.drain()
        };
        for callback in callbacks {
            tell(callback, Err(LinkError::Down));
        }
    }

    /// The other node is no longer seen as down.
    pub(super) fn resume(&self) {
        locked(&self.state).is_down = false;
    }

    /// For the carrier: swaps the queue with `empty`, the carrier's empty buffer, and adds some parts.
    pub(super) fn take_work(&self, empty: &mut Vec<u8>) -> Work {
        debug_assert!(empty.is_empty(), "the carrier's buffer still has bytes");
        let mut state = locked(&self.state);
        state.sleeper = None;
        state.carried_bytes = 0;
        state.carried_part_bytes = 0;
        if let Some(end) = state.wanted_end.take() {
            return Work::End(end);
        }

        if state.parted.is_empty()
            && let Some(why) = state.goodbye.take()
        {
            self.queue_own(&mut state, &FrameHeader::bare(FrameKind::Goodbye), &why);
        }
        if state.queue.is_empty() && state.parted.is_empty() {
            return if state.phase == Phase::Open { Work::Nothing } else { Work::Finished };
        }

        std::mem::swap(&mut state.queue, empty);
        let mut frames = std::mem::take(&mut state.queued_frames);
        state.carried_bytes = empty.len();
        if !state.parted.is_empty() {
            frames += state.parted.fill(empty, PARTS_BYTES_AT_A_TIME, self.clock.moment());
            state.carried_part_bytes = empty.len() - state.carried_bytes;
        }
        Work::Frames(frames)
    }

    /// Makes the carrier check its timeouts, if it sleeps.
    pub(super) fn rouse(&self) {
        wake(locked(&self.state));
    }

    /// Has a ping sent now. If the other machine has restarted, it answers with a reset.
    pub(super) fn doubt(&self) {
        self.is_doubted.store(true, Ordering::Relaxed);
        self.rouse();
    }

    pub(super) fn take_doubt(&self) -> bool {
        self.is_doubted.load(Ordering::Relaxed) && self.is_doubted.swap(false, Ordering::Relaxed)
    }

    /// Frees an empty queue that has room for more than `bytes`.
    pub(super) fn shrink_queue(&self, bytes: usize) {
        let queue = &mut locked(&self.state).queue;
        if queue.is_empty() && queue.capacity() > bytes {
            *queue = Vec::new();
        }
    }

    /// For the carrier, when it cannot write: whether the connection has to end nevertheless.
    pub(super) fn take_wanted_end(&self) -> Option<LinkEnd> {
        locked(&self.state).wanted_end.take()
    }

    /// For the carrier: this many bytes of what it took are not written yet.
    pub(super) fn still_carried(&self, bytes: usize) {
        let mut state = locked(&self.state);
        state.carried_bytes = bytes.saturating_sub(state.carried_part_bytes);
    }

    /// For the carrier: registers the waker and returns true, unless there is work. `blocked` means that the socket
    /// accepts no more frames, so queued ones do not count as work.
    pub(super) fn sleep(&self, waker: &Waker, blocked: bool) -> bool {
        let mut state = locked(&self.state);
        let work = !state.queue.is_empty() || !state.parted.is_empty() || state.goodbye.is_some();
        if state.wanted_end.is_some() || (!blocked && work) {
            return false;
        }
        state.sleeper = Some(waker.clone());
        true
    }

    /// For the carrier: the callback of the request that a reply belongs to.
    pub(super) fn take_pending(&self, request: u64) -> Option<Callback> {
        locked(&self.state).pending.take(request)
    }

    /// For the carrier: reports expired deadlines to their callers. Returns whether other requests still wait.
    pub(super) fn sweep(&self, now: Moment) -> bool {
        let mut state = locked(&self.state);
        let expired = state.pending.expired(now);
        let others = state.pending.len() > 0;
        drop(state);
        if !expired.is_empty() {
            self.telemetry.replies_missed.add(expired.len() as u64);
        }
        for callback in expired {
            tell(callback, Err(LinkError::Deadline));
        }
        others
    }

    /// Whether any request waits for a reply.
    pub(super) fn has_pending(&self) -> bool {
        locked(&self.state).pending.len() > 0
    }
}

/// Releases the lock, and then wakes the carrier if it sleeps.
fn wake(mut state: MutexGuard<'_, State>) {
    let sleeper = state.sleeper.take();
    drop(state);
    if let Some(waker) = sleeper {
        waker.wake();
    }
}

/// Calls a callback. A panic in it does not affect the connection.
pub(super) fn tell(callback: Callback, what: Result<Incoming, LinkError>) {
    let called = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| callback(what)));
    if called.is_err() {
        tracing::error!("the callback of a request to another node panicked");
    }
}

/// Sends the reply to a request, once, from any thread. If it is dropped without a reply, the other node is told that
/// none will come.
pub struct Responder {
    link: Option<Arc<Link>>,
    request: u64,
    family: u16,
    /// The time until which the other node waits.
    deadline: Option<Moment>,
}

impl Responder {
    pub(super) fn new(link: Arc<Link>, request: u64, family: u16, deadline: Option<Moment>) -> Self {
        Self { link: Some(link), request, family, deadline }
    }

    /// When the sender stops waiting for the reply, if the request has a time limit.
    pub fn deadline(&self) -> Option<Moment> {
        self.deadline
    }

    /// Whether the node that has sent the request has this feature.
    pub fn has_feature(&self, feature: u64) -> bool {
        self.link.as_ref().is_some_and(|link| link.features & feature != 0)
    }

    /// Queues the reply. After an error nothing is queued, and if the connection is still open, the other node is told
    /// that no reply will come. `encode` appends the body and must not use the network.
    pub fn reply(
        mut self,
        version: u16,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
    ) -> Result<(), SendError> {
        let Some(link) = &self.link else { return Err(SendError::NotConnected) };
        let header = FrameHeader {
            kind: FrameKind::Reply,
            family: self.family,
            version,
            request: self.request,
            remaining_ms: 0,
        };
        link.send(&header, self.deadline, encode)?;
        self.link = None;
        Ok(())
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if let Some(link) = self.link.take() {
            let header = FrameHeader { request: self.request, ..FrameHeader::bare(FrameKind::Dropped) };
            link.send_own(&header, &[]);
        }
    }
}

impl std::fmt::Debug for Responder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Responder({:x})", self.request)
    }
}
