//! Real nodes go from the first version of `tickets` to the second one.

use crate::nodes::{LEDGER, launch, run, shown};
use crate::tickets::TICK_MS;
use ringwork_test_support::client::{Answer, ask};
use ringwork_test_support::cluster::{Cluster, launches};
use ringwork_test_support::node::RunningNode;
use ringwork_test_support::wait::wait_until;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use tempfile::TempDir;

pub(crate) const FIRST: &str = "first-tickets";
pub(crate) const SECOND: &str = "second-tickets";

fn start(directory: &TempDir, version: &'static str) -> RunningNode {
    launch(directory.path()).variable("LEDGER_VERSION", version).attempt().unwrap()
}

pub(crate) fn first_node() -> (TempDir, RunningNode) {
    let directory = tempfile::tempdir().unwrap();
    let node = start(&directory, FIRST);
    (directory, node)
}

fn deploy(directory: &TempDir, node: RunningNode) -> RunningNode {
    node.stop();
    start(directory, SECOND)
}

#[track_caller]
fn succeeded(answer: Answer) -> Value {
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.json()
}

#[track_caller]
pub(crate) fn post(node: &RunningNode, path: &str, arguments: Value) -> Value {
    succeeded(node.ask("POST", path, &arguments.to_string()))
}

#[track_caller]
fn get(node: &RunningNode, path: &str) -> Value {
    succeeded(node.ask("GET", path, ""))
}

fn query(node: &RunningNode, path: &str) -> Value {
    wait_until("the index is built", || node.ask("GET", path, "").status == 200);
    get(node, path)
}

fn doctor(node: &RunningNode) -> String {
    run(node, "doctor").unwrap_or_else(|problems| problems)
}

pub(crate) fn wait_for_run(node: &RunningNode, key: &str, state: &str) {
    wait_until(state, || shown(node, "shows", key)["runs"][0]["state"] == state);
}

pub(crate) fn lines_of(file: &Path) -> Vec<String> {
    std::fs::read_to_string(file).unwrap_or_default().lines().map(str::to_owned).collect()
}

fn invite(node: &RunningNode, name: &str, seat: &str) {
    post(node, "/shows/a/invite", json!({ "name": name, "guest": { "seat": seat, "phone": "555-0100" } }));
}

#[test]
fn results_and_kept_replies_keep_their_value_or_name_both_types() {
    let (directory, node) = first_node();
    let set_price = |node: &RunningNode| {
        ask(node.address, "POST", "/shows/a/set_price", &[("idempotency-key", "k")], r#"{"cents": 1999}"#)
            .unwrap()
    };
    assert_eq!(succeeded(set_price(&node)), 1999);
    for (key, cents) in [("a", 5000), ("huge", u64::MAX)] {
        post(&node, &format!("/shows/{key}/buy"), json!({ "cents": cents }));
        wait_for_run(&node, key, "waiting");
    }

    let node = deploy(&directory, node);
    post(&node, "/shows/a/pay", json!({}));
    wait_until("the charge", || !get(&node, "/shows/a/charged").is_null());
    assert_eq!([get(&node, "/shows/a/charged"), succeeded(set_price(&node))], [json!("5000"), json!(1999)]);

    post(&node, "/shows/huge/pay", json!({}));
    wait_for_run(&node, "huge", "stuck");
    assert!(run(&node, "entities show shows huge").unwrap().contains("stored as u64, and is read as i64"));
}

#[test]
fn an_index_is_rebuilt_when_its_alias_changes() {
    let (directory, node) = first_node();
    post(&node, "/seats/a/set_price", json!({ "cents": 5000 }));
    let before = query(&node, "/seats/by_price?equal=5000");
    assert_eq!(before["entries"], json!([{ "key": "a", "term": 5000 }]));

    assert_eq!(query(&deploy(&directory, node), "/seats/by_price?equal=5000"), before);
}

#[test]
fn a_method_gets_what_serde_reads_from_the_request() {
    let (_directory, node) = first_node();

    // A query takes a request through the router, and its absence past it.
    for path in ["/shows/a/patch", "/shows/a/patch?timeout=30000"] {
        assert_eq!(post(&node, path, json!({ "patch": { "password": "secret" } })), "None secret");
        assert_eq!(post(&node, path, json!({ "patch": { "note": null } })), "Some(None) ");
    }
    assert_eq!(get(&node, "/shows/a/preview?patch=%7B%22password%22:%22secret%22%7D"), "None secret");
}

#[test]
fn a_conversion_reads_more_than_a_call_may() {
    let (directory, node) = first_node();
    post(&node, "/tills/large/ring", json!({ "count": 10_001 }));
    post(&node, "/tills/small/ring", json!({ "count": 1 }));

    let node = deploy(&directory, node);
    assert_eq!([get(&node, "/tills/large/last"), get(&node, "/tills/small/last")], ["10000", "0"]);
    wait_until("the costly conversion is stored", || shown(&node, "tills", "large")["version"] == 2);
    assert_eq!(shown(&node, "tills", "small")["version"], 1);

    assert_eq!(run(&node, "entities migrate tills").unwrap(), "tills, version 2: all keys are converted\n");
    assert_eq!(shown(&node, "tills", "small")["version"], 2);
    run(&node, "entities migrate seats").unwrap();

    node.stop();
    let node = start(&directory, FIRST);
    wait_until("doctor sees the rollback", || {
        doctor(&node).contains("has a later version than this program")
    });
}

#[test]
fn one_key_does_not_stop_an_index() {
    let (directory, node) = first_node();
    post(&node, "/tills/good/ring", json!({ "count": 1 }));
    for number in 0..=100 {
        post(&node, &format!("/tills/bad{number}/ring"), json!({ "count": 13 }));
    }

    let node = deploy(&directory, node);
    wait_until("too many are refused", || {
        node.ask("GET", "/tills/by_length", "").body.contains("more than 100 keys")
    });
    for number in 1..=100 {
        succeeded(node.ask(
            "POST",
            &format!("/admin/restore/entities/delete?entity=tills&key=bad{number}"),
            "",
        ));
    }

    let page = query(&node, "/tills/by_length");
    assert_eq!(page["entries"], json!([{ "key": "good", "term": 1 }]));
    assert_eq!([&page["incomplete"], &page["unindexed"]], [&json!(true), &json!(["bad0"])]);
    wait_until("doctor names it", || doctor(&node).contains(r#"tills "bad0" may be missing in queries"#));

    run(&node, r#"entities set tills bad0 {"receipts":[]} --yes"#).unwrap();
    let page = query(&node, "/tills/by_length");
    assert_eq!([&page["entries"][0]["key"], &page["unindexed"]], [&json!("bad0"), &Value::Null]);
}

#[test]
fn code_and_operators_remove_and_replace_unreadable_elements() {
    let (directory, node) = first_node();
    ["ann", "bob", "cid", "dan"].into_iter().for_each(|name| invite(&node, name, "Balcony"));

    let node = deploy(&directory, node);
    post(&node, "/shows/a/close_balcony", json!({}));
    assert_eq!(post(&node, "/shows/a/admit", json!({})), "Stalls");
    let failed = node.ask("POST", "/shows/a/admit", "");
    assert!(failed.status == 500 && failed.body.contains("2: unknown variant `Balcony`"), "{failed:?}");
    assert!(run(&node, "entities migrate shows").unwrap_err().contains("unknown variant `Balcony`"));

    for (line, why) in [
        ("delete-element shows a queue 2", "add --yes"),
        ("delete-element shows a queue 3 --yes", "only its first element"),
        ("delete-element shows a guests ann --yes", "does not have it"),
        (r#"set-element shows a queue 3 "Balcony" --yes"#, "unknown variant"),
    ] {
        let error = run(&node, &format!("entities {line}")).unwrap_err();
        assert!(error.contains(why), "{error}");
    }
    for line in [
        "delete-element shows a queue 2",
        r#"set-element shows a queue 3 "Stalls""#,
        "delete-element shows a guests cid",
        r#"set-element shows a guests dan {"seat":"Stalls"}"#,
    ] {
        assert!(run(&node, &format!("entities {line} --yes")).unwrap().contains("Balcony"));
    }

    run(&node, "entities migrate shows").unwrap();
    assert_eq!(run(&node, "entities show shows a queue").unwrap(), "3  \"Stalls\"\n");
    assert_eq!(run(&node, "entities show shows a guests").unwrap().lines().count(), 2);
}

#[test]
fn a_higher_version_drops_the_fields_of_elements() {
    let (directory, node) = first_node();
    (0..100).for_each(|number| invite(&node, &number.to_string(), "Stalls"));

    let node = deploy(&directory, node);
    let guests = || run(&node, "entities show shows a guests").unwrap();
    assert_eq!(guests().matches("555-0100").count(), 100);

    post(&node, "/shows/a/pay", json!({}));
    wait_until("the phone numbers are gone", || !guests().contains("555-0100"));
    assert_eq!(guests().lines().count(), 100);
}

#[test]
fn a_rolling_deploy_repeats_no_step_and_no_effect() {
    const KEYS: usize = 30;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("work");
    let launches = launches(directory.path(), 3, &["cluster.ring_size=8", "http.request_timeout=40s"]);
    let launches = launches.into_iter().map(|it| it.by(LEDGER.as_ref()).variable("LEDGER_VERSION", FIRST));
    let mut cluster = Cluster::of(launches.collect(), directory);
    cluster.form();

    let mut keys = 0..0;
    let mut begin_work = |node: &RunningNode| {
        keys = keys.end..keys.end + KEYS;
        for key in keys.clone() {
            post(
                node,
                &format!("/shows/{key}/print"),
                json!({ "work": { "file": file, "name": key.to_string(), "ms": 4000 } }),
            );
        }
        wait_until("the work has begun", || lines_of(&file).len() >= 2 * keys.end);
    };
    for number in 0..3 {
        begin_work(cluster.node(number));
        cluster.stop(number);

        // The first node with the new version takes all groups over.
        if number == 0 {
            begin_work(cluster.node(1));
        }
        cluster.launches[number] = cluster.launches[number].clone().variable("LEDGER_VERSION", SECOND);
        cluster.start_again(number);
        run(cluster.node(number), "wait safe").unwrap();
        wait_until("doctor knows how far it is", || {
            doctor(cluster.node(0)).contains("finish the deploy") == (number < 2)
        });
    }

    let has_ended = |key| !get(cluster.node(0), &format!("/shows/{key}/charged")).is_null();
    wait_until("all runs have ended", || (0..keys.end).all(has_ended));
    let begun = lines_of(&file);
    assert_eq!([begun.len(), BTreeSet::from_iter(&begun).len()], [2 * keys.end; 2]);
}

#[test]
fn a_stop_waits_only_for_its_grace_period() {
    for (work_ms, grace_period, attempts) in [(1500, "30s", 1), (9000, "1s", 2)] {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("work");
        let launch = launch(directory.path()).set(&[&format!("http.shutdown_timeout={grace_period}")]);
        let node = launch.variable("LEDGER_VERSION", FIRST).attempt().unwrap();
        post(&node, "/shows/a/print", json!({ "work": { "file": file, "name": "a", "ms": work_ms } }));
        wait_until("the work has begun", || lines_of(&file).len() == 2);

        let node = deploy(&directory, node);
        wait_until("it ends or begins again", || {
            lines_of(&file).len() == 4 || get(&node, "/shows/a/charged") == "a"
        });
        assert_eq!(lines_of(&file).len(), 2 * attempts);
    }
}

#[test]
fn setting_a_schedule_again_loses_no_tick() {
    let (_directory, node) = first_node();
    let ticks = || serde_json::from_value::<Vec<(u64, u64)>>(get(&node, "/shows/a/ticks")).unwrap();
    std::thread::scope(|scope| {
        let counting = std::sync::Arc::new(scope.spawn(|| wait_until("20 ticks", || ticks().len() >= 20)));
        for counting in vec![counting; 4] {
            let node = &node;
            scope.spawn(move || {
                while !counting.is_finished() {
                    post(node, "/shows/a/visit", json!({}));
                }
            });
        }
    });

    // However late a tick is, it has a call or is reported as missed.
    for pair in ticks().windows(2) {
        let (now_ms, missed) = pair[1];
        assert_eq!(now_ms / TICK_MS - pair[0].0 / TICK_MS, 1 + missed, "{pair:?}");
    }
}

#[test]
fn an_operator_is_told_before_a_key_outgrows_a_limit() {
    let (_directory, node) = first_node();
    let has_metric = |line: &str| node.ask("GET", "/metrics", "").body.lines().any(|found| found == line);
    post(&node, "/shows/gala/decorate", json!({ "bytes": 700_000 }));
    assert!(!doctor(&node).contains("gala"));

    post(&node, "/shows/gala/decorate", json!({ "bytes": 200_000 }));
    assert!(doctor(&node).contains(r#"shows "gala" is near a limit"#));
    wait_until("the metric", || has_metric("ringwork_entity_keys_near_limit 1"));
    wait_until("the log", || {
        node.log().lines().any(|line| line.contains("near a limit") && line.contains("gala"))
    });

    assert_eq!(node.ask("POST", "/shows/gala/decorate", r#"{"bytes": 200000}"#).status, 400);
    assert!(doctor(&node).contains(r#"shows "gala" has outgrown a limit"#));
    wait_until("the metric", || has_metric("ringwork_entity_keys_beyond_limit 1"));

    run(&node, "entities delete shows gala --yes").unwrap();
    assert!(!doctor(&node).contains("gala"));
}
