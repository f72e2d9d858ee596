//! Workflows without a node, with their mistakes and limits; and the commands for runs, with real processes.

use crate::nodes::{launch, run, shown};
use crate::trip::{DAY, SECOND};
use futures_util::future::select;
use ringwork::entities::*;
use ringwork_test_support::node::RunningNode;
use ringwork_test_support::wait::wait_until;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::pin::pin;

#[derive(Default, Serialize, Deserialize)]
struct Notes {
    lines: Vec<String>,
}

async fn number(flow: &Flow<Notes>, name: impl AwaitName) -> u64 {
    flow.step(name, async |_| Ok(1)).await
}

#[ringwork::entity("notes")]
impl Notes {
    fn add(&mut self, line: String) {
        self.lines.push(line);
    }

    /// The shared flag stands for a deploy.
    #[workflow]
    async fn wrong(flow: &Flow<Self>, mistake: String) -> Result<(), Cancelled> {
        let large = |number, bytes| flow.read(("large", number), move |_| "x".repeat(bytes));
        match (&*mistake, flow.shared::<Cell<bool>>().replace(true)) {
            ("twice", _) => _ = flow.both(number(flow, "n"), number(flow, "n")).await,
            ("race", _) => _ = select(pin!(flow.sleep("long", DAY)), pin!(number(flow, "n"))).await,
            ("foreign", _) => std::future::pending().await,
            ("id", _) => _ = flow.id_of("typo"),
            ("panic", _) => panic!("as asked"),
            ("type", true) => _ = flow.step("n", async |_| Ok(String::new())).await,
            ("kind", true) => flow.sleep("n", DAY).await?,

            ("name", _) => _ = number(flow, "n".repeat(256)).await,
            ("awaits", _) => _ = flow.all((0..20_001).map(|number| large(number, 0))).await,
            ("value", _) => _ = large(0, 2 << 20).await,
            ("bytes", _) => _ = flow.all((0..16).map(|number| large(number, 1 << 20))).await,
            ("attempts", _) => _ = flow.step("n", async |_| Ok(1)).attempts(33).await,
            ("time", _) => _ = flow.step("n", async |_| Ok(1)).within(601 * SECOND).await,
            ("key", _) => flow.call("c", flow.at::<Self>("").add(String::new())).await,
            _ => _ = number(flow, "n").await,
        }
        flow.sleep("deploy", SECOND).await
    }

    #[workflow]
    async fn branches(flow: &Flow<Self>, count: u32) -> Result<(), Cancelled> {
        let order = &RefCell::new(Vec::new());
        let branch = async |branch: u32| {
            let _ = flow.sleep(("sleep", branch), (count - branch) * SECOND).await;
            number(flow, ("n", branch)).await;
            order.borrow_mut().push(branch);
        };
        flow.all((0..count).map(branch)).await;

        flow.sleep_until("midnight", 86_400_000).await?;
        flow.call("note", flow.own().add(format!("{:?}", order.take()))).await;
        Ok(())
    }
}

fn started(call: RunCall, result: Result<u64, String>) -> FlowTest<Notes> {
    let mut test = FlowTest::<Notes>::new("a", 0).with_shared(Cell::new(false));
    test.stub("n", move |_| result.clone()).call(|_, context| context.run("r", call));
    test.advance(10 * DAY);
    test
}

#[test]
fn mistakes_say_what_to_write() {
    for (mistake, advice) in [
        ("twice", r#"write ("n", number)"#),
        ("race", r#"sleep "long": it was dropped"#),
        ("foreign", "Put that into `flow.step`"),
        ("panic", "has panicked: as asked"),
        ("id", "has begun"),
        ("type", "Keep its type"),
        ("kind", "another name"),
        ("name", "255 bytes"),
        ("awaits", "20000 awaits"),
        ("value", "2 MiB"),
        ("bytes", "16 MiB"),
        ("attempts", "1 to 32"),
        ("time", "ten minutes"),
        ("key", "1 to 1024"),
    ] {
        let panic = std::panic::catch_unwind(|| drop(started(Notes::later().wrong(mistake.into()), Ok(1))));
        let why = panic.expect_err(mistake).downcast::<String>().unwrap();
        assert!(why.contains(advice), "{mistake}: {why}");
    }
}

#[actix_rt::test]
async fn a_replay_keeps_the_order_of_branches() {
    for count in [3, 200] {
        let mut test = started(Notes::later().branches(count), Ok(1));
        assert_eq!(
            test.call(|notes, _| notes.lines.clone()),
            [format!("{:?}", Vec::from_iter((0..count).rev()))]
        );
        assert_eq!(test.steps().len(), count as usize);
    }
}

#[test]
fn attempts_have_a_limit() {
    let test = started(Notes::later().branches(1), Err("no".into()));
    assert_eq!((test.steps().len(), test.runs()), (32, vec![r#"r: step "n/0""#.to_owned()]));
}

#[test]
fn a_deleted_key_starts_no_run() {
    let mut context = Context::for_test("a", 0);
    context.delete();
    context.run("r", Notes::later().branches(1));
    assert!(context.recorded().concat().contains("cannot start a run"));
}

fn start_faulty(node: &RunningNode, fault: &str) {
    let body = json!({ "name": "r", "fault": fault }).to_string();
    assert_eq!(node.ask("POST", &format!("/trips/{fault}/start_faulty"), &body).status, 200);
}

fn wait_for(node: &RunningNode, command: &str, text: &str) {
    wait_until(text, || run(node, command).unwrap_or_else(|printed| printed).contains(text));
}

#[test]
fn a_corrected_program_continues() {
    let directory = tempfile::tempdir().unwrap();
    let start = |version| launch(directory.path()).variable("LEDGER_VERSION", version).attempt().unwrap();
    let node = start("trip");
    start_faulty(&node, "panic");
    wait_for(&node, "entities runs --stuck", r#"step "work" has panicked"#);
    wait_for(&node, "doctor", "1 run is stuck");
    assert!(node.ask("GET", "/metrics", "").body.contains("entity_runs_stuck 1"));
    node.kill();

    let node = start("corrected-trip");
    wait_until("the run ends", || run(&node, "entities runs") == Ok(String::new()));
    assert_eq!(node.ask("GET", "/trips/panic/bookings", "").body, "[[1,0],[2,1]]");
}

#[test]
fn operators_retry_and_cancel() {
    let directory = tempfile::tempdir().unwrap();
    let node = launch(directory.path()).variable("LEDGER_VERSION", "trip").attempt().unwrap();
    node.ask("POST", "/trips/a/start", r#"{"token": 1, "hotel": "b"}"#);
    wait_for(&node, "entities runs", r#"until "approval""#);
    wait_for(&node, "entities show trips a", "quote");
    run(&node, "entities cancel trips a 1").unwrap();
    wait_until("it is undone", || node.ask("GET", "/trips/b/bookings", "").body == "[[1,-1],[1,1]]");

    start_faulty(&node, "fail");
    let failures = || shown(&node, "trips", "fail")["runs"][0]["awaits"][1]["failures"].as_u64();
    wait_until("it fails", || failures() >= Some(4));
    run(&node, "entities retry trips fail r").unwrap();
    wait_until("it counts anew", || failures() < Some(4));

    let id = shown(&node, "trips", "fail")["runs"][0]["id"].as_str().unwrap().to_owned();
    wait_for(&node, &format!("outbox drop {id}"), "entities cancel");
    run(&node, "entities cancel trips fail r --force").unwrap();
    assert_eq!(run(&node, "entities runs trips"), Ok(String::new()));
    assert!(run(&node, "entities retry trips fail r").unwrap_err().contains("has no run"));
}

#[test]
fn a_restored_timer_gives_the_same_ids() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let nodes = directories
        .each_ref()
        .map(|it| launch(it.path()).variable("LEDGER_VERSION", "trip").attempt().unwrap());
    let backup = directories[0].path().join("backup").display().to_string();
    nodes[0].ask("POST", "/trips/a/start_later", "{}");
    run(&nodes[0], &format!("backup {backup}")).unwrap();
    run(&nodes[1], &format!("restore {backup}")).unwrap();

    let [first, second] = nodes.each_ref().map(|node| {
        wait_for(node, "entities runs", "</b> for");
        shown(node, "trips", "a")["runs"][0]["awaits"][1]["outcome"].clone()
    });
    assert_eq!(first, second);
}

#[test]
fn a_step_that_aborts_is_quarantined() {
    let directory = tempfile::tempdir().unwrap();
    let launch = launch(directory.path()).variable("LEDGER_VERSION", "trip");
    let mut node = launch.attempt().unwrap();
    start_faulty(&node, "abort");
    node.wait().unwrap();

    let node = launch.attempt().unwrap();
    wait_for(&node, "entities runs --stuck", "quarantine");
    assert!(shown(&node, "trips", "abort")["runs"][0]["due_ms"].is_u64(), "a quarantine can end by itself");
    start_faulty(&node, "fail");
    wait_for(&node, "entities runs", "</b> for");
}
