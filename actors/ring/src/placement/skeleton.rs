//! Rough sequences by dynamic programming. With few nodes or locations, no single exchange leads from one good sequence
//! to another, so a search by exchanges does not find them. But the cost of such a sequence depends only on the last
//! few members, so the cheapest one is found in one pass around the ring (Viterbi 1967). The members are nodes, or
//! locations if the nodes within each location are chosen later. The share of each member is controlled in one of two
//! ways, so the result is nearly but not exactly balanced.

use super::problem::{Problem, clockwise};

/// Limit for the number of different windows. With more members, exchanges find good sequences, and this method takes
/// too long.
const WINDOWS_MAX: usize = 4096;
/// The number of transitions for finding prices, unless the minimum number of adjustments needs more.
/// `PRICING_WORK_MAX` limits the latter, and `BEGINNINGS_WORK` the transitions for trying start states.
const PRICING_WORK: usize = 120_000_000;
const PRICING_WORK_MAX: usize = 360_000_000;
const BEGINNINGS_WORK: usize = 24_000_000;
/// The minimum and maximum number of price adjustments.
const PRICINGS: (usize, usize) = (8, 48);
/// The number of adjustments after which the start state is determined again.
const BEGINNING_EVERY: usize = 4;
/// The number of transitions that take as long as one exchange of the search.
const TRANSITIONS_PER_STEP: u64 = 64;

/// The cost of a move. It is higher than 1, so that prices below it can be distinguished.
const MOVED: i64 = 1024;

/// A sequence of members around the ring.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Skeleton {
    /// The number of partitions by which the members miss their possible shares.
    pub imbalance: usize,
    /// The cost of its short windows and moves.
    pub cost: i64,
    /// The member of each partition.
    pub members: Vec<u16>,
}

/// The kind of members.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Members {
    /// Nodes.
    Nodes,
    /// Locations.
    Locations,
}

/// How the shares of the members are controlled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Steering {
    /// By prices (Lagrange multipliers) that increase along the ring, so that a change does not become worthwhile
    /// everywhere at once. Exact for its prices, but with many members some prices never converge.
    Ramp,
    /// By prices, and an additional cost for deviations from the share that a member should have had so far. Always
    /// converges, but also distributes members evenly where that is not necessary.
    Pull,
}

struct PricingState<'a> {
    problem: &'a Problem,
    remembered: usize,
    states: usize,
    /// The cost of each window, indexed by its members.
    windows: Vec<i64>,
    /// The price of one more partition of each member.
    prices: Vec<i64>,
    steering: Steering,
    /// For [`Steering::Pull`]: the additional cost for each partition by which a member is ahead of its share, and the
    /// reduction for each by which it is behind.
    pull: i64,
    /// The lowest and highest number of partitions of each member.
    ranges: Vec<(usize, usize)>,
    home: Vec<Option<usize>>,
}

/// Whether the windows of such members are few enough for this method.
pub(super) fn is_affordable(problem: &Problem, members: Members) -> bool {
    let count = match members {
        Members::Nodes => problem.nodes(),
        Members::Locations => problem.locations,
    };
    count.checked_pow(problem.node_window.max(problem.location_window) as u32).is_some_and(|windows| {
        windows <= WINDOWS_MAX && 2 * PRICINGS.0 * windows * problem.partitions <= PRICING_WORK_MAX
    })
}

/// The cheapest path to each state.
struct CheapestPaths {
    costs: Vec<i64>,
    /// For each state, the number of partitions of each member.
    owned: Vec<u16>,
}

impl CheapestPaths {
    /// Paths from one state, or from any.
    fn new(pricing: &PricingState<'_>, beginning: Option<usize>) -> Self {
        let mut costs = vec![if beginning.is_none() { 0 } else { i64::MAX }; pricing.states];
        if let Some(beginning) = beginning {
            costs[beginning] = 0;
        }
        Self { costs, owned: vec![0; pricing.states * pricing.prices.len()] }
    }
}

/// Returns up to `most` of the best sequences that were found, best first. Adds the steps to `spent`, and begins no
/// pass after `steps_max` is reached.
pub(super) fn skeletons(
    problem: &Problem,
    members: Members,
    steering: Steering,
    most: usize,
    steps_max: u64,
    spent: &mut u64,
) -> Vec<Skeleton> {
    let (count, member): (usize, Vec<u16>) = match members {
        Members::Nodes => (problem.nodes(), (0..problem.nodes() as u16).collect()),
        Members::Locations => (problem.locations, problem.location.clone()),
    };
    let mut nodes = vec![0usize; count];
    let mut location = vec![0u16; count];
    for (node, member) in member.iter().enumerate() {
        nodes[usize::from(*member)] += 1;
        location[usize::from(*member)] = problem.location[node];
    }
    let ranges: Vec<(usize, usize)> = nodes
        .iter()
        .map(|nodes| (nodes * problem.floor, nodes * problem.floor + (*nodes).min(problem.extra)))
        .collect();

    let remembered = problem.node_window.max(problem.location_window) - 1;
    let windows = count.pow(remembered as u32 + 1);
    let full = 8 * MOVED * problem.partitions as i64;
    let mut pricing = PricingState {
        problem,
        remembered,
        states: windows / count,
        windows: (0..windows)
            .map(|window| window_cost(problem, &nodes, &location, remembered + 1, window, full))
            .collect(),
        prices: vec![0; count],
        steering,
        pull: MOVED / 2,
        ranges,
        home: problem
            .present
            .iter()
            .map(|owner| member.get(usize::from(*owner)).map(|member| usize::from(*member)))
            .collect(),
    };

    // Adjust the prices until the cheapest sequence gives each member an allowed share.
    let work = problem.partitions * windows;
    let mut found: Vec<Skeleton> = Vec::new();
    let mut steps = vec![-full; count]; // halved, with the opposite sign, at the first excess
    let mut best: Option<(usize, i64, i64, Vec<i64>)> = None;
    let mut beginning = 0;
    for number in 0..(PRICING_WORK / (2 * work)).clamp(PRICINGS.0, PRICINGS.1) {
        if *spent >= steps_max {
            break;
        }

        if number % BEGINNING_EVERY == 0 {
            *spent += 2 * work as u64 / TRANSITIONS_PER_STEP;
            beginning = pricing.natural_beginning();
        }
        *spent += work as u64 / TRANSITIONS_PER_STEP;
        let Some(sequence) = pricing.cheapest(beginning) else { break };
        let skeleton = pricing.skeleton(sequence);

        let mut owned = vec![0usize; count];
        for member in &skeleton.members {
            owned[usize::from(*member)] += 1;
        }
        let key = (skeleton.imbalance, skeleton.cost);
        if best.as_ref().is_none_or(|(imbalance, cost, _, _)| key < (*imbalance, *cost)) {
            best = Some((key.0, key.1, pricing.pull, pricing.prices.clone()));
        }
        found.push(skeleton);

        let mut settled = true;
        for (member, price) in pricing.prices.iter_mut().enumerate() {
            let (least, most) = pricing.ranges[member];
            let excess = owned[member] as i64 - owned[member].clamp(least, most) as i64;
            if excess == 0 {
                continue;
            }
            settled = false;
            *price += match steering {
                Steering::Pull => excess * pricing.pull / 2,
                Steering::Ramp => {
                    let step = &mut steps[member];
                    if step.signum() == excess.signum() {
                        *step = *step * 5 / 4
                    } else {
                        *step /= -2
                    }
                    *step
                }
            };
        }

        if settled {
            break;
        }
        if steering == Steering::Pull {
            pricing.pull = (pricing.pull * 3 / 2).min(full / 4);
        }
    }

    // Try other start states with the best prices.
    if let Some((_, _, pull, prices)) = best {
        (pricing.pull, pricing.prices) = (pull, prices);
        let beginnings = (BEGINNINGS_WORK / work).clamp(1, pricing.states);
        for number in 0..beginnings {
            if *spent >= steps_max {
                break;
            }
            *spent += work as u64 / TRANSITIONS_PER_STEP;
            if let Some(sequence) = pricing.cheapest(number * pricing.states / beginnings) {
                found.push(pricing.skeleton(sequence));
            }
        }
    }

    found.sort();
    found.dedup();
    found.truncate(most);
    found
}

/// The cost of a window. It is higher the sooner a location repeats, and much higher if a member has more positions
/// than nodes.
fn window_cost(
    problem: &Problem,
    nodes: &[usize],
    location: &[u16],
    length: usize,
    window: usize,
    full: i64,
) -> i64 {
    let count = nodes.len();
    let mut names = vec![0usize; length];
    let mut rest = window;
    for name in names.iter_mut().rev() {
        *name = rest % count;
        rest /= count;
    }

    let repeats = |end: usize| names[..end].iter().any(|name| location[*name] == location[names[end]]);
    let crowded =
        |end: usize| names[..end].iter().filter(|name| **name == names[end]).count() >= nodes[names[end]];

    let mut cost = 0_i64;
    let reach = (1..problem.location_window).find(|end| repeats(*end)).unwrap_or(problem.location_window);
    let mut of_length = full;
    for _ in reach..problem.location_window {
        cost = cost.saturating_add(of_length);
        of_length = of_length.saturating_mul(16);
    }

    let reach = (1..problem.node_window).find(|end| crowded(*end)).unwrap_or(problem.node_window);
    let mut of_length = full * 65_536;
    for _ in reach..problem.node_window {
        cost = cost.saturating_add(of_length);
        of_length = of_length.saturating_mul(16);
    }

    // The windows of some rounds of the ring are added up.
    cost.min(i64::MAX / (8 * problem.partitions as i64))
}

/// Division that rounds down. It is needed for every transition, and a division takes ten times as long as a shift.
fn divided(value: i64, by: usize) -> i64 {
    if by.is_power_of_two() { value >> by.trailing_zeros() } else { value.div_euclid(by as i64) }
}

impl PricingState<'_> {
    /// The cost of giving the partition at `place` to `member`, which has `owned` of the partitions before. In a second
    /// round `place` continues to increase.
    fn price(&self, place: usize, member: usize, owned: usize) -> i64 {
        let q = self.problem.partitions;
        let partition = clockwise(0, place, q);
        let moved = match self.home[partition] {
            Some(home) if home != member => MOVED,
            _ => 0,
        };
        let price = self.prices[member];
        if self.steering == Steering::Ramp {
            // From 0.5 to 1.5 times the price along the ring.
            return moved + price / 2 + divided(price * partition as i64, q);
        }
        let (least, most) = self.ranges[member];
        let had = (2 * owned + 1) * q;
        let ahead = had as i64 - had.clamp(2 * least * place, 2 * most * place + q) as i64;
        moved + price + divided(self.pull * ahead, 2 * q)
    }

    /// One pass around the ring. For each state after each partition, `back` gets the member that is no longer
    /// remembered. Only the cheapest path to each state is kept, with its shares, so with [`Steering::Pull`] the result
    /// is close to the optimum but not always optimal.
    fn pass(&self, round: usize, pasts: &mut CheapestPaths, mut back: Option<&mut Vec<u8>>) {
        let count = self.prices.len();
        let leading = self.states / count;
        let pulled = self.steering == Steering::Pull;
        let mut prices = vec![0; count];
        let mut next = CheapestPaths { costs: pasts.costs.clone(), owned: pasts.owned.clone() };

        for step in 0..self.problem.partitions {
            let place = round * self.problem.partitions + step;
            if !pulled {
                for (member, price) in prices.iter_mut().enumerate() {
                    *price = self.price(place, member, 0);
                }
            }

            for state in 0..self.states {
                let (kept, member) = (state / count, state % count);
                let mut best = (i64::MAX, 0usize);
                for first in 0..count {
                    let before = first * leading + kept;
                    let cost = pasts.costs[before];
                    if cost == i64::MAX {
                        continue;
                    }
                    let owned = usize::from(pasts.owned[before * count + member]);
                    let price = if pulled { self.price(place, member, owned) } else { prices[member] };
                    let cost = cost + self.windows[before * count + member] + price;
                    if cost < best.0 {
                        best = (cost, first);
                    }
                }

                next.costs[state] = best.0;
                if best.0 < i64::MAX {
                    let before = best.1 * leading + kept;
                    next.owned[state * count..][..count]
                        .copy_from_slice(&pasts.owned[before * count..][..count]);
                    next.owned[state * count + member] += 1;
                }
                if let Some(back) = back.as_deref_mut() {
                    back.push(best.1 as u8);
                }
            }
            std::mem::swap(pasts, &mut next);
        }
    }

    fn cheapest_state(costs: &[i64]) -> usize {
        (0..costs.len()).min_by_key(|state| costs[*state]).unwrap_or(0)
    }

    fn walk_back(&self, end: usize, back: &[u8]) -> (usize, Vec<u16>) {
        let count = self.prices.len();
        let leading = self.states / count;
        let mut members = vec![0u16; self.problem.partitions];
        let mut state = end;
        for partition in (0..self.problem.partitions).rev() {
            members[partition] = (state % count) as u16;
            state = usize::from(back[partition * self.states + state]) * leading + state / count;
        }
        (state, members)
    }

    /// The state that the cheapest endless sequence has at partition 0.
    fn natural_beginning(&self) -> usize {
        let mut pasts = CheapestPaths::new(self, None);
        self.pass(0, &mut pasts, None);
        let mut back = Vec::with_capacity(self.states * self.problem.partitions);
        self.pass(1, &mut pasts, Some(&mut back));
        self.walk_back(Self::cheapest_state(&pasts.costs), &back).0
    }

    /// The cheapest sequence that was found which ends in the state `beginning` where it began.
    fn cheapest(&self, beginning: usize) -> Option<Vec<u16>> {
        let mut pasts = CheapestPaths::new(self, Some(beginning));
        let mut back = Vec::with_capacity(self.states * self.problem.partitions);
        self.pass(0, &mut pasts, Some(&mut back));
        if pasts.costs[beginning] == i64::MAX {
            return None;
        }
        Some(self.walk_back(beginning, &back).1)
    }

    fn skeleton(&self, members: Vec<u16>) -> Skeleton {
        let q = members.len();
        let count = self.prices.len();
        let mut owned = vec![0usize; count];
        let mut cost = 0;
        let mut window = (0..self.remembered)
            .fold(0, |window, step| window * count + usize::from(members[q - self.remembered + step]));
        for (partition, member) in members.iter().enumerate() {
            let member = usize::from(*member);
            owned[member] += 1;
            window = window % self.states * count + member;
            cost += self.windows[window];
            if self.home[partition].is_some_and(|home| home != member) {
                cost += MOVED;
            }
        }
        let imbalance = owned
            .iter()
            .zip(&self.ranges)
            .map(|(owned, (least, most))| least.saturating_sub(*owned) + owned.saturating_sub(*most))
            .sum();
        Skeleton { imbalance, cost, members }
    }
}
