//! What users with few permissions can reach on a secured node, and requests that only look like special ones.

use crate::client::{Answer, Connection, request};
use crate::encrypted::{closed, start_tls_proxy};
use crate::protobuf::{self, GET, LOG_IN, is_served};
use crate::server::{TestServer, eventually, run, settings, within};
use actix_web::{HttpResponse, web};
use base64::Engine;
use ringwork::modules::{Module, Modules};
use ringwork::settings::Settings;
use rustls::ClientConfig;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use tempfile::TempDir;
use tokio::net::TcpStream;

/// Routes below `/health`, one of which keeps its connection as a WebSocket does.
fn modules() -> Modules {
    let echo = async |payload: web::Payload| {
        HttpResponse::SwitchingProtocols().upgrade("websocket").streaming(payload)
    };
    Modules::default().add(Module::of_items::<Health>().routes(move |app| {
        app.route("/health/socket", web::get().to(echo));
        app.route("/health/{user}", web::get().to(async || "private"));
    }))
}

#[derive(Clone, PartialEq, Debug, ringwork::prelude::Item)]
struct Patient {
    #[item(key)]
    name: String,
    visits: ringwork::prelude::Counter,
}

struct Health;

impl ringwork::prelude::ItemModule for Health {
    const SERVICE: &'static str = "health";
    type Item = Patient;
}

struct Secured {
    server: TestServer,
    /// Requests to this address have the operator's certificate.
    for_operator: SocketAddr,
    files: TempDir,
}

async fn ask(address: SocketAddr, headers: &[(&str, &str)], line: &str, body: Value) -> Answer {
    let (method, target) = line.split_once(' ').unwrap();
    let headers = [headers, &[("content-type", "application/json")]].concat();
    let body = if body.is_null() { String::new() } else { body.to_string() };
    Connection::open(address)
        .await
        .exchange(&request(method, target, &headers, body.as_bytes()), false)
        .await
        .unwrap()
}

fn basic(login: &str) -> String {
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(login))
}

impl Secured {
    fn start() -> Self {
        Self::start_with(closed())
    }

    fn start_with((settings, operator, files): (Settings, Arc<ClientConfig>, TempDir)) -> Self {
        let server = TestServer::start_hosting(settings, modules);
        Self { for_operator: start_tls_proxy(server.address, operator), server, files }
    }

    async fn operate(&self, line: &str, body: Value) -> Answer {
        let answer = ask(self.for_operator, &[], line, body).await;
        assert!(answer.status < 300, "{line}: {answer:?}");
        answer
    }

    /// Adds the user bob, and returns a login with a token.
    async fn add_user(&self, permission: &str, on: &str) -> String {
        self.operate("PUT /admin/users/bob", json!({ "roles": [] })).await;
        self.operate("POST /admin/users/bob/grant", json!({ "permissions": [permission], "on": on })).await;
        self.operate("POST /admin/users/bob/password", json!({ "password": "correct horse" })).await;
        format!(
            "Bearer {}",
            self.operate("POST /admin/users/bob/tokens", json!({ "name": "app" })).await.text("token")
        )
    }

    async fn ask_as(&self, login: &str, line: &str, body: Value) -> Answer {
        ask(self.server.address, &[("authorization", login)], line, body).await
    }

    async fn status(&self, login: &str, target: &str) -> u16 {
        self.ask_as(login, &format!("GET {target}"), Value::Null).await.status
    }
}

#[test]
fn module_named_health_needs_login() {
    run(async {
        let node = Secured::start();
        for (target, status) in [("/health/ann", 401), ("/health/live/x", 401), ("/health/live", 200)] {
            assert_eq!(
                Connection::open(node.server.address).await.get(target).await.status,
                status,
                "{target}"
            );
        }
        assert_eq!(node.status(&node.add_user("health.read", "any").await, "/health/ann").await, 200);
    });
}

async fn open_socket(address: SocketAddr, headers: &str) -> Connection {
    let mut socket = Connection::open(address).await;
    let head = format!(
        "GET /health/socket HTTP/1.1\r\nhost: n\r\nupgrade: websocket\r\nconnection: upgrade\r\n\
         sec-websocket-key: x\r\n{headers}\r\n"
    );
    socket.write(head.as_bytes()).await;
    assert_eq!(socket.head().await.unwrap().status, 101);
    socket
}

#[test]
fn websocket_ends_with_its_user() {
    run(async {
        let node = Secured::start();
        let login = format!("authorization: {}\r\n", node.add_user("health.read", "any").await);
        let mut socket = open_socket(node.server.address, &login).await;

        node.operate("DELETE /admin/users/bob", Value::Null).await;
        within("the socket is closed", socket.rest()).await;
    });
}

#[test]
fn revocation_reaches_open_connections() {
    run(async {
        let node = Secured::start();
        let mut socket = open_socket(node.for_operator, "").await;
        let mut open = Connection::open(node.for_operator).await;
        assert_eq!(open.get("/admin/users").await.status, 200);

        let certificate =
            std::fs::read_to_string(node.files.path().join("operator/certificate.pem")).unwrap();
        node.operate("POST /admin/revocations", json!({ "certificate": certificate })).await;
        assert_eq!(open.get("/admin/users").await.status, 401);
        within("the socket is closed", socket.rest()).await;
    });
}

#[test]
fn users_change_only_their_own_password() {
    run(async {
        let node = Secured::start();
        let (token, old) = (node.add_user("kv.get", "any").await, basic("bob:correct horse"));
        node.operate("PUT /admin/users/ann", json!({ "roles": ["admin"] })).await;

        for (login, user, status) in
            [(&old, "ann", 403), (&token, "bob", 403), (&old, "bob", 200), (&old, "bob", 401)]
        {
            let line = format!("POST /admin/users/{user}/password");
            assert_eq!(
                node.ask_as(login, &line, json!({ "password": "battery staple" })).await.status,
                status
            );
        }
        assert_eq!(node.status(&basic("bob:battery staple"), "/").await, 200);
    });
}

#[test]
fn tokens_expire() {
    run(async {
        let node = Secured::start();
        node.add_user("kv.get", "any").await;
        let token = async |time: &str| {
            let body = json!({ "name": format!("for{time}"), "expires_in": time });
            format!("Bearer {}", node.operate("POST /admin/users/bob/tokens", body).await.text("token"))
        };

        let (brief, long) = (token("1s").await, token("90d").await);
        eventually("it expires", async || node.status(&brief, "/").await == 401).await;
        assert_eq!(node.status(&long, "/").await, 200);
    });
}

#[test]
fn protobuf_login_ends_with_its_token() {
    run(async {
        let (mut settings, operator, files) = closed();
        let address = protobuf::enable(&mut settings);
        let node = Secured::start_with((settings, operator, files));
        let logged_in = async |token: &str| {
            let mut stream = TcpStream::connect(address).await.unwrap();
            assert!(is_served(&mut stream, LOG_IN, ["bob", token]).await);
            stream
        };

        let header = node.add_user("kv.get", "default/fruit").await;
        let mut lasting = logged_in(header.trim_start_matches("Bearer ")).await;
        assert!(is_served(&mut lasting, GET, ["fruit", "k"]).await);
        assert!(!is_served(&mut lasting, GET, ["other", "k"]).await);

        let body = json!({ "name": "brief", "expires_in": "5s" });
        let mut brief =
            logged_in(&node.operate("POST /admin/users/bob/tokens", body).await.text("token")).await;
        eventually("it expires", async || !is_served(&mut brief, GET, ["fruit", "k"]).await).await;

        assert!(is_served(&mut lasting, GET, ["fruit", "k"]).await);
        node.operate("DELETE /admin/users/bob/tokens/app", Value::Null).await;
        assert!(!is_served(&mut lasting, GET, ["fruit", "k"]).await);
    });
}

#[test]
fn clients_behind_trusted_proxy_are_counted_apart() {
    run(async {
        let node = Secured::start();
        node.add_user("kv.get", "any").await;
        node.operate("PUT /admin/settings/security.trusted_proxies", json!({ "value": "127.0.0.0/8" })).await;
        let status = async |password: &str, from| {
            let headers = [("authorization", &*basic(&format!("bob:{password}"))), ("x-forwarded-for", from)];
            ask(node.server.address, &headers, "GET /", Value::Null).await.status
        };

        for guess in 0..10 {
            assert_eq!(status(&guess.to_string(), "192.0.2.1").await, 401);
        }
        assert_eq!(status("correct horse", "192.0.2.1").await, 429);
        assert_eq!(status("correct horse", "192.0.2.2").await, 200);
    });
}

#[test]
fn grant_on_bucket_stays_within_it() {
    run(async {
        let node = Secured::start();
        let bob = node.add_user("kv.*", "default/fruit").await;
        let stats = node.ask_as(&bob, "GET /stats", Value::Null).await.json();
        assert!(stats["riak_kv_version"].is_string() && stats["ring_members"].is_null(), "{stats}");

        node.operate("PUT /search/index/chat", json!({ "timeout": 0 })).await;
        let props = json!({ "props": { "search_index": "chat" } });
        assert_eq!(node.ask_as(&bob, "PUT /buckets/fruit/props", props.clone()).await.status, 403);

        // Even objects that an operator has let into the index are not messages.
        node.operate("PUT /buckets/fruit/props", props).await;
        node.ask_as(&bob, "PUT /buckets/fruit/keys/k", json!({ "message": "hello", "user_s": "eve" })).await;
        eventually("it is indexed", async || {
            let found = ask(node.for_operator, &[], "GET /solr/chat/select?q=user_s:eve", Value::Null).await;
            found.json()["response"]["numFound"] == 1
        })
        .await;
        assert_eq!(node.operate("GET /chat/search?q=hello", Value::Null).await.json()["messages"], json!([]));
    });
}

#[test]
fn grants_hold_for_each_entry_of_a_batch() {
    let operation = |op, bucket| json!({ "op": op, "bucket": bucket, "key": "k" });
    let operations = [operation("get", "fruit"), operation("get", "other"), operation("delete", "fruit")];
    let messages = ["ann", "eve", "ann/x"].map(|user| json!({ "user": user, "text": "hello" }));
    for (permission, on, line, body, first) in [
        ("kv.get", "default/fruit", "POST /kv/batch", json!({ "operations": operations }), 404),
        ("chat.send", "ann", "POST /chat/messages", json!({ "messages": messages }), 201),
    ] {
        run(async {
            let node = Secured::start();
            let bob = node.add_user(permission, on).await;
            assert_eq!(node.ask_as("Basic Ym9iOng=", line, body.clone()).await.status, 401);

            let outcomes = node.ask_as(&bob, line, body).await.json();
            let statuses = [0, 1, 2].map(|position| outcomes["results"][position]["status"].clone());
            assert_eq!(statuses, [first, 403, 403], "{outcomes}");
        });
    }
}

#[test]
fn only_the_last_answer_of_a_pipeline_closes() {
    run(async {
        let node = Secured::start();
        let bob = node.add_user("kv.get", "default/fruit").await;
        let get =
            |bucket| request("GET", &format!("/buckets/{bucket}/keys/k"), &[("authorization", &bob)], b"");
        let mut client = Connection::open(node.server.address).await;
        client.write(&[get("other"), get("fruit"), get("fruit")].concat()).await;

        for expected in [(403, None), (404, None), (404, Some("close"))] {
            let answer = client.answer().await.unwrap();
            assert_eq!((answer.status, answer.header("connection")), expected);
        }
    });
}

#[test]
fn a_stored_page_is_sandboxed_on_each_path() {
    run(async {
        let node = Secured::start();
        let bob = node.add_user("kv.get", "default/pages").await;
        let stored = ask(node.for_operator, &[], "PUT /buckets/pages/keys/k", json!("<script>")).await;
        assert_eq!(stored.status, 204);

        // The router checks a new login. Then single and pipelined requests take the fast path.
        let get = request("GET", "/buckets/pages/keys/k", &[("authorization", &bob)], b"");
        for count in [1, 1, 3] {
            let mut client = Connection::open(node.server.address).await;
            client.write(&get.repeat(count)).await;
            for _ in 0..count {
                let answer = client.answer().await.unwrap();
                let policy = answer.header("content-security-policy").unwrap_or_default();
                assert!(
                    answer.status == 200 && policy.starts_with("sandbox"),
                    "{} {policy:?}",
                    answer.status
                );
            }
        }
    });
}

#[test]
fn the_search_hook_needs_a_grant_on_the_index() {
    run(async {
        let node = Secured::start();
        let bob = node.add_user("kv.set_bucket", "default/fruit").await;
        let headers = [("authorization", bob.as_str()), ("content-type", "application/json")];
        for (hooks, status) in
            [(json!([]), 204), (json!([{ "mod": "riak_search_kv_hook", "fun": "precommit" }]), 403)]
        {
            let props = json!({ "props": { "precommit": hooks } }).to_string();
            let put = request("PUT", "/buckets/fruit/props", &headers, props.as_bytes());
            let answer = Connection::open(node.server.address).await.exchange(&put, false).await;
            assert_eq!(answer.unwrap().status, status);
        }
    });
}

#[test]
fn grant_on_index_changes_no_shared_schema() {
    run(async {
        let node = Secured::start();
        let bob = node.add_user("search.*", "mine").await;
        let schema = node.operate("GET /search/schema/_yz_default", Value::Null).await.body;
        let put = async || {
            let put = request("PUT", "/search/schema/mine", &[("authorization", &bob)], &schema);
            Connection::open(node.server.address).await.exchange(&put, false).await.unwrap().status
        };
        assert_eq!(put().await, 204);

        node.operate("PUT /search/index/payroll", json!({ "schema": "mine", "timeout": 0 })).await;
        assert_eq!(put().await, 403);
    });
}

fn head_of_put(target: &str, length: u64) -> String {
    format!(
        "PUT {target} HTTP/1.1\r\nhost: n\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n"
    )
}

#[test]
fn key_named_stream_is_refused_like_others() {
    run(async {
        let mut settings = settings();
        settings.http.requests_in_flight_max = 1;
        let server = TestServer::start(settings);

        let mut unfinished = Vec::new();
        eventually("the node is overloaded", async || {
            let mut put = Connection::open(server.address).await;
            put.write(head_of_put("/buckets/b/keys/k", 5).as_bytes()).await;
            unfinished.push(put);

            let events = [("accept", "text/event-stream")];
            let status = ask(server.address, &events, "GET /buckets/b/keys/stream", Value::Null).await.status;
            assert_ne!(status, 200);
            status == 503
        })
        .await;

        // A browser follows any route of a module again only after 200.
        let browser = [("accept", "text/event-stream"), ("cache-control", "no-cache")];
        crate::stream::assert_retry_later(
            &ask(server.address, &browser, "GET /auctions/lamp", Value::Null).await,
        );
    });
}

#[test]
fn announced_length_is_refused_at_once() {
    run(async {
        let server = TestServer::start(settings());
        for target in ["/buckets/b/keys/k", "/buckets/b/props", "/admin/users/ann", "/search/schema/s"] {
            let mut client = Connection::open(server.address).await;
            client.write(head_of_put(target, 1 << 40).as_bytes()).await;
            assert_eq!(client.answer().await.unwrap().status, 413, "{target}");
        }
    });
}
