//! One step of the service: it asks for the changes of the modules that merge, then for those of the entities, and
//! stores both in one segment. If one of the two cannot be read, the other still is.

use super::super::archive::clock::{ArchiveClock, Stamp, TOLERANCE_MS};
use super::super::archive::{Base, Contribution};
use super::super::nodes::{contents, post_once};
use super::super::snapshots::SnapshotModule;
use super::super::times::time;
use super::super::{JSON, Patience, warn};
use super::Following;
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};
use ringwork_cluster::backup::rows;
use ringwork_replication::archive::{StepOrder, StepOutcome};
use ringwork_server::command::client::{CliError, NodeClient, printable};
use ringwork_server::operate::backup::archive::{STEP, StepReport};
use ringwork_server::operate::backup::protocol::{ArchiveCursor, ArchiveOrder, StepTime, decode, encode};
use std::ops::Range;
use std::time::Duration;

/// The other modules wait no longer for the entities.
const ENTITIES_AWAITED_FOR: Duration = Duration::from_secs(2);
const INCOMPLETE_WARNED_AFTER: Duration = Duration::from_secs(30);
/// If the other nodes are lost, each attempt at them delays the changes of the last one.
const NODE_KEPT_FOR: Duration = Duration::from_secs(5);
/// Under heavy writes the steps come sooner, so that no feed overflows.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const FULLNESS_PERCENT_USUAL: Range<u64> = 8..25;

/// An answer, with the times of its request since the start of the service.
type Timed<T> = (Range<u64>, T);
pub(super) type EntityRequest = LocalBoxFuture<'static, Result<Timed<Bytes>, CliError>>;

/// What the service knows of the steps of the modules that merge. Its times count from its start.
#[derive(Default)]
pub(super) struct ItemSteps {
    /// Identifies this run of the service.
    run: u64,
    pause: Duration,
    has_more: bool,
    /// Since when a full backup would be of no use for them, because a loss may be found after its start.
    pub(super) uncertain_since: Option<Duration>,
    incomplete_since: Option<Duration>,
    has_warned: bool,
    keeps_node_until: Duration,
}

impl ItemSteps {
    pub(super) fn new(run: u64, interval: Duration) -> Self {
        Self { run, pause: interval, ..Self::default() }
    }

    /// The time from the last step to the next one.
    pub(super) fn next_pause(&self) -> Duration {
        if self.has_more { Duration::ZERO } else { self.pause }
    }

    fn note(&mut self, outcome: &StepOutcome, interval: Duration, now: Duration) {
        self.has_more = outcome.has_more;
        self.uncertain_since = outcome.is_uncertain.then(|| self.uncertain_since.unwrap_or(now));
        if outcome.fullness_percent >= FULLNESS_PERCENT_USUAL.end {
            self.pause = PAUSE_MIN.max(self.pause / 2);
        } else if outcome.fullness_percent < FULLNESS_PERCENT_USUAL.start {
            self.pause = interval.min(self.pause * 2);
        }

        let usual = "some replicas are down, catching up, or being compared";
        let obstacle =
            outcome.obstacle.as_deref().unwrap_or(if outcome.has_more { "it is behind" } else { usual });
        self.note_obstacle((!outcome.is_complete).then_some(obstacle), now);
    }

    /// Whether the next step should go to another node, because this one is cut off from the members with the changes.
    fn gives_up_node(&mut self, sees_majority: bool, now: Duration) -> bool {
        let gives_up = !sees_majority && now >= self.keeps_node_until;
        if gives_up {
            self.keeps_node_until = now + NODE_KEPT_FOR;
        }
        gives_up
    }

    fn note_obstacle(&mut self, obstacle: Option<&str>, now: Duration) {
        self.incomplete_since = obstacle.map(|_| self.incomplete_since.unwrap_or(now));
        let is_lasting = self.incomplete_since.is_some_and(|since| now >= since + INCOMPLETE_WARNED_AFTER);

        if !std::mem::replace(&mut self.has_warned, is_lasting) && is_lasting {
            warn(&printable(&format!(
                "the archive may lack recent writes: {}",
                obstacle.unwrap_or_default()
            )));
        }
    }
}

/// Where a cluster gives the changes of its module that does not merge.
pub(super) fn route_of(module: &str) -> Option<String> {
    SnapshotModule::of(module).map(|module| format!("/admin/backup/{}/archive", module.name))
}

fn is_unknown_route(error: &CliError) -> bool {
    matches!(error, CliError::Refused { status: 404 | 405, .. })
}

impl Following<'_> {
    /// Returns whether it has completed a cut that was asked for after the last one.
    pub(super) async fn step(&mut self) -> Result<bool, CliError> {
        let head = &self.archive.head;
        let route = head.followed_module().and_then(route_of);

        // The entities refuse a second archive, also if the first is of an earlier release. So they are asked first.
        let is_admitted =
            route.is_none() || head.cursor.is_some() || !head.earlier.is_empty() || self.has_waited;
        let late_cut = self.await_entities(self.items.next_pause()).await;
        let items = match late_cut.is_none() && is_admitted {
            true => self.ask_for_items(route.is_none()).await?,
            false => None,
        };
        if let Some((_, (report, _))) = &items
            && !self.continues_with(report).await?
        {
            return Ok(false);
        }

        let cut = match (late_cut, route) {
            (None, Some(route)) if self.entity_request.is_none() => {
                self.entity_request = Some(self.ask_for_cut(route));
                self.await_entities(ENTITIES_AWAITED_FOR).await
            }
            (late_cut, _) => late_cut,
        };
        self.has_waited |= self.entity_request.is_some();
        let lacks_entities = items.as_ref().is_some_and(|(_, (report, _))| report.snapshot_module.is_none());
        let cut = match cut.transpose() {
            Err(CliError::Refused { code: Some(code), .. }) if code == "archive-gap" => {
                self.add_gap(
                    "the logs were too long, a group was recovered or put back, or a restore has begun",
                );
                tokio::time::sleep(self.arguments.interval).await;
                return self.save().await.map(|()| false);
            }
            Err(error) if is_unknown_route(&error) && lacks_entities => {
                if self.are_entities_gone().await {
                    self.add_gap("the program no longer has entities");
                    self.archive.head.is_module_gone = true;
                    return self.save().await.map(|()| false);
                }
                self.nodes.take_next();
                tokio::time::sleep(self.arguments.interval).await;
                None
            }
            cut => cut?,
        };

        // Otherwise the head would change although the cluster is gone.
        if items.is_none() && cut.is_none() {
            return Ok(false);
        }
        Ok(self.store(items, cut).await? && is_admitted)
    }

    /// One node without them proves nothing: a deploy may be bringing them.
    async fn are_entities_gone(&self) -> bool {
        let head = &self.archive.head;
        let has_entities = async |client: NodeClient| {
            let found = tokio::time::timeout(ENTITIES_AWAITED_FOR, contents(&client)).await.ok()?.ok()?;
            (found.cluster == head.cluster).then(|| found.services.contains(&head.module))
        };
        let answers = join_all(self.nodes.all().into_iter().map(&has_entities)).await;

        !answers.contains(&Some(true)) && 2 * answers.iter().flatten().count() > answers.len()
    }

    /// `None` if no request is open, or if it stays so.
    async fn await_entities(&mut self, patience: Duration) -> Option<Result<Timed<Bytes>, CliError>> {
        let answer = tokio::time::timeout(patience, self.entity_request.as_mut()?).await.ok()?;
        self.entity_request = None;
        Some(answer)
    }

    fn ask_for_cut(&self, route: String) -> EntityRequest {
        let head = &self.archive.head;
        let order = encode(&ArchiveOrder {
            archive: head.id.clone(),
            cluster: head.cluster.clone(),
            until_ms: head.restorable_until_ms().min(self.watch.readable_until_ms()),
            cursor: head.cursor.clone(),
        });

        let nodes = self.nodes.clone();
        let uptime_ms = self.stopwatch();
        Box::pin(async move {
            nodes.insist(async |client| post_with_time(client, &route, &order, &uptime_ms).await).await
        })
    }

    /// Unless the cluster has nothing else to archive, a failure returns `None`.
    async fn ask_for_items(&mut self, insists: bool) -> Result<Option<Timed<(StepReport, Bytes)>>, CliError> {
        self.metadata.read_if_changed(&self.nodes.current(), &self.archive.head.cluster).await;

        let head = &self.archive.head;
        let order = encode(&StepOrder {
            archive: head.id.clone(),
            cluster: head.cluster.clone(),
            run: self.items.run,
            segment: head.span.next_segment,
            until_ms: head.items_until_ms().min(self.watch.readable_until_ms()),
            needs_backup: !head.span.follows_items(),
            cursor: head.items_cursor.clone(),
        });

        let uptime_ms = self.stopwatch();
        let ask = async |client: &NodeClient| match post_with_time(client, STEP, &order, &uptime_ms).await {
            // During an upgrade, another node may know the route.
            Err(error) if insists && is_unknown_route(&error) => Err(CliError::Failed(format!(
                "{} runs an earlier release, which can archive only entities; upgrade it",
                client.url()
            ))),
            answer => answer,
        };
        let answer = if insists { self.nodes.insist(ask).await } else { self.nodes.try_once(ask).await };

        match answer {
            Ok((request, mut body)) => {
                let (report, items) = rows::take(&mut body).unwrap_or_default();
                Ok(Some((request, (decode(&report)?, items))))
            }
            Err(error) if !insists && (is_unknown_route(&error) || Patience::may_pass(&error)) => {
                let now = self.uptime();
                let obstacle = match is_unknown_route(&error) {
                    true => "a node of an earlier release gives only the changes of entities".to_owned(),
                    false => error.to_string(),
                };
                self.items.has_more = false;
                self.items.note_obstacle(Some(&obstacle), now);
                self.metadata.note_digest(None);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Begins a new span if the cluster is no longer the one that this span has followed. Returns false if the step has
    /// to be repeated. Its items are not confirmed then, and come again.
    async fn continues_with(&mut self, report: &StepReport) -> Result<bool, CliError> {
        let head = &mut self.archive.head;
        let restored_ms = report.status.restored_ms();
        let new_module = report.snapshot_module.as_ref().filter(|_| head.followed_module().is_none());

        // A node that has not heard of the last restore yet must not cause a second gap.
        if restored_ms > head.restored_ms {
            head.restored_ms = restored_ms;
            self.add_gap("a restore has begun");
            self.save().await?;
        } else if let Some(module) = new_module {
            head.module.clone_from(module);
            head.is_module_gone = false;
            self.add_gap("the program has got entities");
            self.save().await?;
        } else if !report.status.is_restoring && report.outcome.is_some() {
            return Ok(true);
        }

        tokio::time::sleep(self.arguments.interval).await;
        Ok(false)
    }

    fn add_gap(&mut self, cause: &str) {
        let head = &mut self.archive.head;
        if head.cursor.is_some() || !head.span.bases.is_empty() {
            let standbys =
                if head.followed_module().is_none() { "" } else { ", and standbys have to begin anew" };
            warn(&format!(
                "the archive has a gap after {}: {cause}. It goes on with a full backup{standbys}",
                time(head.restorable_until_ms())
            ));
        }

        head.add_gap();
        self.metadata.forget_segments();
        self.entity_request = None;
    }

    /// Returns whether the cut is complete.
    async fn store(
        &mut self,
        items: Option<Timed<(StepReport, Bytes)>>,
        cut: Option<Timed<Bytes>>,
    ) -> Result<bool, CliError> {
        let span = &self.archive.head.span;
        let reach_before = span.reach;
        let mut contribution = Contribution { known_before: span.merging.known, ..Contribution::default() };

        let cut = match (cut, &items) {
            (Some((request, mut changes)), _) => {
                let (node_time, cursor) = rows::take(&mut changes).unwrap_or_default();
                let node_time = (!node_time.is_empty()).then(|| decode(&node_time)).transpose()?;
                contribution.changes = changes;
                Some((request, node_time, decode(&cursor)?))
            }
            // Without entities, every step is a complete cut.
            (None, Some((request, (report, _)))) if self.archive.head.followed_module().is_none() => {
                Some((request.clone(), Some(report.time), ArchiveCursor::default()))
            }
            (None, _) => None,
        };
        let is_complete = cut.as_ref().is_some_and(|(_, _, cursor)| cursor.goal.is_none());
        let has_jumped =
            cut.is_some_and(|(request, node_time, cursor)| self.note_cut(request, node_time, cursor));
        contribution.uncut_ms = (!is_complete).then(|| self.archive_clock.at(self.stopwatch()()));

        let mut asked_ms = None;
        if let Some((request, (report, items))) = items {
            asked_ms = Some(self.archive_clock.at(request.start));
            contribution.items = items;
            contribution.metadata = self.metadata.take_unarchived();
            self.metadata.note_digest(report.sees_majority.then_some(report.metadata_digest));
            if let Some((outcome, asked_ms)) = report.outcome.zip(asked_ms) {
                self.note_items(outcome, asked_ms);
            }

            let now = self.uptime();
            if self.items.gives_up_node(report.sees_majority, now) {
                self.nodes.take_next();
            }
        }

        // If a copy lacks the last segments, only the times in the others tell which seconds it has.
        let span = &self.archive.head.span;
        let first_second = |base: &Base| Stamp { ms: base.from_ms.next_multiple_of(1000), ..base.from() };
        let is_unproven = span.bases.last().is_some_and(|base| self.segments_until < first_second(base));

        let Contribution { changes, items, metadata, .. } = &contribution;
        let has_rows = !changes.is_empty() || !items.is_empty() || metadata.is_some();
        let has_new_time = is_unproven || self.has_untimed_segment || span.reach.cut != reach_before.cut;
        if has_rows || has_jumped || has_new_time && is_complete {
            self.with_room(|archive| archive.append(&contribution)).await?;
            self.segments_until = self.archive.head.span.reach.until();
            self.has_untimed_segment = !is_complete;
        }

        if let Some(asked_ms) = asked_ms.filter(|_| self.metadata.is_archived()) {
            self.archive.head.span.merging.known.metadata_ms = asked_ms;
        }
        self.save().await.map(|()| is_complete)
    }

    fn note_items(&mut self, outcome: StepOutcome, asked_ms: u64) {
        let now = self.uptime();
        self.items.note(&outcome, self.arguments.interval, now);

        let head = &mut self.archive.head;
        if let Some(loss) = outcome.loss.as_ref().filter(|_| head.span.follows_items()) {
            warn(&printable(&format!(
                "the archive may lack writes since {}: {loss}. It takes a full backup, which has them",
                time(head.items_until_ms())
            )));
        }
        for module in head.span.merging.modules.difference(&outcome.modules) {
            warn(&printable(&format!(
                "no node runs {module} any more, so the next full backups will lack its data"
            )));
        }
        head.advance_items(outcome, asked_ms);
    }

    /// Returns whether the clocks have jumped.
    fn note_cut(&mut self, request: Range<u64>, node_time: Option<StepTime>, cursor: ArchiveCursor) -> bool {
        self.compare_clocks(node_time, request.end - request.start);

        // The first cut shows the clocks of the other nodes, if the asked one is behind them.
        let own_ms = self.own_clock.wall_ms();
        let is_first_cut = self.segments_until == Stamp::default()
            && cursor.complete_cut != self.archive.head.span.reach.cut;
        if is_first_cut && cursor.complete_cut.abs_diff(own_ms) <= TOLERANCE_MS {
            self.archive_clock = ArchiveClock::starting_at(own_ms.saturating_sub(request.end));
        }

        let reading = self.archive_clock.read(request, node_time, own_ms);
        let jump = self.archive.head.advance(cursor, &reading);
        if let Some(jump) = jump {
            warn(&format!(
                "the cluster's time has jumped from {} to {}",
                time(jump.from_ms),
                time(jump.to.ms)
            ));
        }
        jump.is_some()
    }

    fn compare_clocks(&mut self, node: Option<StepTime>, request_ms: u64) {
        let own_ms = self.own_clock.wall_ms();
        let node_ms = node.map_or(own_ms, |node| node.ended_ms);

        let differ = own_ms.abs_diff(node_ms) > TOLERANCE_MS + request_ms;
        if !std::mem::replace(&mut self.do_clocks_differ, differ) && differ {
            warn(&format!(
                "a clock is wrong: this machine has {}, and {} has {}",
                time(own_ms),
                self.nodes.current().url(),
                time(node_ms)
            ));
        }
    }
}

async fn post_with_time(
    client: &NodeClient,
    route: &str,
    order: &Bytes,
    uptime_ms: impl Fn() -> u64,
) -> Result<Timed<Bytes>, CliError> {
    let sent_ms = uptime_ms();
    let answer = post_once(client, route, JSON, order.clone()).await?;
    Ok((sent_ms..uptime_ms(), answer))
}
