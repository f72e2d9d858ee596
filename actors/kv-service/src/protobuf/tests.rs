//! Tests of the protocol buffers against a running node: what the suite of Riak's Python client does not try.

mod fields;

use super::messages::{self, Content, ErrorAnswer, Get, GetAnswer, Pair, Put};
use awc::http::Method;
use prost::Message;
use ringwork_server::command::client::NodeClient;
use ringwork_server::server::{Served, serve};
use serde_json::json;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

async fn served_at(address: SocketAddr) -> Result<Served, String> {
    let mut settings = crate::tests::settings();
    settings.declared.insert("kv.pb_address".to_owned(), json!(address.to_string()));
    serve(&settings, crate::register()).await.map_err(|error| error.to_string())
}

struct Client(TcpStream);

/// Starts a node, and connects to both of its ports.
async fn served() -> (Served, Client, NodeClient) {
    loop {
        let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        match served_at(address).await {
            Ok(served) => {
                let http = NodeClient::new(&format!("http://{}", served.address())).unwrap();
                return (served, Client(TcpStream::connect(address).await.unwrap()), http);
            }
            // Another test has taken the port meanwhile.
            Err(why) => assert!(why.contains("kv.pb_address"), "{why}"),
        }
    }
}

fn frame(code: u8, message: &[u8]) -> Vec<u8> {
    [&(message.len() as u32 + 1).to_be_bytes()[..], &[code], message].concat()
}

impl Client {
    async fn receive<A: Message + Default>(&mut self) -> Result<A, String> {
        let mut bytes = vec![0; self.0.read_u32().await.unwrap() as usize];
        self.0.read_exact(&mut bytes).await.unwrap();
        match bytes[0] {
            0 => Err(String::from_utf8(ErrorAnswer::decode(&bytes[1..]).unwrap().text.to_vec()).unwrap()),
            _ => Ok(A::decode(&bytes[1..]).unwrap()),
        }
    }

    async fn ask<A: Message + Default>(&mut self, code: u8, request: &impl Message) -> Result<A, String> {
        self.0.write_all(&frame(code, &request.encode_to_vec())).await.unwrap();
        self.receive().await
    }

    async fn keep_siblings(&mut self) {
        let props = Some(messages::Props { allow_mult: Some(true), ..Default::default() });
        self.ask::<()>(21, &messages::SetBucket { bucket: "b".into(), props, bucket_type: None })
            .await
            .unwrap();
    }

    async fn error(&mut self, code: u8, request: &impl Message) -> String {
        self.ask::<()>(code, request).await.unwrap_err()
    }
}

fn put(value: &str) -> Put {
    let content = Some(Content { value: value.to_owned().into(), ..Default::default() });
    Put { bucket: "b".into(), key: Some("k".into()), content, ..Default::default() }
}

fn get() -> Get {
    Get { bucket: "b".into(), key: "k".into(), ..Default::default() }
}

#[actix_rt::test]
async fn conditions_and_errors_have_riaks_texts() {
    let (served, mut client, _) = served().await;
    assert_eq!(client.error(11, &Put { if_not_modified: Some(true), ..put("a") }).await, "notfound");
    client.ask::<()>(11, &put("a")).await.unwrap();
    let first: GetAnswer = client.ask(9, &get()).await.unwrap();
    let again: GetAnswer = client.ask(9, &Get { if_modified: first.vclock.clone(), ..get() }).await.unwrap();
    assert_eq!(again, GetAnswer { unchanged: Some(true), ..Default::default() });

    let replace = Put { if_not_modified: Some(true), vclock: first.vclock, ..put("b") };
    client.ask::<()>(11, &replace).await.unwrap();
    assert_eq!(client.error(11, &replace).await, "modified");
    assert_eq!(client.error(11, &Put { if_none_match: Some(true), ..put("c") }).await, "match_found");
    assert_eq!(client.error(9, &Get { r: Some(4), ..get() }).await, "{n_val_violation,3}");
    assert_eq!(client.error(9, &Get { bucket_type: Some("none".into()), ..get() }).await, "no_type");
    assert_eq!(client.error(255, &()).await, "Security not enabled; STARTTLS not allowed.");
    assert_eq!(client.error(90, &()).await, "Unknown message code: 90");

    let delete = messages::Delete { bucket: "b".into(), key: "k".into(), ..Default::default() };
    client.ask::<()>(13, &delete).await.unwrap();
    let deleted: GetAnswer = client.ask(9, &Get { deleted_vclock: Some(true), ..get() }).await.unwrap();
    assert!(deleted.contents.is_empty() && deleted.vclock.is_some());
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn a_refused_frame_leaves_the_connection_usable() {
    let (served, mut client, _) = served().await;
    assert!(client.error(11, &put(&"x".repeat(9000))).await.contains("at most 8192"));
    assert!(client.error(11, &put(&"x".repeat(900_000))).await.contains("the request has"));
    let links = Some(Content { links: vec![messages::Link::default(); 5000], ..Default::default() });
    assert!(client.error(11, &Put { content: links, ..put("") }).await.contains("more than 4000 fields"));

    // Frames can arrive together, and in pieces.
    let frames = [frame(9, b"\xff"), frame(1, b""), frame(9, &get().encode_to_vec())].concat();
    for piece in frames.chunks(7) {
        client.0.write_all(piece).await.unwrap();
    }
    assert!(client.receive::<()>().await.unwrap_err().contains("damaged"));
    assert_eq!((client.receive().await, client.receive().await), (Ok(()), Ok(GetAnswer::default())));

    client.0.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    assert!(client.receive::<()>().await.unwrap_err().contains("no frame"));
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn metadata_cannot_add_headers_to_an_http_answer() {
    let (served, mut client, http) = served().await;
    client.keep_siblings().await;
    let metadata = vec![Pair { key: "note".into(), value: Some("a\r\nEvil: 1".into()) }];
    let put = Put { content: Some(Content { metadata, ..Default::default() }), ..put("") };

    for status in [200, 300] {
        client.ask::<()>(11, &put).await.unwrap();
        let answer =
            http.request(Method::GET, "/buckets/b/keys/k", &[("accept", "multipart/mixed, */*;q=0.5")], None);
        let answer = answer.await.unwrap();
        assert_eq!((answer.status, answer.header("evil")), (status, None));
        assert!(!String::from_utf8_lossy(&answer.body).contains("\nEvil"));
    }
    let stats = http.get("/stats").await.unwrap();
    assert_eq!([&stats["pbc_active"], &stats["node_puts"], &stats["node_gets_siblings_total"]], [1, 2, 1]);
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn a_node_does_not_start_without_the_address_that_it_was_given() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let why = served_at(taken.local_addr().unwrap()).await.err().unwrap();
    assert!(why.contains("kv.pb_address"), "{why}");
}

#[actix_rt::test]
async fn a_pipeline_keeps_the_order_of_each_key() {
    let (served, mut client, _) = served().await;
    let key = |number: usize| bytes::Bytes::from((number % 3).to_string());
    let frames = (0..100).flat_map(|number| {
        let put = Put { key: Some(key(number)), ..put(&number.to_string()) };
        let get = Get { key: key(number), ..get() };
        [frame(11, &put.encode_to_vec()), frame(9, b"\xff"), frame(9, &get.encode_to_vec())].concat()
    });
    client.0.write_all(&frames.collect::<Vec<u8>>()).await.unwrap();

    for number in 0..100 {
        client.receive::<()>().await.unwrap();
        assert!(client.receive::<()>().await.unwrap_err().contains("damaged"));
        assert_eq!(client.receive::<GetAnswer>().await.unwrap().contents[0].value, number.to_string());
    }
    served.stop().await.unwrap();
}

/// Creates a bucket type such as `maps`.
async fn create_type(http: &NodeClient, datatype: &str) {
    let props = json!({ "props": { "datatype": datatype } }).to_string();
    for (method, path, body) in [(Method::PUT, "", props), (Method::POST, "/activate", "{}".to_owned())] {
        let (path, headers) =
            (format!("/admin/bucket-types/{datatype}s{path}"), [("content-type", "application/json")]);
        assert!(http.request_with(method, &path, &headers, Some(body.into())).await.unwrap().is_success());
    }
}

fn update(bucket_type: &'static str, operation: messages::Operation) -> messages::Update {
    messages::Update {
        bucket_type: Some(bucket_type.into()),
        bucket: "b".into(),
        key: Some("k".into()),
        operation: Some(operation),
        return_body: Some(true),
        ..Default::default()
    }
}

#[actix_rt::test]
async fn old_counters_take_all_messages_and_options() {
    let (served, mut client, _) = served().await;
    let counter = Some(messages::Amount { amount: Some(3) });
    let increment = update("default", messages::Operation { counter, ..Default::default() });
    assert!(client.error(82, &increment).await.contains("allow_mult"));

    client.keep_siblings().await;
    let add = messages::AddToCounter { bucket: "b".into(), key: "k".into(), amount: 5, ..Default::default() };
    let read = messages::GetCounter { bucket: "b".into(), key: "k".into(), ..Default::default() };
    let fetch = messages::Fetch { bucket: "b".into(), key: "k".into(), ..Default::default() };
    client.ask::<()>(50, &add).await.unwrap();
    assert_eq!(client.ask::<messages::UpdateAnswer>(82, &increment).await.unwrap().counter, Some(8));
    assert_eq!(client.ask::<messages::Amount>(52, &read).await.unwrap().amount, Some(8));
    assert_eq!(
        client.ask::<messages::FetchAnswer>(80, &fetch).await.unwrap().value.unwrap().counter,
        Some(8)
    );

    // One node cannot confirm twice.
    let node_confirms = Some(2);
    let refused = client.error(9, &Get { node_confirms, ..get() }).await;
    assert_eq!(client.error(50, &messages::AddToCounter { node_confirms, ..add }).await, refused);
    assert_eq!(client.error(52, &messages::GetCounter { node_confirms, ..read }).await, refused);
    assert_eq!(client.error(80, &messages::Fetch { node_confirms, ..fetch }).await, refused);
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn a_removal_without_a_context_comes_last() {
    let (served, mut client, http) = served().await;
    create_type(&http, "map").await;

    let set = Some(messages::Members { add: vec!["a".into(), "b".into()], remove: vec!["b".into()] });
    let field = Some(messages::Field { name: "tags".into(), kind: 2 });
    let fields = vec![messages::FieldUpdate { field, set, ..Default::default() }];
    let map = Some(messages::Fields { update: fields, remove: Vec::new() });
    let mut change = update("maps", messages::Operation { map, ..Default::default() });

    let first: messages::UpdateAnswer = client.ask(82, &change).await.unwrap();
    assert_eq!(first.map[0].set, ["a"]);
    change.context = first.context;
    assert_eq!(client.ask::<messages::UpdateAnswer>(82, &change).await.unwrap().map[0].set, ["a", "b"]);
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn siblings_come_by_value() {
    let (served, mut client, http) = served().await;
    let values = ["apple", "fig", "pear"];
    client.keep_siblings().await;
    for value in ["pear", "apple", "fig"] {
        client.ask::<()>(11, &put(value)).await.unwrap();
    }

    let found: GetAnswer = client.ask(9, &get()).await.unwrap();
    assert_eq!(Vec::from_iter(found.contents.into_iter().map(|content| content.value)), values);
    let parts = http.request(Method::GET, "/buckets/b/keys/k", &[("accept", "multipart/mixed")], None).await;
    let parts = String::from_utf8_lossy(&parts.unwrap().body).into_owned();
    assert_eq!(Vec::from_iter(parts.lines().filter(|line| values.contains(line))), values);
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn a_range_of_keys_has_no_terms() {
    let (served, mut client, http) = served().await;
    client.ask::<()>(11, &Put { w: Some(3), ..put("v") }).await.unwrap();

    let query = messages::Query {
        bucket: "b".into(),
        index: "$key".into(),
        kind: 1,
        first: Some("a".into()),
        last: Some("z".into()),
        return_terms: Some(true),
        ..Default::default()
    };
    assert_eq!(client.ask::<messages::QueryAnswer>(25, &query).await.unwrap().keys, ["k"]);
    for (end, expected) in [("", json!({ "keys": ["k"] })), ("/", json!({ "results": [{ "k": "k" }] }))] {
        let path = format!("/buckets/b/index/$key/a/z{end}?return_terms=true");
        assert_eq!(http.get(&path).await.unwrap(), expected);
    }
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn a_node_that_has_drained_closes_the_connection_in_place_of_a_refusal() {
    let (served, mut client, _) = served().await;
    served.node().core().modules.draining.close_connections(true);
    client.ask::<()>(11, &put("while it drains")).await.unwrap();

    served.node().refuse_new_work();
    client.0.write_all(&frame(11, &put("too late").encode_to_vec())).await.unwrap();
    assert!(client.0.read_u32().await.is_err());
}
