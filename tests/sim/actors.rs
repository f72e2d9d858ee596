//! What actors promise right after a start, beside handlers that await, and when their own code is wrong. Each script
//! runs on three simulated nodes.

mod bank;

use bank::{Bank, Do, IS_UPGRADED, Read, Write};
use futures_util::future::{join, join_all};
use ringwork::prelude::*;
use ringwork_core::ring::KeyHash;
use ringwork_sim::host::Pace;
use ringwork_sim::service::Later;
use ringwork_sim::workload::run_script;
use ringwork_sim::world::{Report, World};
use std::rc::Rc;
use std::time::Duration;

type Calls = Service<OfActor<Bank>>;
type Script = fn(Rc<World>) -> Later<()>;

macro_rules! scripts {
    ($($script:ident),*) => { [$((stringify!($script), |world| Box::pin(async move { $script(&world).await }))),*] };
}

/// The scripts with their names.
pub const SCRIPTS: [(&str, Script); 17] = scripts![
    a_tell_after_a_start_has_earlier_writes,
    tells_keep_their_order,
    an_unreadable_entry_fails_its_key,
    a_call_is_stored_whole_or_not_at_all,
    a_call_without_changes_holds_nothing,
    a_degraded_read_is_refused,
    a_read_changes_nothing,
    a_read_of_all_partitions_changes_nothing,
    a_read_of_all_partitions_waits_for_complete_replicas,
    a_read_of_all_partitions_compares_a_large_actor_in_turns,
    a_read_of_all_partitions_has_a_deadline_for_each,
    a_read_of_all_partitions_after_a_pause_has_all_writes,
    an_unnamed_change_is_stored_or_refused,
    a_large_entry_fails_one_call,
    a_panic_is_named,
    a_pause_delays_timers_by_little,
    short_pauses_lose_no_addition
];

/// Runs a script with one seed.
pub fn run(seed: u64, script: Script) -> Report {
    run_script::<OfActor<Bank>>(seed, |builder| builder, script)
}

async fn pass(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

fn calls(world: &World, node: u8) -> Calls {
    (*world.machine(node).calls().unwrap().downcast::<Calls>().ok().unwrap()).clone()
}

async fn at<T: 'static>(world: &World, node: u8, call: impl AsyncFnOnce(Calls) -> T + 'static) -> T {
    let calls = calls(world, node);
    world.machine(node).inside(async move { call(calls).await }).await.unwrap()
}

async fn write<const N: usize>(world: &World, node: u8, key: &str, steps: [Do; N]) -> Result<i64, CallError> {
    let key = key.to_owned();
    at(world, node, async move |calls| calls.at(key).send(Write(steps.into())).await).await
}

async fn read(world: &World, node: u8, key: &str) -> Result<i64, CallError> {
    let key = key.to_owned();
    at(world, node, async move |calls| calls.at(key).send(Read(Vec::new())).await).await
}

/// A key whose first replica is on this node.
fn first_at(world: &World, node: u8) -> String {
    let calls = calls(world, node);
    let is_first = |key: &String| calls.preflist(key.as_bytes(), 3)[0].node == calls.core().node.id;
    (0..100).map(|number| format!("k{number}")).find(is_first).unwrap()
}

async fn start(world: &World, node: u8) {
    world.start(node);
    while !world.machine(node).serves() {
        pass(1).await;
    }
}

async fn restart_all(world: &World) {
    pass(1000).await;
    join_all((1..=3).map(|node| world.machine(node).kill(&world.around))).await;
    join_all((1..=3).map(|node| start(world, node))).await;
    pass(10_000).await;
}

async fn pause(world: &World, node: u8, ms: u64) {
    world.machine(node).set_pace(Pace::Stopped);
    pass(ms).await;
    world.machine(node).set_pace(Pace::Running);
}

fn says<T: std::fmt::Debug>(result: Result<T, CallError>, words: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(words), "{error}");
}

async fn a_tell_after_a_start_has_earlier_writes(world: &World) {
    let key = first_at(world, 3);
    world.machine(3).kill(&world.around).await;
    pass(10_000).await;
    for _ in 0..10 {
        write(world, 1, &key, [Do::Add(0, 1)]).await.unwrap();
    }

    // The hints must not arrive before the message.
    let hold_hints = |holds| [1, 2].map(|node| world.machine(node).core().unwrap().handoff.set_paused(holds));
    hold_hints(true);
    start(world, 3).await;
    let told = key.clone();
    at(world, 3, async |calls| calls.at(told).tell(Write(vec![Do::Add(0, 1)]))).await.unwrap();

    pass(1000).await;
    hold_hints(false);
    pass(10_000).await;
    assert_eq!(read(world, 1, &key).await, Ok(11));
}

async fn tells_keep_their_order(world: &World) {
    let tell_and_read = async |calls: Calls| {
        (1..=50).for_each(|value| calls.at("ann").tell(Write(vec![Do::Follow(value)])).unwrap());
        calls.at("ann").send(Read(Vec::new())).await
    };
    assert_eq!(at(world, 1, tell_and_read).await, Ok(50));
}

async fn an_unreadable_entry_fails_its_key(world: &World) {
    write(world, 1, "ann", [Do::Add(0, 7)]).await.unwrap();
    IS_UPGRADED.set(true);
    restart_all(world).await;

    says(read(world, 1, "ann").await, "missing field `currency`");
    says(write(world, 2, "ann", [Do::Add(0, 1)]).await, "missing field `currency`");
    says(at(world, 3, async |calls| calls.ask_all(Read(Vec::new()), (), |(), _| ()).await).await, "currency");
    let degraded =
        async |calls: Calls| calls.all().allow_degraded().ask(Read(Vec::new()), (), |(), _| ()).await;
    assert_eq!(at(world, 3, degraded).await, Ok(()));
    assert_eq!(read(world, 1, "bob").await, Ok(0));
    assert_eq!(world.machine(1).core().unwrap().entries_unreadable(), 1);

    IS_UPGRADED.set(false);
    restart_all(world).await;
    assert_eq!(read(world, 1, "ann").await, Ok(7));
}

async fn a_call_is_stored_whole_or_not_at_all(world: &World) {
    // The other call begins after the debit or before it, and would end while the first one awaits.
    for (end, other_from_ms) in
        [(Do::Panic, 400), (Do::Panic, 0), (Do::Await(70_000), 400), (Do::Await(1), 0)]
    {
        let transfer = [Do::Await(200), Do::Add(0, -10), Do::Credit("bob".into(), 10), Do::Await(1000), end];
        let other = async {
            pass(other_from_ms).await;
            write(world, 2, "ann", [Do::Await(400), Do::Add(1, 0)]).await
        };
        let _ = join(write(world, 1, "ann", transfer), other).await;

        pass(65_000).await;
        assert_eq!(read(world, 1, "ann").await.unwrap(), -read(world, 1, "bob").await.unwrap());
    }
    assert_eq!(read(world, 1, "bob").await, Ok(10));
}

async fn a_call_without_changes_holds_nothing(world: &World) {
    let other = async {
        pass(200).await;
        write(world, 2, "ann", [Do::Add(0, 1)]).await
    };
    assert_eq!(join(write(world, 1, "ann", [Do::Await(1000), Do::Add(0, 10)]), other).await, (Ok(11), Ok(1)));
}

async fn a_degraded_read_is_refused(world: &World) {
    [(1, 3), (3, 1), (2, 3), (3, 2)].into_iter().for_each(|(from, to)| world.around.network.cut(from, to));
    pass(30_000).await;
    write(world, 1, "ann", [Do::Add(0, 1)]).await.unwrap();

    assert!(matches!(read(world, 3, "ann").await, Err(CallError::Refused(_))));
    assert_eq!(
        at(world, 3, async |calls| calls.at("ann").allow_degraded().send(Read(vec![])).await).await,
        Ok(0)
    );
    assert_eq!(write(world, 3, "bob", [Do::Add(0, 1)]).await, Ok(1), "writes need no majority");
    world.around.network.mend_all();
}

async fn a_read_changes_nothing(world: &World) {
    write(world, 1, "ann", [Do::Add(0, 1)]).await.unwrap();
    for steps in [vec![Do::Add(0, 5)], vec![Do::Await(10), Do::Add(1, 5)]] {
        says(at(world, 1, async |calls| calls.at("ann").send(Read(steps)).await).await, "a read has changed");
        assert_eq!(read(world, 1, "ann").await, Ok(1));
    }
}

async fn sum_of_all(world: &World, node: u8, steps: Vec<Do>) -> Result<i64, CallError> {
    at(world, node, async |calls| calls.ask_all(Read(steps), 0, |sum, part| sum + part).await).await
}

async fn a_read_of_all_partitions_changes_nothing(world: &World) {
    let keys = Vec::from_iter((0..30).map(|number| format!("k{number}")));
    for key in &keys {
        write(world, 1, key, [Do::Add(0, 1)]).await.unwrap();
    }

    for steps in [vec![Do::ClearAll], vec![Do::Await(10), Do::ClearAll], vec![Do::Open("new".to_owned())]] {
        says(sum_of_all(world, 1, steps).await, "a read has changed");
        pass(100).await;
        assert_eq!(sum_of_all(world, 1, Vec::new()).await, Ok(30));
    }
    assert_eq!(join_all(keys.iter().map(|key| read(world, 2, key))).await, vec![Ok(1); 30]);
}

async fn a_read_of_all_partitions_compares_a_large_actor_in_turns(world: &World) {
    let size = world.machine(1).core().unwrap().ring.load().size();
    let partition = |key: &str| size.partition_of(&KeyHash::of(Bank::SERVICE, key.as_bytes()));
    let keys = (100_000..).map(|number| number.to_string()).filter(|key| partition(key) == partition("a"));
    let mut keys = Vec::from_iter(keys.take(17));
    let last = keys.pop().unwrap();
    for key in &keys {
        write::<256>(world, 1, key, std::array::from_fn(|id| Do::Add(id as u8, 0))).await.unwrap();
    }
    write(world, 1, &last, [Do::Add(0, 1)]).await.unwrap();
    pass(1000).await;

    // One of two reads compares only the first 4096 entries, and so misses the change.
    for round in 0..4 {
        let _ = sum_of_all(world, 1, vec![Do::Close(last.clone())]).await;
        for _ in 0..6 + round {
            let _ = sum_of_all(world, 1, Vec::new()).await;
            pass(100).await;
        }
        assert_eq!(sum_of_all(world, 1, Vec::new()).await, Ok(1));
        assert_eq!(read(world, 1, &last).await, Ok(1));
    }
}

async fn a_read_of_all_partitions_after_a_pause_has_all_writes(world: &World) {
    assert_eq!(sum_of_all(world, 3, Vec::new()).await, Ok(0));
    world.machine(3).set_pace(Pace::Stopped);
    pass(30_000).await;
    for number in 0..30 {
        write(world, 1, &number.to_string(), [Do::Add(0, 1)]).await.unwrap();
    }

    // The node learns only after a moment that it was seen as down.
    [(1, 3), (3, 1), (2, 3), (3, 2)].into_iter().for_each(|(from, to)| world.around.network.cut(from, to));
    world.machine(3).set_pace(Pace::Running);
    let mend = async {
        pass(300).await;
        world.around.network.mend_all();
    };
    let at_once = async |calls: Calls| {
        calls.all().allow_degraded().ask(Read(Vec::new()), 0, |sum, part| sum + part).await
    };
    let ((degraded, whole), ()) =
        join(join(at(world, 3, at_once), sum_of_all(world, 3, Vec::new())), mend).await;
    assert_ne!(degraded, Ok(30), "its replicas are stale");
    assert_eq!(whole, Ok(30));
}

async fn a_read_of_all_partitions_has_a_deadline_for_each(world: &World) {
    let slow = || vec![Do::Await(6000)];
    assert_eq!(sum_of_all(world, 1, slow()).await, Ok(0));

    let in_time = async move |calls: Calls| {
        calls.all().within(Duration::from_secs(10)).ask(Read(slow()), (), |(), _| ()).await
    };
    assert!(at(world, 1, in_time).await.is_err());
}

async fn a_read_of_all_partitions_waits_for_complete_replicas(world: &World) {
    write(world, 1, "ann", [Do::Add(0, 7)]).await.unwrap();
    pass(1000).await;
    world.machine(3).kill(&world.around).await;
    pass(10_000).await;
    for number in 0..100 {
        write(world, 1, &format!("hinted {number}"), [Do::Add(0, 0)]).await.unwrap();
    }

    start(world, 3).await;
    for _ in 0..100 {
        assert_eq!(join_all([1, 2, 3].map(|node| sum_of_all(world, node, Vec::new()))).await, vec![Ok(7); 3]);
        pass(5).await;
    }

    pass(10_000).await;
    [(1, 3), (3, 1), (2, 3), (3, 2)].into_iter().for_each(|(from, to)| world.around.network.cut(from, to));
    world.machine(3).kill(&world.around).await;
    start(world, 3).await;
    let in_a_second = async |calls: Calls, allows_degraded: bool| {
        let all = calls.all().within(Duration::from_secs(1));
        let all = if allows_degraded { all.allow_degraded() } else { all };
        all.ask(Read(Vec::new()), 0, |sum, part| sum + part).await
    };
    assert!(matches!(
        at(world, 3, async move |calls| in_a_second(calls, false).await).await,
        Err(CallError::Refused(_))
    ));
    assert_eq!(at(world, 3, async move |calls| in_a_second(calls, true).await).await, Ok(7));

    // A node that returns may get a call before it has connected to a complete replica.
    world.machine(3).kill(&world.around).await;
    start(world, 3).await;
    let mend = async {
        pass(20).await;
        world.around.network.mend_all();
    };
    assert_eq!(join(sum_of_all(world, 3, Vec::new()), mend).await.0, Ok(7));
}

async fn an_unnamed_change_is_stored_or_refused(world: &World) {
    let names_one = || [Do::Name(0), Do::Add(0, 1), Do::Add(1, 1)];
    assert_eq!(write(world, 1, "small", names_one()).await, Ok(2));
    write(world, 1, "long", [Do::Add(0, 0), Do::Pad(100_000)]).await.unwrap();
    assert_eq!(write(world, 1, "long", names_one()).await, Ok(2));
    write::<40>(world, 1, "large", std::array::from_fn(|id| Do::Add(id as u8, 1))).await.unwrap();
    let refused = write(world, 1, "large", names_one()).await;
    let shown = write(world, 1, "large", []).await;

    restart_all(world).await;
    assert_eq!(
        [read(world, 2, "small").await, read(world, 2, "large").await, shown],
        [Ok(2), Ok(40), Ok(40)]
    );
    says(refused, "not named");
}

async fn a_large_entry_fails_one_call(world: &World) {
    let partition = |key: &str| calls(world, 1).preflist(key.as_bytes(), 3)[0].partition;
    let neighbour =
        (0..1000).map(|number| format!("k{number}")).find(|key| partition(key) == partition("ann"));
    write(world, 1, "ann", [Do::Add(0, 1)]).await.unwrap();

    let large = write(world, 1, "ann", [Do::Await(200), Do::Add(0, 1), Do::Pad(9 << 20)]);
    let (large, open) =
        join(large, write(world, 2, &neighbour.unwrap(), [Do::Await(1000), Do::Add(0, 5)])).await;
    says(large, "up to 8388608");
    assert_eq!([open, write(world, 1, "ann", []).await], [Ok(5), Ok(1)]);
}

async fn a_panic_is_named(world: &World) {
    use ringwork_runtime::outbox::failing::{Order, order};
    says(write(world, 1, &first_at(world, 2), [Do::Panic]).await, "panicked: the bank is broke");

    write(world, 1, "bob", [Do::Timer(10, vec![Do::Panic])]).await.unwrap();
    pass(5000).await;
    let failing = at(world, 1, async |calls| order(&calls.core().node, Order::List).await).await;
    assert!(failing.jobs[0].error.contains("panicked: the bank is broke"), "{}", failing.jobs[0].error);
}

async fn a_pause_delays_timers_by_little(world: &World) {
    // Each pause begins while timers are being claimed.
    let mut keys = Vec::new();
    for pause_ms in [3000, 300, 2200, 2800] {
        let set = async |number: u64| {
            pass(number * 2).await;
            let key = format!("k{pause_ms}-{number}");
            write(world, 1, &key, [Do::Timer(1000, vec![Do::NoteAge])]).await.map(|_| key)
        };
        keys.extend(join(join_all((0..150).map(set)), pass(1150)).await.0);
        pause(world, 3, pause_ms).await;
        pass(2000).await;
    }

    pass(30_000).await;
    let ages_ms = join_all(keys.iter().flatten().map(async |key| read(world, 1, key).await.unwrap())).await;
    let (earliest_ms, latest_ms) = (*ages_ms.iter().min().unwrap(), *ages_ms.iter().max().unwrap());
    assert!(ages_ms.len() == 600 && earliest_ms > 0 && latest_ms < 7000, "{earliest_ms} to {latest_ms} ms");
}

async fn short_pauses_lose_no_addition(world: &World) {
    let key = &first_at(world, 3);
    let pauses = async {
        for ms in [60, 150, 300] {
            pass(100).await;
            pause(world, 3, ms).await;
        }
    };
    let client = async |number: u8| {
        for _ in 0..5 {
            pass(u64::from(number) * 2).await;
            write(world, number % 3 + 1, key, [Do::Add(0, 1)]).await.unwrap();
        }
    };
    join(join_all((0..100).map(client)), pauses).await;
    assert_eq!(read(world, 1, key).await, Ok(500));
}
