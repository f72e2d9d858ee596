//! Undelete and rollback. The first run is cut off by the loss of a node, and clients write between the reads and the
//! writes of the second. Even seeds use kv's data types, odd ones a module of items.

use super::of_kv::{Datatypes, object};
use super::{Calls, EveryField, ID, Kv, ended_in_kv};
use bytes::Bytes;
use ringwork::kv::Request;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::{ClusterId, Partition};
use ringwork_core::module::item::record::Record;
use ringwork_core::module::recovery::{self, Found, Goal, Recovery, Saved};
use ringwork_core::module::vnode::Vnode;
use ringwork_kv::recovery::Objects;
use ringwork_runtime::backup::{self, PAGE_BYTES_MAX, PageSize, rows};
use ringwork_sim::workload::run_script_with;
use ringwork_sim::world::{Report, World};
use ringwork_sim::{Ended, Observed, Operations};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

const KEYS: u64 = 30;

/// The copies that the replicas have of each key.
type Items = BTreeMap<Bytes, Vec<Bytes>>;

trait Recovered: Operations {
    const IT: Self;
    /// Whether an undelete adds the backup's whole value to what was written after the deletion.
    const ADDS_UP: bool;

    fn begin(goal: Goal, saved: [Saved; 2]) -> Box<dyn Recovery>;
    async fn delete(calls: Calls<Self::Module>, key: &str) -> Ended;
}

impl Recovered for Datatypes {
    const IT: Self = Self;
    const ADDS_UP: bool = true;

    fn begin(goal: Goal, saved: [Saved; 2]) -> Box<dyn Recovery> {
        let metadata = || Metadata::new(ClusterId([0; 16]));
        recovery::begin(Objects::new(goal, metadata(), metadata()), saved)
    }

    async fn delete(calls: Calls<Kv>, key: &str) -> Ended {
        let (store, name, props) = object(calls, key, Some(super::of_kv::datatype_of(key)));
        ended_in_kv(store.delete(&Request::new(&name, &props), None, Default::default()).await)
    }
}

impl Recovered for EveryField {
    const IT: Self = Self;
    const ADDS_UP: bool = false;

    fn begin(goal: Goal, saved: [Saved; 2]) -> Box<dyn Recovery> {
        recovery::begin_for::<Record<super::Sample>>(goal, saved)
    }

    async fn delete(calls: Calls<Self::Module>, key: &str) -> Ended {
        calls.at(key).remove(ID).await.into()
    }
}

pub fn run(seed: u64, is_rollback: bool) -> Report {
    fn of<R: Recovered>(seed: u64, is_rollback: bool) -> Report {
        run_script_with::<R::Module>(
            seed,
            |builder| builder,
            |_| {},
            move |world| Box::pin(drill::<R>(world, is_rollback)),
        )
    }
    if seed.is_multiple_of(2) {
        of::<Datatypes>(seed, is_rollback)
    } else {
        of::<EveryField>(seed, is_rollback)
    }
}

async fn drill<R: Recovered>(world: Rc<World>, is_rollback: bool) {
    let (world, mut draw) = (&*world, world.draw());
    let mut model = BTreeMap::from_iter((0..KEYS).map(|key| (key, Vec::from_iter(1..=draw.below(4)))));
    for (key, numbers) in &model {
        write::<R>(world, *key, numbers).await;
    }
    let saved = read_replicas::<R>(world).await;

    // Each key may be written, deleted, and written again.
    for (&key, expected) in &mut model {
        let (before, after) =
            (Vec::from_iter(11..11 + draw.below(2)), Vec::from_iter(21..21 + draw.below(2)));
        let is_deleted = draw.below(2) == 0;
        write::<R>(world, key, &before).await;
        if is_deleted {
            let deleted =
                at::<R, _>(world, 2, async move |calls| R::delete(calls, &format!("key{key}")).await);
            assert!(deleted.await != Ended::Unknown);
        }
        write::<R>(world, key, &after).await;

        match () {
            () if is_rollback => {}
            () if !is_deleted => expected.extend([before, after].concat()),
            () if R::ADDS_UP || after.is_empty() => expected.extend(after),
            // Only the count of the earlier writes returns.
            () => *expected = after.repeat(1 + expected.len()),
        }
    }

    let mut some = compare::<R>(world, &saved, is_rollback).await;
    some.retain(|_| draw.below(2) == 0);
    world.machine(3).kill(&world.around).await;
    merge::<R>(world, some).await;
    world.start(3);

    // Only data types have one right result for a write at the same time.
    let writes = compare::<R>(world, &saved, is_rollback).await;
    for (key, expected) in model.iter_mut().filter(|_| R::ADDS_UP && draw.below(2) == 0) {
        write::<R>(world, *key, &[31]).await;
        expected.push(31);
    }
    assert!(merge::<R>(world, writes).await);

    // Whatever the first runs have brought back is not brought back again.
    assert!(merge::<R>(world, compare::<R>(world, &saved, false).await).await);

    // The same writes to a new key show what a read has to return.
    for (key, expected) in model {
        write::<R>(world, key + KEYS, &expected).await;
        let (found, wanted) = (read::<R>(world, key).await, read::<R>(world, key + KEYS).await);
        if found != wanted {
            world.breaks(format!("key{key} has {found:?}, not the writes {expected:?}"));
        }
    }
}

async fn at<R: Recovered, T: 'static>(
    world: &World,
    node: u8,
    work: impl AsyncFnOnce(Calls<R::Module>) -> T + 'static,
) -> T {
    let calls = Rc::unwrap_or_clone(world.machine(node).calls().unwrap().downcast().ok().unwrap());
    world.machine(node).inside(async move { work(calls).await }).await.unwrap()
}

async fn write<R: Recovered>(world: &World, key: u64, numbers: &[u64]) {
    for &number in numbers {
        let written =
            at::<R, _>(world, 1, async move |calls| R::IT.write(calls, &format!("key{key}"), number).await);
        assert!(written.await == Ended::Done);
    }
}

async fn read<R: Recovered>(world: &World, key: u64) -> Observed {
    at::<R, _>(world, 3, async move |calls| R::IT.read(calls, &format!("key{key}")).await).await.unwrap()
}

async fn merge<R: Recovered>(world: &World, items: Vec<Bytes>) -> bool {
    at::<R, _>(world, 1, async |calls| {
        backup::restore(&calls.core().node, R::Module::SERVICE, items).await.is_ok()
    })
    .await
}

async fn read_replicas<R: Recovered>(world: &World) -> Items {
    let (mut items, deadline) = (Items::new(), world.now() + Duration::from_secs(60));
    for partition in 0..world.plan().ring_size {
        let read = async move |calls: Calls<R::Module>| {
            let (partition, size) = (Partition(partition as u16), PageSize::AtMost(PAGE_BYTES_MAX));
            backup::read(&calls.core().node, R::Module::SERVICE, partition, (&[], size)).await
        };
        let mut page = loop {
            match at::<R, _>(world, 1, read).await {
                Ok(page) => break page,
                Err(error) => assert!(world.now() < deadline, "{error}"),
            }
            sleep(Duration::from_millis(100)).await;
        };

        assert!(page.next.is_none());
        while let Some((key, item)) = rows::take(&mut page.rows.0) {
            items.entry(key).or_default().push(item);
        }
    }
    items
}

/// The writes of a whole run.
async fn compare<R: Recovered>(world: &World, saved: &Items, is_rollback: bool) -> Vec<Bytes> {
    let now_ms = world.machine(1).core().unwrap().clock.wall_ms();
    let goal = if is_rollback { Goal::rollback(now_ms) } else { Goal::undelete(now_ms) };
    let mut run = R::begin(goal, [(); 2].map(|()| Box::new(saved.clone().into_iter().map(Ok)) as Saved));

    let (mut current, mut found) = (read_replicas::<R>(world).await.into_iter(), Found::default());
    loop {
        if run.needs_current() {
            let mut next = current.next();
            let is_on_all_replicas = next.iter().all(|(_, copies)| copies.len() == 3);
            next.iter_mut().for_each(|(_, copies)| copies.dedup());
            run.give(next, is_on_all_replicas, &mut found).unwrap();
        }
        if !run.step(&mut found).unwrap() {
            return found.writes;
        }
    }
}
