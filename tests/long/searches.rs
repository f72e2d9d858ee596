//! Search in a cluster. The query table of `ringwork-index` must give the same results on every node, and each
//! acknowledged document must be found exactly once despite node failures and membership changes.

use plain::{Corpus, QUERIES, documents};
use ringwork_test_support::client::{Answer, ask};
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::node::RunningNode;
use ringwork_test_support::steps::{commit, done, wait_home};
use ringwork_test_support::wait::{wait_until, waited_for};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

#[path = "../../actors/index/tests/queries/plain.rs"]
mod plain;

const INDEX: &str = "/search/index/books";
const UPDATE: &str = "/solr/books/update";

fn encoded(text: &str) -> String {
    text.bytes()
        .map(|byte| match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' => char::from(byte).to_string(),
            _ => format!("%{byte:02X}"),
        })
        .collect()
}

fn update(node: SocketAddr, body: &Value, parameters: &str) -> Option<Answer> {
    ask(node, "POST", &format!("{UPDATE}{parameters}"), &[], &body.to_string())
}

fn select(node: SocketAddr, query: &str, parameters: &str) -> Option<Value> {
    let path = format!("/solr/books/select?q={}{parameters}", encoded(query));
    ask(node, "GET", &path, &[], "").filter(|answer| answer.status == 200).map(|answer| answer.json())
}

fn create(node: SocketAddr) {
    let created = ask(node, "PUT", INDEX, &[], "{}").unwrap();
    assert_eq!(created.status, 204, "{}", created.body);
}

/// The ids with their scores, the best first.
fn found(node: SocketAddr, query: &str) -> Vec<(String, f64)> {
    let body =
        select(node, query, "&rows=100&fl=id,score").unwrap_or_else(|| panic!("{query} is not answered"));
    let documents = body["response"]["docs"].as_array().unwrap();
    let of = |document: &Value| {
        (ringwork_test_support::node::text(&document["id"]), document["score"].as_f64().unwrap())
    };
    documents.iter().map(of).collect()
}

/// Fills an index and compares every query of the table with the plain implementation.
fn check_table(nodes: &[SocketAddr]) {
    create(nodes[0]);
    let added = update(nodes[0], &json!(documents()), "?commit=true").unwrap();
    assert_eq!(added.status, 200, "{}", added.body);
    let (corpus, mut wrong) = (Corpus::new(), Vec::new());
    // The plain implementation has a different value for `NOW`.
    let queries: Vec<&str> = QUERIES.lines().filter(|query| !query.contains("NOW")).collect();
    assert!(queries.len() >= 200);
    for (number, query) in queries.into_iter().enumerate() {
        let (found, expected) = (found(nodes[number % nodes.len()], query), corpus.find(query));
        let near = |one: f64, other: f64| (one - other).abs() <= 1e-3 * other.abs().max(1e-3);
        let same = |((id, score), (other, expected)): (&(String, f64), &(String, f64))| {
            // Documents with equal scores may come in any order.
            near(*score, *expected)
                && (id == other || found.iter().any(|(id, score)| id == other && near(*score, *expected)))
        };
        if found.len() != expected.len() || !found.iter().zip(&expected).all(same) {
            wrong.push(format!("{query}:\n  found    {found:?}\n  expected {expected:?}"));
        }
    }
    assert!(wrong.is_empty(), "{} wrong\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn every_query_finds_the_same_on_one_node_and_on_three() {
    let directory = tempfile::tempdir().unwrap();
    let alone = RunningNode::start(&directory.path().join("data"), &[]);
    check_table(&[alone.address]);
    alone.stop();
    // With one copy of each document, no node has all of them.
    let cluster = Cluster::start(3, &["quorum.n_val=1"]);
    let nodes: Vec<SocketAddr> =
        cluster.running().into_iter().map(|number| cluster.address(number)).collect();
    check_table(&nodes);
}

/// The writers' record of their documents.
#[derive(Default)]
struct Written {
    /// Documents that were acknowledged and never deleted.
    there: Mutex<BTreeSet<String>>,
    /// Documents whose deletion was acknowledged.
    gone: Mutex<BTreeSet<String>>,
    /// How long it took until another node found a document.
    waits: Mutex<Vec<Duration>>,
    ended: AtomicBool,
}

const WRITERS: usize = 4;

impl Written {
    /// Adds documents, deletes every fifth one again, and looks for every tenth one on another node.
    fn work(&self, writer: usize, nodes: &[SocketAddr]) {
        for number in 0.. {
            if self.ended.load(Ordering::Relaxed) {
                return;
            }
            let (id, node) = (format!("w{writer}-{number}"), nodes[(writer + number) % nodes.len()]);
            let document = json!([{ "id": id, "writer_i": writer, "title": format!("title {id}") }]);
            let added = update(node, &document, "");
            if added.as_ref().is_none_or(|answer| answer.status != 200) {
                // The outcome of the write is unknown.
                assert!(added.is_none_or(|answer| answer.status >= 500));
                continue;
            }
            if number % 5 == 4 {
                let deleted = update(node, &json!({ "delete": id }), "");
                if deleted.is_some_and(|answer| answer.status == 200) {
                    self.gone.lock().unwrap().insert(id);
                }
                continue;
            }
            if number % 10 == 0 {
                self.wait_found(nodes[(writer + number + 1) % nodes.len()], &id);
            }
            self.there.lock().unwrap().insert(id);
            // Limits the write rate.
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn wait_found(&self, node: SocketAddr, id: &str) {
        let waited = wait_until(&format!("{node} finds {id}"), || {
            let found = select(node, &format!("id:\"{id}\""), "&fl=id");
            found.is_some_and(|found| found["response"]["numFound"] == 1)
        });
        self.waits.lock().unwrap().push(waited);
    }

    /// Every node finds each document once, and no deleted one. A replica that was killed can have missed a write until
    /// it was compared with the others.
    fn check(&self, nodes: &[SocketAddr], what: &str) {
        let (there, gone) = (self.there.lock().unwrap().clone(), self.gone.lock().unwrap().clone());
        assert!(there.len() > 50 && gone.len() > 10, "{what}: {} {}", there.len(), gone.len());
        let begun = Instant::now();
        for node in nodes {
            let mut wrong = String::new();
            let right = waited_for(|| {
                let all = all_ids(*node);
                let doubled: Vec<_> = all.iter().filter(|(_, count)| **count > 1).collect();
                assert!(doubled.is_empty(), "{what}, {node}: doubled {doubled:?}");
                let missing: Vec<_> = there.iter().filter(|id| !all.contains_key(*id)).collect();
                let back: Vec<_> = gone.iter().filter(|id| all.contains_key(*id)).collect();
                wrong = format!("missing {missing:?}, deleted but found {back:?}");
                missing.is_empty() && back.is_empty()
            });
            assert!(right.is_ok(), "{what}, {node}: {wrong}");
        }
        println!(
            "{what}: {} documents are found once, {} deleted ones are not; {:.1?} after the end",
            there.len(),
            gone.len(),
            begun.elapsed()
        );
    }
}

/// The ids of all documents, with how often they are found.
fn all_ids(node: SocketAddr) -> BTreeMap<String, usize> {
    assert_eq!(update(node, &json!({ "commit": {} }), "").unwrap().status, 200);
    let (mut all, mut mark): (BTreeMap<String, usize>, String) = (BTreeMap::new(), "*".to_owned());
    loop {
        let parameters = format!("&rows=1000&fl=id&sort=id%20asc&cursorMark={}", encoded(&mark));
        let page = select(node, "*:*", &parameters).expect("a page of all documents");
        for document in page["response"]["docs"].as_array().unwrap() {
            *all.entry(ringwork_test_support::node::text(&document["id"])).or_default() += 1;
        }
        let next = ringwork_test_support::node::text(&page["nextCursorMark"]);
        if next == mark {
            return all;
        }
        mark = next;
    }
}

/// Writes to the `writable` nodes while `happens` runs, then checks the search results.
fn while_writing(cluster: &mut Cluster, writable: &[usize], what: &str, happens: impl FnOnce(&mut Cluster)) {
    let targets: Vec<SocketAddr> = writable.iter().map(|number| cluster.address(*number)).collect();
    let written = Written::default();
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let (written, targets) = (&written, &targets);
            scope.spawn(move || written.work(writer, targets));
        }
        let _end = EndOnDrop(&written.ended);
        let enough = |count: usize| written.there.lock().unwrap().len() >= count;
        wait_until("documents are written before", || enough(100));
        happens(cluster);
        let now = written.there.lock().unwrap().len();
        wait_until("documents are written afterwards", || enough(now + 100));
    });
    wait_home(cluster);
    let nodes: Vec<SocketAddr> =
        cluster.running().into_iter().map(|number| cluster.address(number)).collect();
    written.check(&nodes, what);
    let mut waits = written.waits.lock().unwrap().clone();
    waits.sort_unstable();
    let at = |percent: usize| waits[(waits.len() - 1) * percent / 100];
    println!(
        "{what}: found on another node after {:.2?} (p50), {:.2?} (p99), {:.2?} at most",
        at(50),
        at(99),
        at(100)
    );
    // Empty the index, because the next call reuses the ids.
    let emptied = update(targets[0], &json!({ "delete": { "query": "*:*" } }), "?commit=true").unwrap();
    assert_eq!(emptied.status, 200, "{}", emptied.body);
}

struct EndOnDrop<'a>(&'a AtomicBool);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn what_was_acknowledged_is_found_once_over_deaths_joins_leaves_and_a_lost_disk() {
    let mut cluster = Cluster::start(4, &[]);
    create(cluster.address(0));
    while_writing(&mut cluster, &[0, 1, 2, 3], "nothing happens", |_| {});
    while_writing(&mut cluster, &[0, 1], "kill -9 of two nodes, one after the other", |cluster| {
        for number in [2, 3] {
            cluster.kill(number);
            cluster.wait_seen(number, "down");
            cluster.start_again(number);
        }
    });
    while_writing(&mut cluster, &[0, 1, 2, 3], "a join", |cluster| {
        cluster.add(&[]);
        commit(cluster, 0);
        wait_home(cluster);
    });
    while_writing(&mut cluster, &[0, 2, 3], "a leave", |cluster| {
        done(cluster, 0, "leave", r#"{"node": "n2"}"#);
        commit(cluster, 0);
        let ended = cluster.node_mut(1).wait_within(Duration::from_secs(300));
        assert_eq!(ended.and_then(|status| status.code()), Some(0), "{}", cluster.node(1).log());
        cluster.forget(1);
    });
    while_writing(&mut cluster, &[0, 2, 3], "a lost disk", |cluster| {
        let lost = 4;
        cluster.kill(lost);
        for file in std::fs::read_dir(cluster.launches[lost].data()).unwrap() {
            let file = file.unwrap();
            match file.path().is_dir() {
                true => std::fs::remove_dir_all(file.path()).unwrap(),
                false if file.file_name() == "identity" => {}
                false => std::fs::remove_file(file.path()).unwrap(),
            }
        }
        cluster.launches[lost] = cluster.launches[lost].clone().rebuilding();
        cluster.start_again(lost);
    });
}

#[test]
fn a_new_schema_is_built_while_the_old_one_answers() {
    let directory = tempfile::tempdir().unwrap();
    let node = RunningNode::start(&directory.path().join("data"), &[]);
    create(node.address);
    let of = |number: usize| json!({ "id": number.to_string(), "title": "ring", "year": 1990 + number % 5 });
    let all: Vec<Value> = (0..2000).map(of).collect();
    assert_eq!(update(node.address, &json!(all), "?commit=true").unwrap().status, 200);
    let found = |query: &str| {
        let page = select(node.address, query, "&rows=0").expect("an answer at any time");
        page["response"]["numFound"].as_u64().unwrap()
    };
    wait_until("all are found", || (found("title:ring"), found("year:1992")) == (2000, 400));

    // So far `year` is a text field and does not support numeric ranges.
    let schema = node.ask("GET", "/search/schema/_yz_default", "").body;
    let year = r#"<field name="year" type="long"/><field name="price""#;
    let schema = schema.replace(r#"<field name="price""#, year);
    assert_eq!(node.ask("PUT", "/search/schema/years", &schema).status, 204);
    assert_eq!(node.ask("PUT", INDEX, r#"{"schema": "years"}"#).status, 204);
    wait_until("years are numbers", || {
        assert_eq!(found("title:ring"), 2000);
        let page = select(node.address, "*:*", "&rows=0&facet=true&facet.field=year");
        page.is_some_and(|page| page["facet_counts"]["facet_fields"]["year"][1] == 400)
    });
    assert_eq!(found("year:[1991 TO 1992]"), 800);
    let files = directory.path().join("data/search/search");
    wait_until("the old one is gone", || std::fs::read_dir(&files).unwrap().count() == 1);
    node.stop();
}
