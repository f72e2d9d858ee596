//! Chat, kv, search, an actor module, an entity and a waiting workflow, through a kill, a join and a restore.

use crate::entities::{balance, begin_payment, finish_payment};
use crate::program::{request, run, start_cluster, wait_safe, with_all_modules};
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::steps::{commit, done, wait_home};
use ringwork_test_support::wait::wait_until;
use serde_json::json;
use std::ops::Range;

/// Enough for most partitions to have data of each module.
const KEYS: usize = 12;

fn filled_cluster() -> Cluster {
    let cluster = start_cluster();
    run(&cluster, &["search", "index", "create", "books"]);
    write(&cluster, 0, 0..KEYS);
    begin_payment(&cluster, 0, "payer");
    cluster
}

fn write(cluster: &Cluster, node: usize, keys: Range<usize>) {
    for number in keys {
        let key = format!("k{number}");
        let post = |path: &str, body: &str| request(cluster, node, "POST", path, body);

        post(&format!("/chat/users/{key}/messages"), &json!({ "text": key }).to_string());
        post(&format!("/buckets/fruit/keys/{key}"), &json!(key).to_string());
        post("/solr/books/update", &json!([{ "id": key, "title_t": "a ring of nodes" }]).to_string());
        post(&format!("/log/{key}"), &key);
        post(&format!("/accounts/{key}/add"), &json!({ "cents": number + 1 }).to_string());
    }
}

/// Checks that each module has exactly what [`write`] has stored under the first `count` keys.
fn check(cluster: &Cluster, node: usize, count: usize) {
    let get = |path: &str| request(cluster, node, "GET", path, "").json();

    for number in 0..count {
        let key = format!("k{number}");
        let page = get(&format!("/chat/users/{key}/messages"));
        let texts =
            Vec::from_iter(page["messages"].as_array().unwrap().iter().map(|message| &message["text"]));

        assert_eq!(texts, [&json!(key)]);
        assert_eq!(get(&format!("/buckets/fruit/keys/{key}")), json!(key));
        assert_eq!(get(&format!("/log/{key}")), json!([key]));
        assert_eq!(balance(cluster, node, &key), number as i64 + 1);
    }

    // Documents are indexed in the background.
    wait_until("a search finds all documents", || {
        get("/solr/books/select?q=title_t:ring")["response"]["numFound"] == count
    });
}

pub(crate) fn all_modules_serve_while_a_node_is_dead() {
    let mut cluster = filled_cluster();

    cluster.kill(0);
    cluster.wait_seen(0, "down");
    write(&cluster, 1, KEYS..2 * KEYS);
    check(&cluster, 2, 2 * KEYS);
    finish_payment(&cluster, 1, "payer");

    cluster.start_again(0);
    check(&cluster, 0, 2 * KEYS);
}

pub(crate) fn all_modules_keep_their_data_through_a_join_and_a_leave() {
    let mut cluster = filled_cluster();

    let joiner = cluster.add_with(with_all_modules);
    commit(&cluster, 0);
    write(&cluster, 1, KEYS..2 * KEYS);
    cluster.wait_settled();
    check(&cluster, joiner, 2 * KEYS);

    done(&cluster, 1, "leave", r#"{"node": "n1"}"#);
    commit(&cluster, 1);
    assert!(
        cluster.node_mut(0).wait().is_some_and(|status| status.success()),
        "a node exits once it has left"
    );
    cluster.forget(0);
    wait_home(&cluster);
    wait_safe(&cluster);

    // With one more node gone, each quorum needs the copy of the joiner.
    cluster.kill(1);
    cluster.wait_seen(1, "down");
    check(&cluster, joiner, 2 * KEYS);
    finish_payment(&cluster, joiner, "payer");
}

pub(crate) fn a_backup_restores_all_modules_into_a_new_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let backups = directory.path().to_str().unwrap();

    let lost = filled_cluster();
    run(&lost, &["backup", backups]);
    drop(lost);

    let cluster = start_cluster();
    run(&cluster, &["restore", backups]);
    check(&cluster, 1, KEYS);
    finish_payment(&cluster, 2, "payer");
}
