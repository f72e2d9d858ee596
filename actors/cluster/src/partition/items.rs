//! Items of one service that move between nodes: reads them from a snapshot, and merges them into a serving vnode or
//! into a generation that is not served. This module decides how items are encoded, and what happens if one cannot be
//! read.

use crate::context::node_core::NodeCore;
use crate::partition::messages::{Asked, ReplyTo, Request, Sink, Task, VnodeAnswer};
use crate::partition::service_core::ServiceCore;
use crate::partition::vnode::{encode_item, fold_of};
use bytes::Bytes;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::{ClusterId, Generation, Partition};
use ringwork_core::internal::capacity::Fullness;
use ringwork_core::internal::versioned;
use ringwork_core::module::keyspace::{Keyspace, KeyspaceHost, Sequence, Snapshot};
use ringwork_core::module::store::{Flow, KeyRange};
use ringwork_core::module::vnode::{Item, Vnode};
use ringwork_core::ring::{KeyHash, RingSize};
use ringwork_core::routing::preflist::{Judgement, Role};
use ringwork_core::routing::quorum::Refusal;
use ringwork_platform::locks::locked;
use ringwork_platform::post::Later;
use ringwork_store::generations::Generations;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;

/// Items that a serving vnode merges at a time, between two requests from clients. This takes some tenths of a
/// millisecond.
const MERGED_AT_A_TIME: usize = 64;
/// How long a vnode may take to merge them, even under load.
const MERGE_WITHIN: Duration = Duration::from_secs(30);
/// The pause before an overloaded vnode is asked again.
const OVERLOADED_PAUSE: Duration = Duration::from_millis(20);

/// Selects items of a fold: those whose preference list begins in one of these partitions.
#[derive(Clone, Debug)]
pub(crate) struct Filter {
    /// The size of the ring.
    pub(crate) size: RingSize,
    /// The first partitions of the preference lists.
    pub(crate) first: Vec<Partition>,
}

/// The result of reading a part of a fold.
#[derive(Debug, Default)]
pub struct Scanned {
    /// The items, encoded.
    pub(crate) items: Vec<Bytes>,
    /// The key of the last item that was read; `None` at the end of the fold.
    pub(crate) last: Option<Vec<u8>>,
    /// Number of items that could not be read or encoded.
    pub(crate) unreadable: u64,
}

/// The part of a fold to read.
#[derive(Clone, Debug)]
pub struct ScanRange {
    /// Begin after this key; `None`: begin at the start.
    pub(crate) after: Option<Vec<u8>>,
    /// Maximum number of items.
    pub(crate) items_max: usize,
    /// Maximum number of bytes. A single item may be larger.
    pub bytes_max: usize,
    /// Only items that pass this filter.
    pub(crate) filter: Option<Filter>,
    /// See [`Vnode::OWNER_ROWS`].
    pub(crate) with_owner_rows: bool,
}

/// The result of merging items.
pub(crate) type MergedItems = Result<(), String>;

/// A generation that is being filled and is not served.
pub trait Collecting: Send {
    /// Merges items, on the worker pool. When this ends, the writes have been submitted to the store.
    fn merge(&self, items: Vec<Bytes>) -> Later<MergedItems>;
}

/// Merges items into the vnode that serves the partition.
pub(crate) async fn merge<V: Vnode>(
    service: Arc<ServiceCore<V>>,
    partition: Partition,
    ownership: Ownership,
    items: Vec<Bytes>,
) -> MergedItems {
    let asked = Asked { role: Role::Primary, possession: ownership, complete_only: false };
    merge_as(service, partition, asked, items, None).await
}

/// The same in any role. `origin` is the other cluster that has sent the items.
pub(crate) async fn merge_as<V: Vnode>(
    service: Arc<ServiceCore<V>>,
    partition: Partition,
    asked: Asked,
    items: Vec<Bytes>,
    origin: Option<ClusterId>,
) -> MergedItems {
    let is_full = asked.role == Role::Primary && service.node.disk_fullness() >= Fullness::Full;
    let items = if is_full { without_known::<V>(&service.node, partition, items).await? } else { items };

    let deadline = service.node.clock.moment() + MERGE_WITHIN;
    for encoded in items.chunks(MERGED_AT_A_TIME) {
        loop {
            // A vnode rarely refuses them, so decoding them again then is cheaper than keeping a copy.
            let some = decode_items::<V>(encoded)?;
            let (sink, answer) = Answer::pair(origin);
            let reply = ReplyTo::new(sink, 0);
            let task = Task::MergeMany(some);
            service.post(partition, Request { asked, task, reply, deadline, sync: false });

            match answer.await {
                Ok(VnodeAnswer::Merged { .. }) => break,
                Ok(VnodeAnswer::Refused(Refusal::Overloaded)) if service.node.clock.moment() < deadline => {
                    tokio::time::sleep(OVERLOADED_PAUSE).await;
                }
                Ok(VnodeAnswer::Refused(refusal)) => return Err(refusal.to_string()),
                Ok(VnodeAnswer::Moved(_)) => {
                    return Err("the partition is held elsewhere now".to_owned());
                }
                Ok(VnodeAnswer::Failed(why)) => return Err(why),
                Ok(_) | Err(_) => {
                    return Err("the vnode did not answer".to_owned());
                }
            }
        }
    }
    Ok(())
}

/// Opens a generation that is not served, in order to merge items into it.
pub(crate) async fn collect<V: Vnode>(
    service: Arc<ServiceCore<V>>,
    partition: Partition,
    generation: Generation,
) -> Result<Box<dyn Collecting>, String> {
    let node = service.node.clone();
    // Writes that an earlier session has submitted must be in the store before it is read.
    node.storage.barrier(false).await.map_err(|error| error.to_string())?;
    let for_pool = service.clone();
    let opened = node.spawner.on_pool_in_turn(move || open::<V>(&for_pool, partition, generation)).await;
    let opened = opened.map_err(|_| "the worker pool is full".to_owned())??;
    let open = Arc::new(Mutex::new(opened));
    let collecting: Box<dyn Collecting> = Box::new(GenerationCollector { service, open });
    Ok(collecting)
}

/// Reads a part of a fold, on the worker pool.
pub(crate) async fn scan<V: Vnode>(
    service: Arc<ServiceCore<V>>,
    snapshot: Arc<Snapshot>,
    range: ScanRange,
) -> Result<Scanned, String> {
    let scanned = service.node.spawner.on_pool_in_turn(move || fold::<V>(&snapshot, &range)).await;
    scanned.map_err(|_| "the worker pool is full".to_owned())?
}

/// What has to be the same before and after a page is read. An error unless this node has all data of the replica.
pub(crate) fn standing<V: Vnode>(
    node: &NodeCore,
    partition: Partition,
) -> Result<(Ownership, Generation), String> {
    let view = node.ring.load();
    let is_complete = |ownership: &Ownership| {
        view.judge(V::SERVICE, partition, Role::Primary, *ownership) == Judgement::Serve { complete: true }
            && view.completeness_epoch() == node.completeness.epoch.load(Ordering::SeqCst)
            && !node.completeness.leaving.load(Ordering::SeqCst)
            && (!V::IN_MEMORY || node.refills.is_done(V::SERVICE, view.state(), partition))
            && node.generations.sealed(partition).is_empty()
    };
    let ownership = view.ownership(partition).filter(is_complete);
    let lacking = || format!("node {} does not have all data of partition {} now", node.name, partition.0);
    Ok((ownership.ok_or_else(lacking)?, node.generation_of(partition)))
}

/// Leaves out the items that would change nothing. A full disk has room for those, and their sender may be waiting to
/// delete its copy.
async fn without_known<V: Vnode>(
    node: &Arc<NodeCore>,
    partition: Partition,
    mut items: Vec<Bytes>,
) -> Result<Vec<Bytes>, String> {
    let reader = node.clone();
    let filter = move || {
        read_partition(&reader, V::SERVICE, partition, |snapshot| {
            let is_known = |item: &V::Item| {
                let mut is_known = false;
                let mut compare = |stored: V::Item| {
                    is_known |= stored.key() == item.key() && stored.clone().join(item.clone()) == stored;
                    Flow::Break(())
                };
                let range = KeyRange::only(&item.key());
                catch_unwind(AssertUnwindSafe(|| V::fold(snapshot, &range, &mut compare).is_ok()))
                    .unwrap_or(false)
                    && is_known
            };
            let mut decoded = decode_items::<V>(&items)?.into_iter();
            items.retain(|_| !decoded.next().is_some_and(|item| is_known(&item)));
            Ok(())
        })
        .map(|()| items)
    };
    node.spawner.on_pool_in_turn(filter).await.map_err(|full| full.to_string())?
}

/// Reads the committed data of a partition, if it has any.
pub fn read_partition(
    node: &NodeCore,
    service: &str,
    partition: Partition,
    read: impl FnOnce(&Snapshot) -> Result<(), String>,
) -> Result<(), String> {
    let _stays = node.generations.reading();
    let opened = node.generations.open(service, partition, node.generation_of(partition));
    opened.map_err(|error| error.to_string())?.map_or(Ok(()), |opened| read(&Snapshot::of(&opened.tree)))
}

/// Receives one reply of a vnode.
struct Answer<V: Vnode> {
    sender: Mutex<Option<oneshot::Sender<VnodeAnswer<V>>>>,
    origin: Option<ClusterId>,
}

impl<V: Vnode> Answer<V> {
    fn pair(origin: Option<ClusterId>) -> (Arc<dyn Sink<V>>, oneshot::Receiver<VnodeAnswer<V>>) {
        let (sender, receiver) = oneshot::channel();
        (Arc::new(Self { sender: Mutex::new(Some(sender)), origin }), receiver)
    }
}

impl<V: Vnode> Sink<V> for Answer<V> {
    fn answer(&self, _: usize, answer: VnodeAnswer<V>) {
        if let Some(sender) = locked(&self.sender).take() {
            let _ = sender.send(answer);
        }
    }

    fn origin(&self) -> Option<ClusterId> {
        self.origin
    }
}

/// Decodes items from another node. None may be skipped, because the sender deletes what it has handed over.
pub(crate) fn decode_items<V: Vnode>(items: &[Bytes]) -> Result<Vec<V::Item>, String> {
    let decode = |bytes: &Bytes| {
        versioned::decode(bytes)
            .map_err(|why| format!("some items cannot be read as items of {}: {why}", V::SERVICE))
    };
    items.iter().map(decode).collect()
}

fn fold<V: Vnode>(snapshot: &Snapshot, range: &ScanRange) -> Result<Scanned, String> {
    let keys = KeyRange {
        start: match &range.after {
            Some(after) => Bound::Excluded(Bytes::copy_from_slice(after)),
            None => Bound::Unbounded,
        },
        end: Bound::Unbounded,
    };

    let mut scanned = Scanned::default();
    let mut bytes = 0;
    let mut more = false;
    let skipped_before = snapshot.unreadable();
    let mut skipped_through = None;
    let folded = catch_unwind(AssertUnwindSafe(|| {
        fold_of::<V>(range.with_owner_rows)(snapshot, &keys, &mut |item| {
            if scanned.items.len() >= range.items_max || bytes >= range.bytes_max {
                more = true;
                return Flow::Break(());
            }

            let meant = range.filter.as_ref().is_none_or(|filter| {
                let hash = KeyHash::of(V::SERVICE, item.routing_key());
                filter.first.contains(&filter.size.partition_of(&hash))
            });
            if meant {
                match encode_item(&item) {
                    Some(encoded) => {
                        if bytes + encoded.len() > range.bytes_max && !scanned.items.is_empty() {
                            more = true;
                            return Flow::Break(());
                        }
                        bytes += encoded.len();
                        scanned.items.push(encoded);
                        skipped_through = Some(snapshot.unreadable());
                    }
                    None => scanned.unreadable += 1,
                }
            }

            scanned.last = Some(item.key());
            Flow::Continue(())
        })
    }));

    // Unreadable rows behind the last item of a page are counted by the next page.
    let skipped_through = skipped_through.filter(|_| more).unwrap_or_else(|| snapshot.unreadable());
    let skipped = skipped_through.saturating_sub(skipped_before);
    if skipped > 0 {
        tracing::warn!(service = V::SERVICE, rows = skipped, "skipped unreadable rows during a transfer");
        scanned.unreadable += skipped;
    }

    match folded {
        Ok(Ok(())) => {
            if !more {
                scanned.last = None;
            }
            Ok(scanned)
        }
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("the module {} panicked while it was read", V::SERVICE)),
    }
}

struct OpenGeneration<V: Vnode> {
    vnode: V,
    host: KeyspaceHost,
    committed: Arc<std::sync::atomic::AtomicU64>,
}

fn open<V: Vnode>(
    service: &ServiceCore<V>,
    partition: Partition,
    generation: Generation,
) -> Result<OpenGeneration<V>, String> {
    let keyspace = ringwork_core::module::store::KeyspaceId::Vnode {
        service: V::SERVICE.to_owned(),
        partition,
        generation,
    };
    let opened = service.node.store.open(&keyspace).map_err(|error| error.to_string())?;
    let (handle, host) = Keyspace::new(opened);
    let vnode = V::init(partition, &service.config, handle).map_err(|error| error.to_string())?;
    Ok(OpenGeneration { vnode, host, committed: Arc::default() })
}

struct GenerationCollector<V: Vnode> {
    service: Arc<ServiceCore<V>>,
    open: Arc<Mutex<OpenGeneration<V>>>,
}

impl<V: Vnode> Collecting for GenerationCollector<V> {
    fn merge(&self, items: Vec<Bytes>) -> Later<MergedItems> {
        let service = self.service.clone();
        let open = self.open.clone();
        let spawner = service.node.spawner.clone();
        Box::pin(async move {
            let merged = spawner
                .on_pool_in_turn(move || {
                    let items = decode_items::<V>(&items)?;
                    let mut open = locked(&open);
                    let committed = open.committed.load(Ordering::Acquire);
                    open.host.committed(Sequence(committed));

                    let merge = AssertUnwindSafe(|| {
                        open.vnode.note_time(service.node.clock.wall_ms());
                        items.into_iter().try_for_each(|item| open.vnode.merge(item).map(drop))
                    });
                    match catch_unwind(merge) {
                        Ok(Ok(())) => {}
                        Ok(Err(error)) => return Err(error.to_string()),
                        Err(_) => return Err(format!("the module {} panicked in a merge", V::SERVICE)),
                    }

                    let sealed = open.host.seal();
                    let committed_through = open.committed.clone();
                    let written = sealed.sequence.0;
                    service.node.storage.submit(sealed.writes, false, move |result| {
                        if result.is_ok() && written > 0 {
                            committed_through.store(written, Ordering::Release);
                        }
                    });
                    Ok(())
                })
                .await;
            merged.map_err(|_| "the worker pool is full, or a merge panicked".to_owned())?
        })
    }
}

/// A snapshot of one service's part of a generation that is no longer written to; `None` if it has no such part.
pub(crate) fn sealed_snapshot(
    generations: &Generations,
    service: &str,
    partition: Partition,
    generation: Generation,
) -> Result<Option<Arc<Snapshot>>, String> {
    let opened = generations.open(service, partition, generation).map_err(|error| error.to_string())?;
    Ok(opened.map(|opened| Arc::new(Snapshot::of(&opened.tree))))
}
