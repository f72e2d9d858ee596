//! The lines and the metrics of an author's code, with real processes.

use crate::nodes::{LEDGER, launch, run};
use ringwork_test_support::node::{Launch, RunningNode};
use ringwork_test_support::wait::wait_until;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;

pub(crate) fn parcels(directory: &Path) -> Launch {
    launch(directory).variable("LEDGER_VERSION", "parcel")
}

/// Returns the id of the request.
pub(crate) fn call(node: &RunningNode, path: &str, body: Value) -> String {
    let answer = node.ask("POST", &format!("/parcels/{path}"), &body.to_string());
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.header("x-request-id").to_owned()
}

/// The lines of the node's logger have the message at their top, and those of the program's below `fields`.
fn lines(node: &RunningNode, pointer: &str, message: &str) -> Vec<Value> {
    let log = node.log();
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.filter(|line| line.pointer(pointer).is_some_and(|found| found == message)).collect()
}

fn only_line(node: &RunningNode, pointer: &str, message: &str) -> Value {
    wait_until(message, || !lines(node, pointer, message).is_empty());
    let mut found = lines(node, pointer, message);
    assert_eq!(found.len(), 1, "{found:?}");
    found.remove(0)
}

/// The run leaves memory twice, and so is replayed twice.
fn deliver(node: &RunningNode) {
    call(node, "p/post", json!({ "name": "first", "is_lost": false }));
    wait_until("it waits", || run(node, "entities runs").unwrap().contains("signature"));
    call(node, "p/sign", json!({}));
}

#[test]
fn lines_name_their_call_and_are_all_written() {
    let directory = tempfile::tempdir().unwrap();
    let node = parcels(directory.path()).attempt().unwrap();

    let request = call(&node, "a%0Ab/weigh", json!({}));
    let named = json!({ "module": "parcels", "key": "a\nb", "method": "weigh", "request": request });
    assert_eq!(only_line(&node, "/message", "a parcel is weighed")["call"], named);
    let named = json!({ "module": "parcels", "key": "a\nb", "method": "print" });
    assert_eq!(only_line(&node, "/message", "a label is printed")["call"], named);

    // The message and the timer of `weigh` log two more.
    (0..200).for_each(|number| drop(call(&node, &format!("{number}/stamp"), json!({ "count": 1 }))));
    wait_until("all lines are there", || lines(&node, "/message", "a parcel is stamped").len() == 202);

    deliver(&node);
    let mut named = json!({ "module": "parcels", "key": "p", "method": "deliver", "run": "first" });
    for message in ["a delivery ends", "a parcel waits", "a delivery begins"] {
        assert_eq!(only_line(&node, "/message", message)["call"], named);
    }
    named["step"] = json!("drive/1");
    assert_eq!(only_line(&node, "/message", "a parcel is on its way")["call"], named);
}

#[test]
fn a_program_has_its_own_layer_or_subscriber() {
    for logger in ["layer", "subscriber"] {
        let directory = tempfile::tempdir().unwrap();
        let node = parcels(directory.path()).variable("LEDGER_LOGGER", logger).attempt().unwrap();

        let request = call(&node, "a/weigh", json!({}));
        let span =
            json!({ "name": "call", "module": "parcels", "key": "a", "method": "weigh", "request": request });
        assert_eq!(only_line(&node, "/fields/message", "a parcel is weighed")["span"], span);

        deliver(&node);
        for message in ["a delivery ends", "a parcel waits", "a delivery begins"] {
            assert_eq!(only_line(&node, "/fields/message", message)["span"]["run"], "first");
        }

        let level = run(&node, "set log.level warn");
        if logger == "layer" {
            let line = only_line(&node, "/message", "a parcel is weighed");
            assert!(
                line["call"]["key"] == "a" && line.get("span").is_none() && level.is_ok(),
                "{line} {level:?}"
            );
        } else {
            assert!(level.unwrap_err().contains("its own subscriber"));
        }
    }
}

#[test]
fn a_log_file_is_refused_beside_a_subscriber() {
    let directory = tempfile::tempdir().unwrap();
    let file = format!("log.file={}/node.log", directory.path().display());
    let launch = parcels(directory.path()).variable("LEDGER_LOGGER", "subscriber").set(&[&file]);
    assert!(launch.attempt().err().unwrap().1.contains("remove the setting log.file"));

    for (logger, is_valid) in [("layer", true), ("subscriber", false)] {
        let check = Command::new(LEDGER)
            .args(["config", "check"])
            .envs([
                ("LEDGER_VERSION", "parcel"),
                ("LEDGER_LOGGER", logger),
                ("RINGWORK__LOG__FILE", "node.log"),
            ])
            .output();
        assert_eq!(check.unwrap().status.success(), is_valid, "{logger}");
    }
}

#[test]
fn methods_steps_and_effects_are_measured() {
    let directory = tempfile::tempdir().unwrap();
    let node = parcels(directory.path()).attempt().unwrap();
    for (count, status) in [(1, 200), (2, 200), (3, 200), (0, 409), (0, 409), (13, 500)] {
        assert_eq!(
            node.ask("POST", "/parcels/hot/stamp", &json!({ "count": count }).to_string()).status,
            status
        );
    }

    let has =
        |line: &str| node.ask("GET", "/metrics", "").body.replace("module=\"parcels\",", "").contains(line);
    for (outcome, count) in [("ok", 3), ("declined", 2), ("failed", 1)] {
        assert!(has(&format!(
            "ringwork_calls_total{{kind=\"method\",name=\"stamp\",outcome=\"{outcome}\"}} {count}\n"
        )));
    }
    assert_eq!(node.ask("GET", "/admin/backup/busiest", "").json()["keys"][0]["key"], "hot");

    call(&node, "a/weigh", json!({}));
    call(&node, "a/post", json!({ "name": "first", "is_lost": true }));
    for line in [
        r#"ringwork_calls_total{kind="step",name="deliver/drive",outcome="failed"} 1"#,
        r#"ringwork_calls_total{kind="effect",name="print",outcome="ok"} 1"#,
        r#"ringwork_call_run_seconds_bucket{kind="method",name="weigh",le="0.025"} 0"#,
        r#"ringwork_call_wait_seconds_count{kind="method",name="weigh"} 1"#,
    ] {
        wait_until(line, || has(line));
    }

    let methods = node.ask("GET", "/admin/methods", "").json();
    let step = methods["methods"].as_array().unwrap().iter().find(|it| it["kind"] == "step").unwrap();
    assert_eq!([&step["name"], &step["total_failed"]], [&json!("deliver/drive"), &json!(1)]);
}
