//! Restores from an archive: sends a base, and then the changes up to a cut. The cluster stores how far that is, so any
//! later command can go on, follow further, or let it serve.

use super::archive::{Archive, Base, Point, Reach, Span, lacks_archive, time};
use super::files::Directory;
use super::nodes::Nodes;
use super::snapshots::SnapshotModule;
use super::{JSON, RestoreArguments, warn};
use bytes::Bytes;
use ringwork_cluster::backup::rows;
use ringwork_server::command::client::{CliError, json_line, query_string, write_line};
use ringwork_server::command::progress::Progress;
use ringwork_server::operate::backup::routes::BINARY;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::io::Write;
use std::time::Duration;

/// nginx takes 1 MiB by default.
const BATCH_BYTES: usize = 1_000_000;
const POLL: Duration = Duration::from_millis(100);
/// An archive learns within so many that its source is closed.
const CLOSING_POLLS: usize = 25;
/// An interrupted command repeats about so many.
const SEGMENTS_AT_A_TIME: u64 = 300;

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
    progress: Progress,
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
        let unreadable = || {
            CliError::Failed("the state of the standby cannot be read; is it of a later release?".to_owned())
        };
        let route = format!(
            "/admin/restore/{}",
            SnapshotModule::of(&archive.head.module).ok_or_else(unreadable)?.name
        );
        let id = archive.head.id.clone();
        let step = async |step| {
            nodes.post(&route, JSON, json!({ "step": step, "backup": id }).to_string().into()).await
        };
        step("follow").await?;

        // A standby that is finished has entities, too.
        let begun = match step("begin").await {
            Err(error @ CliError::Refused { status: 409, .. }) if may_be_finished => Err(error),
            begun => Ok(begun?),
        };
        let claimed =
            nodes.post(&format!("{route}/standby"), JSON, json!({ "archive": id }).to_string().into()).await;
        let claimed = claimed.map_err(|error| begun.err().unwrap_or(error))?;

        let claimed: Value = serde_json::from_slice(&claimed).map_err(|_| unreadable())?;
        let new = || {
            let base @ Base { segment, cut: goal, from_ms: at_ms, .. } =
                archive.intact_base(directory, point);
            Ok(Applied { span: point.span, base: Some(base), segment, cut: 0, goal, at_ms, chosen_ms: None })
        };
        let mut applied =
            claimed["progress"].as_str().map_or_else(new, serde_json::from_str).map_err(|_| unreadable())?;

        if let Some(at) =
            applied.chosen_ms.filter(|_| !point.is_chosen && claimed["is_sealed"] != true).map(time)
        {
            return Err(CliError::Failed(format!(
                "a restore to {at} was interrupted here; run it again with --at"
            )));
        }
        applied.chosen_ms = point.is_chosen.then_some(point.at_ms);

        let (turn, is_sealed) =
            ((claimed["turn"][0].as_u64().ok_or_else(unreadable)?, 0), claimed["is_sealed"] == true);
        Ok(Self {
            nodes,
            directory,
            archive,
            id,
            route,
            turn,
            batch: Vec::new(),
            applied,
            is_sealed,
            is_closed: false,
            items: 0,
            progress: Progress::new(),
        })
    }

    async fn post(&self, path: &str, body: Value) -> Result<(), CliError> {
        self.nodes.post(&format!("{}{path}", self.route), JSON, body.to_string().into()).await.map(drop)
    }

    /// Sends the batch, and stores the progress after it.
    async fn note(&mut self) -> Result<(), CliError> {
        self.flush().await?;
        self.turn.1 += 1;
        let (Self { turn, is_sealed, .. }, progress) = (&self, json!(self.applied).to_string());
        let standby = json!({
            "turn": turn, "progress": progress, "until_ms": self.applied.at_ms, "is_sealed": is_sealed,
        });
        self.post("/standby", json!({ "archive": self.id, "standby": standby })).await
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
        self.progress
            .show(|| format!("restoring from {}: {} items so far", time(self.applied.at_ms), self.items));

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
        self.note().await
    }

    /// The segments before `end` have all changes below `cut`.
    async fn send_changes(&mut self, end: u64, cut: u64, at_ms: u64) -> Result<(), CliError> {
        let (segments, cuts) = (self.applied.segment..end, self.applied.cut..cut);
        if !cuts.is_empty() {
            self.applied.goal = self.applied.goal.max(cut);
            self.note().await?;

            let mut unfinished = None;
            for number in segments {
                let (changes, has_later) = self.archive.changes(number, &cuts)?;
                unfinished = unfinished.or(has_later.then_some(number));
                for (key, item) in changes {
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

    async fn reach(&mut self, point: &Point) -> Result<(), CliError> {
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
        for number in self.applied.segment..point.end_segment {
            let next = self.archive.segment(number).map(|(reach, _)| reach);
            if let Some(reach) = intact.filter(|_| next.is_err() || number.is_multiple_of(SEGMENTS_AT_A_TIME))
            {
                self.send_changes(number, reach.cut.min(point.cut), reach.until_ms).await?;
            }
            intact = Some(next?);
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

        let finish = json!({ "step": "finish", "backup": self.id });
        let answer = self.nodes.post(&self.route, JSON, finish.to_string().into()).await?;
        self.is_closed =
            serde_json::from_slice::<Value>(&answer).is_ok_and(|answer| answer["closed"] == true);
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

    /// Follows for so many polls. If it `finishes`, it returns true as soon as it has all of a closed source.
    async fn follow(&mut self, polls: usize, finishes: bool) -> Result<bool, CliError> {
        // An archive that has ended does not know whether its source was opened again.
        let known_ms = self.archive.head.span.reach.until_ms;
        for _ in 0..if self.is_sealed { 0 } else { polls } {
            self.archive.refresh()?;
            let point = self.reach_end().await?;
            if finishes && point.is_final && point.at_ms != known_ms {
                return Ok(true);
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(false)
    }
}

/// The newest state, without a look at its segments. A standby that has them does not read them again.
async fn newest(arguments: &RestoreArguments) -> Result<(Archive, Point), CliError> {
    let mut archive =
        Archive::open(&arguments.directory)?.ok_or_else(|| lacks_archive(&arguments.directory))?;
    if arguments.follow && archive.head.span.bases.is_empty() {
        warn("waiting for the archive's full backup");
        while archive.head.span.bases.is_empty() {
            tokio::time::sleep(POLL).await;
            archive.refresh()?;
        }
    }

    let last = archive.head.spans().rev().find_map(Span::last).filter(|_| arguments.at.is_none());
    last.map_or_else(|| archive.point(arguments.at), Ok).map(|point| (archive, point))
}

/// Says whether the entities serve after a restore to the time `at`.
pub(super) fn describe_outcome(at: &str, is_closed: bool) -> String {
    if is_closed {
        format!("the entities are as they were at {at}, but refuse calls until 'entities open'")
    } else {
        format!("the entities serve, as they were at {at}")
    }
}

/// `restore` with `--follow`, `--finish` or both.
pub(super) async fn run(
    nodes: &Nodes,
    arguments: &RestoreArguments,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let (directory, (archive, point)) = (Directory::open(&arguments.directory)?, newest(arguments).await?);
    let mut standby = Standby::claim(nodes, &directory, archive, &point, true).await?;

    let was_sealed = standby.is_sealed;
    if was_sealed && !arguments.finish {
        return Err(CliError::Failed(
"this cluster has been promoted, and follows the archive no longer. If that was interrupted, run --finish \
             again. A new standby needs empty data directories".to_owned()));
    }

    let polls = match arguments.at {
        Some(_) => 0,
        None if arguments.follow => usize::MAX,
        None => CLOSING_POLLS,
    };
    let is_whole = match standby.follow(polls, arguments.finish).await {
        Err(error) if arguments.as_is => {
            warn(&error.to_string());
            false
        }
        followed => followed?,
    };

    let at = time(standby.finish(arguments.at.map(|_| &point)).await?);
    let loss = if was_sealed {
        "an earlier command has decided that"
    } else if is_whole {
        "the source is closed, and no call is lost"
    } else {
        "any later calls are lost; keep the source from serving"
    };
    let outcome = describe_outcome(&at, standby.is_closed);
    drop(standby);
    match arguments.node.json {
        true => write_line(output, &json_line(&json!({ "at": at, "source_closed": is_whole }))),
        false => write_line(output, &format!("{outcome}; {loss}")),
    }
}
