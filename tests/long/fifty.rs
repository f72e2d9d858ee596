//! Fifty real nodes in three zones take writes of all modules, while one zone is killed and comes back.
//!
//! It needs an idle machine. A node that starves is seen as down, and refuses queries until the lost ones are back.

use ringwork_test_support::client::{Answer, ask};
use ringwork_test_support::cluster::{Cluster, launches};
use ringwork_test_support::node::program_path;
use ringwork_test_support::wait::wait_until;
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

const NODES: usize = 50;
/// The zones have 17, 17 and 16 nodes. With six partitions for each node, some neighbours share a zone.
const SETTINGS: [&str; 2] = ["cluster.ring_size=300", "http.workers=1"];
const CLIENTS: usize = 8;
/// Of each module, in each of the three phases.
const WRITES: usize = 500;

fn done(node: SocketAddr, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Answer {
    let mut answer = Answer::default();
    wait_until(&format!("{method} {path} at {node}"), || {
        answer = ask(node, method, path, headers, body).unwrap();
        assert!(answer.status < 300 || [503, 504].contains(&answer.status), "{method} {path}: {answer:?}");
        if answer.status >= 300 {
            println!("repeating {method} {path}: {}", answer.body);
        }
        answer.status < 300
    });
    answer
}

fn write(node: SocketAddr, key: &str) {
    let once = [("idempotency-key", key)];
    done(node, "POST", &format!("/chat/users/{key}/messages"), &once, &json!({ "text": key }).to_string());
    done(node, "PUT", &format!("/buckets/b/keys/{key}"), &[("x-riak-index-all_bin", "yes")], key);
    done(node, "POST", "/solr/books/update", &[], &json!([{ "id": key, "title": "word" }]).to_string());
    done(node, "POST", &format!("/accounts/{key}/deposit"), &once, r#"{"cents": 7}"#);
}

/// Reads each key through one of the nodes, and all through the indexes.
fn check(nodes: &[SocketAddr], keys: &[String]) {
    let get = |node, path: &str| done(node, "GET", path, &[], "");
    for (key, node) in keys.iter().zip(nodes.iter().copied().cycle()) {
        let messages = get(node, &format!("/chat/users/{key}/messages")).json()["messages"].take();
        assert!(messages[0]["text"] == **key && messages[1].is_null(), "{key}: {messages}");
        assert_eq!(get(node, &format!("/buckets/b/keys/{key}")).body, *key);
        assert_eq!(get(node, &format!("/accounts/{key}/balance")).body, "7");
    }

    let indexed = get(nodes[0], "/buckets/b/index/all_bin/yes").json();
    assert_eq!(indexed["keys"].as_array().unwrap().len(), keys.len());
    wait_until("the search finds all", || {
        get(nodes[1], "/solr/books/select?q=title:word").json()["response"]["numFound"] == keys.len()
    });
}

/// Writes new keys during `event`, and [`WRITES`] more after it.
fn under_load(nodes: &[SocketAddr], phase: &str, event: impl FnOnce()) -> Vec<String> {
    let (keys, next, later, is_over) =
        (Mutex::new(Vec::new()), AtomicUsize::new(0), AtomicUsize::new(0), AtomicBool::new(false));
    let client = || {
        while later.fetch_add(is_over.load(Relaxed).into(), Relaxed) < WRITES {
            let number = next.fetch_add(1, Relaxed);
            let key = format!("{phase}-{number}");
            write(nodes[number % nodes.len()], &key);
            keys.lock().unwrap().push(key);
        }
    };
    std::thread::scope(|scope| {
        (0..CLIENTS).for_each(|_| drop(scope.spawn(client)));
        let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            wait_until("the load runs", || next.load(Relaxed) > 2 * CLIENTS);
            event();
        }));
        is_over.store(true, Relaxed);
        ended.unwrap();
    });
    keys.into_inner().unwrap()
}

#[test]
fn fifty_nodes_survive_a_zone() {
    let (directory, program) = (tempfile::tempdir().unwrap(), program_path().with_file_name("examples/bank"));
    let launches = launches(directory.path(), NODES, &SETTINGS).into_iter().enumerate();
    let launches =
        launches.map(|(number, it)| it.by(&program).set(&[&format!("node.location=zone{}", number % 3)]));
    let mut cluster = Cluster::of(launches.collect(), directory);
    println!("settled {:.1?} after the commit", cluster.form());
    assert_eq!(cluster.ask(0, "GET", "/admin/ring", "").json()["location_violations"], json!([0, 12]));

    let (lost, others): (Vec<_>, Vec<_>) = (0..NODES).partition(|number| number % 3 == 1);
    let all = Vec::from_iter((0..NODES).map(|number| cluster.address(number)));
    let others = Vec::from_iter(others.into_iter().map(|number| all[number]));
    done(all[0], "PUT", "/search/index/books", &[], "{}");
    for node in &all {
        wait_until("the index is known", || {
            ask(*node, "GET", "/search/index/books", &[], "").unwrap().status == 200
        });
    }

    let mut keys = under_load(&all, "before", || {});
    keys.extend(under_load(&others, "lost", || lost.iter().for_each(|number| cluster.kill(*number))));
    check(&others, &keys);
    println!("{} keys of each module are there without {} nodes", keys.len(), lost.len());

    keys.extend(under_load(&others, "back", || lost.iter().for_each(|number| cluster.spawn_again(*number))));
    for number in lost {
        assert_eq!(cluster.node_mut(number).wait_until_answers("/health/ready"), None);
    }
    cluster.wait_settled();
    check(&all, &keys);
    let resident_mib = (0..NODES).map(|number| cluster.node(number).resident_mib()).max().unwrap();
    println!("{} keys of each module are there; a node has up to {resident_mib} MiB resident", keys.len());
}
