//! A replica gets the writes that were acknowledged while its node had failed but was not yet seen as down.

use ringwork_test_support::cluster::{Cluster, send, texts};
use ringwork_test_support::wait::wait_until;

const USERS: usize = 30;

#[test]
fn a_node_that_returns_has_every_write() {
    // Without comparisons, only hints can deliver the writes.
    let mut cluster = Cluster::start(3, &["cluster.ring_size=12", "repair.exchanges=0"]);
    cluster.wait_settled();

    cluster.node(2).signal("STOP");
    for user in 0..USERS {
        assert_eq!(send(cluster.address(0), &format!("u{user}"), "hello", "").unwrap().status, 201);
    }
    cluster.kill(2);
    cluster.wait_seen(2, "down");

    cluster.start_again(2);
    cluster.wait_settled();
    wait_until("n3 is complete", || {
        cluster.ask(2, "GET", "/admin/ring", "").json()["incomplete"] == serde_json::json!([])
    });
    cluster.kill(0);
    cluster.kill(1);
    for user in 0..USERS {
        let found = texts(cluster.address(2), &format!("u{user}"), "&r=1");
        assert_eq!(found, Some(vec!["hello".to_owned()]), "u{user}");
    }
}
