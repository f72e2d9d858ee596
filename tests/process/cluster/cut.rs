//! Network partitions: both sides keep serving, and after healing there is one cluster with all writes that either side
//! acknowledged.

use super::namespaces::Namespaces;
use crate::alerts::metric;
use ringwork_test_support::client::ask;
use ringwork_test_support::cluster::{Cluster, send, texts};
use ringwork_test_support::node::{Launch, text};
use ringwork_test_support::wait::wait_until;
use std::collections::BTreeSet;
use std::net::SocketAddr;

const USERS: usize = 24;

fn user(number: usize) -> String {
    format!("user-{number}")
}

/// Sends one message to every user. Each must be accepted, with the expected `alone` flag in the response.
fn send_to_all(node: SocketAddr, what: &str, alone: bool, sent: &mut [BTreeSet<String>]) {
    for (number, texts) in sent.iter_mut().enumerate() {
        let text = format!("{what} {number}");
        let answer = send(node, &user(number), &text, "").expect("an answer");
        assert_eq!(answer.status, 201, "{what}: {}", answer.body);
        assert_eq!(answer.json()["alone"] == true, alone, "{what}: {}", answer.body);
        texts.insert(text);
    }
}

/// Whether a node returns exactly the sent messages for every user.
fn shows_all(node: SocketAddr, query: &str, sent: &[BTreeSet<String>]) -> bool {
    sent.iter().enumerate().all(|(number, expected)| {
        let found = texts(node, &user(number), query).unwrap_or_default();
        let unique: BTreeSet<String> = found.iter().cloned().collect();
        assert_eq!(unique.len(), found.len(), "nothing twice: {found:?}");
        unique == *expected
    })
}

/// Whether a node reports all its reads as complete. Asserts that each complete read returns exactly the sent messages.
/// Until then the node may not know which nodes have which data.
fn complete_reads_show_all(node: SocketAddr, sent: &[BTreeSet<String>]) -> bool {
    sent.iter().enumerate().all(|(number, expected)| {
        let path = format!("/chat/users/{}/messages?limit=1000&r=2", user(number));
        let Some(answer) = ask(node, "GET", &path, &[], "").filter(|answer| answer.status == 200) else {
            return false;
        };
        let page = answer.json();
        if page["degraded"] == true {
            return false;
        }
        let shown: BTreeSet<String> =
            page["messages"].as_array().unwrap().iter().map(|message| text(&message["text"])).collect();
        assert_eq!(shown, *expected, "{} at {node}, in a read that is complete", user(number));
        true
    })
}

fn repairs(cluster: &Cluster) -> u64 {
    let count = |number| cluster.ask(number, "GET", "/admin/status", "").json();
    (0..3).map(|number| count(number)["counters"]["read_repairs"].as_u64().unwrap()).sum()
}

/// Starts a cluster in network namespaces. Returns `None` if this machine cannot create them.
fn in_namespaces(count: u8) -> Option<(Namespaces, Cluster)> {
    let namespaces = match Namespaces::create(count) {
        Ok(namespaces) => namespaces,
        Err(why) => {
            ringwork_test_support::skip(&format!("network namespaces cannot be created: {why}"));
            return None;
        }
    };
    let directory = tempfile::tempdir().unwrap();
    let mut launches: Vec<Launch> = Vec::new();
    for number in 1..=count {
        let name = format!("n{number}");
        let http = SocketAddr::new(namespaces.reached_at(number), 8098);
        let cluster = SocketAddr::new(namespaces.among_nodes(number), 8099);
        let mut launch = Launch::new(&directory.path().join(&name)).named(&name).at(http, cluster);
        launch = launch.inside(&namespaces.name(number));
        if let Some(first) = launches.first() {
            launch = launch.join(first.cluster);
        }
        launches.push(launch);
    }
    let cluster = Cluster::of(launches, directory);
    cluster.form();
    Some((namespaces, cluster))
}

#[test]
fn requests_in_flight_during_a_split_are_served_by_the_remaining_nodes() {
    let Some((namespaces, cluster)) = in_namespaces(3) else { return };
    let node = SocketAddr::new(namespaces.reached_at(3), 8098);
    assert_eq!(ask(node, "PUT", "/buckets/b/keys/before", &[], "here").unwrap().status, 204);
    namespaces.cut_off(3);
    // No node has detected the cut yet. Each request needs two replicas, and this node has one.
    serves_everything(node, 8);
    namespaces.heal(3);
    cluster.wait_whole();
    wait_until("the others have it, too", || {
        (0..8)
            .all(|number| texts(cluster.address(0), &user(number), "").is_some_and(|texts| texts.len() == 2))
    });
}

#[test]
fn a_node_that_reaches_some_of_the_others_reaches_the_rest_through_them() {
    let Some((namespaces, cluster)) = in_namespaces(4) else { return };
    let node = SocketAddr::new(namespaces.reached_at(1), 8098);
    assert_eq!(ask(node, "PUT", "/buckets/b/keys/before", &[], "here").unwrap().status, 204);
    namespaces.break_path(1, 2);
    namespaces.break_path(1, 3);
    serves_everything(node, 24);
    let relayed =
        || cluster.ask(3, "GET", "/admin/status", "").json()["counters"]["requests_relayed"].as_u64();
    assert!(relayed().unwrap() > 0);
    wait_until("a tunnel replaces the route", || metric(cluster.node(1), "routes_broken", "") == 1.0);

    // One late probe makes it a suspect for a moment. The looks span several probes, so that must be the exception.
    let mut looks_in_a_row = 0;
    wait_until("all keep seeing it as up", || {
        let seen = [1, 2, 3].map(|other| cluster.seen(other, 0, "available"));
        assert!(seen.iter().all(|seen| seen != "down"), "nobody takes it for down");
        looks_in_a_row = if seen.iter().all(|seen| seen == "up") { looks_in_a_row + 1 } else { 0 };
        looks_in_a_row == 100
    });
}

/// Requests of all kinds at the same time. Each must succeed.
fn serves_everything(node: SocketAddr, count: usize) {
    std::thread::scope(|scope| {
        for number in 0..count {
            scope.spawn(move || {
                let plain = send(node, &user(number), "plain", "").expect("an answer");
                assert_eq!(plain.status, 201, "{}", plain.body);
            });
            scope.spawn(move || {
                let (path, key) =
                    (format!("/chat/users/{}/messages", user(number)), [("Idempotency-Key", "k")]);
                let keyed = ask(node, "POST", &path, &key, r#"{"text": "keyed"}"#).expect("an answer");
                assert_eq!(keyed.status, 201, "{}", keyed.body);
            });
            scope.spawn(move || {
                let put =
                    ask(node, "PUT", &format!("/buckets/b/keys/{number}"), &[], "x").expect("an answer");
                assert_eq!(put.status, 204, "{}", put.body);
            });
            scope.spawn(move || {
                let got = ask(node, "GET", "/buckets/b/keys/before", &[], "").expect("an answer");
                assert_eq!((got.status, got.body.as_str()), (200, "here"));
            });
        }
    });
    for number in 0..count {
        let mut shown = texts(node, &user(number), "").unwrap();
        shown.sort();
        assert_eq!(shown, ["keyed", "plain"], "each once");
    }
}

#[test]
fn both_sides_of_a_split_serve_and_have_all_data_afterwards() {
    let Some((namespaces, mut cluster)) = in_namespaces(3) else { return };
    let node = |number: usize| SocketAddr::new(namespaces.reached_at(number as u8 + 1), 8098);
    let mut sent = vec![BTreeSet::new(); USERS];
    send_to_all(node(0), "whole", false, &mut sent);

    namespaces.cut_off(3);
    wait_until("both sides see the cut", || {
        let down = |by, number| cluster.seen(by, number, "available") == "down";
        down(0, 2) && down(1, 2) && down(2, 0) && down(2, 1)
    });
    let mut here = sent.clone();
    send_to_all(node(0), "majority", false, &mut here);
    send_to_all(node(1), "majority again", false, &mut here);
    let mut there = sent.clone();
    send_to_all(node(2), "cut off", true, &mut there);
    assert!(shows_all(node(0), "&r=2", &here) && shows_all(node(1), "&r=2", &here));
    assert!(shows_all(node(2), "&r=2", &there), "the one that is cut off shows what it has");
    let strict = send(node(2), "ann", "no", "?node_confirms=2").unwrap();
    assert_eq!(
        (strict.status, strict.json()["code"].as_str()),
        (503, Some("too-few-nodes")),
        "{}",
        strict.body
    );
    let strict = send(node(2), "ann", "no", "?sloppy=false").unwrap();
    assert_eq!(
        (strict.status, strict.json()["code"].as_str()),
        (503, Some("too-few-replicas")),
        "{}",
        strict.body
    );

    namespaces.heal(3);
    println!("healed: one whole cluster after {:.1?}", cluster.wait_whole());
    for (all, part) in sent.iter_mut().zip(here.iter().zip(&there)) {
        all.extend(part.0.iter().chain(part.1).cloned());
    }
    for number in 0..3 {
        wait_until("reads are complete, and show everything", || {
            complete_reads_show_all(node(number), &sent)
        });
        // Two replicas suffice for a complete read. The connection to the third may still wait for a TCP retry.
        let after =
            wait_until("reads of all replicas show everything", || shows_all(node(number), "&r=all", &sent));
        println!("n{}: reads of all replicas after {after:.1?} more", number + 1);
    }
    // Read repair is asynchronous. It is finished when a full round of reads triggers no more repairs.
    wait_until("reads find nothing to repair any more", || {
        let before = repairs(&cluster);
        assert!((0..3).all(|number| shows_all(node(number), "&r=all", &sent)));
        repairs(&cluster) == before
    });
    assert!(repairs(&cluster) > 0, "there was something to repair");
    alone_has_everything(&mut cluster, 2, &[0, 1], &sent);
    alone_has_everything(&mut cluster, 0, &[2], &sent);
    alone_has_everything(&mut cluster, 1, &[0], &sent);
}

/// Checks one node's own data by reading from it while all other nodes are down.
fn alone_has_everything(cluster: &mut Cluster, number: usize, others: &[usize], sent: &[BTreeSet<String>]) {
    if !cluster.running().contains(&number) {
        cluster.spawn_again(number);
        let node = cluster.node_mut(number);
        assert_eq!(node.wait_until_answers("/health/ready"), None, "{}", node.log());
    }
    for other in others {
        cluster.kill(*other);
    }
    wait_until("it sees that it is alone", || {
        (0..3)
            .filter(|other| *other != number)
            .all(|other| cluster.seen(number, other, "available") == "down")
    });
    assert!(shows_all(cluster.address(number), "&r=1", sent), "n{} alone", number + 1);
}
