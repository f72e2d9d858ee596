//! What the automation decides on, and the changes of the membership that it makes. The rules that choose among them
//! are in `ringwork_cluster`.

use super::change::ChangeRefusal;
use super::member::Status;
use super::plan::Plan;
use super::staging::{ChangeDetail, ChangeKind};
use super::state::ClusterState;
use crate::ids::{Boot, NodeId, Partition};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What the operator has chosen, and how many copies the data has.
#[derive(Clone, Debug)]
pub struct Policy {
    /// The number of nodes with which a new cluster forms.
    pub expected_nodes: usize,
    /// How long a member must be down before it is removed. `None` is never.
    pub remove_after: Option<Duration>,
    /// The names of nodes that must not be members.
    pub excluded: BTreeSet<String>,
    /// The cluster's number of copies.
    pub copies: usize,
    /// The lowest number of copies that any data has.
    pub fewest_copies: usize,
}

/// Since when one node has seen each member as up or down, without a break.
#[derive(Default)]
pub struct Presence(BTreeMap<NodeId, Seen>);

struct Seen {
    is_down: bool,
    /// A restart between two updates is a break, too.
    boot: Option<Boot>,
    since: Duration,
}

impl Presence {
    /// Records the present view. `now` is monotonic.
    pub fn update(&mut self, state: &ClusterState, is_down: impl Fn(NodeId) -> bool, now: Duration) {
        let seen = |member| {
            let is_down = is_down(member);
            let boot = state.reports().get(&member).map(|report| report.boot);
            let unbroken = self.0.get(&member).filter(|seen| (seen.is_down, seen.boot) == (is_down, boot));
            (member, Seen { is_down, boot, since: unbroken.map_or(now, |seen| seen.since) })
        };
        self.0 = state.members().map(|(member, _)| seen(member)).collect();
    }

    /// The members that are down, or those that are not, each with the time for which that has been so.
    pub fn durations(&self, is_down: bool, now: Duration) -> Vec<(NodeId, Duration)> {
        let matching = self.0.iter().filter(|(_, seen)| seen.is_down == is_down);
        matching.map(|(member, seen)| (*member, now.saturating_sub(seen.since))).collect()
    }
}

/// What one member knows at this moment. Nodes send it as JSON, so that it can gain fields.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Observation {
    /// Whether an operator has paused the automation.
    pub is_paused: bool,
    /// The stamp of its cluster state.
    pub stamp: u64,
    /// The members that it sees as down, and for how long.
    pub down_for: Vec<(NodeId, Duration)>,
    /// The same for the other members. Only the acting member needs it, so it is not sent.
    #[serde(skip)]
    pub up_for: Vec<(NodeId, Duration)>,
    /// Its partitions that have lost data, and have not fetched it again.
    pub missing: Vec<Partition>,
    /// The number of Raft groups in the cluster, as far as it knows.
    pub groups: usize,
    /// The groups that it leads, and in which it reaches a majority.
    pub groups_working: usize,
    /// Its disk is nearly full, or it has just refused a transfer for lack of room.
    pub lacks_room: bool,
}

/// One change of the membership.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Joining nodes become members.
    Admit(Vec<NodeId>),
    /// Members hand over their data and leave.
    Leave(Vec<NodeId>),
    /// Members that stay down are removed by force, each with the joining node that takes its partitions, if any.
    Remove(Vec<(NodeId, Option<NodeId>)>),
    /// A joining node is removed. This needs no plan.
    Forget(NodeId),
}

impl Step {
    /// Says what was done, for the log.
    pub fn describe(&self, state: &ClusterState) -> String {
        let names = |nodes: &[NodeId]| {
            let names = BTreeSet::from_iter(nodes.iter().map(|node| state.name_of(*node)));
            Vec::from_iter(names).join(", ")
        };

        match self {
            Self::Admit(joiners) => format!("admitted {}", names(joiners)),
            Self::Leave(leavers) => format!("let {} leave, as cluster.excluded says", names(leavers)),
            Self::Remove(removals) => {
                let describe = |(lost, replacement): &(NodeId, Option<NodeId>)| {
                    let how =
                        replacement.map(|new| format!(", and gave its partitions to {}", names(&[new])));
                    format!("removed {}, which stayed down{}", names(&[*lost]), how.unwrap_or_default())
                };
                Vec::from_iter(removals.iter().map(describe)).join("; ")
            }
            Self::Forget(joiner) => format!("forgot the join of {}", names(&[*joiner])),
        }
    }
}

impl ClusterState {
    /// Whether the cluster waits for its first nodes.
    pub fn is_forming(&self, expected_nodes: usize) -> bool {
        expected_nodes > 1 && self.target.key().epoch == 0
    }

    /// This state with only that step staged, and with `me` as the claimant. Other nodes never see it before its
    /// commit, so nothing stays staged if the step fails.
    pub fn with_step_staged(&self, step: &Step, me: NodeId) -> Result<Self, ChangeRefusal> {
        let mut state = self.clone();
        state.clear_staging();

        let mut joiners = Vec::new();
        match step {
            Step::Admit(admitted) => joiners.clone_from(admitted),
            Step::Leave(leavers) => leavers.iter().try_for_each(|leaver| state.stage_leave(*leaver, me))?,
            Step::Remove(removals) => {
                while let Some(claimant) = state.claimant().filter(|claimant| *claimant < me) {
                    state.mark_down(claimant, me)?;
                }
                removals.iter().try_for_each(|(lost, replacement)| match replacement {
                    Some(new) => state.stage_force_replace(*lost, *new, me),
                    None => state.stage_force_remove(*lost, me),
                })?;
            }
            // A commit would end the formation of a new cluster.
            Step::Forget(joiner) => {
                debug_assert!(self.held_by(*joiner).next().is_none(), "a joining node holds nothing");
                state.members.get_mut(joiner).map(|member| member.status.set(Status::Removed, me));
                let others = state.members().filter(|(_, member)| member.status() == Status::Joining);
                joiners.extend(others.map(|(node, _)| node));
            }
        }

        for joiner in joiners {
            state.staging.stage(joiner, ChangeKind::Join, ChangeDetail::Nothing, me);
        }
        Ok(state)
    }

    /// Shows and commits a plan of this state in one step.
    pub fn committed_with(mut self, plan: &Plan, me: NodeId) -> Result<Self, ChangeRefusal> {
        self.show_plan(plan, me);
        self.commit(plan, me).map(|()| self)
    }
}
