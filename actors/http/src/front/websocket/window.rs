//! Flow control from end to end. The kernel and proxies buffer megabytes, so on a slow network a watch would fill them
//! with outdated values, and replies would wait behind those. A browser answers a ping only when it has got everything
//! before it, so pings with a position tell how much is still in flight.

use std::cell::Cell;

const PING_EVERY_BYTES: u64 = 32 * 1024;
/// Beyond this, subscriptions pause. It is large enough that a ping is in flight then.
const IN_FLIGHT_BYTES_MAX: u64 = 2 * PING_EVERY_BYTES;

/// Positions in the bytes of all messages of a socket.
#[derive(Default)]
pub(super) struct Window {
    sent: Cell<u64>,
    pinged: Cell<u64>,
    acknowledged: Cell<u64>,
}

impl Window {
    pub(super) fn is_closed(&self) -> bool {
        self.sent.get() - self.acknowledged.get() >= IN_FLIGHT_BYTES_MAX
    }

    /// Counts a message. Returns the position for a ping, if one has to follow.
    pub(super) fn add(&self, bytes: usize) -> Option<u64> {
        let sent = self.sent.get() + bytes as u64;
        self.sent.set(sent);
        (sent - self.pinged.get() >= PING_EVERY_BYTES).then_some(sent).inspect(|_| self.pinged.set(sent))
    }

    /// Returns false if no ping up to this position was unanswered.
    pub(super) fn acknowledge(&self, position: u64) -> bool {
        let position = position.min(self.pinged.get());
        let is_new = position >= self.acknowledged.get() + PING_EVERY_BYTES;
        self.acknowledged.update(|before| before.max(position));
        is_new
    }
}
