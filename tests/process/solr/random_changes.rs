//! Changes the schema and the buckets of an index at random, while a client writes and nodes crash. A second cluster of
//! one node gets the same data, and builds its index afresh for each definition. Every search must agree with it.

use super::definitions::attach;
use super::{select, update};
use ringwork_test_support::client::ask;
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::node::RunningNode;
use ringwork_test_support::wait::{wait_until, waited_for};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

const BUCKETS: [&str; 3] = ["b0", "b1", "b2"];
/// Those of each bucket, and as many added documents. Only their field `round_i` changes.
const LASTING: usize = 400;
/// The keys that come and go, whose documents have the field `passing_i`.
const PASSING: usize = 20;
const QUERIES: [&str; 9] = [
    "_yz_rb:b0",
    "_yz_rb:b1",
    "_yz_rb:b2",
    "id:*",
    "colour:red",
    "colour:\"Dark Red\"",
    "title:run",
    "copy:shoes",
    "size:[10 TO 30]",
];

struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % bound
    }
}

#[derive(Clone, Copy, Default, Debug)]
struct Definition {
    is_attached: [bool; 3],
    /// The type of `colour`, the analyzer of `title`, a copy of `title`, and the type of `size`.
    choices: [bool; 4],
    unused_fields: usize,
}

impl Definition {
    fn put_schema(&self, node: &RunningNode) {
        let pick = |choice: usize, one, other| if self.choices[choice] { one } else { other };
        let unused =
            (0..self.unused_fields).map(|number| format!(r#"<field name="unused{number}" type="long"/>"#));
        let schema = format!(
            r#"<schema name="shop" version="1.6"><uniqueKey>id</uniqueKey>
            <fieldType name="string" class="solr.StrField"/><fieldType name="long" class="solr.LongPointField"/>
            <fieldType name="text" class="solr.TextField">
            <analyzer><tokenizer name="standard"/><filter name="lowercase"/></analyzer></fieldType>
            <fieldType name="prose" class="solr.TextField">
            <analyzer><tokenizer name="standard"/>{}</analyzer></fieldType>
            <field name="id" type="string"/><field name="title" type="prose"/><field name="copy" type="text"/>
            <field name="colour" type="{}"/><field name="size" type="{}"/>{}{}
            <dynamicField name="_yz_*" type="string"/><dynamicField name="*_i" type="long"/></schema>"#,
            pick(1, r#"<filter name="porterStem"/>"#, ""),
            pick(0, "text", "string"),
            pick(3, "long", "string"),
            pick(2, r#"<copyField source="title" dest="copy"/>"#, ""),
            String::from_iter(unused),
        );
        let answer = node.ask("PUT", "/search/schema/shop", &schema);
        assert!((200..300).contains(&answer.status), "{answer:?}");
    }
}

/// The content of each object and document, by its bucket and key. Documents have the bucket `BUCKETS.len()`.
type Data = BTreeMap<(usize, usize), Option<Value>>;

fn content(key: usize, round: usize) -> Value {
    let colour = ["Dark Red", "red", "Blue"][key % 3];
    let mut content =
        json!({ "colour": colour, "title": "running shoes", "size": key % 200, "round_i": round });
    if key >= LASTING {
        content["passing_i"] = key.into();
    }
    content
}

/// Stores or deletes them, and repeats that until it is acknowledged.
fn write(node: SocketAddr, data: &Data) {
    let (mut operations, mut documents, mut deleted) = (Vec::new(), Vec::new(), Vec::new());
    for ((bucket, key), content) in data {
        match (BUCKETS.get(*bucket), content.clone()) {
            (Some(bucket), Some(content)) => operations.push(json!({ "op": "put", "bucket": bucket,
                "key": key.to_string(), "content_type": "application/json", "value": content.to_string() })),
            (Some(bucket), None) => {
                operations.push(json!({ "op": "delete", "bucket": bucket, "key": key.to_string() }))
            }
            (None, Some(mut content)) => {
                content["id"] = key.to_string().into();
                documents.push(content);
            }
            (None, None) => deleted.push(key.to_string()),
        }
    }

    let post = |path: &str, body: Value| {
        wait_until("the writes are acknowledged", || {
            let answer = ask(node, "POST", path, &[], &body.to_string());
            answer.is_some_and(|it| it.status == 200 && it.json()["failed"].as_u64().unwrap_or(0) == 0)
        });
    };
    operations.chunks(1000).for_each(|some| post("/kv/batch", json!({ "operations": some })));
    documents.chunks(1000).for_each(|some| post("/solr/shop/update", json!(some)));
    deleted.chunks(1000).for_each(|some| post("/solr/shop/update", json!({ "delete": some })));
}

/// Writes until `has_ended`, and returns what was written last under each key.
fn keep_writing(node: SocketAddr, mut random: Random, has_ended: &AtomicBool) -> Data {
    let mut written = Data::new();
    for round in (1..).take_while(|round| *round == 1 || !has_ended.load(Relaxed)) {
        let mut some = Data::new();
        for bucket in 0..=BUCKETS.len() {
            let lasting = random.below(LASTING);
            let passing = LASTING + random.below(PASSING);
            some.insert((bucket, lasting), Some(content(lasting, round)));
            some.insert((bucket, passing), (random.below(3) > 0).then(|| content(passing, round)));
        }
        write(node, &some);
        written.extend(some);

        // Indexing has a low priority, and a writer without a pause would starve it.
        std::thread::sleep(Duration::from_millis(20));
    }
    written
}

/// The answer to one search for all queries; `None` if it is refused with 503.
fn found(node: &RunningNode, with_changing: bool) -> Option<Value> {
    let queries = String::from_iter(QUERIES.map(|query| format!("&facet.query={query}")));
    let scope = if with_changing { "facet.field=round_i&facet.limit=-1" } else { "fq=-passing_i:*" };
    let answer = select(node, &format!("q=*:*&rows=0&facet=true&{scope}{queries}&pick=/facet_counts"));
    (answer["error"]["code"] != 503).then_some(answer)
}

/// What a new index finds, without and with the changing data.
fn found_afresh(node: &RunningNode, definition: &Definition, data: &Data) -> [Value; 2] {
    BUCKETS.iter().for_each(|bucket| attach(node, bucket, false));
    node.ask("DELETE", "/search/index/shop", "");
    definition.put_schema(node);
    assert_eq!(node.ask("PUT", "/search/index/shop", r#"{"schema": "shop"}"#).status, 204);
    BUCKETS
        .iter()
        .zip(definition.is_attached)
        .for_each(|(bucket, is_attached)| attach(node, bucket, is_attached));

    write(node.address, data);
    let buckets = definition.is_attached.into_iter().chain([true]).enumerate().filter(|(_, is_in)| *is_in);
    let count = buckets
        .map(|(bucket, _)| data.range((bucket, 0)..(bucket + 1, 0)).filter(|it| it.1.is_some()).count());
    let count: usize = count.sum();
    wait_until("the new index has all", || {
        update(node, "[]") == 200 && select(node, "q=*:*&rows=0&pick=/response/numFound") == count
    });

    [false, true].map(|with_changing| {
        let found = found(node, with_changing).unwrap();
        assert!(found["facet_queries"].is_object(), "{found}");
        found
    })
}

#[test]
fn every_search_equals_that_of_a_fresh_index_with_the_old_or_the_new_definition() {
    let seed = std::env::var("PROPTEST_RNG_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    println!("REPRODUCE: PROPTEST_RNG_SEED={seed}");
    let mut random = Random(seed);

    // With two copies on three nodes, no node can answer alone.
    let mut cluster = Cluster::start(3, &["cluster.ring_size=12", "quorum.n_val=2"]);
    let reference = Cluster::apart(1, &["cluster.ring_size=8", "quorum.n_val=1"]);
    let mut definition = Definition { is_attached: [true, false, false], ..Definition::default() };
    definition.put_schema(cluster.node(0));
    assert_eq!(cluster.ask(0, "PUT", "/search/index/shop", r#"{"schema": "shop"}"#).status, 204);
    attach(cluster.node(0), BUCKETS[0], true);

    let keys = (0..=BUCKETS.len()).flat_map(|bucket| (0..LASTING).map(move |key| (bucket, key)));
    let mut data = Data::from_iter(keys.map(|(bucket, key)| ((bucket, key), Some(content(key, 0)))));
    write(cluster.address(0), &data);
    let [mut old, mut whole] = found_afresh(reference.node(0), &definition, &data);

    for step in 0..10 {
        let agrees = |at| found(cluster.node(at), true).as_ref() == Some(&whole);
        assert!(
            waited_for(|| (0..3).all(agrees)).is_ok(),
            "{:?} is not {whole}",
            found(cluster.node(0), true)
        );
        cluster.wait_settled();

        let change = random.below(8);
        match change {
            0..4 => definition.choices[change] ^= true,
            4..7 => definition.is_attached[change - 4] ^= true,
            _ => definition.unused_fields += 1,
        }
        let [new, _] = found_afresh(reference.node(0), &definition, &data);

        let asked = random.below(3);
        let crashed = (random.below(3) == 0).then(|| (asked + 1 + random.below(2)) % 3);
        let has_ended = AtomicBool::new(false);
        let address = cluster.address(asked);
        let written = std::thread::scope(|scope| {
            let writer = scope.spawn(|| keep_writing(address, Random(seed + step), &has_ended));
            match change {
                4..7 => attach(cluster.node(asked), BUCKETS[change - 4], definition.is_attached[change - 4]),
                _ => definition.put_schema(cluster.node(asked)),
            }
            if let Some(crashed) = crashed {
                cluster.kill(crashed);
                cluster.start_again(crashed);
            }

            // The writer has to end before a failure can be reported.
            let mut wrong = None;
            let waited = waited_for(|| {
                let answers = Vec::from_iter((0..3).map(|at| found(cluster.node(at), false)));
                let is_right = |answer: &Option<Value>| {
                    answer.as_ref().map_or(crashed.is_some(), |it| *it == old || *it == new)
                };
                wrong = answers.iter().find(|answer| !is_right(answer)).cloned();
                wrong.is_some() || answers.iter().all(|answer| answer.as_ref() == Some(&new))
            });
            has_ended.store(true, Relaxed);
            assert!(
                waited.is_ok() && wrong.is_none(),
                "step {step}, {definition:?}: {wrong:?} is not {old} or {new}"
            );
            writer.join().unwrap()
        });

        data.extend(written);
        [old, whole] = found_afresh(reference.node(0), &definition, &data);
    }
    assert!(waited_for(|| found(cluster.node(0), true).as_ref() == Some(&whole)).is_ok());
}
