//! Replacing a node, and removing nodes that do not return: replace, force-replace, force-remove. This module decides
//! which node may replace which, which staged changes contradict each other, whose partitions a plan takes by force,
//! and when a forced holder has its data. It does not know which nodes are reachable: callers must make sure that a
//! node which is treated as lost does not answer.

use super::change::ChangeRefusal;
use super::member::{Before, Status};
use super::staging::{ChangeDetail, ChangeKind, Staging};
use super::state::ClusterState;
use super::target::Ownership;
use crate::advice::PROGRAM;
use crate::ids::{NodeId, Partition};
use std::collections::{BTreeMap, BTreeSet};

/// A partition that is taken from a holder that is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Forced {
    /// The partition.
    pub partition: Partition,
    /// The present holder according to the cluster state.
    pub from: NodeId,
    /// The new ownership. The new holder has none of the data.
    pub possession: Ownership,
}

impl ClusterState {
    /// Stages that `old` hands over everything to `new` and ends.
    pub fn stage_replace(&mut self, old: NodeId, new: NodeId, writer: NodeId) -> Result<(), ChangeRefusal> {
        check_replacement(self, old, new, ChangeKind::Replace)?;
        stage_in_accord(self, old, ChangeKind::Replace, ChangeDetail::By(new), writer)
    }

    /// Stages that `old`, which is down and whose data counts as lost, is removed and replaced by `new`.
    pub fn stage_force_replace(
        &mut self,
        old: NodeId,
        new: NodeId,
        writer: NodeId,
    ) -> Result<(), ChangeRefusal> {
        check_replacement(self, old, new, ChangeKind::ForceReplace)?;
        stage_in_accord(self, old, ChangeKind::ForceReplace, ChangeDetail::By(new), writer)
    }

    /// Stages that a node which is down and whose data counts as lost is removed.
    pub fn stage_force_remove(&mut self, node: NodeId, writer: NodeId) -> Result<(), ChangeRefusal> {
        check_force_remove(self, node)?;
        stage_in_accord(self, node, ChangeKind::ForceRemove, ChangeDetail::Nothing, writer)
    }

    /// As the claimant, takes partitions from removed members that still hold them. A plan leaves them none, but two
    /// claimants that do not know of each other can: one gives a partition back to the member that the other removes.
    /// Each partition goes to its target, and only after all members have seen the same state, so that two nodes cannot
    /// decide differently. Returns what was taken.
    pub fn take_from_removed(&mut self, me: NodeId) -> Vec<Forced> {
        if self.claimant() != Some(me) {
            return Vec::new();
        }
        let statuses: BTreeMap<NodeId, Status> =
            self.members.iter().map(|(node, member)| (*node, member.status())).collect();
        let mut taken = forced_by(self, &statuses, self.target.owners());
        taken.retain(|forced| statuses.get(&forced.possession.holder).is_some_and(|status| status.can_own()));
        if taken.is_empty() || !super::state::is_seen_by_all(self) {
            return Vec::new();
        }
        for forced in &taken {
            self.set_ownership(usize::from(forced.partition.0), forced.possession);
        }
        taken
    }

    /// Whether the claimant must run a new placement by itself, because the target names removed members for
    /// partitions, which would then never have a holder. Two claimants that do not know of each other can cause that.
    /// True only after all members have seen the same state, and not while a change is staged whose commit has the same
    /// effect. Joins do not count: nodes that wait to join stage them again. The same holds if a leaving member is to
    /// give a partition to one that has been marked as down since.
    pub fn wishes_to_removed(&self, me: NodeId) -> bool {
        let lost = |owner: &NodeId| self.status(*owner).is_none_or(|status| status == Status::Removed);
        self.claimant() == Some(me)
            && (self.target.owners().iter().any(lost) || super::revision::leave_waits_for_down_member(self))
            && self.staging.changes.keys().all(|(_, kind)| *kind == ChangeKind::Join)
            && super::state::is_seen_by_all(self)
    }

    /// This state with a rebalance as the only staged change; the base of the plan for [`Self::wishes_to_removed`].
    pub fn with_only_a_rebalance_staged(&self, me: NodeId) -> Self {
        let mut state = self.clone();
        state.clear_staging();
        state.stage_rebalance(me);
        state
    }

    /// The number of groups of n neighbouring partitions, which have all replicas of some keys, in which no holder has
    /// data after `forced` is carried out.
    pub fn windows_lost(&self, forced: &[Forced], n: usize) -> usize {
        let mut lost: BTreeSet<Partition> = forced.iter().map(|forced| forced.partition).collect();
        lost.extend(self.unrepaired());
        let n = n.min(self.size.count());
        let all_lost =
            |first: &Partition| (0..n).all(|step| lost.contains(&self.size.clockwise(*first, step)));
        self.size.partitions().filter(all_lost).count()
    }

    /// Records that a forced holder has durably rebuilt a partition, which makes it an ordinary holder. Returns its new
    /// ownership, or `None` if the node is not the holder or needed no rebuild. The change must be durable before it is
    /// published.
    pub fn repaired(&mut self, me: NodeId, partition: Partition) -> Option<Ownership> {
        let place = usize::from(partition.0);
        let ownership = *self.ownership.get(place)?;
        if ownership.holder != me || !ownership.is_unrepaired() {
            return None;
        }
        let now = ownership.passed_to(me);
        self.set_ownership(place, now);
        Some(now)
    }

    /// Marks all partitions as rebuilt if this node holds all of them, since there is no other replica to rebuild from.
    /// Returns whether there were any to rebuild.
    pub fn repair_alone(&mut self, me: NodeId) -> bool {
        if self.ownership.iter().any(|held| held.holder != me) {
            return false;
        }
        let unrepaired: Vec<Partition> = self.unrepaired().collect();
        unrepaired.into_iter().filter_map(|partition| self.repaired(me, partition)).count() > 0
    }
}

/// The partitions to be taken from nodes that will be removed. Each goes directly to its new owner, and not by way
/// of another node that has no data of it either.
pub(super) fn forced_by(
    state: &ClusterState,
    statuses: &BTreeMap<NodeId, Status>,
    owners: &[NodeId],
) -> Vec<Forced> {
    let gone = |node: NodeId| statuses.get(&node).is_none_or(|status| *status == Status::Removed);
    let places = state.size.partitions().zip(state.ownership.iter().zip(owners));
    places
        .filter(|(_, (held, _))| gone(held.holder))
        .map(|(partition, (held, owner))| Forced {
            partition,
            from: held.holder,
            possession: held.forced_to(*owner),
        })
        .collect()
}

/// The staged replacements, from the old node to the new. Refuses those that are no longer possible.
pub(super) fn staged_replacements(state: &ClusterState) -> Result<BTreeMap<NodeId, NodeId>, ChangeRefusal> {
    refuse_contradictions(state, &state.staging)?;
    let mut replacements = BTreeMap::new();
    for ((node, kind), register) in &state.staging.changes {
        let checked = match (kind, register.value()) {
            (ChangeKind::Replace | ChangeKind::ForceReplace, ChangeDetail::By(new)) => {
                replacements.insert(*node, *new);
                check_replacement(state, *node, *new, *kind)
            }
            (ChangeKind::ForceRemove, _) => check_force_remove(state, *node),
            _ => Ok(()),
        };
        checked.map_err(|refusal| ChangeRefusal {
            detail: format!(
                "'{}' is staged and cannot be done any more: {}. Forget what is staged with '{PROGRAM} cluster \
                 clear'",
                as_typed(state, *node, *kind, register.value()),
                refusal.detail
            ),
            ..refusal
        })?;
    }
    Ok(replacements)
}

fn as_typed(state: &ClusterState, node: NodeId, kind: ChangeKind, detail: &ChangeDetail) -> String {
    let word = kind.word();
    let name = state.name_of(node);
    match detail {
        ChangeDetail::By(other) => format!("{word} {name} {}", state.name_of(*other)),
        ChangeDetail::Location(_) | ChangeDetail::Nothing => format!("{word} {name}"),
    }
}

/// Refuses changes of which only one can be carried out. Staging already refuses them, but changes that were staged
/// at two members at once can come together in a merge.
pub(super) fn refuse_contradictions(state: &ClusterState, staging: &Staging) -> Result<(), ChangeRefusal> {
    let mut concerned: BTreeMap<NodeId, String> = BTreeMap::new();
    let ending = staging.changes.iter().filter(|((_, kind), _)| kind.ends_membership());
    for ((node, kind), register) in ending {
        let typed = as_typed(state, *node, *kind, register.value());
        let by = match register.value() {
            ChangeDetail::By(other) => Some(*other),
            _ => None,
        };
        for node in [Some(*node), by].into_iter().flatten() {
            if let Some(staged) = concerned.insert(node, typed.clone()) {
                return Err(contradiction(&staged, &typed));
            }
        }
    }
    Ok(())
}

/// Stages a change, or refuses it without any effect if it contradicts a staged one.
pub(super) fn stage_in_accord(
    state: &mut ClusterState,
    node: NodeId,
    kind: ChangeKind,
    detail: ChangeDetail,
    writer: NodeId,
) -> Result<(), ChangeRefusal> {
    let before = state.staging.changes.get(&(node, kind)).map(|register| register.value());
    if let Some(other) = before.filter(|before| **before != detail) {
        let staged = as_typed(state, node, kind, other);
        let wanted = as_typed(state, node, kind, &detail);
        return Err(contradiction(&staged, &wanted));
    }
    let mut staging = state.staging.clone();
    staging.stage(node, kind, detail, writer);
    refuse_contradictions(state, &staging)?;
    state.staging = staging;
    Ok(())
}

fn check_replacement(
    state: &ClusterState,
    old: NodeId,
    new: NodeId,
    kind: ChangeKind,
) -> Result<(), ChangeRefusal> {
    let name = state.name_of(old);
    let other = state.name_of(new);
    if old == new {
        return Err(ChangeRefusal::new(
            "bad-request",
            format!("{name} cannot take its own place: name the node that is to go, then the one that comes"),
        ));
    }

    refuse_no_member(state, old)?;
    refuse_no_member(state, new)?;
    match state.status(old) {
        Some(Status::Joining | Status::Down(Before::Joining)) => {
            return Err(ChangeRefusal::new(
                "still-joining",
                format!(
                    "{name} only waits to join and has no place to give: '{PROGRAM} cluster leave {name}' \
                     removes it, and {other} can join by itself"
                ),
            ));
        }
        Some(Status::Leaving | Status::Exiting | Status::Down(Before::Leaving)) => {
            return Err(ChangeRefusal::new(
                "already-leaving",
                format!(
                    "{name} is leaving already, and its partitions were given to others. If it does not come \
                     back to pass them on: '{PROGRAM} cluster force-remove {name}'"
                ),
            ));
        }
        _ => {}
    }

    let held = state.held_by(new).count();
    let assigned = state.target.owners().iter().filter(|owner| **owner == new).count();
    let stands = matches!(state.status(new), Some(Status::Joining | Status::Valid));
    if stands && held == 0 && assigned == 0 {
        return Ok(());
    }

    let why = if stands {
        format!("it holds {held} partitions and is to hold {assigned}")
    } else {
        format!("it is {}", state.status(new).map_or("unknown", Status::word))
    };
    Err(ChangeRefusal::new(
        "not-a-replacement",
        format!(
            "{other} cannot take the place of {name}: {why}. Who takes a place waits to join, or is a valid \
             member without partitions: start a new node with this cluster as its seed, then '{PROGRAM} cluster \
             {} {name} NEW' with its name",
            kind.word()
        ),
    ))
}

fn check_force_remove(state: &ClusterState, node: NodeId) -> Result<(), ChangeRefusal> {
    refuse_no_member(state, node)?;
    if state.members().any(|(other, member)| other != node && member.status().can_own()) {
        return Ok(());
    }
    Err(ChangeRefusal::new(
        "only-member",
        format!(
            "{} is the only member that can hold anything: nobody would be left to hold its partitions",
            state.name_of(node)
        ),
    ))
}

fn refuse_no_member(state: &ClusterState, node: NodeId) -> Result<(), ChangeRefusal> {
    match state.status(node) {
        None | Some(Status::Removed) => {
            let detail = format!("{} is no member of this cluster", state.name_of(node));
            Err(ChangeRefusal::new("not-a-member", detail))
        }
        Some(_) => Ok(()),
    }
}

fn contradiction(staged: &str, other: &str) -> ChangeRefusal {
    ChangeRefusal::new(
        "contradicts-staged",
        format!(
            "'{staged}' is staged and contradicts '{other}': only one of them can be done. Forget what is staged with \
             '{PROGRAM} cluster clear', then stage what is meant"
        ),
    )
}
