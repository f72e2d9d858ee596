//! Changes of the cluster state: joining, staging, marking down, returning, leaving, passing ownership on. Each
//! function either makes the whole change, or refuses with a reason and a remedy and changes nothing. Replacements and
//! forced changes are in [`super::replacement`], planning and committing in [`super::plan`]. This module does not know
//! which nodes are reachable.

use super::member::{Before, Member, Status, check_location};
use super::report::Report;
use super::staging::{ChangeDetail, ChangeKind};
use super::state::ClusterState;
use super::target::Ownership;
use crate::advice::PROGRAM;
use crate::ids::{ClusterId, NodeId, Partition};
use crate::limits::MEMBERS_MAX;
use crate::ring::RingSize;
use serde::{Deserialize, Serialize};

/// Limit for nodes that wait to join. It bounds what a stranger with access to the cluster port can make the cluster
/// store.
const JOINING_MAX: usize = 256;

/// Why a change was refused. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{detail}")]
pub struct ChangeRefusal {
    /// A stable code for programs.
    pub code: String,
    /// The reason and the remedy.
    pub detail: String,
}

impl ChangeRefusal {
    pub(super) fn new(code: &str, detail: impl Into<String>) -> Self {
        Self { code: code.to_owned(), detail: detail.into() }
    }
}

/// A request to join.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Joiner {
    /// Its id.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its address, host:port.
    pub address: String,
    /// Its location.
    pub location: Option<String>,
    /// The size of its own ring.
    pub ring_size: RingSize,
    /// The cluster of which it already is a member, if it only reports a new address.
    pub member_of: Option<ClusterId>,
    /// It is a member that has lost all its data, including the cluster state.
    pub rebuilds: bool,
}

impl ClusterState {
    /// Finds a member by its name or id.
    pub fn find_member(&self, text: &str) -> Result<NodeId, ChangeRefusal> {
        let matches = |node: &NodeId, member: &Member| {
            member.name.value() == text || node.to_string().eq_ignore_ascii_case(text)
        };
        let mut found = self.members().filter(|(node, member)| matches(node, member));
        match (found.next(), found.next()) {
            (Some((node, _)), None) => Ok(node),
            (Some(_), Some(_)) => Err(ChangeRefusal::new(
                "unknown-node",
                format!(
                    "two members are named {text:?}: say the id, which '{PROGRAM} cluster status --json' shows"
                ),
            )),
            (None, _) => {
                let names: Vec<&str> =
                    self.members().map(|(_, member)| member.name.value().as_str()).take(20).collect();
                Err(ChangeRefusal::new(
                    "unknown-node",
                    format!("no member is named {text:?}; the members are {}", names.join(", ")),
                ))
            }
        }
    }

    /// A member's name, or its id if the node is unknown.
    pub fn name_of(&self, node: NodeId) -> String {
        self.members.get(&node).map_or_else(|| node.to_string(), |member| member.name.value().clone())
    }

    /// Records the new address of a member.
    pub fn readmit(&mut self, joiner: &Joiner) -> Result<(), ChangeRefusal> {
        let name = &joiner.name;
        if joiner.member_of != Some(self.cluster) {
            let detail = format!("{name} is a member of another cluster than this one");
            return Err(ChangeRefusal::new("other-cluster", detail));
        }
        match self.status(joiner.node) {
            None => Err(ChangeRefusal::new("not-a-member", format!("{name} is no member of this cluster"))),
            Some(Status::Removed) => {
                Err(ChangeRefusal::new("removed", format!("{name} was removed from this cluster")))
            }
            Some(_) => {
                refuse_name_taken(self, joiner)?;
                self.introduce(joiner.node, name, &joiner.address);
                Ok(())
            }
        }
    }

    /// Adds a node as joining and stages its join. Repeating the call changes nothing.
    pub fn admit(&mut self, joiner: &Joiner, writer: NodeId) -> Result<(), ChangeRefusal> {
        if joiner.ring_size != self.size {
            return Err(ChangeRefusal::new(
                "different-ring-size",
                format!(
                    "the cluster's ring has {} partitions, that of {} has {}: start the node with an empty data \
                     directory and cluster.ring_size={}",
                    self.size, joiner.name, joiner.ring_size, self.size
                ),
            ));
        }

        match self.status(joiner.node) {
            Some(Status::Removed) => {
                return Err(ChangeRefusal::new(
                    "removed",
                    format!(
                        "node {} was removed from this cluster and cannot come back under its id: start it with an \
                         empty data directory",
                        joiner.name
                    ),
                ));
            }
            // The node did not get the reply to its join, or was restarted meanwhile.
            Some(_) if self.held_by(joiner.node).next().is_none() => {
                refuse_name_taken(self, joiner)?;
                self.introduce(joiner.node, &joiner.name, &joiner.address);
                if self.status(joiner.node) == Some(Status::Joining) {
                    self.staging.stage(joiner.node, ChangeKind::Join, ChangeDetail::Nothing, writer);
                }
                return Ok(());
            }
            None => {}
            // A member that lost its data but kept its id, and returns to its partitions.
            Some(_) if joiner.rebuilds => {
                refuse_name_taken(self, joiner)?;
                self.introduce(joiner.node, &joiner.name, &joiner.address);
                return Ok(());
            }
            Some(_) => {
                return Err(ChangeRefusal::new(
                    "already-a-member",
                    format!(
                        "{} is a member of this cluster already; see '{PROGRAM} cluster status'",
                        joiner.name
                    ),
                ));
            }
        }

        refuse_name_taken(self, joiner)?;
        let joining = self.members().filter(|(_, member)| member.status() == Status::Joining).count();
        if joining >= JOINING_MAX {
            return Err(ChangeRefusal::new(
                "too-many-joining",
                format!("{joining} nodes wait to join already: commit or remove some of them first"),
            ));
        }
        if self.members.len() >= MEMBERS_MAX {
            return Err(ChangeRefusal::new(
                "too-many-members",
                format!("a cluster can have had {MEMBERS_MAX} members in all"),
            ));
        }

        let member =
            Member::new(&joiner.name, &joiner.address, joiner.location.as_deref(), Status::Joining, writer)
                .map_err(|error| ChangeRefusal::new("bad-request", error.to_string()))?;
        self.merge_member(joiner.node, &member);
        self.staging.stage(joiner.node, ChangeKind::Join, ChangeDetail::Nothing, writer);
        Ok(())
    }

    /// Stages the join of this node again if a commit at another member began a new epoch without it, so that a join
    /// which was staged at one seed only is not lost. Does nothing after a `clear`. Returns whether it was staged.
    pub fn stage_own_join(&mut self, me: NodeId) -> bool {
        let staged = self.staging.changes.contains_key(&(me, ChangeKind::Join));
        let wanted = self.status(me) == Some(Status::Joining) && self.staging.round.cleared == 0 && !staged;
        if wanted {
            self.staging.stage(me, ChangeKind::Join, ChangeDetail::Nothing, me);
        }
        wanted
    }

    /// Stages that a member leaves.
    pub fn stage_leave(&mut self, node: NodeId, writer: NodeId) -> Result<(), ChangeRefusal> {
        let name = self.name_of(node);
        match self.status(node) {
            None | Some(Status::Removed) => {
                return Err(ChangeRefusal::new(
                    "not-a-member",
                    format!("{name} is no member of this cluster"),
                ));
            }
            Some(Status::Leaving | Status::Exiting | Status::Down(Before::Leaving)) => {
                return Err(ChangeRefusal::new("already-leaving", format!("{name} is leaving already")));
            }
            Some(Status::Joining | Status::Valid | Status::Down(_)) => {}
        }
        let others = self.members().any(|(other, member)| other != node && member.status().can_own());
        if !others && self.status(node) != Some(Status::Joining) {
            return Err(ChangeRefusal::new(
                "only-member",
                format!(
                    "{name} is the only member that can hold anything: there is nobody to leave its data to"
                ),
            ));
        }
        super::replacement::stage_in_accord(self, node, ChangeKind::Leave, ChangeDetail::Nothing, writer)
    }

    /// Stages a member's new location.
    pub fn stage_location(
        &mut self,
        node: NodeId,
        location: Option<String>,
        writer: NodeId,
    ) -> Result<(), ChangeRefusal> {
        if let Some(text) = &location {
            check_location(text).map_err(|error| ChangeRefusal::new("bad-location", error.to_string()))?;
        }
        if !self.members.get(&node).is_some_and(Member::is_member) {
            return Err(ChangeRefusal::new("not-a-member", format!("{node} is no member of this cluster")));
        }
        self.staging.stage(node, ChangeKind::Location, ChangeDetail::Location(location), writer);
        Ok(())
    }

    /// Stages a new placement of all partitions.
    pub fn stage_rebalance(&mut self, writer: NodeId) {
        self.staging.stage(writer, ChangeKind::Rebalance, ChangeDetail::Nothing, writer);
    }

    /// Drops all staged changes. Nodes that wait to join remain known as joining.
    pub fn clear_staging(&mut self) {
        if !self.staging.changes.is_empty() {
            self.staging.clear();
        }
    }

    /// Marks a member as down: it is no longer waited for, and cannot be the claimant.
    pub fn mark_down(&mut self, node: NodeId, writer: NodeId) -> Result<(), ChangeRefusal> {
        let name = self.name_of(node);
        let others = self.members().any(|(other, member)| other != node && member.status() == Status::Valid);
        let Some(member) = self.members.get_mut(&node).filter(|member| member.is_member()) else {
            return Err(ChangeRefusal::new("not-a-member", format!("{name} is no member of this cluster")));
        };
        let before = match member.status() {
            Status::Joining => Before::Joining,
            Status::Valid => Before::Valid,
            Status::Leaving | Status::Exiting => Before::Leaving,
            Status::Down(_) => return Ok(()),
            Status::Removed => {
                return Err(ChangeRefusal::new("not-a-member", format!("{name} was removed")));
            }
        };
        if !others {
            return Err(ChangeRefusal::new(
                "only-member",
                format!("{name} is the only valid member: nobody would be left to act for the cluster"),
            ));
        }
        member.status.set(Status::Down(before), writer);
        Ok(())
    }

    /// Restores the former status of this node, which was marked as down but runs. Returns whether it was marked.
    pub fn return_from_down(&mut self, me: NodeId) -> bool {
        let Some(member) = self.members.get_mut(&me) else { return false };
        let Status::Down(before) = member.status() else { return false };
        let status = match before {
            Before::Joining => Status::Joining,
            Before::Valid => Status::Valid,
            Before::Leaving => Status::Leaving,
        };
        member.status.set(status, me)
    }

    /// Updates this node's name and address. Returns whether something changed. A name that another member has is not
    /// taken.
    pub fn introduce(&mut self, me: NodeId, name: &str, address: &str) -> bool {
        let taken = self.members().any(|(node, member)| node != me && member.name.value() == name);
        let Some(member) = self.members.get_mut(&me) else { return false };
        let before = member.name.value().clone();
        let name = if taken { &before } else { name };
        let news = member.name.value() != name || member.address.value() != address;
        let mut changed = member.clone();
        changed.name.set(name.to_owned(), me);
        changed.address.set(address.to_owned(), me);
        if news && changed.check().is_ok() {
            *member = changed;
            return true;
        }
        false
    }

    /// Changes the location of the only member of a cluster, which needs no plan and commit. Returns whether it
    /// changed.
    pub fn relocate_alone(&mut self, me: NodeId, location: Option<String>) -> bool {
        let alone = self.members().count() == 1;
        let is_valid = location.as_deref().is_none_or(|text| check_location(text).is_ok());
        match self.members.get_mut(&me) {
            Some(member) if alone && is_valid && *member.location.value() != location => {
                member.location.set(location, me)
            }
            _ => false,
        }
    }

    /// Sets the status of this node to exiting if it is leaving and holds nothing any more. Returns whether it changed.
    pub fn exit_when_empty(&mut self, me: NodeId, holds_hinted: bool) -> bool {
        if holds_hinted || self.held_by(me).next().is_some() {
            return false;
        }
        match self.members.get_mut(&me) {
            Some(member) if member.status() == Status::Leaving => member.status.set(Status::Exiting, me),
            _ => false,
        }
    }

    /// As the claimant, removes members that have left. Returns whether there were any.
    pub fn remove_exited(&mut self, me: NodeId) -> bool {
        if self.claimant() != Some(me) {
            return false;
        }
        let mut removed = false;
        let exiting: Vec<NodeId> = self
            .members()
            .filter(|(_, member)| member.status() == Status::Exiting)
            .map(|(node, _)| node)
            .filter(|node| self.held_by(*node).next().is_none())
            .filter(|node| self.reports.get(node).is_none_or(|report| report.strays.is_empty()))
            .collect();
        for node in exiting {
            if let Some(member) = self.members.get_mut(&node) {
                removed |= member.status.set(Status::Removed, me);
            }
        }
        removed
    }

    /// Passes this node's ownership of a partition to its target. Returns `None` if the node is not the holder, if the
    /// target names no other node for it (any more), or if the node got the partition by a forced change and has not
    /// rebuilt it: the new owner would take it for complete. The change must be durable before it is published.
    pub fn pass_on(&mut self, me: NodeId, partition: Partition) -> Option<Ownership> {
        let place = usize::from(partition.0);
        let new_owner = *self.target.owners().get(place)?;
        let can_own = self.members.get(&new_owner).is_some_and(|member| member.status().can_own());
        let ownership = *self.ownership.get(place)?;
        if ownership.holder != me || new_owner == me || !can_own || ownership.is_unrepaired() {
            return None;
        }
        let now = ownership.passed_to(new_owner);
        self.set_ownership(place, now);
        Some(now)
    }

    /// Updates this node's report. Returns whether it is new.
    pub fn report(&mut self, me: NodeId, report: Report) -> bool {
        self.merge_report(me, &report)
    }
}

fn refuse_name_taken(state: &ClusterState, joiner: &Joiner) -> Result<(), ChangeRefusal> {
    let named =
        |(node, member): &(NodeId, &Member)| *node != joiner.node && *member.name.value() == joiner.name;
    match state.members().find(named) {
        Some((node, _)) => Err(ChangeRefusal::new(
            "name-taken",
            format!(
                "another member ({node}) is named {}: start the joining node with another --name. If it is that \
                 member, mount its data directory, or see docs/failures.md",
                joiner.name
            ),
        )),
        None => Ok(()),
    }
}
