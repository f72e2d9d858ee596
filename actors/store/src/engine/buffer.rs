//! The latest rows of one keyspace, sorted in memory until they are written to a table. Keys lie side by side in small
//! pages and values in chunks, so a row needs no allocation of its own. A clone shares both with the original, and a
//! later write copies only the page and the chunk that it changes.
//!
//! New rows are only appended, and sorted in many at a time. One by one, each would wait for memory a dozen times.

use ringwork_core::module::store::{Direction, InlineKey, KeyRange};
use std::ops::Bound;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// A page with this many rows is split.
const PAGE_ROWS_MAX: usize = 64;
/// Sorting in this many rows takes a fraction of a millisecond.
const UNSORTED_ROWS_MAX: usize = 1024;
/// A value that would take much of this has a chunk for itself.
const CHUNK_BYTES: usize = 16 * 1024;
/// In place of the number of a chunk.
const REMOVED: u32 = u32::MAX;

/// A key with its value, or with `None` if the row was removed.
pub(super) type Row<'a> = (&'a [u8], Option<&'a [u8]>);

#[derive(Clone, Default)]
pub(super) struct Buffer {
    /// Each page with the lowest key that belongs into it. That of the first page is empty.
    pages: Vec<(InlineKey, Arc<Page>)>,
    chunks: Vec<Arc<Vec<u8>>>,
    /// The chunk to which small values are added.
    open_chunk: Option<usize>,
    sorted_rows: usize,
    has_removals: bool,
    /// The latest rows in the order in which they came, and the hashes of their keys.
    unsorted: Page,
    hashes: Vec<u16>,
}

#[derive(Clone, Default)]
struct Page {
    /// In the order in which they came.
    keys: Vec<u8>,
    entries: Vec<Entry>,
    /// The entries that are removals.
    removed: usize,
}

#[derive(Clone, Copy)]
struct Entry {
    key_start: u32,
    key_bytes: u16,
    value_start: u16,
    value_bytes: u32,
    chunk: u32,
}

impl Page {
    fn key(&self, entry: &Entry) -> &[u8] {
        &self.keys[entry.key_start as usize..][..usize::from(entry.key_bytes)]
    }

    fn find(&self, key: &[u8]) -> Result<usize, usize> {
        self.entries.binary_search_by(|entry| self.key(entry).cmp(key))
    }

    fn insert(&mut self, index: usize, key: &[u8], entry: Entry) {
        self.entries.insert(index, Entry { key_start: self.keys.len() as u32, ..entry });
        self.keys.extend_from_slice(key);
        self.removed += usize::from(entry.chunk == REMOVED);
    }

    fn halves(&self) -> [Self; 2] {
        let (lower, upper) = self.entries.split_at(self.entries.len() / 2);
        [lower, upper].map(|entries| {
            let keys = Vec::with_capacity(self.keys.len());
            let mut half = Self { keys, entries: Vec::with_capacity(PAGE_ROWS_MAX), removed: 0 };
            for (index, entry) in entries.iter().enumerate() {
                half.insert(index, self.key(entry), *entry);
            }
            half
        })
    }
}

impl Buffer {
    /// The number of rows, with the removed ones. Until it is sorted, a key can count several times.
    pub(super) fn rows(&self) -> usize {
        self.sorted_rows + self.unsorted_rows()
    }

    pub(super) fn unsorted_rows(&self) -> usize {
        self.hashes.len()
    }

    /// The page to which a key belongs, and where the key is or would be in it.
    fn find(&self, key: &[u8]) -> (usize, Result<usize, usize>) {
        let number = self.pages.partition_point(|(lowest, _)| lowest.as_slice() <= key).saturating_sub(1);
        (number, self.pages.get(number).map_or(Err(0), |(_, page)| page.find(key)))
    }

    fn value(&self, entry: &Entry) -> Option<&[u8]> {
        let chunk = self.chunks.get(entry.chunk as usize)?;
        Some(&chunk[usize::from(entry.value_start)..][..entry.value_bytes as usize])
    }

    /// `None` if the buffer does not know the key, and `Some(None)` if its row was removed. Of the unsorted rows, only
    /// the first `visible` count.
    pub(super) fn get(&self, key: &[u8], visible: usize) -> Option<Option<&[u8]>> {
        // `contains` compares many hashes at once.
        let (hashes, hash) = (&self.hashes[..visible], xxh3_64(key) as u16);
        if hashes.contains(&hash) {
            let mut rows = hashes.iter().zip(&self.unsorted.entries);
            if let Some((_, entry)) =
                rows.rfind(|(its, entry)| **its == hash && self.unsorted.key(entry) == key)
            {
                return Some(self.value(entry));
            }
        }

        let (number, index) = self.find(key);
        index.ok().map(|index| self.value(&self.pages[number].1.entries[index]))
    }

    /// Adds an unsorted row. Returns true when it is time to sort.
    pub(super) fn push(&mut self, (key, value): Row<'_>) -> bool {
        debug_assert!(u16::try_from(key.len()).is_ok(), "the journal refuses longer keys");
        let (chunk, value_start) = value.map_or((REMOVED, 0), |value| self.add_value(value));
        let value_bytes = value.map_or(0, <[u8]>::len) as u32;

        let entry = Entry { key_start: 0, key_bytes: key.len() as u16, value_start, value_bytes, chunk };
        self.unsorted.insert(self.hashes.len(), key, entry);
        self.hashes.push(xxh3_64(key) as u16);
        self.hashes.len().is_multiple_of(UNSORTED_ROWS_MAX)
    }

    /// Sorts in the first `count` unsorted rows.
    pub(super) fn sort(&mut self, count: usize) {
        let unsorted = std::mem::take(&mut self.unsorted);
        let (due, later) = unsorted.entries.split_at(count);
        due.iter().for_each(|entry| self.insert(unsorted.key(entry), *entry));

        later
            .iter()
            .enumerate()
            .for_each(|(index, entry)| self.unsorted.insert(index, unsorted.key(entry), *entry));
        self.hashes = self.hashes.split_off(count);
    }

    fn insert(&mut self, key: &[u8], entry: Entry) {
        if self.pages.is_empty() {
            self.pages.push(Default::default());
        }

        let (number, index) = self.find(key);
        let page = Arc::make_mut(&mut self.pages[number].1);
        match index {
            Ok(index) => {
                let before = page.entries[index];
                page.entries[index] = Entry { key_start: before.key_start, ..entry };
                page.removed += usize::from(entry.chunk == REMOVED);
                page.removed -= usize::from(before.chunk == REMOVED);
            }
            Err(index) => page.insert(index, key, entry),
        }
        self.sorted_rows += usize::from(index.is_err());
        self.has_removals |= entry.chunk == REMOVED;

        if page.entries.len() == PAGE_ROWS_MAX {
            let [lower, upper] = page.halves();
            *page = lower;
            let lowest = InlineKey::from_slice(upper.key(&upper.entries[0]));
            self.pages.insert(number + 1, (lowest, Arc::new(upper)));
        }
    }

    /// Returns the chunk, and the start of the value in it.
    fn add_value(&mut self, value: &[u8]) -> (u32, u16) {
        if let Some(number) = self.open_chunk
            && self.chunks[number].len() + value.len() <= CHUNK_BYTES
        {
            let chunk = Arc::make_mut(&mut self.chunks[number]);
            chunk.extend_from_slice(value);
            return (number as u32, (chunk.len() - value.len()) as u16);
        }

        // The first chunk grows as needed, because thousands of keyspaces may have a few rows each.
        let is_small = value.len() <= CHUNK_BYTES / 8;
        let is_followed = is_small && self.open_chunk.is_some();
        let mut chunk = Vec::with_capacity(if is_followed { CHUNK_BYTES } else { value.len() });
        chunk.extend_from_slice(value);

        let number = self.chunks.len();
        self.chunks.push(Arc::new(chunk));
        if is_small {
            self.open_chunk = Some(number);
        }
        (number as u32, 0)
    }

    /// The sorted rows of a range that is not empty, in ascending order.
    pub(super) fn range(&self, range: &KeyRange) -> impl DoubleEndedIterator<Item = Row<'_>> + use<'_> {
        self.pages_in(range).flat_map(move |(page, entries)| {
            entries.iter().map(move |entry| (page.key(entry), self.value(entry)))
        })
    }

    /// The same without the removed ones. A page that has only such rows costs as little as one row.
    pub(super) fn live_rows(
        &self,
        range: &KeyRange,
    ) -> impl DoubleEndedIterator<Item = (&[u8], &[u8])> + use<'_> {
        let pages = self.pages_in(range).filter(|(page, _)| page.removed < page.entries.len());
        pages.flat_map(move |(page, entries)| {
            entries.iter().filter_map(move |entry| self.value(entry).map(|value| (page.key(entry), value)))
        })
    }

    /// Returns a test whether the sorted rows have the removal of a key. It is for keys in the order of a scan, and
    /// searches only when they reach the next row of the buffer.
    pub(super) fn removal_test(&self, direction: Direction) -> impl FnMut(&[u8]) -> bool {
        let mut nearest: Option<Row<'_>> = None;
        let mut is_exhausted = !self.has_removals;

        move |key| {
            let is_passed =
                |(next, _): Row<'_>| if direction == Direction::Ascending { next < key } else { next > key };
            if !is_exhausted && nearest.is_none_or(is_passed) {
                nearest = self.nearest(key, direction);
                is_exhausted = nearest.is_none();
            }
            nearest == Some((key, None))
        }
    }

    /// The first row that a scan from this key would meet. No page is empty.
    fn nearest(&self, key: &[u8], direction: Direction) -> Option<Row<'_>> {
        let (number, index) = match (self.find(key), direction) {
            ((number, Ok(index)), _) => (number, index),
            // Each page but the first begins with its lowest key, so no page before it need be searched.
            ((number, Err(index)), Direction::Descending) => (number, index.checked_sub(1)?),
            ((number, Err(index)), _) if index < self.pages.get(number)?.1.entries.len() => (number, index),
            ((number, _), _) => (number + 1, 0),
        };

        let (_, page) = self.pages.get(number)?;
        let entry = &page.entries[index];
        Some((page.key(entry), self.value(entry)))
    }

    fn pages_in(&self, range: &KeyRange) -> impl DoubleEndedIterator<Item = (&Page, &[Entry])> + use<'_> {
        let position = |key: &[u8], is_after: bool| match self.find(key) {
            (number, Ok(index)) => (number, index + usize::from(is_after)),
            (number, Err(index)) => (number, index),
        };
        let start = match &range.start {
            Bound::Included(key) => position(key, false),
            Bound::Excluded(key) => position(key, true),
            Bound::Unbounded => (0, 0),
        };
        let end = match &range.end {
            Bound::Included(key) => position(key, true),
            Bound::Excluded(key) => position(key, false),
            Bound::Unbounded => (self.pages.len(), 0),
        };

        (start.0..self.pages.len().min(end.0 + 1)).map(move |number| {
            let page = &self.pages[number].1;
            let from = if number == start.0 { start.1 } else { 0 };
            let to = if number == end.0 { end.1 } else { page.entries.len() };
            (&**page, &page.entries[from..to])
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn bound() -> impl Strategy<Value = Bound<Bytes>> {
        let key = || vec(0u8..6, 0..5).prop_map(Bytes::from);
        prop_oneof![Just(Bound::Unbounded), key().prop_map(Bound::Included), key().prop_map(Bound::Excluded)]
    }

    proptest! {
        #[test]
        fn it_and_its_clones_equal_a_map(
            writes in vec((vec(0u8..6, 1..5), 0usize..7), 0..700), start in bound(), end in bound()
        ) {
            let (mut buffer, mut map, mut clones) = (Buffer::default(), BTreeMap::new(), Vec::new());
            for (number, (key, size)) in writes.iter().enumerate() {
                let value = [0, 9, 9, 700, 3000, 17_000].get(*size).map(|bytes| vec![number as u8; *bytes]);
                buffer.push((key, value.as_deref()));
                map.insert(key.clone(), value.map(Bytes::from));
                if number % 200 == 100 {
                    buffer.sort(buffer.unsorted_rows() - 30);
                    clones.push((buffer.clone(), map.clone()));
                }
            }

            let range = Some(KeyRange { start, end }).filter(|range| !range.is_empty()).unwrap_or_else(KeyRange::all);
            for (mut buffer, map) in clones.into_iter().chain([(buffer, map)]) {
                let unsorted = buffer.unsorted_rows();
                for (key, _) in &writes {
                    prop_assert!(buffer.get(key, unsorted) == map.get(key).map(Option::as_deref));
                }

                buffer.sort(unsorted);
                let rows = map.range::<[u8], _>(range.bounds()).map(|(key, value)| (&key[..], value.as_deref()));
                prop_assert!(buffer.range(&range).eq(rows.clone()) && buffer.range(&range).rev().eq(rows.rev()));
                prop_assert_eq!(buffer.rows(), map.len());
            }
        }
    }
}
