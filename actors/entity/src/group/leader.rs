//! What a replica does while it leads: it runs methods and jobs, and turns their results into rows. All of this is
//! dropped with the leadership, and callers then repeat their calls at the next leader.
//!
//! [`Leader`] runs the author's code, and connects the parts. Each other subject has a type with only its own state, or
//! functions if it has none, and gets the [`LedGroup`] as an argument. So `tests` can try it without a cluster.

mod archive;
mod author_code;
mod backup;
mod batches;
mod calls;
mod collections;
mod due_jobs;
mod events;
mod expiring;
mod feed;
mod flows;
mod garbage;
mod guests;
mod handover;
mod history;
mod host;
mod indexes;
mod jobs;
mod led_group;
mod measuring;
mod migrations;
mod mode;
mod parts;
mod pending;
mod presence;
mod queues;
mod receipts;
mod run_status;
mod runs;
mod scheduler;
mod standby;
mod stored_jobs;
mod storing;
mod survey;
#[cfg(test)]
mod tests;
mod traces;
mod turns;
mod unindexed;

use crate::call::api::context::SharedValues;
use crate::call::api::flow::host::Receivers;
use crate::call::api::inner_calls::Rows;
use crate::call::api::method::{Kind, Outcome};
use crate::call::wire::protocol::{Answer, Call, Fault, Identity, Read, ReplyTo, Task};
use crate::call::wire::requests::{
    ControlRun, FindEndedRuns, Question, ReadHistory, ReadKeys, ReadMembers, ReadRow, ReportPresence,
    Restore, ShowRuns,
};
use crate::error::EntityError;
use crate::group::node_state::NodeState;
use crate::group::scan::SharedScan;
use crate::mutant::{Mutant, planted};
use crate::raft::{Replica, ReplicaInput};
use crate::store::disk::{GroupId, Table};
use crate::store::rows::{self, Address};
use calls::Invocation;
#[cfg(feature = "simulation")]
pub(crate) use flows::INTERRUPTS;
use handover::Wish;
pub(crate) use jobs::deliver;
use led_group::LedGroup;
use mode::Work;
use parts::Parts;
use pending::Deferred;
pub(crate) use pending::EntryRows;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::Job;
use ringwork_core::module::store::KeyRange;
use ringwork_core::wire::WireError;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::background::Slice;
use ringwork_platform::time::Moment;
use scheduler::{Budget, OwnCall, Round, Scheduler};
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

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
    group: LedGroup,
    /// Brings a completion back to [`Self::complete`], unless the leadership has ended.
    notify: Arc<dyn Fn(Completion) + Send + Sync>,
    locks: calls::Locks,
    /// The next message of each batch whose last one has just succeeded.
    next_messages: VecDeque<Invocation>,
    jobs: due_jobs::Jobs,
    attempts: jobs::Attempts,
    receivers: Receivers,
    parts: Parts,
    scheduler: Scheduler<{ parts::KINDS }>,
    handover: handover::Handover,
    followers: events::Followers,
    feed: feed::Feed,
    /// Counts the reads for subscriptions.
    observations: u64,
    survey: survey::Survey,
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

        let mut group = LedGroup::open(local.clone(), group, term, rows)?;
        archive::open_cuts(&mut group)?;
        Ok(Self {
            parts: Parts::open(&mut group)?,
            scheduler: Scheduler::new(),
            locks: Default::default(),
            next_messages: VecDeque::new(),
            jobs: due_jobs::Jobs::new(),
            attempts: Default::default(),
            receivers: Default::default(),
            handover: Default::default(),
            followers: Default::default(),
            feed: feed::Feed::new((term, first_tick)),
            observations: first_tick,
            survey: Default::default(),
            local,
            shared,
            group,
            notify,
        })
    }

    pub(crate) fn term(&self) -> u64 {
        self.group.term
    }

    /// Whether it has work that needs rounds even without calls.
    pub(crate) fn has_steps(&mut self) -> bool {
        self.parts.all().iter().any(|part| part.has_work()) && !self.group.mode.is_closed()
    }

    /// Does the steps of the background work that are due.
    fn work_in_background(&mut self, mut round: Round) {
        loop {
            let terms_of = |group: &LedGroup, kind: &Kind, address: &Address| {
                author_code::run_now(&self.local, &self.shared, group, address, kind.terms).map(|it| it.terms)
            };
            let next = self.scheduler.next_call(&mut round, self.parts.all(), &mut self.group, &terms_of);
            let Some(OwnCall { address, method, arguments, visit }) = next else { return };

            let identity = Identity::Call(self.parts.receipts.fresh_call_id(&self.group));
            let call = Call { visit, ..Call::new(address, method, arguments, identity) };
            self.call(Invocation::new(call, self.group.now(), Duration::MAX, ReplyTo::default()));
        }
    }

    /// The record of an index in memory is ahead of the store. If it is complete now and then, the snapshot is, too.
    pub(crate) fn begin_scan(&mut self, shared: &Arc<SharedScan>) {
        if self.group.may(Work::Request) {
            match self.parts.indexes.check_scan(&self.group, &shared.scan) {
                Ok(()) => self.group.pending.defer(Deferred::Scan(shared.clone())),
                Err(why) => shared.refuse(why),
            }
        }
    }

    fn end_scan(&self, shared: &SharedScan) {
        let LedGroup { id, pending, .. } = &self.group;
        match self.parts.indexes.check_scan(&self.group, &shared.scan) {
            Ok(()) => shared.add(*id, pending.stored.snapshot(), self.parts.indexes.may_lack_keys()),
            Err(why) => shared.refuse(why),
        }
    }

    /// Only planted bugs keep anything of an earlier leadership.
    pub(crate) fn inherit(&mut self, mut earlier: Self) {
        if planted(Mutant::KeepRejectedRows) {
            self.group.pending.write(earlier.group.pending.take_all());
        } else {
            self.locks = earlier.locks;
        }
    }

    /// Whether a change of the leader would interrupt a method, an effect or a backup.
    pub(crate) fn is_busy(&self) -> bool {
        !self.locks.is_empty() || self.group.mode.hold_count() > 0 || self.attempts.are_running()
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.group.pending.is_empty() && !self.is_busy() && !self.handover.has_to_wait()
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
        if !self.group.may(Work::Request) {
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
            Task::Changes { .. } if self.group.mode.is_closed_by_operator() => {
                Err(self.group.mode.closure().into())
            }
            Task::Changes { after, only } => return self.feed.ask(after, only, self.group.now(), reply),
            Task::Presence(report) => {
                self.scheduler.wake(self.parts.all(), presence::Sessions::SUBJECT);
                return reply
                    .send(ReportPresence::answer(&self.parts.sessions.take(report, self.group.now())));
            }
            Task::ShowRuns(address, awaits) => {
                let execution_of = |run| self.parts.runs.flows.get(run)?.execution();
                let shown =
                    run_status::show_runs(&self.group, &execution_of, &address, awaits).map_err(Fault::Error);
                return self.group.pending.reply(reply, shown.and_then(|runs| ShowRuns::answer(&runs)));
            }
            Task::ControlRun(address, id, control) => {
                let found =
                    self.parts.runs.control_run(&mut self.group, &address, id, control).map_err(Fault::Error);
                return self.group.pending.reply(reply, found.and_then(|found| ControlRun::answer(&found)));
            }
            Task::Archive(task) => return self.take_for_archive(*task, reply),
            Task::Messages(calls) => return self.take_batch(calls, arrived, deadline, reply),
            Task::Migrate(entity, version) => migrations::begin_migration(&mut self.group, &entity, version),
            Task::Reindex(entity) => self.parts.indexes.open_indexes(&mut self.group, &|name| name == entity),
            Task::Read(read) => return self.group.pending.defer(Deferred::Read(read, reply)),
            // A standby or a closed group must keep the jobs that its archive has.
            Task::ReplaceJob(address, job) => self
                .group
                .check(Work::Delete)
                .map_err(Into::into)
                .and_then(|()| self.replace_job(&address, *job)),
            Task::Hold(id) => self.hold(id),
            Task::Restore(backup, step) => {
                let is_finished = self.group.mode.progress_of(&backup) == Some(true);
                let done = self.restore(backup, step).map_err(Fault::Error);
                return self.group.pending.reply(reply, done.and_then(|()| Restore::answer(&is_finished)));
            }
            // The worker serves these.
            Task::Copy(_) => return reply.send(Err(Fault::NotLeader)),
        };
        self.group.pending.reply(reply, done.map(|()| Blob::default()).map_err(Fault::Error));
    }

    /// Adds the entry after which all replicas compare their rows. `answer` is sent when it is committed.
    pub(crate) fn ask_for_comparison(&mut self, id: u64, reply: ReplyTo, answer: Answer) {
        let row = vec![rows::COMPARISON].into();
        self.group.pending.write([(row, Some(id.to_be_bytes().to_vec().into()))].into());
        self.group.pending.reply(reply, answer);
    }

    pub(crate) fn complete(&mut self, completion: Completion) {
        match completion {
            Completion::Method(address, outcome) => self.unlock(&address, outcome.map_err(Fault::Error)),
            Completion::InnerCall(address, rows, reply) => self.record_inner_call(&address, rows, reply),
            Completion::Run(id) => self.parts.runs.flows.wake(id),
            Completion::Pause(address) => self.end_pause(&address),
            Completion::Job(address, job, result) => self.end_job(address, *job, result),
        }
    }

    /// The leader's part of a round.
    pub(crate) fn advance(&mut self, replica: &mut Replica, input: ReplicaInput) -> Result<(), WireError> {
        let now = input.now;
        self.group.full_followers = replica.needed_full_followers(input);
        self.group.mode.release_expired_holds(now);
        self.followers.release_expired(now);
        self.feed.release_expired(now, &mut self.group.pending);
        self.run_next_messages();

        // Without any budget, a group still starts one timer, so that none stands still.
        let has_due_timers = self.jobs.has_due_timers(self.group.now_ms());
        let has_due_steps = self.scheduler.is_due(now);
        let slice = (has_due_timers || has_due_steps).then(Slice::begin);
        let budget = slice.as_ref().map(|slice| Budget::of(slice.left(), self.group.now()));
        if let Some(budget) = budget.filter(|_| has_due_steps)
            && !replica.is_passing_on()
            && self.group.may(Work::Request)
        {
            self.work_in_background(Round::new(now, budget));
        }
        if !replica.is_passing_on() && self.group.may(Work::Job) {
            if let Err(error) = self.start_jobs(budget.map_or(now, |budget| budget.until)) {
                tracing::error!(group = self.group.id, %error, "cannot read the jobs of entities");
            }
            self.survey(now);
        }

        // The turns that calls have caused are no background work.
        let slice = slice.filter(|_| std::mem::take(&mut self.jobs.is_beyond_credit));
        self.give_turns(replica.is_passing_on());
        drop(slice);

        // A job that has just met the damage must not count as a failed attempt.
        if self.group.pending.stored.is_damaged() {
            Ok(())
        } else {
            self.group.pending.advance(replica, input.is_pipelined)
        }
    }

    /// The round has been stored. Returns whether there is work for another one.
    pub(crate) fn stored(&mut self, replica: &Replica) -> bool {
        let mut has_new_jobs = self.jobs.take_has_more();
        while let Some(batch) = self.group.pending.take_stored() {
            self.feed.note(&batch.changes);
            for (row, _) in batch.changes.iter().filter(|(_, value)| value.is_some()) {
                has_new_jobs |= self.scheduler.note_stored(self.parts.all(), row);
                match row.first() {
                    Some(&(rows::AT_ONCE | rows::DUE)) => has_new_jobs |= self.jobs.note_due(row),
                    Some(&rows::NEWEST_EVENT) => self.followers.wake_followers(&self.group, row),
                    Some(&rows::QUEUED) => self.survey.note_queue(),
                    Some(&rows::STUCK) => self.survey.note_stuck_runs(),
                    _ => {}
                }
            }
            for deferred in batch.deferred {
                match deferred {
                    Deferred::Read(read, reply) => self.read(read, reply, replica),
                    Deferred::Begin(address) => self.begin(address),
                    Deferred::Run(commit) => self.parts.runs.flows.end_commit(commit),
                    Deferred::Scan(shared) => self.end_scan(&shared),
                }
            }
        }
        has_new_jobs || self.group.pending.can_propose() || !self.next_messages.is_empty() || self.has_turns()
    }

    fn read(&mut self, read: Read, reply: ReplyTo, replica: &Replica) {
        if self.group.mode.is_standby() && matches!(read, Read::Snapshot(_)) {
            self.group.mode.release_all_holds();
            return reply.send(Err(EntityError::Wrong(
                "a standby has no snapshots; read its archive instead".to_owned(),
            )
            .into()));
        }
        if self.group.mode.is_restoring() && matches!(read, Read::Events { .. } | Read::Snapshot(_)) {
            return reply.send(Err(EntityError::from(self.group.mode.closure()).into()));
        }

        match read {
            Read::Events { address, after } => self.followers.follow(&self.group, address, after, reply),
            Read::Snapshot(id) => reply.send(self.take_snapshot(id)),
            Read::Members => reply
                .send(replica.applied().ok_or(Fault::Busy).and_then(|applied| ReadMembers::answer(&applied))),
            Read::History(address) => {
                self.read_on_pool(reply, move |rows| ReadHistory::answer(&history::of_key(rows, &address)?))
            }
            Read::EndedRuns(search) => {
                self.read_on_pool(reply, move |rows| FindEndedRuns::answer(&history::find(rows, &search)?))
            }
            Read::Row(row) => {
                self.read_on_pool(reply, move |rows| ReadRow::answer(&rows.get(&row)?.map(Blob)))
            }
            Read::Keys { prefix, from, most } => self.read_on_pool(reply, move |rows| {
                let range = KeyRange {
                    start: Bound::Included(from.0.max(prefix.0.clone())),
                    ..KeyRange::prefix(&prefix)
                };
                ReadKeys::answer(&Vec::from_iter(rows.keys(&range, most)?.into_iter().map(Blob)))
            }),
        }
    }

    /// If the pool is full, the reply is dropped, and the caller asks again.
    fn read_on_pool(&self, reply: ReplyTo, read: impl FnOnce(&Table) -> Answer + Send + 'static) {
        let rows = self.group.pending.stored.snapshot();
        let answer = move || read(&rows).map_err(|fault| if rows.is_damaged() { Fault::Busy } else { fault });
        let _ = self.local.node.spawner.on_pool(move || reply.send(answer()));
    }
}
