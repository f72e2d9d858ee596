//! Finds the leader of a group, and repeats a task until it has an answer. This module decides when a call is refused,
//! and when its outcome is unknown: as soon as one attempt may have been carried out.

use crate::call::protocol::{
    Answer, Call, EVENTS_WAIT, Fault, Identity, Order, Read, ReplicaStatus, ReplyTo, Request, TOO_OLD, Task,
    encode_with_cut, split_cut,
};
use crate::call::topic::GroupTopics;
use crate::error::EntityError;
use crate::mutant::{Mutant, planted};
use crate::store::disk::GroupId;
use crate::store::placement::{self, COLLECTIONS_FEATURE, GROUPS_MAX, VISITORS_FEATURE};
use crate::store::rows::Address;
use futures_util::future::BoxFuture;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::NodeId;
use ringwork_core::module::call_id::CallId;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::codec;
use ringwork_net::{Channel, Incoming, LinkError, SendError, families};
use ringwork_platform::locks::locked;
use ringwork_platform::post::Permits;
use ringwork_platform::time::Moment;
use ringwork_runtime::node::NodeCore;
use serde::de::DeserializeOwned;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// The usual deadline of a task.
pub(crate) const WITHIN: Duration = Duration::from_secs(10);
/// After this time without an answer the other voters are asked, and they check their leader.
const DOUBT_AFTER: Duration = Duration::from_millis(300);
const DOUBT_EVERY: Duration = Duration::from_millis(100);
/// All callers on a node share one search for each group.
const SEARCH_EVERY: Duration = Duration::from_millis(25);
const SEARCH_WITHIN: Duration = Duration::from_secs(3);
/// Each so many searches ask all members, because the group may not have moved to its intended nodes yet.
const WIDE_SEARCH_EVERY: u32 = 4;
/// How long a call waits for a majority to come back.
const REFUSE_AFTER: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
struct Route {
    leader: NodeId,
    term: u64,
    /// The node that knew of the leader. It passes tasks on if there is no direct connection.
    informant: NodeId,
}

#[derive(Default)]
struct Search {
    route: Option<Route>,
    next_at: Moment,
    count: u32,
    /// Why there is no leader, and when that was said.
    obstacle: Option<(String, Moment)>,
}

/// Serves a request on this node.
pub(crate) type ServeHere = Box<dyn Fn(Request, ReplyTo) + Send + Sync>;

/// Starts a task on the thread of a group's worker. Returns false if there is none.
pub(crate) type Spawn = Box<dyn Fn(GroupId, BoxFuture<'static, ()>) -> bool + Send + Sync>;

/// The highest [cut](crate::store::archive) that a node knows.
#[derive(Clone, Default)]
pub(crate) struct NodeCut(Arc<AtomicU64>);

impl NodeCut {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(SeqCst)
    }

    /// Returns the cut afterwards.
    pub(crate) fn raise(&self, cut: u64) -> u64 {
        let known = self.get();
        if cut > known { self.0.fetch_max(cut, SeqCst).max(cut) } else { known }
    }
}

pub(crate) struct Caller {
    pub(crate) cut: NodeCut,
    pub(crate) node: Arc<NodeCore>,
    /// One for each follower of events.
    pub(crate) followers: Arc<Permits>,
    serve_here: ServeHere,
    pub(crate) spawn: Spawn,
    searches: Vec<Mutex<Search>>,
    topics: Vec<GroupTopics>,
}

impl Caller {
    pub(crate) fn new(node: Arc<NodeCore>, serve_here: ServeHere, spawn: Spawn) -> Self {
        let topics = (0..GROUPS_MAX).map(|_| GroupTopics::default()).collect();
        let searches = (0..GROUPS_MAX).map(|_| Mutex::default()).collect();
        Self {
            cut: NodeCut::default(),
            followers: Permits::new(node.limits.watchers_max),
            node,
            serve_here,
            spawn,
            searches,
            topics,
        }
    }

    pub(crate) fn topics(&self, group: GroupId) -> &GroupTopics {
        &self.topics[usize::from(group)]
    }

    pub(crate) fn new_id(&self) -> CallId {
        CallId::of(self.node.stamp_above(HybridTime::default()))
    }

    pub(crate) fn group_of(&self, address: &Address) -> GroupId {
        placement::group_of(address, self.node.ring.load().size())
    }

    pub(crate) fn groups(&self) -> std::ops::Range<GroupId> {
        placement::groups(self.node.ring.load().size())
    }

    pub(crate) fn members(&self) -> Vec<NodeId> {
        self.node.ring.load().state().members().map(|(node, _)| node).collect()
    }

    pub(crate) fn names(&self, nodes: &[NodeId]) -> String {
        Vec::from_iter(nodes.iter().map(|node| self.node.name_of(*node))).join(", ")
    }

    /// The names of those among `nodes` that lack [`COLLECTIONS_FEATURE`]. One that has not said anything yet does not
    /// count, or each join would switch the feature off for a moment.
    pub(crate) fn outdated(&self, nodes: Vec<NodeId>) -> Option<String> {
        self.lacking(COLLECTIONS_FEATURE, nodes)
    }

    fn lacking(&self, feature: &str, mut nodes: Vec<NodeId>) -> Option<String> {
        let metadata = self.node.metadata.current();
        nodes.retain(|node| metadata.said(*node).is_some_and(|said| !said.features.contains(feature)));
        (!nodes.is_empty()).then(|| self.names(&nodes))
    }

    /// The error names the members that keep that feature from being used.
    pub(crate) fn upgrade(&self) -> Result<(), String> {
        self.support(COLLECTIONS_FEATURE)
    }

    pub(crate) fn support(&self, feature: &str) -> Result<(), String> {
        if self.node.metadata.is_active(feature) {
            return Ok(());
        }
        self.lacking(feature, self.members()).map_or(Ok(()), Err)
    }

    pub(crate) fn require_visitors(&self) -> Result<(), EntityError> {
        self.support(VISITORS_FEATURE)
            .map_err(|outdated| EntityError::before_upgrade("visitors and watches", &outdated))
    }

    pub(crate) fn require_workflows(&self) -> Result<(), EntityError> {
        self.support(placement::WORKFLOWS_FEATURE)
            .map_err(|outdated| EntityError::before_upgrade("workflows", &outdated))
    }

    pub(crate) fn require_archive(&self) -> Result<(), EntityError> {
        self.support(placement::ARCHIVE_FEATURE)
            .map_err(|outdated| EntityError::before_upgrade("archives and repairs", &outdated))
    }

    pub(crate) fn require_upgrade(&self, what: &str) -> Result<(), EntityError> {
        self.upgrade().map_err(|outdated| EntityError::before_upgrade(what, &outdated))
    }

    pub(crate) fn reaches(&self, node: NodeId) -> bool {
        node == self.node.id
            || self.node.ring.load().availability(node) != Availability::Down
                && self.node.network().is_some_and(|network| network.is_connected(node, Channel::Request))
    }

    /// Sends a request to a node, which can be this one.
    pub(crate) fn send(&self, to: NodeId, request: Request, within: Duration, reply: ReplyTo) {
        if to == self.node.id {
            return (self.serve_here)(request, reply);
        }
        let Some(network) = self.node.network() else { return reply.send(Err(Fault::NotLeader)) };

        // The network drops its callback if it sends nothing, which would count as a lost answer.
        let reply = Arc::new(Mutex::new(reply));
        let (for_network, own_cut) = (reply.clone(), self.cut.clone());
        let on_reply = move |incoming: Result<Incoming, LinkError>| {
            let reply = std::mem::take(&mut *locked(&for_network));
            reply.send(match incoming {
                Ok(incoming) => {
                    let (cut, answer) = split_cut(&incoming.body);
                    own_cut.raise(if planted(Mutant::ReplyWithoutCut) { 0 } else { cut });
                    codec::decode(answer).unwrap_or(Err(Fault::NoAnswer))
                }
                Err(LinkError::Unsent) => Err(Fault::NotLeader),
                Err(_) => Err(Fault::NoAnswer),
            });
        };
        let encode = |out: &mut Vec<u8>| encode_with_cut(self.cut.get(), &request, out);
        let sent = network.request(
            to,
            Channel::Request,
            families::GROUPS,
            families::VERSION,
            within,
            encode,
            on_reply,
        );
        if let Err(error) = sent {
            let reply = std::mem::take(&mut *locked(&reply));
            reply.send(Err(if matches!(error, SendError::Full) { Fault::Busy } else { Fault::NotLeader }));
        }
    }

    fn begin(&self, to: NodeId, request: Request, within: Duration) -> oneshot::Receiver<Answer> {
        let (sender, receiver) = oneshot::channel();
        self.send(to, request, within, ReplyTo::new(|answer| drop(sender.send(answer))));
        receiver
    }

    /// Asks one node, once.
    pub(crate) async fn ask_node<T: DeserializeOwned>(
        &self,
        to: NodeId,
        request: Request,
        within: Duration,
    ) -> Result<T, Fault> {
        let answer = timeout(within, self.begin(to, request, within)).await;
        Ok(codec::decode(&answer.ok().and_then(Result::ok).ok_or(Fault::NoAnswer)??)?)
    }

    fn search(&self, group: GroupId) -> MutexGuard<'_, Search> {
        locked(&self.searches[usize::from(group)])
    }

    pub(crate) fn known_leader(&self, group: GroupId) -> Option<NodeId> {
        self.search(group).route.map(|route| route.leader)
    }

    /// The leader, and the node through which it is reached.
    pub(crate) fn known_route(&self, group: GroupId) -> Option<(NodeId, NodeId)> {
        let Route { leader, informant, .. } = self.search(group).route?;
        Some((leader, if self.reaches(leader) { leader } else { informant }))
    }

    fn without_majority(&self, group: GroupId, missing: &[NodeId]) -> String {
        format!(
            "group {group} has no majority: its replicas on {} are lost or do not answer",
            self.names(missing)
        )
    }

    /// Asks the voters for their leader. Their answers change the route.
    fn look_for_leader(self: &Arc<Self>, group: GroupId, pause: Duration) {
        let now = self.node.clock.moment();
        let mut search = self.search(group);
        if now < search.next_at {
            return;
        }
        search.next_at = now + pause;
        search.count = search.count.wrapping_add(1);

        let intended = placement::intended(self.node.ring.load().state(), group, self.node.quorum.n_val);
        if !intended.iter().any(|node| self.reaches(*node)) {
            search.obstacle = Some((self.without_majority(group, &intended), now));
        }
        let asked = if search.count.is_multiple_of(WIDE_SEARCH_EVERY) { self.members() } else { intended };
        drop(search);

        for node in asked {
            let caller = Arc::downgrade(self);
            let reply = ReplyTo::new(move |answer| {
                _ = caller.upgrade().map(|caller| caller.learn(group, node, answer))
            });
            self.send(
                node,
                Request::Replica { group, order: Order::Status { doubts: true } },
                SEARCH_WITHIN,
                reply,
            );
        }
    }

    fn learn(&self, group: GroupId, informant: NodeId, answer: Answer) {
        let mut search = self.search(group);
        let obstacle = match answer.and_then(|status| Ok(codec::decode(&status)?)) {
            Ok(Some(ReplicaStatus { leader: Some(leader), term, .. })) => {
                if search.route.is_none_or(|known| known.term < term) {
                    search.route = Some(Route { leader, term, informant });
                }
                return search.obstacle = None;
            }
            Ok(Some(status)) if !status.missing.is_empty() => self.without_majority(group, &status.missing),
            Err(Fault::Error(error)) => error.to_string(),
            _ => return,
        };
        search.obstacle = Some((obstacle, self.node.clock.moment()));
    }

    /// Waits for the leader's answer, unless the group gets another leader first.
    async fn attempt(
        self: &Arc<Self>,
        group: GroupId,
        route: Route,
        task: &Task,
        deadline: Moment,
    ) -> Answer {
        let left = || deadline.saturating_sub(self.node.clock.moment());
        let Route { leader, informant, .. } = route;
        let to = if self.reaches(leader) { leader } else { informant };
        let within = left();
        let mut answer =
            self.begin(to, Request::Leader { leader, group, within, task: task.clone() }, within);

        let is_held = matches!(
            task,
            Task::Read(Read::Events { after: Some(_), .. }) | Task::Changes { after: Some(_), .. }
        );
        let mut patience = if is_held { EVENTS_WAIT + 2 * DOUBT_AFTER } else { DOUBT_AFTER };
        loop {
            if let Ok(answer) = timeout(patience.min(left()), &mut answer).await {
                return answer.unwrap_or(Err(Fault::NoAnswer));
            }
            let known = self.search(group).route;
            if left().is_zero()
                || known.is_some_and(|known| known.leader != leader && known.term > route.term)
            {
                return Err(Fault::NoAnswer);
            }
            self.look_for_leader(group, DOUBT_EVERY);
            patience = DOUBT_EVERY;
        }
    }

    /// Has the leader of a group carry out a task.
    pub(crate) async fn run(
        self: &Arc<Self>,
        group: GroupId,
        mut task: Task,
        within: Duration,
    ) -> Result<Blob, EntityError> {
        let begun = self.node.clock.moment();
        if task.is_for_workflows() {
            self.require_workflows()?;
        } else if matches!(task, Task::Archive(_)) {
            self.require_archive()?;
        } else if matches!(task, Task::Visit(..) | Task::Changes { .. } | Task::Presence(_)) {
            self.require_visitors()?;
        }

        let writes = task.writes();
        let mut may_be_done = false;
        let mut pause = Duration::from_millis(1);

        let error = loop {
            let route = self.search(group).route;
            let answer = match route {
                Some(route) => self.attempt(group, route, &task, begun + within).await,
                None => Err(Fault::NotLeader),
            };

            match (answer, &mut task) {
                (Ok(reply), _) => return Ok(reply),
                (Err(Fault::Error(error)), _) if error.is_final() => return Err(error),
                (Err(Fault::Error(error)), _) if error.is_quarantined() => break error,
                // An earlier attempt may have a receipt, so wait until the leader has room to look.
                (Err(Fault::Error(EntityError::Refused(_))), _) if may_be_done => {}
                (Err(Fault::Error(error)), _) => break error,
                (Err(Fault::Busy), _) => {}
                // No attempt has run, so only this node's clock is behind.
                (
                    Err(Fault::ReceiptExpired(horizon)),
                    Task::Call(Call { identity: Identity::Call(id), .. })
                    | Task::Visit(Call { identity: Identity::Call(id), .. }, _),
                ) if !may_be_done => {
                    *id = CallId::of(self.node.stamp_above(horizon.time()));
                }
                (Err(Fault::ReceiptExpired(_)), _) => {
                    break EntityError::Failed(TOO_OLD.to_owned());
                }
                (Err(fault @ (Fault::NotLeader | Fault::NoAnswer)), _) => {
                    may_be_done |= writes && matches!(fault, Fault::NoAnswer);
                    self.search(group).route.take_if(|known| Some(*known) == route);
                    self.look_for_leader(group, SEARCH_EVERY);
                }
            }

            let now = self.node.clock.moment();
            let is_late = now + pause >= begun + within;
            let obstacle = self.search(group).obstacle.clone();
            match obstacle.filter(|(_, at)| now < *at + DOUBT_AFTER && route.is_none()) {
                Some((why, _)) if is_late || !may_be_done && now >= begun + REFUSE_AFTER => {
                    break EntityError::Refused(why);
                }
                _ if is_late => {
                    break EntityError::Refused(format!("group {group} has no leader that answers in time"));
                }
                _ => sleep(pause).await,
            }
            pause = (pause * 2).min(SEARCH_EVERY);
        };

        // If an attempt may have taken effect, any other error would wrongly say that nothing has changed.
        Err(if may_be_done && !planted(Mutant::RefuseAfterProposal) { EntityError::Unknown } else { error })
    }

    pub(crate) async fn read<T: DeserializeOwned>(
        self: &Arc<Self>,
        group: GroupId,
        read: Read,
    ) -> Result<T, EntityError> {
        self.ask(group, Task::Read(read)).await
    }

    /// The future is boxed, so that a subscription is small while it waits.
    pub(crate) async fn ask<T: DeserializeOwned>(
        self: &Arc<Self>,
        group: GroupId,
        task: Task,
    ) -> Result<T, EntityError> {
        Ok(codec::decode(&Box::pin(self.run(group, task, WITHIN)).await?)?)
    }
}
