//! Which of the runs in memory gets the next turn, and which of its commits count. These rules do no I/O.

use ringwork_core::module::call_id::CallId;
use ringwork_platform::time::Moment;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// An older commit does not show that this replica still leads.
pub(super) const COMMIT_COUNTS_FOR: Duration = Duration::from_millis(250);

/// Lets the attempts of a run begin when it is stored.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Commit {
    pub(super) run: CallId,
    /// The [`Active::activation`] that has asked for it.
    pub(super) activation: u64,
    /// Counts the commits of that activation from 1.
    pub(super) number: u64,
    /// `None` if it is a second one, which counts however long it takes.
    pub(super) asked_at: Option<Moment>,
}

/// What a commit that has been stored means for its run.
#[derive(PartialEq, Debug)]
pub(super) enum Verdict {
    /// It belongs to an earlier activation.
    Outdated,
    /// It has taken too long, and this one has to follow.
    Repeat(Commit),
    Counts,
}

/// A run in memory. `R` is what executes it.
pub(super) struct Active<R> {
    pub(super) run: R,
    /// A run gets a new number whenever it begins from the top.
    pub(super) activation: u64,
    /// Whether the run or the state of its key has changed since its last turn.
    pub(super) has_changed: bool,
    is_ready: bool,
    /// The commits that have ended since its last turn.
    pub(super) commits: Vec<Commit>,
    /// The number of the last commit that counts.
    pub(super) commits_ended: u64,
}

impl<R> Active<R> {
    /// Its age is checked in the turn that begins the attempts, because the process can be paused before that.
    pub(super) fn take_commit(&mut self, commit: Commit, now: Moment) -> Verdict {
        if self.activation != commit.activation {
            return Verdict::Outdated;
        }
        if commit.asked_at.is_some_and(|at| at + COMMIT_COUNTS_FOR < now) {
            return Verdict::Repeat(Commit { asked_at: None, ..commit });
        }

        self.commits_ended = self.commits_ended.max(commit.number);
        Verdict::Counts
    }
}

/// The runs of a group that are in memory.
pub(super) struct Flows<R> {
    active: BTreeMap<CallId, Box<Active<R>>>,
    ready: VecDeque<CallId>,
    activations: u64,
}

impl<R> Flows<R> {
    pub(super) fn new() -> Self {
        Self { active: BTreeMap::new(), ready: VecDeque::new(), activations: 0 }
    }

    pub(super) fn get(&self, id: CallId) -> Option<&R> {
        self.active.get(&id).map(|active| &active.run)
    }

    /// Adds a run, which waits for its first turn.
    pub(super) fn activate(&mut self, id: CallId, run: R) {
        self.activations += 1;
        let active = Active {
            run,
            activation: self.activations,
            has_changed: false,
            is_ready: false,
            commits: Vec::new(),
            commits_ended: 0,
        };
        self.put_back(id, Box::new(active));
        self.note_change(id);
    }

    /// Lets a run begin from the top. The commits that it has asked for no longer count.
    pub(super) fn restart(&mut self, active: &mut Active<R>) {
        self.activations += 1;
        active.activation = self.activations;
        active.commits_ended = 0;
        active.has_changed = true;
    }

    pub(super) fn wake(&mut self, id: CallId) {
        if self.active.get_mut(&id).is_some_and(|active| !std::mem::replace(&mut active.is_ready, true)) {
            self.ready.push_back(id);
        }
    }

    pub(super) fn note_change(&mut self, id: CallId) {
        self.active.entry(id).and_modify(|active| active.has_changed = true);
        self.wake(id);
    }

    pub(super) fn end_commit(&mut self, commit: Commit) {
        if let Some(active) = self.active.get_mut(&commit.run).filter(|it| it.activation == commit.activation)
        {
            active.commits.push(commit);
            self.wake(commit.run);
        }
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes out the run that has waited longest for a turn. It leaves memory unless it is put back.
    pub(super) fn take_ready(&mut self) -> Option<(CallId, Box<Active<R>>)> {
        let id = self.ready.pop_front()?;
        debug_assert!(self.active.contains_key(&id), "a run leaves memory only in its turn");

        let mut active = self.active.remove(&id)?;
        active.is_ready = false;
        Some((id, active))
    }

    pub(super) fn put_back(&mut self, id: CallId, active: Box<Active<R>>) {
        let earlier = self.active.insert(id, active);
        debug_assert!(earlier.is_none(), "a run is in memory twice");
    }
}
