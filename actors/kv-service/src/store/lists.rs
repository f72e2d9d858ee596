//! Key and bucket listings. This file determines how many replicas a listing can rely on, and filters out rows that the
//! bucket's conflict resolution hides. The runtime chooses the vnodes and handles unavailable ones.

use super::{Conflicts, Kv, KvList, KvRow, KvStore, directory};
use futures_util::StreamExt;
use ringwork_cluster::request::Listing;
use ringwork_core::listing::state::CoverageFailure;
use ringwork_core::routing::quorum::Refusal;
use ringwork_kv::name::last_of_bucket;
use ringwork_platform::time::Moment;
use std::time::Duration;

/// Maximum number of keys of one bucket that a bucket listing skips one by one. It then restarts after the bucket,
/// which costs as much as skipping a few hundred keys at every vnode.
pub(super) const PASSED_OVER_MAX: usize = 2000;

impl KvStore {
    /// Lists the keys of a bucket that have a readable value, in ascending order.
    pub fn keys(&self, bucket_type: &str, bucket: &[u8], within: Duration) -> Result<Keys, Refusal> {
        let question = KvList::Keys { bucket_type: bucket_type.to_owned(), bucket: bucket.into() };
        let replicas = self.replicas_of(bucket_type, bucket);
        self.statistics.lists.add(self.now());
        let listing =
            self.calls.coverage(self.unexpired(question)).replicas(replicas).within(within).list()?;
        Ok(Keys { listing, conflicts: self.conflicts(bucket_type, bucket) })
    }

    /// The number of replicas that every object of a bucket has.
    pub(super) fn replicas_of(&self, bucket_type: &str, bucket: &[u8]) -> usize {
        let node = &self.calls.core().node;
        directory::least_n_val_of_bucket(&node.metadata.current(), bucket_type, bucket, node.copies())
    }

    fn conflicts(&self, bucket_type: &str, bucket: &[u8]) -> Conflicts {
        // An inactive type has no rows to list, so there is nothing to hide.
        self.bucket_props(bucket_type, bucket).map_or(Conflicts::Siblings, |props| props.conflicts())
    }

    /// Lists the buckets of a type that contain a readable value, in ascending order.
    pub fn buckets(&self, bucket_type: &str, within: Duration) -> Buckets {
        let node = &self.calls.core().node;
        let (metadata, n_val) = (node.metadata.current(), node.copies());
        self.statistics.lists.add(self.now());
        Buckets {
            replicas: directory::least_n_val_of_type(&metadata, bucket_type, n_val),
            store: self.clone(),
            bucket_type: bucket_type.to_owned(),
            ends: self.ends(within),
            listing: None,
            cursor: BucketCursor::default(),
            passed_over: 0,
            passed_over_max: PASSED_OVER_MAX,
            ended: false,
        }
    }
}

/// See [`KvStore::keys`].
pub struct Keys {
    listing: Listing<Kv>,
    conflicts: Conflicts,
}

impl Keys {
    /// The next keys, without duplicates, or `None` at the end. A batch may be empty.
    pub async fn next(&mut self) -> Result<Option<Vec<Vec<u8>>>, CoverageFailure> {
        let Some(rows) = self.listing.next().await.transpose()? else { return Ok(None) };
        let shown = rows.iter().filter(|row| row.1.is_readable_in(self.conflicts));
        Ok(Some(shown.map(|row| row.0.to_vec()).collect()))
    }
}

/// The current position of a bucket listing.
#[derive(Default)]
pub(super) struct BucketCursor {
    bucket: Option<Vec<u8>>,
    conflicts: Conflicts,
    /// Whether a readable value was found in the bucket.
    shown: bool,
}

/// Why a bucket listing failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BucketsFailure {
    /// The listing could not start.
    #[error("{0}")]
    Refused(Refusal),
    /// Some vnodes were unavailable. The results so far are correct but incomplete.
    #[error("{0}")]
    Coverage(CoverageFailure),
}

/// See [`KvStore::buckets`].
pub struct Buckets {
    store: KvStore,
    replicas: usize,
    bucket_type: String,
    ends: Moment,
    listing: Option<Listing<Kv>>,
    cursor: BucketCursor,
    passed_over: usize,
    pub(super) passed_over_max: usize,
    ended: bool,
}

impl Buckets {
    /// The next buckets, without duplicates, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Vec<u8>>>, BucketsFailure> {
        while !self.ended {
            let listing = match &mut self.listing {
                Some(listing) => listing,
                none => {
                    let last = self.cursor.bucket.as_ref();
                    let behind = last.map(|bucket| last_of_bucket(&self.bucket_type, bucket));
                    let question = KvList::Names { bucket_type: self.bucket_type.clone() };
                    let within = self.store.left(self.ends);
                    let covering = self
                        .store
                        .calls
                        .coverage(self.store.unexpired(question))
                        .replicas(self.replicas)
                        .after(behind)
                        .within(within);
                    none.insert(covering.list().map_err(BucketsFailure::Refused)?)
                }
            };

            let Some(rows) = listing.next().await.transpose().map_err(BucketsFailure::Coverage)? else {
                self.ended = true;
                break;
            };
            let found = self.take(rows);
            if !found.is_empty() {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn take(&mut self, rows: Vec<KvRow>) -> Vec<Vec<u8>> {
        let mut found = Vec::new();
        for (bucket, standing) in rows.iter().filter_map(|row| Some((row.name()?.bucket(), row.1))) {
            if self.cursor.bucket.as_ref() != Some(&bucket) {
                let conflicts = self.store.conflicts(&self.bucket_type, &bucket);
                self.cursor = BucketCursor { bucket: Some(bucket), conflicts, shown: false };
                self.passed_over = 0;
            } else if self.cursor.shown {
                self.passed_over += 1;
            }
            if !self.cursor.shown && standing.is_readable_in(self.cursor.conflicts) {
                self.cursor.shown = true;
                found.extend(self.cursor.bucket.clone());
            }
        }
        // Only a bucket that was already returned is skipped. In any other, a readable value may still follow.
        if self.passed_over > self.passed_over_max {
            self.listing = None;
            self.passed_over = 0;
        }
        found
    }
}
