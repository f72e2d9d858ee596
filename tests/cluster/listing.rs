//! A listing reads one replica of each key. So it must not overtake a write that is on its way to that replica.

use crate::{item, options, run, start, stop};
use ringwork_core::module::question::EveryItem;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_runtime::platform::spawner::Placement;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::sync::oneshot;

/// Time for the other threads to get as far as they can. If it is too short, the test proves less, but still passes.
const PAUSE: Duration = Duration::from_millis(200);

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
        let (node, register) = start(options(Placement::Own(1), Arc::new(MemoryStore::new()))).await;
        let spawner = &node.core().spawner;

        let shard = block(|job| spawner.on_shard(0, job)).await;
        let writer = register.clone();
        let writing = actix_rt::spawn(async move { writer.key(b"k2").merge(item("k2", 7)).await });
        tokio::time::sleep(PAUSE).await;

        // The vnodes start and publish their addresses, while the write still waits in their master.
        let master = block(|job| spawner.on_control(job)).await;
        drop(shard);
        let listing = register.coverage(EveryItem).list().unwrap();
        let listing = actix_rt::spawn(async move {
            tokio::time::sleep(PAUSE).await;
            listing.rows().await
        });
        tokio::time::sleep(2 * PAUSE).await;
        drop(master);

        assert_eq!(listing.await.unwrap().unwrap().len(), 1);
        writing.await.unwrap().unwrap();
        drop(register);
        stop(node).await;
    });
}
