//! A change waits at a node that is paused, while later changes of its key go to other replicas. None of them is lost.

use actix::{Actor, Context, Handler, Message};
use futures_util::future::{join, join_all, join3};
use ringwork::modules::ActorFactory;
use ringwork::prelude::*;
use ringwork_search::items::{Documents, Put, Update};
use ringwork_sim::host::Pace;
use ringwork_sim::workload::run_script;
use ringwork_sim::world::{Report, World};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// Enough for some of them to have their first replica on the paused node.
const KEYS: usize = 12;
/// Too short for the failure detector.
const PAUSE: Duration = Duration::from_millis(450);
const PAUSED_NODE: u8 = 3;

type Calls = Service<OfItems<Documents>>;

#[derive(Default)]
struct Tally(BTreeMap<String, u64>);

/// Adds a number, and returns the sum.
#[derive(Message, Serialize, Deserialize)]
#[rtype("u64")]
struct Add(u64);

impl Actor for Tally {
    type Context = Context<Self>;
}

impl Handler<Call<Add>> for Tally {
    type Result = u64;

    fn handle(&mut self, call: Call<Add>, _: &mut Context<Self>) -> u64 {
        let sum = self.0.entry(call.key).or_default();
        *sum += call.message.0;
        *sum
    }
}

impl ActorModule for Tally {
    const SERVICE: &str = "tally";
    const MESSAGES: &[Handles<Self>] = &[Handles::at_first::<Add>("add")];
    type Id = ();
    type Entry = u64;

    fn entries(&mut self) -> &mut impl Entries<(), u64> {
        &mut self.0
    }
}

/// Runs one seed.
pub fn run(seed: u64) -> Report {
    run_script::<OfItems<Documents>>(
        seed,
        |builder| builder.service::<OfActor<Tally>>(ActorFactory::new(|_| Tally::default())),
        |world| Box::pin(script(world)),
    )
}

async fn script(world: Rc<World>) {
    let pause = async {
        world.machine(PAUSED_NODE).set_pace(Pace::Stopped);
        sleep(PAUSE).await;
        world.machine(PAUSED_NODE).set_pace(Pace::Running);
    };
    let overtake = async {
        sleep(Duration::from_millis(100)).await;

        // A put may run twice, so it teaches node 2 to avoid the paused node.
        let put = || Put { text: "{}".to_owned(), only_new: false };
        at_node(&world, 2, move |calls, key| async move { calls.at(key + "-other").run(put()).await }).await;
        [at_node(&world, 2, add_one).await, at_node(&world, 2, add_one).await]
    };
    let (_, late, later) = join3(pause, at_node(&world, 1, add_one), overtake).await;

    for (key, sums) in at_node(&world, 1, sums).await.into_iter().enumerate() {
        for (module, sum) in sums.into_iter().enumerate() {
            let done = later.iter().chain([&late]).filter(|outcomes| outcomes[key][module]).count() as u64;
            if !(done..=3).contains(&sum) {
                world.breaks(format!("key {key} of module {module} has {sum} after {done} additions"));
            }
        }
    }
}

/// Adds one to a document and to a tally. Returns whether each is acknowledged.
async fn add_one(calls: Calls, key: String) -> [bool; 2] {
    let (tally, changes) = (calls.module::<OfActor<Tally>>().unwrap(), r#"{"n_i":{"inc":1}}"#.to_owned());
    let (of_document, of_tally) = (calls.at(key.clone()), tally.at(key));
    let outcomes = join(of_document.run(Update { changes }), of_tally.send(Add(1))).await;
    [outcomes.0.is_ok(), outcomes.1.is_ok()]
}

async fn sums(calls: Calls, key: String) -> [u64; 2] {
    let document = calls.at(key.clone()).get(()).await.unwrap().unwrap();
    let document: serde_json::Value = serde_json::from_str(document.text.value()).unwrap();
    let tally = calls.module::<OfActor<Tally>>().unwrap();
    [document["n_i"].as_u64().unwrap(), tally.at(key).send(Add(0)).await.unwrap()]
}

/// Makes a call for each key at the same time.
async fn at_node<F: Future + 'static>(
    world: &World,
    node: u8,
    call: impl Fn(Calls, String) -> F,
) -> Vec<F::Output> {
    let calls = world.machine(node).calls().unwrap().downcast::<Calls>().ok().unwrap();
    let all = join_all((0..KEYS).map(|key| call((*calls).clone(), format!("key{key}"))));
    world.machine(node).inside(all).await.unwrap()
}
