//! The search from a balanced assignment to one with fewer short windows and fewer moves, by exchanging the owners of
//! partitions. It uses simulated annealing (Kirkpatrick, Gelatt and Vecchi 1983) with reproducible pseudorandom
//! proposals. Every exchange keeps the balance, so the result is always balanced. This module decides which exchanges
//! are proposed; [`Score`] decides which assignment is better.

use super::assignment::{Assignment, Score};
use super::problem::{NOBODY, clockwise};

/// A reproducible source of random numbers (xorshift64*, Vigna 2016), so that the same problem has the same result
/// everywhere.
#[derive(Clone, Debug)]
pub(super) struct Proposals(u64);

impl Proposals {
    pub(super) fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }

    fn next(&mut self) -> u32 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 32) as u32
    }

    /// A number below `end`, which must not be 0.
    pub(super) fn below(&mut self, end: usize) -> usize {
        debug_assert!(end > 0, "cannot draw from an empty range");
        ((u64::from(self.next()) * end as u64) >> 32) as usize
    }

    fn of(&mut self, partitions: &[u32]) -> Option<usize> {
        if partitions.is_empty() { None } else { Some(partitions[self.below(partitions.len())] as usize) }
    }
}

/// The parameters of a search.
#[derive(Clone, Copy, Debug)]
pub(super) struct AnnealingOptions {
    /// The maximum number of proposals.
    pub steps: u64,
    /// The probability, in 1/65 536, of accepting an increase of the cost by one, at the beginning and at the end.
    pub warmth: (u32, u32),
    /// Whether to exchange only between nodes of one location, so that the arrangement of locations is kept.
    pub within_locations: bool,
}

/// The result of a search.
#[derive(Clone, Debug)]
pub(super) struct ScoredOwners {
    pub score: Score,
    pub owners: Vec<u16>,
}

const COOLINGS: u64 = 32;
const RISE_MAX: usize = 128;

/// Searches from `assignment` and returns the best result. Adds the number of proposals to `spent`. Ends early if the
/// best result has no repeats and at most `moves_bound` moves.
pub(super) fn search(
    mut assignment: Assignment<'_>,
    options: AnnealingOptions,
    proposals: &mut Proposals,
    moves_bound: usize,
    spent: &mut u64,
) -> ScoredOwners {
    let mut best = assignment.score();
    let mut owners = assignment.owners().to_vec();
    let mut cost = 0i64;
    let mut best_cost = 0i64;
    let mut changes: Vec<(usize, u16)> = Vec::with_capacity(8);

    for cooling in 0..COOLINGS {
        let (from, to) = (u64::from(options.warmth.0), u64::from(options.warmth.1));
        let warmth = (from * (COOLINGS - 1 - cooling) + to * cooling) / (COOLINGS - 1);
        // The probability of accepting each increase of the cost, scaled to 32 bits.
        let mut taken = [0u32; RISE_MAX];
        let mut chance = 1u64 << 32;
        for entry in &mut taken {
            *entry = chance.min(u64::from(u32::MAX)) as u32;
            chance = (chance * warmth) >> 16;
        }

        for _ in 0..options.steps / COOLINGS {
            if best.is_clean() && best.moved <= moves_bound {
                return ScoredOwners { score: best, owners };
            }

            *spent += 1;
            changes.clear();
            let rise = propose(&mut assignment, options.within_locations, proposals, &mut changes);
            if changes.is_empty() {
                continue;
            }

            let take = rise <= 0
                || taken.get(rise as usize).is_some_and(|chance| *chance > 0 && proposals.next() < *chance);
            if take {
                cost += i64::from(rise);
                if rise < 0 && cost < best_cost + 64 {
                    let score = assignment.score();
                    if score < best {
                        best = score;
                        owners.copy_from_slice(assignment.owners());
                        best_cost = cost;
                    }
                }
            } else {
                for (partition, node) in changes.iter().rev() {
                    assignment.give(*partition, *node);
                }
            }
        }
    }

    ScoredOwners { score: best, owners }
}

/// Makes one change, adds what is needed to undo it to `changes`, and returns the increase in cost.
fn propose(
    assignment: &mut Assignment<'_>,
    within_locations: bool,
    proposals: &mut Proposals,
    changes: &mut Vec<(usize, u16)>,
) -> i32 {
    let problem = assignment.problem;
    let q = problem.partitions;
    // Prefer a partition in a window with a repeat, then one that has moved.
    let kind = proposals.below(16);
    let partition = if kind < 8
        && let Some(start) = proposals.of(assignment.short())
    {
        clockwise(start, proposals.below(problem.node_window.max(problem.location_window)), q)
    } else if kind < 15
        && let Some(moved) = proposals.of(assignment.moved())
    {
        moved
    } else {
        proposals.below(q)
    };

    let owner = assignment.owner(partition);
    let home = problem.present[partition];
    // The new owner: usually the present one, otherwise the owner of some other partition.
    let taker = if home != NOBODY && home != owner && proposals.below(4) != 0 {
        home
    } else {
        match proposals.below(4) {
            0 => assignment.owner((partition + q - 4 + proposals.below(9)) % q),
            1 => proposals.below(problem.nodes()) as u16,
            _ => assignment.owner(proposals.below(q)),
        }
    };
    if taker == owner {
        return 0;
    }
    let apart = |a: u16, b: u16| {
        within_locations && problem.location[usize::from(a)] != problem.location[usize::from(b)]
    };
    if apart(owner, taker) {
        return 0;
    }

    let mut rise = give(assignment, partition, taker, changes);
    if assignment.owned(taker).len() <= problem.floor
        || (assignment.owned(taker).len() == problem.floor + 1
            && assignment.owned(owner).len() == problem.floor)
    {
        // The larger quota has moved with the partition.
        return rise;
    }

    // The new owner has one too many, or the former one has one too few, so a partition must be given back.
    if assignment.owned(taker).len() == problem.floor + 1 && proposals.below(4) == 0 {
        // The new owner gets the larger quota. Another node that has it gives a partition to the former owner.
        let Some(giver) = larger(assignment, proposals, taker) else {
            return rise + give_back(assignment, taker, owner, partition, proposals, changes);
        };
        if apart(giver, owner) {
            return rise + give_back(assignment, taker, owner, partition, proposals, changes);
        }
        return rise + give_back(assignment, giver, owner, partition, proposals, changes);
    }
    if proposals.below(3) != 0 {
        return rise + give_back(assignment, taker, owner, partition, proposals, changes);
    }

    // An exchange between three nodes: the new owner gives a partition to a third node, and that one gives another to
    // the former owner.
    let Some(second) = proposals.of(assignment.owned(taker)) else { return rise };
    let second_home = problem.present[second];
    let third = if second_home != NOBODY && second_home != taker {
        second_home
    } else {
        assignment.owner(proposals.below(q))
    };
    if second == partition || third == taker || third == owner || apart(third, taker) {
        return rise + give_back(assignment, taker, owner, partition, proposals, changes);
    }
    rise += give(assignment, second, third, changes);
    rise + give_back(assignment, third, owner, second, proposals, changes)
}

/// A node with the larger quota, other than `except`.
fn larger(assignment: &Assignment<'_>, proposals: &mut Proposals, except: u16) -> Option<u16> {
    let problem = assignment.problem;
    if problem.extra == 0 {
        return None;
    }
    (0..4)
        .map(|_| assignment.owner(proposals.below(problem.partitions)))
        .find(|node| *node != except && assignment.owned(*node).len() > problem.floor)
}

/// `giver` gives one of its partitions, other than `kept`, to `taker`. Partitions whose present owner is `taker` are
/// preferred, then those that have already moved.
fn give_back(
    assignment: &mut Assignment<'_>,
    giver: u16,
    taker: u16,
    kept: usize,
    proposals: &mut Proposals,
    changes: &mut Vec<(usize, u16)>,
) -> i32 {
    let mut chosen = None;
    for attempt in 0..4 {
        let Some(partition) = proposals.of(assignment.owned(giver)) else { break };
        if partition == kept {
            continue;
        }
        let home = assignment.problem.present[partition];
        chosen = Some(partition);
        if home == taker || (home != giver && attempt > 0) {
            break;
        }
    }

    match chosen {
        Some(partition) => give(assignment, partition, taker, changes),
        None => {
            // `giver` has no other partition, so all changes are undone.
            for (partition, node) in changes.drain(..).rev() {
                assignment.give(partition, node);
            }
            0
        }
    }
}

fn give(
    assignment: &mut Assignment<'_>,
    partition: usize,
    node: u16,
    changes: &mut Vec<(usize, u16)>,
) -> i32 {
    changes.push((partition, assignment.owner(partition)));
    assignment.give(partition, node)
}
