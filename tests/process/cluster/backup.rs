//! Backup, restore, export and import, between clusters of different sizes.

use ringwork_test_support::client::ask;
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::load::{Load, check_all_there};
use ringwork_test_support::node::{RunningNode, program};
use ringwork_test_support::wait::wait_until;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

const BOOKS: &str = r#"[{"id": "1", "name_s": "red", "parts": [{"id": "2", "part_s": "lid"}]}, {"id": "3"}]"#;

fn run(node: &RunningNode, words: &[&str]) -> String {
    let output = node.run(words);
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn refusal(node: &RunningNode, words: &[&str]) -> String {
    let output = node.run(words);
    assert_eq!(output.status.code(), Some(1), "{words:?}");
    String::from_utf8(output.stderr).unwrap()
}

fn warnings(node: &RunningNode, words: &[&str]) -> String {
    let output = node.run(words);
    let warnings = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{words:?}: {warnings}");
    warnings
}

fn run_all(node: &RunningNode, commands: &[&str]) {
    for command in commands {
        run(node, &Vec::from_iter(command.split(' ')));
    }
}

fn fill(node: &RunningNode) {
    run_all(
        node,
        &[
            "bucket-type create carts --activate",
            "bucket-type create maps datatype=map --activate",
            r#"kv update b ann {"update":{"n_counter":2,"s_set":{"add_all":["a","b"]}}} --type maps"#,
            "search index create books",
            "user add ann --role writer",
            "kv put b ann milk --type carts",
            "kv put b ann eggs --type carts",
            "kv put fruit apple red --index kind_bin=pome",
            "kv put fruit pear green",
            "kv put fruits plum blue",
            "chat send bob hello",
            "chat send bobby hello --key once",
        ],
    );
    assert_eq!(node.ask("POST", "/solr/books/update", BOOKS).status, 200);
}

fn delete_some(node: &RunningNode) {
    run(node, &["kv", "delete", "fruit", "pear"]);
    run(node, &["kv", "update", "b", "ann", r#"{"update":{"s_set":{"remove":"a"}}}"#, "--type", "maps"]);
    run(node, &["chat", "delete", "bob", "--all"]);
    assert_eq!(node.ask("POST", "/solr/books/update", r#"{"delete": "3"}"#).status, 200);
}

fn single(directory: &Path, name: &str) -> RunningNode {
    RunningNode::start(&directory.join(name), &["cluster.ring_size=9"])
}

#[test]
fn a_backup_under_load_is_restored_into_another_ring() {
    let directory = tempfile::tempdir().unwrap();
    let backups = directory.path().join("backups");
    let (mut cluster, backups) = (Cluster::start(3, &["cluster.ring_size=12"]), backups.to_str().unwrap());
    fill(cluster.node(0));
    run(cluster.node(1), &["backup", backups]);
    delete_some(cluster.node(2));

    let mut acknowledged = Vec::new();
    Load::run(&[cluster.address(0), cluster.address(1)], "load", |load| {
        load.go_on_for(Duration::from_secs(2));
        cluster.kill(2);
        acknowledged = load.acknowledged();

        // The backup waits for the dead node, and is killed meanwhile.
        let words = ["backup", backups, "--node", &cluster.node(0).url()];
        let mut killed = program().args(words).stderr(Stdio::null()).spawn().unwrap();
        wait_until("the backup has begun", || Path::new(backups).join("backup-2/manifest.json").exists());
        killed.kill().unwrap();
        killed.wait().unwrap();
    });
    assert!(refusal(cluster.node(0), &["restore", backups, "--number", "2"]).contains("not finished"));
    let resumed: Value =
        serde_json::from_str(&run(cluster.node(1), &["backup", backups, "--resume", "--json"])).unwrap();
    assert_eq!((&resumed["number"], &resumed["base"]), (&json!(2), &json!(1)));
    assert!(resumed["missing_replicas"][0].is_string(), "{resumed}");

    let other = Cluster::start(2, &["cluster.ring_size=9"]);
    let node = other.node(1);
    assert!(warnings(other.node(0), &["restore", backups]).contains("some replicas were not read"));
    check_all_there(&[node.address], &acknowledged);
    assert_eq!(run(node, &["export"]), run(cluster.node(0), &["export"]));

    let status = |path| node.ask("GET", path, "").status;
    let paths = ["/types/carts/buckets/b/keys/ann", "/buckets/fruit/keys/apple", "/buckets/fruit/keys/pear"];
    assert_eq!(paths.map(status), [300, 200, 404]);
    assert!(node.log_of("bob").is_empty() && run(node, &["user", "list"]).contains("ann"));
    let found = || node.ask("GET", "/solr/books/select?q=*:*", "").json()["response"]["numFound"].clone();
    wait_until("the documents are indexed", || found() == 2);

    let rollback = ["restore", backups, "--rollback", "--yes", "--only=bucket:fruit", "--allow-partial"];
    assert!(refusal(node, &rollback[..5]).contains("--allow-partial"));
    assert!(run(node, &rollback).contains("0 removed"));

    // The deletions came along, so an older backup does not undo them.
    run(node, &["restore", backups, "--number", "1"]);
    assert!(status(paths[2]) == 404 && node.log_of("bob").is_empty());
    assert_eq!(
        run(node, &["kv", "fetch", "b", "ann", "--type", "maps"]),
        "{\"n_counter\":2,\"s_set\":[\"b\"]}\n"
    );
    assert_eq!(run(node, &["kv", "query", "fruit", "kind_bin", "pome"]), "apple\n");
}

/// An export without the ids of messages. The order of siblings does not count.
fn data_of(node: &RunningNode) -> Vec<String> {
    let without_id = |line: &str| {
        let mut line: Value = serde_json::from_str(line).unwrap();
        line["id"].take();
        line.to_string()
    };
    let export = run(node, &["export"]);
    let mut lines = Vec::from_iter(export.lines().map(without_id));
    lines.sort();
    lines
}

#[test]
fn undelete_and_rollback_say_what_they_do() {
    let directory = tempfile::tempdir().unwrap();
    let (node, backups) = (&single(directory.path(), "one"), directory.path().join("backups"));
    let backups = backups.to_str().unwrap();
    let counts = |options: &[&str]| {
        let said: Value =
            serde_json::from_str(&run(node, &[&["restore", backups, "--json"], options].concat())).unwrap();
        ["added", "changed", "removed", "kept"].map(|name| said[name].as_u64().unwrap())
    };
    fill(node);
    run(node, &["backup", backups]);
    let (saved, log) = (data_of(node), run(node, &["chat", "get", "bob"]));

    delete_some(node);
    run_all(
        node,
        &[
            "kv delete b ann --type carts",
            "kv delete fruit apple",
            "kv put fruits plum red",
            "kv put fruit fig new",
        ],
    );
    assert_eq!(node.ask("DELETE", "/search/index/books", "").status, 204);
    assert!(run(node, &["restore", backups, "--undelete", "--dry-run"]).contains("carts/b/ann, fruit/apple"));
    assert_eq!([counts(&["--undelete"]), counts(&["--undelete"])], [[6, 0, 0, 2], [0, 0, 0, 2]]);

    assert_eq!(run(node, &["chat", "get", "bob"]), log, "the message has kept its time");
    assert_eq!(run(node, &["kv", "query", "fruit", "kind_bin", "pome"]), "apple\n");
    let found = || node.ask("GET", "/solr/books/select?q=*:*", "").json()["response"]["numFound"].clone();
    wait_until("the documents are indexed", || found() == 3);

    assert_eq!(node.run(&["restore", backups, "--rollback", "--yes"]).status.code(), Some(2));
    assert_eq!(counts(&["--rollback", "--yes", "--only", "bucket:fruit"]), [0, 0, 1, 0]);
    assert_eq!(counts(&["--rollback", "--yes", "--only", "module:kv"]), [0, 2, 0, 0]);
    assert_eq!(data_of(node), saved);
    assert!(refusal(node, &["restore", backups, "--undelete", "--only", "bucket:none"]).contains("no items"));
    let with_typo = ["restore", backups, "--undelete", "--only=bucket:fruit", "--only=bucket:none"];
    assert!(refusal(node, &with_typo).contains("no items of bucket:none"));
}

#[test]
fn an_undelete_does_not_undo_a_rollback() {
    let directory = tempfile::tempdir().unwrap();
    let node = &RunningNode::start(&directory.path().join("data"), &["cluster.ring_size=8"]);
    let backups = directory.path().join("backups");
    let backups = backups.to_str().unwrap();
    let undelete = |number| ["restore", backups, "--undelete", "--number", number];
    for line in ["kv put fruit apple red", "kv put fruit fig wrong"] {
        run_all(node, &[line, "kv put nuts hazel brown"]);
        run(node, &["backup", backups]);
    }
    run(node, &["restore", backups, "--rollback", "--yes", "--number=1", "--only=bucket:fruit"]);
    run(node, &["backup", backups]);

    run_all(node, &["kv delete nuts hazel"]);
    let refusal = refusal(node, &undelete("2"));
    assert!(refusal.contains("older than a rollback") && refusal.contains("fruit/fig"), "{refusal}");
    assert!(run(node, &[&undelete("2")[..], &["--only=bucket:nuts"]].concat()).contains("1 added"));

    for number in ["1", "3"] {
        run_all(node, &["kv delete fruit apple"]);
        assert!(run(node, &undelete(number)).contains("1 added: fruit/apple"));
    }
}

#[test]
fn many_idempotency_keys_outlast_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    let (backups, counter) = (directory.path().join("backups"), "/types/counters/buckets/b/datatypes/n");
    let count_to_forty = |node: &RunningNode| {
        for key in 0..42 {
            let (method, path, body) = if key == 1 {
                ("DELETE", "/types/counters/buckets/b/keys/n", "")
            } else {
                ("POST", counter, "1")
            };
            let answer =
                ask(node.address, method, path, &[("idempotency-key", &key.to_string())], body).unwrap();
            assert_eq!(answer.status, 204, "{}", answer.body);
        }
        assert_eq!(node.ask("GET", counter, "").json()["value"], 40);
    };

    let (one, other) = (single(directory.path(), "one"), single(directory.path(), "other"));
    run(&one, &["bucket-type", "create", "counters", "datatype=counter", "--activate"]);
    count_to_forty(&one);
    run(&one, &["backup", backups.to_str().unwrap()]);
    run(&other, &["restore", backups.to_str().unwrap(), "--only", "bucket:counters/b"]);

    let restored = run(&other, &["export"]);
    count_to_forty(&other);
    assert_eq!(run(&other, &["export"]), restored, "the repeats have changed nothing");
}

#[test]
fn parts_are_restored_and_damage_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let (source, backups) = (single(directory.path(), "source"), directory.path().join("backups"));
    let (part, backups) = (backups.join("backup-1/kv-000001.lz4"), backups.to_str().unwrap());
    fill(&source);
    run(&source, &["backup", backups]);
    assert!(run(&source, &["backup", backups]).contains("0 changes since backup 1"));

    let (target, intact) = (single(directory.path(), "target"), fs::read(&part).unwrap());
    let mut damaged = intact.clone();
    damaged[intact.len() / 2] ^= 1;
    fs::write(&part, damaged).unwrap();
    for words in [&["restore", backups][..], &["backup", backups, "--verify"], &["export", "--from", backups]]
    {
        assert!(refusal(&target, words).contains("backup-1/kv-000001.lz4 is damaged"), "{words:?}");
    }
    assert_eq!(run(&target, &["export"]), "", "nothing was written");
    let verified = refusal(&target, &["backup", backups, "--verify"]);
    assert!(verified.contains("backup 2 cannot be restored without backup 1"), "{verified}");
    fs::write(&part, intact).unwrap();

    run(
        &target,
        &["restore", backups, "--only", "bucket:fruit", "--only", "user:bob", "--only", "index:books"],
    );
    let exported = run(&target, &["export"]);
    let lines = exported.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let names = lines
        .map(|line| ["user", "key", "index"].map(|name| line[name].as_str().unwrap_or_default()).concat());
    assert_eq!(Vec::from_iter(names), ["bob", "apple", "pear", "books", "books"]);

    let other = single(directory.path(), "other");
    run(&other, &["search", "index", "create", "books"]);
    assert!(refusal(&other, &["restore", backups]).contains("\"books\" already"));
}

#[test]
fn an_export_is_imported() {
    let directory = tempfile::tempdir().unwrap();
    let (source, target) = (single(directory.path(), "source"), single(directory.path(), "target"));
    fill(&source);
    delete_some(&source);
    let odd = json!({
        "module": "kv", "bucket": "a/b c", "key": {"base64": "/wA="}, "value": {"base64": "/g=="},
        "content_type": "text/x; charset=latin1", "metadata": {"by": "ann"}, "links": [["b", "k 1", "next"]],
        "indexes": [["age_int", "-5"], ["age_int", "7"], ["name_bin", "a, b"], ["raw_bin", {"base64": "/w=="}]],
    });
    let map = json!({
        "module": "kv", "type": "maps", "bucket": "b", "key": "odd", "percent_encoded": true,
        "update": {"update": {"%FF_set": {"add_all": ["%FE%25"]}, "n_counter": 1}},
    });
    let file = directory.path().join("lines.jsonl");
    let import = ["import", file.to_str().unwrap()];
    fs::write(&file, format!("\u{feff}{odd}\r\n\r\n{map}")).unwrap();
    run(&source, &import);
    run(&source, &import);

    let exported = run(&source, &["export"]);
    assert!(exported.contains(&odd.to_string()) && !exported.contains("pear"), "{exported}");
    assert!(exported.contains(&map.to_string()), "{exported}");
    fs::write(&file, &exported).unwrap();
    run(&target, &["bucket-type", "create", "carts", "--activate"]);
    run(&target, &["bucket-type", "create", "maps", "datatype=map", "--activate"]);
    assert!(refusal(&target, &import).contains("line 9: "), "the index is missing");

    run(&target, &["search", "index", "create", "books"]);
    run(&target, &import);
    let distinct = |text: &str| text.lines().map(str::to_owned).collect::<std::collections::BTreeSet<_>>();
    assert_eq!(distinct(&run(&target, &["export"])), distinct(&exported));
    assert_eq!(target.log_of("bobby"), source.log_of("bobby"));
}

#[test]
fn a_second_restore_brings_changes_of_the_metadata() {
    let directory = tempfile::tempdir().unwrap();
    let (old, new) = (single(directory.path(), "old"), single(directory.path(), "new"));
    let backups = directory.path().to_str().unwrap();
    let copy = || {
        run(&old, &["backup", backups]);
        warnings(&new, &["restore", backups])
    };
    run_all(&old, &["user add ann --role writer", "user add bob --role writer", "search index create books"]);
    run_all(&old, &["kv props b r=1", "set log.level warn"]);
    assert_eq!(old.ask("POST", "/solr/books/update", BOOKS).status, 200);
    let said = copy();
    assert!(said.matches("warning").count() == 1 && said.contains("ann, bob. Any user"), "{said}");

    run_all(&old, &["user remove ann", "user token bob", "kv props b r=3", "unset log.level"]);
    run(&new, &["user", "remove", "bob"]);
    let said = copy();
    assert!(
        said.contains("\"bob\" was removed here") && said.contains("\"ann\", so it is removed"),
        "{said}"
    );
    assert!(!new.ask("GET", "/admin/backup", "").body.contains("log.level"));

    // The earlier backup replaces nothing.
    run(&new, &["restore", backups, "--number", "1", "--keep-existing"]);
    let users = run(&new, &["user", "list"]);
    assert!(!users.contains("ann") && !users.contains("bob"), "{users}");
    assert_eq!(new.ask("GET", "/buckets/b/props", "").json()["props"]["r"], 3);

    // The new index would hide the documents of the one that is here.
    assert_eq!(old.ask("POST", "/solr/books/update", r#"{"delete": "3"}"#).status, 200);
    assert_eq!(old.ask("DELETE", "/search/index/books", "").status, 204);
    run(&old, &["search", "index", "create", "books"]);
    run(&old, &["backup", backups]);
    assert!(refusal(&new, &["restore", backups]).contains("\"books\" already"));
    assert!(warnings(&new, &["restore", backups, "--keep-existing"]).contains("created anew"));
    assert_eq!(run(&new, &["export", "--only", "index:books"]).lines().count(), 2);
}

#[test]
fn a_backup_without_a_majority_says_so() {
    let directory = tempfile::tempdir().unwrap();
    let backups = directory.path().to_str().unwrap();
    let mut cluster = Cluster::start(2, &["cluster.ring_size=8"]);
    run(cluster.node(0), &["kv", "put", "b", "tea", "3", "--w", "all"]);
    cluster.stop(1);

    for option in ["--allow-partial", "--verify"] {
        assert!(warnings(cluster.node(0), &["backup", backups, option]).contains("less than a majority"));
    }
    assert!(run(cluster.node(0), &["export", "--from", backups]).contains("tea"));
}

#[test]
fn every_line_is_applied_or_reported() {
    let directory = tempfile::tempdir().unwrap();
    let node = single(directory.path(), "one");
    let file = directory.path().join("lines");
    let import = |lines: String| {
        fs::write(&file, lines).unwrap();
        warnings(&node, &["import", file.to_str().unwrap()])
    };
    run_all(&node, &["bucket-type create maps datatype=map --activate", "kv props many allow_mult=true"]);

    run(&node, &["chat", "send", "bob", "hello"]);
    let message = run(&node, &["export"]);
    run(&node, &["chat", "delete", "bob", "--all"]);
    assert!(import(message).contains("1 of the lines were deleted here"));

    let siblings = |bucket| {
        ["1", "2"]
            .map(|value| json!({ "module": "kv", "bucket": bucket, "key": "k", "value": value }).to_string())
    };
    assert!(!import(siblings("many").join("\n")).contains("warning"));
    assert!(import(siblings("one").join("\n")).contains("line 2 is a sibling"));

    let update = |bucket, fields: Value| {
        let update = json!({ "update": fields });
        format!(
            "{}\n",
            json!({ "module": "kv", "type": "maps", "bucket": bucket, "key": "k", "update": update })
        )
    };
    let value = |bucket| {
        node.ask("GET", &format!("/types/maps/buckets/{bucket}/datatypes/k"), "").json()["value"].take()
    };
    for _ in 0..2 {
        import(update("small", json!({ "n_counter": 1 })).repeat(10));
        assert_eq!(value("small")["n_counter"], 10);
    }

    // A large map takes several lines. They bring it back each time that it is deleted.
    let members = Vec::from_iter((0..600).map(|number| format!("{number:02000}")));
    import(update("large", json!({ "f_flag": "enable", "s_set": { "add_all": members } })));
    let exported = run(&node, &["export", "--only", "bucket:maps/large"]);
    assert_eq!(exported.lines().count(), 3);
    fs::write(&file, exported).unwrap();
    for _ in 0..2 {
        run(&node, &["kv", "delete", "large", "k", "--type", "maps"]);
        run(&node, &["import", "--again", file.to_str().unwrap()]);
        assert!(value("large") == json!({ "f_flag": true, "s_set": members }));
    }

    run(&node, &["search", "index", "create", "towns"]);
    fs::write(&file, "id, \"a_s\",b_s\n1, \"x\"\"y\" , z\n").unwrap();
    run(&node, &["search", "add", "towns", file.to_str().unwrap()]);
    let line: Value = serde_json::from_str(&run(&node, &["export", "--only", "index:towns"])).unwrap();
    assert_eq!(line["document"], json!({ "id": "1", "a_s": "x\"y", "b_s": " z" }));
}
