//! Decides which keys are lost on all their replicas. A *range* has the keys that hash to one partition, and is named
//! by it. Its replicas are that partition and the next n − 1.
//!
//! A replica that has lost data says so until it is rebuilt, and asks the other replicas before it ends the rebuild.
//! So the first one to end finds that all have lost it, and records that for the cluster.

use crate::ids::Partition;
use crate::ring::RingSize;
use crate::wire::Wire;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The lost ranges by module.
pub type LostRanges = BTreeMap<String, BTreeSet<Partition>>;

/// What one replica has lost.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Missing {
    /// Some data of these modules.
    Modules(BTreeSet<String>),
    /// Data of any module.
    Everything,
}

impl Wire for Missing {}

impl Default for Missing {
    fn default() -> Self {
        Self::Modules(BTreeSet::new())
    }
}

impl Missing {
    /// Some data of one module.
    pub fn of(module: String) -> Self {
        Self::Modules([module].into())
    }

    /// Adds a further loss.
    pub fn add(&mut self, other: Self) {
        match (&mut *self, other) {
            (Self::Modules(known), Self::Modules(more)) => known.extend(more),
            _ => *self = Self::Everything,
        }
    }

    /// Whether data of this module may be among it.
    pub fn includes(&self, module: &str) -> bool {
        match self {
            Self::Modules(modules) => modules.contains(module),
            Self::Everything => true,
        }
    }
}

/// The partitions that have a replica of a range.
pub fn replicas_of(size: RingSize, range: Partition, copies: usize) -> impl Iterator<Item = Partition> {
    (0..copies.min(size.count())).map(move |steps| size.clockwise(range, steps))
}

/// The ranges of which a partition has a replica.
pub fn ranges_of(size: RingSize, partition: Partition, copies: usize) -> impl Iterator<Item = Partition> {
    (0..copies.min(size.count())).map(move |steps| size.clockwise(partition, size.count() - steps))
}

/// The ranges of these modules whose replicas are all among the `missing` ones.
pub fn lost_ranges(
    size: RingSize,
    copies: usize,
    modules: &[&str],
    missing: &BTreeMap<Partition, Missing>,
) -> LostRanges {
    let of_module = |module: &&str| {
        let has_lost = |replica| missing.get(&replica).is_some_and(|missing| missing.includes(module));
        let is_lost = |range: &Partition| replicas_of(size, *range, copies).all(has_lost);
        let ranges = BTreeSet::from_iter(missing.keys().copied().filter(is_lost));
        (!ranges.is_empty()).then(|| ((*module).to_owned(), ranges))
    };
    modules.iter().filter_map(of_module).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_lost_only_for_a_module_that_all_its_replicas_miss() {
        let size = RingSize::try_from(8).unwrap();
        let of = |module: &str| Missing::of(module.to_owned());
        let missing = [(7, Missing::Everything), (0, of("kv")), (1, of("kv")), (2, of("chat"))];
        let missing = BTreeMap::from(missing.map(|(partition, what)| (Partition(partition), what)));

        let lost = |copies| lost_ranges(size, copies, &["chat", "kv"], &missing);
        assert_eq!(lost(3), [("kv".to_owned(), [Partition(7)].into())].into());
        assert_eq!(lost(1)["chat"], [Partition(2), Partition(7)].into());
        assert_eq!(lost(4), LostRanges::new());
    }
}
