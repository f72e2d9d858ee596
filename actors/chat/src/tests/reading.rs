//! Tests that pages from the cache equal those from the store, and that a reply from the cache waits for the right
//! commit.

use crate::chat::{Chat, ChatCommand, ChatReply};
use crate::digest::PageDigest;
use crate::harness::{Harness, content, id_at, keyed, mark, message};
use crate::item::ChatItem;
use crate::layout;
use crate::limits::RECENT_PIECE_BYTES_MAX;
use crate::page::{PageBounds, PageQuery, PageReply, read_page};
use ringwork_core::module::keyspace::Sequence;
use ringwork_core::module::store::{KeyspaceId, Store, Write};
use ringwork_core::module::testing::Draw;
use ringwork_core::module::vnode::Vnode;

fn of(user: &str) -> PageQuery {
    PageQuery { user: user.to_owned(), after: None, before: None, limit: 20, backward: false }
}

fn page(harness: &mut Harness, query: &PageQuery) -> PageReply {
    match harness.run(ChatCommand::Page(query.clone())) {
        ChatReply::Page(page) => page,
        other => panic!("{other:?}"),
    }
}

fn any_query(draw: &mut Draw) -> PageQuery {
    let id = |draw: &mut Draw| draw.one_in(2).then(|| id_at(draw.below(40)));
    let (after, before) = (id(draw), id(draw));
    let user = ["a", "b"][draw.below(2) as usize].to_owned();
    PageQuery { user, after, before, limit: draw.below(8) as u16, backward: draw.one_in(2) }
}

fn any_change(draw: &mut Draw) -> ChatItem {
    let user = ["a", "b"][draw.below(2) as usize];
    let id = id_at(draw.below(40));
    match draw.below(12) {
        0 => mark(user, id_at(draw.below(20))),
        1 | 2 => keyed(user, ["k", "l"][draw.below(2) as usize], id, draw.one_in(3).then_some("t")),
        // Sometimes an existing id with another text.
        _ => message(user, id, ["x", "y"][draw.below(8) as usize / 7]),
    }
}

#[test]
fn a_page_from_memory_is_the_page_of_the_store() {
    let mut served_from_memory = 0;
    for seed in 0..400 {
        let mut draw = Draw::from_seed(seed);
        let mut harness = Harness::new();
        for step in 0..60 {
            if draw.one_in(2) {
                harness.merge(any_change(&mut draw));
                continue;
            }
            let query = any_query(&mut draw);
            let bounds = PageBounds::default();
            served_from_memory += usize::from(harness.vnode.recent.page(&query, bounds).is_some());
            let store = read_page(&harness.keyspace.snapshot(), &query, bounds).unwrap();
            assert_eq!(page(&mut harness, &query), store, "seed {seed}, step {step}: {query:?}");
        }
    }
    assert!(served_from_memory > 2000, "{served_from_memory}");
}

#[test]
fn a_page_that_was_read_is_served_from_memory_with_later_messages() {
    let mut harness = Harness::new();
    for ms in 1..=30 {
        harness.merge(message("a", id_at(ms), "x"));
    }
    let memory = |harness: &Harness, query: &PageQuery| {
        harness.vnode.recent.page(query, PageBounds::default()).map(|(page, _)| page)
    };
    let (first, last) = (of("a"), PageQuery { backward: true, ..of("a") });
    assert_eq!(memory(&harness, &first), None);
    let returned = page(&mut harness, &first);
    assert_eq!((returned.items.len(), returned.more), (20, true));
    assert_eq!(memory(&harness, &first), Some(returned));
    assert_eq!(memory(&harness, &last), None, "the end was not read");
    let returned = page(&mut harness, &last);
    assert_eq!(memory(&harness, &last), Some(returned));
    harness.merge(message("a", id_at(31), "new"));
    assert_eq!(memory(&harness, &last).unwrap().items.last().unwrap(), &message("a", id_at(31), "new"));
    // A message outside of the cached range changes nothing in the cache.
    harness.merge(message("a", id_at(2), "y"));
    assert!(memory(&harness, &last).is_some());
    harness.merge(mark("a", id_at(3)));
    assert_eq!(memory(&harness, &last), None);
}

#[test]
fn an_answer_from_memory_waits_for_the_commit_of_what_it_shows() {
    let mut harness = Harness::new();
    harness.merge(message("a", id_at(1), "x"));
    page(&mut harness, &of("a"));
    // A turn whose writes are not committed yet.
    harness.vnode.merge(message("a", id_at(2), "y")).unwrap();
    let under_way = harness.keyspace.seal();
    assert!(under_way.sequence > Sequence(0));
    let returned = harness.vnode.recent.page(&of("a"), PageBounds::default());
    assert_eq!(returned.unwrap().0.items.len(), 2, "it is told from memory");
    let place = harness.place();
    let harness = &mut *harness;
    let mut turn = ringwork_core::module::vnode::Turn::new(&mut harness.host, place);
    harness.vnode.handle_command(ChatCommand::Page(of("a")), &mut turn).unwrap();
    assert_eq!(harness.keyspace.seal().wait_for, under_way.sequence);
}

#[test]
fn a_turn_that_fails_leaves_nothing_in_memory() {
    let mut harness = Harness::new();
    harness.merge(message("a", id_at(1), "x"));
    page(&mut harness, &of("a"));
    let send = |user: &str| ChatCommand::SendKeyed {
        user: user.to_owned(),
        key: String::new(),
        content: content("t"),
    };
    assert!(harness.try_run(send("a")).is_err());
    assert!(harness.vnode.recent.page(&of("a"), PageBounds::default()).is_none());
}

#[test]
fn a_message_that_was_lost_on_the_disk_and_comes_back_is_shown_once() {
    let mut harness = Harness::new();
    for ms in 1..=3 {
        harness.merge(message("a", id_at(ms), "x"));
    }
    let whole = page(&mut harness, &of("a"));
    let tree = harness.store.open(&KeyspaceId::Node).unwrap().slot;
    let lost = Write { tree, key: layout::message_key("a", id_at(2), None).into(), value: None };
    harness.store.commit(&mut vec![lost]).unwrap();
    assert_eq!(page(&mut harness, &of("a")), whole, "memory has it");
    harness.merge(message("a", id_at(2), "x"));
    assert_eq!(page(&mut harness, &of("a")), whole);
}

#[test]
fn what_is_kept_is_bounded() {
    let mut harness = Harness::new();
    let text = "x".repeat(RECENT_PIECE_BYTES_MAX / 16);
    for user in 0..40 {
        let user = format!("user{user}");
        for ms in 1..=30 {
            harness.merge(message(&user, id_at(ms), &text));
            page(&mut harness, &of(&user));
            assert!(harness.vnode.recent.bytes() <= 512 * 1024);
        }
        let returned = page(&mut harness, &of(&user));
        assert_eq!((returned.items.len(), returned.more), (20, true), "what is too large to be kept is read");
    }
    let few = "user-with-few";
    harness.merge(message(few, id_at(1), "x"));
    page(&mut harness, &of(few));
    assert!(harness.vnode.recent.page(&of(few), PageBounds::default()).is_some());
}

#[test]
fn sums_of_pages_lead_to_what_the_pages_would() {
    let (mut alike, mut asked_whole) = (0, 0);
    for seed in 0..300 {
        let mut draw = Draw::from_seed(seed);
        let mut harnesses = [Harness::new(), Harness::new(), Harness::new()];
        let differ = draw.below(4);
        for _ in 0..30 {
            let change = any_change(&mut draw);
            for harness in &mut harnesses {
                if differ == 0 || !draw.one_in(8) {
                    harness.merge(change.clone());
                }
            }
        }
        for _ in 0..6 {
            let query = any_query(&mut draw);
            let command = ChatCommand::Page(query.clone());
            let digest = Chat::digest(&command).unwrap();
            let mut ask = |place: usize, command: &ChatCommand| harnesses[place].run(command.clone());
            let pages: Vec<ChatReply> = (0..3).map(|place| ask(place, &command)).collect();
            let first = draw.below(4) as usize;
            let mut replies: Vec<ChatReply> =
                (0..3).map(|place| ask(place, if place == first { &command } else { &digest })).collect();
            for round in 0.. {
                let to_read = Chat::needs_full_read(&command, &replies);
                alike += usize::from(round == 0 && to_read.is_empty());
                if to_read.is_empty() {
                    break;
                }
                assert!(round < 3);
                for place in to_read {
                    assert!(matches!(replies[place], ChatReply::Digest(_)));
                    replies[place] = ask(place, &command);
                    asked_whole += 1;
                }
            }
            let (actual, expected) = (Chat::resolve(&command, &replies), Chat::resolve(&command, &pages));
            let (actual, expected) = (actual.unwrap(), expected.unwrap());
            assert_eq!(actual.reply, expected.reply, "seed {seed}: {query:?}");
            assert_eq!(actual.repairs, expected.repairs, "seed {seed}: {query:?}");
        }
    }
    assert!(alike > 200 && asked_whole > 200, "{alike} {asked_whole}");
}

#[test]
fn a_sum_tells_any_difference_of_two_pages() {
    let mut harness = Harness::new();
    harness.merge(message("a", id_at(1), "x"));
    harness.merge(keyed("a", "k", id_at(2), Some("y")));
    let returned = page(&mut harness, &of("a"));
    let sum = PageDigest::of_page(&returned);
    assert!(sum.same(PageDigest::of_page(&returned)));
    let differ = |change: &dyn Fn(&mut PageReply)| {
        let mut other = returned.clone();
        change(&mut other);
        assert_ne!(other, returned);
        assert!(!sum.same(PageDigest::of_page(&other)), "{other:?}");
    };
    differ(&|page| page.mark = Some(id_at(0)));
    differ(&|page| page.more = true);
    differ(&|page| page.covered.through = id_at(9));
    differ(&|page| page.items[0] = message("a", id_at(1), "y").into());
    differ(&|page| page.items[1] = keyed("a", "l", id_at(2), Some("y")).into());
    differ(&|page| drop(page.items.pop()));
}

#[test]
fn sums_of_several_that_are_one_replica_stand_for_a_page_only_where_they_are_the_same() {
    let mut harness = Harness::new();
    harness.merge(message("a", id_at(1), "x"));
    let (one, other) = (ChatCommand::Digest(of("a")), ChatCommand::Digest(of("b")));
    let (sum, none) = (harness.run(one.clone()), harness.run(other));
    let joined = |replies: &[ChatReply]| Chat::resolve(&one, replies).unwrap().reply;
    assert_eq!(joined(&[sum.clone(), sum.clone()]), sum);
    let differ = joined(&[sum, none]);
    let page = ChatCommand::Page(of("a"));
    let replies = [harness.run(page.clone()), differ.clone(), differ];
    assert_eq!(Chat::needs_full_read(&page, &replies), [1, 2], "not even of each other");
}
