//! What the actor of a peer publishes about its connections. This module decides nothing.

use super::handler::Channel;
use super::link::Link;
use super::routes::RouteFault;
use arc_swap::ArcSwapOption;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// The state of a peer that senders read without a lock: its connections and the last failure. It also contains what
/// each of the two connections needs to know about the other.
#[derive(Default)]
pub(super) struct PeerSlot {
    links: [ArcSwapOption<Link>; 2],
    /// When any data was last received, in microseconds of the clock; 0 for never.
    heard_us: AtomicU64,
    /// When each connection last received data after a silence; likewise.
    heard_again_us: [AtomicU64; 2],
    /// For each connection the version of this node's certificate that it uses; 0 for none.
    certificates: [AtomicU64; 2],
    /// For each connection, whether it goes through a tunnel.
    tunnelled: [AtomicBool; 2],
    /// A transfer has stalled, so the next ones try a large message first.
    pub(super) has_stalled_transfer: AtomicBool,
    pub(super) route_fault: Mutex<Option<RouteFault>>,
    failures: Mutex<[Option<String>; 2]>,
}

impl PeerSlot {
    /// Publishes a new connection. `certificate_version` is 0 if it is not encrypted.
    pub(super) fn open(&self, link: Arc<Link>, certificate_version: u64, is_tunnelled: bool) {
        let channel = link.from.channel;
        self.note(channel, None);
        if channel == Channel::Request {
            locked(&self.route_fault).take();
        }
        self.tunnelled[channel as usize].store(is_tunnelled, Ordering::Release);
        self.link(channel).store(Some(link));
        self.certificates[channel as usize].store(certificate_version, Ordering::Release);
    }

    /// Withdraws a connection that has ended.
    pub(super) fn close(&self, channel: Channel) {
        self.link(channel).store(None);
        self.tunnelled[channel as usize].store(false, Ordering::Release);
    }

    /// Whether the connection of this kind goes through a tunnel.
    pub(super) fn is_tunnelled(&self, channel: Channel) -> bool {
        self.tunnelled[channel as usize].load(Ordering::Acquire)
    }

    /// The features of the peer, if both connections to it are there and direct.
    pub(super) fn direct_features(&self) -> Option<u64> {
        let features = |channel| {
            self.link(channel)
                .load()
                .as_ref()
                .filter(|_| !self.is_tunnelled(channel))
                .map(|link| link.features)
        };
        features(Channel::Control).and(features(Channel::Request))
    }

    /// The connection of this kind, if there is one.
    pub(super) fn link(&self, channel: Channel) -> &ArcSwapOption<Link> {
        &self.links[channel as usize]
    }

    /// The version of this node's certificate that a connection uses; 0 for none.
    pub(super) fn certificate_version(&self, channel: Channel) -> u64 {
        self.certificates[channel as usize].load(Ordering::Acquire)
    }

    /// Data has arrived on either connection.
    pub(super) fn heard(&self, now: Moment) {
        self.heard_us.store(microseconds(now), Ordering::Relaxed);
    }

    /// When data last arrived on either connection.
    pub(super) fn last_heard(&self) -> Option<Moment> {
        moment(self.heard_us.load(Ordering::Relaxed))
    }

    /// Data has arrived on `channel` after a silence. The other connection has to receive data soon, or it is closed.
    pub(super) fn heard_again(&self, channel: Channel, now: Moment) {
        self.heard_again_us[channel as usize].store(microseconds(now), Ordering::Release);
        if let Some(other) = self.link(channel.other()).load_full() {
            other.rouse();
        }
    }

    /// When the connection other than `channel` last received data after a silence.
    pub(super) fn other_heard_again(&self, channel: Channel) -> Option<Moment> {
        moment(self.heard_again_us[channel.other() as usize].load(Ordering::Acquire))
    }

    /// The last failure, while there is no connection.
    pub(super) fn failure(&self, channel: Channel) -> Option<String> {
        let failures = locked(&self.failures);
        failures[channel as usize].clone()
    }

    /// Stores the last failure. Returns whether it differs from the previous one.
    pub(super) fn note(&self, channel: Channel, failure: Option<String>) -> bool {
        let mut failures = locked(&self.failures);
        let is_new = failures[channel as usize] != failure;
        failures[channel as usize] = failure;
        is_new
    }
}

fn microseconds(moment: Moment) -> u64 {
    u64::try_from(moment.as_micros()).unwrap_or(u64::MAX)
}

fn moment(microseconds: u64) -> Option<Moment> {
    (microseconds > 0).then(|| Moment::from_micros(microseconds))
}
