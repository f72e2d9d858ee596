//! Nodes with the same seeds form exactly one cluster, regardless of which nodes are unreachable at which time.

use crate::dev::free_base_port;
use ringwork_test_support::address::{own_address, own_loopback};
use ringwork_test_support::node::{Launch, RunningNode};
use ringwork_test_support::wait::wait_until;
use std::net::SocketAddr;
use std::path::Path;

/// Configures nodes that all have `seeds` as their `cluster.seeds` setting.
fn launches(directory: &Path, clusters: &[SocketAddr], seeds: &str) -> Vec<Launch> {
    let named = clusters.iter().zip(1..).map(|(cluster, number)| (cluster, format!("n{number}")));
    let launch = |(cluster, name): (&SocketAddr, String)| {
        let launch = Launch::new(&directory.join(&name)).named(&name);
        launch.at(own_address(), *cluster).set(&[&format!("cluster.seeds={seeds}")])
    };
    named.map(launch).collect()
}

fn cluster_of(node: &RunningNode) -> String {
    ringwork_test_support::node::text(&node.ask("GET", "/admin/members", "").json()["cluster"])
}

fn is_ready(node: &RunningNode) -> bool {
    node.ask("GET", "/health/ready", "").status == 200
}

/// Commits the staged joins and waits until the cluster has settled.
fn commit(node: &RunningNode) {
    wait_until("the joins are committed", || {
        let planned = node.ask("POST", "/admin/cluster/plan", "").status == 200;
        planned && node.ask("POST", "/admin/cluster/commit", "").status == 200
    });
    let settled = node.run(&["wait", "settled", "--timeout", "60s"]);
    assert_eq!(settled.status.code(), Some(0), "{}", String::from_utf8_lossy(&settled.stderr));
}

#[test]
fn nodes_that_start_at_once_with_host_names_for_seeds_found_one_cluster() {
    let directory = tempfile::tempdir().unwrap();
    // Only 127.0.0.1 has a name on every machine, so the ports come from below the ephemeral range.
    let base_port = free_base_port(3);
    let clusters: Vec<SocketAddr> =
        (1..=3).map(|node| SocketAddr::from(([127, 0, 0, 1], base_port + 10 * node))).collect();
    let seeds: Vec<String> = clusters.iter().map(|at| format!("localhost:{}", at.port())).collect();
    let launches = launches(directory.path(), &clusters, &seeds.join(","));
    let mut nodes: Vec<RunningNode> = launches.iter().map(Launch::spawn).collect();
    for node in &mut nodes {
        assert_eq!(node.wait_until_answers("/health/ready"), None, "{}", node.log());
    }
    let clusters: Vec<String> = nodes.iter().map(cluster_of).collect();
    assert!(clusters.iter().all(|cluster| *cluster == clusters[0]), "{clusters:?}");
    let founders = nodes.iter().filter(|node| node.log().contains("founds the cluster")).count();
    assert_eq!(founders, 1);
}

/// It replaces its metadata when it joins, so an acknowledged change would be lost.
#[test]
fn a_node_that_waits_for_its_seed_changes_no_metadata() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Launch::new(&directory.path().join("data")).join(own_address()).spawn();
    assert_eq!(node.wait_until_answers("/health/live"), None, "{}", node.log());

    for (path, body) in [
        ("/buckets/b/props", r#"{"props": {"allow_mult": true}}"#),
        ("/admin/bucket-types/t", r#"{"props": {}}"#),
        ("/search/index/books", "{}"),
    ] {
        wait_until("the change is refused", || {
            let answer = node.ask("PUT", path, body);
            assert!(answer.status >= 400, "{path}: {answer:?}");
            answer.body.contains("waits to be taken into a cluster")
        });
    }
}

#[test]
fn a_node_that_joins_never_says_that_an_index_or_a_bucket_type_is_unknown() {
    let directory = tempfile::tempdir().unwrap();
    let seed_address = own_address();
    let seed = Launch::new(&directory.path().join("n1")).named("n1").at(own_address(), seed_address);
    let first = seed.attempt().unwrap();
    assert_eq!(first.ask("PUT", "/search/index/books", "{}").status, 204);
    assert!(first.run(&["bucket-type", "create", "t", "--activate"]).status.success());
    first.kill();

    // The seed returns while the joiner is being asked.
    let mut joiner = Launch::new(&directory.path().join("n2")).named("n2").join(seed_address).spawn();
    assert_eq!(joiner.wait_until_answers("/health/live"), None, "{}", joiner.log());
    let _first = seed.spawn();
    wait_until("the joiner serves", || {
        let statuses = ["/solr/books/get?id=1", "/types/t/props"].repeat(50).into_iter().map(|path| {
            let answer = joiner.ask("GET", path, "");
            assert!([200, 503].contains(&answer.status), "{path}: {answer:?}");
            answer.status
        });
        statuses.max() == Some(200)
    });
}

/// After a power outage, the first node in the seed list starts before the others, with an empty disk.
#[test]
fn a_node_that_founded_a_cluster_alone_joins_the_old_one_with_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let clusters: Vec<SocketAddr> = (0..2).map(|_| SocketAddr::new(own_loopback(), 8099)).collect();
    let seeds = format!("{},{}", clusters[0], clusters[1]);
    let launches = launches(directory.path(), &clusters, &seeds);
    let mut nodes: Vec<RunningNode> = launches.iter().map(Launch::spawn).collect();
    for node in &mut nodes {
        assert_eq!(node.wait_until_answers("/health/ready"), None, "{}", node.log());
    }
    commit(&nodes[0]);
    let old = cluster_of(&nodes[1]);
    let send = |node: &RunningNode, text: &str| {
        let body = format!(r#"{{"text": "{text}"}}"#);
        assert_eq!(node.ask("POST", "/chat/users/ann/messages", &body).status, 201);
        assert_eq!(node.ask("PUT", &format!("/buckets/b/keys/{text}"), text).status, 204);
    };
    send(&nodes[0], "before");
    nodes.into_iter().for_each(RunningNode::stop);
    std::fs::remove_dir_all(launches[0].data()).unwrap();

    let first = launches[0].attempt().unwrap_or_else(|(_, log)| panic!("{log}"));
    assert_ne!(cluster_of(&first), old);
    send(&first, "apart");
    let second = launches[1].attempt().unwrap_or_else(|(_, log)| panic!("{log}"));
    wait_until("there is one cluster", || cluster_of(&first) == old);
    // A node that has joined is not ready until the settings of its new cluster have arrived.
    wait_until("both are ready without a commit", || is_ready(&first) && is_ready(&second));
    for node in [&first, &second] {
        wait_until("what was acknowledged on either side is in it", || {
            let texts: Vec<String> = node.log_of("ann").into_iter().map(|(_, text)| text).collect();
            let stored = |key: &str| node.ask("GET", &format!("/buckets/b/keys/{key}"), "").body == key;
            texts == ["before", "apart"] && stored("before") && stored("apart")
        });
    }
    // After a restart the node keeps its assigned name and stays in the same cluster.
    first.stop();
    let first = launches[0].attempt().unwrap_or_else(|(_, log)| panic!("{log}"));
    assert_eq!(cluster_of(&first), old);
}
