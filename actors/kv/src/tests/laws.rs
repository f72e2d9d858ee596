//! Tests that the module satisfies the laws, and that the laws detect broken variants of it.

use crate::Blob;
use crate::content::Content;
use crate::harness::Harness;
use crate::keys::{KvList, KvRow};
use crate::kv::{Kv, KvConfig};
use crate::name::ObjectName;
use crate::object::{Conflicts, KvItem, Object};
use crate::rows::Standing;
use ringwork_core::clock::dotted::CausalContext;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::ids::{Dot, ReplicaId};
use ringwork_core::module::question::{Question, Seen};
use ringwork_core::module::store::Flow;
use ringwork_core::module::testing::{Draw, check_laws, check_listing_laws};

/// States of few objects by few replica ids, so that all combinations occur. The content of a write is derived from its
/// dot, because a dot identifies one write.
fn any_item(draw: &mut Draw) -> KvItem {
    let bucket: &[u8] = draw.pick(&[b"b".as_slice(), b"b\0", b"c"]).copied().unwrap_or_default();
    let key: &[u8] = draw.pick(&[b"k".as_slice(), b"\0k", b"k\xff"]).copied().unwrap_or_default();
    let kind = draw.pick(&["default", "t"]).copied().unwrap_or_default();
    let mut object = Object::new();
    for replica_id in 0..3u64 {
        for counter in 1..=draw.below(4) {
            let seen = if draw.one_in(2) { object.context() } else { CausalContext::new() };
            let content = Content {
                deleted: (replica_id + counter) % 3 == 0,
                modified: HybridTime(replica_id * 7 + counter),
                ..Content::of(format!("{replica_id}.{counter}").as_str())
            };
            assert!(object.put(
                content,
                &seen,
                Dot { actor: ReplicaId(replica_id), counter },
                Conflicts::Siblings
            ));
        }
    }
    if draw.one_in(4) {
        object.bury();
    }
    KvItem { name: ObjectName::new(kind, bucket, key).unwrap(), object }
}

fn any_list(draw: &mut Draw) -> KvList {
    let bucket_type = draw.pick(&["default", "t", "none"]).copied().unwrap_or_default().to_owned();
    match draw.below(3) {
        0 => KvList::Names { bucket_type },
        _ => KvList::Keys {
            bucket_type,
            bucket: draw.pick(&["b", "b\0", "c", "d"]).copied().unwrap_or_default().into(),
        },
    }
}

#[test]
fn the_module_is_lawful() {
    check_laws::<Kv>(&KvConfig::default(), any_item);
}

#[test]
fn lists_are_lawful() {
    check_listing_laws::<Kv>(&KvConfig::default(), any_item, any_list);
}

fn listed(harness: &Harness, list: &KvList, after: Option<&[u8]>) -> Vec<KvRow> {
    let mut rows = Vec::new();
    list.cover(&harness.keyspace.snapshot(), after, &mut |seen| {
        if let Seen::Row { row, .. } = seen {
            rows.push(row);
        }
        Flow::Continue(())
    })
    .unwrap();
    rows
}

#[test]
fn what_is_listed_is_what_can_be_read() {
    let mut harness = Harness::new();
    let mut draw = Draw::from_seed(5);
    for _ in 0..200 {
        harness.merge(any_item(&mut draw));
    }
    let mut object = Object::new();
    for (deleted, time) in [(false, 5), (true, 9)] {
        let content = Content { deleted, modified: HybridTime(time), ..Content::of("v") };
        let dot = Dot { actor: ReplicaId(7), counter: time };
        assert!(object.put(content, &CausalContext::new(), dot, Conflicts::Siblings));
    }
    harness.merge(KvItem { name: ObjectName::new("default", b"b", b"deleted last").unwrap(), object });
    let keys = KvList::Keys { bucket_type: "default".into(), bucket: "b".into() };
    let rows = listed(&harness, &keys, None);
    for conflicts in [Conflicts::Siblings, Conflicts::Latest, Conflicts::Overwrite, Conflicts::First] {
        let shown = rows.iter().filter(|row| row.1.is_readable_in(conflicts)).map(|row| row.0.clone());
        let items = harness.fold().into_iter();
        let of_bucket =
            items.filter(|item| item.name.bucket_type() == "default" && item.name.bucket() == b"b");
        let readable = of_bucket.filter(|item| !item.object.clone().shown(conflicts).is_dead());
        let expected: Vec<Blob> = readable.map(|item| item.name.key().into()).collect();
        assert_eq!(shown.collect::<Vec<_>>(), expected, "{conflicts:?}");
    }
    assert!(rows.iter().any(|row| row.1 == Standing::DeletedLast), "some tombstones stand beside values");
    // The next bucket begins after the last name of this one.
    let names = KvList::Names { bucket_type: "t".into() };
    let buckets = |after: Option<&[u8]>| {
        let first = listed(&harness, &names, after).first().cloned();
        first.map(|row| row.name().unwrap().bucket())
    };
    let mut found = Vec::new();
    let mut after = None;
    while let Some(bucket) = buckets(after.as_deref()) {
        after = Some(crate::name::last_of_bucket("t", &bucket));
        found.push(bucket);
    }
    let mut all: Vec<_> =
        listed(&harness, &names, None).into_iter().map(|row| row.name().unwrap().bucket()).collect();
    all.dedup();
    assert_eq!(found, all);
    assert!(all.len() > 1);
}
