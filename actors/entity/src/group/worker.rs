//! The actor that runs the groups of one worker thread. It runs their rounds together: one write to the store, one
//! sync, and one frame for each other node. Calls run as they arrive; all that changes a replica waits for a round.

mod damage;
mod entries;
mod moving;
mod preferences;
mod round;

use crate::call::api::context::SharedValues;
use crate::call::wire::protocol::{Fault, Lags, Order, ReplicaStatus, ReplyTo, Task};
use crate::call::wire::requests::{DescribeRows, Question, ReadChecksum, ReadStatus};
use crate::group::leader::{Background, Completion, Leader};
use crate::group::node_state::{NodeState, Summary};
use crate::group::scan::SharedScan;
use crate::mutant::{Mutant, planted};
use crate::raft::message::{Config, Fitness, Message, Position, ReplicaId};
use crate::raft::{Replica, ReplicaInput};
use crate::store::disk::{GroupId, Table};
use crate::store::placement;
use actix::{Actor, AsyncContext, Context, Handler, SpawnHandle};
use futures_util::future::BoxFuture;
use preferences::Preferences;
use ringwork_cluster::context::entity_hooks;
use ringwork_core::cluster::membership::{ClusterState, TargetKey};
use ringwork_core::ids::{Generation, NodeId};
use ringwork_core::internal::features::DISK_HEALTH;
use ringwork_core::knobs;
use ringwork_core::module::store::KeyRange;
use ringwork_core::routing::preflist::RingView;
use ringwork_core::wire::WireError;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::locks::locked;
use ringwork_platform::post::{Permit, Permits, Postbox, Posted};
use ringwork_platform::time::Moment;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

const IN_FLIGHT_MAX: usize = 16_384;
/// The time between two looks at all groups: during elections, and otherwise.
const ACTIVE_TICK: Duration = Duration::from_millis(20);
const IDLE_TICK: Duration = Duration::from_millis(200);
/// An ordinary election is not reported.
const LEADERLESS_AFTER: Duration = Duration::from_secs(3);
/// The logs that all groups together keep for a node that is away.
const LOG_KIB_MAX: usize = 1024 * 1024;

/// A replica with its rows, if it has any yet.
pub(crate) type Stored = (GroupId, Replica, Option<Table>);

pub(crate) enum Event {
    Task {
        group: GroupId,
        task: Task,
        /// When this node has received it.
        arrived: Moment,
        deadline: Moment,
        reply: ReplyTo,
    },
    Order(GroupId, Order, ReplyTo),
    /// For those of its groups that this worker leads.
    Scan(Arc<SharedScan>),
    /// For a leader. It replies with the nodes of the voters.
    Compare {
        group: GroupId,
        id: u64,
        reply: ReplyTo,
    },
    /// The store has found damage in these rows.
    Damaged(GroupId, Generation),
    Completion {
        group: GroupId,
        term: u64,
        completion: Completion,
    },
    /// It comes before any message for these replicas, because a node that lacks one says that it is gone.
    Open(Vec<Stored>),
    Change(Change),
    /// Work for the subscriptions of this node.
    Spawn(BoxFuture<'static, ()>),
    /// Begins a round, after the events that are in the mailbox already.
    Round,
    RoundStored,
    /// The sync with this number has ended.
    Synced(u64),
    Tick,
}

/// What changes a replica.
pub(crate) enum Change {
    Messages(NodeId, Vec<(GroupId, Message)>),
    Reconnected(NodeId),
    StoreLogsAgain(ReplyTo),
    /// It changes nothing, but needs the applied rows in the store.
    Copy(GroupId, Blob, ReplyTo),
    /// The end of a copy; `None` if it has failed.
    Install(GroupId, Option<moving::CopiedRows>),
    /// What the leader says about the members; `None` if there is no leader.
    Members(GroupId, Option<(Position, Config)>),
    Retire {
        group: GroupId,
        id: ReplicaId,
        term: Option<u64>,
        reply: ReplyTo,
    },
    Recreate {
        group: GroupId,
        term: u64,
        rows: (Generation, Table),
        reply: ReplyTo,
    },
}

/// A group of which this node has a replica, or is to have one.
#[derive(Default)]
struct Group {
    intended: Vec<NodeId>,
    replica: Option<Replica>,
    rows: Option<Table>,
    leader: Option<Leader>,
    /// Only planted bugs keep it.
    earlier_leader: Option<Leader>,
    is_copying: bool,
    /// A question about the members, and when the next one may be asked.
    question: Option<Background>,
    question_at: Moment,
    leaderless_since: Option<Moment>,
    /// No leader has answered the last question.
    is_silent: bool,
    is_doubted: bool,
    comparand: Option<damage::Comparand>,
}

/// What all groups of a round know about the node.
#[derive(Default)]
struct RoundInput {
    now: Moment,
    slack: Duration,
    reachable: Vec<NodeId>,
    may_vote: bool,
    may_lead: bool,
    fitness: Fitness,
    may_tell_fitness: bool,
    disk: u64,
    log_bytes_max: usize,
    is_pipelined: bool,
    target: Option<TargetKey>,
}

impl RoundInput {
    fn of<'a>(&'a self, intended: &'a [NodeId], rows: Option<&Table>) -> ReplicaInput<'a> {
        let Self { now, slack, fitness, may_tell_fitness, log_bytes_max, .. } = *self;
        let has_damaged_rows = rows.is_some_and(Table::is_damaged);
        ReplicaInput {
            now,
            slack,
            reachable: &self.reachable,
            intended,
            may_lead: self.may_lead && !has_damaged_rows,
            has_damaged_rows,
            fitness,
            may_tell_fitness,
            log_bytes_max,
            is_pipelined: self.is_pipelined,
        }
    }
}

impl Group {
    /// Whether its replica cannot serve before it has rows of another one.
    fn needs_copy(&self) -> bool {
        let lacks_rows =
            |replica: &Replica| replica.record().needs_copy || self.is_copying && !replica.leads();
        self.is_damaged() || self.replica.as_ref().is_some_and(lacks_rows)
    }
}

pub(crate) struct GroupWorker {
    local: Arc<NodeState>,
    postbox: Postbox<Self>,
    /// It has the groups whose numbers leave this remainder.
    number: usize,
    shared: SharedValues,
    groups: BTreeMap<GroupId, Group>,
    round_input: RoundInput,
    /// A change keeps its place in the mailbox's limit.
    changes: Vec<(Change, Option<Permit>)>,
    /// The groups that take part in the next round.
    due: BTreeSet<GroupId>,
    storing: Option<round::Round>,
    /// The rounds that wait for their syncs, and the number of the last of those.
    syncing: VecDeque<round::Syncing>,
    last_sync: u64,
    /// A round begins here, because this group has got nothing of the last budget for background work.
    first_group: GroupId,
    is_round_posted: bool,
    is_tick_due: bool,
    timer: Option<(Moment, SpawnHandle)>,
    preferences: Preferences,
    copies: Arc<tokio::sync::Semaphore>,
    /// The view that the reachable members are from.
    view: Weak<RingView>,
}

impl GroupWorker {
    /// Starts the worker on this thread.
    pub(crate) fn start(
        local: Arc<NodeState>,
        number: usize,
        copies: Arc<tokio::sync::Semaphore>,
    ) -> Postbox<Self> {
        let context = Context::new();
        let postbox = Postbox::new(context.address(), Permits::new(IN_FLIGHT_MAX));
        let shared = local.shared.iter().map(|make| make()).map(|value| ((*value).type_id(), value));

        context.run(Self {
            shared: Rc::new(shared.collect()),
            local,
            postbox: postbox.clone(),
            number,
            groups: BTreeMap::new(),
            round_input: RoundInput::default(),
            changes: Vec::new(),
            due: BTreeSet::new(),
            storing: None,
            syncing: VecDeque::new(),
            last_sync: 0,
            first_group: 0,
            is_round_posted: false,
            is_tick_due: false,
            timer: None,
            preferences: Preferences::default(),
            view: Weak::new(),
            copies,
        });
        postbox
    }

    fn take(
        &mut self,
        event: Event,
        permit: Option<Permit>,
        context: &mut Context<Self>,
    ) -> Result<(), WireError> {
        match event {
            Event::Task { group, task: Task::Copy(from), reply, .. } => {
                self.changes.push((Change::Copy(group, from, reply), permit))
            }
            Event::Task { group, task, arrived, deadline, reply } => match self.groups.get_mut(&group) {
                Some(Group { leader: Some(leader), replica: Some(replica), .. })
                    if !replica.is_passing_on() =>
                {
                    leader.take(task, arrived, deadline, reply);
                    self.due.insert(group);
                }
                _ => reply.send(Err(Fault::NotLeader)),
            },
            Event::Scan(shared) => {
                for id in &shared.groups {
                    if let Some(Group { leader: Some(leader), replica: Some(replica), .. }) =
                        self.groups.get_mut(id)
                        && !replica.is_passing_on()
                    {
                        leader.begin_scan(&shared);
                        self.due.insert(*id);
                    }
                }
            }
            Event::Completion { group, term, completion } => {
                let leader = self.groups.get_mut(&group).and_then(|group| group.leader.as_mut());
                if let Some(leader) =
                    leader.filter(|it| it.term() == term || planted(Mutant::ProposeUnderLaterLeadership))
                {
                    leader.complete(completion);
                    self.due.insert(group);
                }
            }
            Event::Order(group, Order::Status { doubts }, reply) => {
                reply.send(ReadStatus::answer(&self.status(group, doubts)))
            }
            Event::Order(group, Order::Retire { id, term }, reply) => {
                self.changes.push((Change::Retire { group, id, term, reply }, permit));
            }
            Event::Order(group, Order::Recreate { term }, reply) => {
                self.prepare_to_recreate(group, term, reply)
            }
            Event::Order(group, Order::Checksum { id }, reply) => {
                reply.send(ReadChecksum::answer(&self.checksum(group, id)))
            }
            Event::Order(group, Order::Condemn { generation }, reply) => {
                self.condemn(group, generation, reply)
            }
            Event::Order(group, Order::Rows, reply) => {
                let rows = |group: &Group| Some((group.generation()?, group.is_damaged()));
                reply.send(DescribeRows::answer(&self.groups.get(&group).and_then(rows)))
            }
            Event::Order(group, Order::Entries { after, through }, reply) => {
                self.serve_entries(group, after, through, reply)
            }
            Event::Compare { group, id, reply } => self.begin_comparison(group, id, reply),
            Event::Damaged(group, generation) => self.note_damage(group, generation),
            Event::Open(replicas) => {
                for (group, replica, rows) in replicas {
                    let group = self.hosted(group);
                    (group.replica, group.rows) = (Some(replica), rows);
                }
            }
            Event::Change(change) => self.changes.push((change, permit)),
            Event::Spawn(task) => drop(actix_rt::spawn(task)),
            Event::Tick => self.is_tick_due = true,
            Event::RoundStored => self.end_round(),
            Event::Synced(number) => self.end_sync(number),
            Event::Round => {
                self.is_round_posted = false;
                let next_tick = self.begin_round()?;
                self.tick_within(next_tick, context);
            }
        }

        let has_work = self.is_tick_due || !self.due.is_empty() || !self.changes.is_empty();
        if has_work && !self.is_round_posted && self.may_begin_round() {
            self.is_round_posted = true;
            self.postbox.post_control(Event::Round);
        }
        Ok(())
    }

    /// Adds the group if it is not here.
    fn hosted(&mut self, id: GroupId) -> &mut Group {
        let (local, preferences) = (&self.local, &self.preferences);
        self.groups.entry(id).or_insert_with(|| Group {
            intended: preferences.intended(local, local.node.ring.load().state(), id),
            ..Group::default()
        })
    }

    fn tick_within(&mut self, delay: Duration, context: &mut Context<Self>) {
        let at = self.round_input.now + delay;
        if self.timer.is_some_and(|(planned, _)| planned <= at + ACTIVE_TICK / 2) {
            return;
        }
        let handle = context.run_later(delay, |worker, context| {
            worker.timer = None;
            // A node inside another program leaves its threads running when it stops.
            match worker.local.node.entity_hooks() {
                Some(_) => worker.postbox.post_control(Event::Tick),
                None => actix::ActorContext::stop(context),
            }
        });
        if let Some((_, replaced)) = self.timer.replace((at, handle)) {
            context.cancel_future(replaced);
        }
    }

    fn status(&mut self, id: GroupId, doubts: bool) -> Option<ReplicaStatus> {
        let group = self.groups.get_mut(&id)?;
        let replica = group.replica.as_ref()?;
        if doubts {
            group.is_doubted = true;
            self.due.insert(id);
        }

        let config = replica.config().clone();
        let reaches = |id, node| replica.can_reach(id, node, &self.round_input.reachable);
        let is_stuck = self.round_input.may_vote && !config.has_majority(reaches);
        let missing =
            config.all().filter(|(id, node)| is_stuck && config.is_voter(*id) && !reaches(*id, *node));
        Some(ReplicaStatus {
            id: replica.id(),
            term: replica.term(),
            leader: replica.leader(),
            last: replica.last(),
            needs_copy: group.needs_copy(),
            missing: BTreeSet::from_iter(missing.map(|(_, node)| node)).into_iter().collect(),
            config,
        })
    }

    /// Returns whether they have changed. It looks at all members, so most rounds skip it.
    fn refresh_reachable(&mut self, view: &Arc<RingView>) -> bool {
        let mut reachable = Vec::from_iter(view.state().members().map(|(member, _)| member));
        let detector = locked(&self.local.detector);
        reachable.retain(|member| detector.trusts(*member));
        drop(detector);
        reachable.retain(|member| self.local.caller.reaches(*member));

        self.view = Arc::downgrade(view);
        let before = &mut self.round_input.reachable;
        if reachable == *before {
            return false;
        }
        let returned = reachable.iter().filter(|member| before.binary_search(member).is_err());
        self.changes.extend(returned.map(|member| (Change::Reconnected(*member), None)));
        *before = reachable;
        true
    }

    fn place_groups(&mut self, state: &ClusterState) {
        let NodeState { node, caller, .. } = &*self.local;
        for id in caller.likely_layout().groups().skip(self.number).step_by(node.spawner.shard_count()) {
            let intended = self.preferences.intended(&self.local, state, id);
            if intended.contains(&node.id) || self.groups.contains_key(&id) {
                self.groups.entry(id).or_default().intended = intended;
            }
        }
    }

    /// Returns whether anything has changed that concerns all groups.
    fn refresh_view(&mut self, local: &NodeState, groups: usize) -> bool {
        let NodeState { node, detector, .. } = local;
        let view = node.ring.load();
        let state = view.state();
        let (may_vote, disk) = {
            let detector = locked(detector);
            (detector.may_vote, detector.own.disk)
        };

        let is_news = |(change, _): &(Change, _)| match change {
            Change::Messages(from, _) => self.round_input.reachable.binary_search(from).is_err(),
            _ => matches!(change, Change::Reconnected(_)),
        };
        let may_have_changed = self.is_tick_due
            || may_vote != self.round_input.may_vote
            || !std::ptr::eq(self.view.as_ptr(), &**view)
            || self.changes.iter().any(is_news);
        let reaches_others = may_have_changed && self.refresh_reachable(&view);

        let groups_here = self.groups.len() * node.spawner.shard_count();
        let groups = groups.min(groups_here.max(placement::GROUPS_PER_NODE_MAX));
        let fitness = match () {
            () if node.store.space().is_some_and(|space| space.is_full()) => Fitness::Full,
            // A program that lacks an entity can store its rows, but would refuse its calls.
            () if node.storage.is_slow() || node.record().lacks_entities() => Fitness::Slow,
            () => Fitness::Fit,
        };
        let now = RoundInput {
            now: node.clock.moment(),
            slack: self.round_input.slack,
            reachable: std::mem::take(&mut self.round_input.reachable),
            may_vote,
            may_lead: !node.is_stopping() && !node.modules.draining.has_begun(),
            fitness,
            may_tell_fitness: match self.is_tick_due || fitness != Fitness::Fit {
                true => node.metadata.is_active(DISK_HEALTH),
                false => self.round_input.may_tell_fitness,
            },
            disk,
            log_bytes_max: knobs::bound("KiB of a log", LOG_KIB_MAX / groups) * 1024,
            is_pipelined: !node.storage.has_quick_syncs(),
            target: Some(state.target().key()),
        };

        let before = std::mem::replace(&mut self.round_input, now);

        let has_other_target = before.target != self.round_input.target;
        let has_other_preferences =
            (self.is_tick_due || has_other_target) && self.preferences.refresh(local, state);
        if has_other_target || has_other_preferences {
            self.place_groups(state);
        }
        if (self.is_tick_due || has_other_target) && self.preferences.may_need_substitutes() {
            self.place_substitutes(state);
        }
        if self.is_tick_due {
            self.groups
                .retain(|_, it| it.replica.is_some() || it.is_copying || it.intended.contains(&node.id));
        }

        let now = &self.round_input;
        let has_other_fitness = before.fitness != now.fitness
            || now.fitness != Fitness::Fit && before.may_tell_fitness != now.may_tell_fitness;
        if has_other_fitness {
            // A leader learns of it with the next acknowledgement.
            self.groups.values_mut().for_each(|group| group.is_doubted = true);
        }

        if before.disk != now.disk || self.is_tick_due {
            // Before any further message is read.
            let replicas = self.groups.values_mut().filter_map(|group| group.replica.as_mut());
            replicas
                .filter(|it| it.record().disk != disk)
                .for_each(|it| it.retire(self.local.random(), disk));
        }

        has_other_fitness || reaches_others || (before.target, before.disk) != (now.target, now.disk)
    }

    /// Whether no key is stored of the entities that the cluster runs and this program lacks. Rows that cannot be read
    /// may have some.
    fn has_no_lacked_keys(&self) -> bool {
        let record = self.local.node.record();
        if !record.lacks_entities() {
            return false;
        }

        let has_none = |name: &String| {
            let range = KeyRange::prefix(&crate::store::rows::states(name, ""));
            let mut tables = self.groups.values().filter_map(|group| group.rows.as_ref());
            tables.all(|rows| rows.keys(&range, 1).is_ok_and(|keys| keys.is_empty()))
        };
        record.program_needed().entities.difference(&record.own.program.entities).all(has_none)
    }

    fn publish_summary(&mut self) {
        let RoundInput { now, may_vote, target, ref reachable, .. } = self.round_input;
        let mut summary = Summary { target, copies: self.preferences.copies, ..Summary::default() };
        summary.has_no_lacked_keys = self.has_no_lacked_keys();

        for group in self.groups.values_mut() {
            group.comparand.take_if(|comparand| comparand.is_forgotten(now));
            let is_damaged = group.is_damaged();
            let Some(replica) = &group.replica else {
                let is_lacking = group.intended.contains(&self.local.node.id);
                summary.misplaced += usize::from(is_lacking);
                summary.without_leader += usize::from(is_lacking && group.is_silent);
                summary.catching_up += usize::from(is_lacking && !group.is_silent);
                summary.without_spare += usize::from(is_lacking && group.is_silent);
                continue;
            };
            summary.replicas += 1;
            summary.stuck_runs += group.leader.as_ref().map_or(0, Leader::stuck_runs);
            summary.lags = group.leader.iter().map(Leader::lags).fold(summary.lags, Lags::worst);
            summary.restoring +=
                usize::from(group.leader.as_ref().is_some_and(Leader::has_unfinished_restore));
            summary.led += usize::from(group.leader.is_some());
            summary.passable +=
                usize::from(replica.could_pass_on(self.round_input.of(&group.intended, group.rows.as_ref())));
            summary.misplaced += usize::from(!may_vote || !replica.is_placed(&group.intended));
            summary.damaged += usize::from(is_damaged);

            // A replica that is no member hears of no leader, so it has to ask.
            let is_member = replica.config().is_voter(replica.id());
            let is_leaderless =
                replica.leader().is_none() && (is_member || group.is_silent) || is_damaged && replica.leads();
            group.leaderless_since = is_leaderless.then(|| group.leaderless_since.unwrap_or(now));
            let is_leaderless = group.leaderless_since.is_some_and(|since| now > since + LEADERLESS_AFTER);

            let reaches = |id, node| replica.can_reach(id, node, reachable);
            let spare = replica.config().spare_voters(reaches);
            let lacks_one = replica.config().voters.iter().any(|(id, node)| !reaches(*id, *node));
            summary.without_leader += usize::from(is_leaderless);
            summary.without_majority += usize::from(is_leaderless && spare.is_none());
            summary.working += usize::from(group.leader.is_some() && spare.is_some());
            summary.at_risk += usize::from(group.leader.is_some() && lacks_one && spare == Some(0));

            let is_current = may_vote
                && is_member
                && replica.leader().is_some()
                && !replica.is_behind
                && !group.needs_copy();
            let is_intended = group.intended.contains(&self.local.node.id);
            summary.catching_up += usize::from(is_intended && !is_current && !is_leaderless);
            summary.without_spare += usize::from(is_leaderless || replica.leads() && spare <= Some(0));
        }

        let before = std::mem::replace(&mut locked(&self.local.summaries)[self.number], summary);
        let for_ring = |summary: Summary| {
            (summary.target, summary.copies, summary.misplaced + summary.damaged == 0, summary.replicas == 0)
        };
        if for_ring(before) != for_ring(summary) {
            entity_hooks::note_change(&self.local.node);
        }
    }
}

impl Actor for GroupWorker {
    type Context = Context<Self>;
}

impl Handler<Posted<Event>> for GroupWorker {
    type Result = ();

    fn handle(&mut self, posted: Posted<Event>, context: &mut Context<Self>) {
        let why = match catch_unwind(AssertUnwindSafe(|| self.take(posted.message, posted.permit, context))) {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "a panic".to_owned(),
        };

        // The replicas in memory may differ from those in the store now. Only a new start can continue safely.
        entity_hooks::fail(&self.local.node, format!("the groups of entities have failed: {why}"));
        actix::ActorContext::terminate(context);
    }
}
