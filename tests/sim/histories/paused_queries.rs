//! Queries and jobs at two nodes, while the third pauses again and again.

use super::lagging_replicas::calls_at;
use super::of_kv::object;
use super::{Calls, Kv};
use ringwork::kv::mapreduce::Job;
use ringwork::kv::{Content, IndexEntry, KvStore, PutRequest, Request};
use ringwork_sim::host::Pace;
use ringwork_sim::workload::run_script;
use ringwork_sim::world::{Report, World};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

const KEYS: usize = 20;
/// A job may meet the paused node in its query, in its map phase and in its reads. This is still less than a pause.
const JOB_WITHIN: Duration = Duration::from_millis(1000);
const JOB: &[u8] = br#"{"inputs": {"bucket": "b", "index": "n_int", "key": 1},
    "query": [{"map": {"name": "Riak.mapValuesJson"}}, {"reduce": {"name": "Riak.reduceSum"}}]}"#;

/// No job fails, misses an object, or waits for the end of a pause.
pub fn run(seed: u64) -> Report {
    run_script::<Kv>(seed, |builder| builder, |world| Box::pin(script(world)))
}

async fn script(world: Rc<World>) {
    world.machine(1).inside(fill(calls_at(&world, 1))).await.unwrap();
    sleep(Duration::from_secs(1)).await;

    // After the last pause the node is seen as down.
    for pause_ms in [1300, 1300, 1300, 1300, 1300, 5000] {
        for (pace, ms) in [(Pace::Stopped, pause_ms), (Pace::Running, 700)] {
            world.machine(3).set_pace(pace);
            let until = world.now() + Duration::from_millis(ms);
            for node in [1, 2].into_iter().cycle().take_while(|_| world.now() < until) {
                let begun = world.now();
                let sum = world.machine(node).inside(sum(calls_at(&world, node))).await.unwrap();
                if sum != KEYS.to_string() || world.now() > begun + JOB_WITHIN {
                    world.breaks(format!("a job at n{node} gives {sum} after {:?}", world.now() - begun));
                }
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn fill(calls: Calls<Kv>) {
    for key in 0..KEYS {
        let (store, name, props) = object(calls.clone(), &key.to_string(), None);
        let mut content = Content::of("1");
        content.indexes.insert(IndexEntry::parse("n_int", b"1").unwrap());
        store.put(&Request::new(&name, &props), PutRequest::of(content)).await.unwrap();
    }
}

async fn sum(calls: Calls<Kv>) -> String {
    let mut job = KvStore::new(calls).run_job(Job::parse(JOB).unwrap()).unwrap();
    job.next().await.map_or_else(|failure| failure.to_string(), |results| results.unwrap().1.concat())
}
