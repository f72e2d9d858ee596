//! A cache of rows that were recently read from the store. This module decides which rows are kept; the keyspace
//! reports when a row changes. Uncommitted writes are not in here: the keyspace looks for them first.

use super::cache::{CacheMap, CacheShare, evict};
use crate::module::store::InlineKey;
use bytes::Bytes;

/// Larger rows are not cached.
const ROW_BYTES_MAX: usize = 16 * 1024;
/// Memory that a row takes besides its key and value.
const ROW_BYTES: usize = size_of::<(InlineKey, Option<Bytes>)>() + 48;

fn bytes_of(key: &[u8], value: &Option<Bytes>) -> usize {
    ROW_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len)
}

/// The row cache of one keyspace.
pub(super) struct Rows {
    /// `None` means that the store has no such row.
    rows: CacheMap<Option<Bytes>>,
    pub(super) share: CacheShare,
    evicted_last: usize,
}

impl Default for Rows {
    fn default() -> Self {
        Self::within(CacheShare::default())
    }
}

impl Rows {
    pub(super) fn within(share: CacheShare) -> Self {
        Self { rows: share.new_map(), share, evicted_last: 0 }
    }

    /// The cached value, or `Some(&None)` if the store has no such row; `None` if the row is not cached.
    pub(super) fn get(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        self.rows.get(key)
    }

    /// Adds a row that was read.
    pub(super) fn keep(&mut self, key: &[u8], value: Option<Bytes>) {
        self.forget(key);
        let bytes = bytes_of(key, &value);
        if bytes > ROW_BYTES_MAX {
            return;
        }

        while !self.share.grow(bytes) {
            let Some((key, value)) = evict(&mut self.rows, &mut self.evicted_last) else { return };
            self.share.shrink(bytes_of(&key, &value));
        }
        self.rows.insert(InlineKey::from_slice(key), value);
    }

    /// Updates a row after a commit. A new row is cached only once it is read, so that loading many rows does not
    /// evict those that are in use.
    pub(super) fn changed(&mut self, key: &[u8], value: Option<Bytes>) {
        match self.rows.get_mut(key) {
            None => {}
            Some(None) => self.forget(key),
            Some(cached) if bytes_of(key, cached) == bytes_of(key, &value) => *cached = value,
            Some(_) => self.keep(key, value),
        }
    }

    fn forget(&mut self, key: &[u8]) {
        if let Some(value) = self.rows.swap_remove(key) {
            self.share.shrink(bytes_of(key, &value));
        }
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
        rows.changed(b"a", value("1"));
        assert_eq!(rows.get(b"a"), None, "nobody has looked it up");
        rows.keep(b"a", None);
        assert_eq!(rows.get(b"a"), Some(&None));
        rows.changed(b"a", value("1"));
        assert_eq!(rows.get(b"a"), None, "it is new, and nobody has read it");
        rows.keep(b"a", value("1"));
        rows.changed(b"a", value("2"));
        assert_eq!(rows.get(b"a"), Some(&value("2")));
        rows.changed(b"a", value(&"x".repeat(ROW_BYTES_MAX)));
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
        assert_eq!(
            rows.share.bytes(),
            rows.rows.iter().map(|(key, value)| bytes_of(key, value)).sum::<usize>()
        );
    }
}
