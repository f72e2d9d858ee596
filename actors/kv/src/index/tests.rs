//! Tests of secondary indexes on one vnode, against a plain scan of its objects.

use super::*;
use crate::command::{KvCommand, Put};
use crate::content::IndexEntry;
use crate::harness::{Harness, delete, put};
use crate::kv::{Kv, KvConfig};
use crate::limits::INDEXED_BYTES_MAX;
use crate::props::PutRules;
use proptest::prelude::*;
use ringwork_core::module::question::Question;

fn indexed(key: &str, entries: &[(&str, &[u8])]) -> Put {
    let mut put = put(key, "v");
    put.content.indexes =
        entries.iter().map(|(index, term)| IndexEntry::parse(index, term).unwrap()).collect();
    put
}

fn range(index: &str, first: &[u8], last: &[u8]) -> IndexQuery {
    IndexQuery::range("default", b"b", index, first, last).unwrap()
}

type Found = Vec<(IndexTerm, Vec<u8>)>;

/// Asks for one row at a time, each with the continuation of the last.
fn find(vnode: &Harness, query: &IndexQuery, conflicts: Conflicts) -> Result<Found, KvError> {
    let (mut found, mut after) = (Vec::new(), None::<Vec<u8>>);
    loop {
        let mut next = None;
        let list = query.to_list(conflicts);
        Question::<Kv>::cover(&list, &vnode.keyspace.snapshot(), after.as_deref(), &mut |seen| match seen {
            Seen::Row { row, .. } => {
                next = Some(row.0);
                Flow::Break(())
            }
            _ => Flow::Continue(()),
        })?;
        let Some(row) = next else { return Ok(found) };
        found.extend(query.entry_of(&row).map(|entry| (entry.term, entry.key)));
        after = Some(query.row_after(&query.continuation(&row)).unwrap());
    }
}

fn keys(vnode: &Harness, query: &IndexQuery) -> Result<Vec<String>, KvError> {
    let found = find(vnode, query, Conflicts::Siblings)?;
    Ok(found.into_iter().map(|(_, key)| String::from_utf8(key).unwrap()).collect())
}

proptest! {
    #[test]
    fn queries_find_what_readers_see(
        steps in prop::collection::vec((0..2usize, 0..5u8, 0..4u8, 0..5usize, -2..3i64), 0..30),
        (first, last) in (0..5usize, 0..5usize),
    ) {
        const TERMS: [&[u8]; 5] = [b"", b"a", b"a\0", b"a\0\0b", b"a\xff"];
        let mut vnodes = [Harness::new(), Harness::with(KvConfig::default(), 2)];
        for (at, what, key, term, number) in steps {
            let key = key.to_string();
            let seen = vnodes[at].get(&key).context();
            let new = indexed(&key, &[("t_bin", TERMS[term]), ("n_int", number.to_string().as_bytes())]);
            match what {
                0 => _ = vnodes[at].put(new),
                1 => _ = vnodes[at].put(Put { seen, ..new }),
                2 => _ = vnodes[at].put(Put { rules: PutRules::default(), ..new }),
                3 => _ = vnodes[at].put(delete(&key, seen)),
                _ => vnodes[1 - at].fold().into_iter().for_each(|item| _ = vnodes[at].merge(item)),
            }
            vnodes[at].pass(1500);
        }

        for conflicts in [Conflicts::Siblings, Conflicts::Latest, Conflicts::First] {
            for query in [range("t_bin", TERMS[first], TERMS[last]), range("n_int", b"-1", b"1")] {
                let (low, high) = query.range.clone().unwrap();
                let mut expected = std::collections::BTreeSet::new();
                for item in vnodes[0].fold() {
                    let object = item.object.shown(conflicts);
                    let entries = object.siblings().flat_map(|sibling| &sibling.content.indexes);
                    let within = entries.filter(|of| of.field == query.index && low <= of.term && of.term <= high);
                    expected.extend(within.map(|entry| (entry.term.clone(), item.name.key().to_vec())));
                }
                prop_assert_eq!(find(&vnodes[0], &query, conflicts).unwrap(), Vec::from_iter(expected));
            }
        }
    }
}

#[test]
fn keys_and_patterns_can_be_queried() {
    let mut vnode = Harness::new();
    for key in ["a", "b", "bb", "c"] {
        vnode.stored(indexed(key, &[("t_bin", format!("x{key}").as_bytes())]));
    }
    assert_eq!(keys(&vnode, &range("$key", b"b", b"bb")).unwrap(), ["b", "bb"]);
    assert_eq!(keys(&vnode, &range("$bucket", b"_", b"_")).unwrap().len(), 4);
    assert_eq!(keys(&vnode, &range("T_Bin", b"a", b"z").matching("b$").unwrap()).unwrap(), ["b", "bb"]);
    assert!(range("t_bin", b"a", b"z").matching("(?=a)").unwrap_err().to_string().contains("look-around"));
    assert!(range("t_bin", b"a", b"z").row_after(&range("u_bin", b"a", b"z").continuation(b"row")).is_err());
}

#[test]
fn a_range_may_end_beyond_64_bits() {
    let mut vnode = Harness::new();
    for (key, term) in [("least", i64::MIN), ("most", i64::MAX)] {
        vnode.stored(indexed(key, &[("n_int", term.to_string().as_bytes())]));
    }

    let found =
        |first: &str, last: &str| keys(&vnode, &range("n_int", first.as_bytes(), last.as_bytes())).unwrap();
    let (low, high) = ("-99999999999999999999", "18446744073709551615");
    assert_eq!(found(low, high), ["least", "most"]);
    assert!(found(high, high).is_empty() && found(low, low).is_empty());
    assert!(IndexQuery::range("default", b"b", "n_int", b"0", b"99999999999999999999x").is_err());
}

#[test]
fn long_entries_are_found() {
    let mut vnode = Harness::new();
    let lengths = [1, INDEXED_BYTES_MAX - 1, INDEXED_BYTES_MAX, INDEXED_BYTES_MAX + 1, 200_000];
    let terms = lengths.map(|length| vec![b'm'; length]);
    for (key, term) in terms.iter().enumerate() {
        vnode.stored(indexed(&key.to_string(), &[("t_bin", term)]));
    }

    for (first, last) in (0..terms.len()).flat_map(|last| (0..=last).map(move |first| (first, last))) {
        let mut found =
            find(&vnode, &range("t_bin", &terms[first], &terms[last]), Conflicts::Siblings).unwrap();
        found.sort();
        let entry = |key: usize| (IndexTerm::Binary(terms[key].clone().into()), key.to_string().into_bytes());
        assert!(found.into_iter().eq((first..=last).map(entry)), "{first} to {last}");
    }

    let seen = vnode.get("4").context();
    vnode.stored(delete("4", seen));
    assert_eq!(keys(&vnode, &range("t_bin", b"a", b"z")).unwrap().len(), 4);
}

#[test]
fn long_entries_of_the_third_release_are_indexed() {
    let (mut vnode, query) = (Harness::new(), range("t_bin", b"a", b"z"));
    vnode.stored(indexed("k", &[("t_bin", &[b'm'; 5000])]));
    let entry = vnode.rows().into_iter().find(|row| row.starts_with(b"\0i")).unwrap();
    vnode.vnode.store.remove(entry.clone());
    vnode.vnode.store.put([b"\0l", &entry[2..14], b"k"].concat(), vec![1, 15]);
    vnode.end_turn();

    vnode.start();
    assert!(matches!(keys(&vnode, &query), Err(KvError::IndexesUnbuilt)));
    vnode.pass(1000);
    assert_eq!(keys(&vnode, &query).unwrap(), ["k"]);
    assert!(vnode.rows().iter().all(|row| !row.starts_with(b"\0l")), "the next start would build them again");
}

#[test]
fn objects_of_earlier_releases_are_indexed_in_the_background() {
    let (mut vnode, query) = (Harness::new(), range("n_int", b"0", b"9"));
    (0..1200).for_each(|key| _ = vnode.stored(indexed(&format!("{key:04}"), &[("n_int", b"1")])));
    vnode.rows().into_iter().filter(|row| row[0] == 0).for_each(|row| vnode.vnode.store.remove(row));
    vnode.end_turn();
    assert!(matches!(keys(&vnode, &query), Err(KvError::IndexesUnbuilt)));

    // Objects on both sides of the place that the build has reached change meanwhile.
    vnode.try_run(KvCommand::Reap).unwrap();
    assert!(matches!(keys(&vnode, &query), Err(KvError::IndexesUnbuilt)));
    for key in ["0001", "1100"] {
        let seen = vnode.get(key).context();
        vnode.stored(Put { seen, ..indexed(key, &[("n_int", b"10")]) });
    }
    vnode.pass(1000);
    assert_eq!(keys(&vnode, &query).unwrap().len(), 1198);
    assert_eq!(keys(&vnode, &range("n_int", b"10", b"10")).unwrap(), ["0001", "1100"]);
}

#[test]
fn the_rows_do_not_change() {
    let mut vnode = Harness::new();
    vnode.stored(indexed("k", &[("n_int", b"-2"), ("t_bin", b"a\0")]));
    let expected: [&[u8]; 5] = [
        b"\0E",
        b"\0iq\xe3U_\x98\xe7\xf0\x8f\x87g\xe6\xb9a\0\xff\0\0k",
        b"\0i\xccM\xa9*/\xe6O\xd5\xdb\xad\x9d?\x7f\xff\xff\xff\xff\xff\xff\xfek",
        b"\0x",
        b"default\0b\0\0k",
    ];
    assert_eq!(vnode.rows(), expected);
}
