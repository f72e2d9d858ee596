//! `restore` with `--follow`, `--finish` or both: how long a standby follows, and whether it may be promoted.

use super::super::archive::clock::TOLERANCE_MS;
use super::super::archive::{Archive, Point, Span};
use super::super::files::Directory;
use super::super::nodes::Nodes;
use super::super::nodes::contents;
use super::super::storage::is_unavailable;
use super::super::times::time;
use super::super::{RestoreArguments, warn};
use super::{Standby, describe_outcome};
use futures_util::future::join_all;
use ringwork_platform::time::Clock;
use ringwork_server::command::client::{CliError, json_line, printable, write_line};
use ringwork_server::command::progress::Progress;
use serde_json::json;
use std::io::Write;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// An archive learns within its interval and this time that its source is closed.
const CLOSING_NOTICED_WITHIN: Duration = Duration::from_millis(1500);
/// An archive that is further behind than its interval and this time has not kept up with its source.
const USUAL_LAG_MAX: Duration = Duration::from_secs(10);
const PING_WITHIN: Duration = Duration::from_secs(2);

/// The address comes from a file, so it gets no credentials. A node with TLS answers with an alert, and a proxy
/// without nodes with a status from 500 on.
async fn answers(address: &str) -> bool {
    let ping = async {
        let mut connection = tokio::net::TcpStream::connect(address).await.ok()?;
        connection.write_all(b"GET /ping HTTP/1.0\r\n\r\n").await.ok()?;

        let mut answer = [0; b"HTTP/1.0 5".len()];
        let count = connection.read(&mut answer).await.ok()?;
        Some(count > 0 && !answer.ends_with(b" 5"))
    };
    tokio::time::timeout(PING_WITHIN, ping).await == Ok(Some(true))
}

impl Standby<'_> {
    /// Returns true as soon as it has all of a closed source, if it is to be promoted.
    async fn follow(&mut self, arguments: &RestoreArguments) -> Result<bool, CliError> {
        // An archive that has ended does not know whether its source was opened again.
        let known = self.archive.head.span.reach.until();
        let mut caught_up: Option<Progress> = None;

        loop {
            let waited = caught_up.as_ref().map(Progress::elapsed).unwrap_or_default();
            let is_last = !arguments.follow && waited > self.archive.head.interval() + CLOSING_NOTICED_WITHIN;

            self.archive.refresh()?;
            if is_last || !self.archive.is_changing_hands {
                let point = self.reach_end().await?;
                let is_whole =
                    arguments.finish && point.is_final && self.archive.head.span.reach.until() > known;
                if is_whole || is_last {
                    return Ok(is_whole);
                }
            }

            self.has_caught_up = true;
            self.progress = Progress::new();
            caught_up.get_or_insert_with(Progress::new);
            tokio::time::sleep(self.archive.poll_interval()).await;
        }
    }

    /// Says what a promotion gives up. It is refused if the source could still supply that.
    async fn announce_loss(&self, is_accepted: bool) -> Result<(), CliError> {
        let head = &self.archive.head;

        // One slow clock must not hide the loss.
        let cluster = tokio::time::timeout(PING_WITHIN, contents(&self.nodes.current())).await;
        let now_ms =
            cluster.ok().and_then(|cluster| cluster.ok()?.now_ms).unwrap_or(0).max(Clock::system().wall_ms());
        let last = head.span.reach;
        let source_ahead_ms = last.disputed_ms.map_or(0, |own_ms| last.ended_ms.saturating_sub(own_ms));
        let source_now_ms = now_ms + source_ahead_ms;

        let behind = Duration::from_millis(source_now_ms.saturating_sub(self.applied.at_ms));
        let is_unknown = self.applied.at_ms > source_now_ms + TOLERANCE_MS;
        let age = if is_unknown {
            "by a clock that was ahead".to_owned()
        } else {
            format!("which was {} s ago", behind.as_secs())
        };
        let calls =
            if head.span.is_final { "any calls of a source that was opened again" } else { "the calls" };
        let loss = format!("{calls} after {}, {age}", time(self.applied.at_ms));

        if !is_accepted && (is_unknown || behind > head.interval() + USUAL_LAG_MAX) {
            let own = self.nodes.addresses();
            let sources = head.sources.iter().filter(|address| !own.contains(address));
            let alive =
                join_all(sources.map(async |address| answers(address).await.then_some(address))).await;

            if let Some(address) = alive.into_iter().flatten().next() {
                return Err(CliError::Failed(format!(
                    "this would give up {loss}, although the source's address {} still answers. To keep them, have the \
                     source closed and 'backup --follow' running, and try again. To give them up, add --as-is",
                    printable(address)
                )));
            }
        }
        warn(&format!("giving up {loss}"));
        Ok(())
    }
}

/// The newest state, without a look at its segments. A standby that has them does not read them again.
async fn newest(directory: &Directory, arguments: &RestoreArguments) -> Result<(Archive, Point), CliError> {
    let mut archive = Archive::require(&directory.place)?;
    if arguments.follow && archive.head.span.bases.is_empty() {
        warn("waiting for the archive's full backup");
        while archive.head.span.bases.is_empty() {
            tokio::time::sleep(archive.poll_interval()).await;
            archive.refresh()?;
        }
    }

    let last = archive.head.spans().rev().find_map(Span::last).filter(|_| arguments.at.is_none());
    last.map_or_else(|| archive.point(directory, arguments.at), Ok).map(|point| (archive, point))
}

pub(crate) async fn run(arguments: &RestoreArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let nodes = Nodes::new(&arguments.node.node, arguments.follow)?;
    let directory = Directory::open(&arguments.place()?)?;
    let (archive, point) = newest(&directory, arguments).await?;

    if nodes.insist(contents).await?.archive.is_restoring {
        return Err(CliError::Failed(
            "this cluster waits for the restore of all its modules. For a standby, start it empty and without \
             cluster.await_restore. To replace a lost cluster, run the command without --follow and --finish"
                .to_owned(),
        ));
    }

    let mut standby = Standby::claim(&nodes, &directory, archive, &point, true).await?;
    let was_sealed = standby.is_sealed;
    if was_sealed && !arguments.finish {
        return Err(CliError::Failed(
            "this cluster has been promoted, and follows the archive no longer. If that was interrupted, run --finish \
             again. A new standby needs empty data directories"
                .to_owned(),
        ));
    }

    let mut is_whole = false;
    if !was_sealed && arguments.at.is_none() {
        match standby.follow(arguments).await {
            Err(error) if arguments.as_is && !is_unavailable(&error) => warn(&error.to_string()),
            followed => is_whole = followed?,
        }
        if !is_whole {
            standby.announce_loss(arguments.as_is).await?;
        }
    }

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
