//! Buckets and schemas that change while an index has documents.

use super::{select, update, with_shop};
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::node::RunningNode;
use ringwork_test_support::wait::{wait_until, waited_for};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};

fn attach(node: &RunningNode, bucket: &str, is_attached: bool) {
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

/// What the index should have.
#[derive(Clone, Default, Debug)]
struct Model {
    objects: [u64; 3],
    is_attached: [bool; 3],
    documents: u64,
    /// Whether `colour` is a string, and not text.
    is_exact: bool,
}

impl Model {
    /// How many are found in each bucket, and of the added documents.
    fn expected(&self) -> Value {
        let objects =
            self.objects.iter().zip(self.is_attached).map(|(count, is_in)| count * u64::from(is_in));
        objects.chain([self.documents]).collect()
    }

    fn words_found(&self) -> u64 {
        let all = self.expected().as_array().unwrap().iter().filter_map(Value::as_u64).sum();
        if self.is_exact { 0 } else { all }
    }
}

fn found(node: &RunningNode) -> Option<Value> {
    let queries = ["_yz_rb:b0", "_yz_rb:b1", "_yz_rb:b2", "id:*"];
    let form = String::from_iter(queries.map(|query| format!("&facet.query={query}")));
    let counts = select(node, &format!("q=*:*&rows=0&facet=true{form}&pick=/facet_counts/facet_queries"));
    queries.iter().map(|query| counts.get(query).cloned()).collect()
}

#[test]
fn searches_follow_random_changes_of_buckets_and_fields_across_crashes() {
    let mut seed: u64 =
        std::env::var("PROPTEST_RNG_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    println!("REPRODUCE: PROPTEST_RNG_SEED={seed}");
    let mut draw = |bound: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) as usize % bound
    };

    // With two copies on three nodes, no node can answer alone.
    let mut cluster = Cluster::start(3, &["cluster.ring_size=12", "quorum.n_val=2"]);
    assert_eq!(cluster.ask(0, "PUT", "/search/index/shop", "{}").status, 204);
    let change_schema = |node: &RunningNode, command: &str, name: &str, kind: &str| {
        let body = json!({ command: { "name": name, "type": kind } }).to_string();
        assert_eq!(node.ask("POST", "/solr/shop/schema", &body).status, 200);
    };
    change_schema(cluster.node(0), "add-field", "colour", "string");
    let mut model = Model { is_exact: true, ..Model::default() };

    for step in 0..24 {
        let (node, bucket) = (cluster.node(draw(3)), draw(3));
        let more = model.objects[bucket] + 200;
        fill(node, &format!("b{bucket}"), model.objects[bucket]..more);
        model.objects[bucket] = more;
        assert_eq!(update(node, "[]"), 200);
        wait_until("the objects are found", || {
            (0..3).all(|at| found(cluster.node(at)) == Some(model.expected()))
        });

        let before = model.clone();
        match draw(4) {
            0 => {
                model.is_exact = !model.is_exact;
                change_schema(
                    node,
                    "replace-field",
                    "colour",
                    if model.is_exact { "string" } else { "text" },
                );
            }
            1 => {
                change_schema(node, "add-field", &format!("field{step}"), "long");
                let document =
                    json!([{ "id": step.to_string(), "colour": "Dark Red", format!("field{step}"): 1 }]);
                assert_eq!(update(node, document), 200);
                model.documents += 1;
            }
            _ => {
                let bucket = draw(3);
                model.is_attached[bucket] = !model.is_attached[bucket];
                attach(node, &format!("b{bucket}"), model.is_attached[bucket]);
            }
        }
        if draw(4) == 0 {
            let crashed = draw(3);
            cluster.kill(crashed);
            cluster.start_again(crashed);
        }

        let has_followed = |node: &RunningNode| {
            let Some(found) = found(node) else { return false };
            assert!(
                found == before.expected() || found == model.expected(),
                "{found}: {before:?} to {model:?}"
            );
            found == model.expected() && total(node, "colour:red") == model.words_found()
        };
        let waited = waited_for(|| (0..3).all(|at| has_followed(cluster.node(at))));
        assert!(waited.is_ok(), "step {step}: {:?} instead of {model:?}", found(cluster.node(0)));
        cluster.wait_settled();
    }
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
