//! Reads a log in pages. This module defines the contents of a page, and merges the pages of replicas that differ. It
//! does not know how clients store their position (see [`crate::cursor`]), or which replicas were asked.
//!
//! A page says which ids it *covers*: it has all messages of the log in that range. To merge pages, only the range that
//! all of them cover is returned; the rest is left for the next page.

use crate::chat::ChatError;
use crate::id::MessageId;
use crate::item::ChatItem;
use crate::layout::{self, Row, StoredMessage};
use crate::limits::{CURSOR_SEEN_MAX, PAGE_BYTES_MAX, PAGE_MESSAGES_MAX};
use crate::shared::SharedItem;
use ringwork_core::module::keyspace::Read;
use ringwork_core::module::store::{Direction, Flow, StoreError};
use ringwork_core::module::vnode::Item;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[cfg(test)]
mod tests;

/// The part of a log to read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PageQuery {
    /// The user whose log it is.
    pub user: String,
    /// Only messages later than this one.
    pub after: Option<MessageId>,
    /// Only messages earlier than this one.
    pub before: Option<MessageId>,
    /// The number of messages. 0 means 1, because a reader could not continue after an empty page.
    pub limit: u16,
    /// Whether to return the newest of these messages instead of the oldest. They are in ascending order in both cases.
    pub backward: bool,
}

/// The ids from `after` (exclusive) to `through` (inclusive).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Span {
    /// `None` for the beginning of the log.
    pub after: Option<MessageId>,
    /// [`MessageId::LARGEST`] for the end of the log.
    pub through: MessageId,
}

impl Span {
    pub(crate) fn contains(&self, id: MessageId) -> bool {
        self.after < Some(id) && id <= self.through
    }
}

/// A part of a log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PageReply {
    /// All messages up to this id are deleted.
    pub mark: Option<MessageId>,
    /// The messages with and without key, in ascending order of their ids. One without
    /// [content](ChatItem::content) is deleted.
    pub items: Vec<SharedItem>,
    /// The range in which the page has all messages.
    pub covered: Span,
    /// Whether the requested range continues beyond `covered`.
    pub more: bool,
}

impl PageReply {
    /// The `after` of the next page, for a reader in ascending order.
    pub fn next_after(&self) -> Option<MessageId> {
        Some(self.covered.through).filter(|_| self.more)
    }

    /// The `before` of the next page, for a reader in descending order.
    pub fn next_before(&self) -> Option<MessageId> {
        self.covered.after.filter(|_| self.more).and_then(MessageId::next)
    }
}

/// The limits for the size of a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageBounds {
    /// The number of messages, whatever the query says.
    pub messages: usize,
    /// Bytes of text. One message is always returned, whatever its size.
    pub bytes: usize,
}

impl Default for PageBounds {
    /// A reader that looks back requests the messages that it has seen in addition to new ones.
    fn default() -> Self {
        Self { messages: usize::from(PAGE_MESSAGES_MAX) + CURSOR_SEEN_MAX, bytes: PAGE_BYTES_MAX }
    }
}

/// The remaining space in a page.
pub(crate) struct Room {
    messages: usize,
    bytes: usize,
    taken: bool,
}

impl Room {
    pub(crate) fn new(query: &PageQuery, bounds: PageBounds) -> Self {
        Self::of(query.limit, bounds)
    }

    pub(crate) fn of(limit: u16, bounds: PageBounds) -> Self {
        let messages = usize::from(limit).min(bounds.messages).max(1);
        Self { messages, bytes: bounds.bytes, taken: false }
    }

    /// Reserves space for a message with `bytes` of text. Returns false if there is not enough.
    pub(crate) fn take(&mut self, bytes: usize) -> bool {
        if self.taken && (self.messages == 0 || bytes > self.bytes) {
            return false;
        }
        self.messages = self.messages.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
        self.taken = true;
        true
    }
}

/// The requested range of a log that is deleted up to `mark`; `None` if the range ends before the first id.
pub(crate) fn span_of(query: &PageQuery, mark: Option<MessageId>) -> Option<Span> {
    let through = match query.before {
        None => MessageId::LARGEST,
        Some(before) => before.previous()?,
    };
    Some(Span { after: query.after.max(mark), through })
}

/// Reads a page from one replica. The cost depends on the size of the page, not of the log.
pub fn read_page(read: &dyn Read, query: &PageQuery, bounds: PageBounds) -> Result<PageReply, ChatError> {
    let user = query.user.as_str();
    let mark = layout::read_mark(read, user)?;
    let Some(Span { after, through }) = span_of(query, mark) else {
        let covered = Span { after: query.after.max(mark), through: MessageId::SMALLEST };
        return Ok(PageReply { mark, items: Vec::new(), covered, more: false });
    };
    let direction = if query.backward { Direction::Descending } else { Direction::Ascending };
    let mut room = Room::new(query, bounds);
    let (mut items, mut more, mut failed) = (Vec::new(), false, None);
    let prefix = layout::user_prefix(user).len();
    read.scan(&layout::message_range(user, after, through), direction, &mut |key, value| {
        let item = match message_of(user, key.get(prefix..).unwrap_or_default(), value) {
            Ok(Some(item)) => item,
            Ok(None) => return Flow::Continue(()),
            Err(error) => {
                failed = Some(error);
                return Flow::Break(());
            }
        };
        if !room.take(item.text_bytes()) {
            more = true;
            return Flow::Break(());
        }
        items.push(item.into());
        Flow::Continue(())
    })?;
    if let Some(error) = failed {
        return Err(error.into());
    }
    if query.backward {
        items.reverse();
    }
    let mut covered = Span { after, through };
    if more {
        cut_at(&mut covered, query, &items);
    }
    Ok(PageReply { mark, items, covered, more })
}

/// Ends the covered range at the last item.
fn cut_at(covered: &mut Span, query: &PageQuery, items: &[SharedItem]) {
    cut(covered, query, items.first().map(|item| item.id()), items.last().map(|item| item.id()));
}

/// Like [`cut_at`], with the first and the last id of the items.
pub(crate) fn cut(covered: &mut Span, query: &PageQuery, first: Option<MessageId>, last: Option<MessageId>) {
    if query.backward {
        covered.after = first.map_or(Some(covered.through), MessageId::previous);
    } else {
        covered.through = last.unwrap_or(covered.through);
    }
}

fn message_of(user: &str, rest: &[u8], value: &[u8]) -> Result<Option<ChatItem>, StoreError> {
    let Some(Row::Message { id, key }) = layout::parse_row(rest) else {
        layout::count_unreadable();
        return Ok(None);
    };
    let Some(StoredMessage { content, aliases }) = layout::decode_row(value)? else { return Ok(None) };
    let user = user.to_owned();
    Ok(Some(match key {
        None => ChatItem::Message { user, id, content },
        Some(key) => ChatItem::Keyed { user, key: key.to_owned(), id, aliases, content: Some(content) },
    }))
}

/// Two items of a log with the same identity are states of one item.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Identity<'a> {
    Message(MessageId),
    Key(&'a str),
}

fn identity(item: &ChatItem) -> Option<Identity<'_>> {
    match item {
        ChatItem::Message { id, .. } => Some(Identity::Message(*id)),
        ChatItem::Keyed { key, .. } => Some(Identity::Key(key)),
        ChatItem::Mark { .. } => None,
    }
}

/// The items that replicas lack, each with the number of the replica's page.
pub type Repairs = Vec<(usize, ChatItem)>;

/// Merges the pages of replicas without omitting a message. If pages have more, the result ends where the first of them
/// ends. The repairs refer to the number that comes with each page. Returns `None` if there are no pages.
///
/// A page that ends early can be empty and still have `more`. The reader continues with [`PageReply::next_after`] or
/// [`PageReply::next_before`], which always make progress.
///
/// While a cluster is split, both parts can create an id for the same key, and a page may contain only one of them.
/// Until repairs have joined the ids, a reader can get the message under both. When reading backward, the message is
/// returned under the smaller id if the larger one is behind the reader.
pub fn resolve(
    query: &PageQuery,
    pages: &[(usize, &PageReply)],
    bounds: PageBounds,
) -> Option<(PageReply, Repairs)> {
    let (_, first) = pages.first()?;
    if pages.iter().all(|(_, page)| page == first) && strictly_ascending(&first.items) {
        return Some(((*first).clone(), Vec::new()));
    }
    let mark = pages.iter().filter_map(|(_, page)| page.mark).max();
    // The range below the highest mark is known to be deleted, so every page covers it.
    let spans: Vec<Span> = pages
        .iter()
        .map(|(_, page)| Span { after: page.covered.after.max(mark), through: page.covered.through })
        .collect();
    let mut joined: BTreeMap<Identity<'_>, ChatItem> = BTreeMap::new();
    let mut places: Vec<(Identity<'_>, MessageId)> = Vec::new();
    for (_, page) in pages {
        for item in &page.items {
            let Some(identity) = identity(item) else { continue };
            let whole = match joined.remove(&identity) {
                Some(other) => {
                    let differ = [item.id(), other.id()].into_iter().filter(|_| item.id() != other.id());
                    places.extend(differ.map(|id| (identity, id)));
                    other.join(ChatItem::clone(item))
                }
                None => ChatItem::clone(item),
            };
            joined.insert(identity, whole);
        }
    }
    joined.retain(|_, item| mark < Some(item.id()) && (item.content().is_some() || item.is_tombstone()));
    let repairs = repairs(query, pages, &spans, mark, &joined);
    let (mut covered, end) = common_span(query, pages, &spans, mark);
    for (identity, place) in
        places.into_iter().filter(|(_, place)| query.backward && covered.contains(*place))
    {
        if let Some(ChatItem::Keyed { id, .. }) = joined.get_mut(&identity)
            && (*id > covered.through || covered.contains(*id) && *id < place)
        {
            *id = place;
        }
    }

    let mut items: Vec<ChatItem> = joined.into_values().collect();
    // A plain message sorts before a keyed one with the same id, which no node creates. Only the first of them is
    // returned.
    items.sort_by(|a, b| a.id().cmp(&b.id()).then_with(|| identity(a).cmp(&identity(b))));
    items.dedup_by_key(|item| item.id());
    items.retain(|item| covered.contains(item.id()));
    let mut items: Vec<SharedItem> = items.into_iter().map(SharedItem::from).collect();
    if fit(query, bounds, &mut items) {
        cut_at(&mut covered, query, &items);
    }
    let more = if query.backward { covered.after > end.after } else { covered.through < end.through };
    Some((PageReply { mark, items, covered, more }, repairs))
}

fn strictly_ascending(items: &[SharedItem]) -> bool {
    items.windows(2).all(|pair| matches!(pair, [a, b] if a.id() < b.id()))
}

/// Returns the range that all pages cover, and the whole requested range as far as the pages know it.
fn common_span(
    query: &PageQuery,
    pages: &[(usize, &PageReply)],
    spans: &[Span],
    mark: Option<MessageId>,
) -> (Span, Span) {
    let whole = || pages.iter().zip(spans).filter(|((_, page), _)| !page.more).map(|(_, span)| span);
    let afters = || spans.iter().map(|span| span.after);
    let last = spans.iter().map(|span| span.through).min().unwrap_or(MessageId::LARGEST);
    if query.backward {
        let end = Span { after: whole().map(|span| span.after).max().unwrap_or(mark), through: last };
        return (Span { after: afters().max().unwrap_or(mark), through: last }, end);
    }
    let after = afters().min().unwrap_or(mark);
    let end = whole().map(|span| span.through).min().unwrap_or(MessageId::LARGEST);
    // Some replicas may know `after` as an alias and others may not, so their pages begin at different ids. Then they
    // have no common range at the earliest of these ids, and the next page begins there for all of them.
    let through = match after {
        _ if afters().all(|other| other == after) => last,
        Some(after) => after,
        None => MessageId::SMALLEST,
    };
    let through = mark.map_or(through, |mark| mark.max(through));
    (Span { after, through }, Span { after, through: end })
}

/// Drops the items that exceed the limits, at the end where the next page continues. Returns whether any were dropped.
fn fit(query: &PageQuery, bounds: PageBounds, items: &mut Vec<SharedItem>) -> bool {
    let mut room = Room::new(query, bounds);
    let before = items.len();
    if query.backward {
        let fitting = items.iter().rev().take_while(|item| room.take(item.text_bytes())).count();
        items.drain(..before - fitting);
    } else {
        let fitting = items.iter().take_while(|item| room.take(item.text_bytes())).count();
        items.truncate(fitting);
    }
    items.len() < before
}

/// Returns the items that each replica lacks or has in another state. Outside of the range that its page covers,
/// nothing is known about a replica.
fn repairs(
    query: &PageQuery,
    pages: &[(usize, &PageReply)],
    spans: &[Span],
    mark: Option<MessageId>,
    joined: &BTreeMap<Identity<'_>, ChatItem>,
) -> Repairs {
    let mut repairs = Vec::new();
    for ((number, page), span) in pages.iter().zip(spans) {
        if let Some(through) = mark.filter(|_| page.mark < mark) {
            repairs.push((*number, ChatItem::Mark { user: query.user.clone(), through }));
        }
        let own: BTreeMap<_, _> =
            page.items.iter().filter_map(|item| identity(item).map(|identity| (identity, &**item))).collect();
        for (identity, item) in joined {
            let lacks = match own.get(identity) {
                Some(own) => *own != item,
                None => span.contains(item.id()),
            };
            if lacks {
                repairs.push((*number, item.clone()));
            }
        }
    }
    repairs
}
