//! Runs the commands of docs/replication.md for a standby, a failover and a failback, between secured clusters.

use super::launch;
use ringwork_test_support::node::{Launch, RunningNode, program_path};
use ringwork_test_support::wait::wait_until;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

const PAGE: &str = include_str!("../../../docs/replication.md");
const PREAMBLE: &str = r#"set -e
ringwork() { "$PROGRAM" "$@"; }
scp() { cp "$1" "${2#*:}"; }
"#;

struct Sites {
    directory: TempDir,
    launches: [Launch; 2],
}

impl Sites {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let launches =
            ["east", "west"].map(|name| launch(&directory, name, &["security.required=true"]).named(name));
        let sites = Self { directory, launches };
        std::fs::create_dir(sites.path("etc")).unwrap();

        for (name, launch) in ["east", "west"].iter().zip(&sites.launches) {
            std::fs::create_dir(sites.path(name)).unwrap();
            let create = format!(
                "unset RINGWORK_CERTIFICATES; ringwork cert create {name}={} --out {name}-keys",
                launch.http.ip()
            );
            sites.run(name, &create).unwrap();
            sites.hand_out(name);
        }
        sites
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.directory.path().join(name)
    }

    fn hand_out(&self, name: &str) {
        let copies = format!(
            "cp -rT {name}-keys/{name} {name}/certificates; cp {name}-keys/authority.pem {name}-authority.pem"
        );
        self.run(name, &copies).unwrap();
    }

    fn start(&self, site: usize) -> RunningNode {
        self.launches[site].attempt().unwrap()
    }

    /// Runs a script as the operator of a site. The error is all that it has printed.
    fn run(&self, site: &str, script: &str) -> Result<String, String> {
        let url = |site: usize| format!("https://{}", self.launches[site].http);
        let mut script = script.replace("/etc/ringwork", self.path("etc").to_str().unwrap());
        for (shown, site) in [("10.0.0.1", 0), ("10.0.0.2", 0), ("10.1.0.1", 1), ("10.1.0.2", 1)] {
            script = script.replace(&format!("https://{shown}:8098"), &url(site));
        }

        let output = Command::new("bash")
            .args(["-c", &[PREAMBLE, &script].concat()])
            .env("PROGRAM", program_path())
            .env("RINGWORK_NODE", url(usize::from(site == "west")))
            .env("RINGWORK_CERTIFICATES", self.path(format!("{site}-keys/operator")))
            .current_dir(self.directory.path())
            .output()
            .unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(printed) } else { Err(format!("{script}: {printed}")) }
    }

    /// Runs the commands below a heading of the page, and returns what they have printed.
    fn paste(&self, heading: &str) -> String {
        let section = PAGE.split(&format!("# {heading}\n")).nth(1).unwrap().split("\n#").next().unwrap();
        let section = section.replace("\\\n", "");
        let commands = Vec::from_iter(section.lines().filter_map(|line| line.trim().split_once("$ ")));
        assert!(!commands.is_empty());
        commands.into_iter().map(|(site, command)| self.run(site, command).unwrap()).collect()
    }
}

#[test]
fn the_page_leads_there_and_back() {
    let sites = Sites::new();
    let [east, _west] = [0, 1].map(|site| sites.start(site));
    let run = |site, script: &str| sites.run(site, script).unwrap();
    let solr = |site, path, body| {
        let keys =
            r#"--cacert $RINGWORK_CERTIFICATES/authority.pem -u "x:$(sed -n 's/^token: //p' shop.token)""#;
        run(
            site,
            &format!(
                "curl -sSf {keys} -H 'content-type: application/json' -d '{body}' $RINGWORK_NODE/solr/books/{path}"
            ),
        )
    };
    run(
        "east",
        "ringwork search index create books; ringwork user add shop --role admin --token > shop.token",
    );
    solr("east", "update", r#"[{"id": "1"}]"#);
    sites.paste("Set up a standby cluster");

    east.kill();
    assert!(sites.paste("Failover of merging modules").contains("may lack the writes of the last"));
    solr("west", "schema", r#"{"add-field": {"name": "isbn", "type": "string"}}"#);
    solr("west", "update", r#"[{"id": "2", "isbn": "x"}]"#);
    run("west", "ringwork user add ann --role reader --token > ann.token");

    let _east = sites.start(0);
    sites.paste("Failback of merging modules");
    assert!(solr("east", "update?commit=true", "[]").contains("status"));
    assert!(solr("east", "select", r#"{"query": "isbn:x"}"#).contains(r#""numFound":1"#));
    assert_eq!(run("east", "ringwork export").lines().count(), 2);
    assert!(run("east", "ringwork user list").contains("ann"));
    for site in ["east", "west"] {
        wait_until("doctor is content", || {
            sites.run(site, "ringwork doctor").is_ok_and(|said| said.contains("ok       replication"))
        });
    }
}

#[test]
fn a_link_names_a_withdrawn_token_and_a_new_authority() {
    let sites = Sites::new();
    let [_east, west] = [0, 1].map(|site| sites.start(site));
    let says = |words: &str| sites.run("east", "ringwork replication status").unwrap().contains(words);
    sites.paste("Set up a standby cluster");

    sites.run("west", "ringwork user token from-east --remove").unwrap();
    wait_until("the target bars the address", || west.log().contains("too many failed logins"));
    let status = sites.run("east", "ringwork replication status").unwrap();
    let mut errors = status.lines().filter(|line| line.contains("last error")).peekable();
    assert!(errors.peek().is_some() && errors.all(|line| line.contains("withdrawn")), "{status}");
    sites.run("west", "ringwork user token from-east > /etc/ringwork/west.token").unwrap();
    sites.run("east", "ringwork replication wait west").unwrap();

    for renewal in ["--new-authority", ""] {
        sites.run("west", &format!("ringwork cert create --out west-keys {renewal}")).unwrap();
        sites.hand_out("west");
    }
    west.stop();
    let _west = sites.start(1);
    wait_until("the link fails", || says("add the link again with the new file"));
    sites.paste("Rotate the target's certificate authority");
    sites.run("east", "ringwork replication wait west").unwrap();
}
