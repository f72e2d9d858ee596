//! Revises a committed change that cannot go on as planned: it is called off, or it goes round a member that is marked
//! as down.

use super::change::ChangeRefusal;
use super::member::{Before, Status};
use super::staging::Staging;
use super::state::ClusterState;
use super::target::Target;
use crate::advice::PROGRAM;
use crate::ids::NodeId;
use std::collections::BTreeMap;

impl ClusterState {
    /// The members that a commit has told to leave, and that can still stay.
    #[doc(hidden)]
    pub fn leavers(&self) -> Vec<NodeId> {
        let is_leaving = |status| matches!(status, Status::Leaving | Status::Down(Before::Leaving));
        self.members().filter(|(_, member)| is_leaving(member.status())).map(|(node, _)| node).collect()
    }

    /// Begins an epoch in which every partition stays where it is now, and the leaving members stay too. A partition
    /// that is being passed on at this moment moves back. What is staged is dropped, as by a commit.
    #[doc(hidden)]
    pub fn call_off(&mut self, me: NodeId) -> Result<(), ChangeRefusal> {
        if self.claimant() != Some(me) {
            return Err(ChangeRefusal::new(
                "not-the-claimant",
                "only the claimant calls a change off; ask it",
            ));
        }
        let leavers = self.leavers();
        if leavers.is_empty() && self.pending().next().is_none() {
            let detail = format!(
                "no member is leaving and no partition has to move. '{PROGRAM} cluster clear' drops staged changes; a \
                 node that has left can join again with an empty data directory"
            );
            return Err(ChangeRefusal::new("nothing-to-cancel", detail));
        }

        for (_, member) in self.members.iter_mut().filter(|(node, _)| leavers.contains(node)) {
            let is_down = matches!(member.status(), Status::Down(_));
            member.status.set(if is_down { Status::Down(Before::Valid) } else { Status::Valid }, me);
        }

        let stays = |holder: NodeId| self.status(holder).is_some_and(Status::can_own);
        let places = self.ownership.iter().zip(self.target.owners());
        let owners =
            Vec::from_iter(places.map(|(held, owner)| if stays(held.holder) { held.holder } else { *owner }));

        let epoch = self.target.key().epoch.saturating_add(1);
        self.target = Target::new(epoch, me, owners);
        self.staging = Staging::after_commit(epoch);
        Ok(())
    }

    /// Lets this node stay if it has declared its exit while its leave was called off, and has got a partition back
    /// since. Returns whether that was so.
    #[doc(hidden)]
    pub fn stay_if_needed(&mut self, me: NodeId) -> bool {
        let is_needed = self.status(me) == Some(Status::Exiting)
            && self.held_by(me).any(|partition| self.target.owners()[usize::from(partition.0)] == me);
        is_needed && self.members.get_mut(&me).is_some_and(|member| member.status.set(Status::Valid, me))
    }
}

/// Gives such partitions to members that are up: to one with the fewest of their neighbours, and among those to the
/// one with the fewest partitions. Returns whether there were any.
pub(super) fn go_round_down_members(
    state: &ClusterState,
    owners: &mut [NodeId],
    statuses: &BTreeMap<NodeId, Status>,
    copies: usize,
) -> bool {
    let up = statuses.iter().filter(|(_, status)| **status == Status::Valid);
    let mut counts = BTreeMap::from_iter(up.map(|(node, _)| (*node, 0)));
    owners.iter().for_each(|owner| _ = counts.get_mut(owner).map(|count| *count += 1));

    let (size, mut is_changed) = (owners.len(), false);
    for (at, held) in state.ownership.iter().enumerate() {
        let has = |node: NodeId, status| statuses.get(&node) == Some(&status);
        if !has(held.holder, Status::Leaving) || !has(owners[at], Status::Down(Before::Valid)) {
            continue;
        }

        let neighbours = |node: &NodeId| {
            let around = (1..copies.min(size)).flat_map(|by| [(at + by) % size, (at + size - by) % size]);
            around.filter(|other| owners[*other] == *node).count()
        };
        if let Some((node, count)) = counts.iter_mut().min_by_key(|(node, count)| (neighbours(node), **count))
        {
            (owners[at], is_changed) = (*node, true);
            *count += 1;
        }
    }
    is_changed
}

/// Whether a leaving member is to give a partition to one that is marked as down.
pub(super) fn leave_waits_for_down_member(state: &ClusterState) -> bool {
    state.ownership.iter().zip(state.target.owners()).any(|(held, owner)| {
        held.holder != *owner
            && state.status(held.holder) == Some(Status::Leaving)
            && state.status(*owner) == Some(Status::Down(Before::Valid))
    })
}
