//! A service without its type parameter, for links to other clusters. So their code is compiled once, not for each
//! module. This module decides nothing.

use crate::partition::hosted::Hosting;
use crate::partition::items::{self, MergedItems, decode_items, standing};
use crate::partition::messages::Asked;
use crate::partition::vnode::FeedTask;
use crate::partition::vnode::link_feed::LinkTask;
use bytes::Bytes;
use ringwork_core::ids::{ClusterId, Partition};
use ringwork_core::internal::versioned;
use ringwork_core::module::fingerprint::Fingerprints;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::store::{Flow, KeyRange};
use ringwork_core::module::vnode::{Item, Vnode};
use ringwork_platform::post::Later;
use ringwork_platform::time::Moment;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;

/// What does not change about a module.
#[derive(Clone, Copy)]
pub struct ModuleFacts {
    /// The name of the service, which is the same in both clusters.
    pub name: &'static str,
    /// The version of the encoding of its items.
    pub item_version: u16,
    /// `None` if for ever.
    pub deletions_kept_ms: Option<u64>,
    /// Whether it stores timers, messages and effects among its items.
    pub has_jobs: bool,
    /// Whether its items are only in memory, and are lost when the node stops.
    pub is_in_memory: bool,
}

/// An [`Item`] of any module.
pub trait AnyItem {
    /// The key under which the item is stored.
    fn key(&self) -> Vec<u8>;
    /// The bytes whose hash decides the item's partition.
    fn routing_key(&self) -> &[u8];
    /// An estimate of its size, for the limits of pages.
    fn bytes_about(&self) -> usize;
    /// Whether it only records that something was deleted.
    fn is_deletion(&self) -> bool;
    /// Whether it is a job that is not done.
    fn is_open_job(&self) -> bool;
    /// Replaces the content of `out` by the item, as it is encoded in transfers.
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), String>;
    /// A hash of its state, by which two clusters compare it. `scratch` is a buffer to reuse.
    fn fingerprint(&self, prints: &Fingerprints, scratch: &mut Vec<u8>) -> Result<[u8; 8], String>;
}

struct Erased<V: Vnode>(V::Item);

impl<V: Vnode> AnyItem for Erased<V> {
    fn key(&self) -> Vec<u8> {
        self.0.key()
    }

    fn routing_key(&self) -> &[u8] {
        self.0.routing_key()
    }

    fn bytes_about(&self) -> usize {
        self.0.bytes_about()
    }

    fn is_deletion(&self) -> bool {
        self.0.is_deletion()
    }

    fn is_open_job(&self) -> bool {
        V::OUTBOX.and_then(|outbox| outbox.job_in_item(&self.0)).is_some_and(|job| job.action().is_some())
    }

    fn encode(&self, out: &mut Vec<u8>) -> Result<(), String> {
        out.clear();
        versioned::encode_into(&self.0, out).map_err(|error| error.to_string())
    }

    fn fingerprint(&self, prints: &Fingerprints, scratch: &mut Vec<u8>) -> Result<[u8; 8], String> {
        prints.of(&self.0, scratch).map(|print| print.0.to_be_bytes()).map_err(|error| error.to_string())
    }
}

/// Gets each item of a scan, and says whether the scan goes on.
pub type VisitAny<'a> = &'a mut dyn FnMut(&dyn AnyItem) -> Result<Flow, String>;

/// A service without its type parameter, as the links to other clusters use it.
pub trait LinkedService: Send + Sync {
    /// The name and the fixed properties of the module.
    fn facts(&self) -> ModuleFacts;
    /// Whether this node holds the partition, and has all its data.
    fn is_complete(&self, partition: Partition) -> bool;
    /// Whether a client has written through this node since the last call.
    fn take_was_written(&self) -> bool;
    /// Where the items of a routing key are, apart from its jobs. `None` if the module has no jobs.
    fn data_range(&self, routing_key: &[u8]) -> Option<KeyRange>;
    /// Returns whether the vnode runs.
    fn start_vnode(&self, partition: Partition) -> Later<bool>;
    /// The task is dropped if the vnode does not run.
    fn tell(&self, partition: Partition, task: LinkTask);
    /// Reads from the disk. An unreadable item is an error.
    fn fold(&self, snapshot: &Snapshot, range: &KeyRange, visit: VisitAny<'_>) -> Result<(), String>;
    /// Merges encoded items of another cluster into a vnode on this node.
    fn merge(&self, to: Partition, asked: Asked, items: Vec<Bytes>, origin: ClusterId) -> Later<MergedItems>;
    /// Queues encoded items for replicas that have not confirmed them.
    fn send_later(&self, items: &[Bytes], partitions: &[Partition], since: Moment);
}

impl<V: Vnode> LinkedService for Hosting<V> {
    fn facts(&self) -> ModuleFacts {
        let kept = V::keeps_deletions_for(&self.0.config);
        ModuleFacts {
            name: V::SERVICE,
            item_version: versioned::oldest_written::<V::Item>(),
            deletions_kept_ms: kept.and_then(|kept| kept.as_millis().try_into().ok()),
            has_jobs: V::OUTBOX.is_some(),
            is_in_memory: V::IN_MEMORY,
        }
    }

    fn is_complete(&self, partition: Partition) -> bool {
        standing::<V>(&self.0.node, partition).is_ok()
    }

    fn take_was_written(&self) -> bool {
        self.0.was_written.swap(false, Ordering::Relaxed)
    }

    fn data_range(&self, routing_key: &[u8]) -> Option<KeyRange> {
        V::OUTBOX.map(|outbox| outbox.data_range(routing_key))
    }

    fn start_vnode(&self, partition: Partition) -> Later<bool> {
        self.run(partition)
    }

    fn tell(&self, partition: Partition, task: LinkTask) {
        self.0.tell_feed(partition, FeedTask::OfLink(task));
    }

    fn fold(&self, snapshot: &Snapshot, range: &KeyRange, visit: VisitAny<'_>) -> Result<(), String> {
        let mut outcome = Ok(());
        let mut each = |item| {
            visit(&Erased::<V>(item)).unwrap_or_else(|why| {
                outcome = Err(why);
                Flow::Break(())
            })
        };
        let folded = catch_unwind(AssertUnwindSafe(|| V::fold(snapshot, range, &mut each)));
        folded.map_err(|_| "the module has panicked")?.map_err(|error| error.to_string())?;

        if snapshot.unreadable() > 0 { Err("an item is unreadable".to_owned()) } else { outcome }
    }

    fn merge(&self, to: Partition, asked: Asked, items: Vec<Bytes>, origin: ClusterId) -> Later<MergedItems> {
        Box::pin(items::merge_as(self.0.clone(), to, asked, items, Some(origin)))
    }

    fn send_later(&self, items: &[Bytes], partitions: &[Partition], since: Moment) {
        // Other replicas have decoded them already.
        let items = decode_items::<V>(items).unwrap_or_default();
        self.0.send_later(items, partitions, self.0.node.copies_written(), Some(since));
    }
}
