//! Finds the timers, messages, effects and runs that are committed and due, and shares the places among them.
//!
//! A cursor passes each due row of an index once. If the job gets no place, the cursor goes on, and the account that
//! lacks one remembers the row. So a backlog takes no memory, and holds no other job up.

use super::led_group::LedGroup;
use super::stored_jobs::job_in;
use crate::error::EntityError;
use crate::mutant::{Mutant, planted};
use crate::store::rows::{self, Address, DUE, join};
use crate::store::runs::workflow_of;
use bytes::Bytes;
use ringwork_core::internal::shares::{Account, Accounts, Shares};
use ringwork_core::knobs;
use ringwork_core::module::outbox::Job;
use ringwork_core::module::store::KeyRange;
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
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
    pub(super) shares: Shares,
    /// A step can take minutes, so runs have places of their own.
    pub(super) run_shares: Shares,
    /// By account, and by the kind of the index.
    skipped: BTreeMap<(Account, u8), Skipped>,
    /// A skipped job may get a place now.
    may_resume: bool,
    /// The last round has left due rows for the next one.
    has_more: bool,
    credit: usize,
    /// This round has started timers beyond that.
    pub(super) is_beyond_credit: bool,
}

impl Jobs {
    pub(super) fn new() -> Self {
        let places = 16 * knobs::bound("running jobs of a group", RUNNING_MAX / 16);
        Self {
            at_once: Cursor::default(),
            later: Cursor::default(),
            is_later_first: false,
            rescan_ms: None,
            shares: Shares::new(places),
            run_shares: Shares::new(places),
            skipped: BTreeMap::new(),
            may_resume: false,
            has_more: false,
            credit: 0,
            is_beyond_credit: false,
        }
    }

    /// When the next job can start, in milliseconds since 1970.
    pub(super) fn next_due_ms(&self, group: &LedGroup) -> u64 {
        let due_ms = if self.may_resume { 0 } else { self.at_once.due_ms.min(self.later.due_ms) };
        if self.shares.is_full() || group.mode.is_closed() || group.host.is_salvage() {
            u64::MAX
        } else {
            due_ms
        }
    }

    /// Has all jobs looked at again in a moment, because one of them was left out.
    pub(super) fn rescan_soon(&mut self, now_ms: u64) {
        self.rescan_ms = self.rescan_ms.or(Some(now_ms + RESCAN_AFTER_MS));
    }

    /// The same after a job could not be read.
    pub(super) fn rescan_later(&mut self, group: &LedGroup, error: &EntityError) {
        tracing::error!(group = group.id, %error, "cannot read a job of entities");
        self.rescan_soon(group.now_ms());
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
        debug_assert!(skipped.first <= skipped.last, "the skipped rows are a range");
    }

    pub(super) fn end_run(&mut self, accounts: &Accounts) {
        self.run_shares.give_back(accounts, None);
        self.may_resume = !self.skipped.is_empty();
        self.has_more |= self.may_resume;
    }

    /// Frees the place of an attempt that has ended.
    pub(super) fn end_attempt(&mut self, accounts: &Accounts, took: Duration) {
        self.shares.give_back(accounts, Some(took));
        self.may_resume = !self.skipped.is_empty();
    }

    fn resume_in_next_round(&mut self) {
        self.may_resume = true;
        self.has_more = true;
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

/// Carries out the jobs that are due. A timer runs at once, and its method may change the rows and the [`Jobs`].
pub(super) trait Starter {
    fn parts(&mut self) -> (&mut Jobs, &LedGroup);

    fn jobs(&mut self) -> &mut Jobs {
        self.parts().0
    }

    fn group(&mut self) -> &LedGroup {
        self.parts().1
    }

    /// Takes a place for a job or a run, and starts it. The error is the account that has no place.
    fn start(&mut self, address: Address, job: Job, accounts: Accounts) -> Result<(), Account>;
}

/// Starts the jobs that are due. After `until`, timers start only as far as requests have given credit.
pub(super) fn start_jobs(starter: &mut impl Starter, until: Moment) -> Result<(), EntityError> {
    let now_ms = starter.group().now_ms();
    let jobs = starter.jobs();
    if jobs.rescan_ms.take_if(|at_ms| *at_ms <= now_ms).is_some() {
        (jobs.at_once, jobs.later) = Default::default();
    }
    let (jobs, group) = starter.parts();
    if now_ms < jobs.next_due_ms(group) {
        return Ok(());
    }

    jobs.is_later_first ^= true;
    let kinds = if jobs.is_later_first { [DUE, rows::AT_ONCE] } else { [rows::AT_ONCE, DUE] };
    resume_skipped(starter, until);
    kinds.into_iter().try_for_each(|kind| start_due(starter, kind, now_ms, until))
}

/// Counts the start of a job. Returns whether it should wait for the next round instead.
fn has_to_pause(starter: &mut impl Starter, kind: u8, until: Moment) -> bool {
    let (jobs, group) = starter.parts();
    if kind != DUE {
        return false;
    }
    if jobs.credit > 0 {
        jobs.credit -= 1;
        return group.now() > until + CREDIT_WITHIN;
    }

    jobs.is_beyond_credit = true;
    group.now() > until
}

fn rescan_later(starter: &mut impl Starter, error: &EntityError) {
    let (jobs, group) = starter.parts();
    jobs.rescan_later(group, error);
}

fn start_due(starter: &mut impl Starter, kind: u8, now_ms: u64, until: Moment) -> Result<(), EntityError> {
    let cursor = starter.jobs().cursor(kind);
    if now_ms < cursor.due_ms {
        return Ok(());
    }

    let range = rows::between(cursor.row.clone().max(join(&[&[kind]])), join(&[&[kind + 1]]));
    cursor.due_ms = now_ms + RESCAN_AFTER_MS;
    let rows_max = if kind == DUE && starter.group().now() > until {
        starter.jobs().credit.max(1)
    } else {
        ROUND_ROWS_MAX
    };
    let (mut found, mut next_ms) = (Vec::new(), u64::MAX);
    starter.group().pending.stored.scan(&range, |index, _| {
        let due_ms = due(index).map_or(0, |(due_ms, _)| due_ms);
        if due_ms > now_ms || found.len() == rows_max {
            next_ms = due_ms;
        } else {
            found.push(Bytes::copy_from_slice(index));
        }
        next_ms == u64::MAX && due_ms <= now_ms
    })?;

    for (number, index) in found.into_iter().enumerate() {
        if starter.jobs().shares.is_full() || has_to_pause(starter, kind, until) && number > 0 {
            next_ms = 0;
            break;
        }
        starter.jobs().cursor(kind).row = join(&[&index, &[0]]);
        offer(starter, &index, None);
    }
    if planted(Mutant::ForgetPausedJobs) && rows_max < ROUND_ROWS_MAX {
        next_ms = u64::MAX;
    }
    starter.jobs().cursor(kind).due_ms = next_ms;
    let has_more = next_ms <= now_ms && !starter.jobs().shares.is_full();
    starter.jobs().has_more |= has_more;
    Ok(())
}

/// Starts the skipped jobs of each account that has a place again.
fn resume_skipped(starter: &mut impl Starter, until: Moment) {
    if !std::mem::take(&mut starter.jobs().may_resume) {
        return;
    }

    let Jobs { skipped, shares, run_shares, .. } = &*starter.jobs();
    let obstacle = |it: &Skipped| if it.is_run { run_shares } else { shares }.obstacle(&it.accounts);
    let ready = skipped.iter().filter(|((account, _), it)| obstacle(it) != Some(*account));
    // The oldest job first, whichever account it has.
    let mut ready = Vec::from_iter(ready.map(|(of, it)| (it.first.slice(1..), *of)));
    ready.sort_unstable();

    for (number, (_, (account, kind))) in ready.into_iter().enumerate() {
        if starter.jobs().shares.is_full() {
            return;
        }
        if has_to_pause(starter, kind, until) && number > 0 {
            return starter.jobs().resume_in_next_round();
        }
        if let Err(error) = resume(starter, account, kind, until) {
            rescan_later(starter, &error);
        }
    }
}

fn resume(starter: &mut impl Starter, account: Account, kind: u8, until: Moment) -> Result<(), EntityError> {
    let Some(Skipped { mut first, last, accounts, is_run }) = starter.jobs().skipped.remove(&(account, kind))
    else {
        return Ok(());
    };

    let end = join(&[&last, &[0]]);
    'round: for _ in 0..ROUND_ROWS_MAX / PAGE_ROWS {
        let page =
            starter.group().pending.stored.keys(&rows::between(first.clone(), end.clone()), PAGE_ROWS)?;
        for index in &page {
            offer(starter, index, Some(account));
            if let Some(again) = starter.jobs().skipped.get_mut(&(account, kind)) {
                again.last = last;
                return Ok(());
            }
            if *index == last {
                return Ok(());
            }
            first = join(&[index, &[0]]);
            if has_to_pause(starter, kind, until) {
                break 'round;
            }
        }
        if page.len() < PAGE_ROWS {
            return Ok(());
        }
    }

    starter.jobs().skipped.insert((account, kind), Skipped { first, last, accounts, is_run });
    starter.jobs().resume_in_next_round();
    Ok(())
}

/// Starts the job of an index row, or skips it. With an account, other jobs are left alone.
fn offer(starter: &mut impl Starter, index: &Bytes, only: Option<Account>) {
    let (Some((_, row)), Some(address)) = (due(index), Address::of_row(index)) else { return };
    // A job that has just been changed is noted again when that is stored.
    if starter.group().pending.unstored(row).is_some() {
        return;
    }
    let job = match starter.group().pending.get(row).map_err(EntityError::from).and_then(job_in) {
        Ok(Some(job)) => job,
        Ok(None) => return,
        Err(error) => return rescan_later(starter, &error),
    };

    let is_run = workflow_of(&job).is_some();
    let accounts = if is_run {
        super::flows::accounts_of(&address, &job)
    } else {
        Accounts::of(address.entity(), job.name(), job.action())
    };
    if only.is_none_or(|account| accounts.has(account))
        && let Err(account) = starter.start(address, job, accounts)
    {
        starter.jobs().skip(account, index, accounts, is_run);
    }
}
