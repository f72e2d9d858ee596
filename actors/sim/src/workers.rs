//! The worker threads of a simulated node. Each is a set of tasks that now and then stands still for a moment, as a
//! thread does on a busy machine. So messages within a node overtake each other.

use crate::faults::between;
use ringwork_core::module::testing::Draw;
use ringwork_platform::spawner::simulate_shards;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::sleep;

/// Gives this many workers to each node that starts on this thread.
pub fn set(count: u64, seed: u64) {
    let mut draw = Draw::from_seed(seed);
    let start_all = move || (0..count).map(|_| start(Draw::from_seed(draw.below(u64::MAX)))).collect();
    simulate_shards(if count > 1 { Some(Box::new(start_all)) } else { None });
}

/// Starts a worker within the calling process, with which it is paused and killed.
fn start(mut draw: Draw) -> UnboundedSender<Box<dyn FnOnce() + Send>> {
    let ((queue, mut jobs), tasks) = (unbounded_channel::<Box<dyn FnOnce() + Send>>(), LocalSet::new());
    tasks.spawn_local(async move {
        while let Some(job) = jobs.recv().await {
            job();
        }
    });

    spawn_local(async move {
        loop {
            tasks.run_until(sleep(between(&mut draw, 10, 200))).await;
            sleep(between(&mut draw, 1, 10)).await;
        }
    });
    queue
}
