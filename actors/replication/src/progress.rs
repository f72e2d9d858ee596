//! How far the senders on this node have got, and what operators wait for. The senders write this, and any thread reads
//! it.

use super::Replication;
use super::sender::assignments;
use super::status::LinkError;
use ringwork_cluster::context::links::Ticket;
use ringwork_core::ids::Partition;
use ringwork_core::replication::directory::FeedId;
use ringwork_platform::locks::locked;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;

/// The waits that a node remembers for each link and module. One that is forgotten begins anew.
const WAITS_MAX: usize = 256;

/// What an operator waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Goal {
    /// The target has all earlier writes.
    Sent,
    /// All items were compared with the target, and those that differed were sent.
    Compared,
}

/// What is known of one group. It stays true when the group gets another sender.
#[derive(Clone, Copy, Default)]
pub(super) struct GroupProgress {
    /// The target has all changes of this replica before this time.
    pub(super) through_ms: u64,
    /// The latest request for each [`Goal`] that is fulfilled.
    pub(super) sent_for: Ticket,
    pub(super) compared_for: Ticket,
    /// What that comparison has found.
    pub(super) differences: u64,
    pub(super) is_copying: bool,
    /// How often keys were marked without a write. That voids the milestones that were taken before.
    pub(super) setbacks: u64,
}

/// The work of one sender since the node's start.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Activity {
    pub(super) items: u64,
    pub(super) bytes: u64,
    pub(super) differences: u64,
    pub(super) errors: u64,
    pub(super) is_failing: bool,
    pub(super) last_error: Option<LinkError>,
    pub(super) clock_offset_ms: i64,
}

#[derive(Default)]
pub(super) struct FeedProgress {
    pub(super) groups: BTreeMap<Partition, GroupProgress>,
    /// The lowest time of all groups in the cluster, as last heard.
    pub(super) through_ms: u64,
    pub(super) activity: Activity,
    pub(super) comparison_wanted: Ticket,
    /// The partitions whose first comparison has ended, as far as this node has collected that.
    pub(super) partitions_complete: usize,
    /// No more progress than this is stored, so that a target that went back can be recognized.
    pub(super) stored_at_target_ms: u64,
    /// Whether the target has confirmed that this cluster has not gone back.
    pub(super) is_verified: bool,
    /// How the target's definitions and limits differ, as last heard.
    pub(super) definitions: Option<Vec<String>>,
    pub(super) limits: Vec<String>,
    waits: VecDeque<((Goal, u64), Ticket)>,
}

/// What a node says about one link and module.
#[derive(Serialize, Deserialize)]
pub(super) struct FeedReport {
    /// For the groups that it should send.
    pub(super) groups_through_ms: BTreeMap<Partition, u64>,
    /// For all groups.
    pub(super) through_ms: u64,
    pub(super) groups_copying: usize,
    pub(super) marked_keys: usize,
    pub(super) activity: Activity,
}

pub(super) type Report = BTreeMap<FeedId, FeedReport>;

#[derive(Default)]
pub(super) struct Progress(Mutex<BTreeMap<FeedId, FeedProgress>>);

impl Progress {
    pub(super) fn of<T>(&self, feed: FeedId, with: impl FnOnce(&mut FeedProgress) -> T) -> T {
        with(locked(&self.0).entry(feed).or_default())
    }

    pub(super) fn keep_only(&self, feeds: &BTreeSet<FeedId>) {
        locked(&self.0).retain(|feed, _| feeds.contains(feed));
    }
}

impl Replication {
    /// This node's report. `heard_ms` is how far the asking node knows the cluster to be.
    pub(super) fn report(&self, heard_ms: &BTreeMap<FeedId, u64>) -> Report {
        let directory = self.node.link_directory();
        let mut report = Report::new();
        for (module, linked) in directory.links.values().flat_map(|link| &link.modules) {
            let assigned = assignments(&self.node, module);
            let marked_keys = self.node.modules.links.marked_keys(linked.feed);
            let known_ms =
                directory.through_ms(*linked).max(heard_ms.get(&linked.feed).copied().unwrap_or(0));

            let of_feed = self.progress.of(linked.feed, |feed| {
                feed.through_ms = feed.through_ms.max(known_ms);
                let groups = assigned
                    .keys()
                    .map(|group| (*group, feed.groups.get(group).copied().unwrap_or_default()));
                FeedReport {
                    groups_copying: groups.clone().filter(|(_, its)| its.is_copying).count(),
                    groups_through_ms: groups
                        .map(|(group, its)| (group, its.through_ms.max(feed.through_ms)))
                        .collect(),
                    through_ms: feed.through_ms,
                    marked_keys,
                    activity: feed.activity.clone(),
                }
            });
            report.insert(linked.feed, of_feed);
        }
        report
    }

    /// The groups that have reached a goal since this node first heard of `id`, each with its differences. No clock is
    /// involved, and a node that restarts simply begins again.
    pub(super) fn reached(
        &self,
        goal: Goal,
        id: u64,
        module: &str,
        feed: FeedId,
    ) -> Result<BTreeMap<Partition, u64>, String> {
        let module = self.service(module)?.facts().name;
        Ok(self.progress.of(feed, |feed| {
            let known = feed.waits.iter().find_map(|(wait, ticket)| (*wait == (goal, id)).then_some(*ticket));
            let ticket = known.unwrap_or_else(|| {
                let ticket = self.node.ticket();
                feed.waits.push_front(((goal, id), ticket));
                feed.waits.truncate(WAITS_MAX);
                match goal {
                    Goal::Sent => self.node.modules.links.of(module, |links| links.repair_wanted = ticket),
                    Goal::Compared => feed.comparison_wanted = ticket,
                }
                ticket
            });

            let result = |group: &GroupProgress| match goal {
                Goal::Sent => (group.sent_for >= ticket).then_some(0),
                Goal::Compared => (group.compared_for >= ticket).then_some(group.differences),
            };
            feed.groups.iter().filter_map(|(group, its)| Some((*group, result(its)?))).collect()
        }))
    }
}
