//! A put runs at its coordinator's own replica. It is acknowledged only once the replicas before that one have it,
//! because conditions are checked there.

use futures_util::future::{join, join_all};
use ringwork::kv::{Content, Kv, KvStore, ObjectName, PutRequest, Request};
use ringwork::prelude::Service;
use ringwork_sim::host::Pace;
use ringwork_sim::workload::run_script;
use ringwork_sim::world::{Report, World};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

const KEYS: u8 = 30;
/// Too short for a replica to count as late.
const PAUSE: Duration = Duration::from_millis(40);

/// Runs one seed.
pub fn run(seed: u64) -> Report {
    run_script::<Kv>(seed, |builder| builder, |world| Box::pin(script(world)))
}

async fn script(world: Rc<World>) {
    let calls =
        |node| (*world.machine(node).calls().unwrap().downcast::<Service<Kv>>().ok().unwrap()).clone();
    let (here, paused, is_paused) = (calls(1), calls(3).core().node.id, Rc::new(Cell::new(true)));
    let pause = async {
        world.machine(3).set_pace(Pace::Stopped);
        sleep(PAUSE).await;
        is_paused.set(false);
        world.machine(3).set_pace(Pace::Running);
    };

    let puts = join_all((0..KEYS).map(|key| {
        let (here, is_paused) = (here.clone(), is_paused.clone());
        async move {
            let (store, name) =
                (KvStore::new(here.clone()), ObjectName::new("default", b"b", &[key]).unwrap());
            let props = store.bucket_props("default", b"b").unwrap();
            store.put(&Request::new(&name, &props), PutRequest::of(Content::of("v"))).await.unwrap();

            let nodes: Vec<_> = here.preflist(name.bytes(), 3).iter().map(|entry| entry.node).collect();
            (nodes[0] == paused && nodes.contains(&here.core().node.id)).then(|| is_paused.get())
        }
    }));
    let (_, ended_early) = join(pause, world.machine(1).inside(puts)).await;

    let ended_early: Vec<bool> = ended_early.unwrap().into_iter().flatten().collect();
    if ended_early.is_empty() || ended_early.contains(&true) {
        world.breaks(format!("puts have ended before their first replica had them: {ended_early:?}"));
    }
}
