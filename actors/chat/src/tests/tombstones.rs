//! Tests of the tombstones with which messages from the future are deleted.

use crate::chat::{Chat, ChatCommand, ChatConfig, ChatReply};
use crate::cursor::Position;
use crate::harness::{Harness, first_user, id_at, mark, message};
use crate::id::MessageId;
use crate::item::ChatItem;
use crate::recovery::Logs;
use crate::users::UserList;
use ringwork_core::module::question::{Question, Seen};
use ringwork_core::module::recovery::{Goal, joined, run_over};
use ringwork_core::module::store::Flow;
use ringwork_core::module::vnode::{Merged, Vnode};

const NOW_MS: u64 = 1_000_000;

fn of_client(time_ms: u64) -> MessageId {
    let uuid = format!("{:08x}-{:04x}-7000-8000-000000000000", time_ms >> 16, time_ms & 0xffff);
    MessageId::from_uuid(uuid.parse().unwrap()).unwrap()
}

fn texts(chat: &Harness) -> Vec<String> {
    chat.fold().iter().filter_map(|item| Some(item.content()?.text.clone())).collect()
}

/// Returns the number of writes.
fn recover(chat: &mut Harness, saved: &[ChatItem], goal: Goal) -> usize {
    let writes = run_over(Logs::new(goal), saved, &chat.fold()).unwrap().writes;
    writes.chunks(1).for_each(|write| _ = chat.merge(joined(write).unwrap()));
    writes.len()
}

#[test]
fn a_replica_that_has_missed_the_tombstone_does_not_show_the_message() {
    let ahead = of_client(NOW_MS + 60_000);
    let tombstone = ChatItem::tombstone("ann", ahead);
    let mut replicas = [Harness::new(), Harness::new()];
    replicas.iter_mut().for_each(|replica| _ = replica.merge(message("ann", ahead, "ahead")));
    assert_eq!(replicas[1].merge(tombstone.clone()), Merged::Changed);
    assert_eq!(replicas[1].merge(message("ann", ahead, "ahead")), Merged::Absorbed);

    let command = ChatCommand::Page(Position::start().query("ann", 10));
    let resolved = Chat::resolve(&command, &replicas.map(|mut it| it.run(command.clone()))).unwrap();
    let ChatReply::Page(page) = resolved.reply else { panic!() };
    assert!(Position::start().advance(page, 10, NOW_MS).items.is_empty());
    assert_eq!(resolved.repairs, [(0, tombstone)]);
}

#[test]
fn a_user_with_only_tombstones_is_not_listed() {
    let mut chat = Harness::new();
    chat.merge(mark("marked", id_at(1)));
    for user in ["marked", "unmarked", "written"] {
        chat.merge(ChatItem::tombstone(user, of_client(5)));
    }
    chat.merge(message("written", of_client(6), "x"));

    let mut users = Vec::new();
    let mut note = |seen: Seen<'_, crate::UserRow>| {
        if let Seen::Row { row, .. } = seen {
            users.push(row.0);
        }
        Flow::Continue(())
    };
    UserList::default().cover(&chat.keyspace.snapshot(), None, &mut note).unwrap();
    assert_eq!(users, ["written"]);
}

#[test]
fn retention_does_not_count_tombstones() {
    let user = first_user(true);
    let mut chat = Harness::with(ChatConfig { retention_count: Some(2), ..ChatConfig::default() }, 1);
    chat.start();
    (1..=3).for_each(|time_ms| _ = chat.merge(message(&user, id_at(time_ms), &time_ms.to_string())));
    chat.merge(ChatItem::tombstone(&user, of_client(4)));

    chat.pass(61_000);
    assert_eq!(texts(&chat), ["2", "3"]);
}

#[test]
fn a_message_with_a_tombstone_is_undeleted_once() {
    let ahead = of_client(NOW_MS + 60_000);
    let saved = [message("ann", id_at(5), "old"), message("ann", ahead, "ahead")];
    for goal in [Goal::undelete(NOW_MS), Goal::rollback(NOW_MS)] {
        let mut chat = Harness::new();
        chat.merge(mark("ann", id_at(NOW_MS)));
        chat.merge(ChatItem::tombstone("ann", ahead));

        recover(&mut chat, &saved, goal);
        assert_eq!(texts(&chat), ["old", "ahead"]);
        let writes = recover(&mut chat, &saved, goal);
        assert_eq!(texts(&chat), ["old", "ahead"]);
        assert!(writes == 0 || goal.is_rollback);
    }
}

#[test]
fn a_rollback_sets_no_mark_in_the_future() {
    let saved = [message("ann", id_at(5), "old"), message("ann", of_client(NOW_MS + 50_000), "ahead")];
    let mut chat = Harness::new();
    saved.iter().for_each(|item| _ = chat.merge(item.clone()));
    chat.merge(message("ann", id_at(6), "unwanted"));
    chat.merge(message("ann", of_client(NOW_MS + 60_000), "unwanted"));

    recover(&mut chat, &saved, Goal::rollback(NOW_MS));
    chat.merge(message("ann", id_at(NOW_MS + 1), "new"));
    assert_eq!(texts(&chat), ["old", "new", "ahead"]);
}
