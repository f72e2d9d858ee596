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
use crate::page::{PageReply, Span};
use crate::shared::SharedItem;
use serde::{Deserialize, Serialize};
use siphasher::sip128::{Hasher128, SipHasher13};
use std::hash::Hash;

/// The digest of a page. Equal pages have equal digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageDigest(
    /// `None` if several replies with different digests were joined. It matches no other digest.
    Option<u128>,
);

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
        Self(Some(hasher.finish128().as_u128()))
    }

    /// The hash of an item.
    pub(crate) fn sum_of(item: &ChatItem) -> u128 {
        let mut hasher = hasher();
        item.hash(&mut hasher);
        hasher.finish128().as_u128()
    }

    /// The digest of a page.
    pub fn of_page(page: &PageReply) -> Self {
        Self::of(page.mark, page.items.iter().map(SharedItem::sum), page.covered, page.more)
    }

    /// Whether both are digests of the same page.
    pub fn same(self, other: Self) -> bool {
        self.0.is_some() && self == other
    }

    /// Joins the digests of several nodes that count as one replica.
    pub(crate) fn joined(replies: &[ChatReply]) -> Option<Self> {
        let mut digests = replies.iter().filter_map(|reply| match reply {
            ChatReply::Digest(digest) => Some(*digest),
            _ => None,
        });
        let first = digests.next()?;
        Some(if digests.all(|other| other.same(first)) { first } else { Self(None) })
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

/// The page of each replica, with the index of its reply. For a digest, this is the returned page that it matches.
pub(crate) fn pages(replies: &[ChatReply]) -> Vec<(usize, &PageReply)> {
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
