//! Digests of pages. In a read, one replica returns the whole page, and the others return only its digest. This module
//! defines what the digest contains, and which replies are enough to answer a read. It does not know how pages are
//! merged.
//!
//! If two different pages had the same digest, they would be taken for equal, and the read would not repair the
//! difference. Clients choose the contents of pages, so the digest has 128 bits and uses a keyed hash (SipHash,
//! Aumasson and Bernstein 2012).

use crate::chat::ChatReply;
use crate::id::MessageId;
use crate::item::ChatItem;
use crate::late::carrier::{self, LastArrival, Notes};
use crate::page::{self, PageBounds, PageQuery, PageReply, Repairs, Span};
use crate::shared::SharedItem;
use serde::{Deserialize, Serialize};
use siphasher::sip128::{Hasher128, SipHasher13};
use std::borrow::Cow;
use std::hash::Hash;

/// The digest of a page. Equal pages have equal digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageDigest(Sum);

/// The first two variants have the encoding of an `Option`, which is what earlier releases read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Sum {
    /// Several replies with different digests were joined. It matches no other digest.
    Mixed,
    Plain(u128),
    /// For a reader that asks about late messages, from a replica that has some.
    Noted(u128, LastArrival),
}

fn hasher() -> SipHasher13 {
    SipHasher13::new_with_keys(0x72_69_6e_67, 0x77_6f_72_6b)
}

impl PageDigest {
    /// The digest of a page with these properties, and items with these hashes.
    pub(crate) fn of(
        mark: Option<MessageId>,
        sums: impl Iterator<Item = u128>,
        covered: Span,
        more: bool,
    ) -> Self {
        let mut hasher = hasher();
        (mark, covered, more).hash(&mut hasher);
        sums.for_each(|sum| sum.hash(&mut hasher));
        Self(Sum::Plain(hasher.finish128().as_u128()))
    }

    /// The hash of an item.
    pub(crate) fn sum_of(item: &ChatItem) -> u128 {
        let mut hasher = hasher();
        item.hash(&mut hasher);
        hasher.finish128().as_u128()
    }

    /// The digest of a page.
    pub fn of_page(page: &PageReply) -> Self {
        let notes =
            page.items.iter().rev().take_while(|item| matches!(***item, ChatItem::Mark { .. })).count();
        let messages = &page.items[..page.items.len() - notes];
        Self::of(page.mark, messages.iter().map(SharedItem::sum), page.covered, page.more)
    }

    fn sum(self) -> Option<u128> {
        match self.0 {
            Sum::Mixed => None,
            Sum::Plain(sum) | Sum::Noted(sum, _) => Some(sum),
        }
    }

    #[inline]
    pub(crate) fn with_note(self, last: Option<LastArrival>) -> Self {
        last.zip(self.sum()).map_or(self, |(last, sum)| Self(Sum::Noted(sum, last)))
    }

    pub(crate) fn note(self) -> Option<LastArrival> {
        if let Sum::Noted(_, last) = self.0 { Some(last) } else { None }
    }

    /// Whether both are digests of the same page.
    pub fn same(self, other: Self) -> bool {
        self.sum().is_some() && self.sum() == other.sum()
    }

    /// Joins the digests of several nodes that count as one replica.
    pub(crate) fn joined(replies: &[ChatReply]) -> Option<Self> {
        let mut digests = replies.iter().filter_map(|reply| match reply {
            ChatReply::Digest(digest) => Some(*digest),
            _ => None,
        });
        let first = digests.next()?;
        Some(if digests.all(|other| other.same(first)) { first } else { Self(Sum::Mixed) })
    }
}

/// The indexes of replies whose digest matches none of the returned pages: one for each distinct digest, and at least
/// one if no page was returned.
pub(crate) fn needs_full_read(replies: &[ChatReply]) -> Vec<usize> {
    let mut seen: Vec<PageDigest> = Vec::new();
    let mut digests: Vec<(usize, PageDigest)> = Vec::new();
    for (place, reply) in replies.iter().enumerate() {
        match reply {
            ChatReply::Page(page) => seen.push(PageDigest::of_page(page)),
            ChatReply::Digest(digest) => digests.push((place, *digest)),
            _ => {}
        }
    }
    let mut to_read = Vec::new();
    for (place, digest) in digests {
        if !seen.iter().any(|other| other.same(digest)) {
            seen.push(digest);
            to_read.push(place);
        }
    }
    to_read
}

/// Merges the pages and digests of replicas. A reader that asks about late messages also gets the notes of all of them.
pub(crate) fn resolve(query: &PageQuery, replies: &[ChatReply]) -> Option<(PageReply, Repairs)> {
    let mut notes = Notes::default();
    let has_notes = |reply: &ChatReply| match reply {
        ChatReply::Page(page) => Notes::are_in(page),
        ChatReply::Digest(digest) => digest.note().is_some(),
        _ => false,
    };

    let mut replies = Cow::Borrowed(replies);
    if replies.iter().any(has_notes) {
        for reply in replies.to_mut() {
            match reply {
                ChatReply::Page(page) => notes.take_from(page),
                ChatReply::Digest(digest) => notes.last_arrivals.extend(digest.note()),
                _ => {}
            }
        }
    }

    // Each page keeps the index of its replica, to which the repairs refer.
    let (mut page, repairs) = page::resolve(query, &pages(&replies), PageBounds::default())?;
    for (_, lacking) in &repairs {
        if lacking.content().is_some() && carrier::horizon_ms(query).is_some() {
            notes.note_lacking(lacking.id());
        }
    }
    if notes != Notes::default() {
        notes.append_to(&mut page);
    }
    Some((page, repairs))
}

/// The page of each replica, with the index of its reply. For a digest, this is the returned page that it matches.
fn pages(replies: &[ChatReply]) -> Vec<(usize, &PageReply)> {
    let wholes: Vec<(usize, &PageReply)> = (replies.iter().enumerate())
        .filter_map(|(place, reply)| match reply {
            ChatReply::Page(page) => Some((place, page)),
            _ => None,
        })
        .collect();
    // If there is only one page, all digests match it, because `needs_full_read` has checked that.
    let sums: Vec<PageDigest> = match wholes.as_slice() {
        [] | [_] => Vec::new(),
        several => several.iter().map(|(_, page)| PageDigest::of_page(page)).collect(),
    };
    let stands_for = |digest: PageDigest| match wholes.as_slice() {
        [(_, one)] => Some(*one),
        _ => sums.iter().position(|sum| sum.same(digest)).and_then(|at| Some(wholes.get(at)?.1)),
    };
    (replies.iter().enumerate())
        .filter_map(|(place, reply)| match reply {
            ChatReply::Page(page) => Some((place, page)),
            ChatReply::Digest(digest) => Some((place, stands_for(*digest)?)),
            _ => None,
        })
        .collect()
}
