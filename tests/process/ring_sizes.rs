//! `cluster plan` and `doctor` say when a ring does not suit its nodes.

use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::wait::wait_until;

#[test]
fn unsuitable_rings_get_warnings() {
    for (size, is_crowded, is_small) in [(8, true, true), (16, true, false), (12, false, false)] {
        let cluster = Cluster::apart(3, &[&format!("cluster.ring_size={size}")]);
        let said = |command: &[&str]| String::from_utf8(cluster.node(0).run(command).stdout).unwrap();
        wait_until("both joins are staged", || cluster.members(0)["staged"][1].is_object());
        let plan = cluster.ask(0, "POST", "/admin/cluster/plan", "").json()["warnings"].to_string();
        assert_eq!(
            (plan.contains("stay on one node"), plan.contains("too few")),
            (is_crowded, is_small),
            "{plan}"
        );

        cluster.form();
        let found = said(&["doctor"]);
        assert_eq!(
            (found.contains("share a node"), found.contains("too few")),
            (is_crowded, is_small),
            "{found}"
        );
    }
}

#[test]
fn shared_nodes_are_named_while_hints_wait() {
    let mut cluster = Cluster::start(3, &["cluster.ring_size=16"]);
    cluster.kill(2);
    cluster.wait_seen(2, "down");
    (0..5).for_each(|key| drop(cluster.ask(0, "PUT", &format!("/buckets/b/keys/{key}"), "1")));
    wait_until("there are hints", || cluster.members(0)["settled"] == false);

    let found = String::from_utf8(cluster.node(0).run(&["doctor"]).stdout).unwrap();
    assert!(found.contains("share a node") && !found.contains("rebalance"), "{found}");
}
