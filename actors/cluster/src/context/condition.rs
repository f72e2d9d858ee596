//! What a member says about itself when it is asked: its setup, and what it still has to catch up on. Unlike gossip,
//! the answer is of this moment, and shows that the member is alive.

use crate::context::cluster_record::{Program, Retention};
use crate::context::draining::Intent;
use crate::context::losses::missing_here;
use crate::context::node_core::NodeCore;
use crate::context::stability;
use crate::context::troubles::{self, Trouble};
use futures_util::future::join_all;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::automation::Observation;
use ringwork_core::internal::capacity::DiskReport;
use ringwork_core::internal::copies::{Copies, Step};
use ringwork_core::internal::features::CLUSTER_RECORD;
use ringwork_core::internal::losses::Missing;
use ringwork_core::wire::codec;
use ringwork_platform::locks::locked;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The name under which nodes answer. No module can have it.
const SERVICE: &str = "\0condition";
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// Nodes send it as JSON, so that it can gain fields.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Condition {
    pub(crate) configured_copies: usize,
    /// As its record has them.
    pub(crate) copies: Option<Copies>,
    /// The stamp of the cluster state in which it has completed the present step of a raise, if it has.
    pub(crate) step_completed_in: Option<u64>,
    pub(crate) program: Program,
    /// `None` for releases up to 0.3.0.
    pub(crate) retention: Option<Retention>,
    /// Why it holds the stable time back.
    pub(crate) holds_tombstones: Option<String>,
    /// Whether it has writes that it keeps for other members, or has yet to merge.
    pub(crate) has_hints: bool,
    pub(crate) dormant_modules: BTreeSet<String>,
    pub(crate) missing: Vec<(Partition, Missing)>,
    /// Why no other node should stop now. It is all that releases up to 0.3.0 send and read of the troubles.
    pub(crate) obstacles: Vec<String>,
    /// `None` for releases up to 0.3.0.
    pub(crate) troubles: Option<Vec<Trouble>>,
    /// See [`troubles::lastingly_incomplete`].
    pub(crate) incomplete: BTreeSet<Partition>,
    /// See [`troubles::tunnelled`].
    pub(crate) tunnelled: Vec<NodeId>,
    /// See [`troubles::route_faults`].
    pub(crate) route_faults: Vec<(NodeId, bool, String)>,
    /// Whether its program lacks nothing of the cluster's, except on purpose.
    pub(crate) lacks_nothing_needed: bool,
    /// See [`troubles::has_caught_up`].
    pub(crate) has_caught_up: bool,
    /// See [`troubles::has_got_writes`].
    pub(crate) has_got_writes: bool,
    /// Whether somebody is about to stop it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stop_intent: Option<Intent>,
    /// `None` without `cluster.automatic`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) automation: Option<Observation>,
    /// Only if it was asked for, because it is large.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) disk: Option<DiskReport>,
}

impl Condition {
    fn of(node: &NodeCore, with_disk: bool) -> Self {
        let own = &node.record().own;
        let copies = node.record().current().copies;

        let troubles = troubles::of(node);
        let obstacles =
            troubles.iter().filter(|it| it.effect.forbids_stop()).map(|it| it.text.clone()).collect();

        Self {
            configured_copies: own.copies,
            copies,
            step_completed_in: copies.and_then(|copies| step_completed_in(node, copies)),
            program: own.program.clone(),
            retention: Some(own.retention.clone()),
            holds_tombstones: stability::obstacle(node).map(str::to_owned),
            has_hints: stability::has_hints(node),
            dormant_modules: own.dormant_modules.clone(),
            missing: missing_here(node).into_iter().collect(),
            obstacles,
            troubles: Some(troubles),
            incomplete: troubles::lastingly_incomplete(node),
            tunnelled: troubles::tunnelled(node),
            route_faults: troubles::route_faults(node),
            lacks_nothing_needed: troubles::unintended_lack(node).is_none(),
            has_caught_up: troubles::has_caught_up(node),
            has_got_writes: troubles::has_got_writes(node),
            stop_intent: node.modules.draining.intent(node.clock.moment()),
            automation: node.automation().map(|automation| automation.observe(node)),
            disk: with_disk.then(|| node.disk_report()).flatten(),
        }
    }
}

fn step_completed_in(node: &NodeCore, copies: Copies) -> Option<u64> {
    let state = node.ring.load().state().clone();
    let is_filled = |partition: Partition| {
        let ownership = state.ownership()[usize::from(partition.0)];
        locked(&node.record().filled).get(&partition) == Some(&(copies.written, ownership))
    };

    let is_completed = match copies.step {
        // A rebuild that has begun earlier fetches too little.
        Step::Writing => !node.record().has_earlier_writes() && node.handoff.snapshot().repairing.is_empty(),
        Step::Filling => state.pending().next().is_none() && state.held_by(node.id).all(is_filled),
        Step::Reading => !node.record().has_earlier_writes(),
        Step::Done => true,
    };
    is_completed.then(|| state.stamp())
}

/// Whether it is known that a member cannot be asked for its condition.
pub fn is_of_earlier_release(node: &NodeCore, member: NodeId) -> bool {
    node.metadata.current().said(member).is_some_and(|said| !said.features.contains(CLUSTER_RECORD))
}

/// Answers the other members from now on.
pub fn serve(node: &Arc<NodeCore>) {
    let weak = Arc::downgrade(node);
    node.calls.answer(SERVICE, move |question, answer| {
        // Releases up to 0.3.0 ask with an empty question, and do not read ours.
        let with_disk = codec::decode(&question).unwrap_or(false);
        let json =
            weak.upgrade().and_then(|node| serde_json::to_string(&Condition::of(&node, with_disk)).ok());
        json.and_then(|json| codec::encode(&json).ok()).map(answer);
    });
}

/// The conditions of the members that answer, this node included.
pub(crate) async fn survey(node: &NodeCore) -> BTreeMap<NodeId, Condition> {
    ask_members(node, false, ANSWER_WITHIN).await
}

/// The same for a caller that cannot wait as long.
pub(crate) async fn survey_within(node: &NodeCore, within: Duration) -> BTreeMap<NodeId, Condition> {
    ask_members(node, false, within).await
}

/// A member that may have acknowledged writes which no read finds now: it does not answer, or has hints. Members that
/// are marked as down do not count.
pub async fn member_with_hidden_writes(node: &NodeCore) -> Option<Arc<str>> {
    let conditions = survey(node).await;
    let may_hide = |member: &NodeId| conditions.get(member).is_none_or(|condition| condition.has_hints);

    let view = node.ring.load();
    let waited_for = view.state().members().filter(|(_, member)| member.status().is_waited_for());
    waited_for.map(|(member, _)| member).find(may_hide).map(|member| view.name(member))
}

/// [`survey`] with their disks.
pub(crate) async fn survey_with_disks(node: &NodeCore) -> BTreeMap<NodeId, Condition> {
    ask_members(node, true, ANSWER_WITHIN).await
}

async fn ask_members(node: &NodeCore, with_disk: bool, within: Duration) -> BTreeMap<NodeId, Condition> {
    let view = node.ring.load_full();
    let members = view.state().members().map(|(member, _)| member);
    let asked = members.filter(|member| {
        view.availability(*member) != Availability::Down && !is_of_earlier_release(node, *member)
    });

    let ask = async |member| {
        let json: String = node.ask_node(member, SERVICE, &with_disk, within).await.ok()?;
        Some((member, serde_json::from_str(&json).ok()?))
    };
    join_all(asked.map(&ask)).await.into_iter().flatten().collect()
}
