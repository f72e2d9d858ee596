//! Reads the documents that an index lacks from the vnodes, page by page: all of a vnode that is new to the index, or
//! those of buckets that were attached since.

use super::{CHANGES_MAX, Follower, LOG_TARGET, has_read, home, time_for_reading};
use crate::indexing::{OpenIndex, Version};
use crate::sources::{KeySet, Source};
use ringwork_cluster::request::feed::FeedState;
use ringwork_core::ids::Partition;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::store::{Flow, KeyRange};
use ringwork_core::module::vnode::{Item, Vnode};
use ringwork_core::ring::RingSize;
use ringwork_index::NodeIndex;
use ringwork_index::node_index::IndexError;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// The size at which a page of documents ends.
const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

type Page<S> = Vec<<<S as Source>::Vnode as Vnode>::Item>;

impl<S: Source> Follower<S> {
    /// Whether an index lacks documents.
    pub(super) fn has_to_read(&self) -> bool {
        !self.reading.is_empty() || self.next_attached().is_some()
    }

    /// Reads documents that an index lacks, until the [`time_for_reading`] is over.
    pub(super) async fn read_missing(&mut self, size: RingSize) -> Result<(), IndexError> {
        let is_over = time_for_reading(self.core.clock.clone());
        while let Some((partition, after)) = self.reading.pop_first() {
            let Some((state, items)) = self.snapshot(partition).await else { continue };
            let lacking: BTreeMap<Version, Arc<NodeIndex>> = {
                let all = self.indexes.all();
                let lacks = all.iter().filter(|(_, open)| !has_read(open, partition, &state));
                lacks.map(|(version, open)| (version.clone(), open.index.clone())).collect()
            };
            if after.is_none() {
                // Documents from an earlier feed may be stale.
                for (version, index) in &lacking {
                    self.isolate(
                        version,
                        state.keys.of(size, partition).try_for_each(|of| index.remove_partition(of)),
                    )?;
                }
            }

            let ranges = self.ranges_for(lacking.keys(), after);
            let Some(page) = page_of::<S>(&items, partition, ranges) else { continue };
            match self.take_page(page, (size, partition, state), |version| lacking.contains_key(version))? {
                Some(last) => _ = self.reading.insert(partition, Some(last)),
                None => self.indexes.change(|all| {
                    for version in lacking.keys() {
                        if let Some(open) = all.get_mut(version) {
                            open.read.insert(partition, state.id);
                        }
                    }
                }),
            }
            if is_over() {
                break;
            }
        }
        self.read_attached(size, is_over).await
    }

    /// Reads at least one page, so that an attached bucket does not wait for the build of another index.
    async fn read_attached(&mut self, size: RingSize, is_over: impl Fn() -> bool) -> Result<(), IndexError> {
        while let Some((_, partition, _)) = self.next_attached() {
            let Some((state, items)) = self.snapshot(partition).await else { continue };
            // A new schema may have taken over meanwhile.
            let Some((version, _, keys)) = self.next_attached().filter(|(_, next, _)| *next == partition)
            else {
                continue;
            };

            let page = page_of::<S>(&items, partition, keys.ranges().collect());
            let is_unreadable = page.is_none();
            let last =
                self.take_page(page.unwrap_or_default(), (size, partition, state), |it| *it == version)?;
            self.indexes.change(|all| {
                let Some(open) = all.get_mut(&version) else { return };
                let Some(attachments) = &mut open.attachments else { return };
                match last {
                    Some(last) => _ = attachments.left.insert(partition, keys.after(&last)),
                    None => _ = attachments.left.remove(&partition),
                }
                // Other nodes answer for this vnode until it has been read from its beginning.
                if is_unreadable {
                    open.read.remove(&partition);
                }
            });

            if is_over() {
                break;
            }
        }
        Ok(())
    }

    /// An index, a vnode, and the keys of attached buckets that remain to be read there.
    fn next_attached(&self) -> Option<(Version, Partition, KeySet)> {
        self.indexes.all().iter().find_map(|(version, open)| {
            let mut left = open.attachments.as_ref()?.left.iter();
            let (partition, keys) = left.find(|(partition, _)| self.has_read_feed(open, **partition))?;
            Some((version.clone(), *partition, keys.clone()))
        })
    }

    fn has_read_feed(&self, open: &OpenIndex, partition: Partition) -> bool {
        self.feeds.get(&partition).is_some_and(|feed| has_read(open, partition, feed))
    }

    /// Before a commit, forgets that a vnode was read if its feed has ended. It is then read again for all buckets.
    pub(super) fn note_progress(&self) {
        self.indexes.change(|all| {
            for open in all.values_mut() {
                let Some(mut attachments) = open.attachments.take() else { continue };
                let ended =
                    attachments.left.extract_if(.., |partition, _| !self.has_read_feed(open, *partition));
                for partition in Vec::from_iter(ended.map(|(partition, _)| partition)) {
                    open.read.remove(&partition);
                }

                attachments.note_progress(self.reading.is_empty());
                open.attachments = Some(attachments);
            }
        });
    }

    /// Each page needs a new snapshot. That includes all changes taken so far, and the feed reports later ones.
    async fn snapshot(&mut self, partition: Partition) -> Option<(FeedState, Snapshot)> {
        let state = *self.feeds.get(&partition)?;
        let Some(changes) = self.calls.feed(partition).changes(0).await else {
            self.feeds.remove(&partition);
            return None;
        };

        self.follow_schemas();
        Some((state, changes.items))
    }

    /// The keys after `after` that can belong to these indexes.
    fn ranges_for<'a>(
        &self,
        versions: impl Iterator<Item = &'a Version>,
        after: Option<Vec<u8>>,
    ) -> Vec<KeyRange> {
        let all = self.indexes.all();
        let mut attachments =
            versions.filter_map(|version| all.get(version)).map(|open| open.attachments.as_ref());
        let selected =
            attachments.try_fold(KeySet::default(), |keys, it| Some(keys.with(&it?.selection.keys)));

        match (selected, after) {
            (Some(keys), Some(after)) => keys.after(&after).ranges().collect(),
            (Some(keys), None) => keys.ranges().collect(),
            (None, Some(after)) => {
                vec![KeyRange { start: Bound::Excluded(after.into()), end: Bound::Unbounded }]
            }
            (None, None) => vec![KeyRange::all()],
        }
    }

    /// Puts the items that a vnode feeds into those of their indexes that are wanted. Returns the last key of the page.
    fn take_page(
        &mut self,
        page: Page<S>,
        (size, partition, state): (RingSize, Partition, FeedState),
        is_wanted: impl Fn(&Version) -> bool,
    ) -> Result<Option<Vec<u8>>, IndexError> {
        let last = page.last().map(Item::key);
        for item in page {
            let key = item.key();
            let Some(entry) = self.entry(&key, Some(item)) else { continue };
            let of = home::<S>(size, &entry.routing_key);
            if state.keys.contains(size, partition, of) {
                self.take(&entry, of, &is_wanted)?;
            }
        }
        Ok(last)
    }
}

/// The first items of a vnode in these ranges; `None` if it cannot be read.
fn page_of<S: Source>(items: &Snapshot, partition: Partition, ranges: Vec<KeyRange>) -> Option<Page<S>> {
    let mut page = Page::<S>::new();
    let mut bytes = 0;
    let has_room = |page: &Page<S>, bytes: usize| page.len() < CHANGES_MAX && bytes < PAGE_BYTES_MAX;

    for range in ranges {
        let folded = S::Vnode::fold(items, &range, &mut |item| {
            bytes += item.bytes_about();
            page.push(item);
            if has_room(&page, bytes) { Flow::Continue(()) } else { Flow::Break(()) }
        });
        if let Err(error) = folded {
            tracing::warn!(
                target: LOG_TARGET, %error, partition = partition.0,
                "cannot read a vnode for an index; retrying"
            );
            return None;
        }
        if !has_room(&page, bytes) {
            break;
        }
    }
    Some(page)
}
