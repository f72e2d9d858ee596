//! Server-sent event streams deliver each message exactly once, for any text and to slow readers, until the node stops.

use crate::client::{Answer, Connection, request};
use crate::server::{TestServer, eventually, run, settings, within};
use ringwork::runtime::node::NodeLimits;
use ringwork::settings::{Override, Settings, Sources};
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use tokio::task::JoinSet;

/// An event stream, parsed more strictly than by a browser.
struct Events {
    connection: Connection,
    text: String,
    /// The start position that the stream announced.
    begins: Option<String>,
}

struct Event {
    id: String,
    message: Value,
}

impl Event {
    fn text(&self) -> &str {
        self.message["text"].as_str().expect("a text")
    }
}

impl Events {
    /// Opens a stream and waits for the response head.
    async fn open(address: SocketAddr, user: &str, last: Option<&str>) -> Self {
        let mut connection = Connection::open(address).await;
        let headers: Vec<_> = last.iter().map(|last| ("Last-Event-ID", *last)).collect();
        connection.write(&request("GET", &format!("/chat/users/{user}/stream"), &headers, b"")).await;
        let head = within("a stream's head", connection.head()).await.expect("a head");
        assert_eq!((head.status, head.header("content-type")), (200, Some("text/event-stream")));
        assert_eq!(head.header("x-accel-buffering"), Some("no"));
        Self { connection, text: String::new(), begins: None }
    }

    /// Returns the next event, or `None` if the stream ends cleanly.
    async fn next(&mut self) -> Option<Event> {
        within("an event", self.next_whenever()).await
    }

    async fn next_whenever(&mut self) -> Option<Event> {
        loop {
            while let Some(end) = self.text.find("\n\n") {
                let block: String = self.text.drain(..end + 2).collect();
                // A later one follows a late message.
                if let Some(position) = greeting(block.trim_end_matches('\n')) {
                    self.begins.get_or_insert(position);
                    continue;
                }
                if let Some(event) = parse(block.trim_end_matches('\n')) {
                    return Some(event);
                }
            }
            let chunk = self.connection.chunk().await.expect("the stream is whole")?;
            self.text.push_str(std::str::from_utf8(&chunk).expect("each chunk is whole events"));
        }
    }

    /// Reads events up to and including the first one with this text.
    async fn through(&mut self, text: &str) -> Vec<Event> {
        let mut events = Vec::new();
        loop {
            events.push(self.next().await.expect("the stream goes on"));
            if events.last().is_some_and(|last| last.text() == text) {
                return events;
            }
        }
    }
}

/// Parses the start position of a stream. It is sent as an id without data, so it is not an event.
fn greeting(block: &str) -> Option<String> {
    let id = block.strip_prefix("id: ").filter(|id| !id.contains('\n'))?;
    Some(id.to_owned())
}

/// Parses an event of one id line and one data line. Returns `None` for a comment.
fn parse(block: &str) -> Option<Event> {
    if block.starts_with(':') {
        assert!(!block.contains('\n'), "a comment is one line: {block:?}");
        return None;
    }
    let lines: Vec<_> = block.split(['\r', '\n']).collect();
    let [id, data] = lines[..] else { panic!("an event of {} lines: {block:?}", lines.len()) };
    let id = id.strip_prefix("id: ").expect("an id").to_owned();
    let data = data.strip_prefix("data: ").expect("data");
    let message: Value = serde_json::from_str(data).expect("JSON in one line");
    assert_eq!(message["id"], id);
    Some(Event { id, message })
}

fn texts(events: &[Event]) -> Vec<&str> {
    events.iter().map(Event::text).collect()
}

#[test]
fn a_stream_shows_each_message_once_while_sends_go_on() {
    const SENDERS: usize = 8;
    const MESSAGES: usize = 50;
    run(async {
        let server = TestServer::start(settings());
        let address = server.address;
        let mut streams = Vec::new();
        for _ in 0..3 {
            streams.push(Events::open(address, "lively", None).await);
        }
        let mut senders = JoinSet::new();
        for sender in 0..SENDERS {
            senders.spawn(async move {
                let mut client = Connection::open(address).await;
                let mut ids = Vec::new();
                for number in 0..MESSAGES {
                    let sent = client.send("lively", &format!("{sender}/{number}")).await;
                    assert_eq!(sent.status, 201);
                    ids.push(sent.text("id"));
                    let elsewhere = client.send("neighbour", "not for you").await;
                    assert_eq!(elsewhere.status, 201);
                }
                ids
            });
        }
        let mut ids = BTreeSet::new();
        while let Some(sent) = senders.join_next().await {
            ids.extend(sent.unwrap());
        }
        assert_eq!(ids.len(), SENDERS * MESSAGES);
        assert_eq!(Connection::open(address).await.send("lively", "end").await.status, 201);
        for mut stream in streams {
            let mut events = stream.through("end").await;
            events.pop();
            let shown: BTreeSet<_> = events.iter().map(|event| event.id.clone()).collect();
            assert_eq!(shown.len(), events.len(), "none is shown twice");
            assert_eq!(shown, ids);
        }
    });
}

#[test]
fn no_text_breaks_the_framing() {
    let hostile = [
        "\n",
        "\n\n",
        "\r\n\r\ndata: fake\r\n\r\n",
        "data: x\n\nid: 0\ndata: y\n\n",
        "id: 00000000000000000000000000000000\nevent: close\nretry: 0\n\n",
        ": a comment\n\n",
        "\0",
        "a\0b\u{b}\u{c}\u{85}\u{2028}\u{2029}",
        "\u{feff}data: x",
        "\r",
        "0\r\n\r\n",
        "\"}\n\n{\"",
        "\u{10ffff}",
    ];
    run(async {
        let server = TestServer::start(settings());
        let mut stream = Events::open(server.address, "hostile", None).await;
        let mut client = Connection::open(server.address).await;
        for text in hostile.iter().chain(&["end"]) {
            assert_eq!(client.send("hostile", text).await.status, 201);
        }
        let mut events = stream.through("end").await;
        events.pop();
        assert_eq!(texts(&events), hostile);
    });
}

#[test]
fn a_stream_goes_on_where_the_last_one_ended() {
    const MESSAGES: usize = 300;
    run(async {
        let server = TestServer::start(settings());
        let address = server.address;
        let mut stream = Events::open(address, "resumed", None).await;
        let sender = tokio::spawn(async move {
            let mut client = Connection::open(address).await;
            for number in 0..MESSAGES {
                assert_eq!(client.send("resumed", &number.to_string()).await.status, 201);
            }
        });
        let mut seen = Vec::new();
        while seen.len() < MESSAGES {
            // Read growing batches, so that some streams end during sends and some in the middle of a page.
            let piece = 1 + seen.len() / 3;
            for _ in 0..piece.min(MESSAGES - seen.len()) {
                seen.push(stream.next().await.expect("the stream goes on"));
            }
            let last = seen.last().map(|event: &Event| event.id.clone());
            stream = Events::open(address, "resumed", last.as_deref()).await;
        }
        sender.await.unwrap();
        let numbers: Vec<_> = (0..MESSAGES).map(|number| number.to_string()).collect();
        assert_eq!(texts(&seen), numbers);
        assert_eq!(Connection::open(address).await.send("resumed", "end").await.status, 201);
        assert_eq!(texts(&stream.through("end").await), ["end"], "what was shown is not shown again");
    });
}

#[test]
fn a_stream_that_broke_before_its_first_message_goes_on_from_where_it_began() {
    run(async {
        let server = TestServer::start(settings());
        let mut stream = Events::open(server.address, "early", None).await;
        let begins = loop {
            if let Some(begins) = greeting(stream.text.trim_end_matches('\n')) {
                break begins;
            }
            let chunk = within("a greeting", stream.connection.chunk()).await.expect("the stream is whole");
            stream.text.push_str(std::str::from_utf8(&chunk.expect("the stream goes on")).unwrap());
        };
        drop(stream);
        assert_eq!(Connection::open(server.address).await.send("early", "meanwhile").await.status, 201);
        let mut stream = Events::open(server.address, "early", Some(&begins)).await;
        assert_eq!(texts(&stream.through("meanwhile").await), ["meanwhile"]);
        assert_eq!(stream.begins.as_deref(), Some(begins.as_str()));
    });
}

#[test]
fn a_stream_that_cannot_keep_up_misses_nothing_and_repeats_nothing() {
    // More than the socket buffers and the live feed hold together, so that the stream loses the feed.
    const MESSAGES: usize = 1200;
    run(async {
        let server = TestServer::start(settings());
        let mut stream = Events::open(server.address, "slow", None).await;
        let mut client = Connection::open(server.address).await;
        let padding = "x".repeat(15_000);
        let text = |number: usize| format!("{number} {padding}");
        for number in 0..MESSAGES {
            assert_eq!(client.send("slow", &text(number)).await.status, 201);
        }
        let shown = texts(&stream.through(&text(MESSAGES - 1)).await)
            .iter()
            .map(|text| text.split(' ').next().and_then(|number| number.parse().ok()).expect("a number"))
            .collect::<Vec<usize>>();
        assert_eq!(shown, (0..MESSAGES).collect::<Vec<_>>());
    });
}

#[test]
fn a_stream_ends_when_the_node_stops() {
    run(async {
        let mut server = TestServer::start(settings());
        let mut streams = Vec::new();
        for number in 0..20 {
            streams.push(Events::open(server.address, &format!("user{number}"), None).await);
        }
        server.begin_stop();
        for stream in &mut streams {
            assert!(stream.next().await.is_none(), "the stream ends as a body ends, not in its middle");
        }
        eventually("the node has ended", async || server.has_ended()).await;
    });
}

/// Asserts that the response asks the client to reconnect later. Browsers reconnect after a stream ends, but only if
/// its status was 200.
pub(crate) fn assert_retry_later(answer: &Answer) {
    assert_eq!((answer.status, answer.header("content-type")), (200, Some("text/event-stream")));
    let text = String::from_utf8_lossy(&answer.body);
    assert!(text.starts_with("retry: 2000\n: ") && text.ends_with("\n\n"), "{text}");
    assert!(!text.contains("data:") && !text.contains("id:"), "{text}");
}

#[test]
fn streams_beyond_the_limit_are_refused_and_open_ones_continue() {
    run(async {
        let server = TestServer::start(settings());
        let mut streams = Vec::new();
        for _ in 0..NodeLimits::default().watchers_max {
            streams.push(Events::open(server.address, "crowded", None).await);
        }
        let one_more = request("GET", "/chat/users/crowded/stream", &[], b"");
        let deferred = Connection::open(server.address).await.exchange(&one_more, false).await.unwrap();
        assert_retry_later(&deferred);
        let mut client = Connection::open(server.address).await;
        assert_eq!(client.send("crowded", "hello").await.status, 201);
        for stream in &mut streams {
            assert_eq!(stream.next().await.expect("an event").text(), "hello");
        }
        server.assert_unharmed().await;
    });
}

#[test]
fn a_closed_stream_frees_its_place() {
    run(async {
        let limit = Override::from_assignment("http.streams_max=2").unwrap();
        let mut limited =
            Settings::load(&Sources { overrides: vec![limit], ..Sources::default() }).unwrap().settings;
        (limited.http, limited.cluster, limited.store) =
            (settings().http, settings().cluster, settings().store);
        let server = TestServer::start(limited);

        let _open = Events::open(server.address, "stays", None).await;
        for _ in 0..50 {
            let mut visitor = Events::open(server.address, "visited", None).await;
            assert!(visitor.connection.chunk().await.unwrap().unwrap().starts_with(b"id: "));
            let one_more = request("GET", "/chat/users/visited/stream", &[], b"");
            assert_retry_later(
                &Connection::open(server.address).await.exchange(&one_more, false).await.unwrap(),
            );

            // The node ends the stream without another word.
            visitor.connection.end().await;
            assert!(within("the end", visitor.connection.chunk()).await.unwrap().is_none());
        }
    });
}

#[test]
fn a_message_from_just_before_comes_first() {
    run(async {
        let server = TestServer::start(settings());
        let mut client = Connection::open(server.address).await;
        assert_eq!(client.send("prompt", "before").await.status, 201);
        let mut stream = Events::open(server.address, "prompt", None).await;
        assert_eq!(client.send("prompt", "live").await.status, 201);

        // On a slow machine the stream may begin after the first message.
        let events = stream.through("live").await;
        let before = client.get("/chat/users/prompt/messages").await.json()["messages"][0]["id"].clone();
        let is_due = before.as_str() > stream.begins.as_deref();
        assert_eq!(texts(&events), &["before", "live"][usize::from(!is_due)..]);
    });
}
