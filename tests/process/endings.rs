//! Shutdown (graceful after one signal, immediate after two), and conditions under which a node refuses to start.

use ringwork_test_support::client::ask;
use ringwork_test_support::node::{Launch, RunningNode, program};
use ringwork_test_support::wait::{PATIENCE, wait_until};
use std::io::{Read, Write};
use std::net::TcpStream;

fn send(node: &RunningNode, user: &str, text: &str) {
    let answer =
        node.ask("POST", &format!("/chat/users/{user}/messages"), &format!(r#"{{"text": "{text}"}}"#));
    assert_eq!(answer.status, 201, "{}", answer.body);
}

#[test]
fn one_signal_stops_a_node_gracefully_and_keeps_its_data() {
    for signal in ["TERM", "INT"] {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        let mut node = RunningNode::start(&data, &[]);
        send(&node, "ann", "before");
        let follower = TcpStream::connect(node.address).unwrap();
        follower.set_read_timeout(Some(PATIENCE)).unwrap();
        (&follower).write_all(b"GET /chat/users/ann/stream HTTP/1.1\r\nhost: n\r\n\r\n").unwrap();
        node.signal(signal);
        assert_eq!(node.wait().and_then(|s| s.code()), Some(0), "{}", node.log());
        let mut rest = Vec::new();
        let _ = (&follower).read_to_end(&mut rest); // the stream ends with the node
        let node = RunningNode::start(&data, &[]);
        assert_eq!(node.log_of("ann").len(), 1);
        node.stop();
    }
}

/// The log announces the stop a moment before requests are refused.
fn wait_until_stopping(node: &RunningNode) {
    wait_until("the node is stopping", || {
        node.log().contains("stopping") && node.ask("GET", "/chat/users/ann/messages", "").status == 503
    });
}

/// A partly sent request delays the graceful shutdown. A second signal ends the wait.
#[test]
fn a_second_signal_ends_a_node_at_once() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let mut node = RunningNode::start(&data, &["http.request_timeout=60s", "http.shutdown_timeout=60s"]);
    send(&node, "ann", "before");
    let slow = TcpStream::connect(node.address).unwrap();
    let head = "POST /chat/users/ann/messages HTTP/1.1\r\nhost: n\r\ncontent-type: application/json\r\n\
                content-length: 90\r\n\r\n{";
    (&slow).write_all(head.as_bytes()).unwrap();
    let inside =
        |node: &RunningNode| node.ask("GET", "/admin/status", "").json()["http_requests_inside"].as_u64();
    wait_until("the slow request is admitted", || inside(&node) == Some(2));
    node.signal("TERM");
    wait_until_stopping(&node);
    let refused = ask(node.address, "POST", "/chat/users/ann/messages", &[], r#"{"text": "late"}"#).unwrap();
    assert_eq!(refused.status, 503, "{}", refused.body);
    assert!(refused.head.contains("retry-after") && refused.body.contains("shutting down"), "{refused:?}");
    assert_eq!(ask(node.address, "GET", "/health/ready", &[], "").unwrap().status, 503);
    node.signal("TERM");
    assert_eq!(node.wait().and_then(|s| s.code()), Some(130), "{}", node.log());
    let node = RunningNode::start(&data, &[]);
    assert_eq!(node.log_of("ann").len(), 1, "what was acknowledged is there");
}

#[test]
fn a_request_under_way_is_finished_before_the_end() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let mut node = RunningNode::start(&data, &[]);
    let slow = TcpStream::connect(node.address).unwrap();
    slow.set_read_timeout(Some(PATIENCE)).unwrap();
    let (first, second) = (r#"{"text": "#, r#""in time"}"#);
    let head = format!(
        "POST /chat/users/ann/messages HTTP/1.1\r\nhost: n\r\ncontent-type: application/json\r\nconnection: close\r\n\
         content-length: {}\r\n\r\n{first}",
        first.len() + second.len()
    );
    (&slow).write_all(head.as_bytes()).unwrap();
    wait_until("the slow request is admitted", || {
        node.ask("GET", "/admin/status", "").json()["http_requests_inside"].as_u64() == Some(2)
    });
    node.signal("TERM");
    wait_until_stopping(&node);
    (&slow).write_all(second.as_bytes()).unwrap();
    let mut answer = String::new();
    (&slow).read_to_string(&mut answer).unwrap();
    // The request began before the signal and its write came after. It may be refused, but must get a response.
    assert!(answer.starts_with("HTTP/1.1 201") || answer.starts_with("HTTP/1.1 503"), "{answer}");
    assert_eq!(node.wait().and_then(|s| s.code()), Some(0), "{}", node.log());
    let node = RunningNode::start(&data, &[]);
    assert_eq!(node.log_of("ann").len(), usize::from(answer.starts_with("HTTP/1.1 201")));
}

/// If the storage engine could not open a file, it would stop accepting writes and the node would exit.
#[test]
fn idle_connections_leave_file_descriptors_for_the_store() {
    let directory = tempfile::tempdir().unwrap();
    let launch = Launch::new(&directory.path().join("data")).set(&["http.head_timeout=60s"]);
    let node = launch.with_open_files(400).attempt().unwrap();
    let mut client = TcpStream::connect(node.address).unwrap();
    client.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut put = |number: u32| {
        let head = format!(
            "PUT /buckets/b/keys/{number} HTTP/1.1\r\nhost: n\r\ncontent-type: text/plain\r\n\
             content-length: 500000\r\n\r\n"
        );
        client.write_all(head.as_bytes()).unwrap();
        client.write_all(&vec![number as u8; 500_000]).unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            client.read_exact(&mut byte).expect("the node has ended");
            answer.push(byte[0]);
        }
        assert!(answer.starts_with(b"HTTP/1.1 204"), "{}", String::from_utf8_lossy(&answer));
    };
    put(0);
    let idle: Vec<_> = (0..390).map(|_| TcpStream::connect(node.address).unwrap()).collect();
    (1..60).for_each(&mut put);
    drop(idle);
    assert_eq!(node.ask("GET", "/health/ready", "").status, 200);
    node.stop();
}

#[test]
fn a_second_node_on_the_same_data_or_port_is_refused_with_advice() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let node = RunningNode::start(&data, &[]);
    let (code, said) = RunningNode::refused(&data, &[]);
    assert_eq!(code, Some(1));
    assert!(said.contains("in use by another process") && said.contains("node.data_dir"), "{said}");
    let other = directory.path().join("other");
    let start = program()
        .args(["start", "--cluster", "127.0.0.1:0", "--http", &node.address.to_string(), "--data-dir"])
        .arg(&other)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&start.stderr).into_owned();
    assert_eq!(start.status.code(), Some(1));
    assert!(said.contains("cannot listen on") && said.contains("--http"), "{said}");
    assert!(!other.exists(), "a node that cannot listen touches no data");
    send(&node, "ann", "still here");
    node.stop();
}

#[test]
fn wrong_settings_stop_the_start_and_name_the_key() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    RunningNode::start(&data, &[]).stop();
    for (setting, word) in [
        ("cluster.ring_size=128", "born with 60 partitions"),
        ("cluster.ring_size=7", "cluster.ring_size"),
        ("store.durabilty=sync", "store.durability"),
        ("quorum.w=4", "quorum.w"),
        ("log.level=[[[", "log.level"),
    ] {
        let (code, said) = RunningNode::refused(&data, &[setting]);
        assert_eq!(code, Some(1), "{setting}: {said}");
        assert!(said.contains(word), "{setting}: {said}");
    }
    RunningNode::start(&data, &[]).stop();
}
