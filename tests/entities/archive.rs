//! Archives, standbys, repairs and exports, with real processes.

mod accidents;

use crate::nodes::{LEDGER, cluster_of, launch, run, shown};
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::node::RunningNode;
use ringwork_test_support::wait::wait_until;
use serde_json::{Value, json};
use std::process::{Child, Command, Stdio};

/// A command that keeps running until it is dropped.
struct Service(Child);

impl Service {
    fn start(node: &RunningNode, line: &str) -> Self {
        let mut command = Command::new(LEDGER);
        command.args(line.split(' ')).args(["--node", &node.url()]);
        Self(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

struct Site {
    node: RunningNode,
    directory: tempfile::TempDir,
}

impl Site {
    fn new(ring_size: u32) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let node =
            launch(directory.path()).set(&[&format!("cluster.ring_size={ring_size}")]).attempt().unwrap();
        Self { node, directory }
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn run(&self, line: &str) -> String {
        run(&self.node, line).unwrap()
    }

    fn refuses(&self, line: &str, why: &str) {
        let error = run(&self.node, line).unwrap_err();
        assert!(error.contains(why), "{line}: {error}");
    }

    fn serve(&self, line: &str) -> Service {
        Service::start(&self.node, line)
    }

    fn post(&self, path: &str, body: Value) {
        let answer = self.node.ask("POST", path, &body.to_string());
        assert_eq!(answer.status, 200, "{answer:?}");
    }

    fn deposit(&self, key: &str, cents: u64) {
        self.post(&format!("/accounts/{key}/deposit"), json!({ "cents": cents }));
    }

    fn balance(&self, key: &str) -> String {
        self.node.ask("GET", &format!("/accounts/{key}/balance"), "").body
    }

    fn verified(&self) -> Value {
        let report = run(&self.node, &format!("backup {} --verify --json", self.path("a")));
        report.map_or(Value::Null, |report| serde_json::from_str(&report).unwrap())
    }

    /// Waits until the archive `a` covers a second that has not begun yet, and returns that.
    fn next_second(&self) -> String {
        let now = Command::new("date").args(["-u", "+%FT%TZ"]).output().unwrap().stdout;
        let mut end = String::new();
        wait_until("the archive goes on", || {
            end = self.verified()["archive"]
                .as_array()
                .and_then(|all| all.last()?[1].as_str())
                .unwrap_or_default()
                .to_owned();
            end.as_bytes() > now.trim_ascii()
        });
        end
    }

    /// The directory `a`, and the command that writes it.
    fn archive(&self, options: &str) -> (String, Service) {
        let service = self.serve(&format!("backup {} --follow{options}", self.path("a")));
        self.next_second();
        (self.path("a"), service)
    }

    fn copy_data(&self) {
        self.node.signal("STOP");
        assert!(
            Command::new("cp")
                .args(["-a", &self.path("data"), &self.path("copy")])
                .status()
                .unwrap()
                .success()
        );
        self.node.signal("CONT");
    }

    fn put_back(self) -> Self {
        let [data, copy] = ["data", "copy"].map(|name| self.path(name));
        self.node.kill();
        std::fs::remove_dir_all(&data).and_then(|()| std::fs::rename(copy, &data)).unwrap();
        Self { node: launch(self.directory.path()).attempt().unwrap(), directory: self.directory }
    }

    fn wait_as_standby(&self) {
        wait_until("it follows", || self.run("entities status").contains("this standby is"));
    }
}

#[test]
fn an_archive_reads_a_new_authority() {
    let [directory, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [own, trusted] = [&directory, &other].map(|place| {
        let create =
            Command::new(LEDGER).args(["cert", "create", "node1=127.0.0.1"]).current_dir(place).output();
        assert!(create.unwrap().status.success());
        place.path().join("certificates")
    });
    let launch = launch(directory.path()).set(&[&format!("security.certificates={}/node1", own.display())]);
    let source = Site { node: launch.attempt().unwrap(), directory };
    source.deposit("ann", 1);
    drop(source.archive(""));

    let (mut command, errors) = (Command::new(LEDGER), source.path("errors"));
    command.args([
        "backup",
        &source.path("a"),
        "--follow",
        "--node",
        &format!("https://{}", source.node.address),
    ]);
    command.env("RINGWORK_CERTIFICATES", &trusted).stderr(std::fs::File::create(&errors).unwrap());
    let _service = Service(command.spawn().unwrap());
    wait_until("it fails", || std::fs::read_to_string(&errors).unwrap().contains("no secure connection"));

    std::fs::copy(own.join("authority.pem"), trusted.join("authority.pem")).unwrap();
    source.next_second();
}

#[test]
fn any_second_is_restored() {
    let source = Site::new(8);
    source.deposit("ann", 1);
    drop(source.archive(""));
    source.deposit("ann", 2);
    let (path, service) = source.archive("");
    let at = source.next_second();
    source.deposit("ann", 4);
    source.next_second();
    drop(service);

    let [earlier, newest] = [12, 8].map(Site::new);
    earlier.refuses(&format!("restore {path} --at 2020-01-01T00:00:00Z"), "the archive covers");
    earlier.run(&format!("restore {path} --at {at}"));
    earlier.refuses(&format!("restore {path}"), "the cluster has entities");
    earlier.refuses(&format!("backup {path} --follow"), "another cluster");
    source.refuses(&format!("backup {path}"), "has an archive");
    source.refuses(&format!("restore {path} --follow"), "is the source");
    earlier.refuses(&format!("backup {path} --stop"), "another cluster");
    source.refuses(&format!("backup {} --follow", source.path("b")), "another archive");
    let long_order = json!({ "cursor": "0".repeat(2 << 20) }).to_string();
    assert_eq!(source.node.ask("POST", "/admin/backup/entities/archive", &long_order).status, 413);

    let file = format!("{path}/archive/000000/000000001.lz4");
    let intact = std::fs::read(&file).unwrap();
    for wrong in [intact[1..].to_vec(), Vec::new(), std::fs::read(file.replace("1.lz4", "2.lz4")).unwrap()] {
        std::fs::write(&file, wrong).unwrap();
        newest.refuses(&format!("backup {path} --verify"), "000000001.lz4");
        newest.refuses(&format!("restore {path}"), "000000001.lz4");
    }
    std::fs::write(&file, intact).unwrap();
    newest.run(&format!("restore {path}"));
    assert_eq!([earlier.balance("ann"), newest.balance("ann")], ["3", "7"]);
}

#[test]
fn damage_costs_only_what_follows() {
    let [source, standby] = [8, 8].map(Site::new);
    let (path, service) = source.archive("");
    std::fs::remove_dir_all(format!("{path}/backup-1")).unwrap();
    source.next_second();
    source.deposit("ann", 1);
    source.next_second();

    let next_segment_in = |file: &str| {
        let head = std::fs::read(format!("{path}/archive/{file}")).unwrap();
        serde_json::from_slice::<Value>(&head).unwrap()["archive"]["span"]["next_segment"].as_u64().unwrap()
    };
    let next = next_segment_in("head.json");
    source.deposit("ann", 2);
    source.next_second();

    // The copy is written after the head. If the service were killed in between, the copy would not name the segment.
    wait_until("the copy of the head has the segment", || next_segment_in("head-copy.json") > next);
    drop(service);
    for file in [format!("000000/{next:09}.lz4"), "head.json".to_owned()] {
        std::fs::write(format!("{path}/archive/{file}"), "").unwrap();
    }

    standby.refuses(&format!("restore {path} --finish"), "--as-is");
    standby.run(&format!("restore {path} --finish --as-is"));
    assert_eq!(standby.balance("ann"), "1");
}

#[test]
fn an_earlier_base_and_the_chosen_time_hold() {
    let [source, target] = [8, 8].map(Site::new);
    source.deposit("ann", 1);
    let (path, service) = source.archive(" --full-every 1s");
    source.deposit("ann", 2);
    source.next_second();
    let later = std::fs::read_dir(&path).unwrap().count();
    wait_until("a later base has ended", || std::fs::exists(format!("{path}/backup-{later}")).unwrap());
    let at = source.next_second();
    source.deposit("ann", 4);
    source.next_second();
    drop(service);

    // The missing segment interrupts the restore after its base.
    (2..1000).for_each(|number| drop(std::fs::remove_dir_all(format!("{path}/backup-{number}"))));
    let head: Value =
        serde_json::from_slice(&std::fs::read(format!("{path}/archive/head.json")).unwrap()).unwrap();
    // The one with the users is read before the restore begins.
    let name = if head["archive"]["metadata_segment"] == 1 { "000000002.lz4" } else { "000000001.lz4" };
    let (file, aside) = (format!("{path}/archive/000000/{name}"), source.path("aside"));
    std::fs::rename(&file, &aside).unwrap();
    target.refuses(&format!("restore {path} --at {at}"), name);
    std::fs::rename(aside, file).unwrap();

    target.refuses(&format!("restore {path} --finish --as-is"), &at);
    target.run(&format!("restore {path} --at {at}"));
    assert_eq!(target.balance("ann"), "3");
}

#[test]
fn old_files_are_removed() {
    let source = Site::new(8);
    let (path, service) = source.archive(" --keep 4s");
    source.deposit("ann", 1);
    source.next_second();
    let is_gone = |name| !std::fs::exists(format!("{path}/{name}")).unwrap();
    wait_until("they are gone", || is_gone("backup-1") && is_gone("archive/000000/000000001.lz4"));

    drop(service);
    assert!(source.run(&format!("export --from {path}")).contains(r#"{"cents":1}"#));
}

#[test]
fn a_move_loses_nothing() {
    let [old, new] = [8, 24].map(Site::new);
    let (path, _service) = old.archive("");
    let mut earlier = new.serve(&format!("restore {path} --follow"));
    new.wait_as_standby();
    assert!(new.balance("ann").contains("is a standby"));

    new.refuses("export", "no snapshots");
    new.refuses("entities close", "is a standby");
    let _later = new.serve(&format!("restore {path} --follow --finish"));
    wait_until("the earlier one ends", || earlier.0.try_wait().unwrap().is_some());
    old.deposit("ann", 5);
    old.post("/accounts/ann/transfer", json!({ "to": "bob", "cents": 2 }));
    old.run("entities close");
    assert!(old.balance("ann").contains("are closed"));
    wait_until("it serves", || [new.balance("ann"), new.balance("bob")] == ["3", "2"]);
    assert!(new.run(&format!("restore {path} --finish")).contains("an earlier command"));

    old.run("entities open");
    assert_eq!(old.balance("ann"), "3");
}

#[test]
fn a_promoted_standby_refuses_to_follow() {
    let [old, new] = [8, 8].map(Site::new);
    let (path, _service) = old.archive("");

    new.run(&format!("restore {path} --finish"));
    new.refuses(&format!("restore {path} --follow"), "has been promoted");
}

#[test]
fn a_restore_says_that_a_closed_cluster_stays_closed() {
    let [old, new] = [8, 8].map(Site::new);
    old.deposit("ann", 5);
    let (path, _service) = old.archive("");

    new.run("entities close");
    let report = new.run(&format!("restore {path}"));
    assert!(report.contains("refuse calls until 'entities open'"), "{report}");

    new.run("entities open");
    assert_eq!(new.balance("ann"), "5");
}

#[test]
fn an_old_closing_does_not_count() {
    let [old, new] = [8, 8].map(Site::new);
    let (path, service) = old.archive("");
    old.run("entities close");
    old.next_second();
    drop(service);

    old.run("entities open");
    assert!(new.run(&format!("restore {path} --finish")).contains("calls are lost"));
}

#[test]
fn copies_of_directories_are_noticed() {
    let [mut source, mut standby] = [8, 8].map(Site::new);
    let (path, service) = source.archive("");
    let follower = standby.serve(&format!("restore {path} --follow"));
    standby.wait_as_standby();
    for site in [&source, &standby] {
        site.copy_data();
    }

    source.deposit("ann", 1);
    wait_until("it arrives", || shown(&standby.node, "accounts", "ann")["state"]["cents"] == 1);
    drop((service, follower));
    (source, standby) = (source.put_back(), standby.put_back());

    let _again = source.archive("");
    assert_eq!(source.verified()["archive"].as_array().unwrap().len(), 2);
    standby.run(&format!("restore {path} --finish --as-is"));
    assert_eq!([source.balance("ann"), standby.balance("ann")], ["0", "1"]);
}

fn rebuild(cluster: &mut Cluster, numbers: &[usize], state: &str) {
    numbers.iter().for_each(|number| cluster.kill(*number));
    for &number in numbers {
        std::fs::remove_dir_all(cluster.launches[number].data().join("store")).unwrap();
        cluster.launches[number] = cluster.launches[number].clone().rebuilding();
        cluster.spawn_again(number);
    }
    wait_until(state, || {
        cluster.ask(0, "GET", "/admin/entities", "").json()["groups"]
            .as_array()
            .unwrap()
            .iter()
            .all(|group| group["state"] == state)
    });
}

#[test]
fn only_a_recovered_source_has_a_gap() {
    let (mut source, files) = (cluster_of(LEDGER, &[]), Site::new(8));
    let _service = Service::start(source.node(0), &format!("backup {} --follow", files.path("a")));
    let spans = || {
        files.next_second();
        files.verified()["archive"].as_array().unwrap().len()
    };
    assert_eq!(spans(), 1);

    rebuild(&mut source, &[1], "ok");
    assert_eq!(spans(), 1);
    rebuild(&mut source, &[1, 2], "lost");
    run(source.node(0), "entities recover --yes").unwrap();
    assert_eq!(spans(), 2);
}

#[test]
fn a_recovered_standby_is_refused() {
    let (source, mut standby) = (Site::new(8), cluster_of(LEDGER, &[]));
    let (path, _service) = source.archive("");
    let _follower = Service::start(standby.node(0), &format!("restore {path} --follow"));
    for cents in [1, 2] {
        source.deposit("ann", 1);
        wait_until("it arrives", || shown(standby.node(0), "accounts", "ann")["state"]["cents"] == cents);
        rebuild(&mut standby, &[1, 2][..cents], ["ok", "lost"][cents - 1]);
    }

    run(standby.node(0), "entities recover --yes").unwrap();
    assert!(run(standby.node(0), &format!("restore {path} --finish")).unwrap_err().contains("was recovered"));
}

#[test]
fn a_gap_stops_a_standby() {
    let [source, standby] = [8, 8].map(Site::new);
    source.deposit("ann", 1);
    let (path, service) = source.archive("");
    let mut follower = standby.serve(&format!("restore {path} --follow"));
    standby.wait_as_standby();

    drop(service);
    source.run(&format!("backup {path} --stop"));
    source.deposit("ann", 2);
    let _again = source.archive("");
    assert_eq!(source.verified()["archive"].as_array().unwrap().len(), 2);

    wait_until("it ends", || follower.0.try_wait().unwrap().is_some());
    standby.refuses(&format!("restore {path} --finish"), "has a gap");
    standby.run(&format!("restore {path} --finish --as-is"));
    assert_eq!(standby.balance("ann"), "1");
}

#[test]
fn a_rollback_repairs_its_keys() {
    let site = Site::new(8);
    let (path, _service) = site.archive("");
    let write = |round: u64| {
        for (key, count) in [("b", 3000), ("aa", 3), ("c", 1)] {
            site.post(&format!("/lists/{key}/fill"), json!({ "count": count }));
        }
        site.post("/notes/n/put", json!({ "text": format!("round {round}") }));
        site.post("/probes/p/change", json!({ "token": round, "also": [] }));
        ["ann", "anna", "bob"].into_iter().for_each(|key| site.deposit(key, 1));
    };
    write(1);
    let only = "--only entity:lists --only entity:notes/n --only entity:probes --only entity:accounts/ann";
    let (before, at) = (site.run(&format!("export {only}")), site.next_second());
    write(2);
    site.post("/lists/new/fill", json!({ "count": 1 }));
    site.run("entities delete accounts bob --yes");

    site.refuses(&format!("restore {path} --rollback {only} --yes"), "with --at");
    let rollback = format!("restore {path} --at {at} --rollback {only}");
    assert!(site.run(&format!("{rollback} --dry-run")).contains("0 added, 6 changed, 1 removed"));
    assert_eq!(site.balance("ann"), "2");
    site.run(&format!("{rollback} --yes"));
    assert!(site.run(&format!("export {only}")) == before);
    assert!(site.node.ask("GET", "/notes/by_start", "").body.contains("round 1"));
    assert_eq!(shown(&site.node, "probes", "p")["newest_event"], 3);

    assert!(
        site.run(&format!("restore {path} --at {at} --undelete --only entity:accounts"))
            .contains("1 added, 0 changed")
    );
    assert_eq!(["ann", "anna", "bob"].map(|key| site.balance(key)), ["1", "2", "1"]);

    // The repair is in the archive, too.
    site.next_second();
    assert!(site.run(&format!("export --from {path}")) == site.run("export"));
}

#[test]
fn an_export_is_imported() {
    let [source, target] = [8, 12].map(Site::new);
    source.deposit("a%2F%C3%A9%22", u64::MAX);
    (0..3).for_each(|_| source.post("/lists/a/fill", json!({ "count": 2000 })));
    source.post("/lists/a/rotate", json!({ "text": "x" }));

    let (lines, file) = (source.run("export"), source.path("lines"));
    std::fs::write(&file, &lines).unwrap();
    assert_eq!(target.run(&format!("import {file}")), "imported 2 lines\n");
    assert!(target.run("export") == lines);
    assert_eq!(target.node.ask("GET", "/lists/a/numbers", "").body, r#"{"start":1,"end":6001}"#);

    let large = format!(r#""cents":"{}","more":"#, "x".repeat(16 << 20));
    for (right, wrong, why) in
        [("\"version\":1", "\"version\":2", "has version 2"), ("\"cents\":", &large, "up to 16777216")]
    {
        std::fs::write(&file, lines.replace(right, wrong)).unwrap();
        target.refuses(&format!("import {file}"), why);
    }
}
