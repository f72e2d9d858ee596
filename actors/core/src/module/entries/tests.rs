//! Tests of the versions of entries, and of the comparison of replicas.

use super::*;
use crate::clock::hybrid::{HybridTime, Stamp};
use crate::ids::{Boot, NodeId};
use crate::module::outbox::{Outgoing, Starter};
use crate::module::testing::{Draw, check_laws};

/// With `JOINS`, the larger value is kept.
struct Plain<const JOINS: bool>;

impl<const JOINS: bool> EntryModule for Plain<JOINS> {
    const SERVICE: &'static str = "plain";
    const DURABLE: bool = true;
    const REMOVALS_KEPT: Duration = Duration::MAX;
    const JOIN: Option<JoinEncoded> = if JOINS { Some(|one, other| one.max(other).clone()) } else { None };
    type Config = ();

    fn actors(_: &()) -> Box<dyn Any + Send + Sync> {
        Box::new(())
    }
}

fn call(time: u64) -> CallId {
    CallId::of(Stamp { time: HybridTime(time), node: NodeId([0; 16]), boot: Boot(0) })
}

fn change<M: EntryModule>(versions: &mut Versions<M>, value: Option<&str>, time: u64) -> Option<Change> {
    versions.change((&"ann".into(), b"1"), value.map(Blob::from), Writer::new(call(time), false, false))
}

fn written<M: EntryModule>(versions: &mut Versions<M>, value: Option<&str>, time: u64) -> Entry {
    let Some(Change::Written(entry)) = change(versions, value, time) else { panic!("{value:?} at {time}") };
    entry
}

fn drawn<const JOINS: bool>(draw: &mut Draw) -> Stored<Plain<JOINS>> {
    if draw.one_in(4) {
        let message = Outgoing::new("other", b"bob", Some("hello"), &draw.below(2));
        let job = Starter::new(call(draw.below(2)), 5).message(b"ann", message).unwrap();
        let steps = [job.clone(), job.claimed(5).unwrap(), job.clone().failed(6, "no"), job.done(7)];
        return Stored::of_job(draw.pick(&steps).unwrap().clone());
    }
    let value = draw.pick(&[None, Some("a"), Some("b")]).unwrap().map(Blob::from);
    let changed = (JOINS && value.is_some()).then(|| call(3 + draw.below(3)));
    let id = vec![draw.below(2) as u8].into();
    Stored::of_entry(Entry { key: "ann".into(), id, replaced: call(draw.below(3)), changed, value })
}

#[test]
fn entries_and_jobs_are_lawful() {
    check_laws::<OfEntries<Plain<false>>>(&(), drawn);
    check_laws::<OfEntries<Plain<true>>>(&(), drawn);
}

#[test]
fn a_late_call_does_not_replace_a_later_one() {
    let mut versions = Versions::<Plain<false>>::default();
    let later = written(&mut versions, Some("later"), 9);
    assert_eq!(change(&mut versions, Some("later"), 10), None);

    let Some(Change::Overtaken(late)) = change(&mut versions, None, 5) else { panic!() };
    assert!(late.written() > later.written());
    assert_eq!(versions.join(later.clone(), || None), Some(later));
}

#[test]
fn changes_follow_a_call_that_may_touch_any_entry() {
    let mut versions = Versions::<Plain<false>>::default();
    let mut follows = |time, names| versions.follows(b"ann", Writer::new(call(time), false, names));
    assert_eq!([follows(20, true), follows(10, false)], [None, None]);
    assert_eq!([follows(9, true), follows(11, true)], [Some(call(10)), None]);
}

#[test]
fn changes_without_a_call_lose_against_the_very_next_call() {
    let now = call(HybridTime::at_ms(3_600_000).0);
    for is_checked in [false, true] {
        let mut here = Versions::<Plain<false>>::default();
        written(&mut here, Some("old"), 1);

        for value in ["a", "b", "c"] {
            let writer = Writer::without_call(now, is_checked);
            let change = here.change((&"ann".into(), b"1"), Some(value.into()), writer);
            let Some(Change::Written(entry)) = change else { panic!() };
            assert!(call(1) < entry.written() && entry.written() < call(2));
        }
    }
}

#[test]
fn old_news_do_not_undo_a_change() {
    let mut versions = Versions::<Plain<false>>::default();
    let old = written(&mut versions, Some("old"), 1);
    written(&mut versions, Some("new"), 2);
    assert_eq!(versions.join(old, || None), None);
}

#[test]
fn values_are_joined_until_a_removal() {
    let (mut here, mut there) = (Versions::<Plain<true>>::default(), Versions::<Plain<true>>::default());
    written(&mut here, Some("a"), 9);
    let theirs = written(&mut there, Some("z"), 5);
    assert_eq!(here.join(theirs.clone(), || Some("a".into())).unwrap().value, Some("z".into()));

    let removal = written(&mut here, None, 10);
    assert!(matches!(change(&mut here, Some("late"), 7), Some(Change::Overtaken(_))));
    let anew = written(&mut here, Some("b"), 11);
    assert_eq!(theirs.join::<Plain<true>>(anew.clone()).join::<Plain<true>>(removal), anew);
}

#[test]
fn a_reply_counts_if_replicas_agree_or_were_compared() {
    let answer = |partition, digest| {
        let mut answer =
            Answer::<Plain<false>>::new(Partition(partition), Handled::Done(vec![digest].into()));
        answer.digest = digest.into();
        answer.is_complete = partition < 3;
        EntriesReply::Answer(answer)
    };
    let handled = |compared: &[Partition], replies: &[_]| {
        let mut head = CallHead::new(b"ann", Default::default(), Mode::Read, call(1), 0);
        head.compared = compared.to_vec();
        match OfEntries::resolve(&EntriesCommand::Call(Box::new(head)), replies).unwrap().reply {
            EntriesReply::Answer(answer) => answer.handled,
            _ => panic!(),
        }
    };

    assert_eq!(handled(&[], &[answer(1, 7), answer(2, 7)]), Handled::Done(vec![7].into()));
    assert_eq!(handled(&[], &[answer(1, 7), answer(2, 8)]), Handled::Differs);
    assert_eq!(handled(&[Partition(2)], &[answer(1, 7), answer(2, 8)]), Handled::Done(vec![8].into()));
    assert_eq!(handled(&[Partition(3)], &[answer(1, 7), answer(3, 8)]), Handled::Differs);
}

#[test]
fn pages_are_compared_up_to_the_shortest() {
    let entry = |id: u8, time| Entry {
        key: "ann".into(),
        id: vec![id].into(),
        replaced: call(time),
        changed: None,
        value: Some("v".into()),
    };
    let (mut one, mut other) = (Page::of(Partition(1)), Page::of(Partition(2)));
    one.entries = vec![entry(1, 1), entry(2, 1), entry(3, 1)];
    one.end = Some(entry(3, 1).stored_key().into());
    other.entries = vec![entry(1, 1), entry(3, 2), entry(4, 1)];

    let list = EntriesCommand::<Plain<false>>::List { key: "ann".into(), after: None };
    let replies = [EntriesReply::Page(one.clone()), EntriesReply::Page(other)];
    let EntriesReply::Page(page) = OfEntries::resolve(&list, &replies).unwrap().reply else { panic!() };
    assert_eq!((page.entries, page.differing), (vec![entry(1, 1)], vec![entry(2, 1), entry(3, 2)]));
    assert_eq!(page.end, one.end);
}

#[test]
fn the_digest_of_a_large_key_follows_its_changes() {
    let (mut read_often, mut read_once) =
        (Versions::<Plain<false>>::default(), Versions::<Plain<false>>::default());
    let mut draw = Draw::from_seed(7);
    for time in 1..500 {
        let (id, value) =
            ([draw.below(100) as u8], draw.pick(&[None, Some("a"), Some("b")]).unwrap().map(Blob::from));
        let writer = Writer::new(call(time), true, true);
        let Some(Change::Written(entry)) = read_once.change((&"ann".into(), &id), value.clone(), writer)
        else {
            panic!()
        };
        if draw.one_in(2) {
            read_often.got(&entry, value.as_deref());
        } else {
            read_often.change((&"ann".into(), &id), value, writer);
        }
        read_often.digest(b"ann");
    }
    assert_eq!(read_often.digest(b"ann"), read_once.digest(b"ann"));
}

#[test]
fn a_read_takes_the_reply_among_equal_digests() {
    let read = CallHead::new(b"ann", ("show".to_owned(), "?".into()), Mode::Read, call(1), 0);
    let read = EntriesCommand::<Plain<false>>::Call(Box::new(read));
    let answer = |digest, reply: &str| {
        EntriesReply::Answer(Answer { digest, ..Answer::new(Partition(0), Handled::Done(reply.into())) })
    };
    let handled = |replies: &[_]| match OfEntries::resolve(&read, replies).unwrap().reply {
        EntriesReply::Answer(answer) => (answer.handled, OfEntries::needs_full_read(&read, replies)),
        _ => panic!("a call gets an answer"),
    };

    assert_eq!(handled(&[answer(7, ""), answer(7, "hello")]), (Handled::Done("hello".into()), vec![]));
    assert_eq!(handled(&[answer(8, ""), answer(7, "hello")]), (Handled::Differs, vec![]));
    assert_eq!(handled(&[answer(7, ""), answer(7, "")]).1, [0]);
}

#[test]
fn an_earlier_release_refuses_a_call_with_an_expected_digest() {
    let mut head = CallHead::new(b"ann", Default::default(), Mode::First, call(1), 0);
    head.expect_digest(0);
    assert!(!Versions::<Plain<false>>::default().has(&head.needs));
    assert_eq!((head.take_expected_digest(), head.take_expected_digest()), (Some(0), None));
}

#[test]
fn a_change_that_may_have_been_dated_back_outlives_a_restored_removal() {
    let at_second = |second: u64| call(1).at(crate::clock::hybrid::HybridTime::at_ms(second * 1000));
    let entry = |replaced, changed, value: Option<&str>| {
        let value = value.map(Blob::from);
        Stored::<Plain<true>>::of_entry(Entry { key: "ann".into(), id: "x".into(), replaced, changed, value })
    };
    let removal = entry(at_second(100), None, None);

    let stays =
        |second| entry(CallId::default(), Some(at_second(second)), Some("v")).outliving(&removal).is_some();
    assert_eq!([79, 80, 91, 101].map(stays), [false, true, true, true]);
}
