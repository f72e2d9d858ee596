//! Runs the examples of actors and timers as processes, while nodes are killed, restarted, join and leave.

use crate::modules::{SETTINGS, cluster_of, example, join, while_nodes_come_and_go};
use ringwork_sim::runs::scaled;
use ringwork_test_support::client::ask;
use ringwork_test_support::cluster::{Cluster, launches};
use ringwork_test_support::load::SetOnDrop;
use ringwork_test_support::node::{Launch, RunningNode, program};
use ringwork_test_support::steps::commit;
use ringwork_test_support::wait::{PATIENCE, wait_until};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const USERS: u64 = 30;

/// Appends messages through all nodes while `changes` runs. Then every node must have each acknowledged one once.
fn keeps_messages(mut cluster: Cluster, changes: impl FnOnce(&mut Cluster)) {
    let nodes: Vec<SocketAddr> = (0..3).map(|number| cluster.address(number)).collect();
    let (ended, serials, acknowledged) =
        (AtomicBool::new(false), AtomicU64::new(0), Mutex::new(BTreeSet::new()));
    std::thread::scope(|scope| {
        for node in &nodes {
            scope.spawn(|| {
                while !ended.load(Ordering::Relaxed) {
                    let serial = serials.fetch_add(1, Ordering::Relaxed);
                    let answer =
                        ask(*node, "POST", &format!("/log/u{}", serial % USERS), &[], &serial.to_string());
                    if answer.is_some_and(|answer| answer.status == 200) {
                        acknowledged.lock().unwrap().insert(serial);
                    }
                    std::thread::sleep(Duration::from_millis(scaled(30, 1)));
                }
            });
        }
        let _end = SetOnDrop(&ended);
        wait_until("all users have messages", || acknowledged.lock().unwrap().len() as u64 > 3 * USERS);
        changes(&mut cluster);
    });

    let acknowledged = acknowledged.into_inner().unwrap();
    println!("{} messages were acknowledged", acknowledged.len());
    for node in cluster.running() {
        let log =
            |user| cluster.ask(node, "GET", &format!("/log/u{user}"), "").json().as_array().unwrap().clone();
        let shown: Vec<u64> =
            (0..USERS).flat_map(log).map(|text| text.as_str().unwrap().parse().unwrap()).collect();
        let distinct = BTreeSet::from_iter(shown.iter().copied());
        assert_eq!(distinct.len(), shown.len(), "n{} has a message twice", node + 1);
        assert_eq!(&acknowledged - &distinct, BTreeSet::new(), "lost at n{}", node + 1);
    }

    let methods = cluster.ask(0, "GET", "/admin/methods", "").json();
    let is_counted = |it: &serde_json::Value| it["name"] == "show" && it["total"].as_u64() >= Some(USERS);
    assert!(methods["methods"].as_array().unwrap().iter().any(is_counted), "{methods}");
}

#[test]
fn a_chat_in_memory_outlasts_one_node_at_a_time() {
    keeps_messages(cluster_of("memory_chat"), |cluster| {
        cluster.kill(1);
        cluster.start_again(1);
        cluster.wait_settled();
        join(cluster, &example("memory_chat"), |launch| launch);

        assert_eq!(cluster.ask(0, "POST", "/admin/cluster/leave", r#"{"node": "n3"}"#).status, 200);
        commit(cluster, 0);
        assert!(cluster.node_mut(2).wait().is_some(), "n3 has not left");
        cluster.forget(2);

        for node in cluster.running() {
            cluster.wait_settled();
            cluster.stop(node);
            cluster.start_again(node);
        }
        cluster.wait_settled();
    });
}

#[test]
fn a_durable_chat_outlasts_all_nodes() {
    keeps_messages(cluster_of("durable_chat"), |cluster| {
        (0..3).for_each(|node| cluster.kill(node));
        (0..3).for_each(|node| cluster.spawn_again(node));
        (0..3).for_each(|node| assert_eq!(cluster.node_mut(node).wait_until_answers("/health/ready"), None));
        cluster.wait_settled();
    });
}

#[test]
fn a_nearly_full_disk_takes_a_message_that_only_removes() {
    let directory = tempfile::tempdir().unwrap();
    let launch = Launch::new(directory.path()).by(&example("two_modules")).set(&SETTINGS);
    let node = launch.attempt().unwrap();
    let add = |node: &RunningNode| node.ask("POST", "/lists/ann", "1").status;
    assert_eq!(add(&node), 200);
    node.stop();

    let node = launch.set(&["store.free_bytes_min=16TiB"]).attempt().unwrap();
    wait_until("it refuses additions", || add(&node) == 503);
    let before = node.ask("GET", "/lists/ann", "").body;
    assert_eq!(node.ask("DELETE", "/lists/ann", "").status, 200);
    assert_ne!(node.ask("GET", "/lists/ann", "").body, before);
}

/// The idempotency keys under which each auction was reported.
type Reports = Arc<Mutex<BTreeMap<String, BTreeSet<String>>>>;

/// Serves the webhook until the test ends. Returns its URL.
fn webhook(reports: Reports) -> &'static str {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| _ = take_report(stream, &reports))
    });
    url.leak()
}

fn take_report(mut stream: impl Read + Write, reports: &Reports) -> Option<()> {
    let mut reader = BufReader::new(&mut stream);
    let head: Vec<String> =
        reader.by_ref().lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
    let header = |name| head.iter().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
    let mut body = vec![0; header("content-length: ")?.parse().ok()?];
    reader.read_exact(&mut body).ok()?;

    let auction = ringwork_test_support::node::text(&serde_json::from_slice::<Value>(&body).ok()?["auction"]);
    reports.lock().unwrap().entry(auction).or_default().insert(header("idempotency-key: ")?);
    stream.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").ok()
}

/// The same webhook behind TLS, with a directory of `cert create`.
fn secure_webhook(certificates: &Path, reports: Reports) -> &'static str {
    let chain = vec![CertificateDer::from_pem_file(certificates.join("certificate.pem")).unwrap()];
    let key = PrivateKeyDer::from_pem_file(certificates.join("key.pem")).unwrap();
    #[allow(deprecated)] // the program has only one cryptography provider
    let builder = rustls::ServerConfig::builder().with_no_client_auth();
    let config = Arc::new(builder.with_single_cert(chain, key).unwrap());

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}/", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let connection = rustls::ServerConnection::new(config.clone()).unwrap();
            take_report(rustls::StreamOwned::new(connection, stream), &reports);
        }
    });
    url.leak()
}

#[test]
fn an_effect_reaches_an_https_server_only_if_it_trusts_it() {
    let directory = tempfile::tempdir().unwrap();
    let created = program().args(["cert", "create", "partner=127.0.0.1"]).current_dir(&directory).output();
    assert!(created.unwrap().status.success());
    let certificates = directory.path().join("certificates/partner");
    let reports = Reports::default();
    let launch = Launch::new(&directory.path().join("data")).by(&example("auction")).set(&SETTINGS);
    let launch = launch.variable("AUCTION_WEBHOOK", secure_webhook(&certificates, reports.clone()));

    let node = launch.attempt().unwrap();
    assert_eq!(node.ask("POST", "/auctions/vase", r#"{"Open": {"seconds": 1}}"#).status, 200);
    wait_until("the certificate is refused", || {
        node.ask("GET", "/admin/outbox", "").body.contains("certificate")
    });
    assert!(reports.lock().unwrap().is_empty());
    node.stop();

    let authority = certificates.join("authority.pem").display().to_string();
    let _node = launch.variable("SSL_CERT_FILE", authority.leak()).attempt().unwrap();
    wait_until("the sale is reported", || reports.lock().unwrap().contains_key("vase"));
}

#[test]
fn every_auction_closes_and_is_charged_once() {
    let count = scaled(120, 1000);
    let (reports, directory) = (Reports::default(), tempfile::tempdir().unwrap());
    let url = webhook(reports.clone());
    let set_up = |launch: Launch| launch.by(&example("auction")).variable("AUCTION_WEBHOOK", url);
    let mut cluster =
        Cluster::of(launches(directory.path(), 3, &SETTINGS).into_iter().map(set_up).collect(), directory);
    cluster.form();

    let mut stream = TcpStream::connect(cluster.address(2)).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(b"GET /auctions/a0 HTTP/1.1\r\nhost: n3\r\n\r\n").unwrap();

    let (next, with_bids) = (AtomicU64::new(0), Mutex::new(BTreeSet::new()));
    while_nodes_come_and_go(&mut cluster, "auction", set_up, |_, nodes, _| {
        let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for number in numbers.take_while(|number| *number < count) {
            let (path, mut nodes) =
                (format!("/auctions/a{number}"), nodes.iter().cycle().skip(number as usize));
            let mut post = |step: Value| {
                let mut answer = None;
                wait_until("a step is answered", || {
                    answer = ask(*nodes.next().unwrap(), "POST", &path, &[], &step.to_string());
                    answer.as_ref().is_some_and(|answer| answer.status == 200)
                });
                answer.unwrap().json() == true
            };
            post(json!({ "Open": { "seconds": 2 + number % 5 } }));
            if post(json!({ "Bid": { "price": 5, "user": format!("u{}", number % USERS) } })) {
                with_bids.lock().unwrap().insert(format!("a{number}"));
            }
            std::thread::sleep(Duration::from_millis(20_000 / count));
        }
    });

    let with_bids = with_bids.into_inner().unwrap();
    let wallet =
        |user| cluster.ask(3, "GET", &format!("/wallets/u{user}"), "").json().as_array().unwrap().clone();
    let charged = || {
        (0..USERS)
            .flat_map(wallet)
            .map(|charge| ringwork_test_support::node::text(&charge[0]))
            .collect::<Vec<_>>()
    };
    wait_until("all auctions are reported", || reports.lock().unwrap().len() as u64 == count);
    wait_until("all winners are charged", || with_bids.is_subset(&charged().into_iter().collect()));

    println!("{count} auctions, {} with an acknowledged bid", with_bids.len());
    assert!(with_bids.len() as u64 > count / 2);
    assert_eq!(charged().len(), BTreeSet::from_iter(charged()).len(), "an auction is charged twice");
    assert!(reports.lock().unwrap().values().all(|ids| ids.len() == 1));
    assert!(
        BufReader::new(stream).lines().any(|line| line.unwrap().ends_with(",true]")),
        "no event says closed"
    );
    assert_eq!(cluster.ask(0, "GET", "/admin/outbox", "").json()["problems"], json!([]));
}
