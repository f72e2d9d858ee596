//! Reading the change feeds of a service on this node: all items of its vnodes, and then those that change. For an
//! index, or another copy that is derived from the items; there is one reader for each service.
//!
//! The reader begins a feed and reads all items from a snapshot. Then it asks for changes, stores what follows from
//! them, and confirms them. What it has not confirmed is given again after a restart.

use super::Service;
use crate::partition::vnode::FeedTask;
pub use crate::partition::vnode::{FeedChanges, FeedState};
use crate::partition::vnode_master::MasterMessage;
use ringwork_core::handoff::dirty::Change;
use ringwork_core::ids::Partition;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::page::KeyPartitions;
use ringwork_core::module::store::{Flow, KeyRange};
use ringwork_core::module::vnode::Vnode;
use std::collections::BTreeSet;
use std::ops::Bound;
use tokio::sync::oneshot;

/// The feed of one vnode.
pub struct Feed<'a, V: Vnode> {
    service: &'a Service<V>,
    partition: Partition,
}

impl<V: Vnode> Service<V> {
    /// The feed of the vnode of a partition that this node holds.
    #[doc(hidden)]
    pub fn feed(&self, partition: Partition) -> Feed<'_, V> {
        Feed { service: self, partition }
    }

    /// Waits until feeds have changes, and returns the partitions of their vnodes.
    #[doc(hidden)]
    pub async fn changed_feeds(&self) -> BTreeSet<Partition> {
        self.0.changed_feeds.next().await
    }
}

impl<V: Vnode> Feed<'_, V> {
    /// Sends a task to the vnode, which is started if it does not run.
    async fn give<T>(&self, task: impl FnOnce(oneshot::Sender<T>) -> FeedTask) -> Option<T> {
        let (done, runs) = oneshot::channel();
        self.service.0.tell_master(MasterMessage::Run(self.partition, done));
        runs.await.ok().filter(|runs| *runs)?;
        let (done, answer) = oneshot::channel();
        self.tell(task(done));
        answer.await.ok()
    }

    fn tell(&self, task: FeedTask) {
        self.service.0.tell_feed(self.partition, task);
    }

    /// Continues with a feed that has begun before. Changes that were read and not confirmed are given again. The outer
    /// `None`: the vnode does not run.
    pub async fn resume(&self) -> Option<Option<FeedState>> {
        self.give(FeedTask::Resume).await
    }

    /// Begins a feed with the keys of these partitions, in place of an earlier one. All items must be read after this.
    pub async fn begin(&self, keys: KeyPartitions) -> Option<FeedState> {
        self.give(|done| FeedTask::Begin(keys, done)).await
    }

    /// Up to so many changed keys, and a snapshot of all items. `None`: there is no feed any more, because the vnode
    /// has ended, or more items have changed than can be marked.
    pub async fn changes(&self, keys_max: usize) -> Option<FeedChanges> {
        self.give(|done| FeedTask::Changes(keys_max, done)).await.flatten()
    }

    /// Confirms changes. They are not given again.
    pub fn taken(&self, keys: Vec<(Vec<u8>, Change)>) {
        self.tell(FeedTask::Taken(keys));
    }

    /// Ends the feed: nobody wants to know of changes any more.
    pub fn end(&self) {
        self.tell(FeedTask::End);
    }
}

/// The item with this key in a snapshot. Reads from disk, so this is not for threads that run vnodes.
pub fn item_in<V: Vnode>(items: &Snapshot, key: &[u8]) -> Result<Option<V::Item>, V::Error> {
    let mut found = None;
    V::fold(items, &KeyRange::only(key), &mut |item| {
        found = Some(item);
        Flow::Break(())
    })?;
    Ok(found)
}

/// Up to so many items of a snapshot, in the order of their keys: those after the key `after`. As [`item_in`].
pub fn items_in<V: Vnode>(
    items: &Snapshot,
    after: Option<&[u8]>,
    items_max: usize,
) -> Result<Vec<V::Item>, V::Error> {
    let start = after.map_or(Bound::Unbounded, |key| Bound::Excluded(bytes::Bytes::copy_from_slice(key)));
    let mut found: Vec<V::Item> = Vec::new();
    V::fold(items, &KeyRange { start, end: Bound::Unbounded }, &mut |item| {
        found.push(item);
        if found.len() < items_max { Flow::Continue(()) } else { Flow::Break(()) }
    })?;
    Ok(found)
}
