//! Tests of the HTTP client with valid, malformed and hostile responses.

use super::*;
use proptest::prelude::*;
use ringwork_test_support::fake_node::FakeNode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Starts a server that sends the same bytes on every connection and closes it. With `None` it accepts but never
/// responds.
async fn canned(answer: Option<Vec<u8>>) -> NodeClient {
    NodeClient::new(&canned_url(answer).await).unwrap()
}

async fn canned_url(answer: Option<Vec<u8>>) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    actix_rt::spawn(async move {
        let mut silent = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            match &answer {
                Some(answer) => {
                    let _ = stream.read(&mut [0; 4096]).await;
                    let _ = stream.write_all(answer).await;
                }
                None => silent.push(stream),
            }
        }
    });
    url
}

fn unused_url() -> String {
    // Bind a port and release it, so that nothing listens there during the test.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    format!("http://{}", listener.local_addr().unwrap())
}

#[test]
fn urls_of_nodes_are_understood() {
    for (url, host, port) in [
        ("http://127.0.0.1:8098", "127.0.0.1", 8098),
        ("http://node1.example:1/", "node1.example", 1),
        ("http://[::1]:8098", "::1", 8098),
        ("http://node1", "node1", 80),
        ("https://node1", "node1", 443),
        ("https://10.0.0.1:8098", "10.0.0.1", 8098),
    ] {
        assert_eq!(NodeUrl::parse(url).unwrap(), NodeUrl { host: host.to_owned(), port }, "{url}");
    }
    assert_eq!(NodeUrl::parse("http://[::1]:8098").unwrap().authority(), "[::1]:8098");
    assert!(NodeUrl::parse("http://[::1]:8098").unwrap().is_loopback());
    assert!(NodeUrl::parse("http://127.8.0.1:8098").unwrap().is_loopback());
    assert!(!NodeUrl::parse("http://10.0.0.1:8098").unwrap().is_loopback());
}

#[test]
fn an_invalid_url_is_a_usage_error_that_shows_the_format() {
    for (url, expected) in [
        ("127.0.0.1:8098", "http://127.0.0.1:8098"),
        ("localhost", "http://localhost"),
        ("ftp://node1", "begin with http://"),
        ("http://user:secret@node1", "RINGWORK_LOGIN"),
        ("http://node1:8098/chat", "only host and port"),
        ("http://node1:8098/?a=b", "only host and port"),
        ("http://node1:99999", "port"),
        ("http://node1:0", "port"),
        ("http://node1:", "port"),
        ("http://", "http://127.0.0.1:8098"),
        ("", "http://127.0.0.1:8098"),
        ("http://a b", "http://127.0.0.1:8098"),
        ("\u{1b}[2J", r"\u{1b}[2J"),
    ] {
        let error = NodeUrl::parse(url).unwrap_err();
        assert_eq!(error.exit_code(), 2, "{url}");
        assert!(error.to_string().contains(expected), "{url}: {error}");
    }
}

#[test]
fn everything_but_the_unreserved_is_encoded() {
    assert_eq!(percent_encode("Az09-._~"), "Az09-._~");
    assert_eq!(percent_encode("a/b?c#d%e f+ä"), "a%2Fb%3Fc%23d%25e%20f%2B%C3%A4");
    assert_eq!(
        (percent_encode("."), percent_encode(".."), percent_encode("...")),
        ("%2E".into(), "%2E%2E".into(), "...".into())
    );
    assert_eq!(query_string(&[]), "");
    assert_eq!(query_string(&[("after", "a b".into()), ("limit", "2".into())]), "?after=a%20b&limit=2");
}

#[test]
fn control_characters_are_escaped() {
    assert_eq!(printable("plain, grün, 日本"), "plain, grün, 日本");
    assert_eq!(printable("a\u{1b}[2Jb\nc\td\r\u{7f}\u{9b}31m\0"), r"a\u{1b}[2Jb\nc\td\r\u{7f}\u{9b}31m\u{0}");
    assert_eq!(printable("\u{202e}txt.exe\u{2066}"), r"\u{202e}txt.exe\u{2066}");
}

#[test]
fn json_lines_escape_what_json_itself_lets_through() {
    let value = serde_json::json!({"text": "a\u{1b}\u{9b}\u{7f}\u{202e}\nä"});
    let line = json_line(&value);
    assert_eq!(line, r#"{"text":"a\u001b\u009b\u007f\u202e\nä"}"#);
    assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), value);
}

#[test]
fn exit_codes_tell_refusals_from_wrong_usage_and_a_closed_pipe_is_no_failure() {
    let mut said = Vec::new();
    assert_eq!(conclude(Ok(()), &mut said), 0);
    assert_eq!(conclude(Err(CliError::writing(io::ErrorKind::BrokenPipe.into())), &mut said), 0);
    assert!(said.is_empty());
    assert_eq!(conclude(Err(CliError::writing(io::ErrorKind::StorageFull.into())), &mut said), 1);
    assert_eq!(conclude(Err(CliError::Usage("no".to_owned())), &mut said), 2);
    assert!(String::from_utf8(said).unwrap().ends_with("error: no\n"));
}

#[actix_rt::test]
async fn a_refused_connection_suggests_starting_the_node() {
    let url = unused_url();
    let error = NodeClient::new(&url).unwrap().get("/ping").await.unwrap_err().to_string();
    assert!(error.contains(&format!("cannot reach {url}: connection refused")), "{error}");
    assert!(error.contains("`ringwork start`"), "{error}");
}

#[actix_rt::test]
async fn an_unknown_host_suggests_checking_the_url() {
    let client = NodeClient::new("http://no-such-host.invalid:8098").unwrap();
    let error = client.get("/ping").await.unwrap_err().to_string();
    assert!(
        error.contains("cannot reach http://no-such-host.invalid:8098") && error.contains("--node"),
        "{error}"
    );
}

#[actix_rt::test]
async fn a_refusal_becomes_one_line_with_its_code() {
    let node = FakeNode::start().await;
    let client = NodeClient::new(&node.url).unwrap();
    node.refuse(503, "too_few_nodes", "pw=3 cannot be met:\n2 primaries\u{1b}[2J are up");
    let error = client.post("/x", None).await.unwrap_err();
    let said = error.to_string();
    assert!(
        matches!(&error, CliError::Refused { status: 503, code: Some(code), .. } if code == "too_few_nodes")
    );
    assert!(said.contains(
        r"(503 too_few_nodes): pw=3 cannot be met:\n2 primaries\u{1b}[2J are up; nothing was written"
    ));
    assert!(!said.contains('\n') && !said.contains('\u{1b}'), "{said}");
    node.refuse(504, "timeout", "two of three answered");
    let said = client.post("/x", None).await.unwrap_err().to_string();
    assert!(said.contains("may still take effect"), "{said}");
    node.refuse(503, "overload", "busy");
    let said = client.get("/x").await.unwrap_err().to_string();
    assert!(!said.contains("written") && said.contains("try again"), "{said}");
}

#[actix_rt::test]
async fn an_unexpected_response_suggests_a_wrong_server() {
    let node = FakeNode::start().await;
    let error = NodeClient::new(&node.url).unwrap().get("/nothing/here").await.unwrap_err().to_string();
    assert!(error.contains("404") && error.contains("is this a ringwork node?"), "{error}");
    let error = NodeClient::new(&node.url).unwrap().get("/ping").await.unwrap_err().to_string();
    assert!(error.contains("invalid JSON"), "{error}");
}

#[actix_rt::test]
async fn hostile_responses_give_a_short_error() {
    let head = "HTTP/1.1 200 OK\r\n";
    let endless = format!("{head}x: {}\r\n\r\n", "x".repeat(1 << 20));
    for answer in [
        b"".to_vec(),
        b"SSH-2.0-OpenSSH_9.6\r\n".to_vec(),
        vec![0xff; 100_000],
        endless.into_bytes(),
        format!("{head}content-length: 10\r\n\r\nshort").into_bytes(),
        format!("{head}transfer-encoding: chunked\r\n\r\nzz\r\n").into_bytes(),
        format!("{head}content-length: 99999999999999999999\r\n\r\n").into_bytes(),
    ] {
        let shown = String::from_utf8_lossy(&answer[..answer.len().min(60)]).into_owned();
        let client = canned(Some(answer)).await.with_answer_timeout(Duration::from_secs(5));
        let error = client.get("/ping").await.unwrap_err();
        assert_eq!(error.exit_code(), 1, "{shown}");
        assert!(error.to_string().chars().count() < 700, "{error}");
    }
}

#[actix_rt::test]
async fn an_answer_that_breaks_off_is_an_error() {
    for rest in [
        "content-length: 10\r\n\r\nhalf",
        "x-ringwork-length: 10\r\ntransfer-encoding: chunked\r\n\r\n4\r\nhalf\r\n",
        "x-ringwork-length: 10\r\nconnection: close\r\n\r\nhalf",
    ] {
        let client = canned(Some(format!("HTTP/1.1 200 OK\r\n{rest}").into_bytes())).await;
        let error = client.request_with(Method::POST, "/page", &[], None).await.map(drop).unwrap_err();
        assert!(matches!(&error, CliError::Failed(why) if why.contains(" of 10 bytes")), "{error}");
    }
}

#[actix_rt::test]
async fn the_client_of_effects_reports_a_body_that_breaks_off() {
    let read = async |method: Method, rest: &str| {
        let url = canned_url(Some(format!("HTTP/1.1 200 OK\r\n{rest}").into_bytes())).await;
        crate::command::outgoing::http_client().request(method, url).send().await.unwrap().body().await
    };

    let cut = read(Method::GET, "content-length: 10\r\n\r\nhalf").await;
    assert!(matches!(cut, Err(awc::error::PayloadError::Incomplete(_))), "{cut:?}");

    assert_eq!(read(Method::GET, "content-length: 5\r\n\r\nwhole").await.unwrap(), "whole");
    assert_eq!(read(Method::HEAD, "content-length: 5\r\n\r\n").await.unwrap(), "");
}

#[actix_rt::test]
async fn an_answer_larger_than_the_limit_is_given_up() {
    let body = vec![b' '; ANSWER_BYTES_MAX + 1];
    let mut answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", body.len()).into_bytes();
    answer.extend_from_slice(&body);
    let error = canned(Some(answer)).await.get("/ping").await.unwrap_err().to_string();
    assert!(error.contains("more than 64 MiB"), "{error}");
}

#[actix_rt::test]
async fn requests_to_a_silent_node_time_out() {
    let client = canned(None).await.with_answer_timeout(Duration::from_millis(100));
    let error = client.get("/ping").await.unwrap_err().to_string();
    assert!(error.contains("within 0.1 s"), "{error}");
    let error = client.post("/x", None).await.unwrap_err().to_string();
    assert!(error.contains("may still take effect"), "{error}");
    let Err(error) = client.open_stream("/x", &[]).await else { panic!("a stream of a silent node") };
    assert!(error.to_string().contains("did not begin"), "{error}");
}

#[actix_rt::test]
async fn a_node_is_reached_by_its_ipv6_address() {
    let Ok(listener) = tokio::net::TcpListener::bind("[::1]:0").await else {
        return ringwork_test_support::skip("this machine has no IPv6");
    };
    let url = format!("http://{}", listener.local_addr().unwrap());
    actix_rt::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let _ = stream.read(&mut [0; 4096]).await;
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\ntrue").await;
    });
    assert_eq!(NodeClient::new(&url).unwrap().get("/x").await.unwrap(), Value::Bool(true));
}

proptest! {
    #[test]
    fn encoded_text_decodes_to_itself(text in "\\PC*") {
        let encoded = percent_encode(&text);
        let mut bytes = Vec::new();
        let mut rest = encoded.as_bytes();
        while let Some((first, tail)) = rest.split_first() {
            if *first == b'%' {
                bytes.push(u8::from_str_radix(std::str::from_utf8(&tail[..2]).unwrap(), 16).unwrap());
                rest = &tail[2..];
            } else {
                prop_assert!(first.is_ascii_alphanumeric() || b"-._~".contains(first));
                bytes.push(*first);
                rest = tail;
            }
        }
        prop_assert_eq!(String::from_utf8(bytes).unwrap(), text);
    }

    #[test]
    fn printable_text_has_no_control_characters(text in any::<String>()) {
        prop_assert!(!printable(&text).contains(char::is_control));
        let line = json_line(&Value::from(text.as_str()));
        prop_assert!(!line.contains(char::is_control));
        prop_assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), Value::from(text));
    }

    #[test]
    fn url_parsing_never_panics(text in any::<String>()) {
        let _ = NodeUrl::parse(&text);
        let _ = NodeUrl::parse(&format!("http://{text}"));
    }
}
