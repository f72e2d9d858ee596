//! Real processes: routes, push, versions, and the commands for operators.

use awc::ws::{Frame, Message};
use futures_util::{SinkExt, StreamExt};
use ringwork_test_support::address::own_address;
use ringwork_test_support::client::{Answer, Client, JSON, ask, chunk};
use ringwork_test_support::cluster::{Cluster, launches};
use ringwork_test_support::node::{Launch, RunningNode};
use ringwork_test_support::wait::wait_until;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;

pub(crate) const LEDGER: &str = env!("CARGO_BIN_EXE_ledger");
const SETTINGS: [&str; 2] = ["cluster.ring_size=8", "http.request_timeout=40s"];

pub(crate) fn launch(directory: &Path) -> Launch {
    Launch::new(&directory.join("data")).by(LEDGER.as_ref()).set(&SETTINGS)
}

pub(crate) fn cluster_of(program: &str, settings: &[&str]) -> Cluster {
    let directory = tempfile::tempdir().unwrap();
    let launches =
        launches(directory.path(), 3, &SETTINGS).into_iter().map(|it| it.by(program.as_ref()).set(settings));
    let cluster = Cluster::of(launches.collect(), directory);
    cluster.form();
    cluster
}

/// Runs a command. The error is all that it has printed.
pub(crate) fn run(node: &RunningNode, line: &str) -> Result<String, String> {
    let output = Command::new(LEDGER).args(line.split(' ')).args(["--node", &node.url()]).output().unwrap();
    let [printed, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    if output.status.success() { Ok(printed) } else { Err(printed + &errors) }
}

pub(crate) fn shown(node: &RunningNode, entity: &str, key: &str) -> Value {
    serde_json::from_str(&run(node, &format!("entities show {entity} {key} --json")).unwrap()).unwrap()
}

fn change(node: &RunningNode, key: &str, token: u64, also: Value) -> Answer {
    node.ask("POST", &format!("/probes/{key}/change"), &json!({ "token": token, "also": also }).to_string())
}

/// Server-sent events, without comments.
fn events(node: &RunningNode, path: &str, last_id: &str) -> impl Iterator<Item = String> + use<> {
    let mut client = Client::of(node.address);
    assert_eq!(client.begin("GET", path, &[("last-event-id", last_id)], "").unwrap().0.status, 200);
    let mut connection = client.into_connection().unwrap();
    let chunks = std::iter::from_fn(move || chunk(&mut connection)?).take(20);
    chunks.filter(|text| !text.starts_with(':')).map(|text| text.trim().replace('\n', " "))
}

#[test]
fn a_failed_call_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let node = launch(directory.path()).attempt().unwrap();
    assert_eq!(change(&node, "a%2F%C3%A9", 1, json!([])).body, "1");

    for (last, status, detail) in [
        (json!("decline"), 409, "declined"),
        (json!("panic"), 500, "has panicked: as asked"),
        (json!({ "pad": 1 << 20 }), 400, "bytes of state"),
        (json!({ "publish": 1000 }), 400, "up to 1000"),
        (json!({ "transfer": ["", 1] }), 400, "1 to 1024"),
        (json!({ "transfer": ["k".repeat(1025), 1] }), 400, "up to 1024"),
    ] {
        let answer =
            change(&node, "a%2F%C3%A9", 2, json!([{ "timer": 60_000 }, { "transfer": ["bob", 1] }, last]));
        assert!(answer.status == status && answer.body.contains(detail), "{answer:?}");
    }

    let key = shown(&node, "probes", "a/é");
    assert_eq!(
        [&key["state"]["tokens"], &key["timers"], &key["newest_event"]],
        [&json!([1]), &json!([]), &json!(1)]
    );
    assert_eq!(node.ask("GET", "/probes/bob/count_at?other=a/%C3%A9", "").body, "1");
    assert_eq!(run(&node, "entities keys probes").unwrap(), "a/é\n");
}

#[test]
fn a_node_that_waits_for_its_seed_does_not_say_that_there_are_no_keys() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = launch(directory.path()).join(own_address()).spawn();
    assert_eq!(node.wait_until_answers("/health/live"), None, "{}", node.log());

    let refusal = run(&node, "entities keys probes").unwrap_err();
    assert!(refusal.contains("in no cluster yet"), "{refusal}");
}

#[test]
fn routes_check_their_input() {
    let directory = tempfile::tempdir().unwrap();
    let node = launch(directory.path()).attempt().unwrap();
    let once =
        |body| ask(node.address, "POST", "/accounts/ann/deposit", &[("idempotency-key", "k")], body).unwrap();
    assert_eq!([once(r#"{"cents":5}"#).body, once("\u{feff}{ \"cents\": 5 }\r\n").body], ["5", "5"]);
    assert_eq!(once(r#"{"cents":6}"#).json()["code"], "idempotency-key-reused");

    for (method, path, body, status) in [
        ("POST", "/accounts/ann/deposit", "", 400),
        ("POST", "/accounts/ann/deposit", r#"{"cents": -1}"#, 400),
        ("POST", "/accounts/ann/deposit", r#"{"cents": 1, "dollars": 1}"#, 400),
        ("POST", "/accounts/ann/deposit?w=1", r#"{"cents": 1}"#, 400),
        ("POST", "/probes/slow/slowly?timeout=500", r#"{"token": 1, "ms": 30000}"#, 504),
        ("GET", "/accounts/ann/balance?timeout=90000", "", 200),
        ("GET", "/accounts/ann/balance?timeout=90001", "", 400),
        ("GET", "/accounts/ann/deposit", "", 405),
        ("GET", "/accounts/%ff/balance", "", 400),
        ("GET", "/probes/ann/has?tokens=%5B1,2%5D", "", 200),
        ("GET", "/probes/ann/count_at", "", 400),
        ("GET", "/probes/ann/events?after=x", "", 400),
        ("GET", "/accounts/ann/events", "", 404),
        ("POST", "/probes/ann/receive", r#"{"token": 1, "cents": 1}"#, 404),
    ] {
        assert_eq!(node.ask(method, path, body).status, status, "{method} {path} {body}");
    }

    assert!(node.ask("GET", "/probes/ann/has?tokens=x", "").body.contains("tokens[0]: invalid type"));

    let api = node.ask("GET", "/openapi.json", "").json();
    let operation = &api["paths"]["/probes/{key}/change"]["post"];
    assert_eq!(operation["summary"], "Returns the number of changes so far.");
    assert_eq!(
        operation["requestBody"]["content"]["application/json"]["schema"]["required"],
        json!(["token"])
    );
    assert_eq!(operation["responses"]["200"]["content"]["application/json"]["schema"]["type"], "integer");
    let declined = &operation["responses"]["409"]["content"]["application/problem+json"]["schema"];
    assert_eq!(declined["properties"]["error"]["type"], "string");
}

#[test]
fn plain_calls_answer_alike() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let nodes = directories.each_ref().map(|directory| launch(directory.path()).attempt().unwrap());
    let (deposit, once) = ("/accounts/a+%2F/deposit", [JSON, ("Idempotency-Key", "k")]);

    for (request, status) in [
        (("POST", deposit, &[JSON][..], r#"{"cents": 1}"#), 200),
        (("POST", deposit, &once, r#"{"cents": 2}"#), 200),
        (("POST", deposit, &once, "\u{feff}{\"cents\":2}"), 200),
        (("POST", deposit, &[JSON], r#"{"cents": 1, "dollars": 1}"#), 400),
        (("POST", deposit, &[JSON], "[1]"), 400),
        (("POST", deposit, &[JSON], ""), 400),
        (("POST", deposit, &[("content-type", "text/plain")], r#"{"cents": 1}"#), 415),
        (("PUT", deposit, &[JSON], r#"{"cents": 1}"#), 405),
        (("POST", "/accounts/bob/withdraw", &[JSON], r#"{"cents": 1}"#), 409),
        (("GET", "/accounts/a%2B%2f/balance", &[], ""), 200),
        (("GET", "/accounts/bob/balance?w=1", &[], ""), 400),
    ] {
        assert_eq!(
            Client::ask_both_ways(nodes.each_ref().map(|it| it.address), request, &[]).status,
            status,
            "{request:?}"
        );
    }
    assert_eq!(nodes[0].ask("GET", "/accounts/a+%2F/balance", "").body, "3");
}

#[test]
fn the_first_nodes_decide_the_number_of_groups() {
    let groups = |node: &RunningNode| {
        let status: Value = serde_json::from_str(&run(node, "entities status --json").unwrap()).unwrap();
        status["groups"].as_array().unwrap().len()
    };
    let has_all = |node: &RunningNode| {
        (0..40).all(|key| node.ask("GET", &format!("/probes/{key}/count"), "").body == "1")
    };

    let mut cluster = cluster_of(LEDGER, &["cluster.ring_size=270"]);
    (0..40)
        .for_each(|key| assert_eq!(change(cluster.node(key % 3), &key.to_string(), 1, json!([])).body, "1"));
    cluster.kill(1);
    cluster.start_again(1);
    assert!(has_all(cluster.node(1)));
    cluster.wait_settled();
    assert_eq!(groups(cluster.node(1)), 270);

    let directory = tempfile::tempdir().unwrap();
    let backups = directory.path().join("backups").display().to_string();
    run(cluster.node(0), &format!("backup {backups}")).unwrap();
    let single = launch(directory.path()).set(&["cluster.ring_size=270"]).attempt().unwrap();
    run(&single, &format!("restore {backups}")).unwrap();
    assert!(has_all(&single));
    assert_eq!(groups(&single), 256);
}

#[test]
fn unequal_zones_can_lose_one() {
    let directory = tempfile::tempdir().unwrap();
    let launches = launches(directory.path(), 5, &["cluster.ring_size=10", SETTINGS[1]]);
    let mut cluster = Cluster::of(launches.into_iter().map(|it| it.by(LEDGER.as_ref())).collect(), directory);
    cluster.form();
    let write_all = |node: &RunningNode, count: u64| {
        for key in 0..60 {
            assert_eq!(change(node, &key.to_string(), count, json!([])).body, count.to_string());
        }
    };
    write_all(cluster.node(0), 1);

    // The groups exist, so they have to move.
    for (number, zone) in "aabbc".chars().enumerate() {
        run(cluster.node(number), &format!("cluster location {zone}")).unwrap();
    }
    let is_exposed_after_commit = |cluster: &Cluster| {
        let command = |line| run(cluster.node(0), line);
        wait_until("the commit", || command("cluster plan").and_then(|_| command("cluster commit")).is_ok());
        cluster.wait_settled();
        command("doctor").unwrap_or_else(|found| found).contains("the loss of one location can stop")
    };
    assert!(!is_exposed_after_commit(&cluster));

    for (count, zone) in [(2, [0, 1]), (3, [2, 3])] {
        zone.into_iter().for_each(|number| cluster.kill(number));
        write_all(cluster.node(4), count);
        zone.into_iter().for_each(|number| cluster.start_again(number));
        cluster.wait_settled();
    }

    for zone in ["node.location=a", "node.location=b"] {
        cluster.add_by(LEDGER.as_ref(), &["cluster.ring_size=10", zone]);
    }
    assert!(is_exposed_after_commit(&cluster));
    write_all(cluster.node(4), 4);
}

#[test]
fn grants_name_methods_and_keys() {
    let directory = tempfile::tempdir().unwrap();
    let create =
        Command::new(LEDGER).args(["cert", "create", "node1=127.0.0.1"]).current_dir(&directory).output();
    assert!(create.unwrap().status.success());
    let certificates = format!("security.certificates={}/certificates/node1", directory.path().display());
    let node = launch(directory.path()).set(&[&certificates]).attempt().unwrap();

    node.ask("PUT", "/admin/users/root", r#"{"roles": ["admin"]}"#);
    node.ask("POST", "/admin/users/root/tokens", r#"{"name": "t"}"#);
    node.ask("PUT", "/admin/users/ann", "{}");
    run(&node, "user grant ann probes.put,probes.read --on ann").unwrap();
    run(&node, "user grant ann notes.find --on by_start").unwrap();
    run(&node, "user grant ann notes.read").unwrap();
    let token = node.ask("POST", "/admin/users/ann/tokens", r#"{"name": "t"}"#).json()["token"].clone();
    let login = format!("Bearer {}", token.as_str().unwrap());
    run(&node, "set security.required true").unwrap();

    let ask =
        |method, path, body| ask(node.address, method, path, &[("authorization", &login)], body).unwrap();
    assert_eq!(ask("POST", "/probes/ann/put", r#"{"text": ""}"#).status, 200);
    assert_eq!(ask("GET", "/probes/ann/user", "").json(), "ann");
    for (method, path) in [
        ("POST", "/probes/bob/put"),
        ("POST", "/probes/ann/change"),
        ("GET", "/probes/bob/events"),
        ("GET", "/notes/by_start"),
        ("GET", "/notes/by%5Fstart"),
        ("GET", "/admin/backup/entities/largest"),
        ("GET", "/accounts/ann/balance"),
        ("GET", "/admin/backup/entities/key?entity=probes&key=bob"),
    ] {
        assert_eq!(ask(method, path, "").status, 403, "{path}");
    }
}

#[test]
fn versions_keep_each_others_state() {
    let directory = tempfile::tempdir().unwrap();
    for (version, body, status) in [
        ("first", r#"{"cents": 1}"#, 200),
        ("newer", r#"{"cents": 1, "note": "kept"}"#, 200),
        ("renamed", r#"{"cents": 1}"#, 500),
        ("first", r#"{"cents": 1}"#, 200),
    ] {
        let node = launch(directory.path()).variable("LEDGER_VERSION", version).attempt().unwrap();
        assert_eq!(node.ask("POST", "/accounts/ann/deposit", body).status, status, "{version}");
        node.kill();
    }

    let node = launch(directory.path()).attempt().unwrap();
    assert_eq!(shown(&node, "accounts", "ann")["state"], json!({ "cents": 3, "note": "kept" }));
}

#[test]
fn a_version_drops_and_converts() {
    for (version, state) in
        [("smaller", json!({ "cents": 2 })), ("wallets", json!({ "millicents": 2000, "note": null }))]
    {
        let directory = tempfile::tempdir().unwrap();
        let start = |version| launch(directory.path()).variable("LEDGER_VERSION", version).attempt().unwrap();
        let deposit = |node: RunningNode, body| node.ask("POST", "/accounts/ann/deposit", body);
        assert_eq!(deposit(start("newer"), r#"{"cents": 1, "note": "a phone number"}"#).status, 200);
        assert_eq!(deposit(start(version), r#"{"cents": 1}"#).status, 200);

        let refused = deposit(start("newer"), r#"{"cents": 1}"#);
        assert!(refused.status == 503 && refused.body.contains("has version 2"), "{refused:?}");
        assert_eq!(shown(&start(version), "accounts", "ann")["state"], state);
    }
}

#[test]
fn a_reply_of_another_type_is_explained() {
    let directory = tempfile::tempdir().unwrap();
    let deposit = |version| {
        let node = launch(directory.path()).variable("LEDGER_VERSION", version).attempt().unwrap();
        let headers = [("idempotency-key", "first")];
        ask(node.address, "POST", "/accounts/ann/deposit", &headers, r#"{"cents": 1}"#).unwrap()
    };
    assert_eq!(deposit("first").status, 200);
    assert!(deposit("smaller").body.contains("has its type changed?"));
}

#[test]
fn an_operator_repairs_a_key() {
    let directory = tempfile::tempdir().unwrap();
    let start = |version| launch(directory.path()).variable("LEDGER_VERSION", version).attempt().unwrap();
    let deposit = |node: &RunningNode| node.ask("POST", "/accounts/ann/deposit", r#"{"cents": 1}"#).status;
    assert_eq!(deposit(&start("first")), 200);

    let node = start("renamed");
    assert_eq!(deposit(&node), 500);
    let is_noticed = || run(&node, "doctor").unwrap().contains("cannot read the state of accounts \"ann\"");
    assert!(is_noticed());
    for (state, why) in [(r#"{"balance":7}"#, "add --yes"), (r#"{"cents":7} --yes"#, "missing field")] {
        assert!(run(&node, &format!("entities set accounts ann {state}")).unwrap_err().contains(why));
    }
    assert!(
        run(&node, r#"entities set accounts ann {"balance":7} --yes"#).unwrap().contains(r#"{"cents":1}"#)
    );
    assert_eq!((deposit(&node), &shown(&node, "accounts", "ann")["state"]), (200, &json!({ "balance": 8 })));
    assert!(!is_noticed());

    (0..11)
        .for_each(|token| assert_eq!(change(&node, "busy", token, json!([{ "timers": 990 }])).status, 200));
    run(&node, "entities delete probes busy --yes").unwrap();
    assert_eq!(shown(&node, "probes", "busy")["timers"], json!([]));
    node.kill();

    let node = start("echo");
    wait_until("doctor notices the keys", || {
        run(&node, "doctor").unwrap().contains("keys of accounts are stored")
    });
    assert_eq!(run(&node, "entities keys accounts").unwrap(), "ann\n");
    assert!(run(&node, "entities delete accounts ann").is_err());
    run(&node, "entities delete accounts ann --yes").unwrap();
    wait_until("they are gone", || run(&node, "doctor").unwrap().contains("ok       entities"));
    assert!(run(&node, "entities keys accounts").unwrap_err().contains("no entity is named"));
}

#[test]
fn a_late_former_name_hides_keys() {
    let directory = tempfile::tempdir().unwrap();
    let start = |version| launch(directory.path()).variable("LEDGER_VERSION", version).attempt().unwrap();
    assert_eq!(start("first").ask("POST", "/accounts/ann/deposit", r#"{"cents": 1}"#).status, 200);
    assert_eq!(start("unrelated").ask("POST", "/wallets/ann/deposit", r#"{"cents": 7}"#).status, 200);

    let node = start("wallets");
    wait_until("doctor notices the key", || {
        run(&node, "doctor").unwrap().contains("'entities keys hidden:wallets'")
    });
    assert!(run(&node, "entities delete hidden:accounts ann --yes").is_err(), "that key is in use");
    assert!(run(&node, "entities delete hidden:wallets ann --yes").unwrap().contains(r#"{"cents":7}"#));

    wait_until("it is gone", || run(&node, "doctor").unwrap().contains("ok       entities"));
    assert_eq!(shown(&node, "wallets", "ann")["state"], json!({ "cents": 1 }));
}

#[test]
fn a_grant_for_no_module_gets_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let node = launch(directory.path()).attempt().unwrap();
    assert!(run(&node, "user grant role:clerk acounts.read").unwrap().contains("warning: no module"));
    assert!(!run(&node, "user grant role:clerk accounts.read").unwrap().contains("warning"));
}

#[test]
fn queries_keep_texts() {
    let directory = tempfile::tempdir().unwrap();
    let node = launch(directory.path()).variable("LEDGER_VERSION", "echo").attempt().unwrap();
    let get = |rest| node.ask("GET", &format!("/echoes/a/{rest}"), "");
    for (query, reply) in [
        ("lists?tags=a&tags=1&text=123&maybe=null", json!([["a", "1"], "123", "null", null, []])),
        ("lists?tags=null&text=%5B%5D&numbers=7&colours=red", json!([["null"], "[]", null, [7], ["red"]])),
        ("lists?tags=%5B%22a%22%5D&text=&numbers=%5B1,2%5D", json!([["a"], "", null, [1, 2], []])),
        ("lists?tags=%5B1%5D&text=true&numbers=null", json!([["[1]"], "true", null, null, []])),
        ("lists?text=x", json!([[], "x", null, null, []])),
    ] {
        assert_eq!(get(query).json(), reply, "{query}");
    }
    for (query, code) in
        [("lists?text=a&text=b", "doubled-parameter"), ("lists?text=a&numbers=x", "bad-parameter")]
    {
        assert_eq!(get(query).json()["code"], code, "{query}");
    }
    assert!(get("lists?text=a&numbers=0.5").body.contains("numbers[0]: invalid type: floating point"));
    assert!(!node.ask("GET", "/openapi.json", "").body.contains(r#""schema":true"#));

    let answer = get("by_pairs");
    assert!(answer.status == 500 && answer.body.contains("key must be a string"), "{answer:?}");
}

#[test]
fn a_rolling_upgrade_fails_no_call() {
    let mut cluster = cluster_of(LEDGER, &[]);
    let mut rounds = 0;
    for (version, number) in
        ["newer", "wallets"].into_iter().flat_map(|version| [0, 1, 2].map(|it| (version, it)))
    {
        let other = cluster.address((number + 1) % 3);
        std::thread::scope(|scope| {
            let upgrade = scope.spawn(|| {
                cluster.stop(number);
                cluster.launches[number] =
                    cluster.launches[number].clone().variable("LEDGER_VERSION", version);
                cluster.start_again(number);
                cluster.wait_settled();
            });
            while !upgrade.is_finished() {
                rounds += 1;
                for key in 0..10 {
                    let answer =
                        ask(other, "POST", &format!("/accounts/{key}/deposit"), &[], r#"{"cents": 1}"#);
                    assert_eq!(answer.unwrap().json(), rounds);
                }
            }
        });
    }
    assert_eq!(cluster.ask(0, "POST", "/wallets/0/add", r#"{"cents": 1}"#).json(), rounds + 1);
}

#[test]
fn a_follower_that_is_behind_is_told() {
    let directory = tempfile::tempdir().unwrap();
    let node = launch(directory.path()).attempt().unwrap();
    for token in [1, 2] {
        assert_eq!(
            change(&node, "ann", token, json!([{ "publish": 599 }, { "timer": 600_000 }])).status,
            200
        );
    }
    let after = |id| events(&node, "/probes/ann/events", id).skip(1);
    assert_eq!(after("200").next().unwrap(), "id: 201 data: 199");
    assert_eq!(after("1201").next().unwrap(), "event: behind id: 1200 data: 1200");

    let mut late = after("199");
    assert_eq!(late.next().unwrap(), "event: behind id: 1200 data: 1200");
    change(&node, "ann", 3, json!(["delete"]));
    assert_eq!(late.next().unwrap(), "id: 1201 data: 3");
    let key = shown(&node, "probes", "ann");
    assert_eq!([&key["state"], &key["timers"]], [&Value::Null, &json!([])]);
}

#[test]
fn rooms_push_at_every_node() {
    let mut cluster = cluster_of(env!("CARGO_BIN_EXE_rooms"), &["module.rooms.idle_seconds=1"]);
    let mut followers = [0, 1, 2].map(|number| events(cluster.node(number), "/rooms/a/events", "").skip(1));
    assert_eq!(cluster.ask(0, "POST", "/rooms/a/join", r#"{"user": "ann"}"#).status, 200);
    for follower in &mut followers {
        assert_eq!(follower.next().unwrap(), r#"id: 1 data: {"joined":"ann"}"#);
    }

    let leader =
        shown(cluster.node(0), "rooms", "a")["leader"].as_str().unwrap()[1..].parse::<usize>().unwrap() - 1;
    let other = (leader + 1) % 3;
    cluster.kill(leader);
    assert_eq!(followers[other].next().unwrap(), r#"id: 2 data: {"left":"ann"}"#);
    assert_eq!(cluster.ask(other, "POST", "/rooms/a/say", r#"{"user": "ann", "text": "hi"}"#).status, 409);

    let url = format!("{}/rooms/a/events?after=1", cluster.node(other).url());
    actix_rt::System::new().block_on(async {
        let client = awc::Client::builder().disable_timeout().finish();
        let (_, socket) = client.ws(url).connect().await.unwrap();
        let mut socket = socket.filter(|frame| std::future::ready(!matches!(frame, Ok(Frame::Ping(_)))));
        for text in [r#"{"event":"start","id":1}"#, r#"{"event":"message","id":2,"data":{"left":"ann"}}"#] {
            assert_eq!(socket.next().await.unwrap().unwrap(), Frame::Text(text.into()));
        }
        socket.send(Message::Ping("x".into())).await.unwrap();
        assert_eq!(socket.next().await.unwrap().unwrap(), Frame::Pong("x".into()));
    });
}

#[test]
fn a_backup_has_jobs_and_receipts() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let backups = directories[0].path().join("backups").display().to_string();
    let first = launch(directories[0].path()).attempt().unwrap();
    let once = |node: &RunningNode| {
        ask(node.address, "POST", "/accounts/ann/deposit", &[("idempotency-key", "k")], r#"{"cents": 5}"#)
            .unwrap()
            .body
    };
    run(&first, &format!("backup {backups}")).unwrap();
    once(&first);
    (0..40).for_each(|key| assert_eq!(change(&first, &format!("{key:02}"), 1, json!([])).status, 200));
    change(&first, "ann", 13, json!(["ring", { "timer": 600_000 }]));
    run(&first, &format!("backup {backups}")).unwrap();
    assert!(run(&first, &format!("restore {backups}")).unwrap_err().contains("cannot be merged"));
    assert_eq!(once(&first), "5");

    let second = Launch::new(&directories[1].path().join("data")).by(LEDGER.as_ref());
    let second = second.set(&["cluster.ring_size=12"]).attempt().unwrap();
    run(&second, &format!("restore {backups}")).unwrap();
    assert_eq!(change(&second, "00", 2, json!([])).body, "2");
    assert!(run(&second, &format!("restore {backups}")).is_err());
    assert_eq!([once(&second), second.ask("GET", "/probes/00/count", "").body], ["5", "2"]);
    assert_eq!(shown(&second, "probes", "ann")["timers"], json!(["13"]));
    assert_eq!(run(&second, "entities keys probes --prefix 3 --limit 3").unwrap(), "30\n31\n32\n");
    assert_eq!(run(&second, "entities keys probes").unwrap().lines().count(), 41);

    let failing = || {
        serde_json::from_str::<Value>(&run(&second, "outbox list --json").unwrap()).unwrap()["jobs"].take()
    };
    wait_until("the effect has failed", || failing()[0]["error"] == "unlucky");
    run(&second, &format!("outbox drop {}", failing()[0]["id"].as_str().unwrap())).unwrap();
    assert_eq!(failing(), json!([]));
}

#[test]
fn lost_groups_are_shown_and_recovered() {
    let mut cluster = cluster_of(LEDGER, &[]);
    assert_eq!(change(cluster.node(0), "ann", 1, json!([])).body, "1");
    let groups = |cluster: &Cluster| {
        cluster.ask(0, "GET", "/admin/entities", "").json()["groups"].as_array().unwrap().clone()
    };
    wait_until("all replicas have the call", || groups(&cluster).iter().all(|group| group["lag"] == 0));
    let has_metric = |cluster: &Cluster, name: &str| {
        assert!(include_str!("../../config/monitoring/alerts.yml").contains(name));
        let metrics = cluster.ask(0, "GET", "/metrics", "").body;
        metrics.lines().any(|line| line.starts_with(name) && !line.ends_with(" 0"))
    };

    cluster.kill(1);
    wait_until("groups are at risk", || has_metric(&cluster, "ringwork_entity_groups_at_risk"));
    cluster.kill(2);
    wait_until("groups are down", || has_metric(&cluster, "ringwork_entity_groups_without_leader"));
    let refused = change(cluster.node(0), "ann", 2, json!([]));
    assert!(refused.status == 503 && refused.body.contains("has no majority"), "{refused:?}");
    assert!(run(cluster.node(0), "doctor").unwrap_err().contains("no majority"));
    assert!(run(cluster.node(0), "entities recover --yes").unwrap_err().contains("no answer from"));

    for number in [1, 2] {
        std::fs::remove_dir_all(cluster.launches[number].data().join("store")).unwrap();
        cluster.launches[number] = cluster.launches[number].clone().rebuilding();
        cluster.spawn_again(number);
    }
    wait_until("the groups are lost", || groups(&cluster).iter().all(|group| group["state"] == "lost"));
    assert!(run(cluster.node(0), "entities recover").unwrap().contains("nothing was changed"));
    assert_eq!(change(cluster.node(0), "ann", 2, json!([])).status, 503);

    run(cluster.node(0), "entities recover --yes").unwrap();
    wait_until("the groups are whole", || groups(&cluster).iter().all(|group| group["state"] == "ok"));
    cluster.wait_settled();
    cluster.kill(0);
    assert_eq!(change(cluster.node(1), "ann", 2, json!([])).body, "2");
}

#[test]
fn links_say_that_entities_stay() {
    let directory = tempfile::tempdir().unwrap();
    let node = launch(directory.path()).attempt().unwrap();
    let refusal = run(&node, &format!("replication add west {} --module accounts", node.url())).unwrap_err();
    assert!(refusal.contains("accounts has entities, which are not linked"), "{refusal}");
    assert!(run(&node, "replication status").unwrap().contains("entities are not linked"));
}
