//! Entities that earlier releases have stored (tests/process/stored). The current program must serve them and go on
//! with their jobs. tests/drills/stored_sample.py creates a sample and the list of its expected contents.

#[path = "../released/releases.rs"]
mod releases;

use releases::releases_since;
use ringwork_test_support::client::{Client, ask, chunk};
use ringwork_test_support::cluster::{Cluster, launches};
use ringwork_test_support::internal::says_as_much;
use ringwork_test_support::node::{Launch, RunningNode};
use ringwork_test_support::wait::{wait_until, waited_for};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

const LEDGER: &str = env!("CARGO_BIN_EXE_ledger");
const SHOP: &str = env!("CARGO_BIN_EXE_shop");
/// The first release with entities.
const FOURTH: &str = "8d0a28a1";
/// The first with collections, indexes, workflows and archives.
const FIFTH: &str = "dde38ead";
/// The first with histories, and with the types and versions of values.
const SIXTH: &str = "03e81296";
const SETTINGS: [&str; 2] = ["cluster.ring_size=8", "http.request_timeout=40s"];

/// Unpacks a sample, and returns its directory and its expected contents.
fn unpack(release: &str, kind: &str) -> (TempDir, Value) {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../process/stored/{release}-{kind}"));
    let (packed, directory) = (sample.with_extension("tar.gz"), tempfile::tempdir().unwrap());
    let unpacked = Command::new("tar").arg("-xzf").arg(packed).arg("-C").arg(directory.path()).status();
    assert!(unpacked.unwrap().success());

    let list = std::fs::read(sample.with_extension("json")).unwrap();
    (directory, serde_json::from_slice(&list).unwrap())
}

fn start(data: &Path) -> RunningNode {
    let launch = Launch::new(data).by(LEDGER.as_ref()).named("n1").set(&SETTINGS);
    launch.attempt().unwrap_or_else(|(code, said)| panic!("no start: {code:?}\n{said}"))
}

fn run(node: &RunningNode, arguments: &[&str]) {
    let output = Command::new(LEDGER).args(arguments).args(["--node", &node.url()]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn get(node: &RunningNode, path: &str) -> Value {
    node.ask("GET", path, "").json()
}

fn change(node: &RunningNode, key: &str, token: u64, also: Value) -> Value {
    node.ask("POST", &format!("/probes/{key}/change"), &json!({ "token": token, "also": also }).to_string())
        .json()
}

/// Whether `now` has the fields of `before`. It may have more.
fn has_fields(now: &Value, before: &Value) -> bool {
    before.as_object().unwrap().iter().all(|(name, value)| now[name] == *value)
}

#[track_caller]
fn wait_for_fields(node: &RunningNode, path: &str, expected: &Value) {
    let found = waited_for(|| has_fields(&get(node, path), expected));
    assert!(found.is_ok(), "{path}: {} in place of {expected}", get(node, path));
}

/// The first events of a probe after an id.
fn events(node: &RunningNode, key: &str, after: u64, count: usize) -> Vec<String> {
    let mut client = Client::of(node.address);
    let path = format!("/probes/{key}/events?after={after}");
    let (answer, connection) = client.begin("GET", &path, &[], "").unwrap();
    assert_eq!(answer.status, 200);

    let chunks = std::iter::from_fn(|| chunk(connection)?).take(count + 5);
    let events = chunks.filter(|text| !text.starts_with(':')).skip(1).take(count);
    events.map(|text| text.trim().replace('\n', " ")).collect()
}

fn failing(node: &RunningNode) -> Vec<Value> {
    get(node, "/admin/outbox")["jobs"].as_array().cloned().unwrap_or_default()
}

fn check_found(node: &RunningNode, list: &Value) {
    for (path, answer) in list["json"].as_object().unwrap() {
        wait_for_fields(node, path, answer);
    }
    for job in list["failing"].as_array().unwrap() {
        wait_until(&format!("{job} is listed"), || failing(node).iter().any(|now| has_fields(now, job)));
    }

    assert_eq!(events(node, "k0", 0, 3), ["id: 1 data: 0", "id: 2 data: 24", "id: 3 data: 48"]);
    assert_eq!(events(node, "busy", 200, 1), ["id: 201 data: 199"]);
    assert_eq!(events(node, "busy", 199, 1), ["event: behind id: 1200 data: 1200"]);
}

fn check_goes_on(node: &RunningNode) {
    assert_eq!(node.ask("POST", "/accounts/ann/deposit", r#"{"cents": 1}"#).body, "301");
    assert_eq!(change(node, "deleted", 7, json!([])), 1);
    assert_eq!(events(node, "deleted", 2, 1), ["id: 3 data: 7"]);

    let fired = json!({ "state": { "cents": 0, "tokens": [1, 2], "text": "" }, "timers": [] });
    wait_for_fields(node, "/admin/backup/entities/key?entity=probes&key=overdue", &fired);

    // The failing message arrives once its receiver has money.
    assert_eq!(change(node, "donor", 5, json!([{ "transfer": ["debtor", 100] }])), 1);
    wait_until("the message has arrived", || {
        run(node, &["outbox", "retry"]);
        get(node, "/probes/debtor/count") == 2
    });
    wait_for_fields(node, "/probes/debtor/show", &json!({ "cents": -50, "tokens": [6, 2] }));
    wait_until("only the effect fails", || matches!(&failing(node)[..], [job] if job["key"] == "unlucky"));
}

/// These receipts were made with a clock that was a century ahead, so they have not expired.
fn check_receipts(node: &RunningNode) {
    let once = |method: &str, key: &str, cents: u64| {
        let (path, body) = (format!("/accounts/keyed/{method}"), json!({ "cents": cents }).to_string());
        ask(node.address, "POST", &path, &[("idempotency-key", key)], &body).unwrap().json()
    };

    assert_eq!(once("deposit", "paid", 7), 7);
    assert_eq!(once("deposit", "paid", 8)["code"], "idempotency-key-reused");
    assert_eq!(once("withdraw", "declined", 5)["error"], "too little money");
    assert_eq!(get(node, "/accounts/keyed/balance"), 7);
}

#[test]
fn a_killed_node_goes_on() {
    releases_since(FOURTH).into_iter().for_each(check_killed_node);
}

fn check_killed_node(release: &str) {
    let (directory, list) = unpack(release, "entities");
    let node = start(&directory.path().join("n1"));
    check_found(&node, &list);
    check_receipts(&node);
    check_goes_on(&node);

    node.kill();
    let node = start(&directory.path().join("n1"));
    assert_eq!(get(&node, "/accounts/ann/balance"), 301);
}

#[test]
fn a_backup_is_restored() {
    releases_since(FOURTH).into_iter().for_each(check_backup);
}

fn check_backup(release: &str) {
    let (directory, list) = unpack(release, "entities");
    let node = start(&directory.path().join("restored"));
    run(&node, &["restore", directory.path().join("backups").to_str().unwrap()]);

    check_found(&node, &list);
    check_receipts(&node);
    check_goes_on(&node);
}

#[test]
fn a_stopped_cluster_goes_on() {
    releases_since(FOURTH).into_iter().for_each(check_stopped_cluster);
}

fn check_stopped_cluster(release: &str) {
    let (directory, list) = unpack(release, "groups");
    // The nodes have new addresses and find each other through their seeds.
    let nodes = launches(directory.path(), 3, &SETTINGS).into_iter().map(|launch| launch.by(LEDGER.as_ref()));
    let mut cluster = Cluster::of(nodes.collect(), directory);
    cluster.wait_settled();

    for number in 0..3 {
        check_found(cluster.node(number), &list);
    }
    check_goes_on(cluster.node(1));

    wait_until("all replicas are whole", || {
        let status = get(cluster.node(0), "/admin/entities");
        let is_whole = |group: &Value| group["state"] == "ok" && group["lag"] == 0;
        status["groups"].as_array().is_some_and(|groups| groups.iter().all(is_whole))
    });
    cluster.stop(0);
    assert_eq!(cluster.ask(2, "POST", "/accounts/ann/deposit", r#"{"cents": 1}"#).body, "302");
}

fn start_shop(data: &Path) -> RunningNode {
    let launch = Launch::new(data).by(SHOP.as_ref()).named("n1").set(&SETTINGS);
    launch.set(&["module.shop.pay_within_seconds=3000000000"]).attempt().unwrap()
}

fn check_shop(node: &RunningNode, list: &Value) {
    for (path, answer) in list["json"].as_object().unwrap() {
        wait_until(&format!("{path} is {answer}"), || get(node, path) == *answer);
    }

    // Both runs have waited since the sample was made. The second takes its reservation out of a collection.
    for path in ["/orders/o2/pay", "/orders/o12/cancel"] {
        assert_eq!(node.ask("POST", path, "{}").status, 200);
    }
    wait_for_fields(node, "/orders/o2/show", &json!({ "stage": "shipped" }));
    wait_until("the stock is free again", || get(node, "/stock/tea/free") == 78);
    assert_eq!(get(node, "/orders/open")["entries"].as_array().unwrap().len(), 9);
}

#[test]
fn collections_indexes_and_waiting_runs_go_on() {
    for release in releases_since(FIFTH) {
        let (directory, list) = unpack(release, "shop");
        check_shop(&start_shop(&directory.path().join("n1")), &list);
    }
}

#[test]
fn an_archive_is_restored_to_its_end_and_to_a_second() {
    releases_since(FIFTH).into_iter().for_each(check_archive);
}

fn check_archive(release: &str) {
    let (directory, list) = unpack(release, "shop");
    let restore = |name: &str, options: &[&str]| {
        let node = start_shop(&directory.path().join(name));
        let mut command = Command::new(SHOP);
        command
            .arg("restore")
            .arg(directory.path().join("backups"))
            .args(options)
            .args(["--node", &node.url()]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        node
    };
    check_shop(&restore("latest", &[]), &list);

    let node = restore("earlier", &["--at", list["earlier"]["at"].as_str().unwrap()]);
    assert_eq!(get(&node, "/stock/tea/free"), list["earlier"]["free"]);
    assert_eq!(
        ["o10", "o11"].map(|order| get(&node, &format!("/orders/{order}/show"))["stage"].take()),
        ["reserved", "new"]
    );
}

/// Runs a command of `program` at a node, and returns what it prints.
fn output_of(program: &str, node: &RunningNode, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).args(["--node", &node.url()]).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Checks each sample of a kind twice: on its data directory, and restored from its backup.
fn check_node_and_backup(
    kind: &str,
    program: &str,
    start: fn(&Path) -> RunningNode,
    check: fn(&RunningNode, &Value),
) {
    for release in releases_since(SIXTH) {
        let (directory, list) = unpack(release, kind);
        check(&start(&directory.path().join("n1")), &list);

        let restored = start(&directory.path().join("restored"));
        let backups = directory.path().join("backups");
        output_of(program, &restored, &["restore", backups.to_str().unwrap()]);
        check(&restored, &list);
    }
}

fn history(node: &RunningNode, order: &str) -> Value {
    serde_json::from_str(&output_of(SHOP, node, &["entities", "history", "orders", order, "--json"])).unwrap()
}

/// These runs ended while the clock was a century ahead, so their records have not expired.
fn check_histories(node: &RunningNode, list: &Value) {
    wait_until("the entities serve", || get(node, "/stock/tea/free") == 8);
    for (order, before) in list["histories"].as_object().unwrap() {
        let now = history(node, order);
        assert!(says_as_much(&now, before), "{order}: {now} in place of {before}");
    }

    let ended = output_of(SHOP, node, &["entities", "runs", "orders", "--ended", "--json"]);
    assert_eq!(ended.lines().count(), 2, "{ended}");

    // A new call is added to the stored ones.
    let calls = |history: &Value| history["calls"].as_array().unwrap().len();
    assert_eq!(node.ask("POST", "/orders/paid/cancel", "{}").status, 409);
    assert_eq!(calls(&history(node, "paid")), calls(&list["histories"]["paid"]) + 1);
}

#[test]
fn calls_and_ended_runs_stay_in_the_history() {
    check_node_and_backup("history", SHOP, start_shop, check_histories);
}

fn start_tickets(data: &Path) -> RunningNode {
    let launch = Launch::new(data).by(LEDGER.as_ref()).named("n1").set(&SETTINGS);
    launch.variable("LEDGER_VERSION", "second-tickets").attempt().unwrap()
}

/// An element that is converted twice, or not at all, has a wrong amount.
fn check_sales(node: &RunningNode) {
    for show in ["early", "late"] {
        let path = format!("/shows/{show}/wrong_sales?first=0&count=5010");
        assert_eq!(get(node, &path), 0, "{path}");
    }
}

fn check_tickets(node: &RunningNode, list: &Value) {
    wait_for_fields(node, "/tills/by_length", &list["tills"]);

    check_sales(node);
    run(node, &["entities", "migrate", "shows"]);
    check_sales(node);
    assert_eq!(node.ask("POST", "/shows/early/sell", r#"{"count": 1}"#).body, "5011");

    // The result of this run's first step was stored as `u64`, and is now read as `i64`.
    assert_eq!(node.ask("POST", "/shows/bought/pay", "{}").status, 200);
    wait_until("the quoted price is charged", || get(node, "/shows/bought/charged") == "5000");
}

#[test]
fn a_half_finished_migration_goes_on() {
    check_node_and_backup("tickets", LEDGER, start_tickets, check_tickets);
}
