//! What the files of `deploy` ask of a node. tests/drills/production.py runs those files with the real orchestrators.

use crate::replication::{refused, run};
use ringwork_test_support::address::own_address;
use ringwork_test_support::client::Client;
use ringwork_test_support::cluster::{Cluster, send};
use ringwork_test_support::node::{Launch, RunningNode, program};
use ringwork_test_support::wait::wait_until;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::time::Duration;

const SETTINGS: [&str; 1] = ["cluster.ring_size=12"];
const DRAIN_DELAY: Duration = Duration::from_secs(3);

#[test]
fn a_node_serves_during_its_drain_delay_and_then_has_no_connection_left() {
    let directory = tempfile::tempdir().unwrap();
    let delay = format!("http.drain_delay={DRAIN_DELAY:?}");
    let mut node = RunningNode::start(directory.path(), &[&delay, "http.request_timeout=60s"]);
    let post = |client: &mut Client| {
        let json = [("content-type", "application/json")];
        client.ask("POST", "/chat/users/ann/messages", &json, r#"{"text": "hi"}"#).unwrap()
    };

    let [mut busy, mut idle] = [(); 2].map(|()| Client::of(node.address));
    for client in [&mut busy, &mut idle] {
        assert!(!post(client).head.contains("connection: close"));
    }

    // The node's "100 Continue" shows that it has begun this request.
    let mut upload = TcpStream::connect(node.address).unwrap();
    let head = "POST /chat/users/ann/messages HTTP/1.1\r\nhost: node\r\ncontent-type: application/json\r\n\
                expect: 100-continue\r\ncontent-length: 13\r\n\r\n";
    upload.write_all(head.as_bytes()).unwrap();
    upload.read_exact(&mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()]).unwrap();

    node.signal("TERM");
    wait_until("the probe fails", || node.ask("GET", "/health/ready", "").status == 503);
    for client in [&mut busy, &mut Client::of(node.address)] {
        let answer = post(client);
        assert_eq!((answer.status, answer.header("connection")), (201, "close"), "{}", answer.body);
    }

    std::thread::sleep(DRAIN_DELAY + Duration::from_secs(1));
    upload.write_all(br#"{"text":"hi"}"#).unwrap();
    let mut status = [0; 12];
    upload.read_exact(&mut status).unwrap();
    assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 201");

    assert_eq!(idle.into_connection().unwrap().read(&mut [0]).unwrap(), 0);
    assert_eq!(node.wait().and_then(|status| status.code()), Some(0));
}

#[test]
fn one_node_is_spared_at_a_time_and_none_while_another_is_down() {
    let mut cluster = Cluster::start(3, &[SETTINGS[0], "http.drain_delay=10m"]);
    run(cluster.node(0), "wait spared");

    cluster.node(0).signal("TERM");
    wait_until("it drains", || cluster.ask(0, "GET", "/health/ready", "").status == 503);
    refused(cluster.node(1), "wait spared --timeout 5s", "n1 is about to stop");

    let dead = cluster.node(0).url();
    cluster.kill(0);
    refused(cluster.node(1), "wait spared --deleted --timeout 5s", "n1 is down");
    let passes =
        |flag| program().args(["wait", "spared", "--node", &dead, flag]).output().unwrap().status.success();
    assert!(passes("--or-dead") && !passes("--timeout=13s"));

    cluster.start_again(0);
    run(cluster.node(1), "wait spared");
}

#[test]
fn a_deploy_sees_whether_the_archive_advances() {
    let directory = tempfile::tempdir().unwrap();
    let node = RunningNode::start(&directory.path().join("data"), &SETTINGS);
    assert_eq!(send(node.address, "ann", "hello", "").unwrap().status, 201);
    refused(&node, "wait archived --timeout 3s", "no archive asks this node");

    let mut service = program();
    service.arg("backup").arg(directory.path().join("archive")).args(["--follow", "--node", &node.url()]);
    let mut service = service.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();

    // The first of the listed nodes hangs.
    let hung = TcpListener::bind(own_address()).unwrap();
    let urls = format!("http://{},{}", hung.local_addr().unwrap(), node.url());
    let has_advanced =
        program().args(["wait", "archived", "--node", &urls]).output().unwrap().status.success();
    service.kill().unwrap();
    service.wait().unwrap();
    assert!(has_advanced);

    // Its last request can still be under way.
    wait_until("the command fails", || !node.run(&["wait", "archived", "--timeout", "3s"]).status.success());
    refused(&node, "wait archived --timeout 3s", "does not advance");
}

#[test]
fn the_log_of_a_new_secured_node_is_true() {
    let directory = tempfile::tempdir().unwrap();
    assert!(program().args(["deploy", "compose"]).current_dir(&directory).output().unwrap().status.success());

    let secret = format!("security.secret={}", directory.path().join("deploy/secret").display());
    let node = Launch::new(&directory.path().join("data")).set(&["security.required=true", &secret]).spawn();
    wait_until("it is ready", || node.log().contains("ready at https://"));
    assert!(!node.log().contains("created a new cluster"), "{}", node.log());
}
