//! Each key is written once, and most are deleted a while later. In the end no deleted key is back (P3), no other key
//! is gone (P19), and the tombstones have expired.

use super::super::{Calls, EveryField, ID, Write, object};
use super::{Faults, any_node, plan_of, until};
use actix::{Actor, Context, Handler, Message};
use futures_util::future::{join, join_all};
use ringwork::kv::{BucketProps, Conditions, Content, Deleted, Kv, KvConfig, PutRequest, Request, Tags};
use ringwork::prelude::*;
use ringwork_core::ids::Partition;
use ringwork_core::internal::shorten_removals;
use ringwork_core::module::testing::Draw;
use ringwork_sim::faults::between;
use ringwork_sim::service::{Clients, Items, Later};
use ringwork_sim::workload::service_with;
use ringwork_sim::world::{self, Report, World};
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const KEPT: Duration = Duration::from_secs(20);
const CLIENTS: u64 = 3;

/// A module whose tombstones expire.
trait Forgetful: 'static {
    type Module: Vnode;
    /// Longer than a tombstone lasts in a healthy cluster.
    const REST: Duration;
    const FAULTS: u64;
    /// What the text of a stored item contains if it has a value. The other modules remove all that a deletion hides.
    const WITH_VALUE: Option<&str> = None;

    fn config() -> <Self::Module as Vnode>::Config;
    /// Each returns whether it is acknowledged.
    async fn write(calls: Calls<Self::Module>, key: String) -> bool;
    async fn delete(calls: Calls<Self::Module>, key: String) -> bool;
    /// `None` if the read fails.
    async fn exists(calls: Calls<Self::Module>, key: String) -> Option<bool>;
}

/// Runs one seed. Most have kv; the other modules add ten minutes to each expiry, so their runs are long.
pub fn run(seed: u64, readable: bool) -> Report {
    shorten_removals(Some(KEPT));
    let report = match seed % 20 {
        18 => of::<EveryField>(seed, readable),
        19 => of::<Flags>(seed, readable),
        _ => of::<Kv>(seed, readable),
    };
    shorten_removals(None);
    report
}

/// Runs one seed in which objects of kv expire in place of being deleted.
pub fn run_expiry(seed: u64, readable: bool) -> Report {
    of::<Sessions>(seed, readable)
}

fn of<F: Forgetful>(seed: u64, readable: bool) -> Report {
    let clients = Rc::new(Deletions::<F>(PhantomData));
    let service = service_with::<F::Module>(F::config(), clients, |builder| builder, |_| {});
    world::run(plan_of(seed, F::Module::SERVICE), service, readable)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fate {
    Written,
    Deleted,
    Unknown,
}

struct Deletions<F>(PhantomData<F>);

impl<F: Forgetful> Clients for Deletions<F> {
    fn start(&self, _: &Rc<World>, _: &Rc<Cell<bool>>) -> Vec<JoinHandle<()>> {
        Vec::new()
    }

    fn check(&self, world: &Rc<World>) -> Later<()> {
        let world = world.clone();
        Box::pin(async move {
            let faults = Faults::new(F::REST, F::FAULTS);
            let fates = RefCell::default();
            let clients = (0..CLIENTS).map(|_| client::<F>(&world, &faults, &fates));
            join(faults.inject(&world), join_all(clients)).await;

            let fates = fates.into_inner();
            check_reads::<F>(&world, &fates).await;
            // A tombstone from a clock that is years ahead stays for as long.
            if !faults.had_wrong_clock.get() {
                sleep(F::REST).await;
                let needed = fates.values().filter(|fate| **fate != Fate::Deleted).count();
                let have_expired = || match (stored_keys(&world), F::WITH_VALUE) {
                    (stored, Some(value)) => {
                        stored.values().flat_map(BTreeMap::values).all(|it| it.contains(value))
                    }
                    (stored, None) => stored.len() <= needed,
                };
                until(&world, "the tombstones have expired", have_expired).await;
                check_reads::<F>(&world, &fates).await;
            }
        })
    }
}

async fn ask<F: Forgetful, T: 'static, R: Future<Output = T> + 'static>(
    world: &World,
    draw: &mut Draw,
    request: impl FnOnce(Calls<F::Module>) -> R,
) -> Option<T> {
    let machine = world.machine(any_node(world, draw)?);
    let calls = Rc::unwrap_or_clone(machine.calls()?.downcast().ok()?);
    world.asked(false);
    let answer = timeout(Duration::from_secs(30), machine.inside(request(calls))).await.ok()??;
    world.asked(true);
    Some(answer)
}

async fn client<F: Forgetful>(world: &World, faults: &Faults, fates: &RefCell<BTreeMap<String, Fate>>) {
    let mut draw = world.draw();
    let mut to_delete: Vec<(Duration, String)> = Vec::new();
    let settle = |key: &str, fate| {
        world.note(&format!("{key} is {fate:?}"));
        fates.borrow_mut().insert(key.to_owned(), fate);
    };

    while !faults.are_over.get() {
        let key = format!("key{}", fates.borrow().len());
        settle(&key, Fate::Unknown);
        if ask::<F, _, _>(world, &mut draw, |calls| F::write(calls, key.clone())).await == Some(true) {
            settle(&key, Fate::Written);
            let at = world.now() + between(&mut draw, 0, 25_000);
            to_delete.extend((!draw.one_in(5)).then_some((at, key)));
        }

        let now = world.now();
        for (_, key) in Vec::from_iter(to_delete.extract_if(.., |(at, _)| *at <= now)) {
            let deleted = ask::<F, _, _>(world, &mut draw, |calls| F::delete(calls, key.clone())).await;
            settle(&key, if deleted == Some(true) { Fate::Deleted } else { Fate::Unknown });
        }

        // Nothing new happens while a fault only waits for the expiry.
        let is_busy =
            world.down() > 0 && world.now().as_secs() % 120 < 30 || F::REST < Duration::from_secs(60);
        sleep(between(&mut draw, 200, if is_busy { 2_000 } else { 12_000 })).await;
    }
}

async fn check_reads<F: Forgetful>(world: &World, fates: &BTreeMap<String, Fate>) {
    let mut draw = world.draw();
    for (key, fate) in fates.iter().filter(|(_, fate)| **fate != Fate::Unknown) {
        let exists = ask::<F, _, _>(world, &mut draw, |calls| F::exists(calls, key.clone())).await.flatten();
        match (fate, exists) {
            (Fate::Deleted, Some(true)) => {
                return world.breaks(format!("P3: {key} was deleted, and is back"));
            }
            (Fate::Written, Some(false)) => {
                return world.breaks(format!("P19: nobody deleted {key}, and it is gone"));
            }
            (_, None) => return world.breaks(format!("{key} cannot be read after all faults are over")),
            _ => {}
        }
    }
}

/// The keys of which any replica has a value or a tombstone.
fn stored_keys(world: &World) -> Items {
    let mut keys = BTreeMap::new();
    for machine in &world.machines {
        let Some(core) = machine.core() else { continue };
        for partition in (0..world.plan().ring_size).map(|number| Partition(number as u16)) {
            let Some(live) = core.generations.live(partition) else { continue };
            keys.extend(world.around.service.items(&machine.disk.memory, partition, live.number));
        }
    }
    keys
}

impl Forgetful for Kv {
    type Module = Self;
    const REST: Duration = Duration::from_secs(40);
    const FAULTS: u64 = 2;
    /// A value that a delete has not seen loses by its time, and stays as a sibling that no read shows.
    const WITH_VALUE: Option<&str> = Some("deleted: false");

    fn config() -> KvConfig {
        KvConfig { tombstone_keep: KEPT, sweep_interval: Duration::from_secs(2), ..KvConfig::default() }
    }

    async fn write(calls: Calls<Self>, key: String) -> bool {
        let (store, name, props) = object(calls, &key);
        store.put(&Request::new(&name, &props), PutRequest::of(Content::of("value"))).await.is_ok()
    }

    /// Only a delete that has seen the value is sure to cover it.
    async fn delete(calls: Calls<Self>, key: String) -> bool {
        let (store, name, props): (_, _, BucketProps) = object(calls.clone(), &key);
        let request = Request::new(&name, &props);
        let Ok(found) = store.get(&request).await else { return false };
        if !found.object.siblings().any(|sibling| !sibling.content.deleted) {
            return false;
        }

        let seen = Some(found.object.context().clone());
        matches!(store.delete(&request, seen, Default::default()).await, Ok(Deleted::Done { .. }))
    }

    async fn exists(calls: Calls<Self>, key: String) -> Option<bool> {
        let (store, name, props) = object(calls, &key);
        let found = store.get(&Request::new(&name, &props)).await.ok()?;
        Some(found.object.siblings().any(|sibling| !sibling.content.deleted))
    }
}

/// Objects with a time to live that is longer than the run. A delete replaces one by a value that has expired.
struct Sessions;

impl Sessions {
    async fn put_expired(calls: Calls<Kv>, key: &str, put: PutRequest) -> bool {
        let (store, name, props) = object(calls, key);
        let mut content = Content::of("ended");
        content.set_expires_at_ms(Some(1));
        store.put(&Request::new(&name, &props), PutRequest { content, ..put }).await.is_ok()
    }
}

impl Forgetful for Sessions {
    type Module = Kv;
    const REST: Duration = Kv::REST;
    const FAULTS: u64 = Kv::FAULTS;
    const WITH_VALUE: Option<&str> = Kv::WITH_VALUE;

    fn config() -> KvConfig {
        <Kv as Forgetful>::config()
    }

    async fn write(calls: Calls<Kv>, key: String) -> bool {
        // No clock may make a write take an older session for absent. Its own write has ended long ago.
        let older = key.strip_prefix("key").and_then(|number| number.parse::<u64>().ok()?.checked_sub(100));
        if let Some(older) = older {
            let conditions = Conditions { if_none_match: Some(Tags::Any), ..Conditions::default() };
            let put = PutRequest { conditions, ..PutRequest::default() };
            Self::put_expired(calls.clone(), &format!("key{older}"), put).await;
        }

        let (store, name, props) = object(calls, &key);
        let mut content = Content::of("value");
        content.metadata.insert("ringwork-ttl".to_owned(), "86400".to_owned());
        store.put(&Request::new(&name, &props), PutRequest::of(content)).await.is_ok()
    }

    async fn delete(calls: Calls<Kv>, key: String) -> bool {
        let (store, name, props) = object(calls.clone(), &key);
        let Ok(found) = store.get(&Request::new(&name, &props)).await else { return false };
        let put = PutRequest { seen: found.object.context(), ..PutRequest::default() };
        !found.object.is_dead() && Self::put_expired(calls, &key, put).await
    }

    async fn exists(calls: Calls<Kv>, key: String) -> Option<bool> {
        <Kv as Forgetful>::exists(calls, key).await
    }
}

impl Forgetful for EveryField {
    type Module = OfItems<Self>;
    const REST: Duration = Duration::from_secs(13 * 60);
    const FAULTS: u64 = 1;

    fn config() {}

    async fn write(calls: Calls<Self::Module>, key: String) -> bool {
        calls.at(&key).run(Write::<false>(1)).await.is_ok()
    }

    async fn delete(calls: Calls<Self::Module>, key: String) -> bool {
        Self::exists(calls.clone(), key.clone()).await == Some(true)
            && calls.at(&key).remove(ID).await.is_ok()
    }

    async fn exists(calls: Calls<Self::Module>, key: String) -> Option<bool> {
        Some(calls.at(&key).get(ID).await.ok()?.is_some())
    }
}

/// An actor with at most one entry for each key.
#[derive(Default)]
struct Flags(BTreeMap<String, bool>);

/// Sets or removes the flag, and replies whether it was set.
#[derive(Message, Serialize, Deserialize)]
#[rtype("bool")]
struct Set(bool);

#[derive(Message, Serialize, Deserialize)]
#[rtype("bool")]
struct IsSet;

impl Actor for Flags {
    type Context = Context<Self>;
}

impl Handler<Call<Set>> for Flags {
    type Result = bool;

    fn handle(&mut self, call: Call<Set>, _: &mut Context<Self>) -> bool {
        if call.message.0 { self.0.insert(call.key, true) } else { self.0.remove(&call.key) }.is_some()
    }
}

impl Handler<Call<IsSet>> for Flags {
    type Result = bool;

    fn handle(&mut self, call: Call<IsSet>, _: &mut Context<Self>) -> bool {
        self.0.contains_key(&call.key)
    }
}

impl ActorModule for Flags {
    const SERVICE: &str = "flags";
    const MESSAGES: &[Handles<Self>] = &[Handles::at_first::<Set>("set"), Handles::read::<IsSet>("is-set")];
    const DURABLE: bool = true;
    const REMOVALS_KEPT: Duration = KEPT;
    type Id = ();
    type Entry = bool;

    fn entries(&mut self) -> &mut impl Entries<(), bool> {
        &mut self.0
    }
}

impl Forgetful for Flags {
    type Module = OfActor<Self>;
    const REST: Duration = Duration::from_secs(13 * 60);
    const FAULTS: u64 = 1;

    fn config() -> <Self::Module as Vnode>::Config {
        Default::default()
    }

    async fn write(calls: Calls<Self::Module>, key: String) -> bool {
        calls.at(&key).send(Set(true)).await.is_ok()
    }

    async fn delete(calls: Calls<Self::Module>, key: String) -> bool {
        calls.at(&key).send(Set(false)).await.unwrap_or(false)
    }

    async fn exists(calls: Calls<Self::Module>, key: String) -> Option<bool> {
        calls.at(&key).send(IsSet).await.ok()
    }
}
