//! Dotted version vector sets. This module decides which of the values written under one key are current, and what a
//! reader must return so that its write replaces exactly what it has read. It does not know what the values mean, who
//! creates the dots, or which of several concurrent values is better.

use super::small_map::SmallMap;
use crate::ids::{Dot, ReplicaId};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;

/// The events that a reader has seen: a plain version vector without times. It comes from [`DottedSet::context`], is
/// sent out with the values, and returns with the write that is to replace them.
///
/// A forged context can erase everything that it claims to have seen, including future events. A context from outside
/// the cluster must be validated before it gets here.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CausalContext {
    counters: SmallMap<ReplicaId, NonZeroU64>,
}

impl CausalContext {
    /// The context of a reader that has seen nothing; a write under it replaces nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Whether every event that `other` has seen has been seen here; also true of equals.
    pub fn descends(&self, other: &Self) -> bool {
        other.counters.iter().all(|(replica_id, theirs)| self.counters.get(replica_id) >= Some(theirs))
    }

    /// Adds everything that `other` has seen: for each replica id the larger counter.
    pub fn merge(&mut self, other: &Self) {
        for (&replica_id, &theirs) in other.counters.iter() {
            let ours = self.counters.or_insert(replica_id, theirs);
            *ours = theirs.max(*ours);
        }
    }

    /// Whether this event has been seen. No event has counter 0, so such a dot never has.
    pub fn contains(&self, dot: Dot) -> bool {
        dot.counter != 0 && self.counters.get(&dot.actor).is_some_and(|seen| dot.counter <= seen.get())
    }

    /// What both have seen: for each replica id the smaller counter. After a `meet` with the context of a set, a
    /// context from outside claims nothing that the set has not seen, even if it was forged.
    pub fn meet(&self, other: &Self) -> Self {
        let smaller = |(replica_id, ours): (&ReplicaId, &NonZeroU64)| {
            other.counters.get(replica_id).map(|theirs| (*replica_id, *ours.min(theirs)))
        };
        Self { counters: self.counters.iter().filter_map(smaller).collect() }
    }

    /// The last event that has been seen of each replica id, by replica id in ascending order.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.counters.iter().map(|(&replica_id, counter)| Dot { actor: replica_id, counter: counter.get() })
    }

    /// The number of replica ids.
    pub fn len(&self) -> usize {
        self.counters.len()
    }

    /// Whether nothing has been seen.
    pub fn is_empty(&self) -> bool {
        self.counters.is_empty()
    }
}

/// The context that has seen these events and all earlier ones of their replica ids. A dot with counter 0 adds nothing.
impl FromIterator<Dot> for CausalContext {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut seen: Vec<_> =
            dots.into_iter().filter_map(|dot| Some((dot.actor, NonZeroU64::new(dot.counter)?))).collect();
        seen.sort_unstable();
        Self { counters: seen.into_iter().collect() }
    }
}

/// What is known of one replica id's events: that the first `counter` have been seen, and which of them wrote a
/// value that is still current. Invariant: no value's counter exceeds `counter`.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "UncheckedColumn<T>")]
struct Column<T> {
    counter: NonZeroU64,
    values: SmallMap<NonZeroU64, T>,
}

/// A decoded column before validation.
#[derive(Deserialize)]
struct UncheckedColumn<T> {
    counter: NonZeroU64,
    values: SmallMap<NonZeroU64, T>,
}

impl<T> TryFrom<UncheckedColumn<T>> for Column<T> {
    type Error = &'static str;

    fn try_from(column: UncheckedColumn<T>) -> Result<Self, Self::Error> {
        if column.values.iter().any(|(counter, _)| *counter > column.counter) {
            return Err("a value is newer than its actor's counter");
        }
        Ok(Self { counter: column.counter, values: column.values })
    }
}

impl<T> Column<T> {
    fn seen_up_to(counter: NonZeroU64) -> Self {
        Self { counter, values: SmallMap::default() }
    }

    fn sync(&mut self, other: &Self, join: &mut impl FnMut(&mut T, &T))
    where
        T: Clone,
    {
        // Values that one side has seen but no longer has were replaced there.
        self.values.retain(|counter, ours| match other.values.get(counter) {
            Some(theirs) => {
                join(ours, theirs);
                true
            }
            None => *counter > other.counter,
        });
        if other.counter > self.counter {
            for (&counter, value) in other.values.iter().filter(|(counter, _)| **counter > self.counter) {
                self.values.or_insert(counter, value.clone());
            }
            self.counter = other.counter;
        }
    }

    fn includes(&self, other: &Self) -> bool {
        self.counter >= other.counter
            && self
                .values
                .iter()
                .all(|(counter, _)| *counter > other.counter || other.values.get(counter).is_some())
    }
}

/// The current values of one key, each under the dot of its write, and the history in which they were written: a dotted
/// version vector set (Preguiça, Baquero, Almeida, Fonte, Gonçalves 2010; Almeida, Baquero, Gonçalves, Preguiça, Fonte
/// 2014). Unlike with one vector clock for each value, k writers that have not seen each other leave k values, however
/// often the replicas exchange them.
///
/// It differs from the published set in two ways. There the dot of a value follows from its position in a list, which
/// is correct only if a replica id's dots under one key have no gaps. Here every value has its counter, because a
/// replica id may count the writes of all its keys together. And there are no anonymous values, which a client has sent
/// but no server has counted: in ringwork a value gets its dot before it gets here.
///
/// **Contract:** a dot identifies one write forever. If two sets have different values under one dot, joining them is
/// not commutative. And a context includes everything that led to the events in it. That is the case for contexts that
/// come from [`context`](Self::context) and were merged.
///
/// A set without values still remembers what it has seen. If it is dropped, replaced values can come back.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DottedSet<T> {
    columns: SmallMap<ReplicaId, Column<T>>,
}

impl<T> Default for DottedSet<T> {
    fn default() -> Self {
        Self { columns: SmallMap::default() }
    }
}

impl<T> DottedSet<T> {
    /// An empty set that has seen nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Everything that this set has seen, whether or not its value is still here. A write with this context replaces
    /// all values that are in the set now.
    pub fn context(&self) -> CausalContext {
        CausalContext { counters: self.columns.map(|_, column| column.counter) }
    }

    /// Writes `value` under `dot` for a writer that had seen `context`. Values in the context are removed, and others
    /// remain as siblings. The set remembers the context, so these values cannot come back from an outdated replica.
    /// Returns whether the value was stored.
    ///
    /// `dot` need not be the next one of its replica id. The replica id's counter becomes that of the dot, older values
    /// of the replica id keep their dots, and skipped events count as seen without a value. So only the replica where
    /// the replica id counts may call `put`. The others get the write by [`sync`](Self::sync); with `put`, a write that
    /// arrives before an earlier one would lose that.
    ///
    /// Nothing changes if this set has seen the dot (a repeated write, whose value is either here or replaced), if the
    /// context has seen it (nobody can have read a value that is just being written, so the context is forged, or the
    /// replica id has lost count and must not be used again), or if its counter is 0, which is no event.
    #[must_use = "where this is false the value was not stored"]
    pub fn put(&mut self, value: T, context: &CausalContext, dot: Dot) -> bool {
        let seen = context.contains(dot)
            || self.columns.get(&dot.actor).is_some_and(|column| dot.counter <= column.counter.get());
        let (false, Some(counter)) = (seen, NonZeroU64::new(dot.counter)) else {
            return false;
        };
        self.discard(context);
        let column = self.columns.or_insert(dot.actor, Column::seen_up_to(counter));
        column.counter = counter;
        column.values.or_insert(counter, value);
        true
    }

    /// Removes the values that `context` has seen, and remembers the context, so that they cannot come back from an
    /// outdated replica.
    pub fn discard(&mut self, context: &CausalContext) {
        for (&replica_id, &seen) in context.counters.iter() {
            let column = self.columns.or_insert(replica_id, Column::seen_up_to(seen));
            column.counter = column.counter.max(seen);
            column.values.retain(|counter, _| *counter > seen);
        }
    }

    /// Joins a replica of the same key. A value remains if both have it, or if one has it and the other has not seen
    /// its dot. Commutative, associative and idempotent, so replicas that exchange their sets in any order and any
    /// number of times become equal.
    pub fn sync(&mut self, other: &Self)
    where
        T: Clone,
    {
        self.sync_with(other, |_, _| {});
    }

    /// Like [`sync`](Self::sync), and calls `join` for each value that both sets have.
    pub fn sync_with(&mut self, other: &Self, mut join: impl FnMut(&mut T, &T))
    where
        T: Clone,
    {
        for (&replica_id, theirs) in other.columns.iter() {
            match self.columns.get_mut(&replica_id) {
                Some(ours) => ours.sync(theirs, &mut join),
                None => _ = self.columns.or_insert(replica_id, theirs.clone()),
            }
        }
    }

    /// The current values: by replica id in ascending order, and of one replica id the newest first.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.columns.values().flat_map(|column| column.values.values().rev())
    }

    /// The current values with the dots of their writes, in the order of [`values`](Self::values).
    pub fn dotted(&self) -> impl Iterator<Item = (Dot, &T)> {
        self.columns.iter().flat_map(|(&replica_id, column)| {
            column
                .values
                .iter()
                .rev()
                .map(move |(counter, value)| (Dot { actor: replica_id, counter: counter.get() }, value))
        })
    }

    /// Removes the values for which `stays` is false, as if they had been replaced by a writer that had seen only
    /// these. Replicas that have the same values and keep the same of them remain equal. A replica that has another
    /// value still has it after the join.
    pub fn retain(&mut self, mut stays: impl FnMut(Dot, &T) -> bool) {
        for (&replica_id, column) in self.columns.iter_mut() {
            column
                .values
                .retain(|counter, value| stays(Dot { actor: replica_id, counter: counter.get() }, value));
        }
    }

    /// Changes the values in place for display. A set that is joined again has the original values.
    pub fn for_each(&mut self, mut change: impl FnMut(&mut T)) {
        for (_, column) in self.columns.iter_mut() {
            column.values.iter_mut().for_each(|(_, value)| change(value));
        }
    }

    /// The same history with other values. The dots remain, so `make` must be deterministic.
    pub fn map<U>(&self, mut make: impl FnMut(Dot, &T) -> U) -> DottedSet<U> {
        let columns = self.columns.map(|actor, column| {
            let values =
                column.values.map(|counter, value| make(Dot { actor, counter: counter.get() }, value));
            Column { counter: column.counter, values }
        });
        DottedSet { columns }
    }

    /// Whether this set has seen all of `older`, and has kept none of its values. Their join is then this set.
    #[doc(hidden)]
    pub fn replaces(&self, older: &Self) -> bool {
        older.columns.iter().all(|(replica_id, theirs)| {
            self.columns.get(replica_id).is_some_and(|ours| {
                ours.counter >= theirs.counter
                    && ours.values.iter().all(|(counter, _)| *counter > theirs.counter)
            })
        })
    }

    /// The number of current values. More than one means that they were written concurrently.
    pub fn len(&self) -> usize {
        self.columns.values().map(|column| column.values.len()).sum()
    }

    /// Whether there are no current values. The set may still have seen events.
    pub fn is_empty(&self) -> bool {
        self.columns.values().all(|column| column.values.is_empty())
    }

    /// Whether `other` is strictly newer: it has seen everything that this set has, including removals, and more. This
    /// is a strict partial order.
    pub fn less(&self, other: &Self) -> bool {
        other.includes(self) && !self.includes(other)
    }

    /// Whether both have seen the same events and removals, and so have values under the same dots.
    pub fn same_history(&self, other: &Self) -> bool {
        self.includes(other) && other.includes(self)
    }

    /// Whether joining `other` would change nothing.
    pub fn includes(&self, other: &Self) -> bool {
        let ours = |replica_id| self.columns.get(replica_id);
        other
            .columns
            .iter()
            .all(|(replica_id, theirs)| ours(replica_id).is_some_and(|ours| ours.includes(theirs)))
    }
}

#[cfg(test)]
mod tests;
