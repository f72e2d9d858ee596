//! Pipelined reads of large objects must not take the memory that all connections share for their answers.

use crate::client::{Connection, request};
use crate::protobuf;
use crate::server::{TestServer, run, settings};
use ringwork::settings::Settings;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

const GROUP: usize = 32;
const LARGE_BYTES: usize = 2_000_000;
/// The backlog of one connection, the answer that exceeds it, and the one that is being sent.
const HELD_BYTES_MAX: usize = 4 * 1024 * 1024 + 2 * LARGE_BYTES;

/// The keys of several groups with the sizes of their values. Small answers let the groups grow to their full size.
fn groups() -> impl Iterator<Item = (&'static str, usize)> {
    std::iter::repeat_n(("small", 1), 5).chain([("large", LARGE_BYTES)])
}

async fn server_with_objects(settings: Settings) -> TestServer {
    let server = TestServer::start(settings);
    for (key, bytes) in groups() {
        let put = request(
            "PUT",
            &format!("/buckets/b/keys/{key}"),
            &[("Content-Type", "text/plain")],
            &vec![b'x'; bytes],
        );
        assert_eq!(Connection::open(server.address).await.exchange(&put, false).await.unwrap().status, 204);
    }
    server
}

async fn assert_little_is_held(server: &TestServer) {
    let metrics =
        String::from_utf8(Connection::open(server.address).await.get("/metrics").await.body).unwrap();
    let held = metrics.lines().find_map(|line| line.strip_prefix("ringwork_http_answer_bytes ")).unwrap();
    assert!(held.parse::<usize>().unwrap() <= HELD_BYTES_MAX, "one connection holds {held} bytes");
}

#[test]
fn large_answers_over_http_wait_for_their_turn() {
    run(async {
        let server = server_with_objects(settings()).await;

        // The fast path, the router, and the router behind the HTTP library.
        let origin = [("Origin", "https://shop.example")];
        for (first, headers) in
            [("/buckets/b/keys/small", &[][..]), ("/buckets/b/keys/small", &origin), ("/ping", &[])]
        {
            let mut client = Connection::open(server.address).await;
            assert_eq!(client.get(first).await.status, 200);

            for (key, bytes) in groups() {
                client
                    .write(&request("GET", &format!("/buckets/b/keys/{key}"), headers, b"").repeat(GROUP))
                    .await;
                for _ in 0..GROUP {
                    let answer = client.answer().await.unwrap();
                    assert_eq!((answer.status, answer.body.len()), (200, bytes));
                    if bytes == LARGE_BYTES {
                        assert_little_is_held(&server).await;
                    }
                }
            }
        }
    });
}

#[test]
fn a_repeated_read_does_not_see_a_later_write() {
    run(async {
        for headers in [&[][..], &[("Origin", "https://shop.example")]] {
            let server = server_with_objects(settings()).await;
            let mut client = Connection::open(server.address).await;
            let text = [("Content-Type", "text/plain")];

            for (key, bytes) in groups() {
                let target = format!("/buckets/b/keys/{key}");
                let gets = request("GET", &target, headers, b"").repeat(GROUP - 1);
                client.write(&[gets, request("PUT", &target, &text, b"y")].concat()).await;

                for _ in 1..GROUP {
                    assert_eq!(client.answer().await.unwrap().body.len(), bytes);
                    if bytes == LARGE_BYTES {
                        assert_little_is_held(&server).await;
                    }
                }
                assert_eq!(client.answer().await.unwrap().status, 204);
            }
        }
    });
}

#[test]
fn large_answers_over_protobuf_wait_for_their_turn() {
    run(async {
        let mut settings = settings();
        let address = protobuf::enable(&mut settings);
        let server = server_with_objects(settings).await;

        let mut client = TcpStream::connect(address).await.unwrap();
        for (key, bytes) in groups() {
            client.write_all(&protobuf::frame(protobuf::GET, ["b", key]).repeat(GROUP)).await.unwrap();
            for _ in 0..GROUP {
                let answer = protobuf::answer(&mut client).await;
                assert!(answer[0] == protobuf::GET + 1 && answer.len() > bytes);
                if bytes == LARGE_BYTES {
                    assert_little_is_held(&server).await;
                }
            }
        }
    });
}
