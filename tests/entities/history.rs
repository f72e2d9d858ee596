//! The history of keys and of runs: under faults in the simulator, and through the commands.

use crate::logs::{call, parcels};
use crate::nodes::{LEDGER, run};
use crate::seeds::chosen;
use ringwork::entities::*;
use ringwork::simulation::{Client, simulate};
use ringwork_test_support::node::RunningNode;
use ringwork_test_support::wait::wait_until;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::Duration;

const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

/// Each call names a user of its own, so its line in the history can be told from all others.
#[derive(Default, Serialize, Deserialize)]
struct Diary {
    writers: Vec<String>,
}

#[ringwork::entity("diaries", history = 1000)]
impl Diary {
    fn write(&mut self, context: &mut Context) {
        let writer = context.user().unwrap().to_owned();
        if writer.ends_with('0') {
            context.run(&writer, Self::later().bind());
        }
        self.writers.push(writer);
    }

    #[workflow]
    async fn bind(flow: &Flow<Self>) {
        flow.step("glue", async |_| Ok(())).await;
        let _ = flow.sleep("dry", Duration::from_millis(500)).await;
    }

    fn writers(&self) -> Vec<String> {
        self.writers.clone()
    }

    fn burn(&mut self, context: &mut Context) {
        context.delete();
    }
}

/// By writer: the key, and whether the write was acknowledged.
type Written = BTreeMap<String, (&'static str, bool)>;

fn column(rows: &Value, field: &str) -> Vec<String> {
    rows.as_array().unwrap().iter().map(|row| row[field].as_str().unwrap_or_default().to_owned()).collect()
}

#[test]
fn each_acknowledged_write_is_in_the_history_once() {
    let step = async |client: Client<Diary>| {
        let (key, written) = (client.pick(&KEYS), client.notes::<Written>());
        let writer = written.borrow().len().to_string();
        written.borrow_mut().insert(writer.clone(), (key, false));

        let is_acknowledged = client.at(key).write().by(Some(&writer)).await.is_ok();
        written.borrow_mut().insert(writer, (key, is_acknowledged));
        client.sleep(Duration::from_millis(client.below(400))).await;
    };

    simulate(chosen(0..4), step, async |client: Client<Diary>| {
        let written = client.notes::<Written>().take();
        assert!(written.values().any(|(_, is_acknowledged)| *is_acknowledged));
        for key in KEYS {
            while !client.runs(key).await.unwrap().is_empty() {
                client.sleep(Duration::from_secs(1)).await;
            }

            let (history, writers) =
                (client.history(key).await.unwrap(), client.at(key).writers().await.unwrap());
            assert_eq!(column(&history["calls"], "by"), writers);
            for (writer, _) in written.iter().filter(|(_, it)| **it == (key, true)) {
                assert_eq!(writers.iter().filter(|found| *found == writer).count(), 1, "{writer}");
            }

            let mut runs = column(&history["runs"], "name");
            runs.sort();
            let started = BTreeSet::from_iter(writers.into_iter().filter(|writer| writer.ends_with('0')));
            assert_eq!(runs, Vec::from_iter(started));

            client.at(key).burn().await.unwrap();
            assert_eq!(client.rows_of::<Diary>(key).await, Ok(0));
        }
    });
}

fn history(node: &RunningNode, key: &str) -> Value {
    serde_json::from_str(&run(node, &format!("entities history parcels {key} --json")).unwrap()).unwrap()
}

/// The keys of the runs that `entities runs --ended` lists.
fn ended(node: &RunningNode, options: &str) -> Vec<String> {
    let lines = run(node, &format!("entities runs --ended --json{options}")).unwrap();
    column(&lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect(), "key")
}

fn post(node: &RunningNode, key: &str, name: &str, is_lost: bool) {
    call(node, &format!("{key}/post"), json!({ "name": name, "is_lost": is_lost }));
}

#[test]
fn a_key_keeps_its_last_calls() {
    let directory = tempfile::tempdir().unwrap();
    let node = parcels(directory.path()).attempt().unwrap();

    // A declined call of a key that does not exist leaves nothing behind.
    assert!(run(&node, r#"entities call parcels a stamp {"count":0}"#).unwrap_err().contains("no stamps"));
    assert_eq!(history(&node, "a")["calls"], json!([]));

    let requests = Vec::from_iter((0..6).map(|_| call(&node, "a/stamp", json!({ "count": 1 }))));
    for _ in 0..2 {
        let reply = run(&node, r#"entities call parcels a stamp {"count":4} --idempotency-key once"#);
        assert_eq!(reply.unwrap(), "10\n");
    }
    run(&node, r#"entities call parcels a stamp {"count":0}"#).unwrap_err();
    let read = run(&node, r#"entities call parcels a label {"prefix":"[1]&","sizes":[2,3]}"#);
    assert_eq!(read.unwrap(), "\"[1]& [2, 3] 10\"\n");
    assert!(run(&node, "entities call parcels a deliver").unwrap_err().contains("there are: discard, label"));

    let calls = history(&node, "a")["calls"].take();
    assert_eq!(column(&calls, "request")[..3], requests[3..]);
    assert_eq!(
        [&calls[3]["declined"], &calls[4]["declined"], &calls[5]],
        [&json!(false), &json!(true), &Value::Null]
    );

    call(&node, "b/weigh", json!({}));
    wait_until("the timer", || column(&history(&node, "b")["calls"], "source") == ["call", "timer"]);
    wait_until("the message", || column(&history(&node, "b-box")["calls"], "source") == ["message"]);
}

#[test]
fn a_terminated_run_keeps_why_it_was_stuck() {
    let directory = tempfile::tempdir().unwrap();
    let node = crate::nodes::launch(directory.path()).variable("LEDGER_VERSION", "trip").attempt().unwrap();
    node.ask("POST", "/trips/a/start_faulty", r#"{"name": "r", "fault": "panic"}"#);
    wait_until("it is stuck", || run(&node, "entities runs").unwrap().contains("stuck"));

    run(&node, "entities cancel trips a r --force").unwrap();
    let shown = run(&node, "entities history trips a").unwrap();
    assert!(shown.contains("as asked"), "{shown}");
}

#[test]
fn ended_runs_are_listed_backed_up_and_erased() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let node = parcels(directories[0].path()).attempt().unwrap();
    for key in ["done", "lost", "cancelled", "dropped"] {
        post(&node, key, "first", key == "lost");
    }
    wait_until("three wait", || run(&node, "entities runs").unwrap().matches("signature").count() == 3);
    call(&node, "done/sign", json!({}));
    run(&node, "entities cancel parcels cancelled first").unwrap();
    run(&node, "entities cancel parcels dropped first --force").unwrap();
    wait_until("all have ended", || ended(&node, "").len() == 4);

    for (outcome, key) in [
        ("completed", "done"),
        ("step-failed", "lost"),
        ("cancelled", "cancelled"),
        ("terminated", "dropped"),
    ] {
        assert_eq!(
            ended(&node, &format!(" parcels --workflow deliver --outcome {outcome} --since 1h")),
            [key]
        );
    }
    assert_eq!([ended(&node, " --workflow other"), ended(&node, " --until 1h")], [[""; 0]; 2]);
    let shown = run(&node, "entities history parcels lost").unwrap();
    assert!(
        shown.lines().any(|line| line.starts_with("drive/1") && line.ends_with("<b>lost</b>")),
        "{shown}"
    );

    // The name of an ended run is free, a key keeps a hundred runs, and a list of more has several pages.
    for number in 0..250 {
        post(&node, "many", &if number == 0 { "first".to_owned() } else { number.to_string() }, true);
        wait_until("there is room", || number % 10 != 9 || run(&node, "entities runs").unwrap().is_empty());
    }
    post(&node, "lost", "first", true);
    wait_until("they have ended", || run(&node, "entities runs").unwrap().is_empty());
    let of_many = ended(&node, "").iter().filter(|key| *key == "many").count();
    assert!((100..220).contains(&of_many), "{of_many}");
    assert_eq!([ended(&node, "").len(), ended(&node, " --limit 3").len()], [of_many + 5, 3]);

    let backup = directories[0].path().join("backup");
    run(&node, &format!("backup {}", backup.display())).unwrap();
    let restored = parcels(directories[1].path()).set(&["cluster.ring_size=12"]).attempt().unwrap();
    run(&restored, &format!("restore {}", backup.display())).unwrap();
    assert_eq!(history(&restored, "lost"), history(&node, "lost"));
    assert_eq!(ended(&restored, ""), ended(&node, ""));

    let check = Command::new(LEDGER)
        .env("LEDGER_VERSION", "parcel")
        .args(["entities", "check", "--node"])
        .arg(node.url())
        .output();
    assert!(check.as_ref().unwrap().status.success(), "{check:?}");

    call(&restored, "many/discard", json!({}));
    run(&restored, "entities delete parcels lost --yes").unwrap();
    assert_eq!(ended(&restored, "").len(), 3);
    assert_eq!(
        ["many", "lost"].map(|key| history(&restored, key)),
        [(); 2].map(|()| json!({ "calls": [], "runs": [] }))
    );

    // A shorter time also applies to the runs that have ended before.
    node.stop();
    let node = parcels(directories[0].path()).set(&["workflows.history_keep=1s"]).attempt().unwrap();
    wait_until("they are removed", || ended(&node, "").is_empty());
    assert_eq!(history(&node, "many")["runs"], json!([]));
}
