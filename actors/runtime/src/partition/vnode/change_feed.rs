//! A change feed gives a reader on this node all items of a vnode, and then each item that changes: for a search
//! index, or another copy that is derived from the items. This module marks changed keys, in the same batch as the
//! changes themselves, until the reader has taken them for good. So a reader that stops, or a node that is killed,
//! misses nothing. It does not know what readers do with items.

use super::link_feed::LinkTask;
use super::{RunningVnode, VnodeActor};
use crate::context::node_core::NodeCore;
use crate::platform::post::Posted;
use actix::Handler;
use bytes::Bytes;
use ringwork_core::handoff::dirty::Change;
use ringwork_core::handoff::{DirtyKeys, Marked};
use ringwork_core::ids::{ClusterId, Generation, Partition};
use ringwork_core::module::keyspace::{Sequence, Snapshot};
use ringwork_core::module::page::KeyPartitions;
use ringwork_core::module::store::{Direction, KeyRange, OpenTree, StoreError, TreeSlot, Write, read_stored};
use ringwork_core::module::vnode::{Item, Vnode};
use ringwork_core::ring::KeyHash;
use ringwork_core::wire::{Wire, stored};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;

/// Upper limit for the changes that one run of a vnode counts, as for transfers.
const CHANGES_PER_LIFE: u64 = 1 << 40;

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
    dirty: DirtyKeys,
    slot: TreeSlot,
    service: &'static str,
    partition: Partition,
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

fn dirty_prefix(service: &str, partition: Partition) -> String {
    format!("fed.{:05}.{service}.", partition.0)
}

/// The keys whose marks are stored under a prefix.
pub(super) fn marked(own: &OpenTree, prefix: &str) -> Result<Vec<Vec<u8>>, StoreError> {
    let mut keys = Vec::new();
    own.tree.scan(&KeyRange::prefix(prefix.as_bytes()), Direction::Ascending, &mut |key, _| {
        keys.push(key.get(prefix.len()..).unwrap_or_default().to_vec());
        ControlFlow::Continue(())
    })?;
    Ok(keys)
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
        let first = node.generations.next_life().wrapping_mul(CHANGES_PER_LIFE);
        let dirty = DirtyKeys::found_after(first, marked(own, &dirty_prefix(service, partition))?);
        Ok(Some(Self { record, dirty, slot: own.slot, service, partition }))
    }

    fn write(&self, key: &[u8], marked: bool) -> Write {
        let key = [dirty_prefix(self.service, self.partition).as_bytes(), key].concat();
        Write { tree: self.slot, key: key.into(), value: marked.then(Bytes::new) }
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
        if self.feed.as_ref().is_some_and(|feed| feed.dirty.unfetched() > 0) {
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
            state.link_feeds.mark(&key, group, origin, writes);
        }
        if is_indexed {
            self.mark_for_index(key, writes);
        }
    }

    fn mark_for_index(&mut self, key: Vec<u8>, writes: &mut Vec<Write>) {
        let Some(feed) = &mut self.feed else { return };
        if feed.dirty.unfetched() == 0 {
            self.service.changed_feeds.ring(self.partition);
        }
        match feed.dirty.mark(key.clone()) {
            Marked::New => writes.push(feed.write(&key, true)),
            Marked::Again => {}
            Marked::TooMany => {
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
    }

    fn feed(&mut self, task: FeedTask) {
        match task {
            FeedTask::Resume(done) => {
                let state = self.feed.as_mut().map(|feed| {
                    feed.dirty.begin_session();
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
                    keys: feed.dirty.fetch(keys_max),
                    items: state.host.snapshot(),
                    waiting: feed.dirty.unfetched(),
                });
                self.once_seen_is_committed(move || {
                    let _ = done.send(changes);
                });
            }

            FeedTask::Taken(keys) => {
                let Some(feed) = &mut self.feed else { return };
                let clean: Vec<Vec<u8>> = keys
                    .into_iter()
                    .filter(|(key, change)| feed.dirty.acknowledged(key, *change))
                    .map(|(key, _)| key)
                    .collect();
                let writes: Vec<Write> = clean.iter().map(|key| feed.write(key, false)).collect();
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
            LinkTask::Read(wanted, done) => {
                state.host.committed(Sequence(self.committed.load(Ordering::Acquire)));
                let changes = state.link_feeds.read(node, wanted, V::IN_MEMORY, state.host.snapshot());
                self.once_seen_is_committed(move || drop(done.send(changes)));
            }
            LinkTask::Confirm(confirmation) => state.link_feeds.confirm(node, confirmation),
            LinkTask::End(feed, group) => state.link_feeds.end(feed, group),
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
        let first = node.generations.next_life().wrapping_mul(CHANGES_PER_LIFE);
        let dirty = DirtyKeys::found_after(first, Vec::new());
        let feed =
            ChangeFeed { record, dirty, slot: own.slot, service: V::SERVICE, partition: self.partition };
        // Dirty keys of an earlier feed: all items are read anyway.
        let old = marked(&own, &dirty_prefix(V::SERVICE, self.partition))?;
        let mut writes: Vec<Write> = old.iter().map(|key| feed.write(key, false)).collect();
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
