//! Anti-entropy: replicas that differ without a known reason are found and made equal, without a read. Each vnode keeps
//! hash trees of its items. The two replicas of a pair compare them, and exchange the items that differ, which are
//! merged. This module decides how items are summed, how trees are compared, and which pairs compare when. It does not
//! know actors, connections or threads.
//!
//! A *group* is the data that the replicas of one preference list share: all items whose keys hash to one partition k,
//! which are in the vnodes k, k + 1, … k + n − 1. So a vnode keeps one [`tree`] for each group of which it has items
//! ([`hash_trees`]). [`listing`] scans the items of a vnode, [`exchange`] compares two replicas, [`root_comparison`]
//! compares the roots of many pairs at once, and [`schedule`] decides when.
//!
//! A tree depends only on what a fold returns: replicas whose folds are equal have equal trees, whatever their
//! histories.

pub mod exchange;
pub mod hash_trees;
pub mod listing;
pub mod root_comparison;
pub mod schedule;
#[cfg(test)]
mod tests;
pub mod tree;

/// Mixes 64 bits (the finalizer of SplitMix64; Steele, Lea, Flood 2014). 0 stays 0.
pub(crate) fn scatter(bits: u64) -> u64 {
    let z = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[doc(hidden)]
#[deprecated(note = "use hash_trees")]
pub mod keeping {
    pub use super::hash_trees::*;
}
