//! The counters of Riak 1.4, as a PN-counter: for each vnode, the sums that it has added and subtracted. This module
//! defines how counters are joined, and the format on disk, which must not change. Siblings that are counters are
//! joined, whatever their order in the object's history.
//!
//! The sums of a vnode are stored under the dot of its first addition. Only that vnode changes them, and only while it
//! has the same replica id, so the larger of two states is the later one.
//!
//! A delete adds an *opposite* to each entry, with the sums exchanged, and leaves that state in its tombstone. So a
//! replica that adds to the counter before it learns of the delete brings back only its own addition.
//!
//! Earlier releases ask a second vnode if the first one is late. Such an addition has an entry of its own, named after
//! the request. If the first vnode has counted it, too, and remembers that, this entry is cancelled.
//!
//! The bytes are the version of the layout (1), and for each entry the replica id (8 bytes, highest first) and three
//! numbers: the counter of the dot, the sum added and the sum subtracted.

pub(crate) mod keyed;

use crate::content::Content;
use crate::context::{read_number, write_number};
use crate::object::{Dvvs, Object};
use crate::operation::Remembered;
use keyed::KeyedAdditions;
use ringwork_core::ids::{Dot, ReplicaId};
use siphasher::sip::SipHasher13;
use std::collections::BTreeMap;

/// The content type of counters, as in Riak.
pub const COUNTER_CONTENT_TYPE: &str = "application/riak_counter";
const LAYOUT: u8 = 1;
/// The bit in the counter of a dot that marks the opposite of an entry.
const OPPOSITE: u64 = 1 << 63;

/// The state of a counter.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Counter(BTreeMap<Dot, (u64, u64)>);

/// The reason why nothing was added.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CountRefusal {
    /// The object has a value that is not a counter.
    NoCounter,
    /// The sum would overflow.
    TooMuch,
}

fn opposite(entry: Dot) -> Dot {
    Dot { actor: ReplicaId(!entry.actor.0), counter: entry.counter | OPPOSITE }
}

/// The entry that brings back a part of another one, from these sums on.
fn part(entry: Dot, start: (u64, u64)) -> Dot {
    let name = [entry.actor.0, entry.counter, start.0, start.1].map(u64::to_be_bytes);
    Dot { actor: ReplicaId(SipHasher13::new().hash(name.as_flattened())), counter: 1 }
}

/// Combines the sums added, and the sums subtracted.
fn each(combine: fn(u64, u64) -> u64, one: (u64, u64), other: (u64, u64)) -> (u64, u64) {
    (combine(one.0, other.0), combine(one.1, other.1))
}

fn is_within(sums: (u64, u64), limit: (u64, u64)) -> bool {
    sums.0 <= limit.0 && sums.1 <= limit.1
}

impl Counter {
    /// Joins the siblings of an object. Returns `None` if it has no values, or if a delete has covered them all.
    /// Returns an error if one of them is not a counter.
    pub fn of(object: &Object) -> Result<Option<Self>, CountRefusal> {
        let joined = Self::joined(object.siblings().map(|sibling| sibling.content))?;
        let is_deleted = joined.value() == 0
            && object
                .siblings()
                .any(|of| of.content.deleted && of.content.content_type == COUNTER_CONTENT_TYPE);
        Ok(Some(joined).filter(|_| !object.is_dead() && !is_deleted))
    }

    /// Joins values and the tombstones of counters.
    pub(crate) fn joined<'a>(contents: impl Iterator<Item = &'a Content>) -> Result<Self, CountRefusal> {
        let contents: Vec<&Content> = contents.collect();
        let (mut joined, mut counted) = (Self::corrections(contents.iter().copied()), Vec::new());
        for content in contents {
            match Self::read(content) {
                Some(counter) => joined.join(&counter),
                None if content.deleted => continue,
                None => return Err(CountRefusal::NoCounter),
            }
            counted.extend(content.remembered().filter(Remembered::fades).map(|addition| addition.entry()));
        }
        counted.into_iter().for_each(|entry| joined.cancel(entry));
        Ok(joined)
    }

    /// What takes back the additions that several of these values have counted under one key.
    fn corrections<'a>(contents: impl Iterator<Item = &'a Content>) -> Self {
        Self(KeyedAdditions::of(contents).corrections().collect())
    }

    /// The state after a delete. Its value is 0.
    pub(crate) fn cleared(mut self) -> Self {
        let entries = self.0.iter().filter(|(dot, _)| dot.counter & OPPOSITE == 0);
        let opposites = entries.map(|(dot, (added, taken))| (opposite(*dot), (*taken, *added)));
        self.join(&Self(opposites.collect()));
        self
    }

    /// The part of an entry's sums that deletes have taken back.
    fn deleted(&self, entry: Dot) -> (u64, u64) {
        self.0.get(&opposite(entry)).map_or((0, 0), |(taken, added)| (*added, *taken))
    }

    /// Adds what counted in the earlier state `saved` and was deleted since. Each such part of an entry gets an entry
    /// that is named after where it begins, so doing this twice adds it once.
    pub(crate) fn undeleted(mut self, saved: &Self) -> Self {
        self.join(saved);
        let entries = saved.0.iter().filter(|(dot, _)| dot.counter & OPPOSITE == 0);
        let mut spans = Vec::from_iter(entries.map(|(entry, sums)| (*entry, saved.deleted(*entry), *sums)));

        while let Some((entry, mut from, through)) = spans.pop() {
            let through = each(u64::min, through, self.deleted(entry));

            // Other backups may have brought back parts that begin elsewhere. They follow each other.
            let mut start = (0, 0);
            while !is_within(through, from) {
                let size = self.0.get(&part(entry, start)).copied().unwrap_or_default();
                let end = each(u64::saturating_add, start, size);
                if start != from && is_within(end, from) {
                    start = if end == start { from } else { end };
                    continue;
                }

                let is_followed = end != start && self.has(part(entry, end));
                let until = if is_followed { each(u64::min, end, through) } else { through };
                let [first, last] = [from, until].map(|sums| each(u64::saturating_sub, sums, start));
                self.join(&Self([(part(entry, start), last)].into()));

                // That entry may have been deleted, too.
                spans.push((part(entry, start), first, last));
                (from, start) = (each(u64::max, from, until), end);
            }
        }
        self
    }

    /// Whether the counter has this entry.
    pub(crate) fn has(&self, entry: Dot) -> bool {
        self.0.contains_key(&entry)
    }

    /// Adds `amount` as a separate entry. Other vnodes would create the same entry for the same request.
    pub(crate) fn add_once(&mut self, amount: i64, entry: Dot) {
        let whole = amount.unsigned_abs();
        self.0.entry(entry).or_insert(if amount < 0 { (0, whole) } else { (whole, 0) });
    }

    /// Sets the sum of a separate entry to 0, because a vnode has also counted the addition in its own sums. The result
    /// is the same wherever this is done.
    pub(crate) fn cancel(&mut self, entry: Dot) {
        if let Some((added, taken)) = self.0.get_mut(&entry) {
            let whole = (*added).max(*taken);
            (*added, *taken) = (whole, whole);
        }
    }

    /// Cancels additions that were counted twice in `values`, which are siblings of each other. This is for readers,
    /// who do not see the remembered writes.
    pub(crate) fn cancel_repeated(values: &mut Dvvs<Content>) {
        let counted = values.values().filter(|content| content.content_type == COUNTER_CONTENT_TYPE);
        let additions = counted.flat_map(Content::remembered).filter(Remembered::fades);
        let entries: Vec<Dot> = additions.map(|addition| addition.entry()).collect();
        let corrections = Self::corrections(values.values());
        if entries.is_empty() && corrections.0.is_empty() {
            return;
        }
        values.for_each(|content| {
            if let Some(mut counter) = Self::read(content) {
                entries.iter().for_each(|entry| counter.cancel(*entry));
                counter.join(&corrections);
                content.value = counter.to_content().value;
            }
        });
    }

    pub(crate) fn read(content: &Content) -> Option<Self> {
        if content.content_type != COUNTER_CONTENT_TYPE {
            return None;
        }
        Self::from_bytes(&content.value)
    }

    /// Joins another state into this one.
    pub fn join(&mut self, other: &Self) {
        for (dot, (added, taken)) in &other.0 {
            let own = self.0.entry(*dot).or_default();
            *own = (own.0.max(*added), own.1.max(*taken));
        }
    }

    /// The current value.
    pub fn value(&self) -> i128 {
        self.0.values().map(|(added, taken)| i128::from(*added) - i128::from(*taken)).sum()
    }

    /// Adds `amount` for the replica id of `dot`, which is the dot of the next write.
    pub fn add(&mut self, amount: i64, dot: Dot) -> Result<(), CountRefusal> {
        let own = self.0.keys().copied().rfind(|known| known.actor == dot.actor).unwrap_or(dot);
        let (added, taken) = self.0.get(&own).copied().unwrap_or_default();
        let (more, less) = if amount < 0 { (0, amount.unsigned_abs()) } else { (amount.unsigned_abs(), 0) };
        match added.checked_add(more).zip(taken.checked_add(less)) {
            Some(sums) => self.0.insert(own, sums),
            // A full counter can be used again after a delete.
            None if self.value() == 0 && own != dot => self.0.insert(dot, (more, less)),
            None => return Err(CountRefusal::TooMuch),
        };
        Ok(())
    }

    /// The content to store.
    pub fn to_content(&self) -> Content {
        let mut bytes = vec![LAYOUT];
        for (dot, (added, taken)) in &self.0 {
            bytes.extend(dot.actor.0.to_be_bytes());
            [dot.counter, *added, *taken].into_iter().for_each(|number| write_number(number, &mut bytes));
        }
        Content { content_type: COUNTER_CONTENT_TYPE.to_owned(), ..Content::of(bytes) }
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (&LAYOUT, mut rest) = bytes.split_first()? else { return None };
        let mut entries = BTreeMap::new();
        while !rest.is_empty() {
            let (replica_id, after) = rest.split_first_chunk::<8>()?;
            let (counter, after) = read_number(after)?;
            let (added, after) = read_number(after)?;
            let (taken, after) = read_number(after)?;
            entries
                .insert(Dot { actor: ReplicaId(u64::from_be_bytes(*replica_id)), counter }, (added, taken));
            rest = after;
        }
        Some(Self(entries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Conflicts;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    fn counters() -> impl Strategy<Value = Counter> {
        let dot = (0u64..3, 1u64..4)
            .prop_map(|(replica_id, counter)| Dot { actor: ReplicaId(replica_id), counter });
        btree_map(dot, (0u64..9, 0u64..9), 0..5).prop_map(Counter)
    }

    fn joined(mut one: Counter, other: &Counter) -> Counter {
        one.join(other);
        one
    }

    /// Adds to the object of a replica in the same way as its vnode.
    fn count(object: &mut Object, amount: i64, dot: Dot) {
        let mut counter = Counter::of(object).unwrap().unwrap_or_default();
        counter.add(amount, dot).unwrap();
        let seen = object.context();
        assert!(object.put(counter.to_content(), &seen, dot, Conflicts::Siblings));
    }

    fn value(object: &Object) -> Option<i128> {
        Counter::of(object).unwrap().map(|counter| counter.value())
    }

    proptest! {
        #[test]
        fn joining_is_lawful_and_bytes_are_read_back(a in counters(), b in counters(), c in counters()) {
            prop_assert_eq!(joined(a.clone(), &b), joined(b.clone(), &a));
            prop_assert_eq!(joined(joined(a.clone(), &b), &c), joined(a.clone(), &joined(b.clone(), &c)));
            prop_assert_eq!(joined(a.clone(), &a), a.clone());
            prop_assert_eq!(Counter::read(&a.to_content()), Some(a));
        }

        #[test]
        fn any_bytes_are_a_counter_or_none(bytes: Vec<u8>) {
            let _ = Counter::from_bytes(&bytes);
        }

        /// Three replicas add and exchange states. In any order, every addition is counted exactly once.
        #[test]
        fn concurrent_additions_are_all_counted(steps in vec((0usize..3, 0usize..3, -5i64..6), 1..40)) {
            let mut replicas = vec![Object::new(); 3];
            let mut events = [0u64; 3];
            let mut sum = 0i128;
            for (at, from, amount) in steps {
                if at == from {
                    events[at] += 1;
                    count(&mut replicas[at], amount, Dot { actor: ReplicaId(at as u64), counter: events[at] });
                    sum += i128::from(amount);
                } else {
                    let other = replicas[from].clone();
                    replicas[at].join(&other);
                }
            }
            let all = replicas.into_iter().reduce(|mut one, other| { one.join(&other); one }).unwrap();
            prop_assert_eq!(value(&all).unwrap_or(0), sum);
        }
    }

    #[test]
    fn a_counter_that_was_deleted_does_not_meet_its_former_self() {
        let dot = |replica_id, counter| Dot { actor: ReplicaId(replica_id), counter };
        let (mut one, mut two) = (Object::new(), Object::new());
        count(&mut one, 10, dot(1, 1));
        two.join(&one);
        // The other replica adds while this one deletes the counter and continues with the same replica id.
        count(&mut two, 3, dot(2, 1));
        let seen = one.context();
        assert!(one.put(Content::tombstone(), &seen, dot(1, 2), Conflicts::Siblings));
        assert_eq!(value(&one), None);
        count(&mut one, 1, dot(1, 3));
        assert_eq!(value(&one), Some(1));
        one.join(&two);
        assert_eq!(
            value(&one),
            Some(14),
            "what was concurrent with the delete stays, and so does what came after"
        );
    }

    #[test]
    fn what_is_no_counter_is_not_counted() {
        let dot = Dot { actor: ReplicaId(1), counter: 1 };
        let mut object = Object::new();
        assert!(object.put(Content::of("5"), &object.context(), dot, Conflicts::Siblings));
        assert_eq!(Counter::of(&object), Err(CountRefusal::NoCounter));
        let mut full = Counter(BTreeMap::from([(dot, (u64::MAX, 0))]));
        assert_eq!(full.add(1, dot), Err(CountRefusal::TooMuch));
        assert_eq!(full.add(i64::MIN, dot), Ok(()));
        assert_eq!(full.value(), i128::from(u64::MAX) - (1 << 63));
    }

    #[test]
    fn the_bytes_do_not_change() {
        let counter = Counter(BTreeMap::from([(Dot { actor: ReplicaId(258), counter: 1 }, (300, 2))]));
        assert_eq!(&*counter.to_content().value, [1, 0, 0, 0, 0, 0, 0, 1, 2, 1, 0xac, 2, 2]);
    }
}
