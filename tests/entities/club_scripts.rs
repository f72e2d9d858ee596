//! Guards, watches and presence in the simulator.

use crate::club::Club;
use crate::scripts::{Cluster, kill, pause};
use futures_util::future::{join, join_all};
use ringwork::entities::*;
use ringwork::mutant::{Mutant, plant};
use ringwork::node::NodeBuilder;
use ringwork::simulation::{Client, run_script, simulate};
use std::time::Duration;
use tokio::time::timeout;

const SOON: Duration = Duration::from_secs(8);

fn passes(script: impl AsyncFn(Cluster) + Copy + 'static) {
    assert_eq!(run_script(NodeBuilder::entity::<Club>, 3, script), [""; 0]);
}

fn finds(mutant: Mutant, script: impl AsyncFn(Cluster) + Copy + 'static) {
    passes(script);
    plant(Some(mutant));
    assert_ne!(run_script(NodeBuilder::entity::<Club>, 3, script), [""; 0], "{mutant:?} is not found");
}

async fn with<T: 'static>(
    cluster: &Cluster,
    node: u8,
    what: impl AsyncFnOnce(Entities<Club>) -> T + 'static,
) -> T {
    cluster.at(node, async |client| what(client.entities()).await).await.unwrap()
}

async fn member(clubs: &Entities<Club>, name: &str) -> Visitor {
    let visitor = Visitor::for_test(name);
    clubs.at("a").join().by_visitor(&visitor).await.unwrap();
    visitor
}

/// The leader of the key `a`, and the others.
async fn voters(cluster: &Cluster) -> [u8; 3] {
    let names = cluster.at(1, async |client| client.voters_of::<Club>("a").await).await.unwrap().unwrap();
    [0, 1, 2].map(|place| names[place][1..].parse().unwrap())
}

#[test]
fn a_guard_runs_after_the_queue() {
    finds(Mutant::GuardBeforeQueue, async |cluster| {
        let said = with(&cluster, 1, async |clubs| {
            let bob = member(&clubs, "bob").await;
            let late = async {
                pause(500).await;
                clubs.at("a").say("hi".into()).by_visitor(&bob).await
            };
            join(clubs.at("a").remove("bob".into(), 1000).into_future(), late).await.1
        });
        assert_eq!(said.await, Err(EntityError::Denied));
    });
}

#[test]
fn changed_elements_wake_a_watch() {
    finds(Mutant::IgnoreChangedElements, async |cluster| {
        let watch = async |clubs: Entities<Club>| {
            let mut watcher = clubs.at("a").cell().watch().unwrap();
            for value in 0..4 {
                pause(500).await;
                clubs.at("a").set_cell(value).await.unwrap();
                assert_eq!(timeout(SOON, watcher.next()).await, Ok(Ok(Some(value))));
            }
        };
        with(&cluster, 1, watch).await;
    });
}

#[test]
fn a_new_watch_misses_no_change() {
    finds(Mutant::ReadBeforePosition, async |cluster| {
        let race = async |clubs: Entities<Club>| {
            for count in 1..20 {
                let mut watcher = clubs.at("a").count().watch().unwrap();
                let seen = timeout(SOON, async { while watcher.next().await != Ok(count) {} });
                join(seen, clubs.at("a").say(String::new()).into_future()).await.0.unwrap();

                // The feed ends meanwhile.
                drop(watcher);
                pause(3000).await;
            }
        };
        with(&cluster, voters(&cluster).await[1], race).await;
    });
}

#[test]
fn a_removed_member_stops_reading() {
    // Among few, nothing is read after the removal. Among many, up to five seconds of it.
    for (members, leaked_max) in [(3, 0), (300, 10)] {
        let watch = async move |clubs: Entities<Club>| {
            let read_until_end = async |number: u64| {
                let visitor = member(&clubs, &(number % members).to_string()).await;
                let (mut watcher, mut last) =
                    (clubs.at("a").count().by_visitor(&visitor).watch().unwrap(), 0);
                while last < 20
                    && let Ok(count) = watcher.next().await
                {
                    last = count;
                }
                last
            };
            let talk = async {
                pause(20_000).await;
                clubs.at("a").remove("0".into(), 0).await.unwrap();
                for _ in 0..20 {
                    join(clubs.at("a").say(String::new()).into_future(), pause(500)).await.0.unwrap();
                }
            };
            let lasts = join(join_all((0..300).map(read_until_end)), talk).await.0;
            assert!(
                lasts[0] <= leaked_max && lasts[1..members as usize].iter().all(|last| *last == 20),
                "{lasts:?}"
            );
        };
        passes(async move |cluster| with(&cluster, 1, watch).await);
    }
}

fn stay(cluster: &Cluster, node: u8, name: &'static str, ms: u64) {
    drop(cluster.at(node, async move |client| {
        let request = client.entities::<Club>().at("a").who();
        let mut watcher = request.by_visitor(&Visitor::for_test(name)).watch().unwrap();
        assert_eq!(watcher.next().await.unwrap().0.as_deref(), Some(name));
        pause(ms).await;
    }));
}

async fn visits(cluster: &Cluster, node: u8) -> String {
    let visits = with(cluster, node, async |clubs| clubs.at("a").visits().await.unwrap()).await;
    visits.iter().map(|(name, is_here)| format!("{}{name}", if *is_here { '+' } else { '-' })).collect()
}

#[test]
fn presence_outlasts_nodes() {
    for dying in [0, 1] {
        passes(async move |cluster| {
            let nodes = voters(&cluster).await;
            let (dying, staying) = (nodes[dying], nodes[2]);
            with(&cluster, staying, async |clubs| clubs.at("a").set_cell(1).await.unwrap()).await;
            for (node, name, ms) in
                [(dying, "a", 99_000), (staying, "a", 99_000), (dying, "b", 99_000), (staying, "c", 1000)]
            {
                stay(&cluster, node, name, ms);
                pause(1000).await;
            }
            pause(12_000).await;
            assert_eq!(visits(&cluster, staying).await, "+a+b+c-c");

            kill(&cluster, dying).await;
            pause(20_000).await;
            assert_eq!(visits(&cluster, staying).await, "+a+b+c-c-b");
        });
    }
}

#[test]
fn presence_creates_no_key() {
    passes(async |cluster| {
        let [leader, node, _] = voters(&cluster).await;
        stay(&cluster, node, "a", 99_000);
        stay(&cluster, node, "b", 7000);
        pause(2000).await;
        assert_eq!(with(&cluster, node, async |clubs| clubs.keys().await.unwrap().entries).await, []);

        with(&cluster, node, async |clubs| clubs.at("a").set_cell(1).await.unwrap()).await;
        pause(2000).await;
        assert_eq!(visits(&cluster, node).await, "+a+b");

        with(&cluster, node, async |clubs| clubs.at("a").close().await.unwrap()).await;
        kill(&cluster, leader).await;
        pause(20_000).await;
        assert_eq!(with(&cluster, node, async |clubs| clubs.keys().await.unwrap().entries).await, []);

        with(&cluster, node, async |clubs| clubs.at("a").set_cell(1).await.unwrap()).await;
        pause(2000).await;
        assert_eq!(visits(&cluster, node).await, "+a");
    });
}

#[test]
fn idle_watches_cost_no_calls() {
    passes(async |cluster| {
        let node = cluster.world().machine(voters(&cluster).await[0]).core().unwrap();
        let calls = move || {
            let mut metrics = Default::default();
            node.entity_hooks().unwrap().health.add_metrics(&mut metrics);
            metrics.text().lines().find(|line| line.starts_with("ringwork_entity_calls")).unwrap().to_owned()
        };
        let watch = async move |clubs: Entities<Club>| {
            let mut watcher = clubs.at("a").count().watch().unwrap();
            while timeout(SOON, watcher.next()).await.is_ok() {}
            let before = calls();
            assert!(timeout(10 * SOON, watcher.next()).await.is_err());
            assert_eq!(calls(), before);
        };
        with(&cluster, 1, watch).await;
    });
}

/// Other limits may shrink, too.
fn make_one(limit: &str) {
    let is_one = |_| ringwork::core::knobs::bound(limit, 4) == 1;
    assert!((0..100).inspect(|seed| ringwork::core::knobs::shrink(Some(*seed))).any(is_one));
}

#[test]
fn full_feeds_lose_no_change() {
    for limit in ["filtered topics", "waiting feeds"] {
        let watch = async |clubs: Entities<Club>| {
            let until_third = async |bytes| {
                let mut watcher = clubs.at("a").large(bytes).watch().unwrap();
                while !matches!(watcher.next().await, Ok((3, _))) {}
            };
            let say = async {
                pause(2000).await;
                clubs.at("a").say(String::new()).await.unwrap();
            };
            timeout(4 * SOON, join(join_all((0..5).map(until_third)), say)).await.unwrap();
        };
        passes(async move |cluster| {
            make_one(limit);
            join_all([1, 2, 3].map(|node| with(&cluster, node, watch))).await;
        });
    }
}

#[test]
fn a_slow_follower_loses_no_event() {
    let follow = async |clubs: Entities<Club>| {
        let mut followers = [clubs.follow("a", None).await.unwrap(), clubs.follow("a", None).await.unwrap()];
        for ids in [1..3, 3..40] {
            for _ in ids.clone() {
                join(clubs.at("a").say(String::new()).into_future(), pause(300)).await.0.unwrap();
            }
            for (id, follower) in ids.flat_map(|id| [(id, 0), (id, 1)]) {
                assert_eq!(timeout(SOON, followers[follower].next()).await.unwrap().unwrap().id, id);
            }
        }
    };
    passes(async move |cluster| with(&cluster, 1, follow).await);
}

#[test]
fn presence_takes_several_steps() {
    for limit in ["rows in a report of presence", "rows in a step of presence"] {
        passes(async move |cluster| {
            let [leader, node, _] = voters(&cluster).await;
            make_one(limit);
            with(&cluster, node, async |clubs| clubs.at("a").set_cell(1).await.unwrap()).await;
            ["a", "b", "c", "d", "e"].into_iter().for_each(|name| stay(&cluster, leader, name, 99_000));
            pause(5000).await;

            kill(&cluster, leader).await;
            pause(30_000).await;
            let visits = visits(&cluster, node).await;
            assert_eq!(['+', '-'].map(|sign| visits.matches(sign).count()), [5, 5]);
        });
    }
}

#[test]
fn watches_hold_under_faults() {
    let step = async |client: Client<Club>| {
        let (key, visitor) =
            (client.pick(&["a", "b"]), Visitor::for_test(client.pick(&["ann", "bob", "eve"])));
        if client.at(key).join().by_visitor(&visitor).await.is_err() {
            return;
        }

        let (mut watcher, mut last) = (client.at(key).count().by_visitor(&visitor).watch().unwrap(), None);
        for _ in 0..client.below(8) {
            let Ok(said) = client.at(key).say(String::new()).by_visitor(&visitor).await else { continue };
            while last < Some(said) {
                let next =
                    timeout(Duration::from_secs(100), watcher.next()).await.expect("a change is missed");
                let Ok(count) = next else { break };
                assert!(last.replace(count) < Some(count), "the watch has gone back");
            }
            pause(client.below(500)).await;
        }
    };
    let check = async |client: Client<Club>| {
        pause(30_000).await;
        for key in ["a", "b"] {
            let mut here = std::collections::BTreeSet::new();
            for (name, is_here) in client.at(key).visits().await.unwrap() {
                assert!(if is_here { here.insert(name) } else { here.remove(&name) }, "{key} was told twice");
            }
            assert!(here.is_empty(), "{here:?} have never gone");
        }
    };
    simulate(crate::seeds::chosen(0..6), step, check);
}
