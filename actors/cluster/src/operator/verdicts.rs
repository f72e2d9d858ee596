//! The rules behind `doctor`, `wait safe`, `wait settled` and the dashboard: pure functions of what the members report.
//! `safety` collects the reports, and `context::troubles` is what each member says about itself.
//!
//! A verdict is a prediction, and the simulator tests it:
//!
//! | verdict | then this holds |
//! |---|---|
//! | no finding is a problem | every key can be read undegraded and written through every node |
//! | no finding forbids a stop | the same after any one node has stopped, but for `Facts::cost_of_stop` |
//! | nothing is pending | no transfer, hint or departure is left |

#[cfg(test)]
mod tests;

use crate::cluster::capacity;
use crate::cluster::compatibility::dormant_text;
use crate::context::cluster_record::Record;
use crate::context::condition::Condition;
use crate::context::reachability::BrokenRoute;
use crate::context::stability::admitted;
use crate::context::troubles::{Effect, Part, Trouble};
use ringwork_core::cluster::membership::{ClusterState, Status};
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::copies::{Copies, Step};
use ringwork_core::internal::losses::{LostRanges, replicas_of};
use ringwork_core::mutant::{Mutant, planted};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The checks of `doctor` to which findings belong.
const MEMBERS: &str = "members";
const DATA: &str = "data";
pub(super) const SETTINGS: &str = "settings";
const PLACEMENT: &str = "placement";
const DISKS: &str = "disks";
const ENTITIES: &str = "entities";

/// Something that an operator should know about the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Finding {
    /// The check of `doctor` that it belongs to, such as `members`.
    pub check: String,
    /// What was found, in words.
    pub text: String,
    /// What to do about it. It is empty if there is nothing to do but to wait.
    pub advice: String,
    /// Whether it needs action now.
    pub is_problem: bool,
    /// Whether no node should stop meanwhile.
    pub forbids_stop: bool,
}

impl Finding {
    fn warning(check: &str, text: String, advice: &str) -> Self {
        let advice = PROGRAM.named_in(advice);
        Self { check: check.to_owned(), text, advice, is_problem: false, forbids_stop: false }
    }

    fn obstacle(check: &str, text: String) -> Self {
        Self { forbids_stop: true, ..Self::warning(check, text, "") }
    }

    fn problem(check: &str, text: String, advice: &str) -> Self {
        Self { is_problem: true, forbids_stop: true, ..Self::warning(check, text, advice) }
    }
}

/// Why a member has not reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Absence {
    Down,
    Silent,
    /// Its release cannot be asked, so there is only its gossip.
    EarlierRelease,
}

/// All that the findings depend on.
pub(super) struct Facts {
    pub(super) state: Arc<ClusterState>,
    pub(super) record: Arc<Record>,
    /// The number of copies that is in force at the node that asks.
    pub(super) copies: Copies,
    /// The lowest number of copies that any keys have, such as those of a bucket.
    pub(super) fewest_copies: usize,
    /// Names keys whose quorums need every replica, such as a bucket.
    pub(super) needing_all_replicas: Option<String>,
    /// Each member is in one of these two.
    pub(super) conditions: BTreeMap<NodeId, Condition>,
    pub(super) absences: BTreeMap<NodeId, Absence>,
    /// The result of trying the network, if that was done.
    pub(super) broken_routes: Vec<BrokenRoute>,
    pub(super) lost: LostRanges,
    /// For how long no tombstones have expired, if that is unusually long.
    pub(super) tombstones_held_for: Option<Duration>,
}

impl Facts {
    /// All findings. Those that others may follow from come first.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let mut findings = self.losses();
        findings.extend(self.absent_members());
        findings.extend(self.troubles());
        findings.extend(self.failing_joiners());
        findings.extend(self.routes());
        findings.extend(self.incomplete_replicas());
        findings.extend(self.modules_being_added());
        findings.extend(self.raise());
        findings.extend(self.lack_of_copies());
        findings.extend(self.lack_of_record());
        findings.extend(self.differences());

        let advice = "they take disk space until then; see 'A long absence' in docs/failures.md";
        findings.extend(self.tombstones_held().map(|text| Finding::warning(DATA, text, advice)));
        findings
    }

    fn losses(&self) -> Vec<Finding> {
        let advice =
            "'ringwork restore DIR --only module:NAME', then 'ringwork accept-loss'; see docs/failures.md";
        let found = |(module, ranges): (&String, &BTreeSet<Partition>)| {
            Finding::problem(DATA, loss_of(module, ranges.len()), advice)
        };
        self.lost.iter().map(found).collect()
    }

    fn absent_members(&self) -> Vec<Finding> {
        let behind = self.state.waiting_for(self.state.stamp());
        let admitted = BTreeSet::from_iter(admitted(&self.state));

        let found = |(member, absence): (&NodeId, &Absence)| {
            let name = self.state.name_of(*member);
            let finding = match absence {
                Absence::Down => self.down_member(*member, admitted.contains(member)),
                Absence::Silent => {
                    let advice = "it is overloaded or cut off; ask it with 'ringwork status'";
                    Finding::problem(MEMBERS, format!("{name} does not answer"), advice)
                }
                Absence::EarlierRelease if behind.contains(member) => {
                    Finding::obstacle(MEMBERS, format!("{name} is catching up"))
                }
                Absence::EarlierRelease => return None,
            };
            // A joining node holds nothing yet.
            Some(Finding { forbids_stop: admitted.contains(member), ..finding })
        };
        self.absences.iter().filter_map(found).collect()
    }

    fn down_member(&self, member: NodeId, is_admitted: bool) -> Finding {
        let name = self.state.name_of(member);
        let faults =
            self.conditions.iter().flat_map(|(at, it)| it.route_faults.iter().map(move |fault| (*at, fault)));
        let fault = faults.filter(|(_, (to, ..))| *to == member).max_by_key(|(_, (_, answers, _))| *answers);

        let advice = match fault {
            Some((_, (_, true, _))) => "it runs, so do not replace it; repair the network",
            Some(_) => "it may be running, so correct that before you replace it",
            None if is_admitted => {
                "start it; if it is lost for good, see 'ringwork cluster force-replace --help'"
            }
            None => &format!(
                "start it, or drop its join with 'ringwork cluster leave {name}', 'plan' and 'commit'"
            ),
        };
        let why = fault.map(|(at, (.., why))| format!("; for {}, {why}", self.state.name_of(at)));
        Finding::problem(MEMBERS, format!("{name} is down{}", why.unwrap_or_default()), advice)
    }

    fn troubles(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (member, condition) in
            admitted(&self.state).filter_map(|it| Some((it, self.conditions.get(&it)?)))
        {
            let at = |text: &str| format!("at {}, {text}", self.state.name_of(member));
            let Some(troubles) = &condition.troubles else {
                findings.extend(condition.obstacles.iter().map(|why| Finding::obstacle(MEMBERS, at(why))));
                continue;
            };

            findings.extend(troubles.iter().map(|trouble| {
                let remedy =
                    if trouble.is_failing_module() { "; restart that node first, corrected" } else { "" };
                let text = at(&trouble.text) + remedy;
                let (check, advice) = check_and_advice(trouble);
                let (is_problem, forbids_stop) = (trouble.effect.is_problem(), trouble.effect.forbids_stop());
                Finding { is_problem, forbids_stop, ..Finding::warning(check, text, advice) }
            }));
        }
        findings
    }

    /// A commit would refuse them. They hold nothing yet, so they forbid no stop.
    fn failing_joiners(&self) -> Vec<Finding> {
        let found = |(member, condition): (&NodeId, &Condition)| {
            let trouble = condition.troubles.iter().flatten().find(|it| it.is_failing_module())?;
            let text = format!("at {}, which is joining, {}", self.state.name_of(*member), trouble.text);
            let advice = "correct its program before the commit; its log has the details";
            Some(Finding { forbids_stop: false, ..Finding::problem(MEMBERS, text, advice) })
        };
        let joins = |member: NodeId| self.state.status(member) == Some(Status::Joining);
        self.conditions.iter().filter(|(member, _)| joins(**member)).filter_map(found).collect()
    }

    /// A broken route is a problem even while a tunnel goes round it. It forbids a stop unless a relay is to spare.
    fn routes(&self) -> Vec<Finding> {
        let pair = |one: NodeId, other: NodeId| (one.min(other), one.max(other));
        let mut routes = BTreeMap::<_, BTreeSet<String>>::new();
        for route in &self.broken_routes {
            routes.entry(pair(route.from, route.to)).or_default().insert(route.text.clone());
        }
        for (member, condition) in &self.conditions {
            for (one, other) in condition.tunnelled.iter().map(|other| pair(*member, *other)) {
                let [one_name, other_name] = [one, other].map(|it| self.state.name_of(it));
                let text = format!("{one_name} and {other_name} reach each other only through a third node");
                routes.entry((one, other)).or_insert_with(|| [text].into());
            }
        }

        // Releases up to 0.3.0 open no tunnels.
        let is_current =
            |member: NodeId| self.conditions.get(&member).is_some_and(|it| it.troubles.is_some());
        let has_spare_relay = |one: NodeId, other: NodeId| {
            let reaches = |relay: NodeId, end| relay != end && !routes.contains_key(&pair(relay, end));
            let relays = admitted(&self.state)
                .filter(|it| is_current(*it) && reaches(*it, one) && reaches(*it, other));
            one != other
                && is_current(one)
                && is_current(other)
                && (relays.count() >= 2 || planted(Mutant::StopOnlyRelay))
        };

        let advice = "check cluster.advertise, and the firewalls, the MTU and the load of the link";
        let mut findings = Vec::new();
        for ((one, other), texts) in &routes {
            let forbids_stop = !has_spare_relay(*one, *other);
            let found =
                |text: &String| Finding { forbids_stop, ..Finding::problem(MEMBERS, text.clone(), advice) };
            findings.extend(texts.iter().map(found));
        }
        findings
    }

    /// The number of ranges of keys that have no majority of replicas without these partitions.
    fn ranges_without_quorum(&self, copies: usize, is_out: impl Fn(Partition) -> bool) -> usize {
        let size = self.state.size();
        let lacks_quorum = |range: &Partition| {
            2 * replicas_of(size, *range, copies).filter(|it| is_out(*it)).count() >= copies
        };
        size.partitions().filter(lacks_quorum).count()
    }

    /// Members that have not reported have a finding of their own.
    fn incomplete_replicas(&self) -> Option<Finding> {
        let (first, _) = self.conditions.iter().find(|(_, condition)| !condition.incomplete.is_empty())?;
        let incomplete = BTreeSet::from_iter(self.conditions.values().flat_map(|it| &it.incomplete));
        let degraded =
            self.ranges_without_quorum(self.copies.readable(), |replica| incomplete.contains(&replica));

        let advice = "they wait for hints, a rebuild, comparisons or room on a disk; see 'ringwork handoff status' at \
                      the other members, and 'ringwork repair status'";
        if degraded == 0 {
            let text = format!("replicas at {} may still lack writes", self.state.name_of(*first));
            return Some(Finding::warning(DATA, text, advice));
        }
        let size = self.state.size();
        let text = format!(
            "reads are degraded in {degraded} of {size} partitions: most replicas may still lack writes"
        );
        Some(Finding::problem(DATA, text, advice))
    }

    /// These never forbid a stop, because the rollout has to go on.
    fn modules_being_added(&self) -> Vec<Finding> {
        let programs = BTreeMap::from_iter(
            admitted(&self.state).filter_map(|it| Some((it, &self.conditions.get(&it)?.program))),
        );
        let all = BTreeSet::from_iter(programs.values().flat_map(|program| &program.modules));

        let found = |module: &String| {
            let lacks = |member: NodeId| programs.get(&member).is_some_and(|it| !it.modules.contains(module));
            let first = programs.keys().find(|member| lacks(**member))?;
            let is_out = |replica| self.state.holder(replica).is_some_and(lacks);
            let is_problem = self.ranges_without_quorum(self.copies.readable(), is_out) > 0;

            let cost = if is_problem { ", so some of its keys are refused" } else { "" };
            let moves =
                if self.state.pending().next().is_some() { "; moves to it may wait for that" } else { "" };
            let name = self.state.name_of(*first);
            let text = format!("{name} does not run the module {module} yet{cost}{moves}");
            Some(Finding {
                is_problem,
                ..Finding::warning(SETTINGS, text, "finish the deploy, or roll it back")
            })
        };
        all.into_iter()
            .filter(|module| !self.record.program.modules.contains(*module))
            .filter_map(found)
            .collect()
    }

    /// These placements and quorums cannot do better, so they are no obstacles.
    pub(super) fn cost_of_stop(&self) -> Option<String> {
        let of_quorums = self.needing_all_replicas.as_ref().map(|keys| {
            format!(
                "the quorums of {keys} need every replica, so its requests fail or are degraded while a node is stopped"
            )
        });
        of_quorums.into_iter().chain(self.cost_of_placement()).reduce(|one, other| format!("{one}; {other}"))
    }

    fn cost_of_placement(&self) -> Option<String> {
        let size = self.state.size();
        let has_half = |copies: usize, range: Partition| {
            let holders =
                Vec::from_iter(replicas_of(size, range, copies).filter_map(|it| self.state.holder(it)));
            holders
                .iter()
                .copied()
                .find(|one| 2 * holders.iter().filter(|other| *other == one).count() >= copies)
        };
        let mut numbers = [self.copies.readable(), self.fewest_copies].into_iter();
        let holder =
            numbers.find_map(|copies| size.partitions().find_map(|range| has_half(copies, range)))?;

        Some(format!(
            "{} has half or more of the copies of some keys. While such a node is stopped, reads of these keys are \
             degraded, and modules of actors or items refuse them",
            self.state.name_of(holder)
        ))
    }

    /// A raise of the number of copies that is under way, or is about to begin.
    fn raise(&self) -> Option<Finding> {
        let configured = |member| self.conditions.get(&member).map_or(0, |it| it.configured_copies);
        let wanted = self.state.members().map(|(member, _)| configured(member)).min()?;

        // The member that has heard least decides.
        let copies = self.conditions.values().filter_map(|it| it.copies).min().unwrap_or(self.copies);
        let disks = self.conditions.iter().filter_map(|(member, it)| Some((*member, it.disk.as_ref()?)));
        let lack = capacity::obstacle_to_raise(&self.state, disks, copies.written, wanted);
        let next = if copies.step == Step::Done { copies.next(wanted) } else { copies };

        let text = match lack.filter(|_| copies.step == Step::Done) {
            Some(lack) => format!("the number of copies is not raised to {wanted} yet, because {lack}"),
            None if next.step == Step::Done => return None,
            None => format!(
                "the number of copies is being raised from {} to {}, which needs all members",
                next.before, next.written
            ),
        };
        Some(Finding { forbids_stop: true, ..difference(text, false) })
    }

    fn lack_of_copies(&self) -> Option<Finding> {
        let state = &self.state;
        let on_one_node = |copies| {
            state.size().partitions().find(|range| {
                replicas_of(state.size(), *range, copies)
                    .all(|replica| state.holder(replica) == state.holder(*range))
            })
        };
        let holder = state.holder(on_one_node(self.fewest_copies)?)?;

        let advice = match () {
            () if self.copies.readable() == 1 => "raise quorum.n_val".to_owned(),
            () if self.fewest_copies > 1 && state.pending().next().is_some() => {
                "wait until the partitions have moved".to_owned()
            }
            () if on_one_node(self.copies.readable()).is_none() => {
                format!("raise the n_val of the buckets and bucket types that have {}", self.fewest_copies)
            }
            () if admitted(state).count() < state.members().count() => {
                format!("admit the joining nodes with '{PROGRAM} cluster plan' and 'commit'")
            }
            () => "join more nodes".to_owned(),
        };
        let text = format!("{} has the only copies of some keys: {advice}", state.name_of(holder));
        Some(Finding::obstacle(PLACEMENT, text))
    }

    /// Without the record, a node could restart with the wrong program unnoticed. It is made once all members answer.
    fn lack_of_record(&self) -> Option<Finding> {
        let is_due = self.absences.is_empty() && self.conditions.values().any(|it| it.copies.is_none());
        let text = "the cluster is recording its program and its number of copies";
        is_due.then(|| Finding::obstacle(MEMBERS, text.to_owned()))
    }

    fn differences(&self) -> Vec<Finding> {
        let is_raising = self.raise().is_some();
        let copies = self.copies.written;

        let mut findings = Vec::new();
        for (member, condition) in &self.conditions {
            let name = self.state.name_of(*member);
            if let Some(lack) = condition.program.lack_of(&self.record.program) {
                let is_alike = |other: &Condition| other.program == condition.program;
                let who = if !self.absences.is_empty() && self.conditions.values().all(is_alike) {
                    "the cluster ran when all members last answered; start or force-remove those that are down"
                } else {
                    "other members run"
                };
                let text = format!("the program of {name} lacks {lack}, which {who}");
                findings.push(difference(text, !condition.lacks_nothing_needed));
            }
            findings.extend(
                condition.dormant_modules.iter().map(|it| difference(dormant_text(&name, it), false)),
            );

            let configured = condition.configured_copies;
            if configured != copies && !is_raising {
                // Without a record, each member follows its own setting.
                let text = format!(
                    "{name} has quorum.n_val = {configured}, and the cluster keeps {copies} until all members agree"
                );
                findings.push(difference(text, self.record.copies.is_none()));
            }
        }
        findings
    }

    /// Names what has held the stable time back for many rounds.
    pub(super) fn tombstones_held(&self) -> Option<String> {
        let age = match self.tombstones_held_for?.as_secs() {
            seconds @ ..7200 => format!("{seconds} s"),
            seconds => format!("{} hours", seconds / 3600),
        };

        let silent = admitted(&self.state).find_map(|member| {
            let why = match (self.conditions.get(&member), self.absences.get(&member)) {
                (Some(Condition { retention: Some(_), .. }), _) => return None,
                (_, Some(Absence::Down | Absence::Silent)) => "does not answer",
                _ => "runs an earlier release",
            };
            Some(format!("{} {why}", self.state.name_of(member)))
        });
        let busy = self.conditions.iter().find_map(|(member, condition)| {
            Some(format!("at {}, {}", self.state.name_of(*member), condition.holds_tombstones.as_ref()?))
        });

        let why = silent.or(busy).unwrap_or_else(|| {
            "not all replicas have been compared yet. For that, each member must reach all others".to_owned()
        });
        Some(format!("no tombstones have expired for {age}: {why}"))
    }
}

fn difference(text: String, is_problem: bool) -> Finding {
    let advice = "all members need the same program and number of copies; see docs/settings.md";
    Finding { is_problem, ..Finding::warning(SETTINGS, text, advice) }
}

fn check_and_advice(trouble: &Trouble) -> (&'static str, &'static str) {
    match (trouble.part, trouble.effect) {
        (Part::Entities, Effect::WithoutSpare) => (ENTITIES, ""),
        (_, Effect::CatchingUp | Effect::WithoutSpare) => (MEMBERS, ""),
        (Part::Node, Effect::NotServing) => (MEMBERS, "send no requests to it; its log has more"),
        (Part::Node, Effect::KeysRefused) => {
            (MEMBERS, "see 'ringwork handoff status', and the receiver's log")
        }
        (Part::Node, _) => (MEMBERS, "see docs/settings.md, and its log"),
        (Part::Modules, _) => {
            (MEMBERS, "its log has the details; if a deploy has caused it, roll this node back")
        }
        (Part::Network, _) => (MEMBERS, "check cluster.advertise, the firewalls and the MTU"),
        (Part::Disk, _) => (DISKS, "enlarge the disk, or delete data and run 'ringwork compact'"),
        (Part::Entities, _) => (ENTITIES, "your program's 'entities status' shows the groups"),
    }
}

pub(super) fn loss_of(module: &str, partitions: usize) -> String {
    let plural = if partitions == 1 { "" } else { "s" };
    format!("data of {module} is lost on all replicas in {partitions} partition{plural}")
}

/// What one node knows about pending work without asking. The other members report through gossip.
pub(super) struct Progress<'a> {
    pub(super) state: &'a ClusterState,
    pub(super) record: &'a Record,
    /// The members that have not confirmed this state, and are not down.
    pub(super) has_members_behind: bool,
    /// This node has its data, is in a cluster, and knows the features of all members.
    pub(super) is_whole: bool,
    pub(super) is_raising_copies: bool,
    /// A node whose admission needs no operator.
    pub(super) awaited_joiner: Option<NodeId>,
}

impl Progress<'_> {
    /// Whether nothing is pending. Until then, requests may be refused or degraded.
    pub(super) fn is_settled(&self) -> bool {
        let is_repaired = self.is_whole && self.state.unrepaired().next().is_none();
        self.state.is_settled() && is_repaired && !self.has_members_behind && self.unsettled_by().is_none()
    }

    /// What is pending, apart from moves of partitions.
    pub(super) fn unsettled_by(&self) -> Option<String> {
        if let Some((module, ranges)) = self.record.lost.first_key_value() {
            return Some(format!("{}; see '{PROGRAM} doctor'", loss_of(module, ranges.len())));
        }

        // Whoever switches such a node off would leave it a member for ever.
        let is_leaving = |status| matches!(status, Status::Leaving | Status::Exiting);
        let leaver = self.state.members().find(|(_, member)| is_leaving(member.status()));
        if let Some((leaver, _)) =
            leaver.filter(|_| self.state.is_settled() && !planted(Mutant::SettleBeforeDeparture))
        {
            let name = self.state.name_of(leaver);
            return Some(format!(
                "{name} has not left yet; if it is switched off, start it, or see '{PROGRAM} cluster down'"
            ));
        }

        if self.is_raising_copies {
            return Some("the number of copies is being raised, which needs all members".to_owned());
        }

        if let Some(joiner) = self.awaited_joiner {
            return Some(format!(
                "{} waits to be admitted; '{PROGRAM} doctor' says why",
                self.state.name_of(joiner)
            ));
        }

        // The member that they are for only reports that it is behind.
        let is_held_by_hints = self.has_members_behind && self.state.pending().next().is_none();
        let (keeper, partition) = self.state.hinted().next().filter(|_| is_held_by_hints)?;
        let [keeper, holder] = [keeper, self.state.holder(partition)?].map(|it| self.state.name_of(it));
        Some(format!("hints for {holder} wait at {keeper}; see '{PROGRAM} handoff status' there"))
    }
}
