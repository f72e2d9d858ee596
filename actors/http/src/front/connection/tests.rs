//! Tests over an in-memory pipe of which client bytes reach the HTTP library, and when.

use super::*;
use futures_util::FutureExt;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

const GET: &[u8] = b"GET /a HTTP/1.1\r\nhost: n\r\n\r\n";

fn pipe() -> (DuplexStream, Connection<DuplexStream>) {
    let (client, node) = duplex(1 << 20);
    (client, Connection::new(node))
}

/// Reads without blocking; `None` if nothing is available.
fn read(connection: &mut Connection<DuplexStream>) -> Option<Vec<u8>> {
    let mut bytes = vec![0; 64 * 1024];
    let read = connection.read(&mut bytes).now_or_never()?.unwrap();
    bytes.truncate(read);
    Some(bytes)
}

#[tokio::test]
async fn a_pipelined_request_waits_for_the_previous_response() {
    let (mut client, mut connection) = pipe();
    client.write_all(&GET.repeat(3)).await.unwrap();
    client.shutdown().await.unwrap();
    assert_eq!(read(&mut connection).as_deref(), Some(GET));
    for _ in 0..2 {
        assert_eq!(read(&mut connection), None, "neither another request nor the end");
        let underway = connection.exchange().begin(None);
        assert_eq!(read(&mut connection), None);
        // Writing the response wakes the reader.
        let mut next = vec![0; GET.len()];
        let both = async { tokio::join!(connection.read_exact(&mut next), async { drop(underway) }).0 };
        tokio::time::timeout(Duration::from_secs(30), both).await.expect("a wake-up").unwrap();
        assert_eq!(next, GET);
    }
    assert_eq!(read(&mut connection).as_deref(), Some(&b""[..]), "the end behind the last request");
}

#[tokio::test]
async fn a_malformed_request_arrives_as_the_placeholder() {
    let (mut client, mut connection) = pipe();
    client.write_all(b"rubbish\r\n\r\n").await.unwrap();
    let shown = String::from_utf8(read(&mut connection).unwrap()).unwrap();
    assert!(shown.starts_with("GET /unreadable HTTP/1.1\r\n"), "{shown}");
    client.write_all(GET).await.unwrap();
    assert_eq!(read(&mut connection).as_deref(), Some(GET), "as the body that nobody reads");
    assert!(connection.exchange().unreadable().is_some() && connection.exchange().unreadable().is_none());
}

#[tokio::test]
async fn requests_that_wait_are_bounded() {
    let (mut client, mut connection) = pipe();
    client.write_all(&GET.repeat((1 << 20) / GET.len())).await.unwrap();
    assert_eq!(read(&mut connection).as_deref(), Some(GET));
    assert_eq!(read(&mut connection), None);
    assert!(
        (HELD_BYTES_MAX..2 * HELD_BYTES_MAX).contains(&connection.buffered.len()),
        "{}",
        connection.buffered.len()
    );
}

#[tokio::test]
async fn accepted_sockets_have_tcp_nodelay() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (stream, _) = listener.accept().await.unwrap();
    assert!(Connection::accepted(stream, None, false, None).await.io.tcp().nodelay().unwrap());
}

#[tokio::test]
async fn unanswered_requests_are_read_before_the_close() {
    let (mut client, mut connection) = pipe();
    client.write_all(&GET.repeat(2)).await.unwrap();
    assert_eq!(read(&mut connection).as_deref(), Some(GET));

    assert!(connection.shutdown().now_or_never().is_none(), "the client may still be sending");
    client.write_all(GET).await.unwrap();
    client.shutdown().await.unwrap();
    connection.shutdown().await.unwrap();
}
