//! A change feed gives a reader on this node all items of a vnode, and then each item that changes: for a search
//! index, or another copy that is derived from the items. This module marks changed keys, in the same batch as the
//! changes themselves, until the reader has taken them for good. So a reader that stops, or a node that is killed,
//! misses nothing. It does not know what readers do with items.

use super::link_feed::LinkTask;
use super::{RunningVnode, VnodeActor};
use crate::context::node_core::NodeCore;
use actix::Handler;
use bytes::Bytes;
use ringwork_core::handoff::dirty::Change;
use ringwork_core::ids::{ClusterId, Generation, Partition};
use ringwork_core::module::keyspace::{Sequence, Snapshot};
use ringwork_core::module::page::KeyPartitions;
use ringwork_core::module::store::{OpenTree, StoreError, TreeSlot, Write, read_stored};
use ringwork_core::module::vnode::{Item, Vnode};
use ringwork_core::ring::KeyHash;
use ringwork_core::wire::{Wire, stored};
use ringwork_platform::post::Posted;
use ringwork_store::changed_keys::{MarkRows, StoredMarks};
use serde::{Deserialize, Serialize};
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;

/// The record of a feed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct FeedRecord {
    id: u64,
    /// The data generation whose items were read. Another one has other items.
    generation: Generation,
    keys: KeyPartitions,
}

impl Wire for FeedRecord {}

/// A feed that has begun.
pub(crate) struct ChangeFeed {
    record: FeedRecord,
    marks: StoredMarks,
    slot: TreeSlot,
}

/// What a reader must know of a feed, to see whether it is the one that it has read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FeedState {
    /// Differs each time a feed begins.
    pub id: u64,
    /// The partitions whose keys it has.
    pub keys: KeyPartitions,
}

/// Changed keys, and the items as they are now.
pub struct FeedChanges {
    /// See [`FeedState::id`].
    pub id: u64,
    /// Each key with the number of its last change.
    pub keys: Vec<(Vec<u8>, Change)>,
    /// The items with these keys, and all others.
    pub items: Snapshot,
    /// Number of changed keys that are left.
    pub waiting: usize,
}

/// Tasks from the reader of a feed.
pub(crate) enum FeedTask {
    /// Return the state of the feed, if it has begun. What was read but not taken is given again.
    Resume(oneshot::Sender<Option<FeedState>>),
    /// Begin a new feed with the keys of these partitions.
    Begin(KeyPartitions, oneshot::Sender<FeedState>),
    /// Return up to so many changed keys.
    Changes(usize, oneshot::Sender<Option<FeedChanges>>),
    /// The reader has these changes for good.
    Taken(Vec<(Vec<u8>, Change)>),
    /// End the feed.
    End,
    /// A task for the feed of a link.
    OfLink(LinkTask),
}

/// The key of an item that a feed follows.
pub(super) struct FedKey {
    key: Vec<u8>,
    /// The partition to which it hashes.
    group: Partition,
    is_indexed: bool,
}

fn record_key(service: &str, partition: Partition) -> Bytes {
    format!("feed.{:05}.{service}", partition.0).into()
}

fn mark_rows(own: &OpenTree, service: &str, partition: Partition) -> MarkRows {
    MarkRows::new(own, format!("fed.{:05}.{service}.", partition.0))
}

impl ChangeFeed {
    /// The feed that an earlier run of the vnode has left; `None` if it had none, or its items were replaced since.
    pub(crate) fn found(
        node: &NodeCore,
        service: &'static str,
        partition: Partition,
        generation: Generation,
        own: &OpenTree,
    ) -> Result<Option<Self>, StoreError> {
        let Some(value) = own.tree.get(&record_key(service, partition))? else { return Ok(None) };
        let record = read_stored::<FeedRecord>("the record of a change feed", &value)?;
        let Some(record) = record.filter(|record| record.generation == generation) else { return Ok(None) };

        let rows = mark_rows(own, service, partition);
        let keys = rows.keys(own)?;
        let marks = StoredMarks::new(rows, node.generations.next_life(), keys);
        Ok(Some(Self { record, marks, slot: own.slot }))
    }

    fn state(&self) -> FeedState {
        FeedState { id: self.record.id, keys: self.record.keys }
    }
}

impl<V: Vnode> RunningVnode<V> {
    /// Whether there is any feed.
    #[inline]
    pub(super) fn is_followed(&self) -> bool {
        self.feed.is_some() || self.state.as_ref().is_some_and(|state| !state.link_feeds.is_empty())
    }

    /// The key of an item, if a reader must be notified when it changes.
    #[inline]
    pub(super) fn fed_key(&self, item: &V::Item) -> Option<FedKey> {
        if !self.is_followed() {
            return None;
        }

        let size = self.service.node.ring.load().size();
        let group = size.partition_of(&KeyHash::of(V::SERVICE, item.routing_key()));
        let is_indexed =
            self.feed.as_ref().is_some_and(|feed| feed.record.keys.contains(size, self.partition, group));
        (is_indexed || self.state.as_ref()?.link_feeds.follow(group)).then(|| FedKey {
            key: item.key(),
            group,
            is_indexed,
        })
    }

    /// Tells the reader of changes that an earlier run of the vnode has left.
    pub(super) fn report_found_changes(&self) {
        if self.feed.as_ref().is_some_and(|feed| feed.marks.dirty.unfetched() > 0) {
            self.service.changed_feeds.ring(self.partition);
        }
    }

    /// Marks a key that a turn has changed, in the same batch as the change itself. `origin` is the other cluster that
    /// has sent the change.
    #[inline]
    pub(super) fn mark_fed(
        &mut self,
        fed: Option<FedKey>,
        origin: Option<ClusterId>,
        writes: &mut Vec<Write>,
    ) {
        let Some(FedKey { key, group, is_indexed }) = fed else { return };
        if let Some(state) = &mut self.state {
            let feeds = &mut state.link_feeds;
            state.host.take_new_item(&key, |new_item| feeds.mark((&key, new_item), group, origin, writes));
        }
        if is_indexed {
            self.mark_for_index(key, writes);
        }
    }

    fn mark_for_index(&mut self, key: Vec<u8>, writes: &mut Vec<Write>) {
        let Some(feed) = &mut self.feed else { return };
        if feed.marks.dirty.unfetched() == 0 {
            self.service.changed_feeds.ring(self.partition);
        }
        if !feed.marks.mark(key, writes) {
            tracing::info!(
                service = V::SERVICE,
                partition = self.partition.0,
                "too many items have changed since an index has read them; it reads all of them again"
            );
            let key = record_key(V::SERVICE, self.partition);
            writes.push(Write { tree: feed.slot, key, value: None });
            self.feed = None;
        }
    }

    fn feed(&mut self, task: FeedTask) {
        match task {
            FeedTask::Resume(done) => {
                let state = self.feed.as_mut().map(|feed| {
                    feed.marks.dirty.begin_session();
                    feed.state()
                });
                let _ = done.send(state);
            }

            FeedTask::Begin(keys, done) => {
                if let Err(error) = self.begin_feed(keys, done) {
                    tracing::warn!(
                        service = V::SERVICE,
                        partition = self.partition.0,
                        %error,
                        "an index cannot follow a vnode"
                    );
                }
            }

            FeedTask::Changes(keys_max, done) => {
                let changes = self.feed.as_mut().zip(self.state.as_ref()).map(|(feed, state)| FeedChanges {
                    id: feed.record.id,
                    keys: feed.marks.dirty.fetch(keys_max),
                    items: state.host.snapshot(),
                    waiting: feed.marks.dirty.unfetched(),
                });
                self.once_seen_is_committed(move || {
                    let _ = done.send(changes);
                });
            }

            FeedTask::Taken(keys) => {
                let Some(feed) = &mut self.feed else { return };
                let writes = feed.marks.acknowledge(keys);
                if !writes.is_empty() {
                    self.service.node.storage.submit(writes, false, |_| {});
                }
            }

            FeedTask::OfLink(task) => self.feed_link(task),

            FeedTask::End => {
                let key = record_key(V::SERVICE, self.partition);
                if let Some(feed) = self.feed.take() {
                    let write = Write { tree: feed.slot, key, value: None };
                    self.service.node.storage.submit(vec![write], false, |_| {});
                }
            }
        }
    }

    fn feed_link(&mut self, task: LinkTask) {
        let node = &self.service.node;
        let Some(state) = &mut self.state else { return };
        match task {
            // The partition is about to get another holder, or other data. The sender asks again.
            LinkTask::Read(..) if self.held_back.is_some() => {}
            LinkTask::Read(wanted, new_bytes_max, done) => {
                state.host.committed(Sequence(self.committed.load(Ordering::Acquire)));
                let items = state.host.snapshot();
                let changes = state.link_feeds.read(node, wanted, V::IN_MEMORY, items, new_bytes_max);

                // If a hand-written vnode reports a change wrongly, that must not get into an archive.
                state.host.keep_new_items(!V::IS_HAND_WRITTEN && state.link_feeds.keep_new_items());
                self.once_seen_is_committed(move || drop(done.send(changes)));
            }
            LinkTask::Confirm(confirmation) => state.link_feeds.confirm(node, confirmation),
            LinkTask::End(feed, group) => {
                state.link_feeds.end(feed, group);
                state.host.keep_new_items(!V::IS_HAND_WRITTEN && state.link_feeds.keep_new_items());
            }
        }
    }

    fn begin_feed(
        &mut self,
        keys: KeyPartitions,
        done: oneshot::Sender<FeedState>,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let node = self.service.node.clone();
        let own = node.store.open(&ringwork_core::module::store::KeyspaceId::Node)?;
        let id = u64::from_be_bytes(node.randomness.bytes::<8>()?);
        let record = FeedRecord { id, generation: node.generation_of(self.partition), keys };

        // The marks of an earlier feed are not needed: all items are read anyway.
        let rows = mark_rows(&own, V::SERVICE, self.partition);
        let mut writes = rows.removal(&own)?;
        let marks = StoredMarks::new(rows, node.generations.next_life(), Vec::new());
        let feed = ChangeFeed { record, marks, slot: own.slot };

        let key = record_key(V::SERVICE, self.partition);
        writes.push(Write { tree: own.slot, key, value: Some(stored(&record)?.into()) });
        let state = feed.state();
        self.feed = Some(feed);
        node.storage.submit(writes, false, move |result| {
            if result.is_ok() {
                let _ = done.send(state);
            }
        });
        Ok(())
    }
}

impl<V: Vnode> Handler<Posted<FeedTask>> for VnodeActor<V> {
    type Result = ();

    fn handle(&mut self, posted: Posted<FeedTask>, _: &mut Self::Context) -> Self::Result {
        self.running().feed(posted.message);
    }
}
