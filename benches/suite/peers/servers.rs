//! Starts Redis with two replicas, and three nodes of NATS JetStream or etcd. The programs are found on the PATH.

use super::client::{Client, Protocol, Work};
use crate::Outcome;
use crate::login::Login;
use crate::node::{Process, address};
use serde_json::json;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

pub const HOSTS: [u8; 3] = [101, 102, 103];
const REDIS_PORT: u16 = 6379;
const ETCD_PORT: u16 = 2379;
const NATS_PORT: u16 = 4222;
const NATS_CLUSTER_PORT: u16 = 6222;
const ATTEMPTS_MAX: usize = 200;
const ATTEMPT_WITHIN: Duration = Duration::from_secs(2);

/// Tries until the servers have found each other.
async fn eventually(attempt: impl AsyncFn() -> std::io::Result<()>) -> Outcome {
    for _ in 1..ATTEMPTS_MAX {
        if let Ok(Ok(())) = tokio::time::timeout(ATTEMPT_WITHIN, attempt()).await {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(tokio::time::timeout(ATTEMPT_WITHIN, attempt()).await??)
}

/// The files of a server's certificate, its key and the authority.
fn certificates(directory: &Path, host: u8) -> [String; 3] {
    ["certificate", "key", "authority"]
        .map(|name| format!("{}/n{host}/certificates/{name}.pem", directory.display()))
}

/// The first is the master.
pub async fn redis(directory: &Path, login: &Login) -> Outcome<Vec<Process>> {
    let (master, mut servers) = (address(HOSTS[0], REDIS_PORT), Vec::new());
    for host in HOSTS {
        let at = address(host, REDIS_PORT);
        let [certificate, key, authority] = certificates(directory, host);
        let directory = directory.join(format!("redis-{}", at.ip()));
        std::fs::create_dir_all(&directory)?;

        let mut command = Command::new("redis-server");
        command.current_dir(directory).args(["--bind", &at.ip().to_string(), "--protected-mode", "no"]);
        command.args(["--appendonly", "yes", "--save", "", "--repl-diskless-sync-delay", "0"]);
        command.args(["--port", "0", "--tls-port", &REDIS_PORT.to_string(), "--tls-replication", "yes"]);
        command.args([
            "--tls-cert-file",
            &certificate,
            "--tls-key-file",
            &key,
            "--tls-ca-cert-file",
            &authority,
        ]);
        command.args([
            "--tls-auth-clients",
            "no",
            "--requirepass",
            &login.token,
            "--masterauth",
            &login.token,
        ]);
        if at != master {
            command.args(["--replicaof", &master.ip().to_string(), &REDIS_PORT.to_string()]);
        }
        servers.push_mut(Process::other(command, at)?).login = Some(login.clone());
    }

    let entry = [("first".to_owned(), "value".to_owned())];
    eventually(async || {
        Client::log_in(Protocol::Redis, master, Some(login)).await?.round_trip(Work::Put, &entry).await
    })
    .await?;
    Ok(servers)
}

/// With a stream for logs, and one that keeps the last value of each key.
pub async fn nats(directory: &Path, login: &Login) -> Outcome<Vec<Process>> {
    let route = |host| format!("nats://{}", address(host, NATS_CLUSTER_PORT));
    let mut servers = Vec::new();
    for host in HOSTS {
        let (at, name) = (address(host, NATS_PORT), format!("nats-{host}"));
        let mut command = Command::new("nats-server");
        command.args(["--addr", &at.ip().to_string(), "--name", &name, "--jetstream", "--store_dir"]);
        command.arg(directory.join(name)).args(["--cluster_name", "peers", "--cluster", &route(host)]);

        let [certificate, key, authority] = certificates(directory, host);
        let tls = format!("tls {{ cert_file: {certificate:?}, key_file: {key:?}, ca_file: {authority:?} }}");
        let config = directory.join(format!("nats-{host}.conf"));
        std::fs::write(&config, format!("{tls}\ncluster {{ {tls} }}\n"))?;
        command.args(["--auth", &login.token, "--config"]).arg(config);
        command.args(["--routes", &HOSTS.map(route).join(",")]);
        servers.push_mut(Process::other(command, at)?).login = Some(login.clone());
    }

    let first: SocketAddr = address(HOSTS[0], NATS_PORT);
    for (name, kept) in [("chat", -1), ("kv", 1)] {
        let stream = json!({
            "name": name, "subjects": [format!("{name}.>")], "storage": "file", "num_replicas": 3,
            "max_msgs_per_subject": kept, "allow_direct": true,
        });
        let (subject, stream) = (format!("$JS.API.STREAM.CREATE.{name}"), stream.to_string());
        eventually(async || {
            let mut client = Client::log_in(Protocol::Nats, first, Some(login)).await?;
            client.nats([(subject.clone(), &*stream)].into_iter()).await?;
            client.nats([(format!("{name}.first"), "value")].into_iter()).await
        })
        .await?;
    }
    Ok(servers)
}

/// Three members with the default settings, so each put is synced by a majority. With `secured` they use TLS, but
/// ask for no login.
pub async fn etcd(directory: &Path, program: &Path, secured: Option<&Login>) -> Outcome<Vec<Process>> {
    let scheme = if secured.is_some() { "https" } else { "http" };
    let url = |host, port| format!("{scheme}://{}", address(host, port));
    let members = HOSTS.map(|host| format!("{host}={}", url(host, ETCD_PORT + 1))).join(",");
    let mut servers = Vec::new();
    for host in HOSTS {
        let (clients, peers) = (url(host, ETCD_PORT), url(host, ETCD_PORT + 1));
        let mut command = Command::new(program);
        command.current_dir(directory).args(["--name", &host.to_string(), "--initial-cluster", &members]);
        command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
        command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);

        if secured.is_some() {
            let [certificate, key, authority] = certificates(directory, host);
            command.args(["--cert-file", &certificate, "--key-file", &key]);
            command.args(["--peer-cert-file", &certificate, "--peer-key-file", &key]);
            // On loopback, connections come from another address than the one in the certificate.
            command.args([
                "--peer-trusted-ca-file",
                &authority,
                "--experimental-peer-skip-client-san-verification",
            ]);
        }
        servers.push_mut(Process::other(command, address(host, ETCD_PORT))?).login = secured.cloned();
    }

    let entry = [("first".to_owned(), "value".to_owned())];
    for server in &servers {
        eventually(async || {
            Client::log_in(Protocol::Etcd, server.http, secured).await?.round_trip(Work::Put, &entry).await
        })
        .await?;
    }
    Ok(servers)
}
