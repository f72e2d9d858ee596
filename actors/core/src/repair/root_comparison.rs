//! The comparison of many pairs by their roots, in one message between the two nodes. If the roots are equal, so are
//! the replicas. This module defines valid requests, and what two answers say about a pair. It does not know when which
//! pairs are compared, nor how messages are sent.

use super::exchange::{NotNow, Side};
use super::tree::Root;
use crate::ids::Partition;
use crate::limits::ROOT_COMPARISON_TREES_MAX;
use crate::mutant::{Mutant, planted};
use crate::ring::RingSize;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Identifies a tree.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct TreeOf {
    /// The partition of the vnode that has it.
    pub vnode: Partition,
    /// The group: the partition to which the items' keys hash.
    pub group: Partition,
}

/// Whether a request from another node is valid, and has no tree twice.
pub fn is_lawful(trees: &[TreeOf], size: RingSize) -> bool {
    let known = |tree: &TreeOf| size.contains(tree.vnode) && size.contains(tree.group);
    trees.len() <= ROOT_COMPARISON_TREES_MAX
        && trees.iter().all(known)
        && trees.iter().collect::<BTreeSet<_>>().len() == trees.len()
}

/// The answer for one tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TreeTold {
    /// Its root.
    Root(Root),
    /// Its vnode does not take part at present.
    NotNow(NotNow),
}

/// The result for one pair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sight {
    /// The replicas are equal.
    Equal,
    /// They are not equal, or one of them changed between the two readings.
    Unequal,
    /// A side does not take part at present.
    NotNow(Side, NotNow),
}

/// The indexes of trees for which the other side has sent a root. This side computes only the roots for these.
pub fn rooted(theirs: &[TreeTold]) -> impl Iterator<Item = usize> + '_ {
    theirs.iter().enumerate().filter(|(_, reply)| matches!(reply, TreeTold::Root(_))).map(|(at, _)| at)
}

/// Compares each pair. `theirs` has the other side's answers for all trees, `mine` has this side's for the [`rooted`]
/// ones in the same order. Returns `None` if the numbers do not match.
pub fn compare(theirs: &[TreeTold], mine: &[TreeTold]) -> Option<Vec<Sight>> {
    let mut mine = mine.iter();
    let mut sights = Vec::with_capacity(theirs.len());
    for theirs in theirs {
        sights.push(match theirs {
            TreeTold::NotNow(why) => Sight::NotNow(Side::Theirs, *why),
            TreeTold::Root(theirs) => match mine.next()? {
                _ if planted(Mutant::SurveyEqual) => Sight::Equal,
                TreeTold::NotNow(why) => Sight::NotNow(Side::Mine, *why),
                TreeTold::Root(mine) if mine == theirs => Sight::Equal,
                TreeTold::Root(_) => Sight::Unequal,
            },
        });
    }
    mine.next().is_none().then_some(sights)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repair::tree::Digest;
    use crate::wire::codec;

    fn root(digest: u64, items: u64) -> TreeTold {
        TreeTold::Root(Root { digest: Digest(digest), items })
    }

    #[test]
    fn equal_roots_are_equal_and_a_side_that_declines_gives_a_reason() {
        let (busy, moving) = (TreeTold::NotNow(NotNow::Busy), TreeTold::NotNow(NotNow::Moving));
        let theirs = [root(1, 1), root(2, 1), moving, root(1, 2), root(1, 1), moving, root(3, 3)];
        assert_eq!(rooted(&theirs).collect::<Vec<_>>(), [0, 1, 3, 4, 6]);
        let mine = [root(1, 1), root(1, 1), root(1, 1), busy, root(3, 3)];
        let seen = [
            Sight::Equal,
            Sight::Unequal,
            Sight::NotNow(Side::Theirs, NotNow::Moving),
            Sight::Unequal,
            Sight::NotNow(Side::Mine, NotNow::Busy),
            Sight::NotNow(Side::Theirs, NotNow::Moving),
            Sight::Equal,
        ];
        assert_eq!(compare(&theirs, &mine), Some(seen.to_vec()));
    }

    #[test]
    fn an_answer_about_more_or_fewer_trees_is_none() {
        let some = [root(1, 1), root(2, 2)];
        assert_eq!(compare(&some, &some[..1]), None);
        assert_eq!(compare(&some[..1], &some), None);
        assert_eq!(compare(&[TreeTold::NotNow(NotNow::Busy)], &some[..1]), None);
        assert_eq!(compare(&[], &[]), Some(Vec::new()));
    }

    #[test]
    fn a_full_root_comparison_is_as_small_as_its_limit_says() {
        let trees: Vec<_> = (0..ROOT_COMPARISON_TREES_MAX as u16)
            .map(|n| TreeOf { vnode: Partition(u16::MAX - n), group: Partition(u16::MAX - n) })
            .collect();
        let replies = vec![root(u64::MAX, u64::from(u32::MAX)); ROOT_COMPARISON_TREES_MAX];
        let bytes = |encoded: Result<Vec<u8>, _>| -> usize { encoded.map(|bytes| bytes.len()).unwrap() };
        assert!(bytes(codec::encode(&trees)) <= 2000);
        assert!(bytes(codec::encode(&replies)) <= 5000);
    }

    #[test]
    fn too_many_trees_and_trees_outside_the_ring_are_refused() {
        let size = RingSize::try_from(8).unwrap();
        let tree = |vnode, group| TreeOf { vnode: Partition(vnode), group: Partition(group) };
        assert!(!is_lawful(&[tree(7, 0), tree(6, 0), tree(7, 0)], size), "one of them twice");
        assert!(is_lawful(&[tree(7, 0), tree(6, 0), tree(7, 1)], size));
        assert!(!is_lawful(&[tree(0, 0), tree(8, 0)], size));
        assert!(!is_lawful(&[tree(0, 8)], size));
        let large = RingSize::try_from(1024).unwrap();
        let many: Vec<TreeOf> = (0..=ROOT_COMPARISON_TREES_MAX as u16).map(|vnode| tree(vnode, 0)).collect();
        assert!(is_lawful(&many[1..], large));
        assert!(!is_lawful(&many, large));
    }
}
