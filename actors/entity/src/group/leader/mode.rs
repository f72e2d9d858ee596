//! Whether a group serves, is being backed up or restored, is a standby or is closed, and which work may run then.
//! These rules do no I/O: the leader stores the rows, and supplies the time.

use crate::call::wire::protocol::Lags;
use crate::error::EntityError;
use crate::mutant::{Mutant, planted};
use crate::store::archive::{Reader, Standby};
use ringwork_core::wire::Wire;
use ringwork_platform::time::Moment;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// A standby takes over within this time. Calls wait until then, so that it takes their next attempt.
const CALLS_WAIT_MS: u64 = 3000;
/// An archive that has asked within this time still runs, and is not stopped.
const FOLLOWS_FOR: Duration = Duration::from_secs(3);
/// The longest time for which a backup holds messages back.
const HOLD_WITHIN: Duration = Duration::from_secs(5);

/// What a leader is about to do.
#[derive(Clone, Copy, Debug)]
pub(super) enum Work {
    /// Accept one more request of any kind. Restores and operators' commands need this in a closed group, too.
    Request,
    /// Run a call or a query that has been accepted.
    Call,
    /// Run a message from another key, or a call from a workflow.
    Message,
    /// Store what a call has written.
    Write,
    /// Store the deletion of a key, which frees space.
    Delete,
    /// Start a timer, a delivery or an effect, or go on with other background work.
    Job,
    /// Record the result of a delivery or an effect.
    JobResult,
    /// Replay a workflow, and record the results that it has received.
    WorkflowTurn,
    /// Begin an attempt of a workflow's step, whose result will have to be stored.
    WorkflowStep,
    /// Begin the next part of an index build.
    IndexBuild,
}

/// Why some [`Work`] cannot run now.
#[derive(PartialEq, Debug)]
pub(super) enum Obstacle {
    /// The group is being restored, is a standby, or was closed by an operator. The text says which.
    Closed(&'static str),
    /// A backup is about to take its snapshots, and no message may move between groups until then.
    Backup,
    /// Too much waits for its commit.
    QueueFull,
    /// The text names the disks that are nearly full.
    DiskFull(String),
}

impl From<Obstacle> for EntityError {
    fn from(obstacle: Obstacle) -> Self {
        match obstacle {
            Obstacle::Closed(why) => Self::Refused(why.to_owned()),
            Obstacle::DiskFull(why) => Self::Refused(why),
            Obstacle::Backup | Obstacle::QueueFull => Self::overloaded(),
        }
    }
}

/// The room that a leader has left. It takes time to find out, so it is asked only if the work depends on it.
pub(super) trait Capacity {
    fn is_queue_full(&self) -> bool;

    /// Why the group takes only reads and deletes, if it does.
    fn lack_of_space(&self) -> Option<String>;
}

/// The stored progress of the last restore.
#[derive(Serialize, Deserialize)]
pub(super) struct Restore {
    pub(super) backup: String,
    pub(super) is_finished: bool,
}

impl Wire for Restore {}

/// The part of a [`Mode`] that outlives its leader. Each field mirrors one row of the group.
#[derive(Default)]
pub(super) struct ModeRows {
    pub(super) restore: Option<Restore>,
    pub(super) standby: Option<Standby>,
    /// The archive that follows the group. Its position is ahead of the stored one between two cuts.
    pub(super) reader: Option<Reader>,
    /// When an operator has closed the group.
    pub(super) closed_ms: Option<u64>,
}

/// The state of a group's backups, restore and archive.
#[derive(Default)]
pub(super) struct Mode {
    pub(super) rows: ModeRows,
    /// When the archive last asked for changes.
    peeked_at: Option<Moment>,
    /// The snapshots for which messages are held back, and until when.
    holds: BTreeMap<u64, Moment>,
    /// Why the group was closed at the last call of `take_change`, if it was.
    reported_closure: Option<Obstacle>,
}

impl Mode {
    pub(super) fn new(rows: ModeRows) -> Self {
        Self { rows, ..Self::default() }
    }

    /// Says whether `work` may run. Of several obstacles it names the first, in the order of their variants.
    pub(super) fn check(&self, work: Work, capacity: &impl Capacity) -> Result<(), Obstacle> {
        let needs_open_group = !matches!(work, Work::Request | Work::JobResult);
        if needs_open_group && self.is_closed() {
            return Err(self.closure());
        }

        let moves_messages =
            matches!(work, Work::Message | Work::JobResult | Work::WorkflowTurn | Work::WorkflowStep);
        if moves_messages && self.hold_count() > 0 && !planted(Mutant::SendDuringBackup) {
            return Err(Obstacle::Backup);
        }

        let adds_load = matches!(work, Work::Request | Work::Job | Work::WorkflowTurn | Work::WorkflowStep);
        if adds_load && capacity.is_queue_full() {
            return Err(Obstacle::QueueFull);
        }

        let needs_space = matches!(work, Work::Write | Work::WorkflowStep | Work::IndexBuild);
        if needs_space && let Some(why) = capacity.lack_of_space() {
            return Err(Obstacle::DiskFull(why));
        }
        Ok(())
    }

    /// Whether the group takes no calls, and runs no jobs.
    pub(super) fn is_closed(&self) -> bool {
        self.is_restoring() || self.is_closed_by_operator()
    }

    pub(super) fn is_closed_by_operator(&self) -> bool {
        self.rows.closed_ms.is_some()
    }

    pub(super) fn has_just_closed(&self, now_ms: u64) -> bool {
        self.rows.closed_ms.is_some_and(|ms| ms.abs_diff(now_ms) < CALLS_WAIT_MS)
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.rows.restore.as_ref().is_some_and(|restore| !restore.is_finished)
    }

    pub(super) fn is_standby(&self) -> bool {
        self.is_restoring() && self.rows.standby.is_some()
    }

    /// Whether a restore has begun and not ended, other than the lasting one of a standby.
    pub(super) fn has_unfinished_restore(&self) -> bool {
        self.is_restoring() && !self.is_standby()
    }

    /// Whether the group has opened, or was closed for another reason, since the last call.
    pub(super) fn take_change(&mut self) -> bool {
        let closure = self.is_closed().then(|| self.closure());
        let has_changed = closure != self.reported_closure;
        self.reported_closure = closure;
        has_changed
    }

    /// Says why the group is closed.
    pub(super) fn closure(&self) -> Obstacle {
        debug_assert!(self.is_closed(), "an open group has no reason to refuse");

        Obstacle::Closed(if self.is_standby() {
            "this cluster is a standby for entities; 'restore DIR --finish' makes it serve"
        } else if self.is_restoring() {
            "entities are being restored; if that was interrupted, run the restore again"
        } else {
            "the entities of this cluster are closed; they may have moved to another one"
        })
    }

    /// Whether the restore of a backup is finished; `None` if it has not begun.
    pub(super) fn progress_of(&self, backup: &str) -> Option<bool> {
        self.rows.restore.as_ref().filter(|known| known.backup == backup).map(|known| known.is_finished)
    }

    /// Holds messages back for a snapshot. A repeated request does not extend the time.
    pub(super) fn hold(&mut self, snapshot: u64, now: Moment) {
        self.holds.entry(snapshot).or_insert(now + HOLD_WITHIN);
    }

    pub(super) fn hold_count(&self) -> usize {
        self.holds.len()
    }

    /// Returns whether messages were still held back for this snapshot.
    pub(super) fn release_hold(&mut self, snapshot: u64) -> bool {
        self.holds.remove(&snapshot).is_some()
    }

    pub(super) fn release_expired_holds(&mut self, now: Moment) {
        self.holds.retain(|_, until| now < *until);
    }

    pub(super) fn release_all_holds(&mut self) {
        self.holds.clear();
    }

    /// Records that the archive has asked for changes, and how far it has read.
    pub(super) fn note_peek(&mut self, reader: Reader, now: Moment) {
        self.rows.reader = Some(reader);
        self.peeked_at = Some(now);
    }

    pub(super) fn is_archive_running(&self, now: Moment) -> bool {
        self.peeked_at.is_some_and(|at| now < at + FOLLOWS_FOR)
    }

    pub(super) fn lags(&self, now_ms: u64) -> Lags {
        let seconds_since = |ms| now_ms.saturating_sub(ms) / 1000;
        let standby = self.rows.standby.as_ref().filter(|_| self.is_restoring());
        Lags {
            archive_seconds: self.rows.reader.as_ref().map(|reader| seconds_since(reader.until_ms)),
            standby_seconds: standby.and_then(|standby| standby.until_ms).map(seconds_since),
            closed: self.is_closed_by_operator(),
        }
    }
}

#[cfg(test)]
mod tests;
