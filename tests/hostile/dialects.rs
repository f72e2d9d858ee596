//! Unusual HTTP from legitimate clients: protocol upgrade offers, pipelining, HTTP/1.0, and characters that are not
//! percent-encoded.

use crate::client::{Connection, request, send};
use crate::server::{TestServer, run, settings};

const OBJECT: &str = "/buckets/dialects/keys/k";

#[test]
fn a_connection_stays_usable_after_an_upgrade_offer() {
    let offers: [&[(&str, &str)]; 4] = [
        // Java's built-in HTTP client.
        &[
            ("Connection", "Upgrade, HTTP2-Settings"),
            ("Upgrade", "h2c"),
            ("HTTP2-Settings", "AAEAAEAAAAIAAAABAAMAAABkAAQBAAAAAAUAAEAA"),
        ],
        // nginx with its usual WebSocket configuration, without and with an upgrade request from the client.
        &[("Connection", "upgrade")],
        &[("Connection", "upgrade"), ("Upgrade", "websocket")],
        &[("Connection", "keep-alive, Upgrade"), ("Upgrade", "h2c, h2c-14")],
    ];
    run(async {
        let server = TestServer::start(settings());
        for offer in offers {
            let mut client = Connection::open(server.address).await;
            let headers = [offer, &[("Content-Type", "text/plain")]].concat();
            for value in ["one", "two", "three"] {
                let put = request("PUT", OBJECT, &headers, value.as_bytes());
                let put = client.exchange(&put, false).await.expect("an answer to a write");
                assert_eq!((put.status, put.header("connection")), (204, None), "{offer:?}");
                let got = client.exchange(&request("GET", OBJECT, offer, b""), false).await.unwrap();
                assert_eq!((got.status, got.body), (200, value.as_bytes().to_vec()), "{offer:?}");
            }
        }
        server.assert_unharmed().await;
    });
}

/// A connection is served directly until its first request that is not for a key.
#[test]
fn answers_are_the_same_with_and_without_the_dispatcher() {
    let requests = [
        request("PUT", OBJECT, &[("Content-Type", "text/plain")], b"value"),
        [request("GET", OBJECT, &[], b""), b"\r\n".to_vec()].concat(),
        request("GET", "/buckets/dialects/keys/none", &[], b""),
        request("GET", &format!("{OBJECT}?r=9"), &[], b""),
        request("DELETE", OBJECT, &[], b""),
        request("GET", "/ping", &[], b""),
    ];
    run(async {
        let server = TestServer::start(settings());
        let (mut direct, mut dispatched) =
            (Connection::open(server.address).await, Connection::open(server.address).await);
        dispatched.get("/ping").await;

        let mut seen = [Vec::new(), Vec::new()];
        for (client, seen) in [&mut direct, &mut dispatched].into_iter().zip(&mut seen) {
            for request in &requests {
                let answer = client.exchange(request, false).await.unwrap();
                assert!(answer.header("date").is_some() && answer.header("connection").is_none());
                seen.push((answer.status, answer.header("content-type").map(str::to_owned), answer.body));
            }
        }
        assert_eq!(seen[0], seen[1]);
        assert_eq!(seen[0].iter().map(|seen| seen.0).collect::<Vec<_>>(), [204, 200, 404, 400, 204, 200]);
    });
}

#[test]
fn pipelined_requests_are_answered_by_their_own_method_and_version() {
    run(async {
        let server = TestServer::start(settings());
        let mut client = Connection::open(server.address).await;
        let put = request("PUT", OBJECT, &[("Content-Type", "text/plain")], b"value");
        let get = request("GET", OBJECT, &[], b"");
        let head = request("HEAD", OBJECT, &[], b"");
        let old = format!("GET {OBJECT} HTTP/1.0\r\nConnection: keep-alive\r\n\r\n").into_bytes();
        let last = request("GET", OBJECT, &[("Connection", "close")], b"");
        let late = request("PUT", OBJECT, &[("Content-Type", "text/plain")], b"too late");
        client
            .write(&[&put, &get, &head, &get, &old, &get, &last, &late].map(|part| &part[..]).concat())
            .await;
        assert_eq!(client.answer().await.unwrap().status, 204);
        for (name, has_body) in
            [("GET", true), ("HEAD", false), ("GET", true), ("HTTP/1.0", true), ("GET", true)]
        {
            let mut answer = client.head().await.expect(name);
            assert_eq!((answer.status, answer.header("content-length")), (200, Some("5")), "{name}");
            let keeps = if name == "HTTP/1.0" { Some("keep-alive") } else { None };
            assert_eq!(answer.header("connection"), keeps, "{name}");
            if has_body {
                answer = client.body(answer).await.unwrap();
                assert_eq!(answer.body, b"value", "{name}");
            }
        }
        let answer = client.answer().await.unwrap();
        assert_eq!((answer.header("connection"), &*answer.body), (Some("close"), &b"value"[..]));
        assert!(client.rest().await.is_empty(), "nothing is answered behind the last");
        let value = Connection::open(server.address).await.get(OBJECT).await.body;
        assert_eq!(value, b"value", "nor done");
    });
}

#[test]
fn an_answer_to_an_old_client_comes_without_chunks_and_ends_with_the_connection() {
    run(async {
        let server = TestServer::start(settings());
        let mut client = Connection::open(server.address).await;
        let put = request("PUT", OBJECT, &[("Content-Type", "text/plain")], b"value");
        assert_eq!(client.exchange(&put, false).await.unwrap().status, 204);
        for keep in ["", "Connection: keep-alive\r\n"] {
            let mut old = Connection::open(server.address).await;
            let list = format!("GET /buckets/dialects/keys?keys=stream HTTP/1.0\r\n{keep}\r\n");
            old.write(list.as_bytes()).await;
            let head = old.head().await.unwrap();
            assert_eq!((head.status, head.header("transfer-encoding")), (200, None));
            assert_ne!(head.header("connection"), Some("keep-alive"));
            assert_eq!(String::from_utf8(old.rest().await).unwrap(), "{\"keys\":[\"k\"]}");
        }
    });
}

#[test]
fn unencoded_utf8_in_the_target_is_accepted() {
    run(async {
        let server = TestServer::start(settings());
        let mut client = Connection::open(server.address).await;
        assert_eq!(client.send("j%C3%BCrgen", "hello").await.status, 201);
        let users = client.get("/chat/users?prefix=jü").await;
        assert_eq!(
            (users.status, users.json()["users"][0].as_str()),
            (200, Some("jürgen")),
            "{}",
            users.json()
        );
        assert_eq!(client.exchange(&send("jürgen", "again"), false).await.unwrap().status, 201);
        assert_eq!(client.get("/chat/users/jürgen/messages").await.texts(), ["hello", "again"]);
    });
}
