//! Finds the leader of a group, and repeats a task until it has an answer. This module decides when a call is refused,
//! and when its outcome is unknown: as soon as one attempt may have been carried out.

use crate::call::routing::known_locations::KnownLocations;
use crate::call::routing::topic::GroupTopics;
use crate::call::wire::protocol::{
    Answer, Call, EVENTS_WAIT, Fault, Identity, Read, ReplicaStatus, ReplyTo, Request, Task, encode_with_cut,
    split_cut,
};
use crate::call::wire::requests::{Question, ReadStatus};
use crate::error::EntityError;
use crate::mutant::{Mutant, planted};
use crate::store::disk::GroupId;
use crate::store::indexes::IndexId;
use crate::store::locations::Locations;
use crate::store::placement::{self, COLLECTIONS_FEATURE, GROUPS_PER_NODE_MAX, Layout, VISITORS_FEATURE};
use futures_util::future::BoxFuture;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::NodeId;
use ringwork_core::internal::backoff::Backoff;
use ringwork_core::internal::features::FEATURE_CAUSES;
use ringwork_core::internal::reason::Reason;
use ringwork_core::internal::scale::FEATURE_LARGE_CLUSTERS;
use ringwork_core::module::call_id::CallId;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::codec;
use ringwork_net::{Channel, Incoming, LinkError, SendError, families};
use ringwork_platform::locks::locked;
use ringwork_platform::post::Permits;
use ringwork_platform::time::Moment;
use ringwork_runtime::node::NodeCore;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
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
/// Each so many searches ask other members too, because the group may not have moved to its intended nodes yet.
const WIDE_SEARCH_EVERY: u32 = 4;
/// If there are more members, they take turns.
const WIDE_SEARCH_NODES_MAX: usize = 8;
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
    obstacle: Option<Box<(String, Moment)>>,
}

/// What a node keeps for each group of the cluster.
#[derive(Default)]
struct Slot {
    search: Mutex<Search>,
    topics: OnceLock<Box<GroupTopics>>,
}

fn slots(count: usize) -> Vec<Slot> {
    (0..count).map(|_| Slot::default()).collect()
}

/// A slow method looks like a silent leader, so this names the deadline, too.
pub(crate) fn past_deadline(group: GroupId, within: Duration) -> String {
    format!("group {group} has no leader that answers in time; the deadline was {within:.1?}")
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
    /// The first groups can be used before the creation is known.
    first_slots: Vec<Slot>,
    /// The number of groups, and the slots of the further ones.
    created: OnceLock<(usize, Vec<Slot>)>,
    /// When the members were last told to keep a snapshot, and which.
    pub(crate) snapshot_kept: Mutex<Option<(u64, Moment)>>,
    locations: Mutex<KnownLocations>,
    /// The earlier definitions under which the groups still store indexes, by the entity and the present one.
    pub(crate) stored_indexes: Mutex<BTreeMap<(String, IndexId), IndexId>>,
}

impl Caller {
    pub(crate) fn new(node: Arc<NodeCore>, serve_here: ServeHere, spawn: Spawn) -> Self {
        Self {
            cut: NodeCut::default(),
            followers: Permits::new(node.limits.watchers_max),
            node,
            serve_here,
            spawn,
            first_slots: slots(GROUPS_PER_NODE_MAX),
            created: OnceLock::new(),
            snapshot_kept: Mutex::default(),
            locations: Mutex::default(),
            stored_indexes: Mutex::default(),
        }
    }

    pub(crate) fn topics(&self, group: GroupId) -> &GroupTopics {
        self.slot(group).topics.get_or_init(Box::default)
    }

    fn slot(&self, group: GroupId) -> &Slot {
        let further = || self.created.get().map_or(&[][..], |(_, slots)| slots);
        self.first_slots
            .get(usize::from(group))
            .unwrap_or_else(|| &further()[usize::from(group) - GROUPS_PER_NODE_MAX])
    }

    pub(crate) fn new_id(&self) -> CallId {
        CallId::of(self.node.stamp_above(HybridTime::default()))
    }

    pub(crate) fn note_creation(&self, groups: usize) {
        let _ = self.created.set((groups, slots(groups.saturating_sub(GROUPS_PER_NODE_MAX))));
    }

    /// It may be wrong before the creation is known, so no key is looked up with it.
    pub(crate) fn likely_layout(&self) -> Layout {
        let size = self.node.ring.load().size();
        self.created.get().map_or(Layout::for_nodes(size, 1), |(count, _)| Layout { size, count: *count })
    }

    /// In a large ring the number of groups depends on the creation. If that is not known, this asks for it.
    pub(crate) fn known_layout(&self) -> Result<Layout, EntityError> {
        let is_created = self.created.get().is_some();
        let layout = self.likely_layout();
        if is_created || layout.count == layout.size.count() {
            return Ok(layout);
        }

        let request = ReadStatus { group: 0, doubts: false }.into_sent();
        match self.begin(self.node.id, request, SEARCH_WITHIN).try_recv() {
            Ok(Err(Fault::Error(obstacle))) => Err(obstacle),
            _ => Err(EntityError::Refused(Reason::BeingCreated.to_string())),
        }
    }

    /// The same, but it waits for the creation.
    pub(crate) async fn layout(&self) -> Result<Layout, EntityError> {
        self.layout_within(WITHIN).await.map(|(layout, _)| layout)
    }

    /// Also returns the time that is left.
    pub(crate) async fn layout_within(&self, within: Duration) -> Result<(Layout, Duration), EntityError> {
        let (mut begun, mut waited) = (None, Duration::ZERO);
        loop {
            let error = match self.known_layout() {
                Ok(layout) => return Ok((layout, within.saturating_sub(waited))),
                Err(error) => error,
            };
            let has_obstacle = error.reason() != Some(Reason::BeingCreated);
            if waited + SEARCH_EVERY >= within || has_obstacle && waited >= REFUSE_AFTER {
                return Err(error);
            }

            let begun = *begun.get_or_insert_with(|| self.node.clock.moment());
            Box::pin(sleep(SEARCH_EVERY)).await;
            waited = self.node.clock.moment().saturating_sub(begun);
        }
    }

    /// Whether a node is connected, and its release has [`FEATURE_LARGE_CLUSTERS`].
    pub(crate) fn knows_large_clusters(&self, node: NodeId) -> bool {
        node == self.node.id
            || self
                .node
                .network()
                .is_some_and(|it| it.has_feature(node, Channel::Request, FEATURE_LARGE_CLUSTERS))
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

    pub(crate) fn require_history(&self) -> Result<(), EntityError> {
        self.support(placement::HISTORY_FEATURE)
            .map_err(|outdated| EntityError::before_upgrade("the history of keys and runs", &outdated))
    }

    pub(crate) fn knows_rollouts(&self) -> bool {
        self.support(placement::ROLLOUTS_FEATURE).is_ok()
    }

    pub(crate) fn require_calendar(&self) -> Result<(), EntityError> {
        self.support(placement::CALENDAR_FEATURE).map_err(|outdated| {
            EntityError::Refused(format!(
                "calendar timers need a program with the feature `calendar` on {outdated}; finish the deploy first"
            ))
        })
    }

    pub(crate) fn require_migrations(&self) -> Result<(), EntityError> {
        self.support(ringwork_core::internal::features::TYPED_VALUES)
            .map_err(|outdated| EntityError::before_upgrade("migrations and repairs of elements", &outdated))
    }

    pub(crate) fn require_archive(&self) -> Result<(), EntityError> {
        self.support(placement::ARCHIVE_FEATURE)
            .map_err(|outdated| EntityError::before_upgrade("archives and repairs", &outdated))
    }

    pub(crate) fn require_upgrade(&self, what: &str) -> Result<(), EntityError> {
        self.upgrade().map_err(|outdated| EntityError::before_upgrade(what, &outdated))
    }

    pub(crate) fn locations(&self, state: &Arc<ClusterState>) -> Arc<Locations> {
        locked(&self.locations).get(&self.node, state)
    }

    pub(crate) fn intended(&self, group: GroupId) -> Vec<NodeId> {
        let view = self.node.ring.load();
        self.likely_layout().intended(
            view.state(),
            &self.locations(view.state()),
            group,
            self.node.copies_written(),
        )
    }

    pub(crate) fn reaches(&self, node: NodeId) -> bool {
        node == self.node.id
            || self.node.ring.load().availability(node) != Availability::Down
                && self.node.network().is_some_and(|network| network.is_connected(node, Channel::Request))
    }

    /// Sends a request to a node, which can be this one.
    pub(crate) fn send(&self, to: NodeId, mut request: Request, within: Duration, reply: ReplyTo) {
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
        let causes = request.causes().filter(|_| network.has_feature(to, Channel::Request, FEATURE_CAUSES));
        let encode = |out: &mut Vec<u8>| {
            encode_with_cut(self.cut.get(), &request, out)?;
            causes.map_or(Ok(()), |causes| codec::encode_into(&causes, out))
        };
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
    pub(crate) async fn ask_node<Q: Question<Sent = Request>>(
        &self,
        to: NodeId,
        question: Q,
        within: Duration,
    ) -> Result<Q::Reply, Fault> {
        Ok(codec::decode(&self.encoded_answer(to, question.into_sent(), within).await?)?)
    }

    pub(crate) async fn encoded_answer(&self, to: NodeId, request: Request, within: Duration) -> Answer {
        let answer = timeout(within, self.begin(to, request, within)).await;
        answer.ok().and_then(Result::ok).ok_or(Fault::NoAnswer)?
    }

    fn search(&self, group: GroupId) -> MutexGuard<'_, Search> {
        locked(&self.slot(group).search)
    }

    fn route(&self, group: GroupId) -> Option<Route> {
        let mut search = self.search(group);
        // With thousands of groups, many calls are the first of their node to a group. Its first voter usually leads.
        if search.route.is_none() && search.count == 0 && self.created.get().is_some() {
            let first = self.likely_layout().owners(self.node.ring.load().state(), group, 1).pop();
            let first = first.filter(|node| self.reaches(*node));
            search.route = first.map(|leader| Route { leader, term: 0, informant: leader });
        }
        search.route
    }

    pub(crate) fn known_leader(&self, group: GroupId) -> Option<NodeId> {
        self.search(group).route.map(|route| route.leader)
    }

    /// The leader, and the node through which it is reached.
    pub(crate) fn known_route(&self, group: GroupId) -> Option<(NodeId, NodeId)> {
        let Route { leader, informant, .. } = self.route(group)?;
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

        let mut asked = self.intended(group);
        if !asked.iter().any(|node| self.reaches(*node)) {
            search.obstacle = Some(Box::new((self.without_majority(group, &asked), now)));
        }
        if search.count.is_multiple_of(WIDE_SEARCH_EVERY) {
            let mut others = self.members();
            others.retain(|node| !asked.contains(node));
            let turn = (search.count / WIDE_SEARCH_EVERY) as usize + usize::from(group);
            let mut turns = others.chunks(WIDE_SEARCH_NODES_MAX);
            asked.extend(turns.nth(turn % turns.len().max(1)).unwrap_or_default());
        }
        drop(search);

        for node in asked {
            let caller = Arc::downgrade(self);
            let reply = ReplyTo::new(move |answer| {
                _ = caller.upgrade().map(|caller| caller.learn(group, node, answer))
            });
            self.send(node, ReadStatus { group, doubts: true }.into_sent(), SEARCH_WITHIN, reply);
        }
    }

    fn learn(&self, group: GroupId, informant: NodeId, answer: Answer) {
        let mut search = self.search(group);
        let obstacle = match answer
            .and_then(|status| Ok(codec::decode::<<ReadStatus as Question>::Reply>(&status)?))
        {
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
        search.obstacle = Some(Box::new((obstacle, self.node.clock.moment())));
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

    /// Whether a node that should have the group runs later versions of the entities than `leader`, and is not down.
    fn has_newer_voter(&self, group: GroupId, leader: NodeId) -> bool {
        let versions = placement::versions(&self.node.metadata.current());
        let is_newer = |node: &NodeId| versions.get(node) > versions.get(&leader);
        self.intended(group).into_iter().filter(is_newer).any(|node| self.reaches(node))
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
        let mut backoff = Backoff::new(Duration::from_millis(1), SEARCH_EVERY);

        let error = loop {
            let route = self.route(group);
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
                // A node with an earlier program has won an election, and is about to make way.
                (Err(Fault::Error(error)), _)
                    if error.reason() == Some(Reason::LaterState)
                        && self.node.clock.moment() + 2 * SEARCH_EVERY < begun + within
                        && route.is_some_and(|route| self.has_newer_voter(group, route.leader)) => {}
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
                    break EntityError::Failed(Reason::MessageTooOld.to_string());
                }
                (Err(fault @ (Fault::NotLeader | Fault::NoAnswer)), _) => {
                    may_be_done |= writes && matches!(fault, Fault::NoAnswer);
                    self.search(group).route.take_if(|known| Some(*known) == route);
                    self.look_for_leader(group, SEARCH_EVERY);
                }
            }

            let now = self.node.clock.moment();
            let pause = backoff.next_pause();
            let is_late = now + pause >= begun + within;
            let obstacle = self.search(group).obstacle.as_deref().cloned();
            match obstacle.filter(|(_, at)| now < *at + DOUBT_AFTER && route.is_none()) {
                Some((why, _)) if is_late || !may_be_done && now >= begun + REFUSE_AFTER => {
                    break EntityError::Refused(why);
                }
                _ if is_late => break EntityError::Refused(past_deadline(group, within)),
                _ => sleep(pause).await,
            }
        };

        // If an attempt may have taken effect, any other error would wrongly say that nothing has changed.
        Err(if may_be_done && !planted(Mutant::RefuseAfterProposal) { EntityError::Unknown } else { error })
    }

    /// Asks the leader of a group. The future is boxed, so that a subscription is small while it waits.
    pub(crate) async fn ask<Q: Question<Sent = Task>>(
        self: &Arc<Self>,
        group: GroupId,
        question: Q,
    ) -> Result<Q::Reply, EntityError> {
        Ok(codec::decode(&Box::pin(self.run(group, question.into_sent(), WITHIN)).await?)?)
    }

    /// The same with another deadline.
    pub(crate) async fn ask_within<Q: Question<Sent = Task>>(
        self: &Arc<Self>,
        group: GroupId,
        question: Q,
        within: Duration,
    ) -> Result<Q::Reply, EntityError> {
        Ok(codec::decode(&self.run(group, question.into_sent(), within).await?)?)
    }
}
