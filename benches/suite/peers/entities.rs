//! Entities beside etcd and kv: the cost of a call, the end of a leader, and idle keys.

use super::client::{Client, Protocol, Work};
use super::load::{Load, Measured, OPERATIONS_IN_FLIGHT};
use super::{
    archive, call_counts, collections, compare, middle, secured, servers, slow_disks, sockets, traces,
    workflows,
};
use crate::members::idle_percents;
use crate::node::{Cluster, Process, Programs, now, until};
use crate::table::{Bar, Table};
use crate::{Outcome, Suite};
use futures_util::future::{join, try_join_all};
use std::cell::Cell;
use std::time::Duration;

pub const PARTS: [&str; 14] = [
    "counts",
    "traces",
    "secured",
    "slow-disks",
    "calls",
    "collections",
    "ten-million",
    "before",
    "idle",
    "sockets",
    "workflows",
    "sleeping",
    "archive",
    "large-archive",
];
const ENTITY_BYTES: usize = 1024;
const IDLE_KEYS: [u64; 2] = [100_000, 1_000_000];
/// Until then the receipts of the last calls are removed, and the store merges its files.
pub const IDLE_AFTER: Duration = Duration::from_secs(180);
/// Leaders move back to a node that has restarted within this time.
const CALM: Duration = Duration::from_secs(5);

pub fn load<'a>(servers: impl Iterator<Item = &'a Process>, protocol: Protocol, work: Work) -> Load<'a> {
    let servers = Vec::from_iter(servers);
    let addresses = servers.iter().map(|server| server.http).collect();
    Load {
        login: servers[0].login.clone(),
        servers,
        addresses,
        protocol,
        work,
        operations_in_flight: OPERATIONS_IN_FLIGHT,
        depth: 1,
        per_second: None,
    }
}

/// The rounds of each load. Each round begins with another one.
pub async fn in_turn<const N: usize>(suite: &Suite, loads: &[Load<'_>; N]) -> Outcome<[Vec<Measured>; N]> {
    let mut rounds = [const { Vec::new() }; N];
    for turn in (0..suite.rounds as usize).flat_map(|round| (round..round + N).map(|turn| turn % N)) {
        rounds[turn].push(loads[turn].measure().await?);
    }
    Ok(rounds)
}

async fn costs(suite: &Suite, ours: &Cluster<'_>, table: &mut Table) -> Outcome {
    let directory = suite.directory.path().join("beside-entities");
    let (kv, _) = Cluster::start_at(11, &suite.programs, &directory, 3, &[])?;
    let etcd = servers::etcd(&directory, "etcd".as_ref(), None).await?;
    let loads = [
        load(ours.running(), Protocol::Http, Work::Call),
        load(etcd.iter(), Protocol::Etcd, Work::Put),
        load(kv.running(), Protocol::Http, Work::Put),
        load(ours.running(), Protocol::Http, Work::CallOneKey),
    ];
    for load in &loads {
        load.fill(1).await?;
    }

    let rounds = in_turn(suite, &loads).await?;
    compare(table, "a call, against etcd's put", 0.4, &rounds[0], &rounds[1]);
    compare(table, "a call, against kv's put", 2.5, &rounds[0], &rounds[2]);
    for (what, rounds) in
        [("calls", &rounds[0]), ("etcd's puts", &rounds[1]), ("calls for one key", &rounds[3])]
    {
        table.row(what, Bar::None, middle(rounds, |round| round.per_second), "/s", "64 connections");
    }
    Ok(())
}

/// The longest call at the first node while the last one ends and starts again. A failed call is an error.
async fn longest_call(cluster: &mut Cluster<'_>, end: fn(Process) -> Outcome) -> Outcome<Duration> {
    let address = cluster.node(0)?.http;
    let longest = Cell::new(Duration::ZERO);
    let has_ended = Cell::new(false);
    let call = async |key: usize| {
        let mut client = Client::connect(Protocol::Http, address).await?;
        while !has_ended.get() {
            let begun = now();
            client.round_trip(Work::Call, &[(key.to_string(), format!("{begun:?}"))]).await?;
            longest.set(longest.get().max(now() - begun));
        }
        std::io::Result::Ok(())
    };

    let restart = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let node = cluster.nodes[2].take().ok_or("the node does not run")?;
        tokio::task::spawn_blocking(move || end(node).map_err(|error| error.to_string())).await??;
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster.nodes[2] = Some(cluster.spawn(2)?);
        tokio::time::sleep(CALM).await;
        Outcome::Ok(())
    };
    let (called, restarted) =
        join(try_join_all((0..64).map(call)), async { (restart.await, has_ended.set(true)).0 }).await;
    called?;
    restarted?;
    until("the node is ready", CALM / 100, || cluster.running().all(Process::is_ready))?;
    Ok(longest.get())
}

async fn idle(suite: &Suite, programs: &Programs, table: &mut Table) -> Outcome {
    let mut clusters = Vec::new();
    for (host, keys) in [21, 31].into_iter().zip(IDLE_KEYS) {
        let (cluster, _) = Cluster::start_at(host, programs, &suite.directory.path().join("idle"), 3, &[])?;
        load(cluster.running(), Protocol::Http, Work::Call).fill_with(keys, keys, ENTITY_BYTES).await?;
        clusters.push(cluster);
    }
    tokio::time::sleep(IDLE_AFTER).await;

    let percents = idle_percents(&clusters, Duration::from_secs(60));
    let memory =
        clusters.iter().map(|cluster| cluster.running().map(Process::resident_mb).fold(0.0, f64::max));
    let labels = || IDLE_KEYS.into_iter().map(|keys| format!("{keys} entities"));
    table.flat("memory of a node with idle entities", "MB", &Vec::from_iter(labels().zip(memory)));
    table.flat("its idle CPU", "%", &Vec::from_iter(labels().zip(percents)));
    Ok(())
}

/// `ledger` is the program of tests/entities. `before` is another build of it.
pub async fn measure(
    suite: &Suite,
    ledger: std::path::PathBuf,
    before: Option<std::path::PathBuf>,
    only: &[String],
    table: &mut Table,
) -> Outcome {
    let programs = Programs { ringwork: ledger, has_kv: false, ..suite.programs.clone() };
    let is_wanted = |part| only.is_empty() || only.iter().any(|only| only == part);
    if is_wanted("calls") {
        let (mut cluster, _) = Cluster::start(&programs, &suite.directory.path().join("entities"), 3, &[])?;
        costs(suite, &cluster, table).await?;
        for (what, end) in
            [("is killed", Process::kill as fn(Process) -> Outcome), ("restarts as planned", Process::stop)]
        {
            let longest = longest_call(&mut cluster, end).await?.as_secs_f64();
            table.row(
                &format!("the longest call while a leader {what}"),
                Bar::Most(1.0, 1.0),
                longest,
                "s",
                "none has failed",
            );
        }
    }
    if is_wanted("secured") {
        secured::measure(suite, &programs, table).await?;
    }
    if is_wanted("slow-disks") {
        slow_disks::measure(suite, &programs, before.as_deref(), table).await?;
    }

    if only.iter().any(|only| only == "counts") {
        call_counts::measure(suite, &programs, before.clone(), table).await?;
    }
    if only.iter().any(|only| only == "traces") {
        traces::measure(suite, &programs, table).await?;
    }

    match before {
        Some(_) if !only.is_empty() && only.iter().all(|only| only == "slow-disks" || only == "counts") => {}
        Some(ringwork) => {
            collections::beside_build(suite, [&programs, &Programs { ringwork, ..programs.clone() }], table)
                .await?
        }
        None if only.iter().any(|only| only == "before") => {
            return Err("name another build with --before".into());
        }
        None => {}
    }
    if is_wanted("collections") || is_wanted("ten-million") {
        collections::sizes(suite, &programs, is_wanted("ten-million"), table).await?;
    }
    if is_wanted("sockets") {
        sockets::measure(suite, &programs, table).await?;
    }
    let trips = Programs { ledger_version: "trip", ..programs.clone() };
    if is_wanted("workflows") {
        workflows::costs(suite, &trips, table).await?;
    }
    if is_wanted("sleeping") {
        workflows::sleeping(suite, &trips, table).await?;
    }
    if is_wanted("archive") {
        archive::costs(suite, &programs, table).await?;
    }
    if is_wanted("large-archive") {
        archive::memory(suite, &programs, table).await?;
    }
    if is_wanted("idle") { idle(suite, &programs, table).await } else { Ok(()) }
}
