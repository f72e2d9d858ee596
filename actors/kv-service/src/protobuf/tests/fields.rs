//! The fields that Riak's clients rarely send, and their extreme values.

use super::*;
use messages::{
    Amount, Fetch, FetchAnswer, Members, Operation, PutAnswer, Query, QueryAnswer, Update, UpdateAnswer,
};
use prost::encoding::uint32;

impl Client {
    /// Sends a request with one more field, which is a number or a boolean.
    async fn ask_with(&mut self, code: u8, request: &[u8], tag: u32, value: u32) -> Result<(), String> {
        let mut request = request.to_vec();
        uint32::encode(tag, &value, &mut request);
        self.0.write_all(&frame(code, &request)).await.unwrap();
        self.receive().await
    }
}

fn increment() -> Update {
    update("default", Operation { counter: Some(Amount::default()), ..Default::default() })
}

#[actix_rt::test]
async fn each_message_passes_on_its_quorums() {
    let (served, mut client, _) = served().await;
    client.keep_siblings().await;

    // Most messages begin with bucket and key. The numbers are the tags of the quorums, of `n_val` and of `timeout`.
    let name = get().encode_to_vec();
    for (code, request, quorums, others) in [
        (50, &name, &[4, 5, 6][..], None),
        (52, &name, &[3, 4], None),
        (80, &name, &[4, 5], Some((10, 8))),
        (82, &increment().encode_to_vec(), &[6, 7, 8], Some((12, 10))),
        (9, &name, &[3, 4], Some((12, 10))),
        (11, &put("v").encode_to_vec(), &[5, 6, 8], Some((15, 12))),
        (13, &name, &[3, 5, 6, 7, 8, 9], Some((12, 10))),
    ] {
        let too_many = Err("{n_val_violation,3}".to_owned());
        for &tag in quorums {
            for word in u32::MAX - 4..u32::MAX {
                assert_eq!(client.ask_with(code, request, tag, word).await, Ok(()), "{code}, {tag}");
            }
            for count in [4, u32::MAX] {
                assert_eq!(client.ask_with(code, request, tag, count).await, too_many, "{code}, {tag}");
            }
        }

        let Some((n_val, timeout)) = others else { continue };
        assert_eq!(client.ask_with(code, request, n_val, 4).await, too_many, "{code}");
        for ms in [0, u32::MAX] {
            assert_eq!(client.ask_with(code, request, timeout, ms).await, Ok(()), "{code}");
        }
    }

    let node_confirms = Some(2);
    let refused = client.error(9, &Get { node_confirms, ..get() }).await;
    assert_eq!(client.error(11, &Put { node_confirms, ..put("v") }).await, refused);
    assert_eq!(client.error(82, &Update { node_confirms, ..increment() }).await, refused);
    served.stop().await.unwrap();
}

/// Riak's Go client sends them for a counter.
#[actix_rt::test]
async fn quorums_of_zero_are_those_of_the_bucket() {
    let (served, mut client, _) = served().await;
    client.keep_siblings().await;

    for (code, mut request, [w, dw]) in [
        (50, get().encode_to_vec(), [4, 5]),
        (82, increment().encode_to_vec(), [6, 7]),
        (11, put("v").encode_to_vec(), [5, 6]),
        (13, get().encode_to_vec(), [6, 9]),
    ] {
        uint32::encode(w, &0, &mut request);
        assert_eq!(client.ask_with(code, &request, dw, 0).await, Ok(()), "{code}");
    }
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn an_object_keeps_its_fields() {
    let (served, mut client, http) = served().await;
    let content = Some(Content {
        value: "v".into(),
        content_encoding: Some("x-own".into()),
        metadata: vec![Pair { key: "X-Riak-Meta-A".into(), value: None }],
        vtag: Some("x".into()),
        modified_s: Some(1),
        ..Default::default()
    });
    let (yes, sync_on_write) = (Some(true), Some("all".into()));
    let sent = Put { content, return_head: yes, return_body: yes, sync_on_write, ..put("") };
    let head = client.ask::<PutAnswer>(11, &sent).await.unwrap().contents.remove(0);
    assert!(head.value.is_empty() && head.vtag != Some("x".into()) && head.modified_s > Some(1));
    assert_eq!(head.content_encoding, Some("x-own".into()));

    let read: GetAnswer = client.ask(9, &Get { if_modified: Some("of Riak".into()), ..get() }).await.unwrap();
    assert_eq!(read.contents, [Content { value: "v".into(), ..head }]);
    let answer = http.request(Method::GET, "/buckets/b/keys/k", &[("accept", "*/*")], None).await.unwrap();
    assert_eq!(answer.header("x-riak-meta-a"), Some(""));

    for (wrong, expected) in [
        (Put { bucket: "".into(), ..put("v") }, "must not be empty"),
        (Put { key: Some("".into()), ..put("v") }, "must not be empty"),
        (Put { content: None, ..put("v") }, "needs a content"),
        (Put { asis: yes, ..put("v") }, "asis"),
        (Put { sync_on_write: Some("x".into()), ..put("v") }, "sync_on_write"),
    ] {
        assert!(client.error(11, &wrong).await.contains(expected), "{expected}");
    }
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn queries_and_jobs_keep_bytes() {
    let (served, mut client, _) = served().await;
    let bytes = || bytes::Bytes::from_static(b"\xff");
    let indexes = vec![Pair { key: "a_bin".into(), value: Some(bytes()) }];
    let content = Some(Content { value: bytes(), indexes, ..Default::default() });
    let sent = Put { bucket: bytes(), key: Some(bytes()), content, w: Some(3), ..Default::default() };
    client.ask::<()>(11, &sent).await.unwrap();

    let query =
        || Query { bucket: bytes(), index: "A_BIN".into(), term: Some(bytes()), ..Default::default() };
    assert_eq!(client.ask::<QueryAnswer>(25, &query()).await.unwrap().keys, [bytes()]);
    for (wrong, expected) in [
        (Query { term: None, ..query() }, "Invalid equality query"),
        (Query { kind: 1, ..query() }, "Invalid range query"),
        (Query { max_results: Some(0), ..query() }, "1 or more"),
        (Query { return_body: Some(true), ..query() }, "not supported"),
        (Query { cover_context: Some(bytes()), ..query() }, "not supported"),
        (Query { index: bytes(), ..query() }, "not UTF-8"),
    ] {
        assert!(client.error(25, &wrong).await.contains(expected), "{expected}");
    }

    // [{inputs, <<255>>}, {query, [{map, {modfun, riak_kv_mapreduce, map_object_value}, none, true}]}]
    let request = b"\x83l\0\0\0\x02h\x02w\x06inputsm\0\0\0\x01\xffh\x02w\x05queryl\0\0\0\x01h\x04w\x03map\
                    h\x03w\x06modfunw\x11riak_kv_mapreducew\x10map_object_valuew\x04nonew\x04truejj";
    let job =
        messages::Job { request: request[..].into(), content_type: "application/x-erlang-binary".into() };
    let answer: messages::JobAnswer = client.ask(23, &job).await.unwrap();
    assert_eq!(answer.response.unwrap(), b"\x83l\0\0\0\x01m\0\0\0\x01\xffj"[..]);
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn updates_take_their_rare_forms() {
    let (served, mut client, http) = served().await;
    client.keep_siblings().await;
    let new: UpdateAnswer = client.ask(82, &Update { key: None, ..increment() }).await.unwrap();
    let fetch = Fetch { bucket: "b".into(), key: new.key.unwrap(), ..Default::default() };
    assert_eq!(client.ask::<FetchAnswer>(80, &fetch).await.unwrap().value.unwrap().counter, Some(1));

    let add = vec![bytes::Bytes::from_static(b"\xff")];
    let members = Some(Members { add: add.clone(), remove: Vec::new() });
    let gset = update("gsets", Operation { gset: members.clone(), ..Default::default() });
    create_type(&http, "gset").await;
    assert_eq!(client.ask::<UpdateAnswer>(82, &gset).await.unwrap().gset, add);

    let set = Operation { set: members, ..Default::default() };
    let bare = Update { include_context: Some(false), ..update("sets", set.clone()) };
    create_type(&http, "set").await;
    assert_eq!(client.ask(82, &bare).await, Ok(UpdateAnswer { set: add, ..Default::default() }));
    assert!(client.error(82, &update("gsets", set)).await.contains("Operation type is `set`"));
    assert!(client.error(82, &update("sets", Operation::default())).await.contains("exactly one"));
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn properties_are_read_back() {
    let (served, mut client, _) = served().await;
    let bucket = messages::Bucket { bucket: "b".into(), bucket_type: None };
    let mut props = client.ask::<messages::PropsAnswer>(19, &bucket).await.unwrap().props.unwrap();
    [props.old_vclock, props.young_vclock, props.big_vclock, props.small_vclock] = [4, 3, 2, 1].map(Some);

    for repl in 0..4 {
        let props = Some(messages::Props { repl: Some(repl), ..props.clone() });
        let change = messages::SetBucket { bucket: "b".into(), props: props.clone(), bucket_type: None };
        client.ask::<()>(21, &change).await.unwrap();
        assert_eq!(client.ask(19, &bucket).await, Ok(messages::PropsAnswer { props }));
    }
    served.stop().await.unwrap();
}
