//! Nodes with `cluster.automatic` as processes: what the simulator cannot show, such as the restart under another
//! identity, the files of a removed node, and the commands. tests/scale/losses/automation.rs has the faults.

use crate::alerts::metric;
use ringwork_test_support::address::own_address;
use ringwork_test_support::cluster::{send, texts};
use ringwork_test_support::node::{Launch, RunningNode};
use ringwork_test_support::wait::wait_until;

fn printed(node: &RunningNode, arguments: &[&str]) -> String {
    let output = node.run(arguments);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn id_of(node: &RunningNode) -> serde_json::Value {
    node.ask("GET", "/admin/status", "").json()["id"].clone()
}

#[track_caller]
fn wait_for_line(node: &RunningNode, line: &str) {
    wait_until(line, || node.log().contains(line));
}

#[test]
fn a_cluster_forms_heals_and_shrinks_without_plans_and_commits() {
    let directory = tempfile::tempdir().unwrap();
    let addresses = [(); 5].map(|()| (own_address(), own_address()));
    let launch = |number: usize| {
        let (http, cluster) = addresses[number - 1];
        let name = format!("n{number}");
        let launch = Launch::new(&directory.path().join(&name)).at(http, cluster).named(&name);
        let launch =
            launch.set(&["cluster.automatic=true", "cluster.ring_size=12", "cluster.expected_nodes=4"]);
        addresses[..3].iter().fold(launch, |launch, (_, seed)| launch.join(*seed))
    };
    let wait_safe = |node: &RunningNode| {
        assert!(printed(node, &["wait", "safe", "--timeout", "90s"]).contains("is safe"))
    };

    let [first, second, third] = [1, 2, 3].map(|number| launch(number).spawn());
    wait_for_line(&first, "the automation waits: 3 of the 4 nodes");
    wait_for_line(&first, "ready at");
    assert_eq!(metric(&first, "automation_waiting", ""), 1.0);
    assert_eq!(send(first.address, "ann", "too early", "").unwrap().status, 503);
    let findings = printed(&first, &["doctor"]);
    assert!(
        findings.contains("problem  automation: no member serves") && !findings.contains("'commit'"),
        "{findings}"
    );

    let mut fourth = launch(4).spawn();
    wait_for_line(&first, "the automation has admitted n2, n3, n4");
    wait_safe(&first);
    assert_eq!(send(first.address, "ann", "hello", "?w=3").unwrap().status, 201);

    // A node that was given a member's name does not take its place, not even while that member is down.
    let (http, cluster) = addresses[4];
    let namesake = Launch::new(&directory.path().join("namesake")).at(http, cluster).named("n2");
    let namesake =
        namesake.set(&["cluster.automatic=true", "cluster.ring_size=12"]).join(addresses[0].1).spawn();
    wait_for_line(&namesake, "a member named n2 was running");

    // An empty volume. Nothing happens while the automation is paused.
    let id = id_of(&second);
    assert!(first.run(&["set", "cluster.automatic", "false"]).status.success());
    second.kill();
    std::fs::remove_dir_all(launch(2).data()).unwrap();
    let second = launch(2).spawn();
    wait_for_line(&second, "it is paused");
    assert!(printed(&first, &["doctor"]).contains("automation: it is paused"));

    assert!(first.run(&["unset", "cluster.automatic"]).status.success());
    wait_for_line(&second, "the store is new");
    wait_safe(&first);
    assert_eq!(id_of(&second), id);
    assert!(!namesake.log().contains("to take the place of the member"), "{}", namesake.log());
    namesake.kill();

    let refused = printed(&third, &["cluster", "keep", "n1", "n2", "--timeout", "5s"]);
    assert!(refused.contains("too few nodes would remain for 3 copies"), "{refused}");
    let misspelt = printed(&third, &["cluster", "keep", "n1", "n2", "n3", "m4"]);
    assert!(misspelt.contains("m4 is no member, and n4 would leave"), "{misspelt}");
    // The command is run at the node that leaves.
    let kept = fourth.run(&["cluster", "keep", "n1", "n2", "n3", "--timeout", "90s"]);
    assert!(kept.status.success(), "{kept:?}");
    assert_eq!(fourth.wait().and_then(|status| status.code()), Some(0));
    assert_eq!(texts(second.address, "ann", "").unwrap(), ["hello"]);

    let fourth = launch(4).spawn();
    wait_for_line(&fourth, "n4 is in cluster.excluded");
    assert_eq!(std::fs::read_dir(launch(4).data().join("removed")).unwrap().count(), 1);
    wait_until("doctor names it", || printed(&first, &["doctor"]).contains("n4 asks to join"));

    let checklist = printed(&first, &["doctor", "--production"]);
    for problem in ["no login is needed at n1, n2, n3", "no backup has finished", "the metrics of n2, n3 in"]
    {
        assert!(checklist.contains(problem), "{checklist}");
    }

    // No node is admitted while a member is down, and none is in service before that.
    third.kill();
    assert!(first.run(&["unset", "cluster.excluded"]).status.success());
    wait_until("it has joined", || {
        printed(&first, &["wait", "settled", "--timeout", "2s"]).contains("n4 waits")
    });
    wait_until("its probe says why", || {
        fourth.ask("GET", "/health/safe", "").body.contains("to be admitted")
    });
}

#[test]
fn a_setting_that_would_have_no_effect_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    for (setting, reason) in [
        ("cluster.automatic=true", "needs cluster.seeds"),
        ("cluster.remove_after=1h", "need cluster.automatic"),
        ("security.host_names=shop.example", "need security.secret"),
        ("security.secret=missing", "missing/authority.pem"),
    ] {
        let (code, log) = RunningNode::refused(directory.path(), &[setting]);
        assert!(code == Some(1) && log.contains(reason), "{setting}: {log}");
    }
}
