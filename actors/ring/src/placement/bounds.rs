//! Lower bounds for all assignments: the fewest windows with repeats, and the fewest moves. The proofs are in the
//! comments. Whether an assignment reaches these bounds is not known here.

use super::closed::ClosureProblem;
use super::problem::Problem;
use super::{PlacementError, PlacementNode, PlacementRequest, pattern, turns};
use crate::ring::RingSize;
use std::collections::{BTreeMap, BTreeSet};

/// The fewest windows of each length, from 2, that repeat a node or location in any balanced assignment, provided that
/// the shorter windows have as few repeats as possible.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LeastViolations {
    /// For windows of nodes, beginning with k = 2.
    pub nodes: Vec<usize>,
    /// For windows of locations, beginning with k = 2. Empty if fewer than two locations are named.
    pub locations: Vec<usize>,
}

/// Lower bounds of the windows that repeat a node or location, with the goals in their order.
///
/// Something that occurs m times in a ring of Q partitions, never closer than k − 1, has at least m·k − Q gaps of
/// exactly k − 1, because its gaps sum to Q. Each is one window of k that begins and ends with it, and no two such
/// windows are the same. So if all windows of k − 1 can be distinct, Σ (m·k − Q) over everything that occurs too often
/// is a lower bound.
///
/// If they cannot, but those of ⌈k / 2⌉ can, at least m·k − Q windows have repeats for the most frequent item alone:
/// with gaps g and h on its sides, at most min(g, k) + min(h, k) − k windows contain one occurrence and no other. And
/// if not even those can, a window of k without repeats contains each item at most once, and any other at most k times,
/// so at least (m·k − Q) / (k − 1) have repeats.
///
/// With k items in windows of k, it is also known whether the number of windows with repeats is even. Let the last k −
/// 1 items and the missing one be a permutation of all k. A window without a repeat rotates all of them, and one with a
/// repeat rotates all but the missing one. One of the two is an odd permutation: the window without a repeat if k is
/// even, the other one if k is odd. Around the ring they combine to the identity, so the odd one occurs an even number
/// of times. For locations more is known; see the files `closed.rs` and `turns.rs`.
///
/// No assignment has better windows of locations in the order of lengths. If the shortest ones that must have repeats
/// have more than necessary, longer ones can have fewer.
pub fn least_violations(
    size: RingSize,
    nodes: &[PlacementNode],
    target_n: usize,
    location_n: usize,
) -> LeastViolations {
    let q = size.count();
    let count = nodes.len().max(1);
    let (floor, extra) = (q / count, q % count);

    let alone = vec![1; count];
    let mut least =
        LeastViolations { nodes: least_of(q, floor, extra, &alone, target_n), locations: Vec::new() };

    let mut named: BTreeMap<&str, usize> = BTreeMap::new();
    for name in nodes.iter().filter_map(|node| node.location.as_deref()) {
        *named.entry(name).or_default() += 1;
    }
    if named.len() >= 2 {
        let unnamed = nodes.iter().filter(|node| node.location.is_none()).count();
        let sizes: Vec<usize> = named.into_values().chain(std::iter::repeat_n(1, unnamed)).collect();
        least.locations = least_of(q, floor, extra, &sizes, location_n);
        let node_window = target_n.min(count);
        if let Some(at) = least.locations.iter().position(|fewest| *fewest > 0)
            && at > 0
            && at + 2 <= sizes.len()
            && least.nodes.iter().take(node_window - 1).all(|fewest| *fewest == 0)
        {
            let closing =
                ClosureProblem { partitions: q, floor, extra, sizes: &sizes, node_window, k: at + 2 };
            least.locations[at] = closing.fewest().unwrap_or(0).max(least.locations[at]);
            if let (1, &[a, b, c]) = (at, &sizes[..]) {
                let found = turns::fewest(q, floor, extra, [a, b, c], node_window);
                least.locations[at] = found.unwrap_or(0).max(least.locations[at]);
            }
        }
    }

    least
}

/// The bounds for groups of nodes with these sizes, where repeats of groups are counted.
fn least_of(q: usize, floor: usize, extra: usize, sizes: &[usize], n: usize) -> Vec<usize> {
    let mut least = Vec::new();
    let mut shorter_can_be_distinct = true;
    for k in 2..=n {
        if k > sizes.len() {
            least.push(q);
            continue;
        }

        let too_often = |group: usize, larger: usize| ((sizes[group] * floor + larger) * k).saturating_sub(q);
        // The larger quotas can be distributed freely. Each goes where it adds least, which is exact because the sums
        // are convex.
        let mut larger = vec![0usize; sizes.len()];
        let mut costs: BTreeSet<(usize, usize)> =
            (0..sizes.len()).map(|group| (too_often(group, 1) - too_often(group, 0), group)).collect();
        for _ in 0..extra {
            let Some((_, group)) = costs.pop_first() else { break };
            larger[group] += 1;
            if larger[group] < sizes[group] {
                let (now, next) = (too_often(group, larger[group]), too_often(group, larger[group] + 1));
                costs.insert((next - now, group));
            }
        }

        let each = (0..sizes.len()).map(|group| too_often(group, larger[group]));
        let fewest = if shorter_can_be_distinct {
            let sum: usize = each.sum();
            let is_odd = k % 2 == 0 && q % 2 == 1;
            if k == sizes.len() && (sum % 2 == 1) != is_odd { sum + 1 } else { sum }
        } else {
            let nodes: usize = sizes.iter().sum();
            let forced = |group: usize| too_often(group, extra.saturating_sub(nodes - sizes[group]));
            let most = (0..sizes.len()).map(forced).max().unwrap_or(0);
            if least[..k.div_ceil(2) - 1].iter().all(|fewest| *fewest == 0) {
                most
            } else {
                most.div_ceil(k - 1)
            }
        };

        shorter_can_be_distinct &= fewest == 0;
        least.push(fewest);
    }
    least
}

/// The fewest windows of locations with repeats, by length from 2.
pub(super) fn least_locations(problem: &Problem) -> Vec<usize> {
    let sizes = problem.nodes_by_location();
    least_of(problem.partitions, problem.floor, problem.extra, &sizes, problem.location_window)
}

/// A lower bound of the partitions that must change their owner in any balanced assignment with as few repeats in
/// windows of nodes as possible. It follows from the quotas: a node keeps at most its quota, and only Q mod S nodes
/// have the larger one. If there are so few nodes that the best assignments are a known family (see the file
/// `pattern.rs`), it is the fewest moves to a member of that family, which is exact if no locations are named. Returns
/// the same errors as [`super::place`].
pub fn moves_bound(request: &PlacementRequest<'_>) -> Result<usize, PlacementError> {
    Ok(bound(&Problem::new(request)?))
}

pub(super) fn bound(problem: &Problem) -> usize {
    let unlocated = Problem { location_window: 1, ..problem.clone() };
    pattern::candidates(&unlocated)
        .iter()
        .map(|owners| owners.iter().zip(&problem.present).filter(|(new, old)| new != old).count())
        .min()
        .unwrap_or(0)
        .max(problem.moves_for_balance())
}
