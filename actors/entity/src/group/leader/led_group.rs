//! What all parts of a leader share: the group's rows, its mode, and the node. A part keeps the rest of its state to
//! itself, and gets this as an argument.

use super::host::Host;
use super::mode::{Capacity, Mode, ModeRows, Obstacle, Work};
use super::pending::Pending;
use crate::error::EntityError;
use crate::group::notices::Concern;
use crate::store::disk::{GroupId, Table};
use crate::store::rows::{self, Address};
use ringwork_core::ids::NodeId;
use ringwork_core::wire::{Wire, stored};
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use std::sync::Arc;

/// A group during one leadership of this node.
pub(super) struct LedGroup {
    pub(super) host: Arc<dyn Host>,
    pub(super) id: GroupId,
    pub(super) term: u64,
    pub(super) pending: Pending,
    pub(super) mode: Mode,
    /// The last answer of [`Host::upgrade`]. The records of the indexes agree with it.
    pub(super) upgrade: Result<(), String>,
    /// See [`crate::raft::Replica::needed_full_followers`].
    pub(super) full_followers: Vec<NodeId>,
}

impl LedGroup {
    /// `rows` must have all entries of earlier leaders.
    pub(super) fn open(
        host: Arc<dyn Host>,
        id: GroupId,
        term: u64,
        rows: Table,
    ) -> Result<Self, EntityError> {
        let mode = Mode::new(ModeRows {
            restore: rows.read(&[rows::RESTORE])?,
            standby: rows.read(rows::STANDBY)?,
            reader: rows.read(rows::ARCHIVE)?,
            closed_ms: rows.read(rows::CLOSED)?,
        });
        let upgrade = host.upgrade();
        Ok(Self { host, id, term, pending: Pending::new(rows), mode, upgrade, full_followers: Vec::new() })
    }

    pub(super) fn now(&self) -> Moment {
        self.host.now()
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.host.now_ms()
    }

    /// The time by which receipts and history expire. A leader whose clock is ahead must not remove them early.
    pub(super) fn confirmed_ms(&self) -> u64 {
        self.host.confirmed_ms().min(self.now_ms())
    }

    pub(super) fn require_upgrade(&self, what: &str) -> Result<(), EntityError> {
        self.upgrade.clone().map_err(|outdated| EntityError::before_upgrade(what, &outdated))
    }

    /// Says whether some work may run now, or what prevents it.
    pub(super) fn check(&self, work: Work) -> Result<(), Obstacle> {
        self.mode.check(work, self)
    }

    pub(super) fn may(&self, work: Work) -> bool {
        self.check(work).is_ok()
    }

    /// Tells operators of a key that needs their attention.
    pub(super) fn notice(&self, concern: Concern, address: &Address, why: impl ToString) {
        locked(self.host.notices()).add(concern, address, why.to_string(), self.now());
    }

    /// Writes or removes a row that describes the group itself.
    pub(super) fn put_own_row(
        &mut self,
        row: &'static [u8],
        value: Option<impl Wire>,
    ) -> Result<(), EntityError> {
        self.pending.write([(row.into(), value.as_ref().map(stored).transpose()?.map(Into::into))].into());
        Ok(())
    }
}

impl Capacity for LedGroup {
    fn is_queue_full(&self) -> bool {
        self.pending.is_full()
    }

    fn lack_of_space(&self) -> Option<String> {
        let of_followers = || {
            let names = self.host.names(&self.full_followers);
            format!(
                "the disk of {names} is nearly full, and no majority has room; the group takes only reads and deletes"
            )
        };
        self.host.lack_of_space().or_else(|| (!self.full_followers.is_empty()).then(of_followers))
    }
}
