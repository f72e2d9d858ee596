//! The settings and the status of automatic membership on this node. `cluster::automation` acts on them.

use crate::context::losses;
use crate::context::node_core::NodeCore;
use crate::context::run_time_settings::RunTimeSetting;
use ringwork_core::cluster::membership::Status;
use ringwork_core::cluster::metadata::Family;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::{Boot, NodeId};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::automation::{Observation, Policy, Presence, Step};
use ringwork_core::limits::NODE_NAME_BYTES_MAX;
use ringwork_core::routing::preflist::RingView;
use ringwork_platform::locks::locked;
use ringwork_platform::telemetry::Counter;
use ringwork_platform::time::Moment;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

/// The run-time setting that pauses the automation.
pub const AUTOMATIC: &str = "cluster.automatic";
/// The run-time setting with the names of the nodes that must not be members.
pub const EXCLUDED: &str = "cluster.excluded";
/// Its value if there are none.
pub const NOBODY: &str = "none";
const EXCLUDED_MAX: usize = 256;
const ACTIONS_KEPT: usize = 20;
/// A node that waits for a cluster asks its seeds more often than this.
const CANDIDATE_COUNTS_FOR: Duration = Duration::from_secs(30);
/// The pause before a step that did not fit on the disks is planned again.
const UNFIT_FOR: Duration = Duration::from_secs(15);

/// The settings of automatic membership.
#[derive(Clone, Copy, Debug)]
pub struct AutomationOptions {
    /// The number of nodes with which a new cluster forms.
    pub expected_nodes: usize,
    /// How long a member must be down before it is removed. `None` is never.
    pub remove_after: Option<Duration>,
}

/// What the automation has done on one node since its start, and what it waits for.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AutomationStatus {
    /// Whether an operator has paused it.
    pub is_paused: bool,
    /// Whether members that stay down are removed.
    pub removes_members: bool,
    /// Why it does not act now. Null if there is nothing to do, or another member acts.
    pub waits_because: Option<String>,
    /// Its last actions, the oldest first, each with its time in milliseconds since 1970.
    pub actions: Vec<(u64, String)>,
}

/// The member as which a node with an empty volume goes on.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Predecessor {
    /// Its id.
    pub node: NodeId,
    /// The last of its starts that the cluster knows.
    pub boot: Boot,
}

/// The state of the automation on a node that has it.
pub struct Automation {
    pub(crate) options: AutomationOptions,
    status: Mutex<AutomationStatus>,
    excluded: Mutex<BTreeSet<String>>,
    presence: Mutex<Presence>,
    /// The nodes that have asked to join while this one was in no cluster, and when they last did.
    candidates: Mutex<BTreeMap<NodeId, Moment>>,
    /// The last node that was refused because of [`EXCLUDED`], and when.
    refused: Mutex<Option<(String, Moment)>>,
    is_formed: AtomicBool,
    /// When this run of the node has seen that it leaves by plan. Its final state no longer shows that.
    pub(crate) leaving_since: Mutex<Option<Moment>>,
    /// The steps for which the disks have had no room, each with the reason and the time.
    unfit: Mutex<Vec<(Step, String, Moment)>>,
    pub(crate) predecessor: OnceLock<Predecessor>,
    /// Whether this run of the node has been told that a running member has its name.
    pub(crate) has_namesake: AtomicBool,
    /// The number of its actions.
    pub actions: Counter,
}

impl Automation {
    /// Gives a starting node the automation. Returns the run-time settings that control it.
    pub fn install(node: &NodeCore, options: AutomationOptions) -> Vec<RunTimeSetting> {
        let status =
            AutomationStatus { removes_members: options.remove_after.is_some(), ..Default::default() };
        let automation = node.founding.automation.get_or_init(|| {
            Arc::new(Self {
                options,
                status: Mutex::new(status),
                excluded: Mutex::default(),
                presence: Mutex::default(),
                candidates: Mutex::default(),
                refused: Mutex::default(),
                is_formed: AtomicBool::new(false),
                leaving_since: Mutex::default(),
                unfit: Mutex::default(),
                predecessor: OnceLock::new(),
                has_namesake: AtomicBool::new(false),
                actions: Counter::default(),
            })
        });
        vec![automation.clone().pause_setting(), automation.clone().exclusion_setting()]
    }

    fn pause_setting(self: Arc<Self>) -> RunTimeSetting {
        let read = |text: &str| text.parse::<bool>().map_err(|_| "it takes true or false".to_owned());
        RunTimeSetting {
            key: AUTOMATIC.to_owned(),
            family: Family::Settings,
            takes: "true, or false to pause the automation".to_owned(),
            configured: true.to_string(),
            check: Box::new(move |text| read(text).map(drop)),
            apply: Box::new(move |text| read(text).map(|is_on| locked(&self.status).is_paused = !is_on)),
        }
    }

    fn exclusion_setting(self: Arc<Self>) -> RunTimeSetting {
        RunTimeSetting {
            key: EXCLUDED.to_owned(),
            family: Family::Settings,
            takes: format!("the names of nodes that are to leave, with commas between; or {NOBODY}"),
            configured: NOBODY.to_owned(),
            check: Box::new(|text| parse_names(text).map(drop)),
            apply: Box::new(move |text| parse_names(text).map(|names| *locked(&self.excluded) = names)),
        }
    }

    /// For operators.
    pub fn status(&self) -> AutomationStatus {
        locked(&self.status).clone()
    }

    /// The member as which this node is to start again, once it has stopped.
    pub fn predecessor(&self) -> Option<Predecessor> {
        self.predecessor.get().copied()
    }

    /// Whether this run of the node hands over its data, or has done so. It is not ready then.
    pub fn has_begun_to_leave(&self) -> bool {
        locked(&self.leaving_since).is_some()
    }

    pub(crate) fn is_excluded(&self, name: &str) -> bool {
        locked(&self.excluded).contains(name)
    }

    pub(crate) fn note_refused(&self, name: &str, now: Moment) {
        let mut refused = locked(&self.refused);
        // Two such nodes must not take turns in the log.
        if refused.as_ref().is_none_or(|(known, at)| known == name || now >= *at + CANDIDATE_COUNTS_FOR) {
            *refused = Some((name.to_owned(), now));
        }
    }

    /// Says so if a node that has left runs again, and waits in vain.
    pub(crate) fn excluded_joiner(&self, now: Moment) -> Option<String> {
        let (name, at) = locked(&self.refused).clone()?;
        (now < at + CANDIDATE_COUNTS_FOR && self.is_excluded(&name)).then(|| {
            format!(
                "{name} asks to join, but is in {EXCLUDED}. Stop it, or name it with all members in '{PROGRAM} \
                 cluster keep'"
            )
        })
    }

    /// A node that has asked to join, and that the automation is going to admit.
    pub(crate) fn awaited_joiner(&self, view: &RingView) -> Option<NodeId> {
        let mut joiners = view.state().members().filter(|(_, member)| member.status() == Status::Joining);
        let (joiner, _) = joiners.find(|(joiner, _)| view.availability(*joiner) == Availability::Up)?;
        (!locked(&self.status).is_paused).then_some(joiner)
    }

    pub(crate) fn policy(&self, node: &NodeCore) -> Policy {
        Policy {
            expected_nodes: self.options.expected_nodes,
            remove_after: self.options.remove_after,
            excluded: locked(&self.excluded).clone(),
            copies: node.copies(),
            fewest_copies: losses::fewest_copies(node),
        }
    }

    /// What this node knows now.
    pub(crate) fn observe(&self, node: &NodeCore) -> Observation {
        let view = node.ring.load();
        let now = node.clock.moment();
        let (groups_working, groups) =
            node.entity_hooks().map(|hooks| hooks.replicas.working_groups()).unwrap_or_default();

        let mut presence = locked(&self.presence);
        let is_down = |member| member != node.id && view.availability(member) == Availability::Down;
        presence.update(view.state(), is_down, now);

        Observation {
            is_paused: locked(&self.status).is_paused,
            stamp: view.state().stamp(),
            down_for: presence.durations(true, now),
            up_for: presence.durations(false, now),
            missing: losses::missing_here(node).into_keys().collect(),
            groups,
            groups_working,
            lacks_room: node.lacks_room(),
        }
    }

    pub(crate) fn note_unfit(&self, step: Step, reason: String, now: Moment) {
        locked(&self.unfit).push((step, reason, now));
    }

    /// The steps that are not planned again yet.
    pub(crate) fn unfit(&self, now: Moment) -> Vec<(Step, String)> {
        let mut unfit = locked(&self.unfit);
        // All expire together, so that the steps that are preferred do not take each other's turn for ever.
        if unfit.last().is_some_and(|(.., at)| now >= *at + UNFIT_FOR) {
            unfit.clear();
        }
        unfit.iter().map(|(step, reason, _)| (step.clone(), reason.clone())).collect()
    }

    /// Logs the reason if it is new, apart from the sizes in it.
    pub(crate) fn note_wait(&self, reason: Option<String>) {
        let before = std::mem::replace(&mut locked(&self.status).waits_because, reason.clone());
        let is_size = |word: &str| word.contains('.') && word.parse::<f64>().is_ok();
        let words = |text: &String| String::from_iter(text.split(' ').filter(|word| !is_size(word)));
        if let Some(reason) = reason.filter(|reason| before.as_ref().map(words) != Some(words(reason))) {
            tracing::info!("the automation waits: {reason}");
        }
    }

    pub(crate) fn note_action(&self, now_ms: u64, action: String) {
        tracing::warn!("the automation has {action}");
        self.actions.increment();

        let mut status = locked(&self.status);
        status.waits_because = None;
        if status.actions.len() == ACTIONS_KEPT {
            status.actions.remove(0);
        }
        status.actions.push((now_ms, action));
    }

    pub(crate) fn note_candidate(&self, candidate: NodeId, now: Moment) {
        let mut candidates = locked(&self.candidates);
        candidates.retain(|_, asked| now < *asked + CANDIDATE_COUNTS_FOR);
        if candidates.len() < self.options.expected_nodes || candidates.contains_key(&candidate) {
            candidates.insert(candidate, now);
        }
    }

    /// How many nodes wait for a cluster to be created, this one included.
    pub(crate) fn candidates(&self, now: Moment) -> usize {
        1 + locked(&self.candidates).values().filter(|asked| now < **asked + CANDIDATE_COUNTS_FOR).count()
    }
}

/// Reads a value of [`EXCLUDED`].
pub fn parse_names(text: &str) -> Result<BTreeSet<String>, String> {
    let names = text.split(',').map(str::trim).filter(|_| text.trim() != NOBODY);
    let names = BTreeSet::from_iter(names.map(str::to_owned));

    let is_name = |name: &String| {
        (1..=NODE_NAME_BYTES_MAX).contains(&name.len()) && !name.contains(|c: char| c.is_whitespace())
    };
    if names.len() > EXCLUDED_MAX || !names.iter().all(is_name) {
        return Err(format!("it takes up to {EXCLUDED_MAX} names of nodes with commas between, or {NOBODY}"));
    }
    Ok(names)
}

impl NodeCore {
    /// `None` without `cluster.automatic`.
    #[doc(hidden)]
    pub fn automation(&self) -> Option<&Arc<Automation>> {
        self.founding.automation.get()
    }

    /// Whether the cluster waits for its expected nodes. It serves no requests until then, because all copies would
    /// be on one node.
    #[doc(hidden)]
    #[inline]
    pub fn is_forming(&self) -> bool {
        let Some(automation) = self.automation() else { return false };
        if automation.is_formed.load(Ordering::Relaxed) {
            return false;
        }

        let is_forming = self.ring.load().state().is_forming(automation.options.expected_nodes);
        automation.is_formed.store(!is_forming, Ordering::Relaxed);
        is_forming
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excluded_names_are_read_as_people_write_them() {
        assert_eq!(parse_names(" n4, n5 ,n4"), Ok(["n4", "n5"].map(str::to_owned).into()));
        assert_eq!(parse_names("none"), Ok(BTreeSet::new()));

        let too_many = Vec::from_iter((0..=EXCLUDED_MAX).map(|number| format!("n{number}"))).join(",");
        for text in ["", "n4,,n5", "n4 n5", &too_many] {
            assert!(parse_names(text).is_err(), "{text}");
        }
    }
}
