//! What a call leaves beside the state of its key: events, past calls, traces and the list of its collections.

use super::{Bench, SECOND, reply_to, room};
use crate::call::api::context::{Effects, Schedule};
use crate::call::wire::protocol::{Events, Staged};
use crate::error::EntityError;
use crate::group::leader::events::{self, Followers};
use crate::group::leader::history::{self, History};
use crate::group::leader::receipts::Receipts;
use crate::group::leader::{collections, traces};
use crate::store::rows::Collections;
use ringwork_core::wire::{codec, stored};
use ringwork_platform::spans::TraceContext;

fn emit(bench: &mut Bench, count: usize) {
    let effects = Effects { events: vec!["1".to_owned(); count], ..Effects::default() };
    bench.change(|group, changes| events::add_events(group, &room("ann"), &effects, changes));
}

#[test]
fn a_follower_waits_for_the_next_event_and_is_told_of_a_gap() {
    let mut bench = Bench::new();
    let mut followers = Followers::default();
    emit(&mut bench, 2);
    let (reply, answers) = reply_to();
    followers.follow(&bench.group, room("ann"), Some(2), reply);
    assert!(answers.try_recv().is_err());

    emit(&mut bench, 1);
    followers.wake_followers(&bench.group, &room("ann").newest_event());
    let page: Events = codec::decode(&answers.try_recv().unwrap().unwrap()).unwrap();
    assert_eq!([page.after, page.last_id()], [2, 3]);

    emit(&mut bench, 1000);
    let behind = events::page(&|row| bench.group.pending.get(row), &room("ann"), Some(2), false);
    assert_eq!(behind.err(), Some(EntityError::Behind { newest: 1003 }));
}

#[test]
fn a_key_keeps_its_last_calls_until_it_is_deleted() {
    let mut bench = Bench::new();
    bench.put(room("ann").state(), b"cats");
    for is_declined in [false, false, true] {
        let call = bench.call("ann");
        bench.change(|group, changes| history::add_past_call(group, &call, is_declined, changes));
    }
    let declined = |bench: &Bench| {
        let calls = history::of_key(&bench.group.pending.stored, &room("ann")).unwrap().calls;
        Vec::from_iter(calls.iter().map(|call| call.declined))
    };
    assert_eq!(declined(&bench), [false, true]);

    bench.change(|group, changes| History::open(group)?.erase_history(group, &room("ann"), false, changes));
    assert!(declined(&bench).is_empty());
}

#[test]
fn only_a_job_that_is_due_soon_keeps_the_trace_of_its_call() {
    let mut bench = Bench::new();
    let mut call = bench.call("ann");
    call.cause.trace = Some(TraceContext { trace_id: [1; 16], span_id: std::num::NonZeroU64::MIN, hops: 0 });

    for (delay, is_traced) in [(SECOND, true), (7200 * SECOND, false)] {
        let timer = bench.timer("ann", "tick", delay);
        bench.change(|group, changes| {
            traces::pass_trace_on(group, &call, &timer, &Schedule::Independent, changes)
        });
        assert_eq!(bench.has(&room("ann").trace_of(timer.id())), is_traced);
    }
}

#[test]
fn a_collection_that_the_state_no_longer_has_becomes_garbage() {
    let mut bench = Bench::new();
    bench.put(room("ann").collections(), &stored(&Collections { ids: vec![7], listed_bytes: None }).unwrap());
    assert_eq!(collections::is_listed(&bench.group, &room("ann"), &room("ann").garbage(7)), Ok(true));

    bench.change(|group, changes| collections::list_collections(group, &room("ann"), b"none", &[], changes));
    assert!(bench.has(&room("ann").garbage(7)) && !bench.has(&room("ann").collections()));
}

#[test]
fn staged_elements_become_garbage_at_their_deadline() {
    let mut bench = Bench::new();
    let mut receipts = Receipts::open(&mut bench.group).unwrap();
    let deadline_ms = bench.group.now_ms() + 1000;
    let elements = vec![("key".into(), "value".into())];
    let staged = Staged { address: room("ann"), collection: 7, deadline_ms, is_first: true, elements };
    collections::stage(&mut bench.group, staged.clone()).unwrap();
    bench.commit();
    assert!(bench.has(&room("ann").element(7, b"key")) && !bench.has(&room("ann").garbage(7)));

    bench.host.pass(2 * SECOND);
    bench.finish(&mut receipts);
    assert!(bench.has(&room("ann").garbage(7)));
    assert!(collections::stage(&mut bench.group, staged).is_err());
}
