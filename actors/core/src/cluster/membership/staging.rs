//! Changes that wait for a plan and a commit. They are part of the gossiped state, so they survive the loss of the
//! claimant (Riak kept them in the memory of one process). A round of staging ends as a whole: by a commit, which
//! begins the next epoch, or by `clear`, which raises the round.

use super::member::check_location;
use super::register::{Register, RegisterValue};
use crate::ids::NodeId;
use crate::limits::MEMBERS_MAX;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Limit for staged changes: one of each kind for every possible member.
const CHANGES_MAX: usize = 7 * MEMBERS_MAX;

/// The kind of a staged change. A member has at most one of each kind.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum ChangeKind {
    /// A joining node becomes a member.
    Join,
    /// A member hands over its partitions and ends.
    Leave,
    /// A member gets another location.
    Location,
    /// Partitions are placed anew. It concerns the whole cluster and is stored under the node that requested it.
    Rebalance,
    /// A member hands over all its partitions to another node and ends.
    Replace,
    /// A member that does not return is removed, and another node takes over its partitions without their data.
    ForceReplace,
    /// A member that does not return is removed, and the others take over its partitions without their data.
    ForceRemove,
}

/// The parameter of a staged change.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum ChangeDetail {
    /// None.
    Nothing,
    /// The new location, or `None` to have none.
    Location(Option<String>),
    /// The replacement.
    By(NodeId),
}

impl RegisterValue for ChangeDetail {}

impl ChangeKind {
    /// The name of the change as in the command line.
    pub fn word(self) -> &'static str {
        match self {
            Self::Join => "join",
            Self::Leave => "leave",
            Self::Location => "location",
            Self::Rebalance => "rebalance",
            Self::Replace => "replace",
            Self::ForceReplace => "force-replace",
            Self::ForceRemove => "force-remove",
        }
    }

    /// Whether the node and its data are treated as lost.
    pub fn is_forced(self) -> bool {
        matches!(self, Self::ForceReplace | Self::ForceRemove)
    }

    /// Whether the node will no longer be a member. A node can have only one such change at a time.
    pub fn ends_membership(self) -> bool {
        matches!(self, Self::Leave | Self::Replace | Self::ForceReplace | Self::ForceRemove)
    }

    /// Whether this parameter is valid for such a change of `node`.
    fn is_sound_with(self, node: NodeId, detail: &ChangeDetail) -> bool {
        match (self, detail) {
            (Self::Location, ChangeDetail::Location(location)) => {
                location.as_deref().is_none_or(|text| check_location(text).is_ok())
            }
            (Self::Replace | Self::ForceReplace, ChangeDetail::By(other)) => *other != node,
            (Self::Join | Self::Leave | Self::Rebalance | Self::ForceRemove, ChangeDetail::Nothing) => true,
            _ => false,
        }
    }
}

/// Identifies a round of staging. Rounds are ordered by the epoch in which they began, then by the number of clears.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Round {
    /// The epoch of the target when the round began.
    pub epoch: u64,
    /// How often staged changes were cleared in this epoch.
    pub cleared: u64,
}

/// The digest of a plan, which a commit must match.
pub type PlanDigest = [u8; 20];

/// The changes that wait for a commit, and the plan that was shown for them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Staging {
    /// The round.
    pub round: Round,
    /// The changes with their parameters.
    pub changes: BTreeMap<(NodeId, ChangeKind), Register<ChangeDetail>>,
    /// The plan that was shown last.
    pub plan: Option<Register<Option<PlanDigest>>>,
}

impl Staging {
    /// An empty round after the commit of `epoch`.
    pub fn after_commit(epoch: u64) -> Self {
        Self { round: Round { epoch, cleared: 0 }, ..Self::default() }
    }

    /// Whether the number of changes and all parameters are valid.
    pub fn is_sound(&self) -> bool {
        let is_valid = |((node, kind), register): (&(NodeId, ChangeKind), &Register<ChangeDetail>)| {
            kind.is_sound_with(*node, register.value())
        };
        self.changes.len() <= CHANGES_MAX && self.changes.iter().all(is_valid)
    }

    /// Stages a change.
    pub fn stage(&mut self, node: NodeId, kind: ChangeKind, detail: ChangeDetail, writer: NodeId) {
        match self.changes.get_mut(&(node, kind)) {
            Some(register) => {
                register.set(detail, writer);
            }
            None => {
                self.changes.insert((node, kind), Register::new(detail, writer));
            }
        }
    }

    /// Records the plan that was shown.
    pub fn show(&mut self, digest: PlanDigest, writer: NodeId) {
        match &mut self.plan {
            Some(register) => {
                register.set(Some(digest), writer);
            }
            None => self.plan = Some(Register::new(Some(digest), writer)),
        }
    }

    /// The digest of the plan that was shown last.
    pub fn shown(&self) -> Option<PlanDigest> {
        self.plan.as_ref().and_then(|register| *register.value())
    }

    /// Drops all staged changes.
    pub fn clear(&mut self) {
        let Round { epoch, cleared } = self.round;
        *self = Self { round: Round { epoch, cleared: cleared.saturating_add(1) }, ..Self::default() };
    }

    /// Keeps the later round as a whole; within one round, the changes of both. Returns whether this one changed.
    pub fn merge(&mut self, other: &Self) -> bool {
        if other.round != self.round {
            let grows = other.round > self.round;
            if grows {
                *self = other.clone();
            }
            return grows;
        }

        let mut grew = false;
        for (key, theirs) in &other.changes {
            let room = self.changes.len() < CHANGES_MAX;
            match self.changes.get_mut(key) {
                Some(ours) => grew |= ours.merge(theirs),
                None if room => {
                    self.changes.insert(*key, theirs.clone());
                    grew = true;
                }
                None => {}
            }
        }

        match (&mut self.plan, &other.plan) {
            (Some(ours), Some(theirs)) => grew |= ours.merge(theirs),
            (None, Some(theirs)) => {
                self.plan = Some(theirs.clone());
                grew = true;
            }
            (_, None) => {}
        }
        grew
    }
}
