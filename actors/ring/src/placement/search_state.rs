//! The strategy of a placement: which starts are tried in which order, and when to stop. This module decides how the
//! steps are used; [`super::assignment::Score`] decides which assignment is better.

use super::assignment::{Assignment, Weights};
use super::bounded_search::RefineOptions;
use super::problem::{NOBODY, Problem};
use super::search::{Proposals, ScoredOwners, search};
use super::sequence;
use super::skeleton::{Members, Skeleton, Steering, is_affordable, skeletons};
use super::{bounds, pattern, start};

/// The number of steps of one search, for each partition, and its minimum.
const STEPS_PER_PARTITION: u64 = 128;
const STEPS_MIN: u64 = 30_000;
/// The number of searches for which the steps must be enough.
const SEARCHES: u64 = 12;
/// The probability, in 1/65 536, of accepting an increase of the cost by one, at the beginning and at the end of a
/// search.
const WARM: (u32, u32) = (46_000, 20_000);
const COOL: (u32, u32) = (30_000, 10_000);
/// The kinds of skeletons to try, with the number of each. `STARTS_MAX` of the results get a full search.
const SKELETONS: [(Members, Steering, usize); 3] = [
    (Members::Locations, Steering::Ramp, 8),
    (Members::Locations, Steering::Pull, 4),
    (Members::Nodes, Steering::Pull, 12),
];
const STARTS_MAX: usize = 3;
/// How many skeletons of locations are refined to sequences with exact shares, and the transitions of one pass for
/// each.
const REFINED_MAX: usize = 2;
const REFINING_WORK_MAX: usize = 12_000_000;
/// On larger rings only one skeleton is refined, because a pass is limited by memory there.
const LARGE: usize = 4096;
/// The transitions of one pass for the narrowest range of counts. Five locations with Q = 1024 need 14 929 920.
const NARROWEST_WORK_MAX: usize = 16_000_000;
/// The divisor of the steps that may be used while locations are ignored.
const BLIND_SHARE: u64 = 4;
/// More moves than this multiple of the bound count as many.
const MANY_MOVES: usize = 2;

/// The result of a placement.
pub(super) struct Solution {
    pub found: ScoredOwners,
    pub spent: u64,
    /// Whether it ended at the limit of steps.
    pub exhausted: bool,
}

struct SearchState<'a> {
    problem: &'a Problem,
    weights: Weights,
    proposals: Proposals,
    moves_bound: usize,
    steps_max: u64,
    spent: u64,
}

/// The best owners that were found within `steps_max`.
pub(super) fn solve(problem: &Problem, moves_bound: usize, steps_max: u64) -> Solution {
    let mut search_state = SearchState {
        problem,
        weights: Weights::new(problem, 40, 12, 2),
        proposals: Proposals::new(1),
        moves_bound,
        steps_max,
        spent: 0,
    };

    let known = pattern::candidates(problem).into_iter().map(|owners| search_state.scored(owners));
    if let Some(found) = known.min_by(|a, b| a.score.cmp(&b.score)) {
        return Solution { found, spent: 0, exhausted: false };
    }

    let mut found = search_state.scored(start::balanced(problem, problem.present.clone(), None));
    if problem.location_window > 1 && !found.score.has_distinct_nodes() {
        // Windows of nodes have priority: a result that is possible without locations must not be lost because of them.
        let blind = Problem { location_window: 1, ..problem.clone() };
        let solution = solve(&blind, moves_bound, steps_max / BLIND_SHARE);
        search_state.spent += solution.spent;
        found.replace_if_better(search_state.scored(solution.found.owners));
    }

    for (attempt, warmth) in [COOL, WARM, COOL, COOL].into_iter().enumerate() {
        // If repeats remain after two attempts, a better start is needed.
        if !search_state.is_perfect(&found) && (attempt < 2 || found.score.is_clean()) {
            let better = search_state.improve(&found, warmth, false, 1);
            found.replace_if_better(better);
        }
    }

    // Skeletons are worth their time if there are repeats, or if avoiding them took many moves.
    let many = problem.location_window > 1 && found.score.moved > MANY_MOVES * moves_bound;
    if !found.score.is_clean() || many {
        let mut refined = false;
        for (members, steering, most) in SKELETONS {
            if search_state.is_perfect(&found) {
                break;
            }
            let located = problem.location_window > 1;
            if !is_affordable(problem, members) || (members == Members::Locations && !located) {
                continue;
            }
            // If only the longest windows have repeats, rough shares cannot improve on exact ones.
            let longest = found.score.locations.len().saturating_sub(1);
            let only_longest = found.score.locations.iter().take(longest).all(|count| *count == 0);
            if refined && only_longest && members == Members::Locations {
                continue;
            }
            let starts = search_state.starts_from_skeletons(members, steering, most, &mut refined);
            for start in starts {
                if located && members == Members::Locations {
                    let within = search_state.improve(&start, WARM, true, 1);
                    let free = search_state.improve(&within, COOL, false, 1);
                    found.replace_if_better(within);
                    found.replace_if_better(free);
                } else {
                    let free = search_state.improve(&start, COOL, false, 1);
                    found.replace_if_better(free);
                }
            }
        }
    }

    if problem.location_window > 1 && found.score.moved > moves_bound {
        let mut owners = found.owners.clone();
        sequence::assign_nodes(problem, &mut owners, steps_max, &mut search_state.spent);
        found.replace_if_better(search_state.scored(owners));
    }

    Solution { exhausted: search_state.spent >= steps_max, spent: search_state.spent, found }
}

impl ScoredOwners {
    fn replace_if_better(&mut self, other: Self) {
        if other.score < self.score {
            *self = other;
        }
    }
}

impl SearchState<'_> {
    fn is_perfect(&self, found: &ScoredOwners) -> bool {
        found.score.is_clean() && found.score.moved <= self.moves_bound
    }

    fn scored(&self, owners: Vec<u16>) -> ScoredOwners {
        let assignment = Assignment::new(self.problem, self.weights.clone(), owners);
        ScoredOwners { score: assignment.score(), owners: assignment.owners().to_vec() }
    }

    fn improve(
        &mut self,
        from: &ScoredOwners,
        warmth: (u32, u32),
        within_locations: bool,
        share: u64,
    ) -> ScoredOwners {
        let whole = (STEPS_PER_PARTITION * self.problem.partitions as u64).max(STEPS_MIN);
        let whole = whole.min(self.steps_max / SEARCHES);
        let steps = (whole / share).min(self.steps_max.saturating_sub(self.spent));
        let assignment = Assignment::new(self.problem, self.weights.clone(), from.owners.clone());
        let options = super::search::AnnealingOptions { steps, warmth, within_locations };
        search(assignment, options, &mut self.proposals, self.moves_bound, &mut self.spent)
    }

    /// Replaces skeletons of locations by sequences with exact shares.
    fn refine(&mut self, skeletons: &mut Vec<Skeleton>) -> bool {
        let problem = self.problem;
        let Some(bounded_search) = sequence::of_locations(problem, &bounds::least_locations(problem)) else {
            return false;
        };

        let mut refined: Vec<(u64, Vec<u16>)> = Vec::new();
        let most = if problem.partitions > LARGE { 1 } else { REFINED_MAX };
        for skeleton in skeletons.iter().take(most) {
            for even in [false, true] {
                if even <= bounded_search.may_be_odd() {
                    let options = RefineOptions {
                        anywhere: false,
                        work_max: REFINING_WORK_MAX,
                        narrowest_work_max: NARROWEST_WORK_MAX,
                        even,
                    };
                    refined.extend(bounded_search.refined(
                        &skeleton.members,
                        options,
                        self.steps_max,
                        &mut self.spent,
                    ));
                }
            }
        }

        refined.sort();
        refined.dedup();
        refined.truncate(STARTS_MAX);

        let any = !refined.is_empty();
        if any {
            *skeletons = refined
                .into_iter()
                .map(|(cost, members)| Skeleton { imbalance: 0, cost: cost as i64, members })
                .collect();
        }
        any
    }

    /// Complete assignments made from skeletons, the best first.
    fn starts_from_skeletons(
        &mut self,
        members: Members,
        steering: Steering,
        most: usize,
        refined: &mut bool,
    ) -> Vec<ScoredOwners> {
        let problem = self.problem;
        let mut starts: Vec<ScoredOwners> = Vec::new();
        let mut found = skeletons(problem, members, steering, most, self.steps_max, &mut self.spent);
        if members == Members::Locations {
            *refined = self.refine(&mut found);
        }

        for skeleton in found {
            match members {
                Members::Nodes => {
                    starts.push(self.scored(start::balanced(problem, skeleton.members, None)));
                }
                Members::Locations => {
                    let nobody = vec![NOBODY; problem.partitions];
                    for owners in [problem.present.clone(), nobody] {
                        let mut owners = start::balanced(problem, owners, Some(&skeleton.members));
                        sequence::assign_nodes(problem, &mut owners, self.steps_max, &mut self.spent);
                        let start = self.scored(owners);
                        starts.push(self.improve(&start, WARM, true, 4));
                    }
                }
            }
        }

        starts.sort_by(|a, b| a.score.cmp(&b.score));
        starts.dedup_by(|a, b| a.owners == b.owners);
        starts.truncate(STARTS_MAX);
        starts
    }
}
