//! Crosses each place that stores or sends an author's type with the changes in retyped/table.rs. Each cell gives the
//! same value or an error, and `entities check` says beforehand which stored ones fail.

mod items;
#[path = "retyped/table.rs"]
mod table;

use crate::nodes::{LEDGER, launch, run, shown};
use ringwork_test_support::cluster::{Cluster, launches};
use ringwork_test_support::node::{Launch, RunningNode};
use ringwork_test_support::wait::wait_until;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::process::Command;
use table::{AFTER, BEFORE, Expected, Outcome, Row, VERSIONS, WAITING, ordered_rows, value_rows};

const VALUES: [&str; 4] = ["state", "log", "map-value", "kept"];
const JOBS: [&str; 3] = ["timer", "message", "effect"];
const RUNS: [&str; 4] = ["workflow", "step", "read", "call"];
/// The only key that has index terms.
const INDEXED: &str = "index.all";

/// Collects the cells that depart from the table, so that a failure shows them all.
#[derive(Default)]
struct Verdicts(Vec<String>);

impl Verdicts {
    fn judge(&mut self, place: &str, row: &Row, writer: usize, outcome: Outcome) {
        let written = &row.samples[writer];
        let expected = row.expected[writer];

        if outcome.as_ref().ok() != (expected == Expected::Same).then_some(written) {
            let cell = format!("{place}, {}, {written} from {}", row.name, VERSIONS[writer]);
            self.0.push(format!("{cell}: expected {expected:?}, got {outcome:?}"));
        }
    }

    #[track_caller]
    fn conclude(self) {
        assert!(self.0.is_empty(), "{}", self.0.join("\n"));
    }
}

fn cross(node: &RunningNode, module: &str, action: &str, row: &str, key: &str) -> Outcome {
    let answer = node.ask("POST", &format!("/cross/{module}/{action}/{row}/{key}"), "");
    assert_eq!(answer.status, 200, "{module} {action} {row} {key}: {answer:?}");
    serde_json::from_str(&answer.body).unwrap()
}

fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let mut found = None;
    wait_until(what, || {
        found = look();
        found.is_some()
    });
    found.unwrap()
}

/// retyped/merging.rs explains `bare`.
fn of_side(launch: Launch, side: usize, bare: Option<&'static str>) -> Launch {
    let launch = launch.by(LEDGER.as_ref()).variable("LEDGER_VERSION", VERSIONS[side]);
    match bare {
        Some(bare) => launch.variable("LEDGER_BARE", bare),
        None => launch,
    }
}

fn bare_row() -> Row {
    value_rows().into_iter().find(|row| row.name == "sign").unwrap()
}

/// A value that an entity stores.
struct Cell {
    place: &'static str,
    key: String,
    row: Row,
}

impl Cell {
    fn all() -> Vec<Self> {
        let of_values = VALUES.into_iter().chain(JOBS).chain(RUNS).map(|place| (place, value_rows()));
        let cells = of_values.chain([("map-key", ordered_rows())]).flat_map(|(place, rows)| {
            rows.into_iter().map(move |row| Self { place, key: format!("{place}.{}", row.name), row })
        });
        cells.collect()
    }

    fn ask(&self, node: &RunningNode, action: &str) -> Outcome {
        // The same request makes a kept reply, and gets it again.
        let action = if self.place == "kept" { "kept" } else { action };
        cross(node, "entity", action, self.row.name, &self.key)
    }

    fn is_run(&self) -> bool {
        RUNS.contains(&self.place)
    }

    fn run_status(&self, node: &RunningNode) -> Value {
        shown(node, "cells", &self.key)["runs"][0].clone()
    }

    /// Returns `None` while its job or run has neither delivered the value nor failed.
    fn outcome(&self, node: &RunningNode) -> Option<Outcome> {
        let read = self.ask(node, "read");
        let is_absent = read.as_ref().is_ok_and(String::is_empty);

        if is_absent && self.is_run() {
            let status = self.run_status(node);
            (status["state"] == "stuck").then(|| Err(status["error"].to_string()))
        } else if is_absent && JOBS.contains(&self.place) {
            let job = failing_jobs(node).into_iter().find(|job| job["key"] == self.key)?;
            let error = job["error"].to_string();
            // This is serde's word. An earlier attempt may have failed for another reason.
            error.contains("invalid ").then_some(Err(error))
        } else {
            Some(read)
        }
    }
}

fn failing_jobs(node: &RunningNode) -> Vec<Value> {
    let listed: Value = serde_json::from_str(&run(node, "outbox list --json").unwrap()).unwrap();
    listed["jobs"].as_array().unwrap().clone()
}

/// Writes the cells, and waits until their jobs and runs have come to rest.
fn store(node: &RunningNode, cells: &[&Cell]) {
    for cell in cells {
        cell.ask(node, "write").unwrap_or_else(|why| panic!("{}: {why}", cell.key));
    }

    for cell in cells.iter().filter(|cell| cell.is_run()) {
        wait_until(&format!("the run of {} waits", cell.key), || cell.run_status(node)["state"] == "waiting");
    }

    let mut untried = Vec::from_iter(cells.iter().filter(|cell| JOBS.contains(&cell.place)));
    wait_until("each job was tried", || {
        for job in failing_jobs(node).iter().filter(|job| job["error"].to_string().contains(WAITING)) {
            untried.retain(|cell| job["key"] != cell.key);
        }
        untried.is_empty()
    });
}

#[track_caller]
fn assert_check_finds(side: usize, source: [&str; 2], failing: &[&Cell]) {
    let mut command = Command::new(LEDGER);
    command.env("LEDGER_VERSION", VERSIONS[side]).args(["entities", "check", "--json"]).args(source);
    let output = command.output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));

    let errors = report["errors"].as_array().unwrap();
    let found = BTreeSet::from_iter(errors.iter().map(|error| error["key"].as_str().unwrap()));
    let expected = BTreeSet::from_iter(failing.iter().map(|cell| cell.key.as_str()));
    assert!(found == expected, "it is wrong about {:?}: {report:#}", &found ^ &expected);

    // The comparison with a running program, and with its indexes, names no key.
    assert!(report["warnings"].as_array().unwrap().iter().all(|warning| warning["key"] == ""), "{report:#}");
    assert_eq!(report["safe"], failing.is_empty());
    assert_eq!(output.status.success(), failing.is_empty());
}

/// Terms are computed from the state, so each index has those of the side that runs.
fn assert_indexed(node: &RunningNode, side: usize) {
    for row in ordered_rows() {
        let path = format!("/cells/{}", row.name);
        let answer = wait_for(&path, || Some(node.ask("GET", &path, "")).filter(|it| it.status != 503));

        let term: Value = serde_json::from_str(&row.samples[side]).unwrap();
        assert_eq!(answer.json()["entries"], json!([{ "key": INDEXED, "term": term }]), "{path}: {answer:?}");
    }
}

fn cross_stored(writer: usize, reader: usize) {
    let directory = tempfile::tempdir().unwrap();
    let backups = directory.path().join("backups").display().to_string();
    let start = |side| of_side(launch(directory.path()), side, None).attempt().unwrap();
    let cells = Cell::all();
    let (safe, failing): (Vec<&Cell>, Vec<&Cell>) =
        cells.iter().partition(|cell| cell.row.expected[writer] == Expected::Same);

    let node = start(writer);
    for row in value_rows() {
        cross(&node, "actor", "write", row.name, row.name).unwrap();
    }
    cross(&node, "entity", "write", "all", INDEXED).unwrap();
    assert_indexed(&node, writer);
    store(&node, &safe);
    assert_check_finds(reader, ["--node", &node.url()], &[]);

    store(&node, &failing);
    run(&node, &format!("backup {backups}")).unwrap();
    assert_check_finds(writer, ["--from", &backups], &[]);
    assert_check_finds(reader, ["--from", &backups], &failing);
    assert_check_finds(reader, ["--node", &node.url()], &failing);
    node.stop();

    let node = start(reader);
    assert_indexed(&node, reader);
    run(&node, "outbox retry").unwrap();
    for cell in cells.iter().filter(|cell| cell.is_run()) {
        cell.ask(&node, "resume").unwrap();
    }

    let mut verdicts = Verdicts::default();
    for cell in &cells {
        verdicts.judge(cell.place, &cell.row, writer, wait_for(&cell.key, || cell.outcome(&node)));
    }
    for row in value_rows() {
        verdicts.judge("actor entry", &row, writer, cross(&node, "actor", "read", row.name, row.name));
    }
    verdicts.conclude();
}

#[test]
fn stored_values_are_the_same_or_fail_after_a_deploy() {
    cross_stored(BEFORE, AFTER);
}

#[test]
fn stored_values_are_the_same_or_fail_after_a_rollback() {
    cross_stored(AFTER, BEFORE);
}

#[test]
fn a_bare_entry_is_the_same_and_a_changed_id_fails() {
    for (writer, reader) in [(BEFORE, AFTER), (AFTER, BEFORE)] {
        let reread = |bare| {
            let directory = tempfile::tempdir().unwrap();
            let start = |side| of_side(launch(directory.path()), side, Some(bare)).attempt().unwrap();

            let node = start(writer);
            cross(&node, "actor", "write", "sign", "bare").unwrap();
            node.stop();

            let node = start(reader);
            cross(&node, "actor", "read", "sign", "bare")
        };

        assert_eq!(reread("value").unwrap(), bare_row().samples[writer]);
        let refusal = reread("id").unwrap_err();
        assert!(refusal.contains("its id was stored as"), "{refusal}");
    }
}

/// Sends an argument of each row to a key that the side `callee` serves, and fetches a reply of each row from there.
fn exchange(node: &RunningNode, module: &str, callee: usize, rows: &[Row]) -> Vec<[Outcome; 2]> {
    let is_at_callee = |key: &str| cross(node, module, "side", "any", key) == Ok(callee.to_string());

    wait_for(&format!("{} serves a key of the {module}", VERSIONS[callee]), || {
        let key = (0..100).map(|number| number.to_string()).find(|key| is_at_callee(key))?;
        let both =
            |row: &Row| ["argument", "reply"].map(|action| cross(node, module, action, row.name, &key));
        let outcomes = Vec::from_iter(rows.iter().map(both));

        // The key may have got another leader meanwhile.
        is_at_callee(&key).then_some(outcomes)
    })
}

fn cross_sent(bare: Option<&'static str>, rows: &[Row]) {
    let directory = tempfile::tempdir().unwrap();
    let sides = [BEFORE, AFTER, BEFORE];
    let launches = launches(directory.path(), sides.len(), &["cluster.ring_size=8"]);
    let launches = launches.into_iter().zip(sides).map(|(launch, side)| of_side(launch, side, bare));
    let cluster = Cluster::of(launches.collect(), directory);
    cluster.form();

    let mut verdicts = Verdicts::default();
    for (caller, callee) in [(BEFORE, AFTER), (AFTER, BEFORE)] {
        for module in ["entity", "actor", "items"] {
            let outcomes = exchange(cluster.node(caller), module, callee, rows);
            for (row, [argument, reply]) in rows.iter().zip(outcomes) {
                verdicts.judge(&format!("{module} argument"), row, caller, argument);
                verdicts.judge(&format!("{module} reply"), row, callee, reply);
            }
        }
    }
    verdicts.conclude();
}

#[test]
fn sent_values_are_the_same_or_fail_in_a_mixed_cluster() {
    cross_sent(None, &value_rows());
}

#[test]
fn bare_values_are_the_same_in_a_mixed_cluster() {
    cross_sent(Some("value"), &[bare_row()]);
}
