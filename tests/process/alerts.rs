//! Causes the trouble of each rule in config/monitoring/alerts.yml, and sees its metric move.

use ringwork_test_support::address::own_address;
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::node::{Launch, RunningNode, program};
use ringwork_test_support::wait::wait_until;
use std::net::TcpStream;
use std::process::Stdio;

const SEND: &str = "/chat/users/ann/messages";
const HELLO: &str = r#"{"text": "hello"}"#;

/// The sum of the values of a metric whose labels contain a text. An alert must use the metric.
fn value_in(text: &str, name: &str, labels: &str) -> f64 {
    let name = format!("ringwork_{name}");
    assert!(include_str!("../../config/monitoring/alerts.yml").contains(&name), "no alert uses {name}");
    let samples = text.lines().filter_map(|line| line.strip_prefix(&name)?.rsplit_once(' '));
    let wanted =
        samples.filter(|(found, _)| (found.is_empty() || found.starts_with('{')) && found.contains(labels));
    wanted.map(|(_, value)| value.parse::<f64>().unwrap()).sum()
}

pub(crate) fn metric(node: &RunningNode, name: &str, labels: &str) -> f64 {
    value_in(&node.ask("GET", "/metrics", "").body, name, labels)
}

#[test]
fn troubles_of_a_cluster() {
    let mut cluster = Cluster::start(2, &["cluster.ring_size=8"]);
    let of_first = |cluster: &Cluster, name, labels| metric(cluster.node(0), name, labels);
    let calm = [("settled", ""), ("ready", ""), ("members", "down")]
        .map(|(name, labels)| of_first(&cluster, name, labels));
    assert_eq!(calm, [1.0, 1.0, 0.0]);

    // Empty partitions move even while transfers are paused.
    assert_eq!(cluster.ask(0, "PUT", "/buckets/b/keys/k?w=3", "1").status, 204);
    for command in
        [&["handoff", "pause"][..], &["cluster", "leave"], &["cluster", "plan"], &["cluster", "commit"]]
    {
        assert!(cluster.node(0).run(command).status.success(), "{command:?}");
    }
    wait_until("the cluster is not settled", || of_first(&cluster, "settled", "") == 0.0);

    cluster.kill(1);
    wait_until("a member is down", || of_first(&cluster, "members", "down") == 1.0);
    assert_eq!(cluster.ask(0, "POST", &format!("{SEND}?pw=3"), HELLO).status, 503);
    let refused = r#"module="chat",outcome="refused",verb="POST""#;
    assert_eq!(of_first(&cluster, "request_duration_seconds_count", refused), 1.0);

    let doctor = cluster.node(0).run(&["doctor"]);
    let found = String::from_utf8_lossy(&doctor.stdout);
    assert!(
        doctor.status.code() == Some(1) && found.contains("n2 is down") && found.contains("paused"),
        "{found}"
    );
}

#[test]
fn a_node_without_its_seed_is_not_ready() {
    let (directory, nobody) = (tempfile::tempdir().unwrap(), own_address());
    let mut node = Launch::new(&directory.path().join("data")).join(nobody).spawn();
    assert_eq!(node.wait_until_answers("/health/live"), None);
    assert!(node.ask("GET", "/metrics", "").body.contains("\nringwork_ready 0\n"));
}

#[test]
fn every_request_leaves_its_trace() {
    let directory = tempfile::tempdir().unwrap();
    let node = RunningNode::start(&directory.path().join("data"), &["cluster.ring_size=8"]);
    for path in ["/kv/batch", "/mapred", "/chat/messages"] {
        node.ask("POST", path, "{}");
    }
    let count = |module| metric(&node, "request_duration_seconds_count", &format!("module={module:?}"));
    assert_eq!(["kv", "chat", "other"].map(count), [2.0, 1.0, 0.0]);

    assert!(node.run(&["set", "log.level", "error"]).status.success());
    node.ask("PUT", "/admin/users/ann", "{}");
    wait_until("the audit line is written", || node.log().contains("/admin/users/ann"));
}

#[test]
fn troubles_of_a_machine() {
    let directory = tempfile::tempdir().unwrap();
    let settings = ["cluster.ring_size=8", "node.memory_bytes_max=128MiB", "http.request_timeout=1500ms"];
    let node = RunningNode::start(&directory.path().join("data"), &settings);
    let [files, memory, free] =
        ["open_files", "memory_resident_bytes", "disk_free_bytes"].map(|name| metric(&node, name, ""));
    assert_eq!(metric(&node, "memory_limit_bytes", ""), f64::from(128 << 20));
    assert!(metric(&node, "open_files_limit", "") > files && metric(&node, "disk_size_bytes", "") >= free);

    let connections: Vec<_> = (0..100).map(|_| TcpStream::connect(node.address).unwrap()).collect();
    wait_until("more files are open", || metric(&node, "open_files", "") > files + 50.0);
    drop(connections);

    let value = "x".repeat(16 << 20);
    wait_until("memory and disk are used", || {
        node.ask("PUT", "/buckets/b/keys/k", &value);
        metric(&node, "memory_resident_bytes", "") > memory + 16e6
            && metric(&node, "disk_free_bytes", "") != free
    });

    // The body never comes.
    let mut slow = TcpStream::connect(node.address).unwrap();
    let head = format!(
        "POST {SEND} HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\ncontent-length: 9\r\n\r\n"
    );
    std::io::Write::write_all(&mut slow, head.as_bytes()).unwrap();
    let within =
        |bound| metric(&node, "request_duration_seconds_bucket", &format!(r#"verb="POST",le="{bound}""#));
    wait_until("a request is slow", || within("+Inf") == 1.0);
    assert_eq!(within("1"), 0.0);
}

#[test]
fn a_full_disk_takes_reads_and_deletes() {
    let directory = tempfile::tempdir().unwrap();
    let (data, object) = (directory.path().join("data"), "/buckets/b/keys/k");
    let node = RunningNode::start(&data, &["cluster.ring_size=8"]);
    assert!(node.run(&["search", "index", "create", "books"]).status.success());
    let writes =
        [("POST", SEND, HELLO), ("PUT", object, "1"), ("POST", "/solr/books/update", r#"[{"id": "1"}]"#)];
    let write = |node: &RunningNode| writes.map(|(method, path, body)| node.ask(method, path, body).status);
    assert_eq!((write(&node), metric(&node, "disk_full", "")), ([201, 204, 200], 0.0));
    node.stop();

    let node = RunningNode::start(&data, &["store.free_bytes_min=16TiB"]);
    assert_eq!((write(&node), metric(&node, "disk_full", "")), ([503; 3], 1.0));
    assert!(node.ask("POST", SEND, HELLO).body.contains("nearly full"));
    assert_eq!((node.log_of("ann").len(), node.ask("GET", object, "").status), (1, 200));

    assert!(node.run(&["chat", "delete", "ann", "--all"]).status.success());
    assert_eq!(node.ask("DELETE", object, "").status, 204);
    assert_eq!(node.ask("POST", "/solr/books/update", r#"{"delete": {"query": "*:*"}}"#).status, 200);
    assert_eq!((node.log_of("ann").len(), node.ask("GET", object, "").status), (0, 404));
    assert!(node.ask("GET", "/solr/books/get?id=1", "").json()["doc"].is_null());
}

#[test]
fn a_full_node_does_not_hide_writes() {
    const COUNT: usize = 40;
    // With four nodes, no key has two replicas on one of them.
    let mut cluster = Cluster::start(4, &["cluster.ring_size=8"]);
    assert!(cluster.node(0).run(&["search", "index", "create", "books"]).status.success());
    let restart = |cluster: &mut Cluster, launch| {
        cluster.stop(2);
        cluster.launches[2] = launch;
        cluster.start_again(2);
        cluster.wait_whole();
        wait_until("it is complete", || {
            cluster.ask(2, "GET", "/admin/ring", "").json()["incomplete"] == serde_json::json!([])
        });
    };
    let with_room = cluster.launches[2].clone();
    restart(&mut cluster, with_room.clone().set(&["store.free_bytes_min=16TiB"]));

    for number in 0..COUNT {
        assert_eq!(cluster.ask(0, "PUT", &format!("/buckets/b/keys/{number}"), "1").status, 204);
        let document = format!(r#"[{{"id": "{number}"}}]"#);
        assert_eq!(cluster.ask(0, "POST", "/solr/books/update?commit=true", &document).status, 200);
    }
    let has_all = |cluster: &Cluster, node| {
        let keys = cluster.ask(node, "GET", "/buckets/b/keys?keys=true", "");
        let found = cluster.ask(node, "GET", "/solr/books/select?q=*:*", "");
        (keys.status, found.status) == (200, 200)
            && keys.json()["keys"].as_array().map(Vec::len) == Some(COUNT)
            && found.json()["response"]["numFound"] == COUNT
    };
    wait_until("the full node finds all", || has_all(&cluster, 2));
    assert!((0..12).all(|turn| has_all(&cluster, turn % 4)));

    // With room, its replicas become complete again.
    restart(&mut cluster, with_room);
    cluster.stop(0);
    cluster.stop(1);
    wait_until("it finds all with one other node", || has_all(&cluster, 2));
}

#[test]
fn troubles_of_security() {
    let directory = tempfile::tempdir().unwrap();
    let mut create = program();
    create
        .args(["cert", "create", "node1=127.0.0.1", "--days", "2"])
        .current_dir(&directory)
        .stdout(Stdio::null());
    assert!(create.status().unwrap().success());
    let certificates = format!("security.certificates={}/certificates/node1", directory.path().display());
    let node = RunningNode::start(&directory.path().join("data"), &["cluster.ring_size=8", &certificates]);

    let now_s = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    assert!((now_s..now_s + 3.0 * 86_400.0).contains(&metric(
        &node,
        "certificate_expires_timestamp_seconds",
        ""
    )));
    assert!(String::from_utf8_lossy(&node.run(&["doctor"]).stdout).contains("problem  certificates"));

    node.ask("PUT", "/admin/users/ann", r#"{"roles": ["admin"]}"#);
    let token = node.ask("POST", "/admin/users/ann/tokens", r#"{"name": "t"}"#).json()["token"].clone();
    assert!(node.run(&["set", "security.required", "true"]).status.success());
    assert_eq!(node.ask("GET", "/metrics", "").status, 401);

    let mut client = TcpStream::connect(node.address).unwrap();
    let head = format!("GET /metrics HTTP/1.0\r\nauthorization: Bearer {}\r\n\r\n", token.as_str().unwrap());
    std::io::Write::write_all(&mut client, head.as_bytes()).unwrap();
    assert!(value_in(&std::io::read_to_string(client).unwrap(), "logins_failed_total", "") >= 1.0);
}

#[test]
fn a_member_reports_damage_and_heals() {
    let cluster = Cluster::start(3, &["cluster.ring_size=9", "store.scrub_interval=1s"]);
    assert_eq!(cluster.ask(0, "PUT", "/buckets/b/keys/k?w=3", "precious").status, 204);
    let node = cluster.node(2);
    assert!(node.run(&["compact"]).status.success());

    let keyspaces = std::fs::read_dir(cluster.launches[2].data().join("store/keyspaces")).unwrap().flatten();
    let tables =
        keyspaces.flat_map(|keyspace| std::fs::read_dir(keyspace.path().join("tables")).unwrap().flatten());
    let mut tables = tables.map(|table| (std::fs::read(table.path()).unwrap(), table.path()));
    let (mut content, table) =
        tables.find(|(content, _)| content.windows(8).any(|it| it == b"precious")).unwrap();
    content[60] ^= 1;
    std::fs::write(table, content).unwrap();

    wait_until("the damage is found", || metric(node, "store_damage_kept", "") == 1.0);
    assert!(node.run(&["wait", "settled"]).status.success());
    assert_eq!(["store_keyspaces_damaged", "disk_hung"].map(|name| metric(node, name, "")), [0.0; 2]);
    assert_eq!(node.ask("GET", "/admin/status", "").json()["disk"]["partitions_rebuilding"], 0);
    assert_eq!(node.ask("GET", "/buckets/b/keys/k?r=3&notfound_ok=false", "").body, "precious");

    let doctor = cluster.node(0).run(&["doctor"]);
    assert!(String::from_utf8_lossy(&doctor.stdout).contains("n3 has met damage"), "{doctor:?}");
}
