//! Tests of whole nodes with a test module: turns, panics, overload, durability, stopping. The module keeps the largest
//! number under each key, which is about the simplest mergeable state.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // a test that cannot go on has failed
#![allow(clippy::disallowed_methods)] // a slow store sleeps, and the tests' own threads are not the node's

mod actors;
mod committed_reads;
mod failing_vnodes;
mod feeds;
mod groups;
mod harness;
mod joins;
mod listing;
mod log;
mod manual;
mod max_register;
mod metadata;
mod releases;
mod replica_ids;
mod routes;
mod skipping;
mod watch_notifications;

use max_register::{Ask, Highest, MaxRegister, MaxRegisterReply, SWEEPS};
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::module::store::Store;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::testing::check_laws;
use ringwork_core::ring::RingSize;
use ringwork_core::routing::quorum::{Count, QuorumDefaults, QuorumOptions, Refusal, Verdict};
use ringwork_runtime::context::handoff_monitor::HandoffSettings;
use ringwork_runtime::context::repair_monitor::RepairSettings;
use ringwork_runtime::net::Transport;
use ringwork_runtime::node::{DataLocation, Node, NodeLimits, NodeOptions, StartError};
use ringwork_runtime::partition::messages::{ReplyTo, Sink, VnodeAnswer};
use ringwork_runtime::partition::watch::WatchEvent;
use ringwork_runtime::platform::randomness::Randomness;
use ringwork_runtime::platform::spawner::Placement;
use ringwork_runtime::platform::time::{Clock, TimeSource};
use ringwork_runtime::request::{ReadFailure, ReadResult, Service};
use ringwork_runtime::storage::{Durability, QueueLimits};
use ringwork_test_support::eventually;
use ringwork_test_support::stores::{FailingStore, GatedStore};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

fn options(placement: Placement, store: Arc<dyn Store>) -> NodeOptions {
    NodeOptions {
        name: "n1".into(),
        keep: DataLocation::Given { store, directory: None, machine_boot: None },
        ring_size: RingSize::try_from(8).unwrap(),
        cluster: None,
        rebuild: false,
        durability: Durability::Sync,
        queue: QueueLimits { writes_max: 1000, bytes_max: 1 << 20 },
        limits: NodeLimits::default(),
        placement,
        quorum: QuorumDefaults { n_val: 3, r: Count::Quorum, w: Count::Quorum },
        handoff: HandoffSettings::default(),
        features: ringwork_core::cluster::metadata::features::own(),
        repair: RepairSettings::default(),
        clock: Clock::system(),
        randomness: Randomness::seeded(1),
        transport: Transport::tcp(),
    }
}

fn with_stopped_clock(store: Arc<dyn Store>) -> NodeOptions {
    let clock = Clock::of(Arc::new(SetClock(AtomicU64::new(10_000_000))));
    NodeOptions { clock, ..options(Placement::Own(1), store) }
}

async fn start(options: NodeOptions) -> (Node, Service<MaxRegister>) {
    let node = Node::builder(options).service::<MaxRegister>(()).start().await.unwrap();
    let register = node.service::<MaxRegister>().unwrap();
    (node, register)
}

async fn stop(node: Node) {
    node.stop(Duration::from_secs(10)).await.unwrap();
}

fn run<T>(body: impl Future<Output = T>) -> T {
    actix_rt::System::new().block_on(body)
}

/// Runs a test on one thread, and again on several.
fn on_each_placement<F: Future<Output = ()>>(body: impl Fn(Placement) -> F) {
    for placement in [Placement::Here, Placement::Own(2)] {
        run(body(placement));
    }
}

fn item(name: &str, number: u64) -> Highest {
    Highest { name: name.into(), number }
}

async fn get(
    register: &Service<MaxRegister>,
    name: &str,
) -> Result<ReadResult<MaxRegisterReply>, ReadFailure> {
    register.key(name.as_bytes()).read(Ask::Get(name.into())).await.unwrap()
}

/// A single node is always complete, so no read in these tests is degraded.
fn complete(reply: MaxRegisterReply) -> ReadResult<MaxRegisterReply> {
    ReadResult { reply, degraded: false }
}

#[test]
fn the_test_module_satisfies_the_module_laws() {
    check_laws::<MaxRegister>(&(), |draw| item(["a", "b", "c"][draw.below(3) as usize], 1 + draw.below(5)));
}

#[test]
fn a_write_is_on_all_three_vnodes_and_survives_the_loss_of_everything_unsynced() {
    on_each_placement(async |placement| {
        let store = MemoryStore::new();
        let (node, register) = start(options(placement, Arc::new(store.clone()))).await;
        let all = QuorumOptions { w: Some(Count::All), ..QuorumOptions::default() };
        let written = register.key(b"everest").quorum(all).merge(item("everest", 8848)).await.unwrap();
        assert_eq!((written.verdict, written.acks), (Verdict::Done, 3));
        assert_eq!(written.nodes, [node.core().id], "three vnodes, one machine");
        assert_eq!(get(&register, "everest").await, Ok(complete(MaxRegisterReply::Number(8848))));
        store.lose_unsynced(); // the machine dies here; the acknowledgement was durable
        let (again, register) = start(options(placement, Arc::new(store.clone()))).await;
        assert_eq!(get(&register, "everest").await, Ok(complete(MaxRegisterReply::Number(8848))));
        stop(again).await;
        drop(node);
    });
}

/// Otherwise the item would be acknowledged by replicas that reads of it never ask.
#[test]
fn an_item_with_a_mismatched_or_invalid_key_is_refused_with_the_reason() {
    on_each_placement(async |placement| {
        let (node, register) = start(options(placement, Arc::new(MemoryStore::new()))).await;
        let long = "k".repeat(5000);
        for (key, name, reason) in [
            ("everest", "k2", "another routing key"),
            ("", "", "of 0 bytes"),
            (&*long, &*long, "of 5000 bytes"),
        ] {
            let written = register.key(key.as_bytes()).merge(item(name, 1)).await.unwrap();
            match written.verdict {
                Verdict::Refused(refusal) => assert!(refusal.to_string().contains(reason), "{refusal}"),
                other => panic!("{other:?}"),
            }
        }
        stop(node).await;
    });
}

#[test]
fn unsynced_writes_may_be_lost_unless_dw_is_set() {
    run(async {
        let store = MemoryStore::new();
        let lazy = || NodeOptions {
            durability: Durability::Os,
            ..options(Placement::Here, Arc::new(store.clone()))
        };
        let (_node, register) = start(lazy()).await;
        let durable = QuorumOptions { dw: Some(Count::All), ..QuorumOptions::default() };
        register.key(b"kept").quorum(durable).merge(item("kept", 1)).await.unwrap();
        register.key(b"lost").merge(item("lost", 1)).await.unwrap();
        store.lose_unsynced();
        let (node, register) = start(lazy()).await;
        assert_eq!(get(&register, "kept").await, Ok(complete(MaxRegisterReply::Number(1))));
        assert_eq!(
            get(&register, "lost").await,
            Ok(complete(MaxRegisterReply::Number(0))),
            "this test can see a loss"
        );
        stop(node).await;
    });
}

#[test]
fn interval_durability_syncs_without_a_request() {
    run(async {
        let store = MemoryStore::new();
        let interval = Durability::Interval(Duration::from_millis(20));
        let lazy =
            NodeOptions { durability: interval, ..options(Placement::Own(1), Arc::new(store.clone())) };
        let (node, register) = start(lazy).await;
        let all = QuorumOptions { w: Some(Count::All), ..QuorumOptions::default() };
        register.key(b"k2").quorum(all).merge(item("k2", 1)).await.unwrap();
        eventually("the write is synced", async || store.unsynced_commits() == 0).await;
        store.lose_unsynced();
        assert_eq!(get(&register, "k2").await, Ok(complete(MaxRegisterReply::Number(1))));
        stop(node).await;
    });
}

#[test]
fn a_panic_costs_one_vnode_and_the_next_request_is_served_from_the_store() {
    log::listen();
    on_each_placement(async |placement| {
        let (node, register) = start(options(placement, Arc::new(MemoryStore::new()))).await;
        let all = QuorumOptions { w: Some(Count::All), ..QuorumOptions::default() };
        register.key(b"k2").quorum(all).merge(item("k2", 8611)).await.unwrap();
        let before = node.census()()[0].vnodes_running;
        // With n = 1 and w = 1 the command reaches exactly one vnode.
        let one = QuorumOptions { n_val: Some(1), ..QuorumOptions::default() };
        for (round, command) in [Ask::Panic, Ask::PanicAfterWriting("k2".into())].into_iter().enumerate() {
            let written = register.key(b"k2").quorum(one).run(command).await.unwrap();
            assert!(
                matches!(&written.verdict, Verdict::Refused(Refusal::Unavailable(why)) if why.contains("planted")),
                "nothing was done, and the answer says so: {:?}",
                written.verdict
            );
            assert_eq!(node.core().telemetry.vnode_panics.value(), round as u64 + 1);
            eventually("it is started again without being asked", async || {
                node.census()()[0].vnodes_running == before
            })
            .await;
            let read = async || register.key(b"k2").quorum(one).read(Ask::Get("k2".into())).await;
            if round == 0 {
                assert_eq!(
                    read().await.unwrap(),
                    Ok(complete(MaxRegisterReply::Number(8611))),
                    "at once, from the store"
                );
            }
            eventually("the vnode is back", async || {
                read().await.unwrap() == Ok(complete(MaxRegisterReply::Number(8611)))
            })
            .await;
            assert_eq!(node.census()()[0].vnodes_running, before, "only that vnode had ended");
        }
        assert_eq!(node.core().telemetry.vnode_restarts.value(), 2);
        let words =
            ["a vnode panicked", "service=\"register\"", "partition=", "panic=\"planted after a write\""];
        assert!(log::says(&words), "the log says which vnode, and why");
        stop(node).await;
    });
}

/// The queued writes of a panicked vnode are committed before its successor reads the store.
#[test]
fn a_restarted_vnode_sees_the_writes_that_were_under_way_when_it_died() {
    run(async {
        let store = Arc::new(GatedStore::with_delay(0));
        let (node, register) = start(options(Placement::Own(1), store.clone())).await;
        let one = QuorumOptions { n_val: Some(1), ..QuorumOptions::default() };
        register.key(b"k2").quorum(one).merge(item("k2", 1)).await.unwrap();
        store.gate.close();
        let writing = actix_rt::spawn({
            let register = register.clone();
            async move { register.key(b"k2").quorum(one).merge(item("k2", 7)).await.unwrap().verdict }
        });
        eventually("a write waits", async || node.core().storage.waiting().0 > 0).await;
        let _ = register.key(b"k2").quorum(one).run(Ask::Panic).await.unwrap();

        // As long as the write is held, the successor must not answer.
        let key = || register.key(b"k2").quorum(one);
        let early = key().within(Duration::from_millis(200)).read(Ask::Get("k2".into())).await.unwrap();
        assert!(early.is_err(), "{early:?}");
        store.gate.open();
        let read = key().read(Ask::Get("k2".into())).await.unwrap();
        assert_eq!(read, Ok(complete(MaxRegisterReply::Number(7))));
        assert_eq!(writing.await.unwrap(), Verdict::Done);
        stop(node).await;
    });
}

#[derive(Default)]
struct Answers(std::sync::Mutex<Vec<&'static str>>);

impl Sink<MaxRegister> for Answers {
    fn answer(&self, _: usize, answer: VnodeAnswer<MaxRegister>) {
        self.0.lock().unwrap().push(match answer {
            VnodeAnswer::Refused(_) => "refused",
            VnodeAnswer::Failed(_) => "unknown",
            _ => "something else",
        });
    }
}

#[test]
fn a_reply_that_is_lost_says_refused_before_its_turn_and_unknown_after() {
    let heard = Arc::new(Answers::default());
    drop(ReplyTo::new(heard.clone(), 0));
    let mut begun = ReplyTo::new(heard.clone(), 0);
    begun.begin();
    drop(begun);
    assert_eq!(*heard.0.lock().unwrap(), ["refused", "unknown"]);
}

#[test]
fn a_vnode_that_panics_repeatedly_backs_off_while_the_others_answer() {
    run(async {
        // The vnode's pause does not end during the test.
        let (node, register) = start(with_stopped_clock(Arc::new(MemoryStore::new()))).await;
        register.key(b"k2").merge(item("k2", 1)).await.unwrap();
        let one = QuorumOptions { n_val: Some(1), ..QuorumOptions::default() };
        for _ in 0..4 {
            let _ = register.key(b"k2").quorum(one).run(Ask::Panic).await.unwrap();
        }
        let lone = register.key(b"k2").quorum(one).read(Ask::Get("k2".into())).await.unwrap();
        assert!(
            matches!(&lone, Err(ReadFailure::Refused(Refusal::Unavailable(why))) if why.contains("started again in"))
        );
        assert_eq!(
            get(&register, "k2").await,
            Ok(complete(MaxRegisterReply::Number(1))),
            "r = 2 of 3 asks the other two"
        );
        stop(node).await;
    });
}

#[test]
fn a_panic_on_the_pool_refuses_the_request_and_the_pool_keeps_working() {
    run(async {
        let (node, register) = start(options(Placement::Own(1), Arc::new(MemoryStore::new()))).await;
        register.key(b"k2").merge(item("k2", 5)).await.unwrap();
        for _ in 0..4 {
            let read = register.key(b"k2").read(Ask::PanicOnThePool).await.unwrap();
            assert!(matches!(read, Err(ReadFailure::Refused(_))), "{read:?}");
        }
        let read = register.key(b"k2").read(Ask::GetOnThePool("k2".into())).await.unwrap();
        assert_eq!(read, Ok(complete(MaxRegisterReply::Number(5))));
        stop(node).await;
    });
}

#[test]
fn a_long_read_does_not_wait_behind_sweeps() {
    run(async {
        let (node, register) = start(options(Placement::Own(2), Arc::new(MemoryStore::new()))).await;
        let sweeps = 2 * NodeLimits::default().pool_threads as u64;
        register.key(b"k2").run(Ask::ScheduleSweeps(sweeps)).await.unwrap();
        eventually("the sweeps are offloaded", async || SWEEPS.load(Ordering::SeqCst) == sweeps).await;

        let read = register.key(b"k2").read(Ask::GetOnThePool("k2".into())).await.unwrap();
        SWEEPS.store(0, Ordering::SeqCst);
        assert_eq!(read, Ok(complete(MaxRegisterReply::Number(0))));
        stop(node).await;
    });
}

#[test]
fn a_coordinated_write_runs_once_and_reaches_the_other_replicas() {
    on_each_placement(async |placement| {
        let (node, register) = start(options(placement, Arc::new(MemoryStore::new()))).await;
        let all = QuorumOptions { w: Some(Count::All), ..QuorumOptions::default() };
        let first = register.key(b"k2").quorum(all).run(Ask::Raise("k2".into())).await.unwrap();
        let second = register.key(b"k2").quorum(all).run(Ask::Raise("k2".into())).await.unwrap();
        assert_eq!((first.verdict, first.acks, second.acks), (Verdict::Done, 3, 3));
        let (Some(MaxRegisterReply::Dot(one, 1)), Some(MaxRegisterReply::Dot(two, 2))) =
            (first.reply, second.reply)
        else {
            panic!("dots count from one")
        };
        assert_eq!(one, two, "one actor");
        let three = QuorumOptions { r: Some(Count::All), ..QuorumOptions::default() };
        let read = register.key(b"k2").quorum(three).read(Ask::Get("k2".into())).await.unwrap();
        assert_eq!(read, Ok(complete(MaxRegisterReply::Number(2))));
        assert_eq!(node.core().telemetry.read_repairs.value(), 0, "all three had it");
        stop(node).await;
    });
}

#[test]
fn dots_go_on_counting_after_a_restart_under_the_same_replica_id() {
    run(async {
        let store = MemoryStore::new();
        let mut dots = Vec::new();
        for _ in 0..3 {
            let (node, register) = start(options(Placement::Here, Arc::new(store.clone()))).await;
            let written = register.key(b"k2").run(Ask::Raise("k2".into())).await.unwrap();
            dots.push(written.reply);
            stop(node).await;
        }
        let [
            Some(MaxRegisterReply::Dot(a, 1)),
            Some(MaxRegisterReply::Dot(b, 2)),
            Some(MaxRegisterReply::Dot(c, 3)),
        ] = dots[..]
        else {
            panic!("{dots:?}")
        };
        assert!(a == b && b == c);
    });
}

#[test]
fn read_repair_updates_a_stale_replica() {
    run(async {
        let store = MemoryStore::new();
        let (node, register) = start(options(Placement::Here, Arc::new(store.clone()))).await;
        let one = QuorumOptions { n_val: Some(1), ..QuorumOptions::default() };
        register.key(b"k2").quorum(one).merge(item("k2", 9)).await.unwrap();
        assert_eq!(get(&register, "k2").await, Ok(complete(MaxRegisterReply::Number(9))));
        assert_eq!(node.core().telemetry.read_repairs.value(), 1);
        eventually("the second replica has it", async || {
            get(&register, "k2").await.unwrap();
            node.core().telemetry.read_repairs.value() == 1
        })
        .await;
        stop(node).await;
    });
}

#[test]
fn writes_from_vnode_timers_reach_replicas_and_watchers() {
    run(async {
        let (node, register) = start(options(Placement::Own(2), Arc::new(MemoryStore::new()))).await;
        let mut watch = register.watch(b"k2").unwrap();
        let _ = register.key(b"k2").run(Ask::RaiseTo("k2".into(), 5)).await;
        eventually("five at all replicas", async || {
            let three = QuorumOptions { r: Some(Count::All), ..QuorumOptions::default() };
            register.key(b"k2").quorum(three).read(Ask::Get("k2".into())).await.unwrap()
                == Ok(complete(MaxRegisterReply::Number(5)))
        })
        .await;
        let mut heard = Vec::new();
        while heard.last() != Some(&5) {
            match watch.next().await {
                WatchEvent::Item(item) => heard.push(item.number),
                WatchEvent::Lagged => panic!("a short feed does not lag"),
            }
        }
        assert!(heard.contains(&1), "{heard:?}");
        stop(node).await;
    });
}

#[test]
fn a_slow_store_gives_refusals_not_a_growing_queue_and_all_is_well_afterwards() {
    run(async {
        let store = Arc::new(GatedStore::with_delay(50));
        let mut options = options(Placement::Own(1), store.clone());
        options.queue.writes_max = 64;
        let (node, register) = start(options).await;
        register.key(b"warm").merge(item("warm", 1)).await.unwrap();
        let mut most = 0;
        let sends: Vec<_> = (0..2000u64)
            .map(|n| {
                let register = register.clone();
                actix_rt::spawn(async move {
                    let name = format!("peak-{}", n % 7);
                    let written = register.key(name.as_bytes()).merge(item(&name, n)).await.unwrap();
                    (name, n, written.verdict)
                })
            })
            .collect();
        while sends.iter().any(|s| !s.is_finished()) {
            most = most.max(node.core().storage.waiting().0);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let (mut done, mut refused) = (std::collections::BTreeMap::<String, u64>::new(), 0);
        for send in sends {
            match send.await.unwrap() {
                (name, n, Verdict::Done) => {
                    let kept = done.entry(name).or_default();
                    *kept = (*kept).max(n);
                }
                (_, _, Verdict::Refused(Refusal::Overloaded)) => refused += 1,
                (_, _, Verdict::Unknown) => {} // one replica took it, two were full
                (_, _, other) => panic!("{other:?}"),
            }
        }
        assert!(refused > 0, "an excess is refused");
        assert!(most <= 64 + 8, "the queue kept its bound, {most} writes waited");
        store.gate.set_delay(0);
        for (name, number) in done {
            let Ok(ReadResult { reply: MaxRegisterReply::Number(found), .. }) = get(&register, &name).await
            else {
                panic!("no answer")
            };
            assert!(found >= number, "{name}: an acknowledged write is there");
        }
        let written = register.key(b"after").merge(item("after", 1)).await.unwrap();
        assert_eq!(written.verdict, Verdict::Done);
        stop(node).await;
    });
}

#[test]
fn a_deadline_that_passes_is_unknown_and_the_write_may_still_appear() {
    run(async {
        let store = Arc::new(GatedStore::with_delay(0));
        // No vnode finds the request expired, however late it gets to it.
        let (node, register) = start(with_stopped_clock(store.clone())).await;
        register.key(b"k2").merge(item("k2", 1)).await.unwrap();
        store.gate.close();
        let hurried = register.key(b"k2").within(Duration::from_millis(30));
        assert_eq!(hurried.merge(item("k2", 2)).await.unwrap().verdict, Verdict::Unknown);
        store.gate.open();
        eventually("it appears", async || {
            get(&register, "k2").await == Ok(complete(MaxRegisterReply::Number(2)))
        })
        .await;
        stop(node).await;
    });
}

#[test]
fn a_store_failure_is_reported_to_waiting_requests_and_to_the_node() {
    run(async {
        let failing = FailingStore { inner: MemoryStore::new(), commits_left: AtomicU64::new(2) };
        let (node, register) = start(options(Placement::Own(1), Arc::new(failing))).await;
        let mut last = Verdict::Done;
        for number in 1..10 {
            last = register.key(b"k2").merge(item("k2", number)).await.unwrap().verdict;
        }
        assert_ne!(last, Verdict::Done);
        let error =
            tokio::time::timeout(Duration::from_secs(5), node.core().storage.failure()).await.unwrap();
        assert!(error.to_string().contains("no space left"), "{error}");
        assert!(node.stop(Duration::from_secs(5)).await.is_err(), "an end without a sync is no end in peace");
    });
}

#[test]
fn a_stopping_node_finishes_accepted_requests_and_refuses_new_ones() {
    on_each_placement(async |placement| {
        let store = MemoryStore::new();
        let lazy = NodeOptions { durability: Durability::Os, ..options(placement, Arc::new(store.clone())) };
        let (node, register) = start(lazy).await;
        let one = QuorumOptions { w: Some(Count::One), ..QuorumOptions::default() };
        register.key(b"k2").quorum(one).merge(item("k2", 7)).await.unwrap();
        // A stop refuses requests that wait for a vnode to start. This test is about those already in a mailbox.
        eventually("all three run", async || node.core().telemetry.vnode_starts.value() == 3).await;
        stop(node).await;
        store.lose_unsynced(); // the graceful stop has synced
        let late = register.key(b"k2").merge(item("k2", 8)).await.unwrap();
        assert_eq!(late.verdict, Verdict::Refused(Refusal::Stopping));
        let (node, register) = start(options(placement, Arc::new(store))).await;
        let three = QuorumOptions { r: Some(Count::All), ..QuorumOptions::default() };
        let read = register.key(b"k2").quorum(three).read(Ask::Get("k2".into())).await.unwrap();
        assert_eq!(
            (read, node.core().telemetry.read_repairs.value()),
            (Ok(complete(MaxRegisterReply::Number(7))), 0)
        );
        stop(node).await;
    });
}

/// A clock that the test sets.
struct SetClock(AtomicU64);

impl TimeSource for SetClock {
    fn wall_ms(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
    fn moment(&self) -> Duration {
        Duration::ZERO
    }
}

#[test]
fn timestamps_increase_across_a_restart_with_the_clock_set_back() {
    run(async {
        let store = MemoryStore::new();
        let mut last = HybridTime::default();
        for wall_ms in [10_000_000, 9_940_000, 9_900_000] {
            let clock = Clock::of(Arc::new(SetClock(AtomicU64::new(wall_ms))));
            let set = NodeOptions { clock, ..options(Placement::Here, Arc::new(store.clone())) };
            let (node, register) = start(set).await;
            let stamp = node.core().stamp_above(HybridTime::default());
            assert!(stamp.time > last, "at {wall_ms}");
            last = stamp.time;
            // An issued timestamp is persisted with the next commit.
            let all = QuorumOptions { w: Some(Count::All), ..QuorumOptions::default() };
            register.key(b"k2").quorum(all).merge(item("k2", last.0)).await.unwrap();
            stop(node).await;
        }
    });
}

#[test]
fn a_data_directory_belongs_to_one_node_and_remembers_its_ring() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let keep = DataLocation::Directory { path: directory.path().to_owned(), cache_bytes: 1 << 20 };
        let on_disk =
            || NodeOptions { keep: keep.clone(), ..options(Placement::Own(1), Arc::new(MemoryStore::new())) };
        let (node, register) = start(on_disk()).await;
        register.key(b"k2").merge(item("k2", 3)).await.unwrap();
        let second = Node::builder(on_disk()).service::<MaxRegister>(()).start().await;
        assert!(matches!(second.err(), Some(StartError::InUse(_))));
        let (id, boot) = (node.core().id, node.core().boot);
        drop(register); // a call site keeps the store open
        stop(node).await;
        // The vnodes' actors release the store shortly after they have stopped.
        let expected = "born with 8 partitions";
        let other = NodeOptions { ring_size: RingSize::try_from(16).unwrap(), ..on_disk() };
        let mut error = String::new();
        eventually("the ring's size is refused", async || {
            error = Node::builder(other.clone())
                .service::<MaxRegister>(())
                .start()
                .await
                .err()
                .unwrap()
                .to_string();
            error.contains(expected)
        })
        .await;
        assert!(error.contains("ring_size = 8"), "{error}");
        let (node, register) = start(on_disk()).await;
        assert_eq!(node.core().id, id);
        assert!(node.core().boot > boot, "no boot number is given twice");
        assert_eq!(get(&register, "k2").await, Ok(complete(MaxRegisterReply::Number(3))));
        stop(node).await;
    });
}

#[test]
fn a_start_creates_the_keyspaces_of_a_default_ring_and_no_more_of_a_larger_one() {
    run(async {
        for (q, created) in [(8, 8), (64, 64), (1024, 64)] {
            let store = MemoryStore::new();
            let ring_size = RingSize::try_from(q).unwrap();
            let options = NodeOptions { ring_size, ..options(Placement::Here, Arc::new(store.clone())) };
            let (node, register) = start(options).await;
            assert_eq!(store.keyspaces().unwrap().len(), created + 1, "Q = {q}: those, and the node's own");
            for n in 0..20 {
                let name = format!("k{n}");
                register.key(name.as_bytes()).merge(item(&name, 3)).await.unwrap();
                assert_eq!(get(&register, &name).await, Ok(complete(MaxRegisterReply::Number(3))), "Q = {q}");
            }
            stop(node).await;
        }
    });
}
