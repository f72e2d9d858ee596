//! The nodes' part of a backup and of a restore, for any module. A backup reads the items of each replica in pages,
//! from the node that holds it. A restore merges items into all their replicas. The commands decide what is read when,
//! and keep the files.

#[doc(hidden)]
pub mod former;
pub mod rows;

pub use crate::context::modules::Page;

use crate::context::entity_hooks::SnapshotBackup;
use crate::context::losses;
use crate::context::modules::Reachable;
use crate::context::node_core::NodeCore;
use crate::partition::items::{decode_items, read_partition, standing};
use crate::partition::vnode::encode_item;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::losses::ranges_of;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::store::{Flow, KeyRange};
use ringwork_core::module::vnode::{Item, Vnode};
use ringwork_core::ring::{KeyHash, RingSize};
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{Wire, codec};
use ringwork_platform::spawner::spawn;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

/// The name under which nodes ask each other. No service can have it.
const NAME: &str = "\0backup";
/// The largest page that can be asked for. A single item may be larger.
pub const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Marks the rows of a restore. Released nodes send no keys, and ignore them.
const OF_A_BACKUP: &[u8] = b"b";
const READ_WITHIN: Duration = Duration::from_secs(10);
const MERGE_WITHIN: Duration = Duration::from_secs(40);
/// The replicas that one restore writes to at a time.
const MERGES_IN_FLIGHT_MAX: usize = 16;

#[derive(Serialize, Deserialize)]
struct Question {
    service: String,
    partition: Partition,
    task: Task,
}

#[derive(Serialize, Deserialize)]
enum Task {
    Read {
        from: Blob,
        size: PageSize,
    },
    /// Rows with the key [`OF_A_BACKUP`], or without keys if they are hints.
    Merge(Blob),
    /// Keep these items as a fallback does, and sync them.
    KeepHints(Blob),
}

/// How much a page has.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PageSize {
    /// The items that fit into so many bytes; perhaps none.
    AtMost(usize),
    /// The same, and the first item in any case.
    About(usize),
}

#[derive(Serialize, Deserialize)]
struct Reply(Result<Page, String>);

impl Wire for Question {}
impl Wire for Reply {}

/// Why a page was not read, or items were not restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The request can never succeed.
    #[error("{0}")]
    Wrong(String),
    /// A replica cannot be used now. A part of the items may have been restored.
    #[error("{0}")]
    Unavailable(String),
}

/// A module declares that it needs a snapshot by a name that begins with this character. No other module can have it.
pub const SNAPSHOT_MARK: char = '_';

/// The services of a node.
pub fn services(node: &NodeCore) -> Vec<&'static str> {
    let of_snapshots = node.entity_hooks().map(|hooks| hooks.backup.module());
    node.modules.all().into_iter().map(|(name, _)| name).chain(of_snapshots).collect()
}

/// Those of them whose vnodes keep their data in the store.
pub fn durable_services(node: &NodeCore) -> Vec<&'static str> {
    node.modules.all().into_iter().filter(|(_, it)| !it.is_in_memory()).map(|(name, _)| name).collect()
}

/// Such a module is read and restored as `NAME@ID`, with the id of a snapshot or of a backup.
fn with_snapshot(node: &NodeCore, name: &str) -> Option<(Arc<dyn SnapshotBackup>, String)> {
    let backup = node.entity_hooks()?.backup.clone();
    let id = name.strip_prefix(backup.module())?.strip_prefix('@')?;
    Some((backup, id.to_owned()))
}

fn service(node: &NodeCore, name: &str) -> Result<Arc<dyn Reachable>, String> {
    node.modules.named(name).ok_or_else(|| format!("node {} has no module {name:?}", node.name))
}

/// Reads the items of a replica from the key `from` on. The page has every write that this replica, or a fallback for
/// it, had acknowledged before.
pub async fn read(
    node: &NodeCore,
    service_name: &str,
    partition: Partition,
    (from, size): (&[u8], PageSize),
) -> Result<Page, BackupError> {
    if let Some((module, snapshot)) = with_snapshot(node, service_name) {
        let (PageSize::AtMost(bytes) | PageSize::About(bytes)) = size;
        let page = module.read(snapshot, partition.0, Bytes::copy_from_slice(from), bytes);
        return page.await.map_err(BackupError::Unavailable);
    }

    service(node, service_name).map_err(BackupError::Wrong)?;
    if !node.ring.load().size().contains(partition) {
        return Err(BackupError::Wrong(format!("the ring has no partition {}", partition.0)));
    }
    ask(node, service_name, partition, Task::Read { from: from.into(), size }, READ_WITHIN).await
}

/// Merges encoded items into all their replicas. Doing that twice does no harm.
pub async fn restore(node: &NodeCore, service_name: &str, items: Vec<Bytes>) -> Result<(), BackupError> {
    if let Some((module, backup)) = with_snapshot(node, service_name) {
        return module.restore(backup, items).await.map_err(BackupError::Unavailable);
    }

    let service = service(node, service_name).map_err(BackupError::Wrong)?;
    node.modules.links.note_restore(service_name);
    // A raise of the number of copies waits until this is dropped.
    let copies = node.record().copies();
    let by_replica = sort_by_replica(node, service, items, OF_A_BACKUP, copies.written, |_| true).await?;
    merge_rows(node, service_name, by_replica).await
}

/// Merges hints into the replicas whose holders run their module. It fails if an item has no such replica.
pub(crate) async fn deliver_elsewhere(
    node: &NodeCore,
    service_name: &str,
    items: Vec<Bytes>,
) -> Result<(), BackupError> {
    let service = service(node, service_name).map_err(BackupError::Wrong)?;
    let (view, name) = (node.ring.load_full(), service_name.to_owned());
    let is_wanted =
        move |partition| view.state().holder(partition).is_some_and(|at| view.can_be_asked(&name, at));

    let by_replica = sort_by_replica(node, service, items, &[], node.copies(), is_wanted).await?;
    merge_rows(node, service_name, by_replica).await
}

/// The rows for each wanted replica of these items.
async fn sort_by_replica(
    node: &NodeCore,
    service: Arc<dyn Reachable>,
    items: Vec<Bytes>,
    row_key: &'static [u8],
    copies: usize,
    is_wanted: impl Fn(Partition) -> bool + Send + 'static,
) -> Result<BTreeMap<Partition, Vec<u8>>, BackupError> {
    let size = node.ring.load().size();
    let sorted = node.spawner.on_pool_in_turn(move || {
        let mut by_replica: BTreeMap<Partition, Vec<u8>> = BTreeMap::new();
        for (first, item) in service.place_items(items, size).map_err(BackupError::Wrong)? {
            let replicas = (0..copies).map(|step| size.clockwise(first, step));
            let mut replicas = replicas.filter(|replica| is_wanted(*replica)).peekable();
            replicas
                .peek()
                .ok_or_else(|| BackupError::Unavailable("no replica of an item can take it".to_owned()))?;
            replicas.for_each(|replica| rows::put(by_replica.entry(replica).or_default(), row_key, &item));
        }
        Ok(by_replica)
    });
    sorted.await.map_err(|full| BackupError::Unavailable(full.to_string()))?
}

async fn merge_rows(
    node: &NodeCore,
    service: &str,
    rows: BTreeMap<Partition, Vec<u8>>,
) -> Result<(), BackupError> {
    let merge = |(partition, rows): (Partition, Vec<u8>)| {
        ask(node, service, partition, Task::Merge(rows.into()), MERGE_WITHIN)
    };
    stream::iter(rows).map(merge).buffer_unordered(MERGES_IN_FLIGHT_MAX).try_for_each(async |_| Ok(())).await
}

/// Has another member keep hints of a partition.
pub(crate) async fn give_hints(
    node: &NodeCore,
    to: NodeId,
    service: &str,
    partition: Partition,
    items: &[Bytes],
) -> Result<(), String> {
    if items.is_empty() {
        return Ok(());
    }
    let mut encoded = Vec::new();
    items.iter().for_each(|item| rows::put(&mut encoded, &[], item));

    let question = Question { service: service.to_owned(), partition, task: Task::KeepHints(encoded.into()) };
    let reply = node.ask_node(to, NAME, &question, MERGE_WITHIN).await.map_err(|error| error.to_string());
    reply.and_then(|Reply(page)| page).map(drop)
}

async fn ask(
    node: &NodeCore,
    service: &str,
    partition: Partition,
    task: Task,
    within: Duration,
) -> Result<Page, BackupError> {
    let holder = {
        let view = node.ring.load();
        let holder = view.state().holder(partition).unwrap_or(node.id);
        if !view.can_be_asked(service, holder) {
            return Err(BackupError::Unavailable(format!("node {} is down", view.name(holder))));
        }
        holder
    };
    let question = Question { service: service.to_owned(), partition, task };
    let reply = node.ask_node(holder, NAME, &question, within).await.map_err(|error| error.to_string());
    reply.and_then(|Reply(page)| page).map_err(BackupError::Unavailable)
}

/// Answers the questions of other nodes from now on.
pub fn answer(node: &Arc<NodeCore>) {
    let weak = Arc::downgrade(node);
    node.calls.answer(NAME, move |question, answer| {
        let Some(node) = weak.upgrade() else { return };
        node.spawner.clone().on_handoff(move || {
            spawn(async move {
                let Ok(question) = codec::decode(&question) else { return };
                let _ = codec::encode(&Reply(carry_out(node, question).await)).map(answer);
            });
        });
    });
}

async fn carry_out(node: Arc<NodeCore>, question: Question) -> Result<Page, String> {
    let service = service(&node, &question.service)?;
    let partition = question.partition;
    match question.task {
        Task::Read { from, size } => {
            let (PageSize::AtMost(bytes) | PageSize::About(bytes)) = size;
            let size = (bytes.min(PAGE_BYTES_MAX), matches!(size, PageSize::About(_)));
            let read = move || service.read_items(partition, &from, size);
            node.spawner.on_pool_in_turn(read).await.map_err(|full| full.to_string())?
        }
        Task::Merge(items) => {
            let ownership = node.ring.load().ownership(partition).ok_or("the ring has no such partition")?;
            let is_restore = rows::take(&mut items.0.clone()).is_some_and(|(key, _)| key == OF_A_BACKUP);
            let mut items = rows::values(items.0).ok_or("the items cannot be read")?;

            if is_restore {
                let replica = service.clone();
                let prepare = move || replica.with_later_changes(partition, items);
                items = node.spawner.on_pool_in_turn(prepare).await.map_err(|full| full.to_string())??;
            }
            service.merge_items(partition, ownership, items).await.map(|_| Page::default())
        }
        Task::KeepHints(items) => {
            let ownership = node.ring.load().ownership(partition).ok_or("the ring has no such partition")?;
            let items = rows::values(items.0).ok_or("the items cannot be read")?;
            service.merge_hints(partition, ownership, items).await?;
            node.storage.barrier(true).await.map(|_| Page::default()).map_err(|error| error.to_string())
        }
    }
}

/// See [`read`]. It reads from the disk.
pub(crate) fn read_here<V: Vnode>(
    node: &NodeCore,
    partition: Partition,
    from: &[u8],
    size: (usize, bool),
) -> Result<Page, String> {
    let (bytes_max, needs_first) = size;
    let before = standing::<V>(node, partition)?;
    let is_here =
        |range| ranges_of(node.ring.load().size(), partition, node.copies()).any(|own| own == range);
    if let Some(refusal) = losses::refusal(node, V::SERVICE, &is_here) {
        return Err(refusal.to_string());
    }

    let mut page = Page::default();
    read_partition(node, V::SERVICE, partition, |snapshot| {
        let read = catch_unwind(AssertUnwindSafe(|| fold::<V>(snapshot, from, bytes_max, needs_first)));
        page = read.unwrap_or_else(|_| Err("the module has panicked".to_owned())).map_err(|why| {
            format!("node {} cannot read partition {} of {}: {why}", node.name, partition.0, V::SERVICE)
        })?;
        Ok(())
    })?;

    let has_stayed = standing::<V>(node, partition)? == before;
    has_stayed.then_some(page).ok_or_else(|| format!("partition {} has moved", partition.0))
}

fn fold<V: Vnode>(
    snapshot: &Snapshot,
    from: &[u8],
    bytes_max: usize,
    needs_first: bool,
) -> Result<Page, String> {
    let start =
        if from.is_empty() { Bound::Unbounded } else { Bound::Included(Bytes::copy_from_slice(from)) };
    let mut rows = Vec::new();
    let mut next = None;
    let mut is_whole = true;
    let mut add = |item: V::Item| {
        let key = item.key();
        let is_forced = rows.is_empty() && needs_first;
        if !is_forced && rows.len() + item.bytes_about() >= bytes_max {
            next = Some(key.into());
            return Flow::Break(());
        }
        match encode_item(&item) {
            Some(encoded) => rows::put(&mut rows, &key, &encoded),
            None => is_whole = false,
        }
        Flow::Continue(())
    };
    V::fold(snapshot, &KeyRange { start, end: Bound::Unbounded }, &mut add)
        .map_err(|error| error.to_string())?;

    let is_whole = is_whole && snapshot.unreadable() == 0;
    is_whole.then(|| Page { rows: rows.into(), next }).ok_or_else(|| "an item is unreadable".to_owned())
}

/// Joins the items of a backup with the later changes of this replica that they would undo. It may read from the disk.
pub(crate) fn with_later_changes<V: Vnode>(
    node: &NodeCore,
    partition: Partition,
    mut items: Vec<Bytes>,
) -> Result<Vec<Bytes>, String> {
    if !V::Item::MAY_UNDO_LATER_CHANGES {
        return Ok(items);
    }
    let decoded = decode_items::<V>(&items)?;

    read_partition(node, V::SERVICE, partition, |snapshot| {
        for (saved, encoded) in decoded.into_iter().zip(&mut items) {
            let mut outliving = None;
            let mut compare = |current: V::Item| {
                outliving = current.outliving(&saved);
                Flow::Break(())
            };
            V::fold(snapshot, &KeyRange::only(&saved.key()), &mut compare)
                .map_err(|error| error.to_string())?;

            if let Some(current) = outliving {
                *encoded = encode_item(&saved.join(current)).ok_or("an item cannot be encoded")?;
            }
        }
        Ok(())
    })?;
    Ok(items)
}

/// Joins neighbouring copies of a key, and finds the partition in which the preference list of each item begins. A
/// vnode drops an expired tombstone, so one that arrived alone would not delete the value beside it.
pub(crate) fn place_items<V: Vnode>(
    items: Vec<Bytes>,
    size: RingSize,
) -> Result<Vec<(Partition, Bytes)>, String> {
    let mut placed = Vec::with_capacity(items.len());
    let keyed = decode_items::<V>(&items)?.into_iter().map(|item| (item.key(), item));

    let mut rest = keyed.zip(items).peekable();
    while let Some(((key, mut item), encoded)) = rest.next() {
        let mut encoded = Some(encoded);
        while let Some(((_, copy), _)) = rest.next_if(|((next, _), _)| *next == key) {
            item =
                catch_unwind(AssertUnwindSafe(|| item.join(copy))).map_err(|_| "the module has panicked")?;
            encoded = None;
        }

        let encoded = encoded.or_else(|| encode_item(&item)).ok_or("an item cannot be encoded")?;
        placed.push((size.partition_of(&KeyHash::of(V::SERVICE, item.routing_key())), encoded));
    }
    Ok(placed)
}

/// The partition in which the preference list of each item begins.
pub fn first_partitions<V: Vnode>(items: &[Bytes], size: RingSize) -> Result<Vec<Partition>, String> {
    let items = decode_items::<V>(items)?;
    Ok(items.iter().map(|item| size.partition_of(&KeyHash::of(V::SERVICE, item.routing_key()))).collect())
}
