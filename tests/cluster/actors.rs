//! What docs/actors.md and docs/timers.md say, tested through the public calls.

mod hooks;
mod jobs;
mod probe;
mod unasked;
mod under_load;

use crate::harness::{Machine, become_one, network, settle, simulate};
use crate::{eventually, run, stop};
use probe::{Ask, Do, Everywhere, First, Journal, Probe, Webhook};
use ringwork::modules::ActorFactory;
use ringwork::prelude::*;
use ringwork_core::cluster::metadata::features;
use ringwork_core::ring::KeyHash;
use ringwork_runtime::node::Node;
use std::collections::BTreeMap;
use std::time::Duration;

/// Nodes with a [`Probe`], which share one journal. With `BLOCKS` each actor has a thread.
struct Cluster<const BLOCKS: bool = false> {
    machines: Vec<Machine>,
    nodes: Vec<Node>,
    journal: Journal,
}

impl<const BLOCKS: bool> Cluster<BLOCKS> {
    async fn start_node(&mut self, number: usize) -> Node {
        let seed = (number > 0).then(|| self.machines[0].listen);
        let (journal, of_effect) = (self.journal.clone(), self.journal.clone());
        Node::builder(self.machines[number].options(seed, features::own()))
            .service::<OfActor<Probe<BLOCKS>>>(ActorFactory::new(move |vnode| {
                Probe::new(vnode, journal.clone())
            }))
            .service::<OfItems<jobs::Counters>>(())
            .effect(async move |webhook: Webhook, id| {
                let (is_slow, result) = (webhook.0 == "slow", of_effect.run(webhook, id));
                // It is still running when a second retry would arrive.
                if is_slow && result.is_ok() {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
                result
            })
            .start()
            .await
            .unwrap()
    }

    async fn add_node(&mut self) {
        let mut machine = Machine::new(self.nodes.len() + 1);
        machine.ring_size = 12;
        self.machines.push(machine);
        let node = self.start_node(self.nodes.len()).await;
        self.nodes.push(node);
    }

    /// Adds a node, and commits its join.
    async fn grow(&mut self) {
        self.add_node().await;
        let administration = self.nodes[0].administration();
        eventually("the join is committed", async || {
            administration.plan().await.is_ok_and(|plan| plan.changes.len() == 1)
                && administration.commit().await.is_ok()
        })
        .await;
    }

    fn probe(&self, number: usize) -> Service<OfActor<Probe<BLOCKS>>> {
        self.nodes[number % self.nodes.len()].service().unwrap()
    }

    async fn entries(&self, number: usize, key: &str) -> BTreeMap<String, u64> {
        self.probe(number).at(key).send(Ask::Entries).await.unwrap()
    }

    /// Has the first replica do something.
    async fn first(&self, key: &str, what: Do) -> Result<u64, CallError> {
        self.probe(1).at(key).send(First(what)).await
    }

    /// A key that has no replica in common with `key`.
    fn far_from(&self, key: &str) -> String {
        let size = self.nodes[0].core().ring.load().size();
        let partition = |key: &str| size.partition_of(&KeyHash::of("probe", key.as_bytes()));
        (0..)
            .map(|number| format!("k{number}"))
            .find(|far| partition(far) == size.clockwise(partition(key), 6))
            .unwrap()
    }
}

fn on_nodes<const BLOCKS: bool>(count: usize, body: impl AsyncFnOnce(&mut Cluster<BLOCKS>)) {
    simulate(with_cluster(count, body));
}

fn on_threads<const BLOCKS: bool>(count: usize, body: impl AsyncFnOnce(&mut Cluster<BLOCKS>)) {
    run(with_cluster(count, body));
}

async fn with_cluster<const BLOCKS: bool>(count: usize, body: impl AsyncFnOnce(&mut Cluster<BLOCKS>)) {
    let mut cluster = Cluster { machines: Vec::new(), nodes: Vec::new(), journal: Journal::default() };
    for _ in 0..count {
        cluster.add_node().await;
    }
    if count > 1 {
        become_one(&cluster.nodes).await;
    }
    settle(&cluster.nodes).await;

    body(&mut cluster).await;
    for node in cluster.nodes {
        stop(node).await;
    }
}

fn set(id: &str, value: u64) -> Do {
    Do::Set(id.to_owned(), value)
}

fn map<const N: usize>(entries: [(&str, u64); N]) -> BTreeMap<String, u64> {
    entries.into_iter().map(|(id, value)| (id.to_owned(), value)).collect()
}

#[test]
fn each_kind_of_call_reaches_its_replicas() {
    on_nodes::<false>(3, async |cluster| {
        cluster.probe(0).at("ann").send(Everywhere(Do::Note("all".into()))).await.unwrap();
        cluster.first("ann", Do::Note("first".into())).await.unwrap();
        cluster.probe(2).at("ann").tell(Everywhere(Do::Note("told".into()))).unwrap();
        eventually("all have it", async || {
            cluster.journal.count("all") == 3 && cluster.journal.count("told") == 3
        })
        .await;
        assert_eq!(cluster.journal.count("first"), 1);
        assert_eq!(cluster.journal.distinct("all"), 1, "one id and one time at all replicas");

        for round in 0..60 {
            let at = cluster.probe(round);
            at.at("bob").send(Everywhere(set("x", round as u64))).await.unwrap();
            assert_eq!(at.at("bob").send(First(Do::Count)).await, Ok(round as u64 + 1));
            assert_eq!(
                cluster.entries(round + 1, "bob").await,
                map([("count", round as u64 + 1), ("x", round as u64)])
            );
            at.at(format!("k{round}")).send(Everywhere(set("x", 1))).await.unwrap();
        }
        cluster.probe(0).at("bob").send(Everywhere(Do::Clear)).await.unwrap();
        assert_eq!(cluster.entries(1, "bob").await, map([]));

        let keys = async || cluster.probe(1).ask_all(Ask::Keys, 0, |sum, keys| sum + keys.len()).await;
        eventually("each key is counted once", async || keys().await == Ok(60)).await;
    });
}

#[test]
fn the_minority_side_of_a_partition_refuses_to_ask_all() {
    on_nodes::<false>(3, async |cluster| {
        cluster.first("ann", Do::Count).await.unwrap();
        for other in [2, 3] {
            network().cut(1, other);
            network().cut(other, 1);
        }
        tokio::time::sleep(Duration::from_secs(30)).await;
        cluster.first("bob", Do::Count).await.unwrap();

        let count = |sum: usize, keys: BTreeMap<String, u64>| sum + keys.len();
        assert_eq!(cluster.probe(1).ask_all(Ask::Keys, 0, count).await, Ok(2));
        let minority = cluster.probe(0);
        let refusal = minority.ask_all(Ask::Keys, 0, count).await.unwrap_err();
        assert!(refusal.to_string().contains("sees no majority"), "{refusal}");
        assert_eq!(minority.all().allow_degraded().ask(Ask::Keys, 0, count).await, Ok(1));
        network().mend_all();
    });
}

#[test]
fn a_panic_costs_one_call_and_no_entry() {
    on_nodes::<false>(1, async |cluster| {
        let far = cluster.far_from("ann");
        for key in ["ann", &far] {
            cluster.first(key, set("x", 1)).await.unwrap();
        }

        let started = 12;
        eventually("all actors run", async || cluster.journal.count("started") == started).await;
        for (number, end) in [Do::Panic, Do::PanicLater, Do::Stop].into_iter().enumerate() {
            let why =
                if matches!(end, Do::Stop) { "stopped by itself" } else { "panicked: as the test wants" };
            assert_eq!(
                cluster.first("ann", end).await,
                Err(CallError::Aborted(format!("the actor has {why}")))
            );
            eventually("it is started again", async || {
                cluster.journal.count("started") == started + number + 1
            })
            .await;
            assert_eq!(cluster.first("ann", Do::Count).await, Ok(number as u64 + 1));
        }
        assert_eq!(cluster.entries(0, "ann").await, map([("count", 3), ("x", 1)]));
        assert_eq!(cluster.entries(0, &far).await, map([("x", 1)]));
    });
}

#[test]
fn an_actor_that_blocks_delays_only_its_partition() {
    on_threads::<true>(1, async |cluster| {
        let (probe, far) = (cluster.probe(0), cluster.far_from("ann"));
        let blocked = actix_rt::spawn(async move { probe.at("ann").send(First(Do::Block)).await });
        eventually("it blocks", async || cluster.journal.count("blocks") == 1).await;

        assert_eq!(cluster.first(&far, Do::Count).await, Ok(1));
        assert!(!blocked.is_finished());
        cluster.journal.note("go on", "");
        assert_eq!(blocked.await.unwrap(), Ok(0));
    });
}

#[test]
fn actors_await_other_keys_and_change_entries_by_themselves() {
    on_nodes::<false>(3, async |cluster| {
        cluster.first("bob", set("x", 7)).await.unwrap();
        assert_eq!(cluster.first("ann", Do::CopyFrom("bob".into())).await, Ok(1));
        assert_eq!(cluster.entries(2, "ann").await, map([("x", 7)]));

        cluster.first("eve", Do::SetLater).await.unwrap();
        let one = QuorumOptions { r: Some(Count::One), ..QuorumOptions::default() };
        for node in 0..3 {
            let own = async || cluster.probe(node).at("eve").quorum(one).send(Ask::Entries).await;
            eventually("every replica has it", async || own().await == Ok(map([("later", 1)]))).await;
        }
    });
}

#[test]
fn calls_that_cannot_work_change_nothing() {
    on_nodes::<false>(1, async |cluster| {
        let is_wrong = |result: Result<u64, CallError>| matches!(result, Err(CallError::Wrong(_)));
        cluster.first("ann", set("x", 1)).await.unwrap();
        assert!(is_wrong(cluster.first("", Do::Count).await));
        assert!(is_wrong(cluster.first("ann", set(&"x".repeat(5000), 1)).await));
        assert!(is_wrong(cluster.first("ann", Do::Fill(5000)).await));
        let unlisted = cluster.probe(0).at("ann").send(probe::Unlisted(Do::Count)).await;
        assert!(matches!(unlisted, Err(CallError::Unlisted(_))), "{unlisted:?}");
        assert!(is_wrong(cluster.probe(0).ask_all(First(Do::Count), 0, |_, count| count).await));

        let synced = QuorumOptions { dw: Some(Count::One), ..QuorumOptions::default() };
        assert!(is_wrong(cluster.probe(0).at("ann").quorum(synced).send(First(Do::Count)).await));
        assert!(cluster.probe(0).at("ann").tell(Ask::Entries).is_err());
        assert_eq!(cluster.entries(0, "ann").await, map([("x", 1)]));
    });
}

#[test]
fn nodes_are_refilled_one_after_the_other() {
    on_nodes::<false>(3, async |cluster| {
        for number in 0..30 {
            cluster.first(&format!("k{number}"), set("x", number)).await.unwrap();
        }
        for number in 0..3 {
            stop(cluster.nodes.remove(number)).await;
            let node = cluster.start_node(number).await;
            cluster.nodes.insert(number, node);
            settle(&cluster.nodes).await;
        }
        for number in 0..30 {
            assert_eq!(cluster.entries(0, &format!("k{number}")).await, map([("x", number)]));
        }
    });
}

/// With one key, most partitions are passed on without a transfer.
#[test]
fn partitions_in_memory_that_move_while_a_node_is_down_can_be_read() {
    for keys in [1, 60] {
        on_nodes::<false>(3, async |cluster| {
            for number in 0..keys {
                cluster.first(&format!("k{number}"), set("x", number)).await.unwrap();
            }
            cluster.grow().await;
            stop(cluster.nodes.remove(2)).await;

            tokio::time::sleep(Duration::from_secs(30)).await;
            let joined = cluster.nodes[2].core();
            assert!(joined.ring.load().state().held_by(joined.id).count() >= 2, "partitions have moved");

            for number in 0..60 {
                let expected = if number < keys { map([("x", number)]) } else { map([]) };
                assert_eq!(cluster.entries(0, &format!("k{number}")).await, expected);
            }
        });
    }
}

#[test]
fn a_call_that_is_awaited_during_a_handoff_is_kept() {
    on_threads::<false>(1, async |cluster| {
        let mut calls = Vec::new();
        for number in 0..24 {
            let (probe, key) = (cluster.probe(0), format!("k{number}"));
            probe.at(&key).send(Everywhere(set("x", 1))).await.unwrap();
            calls.push(actix_rt::spawn(async move {
                probe.at(key).within(Duration::from_secs(55)).send(First(Do::SetWhenTold)).await
            }));
        }
        eventually("all wait", async || cluster.journal.count("waits") == 24).await;

        cluster.grow().await;
        eventually("half of the partitions have moved", async || cluster.journal.count("finished") == 6)
            .await;
        assert!(cluster.journal.count("starting") >= 6 && cluster.journal.count("deleted") < 6);
        cluster.journal.note("go on", "");
        for call in calls {
            assert_eq!(call.await.unwrap(), Ok(0));
        }

        eventually("the old actors have ended", async || cluster.journal.count("deleted") == 6).await;
        for number in 0..24 {
            assert_eq!(cluster.entries(1, &format!("k{number}")).await, map([("told", 1), ("x", 1)]));
        }
    });
}
