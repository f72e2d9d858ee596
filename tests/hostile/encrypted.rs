//! Runs the table of invalid requests against a secured node (HTTPS, login required). Also tests incomplete TLS
//! handshakes, cross-origin requests, and operator requests at the wrong address.

use crate::client::{Connection, request};
use crate::server::{TestServer, run, settings, within};
use ringwork::runtime::net::authority::{Authority, Issued};
use ringwork::runtime::net::certificates::{AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE, for_client};
use ringwork::runtime::platform::time::Clock;
use ringwork::settings::Settings;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

fn put(directory: &Path, authority: &Issued, issued: &Issued) {
    std::fs::create_dir_all(directory).unwrap();
    for (name, text) in [
        (AUTHORITY_FILE, &authority.certificate),
        (CERTIFICATE_FILE, &issued.certificate),
        (KEY_FILE, &issued.key),
    ] {
        std::fs::write(directory.join(name), text).unwrap();
        std::fs::set_permissions(directory.join(name), std::fs::Permissions::from_mode(0o600)).unwrap();
    }
}

/// Returns the settings of a secured node and an operator's TLS client configuration for it.
pub(crate) fn closed() -> (Settings, Arc<ClientConfig>, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let now = Duration::from_millis(Clock::system().wall_ms());
    let created = Authority::create("test", now).unwrap();
    let authority = Authority::open(&created.certificate, &created.key).unwrap();
    let mut settings = settings();
    let (node, operator) = (directory.path().join("node"), directory.path().join("operator"));
    put(&node, &created, &authority.for_node(&settings.node.name, &[], now, 1).unwrap());
    put(&operator, &created, &authority.for_operator("tester", now, 1).unwrap());
    settings.security.required = true;
    settings.security.certificates = node;
    (settings, for_client(&operator, []).unwrap(), directory)
}

/// Starts a proxy that forwards plain connections to `node` over TLS with an operator's certificate. Returns the
/// proxy's address.
pub(crate) fn start_tls_proxy(node: SocketAddr, config: Arc<ClientConfig>) -> SocketAddr {
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        run(async move {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            sender.send(listener.local_addr().unwrap()).unwrap();
            while let Ok((mut client, _)) = listener.accept().await {
                let connector = TlsConnector::from(config.clone());
                tokio::spawn(async move {
                    let host = ServerName::try_from("localhost").unwrap();
                    let stream = TcpStream::connect(node).await?;
                    let mut encrypted = connector.connect(host, stream).await?;
                    copy_bidirectional(&mut client, &mut encrypted).await
                });
            }
        });
    });
    receiver.recv().unwrap()
}

#[test]
fn a_closed_node_answers_wrong_requests_over_https_as_an_open_one() {
    run(async {
        let (mut settings, operator, _files) = closed();
        settings.kv.object_bytes_max = "1MiB".parse().unwrap();
        let mut server = TestServer::start(settings);
        server.address = start_tls_proxy(server.address, operator);
        crate::table::check_all(&server).await;
    });
}

#[test]
fn requests_without_a_login_get_401_and_incomplete_handshakes_are_closed() {
    run(async {
        let (mut settings, _, _files) = closed();
        settings.http.head_timeout = "1s".parse().unwrap();
        let server = TestServer::start(settings);
        for target in [
            "/",
            "/metrics",
            "/stats",
            "/admin/status",
            "/%61dmin/status",
            "/chat/users",
            "/buckets?buckets=true",
            "/solr/x/select?q=*:*",
            "/no/such/route",
        ] {
            let answer = Connection::open(server.address).await.get(target).await;
            assert_eq!((answer.status, answer.text("code").as_str()), (401, "login-needed"), "{target}");
        }
        // A truncated handshake, garbage that resembles one, and only the first byte of one.
        for begun in [&b"\x16\x03\x01\x02\x00\x01"[..], &[0x16; 5000], b"\x16"] {
            let mut stream = TcpStream::connect(server.address).await.unwrap();
            stream.write_all(begun).await.unwrap();
            let mut rest = Vec::new();
            let _ = within("it is closed", stream.read_to_end(&mut rest)).await;
            let reply = String::from_utf8_lossy(&rest);
            // The timeout may expire before the node sees the first byte.
            assert!(rest.len() < 100 || reply.starts_with("HTTP/1.1 408"), "an alert at the most: {reply}");
        }
        assert_eq!(Connection::open(server.address).await.get("/ping").await.status, 200);
        assert_eq!(server.panics(), 0);
    });
}

#[test]
fn only_pages_of_allowed_sites_may_read_and_write() {
    run(async {
        let mut settings = settings();
        settings.http.allowed_origins = vec!["https://shop.example".to_owned()];
        let server = TestServer::start(settings);
        for (origin, is_allowed) in
            [("https://shop.example", true), ("https://evil.example", false), ("null", false)]
        {
            let mut client = Connection::open(server.address).await;
            let from = ("origin", origin);
            let wanted =
                [from, ("access-control-request-method", "PUT"), ("access-control-request-headers", "x-a")];
            let preflight = request("OPTIONS", "/buckets/b/keys/k", &wanted, b"");
            let answer = client.exchange(&preflight, false).await.unwrap();
            assert_eq!(answer.status == 204, is_allowed, "{origin}");
            assert_eq!(answer.header("access-control-allow-headers"), is_allowed.then_some("x-a"));
            assert_eq!(
                answer.header("access-control-allow-methods").is_some_and(|all| all.contains("PATCH")),
                is_allowed
            );
            let put = request("PUT", "/buckets/b/keys/k", &[from, ("content-type", "text/plain")], b"v");
            let answer = client.exchange(&put, false).await.unwrap();
            assert_eq!(answer.status == 204, is_allowed, "{origin}: {}", answer.status);
            assert_eq!(answer.header("access-control-allow-origin"), is_allowed.then_some(origin));
            assert_eq!(
                answer.header("access-control-expose-headers").is_some_and(|all| all.ends_with('*')),
                is_allowed
            );
        }
    });
}

#[test]
fn operator_routes_can_have_a_separate_address() {
    run(async {
        let free = ringwork_test_support::address::own_address();
        let mut settings = settings();
        settings.http.operators_address = free.to_string();
        let server = TestServer::start(settings);
        let status = async |address, target: &str| Connection::open(address).await.get(target).await.status;
        for target in ["/admin/members", "/metrics", "/%61dmin/members"] {
            assert_eq!(
                (status(server.address, target).await, status(free, target).await),
                (404, 200),
                "{target}"
            );
        }
        assert_eq!(status(server.address, "/chat/users/ann/messages").await, 200);
        assert_eq!(status(server.address, "/health/ready").await, 200);
    });
}
