//! Requests to the replicas of a key. A coordinator is not an actor but an async function that runs core's quorum state
//! machines on the node that received the request. This module decides which replica is asked when, and follows a
//! partition that has moved to its new holder. Core decides when a request ends, and with which result.

mod batch;
mod complete;
mod coverage;
pub mod feed;
mod following;
mod following_all;
mod items;
mod local_read;
mod ordering;
mod read;
mod replicas;
mod run;
mod waking;
mod write;

#[doc(hidden)]
pub use batch::in_key_order;
#[doc(hidden)]
pub use complete::Degraded;
pub use coverage::{Covering, Listing};
pub use following::Following;
pub use following_all::FollowingAll;
pub use items::{At, CallError, Claimed};
pub(crate) use ordering::freshness;
#[doc(hidden)]
pub use ordering::{are_writes_ordered, is_supported};
pub(crate) use replicas::{GroupOptions, done, done_or_aborted, of_majority};
#[doc(hidden)]
pub use run::Runner;

use crate::context::full_disks;
use crate::context::losses;
use crate::context::refusal::refusal_outside;
use crate::partition::messages::{Lost, ReplyTo};
use crate::partition::remote::Ask;
use crate::partition::service_core::ServiceCore;
use crate::partition::watch::Watch;
use local_read::LocalRead;
use read::ReadGather;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::NodeId;
use ringwork_core::internal::copies::{Copies, Step};
use ringwork_core::internal::losses::ranges_of;
use ringwork_core::internal::reason::Reason;
use ringwork_core::limits::ROUTING_KEY_BYTES_MAX;
use ringwork_core::module::vnode::{Item, Merged, Vnode};
use ringwork_core::ring::KeyHash;
use ringwork_core::routing::preflist::{Preflist, PreflistEntry, Role};
use ringwork_core::routing::quorum::{
    ImpossibleQuorum, QuorumDefaults, QuorumOptions, ReadQuorum, Refusal, Rules, Verdict, WriteQuorum,
};
use ringwork_net::awaited::LOOK_INTERVAL;
use ringwork_platform::time::Moment;
use run::Ran;
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::coop::consume_budget;
use write::{OnDecline, SendOptions, WriteGather};

/// Time limit for commands whose reply nobody waits for.
const REPLICATE_WITHIN: Duration = Duration::from_secs(10);
/// How many times a request to one replica follows a partition that has moved.
const MOVES_FOLLOWED_MAX: u8 = 3;

/// The handle for calling one service: `service.key(b"ann").merge(item).await`. Cheap to clone.
pub struct Service<V: Vnode>(Arc<ServiceCore<V>>);

impl<V: Vnode> Clone for Service<V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// The result of a write.
#[derive(Debug)]
pub struct WriteResult<R> {
    /// See [`Verdict`].
    pub verdict: Verdict,
    /// With `Declined`: the reason from the state of a replica.
    pub declined: Option<Merged>,
    /// The module's reply, for a command that has run.
    pub reply: Option<R>,
    /// Number of replicas that had acknowledged when the result was returned.
    pub acks: usize,
    /// The nodes that had acknowledged, each once.
    pub nodes: Vec<NodeId>,
    /// Whether several acknowledgements were required, and all came from one node. The copies are then on one machine.
    pub alone: bool,
}

#[doc(hidden)]
#[deprecated(note = "use WriteResult")]
pub use WriteResult as Written;

/// What the replicas that acknowledged a command's items had against them: see [`KeyRequest::run_checked`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Objections<R> {
    /// An item was absorbed at a replica, or was in conflict there.
    pub declined: Option<Merged>,
    /// See [`Vnode::merge_or_object`].
    pub replies: Vec<R>,
    /// The replica that has run the command.
    #[doc(hidden)]
    pub ran_at: Option<PreflistEntry>,
    /// Why a replica has failed that may have run it.
    pub(crate) failure: Option<String>,
}

impl<R> Default for Objections<R> {
    fn default() -> Self {
        Self { declined: None, replies: Vec::new(), ran_at: None, failure: None }
    }
}

/// The result of a successful read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadResult<R> {
    /// The joined reply of the replicas.
    pub reply: R,
    /// Fewer than r complete replicas answered, so acknowledged writes may be missing.
    pub degraded: bool,
}

#[doc(hidden)]
#[deprecated(note = "use ReadResult")]
pub use ReadResult as Answered;

/// Why a read failed. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadFailure {
    /// Too few replicas were able to answer.
    Refused(Refusal),
    /// Too few replicas answered in time.
    Deadline,
}

/// A request for one key of a service, before it is sent.
pub struct KeyRequest<'a, V: Vnode> {
    service: &'a Service<V>,
    key: SmallVec<[u8; 32]>,
    hash: KeyHash,
    options: QuorumOptions,
    within: Duration,
    on_decline: OnDecline,
    runner: Runner,
    /// It goes to one replica first, so that it crashes no others.
    is_cautious: bool,
}

#[doc(hidden)]
#[deprecated(note = "use KeyRequest")]
pub use KeyRequest as Keyed;

impl<V: Vnode> Service<V> {
    /// Makes the handle through which a started service is called.
    #[doc(hidden)]
    pub fn new(core: Arc<ServiceCore<V>>) -> Self {
        Self(core)
    }

    /// The state that all parts of the service share.
    pub fn core(&self) -> &Arc<ServiceCore<V>> {
        &self.0
    }

    /// Begins a request for a key.
    pub fn key(&self, key: &[u8]) -> KeyRequest<'_, V> {
        let hash = KeyHash::of(V::SERVICE, key);
        KeyRequest {
            service: self,
            key: SmallVec::from_slice(key),
            hash,
            options: QuorumOptions::default(),
            within: Duration::from_secs(10),
            on_decline: OnDecline::Ends,
            runner: Runner::First,
            is_cautious: false,
        }
    }

    /// Begins a listing: a question to all vnodes, whose replies are merged into one list.
    pub fn coverage(&self, question: V::Question) -> Covering<'_, V> {
        Covering::new(self, question)
    }

    /// The quorums for requests that do not name any: from the configuration, or as changed by an operator.
    #[doc(hidden)]
    pub fn quorum_defaults(&self) -> QuorumDefaults {
        QuorumDefaults { n_val: self.0.node.copies(), ..**self.0.quorum.load() }
    }

    /// The preference list of a key, as this node sees the ring.
    pub fn preflist(&self, key: &[u8], n: usize) -> Preflist {
        self.0.node.ring.load().preflist(V::SERVICE, &KeyHash::of(V::SERVICE, key), n)
    }

    /// Sends a command to every entry of a preference list without waiting for replies, like riak_core's `command`.
    pub fn command(&self, preflist: &Preflist, command: &V::Command) {
        let deadline = self.0.node.clock.moment() + REPLICATE_WITHIN;
        for entry in preflist {
            self.0.ask(entry, entry.into(), &Ask::Run(command), ReplyTo::nobody(), deadline, false);
        }
    }

    /// Sends a command to one entry of a preference list and waits for the reply, as riak_core does. Changed
    /// items are not sent to other replicas. After an error, the command may have run or not.
    pub async fn sync_command(
        &self,
        entry: &PreflistEntry,
        command: &V::Command,
        within: Duration,
    ) -> Result<V::Reply, ReadFailure> {
        let node = &self.0.node;
        let is_there = |range| {
            ranges_of(node.ring.load().size(), entry.partition, node.copies()).any(|own| own == range)
        };
        if let Some(refusal) = losses::refusal(node, V::SERVICE, &is_there) {
            return Err(ReadFailure::Refused(refusal));
        }

        let deadline = node.clock.moment().saturating_add(within);
        match tokio::time::timeout(
            within,
            self.run_at(entry, entry.into(), Ask::Run(command), deadline, false),
        )
        .await
        {
            Ok(Ran::Done { reply, .. }) => Ok(reply),
            Ok(Ran::Refused(refusal)) => Err(ReadFailure::Refused(refusal)),
            Ok(Ran::Lost(Lost::Unsent(why))) => Err(ReadFailure::Refused(Refusal::Unavailable(why))),
            Ok(Ran::Moved(_)) => {
                let why = "the partition has moved; take a new preference list".to_owned();
                Err(ReadFailure::Refused(Refusal::Unavailable(why)))
            }
            Ok(Ran::Failed(_) | Ran::Lost(_)) | Err(_) => Err(ReadFailure::Deadline),
        }
    }

    /// The holders of the n replicas of a key, whether they are up or not.
    #[doc(hidden)]
    pub fn primaries(&self, key: &[u8]) -> Preflist {
        self.0.node.ring.load().primary_preflist(&KeyHash::of(V::SERVICE, key), self.0.node.copies())
    }

    /// Reads from one replica, complete or not. `None` if it is down, refuses, or does not answer in time.
    #[doc(hidden)]
    pub async fn read_replica(
        &self,
        entry: &PreflistEntry,
        command: &V::Command,
        within: Duration,
    ) -> Option<V::Reply> {
        let node = &self.0.node;
        if entry.node != node.id && !node.ring.load().can_be_asked(V::SERVICE, entry.node) {
            return None;
        }

        let deadline = node.clock.moment().saturating_add(within);
        let read = self.run_at(entry, entry.into(), Ask::Read(command), deadline, false);
        match tokio::time::timeout(within, read).await {
            Ok(Ran::Done { reply, .. }) => Some(reply),
            _ => None,
        }
    }

    /// Whether this node has one of the n replicas of the key.
    #[doc(hidden)]
    pub fn is_replica(&self, key: &[u8]) -> bool {
        self.primaries(key).iter().any(|entry| entry.node == self.0.node.id)
    }

    /// Subscribes to changes of a key on this node; `None` if there are too many subscriptions.
    pub fn watch(&self, key: &[u8]) -> Option<Watch<V>> {
        self.0.watchers.watch(KeyHash::of(V::SERVICE, key))
    }

    fn not_serving(&self) -> Option<Refusal> {
        let node = &self.0.node;
        if node.is_outside() || node.is_forming() {
            return Some(refusal_outside());
        }
        node.is_stopping().then_some(Refusal::Stopping)
    }

    /// The entry to ask after a replica has replied `Moved`: the latest known holder.
    fn follow(&self, entry: &PreflistEntry, moved: Ownership) -> PreflistEntry {
        self.0.node.learn(entry.partition, moved);
        let ours = self.0.node.ring.load().ownership(entry.partition);
        let ownership = ours.map_or(moved, |ours| ours.max(moved));
        PreflistEntry {
            partition: entry.partition,
            node: ownership.holder,
            role: Role::Primary,
            possession: ownership,
        }
    }
}

impl<V: Vnode> KeyRequest<'_, V> {
    /// Sets the quorums for this request.
    pub fn quorum(mut self, options: QuorumOptions) -> Self {
        self.options = options;
        self
    }

    /// Sets the time limit for this request. The default is ten seconds.
    pub fn within(mut self, time: Duration) -> Self {
        self.within = time;
        self
    }

    /// Refuses a write before any replica sees it if the disk of this node is nearly full, or those of too many
    /// replicas. A replica that refuses a write counts as incomplete, so refused writes would leave none to read.
    fn without_space(&self, items: &[V::Item], command: Option<&V::Command>) -> Option<Refusal> {
        let only_deletes = || items.iter().all(V::Item::is_deletion) && command.is_none_or(V::only_deletes);
        let largest_bytes =
            || items.iter().map(V::Item::bytes_about).chain(command.map(V::payload_bytes)).max();
        let node = Some(&self.service.0.node).filter(|_| !V::IN_MEMORY)?;
        node.without_space(true, || !only_deletes())
            .or_else(|| node.without_room_for(|| largest_bytes().unwrap_or(0)))
            .or_else(|| {
                (node.modules.full_disks.any() && !only_deletes()).then(|| self.without_space_elsewhere())?
            })
    }

    #[cold]
    fn without_space_elsewhere(&self) -> Option<Refusal> {
        let (rules, _) = self.begin().ok()?;
        full_disks::refusal(&self.service.0.node, &self.preflist(&rules), rules.w)
    }

    /// A direct write: sends an item that needs no decision by a replica to all n replicas at once.
    pub async fn merge(&self, item: V::Item) -> Result<WriteResult<V::Reply>, ImpossibleQuorum> {
        let (rules, deadline, _copies) = self.begin_write()?;
        let (w, gather) = match self.send_to_all(item, rules, deadline) {
            Ok(gather) => (rules.w, gather),
            Err(refusal) => return Ok(WriteResult::refused(refusal)),
        };
        let verdict = self.wait_for(&gather, deadline).await;
        Ok(gather.written(verdict, None, w))
    }

    fn send_to_all(
        &self,
        item: V::Item,
        rules: Rules,
        deadline: Moment,
    ) -> Result<Arc<WriteGather<V>>, Refusal> {
        if item.routing_key() != self.key.as_slice() {
            // Its replicas are elsewhere: nobody would find it.
            let why =
                "the item has another routing key than the request; take the request's key from the item";
            return Err(Refusal::Unavailable(why.to_owned()));
        }
        self.without_space(std::slice::from_ref(&item), None).map_or(Ok(()), Err)?;

        let (preflist, sending) = (self.preflist(&rules), self.sending(&rules, self.on_decline, deadline));
        let quorum = self.write_quorum(rules, &preflist)?;
        self.service.0.note_write();
        let gather = WriteGather::new(self.service, quorum, &preflist, vec![item], sending);
        (0..gather.replicas()).for_each(|replica| gather.send(replica));
        Ok(gather)
    }

    /// Reads from r complete replicas, joins their replies, and repairs replicas that lacked something. If there are
    /// fewer than r, it also asks all nodes that may have hinted data, and marks the result as degraded.
    pub async fn read(
        &self,
        mut command: V::Command,
    ) -> Result<Result<ReadResult<V::Reply>, ReadFailure>, ImpossibleQuorum> {
        // A vnode on this thread answers at once, so a loop of reads would never let other tasks run.
        consume_budget().await;
        let (rules, deadline) = self.begin()?;
        if let Some(refusal) = self.service.not_serving().or_else(|| self.lost(&rules)) {
            return Ok(Err(ReadFailure::Refused(refusal)));
        }

        let mut preflist = self.preflist(&rules);
        let mut local = LocalRead::begin(self.service, &rules, &preflist, &command, deadline);
        if let Some((entry, reply)) = local.as_ref().and_then(|local| local.take_complete()) {
            if V::KEEPS_SINGLE_REPLY {
                return Ok(Ok(ReadResult { reply, degraded: false }));
            }
            return Ok(self.service.resolve(&command, deadline, false, &[entry], &[reply]));
        }

        let mut moves = 0;
        loop {
            let mut quorum = match ReadQuorum::new(rules, &preflist, self.service.0.node.id) {
                Ok(quorum) => quorum,
                Err(refusal) => return Ok(Err(ReadFailure::Refused(refusal))),
            };
            let latencies = &self.service.0.node.peers.latencies;
            if latencies.should_avoid_slow_nodes() {
                quorum.postpone(|node| latencies.is_slow(node));
            }

            let gather = ReadGather::new(self.service, quorum, &preflist, command, deadline, local.take());
            let refusal = match gather.clone().carry_out(self.is_cautious).await {
                Err(ReadFailure::Refused(refusal)) => refusal,
                Ok(result)
                    if result.degraded && self.has_only_asked_lost_replicas(&gather, deadline).await =>
                {
                    let why =
                        "the replicas that have answered have lost their data, and have not fetched it again";
                    return Ok(Err(ReadFailure::Refused(Refusal::Unavailable(why.to_owned()))));
                }
                // The loss may have been recorded during the read.
                answered => {
                    return Ok(self
                        .lost(&rules)
                        .map_or(answered, |refusal| Err(ReadFailure::Refused(refusal))));
                }
            };
            let has_moved =
                matches!(&refusal, Refusal::Unavailable(why) if Reason::of(why) == Some(Reason::HintsMoved));
            match Box::pin(self.replaced(&rules, &preflist, deadline, gather.has_lost())).await {
                Some(next) => preflist = next,
                None if has_moved && moves < MOVES_FOLLOWED_MAX => moves += 1,
                None => return Ok(Err(ReadFailure::Refused(refusal))),
            }
            command = gather.command().clone();
        }
    }

    /// Sends a command that stores nothing to all nodes that a read may ask, without waiting for replies.
    #[doc(hidden)]
    pub fn notify(&self, command: &V::Command) -> Result<(), ImpossibleQuorum> {
        let (rules, deadline) = self.begin()?;
        let preflist = self.preflist(&rules);
        let partitions: Vec<_> = preflist.iter().map(|entry| entry.partition).collect();
        let hinted = self.service.0.node.ring.load().hinted_of(V::SERVICE, &partitions);

        for entry in preflist.iter().chain(&hinted) {
            self.service.0.ask(entry, entry.into(), &Ask::Read(command), ReplyTo::nobody(), deadline, false);
        }
        Ok(())
    }

    /// After a request that failed: if a node of its preference list cannot be reached, waits until another one
    /// replaces it or it is connected again, and returns the list to ask then. `has_lost`: a node could not be reached
    /// during the request. `None` if it failed for other reasons, or at the deadline.
    async fn replaced(
        &self,
        rules: &Rules,
        asked: &Preflist,
        deadline: Moment,
        mut has_lost: bool,
    ) -> Option<Preflist> {
        let core = &self.service.0;
        let node = &self.service.0.node;
        let nodes = |list: &Preflist| list.iter().map(|entry| entry.node).collect::<SmallVec<[NodeId; 5]>>();

        while node.clock.moment() + LOOK_INTERVAL < deadline {
            let next = self.preflist(rules);
            if nodes(&next) != nodes(asked) {
                return Some(next);
            }
            let lost: SmallVec<[NodeId; 5]> =
                nodes(asked).into_iter().filter(|node| !core.reaches(*node)).collect();
            if lost.is_empty() && !has_lost {
                return None;
            }

            let is_back = lost.is_empty();
            has_lost = true;
            node.peers.awaited.note(lost);
            tokio::time::sleep(LOOK_INTERVAL).await;
            if is_back {
                return Some(self.preflist(rules));
            }
        }
        None
    }

    fn sending(&self, rules: &Rules, on_decline: OnDecline, deadline: Moment) -> SendOptions {
        let replaced_from = rules.sloppy.then_some((self.hash, rules.n));
        SendOptions { on_decline, deadline, sync: rules.dw > 0, replaced_from }
    }

    fn begin(&self) -> Result<(Rules, Moment), ImpossibleQuorum> {
        let node = &self.service.0.node;
        Ok((
            self.options.resolve(&self.service.quorum_defaults())?,
            node.clock.moment().saturating_add(self.within),
        ))
    }

    /// The write must hold the number of copies until it has ended.
    fn begin_write(&self) -> Result<(Rules, Moment, Arc<Copies>), ImpossibleQuorum> {
        let copies = self.service.0.node.record().copies();
        let (rules, deadline) = self.begin()?;
        Ok((if copies.step == Step::Done { rules } else { copies.widen(rules) }, deadline, copies))
    }

    /// The refusal of any request, if the key's data is lost on all its replicas.
    fn lost(&self, rules: &Rules) -> Option<Refusal> {
        let node = &self.service.0.node;
        losses::refusal_with_copies(node, V::SERVICE, rules.n, &|range| {
            range == node.ring.load().size().partition_of(&self.hash)
        })
    }

    async fn has_only_asked_lost_replicas(&self, gather: &ReadGather<V>, deadline: Moment) -> bool {
        let node = &self.service.0.node;
        let within = deadline.saturating_sub(node.clock.moment());
        !V::IN_MEMORY && losses::have_all_lost(node, V::SERVICE, gather.primaries_in_doubt(), within).await
    }

    fn preflist(&self, rules: &Rules) -> Preflist {
        let view = self.service.0.node.ring.load();
        if rules.sloppy {
            view.preflist(V::SERVICE, &self.hash, rules.n)
        } else {
            view.strict_preflist(V::SERVICE, &self.hash, rules.n)
        }
    }

    fn write_quorum(&self, rules: Rules, preflist: &Preflist) -> Result<WriteQuorum, Refusal> {
        if let Some(refusal) = self.service.not_serving().or_else(|| self.lost(&rules)) {
            return Err(refusal);
        }
        if !(1..=ROUTING_KEY_BYTES_MAX).contains(&self.key.len()) {
            let bytes = self.key.len();
            let why = format!("a key of {bytes} bytes: 1 to {ROUTING_KEY_BYTES_MAX} are allowed");
            return Err(Refusal::Unavailable(why));
        }
        let node = &self.service.0.node;
        if V::REFUSES_OLD_WRITES
            && node.pause_detector.was_paused(node.clock.moment(), node.cluster_clock.machine_ms())
        {
            let why = "this node stood still for a while, and the request may be old; send it again";
            return Err(Refusal::Unavailable(why.to_owned()));
        }
        WriteQuorum::new(rules, preflist)
    }

    async fn wait_for(&self, gather: &Arc<WriteGather<V>>, deadline: Moment) -> Verdict {
        // Writes that change nothing can be answered at once, too.
        consume_budget().await;

        let node = &self.service.0.node;
        let verdict = loop {
            let left = deadline.saturating_sub(node.clock.moment());
            match tokio::time::timeout(left.min(LOOK_INTERVAL), gather.verdict()).await {
                Ok(verdict) => break verdict,
                Err(_) if left <= LOOK_INTERVAL => break gather.deadline(),
                Err(_) => gather.replace_down_replicas(),
            }
        };
        if verdict == Verdict::Unknown {
            node.telemetry.requests_unknown.increment();
        }
        verdict
    }
}

impl<R> WriteResult<R> {
    fn refused(refusal: Refusal) -> Self {
        let verdict = Verdict::Refused(refusal);
        Self { verdict, declined: None, reply: None, acks: 0, nodes: Vec::new(), alone: false }
    }
}
