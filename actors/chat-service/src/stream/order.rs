//! Decides when a stream reads, and how long a message waits. Messages that are sent at the same time reach a node in
//! any order, so each waits a moment for those with smaller ids. The busier the log, the longer the wait. A message
//! leaves only after a quorum read that began after its wait, so no replica can hide an earlier one. This module has no
//! I/O.

use ringwork_chat::limits::CURSOR_LOOK_BACK_MS;
use ringwork_chat::{ChatItem, MessageId};
use ringwork_core::ring::KeyHash;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The wait in a quiet log, and what each message adds that waits or is younger than [`WAIT_MAX`].
const WAIT_MIN: Duration = Duration::from_millis(30);
const WAIT_PER_MESSAGE: Duration = Duration::from_millis(20);
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The messages whose wait is remembered. Those with larger ids are found by the reads.
const WAITING_MAX: usize = 100;
/// The number of sent ids that a stream keeps for deduplication.
const SHOWN_IDS_MAX: usize = 4096;
/// How soon another read follows one that has found something, for messages that the live feed has missed.
const FOLLOW_UP_WITHIN: Duration = Duration::from_secs(2);
/// Both clocks of the node are rounded to milliseconds.
const ROUNDING_MS: u64 = 2;

/// The time by both clocks of the node.
#[derive(Clone, Copy)]
pub(super) struct Now {
    pub(super) moment: Duration,
    pub(super) wall_ms: u64,
}

pub(super) struct Order {
    start: MessageId,
    /// Each with the moment at which its wait began. That is negative for a message from before the node's start.
    waiting: BTreeMap<MessageId, i128>,
    /// Until this moment, more messages may wait than fit there.
    overflows_until: Duration,
    /// When the last read began, and how long its messages have to have waited.
    read_at: Duration,
    read_wait: Duration,
    needs_follow_up: bool,
    /// After a fault the reader can get a message again. The stream does not repeat those that it remembers.
    shown: BTreeSet<MessageId>,
    /// The same ids in the order sent, which is the eviction order.
    shown_in_order: VecDeque<(MessageId, Option<KeyHash>)>,
    /// Their idempotency keys. A replica that runs a send late has the message under a second id for a moment.
    shown_keys: BTreeSet<KeyHash>,
}

fn micros(time: Duration) -> i128 {
    time.as_micros() as i128
}

fn moment_of(micros: i128) -> Duration {
    Duration::from_micros(u64::try_from(micros).unwrap_or(0))
}

/// When the wait of a message began: at its sending, or now if its id is a little ahead of the clock. One that is far
/// ahead does not wait, because its id does not say when it was sent.
fn waits_since(id: MessageId, now: Now) -> i128 {
    if id.time_ms() > now.wall_ms.saturating_add(CURSOR_LOOK_BACK_MS) {
        return micros(now.moment) - 2 * micros(WAIT_MAX);
    }
    micros(now.moment) - micros(Duration::from_millis(now.wall_ms.saturating_sub(id.time_ms())))
}

impl Order {
    /// For a stream that begins after `start`.
    pub(super) fn new(start: MessageId, now: Now) -> Self {
        Self {
            start,
            waiting: BTreeMap::new(),
            overflows_until: Duration::ZERO,
            read_at: now.moment,
            read_wait: WAIT_MIN,
            needs_follow_up: false,
            shown: BTreeSet::new(),
            shown_in_order: VecDeque::new(),
            shown_keys: BTreeSet::new(),
        }
    }

    /// Takes note of an item of the live feed, or of a page.
    pub(super) fn hear(&mut self, item: &ChatItem, now: Now) {
        if item.content().is_none() || self.shown.contains(&item.id()) {
            return;
        }
        self.waiting.entry(item.id()).or_insert(waits_since(item.id(), now));
        if self.waiting.len() > WAITING_MAX
            && let Some((_, since)) = self.waiting.pop_last()
        {
            self.overflows_until = self.overflows_until.max(moment_of(since + micros(WAIT_MAX)));
        }
    }

    /// Messages may have been missed.
    pub(super) fn follow_up(&mut self) {
        self.needs_follow_up = true;
    }

    fn wait(&self, now: Now) -> Duration {
        if now.moment < self.overflows_until {
            return WAIT_MAX;
        }

        let since = MessageId::at_ms(now.wall_ms.saturating_sub(WAIT_MAX.as_millis() as u64));
        let recent = self.shown.range(since..).take(WAITING_MAX).count();
        (WAIT_MIN + WAIT_PER_MESSAGE * (recent + self.waiting.len()) as u32).min(WAIT_MAX)
    }

    /// When to read next, at the latest `idle` after the last read.
    pub(super) fn next_read_at(&self, idle: Duration, now: Now) -> Duration {
        // In a busy log, one read serves many messages.
        let wait = self.wait(now);
        let first = self.waiting.values().next().map(|since| moment_of(since + micros(wait)));
        let first = first.or((self.read_at < self.overflows_until).then_some(Duration::ZERO));
        let first = first.map(|due| due.max(self.read_at + wait / 8));
        let follow_up = self.needs_follow_up.then_some(self.read_at + FOLLOW_UP_WITHIN);
        first.into_iter().chain(follow_up).fold(self.read_at + idle, Ord::min)
    }

    /// Returns the time before which messages have waited long enough.
    pub(super) fn begin_read(&mut self, now: Now) -> u64 {
        self.read_at = now.moment;
        self.read_wait = self.wait(now);
        self.needs_follow_up = !self.waiting.is_empty();
        (now.wall_ms + ROUNDING_MS).saturating_sub(self.read_wait.as_millis() as u64)
    }

    /// Whether a message of that read may leave.
    pub(super) fn is_due(&self, id: MessageId, now: Now) -> bool {
        let since = self.waiting.get(&id).copied().unwrap_or_else(|| waits_since(id, now));
        self.shown.contains(&id) || since + micros(self.read_wait) <= micros(self.read_at)
    }

    /// Forgets the messages that this read was for.
    pub(super) fn end_read(&mut self) {
        let due = micros(self.read_at) - micros(self.read_wait);
        self.waiting.retain(|_, since| *since > due);
    }

    /// The position for a client that can only resume with an id. One from a clock that is ahead would hide the
    /// messages of the other clocks, so it does not count.
    pub(super) fn largest_shown(&self, now: Now) -> MessageId {
        let ahead = MessageId::at_ms(now.wall_ms.saturating_add(CURSOR_LOOK_BACK_MS));
        self.shown.range(..ahead).next_back().map_or(self.start, |largest| self.start.max(*largest))
    }

    /// Returns whether the client lacks the message.
    pub(super) fn note_shown(&mut self, item: &ChatItem) -> bool {
        if !self.shown.insert(item.id()) {
            return false;
        }
        self.needs_follow_up = true;

        // The client may have seen the message under an alias, which can also be its start position.
        let is_known = |alias: &MessageId| self.start == *alias || self.shown.contains(alias);
        let (key, has_alias) = match item {
            ChatItem::Keyed { key, aliases, .. } => {
                (Some(KeyHash::of("chat", key.as_bytes())), aliases.iter().any(is_known))
            }
            _ => (None, false),
        };
        let is_repeated = key.is_some_and(|key| !self.shown_keys.insert(key));

        self.shown_in_order.push_back((item.id(), key));
        if self.shown_in_order.len() > SHOWN_IDS_MAX
            && let Some((oldest, its_key)) = self.shown_in_order.pop_front()
        {
            self.shown.remove(&oldest);
            its_key.inspect(|key| _ = self.shown_keys.remove(key));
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
        Now { moment: Duration::from_millis(ms - BEGIN_MS), wall_ms: ms }
    }

    fn message(ms: u64) -> ChatItem {
        let content = Content { text: "t".into(), from: None };
        ChatItem::Message { user: "u".into(), id: MessageId::at_ms(ms), content }
    }

    /// A message: the time in its id, when it is stored, and whether the live feed has it.
    type Sent = (u64, u64, bool);

    /// Runs a stream for a minute, over a reader that misses nothing. Returns the time in each sent id, and when.
    fn stream(log: &[Sent]) -> Vec<(u64, u64)> {
        let mut order = Order::new(MessageId::SMALLEST, at(BEGIN_MS));
        let mut unread = BTreeMap::from_iter(log.iter().map(|(id, stored, _)| (*id, *stored)));
        let mut sent = Vec::new();

        for ms in (BEGIN_MS..BEGIN_MS + 60_000).step_by(10) {
            let heard =
                log.iter().filter(|(_, stored, is_heard)| *is_heard && stored.next_multiple_of(10) == ms);
            heard.for_each(|(id, ..)| order.hear(&message(*id), at(ms)));
            if ms > BEGIN_MS && at(ms).moment < order.next_read_at(IDLE, at(ms)) {
                continue;
            }

            order.begin_read(at(ms));
            let mut page =
                Vec::from_iter(unread.iter().filter(|(_, stored)| **stored <= ms).map(|(id, _)| *id));
            page.iter().for_each(|id| order.hear(&message(*id), at(ms)));
            page.truncate(page.iter().take_while(|id| order.is_due(MessageId::at_ms(**id), at(ms))).count());
            order.end_read();

            for id in page {
                unread.remove(&id);
                sent.extend(order.note_shown(&message(id)).then_some((id, ms)));
            }
        }
        sent
    }

    fn ids(log: &[Sent]) -> Vec<u64> {
        stream(log).into_iter().map(|(id, _)| id).collect()
    }

    #[test]
    fn many_messages_from_the_future_wait_no_longer_than_others() {
        let sent = stream(&Vec::from_iter(
            (0..1000).map(|number| (BEGIN_MS + 200_000 + number, BEGIN_MS + 500, true)),
        ));
        assert!(sent.len() == 1000 && sent[999].1 <= BEGIN_MS + 3000, "{:?}", sent.last());
    }

    #[test]
    fn a_single_message_hardly_waits() {
        assert_eq!(stream(&[(BEGIN_MS + 500, BEGIN_MS + 501, true)])[0].1, BEGIN_MS + 550);
    }

    #[test]
    fn a_message_from_just_before_comes_first() {
        let [before, live] = [BEGIN_MS - 5, BEGIN_MS + 5];
        assert_eq!(ids(&[(before, before, false), (live, live, true)]), [before, live]);
    }

    #[test]
    fn a_late_message_is_found_soon_without_the_feed() {
        let [late, live] = [BEGIN_MS + 5000, BEGIN_MS + 5100];
        assert_eq!(
            stream(&[(late, live + 1500, false), (live, live, true)]),
            [(live, live + 50), (late, live + 2050)]
        );

        let reply = live + 300;
        assert_eq!(
            ids(&[(late, reply - 1, false), (live, live, true), (reply, reply, true)]),
            [live, late, reply]
        );
    }

    #[test]
    fn a_wrong_clock_holds_nothing_back_and_is_no_position() {
        let [ahead, live] = [BEGIN_MS + 200_000, BEGIN_MS + 900];
        assert_eq!(ids(&[(ahead, BEGIN_MS + 10, true), (live, live, true)]), [ahead, live]);

        let mut order = Order::new(MessageId::SMALLEST, at(BEGIN_MS));
        assert!(order.note_shown(&message(live)) && order.note_shown(&message(ahead)));
        assert!(!order.note_shown(&message(live)));
        assert_eq!(order.largest_shown(at(live)), MessageId::at_ms(live));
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
