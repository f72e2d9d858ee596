//! Tests of jobs and results as Erlang terms.

use super::term::{DEPTH_MAX, TERMS_MAX, decode, encode};
use super::*;
use proptest::collection::vec;
use proptest::prelude::*;
use ringwork_kv::mapreduce::{Inputs, Work, input_to_json};

fn binary(bytes: &[u8]) -> Term {
    eetf::Binary::from(bytes).into()
}

fn pair(first: Term, second: Term) -> Term {
    tuple(vec![first, second])
}

fn job(inputs: Term, phases: Vec<Term>) -> Vec<u8> {
    encode(&list(vec![pair(atom("inputs"), inputs), pair(atom("query"), list(phases))])).unwrap()
}

fn reduce(name: &str, argument: Term) -> Term {
    let function = tuple(vec![atom("modfun"), atom("riak_kv_mapreduce"), atom(name)]);
    tuple(vec![atom("reduce"), function, argument, atom("true")])
}

#[test]
fn inputs_have_all_of_riaks_forms() {
    let read = |inputs| read_job(&job(inputs, Vec::new())).unwrap().0.inputs;
    let typed = pair(binary(b"t"), binary(b"\xff"));
    assert!(matches!(read(binary(b"b")), Inputs::Bucket { bucket, .. } if bucket == b"b"));
    assert!(matches!(read(typed.clone()), Inputs::Bucket { bucket, .. } if bucket == b"\xff"));

    let filtered = read(pair(binary(b"b"), from_value(&json!([["eq", "k"]]))));
    assert!(
        matches!(filtered, Inputs::Bucket { filter, .. } if filter.accepts(b"k") && !filter.accepts(b"l"))
    );
    let range = tuple(vec![atom("index"), typed, binary(b"n_int"), binary(b"1"), from_value(&json!(5))]);
    assert!(matches!(read(range), Inputs::Index(_)));
    let search = tuple(vec![atom("search"), binary(b"i"), eetf::ByteList::from(b"a:b".to_vec()).into()]);
    assert!(matches!(read(search), Inputs::Search { query, .. } if query == "a:b"));
}

#[test]
fn names_come_back_as_in_riak() {
    let (plain, typed) =
        (vec![binary(b"b"), binary(b"\xf0")], vec![pair(binary(b"t"), binary(b"b")), binary(b"k")]);
    let inputs = list(vec![tuple(plain.clone()), pair(tuple(typed.clone()), atom("undefined"))]);
    let once = list(vec![atom("reduce_phase_only_1")]);
    let phases = vec![reduce("reduce_sort", once), reduce("reduce_identity", atom("none"))];
    let (job, results) = read_job(&job(inputs.clone(), phases)).unwrap();
    assert!(matches!(job.phases[0].work, Work::Reduce(reducer) if !reducer.is_repeatable()));

    let Inputs::Objects(objects) = job.inputs else { panic!() };
    let values =
        Vec::from_iter(objects.into_iter().map(|(name, data)| input_to_json(&name, data).to_string()));
    assert_eq!(results.encode(0, &values), encode(&inputs));
    assert_eq!(results.encode(1, &values), encode(&list(vec![list(plain), list(typed)])));
}

#[test]
fn options_can_be_atoms() {
    assert_eq!(argument(&atom("include_keydata")), Ok(json!("include_keydata")));
    assert_eq!(argument(&pair(atom("sub"), binary(b"x"))), Ok(json!({ "sub": "x" })));
}

#[test]
fn hostile_terms_are_refused() {
    let many = [&b"i"[..], &(TERMS_MAX as u32).to_be_bytes(), &vec![b'j'; TERMS_MAX]].concat();
    let deep = [b"h\x01".repeat(DEPTH_MAX + 1), b"j".to_vec()].concat();
    for (bytes, expected) in [
        (&b"l\xff\xff\xff\xffj"[..], "cut off"),
        (b"m\xff\xff\xff\xff", "cut off"),
        (&many, "500000 terms"),
        (&deep, "32 deep"),
        (&vec![b'j'; JOB_BYTES_MAX], "4194304 bytes"),
        (b"P\xff\xff\xff\xff", "compressed"),
        (b"q", "a fun is not run"),
        (b"R\0", "only atoms"),
        (b"jj", "more bytes"),
    ] {
        let error = read_job(&[b"\x83", bytes].concat()).err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

fn terms() -> impl Strategy<Value = Term> {
    let simple = prop_oneof![
        "true|null|index|map|[a-zü]{0,5}".prop_map(|name| atom(&name)),
        prop_oneof![0..300i64, any::<i64>()].prop_map(|number| from_value(&json!(number))),
        (-1e9..1e9f64).prop_map(|number| from_value(&json!(number))),
        vec(any::<u8>(), 0..4).prop_map(|bytes| binary(&bytes)),
    ];
    simple.prop_recursive(4, 30, 5, |inner| {
        let object = |value| pair(atom("struct"), list(vec![pair(binary(b"name"), value)]));
        prop_oneof![
            vec(inner.clone(), 0..5).prop_map(list),
            vec(inner.clone(), 0..5).prop_map(tuple),
            inner.prop_map(object)
        ]
    })
}

proptest! {
    #[test]
    fn a_term_passes_through_json_unchanged(term in terms()) {
        let text = to_value(&decode(&encode(&term).unwrap()).unwrap()).unwrap().to_string();
        prop_assert_eq!(from_value(&serde_json::from_str(&text).unwrap()), term);
    }

    #[test]
    fn a_damaged_job_causes_no_panic(inputs in terms(), phase in terms(), damage in vec(any::<(usize, u8)>(), 0..3)) {
        let mut bytes = job(inputs, vec![reduce("reduce_sum", phase.clone()), phase]);
        let length = bytes.len();
        damage.into_iter().for_each(|(at, byte)| bytes[at % length] = byte);
        read_erlang(&bytes);
    }
}
