//! Decides which messages a stream sends, and when. Messages that are sent at the same time reach a node in any order,
//! so each waits a moment for those with smaller ids. The busier the log, the longer the wait. A message leaves only
//! after a quorum read that began after its wait, so no replica can hide an earlier one. This module has no I/O.

use ringwork_chat::{ChatItem, MessageId, SharedItem};
use ringwork_core::limits::CLOCK_AHEAD_MS_MAX;
use ringwork_core::ring::KeyHash;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The wait in a quiet log, and what each message adds that waits or is younger than [`WAIT_MAX`].
const WAIT_MIN: Duration = Duration::from_millis(30);
const WAIT_PER_MESSAGE: Duration = Duration::from_millis(20);
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The messages that wait in memory. Those with larger ids are read again.
const WAITING_MAX: usize = 100;
/// The number of sent ids that a stream keeps for deduplication.
const SHOWN_IDS_MAX: usize = 4096;
/// How far back a stream rereads, to allow for clock skew.
const LOOK_BACK_MS: u64 = 2000;
/// How soon a read looks back after something has happened.
const LOOK_BACK_WITHIN: Duration = Duration::from_millis(LOOK_BACK_MS);

/// The time by both clocks of the node.
#[derive(Clone, Copy)]
pub(super) struct Now {
    pub(super) moment: Duration,
    pub(super) wall_ms: u64,
}

impl Now {
    fn id_before(self, ms: u64) -> MessageId {
        MessageId::at_ms(self.wall_ms.saturating_sub(ms))
    }
}

pub(super) struct Order {
    start: MessageId,
    /// No read goes further back: the start, or the largest id evicted from `shown`.
    read_floor: MessageId,
    /// Ids up to this one are not sent. This covers messages before the start and most ids evicted from `shown`.
    floor: MessageId,
    /// Where the client resumes: see [`Self::advance`].
    position: MessageId,
    /// Each with the moment at which its wait began.
    waiting: BTreeMap<MessageId, (Duration, SharedItem)>,
    /// Where the next read that looks back begins, and when the last one did.
    unchecked_from: MessageId,
    checked_at: Duration,
    /// Whether anything has happened since then.
    needs_check: bool,
    /// Where the first of the degraded reads began, while they last.
    degraded_from: Option<MessageId>,
    /// When the last read began.
    read_at: Duration,
    shown: BTreeSet<MessageId>,
    /// The same ids in the order sent, which is the eviction order. The smallest id may belong to a late message that
    /// two more replicas are about to publish.
    shown_in_order: VecDeque<(MessageId, Option<KeyHash>)>,
    /// Their idempotency keys. A replica that runs a send late has the message under a second id for a moment.
    shown_keys: BTreeSet<KeyHash>,
}

impl Order {
    /// Without `after`, the stream has new messages. Repair and handoff also put old ones on the live feed.
    pub(super) fn new(after: Option<MessageId>, now: Now) -> Self {
        let start = after.unwrap_or_else(|| now.id_before(LOOK_BACK_MS));
        Self {
            start,
            read_floor: start,
            floor: after.unwrap_or_else(|| now.id_before(CLOCK_AHEAD_MS_MAX)),
            position: start,
            waiting: BTreeMap::new(),
            unchecked_from: start,
            checked_at: now.moment,
            needs_check: false,
            degraded_from: None,
            read_at: now.moment,
            shown: BTreeSet::new(),
            shown_in_order: VecDeque::new(),
            shown_keys: BTreeSet::new(),
        }
    }

    pub(super) fn position(&self) -> MessageId {
        self.position
    }

    /// Takes a message from the live feed.
    pub(super) fn hear(&mut self, item: SharedItem, now: Now) {
        // Handoff and repair can deliver more old messages at once than the feed holds. They come in the order of ids.
        if self.is_new(&item) {
            self.check_from(item.id().previous().unwrap_or(MessageId::SMALLEST));
        }
        self.add(item, now);
        self.trim();
    }

    /// Messages after this id may have been missed.
    pub(super) fn check_from(&mut self, id: MessageId) {
        (self.unchecked_from, self.needs_check) = (self.unchecked_from.min(id), true);
    }

    /// What degraded reads have covered is read again when they end.
    pub(super) fn note_read(&mut self, after: MessageId, is_degraded: bool) {
        match self.degraded_from.take() {
            earlier if is_degraded => {
                self.degraded_from = Some(earlier.map_or(after, |from| from.min(after)))
            }
            Some(from) => self.check_from(from),
            None => {}
        }
    }

    fn is_new(&self, item: &ChatItem) -> bool {
        item.content().is_some() && item.id() > self.floor && !self.shown.contains(&item.id())
    }

    fn add(&mut self, item: SharedItem, now: Now) {
        if self.is_new(&item) {
            let age = Duration::from_millis(now.wall_ms.saturating_sub(item.id().time_ms()));
            self.waiting.entry(item.id()).or_insert((now.moment.saturating_sub(age), item));
        }
    }

    fn trim(&mut self) {
        while self.waiting.len() > WAITING_MAX {
            self.waiting.pop_last();
        }
    }

    fn wait(&self, now: Now) -> Duration {
        let recent = self.shown.range(now.id_before(WAIT_MAX.as_millis() as u64)..).take(WAITING_MAX).count();
        (WAIT_MIN + WAIT_PER_MESSAGE * (recent + self.waiting.len()) as u32).min(WAIT_MAX)
    }

    /// When to read next, at the latest `idle` after the last read.
    pub(super) fn next_read_at(&self, idle: Duration, now: Now) -> Duration {
        // In a busy log, one read serves many messages.
        let wait = self.wait(now);
        let first =
            self.waiting.values().next().map(|(since, _)| (*since + wait).max(self.read_at + wait / 8));
        let check = self.needs_check.then_some(self.checked_at + LOOK_BACK_WITHIN);
        first.into_iter().chain(check).fold(self.read_at + idle, Ord::min)
    }

    /// Returns the id after which to read. Once during the wait of each message that is further back, for late ones
    /// that the feed has missed.
    pub(super) fn begin_read(&mut self, now: Now) -> MessageId {
        self.read_at = now.moment;
        if now.moment < self.checked_at + self.wait(now) {
            return self.position.max(self.read_floor);
        }

        let next = MessageId::at_ms(self.position.time_ms().min(now.wall_ms).saturating_sub(LOOK_BACK_MS));
        (self.checked_at, self.needs_check) = (now.moment, false);
        std::mem::replace(&mut self.unchecked_from, next).max(self.read_floor)
    }

    /// Takes a page of that read, which ends at `through` unless it is the last. Returns whether to read the next.
    /// `send` gets each message whose turn has come, with the position after it.
    pub(super) fn take_page(
        &mut self,
        items: Vec<SharedItem>,
        through: Option<MessageId>,
        now: Now,
        mut send: impl FnMut(SharedItem, MessageId),
    ) -> bool {
        items.into_iter().for_each(|item| self.add(item, now));

        let (wait, is_read) = (self.wait(now), |id: &MessageId| through.is_none_or(|through| *id <= through));
        while let Some(first) = self.waiting.first_entry()
            && is_read(first.key())
            && first.get().0 + wait <= self.read_at
        {
            let (id, (_, item)) = first.remove_entry();
            let is_lacking = self.note_shown(&item, now);
            self.advance(id, now);
            if is_lacking {
                send(item, self.position);
            }
        }

        self.trim();
        through.is_some() && !self.waiting.keys().next().is_some_and(is_read)
    }

    /// The position is the largest id that was sent. One from a clock that is ahead would hide the messages of the
    /// other clocks from a client that resumes, so it counts only until one of those comes.
    fn advance(&mut self, id: MessageId, now: Now) {
        let ahead = MessageId::at_ms(now.wall_ms.saturating_add(LOOK_BACK_MS));
        self.position = match id < ahead && ahead <= self.position {
            true => self.shown.range(..ahead).next_back().map_or(id, |largest| *largest).max(self.start),
            false => self.position.max(id),
        };
        self.needs_check = true;
    }

    /// Returns whether the client lacks the message.
    fn note_shown(&mut self, item: &ChatItem, now: Now) -> bool {
        // The client may have seen the message under an alias, which can also be its start position.
        let is_known = |alias: &MessageId| self.start == *alias || self.shown.contains(alias);
        let (key, has_alias) = match item {
            ChatItem::Keyed { key, aliases, .. } => {
                (Some(KeyHash::of("chat", key.as_bytes())), aliases.iter().any(is_known))
            }
            _ => (None, false),
        };
        let is_repeated = key.is_some_and(|key| !self.shown_keys.insert(key));

        self.shown.insert(item.id());
        self.shown_in_order.push_back((item.id(), key));
        if self.shown_in_order.len() > SHOWN_IDS_MAX
            && let Some((oldest, its_key)) = self.shown_in_order.pop_front()
        {
            self.shown.remove(&oldest);
            if let Some(key) = its_key {
                self.shown_keys.remove(&key);
            }
            let below = self.shown.first().map_or(oldest, |smallest| oldest.min(*smallest));
            self.floor = self.floor.max(below);
            self.read_floor = self.read_floor.max(oldest.min(now.id_before(0))).max(self.floor);
        }
        !has_alias && !is_repeated
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use ringwork_chat::Content;

    /// When the streams of these tests begin.
    const BEGIN_MS: u64 = 1_000_000;
    const IDLE: Duration = Duration::from_secs(15);

    fn at(ms: u64) -> Now {
        Now { moment: Duration::from_millis(ms), wall_ms: ms }
    }

    fn message(ms: u64) -> SharedItem {
        let content = Content { text: "t".into(), from: None };
        ChatItem::Message { user: "u".into(), id: MessageId::at_ms(ms), content }.into()
    }

    /// A message: the time in its id, when it is stored, and whether the live feed has it.
    type Sent = (u64, u64, bool);

    /// Runs a stream for a minute. Returns the time in each id that it sends, the position after it, and when.
    fn stream(log: &[Sent]) -> Vec<(u64, u64, u64)> {
        let (mut order, mut sent) = (Order::new(None, at(BEGIN_MS)), Vec::new());
        let mut heard_at = std::collections::BTreeMap::<u64, Vec<u64>>::new();
        for (id, stored, _) in log.iter().filter(|(.., is_heard)| *is_heard) {
            heard_at.entry(stored.next_multiple_of(10)).or_default().push(*id);
        }

        for ms in (BEGIN_MS..BEGIN_MS + 60_000).step_by(10) {
            for id in heard_at.remove(&ms).unwrap_or_default() {
                order.hear(message(id), at(ms));
            }
            if ms > BEGIN_MS && at(ms).moment < order.next_read_at(IDLE, at(ms)) {
                continue;
            }

            let after = order.begin_read(at(ms));
            let stored = log.iter().filter(|(id, stored, _)| *stored <= ms && MessageId::at_ms(*id) > after);
            let stored = Vec::from_iter(stored.map(|(id, ..)| *id).collect::<BTreeSet<_>>());
            let mut pages = stored.chunks(30).chain([&[][..]]);
            while let Some(page) = pages.next()
                && order.take_page(
                    page.iter().copied().map(message).collect(),
                    page.last().copied().map(MessageId::at_ms),
                    at(ms),
                    |item, position| sent.push((item.id().time_ms(), position.time_ms(), ms)),
                )
            {}
        }
        sent
    }

    fn ids(log: &[Sent]) -> Vec<u64> {
        stream(log).into_iter().map(|(id, ..)| id).collect()
    }

    #[test]
    fn a_single_message_hardly_waits() {
        assert_eq!(stream(&[(BEGIN_MS + 500, BEGIN_MS + 501, true)])[0].2, BEGIN_MS + 550);
    }

    #[test]
    fn a_message_from_just_before_comes_first() {
        let [old, before, live] = [BEGIN_MS - 9000, BEGIN_MS - 5, BEGIN_MS + 5];
        assert_eq!(ids(&[(old, old, false), (before, before, false), (live, live, true)]), [before, live]);
    }

    #[test]
    fn a_late_message_leaves_the_position() {
        let [older, old, live] = [BEGIN_MS - 60_000, BEGIN_MS - 9000, BEGIN_MS + 100];
        let sent = stream(&[(older, live + 900, true), (old, old, false), (live, live, true)]);
        assert_eq!(Vec::from_iter(sent.iter().map(|sent| (sent.0, sent.1))), [(live, live), (older, live)]);
    }

    #[test]
    fn a_late_message_is_found_without_the_feed() {
        let [late, live] = [BEGIN_MS + 5000, BEGIN_MS + 5100];
        assert_eq!(ids(&[(late, live + 1500, false), (live, live, true)]), [live, late]);

        let reply = live + 300;
        assert_eq!(
            ids(&[(late, reply - 1, false), (live, live, true), (reply, reply, true)]),
            [live, late, reply]
        );
    }

    #[test]
    fn a_wrong_clock_hides_nothing() {
        let [ahead, live] = [BEGIN_MS + 200_000, BEGIN_MS + 900];
        let sent = stream(&[(ahead, BEGIN_MS + 10, true), (live, live, true)]);
        assert_eq!(Vec::from_iter(sent.iter().map(|sent| (sent.0, sent.1))), [(ahead, ahead), (live, live)]);
    }

    #[test]
    fn late_messages_repeat_nothing_in_a_long_log() {
        let stored = |number: u64| match number {
            2500 => 10_000,
            3000 => 14_500,
            _ => number,
        };
        let log = Vec::from_iter(
            (2..15_000).step_by(2).map(|number| (BEGIN_MS + number, BEGIN_MS + stored(number), true)),
        );
        let mut sent = ids(&log);
        sent.sort_unstable();
        assert_eq!(sent, Vec::from_iter(log.iter().map(|(id, ..)| *id)));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        /// More messages wait than fit into memory, and the feed misses some.
        #[test]
        fn a_busy_log_is_in_order(delays in prop::collection::vec((0..1500u64, prop::bool::weighted(0.9)), 600)) {
            // The first messages show that the log is busy.
            let sent = |(number, (delay, is_heard)): (u64, (u64, bool))| {
                let id = BEGIN_MS + 10 + number * 2;
                (id, id + delay.min(number * 3), is_heard || number < 10)
            };
            let log: Vec<Sent> = (0..).zip(delays).map(sent).collect();
            prop_assert_eq!(ids(&log), Vec::from_iter(log.iter().map(|(id, ..)| *id)));
        }
    }
}
