//! Crosses a standby, two active sites and streams with each way to recover, at either site. Each site has a stream. A
//! cell ends with equal data, or names the cause; the advice then has to make the data equal.

use super::receiver::{Receiver, export};
use super::{attempt, refused, run};
use Outcome::{Equal, Named, Refused};
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::node::RunningNode;
use ringwork_test_support::steps::commit;
use ringwork_test_support::wait::{wait_until, waited_for};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;

const NAMES: [&str; 2] = ["east", "west"];
const COUNTER: &str = "/types/maps/buckets/shop/datatypes/ida";

#[derive(Clone, Copy)]
enum Outcome {
    Equal,
    /// The command is refused with these words, and the data stays equal.
    Refused(&'static str),
    /// `doctor` has these words at the struck site, until its advice is followed.
    Named(&'static str, fn(&mut Sites)),
}

/// The columns: the source of a standby, the standby, one of two active sites, and the stream of the struck site.
type Row = (&'static str, fn(&mut Sites) -> Result<(), String>, [Outcome; 4]);

const DIFFERS: Outcome = Named("search-indexes/books differs", Sites::copy_definitions);
const NO_LINK_BACK: Outcome = Refused("no link leads back");
const TABLE: [Row; 8] = [
    ("rebuild", Sites::rebuild, [Equal, Equal, Equal, Equal]),
    ("an old copy of one node", |sites| sites.put_back(&[2]), [Equal, Equal, Equal, Equal]),
    ("restore", Sites::restore, [Equal, Named("does not get its writes", Sites::accept), Equal, Equal]),
    ("undelete", Sites::undelete, [DIFFERS, NO_LINK_BACK, DIFFERS, Equal]),
    ("rollback", Sites::roll_back, [Equal, NO_LINK_BACK, Equal, Equal]),
    ("a new definition", Sites::create_anew, [DIFFERS, DIFFERS, DIFFERS, Equal]),
    (
        "an old copy of all nodes",
        |sites| sites.put_back(&[0, 1, 2]),
        [
            Named("writes that it lacks", Sites::fetch),
            Equal,
            Equal,
            Named("items that it lacks", Sites::stream_anew),
        ],
    ),
    ("a forced removal", Sites::force_remove, [Equal, Equal, Equal, Equal]),
];

#[test]
fn at_the_source_of_a_standby() {
    cross(0, false);
}

#[test]
fn at_a_standby() {
    cross(1, false);
}

#[test]
fn at_the_first_active_site() {
    cross(0, true);
}

#[test]
fn at_the_second_active_site() {
    cross(1, true);
}

#[test]
fn a_leave_is_no_loss() {
    let mut sites = Sites::start(1, false);
    let differences = |sites: &Sites| sites.node(0).log().matches("the target may lack items").count();
    run(sites.clusters[1].node(2), "cluster leave");
    commit(&sites.clusters[1], 0);
    sites.clusters[1].node_mut(2).wait().unwrap();
    sites.clusters[1].forget(2);
    sites.write();
    sites.check_equal();
    assert_eq!(differences(&sites), 0);

    sites.clusters[1].kill(1);
    sites.remove_by_force("n2");
    sites.check_equal();
    assert!(differences(&sites) > 0);
}

fn cross(struck: usize, are_both_active: bool) {
    let mut sites = Sites::start(struck, are_both_active);
    for (name, recover, outcomes) in TABLE {
        eprintln!("{name}");
        let outcomes = [outcomes[if are_both_active { 2 } else { struck }], outcomes[3]];
        match (recover(&mut sites), outcomes[0]) {
            (Err(refusal), Refused(words)) => assert!(refusal.contains(words), "{refusal}"),
            (Ok(()), Refused(_)) => panic!("it is not refused"),
            (done, _) => done.unwrap(),
        }

        sites.write();
        sites.wait();
        for outcome in outcomes {
            if let Named(words, follow_advice) = outcome {
                let is_named = waited_for(|| sites.findings(struck).contains(words));
                assert!(is_named.is_ok(), "doctor has {}", sites.findings(struck));
                follow_advice(&mut sites);
            }
        }
        sites.check_equal();
    }
}

struct Sites {
    /// The struck one has three nodes.
    clusters: [Cluster; 2],
    receivers: Vec<Receiver>,
    struck: usize,
    are_both_active: bool,
    serial: usize,
    /// What the counter has to be.
    count: u64,
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

impl Sites {
    fn start(struck: usize, are_both_active: bool) -> Self {
        let settings = ["cluster.ring_size=9", "http.workers=1"];
        let clusters = [0, 1].map(|site| match site == struck {
            true => Cluster::start(3, &settings),
            false => Cluster::apart(1, &settings),
        });
        let mut sites =
            Self { clusters, receivers: Vec::new(), struck, are_both_active, serial: 0, count: 0 };
        sites.settle();
        copy(&sites.data(2).join("identity"), &sites.data(2).with_extension("identity"));

        run(sites.node(0), "bucket-type create maps datatype=map --activate");
        run(sites.node(0), "search index create books");
        sites.writers().for_each(|site| sites.link(site));
        sites.receivers = Vec::from([0, 1].map(|site| Receiver::of(sites.node(site), |_| None)));
        sites.write();
        sites.check_equal();
        sites
    }

    fn node(&self, site: usize) -> &RunningNode {
        self.clusters[site].node(0)
    }

    fn data(&self, node: usize) -> PathBuf {
        self.clusters[self.struck].launches[node].data().to_owned()
    }

    fn writers(&self) -> std::ops::Range<usize> {
        0..1 + usize::from(self.are_both_active)
    }

    /// The site at which an accident happens.
    fn writer(&self) -> &RunningNode {
        self.node(if self.are_both_active { self.struck } else { 0 })
    }

    fn link(&self, from: usize) {
        run(self.node(from), &format!("replication add {} {}", NAMES[1 - from], self.node(1 - from).url()));
    }

    fn settle(&self) {
        for cluster in &self.clusters {
            cluster
                .running()
                .into_iter()
                .for_each(|node| drop(run(cluster.node(node), "wait settled --timeout 2m")));
        }
    }

    /// Adds, changes and deletes something at each active site.
    fn write(&mut self) {
        for site in self.writers() {
            self.serial += 1;
            let (node, serial) = (self.node(site), self.serial);
            let ask = |method, path: &str, body: &str| {
                let answer = node.ask(method, path, body);
                assert!(answer.status < 300 || method == "DELETE" && answer.status == 404, "{}", answer.body);
            };
            (0..12).for_each(|key| ask("PUT", &format!("/buckets/b/keys/{site}-{key}"), &serial.to_string()));
            ask("PUT", &format!("/buckets/b/keys/new{serial}"), "new");
            ask("DELETE", &format!("/buckets/b/keys/new{}", serial.saturating_sub(2)), "");
            ask("POST", "/chat/users/ann/messages", &json!({ "text": serial.to_string() }).to_string());
            ask("POST", COUNTER, r#"{"update": {"points_counter": 1}}"#);
            self.count += 1;
        }
    }

    fn add_document(&self) {
        let document = json!([{ "id": self.serial.to_string() }]).to_string();
        assert_eq!(self.writer().ask("POST", "/solr/books/update", &document).status, 200);
    }

    fn wait(&self) {
        for site in self.writers() {
            run(self.node(site), &format!("replication wait {} --timeout 2m", NAMES[1 - site]));
        }
    }

    fn findings(&self, site: usize) -> String {
        let doctor: Value =
            serde_json::from_slice(&self.node(site).run(&["doctor", "--json"]).stdout).unwrap();
        let findings = doctor["findings"].as_array().unwrap().iter();
        findings.filter(|finding| finding["check"] == "replication").map(Value::to_string).collect()
    }

    /// The waits have to be enough for the data.
    fn check_equal(&self) {
        self.wait();
        let data = export(self.node(0));
        assert_eq!(data, export(self.node(1)));
        assert_eq!(self.node(1).ask("GET", COUNTER, "").json()["value"]["points_counter"], self.count);

        for (site, name) in NAMES.iter().enumerate() {
            run(self.node(site), "replication wait copy --timeout 2m");
            assert_eq!(self.receivers[site].exported(), data, "the stream of {name}");
        }
        let is_clean = waited_for(|| (0..2).all(|site| self.findings(site).is_empty()));
        assert!(is_clean.is_ok(), "{}\n{}", self.findings(0), self.findings(1));
    }

    fn rebuild(&mut self) -> Result<(), String> {
        let data = self.data(2);
        let cluster = &mut self.clusters[self.struck];
        // The identity then has an earlier start than the versions in the stream.
        cluster.stop(2);
        cluster.start_again(2);
        self.write();
        self.check_equal();

        let cluster = &mut self.clusters[self.struck];
        cluster.stop(2);
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::create_dir(&data).unwrap();
        copy(&data.with_extension("identity"), &data.join("identity"));

        let usual = cluster.launches[2].clone();
        cluster.launches[2] = usual.clone().rebuilding();
        cluster.start_again(2);
        cluster.launches[2] = usual;
        self.settle();
        Ok(())
    }

    fn restart(&mut self, nodes: &[usize], meanwhile: impl Fn(&Path)) {
        nodes.iter().for_each(|node| self.clusters[self.struck].stop(*node));
        nodes.iter().for_each(|node| meanwhile(&self.data(*node)));
        nodes.iter().for_each(|node| self.clusters[self.struck].spawn_again(*node));
        self.settle();
    }

    fn put_back(&mut self, nodes: &[usize]) -> Result<(), String> {
        self.restart(nodes, |data| copy(data, &data.with_extension("copy")));
        self.write();
        self.add_document();
        self.check_equal();

        self.restart(nodes, |data| {
            std::fs::remove_dir_all(data).unwrap();
            copy(&data.with_extension("copy"), data);
            std::fs::remove_dir_all(data.with_extension("copy")).unwrap();
        });
        Ok(())
    }

    fn force_remove(&mut self) -> Result<(), String> {
        self.clusters[self.struck].kill(2);
        self.remove_by_force("n3");
        Ok(())
    }

    fn remove_by_force(&self, node: &str) {
        let cluster = &self.clusters[self.struck];
        for command in [format!("cluster down {node}"), format!("cluster force-remove {node}")] {
            wait_until(&command, || attempt(cluster.node(0), &command).is_ok());
        }
        commit(cluster, 0);
        self.settle();
    }

    /// Takes a backup at the struck site, and returns the command that restores it.
    fn back_up(&self) -> String {
        let backups = self.data(0).with_extension("backups");
        run(self.node(self.struck), &format!("backup {}", backups.display()));
        format!("restore {}", backups.display())
    }

    fn restore(&mut self) -> Result<(), String> {
        let restore = self.back_up();
        self.write();
        attempt(self.node(self.struck), &restore).map(drop)
    }

    fn undelete(&mut self) -> Result<(), String> {
        let restore = self.back_up() + " --undelete --only bucket:maps/shop --only index:books";
        if !self.are_both_active && self.struck == 1 {
            return attempt(self.node(1), &restore).map(drop);
        }

        // The other site counts before it learns of the deletion.
        let (struck, other) = (self.node(self.struck), NAMES[1 - self.struck]);
        run(struck, &format!("replication pause {other}"));
        run(struck, "kv delete shop ida --type maps");
        run(struck, "search index delete books");
        if self.are_both_active {
            refused(struck, &restore, "is paused");
            self.count_often();
        }

        let struck = self.node(self.struck);
        run(struck, &format!("replication resume {other}"));
        wait_until("the documents are deleted", || {
            !export(self.node(1 - self.struck)).concat().contains("books")
        });
        attempt(struck, &restore).map(drop)
    }

    /// Enough for a vnode to sum up the first ones.
    fn count_often(&mut self) {
        let node = self.node(if self.are_both_active { 1 - self.struck } else { 0 });
        (0..45).for_each(|_| {
            assert_eq!(node.ask("POST", COUNTER, r#"{"update": {"points_counter": 1}}"#).status, 204)
        });
        self.count += 45;
    }

    fn roll_back(&mut self) -> Result<(), String> {
        let (restore, count) =
            (self.back_up() + " --rollback --yes --only module:kv --only module:chat", self.count);
        self.write();
        self.count_often();
        attempt(self.node(self.struck), &restore)?;

        self.count = count;
        self.count_often();
        Ok(())
    }

    fn create_anew(&mut self) -> Result<(), String> {
        let struck = self.node(self.struck);
        run(struck, "search index delete books");
        run(struck, "search index create books");
        if self.writers().contains(&self.struck) {
            wait_until("the documents are deleted", || {
                !export(self.node(1 - self.struck)).concat().contains("books")
            });
        }
        self.add_document();
        Ok(())
    }

    fn copy_definitions(&mut self) {
        let from = if self.are_both_active { self.struck } else { 0 };
        let flag = if from == self.struck { "" } else { " --replace" };
        run(self.node(from), &format!("replication copy-definitions {}{flag}", NAMES[1 - from]));
        assert!(export(self.node(1 - from)).concat().contains("books") || from != self.struck);
    }

    fn accept(&mut self) {
        run(self.node(0), "replication resume west --accept-old-data");
    }

    fn fetch(&mut self) {
        self.link(1);
        run(self.node(1), "replication wait east");
        run(self.node(1), "replication remove east");
    }

    fn stream_anew(&mut self) {
        run(self.node(self.struck), "replication remove copy");
        self.receivers[self.struck] = Receiver::of(self.node(self.struck), |_| None);
    }
}
