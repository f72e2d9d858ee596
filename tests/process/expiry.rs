//! Objects of kv with a time to live, as clients and operators see them.

use ringwork_test_support::client::{Answer, ask};
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::node::RunningNode;
use ringwork_test_support::steps::{wait_equal, wait_home};
use ringwork_test_support::wait::wait_until;
use serde_json::{Value, json};
use std::time::Instant;

const EXPIRES_AT: &str = "x-ringwork-expires-at";

fn put(cluster: &Cluster, path: &str, headers: &[(&str, &str)]) -> Answer {
    ask(cluster.address(0), "PUT", path, headers, r#"{"word_s": "token"}"#).unwrap()
}

fn set_props(node: &RunningNode, path: &str, props: Value) -> Answer {
    node.ask("PUT", path, &json!({ "props": props }).to_string())
}

/// How many objects of the bucket `b` a list, two index queries, a job and a search find.
fn found(node: &RunningNode) -> Vec<Option<u64>> {
    let keys = |path| node.ask("GET", path, "").json()["keys"].as_array().map(|keys| keys.len() as u64);
    let count =
        json!({ "language": "erlang", "module": "riak_kv_mapreduce", "function": "reduce_count_inputs" });
    let job = json!({ "inputs": "b", "query": [{ "reduce": count }] });
    vec![
        keys("/buckets/b/keys?keys=true"),
        keys("/buckets/b/index/kind_bin/session"),
        keys("/buckets/b/index/$bucket/_"),
        node.ask("POST", "/mapred", &job.to_string()).json()[0].as_u64(),
        node.ask("GET", "/solr/words/select?q=word_s:token", "").json()["response"]["numFound"].as_u64(),
    ]
}

#[test]
fn an_expired_object_is_gone_everywhere_before_any_sweep() {
    let cluster = Cluster::apart(1, &["cluster.ring_size=8", "kv.sweep_interval=1d"]);
    let node = cluster.node(0);
    assert_eq!(node.ask("PUT", "/search/index/words", "{}").status, 204);
    assert_eq!(set_props(node, "/buckets/b/props", json!({ "ttl": 2, "search_index": "words" })).status, 204);
    assert_eq!(node.ask("GET", "/buckets/b/props", "").json()["props"]["ttl"], 2);

    let entry = ("x-riak-index-kind_bin", "session");
    assert_eq!(put(&cluster, "/buckets/b/keys/never?ttl=0", &[entry]).status, 204);
    assert_eq!(
        put(&cluster, "/buckets/b/keys/later", &[entry, ("x-riak-meta-ringwork-ttl", "3600")]).status,
        204
    );
    assert_eq!(put(&cluster, "/buckets/other/keys/own?ttl=1", &[]).status, 204);
    assert_eq!(put(&cluster, "/buckets/b/keys/soon", &[entry]).status, 204);
    assert_eq!(node.ask("POST", "/solr/words/update?commit=true", "[]").status, 200);

    wait_until("it has expired", || node.ask("GET", "/buckets/b/keys/soon", "").status == 404);
    assert_eq!(found(node), [Some(2); 5]);
    assert_eq!(node.ask("GET", "/buckets?buckets=true", "").json()["buckets"], json!(["b"]));
    assert_eq!(node.ask("GET", "/buckets/b/keys/never", "").header(EXPIRES_AT), "");

    assert_eq!(put(&cluster, "/buckets/b/keys/soon", &[("if-match", "*")]).status, 412);
    assert_eq!(put(&cluster, "/buckets/b/keys/soon?ttl=3600", &[("if-none-match", "*")]).status, 204);
}

#[test]
fn an_export_keeps_the_end_and_leaves_out_what_has_expired() {
    let [cluster, other] = [(); 2].map(|()| Cluster::apart(1, &["cluster.ring_size=8"]));
    for (key, end) in [("past", "2020-01-01T00:00:00Z"), ("future", "2090-01-01T00:00:00Z")] {
        assert_eq!(put(&cluster, &format!("/buckets/b/keys/{key}"), &[(EXPIRES_AT, end)]).status, 204);
    }

    let exported = cluster.node(0).run(&["export"]);
    let line: Value = serde_json::from_slice(&exported.stdout).unwrap_or_else(|_| panic!("{exported:?}"));
    assert_eq!([&line["key"], &line["metadata"]], [&json!("future"), &Value::Null]);

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, exported.stdout).unwrap();
    let imported = other.node(0).run(&["import", file.path().to_str().unwrap()]);
    assert!(imported.status.success(), "{imported:?}");
    assert_eq!(
        other.ask(0, "GET", "/buckets/b/keys/future", "").header(EXPIRES_AT),
        "2090-01-01T00:00:00.000Z"
    );
}

#[test]
fn a_ttl_is_obeyed_or_refused() {
    let cluster = Cluster::apart(1, &["cluster.ring_size=8"]);
    let node = cluster.node(0);
    for ttl in ["-1", "1.5", "soon", "", "3153600001"] {
        let answer = put(&cluster, &format!("/buckets/b/keys/k?ttl={ttl}"), &[]);
        assert!(answer.status == 400 && answer.body.contains("whole number of seconds"), "{ttl}: {answer:?}");
    }
    assert_eq!(put(&cluster, "/buckets/b/keys/k", &[(EXPIRES_AT, "tomorrow")]).status, 400);
    assert_eq!(put(&cluster, "/buckets/b/keys/k?ttl=1", &[(EXPIRES_AT, "2090-01-01T00:00:00Z")]).status, 400);
    assert_eq!(set_props(node, "/buckets/b/props", json!({ "ttl": "1h" })).status, 400);
    assert_eq!(
        set_props(node, "/admin/bucket-types/sets", json!({ "datatype": "set", "ttl": 5 })).status,
        400
    );

    assert_eq!(set_props(node, "/buckets/b/props", json!({ "allow_mult": true })).status, 204);
    assert_eq!(node.ask("POST", "/buckets/b/counters/c?ttl=5", "1").status, 400);
    for header in [(EXPIRES_AT, "2090-01-01T00:00:00Z"), ("x-riak-meta-ringwork-ttl", "5")] {
        assert_eq!(ask(node.address, "POST", "/buckets/b/counters/c", &[header], "1").unwrap().status, 400);
    }
    assert_eq!(set_props(node, "/buckets/b/props", json!({ "ttl": 5 })).status, 204);
    assert_eq!(node.ask("POST", "/buckets/b/counters/c", "1").status, 400);

    // A bucket inherits from its type, unless it says otherwise.
    assert_eq!(set_props(node, "/admin/bucket-types/caches", json!({ "ttl": 3600 })).status, 200);
    wait_until("it is active", || node.ask("POST", "/admin/bucket-types/caches/activate", "").status == 200);
    assert_eq!(set_props(node, "/types/caches/buckets/kept/props", json!({ "ttl": 0 })).status, 204);
    assert!(node.run(&["kv", "put", "plain", "k", "v", "--ttl", "1h"]).status.success());
    let expires =
        |bucket: &str| !node.ask("GET", &format!("{bucket}/keys/k"), "").header(EXPIRES_AT).is_empty();
    assert!(expires("/buckets/plain"));
    for (bucket, is_expected) in [("/types/caches/buckets/any", true), ("/types/caches/buckets/kept", false)]
    {
        assert_eq!(put(&cluster, &format!("{bucket}/keys/k"), &[]).status, 204);
        assert_eq!(expires(bucket), is_expected, "{bucket}");
    }
}

#[test]
fn a_node_that_was_away_brings_nothing_back() {
    let mut cluster = Cluster::start(3, &["cluster.ring_size=12", "kv.sweep_interval=1s"]);
    let paths = ["/buckets/b/keys/replaced", "/buckets/b/keys/copied", "/buckets/b/keys/hinted"];
    assert_eq!(put(&cluster, &format!("{}?w=all", paths[0]), &[]).status, 204);
    assert_eq!(put(&cluster, &format!("{}?w=all&ttl=2", paths[1]), &[]).status, 204);

    cluster.stop(2);
    for path in [paths[0], paths[2]] {
        wait_until("it is written", || put(&cluster, &format!("{path}?ttl=2"), &[]).status == 204);
    }
    wait_until("all have expired", || paths.iter().all(|path| cluster.ask(0, "GET", path, "").status == 404));

    cluster.start_again(2);
    wait_home(&cluster);
    wait_equal(&cluster, "kv", Instant::now());
    for (node, path) in (0..3).flat_map(|node| paths.map(|path| (node, path))) {
        assert_eq!(cluster.ask(node, "GET", &format!("{path}?r=1"), "").status, 404, "{path} at {node}");
        assert_eq!(cluster.ask(node, "GET", "/buckets/b/keys?keys=true", "").json()["keys"], json!([]));
    }
}

#[test]
fn expired_objects_leave_the_search_index_also_after_a_restart() {
    let mut cluster = Cluster::apart(1, &["cluster.ring_size=8", "kv.sweep_interval=1s", "quorum.n_val=1"]);
    assert_eq!(cluster.ask(0, "PUT", "/search/index/words", "{}").status, 204);
    assert_eq!(
        set_props(cluster.node(0), "/buckets/b/props", json!({ "search_index": "words" })).status,
        204
    );
    for number in 0..20 {
        assert_eq!(put(&cluster, &format!("/buckets/b/keys/{number}?ttl=3"), &[]).status, 204);
    }
    assert_eq!(put(&cluster, "/buckets/b/keys/stays", &[]).status, 204);
    assert_eq!(cluster.ask(0, "POST", "/solr/words/update?commit=true", "[]").status, 200);

    cluster.stop(0);
    cluster.start_again(0);
    wait_until("the index has lost their documents", || {
        cluster.ask(0, "GET", "/search/status", "").json()["nodes"][0]["indexes"][0]["documents"] == 1
    });
}

#[test]
fn only_the_vnodes_with_expiring_objects_start_without_a_request() {
    let mut cluster = Cluster::apart(1, &["cluster.ring_size=8", "kv.sweep_interval=1s", "quorum.n_val=1"]);
    for number in 0..20 {
        assert_eq!(put(&cluster, &format!("/buckets/b/keys/{number}"), &[]).status, 204);
    }
    assert_eq!(put(&cluster, "/buckets/b/keys/session?ttl=3600", &[]).status, 204);

    cluster.stop(0);
    cluster.start_again(0);
    wait_until("one vnode runs", || {
        cluster.ask(0, "GET", "/metrics", "").body.contains("vnode_starts_total 1\n")
    });
}
