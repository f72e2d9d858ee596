//! Requests for objects that are answered before the router get the same answers as all others.

use ringwork_test_support::client::Client;
use ringwork_test_support::node::RunningNode;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;

const TEXT: (&str, &str) = ("Content-Type", "text/plain; charset=utf-8");

#[test]
fn both_ways_answer_alike() {
    let directory = tempfile::tempdir().unwrap();
    let settings = ["kv.object_bytes_max=20KiB", "kv.object_bytes_warn=20KiB"];
    let node = RunningNode::start(&directory.path().join("data"), &settings);
    assert_eq!(node.ask("PUT", "/buckets/s/props", r#"{"props": {"allow_mult": true}}"#).status, 204);

    let link = ("Link", r#"</buckets/b/keys/k>; riaktag="t""#);
    let described = [TEXT, link, ("X-Riak-Meta-Owner", "Jürgen"), ("x-riak-index-AGE_int", "3, 4")];
    let (key, large) = ("/buckets/b/keys/a+%2F", "x".repeat(18_000));
    for (request, status) in [
        (("GET", key, &[][..], ""), 404),
        (("PUT", key, &described, "value"), 204),
        (("GET", key, &[], ""), 200),
        (("GET", "/riak/b/a%20%2f?r=1", &[], ""), 200),
        (("GET", key, &[("If-None-Match", "*")], ""), 304),
        (("GET", key, &[("ACCEPT", "image/png")], ""), 406),
        (("GET", "/buckets/b/keys/k?r=9", &[], ""), 400),
        (("GET", "/types/none/buckets/b/keys/k", &[], ""), 404),
        (("PUT", key, &[TEXT, ("If-None-Match", "*")], "other"), 412),
        (("PUT", key, &[], "no type"), 400),
        (("PUT", key, &[TEXT, ("x-riak-meta-a", "1"), ("X-Riak-Meta-A", "2")], ""), 400),
        (("PUT", key, &[TEXT], &large), 204),
        (("GET", key, &[], ""), 200),
        (("PUT", "/buckets/s/keys/k", &[TEXT], "one"), 204),
        (("POST", "/buckets/s/keys/k", &described, "two"), 204),
        (("GET", "/buckets/s/keys/k", &[], ""), 300),
        (("GET", "/buckets/s/keys/k", &[("Accept", "multipart/mixed")], ""), 300),
    ] {
        assert_eq!(Client::ask_both_ways([node.address; 2], request, &[]).status, status, "{request:?}");
    }

    let put = ("PUT", "/buckets/b/keys/k?returnbody=true", &described[..], "value");
    let returned = Client::ask_both_ways([node.address; 2], put, &["etag", "x-riak-vclock", "last-modified"]);
    assert_eq!(
        ["x-riak-meta-owner", "x-riak-index-age_int"].map(|name| returned.header(name)),
        ["Jürgen", "3, 4"]
    );

    let counted = r#"ringwork_request_duration_seconds_count{module="kv",outcome="done",verb="GET"} 12"#;
    assert!(node.ask("GET", "/metrics", "").body.lines().any(|line| line == counted));
}

#[test]
fn a_command_learns_the_length_of_any_answer() {
    let directory = tempfile::tempdir().unwrap();
    let node = RunningNode::start(&directory.path().join("data"), &[]);
    let key = "/buckets/b/keys/k";
    assert_eq!(Client::ask_both_ways([node.address; 2], ("PUT", key, &[TEXT], "value"), &[]).status, 204);

    let request = ("GET", key, &[("x-ringwork-length", "?")][..], "");
    assert_eq!(Client::ask_both_ways([node.address; 2], request, &[]).header("x-ringwork-length"), "5");
}

#[test]
fn the_router_takes_what_is_beyond_the_bounds() {
    let directory = tempfile::tempdir().unwrap();
    let node = RunningNode::start(&directory.path().join("data"), &[]);

    let (value, mut connection) = ("x".repeat(60), TcpStream::connect(node.address).unwrap());
    connection.set_nodelay(true).unwrap();
    let head = "PUT /buckets/b/keys/k HTTP/1.1\r\nhost: n\r\ncontent-type: a/b\r\ncontent-length: 60\r\n\r\n";
    for part in [head.as_bytes()].into_iter().chain(value.as_bytes().chunks(1)) {
        connection.write_all(part).unwrap();
        // Meanwhile the node reads the part.
        node.ask("GET", "/ping", "");
    }
    let mut status = [0; 12];
    connection.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 204");

    // The router keeps the headers of an answer in a hash map. Only their order shows which way was taken.
    let orders = |headers: usize| {
        let order = |_| {
            let headers = vec![("x-other", "1"); headers];
            let answer = Client::of(node.address).ask("GET", "/buckets/b/keys/k", &headers, "").unwrap();
            assert_eq!(answer.body, value);
            String::from_iter(answer.head.lines().filter_map(|line| line.split(':').next()))
        };
        BTreeSet::from_iter((0..20).map(order))
    };
    assert_eq!(orders(10).len(), 1);
    assert_ne!(orders(30), orders(10));
}

#[test]
fn a_pipeline_takes_the_fast_path() {
    let directory = tempfile::tempdir().unwrap();
    let node = RunningNode::start(&directory.path().join("data"), &[]);
    assert_eq!(Client::of(node.address).ask("PUT", "/riak/b/k", &[TEXT], "").unwrap().status, 204);

    // As above, only the order of the headers shows the way.
    let orders = |header: &str, count: usize| {
        let mut connection = BufReader::new(TcpStream::connect(node.address).unwrap());
        let request = format!("GET /riak/b/k HTTP/1.1\r\nhost: n\r\n{header}\r\n");
        connection.get_mut().write_all(request.repeat(count).as_bytes()).unwrap();

        let mut lines = connection.lines().map(Result::unwrap);
        let order = |_| {
            let head = lines.by_ref().take_while(|line| !line.is_empty());
            String::from_iter(head.map(|line| line.split(':').next().unwrap().to_owned()))
        };
        BTreeSet::from_iter((0..count).map(order))
    };
    assert_eq!(orders("", 16), orders("", 1));
    assert_ne!(orders("origin: http://node\r\n", 16), orders("", 1));
}

fn start_with_certificates(directory: &Path) -> RunningNode {
    let mut create = ringwork_test_support::node::program();
    let created = create.args(["cert", "create", "node1=127.0.0.1"]).current_dir(directory).output().unwrap();
    assert!(created.status.success());

    let certificates = format!("security.certificates={}/certificates/node1", directory.display());
    RunningNode::start(&directory.join("data"), &[&certificates])
}

/// Returns the value of the header `Authorization` for an administrator.
fn require_logins(node: &RunningNode) -> String {
    node.ask("PUT", "/admin/users/ann", r#"{"roles": ["admin"]}"#);
    let created = node.ask("POST", "/admin/users/ann/tokens", r#"{"name": "t"}"#).json();
    assert!(node.run(&["set", "security.required", "true"]).status.success());
    format!("Bearer {}", created["token"].as_str().unwrap())
}

#[test]
fn both_ways_answer_alike_with_a_login() {
    let directory = tempfile::tempdir().unwrap();
    let node = start_with_certificates(directory.path());
    let token = require_logins(&node);
    let login = ("Authorization", token.as_str());

    // The router checks a login for the first time.
    let key = "/buckets/b/keys/k";
    assert_eq!(Client::of(node.address).ask("GET", key, &[login], "").unwrap().status, 404);

    for (request, status) in [
        (("GET", key, &[login][..], ""), 404),
        (("PUT", key, &[login, ("Content-Type", "text/html")], "<script>"), 204),
        (("GET", key, &[login], ""), 200),
        (("GET", key, &[login, ("If-None-Match", "*")], ""), 304),
        (("PUT", key, &[login], "no type"), 400),
    ] {
        assert_eq!(Client::ask_both_ways([node.address; 2], request, &[]).status, status, "{request:?}");
    }
}

#[test]
fn an_open_connection_needs_a_login_later() {
    let directory = tempfile::tempdir().unwrap();
    let node = start_with_certificates(directory.path());

    let mut client = Client::of(node.address);
    assert_eq!(client.ask("PUT", "/buckets/b/keys/k", &[TEXT], "value").unwrap().status, 204);
    require_logins(&node);
    assert_eq!(client.ask("GET", "/buckets/b/keys/k", &[], "").unwrap().status, 401);
}
