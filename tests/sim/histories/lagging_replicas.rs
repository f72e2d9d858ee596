//! Replicas that have missed writes, in orders that random faults rarely produce.

use super::of_kv::{object, update};
use super::{Calls, Kv};
use futures_util::future::{join, join_all};
use ringwork::kv::{BucketProps, Content, Datatype, PutRequest, Request};
use ringwork_core::routing::preflist::Role;
use ringwork_core::routing::quorum::Count;
use ringwork_kv::{KvCommand, KvReply};
use ringwork_sim::host::Pace;
use ringwork_sim::workload::run_script;
use ringwork_sim::world::{Report, World};
use serde_json::json;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// Several times as many late copies as are sent at once.
const LATE_WRITES: usize = 600;

/// A node returns before it was seen as down. Once it counts as complete, it has all writes.
pub fn late_copies(seed: u64) -> Report {
    run_script::<Kv>(seed, |builder| builder, |world| Box::pin(return_quickly(world)))
}

/// The same for a node that returns while a copy is on its way to its fallback.
pub fn slow_fallback(seed: u64) -> Report {
    run_script::<Kv>(seed, |builder| builder, |world| Box::pin(overtake_fallback(world)))
}

/// An addition to a large set is acknowledged by two replicas, also if only one had the earlier members.
pub fn missing_parts(seed: u64) -> Report {
    run_script::<Kv>(seed, |builder| builder, |world| Box::pin(add_to_large_set(world)))
}

async fn return_quickly(world: Rc<World>) {
    let keys: Vec<String> = (0..LATE_WRITES).map(|number| format!("key{number}")).collect();
    let returning = world.machine(3);
    returning.set_pace(Pace::Stopped);
    for some in keys.chunks(100) {
        join_all(some.iter().map(|key| add(&world, 1, key, "member".to_owned(), 3))).await;
    }

    returning.kill(&world.around).await;
    return_with(&world, &keys).await;
}

async fn overtake_fallback(world: Rc<World>) {
    world.machine(3).kill(&world.around).await;
    sleep(Duration::from_secs(15)).await;

    // n2 is the fallback for this key. A put with siblings runs at n1 all the same.
    let calls = calls_at(&world, 1);
    let fits = |key: &String| {
        let replicas = calls.preflist(object(calls.clone(), key, None).1.bytes(), 3);
        replicas.iter().any(|entry| entry.role == Role::Fallback && entry.node != calls.core().node.id)
    };
    let keys: Vec<_> = (0..200).map(|number| format!("key{number}")).filter(fits).take(1).collect();

    world.around.network.cut(1, 2);
    let (store, name, props) = object(calls, &keys[0], None);
    let props = BucketProps { w: Count::One, dw: Count::One, allow_mult: true, ..props };
    let put = PutRequest::of(Content::of("value"));
    let putting = async move { store.put(&Request::new(&name, &props), put).await.map(drop) };
    world.machine(1).inside(putting).await.unwrap().unwrap();

    let mend = async {
        sleep(Duration::from_secs(1)).await;
        world.around.network.mend_at_once(1, 2);
    };
    join(return_with(&world, &keys), mend).await;
}

/// Starts n3, and checks that it has these objects as soon as it counts as complete.
async fn return_with(world: &Rc<World>, keys: &[String]) {
    let returning = world.machine(3);
    world.start(3);
    let is_complete = || returning.core().is_some_and(|core| core.ring.load().incomplete().is_empty());
    let deadline = world.now() + Duration::from_secs(10);
    while !(returning.serves() && is_complete()) {
        assert!(world.now() < deadline, "n3 stays incomplete");
        sleep(Duration::from_millis(1)).await;
    }

    // No further copy may arrive during the check.
    world.machine(1).set_pace(Pace::Stopped);
    for key in keys {
        if !has(world, 3, key).await {
            world.breaks(format!("n3 is complete without {key}"));
            break;
        }
    }
    world.machine(1).set_pace(Pace::Running);
}

async fn add_to_large_set(world: Rc<World>) {
    // Only the first replica gets the early members. It then sends the set to the others without its parts.
    for node in 1..=3 {
        let is_first_here = |key: &String| {
            let calls = calls_at(&world, node);
            calls.preflist(object(calls.clone(), key, None).1.bytes(), 1)[0].node == calls.core().node.id
        };
        let key = (0..).map(|number| format!("key{number}")).find(is_first_here).unwrap();
        for number in 0..20 {
            add(&world, node, &key, format!("{number:2500}"), 1).await;
        }

        add(&world, node, &key, "last".to_owned(), 3).await;
        let stored = join_all([1, 2, 3].map(|node| has(&world, node, &key))).await;
        if stored.iter().filter(|has| **has).count() < 2 {
            world.breaks(format!("the addition to {key} was acknowledged, and only one replica has it"));
        }
    }
}

pub(super) fn calls_at(world: &World, node: u8) -> Calls<Kv> {
    Rc::unwrap_or_clone(world.machine(node).calls().unwrap().downcast().ok().unwrap())
}

/// Adds a member to a set, at the first `n_val` of its replicas.
async fn add(world: &World, node: u8, key: &str, member: String, n_val: usize) {
    let (store, name, props) = object(calls_at(world, node), key, Some(Datatype::Set));
    let props = BucketProps { n_val, ..props };
    let addition = update(Datatype::Set, json!({ "add": member }));
    let adding = async move { store.update(&Request::new(&name, &props), addition).await.map(drop) };
    world.machine(node).inside(adding).await.unwrap().unwrap();
}

/// Whether the node's own replica has the object. A read with a quorum would repair it.
async fn has(world: &World, node: u8, key: &str) -> bool {
    let calls = calls_at(world, node);
    let (_, name, _) = object(calls.clone(), key, None);
    let replicas = calls.preflist(name.bytes(), 3);
    let own = replicas.into_iter().find(|entry| entry.node == calls.core().node.id).unwrap();

    let reading =
        async move { calls.sync_command(&own, &KvCommand::Get(name), Duration::from_secs(1)).await };
    matches!(world.machine(node).inside(reading).await.unwrap().unwrap(), KvReply::Object(Some(_)))
}
