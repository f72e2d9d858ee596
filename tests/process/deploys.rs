//! Deploys of actors, items and vnodes on three processes, by the procedure of docs/new-version.md.

use crate::modules::{SETTINGS, example};
use ringwork_test_support::client::ask;
use ringwork_test_support::cluster::{Cluster, launches};
use ringwork_test_support::load::SetOnDrop;
use ringwork_test_support::node::Launch;
use ringwork_test_support::wait::wait_until;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, RwLock};
use std::time::Duration;

const CHANGING: [&str; 3] = ["tally", "peaks", "meter"];

fn cluster_with(release: &'static str) -> Cluster {
    let directory = tempfile::tempdir().unwrap();
    let of_release = |launch: Launch| launch.by(&example("deploys")).variable("RELEASE", release);
    let nodes = launches(directory.path(), 3, &SETTINGS).into_iter().map(of_release).collect();
    let cluster = Cluster::of(nodes, directory);
    cluster.form();
    cluster
}

/// Runs a command of a program against a node. Returns whether it has succeeded, and all that it has printed.
fn run(program: &str, release: &str, node: SocketAddr, arguments: &[&str]) -> (bool, String) {
    let mut command = Command::new(example(program));
    let ended = command.env("RELEASE", release).args(arguments).args(["--node", &format!("http://{node}")]);
    let ended = ended.output().unwrap();
    (ended.status.success(), String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap())
}

fn says(cluster: &Cluster, release: &str, arguments: &[&str], succeeds: bool, words: &str) {
    let (has_succeeded, printed) = run("deploys", release, cluster.address(0), arguments);
    assert!(has_succeeded == succeeds && printed.contains(words), "{arguments:?}: {printed}");
}

fn restart(cluster: &mut Cluster, number: usize, release: &'static str) {
    cluster.stop(number);
    let launch = cluster.launches[number].clone().variable("RELEASE", release);
    cluster.launches[number] = if release == "0" { launch.dropping(&CHANGING) } else { launch };
    cluster.start_again(number);
}

fn deploy(cluster: &mut Cluster, number: usize, release: &'static str) {
    restart(cluster, number, release);
    let (is_safe, printed) = run("deploys", release, cluster.address(number), &["wait", "safe"]);
    assert!(is_safe, "{printed}");
}

/// Clients of all modules, each with a key of its own.
#[derive(Default)]
struct Clients {
    /// Clients share a node's lock while they use the node. Its restart takes the lock exclusively.
    in_use: [RwLock<()>; 3],
    /// While a module is being added or removed, its requests may fail.
    must_serve: AtomicBool,
    rounds: AtomicU64,
    faults: Mutex<Vec<String>>,
    have_ended: AtomicBool,
}

impl Clients {
    fn run(&self, module: &str, nodes: &[SocketAddr]) {
        let mut acknowledged = None;
        for number in (1_i64..).take_while(|_| !self.have_ended.load(Ordering::Relaxed)) {
            std::thread::sleep(Duration::from_millis(10));
            let at = number as usize % nodes.len();
            let Ok(_using) = self.in_use[at].try_read() else { continue };
            let must_serve = module == "steady" || self.must_serve.load(Ordering::Relaxed);
            let asked = |method, path: String| {
                let answer = ask(nodes[at], method, &path, &[], "");
                let outcome = answer.as_ref().map(|answer| (answer.status, &answer.body));
                if must_serve && !matches!(outcome, Some((200, _))) {
                    self.faults.lock().unwrap().push(format!("{method} {path} at n{}: {outcome:?}", at + 1));
                }
                answer.filter(|answer| answer.status == 200).map(|answer| answer.json())
            };

            // The read finds what was written through another node.
            if let Some(found) = asked("GET", format!("/{module}/ann")).map(|found| found.as_i64())
                && !(acknowledged..Some(number)).contains(&found)
            {
                self.faults.lock().unwrap().push(format!("{module} has {found:?} after {acknowledged:?}"));
            }
            acknowledged = asked("PUT", format!("/{module}/ann/{number}")).map(|_| number).or(acknowledged);
            self.rounds.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn roll_out(&self, cluster: &mut Cluster, release: &'static str) {
        for (number, lock) in self.in_use.iter().enumerate() {
            let drained = lock.write().unwrap();
            deploy(cluster, number, release);
            drop(drained);

            let before = self.rounds.load(Ordering::Relaxed);
            wait_until("the clients have gone on", || self.rounds.load(Ordering::Relaxed) > before + 60);
        }
    }

    fn require_service(&self, must_serve: bool) {
        let _idle = self.in_use.each_ref().map(|lock| lock.write().unwrap());
        self.must_serve.store(must_serve, Ordering::Relaxed);
    }
}

#[test]
fn modules_of_each_kind_are_added_changed_rolled_back_and_removed_under_load() {
    let mut cluster = cluster_with("0");
    let nodes = [0, 1, 2].map(|number| cluster.address(number));
    let clients = &Clients::default();
    let check = ["modules", "check", "--strict"];

    std::thread::scope(|scope| {
        let _end = SetOnDrop(&clients.have_ended);
        for module in CHANGING.into_iter().chain(["steady"]) {
            scope.spawn(move || clients.run(module, &nodes));
        }
        clients.roll_out(&mut cluster, "1");

        clients.require_service(true);
        for release in ["2", "1"] {
            says(&cluster, release, &check, true, "checked: items 4\nsafe to deploy");
            clients.roll_out(&mut cluster, release);
        }

        clients.require_service(false);
        says(&cluster, "0", &check, false, "tally: it has data, and this program lacks the module");
        clients.roll_out(&mut cluster, "0");
    });
    let faults = clients.faults.lock().unwrap();
    assert!(faults.is_empty(), "{} faults: {:#?}", faults.len(), &faults[..faults.len().min(5)]);
}

#[test]
fn a_vnode_that_does_not_provide_for_its_old_version_gives_errors_and_no_wrong_value() {
    let mut cluster = cluster_with("1");
    assert_eq!(cluster.ask(0, "PUT", "/meter/ann/5001", "").status, 200);
    says(
        &cluster,
        "3",
        &["modules", "check"],
        false,
        "Reading<i64, 3> has version 1 there, and 2 in this program",
    );

    // The new node cannot read its own row, so it has only the replies of the others.
    restart(&mut cluster, 2, "3");
    wait_until("the replicas say what is wrong", || {
        let read = cluster.ask(2, "GET", "/meter/ann", "");
        assert_eq!(read.status, 503, "{}", read.body);
        read.body.contains("it needs a new VERSION too")
    });
    wait_until("the old nodes serve", || cluster.ask(0, "GET", "/meter/ann", "").body == "5001");
}

#[test]
fn a_changed_vnode_reads_old_rows_and_backups_and_serves_beside_old_nodes() {
    let mut cluster = cluster_with("1");
    let backups = tempfile::tempdir().unwrap();
    let backups = backups.path().to_str().unwrap();
    assert_eq!(cluster.ask(0, "PUT", "/meter/ann/5001", "").status, 200);
    says(&cluster, "1", &["backup", backups], true, "");
    says(&cluster, "2", &["modules", "check", "--from", backups], true, "checked: items 1\n");

    (0..2).for_each(|number| deploy(&mut cluster, number, "2"));
    assert_eq!(cluster.ask(0, "PUT", "/meter/bob/7", "").status, 200);
    for number in 0..3 {
        assert_eq!(cluster.ask(number, "GET", "/meter/ann", "").body, "5001");
        wait_until("both keys are listed", || cluster.ask(number, "GET", "/meter", "").body == "2");
    }

    // A value that the old program cannot have is an error there, and keeps it from being deployed again.
    assert_eq!(cluster.ask(0, "PUT", "/meter/eve/-2501", "").status, 200);
    assert_eq!(cluster.ask(1, "GET", "/meter/eve", "").body, "-2501");
    assert_eq!(cluster.ask(2, "GET", "/meter/eve", "").status, 503);
    says(&cluster, "1", &["modules", "check"], false, "meter \"eve\": ");

    let fresh = cluster_with("2");
    says(&fresh, "2", &["restore", backups], true, "");
    assert_eq!(fresh.ask(1, "GET", "/meter/ann", "").body, "5001");
}

#[test]
fn the_entry_of_a_canary_that_was_rolled_back_can_be_removed() {
    let mut cluster = cluster_with("1");
    assert_eq!(cluster.ask(0, "PUT", "/tally/ann/5", "").status, 200);
    deploy(&mut cluster, 2, "2");

    // The canary is the first replica of some keys. It stores a negative number, and replies with that.
    let keys = (0..100).map(|number| format!("k{number}"));
    let mut answers = keys.map(|key| (cluster.ask(0, "PUT", &format!("/tally/{key}/-1"), ""), key));
    let (answer, key) = answers.find(|(answer, _)| answer.status != 200).unwrap();
    assert_eq!(
        (answer.status, answer.json()["code"].as_str()),
        (500, Some("unreadable-reply")),
        "{}",
        answer.body
    );

    deploy(&mut cluster, 2, "1");
    let count = cluster.ask(0, "GET", "/tally", "");
    assert!(count.status == 503 && count.body.contains(&key), "{}", count.body);
    says(&cluster, "1", &["modules", "check"], false, &format!("tally {key:?}: "));

    says(&cluster, "1", &["modules", "remove-unreadable", "peaks", "ann"], false, "no actor module");
    says(&cluster, "1", &["modules", "remove-unreadable", "tally", "ann"], true, "removed 0 ");
    says(
        &cluster,
        "1",
        &["modules", "remove-unreadable", "tally", "--all"],
        true,
        "removed 1 unreadable entry",
    );
    wait_until("all partitions answer", || cluster.ask(0, "GET", "/tally", "").status == 200);
    assert_eq!(
        [&key, "ann"].map(|key| cluster.ask(1, "GET", &format!("/tally/{key}"), "").body),
        ["null", "5"]
    );
}

#[test]
fn an_entry_that_only_a_canary_cannot_read_is_not_removed() {
    let mut cluster = cluster_with("2");
    assert_eq!(cluster.ask(0, "PUT", "/tally/ann/-1", "").status, 200);
    restart(&mut cluster, 2, "1");

    wait_until("the removal is refused", || {
        let removal = ["modules", "remove-unreadable", "tally", "ann"];
        let (is_done, printed) = run("deploys", "1", cluster.address(2), &removal);
        assert!(!is_done, "{printed}");
        printed.contains("other replicas can read")
    });
    assert_eq!(cluster.ask(0, "GET", "/tally/ann", "").body, "-1");
}

#[test]
fn a_message_that_old_replicas_cannot_read_fails_with_that_reason() {
    let mut cluster = cluster_with("1");
    deploy(&mut cluster, 2, "2");
    assert_eq!(cluster.ask(2, "PUT", "/tally/everywhere/1", "").status, 200);

    let answer = cluster.ask(2, "PUT", "/tally/everywhere/-1", "");
    assert!(answer.status == 504 && answer.body.contains("Announce<u64> cannot be read"), "{}", answer.body);
}

#[test]
fn a_strict_check_fails_while_a_replica_cannot_be_read() {
    let mut cluster = cluster_with("1");
    assert_eq!(cluster.ask(0, "PUT", "/meter/ann/5", "").status, 200);
    cluster.stop(2);
    says(&cluster, "1", &["modules", "check", "--strict"], false, "some replicas were not checked");
}

#[test]
fn the_check_fails_for_an_actor_that_is_no_longer_durable() {
    let directory = tempfile::tempdir().unwrap();
    let node = Launch::new(directory.path()).by(&example("durable_chat")).attempt().unwrap();
    let check = |program| run(program, "", node.address, &["modules", "check"]);
    assert!(check("memory_chat").0, "nothing is stored yet");

    assert_eq!(node.ask("POST", "/log/ann", "hello").status, 200);
    let (is_safe, printed) = check("memory_chat");
    assert!(
        !is_safe && printed.contains("log: it has data in the store, so it has to stay DURABLE"),
        "{printed}"
    );
    assert!(check("durable_chat").0);
}

#[test]
fn commands_of_items_and_vnodes_are_measured_by_name() {
    let directory = tempfile::tempdir().unwrap();
    let node =
        Launch::new(directory.path()).by(&example("deploys")).variable("RELEASE", "1").attempt().unwrap();
    assert_eq!(node.ask("PUT", "/peaks/ann/5", "").status, 200);
    assert_eq!(node.ask("GET", "/meter/ann", "").status, 200);

    let metrics = node.ask("GET", "/metrics", "").body;
    for (module, name) in [("peaks", "raise"), ("meter", "Look")] {
        let series = format!(r#"{{module="{module}",kind="method",name="{name}",outcome="ok"}} "#);
        let count = metrics.lines().find_map(|line| line.split_once(&series)?.1.parse::<u64>().ok());
        assert!(count > Some(0), "{series} in {metrics}");
    }
}

#[test]
fn an_undelete_does_not_count_an_item_that_was_absorbed() {
    let directory = tempfile::tempdir().unwrap();
    let backups = directory.path().join("backups");
    let backups = backups.to_str().unwrap();
    let launch = Launch::new(&directory.path().join("data")).by(&example("time_series"));
    let node = launch.attempt().unwrap();
    assert_eq!(node.ask("PUT", "/series/cpu/1000", "7").status, 200);
    assert!(run("time_series", "", node.address, &["backup", backups]).0);
    node.stop();

    let node = launch.set(&["module.series.keep_days=1"]).attempt().unwrap();
    wait_until("all replicas have expired the point", || {
        run("time_series", "", node.address, &["modules", "check"]).1.contains("checked: items 0")
    });
    let (is_whole, printed) = run("time_series", "", node.address, &["restore", backups, "--undelete"]);
    assert!(
        !is_whole && printed.contains(" 0 added") && printed.contains("1 not recoverable: cpu"),
        "{printed}"
    );
}
