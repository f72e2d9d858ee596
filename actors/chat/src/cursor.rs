//! The position of a reader in a log, as an opaque text. A reader sees each message once, even if the message has an id
//! from a slower clock and is stored below ids that the reader has seen. This module defines how that works and how the
//! position is encoded. It does not know the store.
//!
//! A forward position looks back: it stays at the last id that was shown and is older than two seconds, and contains a
//! 64-bit hash of each id that was shown after it. The next read starts there and finds other messages between them.
//! Those that arrive even later are the subject of `late`.

use crate::id::MessageId;
use crate::item::ChatItem;
use crate::late::progress::Progress;
use crate::limits::{CURSOR_LOOK_BACK_MS, CURSOR_SEEN_MAX};
use crate::page::{PageQuery, PageReply};
use crate::shared::SharedItem;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ringwork_core::limits::CLOCK_DIFFERENCE_MS_MAX;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

const VERSION: u8 = 1;
const FORWARD_START: u8 = 0;
const FORWARD: u8 = 1;
const BACKWARD: u8 = 2;
/// Room for a position with a dozen hashes.
const USUAL_BYTES: usize = 128;
const CHECK_BYTES: usize = 4;
const BYTES_MAX: usize = 2 + 20 + 8 * CURSOR_SEEN_MAX + CHECK_BYTES;
const CHARACTERS_MAX: usize = BYTES_MAX.div_ceil(3) * 4;

/// The position where a reader continues.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Cursor {
    /// Towards newer messages.
    Forward(Position),
    /// Towards older messages. These do not change while a reader pages through them, so the cursor need not look back.
    Backward {
        /// The next page ends before this id.
        before: MessageId,
    },
}

/// The position of a reader that reads forward.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Position {
    after: Option<MessageId>,
    /// Hashes of the ids later than `after` that were shown, oldest first.
    seen: Vec<u64>,
    pub(crate) progress: Progress,
}

/// The ids that a position may pass, and need not remember.
#[derive(Clone, Copy)]
pub(crate) struct Settling {
    /// Only those before this time.
    pub(crate) horizon_ms: u64,
    /// Only those below this one.
    pub(crate) below: Option<MessageId>,
}

/// The new messages of a page, and the position after it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// The messages that the reader has not seen yet, oldest first.
    pub items: Vec<SharedItem>,
    /// Whether more messages can be read immediately.
    pub more: bool,
    /// The position for the next read.
    pub position: Position,
}

/// The error for a text that is not a cursor.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "this is no cursor of this service; use \"next\" of an earlier page unchanged, or an id, or leave it out"
)]
pub struct CursorError;

impl Position {
    /// The position before the first message.
    pub fn start() -> Self {
        Self::default()
    }

    /// The position after a message that the client has seen. The message may get a larger id later; it is still not
    /// shown again.
    pub fn after(id: MessageId) -> Self {
        Self { seen: vec![hash(&id)], ..Self::at(id) }
    }

    /// The position after an id, for a reader that recognises that message by itself.
    #[doc(hidden)]
    pub fn at(id: MessageId) -> Self {
        Self { after: Some(id), ..Self::default() }
    }

    /// The id up to which the reader has passed the log.
    #[doc(hidden)]
    pub fn passed(&self) -> Option<MessageId> {
        self.after
    }

    /// That id, if it says everything about the position.
    pub(crate) fn as_id(&self) -> Option<MessageId> {
        self.after.filter(|id| self.seen.is_empty() && self.progress.follows_from(id.time_ms()))
    }

    /// Whether the reader has seen this message, and still remembers that.
    pub(crate) fn has_seen(&self, item: &ChatItem) -> bool {
        is_known(|hash| self.seen.contains(hash), item)
    }

    /// The same for a message of which only the id is left.
    pub(crate) fn has_seen_id(&self, id: MessageId) -> bool {
        self.seen.contains(&hash(&id))
    }

    /// Whether a delete mark at this id may cover messages that the reader has not seen.
    pub(crate) fn lacks_through(&self, mark: MessageId) -> bool {
        // A reader often deletes up to the last message that it has read. But below a message from the future, others
        // go on arriving.
        self.after < Some(mark) && (self.progress.has_seen_future || !self.has_seen_id(mark))
    }

    /// Notes that the ids after this one have to be read again.
    pub(crate) fn rewind_to(&mut self, after: Option<MessageId>) {
        let after = after.unwrap_or(MessageId::SMALLEST);
        self.progress.rewind = Some(self.progress.rewind.map_or(after, |earlier| earlier.min(after)));
    }

    /// The position from which to read them, if there are any.
    pub(crate) fn rewound(&self) -> Option<Self> {
        let after = Some(self.progress.rewind?);
        let mut rewound = Self { after, ..self.clone() };
        rewound.progress.rewind = None;
        Some(rewound)
    }

    /// The query for a reader that wants `limit` messages. Read the wall clock *before* running the query, and pass the
    /// time to [`Position::advance`].
    pub fn query(&self, user: &str, limit: u16) -> PageQuery {
        PageQuery {
            user: user.to_owned(),
            after: self.after,
            before: None,
            // The messages that the reader has seen are read again.
            limit: limit.saturating_add(self.seen.len() as u16),
            backward: false,
        }
    }

    /// Returns the messages of a page that are new to the reader, at most `limit`, and the position after them. The
    /// page must be the result of [`Position::query`]. `now_ms` must be a time before the page was read. With a later
    /// time, a message that arrives in between could be below the new position and never be shown.
    pub fn advance(&self, page: PageReply, limit: u16, now_ms: u64) -> Step {
        let settling = Settling { horizon_ms: now_ms.saturating_sub(CURSOR_LOOK_BACK_MS), below: None };
        let mut room = 0..limit;
        let mut step = self.clone().advance_while(page, settling, |_| room.next().is_some());
        step.position.progress.has_seen_future = self.progress.has_seen_future;
        step
    }

    /// The same, up to the first new message that the reader does not `take`.
    pub(crate) fn advance_while(
        mut self,
        page: PageReply,
        settling: Settling,
        mut take: impl FnMut(&SharedItem) -> bool,
    ) -> Step {
        let known: BTreeSet<u64> = self.seen.iter().copied().collect();
        let mut passed = Vec::with_capacity(page.items.len());
        let mut items = Vec::with_capacity(page.items.len());
        let mut cut = false;
        for item in page.items {
            let is_new = !is_known(|hash| known.contains(hash), &item) && !item.is_tombstone();
            if is_new && !take(&item) {
                cut = true;
                break;
            }
            passed.push(item.id());
            if is_new {
                items.push(item);
            }
        }

        let is_promised = |id: &MessageId| settling.below.is_none_or(|below| *id < below);
        let is_settled = |id: &MessageId| id.time_ms() < settling.horizon_ms && is_promised(id);
        let mut settled = page.covered.after.max(passed.iter().rev().copied().find(is_settled));
        if page.more && !cut {
            settled = settled.max(Some(page.covered.through).filter(is_settled));
        }

        let present_ms = settling.horizon_ms.saturating_add(CURSOR_LOOK_BACK_MS + CLOCK_DIFFERENCE_MS_MAX);
        self.progress.has_seen_future &= cut || page.more;
        self.progress.has_seen_future |= passed.last().is_some_and(|id| id.time_ms() > present_ms);

        self.look_back_from(settled, &passed);
        if self.after > settled && !self.after.as_ref().is_some_and(is_promised) {
            self.rewind_to(settled);
        }
        Step { items, more: cut || page.more, position: self }
    }

    /// Moves to `after` for a reader that has now passed these ids, or further if it cannot remember them all.
    fn look_back_from(&mut self, after: Option<MessageId>, passed: &[MessageId]) {
        if !self.seen.is_empty() {
            // What stays was shown, but is not in this page: it is beyond its end, or on another replica that may
            // return it again.
            let hashes: BTreeSet<u64> = passed.iter().map(hash).collect();
            self.seen.retain(|hash| !hashes.contains(hash));
        }

        let recent = &passed[passed.partition_point(|id| Some(*id) <= after)..];
        let room = CURSOR_SEEN_MAX - self.progress.words().len();
        let excess = (self.seen.len() + recent.len()).saturating_sub(room);
        let forgotten = excess.min(self.seen.len());
        let (skipped, recent) = recent.split_at(excess - forgotten);

        self.seen.drain(..forgotten);
        self.seen.extend(recent.iter().map(hash));
        self.after = after.max(skipped.last().copied());
    }
}

/// Whether the reader knows the item, by its id or by an alias. The id may have become an alias when the ids of the key
/// were joined.
fn is_known(knows: impl Fn(&u64) -> bool, item: &ChatItem) -> bool {
    let by = |id: &MessageId| knows(&hash(id));
    by(&item.id()) || matches!(item, ChatItem::Keyed { aliases, .. } if aliases.iter().any(by))
}

/// FNV-1a (Fowler, Noll, Vo). The hash must never change, because clients keep cursors across releases.
fn fnv(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

pub(crate) fn hash(id: &MessageId) -> u64 {
    fnv(&id.0)
}

/// A checksum against truncated and mistyped texts. It does not protect against forged cursors, which do no harm.
fn check(bytes: &[u8]) -> [u8; CHECK_BYTES] {
    let hash = fnv(bytes);
    ((hash >> 32 ^ hash) as u32).to_be_bytes()
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

impl Cursor {
    /// The same as `to_string`, without a copy. The text needs no escaping in JSON or in a URL.
    #[doc(hidden)]
    pub fn text(&self) -> String {
        let mut bytes = Vec::with_capacity(USUAL_BYTES);
        bytes.push(VERSION);
        match self {
            Self::Forward(position) => {
                bytes.push(if position.after.is_some() { FORWARD } else { FORWARD_START });
                bytes.extend_from_slice(position.after.as_ref().map_or(&[], |id| &id.0));

                // Beyond the limit the oldest hashes are left out, and their messages may be shown again.
                let progress = position.progress.words();
                let excess = (progress.len() + position.seen.len()).saturating_sub(CURSOR_SEEN_MAX);
                bytes.extend(progress.iter().flat_map(|word| word.to_be_bytes()));
                bytes.extend(position.seen[excess..].iter().flat_map(|hash| hash.to_be_bytes()));
            }
            Self::Backward { before } => {
                bytes.push(BACKWARD);
                bytes.extend(before.0);
            }
        }
        bytes.extend(check(&bytes));
        URL_SAFE_NO_PAD.encode(&bytes)
    }
}

impl FromStr for Cursor {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<Self, CursorError> {
        let bytes = from_text(text).ok_or(CursorError)?;
        let (body, found) = bytes.split_last_chunk::<CHECK_BYTES>().ok_or(CursorError)?;
        if *found != check(body) {
            return Err(CursorError);
        }
        let (head, rest) = body.split_first_chunk::<2>().ok_or(CursorError)?;
        match head {
            [VERSION, FORWARD_START] => forward(None, rest),
            [VERSION, FORWARD] => {
                let (id, rest) = rest.split_first_chunk::<20>().ok_or(CursorError)?;
                forward(Some(MessageId(*id)), rest)
            }
            [VERSION, BACKWARD] => {
                let id = <[u8; 20]>::try_from(rest).map_err(|_| CursorError)?;
                Ok(Self::Backward { before: MessageId(id) })
            }
            _ => Err(CursorError),
        }
    }
}

fn forward(after: Option<MessageId>, rest: &[u8]) -> Result<Cursor, CursorError> {
    let (hashes, []) = rest.as_chunks::<8>() else { return Err(CursorError) };
    if hashes.len() > CURSOR_SEEN_MAX {
        return Err(CursorError);
    }

    let words: Vec<u64> = hashes.iter().map(|hash| u64::from_be_bytes(*hash)).collect();
    Ok(Cursor::Forward(match Progress::split_off(&words) {
        Some((progress, seen)) => Position { after, seen: seen.to_vec(), progress },
        None => Position { after, seen: words, progress: Progress::default() },
    }))
}

fn from_text(text: &str) -> Option<Vec<u8>> {
    if text.len() > CHARACTERS_MAX {
        return None;
    }
    URL_SAFE_NO_PAD.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::item::Content;
    use crate::page::Span;
    use proptest::prelude::*;

    fn id(time_ms: u64, unique: u8) -> MessageId {
        let mut id = MessageId::at_ms(time_ms);
        id.0[15] = unique;
        id
    }

    fn message(id: MessageId) -> SharedItem {
        ChatItem::Message { user: "u".into(), id, content: Content { text: "t".into(), from: None } }.into()
    }

    /// A page of a log, as returned by a store with all messages.
    fn page(log: &BTreeSet<MessageId>, query: &PageQuery) -> PageReply {
        let mut ids: Vec<_> = log.iter().copied().filter(|id| query.after < Some(*id)).collect();
        let more = ids.len() > usize::from(query.limit);
        ids.truncate(usize::from(query.limit));
        let through = if more { ids[ids.len() - 1] } else { MessageId::LARGEST };
        let items = ids.into_iter().map(message).collect();
        PageReply { mark: None, items, covered: Span { after: query.after, through }, more }
    }

    proptest! {
        #[test]
        fn a_poller_sees_each_message_once_though_they_come_up_to_two_seconds_late(
            messages in prop::collection::vec((0u64..20_000, 0u64..2_000), 0..200),
            polls in prop::collection::vec((1u64..700, 1u16..20), 1..60),
        ) {
            let messages: Vec<_> = messages
                .into_iter()
                .enumerate()
                .map(|(n, (sent, late))| (id(1_000_000 + sent, n as u8), 1_000_000 + sent + late))
                .collect();
            let (mut shown, mut position, mut now) = (Vec::new(), Position::start(), 1_000_000);
            let mut poll = |now: u64, limit: u16| {
                let log = messages.iter().filter(|(_, at)| *at <= now).map(|(id, _)| *id).collect();
                let step = position.advance(page(&log, &position.query("u", limit)), limit, now);
                assert!(step.items.len() <= usize::from(limit));
                shown.extend(step.items.iter().map(|item| item.id()));
                let text = Cursor::Forward(step.position).to_string();
                position = match text.parse() {
                    Ok(Cursor::Forward(position)) => position,
                    other => panic!("{text} was read as {other:?}"),
                };
                step.more
            };
            for (wait, limit) in polls {
                now += wait;
                poll(now, limit);
            }
            for _ in 0..60 {
                now += 1_000;
                poll(now, 7);
            }
            while poll(now, 50) {}
            let mut expected: Vec<_> = messages.iter().map(|(id, _)| *id).collect();
            expected.sort_unstable();
            shown.sort_unstable();
            prop_assert_eq!(shown, expected);
        }

        #[test]
        fn a_cursor_is_read_back_and_a_damaged_one_is_refused(
            after: Option<[u8; 20]>, seen in prop::collection::vec(any::<u64>(), 0..20), at: prop::sample::Index
        ) {
            let position = Position { after: after.map(MessageId), seen, ..Position::start() };
            for cursor in [
                Cursor::Forward(position),
                Cursor::Backward { before: MessageId(after.unwrap_or([3; 20])) },
            ] {
                let text = cursor.to_string();
                prop_assert_eq!(text.parse(), Ok(cursor));
                let at = at.index(text.len());
                let other = if &text[at..=at] == "A" { "B" } else { "A" };
                let damaged = format!("{}{other}{}", &text[..at], &text[at + 1..]);
                prop_assert_eq!(damaged.parse::<Cursor>(), Err(CursorError));
                prop_assert_eq!(text[..at].parse::<Cursor>(), Err(CursorError));
            }
        }

        #[test]
        fn any_text_is_a_cursor_or_refused(text in "[A-Za-z0-9_-]{0,200}|.*") {
            let _ = text.parse::<Cursor>();
        }
    }

    #[test]
    fn a_long_text_is_refused_before_it_is_read() {
        assert_eq!("A".repeat(1 << 20).parse::<Cursor>(), Err(CursorError));
        let full =
            Position { after: Some(MessageId::LARGEST), seen: vec![u64::MAX; 512], ..Position::start() };
        let text = Cursor::Forward(full.clone()).to_string();
        assert!(text.len() <= CHARACTERS_MAX);
        assert_eq!(text.parse(), Ok(Cursor::Forward(full)));
    }

    #[test]
    fn the_text_of_a_cursor_does_not_change() {
        let position = Position { after: Some(MessageId::SMALLEST), seen: vec![1], ..Position::start() };
        assert_eq!(Cursor::Forward(position).to_string(), "AQEAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAABw89UZg");
    }

    #[test]
    fn too_many_recent_messages_move_the_position_up() {
        let log: BTreeSet<_> = (0..600u64).map(|n| id(1_000_000 + n / 4, (n % 4) as u8)).collect();
        let query = PageQuery { limit: 600, ..Position::start().query("u", 600) };
        let step = Position::start().advance(page(&log, &query), 600, 1_000_200);
        assert_eq!(step.items.len(), 600);
        assert_eq!(step.position.seen.len(), CURSOR_SEEN_MAX);
        assert_eq!(step.position.after, log.iter().nth(600 - CURSOR_SEEN_MAX - 1).copied());
        let again = step.position.advance(page(&log, &step.position.query("u", 9)), 9, 1_000_300);
        assert!(again.items.is_empty());
    }

    #[test]
    fn a_message_shown_under_an_alias_is_not_shown_again() {
        let (early, late) = (id(999_990, 0), id(1_000_000, 0));
        let step =
            Position::start().advance(page(&[early].into(), &Position::start().query("u", 9)), 9, 1_000_001);
        let content = Some(Content { text: "t".into(), from: None });
        let joined =
            ChatItem::Keyed { user: "u".into(), key: "k".into(), id: late, aliases: [early].into(), content };
        let mut next = page(&[late].into(), &step.position.query("u", 9));
        next.items = vec![joined.into()];
        assert!(step.position.advance(next, 9, 1_000_002).items.is_empty());
    }

    #[test]
    fn a_mark_takes_the_position_along() {
        let covered = Span { after: Some(id(5, 5)), through: id(5, 5) };
        let page = PageReply { mark: Some(id(5, 5)), items: Vec::new(), covered, more: true };
        let step = Position::start().advance(page, 9, 0);
        assert_eq!(step.position, Position::at(id(5, 5)));
    }
}
