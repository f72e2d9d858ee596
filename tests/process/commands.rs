//! The command line against a real node.

use ringwork_test_support::node::{RunningNode, program};
use ringwork_test_support::wait::waited_for;
use std::io::{BufRead, BufReader, Write};
use std::process::{Output, Stdio};

fn stdout_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn stderr_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn send_get_tail_status_and_wait_do_what_their_help_says() {
    let directory = tempfile::tempdir().unwrap();
    let node = RunningNode::start(&directory.path().join("data"), &[]);
    let waited = node.run(&["wait", "ready", "--timeout", "60s"]);
    assert_eq!(waited.status.code(), Some(0), "{}", stderr_of(&waited));
    let settled = node.run(&["wait", "settled"]);
    assert_eq!(settled.status.code(), Some(0), "{}", stderr_of(&settled));

    let first = node.run(&["chat", "send", "ann", "zeroth", "--json"]);
    let id = ringwork_test_support::node::text(
        &serde_json::from_str::<serde_json::Value>(&stdout_of(&first)).unwrap()["id"],
    );
    let sent = node.run(&["chat", "send", "ann", "hello\u{1b}[2J", "--from", "bob"]);
    assert!(stdout_of(&sent).starts_with("sent "), "{}", stdout_of(&sent));
    let got = node.run(&["chat", "get", "ann"]);
    assert!(stdout_of(&got).contains("zeroth") && stdout_of(&got).contains("bob"), "{}", stdout_of(&got));
    assert!(!stdout_of(&got).contains('\u{1b}'), "a message cannot move the terminal's cursor");

    let mut tail = program()
        .args(["chat", "tail", "ann", "--json", "--after", &id, "--node", &node.url()])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(tail.stdout.take().unwrap()).lines();
    let line = lines.next().unwrap().unwrap();
    assert!(line.contains("hello"), "{line}");
    assert!(node.run(&["chat", "send", "ann", "live"]).status.success());
    assert!(lines.next().unwrap().unwrap().contains("live"));
    tail.kill().unwrap();
    tail.wait().unwrap();

    let status = node.run(&["status", "--json"]);
    let status: serde_json::Value = serde_json::from_str(&stdout_of(&status)).unwrap();
    assert_eq!(status["ring_size"], 60);
    assert_eq!(status["ready"], true);
    node.stop();
}

#[test]
fn a_dash_is_the_standard_input() {
    let directory = tempfile::tempdir().unwrap();
    let node = RunningNode::start(&directory.path().join("data"), &[]);
    let fed = |arguments: &[&str], input: &[u8]| {
        let mut command = program();
        command.args(arguments).args(["--node", &node.url()]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        child.wait_with_output().unwrap()
    };
    let sent = fed(&["chat", "send", "ann", "-"], b"- milk\n- bread\n");
    assert!(sent.status.success(), "{}", stderr_of(&sent));
    let got = stdout_of(&node.run(&["chat", "get", "ann", "--json"]));
    assert!(got.contains(r#""text":"- milk\n- bread""#), "{got}");
    for put in [&["kv", "put", "b", "k", "-"][..], &["kv", "put", "b", "k", "--file", "-"]] {
        let put = fed(put, b"\0\xffred\n");
        assert!(put.status.success(), "{}", stderr_of(&put));
        assert_eq!(node.run(&["kv", "get", "b", "k"]).stdout, b"\0\xffred\n");
    }
    assert!(!node.log().contains("a large object"));
    let put = fed(&["kv", "put", "b", "large", "-"], &vec![b'v'; 5 * 1024 * 1024 + 1]);
    assert!(put.status.success(), "{}", stderr_of(&put));
    assert!(waited_for(|| node.log().contains("a large object")).is_ok(), "{}", node.log());
    node.stop();
}

#[test]
fn a_refused_command_exits_with_1_and_wrong_usage_with_2() {
    let directory = tempfile::tempdir().unwrap();
    let node = RunningNode::start(&directory.path().join("data"), &[]);
    let refused = node.run(&["chat", "send", "ann", ""]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(stderr_of(&refused).contains("text"), "{}", stderr_of(&refused));
    let strict = node.run(&["chat", "send", "ann", "x", "--node-confirms", "2"]);
    assert_eq!(strict.status.code(), Some(1));
    assert!(stderr_of(&strict).contains("2 distinct nodes are needed"), "{}", stderr_of(&strict));
    assert_eq!(node.run(&["chat", "sned"]).status.code(), Some(2));
    let url = node.url();
    node.stop();
    let gone = program().args(["chat", "get", "ann", "--node", &url]).output().unwrap();
    assert_eq!(gone.status.code(), Some(1));
    assert!(stderr_of(&gone).contains("ringwork start"), "{}", stderr_of(&gone));
}

#[test]
fn transfers_are_limited_paused_and_resumed_while_a_node_runs() {
    let directory = tempfile::tempdir().unwrap();
    let node = RunningNode::start(&directory.path().join("data"), &["handoff.limit=2"]);
    let status = || {
        let shown = node.run(&["handoff", "status", "--json"]);
        serde_json::from_str::<serde_json::Value>(&stdout_of(&shown)).unwrap()
    };
    let done = |words: &[&str]| {
        let output = node.run(words);
        assert_eq!(output.status.code(), Some(0), "{}", stderr_of(&output));
        stdout_of(&output)
    };
    assert_eq!((&status()["limit"], &status()["bytes_per_second"]), (&2.into(), &serde_json::Value::Null));
    let limited = done(&["handoff", "limit", "8", "--bytes-per-second", "64MiB"]);
    assert!(limited.starts_with("at most 8 in and 8 out"), "{limited}");
    assert!(done(&["handoff", "pause"]).contains("ringwork handoff resume"));
    let shown = status();
    assert_eq!((&shown["limit"], &shown["paused"]), (&8.into(), &true.into()));
    assert_eq!(shown["bytes_per_second"], 64 << 20);
    assert!(done(&["status"]).contains("transfers  0 in, 0 out, 0 waiting; paused"));
    let metrics = node.ask("GET", "/metrics", "").body;
    assert!(metrics.contains("\nringwork_handoff_paused 1\n"), "{metrics}");
    assert!(metrics.contains(
        r#"ringwork_handoff_transfers_total{direction="out",kind="hinted",outcome="completed"} 0"#
    ));
    done(&["handoff", "resume"]);
    assert_eq!(status()["paused"], false);
    let refused = node.run(&["handoff", "repair", "60"]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(stderr_of(&refused).contains("404 unknown-partition"), "{}", stderr_of(&refused));
    assert!(done(&["handoff", "repair", "--all"]).starts_with("to be repaired: 60 partitions"));
    node.stop();
}

#[test]
fn bench_measures_a_node_and_its_cpu_time() {
    let directory = tempfile::tempdir().unwrap();
    let node = RunningNode::start(&directory.path().join("data"), &[]);
    let bench = node.run(&[
        "bench",
        "chat",
        "--duration",
        "1s",
        "--warmup",
        "200ms",
        "--connections",
        "8",
        "--read-share",
        "0.2",
        "--users",
        "20",
        "--json",
    ]);
    assert_eq!(bench.status.code(), Some(0), "{}", stderr_of(&bench));
    let figures: serde_json::Value = serde_json::from_str(&stdout_of(&bench)).unwrap();
    let shown = figures.to_string();
    assert!(shown.contains("p99") && shown.contains("cpu"), "{shown}");
    assert!(!node.log_of("ann").iter().any(|_| true), "the bench writes to users of its own");
    node.stop();
}

/// A vnode that starts only on demand would not expire messages until then.
#[test]
fn with_retention_every_vnode_runs_without_being_asked() {
    let directory = tempfile::tempdir().unwrap();
    let node = RunningNode::start(&directory.path().join("data"), &["chat.retention.count=5"]);
    let running = || node.ask("GET", "/admin/status", "").json()["vnodes_running"].as_u64();
    assert!(waited_for(|| running() == Some(60)).is_ok(), "{:?} of 60 run", running());
    node.stop();
}

#[test]
fn every_command_explains_itself_with_an_example() {
    for command in [
        &["start"][..],
        &["config"],
        &["config", "check"],
        &["chat"],
        &["chat", "send"],
        &["chat", "get"],
        &["chat", "tail"],
        &["kv"],
        &["kv", "get"],
        &["kv", "put"],
        &["kv", "delete"],
        &["kv", "keys"],
        &["bucket-type"],
        &["bucket-type", "create"],
        &["bucket-type", "activate"],
        &["bucket-type", "update"],
        &["bucket-type", "status"],
        &["bucket-type", "list"],
        &["status"],
        &["wait"],
        &["bench"],
        &["bench", "chat"],
        &["bench", "kv"],
        &["bench", "echo"],
        &["dev"],
        &["cluster"],
        &["cluster", "join"],
        &["cluster", "leave"],
        &["cluster", "down"],
        &["cluster", "location"],
        &["cluster", "rebalance"],
        &["cluster", "plan"],
        &["cluster", "commit"],
        &["cluster", "clear"],
        &["cluster", "status"],
        &["ring"],
        &["ring", "status"],
        &["ring", "partitions"],
        &["ring", "preflist"],
        &["handoff"],
        &["handoff", "status"],
        &["handoff", "limit"],
        &["handoff", "pause"],
        &["handoff", "resume"],
        &["handoff", "repair"],
    ] {
        let help = program().args(command).arg("--help").output().unwrap();
        assert!(help.status.success(), "{command:?}");
        let text = stdout_of(&help);
        assert!(text.contains("Usage: ringwork"), "{command:?}: {text}");
        if command.len() > 1 || command[0] != "chat" && command[0] != "config" {
            assert!(text.contains("xample"), "{command:?} shows an example: {text}");
        }
    }
}

#[test]
fn modules_that_are_switched_off_say_so_and_searches_go_on() {
    let directory = tempfile::tempdir().unwrap();
    let node = RunningNode::start(&directory.path().join("data"), &[]);
    assert!(node.run(&["search", "index", "create", "chat"]).status.success());
    assert_eq!(node.ask("PUT", "/buckets/b/props", r#"{"props": {"search_index": "chat"}}"#).status, 204);
    assert_eq!(node.ask("POST", "/solr/chat/update", r#"[{"id": "1"}]"#).status, 200);
    node.stop();

    let node =
        RunningNode::start(&directory.path().join("data"), &["chat.enabled=false", "kv.enabled=false"]);
    for (path, status, said) in [
        ("/solr/chat/select?q=*:*", 200, r#""numFound":1"#),
        ("/chat/search?q=a", 503, "chat is switched off"),
        ("/chat/users", 501, "chat.enabled is off"),
        ("/buckets/b/keys/k", 501, "kv.enabled is off"),
        ("/bucketsful", 404, "no-such-route"),
    ] {
        let answer = node.ask("GET", path, "");
        assert!(answer.status == status && answer.body.contains(said), "{path}: {}", answer.body);
    }
    node.stop();
}

#[test]
fn a_list_that_breaks_off_between_two_pages_is_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let node = RunningNode::start(&directory.path().join("data"), &[]);
    assert_eq!(node.ask("PUT", "/buckets/b/keys/k", "value").status, 204);
    assert_eq!(stdout_of(&node.run(&["kv", "keys", "b"])), "k\n");

    // A relay that closes the connection after the chunk with the key.
    let relay = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", relay.local_addr().unwrap());
    let mut upstream = std::net::TcpStream::connect(node.address).unwrap();
    let relaying = std::thread::spawn(move || {
        let (mut command, _) = relay.accept().unwrap();
        for line in BufReader::new(&command).lines().map(Result::unwrap).take_while(|line| !line.is_empty()) {
            write!(upstream, "{line}\r\n").unwrap();
        }
        write!(upstream, "\r\n").unwrap();

        for line in BufReader::new(&upstream).lines().map(Result::unwrap) {
            write!(command, "{line}\r\n").unwrap();
            if line.contains(r#"["k"]"#) {
                return;
            }
        }
    });

    let listed = program().args(["kv", "keys", "b", "--node", &url]).output().unwrap();
    relaying.join().unwrap();
    assert_eq!((listed.status.code(), stdout_of(&listed).as_str()), (Some(1), "k\n"));
    assert!(stderr_of(&listed).contains("it is incomplete"), "{}", stderr_of(&listed));
}

#[test]
fn config_check_refuses_what_a_start_refuses() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().display();
    std::fs::write(directory.path().join("file"), "").unwrap();

    for settings in [
        vec![format!("security.secret={path}/missing")],
        vec!["security.required=true".to_owned()],
        vec![format!("log.file={path}")],
        vec![format!("log.file={path}/file/log")],
        vec!["http.address=127.0.0.1:9".to_owned(), "http.operators_address=127.0.0.1:9".to_owned()],
    ] {
        let refusal = |command: &[&str]| {
            let mut program = ringwork_test_support::node::program();
            program.args(command).arg("--data-dir").arg(directory.path().join("data"));
            let output = program.args(settings.iter().flat_map(|it| ["--set", it])).output().unwrap();
            assert_eq!(output.status.code(), Some(1), "{settings:?}: {output:?}");
            String::from_utf8(output.stderr).unwrap()
        };

        let of_check = refusal(&["config", "check"]);
        assert!(refusal(&["start"]).contains(&of_check), "{of_check}");
    }
    assert!(!directory.path().join("data").exists());
}
