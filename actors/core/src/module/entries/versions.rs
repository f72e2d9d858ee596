//! The version of each entry that an actor has. The actor is ahead of its vnode by the changes that are not committed
//! yet, and behind it by the news that it has not got yet. This module decides which of the actor's entries a call has
//! changed, which version they get, and which news the actor takes.

use super::EntryModule;
use super::protocol::DATED_BACK_MS_MAX;
use super::stored::Entry;
use crate::clock::hybrid::HybridTime;
use crate::knobs;
use crate::module::call_id::CallId;
use crate::module::item::order::Ordered;
use crate::module::item::{prefix_of, prefixed};
use crate::module::store::InlineKey;
use crate::wire::blob::Blob;
use siphasher::sip::SipHasher13;
use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use std::ops::Bound;

/// A key with more entries than this gets a stored [`Summary`].
const SUMMED_UP_ABOVE: usize = 32;
/// A key is small with up to this many entries.
const SMALL_ENTRIES_MAX: usize = 16;

#[derive(Clone, Copy)]
struct Version {
    replaced: CallId,
    written: CallId,
    is_removed: bool,
    /// The hash of the encoded value that the actor has; 0 if it has none.
    hash: u64,
}

impl Version {
    /// Removals are not part of a digest, because replicas forget them at different times.
    fn digest(&self, id: &[u8]) -> u64 {
        if self.is_removed {
            0
        } else {
            SipHasher13::new_with_keys(self.hash, self.written.time().0).hash(id)
        }
    }
}

/// The digest of the entries of a key, and the time of their last change.
#[derive(Clone, Copy, Default)]
struct Summary {
    digest: u64,
    latest: HybridTime,
}

impl Summary {
    fn replace(&mut self, id: &[u8], before: Option<Version>, after: &Version) {
        let before = before.map_or(0, |before| before.digest(id));
        self.digest = self.digest.wrapping_sub(before).wrapping_add(after.digest(id));
        self.latest = self.latest.max(after.written.time());
    }
}

/// What follows from the actor's present value of an entry.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub enum Change {
    /// This version has to be stored.
    Written(Entry),
    /// A later call has written the entry, so the actor has to get that version back. This one would follow it.
    Overtaken(Entry),
}

/// The call that has changed an entry.
#[derive(Clone, Copy)]
pub struct Writer {
    call: CallId,
    is_alone: bool,
    names_entries: bool,
    /// For a change without a call: the least version of a removal or a new entry.
    floor: Option<CallId>,
}

impl Writer {
    /// `is_alone`: the call runs only at this replica, so its writes are ordered after all versions here.
    /// `names_entries`: the call has declared which entries it writes.
    pub fn new(call: CallId, is_alone: bool, names_entries: bool) -> Self {
        Self { call, is_alone, names_entries, floor: None }
    }

    /// For what an actor has changed without a call. Its versions are as low as possible, so that unseen writes win,
    /// unless they are joined. It may remove entries only if a majority has been read (`is_checked`).
    #[doc(hidden)]
    pub fn without_call(now: CallId, is_checked: bool) -> Self {
        // A call that is under way may have been dated back, too.
        let earliest = HybridTime::at_ms(now.time().milliseconds().saturating_sub(2 * DATED_BACK_MS_MAX));
        let floor = if is_checked { CallId::default().at(earliest) } else { CallId::default().next() };
        Self { floor: Some(floor), ..Self::new(now, true, false) }
    }
}

/// The version and the hash of each entry that an actor has.
pub struct Versions<M> {
    entries: BTreeMap<InlineKey, Version>,
    /// For the large keys that were read, so that the next read does not visit all their entries.
    summaries: BTreeMap<InlineKey, Summary>,
    /// Keys that calls have found not to be small, so that the next call does not count their entries.
    large_keys: BTreeSet<InlineKey>,
    /// The latest call to all replicas that has not named its entries, by the hash of its key. See [`Self::follows`].
    unnamed: BTreeMap<u8, CallId>,
    module: PhantomData<M>,
}

impl<M> Default for Versions<M> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            summaries: BTreeMap::new(),
            large_keys: BTreeSet::new(),
            unnamed: BTreeMap::new(),
            module: PhantomData,
        }
    }
}

fn hash_of(value: Option<&[u8]>) -> u64 {
    value.map_or(0, |value| SipHasher13::new().hash(value).max(1))
}

/// Keys that share a slot only cause some needless writes.
fn slot_of(key: &[u8]) -> u8 {
    SipHasher13::new().hash(key) as u8
}

impl<M: EntryModule> Versions<M> {
    /// Records a call, and returns an earlier one with a later version that its changes have to follow. That one may
    /// still be on its way to another replica, where it would change entries that it has not seen here.
    pub fn follows(&mut self, key: &[u8], writer: Writer) -> Option<CallId> {
        let slot = slot_of(key);
        let later = self.unnamed.get(&slot).copied().filter(|latest| *latest > writer.call);
        if later.is_none() && !writer.is_alone && !writer.names_entries {
            self.unnamed.insert(slot, writer.call);
        }
        later.filter(|_| M::JOIN.is_none())
    }

    fn of_key<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a Version)> {
        let from = self.entries.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        from.map_while(move |(stored, version)| Some((stored.strip_prefix(prefix)?, version)))
    }

    /// The encoded ids of the entries that the actor had of a key.
    pub fn ids(&self, key: &[u8]) -> Vec<Vec<u8>> {
        let prefix = prefix_of(key);
        self.of_key(&prefix).filter(|(_, version)| version.hash != 0).map(|(id, _)| id.to_vec()).collect()
    }

    /// Whether the actor has had entries of this key.
    #[doc(hidden)]
    pub fn has_key(&self, key: &[u8]) -> bool {
        self.of_key(&prefix_of(key)).next().is_some()
    }

    /// The keys after `after`, in their order, until they have `entries_max` entries together.
    #[doc(hidden)]
    pub fn keys_after(&self, after: &[u8], entries_max: usize) -> Vec<Blob> {
        let mut keys = Vec::<Blob>::new();
        let mut prefix = prefix_of(after);
        let from = self.entries.range::<[u8], _>((Bound::Included(&*prefix.clone()), Bound::Unbounded));

        let mut count = 0;
        for (stored, _) in from {
            let is_new = !stored.starts_with(&prefix);
            count += usize::from(is_new || !keys.is_empty());
            if count > entries_max {
                break;
            }
            if let Some(key) = is_new.then(|| Vec::<u8>::take(&mut &**stored)).flatten() {
                prefix = prefix_of(&key);
                keys.push(key.into());
            }
        }
        keys
    }

    /// Whether it is cheap to compare all entries of a key. Removals that are remembered count as entries.
    pub fn is_small(&self, key: &[u8]) -> bool {
        !self.large_keys.contains(key)
            && !self.has_more_than(key, knobs::bound("entries of a small key", SMALL_ENTRIES_MAX))
    }

    /// Whether a key has more entries and removals than this.
    #[doc(hidden)]
    pub fn has_more_than(&self, key: &[u8], entries: usize) -> bool {
        self.of_key(&prefix_of(key)).nth(entries).is_some()
    }

    /// The digest of the entries of a key, and the time of its last change.
    pub fn digest(&mut self, key: &[u8]) -> (u64, HybridTime) {
        let summary = self.summaries.get(key).copied().unwrap_or_else(|| {
            let mut summary = Summary::default();
            let prefix = prefix_of(key);
            let count = self.of_key(&prefix).map(|(id, version)| summary.replace(id, None, version)).count();
            if count > knobs::bound("entries without a summary", SUMMED_UP_ABOVE) {
                self.summaries.insert(InlineKey::from_slice(key), summary);
            }
            summary
        });

        let unnamed = self.unnamed.get(&slot_of(key)).copied().unwrap_or_default();
        (summary.digest, summary.latest.max(unnamed.time()))
    }

    fn sum_up(&mut self, key: &[u8], id: &[u8], before: Option<Version>, after: &Version) {
        if let Some(summary) = self.summaries.get_mut(key) {
            summary.replace(id, before, after);
        }
    }

    /// Whether the actor has these entries, each in this version or a later one.
    pub fn has(&self, needs: &[(Blob, CallId)]) -> bool {
        needs.iter().all(|(stored, least)| {
            self.entries.get(&**stored).is_some_and(|version| version.written >= *least)
        })
    }

    /// Whether `value` is another one than the actor had.
    pub fn differs(&self, key: &[u8], id: &[u8], value: Option<&[u8]>) -> bool {
        self.entries.get(&*prefixed(key, id)).map_or(0, |version| version.hash) != hash_of(value)
    }

    /// Whether another replica's version of an entry forbids the actor's change of it without a call. `is_differing`
    /// says that not all replicas have that version, and `removes` that the change is a removal.
    #[doc(hidden)]
    pub fn conflicts(&self, theirs: &Entry, is_differing: bool, removes: bool, writer: Writer) -> bool {
        let Some(ours) = self.entries.get(&*theirs.stored_key()) else {
            // An old tombstone may have expired here already.
            return theirs.value.is_some() || Some(theirs.written()) >= writer.floor;
        };

        match theirs.rank().cmp(&(ours.replaced, !ours.is_removed)) {
            std::cmp::Ordering::Less => false,
            std::cmp::Ordering::Greater => theirs.value.is_some() || !removes,
            // A removal also ends the parts of a joined value that have not arrived here.
            std::cmp::Ordering::Equal => {
                M::JOIN.is_some() && removes && (is_differing || theirs.written() != ours.written)
            }
        }
    }

    /// Records the actor's value after a call; `None` if that is no change.
    pub fn change(
        &mut self,
        (key, id): (&Blob, &[u8]),
        value: Option<Blob>,
        writer: Writer,
    ) -> Option<Change> {
        let Writer { call, is_alone, names_entries, floor } = writer;
        let hash = hash_of(value.as_deref());
        let is_removed = value.is_none();
        let place = self.entries.entry(InlineKey::from_slice(&prefixed(key, id)));
        let before = match &place {
            std::collections::btree_map::Entry::Occupied(before) => Some(*before.get()),
            std::collections::btree_map::Entry::Vacant(_) => None,
        };
        // A named entry is written even if it looks the same: this replica may lack the value that the call replaces.
        let is_forced = names_entries && before.is_none_or(|before| before.written < call);
        if before.map_or(0, |before| before.hash) == hash && !is_forced {
            return None;
        }

        let is_joined = M::JOIN.is_some() && !is_removed;
        let written = match floor.filter(|_| !is_joined) {
            // A tombstone expires by its version, so that must be recent.
            Some(floor) if is_removed => before.map_or(floor, |before| floor.max(before.written.next())),
            Some(floor) => before.map_or(floor, |before| before.written.next()),
            None => before.map_or(call, |before| call.above(before.written)),
        };
        let replaced =
            if is_joined { before.map(|before| before.replaced).unwrap_or_default() } else { written };
        let changed = is_joined.then_some(written);
        let entry = Entry { key: key.clone(), id: id.into(), replaced, changed, value };

        // Values that are joined do not replace each other, so their order does not matter.
        let hides = |before: &Version| before.written > call && (before.is_removed || !is_joined);
        let (version, change) = match before.filter(|before| !is_alone && hides(before)) {
            Some(before) => (Version { hash, ..before }, Change::Overtaken(entry)),
            None => (Version { replaced, written, is_removed, hash }, Change::Written(entry)),
        };
        *place.or_insert(version) = version;
        self.sum_up(key, id, before, &version);
        if before.is_none() && !self.large_keys.contains(&**key) && !self.is_small(key) {
            self.large_keys.insert(InlineKey::from_slice(key));
        }
        Some(change)
    }

    /// What the actor has to have once it learns of `news`; `None` if it has something later. `current` encodes its
    /// present value.
    pub fn join(&self, news: Entry, current: impl FnOnce() -> Option<Blob>) -> Option<Entry> {
        let Some(version) = self.entries.get(&*news.stored_key()) else { return Some(news) };
        match news.rank().cmp(&(version.replaced, !version.is_removed)) {
            std::cmp::Ordering::Less => None,
            std::cmp::Ordering::Equal if M::JOIN.is_some() && !version.is_removed => {
                let ours = Entry { changed: Some(version.written), value: current(), ..news.clone() };
                Some(news.join::<M>(ours))
            }
            _ => Some(news),
        }
    }

    /// Records that the actor has got `entry`, and encodes it as `value`.
    pub fn got(&mut self, entry: &Entry, value: Option<&[u8]>) {
        let (replaced, written, is_removed) = (entry.replaced, entry.written(), entry.value.is_none());
        let version = Version { replaced, written, is_removed, hash: hash_of(value) };
        let before = self.entries.insert(InlineKey::from_slice(&entry.stored_key()), version);
        self.sum_up(&entry.key, &entry.id, before, &version);
    }

    /// Drops a removal that the vnode has forgotten.
    pub fn forget(&mut self, removal: &Entry) {
        let stored = removal.stored_key();
        let is_same = |version: &Version| version.is_removed && version.written == removal.written();
        if self.entries.get(&*stored).is_some_and(is_same) {
            self.entries.remove(&*stored);
            // The key may be small now.
            self.summaries.remove(removal.key());
            self.large_keys.remove(removal.key());
        }
    }
}
