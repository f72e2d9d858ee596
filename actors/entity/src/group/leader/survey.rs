//! What a leader finds out for operators, on the worker pool: the jobs that wait for a place, and stored keys of
//! entities that the program does not have.

use super::Leader;
use crate::group::node_state::NodeState;
use crate::group::notices::Concern;
use crate::store::disk::{GroupId, Table, parse};
use crate::store::jobs::Queue;
use crate::store::rows::{self, Address};
use ringwork_cluster::context::backlog::Backlog;
use ringwork_core::module::store::{KeyRange, StoreError};
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

const SURVEY_EVERY: Duration = Duration::from_secs(2);
/// A larger backlog of one group is reported as this many jobs.
const COUNTED_MAX: u64 = 100_000;
/// So much of each entity's states is looked at for their versions.
const SAMPLE_BYTES: usize = 16 * 1024;

#[derive(Default)]
pub(super) struct Survey {
    next_at: Moment,
    has_seen_names: bool,
    had_backlog: bool,
    /// No message has waited behind another one since the last survey began.
    has_no_queues: Arc<AtomicBool>,
    stuck_runs: Arc<AtomicUsize>,
    has_counted_runs: bool,
}

/// What one survey reads.
struct Plan {
    /// The parts of the indexes that have due jobs without a place.
    waiting: Vec<KeyRange>,
    counts_queues: bool,
    seeks_names: bool,
    counts_stuck_runs: bool,
}

impl Survey {
    /// A restore brings other rows. They are in the store by the next survey.
    pub(super) fn look_again(&mut self, now: Moment) {
        self.has_seen_names = false;
        self.next_at = now + SURVEY_EVERY;
        self.note_queue();
    }

    pub(super) fn note_stuck_runs(&mut self) {
        self.has_counted_runs = false;
    }

    pub(super) fn note_queue(&self) {
        self.has_no_queues.store(false, Relaxed);
    }

    pub(super) fn stuck_runs(&self) -> usize {
        self.stuck_runs.load(Relaxed)
    }

    /// Returns whether a survey is due, and counts it as made.
    fn take_turn(&mut self, now: Moment) -> bool {
        let is_due = now >= self.next_at;
        if is_due {
            self.next_at = now + SURVEY_EVERY;
        }
        is_due
    }

    /// `None` while all is well, so that nothing is read.
    fn plan(&mut self, waiting: Vec<KeyRange>, has_strangers: bool) -> Option<Plan> {
        // A backlog that has ended is reported once more, as empty.
        let counts_jobs =
            std::mem::replace(&mut self.had_backlog, !waiting.is_empty()) || !waiting.is_empty();
        let plan = Plan {
            waiting,
            counts_queues: !self.has_no_queues.swap(true, Relaxed),
            seeks_names: !self.has_seen_names || has_strangers,
            counts_stuck_runs: !self.has_counted_runs || self.stuck_runs() > 0,
        };
        (counts_jobs || plan.counts_queues || plan.seeks_names || plan.counts_stuck_runs).then_some(plan)
    }

    fn note_begun(&mut self) {
        self.has_seen_names = true;
        self.has_counted_runs = true;
    }
}

impl Leader {
    pub(crate) fn stuck_runs(&self) -> usize {
        self.survey.stuck_runs()
    }

    pub(super) fn survey(&mut self, now: Moment) {
        if !self.survey.take_turn(now) {
            return;
        }
        let group = self.group.id;
        let now_ms = self.group.now_ms();
        let has_strangers = locked(&self.local.strangers).contains_key(&group);
        let Some(plan) = self.survey.plan(self.jobs.waiting_rows(now_ms), has_strangers) else { return };

        let local = self.local.clone();
        let rows = self.group.pending.stored.snapshot();
        let has_no_queues = self.survey.has_no_queues.clone();
        let stuck_runs = self.survey.stuck_runs.clone();
        let survey = move || {
            // Reads for calls and jobs report any error.
            if let Ok(mut backlog) = backlog(&rows, &plan.waiting, now_ms) {
                if plan.counts_queues && add_queues(&rows, now_ms, &mut backlog).unwrap_or(true) {
                    has_no_queues.store(false, Relaxed);
                }
                local.node.note_backlog("entities", group, backlog);
            }
            if plan.counts_stuck_runs
                && let Ok(count) = count_stuck_runs(&rows)
            {
                stuck_runs.store(count, Relaxed);
            }
            if plan.seeks_names {
                let _ = note_strangers(&local, group, &rows);
                let _ = note_later_versions(&local, &rows);
            }
        };
        if self.local.node.spawner.on_pool(survey).is_ok() {
            self.survey.note_begun();
        }
    }
}

fn backlog(rows: &Table, waiting: &[KeyRange], now_ms: u64) -> Result<Backlog, StoreError> {
    let mut backlog = Backlog::default();
    for range in waiting {
        rows.scan(range, |index, _| {
            if let Some(((due_ms, _), address)) = rows::timed(index).zip(Address::of_row(index)) {
                backlog.add(address.entity(), address.key().as_bytes(), now_ms.saturating_sub(due_ms));
            }
            backlog.jobs < COUNTED_MAX
        })?;
    }
    Ok(backlog)
}

/// Counts the messages that wait behind another one or for their receiver, and returns whether there are any.
fn add_queues(rows: &Table, now_ms: u64, backlog: &mut Backlog) -> Result<bool, StoreError> {
    let (before, mut queues) = (backlog.jobs, 0);
    rows.scan(&KeyRange::prefix(&[rows::QUEUE]), |row, value| {
        let queue = parse::<Queue>(value).ok().filter(|queue| !queue.waiting.is_empty() || queue.misses > 0);
        if let Some((queue, address)) = queue.zip(Address::of_row(row)) {
            backlog.add(address.entity(), address.key().as_bytes(), now_ms.saturating_sub(queue.sent_ms));
            backlog.jobs += queue.waiting.end - queue.waiting.start + u64::from(queue.misses > 0) - 1;
        }
        queues += 1;
        queues < COUNTED_MAX
    })?;
    Ok(backlog.jobs > before || queues >= COUNTED_MAX)
}

fn count_stuck_runs(rows: &Table) -> Result<usize, StoreError> {
    let mut count = 0;
    rows.scan(&KeyRange::prefix(&[rows::STUCK]), |_, value| {
        count += value.first().map_or(1, |runs| usize::from(*runs));
        count < COUNTED_MAX as usize
    })?;
    Ok(count)
}

fn note_strangers(local: &NodeState, group: GroupId, rows: &Table) -> Result<(), StoreError> {
    let mut names = BTreeSet::new();
    let mut range = rows::states_after("");
    while let Some(address) = rows.keys(&range, 1)?.first().and_then(|row| Address::of_row(row)) {
        range = rows::states_after(address.entity());
        if address.entity().is_empty() || !names.insert(address.entity().to_owned()) {
            break;
        }
    }

    names.retain(|name| !local.entities.contains_key(name.as_str()));
    let mut strangers = locked(&local.strangers);
    if names.is_empty() {
        strangers.remove(&group);
    } else {
        strangers.insert(group, (names, local.node.clock.moment()));
    }
    Ok(())
}

/// Finds out before any call fails that a program was rolled back past a migration.
fn note_later_versions(local: &NodeState, rows: &Table) -> Result<(), StoreError> {
    for kind in local.entities.values() {
        let sample = rows.page(&KeyRange::prefix(&rows::states(kind.name, "")), SAMPLE_BYTES)?.rows;
        let later = sample.iter().find(|(_, state)| crate::call::api::state::split(state).0 > kind.version);
        if let Some(address) = later.and_then(|(row, _)| Address::of_row(row)) {
            local.notice(
                Concern::LaterVersion,
                &address,
                "deploy the newer program; 'entities check' lists all such keys",
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_read_while_all_is_well() {
        let mut survey = Survey::default();
        assert!(survey.take_turn(Moment::ZERO) && !survey.take_turn(SURVEY_EVERY / 2));
        assert!(survey.plan(Vec::new(), false).is_some_and(|plan| plan.seeks_names && plan.counts_queues));
        survey.note_begun();
        assert!(survey.plan(Vec::new(), false).is_none());

        assert!(survey.plan(vec![KeyRange::all()], false).is_some());
        assert!(survey.plan(Vec::new(), false).is_some(), "the end of a backlog is reported");
        assert!(survey.plan(Vec::new(), false).is_none());

        survey.note_stuck_runs();
        assert!(
            survey.plan(Vec::new(), false).is_some_and(|plan| plan.counts_stuck_runs && !plan.seeks_names)
        );
    }
}
