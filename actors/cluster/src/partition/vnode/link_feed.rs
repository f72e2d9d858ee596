//! The change feeds of a vnode for links and for the archive. Each follows one *group*: the keys that hash to one
//! partition. It keeps a key marked until the target has confirmed its latest change. A feed with too many marks ends,
//! and the next one compares everything. So an outage takes bounded space.
//!
//! The feed of a group's first replica is stored in the node's keyspace. A replica that stands in for it keeps its feed
//! in memory.

pub use super::link_marks::NewItems;

use super::link_marks::Marks;
use crate::context::links::MarkCount;
use crate::context::node_core::NodeCore;
use bytes::Bytes;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::handoff::GenerationId;
use ringwork_core::handoff::dirty::Change;
use ringwork_core::ids::{ClusterId, Generation, Partition};
use ringwork_core::knobs;
use ringwork_core::limits::DIRTY_KEYS_MAX;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::store::{
    Direction, Flow, KeyRange, OpenTree, StoreError, TreeSlot, Write, read_stored,
};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::replication::comparison::Comparison;
use ringwork_core::replication::directory::FeedId;
use ringwork_core::wire::{Wire, stored};
use ringwork_store::changed_keys::MarkRows;
use serde::{Deserialize, Serialize};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::oneshot;

const PREFIX: &str = "link.";
/// The marks of one link and module on a node. Its partitions have equal shares.
const MARKS_OF_A_NODE_MAX: usize = 1 << 19;

/// A feed that begins now ends when it has more marks than this.
pub fn marks_max(node: &NodeCore) -> usize {
    let share = MARKS_OF_A_NODE_MAX / node.ring.load().state().held_by(node.id).count().max(1);
    knobs::bound("marks of a feed of a link", share.min(DIRTY_KEYS_MAX))
}

/// The feed that a sender reads. If any of this differs from the vnode's feed, a new one begins.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedName {
    /// Identifies the link and the module.
    pub id: FeedId,
    /// The feed follows the keys that hash to this partition.
    pub group: Partition,
    /// Changes from this cluster are not marked.
    pub target: Option<ClusterId>,
    /// That of the vnode's partition.
    pub ownership: Ownership,
}

/// All marked keys, and the items as they are now.
pub struct LinkChanges {
    /// The run of the feed. A confirmation has to name it.
    pub run: MarkCount,
    /// The data generation that the items are from.
    pub generation: Generation,
    /// How far the comparison with the target has got.
    pub comparison: Comparison,
    /// In ascending order.
    pub keys: Vec<(Vec<u8>, Change)>,
    /// The items of the vnode at the moment when the keys were read.
    pub items: Snapshot,
    /// Some of them, already encoded.
    pub new_items: NewItems,
}

/// What the target has for good. It counts only for the run of the feed from which it was read.
pub struct Confirmation {
    /// The run of the feed from which the keys were read.
    pub run: MarkCount,
    /// Each key with the change that was sent. A key that has changed again stays marked.
    pub keys: Vec<(Vec<u8>, Change)>,
    /// The new state of the comparison, if a page of it was sent.
    pub comparison: Option<Comparison>,
    /// The keys that the target has not taken. They are marked before the comparison moves past them.
    pub refused: Vec<Vec<u8>>,
}

/// Tasks from a sender.
pub enum LinkTask {
    /// Return the changes of a feed. If there is no such feed, begin it. Keep up to so many bytes of [`NewItems`]
    /// for the next time.
    Read(FeedName, usize, oneshot::Sender<Result<LinkChanges, StoreError>>),
    /// Remove the marks of what the target has, and store the progress of the comparison.
    Confirm(Confirmation),
    /// Stop marking. The caller removes the rows of a stored feed.
    End(FeedId, Partition),
}

#[derive(Serialize, Deserialize)]
struct FeedRecord {
    name: FeedName,
    generation: Option<GenerationId>,
    comparison: Comparison,
}

impl Wire for FeedRecord {}

/// The rows of a feed: its record under `link.SERVICE.PARTITION.ID`, and each mark under that, a dot and its key.
pub struct FeedRows {
    /// Identifies the link and the module.
    pub id: FeedId,
    /// The partition whose vnode has the feed.
    pub partition: Partition,
    slot: TreeSlot,
    record_key: String,
    marks: MarkRows,
}

impl FeedRows {
    fn new(own: &OpenTree, service: &str, partition: Partition, id: FeedId) -> Self {
        let record_key = format!("{PREFIX}{service}.{partition}.{id:016x}");
        let marks = MarkRows::new(own, format!("{record_key}."));
        Self { id, partition, slot: own.slot, record_key, marks }
    }

    /// The feeds of a service that have rows, of one partition or of all.
    pub fn all(own: &OpenTree, service: &str, only: Option<Partition>) -> Result<Vec<Self>, StoreError> {
        let partition = only.map(|partition| format!("{partition}.")).unwrap_or_default();
        let mut range = KeyRange::prefix(format!("{PREFIX}{service}.{partition}").as_bytes());
        let parse = |key: &[u8]| {
            let mut parts = key.split(|byte| *byte == b'.').skip(2).map(str::from_utf8);
            let partition = Partition(parts.next()?.ok()?.parse().ok()?);
            Some(Self::new(own, service, partition, FeedId::from_str_radix(parts.next()?.ok()?, 16).ok()?))
        };

        let mut all = Vec::new();
        loop {
            let mut first = None;
            own.tree.scan(&range, Direction::Ascending, &mut |key, _| {
                first = Some(parse(key).filter(|rows| key.starts_with(rows.record_key.as_bytes())));
                Flow::Break(())
            })?;
            let Some(rows) = first else { return Ok(all) };
            let rows =
                rows.ok_or_else(|| StoreError::Damaged("a row of a link has a wrong key".to_owned()))?;

            // The slash sorts after the dot, so this skips the marks.
            range.start = Bound::Included(format!("{}/", rows.record_key).into());
            all.push(rows);
        }
    }

    /// Without a record, the next feed compares everything.
    fn record(&self, record: Option<&FeedRecord>) -> Write {
        let value = record.and_then(|record| stored(record).ok()).map(Bytes::from);
        Write { tree: self.slot, key: self.record_key.clone().into(), value }
    }

    /// The writes that remove all rows.
    pub fn removal(&self, own: &OpenTree) -> Result<Vec<Write>, StoreError> {
        Ok(self.marks.removal(own)?.into_iter().chain([self.record(None)]).collect())
    }
}

struct LinkFeed {
    record: FeedRecord,
    rows: Option<FeedRows>,
    dirty: Marks,
    count: Arc<AtomicUsize>,
    marks_max: usize,
}

impl LinkFeed {
    fn new(node: &NodeCore, record: FeedRecord, rows: Option<FeedRows>, dirty: Marks) -> Self {
        let count = Arc::new(AtomicUsize::new(dirty.len()));
        node.modules.links.show_marks(record.name.id, record.name.group, Arc::downgrade(&count));

        Self { record, rows, dirty, count, marks_max: marks_max(node) }
    }

    /// Returns whether the feed goes on.
    fn mark(&mut self, key: &[u8], new_item: Option<&[u8]>, writes: &mut Vec<Write>) -> bool {
        let is_new = self.dirty.mark(key, new_item);
        if self.dirty.len() > self.marks_max {
            tracing::info!(
                partition = self.record.name.group.0,
                "a link or the archive is far behind; it will read all items again"
            );
            writes.extend(self.rows.iter().map(|rows| rows.record(None)));
            return false;
        }

        if is_new {
            writes.extend(self.rows.iter().map(|rows| rows.marks.write(key, true)));
            self.count.store(self.dirty.len(), Ordering::Release);
        }
        true
    }
}

/// The feeds of one run of a vnode.
pub(crate) struct LinkFeeds {
    feeds: Vec<LinkFeed>,
    service: &'static str,
    partition: Partition,
    generation: Option<GenerationId>,
    own: OpenTree,
}

impl LinkFeeds {
    /// The feeds that an earlier run with the same data has left.
    pub(crate) fn found(
        node: &NodeCore,
        service: &'static str,
        partition: Partition,
        generation: Option<GenerationId>,
        own: OpenTree,
    ) -> Result<Self, StoreError> {
        let mut feeds = Vec::new();
        for rows in FeedRows::all(&own, service, Some(partition))? {
            let Some(value) = own.tree.get(rows.record_key.as_bytes())? else { continue };
            let record = read_stored::<FeedRecord>("the record of a link's feed", &value)?;
            let mut dirty = Marks::default();
            rows.marks.keys(&own)?.iter().for_each(|key| _ = dirty.mark(key, None));

            match record.filter(|record| record.generation == generation) {
                Some(record) => feeds.push(LinkFeed::new(node, record, Some(rows), dirty)),
                None => node.storage.submit(vec![rows.record(None)], false, |_| {}),
            }
        }
        Ok(Self { feeds, service, partition, generation, own })
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.feeds.is_empty()
    }

    pub(super) fn follow(&self, group: Partition) -> bool {
        self.feeds.iter().any(|feed| feed.record.name.group == group)
    }

    pub(super) fn keep_new_items(&self) -> bool {
        self.feeds.iter().any(|feed| feed.dirty.keeps_new_items())
    }

    pub(super) fn mark(
        &mut self,
        (key, new_item): (&[u8], Option<&[u8]>),
        group: Partition,
        origin: Option<ClusterId>,
        writes: &mut Vec<Write>,
    ) {
        self.feeds.retain_mut(|feed| {
            let name = &feed.record.name;
            let is_news = name.group == group && (origin.is_none() || origin != name.target);
            !is_news || feed.mark(key, new_item, writes)
        });
    }

    pub(super) fn read(
        &mut self,
        node: &NodeCore,
        name: FeedName,
        is_in_memory: bool,
        items: Snapshot,
        new_bytes_max: usize,
    ) -> Result<LinkChanges, StoreError> {
        let index = match self.feeds.iter().position(|feed| feed.record.name == name) {
            Some(index) => index,
            None => self.begin(node, name, is_in_memory)?,
        };

        let feed = &mut self.feeds[index];
        Ok(LinkChanges {
            run: Arc::downgrade(&feed.count),
            generation: self.generation.map(|live| live.number).unwrap_or_default(),
            comparison: feed.record.comparison.clone(),
            keys: feed.dirty.sorted(),
            items,
            new_items: feed.dirty.take_new_items(new_bytes_max),
        })
    }

    /// Returns the index of the new feed.
    fn begin(&mut self, node: &NodeCore, name: FeedName, is_in_memory: bool) -> Result<usize, StoreError> {
        let is_stored = name.group == self.partition && !is_in_memory;
        let rows = is_stored.then(|| FeedRows::new(&self.own, self.service, self.partition, name.id));
        if let Some(rows) = &rows {
            // The new record is stored with the first page that the target confirms.
            node.storage.submit(rows.removal(&self.own)?, false, |_| {});
        }

        self.end(name.id, name.group);
        let record = FeedRecord { name, generation: self.generation, comparison: Comparison::first() };
        self.feeds.push(LinkFeed::new(node, record, rows, Marks::default()));
        Ok(self.feeds.len() - 1)
    }

    pub(super) fn confirm(&mut self, node: &NodeCore, confirmation: Confirmation) {
        let Confirmation { run, mut keys, comparison, refused } = confirmation;
        let Some(index) = self.feeds.iter().position(|feed| Arc::as_ptr(&feed.count) == run.as_ptr()) else {
            return;
        };
        let feed = &mut self.feeds[index];
        if planted(Mutant::UnmarkChangedKey) {
            let mut later = feed.dirty.sorted();
            later.retain(|(changed, _)| keys.iter().any(|(key, _)| key == changed));
            keys.extend(later);
        }

        let mut writes = Vec::with_capacity(keys.len());
        for (key, change) in keys {
            if feed.dirty.unmark(&key, change) {
                writes.extend(feed.rows.iter().map(|rows| rows.marks.write(&key, false)));
            }
        }
        feed.count.store(feed.dirty.len(), Ordering::Release);
        feed.dirty.shrink();

        if !refused.iter().all(|key| feed.mark(key, None, &mut writes)) {
            self.feeds.remove(index);
        } else if let Some(comparison) = comparison {
            feed.record.comparison = comparison;
            writes.extend(feed.rows.iter().map(|rows| rows.record(Some(&feed.record))));
        }
        if !writes.is_empty() {
            node.storage.submit(writes, false, |_| {});
        }
    }

    pub(super) fn end(&mut self, id: FeedId, group: Partition) {
        self.feeds.retain(|feed| (feed.record.name.id, feed.record.name.group) != (id, group));
    }
}
