//! Commits batches of writes: writes a batch, syncs it if an acknowledgement requires that, and notifies the
//! submitters. This module decides the size of batches, and when to sync in the background. It does not know whether it
//! runs on the storage thread, a shard, or in a task.

use super::commit_file::LastCommitFile;
use super::in_memory::is_in_memory;
use super::queue::Queue;
use super::shard::Shard;
use super::syncer::{Syncer, WhenSynced};
use super::unannounced::{Announcement, Unannounced};
use super::watch::DiskWatch;
use super::{COMMIT_NUMBER_KEY, Committed, Done, Durability, Entry, Shared};
use bytes::Bytes;
use ringwork_core::module::store::{AfterCommit, HeldBack, OpenTree, Store, StoreError, Write};
use ringwork_platform::telemetry::Telemetry;
use ringwork_platform::time::{Clock, HybridClock, Moment};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::Duration;

/// Maximum number of writes in one commit. Larger batches cost as much for each write, and only take longer.
const BATCH_WRITES_MAX: usize = 4096;
/// Maximum number of bytes in one commit.
const BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;
/// How often the committer checks the engine's progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// What a start has found about the last commit of the store.
pub(super) struct LastCommit {
    pub(super) number: u64,
    /// The latest hybrid time of any commit.
    pub(super) latest_ms: u64,
    pub(super) commit_file: Option<LastCommitFile>,
}

/// What commits leave for the time after their lock is released. Dropping it does that.
#[derive(Default)]
pub(super) struct Left {
    /// Shards that have callbacks to run.
    sleepers: Vec<Waker>,
    of_store: Vec<AfterCommit>,
}

impl Left {
    /// Runs a submitter's callback, or leaves it to its shard.
    fn notify(
        &mut self,
        shared: &Shared,
        submitter: (Done, Option<Arc<Shard>>),
        result: Result<Committed, StoreError>,
    ) {
        let (done, shard) = submitter;
        match if let Some(shard) = shard { shard.queue((done, result)) } else { Err((done, result)) } {
            Ok(sleeper) => self.sleepers.extend(sleeper),
            Err(callback) => shared.call(callback),
        }
    }

    fn wake(&mut self) {
        self.sleepers.drain(..).for_each(Waker::wake);
    }
}

impl Drop for Left {
    fn drop(&mut self) {
        self.wake();
        self.of_store.drain(..).for_each(|rest| rest());
    }
}

/// Wakes the storage thread after a sync, also after a failed one, which only drops its callbacks.
struct CallWhenDropped(Arc<Queue>);

impl Drop for CallWhenDropped {
    fn drop(&mut self) {
        self.0.call();
    }
}

pub(super) struct Committer {
    store: Arc<dyn Store>,
    node: OpenTree,
    number: u64,
    /// The latest hybrid time of any commit. It does not go back when the wall clock does.
    latest_ms: u64,
    hybrid: Arc<HybridClock>,
    durability: Durability,
    clock: Clock,
    telemetry: Arc<Telemetry>,
    commit_file: Option<LastCommitFile>,
    syncer: Option<Syncer>,
    unannounced: Unannounced,
    /// A commit may not be on the disk yet.
    unsynced: bool,
    /// No sync has begun since the last commit.
    needs_sync: bool,
    /// One of those commits was acknowledged with the promise of the interval.
    owes_sync: bool,
    synced_at: Moment,
    checked_at: Moment,
    broken: Option<StoreError>,
    left: Left,
}

impl Committer {
    pub(super) fn starting(
        store: Arc<dyn Store>,
        node: OpenTree,
        last: LastCommit,
        durability: Durability,
        clock: Clock,
        hybrid: Arc<HybridClock>,
        telemetry: Arc<Telemetry>,
    ) -> Self {
        let LastCommit { number, latest_ms, commit_file } = last;
        let now = clock.moment();

        Self {
            store,
            node,
            number,
            latest_ms,
            hybrid,
            durability,
            clock,
            telemetry,
            commit_file,
            syncer: None,
            unannounced: Unannounced::default(),
            unsynced: false,
            needs_sync: false,
            owes_sync: false,
            synced_at: now,
            checked_at: now,
            broken: None,
            left: Left::default(),
        }
    }

    /// Lets commits go on during the syncs at intervals. These then begin twice as often, and commits only wait for one
    /// that takes half of the interval. So no more than the commits of one interval are ever unsynced.
    pub(super) fn start_syncer(&mut self, disk: Arc<DiskWatch>, as_task: bool) -> std::io::Result<()> {
        self.syncer = Some(Syncer::start(
            self.store.clone(),
            self.clock.clone(),
            disk,
            self.telemetry.clone(),
            as_task,
        )?);
        if !as_task && let Durability::Interval(every) = &mut self.durability {
            *every /= 2;
        }
        Ok(())
    }

    pub(super) fn needs_sync(&self) -> bool {
        self.needs_sync
    }

    /// Whether no sync is due, and no submitter waits for one.
    pub(super) fn is_idle(&self) -> bool {
        !self.needs_sync && self.unannounced.is_empty()
    }

    /// Takes all entries for a commit by a shard; see [`Queue::take_little`]. Also returns `None` if the engine might
    /// block the commit.
    pub(super) fn take_little(
        &self,
        queue: &Queue,
        writes_max: usize,
        bytes_max: usize,
    ) -> Option<Vec<Entry>> {
        match self.store.held_back() {
            HeldBack::Nothing => queue.take_little(writes_max, bytes_max, None),
            // Every commit writes its number into this keyspace.
            HeldBack::Keyspace(tree) if tree == self.node.slot => None,
            HeldBack::Keyspace(tree) => queue.take_little(writes_max, bytes_max, Some(tree)),
            HeldBack::Everything => None,
        }
    }

    pub(super) fn simulated_delay(&self) -> Duration {
        self.store.simulated_delay()
    }

    pub(super) fn now(&self) -> Moment {
        self.clock.moment()
    }

    pub(super) fn time_to_next_duty(&self) -> Duration {
        let now = self.clock.moment();
        let until_check = (self.checked_at + PROGRESS_INTERVAL).saturating_sub(now);
        match self.durability {
            Durability::Interval(every) if self.needs_sync => {
                until_check.min((self.synced_at + every).saturating_sub(now))
            }
            _ => until_check,
        }
    }

    pub(super) fn do_duties(&mut self, shared: &Shared) {
        let now = self.clock.moment();
        let due = match self.durability {
            Durability::Interval(every) => now >= self.synced_at + every,
            Durability::Sync | Durability::Os => false,
        };
        if let Some(error) = self.syncer.as_ref().and_then(Syncer::failure) {
            self.fail(shared, error);
        }

        if self.needs_sync && due {
            match self.syncer.as_ref().filter(|syncer| syncer.has_thread()).map(|it| it.begin(self.number)) {
                Some(true) => (self.needs_sync, self.owes_sync, self.synced_at) = (false, false, now),
                Some(false) if !self.owes_sync => self.synced_at = now,
                _ => shared.disk.commits.run(|| self.sync(shared)),
            }
        }

        if now >= self.checked_at + PROGRESS_INTERVAL {
            self.checked_at = now;
            if let Err(error) = shared.disk.commits.run(|| self.store.check_progress(now.as_millis() as u64))
            {
                self.fail(shared, error);
            }
        }
        self.announce(shared);
    }

    /// Notifies the submitters that have waited for a sync on the other thread.
    fn announce(&mut self, shared: &Shared) {
        if self.unannounced.is_empty() {
            return;
        }
        let synced_commit = shared.disk.synced_commit.load(Ordering::Relaxed);
        if synced_commit == self.number {
            self.note_all_synced();
        }

        while let Some((announcement, result)) = self.unannounced.pop(synced_commit, self.broken.as_ref()) {
            shared.waiting.remove(announcement.writes, announcement.bytes);
            for submitter in announcement.submitters {
                self.left.notify(shared, submitter, result.clone());
            }
        }
    }

    /// Commits the entries in as few batches as the limits allow.
    pub(super) fn commit_all(&mut self, shared: &Shared, mut entries: Vec<Entry>) {
        let mut entries = entries.as_mut_slice();
        while !entries.is_empty() {
            // Replies to earlier commits must not wait for this one, which the engine may hold up.
            self.announce(shared);
            self.left.wake();
            let count = self.commit(shared, entries);
            entries = &mut entries[count..];
        }
    }

    pub(super) fn take_left(&mut self) -> Left {
        std::mem::take(&mut self.left)
    }

    /// Commits the first entries, and returns their number.
    fn commit(&mut self, shared: &Shared, entries: &mut [Entry]) -> usize {
        let mut writes = Vec::with_capacity(2 * entries.len().min(BATCH_WRITES_MAX));
        let (mut taken, mut bytes, mut sync) = (0, 0, false);
        while writes.len() < BATCH_WRITES_MAX && bytes < BATCH_BYTES_MAX {
            let Some(entry) = entries.get_mut(taken) else { break };
            writes.append(&mut entry.writes);
            (taken, bytes, sync) = (taken + 1, bytes + entry.bytes, sync | entry.sync);
        }

        let is_acknowledged = entries[..taken].iter().any(|entry| entry.staged.is_none());
        let syncs_always = self.durability == Durability::Sync;
        sync |= is_acknowledged && syncs_always;
        self.owes_sync |= is_acknowledged && !writes.is_empty();

        // A quick sync costs less here than the wake-ups of another thread.
        let syncs_beside =
            sync && self.syncer.as_ref().is_some_and(Syncer::has_thread) && !shared.disk.has_quick_syncs();
        let count = writes.len();
        let result = shared.disk.commits.run(|| self.apply(shared, &mut writes, sync && !syncs_beside));
        self.announce(shared);
        let result = result.map(|()| Committed { durable: !self.unsynced });

        let awaits_sync = syncs_beside && self.unsynced;
        let is_postponed = awaits_sync || !self.unannounced.is_empty();
        debug_assert!(result.is_ok() || !is_postponed, "after a failure nobody waits");
        if !is_postponed || !is_acknowledged {
            shared.waiting.remove(count, bytes);
        }

        // A staged write promises nothing until its own sync, so it passes those that wait.
        let mut postponed = Vec::new();
        for entry in &mut entries[..taken] {
            let Some(submitter) = entry.done.take().map(|done| (done, entry.shard.take())) else { continue };
            if is_postponed && entry.staged.is_none() {
                postponed.push(submitter);
            } else {
                self.left.notify(shared, submitter, result.clone());
            }
        }

        if is_postponed && is_acknowledged {
            self.unannounced.push(Announcement {
                commit: self.number,
                needs_sync: awaits_sync,
                submitters: postponed,
                writes: count,
                bytes,
            });
        }

        // Only now, so that a submitter hears of the write before the sync.
        let call_thread = awaits_sync.then(|| -> WhenSynced {
            let call = CallWhenDropped(shared.queue.clone());
            Box::new(move || drop(call))
        });
        let of_staged = entries[..taken].iter_mut().filter_map(|entry| entry.staged.take()?.when_synced);
        let mut waiting = of_staged.chain(call_thread).peekable();
        if result.is_ok()
            && let Some(syncer) = &self.syncer
        {
            if !self.unsynced {
                waiting.for_each(|done| done());
            } else if waiting.peek().is_some() || syncs_always {
                syncer.request(self.number, waiting);
                self.needs_sync &= !syncs_always;
            }
        }
        taken
    }

    fn apply(&mut self, shared: &Shared, writes: &mut Vec<Write>, sync: bool) -> Result<(), StoreError> {
        if let Some(error) = &self.broken {
            return Err(error.clone());
        }

        if !writes.is_empty() && writes.iter().all(is_in_memory) {
            // Nothing reaches the disk, so the commit needs no number.
            if let Err(error) = self.store.commit(writes) {
                return Err(self.fail(shared, error));
            }
        }

        if !writes.is_empty() {
            self.telemetry.storage_commits.increment();
            self.telemetry.storage_writes.add(writes.len() as u64);
            let number = self.number + 1;
            self.latest_ms = self.latest_ms.max(self.hybrid.latest().milliseconds());
            writes.push(Write {
                tree: self.node.slot,
                key: Bytes::from_static(COMMIT_NUMBER_KEY),
                value: Some([number.to_be_bytes(), self.latest_ms.to_be_bytes()].concat().into()),
            });
            let rest = self.store.commit_briefly(writes).map_err(|error| self.fail(shared, error))?;
            self.left.of_store.extend(rest);

            self.number = number;
            (self.unsynced, self.needs_sync) = (true, true);
            if let Some(commit_file) = &mut self.commit_file
                && let Err(error) = commit_file.advance(number)
            {
                return Err(self.fail(shared, error));
            }
        }

        if sync && self.unsynced {
            self.sync(shared);
        }
        if let Some(error) = &self.broken {
            return Err(error.clone());
        }
        if !self.unsynced || self.durability != Durability::Sync {
            shared.acknowledged.store(self.number, Ordering::Relaxed);
        }
        Ok(())
    }

    fn sync(&mut self, shared: &Shared) {
        // Replies to earlier commits must not wait for the disk.
        self.left.wake();
        self.telemetry.storage_syncs.increment();
        let begun = self.clock.moment();
        match self.store.sync() {
            Ok(()) => {
                self.note_all_synced();
                shared.disk.note_sync_through(
                    self.number,
                    self.synced_at.saturating_sub(begun) + self.store.simulated_delay(),
                );
            }
            Err(error) => {
                self.fail(shared, error);
            }
        }
    }

    fn note_all_synced(&mut self) {
        (self.unsynced, self.needs_sync, self.owes_sync) = (false, false, false);
        self.synced_at = self.clock.moment();
    }

    pub(super) fn fail(&mut self, shared: &Shared, error: StoreError) -> StoreError {
        let error = self.broken.get_or_insert(error).clone();
        (self.unsynced, self.needs_sync) = (false, false); // no sync is possible any more, so do not wait for one
        shared.fail(error.clone());
        error
    }
}
