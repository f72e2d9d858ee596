//! Follows the change feeds of this node's vnodes. Each round determines the indexes and the vnodes that feed them,
//! applies changes, reads documents that an index lacks, and commits. Changes are confirmed to the vnodes only after
//! the commit, so none are missed if the node is killed.

mod reading;
mod versions;

use super::attempt::thread_cpu_time;
use super::spare_inodes::SpareInodes;
use super::{Indexes, OpenIndex, Version, versions_of};
use crate::sources::{Entry, Source};
use futures_util::future::join_all;
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_cluster::request::Service;
use ringwork_cluster::request::feed::{FeedState, item_in};
use ringwork_core::handoff::dirty::Change;
use ringwork_core::ids::Partition;
use ringwork_core::internal::backoff::Backoff;
use ringwork_core::internal::capacity::Fullness;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::ring::{KeyHash, RingSize};
use ringwork_index::NodeIndex;
use ringwork_index::node_index::{IndexError, Notes};
use ringwork_platform::time::{Clock, Moment};
use ringwork_search::placement::feeding;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use versions::{Definitions, Succession};

/// Log filters name the program, not this crate.
const LOG_TARGET: &str = "ringwork::services::search::indexing::follower";

/// How long changes are gathered before they are made searchable.
const GATHER: Duration = Duration::from_millis(50);
/// Time between two commits, unless a refresh is requested. Each commit creates several files.
const COMMIT_EVERY: Duration = Duration::from_millis(300);
/// The number of vnodes that are asked for changes concurrently.
const VNODES_TOGETHER: usize = 16;
/// How often an idle follower checks the cluster state.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Maximum number of documents per read.
const CHANGES_MAX: usize = 1000;
/// The time per round for reading missing documents, and likewise for applying changes.
const READ_FOR: Duration = Duration::from_millis(400);
/// Reading goes on until it has had this much CPU time. On a busy machine the thread mostly waits for the processor,
/// and would spend its small share on a commit after every few documents.
const READ_CPU_TIME_MIN: Duration = Duration::from_millis(40);
/// The limit for reading that mostly waits. Changes are not found until it ends.
const READ_FOR_MAX: Duration = Duration::from_secs(3);
/// An index releases its threads and its memory after this time without changes.
const IDLE_AFTER: Duration = Duration::from_secs(60);
/// What a commit of deletes may write.
const COMMIT_BYTES: u64 = 256 * 1024;
/// The longest pause after a commit that has found no room, and the most of the ballast that the next one asks for.
const NO_ROOM_PAUSE_MAX: Duration = Duration::from_secs(60);
const COMMIT_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The task that keeps the indexes of one source up to date.
pub(super) struct Follower<S: Source> {
    source: S,
    calls: Service<S::Vnode>,
    core: Arc<NodeCore>,
    indexes: Arc<Indexes>,
    refreshes: mpsc::Receiver<oneshot::Sender<()>>,
    /// The definitions at the beginning of the round. They decide which index an item belongs to.
    applied: Arc<Definitions>,
    /// The definitions that were read last.
    latest: Arc<Definitions>,
    /// The feeds that are followed.
    feeds: BTreeMap<Partition, FeedState>,
    /// Vnodes that may have changes.
    changed: BTreeSet<Partition>,
    /// Changes that are in the indexes, and not confirmed yet.
    taken: BTreeMap<Partition, Vec<(Vec<u8>, Change)>>,
    /// For each vnode whose documents an index lacks, the last key that was read.
    reading: BTreeMap<Partition, Option<Vec<u8>>>,
    /// Vnodes whose changes have all been indexed at some point since they became complete.
    caught_up: BTreeSet<Partition>,
    /// The indexes that have failed, and when.
    broken: BTreeMap<Version, Moment>,
    /// The current versions whose predecessors are kept for searches.
    successions: BTreeMap<Version, Succession>,
    /// The start time of the last round.
    begun: Moment,
    /// How often an operator had asked for a compaction at the last commit.
    compactions: u64,
    /// How often the store had been verified at the last commit. Opening an index counts as the first time.
    scrub_passes: u64,
    /// Whether missing documents are not read for lack of room.
    is_paused: bool,
    /// The rounds in a row that have found the disk full.
    rounds_without_room: u32,
    spare_inodes: SpareInodes,
    /// Pending refresh requests.
    waiting: Vec<oneshot::Sender<()>>,
}

impl<S: Source> Follower<S> {
    pub(super) fn new(
        source: S,
        calls: Service<S::Vnode>,
        indexes: Arc<Indexes>,
        refreshes: mpsc::Receiver<oneshot::Sender<()>>,
    ) -> Self {
        let core = calls.core().node.clone();
        let (feeds, changed, taken, reading, caught_up) = Default::default();
        let (broken, waiting) = Default::default();
        let begun = core.clock.moment();
        let spare_inodes = SpareInodes::beside(indexes.directory.as_deref());
        let latest = Definitions::of::<S>(core.metadata.current(), core.copies());
        Self {
            applied: latest.clone(),
            latest,
            source,
            calls,
            core,
            indexes,
            refreshes,
            feeds,
            changed,
            taken,
            reading,
            caught_up,
            broken,
            successions: BTreeMap::new(),
            begun,
            compactions: 0,
            scrub_passes: 1,
            is_paused: false,
            rounds_without_room: 0,
            spare_inodes,
            waiting,
        }
    }

    pub(super) async fn run(mut self) {
        let indexes = Arc::downgrade(&self.indexes);
        self.core.modules.report_backlog(move || {
            let are_built = indexes.upgrade()?.are_built.load(Ordering::Relaxed);
            (!are_built).then(|| "its search indexes are being built".to_owned())
        });

        let indexes = Arc::downgrade(&self.indexes);
        self.core.report_index_bytes(move || {
            let on_disk = indexes.upgrade().filter(|indexes| indexes.directory.is_some());
            on_disk.map_or(0, |indexes| indexes.all().values().map(|open| open.index.size().1).sum())
        });

        let mut metadata = self.core.metadata.subscribe();
        while !self.core.is_stopping() {
            // Continue immediately if the last round left work.
            let has_work = !self.changed.is_empty() || self.has_to_read() && !self.is_paused;
            let rest = if has_work { Duration::ZERO } else { LOOK_EVERY };
            tokio::select! {
                changed = self.calls.changed_feeds() => {
                    self.changed.extend(changed);
                    if self.waiting.is_empty() && !has_work {
                        self.gather().await;
                    }
                }
                Some(refresh) = self.refreshes.recv() => self.waiting.push(refresh),
                _ = metadata.changed() => {}
                () = self.indexes.wake.notified() => {}
                () = tokio::time::sleep(rest) => {}
            }
            while let Ok(refresh) = self.refreshes.try_recv() {
                self.waiting.push(refresh);
            }
            if !self.waiting.is_empty() {
                // Changes may be on their way to vnodes that have not reported any yet.
                self.changed.extend(self.feeds.keys());
            }
            let round = self.round().await;
            let are_built = !self.has_to_read() && self.caught_up.len() == self.feeds.len();
            self.indexes.are_built.store(are_built, Ordering::Relaxed);

            match round {
                Ok(()) => {
                    self.rounds_without_room = 0;
                    if !self.indexes.all().is_empty() && self.core.disk_fullness() < Fullness::Full {
                        self.spare_inodes.hold();
                    }
                }
                Err(error) if self.has_lacked_room() => self.wait_for_room(&error).await,
                Err(error) => {
                    tracing::warn!(target: LOG_TARGET, %error, "an index is opened again");
                    self.start_again();
                    tokio::time::sleep(LOOK_EVERY).await;
                }
            }
        }
    }

    fn has_lacked_room(&self) -> bool {
        self.indexes.all().values().any(|open| open.index.has_lacked_room())
    }

    /// Goes back to the last commits, and pauses with backoff. Other nodes answer meanwhile.
    async fn wait_for_room(&mut self, error: &IndexError) {
        if self.rounds_without_room == 0 {
            tracing::warn!(target: LOG_TARGET, %error, "changes to the search indexes wait for room on the disk");
        }
        self.spare_inodes.release();
        let failed = self.indexes.change(std::mem::take);
        failed.into_values().for_each(|open| open.index.abandon_changes());
        self.indexes.are_built.store(false, Ordering::Relaxed);
        self.start_again();

        // The first attempts follow quickly, because each one asks for more of the ballast.
        let pause = Backoff::new(GATHER, NO_ROOM_PAUSE_MAX).after(self.rounds_without_room);
        let ends = self.core.clock.moment() + pause;
        self.rounds_without_room = self.rounds_without_room.saturating_add(1);
        let was_full = self.core.disk_fullness() >= Fullness::Full;
        let has_got_room = |core: &NodeCore| was_full && core.disk_fullness() < Fullness::Full;

        while self.core.clock.moment() < ends && !has_got_room(&self.core) && !self.core.is_stopping() {
            self.answer_waiting();
            if let Ok(Some(refresh)) =
                tokio::time::timeout(pause.min(LOOK_EVERY), self.refreshes.recv()).await
            {
                self.waiting.push(refresh);
            }
        }
    }

    /// Releases some of the ballast if the disk is full: twice as much for each commit that has failed.
    fn make_room_for_commit(&self) {
        let is_full = self.rounds_without_room > 0 || self.core.disk_fullness() >= Fullness::Full;
        if let Some(space) = self.core.store.space().filter(|_| is_full) {
            let wanted = (0..=self.rounds_without_room.min(16)).map(|rounds| COMMIT_BYTES << rounds);
            wanted.take_while(|bytes| *bytes <= COMMIT_BYTES_MAX).for_each(|bytes| space.make_room(bytes));
        }
    }

    /// Waits for more changes, so that they are committed together. A refresh request ends the wait.
    async fn gather(&mut self) {
        let rest = (self.begun + COMMIT_EVERY).saturating_sub(self.core.clock.moment()).max(GATHER);
        if let Ok(Some(refresh)) = tokio::time::timeout(rest, self.refreshes.recv()).await {
            self.waiting.push(refresh);
        }
    }

    fn answer_waiting(&mut self) {
        for refresh in self.waiting.drain(..) {
            // The requester may have stopped waiting.
            let _ = refresh.send(());
        }
    }

    /// Resets the state after an error, because the content of the indexes beyond their last commit is unknown.
    fn start_again(&mut self) {
        self.indexes.change(BTreeMap::clear);
        (self.feeds, self.taken, self.reading, self.caught_up) = Default::default();
    }

    /// Handles the result of work on one index. If it has failed, the index is deleted, and built again later. Other
    /// nodes answer for it meanwhile, and the other indexes go on. The error remains if the index cannot be deleted, or
    /// has only found the disk full.
    fn isolate(&mut self, version: &Version, result: Result<(), IndexError>) -> Result<(), IndexError> {
        let Err(error) = result else { return Ok(()) };
        self.isolate_at(version, self.directory_of(version), Err(error))
    }

    /// The same for an index that may not be open.
    fn isolate_at(
        &mut self,
        version: &Version,
        place: Option<PathBuf>,
        result: Result<(), IndexError>,
    ) -> Result<(), IndexError> {
        let Err(error) = result else { return Ok(()) };
        if self.indexes.all().get(version).is_some_and(|open| open.index.has_lacked_room()) {
            return Err(error);
        }

        tracing::warn!(target: LOG_TARGET, %error, index = version.0, "an index has failed; it will be built again");
        drop(self.indexes.change(|all| all.remove(version)));
        self.broken.insert(version.clone(), self.core.clock.moment());

        place
            .filter(|place| place.exists())
            .map_or(Ok(()), |place| std::fs::remove_dir_all(place).map_err(|_| error))
    }

    /// Updates an item's documents in those of its indexes that are wanted.
    fn take(
        &mut self,
        entry: &Entry,
        partition: Partition,
        is_wanted: impl Fn(&Version) -> bool,
    ) -> Result<(), IndexError> {
        let mut indexes = self.indexes_of(entry).into_iter().filter(|(version, _)| is_wanted(version));
        indexes.try_for_each(|(version, index)| {
            let taken = take(&index, entry, partition);
            drop(index);
            self.isolate(&version, taken)
        })
    }

    async fn round(&mut self) -> Result<(), IndexError> {
        self.begun = self.core.clock.moment();
        self.open_and_close()?;
        if self.indexes.all().is_empty() {
            for partition in std::mem::take(&mut self.feeds).into_keys() {
                self.calls.feed(partition).end();
            }
            (self.changed, self.reading, self.caught_up) = Default::default();
            self.answer_waiting();
            return Ok(());
        }
        let size = self.core.ring.load().size();
        self.follow(size).await?;
        // A round can take seconds, in which the node must not count as one that has caught up.
        self.indexes.are_built.fetch_and(!self.has_to_read(), Ordering::Relaxed);
        let fed = self.withdraw(size)?;
        let (complete, epoch): (BTreeSet<Partition>, u64) = {
            let view = self.core.ring.load();
            let holders = view.listing_holders(S::Vnode::SERVICE);
            let own = |of: &Partition| holders.complete_node(*of) == Some(self.core.id);
            (self.feeds.keys().copied().filter(own).collect(), view.completeness_epoch())
        };
        if !self.indexes.is_of(epoch) {
            self.caught_up.clear();
        }
        // A vnode that has just become complete may have hints of which it has not told yet.
        self.changed.extend(complete.difference(&self.caught_up));

        let more = self.take_changes(size).await?;
        if !self.pauses_for_room() {
            self.read_missing(size).await?;
        }
        self.note_progress();
        self.commit()?;

        // A vnode that was complete before its changes were taken is now fully indexed.
        self.caught_up.retain(|partition| complete.contains(partition));
        if !more {
            self.caught_up.extend(complete);
        }
        self.publish(size, &fed);
        self.indexes.epoch.store(epoch, Ordering::Release);
        if !more && (!self.has_to_read() || self.is_paused) {
            self.answer_waiting();
        }
        Ok(())
    }

    /// No index is built on a disk that is nearly full. Other replicas answer for the missing partitions meanwhile.
    fn pauses_for_room(&mut self) -> bool {
        let pauses = self.has_to_read() && self.core.disk_fullness() >= Fullness::Full;
        if pauses && !self.is_paused {
            tracing::warn!(target: LOG_TARGET, "building the search indexes waits for room on the disk");
        }
        self.is_paused = pauses;
        pauses
    }

    /// Begins or resumes the feeds of the vnodes that have documents for this node's indexes.
    async fn follow(&mut self, size: RingSize) -> Result<(), IndexError> {
        let n = self.core.copies();
        let wanted = {
            let view = self.core.ring.load();
            feeding(size, n, |partition| view.state().holder(partition) == Some(self.core.id))
        };
        let gone: Vec<Partition> = self.feeds.keys().copied().filter(|of| !wanted.contains_key(of)).collect();
        for partition in gone {
            self.feeds.remove(&partition);
            self.calls.feed(partition).end();
        }
        for (partition, keys) in wanted {
            if self.feeds.get(&partition).is_some_and(|feed| feed.keys == keys) {
                continue;
            }
            let feed = self.calls.feed(partition);
            let Some(found) = feed.resume().await else { continue };
            let state = match found.filter(|found| found.keys == keys) {
                Some(state) => Some(state),
                None => feed.begin(keys).await,
            };
            let Some(state) = state else { continue };
            self.feeds.insert(partition, state);
            self.changed.insert(partition);
            // Keys that were already read may have changed while there was no feed.
            self.reading.remove(&partition);
            self.caught_up.remove(&partition);
        }
        // An index lacks a feed's documents unless it has recorded the feed as read.
        let lacking = |partition: &Partition, feed: &FeedState| {
            self.indexes.all().values().any(|open| !has_read(open, *partition, feed))
        };
        for (partition, feed) in &self.feeds {
            if lacking(partition, feed) {
                self.reading.entry(*partition).or_insert(None);
            }
        }
        let kept: BTreeSet<Partition> = self.feeds.keys().copied().collect();
        self.reading.retain(|partition, _| kept.contains(partition));
        Ok(())
    }

    /// Applies pending changes to the indexes. Returns whether more remain.
    async fn take_changes(&mut self, size: RingSize) -> Result<bool, IndexError> {
        let (mut more, is_over) = (false, time_for_reading(self.core.clock.clone()));
        let mut left = std::mem::take(&mut self.changed);
        while !left.is_empty() {
            if is_over() {
                self.changed.extend(left);
                return Ok(true);
            }
            let some: Vec<(Partition, FeedState)> = std::iter::from_fn(|| left.pop_first())
                .filter_map(|partition| Some((partition, *self.feeds.get(&partition)?)))
                .take(VNODES_TOGETHER)
                .collect();
            let calls = &self.calls;
            let asked = some
                .iter()
                .map(|(partition, _)| async move { calls.feed(*partition).changes(CHANGES_MAX).await });
            let answers = join_all(asked).await;
            self.follow_schemas();

            for ((partition, state), changes) in some.iter().zip(answers) {
                let Some(changes) = changes.filter(|changes| changes.id == state.id) else {
                    // The vnode has stopped or its feed was replaced. The next round restarts the feed.
                    self.feeds.remove(partition);
                    self.caught_up.remove(partition);
                    more = true;
                    continue;
                };
                for (key, _) in &changes.keys {
                    let item = item_in::<S::Vnode>(&changes.items, key).unwrap_or_else(|error| {
                        tracing::warn!(
                            target: LOG_TARGET, %error, partition = partition.0,
                            "an unreadable item is not indexed"
                        );
                        None
                    });
                    let Some(entry) = self.entry(key, item) else { continue };
                    self.take(&entry, home::<S>(size, &entry.routing_key), |_| true)?;
                }
                if changes.waiting > 0 {
                    left.insert(*partition);
                }
                self.taken.entry(*partition).or_default().extend(changes.keys);
            }
        }
        Ok(more)
    }

    fn entry(&mut self, key: &[u8], item: Option<<S::Vnode as Vnode>::Item>) -> Option<Entry> {
        self.source.entry(&self.applied.metadata, key, item, self.core.clock.wall_ms())
    }

    /// The indexes that an item belongs to: two while one is being built for a new schema.
    fn indexes_of(&self, entry: &Entry) -> Vec<(Version, Arc<NodeIndex>)> {
        let all = self.indexes.all();
        all.range(versions_of(&entry.index))
            .filter(|(_, open)| entry.incarnation.is_none_or(|incarnation| incarnation == open.incarnation))
            .filter(|(_, open)| {
                open.attachments.iter().all(|it| it.selection.keys.contains(&entry.routing_key))
            })
            .map(|(version, open)| (version.clone(), open.index.clone()))
            .collect()
    }

    /// Commits the indexes, which makes the applied changes searchable, and confirms the changes to the vnodes.
    fn commit(&mut self) -> Result<(), IndexError> {
        let now = self.core.clock.moment();
        let compactions = self.core.store.space().map_or(0, |space| space.usage().compactions.0);
        let compacts = std::mem::replace(&mut self.compactions, compactions) < compactions;
        let passes = self.core.store.integrity().map_or(0, |store| store.scrubbing().passes).max(1);
        let verifies = std::mem::replace(&mut self.scrub_passes, passes) < passes;

        let state = |(version, open): (&Version, &mut OpenIndex)| {
            open.changed_at = if compacts || open.index.is_dirty() { now } else { open.changed_at };
            (version.clone(), open.index.clone(), open.notes(), now > open.changed_at + IDLE_AFTER)
        };
        let all: Vec<(_, _, Notes, _)> = self.indexes.change(|all| all.iter_mut().map(state).collect());
        for (version, index, notes, is_idle) in all {
            if index.is_dirty() || self.rounds_without_room > 0 {
                self.make_room_for_commit();
            }
            // On a full disk the notes alone can wait. Without them, a start only reads some vnodes again.
            let can_wait = self.is_paused && !index.is_dirty();
            let checked = if verifies { index.verify() } else { index.check() };
            let committed = checked.and_then(|()| if can_wait { Ok(()) } else { index.commit(&notes) });
            let committed = committed.and_then(|()| if compacts { index.compact() } else { Ok(()) });
            if is_idle {
                index.rest();
            }
            drop(index);
            self.isolate(&version, committed)?;
        }

        for (partition, keys) in std::mem::take(&mut self.taken) {
            self.calls.feed(partition).taken(keys);
        }
        Ok(())
    }

    /// The partitions whose documents are in the index and up to date.
    fn ready(&self, open: &OpenIndex, size: RingSize) -> BTreeSet<Partition> {
        let is_ready = |(partition, feed): &(&Partition, &FeedState)| {
            self.caught_up.contains(partition) && has_read(open, **partition, feed)
        };
        self.feeds
            .iter()
            .filter(is_ready)
            .flat_map(|(partition, feed)| feed.keys.of(size, *partition))
            .collect()
    }

    /// Marks partitions that are about to be removed or read again as not ready, and removes those that no local vnode
    /// feeds. Returns the partitions whose documents an index can contain afterwards.
    fn withdraw(&mut self, size: RingSize) -> Result<BTreeSet<Partition>, IndexError> {
        let fed: BTreeSet<Partition> =
            self.feeds.iter().flat_map(|(partition, feed)| feed.keys.of(size, *partition)).collect();
        let withdraw = |(version, open): (&Version, &mut OpenIndex)| {
            open.ready = self.ready(open, size);
            let removed =
                open.partitions.difference(&fed).try_for_each(|lost| open.index.remove_partition(*lost));
            open.partitions.extend(&fed);
            // A vnode that is only unavailable returns with the same feed, and must then be read again.
            open.read.retain(|partition, id| self.feeds.get(partition).is_some_and(|feed| feed.id == *id));
            Some((version.clone(), removed.err()?))
        };
        let failed: Vec<_> = self.indexes.change(|all| all.iter_mut().filter_map(withdraw).collect());
        failed.into_iter().try_for_each(|(version, error)| self.isolate(&version, Err(error)))?;
        Ok(fed)
    }

    /// Updates the ready partitions of the indexes after a commit. `fed` is the earlier result of [`Self::withdraw`],
    /// because a feed that has ended since then still has documents in the indexes.
    fn publish(&self, size: RingSize, fed: &BTreeSet<Partition>) {
        self.indexes.change(|all| {
            for open in all.values_mut() {
                open.ready = self.ready(open, size);
                open.partitions.clone_from(fed);
                open.publish_views();

                let left = open.attachments.iter().flat_map(|attachments| attachments.left.keys());
                let left = left.filter_map(|vnode| Some(self.feeds.get(vnode)?.keys.of(size, *vnode)));
                open.partitions_attaching = left.flatten().filter(|of| open.ready.contains(of)).count();
            }
        });
    }
}

/// Begins a round's time for reading on this thread, and returns the check whether it is over.
fn time_for_reading(clock: Clock) -> impl Fn() -> bool {
    let (begun, cpu_ends) = (clock.moment(), thread_cpu_time() + READ_CPU_TIME_MIN);
    move || {
        let passed = clock.moment().saturating_sub(begun);
        passed > READ_FOR_MAX || passed > READ_FOR && thread_cpu_time() >= cpu_ends
    }
}

/// Whether an index has read all documents of a feed.
fn has_read(open: &OpenIndex, partition: Partition, feed: &FeedState) -> bool {
    open.read.get(&partition) == Some(&feed.id)
}

/// Updates an item's documents in an index.
fn take(index: &Arc<NodeIndex>, entry: &Entry, partition: Partition) -> Result<(), IndexError> {
    if let Some(query) = &entry.deletes {
        return index.remove_matching(query);
    }
    let texts: Vec<&str> = entry.texts.iter().map(String::as_str).collect();
    if texts.is_empty() {
        index.remove(&entry.id)
    } else {
        index.put_until(&entry.id, partition, &texts, &entry.ends_ms)
    }
}

/// The partition that an item belongs to.
fn home<S: Source>(size: RingSize, routing_key: &[u8]) -> Partition {
    size.partition_of(&KeyHash::of(S::Vnode::SERVICE, routing_key))
}

#[cfg(test)]
mod tests;
