//! Scans of a vnode's items for anti-entropy: summing all, listing those of certain leaves, and reading some by key.
//! They run on a snapshot outside the vnode's thread. This module limits the length of each step, so that no pool
//! thread is busy for long. It does not know what the results are used for.
//!
//! Between two pages of a list neither node keeps anything but the last key. Pages may be from different moments. An
//! item that changes in between is sent once too often, or found the next time.

use super::tree::Tree;
use crate::ids::Partition;
use crate::limits::{
    ENTRIES_PAGE_BYTES_MAX, ENTRIES_PAGE_MAX, ENTRIES_VISITED_MAX, REPAIR_BATCH_ITEMS_MAX,
    STORE_KEY_BYTES_MAX, TREE_LEAVES, VISITED_BYTES_MAX,
};
use crate::module::fingerprint::{Fingerprint, Fingerprints, GroupOf};
use crate::module::keyspace::Snapshot;
use crate::module::store::{Flow, KeyRange};
use crate::module::vnode::{Item, Vnode};
use crate::ring::RingSize;
use crate::wire::versioned;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound;

/// Like [`GroupOf`], but caches the last result, because in key order most items have the same routing key as the one
/// before.
struct GroupCache {
    groups: GroupOf,
    last: Option<(Vec<u8>, Option<Partition>)>,
    scratch: Vec<u8>,
}

impl GroupCache {
    fn new(groups: GroupOf) -> Self {
        Self { groups, last: None, scratch: Vec::new() }
    }

    /// `None` for an item that cannot be encoded, and so not be sent either.
    fn print<I: Item>(&mut self, item: &I) -> Option<Fingerprint> {
        self.groups.prints().of(item, &mut self.scratch).ok()
    }

    fn of(&mut self, routing_key: &[u8]) -> Option<Partition> {
        if let Some((last, group)) = &self.last
            && last == routing_key
        {
            return *group;
        }
        let group = self.groups.of(routing_key);
        self.last = Some((routing_key.to_vec(), group));
        group
    }
}

/// The trees of a vnode, or parts of them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sums {
    /// The trees by group.
    pub trees: BTreeMap<Partition, Tree>,
}

/// Sums up a range of a snapshot step by step.
pub struct Summing {
    snapshot: Snapshot,
    left: KeyRange,
    group_cache: GroupCache,
    sums: Sums,
}

impl Summing {
    /// Begins to sum up all items in `range`.
    pub fn new(snapshot: Snapshot, range: KeyRange, groups: GroupOf) -> Self {
        let group_cache = GroupCache::new(groups);
        Self { snapshot, left: range, group_cache, sums: Sums::default() }
    }

    /// Processes up to `items_max` items, but at least one. Returns whether there may be more.
    pub fn step<V: Vnode>(&mut self, items_max: usize) -> Result<bool, V::Error> {
        if self.left.is_empty() {
            return Ok(false);
        }
        let mut visited = 0usize;
        let mut visited_bytes = 0usize;
        let mut last = None;
        let group_cache = &mut self.group_cache;
        let sums = &mut self.sums;

        V::fold(&self.snapshot, &self.left, &mut |item| {
            let key = item.key();
            if let Some(group) = group_cache.of(item.routing_key())
                && let Some(print) = group_cache.print(&item)
            {
                let leaf = group_cache.groups.prints().leaf_of(&key);
                sums.trees.entry(group).or_default().change(leaf, None, Some(print));
            }
            visited += 1;
            visited_bytes += item.bytes_about();
            if visited >= items_max || visited_bytes >= VISITED_BYTES_MAX {
                last = Some(key);
                return Flow::Break(());
            }
            Flow::Continue(())
        })?;

        let more = last.is_some();
        if let Some(last) = last {
            self.left.start = Bound::Excluded(last.into());
        }
        Ok(more)
    }

    /// The result.
    pub fn finish(self) -> Sums {
        self.sums
    }
}

/// Sums up several ranges of a snapshot in one step.
pub fn sum_up<V: Vnode>(snapshot: &Snapshot, ranges: &[KeyRange], groups: GroupOf) -> Result<Sums, V::Error> {
    let mut sums = Sums::default();
    let mut group_cache = GroupCache::new(groups);
    for range in ranges {
        V::fold(snapshot, range, &mut |item: V::Item| {
            let key = item.key();
            if let Some(group) = group_cache.of(item.routing_key())
                && let Some(print) = group_cache.print(&item)
            {
                let leaf = group_cache.groups.prints().leaf_of(&key);
                sums.trees.entry(group).or_default().change(leaf, None, Some(print));
            }
            Flow::Continue(())
        })?;
    }
    Ok(sums)
}

/// Which items to list.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Wanted {
    /// The group.
    pub group: Partition,
    /// The leaves, ascending.
    pub leaves: Vec<u16>,
    /// Start after this key.
    pub after: Option<Vec<u8>>,
}

impl Wanted {
    /// Whether a request from another node is valid.
    pub fn is_valid(&self, size: RingSize) -> bool {
        size.contains(self.group)
            && self.leaves.len() <= TREE_LEAVES
            && self.leaves.is_sorted_by(|a, b| a < b)
            && self.leaves.last().is_none_or(|leaf| usize::from(*leaf) < TREE_LEAVES)
            && self.after.as_ref().is_none_or(|key| key.len() <= STORE_KEY_BYTES_MAX)
    }

    #[doc(hidden)]
    #[deprecated(note = "use is_valid")]
    pub fn is_lawful(&self, size: RingSize) -> bool {
        self.is_valid(size)
    }
}

/// Where a page of a list ends.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Through {
    /// At this key, which is included. The next page starts after it.
    Key(Vec<u8>),
    /// At the end of the list.
    End,
}

impl Through {
    /// Whether the page covers this key.
    pub fn reaches(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(last) => key <= last.as_slice(),
            Self::End => true,
        }
    }
}

/// An item in a listing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// The item's key.
    pub key: Vec<u8>,
    /// Its fingerprint.
    pub print: Fingerprint,
}

/// One page: all requested items between its start and its end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Page {
    /// In key order.
    pub entries: Vec<Entry>,
    /// Where the page ends.
    pub through: Through,
}

impl Page {
    /// Whether a page that another node sent is a valid answer to `wanted`.
    pub fn is_valid(&self, wanted: &Wanted, prints: &Fingerprints) -> bool {
        let behind = |key: &[u8]| wanted.after.as_ref().is_none_or(|after| key > after.as_slice());
        let gets_on = match &self.through {
            Through::Key(last) => behind(last) && last.len() <= STORE_KEY_BYTES_MAX,
            Through::End => true,
        };
        gets_on
            && self.entries.len() <= ENTRIES_PAGE_MAX
            && self.entries.is_sorted_by(|a, b| a.key < b.key)
            && self.entries.first().is_none_or(|first| behind(&first.key))
            && self.entries.iter().all(|entry| {
                self.through.reaches(&entry.key)
                    && entry.key.len() <= STORE_KEY_BYTES_MAX
                    && wanted.leaves.binary_search(&prints.leaf_of(&entry.key)).is_ok()
            })
    }

    #[doc(hidden)]
    #[deprecated(note = "use is_valid")]
    pub fn is_lawful(&self, wanted: &Wanted, prints: &Fingerprints) -> bool {
        self.is_valid(wanted, prints)
    }
}

/// Reads one page.
pub fn list<V: Vnode>(snapshot: &Snapshot, groups: GroupOf, wanted: &Wanted) -> Result<Page, V::Error> {
    let start = match &wanted.after {
        Some(after) => Bound::Excluded(Bytes::copy_from_slice(after)),
        None => Bound::Unbounded,
    };
    let range = KeyRange { start, end: Bound::Unbounded };
    let mut page = Page { entries: Vec::new(), through: Through::End };
    let mut visited = 0usize;
    let mut visited_bytes = 0usize;
    let mut bytes = 0usize;
    let mut group_cache = GroupCache::new(groups);

    V::fold(snapshot, &range, &mut |item: V::Item| {
        let key = item.key();
        if wanted.leaves.binary_search(&groups.prints().leaf_of(&key)).is_ok()
            && group_cache.of(item.routing_key()) == Some(wanted.group)
            && let Some(print) = group_cache.print(&item)
        {
            bytes += key.len() + size_of::<Fingerprint>();
            page.entries.push(Entry { key: key.clone(), print });
        }

        visited += 1;
        visited_bytes += item.bytes_about();
        let full = page.entries.len() >= ENTRIES_PAGE_MAX || bytes >= ENTRIES_PAGE_BYTES_MAX;
        if full || visited >= ENTRIES_VISITED_MAX || visited_bytes >= VISITED_BYTES_MAX {
            page.through = Through::Key(key);
            return Flow::Break(());
        }
        Flow::Continue(())
    })?;
    Ok(page)
}

/// Some items in the format in which they are sent: the version of the format, then the encoded item.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Picked {
    /// The items with the requested keys that exist.
    pub items: Vec<Vec<u8>>,
    /// How many of the keys were processed, in order. The others did not fit.
    pub looked_at: usize,
}

/// Reads the items with these keys up to a size of `bytes_max`, but at least one if it exists. Items of other groups
/// are left out.
pub fn pick<V: Vnode>(
    snapshot: &Snapshot,
    groups: GroupOf,
    group: Partition,
    keys: &[Vec<u8>],
    bytes_max: usize,
) -> Result<Picked, V::Error> {
    let mut picked = Picked::default();
    let mut bytes = 0usize;
    for key in keys.iter().take(REPAIR_BATCH_ITEMS_MAX) {
        let point = Bytes::copy_from_slice(key);
        let range = KeyRange { start: Bound::Included(point.clone()), end: Bound::Included(point) };
        let mut found = None;
        V::fold(snapshot, &range, &mut |item: V::Item| {
            if groups.of(item.routing_key()) == Some(group) {
                let mut bytes = Vec::new();
                found = versioned::encode_into(&item, &mut bytes).is_ok().then_some(bytes);
            }
            Flow::Break(())
        })?;

        if let Some(item) = found {
            if bytes + item.len() > bytes_max && !picked.items.is_empty() {
                break;
            }
            bytes += item.len();
            picked.items.push(item);
        }
        picked.looked_at += 1;
    }
    Ok(picked)
}
