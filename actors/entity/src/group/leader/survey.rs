//! What a leader finds out for operators, on the worker pool: the jobs that wait for a place, and stored keys of
//! entities that the program does not have.

use super::Leader;
use crate::group::node_state::NodeState;
use crate::store::disk::{GroupId, Table};
use crate::store::rows::{self, Address};
use ringwork_cluster::context::backlog::Backlog;
use ringwork_core::module::store::{KeyRange, StoreError};
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use std::collections::BTreeSet;
use std::time::Duration;

const SURVEY_EVERY: Duration = Duration::from_secs(2);
/// A larger backlog of one group is reported as this many jobs.
const COUNTED_MAX: u64 = 100_000;

#[derive(Default)]
pub(super) struct Survey {
    next_at: Moment,
    has_seen_names: bool,
    had_backlog: bool,
}

impl Survey {
    /// A restore brings other rows. They are in the store by the next survey.
    pub(super) fn look_again(&mut self, now: Moment) {
        (self.has_seen_names, self.next_at) = (false, now + SURVEY_EVERY);
    }
}

impl Leader {
    /// It reads nothing while all is well.
    pub(super) fn survey(&mut self, now: Moment) {
        if now < self.survey.next_at {
            return;
        }
        self.survey.next_at = now + SURVEY_EVERY;

        let (group, now_ms) = (self.group, self.now_ms());
        let waiting = self.jobs.waiting_rows(now_ms);
        let counts =
            std::mem::replace(&mut self.survey.had_backlog, !waiting.is_empty()) || !waiting.is_empty();
        let seeks_names = !self.survey.has_seen_names || locked(&self.local.strangers).contains_key(&group);
        if !counts && !seeks_names {
            return;
        }

        let (local, rows) = (self.local.clone(), self.pending.stored.snapshot());
        let survey = move || {
            // Reads for calls and jobs report any error.
            if let Ok(backlog) = backlog(&rows, &waiting, now_ms) {
                local.node.note_backlog("entities", group, backlog);
            }
            if seeks_names {
                let _ = note_strangers(&local, group, &rows);
            }
        };
        self.survey.has_seen_names |= self.local.node.spawner.on_pool(survey).is_ok();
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
