//! The state of a set or map: an observed-remove set without tombstones (ORSWOT) of entries. Each entry has a path (see
//! `update`) and the dot of the write that added it. The state also has the context of all writes that it has seen. In
//! a join, an entry that the other side has seen and lacks was removed there. Nested fields need no further rule.
//!
//! Two vnodes may do an update with the same idempotency key. So an entry also has the name of its request, and a state
//! has seen the entry if its value remembers that name (see [`crate::operation`]).
//!
//! Each increment of a counter is an entry, so a removal covers exactly the increments that were observed. When their
//! names are forgotten, the vnode that wrote them adds them up into one. Until then they are stored `packed`.
//!
//! The bytes must not change. They are the layout (1), the number of replica ids, each replica id (8 bytes) with its
//! counter, and the entries: path, number of the replica id, counter, request (8 bytes), data. Other numbers have a
//! variable length, and path and data follow their lengths. The parts of a large value have the same layout, and only
//! their entries count.
//!
//! Parts never change. If a member in one is removed, the value gets a copy of its entry with the data [`REMOVED`],
//! until the parts are merged. Bytes with such an entry have the layout 2.

pub(super) mod lookup;
mod packed;
mod recovery;

use super::Value;
use super::history::is_rolled_back;
use super::update::{Addition, EntrySteps, Field, FieldType, MEMBER};
use crate::content::Content;
use crate::context::{read_number, write_number};
use crate::limits::MAP_DEPTH_MAX;
use crate::object::Object;
use crate::props::Datatype;
use ringwork_core::clock::dotted::CausalContext;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::ids::{Dot, ReplicaId};
use ringwork_core::module::item::order::Ordered;
use ringwork_core::mutant::{Mutant, planted};
use std::borrow::Cow;
use std::collections::BTreeSet;

const LAYOUT: u8 = 1;
const LAYOUT_WITH_REMOVALS: u8 = 2;
/// The data of an entry that cancels the one with the same path and dot.
const REMOVED: &[u8] = &[0];
/// The request of an entry that is the sum of several increments.
const SUMMED: u64 = 0;
/// The version of a sum is its span, shifted by these bits. They count the changes that leave the span as it is.
/// Earlier releases count increments in the version, which can only make the span seem shorter.
const SPAN_SHIFT: u32 = 20;
/// Keeps versions far from an overflow.
const SPAN_MAX: u64 = 1 << 40;

/// Sorts by path, then by dot.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Entry<'a> {
    path: &'a [u8],
    dot: Dot,
    /// For a register, the time (8 bytes) and the value. For a counter, a version (8 bytes; 1 for a single increment)
    /// and the amount (16 bytes).
    data: Cow<'a, [u8]>,
    write: u64,
}

/// The write that adds entries.
#[derive(Clone, Copy)]
pub(super) struct Writer {
    pub(super) dot: Dot,
    /// The name of the request, or the client's key.
    pub(super) write: u64,
    pub(super) at: HybridTime,
}

/// The entries of a set or map, with their causal context.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Entries<'a> {
    entries: Vec<Entry<'a>>,
    /// The entries that cancel those in parts.
    removed: Vec<Entry<'a>>,
    context: CausalContext,
    /// The requests that it remembers, the newest last.
    writes: Vec<u64>,
}

fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let number;
    (number, *bytes) = read_number(bytes)?;
    Some(number)
}

fn take_fixed(bytes: &mut &[u8]) -> Option<u64> {
    let number;
    (number, *bytes) = bytes.split_first_chunk::<8>()?;
    Some(u64::from_be_bytes(*number))
}

fn take_slice<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, slice);
    length = usize::try_from(take_number(bytes)?).ok()?;
    (slice, *bytes) = bytes.split_at_checked(length)?;
    Some(slice)
}

/// Takes what comes before the entries, and returns the context in it.
fn take_head(bytes: &mut &[u8]) -> Option<Vec<Dot>> {
    bytes.split_off_first().filter(|layout| [LAYOUT, LAYOUT_WITH_REMOVALS].contains(layout))?;
    let count = take_number(bytes)?;
    (0..count)
        .map(|_| Some(Dot { actor: ReplicaId(take_fixed(bytes)?), counter: take_number(bytes)? }))
        .collect()
}

fn take_entry<'a>(bytes: &mut &'a [u8], context: &[Dot]) -> Option<Entry<'a>> {
    let path = take_slice(bytes)?;
    let replica_id = context.get(usize::try_from(take_number(bytes)?).ok()?)?.actor;
    let dot = Dot { actor: replica_id, counter: take_number(bytes)? };
    Some(Entry { path, dot, write: take_fixed(bytes)?, data: take_slice(bytes)?.into() })
}

fn put_slice(slice: &[u8], bytes: &mut Vec<u8>) {
    write_number(slice.len() as u64, bytes);
    bytes.extend_from_slice(slice);
}

impl Entry<'_> {
    /// For a register, its time; for a counter, its version.
    fn number(&self) -> u64 {
        take_fixed(&mut &*self.data).unwrap_or_default()
    }

    fn is_sum(&self) -> bool {
        self.write == SUMMED && self.number() > 1
    }

    /// The distance from the dot of a sum back to that of its first increment; 0 for other entries.
    fn span(&self) -> u64 {
        if self.is_sum() { self.number() >> SPAN_SHIFT } else { 0 }
    }

    /// Whether this is `other`, or a sum with it.
    fn includes(&self, other: &Entry<'_>) -> bool {
        let distance = self.dot.counter.checked_sub(other.dot.counter);
        self.dot.actor == other.dot.actor && distance.is_some_and(|distance| distance <= self.span())
    }

    /// The sum with a later entry of the same vnode.
    fn plus(self, next: Self) -> Self {
        let span =
            self.span().saturating_add(next.dot.counter.saturating_sub(self.dot.counter)).min(SPAN_MAX);
        let version = self.number().max(next.number()).saturating_add(1).max(span << SPAN_SHIFT);
        Self { write: SUMMED, data: counted(version, self.amount().saturating_add(next.amount())), ..next }
    }

    fn amount(&self) -> i128 {
        self.data.last_chunk().map_or(0, |amount| i128::from_be_bytes(*amount))
    }
}

fn counted(version: u64, amount: i128) -> Cow<'static, [u8]> {
    [&version.to_be_bytes()[..], &amount.to_be_bytes()].concat().into()
}

/// Splits off the first entries, as long as `belongs` holds.
fn take_while<'s, 'a>(entries: &mut &'s [Entry<'a>], belongs: impl Fn(&[u8]) -> bool) -> &'s [Entry<'a>] {
    let (count, first);
    count = entries.iter().take_while(|entry| belongs(entry.path)).count();
    (first, *entries) = entries.split_at(count);
    first
}

impl<'a> Entries<'a> {
    /// Joins the siblings of an object; `None` if one of them is not of this data type.
    pub(super) fn of(object: &'a Object, datatype: Datatype) -> Option<Self> {
        let mut joined: Option<Self> = None;
        for content in object.siblings().map(|sibling| sibling.content) {
            let mut state = match content.content_type == datatype.content_type() {
                true => Self::outside_parts(content)?,
                false if content.deleted => continue,
                false => return None,
            };
            for part in content.parts() {
                state.append(Self::from_bytes(part)?);
            }
            state.cancel_removed();
            if is_rolled_back(content, object) {
                state.entries.retain(|entry| !entry.is_sum());
            }

            joined = Some(match joined {
                Some(joined) => joined.join(&state),
                None => state,
            });
        }
        Some(joined.unwrap_or_default())
    }

    /// The state of a value without the entries in its parts.
    pub(super) fn outside_parts(content: &'a Content) -> Option<Self> {
        Some(Self {
            writes: content.remembered().map(|write| write.name()).collect(),
            ..Self::from_bytes(&content.value)?
        })
    }

    fn append(&mut self, mut part: Self) {
        self.entries.append(&mut part.entries);
        self.removed.append(&mut part.removed);
    }

    /// Sorts the entries from several parts, and drops those that were removed.
    fn cancel_removed(&mut self) {
        self.entries.sort();
        self.removed.sort();
        let mut removed = self.removed.drain(..).map(|entry| (entry.path, entry.dot)).peekable();
        self.entries.retain(|entry| {
            let place = (entry.path, entry.dot);
            while removed.next_if(|next| *next < place).is_some() {}
            removed.peek() != Some(&place)
        });
    }

    /// Adds the result of [`lookup::find`] to a state without its parts.
    pub(super) fn with_found(mut self, found: &'a [Vec<u8>]) -> Option<Self> {
        for bytes in found {
            self.append(Self::from_bytes(bytes)?);
        }
        self.cancel_removed();
        Some(self)
    }

    /// Whether each member that an update removes has an entry whose dot counts.
    pub(super) fn has_all(&self, steps: &EntrySteps, counts: impl Fn(Dot) -> bool) -> bool {
        steps.removals.iter().all(|path| {
            let mut rest = &self.entries[self.entries.partition_point(|entry| entry.path < &**path)..];
            take_while(&mut rest, |of| of == &**path).iter().any(|entry| counts(entry.dot))
        })
    }

    /// Notes in a state without its parts what an update removes from them. `known` has all entries of those members.
    pub(super) fn note_removals(&mut self, known: Self, steps: &EntrySteps, seen: &CausalContext) {
        let mut kept = known.clone();
        kept.remove(steps, seen);

        for entry in known.entries.into_iter().filter(|entry| kept.entries.binary_search(entry).is_err()) {
            match self.entries.binary_search(&entry) {
                Ok(outside_parts) => _ = self.entries.remove(outside_parts),
                Err(_) => self.removed.push(Entry { data: REMOVED.into(), ..entry }),
            }
        }
    }

    /// An addition cannot replace the member's entries in older parts. This drops them, if the same vnode wrote them.
    /// As in [`Self::replace`], one stays beside the last as long as that request could have been done twice.
    pub(super) fn without_repeats(mut self) -> Self {
        let is_repeat = |earlier: &Entry<'_>, later: &Entry<'_>| {
            later.data.is_empty() && later.path == earlier.path && later.dot.actor == earlier.dot.actor
        };
        let needed = self.entries.chunk_by(is_repeat).flat_map(|same| {
            let is_recent = same.last().is_some_and(|last| self.writes.contains(&last.write));
            &same[same.len().saturating_sub(1 + usize::from(is_recent))..]
        });
        self.entries = needed.cloned().collect();
        self
    }

    fn from_bytes(mut bytes: &'a [u8]) -> Option<Self> {
        let replica_ids = take_head(&mut bytes)?;
        let (mut entries, mut removed) = (Vec::new(), Vec::new());
        while !bytes.is_empty() {
            let entry = take_entry(&mut bytes, &replica_ids)?;
            if entry.data == REMOVED { &mut removed } else { &mut entries }.push(entry);
        }
        Some(Self {
            entries: packed::unpack(entries)?,
            removed,
            context: replica_ids.into_iter().collect(),
            writes: Vec::new(),
        })
    }

    /// The bytes of these entries in a state that has seen `context`.
    pub(super) fn to_bytes(&self, context: &CausalContext) -> Vec<u8> {
        let mut context = context.clone();
        context.merge(&self.context);
        let replica_ids: Vec<Dot> = context.dots().collect();

        let mut entries = packed::pack(&self.entries);
        if !self.removed.is_empty() {
            entries.to_mut().extend_from_slice(&self.removed);
            entries.to_mut().sort_by_key(|entry| entry.path);
        }

        let entry_bytes = |entry: &Entry<'_>| entry.path.len() + entry.data.len() + 16;
        let mut bytes = Vec::with_capacity(64 + entries.iter().map(entry_bytes).sum::<usize>());
        bytes.push(if self.removed.is_empty() { LAYOUT } else { LAYOUT_WITH_REMOVALS });
        write_number(replica_ids.len() as u64, &mut bytes);
        for dot in &replica_ids {
            bytes.extend(dot.actor.0.to_be_bytes());
            write_number(dot.counter, &mut bytes);
        }

        for entry in entries.iter() {
            let replica_id = replica_ids.iter().position(|known| known.actor == entry.dot.actor);
            debug_assert!(replica_id.is_some(), "a state has seen its own entries");
            put_slice(entry.path, &mut bytes);
            write_number(replica_id.unwrap_or_default() as u64, &mut bytes);
            write_number(entry.dot.counter, &mut bytes);
            bytes.extend(entry.write.to_be_bytes());
            put_slice(&entry.data, &mut bytes);
        }
        bytes
    }

    /// Whether this state has removed an entry that it lacks. `own` are its entries with the same path.
    fn has_removed(&self, entry: &Entry<'_>, own: &[Entry<'_>]) -> bool {
        let by_name = || {
            let is_remembered = self.writes.contains(&entry.write) && !planted(Mutant::UpdateTwice);
            is_remembered && own.iter().all(|own| own.write != entry.write)
        };
        // A sum has the dot of its last increment, which this state may have dropped as a repeat. A removal would have
        // taken the earlier increments, too.
        let is_new_sum = || {
            let of_vnode = || own.iter().filter(|own| own.dot.actor == entry.dot.actor);
            entry.is_sum()
                && of_vnode().any(|own| own.dot < entry.dot)
                && !of_vnode().any(|own| own.dot > entry.dot && own.is_sum())
        };
        !planted(Mutant::KeepRemovedMembers)
            && (self.context.contains(entry.dot) && !is_new_sum() || by_name())
    }

    fn join(mut self, other: &Self) -> Self {
        let mut entries = Vec::with_capacity(self.entries.len().max(other.entries.len()));
        let (mut left, mut right) = (self.entries.as_slice(), other.entries.as_slice());
        while let Some(path) = left.first().into_iter().chain(right.first()).map(|entry| entry.path).min() {
            let (ours, theirs) =
                (take_while(&mut left, |of| of == path), take_while(&mut right, |of| of == path));
            let first = entries.len();
            for entry in ours {
                match theirs.iter().find(|same| same.dot == entry.dot) {
                    // Of two forms of an increment, the one that has added up more is the later.
                    Some(same) => entries.push(entry.max(same).clone()),
                    None if other.has_removed(entry, theirs) => {}
                    None => entries.push(entry.clone()),
                }
            }

            let is_new = |entry: &&Entry<'_>| ours.iter().all(|same| same.dot != entry.dot);
            entries
                .extend(theirs.iter().filter(is_new).filter(|entry| !self.has_removed(entry, ours)).cloned());
            entries[first..].sort();
        }

        self.context.merge(&other.context);
        self.writes.extend(&other.writes);
        Self { entries, ..self }
    }

    /// The state after an update by a client that has seen `seen`.
    pub(super) fn after(mut self, steps: &'a EntrySteps, seen: &CausalContext, writer: Writer) -> Self {
        self.remove(steps, seen);

        let mut entries = Vec::with_capacity(self.entries.len() + steps.additions.len());
        let mut rest = self.entries.as_slice();
        for (path, addition) in &steps.additions {
            let before;
            (before, rest) = rest.split_at(rest.partition_point(|entry| entry.path < &**path));
            entries.extend_from_slice(before);

            let (mut kept, data) = self.replace(take_while(&mut rest, |of| of == &**path), addition, writer);
            kept.push(Entry { path, dot: writer.dot, write: writer.write, data });
            kept.sort();
            entries.append(&mut kept);
        }
        entries.extend_from_slice(rest);
        Self { entries, ..self }
    }

    fn remove(&mut self, steps: &EntrySteps, seen: &CausalContext) {
        if steps.removals.is_empty() {
            return;
        }

        // In this order each entry is visited once, however many removals cover it.
        let mut removals: Vec<&[u8]> = steps.removals.iter().map(|path| &**path).collect();
        removals.sort_unstable();
        let (mut kept, mut rest) = (Vec::with_capacity(self.entries.len()), self.entries.as_slice());
        for path in removals {
            let before;
            (before, rest) = rest.split_at(rest.partition_point(|entry| entry.path < path));
            kept.extend_from_slice(before);

            for same in
                take_while(&mut rest, |of| of.starts_with(path)).chunk_by(|one, next| one.path == next.path)
            {
                let is_seen = |entry: &Entry<'_>| {
                    let is_same = |other: &Entry<'_>| {
                        other == entry || other.write == entry.write && entry.write != SUMMED
                    };
                    same.iter().any(|other| is_same(other) && seen.contains(other.dot))
                };
                kept.extend(same.iter().filter(|entry| !is_seen(entry)).cloned());
            }
        }
        kept.extend_from_slice(rest);
        self.entries = kept;
    }

    /// The entries of a path that stay beside a new one, and the data of that one.
    fn replace(
        &self,
        old: &[Entry<'a>],
        addition: &Addition,
        writer: Writer,
    ) -> (Vec<Entry<'a>>, Cow<'a, [u8]>) {
        match addition {
            Addition::Exists => {
                // If another vnode has done this update long ago, the new entry will be dropped. So it must not
                // replace a later update of the same member.
                let age = |entry: &Entry<'a>| self.writes.iter().rposition(|write| *write == entry.write);
                let newest = old.iter().filter(|entry| age(entry).is_some()).max_by_key(|entry| age(entry));
                (newest.into_iter().cloned().collect(), Cow::Borrowed(&[]))
            }
            Addition::Assign(value) => {
                let later = old.iter().filter(|entry| entry.number() >= writer.at.0);
                (later.cloned().collect(), [&writer.at.0.to_be_bytes()[..], value].concat().into())
            }
            Addition::Increment(amount) => {
                let is_settled = |entry: &Entry<'_>| {
                    let is_single = || old.iter().filter(|other| other.write == entry.write).count() == 1;
                    entry.dot.actor == writer.dot.actor
                        && (entry.write == SUMMED || !self.writes.contains(&entry.write) && is_single())
                };
                let (settled, mut kept): (Vec<_>, Vec<_>) = old.iter().cloned().partition(is_settled);
                kept.extend(settled.into_iter().reduce(Entry::plus));
                (kept, counted(1, i128::from(*amount)))
            }
        }
    }

    /// The value of a set; `None` if these are not the entries of one.
    pub(super) fn to_set(&self) -> Option<Value> {
        value_of(FieldType::Set, &self.entries, 0, 0)
    }

    /// The same for a map.
    pub(super) fn to_map(&self) -> Option<Value> {
        value_of(FieldType::Map, &self.entries, 0, 0)
    }
}

/// The value of a field. All its entries begin with its path, which has `bytes` bytes and `depth` names.
fn value_of(kind: FieldType, mut entries: &[Entry<'_>], bytes: usize, depth: usize) -> Option<Value> {
    let own = take_while(&mut entries, |path| path.len() == bytes);
    let (mut members, mut fields) = (Vec::new(), Vec::new());
    while let Some(first) = entries.first() {
        let mut rest = first.path.get(bytes..)?;
        let name = Vec::<u8>::take(&mut rest)?;
        let path = first.path.get(..first.path.len() - rest.len() + 1)?;
        let inner = take_while(&mut entries, |of| of.starts_with(path));
        match *rest.first()? {
            MEMBER => members.push(name.into()),
            number => {
                let kind = FieldType::numbered(number.into()).filter(|_| depth < MAP_DEPTH_MAX)?;
                fields.push((Field::new(name, kind), value_of(kind, inner, path.len(), depth + 1)?));
            }
        }
    }

    Some(match kind {
        FieldType::Set => Value::Set(members),
        FieldType::Map => Value::Map(fields),
        FieldType::Flag => Value::Flag(!members.is_empty()),
        FieldType::Register => Value::Register(own.iter().map(|entry| &entry.data).max()?.get(8..)?.into()),
        FieldType::Counter => Value::Counter(sum_of(own)),
    })
}

/// The value of a counter with these entries. Each request counts once.
fn sum_of(entries: &[Entry<'_>]) -> i128 {
    let mut writes = BTreeSet::new();
    let counts = |entry: &&Entry<'_>| {
        entry.write == SUMMED || writes.insert(entry.write) || planted(Mutant::UpdateTwice)
    };
    entries.iter().filter(counts).map(Entry::amount).fold(0, i128::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_bytes_do_not_change() {
        let dot = Dot { actor: ReplicaId(7), counter: 300 };
        let entry = Entry { path: b"a\0\0\0", dot, write: 9, data: Cow::Borrowed(&[]) };
        let state =
            Entries { entries: vec![entry], context: [dot].into_iter().collect(), ..Entries::default() };
        let bytes = b"\x01\x01\0\0\0\0\0\0\0\x07\xac\x02\x04a\0\0\0\0\xac\x02\0\0\0\0\0\0\0\x09\0";
        assert_eq!(state.to_bytes(&CausalContext::new()), bytes);
        assert_eq!(Entries::from_bytes(bytes).as_ref(), Some(&state));

        let removed = vec![Entry { data: REMOVED.into(), ..state.entries[0] }];
        let state = Entries { entries: Vec::new(), removed, ..state };
        assert_eq!(
            state.to_bytes(&CausalContext::new()),
            [&[2], &bytes[1..bytes.len() - 1], &[1, 0]].concat()
        );
    }

    #[test]
    fn a_sum_outlasts_a_dropped_repeat() {
        let dot = |counter| Dot { actor: ReplicaId(7), counter };
        let sum = |count: u64| Entry {
            path: b"a\0\0\x01",
            dot: dot(count),
            write: SUMMED,
            data: counted(count, count.into()),
        };
        let state = |entry| Entries {
            entries: vec![entry],
            context: [dot(10)].into_iter().collect(),
            ..Entries::default()
        };
        assert_eq!(state(sum(9)).join(&state(sum(10))).entries, [sum(10)]);
        assert_eq!(state(sum(10)).join(&state(sum(9))).entries, [sum(10)]);
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_state_or_none(bytes in prop::collection::vec(0..6u8, 0..60)) {
            let bytes = [&[1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 9], bytes.as_slice()].concat();
            let _ = Entries::from_bytes(&bytes).map(|state| state.clone().join(&state).to_map());
        }
    }
}
