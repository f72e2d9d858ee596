//! Tells a method whether its key, a timer or a run exists. Rows are only read when a method asks.

use super::{Context, Effects, Schedule};
use crate::call::api::collection::scope::Access;
use crate::store::disk::parse;
use crate::store::rows::KEY_BYTES_MAX;
use crate::store::runs::{Runs, name_of};
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::module::outbox::Job;
use std::collections::BTreeSet;
use std::rc::Rc;

/// The timers and runs of a key on a node.
pub(crate) struct StoredJobs {
    pub(crate) access: Rc<Access>,
    /// Those of their rows that the store does not have yet.
    pub(crate) unstored: Changes,
}

impl StoredJobs {
    /// A row that cannot be read fails the call.
    fn row(&self, row: &[u8]) -> Option<Bytes> {
        self.unstored.get(row).cloned().unwrap_or_else(|| self.access.check(self.access.view.get(row)))
    }

    fn has_timer(&self, name: &str) -> bool {
        name.len() <= KEY_BYTES_MAX && self.row(&self.access.address.timer(name)).is_some()
    }

    fn has_run(&self, name: &str) -> bool {
        let Some(row) = self.row(&self.access.address.runs()) else { return false };
        let Runs(runs) = self.access.check(parse(&row));
        runs.iter().any(|run| run.name == name)
    }
}

/// The timers and runs of a key in a unit test.
#[derive(Clone, Default)]
pub(crate) struct KnownJobs {
    pub(crate) timers: BTreeSet<String>,
    pub(crate) runs: BTreeSet<String>,
}

impl KnownJobs {
    /// Adds and removes what a call has asked for.
    pub(crate) fn apply(&mut self, effects: &Effects) {
        for (job, schedule) in &effects.jobs {
            let (names, (name, exists)) = match (timer_after(job), run_after(job, schedule)) {
                (Some(timer), _) => (&mut self.timers, timer),
                (_, Some(run)) => (&mut self.runs, run),
                _ => continue,
            };
            let _ = if exists { names.insert(name) } else { names.remove(&name) };
        }

        if effects.deletes {
            *self = Self::default();
        }
    }
}

/// The timer that a job sets or cancels, and whether that exists afterwards.
fn timer_after(job: &Job) -> Option<(String, bool)> {
    Some((job.name().timer()?, job.action().is_some()))
}

/// The same for a run. One that is cancelled still exists, because it goes on to its end.
fn run_after(job: &Job, schedule: &Schedule) -> Option<(String, bool)> {
    match schedule {
        Schedule::Run(_) => Some((name_of(job), true)),
        Schedule::TerminateRun => Some((name_of(job), false)),
        _ => None,
    }
}

impl Context {
    /// Whether the key had a state when this call began. That is false in its first write, and after a deletion.
    pub fn exists(&self) -> bool {
        self.exists
    }

    /// Whether the key has a timer of this name, after what this call has set and cancelled. A timer that fires only
    /// once is gone in its own call.
    pub fn has_timer(&self, name: &str) -> bool {
        self.after_own_jobs(name, |job, _| timer_after(job)).unwrap_or_else(|| match &self.stored_jobs {
            Some(stored) => stored.has_timer(name),
            None => self.known_jobs.timers.contains(name),
        })
    }

    /// Whether the key has a run of this name that has not ended, including one that this call starts.
    pub fn has_run(&self, name: &str) -> bool {
        self.after_own_jobs(name, run_after).unwrap_or_else(|| match &self.stored_jobs {
            Some(stored) => stored.has_run(name),
            None => self.known_jobs.runs.contains(name),
        })
    }

    /// `None` if this call has done nothing to what has this name.
    fn after_own_jobs(
        &self,
        name: &str,
        after: fn(&Job, &Schedule) -> Option<(String, bool)>,
    ) -> Option<bool> {
        if self.effects.deletes {
            return Some(false);
        }

        let mut changes = self.effects.jobs.iter().rev().filter_map(|(job, schedule)| after(job, schedule));
        changes.find(|(changed, _)| changed == name).map(|(_, exists)| exists)
    }
}
