//! A cache of recently read logs. For each user it keeps one part of the log without gaps. This module decides which
//! pages can be answered from the cache, and what remains cached when a log changes. It does not read the store:
//! callers pass in the pages that they have read, and report changes.
//!
//! A cached part says which ids it covers, like a page, and has all messages in that range. So a page from the cache is
//! equal to the one from the store; otherwise the cache returns nothing. Any change that is more complex than a new
//! message removes the cached part.

use crate::digest::PageDigest;
use crate::id::MessageId;
use crate::item::ChatItem;
use crate::limits::RECENT_PIECE_BYTES_MAX;
use crate::page::{PageBounds, PageQuery, PageReply, Room, Span, cut, span_of};
use crate::shared::SharedItem;
use ringwork_core::module::keyspace::Sequence;
use ringwork_core::module::keyspace::cache::{CacheMap, CacheShare, evict};
use std::slice::Iter;

/// The size of an item without its texts.
const ITEM_BYTES: usize = size_of::<Kept>() + SharedItem::BYTES;

/// An item, with copies of the fields that are needed to select the items of a page. The items themselves are scattered
/// in memory, while these structs are contiguous.
struct Kept {
    id: MessageId,
    text_bytes: usize,
    /// The hash of the item, for digests.
    sum: u128,
    item: SharedItem,
}

/// The items of a page, and its other fields.
struct Selected<'a> {
    items: Iter<'a, Kept>,
    covered: Span,
    more: bool,
}

/// A part of a log.
pub(crate) struct Piece {
    mark: Option<MessageId>,
    covered: Span,
    /// In ascending order of the ids.
    items: Vec<Kept>,
    bytes: usize,
    /// The last turn whose writes it may include.
    written: Sequence,
}

/// The cache of a vnode.
pub(crate) struct Recent {
    pieces: CacheMap<Piece>,
    share: CacheShare,
    evicted_last: usize,
}

impl From<SharedItem> for Kept {
    fn from(item: SharedItem) -> Self {
        Self { id: item.id(), text_bytes: item.text_bytes(), sum: item.sum(), item }
    }
}

fn bytes_of(item: &ChatItem) -> usize {
    ITEM_BYTES + item.user().len() + item.text_bytes()
}

impl Piece {
    /// The contents of a page. `written` is the last turn whose writes they may include.
    pub(crate) fn of(page: PageReply, written: Sequence) -> Self {
        let PageReply { mark, items, covered, .. } = page;
        let bytes = size_of::<Self>() + items.iter().map(|item| bytes_of(item)).sum::<usize>();
        let items = items.into_iter().map(Kept::from).collect();
        Self { mark, covered, items, bytes, written }
    }

    /// Returns a page; `None` if it needs more than this part.
    pub(crate) fn page(&self, query: &PageQuery, bounds: PageBounds) -> Option<PageReply> {
        let Selected { items, covered, more } = self.select(query, bounds)?;
        Some(PageReply {
            mark: self.mark,
            items: items.map(|kept| kept.item.clone()).collect(),
            covered,
            more,
        })
    }

    /// Returns the digest of that page.
    fn digest(&self, query: &PageQuery, bounds: PageBounds) -> Option<PageDigest> {
        let Selected { items, covered, more } = self.select(query, bounds)?;
        Some(PageDigest::of(self.mark, items.map(|kept| kept.sum), covered, more))
    }

    fn select(&self, query: &PageQuery, bounds: PageBounds) -> Option<Selected<'_>> {
        let asked = span_of(query, self.mark)?;
        let begins = self.covered.after <= asked.after;
        let ends = asked.through <= self.covered.through;
        let reads_on = if query.backward { ends } else { begins };
        if !reads_on {
            return None;
        }
        // Usually all items are selected. This check avoids a binary search, whose memory accesses miss the processor's
        // cache.
        let from_the_first = self.items.first().is_some_and(|kept| Some(kept.id) > asked.after);
        let to_the_last = self.items.last().is_some_and(|kept| kept.id <= asked.through);
        let until = |holds: &dyn Fn(MessageId) -> bool| self.items.partition_point(|kept| holds(kept.id));
        let first = if from_the_first { 0 } else { until(&|id| Some(id) <= asked.after) };
        let end = if to_the_last { self.items.len() } else { until(&|id| id <= asked.through) };
        let within = self.items.get(first..end).unwrap_or_default();
        let mut room = Room::new(query, bounds);
        let mut fits = |kept: &&Kept| room.take(kept.text_bytes);
        let count = if query.backward {
            within.iter().rev().take_while(&mut fits).count()
        } else {
            within.iter().take_while(&mut fits).count()
        };
        let more = count < within.len();
        // If the page is full, the messages beyond the cached part are not needed.
        let known_to_its_end = more || (begins && ends);
        if !known_to_its_end {
            return None;
        }
        let items = if query.backward { within.get(within.len() - count..) } else { within.get(..count) };
        let items = items.unwrap_or_default();
        let mut covered = asked;
        if more {
            let id = |at: Option<&Kept>| at.map(|kept| kept.id);
            cut(&mut covered, query, id(items.first()), id(items.last()));
        }
        Some(Selected { items: items.iter(), covered, more })
    }
}

impl Recent {
    pub(crate) fn within(share: CacheShare) -> Self {
        Self { pieces: share.new_map(), share, evicted_last: 0 }
    }

    /// Caches this part of the user's log instead of the previous one, unless it is too large.
    pub(crate) fn keep(&mut self, user: &str, piece: Piece) {
        self.forget(user);
        if piece.bytes > RECENT_PIECE_BYTES_MAX {
            return;
        }
        while !self.share.grow(piece.bytes) {
            let Some((_, evicted)) = evict(&mut self.pieces, &mut self.evicted_last) else { return };
            self.share.shrink(evicted.bytes);
        }
        self.pieces.insert(user.as_bytes().into(), piece);
    }

    /// Returns a page, and the last turn whose writes it may include; `None` if it needs more than the cached part.
    pub(crate) fn page(&self, query: &PageQuery, bounds: PageBounds) -> Option<(PageReply, Sequence)> {
        let piece = self.pieces.get(query.user.as_bytes())?;
        Some((piece.page(query, bounds)?, piece.written))
    }

    /// Returns the digest of that page, in the same way.
    pub(crate) fn digest(&self, query: &PageQuery, bounds: PageBounds) -> Option<(PageDigest, Sequence)> {
        let piece = self.pieces.get(query.user.as_bytes())?;
        Some((piece.digest(query, bounds)?, piece.written))
    }

    /// Adds a new message whose id was not in the log.
    pub(crate) fn added(&mut self, item: ChatItem, turn: Sequence) {
        let Some(piece) = self.pieces.get_mut(item.user().as_bytes()) else { return };
        if !piece.covered.contains(item.id()) {
            return;
        }
        let (bytes, at) = (bytes_of(&item), piece.items.partition_point(|kept| kept.id < item.id()));

        // A message that is here already was lost on disk and has been restored.
        let is_known = piece.items.get(at).is_some_and(|kept| kept.id == item.id());
        if is_known || piece.bytes + bytes > RECENT_PIECE_BYTES_MAX || !self.share.grow(bytes) {
            return self.forget(item.user());
        }
        piece.items.insert(at, SharedItem::from(item).into());
        piece.written = turn;
        piece.bytes += bytes;
    }

    /// Drops the cached part of a log, after any other change.
    pub(crate) fn forget(&mut self, user: &str) {
        if let Some(piece) = self.pieces.swap_remove(user.as_bytes()) {
            self.share.shrink(piece.bytes);
        }
    }

    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        self.share.bytes()
    }

    /// Drops everything, for example after an error.
    pub(crate) fn clear(&mut self) {
        *self = Self::within(self.share.another());
    }
}
