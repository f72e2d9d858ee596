//! The threads that flush buffers and merge tables while rows are written. `pace` decides what is flushed, and the
//! engine what is merged. Without room they try again later. Any other failure ends them; the writer keeps it, and
//! reports it to the next commit.

use super::keyspace::DiskKeyspace;
use super::room::Access;
use super::writer::{State, Writer};
use lsm_tree::AbstractTree;
use ringwork_core::module::store::StoreError;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

const MERGE_THREADS: usize = 3;
/// A flush mostly waits for syncs, so several overlap when a start or a stop waits for all.
const FLUSH_THREADS_MAX: usize = 4;
/// A keyspace gets no further table while this many wait for a merge, because a read looks into each.
const UNMERGED_TABLES_MAX: usize = 24;
const MERGE_POLL: Duration = Duration::from_millis(20);
const ROOM_POLL: Duration = Duration::from_millis(500);
/// The engine does not say what it will merge. One merge rarely writes more than this.
const MERGED_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The threads end when this is dropped.
pub(super) struct Workers {
    writer: Arc<Writer>,
    threads: Vec<JoinHandle<Result<(), StoreError>>>,
}

impl Workers {
    pub(super) fn start(writer: &Arc<Writer>) -> std::io::Result<Self> {
        let mut workers = Self { writer: writer.clone(), threads: Vec::new() };
        workers.add("ringwork-flush", flush)?;
        (0..MERGE_THREADS).try_for_each(|_| workers.add("ringwork-merge", merge))?;
        Ok(workers)
    }

    fn add(&mut self, name: &str, work: fn(&Writer) -> Result<(), StoreError>) -> std::io::Result<()> {
        let writer = self.writer.clone();
        self.threads.push(std::thread::Builder::new().name(name.to_owned()).spawn(move || work(&writer))?);
        Ok(())
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.writer.state().is_closing = true;
        self.writer.flush_due.notify_all();
        self.writer.merge_due.notify_all();
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

fn can_merge(keyspace: &DiskKeyspace) -> bool {
    !keyspace.is_rewritten.load(Ordering::Relaxed) && keyspace.health().cause().is_none()
}

fn flush(writer: &Writer) -> Result<(), StoreError> {
    loop {
        let is_idle = |state: &mut State| {
            state.flusher_sleeps =
                !state.is_closing && !state.is_journal_full() && state.due_flush().is_none();
            state.flusher_sleeps
        };
        let state =
            writer.flush_due.wait_while(writer.state(), is_idle).unwrap_or_else(PoisonError::into_inner);
        if state.is_closing {
            return Ok(());
        }
        let due = state.due_flush().and_then(|(slot, pause)| Some((state.keyspaces[slot].clone()?, pause)));
        let is_journal_full = state.is_journal_full();
        drop(state);

        let flushed = flush_once(writer, is_journal_full, due);
        let lacks_room = matches!(flushed, Err(StoreError::Full(_)));
        writer.room.lacks_room_to_flush.store(lacks_room, Ordering::Relaxed);

        if lacks_room {
            writer.progress.notify_all();
            drop(writer.flush_due.wait_timeout_while(writer.state(), ROOM_POLL, |state| !state.is_closing));
        } else if let pause = flushed?
            && !pause.is_zero()
        {
            drop(writer.flush_due.wait_timeout(writer.state(), pause));
        }
    }
}

/// Returns the pause before the next flush.
fn flush_once(
    writer: &Writer,
    is_journal_full: bool,
    due: Option<(Arc<DiskKeyspace>, Duration)>,
) -> Result<Duration, StoreError> {
    if is_journal_full {
        writer.begin_journal()?;
    }
    let pause = match due {
        Some((keyspace, _))
            if can_merge(&keyspace)
                && !keyspace.is_merge_postponed.load(Ordering::Relaxed)
                && keyspace.figure(AbstractTree::l0_run_count) >= UNMERGED_TABLES_MAX =>
        {
            writer.merge_later(keyspace.slot);
            writer.check().map(|()| MERGE_POLL)?
        }
        Some((keyspace, pause)) => {
            writer.check_room_for_oldest_journal()?;
            writer.flush(&keyspace).map(|()| pause)?
        }
        None => Duration::ZERO,
    };
    writer.remove_flushed_journals().map(|()| pause)
}

fn merge(writer: &Writer) -> Result<(), StoreError> {
    loop {
        let is_idle = |state: &mut State| !state.is_closing && state.unmerged.is_empty();
        let mut state =
            writer.merge_due.wait_while(writer.state(), is_idle).unwrap_or_else(PoisonError::into_inner);
        let Some(slot) = state.unmerged.pop_front().filter(|_| !state.is_closing) else { return Ok(()) };
        let Some(keyspace) = state.keyspaces[slot].clone().filter(|keyspace| can_merge(keyspace)) else {
            continue;
        };
        drop(state);

        let bytes = keyspace.figure(AbstractTree::disk_space).min(MERGED_BYTES_MAX);
        let merged = match writer.room.grant(bytes, Access::FreeSpace) {
            Some(_grant) => writer.attempt_if_room("merging tables", || keyspace.merge()),
            None => Err(writer.no_room("merging tables")),
        };
        let lacks_room = matches!(merged, Err(StoreError::Full(_)));
        keyspace.is_merge_postponed.store(lacks_room, Ordering::Relaxed);

        // One merge can make the next one due.
        if !lacks_room && merged? {
            writer.progress.notify_all();
            writer.merge_later(slot);
        }
    }
}

/// Calls `flush` for all keyspaces, on several threads.
pub(super) fn flush_each<K: Sync, E: Send>(
    keyspaces: &[K],
    flush: impl Fn(&K) -> Result<(), E> + Sync,
) -> Result<(), E> {
    let flush_share = |first| keyspaces.iter().skip(first).step_by(FLUSH_THREADS_MAX).try_for_each(&flush);
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            (0..FLUSH_THREADS_MAX).map(|first| scope.spawn(move || flush_share(first))).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::disk::{DiskOptions, DiskStore};
    use ringwork_core::module::store::{KeyspaceId, Store, Write};

    #[test]
    fn a_flush_waits_for_overdue_merges() {
        let directory = tempfile::tempdir().unwrap();
        let options = DiskOptions { directory: directory.path().join("store"), cache_bytes: 1 << 20 };
        let store = DiskStore::open(&options, false).unwrap();
        let (node, writer) = (store.open(&KeyspaceId::Node).unwrap(), store.writer());
        let keyspace = writer.keyspace(&KeyspaceId::Node.to_string()).unwrap();
        let commit = |number: usize| {
            let value = Some(number.to_string().into());
            store.commit(&mut vec![Write { tree: node.slot, key: "key".into(), value }]).unwrap();
        };

        // These tables ask for no merge.
        for number in 0..UNMERGED_TABLES_MAX {
            commit(number);
            keyspace.freeze();
            keyspace.write_table(&writer.catalog, [0; 8], writer.last_sequence()).unwrap();
        }
        commit(UNMERGED_TABLES_MAX);
        assert_eq!(keyspace.figure(AbstractTree::l0_run_count), UNMERGED_TABLES_MAX);

        // A flush that came first would wait for this lock, and no merge would follow.
        let no_flush = keyspace.flush_lock.lock().unwrap();
        writer.state().pace.limit(1);
        writer.flush_due.notify_one();
        let is_merged = |_| {
            drop(writer.progress.wait_timeout(writer.state(), MERGE_POLL));
            keyspace.figure(AbstractTree::l0_run_count) < UNMERGED_TABLES_MAX
        };
        assert!((0..3000).any(is_merged));

        // The buffers are beyond their limit, so this waits for the flush.
        drop(no_flush);
        commit(100);
        assert_eq!(node.tree.get(b"key").unwrap().unwrap(), "100");
    }
}
