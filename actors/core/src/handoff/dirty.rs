//! Which keys of a vnode have changed since they were sent to the new owner. A key is *dirty* from a merge until the
//! new owner has acknowledged data that was read after that merge. This module decides which keys must be read and sent
//! again. The vnode must store each dirty key in the same batch as the change that it is for.
//!
//! Without dirty keys, a transfer that resumes by key alone would lose a write to a key that was already sent (found by
//! model checking, in 23 steps with one broken connection). Dirty keys are on disk, and not only in memory, because a
//! transfer also resumes after the source was killed.

use crate::knobs;
use crate::limits::DIRTY_KEYS_MAX;
use std::collections::BTreeMap;

/// The number of a change within a run of the vnode. Later changes of a key have higher numbers.
pub type Change = u64;

#[derive(Clone, PartialEq, Eq, Debug)]
struct DirtyKey {
    change: Change,
    fetched: Option<Change>,
}

/// What a vnode must store for a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Marked {
    /// The key was clean. Store it as dirty in the same batch as the change.
    New,
    /// The key is already dirty.
    Again,
    /// There were too many dirty keys, and all are dropped. Remove the dirty keys and the record of the transfer in the
    /// same batch as the change, and tell the sender ([`super::SendingEvent::MarksLost`]), which begins anew.
    TooMany,
}

/// The keys of a vnode whose latest change the new owner has not acknowledged.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DirtyKeys {
    keys: BTreeMap<Vec<u8>, DirtyKey>,
    changes: Change,
    unfetched: usize,
}

impl DirtyKeys {
    /// Restores the dirty keys that an earlier run left on disk.
    pub fn found(keys: impl IntoIterator<Item = Vec<u8>>) -> Self {
        Self::found_after(0, keys)
    }

    /// Like [`Self::found`], but with change numbers above `changes`: an acknowledgement for what an earlier run of the
    /// vnode has read must not match a change of this run.
    pub fn found_after(changes: Change, keys: impl IntoIterator<Item = Vec<u8>>) -> Self {
        let mut found = Self { changes, ..Self::default() };
        for key in keys {
            found.mark(key);
        }
        found
    }

    /// Records that a turn has changed this key.
    pub fn mark(&mut self, key: Vec<u8>) -> Marked {
        self.changes += 1;
        let change = self.changes;
        if let Some(entry) = self.keys.get_mut(&key) {
            if entry.fetched == Some(entry.change) {
                self.unfetched += 1;
            }
            entry.change = change;
            return Marked::Again;
        }
        if self.keys.len() >= knobs::bound("dirty keys", DIRTY_KEYS_MAX) {
            self.keys.clear();
            self.unfetched = 0;
            return Marked::TooMany;
        }
        self.keys.insert(key, DirtyKey { change, fetched: None });
        self.unfetched += 1;
        Marked::New
    }

    /// Begins a session. Everything that an earlier session has read counts as not sent, because it may never have
    /// arrived.
    pub fn begin_session(&mut self) {
        for entry in self.keys.values_mut() {
            entry.fetched = None;
        }
        self.unfetched = self.keys.len();
    }

    /// Returns up to `keys_max` dirty keys, which must be read and sent in this turn. From now on they count as read.
    pub fn fetch(&mut self, keys_max: usize) -> Vec<(Vec<u8>, Change)> {
        debug_assert!(self.unfetched <= self.keys.len(), "every unfetched key is dirty");

        let mut fetched = Vec::new();
        for (key, entry) in &mut self.keys {
            if fetched.len() >= keys_max || self.unfetched == 0 {
                break;
            }
            if entry.fetched != Some(entry.change) {
                entry.fetched = Some(entry.change);
                self.unfetched -= 1;
                fetched.push((key.clone(), entry.change));
            }
        }
        fetched
    }

    /// The key was read at this change but not sent, because the batch was full.
    pub fn put_back(&mut self, key: &[u8], change: Change) {
        if let Some(entry) = self.keys.get_mut(key)
            && entry.change == change
            && entry.fetched == Some(change)
        {
            entry.fetched = None;
            self.unfetched += 1;
        }
    }

    /// The new owner has what was read of the key at this change. Returns whether the key is clean now, so that its
    /// record must be removed. It is not if it has changed since.
    pub fn acknowledged(&mut self, key: &[u8], change: Change) -> bool {
        let clean = self.keys.get(key).is_some_and(|entry| entry.change == change);
        if clean
            && let Some(entry) = self.keys.remove(key)
            && entry.fetched != Some(change)
        {
            self.unfetched = self.unfetched.saturating_sub(1);
        }
        clean
    }

    /// The number of dirty keys that are not read yet.
    pub fn unfetched(&self) -> usize {
        self.unfetched
    }

    /// The number of dirty keys.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether no key is dirty.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u32) -> Vec<u8> {
        n.to_be_bytes().to_vec()
    }

    #[test]
    fn key_is_clean_only_when_its_last_change_is_acknowledged() {
        let mut dirty = DirtyKeys::default();
        assert_eq!(dirty.mark(key(1)), Marked::New);
        let first = dirty.fetch(10);
        assert_eq!((first.len(), dirty.unfetched()), (1, 0));
        assert_eq!(dirty.mark(key(1)), Marked::Again);
        assert_eq!(dirty.unfetched(), 1);
        assert!(!dirty.acknowledged(&key(1), first[0].1), "it has changed since");
        let second = dirty.fetch(10);
        assert!(dirty.acknowledged(&key(1), second[0].1));
        assert!(dirty.is_empty() && dirty.unfetched() == 0);
        assert!(!dirty.acknowledged(&key(1), second[0].1), "once");
    }

    #[test]
    fn a_new_session_and_a_full_batch_read_again() {
        let mut dirty = DirtyKeys::found([key(1), key(2), key(3)]);
        assert_eq!(dirty.fetch(2).len(), 2);
        assert_eq!(dirty.unfetched(), 1);
        dirty.begin_session();
        assert_eq!(dirty.unfetched(), 3);
        let read = dirty.fetch(10);
        dirty.put_back(&read[1].0, read[1].1);
        dirty.put_back(&read[1].0, read[1].1);
        assert_eq!(dirty.unfetched(), 1);
        assert_eq!(dirty.fetch(10)[0].0, key(2));
    }

    #[test]
    fn too_many_dirty_keys_are_forgotten_and_said_to_be() {
        let mut dirty = DirtyKeys::default();
        for n in 0..DIRTY_KEYS_MAX as u32 {
            assert_eq!(dirty.mark(key(n)), Marked::New);
        }
        assert_eq!(dirty.mark(key(7)), Marked::Again);
        assert_eq!(dirty.mark(key(u32::MAX)), Marked::TooMany);
        assert!(dirty.is_empty());
    }
}
