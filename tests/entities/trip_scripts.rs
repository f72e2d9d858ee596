//! Workflows in the simulator: with random faults, across a deploy, and with a script for each planted bug.

use crate::scripts::{Cluster, cut, heal, kill, pause};
use crate::seeds::chosen;
use crate::trip::{ATTEMPTS, Corrected, Trip};
use futures_util::future::join_all;
use ringwork::entities::*;
use ringwork::mutant::{Mutant, plant};
use ringwork::node::NodeBuilder;
use ringwork::simulation::{Client, run_script, simulate, simulate_upgrade};
use std::collections::{BTreeMap, BTreeSet};

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// By token: the key, and whether the start was acknowledged.
type Started = BTreeMap<u64, (&'static str, bool)>;

/// Each run that has begun has ended with one price, and has made each call once.
async fn check_runs(trips: &Entities<Trip>, acknowledged: impl IntoIterator<Item = u64>) {
    let mut booked = BTreeMap::from_iter(acknowledged.into_iter().map(|token| (token, Vec::new())));
    for key in KEYS {
        for (token, cents) in trips.at(key).bookings().await.unwrap() {
            booked.entry(token).or_default().push(cents);
        }
    }

    let attempts = ATTEMPTS.take();
    assert!(
        !attempts.is_empty() && attempts.iter().all(|it| booked.contains_key(&it.token)),
        "a run is lost"
    );
    let ids = BTreeSet::from_iter(attempts.iter().map(|it| (it.id, it.token, it.step)));
    assert_eq!(ids.len(), BTreeSet::from_iter(ids.iter().map(|it| it.0)).len(), "two steps have one id");
    assert_eq!(ids.len(), BTreeSet::from_iter(ids.iter().map(|it| (it.1, it.2))).len(), "a step has two ids");

    for (token, cents) in booked {
        assert!(matches!(*cents, [one, other] if one + other == 0), "run {token} has booked {cents:?}");
        let later = Vec::from_iter(
            attempts.iter().filter(|it| it.token == token).skip_while(|it| it.step == "quote"),
        );
        assert!(
            !later.is_empty() && later.iter().all(|it| it.cents == cents[0].abs()),
            "{cents:?}: {later:?}"
        );
    }
}

pub(crate) async fn step(client: &Client<Trip>) {
    let (key, started) = (client.pick(&KEYS), client.notes::<Started>());
    let token = started.borrow().len() as u64;
    if token == 0 {
        ATTEMPTS.take();
    }

    started.borrow_mut().insert(token, (key, false));
    let is_acknowledged = client.at(key).start(token, client.pick(&KEYS).into()).await.is_ok();
    started.borrow_mut().insert(token, (key, is_acknowledged));

    pause(client.below(4000)).await;
    match client.below(12) {
        0 => drop(client.backup().await),
        1..4 => drop(client.at(key).cancel(token).await),
        _ => drop(client.at(key).approve(token).await),
    }
}

pub(crate) async fn check<E: Entity>(client: Client<E>) {
    let (trips, started) = (client.entities::<Trip>(), client.notes::<Started>().take());
    for (token, (key, _)) in &started {
        trips.at(key).approve(*token).await.unwrap();
    }

    for key in KEYS {
        for second in 0.. {
            let runs = client.runs(key).await.unwrap();
            if runs.is_empty() {
                break;
            }
            assert!(second < 100, "{runs:?}");
            pause(1000).await;
        }
    }
    check_runs(&trips, started.into_iter().filter(|(_, it)| it.1).map(|(token, _)| token)).await;
}

#[test]
fn runs_hold_under_faults() {
    simulate(chosen(0..6), async |client| step(&client).await, check::<Trip>);
}

#[test]
fn runs_hold_across_a_deploy() {
    simulate_upgrade(
        |node| node,
        |node| node,
        chosen(2..6),
        async |client| step(&client).await,
        check::<Corrected>,
    );
}

fn violations(script: impl AsyncFn(Cluster) + Copy + 'static) -> Vec<String> {
    ATTEMPTS.take();
    run_script(NodeBuilder::entity::<Trip>, 3, script)
}

fn finds(mutant: Mutant, script: impl AsyncFn(Cluster) + Copy + 'static) {
    assert_eq!(violations(script), [""; 0]);
    plant(Some(mutant));
    assert_ne!(violations(script), [""; 0], "{mutant:?} is not found");
}

async fn with(cluster: &Cluster, node: u8, what: impl AsyncFnOnce(Entities<Trip>) + 'static) {
    cluster.at(node, async |client| what(client.entities()).await).await;
}

/// The leader of the key `a`, and the others.
async fn voters(cluster: &Cluster) -> [u8; 3] {
    pause(4000).await;
    let names = cluster.at(1, async |client| client.voters_of::<Trip>("a").await).await.unwrap().unwrap();
    [0, 1, 2].map(|place| names[place][1..].parse().unwrap())
}

/// Starts runs shortly after each other, and cuts their leader off while they pass from their first step to their call.
async fn cut_off_between_awaits(cluster: Cluster, after_ms: u64) {
    let [leader, second, third] = voters(&cluster).await;
    let starting = with(&cluster, leader, async |trips| {
        let start = async |token| {
            pause(token).await;
            trips.at("a").start(token, "a".into()).await.unwrap();
            trips.at("a").approve(token).await.unwrap();
        };
        join_all((0..15).map(|number| start(number * 4))).await;
    });
    futures_util::future::join(starting, pause(after_ms)).await;

    cut(&cluster, leader, &[second, third]);
    pause(30_000).await;
    heal(&cluster).await;
    with(&cluster, second, async |trips| check_runs(&trips, (0..60).step_by(4)).await).await;
}

fn some_cut_finds(mutant: Mutant) {
    let at_each_time = || {
        (530..800)
            .step_by(45)
            .flat_map(|ms| violations(async move |cluster| cut_off_between_awaits(cluster, ms).await))
    };
    assert_eq!(at_each_time().next(), None);
    plant(Some(mutant));
    assert_ne!(at_each_time().next(), None, "{mutant:?} is not found");
}

#[test]
fn a_step_waits_for_earlier_results() {
    some_cut_finds(Mutant::StepBeforeCommit);
}

#[test]
fn a_reply_replaces_its_message() {
    some_cut_finds(Mutant::RecordReplySeparately);
}

#[test]
fn a_woken_run_outlasts_its_leader() {
    finds(Mutant::WakeRunOnlyInMemory, async |cluster| {
        let [leader, second, _] = voters(&cluster).await;
        with(&cluster, second, async |trips| trips.at("a").start(1, "b".into()).await.unwrap()).await;
        pause(5000).await;

        with(&cluster, second, async |trips| trips.at("a").approve(1).await.unwrap()).await;
        kill(&cluster, leader).await;
        heal(&cluster).await;
        with(&cluster, second, async |trips| check_runs(&trips, [1]).await).await;
    });
}

fn passes(script: impl AsyncFn(Client<Trip>) + Copy + 'static) {
    ATTEMPTS.take();
    assert_eq!(run_script(|node| node, 1, async move |cluster| _ = cluster.at(1, script).await), [""; 0]);
}

#[test]
fn runs_leave_no_rows() {
    passes(async |client| {
        client.at("short").start_steps(3).await.unwrap();
        client.at("long").start_pausing(250).await.unwrap();
        client.at("deleted").start(1, "b".into()).await.unwrap();
        pause(20_000).await;
        assert_eq!(client.runs("deleted").await.unwrap(), [r#"1: until "approval""#]);

        for key in ["short", "long", "deleted"] {
            client.at(key).close().await.unwrap();
            pause(5000).await;
            assert_eq!(client.rows_of::<Trip>(key).await, Ok(0), "{key}");
        }
    });
}

#[test]
fn a_key_has_a_hundred_names() {
    passes(async |client| {
        let start = async |name: &str| client.at("a").start_faulty(name.into(), "hang".into()).await;
        for number in 0..100 {
            start(&number.to_string()).await.unwrap();
        }
        for (name, why) in
            [("7", "has not ended"), ("100", "up to 100"), ("", "1 to 255"), (&"n".repeat(256), "1 to 255")]
        {
            let error = start(name).await.unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    });
}

#[test]
fn hanging_steps_delay_no_other_workflow() {
    passes(async |client| {
        let mut neighbours = Vec::new();
        for number in 0..3000 {
            neighbours
                .push(client.at(number.to_string()).start_faulty("r".into(), "hang".into()).into_future());
            if neighbours.len() == 100 {
                assert!(join_all(neighbours.drain(..)).await.iter().all(Result::is_ok));
            }
        }
        pause(5000).await;
        assert_eq!(client.at("2999").bookings().await.unwrap(), [], "the last one has got a place");

        client.at("2999").start_steps(3).await.unwrap();
        pause(2000).await;
        assert_eq!(client.runs("2999").await.unwrap().len(), 1);
    });
}

#[test]
fn a_deleted_key_stays_deleted() {
    passes(async |client| {
        // The call of the run waits behind this one.
        client.at("a").start(1, "a".into()).await.unwrap();
        client.at("a").close().await.unwrap();
        pause(5000).await;
        assert_eq!(client.at("a").bookings().await.unwrap(), []);
    });
}

#[test]
fn a_new_leader_tries_once_more() {
    let script = async |cluster: Cluster| {
        with(&cluster, 1, async |trips| trips.at("a").start_faulty("r".into(), "fail".into()).await.unwrap())
            .await;
        for hour in 0..50 {
            cluster.world().machine(1).clock.set_skew_ms(hour * 3_600_000);
            pause(3000).await;
        }
        assert_eq!(ATTEMPTS.take().len(), 32);

        kill(&cluster, 1).await;
        cluster.world().start(1);
        pause(20_000).await;
        assert_eq!(ATTEMPTS.take().len(), 1);
    };
    assert_eq!(run_script(NodeBuilder::entity::<Trip>, 1, script), [""; 0]);
}

#[test]
fn a_late_signal_does_not_count() {
    passes(async |client| {
        // The others take all places of the key for ten minutes.
        for (name, fault) in std::iter::once("late").chain(["only hang"; 35]).enumerate() {
            client.at("a").start_faulty(name.to_string(), fault.into()).await.unwrap();
        }
        pause(90_000).await;
        client.at("a").approve(1).await.unwrap();
        assert_eq!(client.runs("a").await.unwrap().len(), 36);

        pause(600_000).await;
        assert!(client.at("a").bookings().await.unwrap().contains(&(2, 0)));
    });
}
