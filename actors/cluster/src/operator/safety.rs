//! Asks all members for the facts that the [`verdicts`](super::verdicts) need, and accepts a loss of data.

use super::verdicts::{Absence, Facts, Finding, Progress, SETTINGS, loss_of};
use crate::cluster::administration::AdministrationRefusal;
use crate::context::cluster_record::{self, Record};
use crate::context::completeness::CompletenessState;
use crate::context::condition::{self, Condition};
use crate::context::node_core::NodeCore;
use crate::context::stability::admitted;
use crate::context::{losses, metadata, reachability, troubles};
use futures_util::future::join;
use ringwork_core::cluster::membership::Status;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::NodeId;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::copies::Step;
use ringwork_core::internal::losses::LostRanges;
use ringwork_core::routing::preflist::RingView;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// For this long after a start, a member that seems down may only not have been heard yet.
const MEMBERS_HEARD_WITHIN: Duration = Duration::from_secs(10);

/// After this many rounds without a result, operators are told. That is six hours by default.
const ROUNDS_MISSED_MAX: u32 = 6;

type Conditions = BTreeMap<NodeId, Condition>;

/// Whether any one node may stop now.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct Safety {
    /// True if there is no obstacle.
    pub safe: bool,
    /// Why no node should stop, in words.
    pub obstacles: Vec<String>,
    /// For each module, the partitions whose keys have lost data on all their replicas.
    pub lost: BTreeMap<String, Vec<u16>>,
    /// How members differ from the cluster in their program or their number of copies.
    pub differences: Vec<Difference>,
    /// Why tombstones have not expired for a long time, in words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tombstones_held: Option<String>,
    /// What a stop costs in this cluster even when it is safe, in words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost_of_stop: Option<String>,
}

/// One of [`Safety::differences`].
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Difference {
    /// Whether it needs action now.
    pub is_problem: bool,
    /// What differs, in words.
    pub text: String,
}

impl Safety {
    /// Asks all members.
    pub async fn of(node: &NodeCore) -> Self {
        let mut facts = facts_of(node, survey(node).await);
        let mut findings = facts.findings();
        // Callers poll until there is no obstacle, so the dear check comes last.
        if !findings.iter().any(|finding| finding.forbids_stop) {
            facts.broken_routes = reachability::between_members(node).await;
            findings = facts.findings();
        }

        let obstacles =
            Vec::from_iter(findings.iter().filter(|it| it.forbids_stop).map(|it| it.text.clone()));
        let differences = findings.into_iter().filter(|finding| finding.check == SETTINGS);
        Self {
            safe: obstacles.is_empty(),
            obstacles,
            differences: differences
                .map(|it| Difference { is_problem: it.is_problem, text: it.text })
                .collect(),
            tombstones_held: facts.tombstones_held(),
            cost_of_stop: facts.cost_of_stop(),
            lost: numbered(facts.lost),
        }
    }
}

/// Asks all members, and tries the network between them.
pub async fn examine(node: &NodeCore) -> Vec<Finding> {
    let (conditions, broken_routes) = join(survey(node), reachability::between_members(node)).await;
    Facts { broken_routes, ..facts_of(node, conditions) }.findings()
}

/// The problems that the members know of. It does not try the network, so it can be asked every second.
pub async fn known_problems(node: &NodeCore, within: Duration) -> Vec<Finding> {
    let findings = facts_of(node, condition::survey_within(node, within).await).findings();
    findings.into_iter().filter(|finding| finding.is_problem).collect()
}

fn facts_of(node: &NodeCore, conditions: Conditions) -> Facts {
    let view = node.ring.load_full();
    let absence = |member| match view.availability(member) {
        Availability::Down => Absence::Down,
        Availability::Up if condition::is_of_earlier_release(node, member) => Absence::EarlierRelease,
        _ => Absence::Silent,
    };
    let absent = view.state().members().map(|(member, _)| member).filter(|it| !conditions.contains_key(it));
    let (tombstones_age, interval) = node.modules.times.age_and_interval();

    Facts {
        state: view.state().clone(),
        record: node.record().current(),
        copies: *node.record().copies(),
        fewest_copies: losses::fewest_copies(node),
        needing_all_replicas: node.record().keys_needing_all_replicas(),
        absences: absent.map(|member| (member, absence(member))).collect(),
        broken_routes: Vec::new(),
        lost: all_losses(node, &conditions),
        tombstones_held_for: Some(tombstones_age).filter(|age| *age >= interval * ROUNDS_MISSED_MAX),
        conditions,
    }
}

fn with_progress<T>(node: &NodeCore, view: &RingView, judge: impl FnOnce(&Progress<'_>) -> T) -> T {
    let state = view.state();
    let behind = state.waiting_for(state.stamp());
    let has_data = node.generations.lacking(state, node.id).is_empty() && !node.has_damage();
    let is_in_cluster = !node.is_outside() && !node.is_forming();
    let is_raise_due = node.quorum.n_val > node.copies() && state.members().count() == 1;

    judge(&Progress {
        state,
        record: &node.record().current(),
        has_members_behind: behind.iter().any(|member| view.availability(*member) != Availability::Down),
        is_whole: has_data && is_in_cluster && super::setting_administration::are_features_known(node),
        awaited_joiner: node.automation().and_then(|automation| automation.awaited_joiner(view)),
        is_raising_copies: is_raise_due || node.record().copies().step != Step::Done,
    })
}

/// Whether no transfer, hint or departure is pending. It asks no other node.
pub(super) fn is_settled(node: &NodeCore, view: &RingView) -> bool {
    with_progress(node, view, |progress| progress.is_settled())
}

/// What keeps the cluster from being settled, apart from moves of partitions.
pub fn unsettled_by(node: &NodeCore) -> Option<String> {
    with_progress(node, &node.ring.load(), |progress| progress.unsettled_by())
}

/// Describes the loss of one module.
pub fn loss_text(module: &str, partitions: &[u16]) -> String {
    loss_of(module, partitions.len())
}

fn numbered(lost: LostRanges) -> BTreeMap<String, Vec<u16>> {
    lost.into_iter().map(|(module, ranges)| (module, ranges.iter().map(|range| range.0).collect())).collect()
}

/// The recorded losses, and those that no node has recorded yet.
fn all_losses(node: &NodeCore, conditions: &Conditions) -> LostRanges {
    let missing = conditions.values().flat_map(|condition| condition.missing.iter().cloned()).collect();
    let mut lost = losses::lost_with(node, &missing);
    for (module, ranges) in &node.record().current().lost {
        lost.entry(module.clone()).or_default().extend(ranges);
    }
    lost
}

/// A raise of the number of copies may wait for room, so the disks are asked for if one is due.
async fn survey(node: &NodeCore) -> Conditions {
    match node.quorum.n_val > node.copies_written() {
        true => condition::survey_with_disks(node).await,
        false => condition::survey(node).await,
    }
}

/// This node's part of [`Safety`], for a readiness probe: why it is not back in service since its start. Once it has
/// caught up it stays in service, because the failure of another node must not take it out.
pub async fn obstacle_since_start(node: &NodeCore) -> Option<String> {
    if let Some(why) = sign_of_empty_volume(node) {
        return Some(why);
    }

    // Until then its program has not been accepted, and the next step of an operator would not find it a member.
    if node.automation().is_some() && node.ring.load().state().status(node.id) == Some(Status::Joining) {
        return Some("it waits to be admitted".to_owned());
    }

    let is_in_service = troubles::has_caught_up(node) || cannot_be_helped(node).await;
    if is_in_service { None } else { troubles::obstacle_to_return(node) }
}

/// A node on an empty volume has nothing to catch up on, although the member in whose place it runs is missing.
fn sign_of_empty_volume(node: &NodeCore) -> Option<String> {
    let view = node.ring.load();
    let state = view.state();
    if node.founding.seeks() && state.members().count() == 1 {
        return Some("its other seeds have not answered, and may have the data".to_owned());
    }

    let is_joining = state.status(node.id) == Some(Status::Joining);
    (is_joining && admitted(state).any(|member| state.name_of(member) == node.name)).then(|| {
        format!(
            "it runs in the place of {}, without its data; see '{PROGRAM} cluster force-replace'",
            node.name
        )
    })
}

/// Whether waiting could keep the whole cluster out of service: all nodes have started together, or one stays down.
async fn cannot_be_helped(node: &NodeCore) -> bool {
    let CompletenessState { is_catching_up_waived, are_faults_waived, .. } = &node.completeness;
    let is_waived = || {
        are_faults_waived.load(Ordering::Relaxed)
            && (is_catching_up_waived.load(Ordering::Relaxed) || troubles::has_got_writes(node))
    };
    // A wrong program is only in service for as long as no other one is.
    let is_program_wrong = troubles::is_program_wrong(node);
    if is_waived() && !is_program_wrong {
        return true;
    }

    let view = node.ring.load_full();
    let members = Vec::from_iter(admitted(view.state()));
    let up = members.iter().filter(|member| view.availability(**member) != Availability::Down).count();
    let waited_for = view.state().members().filter(|(_, member)| member.status().is_waited_for()).count();

    // Without a majority in sight it may be this node that is cut off, for example by a wrong setting.
    if 2 * up <= waited_for || node.is_outside() {
        return is_waived();
    }
    let uptime = node.clock.moment();
    // A program that does not work has to stop its rollout, unless no member that runs is in service.
    if up < members.len() && (uptime <= MEMBERS_HEARD_WITHIN || !troubles::is_program_in_doubt(node)) {
        return uptime > MEMBERS_HEARD_WITHIN || is_waived();
    }

    // The probe needs no login, so it must not cause more than a few messages.
    if node.completeness.waiver_asked_in_second.swap(uptime.as_secs(), Ordering::Relaxed) == uptime.as_secs()
    {
        return is_waived();
    }

    let conditions = survey(node).await;
    let all_running = |holds: fn(&Condition) -> bool| {
        let mut running = members.iter().filter(|member| view.availability(**member) != Availability::Down);
        running.all(|member| conditions.get(member).is_some_and(holds))
    };
    is_catching_up_waived
        .fetch_or(all_running(|it| !it.has_caught_up && !it.has_got_writes), Ordering::Relaxed);
    if all_running(|it| !it.has_caught_up) {
        are_faults_waived.store(true, Ordering::Relaxed);
    } else if is_program_wrong && conditions.values().any(|it| it.has_caught_up) {
        are_faults_waived.store(false, Ordering::Relaxed);
    }
    is_waived()
}

/// Serves the lost keys again, with what is left of them. Returns the partitions of each module.
pub async fn accept_loss(node: &NodeCore) -> Result<BTreeMap<String, Vec<u16>>, AdministrationRefusal> {
    metadata::catch_up(node).await;
    let conditions = survey(node).await;
    let lost = all_losses(node, &conditions);
    if lost.is_empty() {
        return Ok(BTreeMap::new());
    }

    // Such a node would record the loss again.
    if let Some((member, _)) = conditions.iter().find(|(_, condition)| !condition.missing.is_empty()) {
        let detail = format!(
            "{} still collects what is left of its data, for which all members must be up. Try again when '{PROGRAM} \
             handoff status' shows no repair there",
            node.name_of(*member)
        );
        return Err(AdministrationRefusal::new("still-rebuilding", detail));
    }

    let accepted = lost.clone();
    let changed = metadata::change(node, move |metadata, at| {
        for (module, mut ranges) in Record::of(metadata).unwrap_or_default().lost {
            ranges.retain(|range| accepted.get(&module).is_none_or(|accepted| !accepted.contains(range)));
            cluster_record::put_lost(metadata, &module, &ranges, at)?;
        }
        Ok(())
    });
    changed.await?;
    tracing::warn!(modules = ?lost.keys(), "an operator has accepted a loss of data");
    Ok(numbered(lost))
}
