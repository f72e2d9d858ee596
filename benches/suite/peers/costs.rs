//! What the write path costs besides CPU time on one worker: counted work, several workers, and a store that flushes
//! and merges. With `--before`, another build is measured in turn.

use super::client::{Protocol, Work};
use super::load::{Load, Measured, USERS, VALUE_BYTES};
use super::{ROWS, Row, Systems, compare, links};
use crate::node::{Cluster, Process, Programs, ask, now, until};
use crate::table::{Bar, Table, median};
use crate::{Outcome, Suite};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

pub const PARTS: [&str; 7] = ["before", "counts", "workers", "growth", "store", "links", "first-copy"];

pub(super) const APPEND: &Row = &ROWS[0];
const PIPELINED_APPEND: &Row = &ROWS[1];
const PIPELINED_PUT: &Row = &ROWS[5];
pub(super) const BATCH: &Row = &ROWS[2];
pub(super) const PUT: &Row = &ROWS[6];
const GET: &Row = &ROWS[9];
/// The operations of a round under valgrind.
pub(super) const COUNTED: u64 = 1280;
/// More messages than the buffers of a node hold.
const STORED: u64 = 320_000;

pub(super) fn load<'a>(cluster: &'a Cluster<'_>, row: &Row) -> Load<'a> {
    Systems(vec![cluster.running().collect()]).load(0, row)
}

/// Each cluster that runs at the same time needs another number.
pub(super) fn start<'a>(
    programs: &'a Programs,
    directory: &Path,
    number: u8,
    settings: &[&str],
) -> Outcome<Cluster<'a>> {
    Ok(Cluster::start_at(10 * (number + 1), programs, directory, 3, settings)?.0)
}

/// Adds the median of the rounds' ratios, or the figure alone if there is nothing to compare it with.
pub(super) fn ratio(
    table: &mut Table,
    what: &str,
    bar: f64,
    unit: &'static str,
    [ours, other]: [Vec<f64>; 2],
) {
    let ratio = median(ours.iter().zip(&other).map(|(ours, other)| ours / other).collect());
    let [ours, other] = [ours, other].map(|rounds| median(rounds).unwrap_or(f64::NAN));
    match ratio {
        Some(ratio) => {
            table.row(what, Bar::Most(bar, bar), ratio, "×", format!("{ours:.1} against {other:.1} {unit}"))
        }
        None => table.row(what, Bar::None, ours, unit, ""),
    }
}

/// A program that starts the node under callgrind.
pub(super) fn counting(programs: &Programs, directory: &Path) -> Outcome<Programs> {
    // rustix asks the kernel where its clocks are, gets the answer for valgrind itself, and crashes. If that fails,
    // it reads a file that valgrind provides.
    let script = format!(
        "#!/bin/sh\nexec strace -D -f --seccomp-bpf -o /dev/null -e trace=prctl -e inject=prctl:error=EINVAL valgrind \
         --tool=callgrind --instr-atstart=no --collect-systime=yes --compress-strings=no --callgrind-out-file={:?} \
         {:?} \"$@\"\n",
        directory.join("counts"),
        programs.ringwork
    );
    let ringwork = directory.join("counting");
    std::fs::create_dir_all(directory)?;
    std::fs::write(&ringwork, script)?;
    std::fs::set_permissions(&ringwork, std::fs::Permissions::from_mode(0o700))?;
    Ok(Programs { ringwork, ..programs.clone() })
}

pub(super) fn tell_callgrind(node: &Process, command: &str) -> Outcome {
    let output =
        Command::new("vgdb").arg(format!("--pid={}", node.id())).args(command.split(' ')).output()?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
}

/// Instructions, allocations and system calls of one operation.
pub(super) fn read_counts(text: &str) -> Option<[f64; 3]> {
    let mut totals =
        text.lines().find_map(|line| line.strip_prefix("totals: "))?.split(' ').flat_map(str::parse::<f64>);
    let calls_of = |name| {
        let call = format!("\ncfn={name}");
        let count = |rest: &str| rest.split_once("\ncalls=")?.1.split(' ').next()?.parse::<f64>().ok();
        text.split(&call).skip(1).filter_map(count).sum::<f64>()
    };
    let allocations =
        ["mi_malloc_aligned", "mi_zalloc_aligned", "mi_realloc_aligned"].map(calls_of).iter().sum();

    // Reading the clock is a system call only under valgrind.
    let counts = [totals.next()?, allocations, totals.next()? - calls_of("clock_gettime")];
    Some(counts.map(|count| count / COUNTED as f64))
}

/// One node with three copies.
async fn counts(builds: &[Programs], directory: &Path, rounds: u32, table: &mut Table) -> Outcome {
    let directories: Vec<_> = (0..builds.len()).map(|number| directory.join(number.to_string())).collect();
    let programs: Vec<_> =
        builds.iter().zip(&directories).map(|(build, its)| counting(build, its)).collect::<Outcome<_>>()?;
    let mut nodes = Vec::new();
    for ((programs, directory), host) in programs.iter().zip(&directories).zip(1..) {
        let node = Cluster::alone_at(host, programs, directory, &["http.workers=1"])?;
        load(&node, PUT).fill_with(COUNTED, USERS, VALUE_BYTES).await?;
        tell_callgrind(node.node(0)?, "instrumentation on")?;
        nodes.push(node);
    }

    // Gets come first. With more data, a store flushes all its buffers as soon as the writes pause.
    let mut dumps = 1..;
    let pipelined = [(PIPELINED_APPEND, 0.75), (PIPELINED_PUT, 0.75)];
    for (row, bar) in [(GET, 0.8), (APPEND, 0.65), (BATCH, 0.65), (PUT, 0.65)].into_iter().chain(pipelined) {
        for node in &nodes {
            load(node, row).fill_with(COUNTED, USERS, VALUE_BYTES).await?;
        }

        let mut counted: [[Vec<f64>; 2]; 3] = Default::default();
        for dump in dumps.by_ref().take(rounds as usize) {
            for (number, node) in nodes.iter().enumerate() {
                tell_callgrind(node.node(0)?, "zero")?;
                load(node, row).fill_with(COUNTED, USERS, VALUE_BYTES).await?;
                tell_callgrind(node.node(0)?, "dump")?;

                let text = std::fs::read_to_string(directories[number].join(format!("counts.{dump}")))?;
                let figures = read_counts(&text).ok_or("callgrind has written no totals")?;
                counted.iter_mut().zip(figures).for_each(|(all, figure)| all[number].push(figure));
            }
        }
        for (all, (unit, bar)) in
            counted.into_iter().zip([("instructions", bar), ("allocations", 1.0), ("system calls", 1.0)])
        {
            ratio(table, &format!("{}: {unit}", row.what), bar, unit, all);
        }
    }
    Ok(())
}

/// The CPU seconds of all nodes under the lock of commits, and in all.
fn cpu_seconds(cluster: &Cluster<'_>) -> Outcome<(f64, f64)> {
    let mut locked = 0.0;
    for node in cluster.running() {
        let (_, metrics) = ask(node.http, "GET", "/metrics")?;
        let value =
            metrics.lines().find_map(|line| line.strip_prefix("ringwork_storage_commit_cpu_seconds_total "));
        locked += value.ok_or("the node does not measure its commits")?.parse::<f64>()?;
    }
    Ok((locked, cluster.running().map(Process::cpu_time).sum::<Duration>().as_secs_f64()))
}

/// Four clusters with one worker each show what workers would cost if they shared nothing, not even connections.
async fn workers(programs: &Programs, directory: &Path, rounds: u32, table: &mut Table) -> Outcome {
    let start = |number, workers| start(programs, directory, number, &[&format!("http.workers={workers}")]);
    let clusters = [start(0, 1)?, start(1, 4)?];
    let separate = [start(2, 1)?, start(3, 1)?, start(4, 1)?, start(5, 1)?];

    for row in [APPEND, BATCH, PUT] {
        // In this order even four connections reach all clusters.
        let nodes = (0..3).flat_map(|number| separate.iter().flat_map(move |cluster| cluster.node(number)));
        let of_separate = Systems(vec![nodes.collect()]).load(0, row);
        for cluster in clusters.iter().chain(&separate) {
            load(cluster, row).fill(2).await?;
        }

        let (mut costs, mut shares): ([Vec<Measured>; 3], [Vec<f64>; 2]) = Default::default();
        for _ in 0..rounds {
            for (number, cluster) in clusters.iter().enumerate() {
                let before = cpu_seconds(cluster)?;
                costs[number].push(load(cluster, row).measure().await?);
                let after = cpu_seconds(cluster)?;
                shares[number].push(100.0 * (after.0 - before.0) / (after.1 - before.1));
            }
            costs[2].push(of_separate.measure().await?);
        }

        compare(table, &format!("{}: four workers against one", row.what), 1.25, &costs[1], &costs[0]);
        compare(table, &format!("{}: four clusters against one", row.what), 1.25, &costs[2], &costs[0]);
        for (shares, workers) in shares.into_iter().zip(["one worker", "four workers"]) {
            let what = format!("{}: CPU under the lock of commits, {workers}", row.what);
            table.row(&what, Bar::Most(12.0, 12.0), median(shares).unwrap_or(f64::NAN), "%", "");
        }
    }
    Ok(())
}

async fn growth(programs: &Programs, directory: &Path, rounds: u32, table: &mut Table) -> Outcome {
    let clusters = [start(programs, directory, 0, &[])?, start(programs, directory, 1, &[])?];

    // In turn, because a pause would empty the buffers, and the rounds must include flushing.
    for (cluster, count) in (0..40).flat_map(|_| clusters.iter().zip([STORED / 4, STORED / 40])) {
        load(cluster, BATCH).fill_with(count, USERS, VALUE_BYTES).await?;
    }

    let mut costs: [Vec<Measured>; 2] = Default::default();
    for (number, cluster) in (0..rounds).flat_map(|_| clusters.iter().enumerate()) {
        costs[number].push(load(cluster, APPEND).measure().await?);
    }
    compare(table, "append: with ten times the messages", 1.3, &costs[0], &costs[1]);
    Ok(())
}

/// Ends the last node, and returns the milliseconds until it answers again.
fn restart(cluster: &mut Cluster<'_>, end: fn(Process) -> Outcome) -> Outcome<f64> {
    cluster.nodes[2].take().map(end).transpose()?;
    let (begun, node) = (now(), cluster.spawn(2)?);
    until("the node is ready", Duration::from_millis(2), || node.is_ready())?;
    cluster.nodes[2] = Some(node);
    Ok((now() - begun).as_secs_f64() * 1e3)
}

/// Each round fills a new cluster of each build.
async fn store(builds: &[Programs], directory: &Path, rounds: u32, table: &mut Table) -> Outcome {
    let (mut figures, mut half_load): ([[Vec<f64>; 2]; 6], _) = (Default::default(), None);
    for (number, programs) in (0..rounds).flat_map(|_| builds.iter().enumerate().rev()) {
        let mut cluster = start(programs, directory, 0, &[])?;
        load(&cluster, BATCH).fill_with(STORED, USERS, VALUE_BYTES).await?;
        let cpu_us =
            cluster.running().map(Process::cpu_time).sum::<Duration>().as_secs_f64() * 1e6 / STORED as f64;
        let written = cluster.node(0)?.written_bytes()? as f64 / STORED as f64;

        // Both builds get the same rate.
        let most = load(&cluster, APPEND).measure().await?.per_second;
        let per_second = Some(*half_load.get_or_insert(most / 2.0));
        let p99_ms = Load { per_second, ..load(&cluster, APPEND) }.measure().await?.p99_ms;
        let resident_mb = cluster.running().map(Process::resident_mb).fold(0.0, f64::max);

        let (killed_ms, stopped_ms) =
            (restart(&mut cluster, Process::kill)?, restart(&mut cluster, Process::stop)?);
        let measured = [cpu_us, p99_ms, resident_mb, written, killed_ms, stopped_ms];
        figures.iter_mut().zip(measured).for_each(|(all, figure)| all[number].push(figure));
        drop(cluster);
        std::fs::remove_dir_all(directory)?;
    }

    let names = [
        ("append in batches, until the store flushes", "µs"),
        ("p99 of an append at half load", "ms"),
        ("resident memory", "MB"),
        ("written to disk for a copy of a message", "bytes"),
        ("start after a kill", "ms"),
        ("start after a stop", "ms"),
    ];
    names.into_iter().zip(figures).for_each(|((what, unit), all)| ratio(table, what, 1.0, unit, all));
    Ok(())
}

async fn beside_build(suite: &Suite, builds: &[Programs], directory: &Path, table: &mut Table) -> Outcome {
    let [ours, other] = builds else { return Err("name another build with --before".into()) };
    let clusters = [start(ours, directory, 0, &[])?, start(other, directory, 1, &[])?];

    for row in ROWS.iter().filter(|row| (row.protocol, row.depth) == (Protocol::Http, 1)) {
        let loads = clusters.each_ref().map(|cluster| load(cluster, row));
        for load in &loads {
            load.fill(1).await?;
        }
        let rounds = super::entities::in_turn(suite, &loads).await?;
        compare(table, &format!("{}, against the other build", row.what), 1.05, &rounds[0], &rounds[1]);
    }
    Ok(())
}

/// Runs the chosen parts, or all.
pub async fn measure(suite: &Suite, before: Option<PathBuf>, only: &[String], table: &mut Table) -> Outcome {
    debug_assert!((BATCH.protocol, PUT.work, GET.work) == (Protocol::HttpBatch, Work::Put, Work::Get));
    let before = before.map(|ringwork| Programs { ringwork, ..suite.programs.clone() });
    let builds: Vec<_> = [suite.programs.clone()].into_iter().chain(before).collect();

    for part in PARTS.into_iter().filter(|part| only.is_empty() || only.iter().any(|only| only == part)) {
        let directory = &suite.directory.path().join(part);
        match part {
            "counts" => counts(&builds, directory, suite.rounds, table).await,
            "workers" => workers(&suite.programs, directory, suite.rounds, table).await,
            "before" if builds.len() == 1 && only.is_empty() => Ok(()),
            "before" => beside_build(suite, &builds, directory, table).await,
            "growth" => growth(&suite.programs, directory, suite.rounds, table).await,
            "links" => links::costs(&suite.programs, directory, suite.rounds, table).await,
            "first-copy" => links::first_copy(&suite.programs, directory, table).await,
            _ => store(&builds, directory, suite.rounds, table).await,
        }?;
    }
    Ok(())
}
