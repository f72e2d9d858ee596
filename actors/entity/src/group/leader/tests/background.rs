//! Each kind of background work, step by step.

use super::{Bench, SECOND, room};
use crate::call::api::entity::Index;
use crate::call::api::migration::Stepped;
use crate::call::wire::protocol::{Fault, PresenceReport, Purpose, Scan, encoded};
use crate::error::EntityError;
use crate::group::leader::garbage::Garbage;
use crate::group::leader::indexes::Indexes;
use crate::group::leader::migrations::{Migrations, begin_migration};
use crate::group::leader::presence::Sessions;
use crate::group::leader::receipts::{Receipts, add_receipt};
use crate::group::leader::scheduler::{BackgroundWork, OwnCall};
use crate::store::indexes::{self, UNINDEXED};
use crate::store::migrations;
use crate::store::rows::{CALL_RECEIPT, ELEMENT, GARBAGE};
use ringwork_core::wire::blob::Blob;
use ringwork_platform::locks::locked;

#[test]
fn garbage_is_swept_in_steps_and_other_collections_stay() {
    let mut bench = Bench::new();
    let mut garbage = Garbage::new();
    assert_eq!(bench.finish(&mut garbage), 1);

    for element in 0..40 {
        bench.put(room("ann").element(1, &[element]), &[0; 10_000]);
    }
    bench.put(room("ann").element(2, b"kept"), b"");
    bench.put(room("ann").garbage(1), b"");
    garbage.note_stored(&room("ann").garbage(1));

    assert!(bench.finish(&mut garbage) > 3, "400 kB are more than one step may take");
    assert_eq!([bench.count(&[ELEMENT]), bench.count(&[GARBAGE])], [1, 0]);
}

fn scan_of_topics(bench: &Bench) -> Scan {
    let index = Some(bench.host.entities["rooms"].indexes[0].id());
    Scan { entity: "rooms".to_owned(), index, ..Scan::default() }
}

#[test]
fn an_index_serves_once_it_is_built_and_names_the_keys_that_it_lacks() {
    let mut bench = Bench::new();
    bench.put(room("ann").state(), b"cats");
    bench.put(room("bob").state(), &[0xff]);
    let mut built = Indexes::open(&mut bench.group).unwrap();
    bench.commit();
    assert!(built.check_scan(&bench.group, &scan_of_topics(&bench)).unwrap_err().contains("being built"));

    bench.finish(&mut built);
    assert_eq!(built.check_scan(&bench.group, &scan_of_topics(&bench)), Ok(()));
    assert!(bench.has(&indexes::entry(&room("ann"), b"cats").0));
    assert!(bench.has(&indexes::entry(&room("bob"), UNINDEXED).0) && built.may_lack_keys());

    bench.put(room("bob").state(), b"dogs");
    bench.host.pass(20 * SECOND);
    bench.step(&mut built);
    bench.step(&mut built);
    assert!(bench.has(&indexes::entry(&room("bob"), b"dogs").0) && !built.may_lack_keys());
}

#[test]
fn an_index_waits_for_an_upgrade_and_for_space() {
    let mut bench = Bench::new();
    let mut built = Indexes::open(&mut bench.group).unwrap();
    let mut refusal = |bench: &mut Bench| {
        bench.step(&mut built);
        bench.host.pass(2 * SECOND);
        bench.finish(&mut built);
        built.check_scan(&bench.group, &scan_of_topics(bench)).err()
    };

    *locked(&bench.host.outdated_member) = Some("n2".to_owned());
    assert!(refusal(&mut bench).unwrap().contains("newer release of ringwork on n2"));

    *locked(&bench.host.outdated_member) = None;
    *locked(&bench.host.lack_of_space) = Some("the disk is full".to_owned());
    assert!(refusal(&mut bench).unwrap().contains("cannot be built: the disk is full"));

    *locked(&bench.host.lack_of_space) = None;
    assert_eq!(refusal(&mut bench), None);
}

fn keys_of(calls: &[OwnCall]) -> Vec<&str> {
    calls.iter().map(|call| call.address.key()).collect()
}

#[test]
fn a_migration_calls_each_outdated_key_until_it_ends_or_fails_for_good() {
    let mut bench = Bench::new();
    for key in ["ann", "bob", "cat"] {
        bench.put(room(key).state(), b"old");
    }
    let mut migrating = Migrations::new(&bench.group);
    assert!(begin_migration(&mut bench.group, "rooms", 3).is_err(), "this program has version 2");
    begin_migration(&mut bench.group, "rooms", 2).unwrap();
    bench.commit();

    let calls = Vec::from_iter((0..4).flat_map(|_| bench.step(&mut migrating)));
    assert_eq!(keys_of(&calls), ["ann", "bob", "cat"]);

    let failure = Fault::Error(EntityError::Failed("a panic".to_owned()));
    for (key, answer) in
        [("ann", encoded(&Stepped::Finished)), ("bob", Err(Fault::Busy)), ("cat", Err(failure))]
    {
        migrating.end_migration_step(&mut bench.group, &room(key), answer);
    }
    bench.commit();
    assert_eq!(keys_of(&bench.step(&mut migrating)), ["bob"]);
    assert_eq!(bench.count(migrations::KEYS), 2);
}

#[test]
fn a_key_is_told_of_a_visitor_who_comes_and_whose_node_falls_silent() {
    let mut bench = Bench::new();
    bench.put(room("ann").state(), b"cats");
    let mut sessions = Sessions::new(bench.group.now());
    let told = |calls: Vec<OwnCall>| {
        let is_here =
            |call: OwnCall| matches!(call.visit.unwrap().purpose, Purpose::Presence { is_here: true, .. });
        Vec::from_iter(calls.into_iter().map(is_here))
    };

    // The second room does not exist, and is told nothing.
    let changes = ["ann", "bob"].map(|key| (Blob(room(key).present("eve")), true)).into();
    assert!(sessions.take(PresenceReport { session: bench.id(), number: 0, changes }, bench.group.now()));
    assert_eq!(told(bench.step(&mut sessions)), [true]);
    bench.put(room("ann").present("eve"), b"");

    let mut later = Vec::new();
    for _ in 0..13 {
        bench.host.pass(SECOND);
        later.extend(told(bench.step(&mut sessions)));
    }
    assert_eq!(later, [false]);
}

#[test]
fn a_repeat_gets_its_reply_and_is_refused_once_the_receipt_has_expired() {
    let mut bench = Bench::new();
    let mut receipts = Receipts::open(&mut bench.group).unwrap();
    let calls = Vec::from_iter((0..2500).map(|_| bench.call("ann")));
    assert!(matches!(receipts.receipt(&bench.group, &calls[0]), Ok(None)));

    bench.change(|group, changes| {
        calls.iter().try_for_each(|call| add_receipt(group, call, &"ok".into(), changes))
    });
    bench.host.pass(100 * SECOND);
    assert_eq!(bench.finish(&mut receipts), 1);
    assert_eq!(receipts.receipt(&bench.group, &calls[0]).unwrap(), Some("ok".into()));

    bench.host.pass(100 * SECOND);
    assert_eq!(bench.finish(&mut receipts), 3);
    assert_eq!(bench.count(&[CALL_RECEIPT]), 0);
    assert!(matches!(receipts.receipt(&bench.group, &calls[0]), Err(Fault::ReceiptExpired(_))));
}

#[test]
fn an_index_goes_on_only_with_variants_that_extend_the_last_ones() {
    let index = Index::new("status", || 3).continuing(|| &[1, 2]);
    for (stored, continued) in [
        (&[1][..], Some(vec![1, 3])),
        (&[1, 2], Some(vec![1, 2, 3])),
        (&[1, 3, 4], Some(vec![1, 3])),
        (&[1, 7], None),
        (&[4], None),
        (&[], None),
    ] {
        assert_eq!(index.continued(stored), continued, "{stored:?}");
    }
}
