//! Accepts connections. This module decides how many connections there may be in all and in handshake, and what happens
//! to an accepted one: that of a member goes to its peer actor, that of a guest gets a carrier of its own for a short
//! time.

use super::carrier::Carrier;
use super::greet::{self, Stranger};
use super::handler::{Channel, Sender};
use super::link::Link;
use super::network::Inner;
use super::peer::{Connection, PeerMessage};
use super::socket::{Acceptor, Socket, secure_inbound};
use super::transfer::TransferStream;
use super::tunnel::{self, TUNNELS_MAX};
use actix::{Actor, ActorContext, Context, Handler};
use ringwork_core::internal::features::{
    HELLO_IS_TUNNELLED, HELLO_TRIES_LARGE, HELLO_WANTS_TUNNEL, WELCOME_HAS_MAJORITY,
};
use ringwork_core::wire::handshake::{
    Agreed, FEATURE_RENEWAL, FEATURES, HandshakeRefusal, Hello, Local, MemberCheck, PROTOCOL_MAX,
    PROTOCOL_MIN, Purpose, RefusalReason, Refused, Welcome, judge,
};
use ringwork_platform::post::{Permit, Permits, Postbox, Posted};
use ringwork_platform::spawner::spawn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// The pause after `accept` has failed. The system has probably run out of a resource, and would fail again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long a guest may stay connected, enough for a few requests.
const GUEST_STAYS: Duration = Duration::from_secs(60);
/// Time limit for refusing a connection without a handshake. This is one small write into an empty socket.
const BUSY_WITHIN: Duration = Duration::from_millis(10);

/// The actor that accepts connections on the cluster port.
pub(super) struct Listener {
    inner: Arc<Inner>,
    acceptor: Option<Acceptor>,
    accepting: Option<JoinHandle<()>>,
}

/// Stops accepting connections.
pub(super) struct StopListening;

impl Listener {
    /// Starts the actor on the calling thread.
    pub(super) fn start(inner: Arc<Inner>, acceptor: Acceptor) -> Postbox<Self> {
        let listener = Self { inner, acceptor: Some(acceptor), accepting: None };
        Postbox::new(Actor::start(listener), Permits::new(16))
    }
}

impl Actor for Listener {
    type Context = Context<Self>;

    fn started(&mut self, _: &mut Self::Context) {
        if let Some(acceptor) = self.acceptor.take() {
            self.accepting = Some(spawn(accept(self.inner.clone(), acceptor)));
        }
    }

    fn stopped(&mut self, _: &mut Self::Context) {
        if let Some(accepting) = self.accepting.take() {
            accepting.abort();
        }
    }
}

impl Handler<Posted<StopListening>> for Listener {
    type Result = ();

    fn handle(&mut self, _: Posted<StopListening>, ctx: &mut Self::Context) {
        ctx.stop();
    }
}

async fn accept(inner: Arc<Inner>, mut acceptor: Acceptor) {
    let limits = inner.context.limits;
    let handshakes = Permits::new(limits.handshakes_max);
    let connections = Permits::new(limits.connections_max);
    let guests = PurposePermits {
        guests: Permits::new(limits.guests_max),
        transfers: Permits::new(limits.transfers_max),
        tunnels: Permits::new(TUNNELS_MAX),
    };
    let guests = Arc::new(guests);

    loop {
        let (mut socket, from) = match acceptor.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection from another node");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        match (handshakes.take(), connections.take()) {
            (Some(handshake), Some(place)) => {
                let inner = inner.clone();
                let guests = guests.clone();
                spawn(async move {
                    handle_connection(&inner, socket, from, place, &guests, handshake).await;
                });
            }
            _ => {
                let busy = busy(&inner, "too many connections");
                inner.context.telemetry.handshakes_refused.increment();
                let _ = timeout(BUSY_WITHIN, greet::tell_refused(&mut socket, &busy)).await;
            }
        }
    }
}

fn busy(inner: &Inner, why: &'static str) -> Refused {
    HandshakeRefusal::Busy { name: inner.options.name.clone(), why }.refused()
}

/// Permits for the kinds of connections that have a smaller limit of their own.
struct PurposePermits {
    guests: Arc<Permits>,
    transfers: Arc<Permits>,
    tunnels: Arc<Permits>,
}

/// The decision about a greeting.
enum Verdict {
    Member(Agreed, Postbox<super::peer::Peer>, Channel),
    Guest(Agreed, Permit),
    Transfer(Agreed, Permit),
    Tunnel(Agreed, Permit),
    Refused(Refused),
    /// From a member that this node will accept in a moment.
    TooSoon(Refused),
}

async fn handle_connection(
    inner: &Arc<Inner>,
    socket: Socket,
    from: SocketAddr,
    place: Permit,
    guests: &Arc<PurposePermits>,
    handshake: Permit,
) {
    let within = inner.context.limits.handshake_within;
    let greeted = timeout(within, async {
        let mut socket = secure_inbound(&inner.options.transport, socket)
            .await
            .map_err(|error| Stranger::Unknown(error.to_string()))?;

        match greet::read_hello(&mut socket).await {
            Ok((buffer, hello)) => Ok((socket, buffer, hello)),
            Err(Stranger::Http) => {
                greet::refuse_http(socket).await;
                Err(Stranger::Http)
            }
            Err(Stranger::Unclear(refusal)) => {
                greet::refuse(socket, &refusal.refused()).await;
                Err(Stranger::Unclear(refusal))
            }
            Err(unknown) => Err(unknown),
        }
    });

    let (mut socket, buffer, hello) = match greeted.await {
        Ok(Ok(greeted)) => greeted,
        Ok(Err(Stranger::Http)) => {
            return inner.note_refused(from, "it speaks HTTP; this port is for nodes");
        }
        Ok(Err(Stranger::Unknown(why))) => return inner.note_refused(from, &why),
        Ok(Err(Stranger::Unclear(refusal))) => return inner.note_refused(from, &refusal.to_string()),
        Err(_) => return inner.note_refused(from, "it did not greet in time"),
    };

    match verdict(inner, &mut socket, &hello, guests) {
        Verdict::Refused(refused) => {
            // A member that this node has to connect to has knocked, so it is back.
            let peer = inner.peer(hello.node).filter(|_| refused.reason == RefusalReason::Direction);
            match peer {
                Some(peer) => {
                    inner.note_caller(hello.node, from);
                    peer.post_control(PeerMessage::Nudge);
                }
                // This process itself, checking whether it listens at that address.
                None if refused.reason == RefusalReason::Ourselves
                    && inner.own_greetings.meet(&hello.name) => {}
                None => inner.note_refused_node(from, &hello.name, &refused),
            }
            let _ = timeout(within, greet::refuse(socket, &refused)).await;
        }

        Verdict::TooSoon(refused) => {
            inner.note(from, &hello.name, &refused.text, true);
            let _ = timeout(within, greet::refuse(socket, &refused)).await;
        }

        Verdict::Member(agreed, peer, channel) => {
            if welcome(inner, &mut socket, &hello, agreed).await {
                drop(handshake);
                let name = hello.name;
                let features = agreed.features;
                let is_renewal = hello.features & FEATURE_RENEWAL != 0;
                let is_tunnelled = hello.features & HELLO_IS_TUNNELLED != 0;
                let place = Some(place);
                let connection =
                    Connection { socket, buffer, name, features, is_renewal, is_tunnelled, place };
                if !is_tunnelled {
                    inner.note_caller(hello.node, from);
                }
                peer.post_control(PeerMessage::Accepted(channel, connection));
            } else if hello.features & HELLO_TRIES_LARGE != 0 {
                peer.post_control(PeerMessage::LargeMessageLost);
            }
        }

        Verdict::Transfer(agreed, transfer) => {
            if welcome(inner, &mut socket, &hello, agreed).await {
                drop(handshake);
                let place = Some((place, transfer));
                let stream =
                    TransferStream::new(inner.clone(), hello.node, agreed.features, socket, buffer, place);
                if let Ok(stream) = stream {
                    inner.context.handler.transfer(hello.node, stream);
                }
            }
        }

        Verdict::Tunnel(agreed, permit) => {
            if welcome(inner, &mut socket, &hello, agreed).await {
                drop(handshake);
                if let Err(error) = tunnel::serve(inner, socket, (place, permit)).await {
                    tracing::debug!(from = hello.name, %error, "a tunnel was not opened");
                }
            }
        }

        Verdict::Guest(agreed, guest) => {
            if welcome(inner, &mut socket, &hello, agreed).await {
                drop(handshake);
                let sender = Sender {
                    node: hello.node,
                    name: hello.name.into(),
                    guest: true,
                    channel: Channel::Control,
                };

                let context = inner.context.clone();
                let serial = inner.next_serial();
                // A guest sends only a few small requests and gets each reply in a single frame, so no features are
                // needed.
                let features = 0;
                let link = Link::new(
                    sender,
                    serial,
                    features,
                    &context.limits,
                    context.clock.clone(),
                    context.telemetry.clone(),
                );

                inner.guest_came(link.clone());
                let carrier = Carrier::new(context, link, socket, buffer, None, Some(place));
                let _ = timeout(GUEST_STAYS, carrier).await;
                inner.guest_went(serial);
                drop(guest);
            }
        }
    }
}

/// Refuses a greeting if a required certificate is missing, or the certificate names another node.
fn check_certificate(inner: &Inner, socket: &Socket, hello: &Hello) -> Result<(), HandshakeRefusal> {
    match socket.peer() {
        None if inner.options.transport.requires_certificates() => Err(HandshakeRefusal::Unencrypted),
        // A guest may use another name, to find out whether it meets itself.
        Some(peer) if hello.purpose != Purpose::Guest && peer.name != hello.name => {
            Err(HandshakeRefusal::OtherName { certificate: peer.name.clone(), theirs: hello.name.clone() })
        }
        _ => Ok(()),
    }
}

fn verdict(inner: &Inner, socket: &mut Socket, hello: &Hello, permits: &PurposePermits) -> Verdict {
    if let Err(refusal) = check_certificate(inner, socket, hello) {
        return Verdict::Refused(refusal.refused());
    }

    let own = inner.context.handler.local();
    let local = Local {
        protocol_min: PROTOCOL_MIN,
        protocol_max: PROTOCOL_MAX,
        cluster: own.cluster,
        ring_size: own.ring_size,
        node: inner.options.node,
        name: inner.options.name.clone(),
        features: FEATURES,
    };

    let member = inner.context.handler.is_member(hello.node);
    // A removed node is told that it was removed, so that it ends. Others are told of the revocation.
    let hears_of_removal = member == MemberCheck::Removed && judge(&local, hello, member).is_err();
    if let Err(revoked) = socket.watch_revocations(&inner.options.transport)
        && !hears_of_removal
    {
        return Verdict::Refused(Refused { reason: RefusalReason::Certificate, text: revoked.to_string() });
    }

    let agreed = match judge(&local, hello, member) {
        Ok(agreed) => agreed,
        Err(refusal) => return Verdict::Refused(refusal.refused()),
    };

    if hello.purpose == Purpose::Transfer && hello.features & HELLO_WANTS_TUNNEL != 0 {
        return match permits.tunnels.take() {
            Some(tunnel) if !inner.is_closing() => Verdict::Tunnel(agreed, tunnel),
            Some(_) => Verdict::Refused(busy(inner, "it is stopping")),
            None => Verdict::Refused(busy(inner, "too many tunnels")),
        };
    }

    if hello.purpose == Purpose::Transfer {
        return match permits.transfers.take() {
            Some(transfer) if !inner.is_closing() => Verdict::Transfer(agreed, transfer),
            Some(_) => Verdict::Refused(busy(inner, "it is stopping")),
            None => Verdict::Refused(busy(inner, "too many transfers")),
        };
    }

    let channel = match hello.purpose {
        Purpose::Control => Channel::Control,
        Purpose::Request | Purpose::Transfer => Channel::Request,
        Purpose::Guest => {
            return match permits.guests.take() {
                Some(guest) => Verdict::Guest(agreed, guest),
                None => Verdict::Refused(busy(inner, "too many guests")),
            };
        }
    };

    if inner.is_closing() {
        return Verdict::Refused(busy(inner, "it is stopping"));
    }
    // The member is not in the list of peers yet. It can connect a moment later.
    match inner.peer(hello.node) {
        Some(peer) if inner.spawner.complete() => Verdict::Member(agreed, peer, channel),
        _ => Verdict::TooSoon(busy(inner, "it is not ready yet")),
    }
}

async fn welcome(inner: &Inner, socket: &mut Socket, hello: &Hello, agreed: Agreed) -> bool {
    let own = inner.context.handler.local();
    let tries_large = hello.features & HELLO_TRIES_LARGE != 0;
    let majority = if tries_large && inner.has_majority() { WELCOME_HAS_MAJORITY } else { 0 };
    let welcome = Welcome {
        protocol: agreed.protocol,
        cluster: own.cluster,
        ring_size: own.ring_size,
        node: inner.options.node,
        name: inner.options.name.clone(),
        boot: inner.options.boot,
        features: agreed.features | majority,
    };

    let completed = async {
        greet::welcome(socket, &welcome).await?;
        if tries_large { greet::answer_large(socket).await } else { Ok(()) }
    };
    matches!(timeout(inner.context.limits.handshake_within, completed).await, Ok(Ok(())))
}
