//! A user's program has its own name and version, and operators see a deploy that is half finished.

use crate::nodes::{LEDGER, cluster_of, run};
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::wait::wait_until;
use serde_json::{Value, json};
use std::process::Command;

const DIFFERENT: &str = "the members run different versions";

/// All that a release of the program prints for a command that needs no node.
fn printed(release: &str, line: &str) -> String {
    let output = Command::new(LEDGER).env("LEDGER_RELEASE", release).args(line.split(' ')).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn deploy(cluster: &mut Cluster, number: usize) {
    cluster.stop(number);
    cluster.launches[number] = cluster.launches[number].clone().variable("LEDGER_RELEASE", "3f2a9c1");
    cluster.start_again(number);

    for line in ["wait ready", "wait settled", "wait safe"] {
        run(cluster.node(number), line).unwrap();
    }
}

#[test]
fn a_program_names_itself() {
    assert!(printed("1.4.0", "--version").starts_with("ledger 1.4.0 (ringwork "));
    assert!(printed("1\t4", "--version").contains("is not a valid version"));

    for line in ["cluster --help", "start --help", "--name n1 --help", "config reference"] {
        let text = printed("1.4.0", line);
        assert!(text.contains("ledger cluster") || text.contains("ledger config"), "{text}");
        assert!(!text.contains("ringwork cluster") && !text.contains("ringwork config"), "{text}");
    }
}

#[test]
fn a_program_with_entities_has_the_version_of_its_package() {
    let output = Command::new(LEDGER).arg("--version").output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();

    assert!(text.starts_with(concat!("ledger ", env!("CARGO_PKG_VERSION"), " (ringwork ")), "{text}");
}

#[test]
fn a_half_finished_deploy_is_seen_and_blocks_nothing() {
    let mut cluster = cluster_of(LEDGER, &[]);
    let doctor = |cluster: &Cluster| run(cluster.node(0), "doctor").unwrap_or_else(|printed| printed);
    assert!(!doctor(&cluster).contains(DIFFERENT));
    let status: Value = serde_json::from_str(&run(cluster.node(0), "status --json").unwrap()).unwrap();
    assert!(status["time_zones"].as_str().is_some_and(|version| version >= "2026f"), "{status}");
    assert!(run(cluster.node(0), "cluster plan").unwrap_err().contains("'ledger cluster join'"));

    deploy(&mut cluster, 1);
    let names_both = |text: &str| {
        ["ledger 3f2a9c1 (ringwork ", ") on n2", ") on n1, n3"].into_iter().all(|part| text.contains(part))
    };
    wait_until("doctor names the nodes of each version", || {
        let text = doctor(&cluster);
        text.contains(&format!("warning  members: {DIFFERENT}")) && names_both(&text)
    });

    let deployed = json!({ "name": "ledger", "version": "3f2a9c1" });
    for line in ["status", "cluster status"] {
        wait_until("the status has both versions", || names_both(&run(cluster.node(0), line).unwrap()));
        wait_until("its JSON has the new one", || {
            let text = run(cluster.node(0), &format!("{line} --json")).unwrap();
            let status: Value = serde_json::from_str(&text).unwrap();
            status["programs"][1]["program"] == deployed && status["programs"][1]["nodes"] == json!(["n2"])
        });
    }

    let metric = r#"ringwork_program_info{name="ledger",version="3f2a9c1"} 1"#;
    assert!(cluster.ask(1, "GET", "/metrics", "").body.contains(metric));
    assert!(cluster.ask(1, "GET", "/admin/ui", "").body.contains("<title>ledger</title>"));

    deploy(&mut cluster, 0);
    deploy(&mut cluster, 2);
    wait_until("the deploy is finished", || doctor(&cluster).contains("ok       members"));
}
