//! Measures the cost of an idle node and of a request in clusters of different sizes. Neither may grow with the number
//! of nodes.

use crate::load::Load;
use crate::node::{Cluster, Process, now, pause};
use crate::requests::{FLAT_ROUNDS, SHARED};
use crate::table::{Bar, Table};
use crate::{Outcome, Suite};
use std::time::Duration;

/// Time for startup work to finish: the first comparison of replicas, and building the hash trees.
const COME_TO_REST: Duration = Duration::from_secs(5);
const CONNECTIONS_PER_NODE: usize = 21;
const SIZES: [usize; 3] = [3, 5, 7];
/// The sizes of the clusters that are measured while idle. The first of each size is also measured under load. The cost
/// of a wake-up depends on which process ran just before, and that order persists while the processes run, so each size
/// has at least ten processes.
const IDLE: [usize; 8] = [3, 5, 7, 3, 5, 7, 3, 3];
/// Twice `repair.interval`. Replicas are compared once in this time, during about half of it. A shorter measurement
/// would include a varying share of that work.
const WATCHED: Duration = Duration::from_secs(30);
/// The measured time for a single node, which has no remote replicas to compare.
pub const WATCHED_ALONE: Duration = Duration::from_secs(15);

/// For each cluster, the average idle CPU use of its processes, in percent of a core. All clusters are measured at the
/// same time, because idle cost consists of wake-ups, whose cost depends on the machine and varies by half from minute
/// to minute.
pub fn idle_percents(clusters: &[Cluster<'_>], watched: Duration) -> Vec<f64> {
    pause(COME_TO_REST);
    let cpu = || {
        clusters
            .iter()
            .map(|cluster| cluster.running().map(Process::cpu_time).sum())
            .collect::<Vec<Duration>>()
    };
    let (begun, before) = (now(), cpu());
    pause(watched);
    let (seconds, after) = ((now() - begun).as_secs_f64(), cpu());
    let used = after.iter().zip(&before).map(|(after, before)| after.saturating_sub(*before).as_secs_f64());
    let each = |(used, cluster): (f64, &Cluster<'_>)| {
        100.0 * used / seconds / cluster.running().count().max(1) as f64
    };
    used.zip(clusters).map(each).collect()
}

/// Measures clusters of three, five and seven nodes.
pub fn members(suite: &Suite, table: &mut Table) -> Outcome {
    let echo = Process::echo(&suite.programs)?;
    let place = |name: String| suite.directory.path().join(name);
    let mut clusters = Vec::new();
    for (number, count) in (1..).zip(IDLE) {
        // Ten host addresses per cluster, more than the largest one needs.
        let (first_host, directory) = (10 * number, place(format!("members-{number}")));
        clusters.push(Cluster::start_at(first_host, &suite.programs, &directory, count, &[SHARED])?.0);
    }
    let percents = idle_percents(&clusters, WATCHED);
    let names = SIZES.map(|count| format!("{count} nodes"));
    let of_each_size = |figures: &[f64], of: fn(Vec<f64>) -> f64| -> Vec<(String, f64)> {
        let sized = |count| IDLE.iter().zip(figures).filter(move |(size, _)| **size == count);
        let figure = |count| of(sized(count).map(|(_, figure)| *figure).collect());
        names.iter().cloned().zip(SIZES.map(figure)).collect()
    };
    let idle = of_each_size(&percents, |percents| percents.iter().sum::<f64>() / percents.len() as f64);
    let largest = |cluster: &Cluster<'_>| cluster.running().map(Process::resident_mb).fold(0.0, f64::max);
    let largest: Vec<f64> = clusters.iter().map(largest).collect();
    let resident = of_each_size(&largest, |mb| mb.into_iter().fold(0.0, f64::max));
    clusters.truncate(SIZES.len());
    if let (Some((_, percent)), Some((_, mb))) = (idle.get(1), resident.get(1)) {
        table.row("idle CPU of a node of five", Bar::Most(0.5, 0.1), *percent, "% of a core", "");
        let what = "resident memory of an idle node of five";
        table.row(what, Bar::Most(64.0, 32.0), *mb, "MB", "the largest");
    }
    // Keep the connections per node constant: with fewer, a node would wake up more often for the same work.
    let connections = SIZES.map(|count| CONNECTIONS_PER_NODE * count);
    let load = Load::sends(suite.rounds.min(FLAT_ROUNDS));
    let loaded =
        |(cluster, connections): (&Cluster<'_>, usize)| (Load { connections, ..load }, cluster.urls());
    let loads: Vec<_> = clusters.iter().zip(connections).map(loaded).collect();
    let found = Load::run_in_turn(&loads, &suite.programs, &echo)?;
    let sends: Vec<_> = names.into_iter().zip(found.iter().map(|found| found.ratio)).collect();
    table.flat("idle CPU of each node, over nodes", " %", &idle);
    table.flat("resident memory of an idle node, over nodes", " MB", &resident);
    table.flat("CPU of a send, all nodes together, over nodes", " ×", &sends);
    Ok(())
}
