//! The order of an actor's hooks when its partition moves or its node stops, also if a hook or a handler goes wrong.

use super::probe::Journal;
use crate::harness::{Machine, become_one, settle, simulate};
use crate::{eventually, stop};
use actix::{
    Actor, ActorContext, ActorFutureExt, Context, Handler, Message, ResponseActFuture, Running, WrapFuture,
    fut,
};
use ringwork::modules::ActorFactory;
use ringwork::prelude::*;
use ringwork_core::cluster::metadata::features;
use ringwork_runtime::cluster::administration::Change;
use ringwork_runtime::node::Node;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

const MOVED: &str = "starting finished stopping stopped delete";

#[derive(Clone, Copy, PartialEq)]
enum Quirk {
    None,
    StopsWhenFinished,
    StopsWhenStopped,
    PanicsOnceWhenStarting,
    PanicsWhenStarting,
}

/// An actor that has had entries writes its hooks into the journal as one event, when it is dropped.
struct Recorder {
    entries: BTreeMap<String, BTreeMap<u64, u64>>,
    hooks: Vec<&'static str>,
    partition: u16,
    quirk: Quirk,
    journal: Journal,
}

#[derive(Message, Serialize, Deserialize)]
#[rtype("()")]
enum Write {
    Now,
    Slowly,
    /// Waits for the event `go on`, and then changes more entries than a call may.
    TooMuchWhenTold,
}

impl Drop for Recorder {
    fn drop(&mut self) {
        if !self.entries.is_empty() {
            self.journal.note(&self.hooks.join(" "), "");
        }
    }
}

impl Actor for Recorder {
    type Context = Context<Self>;

    fn stopping(&mut self, _: &mut Context<Self>) -> Running {
        self.hooks.push("stopping");
        Running::Stop
    }

    fn stopped(&mut self, ctx: &mut Context<Self>) {
        self.hooks.push("stopped");
        if self.quirk == Quirk::StopsWhenStopped {
            ctx.stop();
        }
    }
}

impl Handler<Call<Write>> for Recorder {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(&mut self, call: Call<Write>, _: &mut Context<Self>) -> Self::Result {
        if let Write::Now = call.message {
            self.entries.insert(call.key, [(0, 0), (u64::MAX, 0)].into());
            return Box::pin(fut::ready(()));
        }

        if let Write::Slowly = call.message {
            return Box::pin(sleep(Duration::from_secs(30)).into_actor(self).map(|(), recorder, _| {
                recorder.entries.entry(call.key).or_default().insert(1, 1);
            }));
        }

        let journal = self.journal.clone();
        let told = async move { eventually("it is told", async || journal.count("go on") > 0).await };
        Box::pin(told.into_actor(self).map(move |(), recorder, _| {
            recorder.entries.entry(call.key).or_default().extend((0..5000).map(|id| (id, 1)));
        }))
    }
}

impl ActorModule for Recorder {
    const SERVICE: &str = "recorder";
    const MESSAGES: &[Handles<Self>] = &[Handles::at_first::<Write>("write")];
    const DURABLE: bool = true;
    type Id = u64;
    type Entry = u64;

    fn entries(&mut self) -> &mut impl Entries<u64, u64> {
        &mut self.entries
    }

    fn handoff_starting(&mut self, _: &mut Context<Self>) {
        let event = format!("{} has panicked", self.partition);
        let is_first_time = self.quirk == Quirk::PanicsOnceWhenStarting && self.journal.count(&event) == 0;
        if is_first_time || self.quirk == Quirk::PanicsWhenStarting {
            self.journal.note(&event, "");
            panic!("as the test wants");
        }
        self.hooks.push("starting");
    }

    fn handoff_finished(&mut self, ctx: &mut Context<Self>) {
        self.hooks.push("finished");
        if self.quirk == Quirk::StopsWhenFinished {
            ctx.stop();
        }
    }

    fn delete(&mut self) {
        self.hooks.push("delete");
    }
}

/// One node with entries in each of its 12 partitions, and perhaps a second one.
struct Pair {
    machines: Vec<Machine>,
    nodes: Vec<Node>,
    quirk: Quirk,
    journal: Journal,
}

impl Pair {
    async fn new(quirk: Quirk) -> Self {
        let mut pair = Self { machines: Vec::new(), nodes: Vec::new(), quirk, journal: Journal::default() };
        pair.add_node().await;
        settle(&pair.nodes).await;
        for number in 0..48 {
            pair.recorder().at(format!("k{number}")).send(Write::Now).await.unwrap();
        }
        pair
    }

    async fn add_node(&mut self) {
        let seed = self.machines.first().map(|first| first.listen);
        let mut machine = Machine::new(self.machines.len() + 1);
        machine.ring_size = 12;

        let quirk = self.quirk;
        let journal = self.journal.clone();
        let factory = ActorFactory::new(move |vnode: VnodeHandle<Recorder>| Recorder {
            entries: BTreeMap::new(),
            hooks: Vec::new(),
            partition: vnode.partition(),
            quirk,
            journal: journal.clone(),
        });
        let builder = Node::builder(machine.options(seed, features::own()));
        self.nodes.push(builder.service::<OfActor<Recorder>>(factory).start().await.unwrap());
        self.machines.push(machine);
    }

    async fn hand_over_half(&mut self) {
        self.add_node().await;
        become_one(&self.nodes).await;
        settle(&self.nodes).await;
        sleep(Duration::from_secs(1)).await;
    }

    fn recorder(&self) -> Service<OfActor<Recorder>> {
        self.nodes[0].service().unwrap()
    }
}

#[test]
fn each_hook_runs_once_and_in_order() {
    for quirk in [Quirk::None, Quirk::StopsWhenFinished, Quirk::StopsWhenStopped] {
        simulate(async {
            let mut pair = Pair::new(quirk).await;
            pair.hand_over_half().await;
            assert_eq!(pair.journal.count(MOVED), 6);

            stop(pair.nodes.remove(0)).await;
            assert_eq!(pair.journal.count("stopping stopped"), 6);
        });
    }
}

#[test]
fn an_actor_that_is_restarted_during_a_handoff_is_told_of_it() {
    simulate(async {
        let mut pair = Pair::new(Quirk::PanicsOnceWhenStarting).await;
        pair.hand_over_half().await;
        assert_eq!(pair.journal.count("finished stopping stopped delete"), 0);
        assert!(pair.journal.count(MOVED) > 0);
    });
}

#[test]
fn a_hook_that_always_panics_does_not_prevent_a_handoff() {
    simulate(async {
        let mut pair = Pair::new(Quirk::PanicsWhenStarting).await;
        pair.hand_over_half().await;

        let ring = pair.nodes[0].core().ring.load_full();
        assert_eq!(ring.state().held_by(pair.nodes[1].core().id).count(), 6);
    });
}

#[test]
fn a_rollback_after_the_handoff_costs_only_its_call() {
    simulate(async {
        let mut pair = Pair::new(Quirk::None).await;
        let calls = Vec::from_iter((0..48).map(|number| {
            let recorder = pair.recorder();
            actix_rt::spawn(async move {
                let at = recorder.at(format!("k{number}")).within(Duration::from_secs(55));
                at.send(Write::TooMuchWhenTold).await
            })
        }));
        sleep(Duration::from_secs(1)).await;

        pair.hand_over_half().await;
        pair.journal.note("go on", "");
        for call in calls {
            let result = call.await.unwrap();
            assert!(matches!(result, Err(CallError::Wrong(_))), "{result:?}");
        }
        sleep(Duration::from_secs(1)).await;
        assert_eq!(pair.journal.count(MOVED), 6);
    });
}

#[test]
fn a_node_that_leaves_waits_for_its_handlers() {
    simulate(async {
        let mut pair = Pair::new(Quirk::None).await;
        pair.hand_over_half().await;
        let calls = Vec::from_iter((0..48).map(|number| {
            let recorder = pair.recorder();
            actix_rt::spawn(async move {
                recorder.at(format!("k{number}")).within(Duration::from_secs(55)).send(Write::Slowly).await
            })
        }));
        sleep(Duration::from_secs(1)).await;

        let administration = pair.nodes[0].administration();
        administration
            .stage(Change::Leave { node: Some(pair.nodes[1].core().name.to_string()) })
            .await
            .unwrap();
        administration.plan().await.unwrap();
        administration.commit().await.unwrap();
        for call in calls {
            assert_eq!(call.await.unwrap(), Ok(()));
        }
        let members = || {
            pair.nodes[0]
                .core()
                .ring
                .load()
                .state()
                .members()
                .filter(|(_, it)| it.status().is_waited_for())
                .count()
        };
        eventually("it has left", async || members() == 1).await;
    });
}
