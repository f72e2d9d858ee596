//! Steps of an operator that many tests take, and conditions that they wait for.

use crate::cluster::Cluster;
use crate::wait::{wait_until, waited_for, waited_for_at};
use std::time::{Duration, Instant};

/// How long data may take to move in a test; a test that waits this long has failed.
pub const MOVED_WITHIN: Duration = Duration::from_secs(300);

/// The polling interval for the end of handoff. Each poll costs as much as a few sends and disturbs the measured load.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until no node has pending transfers, hinted partitions or running rebuilds.
pub fn wait_home(cluster: &Cluster) -> Duration {
    let mut last = String::new();
    let home = waited_for_at(POLL_INTERVAL, MOVED_WITHIN, || {
        cluster.running().iter().all(|by| {
            let (ring, handoff) =
                (cluster.ask(*by, "GET", "/admin/ring", ""), cluster.ask(*by, "GET", "/admin/handoff", ""));
            let (ring, handoff) = (ring.json(), handoff.json());
            last = format!("n{}: {ring} {handoff}", by + 1);
            let empty = |value: &serde_json::Value| value.as_array().is_some_and(Vec::is_empty);
            ring["settled"] == true
                && empty(&ring["strays"])
                && empty(&ring["pending"])
                && empty(&ring["incomplete"])
                && empty(&handoff["running"])
                && empty(&handoff["repairing"])
        })
    });
    home.unwrap_or_else(|waited| panic!("not everything is home after {waited:?}: {last}"))
}

pub fn commit(cluster: &Cluster, by: usize) {
    wait_until("the change is committed", || {
        let planned = cluster.ask(by, "POST", "/admin/cluster/plan", "");
        planned.status == 200 && cluster.ask(by, "POST", "/admin/cluster/commit", "").status == 200
    });
}

pub fn done(cluster: &Cluster, number: usize, verb: &str, body: &str) -> serde_json::Value {
    let answer = cluster.ask(number, "POST", &format!("/admin/cluster/{verb}"), body);
    assert_eq!(answer.status, 200, "{verb} {body}: {}", answer.body);
    answer.json()
}

/// Returns, across all nodes: whether every hash tree is built, the number of differences found so far, and the age of
/// the oldest comparison that found a pair equal. The age is `None` until every pair has been found equal.
pub fn compared(cluster: &Cluster, service: &str) -> (bool, u64, Option<u64>) {
    let (mut built, mut differed, mut oldest) = (true, 0, Some(0));
    for number in cluster.running() {
        let status = cluster.ask(number, "GET", "/admin/repair", "").json();
        let one = &status["services"][service];
        let count = |name: &str| one[name].as_u64().unwrap_or(u64::MAX);
        built &= count("trees_in_doubt") == 0 && count("trees_building") == 0 && count("pairs") > 0;
        differed += count("differed");
        let age = one["oldest_ms"].as_u64().filter(|_| count("never_equal") == 0);
        oldest = oldest.zip(age).map(|(oldest, age)| oldest.max(age));
    }
    (built, differed, oldest)
}

/// Waits until every pair of replicas has been found equal, later than both `since` and the last difference.
pub fn wait_equal(cluster: &Cluster, service: &str, since: Instant) {
    let (mut last, mut changed) = (0, since);
    let waited = waited_for(|| {
        let begun = Instant::now();
        let (built, differed, oldest) = compared(cluster, service);
        if differed != last {
            (last, changed) = (differed, begun);
        }
        built && oldest.is_some_and(|oldest| Duration::from_millis(oldest) < begun - changed)
    });
    waited.unwrap_or_else(|patience| panic!("not within {patience:?}: {:?}", compared(cluster, service)));
}
