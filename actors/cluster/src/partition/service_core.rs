//! State that all parts of one service on a node share: the addresses of its vnodes, its listeners, its settings. This
//! module decides whether a request goes to a vnode on this node or over the network. The coordinator chooses the node.

use crate::context::node_core::NodeCore;
use crate::context::run_time_settings::RunTimeSetting;
use crate::partition::catching_up::CatchingUp;
use crate::partition::changed_feeds::ChangedFeeds;
use crate::partition::due_jobs::DueJobs;
use crate::partition::late_copies::LateCopies;
use crate::partition::listings::Listings;
use crate::partition::messages::{Asked, Lost, ReplyTo, Request, Task, VnodeAnswer};
use crate::partition::relay::{self, relay_to};
use crate::partition::remote::{Ask, decode_answer, encode_request, formats_of};
use crate::partition::sealed_read::with_sealed;
use crate::partition::tree_table::TreeTable;
use crate::partition::vnode::{Actors, FeedTask, VnodeActor};
use crate::partition::vnode_master::{MasterMessage, Routes, VnodeMaster};
use crate::partition::watch::Watchers;
use arc_swap::ArcSwap;
use futures_util::future::LocalBoxFuture;
use ringwork_core::cluster::metadata::Family;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::features::{FEATURE_CAUSES, FEATURE_FORMATS};
use ringwork_core::limits::FRAME_BYTES_MAX;
use ringwork_core::module::vnode::{Item, Vnode};
use ringwork_core::ring::KeyHash;
use ringwork_core::routing::preflist::{Judgement, PreflistEntry};
use ringwork_core::routing::quorum::{Count, QuorumDefaults, Refusal};
use ringwork_core::wire::WireError;
use ringwork_core::wire::handshake::{FEATURE_PARTS, FEATURE_REQUEST_IDS};
use ringwork_net::families;
use ringwork_net::{Channel, LinkError, Network, SendError};
use ringwork_platform::post::{Full, Postbox};
use ringwork_platform::spawner::spawn;
use ringwork_platform::time::Moment;
use ringwork_platform::trace::Cause;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Time limit for sending items to the other replicas when no request waits for it.
pub(crate) const REPLICATE_WITHIN: Duration = Duration::from_secs(10);

/// How often a read looks whether its partition has been taken over.
const TAKE_OVER_POLL: Duration = Duration::from_millis(5);

/// Whether the sender of a request already knows that a partition was passed to this node, with its data.
fn is_arriving(node: &NodeCore, partition: Partition, asked: Asked) -> bool {
    asked.possession.holder == node.id
        && node.ring.load().ownership(partition).is_some_and(|ours| ours < asked.possession)
        && node.generations.with_inbound().contains(&partition)
}

/// The state that the vnodes and coordinators of one service share on a node.
pub struct ServiceCore<V: Vnode> {
    /// The node.
    pub node: Arc<NodeCore>,
    /// Addresses of local vnodes.
    pub routes: Arc<Routes<V>>,
    /// Subscriptions to changes of keys.
    pub watchers: Arc<Watchers<V>>,
    /// The module's settings.
    pub config: V::Config,
    /// Quorums for requests that do not name any. The number of replicas is not read here.
    pub(crate) quorum: ArcSwap<QuorumDefaults>,
    pub(crate) listings: Listings,
    /// Vnodes with changes for an index on this node.
    pub(crate) changed_feeds: ChangedFeeds,
    /// State of the hash trees of each vnode on this node.
    pub(crate) trees: TreeTable,
    /// Written by the anti-entropy actor.
    pub(crate) catching_up: ArcSwap<CatchingUp>,
    /// Acknowledged writes that a replica still lacks.
    pub(crate) late_copies: LateCopies<V>,
    /// When the vnodes have timers, messages or effects to carry out.
    pub(crate) due_jobs: DueJobs,
    /// Set for an actor module.
    pub(crate) actors: Option<Actors<V>>,
    /// Set by a module whose coordinators in earlier releases need help.
    pub(crate) amend_answer: OnceLock<AmendAnswer<V>>,
    /// The mailbox of the vnode master. Set when that has started.
    pub master: OnceLock<Postbox<VnodeMaster<V>>>,
    /// Set by the writes of clients, and cleared by whoever looks at it. Repairs and links do not set it.
    pub(crate) was_written: AtomicBool,
    senders: Senders<V>,
}

/// The functions that post to a service's actors. actix compiles a handler in each crate that sends its message.
/// Through these pointers, only the crate that hosts the module does that.
struct Senders<V: Vnode> {
    request: PostRequest<V>,
    master_message: fn(&Postbox<VnodeMaster<V>>, MasterMessage<V>),
    feed_task: fn(&Postbox<VnodeActor<V>>, FeedTask),
}

/// Takes the request. It is large, and would be copied for each call if it were passed by value.
type PostRequest<V> = fn(&Arc<ServiceCore<V>>, Partition, &mut Option<Request<V>>);

/// Changes the answer to a command before it is sent to a coordinator of an earlier release.
pub(crate) type AmendAnswer<V> = Box<
    dyn Fn(
            Arc<ServiceCore<V>>,
            <V as Vnode>::Command,
            VnodeAnswer<V>,
        ) -> LocalBoxFuture<'static, VnodeAnswer<V>>
        + Send
        + Sync,
>;

/// Parses a default quorum: a count that `n` replicas can reach.
fn count(text: &str, n: usize) -> Result<Count, String> {
    let count = text.parse::<Count>().ok().filter(|count| (1..=n).contains(&count.of(n)));
    count.ok_or_else(|| format!("it takes one, quorum, all, or a whole number from 1 to {n}"))
}

fn word(count: Count) -> String {
    match count {
        Count::Exactly(count) => count.to_string(),
        Count::One => "one".to_owned(),
        Count::Quorum => "quorum".to_owned(),
        Count::All => "all".to_owned(),
    }
}

/// The length of a message if it is longer than one frame may be.
fn too_large_for_one_frame(encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>) -> Option<usize> {
    let mut bytes = Vec::new();
    encode(&mut bytes).is_ok().then_some(bytes.len()).filter(|bytes| *bytes > FRAME_BYTES_MAX)
}

impl<V: Vnode> ServiceCore<V> {
    #[inline]
    pub(crate) fn note_write(&self) {
        // Reading first keeps the threads from contending for the flag.
        if !self.was_written.load(Ordering::Relaxed) {
            self.was_written.store(true, Ordering::Relaxed);
        }
    }

    /// A service without running vnodes.
    pub fn new(node: Arc<NodeCore>, config: V::Config) -> Self {
        Self {
            routes: Arc::default(),
            watchers: Watchers::new(node.limits.watchers_max),
            due_jobs: DueJobs::default(),
            actors: V::actors(&config).and_then(|actors| actors.downcast().ok()).map(|actors| *actors),
            config,
            quorum: ArcSwap::from_pointee(node.quorum),
            listings: Default::default(),
            changed_feeds: ChangedFeeds::default(),
            trees: TreeTable::new(),
            catching_up: ArcSwap::default(),
            late_copies: LateCopies::default(),
            amend_answer: OnceLock::new(),
            master: OnceLock::new(),
            was_written: AtomicBool::new(false),
            senders: Senders {
                request: Self::post_to_vnode,
                master_message: Postbox::post_control,
                feed_task: Postbox::post_control,
            },
            node,
        }
    }

    /// Sends items that a vnode has changed by itself to all their replicas, without waiting for replies. Reads and
    /// anti-entropy repair what is missed.
    pub(crate) fn replicate(self: &Arc<Self>, changed: Vec<V::Item>) {
        let node = &self.node;
        let deadline = node.clock.moment() + REPLICATE_WITHIN;
        for item in changed {
            let hash = KeyHash::of(V::SERVICE, item.routing_key());
            for entry in node.ring.load().preflist(V::SERVICE, &hash, node.copies_written()) {
                self.ask(&entry, (&entry).into(), &Ask::Merge(&item), ReplyTo::nobody(), deadline, false);
            }
        }
    }

    /// The properties of the service that operators can change.
    pub fn properties(self: &Arc<Self>) -> Vec<RunTimeSetting> {
        type Set = fn(&mut QuorumDefaults, Count);
        let defaults = self.node.quorum;
        let n = defaults.n_val;

        let quorum = |property: &str, configured: Count, what: &str, set: Set| {
            let service = Arc::downgrade(self);
            RunTimeSetting {
                key: format!("{}.{property}", V::SERVICE),
                family: Family::Services,
                takes: format!("{what}: one, quorum, all, or 1 to {n}"),
                configured: word(configured),
                check: Box::new(move |text| count(text, n).map(|_| ())),
                apply: Box::new(move |text| {
                    let count = count(text, n)?;
                    if let Some(service) = service.upgrade() {
                        service.quorum.rcu(|before| {
                            let mut after = **before;
                            set(&mut after, count);
                            after
                        });
                    }
                    Ok(())
                }),
            }
        };

        let never = move |_: &str| {
            Err(format!(
                "the number of replicas does not change at run time: it is {n} by quorum.n_val. To raise it, \
                 restart one node after the other with a higher value"
            ))
        };

        vec![
            quorum("r", defaults.r, "answers that a read waits for", |all, count| all.r = count),
            quorum("w", defaults.w, "acknowledgements that a write waits for", |all, count| all.w = count),
            RunTimeSetting {
                key: format!("{}.n_val", V::SERVICE),
                family: Family::Services,
                takes: "nothing: it is shown, and does not change".to_owned(),
                configured: n.to_string(),
                check: Box::new(never),
                apply: Box::new(|_| Ok(())),
            },
        ]
    }

    pub(crate) fn master(&self) -> Option<&Postbox<VnodeMaster<V>>> {
        self.master.get()
    }

    /// Posts to the master, without a limit. The message is dropped if there is no master yet.
    pub(crate) fn tell_master(&self, message: MasterMessage<V>) {
        if let Some(master) = self.master() {
            (self.senders.master_message)(master, message);
        }
    }

    /// Posts to the change feed of a vnode. The task is dropped if the vnode does not run.
    pub(crate) fn tell_feed(&self, partition: Partition, task: FeedTask) {
        self.routes.find(partition, |vnode| {
            if let Some(vnode) = vnode {
                (self.senders.feed_task)(vnode, task);
            }
        });
    }

    /// Passes a request to the vnode of a partition on this node. If that fails, the request is answered with the
    /// reason. Any answer can come before this returns.
    #[inline]
    pub(crate) fn post(self: &Arc<Self>, partition: Partition, request: Request<V>) {
        (self.senders.request)(self, partition, &mut Some(request));
    }

    fn post_to_vnode(self: &Arc<Self>, partition: Partition, slot: &mut Option<Request<V>>) {
        let must_wait = |request: &mut Request<V>| {
            matches!(request.task, Task::Read(_)) && is_arriving(&self.node, partition, request.asked)
        };
        match slot.take_if(must_wait) {
            Some(request) => self.post_after_take_over(partition, request),
            None => self.post_now(partition, slot),
        }
    }

    /// The live generation is empty until this node has stored its new ownership, and has switched to the received one.
    #[cold]
    fn post_after_take_over(self: &Arc<Self>, partition: Partition, request: Request<V>) {
        self.node.learn(partition, request.asked.possession);
        let service = self.clone();
        let wait = async move {
            let node = &service.node;
            // The other half is left for a reply that says that it is incomplete.
            let until = (node.clock.moment() + request.deadline) / 2;
            while is_arriving(node, partition, request.asked) && node.clock.moment() < until {
                tokio::time::sleep(TAKE_OVER_POLL).await;
            }
            service.post_now(partition, &mut Some(request));
        };
        self.node.spawner.on_control(move || drop(spawn(wait)));
    }

    fn post_now(self: &Arc<Self>, partition: Partition, slot: &mut Option<Request<V>>) {
        let Some(request) = slot else { return };
        with_sealed(self, partition, request);

        // Vnodes send requests without a reply to each other, so those calls could nest without end.
        if matches!(request.task, Task::Read(_) | Task::Run(_) | Task::Merge(_)) && !request.reply.is_nobody()
        {
            self.routes.call(partition, slot);
        }
        if let Some(request) = slot.take() {
            self.post_to_mailbox(partition, request);
        }
    }

    #[inline(never)]
    fn post_to_mailbox(&self, partition: Partition, request: Request<V>) {
        let is_master_busy = || self.master().is_some_and(|master| master.depth() > 0);
        let refused = self.routes.find(partition, |postbox| match postbox {
            // A listing reads only this replica. So it must not overtake a write that has waited for the vnode to start
            // and is still at the master.
            Some(_) if matches!(request.task, Task::Page(_)) && is_master_busy() => {
                self.want(partition, request)
            }
            Some(postbox) => postbox.post(request).err().map(|full| full.0),
            // Do not open a vnode only to answer that another node holds the partition.
            None => match self.node.ring.load().judge(
                V::SERVICE,
                partition,
                request.asked.role,
                request.asked.possession,
            ) {
                Judgement::Moved(ownership) => {
                    self.node.telemetry.requests_moved.increment();
                    request.reply.answer(VnodeAnswer::Moved(ownership));
                    None
                }
                Judgement::Serve { .. } => self.want(partition, request),
            },
        });

        if let Some(request) = refused {
            self.node.telemetry.requests_overloaded.increment();
            request.reply.answer(VnodeAnswer::Refused(Refusal::Overloaded));
        }
    }

    /// Passes a request to the vnode master, which starts the vnode if needed. Returns it if the master's mailbox is
    /// full.
    fn want(&self, partition: Partition, request: Request<V>) -> Option<Request<V>> {
        if !self.node.ring.load().size().contains(partition) {
            let why = format!("there is no partition {partition}");
            request.reply.answer(VnodeAnswer::Refused(Refusal::Unavailable(why)));
            return None;
        }
        let Some(master) = self.master() else { return Some(request) };
        match master.post(MasterMessage::Wanted(partition, request)) {
            Err(Full(MasterMessage::Wanted(_, request))) => Some(request),
            _ => None,
        }
    }

    /// Whether requests can be sent to a node.
    pub(crate) fn reaches(&self, node: NodeId) -> bool {
        let reaches = |network: &Network| {
            network.is_connected(node, Channel::Request) || relay_to(&self.node, network, node).is_some()
        };
        node == self.node.id || self.node.network().is_some_and(|network| reaches(&network))
    }

    #[cold]
    fn no_connection(&self, node: NodeId) -> Lost {
        Lost::Unsent(format!("there is no connection to node {}", self.node.name_of(node)))
    }

    /// Asks a replica, on this node or on another one. A reply is always given.
    pub(crate) fn ask(
        self: &Arc<Self>,
        entry: &PreflistEntry,
        asked: Asked,
        ask: &Ask<'_, V>,
        reply: ReplyTo<V>,
        deadline: Moment,
        sync: bool,
    ) {
        if entry.node == self.node.id {
            let request = Request { asked, task: ask.to_task(), reply, deadline, sync };
            return self.post(entry.partition, request);
        }

        let Some(network) = self.node.network() else {
            return reply.lost(self.no_connection(entry.node));
        };
        let link = network.open_link(entry.node, Channel::Request);
        if (link.is_none() || self.node.peers.detours.contains(entry.node))
            && let Some(relay) = relay_to(&self.node, &network, entry.node)
        {
            let remaining = deadline.saturating_sub(self.node.clock.moment());
            let flags = (sync, self.expects_formats_behind_relay());
            let encode = |out: &mut Vec<u8>| encode_request::<V>(entry.partition, asked, ask, flags, out);
            return relay::ask(&network, relay, entry.node, remaining, encode, reply);
        }
        let Some(link) = link else { return reply.lost(self.no_connection(entry.node)) };

        let flags = (sync, link.has_feature(FEATURE_FORMATS));
        if !flags.1
            && let Err(why) = formats_of::<V>().check_unnamed()
        {
            return reply.answer(VnodeAnswer::Refused(Refusal::Unavailable(why)));
        }
        if !link.has_feature(FEATURE_PARTS)
            && let Some(bytes) =
                too_large_for_one_frame(|out| encode_request::<V>(entry.partition, asked, ask, flags, out))
        {
            let name = self.node.name_of(entry.node);
            let why = SendError::OlderRelease { bytes, max: FRAME_BYTES_MAX };
            return reply.answer(VnodeAnswer::Refused(Refusal::Unavailable(format!("node {name}: {why}"))));
        }

        let now = self.node.clock.moment();
        let latency = self.node.peers.latencies.of(entry.node);
        let clock = self.node.clock.clone();
        // If the request cannot be sent, it is dropped with its reply handle, which then gives this reason.
        let reply = reply.or_if_dropped(Refusal::Overloaded);
        let cause = reply.cause();
        let family = match cause {
            Cause { trace: Some(_), .. } if link.has_feature(FEATURE_CAUSES) => families::SAMPLED_VNODE,
            Cause { request: Some(_), .. } if link.has_feature(FEATURE_REQUEST_IDS) => families::TRACED_VNODE,
            _ => families::VNODE,
        };

        let _ = link.request(
            family,
            families::VERSION,
            (now, deadline.saturating_sub(now)),
            |out| {
                match (family, cause.request) {
                    (families::SAMPLED_VNODE, _) => ringwork_core::wire::codec::encode_into(&cause, out)?,
                    (families::TRACED_VNODE, Some(id)) => out.extend_from_slice(&id.0.to_be_bytes()),
                    _ => {}
                }
                encode_request::<V>(entry.partition, asked, ask, flags, out)
            },
            move |answer| match answer {
                Ok(incoming) => {
                    latency.observe(clock.moment().saturating_sub(now));
                    reply.answer(decode_answer(&incoming.body));
                }
                Err(error @ LinkError::Unsent) => reply.lost(Lost::Unsent(error.to_string())),
                Err(error @ (LinkError::Lost | LinkError::Down)) => reply.lost(Lost::Sent(error.to_string())),
                // The request was sent, so it may have been done.
                Err(error) => reply.answer(VnodeAnswer::Failed(error.to_string())),
            },
        );
    }
}
