//! When a connection sends pings, and how long the other end may be silent.
//!
//! In a large cluster most connections are idle, so their pings are rarer, and a node sends the same number at any
//! size. Each ping announces the time until the next one. An end that waits for replies does not wait that long: it
//! asks for a ping, and so notices a broken connection as soon as in a small cluster.

use crate::network::NetworkLimits;
use ringwork_core::internal::scale::FAN_OUT_MAX;
use ringwork_core::wire::frame::{FrameHeader, FrameKind};
use ringwork_platform::time::Moment;
use std::time::Duration;

/// Routers forget connections that are idle for some minutes.
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The `request` of a ping that asks for one.
const ASKS: u64 = 1;

pub(super) struct Keepalive {
    pub(super) last_heard: Moment,
    pub(super) last_wrote: Moment,
    /// What each end has announced.
    own_interval: Duration,
    their_interval: Duration,
    /// Since when replies are awaited and nothing has arrived.
    waits_since: Option<Moment>,
    asked_at: Option<Moment>,
    is_asked: bool,
}

impl Keepalive {
    pub(super) fn new(now: Moment, limits: &NetworkLimits) -> Self {
        Self {
            last_heard: now,
            last_wrote: now,
            own_interval: limits.ping_after,
            their_interval: limits.ping_after,
            waits_since: None,
            asked_at: None,
            is_asked: false,
        }
    }

    pub(super) fn hear(&mut self, now: Moment) {
        (self.last_heard, self.waits_since, self.asked_at) = (now, None, None);
    }

    pub(super) fn hear_ping(&mut self, ping: &FrameHeader, limits: &NetworkLimits) {
        self.their_interval =
            Duration::from_millis(ping.remaining_ms.into()).min(INTERVAL_MAX).max(limits.ping_after);
        self.is_asked |= ping.request == ASKS;
    }

    pub(super) fn await_replies(&mut self, now: Moment, limits: &NetworkLimits) {
        if self.their_interval > limits.ping_after {
            self.waits_since.get_or_insert(now);
        }
    }

    /// A silence longer than the interval of pings and their delay can explain.
    pub(super) fn silence_noticed(&self, limits: &NetworkLimits) -> Duration {
        self.their_interval + limits.ping_after / 2
    }

    /// When the connection counts as broken.
    pub(super) fn silent_until(&self, limits: &NetworkLimits) -> Moment {
        let expected_at = (self.last_heard + self.their_interval).min(self.asked_at.unwrap_or(Moment::MAX));
        (expected_at + limits.silence_max).saturating_sub(limits.ping_after)
    }

    pub(super) fn next_ping_at(&self, limits: &NetworkLimits) -> Moment {
        let usual = self.last_wrote + self.own_interval;
        match (self.waits_since, self.asked_at) {
            _ if self.is_asked => Moment::ZERO,
            (Some(since), None) => usual.min(since + limits.ping_after),
            _ => usual,
        }
    }

    /// The ping of a node with so many peers.
    pub(super) fn ping(&mut self, now: Moment, peers: usize, limits: &NetworkLimits) -> FrameHeader {
        let longer = (limits.ping_after * peers as u32 / FAN_OUT_MAX as u32).min(INTERVAL_MAX);
        self.own_interval = longer.max(limits.ping_after);
        self.is_asked = false;

        let asks = self.waits_since.is_some() && self.asked_at.is_none();
        self.asked_at = self.asked_at.or(asks.then_some(now));
        FrameHeader {
            request: if asks { ASKS } else { 0 },
            remaining_ms: if longer > limits.ping_after { longer.as_millis() as u32 } else { 0 },
            ..FrameHeader::bare(FrameKind::Ping)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: fn(u64) -> Moment = Moment::from_secs;

    /// Both ends, after a ping of each.
    fn pair(peers: usize) -> ([Keepalive; 2], NetworkLimits) {
        let limits = NetworkLimits::default();
        let [mut one, mut other] = [(); 2].map(|()| Keepalive::new(AT(0), &limits));
        one.hear_ping(&other.ping(AT(0), peers, &limits), &limits);
        other.hear_ping(&one.ping(AT(0), peers, &limits), &limits);
        ([one, other], limits)
    }

    #[test]
    fn more_peers_ping_less() {
        for (peers, seconds) in [(2, 1), (32, 1), (320, 10), (8000, 60)] {
            let ([one, other], limits) = pair(peers);
            assert_eq!(
                (one.next_ping_at(&limits), other.silent_until(&limits)),
                (AT(seconds), AT(seconds + 4))
            );
        }
    }

    #[test]
    fn a_waiting_end_asks() {
        let ([mut one, mut other], limits) = pair(640);
        one.await_replies(AT(2), &limits);
        assert_eq!(one.next_ping_at(&limits), AT(3));

        other.hear_ping(&one.ping(AT(3), 640, &limits), &limits);
        assert_eq!((one.silent_until(&limits), one.next_ping_at(&limits)), (AT(7), AT(20)));
        assert_eq!(other.next_ping_at(&limits), Moment::ZERO);
        assert_eq!(other.ping(AT(3), 640, &limits).request, 0);

        one.hear(AT(3));
        assert_eq!(one.silent_until(&limits), AT(27));
    }
}
