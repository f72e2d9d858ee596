//! Solr's interface through several nodes.

use ringwork_test_support::cluster::Cluster;

#[test]
fn a_commit_warns_while_a_node_is_down() {
    let mut cluster = Cluster::start(2, &["cluster.ring_size=8"]);
    assert!(cluster.node(0).run(&["search", "index", "create", "shop"]).status.success());
    let has_warning = |cluster: &Cluster| {
        let answer = cluster.ask(0, "POST", "/solr/shop/update?commit=true", r#"[{"id": "1"}]"#);
        assert_eq!(answer.status, 200, "{}", answer.body);
        answer.json()["responseHeader"]["warning"].is_string()
    };
    assert!((0..3).any(|_| !has_warning(&cluster)), "a busy node may miss a commit, but not all");

    cluster.kill(1);
    cluster.wait_seen(1, "down");
    assert!(has_warning(&cluster));
}
