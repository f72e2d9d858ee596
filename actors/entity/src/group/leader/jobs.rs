//! Carries out timers, messages and effects once they are committed and due. Only the leader does, so they need no
//! claims. Pauses and attempts are those of the other modules.
//!
//! A cursor passes each due row of an index once. If the job gets no place, the cursor goes on, and the account that
//! lacks one remembers the row. So a backlog takes no memory, and holds no other job up.

use super::calls::Invocation;
use super::mode::Work;
use super::queues::deliver_batch;
use super::{Background, Completion, Leader};
use crate::call::caller::Caller;
use crate::call::protocol::{Call, Control, Delivered, Fault, Identity, ReplyTo, Task};
use crate::error::EntityError;
use crate::store::jobs::{Repeat, StoredJob};
use crate::store::rows::{self, Address, DUE, join};
use crate::store::runs::workflow_of;
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_cluster::outbox::attempt;
use ringwork_core::internal::shares::{Account, Accounts, Shares};
use ringwork_core::knobs;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::{ATTEMPT_WITHIN, ATTEMPTS_MAX, Action, Delivery, Job};
use ringwork_core::module::store::KeyRange;
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The jobs of one group that run at a time.
const RUNNING_MAX: usize = 256;
/// The rows of an index that are read at a time, and those that a cursor passes in one round.
const PAGE_ROWS: usize = 16;
const ROUND_ROWS_MAX: usize = 512;

/// Each request lets so many timers start without any budget, because the runs and timers that calls cause must keep up
/// with those calls.
const CREDIT_OF_A_REQUEST: usize = 2;
const CREDIT_MAX: usize = 64;
/// The methods of timers run within a round, so even with credit the rest waits after this time.
const CREDIT_WITHIN: Duration = Duration::from_millis(20);
/// A deletion removes the timers of its key in one entry.
const DELETED_TIMERS_MAX: usize = 10_000;
const FAILED_BEAT_PAUSE_MS: u64 = 1000;
/// After a failed read, all jobs are looked at again.
const RESCAN_AFTER_MS: u64 = 1000;

/// The jobs of an index before `row` have been started, and none after it is due before `due_ms`.
#[derive(Default)]
struct Cursor {
    row: Bytes,
    due_ms: u64,
}

/// When the job of an index row is due, and its own row.
fn due(index: &[u8]) -> Option<(u64, &[u8])> {
    rows::timed(index).map(|(time_ms, row)| (if index[0] == DUE { time_ms } else { 0 }, row))
}

/// How an attempt has ended.
pub(crate) enum Attempted {
    /// The message with the result of an effect, if it has one. The error says why the attempt has failed.
    Alone(Result<Option<Action>, String>),
    /// The job is the first message of a queue.
    InBatch(Result<Delivered, EntityError>),
}

struct Running {
    accounts: Accounts,
    since: Moment,
    _task: Option<Background>,
    /// Only an effect has it. Timers and messages take effect once, however often they are repeated.
    underway: Option<super::handover::Underway>,
}

/// The rows of an index among which an account has jobs that have got no place.
struct Skipped {
    first: Bytes,
    last: Bytes,
    /// Those of the first job.
    accounts: Accounts,
    is_run: bool,
}

pub(super) struct Jobs {
    at_once: Cursor,
    later: Cursor,
    /// The two indexes take turns, so that neither can keep the other waiting.
    is_later_first: bool,
    rescan_ms: Option<u64>,
    shares: Shares,
    /// A step can take minutes, so runs have places of their own.
    pub(super) run_shares: Shares,
    running: BTreeMap<CallId, Running>,
    /// By account, and by the kind of the index.
    skipped: BTreeMap<(Account, u8), Skipped>,
    /// A skipped job may get a place now.
    may_resume: bool,
    /// The last round has left due rows for the next one.
    has_more: bool,
    credit: usize,
    /// This round has started timers beyond that.
    pub(super) is_beyond_credit: bool,
    /// The results that wait for the snapshot of a backup.
    held: Vec<(Address, Job, Attempted)>,
}

impl Jobs {
    pub(super) fn new() -> Self {
        let (at_once, later, is_later_first, rescan_ms) = Default::default();
        let (running, skipped, may_resume, has_more, held) = Default::default();
        let [shares, run_shares] =
            [16 * knobs::bound("running jobs of a group", RUNNING_MAX / 16); 2].map(Shares::new);
        Self {
            at_once,
            later,
            is_later_first,
            rescan_ms,
            shares,
            run_shares,
            running,
            skipped,
            may_resume,
            has_more,
            held,
            credit: 0,
            is_beyond_credit: false,
        }
    }

    pub(super) fn has_due_timers(&self, now_ms: u64) -> bool {
        self.later.due_ms <= now_ms || self.skipped.keys().any(|(_, kind)| *kind == DUE)
    }

    pub(super) fn note_request(&mut self) {
        self.credit = knobs::bound("credit for jobs", CREDIT_MAX).min(self.credit + CREDIT_OF_A_REQUEST);
    }

    pub(super) fn take_has_more(&mut self) -> bool {
        std::mem::take(&mut self.has_more)
    }

    /// The parts of the indexes that have due jobs without a place.
    pub(super) fn waiting_rows(&self, now_ms: u64) -> Vec<KeyRange> {
        let of_index = |(kind, cursor, until_ms): (u8, &Cursor, u64)| {
            let skipped = self.skipped.iter().filter(|((_, of), _)| *of == kind).map(|(_, it)| &it.first);
            let behind = (self.shares.is_full() && cursor.due_ms <= now_ms).then_some(&cursor.row);
            let first = skipped.chain(behind).min()?.clone().max(join(&[&[kind]]));
            Some(rows::between(first, rows::at_time(kind, until_ms, &[])))
        };
        let indexes = [(rows::AT_ONCE, &self.at_once, u64::MAX), (DUE, &self.later, now_ms)];
        indexes.into_iter().filter_map(of_index).collect()
    }

    fn skip(&mut self, account: Account, index: &Bytes, accounts: Accounts, is_run: bool) {
        let new = || Skipped { first: index.clone(), last: index.clone(), accounts, is_run };
        let skipped = self.skipped.entry((account, index[0])).or_insert_with(new);
        if *index < skipped.first {
            (skipped.first, skipped.accounts) = (index.clone(), accounts);
        } else if *index > skipped.last {
            skipped.last = index.clone();
        }
    }

    pub(super) fn end_run(&mut self, accounts: &Accounts) {
        self.run_shares.give_back(accounts, None);
        self.may_resume = !self.skipped.is_empty();
        self.has_more |= self.may_resume;
    }

    pub(super) fn are_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// Returns whether the job is now the next one.
    pub(super) fn note_due(&mut self, row: &Bytes) -> bool {
        let cursor = self.cursor(row[0]);
        if *row < cursor.row {
            cursor.row = row.clone();
        }
        let due_ms = due(row).map_or(0, |(due_ms, _)| due_ms);
        cursor.due_ms = cursor.due_ms.min(due_ms);
        cursor.due_ms == due_ms
    }

    fn cursor(&mut self, kind: u8) -> &mut Cursor {
        if kind == DUE { &mut self.later } else { &mut self.at_once }
    }
}

/// Delivers a message to an entity.
pub(crate) async fn deliver(caller: &Arc<Caller>, action: Action, identity: Identity) -> Result<(), String> {
    let address = Address::new(&action.service, &action.key).map_err(|error| error.to_string())?;
    let group = caller.layout().await.map_err(|error| error.to_string())?.group_of(&address);
    let call = Call::new(address, action.name, action.body, identity).in_present_cause();
    caller.run(group, Task::Call(call), ATTEMPT_WITHIN).await.map(drop).map_err(|error| error.to_string())
}

fn job_in(value: Option<Bytes>) -> Result<Option<Job>, EntityError> {
    Ok(value.as_deref().map(StoredJob::parse).transpose()?.map(|stored| stored.job))
}

/// The job with one more attempt. One that is started at once may be due later by this leader's clock.
pub(super) fn counted(job: Job) -> Job {
    job.due_ms().and_then(|due_ms| job.claimed(due_ms)).unwrap_or(job)
}

/// Moves the next attempt, and keeps the count. A renewal does that, but adds the time of a claim.
pub(super) fn due_at(job: Job, due_ms: u64) -> Job {
    let job = job.renewed(0);
    let claim_ms = job.due_ms().unwrap_or(0);
    job.renewed(due_ms.saturating_sub(claim_ms))
}

impl Leader {
    /// When the next job can start, in milliseconds since 1970.
    pub(crate) fn next_due_ms(&self) -> u64 {
        let due_ms = self.jobs.at_once.due_ms.min(self.jobs.later.due_ms);
        let due_ms = if self.jobs.may_resume { 0 } else { due_ms };
        let is_salvage = self.local.node.record().own.is_salvage;
        if self.jobs.shares.is_full() || self.mode.is_closed() || is_salvage { u64::MAX } else { due_ms }
    }

    pub(super) fn stored_job(&self, row: &[u8]) -> Result<Option<StoredJob>, EntityError> {
        self.pending.get(row)?.as_deref().map(StoredJob::parse).transpose()
    }

    /// The same, as if `changes` were written.
    pub(super) fn job_after(&self, changes: &Changes, row: &[u8]) -> Result<Option<StoredJob>, EntityError> {
        let value = changes.get(row).cloned().map_or_else(|| self.pending.get(row), Ok)?;
        value.as_deref().map(StoredJob::parse).transpose()
    }

    /// Whether a job has neither ended nor been replaced.
    pub(super) fn has_job(&self, address: &Address, job: &Job) -> Result<bool, EntityError> {
        self.has_job_in(&address.job(job), job.id())
    }

    pub(super) fn has_job_in(&self, row: &[u8], id: CallId) -> Result<bool, EntityError> {
        Ok(job_in(self.pending.get(row)?)?.is_some_and(|found| found.id() == id))
    }

    pub(super) fn remove_job(&self, row: Bytes, changes: &mut Changes) -> Result<(), EntityError> {
        if let Some(StoredJob { job, .. }) = self.job_after(changes, &row)? {
            changes.extend(rows::indexes_of(&row, &job).chain([row]).map(|row| (row, None)));
        }
        Ok(())
    }

    /// Replaces the job of the same name. One that is done is removed.
    pub(super) fn put_job(
        &self,
        address: &Address,
        job: &Job,
        beat: Option<Repeat>,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        let row = address.job(job);
        self.remove_job(row.clone(), changes)?;
        if job.action().is_some() {
            changes.extend(rows::indexes_of(&row, job).map(|index| (index, Some(Bytes::new()))));
            changes.insert(row, Some(StoredJob { job: job.clone(), beat }.encode()?));
        }
        Ok(())
    }

    pub(super) fn remove_timers(&self, address: &Address, changes: &mut Changes) -> Result<(), EntityError> {
        let timers =
            self.pending.candidates(&KeyRange::prefix(&address.timer("")), DELETED_TIMERS_MAX + 1)?;
        EntityError::limit("or more timers of a key that is deleted", timers.len(), DELETED_TIMERS_MAX)?;
        timers.into_iter().try_for_each(|row| self.remove_job(row, changes))
    }

    /// An operator can delete a key with any number of timers. The call is repeated until one entry holds the rest.
    pub(super) fn remove_excess_timers(&mut self, address: &Address) -> Result<(), Fault> {
        let timers =
            self.pending.candidates(&KeyRange::prefix(&address.timer("")), DELETED_TIMERS_MAX + 1)?;
        if timers.len() <= DELETED_TIMERS_MAX {
            return Ok(());
        }

        let mut changes = Changes::new();
        timers.into_iter().try_for_each(|row| self.remove_job(row, &mut changes))?;
        self.pending.write(changes);
        Err(Fault::Busy)
    }

    pub(super) fn replace_job(&mut self, address: &Address, job: Job) -> Result<(), EntityError> {
        let mut changes = Changes::new();
        if let Some(before) =
            self.stored_job(&address.job(&job))?.filter(|before| before.job.id() == job.id())
        {
            if workflow_of(&before.job).is_some() {
                let advice = "this job is the run of a workflow; end it with 'entities cancel'";
                job.action().ok_or_else(|| EntityError::Wrong(advice.to_owned()))?;
                return self.control_run(address, job.id(), Control::Retry).map(drop);
            }

            // A repeating timer that fails waits no longer than for its next beat.
            let passed = before.beat.as_ref().map(|beat| beat.pass(self.now_ms() + FAILED_BEAT_PAUSE_MS));
            let next_ms = passed.and_then(Result::ok).map(|(_, next)| next.due_ms());
            let is_earlier =
                |next_ms: &u64| job.error().is_some() && job.due_ms().is_none_or(|ms| *next_ms < ms);
            let job = match next_ms.filter(is_earlier) {
                Some(next_ms) => due_at(job, next_ms),
                None => job,
            };
            self.put_job(address, &job, before.beat, &mut changes)?;
            if job.action().is_none() {
                self.leave_queue(address, &before.job, &mut changes)?;
            }
        }
        self.pending.write(changes);
        Ok(())
    }

    pub(super) fn start_jobs(&mut self, until: Moment) -> Result<(), EntityError> {
        for (address, job, result) in std::mem::take(&mut self.jobs.held) {
            self.end_job(address, job, result);
        }
        let now_ms = self.now_ms();
        if self.jobs.rescan_ms.take_if(|at_ms| *at_ms <= now_ms).is_some() {
            (self.jobs.at_once, self.jobs.later) = Default::default();
        }
        if now_ms < self.next_due_ms() {
            return Ok(());
        }

        self.jobs.is_later_first ^= true;
        let kinds = if self.jobs.is_later_first { [DUE, rows::AT_ONCE] } else { [rows::AT_ONCE, DUE] };
        self.resume_skipped(until);
        kinds.into_iter().try_for_each(|kind| self.start_due(kind, now_ms, until))
    }

    /// Counts the start of a job. Returns whether it should wait for the next round instead.
    fn has_to_pause(&mut self, kind: u8, until: Moment) -> bool {
        if kind != DUE {
            return false;
        }
        if self.jobs.credit > 0 {
            self.jobs.credit -= 1;
            return self.now() > until + CREDIT_WITHIN;
        }

        self.jobs.is_beyond_credit = true;
        self.now() > until
    }

    fn start_due(&mut self, kind: u8, now_ms: u64, until: Moment) -> Result<(), EntityError> {
        let cursor = self.jobs.cursor(kind);
        if now_ms < cursor.due_ms {
            return Ok(());
        }

        let range = rows::between(cursor.row.clone().max(join(&[&[kind]])), join(&[&[kind + 1]]));
        cursor.due_ms = now_ms + RESCAN_AFTER_MS;
        let rows_max =
            if kind == DUE && self.now() > until { self.jobs.credit.max(1) } else { ROUND_ROWS_MAX };
        let (mut found, mut next_ms) = (Vec::new(), u64::MAX);
        self.pending.stored.scan(&range, |index, _| {
            let due_ms = due(index).map_or(0, |(due_ms, _)| due_ms);
            if due_ms > now_ms || found.len() == rows_max {
                next_ms = due_ms;
            } else {
                found.push(Bytes::copy_from_slice(index));
            }
            next_ms == u64::MAX && due_ms <= now_ms
        })?;

        for (number, index) in found.into_iter().enumerate() {
            if self.jobs.shares.is_full() || self.has_to_pause(kind, until) && number > 0 {
                next_ms = 0;
                break;
            }
            self.jobs.cursor(kind).row = join(&[&index, &[0]]);
            self.offer(&index, None);
        }
        self.jobs.cursor(kind).due_ms = next_ms;
        self.jobs.has_more |= next_ms <= now_ms && !self.jobs.shares.is_full();
        Ok(())
    }

    /// Starts the skipped jobs of each account that has a place again.
    fn resume_skipped(&mut self, until: Moment) {
        if !std::mem::take(&mut self.jobs.may_resume) {
            return;
        }

        let Jobs { skipped, shares, run_shares, .. } = &self.jobs;
        let obstacle = |it: &Skipped| if it.is_run { run_shares } else { shares }.obstacle(&it.accounts);
        let ready = skipped.iter().filter(|((account, _), it)| obstacle(it) != Some(*account));
        // The oldest job first, whichever account it has.
        let mut ready = Vec::from_iter(ready.map(|(of, it)| (it.first.slice(1..), *of)));
        ready.sort_unstable();

        for (number, (_, (account, kind))) in ready.into_iter().enumerate() {
            if self.jobs.shares.is_full() {
                return;
            }
            if self.has_to_pause(kind, until) && number > 0 {
                return (self.jobs.may_resume, self.jobs.has_more) = (true, true);
            }
            if let Err(error) = self.resume(account, kind, until) {
                self.rescan_later(&error);
            }
        }
    }

    fn resume(&mut self, account: Account, kind: u8, until: Moment) -> Result<(), EntityError> {
        let Some(Skipped { mut first, last, accounts, is_run }) = self.jobs.skipped.remove(&(account, kind))
        else {
            return Ok(());
        };

        let end = join(&[&last, &[0]]);
        'round: for _ in 0..ROUND_ROWS_MAX / PAGE_ROWS {
            let page = self.pending.stored.keys(&rows::between(first.clone(), end.clone()), PAGE_ROWS)?;
            for index in &page {
                self.offer(index, Some(account));
                if let Some(again) = self.jobs.skipped.get_mut(&(account, kind)) {
                    again.last = last;
                    return Ok(());
                }
                if *index == last {
                    return Ok(());
                }
                first = join(&[index, &[0]]);
                if self.has_to_pause(kind, until) {
                    break 'round;
                }
            }
            if page.len() < PAGE_ROWS {
                return Ok(());
            }
        }

        self.jobs.skipped.insert((account, kind), Skipped { first, last, accounts, is_run });
        (self.jobs.may_resume, self.jobs.has_more) = (true, true);
        Ok(())
    }

    /// Starts the job of an index row, or skips it. With an account, other jobs are left alone.
    fn offer(&mut self, index: &Bytes, only: Option<Account>) {
        let (Some((_, row)), Some(address)) = (due(index), Address::of_row(index)) else { return };
        // A job that has just been changed is noted again when that is stored.
        if self.pending.unstored(row).is_some() {
            return;
        }
        let job = match self.pending.get(row).map_err(EntityError::from).and_then(job_in) {
            Ok(Some(job)) => job,
            Ok(None) => return,
            Err(error) => return self.rescan_later(&error),
        };

        let is_run = workflow_of(&job).is_some();
        let accounts = if is_run {
            super::flows::accounts_of(&address, &job)
        } else {
            Accounts::of(address.entity(), job.name(), job.action())
        };
        if only.is_none_or(|account| accounts.has(account))
            && let Err(account) = if is_run {
                self.begin_run(address, job, accounts)
            } else {
                self.start_job(address, job, accounts)
            }
        {
            self.jobs.skip(account, index, accounts, is_run);
        }
    }

    pub(super) fn rescan_later(&mut self, error: &EntityError) {
        tracing::error!(group = self.group, %error, "cannot read a job of entities");
        self.jobs.rescan_ms = self.jobs.rescan_ms.or(Some(self.now_ms() + RESCAN_AFTER_MS));
    }

    /// The error is the account that has no place for it.
    pub(super) fn start_job(
        &mut self,
        address: Address,
        job: Job,
        accounts: Accounts,
    ) -> Result<(), Account> {
        let id = job.id();
        let Some(delivery) = Delivery::of(&job).filter(|_| !self.jobs.running.contains_key(&id)) else {
            return Ok(());
        };

        let draining = &self.local.node.modules.draining;
        let underway = delivery.action.service.is_empty().then(|| self.handover.count(draining));
        if underway.is_some() && !self.handover.allows_more(draining) {
            // It is left to the next leader, or found again if there is no handover after all.
            self.jobs.rescan_ms = self.jobs.rescan_ms.or(Some(self.now_ms() + RESCAN_AFTER_MS));
            return Ok(());
        }

        self.jobs.shares.take(&accounts)?;
        let running = Running { accounts, since: self.now(), _task: None, underway };

        let cause = self.cause_of(&address, id);
        let due_ms = job.due_ms().unwrap_or(u64::MAX);

        if job.is_timer() {
            self.jobs.running.insert(id, running);
            let Action { name: method, body: arguments, .. } = delivery.action;
            let call =
                Call { cause, ..Call::new(address, method, arguments, Identity::Timer(Box::new(job))) };
            let due_at = attempt::moment_of(&self.local.node, due_ms);
            self.call(Invocation::new(call, due_at, Duration::MAX, ReplyTo::default()));
            return Ok(());
        }

        let (local, notify) = (self.local.clone(), self.notify.clone());
        let batch = self.batch_of(&address, &job);
        let task = Background::spawn(async move {
            let attempted = match batch {
                Ok(Some(calls)) => Attempted::InBatch(deliver_batch(&local.caller, &job, calls).await),
                Ok(None) if local.entities.contains_key(delivery.action.service.as_str()) => {
                    let delivered = pin!(deliver(&local.caller, delivery.action, Identity::Message(id)));
                    Attempted::Alone(cause.around(delivered).await.map(|()| None))
                }
                Ok(None) => {
                    let attempt = Box::pin(attempt::run(&local.node, address.entity(), &job, due_ms));
                    Attempted::Alone(cause.around(attempt).await)
                }
                Err(error) => Attempted::Alone(Err(error.to_string())),
            };
            notify(Completion::Job(address, Box::new(job), attempted));
        });
        self.jobs.running.insert(id, Running { _task: Some(task), ..running });
        Ok(())
    }

    pub(super) fn end_job(&mut self, address: Address, job: Job, attempted: Attempted) {
        if !self.may(Work::JobResult) && !job.is_timer() {
            return self.jobs.held.push((address, job, attempted));
        }
        let running = self.jobs.running.remove(&job.id());
        if let Some(Running { accounts, since, .. }) = running {
            let took = self.now().saturating_sub(since);
            self.jobs.shares.give_back(&accounts, Some(took));
            self.jobs.may_resume = !self.jobs.skipped.is_empty();
        }

        let ended = match attempted {
            Attempted::InBatch(result) => self.end_batch(&address, job, result),
            Attempted::Alone(result) => {
                // A repeating timer is never given up.
                let repeats = || {
                    matches!(self.stored_job(&address.job(&job)), Ok(Some(StoredJob { beat: Some(_), .. })))
                };
                let counts = result.is_err() && !(job.attempts() + 1 >= ATTEMPTS_MAX && repeats());
                let job = if counts { counted(job) } else { job };
                self.replace_job(
                    &address,
                    attempt::concluded(&self.local.node, address.entity(), job, result),
                )
            }
        };
        if let Err(error) = ended {
            self.rescan_later(&error);
        }
        if let Some(underway) = running.and_then(|running| running.underway) {
            self.pending.end_when_stored(underway);
        }
    }
}
