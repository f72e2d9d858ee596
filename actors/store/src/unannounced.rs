//! The commits whose submitters have not been notified yet, because one of them waits for a sync that runs on another
//! thread. Later commits go on meanwhile, but submitters rely on the order of notifications, so those wait here too.

use super::shard::Shard;
use super::{Committed, Done};
use ringwork_core::module::store::StoreError;
use std::collections::VecDeque;
use std::sync::Arc;

/// One commit, and whom to notify of it.
pub(super) struct Announcement {
    /// The number of this commit, or of the last one before it if it has written nothing.
    pub(super) commit: u64,
    pub(super) needs_sync: bool,
    pub(super) submitters: Vec<(Done, Option<Arc<Shard>>)>,
    /// Its writes count toward the limits of the queue until then, which bounds these announcements.
    pub(super) writes: usize,
    pub(super) bytes: usize,
}

#[derive(Default)]
pub(super) struct Unannounced(VecDeque<Announcement>);

impl Unannounced {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn push(&mut self, announcement: Announcement) {
        debug_assert!(self.0.back().is_none_or(|last| last.commit <= announcement.commit), "in order");
        self.0.push_back(announcement);
    }

    /// Takes the oldest commit if its outcome is known. After a failure of the store, all outcomes are.
    pub(super) fn pop(
        &mut self,
        synced_commit: u64,
        failure: Option<&StoreError>,
    ) -> Option<(Announcement, Result<Committed, StoreError>)> {
        let oldest = self.0.front()?;
        let durable = oldest.commit <= synced_commit;

        let result = match failure {
            Some(error) if !durable => Err(error.clone()),
            _ if oldest.needs_sync && !durable => return None,
            _ => Ok(Committed { durable }),
        };
        Some((self.0.pop_front()?, result))
    }
}
