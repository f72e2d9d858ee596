//! A listing reads one replica of each key. So it must not overtake a write that is on its way to that replica.

use crate::{item, options, run, start, stop};
use futures_util::FutureExt;
use ringwork_core::module::question::EveryItem;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_runtime::platform::spawner::Placement;
use std::pin::pin;
use std::sync::{Arc, mpsc};
use tokio::sync::oneshot;

/// Blocks the thread on which `run_there` runs its job, until the result is dropped.
async fn block(run_there: impl FnOnce(Box<dyn FnOnce() + Send>) -> bool) -> mpsc::Sender<()> {
    let ((release, released), (blocks, is_blocked)) = (mpsc::channel(), oneshot::channel());
    assert!(run_there(Box::new(move || {
        blocks.send(()).unwrap();
        let _ = released.recv();
    })));
    is_blocked.await.unwrap();
    release
}

#[test]
fn a_listing_does_not_overtake_a_write_to_a_starting_vnode() {
    run(async {
        for _ in 0..50 {
            if list_behind_a_write().await {
                return;
            }
        }
        panic!("the listing never raced with the write");
    });
}

/// Returns whether the race took place: all replicas ran when the listing began, and none had the write.
async fn list_behind_a_write() -> bool {
    let (node, register) = start(options(Placement::Own(1), Arc::new(MemoryStore::new()))).await;
    let spawner = &node.core().spawner;

    // The write makes the master open three vnodes. They cannot start while their thread is blocked.
    let shard = block(|job| spawner.on_shard(0, job)).await;
    let writer = register.clone();
    let writing = actix_rt::spawn(async move { writer.key(b"k2").merge(item("k2", 7)).await });
    tokio::task::yield_now().await;
    for _ in 0..10 {
        drop(block(|job| spawner.on_control(job)).await);
        node.core().storage.barrier(false).await.unwrap();
        drop(block(|job| spawner.on_pool(job).is_ok()).await);
    }

    // The vnodes start and publish their addresses, while the write still waits in their master.
    let master = block(|job| spawner.on_control(job)).await;
    drop(shard);
    drop(block(|job| spawner.on_shard(0, job)).await);
    let is_race = node.census()()[0].vnodes_running == 3;

    {
        let mut rows = pin!(register.coverage(EveryItem).list().unwrap().rows());
        assert!(rows.as_mut().now_or_never().is_none(), "the first poll only asks for pages");
        drop(master);
        assert_eq!(rows.await.unwrap().len(), 1);
    }

    writing.await.unwrap().unwrap();
    drop(register);
    stop(node).await;
    is_race
}
