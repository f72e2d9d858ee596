//! Measures the cost of requests on one node, on three nodes, and with different ring sizes, and compares it with the
//! echo server and with other systems.

use crate::load::{ECHO, FOR_TAIL, FOR_THROUGHPUT, Found, Load, Tail};
use crate::node::{Cluster, Process};
use crate::table::{Bar, Table, median};
use crate::{Outcome, Suite};

const SYNC: &str = "store.durability=sync";
/// Nodes that share two cores get one HTTP thread each, as with `ringwork dev`.
pub const SHARED: &str = "http.workers=1";

/// The ring sizes.
const RINGS: [u32; 3] = [64, 1024, 16_384];
/// The number of idle nodes per ring size that are measured together. The cost of a wake-up depends on which process
/// ran just before, and that order persists while the processes run.
const IDLE_OF_A_SIZE: usize = 4;
/// Rounds for costs that must be flat, interleaved over three sizes.
pub const FLAT_ROUNDS: u32 = 8;
/// Repetitions of the tail latency measurement. Each starts new nodes, and then an echo server.
const TAILS: usize = 3;
/// The same for every ring size, so that all large rings have the same number of active vnodes.
const USERS_OF_RINGS: u64 = 100;

/// The cost of Riak and riak_core as multiples of an echo server measured with them.
const RIAK_PUT_ECHOES: f64 = 85.0;
const RIAK_CORE_CHAT_ECHOES: f64 = 8.5;

/// Measures sends to one node, which holds all three replicas, and to three nodes, whose CPU time is summed.
pub fn sends(suite: &Suite, table: &mut Table) -> Outcome {
    let (programs, load) = (&suite.programs, Load::sends(suite.rounds));
    let echo = Process::echo(programs)?;
    let place = |name: &str| suite.directory.path().join(name);
    let clusters = [
        Cluster::alone_at(10, programs, &place("one-interval"), &[])?,
        Cluster::alone_at(11, programs, &place("one-sync"), &[SYNC])?,
        Cluster::start_at(20, programs, &place("three-sync"), 3, &[SHARED, SYNC])?.0,
        Cluster::start_at(30, programs, &place("three-interval"), 3, &[SHARED])?.0,
    ];
    let loads = clusters.each_ref().map(|cluster| (load, cluster.urls()));
    let found = Load::run_in_turn(&loads, programs, &echo)?;
    let [one_interval, one_sync, three_sync, three_interval] = &found[..] else {
        return Err("some loads have no figures".into());
    };
    let mut row = |what: &str, bar, found: &Found| table.row(what, bar, found.ratio, "×", found.remark());
    row("send, one node, interval", Bar::Most(1.8, 1.4), one_interval);
    row("send, one node, sync", Bar::Most(2.1, 1.7), one_sync);
    row("send, three nodes, sync", Bar::Most(3.5, 2.5), three_sync);
    row("send, three nodes, interval", Bar::Most(3.0, 2.0), three_interval);
    let fold = RIAK_CORE_CHAT_ECHOES / three_sync.ratio;
    let remark = "three nodes, sync; its chat keeps a dict in memory, 8.5 × its echo";
    table.row("a send against riak_core's chat", Bar::Least(2.8, 4.0), fold, "× less CPU", remark);
    let fold = RIAK_PUT_ECHOES / three_interval.ratio;
    let remark = "three nodes, interval; 85 × its echo";
    table.row("a send against Riak's put", Bar::Least(28.0, 42.0), fold, "× less CPU", remark);
    Ok(())
}

/// Measures other requests on three nodes.
pub fn three_nodes(suite: &Suite, table: &mut Table) -> Outcome {
    let programs = &suite.programs;
    let echo = Process::echo(programs)?;
    let (cluster, _) = Cluster::start(programs, &suite.directory.path().join("three"), 3, &[SHARED])?;
    let chat = Load::sends(suite.rounds);
    let kv = Load { workload: "kv", ..chat };
    let rows = [
        ("get of 20, three nodes, r = 2", Bar::Most(5.0, 3.0), chat.reading(1.0)),
        ("half sends, half gets of 20, three nodes", Bar::None, chat.reading(0.5)),
        ("kv put, three nodes", Bar::None, kv),
        ("kv get, three nodes", Bar::None, kv.reading(1.0)),
    ];
    let loads: Vec<_> = rows.iter().map(|(_, _, load)| (*load, cluster.urls())).collect();
    let found = Load::run_in_turn(&loads, programs, &echo)?;
    for ((what, bar, _), found) in rows.into_iter().zip(found) {
        table.row(what, bar, found.ratio, "×", found.remark());
    }
    Ok(())
}

/// The mean of the best three quarters of the rounds. Other processes on a shared machine can only increase tail
/// latency, and affect between a few and half of the rounds. The nodes' own background work occurs in every round: they
/// flush about ten buffers per second.
fn quieter_rounds(mut means_ms: Vec<f64>) -> Option<f64> {
    means_ms.sort_by(f64::total_cmp);
    let quieter = means_ms.get(..(3 * means_ms.len()).div_ceil(4)).filter(|quieter| !quieter.is_empty())?;
    Some(quieter.iter().sum::<f64>() / quieter.len() as f64)
}

/// Measures the tail latency of three nodes at half their maximum throughput, and of an echo server at the same rate.
///
/// The 99th percentile is taken per 100 ms. That of a whole second reflects only its one or two longest stalls and
/// varies tenfold from second to second. For nodes, the result is the mean over the intervals, so every stall in the
/// selected rounds counts in proportion to its length. For the echo server it is the median: its stalls are all caused
/// by other processes, and including them would make the nodes look better on a noisier machine.
///
/// Maximum throughput is measured again before every round, because on a shared machine it varies by 10 % or more from
/// minute to minute. Half of it uses 90 % of two processors, so such a difference affects the tail.
///
/// In each of three repetitions, the echo server runs after the nodes have stopped. If their rounds alternated, the
/// nodes' background work after a round would show in the echo server's tail.
pub fn tail(suite: &Suite, table: &mut Table) -> Outcome {
    let programs = &suite.programs;
    let most = Load { spans: FOR_THROUGHPUT, ..Load::sends(1) };
    let half = |most: f64, rounds| Load { spans: FOR_TAIL, rate: Some(most / 2.0), ..Load::sends(rounds) };
    let (mut mosts, mut tails, mut echoes) = (Vec::new(), Vec::new(), Vec::new());
    for turn in 1..=TAILS {
        let place = suite.directory.path().join(format!("tail-{turn}"));
        let (cluster, _) = Cluster::start(programs, &place, 3, &[SHARED])?;
        for _ in 0..suite.rounds {
            let most = most.run_alone(programs, &cluster.urls())?.per_second;
            tails.extend(half(most, 1).run_alone(programs, &cluster.urls())?.tails);
            mosts.push(most);
        }
        drop(cluster);
        let echo = Process::echo(programs)?;
        let most = median(mosts.clone()).ok_or("no rounds")?;
        let load = Load { workload: ECHO, ..half(most, suite.rounds.div_ceil(5)) };
        echoes.extend(load.run_alone(programs, &[echo.url()])?.tails);
    }
    let of = |tails: &[Tail], figure: fn(&Tail) -> f64| tails.iter().map(figure).collect::<Vec<_>>();
    let nodes_ms = quieter_rounds(of(&tails, |tail| tail.mean_ms)).ok_or("no tail")?;
    let echo_ms = median(of(&echoes, |tail| tail.median_ms)).ok_or("no tail of the echo")?;
    let middle_ms = median(of(&tails, |tail| tail.median_ms)).ok_or("no tail")?;
    let echo_mean_ms = quieter_rounds(of(&echoes, |tail| tail.mean_ms)).ok_or("no tail of the echo")?;
    let rate = median(mosts).ok_or("no rounds")? / 2.0;
    let remark = format!(
        "of tenths of a second: mean {nodes_ms:.1} ms, median {middle_ms:.1} ms; of an echo alone median \
         {echo_ms:.2} ms, mean {echo_mean_ms:.2} ms; means of the quieter three quarters of {} rounds; {rate:.0}/s",
        tails.len()
    );
    let what = "p99 of a send at half of the most, three nodes";
    table.row(what, Bar::Most(4.0, 2.0), nodes_ms / echo_ms.max(0.001), "×", remark);
    Ok(())
}

/// Measures rings of different sizes. The cost of a request must not grow with Q.
pub fn rings(suite: &Suite, table: &mut Table) -> Outcome {
    let echo = Process::echo(&suite.programs)?;
    let setting = |size: u32| format!("cluster.ring_size={size}");
    let directory = |size: u32, what: &str| suite.directory.path().join(format!("ring-{size}-{what}"));
    let name = |size: u32| format!("Q = {size}");
    let mut clusters = Vec::new();
    let all = (0..IDLE_OF_A_SIZE).flat_map(|number| RINGS.map(|size| (number, size)));
    for (host, (number, size)) in (1..).zip(all) {
        let begun = crate::node::now();
        let place = directory(size, &format!("idle-{number}"));
        clusters.push(Cluster::alone_at(host, &suite.programs, &place, &[&setting(size)])?);
        let took = (crate::node::now() - begun).as_secs_f64();
        if number == 0 {
            table.row(&format!("first start, {}", name(size)), Bar::None, took, "s", "");
        }
    }
    let of_each_size = |figures: Vec<f64>| -> Vec<(String, f64)> {
        let of =
            |at: usize| figures.iter().skip(at).step_by(RINGS.len()).sum::<f64>() / IDLE_OF_A_SIZE as f64;
        RINGS.iter().enumerate().map(|(at, size)| (name(*size), of(at))).collect()
    };
    let idle = of_each_size(crate::members::idle_percents(&clusters, crate::members::WATCHED_ALONE));
    let megabytes = clusters.iter().map(|cluster| cluster.running().map(Process::resident_mb).sum());
    let resident = of_each_size(megabytes.collect());
    drop(clusters);
    let mut asked = Vec::new();
    for (host, size) in (1..).zip(RINGS) {
        let place = directory(size, "asked");
        let cluster = Cluster::alone_at(host, &suite.programs, &place, &[&setting(size)])?;
        cluster.open(USERS_OF_RINGS)?;
        asked.push(cluster);
    }
    let load = Load { users: Some(USERS_OF_RINGS), ..Load::sends(suite.rounds.min(FLAT_ROUNDS)) };
    for (what, share) in [("CPU of a send, over Q", 0.0), ("CPU of a get, over Q", 1.0)] {
        let loads: Vec<_> = asked.iter().map(|cluster| (load.reading(share), cluster.urls())).collect();
        let found = Load::run_in_turn(&loads, &suite.programs, &echo)?;
        let ratios = found.iter().map(|found| found.ratio);
        table.flat(what, " ×", &RINGS.map(name).into_iter().zip(ratios).collect::<Vec<_>>());
    }
    table.flat("resident memory of an empty node, over Q", " MB", &resident);
    table.flat("idle CPU of an empty node, over Q", " %", &idle);
    Ok(())
}
