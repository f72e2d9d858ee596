//! Tests of sending, retrying, deleting and reading on one replica.

use crate::chat::{Chat, ChatCommand, ChatConfig, ChatError, ChatReply};
use crate::harness::{Harness, content, id_at, keyed, mark, message};
use crate::id::MessageId;
use crate::item::ChatItem;
use crate::layout;
use crate::page::{PageQuery, PageReply};
use bytes::Bytes;
use ringwork_core::clock::hybrid::{HybridTime, Stamp};
use ringwork_core::ids::{Boot, NodeId, Partition};
use ringwork_core::module::keyspace::{Keyspace, KeyspaceHost};
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::store::{
    Direction, KeyRange, KeyspaceId, OpenTree, Store, StoreError, Tree, Visit,
};
use ringwork_core::module::testing::harness::TestHarness;
use ringwork_core::module::vnode::{Merged, Turn, Vnode};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const USER: &str = "anna";

fn send(harness: &mut Harness, key: &str, text: &str) -> (MessageId, bool, bool) {
    let command = ChatCommand::SendKeyed { user: USER.into(), key: key.into(), content: content(text) };
    match harness.run(command) {
        ChatReply::Sent { id, new, conflicting } => (id, new, conflicting),
        other => panic!("{other:?}"),
    }
}

fn query(limit: u16) -> PageQuery {
    PageQuery { user: USER.into(), after: None, before: None, limit, backward: false }
}

fn read(harness: &mut Harness, query: PageQuery) -> PageReply {
    match harness.run(ChatCommand::Page(query)) {
        ChatReply::Page(page) => page,
        other => panic!("{other:?}"),
    }
}

fn texts(page: &PageReply) -> Vec<&str> {
    page.items.iter().map(|item| item.content().unwrap().text.as_str()).collect()
}

#[test]
fn a_retry_under_a_key_is_one_message_and_is_sent_to_the_replicas_again() {
    let mut harness = Harness::new();
    let (id, new, conflicting) = send(&mut harness, "order 66", "hello");
    assert!(new && !conflicting);
    assert_eq!(send(&mut harness, "order 66", "hello"), (id, false, false));
    assert_eq!(send(&mut harness, "order 66", "something else"), (id, false, true));
    assert_eq!(harness.replicated, vec![keyed(USER, "order 66", id, Some("hello")); 3]);
    assert_eq!(texts(&read(&mut harness, query(10))), ["hello"]);
    assert_ne!(send(&mut harness, "order 67", "hello").0, id);
}

#[test]
fn keyed_ids_rise_above_the_tail_and_the_mark() {
    let mut harness = Harness::new();
    let ahead = id_at(harness.host.now_ms + 60_000);
    harness.merge(message(USER, ahead, "from a fast clock"));
    let (first, ..) = send(&mut harness, "a", "first");
    assert!(first > ahead);
    let deleted = id_at(harness.host.now_ms + 120_000);
    harness.merge(mark(USER, deleted));
    let (second, ..) = send(&mut harness, "b", "second");
    assert!(second > deleted);
    assert_eq!(texts(&read(&mut harness, query(10))), ["second"]);
}

#[test]
fn a_send_follows_a_mark_that_is_not_believed_and_keeps_its_own_time() {
    let mut harness = Harness::new();
    let through = id_at(harness.host.now_ms + 3_600_000);
    assert!(through.is_too_far_ahead(harness.host.now_ms));
    harness.merge(mark(USER, through));

    let (id, ..) = send(&mut harness, "k", "x");
    assert!(id > through);
    assert_eq!(id.sent_ms(), harness.host.now_ms);
    assert_eq!(texts(&read(&mut harness, query(10))), ["x"]);
}

#[test]
fn a_key_answers_with_its_old_id_after_its_message_was_deleted() {
    let mut harness = Harness::new();
    let (id, ..) = send(&mut harness, "k", "hello");
    assert_eq!(harness.merge(mark(USER, id)), Merged::Changed);
    assert_eq!(send(&mut harness, "k", "hello"), (id, false, false));
    assert_eq!(harness.merge(keyed(USER, "k", id, Some("hello"))), Merged::Absorbed);
    assert_eq!(texts(&read(&mut harness, query(10))), Vec::<&str>::new());
    assert_eq!(harness.fold(), [mark(USER, id), keyed(USER, "k", id, None)]);
}

#[test]
fn deleting_through_an_id_leaves_what_is_later_and_takes_what_comes_late() {
    let mut harness = Harness::new();
    for ms in 1..=9 {
        assert_eq!(harness.merge(message(USER, id_at(ms), &ms.to_string())), Merged::Changed);
    }
    assert_eq!(harness.merge(mark(USER, id_at(6))), Merged::Changed);
    assert_eq!(harness.merge(mark(USER, id_at(4))), Merged::Unchanged);
    assert_eq!(harness.merge(message(USER, id_at(5), "late")), Merged::Absorbed);
    assert_eq!(harness.merge(message(USER, id_at(6), "6")), Merged::Absorbed);
    let page = read(&mut harness, query(10));
    assert_eq!((texts(&page), page.mark), (vec!["7", "8", "9"], Some(id_at(6))));
    assert_eq!(harness.rows().len(), 4);
}

#[test]
fn the_same_id_with_another_text_is_reported_and_replicas_converge() {
    let id = id_at(5);
    let (mut one, mut two) = (Harness::new(), Harness::new());
    assert_eq!(one.merge(message(USER, id, "a")), Merged::Changed);
    assert_eq!(one.merge(message(USER, id, "a")), Merged::Unchanged);
    assert_eq!(one.merge(message(USER, id, "b")), Merged::Conflicting);
    assert_eq!(two.merge(message(USER, id, "b")), Merged::Changed);
    assert_eq!(two.merge(message(USER, id, "a")), Merged::Conflicting);
    assert_eq!(one.fold(), two.fold());
}

#[test]
fn two_ids_of_one_key_become_one_and_the_smaller_an_alias() {
    let (mut one, mut two) =
        (Harness::with(ChatConfig::default(), 1), Harness::with(ChatConfig::default(), 2));
    two.host.now_ms += 10;
    let (small, ..) = send(&mut one, "k", "hello");
    let (large, ..) = send(&mut two, "k", "hello");
    let between = id_at(small.time_ms() + 5);
    for harness in [&mut one, &mut two] {
        harness.merge(message(USER, between, "between"));
    }
    let (from_one, from_two) = (one.fold(), two.fold());
    for item in from_one {
        two.merge(item);
    }
    for item in from_two {
        one.merge(item);
    }
    assert_eq!(one.fold(), two.fold());
    for harness in [&mut one, &mut two] {
        assert_eq!(texts(&read(harness, query(10))), ["between", "hello"]);
        let aliased = |id| ChatCommand::Aliased { user: USER.into(), id };
        let ChatReply::Aliased(Some(item)) = harness.run(aliased(small)) else {
            panic!("{small} is an alias")
        };
        assert_eq!((item.id(), item.content()), (large, Some(&content("hello"))));
        assert_eq!(harness.run(aliased(large)), ChatReply::Aliased(None));
        // Positions stay as they are. A reader that has seen the message under the alias recognises it by its cursor.
        let named = PageQuery { after: Some(small), ..query(10) };
        assert_eq!(texts(&read(harness, named)), ["between", "hello"]);
        let before = PageQuery { before: Some(large), backward: true, ..query(10) };
        assert_eq!(texts(&read(harness, before)), ["between"]);
        assert_eq!(send(harness, "k", "hello"), (large, false, false));
    }
}

#[test]
fn a_mark_that_hides_one_id_of_a_key_does_not_hide_the_other() {
    // The first attempt got an id below a mark that its node did not know. The second one was acknowledged with an id
    // above it.
    let items =
        [mark(USER, id_at(5)), keyed(USER, "k", id_at(3), Some("x")), keyed(USER, "k", id_at(7), Some("x"))];
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut harness = Harness::new();
        for at in order {
            harness.merge(items[at].clone());
        }
        let page = read(&mut harness, query(10));
        let ids: Vec<_> = page.items.iter().map(|item| item.id()).collect();
        assert_eq!((ids, texts(&page)), (vec![id_at(7)], vec!["x"]), "{order:?}");
        assert_eq!(send(&mut harness, "k", "x"), (id_at(7), false, false));
        // Deleted as a message, it is deleted under all of its known ids.
        let gone = ChatItem::Keyed {
            user: USER.into(),
            key: "k".into(),
            id: id_at(7),
            aliases: [id_at(3)].into(),
            content: None,
        };
        harness.merge(gone);
        harness.merge(items[2].clone());
        assert_eq!(texts(&read(&mut harness, query(10))), Vec::<&str>::new());
    }
}

#[test]
fn a_page_is_read_both_ways_and_a_long_one_off_the_vnode() {
    let mut harness = Harness::new();
    for ms in 1..=300u64 {
        harness.merge(message(USER, id_at(ms), &ms.to_string()));
        harness.merge(message("anna2", id_at(ms), "another's"));
    }
    let page = read(&mut harness, query(3));
    assert_eq!((texts(&page), page.next_after()), (vec!["1", "2", "3"], Some(id_at(3))));
    let newest = read(&mut harness, PageQuery { backward: true, ..query(3) });
    assert_eq!((texts(&newest), newest.next_before()), (vec!["298", "299", "300"], Some(id_at(298))));
    let inner = PageQuery { after: Some(id_at(10)), before: Some(id_at(13)), ..query(10) };
    let inner = read(&mut harness, inner);
    assert_eq!((texts(&inner), inner.more, inner.next_after()), (vec!["11", "12"], false, None));
    let all = read(&mut harness, query(1000));
    assert_eq!((all.items.len(), all.more), (300, false));
}

#[test]
fn a_page_ends_at_a_mebibyte_but_holds_one_message() {
    let mut harness = Harness::new();
    let long = "x".repeat(700 * 1024);
    for ms in 1..=3 {
        harness.merge(message(USER, id_at(ms), &long));
    }
    let page = read(&mut harness, query(10));
    assert_eq!((page.items.len(), page.next_after()), (1, Some(id_at(1))));
    let none = read(&mut harness, query(0));
    assert_eq!(none.items.len(), 1);
}

#[test]
fn hostile_ids_and_names_are_only_places_and_names() {
    let mut harness = Harness::new();
    for id in [MessageId::SMALLEST, MessageId::LARGEST, MessageId([9; 20])] {
        harness.merge(message(USER, id, "x"));
        harness.merge(keyed(USER, "k\u{ffff}", id, Some("y")));
    }
    for user in ["", "\0", "\0\u{1}", "anna\0", "\u{10ffff}"] {
        harness.merge(message(user, id_at(1), "x"));
    }
    for (after, before) in
        [(MessageId::SMALLEST, MessageId::LARGEST), (MessageId::LARGEST, MessageId::SMALLEST)]
    {
        for backward in [false, true] {
            let query = PageQuery { after: Some(after), before: Some(before), backward, ..query(10) };
            read(&mut harness, query);
        }
    }
    assert_eq!(read(&mut harness, query(10)).items.len(), 4);
    let long = ChatCommand::SendKeyed { user: "u".repeat(129), key: "k".into(), content: content("x") };
    assert!(matches!(harness.try_run(long), Err(ChatError::Input(_))));
    let none = ChatCommand::SendKeyed { user: USER.into(), key: String::new(), content: content("x") };
    assert!(matches!(harness.try_run(none), Err(ChatError::Input(_))));
    assert_eq!(harness.merge(mark(USER, MessageId::LARGEST)), Merged::Changed);
    assert!(read(&mut harness, query(10)).items.is_empty());
}

#[test]
fn unreadable_rows_are_skipped_and_counted_and_a_repair_heals_them() {
    let mut harness = Harness::new();
    let (id, ..) = send(&mut harness, "k", "hello");
    for ms in 1..=3 {
        harness.merge(message(USER, id_at(ms), "x"));
    }
    let whole = harness.fold();
    let garbage = [
        layout::message_key(USER, id_at(2), None),
        layout::message_key(USER, id, Some("k")),
        b"no user".to_vec(),
        [&layout::user_prefix(USER)[..], &[99]].concat(),
        [&layout::user_prefix(USER)[..], &[4, 1, 2]].concat(),
    ];
    for key in garbage {
        harness.vnode.store.put(key, &b"\xffgarbage"[..]);
    }
    let before = layout::unreadable_rows();
    let (items, unreadable) = harness.fold_damaged().unwrap();
    // A keyed message with unreadable content is skipped at the row of its key.
    assert_eq!((items.len(), unreadable), (2, 5));
    assert_eq!(read(&mut harness, query(10)).items.len(), 2);
    assert_eq!(read(&mut harness, PageQuery { backward: true, ..query(10) }).items.len(), 2);
    assert!(layout::unreadable_rows() > before);
    assert!(!harness.vnode.is_empty().unwrap());
    let retry = ChatCommand::SendKeyed { user: USER.into(), key: "k".into(), content: content("hello") };
    assert!(matches!(harness.try_run(retry), Err(ChatError::KeyUnreadable { .. })));
    for item in &whole {
        harness.merge(item.clone());
    }
    // Two rows that belong to no user remain, and one in the user's log.
    assert_eq!(harness.fold_damaged().unwrap(), (whole, 3));
    assert!(!send(&mut harness, "k", "hello").1);
}

#[test]
fn a_turn_that_fails_leaves_memory_as_the_store_is() {
    // The first mark of a user takes one look-up, reporting what the new mark hides another one, and removing the rows
    // a third.
    for damaged_at in 0..12 {
        let (mut chat, keyspace, _) = counting(damaged_at);
        let mut host = TestHarness::<Chat>::new(ChatConfig::default(), 1).host;
        let marks = ["a", "b", "c"].map(|user| (user.to_owned(), id_at(5))).to_vec();
        let mut turn = Turn::new(&mut host, Harness::new().place());
        let command = ChatCommand::Expire { marks, next: None };
        if chat.handle_command(command, &mut turn).is_ok() {
            assert!(damaged_at >= 9);
            continue;
        }
        keyspace.discard();
        for user in ["a", "b", "c"] {
            assert_eq!(chat.merge(message(user, id_at(3), "x")).unwrap(), Merged::Changed, "{damaged_at}");
        }
    }
}

#[test]
fn an_item_that_cannot_be_written_changes_nothing() {
    let mut harness = Harness::new();
    harness.merge(message(USER, id_at(1), "x"));
    let huge = "x".repeat(ringwork_core::limits::MESSAGE_BYTES_MAX + 1);
    let result = harness.vnode.merge(message(USER, id_at(9), &huge));
    assert!(matches!(result, Err(ChatError::Unwritable(_))));
    harness.keyspace.discard();
    assert_eq!(harness.fold(), [message(USER, id_at(1), "x")]);
    assert_eq!(harness.merge(message(USER, id_at(5), "y")), Merged::Changed);
}

#[test]
fn a_keyed_message_that_comes_below_the_mark_leaves_only_its_key() {
    let mut harness = Harness::new();
    harness.merge(mark(USER, id_at(5)));
    assert_eq!(harness.merge(keyed(USER, "k", id_at(3), Some("x"))), Merged::Changed);
    assert_eq!(harness.merge(keyed(USER, "k", id_at(3), Some("x"))), Merged::Absorbed);
    assert_eq!(harness.rows().len(), 2);
    assert_eq!(send(&mut harness, "k", "x"), (id_at(3), false, false));
}

#[test]
fn every_alias_of_a_key_leads_to_the_largest_id() {
    let mut harness = Harness::new();
    for ms in [9, 5, 7, 3] {
        harness.merge(keyed(USER, "k", id_at(ms), Some("x")));
    }
    for ms in [5, 7, 3] {
        let aliased = ChatCommand::Aliased { user: USER.into(), id: id_at(ms) };
        let ChatReply::Aliased(Some(item)) = harness.run(aliased) else { panic!("{ms} is an alias") };
        assert_eq!(item.id(), id_at(9));
    }
    assert_eq!(read(&mut harness, query(10)).items.len(), 1);
}

#[test]
fn the_memory_of_heads_is_bounded_and_forgetting_is_harmless() {
    let mut harness = Harness::new();
    for n in 0..2 * crate::limits::HEADS_MAX {
        harness.merge(message(&format!("u{n}"), id_at(7), "x"));
        assert!(harness.vnode.heads.len() <= crate::limits::HEADS_MAX);
    }
    assert_eq!(harness.merge(message("u0", id_at(7), "x")), Merged::Unchanged);
    assert_eq!(harness.merge(message("u0", id_at(6), "x")), Merged::Changed);
}

/// The read side of a keyspace. It counts the reads, and one of them fails.
struct Counting {
    tree: Arc<dyn Tree>,
    asked: Arc<AtomicU64>,
    damaged_at: u64,
}

impl Counting {
    fn ask(&self) -> Result<(), StoreError> {
        if self.asked.fetch_add(1, Ordering::Relaxed) == self.damaged_at {
            return Err(StoreError::Damaged("for the test".into()));
        }
        Ok(())
    }
}

fn counting(damaged_at: u64) -> (Chat, KeyspaceHost, Arc<AtomicU64>) {
    let open = MemoryStore::new().open(&KeyspaceId::Node).unwrap();
    let asked = Arc::new(AtomicU64::new(u32::MAX.into()));
    let tree = Arc::new(Counting { tree: open.tree, asked: asked.clone(), damaged_at });
    let (keyspace, host) = Keyspace::new(OpenTree { slot: open.slot, tree });
    let chat = Chat::init(Partition(0), &ChatConfig::default(), keyspace).unwrap();

    // The reads of the start do not count.
    asked.store(0, Ordering::Relaxed);
    (chat, host, asked)
}

impl Tree for Counting {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.ask()?;
        self.tree.get(key)
    }
    fn scan(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) -> Result<(), StoreError> {
        self.ask()?;
        self.tree.scan(range, direction, visit)
    }
    fn snapshot(&self) -> Arc<dyn Tree> {
        self.tree.snapshot()
    }
}

#[test]
fn filling_an_empty_vnode_reads_once() {
    let (mut chat, _host, asked) = counting(u64::MAX);
    for number in 0..100 {
        chat.merge(message(&format!("u{}", number % 10), id_at(number), "x")).unwrap();
    }
    assert_eq!(asked.load(Ordering::Relaxed), 1);
}

#[test]
fn a_new_message_at_the_end_reads_nothing() {
    let (mut earlier, _host, asked) = counting(u64::MAX);
    earlier.merge(message("other", id_at(1), "x")).unwrap();
    let mut chat = Chat::init(Partition(0), &ChatConfig::default(), earlier.store).unwrap();
    assert_eq!(chat.merge(message("other", id_at(1), "x")).unwrap(), Merged::Unchanged);
    asked.store(0, Ordering::Relaxed);

    chat.merge(message(USER, id_at(1), "x")).unwrap();
    assert_eq!(asked.load(Ordering::Relaxed), 2, "the first touch looks for the mark and for the row");
    for ms in 2..100 {
        assert_eq!(chat.merge(message(USER, id_at(ms), "x")).unwrap(), Merged::Changed);
    }
    assert_eq!(
        asked.load(Ordering::Relaxed),
        3,
        "the second looks for the end of the log, and no other reads"
    );
}

#[test]
fn replies_that_do_not_fit_the_command_are_passed_over() {
    let of = |ms| ChatReply::Aliased(Some(keyed(USER, "k", id_at(ms), Some("x"))));
    let page = ChatCommand::Page(query(3));
    assert!(Chat::resolve(&page, &[of(2)]).is_none());
    let aliased = ChatCommand::Aliased { user: USER.into(), id: id_at(1) };
    let reply = Chat::resolve(&aliased, &[ChatReply::Aliased(None), of(2), of(3)]).unwrap().reply;
    let ChatReply::Aliased(Some(ChatItem::Keyed { id, aliases, .. })) = reply else { panic!("{reply:?}") };
    assert_eq!((id, aliases), (id_at(3), [id_at(2)].into()));
    assert_eq!(Chat::resolve(&aliased, &[ChatReply::Aliased(None)]).unwrap().reply, ChatReply::Aliased(None));
    let sent = ChatReply::Sent { id: id_at(1), new: true, conflicting: false };
    let send = ChatCommand::SendKeyed { user: USER.into(), key: "k".into(), content: content("x") };
    assert_eq!(Chat::resolve(&send, std::slice::from_ref(&sent)).unwrap().reply, sent);
}

#[test]
fn an_id_is_twenty_bytes_on_the_wire() {
    let bytes = ringwork_core::wire::codec::encode(&id_at(1)).unwrap();
    assert_eq!(bytes.len(), 20);
    let item: ChatItem = message(USER, id_at(1), "x");
    let bytes = ringwork_core::wire::codec::encode(&item).unwrap();
    assert_eq!(ringwork_core::wire::codec::decode::<ChatItem>(&bytes).unwrap(), item);
}

#[test]
fn two_replicas_that_are_asked_for_one_send_give_it_one_id() {
    let id =
        MessageId::from_stamp(Stamp { time: HybridTime::at_ms(5_000), node: NodeId([7; 16]), boot: Boot(1) });
    let send = ChatCommand::Send { user: USER.into(), key: "k".into(), content: content("x"), id };
    let (mut one, mut other) = (Harness::new(), Harness::new());
    let again = Chat::again(&send).unwrap();
    let sent = |reply: ChatReply| match reply {
        ChatReply::Sent { id, new, .. } => (id, new),
        other => panic!("{other:?}"),
    };
    assert_eq!(sent(one.run(send.clone())), (id, true));
    assert_eq!(sent(other.run(again)), (id, true));
    // If the log continues beyond the id, the message is added at the end.
    let mut later = Harness::new();
    let above =
        MessageId::from_stamp(Stamp { time: HybridTime::at_ms(6_000), node: NodeId([7; 16]), boot: Boot(1) });
    later.merge(ChatItem::Message { user: USER.into(), id: above, content: content("y") });
    assert!(sent(later.run(send)).0 > above);
}

/// A turn that writes nothing, because what it was asked for is there already, is answered when that is committed.
#[test]
fn a_reply_that_depends_on_an_uncommitted_turn_waits_for_its_commit() {
    let mut harness = Harness::new();
    harness.merge(message(USER, id_at(2), "hello"));
    assert_eq!(harness.vnode.merge(mark(USER, id_at(3))).unwrap(), Merged::Changed);
    let written = harness.keyspace.seal().sequence;
    for (item, merged) in [
        (mark(USER, id_at(3)), Merged::Unchanged),
        (message(USER, id_at(1), "late"), Merged::Absorbed),
        (keyed(USER, "k", id_at(1), None), Merged::Changed),
    ] {
        assert_eq!(harness.vnode.merge(item.clone()).unwrap(), merged);
        assert!(harness.keyspace.seal().wait_for >= written, "{item:?} is answered before");
    }
    assert!(read(&mut harness, query(10)).items.is_empty());
}
