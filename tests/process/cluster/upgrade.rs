//! Nodes of an earlier release and of today's in one cluster: each is replaced in turn while clients go on, and nodes
//! of either release join the other's cluster. scripts/upgrade.sh builds the earlier program and names it to these
//! tests; without it they say that they have shown nothing.

use ringwork_test_support::client::Client;
use ringwork_test_support::cluster::{Cluster, launches, send, texts};
use ringwork_test_support::load::{Acknowledged, Load, check_all_there};
use ringwork_test_support::node::Launch;
use ringwork_test_support::steps::wait_home;
use ringwork_test_support::wait::wait_until;
use serde_json::json;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

const PROGRAM_VARIABLE: &str = "RINGWORK_OLD";
const SETTINGS: [&str; 2] = ["cluster.ring_size=16", "repair.interval=1s"];
const OBJECTS: usize = 20;

fn earlier_program() -> Option<PathBuf> {
    let program = std::env::var_os(PROGRAM_VARIABLE).map(PathBuf::from);
    if program.is_none() {
        ringwork_test_support::skip(&format!("{PROGRAM_VARIABLE} names no program of an earlier release"));
    }
    program
}

fn cluster_of(program: &Path, count: usize, settings: &[&str]) -> Cluster {
    let directory = tempfile::tempdir().unwrap();
    let nodes = launches(directory.path(), count, &SETTINGS)
        .into_iter()
        .map(|launch| launch.by(program).set(settings));
    let cluster = Cluster::of(nodes.collect(), directory);
    cluster.form();
    cluster
}

fn today(launch: &Launch) -> Launch {
    launch.clone().by(Path::new(env!("CARGO_BIN_EXE_ringwork")))
}

fn object(number: usize) -> String {
    format!("/buckets/objects/keys/{number}")
}

/// Each node in turn replaces what the one before it wrote, under the context that another one shows; all show it.
fn rewrite_objects(nodes: &[SocketAddr], round: &str) {
    for number in 0..OBJECTS {
        let (path, value) = (object(number), format!("{number} {round}"));
        let at = |offset: usize| Client::of(nodes[(number + offset) % nodes.len()]);
        let context = at(1).get(&path, "").expect("a node does not say what there is").context;
        let put = at(0).put(&path, &value, &context, "").expect("a node does not answer");
        assert_eq!(put.status, 204, "{path}: {}", put.body);
    }
    check_objects(nodes, round);
}

fn check_objects(nodes: &[SocketAddr], round: &str) {
    for node in nodes {
        let mut client = Client::of(*node);
        for number in 0..OBJECTS {
            let found = client.get(&object(number), "").expect("a node does not say what there is");
            assert_eq!(found.values, [format!("{number} {round}")], "{} at {node}", object(number));
        }
    }
}

/// Adds, deletes, adds again and updates documents, each step through another node.
fn rewrite_documents(cluster: &Cluster, round: &str) {
    for id in 0..OBJECTS {
        let added = json!({ "id": id.to_string(), "round_s": round, "sold_i": 1 });
        let steps = [
            (json!([{ "id": id.to_string(), "sold_i": 7 }]), json!(7)),
            (json!({ "delete": { "id": id.to_string() } }), json!(null)),
            (json!([added]), json!(1)),
            (json!([{ "id": id.to_string(), "sold_i": { "inc": 2 } }]), json!(3)),
        ];
        for (step, (change, sold)) in steps.into_iter().enumerate() {
            let changed =
                cluster.ask((id + step) % 3, "POST", "/solr/books/update?commit=true", &change.to_string());
            assert_eq!(changed.status, 200, "{change} {round}: {}", changed.body);
            let select = format!("/solr/books/select?q=id:{id}");
            wait_until(&format!("all show {change} {round}"), || {
                (0..3).all(|node| {
                    cluster.ask(node, "GET", &select, "").json()["response"]["docs"][0]["sold_i"] == sold
                })
            });
        }
    }
}

/// Whatever nodes say to each other is understood: replicas are compared, users and settings are known to all.
fn check_all_understand(cluster: &Cluster, users: usize, round: &str) {
    let running = cluster.running();
    wait_until("all pairs of replicas are found equal", || {
        running.iter().all(|number| {
            let repair = cluster.ask(*number, "GET", "/admin/repair", "").json();
            let services = repair["services"].as_object().unwrap();
            services.values().all(|service| service["never_equal"] == 0)
        })
    });
    for number in &running {
        let listed = cluster.ask(*number, "GET", "/chat/users?limit=1000", "").json();
        let found = listed["users"].as_array().unwrap().len();
        assert_eq!(found, users.min(1000), "n{} lists its users {round}", number + 1);
    }
    let setting = "/admin/settings/repair.items_per_second";
    let rate = (1000 + round.len()).to_string();
    let set = cluster.ask(running[0], "PUT", setting, &format!(r#"{{"value": "{rate}"}}"#));
    assert_eq!(set.status, 200, "{}", set.body);
    let knows = |number: &usize| cluster.ask(*number, "GET", setting, "").json()["value"] == rate.as_str();
    wait_until("all know the setting", || running.iter().all(knows));
}

#[test]
fn nodes_are_replaced_by_todays_one_by_one_and_clients_go_on() {
    let Some(earlier) = earlier_program() else { return };
    let mut cluster = cluster_of(&earlier, 3, &[]);
    let all: Vec<SocketAddr> = (0..3).map(|number| cluster.address(number)).collect();
    rewrite_objects(&all, "by earlier ones");
    // The first release has no search.
    let has_search = cluster.ask(0, "PUT", "/search/index/books", "{}").status < 300;
    if has_search {
        rewrite_documents(&cluster, "by earlier ones");
    }

    let mut acknowledged: Vec<Acknowledged> = Vec::new();
    for number in 0..3 {
        let name = format!("n{}", number + 1);
        let others: Vec<SocketAddr> = all.iter().copied().filter(|node| *node != all[number]).collect();
        let replaced = Load::run(&others, &format!("{name}-replaced"), |load| {
            load.go_on_for(Duration::from_secs(1));
            cluster.stop(number);
            cluster.launches[number] = today(&cluster.launches[number]);
            load.go_on_for(Duration::from_secs(1));
            cluster.start_again(number);
            cluster.wait_settled();
        });
        replaced.check(&format!("while {name} is replaced"));
        let mixed = Load::run(&all, &format!("{name}-new"), |load| load.go_on_for(Duration::from_secs(2)));
        mixed.check(&format!("with {name} of today"));
        acknowledged.extend(replaced.acknowledged().into_iter().chain(mixed.acknowledged()));
        check_all_there(&all, &acknowledged);
        rewrite_objects(&all, &name);
        if has_search {
            rewrite_documents(&cluster, &name);
        }
        check_all_understand(&cluster, acknowledged.len(), &name);
    }
}

#[test]
fn nodes_of_either_release_join_the_others_cluster() {
    let Some(earlier) = earlier_program() else { return };
    let today = Path::new(env!("CARGO_BIN_EXE_ringwork"));
    for (members, joins) in [(earlier.as_path(), today), (today, earlier.as_path())] {
        // A node takes over partitions only if it runs all their modules, and the first release has no search.
        let settings: &[&str] = if members == today { &["search.enabled=false"] } else { &[] };
        let mut cluster = cluster_of(members, 3, settings);
        let mut all: Vec<SocketAddr> = (0..3).map(|number| cluster.address(number)).collect();
        rewrite_objects(&all, "before");
        let load = Load::run(&all.clone(), "joined", |load| {
            load.go_on_for(Duration::from_secs(1));
            let number = cluster.add_by(joins, &SETTINGS);
            all.push(cluster.address(number));
            wait_until("the join is committed", || {
                let planned = cluster.ask(0, "POST", "/admin/cluster/plan", "");
                planned.status == 200 && cluster.ask(0, "POST", "/admin/cluster/commit", "").status == 200
            });
            cluster.wait_settled();
        });
        load.check("while a node joins");
        check_all_there(&all, &load.acknowledged());
        check_objects(&all, "before");
        rewrite_objects(&all, "after");
        check_all_understand(&cluster, load.acknowledged().len(), "joined");
    }
}

/// As in an upgrade, but without the earlier program.
#[test]
fn replicas_stay_complete_while_only_some_members_run_a_new_module() {
    let directory = tempfile::tempdir().unwrap();
    let with_search = launches(directory.path(), 3, &SETTINGS);
    let without = with_search.iter().map(|launch| launch.clone().set(&["search.enabled=false"]));
    let mut cluster = Cluster::of(without.collect(), directory);
    cluster.form();

    cluster.stop(0);
    cluster.launches[0] = with_search[0].clone();
    cluster.start_again(0);
    // Only complete replicas are compared.
    wait_until("the restarted node has compared its replicas with those of the others", || {
        let chat = cluster.ask(0, "GET", "/admin/repair", "").json()["services"]["chat"].take();
        chat["pairs"].as_u64() >= Some(15) && chat["never_equal"] == 0
    });
}

/// Four nodes, of which the last does not run search.
fn with_one_member_behind() -> Cluster {
    let mut cluster = Cluster::start(4, &["cluster.ring_size=16", "search.enabled=false"]);
    for number in 0..3 {
        cluster.stop(number);
        cluster.launches[number] = cluster.launches[number].clone().set(&["search.enabled=true"]);
        cluster.start_again(number);
        cluster.wait_settled();
    }
    cluster
}

#[test]
fn a_member_gets_the_data_of_a_new_module_when_it_runs_it() {
    let mut cluster = with_one_member_behind();
    assert!(cluster.ask(0, "PUT", "/search/index/books", r#"{"timeout": 0}"#).status < 300);
    wait_until("all know the index", || {
        (0..3).all(|number| cluster.ask(number, "GET", "/search/index/books", "").status == 200)
    });
    let documents = serde_json::Value::from_iter((0..40).map(|id| json!({ "id": id.to_string() })));
    assert_eq!(cluster.ask(0, "POST", "/solr/books/update", &documents.to_string()).status, 200);
    // Hints would keep the member incomplete for all modules.
    cluster.wait_settled();

    cluster.stop(3);
    cluster.launches[3] = cluster.launches[3].clone().set(&["search.enabled=true"]);
    cluster.start_again(3);
    wait_until("the member finds all documents", || {
        let found = &cluster.ask(3, "GET", "/solr/books/select?q=*:*", "").json()["response"]["numFound"];
        assert!(found.is_null() || *found == 40, "{found} documents are found");
        *found == 40
    });
}

/// Its ring file still says that the others lack the module, because reports alone do not cause a new file.
#[test]
fn a_member_does_not_trust_the_stored_list_of_the_others_modules() {
    let mut cluster = with_one_member_behind();
    (0..4).for_each(|number| cluster.kill(number));
    cluster.launches[3] = cluster.launches[3].clone().set(&["search.enabled=true"]);
    cluster.spawn_again(3);
    assert!(cluster.node_mut(3).wait_until_answers("/admin/repair").is_none());

    wait_until("it has built its hash trees", || {
        cluster.ask(3, "GET", "/admin/repair", "").json()["services"]["search"]["trees_ready"] == 4
    });
    let has_compared =
        |cluster: &Cluster| cluster.node(3).log().contains("have been compared with the other replicas");
    assert!(!has_compared(&cluster), "it has compared its replicas with members that are down");

    (0..3).for_each(|number| cluster.spawn_again(number));
    wait_until("it has compared its replicas", || has_compared(&cluster));
}

fn users() -> impl Iterator<Item = String> {
    (0..40).map(|number| format!("user{number}"))
}

fn send_to_all_users(cluster: &Cluster) {
    for user in users() {
        assert_eq!(send(cluster.address(0), &user, "missed", "?w=3").unwrap().status, 201);
    }
}

/// Kills the other nodes first, so that no other replica can answer for the last one.
fn check_the_last_has_its_messages(mut cluster: Cluster) {
    let is_held = |user: &String| cluster.preflist(3, user).iter().any(|(node, _)| *node == 3);
    let held: Vec<String> = users().filter(is_held).collect();
    assert!(held.len() > 10);
    (0..3).for_each(|number| cluster.kill(number));
    for user in held {
        wait_until("the member has what it missed", || {
            texts(cluster.address(3), &user, "").is_some_and(|texts| texts == ["missed"])
        });
    }
}

#[test]
fn hints_reach_a_member_that_lacks_a_new_module() {
    let mut cluster = with_one_member_behind();
    cluster.kill(3);
    cluster.wait_seen(3, "down");
    send_to_all_users(&cluster);
    cluster.start_again(3);
    cluster.wait_settled();
    check_the_last_has_its_messages(cluster);
}

#[test]
fn a_member_that_lacks_a_new_module_is_rebuilt() {
    let mut cluster = with_one_member_behind();
    send_to_all_users(&cluster);
    cluster.kill(3);
    std::fs::remove_dir_all(cluster.launches[3].data().join("store")).unwrap();
    cluster.launches[3] = cluster.launches[3].clone().rebuilding();
    cluster.start_again(3);
    wait_home(&cluster);
    check_the_last_has_its_messages(cluster);
}
