//! The first replica of an actor counts as complete, but a write has not reached it yet. A message that runs there must
//! see that write all the same.

use actix::{Actor, Context, Handler, Message};
use ringwork::prelude::*;
use ringwork_sim::host::Pace;
use ringwork_sim::workload::run_script;
use ringwork_sim::world::{Report, World};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// The nodes with the first replica, with the writer, and with the client that looks for the write.
const FIRST: u8 = 1;
const WRITER: u8 = 2;
const CHECKER: u8 = 3;

#[derive(Default)]
struct Flags(BTreeMap<String, bool>);

#[derive(Message, Serialize, Deserialize)]
#[rtype("()")]
struct Raise;

/// Lowers the flag, and returns whether it was raised.
#[derive(Message, Serialize, Deserialize)]
#[rtype("bool")]
struct Lower;

impl Actor for Flags {
    type Context = Context<Self>;
}

impl Handler<Call<Raise>> for Flags {
    type Result = ();

    fn handle(&mut self, call: Call<Raise>, _: &mut Context<Self>) {
        self.0.insert(call.key, true);
    }
}

impl Handler<Call<Lower>> for Flags {
    type Result = bool;

    fn handle(&mut self, call: Call<Lower>, _: &mut Context<Self>) -> bool {
        self.0.insert(call.key, false) == Some(true)
    }
}

impl ActorModule for Flags {
    const SERVICE: &str = "flags";
    const MESSAGES: &[Handles<Self>] =
        &[Handles::at_all::<Raise>("raise"), Handles::at_first::<Lower>("lower")];
    const DURABLE: bool = true;
    type Id = ();
    type Entry = bool;

    fn entries(&mut self) -> &mut impl Entries<(), bool> {
        &mut self.0
    }
}

pub fn run(seed: u64) -> Report {
    run_script::<OfActor<Flags>>(seed, |builder| builder, |world| Box::pin(script(world)))
}

fn flags_at(world: &World, node: u8) -> Service<OfActor<Flags>> {
    Rc::unwrap_or_clone(world.machine(node).calls().unwrap().downcast().ok().unwrap())
}

async fn script(world: Rc<World>) {
    let flags = flags_at(&world, FIRST);
    let is_first_there = |key: &String| flags.primaries(key.as_bytes())[0].node == flags.core().node.id;
    let mut keys = (0..).map(|number| format!("key{number}")).filter(is_first_there);

    // Right after a reply from that node, the message goes there without a probe.
    let [key, other] = [(); 2].map(|()| keys.next().unwrap());
    raise_elsewhere(&world, &key).await;
    lower(&world, &other).await;
    check(&world, &key, "without a probe").await;

    // The two other replicas answer the read before the message, because the first one is late.
    let key = keys.next().unwrap();
    raise_elsewhere(&world, &key).await;
    world.machine(FIRST).set_pace(Pace::Stopped);
    let resume = async {
        sleep(Duration::from_millis(400)).await;
        world.machine(FIRST).set_pace(Pace::Running);
    };
    futures_util::join!(check(&world, &key, "after a pause"), resume);
}

/// The copy for the first replica is held up until the check has ended.
async fn raise_elsewhere(world: &World, key: &str) {
    world.around.network.cut(WRITER, FIRST);
    let (flags, key) = (flags_at(world, WRITER), key.to_owned());
    world.machine(WRITER).inside(async move { flags.at(key).send(Raise).await }).await.unwrap().unwrap();
}

async fn lower(world: &World, key: &str) -> bool {
    let (flags, key) = (flags_at(world, CHECKER), key.to_owned());
    world.machine(CHECKER).inside(async move { flags.at(key).send(Lower).await }).await.unwrap().unwrap()
}

async fn check(world: &World, key: &str, when: &str) {
    if !lower(world, key).await {
        world.breaks(format!("{when}, the first replica has run a message without an acknowledged write"));
    }

    world.around.network.mend_at_once(WRITER, FIRST);
    sleep(Duration::from_secs(5)).await;
}
