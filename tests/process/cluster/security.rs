//! Secures a running cluster by the steps in docs/security.md. No request may fail, and afterwards clients and nodes
//! without credentials must be rejected.

mod members;

use ringwork_test_support::client::{Answer, ask};
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::node::{Launch, program};
use ringwork_test_support::wait::wait_until;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;

fn output_of(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().unwrap();
    assert!(status.success(), "{command:?}: {}", String::from_utf8_lossy(&stderr));
    String::from_utf8(stdout).unwrap()
}

/// Starts a chat load on all nodes, with these environment variables.
fn load(urls: &[String], variables: &[(&str, &str)], duration: &str) -> Child {
    let mut command = program();
    command.args(["bench", "chat", "--json", "--warmup", "0s", "--connections", "3", "--rate", "75"]);
    command.args(["--read-share", "0.3", "--users", "50", "--prefill", "0", "--duration", duration]);
    command.args(["--node", &urls.join(",")]).envs(variables.iter().copied());
    command.stdout(Stdio::piped()).spawn().unwrap()
}

fn must_not_have_failed(load: Child, when: &str) {
    let output = load.wait_with_output().unwrap();
    assert!(output.status.success());
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let node = &report["node"];
    assert!(node["answered_per_second"].as_f64().unwrap() > 0.0, "{when}: {report}");
    assert_eq!(node["failures"], serde_json::json!({}), "{when}");
}

/// Keeps up a load until `change` has returned. No request may fail.
fn under_load<T>(when: &str, urls: &[String], variables: &[(&str, &str)], change: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        // The clients stop when this is dropped, also by a panic.
        let changing = Arc::new(());

        // The runs differ in length, so that one client is connected while the other starts again.
        for duration in ["2s", "2700ms"] {
            let changing = Arc::downgrade(&changing);
            scope.spawn(move || {
                while changing.strong_count() > 0 {
                    must_not_have_failed(load(urls, variables, duration), when);
                }
                must_not_have_failed(load(urls, variables, "1s"), when);
            });
        }
        change()
    })
}

/// Runs commands with the operator certificate.
struct Operator {
    certificates: PathBuf,
    url: String,
}

impl Operator {
    fn command(&self, words: &[&str]) -> Command {
        let mut command = program();
        command.args(words).env("RINGWORK_NODE", &self.url);
        command.env("RINGWORK_CERTIFICATES", self.certificates.join("operator"));
        command
    }

    fn run(&self, words: &[&str]) -> String {
        output_of(&mut self.command(words))
    }
}

fn copy(from: &Path, to: &Path) {
    output_of(Command::new("cp").arg("-rT").args([from, to]));
}

#[test]
fn an_open_cluster_is_closed_and_its_certificates_are_renewed_without_a_failed_request() {
    let cluster = Cluster::start(3, &["http.workers=1"]);
    let directory = tempfile::tempdir().unwrap();
    let certificates = directory.path().join("certificates");
    let url = |scheme: &str, number: usize| format!("{scheme}://{}", cluster.address(number));
    let urls = |scheme: &str| (0..3).map(|number| url(scheme, number)).collect::<Vec<_>>();
    let mut operator = Operator { certificates: certificates.clone(), url: url("http", 0) };
    let out = certificates.to_str().unwrap();
    let reloads = |number: usize| cluster.node(number).log().matches("new certificates are in use").count();
    let give_out = || {
        for number in 0..3 {
            let to = cluster.launches[number].data().join("certificates");
            copy(&certificates.join(format!("n{}", number + 1)), &to);
        }
    };

    // Plain HTTP clients keep working while the nodes start to encrypt cluster traffic.
    let (boss, shop) = under_load("while certificates come", &urls("http"), &[], || {
        operator.run(&["cert", "create", "--out", out]);
        give_out();
        let boss: Value =
            serde_json::from_str(&operator.run(&["user", "add", "boss", "--role", "admin", "--json"]))
                .unwrap();
        let shop: Value = serde_json::from_str(
            &operator.run(&["user", "add", "shop", "--role", "writer", "--token", "--json"]),
        )
        .unwrap();
        wait_until("all nodes use their certificates", || (0..3).all(|number| reloads(number) > 0));
        (boss, shop)
    });
    let (password, token) = (boss["password"].as_str().unwrap(), shop["token"].as_str().unwrap());

    // Clients switch to HTTPS and a login, and security becomes required.
    operator.url = url("https", 1);
    let trusted = directory.path().join("trusted");
    std::fs::create_dir(&trusted).unwrap();
    std::fs::copy(certificates.join("authority.pem"), trusted.join("authority.pem")).unwrap();
    let access = [("RINGWORK_LOGIN", token), ("RINGWORK_CERTIFICATES", trusted.to_str().unwrap())];
    under_load("while the cluster is closed", &urls("https"), &access, || {
        wait_until("all members are connected with certificates", || {
            operator.command(&["set", "security.required", "true"]).output().unwrap().status.success()
        });
        wait_until("all nodes are closed", || {
            (0..3).all(|number| cluster.ask(number, "GET", "/chat/users/ann/messages", "").status == 401)
        });
    });

    // All certificates are replaced, those of the authority, too.
    for renewal in ["--new-authority", "--days=300", "--forget-old-authorities"] {
        under_load(renewal, &urls("https"), &access, || {
            let nodes = (0..3).map(|number| format!("n{}={}", number + 1, cluster.address(number).ip()));
            let nodes: Vec<String> = nodes.collect();
            let mut command = operator.command(&["cert", "create", "--out", out]);
            output_of(command.args(&nodes).arg(renewal));
            let before = [0, 1, 2].map(reloads);
            give_out();
            wait_until("all nodes use the new certificates", || {
                (0..3).all(|number| reloads(number) > before[number])
            });
        });
        std::fs::copy(certificates.join("authority.pem"), trusted.join("authority.pem")).unwrap();
    }
    unauthorized_clients_are_rejected(&cluster, password, token);
    a_node_without_a_certificate_cannot_join(&cluster, password);
    let secrets = [password, token, &private_key(&certificates.join("n1")), &private_key(&certificates)];
    assert!(cluster.node(0).log().contains("administrative request"));
    for number in 0..3 {
        let metrics = ask_as(&cluster, number, "/metrics", &format!("Bearer {token}"));
        assert_eq!(metrics.status, 403);
        let metrics = ask_as(&cluster, number, "/metrics", &basic("boss", password)).body;
        for secret in &secrets {
            assert!(!secret.is_empty() && !metrics.contains(secret), "{metrics}");
            assert!(!cluster.node(number).log().contains(secret), "n{} logs a secret", number + 1);
        }
    }
}

/// A line of a private key.
fn private_key(directory: &Path) -> String {
    let files = ["key.pem", "authority-key.pem"].map(|name| directory.join(name));
    let text = files.iter().find_map(|file| std::fs::read_to_string(file).ok()).unwrap();
    text.lines().nth(1).unwrap().to_owned()
}

fn basic(name: &str, password: &str) -> String {
    use base64::Engine;
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(format!("{name}:{password}")))
}

fn ask_as(cluster: &Cluster, number: usize, path: &str, login: &str) -> Answer {
    ask(cluster.address(number), "GET", path, &[("authorization", login)], "").unwrap()
}

fn unauthorized_clients_are_rejected(cluster: &Cluster, password: &str, token: &str) {
    let messages = "/chat/users/ann/messages";
    let shop = format!("Bearer {token}");
    assert_eq!(ask_as(cluster, 0, messages, &shop).status, 200);
    let forbidden = ask_as(cluster, 0, "/admin/members", &shop);
    assert_eq!((forbidden.status, &forbidden.json()["code"]), (403, &"not-permitted".into()));
    let nobody = cluster.ask(0, "GET", messages, "");
    assert!(nobody.status == 401 && nobody.head.contains("www-authenticate: basic"), "{}", nobody.head);
    assert_eq!(cluster.ask(0, "GET", "/health/ready", "").status, 200, "who balances load needs no login");
    assert_eq!(ask_as(cluster, 0, messages, &basic("boss", password)).status, 200);
    let wrong = |number: usize| ask_as(cluster, number, messages, &basic("boss", "guess"));
    for _ in 0..10 {
        assert_eq!(wrong(0).status, 401);
    }
    let barred = wrong(0);
    assert!(barred.status == 429 && barred.head.contains("retry-after:"), "{}", barred.head);
    assert_eq!(
        ask_as(cluster, 0, messages, &basic("boss", password)).status,
        200,
        "who was in before stays in"
    );
    assert_eq!(ask_as(cluster, 0, messages, &shop).status, 200);
    let refusals = || cluster.node(0).log().matches("the name, password or token is wrong").count();
    wait_until("a refusal is logged", || refusals() > 0);
    assert!(refusals() <= 2, "logged once a minute, not {} times", refusals());
}

fn a_node_without_a_certificate_cannot_join(cluster: &Cluster, password: &str) {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("stranger");
    let stranger = Launch::new(&data).named("stranger").join(cluster.launches[0].cluster).spawn();
    wait_until("it learns why it is not taken", || {
        let ready = ask(stranger.address, "GET", "/health/ready", &[], "");
        ready.is_some_and(|ready| ready.status == 503 && ready.body.contains("encrypted connections only"))
    });
    let members = ask_as(cluster, 0, "/admin/members", &basic("boss", password)).json();
    assert_eq!(members["members"].as_array().unwrap().len(), 3, "{members}");
    assert!(!ask(stranger.address, "GET", "/admin/members", &[], "").unwrap().body.contains("n1"));
}
