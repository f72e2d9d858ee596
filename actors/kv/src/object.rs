//! Objects: the current values under a name, and their history. This module defines the effects of a write, how the
//! states of two replicas are joined, which value is returned if a bucket shows only one, and what is left of a deleted
//! object. It does not know the store or the clock, and does not assign dots.
//!
//! The values are a dotted version vector set ([`Dvvs`]). The state also has the latest time of all writes. Both only
//! grow, so the state is a join-semilattice for all bucket properties: *which* of several values counts is decided by
//! reads and writes, never by a join.
//!
//! An object is *dead* if all its values are tombstones. It is *buried* if it has no values at all and only its history
//! is left. The history prevents outdated replicas from bringing deleted values back.

pub(crate) mod expiry;

use crate::content::{Content, vtag};
use crate::counter::Counter;
use crate::limits::KvInputError;
use crate::name::ObjectName;
use crate::operation::{KeyUse, Operation, OperationKey, REMEMBERED_ANYWAY, Remembered};
use crate::props::Datatype;
use ringwork_core::clock::dotted::{CausalContext, DottedSet};
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::ids::Dot;
use ringwork_core::module::vnode::Item;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::wire::Wire;
use serde::{Deserialize, Serialize};

/// The dotted version vector set of `ringwork-core`, under its name in the papers. Its laws are tested there.
pub type Dvvs<T> = DottedSet<T>;

/// Size of a replica id in an object's history.
const REPLICA_ID_BYTES: usize = 20;

/// How a bucket handles values that were written concurrently.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Conflicts {
    /// Keeps all of them, and clients merge them: `allow_mult`.
    Siblings,
    /// Keeps the one that was written last, by the clocks of the nodes. This is Riak's default for buckets without a
    /// type.
    #[default]
    Latest,
    /// Like `Latest`, but a write replaces everything that the coordinating replica has: `last_write_wins`.
    Overwrite,
    /// Keeps the one that was written first, and accepts no second one: `write_once`.
    First,
}

/// The state of an object.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Object {
    values: Dvvs<Content>,
    /// No known write of the object has a later time.
    latest: HybridTime,
}

/// One of the current values.
#[derive(Clone, Copy, Debug)]
pub struct Sibling<'a> {
    /// The write that created it.
    pub dot: Dot,
    /// The value and its metadata.
    pub content: &'a Content,
}

impl Sibling<'_> {
    /// Its entity tag.
    pub fn vtag(&self) -> String {
        vtag(self.dot)
    }
}

impl Object {
    /// An object that was never written.
    pub fn new() -> Self {
        Self::default()
    }

    /// The causal context of everything that this state includes. A write with this context replaces all current
    /// values.
    pub fn context(&self) -> CausalContext {
        self.values.context()
    }

    /// The latest time of all writes; zero if there were none.
    pub fn latest(&self) -> HybridTime {
        self.latest
    }

    /// The current values, including tombstones, sorted by replica id and then from newest to oldest.
    pub fn siblings(&self) -> impl Iterator<Item = Sibling<'_>> {
        self.values.dotted().map(|(dot, content)| Sibling { dot, content })
    }

    /// The same in the order in which clients get them: by the bytes of their values, as in Riak, and then by age.
    #[doc(hidden)]
    pub fn sorted_siblings(&self) -> impl Iterator<Item = Sibling<'_>> {
        let mut siblings: Vec<_> = self.siblings().collect();
        siblings
            .sort_by_key(|sibling| (&*sibling.content.value, sibling.content.modified, sibling.dot.counter));
        siblings.into_iter()
    }

    /// The number of current values, including tombstones.
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// Whether there are no values, not even tombstones.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Whether no bucket has anything to read: there are no values except tombstones.
    pub fn is_dead(&self) -> bool {
        self.values.values().all(|content| content.deleted)
    }

    /// Whether a bucket with this handling of conflicts has nothing to read. If only one value counts, it may be a
    /// tombstone, although there are older values that the deleting client had not seen.
    pub fn is_dead_in(&self, conflicts: Conflicts) -> bool {
        is_dead_in(&self.values, self.latest, conflicts)
    }

    /// Approximate size.
    pub fn bytes(&self) -> usize {
        let values: usize = self.values.values().map(Content::bytes).sum();
        values + self.context().len() * REPLICA_ID_BYTES
    }

    /// Joins another replica's state of the same object.
    pub fn join(&mut self, other: &Self) {
        self.values.sync_with(&other.values, |own, other| {
            own.join_writes(other);
            own.join_parts(other);
        });
        self.latest = self.latest.max(other.latest);
    }

    /// Whether this state has replaced all values of `older`, and so is the join of both.
    pub(crate) fn replaces(&self, older: &Self) -> bool {
        self.latest >= older.latest && self.values.replaces(&older.values)
    }

    /// Writes a value for a client that has seen `seen`. Returns false if the value was not stored, because `dot` is
    /// not a new one of its replica id (see [`Dvvs::put`]).
    ///
    /// Only the part of `seen` that this state includes is used. Otherwise a client could invent a context that deletes
    /// values before they are written. If a genuine context includes more, the caller must first join the states that
    /// it comes from.
    #[must_use = "where this is false the value was not stored"]
    pub fn put(&mut self, content: Content, seen: &CausalContext, dot: Dot, conflicts: Conflicts) -> bool {
        let own = self.context();
        let seen = if conflicts == Conflicts::Overwrite { own } else { seen.meet(&own) };
        let modified = content.modified;
        if !self.values.put(content, &seen, dot) {
            return false;
        }
        self.latest = self.latest.max(modified);
        drop_replaced(&mut self.values);
        keep_that_counts(&mut self.values, conflicts);
        true
    }

    /// Returns the time for a write that was requested at `at` by a client that has seen `seen`. It is later than the
    /// times of all values that the write replaces. If the latest value counts, and it was written after this request,
    /// returns its time as an error.
    pub(crate) fn time_of_write(
        &self,
        at: HybridTime,
        seen: &CausalContext,
        conflicts: Conflicts,
    ) -> Result<HybridTime, HybridTime> {
        let after = |time: HybridTime| at.max(HybridTime(time.0.saturating_add(1)));
        if seen.descends(&self.context()) {
            return Ok(after(self.latest));
        }
        let replaced = self.siblings().filter(|sibling| seen.contains(sibling.dot));
        let time = replaced.map(|sibling| after(sibling.content.modified)).max().unwrap_or(at);
        match conflicts {
            Conflicts::Latest | Conflicts::Overwrite if time <= self.latest => Err(self.latest),
            _ => Ok(time),
        }
    }

    /// Returns the writes that a new value must remember, for a client that has seen `seen`: the writes that it
    /// replaces, and those that the replaced values remember. The latest ones of each value come last, so that they are
    /// not forgotten before older ones of another value.
    pub(crate) fn remembered(&self, seen: &CausalContext, now: HybridTime) -> Vec<Remembered> {
        let replaced = self.siblings().filter(|sibling| seen.contains(sibling.dot));
        let mut writes: Vec<(usize, Remembered)> = Vec::new();
        for sibling in replaced {
            let of_value: Vec<Remembered> =
                sibling.content.remembered().chain(sibling.content.own_write()).collect();
            writes.extend(of_value.into_iter().rev().enumerate());
        }
        writes.sort_by_key(|(later, _)| std::cmp::Reverse(*later));
        let newest = writes.len().saturating_sub(REMEMBERED_ANYWAY);
        let needed =
            writes.into_iter().enumerate().filter(|(at, (_, write))| *at >= newest || write.is_needed(now));
        needed.map(|(_, (_, write))| write).collect()
    }

    /// Remembers a write for good, because another vnode was also asked to do it, and may do it much later.
    pub(crate) fn keep_write(&mut self, operation: &Operation) {
        let name = Remembered::request(operation).entry();
        self.values.for_each(|content| {
            content.keep_writes(|entry| entry.entry() == name);
        });
    }

    /// Changes how the values are represented, not what they say.
    pub(crate) fn change_values(&mut self, change: impl FnMut(&mut Content)) {
        self.values.for_each(change);
    }

    /// Whether this state includes the write, or has replaced its value.
    pub(crate) fn has_done(&self, operation: &Operation) -> bool {
        let name = Remembered::request(operation).entry();
        let mut writes =
            self.values.values().flat_map(|content| content.remembered().chain(content.own_write()));
        writes.any(|write| write.entry() == name)
    }

    /// Whether a client's key was used for this object, as far as that is remembered.
    pub(crate) fn use_of(&self, key: OperationKey, written: &Content) -> KeyUse {
        let uses = self.values.values().map(|content| content.use_of(key, written));
        uses.reduce(|one, other| if one == KeyUse::New { other } else { one }).unwrap_or(KeyUse::New)
    }

    /// Whether a write with this client's key was done, as far as that is remembered.
    pub fn has_key(&self, key: OperationKey) -> bool {
        self.use_of(key, &Content::tombstone()) != KeyUse::New
    }

    /// Whether the object was deleted with this client's key, as far as that is remembered.
    pub fn has_deleted(&self, key: OperationKey) -> bool {
        self.use_of(key, &Content::tombstone()) == KeyUse::Same
    }

    /// Returns what readers see: all values, or the one that counts. The history is complete in both cases, so a write
    /// with its context replaces all values.
    pub fn shown(mut self, conflicts: Conflicts) -> Self {
        show_once(&mut self.values);
        if self.len() > 1 {
            Counter::cancel_repeated(&mut self.values);
        }
        keep_that_counts(&mut self.values, conflicts);
        if was_deleted_last(&self.values, self.latest, conflicts) {
            self.values.retain(|_, _| false);
        }
        self.values.for_each(Content::forget_writes);
        self.values.for_each(Content::forget_parts);
        self
    }

    /// Whether [`Self::shown`] has the value with this dot, or another value of the same write.
    pub(crate) fn shows(&self, dot: Dot, conflicts: Conflicts) -> bool {
        let mut values = self.values.clone();
        drop_replaced(&mut values);
        keep_that_counts(&mut values, conflicts);
        !was_deleted_last(&values, self.latest, conflicts) && values.dotted().any(|(shown, _)| shown == dot)
    }

    /// Removes the tombstones of a dead object. The history is kept, so deleted values stay deleted. Returns whether
    /// anything was removed. A tombstone is kept if it remembers a write that several vnodes were asked to do. One of
    /// them may not know of the delete, and bring the value back.
    pub fn bury(&mut self) -> bool {
        let buries = !self.is_buried() && self.is_dead();
        if buries {
            self.values.retain(|_, _| false);
        }
        buries
    }

    /// Whether [`Self::bury`] has nothing to remove, now or later.
    pub(crate) fn is_buried(&self) -> bool {
        let mut writes =
            self.values.values().flat_map(|content| content.remembered().chain(content.own_write()));
        self.is_empty() || self.is_dead() && (self.has_removals() || writes.any(|write| write.is_repeated()))
    }

    /// Whether it has the tombstone of a set, map or counter, which says what was removed.
    pub(crate) fn has_removals(&self) -> bool {
        self.values.values().filter(|content| content.deleted).any(|tombstone| {
            Datatype::with_entries(tombstone).is_some()
                || tombstone.content_type == Datatype::Counter.content_type()
        })
    }

    /// The history, with the properties of the values but without the values.
    pub fn outline(&self) -> Outline {
        Outline { values: self.values.map(|_, content| content.said()), latest: self.latest }
    }

    /// The time of the last change to what readers see, in milliseconds since 1970; `None` if there are no values.
    pub fn last_modified_ms(&self) -> Option<u64> {
        self.values.values().map(|content| content.modified.milliseconds()).max()
    }

    /// The entity tag. For several values it is derived from all of their dots; `None` if there are no values.
    pub fn etag(&self) -> Option<String> {
        let dots: Vec<Dot> = self.siblings().map(|sibling| sibling.dot).collect();
        match dots.as_slice() {
            [] => None,
            [one] => Some(vtag(*one)),
            several => {
                let mut sums = [0u32; 4];
                for dot in several {
                    let bytes = [dot.actor.0.to_be_bytes(), dot.counter.to_be_bytes()].concat();
                    for (place, sum) in sums.iter_mut().enumerate() {
                        *sum = crc32c::crc32c_append(*sum ^ place as u32, &bytes);
                    }
                }
                let [a, b, c, d] = sums.map(u64::from);
                let stands = Dot { actor: ringwork_core::ids::ReplicaId(a << 32 | b), counter: c << 32 | d };
                Some(vtag(stands))
            }
        }
    }

    /// Checks the size of an object after a write.
    pub fn check_size(&self, max: usize) -> Result<(), KvInputError> {
        // A single value may have the full size, because its metadata has a limit of its own.
        let mut siblings = self.siblings();
        let bytes = match (siblings.next(), siblings.next()) {
            (Some(only), None) => only.content.value.len(),
            _ => self.bytes(),
        };
        if bytes > max { Err(KvInputError::ObjectTooLarge { bytes, max }) } else { Ok(()) }
    }
}

/// A value, or its properties, in the set of an object.
trait Valued {
    /// The properties of the value.
    fn said(&self) -> ValueHeader;
}

impl Valued for Content {
    fn said(&self) -> ValueHeader {
        ValueHeader { modified: self.modified, deleted: self.deleted }
    }
}

impl Valued for ValueHeader {
    fn said(&self) -> ValueHeader {
        *self
    }
}

/// The value that counts if a bucket shows only one; `None` if it shows all, or if there are none.
fn that_counts<T: Valued>(values: &Dvvs<T>, conflicts: Conflicts) -> Option<(Dot, ValueHeader)> {
    let mut said = values.dotted().map(|(dot, value)| (dot, value.said()));
    match conflicts {
        Conflicts::Siblings => None,
        _ if values.len() == 1 => said.next(),
        // After a delete, the next write becomes the first one.
        Conflicts::First => said.min_by_key(|(dot, said)| (said.deleted, said.modified, *dot)),
        Conflicts::Latest | Conflicts::Overwrite => said.max_by_key(|(dot, said)| (said.modified, *dot)),
    }
}

/// Keeps only the value that counts, if the bucket shows only one. Every replica uses the same total order: by time,
/// and for equal times by dot, which is arbitrary but the same everywhere. So all replicas that have the remaining
/// values choose the same one.
fn keep_that_counts<T: Valued>(values: &mut Dvvs<T>, conflicts: Conflicts) {
    if values.len() > 1
        && let Some((counts, _)) = that_counts(values, conflicts)
    {
        values.retain(|dot, _| dot == counts);
    }
}

/// If two vnodes have done the same write, there are two values. Both are removed if another value remembers that it
/// has replaced this write.
fn drop_replaced(values: &mut Dvvs<Content>) {
    if planted(Mutant::KeepRepeated) || !may_have_repeated(values) {
        return;
    }
    let replaced: Vec<Dot> =
        values.values().flat_map(Content::remembered).map(|write| write.entry()).collect();
    let is_replaced = |write: Remembered| replaced.contains(&write.entry());
    values.retain(|_, content| !content.own_write().is_some_and(is_replaced));
}

/// Readers see only one of the two values. Both stay in the store, because a client that has seen one of them may
/// replace it, and the other would remain.
fn show_once(values: &mut Dvvs<Content>) {
    drop_replaced(values);
    if planted(Mutant::KeepRepeated) || !may_have_repeated(values) {
        return;
    }
    let mut shown: Vec<Dot> = Vec::new();
    values.retain(|_, content| {
        let Some(write) = content.own_write() else { return true };
        let is_new = !shown.contains(&write.entry());
        shown.push(write.entry());
        is_new
    });
}

fn may_have_repeated(values: &Dvvs<Content>) -> bool {
    values.len() > 1 && values.values().any(|content| content.own_write().is_some())
}

/// Whether the latest write was a delete, in a bucket where the latest value counts: all values are older than the
/// latest write, and its tombstone was removed. Such values appear if a replica does an earlier write late.
fn was_deleted_last<T: Valued>(values: &Dvvs<T>, latest: HybridTime, conflicts: Conflicts) -> bool {
    matches!(conflicts, Conflicts::Latest | Conflicts::Overwrite)
        && values.values().all(|value| value.said().modified < latest)
}

fn is_dead_in<T: Valued>(values: &Dvvs<T>, latest: HybridTime, conflicts: Conflicts) -> bool {
    match that_counts(values, conflicts) {
        Some((_, said)) => said.deleted || was_deleted_last(values, latest, conflicts),
        None => values.values().all(|value| value.said().deleted),
    }
}

/// The properties of a value that are known without the value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ValueHeader {
    /// See [`Content::modified`].
    pub modified: HybridTime,
    /// See [`Content::deleted`].
    pub deleted: bool,
}

#[doc(hidden)]
#[deprecated(note = "use ValueHeader")]
pub type Said = ValueHeader;

/// An object without its values, which is its clock. A delete reads this first.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Outline {
    values: Dvvs<ValueHeader>,
    latest: HybridTime,
}

impl Outline {
    /// The latest time of all writes; zero if there were none.
    pub fn latest(&self) -> HybridTime {
        self.latest
    }

    /// See [`Object::context`].
    pub fn context(&self) -> CausalContext {
        self.values.context()
    }

    /// See [`Object::len`].
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// See [`Object::is_empty`].
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// See [`Object::is_dead`].
    pub fn is_dead(&self) -> bool {
        self.values.values().all(|said| said.deleted)
    }

    /// See [`Object::is_dead_in`].
    pub fn is_dead_in(&self, conflicts: Conflicts) -> bool {
        is_dead_in(&self.values, self.latest, conflicts)
    }

    /// See [`Object::shown`].
    pub fn shown(mut self, conflicts: Conflicts) -> Self {
        keep_that_counts(&mut self.values, conflicts);
        if was_deleted_last(&self.values, self.latest, conflicts) {
            self.values.retain(|_, _| false);
        }
        self
    }

    /// See [`Object::join`].
    pub fn join(&mut self, other: &Self) {
        self.values.sync(&other.values);
        self.latest = self.latest.max(other.latest);
    }

    /// Whether this clock includes everything that `other` does.
    pub fn includes(&self, other: &Self) -> bool {
        self.latest >= other.latest && self.values.includes(&other.values)
    }
}

/// An object with its name: the unit of replication.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KvItem {
    /// The name.
    pub name: ObjectName,
    /// The object.
    pub object: Object,
}

impl Wire for KvItem {
    const VERSION: u16 = 1;
}

impl Item for KvItem {
    fn routing_key(&self) -> &[u8] {
        self.name.routing_key()
    }

    fn key(&self) -> Vec<u8> {
        self.name.bytes().to_vec()
    }

    fn bytes_about(&self) -> usize {
        self.object.bytes()
    }

    fn abridged(&self) -> Option<Self> {
        crate::parts::abridged(self)
    }

    fn is_deletion(&self) -> bool {
        self.object.is_dead()
    }

    fn join(mut self, other: Self) -> Self {
        if planted(Mutant::LatestObjectWins) {
            return if self.object.latest() < other.object.latest() { other } else { self };
        }
        self.object.join(&other.object);
        self
    }
}

#[cfg(test)]
mod tests;
