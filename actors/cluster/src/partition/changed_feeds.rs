//! Which vnodes of a service have changes for the reader of their feeds. This module knows only their partitions.

use ringwork_core::ids::Partition;
use ringwork_platform::locks::locked;
use std::collections::BTreeSet;
use std::sync::Mutex;
use tokio::sync::Notify;

/// The partitions whose feeds have unread changes, and a signal that wakes the reader.
#[derive(Default)]
pub(crate) struct ChangedFeeds {
    partitions: Mutex<BTreeSet<Partition>>,
    changed: Notify,
}

impl ChangedFeeds {
    /// This vnode has changes.
    pub(crate) fn ring(&self, partition: Partition) {
        locked(&self.partitions).insert(partition);
        self.changed.notify_one();
    }

    /// Waits until a vnode has changes, and returns all that have. There must be only one reader.
    pub(crate) async fn next(&self) -> BTreeSet<Partition> {
        loop {
            let changed = std::mem::take(&mut *locked(&self.partitions));
            if !changed.is_empty() {
                return changed;
            }
            self.changed.notified().await;
        }
    }
}
