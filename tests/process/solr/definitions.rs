//! Buckets and schemas that change while an index has documents.

use super::{select, update, with_shop};
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::node::RunningNode;
use ringwork_test_support::steps::{MOVED_WITHIN, commit, done};
use ringwork_test_support::wait::{wait_until, waited_for_within};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};

pub(super) fn attach(node: &RunningNode, bucket: &str, is_attached: bool) {
    let index = if is_attached { "shop" } else { "_dont_index_" };
    let body = json!({ "props": { "search_index": index } }).to_string();
    assert_eq!(node.ask("PUT", &format!("/buckets/{bucket}/props"), &body).status, 204);
}

fn fill(node: &RunningNode, bucket: &str, numbers: Range<u64>) {
    let put = |number| {
        let value = json!({ "colour": "Dark Red", "n_i": number }).to_string();
        json!({ "op": "put", "bucket": bucket, "key": format!("k{number}"), "content_type": "application/json",
                "value": value })
    };
    for puts in Vec::from_iter(numbers.map(put)).chunks(1000) {
        let body = json!({ "operations": puts }).to_string();
        wait_until("the objects are stored", || node.ask("POST", "/kv/batch", &body).json()["failed"] == 0);
    }
}

fn total(node: &RunningNode, query: &str) -> Value {
    select(node, &format!("q={query}&rows=0&pick=/response/numFound"))
}

/// The files with the documents of a source's indexes.
fn document_files(data: &Path, source: &str) -> BTreeSet<PathBuf> {
    let entries = |path: PathBuf| std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    let files = entries(data.join("search").join(source)).flat_map(entries);
    files.filter(|file| file.extension().is_some_and(|extension| extension == "store")).collect()
}

#[test]
fn a_new_bucket_or_field_leaves_the_indexed_documents_alone() {
    let mut cluster = Cluster::apart(1, &["cluster.ring_size=8"]);
    let data = cluster.launches[0].data().to_owned();
    let node = cluster.node(0);
    assert_eq!(node.ask("PUT", "/search/index/shop", "{}").status, 204);
    fill(node, "first", 0..5);
    fill(node, "second", 0..3);
    assert_eq!(node.ask("PUT", "/buckets/second/keys/%ff", "{}").status, 204);

    attach(node, "first", true);
    assert_eq!(update(node, r#"[{"id": "1"}]"#), 200);
    wait_until("the first bucket is found", || total(node, "*:*") == 6);
    let files = || &document_files(&data, "kv") | &document_files(&data, "search");
    let before = files();

    attach(node, "second", true);
    let field = json!({ "add-field": { "name": "weight", "type": "long" } });
    assert_eq!(node.ask("POST", "/solr/shop/schema", &field.to_string()).status, 200);
    assert_eq!(update(node, r#"[{"id": "2", "weight": 12}]"#), 200);
    wait_until("both are found", || total(node, "*:*") == 11 && total(node, "weight:[9 TO 20]") == 1);

    attach(node, "second", false);
    wait_until("the second bucket is gone", || total(node, "*:*") == 7);
    cluster.stop(0);
    cluster.start_again(0);
    wait_until("it stays so", || total(cluster.node(0), "*:*") == 7);
    assert!(before.len() >= 2 && before.is_subset(&files()), "{before:?} {:?}", files());
}

#[test]
fn siblings_are_found_as_long_as_reads_show_them() {
    with_shop(|node| {
        let allow = |is_allowed: bool| {
            let body = json!({ "props": { "search_index": "shop", "allow_mult": is_allowed } }).to_string();
            assert_eq!(node.ask("PUT", "/buckets/b/props", &body).status, 204);
        };
        allow(true);
        for value in [r#"{"n_i": 1}"#, r#"{"n_i": 2}"#] {
            assert_eq!(node.ask("PUT", "/buckets/b/keys/k", value).status, 204);
        }

        wait_until("both are found", || total(node, "_yz_rb:b") == 2);
        allow(false);
        wait_until("the latest one is left", || total(node, "_yz_rb:b") == 1);
    });
}

#[test]
fn a_leave_waits_for_the_indexes_of_the_other_copies() {
    let cluster = Cluster::start(4, &["cluster.ring_size=12"]);
    let node = cluster.node(0);
    assert_eq!(node.ask("PUT", "/search/index/shop", "{}").status, 204);
    attach(node, "b", true);
    fill(node, "b", 0..6000);
    wait_until("all are found", || total(node, "*:*") == 6000);

    done(&cluster, 3, "leave", "");
    commit(&cluster, 0);
    let mut has_waited = false;
    let left = waited_for_within(MOVED_WITHIN, || {
        assert_eq!(total(node, "*:*"), 6000);
        let waits = |at| cluster.ask(at, "GET", "/admin/handoff", "").body.contains("index their copies");
        has_waited |= (0..3).any(waits);
        node.ask("GET", "/admin/ring", "").json()["settled"] == true
    });
    assert!(left.is_ok() && has_waited);
}

#[test]
fn many_commands_for_a_large_schema_are_edited_beside_other_changes() {
    with_shop(|node| {
        let add = |names: Vec<String>| {
            let fields = Vec::from_iter(names.iter().map(|name| json!({ "name": name, "type": "long" })));
            node.ask("POST", "/solr/shop/schema", &json!({ "add-field": fields }).to_string()).status
        };
        let many = |prefix: &str| Vec::from_iter((0..200).map(|number| format!("{prefix}{number}")));

        std::thread::scope(|scope| {
            let other = scope.spawn(|| add(many("other")));
            assert_eq!([add(many("one")), other.join().unwrap()], [200, 200]);
        });
        for name in ["one199", "other199"] {
            assert_eq!(node.ask("GET", &format!("/solr/shop/schema/fields/{name}"), "").status, 200);
        }
        assert_eq!(add(many("one")), 400);
    });
}

#[test]
fn a_job_over_a_search_counts_whole_buckets_or_fails() {
    with_shop(|node| {
        assert_eq!(update(node, json!({ "delete": { "query": "*:*" } })), 200);
        for bucket in ["first", "second"] {
            attach(node, bucket, true);
            fill(node, bucket, 0..3000);
        }
        let count =
            json!({ "language": "erlang", "module": "riak_kv_mapreduce", "function": "reduce_count_inputs" });
        let job = json!({ "inputs": { "index": "shop", "query": "*:*" }, "query": [{ "reduce": count }] });

        // The detachment may also come before or after the job, so this is repeated until it has come in between.
        wait_until("a job notices the change", || {
            attach(node, "second", true);
            wait_until("all are found", || total(node, "*:*") == 6000);
            let answer = std::thread::scope(|scope| {
                let running = scope.spawn(|| node.ask("POST", "/mapred", &job.to_string()));
                total(node, "*:*");
                attach(node, "second", false);
                running.join().unwrap()
            });

            let has_noticed = answer.body.contains("have changed during the job");
            assert!(has_noticed || [json!([3000]), json!([6000])].contains(&answer.json()), "{answer:?}");
            has_noticed
        });
    });
}
