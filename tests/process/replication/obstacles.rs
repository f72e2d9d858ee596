//! What stands between a link and its target, and what a stream says about data types and definitions.

use super::receiver::{Receiver, export, serve};
use super::{refused, run, two_nodes};
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::node::RunningNode;
use ringwork_test_support::wait::wait_until;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

fn put(node: &RunningNode, key: impl std::fmt::Display, value: &str) {
    assert_eq!(node.ask("PUT", &format!("/buckets/b/keys/{key}"), value).status, 204);
}

fn forward(to: SocketAddr, body: &[u8]) -> Vec<u8> {
    let mut connection = TcpStream::connect(to).unwrap();
    let head = format!(
        "POST /admin/replication/receive HTTP/1.1\r\nhost: {to}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    connection.write_all(&[head.as_bytes(), body].concat()).unwrap();
    let mut answer = Vec::new();
    connection.read_to_end(&mut answer).unwrap();
    answer.split_off(answer.windows(4).position(|four| four == b"\r\n\r\n").unwrap() + 4)
}

#[test]
fn a_link_passes_a_limit_for_bodies() {
    let (_directory, [east, west]) = two_nodes(&[]);
    let to = west.address;
    let proxy =
        serve(move |body| if body.len() > 20_000 { (413, Vec::new()) } else { (200, forward(to, body)) });
    (0..200).for_each(|key| put(&east, key, &"x".repeat(3000)));
    put(&east, "huge", &"x".repeat(30_000));

    run(&east, &format!("replication add west {proxy}"));
    wait_until("the small items arrive", || export(&west).len() == 200);
    refused(&east, "replication wait west --timeout 2s", r#""key":"huge"}"#);

    refused(&east, "replication compare west --timeout 3s", "huge");
    put(&east, "huge", "small");
    run(&east, "replication wait west");
    assert_eq!(export(&east), export(&west));
}

#[test]
fn a_refused_line_waits_alone() {
    let directory = tempfile::tempdir().unwrap();
    let launch = super::launch(&directory, "east", &[]);
    let node = launch.attempt().unwrap();
    (0..100).for_each(|key| put(&node, key, "good"));
    (0..20).for_each(|key| put(&node, format!("poison{key}"), "bad"));
    put(&node, "crash", "bad");

    let is_mended = Arc::new(AtomicBool::new(false));
    let mended = is_mended.clone();
    let receiver = Receiver::of(&node, move |body| match () {
        () if mended.load(Ordering::Relaxed) => None,
        () if body.contains("poison") => Some((422, b"not\r\nJSON".to_vec())),
        () => body.contains("crash").then(|| (500, Vec::new())),
    });
    wait_until("the others arrive", || receiver.lines().len() == 100);
    wait_until("the status names it", || {
        let status = run(&node, "replication status");
        status.contains("21 items wait") && (status.contains("(not JSON)") || status.contains("crash"))
    });

    // They were found by the first comparison, and a restart must not forget them.
    let first_copy = |node: &RunningNode| {
        node.ask("GET", "/admin/replication", "").json()["links"]["copy"]["modules"]["kv"].take()
    };
    wait_until("they are marked", || {
        first_copy(&node)["keys_waiting"] == 21 && first_copy(&node)["partitions_copying"] == 0
    });
    node.stop();
    is_mended.store(true, Ordering::Relaxed);
    let node = launch.attempt().unwrap();
    run(&node, "replication wait copy");
    assert_eq!(receiver.exported(), export(&node));
}

#[test]
fn data_types_are_streamed_with_their_values() {
    let (_directory, [node, _]) = two_nodes(&[]);
    let types = [
        ("counter", json!({"increment": 700}), json!(700)),
        ("gset", json!({"add": "a"}), json!(["a"])),
        ("hll", json!({"add_all": ["a", "b"]}), json!(2)),
        ("map", json!({"update": {"n_counter": 3}}), json!({"n_counter": 3})),
        ("set", json!({"add": "b"}), json!(["b"])),
    ];
    for (name, update, _) in &types {
        run(&node, &format!("bucket-type create {name} datatype={name} --activate"));
        assert_eq!(
            node.ask("POST", &format!("/types/{name}/buckets/b/datatypes/k"), &update.to_string()).status,
            204
        );
    }

    let receiver = Receiver::of(&node, |_| None);
    run(&node, "replication wait copy");
    let lines = receiver.lines();
    for (name, _, value) in types {
        let line = lines.iter().find(|line| line["type"] == name).unwrap();
        assert_eq!(line["data"], json!({"type": name, "value": value}));
    }
    assert_eq!(receiver.exported(), export(&node));
}

#[test]
fn a_stream_follows_definitions() {
    let (_directory, [east, west]) = two_nodes(&[]);
    run(&east, &format!("replication add west {}", west.url()));
    let receiver = Receiver::of(&west, |_| None);
    let lines_after = |node: &RunningNode, command| {
        run(node, command);
        run(&west, "replication wait copy");
        assert_eq!(receiver.exported(), export(&west), "after {command}");
        receiver.lines().len()
    };

    run(&east, "search index create books");
    east.ask("POST", "/solr/books/update", r#"[{"id": "1"}, {"id": "2"}]"#);
    assert_eq!(lines_after(&east, "replication wait west"), 0);
    assert_eq!(lines_after(&east, "replication copy-definitions west"), 2);
    assert_eq!(lines_after(&west, "search index delete books"), 0);
    assert_eq!(lines_after(&east, "replication copy-definitions west"), 2);
}

#[test]
fn documents_outlast_the_deletions_of_an_earlier_index() {
    let cluster = Cluster::start(3, &["cluster.ring_size=9", "http.workers=1"]);
    let node = cluster.node(0);
    let fill = |ids: Range<u32>| {
        run(node, "search index create books");
        let documents = Value::from_iter(ids.map(|id| json!({"id": id.to_string()})));
        assert_eq!(node.ask("POST", "/solr/books/update", &documents.to_string()).status, 200);
    };
    fill(0..20);

    let ids = Arc::new(Mutex::new(BTreeSet::<u32>::new()));
    let takes_deletions = Arc::new(AtomicBool::new(false));
    let (table, takes) = (ids.clone(), takes_deletions.clone());
    let receiver = Receiver::of(node, move |body| {
        if body.contains("deleted") && !takes.load(Ordering::Relaxed) {
            return Some((422, Vec::new()));
        }
        let mut table = table.lock().unwrap();
        let id_in = |fields: &Value| fields["id"].as_str().unwrap().parse::<u32>().unwrap();
        for line in body.lines().map(|line| line.parse::<Value>().unwrap()) {
            match line.get("document") {
                Some(document) => table.insert(id_in(document)),
                None => table.remove(&id_in(&line)),
            };
        }
        None
    });
    run(node, "replication wait copy");

    run(node, "search index delete books");
    fill(10..30);
    wait_until("the new documents overtake the deletions", || receiver.lines().len() == 40);
    wait_until("the old documents are removed", || {
        (0..3).any(|number| cluster.node(number).log().contains("the documents of an index are deleted"))
    });

    takes_deletions.store(true, Ordering::Relaxed);
    run(node, "replication wait copy");
    assert_eq!(*ids.lock().unwrap(), BTreeSet::from_iter(10..30));
    assert_eq!(receiver.exported(), export(node));
}

#[test]
fn a_type_that_the_target_cannot_serve_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let east = super::launch(&directory, "east", &[]).attempt().unwrap();
    let west = super::launch(&directory, "west", &["quorum.n_val=1"]).attempt().unwrap();

    run(&east, "bucket-type create carts r=2 w=2 --activate");
    refused(&east, &format!("replication add west {}", west.url()), "carts");
}
