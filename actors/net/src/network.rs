//! The interface of the network: start it, set the other members, send messages and requests, stop it. This module
//! decides which nodes are peers, and finds the connection to a peer without a lock. `peer` and `link` do the rest.

use super::carrier::ConnectionContext;
use super::certificates::Certificates;
use super::error::{CallError, LinkError, NetworkError, SendError};
use super::handler::{Channel, Incoming, NetworkHandler};
use super::identify_peer::OwnGreetings;
use super::link::Link;
use super::listener::{Listener, StopListening};
use super::peer::{Peer, PeerMessage};
use super::peer_slot::PeerSlot;
use super::socket::{self, Transport};
use super::{greet, guest};
use arc_swap::ArcSwap;
use bytes::Bytes;
use ringwork_core::ids::{Boot, NodeId};
use ringwork_core::limits::NODE_NAME_BYTES_MAX;
use ringwork_core::ring::RingSize;
use ringwork_core::wire::WireError;
use ringwork_core::wire::frame::{FrameHeader, FrameKind};
use ringwork_core::wire::handshake::{
    FEATURE_PARTS, FEATURES, Hello, PROTOCOL_MAX, PROTOCOL_MIN, Purpose, RefusalReason, Refused, Welcome,
};
use ringwork_platform::locks::locked;
use ringwork_platform::post::Postbox;
use ringwork_platform::randomness::Randomness;
use ringwork_platform::spawner::Spawner;
use ringwork_platform::telemetry::Telemetry;
use ringwork_platform::time::{Clock, Moment};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Time limit for all goodbyes together.
const CLOSE_WITHIN: Duration = Duration::from_secs(2);
/// Minimum time between two log lines about refused connections, so that they cannot fill the log.
const REFUSAL_LOG_EVERY: Duration = Duration::from_secs(1);
/// The same for lines with the same reason: a node with a wrong address connects every second or two, forever.
const SAME_REFUSAL_LOG_EVERY: Duration = Duration::from_secs(300);
/// Number of different reasons that are remembered for this.
const REFUSALS_KEPT: usize = 64;

/// Another node and its address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerSpec {
    /// The node.
    pub node: NodeId,
    /// Its name, as shown to people.
    pub name: String,
    /// Host and port. A host name is resolved again for each new connection.
    pub address: String,
}

/// Limits of a network. Clusters run with the defaults; tests use shorter times.
#[derive(Clone, Copy, Debug)]
pub struct NetworkLimits {
    /// Bytes that may wait on one control connection: enough for some states of a ring.
    pub control_outbox_bytes_max: usize,
    /// Bytes that may wait on one request connection: enough for some tens of thousands of small messages.
    pub request_outbox_bytes_max: usize,
    /// Bytes of messages in parts that may wait on one control connection, in addition. On both connections a single
    /// message may be larger than the bound.
    pub control_parted_bytes_max: usize,
    /// The same for one request connection: five of the largest objects, as many as clients may send to a node at a
    /// time.
    pub request_parted_bytes_max: usize,
    /// Requests of one connection that may wait for replies.
    pub pending_max: usize,
    /// Connections in handshake.
    pub handshakes_max: usize,
    /// Accepted connections in all.
    pub connections_max: usize,
    /// Accepted connections of guests.
    pub guests_max: usize,
    /// Accepted connections of transfers.
    pub transfers_max: usize,
    /// Time limit for connecting, and for a handshake.
    pub handshake_within: Duration,
    /// If nothing was written for this long, a ping is sent.
    pub ping_after: Duration,
    /// If nothing was received for this long, the connection is closed. Several pings would have arrived in that time.
    pub silence_max: Duration,
    /// The pause before the first attempt to connect again.
    pub redial_min: Duration,
    /// The longest pause between attempts.
    pub redial_max: Duration,
}

impl Default for NetworkLimits {
    fn default() -> Self {
        Self {
            control_outbox_bytes_max: 1024 * 1024,
            request_outbox_bytes_max: 8 * 1024 * 1024,
            control_parted_bytes_max: 16 * 1024 * 1024,
            request_parted_bytes_max: 256 * 1024 * 1024,
            pending_max: 65_536,
            handshakes_max: 64,
            connections_max: 4096,
            guests_max: 32,
            transfers_max: 64,
            handshake_within: Duration::from_secs(3),
            ping_after: Duration::from_secs(1),
            silence_max: Duration::from_secs(5),
            redial_min: Duration::from_millis(50),
            redial_max: Duration::from_secs(2),
        }
    }
}

/// Options of a network.
#[derive(Clone, Debug)]
pub struct NetworkOptions {
    /// The address to listen on for other nodes. Port 0 chooses a free port.
    pub listen: SocketAddr,
    /// This node.
    pub node: NodeId,
    /// Its name, as shown to people.
    pub name: String,
    /// The number of this start.
    pub boot: Boot,
    /// The limits.
    pub limits: NetworkLimits,
    /// The transport for connections.
    pub transport: Transport,
}

/// A node's connections to other nodes. Cheap to clone. The network runs until [`Network::close`], not until the last
/// clone is dropped.
#[derive(Clone)]
pub struct Network(Arc<Inner>);

/// One connection, for a caller that needs it several times.
pub struct OpenLink(Arc<Link>);

impl OpenLink {
    /// Whether this feature was agreed for the connection.
    pub fn has_feature(&self, feature: u64) -> bool {
        self.0.features & feature != 0
    }

    /// See [`Network::request`]. `time` is the present moment, and what remains from then.
    pub fn request(
        &self,
        family: u16,
        version: u16,
        time: (Moment, Duration),
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
        on_reply: impl FnOnce(Result<Incoming, LinkError>) + Send + 'static,
    ) -> Result<(), SendError> {
        self.0.request(family, version, time, encode, Box::new(on_reply))
    }
}

pub(super) struct Entry {
    pub(super) node: NodeId,
    pub(super) slot: Arc<PeerSlot>,
    peer: Postbox<Peer>,
    pub(super) name: String,
    pub(super) address: String,
}

pub(super) struct Inner {
    pub(super) options: NetworkOptions,
    pub(super) context: Arc<ConnectionContext>,
    pub(super) spawner: Spawner,
    pub(super) randomness: Randomness,
    local_address: SocketAddr,
    /// Sorted by node.
    pub(super) peers: ArcSwap<Vec<Entry>>,
    listener: OnceLock<Postbox<Listener>>,
    guests: Mutex<BTreeMap<u64, Arc<Link>>>,
    serials: AtomicU64,
    shards: AtomicUsize,
    closing: AtomicBool,
    refusals_logged: Mutex<RefusalLog>,
    pub(super) own_greetings: OwnGreetings,
}

/// The times at which refused connections were logged.
#[derive(Default)]
struct RefusalLog {
    last: Option<Moment>,
    by_reason: BTreeMap<String, Moment>,
}

impl RefusalLog {
    /// Whether to log this reason now. If so, it counts as logged.
    fn is_due(&mut self, now: Moment, why: &str) -> bool {
        let any = self.last.is_some_and(|before| now < before + REFUSAL_LOG_EVERY);
        let same = self.by_reason.get(why).is_some_and(|before| now < *before + SAME_REFUSAL_LOG_EVERY);
        if any || same {
            return false;
        }
        if self.by_reason.len() >= REFUSALS_KEPT {
            self.by_reason.clear();
        }
        self.by_reason.insert(why.to_owned(), now);
        self.last = Some(now);
        true
    }
}

impl Inner {
    /// A number that no other connection of this process has.
    pub(super) fn next_serial(&self) -> u64 {
        self.serials.fetch_add(1, Ordering::Relaxed)
    }

    /// The shard for one more connection.
    pub(super) fn next_shard(&self) -> usize {
        self.shards.fetch_add(1, Ordering::Relaxed)
    }

    /// Whether the network is being closed.
    pub(super) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// The actor of a peer.
    pub(super) fn peer(&self, node: NodeId) -> Option<Postbox<Peer>> {
        let peers = self.peers.load();
        find(&peers, node).map(|entry| entry.peer.clone())
    }

    pub(super) fn guest_came(&self, link: Arc<Link>) {
        locked(&self.guests).insert(link.serial, link);
    }

    pub(super) fn guest_went(&self, serial: u64) {
        locked(&self.guests).remove(&serial);
    }

    /// Counts and logs a refused node. While a node joins, one of the two may not know the other as a member for a
    /// moment, or be too early for its knock. That is not worth a warning; the refused node warns if it lasts. A node
    /// may also be in its own list of seeds.
    pub(super) fn note_refused_node(&self, from: SocketAddr, name: &str, refused: &Refused) {
        use RefusalReason::{Direction, NotMember, OtherCluster, Ourselves};
        let is_usual = matches!(refused.reason, Direction | NotMember | OtherCluster | Ourselves);
        self.note(from, name, &refused.text, is_usual);
    }

    /// Counts and logs a refused party without a known name.
    pub(super) fn note_refused(&self, from: SocketAddr, why: &str) {
        self.note(from, "?", why, false);
    }

    /// Counts and logs a refusal. The usual ones are no warnings.
    pub(super) fn note(&self, from: SocketAddr, name: &str, why: &str, is_usual: bool) {
        self.context.telemetry.handshakes_refused.increment();
        let now = self.context.clock.moment();
        let loud = locked(&self.refusals_logged).is_due(now, why);
        // Log only the address, because the port differs for each attempt.
        let address = from.ip();
        match (loud, is_usual) {
            (true, false) => tracing::warn!(from = %address, name, why, "a connection was refused"),
            (true, true) => tracing::info!(from = %address, name, why, "a connection was refused"),
            (false, _) => tracing::debug!(from = %address, name, why, "a connection was refused"),
        }
        self.context.handler.refused(&from.to_string(), why);
    }

    /// On the control thread: starts and stops peer actors so that they match this list.
    fn apply(self: &Arc<Self>, mut specs: Vec<PeerSpec>) {
        if self.is_closing() {
            return;
        }
        specs.sort_by_key(|spec| spec.node);
        specs.dedup_by_key(|spec| spec.node);
        specs.retain(|spec| spec.node != self.options.node);

        let before = self.peers.load_full();
        let mut after = Vec::with_capacity(specs.len());
        for spec in specs {
            let (node, name, address) = (spec.node, spec.name.clone(), spec.address.clone());
            after.push(match find(&before, node) {
                Some(entry) => {
                    if (&name, &address) != (&entry.name, &entry.address) {
                        entry.peer.post_control(PeerMessage::Spec(spec));
                    }
                    Entry { node, slot: entry.slot.clone(), peer: entry.peer.clone(), name, address }
                }
                None => {
                    let slot = Arc::<PeerSlot>::default();
                    let peer = Peer::start(self.clone(), spec, slot.clone(), self.next_shard());
                    Entry { node, slot, peer, name, address }
                }
            });
        }

        for entry in before.iter().filter(|entry| find(&after, entry.node).is_none()) {
            let (done, _) = oneshot::channel();
            entry.peer.post_control(PeerMessage::Stop("no longer a peer of this node", done));
        }
        self.context.peers.store(after.len(), Ordering::Relaxed);
        self.peers.store(Arc::new(after));
    }

    /// The greeting to a node.
    pub(super) fn hello(&self, purpose: Purpose, whom: Option<NodeId>) -> Hello {
        let local = self.context.handler.local();
        Hello {
            protocol_min: PROTOCOL_MIN,
            protocol_max: PROTOCOL_MAX,
            cluster: local.cluster,
            // The ring size of a guest is not checked, and this value can be read by releases that only support powers
            // of two.
            ring_size: if purpose == Purpose::Guest { RingSize::LEAST } else { local.ring_size },
            node: self.options.node,
            name: self.options.name.clone(),
            boot: self.options.boot,
            whom,
            purpose,
            features: FEATURES,
        }
    }
}

pub(super) fn find(entries: &[Entry], node: NodeId) -> Option<&Entry> {
    let place = entries.binary_search_by(|entry| entry.node.cmp(&node)).ok()?;
    entries.get(place)
}

impl Network {
    /// Listens on the address and starts the network, without peers. It runs on the threads of `spawner`. With
    /// `Placement::Here` that is the calling thread, which must then be in an actix or local task context. After an
    /// error nothing runs.
    pub fn start(
        options: NetworkOptions,
        handler: Arc<dyn NetworkHandler>,
        spawner: Spawner,
        clock: Clock,
        randomness: Randomness,
        telemetry: Arc<Telemetry>,
    ) -> Result<Self, NetworkError> {
        if options.name.is_empty() || options.name.len() > NODE_NAME_BYTES_MAX {
            return Err(NetworkError::Name { bytes: options.name.len(), max: NODE_NAME_BYTES_MAX });
        }

        let address = options.listen;
        let unable = |source| NetworkError::Listen { address, source };
        let (bound, local_address) = socket::bind(&options.transport, address).map_err(unable)?;

        let context = ConnectionContext {
            handler,
            clock,
            telemetry,
            limits: options.limits,
            peers: AtomicUsize::new(0),
        };
        let inner = Arc::new(Inner {
            options,
            context: Arc::new(context),
            spawner: spawner.clone(),
            randomness,
            local_address,
            peers: ArcSwap::default(),
            listener: OnceLock::new(),
            guests: Mutex::default(),
            serials: AtomicU64::new(0),
            shards: AtomicUsize::new(0),
            closing: AtomicBool::new(false),
            refusals_logged: Mutex::default(),
            own_greetings: OwnGreetings::default(),
        });

        let shared = inner.clone();
        let started = spawner.on_control(move || match bound.adopt() {
            Ok(acceptor) => {
                let listener = Listener::start(shared.clone(), acceptor);
                let _ = shared.listener.set(listener);
            }
            Err(error) => tracing::error!(%error, "cannot accept connections from other nodes"),
        });
        if started { Ok(Self(inner)) } else { Err(NetworkError::NoThread) }
    }

    pub(super) fn inner(&self) -> &Arc<Inner> {
        &self.0
    }

    /// The address that it listens on.
    pub fn local_address(&self) -> SocketAddr {
        self.0.local_address
    }

    /// Sets the other members. The network connects to new ones and closes the connections to those that are no longer
    /// listed. Changed addresses are used for the next connection. This node itself and duplicates are ignored. Takes
    /// effect shortly afterwards.
    pub fn set_peers(&self, peers: Vec<PeerSpec>) {
        let inner = self.0.clone();
        self.0.spawner.on_control(move || inner.apply(peers));
    }

    /// Connects to a peer at once if it waits for the next attempt, and resets the pauses.
    pub fn nudge(&self, node: NodeId) {
        if let Some(peer) = self.0.peer(node) {
            peer.post_control(PeerMessage::Nudge);
        }
    }

    /// Replaces connections that are not encrypted, or use an earlier certificate of this node, as far as this node
    /// opens them. To be called from time to time. If certificates are required, other connections are closed.
    pub fn renew_connections(&self) {
        let Some(certificates) = self.0.options.transport.certificates() else { return };
        let current = certificates.current().map_or(0, |own| own.version);
        for entry in self.0.peers.load().iter() {
            for channel in Channel::ALL {
                let version = entry.slot.certificate_version(channel);
                let Some(link) = entry.slot.link(channel).load_full().filter(|_| version != current) else {
                    continue;
                };
                if version == 0 && certificates.is_required() {
                    link.close("encrypted connections are required now");
                } else {
                    entry.peer.post_control(PeerMessage::Renew(channel));
                }
            }
        }
    }

    /// Whether both connections to a peer are there and encrypted.
    pub fn is_encrypted(&self, node: NodeId) -> bool {
        let peers = self.0.peers.load();
        find(&peers, node).is_some_and(|entry| {
            let is_encrypted = |channel: Channel| {
                entry.slot.link(channel).load().is_some() && entry.slot.certificate_version(channel) > 0
            };
            Channel::ALL.into_iter().all(is_encrypted)
        })
    }

    /// The certificates that this network uses, if it can use any.
    pub fn certificates(&self) -> Option<&Arc<Certificates>> {
        self.0.options.transport.certificates()
    }

    /// Whether there is a connection to a peer.
    pub fn is_connected(&self, node: NodeId, channel: Channel) -> bool {
        let peers = self.0.peers.load();
        find(&peers, node)
            .is_some_and(|entry| entry.slot.link(channel).load().as_ref().is_some_and(|link| link.is_open()))
    }

    /// The connection to a node on this channel; `None` unless it is open now.
    pub fn open_link(&self, node: NodeId, channel: Channel) -> Option<OpenLink> {
        find(&self.0.peers.load(), node)?
            .slot
            .link(channel)
            .load_full()
            .filter(|link| link.is_open())
            .map(OpenLink)
    }

    /// When anything was last received from a peer.
    pub fn last_heard(&self, node: NodeId) -> Option<Moment> {
        find(&self.0.peers.load(), node).and_then(|entry| entry.slot.last_heard())
    }

    /// Whether a peer accepts messages larger than one frame. False without a connection to it.
    pub fn takes_parts(&self, node: NodeId, channel: Channel) -> bool {
        self.has_feature(node, channel, FEATURE_PARTS)
    }

    /// Whether a peer has announced this feature in the handshake. False without a connection to it.
    pub fn has_feature(&self, node: NodeId, channel: Channel, feature: u64) -> bool {
        let peers = self.0.peers.load();
        find(&peers, node).is_some_and(|entry| {
            entry.slot.link(channel).load().as_ref().is_some_and(|link| link.features & feature != 0)
        })
    }

    /// Tells all callers that wait for a reply of this peer that none will come. For a peer that was seen as down,
    /// whose connection may stay open for some seconds.
    pub fn release_requests(&self, node: NodeId) {
        let peers = self.0.peers.load();
        let Some(entry) = find(&peers, node) else { return };
        for link in Channel::ALL.into_iter().filter_map(|channel| entry.slot.link(channel).load_full()) {
            link.release();
        }
    }

    /// A peer is no longer seen as down, so requests are sent to it again.
    pub fn resume_requests(&self, node: NodeId) {
        let peers = self.0.peers.load();
        let Some(entry) = find(&peers, node) else { return };
        for link in Channel::ALL.into_iter().filter_map(|channel| entry.slot.link(channel).load_full()) {
            link.resume();
        }
    }

    /// Why there is no connection to a peer: the reason of the last failed attempt, or of the end of the last
    /// connection. `None` while there is a connection, and before the first attempt has ended.
    pub fn last_failure(&self, node: NodeId, channel: Channel) -> Option<String> {
        let peers = self.0.peers.load();
        find(&peers, node).and_then(|entry| entry.slot.failure(channel))
    }

    fn with_link(
        &self,
        to: NodeId,
        channel: Channel,
        act: impl FnOnce(&Link) -> Result<(), SendError>,
    ) -> Result<(), SendError> {
        let peers = self.0.peers.load();
        let entry = find(&peers, to).ok_or(SendError::NotConnected)?;
        match &*entry.slot.link(channel).load() {
            Some(link) => act(link),
            None => Err(SendError::NotConnected),
        }
    }

    /// Sends a one-way message, from any thread, without waiting. `encode` appends the body. It runs under the
    /// connection's lock, so it must neither use the network nor own a [`Responder`](super::Responder). After an error
    /// nothing was sent.
    pub fn send(
        &self,
        to: NodeId,
        channel: Channel,
        family: u16,
        version: u16,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
    ) -> Result<(), SendError> {
        let header = FrameHeader { kind: FrameKind::OneWay, family, version, request: 0, remaining_ms: 0 };
        self.with_link(to, channel, |link| link.send(&header, None, encode))
    }

    /// Sends a request, from any thread, without waiting. `encode` is as for [`Self::send`]. If this returns `Ok`,
    /// `on_reply` is called exactly once, with the reply or an error. If it returns an error, nothing was sent, and
    /// `on_reply` is never called. `on_reply` runs on the connection's thread and must be short.
    #[allow(clippy::too_many_arguments)] // a struct would only be built to be taken apart
    pub fn request(
        &self,
        to: NodeId,
        channel: Channel,
        family: u16,
        version: u16,
        remaining: Duration,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
        on_reply: impl FnOnce(Result<Incoming, LinkError>) + Send + 'static,
    ) -> Result<(), SendError> {
        self.with_link(to, channel, |link| {
            link.request(
                family,
                version,
                (self.0.context.clock.moment(), remaining),
                encode,
                Box::new(on_reply),
            )
        })
    }

    /// Sends a request and waits for the reply. Dropping the future does not cancel the request.
    pub async fn call(
        &self,
        to: NodeId,
        channel: Channel,
        family: u16,
        version: u16,
        remaining: Duration,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
    ) -> Result<Incoming, CallError> {
        let (sender, receiver) = oneshot::channel();
        self.request(to, channel, family, version, remaining, encode, move |reply| {
            let _ = sender.send(reply);
        })?;
        Ok(receiver.await.map_err(|_| LinkError::Lost)??)
    }

    /// Connects to an address as a guest, sends one request, waits for the reply, and closes the connection. For
    /// callers that only know an address, such as a node that wants to join. Runs on the calling thread, which must be
    /// a tokio thread. The reply may take `within`, and connecting may take no longer than that, either.
    pub async fn call_address(
        &self,
        address: &str,
        family: u16,
        version: u16,
        within: Duration,
        body: Bytes,
    ) -> Result<(Welcome, Incoming), CallError> {
        let hello = self.0.hello(Purpose::Guest, None);
        let handshake_within = self.0.context.limits.handshake_within.min(within);
        let (socket, buffer, welcome) =
            greet::dial(&self.0.options.transport, address, &hello, handshake_within).await?;
        let answer = guest::ask(socket, buffer, family, version, within, &body);
        let incoming = timeout(within, answer).await.map_err(|_| LinkError::Deadline)??;
        let Incoming { family, version, .. } = incoming;
        if !self.0.context.handler.reads(family, version) {
            return Err(LinkError::Version { version }.into());
        }
        Ok((welcome, incoming))
    }

    /// Sends a notice to whoever is at an address, and ignores the answer. It must contain nothing secret: even a
    /// secured node sends it unencrypted if the other has no certificate.
    #[doc(hidden)]
    pub async fn notify_stranger(
        &self,
        address: &str,
        family: u16,
        version: u16,
        within: Duration,
        body: Bytes,
    ) {
        let transport = &self.0.options.transport;
        let hello = self.0.hello(Purpose::Guest, None);
        let mut dialled = greet::dial(transport, address, &hello, within).await;
        if transport.certificates().is_some() && dialled.as_ref().is_err_and(|error| error.speaks_no_tls()) {
            dialled = greet::dial(&Transport::tcp(), address, &hello, within).await;
        }

        if let Ok((socket, buffer, _)) = dialled {
            let _ = timeout(within, guest::ask(socket, buffer, family, version, within, &body)).await;
        }
    }

    /// Sends a goodbye to all peers and stops: no connections are accepted or opened any more. Messages that were
    /// queued before are written first. After two seconds at most, all connections are closed.
    pub async fn close(&self) {
        let inner = self.0.clone();
        if inner.closing.swap(true, Ordering::AcqRel) {
            return;
        }

        let (all_done, all) = oneshot::channel();
        let shared = inner.clone();
        inner.spawner.on_control(move || {
            if let Some(listener) = shared.listener.get() {
                listener.post_control(StopListening);
            }
            let mut ends = Vec::new();
            for entry in shared.peers.load().iter() {
                let (done, end) = oneshot::channel();
                entry.peer.post_control(PeerMessage::Stop("the node stops", done));
                ends.push(end);
            }
            let _ = all_done.send(ends);
        });

        for link in locked(&inner.guests).values() {
            link.close("the node stops");
        }

        let goodbyes = async {
            for end in all.await.unwrap_or_default() {
                let _ = end.await; // an error means that the peer actor has already ended
            }
        };
        let _ = timeout(CLOSE_WITHIN, goodbyes).await;
        inner.peers.store(Arc::default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_logged_once_in_a_while_and_another_one_soon() {
        let mut logged = RefusalLog::default();
        let at = Moment::from_secs;
        assert!(logged.is_due(at(1), "a"));
        assert!(!logged.is_due(at(2), "a") && logged.is_due(at(2), "b"));
        assert!(!logged.is_due(at(2), "c"), "not many in one second");
        assert!(!logged.is_due(at(300), "a") && logged.is_due(at(301), "a"));
    }
}
