//! The entries of a replica. The library knows their terms and members; their rows are here until they are applied.

use super::message::{Append, Config, Entry, Members, Position, ReplicaId};
use super::{Replica, ReplicaInput};
use noraft::{ClusterConfig, Log, LogEntries, LogEntry};
use ringwork_core::ids::{Generation, NodeId};
use ringwork_core::knobs;
use ringwork_core::wire::blob::Blob;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

/// The record is written after so many entries, or sooner if the log is large. A start applies those since then again.
const CHECKPOINT_ENTRIES: usize = 32;
const CHECKPOINT_BYTES: usize = 256 * 1024;
const TRIMMED_AT_A_TIME_MAX: u64 = 4096;
/// The applied entries that a leader has in memory for its slower follower.
const CACHED_ENTRIES_MAX: u64 = 4;
/// How many times more of the log is kept for a follower that catches up.
const CATCHING_UP_TIMES: usize = 16;

#[derive(Default)]
pub(super) struct Payloads {
    cached: BTreeMap<u64, Blob>,
    /// The size of each entry after the base, and their sum.
    sizes: VecDeque<usize>,
    bytes: usize,
}

impl Payloads {
    fn push(&mut self, index: u64, entry: &Entry, is_applied: bool) {
        let rows = if let Entry::Rows(rows) = entry { Some(rows) } else { None };
        let bytes = rows.map_or(0, |rows| rows.len());
        self.sizes.push_back(bytes);
        self.bytes += bytes;
        self.cached.extend(rows.filter(|_| !is_applied).map(|rows| (index, rows.clone())));
    }
}

impl Replica {
    pub(super) fn entry(&self, index: u64, read: &dyn Fn(u64) -> Option<Blob>) -> Option<Entry> {
        Some(match self.raft.log().entries().get_entry(index.into())? {
            LogEntry::Term(term) => Entry::Term(term.get()),
            LogEntry::ClusterConfig(config) => Entry::Config(named(&self.nodes, &config)),
            LogEntry::Command => {
                Entry::Rows(self.payloads.cached.get(&index).cloned().or_else(|| read(index))?)
            }
        })
    }

    pub(crate) fn contains(&self, position: Position) -> bool {
        self.raft.log().entries().contains(position.into())
    }

    /// The indexes of the entries that are stored, or will be with this round.
    fn indexes(&self) -> RangeInclusive<u64> {
        self.record.base.index + 1..=self.record.base.index + self.payloads.sizes.len() as u64
    }

    /// All indexes that may be in the store.
    pub(crate) fn stored_indexes(&self) -> impl Iterator<Item = u64> {
        self.indexes().chain(self.output.entries.keys().copied())
    }

    /// Begins with the stored entries after the record's base.
    pub(super) fn load(&mut self, entries: impl IntoIterator<Item = Entry>) {
        let mut outlines = LogEntries::new(self.record.base.into());
        for (index, entry) in (self.record.base.index + 1..).zip(entries) {
            outlines.push(outline(&mut self.nodes, &entry));
            self.payloads.push(index, &entry, index <= self.applied);
        }

        let config = numbered(&mut self.nodes, &self.record.config.clone());
        self.restart(Log::new(config, outlines));
        self.synced = self.last().index;
        self.unsynced.iter_mut().for_each(|round| round.last = 0);
        super::syncing::forget_applied_rounds(&mut self.unsynced);
    }

    pub(super) fn store(&mut self, index: u64, entry: Entry) {
        debug_assert_eq!(index, self.indexes().end() + 1, "the log has no gaps");
        // Raft uses new members as soon as they are in the log, before their commit.
        if let Entry::Config(config) = &entry {
            self.config = config.clone();
        }
        self.payloads.push(index, &entry, false);
        self.output.entries.insert(index, Some(entry));
        self.output.needs_sync = true;
    }

    /// Stores the terms and members that the library has appended.
    pub(super) fn store_own_entries(&mut self) {
        while let index = self.indexes().end() + 1
            && let Some(entry) = self.entry(index, &|_| None)
        {
            self.store(index, entry);
        }
    }

    fn truncate(&mut self, last: u64) {
        if last >= *self.indexes().end() {
            return;
        }
        for index in last + 1..=*self.indexes().end() {
            self.payloads.bytes -= self.payloads.sizes.pop_back().unwrap_or_default();
            self.payloads.cached.remove(&index);
            self.output.entries.insert(index, None);
        }
        self.synced = self.synced.min(last);
        self.unsynced.iter_mut().for_each(|round| round.last = round.last.min(last));
        self.config = named(&self.nodes, self.raft.config());
        self.output.needs_sync = true;
    }

    pub(super) fn append(&mut self, from: ReplicaId, mut append: Append, input: ReplicaInput) {
        // The copy will replace the log, so take no entries and no commit until then.
        if self.record.needs_copy {
            append = Append { previous: self.last(), entries: Vec::new(), commit: 0, ..append };
        }

        let outlines = append.entries.iter().map(|entry| outline(&mut self.nodes, entry));
        let entries = LogEntries::from_iter(append.previous.into(), outlines);
        // Compare now: `step` adds the entries to the library's log.
        let known = entries.iter_with_positions().take_while(|(at, _)| self.contains((*at).into())).count();
        let fits = self.contains(append.previous);

        let (term, commit_index) = (append.term.into(), append.commit.into());
        self.step(
            &noraft::Message::AppendEntriesCall { from: from.into(), term, commit_index, entries },
            input,
        );
        if self.leading.is_some() {
            return tracing::error!(
                "a group of entities has two leaders in one term: a disk has lost a vote"
            );
        }

        // A late or repeated append must not remove the entries after it. They may have been acknowledged.
        let has_news = fits && known < append.entries.len();
        let kept = if has_news { append.previous.index + known as u64 } else { self.last().index };
        self.truncate(kept);
        for (index, entry) in (kept + 1..).zip(append.entries.into_iter().skip(known)).filter(|_| has_news) {
            self.store(index, entry);
        }
        debug_assert_eq!(*self.indexes().end(), self.last().index, "both logs are the same");

        if kept < self.applied {
            tracing::error!(
                "a committed entry of entities was lost with a disk; this replica is copied again"
            );
            self.distrust_rows();
        }
    }

    /// The rows of the next entry that is committed and not applied yet. They must be written with this round.
    pub(crate) fn take_committed(&mut self) -> Option<Blob> {
        let commit = self.raft.commit_index().get().min(self.synced);
        if commit <= self.applied || self.record.needs_copy {
            return None;
        }
        let next = self.payloads.cached.range(self.applied + 1..=commit).next();
        self.applied = next.map_or(commit, |(index, _)| *index);
        next.map(|(_, rows)| rows.clone())
    }

    /// The last applied entry, and the members at that time.
    pub(crate) fn applied(&self) -> Option<(Position, Config)> {
        let (position, config) = self.raft.log().get_position_and_config(self.applied.into())?;
        Some((position.into(), named(&self.nodes, config)))
    }

    pub(super) fn is_config_committed(&self) -> bool {
        let applied = self.raft.log().get_position_and_config(self.applied.into());
        // Compare addresses, because an earlier entry can have equal members.
        applied.is_some_and(|(_, config)| std::ptr::eq(config, self.raft.config()))
    }

    /// Records what has been applied, and trims the log behind it.
    pub(super) fn checkpoint(&mut self, input: ReplicaInput) {
        let base = self.record.base.index;
        let mut needed_after = self.applied;
        if let Some(leading) = &self.leading {
            needed_after = leading.matched_by_all().min(self.applied);
            let times = if leading.has_follower_catching_up(input) { CATCHING_UP_TIMES } else { 1 };

            // A start reads the whole log. So it does not outgrow the rows, unless an archive or a copy needs it.
            let is_only_for_absent = times == 1 && self.kept_after == u64::MAX;
            let bytes_max = if is_only_for_absent {
                input.log_bytes_max.min(self.copy_bytes)
            } else {
                input.log_bytes_max * times
            };
            let mut excess = self.payloads.bytes.saturating_sub(bytes_max);
            let is_excess = |bytes: &&usize| {
                let before = excess;
                excess = excess.saturating_sub(**bytes);
                before > 0
            };
            let excess_through = self
                .payloads
                .sizes
                .iter()
                .take_while(is_excess)
                .zip(base + 1..)
                .last()
                .map_or(0, |(_, index)| index);

            // Followers may have entries before this base, which an archive can still need.
            self.trim =
                needed_after.max(base).min(self.kept_after).max(leading.unreadable).max(excess_through);
        }

        // A full disk keeps nothing for an archive, whatever the leader says.
        if self.leading.is_none() && input.fitness == super::Fitness::Full {
            self.trim = self.applied;
        }

        let uncached = needed_after.max(self.applied.saturating_sub(CACHED_ENTRIES_MAX));
        while let Some(oldest) = self.payloads.cached.first_entry().filter(|oldest| *oldest.key() <= uncached)
        {
            oldest.remove();
        }

        // New rows need the entries that were applied while they were copied.
        let waits_for_rows =
            input.has_damaged_rows && self.payloads.bytes < input.log_bytes_max * CATCHING_UP_TIMES;
        // A crash can lose rows that are not synced. Their entries must stay, so that they can be applied again.
        let trim = if waits_for_rows { base } else { self.trim.min(self.applied_durably) };
        let trim = trim.clamp(base, base + TRIMMED_AT_A_TIME_MAX);

        let is_large = self.payloads.bytes > CHECKPOINT_BYTES;
        let is_urgent = self.leading.as_ref().is_some_and(|leading| leading.unreadable > base);
        self.has_new_record |= is_urgent;
        self.output.needs_sync |= is_urgent;
        let every = if is_large || is_urgent {
            1
        } else {
            knobs::bound("entries of a checkpoint", CHECKPOINT_ENTRIES)
        };
        if (self.applied_durably - self.record.applied).max(trim - base) < every as u64 {
            return;
        }
        self.trim_through(trim);
    }

    fn trim_through(&mut self, trim: u64) {
        let base = self.record.base.index;
        let Some((position, config)) = self.raft.log().get_position_and_config(trim.into()) else { return };
        let config = config.clone();
        if self.raft.handle_snapshot_installed(position, config.clone()) {
            self.payloads.bytes -= self.payloads.sizes.drain(..(trim - base) as usize).sum::<usize>();
            self.output.entries.extend((base + 1..=trim).map(|index| (index, None)));
            self.record.base = position.into();
            self.record.config = named(&self.nodes, &config);
            self.record.applied = self.applied_durably;
            self.has_new_record = true;
        }
    }

    /// Stores the record and the log with this round, from memory. Entries that are only on the disk are trimmed.
    pub(crate) fn store_again(&mut self) {
        let first_cached = self.payloads.cached.keys().next().map_or(u64::MAX, |index| index - 1);
        let trim = first_cached.min(self.applied).min(self.last().index);
        if trim > self.record.base.index {
            // The library lets a leader trim only what it has committed itself.
            if self.leading.is_some() && self.raft.commit_index().get() < trim {
                self.restart(self.raft.log().clone());
            }
            self.applied_durably = self.applied;
            self.trim_through(trim);
        }

        for index in self.indexes() {
            let entry = self.entry(index, &|_| None);
            debug_assert!(entry.is_some(), "what is not applied is in memory");
            self.output.entries.extend(entry.map(|entry| (index, Some(entry))));
        }
        self.save();
    }

    /// Replaces damaged rows by copied ones that have at least the entry at `base`. The log stays, because a majority
    /// may need it. Returns false if it does not reach back that far.
    pub(crate) fn replace_rows(
        &mut self,
        base: Position,
        generation: Generation,
        read: &dyn Fn(u64) -> Option<Blob>,
    ) -> bool {
        if self.leading.is_some() || self.record.needs_copy || !self.contains(base) {
            return false;
        }
        let again = (base.index + 1..=self.applied).map(|index| Some((index, self.entry(index, read)?)));
        let Some(again) = again.collect::<Option<Vec<_>>>() else { return false };

        let rows = |(index, entry)| if let Entry::Rows(rows) = entry { Some((index, rows)) } else { None };
        self.payloads.cached.extend(again.into_iter().filter_map(rows));
        super::syncing::forget_applied_rounds(&mut self.unsynced);
        self.record.generation = Some(generation);
        (self.record.applied, self.applied, self.applied_durably) = (base.index, base.index, base.index);
        self.save();
        true
    }

    /// Goes on with copied rows that have at least the entry at `base`. Returns false if they are not needed any more.
    pub(crate) fn install(&mut self, base: Position, config: Config, generation: Generation) -> bool {
        if !self.record.needs_copy && (base.index <= self.applied || self.contains(base)) {
            return false;
        }

        self.truncate(self.record.base.index);
        if base.term > self.record.term {
            (self.record.term, self.record.voted_for) = (base.term, None);
        }
        self.record.base = base;
        self.record.config = config;
        self.record.generation = Some(generation);
        self.record.needs_copy = false;
        (self.record.applied, self.applied, self.applied_durably) = (base.index, base.index, base.index);

        // `load` forgets the leader. The ping makes the leader send the entries after the copy at once.
        let leader = self.election.leader();
        self.load([]);
        self.save();
        if let Some((id, node)) = leader {
            self.election.follow(id, node);
            self.send(id, node, super::Body::Ping);
        }
        true
    }

    /// Makes this replica the only voter, with all that its log has. For a group that has lost its majority for good.
    pub(crate) fn take_over(&mut self, node: NodeId, term: u64) {
        let alone = Config { voters: Members::from([(self.id(), node)]), ..Config::default() };
        let mut entries = self.raft.log().entries().clone();
        self.record.term = term.max(self.record.term + 1);
        self.record.needs_copy = false;
        // The log of a torn copy can end before what was applied.
        self.applied = self.applied.min(self.last().index);
        super::syncing::forget_applied_rounds(&mut self.unsynced);
        self.applied_durably = self.applied_durably.min(self.applied);
        self.record.applied = self.record.applied.min(self.applied);

        for entry in [Entry::Term(self.record.term), Entry::Config(alone)] {
            entries.push(outline(&mut self.nodes, &entry));
            self.store(entries.last_position().index.get(), entry);
        }
        self.restart(Log::new(self.raft.log().snapshot_config().clone(), entries));
        self.save();
    }
}

/// The size of the last so many entries.
pub(super) fn bytes_of_last(payloads: &Payloads, entries: u64) -> usize {
    payloads.sizes.iter().rev().take(entries as usize).sum()
}

fn outline(nodes: &mut Members, entry: &Entry) -> LogEntry {
    match entry {
        Entry::Term(term) => LogEntry::Term((*term).into()),
        Entry::Config(config) => LogEntry::ClusterConfig(numbered(nodes, config)),
        Entry::Rows(_) => LogEntry::Command,
    }
}

pub(super) fn numbered(nodes: &mut Members, config: &Config) -> ClusterConfig {
    nodes.extend(config.all());
    let ids = |members: &Members| members.keys().map(|id| (*id).into()).collect();
    ClusterConfig {
        voters: ids(&config.voters),
        new_voters: ids(&config.new_voters),
        non_voters: ids(&config.learners),
    }
}

pub(super) fn named(nodes: &Members, config: &ClusterConfig) -> Config {
    let named = |ids: &BTreeSet<noraft::NodeId>| ids.iter().map(|id| (id.get(), nodes[&id.get()])).collect();
    Config {
        voters: named(&config.voters),
        new_voters: named(&config.new_voters),
        learners: named(&config.non_voters),
    }
}
