//! Conversions of elements in unit tests and under faults, `entities check`, and rehearsals with a real backup.

use crate::deploys::{FIRST, SECOND, first_node, lines_of, post, wait_for_run};
use crate::nodes::{LEDGER, launch, run};
use crate::seeds::chosen;
use crate::tickets::{Work, first, second};
use ringwork::entities::*;
use ringwork::node::NodeBuilder;
use ringwork::simulation::{Client, Rehearsal, simulate_upgrade};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A version of an entity with two logs of one type. Only the first one is ever converted.
macro_rules! meter {
    ($name:ident, $version:literal, $($conversions:tt)*) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name {
            lengths: Log<u64>,
            counts: Log<u64>,
        }

        #[ringwork::entity("meters", version = $version)]
        impl $name {
            $($conversions)*

            fn push(&mut self, number: u64) {
                self.lengths.push(number);
                self.counts.push(number);
            }

            fn raise_first(&mut self) {
                self.lengths.update(0, |length| *length += 1);
            }

            fn swap(&mut self) {
                std::mem::swap(&mut self.lengths, &mut self.counts);
            }

            fn all(&self) -> Vec<(u64, u64)> {
                self.lengths.iter().zip(self.counts.iter()).map(|(one, other)| (one.1, other.1)).collect()
            }
        }
    };
}

meter!(Metres, 1,);
meter!(WithoutConversion, 2,);
meter! {
    Centimetres, 2,

    #[convert(from = 1, elements = lengths)]
    fn from_metres(metres: u64) -> u64 {
        metres * 100
    }
}
meter! {
    Millimetres, 3,

    #[convert(from = 2, elements = lengths)]
    fn from_centimetres(centimetres: u64) -> u64 {
        centimetres * 10
    }

    #[convert(from = 1, elements = lengths)]
    fn from_metres(metres: u64) -> u64 {
        metres * 1000
    }
}

meter! {
    ReadsEarly, 2,

    #[convert(from = 1)]
    fn from_state(mut old: Self) -> Self {
        old.raise_first();
        old
    }

    #[convert(from = 1, elements = lengths)]
    fn from_metres(metres: u64) -> u64 {
        metres * 100
    }
}

/// It has an updated element, an untouched one, and a new one.
fn half_converted() -> KeyTest<Centimetres> {
    let mut meter = KeyTest::<Metres>::new("a");
    meter.call().push(1).unwrap();
    meter.call().push(2).unwrap();

    let mut meter = meter.deploy::<Centimetres>();
    meter.call().raise_first().unwrap();
    meter.call().push(3).unwrap();
    meter
}

#[test]
fn each_element_is_converted_once_from_its_own_version() {
    let mut meter = half_converted().deploy::<Millimetres>();
    meter.call().push(4).unwrap();

    for _ in 0..3 {
        assert_eq!(meter.call().all().unwrap(), [(1010, 1), (2000, 2), (30, 3), (4, 4)]);
        meter.migrate().unwrap();
    }
}

#[test]
fn a_conversion_moves_with_its_collection() {
    let mut meter = half_converted();
    meter.call().swap().unwrap();
    meter.migrate().unwrap();
    assert_eq!(meter.call().all().unwrap(), [(1, 101), (2, 200), (3, 3)]);
}

#[test]
fn a_conversion_can_be_deleted_only_after_the_migration() {
    let mut meter = half_converted().deploy::<WithoutConversion>();
    assert!(meter.call().all().unwrap_err().to_string().contains("still needs the function"));
    assert!(meter.migrate().is_err());

    let mut meter = meter.deploy::<Centimetres>();
    meter.migrate().unwrap();
    assert_eq!(meter.deploy::<WithoutConversion>().call().all().unwrap(), [(101, 1), (200, 2), (3, 3)]);
}

#[test]
fn a_conversion_is_neither_bypassed_nor_too_late() {
    let mut meter = KeyTest::<Metres>::new("a");
    meter.call().push(1).unwrap();

    let mut meter = meter.deploy::<ReadsEarly>();
    assert!(meter.call().push(2).unwrap_err().to_string().contains("would see unconverted elements"));

    let mut meter = meter.deploy::<WithoutConversion>();
    meter.call().push(2).unwrap();
    assert_eq!(meter.deploy::<Centimetres>().call().all().unwrap(), [(100, 1), (2, 2)]);
}

#[test]
fn unit_tests_have_the_limits_of_a_node() {
    let mut till = KeyTest::<first::Till>::new("a");
    till.call().ring(50_000).unwrap();
    till.call().ring(50_001).unwrap();
    let error = till.deploy::<second::Till>().call().last().unwrap_err();
    assert!(error.to_string().contains("more than 100000 elements"), "{error}");

    let read_all = |count| catch_unwind(|| Log::from_iter(0..count).iter().count());
    assert!(read_all(10_000).is_ok() && read_all(10_001).is_err());
    assert!(catch_unwind(|| Log::default().push(" ".repeat(1 << 20))).is_err());
}

#[test]
fn elements_are_converted_once_under_faults() {
    const KEYS: [&str; 3] = ["a", "b", "c"];
    let step = async |client: Client<first::Show>| {
        let show = || client.at(client.pick(&KEYS));
        if let Ok(sold) = show().sell(1).await {
            assert_eq!(show().wrong_sales(client.below(sold), 20).await.unwrap_or(0), 0);
        }
    };
    let check = async |client: Client<second::Show>| {
        for key in KEYS {
            let sold = client.at(key).sell(1).await.unwrap();
            assert_eq!(client.at(key).wrong_sales(0, sold).await, Ok(0));
        }
    };
    simulate_upgrade(|node| node, |node| node, chosen(2..5), step, check);
}

/// Returns the exit code and the report.
fn check(version: &str, arguments: &[&str]) -> (i32, Value) {
    let mut command = std::process::Command::new(LEDGER);
    let output = command
        .env("LEDGER_VERSION", version)
        .args(["entities", "check", "--json"])
        .args(arguments)
        .output()
        .unwrap();
    (output.status.code().unwrap(), serde_json::from_slice(&output.stdout).unwrap_or_default())
}

/// A backup in which the show `a` has sales, a timer, and a run that has charged and waits for a payment.
fn backup_with_a_run() -> tempfile::TempDir {
    let (directory, node) = first_node();
    post(&node, "/shows/a/sell", json!({ "count": 300 }));
    post(&node, "/shows/b/sell", json!({ "count": 1 }));
    post(
        &node,
        "/shows/a/subscribe",
        json!({ "work": { "file": directory.path().join("work"), "name": "a", "ms": 0 } }),
    );
    wait_for_run(&node, "a", "waiting");

    run(&node, &format!("backup {}/backups", directory.path().display())).unwrap();
    directory
}

/// The largest file below a directory.
fn largest_file(directory: &Path) -> Option<(u64, PathBuf)> {
    let of_entry = |entry: fs::DirEntry| match entry.metadata().unwrap() {
        folder if folder.is_dir() => largest_file(&entry.path()),
        file => Some((file.len(), entry.path())),
    };
    fs::read_dir(directory).unwrap().flatten().filter_map(of_entry).max()
}

#[test]
fn the_check_warns_of_elements_that_a_damaged_disk_has_lost() {
    let (directory, node) = first_node();
    for _ in 0..4 {
        post(&node, "/shows/a/sell", json!({ "count": 5000 }));
    }
    run(&node, "compact").unwrap();
    node.stop();

    let (bytes, table) = largest_file(&directory.path().join("data/store/keyspaces")).unwrap();
    let mut content = fs::read(&table).unwrap();
    content[bytes as usize / 2] ^= 0x20;
    fs::write(table, content).unwrap();

    let launch = launch(directory.path()).variable("LEDGER_VERSION", FIRST);
    let node = launch.flag("--accept-loss").attempt().unwrap();
    let recovery = run(&node, "entities recover --yes").unwrap();
    assert!(recovery.contains("restarts from"), "{recovery}");

    let (_, report) = check(FIRST, &["--node", &node.url()]);
    assert_eq!(report["warnings"][0]["place"], "collection sales", "{report}");
    assert!(report["warnings"][0]["detail"].as_str().unwrap().contains("it counts 20000"), "{report}");
}

#[test]
fn the_check_warns_of_a_renamed_step_and_does_not_run_it() {
    let directory = backup_with_a_run();
    let from = format!("--from={}/backups", directory.path().display());

    let (code, report) = check(FIRST, &[&from, "--strict"]);
    assert_eq!(code, 0, "{report}");
    assert_eq!(report["checked"], json!({ "keys": 2, "elements": 301, "jobs": 1, "runs": 1, "replies": 0 }));

    let (code, report) = check(SECOND, &[&from]);
    let warning = report["warnings"][0]["detail"].as_str().unwrap();
    assert!(code == 0 && warning.contains(r#"step "charge card" anew"#), "{report}");
    assert_eq!(check(SECOND, &[&from, "--strict"]).0, 1);
    assert_eq!(check(SECOND, &[&from, "--converted"]).1["error_count"], 2);
    assert_eq!(lines_of(&directory.path().join("work")), ["charge a"]);

    let (code, report) = check("echo", &[&from, "--limit=1"]);
    assert_eq!((code, &report["error_count"], &report["errors"][1]), (1, &json!(2), &Value::Null));
    assert_eq!(check(FIRST, &[&format!("{from}/none")]), (1, Value::Null));
}

#[test]
fn a_rehearsal_continues_real_runs_without_their_real_work() {
    let directory = backup_with_a_run();
    let backups = directory.path().join("backups");
    assert!(catch_unwind(|| Rehearsal::from_backup(&backups, &["shows/c"])).is_err());

    let host = |node: NodeBuilder| node.effect(async |work: Work, _| work.run("effect").await);
    let step = async |client: Client<first::Show>| drop(client.at("a").charged().await);
    let check = async |client: Client<second::Show>| {
        assert_eq!(client.at("a").charged().await, Ok(None), "the timer and the deadline are a day away");
        assert_eq!([client.at("a").sell(0).await, client.at("b").sell(0).await], [Ok(300), Ok(0)]);

        client.at("a").pay().await.unwrap();
        client.sleep(Duration::from_secs(10)).await;
        assert_eq!(client.at("a").charged().await.unwrap().as_deref(), Some("a"));
        assert_eq!(client.at("a").wrong_sales(0, 300).await, Ok(0));
    };

    let rehearsal = Rehearsal::from_backup(&backups, &["shows/a"]).stub("print", |_| Ok(()));
    let failure = catch_unwind(AssertUnwindSafe(|| rehearsal.simulate_upgrade(host, host, [3], step, check)))
        .unwrap_err();
    assert!(failure.downcast_ref::<String>().unwrap().contains("has no stub"));

    rehearsal.stub("charge card", |_| Ok(())).simulate_upgrade(host, host, chosen(2..4), step, check);
    assert_eq!(lines_of(&directory.path().join("work")), ["charge a"]);
}
