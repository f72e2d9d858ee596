//! Undelete and rollback of logs. A delete mark never moves back, so deleted messages return with new ids just above
//! it. Other than those from the future, single messages cannot be deleted. So a rollback deletes a log that has
//! others than the backup, and undeletes it.

use crate::id::MessageId;
use crate::item::ChatItem;
use ringwork_core::module::recovery::{Finding, Goal, Rules, Verdict};
use std::collections::{BTreeMap, BTreeSet};

/// The rules, with what they know of the log that is being compared.
pub struct Logs {
    goal: Goal,
    log: Log,
}

#[derive(Default)]
struct Log {
    saved_mark: Option<MessageId>,
    mark: Option<MessageId>,
    /// The largest id that the log has or gets.
    tail: Option<MessageId>,
    /// The starts of clients' ids need not ascend. Then they are numbered, which keeps their order.
    next_start: u128,
    /// The user, if the log has to be written anew.
    outdated: Option<String>,
    /// The user, if the mark is within or at the end of undeleted messages. There is no room before those that are
    /// left, so they move, too.
    moving: Option<String>,
    /// Whether one of those is not in the backup, so that they cannot move.
    is_pinned: bool,
    /// Whether the log has messages that the backup has deleted, as that of another cluster may.
    is_behind: bool,
    is_rewritten: bool,
    undeleted: Undeleted,
    /// The undeleted messages that are dated after the mark. They have tombstones under their first ids.
    returned: BTreeSet<MessageId>,
    /// The user, if a rollback has met one of those. It is foreign only if no tombstone of the backup's explains it.
    with_returned: Option<String>,
    /// The messages of the backup that have tombstones.
    buried: BTreeSet<MessageId>,
}

/// The undeleted messages of one millisecond. They are numbered within their backup, so another backup can give the
/// same message another id. The hash in the id and the text show that.
#[derive(Default)]
struct Undeleted {
    sent_ms: u64,
    /// Whether the cluster has each already.
    messages: BTreeMap<(u8, String), bool>,
}

impl Undeleted {
    /// Takes a message that only the cluster has, or only the backup. Fails if it is one that the other has, too.
    fn note(&mut self, item: &ChatItem, is_in_cluster: bool) -> Result<(), String> {
        let ChatItem::Message { id, content, .. } = item else { return Ok(()) };
        if !id.is_recovered() {
            return Ok(());
        }
        if std::mem::replace(&mut self.sent_ms, id.sent_ms()) != id.sent_ms() {
            self.messages.clear();
        }

        if self.messages.insert((id.0[18], content.text.clone()), is_in_cluster) == Some(!is_in_cluster) {
            return Err("another backup has brought it back already, and this one would repeat it. Use the same backup \
                        for this user, or --rollback"
                .to_owned());
        }
        Ok(())
    }
}

impl Log {
    /// A tombstone keeps its id, so its message returns just above the mark, like the others.
    fn return_from_tombstone(&mut self, saved: &ChatItem) -> Verdict<ChatItem> {
        let ChatItem::Message { user, id, content } = saved.clone() else {
            return Finding::Untouched.with(None);
        };

        self.buried.insert(id);
        self.is_pinned = true;

        let id = id.recovered(id.start(), self.mark.unwrap_or(id));
        if self.returned.remove(&id) {
            return Finding::Untouched.with(None);
        }
        Finding::Added.with(Some(ChatItem::Message { user, id, content }))
    }
}

impl Logs {
    pub fn new(goal: Goal) -> Self {
        Self { goal, log: Log::default() }
    }
}

/// An id after all undeleted messages that begin like this one, and before those that nodes create.
fn after_recovered(mut id: MessageId) -> MessageId {
    id.0[8..].fill(0x7f);
    id
}

impl Rules for Logs {
    type Item = ChatItem;

    fn place(&mut self, mut saved: ChatItem) -> Option<ChatItem> {
        let log = &mut self.log;
        let (start, id) = match &mut saved {
            ChatItem::Mark { through, .. } => {
                log.saved_mark = Some(*through);
                return None;
            }
            // A replica that had missed the mark has put these into the backup.
            deleted if deleted.content().is_none() || Some(deleted.id()) <= log.saved_mark => return None,
            ChatItem::Message { id, .. } if !id.is_recovered() => {
                let start = id.start().max(log.next_start);
                log.next_start = start + 1;
                (start, id)
            }
            ChatItem::Message { id, .. } | ChatItem::Keyed { id, .. } => (id.start(), id),
        };

        // The new mark stays in the present, so it may not have passed the tombstone.
        if let Some(mark) = log.mark.filter(|mark| log.is_rewritten && log.buried.contains(id) && *id > *mark)
        {
            *id = id.recovered(id.start(), mark);
            return Some(saved);
        }

        let Some(mark) = log.mark.filter(|mark| *id <= *mark) else { return Some(saved) };
        let new_id = id.recovered(start, mark);
        if mark.is_recovered() && new_id > after_recovered(mark) && !log.is_rewritten {
            log.moving = Some(saved.user().to_owned());
        } else {
            *id = new_id;
        }
        Some(saved)
    }

    fn compare(
        &mut self,
        saved: Option<&ChatItem>,
        current: Option<&ChatItem>,
    ) -> Result<Verdict<ChatItem>, String> {
        let log = &mut self.log;
        let id = saved.map(ChatItem::id).max(current.map(ChatItem::id));
        if let Some((saved, _)) = saved.zip(current).filter(|(_, current)| current.is_tombstone()) {
            return Ok(log.return_from_tombstone(saved));
        }

        // A mark in the future would also delete new messages, so a client's id from there gets a tombstone.
        if let Some(id) = id.filter(|id| id.is_client_minted() && id.time_ms() > self.goal.now_ms) {
            let is_there = |item: &&ChatItem| item.content().is_some() && Some(id) > log.mark;
            match (saved, current.filter(is_there)) {
                (None, Some(current)) if self.goal.is_rollback => {
                    return Ok(Finding::Removed.with(Some(ChatItem::tombstone(current.user(), id))));
                }
                (Some(saved), Some(current)) if saved != current => log.tail = log.tail.max(Some(id)),
                _ => {}
            }
        } else {
            log.tail = log.tail.max(id);
        }
        if let Some(ChatItem::Mark { through, .. }) = current {
            log.mark = Some(*through);
        }

        let content = current.filter(|current| Some(current.id()) > log.mark).and_then(ChatItem::content);
        let is_same = || saved.and_then(ChatItem::content) == content;
        let mut finding = self.goal.finding(saved.is_some(), content.is_some(), is_same);
        let may_have_returned = |it: &&ChatItem| {
            it.id().is_recovered() && log.mark.is_some_and(|mark| it.id().sent_ms() > mark.time_ms())
        };
        if let Some(current) = current.filter(may_have_returned).filter(|_| finding == Finding::Removed) {
            log.with_returned = Some(current.user().to_owned());
            finding = Finding::Untouched;
        }
        if matches!(finding, Finding::Changed | Finding::Removed) {
            log.outdated = current.map(|current| current.user().to_owned());
        }
        if let (None, Some(other)) = (saved, current.filter(|_| content.is_some())) {
            let is_dated_later = log.mark.is_some_and(|mark| other.id().sent_ms() >= mark.time_ms());
            log.returned.extend(Some(other.id()).filter(|id| id.is_recovered() && is_dated_later));
            log.is_pinned |= Some(other.id()) <= log.mark.map(after_recovered);
            log.is_behind |= Some(other.id()) <= log.saved_mark && !self.goal.is_rollback;
        }

        match (saved, current) {
            _ if self.goal.is_rollback => {}
            (Some(saved), _) if finding == Finding::Added => log.undeleted.note(saved, false)?,
            (None, Some(current)) if content.is_some() => log.undeleted.note(current, true)?,
            _ => {}
        }

        let mut write =
            saved.filter(|saved| finding == Finding::Added && Some(saved.id()) > log.mark).cloned();
        match (&mut write, current) {
            // The log may still have it under its first id.
            (Some(ChatItem::Message { id, .. }), _) if id.is_recovered() && log.is_behind => {
                return Ok(Finding::Kept.with(None));
            }
            // A delete through an alias removes only the content, and only a larger id brings that back.
            (Some(ChatItem::Keyed { id, .. }), Some(deleted)) if *id <= deleted.id() => {
                *id = id.recovered(id.start(), deleted.id());
                log.tail = log.tail.max(Some(*id));
                log.outdated = self.goal.is_rollback.then(|| deleted.user().to_owned());
            }
            _ => {}
        }
        Ok(finding.with(write))
    }

    fn end_routing_key(&mut self) -> Option<ChatItem> {
        let Log { outdated, tail, moving, mark, is_pinned, returned, with_returned, buried, .. } =
            std::mem::take(&mut self.log);
        let outdated = outdated.or(with_returned.filter(|_| !returned.is_empty()));
        let (user, through) = match outdated.zip(tail) {
            Some((user, tail)) => (user, tail.max(after_recovered(tail))),
            None => (moving?, if is_pinned { mark? } else { after_recovered(mark?) }),
        };

        (self.log.mark, self.log.is_rewritten) = (Some(through), true);
        self.log.buried = buried;
        Some(ChatItem::Mark { user, through })
    }

    fn name(&self, item: &ChatItem) -> String {
        format!("{} {}", item.user(), item.id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::{Harness, keyed, mark, message};
    use proptest::prelude::*;
    use ringwork_core::module::recovery::{joined, run_over};

    fn id(ms: u64) -> MessageId {
        let mut id = MessageId::at_ms(ms);
        id.0[8] = 0x80;
        id
    }

    fn send(chat: &mut Harness, user: &str, ms: u64) {
        let text = ms.to_string();
        let with_key = keyed(user, &text, id(ms), Some(&text));
        chat.merge(if ms.is_multiple_of(3) { with_key } else { message(user, id(ms), &text) });
    }

    fn log(chat: &Harness, user: &str) -> Vec<ChatItem> {
        let mut items = chat.fold();
        items.retain(|item| item.user() == user && item.content().is_some());
        items.sort_by_key(ChatItem::id);
        items
    }

    fn times(chat: &Harness, user: &str) -> Vec<u64> {
        log(chat, user).iter().map(|item| item.id().sent_ms()).collect()
    }

    /// Loses the writes whose bits are set in `lost`. Returns the number of all.
    fn recover(chat: &mut Harness, saved: &[ChatItem], goal: Goal, lost: u64) -> usize {
        let writes = run_over(Logs::new(goal), saved, &chat.fold()).unwrap().writes;
        for (_, write) in writes.chunks(1).enumerate().filter(|(at, _)| lost >> (at % 64) & 1 == 0) {
            chat.merge(joined(write).unwrap());
        }
        writes.len()
    }

    proptest! {
        #[test]
        fn an_interrupted_run_doubles_nothing(later in 0..4u64, deleted in 0..12u64, lost: u64, is_rollback: bool) {
            let (mut chat, users) = (Harness::new(), ["ann", "bob"]);
            users.iter().for_each(|user| (1..=8).for_each(|ms| send(&mut chat, user, ms)));
            users.iter().for_each(|user| _ = chat.merge(mark(user, id(1))));
            let saved = chat.fold();
            for user in ["amy", "ann", "bob"] {
                (9..9 + later).for_each(|ms| send(&mut chat, user, ms));
                chat.merge(mark(user, id(deleted)));
            }

            let goal = if is_rollback { Goal::rollback(0) } else { Goal::undelete(0) };
            recover(&mut chat, &saved, goal, lost);
            recover(&mut chat, &saved, goal, 0);
            prop_assert_eq!(recover(&mut chat, &saved, goal, 0), 0);

            let kept = Vec::from_iter((9..9 + later).filter(|ms| *ms > deleted && !is_rollback));
            for user in users {
                prop_assert_eq!(times(&chat, user), Vec::from_iter((2..=8).chain(kept.clone())));
            }
            prop_assert_eq!(times(&chat, "amy"), kept);
        }
    }

    #[test]
    fn a_rollback_past_a_tombstone_leaves_the_mark_in_the_present_and_can_be_repeated() {
        let ahead = MessageId::from_ulid_text("01ARZ3NDEKTSV4RRFFQ69G0001").unwrap();
        for has_sent_since in [false, true] {
            let mut chat = Harness::new();
            send(&mut chat, "ann", 1);
            chat.merge(message("ann", ahead, "ahead"));
            let saved = chat.fold();

            chat.merge(mark("ann", id(2)));
            chat.merge(ChatItem::tombstone("ann", ahead));
            if has_sent_since {
                send(&mut chat, "ann", 4);
            }

            recover(&mut chat, &saved, Goal::rollback(10), 0);
            assert_eq!(recover(&mut chat, &saved, Goal::rollback(10), 0), 0);
            assert_eq!(times(&chat, "ann"), [1, ahead.time_ms()]);
            assert!(chat.fold().iter().all(|item| item.is_tombstone() || item.id() < id(10)));
        }
    }

    #[test]
    fn ids_of_one_millisecond_keep_their_order() {
        let mut chat = Harness::new();
        for number in 0..600 {
            let id = MessageId::from_ulid_text(&format!("01ARZ3NDEKTSV4RRFFQ69G{number:04}")).unwrap();
            chat.merge(message("ann", id, &number.to_string()));
        }
        let saved = chat.fold();

        chat.merge(mark("ann", saved[599].id()));
        recover(&mut chat, &saved, Goal::undelete(0), 0);
        assert!(log(&chat, "ann").iter().map(ChatItem::content).eq(saved.iter().map(ChatItem::content)));
    }

    #[test]
    fn two_backups_agree_on_ids_of_one_millisecond() {
        let ulid = |number| MessageId::from_ulid_text(&format!("01ARZ3NDEKTSV4RRFFQ69G000{number}"));
        let uuid = |number| {
            MessageId::from_uuid(format!("01563e3a-b5d3-7676-8c61-ef0{number}9302bd5b").parse().unwrap())
        };
        for ids in [[1, 2, 3].map(ulid), [1, 2, 3].map(uuid)] {
            let saved = ids.map(|id| message("ann", id.unwrap(), "hello"));
            let mut chat = Harness::new();
            chat.merge(mark("ann", saved[2].id()));

            recover(&mut chat, &saved[1..], Goal::undelete(0), 0);
            recover(&mut chat, &saved, Goal::undelete(0), 0);
            assert_eq!(log(&chat, "ann").len(), 3);
        }
    }

    #[test]
    fn another_backup_repeats_no_message() {
        // The starts of these ids descend, so they are numbered.
        let ids = ["69G0ZZZ", "69G2009", "69G4001"].map(|end| format!("01ARZ3NDEKTSV4RRFFQ{end}"));
        let saved = ids.map(|id| message("ann", MessageId::from_ulid_text(&id).unwrap(), &id));
        let mut chat = Harness::new();
        chat.merge(mark("ann", saved[2].id()));
        recover(&mut chat, &saved[1..], Goal::undelete(0), 0);

        let refusal = run_over(Logs::new(Goal::undelete(0)), &saved, &chat.fold()).err().unwrap();
        assert!(refusal.contains("would repeat it"), "{refusal}");
        recover(&mut chat, &saved, Goal::rollback(0), 0);
        assert_eq!(log(&chat, "ann").len(), 3);
    }

    #[test]
    fn undeleted_messages_can_be_undeleted_again() {
        let mut chat = Harness::new();
        (1..=5).for_each(|ms| send(&mut chat, "ann", ms));
        let saved = chat.fold();

        for (last, lost) in [(4, 0), (4, 0), (1, 0), (2, 1), (0, 6)] {
            let through = log(&chat, "ann")[last].id();
            chat.merge(mark("ann", through));
            recover(&mut chat, &saved, Goal::undelete(0), lost);
            recover(&mut chat, &saved, Goal::undelete(0), 0);
            assert_eq!(times(&chat, "ann"), [1, 2, 3, 4, 5]);
        }

        let with_key = log(&chat, "ann")[2].id();
        chat.merge(keyed("ann", "3", with_key, None));
        recover(&mut chat, &saved, Goal::rollback(0), 0);
        assert_eq!(times(&chat, "ann"), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn two_backups_lose_and_double_nothing() {
        let (mut chat, mut standby) = (Harness::new(), Harness::new());
        [1, 2].into_iter().for_each(|ms| send(&mut chat, "ann", ms));
        let first = chat.fold();
        send(&mut chat, "ann", 4);
        let second = chat.fold();
        chat.merge(mark("ann", id(4)));
        recover(&mut chat, &second, Goal::undelete(0), 0);

        recover(&mut standby, &second, Goal::undelete(0), 0);
        recover(&mut standby, &chat.fold(), Goal::undelete(0), 0);
        assert_eq!(times(&standby, "ann"), [1, 2, 4]);

        let through = log(&chat, "ann")[0].id();
        chat.merge(mark("ann", through));
        recover(&mut chat, &first, Goal::undelete(0), 0);
        assert_eq!(times(&chat, "ann"), [2, 4, 1]);
    }
}
