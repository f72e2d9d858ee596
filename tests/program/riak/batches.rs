//! Tests of batches and pipelines over HTTP, for kv and chat.

use super::*;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

async fn post(client: &NodeClient, path: &str, body: Value) -> Answer {
    ask(client, Method::POST, path, &[JSON], &body.to_string()).await
}

fn statuses(outcomes: &Value) -> Vec<u64> {
    outcomes["results"].as_array().unwrap().iter().map(|result| result["status"].as_u64().unwrap()).collect()
}

fn raw(line: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "{line} HTTP/1.1\r\nhost: n\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
    )
}

/// Sends all requests at once, and reads with pauses. Returns the status and the body of each answer.
async fn pipeline(served: &Served, requests: &[String]) -> Vec<(u16, String)> {
    let (stream, mut sending) = TcpStream::connect(served.address()).await.unwrap().into_split();
    let (mut stream, all) = (BufReader::new(stream), requests.concat());
    actix_rt::spawn(async move { sending.write_all(all.as_bytes()).await });

    let mut answers = Vec::new();
    for number in 0..requests.len() {
        if number % 500 == 1 {
            tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        }

        let mut head = String::new();
        while stream.read_line(&mut head).await.unwrap() > 2 {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        stream.read_exact(&mut body).await.unwrap();
        answers.push((head[9..12].parse().unwrap(), String::from_utf8(body).unwrap()));
    }
    answers
}

#[actix_rt::test]
async fn a_pipeline_keeps_the_order_of_each_key() {
    let (served, _) = served().await;
    let (mut requests, mut expected) = (Vec::new(), Vec::new());
    for number in 0..200 {
        // One key has several paths. The answers of a group exceed what is buffered for the client.
        let (key, value) = (number % 5, format!("{number:0width$}", width = number * 40));
        requests.push(raw(&format!("PUT /buckets/b/keys/a%20{key}"), &value));
        requests.push(raw(&format!("GET /riak/b/a+{key}"), ""));
        expected.extend([(204, String::new()), (200, value)]);
        if number % 47 == 0 {
            requests.extend([raw("GET /ping", ""), raw("GET /buckets/b/keys/none", "")]);
            expected.extend([(200, "OK".to_owned()), (404, "not found\n".to_owned())]);
        }
    }

    assert_eq!(pipeline(&served, &requests).await, expected);
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn a_pipeline_keeps_its_order_across_both_paths() {
    let (served, client) = served().await;
    let large = "x".repeat(5000);
    put(&client, "/riak/b/large", &[], &large).await;

    // Some groups take the fast path. A delete sends its group to the router, and a failure is written in another way.
    let (mut requests, mut expected) = (Vec::new(), Vec::new());
    for number in 0..300 {
        let key = format!("/buckets/b/keys/{}", number % 7);
        requests.extend([raw(&format!("PUT {key}"), &number.to_string()), raw("GET /riak/b/large", "")]);
        expected.extend([(204, String::new()), (200, large.clone())]);

        if number % 60 == 59 {
            requests.extend([raw(&format!("DELETE {key}"), ""), raw(&format!("GET {key}"), "")]);
            expected.extend([(204, String::new()), (404, "not found\n".to_owned())]);
        } else if number % 25 == 0 {
            requests.push(raw("GET /riak/b/none", ""));
            expected.push((404, "not found\n".to_owned()));
        } else {
            // Some clients send an empty line after a request.
            requests.push(raw(&format!("GET {key}"), "") + if number % 9 == 0 { "\r\n" } else { "" });
            expected.push((200, number.to_string()));
        }
    }

    assert_eq!(pipeline(&served, &requests).await, expected);
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn a_slow_reader_gets_its_answers_in_order() {
    let (served, client) = served().await;
    let value = |key: usize| key.to_string().repeat(8000);
    for key in 0..3 {
        put(&client, &format!("/riak/b/{key}"), &[], &value(key)).await;
    }

    // After a request that runs alone, the library may still have its answer when the next group begins.
    // Without that query all stay on the fast path. They are more than the input that a connection holds.
    for query in ["?a=<", ""] {
        let path = |number: usize| {
            format!("GET /riak/b/{}{}", number % 3, if number.is_multiple_of(3) { query } else { "" })
        };
        let requests: Vec<String> = (0..2000).map(|number| raw(&path(number), "")).collect();
        assert!(requests.concat().len() > 128 * 1024);

        for (number, answer) in pipeline(&served, &requests).await.into_iter().enumerate() {
            assert!(answer == (200, value(number % 3)), "answer {number} is another one");
        }
    }
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn an_old_client_does_not_close_later_pipelines() {
    let (served, _) = served().await;
    let mut requests = ["PUT /riak/b/a", "GET /riak/b/b", "GET /riak/b/c"].map(|line| raw(line, ""));
    requests[2] = requests[2].replace("HTTP/1.1", "HTTP/1.0");
    for _ in 0..3 {
        assert_eq!(pipeline(&served, &requests).await[2].0, 404);
    }
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn pipelined_requests_overlap() {
    let (served, _) = served().await;
    let send = |user: &str| raw(&format!("POST /chat/users/{user}/messages"), r#"{"text": "hello"}"#);
    let answers = pipeline(&served, &[send("ann"), send("ann"), send("bob")]).await;

    // Ids ascend in the order in which the sends begin. Bob's does not wait for the first of Ann's.
    let id = |(_, body): &(u16, String)| serde_json::from_str::<Value>(body).unwrap()["id"].to_string();
    let ids: Vec<String> = answers.iter().map(id).collect();
    assert!(ids[0] < ids[2] && ids[2] < ids[1], "{answers:?}");
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn each_operation_has_its_outcome() {
    let (served, client) = served().await;
    let binary = json!({ "base64": "/w==" });
    let operations = json!([
        { "op": "put", "bucket": "b", "key": "k", "value": binary, "indexes": [["n_int", "1"]] },
        { "op": "put", "bucket": "b", "key": "k", "value": "no", "if_none_match": true },
        { "op": "get", "bucket": "b", "key": "k" },
        { "op": "put", "bucket": "b", "key": "large", "value": "x".repeat(9000) },
        { "op": "get", "bucket": "b", "key": "k", "value": "misplaced" },
        { "op": "put", "bucket": "b", "key": "k", "value": "v", "content_type": "" },
        { "op": "delete", "bucket": "b", "key": "k" },
        { "op": "get", "bucket": "b", "key": "k" },
    ]);
    let outcomes = value(&post(&client, "/kv/batch", json!({ "operations": operations })).await);
    assert_eq!(statuses(&outcomes), [204, 412, 200, 413, 400, 400, 204, 404], "{outcomes}");
    let read = &outcomes["results"][2]["values"][0];
    assert_eq!(
        (&read["value"], &read["indexes"], &outcomes["failed"]),
        (&binary, &json!([["n_int", "1"]]), &json!(4))
    );

    let many = vec![json!({ "op": "put", "bucket": "b", "key": "k", "value": "v" }); 1001];
    let refused = post(&client, "/kv/batch", json!({ "operations": many })).await;
    assert!(refused.status == 400 && text(&refused).contains("at most 1000"), "{}", text(&refused));
    assert_eq!(get(&client, "/buckets/b/keys/k", &[]).await.status, 404);
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn a_batch_keeps_the_order_of_each_user() {
    let (served, client) = served().await;
    let message = |number: usize| {
        let key = number.is_multiple_of(70).then(|| format!("key-{number}"));
        let user = if number % 9 == 8 { "bob" } else { "ann" };
        json!({ "user": user, "text": number.to_string(), "idempotency_key": key })
    };
    let mut messages: Vec<Value> = (0..300).map(message).collect();
    messages.extend([message(0), json!({ "user": "ann", "text": "" }), json!({ "user": "", "text": "a" })]);

    let outcomes = value(&post(&client, "/chat/messages", json!({ "messages": messages })).await);
    assert_eq!(statuses(&outcomes), [&[201; 301][..], &[400, 400]].concat());
    assert_eq!(outcomes["results"][300]["id"], outcomes["results"][0]["id"]);

    let page = value(&get(&client, "/chat/users/ann/messages?limit=1000", &[]).await);
    let texts: Vec<_> =
        page["messages"].as_array().unwrap().iter().map(|read| read["text"].clone()).collect();
    let sent = messages[..300].iter().filter(|sent| sent["user"] == "ann");
    assert_eq!(texts, sent.map(|sent| sent["text"].clone()).collect::<Vec<_>>());
    served.stop().await.unwrap();
}
