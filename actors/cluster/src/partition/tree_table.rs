//! State of the hash trees of this node's vnodes, for code that cannot ask a vnode.

use ringwork_core::antientropy::hash_trees::TreeState;
use ringwork_core::ids::Partition;
use ringwork_core::limits::RING_SIZE_MAX;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

/// State of the hash trees of each partition's vnode.
pub struct TreeTable {
    standings: Vec<AtomicU8>,
    /// Number of changes, so that counts are only computed again after a change.
    changes: AtomicU64,
}

impl TreeTable {
    /// A table for the largest possible ring, because the node may join a cluster with another ring size.
    pub(crate) fn new() -> Self {
        let standings = (0..RING_SIZE_MAX).map(|_| AtomicU8::new(0)).collect();
        Self { standings, changes: AtomicU64::new(0) }
    }

    /// Sets the state; `None`: the vnode does not run.
    pub(crate) fn set(&self, partition: Partition, standing: Option<TreeState>) {
        let code = match standing {
            None => 0,
            Some(TreeState::InDoubt) => 1,
            Some(TreeState::Building) => 2,
            Some(TreeState::Ready) => 3,
        };
        let slot = self.standings.get(usize::from(partition.0));
        if slot.is_some_and(|slot| slot.swap(code, Ordering::Relaxed) != code) {
            // This must come after the change, so that a reader of this number sees the change, or sees a higher number
            // later.
            self.changes.fetch_add(1, Ordering::Release);
        }
    }

    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Counts these partitions by state: not running, invalid, being built, ready.
    pub(crate) fn count(&self, partitions: &BTreeSet<Partition>) -> [usize; 4] {
        let mut counts = [0; 4];
        for partition in partitions {
            let code = self.standings.get(usize::from(partition.0)).map_or(0, |s| s.load(Ordering::Relaxed));
            if let Some(count) = counts.get_mut(usize::from(code)) {
                *count += 1;
            }
        }
        counts
    }

    pub(crate) fn standing(&self, partition: Partition) -> Option<TreeState> {
        match self.standings.get(usize::from(partition.0))?.load(Ordering::Relaxed) {
            1 => Some(TreeState::InDoubt),
            2 => Some(TreeState::Building),
            3 => Some(TreeState::Ready),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_counts_those_that_are_asked_for_and_says_when_to_count_anew() {
        let table = TreeTable::new();
        let some = BTreeSet::from([0, 1, 2, 3, 9].map(Partition));
        let before = table.changes();
        assert_eq!(table.count(&some), [5, 0, 0, 0], "nothing runs");
        for (partition, standing) in
            [(0, TreeState::Ready), (1, TreeState::Ready), (2, TreeState::InDoubt), (5, TreeState::Building)]
        {
            table.set(Partition(partition), Some(standing));
        }
        assert_ne!(table.changes(), before);
        assert_eq!(table.count(&some), [2, 1, 0, 2]);
        let before = table.changes();
        table.set(Partition(1), None);
        assert_ne!(table.changes(), before);
        assert_eq!(table.count(&some), [3, 1, 0, 1]);
        assert_eq!(table.standing(Partition(0)), Some(TreeState::Ready));
    }
}
