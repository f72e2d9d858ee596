//! Sends one module over one link, for the groups whose first replica is on this node. It works in rounds, so that the
//! changes of many partitions share a request. This module decides which groups take part in a round, and when it
//! begins.

use super::contact::{Contact, SenderRecord};
use super::peer::Peer;
use super::progress::FeedProgress;
use super::protocol::ROWS_MAX;
use super::refused::Refused;
use super::status::LinkError;
use super::stream::{Outdated, Resend};
use super::{Render, Replication, expiry_of};
use futures_util::future::join_all;
use ringwork_cluster::context::links::{MarkCount, Ticket};
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_cluster::partition::linked::{LinkedService, ModuleFacts};
use ringwork_cluster::partition::vnode::link_feed::{FeedName, LinkTask};
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::{Generation, Partition};
use ringwork_core::internal::backoff::Backoff;
use ringwork_core::knobs;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::replication::comparison::{Comparison, Skipping};
use ringwork_core::replication::directory::LinkedModule;
use ringwork_core::routing::preflist::RingView;
use ringwork_platform::time::Moment;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

const ROUND_EVERY: Duration = Duration::from_millis(250);
/// The pause doubles each time that all URLs have failed.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How long a first replica may be down before the next one compares and sends its keys.
const TAKE_OVER_AFTER_SECONDS: usize = 60;
const REQUESTS_IN_FLIGHT_MAX: usize = 4;
/// The pages of comparisons in one round. With more, changes would wait longer.
const PAGES_MAX: usize = 8;

/// The replica that should send a group.
#[derive(Clone, Copy)]
pub(super) struct Assignment {
    pub(super) partition: Partition,
    ownership: Ownership,
    /// Whether at least half of the replicas are up. If not, writes can succeed without any of those that are.
    half_are_up: bool,
}

/// The replicas of a group that are not down, in their order.
pub(super) fn replicas_up(
    view: &RingView,
    module: &str,
    group: Partition,
    replicas: usize,
) -> impl Iterator<Item = (Partition, Ownership)> {
    let all = (0..replicas).map(move |step| view.size().clockwise(group, step));
    let all = all.filter_map(|partition| Some((partition, view.ownership(partition)?)));
    all.filter(|(_, ownership)| view.can_be_asked(module, ownership.holder))
}

/// The groups of which this node has the first replica that is not down.
pub(super) fn assignments(node: &NodeCore, module: &str) -> BTreeMap<Partition, Assignment> {
    let view = node.ring.load();
    let replicas = node.copies();
    let assign = |group| {
        let mut up = replicas_up(&view, module, group, replicas);
        let (partition, ownership) = up.next().filter(|(_, ownership)| ownership.holder == node.id)?;
        Some((group, Assignment { partition, ownership, half_are_up: 2 * (1 + up.count()) >= replicas }))
    };
    view.size().partitions().filter_map(assign).collect()
}

/// The pause of a group after the target has refused it.
pub(super) struct Retry {
    at: Moment,
    pause: Duration,
    why: String,
}

/// What a sender knows of the feed of a group.
pub(super) struct Group {
    service: Arc<dyn LinkedService>,
    pub(super) name: FeedName,
    pub(super) assignment: Assignment,
    assigned_at: Moment,
    pub(super) run: MarkCount,
    pub(super) generation: Generation,
    pub(super) comparison: Comparison,
    pub(super) skipping: Skipping,
    /// The request of an operator for which the comparison runs, and what it has found.
    pub(super) compares_for: Ticket,
    pub(super) differences: u64,
    /// Set while jobs wait for the answer of another replica.
    pub(super) jobs_wait_since: Option<Moment>,
    pub(super) retry: Option<Retry>,
    pub(super) resend: Resend,
    /// Groups take turns with their pages.
    paged_at: Ticket,
    /// Only for a planted fault.
    pub(super) old_items: Option<Rc<Snapshot>>,
}

impl Drop for Group {
    /// Only a stored feed outlasts its sender.
    fn drop(&mut self) {
        if self.name.group != self.assignment.partition || self.service.facts().is_in_memory {
            self.service.tell(self.assignment.partition, LinkTask::End(self.name.id, self.name.group));
        }
    }
}

/// What the target has once a round has sent all marked keys of a group.
#[derive(Clone, Copy)]
pub(super) struct Milestone {
    through_ms: u64,
    repaired_for: Ticket,
    setbacks: u64,
}

pub(super) struct Sender {
    pub(super) link_name: String,
    pub(super) peer: Rc<Peer>,
    pub(super) service: Arc<dyn LinkedService>,
    pub(super) facts: ModuleFacts,
    pub(super) linked: LinkedModule,
    /// Set for a stream.
    pub(super) render: RefCell<Option<Render>>,
    /// The metadata that was last checked, and that `render` uses.
    metadata: RefCell<Weak<Metadata>>,
    pub(super) contact: RefCell<Contact>,
    /// `None` until it is read from the store.
    pub(super) record: RefCell<Option<SenderRecord>>,
    pub(super) refused: RefCell<Refused>,
    pub(super) outdated: RefCell<Outdated>,
    /// A failure in this round that concerns only one group.
    pub(super) problem: Cell<Option<String>>,
    /// Whether the next round begins at once: this one has advanced a copy, a resend or a requested comparison.
    pub(super) skips_pause: Cell<bool>,
}

impl Sender {
    pub(super) fn new(
        link_name: &str,
        peer: Rc<Peer>,
        service: Arc<dyn LinkedService>,
        linked: LinkedModule,
    ) -> Self {
        let facts = service.facts();
        let (render, metadata, contact, record, refused, outdated, problem, skips_pause) = Default::default();
        Self {
            link_name: link_name.to_owned(),
            peer,
            service,
            facts,
            linked,
            render,
            metadata,
            contact,
            record,
            refused,
            outdated,
            problem,
            skips_pause,
        }
    }

    pub(super) fn replication(&self) -> &Replication {
        &self.peer.replication
    }

    pub(super) fn node(&self) -> &NodeCore {
        &self.replication().node
    }

    pub(super) fn is_stream(&self) -> bool {
        self.peer.link.target.is_none()
    }

    pub(super) fn progress<T>(&self, with: impl FnOnce(&mut FeedProgress) -> T) -> T {
        self.replication().progress.of(self.linked.feed, with)
    }

    /// Runs until it is dropped.
    pub(super) async fn run(self) {
        let node = self.node();
        let mut groups = BTreeMap::new();
        let mut failures = 0;
        loop {
            let next_round = node.clock.moment() + node.ticker.until_next(ROUND_EVERY);
            self.assign(&mut groups);
            let outcome = self.round(&mut groups).await;

            failures = if outcome.is_ok() { 0 } else { failures + 1 };
            let problem = outcome.err().or(self.problem.take()).or_else(|| self.refused.borrow().describe());
            self.note(problem.or_else(|| self.replication().check_repair().err()));

            let skips_pause = self.skips_pause.take();
            if failures > 0 {
                // The pause grows only after each URL has failed, so one dead URL does not delay the others.
                self.contact.borrow_mut().break_off();
                let doublings = (failures / self.peer.link.endpoint.urls.len().max(1)).min(8);
                tokio::time::sleep(Backoff::new(ROUND_EVERY, PAUSE_MAX).after(doublings as u32)).await;
            } else if !skips_pause {
                tokio::time::sleep(next_round.saturating_sub(node.clock.moment())).await;
            }
        }
    }

    fn note(&self, error: Option<String>) {
        let node = self.node();
        let was_failing = self.progress(|feed| {
            let activity = &mut feed.activity;
            activity.clock_offset_ms = self.peer.clock_offset_ms.get();
            if let Some(message) = &error {
                let message = message.chars().take(1000).collect();
                activity.errors += 1;
                activity.last_error =
                    Some(LinkError { at_ms: node.clock.wall_ms(), node: node.name.clone(), message });
            }
            std::mem::replace(&mut activity.is_failing, error.is_some())
        });

        let link = self.link_name.as_str();
        match error {
            Some(error) if !was_failing => {
                tracing::warn!(link, service = self.facts.name, error, "a link fails")
            }
            None if was_failing => tracing::info!(link, service = self.facts.name, "a link works again"),
            _ => {}
        }
    }

    fn assign(&self, groups: &mut BTreeMap<Partition, Group>) {
        let mut assigned = assignments(self.node(), self.facts.name);
        // The receiver of a stream cannot merge, and the versions of two senders would not say which state is later.
        assigned.retain(|group, assignment| *group == assignment.partition || !self.is_stream());

        // A feed belongs to one replica and one ownership. If either has changed, the group starts again.
        let place = |assignment: &Assignment| (assignment.partition, assignment.ownership);
        groups.retain(|group, known| assigned.get(group).map(place) == Some(place(&known.assignment)));
        self.refused.borrow_mut().keep_groups(|group| groups.contains_key(&group));

        for (group, assignment) in assigned {
            let known = groups.entry(group).or_insert_with(|| Group {
                service: self.service.clone(),
                name: FeedName {
                    id: self.linked.feed,
                    group,
                    target: self.peer.link.target,
                    ownership: assignment.ownership,
                },
                assignment,
                assigned_at: self.node().clock.moment(),
                run: MarkCount::new(),
                generation: Generation::default(),
                comparison: Comparison::first(),
                skipping: Skipping::default(),
                compares_for: 0,
                differences: 0,
                jobs_wait_since: None,
                retry: None,
                resend: Resend::default(),
                paged_at: 0,
                old_items: None,
            });
            known.assignment = assignment;
        }
    }

    async fn round(&self, groups: &mut BTreeMap<Partition, Group>) -> Result<(), String> {
        self.load_record().await?;
        // The contact comes first, so that the clusters exchange the job owner even if no items may be sent.
        let contact = self.check_target().await;
        self.check_allowed().and(contact)?;

        self.plan_resending(groups)?;
        let wanted = self.node().modules.links.of(self.facts.name, |links| links.repair_wanted);
        self.refused.borrow_mut().begin_round(self.node().clock.moment(), wanted);

        let mut active = Vec::from_iter(groups.values_mut().filter(|group| self.is_active(group)));
        // A round has only a few pages. The groups that have waited longest get them, so that none starves.
        active.sort_by_key(|group| group.paged_at);

        let mut due = Vec::new();
        let mut pages = 0;
        let mut keys = 0;
        for group in active {
            if let Some(retry) = group.retry.as_ref().filter(|retry| self.node().clock.moment() < retry.at) {
                self.problem.set(Some(retry.why.clone()));
                continue;
            }

            // The milestone comes before the count. Otherwise it could cover a write whose mark was not counted.
            let milestone = self.milestone(group);
            let marks = group.run.upgrade().map(|count| count.load(Ordering::Acquire));
            if marks == Some(0) {
                self.reach(group, milestone);
            }

            self.compare_if_due(group);
            let has_page = group.comparison.runs() && pages < PAGES_MAX;
            if has_page {
                pages += 1;
                group.paged_at = self.node().ticket();
            }
            // Without a count the feed is not running, and only a read starts it.
            if has_page || marks != Some(0) || self.has_leftovers(group) {
                keys += marks.unwrap_or(0);
                due.push((group, has_page));
            }
        }

        let lanes = (pages + keys.div_ceil(ROWS_MAX)).clamp(1, REQUESTS_IN_FLIGHT_MAX);
        let due = RefCell::new(due);
        join_all((0..lanes).map(|_| self.send_groups(&due))).await.into_iter().collect()
    }

    pub(super) fn retry_later(&self, group: &mut Group, why: String) {
        let pause = group.retry.as_ref().map_or(ROUND_EVERY, |retry| PAUSE_MAX.min(2 * retry.pause));
        self.problem.set(Some(why.clone()));
        group.skipping = Skipping::default();
        group.retry = Some(Retry { at: self.node().clock.moment() + pause, pause, why });
    }

    /// Whether the target lacks items of a group that need not be marked.
    fn has_leftovers(&self, group: &Group) -> bool {
        self.refused.borrow().has_any(group.name.group) || !self.outdated.borrow().is_sent(&group.resend)
    }

    /// To be called before items are sent.
    pub(super) fn check_allowed(&self) -> Result<(), String> {
        let replication = self.replication();
        replication.directory()?;
        if replication.is_expired(self.linked, self.facts) {
            return Err(expiry_of(&self.link_name, self.facts.name));
        }
        self.follow_metadata()
    }

    pub(super) fn follow_metadata(&self) -> Result<(), String> {
        let metadata = self.node().metadata.current();
        if self.metadata.borrow().as_ptr() == Arc::as_ptr(&metadata) {
            return Ok(());
        }

        let host = &self.replication().host;
        if self.is_stream() {
            self.render.replace(Some(
                host.renderer(self.facts.name, &metadata).ok_or("the module cannot be exported")?,
            ));
            self.follow_renderings(&metadata)?;
        } else if let Some(why) = host.obstacle(self.facts.name, &metadata) {
            return Err(why);
        }

        self.metadata.replace(Arc::downgrade(&metadata));
        Ok(())
    }

    fn is_active(&self, group: &Group) -> bool {
        let partition = group.assignment.partition;
        let takeover_delay =
            Duration::from_secs(knobs::bound("seconds until a takeover", TAKE_OVER_AFTER_SECONDS) as u64);
        // The link must not expire meanwhile.
        let takeover_delay =
            takeover_delay.min(Duration::from_millis(self.facts.deletions_kept_ms.unwrap_or(u64::MAX) / 10));

        let is_its_turn =
            partition == group.name.group || self.node().clock.moment() >= group.assigned_at + takeover_delay;

        // An old state does no harm in a cluster, but in a stream it would replace a newer one.
        is_its_turn
            && !self.node().is_stopping()
            && (!self.is_stream() || self.service.is_complete(partition))
    }

    fn compare_if_due(&self, group: &mut Group) {
        let (wanted, done) = self.progress(|feed| {
            (feed.comparison_wanted, feed.groups.get(&group.name.group).map_or(0, |its| its.compared_for))
        });
        let is_outdated = !self.is_stream() && group.comparison.is_outdated(self.node().clock.wall_ms());
        let is_wanted = wanted > done && group.compares_for == 0 && !group.comparison.is_copying();

        if is_wanted || is_outdated {
            group.comparison = Comparison::again();
            group.compares_for = if is_wanted { wanted } else { 0 };
            group.differences = 0;
        }
    }

    /// To be taken before the marks are read. `None` if the replica may lack writes.
    pub(super) fn milestone(&self, group: &Group) -> Option<Milestone> {
        let node = self.node();
        let partition = group.assignment.partition;
        let through_ms = node.clock.wall_ms();
        let repaired =
            node.modules.links.of(self.facts.name, |links| links.repaired.get(&partition).copied());

        let has_all = group.assignment.half_are_up
            && self.service.is_complete(partition)
            && node.repair.settings().compares();
        let repaired_for = repaired.unwrap_or(0).min(self.contact.borrow().checked_for);
        let setbacks = self.progress(|feed| feed.groups.get(&group.name.group).map_or(0, |its| its.setbacks));
        has_all.then_some(Milestone { through_ms, repaired_for, setbacks })
    }

    /// Whether the feed of a group is of the data that the node serves.
    pub(super) fn is_current(&self, group: &Group) -> bool {
        let Assignment { partition, ownership, .. } = group.assignment;
        self.node().ring.load().ownership(partition) == Some(ownership)
            && self.node().generation_of(partition) == group.generation
    }

    /// Records that the target has all keys that were marked.
    pub(super) fn reach(&self, group: &mut Group, milestone: Option<Milestone>) {
        let is_copying = group.comparison.is_copying();
        let milestone =
            milestone.filter(|_| !is_copying && self.is_current(group) && !self.has_leftovers(group));
        let is_compared = group.compares_for > 0 && !group.comparison.runs() && !self.has_leftovers(group);

        self.progress(|feed| {
            let known = feed.groups.entry(group.name.group).or_default();
            if is_compared {
                known.compared_for = std::mem::take(&mut group.compares_for);
                known.differences = group.differences;
            }
            known.is_copying = is_copying;
            if let Some(milestone) = milestone.filter(|milestone| milestone.setbacks == known.setbacks) {
                known.through_ms = milestone.through_ms;
                known.sent_for = known.sent_for.max(milestone.repaired_for);
            }
        });
    }
}
