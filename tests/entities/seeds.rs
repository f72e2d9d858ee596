//! Calls, transfers, timers, followers and backups under random faults. `ENTITY_SEEDS=1000..1500` chooses other seeds.

use crate::probe::{Also, Probe, Ring};
use ringwork::core::mutant::{Mutant, plant};
use ringwork::entities::*;
use ringwork::node::NodeBuilder;
use ringwork::simulation::{Client, run_seed};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const KEYS: [&str; 5] = ["ann", "bob", "eve", "joe", "sue"];
const TIMER_MS_MAX: u64 = 5000;
const SEEDS: std::ops::Range<u64> = 0..6;

thread_local! {
    /// The tokens of the effects that have run.
    pub(crate) static RUNG: RefCell<BTreeSet<u64>> = RefCell::default();
}

pub(crate) fn host(node: NodeBuilder) -> NodeBuilder {
    node.effect(async |Ring(token), _| {
        RUNG.with_borrow_mut(|rung| rung.insert(token));
        Ok(())
    })
}

#[derive(Clone)]
struct Write {
    key: &'static str,
    also: Vec<Also>,
    is_once: bool,
    /// `None` while it is unknown. Then the number of its change, if it has made one.
    outcome: Option<Option<usize>>,
}

#[derive(Default)]
struct History {
    writes: BTreeMap<u64, Write>,
    /// The most changes of each key that any client has been told of.
    seen: BTreeMap<&'static str, usize>,
    events: BTreeMap<&'static str, Vec<u64>>,
}

impl History {
    fn see(&mut self, key: &'static str, changes: usize) -> usize {
        let seen = self.seen.entry(key).or_default();
        *seen = changes.max(*seen);
        *seen
    }
}

async fn write(client: &Client<Probe>, key: &'static str) {
    let history = client.notes::<History>();
    let also = match client.below(10) {
        0..4 => vec![Also::Transfer(client.pick(&KEYS).to_owned(), client.below(80) as i64)],
        4 => vec![Also::Timer(client.below(TIMER_MS_MAX))],
        5 => vec![Also::Timer(0), Also::Decline],
        _ => Vec::new(),
    };
    let token = 2 * history.borrow().writes.len() as u64;
    let is_slow = also.is_empty() && client.below(3) == 0;
    let is_once = !is_slow && client.below(4) == 0;
    history.borrow_mut().writes.insert(token, Write { key, also: also.clone(), is_once, outcome: None });
    let before = history.borrow_mut().see(key, 0);

    let call = if is_slow {
        client.at(key).slowly(token, client.below(100))
    } else {
        client.at(key).change(token, also)
    };
    let call = if is_once { call.once(token.to_string()) } else { call };
    let outcome = match call.within(Duration::from_millis(200 + client.below(5000))).await {
        Err(EntityError::Unknown) => return,
        // Another client may repeat it.
        Err(_) if is_once => return,
        answer => answer.ok().and_then(Result::ok),
    };

    assert!(
        outcome.is_none_or(|changes| changes > before),
        "{token} is change {outcome:?} of {key}, after {before}"
    );
    let mut history = history.borrow_mut();
    history.see(key, outcome.unwrap_or(0));
    history.writes.get_mut(&token).unwrap().outcome = Some(outcome);
}

async fn repeat(client: &Client<Probe>) {
    let history = client.notes::<History>();
    let recent = Vec::from_iter(
        history.borrow().writes.iter().rev().filter(|it| it.1.is_once).take(8).map(|it| *it.0),
    );
    let Some(&token) = recent.get(client.below(8) as usize) else { return };
    let Write { key, also, .. } = history.borrow().writes[&token].clone();

    if let Ok(reply) = client.at(key).change(token, also).once(token.to_string()).await {
        let first = history.borrow_mut().writes.get_mut(&token).unwrap().outcome.replace(reply.clone().ok());
        assert!(first.is_none_or(|first| first == reply.ok()), "the repeat of {token} has another reply");
    }
}

async fn follow(client: &Client<Probe>, key: &'static str) {
    let history = client.notes::<History>();
    let after = history.borrow_mut().events.entry(key).or_default().len() as u64;
    let mut follower = client.entities::<Probe>().follow(key, Some(after)).await.unwrap();

    for _ in 0..100 {
        let Ok(Ok(event)) = tokio::time::timeout(Duration::from_millis(30), follower.next()).await else {
            return;
        };
        let mut history = history.borrow_mut();
        history.see(key, event.id as usize);
        let events = history.events.get_mut(key).unwrap();
        match events.get(event.id as usize - 1) {
            Some(token) => assert_eq!(*token, event.parse::<u64>().unwrap(), "event {} of {key}", event.id),
            None => events.push(event.parse().unwrap()),
        }
    }
}

pub(crate) async fn check_backup(client: &Client<Probe>) {
    if let Ok(rows) = client.backup().await {
        assert_eq!(
            rows.iter().filter_map(|(_, row)| row["cents"].as_i64()).sum::<i64>(),
            0,
            "the sum in a backup"
        );
    }
}

async fn step(client: Client<Probe>) {
    let key = client.pick(&KEYS);
    client.sleep(Duration::from_millis(client.below(200))).await;
    match client.below(100) {
        0..55 => write(&client, key).await,
        55..60 => repeat(&client).await,
        60..68 => follow(&client, key).await,
        68 => check_backup(&client).await,
        _ => {
            let before = client.notes::<History>().borrow_mut().see(key, 0);
            if let Ok(changes) = client.at(key).count().within(Duration::from_secs(3)).await {
                assert!(changes >= before, "a read of {key} shows {changes} changes, after {before}");
                client.notes::<History>().borrow_mut().see(key, changes);
            }
        }
    }
}

async fn check(client: Client<Probe>) {
    let history = client.notes::<History>().take();
    let mut places = BTreeMap::new();
    let mut sum = 0;

    // A timer that was set by a clock that ran ahead is late.
    for _ in 0..400 {
        (places, sum) = Default::default();
        for key in KEYS {
            let Probe { cents, tokens, .. } = client.at(key).show().await.unwrap();
            sum += cents;
            assert!(
                tokens.starts_with(history.events.get(key).unwrap_or(&Vec::new())),
                "the events of {key}"
            );
            assert!(tokens.len() >= history.seen.get(key).copied().unwrap_or(0), "{key} has lost changes");
            for (changes, token) in (1..).zip(tokens) {
                assert_eq!(places.insert(token, changes), None, "{token} has taken effect twice");
            }
        }
        let waits = |(token, write): (&u64, &Write)| {
            matches!(*write.also, [Also::Timer(_)])
                && places.contains_key(token)
                && !places.contains_key(&(token + 1))
        };
        if !history.writes.iter().any(waits) {
            break;
        }
        client.sleep(Duration::from_millis(TIMER_MS_MAX / 2)).await;
    }
    client.sleep(Duration::from_millis(500)).await;

    assert_eq!(sum, 0, "the sum of all accounts");
    assert!(places.len() >= 10, "a run with {} changes proves little", places.len());
    for (token, Write { also, outcome, .. }) in history.writes {
        let place = places.get(&token).copied();
        assert!(
            outcome.is_none_or(|outcome| outcome == place),
            "{token} was told {outcome:?}, and is {place:?}"
        );
        assert_eq!(
            places.contains_key(&(token + 1)),
            place.is_some() && !also.is_empty(),
            "{token}: {also:?}"
        );

        let has_rung = RUNG.with_borrow(|rung| rung.contains(&(token + 1)));
        assert_eq!(has_rung, place.is_some() && matches!(*also, [Also::Timer(_)]), "the effect of {token}");
    }
}

#[test]
fn a_repeated_run_shows_its_calls() {
    let rest = async |client: Client<Probe>| client.sleep(Duration::from_secs(1)).await;
    let check = async |client: Client<Probe>| {
        let _ = client.at("ann").count().await;
        panic!("the check fails");
    };
    let report = run_seed(host, 0, true, rest, check);

    assert_eq!(report.violations, ["the check fails"]);
    let has = |text: &str| report.text.iter().any(|line| line.contains(text));
    assert!(has("probes/ann count") && has("call 1 returns") && !has("key0"), "{:?}", report.text.last());
}

pub(crate) fn chosen(usual: std::ops::Range<u64>) -> std::ops::Range<u64> {
    let Ok(chosen) = std::env::var("ENTITY_SEEDS") else { return usual };
    let (first, end) = chosen.split_once("..").expect("ENTITY_SEEDS is a range");
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn seeds_pass_and_repeat() {
    ringwork_sim::workload::run_seeds(chosen(SEEDS), &|seed, is_readable| {
        let run = || {
            RUNG.take();
            run_seed(host, seed, is_readable, step, check)
        };
        let mut report = run();
        if report.violations.is_empty() && run().sum != report.sum {
            report.violations.push("a second run differs".to_owned());
        }
        report
    });
}

/// Each of these bugs once lost acknowledged writes after one flipped bit.
#[test]
fn seeds_find_trust_in_damaged_journals() {
    ringwork_sim::runs::quiet_planted_panics();
    for mutant in [Mutant::ReplayAcrossGap, Mutant::TrustCutJournal, Mutant::ForgetSyncedCommits] {
        plant(Some(mutant));
        let fails = |seed: &u64| {
            RUNG.take();
            let run = std::panic::catch_unwind(|| run_seed(host, *seed, false, step, check));
            !run.is_ok_and(|report| report.violations.is_empty())
        };
        // These are the seeds that damage disks.
        let found = chosen(13..80).filter(|seed| seed % 6 == 1).find(fails);
        println!("{mutant:?}: {found:?}");
        assert!(found.is_some(), "{mutant:?} is not found");
    }
}
