//! Entities and workflows while their Raft group loses members.

use crate::program::{request, run, start_cluster};
use ringwork_test_support::client::ask;
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::wait::wait_until;
use serde_json::{Value, json};

pub(crate) fn balance(cluster: &Cluster, node: usize, key: &str) -> i64 {
    request(cluster, node, "GET", &format!("/accounts/{key}/balance"), "").body.parse().unwrap()
}

/// Starts a workflow that pays 30 cents from `from` to the shop, and lets it run until it waits for the approval.
pub(crate) fn begin_payment(cluster: &Cluster, node: usize, from: &str) {
    let before = balance(cluster, node, from);
    let payment = json!({ "to": "shop", "cents": 30 }).to_string();

    request(cluster, node, "POST", &format!("/accounts/{from}/pay"), &payment);
    wait_until("the payment is debited", || balance(cluster, node, from) == before - 30);
}

pub(crate) fn finish_payment(cluster: &Cluster, node: usize, from: &str) {
    let before = balance(cluster, node, from);
    assert_eq!(balance(cluster, node, "shop"), 0, "the workflow has not waited");

    request(cluster, node, "POST", &format!("/accounts/{from}/approve"), "{}");
    wait_until("the payment is credited", || balance(cluster, node, "shop") == 30);
    assert_eq!(balance(cluster, node, from), before, "the replay has debited again");
}

fn leader_of(cluster: &Cluster, key: &str) -> usize {
    let shown: Value =
        serde_json::from_str(&run(cluster, &["entities", "show", "accounts", key, "--json"])).unwrap();
    ["n1", "n2", "n3"].iter().position(|name| shown["leader"] == *name).unwrap()
}

pub(crate) fn a_workflow_and_its_money_survive_the_kill_of_their_leader() {
    let mut cluster = start_cluster();
    let deposit = |cluster: &Cluster, node| {
        let once = [("idempotency-key", "opening")];
        ask(cluster.address(node), "POST", "/accounts/ann/add", &once, r#"{"cents": 100}"#).unwrap().body
    };
    assert_eq!(deposit(&cluster, 0), "100");
    begin_payment(&cluster, 0, "ann");

    let leader = leader_of(&cluster, "ann");
    let survivor = (leader + 1) % 3;
    cluster.kill(leader);
    assert_eq!(balance(&cluster, survivor, "ann"), 70);
    assert_eq!(deposit(&cluster, survivor), "100", "a retry gets the first reply");
    finish_payment(&cluster, survivor, "ann");

    // The old leader has missed the credit, but must not answer from its own copy.
    cluster.start_again(leader);
    assert_eq!(balance(&cluster, leader, "shop"), 30);
    assert_eq!(balance(&cluster, leader, "ann"), 70);
}

pub(crate) fn a_leader_without_a_majority_acknowledges_nothing() {
    let mut cluster = start_cluster();
    request(&cluster, 0, "POST", "/accounts/ann/add", r#"{"cents": 100}"#);
    let leader = leader_of(&cluster, "ann");
    let followers = [(leader + 1) % 3, (leader + 2) % 3];

    // Paused followers keep their connections, so the leader still believes that it leads, and appends the call.
    for follower in followers {
        cluster.node(follower).signal("STOP");
    }
    let answer = cluster.ask(leader, "POST", "/accounts/ann/add?timeout=2000", r#"{"cents": 1}"#);
    assert!(matches!(answer.status, 503 | 504), "one copy is no commit: {answer:?}");

    // The followers die before they read that call, and then go on without the leader.
    for node in 0..3 {
        cluster.kill(node);
    }
    for follower in followers {
        cluster.spawn_again(follower);
    }
    for follower in followers {
        assert_eq!(cluster.node_mut(follower).wait_until_answers("/health/ready"), None);
        assert_eq!(balance(&cluster, follower, "ann"), 100);
    }
}
