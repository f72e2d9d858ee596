//! Tests of the parsing of jobs, of key filters, and of the built-in functions.

use super::*;
use proptest::prelude::*;

fn job(inputs: Value, query: Value) -> Result<Job, String> {
    Job::parse(json!({ "inputs": inputs, "query": query }).to_string().as_bytes())
        .map_err(|error| error.to_string())
}

fn reduce(name: &str, values: Value, argument: Value) -> Value {
    let reducer = Function::reducer(name, &argument).unwrap();
    reducer.reduce(values.as_array().unwrap().clone(), &argument).map_or_else(Value::from, Value::from)
}

#[test]
fn inputs_have_all_of_riaks_forms() {
    let inputs = |inputs| job(inputs, json!([])).unwrap().inputs;
    assert!(matches!(inputs(json!("b")), Inputs::Bucket { bucket_type, .. } if bucket_type == "default"));
    assert!(matches!(inputs(json!(["t", "b"])), Inputs::Bucket { bucket_type, .. } if bucket_type == "t"));
    assert!(matches!(
        inputs(json!({ "bucket": "b", "index": "n_int", "start": 1, "end": "5" })),
        Inputs::Index(_)
    ));
    assert!(
        matches!(inputs(json!({ "bucket": "i", "query": "a:b" })), Inputs::Search { index, .. } if index == "i")
    );
    let search = json!({ "module": "yokozuna", "function": "mapred_search", "arg": ["i", "a:b"] });
    assert!(matches!(inputs(search), Inputs::Search { .. }));

    let Inputs::Objects(objects) = inputs(json!([["b", "k"], ["b", "k", 5, "t"], [["t", "b"], "k", 5]]))
    else {
        panic!()
    };
    let back: Vec<Value> = objects.into_iter().map(|(name, data)| input_to_json(&name, data)).collect();
    assert_eq!(back, [json!(["b", "k"]), json!([["t", "b"], "k", 5]), json!([["t", "b"], "k", 5])]);
}

#[test]
fn source_and_mistakes_are_refused_by_name() {
    for (phase, expected) in [
        (json!({ "map": { "language": "javascript", "source": "function(v) {}" } }), "JavaScript source"),
        (json!({ "map": { "language": "javascript", "bucket": "js", "key": "f" } }), "JavaScript source"),
        (json!({ "reduce": { "language": "erlang", "source": "fun() -> ok end." } }), "Erlang source"),
        (json!({ "reduce": { "name": "Riak.reduceSort", "arg": "function(a, b) {}" } }), "JavaScript source"),
        (json!({ "map": { "name": "Riak.reduceSum" } }), "no map function"),
        (json!({ "map": { "name": "Riak.mapValues", "kep": true } }), "no field \"kep\""),
    ] {
        let error = job(json!("b"), json!([phase])).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn json_that_looks_like_bytes_stays_as_it_is() {
    let text = json!([binary::to_value(b"\xff"), { "\0\0": 1 }]).to_string();
    assert_eq!(binary::to_plain_json(binary::from_plain_json(text.as_bytes()).unwrap().to_string()), text);
}

#[test]
fn key_filters_select_keys() {
    let keys = ["basho-20100601", "google-20110203", "Yahoo-x", "a%20b+c"];
    for (filter, expected) in [
        (json!([["tokenize", "-", 1], ["eq", "basho"]]), vec![0]),
        (json!([["tokenize", "-", 2], ["string_to_int"], ["between", 20100101, 20110203, false]]), vec![0]),
        (json!([["tokenize", "-", 2], ["string_to_int"], ["greater_than", 5.5]]), vec![0, 1]),
        (json!([["to_lower"], ["or", [["starts_with", "ya"]], [["ends_with", "03"]]]]), vec![1, 2]),
        (json!([["and", [["matches", "o.*0"]], ["not", [["matches", "^g"]]]]]), vec![0]),
        (json!([["urldecode"], ["set_member", "a b c", "z"]]), vec![3]),
        (json!([["tokenize", "-", 1], ["similar_to", "gogle", 1]]), vec![1]),
    ] {
        let parsed = KeyFilter::parse(&filter).unwrap();
        let found: Vec<usize> = (0..keys.len()).filter(|key| parsed.accepts(keys[*key].as_bytes())).collect();
        assert_eq!(found, expected, "{filter}");
    }
    assert!(KeyFilter::parse(&json!([["tokenize", "-", 0]])).is_err());
}

#[test]
fn integers_may_exceed_64_bits() {
    let filter = KeyFilter::parse(&json!([["string_to_int"], ["greater_than", 4]])).unwrap();
    assert!(filter.accepts(b"18446744073709551617"));

    let inputs = |inputs| job(inputs, json!([])).unwrap().inputs;
    let range = |start: Value, end: Value| {
        inputs(json!({ "bucket": "b", "index": "n_int", "start": start, "end": end }))
    };
    let (wide, widest) = (range(json!(-2f64.powi(63)), json!(1e20)), range(json!(i64::MIN), json!(i64::MAX)));
    assert_eq!(format!("{wide:?}"), format!("{widest:?}"));
}

#[test]
fn reducers_give_riaks_results() {
    let missing = json!({ "not_found": {} });
    assert_eq!(reduce("Riak.reduceSum", json!([1, 2, missing]), Value::Null), json!([3]));
    assert_eq!(reduce("Riak.reduceSum", json!([1, "2"]), Value::Null), json!("\"2\" is not a number"));
    assert_eq!(reduce("Riak.reduceSort", json!([9, 10]), Value::Null), json!([10, 9]));
    assert_eq!(reduce("Riak.reduceSlice", json!([1, 2, 3]), json!([1, 2])), json!([2]));
    let union = reduce("riak_kv_mapreduce:reduce_set_union", json!(["a", 10, 9, "a", [1]]), Value::Null);
    assert_eq!(union, json!([9, 10, [1], "a"]));
    let sums =
        reduce("riak_kv_mapreduce:reduce_plist_sum", json!([{ "a": 1 }, { "a": 2, "b": 0.5 }]), Value::Null);
    assert_eq!(sums, json!([{ "a": 3, "b": 0.5 }]));
}

proptest! {
    #[test]
    fn reducing_in_parts_gives_the_same(values in prop::collection::vec(-9..9i64, 0..12), at in 0..12usize) {
        let erlang = ["identity", "sort", "set_union", "sum", "count_inputs", "string_to_integer"];
        let javascript = ["Sum", "Min", "Max", "Sort", "NumericSort", "Limit"];
        let names = erlang.map(|name| format!("riak_kv_mapreduce:reduce_{name}"));
        for name in names.into_iter().chain(javascript.map(|name| format!("Riak.reduce{name}"))) {
            let argument = if name.ends_with("Limit") { json!(3) } else { Value::Null };
            let (first, rest) = values.split_at(at.min(values.len()));
            let mut parts = reduce(&name, json!(first), argument.clone()).as_array().unwrap().clone();
            parts.extend(rest.iter().map(|value| json!(value)));
            prop_assert_eq!(reduce(&name, parts.into(), argument.clone()), reduce(&name, json!(values), argument));
        }
    }
}
