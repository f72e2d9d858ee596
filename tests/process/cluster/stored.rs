//! Data directories written by earlier releases (tests/process/stored). The current program must serve all their data
//! and accept new writes. tests/drills/stored_sample.py creates a sample and the list of its expected contents.

#[path = "../../released/releases.rs"]
mod releases;

use crate::modules::example;
use releases::releases_since;
use ringwork_test_support::client::{Answer, ask};
use ringwork_test_support::cluster::{Cluster, launches};
use ringwork_test_support::internal::says_as_much;
use ringwork_test_support::node::{Launch, RunningNode};
use ringwork_test_support::wait::{wait_until, waited_for};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The first release. The samples of all later ones also have documents, users, and items of the example `notes`.
const FIRST: &str = "53a7b6e";
/// The release that has added data types, secondary indexes, durable actors, timers and backups.
const THIRD: &str = "ae17ef0";
/// The release that has added links. tests/entities/stored.rs opens its entities, and those of later ones.
const FOURTH: &str = "8d0a28a1";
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

fn start(program: &Path, data: &Path) -> RunningNode {
    start_as("n1", program, data)
}

fn start_as(name: &str, program: &Path, data: &Path) -> RunningNode {
    let launch = Launch::new(data).by(program).named(name).set(&SETTINGS);
    launch.attempt().unwrap_or_else(|(code, said)| panic!("no start: {code:?}\n{said}"))
}

/// Starts an empty node and restores the backups of an unpacked sample into it.
fn restore(program: &Path, unpacked: &Path) -> RunningNode {
    let node = start(program, &unpacked.join("restored"));
    let mut command = Command::new(program);
    command.arg("restore").arg(unpacked.join("backups")).args(["--node", &node.url()]);

    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    node
}

fn entries<'a>(list: &'a Value, what: &str) -> impl Iterator<Item = (&'a String, &'a Value)> {
    let entries = list[what].as_object().unwrap();
    assert!(!entries.is_empty());
    entries.iter()
}

fn get(node: SocketAddr, path: &str) -> Answer {
    ask(node, "GET", path, &[], "").unwrap_or_else(|| panic!("{node} does not answer GET {path}"))
}

/// The answer as JSON, or else as a text: kv refuses in plain text.
fn json_of(node: SocketAddr, path: &str) -> Value {
    let body = get(node, path).body;
    serde_json::from_str(&body).unwrap_or_else(|_| body.into())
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
        let now = json_of(node, path);
        if path.contains("/datatypes/") {
            // A map must not have additional fields: they were removed.
            compare(path, now["value"].to_string().into(), &answer["value"].to_string().into());
        }
        compare(path, now, answer);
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
    // A restore could have brought messages that the reader lacks, so the earlier ones come again.
    let in_order = page["messages"].as_array().unwrap().iter().filter(|each| each["late"] != true);
    let texts: Vec<Value> = in_order.map(|each| each["text"].clone()).collect();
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

    if list["contexts"].is_object() {
        check_additions(node, list);
        check_set_removals(node, &list["contexts"]);
        check_map_updates(node, &list["contexts"]);
        check_index_entries_are_replaced(node);
    }
}

/// Updates a data type and reads its new value.
fn updated(node: SocketAddr, path: &str, headers: &[(&str, &str)], update: Value) -> Value {
    let answer = ask(node, "POST", path, headers, &update.to_string()).unwrap();
    assert_eq!(answer.status, 204, "{path}, {update}: {}", answer.body);
    get(node, path).json()["value"].clone()
}

fn check_additions(node: SocketAddr, list: &Value) {
    let counter = "/types/counters/buckets/b/datatypes/visits";
    // The sample has the first key already.
    for (key, sum) in [("visit-17", 42), ("visit-18", 44), ("visit-18", 44), ("visit-17", 44)] {
        assert_eq!(
            updated(node, counter, &[("idempotency-key", key)], json!({"increment": 2})),
            sum,
            "{key}"
        );
    }
    assert_eq!(updated(node, counter, &[], json!({"decrement": 1})), 43);

    let gset = "/types/gsets/buckets/b/datatypes/seen";
    assert_eq!(updated(node, gset, &[], json!({"add_all": ["b", "c"]})), json!(["a", "b", "c"]));

    let few = "/types/hlls/buckets/b/datatypes/few";
    assert_eq!(updated(node, few, &[], json!({"add_all": ["c", "d"]})), 4);

    let many = "/types/hlls/buckets/b/datatypes/many?include_context=false";
    let known: Vec<String> = (0..1000).map(|number| number.to_string()).collect();
    assert_eq!(updated(node, many, &[], json!({"add_all": known})), list["json"][many]["value"]);
}

fn check_set_removals(node: SocketAddr, contexts: &Value) {
    let small = "/types/sets/buckets/b/datatypes/small";
    let removal = json!({"remove_all": ["eggs", "milk"], "context": contexts[small]});
    assert_eq!(updated(node, small, &[], removal), json!(["milk", "thé"]), "milk was added again later");

    let large = "/types/sets/buckets/b/datatypes/large";
    let mut members = get(node, large).json()["value"].as_array().unwrap().clone();
    members.push("new".into());
    assert_eq!(updated(node, large, &[], json!({"add_all": ["in part 0", "new"]})), json!(members));

    let removal = json!({"remove_all": ["in part 0", "in part 1", "in no part"], "context": contexts[large]});
    members.retain(|member| member != "in part 1" && member != "in no part");
    assert_eq!(updated(node, large, &[], removal), json!(members));
}

fn check_map_updates(node: SocketAddr, contexts: &Value) {
    let map = "/types/maps/buckets/b/datatypes/ann";
    let repeat = json!({"update": {"logins_counter": 20}});
    assert_eq!(updated(node, map, &[("idempotency-key", "login-17")], repeat)["logins_counter"], 100);

    let home = json!({"update": {"rings_counter": 5, "door_map": {"update": {"knocks_counter": -1}}}});
    let update = json!({"update": {"logins_counter": 1, "name_register": "Anna", "home_map": home}});
    assert_eq!(updated(node, map, &[], update)["home_map"]["rings_counter"], 165);

    // Of `rings_counter`, the increment that the context has not seen stays.
    let home = json!({"remove": ["rings_counter"], "update": {"pets_set": {"remove": "cat"}}});
    let removal =
        json!({"remove": ["spare_counter"], "update": {"home_map": home}, "context": contexts[map]});
    let home = json!({
        "door_map": {"knocks_counter": -81},
        "open_flag": false,
        "pets_set": ["dog"],
        "rings_counter": 5,
        "verified_flag": true,
    });
    let expected = json!({"logins_counter": 101, "name_register": "Anna", "home_map": home});
    assert_eq!(updated(node, map, &[], removal), expected);
}

fn check_index_entries_are_replaced(node: SocketAddr) {
    let put =
        ask(node, "PUT", "/buckets/people/keys/ann?w=all", &[("x-riak-index-age_int", "43")], "1").unwrap();
    assert_eq!(put.status, 204, "{}", put.body);

    let ages = json!({"results": [{"-1": "bob"}, {"43": "ann"}]});
    wait_for_json(node, "/buckets/people/index/age_int/-9/99?return_terms=true", &ages);
    wait_for_json(node, "/buckets/people/index/city_bin/Oslo", &json!({"keys": ["bob"]}));
}

fn wait_for_json(node: SocketAddr, path: &str, expected: &Value) {
    let found = waited_for(|| json_of(node, path) == *expected);
    assert!(found.is_ok(), "{path}: {} in place of {expected}", json_of(node, path));
}

#[test]
fn all_data_of_a_gracefully_stopped_node_is_served() {
    releases_since(FIRST).into_iter().for_each(check_node);
}

fn check_node(release: &str) {
    let directory = tempfile::tempdir().unwrap();
    let list = unpack(&format!("{release}-alone"), directory.path());
    let data = directory.path().join("n1");
    let node = start(&program_for(release), &data);
    check_found(node.address, &list);
    let boot = node.ask("GET", "/admin/status", "").json()["boot"].as_u64().unwrap();
    assert!(boot > list["boot"].as_u64().unwrap(), "a boot number is never given twice");
    check_goes_on(node.address, &list);
    node.stop();
    // The node also reads back its own writes after a restart.
    let node = start(&program_for(release), &data);
    assert_eq!(values(node.address, "/types/carts/buckets/b/keys/siblings"), ["one of them"]);
    node.stop();
}

#[test]
fn all_data_of_a_cluster_killed_with_hints_and_a_running_transfer_is_served() {
    releases_since(FIRST).into_iter().for_each(check_cluster);
}

fn check_cluster(release: &str) {
    let directory = tempfile::tempdir().unwrap();
    let list = unpack(&format!("{release}-cluster"), directory.path());
    // The nodes have new addresses and find each other through their seeds.
    let nodes =
        launches(directory.path(), 3, &SETTINGS).into_iter().map(|launch| launch.by(&program_for(release)));
    let cluster = Cluster::of(nodes.collect(), directory);
    // The sample has slowed its transfers down, to be killed during one.
    let faster = ["set", "handoff.bytes_per_second", "64MiB"];
    wait_until("transfers are fast again", || cluster.node(0).run(&faster).status.success());
    cluster.wait_settled();
    wait_until("all are ready", || (0..3).all(|n| cluster.ask(n, "GET", "/health/ready", "").status == 200));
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

#[test]
fn all_data_of_a_backup_is_restored() {
    for release in releases_since(THIRD) {
        let directory = tempfile::tempdir().unwrap();
        let list = unpack(&format!("{release}-alone"), directory.path());

        let node = restore(&program_for(release), directory.path());
        check_found(node.address, &list);
        check_goes_on(node.address, &list);
    }
}

/// Checks each sample of an example twice: on its data directory, and restored from its backup.
fn check_example(program: &str, name: &str, check: impl Fn(&RunningNode)) {
    for release in releases_since(THIRD) {
        let (program, directory) = (example(program), tempfile::tempdir().unwrap());
        let list = unpack(&format!("{release}-{name}"), directory.path());

        for node in [start(&program, &directory.path().join("n1")), restore(&program, directory.path())] {
            for (path, answer) in entries(&list, "json") {
                wait_for_json(node.address, path, answer);
            }
            check(&node);
        }
    }
}

#[test]
fn durable_actors_get_their_entries() {
    check_example("durable_chat", "actors", |node| {
        assert_eq!(node.ask("POST", "/log/ann", "new").status, 200);
        assert_eq!(json_of(node.address, "/log/ann"), json!(["one", "two", "new"]));
    });
}

#[test]
fn overdue_timers_fire() {
    check_example("auction", "timers", |node| {
        wait_for_json(node.address, "/wallets/bob", &json!([["overdue", 7]]));
        wait_until("the failing effect is listed", || {
            get(node.address, "/admin/outbox").body.contains("sold")
        });

        let bid = r#"{"Bid": {"price": 8, "user": "dan"}}"#;
        assert_eq!(node.ask("POST", "/auctions/overdue", bid).body, "false");
        assert_eq!(node.ask("POST", "/auctions/lasting", bid).body, "true");
    });
}

#[test]
fn a_rollback_starts_no_timer_again() {
    releases_since(THIRD).into_iter().for_each(check_rollback);
}

fn check_rollback(release: &str) {
    let directory = tempfile::tempdir().unwrap();
    unpack(&format!("{release}-timers"), directory.path());
    let node = restore(&example("auction"), directory.path());
    wait_for_json(node.address, "/wallets/bob", &json!([["overdue", 7]]));

    let roll_back = |how: &str| {
        let mut command = Command::new(example("auction"));
        command.arg("restore").arg(directory.path().join("backups")).args(["--node", &node.url()]);
        let output = command.args(["--rollback", "--only=module:auctions", "--json", how]).output().unwrap();
        let said: Value = serde_json::from_slice(&output.stdout).unwrap();
        ["changed", "ended_jobs"].map(|name| said[name].as_u64().unwrap())
    };
    wait_until("the timer has ended", || roll_back("--dry-run") == [1, 1]);

    // If the timer came back, the second run would find it waiting, or the auction closed again.
    assert_eq!([roll_back("--yes"), roll_back("--yes")], [[1, 1], [0, 1]]);
}

/// Runs a command that has to succeed, and returns what it prints.
fn run(node: &RunningNode, line: &str) -> String {
    let output = node.run(&Vec::from_iter(line.split(' ')));
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn check_export(node: &RunningNode, expected: &Value) {
    let lines: Value =
        run(node, "export").lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect();
    assert!(says_as_much(&lines, expected), "{lines} in place of {expected}");
}

#[test]
fn a_link_sends_its_waiting_changes() {
    releases_since(FOURTH).into_iter().for_each(check_link);
}

fn check_link(release: &str) {
    let directory = tempfile::tempdir().unwrap();
    let list = unpack(&format!("{release}-link"), directory.path());
    let [source, target] =
        ["n1", "n2"].map(|name| start_as(name, &program_for(release), &directory.path().join(name)));
    check_export(&source, &list["source"]);
    check_export(&target, &list["target"]);

    // A comparison would also find the changes, so count their marks.
    for (module, keys) in entries(&list, "keys_waiting") {
        wait_until("the changes are marked", || {
            let overview = json_of(source.address, "/admin/overview");
            let linked = &overview["replication"]["links"]["west"]["modules"][module];
            linked["state"] == "paused" && linked["keys_waiting"] == *keys
        });
    }

    // The target has a new address.
    run(&source, &format!("replication add west {}", target.url()));
    run(&source, "replication resume west");
    run(&source, "replication wait west --timeout 1m");
    check_export(&target, &list["source"]);

    let counter = "/types/counters/buckets/b/datatypes/visits";
    assert_eq!(updated(source.address, counter, &[], json!({"increment": 1})), 43);
    run(&source, "replication wait west --timeout 1m");
    assert_eq!(json_of(target.address, counter)["value"], 43);
}
