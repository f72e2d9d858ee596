//! Tests of the chat routes on a real node, in states that a client cannot create by itself.

use super::*;
use actix_web::App;
use actix_web::body::MessageBody;
use actix_web::http::Method;
use actix_web::middleware::from_fn;
use actix_web::test::{TestRequest, call_service, init_service, read_body_json};
use ringwork_chat::ChatConfig;
use ringwork_core::clock::hybrid::Stamp;
use ringwork_core::ids::{Boot, NodeId};
use ringwork_http::front::admit;
use ringwork_platform::spawner::Placement;
use ringwork_runtime::node::Node;
use ringwork_server::server::{app_state, trial_options};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

fn id(ms: u64) -> MessageId {
    let stamp = Stamp { time: HybridTime::at_ms(ms), node: NodeId([7; 16]), boot: Boot(1) };
    MessageId::from_stamp(stamp)
}

fn keyed(id: MessageId) -> ChatItem {
    let content = Some(Content { text: "twice".into(), from: None });
    ChatItem::Keyed { user: "anna".into(), key: "k".into(), id, aliases: BTreeSet::new(), content }
}

fn texts(page: &Value) -> Vec<&str> {
    page["messages"].as_array().unwrap().iter().filter_map(|message| message["text"].as_str()).collect()
}

/// Runs a test over the routes of a node that is not ready yet.
fn before_a_node_is_ready<F: Future<Output = ()>>(body: impl FnOnce(web::Data<AppState>) -> F) {
    actix_rt::System::new().block_on(async {
        let options = trial_options(Placement::Here);
        let node = Node::builder(options).service::<Chat>(ChatConfig::default()).start().await.unwrap();
        let (_closing, closes) = tokio::sync::watch::channel(false);
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 8098));
        body(web::Data::new(
            app_state(&Default::default(), crate::register(), &node, address, closes).unwrap(),
        ))
        .await;
        node.stop(Duration::from_secs(5)).await.unwrap();
    });
}

#[test]
fn a_starting_node_serves_only_monitoring_routes() {
    before_a_node_is_ready(async |state| {
        let app = App::new()
            .app_data(state.clone())
            .wrap(from_fn(admit))
            .configure(crate::routes)
            .configure(ringwork_server::operate::routes);
        let app = init_service(app).await;
        let get = async |uri: &str| call_service(&app, TestRequest::with_uri(uri).to_request()).await;
        let early = get("/chat/users/anna/messages").await;
        assert_eq!(early.status(), 503);
        let header = |name| early.headers().get(name).and_then(|value| value.to_str().ok());
        assert_eq!((header("retry-after"), header("x-ringwork-outcome")), (Some("1"), Some("refused")));
        assert_eq!(read_body_json::<Value, _>(early).await["code"], "starting");
        assert_eq!(get("/health/ready").await.status(), 503);
        for open in ["/ping", "/metrics", "/admin/status"] {
            assert_eq!(get(open).await.status(), 200, "{open}");
        }
        state.ready.store(true, Ordering::Relaxed);
        assert_eq!(get("/chat/users/anna/messages").await.status(), 200);
    });
}

#[test]
fn deleting_by_an_id_that_a_message_had_deletes_the_message_and_nothing_above_that_id() {
    before_a_node_is_ready(async |state| {
        state.ready.store(true, Ordering::Relaxed);
        let app = App::new()
            .app_data(state.clone())
            .wrap(from_fn(admit))
            .configure(crate::routes)
            .configure(ringwork_server::operate::routes);
        let app = init_service(app).await;
        // Both sides of a network partition accepted the same send, and another message falls between the two ids.
        let content = Content { text: "between".into(), from: None };
        let between = ChatItem::Message { user: "anna".into(), id: id(5), content };
        for item in [keyed(id(3)), between, keyed(id(7))] {
            let bounds = (QuorumOptions::default(), Duration::from_secs(5));
            merge(&state, "anna", item, Bounds::new(&state, bounds)).await.unwrap();
        }
        let get = async |query: &str| -> Value {
            let uri = format!("/chat/users/anna/messages{query}");
            read_body_json(call_service(&app, TestRequest::with_uri(&uri).to_request()).await).await
        };
        assert_eq!(texts(&get("").await), ["between", "twice"]);
        // A client that saw the message under its first id does not get it again.
        assert_eq!(texts(&get(&format!("?after={}", id(3))).await), ["between"]);
        let uri = format!("/chat/users/anna/messages?through={}", id(3));
        let gone = call_service(&app, TestRequest::with_uri(&uri).method(Method::DELETE).to_request()).await;
        assert_eq!(gone.status(), 204);
        assert_eq!(texts(&get("").await), ["between"]);
    });
}

#[test]
fn deleting_through_an_id_from_the_future_spares_what_is_sent_afterwards() {
    before_a_node_is_ready(async |state| {
        let app = init_service(App::new().app_data(state.clone()).configure(crate::routes)).await;
        let bounds = || Bounds::new(&state, (Default::default(), Duration::from_secs(60)));
        let content = |text: &str| Content { text: text.into(), from: None };
        let get = async |query: &str| -> Value {
            let uri = format!("/chat/users/anna/messages{query}");
            read_body_json(call_service(&app, TestRequest::with_uri(&uri).to_request()).await).await
        };

        let ahead_ms = state.core.clock.wall_ms() + 200_000;
        let uuid =
            |number| format!("{:08x}-{:04x}-7000-8000-{number:012x}", ahead_ms >> 16, ahead_ms & 0xffff);
        let ahead = Vec::from_iter(
            (0..150).map(|number| MessageId::from_uuid(uuid(number).parse().unwrap()).unwrap()),
        );
        for id in &ahead {
            assert!(send_with_id(&state, "anna", *id, content("ahead"), bounds()).await.is_ok());
        }
        let uri = format!("/chat/users/anna/messages?through={}", ahead[149]);
        let gone = call_service(&app, TestRequest::with_uri(&uri).method(Method::DELETE).to_request()).await;
        assert_eq!(gone.status(), 204);
        assert_eq!(get("?before=end&limit=1").await["next"], Value::Null);

        // A node that is cut off does not know of the deletion.
        let later =
            ChatItem::Message { user: "anna".into(), id: id(ahead_ms - 100_000), content: content("later") };
        merge(&state, "anna", later, bounds()).await.unwrap();
        assert_eq!(texts(&get("?limit=1000").await), ["later"]);
        assert_eq!(texts(&get("?before=end&limit=1").await), ["later"]);

        // A repeated request deletes nothing more.
        let repeated = TestRequest::with_uri(&uri).method(Method::DELETE).to_request();
        let sent =
            ChatItem::Message { user: "anna".into(), id: new_id(&state, None), content: content("sent") };
        merge(&state, "anna", sent, bounds()).await.unwrap();
        assert_eq!(call_service(&app, repeated).await.status(), 204);
        assert_eq!(texts(&get("?limit=1000").await), ["sent", "later"]);

        // Only a node with a wrong clock makes such an id, and a mark there would delete what the others store.
        let uri = format!("/chat/users/anna/messages?through={}", id(ahead_ms - 100_000));
        let refused =
            call_service(&app, TestRequest::with_uri(&uri).method(Method::DELETE).to_request()).await;
        assert_eq!(refused.status(), 503);
        assert_eq!(texts(&get("?limit=1000").await), ["sent", "later"]);

        let again = send_with_id(&state, "anna", ahead[0], content("ahead"), bounds()).await.err().unwrap();
        let answer = again.response().into_body().try_into_bytes().unwrap();
        assert_eq!(serde_json::from_slice::<Value>(&answer).unwrap()["code"], "deleted");
    });
}

#[test]
fn a_message_is_shown_with_its_texts_and_a_time_of_four_digits_of_a_year() {
    let shown = |id: MessageId, from: Option<&str>| {
        let content = Content { text: "a \"b\"\n".into(), from: from.map(str::to_owned) };
        let item = ChatItem::Message { user: "anna".into(), id, content };
        let mut out = Vec::new();
        assert!(push_message(&mut out, &item, &mut Calendar::new()));
        String::from_utf8(out).unwrap()
    };
    let early = MessageId::at_ms(1_795_341_600_007);
    let sent_at = "2026-11-22T10:00:00.007Z";
    assert_eq!(
        shown(early, Some("bob")),
        format!(r#"{{"id":"{early}","text":"a \"b\"\n","from":"bob","sent_at":"{sent_at}"}}"#)
    );
    // No node generates this id, but a peer can send anything.
    let last = r#""text":"a \"b\"\n","sent_at":"9999-12-31T23:59:59.999Z"}"#;
    assert!(shown(MessageId::LARGEST, None).ends_with(last), "{}", shown(MessageId::LARGEST, None));
    let mark = ChatItem::Mark { user: "anna".into(), through: early };
    assert!(!push_message(&mut Vec::new(), &mark, &mut Calendar::new()));
}

#[test]
fn a_key_that_the_first_replica_missed_is_known() {
    before_a_node_is_ready(async |state| {
        let (calls, within) = (chat(&state).unwrap(), Duration::from_secs(10));
        let content = |text: &str| Content { text: text.into(), from: None };
        let earlier = ChatCommand::send_exactly("anna".into(), "k".into(), content("first"), id(1000));
        for replica in &calls.preflist(b"anna", 3)[1..] {
            calls.sync_command(replica, &earlier, within).await.unwrap();
        }

        let bounds = Bounds::new(&state, (Default::default(), within));
        let send = |text| super::keyed::send(&state, "anna", "k".into(), content(text), bounds);
        assert_eq!(send("other").await.err().map(|problem| problem.response().status().as_u16()), Some(409));
        assert_eq!(send("first").await.ok().map(|stored| stored.id), Some(id(1000)));
    });
}

#[test]
fn a_stream_shows_a_key_once() {
    before_a_node_is_ready(async |state| {
        let app = init_service(App::new().app_data(state.clone()).configure(crate::routes)).await;
        let stream = call_service(&app, TestRequest::with_uri("/chat/users/anna/stream").to_request()).await;

        let now_ms = state.core.clock.wall_ms();
        let content = Content { text: "last".into(), from: None };
        let last = ChatItem::Message { user: "anna".into(), id: id(now_ms + 2), content };
        for item in [keyed(id(now_ms)), keyed(id(now_ms + 1)), last] {
            let bounds = Bounds::new(&state, (Default::default(), Duration::from_secs(10)));
            merge(&state, "anna", item, bounds).await.unwrap();
        }

        let mut body = stream.into_body();
        let mut events = String::new();
        while !events.contains("last") {
            let piece = std::future::poll_fn(|cx| body.as_pin_mut().poll_next(cx)).await.unwrap().unwrap();
            events += str::from_utf8(&piece).unwrap();
        }
        assert_eq!(events.matches("twice").count(), 1, "{events}");
    });
}
