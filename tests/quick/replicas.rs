//! Quorums, hinted handoff and vector clocks, in the program that `cargo run` starts.

use crate::program::{SETTINGS, request, wait_safe};
use ringwork_test_support::client::Client;
use ringwork_test_support::cluster::{Cluster, texts};
use ringwork_test_support::kv_client::keep_siblings;
use ringwork_test_support::wait::wait_until;
use serde_json::json;

const HELLO: &str = r#"{"text": "hello"}"#;
const USERS: usize = 12;

/// Anti-entropy is off, because it would make up for the mechanisms under test.
fn start_cluster() -> Cluster {
    let cluster = Cluster::start(3, &[&SETTINGS[..], &["repair.exchanges=0"]].concat());
    wait_safe(&cluster);
    cluster
}

pub(crate) fn a_quorum_read_finds_what_some_replicas_lack() {
    let cluster = start_cluster();

    // A write with a smaller `n_val` leaves replicas out. Each user is read once, because a read repairs them.
    for (copies, read_quorum) in [(2, "quorum"), (1, "all")] {
        for number in 0..3 * USERS {
            let user = format!("{read_quorum}{number}");
            request(&cluster, 0, "POST", &format!("/chat/users/{user}/messages?n_val={copies}&w=all"), HELLO);

            let found = texts(cluster.address(number % 3), &user, &format!("&r={read_quorum}"));
            assert_eq!(found.unwrap(), ["hello"], "{user}");
        }
    }
}

pub(crate) fn hinted_handoff_fills_a_node_that_was_down() {
    let mut cluster = start_cluster();
    let has_hints = |cluster: &Cluster| {
        (0..2).any(|node| cluster.ask(node, "GET", "/admin/ring", "").json()["strays"] != json!([]))
    };

    // Three confirmations are possible only because the quorum is sloppy.
    cluster.kill(2);
    cluster.wait_seen(2, "down");
    for user in 0..USERS {
        request(&cluster, user % 2, "POST", &format!("/chat/users/u{user}/messages?w=3"), HELLO);
    }
    wait_until("fallbacks have hints", || has_hints(&cluster));

    cluster.start_again(2);
    wait_until("the hints are handed off", || !has_hints(&cluster));

    // Nothing was read so far, so read repair cannot have brought these messages.
    cluster.kill(0);
    cluster.kill(1);
    cluster.wait_seen(0, "down");
    cluster.wait_seen(1, "down");
    for user in 0..USERS {
        let found = texts(cluster.address(2), &format!("u{user}"), "&r=1&sloppy=false");
        assert_eq!(found.unwrap(), ["hello"], "u{user}");
    }
}

pub(crate) fn concurrent_puts_stay_siblings_until_a_client_resolves_them() {
    let cluster = start_cluster();
    keep_siblings(&cluster, "carts");
    let path = "/buckets/carts/keys/ann";
    let at = |node| Client::of(cluster.address(node));

    assert_eq!(at(0).put(path, "milk", "", "").unwrap().status, 204);
    assert_eq!(at(1).put(path, "tea", "", "").unwrap().status, 204);
    let siblings = at(2).get(path, "").unwrap();
    assert_eq!(siblings.values, ["milk", "tea"]);

    assert_eq!(at(2).put(path, "milk and tea", &siblings.context, "").unwrap().status, 204);
    assert_eq!(at(0).get(path, "").unwrap().values, ["milk and tea"]);
}
