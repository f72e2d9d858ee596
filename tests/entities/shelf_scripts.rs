//! Scripts for collections, indexes, ordered messages and repeating timers.

use crate::scripts::{Cluster, cut, heal, kill, pause};
use crate::shelf::Step::{self, *};
use crate::shelf::{Content, LogShelf, PlainShelf, Shelf};
use futures_util::future::join_all;
use ringwork::entities::*;
use ringwork::mutant::{Mutant, plant};
use ringwork::node::NodeBuilder;
use ringwork::runtime::outbox::failing::{self, FailingJob, Order};
use ringwork::simulation::run_script;
use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;

type Host = fn(NodeBuilder) -> NodeBuilder;

thread_local! {
    static PROGRAM: Cell<Host> = const { Cell::new(NodeBuilder::entity::<Shelf>) };
}

fn passes(nodes: u8, script: impl AsyncFn(Cluster) + Copy + 'static) {
    assert_eq!(run_script(|node| PROGRAM.get()(node), nodes, script), [""; 0]);
}

fn finds(mutant: Mutant, script: impl AsyncFn(Cluster) + Copy + 'static) {
    passes(1, script);
    plant(Some(mutant));
    assert_ne!(run_script(|node| PROGRAM.get()(node), 1, script), [""; 0], "{mutant:?} is not found");
}

async fn deploy(cluster: &Cluster, program: Host) {
    PROGRAM.set(program);
    kill(cluster, 1).await;
    cluster.world().start(1);
    pause(3000).await;
}

async fn with<E: Entity, T: 'static>(
    cluster: &Cluster,
    what: impl AsyncFnOnce(Entities<E>) -> T + 'static,
) -> T {
    cluster.at(1, async |client| what(client.entities()).await).await.unwrap()
}

async fn try_run(cluster: &Cluster, key: &str, steps: Vec<Step>) -> Result<(), String> {
    let key = key.to_owned();
    with::<Shelf, _>(cluster, async |shelves| shelves.at(key).run(steps).await)
        .await
        .map_err(|it| it.to_string())?
}

async fn run(cluster: &Cluster, key: &str, steps: impl IntoIterator<Item = Step>) {
    try_run(cluster, key, steps.into_iter().collect()).await.unwrap();
}

async fn content(cluster: &Cluster, key: &'static str) -> Content {
    with::<Shelf, _>(cluster, async move |shelves| shelves.at(key).content().await).await.unwrap()
}

async fn lengths(cluster: &Cluster) -> Result<Vec<usize>, String> {
    let page = with::<Shelf, _>(cluster, async |shelves| shelves.index().by_length().await).await;
    Ok(page.map_err(|error| error.to_string())?.entries.iter().map(|entry| entry.term).collect())
}

async fn rows(cluster: &Cluster, key: &'static str) -> usize {
    cluster.at(1, async move |client| client.rows_of::<Shelf>(key).await).await.unwrap().unwrap()
}

async fn outbox(cluster: &Cluster, order: Order) -> Vec<FailingJob> {
    let node = cluster.world().machine(1).core().unwrap();
    cluster.at(1, async move |_| failing::order(&node, order).await.jobs).await.unwrap()
}

fn to_bob(steps: impl Into<Vec<Step>>) -> Step {
    Send("bob".to_owned(), steps.into())
}

#[test]
fn a_scan_sees_waiting_rows() {
    finds(Mutant::ScanWithoutWaitingRows, async |cluster| {
        let found = with::<Shelf, _>(&cluster, async |shelves| {
            join_all((0..5).map(|key| shelves.at("ann").run(vec![Put(key, 0)]).into_future())).await;
            shelves.index().by_entry().await.unwrap()
        });
        assert_eq!(found.await.entries.len(), 5);
    });
}

#[test]
fn an_error_undoes_elements() {
    finds(Mutant::KeepElementsAfterError, async |cluster| {
        run(&cluster, "ann", [Put(1, 1), Push(1)]).await;
        for step in [Put(1, 2), Remove(1), Clear, Push(2), Delete] {
            try_run(&cluster, "ann", vec![step, Require(9)]).await.unwrap_err();
        }
        assert_eq!(content(&cluster, "ann").await, (vec![1], [(1, 1)].into()));
    });
}

#[test]
fn deleted_rows_go() {
    finds(Mutant::ReuseCollectionId, async |cluster| {
        run(&cluster, "ann", (0..30_000).map(Push)).await;
        run(&cluster, "ann", [Delete]).await;
        run(&cluster, "ann", [Put(1, 1)]).await;
        deploy(&cluster, PROGRAM.get()).await;

        assert_eq!(content(&cluster, "ann").await, (vec![], [(1, 1)].into()));
        assert_eq!(rows(&cluster, "ann").await, 3, "the state, the list of collections and the entry");
        run(&cluster, "ann", [Clear]).await;
        pause(1000).await;
        assert_eq!(rows(&cluster, "ann").await, 1);
    });
}

#[test]
fn a_large_list_is_converted() {
    // With this key the rows are more than a call may write.
    let key: &str = "k".repeat(1000).leak();
    passes(1, async move |cluster| {
        deploy(&cluster, NodeBuilder::entity::<PlainShelf>).await;
        run(&cluster, key, (0..6000).map(Push).chain([Put(1, 2)])).await;
        deploy(&cluster, NodeBuilder::entity::<Shelf>).await;
        assert_eq!((lengths(&cluster).await, rows(&cluster, key).await), (Ok(vec![6000]), 1));

        run(&cluster, key, [Push(6000)]).await;
        pause(1000).await;
        assert_eq!(content(&cluster, key).await, (Vec::from_iter(0..=6000), [(1, 2)].into()));
    });
}

#[test]
fn an_index_outlasts_a_rollback() {
    finds(Mutant::KeepRecordOfUnknownIndex, async |cluster| {
        run(&cluster, "ann", [Push(1), Put(1, 1)]).await;
        deploy(&cluster, NodeBuilder::entity::<LogShelf>).await;
        with::<LogShelf, _>(&cluster, async |shelves| shelves.at("ann").push(2).await).await.unwrap();
        assert!(lengths(&cluster).await.unwrap_err().contains("has no index by_length"));

        deploy(&cluster, NodeBuilder::entity::<Shelf>).await;
        assert_eq!(lengths(&cluster).await, Ok(vec![2]));
        assert_eq!(content(&cluster, "ann").await.1, [(1, 1)].into(), "an unknown field keeps its rows");
    });
}

#[test]
fn a_build_passes_a_bad_key_and_queries_name_it() {
    passes(1, async |cluster| {
        deploy(&cluster, NodeBuilder::entity::<PlainShelf>).await;
        run(&cluster, "ann", (0..101).map(|key| Put(key, 0))).await;
        deploy(&cluster, NodeBuilder::entity::<Shelf>).await;
        let unindexed = || {
            cluster
                .at(1, async |client| client.entities::<Shelf>().index().by_entry().await.unwrap().unindexed)
        };
        assert_eq!(unindexed().await.unwrap(), ["ann"]);

        assert!(
            try_run(&cluster, "bob", vec![Put(666, 0)])
                .await
                .unwrap_err()
                .contains("index by_entry has panicked")
        );

        run(&cluster, "ann", [Remove(0)]).await;
        assert!(unindexed().await.unwrap().is_empty());
        assert_eq!(lengths(&cluster).await, Ok(vec![0]));
    });
}

#[test]
fn queries_select_and_page() {
    async fn keys<T: ringwork::core::module::item::order::Ordered + 'static, F>(
        query: impl Fn() -> IndexQuery<T, F>,
    ) -> String {
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let page = query().take(2).after(after).await.unwrap();
            found.extend(page.entries.into_iter().map(|entry| entry.key));
            after = page.next;
            if after.is_none() {
                return found.join(" ");
            }
        }
    }

    passes(3, async |cluster| {
        for (key, first, second) in
            [("a", 1, 255), ("ab", 1, 256), ("b", 1, 255), ("c", 2, 0), ("d", u64::MAX, 0)]
        {
            run(&cluster, key, [Put(first, second)]).await;
        }
        kill(&cluster, 2).await;

        let queries = with::<Shelf, _>(&cluster, async |shelves| {
            let all = || shelves.index().by_entry();
            assert_eq!([keys(all).await, keys(|| all().rev()).await], ["a b ab c d", "d c ab b a"]);
            assert_eq!(keys(|| all().equal(&1).range(..=255).rev()).await, "b a");
            assert_eq!(keys(|| all().equal(&1).equal(&256)).await, "ab");
            assert_eq!(
                [keys(|| all().range(2..=u64::MAX)).await, keys(|| all().range(1..1)).await],
                ["c d", ""]
            );
            assert_eq!(keys(|| shelves.keys().starts_with("a")).await, "a ab");
            assert_eq!(keys(|| shelves.keys().range(..="b".to_owned()).rev()).await, "b ab a");

            let foreign = shelves.keys().take(1).await.unwrap().next;
            for query in [all().after(foreign), all().take(0), all().take(1001)] {
                assert!(matches!(query.await, Err(EntityError::Wrong(_))));
            }
        });
        queries.await;

        kill(&cluster, 3).await;
        assert!(lengths(&cluster).await.unwrap_err().contains("no majority"));
        heal(&cluster).await;
    });
}

#[test]
fn one_node_has_the_whole_page() {
    passes(3, async |cluster| {
        run(&cluster, "ann", (0..90).map(|key| Put(key, 0))).await;
        let page = with::<Shelf, _>(&cluster, async |shelves| shelves.index().by_entry().await).await;
        assert_eq!(page.unwrap().entries.len(), 90);
    });
}

#[test]
fn messages_keep_their_order() {
    finds(Mutant::SortMessagesById, async |cluster| {
        let message = |at| {
            if at % 50 == 7 { SendSlow("bob".to_owned(), 5, vec![Push(at)]) } else { to_bob([Push(at)]) }
        };
        run(&cluster, "ann", (0..300).map(message)).await;
        run(&cluster, "ann", (300..600).map(message).chain([Delete])).await;
        pause(1000).await;
        assert_eq!(
            (content(&cluster, "bob").await.0, rows(&cluster, "ann").await),
            (Vec::from_iter(0..600), 0)
        );
    });
}

#[test]
fn a_failing_message_is_passed() {
    passes(1, async |cluster| {
        let pairs = (0..20).flat_map(|number| [to_bob([Require(1), Push(99)]), to_bob([Push(number)])]);
        run(&cluster, "ann", pairs.chain([SendUnordered("bob".to_owned(), vec![Put(0, 0)])])).await;
        pause(9000).await;
        assert_eq!(content(&cluster, "bob").await, (vec![], [(0, 0)].into()));
        assert!(outbox(&cluster, Order::List).await[0].error.starts_with("later messages wait"));
        assert_eq!(cluster.world().machine(1).core().unwrap().backlogs()[0].jobs, 39);

        pause(8000).await;
        assert_eq!(content(&cluster, "bob").await.0, Vec::from_iter(0..20));
        run(&cluster, "ann", [to_bob([Put(1, 1)])]).await;
        pause(30_000).await;
        assert_eq!(content(&cluster, "bob").await.0.len(), 40);
    });
}

#[test]
fn a_hanging_message_is_passed() {
    passes(1, async |cluster| {
        run(&cluster, "ann", [SendSlow("bob".to_owned(), 100_000, vec![]), to_bob([Push(1)])]).await;
        pause(190_000).await;
        assert_eq!(content(&cluster, "bob").await.0, [1]);
    });
}

#[test]
fn a_strict_message_is_awaited() {
    passes(1, async |cluster| {
        run(&cluster, "ann", [SendStrict("bob".to_owned(), vec![Require(1)]), to_bob([Push(1)])]).await;
        pause(70_000).await;
        assert_eq!(content(&cluster, "bob").await.0, [0; 0]);

        outbox(&cluster, Order::Drop(outbox(&cluster, Order::List).await[0].id)).await;
        pause(1000).await;
        assert_eq!(content(&cluster, "bob").await.0, [1]);
    });
}

#[test]
fn beats_do_not_drift() {
    passes(1, async |cluster| {
        assert!(try_run(&cluster, "ann", vec![Every(9)]).await.unwrap_err().contains("10ms"));
        run(&cluster, "ann", [Beat, Every(200)]).await;
        pause(10_100).await;
        kill(&cluster, 1).await;
        pause(5000).await;
        deploy(&cluster, PROGRAM.get()).await;
        run(&cluster, "ann", [Every(0)]).await;

        let (log, _) = content(&cluster, "ann").await;
        let mut due_ms = log[0];
        for beat in log.chunks(2).skip(1) {
            due_ms += 200 * (1 + beat[1]);
            assert!((due_ms..due_ms + if beat[1] == 0 { 30 } else { 200 }).contains(&beat[0]), "{log:?}");
        }
        assert!(log[2 * 51 + 1] >= 24 && log.len() > 2 * 55, "{log:?}");

        pause(1000).await;
        run(&cluster, "ann", [At(due_ms + 3000)]).await;
        pause(5000).await;
        assert!(matches!(content(&cluster, "ann").await.0[log.len()..], [ms, 0] if ms - due_ms - 3000 < 30));
    });
}

#[test]
fn past_beats_are_left_out() {
    let mut context = Context::for_test("ann", 2300);
    context.set_interval_at("beat", 0, std::time::Duration::from_secs(1), Shelf::later().content());
    assert_eq!(context.recorded(), ["timer beat in 700ms every 1s content {}"]);
}

#[test]
fn a_failing_beat_goes_on() {
    passes(1, async |cluster| {
        run(&cluster, "ann", [Put(0, 0), Every(1000)]).await;
        pause(70_000).await;
        assert_eq!(outbox(&cluster, Order::List).await[0].attempts, 31);
        run(&cluster, "ann", [Clear]).await;
        pause(3000).await;
        assert!(content(&cluster, "ann").await.0[1] >= 69);
    });
}

#[test]
fn a_backlog_keeps_its_order() {
    passes(1, async |cluster| {
        let slow = (0..4).map(|_| SendSlow("bob".to_owned(), 5000, vec![]));
        run(&cluster, "ann", slow.chain([to_bob([Require(1), Push(1)]), to_bob([Push(2)])])).await;
        pause(22_000).await;
        run(&cluster, "bob", [Put(1, 1)]).await;
        pause(5000).await;
        assert_eq!(content(&cluster, "bob").await.0, [1, 2]);
    });
}

#[test]
fn a_batch_keeps_its_turn() {
    passes(1, async |cluster| {
        for key in ["eve", "joe"] {
            run(&cluster, key, (0..100).map(|_| SendSlow("bob".to_owned(), 100, vec![]))).await;
        }
        run(&cluster, "ann", (0..200).map(|number| to_bob([Push(number)]))).await;
        pause(3000).await;
        assert_eq!(content(&cluster, "bob").await.0, Vec::from_iter(0..200));
    });
}

#[test]
fn new_parts_wait_for_the_upgrade() {
    plant(Some(Mutant::HideCollectionsFeature));
    PROGRAM.set(NodeBuilder::entity::<PlainShelf>);
    passes(1, async |cluster| {
        deploy(&cluster, NodeBuilder::entity::<Shelf>).await;
        run(&cluster, "ann", [to_bob([])]).await;
        let why = "a newer release of ringwork on n1";
        for step in [Push(1), Every(100), SendStrict("bob".to_owned(), vec![])] {
            assert!(try_run(&cluster, "ann", vec![step]).await.unwrap_err().contains(why));
        }
        assert!(lengths(&cluster).await.unwrap_err().contains(why));

        let node = cluster.world().machine(1).core().unwrap();
        let hooks = node.entity_hooks().unwrap();
        assert!(hooks.health.findings().iter().any(|(is_problem, found)| *is_problem && found.contains(why)));
        assert!(hooks.replicas.warning_of_loss(node.ring.load().state(), &[]).unwrap().contains(why));
        drop((node, hooks));

        plant(None);
        deploy(&cluster, PROGRAM.get()).await;
        run(&cluster, "ann", [Push(1)]).await;
        assert_eq!(lengths(&cluster).await, Ok(vec![0, 1]));
    });
}

#[test]
fn a_call_waits_while_an_old_leader_makes_way() {
    PROGRAM.set(NodeBuilder::entity::<PlainShelf>);
    passes(3, async |cluster| {
        deploy(&cluster, NodeBuilder::entity::<Shelf>).await;
        pause(3000).await;
        run(&cluster, "ann", [Push(1)]).await;

        // An old node wins an election, and cannot hand over until the new one has caught up.
        cut(&cluster, 1, &[2, 3]);
        let push = || {
            cluster.at(2, async |client| client.entities::<PlainShelf>().at("ann").run(vec![Push(2)]).await)
        };
        pause(8000).await;
        assert!(push().await.unwrap().unwrap_err().to_string().contains("finish the upgrade"));

        // The first call that the returned node can send on meets the old leader.
        let disk = &cluster.world().machine(1).disk;
        disk.faults.delay_ms.store(20, Relaxed);
        cluster.world().around.network.mend_all();
        while let Err(why) = try_run(&cluster, "ann", vec![Push(2)]).await {
            assert!(why.contains("has no majority"), "{why}");
        }
        disk.faults.delay_ms.store(0, Relaxed);
        assert_eq!(content(&cluster, "ann").await.0, [1, 2]);
    });
}
