//! Smaller tools of operators: compaction, traced requests, and how commands report.

use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::node::{RunningNode, program};
use ringwork_test_support::wait::wait_until;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

fn start(directory: &tempfile::TempDir) -> RunningNode {
    RunningNode::start(&directory.path().join("data"), &["cluster.ring_size=8"])
}

#[test]
fn compacting_frees_the_space_of_an_index() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(&directory);
    assert!(node.run(&["search", "index", "create", "books"]).status.success());
    let words =
        |id: usize| String::from_iter((0..if id == 0 { 5000 } else { 1 }).map(|word| format!("w{word} ")));
    let books =
        Vec::from_iter((0..20).map(|id| serde_json::json!({ "id": id.to_string(), "text_t": words(id) })));
    let update =
        |body: &str| assert_eq!(node.ask("POST", "/solr/books/update?commit=true", body).status, 200);
    let index_bytes =
        || node.ask("GET", "/search/status", "").json()["nodes"][0]["indexes"][0]["bytes"].as_u64().unwrap();

    update(&Value::from(books).to_string());
    let full = index_bytes();
    update(r#"{"delete": "0"}"#);
    assert!(node.run(&["compact"]).status.success());
    wait_until("the index is smaller", || index_bytes() < full / 2);
    assert_eq!(node.ask("GET", "/solr/books/select?q=*:*", "").json()["response"]["numFound"], 19);
}

#[test]
fn a_traced_request_has_its_id_on_every_node() {
    let cluster = Cluster::start(3, &["cluster.ring_size=9", "log.level=info,ringwork::request=debug"]);
    let answer = cluster.ask(0, "POST", "/chat/users/ann/messages?w=3", r#"{"text": "hello"}"#);
    let id = answer.head.lines().find_map(|line| line.strip_prefix("x-request-id: ")).unwrap().trim();

    let is_of_it = |line: &str| line.contains(id) && line.contains("a vnode takes a request");
    for number in 0..3 {
        wait_until("the node has logged the request", || cluster.node(number).log().lines().any(is_of_it));
    }
}

#[test]
fn commands_watch_and_fail_in_json() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(&directory);
    let failed = node.run(&["kv", "props", "fruit", "n_val=many", "--json"]);
    let error: Value = serde_json::from_slice(&failed.stderr).unwrap();
    assert_eq!((failed.status.code(), error["error"]["status"].as_u64()), (Some(1), Some(400)));
    let misspelt = node.run(&["kv", "props", "fruit", "--rest", "--json"]);
    let error: Value = serde_json::from_slice(&misspelt.stderr).unwrap();
    assert!(misspelt.status.code() == Some(2) && error["error"].to_string().contains("--rest"), "{error}");

    let printed = |words: &[&str]| String::from_utf8(node.run(words).stdout).unwrap();
    assert!(printed(&["kv", "props", "fruit", "allow_mult=true"]).contains("allow_mult = true"));
    assert!(printed(&["kv", "props", "fruit", "--reset"]).contains("allow_mult = false"));
    printed(&["kv", "put", "fruit", "apple", "red"]);
    assert_eq!(printed(&["kv", "buckets"]), "fruit\n");

    // It ends when nobody reads any more.
    let mut watch = program();
    let mut watch = watch
        .args(["status", "--watch", "--json", "--node", &node.url()])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    assert_eq!(BufReader::new(watch.stdout.take().unwrap()).lines().take(2).count(), 2);
    assert!(watch.wait().unwrap().success());
}

#[test]
fn a_url_is_refused_in_place_of_a_path() {
    let directory = tempfile::tempdir().unwrap();
    let node = RunningNode::start(&directory.path().join("data"), &["cluster.ring_size=8"]);
    let empty = tempfile::tempdir().unwrap();

    for line in [
        "backup s3:/bucket/x",
        "restore gs://bucket/x",
        "start --data-dir s3://bucket/x",
        "start --config file:///a.toml",
        "cert create n1=127.0.0.1 --out S3://bucket/x",
    ] {
        let mut command = ringwork_test_support::node::program();
        let output = command
            .args(line.split(' '))
            .env("RINGWORK_NODE", node.url())
            .current_dir(&empty)
            .output()
            .unwrap();
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("URL"),
            "{line}: {output:?}"
        );
        assert_eq!(std::fs::read_dir(&empty).unwrap().count(), 0, "{line}");
    }
}
