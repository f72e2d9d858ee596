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
pub fn is_valid(trees: &[TreeOf], size: RingSize) -> bool {
    let known = |tree: &TreeOf| size.contains(tree.vnode) && size.contains(tree.group);
    trees.len() <= ROOT_COMPARISON_TREES_MAX
        && trees.iter().all(known)
        && trees.iter().collect::<BTreeSet<_>>().len() == trees.len()
}

#[doc(hidden)]
#[deprecated(note = "use is_valid")]
pub fn is_lawful(trees: &[TreeOf], size: RingSize) -> bool {
    is_valid(trees, size)
}

/// The answer for one tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RootReply {
    /// Its root.
    Root(Root),
    /// Its vnode does not take part at present.
    NotNow(NotNow),
}

#[doc(hidden)]
#[deprecated(note = "use RootReply")]
pub use RootReply as TreeTold;

/// The result for one pair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RootMatch {
    /// The replicas are equal.
    Equal,
    /// They are not equal, or one of them changed between the two readings.
    Unequal,
    /// A side does not take part at present.
    NotNow(Side, NotNow),
}

#[doc(hidden)]
#[deprecated(note = "use RootMatch")]
pub use RootMatch as Sight;

/// The indexes of trees for which the other side has sent a root. This side computes only the roots for these.
pub fn rooted(theirs: &[RootReply]) -> impl Iterator<Item = usize> + '_ {
    theirs.iter().enumerate().filter(|(_, reply)| matches!(reply, RootReply::Root(_))).map(|(at, _)| at)
}

/// Compares each pair. `theirs` has the other side's answers for all trees, `mine` has this side's for the [`rooted`]
/// ones in the same order. Returns `None` if the numbers do not match.
pub fn compare(theirs: &[RootReply], mine: &[RootReply]) -> Option<Vec<RootMatch>> {
    let mut mine = mine.iter();
    let mut sights = Vec::with_capacity(theirs.len());
    for theirs in theirs {
        sights.push(match theirs {
            RootReply::NotNow(why) => RootMatch::NotNow(Side::Theirs, *why),
            RootReply::Root(theirs) => match mine.next()? {
                _ if planted(Mutant::SurveyEqual) => RootMatch::Equal,
                RootReply::NotNow(why) => RootMatch::NotNow(Side::Mine, *why),
                RootReply::Root(mine) if mine == theirs => RootMatch::Equal,
                RootReply::Root(_) => RootMatch::Unequal,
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

    fn root(digest: u64, items: u64) -> RootReply {
        RootReply::Root(Root { digest: Digest(digest), items })
    }

    #[test]
    fn equal_roots_are_equal_and_a_side_that_declines_gives_a_reason() {
        let (busy, moving) = (RootReply::NotNow(NotNow::Busy), RootReply::NotNow(NotNow::Moving));
        let theirs = [root(1, 1), root(2, 1), moving, root(1, 2), root(1, 1), moving, root(3, 3)];
        assert_eq!(rooted(&theirs).collect::<Vec<_>>(), [0, 1, 3, 4, 6]);
        let mine = [root(1, 1), root(1, 1), root(1, 1), busy, root(3, 3)];
        let seen = [
            RootMatch::Equal,
            RootMatch::Unequal,
            RootMatch::NotNow(Side::Theirs, NotNow::Moving),
            RootMatch::Unequal,
            RootMatch::NotNow(Side::Mine, NotNow::Busy),
            RootMatch::NotNow(Side::Theirs, NotNow::Moving),
            RootMatch::Equal,
        ];
        assert_eq!(compare(&theirs, &mine), Some(seen.to_vec()));
    }

    #[test]
    fn an_answer_about_more_or_fewer_trees_is_none() {
        let some = [root(1, 1), root(2, 2)];
        assert_eq!(compare(&some, &some[..1]), None);
        assert_eq!(compare(&some[..1], &some), None);
        assert_eq!(compare(&[RootReply::NotNow(NotNow::Busy)], &some[..1]), None);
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
        assert!(!is_valid(&[tree(7, 0), tree(6, 0), tree(7, 0)], size), "one of them twice");
        assert!(is_valid(&[tree(7, 0), tree(6, 0), tree(7, 1)], size));
        assert!(!is_valid(&[tree(0, 0), tree(8, 0)], size));
        assert!(!is_valid(&[tree(0, 8)], size));
        let large = RingSize::try_from(1024).unwrap();
        let many: Vec<TreeOf> = (0..=ROOT_COMPARISON_TREES_MAX as u16).map(|vnode| tree(vnode, 0)).collect();
        assert!(is_valid(&many[1..], large));
        assert!(!is_valid(&many, large));
    }
}
