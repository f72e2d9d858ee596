//! One memory budget for the caches of all vnodes of a node. Each cache stays on the thread of its vnode and evicts
//! only its own entries, so a read takes no lock. A cache that is used much can take what the others leave.

use crate::module::store::InlineKey;
use indexmap::IndexMap;
use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The budget of a keyspace that belongs to no node.
const ALONE_BYTES: usize = 512 * 1024;
/// A quarter is kept for caches that begin late, because idle vnodes give nothing back.
const RESERVED_PART: usize = 4;

/// The memory that the caches of all vnodes of a node may use together.
#[derive(Debug)]
pub struct CacheBudget {
    bytes_max: usize,
    bytes: AtomicUsize,
    /// The number of caches that are not empty.
    caches: AtomicUsize,
    hash_seed: u64,
}

/// What one cache has taken from a budget. It is returned on drop.
#[derive(Debug)]
pub struct CacheShare {
    budget: Arc<CacheBudget>,
    bytes: usize,
}

impl CacheBudget {
    /// An unused budget.
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Self::with_hash_seed(bytes_max, 0)
    }

    /// An unused budget for caches whose keys come from clients. They must not be able to guess the seed.
    #[doc(hidden)]
    pub fn with_hash_seed(bytes_max: usize, hash_seed: u64) -> Arc<Self> {
        Arc::new(Self { bytes_max, bytes: AtomicUsize::new(0), caches: AtomicUsize::new(0), hash_seed })
    }

    /// An empty share.
    pub fn share(self: &Arc<Self>) -> CacheShare {
        CacheShare { budget: self.clone(), bytes: 0 }
    }
}

impl Default for CacheShare {
    fn default() -> Self {
        CacheBudget::new(ALONE_BYTES).share()
    }
}

impl CacheShare {
    /// An empty share of the same budget.
    pub fn another(&self) -> Self {
        self.budget.share()
    }

    /// An empty map with the hash seed of the budget.
    #[doc(hidden)]
    pub fn new_map<V>(&self) -> CacheMap<V> {
        CacheMap::with_hasher(SeededHash(self.budget.hash_seed))
    }

    /// The size of the cache.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes bytes from the budget. If that fails, the cache must evict something or keep nothing.
    #[must_use]
    pub fn grow(&mut self, more: usize) -> bool {
        let CacheBudget { bytes_max, bytes, caches, .. } = &*self.budget;
        let total = bytes.load(Relaxed) + more;
        let common = bytes_max - bytes_max / RESERVED_PART;
        let is_below_average = || self.bytes + more <= common / caches.load(Relaxed).max(1);
        if total > *bytes_max || (total > common && !is_below_average()) {
            return false;
        }

        if self.bytes == 0 && more > 0 {
            caches.fetch_add(1, Relaxed);
        }
        bytes.fetch_add(more, Relaxed);
        self.bytes += more;
        true
    }

    /// Gives bytes back.
    pub fn shrink(&mut self, fewer: usize) {
        debug_assert!(fewer <= self.bytes);
        self.bytes -= fewer;
        self.budget.bytes.fetch_sub(fewer, Relaxed);
        if self.bytes == 0 && fewer > 0 {
            self.budget.caches.fetch_sub(1, Relaxed);
        }
    }
}

impl Drop for CacheShare {
    fn drop(&mut self) {
        self.shrink(self.bytes);
    }
}

/// The entries of a cache. A search waits for memory less often than in a tree. Their order does not depend on hashes.
pub type CacheMap<V> = IndexMap<InlineKey, V, SeededHash>;

/// Removes an entry after the one at `hand`. Access patterns are not known, and this way all are kept equally long.
pub fn evict<V>(entries: &mut CacheMap<V>, hand: &mut usize) -> Option<(InlineKey, V)> {
    *hand = (*hand + 1).checked_rem(entries.len())?;
    entries.swap_remove_index(*hand)
}

/// A fast hash with a seed, because clients choose the keys.
#[derive(Clone, Copy)]
pub struct SeededHash(u64);

impl BuildHasher for SeededHash {
    type Hasher = Self;

    fn build_hasher(&self) -> Self {
        *self
    }
}

impl Hasher for SeededHash {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    /// The length of the key, which its hash includes anyway.
    fn write_usize(&mut self, _: usize) {}

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_cache_gets_the_reserve() {
        let budget = CacheBudget::new(100);
        let [mut early, mut late, mut last] = [(); 3].map(|()| budget.share());
        assert!(early.grow(75) && !early.grow(1));
        assert!(late.grow(25) && !last.grow(1));

        drop(early);
        assert!(last.grow(50) && !last.grow(1));
    }
}
