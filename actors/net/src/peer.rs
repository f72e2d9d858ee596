//! The two connections to one other member, and how they are restored. This module decides when to connect again, and
//! which of two connections is kept (the newer one). The node with the lower id connects. The other one *knocks*: it
//! opens the control connection, knowing that this will be refused. So a node that comes back gets its connections at
//! once and not after a pause, and both sides can report why they are not connected. Only this module tells the handler
//! about opened and ended connections, so these calls are in order. It does not know the content of messages.

use super::carrier::Carrier;
use super::error::DialError;
use super::greet;
use super::handler::{Channel, Sender};
use super::link::{Link, LinkEnd};
use super::network::{Inner, PeerSpec};
use super::socket::Socket;
use actix::{Actor, ActorContext, AsyncContext, Context, Handler, SpawnHandle};
use arc_swap::ArcSwapOption;
use bytes::BytesMut;
use ringwork_core::internal::scale::FAN_OUT_MAX;
use ringwork_core::wire::handshake::{
    FEATURE_RENEWAL, FEATURES, Hello, PROTOCOL_MAX, PROTOCOL_MIN, Purpose, RefusalReason, Welcome,
};
use ringwork_platform::delayed_warning::DelayedWarning;
use ringwork_platform::locks::locked;
use ringwork_platform::post::{Permit, Postbox, Posted};
use ringwork_platform::spawner::spawn;
use ringwork_platform::time::Moment;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// A connection that lasted this long counts as good: after its end, the first new attempt follows soon.
const GOOD_AFTER: Duration = Duration::from_secs(1);
/// How long a replaced connection is kept open for replies: as long as most requests may take.
const RETIRED_FOR: Duration = Duration::from_secs(600);
/// Time limit for the goodbyes of a peer that is being stopped.
const STOP_WITHIN: Duration = Duration::from_secs(1);

/// The state of a peer that senders read without a lock: its connections and the last failure. It also contains what
/// each of the two connections needs to know about the other.
pub(super) struct PeerSlot {
    links: [ArcSwapOption<Link>; 2],
    /// When any data was last received, in microseconds of the clock; 0 for never.
    heard_us: AtomicU64,
    /// When each connection last received data after a silence; likewise.
    heard_again_us: [AtomicU64; 2],
    /// For each connection the version of this node's certificate that it uses; 0 for none.
    certificates: [AtomicU64; 2],
    failures: Mutex<[Option<String>; 2]>,
}

impl PeerSlot {
    /// A peer without connections.
    pub(super) fn new() -> Arc<Self> {
        let (links, heard_us, heard_again_us, certificates) = Default::default();
        Arc::new(Self { links, heard_us, heard_again_us, certificates, failures: Mutex::default() })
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
    fn note(&self, channel: Channel, failure: Option<String>) -> bool {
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

/// A connection after its handshake.
pub(super) struct Connection {
    /// The socket.
    pub(super) socket: Socket,
    /// Bytes that were received after the greeting.
    pub(super) buffer: BytesMut,
    /// The name of the other node.
    pub(super) name: String,
    /// Features that both sides have announced.
    pub(super) features: u64,
    /// It replaces a connection that still works.
    pub(super) is_renewal: bool,
    /// The permit for an accepted connection; `None` for one that this node has opened.
    pub(super) place: Option<Permit>,
}

/// Messages to a peer actor.
pub(super) enum PeerMessage {
    /// An attempt to connect has ended.
    Dialled(Channel, Result<(Socket, BytesMut, Welcome), DialError>),
    /// The other node has connected, and was accepted.
    Accepted(Channel, Connection),
    /// The connection with this serial number has ended.
    Ended(Channel, u64, LinkEnd),
    /// Connect now.
    Nudge,
    /// Replace a connection that works by one with the present certificate.
    Renew(Channel),
    /// The other node's name or address may have changed.
    Spec(PeerSpec),
    /// Send a goodbye with this reason and stop. Replies when that is done.
    Stop(&'static str, oneshot::Sender<()>),
}

/// Tells the peer actor that a connection has ended, even if its carrier is dropped.
pub(super) struct EndNotice {
    peer: Postbox<Peer>,
    channel: Channel,
    serial: u64,
    notified: bool,
}

impl EndNotice {
    /// Sends the notice.
    pub(super) fn tell(mut self, end: LinkEnd) {
        self.notified = true;
        self.peer.post_control(PeerMessage::Ended(self.channel, self.serial, end));
    }
}

impl Drop for EndNotice {
    fn drop(&mut self) {
        if !self.notified {
            let end = LinkEnd::because("there is no thread to carry it");
            self.peer.post_control(PeerMessage::Ended(self.channel, self.serial, end));
        }
    }
}

/// One of the two connections, as seen by the peer actor.
#[derive(Default)]
struct Line {
    /// Serial number of the present connection, and the time when it was opened.
    up: Option<(u64, Moment)>,
    dialling: Option<JoinHandle<()>>,
    waiting: Option<SpawnHandle>,
    /// Number of attempts in a row that did not lead to a good connection.
    failed: u32,
    /// Set while the other node does not know this one as a member of its cluster. That is normal for a moment while
    /// one of them joins.
    unknown: DelayedWarning,
}

/// The actor that opens, replaces and restores the two connections to one other member.
pub(super) struct Peer {
    inner: Arc<Inner>,
    spec: PeerSpec,
    slot: Arc<PeerSlot>,
    me: Option<Postbox<Peer>>,
    /// The shard that runs the request connection.
    shard: usize,
    lines: [Line; 2],
    /// Replaced connections that still deliver replies.
    retired: Vec<Arc<Link>>,
    stopping: Option<oneshot::Sender<()>>,
}

impl Peer {
    /// Starts the actor on the calling thread.
    pub(super) fn start(
        inner: Arc<Inner>,
        spec: PeerSpec,
        slot: Arc<PeerSlot>,
        shard: usize,
    ) -> Postbox<Self> {
        // The senders limit the messages to a peer actor: one for each connection, attempt or change of peers.
        Postbox::start(0, |me| Self {
            inner,
            spec,
            slot,
            me: Some(me),
            shard,
            lines: Default::default(),
            retired: Vec::new(),
            stopping: None,
        })
    }

    fn dials(&self) -> bool {
        self.inner.options.node < self.spec.node
    }

    /// Whether this side has nothing to do to get a connection.
    fn idle(&self, channel: Channel) -> bool {
        self.stopping.is_some() || (!self.dials() && channel == Channel::Request)
    }

    fn line(&mut self, channel: Channel) -> &mut Line {
        &mut self.lines[channel as usize]
    }

    /// Connects or knocks, unless there is a connection or an attempt.
    fn dial(&mut self, channel: Channel, ctx: &mut Context<Self>) {
        let idle = self.idle(channel);
        let line = self.line(channel);
        if idle || line.up.is_some() || line.dialling.is_some() {
            return;
        }
        if let Some(waiting) = line.waiting.take() {
            ctx.cancel_future(waiting);
        }
        if !self.inner.spawner.complete() {
            return self.dial_later(channel, ctx);
        }
        self.begin_dialling(channel, false);
    }

    /// Replaces a connection, if this side opens it. It is used until the new one works.
    fn renew(&mut self, channel: Channel) {
        let dials = self.dials();
        let stops = self.stopping.is_some();
        let line = self.line(channel);
        if dials && !stops && line.up.is_some() && line.dialling.is_none() {
            self.begin_dialling(channel, true);
        }
    }

    fn begin_dialling(&mut self, channel: Channel, is_renewal: bool) {
        debug_assert!(self.lines[channel as usize].dialling.is_none(), "already connecting on this channel");
        let Some(me) = self.me.clone() else { return };
        let local = self.inner.context.handler.local();
        let options = &self.inner.options;
        let hello = Hello {
            protocol_min: PROTOCOL_MIN,
            protocol_max: PROTOCOL_MAX,
            cluster: local.cluster,
            ring_size: local.ring_size,
            node: options.node,
            name: options.name.clone(),
            boot: options.boot,
            whom: Some(self.spec.node),
            purpose: match channel {
                Channel::Control => Purpose::Control,
                Channel::Request => Purpose::Request,
            },
            features: if is_renewal { FEATURES | FEATURE_RENEWAL } else { FEATURES },
        };

        let address = self.spec.address.clone();
        let within = self.inner.context.limits.handshake_within;
        let transport = &self.inner.options.transport;
        let transport = if is_renewal { transport.only_secured() } else { transport.clone() };
        self.line(channel).dialling = Some(spawn(async move {
            let dialled = greet::dial(&transport, &address, &hello, within).await;
            me.post_control(PeerMessage::Dialled(channel, dialled));
        }));
    }

    fn dial_later(&mut self, channel: Channel, ctx: &mut Context<Self>) {
        if self.idle(channel) || self.line(channel).up.is_some() {
            return;
        }
        let limits = self.inner.context.limits;
        let random = self.inner.randomness.bytes::<8>().map_or(u64::MAX, u64::from_be_bytes);
        // A node that returns connects or knocks by itself, so hundreds of others need not try all the time.
        let peers = self.inner.context.peers.load(Ordering::Relaxed);
        let pause_max = limits.redial_max * peers.div_ceil(FAN_OUT_MAX).max(1) as u32;
        let line = &mut self.lines[channel as usize];
        let pause = redial_pause(limits.redial_min, pause_max, line.failed, random);
        line.failed = line.failed.saturating_add(1);
        let again = ctx.run_later(pause, move |peer, ctx| {
            peer.line(channel).waiting = None;
            peer.dial(channel, ctx);
        });
        if let Some(before) = line.waiting.replace(again) {
            ctx.cancel_future(before);
        }
    }

    fn on_dial_result(
        &mut self,
        channel: Channel,
        result: Result<(Socket, BytesMut, Welcome), DialError>,
        ctx: &mut Context<Self>,
    ) {
        self.line(channel).dialling = None;
        match result {
            Ok((socket, buffer, welcome)) => {
                let name = welcome.name;
                let features = welcome.features & FEATURES;
                let is_renewal = self.line(channel).up.is_some();
                let connection = Connection { socket, buffer, name, features, is_renewal, place: None };
                self.install_connection(channel, connection, ctx);
            }
            Err(error) if self.line(channel).up.is_some() => {
                tracing::debug!(peer = self.spec.name, channel = channel.name(), %error, "a connection is not renewed");
            }
            Err(error) => {
                let peer = &self.spec.name;
                let channel_name = channel.name();
                let text = error.to_string();
                let refused = match &error {
                    DialError::Refused { refused, .. } => Some(refused.reason),
                    _ => None,
                };

                if refused == Some(RefusalReason::Removed) {
                    self.inner.context.handler.told_removed(self.spec.node);
                }
                if refused == Some(RefusalReason::NotMember) {
                    self.inner.context.handler.told_unknown(self.spec.node);
                }
                let is_stranger = refused == Some(RefusalReason::OtherNode) || error.speaks_no_tls();
                if is_stranger && channel == Channel::Control {
                    self.inner.context.handler.found_stranger(self.spec.node);
                }
                if error.nobody_listens() {
                    self.inner.context.handler.nobody_listens(self.spec.node);
                }

                // This refusal is expected if the other node is the one that connects, so it is not logged.
                if refused == Some(RefusalReason::Direction) {
                    return self.dial_later(channel, ctx);
                }

                let now = self.inner.context.clock.moment();
                // A lasting failure is logged only once.
                let is_new = self.slot.note(channel, Some(text.clone()));
                let unknown = &mut self.lines[channel as usize].unknown;
                let warns = match refused {
                    Some(RefusalReason::NotMember | RefusalReason::OtherCluster) => unknown.warns(now),
                    Some(RefusalReason::Busy) => false,
                    _ => is_new,
                };
                if warns {
                    tracing::warn!(peer, channel = channel_name, error = text, "cannot connect; retrying");
                } else if is_new {
                    tracing::debug!(peer, channel = channel_name, error = text, "not connected yet");
                }

                self.dial_later(channel, ctx);
            }
        }
    }

    /// A connection was opened. It replaces an existing one.
    fn install_connection(&mut self, channel: Channel, connection: Connection, ctx: &mut Context<Self>) {
        let Some(me) = self.me.clone() else { return };
        if self.stopping.is_some() {
            return;
        }
        if let Some(waiting) = self.line(channel).waiting.take() {
            ctx.cancel_future(waiting);
        }

        let context = self.inner.context.clone();
        let is_renewal = connection.is_renewal && self.line(channel).up.is_some();
        if is_renewal {
            self.retire(channel, ctx);
        } else if let Some((serial, _)) = self.line(channel).up.take() {
            let why = "a newer connection took its place";
            if let Some(before) = self.slot.link(channel).load_full() {
                before.abort(LinkEnd::because(why));
            }
            self.record_end(channel, serial, &LinkEnd::because(why));
        }

        let serial = self.inner.next_serial();
        let sender = Sender { node: self.spec.node, name: connection.name.into(), guest: false, channel };
        let clock = context.clock.clone();
        let telemetry = context.telemetry.clone();
        let link = Link::new(sender, serial, connection.features, &context.limits, clock, telemetry);
        let line = self.line(channel);
        line.up = Some((serial, context.clock.moment()));
        line.unknown.over();
        self.slot.note(channel, None);
        self.slot.link(channel).store(Some(link.clone()));
        let version = connection.socket.certificate_version();
        self.slot.certificates[channel as usize].store(version, Ordering::Release);

        context.telemetry.links_opened.increment();
        let is_encrypted = version > 0;
        tracing::info!(peer = self.spec.name, channel = channel.name(), is_encrypted, "connected");
        if !is_renewal {
            context.handler.connected(self.spec.node, channel);
        }

        let notice = EndNotice { peer: me, channel, serial, notified: false };
        let socket = connection.socket;
        let buffer = connection.buffer;
        let place = connection.place;
        let slot = self.slot.clone();
        match channel {
            Channel::Control => {
                spawn(Carrier::new(context, link, socket, buffer, Some((slot, notice)), place));
            }
            Channel::Request => {
                let portable = match socket.into_portable() {
                    Ok(portable) => portable,
                    Err(error) => {
                        return notice.tell(LinkEnd::because(format!("it could not be moved: {error}")));
                    }
                };
                // If there is no such thread, the closure is dropped, and with it the notice.
                self.inner.spawner.on_shard(self.shard, move || match portable.adopt() {
                    Ok(socket) => {
                        let peer = Some((slot, notice));
                        spawn(Carrier::new(context, link, socket, buffer, peer, place));
                    }
                    Err(error) => notice.tell(LinkEnd::because(format!("it could not be moved: {error}"))),
                });
            }
        }
    }

    /// Takes a connection out of use. Both sides still get the replies to their requests over it, and then it is
    /// closed.
    fn retire(&mut self, channel: Channel, ctx: &mut Context<Self>) {
        let Some(link) = self.slot.link(channel).load_full() else { return };
        self.inner.context.telemetry.links_lost.increment();
        self.retired.push(link.clone());
        ctx.run_later(RETIRED_FOR, move |peer, _| {
            link.close("a newer connection took its place");
            peer.retired.retain(|retired| retired.serial != link.serial);
        });
    }

    /// Records that a connection has ended.
    fn record_end(&mut self, channel: Channel, serial: u64, end: &LinkEnd) {
        let slot = self.slot.link(channel);
        if let Some(link) = slot.load_full()
            && link.serial == serial
        {
            slot.store(None);
            link.end();
        }
        self.inner.context.telemetry.links_lost.increment();
        tracing::info!(peer = self.spec.name, channel = channel.name(), why = end.why, "connection ended");
        self.slot.note(channel, Some(end.why.clone()));
        self.inner.context.handler.lost(self.spec.node, channel, &end.why, end.reset);
    }

    fn on_link_end(&mut self, channel: Channel, serial: u64, end: LinkEnd, ctx: &mut Context<Self>) {
        let now = self.inner.context.clock.moment();
        let line = self.line(channel);
        match line.up {
            Some((standing, since)) if standing == serial => {
                line.up = None;
                if now.saturating_sub(since) >= GOOD_AFTER {
                    line.failed = 0;
                }
            }
            _ => return,
        }
        self.record_end(channel, serial, &end);
        if self.stopping.is_some() {
            self.stop_if_alone(ctx);
        } else {
            self.dial_later(channel, ctx);
        }
    }

    fn stop(&mut self, why: &str, done: oneshot::Sender<()>, ctx: &mut Context<Self>) {
        self.stopping = Some(done);
        for link in self.retired.drain(..) {
            link.close(why);
        }
        for channel in Channel::ALL {
            if let Some(dialling) = self.line(channel).dialling.take() {
                dialling.abort();
            }
            if let Some(link) = self.slot.link(channel).load_full() {
                link.close(why);
            }
        }
        self.stop_if_alone(ctx);

        ctx.run_later(STOP_WITHIN, |peer, ctx| {
            for channel in Channel::ALL {
                if let Some(link) = peer.slot.link(channel).load_full() {
                    link.abort(LinkEnd::because("closed by this node"));
                }
                if let Some((serial, _)) = peer.line(channel).up.take() {
                    peer.record_end(channel, serial, &LinkEnd::because("closed by this node"));
                }
            }
            peer.stop_if_alone(ctx);
        });
    }

    fn stop_if_alone(&mut self, ctx: &mut Context<Self>) {
        if self.lines.iter().all(|line| line.up.is_none()) {
            if let Some(done) = self.stopping.take() {
                let _ = done.send(());
            }
            ctx.stop();
        }
    }
}

/// The pause before an attempt after `failed` failures in a row. It doubles from `least` to `most`, and is reduced
/// randomly by up to a half, so that nodes which lost their connections at the same time do not all connect again at
/// the same time.
fn redial_pause(least: Duration, most: Duration, failed: u32, random: u64) -> Duration {
    let whole = least.saturating_mul(1 << failed.min(16)).min(most);
    let half = whole / 2;
    half + half.mul_f64(random as f64 / u64::MAX as f64)
}

impl Actor for Peer {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        for channel in Channel::ALL {
            self.dial(channel, ctx);
        }
    }

    fn stopped(&mut self, _: &mut Self::Context) {
        for line in &mut self.lines {
            if let Some(dialling) = line.dialling.take() {
                dialling.abort();
            }
        }
    }
}

impl Handler<Posted<PeerMessage>> for Peer {
    type Result = ();

    fn handle(&mut self, posted: Posted<PeerMessage>, ctx: &mut Self::Context) {
        match posted.message {
            PeerMessage::Dialled(channel, result) => self.on_dial_result(channel, result, ctx),
            PeerMessage::Accepted(channel, connection) => self.install_connection(channel, connection, ctx),
            PeerMessage::Ended(channel, serial, end) => self.on_link_end(channel, serial, end, ctx),
            PeerMessage::Nudge => {
                for channel in Channel::ALL {
                    self.slot.link(channel).load().iter().for_each(|link| link.doubt());
                    self.line(channel).failed = 0;
                    self.dial(channel, ctx);
                }
            }
            PeerMessage::Renew(channel) => self.renew(channel),
            PeerMessage::Spec(spec) => {
                let moved = spec.address != self.spec.address;
                self.spec = spec;
                for channel in Channel::ALL {
                    if moved {
                        self.line(channel).failed = 0;
                        self.dial(channel, ctx);
                    }
                }
            }
            PeerMessage::Stop(why, done) => self.stop(why, done, ctx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_to_their_bound_and_vary_by_half() {
        let (least, most) = (Duration::from_millis(50), Duration::from_secs(2));
        let pause = |failed, random| redial_pause(least, most, failed, random);
        assert_eq!((pause(0, u64::MAX), pause(0, 0)), (least, least / 2));
        assert_eq!(pause(3, u64::MAX), least * 8);
        assert_eq!((pause(u32::MAX, u64::MAX), pause(u32::MAX, 0)), (most, most / 2));
    }
}
