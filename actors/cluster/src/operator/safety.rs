//! Whether a node may stop, and what the cluster has lost. Both come from the present answers of all members.

use crate::cluster::administration::AdministrationRefusal;
use crate::cluster::capacity;
use crate::cluster::compatibility::dormant_text;
use crate::context::cluster_record::{self, Record};
use crate::context::condition::{self, Condition};
use crate::context::node_core::NodeCore;
use crate::context::stability::admitted;
use crate::context::{losses, metadata, reachability};
use ringwork_core::cluster::membership::{ClusterState, Status};
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::NodeId;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::copies::Step;
use ringwork_core::internal::losses::{LostRanges, replicas_of};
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
        let conditions = survey(node).await;
        let state = node.ring.load().state().clone();
        let lost = numbered(all_losses(node, &conditions));

        let mut obstacles =
            Vec::from_iter(lost.iter().map(|(module, partitions)| loss_text(module, partitions)));
        obstacles.extend(obstacles_of_members(node, &state, &conditions));
        obstacles.extend(raise(node, &state, &conditions));
        obstacles.extend(lack_of_copies(node, &state));
        obstacles.extend(lack_of_record(&state, &conditions));
        // Callers poll until there is no obstacle, so the dear check comes last.
        if obstacles.is_empty() {
            obstacles.extend(reachability::between_members(node).await.into_iter().map(|route| route.text));
        }

        Self {
            safe: obstacles.is_empty(),
            obstacles,
            lost,
            differences: differences(node, &state, &conditions),
            tombstones_held: tombstones_held(node, &state, &conditions),
        }
    }
}

/// What keeps the cluster from being settled, apart from transfers. It asks no other node.
pub fn unsettled_by(node: &NodeCore) -> Option<String> {
    if let Some((module, partitions)) = numbered(node.record().current().lost.clone()).pop_first() {
        return Some(format!("{}; see '{PROGRAM} doctor'", loss_text(&module, &partitions)));
    }

    // Whoever switches such a node off would leave it a member for ever.
    let state = node.ring.load().state().clone();
    let is_leaving = |status| matches!(status, Status::Leaving | Status::Exiting);
    let leaver = state.members().find(|(_, member)| is_leaving(member.status()));
    if let Some((leaver, _)) = leaver.filter(|_| state.is_settled()) {
        let name = state.name_of(leaver);
        return Some(format!(
            "{name} has not left yet; if it is switched off, start it, or see '{PROGRAM} cluster down'"
        ));
    }

    let is_raise_due = node.quorum.n_val > node.copies() && node.ring.load().state().members().count() == 1;
    let is_raising = is_raise_due || node.record().copies().step != Step::Done;
    is_raising.then(|| "the number of copies is being raised, which needs all members".to_owned())
}

/// Describes the loss of one module.
pub fn loss_text(module: &str, partitions: &[u16]) -> String {
    let plural = if partitions.len() == 1 { "" } else { "s" };
    format!("data of {module} is lost on all replicas in {} partition{plural}", partitions.len())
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

/// Members that do not answer come first, because the others often wait for them.
fn obstacles_of_members(node: &NodeCore, state: &ClusterState, conditions: &Conditions) -> Vec<String> {
    let behind = state.waiting_for(state.stamp());
    let mut obstacles = Vec::new();
    for member in admitted(state).filter(|member| !conditions.contains_key(member)) {
        let why = match node.ring.load().availability(member) {
            Availability::Down => "is down",
            // Of an earlier release there is only its last gossip.
            Availability::Up if condition::is_of_earlier_release(node, member) => {
                if !behind.contains(&member) {
                    continue;
                }
                "is catching up"
            }
            _ => "does not answer",
        };
        obstacles.push(format!("{} {why}", state.name_of(member)));
    }

    for (member, condition) in admitted(state).filter_map(|member| Some((member, conditions.get(&member)?))) {
        obstacles
            .extend(condition.obstacles.iter().map(|why| format!("at {}, {why}", state.name_of(member))));
    }
    obstacles
}

/// Names what has held the stable time back for many rounds.
fn tombstones_held(node: &NodeCore, state: &ClusterState, conditions: &Conditions) -> Option<String> {
    let (age, interval) = node.modules.times.age_and_interval();
    if age < interval * ROUNDS_MISSED_MAX {
        return None;
    }

    let silent = admitted(state).find_map(|member| {
        let why = match conditions.get(&member) {
            Some(Condition { retention: Some(_), .. }) => return None,
            None if !condition::is_of_earlier_release(node, member) => "does not answer",
            _ => "runs an earlier release",
        };
        Some(format!("{} {why}", state.name_of(member)))
    });
    let busy = conditions.iter().find_map(|(member, condition)| {
        Some(format!("at {}, {}", state.name_of(*member), condition.holds_tombstones.as_ref()?))
    });

    let why = silent.or(busy).unwrap_or_else(|| {
        "not all replicas have been compared yet. For that, each member must reach all others".to_owned()
    });
    let age = match age.as_secs() {
        seconds @ ..7200 => format!("{seconds} s"),
        seconds => format!("{} hours", seconds / 3600),
    };
    Some(format!("no tombstones have expired for {age}: {why}"))
}

/// A raise of the number of copies may wait for room, so the disks are asked for if one is due.
async fn survey(node: &NodeCore) -> Conditions {
    match node.quorum.n_val > node.copies_written() {
        true => condition::survey_with_disks(node).await,
        false => condition::survey(node).await,
    }
}

/// Describes a raise of the number of copies that is under way, or is about to begin.
fn raise(node: &NodeCore, state: &ClusterState, conditions: &Conditions) -> Option<String> {
    let configured = |member| conditions.get(&member).map_or(0, |condition| condition.configured_copies);
    let wanted = state.members().map(|(member, _)| configured(member)).min()?;

    // The member that has heard least decides.
    let copies =
        conditions.values().filter_map(|condition| condition.copies).min().unwrap_or(*node.record().copies());
    let disks = conditions.iter().filter_map(|(member, condition)| Some((*member, condition.disk.as_ref()?)));
    let lack = capacity::obstacle_to_raise(state, disks, copies.written, wanted);
    if let Some(lack) = lack.filter(|_| copies.step == Step::Done) {
        return Some(format!("the number of copies is not raised to {wanted} yet, because {lack}"));
    }

    let copies = if copies.step == Step::Done { copies.next(wanted) } else { copies };
    (copies.step != Step::Done).then(|| {
        format!(
            "the number of copies is being raised from {} to {}, which needs all members",
            copies.before, copies.written
        )
    })
}

/// Without the record, a node could restart with the wrong program unnoticed. It is made once all members answer.
fn lack_of_record(state: &ClusterState, conditions: &Conditions) -> Option<String> {
    let is_due =
        conditions.len() == state.members().count() && conditions.values().any(|it| it.copies.is_none());
    is_due.then(|| "the cluster is recording its program and its number of copies".to_owned())
}

fn lack_of_copies(node: &NodeCore, state: &ClusterState) -> Option<String> {
    let is_on_one_node = |range| {
        replicas_of(state.size(), range, node.copies())
            .all(|replica| state.holder(replica) == state.holder(range))
    };
    let range = state.size().partitions().find(|range| is_on_one_node(*range))?;

    let advice = match () {
        () if node.copies() == 1 => "raise quorum.n_val".to_owned(),
        () if state.pending().next().is_some() => "wait until the partitions have moved".to_owned(),
        () if admitted(state).count() < state.members().count() => {
            format!("admit the joining nodes with '{PROGRAM} cluster plan' and 'commit'")
        }
        () => "join more nodes".to_owned(),
    };
    Some(format!("{} has the only copies of some keys: {advice}", state.name_of(state.holder(range)?)))
}

fn differences(node: &NodeCore, state: &ClusterState, conditions: &Conditions) -> Vec<Difference> {
    let record = node.record().current();
    let raise = raise(node, state, conditions);
    let copies = node.copies_written();

    let mut found = Vec::new();
    for (member, condition) in conditions {
        let name = state.name_of(*member);
        if let Some(lack) = condition.program.lack_of(&record.program) {
            found.push((true, format!("the program of {name} lacks {lack}, which other members run")));
        }
        found.extend(condition.dormant_modules.iter().map(|module| (false, dormant_text(&name, module))));

        let configured = condition.configured_copies;
        if configured != copies && raise.is_none() {
            // Without a record, each member follows its own setting.
            let text = format!(
                "{name} has quorum.n_val = {configured}, and the cluster keeps {copies} until all members agree"
            );
            found.push((record.copies.is_none(), text));
        }
    }
    found.extend(raise.map(|text| (false, text)));
    found.into_iter().map(|(is_problem, text)| Difference { is_problem, text }).collect()
}

/// This node's part of [`Safety`], for a readiness probe: why it is not back in service since its start. Once it has
/// caught up it stays in service, because the failure of another node must not take it out.
pub async fn obstacle_since_start(node: &NodeCore) -> Option<String> {
    if let Some(why) = sign_of_empty_volume(node) {
        return Some(why);
    }

    let is_in_service = condition::has_caught_up(node) || cannot_be_helped(node).await;
    if is_in_service { None } else { condition::backlog(node) }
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
    let has_started_with_all = &node.completeness.is_catching_up_waived;
    if has_started_with_all.load(Ordering::Relaxed) {
        return true;
    }

    let view = node.ring.load_full();
    let members = Vec::from_iter(admitted(view.state()));
    let up = members.iter().filter(|member| view.availability(**member) != Availability::Down).count();
    let waited_for = view.state().members().filter(|(_, member)| member.status().is_waited_for()).count();

    // Without a majority in sight it may be this node that is cut off, for example by a wrong setting.
    if 2 * up <= waited_for || node.is_outside() {
        return false;
    }
    let uptime = node.clock.moment();
    if up < members.len() {
        return uptime > MEMBERS_HEARD_WITHIN;
    }

    // The probe needs no login, so it must not cause more than a few messages.
    if node.completeness.waiver_asked_in_second.swap(uptime.as_secs(), Ordering::Relaxed) == uptime.as_secs()
    {
        return false;
    }
    let conditions = survey(node).await;
    let are_all_behind =
        members.iter().all(|member| conditions.get(member).is_some_and(|condition| !condition.has_caught_up));
    has_started_with_all.fetch_or(are_all_behind, Ordering::Relaxed);
    are_all_behind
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
