//! Lets scans jump over removed rows. A queue or an index of open orders leaves long runs of tombstones in the tables,
//! which stay until a merge reaches the last level. The first scan that walks such a run remembers it as a *gap*, and
//! later scans seek past it.
//!
//! In a gap, each row of the tables is a tombstone, or is hidden by a row in a buffer. Writes and merges keep that
//! true. Only a flush adds rows to the tables, so it splits the gaps at those rows.

use super::buffer::Buffer;
use bytes::Bytes;
use ringwork_core::module::store::KeyRange;
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Mutex;

/// For the gaps of one keyspace. Beyond this, the shorter half is forgotten.
const BYTES_MAX: usize = 256 * 1024;
/// A flush splits a gap at so many rows, and forgets the rest of it.
const SPLITS_MAX: usize = 256;

#[derive(Clone)]
pub(super) struct Gap {
    pub(super) start: Bytes,
    /// The first key after it.
    pub(super) end: Bytes,
    /// Roughly how many rows it saves.
    pub(super) rows: u64,
    /// The revision of the buffers by which it was found. Older snapshots may still see rows in it.
    pub(super) revision: u64,
}

/// The smallest key that is greater.
pub(super) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The gaps of one keyspace between two flushes.
#[derive(Default)]
pub(super) struct Gaps(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// By their starts. With each one is the longest that it has replaced, for snapshots that are a little older.
    by_start: BTreeMap<Bytes, (Gap, Option<Gap>)>,
    bytes: usize,
}

impl Gap {
    /// An estimate for its entry.
    fn bytes(&self) -> usize {
        2 * (size_of::<Self>() + self.start.len() + self.end.len())
    }
}

impl Gaps {
    pub(super) fn around(&self, key: &[u8], revision: u64) -> Option<Gap> {
        let known = locked(&self.0);
        let (_, (gap, replaced)) =
            known.by_start.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        let fits = |gap: &&Gap| gap.revision <= revision && (&*gap.start..&*gap.end).contains(&key);
        std::iter::once(gap).chain(replaced).find(fits).cloned()
    }

    /// Joins the gap with those that it overlaps.
    pub(super) fn add(&self, mut gap: Gap) {
        debug_assert!(gap.start < gap.end, "a gap is not empty");
        let Known { by_start, bytes } = &mut *locked(&self.0);

        let mut replaced: Option<Gap> = None;
        while let Some((_, (other, _))) = by_start.range::<Bytes, _>(..&gap.end).next_back()
            && other.end > gap.start
        {
            let other = other.clone();
            by_start.remove(&other.start);
            *bytes -= other.bytes();

            gap.start = gap.start.min(other.start.clone());
            gap.end = gap.end.max(other.end.clone());
            gap.revision = gap.revision.max(other.revision);
            gap.rows += other.rows;
            replaced = replaced.filter(|longest| longest.rows > other.rows).or(Some(other));
        }

        if *bytes > BYTES_MAX {
            let mut all = Vec::from_iter(std::mem::take(by_start));
            all.sort_by_key(|(_, (gap, _))| gap.rows);
            by_start.extend(all.drain(all.len().div_ceil(2)..));
            *bytes = by_start.values().map(|(gap, _)| gap.bytes()).sum();
        }

        *bytes += gap.bytes();
        by_start.insert(gap.start.clone(), (gap, replaced));
    }

    /// What is left of the gaps once this buffer is a table.
    pub(super) fn after_flush(&self, flushed: &Buffer) -> Self {
        let before = Vec::from_iter(locked(&self.0).by_start.values().map(|(gap, _)| gap.clone()));
        let after = Self::default();

        for gap in before {
            let range =
                KeyRange { start: Bound::Included(gap.start.clone()), end: Bound::Excluded(gap.end.clone()) };
            let ends = flushed.live_rows(&range).map(|(key, _)| key).chain([&*gap.end]);
            let ends = Vec::from_iter(ends.take(SPLITS_MAX));
            let rows = gap.rows / ends.len() as u64;

            let mut start = gap.start.clone();
            for end in ends {
                if *start < *end {
                    after.add(Gap { start, end: Bytes::copy_from_slice(end), rows, revision: gap.revision });
                }
                start = successor(end);
            }
        }
        after
    }
}
