//! The metadata manager: the only writer of this node's metadata. It receives changes as functions of the metadata, and
//! parts of other nodes' metadata as messages. The result is synced to the file before anything else sees it, then it
//! is published, put in force and sent to other nodes. Core decides which entries are valid, and what is sent to whom
//! and when.

pub mod file;

use crate::cluster::administration::AdministrationRefusal;
use crate::context::cluster_record;
use crate::context::losses;
use crate::context::metadata::MetadataChange;
use crate::context::metadata::exchange;
use crate::context::node_core::{Ending, NodeCore};
use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, WrapFuture};
use bytes::Bytes;
use file::MetadataFile;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::cluster::membership::{ClusterState, Status};
use ringwork_core::cluster::metadata::{
    At, Life, Metadata, MetadataDigest, MetadataError, MetadataPart, SharedMetadata, StatementBody,
};
use ringwork_core::gossip::detector::Availability;
use ringwork_core::gossip::spread::{Effects, GossipMessage, Peers, Spread, SpreadConfig, SpreadEffect};
use ringwork_core::ids::NodeId;
use ringwork_core::internal::features::TYPED_VALUES;
use ringwork_core::internal::value;
use ringwork_core::wire::codec;
use ringwork_core::wire::handshake::{PROTOCOL_MAX, PROTOCOL_MIN};
use ringwork_net::Channel;
use ringwork_net::certificates::Certificates;
use ringwork_net::families;
use ringwork_net::revocation::{self, Revocations};
use ringwork_platform::files::FileError;
use ringwork_platform::post::{Postbox, Posted};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of messages that wait for the manager. Further gossip messages are dropped, as on a network, and
/// further changes by operators are refused.
const IN_FLIGHT_MAX: usize = 1024;
/// How often the manager checks its timers, and whether the members have changed.
const TICK: Duration = Duration::from_millis(100);
/// The stamp that a node reports while its metadata is in doubt, so that it confirms no other node's metadata.
const SEEN_IN_DOUBT: u64 = 0;

/// A gossip message about metadata from another node.
pub struct MetadataGossip(pub NodeId, pub Bytes);

/// The content of a message in the family [`families::METADATA`].
#[derive(Serialize, Deserialize)]
struct Envelope {
    message: GossipMessage<MetadataDigest, MetadataPart>,
}

/// A callback for the next metadata that is stored.
type StoreCallback = Box<dyn FnOnce(&mut MetadataManager, Result<(), &FileError>)>;

/// The members that are waited for, and so must have a feature before it is used.
pub(crate) fn waited_for(state: &ClusterState) -> Vec<NodeId> {
    let waited_for = state.members().filter(|(_, member)| member.status().is_waited_for());
    waited_for.map(|(node, _)| node).collect()
}

/// The actor that changes, stores, publishes and gossips this node's metadata.
pub struct MetadataManager {
    node: Arc<NodeCore>,
    file: MetadataFile,
    /// The latest metadata. What is not stored yet is not published either.
    metadata: Metadata,
    /// The published metadata, for gossip.
    shared: SharedMetadata,
    spread: Spread<SharedMetadata>,
    life: Life,
    /// Stamp of the metadata in the file.
    kept: u64,
    keeping: bool,
    waiting: Vec<StoreCallback>,
    /// The cluster state that was processed last.
    state: Arc<ClusterState>,
    certificates: Option<Arc<Certificates>>,
    /// An exchange with the other members is under way, to confirm the metadata.
    is_asking: bool,
}

impl MetadataManager {
    /// Starts the manager on the calling thread. When this returns, the metadata from the file is published and in
    /// force.
    pub fn start(
        node: Arc<NodeCore>,
        file: MetadataFile,
        certificates: Option<Arc<Certificates>>,
    ) -> std::io::Result<Postbox<Self>> {
        let metadata = Metadata::clone(&node.metadata.current());
        let seed = node.randomness.bytes::<8>().map(u64::from_be_bytes)?;
        let shared = SharedMetadata::of(Arc::new(metadata.clone()));
        let spread = Spread::new(now_ms(&node), seed, SpreadConfig::default(), &shared);
        let life = metadata.begin_life(node.id, node.hybrid.next_above(HybridTime::default()));

        // Entries that came from the copy in the store must be written to a new file.
        let lacks_file =
            file.as_ref().is_some_and(|file| !file.exists()) && metadata.namespaces().next().is_some();
        let kept = if lacks_file { !metadata.stamp() } else { metadata.stamp() };

        // The last run may have ended between a join and the arrival of the metadata.
        let state = node.ring.load().state().clone();
        if state.status(node.id) == Some(Status::Joining) && cluster_record::Record::of(&metadata).is_none() {
            node.metadata.await_from(state.cluster());
        }

        let waiting = Vec::new();
        let mut manager = Self {
            node,
            file,
            metadata,
            shared,
            spread,
            life,
            kept,
            keeping: false,
            waiting,
            state,
            certificates,
            is_asking: false,
        };

        manager.publish();
        manager.copy_to_store();
        exchange::serve(&manager.node);
        crate::context::metadata::lease::serve(&manager.node);
        Ok(Postbox::start(IN_FLIGHT_MAX, |_| manager))
    }

    fn at(&mut self) -> At {
        let now = self.node.hybrid.next_above(HybridTime::default());
        if self.metadata.is_over(self.life) {
            self.life = self.metadata.begin_life(self.node.id, now);
        }
        At { life: self.life, now }
    }

    /// Reads the present cluster state. If this node has joined another cluster, it begins with that cluster's
    /// metadata, plus what this node has brought along. Must be called before every change, because changes to the
    /// previous cluster's metadata would be lost.
    fn follow(&mut self) {
        self.state = self.node.ring.load().state().clone();
        if self.metadata.cluster() != self.state.cluster() {
            let before = std::mem::replace(&mut self.metadata, Metadata::new(self.state.cluster()));
            self.life = self.metadata.begin_life(self.node.id, self.life.begun);
            debug_assert!(!self.node.metadata.is_confirmed(), "the ring manager has announced the cluster");
            if self.node.founding.join_data() {
                let was_secured = self.certificates.as_ref().is_some_and(|own| own.is_required());
                let left_out = self.metadata.take_over(&carry_over(before, was_secured), self.life);
                if left_out > 0 {
                    tracing::warn!(
                        left_out,
                        "some settings and properties of the previous cluster have no room in this one"
                    );
                }
            }
        }
    }

    /// Changes that follow from the cluster state. Called whenever the state or the metadata has changed.
    fn react_to_state(&mut self) {
        self.follow();
        let members: Vec<NodeId> = self.state.members().map(|(node, _)| node).collect();
        let state = self.state.clone();
        let is_gone = |node: NodeId| state.status(node) == Some(Status::Removed);
        self.metadata.note_ready(&members);
        self.metadata.retire(&members, is_gone);
        let gone: Vec<String> =
            state.everybody().keys().filter(|node| is_gone(**node)).map(ToString::to_string).collect();
        self.metadata.forget_settings_of(|node| gone.iter().any(|gone| gone == node));

        // A removed node that has the cluster's secret could sign a new certificate, so revoking gains nothing.
        let certificates = self.certificates.as_ref().filter(|certificates| !certificates.are_self_issued());
        let Some(own) = certificates.and_then(|certificates| certificates.current()) else { return };
        if self.node.metadata.is_confirmed() {
            let at = self.at();
            revocation::spare_own(&mut self.metadata, &state, self.node.id, &own, at);
            revocation::revoke_removed(&mut self.metadata, &state, at);
        }
    }

    fn copy_to_store(&self) {
        match file::copy_write(&self.metadata, &*self.node.store) {
            Ok(Some(write)) => self.node.storage.submit(vec![write], true, |_| {}),
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "cannot copy the metadata to the store"),
        }
    }

    /// Whether another member has the same metadata, or the metadata of all other members is in doubt.
    fn is_confirmed(&self) -> bool {
        if self.node.is_outside() || self.node.ring.load().state().cluster() != self.metadata.cluster() {
            return false;
        }
        let others = waited_for(&self.state).into_iter().filter(|node| *node != self.node.id);
        let seen: Vec<_> = others.map(|node| self.metadata.said(node).map(|said| said.seen)).collect();
        seen.contains(&Some(self.metadata.stamp())) || seen.iter().all(|seen| *seen == Some(SEEN_IN_DOUBT))
    }

    /// Asks the other members at once, because clients may be refused until the metadata is confirmed.
    fn ask_for_confirmation(&mut self, ctx: &mut Context<Self>) {
        if self.node.metadata.is_confirmed() || std::mem::replace(&mut self.is_asking, true) {
            return;
        }
        let node = self.node.clone();
        let asking = async move { exchange::for_confirmation(&node).await };
        ctx.spawn(asking.into_actor(self).map(|(), manager, ctx| {
            manager.is_asking = false;
            if manager.is_confirmed() {
                manager.settle(ctx);
            }
        }));
    }

    /// Stores a change if necessary, and then publishes it.
    fn settle(&mut self, ctx: &mut Context<Self>) {
        if self.keeping {
            return;
        }

        self.react_to_state();
        let stamp = self.metadata.stamp();
        if stamp == self.kept && self.metadata.cluster() == self.shared.metadata().cluster() {
            self.publish();
            let waiting = std::mem::take(&mut self.waiting);
            return self.run_callbacks(waiting, Ok(()));
        }

        self.keeping = true;
        self.node.metadata.set_being_stored(true);
        let file = self.file.clone();
        let metadata = self.metadata.clone();
        let node = self.node.clone();
        let kept_metadata = metadata.clone();
        // Changes that are requested while this one is written wait for the next write.
        let served = std::mem::take(&mut self.waiting);
        let write = async move { node.write_when_room(move || file::keep(&file, &metadata)).await };

        ctx.spawn(write.into_actor(self).map(move |result, manager, ctx| {
            debug_assert!(manager.keeping, "metadata writes must not overlap");
            manager.keeping = false;
            match result {
                Ok(()) => {
                    manager.kept = stamp;
                    let newest = std::mem::replace(&mut manager.metadata, kept_metadata);
                    manager.copy_to_store();
                    manager.publish();
                    manager.node.metadata.set_being_stored(false);
                    manager.run_callbacks(served, Ok(()));

                    // The newest metadata includes all of this, and knows what was removed meanwhile.
                    if manager.metadata.join(&newest, |_| true).is_err() {
                        manager.metadata = newest;
                    }
                    manager.settle(ctx);
                }
                Err(error) => {
                    tracing::error!(%error, "cannot write the metadata; stopping the node");
                    manager.run_callbacks(served, Err(&error));
                    manager.node.end(Ending::Failed(format!("the metadata cannot be kept: {error}")));
                }
            }
        }));
    }

    fn run_callbacks(&mut self, waiting: Vec<StoreCallback>, kept: Result<(), &FileError>) {
        for waiting in waiting {
            waiting(self, kept);
        }
    }

    /// Publishes the stored metadata to this node and others, and puts it in force.
    fn publish(&mut self) {
        let is_confirmed = self.node.metadata.is_confirmed() || self.is_confirmed();
        let is_in_doubt = !is_confirmed && self.node.metadata.is_in_doubt();
        let said = StatementBody {
            protocol_min: PROTOCOL_MIN,
            protocol_max: PROTOCOL_MAX,
            features: self.node.metadata.own().clone(),
            seen: if is_in_doubt { SEEN_IN_DOUBT } else { self.metadata.stamp() },
            having: self.metadata.having(),
        };
        if let Err(error) = self.metadata.state(self.node.id, self.node.boot, &said) {
            tracing::error!(%error, "cannot publish the features of this node");
        }
        let members = waited_for(&self.state);
        let active = self.metadata.features_of_all(&members);
        value::set_earlier_readers(
            !active.contains(TYPED_VALUES) && self.metadata.is_known_to_lack(TYPED_VALUES, &members),
        );

        if self.metadata != **self.shared.metadata() {
            self.shared = SharedMetadata::of(Arc::new(self.metadata.clone()));
        }
        let published = self.shared.metadata().clone();
        if let Some(certificates) = &self.certificates {
            certificates.set_revocations(Revocations::of(&published));
        }
        self.node.modules.quarantine.follow(&published);
        losses::note_raised_copies(&self.node, &published);
        self.node.metadata.publish(published.clone(), active);
        if let Some(settings) = self.node.metadata.settings() {
            settings.apply(&published, self.node.id);
        }

        if is_confirmed && self.node.metadata.is_in_doubt() {
            file::forget_origin(&self.file);
        }
        // Confirm only after the settings are in force.
        self.node.metadata.set_confirmed(is_confirmed);
        if let Some(certificates) = &self.certificates {
            certificates.distrust_plain(is_in_doubt);
        }
        self.spread.changed(now_ms(&self.node), &self.shared);
    }

    fn carry_out(&mut self, effects: Effects<SharedMetadata>, ctx: &mut Context<Self>) {
        for effect in effects {
            match effect {
                SpreadEffect::Send { to, message } => self.send(to, message),
                SpreadEffect::Merge { from, part, versions } => {
                    let state = self.node.ring.load().state().clone();
                    match self.metadata.join_part(&part, |node| state.member(node).is_some()) {
                        Ok(false) if !self.keeping => self.merged(from, versions),
                        Ok(_) => {
                            self.waiting.push(Box::new(move |manager, kept| {
                                if kept.is_ok() {
                                    manager.merged(from, versions);
                                }
                            }));
                            self.settle(ctx);
                        }

                        // A node that has just joined may have sent it before it took over the metadata of this
                        // cluster.
                        Err(error @ MetadataError::OtherCluster { .. }) => {
                            self.node.telemetry.states_refused.increment();
                            tracing::debug!(%error, "ignoring metadata of another cluster from a peer");
                        }
                        Err(error) => {
                            self.node.telemetry.states_refused.increment();
                            tracing::warn!(%error, "ignoring invalid metadata from a peer");
                        }
                    }
                }
            }
        }
    }

    fn merged(&mut self, from: NodeId, versions: Option<MetadataDigest>) {
        let effects = self.spread.merged(now_ms(&self.node), from, versions, &self.shared);
        for effect in effects {
            // The only effects are messages with what the other node lacks.
            if let SpreadEffect::Send { to, message } = effect {
                self.send(to, message);
            }
        }
    }

    fn send(&self, to: NodeId, message: GossipMessage<MetadataDigest, MetadataPart>) {
        let Some(network) = self.node.network() else { return };
        let envelope = Envelope { message };
        let encode = |out: &mut Vec<u8>| codec::encode_into(&envelope, out);
        // Lost if there is no connection. The next exchange sends it again.
        let _ = network.send(to, Channel::Control, families::METADATA, families::VERSION, encode);
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        let view = self.node.ring.load_full();
        if !Arc::ptr_eq(view.state(), &self.state) {
            // Only the members matter here, and most changes are of reports or of ownership.
            let before = std::mem::replace(&mut self.state, view.state().clone());
            let is_same =
                before.cluster() == self.state.cluster() && before.everybody() == self.state.everybody();
            if !is_same || !self.node.metadata.is_confirmed() {
                self.settle(ctx);
            }
        }
        self.ask_for_confirmation(ctx);

        let now_ms = now_ms(&self.node);
        // The available members are only determined when a message is due.
        if now_ms < self.spread.next_wakeup_ms() {
            return;
        }
        let (mut available, mut down) = (Vec::new(), Vec::new());
        if let Some(network) = self.node.network() {
            for (node, _) in view.state().members().filter(|(node, _)| *node != self.node.id) {
                let connected = network.is_connected(node, Channel::Control);
                let up = connected && view.availability(node) != Availability::Down;
                if up { &mut available } else { &mut down }.push(node);
            }
        }

        let peers = Peers { available: &available, down: &down };
        let effects = self.spread.tick(now_ms, &self.shared, peers);
        self.carry_out(effects, ctx);
    }

    fn change(&mut self, MetadataChange { change, done }: MetadataChange, ctx: &mut Context<Self>) {
        self.follow();
        let at = self.at();
        let mut changed = self.metadata.clone();
        if let Err(refusal) = change(&mut changed, at) {
            let _ = done.send(Err(refusal));
            // `follow` may have found another cluster state, which has to be processed in any case.
            return self.settle(ctx);
        }

        self.metadata = changed;
        let cluster = self.metadata.cluster();
        self.waiting.push(Box::new(move |manager, kept| {
            if manager.shared.metadata().cluster() != cluster {
                let detail =
                    "this node has joined another cluster meanwhile, and the change is gone; ask again";
                let _ = done.send(Err(AdministrationRefusal::new("other-cluster", detail)));
                return;
            }
            let failed = |error: &FileError| {
                AdministrationRefusal::new("store-failed", format!("the change cannot be kept: {error}"))
            };
            let _ = done.send(kept.map(|()| manager.shared.metadata().clone()).map_err(failed));
        }));
        self.settle(ctx);
    }
}

/// What a node brings along when its cluster joins another one. Anybody could have changed a cluster that was not
/// secured, so its users and security settings stay behind.
fn carry_over(metadata: Metadata, was_secured: bool) -> Metadata {
    let metadata = metadata.only(|name| name != cluster_record::NAMESPACE);
    if was_secured {
        return metadata;
    }

    let mut retained = metadata.only(|name| name == "settings" || !file::SECURING.contains(&name));
    for (name, entries) in metadata.namespaces().filter(|(name, _)| name.as_str() == "settings") {
        entries
            .keys()
            .filter(|key| key.starts_with("security."))
            .for_each(|key| _ = retained.remove(name, key));
    }
    if retained.stamp() != metadata.stamp() {
        tracing::warn!(
            "users and security settings of the previous cluster are not taken over: it was not secured"
        );
    }
    retained
}

fn now_ms(node: &NodeCore) -> u64 {
    node.clock.moment().as_millis() as u64
}

impl Actor for MetadataManager {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.node.ticker.clone().each(TICK, ctx, Self::tick);
    }
}

impl Handler<Posted<MetadataGossip>> for MetadataManager {
    type Result = ();

    fn handle(&mut self, posted: Posted<MetadataGossip>, ctx: &mut Self::Context) {
        let MetadataGossip(from, bytes) = posted.message;
        match codec::decode::<Envelope>(&bytes) {
            Ok(Envelope { message }) => {
                let effects = self.spread.message(now_ms(&self.node), from, message, &self.shared);
                self.carry_out(effects, ctx);
            }
            Err(error) => {
                self.node.telemetry.states_refused.increment();
                tracing::debug!(%error, "cannot read a peer's metadata");
            }
        }
    }
}

impl Handler<Posted<MetadataChange>> for MetadataManager {
    type Result = ();

    fn handle(&mut self, posted: Posted<MetadataChange>, ctx: &mut Self::Context) {
        self.change(posted.message, ctx);
    }
}
