//! Restores from an archive: sends a base, and then the changes up to a cut. The cluster stores how far that is, so any
//! later command can go on, follow further, or let it serve.

pub(super) mod failover;

use super::archive::{Archive, Base, Link, Point, Reach, Span};
use super::files::Directory;
use super::nodes::Nodes;
use super::snapshots::{SnapshotModule, warn_of_other_program};
use super::storage::is_unavailable;
use super::times::time;
use bytes::Bytes;
use ringwork_cluster::backup::rows;
use ringwork_server::command::client::{CliError, query_string};
use ringwork_server::command::progress::Progress;
use ringwork_server::operate::backup::protocol::{self, RestoreAnswer, RestoreOrder, StandbyOrder, decode};
use ringwork_server::operate::backup::routes::BINARY;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::time::Duration;

/// nginx takes 1 MiB by default.
const BATCH_BYTES: usize = 1_000_000;

/// An interrupted command repeats about so many.
const SEGMENTS_AT_A_TIME: u64 = 300;

/// A standby that has caught up shows no progress, unless a round takes so much longer than the pause before it.
const QUIET_FOR: Duration = Duration::from_secs(10);

/// How far a cluster is.
#[derive(Clone, Serialize, Deserialize)]
struct Applied {
    span: u64,
    /// Until all its items are there.
    base: Option<Base>,
    /// It has all changes below `cut`, and the others begin in `segment`. It may have some of those below `goal`.
    segment: u64,
    cut: u64,
    goal: u64,
    at_ms: u64,
    /// The time that `--at` has named. What follows may be the accident.
    chosen_ms: Option<u64>,
    /// The history that its rows come from. Release 0.2.0 does not record it.
    seen: Option<Link>,
}

impl Applied {
    fn before(span: u64, base: Base) -> Self {
        Self {
            span,
            segment: base.segment,
            cut: 0,
            goal: base.cut,
            at_ms: base.from_ms,
            chosen_ms: None,
            seen: None,
            base: Some(base),
        }
    }

    /// To be called before any row of that history is sent.
    fn see(&mut self, link: Option<Link>) {
        self.seen = self.seen.take().into_iter().chain(link).max_by_key(|link| link.next_segment);
    }
}

pub(super) struct Standby<'a> {
    nodes: &'a Nodes,
    directory: &'a Directory,
    archive: Archive,
    id: String,
    route: String,
    /// The numbers of this command and of its batch. The groups refuse earlier ones.
    turn: (u64, u64),
    batch: Vec<u8>,
    applied: Applied,
    is_sealed: bool,
    /// Whether the cluster still refuses calls after [`Self::finish`], because an operator has closed it.
    pub(super) is_closed: bool,
    /// The rows that this command has sent.
    pub(super) items: u64,
    /// Once the standby has caught up, this begins anew with each round.
    progress: Progress,
    has_caught_up: bool,
}

impl<'a> Standby<'a> {
    /// From now on the cluster refuses calls, and takes rows only from this command. A new one begins at `point`.
    pub(super) async fn claim(
        nodes: &'a Nodes,
        directory: &'a Directory,
        archive: Archive,
        point: &Point,
        may_be_finished: bool,
    ) -> Result<Self, CliError> {
        let module = SnapshotModule::of(&archive.head.module);
        let why = match archive.head.module.is_empty() {
            true => "it has no entities. Other modules get a standby by a link; see docs/replication.md",
            false => "a later release has written it; use that one",
        };
        let route = module.ok_or_else(|| directory.place.unusable(why))?.restore_route();
        let id = archive.head.id.clone();

        // A base that cannot be read is reported when it is needed.
        let cluster = nodes.ask(&route, &RestoreOrder::Follow(id.clone())).await?;
        if let Ok(manifest) = point.base.manifest(directory) {
            warn_of_other_program(&manifest.entities, &cluster);
        }

        // A standby that is finished has entities, too.
        let begun = match nodes.ask::<RestoreAnswer>(&route, &RestoreOrder::Begin(id.clone())).await {
            Err(error @ CliError::Refused { status: 409, .. }) if may_be_finished => Err(error),
            begun => Ok(begun?),
        };
        let claimed = nodes
            .ask(&format!("{route}/standby"), &StandbyOrder { archive: id.clone(), standby: None })
            .await;
        let protocol::Standby { turn: (command, _), progress, is_sealed, .. } =
            claimed.map_err(|error| begun.err().unwrap_or(error))?;

        let is_new = progress.is_none();
        let mut applied = match progress {
            Some(progress) => decode(progress.as_bytes())?,
            None => Applied::before(point.span, archive.intact_base(directory, point)?),
        };
        if let Some(at) = applied.chosen_ms.filter(|_| !point.is_chosen && !is_sealed).map(time) {
            return Err(CliError::Failed(format!(
                "a restore to {at} was interrupted here; run it again with --at"
            )));
        }
        applied.chosen_ms = point.is_chosen.then_some(point.at_ms);

        let mut standby = Self {
            nodes,
            directory,
            archive,
            id,
            route,
            turn: (command, 0),
            batch: Vec::new(),
            applied,
            is_sealed,
            is_closed: false,
            items: 0,
            progress: Progress::new(),
            has_caught_up: false,
        };

        // However early this command fails, no later one may go past the chosen time unasked.
        if is_new && point.is_chosen {
            standby.note().await?;
        }
        Ok(standby)
    }

    /// Sends the batch, and stores the progress after it.
    async fn note(&mut self) -> Result<(), CliError> {
        self.flush().await?;
        self.turn.1 += 1;

        let standby = protocol::Standby {
            turn: self.turn,
            progress: Some(json!(self.applied).to_string()),
            until_ms: Some(self.applied.at_ms),
            is_sealed: self.is_sealed,
        };
        let order = StandbyOrder { archive: self.id.clone(), standby: Some(standby) };
        self.nodes.ask::<protocol::Standby>(&format!("{}/standby", self.route), &order).await.map(drop)
    }

    async fn add(&mut self, key: &[u8], item: &[u8]) -> Result<(), CliError> {
        if self.batch.len() + key.len() + item.len() > BATCH_BYTES {
            self.flush().await?;
        }
        rows::put(&mut self.batch, key, item);
        self.items += 1;
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), CliError> {
        if self.batch.is_empty() {
            return Ok(());
        }
        if !self.has_caught_up || self.progress.elapsed() > self.archive.poll_interval() + QUIET_FOR {
            self.progress
                .show(|| format!("restoring from {}: {} items so far", time(self.applied.at_ms), self.items));
        }

        self.turn.1 += 1;
        let query = [
            ("archive", self.id.clone()),
            ("command", self.turn.0.to_string()),
            ("batch", self.turn.1.to_string()),
        ];
        let (path, batch) =
            (format!("{}/rows{}", self.route, query_string(&query)), std::mem::take(&mut self.batch));
        self.nodes.post(&path, BINARY, Bytes::from(batch)).await.map(drop)
    }

    async fn send_base(&mut self, base: Base) -> Result<(), CliError> {
        let (manifest, module) = (base.manifest(self.directory)?, self.archive.head.module.clone());
        self.directory.verify(&manifest, |name| name == module, &mut self.progress)?;
        self.note().await?;

        let mut items = self.directory.items(&[manifest], &module, &[])?;
        while let Some((key, copies)) = items.next()? {
            for copy in copies {
                self.add(&key, &copy).await?;
            }
        }
        self.applied.base = None;
        self.applied.see(base.link);
        self.note().await
    }

    /// The segments before `end` have all changes below `cut`.
    async fn send_changes(&mut self, end: u64, cut: u64, at_ms: u64) -> Result<(), CliError> {
        let (segments, cuts) = (self.applied.segment..end, self.applied.cut..cut);
        if !cuts.is_empty() {
            self.applied.goal = self.applied.goal.max(cut);
            self.note().await?;

            let mut unfinished = None;
            let archive = self.archive.clone();
            for segment in archive.segments(segments) {
                let segment = segment?;
                let changes = segment.changes(&cuts)?;
                unfinished = unfinished.or(changes.has_later.then_some(segment.number));
                for (key, item) in changes.rows {
                    self.add(&key, &item).await?;
                }
            }
            (self.applied.segment, self.applied.cut) = (unfinished.unwrap_or(end), cut);
        }

        if std::mem::replace(&mut self.applied.at_ms, at_ms) == at_ms && cuts.is_empty() {
            Ok(())
        } else {
            self.note().await
        }
    }

    fn cannot_go_on(&self, why: &str) -> CliError {
        let at = time(self.applied.at_ms);
        CliError::Failed(format!(
            "{why}. The cluster has the entities of {at}: '--finish --as-is' serves those. Otherwise begin anew with \
             empty data directories"
        ))
    }

    fn stopped_by(&self, error: CliError) -> CliError {
        let has_whole_cut = self.applied.cut >= self.applied.goal;
        if has_whole_cut && !is_unavailable(&error) { self.cannot_go_on(&error.to_string()) } else { error }
    }

    fn has_same_history(&self) -> Result<bool, CliError> {
        let of_base = self.applied.base.as_ref().and_then(|base| base.link.as_ref());
        let Some(seen) = self.applied.seen.as_ref().or(of_base) else { return Ok(true) };
        self.archive.continues(seen).map_err(|error| self.stopped_by(error))
    }

    pub(super) async fn reach(&mut self, point: &Point) -> Result<(), CliError> {
        let oldest = self
            .archive
            .head
            .spans()
            .find(|span| span.number == point.span)
            .and_then(|span| span.bases.first());
        match () {
            () if self.is_sealed => return Ok(()),
            () if point.span != self.applied.span || self.archive.head.id != self.id => {
                return Err(self.cannot_go_on("the archive has a gap"));
            }
            () if oldest.is_some_and(|it| it.segment > self.applied.segment) => {
                return Err(self.cannot_go_on("the archive no longer has the next changes"));
            }
            () if !self.has_same_history()? => {
                return Err(self.cannot_go_on(
                    "the archive was put back from an older copy, and does not continue this standby",
                ));
            }
            () if point.cut < self.applied.goal => {
                return Err(CliError::Failed(
                    "this cluster is past that time; choose a later one, or an empty cluster".to_owned(),
                ));
            }
            () => {}
        }
        if let Some(base) = self.applied.base.clone() {
            self.send_base(base).await?;
        }

        // A damaged segment must not leave the cluster between two cuts, so each is checked before any of it is sent.
        let mut intact: Option<Reach> = None;
        let archive = self.archive.clone();
        let numbers = self.applied.segment..point.end_segment;
        for (number, next) in numbers.clone().zip(archive.segments(numbers)) {
            if let Some(reach) = intact.filter(|_| next.is_err() || number.is_multiple_of(SEGMENTS_AT_A_TIME))
            {
                self.send_changes(number, reach.cut.min(point.cut), reach.until_ms).await?;
            }

            let next = next.map_err(|error| self.stopped_by(error))?;
            intact = Some(next.reach);
            self.applied.see(Some(next.link));
        }
        self.send_changes(point.end_segment, point.cut, point.at_ms).await
    }

    /// Lets the cluster serve. Returns the time of its state.
    pub(super) async fn finish(&mut self, point: Option<&Point>) -> Result<u64, CliError> {
        if let Some(point) = point {
            self.reach(point).await?;
        }
        if self.applied.cut < self.applied.goal {
            return Err(CliError::Failed(
                "the cluster has only a part of its last changes; restore into an empty one".to_owned(),
            ));
        }

        if !std::mem::replace(&mut self.is_sealed, true) {
            self.note().await?;
        }

        let answer: RestoreAnswer =
            self.nodes.ask(&self.route, &RestoreOrder::Finish(self.id.clone())).await?;
        self.is_closed = answer.closed == Some(true);
        Ok(self.applied.at_ms)
    }

    /// Goes as far as the archive does without a gap.
    async fn reach_end(&mut self) -> Result<Point, CliError> {
        let own =
            self.archive.head.spans().find(|span| span.number == self.applied.span).and_then(Span::last);
        let point = own.ok_or_else(|| self.cannot_go_on("the archive has a gap"))?;
        self.reach(&point).await?;
        if point.span == self.archive.head.span.number {
            Ok(point)
        } else {
            Err(self.cannot_go_on("the archive has a gap"))
        }
    }
}

/// Says whether the entities serve after a restore to the time `at`.
pub(super) fn describe_outcome(at: &str, is_closed: bool) -> String {
    if is_closed {
        format!("the entities are as they were at {at}, but refuse calls until 'entities open'")
    } else {
        format!("the entities serve, as they were at {at}")
    }
}
