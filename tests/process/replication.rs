//! `ringwork replication` between single nodes. The simulator and tests/drills/replication.py have the faults.

mod obstacles;
mod receiver;
mod recipe;
mod recoveries;

use crate::modules::example;
use ringwork_test_support::address::own_address;
use ringwork_test_support::node::{Launch, RunningNode};
use ringwork_test_support::wait::wait_until;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use tempfile::TempDir;

fn launch(directory: &TempDir, name: &str, settings: &[&str]) -> Launch {
    Launch::new(&directory.path().join(name))
        .at(own_address(), own_address())
        .set(&["cluster.ring_size=8"])
        .set(settings)
}

fn two_nodes(settings: &[&str]) -> (TempDir, [RunningNode; 2]) {
    let directory = tempfile::tempdir().unwrap();
    let nodes = ["east", "west"].map(|name| launch(&directory, name, settings).attempt().unwrap());
    (directory, nodes)
}

/// Runs a command. The error is all that it has printed.
pub(crate) fn attempt(node: &RunningNode, line: &str) -> Result<String, String> {
    let output = node.run(&Vec::from_iter(line.split(' ')));
    let [printed, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    if output.status.success() { Ok(printed) } else { Err(printed + &errors) }
}

pub(crate) fn run(node: &RunningNode, line: &str) -> String {
    attempt(node, line).unwrap()
}

#[track_caller]
pub(crate) fn refused(node: &RunningNode, line: &str, words: &str) {
    let error = attempt(node, line).unwrap_err();
    assert!(error.contains(words), "{error}");
}

fn of_kv(node: &RunningNode) -> Value {
    node.ask("GET", "/admin/overview", "").json()["replication"]["links"]["west"]["modules"]["kv"].take()
}

fn metric(node: &RunningNode, name: &str) -> f64 {
    let start = format!("ringwork_replication_{name}{{link=\"west\",service=\"kv\"}} ");
    node.ask("GET", "/metrics", "")
        .body
        .lines()
        .find_map(|line| line.strip_prefix(&start))
        .unwrap()
        .parse()
        .unwrap()
}

#[test]
fn add_names_what_is_wrong() {
    let (directory, [east, west]) = two_nodes(&[]);
    let forgetful = launch(&directory, "north", &["kv.tombstone_keep=1h"]).attempt().unwrap();
    let add = format!("replication add west {}", west.url());

    refused(&east, &format!("replication add west {}", east.url()), "a node of this cluster");
    refused(&east, &format!("replication add west {}", forgetful.url()), "deletions of kv for 3600 s");
    refused(&east, &format!("{add} {}", forgetful.url()), "but the link leads to");
    refused(&east, &format!("{add} http://{}", own_address()), "connection refused");
    refused(&east, &format!("{add} --module mail"), "no module \"mail\"");
    refused(&east, "replication wait west", "there is no link");

    run(&west, "kv put b k old");
    refused(&east, &add, "has items of kv already");
    let add = format!("{add} --accept-old-data");

    run(&east, "search index create books");
    run(&west, "search index create books");
    refused(&east, &add, "search-indexes/books differs");
    assert_eq!(west.ask("GET", "/admin/overview", "").json()["replication"], Value::Null);
    run(&west, "search index delete books");

    let set_repl = |repl: bool| {
        east.ask("PUT", "/buckets/b/props", &json!({"props": {"repl": repl}}).to_string()).status
    };
    assert_eq!(set_repl(false), 204);
    refused(&east, &add, "default/b has repl=false");
    assert_eq!(set_repl(true), 204);

    run(&east, &add);
    assert_eq!(set_repl(false), 400);
    refused(&east, &add.replace("add west", "add second"), "the link west sends");
}

#[test]
fn add_keeps_its_bounds() {
    let (directory, [east, west]) = two_nodes(&[]);
    let url = west.url();
    let add = format!("replication add west {url}");
    let authority = directory.path().join("long.pem");
    std::fs::write(&authority, [b'x'; 24 * 1024 + 1]).unwrap();

    refused(&east, &format!("replication add {} {url}", "n".repeat(65)), "1 to 64 letters");
    refused(&east, &format!("{add}{}", format!(" {url}").repeat(32)), "1 to 32 URLs");
    refused(&east, &format!("{add}/{} --stream", "x".repeat(1024)), "longer than 1024 bytes");
    refused(&east, &format!("{add} --authority {}", authority.display()), "up to 24576 bytes");

    // More definitions than one request takes.
    let paths = Vec::from_iter((0..101).map(|number| format!("/buckets/b{number}/props")));
    for path in &paths {
        assert_eq!(east.ask("PUT", path, r#"{"props": {"allow_mult": true}}"#).status, 204);
    }
    run(&east, &add);
    assert!(paths.iter().all(|path| west.ask("GET", path, "").json()["props"]["allow_mult"] == true));

    // Any route that confirms a POST can receive a stream.
    let stream = |number| format!("replication add s{number} {url}/buckets/in/keys --stream");
    (2..=16).for_each(|number| drop(run(&east, &stream(number))));
    refused(&east, &stream(17), "at most 16 links");
}

#[test]
fn a_restart_sends_only_what_was_marked() {
    let (directory, [east, west]) = two_nodes(&[]);
    let put = |node: &RunningNode, key| {
        assert_eq!(node.ask("PUT", &format!("/buckets/b/keys/{key}?w=3"), "1").status, 204)
    };
    (0..50).for_each(|key| put(&east, key));
    run(&east, &format!("replication add west {}", west.url()));
    run(&east, "replication wait west");

    run(&east, "replication pause west");
    (45..55).for_each(|key| put(&east, key));
    refused(&east, "replication wait west", "is paused");
    assert_eq!(metric(&east, "keys_waiting"), 10.0);
    east.kill();

    let east = launch(&directory, "east", &[]).attempt().unwrap();
    run(&east, "replication resume west");
    run(&east, "replication wait west");
    assert_eq!(run(&east, "export"), run(&west, "export"));
    assert_eq!(["items_sent_total", "differences_total"].map(|name| metric(&east, name)), [10.0, 0.0]);

    put(&west, 1);
    assert!(run(&east, "replication compare west --json").contains("\"differences\":1,"));

    run(&east, "bucket-type create sets datatype=set --activate");
    assert!(run(&east, "replication status").contains("kv-types/sets is missing there"));
    assert!(run(&east, "replication wait west").contains("kv-types/sets is missing there"));
    assert_eq!(run(&east, "replication copy-definitions west"), "west: copied kv-types/sets\n");
    run(&west, "kv update carts ann --add milk --type sets");
    assert!(!east.ask("GET", "/admin/backup", "").body.contains("replication"));
}

#[test]
fn a_standby_leaves_documents_to_its_source() {
    let (_directory, [east, west]) = two_nodes(&[]);
    let status = |node: &RunningNode| node.ask("GET", "/admin/replication", "").json();
    run(&east, "search index create books");
    east.ask("POST", "/solr/books/update", r#"[{"id": "1"}]"#);
    run(&east, &format!("replication add west {}", west.url()));
    run(&east, "replication wait west");

    run(&west, "search index delete books");
    run(&east, "replication copy-definitions west");
    run(&west, &format!("replication add east {}", east.url()));
    run(&west, "replication wait east");
    assert_eq!([&east, &west].map(|node| run(node, "export").lines().count()), [1, 1]);

    // Either side can end a link.
    run(&east, "replication remove west");
    run(&east, &format!("replication remove {}", status(&west)["cluster"].as_str().unwrap()));
    assert_eq!([&east, &west].map(|node| status(node)["sources"].take()), [json!({}), json!({})]);
}

#[test]
fn retention_does_not_delete_at_the_other_site() {
    let directory = tempfile::tempdir().unwrap();
    let launches = ["east", "west"].map(|name| launch(&directory, name, &[]));
    let strict = launches[1].clone().set(&["chat.retention.count=2", "kv.siblings_max=50"]);
    let (east, west) = (launches[0].attempt().unwrap(), strict.attempt().unwrap());
    let add_west = format!("replication add west {}", west.url());
    refused(&east, &add_west, "chat.retention.count is 0 at the source and 2 at the target");
    assert!(run(&east, &format!("{add_west} --module kv")).contains("warning: kv.siblings_max is 100"));

    west.stop();
    let west = launches[1].attempt().unwrap();
    run(&east, &format!("{add_west} --module kv,chat"));
    run(&west, &format!("replication add east {} --module kv,chat", east.url()));

    run(&west, "replication wait east");

    // Its deletions stay when the limit is raised again.
    let mut west = west;
    for (launch, words) in [(&strict, "count is 2 here"), (&launches[1], "count was 2 here")] {
        west.stop();
        west = launch.attempt().unwrap();
        wait_until("the link stops", || run(&west, "replication status").contains(words));
        refused(&west, "replication wait east --timeout 1s", words);
    }
    assert!(
        run(&east, "replication wait west").contains("the target has deleted by chat.retention.count = 2")
    );
    run(&east, "replication resume west --accept-old-data");
    assert!(!run(&east, "replication wait west").contains("has deleted"));
    refused(&west, "replication wait east --timeout 1s", "would be deleted at the target");
    run(&west, "replication resume east --accept-old-data");
    run(&west, "replication wait east");

    // The same if the other site hears nothing of it.
    east.stop();
    west.stop();
    let west = strict.attempt().unwrap();
    wait_until("the link has started", || run(&west, "replication status").contains("connection refused"));
    west.stop();
    let [_east, west] = launches.each_ref().map(|launch| launch.attempt().unwrap());
    wait_until("the link stops", || run(&west, "replication status").contains("count was 2 here"));
}

#[test]
fn a_standby_knows_how_complete_it_is() {
    let (_directory, [east, west]) = two_nodes(&[]);
    let value = "x".repeat(10_000);
    (0..100).for_each(|key| drop(east.ask("PUT", &format!("/buckets/b/keys/{key}"), &value)));
    run(&east, &format!("replication add west {} --module kv --bytes-per-second 16KiB", west.url()));
    east.kill();

    for command in ["doctor", "status", "replication status", "replication take-jobs --force"] {
        let said = run(&west, command);
        assert!(said.contains("is incomplete") && said.contains("last heard"), "{command}: {said}");
    }
    let metrics = west.ask("GET", "/metrics", "").body;
    let lag = metrics.lines().find(|line| line.starts_with("ringwork_replication_source_lag_seconds{"));
    assert!(lag.unwrap().to_lowercase().ends_with("inf"), "{lag:?}");
}

#[test]
fn the_way_back_counts_from_the_first_write() {
    let (directory, [east, west]) = two_nodes(&["kv.tombstone_keep=1h"]);
    run(&east, "kv put b k old");
    run(&east, "search index create books");
    run(&east, &format!("replication add west {}", west.url()));
    run(&east, "replication wait west");
    let of_east = |field: &str| {
        let status = west.ask("GET", "/admin/replication", "").json();
        let modules = status["received"].as_object().unwrap().values().next().unwrap();
        ["chat", "kv", "search"].map(|module| modules[module][field].as_u64())
    };

    let backups = directory.path().join("backups").display().to_string();
    run(&east, &format!("backup {backups}"));
    run(&west, "kv get b k");
    run(&west, "chat send ann hello");
    run(&east, &format!("restore {backups} --undelete --only module:kv"));
    refused(
        &east,
        &format!("restore {backups} --rollback --yes --only module:chat"),
        "clients write at the target",
    );
    west.ask("POST", "/solr/books/update", r#"[{"id": "1"}]"#);
    wait_until("the writes are noted", || matches!(of_east("own_writes_for_ms"), [Some(_), None, Some(_)]));
    run(&west, "kv delete b k");
    wait_until("the deletion is old", || of_east("own_writes_for_ms")[1] > Some(3000));
    assert!(run(&east, "replication wait west").contains("this cluster lacks its writes"));

    let added: Value = run(&west, &format!("replication add east {} --json", east.url())).parse().unwrap();
    assert!(added["links"]["east"]["modules"]["kv"]["expires_in_ms"].as_u64().unwrap() <= 3_240_000 - 3000);
}

#[test]
fn definitions_are_replaced_without_loss() {
    let (_directory, [east, west]) = two_nodes(&[]);
    let documents = |node: &RunningNode| run(node, "export --only module:search").lines().count();
    run(&east, "bucket-type create carts --activate");
    run(&east, "search index create books");
    east.ask("POST", "/solr/books/update", r#"[{"id": "1"}]"#);
    run(&east, &format!("replication add west {}", west.url()));

    run(&west, "bucket-type update carts r=1");
    assert!(run(&east, "replication wait west").contains("kv-types/carts differs"));
    assert!(run(&east, "status").contains("kv-types/carts differs there"));
    assert!(run(&west, "doctor").contains("kv-types/carts differs here"));
    run(&west, "bucket-type update carts r=quorum");
    assert!(!run(&east, "replication wait west").contains("warning"));

    // Each has created an index of its own.
    [&west, &east].iter().for_each(|node| drop(run(node, "search index create films")));
    west.ask("POST", "/solr/films/update", r#"[{"id": "1"}]"#);
    refused(&east, "replication copy-definitions west", "add --replace");
    refused(&east, "replication copy-definitions west --replace", "has data there that would be lost");

    // After a failover, the old cluster's indexes are its own affair.
    run(&east, "replication pause west");
    run(&west, "replication take-jobs --force");
    refused(&east, "replication copy-definitions west --replace", "it has taken over");
    run(&east, "search index delete books");
    run(&east, "replication resume west");
    wait_until("the index is dealt with", || east.log().contains("the documents of an index are deleted"));
    run(&east, "replication wait west");
    run(&west, &format!("replication add east {} --replace-definitions", east.url()));
    run(&west, "replication wait east");
    assert_eq!([&east, &west].map(documents), [2, 2]);
}

#[test]
fn later_sources_do_not_take_the_jobs() {
    let directory = tempfile::tempdir().unwrap();
    let start = |name| launch(&directory, name, &[]).by(&example("two_modules")).attempt().unwrap();
    let status = |node: &RunningNode| node.ask("GET", "/admin/replication", "").json();
    let add = |name: &str, to: &RunningNode| format!("replication add {name} {}", to.url());

    // Of two claims to be the first source, that with the higher id would win.
    let mut nodes = ["a", "b", "c"].map(start);
    nodes.sort_by_key(|node| status(node)["cluster"].to_string());
    let [east, west, north] = &nodes;
    run(east, &add("west", west));
    refused(north, &add("west", west), "link to that cluster first");

    run(north, &add("east", east));
    run(north, &add("west", west));
    assert_eq!(
        nodes.each_ref().map(|node| status(node)["jobs"]["sums"]["run_here"] == true),
        [true, false, false]
    );
}

#[test]
fn an_outage_shows_and_the_link_expires() {
    let directory = tempfile::tempdir().unwrap();
    let launches = ["east", "west"].map(|name| launch(&directory, name, &["kv.tombstone_keep=60s"]));
    let [east, west] = launches.each_ref().map(|launch| launch.attempt().unwrap());
    run(&east, &format!("replication add west {}", west.url()));
    west.kill();

    run(&east, "kv put b k new");
    wait_until("doctor has the error", || {
        attempt(&east, "doctor").is_err_and(|found| found.contains("connection refused"))
    });
    wait_until("half of the time has passed", || metric(&east, "expires_in_seconds") < 27.0);
    wait_until("the link expires", || of_kv(&east)["state"] == "expired");
    assert!(
        metric(&east, "expires_in_seconds") < metric(&east, "lag_seconds")
            && metric(&east, "errors_total") > 0.0
    );

    let west = launches[1].attempt().unwrap();
    refused(&east, "replication resume west", "has expired");
    refused(&east, &format!("replication add west {}", west.url()), "has expired");
    assert_eq!(west.ask("GET", "/buckets/b/keys/k", "").status, 404);
    run(&east, "replication resume west --accept-old-data");
    run(&east, "replication wait west");
    assert_eq!(west.ask("GET", "/buckets/b/keys/k", "").body, "new");
}

/// Answers a request if one waits, and returns its first line and its body.
fn answer(listener: &TcpListener, status: &str, text: &str) -> Option<(String, Vec<u8>)> {
    let (connection, _) = listener.accept().ok()?;
    let mut reader = BufReader::new(&connection);
    let head =
        Vec::from_iter(reader.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()));
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap().parse().unwrap();
    let mut body = vec![0; length];
    reader.read_exact(&mut body).unwrap();

    // The node does not read an answer that is too long.
    let bytes = text.len();
    let _ = write!(
        &connection,
        "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {bytes}\r\n\r\n{text}"
    );
    Some((head[0].clone(), body))
}

/// Confirms a request if one waits, and returns its lines.
fn receive(listener: &TcpListener) -> Vec<Value> {
    let Some((request, body)) = answer(listener, "204 No Content", "") else { return Vec::new() };
    assert_eq!(request, "POST /changes?key=secret HTTP/1.1");
    body.lines().map(|line| serde_json::from_str(&line.unwrap()).unwrap()).collect()
}

#[test]
fn add_explains_other_servers() {
    let directory = tempfile::tempdir().unwrap();
    let node = launch(&directory, "east", &[]).attempt().unwrap();
    let listener = TcpListener::bind(own_address()).unwrap();
    listener.set_nonblocking(true).unwrap();
    let add = format!("replication add west http://{}", listener.local_addr().unwrap());

    for (status, text, words) in [
        ("200 OK", "<html>", "not that of a ringwork node"),
        ("200 OK", &"x".repeat((16 << 20) + 1), "the answer broke off"),
        ("403 Forbidden", r#"{"detail": "this needs admin.change"}"#, "a release without replication"),
    ] {
        std::thread::scope(|scope| {
            let operator = scope.spawn(|| refused(&node, &add, words));
            wait_until("the command ends", || {
                answer(&listener, status, text);
                operator.is_finished()
            });
        });
    }
}

#[test]
fn a_stream_has_exports_and_deletions() {
    let directory = tempfile::tempdir().unwrap();
    let node = launch(&directory, "east", &["kv.delete_mode=keep"]).attempt().unwrap();
    let listener = TcpListener::bind(own_address()).unwrap();
    listener.set_nonblocking(true).unwrap();
    let lines_during = |commands: &[&str]| {
        let mut lines = Vec::new();
        std::thread::scope(|scope| {
            let operator = scope.spawn(|| commands.iter().for_each(|line| drop(run(&node, line))));
            wait_until("the commands end", || {
                lines.extend(receive(&listener));
                operator.is_finished()
            });
        });
        lines.sort_by_key(|line| line["module"].to_string());
        let changes = Vec::from_iter(
            lines.iter_mut().map(|line| line.as_object_mut().unwrap().remove("change").unwrap()),
        );
        (lines, changes)
    };

    for line in ["chat send ann hello", "kv put b k one", "search index create books"] {
        run(&node, line);
    }
    node.ask("POST", "/solr/books/update", r#"[{"id": "1"}]"#);
    let add =
        format!("replication add out http://{}/changes?key=secret --stream", listener.local_addr().unwrap());
    let (first, earlier) = lines_during(&[&add, "replication wait out"]);
    assert_eq!(
        first,
        Vec::from_iter(run(&node, "export").lines().map(|line| line.parse::<Value>().unwrap()))
    );
    assert!(!run(&node, "replication status").contains("secret"));

    node.ask("POST", "/solr/books/update", r#"{"delete": {"id": "1"}}"#);
    let (second, later) = lines_during(&["chat delete ann --all", "kv delete b k", "replication wait out"]);
    let expected = [
        json!({"module": "chat", "user": "ann", "through": first[0]["id"], "deleted": true}),
        json!({"module": "kv", "bucket": "b", "key": "k", "deleted": true}),
        json!({"module": "search", "index": "books", "id": "1", "deleted": true}),
    ];
    assert_eq!(second, expected);
    assert!(
        later[1]["item"] == earlier[1]["item"]
            && later[1]["version"].as_str() > earlier[1]["version"].as_str()
    );
}
