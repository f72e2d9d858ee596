//! Parameters and headers that Riak's clients rarely send: empty, extreme, or not UTF-8.

use super::queries::{create_type, post};
use super::*;

const OBJECT: &str = "/buckets/b/keys/k";

#[actix_rt::test]
async fn rare_options_are_obeyed_or_refused() {
    let (served, client) = served().await;
    let extremes = format!("{}, {}", i64::MAX, i64::MIN);
    let headers =
        [("x-riak-index-a_bin", ""), ("x-riak-index-n_int", &extremes), ("content-encoding", "x-own")];
    put(&client, &format!("{OBJECT}?w=all"), &headers, "v").await;
    assert_eq!(get(&client, OBJECT, &[]).await.header("content-encoding"), Some("x-own"));
    assert_eq!(put(&client, OBJECT, &[("if-match", "")], "v").await.status, 412);
    assert_eq!(put(&client, &format!("{OBJECT}?asis=true"), &[], "v").await.status, 400);

    for (path, status, expected) in [
        ("/riak/b?props=false", 200, "{}"),
        ("/buckets/b/index/A_BIN/", 200, r#"["k"]"#),
        ("/buckets/b/index/a_bin/z/a", 200, "[]"),
        (&format!("/buckets/b/index/n_int/{}/{}", i64::MIN, i64::MAX), 200, r#"["k","k"]"#),
        ("/buckets/b/index/a_bin/x?pagination_sort=x", 400, "pagination_sort"),
        ("/types/none/buckets/b/index/a_bin/x", 404, "Unknown bucket type"),
        ("/buckets/b/counters/c?r=4", 400, "3"),
    ] {
        let answer = get(&client, path, &[]).await;
        assert!(answer.status == status && text(&answer).contains(expected), "{path}: {}", text(&answer));
    }
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn an_old_tag_hides_no_new_sibling() {
    let (served, client) = served().await;
    create_type(&client, "many", json!({})).await;
    let path = format!("/types/many{OBJECT}");
    put(&client, &path, &[], "first").await;
    let tag = get(&client, &path, &[]).await.header("etag").unwrap().replace('"', "");
    put(&client, &path, &[], "second").await;

    assert_eq!(get(&client, &path, &[("if-none-match", &tag)]).await.status, 300);
    assert_eq!(get(&client, &format!("{path}?vtag={tag}"), &[("if-none-match", &tag)]).await.status, 304);
    assert_eq!(ask(&client, Method::DELETE, &path, &[("if-match", &tag)], "").await.status, 412);
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn a_set_is_asked_for_one_member() {
    let (served, client) = served().await;
    create_type(&client, "sets", json!({ "datatype": "set" })).await;
    let path = "/types/sets/buckets/b/datatypes/k";
    let read = async |query: &str| value(&get(&client, &format!("{path}?{query}"), &[]).await);
    assert_eq!(read("member=a").await["error"], "notfound");

    assert_eq!(ask(&client, Method::POST, path, &[JSON], r#"{"add":"a","add":"b"}"#).await.status, 400);
    post(&client, path, json!({ "add_all": ["a", "b", "\":".repeat(2500)] })).await;
    assert_eq!(read("member=a").await, json!({ "type": "set", "value": ["a"] }));
    assert!(text(&post(&client, path, json!({ "remove": ["a", "c"] })).await).contains("<<\"c\">>"));
    for status in [204, 412] {
        assert_eq!(post(&client, path, json!({ "remove": "a" })).await.status, status);
    }
    assert_eq!(read("member=a").await["value"], json!([]));

    let all = read("include_context=false&timeout=0").await;
    assert_eq!((&all["value"][1], all.get("context")), (&json!("b"), None));
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn a_job_keeps_keys_that_are_not_utf8() {
    let (served, client) = served().await;
    assert!(ask(&client, Method::PUT, "/search/index/all", &[JSON], "{}").await.is_success());
    create_type(&client, "t", json!({ "search_index": "all" })).await;
    for key in ["%F0", "%F1", "%EF%BF%BD"] {
        put(&client, &format!("/types/t/buckets/b/keys/{key}?w=all"), &[], "2").await;
    }

    let run = async |inputs: &Value, query: &Value| {
        text(&post(&client, "/mapred", json!({ "inputs": inputs, "query": query })).await)
    };
    let union = json!({ "reduce": { "name": "riak_kv_mapreduce:reduce_set_union" } });
    let query = json!([union, { "map": { "name": "Riak.mapValuesJson" } }]);
    let (bucket, search) = (json!(["t", "b"]), json!({ "index": "all", "query": "*:*" }));
    assert_eq!(run(&bucket, &query).await, "[2,2,2]");
    assert_eq!(run(&bucket, &json!([union])).await.matches('\u{fffd}').count(), 3);
    ringwork_test_support::eventually("all are found", async || run(&search, &query).await == "[2,2,2]")
        .await;
    served.stop().await.unwrap();
}
