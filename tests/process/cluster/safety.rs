//! The check whether a node may stop, and nodes whose program or number of copies does not fit.

use crate::alerts::metric;
use crate::modules::cluster_of;
use crate::replication::{attempt, refused, run};
use ringwork_test_support::client::ask;
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::node::Launch;
use ringwork_test_support::wait::wait_until;

const SETTINGS: [&str; 1] = ["cluster.ring_size=9"];

fn passes_probe(cluster: &Cluster, number: usize) -> bool {
    ask(cluster.address(number), "GET", "/health/safe", &[], "").is_some_and(|answer| answer.status == 200)
}

#[test]
fn the_command_needs_all_nodes_and_the_probe_only_its_own() {
    let mut cluster = Cluster::apart(3, &SETTINGS);
    wait_until("all pass the probe", || (0..3).all(|number| passes_probe(&cluster, number)));
    wait_until("two are joining", || metric(cluster.node(0), "members_joining", "") == 2.0);
    refused(cluster.node(0), "wait safe --timeout 3s", "only copies");

    cluster.form();
    run(cluster.node(0), "wait safe");

    // The others have not noticed it yet.
    cluster.kill(2);
    refused(cluster.node(0), "wait safe --timeout 5s", "n3");
    cluster.wait_seen(2, "down");
    assert!(passes_probe(&cluster, 0) && passes_probe(&cluster, 1));

    cluster.stop_all();
    (0..2).for_each(|number| cluster.spawn_again(number));
    wait_until("two of three get into service", || (0..2).all(|number| passes_probe(&cluster, number)));
}

#[test]
fn a_bucket_with_one_copy_is_not_safe_until_it_has_more() {
    let mut cluster = Cluster::start(3, &SETTINGS);
    run(cluster.node(0), "bucket-type create scratch n_val=1 --activate");
    let paths = Vec::from_iter((0..60).map(|key| format!("/types/scratch/buckets/b/keys/{key}")));
    paths.iter().for_each(|path| assert_eq!(cluster.ask(0, "PUT", path, "1").status, 204));
    refused(cluster.node(0), "wait safe --timeout 5s", "raise the n_val of the buckets");

    run(cluster.node(0), "bucket-type update scratch n_val=3");
    run(cluster.node(0), "wait safe");
    cluster.stop(2);
    paths.iter().for_each(|path| assert_eq!(cluster.ask(0, "GET", path, "").status, 200));
}

#[test]
fn the_command_warns_of_a_bucket_that_needs_every_replica() {
    let cluster = Cluster::start(3, &SETTINGS);
    let warns = || {
        let output = cluster.node(0).run(&["wait", "safe"]);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).contains("\"strict\" need every")
    };
    assert!(!warns());

    run(cluster.node(0), "bucket-type create strict pw=3 --activate");
    assert!(warns());
}

#[test]
fn a_rollout_by_the_probe_stops_at_a_node_that_takes_no_writes() {
    let mut cluster = Cluster::start(3, &SETTINGS);
    wait_until("all pass the probe", || (0..3).all(|number| passes_probe(&cluster, number)));
    cluster.stop(2);
    cluster.launches[2] = cluster.launches[2].clone().set(&["store.free_bytes_min=16TiB"]);
    cluster.start_again(2);

    wait_until("the probe names the disk", || {
        let answer = cluster.ask(2, "GET", "/health/safe", "");
        assert_eq!(answer.status, 503);
        answer.body.contains("its disk takes no writes")
    });
}

#[test]
fn hints_that_wait_are_named() {
    let mut cluster = Cluster::start(3, &SETTINGS);
    (0..2).for_each(|number| _ = run(cluster.node(number), "handoff pause"));
    cluster.stop(2);
    cluster.wait_seen(2, "down");
    assert_eq!(cluster.ask(0, "PUT", "/buckets/b/keys/k?w=3", "1").status, 204);
    cluster.start_again(2);

    wait_until("the command names them", || {
        attempt(cluster.node(0), "wait settled --timeout 1s")
            .is_err_and(|why| why.contains("hints for n3 wait"))
    });
}

#[test]
fn a_rollout_stops_at_an_actor_that_panics_when_it_starts() {
    let mut cluster = cluster_of("two_modules");
    cluster.stop(2);
    cluster.launches[2] = cluster.launches[2].clone().variable("LISTS_ARE_BROKEN", "1");
    cluster.start_again(2);

    wait_until("the metric shows it", || metric(cluster.node(2), "modules_failing", "") == 1.0);
    refused(cluster.node(0), "wait safe --timeout 3s", "the module lists fails soon after each start");
    assert!(!passes_probe(&cluster, 2));
    assert_eq!(cluster.node(0).run(&["doctor"]).status.code(), Some(1));
}

#[test]
fn the_probe_paces_the_correction_of_a_module_that_fails_everywhere() {
    let mut cluster = cluster_of("two_modules");
    let sound = cluster.launches.clone();
    cluster.stop_all();
    for (number, launch) in sound.iter().enumerate() {
        cluster.launches[number] = launch.clone().variable("LISTS_ARE_BROKEN", "1");
        cluster.spawn_again(number);
    }
    wait_until("all are in service", || (0..3).all(|number| passes_probe(&cluster, number)));
    wait_until("all show it", || {
        (0..3).all(|number| metric(cluster.node(number), "modules_failing", "") == 1.0)
    });

    (0..2).for_each(|number| _ = run(cluster.node(number), "handoff pause"));
    cluster.stop(2);
    cluster.wait_seen(2, "down");
    assert_eq!(cluster.ask(0, "POST", "/sums/k", "1").status, 200);
    cluster.launches[2] = sound[2].clone();
    cluster.start_again(2);
    refused(cluster.node(0), "wait safe --timeout 5s", "restart that node first");
    assert!(!passes_probe(&cluster, 2), "it lacks a write");

    (0..2).for_each(|number| _ = run(cluster.node(number), "handoff resume"));
    wait_until("only the corrected node is in service", || {
        passes_probe(&cluster, 2) && !passes_probe(&cluster, 0)
    });
}

#[test]
fn a_node_whose_actors_panic_is_not_admitted() {
    let mut cluster = cluster_of("two_modules");
    let program = crate::modules::example("two_modules");
    let joiner = cluster.add_with(|launch| {
        launch.by(&program).set(&crate::modules::SETTINGS).variable("LISTS_ARE_BROKEN", "1")
    });
    cluster.wait_seen(joiner, "up");

    wait_until("the plan objects", || {
        attempt(cluster.node(0), "cluster plan").is_ok_and(|plan| plan.contains("the module lists fails"))
    });
    refused(cluster.node(0), "cluster commit", "n4 cannot join");
    assert!(!passes_probe(&cluster, joiner));
    assert!(
        String::from_utf8_lossy(&cluster.node(0).run(&["doctor"]).stdout).contains("n4, which is joining")
    );
}

#[test]
fn a_module_that_was_dropped_is_fetched_again_before_it_counts() {
    let mut cluster = Cluster::start(3, &[SETTINGS[0], "repair.items_per_second=100"]);
    let paths = Vec::from_iter((0..120).map(|key| format!("/buckets/b/keys/{key}")));
    paths.iter().for_each(|path| assert_eq!(cluster.ask(0, "PUT", &format!("{path}?w=3"), "1").status, 204));
    run(cluster.node(0), "wait safe");

    let with_module = cluster.launches.clone();
    let without = |launch: &Launch| {
        launch.clone().set(&["kv.enabled=false", "search.enabled=false"]).flag("--drop-module=kv")
    };
    for (number, launch) in [(0, without(&with_module[0])), (1, without(&with_module[1]))] {
        cluster.stop(number);
        cluster.launches[number] = launch;
        cluster.start_again(number);
    }
    for number in [1, 0] {
        cluster.stop(number);
        cluster.launches[number] = with_module[number].clone();
        cluster.start_again(number);
    }

    run(cluster.node(0), "wait safe");
    cluster.stop(2);
    paths.iter().for_each(|path| assert_eq!(cluster.ask(0, "GET", path, "").status, 200));
}

#[test]
fn a_rolling_restart_by_the_probe_keeps_what_is_in_memory() {
    let mut cluster = cluster_of("memory_chat");
    let paths = Vec::from_iter((0..100).map(|user| format!("/log/u{user}")));
    paths.iter().for_each(|path| assert_eq!(cluster.ask(0, "POST", path, "hello").status, 200));

    for number in 0..3 {
        cluster.stop(number);
        cluster.spawn_again(number);
        wait_until("it passes the probe", || passes_probe(&cluster, number));
    }
    paths.iter().for_each(|path| assert_eq!(cluster.ask(0, "GET", path, "").body, r#"["hello"]"#));
}

#[test]
fn a_node_that_does_not_fit_cannot_join() {
    let cluster = Cluster::apart(1, &SETTINGS);
    run(cluster.node(0), "wait settled");

    for (setting, reason) in [("quorum.n_val=2", "quorum.n_val"), ("chat.enabled=false", "lacks")] {
        let directory = tempfile::tempdir().unwrap();
        let node =
            Launch::new(&directory.path().join("data")).set(&SETTINGS).set(&[setting]).attempt().unwrap();
        refused(&node, &format!("cluster join {}", cluster.launches[0].cluster), reason);
    }
}

#[test]
fn data_of_a_module_that_is_off_is_not_lost_in_a_move() {
    let mut cluster = Cluster::apart(1, &SETTINGS);
    run(cluster.node(0), "wait ready");
    assert_eq!(cluster.ask(0, "POST", "/chat/users/ann/messages", r#"{"text": "hello"}"#).status, 201);
    let restart = |cluster: &mut Cluster, change: fn(Launch) -> Launch| {
        cluster.stop(0);
        cluster.launches[0] = change(cluster.launches[0].clone());
        cluster.start_again(0);
    };
    let commit = |cluster: &Cluster| {
        attempt(cluster.node(0), "cluster plan").and_then(|_| attempt(cluster.node(0), "cluster commit"))
    };

    restart(&mut cluster, |launch| launch.set(&["chat.enabled=false"]));
    cluster.add(&SETTINGS);
    assert!(commit(&cluster).unwrap_err().contains("--drop-module chat"));

    restart(&mut cluster, |launch| launch.flag("--drop-module=chat"));
    wait_until("the join is committed", || commit(&cluster).is_ok());
}

#[test]
fn a_rollout_without_a_module_stops_unless_that_is_intended() {
    let mut cluster = Cluster::start(3, &SETTINGS);
    run(cluster.node(0), "wait safe");

    cluster.stop(2);
    cluster.launches[2] = cluster.launches[2].clone().set(&["chat.enabled=false"]);
    cluster.start_again(2);
    refused(cluster.node(2), "wait safe --timeout 3s", "lacks the module chat");
    assert!(!passes_probe(&cluster, 2));

    cluster.stop(2);
    cluster.launches[2] = cluster.launches[2].clone().flag("--drop-module=chat");
    cluster.start_again(2);
    run(cluster.node(2), "wait safe");
}

#[test]
fn an_emptied_first_seed_fails_the_probe() {
    let mut cluster = Cluster::start(3, &SETTINGS);
    cluster.stop_all();
    std::fs::remove_dir_all(cluster.launches[0].data()).unwrap();
    cluster.launches[0] =
        cluster.launches.iter().fold(cluster.launches[0].clone(), |first, seed| first.join(seed.cluster));

    cluster.start_again(0);
    assert!(!passes_probe(&cluster, 0));
    (1..3).for_each(|number| cluster.spawn_again(number));
    wait_until("it has joined", || cluster.ask(0, "GET", "/health/safe", "").body.contains("force-replace"));
}

#[test]
fn a_module_that_only_an_absent_member_may_run_is_explained() {
    let mut cluster = Cluster::start(2, &SETTINGS);
    run(cluster.node(0), "wait safe");

    cluster.stop(1);
    cluster.stop(0);
    cluster.launches[0] = cluster.launches[0].clone().set(&["chat.enabled=false"]);
    cluster.start_again(0);
    wait_until("doctor names the way out", || {
        let findings = attempt(cluster.node(0), "doctor").unwrap_or_else(|findings| findings);
        findings.contains("lacks the module chat, which the cluster ran when all members last answered")
    });
}
