//! The two connections to one other member, and how they are restored. This module decides when to connect again, and
//! which of two connections is kept (the newer one). The node with the lower id connects. The other one *knocks*: it
//! opens the control connection, knowing that this will be refused. So a node that comes back gets its connections at
//! once and not after a pause, and both sides can report why they are not connected. Only this module tells the handler
//! about opened and ended connections, so these calls are in order. It does not know the content of messages.
//!
//! A member that is up and cannot be dialled is reached through a tunnel, until the direct route works again. If the
//! node with the lower id answers knocks and does not connect, the other one does: the connection is *reversed*.

use super::carrier::Carrier;
use super::error::DialError;
use super::handler::{Channel, Sender};
use super::link::{Link, LinkEnd};
use super::network::{Inner, PeerSpec};
use super::peer_slot::PeerSlot;
use super::routes::RouteFault;
use super::socket::Socket;
use super::tunnel::{self, RELAYS_TRIED_MAX, Relay};
use actix::{Actor, ActorContext, AsyncContext, Context, Handler, SpawnHandle};
use bytes::BytesMut;
use ringwork_core::internal::backoff::{Backoff, jittered};
use ringwork_core::internal::features::{HELLO_IS_REVERSED, HELLO_TRIES_LARGE};
use ringwork_core::internal::scale::FAN_OUT_MAX;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::wire::handshake::{FEATURE_RENEWAL, FEATURES, Purpose, RefusalReason, Welcome};
use ringwork_platform::delayed_warning::DelayedWarning;
use ringwork_platform::locks::locked;
use ringwork_platform::post::{Permit, Postbox, Posted};
use ringwork_platform::spawner::spawn;
use ringwork_platform::time::Moment;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// A connection that lasted this long counts as good: after its end, the first new attempt follows soon.
const GOOD_AFTER: Duration = Duration::from_secs(1);
/// How long a replaced connection is kept open for replies: as long as most requests may take.
const RETIRED_FOR: Duration = Duration::from_secs(600);
/// Time limit for the goodbyes of a peer that is being stopped.
const STOP_WITHIN: Duration = Duration::from_secs(1);
/// The backoff of the attempts to replace a tunnel by the direct route.
const FAILBACK_MIN: Duration = Duration::from_secs(1);
const FAILBACK_MAX: Duration = Duration::from_secs(10);
/// The time that the node with the lower id has for the direct route and a tunnel, before the other one connects.
const REVERSED_AFTER: Duration = Duration::from_secs(4);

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
    /// It goes through a third node.
    pub(super) is_tunnelled: bool,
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
    /// The other node has connected, and the exchange of a large message has failed.
    LargeMessageLost,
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
    /// The relay of the attempt that is under way.
    relay: Option<Relay>,
    /// How many of the next attempts go through a relay.
    tunnels_due: usize,
    /// The last connection has broken, perhaps at a large message. The next one has to carry one before it is used.
    is_doubted: bool,
    /// Since when the other node has been known to run without opening this connection, although it should.
    awaited_since: Option<Moment>,
    /// This node has opened the present connection in its place.
    is_reversed: bool,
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
    /// Counts the tunnels, so that relays take turns.
    relay_turn: usize,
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
            relay_turn: shard,
            retired: Vec::new(),
            stopping: None,
        })
    }

    fn dials(&self) -> bool {
        self.inner.options.node < self.spec.node
    }

    /// Whether this side has nothing to do to get a connection.
    fn idle(&self, channel: Channel) -> bool {
        let is_unheard = self.lines[Channel::Control as usize].up.is_none();
        self.stopping.is_some() || (!self.dials() && channel == Channel::Request && is_unheard)
    }

    /// Whether the next attempt is a reversed connection.
    fn reverses(&self, channel: Channel) -> bool {
        let line = &self.lines[channel as usize];
        let control = &self.lines[Channel::Control as usize];
        if line.up.is_some() {
            return line.is_reversed;
        }

        let is_overdue = |since| self.inner.context.clock.moment() >= since + REVERSED_AFTER;
        line.awaited_since.is_some_and(is_overdue) || (control.up.is_some() && control.is_reversed)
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

        // The control connection shows that the other node runs, so there is no need to knock.
        if !self.dials() && channel == Channel::Request && !self.reverses(channel) {
            let now = self.inner.context.clock.moment();
            self.line(channel).awaited_since.get_or_insert(now);
            return self.dial_later(channel, ctx);
        }

        let relay = if self.line(channel).tunnels_due > 0 { self.next_relay() } else { None };
        let line = self.line(channel);
        line.tunnels_due = if relay.is_some() { line.tunnels_due - 1 } else { 0 };
        self.begin_dialling(channel, relay);
    }

    fn next_relay(&mut self) -> Option<Relay> {
        let mut relays = self.inner.relays_to(self.spec.node);
        self.relay_turn = self.relay_turn.wrapping_add(1);
        (!relays.is_empty()).then(|| relays.swap_remove(self.relay_turn % relays.len()))
    }

    /// Lets the next attempts go through relays. Returns whether there are any.
    fn plan_tunnels(&mut self, channel: Channel) -> bool {
        let relays = if self.dials() { self.inner.relays_to(self.spec.node).len() } else { 0 };
        self.line(channel).tunnels_due = relays.min(RELAYS_TRIED_MAX);
        relays > 0
    }

    /// Replaces a connection, if this side opens it. It is used until the new one works.
    fn renew(&mut self, channel: Channel, relay: Option<Relay>) {
        let dials = self.dials() || self.reverses(channel);
        let stops = self.stopping.is_some();
        let line = self.line(channel);
        if dials && !stops && line.up.is_some() && line.dialling.is_none() {
            self.begin_dialling(channel, relay);
        }
    }

    /// Tries to replace a tunnel by the direct route, for as long as the tunnel is used.
    fn fail_back_after(&mut self, pause: Duration, channel: Channel, ctx: &mut Context<Self>) {
        let tunnel = self.line(channel).up;
        ctx.run_later(pause, move |peer, ctx| {
            if peer.line(channel).up == tunnel {
                peer.renew(channel, None);
                peer.fail_back_after(Backoff::new(pause, FAILBACK_MAX).after(1), channel, ctx);
            }
        });
    }

    fn begin_dialling(&mut self, channel: Channel, relay: Option<Relay>) {
        debug_assert!(self.lines[channel as usize].dialling.is_none(), "already connecting on this channel");
        let Some(me) = self.me.clone() else { return };
        let purpose = match channel {
            Channel::Control => Purpose::Control,
            Channel::Request => Purpose::Request,
        };
        let mut hello = self.inner.hello(purpose, Some(self.spec.node));
        let is_renewal = self.line(channel).up.is_some();
        let is_tunnelled = self.slot.is_tunnelled(channel);
        if is_renewal {
            hello.features |= FEATURE_RENEWAL;
        }
        if self.line(channel).is_doubted || is_tunnelled || relay.is_some() {
            hello.features |= HELLO_TRIES_LARGE;
        }
        if self.reverses(channel) {
            hello.features |= HELLO_IS_REVERSED | HELLO_TRIES_LARGE;
        }

        // Only a tunnel without encryption may be replaced by a connection without it.
        let may_be_plain = !is_renewal || (is_tunnelled && self.slot.certificate_version(channel) == 0);
        let inner = self.inner.clone();
        let transport = &inner.options.transport;
        let transport = if may_be_plain { transport.clone() } else { transport.only_secured() };

        let address = self.spec.address.clone();
        self.line(channel).relay = relay.clone();
        self.line(channel).dialling = Some(spawn(async move {
            let dialled = tunnel::dial(&inner, &transport, relay.as_ref(), &address, &hello).await;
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
        let relay = self.line(channel).relay.take();
        match result {
            Ok((socket, buffer, welcome)) => {
                let name = welcome.name;
                let features = welcome.features & FEATURES;
                let is_renewal = self.line(channel).up.is_some();
                let is_tunnelled = relay.is_some();
                let connection =
                    Connection { socket, buffer, name, features, is_renewal, is_tunnelled, place: None };
                self.install_connection(channel, connection, ctx);

                if !self.dials() && !is_renewal {
                    tracing::warn!(
                        peer = self.spec.name,
                        channel = channel.name(),
                        "a member cannot connect to this node, so this node has connected; check cluster.advertise \
                         and the firewall"
                    );
                }
                if let Some(relay) = relay {
                    tracing::warn!(
                        peer = self.spec.name,
                        relay = relay.name,
                        channel = channel.name(),
                        "the direct route does not work, so the connection goes through another node"
                    );
                    self.fail_back_after(FAILBACK_MIN, channel, ctx);
                }
            }
            Err(error) if self.line(channel).up.is_some() => {
                tracing::debug!(peer = self.spec.name, channel = channel.name(), %error, "a connection is not renewed");
            }
            // Operators are told why the direct route fails. The next attempt on it shows any refusal, too.
            Err(error) if relay.is_some() => {
                tracing::debug!(peer = self.spec.name, channel = channel.name(), %error, "a tunnel is not opened");
                if self.line(channel).tunnels_due > 0 {
                    self.dial(channel, ctx);
                } else {
                    self.on_all_routes_failed(channel, ctx);
                }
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
                let now = self.inner.context.clock.moment();
                if refused == Some(RefusalReason::Direction) {
                    self.line(channel).awaited_since.get_or_insert(now);
                    return self.dial_later(channel, ctx);
                }

                self.lines[channel as usize].awaited_since = None;
                *locked(&self.slot.route_fault) = RouteFault::of(&error);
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

                if error.may_be_the_route() && self.plan_tunnels(channel) {
                    self.dial(channel, ctx);
                } else {
                    self.on_all_routes_failed(channel, ctx);
                }
            }
        }
    }

    /// Heartbeats must not keep a member up to which no data gets, because no fallback would replace it.
    fn on_all_routes_failed(&mut self, channel: Channel, ctx: &mut Context<Self>) {
        let loses_large = locked(&self.slot.route_fault).as_ref().is_some_and(|fault| fault.answers);
        let is_useless = channel == Channel::Request && self.dials() && loses_large;
        if let Some(control) = self.slot.link(Channel::Control).load_full().filter(|_| is_useless)
            && !planted(Mutant::ReadyWithoutConnections)
        {
            control.abort(LinkEnd::because("large messages are lost on all routes"));
        }

        self.dial_later(channel, ctx);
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
        let is_reversed = !self.dials() && connection.place.is_none();
        let line = self.line(channel);
        line.up = Some((serial, context.clock.moment()));
        line.is_reversed = is_reversed;
        line.awaited_since = None;
        line.unknown.over();
        line.is_doubted = false;
        line.tunnels_due = 0;
        let version = connection.socket.certificate_version();
        let is_tunnelled = connection.is_tunnelled;
        self.slot.open(link.clone(), version, is_tunnelled);

        context.telemetry.links_opened.increment();
        let is_encrypted = version > 0;
        tracing::info!(
            peer = self.spec.name,
            channel = channel.name(),
            is_encrypted,
            is_tunnelled,
            "connected"
        );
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
                if !self.dials() {
                    self.line(Channel::Request).awaited_since = None;
                    self.dial(Channel::Request, ctx);
                }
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
        // The reset of a tunnel may come from the relay, so it says nothing about the peer's process.
        let is_reset = end.reset && !self.slot.is_tunnelled(channel);
        if let Some(link) = self.slot.link(channel).load_full()
            && link.serial == serial
        {
            self.slot.close(channel);
            link.end();
        }
        self.inner.context.telemetry.links_lost.increment();
        tracing::info!(peer = self.spec.name, channel = channel.name(), why = end.why, "connection ended");
        self.slot.note(channel, Some(end.why.clone()));
        self.inner.context.handler.lost(self.spec.node, channel, &end.why, is_reset);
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

        line.is_doubted = !end.is_goodbye;
        if self.slot.is_tunnelled(channel) || self.inner.context.handler.answers_only_others(self.spec.node) {
            self.plan_tunnels(channel);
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
    jittered(Backoff::new(least, most).after(failed), random)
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
            PeerMessage::LargeMessageLost => {
                // Only this node's own attempts show whether the other one has a majority.
                let mut fault = locked(&self.slot.route_fault);
                let has_majority = !fault.as_ref().is_some_and(|fault| fault.lacks_majority);
                let address = self.spec.address.clone();
                *fault = RouteFault::of(&DialError::LargeMessagesLost { address, has_majority });
            }
            PeerMessage::Nudge => {
                for channel in Channel::ALL {
                    self.slot.link(channel).load().iter().for_each(|link| link.doubt());
                    self.line(channel).failed = 0;
                    self.dial(channel, ctx);
                }
            }
            PeerMessage::Renew(channel) => {
                let relay = if self.slot.is_tunnelled(channel) { self.next_relay() } else { None };
                self.renew(channel, relay);
            }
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
