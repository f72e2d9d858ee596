//! What `entities check` says of the releases in `billing`, and what then happens in a rollout and a rollback.
//! A quarter of the unsafe changes of a type are checked, and all changes with `RINGWORK_TEST_SCALE=full`.

use crate::billing::changes::{self, COLLECTION_ROWS, VALUE_ROWS};
use crate::billing::{NEW, OLD, new, old};
use crate::deploys::post;
use crate::nodes::{LEDGER, launch, run, shown};
use awc::ws::{Frame, Message};
use futures_util::{SinkExt, StreamExt};
use ringwork_client::{Remote, RemoteKey};
use ringwork_test_support::client::ask;
use ringwork_test_support::cluster::{Cluster, launches};
use ringwork_test_support::fill::{is_full_scale, scaled};
use ringwork_test_support::node::RunningNode;
use ringwork_test_support::wait::wait_until;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::process::Command;
use tempfile::TempDir;

/// So many keys reach each of the eight groups, and thereby old and new leaders.
const KEYS: u64 = 24;
/// The place of the warning that even a release gets against itself.
const FAX: &str = "effect fax (not compared)";
const KINDS_OF_CALLS: [&str; 5] = ["route", "socket", "handler", "old client", "new client"];

/// One for each change that is not safe, apart from the rows of [`changes`].
const FINDINGS_OF_OTHER_ENTITIES: [&str; 17] = [
    "errors: dunnings index by_level",
    "errors: dunnings timer weekly",
    "warnings: carts state or element",
    "warnings: carts type of the state, field coupon",
    "warnings: dunnings POST /dunnings/{key}/begin with dunnings.write",
    "warnings: dunnings arguments of remind",
    "warnings: dunnings code of index by_lateness",
    "warnings: dunnings code of index by_level",
    "warnings: dunnings code of index by_loss",
    "warnings: dunnings code of workflow chase",
    "warnings: dunnings index by_age",
    "warnings: dunnings index by_week",
    "warnings: effects effect fax (not compared)",
    "warnings: effects effect letter, field to",
    "warnings: stocks arguments of add",
    "warnings: stocks method count",
    "warnings: stocks version",
];

fn start(directory: &TempDir, release: &'static str) -> RunningNode {
    launch(directory.path()).variable("LEDGER_VERSION", release).attempt().unwrap()
}

/// Runs a command of a release. Returns whether it has succeeded, and its JSON.
fn command(release: &str, node: &RunningNode, line: &str) -> (bool, Value) {
    command_with(release, "", node, line)
}

fn command_with(release: &str, rows: &str, node: &RunningNode, line: &str) -> (bool, Value) {
    let mut command = Command::new(LEDGER);
    command.env(changes::VARIABLE, rows);
    command.env("LEDGER_VERSION", release).args(line.split(' ')).args(["--json", "--node", &node.url()]);
    let output = command.output().unwrap();
    (output.status.success(), serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}")))
}

/// Each finding of the new release's check, as its severity, entity and place.
fn findings(node: &RunningNode, rows: &str) -> BTreeSet<String> {
    let (is_safe, report) = command_with(NEW, rows, node, "entities check --strict");
    let mut found = BTreeSet::new();
    for severity in ["errors", "warnings"] {
        let describe =
            |it: &Value| format!("{severity}: {} {}", it["entity"], it["place"]).replace(['"', '\\'], "");
        found.extend(report[severity].as_array().unwrap().iter().map(describe));
    }
    assert!(is_safe == found.is_empty() && report["indexes_compared"] == true, "{report}");
    assert_eq!(report["programs_compared"], true);
    found
}

fn wait_for_indexes(node: &RunningNode) {
    wait_until("the indexes are built", || {
        run(node, "entities status")
            .is_ok_and(|status| status.contains(": ready") && !status.contains("built in"))
    });
}

/// Sends the messages after a login, and returns their answers.
fn on_socket(node: &RunningNode, messages: impl IntoIterator<Item = Value>) -> Vec<Value> {
    actix_rt::System::new().block_on(async {
        let client = awc::Client::builder().disable_timeout().finish();
        let (_, mut socket) = client.ws(format!("{}/entities/socket", node.url())).connect().await.unwrap();

        let mut answers = Vec::new();
        for (id, mut message) in [json!({ "type": "login" })].into_iter().chain(messages).enumerate() {
            message["id"] = id.into();
            socket.send(Message::Text(message.to_string().into())).await.unwrap();
            while answers.len() <= id {
                let Frame::Text(text) = socket.next().await.unwrap().unwrap() else { continue };
                answers
                    .extend(serde_json::from_slice(&text).ok().filter(|answer: &Value| answer["id"] == id));
            }
        }
        answers.split_off(1)
    })
}

/// Pays a cent to each key, with this idempotency key, and returns the replies.
fn pay_all(node: &RunningNode, kind: &str, once: &str) -> Vec<String> {
    let arguments = json!({ "line": old::Line::of(1) });
    let remote = || Remote::builder([node.url()]).build().unwrap();
    let keys = (0..KEYS).map(|key| key.to_string());

    match kind {
        "route" => {
            let (headers, body) = ([("idempotency-key", once)], arguments.to_string());
            keys.map(|key| {
                ask(node.address, "POST", &format!("/bills/{key}/pay"), &headers, &body).unwrap().body
            })
            .collect()
        }
        "handler" => keys.map(|key| node.ask("POST", &format!("/pay/{key}/{once}"), "").body).collect(),
        "socket" => {
            let call = |key| {
                json!({
                    "type": "call", "entity": "bills", "key": key, "method": "pay",
                    "arguments": arguments, "idempotency_key": once,
                })
            };
            let answers = on_socket(node, keys.map(call));
            answers.iter().map(|answer| answer.get("reply").unwrap_or(answer).to_string()).collect()
        }
        _ => actix_rt::System::new().block_on(async {
            let (old_bills, new_bills) = (remote().entities::<old::Bill>(), remote().entities::<new::Bill>());
            let mut replies = Vec::new();
            for key in keys {
                let reply = match kind {
                    "old client" => old::pay::<RemoteKey>(old_bills.at(&key)).once(once).await.map(u64::from),
                    _ => new::pay::<RemoteKey>(new_bills.at(&key)).once(once).await,
                };
                let totals = new::totals::<RemoteKey>(new_bills.at(&key)).await;
                assert!(totals.is_ok(), "{totals:?}");
                replies.push(reply.map_or_else(|error| error.to_string(), |cents| cents.to_string()));
            }
            replies
        }),
    }
}

/// Reads the index in pages, each from the next node.
fn paid_keys(cluster: &Cluster) -> usize {
    let (mut count, mut after) = (0, String::new());
    for number in (0..3).cycle() {
        let answer = cluster.ask(number, "GET", &format!("/bills/by_status?equal=Paid&limit=5{after}"), "");
        assert_eq!(answer.status, 200, "at node {number}: {answer:?}");

        let page = answer.json();
        count += page["entries"].as_array().unwrap().len();
        let Some(next) = page["next"].as_str() else { break };
        after = format!("&after={next}");
    }
    count
}

#[test]
fn changes_that_pass_the_check_fail_nothing_in_a_rollout_or_a_rollback() {
    let table = [VALUE_ROWS, COLLECTION_ROWS].concat();
    let safe_rows =
        Vec::from_iter(table.iter().filter(|(_, is_safe)| *is_safe).map(|(row, _)| *row)).join(",");
    changes::CHOSEN.set(safe_rows.clone()).unwrap();

    let directory = tempfile::tempdir().unwrap();
    let settings = ["cluster.ring_size=8", "http.request_timeout=40s", "visitors.requests_per_second=9999"];
    let launches = launches(directory.path(), 3, &settings);
    let launches = launches.into_iter().map(|launch| {
        launch
            .by(LEDGER.as_ref())
            .variable("LEDGER_VERSION", OLD)
            .variable("LEDGER_RELEASE", OLD)
            .variable(changes::VARIABLE, safe_rows.clone().leak())
    });
    let mut cluster = Cluster::of(launches.collect(), directory);
    cluster.form();

    let mut payments = Vec::new();
    let mut pay_and_repeat = |cluster: &Cluster, changed: usize| {
        // The payments of the step before are repeated at the changed node, the clients' by the other release.
        let earlier = payments.iter().enumerate().rev().take(KINDS_OF_CALLS.len());
        for (number, kind) in earlier.map(|(index, kind)| (index + 1, *kind)) {
            let kind = match kind {
                "old client" => "new client",
                "new client" => "old client",
                same => same,
            };
            let replies = pay_all(cluster.node(changed), kind, &number.to_string());
            assert_eq!(replies, vec![number.to_string(); KEYS as usize], "a repeat by {kind}");
        }

        for kind in KINDS_OF_CALLS {
            payments.push(kind);
            let number = payments.len().to_string();
            assert_eq!(pay_all(cluster.node(changed), kind, &number), vec![number; KEYS as usize], "{kind}");
        }
        payments.len()
    };

    let mut paid = pay_and_repeat(&cluster, 0);
    post(cluster.node(0), "/carts/empty/visit", json!({}));
    post(cluster.node(0), "/dunnings/late/begin", json!({ "days": 20, "letters": 0 }));
    wait_for_indexes(cluster.node(0));
    assert_eq!(findings(cluster.node(0), ""), FINDINGS_OF_OTHER_ENTITIES.map(str::to_owned).into());

    // That key's timer and terms would be errors to the end.
    run(cluster.node(0), "entities retire keys dunnings --all --yes").unwrap();
    run(cluster.node(0), "entities retire keys carts --all --yes").unwrap();

    // Exactly the rows that pass are then rolled out, all at once. A check takes seconds, and one change can hide
    // another from it, so each row needs a check of its own.
    let checked_alone = table.into_iter().filter(|(_, is_safe)| !is_safe || is_full_scale());
    for (rows, is_safe) in checked_alone.step_by(scaled(4, 1)).chain([(safe_rows.as_str(), true)]) {
        let mut found = findings(cluster.node(0), rows);
        found.retain(|finding| finding.contains(": invoices"));
        assert_eq!(found.is_empty(), is_safe, "{rows}: {found:?}");
    }

    for (number, release) in [(0, NEW), (1, NEW), (1, OLD), (0, OLD), (0, NEW), (1, NEW), (2, NEW)] {
        cluster.stop(number);
        if number == 2 {
            assert!(findings(cluster.node(0), &safe_rows).contains("warnings: cluster versions"));
        }

        cluster.launches[number] = cluster.launches[number]
            .clone()
            .variable("LEDGER_VERSION", release)
            .variable("LEDGER_RELEASE", release);
        cluster.start_again(number);
        run(cluster.node(number), "wait safe").unwrap();

        if number == 0 {
            let is_mixed = findings(cluster.node(2), &safe_rows).contains("warnings: cluster versions");
            assert_eq!(is_mixed, release == NEW);
        }

        assert_eq!(paid_keys(&cluster), KEYS as usize);
        paid = pay_and_repeat(&cluster, number);
        assert_eq!(paid_keys(&cluster), KEYS as usize);
    }

    for key in 0..KEYS {
        wait_until("each message and timer has counted once", || {
            cluster.ask(0, "GET", &format!("/bills/{key}/totals"), "").json() == json!([paid, 2 * paid])
        });
    }
    wait_for_indexes(cluster.node(0));
    assert_eq!(findings(cluster.node(0), &safe_rows), [format!("warnings: effects {FAX}")].into());
}

#[test]
fn strict_passes_only_the_warnings_that_are_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(&directory, OLD);
    let check = |accepted: &str| {
        let mut command = Command::new(LEDGER);
        command.env("LEDGER_VERSION", OLD).args(["entities", "check", "--strict", "--accept", accepted]);
        let output = command.args(["--node", &node.url()]).output().unwrap();
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    };

    let (passes, text) = check(&format!("effects, {FAX}"));
    assert!(passes && text.starts_with(&format!("accepted effects, {FAX}: ")), "{text}");
    let (passes, text) = check("effects, effect fax");
    assert!(!passes && text.contains("no warning matches --accept"), "{text}");
}

#[test]
fn a_field_that_is_renamed_without_a_version_stays_readable() {
    let directory = tempfile::tempdir().unwrap();
    let visit_both = |release, coupons: [Option<&str>; 2]| {
        let node = start(&directory, release);
        let visit = |(key, coupon)| post(&node, &format!("/carts/{key}/visit"), json!({ "coupon": coupon }));
        let replies = Value::from_iter(["kept", "replaced"].into_iter().zip(coupons).map(visit));
        node.stop();
        replies
    };

    visit_both(NEW, [Some("first"), Some("first")]);
    visit_both(OLD, [None, Some("second")]);
    assert_eq!(visit_both(NEW, [None, None]), json!(["first", "second"]));
}

#[test]
fn an_operator_sees_timers_and_retires_them_with_messages_and_keys() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(&directory, OLD);
    for key in 0..150 {
        post(
            &node,
            &format!("/dunnings/{key}/begin"),
            json!({ "days": 12, "letters": if key < 2 { 70 } else { 0 } }),
        );
    }
    let text = run(&node, "entities show dunnings 7").unwrap();
    assert!(
        text.contains(r#"timer "weekly" calls remind: it is due at 20"#) && text.contains("every 7days"),
        "{text}"
    );

    run(&node, "entities close").unwrap();
    run(&node, "entities retire timers dunnings --all --yes").unwrap_err();
    run(&node, "entities open").unwrap();

    let count = |line: &str| {
        let (has_succeeded, report) = command(NEW, &node, &format!("entities retire {line}"));
        assert!(has_succeeded, "{report}");
        report["count"].as_u64().unwrap()
    };
    for (line, found) in [
        ("timers dunnings --name end --prefix 14", 11),
        ("timers dunnings --method remind", 150),
        ("messages dunnings --method remind", 140),
        ("keys dunnings --prefix 1", 61),
    ] {
        assert_eq!([count(line), count(&format!("{line} --yes")), count(line)], [found, found, 0], "{line}");
    }

    assert_eq!(shown(&node, "dunnings", "7")["timers"], json!(["end"]));
    assert!(!findings(&node, "").iter().any(|finding| finding.starts_with("errors")));
    for line in ["keys dunnings", "keys dunnings --method remind", "messages dunnings --name end"] {
        run(&node, &format!("entities retire {line} --yes")).unwrap_err();
    }
}

#[test]
fn one_long_queue_is_retired_whole() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(&directory, OLD);
    for _ in 0..25 {
        post(&node, "/dunnings/ann/begin", json!({ "days": 0, "letters": 100 }));
    }
    assert_eq!(command(NEW, &node, "entities retire messages dunnings --all --yes").1["count"], 2500);
}

#[test]
fn a_call_on_the_socket_has_its_own_deadline() {
    let directory = tempfile::tempdir().unwrap();
    let launch = launch(directory.path()).set(&["http.request_timeout=1s"]);
    let node = launch.variable("LEDGER_VERSION", OLD).attempt().unwrap();
    let ponder = |timeout_ms: Option<u64>| {
        json!({
            "type": "call", "entity": "bills", "key": "a", "method": "ponder",
            "arguments": { "ms": 2000 }, "timeout_ms": timeout_ms,
        })
    };

    let answers = on_socket(&node, [Some(60_000), None, Some(90_001)].map(ponder));
    assert_eq!(answers[0]["reply"], 2000, "{answers:?}");
    for (answer, limit) in answers[1..].iter().zip(["the deadline was 1.0s", "1 to 90000"]) {
        assert!(answer["problem"]["detail"].as_str().unwrap().contains(limit), "{answer}");
    }
}

#[test]
fn openapi_lists_only_the_entities_that_the_program_hosts() {
    let directory = tempfile::tempdir().unwrap();
    let paths = start(&directory, OLD).ask("GET", "/openapi.json", "").json()["paths"].take();
    assert!(paths["/bills/{key}/pay"].is_object() && paths["/shows/{key}/buy"].is_null());
}
