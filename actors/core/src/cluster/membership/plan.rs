//! From staged changes to a new target: `plan` shows what a commit would do, and `commit` does exactly that or refuses.
//! Both compute the whole plan from the state (placement is deterministic) and compare digests. So nothing has to be
//! stored between them, and a change in between is always noticed. This module does not know which nodes are reachable.

use super::change::ChangeRefusal;
use super::member::{Before, Member, Status};
use super::replacement::Forced;
use super::staging::{ChangeDetail, ChangeKind, PlanDigest, Staging};
use super::state::ClusterState;
use super::target::Target;
use crate::advice::PROGRAM;
use crate::ids::{NodeId, Partition};
use crate::limits::{N_VAL_DEFAULT, TARGET_N};
use crate::placement::{
    LOCATION_N_MAX, PlacementError, PlacementNode, PlacementRequest, PlacementResult, STEPS_DEFAULT, check,
    moves_bound, place,
};
use sha1::{Digest, Sha1};
use std::collections::{BTreeMap, BTreeSet};

/// What a commit would do.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The digest of the plan.
    pub digest: PlanDigest,
    /// The epoch that the commit would begin.
    pub epoch: u64,
    /// The staged changes.
    pub changes: Vec<(NodeId, ChangeKind, ChangeDetail)>,
    /// Each member's status after the commit.
    pub statuses: BTreeMap<NodeId, Status>,
    /// Each member's location after the commit.
    pub locations: BTreeMap<NodeId, Option<String>>,
    /// The new owners, the number of partitions that move, and the quality of the result.
    pub claim: PlacementResult,
    /// Partitions whose target changes, with the former and the new target.
    pub moves: Vec<(Partition, NodeId, NodeId)>,
    /// Partitions that are taken from holders that are lost or were removed before.
    pub forced: Vec<Forced>,
}

/// The placement for a fourth node, if it can take only its share and keep three copies apart. Groups of four distinct
/// neighbours would move three quarters of the ring, and fallbacks do not need them.
fn first_growth(request: &PlacementRequest<'_>) -> Option<PlacementResult> {
    const FOUNDERS: usize = TARGET_N - 1;
    let founders: BTreeSet<NodeId> = request.owners.iter().flatten().copied().collect();
    if (founders.len(), request.nodes.len()) != (FOUNDERS, TARGET_N) {
        return None;
    }

    let location_n = request.location_n.min(FOUNDERS);
    let placement = place(&PlacementRequest { target_n: FOUNDERS, location_n, ..*request }).ok()?;
    let share = placement.owners.iter().filter(|owner| !founders.contains(owner)).count();
    let violations = check(request.size, &placement.owners, request.nodes, TARGET_N, request.location_n);
    (placement.moved == share && violations.nodes_of(FOUNDERS) == 0)
        .then_some(PlacementResult { violations, ..placement })
}

impl ClusterState {
    /// Computes what a commit would do now. It can take seconds for a large ring, so it must not run where it blocks
    /// others.
    pub fn plan(&self) -> Result<Plan, ChangeRefusal> {
        self.plan_for(N_VAL_DEFAULT)
    }

    /// The same for a cluster with this number of copies, which the placement keeps apart.
    #[doc(hidden)]
    pub fn plan_for(&self, copies: usize) -> Result<Plan, ChangeRefusal> {
        if self.staging.changes.is_empty() {
            return Err(ChangeRefusal::new(
                "nothing-staged",
                format!(
                    "nothing is staged: stage a change first ('{PROGRAM} cluster join', 'leave', 'replace', \
                     'location', 'rebalance')"
                ),
            ));
        }

        let replacements = super::replacement::staged_replacements(self)?;
        let statuses = statuses_afterwards(self, &replacements);
        let mut locations: BTreeMap<NodeId, Option<String>> =
            self.members().map(|(node, member)| (node, member.location.value().clone())).collect();
        let mut changes = Vec::new();
        for ((node, kind), register) in &self.staging.changes {
            if let (ChangeDetail::Location(location), true) = (register.value(), statuses.contains_key(node))
            {
                locations.insert(*node, location.clone());
            }
            changes.push((*node, *kind, register.value().clone()));
        }

        refuse_same_names(self, &statuses)?;
        let placement = placement_afterwards(self, &replacements, &statuses, &locations, copies)?;
        let moves = self
            .size
            .partitions()
            .zip(self.target.owners().iter().zip(&placement.owners))
            .filter(|(_, (before, after))| before != after)
            .map(|(partition, (before, after))| (partition, *before, *after))
            .collect();

        let forced = super::replacement::forced_by(self, &statuses, &placement.owners);
        let digest = plan_digest(self, &statuses, &locations, &replacements, &placement.owners, &forced);
        let epoch = self.target.key().epoch.saturating_add(1);
        Ok(Plan { digest, epoch, changes, statuses, locations, claim: placement, moves, forced })
    }

    /// Records that this plan was shown.
    pub fn show_plan(&mut self, plan: &Plan, me: NodeId) {
        self.staging.show(plan.digest, me);
    }

    /// Carries out the plan that was shown last, if `plan`, computed from this very state, is still the same. The
    /// result must be durable before it is published.
    pub fn commit(&mut self, plan: &Plan, me: NodeId) -> Result<(), ChangeRefusal> {
        if self.claimant() != Some(me) {
            return Err(ChangeRefusal::new("not-the-claimant", "only the claimant commits; ask it"));
        }
        let Some(shown) = self.staging.shown() else {
            return Err(ChangeRefusal::new(
                "no-plan",
                format!(
                    "no plan was shown for what is staged: run '{PROGRAM} cluster plan', look at it, then commit"
                ),
            ));
        };
        if shown != plan.digest || plan.epoch != self.target.key().epoch.saturating_add(1) {
            return Err(ChangeRefusal::new(
                "plan-changed",
                format!(
                    "the plan that was shown is not what a commit would do now: something was staged or a member \
                     changed meanwhile. Nothing was done; run '{PROGRAM} cluster plan' and look again"
                ),
            ));
        }

        for (node, member) in &mut self.members {
            set_status_and_location(*node, member, plan, me);
        }
        for Forced { partition, from, possession: ownership } in &plan.forced {
            let place = usize::from(partition.0);
            if self.ownership.get(place).is_some_and(|held| held.holder == *from) {
                self.raise(place, *ownership);
            }
        }

        self.target = Target::new(plan.epoch, me, plan.claim.owners.clone());
        self.staging = Staging::after_commit(plan.epoch);
        Ok(())
    }
}

fn plan_digest(
    state: &ClusterState,
    statuses: &BTreeMap<NodeId, Status>,
    locations: &BTreeMap<NodeId, Option<String>>,
    replacements: &BTreeMap<NodeId, NodeId>,
    owners: &[NodeId],
    forced: &[Forced],
) -> PlanDigest {
    let mut hasher = Sha1::new();
    let mut text = |part: &[u8]| {
        // The length prefix keeps the boundaries between parts unambiguous.
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    };

    text(&state.target.key().digest);
    for (node, status) in statuses {
        text(&node.0);
        text(format!("{status:?}").as_bytes());
    }
    for (node, location) in locations {
        text(&node.0);
        text(location.as_deref().unwrap_or_default().as_bytes());
    }
    for (old, new) in replacements {
        text(b"replaced");
        text(&old.0);
        text(&new.0);
    }

    for owner in owners {
        text(&owner.0);
    }
    for Forced { partition, from, possession: ownership } in forced {
        text(b"forced");
        text(&partition.0.to_be_bytes());
        text(&from.0);
        text(&ownership.fence.to_be_bytes());
        text(&ownership.holder.0);
    }

    hasher.finalize().into()
}

fn refuse_same_names(state: &ClusterState, statuses: &BTreeMap<NodeId, Status>) -> Result<(), ChangeRefusal> {
    let mut names = BTreeSet::new();
    for (node, member) in state.members() {
        let stays = statuses.get(&node) != Some(&Status::Removed);
        if stays && !names.insert(member.name.value()) {
            return Err(ChangeRefusal::new(
                "name-taken",
                format!(
                    "two members are named {}: restart one of them with another --name, then plan again",
                    member.name.value()
                ),
            ));
        }
    }
    Ok(())
}

/// Whether a staged change requires a placement, which replacements alone do not.
pub(super) fn is_placement_staged(state: &ClusterState, replacements: &BTreeMap<NodeId, NodeId>) -> bool {
    let takes_part = |node: &NodeId| {
        replacements.contains_key(node) || replacements.values().any(|replacement| replacement == node)
    };
    state.staging.changes.keys().any(|(node, kind)| match kind {
        ChangeKind::Replace | ChangeKind::ForceReplace => false,
        ChangeKind::Join | ChangeKind::Location => !takes_part(node),
        ChangeKind::Leave | ChangeKind::Rebalance | ChangeKind::ForceRemove => true,
    })
}

/// The new owners. A replacement gets all partitions of the node that it replaces, and no others move unless
/// another staged change requires a placement.
fn placement_afterwards(
    state: &ClusterState,
    replacements: &BTreeMap<NodeId, NodeId>,
    statuses: &BTreeMap<NodeId, Status>,
    locations: &BTreeMap<NodeId, Option<String>>,
    copies: usize,
) -> Result<PlacementResult, ChangeRefusal> {
    let nodes: Vec<PlacementNode> = statuses
        .iter()
        .filter(|(_, status)| status.can_own())
        .map(|(node, _)| PlacementNode { node: *node, location: locations.get(node).cloned().flatten() })
        .collect();
    let places: BTreeSet<&str> = nodes.iter().filter_map(|node| node.location.as_deref()).collect();
    let target_n = TARGET_N.max(copies);
    let location_n = target_n.min(places.len()).clamp(1, LOCATION_N_MAX);

    let before = state.target.owners();
    let owners: Vec<NodeId> =
        before.iter().map(|owner| replacements.get(owner).copied().unwrap_or(*owner)).collect();
    // A target that another claimant has committed meanwhile may name nodes that are removed in this plan.
    let all_own = owners.iter().all(|owner| statuses.get(owner).is_some_and(|status| status.can_own()));
    if all_own && !is_placement_staged(state, replacements) {
        let moved = before.iter().zip(&owners).filter(|(before, after)| before != after).count();
        let violations = check(state.size, &owners, &nodes, target_n, location_n);
        let balance = (violations.owned_min, violations.owned_max);
        return Ok(PlacementResult {
            owners,
            moved,
            moves_bound: moved,
            violations,
            balance,
            exhausted: false,
        });
    }

    let refused = |error: PlacementError| ChangeRefusal::new("no-claim", error.to_string());
    let present: Vec<Option<NodeId>> = owners.into_iter().map(Some).collect();
    let request = PlacementRequest {
        size: state.size,
        owners: &present,
        nodes: &nodes,
        target_n,
        location_n,
        steps_max: STEPS_DEFAULT,
    };
    let growth = if replacements.is_empty() && copies < TARGET_N { first_growth(&request) } else { None };
    let mut placement = growth.map_or_else(|| place(&request), Ok).map_err(refused)?;

    let goes_round = super::revision::go_round_down_members(state, &mut placement.owners, statuses, copies);
    if goes_round {
        placement.violations = check(state.size, &placement.owners, &nodes, target_n, location_n);
    }

    if !replacements.is_empty() || goes_round {
        // Counted from the current target, not from the target with replacements applied.
        let present: Vec<Option<NodeId>> = before.iter().copied().map(Some).collect();
        placement.moves_bound =
            moves_bound(&PlacementRequest { owners: &present, ..request }).map_err(refused)?;
        placement.moved =
            before.iter().zip(&placement.owners).filter(|(before, after)| before != after).count();
    }
    Ok(placement)
}

fn statuses_afterwards(
    state: &ClusterState,
    replacements: &BTreeMap<NodeId, NodeId>,
) -> BTreeMap<NodeId, Status> {
    let mut statuses: BTreeMap<NodeId, Status> =
        state.members().map(|(node, member)| (node, member.status())).collect();
    for (node, kind) in state.staging.changes.keys() {
        let Some(status) = statuses.get_mut(node) else { continue };
        match kind {
            ChangeKind::Join if *status == Status::Joining => *status = Status::Valid,
            // Sorts after `Join`: a node that is to join and to leave never holds anything.
            ChangeKind::Leave | ChangeKind::Replace => {
                let held = state.held_by(*node).next().is_some();
                *status = if let Status::Down(_) = *status {
                    Status::Down(Before::Leaving)
                } else if state.status(*node) == Some(Status::Joining) && !held {
                    Status::Removed
                } else {
                    Status::Leaving
                };
            }
            ChangeKind::ForceReplace | ChangeKind::ForceRemove => *status = Status::Removed,
            ChangeKind::Join | ChangeKind::Location | ChangeKind::Rebalance => {}
        }
    }
    // A replacement becomes a member, whether its join is staged or was cleared.
    for new in replacements.values() {
        statuses.insert(*new, Status::Valid);
    }
    statuses
}

fn set_status_and_location(node: NodeId, member: &mut Member, plan: &Plan, writer: NodeId) {
    if let Some(status) = plan.statuses.get(&node) {
        member.status.set(*status, writer);
    }
    if let Some(location) = plan.locations.get(&node) {
        member.location.set(location.clone(), writer);
    }
}
