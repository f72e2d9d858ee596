//! A message to all partitions must change nothing, like any read. It can touch every key of the actor, so this module
//! compares the keys with what is stored, before and after its handler, and restores them if it has changed one.

use super::Dispatcher;
use crate::actor::supervision::{AfterCommit, Work};
use crate::actor::{ActorModule, Entries};
use ringwork_core::knobs;
use ringwork_core::module::entries::Mode;
use ringwork_core::ring::KeyHash;
use ringwork_core::wire::blob::Blob;
use std::collections::BTreeSet;

/// The entries that one read compares, which takes some milliseconds. The next read goes on with the following ones.
const COMPARED_ENTRIES_MAX: usize = 4096;

impl<A: ActorModule> Dispatcher<A> {
    /// Runs a part of a handler. Returns `None` if that has changed an entry.
    pub(super) fn watch_all_keys<T>(&self, actor: &mut A, run: impl FnOnce(&mut A) -> T) -> Option<T> {
        let (keys, are_all) = self.next_keys();

        // A key that differs already was not changed by this read. If not all keys are compared each time, an earlier
        // read may have changed it unnoticed.
        let before =
            if are_all { self.differing(&keys, COMPARED_ENTRIES_MAX, actor) } else { BTreeSet::new() };
        let result = run(actor);
        if self.differing(&keys, COMPARED_ENTRIES_MAX, actor).is_subset(&before) {
            return Some(result);
        }

        let all = self.versions.borrow().keys_after(&[], usize::MAX);
        let mut restore = Vec::new();
        let mut afterwards = Vec::new();
        for key in self.differing(&all, usize::MAX, actor) {
            restore.extend(self.take_back(&key, actor));
            afterwards.push(Work::Restored);
        }

        let guard = AfterCommit(self.inbox.clone(), afterwards);
        self.inbox.place.unasked().with_guard(guard).finish(self.commit_of(Vec::new(), restore, true));
        None
    }

    /// How many keys of the asked partition the actor has. Among incomplete replicas, the fullest one answers best.
    pub(super) fn keys_covered(&self, mode: Mode) -> u64 {
        let size = self.node().ring.load().size();
        let keys = self.versions.borrow().keys_after(&[], usize::MAX);
        let modes = keys.iter().map(|key| Mode::Group(size.partition_of(&KeyHash::of(A::SERVICE, key))));
        modes.filter(|of_key| *of_key == mode).count() as u64
    }

    /// The keys to compare now, and whether the actor has no others.
    fn next_keys(&self) -> (Vec<Blob>, bool) {
        let versions = self.versions.borrow();
        let mut after = self.last_compared.take();
        if versions.keys_after(&after, 1).is_empty() {
            after = Blob::default();
        }
        let mut keys = versions.keys_after(&after, COMPARED_ENTRIES_MAX);

        let has_more = |last: &&Blob| !versions.keys_after(last, 1).is_empty();
        let last = keys.last().filter(has_more).cloned();
        let are_all = after.is_empty() && last.is_none();
        self.last_compared.set(last.unwrap_or_default());

        // Only the last key can have more entries than the limit. It would block the actor for long.
        keys.pop_if(|key| !knobs::checks_all() && versions.has_more_than(key, COMPARED_ENTRIES_MAX));
        (keys, are_all)
    }

    /// Those of these keys, and of the actor's first `new_keys_max` keys, whose changes nothing is going to store.
    fn differing(&self, keys: &[Blob], new_keys_max: usize, actor: &mut A) -> BTreeSet<Blob> {
        let mut new_keys = Vec::new();
        actor.entries().visit_keys(new_keys_max, &mut |key| {
            if !self.versions.borrow().has_key(key.as_bytes()) {
                new_keys.push(Blob::from(key.as_bytes()));
            }
        });

        let is_pending = |key: &Blob| {
            self.holds.borrow().contains_key(key) || self.inbox.is_changed(&String::from_utf8_lossy(key))
        };
        let changed = keys.iter().chain(&new_keys).filter(|key| self.has_changes(key, Vec::new(), actor));
        changed.filter(|key| !is_pending(key)).cloned().collect()
    }
}
