//! What a replica does while it leads: it runs methods and jobs, and turns their results into rows. All of this is
//! dropped with the leadership, and callers then repeat their calls at the next leader.

mod archive;
mod author_code;
mod backup;
mod batches;
mod calls;
mod collections;
mod events;
mod expiring;
mod feed;
mod flows;
mod guests;
mod handover;
mod history;
mod indexes;
mod jobs;
mod measuring;
mod migrations;
mod mode;
mod pending;
mod presence;
mod queues;
mod receipts;
mod run_status;
mod runs;
mod standby;
mod storing;
mod survey;
mod unindexed;

use crate::call::context::SharedValues;
use crate::call::inner_calls::Rows;
use crate::call::method::Outcome;
use crate::call::protocol::{Answer, Call, Fault, Read, ReplyTo, Task, encoded};
use crate::error::EntityError;
use crate::group::node_state::NodeState;
use crate::mutant::{Mutant, planted};
use crate::raft::{Replica, ReplicaInput};
use crate::store::disk::{GroupId, Table};
use crate::store::rows::{self, Address};
use bytes::Bytes;
use calls::Invocation;
#[cfg(feature = "simulation")]
pub(crate) use flows::INTERRUPTS;
use handover::Wish;
pub(crate) use jobs::deliver;
use mode::{Capacity, Mode, ModeRows, Obstacle, Work};
pub(crate) use pending::EntryRows;
use pending::{Deferred, Pending};
use ringwork_cluster::context::entity_hooks;
use ringwork_core::ids::NodeId;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::Job;
use ringwork_core::module::store::KeyRange;
use ringwork_core::wire::WireError;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::background::Slice;
use ringwork_platform::time::Moment;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// The least time between two steps of sweeps and builds: usually, without work, and after an error.
const STEP_PAUSE: Duration = Duration::from_millis(5);
const IDLE_STEP_PAUSE: Duration = Duration::from_millis(100);
const FAILED_STEP_PAUSE: Duration = Duration::from_secs(1);
/// A step waits no longer for the budget of its worker.
const POSTPONED_MAX: Duration = Duration::from_secs(2);

/// The end of work that ran beside the leader.
pub(crate) enum Completion {
    Method(Address, Box<Result<Outcome, EntityError>>),
    /// A method wants to write to another key, and has to record that first.
    InnerCall(Address, Rows, ReplyTo),
    /// The pause of a key after a slow method.
    Pause(Address),
    Job(Address, Box<Job>, jobs::Attempted),
    /// A run wants another turn.
    Run(CallId),
}

/// Aborts its task when it is dropped.
pub(crate) struct Background(actix_rt::task::JoinHandle<()>);

impl Background {
    pub(crate) fn spawn(task: impl Future<Output = ()> + 'static) -> Self {
        Self(actix_rt::spawn(task))
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.0.abort();
    }
}

pub(crate) struct Leader {
    local: Arc<NodeState>,
    shared: SharedValues,
    group: GroupId,
    pub(crate) term: u64,
    /// Brings a completion back to [`Self::complete`], unless the leadership has ended.
    notify: Arc<dyn Fn(Completion) + Send + Sync>,
    pending: Pending,
    locks: calls::Locks,
    receipts: receipts::Receipts,
    history: history::History,
    jobs: jobs::Jobs,
    flows: flows::Flows,
    /// If not, a write need not look for any.
    may_have_runs: bool,
    /// The next key whose stuck runs are tried with this leader's program.
    stuck_from: Option<Bytes>,
    /// Of batches: each follows a message that has just succeeded.
    next_messages: VecDeque<Invocation>,
    indexes: indexes::Indexes,
    unindexed: unindexed::Unindexed,
    migrations: migrations::Migrations,
    handover: handover::Handover,
    /// No mark of a dropped collection is before this row; `None` if there is none at all.
    garbage_from: Option<Bytes>,
    step_at: Moment,
    /// See [`crate::call::caller::Caller::upgrade`]. The indexes agree with it.
    upgrade: Result<(), String>,
    followers: events::Followers,
    feed: feed::Feed,
    /// Counts the reads for subscriptions.
    observations: u64,
    sessions: presence::Sessions,
    survey: survey::Survey,
    mode: Mode,
    /// See [`Replica::needed_full_followers`].
    full_followers: Vec<NodeId>,
}

impl Leader {
    /// `rows` must have all entries of earlier leaders.
    pub(crate) fn new(
        local: Arc<NodeState>,
        shared: SharedValues,
        group: GroupId,
        term: u64,
        rows: Table,
        notify: Arc<dyn Fn(Completion) + Send + Sync>,
    ) -> Result<Self, EntityError> {
        // After damage, a replica can begin to lead twice in one term.
        let first_tick = local.node.clock.moment().as_nanos() as u64;

        let mut pending = Pending::new(rows);
        let mut leader = Self {
            receipts: receipts::Receipts::read(&mut pending, local.node.clock.moment())?,
            mode: Mode::new(ModeRows {
                restore: pending.stored.read(&[rows::RESTORE])?,
                standby: pending.stored.read(rows::STANDBY)?,
                reader: pending.stored.read(rows::ARCHIVE)?,
                closed_ms: pending.stored.read(rows::CLOSED)?,
            }),
            history: history::History::read(&pending.stored)?,
            may_have_runs: !pending.stored.keys(&KeyRange::prefix(&[rows::RUNS]), 1)?.is_empty(),
            pending,
            locks: Default::default(),
            jobs: jobs::Jobs::new(),
            flows: Default::default(),
            stuck_from: Some(Bytes::from_static(&[rows::STUCK])),
            next_messages: VecDeque::new(),
            indexes: Default::default(),
            unindexed: unindexed::Unindexed::new(),
            migrations: migrations::Migrations::new(local.entities.values().any(|kind| kind.version > 1)),
            handover: Default::default(),
            garbage_from: Some(Bytes::from_static(&[rows::GARBAGE])),
            step_at: Moment::default(),
            upgrade: local.caller.upgrade(),
            feed: feed::Feed::new((term, first_tick)),
            observations: first_tick,
            sessions: presence::Sessions::new(local.node.clock.moment()),
            survey: Default::default(),
            followers: Default::default(),
            full_followers: Vec::new(),
            local,
            shared,
            group,
            term,
            notify,
        };
        leader.open_cuts()?;
        leader.open_indexes(&|_| false)?;
        Ok(leader)
    }

    /// Only planted bugs keep anything of an earlier leadership.
    pub(crate) fn inherit(&mut self, mut earlier: Self) {
        if planted(Mutant::KeepRejectedRows) {
            self.pending.write(earlier.pending.take_all());
        } else {
            self.locks = earlier.locks;
        }
    }

    fn now(&self) -> Moment {
        self.local.node.clock.moment()
    }

    fn now_ms(&self) -> u64 {
        self.local.node.clock.wall_ms()
    }

    /// The time by which receipts and history expire. A leader whose clock is ahead must not remove them early.
    fn confirmed_ms(&self) -> u64 {
        self.local.node.horizon().confirmed_ms.min(self.now_ms())
    }

    fn require_upgrade(&self, what: &str) -> Result<(), EntityError> {
        self.upgrade.clone().map_err(|outdated| EntityError::before_upgrade(what, &outdated))
    }

    /// Whether it has work that needs rounds even without calls.
    pub(crate) fn has_steps(&self) -> bool {
        let has_indexing = self.indexes.are_being_built() || self.unindexed.are_being_retried();
        (self.garbage_from.is_some() || has_indexing || self.migrations.has_work()) && !self.mode.is_closed()
    }

    /// Does a part of that work.
    fn step(&mut self, now: Moment) -> Result<(), EntityError> {
        if now < self.step_at {
            return Ok(());
        }
        self.step_at = now + FAILED_STEP_PAUSE;

        let before = std::mem::replace(&mut self.upgrade, self.local.caller.upgrade());
        if before.is_ok() != self.upgrade.is_ok() {
            self.open_indexes(&|_| false).inspect_err(|_| self.upgrade = before)?;
        }
        if !self.mode.is_closed() {
            self.sweep_garbage()
                .and(self.build_indexes(now))
                .and(self.retry_unindexed(now))
                .and(self.migrate())
                .and(self.tell_presence(now))
                .and(self.wake_stuck_runs())?;
        }
        self.step_at =
            now + if self.has_steps() || self.upgrade.is_err() { STEP_PAUSE } else { IDLE_STEP_PAUSE };
        Ok(())
    }

    /// Whether a change of the leader would interrupt a method, an effect or a backup.
    pub(crate) fn is_busy(&self) -> bool {
        !self.locks.is_empty() || self.mode.hold_count() > 0 || self.jobs.are_running()
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.pending.is_empty() && !self.is_busy() && !self.handover.has_to_wait()
    }

    /// Whether a planned handover should wait for steps and effects. A node that stops has used up its grace period.
    pub(crate) fn delays_handover(&self) -> bool {
        self.handover.has_to_wait() && !self.local.node.is_stopping()
    }

    /// `is_needed` is `None` unless a handover waits.
    pub(crate) fn prepare_handover(&mut self, is_needed: Option<bool>, now: Moment) {
        let wish = is_needed.map(|is_needed| match is_needed {
            _ if self.local.node.modules.draining.has_begun() => Wish::Stop,
            true => Wish::Needed,
            false => Wish::Optional,
        });
        self.handover.advance(wish, now);
    }

    pub(crate) fn take(&mut self, task: Task, arrived: Moment, deadline: Moment, reply: ReplyTo) {
        if !self.may(Work::Request) {
            let is_call = matches!(task, Task::Call(_)) || matches!(task, Task::Visit(..)) && task.writes();
            return reply.send(Err(if is_call { EntityError::overloaded().into() } else { Fault::Busy }));
        }

        if task.writes() {
            self.jobs.note_request();
        }

        let done = match task {
            Task::Call(call) => return self.call(Invocation::new(call, arrived, deadline, reply)),
            Task::Visit(call, visit) => {
                let call = Call { visit: Some(visit), ..call };
                return self.call(Invocation::new(call, arrived, deadline, reply));
            }
            Task::Changes { .. } if self.mode.is_closed_by_operator() => Err(self.mode.closure().into()),
            Task::Changes { after, only } => return self.feed.ask(after, only, self.now(), reply),
            Task::Presence(report) => {
                self.step_at = Moment::default();
                return reply.send(encoded(&self.sessions.take(report, self.now())));
            }
            Task::ShowRuns(address, awaits) => {
                let shown = self.show_runs(&address, awaits).map_err(Fault::Error);
                return self.pending.reply(reply, shown.and_then(|runs| encoded(&runs)));
            }
            Task::ControlRun(address, id, control) => {
                let found = self.control_run(&address, id, control).map_err(Fault::Error);
                return self.pending.reply(reply, found.and_then(|found| encoded(&found)));
            }
            Task::Archive(task) => return self.take_for_archive(*task, reply),
            Task::Messages(calls) => return self.take_batch(calls, arrived, deadline, reply),
            Task::Migrate(entity, version) => self.begin_migration(&entity, version),
            Task::Reindex(entity) => self.open_indexes(&|name| name == entity),
            Task::Read(read) => return self.pending.defer(Deferred::Read(read, reply)),
            Task::ReplaceJob(address, job) => self.replace_job(&address, *job),
            Task::Hold(id) => self.hold(id),
            Task::Restore(backup, step) => {
                let is_finished = self.mode.progress_of(&backup) == Some(true);
                let done = self.restore(backup, step).map_err(Fault::Error);
                return self.pending.reply(reply, done.and_then(|()| encoded(&is_finished)));
            }
            // The worker serves these.
            Task::Copy(_) => return reply.send(Err(Fault::NotLeader)),
        };
        self.pending.reply(reply, done.map(|()| Blob::default()).map_err(Fault::Error));
    }

    /// Adds the entry after which all replicas compare their rows. `answer` is sent when it is committed.
    pub(crate) fn ask_for_comparison(&mut self, id: u64, reply: ReplyTo, answer: Answer) {
        let row = vec![rows::COMPARISON].into();
        self.pending.write([(row, Some(id.to_be_bytes().to_vec().into()))].into());
        self.pending.reply(reply, answer);
    }

    /// Says whether some work may run now, or what prevents it.
    fn check(&self, work: Work) -> Result<(), Obstacle> {
        self.mode.check(work, self)
    }

    fn may(&self, work: Work) -> bool {
        self.check(work).is_ok()
    }

    pub(crate) fn complete(&mut self, completion: Completion) {
        match completion {
            Completion::Method(address, outcome) => self.unlock(&address, outcome.map_err(Fault::Error)),
            Completion::InnerCall(address, rows, reply) => self.record_inner_call(&address, rows, reply),
            Completion::Run(id) => self.flows.wake(id),
            Completion::Pause(address) => self.end_pause(&address),
            Completion::Job(address, job, result) => self.end_job(address, *job, result),
        }
    }

    /// The leader's part of a round.
    pub(crate) fn advance(&mut self, replica: &mut Replica, input: ReplicaInput) -> Result<(), WireError> {
        let now = input.now;
        self.full_followers = replica.needed_full_followers(input);
        self.mode.release_expired_holds(now);
        self.followers.release_expired(now);
        self.feed.release_expired(now, &mut self.pending);
        self.run_next_messages();

        // Without any budget, a group still starts one timer, so that none stands still.
        let has_due_timers = self.jobs.has_due_timers(self.now_ms());
        let slice = (has_due_timers || now >= self.step_at.min(self.receipts.sweep_at)).then(Slice::begin);
        let has_budget = slice.as_ref().is_none_or(|slice| !slice.left().is_zero());
        let until = slice.as_ref().map_or(now, |slice| self.now() + slice.left());
        let is_due = |at: Moment| has_budget || now > at + POSTPONED_MAX;
        if is_due(self.step_at)
            && !replica.is_passing_on()
            && self.may(Work::Request)
            && let Err(error) = self.step(now)
        {
            tracing::error!(group = self.group, %error, "cannot read the collections or indexes of entities");
        }
        if !replica.is_passing_on() && self.may(Work::Job) {
            let started = self.start_jobs(until);
            let swept = if is_due(self.receipts.sweep_at) { self.sweep(now) } else { Ok(()) };
            for error in [started, swept].into_iter().filter_map(Result::err) {
                tracing::error!(group = self.group, %error, "cannot read the jobs or receipts of entities");
            }
            self.survey(now);
        }

        // The turns that calls have caused are no background work.
        let slice = slice.filter(|_| std::mem::take(&mut self.jobs.is_beyond_credit));
        self.give_turns(replica.is_passing_on());
        drop(slice);

        // A job that has just met the damage must not count as a failed attempt.
        if self.pending.stored.is_damaged() {
            Ok(())
        } else {
            self.pending.advance(replica, input.is_pipelined)
        }
    }

    /// The round has been stored. Returns whether there is work for another one.
    pub(crate) fn stored(&mut self, replica: &Replica) -> bool {
        let mut has_new_jobs = self.jobs.take_has_more();
        while let Some(batch) = self.pending.take_stored() {
            self.feed.note(&batch.changes);
            for (row, _) in batch.changes.iter().filter(|(_, value)| value.is_some()) {
                match row.first() {
                    Some(&(rows::AT_ONCE | rows::DUE)) => has_new_jobs |= self.jobs.note_due(row),
                    Some(&rows::NEWEST_EVENT) => self.wake_followers(row),
                    Some(&rows::QUEUED) => self.survey.note_queue(),
                    Some(&rows::STUCK) => self.survey.note_stuck_runs(),
                    Some(&rows::EXPIRY) => self.history.note(row),
                    Some(&rows::GARBAGE) => self.note_garbage(row),
                    Some(&rows::DERIVED) if self.migrations.note(row) => {
                        self.step_at = Moment::default();
                        has_new_jobs = true;
                    }
                    _ => {}
                }
            }
            for deferred in batch.deferred {
                match deferred {
                    Deferred::Read(read, reply) => self.read(read, reply, replica),
                    Deferred::Begin(address) => self.begin(address),
                    Deferred::Run(commit) => self.end_commit(commit),
                    Deferred::Scan(shared) => self.end_scan(&shared),
                }
            }
        }
        has_new_jobs || self.pending.can_propose() || !self.next_messages.is_empty() || self.has_turns()
    }

    fn read(&mut self, read: Read, reply: ReplyTo, replica: &Replica) {
        if self.mode.is_standby() && matches!(read, Read::Snapshot(_)) {
            self.mode.release_all_holds();
            return reply.send(Err(EntityError::Wrong(
                "a standby has no snapshots; read its archive instead".to_owned(),
            )
            .into()));
        }
        if self.mode.is_restoring() && matches!(read, Read::Events { .. } | Read::Snapshot(_)) {
            return reply.send(Err(EntityError::from(self.mode.closure()).into()));
        }

        match read {
            Read::Events { address, after } => self.follow(address, after, reply),
            Read::Snapshot(id) => reply.send(self.take_snapshot(id)),
            Read::Members => {
                reply.send(replica.applied().ok_or(Fault::Busy).and_then(|applied| encoded(&applied)))
            }
            Read::History(address) => {
                self.read_on_pool(reply, move |rows| encoded(&history::of_key(rows, &address)?))
            }
            Read::EndedRuns(search) => {
                self.read_on_pool(reply, move |rows| encoded(&history::find(rows, &search)?))
            }
            Read::Row(row) => self.read_on_pool(reply, move |rows| encoded(&rows.get(&row)?.map(Blob))),
            Read::Keys { prefix, from, most } => self.read_on_pool(reply, move |rows| {
                let range = KeyRange {
                    start: Bound::Included(from.0.max(prefix.0.clone())),
                    ..KeyRange::prefix(&prefix)
                };
                encoded(&Vec::from_iter(rows.keys(&range, most)?.into_iter().map(Blob)))
            }),
        }
    }

    /// If the pool is full, the reply is dropped, and the caller asks again.
    fn read_on_pool(&self, reply: ReplyTo, read: impl FnOnce(&Table) -> Answer + Send + 'static) {
        let rows = self.pending.stored.snapshot();
        let answer = move || read(&rows).map_err(|fault| if rows.is_damaged() { Fault::Busy } else { fault });
        let _ = self.local.node.spawner.on_pool(move || reply.send(answer()));
    }
}

impl Capacity for Leader {
    fn is_queue_full(&self) -> bool {
        self.pending.is_full()
    }

    fn lack_of_space(&self) -> Option<String> {
        let of_followers = || {
            let names = self.local.caller.names(&self.full_followers);
            format!(
                "the disk of {names} is nearly full, and no majority has room; the group takes only reads and deletes"
            )
        };
        let own = entity_hooks::without_space(&self.local.node).map(|refusal| refusal.to_string());
        own.or_else(|| (!self.full_followers.is_empty()).then(of_followers))
    }
}
