//! `backup --follow`: adds a segment each second, takes full backups beside that, and removes what is too old.

use super::archive::{Archive, Base, Head, Reach, Span, time};
use super::files::{Directory, Manifest, sha256};
use super::nodes::Nodes;
use super::snapshots::SnapshotModule;
use super::taking::{contents, take};
use super::{BackupArguments, JSON, announce, warn};
use actix_rt::task::JoinHandle;
use ringwork_cluster::backup::rows;
use ringwork_platform::time::Clock;
use ringwork_server::command::client::{CliError, write_line};
use ringwork_server::operate::backup::routes::Contents;
use serde_json::{Value, json};
use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::time::Duration;

const STEP_EVERY: Duration = Duration::from_secs(1);
const FAILED_BASE_PAUSE_MS: u64 = 10_000;

/// A full backup that is under way. It began before this segment of this span.
struct Taking {
    span: u64,
    segment: u64,
    task: JoinHandle<Result<Manifest, CliError>>,
}

struct Following<'a> {
    arguments: &'a BackupArguments,
    nodes: Nodes,
    route: String,
    archive: Archive,
    clock: Clock,
    taking: Option<Taking>,
    /// No full backup begins before this time.
    paused_until_ms: u64,
}

/// The module that an archive can follow, and its route.
fn module_of(cluster: &Contents) -> Result<(String, String), CliError> {
    let found = cluster
        .services
        .iter()
        .find_map(|it| Some((it.clone(), format!("/admin/backup/{}/archive", SnapshotModule::of(it)?.name))));
    found.ok_or_else(|| {
        CliError::Failed(
            "only entities can be followed, and the cluster has none; other modules have 'replication'"
                .to_owned(),
        )
    })
}

pub(super) async fn stop(arguments: &BackupArguments, output: &mut dyn Write) -> Result<(), CliError> {
    // One that still runs would begin again.
    let folder = Archive::folder(&arguments.directory);
    let _lock = folder.exists().then(|| Directory::create(&folder)).transpose()?;

    let nodes = Nodes::new(&arguments.node.node, false)?;
    let (_, route) = module_of(&nodes.insist(contents).await?)?;
    nodes.post(&format!("{route}/stop"), JSON, Default::default()).await?;
    write_line(
        output,
        if arguments.node.json { "{}" } else { "the cluster keeps no more changes for an archive" },
    )
}

pub(super) async fn follow(arguments: &BackupArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let (nodes, path) = (Nodes::new(&arguments.node.node, true)?, &arguments.directory);
    let cluster = nodes.insist(contents).await?;
    let (module, route) = module_of(&cluster)?;

    let _lock = Directory::create(&Archive::folder(path))?;
    let archive = match Archive::open(path)? {
        Some(archive) if archive.head.cluster == cluster.cluster => archive,
        None if Directory::open(path)?.numbers()?.is_empty() => {
            let id = sha256(&RandomState::new().hash_one(&cluster.cluster).to_be_bytes());
            Archive::new(
                path,
                Head {
                    id,
                    cluster: cluster.cluster,
                    module,
                    begun_ms: Clock::system().wall_ms(),
                    ..Head::default()
                },
            )
        }
        _ => {
            return Err(CliError::Failed(format!(
                "{} has other backups, or is of another cluster; take a new directory",
                path.display()
            )));
        }
    };

    let mut following = Following {
        arguments,
        nodes,
        route,
        archive,
        clock: Clock::system(),
        taking: None,
        paused_until_ms: 0,
    };
    following.remove_old()?;
    following.archive.save()?;
    loop {
        let next = tokio::time::sleep(STEP_EVERY);
        following.round(output).await?;
        next.await;
    }
}

impl Following<'_> {
    async fn round(&mut self, output: &mut dyn Write) -> Result<(), CliError> {
        // A base counts from the first cut that was asked for after its end.
        let taken = self.taking.take_if(|taking| taking.task.is_finished());
        while !self.step().await? {}
        if let Some(taken) = taken {
            self.add_base(taken, output).await?;
            self.archive.remove_unused(&Directory::open(&self.arguments.directory)?)?;
        }

        if self.taking.is_none() {
            self.remove_old()?;
            self.begin_base();
        }
        Ok(())
    }

    /// Returns whether the cut is complete.
    async fn step(&mut self) -> Result<bool, CliError> {
        let head = &mut self.archive.head;
        if head.cursor["goal"].is_null() {
            head.asked_ms = self.clock.wall_ms();
        }

        // Until a span has a base, nothing of it can be restored, so the lag goes on.
        let until_ms = head.spans().rev().find_map(Span::last).map_or(head.begun_ms, |last| last.at_ms);
        let order = json!({ "archive": head.id, "cluster": head.cluster, "until_ms": until_ms, "cursor": head.cursor });
        let mut changes = match self.nodes.post(&self.route, JSON, order.to_string().into()).await {
            Err(CliError::Refused { code: Some(code), .. }) if code == "archive-gap" => {
                warn(&format!(
                    "the archive has a gap after {}: the logs were too long, or a group was recovered or put back. \
                 It goes on with a full backup, and standbys have to begin anew",
                    time(until_ms)
                ));
                let next = Span {
                    number: head.span.number + 1,
                    next_segment: head.span.next_segment,
                    ..Span::default()
                };
                head.earlier
                    .extend(Some(std::mem::replace(&mut head.span, next)).filter(|it| !it.bases.is_empty()));
                head.cursor = Value::Null;
                tokio::time::sleep(STEP_EVERY).await;
                return self.archive.save().map(|()| false);
            }
            answer => answer?,
        };

        let cursor =
            rows::take(&mut changes).and_then(|(_, cursor)| serde_json::from_slice::<Value>(&cursor).ok());
        let garbled =
            || CliError::Failed(format!("{} sent changes that cannot be read", self.nodes.current().url()));
        let (cut, cursor) =
            cursor.and_then(|cursor| Some((cursor["complete_cut"].as_u64()?, cursor))).ok_or_else(garbled)?;

        let (is_complete, has_news) =
            (cursor["goal"].is_null(), cut != head.span.reach.cut || !changes.is_empty());
        if is_complete {
            head.span.reach = Reach { cut, until_ms: head.asked_ms, ended_ms: self.clock.wall_ms() };
        }
        (head.span.is_final, head.cursor) = (is_complete && cursor["is_final"] == true, cursor);
        if has_news {
            self.archive.append(&changes)?;
        }
        self.archive.save().map(|()| is_complete)
    }

    fn ago_ms(&self, time: Duration) -> u64 {
        self.clock.wall_ms().saturating_sub(time.as_millis().try_into().unwrap_or(u64::MAX))
    }

    fn begin_base(&mut self) {
        let (span, due_ms) =
            (&self.archive.head.span, self.ago_ms(self.arguments.full_every.min(self.arguments.keep)));
        let is_there = |base: &Base| {
            let found = Directory::open(&self.arguments.directory)
                .and_then(|it| it.check_sizes(&base.manifest(&it)?));
            found.inspect_err(|error| warn(&format!("the archive needs a new full backup: {error}"))).is_ok()
        };
        if self.clock.wall_ms() < self.paused_until_ms
            || span.bases.last().is_some_and(|base| base.from_ms > due_ms && is_there(base))
        {
            return;
        }

        let (client, arguments) =
            (self.nodes.current(), BackupArguments { full: true, ..self.arguments.clone() });
        let task = actix_rt::spawn(async move { take(&client, &arguments).await });
        self.taking = Some(Taking { span: span.number, segment: span.next_segment, task });
    }

    async fn add_base(&mut self, taken: Taking, output: &mut dyn Write) -> Result<(), CliError> {
        let manifest = match taken.task.await.map_err(|error| CliError::Failed(error.to_string()))? {
            Ok(_) if taken.span != self.archive.head.span.number => return Ok(()),
            Ok(manifest) => manifest,
            Err(error) => {
                warn(&format!("a full backup has failed, and is tried again: {error}"));
                self.paused_until_ms = self.clock.wall_ms() + FAILED_BASE_PAUSE_MS;
                return Ok(());
            }
        };

        let Span { bases, reach, .. } = &mut self.archive.head.span;
        // Its number is used again if an earlier one was removed by hand.
        bases.retain(|base| base.backup < manifest.number);
        bases.push(Base {
            backup: manifest.number,
            sha256: manifest.sha256(),
            segment: taken.segment,
            cut: reach.cut,
            from_ms: reach.ended_ms,
        });
        self.archive.save()?;
        announce(&self.nodes.current(), &manifest, self.arguments.node.json, output).await
    }

    /// The newest base stays, however old it is.
    fn remove_old(&mut self) -> Result<(), CliError> {
        let (kept_from_ms, head) = (self.ago_ms(self.arguments.keep), &mut self.archive.head);
        let bases = |head: &Head| head.spans().map(|span| span.bases.len()).sum::<usize>();
        let before = bases(head);

        head.earlier.retain(|span| span.reach.until_ms >= kept_from_ms || head.span.bases.is_empty());
        for Span { bases, .. } in head.earlier.iter_mut().chain([&mut head.span]) {
            bases.drain(..bases.iter().rposition(|base| base.from_ms <= kept_from_ms).unwrap_or(0));
        }
        if bases(head) == before {
            return Ok(());
        }

        // On a full disk, the head can only be written afterwards.
        let saved = self.archive.save();
        self.archive.remove_unused(&Directory::open(&self.arguments.directory)?)?;
        saved.or_else(|_| self.archive.save())
    }
}
