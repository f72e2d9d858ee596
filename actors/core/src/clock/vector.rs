//! Vector clocks. This module decides which of two histories has seen the other, or that neither has, and which replica
//! ids of a long clock may be forgotten. It does not know what is versioned, the time, or who may count.

use crate::ids::{Dot, ReplicaId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::num::NonZeroU64;

/// The count of one replica id. The derived order, counter before time, is the order in which [`merge`] prefers
/// entries.
///
/// [`merge`]: VectorClock::merge
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
struct Entry {
    /// Never zero, not even when decoded: a clock with an entry that counts nothing would descend from an empty one,
    /// but not be equal to it.
    counter: NonZeroU64,
    seconds: u64,
}

/// A summary of the past: for each replica id the number of its events that have been seen, and the time of the last
/// one. Having seen a replica id's n-th event means having seen its first n (Fidge 1988, Mattern 1989).
///
/// The time of an entry never affects which clock descends from which. It only tells [`prune`](Self::prune) which
/// entries are old. So `==`, which also compares times, is stricter than [`same_history`](Self::same_history).
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VectorClock {
    entries: BTreeMap<ReplicaId, Entry>,
}

/// The limits for [`VectorClock::prune`]. The defaults are those of Riak: a clock has at most 50 entries, except for
/// those that were added in the last 20 seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PruneLimits {
    /// The number of entries that are always kept. It takes precedence over `big`.
    pub small: usize,
    /// If there are more entries than this, the oldest are removed, unless they are young.
    pub big: usize,
    /// In seconds. Nothing is removed while even the oldest entry is younger than this. It takes precedence over
    /// `old_seconds`.
    pub young_seconds: u64,
    /// In seconds. Older entries are removed even if there are fewer than `big`.
    pub old_seconds: u64,
}

impl Default for PruneLimits {
    fn default() -> Self {
        Self { small: 50, big: 50, young_seconds: 20, old_seconds: 86_400 }
    }
}

impl VectorClock {
    /// A clock that has seen nothing. Every clock descends from it.
    pub fn new() -> Self {
        Self::default()
    }

    /// Counts one more event of `replica_id`, at `seconds` of Unix time, and returns its dot. The clock then strictly
    /// dominates its former value.
    ///
    /// The dot is new only if this clock has seen all earlier events of `replica_id`. So neither an outdated copy nor a
    /// clock from which [`prune`](Self::prune) has removed the replica id may be incremented. After `u64::MAX` events,
    /// which only forged input reaches, the same dot is returned again.
    pub fn increment(&mut self, replica_id: ReplicaId, seconds: u64) -> Dot {
        let counter =
            self.entries.get(&replica_id).map_or(NonZeroU64::MIN, |entry| entry.counter.saturating_add(1));
        self.entries.insert(replica_id, Entry { counter, seconds });
        Dot { actor: replica_id, counter: counter.get() }
    }

    /// Adds an event that was counted elsewhere at `seconds` of Unix time. All earlier events of its replica id count
    /// as seen from then on. A dot with counter 0 is no event and changes nothing.
    pub fn observe(&mut self, dot: Dot, seconds: u64) {
        if let Some(counter) = NonZeroU64::new(dot.counter) {
            self.raise(dot.actor, Entry { counter, seconds });
        }
    }

    /// Adds everything that `other` has seen: for each replica id the larger counter with its time, or the later time
    /// if the counters are equal. The result is the least clock that descends from both.
    pub fn merge(&mut self, other: &Self) {
        for (&replica_id, &entry) in &other.entries {
            self.raise(replica_id, entry);
        }
    }

    /// Whether this clock has seen every event that `other` has; also true of equals.
    pub fn descends(&self, other: &Self) -> bool {
        other.entries.iter().all(|(&replica_id, entry)| self.counter(replica_id) >= entry.counter.get())
    }

    /// Whether this clock has seen every event that `other` has, and at least one more.
    pub fn dominates(&self, other: &Self) -> bool {
        self.descends(other) && !other.descends(self)
    }

    /// Whether both have seen the same events, whether or not their times are equal.
    pub fn same_history(&self, other: &Self) -> bool {
        self.descends(other) && other.descends(self)
    }

    /// Whether each has seen an event that the other has not.
    pub fn concurrent(&self, other: &Self) -> bool {
        !self.descends(other) && !other.descends(self)
    }

    /// How many events of `replica_id` have been seen; 0 if it is unknown or was pruned.
    pub fn counter(&self, replica_id: ReplicaId) -> u64 {
        self.entries.get(&replica_id).map_or(0, |entry| entry.counter.get())
    }

    /// Whether this event has been seen. No event has counter 0, so such a dot never has.
    pub fn contains(&self, dot: Dot) -> bool {
        dot.counter != 0 && dot.counter <= self.counter(dot.actor)
    }

    /// The replica ids of whom at least one event has been seen, in ascending order.
    pub fn replica_ids(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        self.entries.keys().copied()
    }

    #[doc(hidden)]
    #[deprecated(note = "use replica_ids")]
    pub fn actors(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        self.replica_ids()
    }

    /// The number of replica ids.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether nothing has been seen.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Removes the entries that have not counted for longest, by Riak's rule. Beginning with the oldest, entries are
    /// removed while there are more than `big` or the oldest is older than `old_seconds`. This ends as soon as `small`
    /// are left or the oldest is younger than `young_seconds`. Of equally old entries the smaller replica id goes
    /// first, so that all replicas remove the same.
    ///
    /// `now_seconds` is Unix time. An entry with a later time has age 0, and is kept until then. The original descends
    /// from the result. Events that the original had seen may no longer be recognised: a clock that has them then looks
    /// concurrent with the result, which causes an unnecessary sibling, or even newer. That is the price of a limited
    /// size, and the reason for limits far above the usual size.
    pub fn prune(&mut self, now_seconds: u64, limits: &PruneLimits) {
        if self.len() <= limits.small {
            return;
        }
        let mut oldest_first: Vec<_> =
            self.entries.iter().map(|(&replica_id, entry)| (entry.seconds, replica_id)).collect();
        oldest_first.sort_unstable();
        for (seconds, replica_id) in oldest_first {
            let age_seconds = now_seconds.saturating_sub(seconds);
            let too_many = self.len() > limits.big || age_seconds > limits.old_seconds;
            if self.len() <= limits.small || age_seconds < limits.young_seconds || !too_many {
                return;
            }
            self.entries.remove(&replica_id);
        }
    }

    fn raise(&mut self, replica_id: ReplicaId, seen: Entry) {
        self.entries.entry(replica_id).and_modify(|entry| *entry = seen.max(*entry)).or_insert(seen);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use serde::de::value::{Error, SeqDeserializer};

    fn clock_of(events: impl IntoIterator<Item = (u64, (u64, u64))>) -> VectorClock {
        let mut clock = VectorClock::new();
        for (replica_id, (counter, seconds)) in events {
            clock.observe(Dot { actor: ReplicaId(replica_id), counter }, seconds);
        }
        clock
    }

    fn merged(left: &VectorClock, right: &VectorClock) -> VectorClock {
        let mut clock = left.clone();
        clock.merge(right);
        clock
    }

    /// Few replica ids and small counters, so that equal, ordered and concurrent clocks are all frequent.
    fn clocks() -> impl Strategy<Value = VectorClock> {
        btree_map(0..4u64, (1..4u64, 0..3u64), 0..4).prop_map(clock_of)
    }

    fn limits() -> impl Strategy<Value = PruneLimits> {
        (0..9usize, 0..9usize, 0..20u64, 0..40u64).prop_map(|(small, big, young_seconds, old_seconds)| {
            PruneLimits { small, big, young_seconds, old_seconds }
        })
    }

    /// The entries of a clock as (seconds, replica id), the oldest first.
    fn by_age(clock: &VectorClock) -> Vec<(u64, ReplicaId)> {
        let mut ages: Vec<_> =
            clock.entries.iter().map(|(&replica_id, entry)| (entry.seconds, replica_id)).collect();
        ages.sort();
        ages
    }

    proptest! {
        #[test]
        fn merge_is_commutative_associative_and_idempotent(x in clocks(), y in clocks(), z in clocks()) {
            prop_assert_eq!(merged(&x, &y), merged(&y, &x));
            prop_assert_eq!(merged(&merged(&x, &y), &z), merged(&x, &merged(&y, &z)));
            prop_assert_eq!(merged(&x, &x), x);
        }

        #[test]
        fn merge_is_the_least_upper_bound(x in clocks(), y in clocks(), z in clocks()) {
            let both = merged(&x, &y);
            prop_assert!(both.descends(&x) && both.descends(&y));
            prop_assert!(!(z.descends(&x) && z.descends(&y)) || z.descends(&both));
            for replica_id in (0..4).map(ReplicaId) {
                prop_assert_eq!(both.counter(replica_id), x.counter(replica_id).max(y.counter(replica_id)));
            }
            for (replica_id, entry) in &both.entries {
                prop_assert!(x.entries.get(replica_id) == Some(entry) || y.entries.get(replica_id) == Some(entry));
            }
        }

        #[test]
        fn every_clock_descends_itself_and_the_fresh_one_only_the_fresh_one(x in clocks()) {
            prop_assert!(x.descends(&x) && x.same_history(&x) && !x.dominates(&x) && !x.concurrent(&x));
            prop_assert!(x.descends(&VectorClock::new()));
            prop_assert_eq!(VectorClock::new().descends(&x), x.is_empty());
        }

        #[test]
        fn two_clocks_are_in_exactly_one_of_four_relations(x in clocks(), y in clocks()) {
            let relations = [x.dominates(&y), y.dominates(&x), x.same_history(&y), x.concurrent(&y)];
            prop_assert_eq!(relations.iter().filter(|holds| **holds).count(), 1);
            let counters = |clock: &VectorClock| -> Vec<_> {
                clock.replica_ids().map(|replica_id| (replica_id, clock.counter(replica_id))).collect()
            };
            prop_assert_eq!(x.same_history(&y), counters(&x) == counters(&y), "antisymmetry up to times");
        }

        #[test]
        fn descending_is_transitive(x in clocks(), y in clocks(), z in clocks()) {
            prop_assert!(!(x.descends(&y) && y.descends(&z)) || x.descends(&z));
        }

        #[test]
        fn increment_strictly_dominates_and_returns_a_new_dot(x in clocks(), replica_id in 0..4u64) {
            let mut next = x.clone();
            let dot = next.increment(ReplicaId(replica_id), 7);
            prop_assert_eq!(dot.counter, x.counter(ReplicaId(replica_id)) + 1);
            prop_assert!(next.dominates(&x) && next.contains(dot) && !x.contains(dot));
            let mut follower = x.clone();
            follower.observe(dot, 7);
            prop_assert_eq!(follower, next);
        }

        #[test]
        fn increments_from_one_clock_by_two_replica_ids_are_concurrent(x in clocks()) {
            let (mut left, mut right) = (x.clone(), x);
            left.increment(ReplicaId(0), 0);
            right.increment(ReplicaId(1), 0);
            prop_assert!(left.concurrent(&right));
        }

        #[test]
        fn prune_forgets_only_the_oldest_and_only_within_its_limits(
            times in vec(0..50u64, 0..14), now in 20..60u64, limits in limits(),
        ) {
            let clock = clock_of((0..).zip(times.iter().map(|seconds| (1, *seconds))));
            let mut pruned = clock.clone();
            pruned.prune(now, &limits);
            let (before, after) = (by_age(&clock), by_age(&pruned));
            let young = |oldest: Option<&(u64, ReplicaId)>| {
                oldest.is_some_and(|(seconds, _)| now.saturating_sub(*seconds) < limits.young_seconds)
            };
            prop_assert!(clock.descends(&pruned));
            prop_assert!(before.ends_with(&after), "a subset, and the youngest");
            prop_assert!(pruned.len() >= clock.len().min(limits.small));
            prop_assert!(!young(before.first()) || pruned == clock);
            prop_assert!(pruned.len() <= limits.small.max(limits.big) || young(after.first()));
            let old = after.first().is_some_and(|(time, _)| now.saturating_sub(*time) > limits.old_seconds);
            prop_assert!(!old || pruned.len() <= limits.small || young(after.first()));
            let mut again = pruned.clone();
            again.prune(now, &limits);
            prop_assert_eq!(again, pruned);
        }

        #[test]
        fn prune_does_not_depend_on_the_order_of_arrival(
            (sorted, shuffled) in vec((1..3u64, 0..5u64), 0..12).prop_flat_map(|entries| {
                let events: Vec<_> = (0..).zip(entries).collect();
                (Just(events.clone()), Just(events).prop_shuffle())
            }),
            limits in limits(),
        ) {
            let (mut left, mut right) = (clock_of(sorted), clock_of(shuffled));
            left.prune(30, &limits);
            right.prune(30, &limits);
            prop_assert_eq!(left, right);
        }
    }

    #[test]
    fn by_default_fifty_entries_stay_unless_the_surplus_is_fresh() {
        let left = |length: u64, age: u64| {
            let mut clock = clock_of((0..length).map(|replica_id| (replica_id, (1, 100_000 - age))));
            clock.prune(100_000, &PruneLimits::default());
            clock.replica_ids().map(|replica_id| replica_id.0).collect::<Vec<_>>()
        };
        assert_eq!(left(60, 20), (10..60).collect::<Vec<_>>(), "of equals the smaller actors go");
        assert_eq!(left(60, 19).len(), 60);
        assert_eq!(left(50, 90_000).len(), 50);
    }

    #[test]
    fn an_old_entry_goes_before_there_are_too_many() {
        let limits = PruneLimits { small: 1, big: 10, young_seconds: 20, old_seconds: 100 };
        let mut clock = clock_of([(1, (1, 100)), (2, (1, 899)), (3, (1, 900)), (4, (1, 2_000))]);
        clock.prune(1_000, &limits);
        assert_eq!(
            clock.replica_ids().collect::<Vec<_>>(),
            [ReplicaId(3), ReplicaId(4)],
            "100 s is not yet older"
        );
    }

    #[test]
    fn of_entries_not_yet_old_exactly_as_many_as_allowed_stay() {
        let limits = PruneLimits { small: 1, big: 3, young_seconds: 20, old_seconds: 100 };
        let mut clock = clock_of((1..6).map(|replica_id| (replica_id, (1, 900 + replica_id))));
        clock.prune(1_000, &limits);
        assert_eq!(clock.replica_ids().collect::<Vec<_>>(), [ReplicaId(3), ReplicaId(4), ReplicaId(5)]);
    }

    #[test]
    fn a_counter_of_zero_is_neither_observed_nor_contained_nor_read_from_bytes() {
        let nothing = Dot { actor: ReplicaId(1), counter: 0 };
        let mut clock = clock_of([(1, (0, 9))]);
        assert!(clock.is_empty() && !clock.contains(nothing));
        clock.increment(ReplicaId(1), 9);
        assert!(!clock.contains(nothing));
        let read =
            |counter| Entry::deserialize(SeqDeserializer::<_, Error>::new([counter, 9u64].into_iter()));
        assert!(read(0).is_err() && read(1).is_ok());
    }
}
