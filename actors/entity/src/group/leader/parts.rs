//! The parts of a leader that have work in the background. A new one needs a field, a place in [`Parts::all`], and
//! a higher [`KINDS`].

use super::flows::Loaded;
use super::garbage::Garbage;
use super::history::History;
use super::indexes::Indexes;
use super::led_group::LedGroup;
use super::migrations::Migrations;
use super::presence::Sessions;
use super::receipts::Receipts;
use super::runs::KeyRuns;
use super::scheduler::BackgroundWork;
use crate::error::EntityError;

/// The length of [`Parts::all`].
pub(super) const KINDS: usize = 7;

pub(super) struct Parts {
    pub(super) garbage: Garbage,
    pub(super) indexes: Indexes,
    pub(super) migrations: Migrations,
    pub(super) sessions: Sessions,
    pub(super) runs: KeyRuns<Loaded>,
    pub(super) receipts: Receipts,
    pub(super) history: History,
}

impl Parts {
    pub(super) fn open(group: &mut LedGroup) -> Result<Self, EntityError> {
        Ok(Self {
            garbage: Garbage::new(),
            migrations: Migrations::new(group),
            sessions: Sessions::new(group.now()),
            runs: KeyRuns::open(group)?,
            receipts: Receipts::open(group)?,
            history: History::open(group)?,
            indexes: Indexes::open(group)?,
        })
    }

    /// All of them, in the order of their steps within a round.
    pub(super) fn all(&mut self) -> [&mut dyn BackgroundWork; KINDS] {
        let Self { garbage, indexes, migrations, sessions, runs, receipts, history } = self;
        [garbage, indexes, migrations, sessions, runs, receipts, history]
    }
}
