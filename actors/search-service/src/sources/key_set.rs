//! Sets of keys that consist of ranges, such as the names of all objects of some buckets.

use ringwork_core::module::store::KeyRange;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Bound;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct KeySet {
    /// In ascending order, the first key of each range and the first one behind it.
    edges: Vec<Vec<u8>>,
}

impl KeySet {
    /// The keys that begin with an odd number of these prefixes, each of which ends with a NUL.
    pub(crate) fn of_prefixes(prefixes: Vec<Vec<u8>>) -> Self {
        let mut edges = BTreeSet::new();
        for prefix in prefixes {
            debug_assert_eq!(prefix.last(), Some(&0));
            let end = [&prefix[..prefix.len().saturating_sub(1)], &[1]].concat();
            for edge in [prefix, end] {
                if !edges.remove(&edge) {
                    edges.insert(edge);
                }
            }
        }
        Self { edges: edges.into_iter().collect() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.edges.is_empty()
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.edges.partition_point(|edge| edge.as_slice() <= key) % 2 == 1
    }

    pub(crate) fn with(&self, other: &Self) -> Self {
        self.combined(other, |one, other| one || other)
    }

    pub(crate) fn without(&self, other: &Self) -> Self {
        self.combined(other, |one, other| one && !other)
    }

    /// The keys for which `rule` holds, given whether each of the sets has them.
    pub(crate) fn combined(&self, other: &Self, rule: impl Fn(bool, bool) -> bool) -> Self {
        debug_assert!(!rule(false, false));
        let mut edges = Vec::new();
        for edge in BTreeSet::from_iter(self.edges.iter().chain(&other.edges)) {
            let is_inside = edges.len() % 2 == 1;
            if rule(self.contains(edge), other.contains(edge)) != is_inside {
                edges.push(edge.clone());
            }
        }
        Self { edges }
    }

    /// The keys that come after this one.
    pub(crate) fn after(&self, key: &[u8]) -> Self {
        self.without(&Self { edges: vec![Vec::new(), [key, &[0]].concat()] })
    }

    /// The first key of each range, and the first one behind it.
    pub(crate) fn bounds(&self) -> impl Iterator<Item = &[Vec<u8>; 2]> {
        self.edges.as_chunks().0.iter()
    }

    pub(crate) fn ranges(&self) -> impl Iterator<Item = KeyRange> {
        self.bounds().cloned().map(|[start, end]| KeyRange {
            start: Bound::Included(start.into()),
            end: Bound::Excluded(end.into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        vec(0u8..3, 0..4)
    }

    fn prefixes() -> impl Strategy<Value = Vec<Vec<u8>>> {
        vec(key().prop_map(|key| [key, vec![0]].concat()), 0..6)
    }

    proptest! {
        #[test]
        fn a_set_has_the_keys_that_its_operations_say(
            one in prefixes(), other in prefixes(), last in key(), keys in vec(key(), 20),
        ) {
            let [left, right] = [&one, &other].map(|prefixes| KeySet::of_prefixes(prefixes.clone()));
            for key in keys {
                let [is_left, is_right] =
                    [&one, &other].map(|all| all.iter().filter(|prefix| key.starts_with(prefix)).count() % 2 == 1);
                let has = |set: KeySet| set.ranges().any(|range| range.contains(&key));

                prop_assert_eq!(has(left.with(&right)), is_left || is_right);
                prop_assert_eq!(has(left.without(&right)), is_left && !is_right);
                prop_assert_eq!(has(left.after(&last)), is_left && key > last);
            }
        }
    }
}
