//! What a node pays, as the mean of all nodes. The counts for an operation include what the nodes send anyway.

use crate::client::{KINDS, Kind};
use crate::cluster::{Cluster, VALUE_BYTES};
use std::time::Duration;
use tokio::time::sleep;

/// A node keeps three times 128 such values: 6 MiB, and once more in the journal of its simulated disk. That is less
/// than the buffers and the cache of a real store.
const LARGE_VALUES_PER_NODE: usize = 128;
const LARGE_VALUE_BYTES: usize = 16 * 1024;
/// Of each module and at each node. A read follows each.
const WRITES: u32 = 100;
const WRITE_EVERY: Duration = Duration::from_millis(20);
const CALM: Duration = Duration::from_secs(15);
const IDLE: Duration = Duration::from_secs(30);

pub(crate) fn heap_bytes() -> f64 {
    crate::ALLOCATOR.allocated() as f64
}

/// Messages, bytes and syncs of all nodes so far.
fn totals(cluster: &Cluster) -> [f64; 3] {
    let all = cluster.each(|node| {
        let counters = &node.telemetry;
        [&counters.frames_sent, &counters.link_bytes_sent, &counters.storage_syncs]
            .map(|counter| counter.value())
    });
    [0, 1, 2].map(|place| all.iter().map(|counts| counts[place] as f64).sum())
}

async fn count(cluster: &Cluster, what: &str, divisor: f64, work: impl Future) -> [(String, f64); 2] {
    let before = totals(cluster);
    work.await;
    let after = totals(cluster);

    let [messages, bytes, syncs] = [0, 1, 2].map(|place| (after[place] - before[place]) / divisor);
    println!("  {what}: {messages:.2} messages, {bytes:.0} bytes, {syncs:.2} syncs");
    [(format!("{what}, messages"), messages), (format!("{what}, bytes"), bytes)]
}

/// Prints all figures, and returns those that must not grow.
pub(crate) async fn measure(cluster: &Cluster, heap_bytes_before: f64) -> Vec<(String, f64)> {
    let nodes = f64::from(cluster.nodes.get());
    let memory = |what: &str| {
        let mib = (heap_bytes() - heap_bytes_before) / nodes / f64::from(1 << 20);
        println!("  {what}: {mib:.2} MiB");
        (what.to_owned(), mib)
    };
    sleep(CALM).await;
    memory("memory without data");
    let connections =
        cluster.each(|node| node.telemetry.links_opened.value() - node.telemetry.links_lost.value());
    println!("  connections: {}", connections.iter().sum::<u64>() as f64 / nodes);

    let fill = async |node| {
        for _ in 0..LARGE_VALUES_PER_NODE {
            cluster.write(node, cluster.new_record(Kind::Kv, LARGE_VALUE_BYTES)).await;
        }
    };
    cluster.everywhere(fill).await;

    let mut costs = Vec::new();
    for kind in KINDS {
        let load = cluster.everywhere(async |node| {
            for _ in 0..WRITES {
                let (record, pause) = (cluster.new_record(kind, VALUE_BYTES), sleep(WRITE_EVERY));
                cluster.write(node, record.clone()).await;
                cluster.check(node, record).await;
                pause.await;
            }
        });
        costs.extend(
            count(cluster, &format!("{kind:?}, a write and a read"), nodes * f64::from(WRITES), load).await,
        );
    }
    assert_eq!(cluster.failures.take().first(), None);
    costs.push(memory("memory under load"));

    sleep(CALM).await;
    costs.extend(count(cluster, "an idle second", nodes * IDLE.as_secs_f64(), sleep(IDLE)).await);
    costs.push(memory("memory when idle"));

    for kind in [Kind::Kv, Kind::Entity] {
        // The first one also finds the leaders that have moved.
        cluster.query(kind, 50).await;
        count(cluster, &format!("{kind:?}, a node's share of a query"), nodes, cluster.query(kind, 50)).await;
    }
    costs
}
