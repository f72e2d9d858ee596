//! Real processes: the routes of indexes, and collections for operators.

use crate::nodes::{launch, run, shown};
use ringwork_test_support::node::{Launch, RunningNode};
use ringwork_test_support::wait::wait_until;
use serde_json::{Value, json};

fn post(node: &RunningNode, path: &str, body: Value) -> Value {
    let answer = node.ask("POST", path, &body.to_string());
    assert_eq!(answer.status, 200, "{path}: {}", answer.body);
    answer.json()
}

fn keys(node: &RunningNode, path: &str) -> String {
    wait_until("the index is built", || node.ask("GET", path, "").status != 503);
    let page = node.ask("GET", path, "").json();
    String::from_iter(page["entries"].as_array().unwrap().iter().map(|entry| entry["key"].as_str().unwrap()))
}

#[test]
fn the_shop_lists_open_orders() {
    let directory = tempfile::tempdir().unwrap();
    let node = launch(directory.path()).by(env!("CARGO_BIN_EXE_shop").as_ref()).attempt().unwrap();
    post(&node, "/stock/tea/add", json!({ "count": 9 }));
    for (order, user) in [("a", "ann"), ("b", "7"), ("c", "anna"), ("d", "ann"), ("e", "ann")] {
        post(&node, &format!("/orders/{order}/place"), json!({ "user": user, "item": "tea", "count": 1 }));
    }
    post(&node, "/orders/d/cancel", json!({}));

    assert_eq!(keys(&node, "/orders/open"), "baec");
    let next = node.ask("GET", "/orders/open?limit=2", "").json()["next"].take();
    for (query, found) in [
        ("equal=ann&reverse=true", "ea"),
        ("equal=7", "b"),
        ("starts_with=ann", "aec"),
        ("from=ann&below=anna", "ae"),
        ("equal=ann&below=5", ""),
        (&format!("after={}", next.as_str().unwrap()), "ec"),
    ] {
        assert_eq!(keys(&node, &format!("/orders/open?{query}")), found, "{query}");
    }
    for query in
        ["equal=a&from=x", "equal=a&starts_with=1", "equal=a&equal=1&from=1", "after=x", "limit=1001", "to=1"]
    {
        assert_eq!(node.ask("GET", &format!("/orders/open?{query}"), "").status, 400, "{query}");
    }

    assert!(node.ask("GET", "/openapi.json", "").json()["paths"]["/orders/open"]["get"].is_object());
    assert_eq!(keys(&node, "/orders/history?equal=ann&reverse=true"), "eda");
}

#[test]
fn operators_page_and_repair() {
    let directory = tempfile::tempdir().unwrap();
    let node = launch(directory.path()).attempt().unwrap();
    post(&node, "/lists/small/fill", json!({ "count": 400 }));
    post(&node, "/lists/large/fill", json!({ "count": 1500 }));
    post(&node, "/notes/mimic/put", json!({ "text": "<rows of log 0 1 0 1 99999999 1>" }));
    post(&node, "/notes/mimic/put", json!({ "text": "<rows of log 0 1 0 2 99999999 1>" }));

    let largest = || {
        Vec::from_iter(
            node.ask("GET", "/admin/backup/entities/largest", "")
                .json()
                .as_array()
                .unwrap()
                .iter()
                .map(|it| it["key"].clone()),
        )
    };
    assert_eq!(largest(), ["large", "small"]);
    assert_eq!(shown(&node, "notes", "mimic")["collections"], json!([]));
    let lines = run(&node, "entities show lists large map").unwrap();
    assert!(lines.lines().map(|line| line.split(' ').next().unwrap().parse::<u64>().unwrap()).eq(0..1500));
    assert!(run(&node, "entities show lists large nap").unwrap_err().contains(r#"["log", "map"]"#));

    // The log grows between `show` and `set`.
    let log = shown(&node, "lists", "large")["state"]["log"].take();
    post(&node, "/lists/large/append", json!({ "text": "last" }));
    let state = json!({ "state": { "log": log, "map": { "5": "five" } } });
    post(&node, "/admin/restore/entities/set?entity=lists&key=large", state.clone());
    assert_eq!(
        node.ask("POST", "/admin/restore/entities/set?entity=lists&key=small", &state.to_string()).status,
        400
    );
    assert_eq!(shown(&node, "lists", "large")["collections"][0]["elements"], 1501);
    assert_eq!(run(&node, "entities show lists large log --reverse --limit 1").unwrap(), "1500  \"last\"\n");
    assert_eq!(run(&node, "entities show lists large map").unwrap(), "5  \"five\"\n");

    assert_eq!(
        node.ask("POST", "/admin/restore/entities/delete?entity=lists&key=small", r#"{"a": 1}"#).status,
        400
    );
    run(&node, "entities delete lists large --yes").unwrap();
    assert_eq!(largest(), ["small"]);
}

#[test]
fn a_restore_builds_indexes() {
    let [directory, second, third] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let backups = directory.path().join("backups").display().to_string();
    let first = launch(directory.path()).attempt().unwrap();
    post(&first, "/notes/a/put", json!({ "text": "0" }));
    run(&first, &format!("backup {backups}")).unwrap();
    post(&first, "/lists/a/fill", json!({ "count": 300 }));
    [("a", "2"), ("b", "1")]
        .iter()
        .for_each(|(key, text)| _ = post(&first, &format!("/notes/{key}/put"), json!({ "text": text })));
    run(&first, &format!("backup {backups}")).unwrap();

    let mut taken = Vec::from_iter(
        std::fs::read_dir(&backups).unwrap().map(|it| it.unwrap().path().join("manifest.json")),
    );
    taken.sort();
    let manifests =
        taken.iter().flat_map(std::fs::read).map(|json| serde_json::from_slice::<Value>(&json).unwrap());
    assert_eq!(Vec::from_iter(manifests.map(|it| it["backup"]["format"].clone())), [1, 2]);

    let restored = |launch: Launch| {
        let node = launch.set(&["cluster.ring_size=12"]).attempt().unwrap();
        assert_eq!(keys(&node, "/notes/by_start"), "");
        run(&node, &format!("restore {backups}")).unwrap();
        node
    };
    let second = restored(launch(second.path()));
    assert_eq!(keys(&second, "/notes/by_start"), "ba");
    assert!(run(&second, "entities status").unwrap().contains("index by_start of notes: ready"));
    assert_eq!(
        run(&second, "entities show lists a log").unwrap(),
        run(&first, "entities show lists a log").unwrap()
    );

    let faulty = restored(launch(third.path()).variable("LEDGER_BUG", "KeepIndexesInRestore"));
    assert_eq!(keys(&faulty, "/notes/by_start"), "");
    run(&faulty, "entities reindex notes").unwrap();
    assert_eq!(keys(&faulty, "/notes/by_start"), "ba");
}
