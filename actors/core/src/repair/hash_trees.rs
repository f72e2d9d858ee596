//! The hash trees of one vnode. Its turns keep them up to date, and if they may be wrong, they are built again by a
//! scan. This module decides when the trees can be compared with those of other replicas. It does not run scans, nor
//! decide when they are due.
//!
//! Two tasks run outside the vnode's thread, and their results are added later: the scan that builds the trees, and the
//! scan of ranges that a turn has reported as changed. Each belongs to one *building*, and results for an earlier
//! building are dropped.

use super::listing::Sums;
use super::tree::{KeptTree, Tree};
use crate::ids::{ClusterId, Partition};
use crate::limits::{CHANGES_LATE_MAX, N_VAL_MAX, RANGES_OWED_MAX};
use crate::module::fingerprint::Fingerprint;
use crate::module::fingerprint::GroupOf;
use crate::module::keyspace::changes::{Change, ChangedRanges, Changes};
use crate::wire::Wire;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Numbers the times that the trees of a vnode were built in one run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Building(u64);

/// The state of the trees.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TreeState {
    /// They match what a fold returns.
    Ready,
    /// A scan is building them.
    Building,
    /// They are missing or may be wrong, and must be built by a scan.
    InDoubt,
}

#[doc(hidden)]
#[deprecated(note = "use TreeState")]
pub use TreeState as Standing;

/// The trees as stored at a clean stop.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeptTrees {
    /// The cluster for which the fingerprints were computed. They are invalid in any other.
    cluster: ClusterId,
    /// Identifies the format of items and fingerprints. The trees are invalid for any other.
    layout: u32,
    trees: BTreeMap<Partition, KeptTree>,
}

impl Wire for KeptTrees {
    /// 1: trees with fingerprints by SHA-1 without a key. 2: trees without the format of items.
    const VERSION: u16 = 3;
}

/// Reported ranges that must be scanned for changes.
#[derive(Debug)]
pub struct PendingRanges {
    /// The argument for [`HashTrees::settle`].
    pub building: Building,
    /// The ranges, with snapshots from before and after the turn.
    pub ranges: ChangedRanges,
}

#[doc(hidden)]
#[deprecated(note = "use PendingRanges")]
pub type Owed = PendingRanges;

/// A change that is not yet added to a tree.
#[derive(Clone, Copy, Debug)]
struct BufferedChange {
    group: Partition,
    leaf: u16,
    was: Option<Fingerprint>,
    is: Option<Fingerprint>,
}

/// The hash trees of one vnode, and whether they match its items.
#[derive(Debug)]
pub struct HashTrees {
    groups: GroupOf,
    trees: BTreeMap<Partition, Tree>,
    /// Reported changes that are not in the trees yet. They are added together, because the processor can then load
    /// many sums from memory in parallel, while a single change would make the turn wait for its sum.
    late: Vec<BufferedChange>,
    /// The trees that are being replaced. Changes are added to both, and in the end both must be equal.
    former: Option<BTreeMap<Partition, Tree>>,
    standing: TreeState,
    building: Building,
    /// The number of ranges that are being scanned.
    owed: usize,
}

#[doc(hidden)]
#[deprecated(note = "use HashTrees")]
pub type Keeper = HashTrees;

/// The result of building the trees.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Built {
    /// The trees were not built, because the attempt was replaced by another or could not read all items.
    Not,
    /// The trees are ready.
    Ready,
    /// The trees are ready, but the former ones were wrong: a turn did not report a change, or the store has lost or
    /// corrupted data.
    Corrected,
}

impl HashTrees {
    /// For a vnode whose trees must be built. `groups` maps items to groups.
    pub fn new(groups: GroupOf) -> Self {
        let building = Building::default();
        let (trees, late) = Default::default();
        Self { groups, trees, late, former: None, standing: TreeState::InDoubt, building, owed: 0 }
    }

    /// For an empty vnode.
    pub fn empty(groups: GroupOf) -> Self {
        Self { standing: TreeState::Ready, ..Self::new(groups) }
    }

    /// For a vnode with trees from a clean stop. They must be built anyway if they belong to another cluster, or if the
    /// format of items or fingerprints is not `layout`.
    pub fn found(groups: GroupOf, layout: u32, kept: KeptTrees) -> Self {
        if kept.cluster != groups.cluster() || kept.layout != layout {
            return Self::new(groups);
        }
        let trees = kept.trees.into_iter().filter(|(group, _)| groups.reaches(*group));
        let trees = trees.take(N_VAL_MAX).map(|(group, kept)| (group, kept.into())).collect();
        Self { trees, ..Self::empty(groups) }
    }

    /// The trees to store at a clean stop; `None` unless they are ready. `layout` identifies the format of items and
    /// fingerprints.
    pub fn keep(&mut self, layout: u32) -> Option<KeptTrees> {
        self.catch_up();
        let trees = self.trees.iter().filter(|(_, tree)| !tree.is_empty());
        self.is_settled()
            .then(|| trees.map(|(group, tree)| (*group, tree.into())).collect())
            .map(|trees| KeptTrees { cluster: self.groups.cluster(), layout, trees })
    }

    /// The state of the trees.
    pub fn standing(&self) -> TreeState {
        self.standing
    }

    /// Whether the trees match what a fold returns: they are ready, and no range is being scanned.
    pub fn is_settled(&self) -> bool {
        self.standing == TreeState::Ready && self.owed == 0
    }

    /// The mapping of items to groups.
    pub fn groups(&self) -> GroupOf {
        self.groups
    }

    /// The number of items in all trees, as far as known.
    pub fn items(&mut self) -> u64 {
        self.catch_up();
        self.trees.values().fold(0, |all, tree| all.wrapping_add(tree.items()))
    }

    /// The tree of a group for a comparison; `None` if it cannot be compared now.
    pub fn tree(&mut self, group: Partition) -> Option<&Tree> {
        if !self.is_settled() || !self.groups.reaches(group) {
            return None;
        }
        self.catch_up();
        Some(self.trees.entry(group).or_default())
    }

    /// Adds the changes of a turn. Returns the ranges that must be scanned on another thread, and passed to
    /// [`Self::settle`].
    #[must_use]
    pub fn take(&mut self, changes: Changes) -> Option<PendingRanges> {
        let Changes { items, ranges, doubtful } = changes;
        if doubtful {
            self.doubt();
        }
        if self.standing == TreeState::InDoubt {
            return None;
        }
        for Change { group, leaf, was, is, .. } in items {
            if let Some(group) = group {
                self.late.push(BufferedChange { group, leaf, was, is });
            }
        }
        if self.late.len() >= CHANGES_LATE_MAX {
            self.catch_up();
        }
        let ranges = ranges?;
        if self.owed >= RANGES_OWED_MAX {
            self.doubt();
            return None;
        }
        self.owed += 1;
        Some(PendingRanges { building: self.building, ranges })
    }

    fn catch_up(&mut self) {
        let mut late = std::mem::take(&mut self.late);
        self.each(|trees| {
            for BufferedChange { group, leaf, was, is } in &late {
                trees.entry(*group).or_default().change(*leaf, *was, *is);
            }
        });
        late.clear();
        // One turn may have reported many more changes than usual.
        late.shrink_to(CHANGES_LATE_MAX);
        self.late = late;
    }

    /// Adds the changes found in reported ranges, as the sums before and after the turn. `None` if they could not be
    /// read.
    pub fn settle(&mut self, building: Building, found: Option<(Sums, Sums)>) {
        if building != self.building || self.standing == TreeState::InDoubt {
            return;
        }
        let Some((before, after)) = found else { return self.doubt() };
        self.owed = self.owed.saturating_sub(1);
        self.each(|trees| {
            for (group, tree) in &before.trees {
                trees.entry(*group).or_default().subtract(tree);
            }
            add(trees, &after);
        });
    }

    fn each(&mut self, mut change: impl FnMut(&mut BTreeMap<Partition, Tree>)) {
        change(&mut self.trees);
        self.former.iter_mut().for_each(change);
    }

    /// Drops the trees, because they may be wrong. Results of running scans will be ignored.
    pub fn doubt(&mut self) {
        self.standing = TreeState::InDoubt;
        self.building.0 += 1;
        self.owed = 0;
        self.trees.clear();
        self.late.clear();
        self.former = None;
    }

    /// Changes the mapping of items to groups, or their fingerprints. The trees must be built again.
    pub fn regroup(&mut self, groups: GroupOf) {
        self.doubt();
        self.groups = groups;
    }

    /// Begins to build the trees. The caller must take a snapshot now, between two turns, and pass its sums to
    /// [`Self::built`]. Changes from now on are collected separately.
    pub fn begin(&mut self) -> Building {
        // Changes that were reported before are in the snapshot.
        self.catch_up();
        let former = self.is_settled().then(|| std::mem::take(&mut self.trees));
        self.doubt();
        self.former = former;
        self.standing = TreeState::Building;
        self.building
    }

    /// Ends the building with the result of the scan; `None` if it could not read all items.
    pub fn built(&mut self, building: Building, sums: Option<Sums>) -> Built {
        if building != self.building || self.standing != TreeState::Building {
            return Built::Not;
        }
        let Some(sums) = sums else {
            self.doubt();
            return Built::Not;
        };
        self.catch_up();
        add(&mut self.trees, &sums);
        self.standing = TreeState::Ready;
        match self.former.take() {
            Some(former) if !is_the_same(&former, &self.trees) => Built::Corrected,
            _ => Built::Ready,
        }
    }
}

fn add(trees: &mut BTreeMap<Partition, Tree>, sums: &Sums) {
    for (group, tree) in &sums.trees {
        trees.entry(*group).or_default().add(tree);
    }
}

fn is_the_same(one: &BTreeMap<Partition, Tree>, other: &BTreeMap<Partition, Tree>) -> bool {
    let root = |trees: &BTreeMap<Partition, Tree>, group| {
        trees.get(group).filter(|tree| !tree.is_empty()).map(Tree::root)
    };
    one.keys().chain(other.keys()).all(|group| root(one, group) == root(other, group))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::RingSize;
    use crate::wire::{WireError, from_stored, stored};

    fn groups(cluster: u8) -> GroupOf {
        GroupOf::new(ClusterId([cluster; 16]), "chat", RingSize::LEAST, Partition(0))
    }

    #[test]
    fn trees_of_another_cluster_or_release_are_not_taken_for_this_one_s() {
        let mut keeper = HashTrees::empty(groups(1));
        keeper.late.push(BufferedChange {
            group: Partition(0),
            leaf: 7,
            was: None,
            is: Some(Fingerprint(9)),
        });
        let kept = keeper.keep(7).unwrap();
        let mut bytes = stored(&kept).unwrap();
        let found = |cluster, layout| {
            let mut keeper = HashTrees::found(groups(cluster), layout, from_stored(&bytes).unwrap());
            (keeper.standing(), keeper.items())
        };
        assert_eq!(found(1, 7), (TreeState::Ready, 1));
        assert_eq!(found(2, 7), (TreeState::InDoubt, 0));
        assert_eq!(found(1, 8), (TreeState::InDoubt, 0));
        bytes[0] = 2;
        assert_eq!(from_stored::<KeptTrees>(&bytes), Err(WireError::Version(2)));
        keeper.regroup(groups(2));
        assert_eq!((keeper.standing(), keeper.items(), keeper.keep(7)), (TreeState::InDoubt, 0, None));
    }

    #[test]
    fn an_unreported_change_is_found_when_the_trees_are_built_again() {
        let mut keeper = HashTrees::empty(groups(1));
        let mut tree = Tree::default();
        tree.change(7, None, Some(Fingerprint(7)));
        let sums = |tree: &Tree| Sums { trees: [(Partition(0), tree.clone())].into() };
        let building = keeper.begin();
        assert_eq!(keeper.built(building, Some(sums(&tree))), Built::Corrected, "the first was not told");
        let building = keeper.begin();
        assert_eq!(keeper.built(building, Some(sums(&tree))), Built::Ready);
        let building = keeper.begin();
        assert_eq!(keeper.built(building, Some(sums(&Tree::default()))), Built::Corrected, "one is gone");
        keeper.doubt();
        let building = keeper.begin();
        assert_eq!(keeper.built(building, Some(sums(&tree))), Built::Ready, "there was nothing to compare");
    }
}
