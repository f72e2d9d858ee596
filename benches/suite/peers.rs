//! Three and nine nodes beside Redis with two replicas, and three nodes of NATS JetStream and of etcd. All use TLS, and
//! all but etcd logins. They run at the same time, and are loaded in turn. So is another build, with `--before`.

mod archive;
mod call_counts;
mod client;
mod collections;
pub mod costs;
pub mod entities;
mod links;
mod load;
mod plot;
mod postgres;
mod rust_client;
mod secured;
mod servers;
mod slow_disks;
mod sockets;
mod traces;
mod workflows;

use crate::login::{Login, certify, secured_cluster};
use crate::node::{PROTOBUF_PORT, Process, Programs};
use crate::table::{self, Bar, Table, median};
use crate::{Outcome, Suite};
use client::{Protocol, Work};
use load::{Load, Measured, OPERATIONS_IN_FLIGHT};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

const DEPTH: usize = 16;
/// The loads at which the latency is measured, as parts of our highest rate.
const SHARES: [f64; 4] = [0.1, 0.25, 0.5, 0.75];
const NAMES: [&str; 3] = ["ringwork", "Redis", "NATS"];
const REDIS: usize = 1;
const NATS: usize = 2;
const NINE_NODES: usize = 3;
const OTHER_BUILD: usize = 4;

/// A line of the comparison.
struct Row {
    what: &'static str,
    work: Work,
    depth: usize,
    /// How our nodes are spoken to.
    protocol: Protocol,
    /// The peer that our cost is compared with, and the most that it may be as a multiple.
    bar: Option<(usize, f64)>,
}

const fn row(
    what: &'static str,
    work: Work,
    depth: usize,
    protocol: Protocol,
    bar: Option<(usize, f64)>,
) -> Row {
    Row { what, work, depth, protocol, bar }
}

const ROWS: [Row; 10] = [
    row("append", Work::Append, 1, Protocol::Http, Some((REDIS, 1.4))),
    row("append, pipelined", Work::Append, DEPTH, Protocol::Http, Some((REDIS, 2.2))),
    row("append, in batches", Work::Append, DEPTH, Protocol::HttpBatch, Some((REDIS, 1.0))),
    row("read 20 messages", Work::Page, 1, Protocol::Http, Some((REDIS, 2.2))),
    row("put, HTTP", Work::Put, 1, Protocol::Http, Some((REDIS, 2.0))),
    row("put, HTTP, pipelined", Work::Put, DEPTH, Protocol::Http, Some((NATS, 1.0))),
    row("put, protocol buffers", Work::Put, 1, Protocol::Protobuf, Some((REDIS, 2.2))),
    row("put, protocol buffers, pipelined", Work::Put, DEPTH, Protocol::Protobuf, Some((NATS, 1.0))),
    row("get from one copy, HTTP", Work::Get, 1, Protocol::Http, Some((REDIS, 2.8))),
    row("get from one copy, protocol buffers", Work::Get, 1, Protocol::Protobuf, Some((REDIS, 2.2))),
];

/// The rows of entities, which are compared with etcd.
const CALLS: [(&str, Work); 2] =
    [("entity: write with an idempotency key", Work::CallOnce), ("entity: read", Work::Read)];

const RUST_CLIENT: &str = "entity: write from the Rust client";

/// The rows of durable actor modules, each with the number of writes that a key gets beforehand.
const ACTOR_CALLS: [(&str, Work, u64); 3] = [
    ("actor: append with `at_all`", Work::ActorAppend, 20),
    ("actor: replace with `at_first`", Work::ActorReplace, 1),
    ("actor: read from two copies", Work::ActorRead, 0),
];

/// For each row of entities, our rounds and those of etcd.
type CallCosts = Vec<[Vec<Measured>; 2]>;

/// The processes of each system, in the order of [`NAMES`]. Then follow [`NINE_NODES`], and perhaps [`OTHER_BUILD`].
struct Systems<'a>(Vec<Vec<&'a Process>>);

/// For each row and system, the results of the rounds. NATS cannot read a page.
type Costs = Vec<[Vec<Measured>; 5]>;

impl<'a> Systems<'a> {
    fn load(&self, system: usize, row: &Row) -> Load<'a> {
        let servers = self.0[system].clone();
        let protocol = match system {
            REDIS => Protocol::Redis,
            NATS => Protocol::Nats,
            _ => row.protocol,
        };
        let port = |at: SocketAddr| if protocol == Protocol::Protobuf { PROTOBUF_PORT } else { at.port() };
        let asked = servers.iter().take(if system == REDIS { 1 } else { servers.len() });
        let addresses = asked.map(|server| SocketAddr::new(server.http.ip(), port(server.http))).collect();
        Load {
            login: servers[0].login.clone(),
            servers,
            addresses,
            protocol,
            work: row.work,
            // Each of nine nodes gets as much as each of three.
            operations_in_flight: OPERATIONS_IN_FLIGHT * if system == NINE_NODES { 3 } else { 1 },
            depth: row.depth,
            per_second: None,
        }
    }

    async fn costs(&self, rounds: u32) -> Outcome<Costs> {
        let mut costs: Costs = vec![Default::default(); ROWS.len()];
        for round in 0..rounds as usize {
            for (number, row) in ROWS.iter().enumerate() {
                // The peers have one protocol, so rows that differ only in ours share their results.
                let same = ROWS[..number]
                    .iter()
                    .position(|other| (other.work, other.depth) == (row.work, row.depth));
                for system in (0..self.0.len()).map(|system| (system + round) % self.0.len()) {
                    let measured = match same {
                        _ if system == NATS && row.work == Work::Page => continue,
                        Some(same) if [REDIS, NATS].contains(&system) => costs[same][system][round],
                        _ => self.load(system, row).measure().await?,
                    };
                    costs[number][system].push(measured);
                }
            }
        }
        Ok(costs)
    }

    /// Compares each row with the other build: its CPU time, and its p99 at half of that build's highest rate.
    async fn judge_beside_build(&self, suite: &Suite, costs: &Costs, table: &mut Table) -> Outcome {
        for (row, cost) in ROWS.iter().zip(costs) {
            let what = format!("{}, against the other build", row.what);
            let bar = if row.protocol == Protocol::Http && row.depth > 1 { 0.75 } else { 1.0 };
            compare(table, &what, bar, &cost[0], &cost[OTHER_BUILD]);

            // A load counts round trips, and a result counts operations.
            let per_second =
                Some(middle(&cost[OTHER_BUILD], |round| round.per_second) / 2.0 / row.depth as f64);
            let loads = [0, OTHER_BUILD].map(|system| Load { per_second, ..self.load(system, row) });
            let rounds = entities::in_turn(suite, &loads).await?;
            let tails = rounds.map(|rounds| rounds.iter().map(|round| round.p99_ms).collect());
            costs::ratio(table, &format!("p99 of {what}"), 1.1, "ms", tails);
        }
        Ok(())
    }

    async fn curves(&self, rounds: u32, rate_max: f64) -> Outcome<[plot::Curve; 3]> {
        let mut curves = NAMES.map(|name| (name, Vec::new()));
        for rate in SHARES.map(|share| share * rate_max) {
            let mut tails = [(); 3].map(|()| Vec::new());
            for system in (0..rounds).flat_map(|_| 0..NAMES.len()) {
                let load = Load { per_second: Some(rate), ..self.load(system, &ROWS[0]) };
                tails[system].push(load.measure().await?.p99_ms);
            }
            for ((_, points), tails) in curves.iter_mut().zip(tails) {
                points.extend(median(tails).map(|p99_ms| (rate, p99_ms)));
            }
        }
        Ok(curves)
    }
}

fn middle(rounds: &[Measured], figure: fn(&Measured) -> f64) -> f64 {
    median(rounds.iter().map(figure).collect()).unwrap_or(f64::NAN)
}

fn compare(table: &mut Table, what: &str, bar: f64, ours: &[Measured], other: &[Measured]) {
    let ratio = median(ours.iter().zip(other).map(|(ours, other)| ours.cpu_us / other.cpu_us).collect());
    let shown = |rounds| {
        let (cpu_us, wake_ups) =
            (middle(rounds, |round| round.cpu_us), middle(rounds, |round| round.wake_ups));
        format!("{cpu_us:.1} µs and {wake_ups:.2} wake-ups")
    };
    let remark = format!("{} against {}", shown(ours), shown(other));
    table.row(what, Bar::Most(bar, bar.min(1.0)), ratio.unwrap_or(f64::NAN), "×", remark);
}

fn judge(table: &mut Table, costs: &Costs, curves: &[plot::Curve; 3], resident_mb: f64) {
    for (row, cost) in ROWS.iter().zip(costs) {
        compare(table, &format!("{}, nine nodes against three", row.what), 1.3, &cost[NINE_NODES], &cost[0]);

        let Some((peer, bar)) = row.bar else { continue };
        compare(table, &format!("{}, against {}", row.what, NAMES[peer]), bar, &cost[0], &cost[peer]);
        if peer != NATS && !cost[NATS].is_empty() {
            compare(table, &format!("{}, against NATS", row.what), 1.0, &cost[0], &cost[NATS]);
        }

        let is_protobuf =
            |other: &Row| (other.work, other.protocol, other.depth) == (row.work, Protocol::Protobuf, 1);
        if let Some(other) =
            ROWS.iter().position(is_protobuf).filter(|_| (row.protocol, row.depth) == (Protocol::Http, 1))
        {
            compare(
                table,
                &format!("{}, against protocol buffers", row.what),
                1.2,
                &cost[0],
                &costs[other][0],
            );
        }

        let is_single =
            |other: &Row| (other.work, other.protocol, other.depth) == (row.work, row.protocol, 1);
        if let Some(single) = ROWS.iter().position(is_single).filter(|_| row.depth > 1) {
            compare(
                table,
                &format!("{}, against 64 connections", row.what),
                1.0,
                &cost[0],
                &costs[single][0],
            );
        }
    }

    let half = SHARES.iter().position(|share| *share == 0.5).unwrap_or_default();
    let [(rate, ours), (_, nats)] = [0, NATS].map(|system| curves[system].1[half]);
    let remark = format!("{ours:.1} ms against {nats:.1} ms, at {rate:.0}/s");
    table.row(
        "p99 of an append at half of our most, against NATS",
        Bar::Most(1.0, 1.0),
        ours / nats,
        "×",
        remark,
    );
    table.row(
        "resident memory of a node after that",
        Bar::Most(120.0, 120.0),
        resident_mb,
        "MB",
        "the largest",
    );
}

/// The table for the manual.
fn markdown(
    costs: &Costs,
    calls: &CallCosts,
    actors: &[Vec<Measured>],
    [client_at_three, client_at_nine]: &[Vec<Measured>; 2],
    resident_mb: [f64; 4],
) -> String {
    let line = |what: &str, systems: [&[Measured]; 5]| {
        let cell = |rounds| match middle(rounds, |round| round.cpu_us) {
            none if none.is_nan() => String::new(),
            cpu_us => format!("{cpu_us:.0}"),
        };
        let rate = (middle(systems[0], |round| round.per_second) / 1000.0).round();
        format!("| {what} | {} | {rate} 000 |\n", systems.map(cell).join(" | "))
    };

    let mut text = format!(
        "| CPU of all servers, µs | {} | etcd | ringwork on nine nodes | ringwork's operations per second |\n{}|\n",
        NAMES.join(" | "),
        "|---".repeat(7)
    );
    for (row, [ours, redis, nats, nine, _]) in ROWS.iter().zip(costs) {
        text += &line(row.what, [ours, redis, nats, &[], nine]);
    }
    for ((what, ..), ours) in ACTOR_CALLS.iter().zip(actors) {
        text += &line(what, [ours, &[], &[], &[], &[]]);
    }
    for ((what, _), [ours, etcd]) in CALLS.iter().zip(calls) {
        text += &line(what, [ours, &[], &[], etcd, &[]]);
    }
    text += &line(RUST_CLIENT, [client_at_three, &[], &[], &[], client_at_nine]);

    let [ours, redis, nats, nine] = resident_mb;
    let what = "resident MB of the largest process, without actors and entities";
    text + &format!("| {what} | {ours:.0} | {redis:.0} | {nats:.0} | | {nine:.0} | |\n")
}

/// `others` is the directory with the certificates of the peers, which `login` trusts.
async fn call_costs(
    suite: &Suite,
    entity_node: &Programs,
    others: &Path,
    login: &Login,
) -> Outcome<CallCosts> {
    let cluster = secured_cluster(11..14, entity_node, &suite.directory.path().join("entities"))?;
    let etcd = servers::etcd(others, "etcd".as_ref(), Some(login)).await?;

    let mut costs = Vec::new();
    for (_, work) in CALLS {
        let loads = [
            entities::load(cluster.running(), Protocol::Http, work),
            entities::load(etcd.iter(), Protocol::Etcd, work),
        ];
        for load in &loads {
            load.fill(1).await?;
        }
        costs.push(entities::in_turn(suite, &loads).await?);
    }
    Ok(costs)
}

async fn actor_costs(suite: &Suite, actor_node: &Programs) -> Outcome<[Vec<Measured>; 3]> {
    let cluster = secured_cluster(21..24, actor_node, &suite.directory.path().join("actors"))?;
    let loads = ACTOR_CALLS.map(|(_, work, _)| entities::load(cluster.running(), Protocol::Http, work));
    for (load, (.., writes)) in loads.iter().zip(ACTOR_CALLS) {
        load.fill(writes).await?;
    }
    entities::in_turn(suite, &loads).await
}

async fn measure(
    suite: &Suite,
    [entity_node, actor_node]: &[Programs; 2],
    other_build: Option<&Programs>,
    table: &mut Table,
) -> Outcome {
    let directory = suite.directory.path().join("peers");
    let cluster = secured_cluster(1..4, &suite.programs, &directory)?;
    let nine = secured_cluster(31..40, &suite.programs, &directory.join("nine"))?;
    let other = other_build
        .map(|programs| secured_cluster(41..44, programs, &directory.join("before")))
        .transpose()?;

    let directory = directory.join("others");
    let hosts = servers::HOSTS[0]..servers::HOSTS[2] + 1;
    let login = Login::new("benchmark", &certify(&suite.programs, &directory, hosts)?)?;
    let redis = servers::redis(&directory, &login).await?;
    let nats = servers::nats(&directory, &login).await?;

    let mut systems =
        Systems(vec![cluster.running().collect(), redis.iter().collect(), nats.iter().collect()]);
    systems.0.extend([&nine].into_iter().chain(&other).map(|cluster| cluster.running().collect()));
    for system in 0..systems.0.len() {
        systems.load(system, &ROWS[0]).fill(20).await?;
        Load { work: Work::Put, ..systems.load(system, &ROWS[0]) }.fill(1).await?;
    }

    let costs = systems.costs(suite.rounds).await?;
    let curves = systems.curves(suite.rounds, middle(&costs[0][0], |round| round.per_second)).await?;
    let largest =
        |servers: &Vec<&Process>| servers.iter().map(|server| server.resident_mb()).fold(0.0, f64::max);
    let resident_mb = [0, REDIS, NATS, NINE_NODES].map(|system| largest(&systems.0[system]));
    judge(table, &costs, &curves, resident_mb[0]);
    if other.is_some() {
        systems.judge_beside_build(suite, &costs, table).await?;
    }

    // Their stores would go on merging during the next rounds.
    drop((cluster, nine, other, redis, nats));
    let actors = actor_costs(suite, actor_node).await?;
    let calls = call_costs(suite, entity_node, &directory, &login).await?;
    for ((what, _), [ours, etcd]) in CALLS.iter().zip(&calls) {
        compare(table, &format!("{what}, against etcd"), 1.0, ours, etcd);
    }
    let client = rust_client::costs(suite, entity_node).await?;
    compare(table, &format!("{RUST_CLIENT}, nine nodes against three"), 1.15, &client[1], &client[0]);

    let Some((manual, heading)) = &suite.manual else { return Ok(()) };
    table::write_between_delimiters(
        &manual.join("performance.md"),
        &format!("{heading}{}", markdown(&costs, &calls, &actors, &client, resident_mb)),
    )?;
    Ok(std::fs::write(manual.join("latency.svg"), plot::svg(&curves)?)?)
}

/// Measures all systems, and writes the table and the plot of the manual.
pub fn peers(
    suite: &Suite,
    entity_node: PathBuf,
    actor_node: PathBuf,
    before: Option<PathBuf>,
    table: &mut Table,
) -> Outcome {
    let other_build = before.map(|ringwork| Programs { ringwork, ..suite.programs.clone() });
    let programs = [entity_node, actor_node].map(|ringwork| Programs {
        ringwork,
        has_kv: false,
        ..suite.programs.clone()
    });
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(measure(
        suite,
        &programs,
        other_build.as_ref(),
        table,
    ))
}
