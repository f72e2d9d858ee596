//! Workflows: the cost of a short run, of a long one, and of many that sleep.

use super::client::{Client, Protocol};
use super::entities::IDLE_AFTER;
use crate::members::idle_percents;
use crate::node::{Cluster, Process, Programs, now, until};
use crate::table::{Bar, Table, median};
use crate::{Outcome, Suite};
use futures_util::future::try_join_all;
use std::time::Duration;

const CONNECTIONS: usize = 64;
const KEYS: usize = 10_000;
const SLEEPING: u64 = 1_000_000;
const FILLED_AT_A_TIME: u64 = 20_000;
const POLL: Duration = Duration::from_millis(25);
const RUNS: &str = "/admin/backup/entities/runs?entity=trips";

/// Calls a method at so many keys. Returns the seconds of CPU and of the clock for each, until all runs have ended.
pub async fn seconds(
    cluster: &Cluster<'_>,
    keys: usize,
    (entity, method): (&str, &str),
    body: &str,
) -> Outcome<[f64; 2]> {
    let clocks = || [cluster.running().map(|node| node.cpu_time()).sum(), now()];
    let call = async |first: usize| {
        let node = cluster.node(first % cluster.nodes.len())?;
        let mut client = Client::connect(Protocol::Http, node.http).await?;
        for key in (first..keys).step_by(CONNECTIONS) {
            client.post(&format!("/{entity}/{keys}-{key}/{method}"), body).await?;
        }
        Outcome::Ok(())
    };

    let (node, before) = (cluster.node(0)?, clocks());
    try_join_all((0..CONNECTIONS.min(keys)).map(call)).await?;
    let have_ended = || {
        entity != "trips"
            || node.get(&format!("{RUNS}&prefix={keys}-")).is_ok_and(|page| page["runs"][0].is_null())
    };
    until("the runs end", POLL, have_ended)?;

    let after = clocks();
    Ok([0, 1].map(|clock| after[clock].saturating_sub(before[clock]).as_secs_f64() / keys as f64))
}

fn ratio(table: &mut Table, what: &str, most: f64, unit: &str, rounds: &[(f64, f64)]) {
    let middle =
        |figure: fn(&(f64, f64)) -> f64| median(rounds.iter().map(figure).collect()).unwrap_or(f64::NAN);
    let remark = format!("{:.2} against {:.2} {unit}", middle(|it| it.0), middle(|it| it.1));
    table.row(what, Bar::Most(most, most), middle(|it| it.0 / it.1), "×", remark);
}

pub async fn costs(suite: &Suite, programs: &Programs, table: &mut Table) -> Outcome {
    let (cluster, _) = Cluster::start_at(86, programs, &suite.directory.path().join("workflows"), 3, &[])?;
    let steps = |count: u32| format!(r#"{{"steps": {count}}}"#);
    seconds(&cluster, CONNECTIONS, ("trips", "start_steps"), &steps(3)).await?;

    for (what, method) in [
        ("a step among 10 000, against 1000", "start_steps"),
        ("resumed after each hundredth", "start_pausing"),
    ] {
        let mut rounds = Vec::new();
        for _ in 0..suite.rounds {
            let [_, short] = seconds(&cluster, 1, ("trips", method), &steps(1000)).await?;
            let [_, long] = seconds(&cluster, 1, ("trips", method), &steps(10_000)).await?;
            rounds.push((long / 10.0, short));
        }
        ratio(table, what, 1.3, "ms", &rounds);
    }

    let mut rounds = Vec::new();
    for round in 0..suite.rounds {
        let [call, _] =
            seconds(&cluster, KEYS, ("probes", "put"), &format!(r#"{{"text": "{round:0100}"}}"#)).await?;
        let [run, _] = seconds(&cluster, KEYS, ("trips", "start_steps"), &steps(3)).await?;
        rounds.push((run * 1e6, call * 1e6));
    }
    ratio(table, "a run of three steps with its start, against a call", 5.0, "µs", &rounds);
    Ok(())
}

/// Creates the trips with these numbers.
async fn fill(node: &Process, numbers: std::ops::Range<u64>, sleeps: bool) -> Outcome {
    let mut client = Client::connect(Protocol::Http, node.http).await?;
    for first in numbers.step_by(FILLED_AT_A_TIME as usize) {
        client.post(&format!("/trips/{first}/fill/{}/{sleeps}", first + FILLED_AT_A_TIME), "").await?;
    }
    Ok(())
}

/// Two single nodes have the same keys. Those of the first have a run each.
pub async fn sleeping(suite: &Suite, programs: &Programs, table: &mut Table) -> Outcome {
    let start = async |(host, sleeps)| {
        let (cluster, _) =
            Cluster::start_at(host, programs, &suite.directory.path().join("sleeping"), 1, &[])?;
        fill(cluster.node(0)?, 0..SLEEPING, sleeps).await?;
        Outcome::Ok(cluster)
    };
    let clusters = try_join_all([(91, true), (92, false)].map(&start)).await?;
    let (with, without) = (clusters[0].node(0)?, clusters[1].node(0)?);

    tokio::time::sleep(IDLE_AFTER).await;
    if with.get(&format!("{RUNS}&prefix={}", SLEEPING - 1))?["runs"][0]["state"] != "waiting" {
        return Err("the last run does not sleep".into());
    }

    let percents = idle_percents(&clusters, Duration::from_secs(60));
    ratio(
        table,
        "memory with a million sleeping runs, against none",
        1.3,
        "MB",
        &[(with.resident_mb(), without.resident_mb())],
    );
    ratio(table, "its idle CPU", 1.3, "%", &[(percents[0], percents[1])]);
    Ok(())
}
