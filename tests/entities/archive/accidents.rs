//! What operators do to archives by accident, and what the commands say beforehand.

use super::*;
use std::io::{BufRead, BufReader};

fn copy(from: &str, to: &str) {
    assert!(Command::new("cp").args(["-a", from, to]).status().unwrap().success());
}

fn last_segment(archive: &str) -> std::path::PathBuf {
    let files =
        std::fs::read_dir(format!("{archive}/archive/000000")).unwrap().map(|entry| entry.unwrap().path());
    let head: Value =
        serde_json::from_slice(&std::fs::read(format!("{archive}/archive/head.json")).unwrap()).unwrap();
    let end = format!("{:09}", head["archive"]["span"]["next_segment"].as_u64().unwrap());
    files.filter(|file| file.file_name().unwrap() < end.as_str()).max().unwrap()
}

/// What a command that succeeds prints to the standard error.
fn warnings(site: &Site, line: &str) -> String {
    let done =
        Command::new(LEDGER).args(line.split(' ')).args(["--node", &site.node.url()]).output().unwrap();
    assert!(done.status.success(), "{done:?}");
    String::from_utf8(done.stderr).unwrap()
}

/// The lines of `export --follow` up to the first mark of this second or a later one, and that mark.
fn followed(options: &str, until: &str) -> (Vec<Value>, String) {
    let mut command = Command::new(LEDGER);
    command.args(["export", "--follow", "--from"]).args(options.split(' ')).stdout(Stdio::piped());
    let mut service = Service(command.spawn().unwrap());

    // An idle archive has a cut every 30 s, so this ends.
    let mut lines = Vec::new();
    for line in BufReader::new(service.0.stdout.take().unwrap()).lines() {
        let line: Value = serde_json::from_str(&line.unwrap()).unwrap();
        match line["mark"].as_str() {
            Some(mark) if line["at"].as_str().unwrap() >= until => return (lines, mark.to_owned()),
            Some(_) => {}
            None => lines.push(line),
        }
    }
    panic!("the export has ended after {lines:?}");
}

#[test]
fn readers_notice_an_archive_that_goes_on_from_an_older_copy() {
    let [source, standby] = [8, 8].map(Site::new);
    drop(source.archive(""));
    copy(&source.path("a"), &source.path("older"));

    let (path, service) = source.archive("");
    let follower = standby.serve(&format!("restore {path} --follow"));
    source.deposit("ann", 1);
    standby.wait_as_standby();
    wait_until("it arrives", || shown(&standby.node, "accounts", "ann")["state"]["cents"] == 1);
    let (_, mark) = followed(&path, "");
    drop((service, follower));

    source.deposit("bob", 1);
    std::fs::remove_dir_all(&path).and_then(|()| std::fs::rename(source.path("older"), &path)).unwrap();
    let _again = source.archive("");
    standby.refuses(&format!("restore {path} --finish"), "older copy");
    assert_eq!(followed(&format!("{path} --after {mark}"), "").0[0], json!({ "reset": true }));
}

#[test]
fn a_lost_segment_costs_only_the_time_until_the_next_full_backup() {
    let site = Site::new(8);
    site.deposit("ann", 1);
    let (path, service) = site.archive("");
    site.deposit("ann", 2);
    site.next_second();
    drop(service);

    std::fs::remove_file(last_segment(&path)).unwrap();
    let refusal = run(&site.node, &format!("export --from {path}")).unwrap_err();
    let (_, second) = refusal.trim().rsplit_once("add --at ").unwrap();
    assert!(site.run(&format!("export --from {path} --at {second}")).contains("ann"));

    let _again = site.archive("");
    assert_eq!(site.verified()["archive"].as_array().unwrap().len(), 2);
    assert!(site.run(&format!("export --from {path}")).contains(r#"{"cents":3}"#));
    assert!(site.run(&format!("backup {path} --full")).starts_with("backup 3 of"));
}

#[test]
fn a_failover_does_not_give_up_what_the_source_still_has() {
    let [source, standby] = [8, 8].map(Site::new);
    let (path, service) = source.archive(" --interval 100ms");
    drop(service);

    let lag_seconds =
        || source.node.ask("GET", "/admin/entities", "").json()["lags"]["archive_seconds"].as_u64();
    wait_until("the archive is behind", || lag_seconds() > Some(11));
    standby.refuses(&format!("restore {path} --finish"), "still answers");

    source.node.kill();
    assert!(warnings(&standby, &format!("restore {path} --finish")).contains("giving up the calls after"));
}

#[test]
fn a_rollback_compares_the_elements_of_equal_states() {
    let [source, restored] = [8, 8].map(Site::new);
    source.post("/lists/a/fill", json!({ "count": 2 }));
    let path = source.path("backups");
    source.run(&format!("backup {path}"));
    restored.run(&format!("restore {path}"));

    source.post("/lists/a/rotate", json!({ "text": "x" }));
    restored.post("/lists/a/rotate", json!({ "text": "y" }));
    source.run(&format!("backup {path}"));

    let rollback = format!("restore {path} --rollback --yes --only entity:lists");
    assert!(source.run(&rollback).contains("0 changed"));
    restored.refuses(&format!("{rollback} --only entity:accounts/nobody"), "nobody matches nothing");
    assert!(restored.run(&rollback).contains("1 changed"));
    assert_eq!(restored.run("export"), source.run("export"));
}

#[test]
fn finished_exports_free_their_snapshots() {
    let site = Site::new(8);
    site.deposit("ann", 1);
    for _ in 0..65 {
        assert!(!warnings(&site, "export --only entity:accounts/ann").contains("too many"));
    }
    site.refuses("export --only entity:accounts/ann --only entity:accounts/an", "an matches nothing");
}

#[test]
fn commands_name_the_runs_and_the_entities_that_they_leave_out() {
    let directory = tempfile::tempdir().unwrap();
    let node = launch(directory.path()).by(env!("CARGO_BIN_EXE_shop").as_ref()).attempt().unwrap();
    let shop = Site { node, directory };
    shop.post("/stock/tea/add", json!({ "count": 1 }));
    shop.post("/orders/1/place", json!({ "user": "ann", "item": "tea", "count": 1 }));

    let export =
        Command::new(env!("CARGO_BIN_EXE_shop")).args(["export", "--node", &shop.node.url()]).output();
    assert!(String::from_utf8(export.unwrap().stderr).unwrap().contains("runs of workflows (1)"));

    let (path, _service) = shop.archive("");
    shop.refuses(&format!("export --from {path} --follow"), "none of its entities");
    assert!(warnings(&shop, &format!("export --from {path}")).contains("orders is left out"));
    assert!(
        warnings(&Site::new(8), &format!("restore {path}"))
            .contains("another program, which has the entity orders")
    );
}

#[test]
fn an_export_resumes_with_the_keys_that_have_changed() {
    let site = Site::new(8);
    ["ann", "bob"].into_iter().for_each(|key| site.deposit(key, 1));
    site.post("/lists/a/fill", json!({ "count": 3 }));
    let (path, _service) = site.archive("");
    let options = format!("{path} --only entity:accounts --only entity:lists");
    let (first, mark) = followed(&options, "");
    assert_eq!(first.len(), 4, "{first:?}");

    site.run("entities delete accounts bob --yes");
    site.post("/lists/a/rotate", json!({ "text": "x" }));
    let second = site.next_second();
    site.post("/notes/n/put", json!({ "text": "it makes a cut" }));

    let deleted = json!({ "module": "entities", "entity": "accounts", "key": "bob", "deleted": true });
    let list: Value = serde_json::from_str(&site.run("export --only entity:lists")).unwrap();
    assert_eq!(followed(&format!("{options} --after {mark}"), &second).0, [deleted, list]);
}

#[test]
fn an_export_names_stored_entities_that_the_running_program_lacks() {
    let directory = tempfile::tempdir().unwrap();
    let shop = launch(directory.path()).by(env!("CARGO_BIN_EXE_shop").as_ref()).attempt().unwrap();
    assert_eq!(shop.ask("POST", "/stock/tea/add", r#"{"count": 1}"#).status, 200);
    shop.stop();

    let site = Site { node: launch(directory.path()).attempt().unwrap(), directory };
    assert_eq!(warnings(&site, "export").matches("stock is left out").count(), 1);
}

#[test]
fn doctor_reports_a_restore_until_it_has_ended() {
    let site = Site::new(8);
    let doctor = || run(&site.node, "doctor").unwrap_or_else(|findings| findings);

    site.post("/admin/restore/entities", json!({ "step": "begin", "backup": "b" }));
    site.refuses("doctor", "an unfinished restore");

    site.post("/admin/restore/entities", json!({ "step": "finish", "backup": "b" }));
    assert!(!doctor().contains("an unfinished restore"), "{}", doctor());
}
