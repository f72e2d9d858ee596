//! Real processes whose methods crash, hang or are slow, with each kind of module.

use crate::nodes::{LEDGER, launch, run};
use ringwork_test_support::client::{Answer, ask};
use ringwork_test_support::cluster::{Cluster, launches};
use ringwork_test_support::node::{Launch, RunningNode};
use ringwork_test_support::wait::wait_until;
use serde_json::{Value, json};
use std::time::Duration;

const KINDS: [&str; 3] = ["entity", "actor", "items"];

fn faulty(launch: Launch) -> Launch {
    launch
        .variable("RUST_BACKTRACE", "1")
        .variable("LEDGER_VERSION", "faulty")
        .set(&["http.workers=2", "runtime.blocking_timeout=4s"])
}

fn try_step(node: &RunningNode, kind: &str, key: &str, step: &Value) -> Option<Answer> {
    ask(node.address, "POST", &format!("/{kind}/{key}/step"), &[], &json!({ "step": step }).to_string())
}

fn step(node: &RunningNode, kind: &str, key: &str, step: Value) -> Value {
    let mut answer = None;
    wait_until("a step is not refused", || {
        !answer.insert(try_step(node, kind, key, &step).unwrap()).is_refused()
    });
    let answer = answer.unwrap();
    assert_eq!(answer.status, 200, "{kind}: {answer:?}");
    answer.json()
}

fn listed(node: &RunningNode, command: &str, field: &str) -> Vec<Value> {
    let printed = run(node, &format!("{command} list --json")).unwrap_or_else(|_| "{}".to_owned());
    serde_json::from_str::<Value>(&printed).unwrap()[field].as_array().cloned().unwrap_or_default()
}

fn has_metric(node: &RunningNode, name: &str, labels: &str) -> bool {
    assert!(include_str!("../../config/monitoring/alerts.yml").contains(name));
    let metrics = node.ask("GET", "/metrics", "").body;
    metrics.lines().any(|line| line.starts_with(name) && line.contains(labels) && !line.ends_with(" 0"))
}

/// Three nodes, of which those that have ended are started again on request.
struct Managed {
    cluster: Cluster,
    restarts: usize,
}

impl Managed {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let launches = launches(directory.path(), 3, &["cluster.ring_size=9"]);
        let cluster =
            Cluster::of(launches.into_iter().map(|it| faulty(it.by(LEDGER.as_ref()))).collect(), directory);
        cluster.form();
        Self { cluster, restarts: 0 }
    }

    fn restart_ended(&mut self) {
        for number in 0..3 {
            if self.cluster.node_mut(number).wait_within(Duration::ZERO).is_some() {
                self.restarts += 1;
                self.cluster.forget(number);
                self.cluster.start_again(number);
            }
        }
    }

    fn wait_for_restarts(&mut self, restarts: usize) {
        wait_until("a node has ended", || {
            self.restart_ended();
            self.restarts >= restarts
        });
        self.cluster.wait_whole();
    }
}

/// The jobs of all kinds end one node each, and run when they are released.
fn jobs_are_set_aside(mistake: &str, cause: &str, job: fn(&str) -> Value) {
    let mut managed = Managed::start();
    for (number, kind) in KINDS.into_iter().enumerate() {
        // The node may end before it has answered.
        wait_until("the job is stored", || {
            try_step(managed.cluster.node(0), kind, "ann", &job(mistake)).is_none_or(|it| !it.is_refused())
        });
        managed.wait_for_restarts(number + 1);
    }

    let names_cause = |job: &Value| job["error"].as_str().unwrap().contains(cause);
    wait_until("all jobs are listed", || {
        managed.restart_ended();
        listed(managed.cluster.node(0), "outbox", "jobs").into_iter().filter(names_cause).count() == 3
    });
    for node in (0..3).map(|number| managed.cluster.node(number)) {
        KINDS.iter().for_each(|kind| drop(step(node, kind, "eve", json!("count"))));
        assert!(node.log().contains("is in quarantine") && node.log().contains("step"), "{}", node.log());
        assert!(has_metric(node, "ringwork_quarantined_calls", r#"module="actor""#));
    }
    assert!(run(managed.cluster.node(1), "doctor").unwrap_err().contains("in quarantine: step of items"));
    managed.restart_ended();
    assert_eq!(managed.restarts, 3);

    let Managed { mut cluster, .. } = managed;
    for number in 0..3 {
        cluster.stop(number);
        cluster.launches[number] = cluster.launches[number].clone().variable("LEDGER_CORRECTED", "1");
        cluster.start_again(number);
    }
    cluster.wait_whole();
    assert!(run(cluster.node(2), "quarantine release").unwrap().contains("released 3 calls"));
    for kind in KINDS {
        let counted = |key| step(cluster.node(0), kind, key, json!("look"))[0] != 0;
        wait_until("the job has run", || counted("ann") || counted("bob"));
    }
    assert!(listed(cluster.node(0), "quarantine", "calls").is_empty());
}

#[test]
fn a_message_that_overflows_is_set_aside() {
    jobs_are_set_aside("overflow", "by a stack overflow", |mistake| json!({ "send": ["bob", 1, mistake] }));
}

#[test]
fn a_timer_that_hangs_is_set_aside() {
    jobs_are_set_aside("spin", "by blocking a thread", |mistake| json!({ "timer": [300, mistake] }));
}

/// Sends a request for too much memory to each node until it is refused.
fn ended_nodes(managed: &mut Managed, kind: &str) -> usize {
    let before = managed.restarts;
    for node in 0..3 {
        wait_until("the request is refused with its reason", || {
            managed.restart_ended();
            let node = managed.cluster.node(node);
            let answer = match kind {
                "page" => ask(node.address, "GET", "/entity/ann/page?limit=99999999999999", &[], ""),
                _ => try_step(node, kind, "ann", &json!("allocate")),
            };
            answer.is_some_and(|it| it.status == 503 && it.json()["code"] == "quarantined")
        });
    }

    wait_until("all nodes run again", || {
        managed.restart_ended();
        let is_ready = |node| ask(managed.cluster.node(node).address, "GET", "/health/ready", &[], "");
        managed.restarts > before && (0..3).all(|node| is_ready(node).is_some_and(|it| it.status == 200))
    });
    managed.cluster.wait_whole();
    let ended = managed.restarts - before;
    if ended > 1 {
        wait_until("it is released", || {
            let _ = run(managed.cluster.node(0), "quarantine release");
            (0..3).all(|node| listed(managed.cluster.node(node), "quarantine", "calls").is_empty())
        });
    }
    ended
}

#[test]
fn a_request_ends_one_node() {
    let mut managed = Managed::start();
    (0..40).for_each(|key| drop(step(managed.cluster.node(0), "lines", &key.to_string(), json!("count"))));
    for kind in ["page", "everywhere", "atomic", "lines", "ranking"].into_iter().chain(KINDS) {
        // On a busy machine the first replica may be late. Without the rule, each try would end several nodes.
        let tries = if ["page", "entity", "actor", "atomic"].contains(&kind) { 1 } else { 4 };
        assert!((0..tries).any(|_| ended_nodes(&mut managed, kind) == 1), "{kind}");
    }
    assert_eq!(managed.cluster.ask(0, "GET", "/entity/ann/page?limit=5", "").body, "5");
}

#[test]
fn a_single_node_remembers() {
    let directory = tempfile::tempdir().unwrap();
    let launch = faulty(launch(directory.path()));
    for (key, mistake) in [("a", json!("exit")), ("b", json!({ "hook": [1, "overflow"] }))] {
        let mut node = launch.attempt().unwrap();
        try_step(&node, "entity", key, &mistake);
        assert!(node.wait().is_some());
    }

    let node = launch.attempt().unwrap();
    let calls = listed(&node, "quarantine", "calls");
    assert_eq!(Vec::from_iter(calls.iter().map(|call| &call["method"])), ["step", "hook"]);
    assert!(try_step(&node, "entity", "a", &json!("exit")).unwrap().body.contains("a call of exit"));

    assert_eq!(calls[0]["refused"], "this call");

    assert!(run(&node, "quarantine release 0123").unwrap_err().contains("no call with the id"));
    run(&node, &format!("quarantine release {}", calls[0]["id"].as_str().unwrap())).unwrap();
    assert_eq!(listed(&node, "quarantine", "calls"), calls[1..]);
}

#[test]
fn an_answer_ends_a_node_once() {
    let directory = tempfile::tempdir().unwrap();
    let launch = faulty(launch(directory.path()));
    let mut node = launch.attempt().unwrap();
    step(&node, "entity", "unanswerable", json!({ "quote": 0 }));
    assert!(node.wait().is_some());

    let node = launch.attempt().unwrap();
    wait_until("the effect is refused", || {
        listed(&node, "outbox", "jobs").iter().any(|job| job["attempts"].as_u64() > Some(2))
    });
    assert!(run(&node, "doctor").unwrap_or_else(|problems| problems).contains("failing, such as"));
}

#[test]
fn a_kill_blames_only_for_memory() {
    let directory = tempfile::tempdir().unwrap();
    let launch = faulty(launch(directory.path())).set(&["runtime.blocking_timeout=1h"]);
    for (mistake, signal) in [("spin", "KILL"), ("spin", "ABRT"), ("grow", "KILL")] {
        let mut node = launch.attempt().unwrap();
        assert!(listed(&node, "quarantine", "calls").is_empty());
        step(&node, "entity", mistake, json!({ "timer": [200, mistake] }));
        node.ask("GET", "/ping", "");

        // Every second connection would go to the worker that hangs.
        std::thread::sleep(Duration::from_millis(1500));
        wait_until("the node is not ready", || node.ask("GET", "/health/ready", "").status == 503);
        for _ in 0..4 {
            assert!(run(&node, "doctor").unwrap_err().contains("has blocked a thread of node"));
        }
        wait_until("it has grown", || mistake != "grow" || launch.data().join("quarantine").exists());
        node.signal(signal);
        assert!(node.wait().is_some());

        let corrected = launch.clone().variable("LEDGER_CORRECTED", "1").attempt().unwrap();
        if mistake == "spin" {
            wait_until("the timer has run", || shown_timers(&corrected, mistake) == json!([]));
        }
        corrected.stop();
    }

    let node = launch.attempt().unwrap();
    let calls = listed(&node, "quarantine", "calls");
    assert!(calls.len() == 1 && calls[0]["until_ms"].is_u64() && calls[0]["key"] == "grow", "{calls:?}");
}

fn shown_timers(node: &RunningNode, key: &str) -> Value {
    crate::nodes::shown(node, "entity", key)["timers"].take()
}

#[test]
fn backlogs_hold_no_other_key_up() {
    let directory = tempfile::tempdir().unwrap();
    let launch = faulty(launch(directory.path())).set(&["cluster.ring_size=8"]);
    let node = launch.attempt().unwrap();
    for kind in KINDS {
        (0..4).for_each(|_| drop(step(&node, kind, "ann", json!({ "hook": [800, "look"] }))));
        step(&node, kind, "ann", json!({ "send": ["slow", 200, { "block": 60 }] }));

        for key in (0..8).map(|number| number.to_string()) {
            step(&node, kind, &key, json!({ "timer": [0, { "send": [key, 1, "count"] }] }));
            wait_until("the message has arrived", || step(&node, kind, &key, json!("look"))[0] == 1);
        }
        // So the others have not waited for the slow messages, nor for the end of any effect.
        assert!(step(&node, kind, "slow", json!("look"))[0].as_u64() < Some(200), "{kind}");
        wait_until("doctor shows it", || {
            run(&node, "doctor").unwrap().contains(&format!("is of {kind} \"ann\""))
        });
    }
    assert!(has_metric(&node, "ringwork_outbox_oldest_due_seconds", ""));
}

#[test]
fn one_replica_works_off_a_backlog() {
    let managed = Managed::start();
    step(managed.cluster.node(0), "items", "ann", json!({ "send": ["slow", 8, { "block": 1500 }] }));
    wait_until("they have run", || {
        try_step(managed.cluster.node(0), "items", "slow", &json!("look"))
            .is_some_and(|it| it.status == 200 && it.json()[0].as_u64() >= Some(8))
    });
    let has_tried = |node: &usize| {
        let metrics = managed.cluster.ask(*node, "GET", "/metrics", "").body;
        let attempts = metrics.lines().find_map(|line| line.strip_prefix("ringwork_outbox_attempts_total "));
        attempts.unwrap().parse::<u32>().unwrap() >= 6
    };
    assert!((0..3).any(|node| has_tried(&node)), "the others have only filled its gaps");
}

#[test]
fn effects_answer() {
    let directory = tempfile::tempdir().unwrap();
    let node = faulty(launch(directory.path())).attempt().unwrap();
    // The last one outlasts the usual time limit, and a claim.
    let quotes = [(5, 5), (0, "no price".len()), (17_000, 17_000)];
    let cases = || {
        KINDS.into_iter().flat_map(|kind| quotes.map(|(ms, note)| (kind, format!("{kind}-{ms}"), ms, note)))
    };

    cases().for_each(|(kind, key, ms, _)| drop(step(&node, kind, &key, json!({ "quote": ms }))));
    for (kind, key, _, note) in cases() {
        wait_until("the answer has arrived", || step(&node, kind, &key, json!("look")) == json!([1, note]));
    }
    assert!(listed(&node, "outbox", "jobs").is_empty());
    let attempts = node.ask("GET", "/metrics", "").body;
    assert!(
        attempts.contains("ringwork_outbox_attempts_total 21\n"),
        "four for the quotes, three for answers"
    );
}
