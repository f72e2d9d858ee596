//! Data directories written by earlier releases (tests/process/stored). The current program must serve all their data
//! and accept new writes. scripts/stored-sample.py creates a sample and the list of its expected contents.

use super::harness::{Cluster, launches};
use crate::modules::example;
use crate::node::{Answer, Launch, RunningNode, ask, waited_for};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The released commits. The samples of the second one also have documents, users, and items of the example `notes`.
const FIRST: &str = "53a7b6e";
const SECOND: &str = "fb13881";
/// The settings that the samples were created with, plus a tombstone retention that outlasts the samples.
const SETTINGS: [&str; 3] = ["cluster.ring_size=8", "kv.delete_mode=keep", "kv.tombstone_keep=3650d"];

fn sample(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/process/stored").join(name)
}

fn program_for(release: &str) -> PathBuf {
    if release == FIRST { env!("CARGO_BIN_EXE_ringwork").into() } else { example("notes") }
}

/// Unpacks a sample and returns its expected contents.
fn unpack(name: &str, into: &Path) -> Value {
    let packed = sample(name).with_extension("tar.gz");
    let unpacked = Command::new("tar").arg("-xzf").arg(packed).arg("-C").arg(into).status().unwrap();
    assert!(unpacked.success());
    serde_json::from_slice(&std::fs::read(sample(name).with_extension("json")).unwrap()).unwrap()
}

fn entries<'a>(list: &'a Value, what: &str) -> impl Iterator<Item = (&'a String, &'a Value)> {
    let entries = list[what].as_object().unwrap();
    assert!(!entries.is_empty());
    entries.iter()
}

/// Whether `now` matches `before`. JSON objects in `now` may have additional fields.
fn says_as_much(now: &Value, before: &Value) -> bool {
    match before {
        Value::Object(before) => before.iter().all(|(name, value)| says_as_much(&now[name], value)),
        Value::Array(before) => now.as_array().is_some_and(|now| {
            now.len() == before.len() && now.iter().zip(before).all(|(now, before)| says_as_much(now, before))
        }),
        _ => now == before,
    }
}

fn get(node: SocketAddr, path: &str) -> Answer {
    ask(node, "GET", path, &[], "").unwrap_or_else(|| panic!("{node} does not answer GET {path}"))
}

/// The values of an object, with siblings in the order of their bytes.
fn values(node: SocketAddr, path: &str) -> Vec<String> {
    let answer = get(node, path);
    match answer.status {
        200 => vec![answer.body],
        300 => {
            let tags = answer.body.split_whitespace().skip(1);
            let mut values: Vec<String> =
                tags.map(|tag| get(node, &format!("{path}?vtag={tag}")).body).collect();
            values.sort();
            values
        }
        404 => Vec::new(),
        _ => panic!("{path}: {} {}", answer.status, answer.body),
    }
}

/// Lists the differences between a node's responses and the expected contents.
fn missing(node: SocketAddr, list: &Value) -> Vec<String> {
    let mut missing = Vec::new();
    let mut compare = |what: &str, now: Value, before: &Value| {
        if !says_as_much(&now, before) {
            missing.push(format!("{what}: {now} in place of {before}"));
        }
    };
    for (user, log) in entries(list, "chat") {
        let now = get(node, &format!("/chat/users/{user}/messages?limit=1000"));
        compare(user, now.json()["messages"].clone(), log);
    }
    compare("users", get(node, "/chat/users").json()["users"].clone(), &list["users"]);
    for object in list["objects"].as_array().unwrap() {
        let path = object["path"].as_str().unwrap();
        let now = values(node, path);
        match object["repeated"].as_str() {
            Some(piece) => {
                let whole = piece.repeat(usize::try_from(object["times"].as_u64().unwrap()).unwrap());
                compare(path, (now == [whole]).into(), &true.into());
            }
            None => compare(path, now.into(), &object["values"]),
        }
        let head = get(node, path).head;
        if object["deleted"] == true {
            compare(path, head.contains("x-riak-deleted: true").into(), &true.into());
        }
        for (name, value) in object["headers"].as_object().into_iter().flatten() {
            let line = format!("{name}: {}", value.as_str().unwrap()).to_lowercase();
            compare(&format!("{path}, {line}"), head.contains(&line).into(), &true.into());
        }
    }
    for query in ["age_int/7", "name_bin/p/z"] {
        let found = get(node, &format!("/buckets/fruit/index/{query}"));
        compare(query, found.body.into(), &r#"{"keys":["described"]}"#.into());
    }
    for (path, sum) in entries(list, "counters") {
        compare(path, get(node, path).body.into(), sum);
    }
    for (path, answer) in entries(list, "json") {
        compare(path, get(node, path).json(), answer);
    }
    missing
}

fn check_found(node: SocketAddr, list: &Value) {
    // Retry, because reads are briefly degraded while replicas move into place.
    let mut lacks = Vec::new();
    let found = waited_for(|| {
        lacks = missing(node, list);
        lacks.is_empty()
    });
    assert!(found.is_ok(), "{node} does not serve all that was stored:\n{}", lacks.join("\n"));
}

/// Checks that cursors, ids, idempotency keys and causal contexts from the earlier release still work.
fn check_goes_on(node: SocketAddr, list: &Value) {
    let cursor = &list["cursor"];
    let (user, after) = (cursor["user"].as_str().unwrap(), cursor["after"].as_str().unwrap());
    let page = get(node, &format!("/chat/users/{user}/messages?after={after}")).json();
    let texts: Vec<Value> =
        page["messages"].as_array().unwrap().iter().map(|each| each["text"].clone()).collect();
    assert_eq!(Value::from(texts), cursor["texts"], "behind a cursor of before");

    for sent in list["keyed"].as_array().unwrap() {
        let path = format!("/chat/users/{}/messages", sent["user"].as_str().unwrap());
        let body = format!(r#"{{"text": {}, "from": "bob"}}"#, sent["text"]);
        let key = [("idempotency-key", sent["key"].as_str().unwrap())];
        let again = ask(node, "POST", &path, &key, &body).unwrap();
        assert_eq!((again.status, &again.json()["id"]), (201, &sent["id"]), "sent again: {}", again.body);
    }

    let siblings = "/types/carts/buckets/b/keys/siblings";
    let known = list["objects"].as_array().unwrap().iter().find(|object| object["path"] == siblings).unwrap();
    assert_eq!(known["values"].as_array().unwrap().len(), 3);
    let context = known["context"].as_str().unwrap();
    let put = ask(node, "PUT", siblings, &[("x-riak-vclock", context)], "one of them").unwrap();
    assert_eq!(put.status, 204, "{}", put.body);
    assert_eq!(values(node, siblings), ["one of them"], "all that the context had seen is replaced");

    if list["json"]["/notes/ann/milk"].is_object() {
        assert_eq!(ask(node, "PUT", "/notes/ann/milk", &[], "more").unwrap().json()["edits"], 3);
        let update = r#"[{"id": "updated", "sold_i": {"inc": 1}}]"#;
        assert_eq!(ask(node, "POST", "/solr/books/update?commit=true", &[], update).unwrap().status, 200);
        assert_eq!(get(node, "/solr/books/select?q=id:updated").json()["response"]["docs"][0]["sold_i"], 43);
    }
}

#[test]
fn all_data_of_a_gracefully_stopped_node_is_served() {
    [FIRST, SECOND].into_iter().for_each(check_node);
}

fn check_node(release: &str) {
    let directory = tempfile::tempdir().unwrap();
    let list = unpack(&format!("{release}-alone"), directory.path());
    let data = directory.path().join("n1");
    let launch = Launch::new(&data).by(&program_for(release)).named("n1").set(&SETTINGS);
    let start = || launch.attempt().unwrap_or_else(|(code, said)| panic!("no start: {code:?}\n{said}"));
    let node = start();
    check_found(node.address, &list);
    let boot = node.ask("GET", "/admin/status", "").json()["boot"].as_u64().unwrap();
    assert!(boot > list["boot"].as_u64().unwrap(), "a boot number is never given twice");
    check_goes_on(node.address, &list);
    node.stop();
    // The node also reads back its own writes after a restart.
    let node: RunningNode = start();
    assert_eq!(values(node.address, "/types/carts/buckets/b/keys/siblings"), ["one of them"]);
    node.stop();
}

#[test]
fn all_data_of_a_cluster_killed_with_hints_and_a_running_transfer_is_served() {
    [FIRST, SECOND].into_iter().for_each(check_cluster);
}

fn check_cluster(release: &str) {
    let directory = tempfile::tempdir().unwrap();
    let list = unpack(&format!("{release}-cluster"), directory.path());
    // The nodes have new addresses and find each other through their seeds.
    let nodes =
        launches(directory.path(), 3, &SETTINGS).into_iter().map(|launch| launch.by(&program_for(release)));
    let cluster = Cluster::of(nodes.collect(), directory);
    cluster.wait_settled();
    for number in 0..3 {
        check_found(cluster.address(number), &list);
    }
    let aliases = &list["aliases"];
    let user = aliases["user"].as_str().unwrap();
    for id in aliases["ids"].as_array().unwrap() {
        let path = format!("/chat/users/{user}/messages?after={}", id.as_str().unwrap());
        let behind = get(cluster.address(0), &path).json();
        let texts: Vec<&Value> =
            behind["messages"].as_array().unwrap().iter().map(|each| &each["text"]).collect();
        assert!(!texts.is_empty() && !texts.contains(&&aliases["text"]), "behind {id}: {texts:?}");
    }
    check_goes_on(cluster.address(1), &list);
}
