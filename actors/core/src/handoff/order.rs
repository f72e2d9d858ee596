//! The order in which partitions move. A node that got a partition before it had handed over a neighbour would have two
//! copies of some keys, so that move waits. If moves wait for each other in a circle, one of them goes first anyway.
//!
//! Each node computes the order from its own cluster state. A depth-first search breaks the circles. Only its leaves
//! move, and without a leaf it takes the same path. So the order stays the same while the moves complete.

use crate::cluster::membership::ClusterState;
use crate::ids::{NodeId, Partition};
use std::collections::BTreeSet;

/// Which moves wait, and where waiting cannot keep copies apart.
#[derive(Default, Debug)]
#[non_exhaustive]
pub struct MoveOrder {
    /// The partitions that must not move yet.
    pub waiting: BTreeSet<Partition>,
    /// Those that arrive while their new owner still has a neighbour.
    pub crowded: BTreeSet<Partition>,
}

#[derive(Clone, Copy, PartialEq)]
enum Visit {
    NotYet,
    Begun,
    Done,
}

impl MoveOrder {
    /// The order of the moves to `owners`. None waits for a move that needs a repair, or a node that is down.
    pub fn of(
        state: &ClusterState,
        owners: &[NodeId],
        n_val: usize,
        is_down: impl Fn(NodeId) -> bool,
    ) -> Self {
        // With fewer nodes, copies share them anyway.
        if BTreeSet::from_iter(owners).len() < n_val {
            return Self::default();
        }

        let held = state.ownership();
        let moves = held.iter().zip(owners).map(|(of, to)| (of.holder != *to).then_some((of.holder, *to)));
        let is_stuck =
            |at: usize| held[at].is_unrepaired() || is_down(held[at].holder) || is_down(owners[at]);
        Self::of_moves(&Vec::from_iter(moves), n_val, is_stuck)
    }

    /// `moves` has the holder and the new owner of each partition that moves. Nodes may disagree on which are stuck, so
    /// that has no effect on where a circle is broken.
    fn of_moves(moves: &[Option<(NodeId, NodeId)>], n_val: usize, is_stuck: impl Fn(usize) -> bool) -> Self {
        let count = moves.len();
        let blockers = |at: usize| {
            let neighbours =
                (1..n_val.min(count)).flat_map(move |by| [(at + by) % count, (at + count - by) % count]);
            neighbours.filter(move |other| {
                moves[at].zip(moves[*other]).is_some_and(|((_, to), (from, _))| to == from)
            })
        };

        let (mut order, mut visits) = (Self::default(), vec![Visit::NotYet; count]);
        let mut stack = Vec::from_iter((0..count).rev().filter(|at| moves[*at].is_some()));
        while let Some(at) = stack.pop() {
            if visits[at] == Visit::Done {
                continue;
            }
            visits[at] = Visit::Begun;
            if let Some(next) = blockers(at).find(|other| visits[*other] == Visit::NotYet) {
                stack.extend([at, next]);
                continue;
            }

            visits[at] = Visit::Done;
            for other in blockers(at).filter(|other| !is_stuck(*other)) {
                let closes_circle = visits[other] == Visit::Begun;
                if closes_circle { &mut order.crowded } else { &mut order.waiting }
                    .insert(Partition(at as u16));
            }
        }
        order
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Each byte is a node, and `!` is down.
    fn order(holders: &[u8], owners: &[u8]) -> MoveOrder {
        let of = |(from, to): (&u8, &u8)| (from != to).then_some((NodeId([*from; 16]), NodeId([*to; 16])));
        MoveOrder::of_moves(&Vec::from_iter(holders.iter().zip(owners).map(of)), 3, |at| owners[at] == b'!')
    }

    #[test]
    fn only_a_circle_is_crowded() {
        let chain = order(b"abcxyz", b"bcdxyz");
        assert_eq!((chain.waiting, chain.crowded), ([0, 1].map(Partition).into(), [].into()));
        assert_eq!(order(b"abcxyz", b"bc!xyz").waiting, [Partition(0)].into());
        assert_eq!(order(b"abcxyz", b"bcaxyz").crowded, [Partition(2)].into());
        assert!(order(b"abcxyz", b"xbcayz").waiting.is_empty(), "they have no key in common");
    }

    proptest! {
        #[test]
        fn all_move_as_planned(ring in prop::collection::vec((0..5u8, 0..5u8), 5..30), choice: usize) {
            let (mut holders, owners): (Vec<u8>, Vec<u8>) = ring.into_iter().unzip();
            let (count, planned) = (holders.len(), order(&holders, &owners).crowded);

            while holders != owners {
                let (waiting, moves) = (order(&holders, &owners).waiting, |at: usize| holders[at] != owners[at]);
                let is_free = |at: &usize| moves(*at) && !waiting.contains(&Partition(*at as u16));
                let free = Vec::from_iter((0..count).filter(is_free));
                prop_assert!(!free.is_empty());

                let at = free[choice % free.len()];
                let neighbours = [1, 2, count - 1, count - 2].map(|by| (at + by) % count);
                let is_crowded = neighbours.iter().any(|other| moves(*other) && holders[*other] == owners[at]);
                prop_assert_eq!(is_crowded, planned.contains(&Partition(at as u16)));
                holders[at] = owners[at];
            }
        }
    }
}
