//! The statements in the tables of docs/items.md, tested through the public calls on three nodes. This file has the
//! module that the tests share.

mod calls;
mod fields;
mod overviews;
mod vnodes;

use crate::harness::{Machine, become_one, settle, simulate};
use crate::{eventually, run, stop};
use ringwork_core::clock::hybrid::Stamp;
use ringwork_core::cluster::metadata::features;
use ringwork_core::prelude::*;
use ringwork_runtime::node::Node;
use ringwork_runtime::request::{At, Service};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

#[derive(Clone, PartialEq, Debug, Item)]
pub(crate) struct Thing {
    #[item(key)]
    key: String,
    #[item(id)]
    id: u32,
    text: Latest<String>,
    count: Counter,
    signed: Max<i64>,
    highest: Max<f64>,
    lowest: Min<f64>,
    last_seen: Max<SystemTime>,
    shortest: Min<Duration>,
    first_name: Min<String>,
    pair: Max<(u64, String)>,
    flag: Max<bool>,
    owner: Once<String>,
    tags: BTreeSet<String>,
    scores: BTreeMap<String, Max<u64>>,
    worker: Lease,
    profile: Latest<fields::Profile>,
    fickle: Once<fields::Fickle>,
    #[item(expires)]
    until_ms: Max<u64>,
}

const KEY: &str = "ann";

fn thing(id: u32) -> Thing {
    Thing::with_key(KEY.to_owned(), id)
}

pub(crate) struct Things;

impl ItemModule for Things {
    const SERVICE: &'static str = "things";
    type Item = Thing;
    const COMMANDS: &'static [Runs<Self>] =
        &[Runs::command::<Do>(), Runs::command::<SetText>(), Runs::ranking::<overviews::BySigned>()];
}

#[derive(Serialize, Deserialize)]
enum Do {
    Count,
    SetProfile(fields::Profile),
    Own(String),
    Get(u32),
    List(Option<u32>, usize),
    SaveTag(u32, String),
    Replace(u32, String),
    Remove(u32),
    Close(u32),
    Context,
}

impl Command<Things> for Do {
    const NAME: &'static str = "do";
    type Reply = Value;

    fn run(self, items: &mut SavedItems<Things>) -> Result<Value, ItemsError> {
        let tagged = |id, tag| Thing { tags: [tag].into(), ..thing(id) };
        Ok(match self {
            Self::Count => {
                let mut thing = items.load(0)?;
                thing.count.add(items.replica_id(), 1);
                json!(items.save(thing)?.count.total())
            }
            Self::SetProfile(profile) => {
                let mut thing = items.load(0)?;
                items.set(&mut thing.profile, profile);
                json!(items.save(thing)?.profile.value())
            }
            Self::Own(owner) => json!(items.save(Thing { owner: Once(owner), ..thing(0) })?.owner.0),
            Self::Get(id) => {
                json!([json!(items.get(id)?.map(|thing| thing.tags)), json!(items.load(id)?.tags)])
            }
            Self::List(after, most) => items.list(after, most)?.iter().map(|thing| thing.id).collect(),
            Self::SaveTag(id, tag) => json!(items.save(tagged(id, tag))?.tags),
            Self::Replace(id, tag) => items.replace(tagged(id, tag))?.into(),
            Self::Remove(id) => items.remove(id)?.into(),
            Self::Close(id) => {
                let mut thing = items.load(id)?;
                thing.worker.close();
                json!(items.save(thing)?.worker.is_closed())
            }
            Self::Context => {
                let stamps = [items.stamp(), items.stamp()].map(|stamp: Stamp| format!("{stamp:?}"));
                json!({ "key": items.key(), "now_ms": items.now_ms(), "stamps": stamps, "actor": items.replica_id().0 })
            }
        })
    }
}

#[derive(Serialize, Deserialize)]
struct SetText(String);

impl Command<Things> for SetText {
    const NAME: &'static str = "set";
    type Reply = ();
    const REPEATABLE: bool = true;

    fn run(self, items: &mut SavedItems<Things>) -> Result<(), ItemsError> {
        let mut thing = items.load(0)?;
        items.set(&mut thing.text, self.0);
        items.save(thing).map(drop)
    }
}

struct Cluster {
    machines: Vec<Machine>,
    nodes: Vec<Node>,
    services: Vec<Service<OfItems<Things>>>,
}

impl Cluster {
    async fn add_node(&mut self) {
        let (mut machine, seed) =
            (Machine::new(self.nodes.len() + 1), self.machines.first().map(|first| first.listen));
        // With nine partitions, each of three nodes has one replica of every key.
        machine.ring_size = 9;
        let node = machine.start_with::<OfItems<Things>>(seed, features::own()).await;

        self.services.push(node.service().unwrap());
        self.nodes.push(node);
        self.machines.push(machine);
    }

    /// The items with [`KEY`], through one of the nodes.
    fn at(&self, number: usize) -> At<'_, Things> {
        self.services[number % self.services.len()].at(KEY)
    }

    async fn stored(&self, id: u32) -> Thing {
        self.at(2).get(id).await.unwrap().unwrap()
    }
}

fn on_nodes(count: usize, body: impl AsyncFnOnce(&mut Cluster)) {
    simulate(with_cluster(count, body));
}

fn on_threads(count: usize, body: impl AsyncFnOnce(&mut Cluster)) {
    run(with_cluster(count, body));
}

async fn with_cluster(count: usize, body: impl AsyncFnOnce(&mut Cluster)) {
    let mut cluster = Cluster { machines: Vec::new(), nodes: Vec::new(), services: Vec::new() };
    for _ in 0..count {
        cluster.add_node().await;
    }
    if count > 1 {
        become_one(&cluster.nodes).await;
        settle(&cluster.nodes).await;
    }

    body(&mut cluster).await;
    for node in cluster.nodes {
        stop(node).await;
    }
}
