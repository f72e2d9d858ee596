//! A cache of rows that were recently read from the store. This module decides which rows are kept; the keyspace
//! reports when a row changes. Uncommitted writes are not in here: the keyspace looks for them first.

use super::cache::CacheShare;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;

/// Larger rows are not cached.
const ROW_BYTES_MAX: usize = 16 * 1024;
/// Memory that a row takes besides its key and value.
const ROW_BYTES: usize = size_of::<(u32, Row)>() + 48;

struct Row {
    key: Bytes,
    /// `None` means that the store has no such row.
    value: Option<Bytes>,
}

impl Row {
    fn bytes(&self) -> usize {
        ROW_BYTES + self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// The row cache of one keyspace.
#[derive(Default)]
pub(super) struct Rows {
    /// Indexed by the checksum of the key, because every changed row is looked up here and integers are the fastest to
    /// compare. Of two keys with the same checksum the later one is kept.
    rows: BTreeMap<u32, Row>,
    pub(super) share: CacheShare,
    /// The checksum of the row that was evicted last.
    dropped: u32,
}

impl Rows {
    pub(super) fn within(share: CacheShare) -> Self {
        Self { rows: BTreeMap::new(), share, dropped: 0 }
    }

    /// The cached value, or `Some(&None)` if the store has no such row; `None` if the row is not cached.
    pub(super) fn get(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        self.rows.get(&crc32c::crc32c(key)).filter(|row| row.key == key).map(|row| &row.value)
    }

    /// Adds a row that was read.
    pub(super) fn keep(&mut self, key: &[u8], value: Option<Bytes>) {
        let row = Row { key: Bytes::copy_from_slice(key), value };
        self.put(crc32c::crc32c(key), row);
    }

    /// Updates a row after a commit. A new row is cached only once it is read, so that loading many rows does not
    /// evict those that are in use.
    pub(super) fn changed(&mut self, key: Bytes, value: Option<Bytes>) {
        if self.rows.is_empty() {
            return;
        }
        let sum = crc32c::crc32c(&key);
        match self.rows.get(&sum).filter(|row| row.key == key) {
            Some(Row { value: None, .. }) => self.forget(sum),
            Some(_) => self.put(sum, Row { key, value }),
            None => {}
        }
    }

    fn put(&mut self, sum: u32, row: Row) {
        self.forget(sum);
        let bytes = row.bytes();
        if bytes > ROW_BYTES_MAX {
            return;
        }
        while !self.share.grow(bytes) {
            if self.rows.is_empty() {
                return;
            }
            self.make_room();
        }
        self.rows.insert(sum, row);
    }

    fn forget(&mut self, sum: u32) {
        if let Some(row) = self.rows.remove(&sum) {
            self.share.shrink(row.bytes());
        }
    }

    /// Evicts the next row in the order of checksums. Access patterns are not known, and this way all rows are kept
    /// equally long.
    fn make_room(&mut self) {
        let behind = (Bound::Excluded(self.dropped), Bound::Unbounded);
        let next = self.rows.range(behind).next().or_else(|| self.rows.first_key_value());
        let Some(sum) = next.map(|(sum, _)| *sum) else { return };
        self.forget(sum);
        self.dropped = sum;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(text.as_bytes()))
    }

    #[test]
    fn what_was_looked_up_is_kept_as_the_store_has_it() {
        let mut rows = Rows::default();
        rows.changed(Bytes::from_static(b"a"), value("1"));
        assert_eq!(rows.get(b"a"), None, "nobody has looked it up");
        rows.keep(b"a", None);
        assert_eq!(rows.get(b"a"), Some(&None));
        rows.changed(Bytes::from_static(b"a"), value("1"));
        assert_eq!(rows.get(b"a"), None, "it is new, and nobody has read it");
        rows.keep(b"a", value("1"));
        rows.changed(Bytes::from_static(b"a"), value("2"));
        assert_eq!(rows.get(b"a"), Some(&value("2")));
        rows.changed(Bytes::from_static(b"a"), value(&"x".repeat(ROW_BYTES_MAX)));
        assert_eq!(rows.get(b"a"), None, "too large to be kept, and what was kept is not so any more");
        assert_eq!(rows.share.bytes(), 0);
        rows.keep(b"a", value(&"x".repeat(ROW_BYTES_MAX)));
        assert_eq!(rows.get(b"a"), None);
    }

    #[test]
    fn rows_go_in_turn_when_there_are_too_many() {
        let mut rows = Rows::within(super::super::cache::CacheBudget::new(340 * 1024).share());
        let key = |number: usize| format!("{number:06}").into_bytes();
        for number in 0..10_000 {
            rows.keep(&key(number), value("v"));
            assert!(rows.share.bytes() <= 256 * 1024);
        }
        let found: Vec<bool> = (0..10_000).map(|number| rows.get(&key(number)).is_some()).collect();
        assert!(found[9_999] && !found[..5_000].contains(&true), "those that were kept first have gone");
        assert!(rows.rows.len() > 1000);
        assert_eq!(rows.share.bytes(), rows.rows.values().map(Row::bytes).sum::<usize>());
    }

    #[test]
    fn two_keys_with_one_checksum_are_two_keys() {
        // A few hundred thousand keys include two with the same checksum.
        let mut sums = BTreeMap::new();
        let (one, other) = (0u64..2_000_000)
            .find_map(|number| {
                let key = number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes().to_vec();
                sums.insert(crc32c::crc32c(&key), key.clone()).map(|before| (before, key))
            })
            .unwrap();
        let mut rows = Rows::default();
        rows.keep(&one, value("1"));
        assert_eq!(rows.get(&other), None);
        rows.changed(other.clone().into(), value("2"));
        assert_eq!(rows.get(&one), Some(&value("1")));
        rows.keep(&other, value("2"));
        assert_eq!((rows.get(&one), rows.get(&other)), (None, Some(&value("2"))));
        assert_eq!(rows.rows.len(), 1);
    }
}
