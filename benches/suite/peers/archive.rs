//! The archive of entities: what it adds to a call, how fast it and a standby catch up, and their memory.

use super::client::{Client, Protocol, Work};
use super::collections::{CALM_AFTER, NOTES_AT_A_TIME};
use super::entities::{in_turn, load};
use super::{compare, middle};
use crate::node::{Cluster, Process, Programs, now};
use crate::table::{Bar, Table};
use crate::{Outcome, Suite};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const BACKLOG_CALLS: u64 = 200_000;
const MILLION: u64 = 1_000_000;
const POLL: Duration = Duration::from_millis(50);
const WITHIN: Duration = Duration::from_secs(1200);

fn command(programs: &Programs, [verb, option]: [&str; 2], directory: &Path, node: &Process) -> Command {
    let mut command = Command::new(&programs.ringwork);
    command.arg(verb).arg(directory).args([option, "--node", &format!("http://{}", node.http)]);
    command
}

/// The time up to which the archive can be restored.
fn until_ms(directory: &Path) -> Option<u64> {
    let head: serde_json::Value =
        serde_json::from_slice(&std::fs::read(directory.join("archive/head.json")).ok()?).ok()?;
    let span = &head["archive"]["span"];
    span["reach"]["until_ms"].as_u64().filter(|_| !span["bases"][0].is_null())
}

/// A command that has caught up, with its time and its highest memory, and that of its node.
struct CaughtUp {
    process: Process,
    seconds: f64,
    most_mb: [f64; 2],
}

async fn catch_up(command: Command, node: &Process, is_done: impl Fn() -> bool) -> Outcome<CaughtUp> {
    let (begun, process, mut most_mb) = (now(), Process::other(command, node.http)?, [0.0f64; 2]);
    while !is_done() {
        if now() > begun + WITHIN {
            return Err("the archive or its standby does not catch up".into());
        }
        most_mb = [most_mb[0].max(process.resident_mb()), most_mb[1].max(node.resident_mb())];
        tokio::time::sleep(POLL).await;
    }
    Ok(CaughtUp { process, seconds: (now() - begun).as_secs_f64(), most_mb })
}

async fn archive(programs: &Programs, directory: &Path, node: &Process) -> Outcome<CaughtUp> {
    let begun_ms = std::time::UNIX_EPOCH.elapsed()?.as_millis() as u64;
    catch_up(command(programs, ["backup", "--follow"], directory, node), node, || {
        until_ms(directory) >= Some(begun_ms)
    })
    .await
}

/// The archive has the first key of the load. A standby shows it to operators, but refuses calls.
async fn restore(programs: &Programs, directory: &Path, node: &Process) -> Outcome<CaughtUp> {
    let has_begun = || {
        node.get("/admin/backup/entities/key?entity=probes&key=k0000000")
            .is_ok_and(|key| !key["state"].is_null())
    };
    let serves = || has_begun() && node.get("/probes/k0000000/count").is_ok_and(|count| count.is_u64());
    catch_up(command(programs, ["restore", "--finish"], directory, node), node, serves).await
}

pub async fn costs(suite: &Suite, programs: &Programs, table: &mut Table) -> Outcome {
    let start = |host| {
        Cluster::start_at(host, programs, &suite.directory.path().join("archived"), 3, &[]).map(|it| it.0)
    };
    let (source, plain, directory) = (start(101)?, start(111)?, suite.directory.path().join("archive"));
    let follower = archive(programs, &directory, source.node(0)?).await?.process;

    let mut loads = [&source, &plain].map(|cluster| load(cluster.running(), Protocol::Http, Work::Call));
    loads[0].servers.push(&follower);
    for load in &loads {
        load.fill(1).await?;
    }
    let [with, without] = in_turn(suite, &loads).await?;
    compare(table, "a call with an archive and its command, against none", 1.15, &with, &without);
    drop((follower, plain));

    // A new archive, so that the standby gets only this backlog.
    command(programs, ["backup", "--stop"], &directory, source.node(0)?).output()?;
    std::fs::remove_dir_all(&directory)?;
    drop(archive(programs, &directory, source.node(0)?).await?);
    load(source.running(), Protocol::Http, Work::Call).fill_with(BACKLOG_CALLS, BACKLOG_CALLS, 100).await?;

    let archived = archive(programs, &directory, source.node(0)?).await?.seconds;
    let restored = restore(programs, &directory, start(121)?.node(0)?).await?.seconds;
    let half = middle(&without, |round| round.per_second) / 2.0;
    for (what, seconds) in [("an archive", archived), ("a standby", restored)] {
        let rate = BACKLOG_CALLS as f64 / seconds;
        let remark = format!("{half:.0} against {rate:.0} calls a second");
        table.row(
            &format!("half the highest load, against {what} that catches up"),
            Bar::Most(0.33, 0.33),
            half / rate,
            "×",
            remark,
        );
    }
    Ok(())
}

/// Single nodes, from the start of a full backup until its standby serves.
pub async fn memory(suite: &Suite, programs: &Programs, table: &mut Table) -> Outcome {
    let start = |host| {
        Cluster::start_at(host, programs, &suite.directory.path().join("large"), 1, &[]).map(|it| it.0)
    };
    let (source, mut found) = (start(131)?, Vec::new());
    load(source.running(), Protocol::Http, Work::Call).fill_with(1, 1, 1).await?;

    for (host, keys) in [(132, 0..MILLION), (133, MILLION..10 * MILLION)] {
        let (node, directory) = (source.node(0)?, suite.directory.path().join(format!("archive{host}")));
        let mut client = Client::connect(Protocol::Http, node.http).await?;
        for first in keys.step_by(NOTES_AT_A_TIME as usize) {
            client.post(&format!("/notes/{first}/fill/{}", first + NOTES_AT_A_TIME), "").await?;
        }
        tokio::time::sleep(CALM_AFTER).await;

        let archived = archive(programs, &directory, node).await?.most_mb;
        command(programs, ["backup", "--stop"], &directory, node).output()?;
        found.push([archived, restore(programs, &directory, start(host)?.node(0)?).await?.most_mb].concat());
    }

    for (place, what) in ["`backup`", "its node", "`restore`", "the standby"].into_iter().enumerate() {
        let (small, large) = (found[0][place], found[1][place]);
        table.row(
            &format!("memory of {what}, ten million keys against one"),
            Bar::Most(1.3, 1.3),
            large / small,
            "×",
            format!("{large:.0} against {small:.0} MB"),
        );
    }
    Ok(())
}
