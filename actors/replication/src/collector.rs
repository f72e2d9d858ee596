//! Combines the progress of all members. One member does that regularly: it stores how far each link has got, which
//! postpones its expiry, and hands jobs over to a cluster that has asked for them. If two do it, that does no harm.

use super::members::Question;
use super::progress::{Goal, Report};
use super::status::Awaited;
use super::{Outcome, Replication, expiry_of, refused};
use ringwork_core::ids::{ClusterId, Partition};
use ringwork_core::internal::JobOwner;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::replication::directory::{FeedId, Link, LinkedModule};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const COLLECT_EVERY: Duration = Duration::from_secs(1);
/// Progress is stored after a hundredth of the time for which deletions are kept, within these bounds.
const STORED_EVERY_MS_MIN: u64 = 1000;
const STORED_EVERY_MS_MAX: u64 = 60_000;

/// How often progress is stored.
pub(super) fn stored_every_ms(deletions_kept_ms: Option<u64>) -> u64 {
    (deletions_kept_ms.unwrap_or(u64::MAX) / 100).clamp(STORED_EVERY_MS_MIN, STORED_EVERY_MS_MAX)
}

impl Replication {
    /// The reports of the members that answer. Afterwards `through_ms` of each feed is up to date on this node.
    pub(super) async fn collect(&self) -> Vec<Report> {
        let directory = self.node.link_directory();
        let feeds = directory.feeds();
        if feeds.is_empty() {
            return Vec::new();
        }
        let through_ms =
            feeds.iter().map(|feed| (*feed, self.progress.of(*feed, |its| its.through_ms))).collect();
        let reports: Vec<Report> = self.ask_up(&Question::Report { through_ms }).await;

        for &LinkedModule { feed, since_ms, .. } in
            directory.links.values().flat_map(|link| link.modules.values())
        {
            let of_feed = || reports.iter().filter_map(|report| report.get(&feed));
            let of_group = |group| {
                of_feed()
                    .map(|report| report.groups_through_ms.get(&group).copied().unwrap_or(report.through_ms))
                    .max()
            };
            let times_ms = Vec::from_iter(self.node.ring.load().size().partitions().filter_map(of_group));
            self.progress.of(feed, |its| {
                its.through_ms = its.through_ms.max(times_ms.iter().min().copied().unwrap_or(0));
                its.partitions_complete = times_ms.iter().filter(|ms| **ms > since_ms).count();
            });
        }
        reports
    }

    /// Says how far a link is from a goal. The first call has no `id`, and later ones have that of its result.
    pub async fn poll(&self, name: &str, goal: Goal, id: Option<u64>) -> Outcome<Awaited> {
        let link = self.link(name)?;
        let mut awaited = Awaited { id: id.map_or_else(|| self.random_id(), Ok)?, ..Awaited::default() };
        for (module, linked) in &link.modules {
            self.check_runs(name, &link, module, *linked)?;
            self.poll_module(goal, module, linked.feed, &mut awaited).await;
        }

        if awaited.partitions_left == 0 {
            crate::contact::tell_target(self, name, &link).await;
            awaited.warnings = self.warnings(name, &link);
        }
        Ok(awaited)
    }

    /// Fails if waiting for a module of a link is of no use.
    pub(super) fn check_runs(
        &self,
        name: &str,
        link: &Link,
        module: &str,
        linked: LinkedModule,
    ) -> Outcome<()> {
        if link.is_paused {
            return Err(refused(format!(
                "the link {name} is paused; run '{PROGRAM} replication resume {name}'"
            )));
        }
        if self.is_expired(linked, self.service(module).map_err(refused)?.facts()) {
            return Err(refused(expiry_of(name, module)));
        }
        Ok(())
    }

    pub(super) async fn poll_module(&self, goal: Goal, module: &str, feed: FeedId, awaited: &mut Awaited) {
        let question = Question::Reached { goal, id: awaited.id, module: module.to_owned(), feed };
        let answers = self.ask_up::<BTreeMap<Partition, u64>>(&question).await;
        let mut reached = BTreeMap::from_iter(answers.into_iter().flatten());

        let view = self.node.ring.load();
        if planted(Mutant::IgnorePartitionWithoutSender) {
            let is_down = |group: &Partition| {
                view.state().holder(*group).is_some_and(|at| !view.can_be_asked(module, at))
            };
            reached.extend(view.size().partitions().filter(is_down).map(|group| (group, 0)));
        }
        awaited.partitions_left += view.size().count().saturating_sub(reached.len());
        awaited.differences += reached.values().sum::<u64>();
    }

    /// Runs until it is dropped.
    pub(super) async fn run_collector(self: Arc<Self>) {
        let mut waits = BTreeMap::new();
        loop {
            tokio::time::sleep(self.node.ticker.until_next(COLLECT_EVERY)).await;
            if self.members_up().first() != Some(&self.node.id) || !self.node.metadata.is_confirmed() {
                continue;
            }

            self.collect().await;
            if let Err(error) = store_progress(&self).await {
                tracing::warn!(%error, "cannot store the progress of links");
            }

            let owners = self.node.link_directory().duties.clone();
            waits.retain(|(module, owner), _| owners.get(module) == Some(owner));
            for (module, owner) in owners {
                let wait = waits.entry((module.clone(), owner)).or_default();
                if let Err(error) = hand_over(&self, module, owner, wait).await {
                    tracing::warn!(%error, "cannot hand jobs over to another cluster yet");
                }
            }
        }
    }
}

async fn pass_jobs(
    replication: &Replication,
    module: String,
    owner: JobOwner,
    holder: ClusterId,
) -> Outcome<()> {
    let passed = replication.change(move |directory| {
        // An operator may have cancelled the move.
        if directory.duties.get(&module) == Some(&owner) {
            directory.join_duty(&module, owner.passed_to(holder));
        }
        Ok(())
    });
    passed.await
}

/// Takes the next step if another cluster has asked for jobs. `wait` is set once no member runs any.
async fn hand_over(
    replication: &Replication,
    module: String,
    owner: JobOwner,
    wait: &mut Option<u64>,
) -> Outcome<()> {
    let Some(successor) = owner.successor().filter(|_| owner.holder() == replication.cluster()) else {
        return Ok(());
    };
    let linked = replication.node.link_directory().link_to(successor, &module).map(|(_, linked)| linked);
    let Some(linked) = linked else {
        // The results of jobs cannot get there, so the move would never end.
        return pass_jobs(replication, module, owner, owner.holder()).await;
    };

    let id = match *wait {
        Some(id) => id,
        None => {
            replication.check_all_obey(&module, Some(owner)).await.map_err(refused)?;
            *wait.insert(replication.random_id()?)
        }
    };
    let mut awaited = Awaited { id, ..Awaited::default() };
    replication.poll_module(Goal::Sent, &module, linked.feed, &mut awaited).await;
    if awaited.partitions_left > 0 {
        return Ok(());
    }
    pass_jobs(replication, module, owner, successor).await
}

async fn store_progress(replication: &Replication) -> Outcome<()> {
    let directory = replication.node.link_directory();
    let mut times = Vec::new();
    let mut targets = BTreeSet::new();
    let mut is_due = false;
    for link in directory.links.values() {
        for (module, linked) in &link.modules {
            let kept_ms =
                replication.service(module).ok().and_then(|service| service.facts().deletions_kept_ms);
            let (through_ms, is_verified) = replication
                .progress
                .of(linked.feed, |its| (its.through_ms.min(its.stored_at_target_ms), its.is_verified));
            let through_ms = through_ms.min(replication.node.clock.wall_ms());

            is_due |= through_ms.saturating_sub(directory.through_ms(*linked)) >= stored_every_ms(kept_ms);
            times.push((linked.feed, through_ms));
            targets.extend(link.target.filter(|_| is_verified && replication.sees_majority()));
        }
    }
    if !is_due {
        return Ok(());
    }

    let now_ms = replication.node.clock.wall_ms();
    let stored = replication.change_with_notes(move |directory, notes| {
        for (feed, through_ms) in times {
            let stored_ms = directory.confirmed_ms.entry(feed).or_default();
            *stored_ms = through_ms.max(*stored_ms);
        }
        targets.into_iter().try_for_each(|target| notes.raise_mark(target, now_ms))
    });
    stored.await
}
