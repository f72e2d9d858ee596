//! Data that is lost on all replicas, and a member that has lost its whole data directory.

use crate::alerts::metric;
use crate::replication::{attempt, refused, run};
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::node::{Launch, program};
use ringwork_test_support::wait::wait_until;
use std::fs;
use std::path::Path;

const SETTINGS: [&str; 1] = ["cluster.ring_size=9"];
const OBJECT: &str = "/buckets/b/keys/k";

fn cluster_with(value: &str) -> Cluster {
    let cluster = Cluster::start(3, &SETTINGS);
    assert_eq!(cluster.ask(0, "PUT", &format!("{OBJECT}?w=3"), value).status, 204);
    run(cluster.node(0), "wait safe");
    cluster
}

fn restart_all(cluster: &mut Cluster, meanwhile: impl Fn(&Path)) {
    cluster.stop_all().iter().for_each(|(_, data)| meanwhile(data));
    (0..3).for_each(|number| cluster.spawn_again(number));
    (0..3).for_each(|number| _ = run(cluster.node(number), "wait ready"));
    cluster.wait_whole();
}

/// Damages the list of tables of the keyspace that has the object, on every node. Its table stays intact.
fn lose_the_object(cluster: &mut Cluster) {
    // While a node has its first journal, it can make all tables again. An idle store replaces a large one.
    let filler = String::from_iter((0..140_000).map(|_| format!("{:016x}", rand::random::<u64>())));
    assert_eq!(cluster.ask(0, "PUT", "/buckets/filler/keys/k?w=3", &filler).status, 204);
    wait_until("the first journals are removed", || {
        cluster.launches.iter().all(|it| !it.data().join("store/0.wal").exists())
    });

    restart_all(cluster, |data| {
        let has_it =
            |table: fs::DirEntry| fs::read(table.path()).unwrap().windows(8).any(|it| it == b"precious");
        let mut keyspaces = fs::read_dir(data.join("store/keyspaces")).unwrap().flatten().map(|it| it.path());
        let keyspace =
            keyspaces.find(|it| fs::read_dir(it.join("tables")).unwrap().flatten().any(has_it)).unwrap();
        let files = fs::read_dir(keyspace).unwrap().flatten();
        for list in files.filter(|it| it.file_name().as_encoded_bytes().starts_with(b"v")) {
            fs::write(list.path(), "damaged").unwrap();
        }
    });
    wait_until("the loss is recorded", || {
        assert_eq!(cluster.ask(1, "GET", OBJECT, "").status, 503);
        metric(cluster.node(1), "partitions_lost", "") == 1.0
    });
}

fn accept_loss(cluster: &Cluster) {
    wait_until("the loss is accepted", || attempt(cluster.node(0), "accept-loss --yes").is_ok());
    run(cluster.node(0), "wait safe");
}

#[test]
fn a_loss_stays_until_it_is_accepted() {
    let mut cluster = cluster_with("precious");
    lose_the_object(&mut cluster);
    restart_all(&mut cluster, |data| fs::remove_dir_all(data.join("store.damaged")).unwrap());

    for (method, path) in [("GET", OBJECT), ("PUT", OBJECT), ("GET", "/buckets/b/keys?keys=true")] {
        assert_eq!(cluster.ask(2, method, path, "").status, 503, "{method} {path}");
    }
    for line in ["doctor", "wait safe --timeout 3s"] {
        refused(cluster.node(0), line, "lost on all replicas");
    }
    refused(cluster.node(0), "accept-loss", "--yes");
    wait_until("other modules serve", || cluster.ask(0, "GET", "/chat/users", "").status == 200);
    let backups = tempfile::tempdir().unwrap();
    run(cluster.node(0), &format!("backup {} --allow-partial", backups.path().display()));

    accept_loss(&cluster);
    assert_eq!(cluster.ask(2, "GET", OBJECT, "").status, 404);
    assert_eq!(metric(cluster.node(2), "partitions_lost", ""), 0.0);
}

#[test]
fn salvaged_rows_are_restored_before_the_loss_is_accepted() {
    let mut cluster = cluster_with("precious");
    lose_the_object(&mut cluster);

    let directory = tempfile::tempdir().unwrap();
    let backups = directory.path().join("backups").display().to_string();
    let flag = format!("--salvage={}", cluster.launches[0].data().display());
    let salvage = Launch::new(&directory.path().join("data")).flag(flag.leak()).attempt().unwrap();
    run(&salvage, "wait settled");
    run(&salvage, &format!("backup {backups}"));

    run(cluster.node(0), &format!("restore {backups}"));
    accept_loss(&cluster);
    assert_eq!(cluster.ask(2, "GET", OBJECT, "").body, "precious");
}

#[test]
fn an_emptied_founder_ends_and_does_not_start_again() {
    let mut cluster = cluster_with("precious");
    cluster.stop(0);
    let directory = tempfile::tempdir().unwrap();
    let emptied = cluster.launches[0].clone().over(&directory.path().join("data"));

    assert_eq!(emptied.spawn().wait().unwrap().code(), Some(1));
    cluster.stop_all();
    let (_, said) = emptied.attempt().err().unwrap();
    assert!(
        said.lines().last().unwrap().starts_with("error: this node has lost its data directory"),
        "{said}"
    );
}

#[test]
fn clusters_that_swap_addresses_keep_running() {
    let mut clusters = ["east", "west"].map(cluster_with);
    let addresses = clusters.each_ref().map(|cluster| cluster.launches[0].cluster);
    clusters.iter_mut().for_each(|cluster| cluster.stop(0));
    for (cluster, address) in clusters.iter_mut().zip(addresses.into_iter().rev()) {
        cluster.launches[0].cluster = address;
        cluster.spawn_again(0);
    }

    for (cluster, value) in clusters.iter().zip(["east", "west"]) {
        run(cluster.node(0), "wait safe");
        assert_eq!(cluster.ask(0, "GET", OBJECT, "").body, value);
    }
}

#[test]
fn a_bucket_with_one_copy_is_lost_with_one_node() {
    let mut cluster = cluster_with("precious");
    assert_eq!(cluster.ask(0, "PUT", "/buckets/single/props", r#"{"props": {"n_val": 1}}"#).status, 204);
    let paths = Vec::from_iter((0..20).map(|key| format!("/buckets/single/keys/{key}")));
    paths.iter().for_each(|path| assert_eq!(cluster.ask(0, "PUT", path, "1").status, 204));

    cluster.kill(2);
    cluster.wait_seen(2, "down");
    run(cluster.node(0), "cluster down n3");
    wait_until("the plan warns", || {
        let plan = attempt(cluster.node(0), "cluster force-remove n3")
            .and_then(|_| attempt(cluster.node(0), "cluster plan"));
        plan.is_ok_and(|plan| plan.contains("kv with n_val=1"))
    });
    run(cluster.node(0), "cluster commit");
    wait_until("the loss is recorded", || metric(cluster.node(0), "partitions_lost", "") == 3.0);

    let statuses = std::collections::BTreeSet::from_iter(
        paths.iter().map(|path| cluster.ask(0, "GET", path, "").status),
    );
    assert_eq!(statuses, [200, 503].into());
    assert_eq!(cluster.ask(0, "GET", "/buckets/single/keys?keys=true", "").status, 503);
    assert_eq!(cluster.ask(0, "GET", OBJECT, "").body, "precious");
}

#[test]
fn a_rebuilt_node_alone_does_not_answer_with_nothing() {
    let mut cluster = cluster_with("precious");
    cluster.stop_all();
    fs::remove_dir_all(cluster.launches[0].data().join("store")).unwrap();

    let node = cluster.launches[0].clone().rebuilding().attempt().unwrap();
    assert_eq!(node.ask("GET", &format!("{OBJECT}?r=1"), "").status, 503);
}

#[test]
fn an_emptied_founder_without_its_certificates_ends() {
    let directory = tempfile::tempdir().unwrap();
    let create = ["cert", "create", "n1=127.0.0.1", "n2=127.0.0.1"];
    assert!(program().args(create).current_dir(&directory).output().unwrap().status.success());
    let mut cluster = Cluster::start(2, &SETTINGS);
    cluster.stop_all();

    let certificates = format!("security.certificates={}/certificates/n2", directory.path().display());
    let _secured = cluster.launches[1].clone().set(&[&certificates, "security.required=true"]).spawn();
    let mut emptied = cluster.launches[0].clone().over(&directory.path().join("data")).spawn();
    assert_eq!(emptied.wait().unwrap().code(), Some(1));
    assert!(emptied.log().contains("has lost its data directory"));
}
