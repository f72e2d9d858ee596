//! The item changes that a turn reports: what a fold returned for each item before the turn, and what it returns after.
//! This module decides what is kept of them until the turn ends. It does not know their use (hash trees,
//! [`crate::repair`]).
//!
//! A module that hides or deletes more items than it can report one by one reports the range of their keys instead. The
//! actual changes are then found on another thread, by scanning the range in the snapshots from before and after the
//! turn.

use super::Snapshot;
use crate::ids::Partition;
use crate::limits::{TURN_CHANGES_MAX, TURN_RANGES_MAX};
use crate::module::fingerprint::Fingerprint;
use crate::module::fingerprint::GroupOf;
use crate::module::store::KeyRange;
use crate::module::vnode::Item;
use bytes::Bytes;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;

/// A change of one item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The group of the item; `None` if the vnode is not in its preference list.
    pub group: Option<Partition>,
    /// The leaf of the item.
    pub leaf: u16,
    /// The item's key.
    pub key: Vec<u8>,
    /// The fingerprint of the item before the change; `None` if a fold did not return it.
    pub was: Option<Fingerprint>,
    /// The fingerprint of the item after the change; `None` if a fold does not return it.
    pub is: Option<Fingerprint>,
}

/// All changes of one turn.
#[derive(Debug, Default)]
pub struct Changes {
    /// The items that were reported one by one, in that order. An item that changed twice appears twice.
    pub items: SmallVec<[Change; 1]>,
    /// The ranges that were reported. Items within them are not in `items`.
    pub ranges: Option<ChangedRanges>,
    /// The changes are unknown, because an item could not be encoded or there were too many changes.
    pub doubtful: bool,
}

impl Changes {
    /// Whether the turn has changed nothing.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty() && self.ranges.is_none() && !self.doubtful
    }
}

/// The ranges that a turn reported as changed, with snapshots from before and after the turn.
pub struct ChangedRanges {
    /// Disjoint.
    pub ranges: Vec<KeyRange>,
    /// The keyspace before the turn.
    pub before: Snapshot,
    /// The keyspace after it.
    pub after: Snapshot,
}

impl fmt::Debug for ChangedRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChangedRanges").field("ranges", &self.ranges).finish_non_exhaustive()
    }
}

/// A position between keys: a key, and whether the position is after it. `None` is before all keys.
type KeyPosition = Option<(Bytes, bool)>;

/// Collects what the current turn reports.
pub(super) struct ChangeRecorder {
    groups: GroupOf,
    /// A buffer for encoding, reused between turns so that most reports allocate only the item's key.
    scratch: Vec<u8>,
    turn: TurnChanges,
}

#[derive(Default)]
struct TurnChanges {
    items: SmallVec<[Change; 1]>,
    /// Disjoint ranges by their start.
    ranges: BTreeMap<KeyPosition, KeyRange>,
    before: Option<Snapshot>,
    doubtful: bool,
}

impl ChangeRecorder {
    pub(super) fn new(groups: GroupOf) -> Self {
        Self { groups, scratch: Vec::new(), turn: TurnChanges::default() }
    }

    pub(super) fn item<I: Item>(&mut self, was: Option<&I>, is: Option<&I>, pieces: &[&[u8]]) {
        let Some(some) = is.or(was) else { return };
        let key = some.key();
        if self.turn.doubtful || self.turn.in_a_range(&key) {
            return;
        }
        let prints = *self.groups.prints();
        let mut print = |item: Option<&I>| item.map(|item| prints.of(item, &mut self.scratch)).transpose();
        let after = if pieces.is_empty() { print(is) } else { Ok(Some(prints.of_encoded(pieces))) };
        match (print(was), after) {
            (Ok(was), Ok(is)) if was == is => {}
            (Ok(was), Ok(is)) if self.turn.items.len() < TURN_CHANGES_MAX => {
                let group = self.groups.of(some.routing_key());
                let leaf = prints.leaf_of(&key);
                self.turn.items.push(Change { group, leaf, key, was, is });
            }
            _ => self.turn = TurnChanges { doubtful: true, ..TurnChanges::default() },
        }
    }

    /// `before` takes a snapshot of the keyspace as it was before the turn.
    pub(super) fn range(&mut self, range: &KeyRange, before: impl FnOnce() -> Snapshot) {
        self.turn.range(range, before);
    }

    /// Drops all reports, because the turn has failed.
    pub(super) fn forget(&mut self) {
        self.turn = TurnChanges::default();
    }

    /// Moves the reports to `changes`, which is empty. `after` takes a snapshot of the keyspace as the turn leaves it.
    #[inline]
    pub(super) fn finish(&mut self, changes: &mut Changes, after: impl FnOnce() -> Snapshot) {
        if self.turn.ranges.is_empty() && !self.turn.doubtful {
            std::mem::swap(&mut self.turn.items, &mut changes.items);
        } else {
            *changes = std::mem::take(&mut self.turn).finish(after);
        }
    }
}

impl TurnChanges {
    fn range(&mut self, range: &KeyRange, before: impl FnOnce() -> Snapshot) {
        if self.doubtful || range.is_empty() {
            return;
        }
        let mut hull = range.clone();
        // A merged range can overlap further ranges, so this is repeated until none overlaps.
        while let Some(at) = self.overlapping(&hull) {
            if let Some(other) = self.ranges.remove(&at) {
                hull = hull_of(other, hull);
            }
        }
        self.ranges.insert(start_of(&hull), hull);
        if self.ranges.len() > TURN_RANGES_MAX {
            self.ranges = BTreeMap::from([(None, KeyRange::all())]);
        }
        if self.before.is_none() {
            self.before = Some(before());
        }
    }

    fn in_a_range(&self, key: &[u8]) -> bool {
        if self.ranges.is_empty() {
            return false;
        }
        let at = Some((Bytes::copy_from_slice(key), false));
        self.ranges.range(..=at).next_back().is_some_and(|(_, range)| range.contains(key))
    }

    /// Finds a stored range that overlaps `range`. Since the stored ranges are disjoint, only the last one that starts
    /// before `range` and the first that starts after can.
    fn overlapping(&self, range: &KeyRange) -> Option<KeyPosition> {
        let start = start_of(range);
        let before = self.ranges.range(..=start.clone()).next_back();
        let after = self.ranges.range(start..).next();
        before.into_iter().chain(after).find(|(_, other)| overlap(other, range)).map(|(at, _)| at.clone())
    }

    fn finish(mut self, after: impl FnOnce() -> Snapshot) -> Changes {
        let mut items = std::mem::take(&mut self.items);
        if !self.ranges.is_empty() {
            items.retain(|change| !self.in_a_range(&change.key));
        }
        let Self { ranges, before, doubtful, .. } = self;
        let ranges = ranges.into_values().collect();
        let ranges = before.map(|before| ChangedRanges { ranges, before, after: after() });
        Changes { items, ranges, doubtful }
    }
}

fn start_of(range: &KeyRange) -> KeyPosition {
    place(&range.start, false).map(|(key, behind)| (key.clone(), behind))
}

fn overlap(one: &KeyRange, other: &KeyRange) -> bool {
    let start = later_start(&one.start, &other.start).clone();
    let end = earlier_end(&one.end, &other.end).clone();
    !KeyRange { start, end }.is_empty()
}

fn hull_of(one: KeyRange, other: KeyRange) -> KeyRange {
    let start = if *later_start(&one.start, &other.start) == one.start { other.start } else { one.start };
    let end = if *earlier_end(&one.end, &other.end) == one.end { other.end } else { one.end };
    KeyRange { start, end }
}

fn place(bound: &Bound<Bytes>, behind: bool) -> Option<(&Bytes, bool)> {
    match bound {
        Bound::Unbounded => None,
        Bound::Included(key) => Some((key, behind)),
        Bound::Excluded(key) => Some((key, !behind)),
    }
}

fn later_start<'a>(one: &'a Bound<Bytes>, other: &'a Bound<Bytes>) -> &'a Bound<Bytes> {
    // `None` is the smallest position, which is right for a start.
    if place(one, false) >= place(other, false) { one } else { other }
}

fn earlier_end<'a>(one: &'a Bound<Bytes>, other: &'a Bound<Bytes>) -> &'a Bound<Bytes> {
    match (place(one, true), place(other, true)) {
        (None, _) => other,
        (_, None) => one,
        (first, second) if first <= second => one,
        _ => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn bound() -> impl Strategy<Value = Bound<Bytes>> {
        prop_oneof![
            Just(Bound::Unbounded),
            (0u8..8).prop_map(|n| Bound::Included(Bytes::from(vec![n]))),
            (0u8..8).prop_map(|n| Bound::Excluded(Bytes::from(vec![n]))),
        ]
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        (bound(), bound())
            .prop_map(|(start, end)| KeyRange { start, end })
            .prop_filter("not empty", |range| !range.is_empty())
    }

    proptest! {
        #[test]
        fn ranges_that_share_a_key_overlap_and_their_hull_is_what_either_has(one in range(), other in range()) {
            let shared = (0u8..8).any(|n| one.contains(&[n]) && other.contains(&[n]));
            prop_assert!(!shared || overlap(&one, &other));
            if overlap(&one, &other) {
                let hull = hull_of(one.clone(), other.clone());
                for n in 0u8..8 {
                    prop_assert_eq!(hull.contains(&[n]), one.contains(&[n]) || other.contains(&[n]), "{}", n);
                }
            }
        }
    }
}
