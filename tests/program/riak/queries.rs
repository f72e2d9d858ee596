//! Tests of secondary indexes, data types and MapReduce over HTTP: what the suite of Riak's Python client does not try.

use super::*;
use ringwork_kv::mapreduce::Function;

ringwork_node::declare!(Function::map("test:length", |input, _| {
    assert_ne!(input.name.key(), b"panics");
    Ok(input.contents().map(|content| json!(content.value.len())).collect())
}));

pub(super) async fn post(client: &NodeClient, path: &str, body: Value) -> Answer {
    ask(client, Method::POST, path, &[JSON], &body.to_string()).await
}

pub(super) async fn create_type(client: &NodeClient, name: &str, props: Value) {
    let (path, props) = (format!("/admin/bucket-types/{name}"), json!({ "props": props }).to_string());
    assert!(ask(client, Method::PUT, &path, &[JSON], &props).await.is_success());
    assert!(post(client, &format!("{path}/activate"), json!({})).await.is_success());
}

#[actix_rt::test]
async fn a_query_follows_writes_and_deletes() {
    let (served, client) = served().await;
    for (key, term) in [("a", "5"), ("b", "-3, 7"), ("c", "6"), ("a", "9")] {
        put(&client, &format!("/buckets/b/keys/{key}?w=all"), &[("x-riak-index-n_int", term)], "v").await;
    }
    ask(&client, Method::DELETE, "/buckets/b/keys/c?w=all", &[], "").await;

    let path = "/buckets/b/index/n_int/-9/9?return_terms=true&max_results=2";
    let first = value(&get(&client, path, &[]).await);
    assert_eq!(first["results"], json!([{ "-3": "b" }, { "7": "b" }]));
    let rest =
        get(&client, &format!("{path}&continuation={}", first["continuation"].as_str().unwrap()), &[]).await;
    assert_eq!(value(&rest), json!({ "results": [{ "9": "a" }] }));

    for (path, expected) in [
        ("n/1", "Invalid query: {unknown_field_type,<<\"n\">>}"),
        ("n_int/x", "Invalid query: {field_parsing_failed,{<<\"n_int\">>,<<\"x\">>}}"),
        ("n_int/1/2?term_regex=a", "regular expressions on integer"),
        ("n_int/1?continuation=AAAA", "continuation"),
        ("n_int/1?max_results=0", "max_results"),
    ] {
        let refused = get(&client, &format!("/buckets/b/index/{path}"), &[]).await;
        assert!(refused.status == 400 && text(&refused).contains(expected), "{path}: {}", text(&refused));
    }
    served.stop().await.unwrap();
}

/// An earlier release would store such a request with its description in the value, so `import` must not send one.
#[actix_rt::test]
async fn a_description_with_a_content_type_header_is_refused() {
    let (served, client) = served().await;
    let headers = [("x-ringwork-description-bytes", "10"), ("content-type", "text/plain")];
    assert_eq!(put(&client, "/buckets/b/keys/k", &headers, "[{},[],[]]v").await.status, 400);
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn a_set_takes_updates_and_no_values() {
    let (served, client) = served().await;
    create_type(&client, "sets", json!({ "datatype": "set" })).await;
    let path = "/types/sets/buckets/b/datatypes/k";
    assert_eq!(value(&get(&client, path, &[]).await), json!({ "type": "set", "error": "notfound" }));
    assert_eq!(post(&client, path, json!({ "add_all": ["a", "b"] })).await.status, 204);

    let missing = post(&client, path, json!({ "remove": "c" })).await;
    assert_eq!((missing.status, text(&missing).as_str()), (412, "{precondition,{not_present,<<\"c\">>}}\n"));
    let removed = post(&client, &format!("{path}?returnbody=true"), json!({ "remove": "a" })).await;
    assert_eq!(value(&removed)["value"], json!(["b"]));

    assert_eq!(put(&client, "/types/sets/buckets/b/keys/k", &[], "plain").await.status, 400);
    assert_eq!(post(&client, "/types/sets/buckets/b/counters/new", json!(1)).await.status, 400);
    assert_eq!(post(&client, "/buckets/b/datatypes/k", json!({ "add": "a" })).await.status, 400);
    let large = post(&client, path, json!({ "add": "x".repeat(9000) })).await;
    assert_eq!((large.status, &value(&get(&client, path, &[]).await)["value"]), (413, &json!(["b"])));
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn maps_are_searched_by_the_types_of_their_fields() {
    let (served, client) = served().await;
    assert!(ask(&client, Method::PUT, "/search/index/people", &[JSON], "{}").await.is_success());
    create_type(&client, "maps", json!({ "datatype": "map", "search_index": "people" })).await;
    for (key, visits) in [("ann", 9), ("bob", 10)] {
        let inner = json!({ "update": { "city_register": format!("{key} town") } });
        let update = json!({ "update": { "visits_counter": visits, "home_map": inner } });
        post(&client, &format!("/types/maps/buckets/b/datatypes/{key}?w=all"), update).await;
    }

    // As texts, 9 would come after 10.
    let query = "visits_counter:[10 TO *] AND home_map.city_register:\"bob town\"";
    let job = json!({ "inputs": { "index": "people", "query": query }, "query": [] });
    let found = async {
        while text(&post(&client, "/mapred", job.clone()).await) != r#"[[["maps","b"],"bob"]]"# {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(120), found).await.unwrap();
    let all = json!({ "inputs": { "index": "people", "query": "visits_counter:[9 TO 10]" }, "query": [] });
    post(&client, "/solr/people/update?commit=true", json!([])).await;
    assert_eq!(value(&post(&client, "/mapred", all).await).as_array().unwrap().len(), 2);
    served.stop().await.unwrap();
}

#[actix_rt::test]
async fn a_job_passes_many_inputs_through_its_phases() {
    let (served, client) = served().await;
    let links = "</buckets/b/keys/1>; riaktag=\"t\", </buckets/b/keys/none>; riaktag=\"t\"";
    put(&client, "/buckets/b/keys/1?w=all", &[("link", links)], "22").await;
    let inputs = vec![json!(["b", "1"]); 1500];
    let (length, sum) =
        (json!({ "module": "test", "function": "length" }), json!({ "name": "Riak.reduceSum" }));
    let query = json!([{ "link": { "tag": "t" } }, { "map": length }, { "reduce": sum }]);
    assert_eq!(
        value(&post(&client, "/mapred", json!({ "inputs": inputs, "query": query })).await),
        json!([3000])
    );

    let both = json!([{ "map": { "name": "Riak.mapValuesJson", "keep": true } }, { "reduce": sum }]);
    let job = json!({ "inputs": { "bucket": "b", "key_filters": [["eq", "1"]] }, "query": both });
    assert_eq!(value(&post(&client, "/mapred", job.clone()).await), json!([[22], [22]]));
    assert!(text(&post(&client, "/mapred?chunked=true", job).await).contains(r#"{"phase":1,"data":[22]}"#));

    let failing = json!({ "inputs": [["b", "panics"]], "query": [{ "map": length }] });
    let failed = post(&client, "/mapred", failing.clone()).await;
    assert!(failed.status == 400 && text(&failed).contains("panicked"), "{}", text(&failed));
    assert!(text(&post(&client, "/mapred?chunked=true", failing).await).contains(r#"{"error":"#));
    served.stop().await.unwrap();
}
