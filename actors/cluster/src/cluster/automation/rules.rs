//! The rules by which a cluster changes its membership without an operator. Pure: the caller collects an
//! [`Observation`] from each member that answers, and carries out the [`Step`] that is decided.
//!
//! One member acts: the valid one with the lowest id among those that are up. Both sides of a network partition have
//! such a member, so it needs the answers of a majority. Two majorities share a member, which cannot report a node as
//! down to one side while that node acts for the other.

use ringwork_core::cluster::membership::{Before, ChangeKind, ClusterState, Status};
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::automation::{Observation, Policy, Step};
use ringwork_core::internal::losses::replicas_of;
use ringwork_core::mutant::{Mutant, planted};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long all joining nodes must have been up. Nodes that are started together then share one plan.
const JOINERS_STABLE_FOR: Duration = Duration::from_secs(10);
/// How long a joining node waits for the others to be stable, too.
const JOINERS_AWAITED_FOR: Duration = Duration::from_secs(30);
/// How long a joining node may be down before it is forgotten. It holds no data, and can join again.
const JOINER_FORGOTTEN_AFTER: Duration = Duration::from_secs(30);
/// How long a majority must have been missing before an operator is told how to give it up. A node that has just
/// started sees all others as down.
const ADVISE_REMOVAL_AFTER: Duration = Duration::from_secs(5);

fn duration_of(durations: &[(NodeId, Duration)], node: NodeId) -> Option<Duration> {
    durations.iter().find(|(other, _)| *other == node).map(|(_, duration)| *duration)
}

/// The reason why nothing is done now. Either the wait ends by itself, or the text says what ends it. No wait may
/// depend on a step that it blocks.
pub(crate) type Wait = String;

fn is_joining(status: Status) -> bool {
    matches!(status, Status::Joining | Status::Down(Before::Joining))
}

/// The cluster as one member sees it, with the answers of the others.
pub(super) struct Situation<'a> {
    /// That member.
    pub(super) me: NodeId,
    /// Its cluster state.
    pub(super) state: &'a ClusterState,
    /// Its policy.
    pub(super) policy: &'a Policy,
    /// By member, its own included.
    pub(super) observations: &'a BTreeMap<NodeId, Observation>,
    /// The steps for which the disks have no room, each with the reason.
    pub(super) unfit: &'a [(Step, Wait)],
}

impl Situation<'_> {
    fn members(&self, has_status: impl Fn(Status) -> bool) -> Vec<NodeId> {
        self.state.members().filter(|(_, member)| has_status(member.status())).map(|(node, _)| node).collect()
    }

    /// The members that a commit has admitted, also those that are marked as down.
    fn committed(&self) -> Vec<NodeId> {
        self.members(|status| !is_joining(status))
    }

    fn present(&self) -> Vec<&Observation> {
        self.committed().iter().filter_map(|member| self.observations.get(member)).collect()
    }

    fn absent(&self) -> Vec<NodeId> {
        self.committed().into_iter().filter(|member| !self.observations.contains_key(member)).collect()
    }

    fn is_excluded(&self, node: NodeId) -> bool {
        self.policy.excluded.contains(&self.state.name_of(node))
    }

    fn down_here_for(&self, node: NodeId) -> Option<Duration> {
        duration_of(&self.observations.get(&self.me)?.down_for, node)
    }

    /// For how long all present members have seen a node as down.
    fn down_everywhere_for(&self, node: NodeId) -> Option<Duration> {
        self.present().iter().map(|observation| duration_of(&observation.down_for, node)).min()?
    }

    fn names(&self, nodes: &[NodeId]) -> String {
        let mut names = Vec::from_iter(nodes.iter().map(|node| self.state.name_of(*node)));
        names.sort();
        names.join(", ")
    }

    /// Whether this member acts for the cluster, and there may be something to do. It needs only its own observation,
    /// so an idle cluster sends no messages.
    pub(super) fn is_due(&self) -> bool {
        let valid = self.members(|status| status == Status::Valid);
        let acts = valid.iter().find(|member| self.down_here_for(**member).is_none()) == Some(&self.me);

        acts && (self.state.is_forming(self.policy.expected_nodes)
            || !self.members(is_joining).is_empty()
            || valid.iter().any(|member| self.is_excluded(*member))
            || self.committed().iter().any(|member| self.down_here_for(*member).is_some()))
    }

    /// The next step, if one is needed.
    pub(super) fn decide(&self) -> Result<Option<Step>, Wait> {
        if !self.is_due() {
            return Ok(None);
        }
        self.check_agreement()?;

        if self.state.staging().changes.keys().any(|(_, kind)| *kind != ChangeKind::Join) {
            return Err(format!(
                "an operator has staged changes; run '{PROGRAM} cluster plan' and 'commit', or 'clear'"
            ));
        }

        let is_unwanted = |joiner: &NodeId| {
            self.is_excluded(*joiner) || self.down_everywhere_for(*joiner) >= Some(JOINER_FORGOTTEN_AFTER)
        };
        if let Some(joiner) = self.members(is_joining).into_iter().find(is_unwanted) {
            return Ok(Some(Step::Forget(joiner)));
        }

        let next = if self.absent().is_empty() { self.resize() } else { self.remove().map(Some) };
        next.or_else(|wait| self.relief().map(Some).ok_or(wait))
    }

    /// The first of these steps for which the disks have room, or the reason against the first one.
    fn first_that_fits(&self, steps: Vec<Step>) -> Result<Step, Wait> {
        let objection =
            |step: &Step| self.unfit.iter().find(|(unfit, _)| unfit == step).map(|(_, why)| why.clone());
        let first_objection = steps.first().and_then(objection).unwrap_or_default();
        steps.into_iter().find(|step| objection(step).is_none()).ok_or(first_objection)
    }

    /// Admits all of these nodes. If the disk of one is too small, that one must not keep the others out.
    fn admit(&self, joiners: Vec<NodeId>) -> Result<Step, Wait> {
        let without =
            |small: &NodeId| Vec::from_iter(joiners.iter().copied().filter(|joiner| joiner != small));
        let choices = [joiners.clone()].into_iter().chain(joiners.iter().map(without));
        let choices = choices.chain(joiners.iter().map(|joiner| vec![*joiner]));
        self.first_that_fits(choices.filter(|choice| !choice.is_empty()).map(Step::Admit).collect())
    }

    /// Whatever the cluster waits for may itself wait for room, so new nodes are admitted out of turn then.
    fn relief(&self) -> Option<Step> {
        let lacks_room = !self.unfit.is_empty() || self.present().iter().any(|member| member.lacks_room);
        let may_commit =
            self.state.claimant() == Some(self.me) && !self.state.is_forming(self.policy.expected_nodes);
        self.admit(self.joiners_up_for(JOINERS_STABLE_FOR)).ok().filter(|_| lacks_room && may_commit)
    }

    /// What an operator types to give up the absent members.
    fn commands_to_give_up(&self) -> String {
        let mut joiners = self.joiners_up_for(Duration::ZERO).into_iter();
        let absent = self.absent();
        let marks = absent.iter().filter(|lost| **lost < self.me);
        let marks = marks.map(|lost| format!("'{PROGRAM} cluster down {}'", self.state.name_of(*lost)));
        let removals = absent.iter().map(|lost| match (self.state.name_of(*lost), joiners.next()) {
            (lost, Some(new)) => {
                format!("'{PROGRAM} cluster force-replace {lost} {}'", self.state.name_of(new))
            }
            (lost, None) => format!("'{PROGRAM} cluster force-remove {lost}'"),
        });
        format!("{}, then 'plan' and 'commit'", Vec::from_iter(marks.chain(removals)).join(", "))
    }

    /// What every action needs: a majority that has the same state, and agrees on which members are down.
    fn check_agreement(&self) -> Result<(), Wait> {
        let present = self.present();
        let absent = self.absent();
        if self.observations.values().any(|observation| observation.is_paused) {
            return Err(format!("it is paused; '{PROGRAM} unset cluster.automatic' resumes it"));
        }

        if present.len() <= absent.len() && !planted(Mutant::GiveUpLastCopy) {
            let is_recent =
                |member: &NodeId| self.down_here_for(*member).is_some_and(|down| down < ADVISE_REMOVAL_AFTER);
            if absent.iter().any(is_recent) {
                let name = self.state.name_of(self.me);
                return Err(format!("{name} is trying to reach a majority of the members"));
            }

            return Err(format!(
                "no majority of the members answers; it lacks {}. Start them; if they are lost, run {}",
                self.names(&absent),
                self.commands_to_give_up()
            ));
        }

        if let Some(silent) = absent.iter().find(|member| self.down_everywhere_for(**member).is_none()) {
            let name = self.state.name_of(*silent);
            return Err(format!(
                "{name} does not answer although it is not down, or lacks cluster.automatic; restart it with that \
                 setting"
            ));
        }

        let stamp = self.state.stamp();
        let is_disputed = |member: &NodeId| {
            self.observations.contains_key(member)
                && present.iter().any(|observation| duration_of(&observation.down_for, *member).is_some())
        };
        if present.iter().any(|it| it.stamp != stamp) || self.committed().iter().any(is_disputed) {
            return Err(format!(
                "the members do not agree on the state of the cluster yet; if that lasts, '{PROGRAM} doctor' names the \
                 members that cannot reach each other"
            ));
        }
        Ok(())
    }

    /// Refuses to give up the absent members while some data depends on them.
    fn check_copies(&self) -> Result<(), Wait> {
        if planted(Mutant::GiveUpLastCopy) {
            return Ok(());
        }
        let present = self.present();
        let absent = self.names(&self.absent());

        let groups = present.iter().map(|observation| observation.groups).max().unwrap_or_default();
        if present.iter().map(|observation| observation.groups_working).sum::<usize>() < groups {
            return Err(format!(
                "some groups of entities have no leader or no majority without {absent}; '{PROGRAM} entities status' \
                 names them. If these members are lost, run {}, and then '{PROGRAM} entities recover'",
                self.commands_to_give_up()
            ));
        }

        let is_whole = |partition: &Partition| {
            let holder = self.state.holder(*partition).and_then(|holder| self.observations.get(&holder));
            holder.is_some_and(|holder| !holder.missing.contains(partition))
        };
        let size = self.state.size();
        let has_no_copy =
            |range| !replicas_of(size, range, self.policy.fewest_copies).any(|it| is_whole(&it));
        let lacks_quorum = |range: Partition| {
            let lacking = replicas_of(size, range, self.policy.copies).filter(|replica| !is_whole(replica));
            let lacking = Vec::from_iter(lacking.map(|replica| self.state.holder(replica)));

            // A quorum may have acknowledged a write on two nodes that are both gone now.
            let are_several_nodes = lacking.iter().any(|holder| Some(holder) != lacking.first());
            are_several_nodes && 2 * lacking.len() > self.policy.copies
        };

        let without_copy = size.partitions().filter(|range| has_no_copy(*range)).count();
        let without_quorum = size.partitions().filter(|range| lacks_quorum(*range)).count();
        let risk = match (without_copy, without_quorum) {
            (0, 0) => return Ok(()),
            (0, ranges) => format!(
                "{ranges} of {} ranges of keys have lost a majority of their copies. Each still has an intact one, so \
                 only writes that had not reached it are at risk, usually those of the last moment",
                size.count()
            ),
            (ranges, _) => format!("{ranges} of {} ranges of keys have no other intact copy", size.count()),
        };
        Err(format!(
            "the last copies of some data may be on {absent}: {risk}. Start one of these members; or, to accept the \
             loss, run {}",
            self.commands_to_give_up()
        ))
    }

    /// Refuses a change after which the copies would share nodes, or would share locations that they do not share now.
    fn check_room(&self, going: &[NodeId], coming: &[NodeId]) -> Result<(), Wait> {
        let copies = self.policy.copies;
        let before = self.members(Status::can_own);
        let after = Vec::from_iter(before.iter().filter(|node| !going.contains(node)).chain(coming).copied());

        let locations = |nodes: &[NodeId]| {
            let of_node = |node: &NodeId| self.state.member(*node)?.location.value().as_ref();
            nodes.iter().filter_map(of_node).collect::<BTreeSet<_>>().len().min(copies)
        };
        let lack = match () {
            () if after.len() < copies => "nodes",
            () if locations(&after) < locations(&before) => "locations",
            () => return Ok(()),
        };
        Err(format!(
            "without {}, too few {lack} would remain for {copies} copies; add a node",
            self.names(going)
        ))
    }

    /// The joining nodes that answer, and have been up for so long.
    fn joiners_up_for(&self, least: Duration) -> Vec<NodeId> {
        let up_for = |joiner| duration_of(&self.observations.get(&self.me)?.up_for, joiner);
        let mut joiners = self.members(|status| status == Status::Joining);
        joiners.retain(|joiner| self.observations.contains_key(joiner) && up_for(*joiner) >= Some(least));
        joiners
    }

    /// The step while a member is down.
    fn remove(&self) -> Result<Step, Wait> {
        let absent = self.absent();
        let names = self.names(&absent);
        let Some(remove_after) = self.policy.remove_after else {
            return Err(format!(
                "members are down, and cluster.remove_after is not set: {names}. Start them, or run {}",
                self.commands_to_give_up()
            ));
        };

        // Members with lower ids are marked as down first. One of them may only be restarting, and would act, too.
        let is_overdue = |member: &NodeId| self.down_everywhere_for(*member) >= Some(remove_after);
        let are_lower_ones_overdue = absent.iter().filter(|member| **member < self.me).all(is_overdue);
        let lost = Vec::from_iter(absent.iter().copied().filter(is_overdue));
        if lost.is_empty() || !are_lower_ones_overdue {
            return Err(format!("members are down, but not yet for cluster.remove_after: {names}"));
        }
        self.check_copies()?;

        // A partition is rebuilt from its neighbours. If one of those, or the partition itself, is on a member that is
        // down, the rebuild waits for this removal.
        let (size, reach) = (self.state.size(), self.policy.copies.min(self.state.size().count()) - 1);
        let can_be_rebuilt = |partition: Partition| {
            let first = size.clockwise(partition, size.count() - reach);
            let mut holders =
                (0..=2 * reach).filter_map(|step| self.state.holder(size.clockwise(first, step)));
            holders.all(|holder| !absent.contains(&holder))
        };
        if self.state.unrepaired().any(can_be_rebuilt) {
            return Err(format!(
                "the copies of the last removed member are still being made; see '{PROGRAM} handoff status'"
            ));
        }

        // A joining node whose disk is too small is passed over.
        let joiners = self.joiners_up_for(JOINERS_STABLE_FOR);
        let choices =
            Vec::from_iter((0..=joiners.len()).map(|skipped| self.removal(&lost, &joiners[skipped..])));
        choices[0].clone()?;
        self.first_that_fits(choices.into_iter().flatten().collect())
    }

    /// Removes these members together, so that none of them gets partitions of another.
    fn removal(&self, lost: &[NodeId], joiners: &[NodeId]) -> Result<Step, Wait> {
        let location =
            |node: &NodeId| self.state.member(*node).and_then(|member| member.location.value().clone());
        let mut free = joiners.to_vec();
        let mut removals = Vec::from_iter(lost.iter().map(|lost| (*lost, None)));

        // Nodes of the same location are paired first.
        for needs_same_location in [true, false] {
            for (lost, replacement) in removals.iter_mut().filter(|(_, replacement)| replacement.is_none()) {
                let fits = |joiner: &NodeId| {
                    self.state.status(*lost).is_some_and(Status::can_own)
                        && (!needs_same_location || location(joiner) == location(lost))
                        && self.check_room(&[*lost], &[*joiner]).is_ok()
                };
                *replacement = free.iter().position(fits).map(|at| free.remove(at));
            }
        }

        self.check_room(lost, &Vec::from_iter(removals.iter().filter_map(|(_, replacement)| *replacement)))?;
        Ok(Step::Remove(removals))
    }

    /// The step while all members are up.
    fn resize(&self) -> Result<Option<Step>, Wait> {
        let state = self.state;
        let joiners = self.joiners_up_for(Duration::ZERO);

        if state.is_forming(self.policy.expected_nodes) {
            let expected = self.policy.expected_nodes;
            let count = self.committed().len() + joiners.len();
            return match count < expected {
                true => Err(format!("{count} of the {expected} nodes of cluster.expected_nodes are there")),
                false => self.first_that_fits(vec![Step::Admit(joiners)]).map(Some),
            };
        }

        let mut leavers = self.members(|status| status == Status::Valid);
        leavers.retain(|member| self.is_excluded(*member));
        if joiners.is_empty() && leavers.is_empty() {
            return Ok(None);
        }

        let is_moving = !state.is_settled()
            || state.unrepaired().next().is_some()
            || !state.waiting_for(state.stamp()).is_empty()
            || !self.members(|status| status != Status::Valid && !is_joining(status)).is_empty();
        if is_moving {
            return Err(format!(
                "data is still moving, or a member is catching up; see '{PROGRAM} handoff status'"
            ));
        }

        // New nodes come first, because they may be the room that the others need to leave. One that keeps crashing
        // holds them up only for a while.
        let stable = self.joiners_up_for(JOINERS_STABLE_FOR);
        let has_waited = stable == joiners || !self.joiners_up_for(JOINERS_AWAITED_FOR).is_empty();
        let admission = self.admit(stable.clone());
        if !stable.is_empty() && has_waited && (admission.is_ok() || leavers.is_empty()) {
            return admission.map(Some);
        }
        if admission.is_err() && !leavers.is_empty() {
            self.check_room(&leavers, &[])?;
            return self.first_that_fits(vec![Step::Leave(leavers)]).map(Some);
        }
        Err(format!("joining nodes must be up for {} s first", JOINERS_STABLE_FOR.as_secs()))
    }

    /// Whether a node with an empty volume may go on as this member, and fetch its data from the other replicas. The
    /// member's own volume may only be unmounted, and is outdated from then on. So this counts as giving up its copies.
    pub(super) fn check_succession(&self, member: NodeId) -> Result<(), Wait> {
        let name = self.state.name_of(member);
        if self.observations.contains_key(&member) {
            return Err(format!("the member {name} is running; give this node another name"));
        }
        if self.state.status(member).is_none_or(is_joining) {
            return Err(format!("the earlier join of {name} is not forgotten yet"));
        }

        self.check_agreement()?;
        self.check_copies()
    }
}

#[cfg(test)]
mod tests;
